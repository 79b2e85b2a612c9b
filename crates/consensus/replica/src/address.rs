//! Names and addresses of members, as operators and clients see them.

use crate::identity::{Admission, MemberRecord};
use core::net::IpAddr;
use std::fmt;
use synod_protocols::NodeId;
use synod_protocols::log::{Member, MemberPart};

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// Member id: a small number assigned by the cluster. Member ids are never reused.
    pub id: NodeId,
    /// Name. Empty if the member was added without a name and has not started yet.
    pub name: String,
    /// True once a data directory was admitted as this member.
    pub started: bool,
    /// Role in quorums.
    pub part: MemberPart,
    /// Address for peers, `host:port`.
    pub peers: Option<String>,
    /// Address for clients, `host:port`: as reported by the member when it connected, or else as configured.
    pub clients: Option<String>,
}

impl MemberInfo {
    /// Describes a member. `announced` is the address for clients that it has reported, if any.
    pub fn new(member: &Member, record: Option<MemberRecord>, announced: Option<String>) -> MemberInfo {
        MemberInfo {
            id: member.id,
            name: record.as_ref().map(|record| record.name.clone()).unwrap_or_default(),
            started: record.as_ref().is_some_and(|record| matches!(record.admission, Admission::Key(_))),
            part: member.part,
            peers: record.as_ref().map(|record| record.peers.clone()),
            clients: announced.or_else(|| record.and_then(|record| record.clients)),
        }
    }
}

/// A malformed address. Its text says what to write instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidAddress(&'static str);

impl fmt::Display for InvalidAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for InvalidAddress {}

/// Checks that an address has the form `host:port`, and that others can connect to it.
///
/// # Errors
/// Fails if the address is malformed or a wildcard.
pub fn check_advertised(address: &str) -> Result<(), InvalidAddress> {
    check_form(address)?;
    if is_wildcard(address) {
        let why = "nobody can connect to a wildcard: write the name or the address of the member's machine. \
                   To listen on all interfaces, set --listen-peers and --listen-clients";
        return Err(InvalidAddress(why));
    }
    Ok(())
}

/// True if the host of an address stands for all interfaces, as `0.0.0.0` and `[::]` do.
pub fn is_wildcard(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    // Resolvers also accept short forms, such as `0`.
    host.chars().all(|c| matches!(c, '0' | '.'))
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_unspecified())
}

/// Checks that an address has the form `host:port`. Host names are resolved later, so that a temporary DNS
/// failure does not prevent a start.
///
/// # Errors
/// Fails if the address has a scheme, or lacks a valid host or port.
pub fn check_form(address: &str) -> Result<(), InvalidAddress> {
    let form = || InvalidAddress("write host:port, such as 127.0.0.1:2380");
    if address.contains("://") {
        let why = "write host:port, without http:// or https://: the TLS options decide about encryption";
        return Err(InvalidAddress(why));
    }
    let (host, port) = address.rsplit_once(':').ok_or_else(form)?;
    if host.contains(':') && !(host.starts_with('[') && host.ends_with(']')) {
        return Err(InvalidAddress(
            "write an IPv6 address in brackets, followed by the port, such as [::1]:2380",
        ));
    }
    let is_text = |c: char| !c.is_whitespace() && !c.is_control() && c != ',' && c != '/';
    if host.is_empty() || !host.chars().all(is_text) || port.parse::<u16>().is_err() {
        return Err(form());
    }
    Ok(())
}
