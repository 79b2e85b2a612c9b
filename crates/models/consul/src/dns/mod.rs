//! Names in the domain `consul`, and their addresses. The host encodes the messages.

mod directory;

pub use directory::Directory;

use crate::command::{Item, Query};
use crate::records::{Row, Status};
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use synod_auth::{Access, Route, Scope};

/// The permission for names in the catalog.
pub const ROUTE: Route = Route { name: "Consul DNS", access: Access::Read(Scope::ConsulCatalog) };

/// The top-level domain.
pub const DOMAIN: &str = "consul";

/// Meaning of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// It is outside the domain.
    Foreign,
    /// It does not exist.
    Unknown,
    /// It has only names below it. Resolvers that ask label by label would stop at an unknown name.
    Parent,
    /// It encodes this address.
    Address(IpAddr),
    /// It has the [`Records`] of this query and tag.
    Catalog(Query, Option<String>),
}

/// The data of a name, without duplicates. An answer takes a sample, so a large service costs no more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records {
    /// The instances or the node, for SRV and CNAME.
    pub targets: Vec<Target>,
    /// The addresses for A.
    pub ipv4: Vec<IpAddr>,
    /// The addresses for AAAA.
    pub ipv6: Vec<IpAddr>,
}

/// An instance of a service, or a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// A name that has this address, without the final dot.
    pub name: String,
    /// The address. `None` if a host name was registered: that is `name`.
    pub address: Option<IpAddr>,
    /// Port and weight of a service.
    pub service: Option<Srv>,
}

/// The numbers in an SRV record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Srv {
    /// Port of the instance.
    pub port: u16,
    /// Its share of the clients, relative to the other instances.
    pub weight: u16,
}

impl Records {
    /// Returns the records of a [`Lookup::Address`].
    pub fn of_address(address: IpAddr) -> Records {
        let (ipv4, ipv6) = [address].into_iter().partition(IpAddr::is_ipv4);
        let target = Target { name: String::new(), address: Some(address), service: None };
        Records { targets: vec![target], ipv4, ipv6 }
    }
}

/// Interprets the labels of a name, which are in lower case.
pub fn lookup(labels: &[&str], datacenter: &str) -> Lookup {
    let [labels @ .., DOMAIN] = labels else { return Lookup::Foreign };
    let service = |name: &str, tag| Lookup::Catalog(Query::Health(name.to_owned()), tag);
    let local = labels.strip_suffix(&[datacenter, "dc"]).or_else(|| labels.strip_suffix(&[datacenter]));
    match local.unwrap_or(labels) {
        _ if labels.iter().any(|label| label.contains('\0')) => Lookup::Unknown,
        [] | ["service" | "node" | "addr" | "dc"] => Lookup::Parent,
        [tag] | [tag, "service"] if tag.starts_with('_') => Lookup::Parent,
        // RFC 2782.
        [name, tag] | [name, tag, "service"] if name.starts_with('_') && tag.starts_with('_') => {
            service(&name[1..], (*tag != "_tcp").then(|| tag[1..].to_owned()))
        }
        [tag @ .., name, "service"] => service(name, (!tag.is_empty()).then(|| tag.join("."))),
        [name @ .., "node"] => Lookup::Catalog(Query::Node(name.join(".")), None),
        [hex, "addr"] => match (hex.len(), u128::from_str_radix(hex, 16)) {
            (8, Ok(bits)) => Lookup::Address(Ipv4Addr::from(bits as u32).into()),
            (32, Ok(bits)) => Lookup::Address(Ipv6Addr::from(bits).into()),
            _ => Lookup::Unknown,
        },
        _ => Lookup::Unknown,
    }
}

/// Returns the results of a query that are not critical, and have the tag.
pub fn targets(items: &[Item], tag: Option<&str>, datacenter: &str) -> Vec<Target> {
    let rows = items.iter().filter_map(Item::row).filter(|row| is_selected(row, tag));
    rows.map(|row| target(row, datacenter)).collect()
}

fn is_selected(row: &Row, tag: Option<&str>) -> bool {
    let has_tag = tag.is_none_or(|tag| row.service.as_ref().is_some_and(|own| own.has_tag(tag)));
    has_tag && row.status() != Status::Critical
}

/// Returns the address of one family. That with the tag takes precedence.
fn address(row: &Row, tag: &str, is_wanted: fn(&IpAddr) -> bool) -> Option<IpAddr> {
    let candidates = tagged_host(row, tag).into_iter().chain([host(row)]);
    candidates.filter_map(|host| host.parse().ok()).find(is_wanted)
}

fn host(row: &Row) -> &str {
    let own = row.service.as_ref().map(|service| &service.address).filter(|address| !address.is_empty());
    own.unwrap_or(&row.node.address)
}

/// Returns a tagged address. That of the node counts only for a service without an address of its own.
fn tagged_host<'a>(row: &'a Row, tag: &str) -> Option<&'a str> {
    let mut own = row.service.iter().flat_map(|service| &service.record.tagged_addresses);
    let is_on_node = row.service.as_ref().is_none_or(|service| service.address.is_empty());
    let of_node = row.node.record.tagged_addresses.iter().find(|(name, _)| is_on_node && name == tag);
    own.find(|it| it.tag == tag).map(|it| &*it.address).or(of_node.map(|(_, address)| &**address))
}

fn target(row: &Row, datacenter: &str) -> Target {
    let host = host(row);
    let address = host.parse().ok();
    let name = match address {
        None => host.trim_end_matches('.').to_owned(),
        Some(_) if host == row.node.address && is_host_name(&row.node.name) => {
            format!("{}.node.{datacenter}.{DOMAIN}", row.node.name)
        }
        Some(IpAddr::V4(address)) => format!("{:08x}.addr.{datacenter}.{DOMAIN}", address.to_bits()),
        Some(IpAddr::V6(address)) => format!("{:032x}.addr.{datacenter}.{DOMAIN}", address.to_bits()),
    };
    let service = row.service.as_ref().map(|service| {
        let weight =
            if row.status() == Status::Passing { service.weights.passing } else { service.weights.warning };
        Srv { port: service.port as u16, weight: weight as u16 }
    });
    Target { name, address, service }
}

/// True if a text can be the beginning of a name in the domain.
pub fn is_host_name(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..64).contains(&label.len())
            && label.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_".contains(&c))
    };
    text.len() <= 128 && text.split('.').all(is_label)
}
