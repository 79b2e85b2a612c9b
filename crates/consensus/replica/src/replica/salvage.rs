//! Disaster recovery: bootstraps a new cluster from one member after the majority was lost.

use super::apply::AppliedState;
use super::{Bootstrap, Replica, StartError};
use crate::any_log::{AnyLog, LogEffects, LogProtocol};
use crate::comparison::Comparison;
use crate::dedup::DedupTable;
use crate::disk::Disk;
use crate::identity::Identity;
use crate::interface::{Notice, Outbox, ReplicaConfig, ReplicaLimits};
use crate::machine::{StateMachine, Stored};
use crate::metadata::{LogStart, Metadata};
use crate::startup::{IntactRun, Purpose, intact_runs};
use bytes::Bytes;
use synod_protocols::log::{Committed, Entry, Epoch, Index, LogBase, LogConfig, LogLimits, Ticket, Timing};
use synod_protocols::{NodeId, Recovery, Time};

/// State that can found another cluster.
#[derive(Debug)]
pub struct Salvaged<S> {
    /// The state machine. It was told to [`persist`](StateMachine::persist) with [`Salvaged::TICKET`]. The
    /// log may be removed only when that is complete.
    pub machine: S,
    /// Last applied entry and its epoch.
    pub last: (Index, Epoch),
    /// Last entry that this member knew to be committed. Later entries may never have been acknowledged.
    pub committed: Index,
    /// Descriptions of lost log records, for people.
    pub losses: Vec<String>,
}

impl Salvaged<()> {
    /// Ticket of the persist that the state machine was told to make.
    pub const TICKET: Ticket = Ticket(1);
}

impl ReplicaConfig {
    /// Returns the configuration with which [`salvage`] reads a member's log.
    pub fn for_salvage(identity: &Identity) -> ReplicaConfig {
        ReplicaConfig {
            cluster: identity.charter.cluster,
            id: identity.member,
            members: identity.charter.founders(),
            // A damaged directory is accepted here, because it may be all that is left.
            bootstrap: match identity.bootstrap() {
                Bootstrap::Refused => Bootstrap::Existing,
                bootstrap => bootstrap,
            },
            timing: Timing::default(),
            log: LogLimits::default(),
            priority: 1,
            lease: None,
            limits: ReplicaLimits::default(),
            seed: 0,
            nonce: 0,
            salt: 0,
        }
    }
}

/// Turns the state of a stopped member into the start of a new cluster with this member alone.
///
/// All entries of its log are applied, even those that may never have been committed: their clients were not
/// told that they failed. Entries that only other members had acknowledged are lost. A damaged log is
/// applied up to the first entry that is neither readable nor in the state. The log is not changed.
///
/// The host then does the following:
///
/// 1. It makes the state durable and removes the log.
/// 2. It gives the directory a new key, so that it and the members of the old cluster refuse each other.
/// 3. It starts the member with [`Bootstrap::Salvaged`](crate::Bootstrap::Salvaged).
///
/// `context` is the member's context in the new membership. `adapt` changes the state and its metadata before
/// they are stored, for example to skip ids that the lost entries may have used.
///
/// # Errors
/// As [`Replica::start`], except for a log that has lost its end. Also if the state machine cannot apply or
/// store an entry, or if `adapt` fails.
pub fn salvage<S: StateMachine>(
    protocol: LogProtocol,
    config: ReplicaConfig,
    disk: &mut dyn Disk,
    machine: S,
    context: Bytes,
    adapt: impl FnOnce(&mut S, &mut Metadata) -> Result<(), Box<dyn std::error::Error>>,
) -> Result<Salvaged<S>, StartError> {
    Salvage::begin(protocol, config, disk, machine, None)?.finish(context, adapt)
}

/// The two steps of [`salvage`], for a host that omits entries or needs the committed state.
pub struct Salvage<S: StateMachine> {
    replica: Replica<S>,
    /// The readable parts of the log, if it is damaged.
    runs: Option<Vec<IntactRun>>,
    /// First entry that is not applied.
    end: Index,
    committed: Index,
    out: Outbox<S>,
}

impl<S: StateMachine> Salvage<S> {
    const NOW: Time = Time(1);

    /// Applies the entries that the member knew to be committed. The entry `until` and all later ones are
    /// omitted, here and in [`Salvage::finish`].
    ///
    /// # Errors
    /// As [`salvage`], and if the state has applied the entry `until` already.
    pub fn begin(
        protocol: LogProtocol,
        mut config: ReplicaConfig,
        disk: &mut dyn Disk,
        machine: S,
        until: Option<Index>,
    ) -> Result<Salvage<S>, StartError> {
        // All entries must be in memory.
        config.log.tail_bytes_max = usize::MAX;
        let end = until.unwrap_or(Index(u64::MAX));
        let mut out = Outbox::default();
        let replica = Replica::start_for(
            Purpose::Salvage { end },
            protocol,
            config,
            disk,
            machine,
            Self::NOW,
            &mut out,
        )?;
        let applied = replica.applied();
        if applied >= end {
            let why = format!("it has the entries up to {applied}, so it cannot end before entry {end}");
            return Err(StartError::Machine(why));
        }

        let committed =
            replica.log_status.committed.max(replica.log.committed_at_start).max(applied).min(end.previous());
        let read_runs = || intact_runs(protocol, &replica.config, disk, &replica.state.log_start);
        let runs = replica.log.damaged.then(read_runs).transpose()?;
        let mut salvage = Salvage { replica, runs, end, committed, out };
        salvage.apply_before(committed.next());
        Ok(salvage)
    }

    /// Returns the state after the committed entries.
    pub fn machine(&self) -> &S {
        &self.replica.state.machine
    }

    /// Applies the other entries, and stores the state. The arguments are those of [`salvage`].
    ///
    /// # Errors
    /// As [`salvage`].
    pub fn finish(
        mut self,
        context: Bytes,
        adapt: impl FnOnce(&mut S, &mut Metadata) -> Result<(), Box<dyn std::error::Error>>,
    ) -> Result<Salvaged<S>, StartError> {
        self.apply_before(self.end);
        let mut losses = Vec::new();
        for notice in self.out.notices {
            match notice {
                Notice::Damaged(what) => losses.push(what),
                Notice::Fatal(why) => return Err(StartError::Machine(why)),
                _ => {}
            }
        }
        let Replica { protocol, config, state: AppliedState { mut metadata, mut machine, .. }, .. } =
            self.replica;
        if metadata.applied == Index::ZERO {
            return Err(StartError::Blank);
        }

        let last = (metadata.applied, metadata.epoch);
        let committed = self.committed.min(metadata.applied);
        adapt(&mut machine, &mut metadata).map_err(|why| StartError::Machine(why.to_string()))?;
        bootstrap_alone(protocol, &mut machine, metadata, &config.members, (config.id, context)).map_err(
            |error| {
                StartError::Machine(format!("the state machine cannot store the applied entries: {error}"))
            },
        )?;
        Ok(Salvaged { machine, last, committed, losses })
    }

    fn apply_before(&mut self, end: Index) {
        let Salvage { replica, out, .. } = self;
        match &self.runs {
            _ if replica.stopped => {}
            Some(runs) => replica.apply_runs(Self::NOW, runs, end, out),
            None => replica.on_committed(
                Self::NOW,
                entries(replica.process(), replica.applied().next(), end),
                out,
            ),
        }
    }
}

/// Marks all member ids up to `highest` as used, in metadata that are passed to [`bootstrap_alone`] next.
pub fn skip_member_ids(protocol: LogProtocol, metadata: &mut Metadata, founders: &[NodeId], highest: NodeId) {
    // A membership remembers the highest id that it ever had.
    metadata.membership = protocol.alone(&metadata.point(), founders, highest, Bytes::new());
}

/// Stores a state as the beginning of a new cluster, and begins to make it durable.
///
/// `metadata` gives the log position of the state, and `founders` the initial members of its old cluster.
/// `member` is the only member of the new one, with its context. The completion has the ticket
/// [`Salvaged::TICKET`].
///
/// # Errors
/// Errors of the state machine.
pub fn bootstrap_alone<S: StateMachine>(
    protocol: LogProtocol,
    machine: &mut S,
    mut metadata: Metadata,
    founders: &[NodeId],
    member: (NodeId, Bytes),
) -> Result<(), S::Error> {
    let (id, context) = member;
    metadata.membership = protocol.alone(&metadata.point(), founders, id, context);
    found(machine, metadata)
}

/// Like [`bootstrap_alone`], for a cluster whose members are the founders in its charter.
///
/// Each of them must start with a copy of this state. They are then like members that have installed the same
/// snapshot, and have promised nothing.
///
/// # Errors
/// Errors of the state machine.
pub fn bootstrap_together<S: StateMachine>(machine: &mut S, metadata: Metadata) -> Result<(), S::Error> {
    // Epochs begin again, because those of Viewstamped Replication also number the memberships.
    found(machine, Metadata { epoch: Epoch(1), membership: Bytes::new(), ..metadata })
}

fn found<S: StateMachine>(machine: &mut S, mut metadata: Metadata) -> Result<(), S::Error> {
    // The rows belong to lost members, and to starts that this member will number again.
    metadata.dedup = DedupTable::default();
    metadata.comparison = Comparison::default();
    machine.lease_owners(&mut |owner| owner.leases().forget_term());
    let start = LogStart { base: Some(metadata.point()), installed: metadata.applied, ..LogStart::default() };
    machine.commit(Stored { replicated: metadata.encode(), own: start.encode() })?;
    machine.persist(Salvaged::TICKET)
}

impl<S: StateMachine> Replica<S> {
    /// Applies the intact runs of a damaged log, as far as they continue the state and precede `end`.
    ///
    /// A protocol drops a damaged log, because it expects to fetch the entries from its peers. So each run is
    /// recovered as a log of its own, whose earlier segments were compacted.
    ///
    /// The runs lack the records by which an earlier start has dropped the log. The protocol itself drops a
    /// run that contradicts the state.
    fn apply_runs(&mut self, now: Time, runs: &[IntactRun], end: Index, out: &mut Outbox<S>) {
        loop {
            let applied = self.applied();
            let continues = |run: &IntactRun| run.first <= applied.next() && applied < run.last;
            let Some(latest) = runs.iter().rposition(continues) else { return };
            let mut records = runs[latest].records.iter().cloned();
            let snapshot = (applied > Index::ZERO).then(|| self.state.metadata.point());
            let base = LogBase { applied, snapshot, installed: self.state.log_start.installed };
            let ReplicaConfig { id, members, seed, log, .. } = &self.config;
            let config = LogConfig { limits: *log, ..LogConfig::new(*id, members.clone(), *seed) };
            let from = Recovery::Resume { records: &mut records };
            let log = self.protocol.recover(config, from, base, now, &mut LogEffects::default());
            // A later record replaces all entries from its first one on.
            let later = runs[latest + 1..].iter().map(|run| run.first);
            let replaced = later.filter(|first| *first > applied).fold(end, Index::min);
            self.on_committed(now, entries(&*log, applied.next(), replaced), out);
            if self.stopped || self.applied() == applied {
                return;
            }
        }
    }
}

/// Returns the entries `first..end`, as far as the log has them.
pub(super) fn entries(log: &dyn AnyLog, first: Index, end: Index) -> Committed {
    let entries = (first.0..end.0).map_while(|index| log.entry(Index(index)));
    let entries = entries.map(|(epoch, payload)| Entry { epoch, payload: payload.clone() }).collect();
    Committed { first, entries }
}
