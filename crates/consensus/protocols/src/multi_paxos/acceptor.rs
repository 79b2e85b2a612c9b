//! Acceptor: promises ballots, accepts values, and learns which are chosen.

use super::MultiPaxos;
use super::membership::Advance;
use super::message::{Accept, Accepted, Message, Promise};
use super::record::{Pvalue, Record, Values};
use crate::ballot::Ballot;
use crate::contract::Effects;
use crate::log::{Index, LogAsk, Payload};
use crate::types::NodeId;
use alloc::vec::Vec;

/// Phase 1.
impl MultiPaxos {
    pub(super) fn on_probe(&mut self, from: NodeId, ballot: Ballot, out: &mut Effects<Self>) {
        if ballot.id != from {
            self.ignored += 1;
            return;
        }
        if ballot > self.hard.ballot && self.is_sticky() || self.storage_full {
            return;
        }
        // Decide as for a real promise, without changing the promised ballot, the leader or the timer.
        if ballot <= self.hard.ballot {
            out.send(from, Message::Preempted { promised: self.hard.ballot });
        } else if self.may_promise() {
            out.send(from, Message::Willing { ballot });
        }
    }

    pub(super) fn on_prepare(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        first: Index,
        transfer: bool,
        out: &mut Effects<Self>,
    ) {
        if ballot.id != from {
            self.ignored += 1;
            return;
        }
        if ballot < self.hard.ballot {
            return out.send(from, Message::Preempted { promised: self.hard.ballot });
        }
        // A leadership transfer overrides stickiness to the leader that requested it.
        let is_disruptive = ballot > self.hard.ballot && self.is_sticky() && !transfer;
        if is_disruptive || self.storage_full || !self.may_promise() {
            return;
        }
        if ballot > self.hard.ballot {
            self.become_follower(ballot, None, out);
        }
        // A proposer that prepares is about to lead, so it is treated like a leader.
        self.stickiness.contact = Some(self.now);
        self.election_timer.restart(self.now);
        if self.log.base() < first && first < self.log.first_in_memory() {
            self.promise_wanted = Some((from, first));
            return;
        }
        let count = match first <= self.log.base() {
            // Only the host's state covers these slots.
            true => 0,
            false => self.log.batch(first, self.config.limits.message_bytes_max).len(),
        };
        let pvalues = self.log.pvalues(first).take(count).collect();
        self.send_promise(from, first, pvalues, out);
    }

    pub(super) fn send_promise(
        &mut self,
        to: NodeId,
        first: Index,
        pvalues: Vec<Pvalue>,
        out: &mut Effects<Self>,
    ) {
        let ballot = self.hard.ballot;
        let last = self.log.last();
        let chosen = self.log.chosen();
        let base = self.log.base();
        // Held until the promise is durable. Otherwise this acceptor might forget it and accept values under
        // a lower ballot, which the new proposer would not know.
        out.send(to, Message::Promise(Promise { ballot, first, pvalues, last, chosen, base }));
    }
}

/// Phase 2.
impl MultiPaxos {
    pub(super) fn on_accept(&mut self, from: NodeId, accept: Accept, out: &mut Effects<Self>) {
        if accept.ballot < self.hard.ballot {
            return out.send(from, Message::Preempted { promised: self.hard.ballot });
        }
        if accept.ballot.id != from {
            self.ignored += 1;
            return;
        }
        if self.storage_full && (accept.ballot > self.hard.ballot || !accept.values.is_empty()) {
            return;
        }
        self.become_follower(accept.ballot, Some(from), out);
        self.stickiness.contact = Some(self.now);
        self.chosen_heard = self.chosen_heard.max(accept.chosen);
        self.election_timer.restart(self.now);
        self.maybe_answer_while_busy(from, &accept, out);

        let Accept { first, chosen, read_round, reply, mut values, .. } = accept;
        let gap = first > self.upto.next();
        self.learn(chosen);
        if !gap {
            // Slots that were accepted under this ballot, or are known to be chosen, stay unchanged. A late
            // or repeated message has nothing new about them.
            let held = (self.upto.next().0 - first.0) as usize;
            if held < values.len() {
                values.discard(held);
                self.accept(values, chosen, out);
            }
            self.learn(chosen);
        }
        if reply || gap {
            // Held: it acknowledges the slots that this and earlier steps have accepted.
            out.send(from, Message::Accepted(self.accepted(read_round, gap)));
        }
        self.maybe_ask_for_the_end(from, out);
    }

    /// Answers a heartbeat at once if this member's disk is busy. The usual answer waits for the disk.
    /// Without this one, the leader would take a busy acceptor for a lost one, and step down.
    fn maybe_answer_while_busy(&self, from: NodeId, accept: &Accept, out: &mut Effects<Self>) {
        // After a lost message, the leader must first hear what is missing.
        let is_heartbeat = accept.reply && accept.values.is_empty() && accept.first == self.upto.next();
        let is_busy = self.loopback.is_busy(self.now, &self.config.timing);
        if !is_heartbeat || !is_busy || !self.may_promise() {
            return;
        }
        let ballot = self.hard.ballot;
        let upto = self.upto.min(self.log.stored());
        // Urgent: it confirms no round of reads, and acknowledges only slots on this disk. Their values were
        // accepted under this ballot, or are known to be chosen.
        let accepted = Accepted { ballot, upto, read_round: 0, gap: false, clear: false };
        out.send_urgent(from, Message::Accepted(accepted));
    }

    /// Creates the acknowledgement of accepted slots for the leader.
    pub(super) fn accepted(&self, read_round: u64, gap: bool) -> Accepted {
        let clear = self.may_promise() && self.log.last() == self.upto;
        let accepted = Accepted { ballot: self.hard.ballot, upto: self.upto, read_round, gap, clear };
        if !self.has_forgotten() {
            return accepted;
        }
        // The lost disk may have promised a higher ballot. So this answer must neither confirm the leader nor
        // help it to choose.
        let upto = if gap { self.upto } else { self.upto.min(self.chosen_heard) };
        Accepted { upto, read_round: 0, ..accepted }
    }

    /// Accepts values at the next slots under the promised ballot, in memory and on disk. A message to itself
    /// reports when they are durable.
    ///
    /// The record also says which of them are chosen, if `chosen` reaches them. A membership change relies on
    /// that: an acceptor of the seal knows durably that the change is in effect.
    pub(super) fn accept(&mut self, values: Values, chosen: Index, out: &mut Effects<Self>) {
        assert!(!values.is_empty(), "something is accepted");
        let ballot = self.hard.ballot;
        let first = self.upto.next();
        assert!(first > self.log.chosen(), "a chosen value is never replaced");
        self.upto = Index(self.upto.0 + values.len() as u64);
        // Values at later slots were accepted under lower ballots and may have been chosen, so they stay.
        let kept = match self.upto < self.log.last() {
            true => self.log.pvalues(self.upto.next()).collect(),
            false => Vec::new(),
        };
        self.log.accept(first, ballot, values.clone(), &kept);
        self.writing = ballot;
        let chosen = chosen.min(self.upto).max(self.log.chosen());
        out.record(Record::Accepted { first, ballot, values, kept, chosen });
        self.send_to_self(Message::Accepted(Accepted { upto: self.upto, ..self.accepted(0, false) }), out);
    }

    /// Learns that the slots up to `chosen` are chosen, as the proposer of the promised ballot knows.
    ///
    /// This applies only to slots that this log has accepted under that ballot. At other slots the log may
    /// hold a value that was not chosen.
    pub(super) fn learn(&mut self, chosen: Index) {
        let chosen = chosen.min(self.upto);
        if chosen > self.log.chosen() {
            self.note_chosen(chosen);
        }
    }

    /// Records that all slots up to `chosen` are chosen with the values in this log. They must be in memory.
    /// This includes membership changes.
    pub(super) fn note_chosen(&mut self, chosen: Index) {
        for (slot, value) in self.log.tail().outline(self.log.chosen().next(), chosen) {
            if let Payload::Membership(entry) = &value.payload {
                let noted = self.membership.note(slot, entry);
                self.ignored += u64::from(!noted);
                self.members_changed |= noted;
            }
        }
        self.log.choose_to(chosen);
        let advance = self.membership.advance(self.log.chosen());
        if advance != Advance::Nothing {
            self.members_changed = true;
            self.note_in_effect(advance);
        }
    }

    /// Handles the report that the slots accepted under a ballot are durable.
    ///
    /// Under one ballot no value is ever replaced. So if nothing was written under another ballot since, the
    /// disk holds this log up to that slot. Otherwise the report is ignored; later values have their own
    /// reports.
    pub(super) fn on_stored(&mut self, accepted: Accepted, out: &mut Effects<Self>) {
        if accepted.ballot == self.writing && self.log.store_to(accepted.upto) && self.is_leader() {
            self.maybe_choose(out);
        }
    }

    /// Handles a message from a leader whose log no longer has the values that this member needs.
    pub(super) fn on_compacted(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        base: Index,
        out: &mut Effects<Self>,
    ) {
        if ballot < self.hard.ballot {
            return out.send(from, Message::Preempted { promised: self.hard.ballot });
        }
        if ballot.id != from || self.storage_full {
            self.ignored += 1;
            return;
        }
        self.become_follower(ballot, Some(from), out);
        self.stickiness.contact = Some(self.now);
        self.election_timer.restart(self.now);
        if base > self.upto {
            out.ask(LogAsk::Snapshot { from, index: base });
        } else {
            out.send(from, Message::Accepted(self.accepted(0, true)));
        }
        self.maybe_ask_for_the_end(from, out);
    }
}
