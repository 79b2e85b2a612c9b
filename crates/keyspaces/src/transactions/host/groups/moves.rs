//! The mover: it drives the moves of `state::groups::transfer`, reports to the first group, and there runs
//! the balancer. All progress is in the logs, so a new leader continues where the last one stopped.

use super::super::super::groups::survey::Survey;
use super::super::super::groups::{Message, Report, balancer};
use super::super::super::interface::Proposer;
use super::{Context, RETRY, TransactionHost};
use crate::state::Cursor;
use crate::{Change, GroupCommand, GroupId, GroupState, Layout, Membership, Move, Range, Version};
use std::time::Duration;
use synod_protocols::Time;

/// Interval of reports, and of the balancer.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Age of its last report from which on the balancer leaves a group alone.
const REPORT_AGE_MAX: Duration = Duration::from_secs(2);

/// Time without progress after which a move is cancelled. Its range may be frozen for that long.
const STALL_MAX: Duration = Duration::from_secs(5);

/// Pause of the balancer after such a move, so that the range is not frozen most of the time.
const STALL_PAUSE: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct Mover {
    pub(super) survey: Survey,
    /// At the source: the target's unanswered request.
    pub(super) asked: Option<(Version, Cursor)>,
    /// At the target: the move and the steps at its last request, and the time of the next one.
    fetched: ((Version, u64), Time),
    /// The layout and the readiness in the last report, and the time of the next one.
    reported: ((Version, bool), Time),
    /// In the first group: the move and its target's steps, and the time of their last change.
    progress: ((Version, u64), Time),
    balances_at: Time,
}

impl TransactionHost {
    pub(super) fn poll_moves(&mut self, membership: &Membership, context: &mut Context<'_>) {
        let (state, is_clean) = (context.state, context.state.transfer().unowned.is_empty());
        if !is_clean {
            self.groups.propose(Proposer::Transfer, GroupCommand::Sweep, context);
        }
        if state.division().is_none() || !membership.is_live() {
            return;
        }
        match state.own_move() {
            Some(moving) if moving.from == membership.own => self.serve_move(moving, context),
            Some(moving) if is_clean && !state.transfer().is_frozen && !self.groups.is_full => {
                self.maybe_fetch(moving, context)
            }
            _ => {}
        }
        self.maybe_report(membership, context);
        self.groups.leading.mover.survey.poll(context.now, state);
        self.groups.leading.mover.survey.deadline().into_iter().for_each(|due| self.groups.wake_at(due));
        if membership.own == GroupId::FIRST {
            membership.layout.live_groups().for_each(|it| self.maybe_send_layout(it.id, membership, context));
            if !self.groups.is_changing()
                && let Some(change) = self.next_change(&membership.layout, context)
            {
                self.groups.propose(Proposer::Layout, GroupCommand::Change { change }, context);
            }
        }
    }

    fn serve_move(&mut self, moving: &Move, context: &mut Context<'_>) {
        let (state, asked) = (context.state, &mut self.groups.leading.mover.asked);
        let Some((id, from)) = asked.take().filter(|(id, _)| *id == moving.id) else { return };
        if from.is_caught_up && !state.is_quiet() {
            *asked = Some((id, from));
            if !state.transfer().is_frozen {
                self.groups.propose(Proposer::Layout, GroupCommand::Freeze { id }, context);
            }
        } else if let Ok(chunk) = state.chunk(moving, &from) {
            self.send(moving.to, Message::Chunk { chunk }, context);
        }
    }

    fn maybe_fetch(&mut self, moving: &Move, context: &mut Context<'_>) {
        let (transfer, fetched) = (context.state.transfer(), &mut self.groups.leading.mover.fetched);
        if self.groups.proposed.contains(&Proposer::Transfer) {
            return;
        }
        if fetched.0 != (moving.id, transfer.steps) || fetched.1 <= context.now {
            *fetched = ((moving.id, transfer.steps), context.now + RETRY);
            self.send(moving.from, Message::Fetch { id: moving.id, from: transfer.cursor.clone() }, context);
        }
        self.groups.wake_at(self.groups.leading.mover.fetched.1);
    }

    fn maybe_report(&mut self, membership: &Membership, context: &mut Context<'_>) {
        let (now, state, layout) = (context.now, context.state, &membership.layout);
        let (transfer, mover) = (state.transfer(), &mut self.groups.leading.mover);
        let ready = state.own_move().map(|it| it.id).zip(transfer.cursor.end).filter(|_| state.is_quiet());
        if mover.reported.0 != (layout.version, ready.is_some()) || mover.reported.1 <= now {
            mover.reported = ((layout.version, ready.is_some()), now + REPORT_INTERVAL);
            let report = Report {
                layout: layout.version,
                endpoints: self.groups.endpoints.clone(),
                usage: mover.survey.usage(now, membership),
                moved_bytes: transfer.cursor.bytes,
                is_full: self.groups.is_full,
                has_wrong_clock: self.has_wrong_clock(now),
                steps: transfer.steps,
                ready,
                // Without a range, the group is the home of no transaction. So it makes no further decision.
                is_drained: layout.is_drained(membership.own)
                    && transfer.unowned.is_empty()
                    && state.has_decisions() == Ok(false),
            };
            self.send(GroupId::FIRST, Message::Report { report }, context);
        }
        self.groups.wake_at(self.groups.leading.mover.reported.1);
    }

    /// Returns the first group's next change of the layout.
    fn next_change(&mut self, layout: &Layout, context: &Context<'_>) -> Option<Change> {
        let (now, peers, mover) = (context.now, &self.groups.leading.peers, &mut self.groups.leading.mover);
        let report = |id: GroupId| {
            let (time, report) = peers.get(&id)?.report.as_ref()?;
            (now.since(*time) < REPORT_AGE_MAX).then_some(report)
        };
        if let Some(&Move { id, to, .. }) = layout.moving.as_ref() {
            if let Some((_, since)) = report(to).and_then(|it| it.ready).filter(|(ready, _)| *ready == id) {
                return Some(Change::Finish { id, since });
            }
            let progress = (id, report(to).map_or(0, |report| report.steps));
            if progress > mover.progress.0 {
                mover.progress = (progress, now);
            } else if now.since(mover.progress.1) >= STALL_MAX {
                mover.balances_at = now + STALL_PAUSE;
                return Some(Change::Cancel { id });
            }
        }
        let reports = || layout.live_groups().filter_map(|group| Some((group, report(group.id)?)));
        for (group, Report { endpoints, is_drained, .. }) in reports() {
            if *is_drained && layout.is_drained(group.id) {
                return Some(Change::Remove { group: group.id });
            } else if !endpoints.is_empty() && *endpoints != group.endpoints {
                return Some(Change::Locate { group: group.id, endpoints: endpoints.clone() });
            }
        }
        if layout.moving.is_some() || now < mover.balances_at {
            return None;
        }
        mover.balances_at = now + REPORT_INTERVAL / 2;
        let current = || reports().filter(|(_, report)| report.layout >= layout.placement);
        let usage: Vec<_> = current().flat_map(|(_, report)| &report.usage).collect();
        let targets = reports()
            .filter(|(group, it)| group.state == GroupState::Active && !it.is_full && !it.has_wrong_clock);
        let targets: Vec<GroupId> = targets.map(|(group, _)| group.id).collect();
        let is_movable = |range: &Range| {
            report(range.group).is_some() && context.state.has_contacts(range.span.space) == Ok(false)
        };
        balancer::next_change(layout, &usage, &targets, is_movable)
    }
}
