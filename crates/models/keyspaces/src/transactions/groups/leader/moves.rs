//! The mover: it reports to the first group, and there ends moves and runs the balancer. All progress is in
//! the logs, so a new leader continues where the last one stopped.

use super::{Context, RETRY, TransactionHost};
use crate::state::Collection;
use crate::transactions::groups::survey::Survey;
use crate::transactions::groups::{CopiedMove, Message, Report, balancer};
use crate::transactions::interface::Proposer;
use crate::{Change, Closing, GroupCommand, GroupId, HOLD_TIME, Layout, Membership, Move, Version};
use std::collections::BTreeMap;
use std::time::Duration;
use synod_protocols::Time;

/// Interval of reports, and of the balancer.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Time for which a new group waits for its first layout before it reports. The first group refuses reports
/// until it has added the group, and each refusal is a warning.
const LAYOUT_WAIT: Duration = Duration::from_secs(5);

/// Age of its last report from which on the balancer leaves a group alone.
const REPORT_AGE_MAX: Duration = Duration::from_secs(2);

/// Time without progress after which a move or a drop is cancelled. Its keys may be frozen for that long.
const STALL_MAX: Duration = Duration::from_secs(5);

/// Time after which a move is cancelled whose source reports a reason to wait. It does not delay clients,
/// but it keeps other ranges from moving, and its source lists all writes meanwhile.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Bytes per second that a move must reach. With very large values, that gives it more time.
const RATE_MIN: usize = 1 << 20;

/// Pause of the balancer after such a move, so that the range is not frozen most of the time.
const STALL_PAUSE: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct Mover {
    pub(super) survey: Survey,
    reported: ReportedState,
    reports_at: Time,
    /// In a new group: the end of [`LAYOUT_WAIT`].
    layout_due: Option<Time>,
    /// In the first group: the progress that the target has reported.
    progress: MoveProgress,
    progressed_at: Time,
    /// In the first group: the time since which the source reports that the move waits.
    waits_since: Option<Time>,
    /// In the first group: the last request for receipts, and the time of its retry.
    collecting: Option<(Collection, Time)>,
    balances_at: Time,
    /// The renewals of holds and the drop in the layout, each with the time when this leader first saw it.
    seen: BTreeMap<Version, Time>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
struct MoveProgress {
    id: Version,
    steps: u64,
}

/// The parts of a report whose change is reported at once.
#[derive(Debug, Default, PartialEq)]
struct ReportedState {
    layout: Version,
    is_ready: bool,
    is_closed: bool,
    surveys: u64,
}

impl Mover {
    /// Follows the progress of a move. True if it should be cancelled.
    fn has_stalled(&mut self, now: Time, progress: MoveProgress, is_waiting: bool, max: Duration) -> bool {
        let since = self.waits_since.filter(|_| progress.id == self.progress.id);
        self.waits_since = is_waiting.then(|| since.unwrap_or(now));
        if progress > self.progress || is_waiting {
            self.progress = progress;
            self.progressed_at = now;
        }
        now.since(self.progressed_at) >= max
            || self.waits_since.is_some_and(|since| now.since(since) >= WAIT_MAX)
    }
}

impl TransactionHost {
    pub(super) fn poll_moves(&mut self, membership: &Membership, context: &mut Context<'_>) {
        let state = context.state;
        if !state.transfer().unowned.is_empty() && !state.must_delay_sweep() {
            self.groups.propose(Proposer::Transfer, GroupCommand::Sweep, context);
        }
        self.maybe_collect(context);
        self.end_abandoned(membership, context);
        if membership.own == GroupId(0) {
            return self.await_layout(membership, context);
        }
        if state.division().is_none() || !membership.is_live() {
            return;
        }
        self.poll_copying(membership.own, context);
        self.groups.leading.mover.survey.poll(context.now, state);
        self.maybe_report(membership, context);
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

    /// Reports to the first group if no layout has followed its invitation. That group sends none to a group
    /// that it has removed in the meantime, except in response to a report.
    fn await_layout(&mut self, membership: &Membership, context: &mut Context<'_>) {
        let due = *self.groups.leading.mover.layout_due.get_or_insert(context.now + LAYOUT_WAIT);
        if context.now < due {
            self.groups.wake_at(due);
        } else {
            self.maybe_report(membership, context);
        }
    }

    /// Ends the holds and the drop whose clients have not continued.
    fn end_abandoned(&mut self, Membership { own, layout, .. }: &Membership, context: &mut Context<'_>) {
        let old = std::mem::take(&mut self.groups.leading.mover.seen);
        let lapse = |renewed| (renewed, HOLD_TIME, GroupCommand::Lapse { renewed });
        let open = |id| (id, STALL_MAX, GroupCommand::Change { change: Change::Cancel { id } });
        let closing = layout.closing.filter(|_| *own == GroupId::FIRST).map(|closing| open(closing.id));
        for (id, time, command) in layout.holds.iter().map(|hold| lapse(hold.renewed)).chain(closing) {
            let seen = old.get(&id).copied().unwrap_or(context.now);
            self.groups.leading.mover.seen.insert(id, seen);
            match context.now < seen + time {
                true => self.groups.wake_at(seen + time),
                false => self.groups.propose(Proposer::Layout, command, context),
            }
        }
    }

    /// Asks for the next receipts of a keyspace that is being dropped.
    fn maybe_collect(&mut self, context: &mut Context<'_>) {
        let position = context.state.transfer().collection.as_ref();
        let mover = &mut self.groups.leading.mover;
        if let Some((done, _)) = mover.collecting.take_if(|(asked, _)| Some(&*asked) != position) {
            // A drop that makes progress is not abandoned.
            mover.seen.remove(&done.id);
        }
        let Some(position) = position.filter(|_| !self.groups.proposed.contains(&Proposer::Receipts)) else {
            return;
        };

        match mover.collecting {
            Some((_, retry)) if context.now < retry => self.groups.wake_at(retry),
            _ => {
                mover.collecting = Some((position.clone(), context.now + RETRY));
                self.groups.wake_at(context.now + RETRY);
                self.send(position.group, Message::Collect { position: position.clone() }, context);
            }
        }
    }

    fn maybe_report(&mut self, membership: &Membership, context: &mut Context<'_>) {
        let now = context.now;
        let state = context.state;
        let layout = &membership.layout;
        let transfer = state.transfer();
        let mover = &mut self.groups.leading.mover;
        let ready = state.own_move().map(|it| it.id).zip(transfer.cursor.end).filter(|_| state.is_quiet());
        let closed = state.closed();
        let news = ReportedState {
            layout: layout.version,
            is_ready: ready.is_some(),
            is_closed: closed.is_some(),
            surveys: mover.survey.completions,
        };
        if mover.reported != news || mover.reports_at <= now {
            mover.reported = news;
            mover.reports_at = now + REPORT_INTERVAL;
            let report = Report {
                layout: if membership.own == GroupId(0) { Version(0) } else { layout.version },
                endpoints: self.groups.endpoints.clone(),
                usage: mover.survey.usage(now, membership),
                moved_bytes: transfer.cursor.bytes,
                waits_for: self.groups.leading.copying.waits_for,
                room: self.groups.room.bytes(),
                is_full: self.groups.is_full,
                is_slow: self.groups.leading.health.log.is_slow == Some(true),
                clock: self.groups.clock.reading,
                version: state.version(),
                steps: transfer.steps,
                ready: ready.map(|(id, since)| CopiedMove { id, since }),
                // Without a range, the group is the home of no transaction. So it makes no further decision.
                is_drained: layout.is_drained(membership.own)
                    && transfer.unowned.is_empty()
                    && state.has_decisions() == Ok(false),
                awaited: state.awaited_groups(state.version()),
                closed,
            };
            self.send(GroupId::FIRST, Message::Report { report }, context);
        }
        self.groups.wake_at(self.groups.leading.mover.reports_at);
    }

    /// Returns the first group's next change of the layout.
    fn next_change(&mut self, layout: &Layout, context: &Context<'_>) -> Option<Change> {
        let now = context.now;
        let peers = &self.groups.leading.peers;
        let mover = &mut self.groups.leading.mover;
        let report = |id: GroupId| {
            let (time, report) = peers.get(&id)?.report.as_ref()?;
            (now.since(*time) < REPORT_AGE_MAX).then_some(report)
        };
        if let Some(lead_us) =
            self.groups.clock.needed_lead(layout.live_groups().filter_map(|it| report(it.id)))
        {
            return Some(Change::Lead { lead_us });
        }
        if let Some(&Move { id, from, to, .. }) = layout.moving.as_ref() {
            if let Some(CopiedMove { since, .. }) =
                report(to).and_then(|it| it.ready).filter(|it| it.id == id)
            {
                return Some(Change::Finish { id, since });
            }
            let largest_chunk = Duration::from_secs((self.work_bytes_max / RATE_MIN) as u64);
            let progress = MoveProgress { id, steps: report(to).map_or(0, |report| report.steps) };
            let is_waiting =
                report(to).and(report(from)).is_some_and(|it| it.layout >= id && it.waits_for.is_some());
            if mover.has_stalled(now, progress, is_waiting, STALL_MAX.max(largest_chunk)) {
                mover.balances_at = now + STALL_PAUSE;
                return Some(Change::Cancel { id });
            }
        }
        if let Some(change) = closure(layout, report).or_else(|| removal(layout, report)) {
            return Some(change);
        }
        let reports = || layout.live_groups().filter_map(|group| Some((group, report(group.id)?)));
        for (group, Report { endpoints, .. }) in reports() {
            if !endpoints.is_empty() && *endpoints != group.endpoints {
                return Some(Change::Locate { group: group.id, endpoints: endpoints.clone() });
            }
        }
        if layout.moving.is_some() || layout.closing.is_some() || now < mover.balances_at {
            return None;
        }
        mover.balances_at = now + REPORT_INTERVAL / 2;
        let is_movable = |space| context.state.has_contacts(space) == Ok(false);
        balancer::next_change(layout, report, is_movable)
    }
}

/// Returns the result of closing a keyspace, once all of its owners have reported.
fn closure<'a>(layout: &Layout, report: impl Fn(GroupId) -> Option<&'a Report>) -> Option<Change> {
    let Closing { id, space, .. } = layout.closing.filter(|closing| closing.has_keys.is_none())?;
    let closed = |owner| report(owner)?.closed.filter(|(closed, _)| *closed == id);
    let has_keys = layout.owners_of(space).try_fold(false, |any, owner| Some(any | closed(owner)?.1))?;
    Some(Change::Closed { id, has_keys })
}

/// Returns the removal of a drained group. Its transactions count as aborted afterwards.
///
/// A silent group need not agree. It has decided all of its commits before its last range left, so their
/// participants had prepared them by then. If no owner waits for it after that move, all have these commits.
fn removal<'a>(layout: &Layout, report: impl Fn(GroupId) -> Option<&'a Report>) -> Option<Change> {
    let current = |id| report(id).filter(|report| report.layout >= layout.placement);
    let is_finished = |group: &GroupId| match report(*group) {
        Some(_) => current(*group).is_some_and(|own| own.is_drained),
        None => layout.owners().all(|owner| current(owner).is_some_and(|it| !it.awaited.contains(group))),
    };
    let group = layout.live_groups().map(|it| it.id).filter(|id| layout.is_drained(*id)).find(is_finished)?;
    Some(Change::Remove { group, placement: layout.placement })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Group, GroupKey, GroupState, KeyspaceId, Range, Span};
    use synod_protocols::NodeId;

    #[test]
    fn a_silent_group_is_removed_only_if_no_owner_can_wait_for_its_decisions() {
        let group = GroupId(2);
        let placement = Version(5);
        let mut layout =
            Layout { placement, ..Layout::new(NodeId(1), Vec::new(), Duration::ZERO, GroupKey([1; 32])) };
        layout.groups.push(Group { id: group, state: GroupState::Draining, ..layout.groups[0].clone() });
        layout.ranges.push(Range {
            span: Span::whole(KeyspaceId(1)),
            group: GroupId::FIRST,
            since: Version(0),
        });
        let after = |seen, awaited| {
            let report = Report { layout: seen, awaited, ..Report::default() };
            removal(&layout, |id| (id == GroupId::FIRST).then_some(&report))
        };
        assert_eq!(after(placement, Vec::new()), Some(Change::Remove { group, placement }));
        assert_eq!(after(placement, vec![group]), None);
        assert_eq!(after(Version(4), Vec::new()), None);
        assert_eq!(removal(&layout, |_| None), None);
    }
}
