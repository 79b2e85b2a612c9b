//! Drills of the surveys that precede a backup and the removal of a member. Neither changes the cluster, so a
//! run has many of them.
//!
//! - A backup has all updates that its member had when it was requested. Without faults of the script, it
//!   also has those of the other members, even if they are withheld. A restored log has the same objects.
//! - A member with a complete replica agrees to its own removal only if others have all of its updates.

use super::{
    BACKUP, BACKUP_REFUSED, LEVELS, REMOVAL_REFUSED, id_of, may_have_lost_writes, replica, replicas,
};
use crate::cluster::Cluster;
use crate::host::disk::SimDisk;
use crate::script::Action;
use std::task::{Poll, ready};
use synod_keyspaces::weak::WeakLog;
use synod_keyspaces::weak::host::{Survey, WeakHost};
use synod_keyspaces::{Keyspace, KeyspaceId};
use synod_protocols::weak::{CausalContext, Contents};
use synod_protocols::{NodeId, Rng};
use synod_replica::ClusterId;

/// Election timeouts after the last fault from which all members are connected.
const CALM_ELECTIONS: u64 = 10;
/// Election timeouts within which all digests arrive that were sent before, if there are no faults.
const DIGEST_ELECTIONS: u64 = 2;

pub(super) struct Drill {
    machine: u8,
    incarnation: u32,
    is_backup: bool,
    /// The updates that must not be lost.
    required: Vec<(KeyspaceId, CausalContext)>,
    /// `None` until the digests that lack required updates have arrived.
    survey: Option<Survey>,
}

impl Drill {
    pub(super) fn new(cluster: &Cluster<'_>, machine: u8, rng: &mut Rng) -> Drill {
        let is_backup = rng.chance(1, 2);
        let script = cluster.run.script;
        let has_faults = script.actions.iter().any(|timed| timed.action != Action::Recover);
        let calm_from = if has_faults { cluster.faults_end } else { 0 } + CALM_ELECTIONS * script.election.0;
        let is_calm = cluster.run.now > calm_from;
        let mut required = Vec::new();
        for level in LEVELS {
            let space = id_of(cluster, &level.to_string()).expect("the keyspaces exist");
            let sources = replicas(cluster, level).into_iter();
            let sources = sources.filter(|(source, _)| *source == machine || is_backup && is_calm);
            required.extend(sources.map(|(_, replica)| (space, replica.seen().clone())));
        }
        Drill {
            machine,
            incarnation: cluster.node(machine).state.incarnation,
            is_backup,
            required,
            survey: None,
        }
    }

    /// Returns the time until the next poll, in nanoseconds.
    pub(super) fn pause(&self, cluster: &Cluster<'_>) -> u64 {
        match self.survey {
            Some(_) => Survey::PAUSE.as_nanos() as u64,
            None => DIGEST_ELECTIONS * cluster.run.script.election.0,
        }
    }

    pub(super) fn poll(&mut self, cluster: &mut Cluster<'_>) -> Poll<()> {
        let node = cluster.node(self.machine);
        let is_running = node.state.incarnation == self.incarnation && node.is_awake();
        let Some(weak) = cluster.weak(self.machine).filter(|_| is_running) else { return Poll::Ready(()) };
        let now = cluster.local_time(self.machine);
        let survey = self.survey.get_or_insert_with(|| Survey::new(now));

        if self.is_backup {
            let caught_up = ready!(weak.poll_catch_up(now, survey));
            let checked = caught_up.and_then(|()| weak.contents()).map(|all| self.check_backup(weak, all));
            cluster.run.reach(if checked.is_ok() { BACKUP } else { BACKUP_REFUSED });
            cluster.require("backup", checked.unwrap_or(Ok(())));
            return Poll::Ready(());
        }

        let members: Vec<NodeId> =
            cluster.known_members(0).into_iter().map(|it| cluster.node(it).id).collect();
        match ready!(weak.poll_keepers(now, survey, node.id, &members)) {
            Ok(keepers) => cluster.require("durability", self.check_keepers(cluster, &keepers)),
            Err(_) => cluster.run.reach(REMOVAL_REFUSED),
        }
        Poll::Ready(())
    }

    fn check_backup(&self, weak: &WeakHost, backup: Vec<(KeyspaceId, Contents)>) -> Result<(), String> {
        for (space, contents) in backup {
            let space = &weak.replica(space).expect("it has contents").space;
            let mut required = self.required.iter().filter(|(of, _)| *of == space.id);
            if required.any(|(_, updates)| updates.count_missing_in(&contents.seen) > 0) {
                return Err(format!("a backup of n{} lacks updates of `{}`", self.machine + 1, space.name));
            }
            if restored(space, contents.clone())?.objects != contents.objects {
                return Err(format!("the restored keyspace `{}` differs from its backup", space.name));
            }
        }
        Ok(())
    }

    fn check_keepers(&self, cluster: &Cluster<'_>, keepers: &[NodeId]) -> Result<(), String> {
        for (space, updates) in &self.required {
            let mut kept = CausalContext::new();
            for keeper in keepers.iter().map(|id| cluster.logs[self.machine].machine_of(*id)) {
                let found =
                    replica(cluster, keeper, *space).filter(|_| !may_have_lost_writes(cluster.node(keeper)));
                // The updates of a stopped member are unknown.
                let Some(found) = found else { return Ok(()) };
                kept.join(found.seen());
            }
            if updates.count_missing_in(&kept) > 0 {
                return Err(format!(
                    "n{} may leave, although {keepers:?} lack its updates",
                    self.machine + 1
                ));
            }
        }
        Ok(())
    }
}

/// Writes the log of a new cluster, and reads it again.
fn restored(space: &Keyspace, contents: Contents) -> Result<Contents, String> {
    let member = NodeId(contents.highest.0 + 1);
    let log = WeakLog::new(ClusterId(1), space, member);
    let mut disk = SimDisk::new();
    log.create(contents, &[member], 1, &mut disk).map_err(|error| error.to_string())?;
    let (contents, damage) = log.salvage(&mut disk).map_err(|error| error.to_string())?;
    damage.map_or(Ok(contents), Err)
}
