//! A simulated member: its node, disk, clock and faults.

use super::clients::Machine;
use super::disk::SimDisk;
use super::machine::SimMap;
use crate::engine::{MachineState, NEVER};
use crate::report::event::NodeState;
use crate::script::Script;
use crate::script::dice::{Purpose, dice};
use bytes::Bytes;
use std::collections::VecDeque;
use std::time::Duration;
use synod_protocols::log::{Lease, LogLimits, Timing};
use synod_protocols::{DecodeError, Reader, Time};
use synod_replica::founding::Applicant;
use synod_replica::frame::{FRAME_HEADER_BYTES, FrameKind, SEGMENT_HEADER_BYTES, peek_frame_header};
use synod_replica::identity::{Admission, Digits, Identity, MemberRecord};
use synod_replica::map::AnyMap;
use synod_replica::{
    AnyRecord, Disk, DiskCommand, DiskFault, DiskReply, Input, LogProtocol, Outbox, Replica, ReplicaConfig,
    ReplicaLimits, SegmentId, StartError, sync_append,
};

/// Maximum time that a client's request waits inside a member, in election timeouts.
pub(super) const REQUEST_ELECTIONS: u32 = 10;

/// Relation of a machine to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Membership {
    /// A founding member.
    Founder,
    /// The machine does not exist yet.
    Absent,
    /// Added later.
    Joined,
    /// Removed from the cluster; the machine still exists.
    Removed,
}

/// A simulated member.
pub(crate) struct Member {
    protocol: LogProtocol,
    /// `None` while the member is down.
    pub(crate) node: Option<Replica<Machine>>,
    pub(crate) membership: Membership,
    /// Storage of the state machine.
    pub(crate) map: SimMap,
    pub(crate) disk: SimDisk,
    pub(crate) state: MachineState,
    /// Inputs that arrived while the member was paused.
    pub(crate) inbox: VecDeque<Input<Machine>>,
    /// Disk commands in progress, by slot.
    io: Vec<Option<Io>>,
    /// Number of disk commands so far.
    pub(crate) io_count: u64,
    /// Number of persist requests of the state machine so far.
    pub(crate) persist_count: u64,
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
    /// Flight recording of this incarnation.
    #[cfg(test)]
    pub(crate) tape: Vec<u8>,
}

/// All durable data of a machine.
struct Files {
    disk: SimDisk,
    map: SimMap,
    identity: Option<Identity>,
    key: Digits,
}

/// A disk command in progress.
struct Io {
    command: DiskCommand,
    /// Result of the write. The sync follows when the command completes.
    written: Result<(), DiskFault>,
    /// Last log index in the command's records.
    last: Option<u64>,
    /// Result of a read, if its segment was removed in the meantime.
    read: Option<Result<Bytes, DiskFault>>,
}

/// Result of a disk command.
pub(crate) struct IoDone {
    pub(crate) reply: DiskReply,
    /// Number of synced bytes.
    pub(crate) synced: Option<u64>,
    /// Last log index in the synced records.
    pub(crate) last: Option<u64>,
}

impl Member {
    pub(crate) fn new(protocol: LogProtocol, script: &Script, index: u8) -> Member {
        // Clocks start up to an hour apart, like those of machines started within an hour.
        let origin = dice(script.seed, Purpose::ClockOrigin, index.into(), 0, 0)
            .below(3600 * crate::script::units::SECOND);
        Member {
            protocol,
            node: None,
            membership: if index < script.nodes { Membership::Founder } else { Membership::Absent },
            map: SimMap::new(),
            disk: SimDisk::new(),
            state: MachineState::new(origin),
            inbox: VecDeque::new(),
            io: Vec::new(),
            io_count: 0,
            persist_count: 0,
            identity: None,
            key: Digits([index; 32]),
            copy: None,
            seek_at: NEVER,
            started_at: 0,
            resumed_at: 0,
            takes_part: false,
            has_lost_data: false,
            has_state_fault: false,
            damaged_at: 0,
            steps_before: 0,
            leased_before: 0,
            bytes_before: 0,
            shown: NodeState { role: "down", ..NodeState::default() },
            deadline: (None, 0),
            #[cfg(test)]
            tape: Vec::new(),
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.node.is_some()
    }

    /// Returns the replica if it runs, and trusts its state.
    pub(crate) fn trusted(&self) -> Option<&Replica<Machine>> {
        self.node.as_ref().filter(|replica| replica.is_state_trusted())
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
        let founders = match index < script.nodes {
            true => (1..=script.nodes).map(|n| format!("n{n}")).collect(),
            false => Vec::new(),
        };
        let record = record(index, Admission::Key(self.key));
        let cluster = "simulated".to_owned();
        let protocol = script.protocol.clone();
        Applicant { cluster, protocol, record, founders, token: None }
    }

    /// Copies the files for a later restore.
    pub(crate) fn copy_files(&mut self) {
        self.copy = Some(Box::new(self.files()));
    }

    fn files(&self) -> Files {
        let disk = self.disk.copy();
        let map = self.map.copy();
        Files { disk, map, identity: self.identity.clone(), key: self.key }
    }

    /// Replaces the files by the copy. Returns false if there is no copy.
    pub(crate) fn restore_files(&mut self) -> bool {
        let Some(copy) = &self.copy else { return false };
        self.disk.restore(&copy.disk);
        (self.map, self.identity, self.key) = (copy.map.copy(), copy.identity.clone(), copy.key);
        true
    }

    /// Creates a second machine with a copy of the files. It is not started.
    pub(crate) fn twin(&self, script: &Script, index: u8) -> Member {
        let Files { disk, map, identity, key } = self.files();
        let mut twin = Member {
            disk,
            map,
            identity,
            key,
            membership: self.membership,
            has_lost_data: self.has_lost_data,
            ..Member::new(self.protocol, script, index)
        };
        twin.state.clock = self.state.clock;
        // Its incarnations have separate numbers, so that events scheduled for one process never reach the
        // other.
        twin.state.incarnation = self.state.incarnation + (1 << 16);
        twin
    }

    /// Returns the slots of all disk commands in progress.
    pub(crate) fn commands(&self) -> impl Iterator<Item = u32> {
        let slots = self.io.iter().enumerate().filter(|(_, io)| io.is_some());
        slots.map(|(slot, _)| slot as u32)
    }

    /// Starts the node with the data on its disk.
    pub(crate) fn start(
        &mut self,
        script: &Script,
        index: u8,
        now: u64,
        out: &mut Outbox<Machine>,
    ) -> Result<(), StartError> {
        assert!(self.node.is_none(), "a member is started while it runs");
        self.state.incarnation += 1;
        #[cfg(test)]
        self.tape.clear();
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
                ..ReplicaLimits::default()
            },
            seed: dice(script.seed, Purpose::Incarnation, index.into(), 0, self.state.incarnation.into())
                .next(),
            nonce: dice(script.seed, Purpose::Incarnation, index.into(), 1, self.state.incarnation.into())
                .next(),
            salt: self.state.incarnation.into(),
            record: cfg!(test),
        };
        let mut machine = Machine::open(AnyMap::new(self.map.clone()))
            .map_err(|error| StartError::Machine(error.to_string()))?;
        machine.store_mut().record_events(super::services::has_ledger(script));
        let local = self.state.clock.at(now);
        let mut replica = Replica::start(self.protocol, config, &mut self.disk, machine, local, out)?;
        let mut wall = crate::worlds::wall_clock(local, index.into());
        // No guarantee of this world depends on the wall clock, so the replica gets it without any check.
        let rng =
            &mut dice(script.seed, Purpose::Incarnation, index.into(), 2, self.state.incarnation.into());
        if self.state.incarnation > 1 && rng.chance(1, 2) {
            wall.0 = wall.0.saturating_add_signed(crate::worlds::keyspaces::clocks::years_off(rng) / 1_000);
        }
        replica.step(local, synod_replica::Input::WallClock(wall), out);
        self.node = Some(replica);
        Ok(())
    }

    /// Simulates a power loss. Only what the disk kept remains.
    pub(crate) fn crash(&mut self, script: &Script, index: u8) -> super::disk::CrashReport {
        let mut rng = dice(script.seed, Purpose::Crash, index.into(), 0, self.state.incarnation.into());
        let lied = self.disk.has_lied();
        if let Some(node) = self.node.take() {
            let status = node.status();
            self.steps_before += status.steps;
            self.leased_before += status.leased_reads;
            self.bytes_before += status.bytes_written;
            self.map.crash(&mut rng);
        }
        if lied {
            // If the log's disk lied about syncs, then the state that was not explicitly persisted is lost,
            // too.
            self.map.lose();
        }
        (self.state.paused, self.takes_part) = (false, false);
        self.inbox.clear();
        self.io.clear();
        self.state.timer_at = NEVER;
        self.disk.crash(&mut rng)
    }

    /// Deletes the data directory, including log and state.
    pub(crate) fn wipe(&mut self) {
        assert!(self.node.is_none(), "a disk is lost while its member runs");
        self.disk.wipe();
        (self.map, self.identity) = (SimMap::new(), None);
        // The number of the incarnation makes the new key unique.
        self.key.0[..4].copy_from_slice(&(self.state.incarnation + 1).to_le_bytes());
    }

    /// Starts a disk command and performs its write. Returns the command's slot and the last log index in its
    /// records. Calls `each` for every record.
    pub(crate) fn issue(&mut self, command: DiskCommand, each: impl FnMut(AnyRecord)) -> (u32, Option<u64>) {
        self.io_count += 1;
        let (written, last) = match &command {
            DiskCommand::Append { segment, create, offset, bytes, .. } => {
                let created = create.map_or(Ok(()), |size| self.disk.create(*segment, size));
                let last = last_position(self.protocol, bytes, *offset == 0, each);
                (created.and_then(|()| self.disk.write(*segment, *offset, bytes)), last)
            }
            DiskCommand::Read { .. } | DiskCommand::Remove { .. } => (Ok(()), None),
        };
        let io = Some(Io { command, written, last, read: None });
        let slot = match self.io.iter().position(Option::is_none) {
            Some(free) => {
                self.io[free] = io;
                free
            }
            None => {
                self.io.push(io);
                self.io.len() - 1
            }
        };
        (slot as u32, last)
    }

    /// Completes a disk command, including its sync.
    pub(crate) fn complete(&mut self, slot: u32) -> IoDone {
        let io = self.io[slot as usize].take().expect("a command of the disk is done once");
        match io.command {
            DiskCommand::Append { ticket, segment, bytes, sync, closing, .. } => {
                let result = io.written.and_then(|()| {
                    if sync { sync_append(&mut self.disk, segment, closing.as_deref()) } else { Ok(()) }
                });
                let synced = (sync && result.is_ok()).then_some(bytes.len() as u64);
                let last = io.last.filter(|_| synced.is_some());
                IoDone { reply: DiskReply::Appended { ticket, result }, synced, last }
            }
            DiskCommand::Read { ticket, segment, offset, len } => {
                let result = io.read.unwrap_or_else(|| self.disk.read(segment, offset, len));
                IoDone { reply: DiskReply::Read { ticket, result }, synced: None, last: None }
            }
            DiskCommand::Remove { ticket, segment } => {
                self.finish_reads(segment);
                let result = self.disk.remove(segment);
                IoDone { reply: DiskReply::Removed { ticket, result }, synced: None, last: None }
            }
        }
    }

    /// Performs the reads in progress of a segment that is about to be removed. They were requested earlier.
    fn finish_reads(&mut self, removed: SegmentId) {
        for io in self.io.iter_mut().flatten() {
            if let DiskCommand::Read { segment, offset, len, .. } = io.command
                && segment == removed
            {
                io.read = Some(self.disk.read(segment, offset, len));
            }
        }
    }
}

/// Returns a member's entry in the membership.
pub(crate) fn record(index: u8, admission: Admission) -> MemberRecord {
    let name = format!("n{}", index + 1);
    MemberRecord { peers: format!("{name}:2380"), name, clients: None, admission }
}

/// Returns the complete frames in appended bytes. `header` is true if the bytes begin with a segment header.
pub(crate) fn frames_in(bytes: &Bytes, header: bool) -> impl Iterator<Item = (FrameKind, Bytes)> {
    let mut at = if header { SEGMENT_HEADER_BYTES } else { 0 };
    std::iter::from_fn(move || {
        let header = peek_frame_header(bytes.get(at..)?).ok()?;
        let body = at + FRAME_HEADER_BYTES;
        at += header.frame_len();
        Some((header.kind, bytes.slice(body..body + header.body_len)))
    })
}

/// Decodes the records in appended bytes. `header` is true if the bytes begin with a segment header.
pub(crate) fn records_in(
    protocol: LogProtocol,
    bytes: &Bytes,
    header: bool,
) -> impl Iterator<Item = AnyRecord> {
    let frames = frames_in(bytes, header).filter(|(kind, _)| *kind == FrameKind::Records);
    frames.flat_map(move |(_, body)| decoded(body, move |input| protocol.decode_record(input)))
}

/// Decodes the records in the body of a frame.
pub(crate) fn decoded<Record>(
    body: Bytes,
    decode: impl Fn(&mut Reader) -> Result<Record, DecodeError>,
) -> impl Iterator<Item = Record> {
    let mut reader = Reader::new(body);
    std::iter::from_fn(move || {
        let is_left = reader.remaining() > 0;
        is_left.then(|| decode(&mut reader).expect("a node writes whole records"))
    })
}

/// Decodes the records in appended bytes and returns their last log index.
/// The checkers rely on what was really written, not on what the member reports.
fn last_position(
    protocol: LogProtocol,
    bytes: &Bytes,
    header: bool,
    mut each: impl FnMut(AnyRecord),
) -> Option<u64> {
    let mut last = None;
    for record in records_in(protocol, bytes, header) {
        if let Some((_, end)) = record.span() {
            last = Some(end.0);
        }
        each(record);
    }
    last
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::log::Ticket;
    use synod_protocols::raft::Raft;

    #[test]
    fn a_read_succeeds_if_its_segment_is_removed_before_it_completes() {
        let mut member = Member::new(LogProtocol::of::<Raft>(), &Script::default(), 0);
        let segment = SegmentId(1);
        let bytes = Bytes::from_static(b"entries");
        let append = DiskCommand::Append {
            ticket: Ticket(1),
            segment,
            create: Some(512),
            offset: 64,
            bytes: bytes.clone(),
            sync: true,
            closing: None,
        };
        let (written, _) = member.issue(append, |_| {});
        member.complete(written);
        let read = DiskCommand::Read { ticket: Ticket(2), segment, offset: 64, len: bytes.len() };
        let (read, _) = member.issue(read, |_| {});
        let (removed, _) = member.issue(DiskCommand::Remove { ticket: Ticket(3), segment }, |_| {});
        member.complete(removed);
        assert_eq!(member.complete(read).reply, DiskReply::Read { ticket: Ticket(2), result: Ok(bytes) });
    }
}
