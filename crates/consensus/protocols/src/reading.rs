//! Linearizable reads without a log write: the part that all replicated logs share.
//!
//! A read may be served from a state that has applied the read index. This is a position that a leader knew
//! to be committed after the read arrived. After that, a quorum must confirm that the leader still leads.
//!
//! The leader confirms in *rounds*: its messages carry the number of the latest round, and answers return it.
//! Reads that arrive during a round share the next one. A follower forwards its host's reads in batches, one
//! at a time.
//!
//! Each protocol defines which messages carry a round, and why a quorum's answer proves that no other member
//! leads.

use crate::contract::{Effects, Process};
use crate::fingerprint::Fingerprint;
use crate::log::{Index, LogEvent, Refusal, Ticket, Timing};
use crate::types::Time;
use alloc::vec::Vec;
use core::hash::Hash;

/// Reads of a leader's own host, and the rounds that confirm its leadership.
#[derive(Clone, Debug, Default, Hash)]
pub struct Rounds {
    latest: u64,
    /// Round for the reads in `current`, until a quorum has answered it.
    confirming: Option<u64>,
    /// Read index of the round in `confirming`: the commit index when the round began.
    index: Index,
    current: Vec<Ticket>,
    next: Vec<Ticket>,
}

impl Rounds {
    /// Number of the latest round.
    pub fn latest(&self) -> u64 {
        self.latest
    }

    /// Starts a round without reads, and returns its number.
    pub fn advance(&mut self) -> u64 {
        self.latest += 1;
        self.latest
    }

    /// Adds a read to the next round.
    ///
    /// # Errors
    ///
    /// [`Refusal::Busy`] if `reads_max` reads are waiting.
    pub fn push(&mut self, ticket: Ticket, reads_max: usize) -> Result<(), Refusal> {
        if self.current.len() + self.next.len() >= reads_max {
            return Err(Refusal::Busy);
        }
        self.next.push(ticket);
        Ok(())
    }

    /// Starts a round for the waiting reads of this host and of the peers. Returns false if there are none,
    /// or if a round is in progress.
    ///
    /// `committed` is the leader's commit index.
    pub fn begin<'a>(&mut self, committed: Index, peers: impl Iterator<Item = &'a mut PeerReads>) -> bool {
        if self.confirming.is_some() {
            return false;
        }
        let mut waiting = !self.next.is_empty();
        for peer in peers {
            peer.current = peer.next.take();
            waiting |= peer.current.is_some();
        }
        if !waiting {
            return false;
        }
        self.confirming = Some(self.advance());
        self.index = committed;
        core::mem::swap(&mut self.current, &mut self.next);
        true
    }

    /// Round that a quorum has not answered yet.
    pub fn confirming(&self) -> Option<u64> {
        self.confirming
    }

    /// Raises the read index of the current round to `index`.
    pub fn raise(&mut self, index: Index) {
        self.index = self.index.max(index);
    }

    /// Completes the current round after a quorum has answered. Serves this host's reads, and returns the
    /// read index for those of the peers.
    pub fn confirm<P: Process<Event = LogEvent>>(&mut self, out: &mut Effects<P>) -> Index {
        self.confirming = None;
        serve(&mut self.current, Some(self.index), out);
        self.index
    }

    /// Refuses all waiting reads, because leadership is lost.
    pub fn refuse<P: Process<Event = LogEvent>>(&mut self, out: &mut Effects<P>) {
        serve(&mut self.current, None, out);
        serve(&mut self.next, None, out);
        (self.latest, self.confirming, self.index) = (0, None, Index::ZERO);
    }
}

/// Batches of reads that a peer has asked a leader to confirm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct PeerReads {
    /// Batch in the current round.
    current: Option<u64>,
    /// Batch for the next round.
    next: Option<u64>,
}

impl PeerReads {
    /// Adds a batch to the next round. A repetition of the current batch is ignored.
    pub fn ask(&mut self, batch: u64) {
        if self.current != Some(batch) {
            self.next = Some(batch);
        }
    }

    /// Removes and returns the batch whose round is complete.
    pub fn confirmed(&mut self) -> Option<u64> {
        self.current.take()
    }

    /// Takes all batches, which the leader then refuses.
    pub fn drain(&mut self) -> impl Iterator<Item = u64> + use<> {
        [self.current.take(), self.next.take()].into_iter().flatten()
    }
}

/// Reads that a follower forwards to the leader, in batches.
#[derive(Clone, Debug, Default)]
pub struct Forwarding {
    batch: u64,
    current: Vec<Ticket>,
    next: Vec<Ticket>,
    /// Arrival time of the oldest read in each list.
    current_since: Time,
    next_since: Time,
    /// Time at which the current batch was last sent.
    sent: Time,
}

impl Forwarding {
    /// Creates an empty queue whose batches are numbered from `batch`. This should be a random number, so
    /// that answers to an earlier incarnation do not match.
    pub fn starting_at(batch: u64) -> Forwarding {
        Forwarding { batch, ..Forwarding::default() }
    }

    /// Adds a read. Returns the batch to send to the leader now, if no other batch is in flight.
    ///
    /// # Errors
    ///
    /// [`Refusal::Busy`] if `reads_max` reads are waiting.
    pub fn push(&mut self, ticket: Ticket, now: Time, reads_max: usize) -> Result<Option<u64>, Refusal> {
        if self.current.len() + self.next.len() >= reads_max {
            return Err(Refusal::Busy);
        }
        if self.next.is_empty() {
            self.next_since = now;
        }
        self.next.push(ticket);
        Ok(self.begin(now))
    }

    fn begin(&mut self, now: Time) -> Option<u64> {
        if self.next.is_empty() || !self.current.is_empty() {
            return None;
        }
        core::mem::swap(&mut self.current, &mut self.next);
        (self.current_since, self.sent) = (self.next_since, now);
        self.batch = self.batch.wrapping_add(1);
        Some(self.batch)
    }

    /// Handles the leader's answer to a batch, and returns the next batch to send. `index` is the read index;
    /// `None` means that the member does not lead.
    pub fn on_answer<P: Process<Event = LogEvent>>(
        &mut self,
        batch: u64,
        index: Option<Index>,
        now: Time,
        out: &mut Effects<P>,
    ) -> Option<u64> {
        if batch != self.batch {
            return None;
        }
        serve(&mut self.current, index, out);
        self.begin(now)
    }

    /// Returns the current batch if it must be sent again: a heartbeat has passed since it was last sent. The
    /// leader recognises it by its number.
    ///
    /// Refuses all reads if the oldest one has waited for an election timeout.
    pub fn retry<P: Process<Event = LogEvent>>(
        &mut self,
        now: Time,
        timing: &Timing,
        out: &mut Effects<P>,
    ) -> Option<u64> {
        if self.current.is_empty() {
            return None;
        }
        if now >= self.current_since + timing.election {
            self.refuse(out);
            return None;
        }
        (now >= self.sent + timing.heartbeat).then(|| {
            self.sent = now;
            self.batch
        })
    }

    /// Refuses all waiting reads, because no leader can answer them.
    pub fn refuse<P: Process<Event = LogEvent>>(&mut self, out: &mut Effects<P>) {
        serve(&mut self.current, None, out);
        serve(&mut self.next, None, out);
    }

    /// Time of the next retry or timeout. Only `current` matters: reads in `next` are no older, and wait only
    /// while there is a current batch.
    pub fn deadline(&self, timing: &Timing) -> Option<Time> {
        let is_waiting = !self.current.is_empty();
        is_waiting.then(|| (self.current_since + timing.election).min(self.sent + timing.heartbeat))
    }

    /// Adds the state that affects future behaviour to `digest`, with times relative to `now`.
    pub fn digest(&self, now: Time, digest: &mut Fingerprint) {
        (self.batch, self.current.as_slice(), self.next.as_slice()).hash(digest);
        if !self.current.is_empty() {
            (now.since(self.current_since), now.since(self.sent)).hash(digest);
        }
        if !self.next.is_empty() {
            now.since(self.next_since).hash(digest);
        }
    }
}

/// Serves reads from `index`, or refuses them. The list keeps its memory.
fn serve<P: Process<Event = LogEvent>>(
    tickets: &mut Vec<Ticket>,
    index: Option<Index>,
    out: &mut Effects<P>,
) {
    for ticket in tickets.drain(..) {
        // Early: the index is committed, and durable answers of a quorum prove that no other member led when
        // the read arrived. A refused read has left no record.
        out.event_early(match index {
            Some(index) => LogEvent::ReadReady { ticket, index, valid_until: None },
            None => LogEvent::Refused { ticket, why: Refusal::LeadershipLost },
        });
    }
}
