//! The operator: it sets the clocks, changes the layout, watches the owners, and crashes leaders in moves.

use super::super::cluster::{OPERATOR, tell};
use super::super::workload::{COUNTERS, KEYSPACES, ORDERS, REGISTERS, any_key, pick};
use super::super::{
    ALONE_AGAIN, CRASH_ADOPTED, CRASH_BEGUN, CRASH_DECIDED, CRASH_FROZEN, CRASH_LISTING, CRASH_READY,
    CRASH_STAGED, CRASH_SWEEPING, DEAD_GROUP_REMOVED, GROUP_REMOVED, LEAD_RAISED, MERGED, MOVE_CANCELLED,
    MOVED, REMOVAL_CANCELLED, SPLIT, Scenario, Violation,
};
use super::dropping::{Scratch, scratch};
use super::{Alarm, BEGIN, END, GROUPS, Groups, MEMBERS, WITHOUT_SNAPSHOTS};
use crate::engine::World;
use crate::report::situations::Situation;
use crate::script::swarm::{Fault, Faults};
use crate::worlds::keyspaces::clocks::years_off;
use crate::worlds::keyspaces::member::{ClientRequest, KeyspaceService};
use std::time::Duration;
use synod_keyspaces::{Change, GroupId, GroupState, Keyspaces, Layout, Membership, Transfer};
use synod_protocols::log::Index;
use synod_protocols::{NodeId, Rng};
use synod_replica::clock::Witness;

const INTERVAL: Duration = Duration::from_millis(50);

/// Time for which a leader stays down after a crash in a move.
const DOWNTIME: Duration = Duration::from_millis(100);

/// Time for which a whole group stays down. The first group takes it for dead meanwhile.
const OUTAGE: Duration = Duration::from_secs(4);

/// Maximum error of a wrong clock that the members do not notice, in microseconds.
const WRONG_US: i64 = 150_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Clocks {
    /// All keep the declared error, often at its limit.
    Right,
    /// One at a time is far off. The members compare their clocks.
    Jumping,
    /// All exceed the declared error, and the comparisons fail.
    Wrong,
    /// All clocks of the second or the third group are off by the same years.
    GroupJumping,
    /// All are off by the same years from the start, and are corrected one by one.
    WrongFromStart,
}

impl Clocks {
    /// True if no check can keep the members from using a wrong time.
    pub(super) fn are_misleading(self) -> bool {
        matches!(self, Clocks::Wrong | Clocks::WrongFromStart)
    }
}

pub(super) struct Operator {
    pub(super) clocks: Clocks,
    /// False if the cluster begins and ends with one group.
    pub(super) is_always_divided: bool,
    has_crashes: bool,
    /// True to drop keyspaces, false to take backups. The two exclude each other.
    pub(super) has_drops: bool,
    /// The latest state of each group.
    seen: [Seen; GROUPS as usize],
}

#[derive(Default)]
struct Seen {
    applied: Index,
    membership: Option<Membership>,
    transfer: Transfer,
    /// One bit for each key that the group serves.
    served: u64,
    scratch: Option<Scratch>,
}

impl Operator {
    pub(super) fn new(scenario: &Scenario, kinds: &[Fault], rng: &mut Rng) -> Operator {
        // The peers that can prove an outdated log must be up.
        let may_crash = !kinds.iter().any(|it| matches!(it, Fault::OldCopy | Fault::CutLog | Fault::Twin));
        Operator {
            clocks: pick(
                rng,
                &[
                    Clocks::Right,
                    Clocks::Right,
                    Clocks::Jumping,
                    Clocks::Wrong,
                    Clocks::Wrong,
                    Clocks::GroupJumping,
                    Clocks::WrongFromStart,
                ],
            ),
            is_always_divided: rng.chance(3, 4),
            has_crashes: rng.chance(1, 2) && scenario.faults == Faults::All && may_crash,
            has_drops: rng.chance(1, 3),
            seen: Default::default(),
        }
    }
}

impl Groups<'_> {
    pub(super) fn operate(&mut self) {
        let now = self.hosts.now();
        self.hosts.alarm(now + if now < END { INTERVAL } else { INTERVAL * 10 }, Alarm::Operate);
        self.set_clocks();
        self.replace_members();
        if now < END && self.rng.chance(1, 6) {
            self.pass_lock();
        }
        let shape = self.shape.clone();
        let is_steady = self.operator.is_always_divided;
        let Some(first) = self.state(1).filter(|_| now < END) else { return };
        let has_data =
            first.registry().keyspace(ORDERS).is_some_and(|it| first.value(it.id, b"a0") != Ok(None));
        let groups = self.layout().map_or(1, |it| it.groups.len() as u64);
        let fifth = (END.0 - BEGIN.0) / 5;
        // Versions that are ahead of the time would need a lead, and could not be checked against it.
        let may_grow = groups > 1 || has_data && first.version() <= self.true_time();
        if groups < GROUPS && may_grow && (is_steady || now.0 > BEGIN.0 + fifth / 2) {
            shape.add(self, groups + 1);
        } else if now.0 > END.0 - fifth * if is_steady { 1 } else { 2 } && self.rng.chance(1, 8) {
            let group = GroupId(if is_steady { 3 } else { pick(&mut self.rng, &[2, 3]) });
            shape.change(self, Change::Drain { group });
        } else if let Some(change) = self.layout().cloned().and_then(|it| any_change(&it, &mut self.rng)) {
            shape.change(self, change);
        }
        if self.operator.has_drops && now.0 > BEGIN.0 {
            self.use_scratch();
        }
    }

    /// Returns a running member that has applied all that any member of its group ever has.
    pub(super) fn latest(&self, group: u64) -> Option<(NodeId, &Keyspaces)> {
        self.shape.members_of(group).find_map(|id| {
            let replica =
                self.hosts.machine(id).replica().filter(|_| !self.hosts.machine(id).has_lost_data())?;
            let is_latest = replica.applied() >= self.operator.seen[group as usize - 1].applied;
            is_latest.then(|| (id, replica.machine().keyspaces()))
        })
    }

    pub(super) fn begin_clocks(&mut self) {
        let are_compared = !matches!(self.operator.clocks, Clocks::Right | Clocks::Wrong);
        self.shape.clocks.tolerance.set(are_compared.then_some(2 * self.shape.clock_error));
        if self.operator.clocks == Clocks::WrongFromStart {
            self.shape
                .clocks
                .errors_us
                .replace(vec![years_off(&mut self.rng); self.shape.machines() as usize]);
        }
    }

    /// Checks that only misleading clocks have moved the versions ahead for good.
    pub(super) fn check_lead(&mut self) -> Result<(), Violation> {
        // The only group of a cluster follows the log's time, which jumps with the monotonic clocks.
        let lead = Duration::from_micros(self.layout().map_or(0, |layout| layout.lead_us));
        if lead > Duration::from_secs(86_400) {
            self.hosts.run.reach(LEAD_RAISED);
            if !self.operator.clocks.are_misleading() {
                return Err(("a minority of wrong clocks does not spread", format!("the lead is {lead:?}")));
            }
        }
        Ok(())
    }

    fn set_clocks(&mut self) {
        let now = self.hosts.now();
        let clocks = self.shape.clocks.clone();
        let is_faulty = (BEGIN.0..END.0).contains(&now.0);
        let kind = if is_faulty { self.operator.clocks } else { Clocks::Right };
        let ahead = self.group_ahead().filter(|_| WITHOUT_SNAPSHOTS.contains(&now.0));
        if self.operator.clocks == Clocks::WrongFromStart && now < END {
            if is_faulty && self.rng.chance(1, 12) {
                clocks.errors_us.borrow_mut()[self.rng.below(GROUPS * MEMBERS) as usize] = 0;
            }
        } else if !is_faulty || self.rng.chance(1, if ahead.is_some() { 2 } else { 10 }) {
            let max =
                if kind == Clocks::Wrong { WRONG_US } else { self.shape.clock_error.as_micros() as i64 };
            let error = |id| match ahead {
                Some(group) if group.0 == self.shape.group_of(id) => max,
                Some(_) => -max,
                None => pick(&mut self.rng, &[-max, 0, max]),
            };
            let mut errors: Vec<i64> = self.hosts.ids().map(error).collect();
            if kind == Clocks::Jumping {
                errors[self.rng.below(GROUPS * MEMBERS) as usize] = years_off(&mut self.rng);
            } else if kind == Clocks::GroupJumping && self.rng.chance(2, 3) {
                let error = years_off(&mut self.rng);
                let group = pick(&mut self.rng, &[2, 3]);
                self.shape.founders_of(group).for_each(|id| errors[id.0 as usize - 1] = error);
            }
            clocks.errors_us.replace(errors);
            // A member must notice a jump before its next comparison.
            if is_faulty {
                return;
            }
        }
        for id in self.hosts.ids() {
            if self.hosts.is_awake(id) {
                self.compare_clocks(id);
                tell(self, id, OPERATOR, ClientRequest::ClocksCompared);
            }
        }
    }

    /// Lets a member compare its clock with the members in its own copy of the layout.
    fn compare_clocks(&self, id: NodeId) {
        let division = self.hosts.machine(id).replica().and_then(|it| it.machine().keyspaces().division());
        let Some(Membership { own, layout, .. }) = division else { return self.shape.clocks.forget(id) };
        let witnesses = layout.live_groups().flat_map(|group| {
            let witness = Witness {
                sample: None,
                is_in_own_group: group.id == *own,
                breaks_ties: group.id == GroupId::FIRST,
            };
            group.endpoints.iter().flat_map(|it| it.parse()).map(move |other| (NodeId(other), witness))
        });
        self.shape.clocks.compare(&self.hosts, id, witnesses);
    }

    /// Returns a group that coordinates many transactions. Its fast clock puts commits ahead of the others.
    fn group_ahead(&self) -> Option<GroupId> {
        let space = self.state(1)?.registry().keyspace(KEYSPACES[0])?.id;
        Some(self.layout()?.owner(space, COUNTERS[1].as_bytes()))
    }

    /// Follows a member's state, if that is the latest of its group.
    pub(super) fn observe(&mut self, id: NodeId) {
        let group = self.shape.group_of(id);
        let old = &mut self.operator.seen[group as usize - 1];
        let Some(replica) =
            self.hosts.machine(id).replica().filter(|it| it.applied() > old.applied && it.is_state_trusted())
        else {
            return;
        };
        let applied = replica.applied();
        let state = replica.machine().keyspaces();
        let membership = state.membership().cloned();
        let transfer = state.transfer().clone();
        let new = Seen { applied, membership, transfer, served: served(state), scratch: scratch(state) };
        let scratches = [old.scratch, new.scratch];
        let (changes, steps) = progress(old, &new);
        let has_gap = state.membership().is_some_and(|it| has_gap(&it.layout));
        let clock = state.version();
        let began = new.transfer.cursor.began;
        *old = new;
        // A history rarely shows this, because most other messages raise the clock too.
        if let Some(source) = began.filter(|source| clock < *source) {
            let detail = format!("group {group} is at {clock}, and has a chunk from {source}");
            self.report("a move raises the clock of its target", detail);
        }
        self.check_drop(group, scratches);
        if group == 1 {
            self.observe_locks(id);
        }
        let [a, b, c] = self.operator.seen.each_ref().map(|seen| seen.served);
        if has_gap || a & b | a & c | b & c != 0 {
            self.report("each key has one owner", format!("the groups serve {a:b}, {b:b} and {c:b}"));
        }
        self.maybe_stop_drained(&changes);
        changes.into_iter().for_each(|situation| self.hosts.run.reach(situation));
        let now = self.hosts.now();
        let may_crash = self.operator.has_crashes && (BEGIN.0..END.0).contains(&now.0) && !steps.is_empty();
        if let Some(leader) =
            self.shape.leader(&self.hosts, group).filter(|_| may_crash && self.rng.chance(1, 8))
        {
            steps.into_iter().for_each(|step| self.hosts.run.reach(step));
            self.hosts.alarm(now, Alarm::Crash(leader));
            self.hosts.alarm(now + DOWNTIME, Alarm::Restart(leader));
        }
    }

    /// Crashes a whole group when its last range has left, so that it cannot agree to its removal.
    fn maybe_stop_drained(&mut self, changes: &[Situation]) {
        let Some(layout) =
            self.layout().filter(|_| self.operator.has_crashes && !changes.is_empty()).cloned()
        else {
            return;
        };
        for group in layout.groups.iter().filter(|group| layout.owners().all(|id| id != group.id)) {
            match group.state {
                GroupState::Draining if changes.contains(&MOVED) => {
                    for member in self.shape.members_of(group.id.0) {
                        self.hosts.alarm(self.hosts.now(), Alarm::Crash(member));
                        self.hosts.alarm(self.hosts.now() + OUTAGE, Alarm::Restart(member));
                    }
                }
                GroupState::Removed
                    if changes.contains(&GROUP_REMOVED) && self.state(group.id.0).is_none() =>
                {
                    self.hosts.run.reach(DEAD_GROUP_REMOVED)
                }
                _ => {}
            }
        }
    }

    /// Describes something that must not remain after the faults.
    pub(super) fn leftover(&self) -> Option<String> {
        let layout = self.layout()?;
        if layout.moving.is_some() || layout.groups.iter().any(|group| group.state == GroupState::Draining) {
            return Some(format!("a move or a removal has not ended: {layout:?}"));
        }
        if layout.closing.is_some() || !layout.holds.is_empty() {
            return Some(format!("a drop or a hold has not ended: {layout:?}"));
        }
        let mut leaders = (1..=GROUPS).filter_map(|group| self.shape.leader(&self.hosts, group));
        if let Some(rest) = leaders.find_map(|id| Some((id, temporary_in(self.hosts.machine(id).service())?)))
        {
            return Some(format!("{} still stores {}", rest.0, rest.1));
        }
        layout.groups.iter().find_map(|group| {
            let Some(state) = self.state(group.id.0) else { return Some(format!("{} is down", group.id)) };
            let wrong = layout.ranges.iter().find(|range| match range.group == group.id {
                true => !state.serves(range.span.space, &range.span.start),
                false => state.stored_in(&range.span, "") != Ok(Default::default()),
            });
            wrong.map(|range| format!("{} disagrees about {range:?}", group.id))
        })
    }
}

/// Names stored data that must go away by itself. The prefixes are those of `keyspaces/src/state/mod.rs`.
fn temporary_in(member: &KeyspaceService) -> Option<&'static str> {
    let kinds = [(b"Kku", "a replaced value"), (b"Kkp", "a prepared transaction"), (b"Kkt", "a decision")];
    kinds.into_iter().find_map(|(prefix, name)| member.stores(prefix).then_some(name))
}

fn any_change(layout: &Layout, rng: &mut Rng) -> Option<Change> {
    let span = pick(rng, &layout.ranges).span;
    let space = span.space;
    let to = GroupId(1 + rng.below(GROUPS));
    Some(match rng.below(16) {
        0..=3 if layout.ranges.len() < 8 => Change::Split { space, key: any_key(rng) },
        4 => Change::Merge { space, key: span.start },
        5 => Change::Cancel { id: layout.moving.as_ref()?.id },
        6..=12 => Change::Move { space, key: span.start, to },
        13 => Change::Keep { group: to },
        _ => return None,
    })
}

fn served(state: &Keyspaces) -> u64 {
    let spaces = KEYSPACES.iter().map(|name| state.registry().keyspace(name));
    let keys = spaces.flat_map(|space| COUNTERS.iter().chain(&REGISTERS).map(move |key| (space, key)));
    keys.fold(0, |bits, (space, key)| bits << 1 | u64::from(space.is_some_and(|it| state.serves(it.id, key))))
}

fn has_gap(layout: &Layout) -> bool {
    layout.keyspaces.iter().any(|space| {
        let mut spans = layout.ranges.iter().map(|range| &range.span).filter(|span| span.space == space.id);
        spans.try_fold(Some(""), |next, span| (next == Some(&span.start)).then_some(span.end.as_deref()))
            != Some(None)
    })
}

/// Returns the changes of the layout between two states of a group, and the steps of a move.
fn progress(old: &Seen, new: &Seen) -> (Vec<Situation>, Vec<Situation>) {
    let (Some(Membership { layout: was, .. }), Some(Membership { own, layout, .. })) =
        (&old.membership, &new.membership)
    else {
        return Default::default();
    };
    let is_first = *own == GroupId::FIRST;
    let has_moved = layout.placement != was.placement;
    let live = layout.live_groups().count();
    let has_begun = layout.moving.is_some() && layout.moving != was.moving;
    let is_source = layout.moving.as_ref().is_some_and(|moving| moving.from == *own);
    let has_frozen = new.transfer.is_frozen && !old.transfer.is_frozen;
    let mut states = was.groups.iter().zip(&layout.groups).map(|(old, new)| (old.state, new.state));
    let changes = [
        (REMOVAL_CANCELLED, states.any(|it| it == (GroupState::Draining, GroupState::Active))),
        (MOVED, has_moved),
        (MOVE_CANCELLED, was.moving.is_some() && layout.moving.is_none() && !has_moved),
        (SPLIT, layout.ranges.len() > was.ranges.len()),
        (MERGED, layout.ranges.len() < was.ranges.len()),
        (GROUP_REMOVED, live < was.live_groups().count()),
        (ALONE_AGAIN, live == 1 && was.live_groups().count() > 1),
    ];
    let steps = [
        (CRASH_BEGUN, is_first && has_begun),
        (CRASH_LISTING, is_source && has_begun),
        (CRASH_STAGED, new.transfer.cursor.bytes > old.transfer.cursor.bytes && !has_frozen),
        (CRASH_FROZEN, is_source && has_frozen),
        (CRASH_READY, !is_source && has_frozen),
        (CRASH_DECIDED, is_first && has_moved),
        (CRASH_ADOPTED, has_moved && was.moving.as_ref().is_some_and(|moving| moving.to == *own)),
        (CRASH_SWEEPING, new.transfer.unowned.len() > old.transfer.unowned.len()),
    ];
    let reached = |all: &[(Situation, bool)]| all.iter().filter(|(_, is)| *is).map(|(it, _)| *it).collect();
    (reached(if is_first { &changes } else { &[] }), reached(&steps))
}
