//! View changes (section 4.2): when to request one, how it proceeds, and when to give up a view.

use super::message::{DoViewChange, Message};
use super::progress::Sending;
use super::record::ViewNumber;
use super::{OpNumber, Participation, Status, Viewstamped};
use crate::contract::Effects;
use crate::log::{Entries, Index};
use crate::types::{NodeId, Time};
use alloc::vec::Vec;
use core::time::Duration;

/// Progress of a replica on its way to become primary.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Campaign {
    None,
    /// The replica asks which others would follow it.
    Asking {
        view: ViewNumber,
        willing: Vec<NodeId>,
    },
    /// The replica has entered its view and collects DoViewChanges.
    Collecting {
        received: Vec<NodeId>,
        /// Best DoViewChange so far, with its sender.
        best: Option<(NodeId, DoViewChange)>,
    },
    /// The replica has the DoViewChanges of a quorum, but lacks entries of the best log.
    Fetching {
        best: NodeId,
        /// End of the best log.
        op: OpNumber,
        op_view: ViewNumber,
        commit: OpNumber,
    },
}

/// Times until which a replica follows no other than its primary.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stickiness {
    /// Time of the last message from the primary; `None` if the connection to it is lost.
    pub(super) contact: Option<Time>,
    /// Time until which a restarted replica follows nobody into another view.
    pub(super) silent_until: Time,
    /// End of the promise to a primary to follow nobody else, if leases are enabled.
    pub(super) promised_until: Time,
}

/// Maximum number of times that the wait before the next view change is doubled.
const BACK_OFF_MAX: u32 = 3;

/// First part of a view change: the replica asks whether a quorum would follow it.
impl Viewstamped {
    pub(super) fn ask_for_view_change(&mut self, out: &mut Effects<Self>) {
        self.draw_election_wait();
        self.election_timer.restart(self.now);
        self.campaign = Campaign::None;
        let view = self.next_view_of(self.config.id);
        if self.is_disk_stalled() || self.epochs.current.primary(view) != Some(self.config.id) {
            // Its disk could not store the promise, or there is no such view. Let others lead, and try again
            // later.
            return;
        }
        self.leave_leader(out);
        self.stickiness.contact = None;
        self.campaign = Campaign::Asking { view, willing: Vec::new() };
        // Its own answer counts like the others', once all earlier records are durable.
        self.send_to_self(Message::PreViewChangeOk { view }, out);
        for id in self.other_replicas() {
            // Early: the request promises nothing.
            out.send_early(id, Message::PreViewChange { view });
        }
    }

    /// Returns the next view of this epoch whose primary is `id` and that is above all known views.
    pub(super) fn next_view_of(&self, id: NodeId) -> ViewNumber {
        let current = &self.epochs.current;
        let seen =
            if self.view_seen.epoch_number() == current.epoch { self.view_seen } else { ViewNumber(0) };
        current.next_view_of(id, self.views.view.max(seen))
    }

    fn other_replicas(&self) -> impl Iterator<Item = NodeId> + use<'_> {
        self.epochs.current.replicas().iter().copied().filter(|id| *id != self.config.id)
    }

    pub(super) fn on_pre_view_change(&mut self, from: NodeId, view: ViewNumber, out: &mut Effects<Self>) {
        if self.epochs.current.primary(view) != Some(from) {
            self.ignored += 1;
        } else if view <= self.views.view {
            out.send_early(from, Message::NewerView { view: self.views.view });
        } else if self.may_promise() && self.would_follow(from) {
            // The replica's own view, primary and timer do not change.
            out.send(from, Message::PreViewChangeOk { view });
        }
    }

    pub(super) fn on_pre_view_change_ok(&mut self, from: NodeId, view: ViewNumber, out: &mut Effects<Self>) {
        let Campaign::Asking { view: asked, willing } = &mut self.campaign else { return };
        if view != *asked || willing.contains(&from) {
            return;
        }
        willing.push(from);
        if self.epochs.current.has_quorum(|id| willing.contains(&id)) {
            self.start_view_change(view, None, out);
        }
    }

    /// Handles a report that a replica is in a later view, and so ignores messages of this one.
    ///
    /// A primary moves to a later view of its own, so that all replicas can follow again. The replicas that
    /// already follow it agree, because it is their primary that asks.
    pub(super) fn on_newer_view(&mut self, view: ViewNumber, out: &mut Effects<Self>) {
        if view <= self.views.view {
            return;
        }
        self.view_seen = self.view_seen.max(view);
        if self.is_primary() {
            self.give_up_view(out);
            if self.may_campaign() {
                self.ask_for_view_change(out);
            }
        }
    }

    /// True if this replica's promises count.
    fn may_promise(&self) -> bool {
        self.participation == Participation::Replica && self.knows_epoch() && !self.storage_full
    }

    /// True if this replica would follow another one into a later view.
    ///
    /// It does not if its primary has probably not failed. If the primary itself asks, it has given up this
    /// view.
    fn would_follow(&self, id: NodeId) -> bool {
        let election = self.config.timing.election;
        let is_sticky = self.is_primary()
            || self.now < self.stickiness.silent_until
            || self.is_promised()
            || self.stickiness.contact.is_some_and(|heard| self.now < heard + election);
        !is_sticky || self.epochs.current.primary(self.views.view) == Some(id)
    }
}

/// The view change.
impl Viewstamped {
    /// Enters a view whose primary this replica is, and requests DoViewChanges.
    ///
    /// `transfer` is the view whose primary requested this, for a leadership transfer.
    pub(super) fn start_view_change(
        &mut self,
        view: ViewNumber,
        transfer: Option<ViewNumber>,
        out: &mut Effects<Self>,
    ) {
        self.enter_view(view, out);
        self.attempts += 1;
        self.draw_election_wait();
        self.election_timer.restart(self.now);
        self.campaign = Campaign::Collecting { received: Vec::new(), best: None };
        let own = DoViewChange {
            suffix: self.suffix(self.log.last(), Entries::default()),
            ..self.do_view_change()
        };
        self.send_to_self(Message::DoViewChange(own), out);
        for id in self.other_replicas() {
            // Early: the request promises nothing.
            out.send_early(id, Message::StartViewChange { view, transfer });
        }
    }

    pub(super) fn on_start_view_change(
        &mut self,
        from: NodeId,
        view: ViewNumber,
        transfer: Option<ViewNumber>,
        out: &mut Effects<Self>,
    ) {
        if self.epochs.current.primary(view) != Some(from) {
            self.ignored += 1;
            return;
        }
        if view < self.views.view {
            return out.send_early(from, Message::NewerView { view: self.views.view });
        }
        if !self.may_promise() || view == self.views.view && self.is_normal() {
            return;
        }
        if view > self.views.view {
            if transfer != Some(self.views.view) && !self.would_follow(from) {
                return;
            }
            self.enter_view(view, out);
        }
        // Held: from now on this replica acknowledges nothing of earlier views, even after a crash. And the
        // log that it describes is durable.
        out.send(from, Message::DoViewChange(self.do_view_change()));
    }

    fn do_view_change(&self) -> DoViewChange {
        let (after, entries) =
            self.log.suffix(self.log.committed().next(), self.config.limits.message_bytes_max);
        DoViewChange {
            view: self.views.view,
            last_normal: self.views.last_normal,
            op: self.log.last(),
            op_view: self.log.last_epoch(),
            commit: self.log.committed(),
            suffix: self.suffix(after, entries),
        }
    }

    pub(super) fn on_do_view_change(&mut self, from: NodeId, state: DoViewChange, out: &mut Effects<Self>) {
        let view = self.views.view;
        let Campaign::Collecting { received, best } = &mut self.campaign else { return };
        if state.view != view || received.contains(&from) {
            return;
        }
        let DoViewChange { last_normal, op, op_view, commit: committed, suffix, .. } = &state;
        let end = (*op, *op_view);
        if end != (suffix.last(), suffix.last_view())
            || *op_view >= view
            || *last_normal >= view
            || committed > op
        {
            self.ignored += 1;
            return;
        }
        received.push(from);
        let order = |state: &DoViewChange| (state.last_normal, state.op);
        if best.as_ref().is_none_or(|(_, best)| order(&state) > order(best)) {
            *best = Some((from, state));
        }
        // Its own DoViewChange proves that the view-number is durable. It can never start this view again.
        let is_durable = received.contains(&self.config.id);
        if !is_durable || !self.epochs.current.has_quorum(|id| received.contains(&id)) {
            return;
        }
        // Only the commit-number of the best log is valid for it. Another replica may have entries from the
        // next epoch's initial state, which a later view committed.
        let Some((best, DoViewChange { op, op_view, commit, suffix, .. })) = best.take() else { return };
        self.campaign = Campaign::Fetching { best, op, op_view, commit };
        if self.log.epoch_at(op) != Some(op_view) {
            // The end of the best log may be enough to complete this one.
            let _ = self.take(suffix, out);
        }
        self.maybe_start_view(out);
    }

    /// Starts the view if the log contains the best log. Otherwise requests the missing entries.
    ///
    /// Entries beyond the best log stay. None of them was committed, and all of them were really proposed at
    /// their positions.
    pub(super) fn maybe_start_view(&mut self, out: &mut Effects<Self>) {
        let Campaign::Fetching { best, op, op_view, commit } = self.campaign else { return };
        if self.log.epoch_at(op) == Some(op_view) || op < self.log.base() {
            self.campaign = Campaign::None;
            return self.become_primary(commit, out);
        }
        let hint = self.log.last_not_above(op, op_view);
        self.ask_for_state(best, hint, 0, out);
    }
}

/// Entering and leaving views.
impl Viewstamped {
    /// Leaves the current view for a later one. This promises to do nothing for the current view any more.
    pub(super) fn enter_view(&mut self, view: ViewNumber, out: &mut Effects<Self>) {
        assert!(view > self.views.view, "a view-number never goes back");
        self.end_primary(out);
        self.leave_leader(out);
        self.views.view = view;
        self.status = Status::ViewChange;
        self.campaign = Campaign::None;
        self.stickiness.contact = None;
        self.state_asked = None;
        for peer in &mut self.progress {
            peer.rewind(Index(1), Sending::Waiting);
        }
        self.draw_election_wait();
        self.election_timer.restart(self.now);
    }

    /// Stops leading, without a promise for later views. This replica proposes nothing in the current view
    /// any more.
    pub(super) fn give_up_view(&mut self, out: &mut Effects<Self>) {
        assert!(self.is_primary(), "only a primary gives up its view");
        self.end_primary(out);
        self.leave_leader(out);
        self.draw_election_wait();
        self.election_timer.restart(self.now);
    }

    /// Handles a message from the primary of `view`, which shows that the view has started. Returns false if
    /// the message must be ignored.
    pub(super) fn hear_primary(&mut self, from: NodeId, view: ViewNumber, out: &mut Effects<Self>) -> bool {
        if view < self.views.view {
            out.send_early(from, Message::NewerView { view: self.views.view });
            return false;
        }
        if !self.acts_as_primary(from, view) {
            self.ignored += 1;
            return false;
        }
        if view > self.views.view {
            if self.storage_full {
                return false;
            }
            self.enter_view(view, out);
        }
        if self.leader != Some(from) {
            self.leave_leader(out);
            self.leader = Some(from);
            self.on_new_leader(from, out);
        }
        self.maybe_ask_for_the_end(from, out);
        self.campaign = Campaign::None;
        self.stickiness.contact = Some(self.now);
        self.stickiness.promised_until = self.now + self.config.timing.election;
        if self.attempts > 0 {
            self.attempts = 0;
            self.draw_election_wait();
        }
        self.election_timer.restart(self.now);
        true
    }

    /// Forgets the primary, and refuses the reads that were forwarded to it.
    fn leave_leader(&mut self, out: &mut Effects<Self>) {
        self.leader = None;
        self.forwarding.refuse(out);
    }
}

/// Election timer.
impl Viewstamped {
    /// True if the replica requests a view change when its timer fires.
    pub(super) fn may_campaign(&self) -> bool {
        self.may_promise()
    }

    /// Chooses a random wait of one to two election timeouts, doubled for each failed attempt.
    ///
    /// The replica whose turn is next waits least. Each replica chooses within its own part of the range, so
    /// that they rarely request a view change at the same time. A higher priority shortens the wait; priority
    /// 0 comes last.
    pub(super) fn draw_election_wait(&mut self) {
        let election = nanos(self.config.timing.election);
        let turns = self.epochs.current.turns_until(self.config.id, self.views.view).max(1);
        let share = election / (self.epochs.current.replicas().len() as u64).max(1);
        let offset = (turns - 1).saturating_mul(share) + self.rng.below(share.max(1));
        let offset = match u64::from(self.config.priority) {
            0 => offset.saturating_add(election),
            priority => offset / priority,
        };
        let wait = election.saturating_add(offset).saturating_mul(1 << self.attempts.min(BACK_OFF_MAX));
        self.election_timer.wait = Duration::from_nanos(wait);
    }

    /// Shortens the election timer after the connection to the primary was lost. The next replica in turn
    /// comes first.
    ///
    /// If the primary works, the other replicas still hear from it and do not answer. So only a primary that
    /// a quorum has lost is replaced. Safety does not depend on timers.
    pub(super) fn hasten_view_change(&mut self) {
        let heartbeat = nanos(self.config.timing.heartbeat);
        let turns = self.epochs.current.turns_until(self.config.id, self.views.view).max(1);
        let share = 2 * heartbeat / (self.epochs.current.replicas().len() as u64).max(1);
        let delay = heartbeat / 4 + (turns - 1) * share + self.rng.below(share.max(1));
        self.stickiness.contact = None;
        self.election_timer.hasten(self.now + Duration::from_nanos(delay));
    }
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX / 8).min(u64::MAX / 8)
}
