//! The operator: it changes the layout, watches the owners, and crashes leaders in moves.

use super::clients::CLIENTS;
use super::dropping::{Scratch, scratch};
use super::requests::{COUNTERS, KEYSPACES, REGISTERS, any_key};
use super::{
    ALONE_AGAIN, CRASH_ADOPTED, CRASH_BEGUN, CRASH_DECIDED, CRASH_FROZEN, CRASH_LISTING, CRASH_READY,
    CRASH_STAGED, CRASH_SWEEPING, DEAD_GROUP_REMOVED, GROUP_REMOVED, LEAD_RAISED, MERGED, MOVE_CANCELLED,
    MOVED, REMOVAL_CANCELLED, SNAPSHOT_IN_MOVE, SPLIT, THAWED, Violation,
};
use super::{Alarm, Phase, Ranges, is_always_divided, load_percent};
use super::{index_of, state};
use crate::cluster::Cluster;
use crate::host::map::SimMap;
use crate::report::situations::Situation;
use crate::script::Script;
use crate::script::dice::pick;
use crate::workloads::MS;
use crate::workloads::clocks::FAR;
use crate::workloads::clocks::are_misleading;
use crate::workloads::http::Request;
use crate::workloads::setup::{self, layout};
use std::time::Duration;
use synod_api::groups::{ChangeRange, RangeAction};
use synod_keyspaces::{Change, GroupId, GroupState, KeyspaceId, Keyspaces, Layout, Membership, Transfer};
use synod_keyspaces::{Command, GroupCommand, Model};
use synod_protocols::Rng;
use synod_protocols::log::Index;

const INTERVAL: u64 = 50 * MS;

/// Time for which a leader stays down after a crash in a move.
const DOWNTIME: u64 = 100 * MS;

/// Time for which a whole group stays down. The first group takes it for dead meanwhile.
const OUTAGE: u64 = 4_000 * MS;

/// Time for which the groups cannot reach each other after a freeze. It exceeds the wait of a frozen range.
const SILENCE: u64 = 600 * MS;

pub(super) struct Operator {
    /// Lead of the first layout. A single group follows the log's time, which may have been wrong.
    pub(super) first_lead_us: Option<u64>,
    /// False if the cluster begins and ends with one group.
    pub(super) is_always_divided: bool,
    has_crashes: bool,
    has_data: bool,
    /// True to drop keyspaces, false to take backups. The two exclude each other.
    pub(super) has_drops: bool,
    /// The latest state of each group.
    seen: Vec<Seen>,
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
    pub(super) fn new(script: &Script, rng: &mut Rng) -> Operator {
        Operator {
            first_lead_us: None,
            has_data: false,
            is_always_divided: is_always_divided(script),
            has_crashes: script.has_crashes(),
            has_drops: rng.chance(1, 3),
            seen: (0..script.groups).map(|_| Seen::default()).collect(),
        }
    }
}

impl Ranges {
    pub(super) fn operate(&mut self, cluster: &mut Cluster<'_>) {
        if self.phase != Phase::Setup && !cluster.has_faults() {
            return;
        }
        self.alarms.set(cluster, INTERVAL, Alarm::Operate);
        // The owners of the newer keyspace coordinate, and the requests expect that of the left one.
        let [left, right, orders] = KEYSPACES;
        self.operator.has_data = self.operator.has_data
            || [right, left, orders]
                .into_iter()
                .all(|name| setup::prepare(cluster, 0, name, Model::Linearizable, &COUNTERS));
        if !self.operator.has_data {
            return;
        }
        if self.phase == Phase::Setup {
            self.maybe_begin_load(cluster);
        }
        if !cluster.has_faults() {
            return;
        }

        if self.rng.chance(1, 6) {
            self.pass_lock(cluster);
        }
        let groups = u64::from(cluster.run.script.groups);
        let (kept, drains_from) = if self.operator.is_always_divided { (2, 80) } else { (1, 60) };
        let is_complete = u64::from(setup::joined(cluster)) == groups;
        if is_complete && groups > kept && load_percent(cluster) >= drains_from && self.rng.chance(1, 8) {
            change_layout(cluster, Change::Drain { group: GroupId(self.rng.between(kept + 1, groups)) });
        } else if let Some(change) = layout(cluster).and_then(|it| any_change(it, &mut self.rng)) {
            change_layout(cluster, change);
        }
        if self.operator.has_drops && self.phase == Phase::Load {
            self.use_scratch(cluster);
        }
    }

    fn maybe_begin_load(&mut self, cluster: &mut Cluster<'_>) {
        let has_groups = !self.operator.is_always_divided || setup::joined(cluster) > 1;
        let is_due = cluster.run.now >= cluster.run.script.setup_end().0;
        if has_groups && is_due {
            self.phase = Phase::Load;
            (0..CLIENTS).for_each(|_| self.alarms.set(cluster, 0, Alarm::Ask));
            if !self.operator.has_drops {
                self.schedule_backups(cluster);
            }
        }
    }

    /// Returns a running member that has applied all that any member of its group ever has.
    pub(super) fn latest<'c>(&self, cluster: &'c Cluster<'_>, group: u64) -> Option<(u8, &'c Keyspaces)> {
        let member = cluster.newest(index_of(group))?;
        let replica = cluster.node(member).replica()?;
        (replica.applied() >= self.operator.seen[group as usize - 1].applied)
            .then(|| (member, replica.machine().keyspaces()))
    }

    /// Checks that only misleading clocks have moved the versions ahead for good.
    pub(super) fn check_lead(&mut self, cluster: &mut Cluster<'_>) -> Result<(), Violation> {
        // The only group of a cluster follows the log's time, which jumps with the monotonic clocks.
        let lead = Duration::from_micros(layout(cluster).map_or(0, |layout| layout.lead_us));
        if lead > FAR {
            cluster.run.reach(LEAD_RAISED);
            if !are_misleading(cluster.run.script)
                && self.operator.first_lead_us < Some(FAR.as_micros() as u64)
            {
                return Err(("a minority of wrong clocks does not spread", format!("the lead is {lead:?}")));
            }
        }
        Ok(())
    }

    /// Follows a member's state, if that is the latest of its group.
    pub(super) fn observe(&mut self, cluster: &mut Cluster<'_>, id: u8) {
        let node = cluster.node(id);
        let group = u64::from(node.group) + 1;
        if node.installed_at == Some(cluster.run.now)
            && node.replica().is_some_and(|it| it.machine().keyspaces().own_move().is_some())
        {
            cluster.run.reach(SNAPSHOT_IN_MOVE);
        }
        let old = &mut self.operator.seen[group as usize - 1];
        let Some(replica) =
            cluster.node(id).replica().filter(|it| it.applied() > old.applied && it.is_state_trusted())
        else {
            return;
        };
        let applied = replica.applied();
        let state = replica.machine().keyspaces();
        let membership = state.membership().cloned();
        self.operator.first_lead_us = self
            .operator
            .first_lead_us
            .or(membership.as_ref().filter(|_| group == 1).map(|it| it.layout.lead_us));
        let transfer = state.transfer().clone();
        let new = Seen { applied, membership, transfer, served: served(state), scratch: scratch(state) };
        let scratches = [old.scratch, new.scratch];
        let (changes, steps) = progress(old, &new);
        let has_gap = state.membership().is_some_and(|it| has_gap(&it.layout));
        let clock = state.version();
        let began = new.transfer.cursor.began;
        let is_same_move =
            old.membership.as_ref().and_then(|it| it.layout.moving.as_ref()) == state.own_move();
        if is_same_move && old.transfer.is_frozen && !new.transfer.is_frozen {
            cluster.run.reach(THAWED);
        }
        *old = new;
        // A history rarely shows this, because most other messages raise the clock too.
        if let Some(source) = began.filter(|source| clock < *source) {
            let detail = format!("group {group} is at {clock}, and has a chunk from {source}");
            cluster.violation("a move raises the clock of its target", detail);
        }
        self.check_drop(cluster, group, scratches);
        if group == 1 {
            self.observe_locks(cluster, id);
        }
        let served: Vec<u64> = self.operator.seen.iter().map(|seen| seen.served).collect();
        let is_shared = served.iter().try_fold(0, |all, own| (all & own == 0).then_some(all | own)).is_none();
        if has_gap || is_shared {
            cluster.violation("each key has one owner", format!("the groups serve the keys {served:x?}"));
        }
        self.maybe_stop_drained(cluster, &changes);
        changes.into_iter().for_each(|situation| cluster.run.reach(situation));

        let may_crash = self.operator.has_crashes
            && cluster.has_faults()
            && self.phase == Phase::Load
            && !steps.is_empty();
        // Random faults rarely delay a transaction just when its range is frozen.
        if may_crash && steps.contains(&CRASH_FROZEN) && self.rng.chance(1, 3) {
            set_muted(cluster, true);
            return self.alarms.set(cluster, SILENCE, Alarm::Unmute);
        }
        if let Some(leader) =
            cluster.leader_of(index_of(group)).filter(|_| may_crash && self.rng.chance(1, 8))
        {
            steps.into_iter().for_each(|step| cluster.run.reach(step));
            cluster.crash_later(leader, 0, DOWNTIME);
        }
    }

    /// Crashes a whole group when its last range has left, so that it cannot agree to its removal.
    fn maybe_stop_drained(&mut self, cluster: &mut Cluster<'_>, changes: &[Situation]) {
        let Some(layout) =
            layout(cluster).filter(|_| self.operator.has_crashes && !changes.is_empty()).cloned()
        else {
            return;
        };
        for group in layout.groups.iter().filter(|group| layout.owners().all(|id| id != group.id)) {
            match group.state {
                GroupState::Draining if changes.contains(&MOVED) => {
                    for member in cluster.known_members(index_of(group.id.0)) {
                        cluster.crash_later(member, 0, OUTAGE);
                    }
                }
                GroupState::Removed
                    if changes.contains(&GROUP_REMOVED) && state(cluster, group.id.0).is_none() =>
                {
                    cluster.run.reach(DEAD_GROUP_REMOVED)
                }
                _ => {}
            }
        }
    }
}

/// Describes something that must not remain after the faults.
pub(crate) fn leftover(cluster: &Cluster<'_>) -> Option<String> {
    let layout = layout(cluster)?;
    if layout.moving.is_some() || layout.groups.iter().any(|group| group.state == GroupState::Draining) {
        return Some(format!("a move or a removal has not ended: {layout:?}"));
    }
    if layout.closing.is_some() || !layout.holds.is_empty() {
        return Some(format!("a drop or a hold has not ended: {layout:?}"));
    }
    let mut leaders = (0..cluster.run.script.groups).filter_map(|group| cluster.leader_of(group));
    if let Some(rest) = leaders.find_map(|id| Some((id, temporary_in(&cluster.node(id).map)?))) {
        return Some(format!("n{} still stores {}", rest.0 + 1, rest.1));
    }
    layout.groups.iter().find_map(|group| {
        let Some(state) = state(cluster, group.id.0) else { return Some(format!("{} is down", group.id)) };
        let wrong = layout.ranges.iter().find(|range| match range.group == group.id {
            true => !state.serves(range.span.space, &range.span.start),
            false => state.stored_in(&range.span, "") != Ok(Default::default()),
        });
        wrong.map(|range| format!("{} disagrees about {range:?}", group.id))
    })
}

/// Cuts or heals the links between all groups.
pub(super) fn set_muted(cluster: &mut Cluster<'_>, is_muted: bool) {
    cluster.note(|| format!("the links between the groups are {}", if is_muted { "cut" } else { "healed" }));
    cluster.nodes.iter_mut().for_each(|node| node.is_muted = is_muted);
}

/// Requests a change of the layout.
pub(crate) fn change_layout(cluster: &mut Cluster<'_>, change: Change) {
    let range = |action, space, key, to| {
        let known = layout(cluster).and_then(|layout| layout.keyspaces.iter().find(|it| it.id == space));
        Request::post(
            "/v1/ranges",
            &ChangeRange { action, keyspace: known.expect("it has ranges").name.clone(), key, to },
        )
    };
    let request = match change {
        Change::Split { space, key } => range(RangeAction::Split, space, key, None),
        Change::Merge { space, key } => range(RangeAction::Merge, space, key, None),
        Change::Move { space, key, to } => range(RangeAction::Move, space, key, Some(to.0)),
        Change::Drain { group } => Request::new("DELETE", format!("/v1/groups/{}", group.0)),
        Change::Keep { group } => Request::new("POST", format!("/v1/groups/{}/keep", group.0)),
        change => return propose(cluster, GroupCommand::Change { change }),
    };
    request.send_to_leader(cluster, 0);
}

/// Proposes a command that has no route, because only the server's own tasks use it.
pub(super) fn propose(cluster: &mut Cluster<'_>, command: GroupCommand) {
    if let Some(leader) = cluster.leader_of(0) {
        cluster.submit(leader, synod_replica::Request::Command(Command::Groups { command }.to_log()));
    }
}

/// Names stored data that must go away by itself. The prefixes are those of `keyspaces/src/state/mod.rs`.
fn temporary_in(map: &SimMap) -> Option<&'static str> {
    let kinds = [
        (b"Kku", "a replaced value"),
        (b"Kkp", "a prepared transaction"),
        (b"Kkt", "a decision"),
        (b"Kkh", "an internal receipt"),
    ];
    kinds.into_iter().find_map(|(prefix, name)| map.first_key(prefix).map(|_| name))
}

fn any_change(layout: &Layout, rng: &mut Rng) -> Option<Change> {
    let used: Vec<_> = layout.ranges.iter().filter(|range| range.span.space != KeyspaceId::DEFAULT).collect();
    let span = pick(rng, &used).span.clone();
    let space = span.space;
    let to = GroupId(1 + rng.below(layout.groups.len() as u64));
    Some(match rng.below(16) {
        0..=3 if used.len() < layout.keyspaces.len() + 4 => Change::Split { space, key: any_key(rng) },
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
