//! The source and the target of a move. They drive the steps of `state::groups::transfer`.
//!
//! The source decides when a move must wait, so that the clients of neither group have to:
//!
//! - It sends data only while the rest of the range fits into the room that the target announces.
//! - It freezes the range only when the transactions there end quickly, and thaws it if one does not.

use super::{Context, RETRY, TransactionHost};
use crate::state::Cursor;
use crate::transactions::groups::{Fetch, Message, MoveWait};
use crate::transactions::interface::Proposer;
use crate::{GroupCommand, GroupId, Move, Version};
use std::time::Duration;
use synod_protocols::{Time, Wire};

/// Time for which a frozen range waits for its prepared transactions. Then it is thawed.
const FREEZE_WAIT_MAX: Duration = Duration::from_millis(400);

/// A leader's memory of the current move.
#[derive(Debug, Default)]
pub(super) struct Copying {
    id: Version,
    /// At the source: the target's unanswered request.
    pub(super) asked: Option<Fetch>,
    /// At the source: the reason for a delay. A frozen range never waits for long, so it has none.
    pub(super) waits_for: Option<MoveWait>,
    /// At the source: the version up to which transactions must end before a freeze, and the start of that
    /// wait.
    trial: Option<(Version, Time)>,
    frozen_at: Option<Time>,
    /// At the target: the position of its last request, and the time of the retry.
    fetched: Option<(Cursor, Time)>,
}

/// The data that a group can still take from moves, in bytes.
#[derive(Debug, Default)]
pub(in crate::transactions) struct Room {
    measured: u64,
    /// Size of the chunks since the last status, and in the interval before it. A move is much faster than
    /// the measurements, and the last one may lack both.
    staged: [u64; 2],
}

impl Room {
    pub(in crate::transactions) fn on_measured(&mut self, bytes: u64) {
        *self = Room { measured: bytes, staged: [0, self.staged[0]] };
    }

    pub(super) fn take(&mut self, bytes: usize) {
        self.staged[0] += bytes as u64;
    }

    pub(super) fn bytes(&self) -> u64 {
        self.measured.saturating_sub(self.staged.iter().sum())
    }
}

impl TransactionHost {
    pub(super) fn poll_copying(&mut self, own: GroupId, context: &mut Context<'_>) {
        let state = context.state;
        let copying = &mut self.groups.leading.copying;
        let id = state.own_move().map(|moving| moving.id).unwrap_or_default();
        if copying.id != id {
            *copying = Copying { id, asked: copying.asked.take(), ..Copying::default() };
        }
        match state.own_move() {
            Some(moving) if moving.from == own => {
                self.maybe_thaw(moving, context);
                self.serve_fetch(moving, context);
            }
            Some(moving) => self.maybe_fetch(moving, context),
            None => {}
        }
    }

    fn maybe_fetch(&mut self, moving: &Move, context: &mut Context<'_>) {
        let transfer = context.state.transfer();
        if !transfer.unowned.is_empty()
            || transfer.is_frozen
            || self.groups.proposed.contains(&Proposer::Transfer)
        {
            return;
        }
        match self.groups.leading.copying.fetched {
            Some((ref from, retry)) if *from == transfer.cursor && context.now < retry => {
                self.groups.wake_at(retry)
            }
            _ => {
                let fetch =
                    Fetch { id: moving.id, from: transfer.cursor.clone(), room: self.groups.room.bytes() };
                self.groups.leading.copying.fetched = Some((fetch.from.clone(), context.now + RETRY));
                self.groups.wake_at(context.now + RETRY);
                self.send(moving.from, Message::Fetch { fetch }, context);
            }
        }
    }

    fn serve_fetch(&mut self, moving: &Move, context: &mut Context<'_>) {
        let state = context.state;
        let is_frozen = state.transfer().is_frozen;
        let leading = &mut self.groups.leading;
        let Some(fetch) = leading.copying.asked.take().filter(|it| it.id == moving.id) else { return };
        let Ok(chunk) = state.chunk(moving, &fetch.from).map(Box::new) else { return };

        // The survey may be old, and it counts neither old versions nor receipts.
        let size = leading.mover.survey.bytes(&moving.span).filter(|_| !fetch.from.is_caught_up);
        let needed = size.unwrap_or(0).saturating_sub(fetch.from.bytes).max(chunk.to_bytes().len() as u64);
        if needed > fetch.room {
            leading.copying.waits_for = (!is_frozen).then_some(MoveWait::Space { needed, room: fetch.room });
            return;
        }
        leading.copying.waits_for = None;

        let is_early = fetch.from.is_caught_up && !state.is_quiet();
        if is_early && !is_frozen {
            self.maybe_freeze(moving, context);
        }
        // The target keeps up with the writes while the move waits, so that the freeze stays short.
        if is_early && !state.has_changes_after(&fetch.from) {
            self.groups.leading.copying.asked = Some(fetch);
        } else {
            self.send(moving.to, Message::Chunk { chunk }, context);
        }
    }

    /// Freezes the range after a trial: the transactions that were prepared at its start have ended in time.
    fn maybe_freeze(&mut self, moving: &Move, context: &mut Context<'_>) {
        let state = context.state;
        let leading = &mut self.groups.leading;
        // Only these two can end a freeze.
        let stalled = [GroupId::FIRST, moving.to].into_iter().find(|group| leading.health.is_stalled(*group));
        if let Some(group) = stalled {
            leading.copying.waits_for = Some(MoveWait::Group { group });
            return;
        }
        let copying = &mut leading.copying;
        let (last, since) = *copying.trial.get_or_insert((state.version(), context.now));
        let is_overdue = context.now.since(since) >= FREEZE_WAIT_MAX;
        match state.oldest_prepared_in(&moving.span) {
            Some((version, txn)) if version <= last || is_overdue => {
                copying.trial.take_if(|_| version > last);
                copying.waits_for = Some(MoveWait::Transaction { txn });
            }
            _ => self.groups.propose(Proposer::Layout, GroupCommand::Freeze { id: moving.id }, context),
        }
    }

    fn maybe_thaw(&mut self, moving: &Move, context: &mut Context<'_>) {
        let copying = &mut self.groups.leading.copying;
        if !context.state.transfer().is_frozen {
            copying.frozen_at = None;
            return;
        }
        copying.trial = None;
        copying.waits_for = None;
        let end = *copying.frozen_at.get_or_insert(context.now) + FREEZE_WAIT_MAX;
        if context.now < end {
            self.groups.wake_at(end);
        } else if !context.state.is_quiet() {
            self.groups.propose(Proposer::Layout, GroupCommand::Thaw { id: moving.id }, context);
        }
    }
}
