//! An agent's choice of a member.
//!
//! It stays with one member until that fails. Then it *searches*: it tries all addresses that it knows, one
//! shortly after the other, and takes the first that responds. So addresses that drop packets cost little of
//! its lease, however many they are.
//!
//! It prefers the addresses that it has learned. Behind a name or a load balancer, its requests could reach a
//! member that hangs, while its heartbeats reach another.

use super::runner::MessageId;
use std::sync::Arc;
use std::time::Duration;
use synod_protocols::Time;

/// Maximum number of addresses that an agent learns. It ignores the others.
const LEARNED_MAX: usize = 64;

/// The times of an agent's heartbeats.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Pause between two heartbeats. It is shorter after a failure, and while the catalog needs corrections.
    pub interval: Duration,
    /// Time after which the agent gives up a message.
    pub timeout: Duration,
}

impl Timing {
    /// The times of `synod agent`.
    pub const REMOTE: Timing = Timing { interval: Duration::from_secs(2), timeout: Duration::from_secs(3) };
    /// The lease of `synod agent`, in milliseconds. It outlasts a restart, or members that hang.
    pub const REMOTE_TTL_MS: u64 = 15_000;
    /// Time after which the node of a failed `synod agent` is deleted, in milliseconds. It can be short,
    /// because the agent publishes its registrations again if it returns.
    pub const REMOTE_RETENTION_MS: u64 = 3_600_000;

    /// Returns the shortest pause between two heartbeats that no client waits for.
    pub(super) fn step(self) -> Duration {
        self.interval / 10
    }

    /// Returns the time for which a search, or the first run of a check, is given the benefit of the doubt.
    pub(super) fn grace(self) -> Duration {
        self.interval / 2
    }
}

/// An agent's knowledge of its cluster, by which it [relays](super::Relay) requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    /// All addresses that the agent knows, at least one. The first is that of the member that has last
    /// responded to a heartbeat.
    pub members: Arc<[String]>,
    /// True if the current search has had no success for a moment, so clients should not wait for a member.
    pub is_failing: bool,
    /// True if no member has responded for two thirds of the lease.
    pub is_lost: bool,
    /// True while the agent has its node and its lease.
    pub has_node: bool,
}

/// A message that waits for its response.
#[derive(Clone)]
pub(super) struct Attempt {
    pub(super) id: MessageId,
    pub(super) member: String,
    pub(super) sent_at: Time,
}

/// The search for a member that works.
pub(super) struct Search {
    began: Time,
    round_began: Time,
    next_at: Time,
    /// Position of the next address.
    position: usize,
    open: Vec<Attempt>,
    has_failed: bool,
    pub(super) is_failing: bool,
    /// True if the first address works, but is not that of one member.
    pub(super) is_optional: bool,
}

/// Returns the addresses for a [`Contact`]. Agents differ in their `offset`, so that they share the load.
///
/// The seeds stay, because one may be a name that outlasts all members, or the only route to them.
pub(super) fn addresses(
    current: Option<&str>,
    learned: &[String],
    seeds: &[String],
    offset: u64,
) -> Arc<[String]> {
    let mut all = Vec::from_iter(current.map(str::to_owned));
    for list in [&learned[..learned.len().min(LEARNED_MAX)], seeds] {
        let first = offset.checked_rem(list.len() as u64).unwrap_or(0) as usize;
        for address in list[first..].iter().chain(&list[..first]) {
            if !all.contains(address) {
                all.push(address.clone());
            }
        }
    }
    all.into()
}

/// Gives a learned address the scheme of the member that has named it, so that TLS is never lost.
pub(super) fn with_scheme_of(member: &str, address: &str) -> String {
    member.split_once("://").map_or_else(|| address.to_owned(), |(scheme, _)| format!("{scheme}://{address}"))
}

impl Search {
    /// Begins the search of an agent that has just started.
    pub(super) fn first(now: Time) -> Search {
        Search {
            began: now,
            round_began: now,
            next_at: now,
            position: 0,
            open: Vec::new(),
            has_failed: false,
            is_failing: false,
            is_optional: false,
        }
    }

    /// Begins a search with the second address, because the first has failed.
    pub(super) fn after_failure(now: Time, timing: Timing) -> Search {
        Search { next_at: now + timing.step(), position: 1, has_failed: true, ..Search::first(now) }
    }

    /// Begins a search that ends with the first address again, unless another one responds.
    pub(super) fn optional(now: Time) -> Search {
        Search { position: 1, is_optional: true, ..Search::first(now) }
    }

    /// Returns the receiver of a heartbeat with this id, if one is due.
    pub(super) fn poll(
        &mut self,
        now: Time,
        timing: Timing,
        members: &[String],
        id: MessageId,
    ) -> Option<String> {
        let open = self.open.len();
        self.open.retain(|attempt| now < attempt.sent_at + timing.timeout);
        self.has_failed |= self.open.len() < open;
        self.is_failing = self.has_failed && now >= self.began + timing.grace();
        if now < self.next_at {
            return None;
        }

        let member = &members[self.position % members.len()];
        self.position += 1;
        self.next_at = now + timing.step();
        // The first round of a search after a failure ends with the member that has failed.
        if self.position > members.len() {
            self.position = 1;
            self.next_at = self.next_at.max(self.round_began + timing.interval);
            self.round_began = self.next_at;
        }
        self.open.iter().all(|attempt| attempt.member != *member).then(|| {
            self.open.push(Attempt { id, member: member.clone(), sent_at: now });
            member.clone()
        })
    }

    pub(super) fn deadline(&self, timing: Timing) -> Time {
        let timeouts = self.open.iter().map(|attempt| attempt.sent_at + timing.timeout);
        let failing = (self.has_failed && !self.is_failing).then(|| self.began + timing.grace());
        timeouts.chain(failing).fold(self.next_at, Time::min)
    }

    /// Ends an attempt. The search goes on only if that has failed.
    pub(super) fn finish(&mut self, id: MessageId) -> Option<Attempt> {
        let position = self.open.iter().position(|attempt| attempt.id == id)?;
        self.has_failed = true;
        Some(self.open.remove(position))
    }
}
