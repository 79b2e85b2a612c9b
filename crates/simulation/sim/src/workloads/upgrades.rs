//! A rolling upgrade, beside the other workloads.
//!
//! The operator upgrades and rolls back members at random, and then upgrades all but one, the *straggler*.
//! From then on it keeps trying to finalize, which must fail until the straggler is upgraded too, and must
//! finally reach all groups. Meanwhile a client sends garbage, and the next release's command. The cluster
//! itself reports a member that stops at an entry.

use super::http::{Answer, Request};
use super::rng_of;
use crate::cluster::releases::{NEXT_COMMAND, NEXT_VERSION, Release};
use crate::cluster::{Cluster, Output, Workload};
use crate::report::situations::situations;
use crate::script::{Action, Api, DiskAction, OperatorChange, Script};
use bytes::Bytes;
use std::collections::BTreeSet;
use synod_protocols::Rng;
use synod_protocols::log::Ticket;
use synod_replica::{ClientError, Outcome, Reply};
use synod_service::Machine;
use synod_service::member::TaskId;

/// Number of the operator's steps until the faults end, and the steps at which its phases begin.
const STEPS: u64 = 32;
const MIXING: u32 = 6;
const UPGRADING: u32 = 14;
const FINALIZING: u32 = 17;
const COMPLETING: u32 = 25;

situations! {
    /// Situations of upgrades.
    ALL {
        ROLLED_BACK = "member rolled back",
        COMMAND_REFUSED = "upgraded member refused a new command",
        COMMAND_APPLIED = "new command applied after an upgrade",
        FINALIZATION_REFUSED = "upgrade not finalized because of an old member",
        GROUPS_FINALIZED = "upgrade finalized in several groups",
    }
}

pub(super) struct Upgrades {
    rng: Rng,
    /// Number of machines that begin with the current release.
    machines: u8,
    straggler: Option<u8>,
    finalization: Option<TaskId>,
    new_commands: BTreeSet<Ticket>,
}

impl Upgrades {
    pub(super) fn new(script: &Script) -> Upgrades {
        let mut rng = rng_of(script, Api::Upgrades, 0);
        // These faults are tolerated only while all peers keep running.
        let forbids_restarts = script.actions.iter().any(|it| {
            matches!(it.action, Action::Twin(_) | Action::Disk(_, DiskAction::Restore | DiskAction::Cut))
        });
        let machines = if forbids_restarts { 0 } else { script.founders(script.groups - 1).end };
        let straggler = (machines > 0).then(|| rng.below(machines.into()) as u8);
        Upgrades { rng, machines, straggler, finalization: None, new_commands: BTreeSet::new() }
    }

    fn install(&mut self, cluster: &mut Cluster<'_>, machine: u8, release: Release) {
        let node = &mut cluster.nodes[usize::from(machine)];
        if std::mem::replace(&mut node.release, release) == release || !node.is_up() {
            return;
        }
        if release == Release::Current {
            cluster.run.reach(ROLLED_BACK);
        }
        cluster.note(|| format!("n{} restarts with the release {release:?}", machine + 1));
        cluster.crash_later(machine, 0, 1 + self.rng.below(pause(cluster) / 2));
    }

    fn change_releases(&mut self, cluster: &mut Cluster<'_>, step: u32) {
        for machine in 0..self.machines {
            if self.straggler == Some(machine) || u32::from(machine) % 3 != step % 3 {
                continue;
            }
            let is_old = step < UPGRADING && self.rng.chance(1, 2);
            self.install(cluster, machine, if is_old { Release::Current } else { Release::Next });
        }
    }

    fn maybe_upgrade_straggler(&mut self, cluster: &mut Cluster<'_>, step: u32) {
        let Some(straggler) = self.straggler else { return };
        // A member that may have left the cluster prevents nothing.
        let may_leave = cluster.run.script.actions.iter().any(|it| match it.action {
            Action::Operator(change) => !matches!(change, OperatorChange::TransferLeadership(_)),
            _ => false,
        });
        let group = cluster.node(straggler).group;
        let has_joined = cluster.state_of(0).is_some_and(|it| live_groups(it).contains(&group));
        if step >= COMPLETING || may_leave || !has_joined {
            self.straggler = None;
            self.install(cluster, straggler, Release::Next);
        }
    }

    fn send_commands(&mut self, cluster: &mut Cluster<'_>) {
        for group in 0..cluster.run.script.groups {
            let Some(member) = cluster.any_member(group, &mut self.rng) else { continue };
            let garbage = Bytes::from(vec![self.rng.below(256) as u8, 0xff, 0xff]);
            cluster.submit(member, synod_replica::Request::Command(garbage));
            self.new_commands
                .insert(cluster.submit(member, synod_replica::Request::Command(NEXT_COMMAND.clone())));
        }
    }
}

impl Workload for Upgrades {
    fn begin(&mut self, cluster: &mut Cluster<'_>) {
        for node in &mut cluster.nodes[..usize::from(self.machines)] {
            node.release = Release::Current;
        }
        cluster.set_alarm(pause(cluster) * u64::from(MIXING), MIXING);
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_>, step: u32) {
        cluster.set_alarm(pause(cluster), step + 1);
        if !cluster.is_settling {
            self.send_commands(cluster);
        }
        if step < FINALIZING {
            return self.change_releases(cluster, step);
        }

        self.maybe_upgrade_straggler(cluster, step);
        // After the first group, the others must follow without the operator.
        if self.finalization.is_none() && !is_finalized(cluster, 0) {
            self.finalization = Request::new("POST", "/v1/upgrade/finalize").send_to_leader(cluster, 0);
        }
    }

    fn on_output(&mut self, cluster: &mut Cluster<'_>, _: u8, call: TaskId, output: Output) {
        self.finalization = None;
        if Answer::receive(cluster, call, output).code() == Some("refused") && self.straggler.is_some() {
            cluster.run.reach(FINALIZATION_REFUSED);
        }
    }

    fn on_applied(&mut self, cluster: &mut Cluster<'_>, member: u8) {
        let node = cluster.node(member);
        if let Some(replica) = node.trusted().filter(|it| node.group == 0 && it.version() == NEXT_VERSION)
            && let Some(straggler) = self.straggler.take()
        {
            if live_groups(replica.machine()).contains(&cluster.node(straggler).group) {
                cluster.violation("upgrades", format!("an upgrade was finalized without n{}", straggler + 1));
            }
            self.install(cluster, straggler, Release::Next);
        }
    }

    fn on_reply(&mut self, cluster: &mut Cluster<'_>, member: u8, reply: &Reply<Machine>) {
        if !self.new_commands.remove(&reply.ticket) {
            return;
        }
        let node = cluster.node(member);
        let is_early = node.trusted().is_some_and(|it| it.version() < NEXT_VERSION);
        let is_upgraded = node.release == Release::Next;
        match reply.outcome {
            Outcome::Applied { .. } if is_early => {
                cluster.violation("upgrades", format!("n{} has applied a new command too early", member + 1));
            }
            Outcome::Applied { .. } => cluster.run.reach(COMMAND_APPLIED),
            Outcome::Failed(ClientError::UnknownCommand) if is_upgraded => cluster.run.reach(COMMAND_REFUSED),
            _ => {}
        }
    }

    fn unfinished(&mut self, cluster: &mut Cluster<'_>) -> Option<String> {
        let groups = live_groups(cluster.state_of(0)?);
        let Some(behind) = groups.iter().find(|group| !is_finalized(cluster, **group)) else {
            if groups.len() > 1 {
                cluster.run.reach(GROUPS_FINALIZED);
            }
            return None;
        };
        // A member that has lost its data blocks the upgrade until it is replaced.
        let mut members = groups.iter().flat_map(|group| cluster.known_members(*group));
        let is_possible = *behind > 0 || members.all(|it| cluster.node(it).is_up());
        is_possible.then(|| format!("the upgrade of group {} is not finalized", behind + 1))
    }
}

/// Returns the time between two steps, in nanoseconds.
fn pause(cluster: &Cluster<'_>) -> u64 {
    (cluster.faults_end / STEPS).max(super::MS)
}

fn is_finalized(cluster: &Cluster<'_>, group: u8) -> bool {
    cluster
        .machines_of(group)
        .filter_map(|it| cluster.node(it).trusted())
        .any(|it| it.version() == NEXT_VERSION)
}

/// Returns the groups in the first group's layout, counted from 0.
fn live_groups(state: &Machine) -> Vec<u8> {
    match state.keyspaces().division() {
        Some(division) => division.layout.live_groups().map(|group| group.id.0 as u8 - 1).collect(),
        None => vec![0],
    }
}
