//! Start, recovery and removal of replicas.

use super::replica::{Hosted, Node, ReplicaInput};
use super::{WeakFailure, WeakFiles, WeakHost, log_failure, write_unless_full};
use crate::weak::{Blank, WeakError, WeakNodeConfig, WeakOutbox};
use crate::{Keyspace, KeyspaceId, Secret};
use std::time::Duration;
use synod_protocols::log::Index;
use synod_protocols::rng::keyed;
use synod_protocols::weak::{self, Limits, Timing};
use synod_protocols::{Incarnation, NodeId, Time};
use synod_replica::{DiskFault, StartError};

/// Timing of all replicas. `pull_max` is long because a large answer arrives in parts.
const TIMING: Timing = Timing {
    gossip: Duration::from_millis(100),
    wait_max: Duration::from_secs(2),
    skew_max: Duration::from_secs(10),
    pull_max: Duration::from_secs(5),
};
/// Maximum segment size of a keyspace's log, in bytes. It is small because there may be many keyspaces.
const SEGMENT_BYTES_MAX: u64 = 4 << 20;
/// Maximum size of one disk write, in bytes. A single larger step is still written at once.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Number of segments after the last checkpoint at which a log is compacted.
const SEGMENTS_KEPT: u64 = 2;
/// Pause before the next attempt after the disk was full.
const RETRY: Duration = Duration::from_secs(1);

/// The facts of a member's replicated log that decide which replicas run. Its state must be trusted, because
/// an empty or old registry would remove keyspaces.
#[derive(Debug)]
pub struct Catalog<'a> {
    /// A number that changes whenever the registry does.
    pub generation: u64,
    /// Last entry that the registry reflects.
    pub applied: Index,
    /// The causal and eventual keyspaces.
    pub keyspaces: Vec<&'a Keyspace>,
    /// The key for session tokens. The first keyspace creates it.
    pub secret: Option<Secret>,
    /// The latest membership.
    pub members: Vec<NodeId>,
    /// Number of the member's current start.
    pub incarnation: Incarnation,
}

impl WeakHost {
    /// True if the registry has changed since the last [`WeakHost::reconcile`], or if work that a full disk
    /// has delayed is due.
    pub fn is_behind(&self, now: Time, generation: u64) -> bool {
        generation != self.generation || self.retry_at.is_some_and(|at| at <= now)
    }

    /// Starts and stops replicas to match the registry.
    ///
    /// # Errors
    /// Fails if the files cannot be read or written. A full disk only delays the start of a replica.
    pub fn reconcile(
        &mut self,
        now: Time,
        catalog: &Catalog<'_>,
        files: &mut dyn WeakFiles,
    ) -> Result<(), WeakFailure> {
        self.generation = catalog.generation;
        self.retry_at = None;
        self.follow_at = now;
        self.unstarted.clear();
        self.remove_dropped(now, catalog, files)?;

        let Some(secret) = catalog.secret else { return Ok(()) };
        for space in &catalog.keyspaces {
            if self.hosted.contains_key(&space.id) {
                continue;
            }
            match self.start(now, space, catalog, secret, files) {
                Ok(()) => {}
                Err(StartError::Disk(DiskFault::Full)) => {
                    self.lines.push(cannot_start(&space.name));
                    self.unstarted.push(space.name.clone());
                    self.retry_at = Some(now + RETRY);
                }
                Err(error) => return Err(log_failure(&space.name, &error)),
            }
        }
        for space in &catalog.keyspaces {
            self.share_memory(now, space.id);
        }
        Ok(())
    }

    /// Tells the operator of damaged logs, once the member has applied the entries that it had at its start.
    /// Until then, the registry may have a keyspace whose log the member has removed itself. `last` is the
    /// last entry of the replicated log, which a new leader may have shortened.
    pub fn report_damage(&mut self, applied: Index, last: Index) {
        if applied >= self.last_at_start.min(last) {
            self.lines.extend(self.damage.drain(..).map(|(_, line)| line));
        }
    }

    /// Removes the data of dropped keyspaces. An unknown one that was created after the applied entry stays,
    /// because this member may not have learned of it yet.
    fn remove_dropped(
        &mut self,
        now: Time,
        catalog: &Catalog<'_>,
        files: &mut dyn WeakFiles,
    ) -> Result<(), WeakFailure> {
        let is_dropped = |id: KeyspaceId| {
            id.created_at() <= catalog.applied && catalog.keyspaces.iter().all(|space| space.id != id)
        };
        let failure =
            |fault| WeakFailure(format!("the logs of dropped keyspaces cannot be removed ({fault})"));

        let mut dropped = files.logs().map_err(failure)?;
        dropped.extend(self.hosted.keys());
        dropped.retain(|id| is_dropped(*id));
        dropped.sort_unstable();
        dropped.dedup();
        self.damage.retain(|(id, _)| !is_dropped(*id));
        for id in dropped {
            let waiting = self.hosted.remove(&id).into_iter().flat_map(|hosted| hosted.waiting);
            self.answers.extend(waiting.map(|ticket| (ticket, Err(WeakError::NotHere))));
            files.remove(id).map_err(failure)?;
        }
        if !write_unless_full(self.begun.retain(|id| !is_dropped(id), files))? {
            self.retry_at = Some(now + RETRY);
        }
        Ok(())
    }

    fn start(
        &mut self,
        now: Time,
        space: &Keyspace,
        catalog: &Catalog<'_>,
        secret: Secret,
        files: &mut dyn WeakFiles,
    ) -> Result<(), StartError> {
        let mut peers: Vec<NodeId> = catalog.members.iter().chain(self.links.keys()).copied().collect();
        peers.retain(|peer| *peer != self.id);
        peers.sort_unstable();
        peers.dedup();

        let config = self.node_config(space, &peers, catalog, secret);
        let mut hosted = self.recover(now, space, config, catalog, files)?;
        if let Some(what) = hosted.damage() {
            let line = format!(
                "{what}. This member no longer serves the keyspace `{}`, but the other members do. Replace \
                 this member: run `synod member replace NAME`, then the command that it prints",
                space.name
            );
            self.damage.push((space.id, line));
        }

        hosted.is_rejoining = files.has_damaged(space.id);
        for peer in peers {
            let input = match self.links.get(&peer) {
                Some(session) => ReplicaInput::LinkUp { peer, session: *session },
                None => ReplicaInput::LinkDown { peer },
            };
            hosted.step(now, input);
        }
        self.hosted.insert(space.id, hosted);
        Ok(())
    }

    fn node_config(
        &self,
        space: &Keyspace,
        peers: &[NodeId],
        catalog: &Catalog<'_>,
        secret: Secret,
    ) -> WeakNodeConfig {
        let is_founder = space.founders.contains(&self.id);
        // A joining replica can contact any member.
        let members = if is_founder || peers.is_empty() { &space.founders } else { peers };
        let replica = weak::Config {
            cluster: weak::ClusterId(self.cluster.0),
            keyspace: weak::KeyspaceId(space.id.0),
            incarnation: self.begun.unused_incarnation(space.id, catalog.incarnation),
            wall_at_zero: self.wall_at_zero,
            secret: weak::Secret(secret.0),
            timing: TIMING,
            limits: Limits {
                write_bytes_max: self.config.write_bytes_max,
                waiting_max: self.config.requests_max,
                store_bytes_max: self.config.quota_bytes,
                buffer_bytes_max: self.buffer_bytes_max(catalog.keyspaces.len()),
                ..Limits::default()
            },
            ..weak::Config::new(self.id, members.to_vec())
        };

        let blank = match is_founder {
            _ if self.begun.contains(space.id) => Blank::Lost,
            true if self.begun.may_contain(space.id) => Blank::Lost,
            true => Blank::Bootstraps,
            false => Blank::Joins,
        };
        let segment_bytes = self.config.segment_bytes.min(SEGMENT_BYTES_MAX);
        WeakNodeConfig {
            replica,
            blank,
            salt: keyed(self.config.salt, space.id.0, 0),
            segment_bytes,
            batch_bytes_max: BATCH_BYTES_MAX,
            compact_bytes: SEGMENTS_KEPT * segment_bytes,
            scrub_bytes_per_second: self.config.scrub_bytes_per_second,
        }
    }

    /// Recovers a replica from its log. If the log is damaged, begins a new one where that is safe.
    fn recover(
        &mut self,
        now: Time,
        space: &Keyspace,
        config: WeakNodeConfig,
        catalog: &Catalog<'_>,
        files: &mut dyn WeakFiles,
    ) -> Result<Hosted, StartError> {
        let mut out = WeakOutbox::default();
        let disk = files.open(space.id).map_err(StartError::Disk)?;
        let mut started = Node::start(space.model, config.clone(), disk, now, &mut out);
        let damage = match &started {
            Ok(node) => node.damage(),
            Err(StartError::Foreign { what }) => Some(what.as_str()),
            Err(_) => None,
        };

        // Without an entry in the list, the used update ids are unknown.
        let has_begun = self.begun.contains(space.id);
        let is_alone = catalog.members.len() == 1;
        if let Some(what) = damage.filter(|_| has_begun && !is_alone) {
            let line = format!(
                "{what}. This member fetches the keyspace `{}` from the others. Check its disk",
                space.name
            );
            self.damage.push((space.id, line));
            let disks = files.set_aside(space.id).map_err(StartError::Disk)?;
            started = Node::rejoin(space.model, config, disks, now, &mut out);
        }

        let hosted = Hosted::new(space.clone(), started?, out);
        let incarnation = hosted.state().origin().since;
        if has_begun && incarnation > catalog.incarnation {
            self.begun.note(space.id, incarnation, files).map_err(StartError::Disk)?;
        }
        Ok(hosted)
    }
}

pub(super) fn cannot_start(space: &str) -> String {
    format!("the disk is full, so the keyspace `{space}` cannot start: free some space on its file system")
}
