//! State transfer (sections 5.1 and 5.2): requests for missing entries, and their answers.
//!
//! Two kinds of replicas request state: a backup that lacks entries of its view's log, and the primary of a
//! new view that lacks entries of the best log in the DoViewChanges. Neither removes entries before the new
//! ones have arrived, and neither is normal in the view before its log is complete.
//!
//! A backup cannot send PrepareOk before it has the view's initial log, which may be long. So that it catches
//! up as fast as a normal one, the primary sends a window of NewStates. The backup answers each with the next
//! GetState, which makes room in the window. Any other GetState means that a message was lost.

use super::configuration::Epochs;
use super::message::{Message, NewState, Suffix};
use super::progress::Sending;
use super::record::{Log, Record, ViewNumber, view_of};
use super::view_change::Campaign;
use super::{OpNumber, Participation, Status, VIEW_MAX, Viewstamped};
use crate::contract::Effects;
use crate::delivery::Delivery;
use crate::epoch_log::is_answer;
use crate::log::{Entries, Index, LogAsk, SnapshotPoint};
use crate::types::{NodeId, Time};

/// Result of appending received entries.
pub(super) enum Taken {
    /// The log matches the sender's up to here.
    Matched(OpNumber),
    /// Entries before the received ones are missing. The logs may match up to this position, where this log's
    /// entry has this view.
    Gap((OpNumber, ViewNumber)),
    /// The entries contradict committed ones, or are otherwise impossible.
    Impossible,
}

/// An unanswered GetState.
#[derive(Clone, Copy, Debug)]
pub(super) struct StateRequest {
    /// Time at which it was sent.
    pub(super) at: Time,
    /// Position after which it requests entries, and the view of the entry there.
    pub(super) hint: (OpNumber, ViewNumber),
    /// True if it acknowledges a part of the view's initial log, so that the next part is not sent again.
    pub(super) acknowledges: bool,
}

/// Requesting replica.
impl Viewstamped {
    /// Requests the entries after `hint`, unless a recent request is unanswered.
    pub(super) fn ask_for_state(
        &mut self,
        of: NodeId,
        hint: (OpNumber, ViewNumber),
        round: u64,
        out: &mut Effects<Self>,
    ) {
        self.ask_for_state_of(of, self.views.view, hint, round, out);
    }

    /// Like [`Viewstamped::ask_for_state`], for another view. View 0 requests the initial state of an epoch.
    pub(super) fn ask_for_state_of(
        &mut self,
        of: NodeId,
        view: ViewNumber,
        hint: (OpNumber, ViewNumber),
        round: u64,
        out: &mut Effects<Self>,
    ) {
        if self.state_asked.is_some_and(|asked| self.now < asked.at + self.config.timing.heartbeat) {
            return;
        }
        self.state_asked = Some(StateRequest { at: self.now, hint, acknowledges: false });
        let (op, op_view) = hint;
        let round = if self.has_forgotten() { 0 } else { round };
        let request = Message::GetState { view, op, op_view, round };
        match round {
            // Early: the request promises nothing.
            0 => out.send_early(of, request),
            // Held: it confirms the view for reads and leases, so the view-number must survive a crash.
            _ => out.send(of, request),
        }
    }

    /// Allows the next request at once if the suffix answers the last one.
    pub(super) fn note_state(&mut self, suffix: &Suffix) {
        let first = suffix.entries.first().map(view_of);
        self.state_asked.take_if(|asked| is_answer(asked.hint, suffix.after, first));
    }

    /// Handles StartView and NewState.
    pub(super) fn on_new_state(&mut self, from: NodeId, state: NewState, out: &mut Effects<Self>) {
        if self.storage_full && !state.suffix.entries.is_empty() {
            return;
        }
        if matches!(self.campaign, Campaign::Fetching { best, .. } if best == from)
            && state.view == self.views.view
        {
            return self.on_state_of_best(from, state.suffix, out);
        }
        let NewState { view, start, commit, round, suffix } = state;
        if start == Index::ZERO || !self.hear_primary(from, view, out) {
            return;
        }
        self.note_state(&suffix);
        self.commit_heard = self.commit_heard.max(commit);
        if self.is_normal() {
            return self.follow(suffix, commit, round, true, out);
        }
        let after = suffix.last();
        let after_view = suffix.last_view();
        let nothing = suffix.entries.is_empty();
        match self.take(suffix, out) {
            Taken::Matched(op) => {
                self.log.commit_to(commit.min(op));
                if op < start && nothing {
                    return; // The primary itself must have the view's initial log.
                }
                if op < start {
                    return self.acknowledge_part(from, (after, after_view), round, out);
                }
                let ends = self.ending().is_some() && self.log.last() == start;
                let first = self.log.epoch_at(start);
                if !ends && (self.log.last_epoch() != view || first.is_some_and(|found| found != view)) {
                    // The position of the view's first entry differs from what the primary claims.
                    self.ignored += 1;
                    return;
                }
                self.become_normal(out);
                let end = Suffix { after, after_view, entries: Entries::default() };
                self.follow(end, commit, round, true, out);
            }
            Taken::Gap(hint) => {
                // A part was lost or overtaken. The primary learns of that if the request is repeated.
                self.state_asked.take_if(|asked| asked.acknowledges);
                self.ask_for_state(from, hint, round, out);
            }
            Taken::Impossible => self.ignored += 1,
        }
    }

    /// Requests more of the view's initial log, after the part that ends at `end`.
    fn acknowledge_part(
        &mut self,
        primary: NodeId,
        end: (OpNumber, ViewNumber),
        round: u64,
        out: &mut Effects<Self>,
    ) {
        let is_expected = self.state_asked.is_none();
        self.ask_for_state(primary, end, round, out);
        if let Some(asked) = &mut self.state_asked {
            asked.acknowledges |= is_expected;
        }
    }

    /// Becomes normal in the current view, because the log contains the view's initial log.
    ///
    /// Everything in the log belongs to the view's log. Either the view's first entry is there, which no
    /// entry of an earlier view can follow. Or the log ends with the last command of its epoch, which nothing
    /// can follow.
    fn become_normal(&mut self, out: &mut Effects<Self>) {
        assert!(
            self.log.last_epoch() == self.views.view || self.ending().is_some(),
            "who is normal holds the view's first entry"
        );
        self.status = Status::Backup;
        self.views.last_normal = self.views.view;
        self.tell_self(out);
    }

    /// Appends a part of the best log, as the primary of a new view.
    fn on_state_of_best(&mut self, from: NodeId, suffix: Suffix, out: &mut Effects<Self>) {
        if suffix.last_view() >= self.views.view {
            self.ignored += 1;
            return;
        }
        if suffix.entries.is_empty() {
            // The sender has lost its log. Without progress the turn passes to another replica.
            return;
        }
        self.note_state(&suffix);
        self.election_timer.restart(self.now);
        match self.take(suffix, out) {
            Taken::Matched(_) => self.maybe_start_view(out),
            Taken::Gap(hint) => self.ask_for_state(from, hint, 0, out),
            Taken::Impossible => self.ignored += 1,
        }
    }

    /// Makes the log match the sender's up to the end of the suffix, if it matches before it.
    pub(super) fn take(&mut self, suffix: Suffix, out: &mut Effects<Self>) -> Taken {
        let last = suffix.last();
        let Suffix { after, after_view, mut entries } = suffix;
        let base = self.log.base();
        if after >= base && self.log.epoch_at(after) != Some(after_view) {
            let hint = self.log.last_not_above(after.previous(), after_view);
            // A search that goes further back need not wait for the last request.
            self.state_asked.take_if(|asked| hint.0 < asked.hint.0);
            // This can only happen at the base. No log differs from a checkpoint.
            return if hint.0 >= after { Taken::Impossible } else { Taken::Gap(hint) };
        }
        let at_base = base.0.checked_sub(after.0 + 1).and_then(|i| entries.get(i as usize));
        if at_base.is_some_and(|entry| self.log.epoch_at(base) != Some(view_of(entry))) {
            return Taken::Impossible;
        }
        // Keeps matching entries and everything after them. A late or repeated message must not remove
        // entries that were acknowledged since.
        let held = (after.0 + 1..)
            .map(Index)
            .zip(entries.iter())
            .take_while(|(index, entry)| *index <= base || self.log.epoch_at(*index) == Some(view_of(entry)))
            .count();
        if held < entries.len() {
            let first = Index(after.0 + 1 + held as u64);
            if first <= self.log.committed() || first <= self.log.last() && self.is_normal() {
                // No log differs from committed entries, and no primary's log from those of its backups.
                return Taken::Impossible;
            }
            if first <= self.log.last() {
                // The logs differ from here on. The removed entries are replaced in the same record.
                self.log.truncate(first);
                self.epochs.truncate(first);
                self.truncations += 1;
            }
            entries.discard(held);
            self.append(entries, out);
        }
        Taken::Matched(last)
    }

    /// Time at which the primary of a new view repeats its request. Other replicas are reminded by the
    /// primary's messages.
    pub(super) fn state_deadline(&self) -> Option<Time> {
        match self.campaign {
            Campaign::Fetching { .. } => {
                self.state_asked.map(|asked| asked.at + self.config.timing.heartbeat)
            }
            _ => None,
        }
    }

    pub(super) fn retry_state(&mut self, out: &mut Effects<Self>) {
        if self.state_deadline().is_some_and(|at| self.now >= at) {
            self.maybe_start_view(out);
        }
    }

    /// Handles the answer of a replica whose log no longer has the requested entries.
    pub(super) fn on_checkpoint(
        &mut self,
        from: NodeId,
        view: ViewNumber,
        op: OpNumber,
        out: &mut Effects<Self>,
    ) {
        let of_best = view == self.views.view
            && matches!(self.campaign, Campaign::Fetching { best, .. } if best == from);
        if !of_best && !self.hear_primary(from, view, out) {
            return;
        }
        if op <= self.log.committed() || self.storage_full {
            self.ignored += 1;
            return;
        }
        out.ask(LogAsk::Snapshot { from, index: op });
    }

    /// Handles the replacement of the host's state by one that covers more than the delivered log.
    pub(super) fn on_snapshot(&mut self, point: &SnapshotPoint, out: &mut Effects<Self>) {
        let op = point.index;
        let view = ViewNumber(point.epoch.0);
        if op <= self.delivery.delivered() || view > VIEW_MAX {
            self.ignored += 1;
            return;
        }
        if view > self.views.view {
            // The state comes from a replica that knows a later view, so this view is over.
            self.enter_view(view, out);
        }
        if self.log.epoch_at(op) == Some(view) {
            self.log.compact(op, view);
        } else {
            // The log is shorter, or differs at a committed entry. None of its later entries are committed.
            if self.is_primary() {
                self.give_up_view(out);
            }
            self.log = Log::after(op, view);
            // If the state is lost later, the old entries must not be taken for those that it covered.
            out.record(Record::Restart { op, view });
            self.epochs.truncate(Index::ZERO);
            self.truncations += 1;
            let told = Epochs::of(Some(point), self.epochs.current.clone());
            if told.current.epoch >= self.epochs.current.epoch {
                self.take_epoch(told, out);
            }
        }
        self.delivery = Delivery::after(op);
        self.state_asked = None;
        if matches!(self.campaign, Campaign::Fetching { .. }) {
            self.maybe_start_view(out);
        } else if !self.is_normal()
            && let Some(primary) = self.leader
        {
            let hint = (self.log.last(), self.log.last_epoch());
            self.ask_for_state(primary, hint, 0, out);
        }
    }
}

/// Answering replica.
impl Viewstamped {
    pub(super) fn on_get_state(
        &mut self,
        from: NodeId,
        view: ViewNumber,
        hint: (OpNumber, ViewNumber),
        round: u64,
        out: &mut Effects<Self>,
    ) {
        let Some(i) = self.peer(from) else { return };
        if view < self.views.view {
            return out.send_early(from, Message::NewerView { view: self.views.view });
        }
        if view > self.views.view {
            return self.on_newer_view(view, out);
        }
        if self.is_primary() {
            if !self.note_heard(from, round) {
                self.ignored += 1;
                return;
            }
            self.maybe_confirm_round(out);
            self.maybe_renew_lease();
            if hint.0 < self.progress[i].matched {
                // The request was sent before the replica acknowledged further entries.
                return;
            }
        } else if self.is_normal()
            || self.participation != Participation::Replica
            || self.epochs.current.primary(view) != Some(from)
        {
            // Only the primary of the view may adopt this log, and only before the view has started.
            return;
        }
        let (op, op_view) = hint;
        if op < self.log.base() {
            self.progress[i].rewind(self.log.last().next(), Sending::Waiting);
            // Early: a checkpoint is durable.
            return out.send_early(from, Message::Checkpoint { view, op: self.log.base() });
        }
        let (agree, _) = self.log.last_not_above(op, op_view);
        let start = self.view_start();
        let peer = &mut self.progress[i];
        if agree >= start {
            peer.rewind(agree.next(), Sending::State);
        } else if op < start && self.log.epoch_at(op) == Some(op_view) && peer.window.awaits(op) {
            peer.window.acknowledge(op);
            peer.next = peer.next.max(op.next());
        } else {
            peer.rewind(agree.next(), Sending::InitialLog);
        }
        self.send_state_in_memory(i, out);
    }

    /// Sends the state that a peer has requested, as far as it is in memory and the window allows.
    pub(super) fn send_state_in_memory(&mut self, i: usize, out: &mut Effects<Self>) {
        let limits = self.config.limits;
        while let peer = &self.progress[i]
            && matches!(peer.sending, Sending::State | Sending::InitialLog)
            && peer.next >= self.log.first_in_memory()
            && peer.window.takes_a_message(&limits)
        {
            self.send_state(i, self.log.batch(peer.next, limits.message_bytes_max), out);
        }
    }

    /// Sends one NewState. Once the peer can become normal with it, nothing follows before its answer.
    pub(super) fn send_state(&mut self, i: usize, entries: Entries, out: &mut Effects<Self>) {
        let after = self.progress[i].next.previous();
        let cost = entries.cost();
        let state = self.new_state(after, entries);
        let last = state.suffix.last();
        let peer = &mut self.progress[i];
        if last < state.start {
            peer.sent(last, cost);
        } else {
            (peer.next, peer.sending) = (last.next(), Sending::Waiting);
        }
        peer.commit_sent = self.log.committed();
        // Early: a primary's log for the same reason as Prepare. Another replica's log was durable before its
        // DoViewChange was sent, and has not changed since.
        out.send_early(peer.id, Message::NewState(state));
    }

    /// Requests entries from the host for lagging peers if they are no longer in memory. The peer that lags
    /// most comes first; others at the same position share the answer.
    pub(super) fn ask_for_catch_up(&mut self, out: &mut Effects<Self>) {
        let limits = self.config.limits;
        let first_in_memory = self.log.first_in_memory();
        for i in 0..self.progress.len() {
            self.maybe_offer_checkpoint(i, out);
        }
        let waiting = self.progress.iter().filter(|peer| peer.waits_for_host(&limits, first_in_memory));
        if let Some((from, bytes)) = waiting.map(|peer| (peer.next, peer.read_ahead(&limits))).min() {
            self.catch_up.ask(from, first_in_memory.previous(), bytes, out);
        }
    }

    /// Offers a checkpoint if the log no longer has the next entry for the peer.
    pub(super) fn maybe_offer_checkpoint(&mut self, i: usize, out: &mut Effects<Self>) {
        let view = self.views.view;
        let base = self.log.base();
        let last = self.log.last();
        let peer = &mut self.progress[i];
        if peer.next > base {
            return;
        }
        if peer.sending != Sending::Waiting {
            // Early: what a checkpoint covers is durable.
            out.send_early(peer.id, Message::Checkpoint { view, op: base });
        }
        peer.rewind(last.next(), Sending::Waiting);
    }

    /// Truncates the log, because the host's durable state covers it up to `point`.
    pub(super) fn on_compact(&mut self, point: &SnapshotPoint, out: &mut Effects<Self>) {
        if self.delivery.delivered() < point.index && point.index <= self.replayed {
            // The log is being recovered, and the host's state is ahead of it.
            return self.on_snapshot(point, out);
        }
        let known = self.log.epoch_at(point.index) == Some(ViewNumber(point.epoch.0));
        if point.index > self.delivery.delivered() || !known {
            self.ignored += 1;
            return;
        }
        self.log.compact(point.index, ViewNumber(point.epoch.0));
    }
}
