//! The stages from the loss of a group's majority to the end of its recovery.

use super::{DURING_MOVE, FIRST_RECOVERED, OTHER_RECOVERED, RETIRED, Write};
use crate::cluster::Cluster;
use crate::script::dice::pick;
use crate::workloads::{MS, setup};
use synod_keyspaces::{Keyspaces, Version};
use synod_protocols::Rng;

pub(super) struct Disaster {
    group: u8,
    survivor: u8,
    others: Vec<u8>,
    old_members: OldMembers,
    /// The move that was open at the time of the recovery.
    open_move: Option<Version>,
    stage: Stage,
    /// Virtual time at which the stage ends at the earliest.
    due: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum OldMembers {
    StayDown,
    ComeBack,
    KeepRunning,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Healthy,
    Lagging,
    /// The majority still commits, but cannot tell the other groups.
    Muted,
    Down,
    /// Has the highest version that any client has seen before the recovery.
    Reconciling(Version),
    Over,
}

impl Disaster {
    /// Draws the disasters of a run, each in another group.
    pub(super) fn draw(cluster: &Cluster<'_>, rng: &mut Rng) -> Vec<Disaster> {
        let groups = cluster.run.script.groups;
        let first = rng.below(groups.into()) as u8;
        let count = pick(rng, &[1, 1, 2]);
        // A recovering group cannot tell the old members of a second one from a healthy group.
        let old_members = match count {
            1 => pick(rng, &[OldMembers::StayDown, OldMembers::ComeBack, OldMembers::KeepRunning]),
            _ => OldMembers::StayDown,
        };
        let disaster = |offset: u8| {
            let group = (first + offset) % groups;
            let mut others: Vec<u8> = cluster.machines_of(group).collect();
            Disaster {
                group,
                survivor: others.remove(rng.below(others.len() as u64) as usize),
                others,
                old_members,
                open_move: None,
                stage: Stage::Healthy,
                due: cluster.run.now + rng.between(300, 1_200) * MS,
            }
        };
        (0..count).map(disaster).collect()
    }

    pub(super) fn advance(&mut self, cluster: &mut Cluster<'_>, writes: &[Write], rng: &mut Rng) {
        let now = cluster.run.now;
        match self.stage {
            _ if now < self.due => {}
            // The clients that check the progress after the faults must lose nothing.
            Stage::Healthy if now + 2_000 * MS > cluster.faults_end => self.stage = Stage::Over,
            Stage::Healthy => {
                // A survivor from before the groups were added could not find them.
                let layout =
                    state(cluster, self.survivor).and_then(Keyspaces::membership).map(|it| &it.layout);
                if layout.is_some_and(|it| it.groups.len() == usize::from(cluster.run.script.groups)) {
                    cluster.strand(self.survivor);
                    self.enter(Stage::Lagging, now + pick(rng, &[0, 60, 150, 400, 1_200]) * MS);
                }
            }
            Stage::Lagging if self.old_members == OldMembers::StayDown && rng.chance(2, 3) => {
                self.others.iter().for_each(|index| cluster.nodes[usize::from(*index)].is_muted = true);
                self.enter(Stage::Muted, now + 150 * MS);
            }
            Stage::Lagging | Stage::Muted => {
                cluster.set_power(self.survivor, false);
                self.set_power_of_others(cluster, self.old_members == OldMembers::KeepRunning);
                self.enter(Stage::Down, now + rng.between(1, 700) * MS);
            }
            Stage::Down => {
                self.open_move = setup::layout(cluster).and_then(|it| Some(it.moving.as_ref()?.id));
                let recovered = cluster.recover_group(self.survivor, rng);
                cluster.require("a group can be recovered", recovered.map_err(|why| why.to_string()));
                cluster.set_power(self.survivor, true);
                self.set_power_of_others(cluster, self.old_members != OldMembers::StayDown);
                let seen = writes.iter().filter_map(|write| write.commit.as_ref()?.version).max();
                self.stage = Stage::Reconciling(seen.unwrap_or_default());
            }
            Stage::Reconciling(seen) => self.observe_reconciliation(cluster, seen),
            Stage::Over => {}
        }
    }

    pub(super) fn unfinished(&self, cluster: &mut Cluster<'_>) -> Option<String> {
        if self.stage != Stage::Over {
            return Some(format!("group {} is {:?}", self.group + 1, self.stage));
        }
        let is_recovered = cluster.machines_of(self.group).count() == 1;
        if !is_recovered || self.old_members == OldMembers::StayDown {
            return None;
        }
        let leader = *self.others.iter().find(|index| cluster.leads(**index))?;
        if !state(cluster, leader)?.recovery().is_retired {
            return Some(format!("n{} still leads the old members", leader + 1));
        }
        cluster.run.reach(RETIRED);
        None
    }

    fn observe_reconciliation(&mut self, cluster: &mut Cluster<'_>, seen: Version) {
        let Some(state) = state(cluster, self.survivor) else { return };
        if state.recovery().pending.is_some() {
            if state.own_move().is_some() {
                cluster.run.reach(DURING_MOVE);
            }
            return;
        }
        if state.has_version(seen) || state.version() < seen {
            let why = format!("group {} would answer a read at {seen}", self.group + 1);
            cluster.violation("a snapshot has one answer", why);
        } else if state.own_move().is_some_and(|moving| Some(moving.id) == self.open_move) {
            let why = format!("group {} continues a move whose progress it may have lost", self.group + 1);
            cluster.violation("a recovery ends open moves", why);
        }
        cluster.run.reach(if self.group == 0 { FIRST_RECOVERED } else { OTHER_RECOVERED });
        self.stage = Stage::Over;
    }

    fn set_power_of_others(&self, cluster: &mut Cluster<'_>, is_on: bool) {
        self.others.iter().for_each(|index| cluster.set_power(*index, is_on));
    }

    fn enter(&mut self, stage: Stage, due: u64) {
        self.stage = stage;
        self.due = due;
    }
}

fn state<'c>(cluster: &'c Cluster<'_>, machine: u8) -> Option<&'c Keyspaces> {
    Some(cluster.node(machine).trusted()?.machine().keyspaces())
}
