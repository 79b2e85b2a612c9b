//! Addresses of members.

use super::InvalidValue;
use serde::Deserialize;
use std::fmt;
use std::str::FromStr;
pub use synod_replica::address::{check_advertised, check_form, is_wildcard};

/// Name and addresses of a cluster member.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct MemberAddress {
    /// Member name: free text of at most 128 bytes, as in `n1` or `berlin`. The cluster
    /// assigns the numeric id.
    pub name: String,
    /// Address for peers, `host:port`.
    pub peers: String,
    /// Address for clients, `host:port`. Clients see it in the member list.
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

pub(super) fn invalid(what: &str, address: &str, why: &dyn std::fmt::Display) -> String {
    format!("{what}: {address:?} is not a valid address: {why}")
}
