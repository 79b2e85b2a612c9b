//! Addresses of members.

use super::InvalidValue;
use serde::Deserialize;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// Name and addresses of a cluster member.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct MemberAddress {
    /// Member name: free text of at most 128 bytes, as in `n1` or `berlin`. The cluster
    /// assigns the numeric id.
    pub name: String,
    /// Address for peers, `host:port`.
    pub peers: String,
    /// Address for clients, `host:port`. Clients see it in the member list and in redirects.
    #[serde(default)]
    pub clients: Option<String>,
}

impl FromStr for MemberAddress {
    type Err = InvalidValue;

    /// Parses `n1=host:port` or `n1=host:port,host:port`: name, peer address, client address. The name is
    /// free text.
    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let form = || {
            InvalidValue(format!(
                "`{text}` is not a member: write n1=PEER-ADDRESS or n1=PEER-ADDRESS,CLIENT-ADDRESS"
            ))
        };
        let (name, addresses) = text.rsplit_once('=').ok_or_else(form)?;
        let mut addresses = addresses.split(',').map(str::trim);
        let peers = addresses.next().filter(|address| !address.is_empty()).ok_or_else(form)?.to_owned();
        let clients = addresses.next().map(str::to_owned);
        if addresses.next().is_some() {
            return Err(form());
        }
        Ok(MemberAddress { name: name.trim().to_owned(), peers, clients })
    }
}

impl fmt::Display for MemberAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.peers)?;
        self.clients.iter().try_for_each(|clients| write!(f, ",{clients}"))
    }
}

pub(super) fn invalid(what: &str, address: &str, why: &InvalidValue) -> String {
    format!("{what}: {address:?} is not a valid address: {why}")
}

/// Checks that an address has the form `host:port`, and that others can connect to it.
///
/// # Errors
/// Fails if the address is malformed or a wildcard.
pub fn check_advertised(address: &str) -> Result<(), InvalidValue> {
    check_form(address)?;
    if is_wildcard(address) {
        let why = "nobody can connect to a wildcard: write the name or the address of the member's machine. \
                   To listen on all interfaces, set --listen-peers and --listen-clients";
        return Err(InvalidValue(why.to_owned()));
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
pub fn check_form(address: &str) -> Result<(), InvalidValue> {
    let form = || InvalidValue("write host:port, such as 127.0.0.1:2380".to_owned());
    if address.contains("://") {
        let why = "write host:port, without http:// or https://: the TLS options decide about encryption";
        return Err(InvalidValue(why.to_owned()));
    }
    let (host, port) = address.rsplit_once(':').ok_or_else(form)?;
    if host.contains(':') && !(host.starts_with('[') && host.ends_with(']')) {
        return Err(InvalidValue(
            "write an IPv6 address in brackets, followed by the port, such as [::1]:2380".to_owned(),
        ));
    }
    let is_text = |c: char| !c.is_whitespace() && !c.is_control() && c != ',' && c != '/';
    if host.is_empty() || !host.chars().all(is_text) || port.parse::<u16>().is_err() {
        return Err(form());
    }
    Ok(())
}
