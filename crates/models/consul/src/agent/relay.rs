//! The choice of members for a request that a remote agent relays.
//!
//! A blocking query may be silent for minutes, so only the heartbeats tell if its member still works. The
//! query moves when they do. If they reach nobody, it fails before the node's lease expires, so the holder of
//! a lock learns in time that it is cut off.

use super::members::{Contact, Timing};
use std::time::Duration;
use synod_protocols::Time;

/// Number of heartbeat timeouts for which a write waits in any case. Giving up leaves its outcome unknown.
const WRITE_TIMEOUTS: u32 = 4;
/// Ratio of the heartbeat timeout to the time for which a DNS query waits at each member.
const LOOKUP_FACTOR: u32 = 3;

/// The kind of a relayed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelayKind {
    /// It must be executed at most once.
    Write,
    /// A read, a renewal or the report of a TTL check, which may be executed again.
    Idempotent,
    /// A DNS query. It never blocks, and needs no quorum.
    Lookup,
}

/// The reason why an attempt has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The member has not executed the request.
    NotExecuted,
    /// It may have.
    Unknown,
}

/// One request on its way through the members.
#[derive(Debug)]
pub struct Relay {
    kind: RelayKind,
    /// Minimum duration of an attempt.
    grace: Duration,
    /// The members of the failed attempts.
    failed: Vec<String>,
    member: String,
    began: Time,
}

impl Relay {
    /// Begins the first attempt.
    pub fn new(now: Time, kind: RelayKind, timing: Timing, contact: &Contact) -> Relay {
        let grace = match kind {
            RelayKind::Write => timing.timeout * WRITE_TIMEOUTS,
            RelayKind::Idempotent => timing.timeout,
            RelayKind::Lookup => timing.timeout / LOOKUP_FACTOR,
        };
        Relay { kind, grace, failed: Vec::new(), member: contact.members[0].clone(), began: now }
    }

    /// Returns the address of the member for the current attempt.
    pub fn member(&self) -> &str {
        &self.member
    }

    /// Returns the time at which the host abandons the attempt, unless the contact changes before.
    pub fn deadline(&self, contact: &Contact) -> Option<Time> {
        let is_alive = contact.members[0] == self.member && !contact.is_lost;
        (!is_alive || self.kind == RelayKind::Lookup).then(|| self.began + self.grace)
    }

    /// Ends the current attempt. Returns true if another one begins, and false if the request has failed.
    pub fn retry(&mut self, now: Time, failure: Failure, contact: &Contact) -> bool {
        let has_waited = now >= self.began + self.grace;
        match self.kind {
            RelayKind::Write if failure == Failure::Unknown => return false,
            RelayKind::Write | RelayKind::Idempotent if has_waited && contact.is_lost => return false,
            // The heartbeats may return to a member that has restarted while a query was blocked.
            RelayKind::Idempotent if has_waited && failure == Failure::Unknown => self.failed.clear(),
            _ => {}
        }
        self.failed.push(self.member.clone());

        let Some(member) = contact.members.iter().find(|it| !self.failed.contains(it)) else { return false };
        self.member = member.clone();
        self.began = now;
        true
    }
}
