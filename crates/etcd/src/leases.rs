//! The leases as all replicas know them. The leader counts their time, see [`LeaseTerm`].

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem;
use core::ops::ControlFlow;

use bytes::Bytes;

use crate::layout::{Damage, LEASES, decode_numbers, encode_numbers, lease_id};
use crate::map::OrderedMap;
use crate::refusal::Error;

/// Maximum time to live of a lease, in seconds, as in etcd.
pub const LEASE_TTL_MAX: i64 = 9_000_000_000;

/// Map key of the term and the number of grants.
const TERM_KEY: &[u8] = &[LEASES];

/// The leader that counts the leases' time, as agreed in the log.
///
/// A leader begins its term with a command of its own. Only then does it renew leases, and each lease has its
/// full time to live from then on. A command that expires leases names the term in which it was decided. So a
/// late command of an earlier leader cannot end a lease that a later one has renewed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseTerm {
    /// Epoch of the leader. Later leaders have higher ones.
    pub epoch: u64,
    /// Incarnation of the leader, in case that it leads the same epoch again after a restart.
    pub incarnation: u64,
}

/// A lease as it was granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Granted {
    /// Time to live in seconds.
    ttl: i64,
    /// Number of the grant.
    number: u64,
}

/// All leases, with their time to live.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leases {
    granted: BTreeMap<i64, Granted>,
    term: LeaseTerm,
    /// Number of the last grant.
    last: u64,
    /// See [`Leases::take_changed`].
    changed: Vec<i64>,
    /// See [`Leases::take_unfinished`].
    is_unfinished: bool,
    /// True if the next commit must store the term.
    is_unstored: bool,
}

impl Leases {
    /// Reads the leases from the map.
    pub(crate) fn load<M: OrderedMap>(map: &M) -> Result<Self, Error<M::Error>> {
        let mut leases = Self::default();
        let mut damage = None;
        map.scan(&[LEASES], Some(&[LEASES + 1]), &mut |key, record| match leases.take_stored(key, record) {
            Ok(()) => ControlFlow::Continue(()),
            Err(found) => {
                damage = Some(found);
                ControlFlow::Break(())
            }
        })
        .map_err(Error::Map)?;
        match damage {
            None => Ok(leases),
            Some(Damage(what)) => Err(Error::Corrupt { table: "leases", what }),
        }
    }

    fn take_stored(&mut self, key: &[u8], record: &Bytes) -> Result<(), Damage> {
        if key == TERM_KEY {
            let [epoch, incarnation, last] = decode_numbers(record)?;
            (self.term, self.last) = (LeaseTerm { epoch, incarnation }, last);
            return Ok(());
        }
        let id = lease_id(key).ok_or(Damage("a lease without its id"))?;
        let [ttl, number] = decode_numbers(record)?;
        let ttl = i64::try_from(ttl).map_err(|_| Damage("a number out of range"))?;
        self.granted.insert(id, Granted { ttl, number });
        Ok(())
    }

    /// Current term. The default before the first.
    pub fn term(&self) -> LeaseTerm {
        self.term
    }

    /// Returns the granted time to live of a lease in seconds, or `None` if the lease does not exist.
    /// It is zero if the lease has expired, and only some of its keys are deleted yet.
    pub fn ttl(&self, id: i64) -> Option<i64> {
        self.granted.get(&id).map(|granted| granted.ttl)
    }

    /// Returns the number of a lease's grant. An id may be granted again after its lease has ended, with
    /// another number.
    pub fn grant(&self, id: i64) -> Option<u64> {
        self.granted.get(&id).map(|granted| granted.number)
    }

    /// Returns the ids of all leases, with their granted time to live in seconds.
    pub fn iter(&self) -> impl Iterator<Item = (i64, i64)> {
        self.granted.iter().map(|(id, granted)| (*id, granted.ttl))
    }

    /// Number of leases.
    pub fn len(&self) -> usize {
        self.granted.len()
    }

    /// True if there are no leases.
    pub fn is_empty(&self) -> bool {
        self.granted.is_empty()
    }

    /// Returns the leases that were granted or have ended since the last call. The node calls this after
    /// every batch of commands.
    pub fn take_changed(&mut self) -> Vec<i64> {
        mem::take(&mut self.changed)
    }

    /// Returns true once after a command that has expired only some of its leases, because their keys are
    /// many or large. The leader must then expire the others again.
    pub fn take_unfinished(&mut self) -> bool {
        mem::take(&mut self.is_unfinished)
    }

    pub(crate) fn leave_unfinished(&mut self) {
        self.is_unfinished = true;
    }

    /// Replaces all leases. Those that differ count as changed.
    pub(crate) fn replace(&mut self, new: Self) {
        let old = mem::replace(self, new);
        let differs = |id: &&i64| old.granted.get(*id) != self.granted.get(*id);
        let changed: Vec<i64> =
            old.granted.keys().chain(self.granted.keys()).filter(differs).copied().collect();
        self.changed = old.changed;
        self.changed.extend(changed);
    }

    /// Adds a lease. Returns the number of its grant.
    pub(crate) fn insert(&mut self, id: i64, ttl: i64) -> u64 {
        self.last += 1;
        self.granted.insert(id, Granted { ttl, number: self.last });
        self.changed.push(id);
        self.last
    }

    /// Sets the time to live of a lease to zero. Returns the number of its grant.
    pub(crate) fn mark_expired(&mut self, id: i64) -> Option<u64> {
        let granted = self.granted.get_mut(&id)?;
        granted.ttl = 0;
        Some(granted.number)
    }

    pub(crate) fn remove(&mut self, id: i64) {
        if self.granted.remove(&id).is_some() {
            self.changed.push(id);
        }
    }

    /// Begins a term, unless it is an earlier one.
    pub(crate) fn begin(&mut self, term: LeaseTerm) {
        self.term = self.term.max(term);
    }

    /// Forgets the term, because this state founds a new cluster, whose epochs and incarnations may be lower.
    /// The next commit stores the change.
    pub fn forget_term(&mut self) {
        self.is_unstored |= mem::take(&mut self.term) != LeaseTerm::default();
    }

    /// Returns true once after [`Leases::forget_term`].
    pub(crate) fn take_unstored(&mut self) -> bool {
        mem::take(&mut self.is_unstored)
    }

    /// Returns the pair to store after a grant and after the beginning of a term.
    pub(crate) fn numbers(&self) -> (Bytes, Bytes) {
        let LeaseTerm { epoch, incarnation } = self.term;
        (Bytes::from_static(TERM_KEY), encode_numbers(&[epoch, incarnation, self.last]))
    }
}
