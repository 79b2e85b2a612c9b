//! The sharing of limited records that the cluster stores, such as leases.
//!
//! A granted record is never taken away, so each holder must leave room for the others, by the same
//! [rule](has_room) as for memory. The member puts the limits that follow from it into the log entry, and the
//! data model's [ledger](synod_replica::holdings) enforces them.

use super::sharing::{Client, Host, has_room};
use super::tickets::ToReplica;
use super::{Config, Context};
use crate::Models;
use std::sync::Arc;
use synod_replica::Request;
use synod_replica::holdings::{Allotment, Holdings, Ledger};

/// Number of levels of a user: everybody, all users, that user, and its host.
const LEVELS_MAX: usize = 4;
/// Part of a capacity that only small holders may take, as a divisor. The rule alone leaves less to them with
/// each greedy holder, and these records outlast their clients.
const RESERVE_DIVISOR: u64 = 8;
/// Part of its amount for which a holder must have room, as a divisor. Otherwise it is reported, so the
/// finding begins before the refusals, and does not flap while records come and go.
const WARNING_MARGIN_DIVISOR: u64 = 10;

/// A kind of limited record, which an API declares. Each has a capacity of its own.
pub(crate) struct Quota {
    /// Number under which the ledger stores the holders.
    pub id: u8,
    /// Description for operators, with the option that sets the capacity.
    pub resource: &'static str,
    pub capacity: fn(&Config) -> u64,
    /// Returns the ledger, and the number of records.
    pub records: fn(&Models) -> (&Ledger, u64),
}

/// A shared resource whose largest holder has used up its share.
#[derive(Clone, Debug)]
pub struct Exhaustion {
    /// Description of the resource, with the option that sets its capacity.
    pub resource: &'static str,
    /// Unit of the amounts.
    pub unit: Unit,
    /// Description of the holder, such as "host 10.0.0.7".
    pub holder: String,
    /// Amount that it holds.
    pub held: u64,
    /// Amount that all clients share.
    pub capacity: u64,
    /// True if nothing is left for other clients either.
    pub is_full: bool,
}

/// Unit of a shared resource.
#[derive(Clone, Copy, Debug)]
pub enum Unit {
    /// A number of leases, connections or the like.
    Records,
    /// A size.
    Bytes,
}

/// The client for which a record counts. It has no connection, because the record outlives that.
#[derive(Clone, Debug)]
pub(crate) enum Holder {
    /// A client of a cluster without users.
    Host(Host),
    /// A client that has not logged in.
    Stranger(Host),
    User(Arc<str>, Host),
}

/// An amount that holders share.
pub(crate) struct Shared<'a> {
    /// Description for operators, with the option that sets the capacity.
    pub resource: &'static str,
    pub unit: Unit,
    pub capacity: u64,
    pub holdings: &'a Holdings,
    /// Amount in use. It exceeds that of all holders if there are imported records.
    pub used: u64,
}

impl Context<'_> {
    /// Returns the holder of the records that this call creates.
    pub(crate) fn holder(&self) -> Holder {
        let host = self.caller().host();
        match self.client() {
            _ if !self.state().users().is_enabled() => Holder::Host(host),
            Client::User(user) => Holder::User(Arc::clone(user), host),
            _ => Holder::Stranger(host),
        }
    }

    /// Adds the limits of a holder to a command that may create records of a quota.
    pub(crate) fn allot<T>(&self, quota: &Quota, holder: &Holder, mut request: ToReplica<T>) -> ToReplica<T> {
        if let Request::Command(command) | Request::UntimedCommand(command) = &mut request.request {
            let holder = holder.names();
            let limits = self.shared(quota).limits(&holder);
            *command = Allotment { resource: quota.id, holder, limits }.to_log(command);
        }
        request
    }

    /// Returns the current state of a quota.
    pub(crate) fn shared(&self, quota: &Quota) -> Shared<'_> {
        let (ledger, count) = (quota.records)(self.state().models());
        let holdings = ledger.holdings(quota.id);
        let capacity = (quota.capacity)(self.config);
        Shared {
            resource: quota.resource,
            unit: Unit::Records,
            capacity,
            holdings,
            used: count.max(holdings.total()),
        }
    }
}

impl Shared<'_> {
    /// True if a holder may take this amount.
    pub(crate) fn has_room(&self, holder: &[String], wanted: u64) -> bool {
        self.permits(&self.levels(holder), wanted)
    }

    /// Describes the largest holder, if it has almost no room left.
    pub(crate) fn exhaustion(&self) -> Option<Exhaustion> {
        let margin = |amount: u64| amount / WARNING_MARGIN_DIVISOR + 1;
        // Most of the time there would be room even if one holder had everything, which saves the search.
        if self.used == 0 || self.permits(&[self.used; LEVELS_MAX], margin(self.used)) {
            return None;
        }

        let holder = self.holdings.largest();
        let levels = self.levels(&holder);
        let held = *levels.get(2).or(levels.last())?;
        // A newcomer is a sibling of that user, or of that host.
        let newcomer = if holder.len() > 1 { vec![levels[0], levels[1], 0] } else { vec![levels[0], 0] };
        (!self.permits(&levels, margin(held))).then(|| Exhaustion {
            resource: self.resource,
            unit: self.unit,
            holder: describe(&holder),
            held,
            capacity: self.capacity,
            is_full: !self.permits(&newcomer, 1),
        })
    }

    /// Returns the maximum of each level of a holder, as its ledger counts them.
    ///
    /// All levels may grow only by this holder's room. Otherwise two holders whose commands are on their way
    /// would each count on what the other one takes, and leave nothing.
    fn limits(&self, holder: &[String]) -> Vec<u64> {
        let room = self.room(&self.levels(holder));
        self.holdings.levels(holder).into_iter().map(|held| held + room).collect()
    }

    fn levels(&self, holder: &[String]) -> Vec<u64> {
        let mut levels = self.holdings.levels(holder);
        levels[0] = self.used;
        levels
    }

    /// Applies the rule to the levels after a grant, so that a holder's first one leaves room for its
    /// siblings too.
    fn permits(&self, levels: &[u64], wanted: u64) -> bool {
        let mut after = [0; LEVELS_MAX];
        after.iter_mut().zip(levels).for_each(|(after, held)| *after = held + wanted);
        let after = &after[..levels.len().min(LEVELS_MAX)];
        let is_small = after.get(2).or(after.last()).is_some_and(|held| *held <= self.capacity.isqrt() / 2);
        let leaves_reserve = after[0] <= self.capacity - self.capacity / RESERVE_DIVISOR;
        has_room(self.capacity, after, 0) && (is_small || leaves_reserve)
    }

    /// Returns the largest amount that the rule permits.
    fn room(&self, levels: &[u64]) -> u64 {
        let mut permitted = 0;
        let mut refused = self.capacity + 1;
        while permitted + 1 < refused {
            let middle = permitted.midpoint(refused);
            if self.permits(levels, middle) {
                permitted = middle;
            } else {
                refused = middle;
            }
        }
        permitted
    }
}

impl Holder {
    /// Returns its levels from wide to narrow. The names are stored with each record, so they are short.
    pub(crate) fn names(&self) -> Vec<String> {
        match self {
            Holder::Host(host) => vec![host.to_string()],
            Holder::Stranger(host) => vec!["s".to_owned(), host.to_string()],
            Holder::User(user, host) => vec!["u".to_owned(), user.to_string(), host.to_string()],
        }
    }
}

fn describe(holder: &[String]) -> String {
    match holder {
        [_, user, host] => format!("user `{user}` (mostly at {host})"),
        [.., host] => format!("host {host}"),
        [] => "an import".to_owned(),
    }
}
