//! Transition between epochs (section 7.1).
//!
//! An epoch ends when its last command is committed. A replica that has this command and knows that it is
//! committed is in the next epoch, before its first view. A replica of the new group may then take part in
//! view changes. A replaced replica only supports the others. An ordinary view change starts the epoch's
//! first view. The last primary asks for it, or requests it from the replica with the most complete log.
//!
//! # Why it is safe
//!
//! No entry ever follows the last command of an epoch, not even the no-op of a later view. So when that
//! command is committed, the epoch's log is complete. Every later view of the epoch starts with exactly that
//! log, and every log of the next epoch begins with it. A replica promises and acknowledges nothing in an
//! epoch before it has this log. View-numbers contain the epoch, so messages of one epoch do not count in
//! another.
//!
//! # Why all replicas catch up
//!
//! A quorum of the new group has the last command before it is committed. The replaced replicas stay until a
//! quorum of the new group is normal in the new epoch (EpochStarted). Until then they announce the epoch
//! (StartEpoch), and provide the earlier log. Every replica that knows a later epoch announces it to senders
//! of an earlier one. A replica that hears of an unknown epoch requests the rest of the log (GetState of view
//! 0 of the new epoch).
//!
//! That replica stays in its own epoch until it has the answer, because the only replica that knows the new
//! one may fail. A view change in the old epoch then commits the last command again.
//!
//! # Differences from the paper
//!
//! View-numbers do not restart from 0; they consist of an epoch and a view in it. The initial state of an
//! epoch can be requested from any replica that knows it, old or new.

use super::configuration::{Configuration, Epochs};
use super::message::{Message, NewState};
use super::progress::Progress;
use super::record::{EpochNumber, ViewNumber, view_of};
use super::state_transfer::Taken;
use super::{OpNumber, Participation, Viewstamped};
use crate::contract::Effects;
use crate::log::{LogAsk, LogEvent};
use crate::types::{NodeId, Time};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// State of a replaced replica that still supports the new ones.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Handover {
    /// New replicas that are normal in the epoch.
    started: Vec<NodeId>,
    /// Time at which the epoch is announced again.
    pub(super) repeat: Time,
}

impl Handover {
    pub(super) fn started(&self) -> &[NodeId] {
        &self.started
    }

    pub(super) fn describe(&self) -> String {
        match self.started.as_slice() {
            [] => "none of the new replicas is normal yet".to_string(),
            ids => format!("normal: {}", ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")),
        }
    }
}

/// Entering an epoch.
impl Viewstamped {
    /// True if this replica knows the configuration of its current epoch.
    pub(super) fn knows_epoch(&self) -> bool {
        self.views.view.epoch_number() == self.epochs.current.epoch
    }

    /// True if `id` may be the primary of `view`. This replica does not know the members of later epochs, so
    /// it accepts any sender there.
    pub(super) fn acts_as_primary(&self, id: NodeId, view: ViewNumber) -> bool {
        let current = &self.epochs.current;
        view.number() > 0
            && match view.epoch_number().cmp(&current.epoch) {
                core::cmp::Ordering::Less => false,
                core::cmp::Ordering::Equal if current.members().is_known() => {
                    current.primary(view) == Some(id)
                }
                _ => true,
            }
    }

    /// Puts the latest committed configuration into effect. This may begin a new epoch.
    pub(super) fn maybe_begin_epoch(&mut self, out: &mut Effects<Self>) {
        let before = self.epochs.current.epoch;
        let led = self.is_primary();
        if self.epochs.commit_to(self.log.committed()) {
            (self.members_changed, self.views.begun) = (true, self.log.committed());
        }
        self.enter_epoch(before, led, out);
    }

    /// Handles a new configuration, if there is one. `before` is the previous epoch, and `led` is true if
    /// this replica was its primary.
    fn enter_epoch(&mut self, before: EpochNumber, led: bool, out: &mut Effects<Self>) {
        if !core::mem::take(&mut self.members_changed) {
            return;
        }
        let placed = self.best_placed();
        if self.epochs.current.epoch > before {
            self.end_primary(out);
            self.learn_of_epoch(self.view_of_epoch(), out);
        }
        self.sync_progress();
        self.update_standing();
        // Early: it reports what is committed.
        out.event_early(LogEvent::Members { members: self.configured() });
        if self.epochs.current.epoch > before {
            self.begin_handover();
            if led {
                self.hand_over_epoch(&placed, out);
            }
        }
    }

    /// Adopts the membership of a snapshot.
    pub(super) fn take_epoch(&mut self, told: Epochs, out: &mut Effects<Self>) {
        let before = core::mem::replace(&mut self.epochs, told).current.epoch;
        (self.members_changed, self.views.begun) = (true, self.log.committed());
        self.enter_epoch(before, false, out);
    }

    /// View 0 of the epoch whose configuration is in effect.
    fn view_of_epoch(&self) -> ViewNumber {
        ViewNumber::of(self.epochs.current.epoch, 0)
    }

    /// Updates the list of peers: all other members.
    pub(super) fn sync_progress(&mut self) {
        let own = self.config.id;
        let known = core::mem::take(&mut self.progress);
        let members = self.epochs.current.members().members().iter().map(|member| member.id);
        let progress = |id| match known.iter().find(|peer| peer.id == id) {
            Some(peer) => peer.clone(),
            None => Progress { heard: self.now, ..Progress::new(id) },
        };
        self.progress = members.filter(|id| *id != own).map(progress).collect();
    }

    /// Updates the participation according to the configuration in effect, unless the disk is damaged.
    pub(super) fn update_standing(&mut self) {
        let counts =
            self.knows_epoch() && !self.has_forgotten() && self.epochs.current.is_replica(self.config.id);
        self.participation = match self.participation {
            Participation::Replica | Participation::Learner if counts => Participation::Replica,
            Participation::Replica | Participation::Learner => Participation::Learner,
            standing => standing,
        };
    }

    /// True if this replica may have made promises or acknowledgements under its id that its disk does not
    /// contain: the disk was created for a joining member, but the id belongs to a founder.
    pub(super) fn has_forgotten(&self) -> bool {
        self.views.joined && self.config.members.contains(&self.config.id)
    }

    /// Peers in descending order of their progress.
    fn best_placed(&self) -> Vec<NodeId> {
        let mut peers: Vec<&Progress> = self.progress.iter().collect();
        peers.sort_by_key(|peer| (core::cmp::Reverse(peer.matched), peer.id));
        peers.iter().map(|peer| peer.id).collect()
    }

    /// Announces the new epoch as the last primary of the previous one, and ensures that a view change
    /// begins.
    fn hand_over_epoch(&mut self, placed: &[NodeId], out: &mut Effects<Self>) {
        let current = &self.epochs.current;
        let listeners = current
            .members()
            .members()
            .iter()
            .map(|member| member.id)
            .chain(current.replaced().iter().copied());
        for id in listeners.filter(|id| *id != self.config.id).collect::<Vec<_>>() {
            self.send_start_epoch(id, out);
        }
        let own = self.config.id;
        let view = self.views.view;
        if self.may_campaign() {
            let view = self.epochs.current.next_view_of(own, view);
            self.start_view_change(view, Some(self.views.view), out);
        } else if let Some(successor) = placed.iter().copied().find(|id| self.epochs.current.is_replica(*id))
        {
            let view = self.epochs.current.next_view_of(successor, view);
            // Early: the view change is as safe as any other, whoever requested it.
            out.send_early(successor, Message::TakeOver { view });
        }
    }

    /// Enters a later epoch. This replica promises nothing in the earlier one any more.
    fn learn_of_epoch(&mut self, view: ViewNumber, out: &mut Effects<Self>) {
        let view = view.before_first();
        if view > self.views.view {
            self.enter_view(view, out);
        }
    }
}

/// Announcing an epoch, and requesting its initial state.
impl Viewstamped {
    /// Handles messages about other epochs, including those whose members are unknown here. Returns true if
    /// nothing else remains to do.
    pub(super) fn is_of_another_epoch(
        &mut self,
        from: NodeId,
        message: &Message,
        out: &mut Effects<Self>,
    ) -> bool {
        let Some(view) = message.view() else { return false };
        let known = self.epochs.current.epoch;
        let sound = self.participation != Participation::Abstaining;
        match message {
            Message::StartEpoch { view, op, op_view } if sound => {
                self.on_start_epoch(from, *view, *op, *op_view, out);
            }
            Message::EpochStarted { view } => self.on_epoch_started(from, *view),
            _ if view.epoch_number() < known => self.send_start_epoch(from, out),
            Message::GetState { op, op_view, .. } if view.is_before_first() => {
                self.on_get_epoch(from, view, (*op, *op_view), out);
            }
            Message::NewState(state) if view.is_before_first() && sound => {
                self.on_epoch_state(from, state.clone(), out);
            }
            Message::Checkpoint { op, .. } if view.is_before_first() && sound => {
                self.on_epoch_checkpoint(from, view, *op, out);
            }
            // The primary of a later epoch is accepted, and sends what is missing here.
            Message::StartView(_)
            | Message::NewState(_)
            | Message::Prepare { .. }
            | Message::Commit { .. }
            | Message::RecoveryResponse { .. }
            | Message::Checkpoint { .. } => return false,
            _ if view.epoch_number() > known && sound => self.ask_for_epoch(from, view, None, out),
            _ => return false,
        }
        true
    }

    pub(super) fn send_start_epoch(&self, to: NodeId, out: &mut Effects<Self>) {
        let op = self.views.begun.max(self.log.base());
        let view = self.view_of_epoch();
        if let (true, Some(op_view)) = (op <= self.log.committed(), self.log.epoch_at(op)) {
            // Early: it depends on what quorums have stored.
            out.send_early(to, Message::StartEpoch { view, op, op_view });
        }
    }

    pub(super) fn on_start_epoch(
        &mut self,
        from: NodeId,
        view: ViewNumber,
        op: OpNumber,
        op_view: ViewNumber,
        out: &mut Effects<Self>,
    ) {
        let own = self.view_of_epoch();
        if view < own {
            return self.send_start_epoch(from, out);
        }
        if view == own {
            return self.maybe_announce_started(&[from], out);
        }
        if self.log.epoch_at(op) == Some(op_view) {
            self.learn_of_epoch(view, out);
            self.log.commit_to(op);
            self.maybe_begin_epoch(out);
        }
        if view > self.view_of_epoch() {
            self.ask_for_epoch(from, view, None, out);
        }
    }

    /// Requests the initial state of the epoch of `view`, after `hint` or the end of the log.
    pub(super) fn ask_for_epoch(
        &mut self,
        of: NodeId,
        view: ViewNumber,
        hint: Option<(OpNumber, ViewNumber)>,
        out: &mut Effects<Self>,
    ) {
        let hint = hint.unwrap_or((self.log.last(), self.log.last_epoch()));
        self.ask_for_state_of(of, view.before_first(), hint, 0, out);
    }

    /// Answers a request for this epoch's initial state.
    pub(super) fn on_get_epoch(
        &mut self,
        from: NodeId,
        view: ViewNumber,
        hint: (OpNumber, ViewNumber),
        out: &mut Effects<Self>,
    ) {
        if view != self.view_of_epoch() || self.participation == Participation::Abstaining {
            return;
        }
        let (after, _) = self.log.last_not_above(hint.0, hint.1);
        let after = after.min(self.log.committed());
        let first = self.log.first_in_memory();
        if hint.0 < self.log.base() || after.next() < first {
            // After a restart, even uncommitted entries may not be in memory. No checkpoint covers them.
            let op = first.previous().min(self.log.committed());
            // Early: it names a committed entry.
            return out.send_early(from, Message::Checkpoint { view, op });
        }
        let mut entries = self.log.batch(after.next(), self.config.limits.message_bytes_max);
        entries.truncate((self.log.committed().0 - after.0) as usize);
        let earlier = entries.iter().take_while(|entry| view_of(entry) < view).count();
        entries.truncate(earlier);
        let start = self.views.begun;
        let commit = self.log.committed();
        let state = NewState { view, start, commit, round: 0, suffix: self.suffix(after, entries) };
        // Early: all these entries are committed.
        out.send_early(from, Message::NewState(state));
    }

    /// Handles the answer: committed entries of earlier epochs.
    pub(super) fn on_epoch_state(&mut self, from: NodeId, state: NewState, out: &mut Effects<Self>) {
        let NewState { view, commit, suffix, .. } = state;
        let is_behind = self.views.view < view;
        if view <= self.view_of_epoch() || self.is_normal() && !is_behind || self.storage_full {
            self.ignored += 1;
            return;
        }
        if is_behind {
            // The current view relies on this log, which may change now.
            self.enter_view(ViewNumber(self.views.view.0 + 1).max(suffix.last_view()), out);
        }
        self.note_state(&suffix);
        let before = self.log.committed();
        match self.take(suffix, out) {
            Taken::Matched(op) => self.log.commit_to(commit.min(op)),
            Taken::Gap(hint) => return self.ask_for_epoch(from, view, Some(hint), out),
            Taken::Impossible => self.ignored += 1,
        }
        self.maybe_begin_epoch(out);
        if view > self.view_of_epoch() && self.log.committed() > before {
            self.ask_for_epoch(from, view, None, out);
        }
    }

    /// Handles the answer of a replica whose log no longer has the epoch's initial entries.
    pub(super) fn on_epoch_checkpoint(
        &mut self,
        from: NodeId,
        view: ViewNumber,
        op: OpNumber,
        out: &mut Effects<Self>,
    ) {
        if view <= self.view_of_epoch() || op <= self.log.committed() || self.storage_full {
            self.ignored += 1;
            return;
        }
        out.ask(LogAsk::Snapshot { from, index: op });
    }
}

/// Support by replaced replicas.
impl Viewstamped {
    /// Starts supporting the new replicas, if this replica was replaced. It stops when they no longer need
    /// it.
    pub(super) fn begin_handover(&mut self) {
        let is_replaced = self.epochs.current.replaced().contains(&self.config.id);
        let repeat = self.now + self.config.timing.election;
        self.handover = is_replaced.then(|| Handover { started: Vec::new(), repeat });
    }

    pub(super) fn repeat_handover(&mut self, out: &mut Effects<Self>) {
        let Some(handover) = &mut self.handover else { return };
        if self.now < handover.repeat {
            return;
        }
        handover.repeat = self.now + self.config.timing.election;
        let missing: Vec<NodeId> = self
            .epochs
            .current
            .replicas()
            .iter()
            .copied()
            .filter(|id| !handover.started.contains(id))
            .collect();
        for id in missing {
            self.send_start_epoch(id, out);
        }
    }

    pub(super) fn on_epoch_started(&mut self, from: NodeId, view: ViewNumber) {
        if view != self.view_of_epoch() || !self.epochs.current.is_replica(from) {
            return;
        }
        let Some(Handover { started, .. }) = &mut self.handover else { return };
        if !started.contains(&from) {
            started.push(from);
        }
        let started = &*started;
        if self.epochs.current.has_quorum(|id| started.contains(&id)) {
            self.handover = None;
        }
    }

    /// Notifies the replaced replicas that this one is normal in the new epoch: once per incarnation, and on
    /// request.
    pub(super) fn tell_replaced(&mut self, out: &mut Effects<Self>) {
        if self.is_normal() && self.knows_epoch() && self.told_replaced < self.epochs.current.epoch {
            self.told_replaced = self.epochs.current.epoch;
            let replaced = self.epochs.current.replaced().to_vec();
            self.maybe_announce_started(&replaced, out);
        }
    }

    fn maybe_announce_started(&self, replaced: &[NodeId], out: &mut Effects<Self>) {
        let normal = self.is_normal() && self.participation == Participation::Replica;
        for id in replaced.iter().filter(|id| normal && self.epochs.current.replaced().contains(id)) {
            // Held: it states that the epoch's initial log is durable here.
            out.send(*id, Message::EpochStarted { view: self.view_of_epoch() });
        }
    }
}

/// Configurations in log entries.
impl Viewstamped {
    /// Configuration of the next epoch, if the log's last entry ends the current one.
    pub(super) fn ending(&self) -> Option<&Configuration> {
        self.epochs.ending(self.log.last())
    }
}
