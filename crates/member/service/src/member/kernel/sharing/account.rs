//! The account to which a call's work is charged.

use crate::member::{Caller, ConnectionId};
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::fmt;
use std::sync::Arc;
use synod_auth::Auth;

/// The unit of fairness. More hosts or connections do not give a client a larger share.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Client {
    /// The member's own background work.
    #[default]
    Member,
    /// A user, at any address.
    User(Arc<str>),
    /// A host whose requests name no user.
    Address(Host),
}

/// A machine: an IPv4 address, or a /64 network of IPv6, because one machine can use all of its addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Host(IpAddr);

/// A kind of work. While several kinds are waiting, each gets a part that is proportional to its weight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Share {
    /// All other requests.
    #[default]
    Ordinary,
    /// Work that one change causes for many calls, and calls that have yielded.
    Deferred,
    /// Renewals of leases, sessions and logins.
    Renewal,
    /// Health checks, status and metrics.
    Probe,
    /// Ordinary requests of users with the role `root`.
    Administrator,
    /// Messages of other groups.
    Link,
    /// A front end's work before a login, for a host from which a user has logged in before.
    Returning,
    /// Everything else before a login, while authentication is enabled.
    Stranger,
}

/// A call's place in the fair queues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Account {
    /// The kind of work.
    pub share: Share,
    /// The client within that share.
    pub client: Client,
    /// The host within that client.
    pub host: Host,
    /// The connection within that host.
    pub connection: ConnectionId,
}

impl Host {
    /// Returns the host of an address.
    pub fn of(address: IpAddr) -> Host {
        Host(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address => address,
        })
    }
}

impl Default for Host {
    fn default() -> Host {
        Host(Ipv4Addr::UNSPECIFIED.into())
    }
}

impl Share {
    pub(super) fn weight(self) -> u32 {
        match self {
            Share::Ordinary | Share::Link => 8,
            Share::Deferred | Share::Renewal | Share::Administrator => 4,
            Share::Probe | Share::Returning | Share::Stranger => 1,
        }
    }
}

impl Account {
    pub(crate) fn of_user(share: Share, user: Arc<str>, caller: &Caller, users: &Auth) -> Account {
        let is_admin =
            share == Share::Ordinary && users.is_enabled() && users.check_admin(Some(&user)).is_ok();
        Account {
            share: if is_admin { Share::Administrator } else { share },
            client: Client::User(user),
            host: caller.host(),
            connection: caller.connection,
        }
    }

    pub(crate) fn of_stranger(caller: &Caller) -> Account {
        let host = caller.host();
        Account { share: Share::Stranger, client: Client::Address(host), host, connection: caller.connection }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.0, if self.0.is_ipv6() { "/64" } else { "" })
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Client::Member => f.write_str("(member)"),
            Client::User(name) => f.write_str(name),
            Client::Address(address) => address.fmt(f),
        }
    }
}
