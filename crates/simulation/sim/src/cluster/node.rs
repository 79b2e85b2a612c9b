//! One machine of the cluster: its replica, services, files, clocks and faults.

use super::clocks::{WallClock, years_off};
use super::member::Services;
use super::releases::Release;
use super::work::{self, Processor};
use crate::engine::{MachineState, NEVER};
use crate::host::disk::{CrashReport, SimDisk};
use crate::host::map::{SimMap, StateCrash};
use crate::host::weak::SimWeakFiles;
use crate::host::{ReplicaHost, wall_clock};
use crate::report::event::NodeState;
use crate::script::dice::{Purpose, dice};
use crate::script::{DiskAction, Script};
use std::collections::VecDeque;
use std::time::Duration;
use synod_protocols::NodeId;
use synod_protocols::log::{Lease, LogLimits, Timing};
use synod_protocols::{Rng, Time};
use synod_replica::bootstrap::Applicant;
use synod_replica::identity::{Admission, Digits, Identity, MemberRecord};
use synod_replica::{
    DiskFault, Input, LogProtocol, Outbox, Replica, ReplicaConfig, ReplicaLimits, StartError,
};
use synod_service::Machine;

/// Maximum time that a client's request waits inside a member, in election timeouts.
pub(super) const REQUEST_ELECTIONS: u32 = 10;

/// Relation of a machine to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Membership {
    /// An initial member.
    Founder,
    /// The machine does not exist yet.
    Absent,
    /// Added later.
    Joined,
    /// Removed from the cluster; the machine still exists.
    Removed,
}

/// A machine's part in the recovery of its group. Only machines with the same fate are peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Member,
    /// The group is, or will be, recovered from this machine.
    Survivor,
    /// The group was recovered without this machine.
    Replaced,
}

/// A simulated member.
pub(crate) struct Node {
    /// Its group. The remote cluster follows the last one.
    pub(crate) group: u8,
    /// Its id in that group.
    pub(crate) id: NodeId,
    pub(crate) host: ReplicaHost<Machine>,
    /// `None` while the member is down.
    pub(super) services: Option<Box<Services>>,
    pub(crate) wall: WallClock,
    /// Virtual time at which it has last installed a snapshot.
    pub(crate) installed_at: Option<u64>,
    pub(crate) membership: Membership,
    pub(crate) fate: Fate,
    /// Release of its next start.
    pub(crate) release: Release,
    /// True while no script can restart it.
    pub(super) is_unplugged: bool,
    /// True if its requests to other groups are lost.
    pub(crate) is_muted: bool,
    /// Storage of the state machine.
    pub(crate) map: SimMap,
    /// Files of the causal and eventual keyspaces.
    pub(crate) weak: SimWeakFiles,
    pub(super) processor: Processor,

    pub(crate) state: MachineState,
    /// Inputs for the replica's next turn.
    pub(crate) inbox: VecDeque<Input<Machine>>,

    /// Additional duration of each sync, in nanoseconds.
    pub(crate) sync_delay: u64,
    /// Number of disk commands so far.
    pub(crate) io_count: u64,
    /// Identity in the data directory; `None` while the directory is blank.
    pub(crate) identity: Option<Identity>,
    /// Represents the key pair in the data directory. Each blank disk gets a new one.
    key: Digits,
    /// Last copy of the files.
    copy: Option<Box<Files>>,
    /// Virtual time at which a machine with a blank directory asks the members again.
    pub(crate) seek_at: u64,
    /// Virtual time of the last start with an identity.
    pub(crate) started_at: u64,
    /// Virtual time at which the last pause ended.
    pub(crate) resumed_at: u64,
    /// True if the start is synced and no reachable peer has rejected the member.
    pub(crate) takes_part: bool,
    /// True if a fault may have destroyed synced data. Otherwise the member must find no damage.
    pub(crate) has_lost_data: bool,
    /// True after its data directory was deleted, or copied for a second process, of which only one can
    /// remain.
    pub(crate) has_lost_directory: bool,
    /// True after a fault of the stored state.
    pub(crate) has_state_fault: bool,
    /// Last applied entry when the latest repair began.
    pub(crate) damaged_at: u64,
    /// Number of steps in earlier incarnations.
    pub(crate) steps_before: u64,
    /// Number of reads under a lease in earlier incarnations.
    pub(crate) leased_before: u64,
    /// Number of bytes written in earlier incarnations.
    pub(crate) bytes_before: u64,
    /// State in the last trace event.
    pub(crate) shown: NodeState,
    /// Deadline in the last trace event, and the virtual time at which it was set.
    pub(crate) deadline: (Option<Time>, u64),
}

/// All durable data of a machine.
struct Files {
    disk: SimDisk,
    map: SimMap,
    weak: SimWeakFiles,
    identity: Option<Identity>,
    key: Digits,
}

impl Node {
    pub(crate) fn new(protocol: LogProtocol, script: &Script, index: u8) -> Node {
        // Clocks start up to an hour apart, like those of machines started within an hour.
        let origin = dice(script.seed, Purpose::ClockOrigin, index.into(), 0, 0)
            .below(3600 * crate::script::units::SECOND);
        let group = script.group_of(index);
        let founders = script.founders(group);
        let is_founder = founders.contains(&index);
        Node {
            group,
            id: NodeId(u64::from(if is_founder { index - founders.start } else { index }) + 1),
            host: ReplicaHost::new(protocol, SimDisk::new()),
            services: None,
            wall: WallClock::default(),
            installed_at: None,
            membership: if is_founder { Membership::Founder } else { Membership::Absent },
            fate: Fate::Member,
            release: Release::newest(script),
            is_unplugged: false,
            is_muted: false,
            weak: SimWeakFiles::default(),
            map: work::new_map(script, index),
            processor: Processor::new(script),

            state: MachineState::new(origin),
            inbox: VecDeque::new(),

            sync_delay: 0,
            io_count: 0,
            identity: None,
            key: Digits([index; 32]),
            copy: None,
            seek_at: NEVER,
            started_at: 0,
            resumed_at: 0,
            takes_part: false,
            has_lost_data: false,
            has_lost_directory: false,
            has_state_fault: false,
            damaged_at: 0,
            steps_before: 0,
            leased_before: 0,
            bytes_before: 0,
            shown: NodeState { role: "down", ..NodeState::default() },
            deadline: (None, 0),
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.host.replica.is_some()
    }

    pub(crate) fn replica(&self) -> Option<&Replica<Machine>> {
        self.host.replica.as_ref()
    }

    /// True if it runs and is not paused.
    pub(crate) fn is_awake(&self) -> bool {
        self.is_up() && !self.state.paused
    }

    /// Returns the replica if it runs, and trusts its state.
    pub(crate) fn trusted(&self) -> Option<&Replica<Machine>> {
        self.replica().filter(|replica| replica.is_state_trusted())
    }

    /// True unless the machine has yet to be added.
    pub(crate) fn exists(&self) -> bool {
        self.membership != Membership::Absent
    }

    /// True if the machine is running with a blank directory and waits to learn its identity.
    pub(crate) fn seeks(&self) -> bool {
        self.seek_at != NEVER
    }

    /// Returns the application that a machine with a blank directory sends to the members.
    pub(crate) fn applicant(&self, script: &Script, index: u8) -> Applicant {
        let founders = script.founders(self.group);
        let founders = match founders.contains(&index) {
            true => (1..=founders.len()).map(|n| format!("n{n}")).collect(),
            false => Vec::new(),
        };
        let record = record(self.id, Admission::Key(self.key));
        let cluster = "simulated".to_owned();
        let protocol = script.protocol.clone();
        Applicant { cluster, protocol, record, founders, token: None, origin: None }
    }

    /// Copies the files for a later restore.
    pub(crate) fn copy_files(&mut self) {
        self.copy = Some(Box::new(self.files()));
    }

    fn files(&self) -> Files {
        let disk = self.host.disk.copy();
        let map = self.map.copy();
        Files { disk, map, weak: self.weak.copy(), identity: self.identity.clone(), key: self.key }
    }

    /// Replaces the files by the copy. Returns false if there is no copy.
    pub(crate) fn restore_files(&mut self) -> bool {
        let Some(copy) = &self.copy else { return false };
        self.host.disk.restore(&copy.disk);
        self.weak = copy.weak.copy();
        (self.map, self.identity, self.key) = (copy.map.copy(), copy.identity.clone(), copy.key);
        true
    }

    /// Creates a second machine with a copy of the files. It is not started.
    pub(crate) fn twin(&self, script: &Script, index: u8) -> Node {
        let Files { disk, map, weak, identity, key } = self.files();
        let mut twin = Node {
            host: ReplicaHost::new(self.host.protocol, disk),
            wall: self.wall,
            map,
            weak,
            identity,
            key,
            membership: self.membership,
            has_lost_data: self.has_lost_data,
            has_lost_directory: true,
            ..Node::new(self.host.protocol, script, index)
        };
        twin.state.clock = self.state.clock;
        // Its incarnations have separate numbers, so that events scheduled for one process never reach the
        // other.
        twin.state.incarnation = self.state.incarnation + (1 << 16);
        twin
    }

    /// Starts the node with the data on its disk. Returns the digest of the stored state, which the start may
    /// change.
    pub(crate) fn start(
        &mut self,
        script: &Script,
        index: u8,
        now: u64,
        out: &mut Outbox<Machine>,
    ) -> Result<u64, StartError> {
        self.state.incarnation += 1;
        (self.seek_at, self.started_at, self.takes_part) = (NEVER, now, false);
        let identity = self.identity.as_ref().expect("a machine starts when it knows whose its files are");
        let millis = |span: crate::script::units::Span| Duration::from_nanos(span.0);
        let election = millis(script.election);
        let config = ReplicaConfig {
            cluster: identity.charter.cluster,
            id: identity.member,
            members: identity.charter.founders(),
            bootstrap: identity.bootstrap(),
            timing: Timing { heartbeat: millis(script.heartbeat), election },
            log: LogLimits {
                message_bytes_max: script.limits.message_bytes as usize,
                window_messages_max: script.limits.window as usize,
                tail_bytes_max: script.limits.tail_bytes as usize,
                alpha: script.limits.alpha as usize,
                ..LogLimits::default()
            },
            priority: 1,
            lease: script.lease.map(|drift| Lease { drift_ppm: drift.0 }),
            limits: ReplicaLimits {
                request_timeout: election * REQUEST_ELECTIONS,
                segment_bytes: script.segment,
                batch_bytes_max: script.limits.part_bytes as usize,
                commit_bytes_max: script.limits.part_bytes as usize,
                snapshot_part_bytes: script.limits.part_bytes as usize,
                compare_interval: script.verify.map(millis),
                scrub_interval: script.verify.map(millis),
                versions: self.release.versions(),
                ..ReplicaLimits::default()
            },
            seed: dice(script.seed, Purpose::Incarnation, index.into(), 0, self.state.incarnation.into())
                .next(),
            nonce: dice(script.seed, Purpose::Incarnation, index.into(), 1, self.state.incarnation.into())
                .next(),
            salt: self.state.incarnation.into(),
        };
        self.share_disk_faults();
        let map =
            self.map.open_scheduled(work::engine_time(now)).map_err(|error| match error.is_denial() {
                true => StartError::Disk(DiskFault::Full),
                false => StartError::Machine(error.to_string()),
            })?;
        let digest = self.map.digest();
        let mut machine = Machine::open(map)
            .map_err(|error| StartError::Machine(error.to_string()))?
            .with_first_version(super::releases::first_version(script));
        self.release.emulate(&mut machine);
        machine.store_mut().record_events(self.group == 0 && script.needs_all_changes());
        let local = self.state.clock.at(now);
        let cluster = config.cluster;
        let incarnation = self.state.incarnation.into();
        self.wall.checked = Default::default();
        let mut wall = wall_clock(local, index.into());
        let rng = &mut dice(script.seed, Purpose::Incarnation, index.into(), 2, incarnation);
        if script.checks_wall_clocks() {
            wall = self.wall.read(local, now).log_time(local);
        } else if incarnation > 1 && rng.chance(1, 2) {
            // No guarantee of such a run depends on the wall clock, so the replica gets it without any check.
            wall.0 = wall.0.saturating_add_signed(years_off(rng) / 1_000);
        }
        self.host.start(config, machine, local, wall, out)?;

        let mut settings = super::settings::member_config(script, index, cluster, self.id);
        settings.weak = super::weak::config(script, rng);
        let rng = dice(script.seed, Purpose::Service, index.into(), 0, incarnation);
        self.services = Some(Box::new(Services::new(script, settings, rng)));
        Ok(digest)
    }

    /// Simulates a power loss. Only what the disk kept remains.
    pub(crate) fn crash(&mut self, script: &Script, index: u8) -> (CrashReport, StateCrash) {
        let mut rng = dice(script.seed, Purpose::Crash, index.into(), 0, self.state.incarnation.into());
        if let Some(node) = self.host.replica.take() {
            let status = node.status();
            self.steps_before += status.steps;
            self.leased_before += status.leased_reads;
            self.bytes_before += status.bytes_written;
        }
        let state = self.map.crash(&mut rng, self.host.disk.faults_mut().kept_percent());
        self.has_state_fault |= state.has_lied;
        (self.state.paused, self.takes_part) = (false, false);
        self.inbox.clear();
        self.services = None;
        self.state.timer_at = NEVER;
        self.processor = Processor::new(script);
        (self.host.crash(&mut rng), state)
    }

    /// Cuts off the end of the log, and that of a weak keyspace's log.
    pub(crate) fn shorten_logs(&mut self, fault: DiskAction, rng: &mut Rng) {
        self.host.inject(fault, rng);
        self.weak.inject(fault, rng);
    }

    /// Deletes the data directory, including log and state.
    pub(crate) fn wipe(&mut self) {
        assert!(self.host.replica.is_none(), "a disk is lost while its member runs");
        self.host.disk.wipe();
        self.weak = SimWeakFiles::default();
        self.has_lost_directory = true;
        (self.map, self.identity) = (self.map.blank(), None);
        // The number of the incarnation makes the new key unique.
        self.key.0[..4].copy_from_slice(&(self.state.incarnation + 1).to_le_bytes());
    }
}

/// Returns a member's entry in the membership.
pub(crate) fn record(id: NodeId, admission: Admission) -> MemberRecord {
    let name = id.to_string();
    MemberRecord { peers: format!("{name}:2380"), name, clients: None, other_urls: Vec::new(), admission }
}
