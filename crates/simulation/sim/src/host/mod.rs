//! The simulated host of a replica, with its [`disk`] and the [`map`] that holds its state.
//!
//! The replica's own code handles frames, group commit, recovery, forwarding and snapshots. Every simulated
//! replica runs here, whatever its state machine is. The caller decides when a disk command completes.

pub(crate) mod disk;
pub(crate) mod map;
pub(crate) mod weak;

use crate::script::DiskAction;
use bytes::Bytes;
use disk::{CrashReport, SimDisk};
use synod_protocols::{DecodeError, Reader, Rng, Time};
use synod_replica::frame::{FRAME_HEADER_BYTES, FrameKind, SEGMENT_HEADER_BYTES, peek_frame_header};
use synod_replica::{
    AnyRecord, Disk, DiskCommand, DiskFault, DiskReply, Input, LogProtocol, Outbox, Replica, ReplicaConfig,
    SegmentId, StartError, StateMachine, WallTime, sync_append,
};

/// A replica with the disk of its log.
pub(crate) struct ReplicaHost<M: StateMachine> {
    pub(crate) protocol: LogProtocol,
    /// `None` while the machine is down.
    pub(crate) replica: Option<Replica<M>>,
    pub(crate) disk: SimDisk,
    /// Disk commands in progress, by slot.
    io: Vec<Option<Io>>,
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

impl<M: StateMachine> ReplicaHost<M> {
    pub(crate) fn new(protocol: LogProtocol, disk: SimDisk) -> ReplicaHost<M> {
        ReplicaHost { protocol, replica: None, disk, io: Vec::new() }
    }

    /// Starts the replica with the data on its disk.
    pub(crate) fn start(
        &mut self,
        config: ReplicaConfig,
        state: M,
        now: Time,
        wall: WallTime,
        out: &mut Outbox<M>,
    ) -> Result<(), StartError> {
        assert!(self.replica.is_none(), "a member is started while it runs");
        let mut replica = Replica::start(self.protocol, config, &mut self.disk, state, now, out)?;
        replica.step(now, Input::WallClock(wall), out);
        self.replica = Some(replica);
        Ok(())
    }

    /// Passes a batch of inputs to the replica and flushes it, like a turn of the server's event loop.
    #[inline]
    pub(crate) fn turn(
        &mut self,
        now: Time,
        inputs: impl IntoIterator<Item = Input<M>>,
        out: &mut Outbox<M>,
    ) {
        let replica = self.replica.as_mut().expect("only a running member has turns");
        inputs.into_iter().for_each(|input| replica.step(now, input, out));
        replica.flush(now, out);
    }

    /// Simulates a power loss. Only what the disk kept remains.
    pub(crate) fn crash(&mut self, rng: &mut Rng) -> CrashReport {
        self.replica = None;
        self.io.clear();
        self.disk.crash(rng)
    }

    /// Injects a fault of the log's disk. Returns false if it had nothing to act on.
    pub(crate) fn inject(&mut self, fault: DiskAction, rng: &mut Rng) -> bool {
        match fault {
            DiskAction::Rot => return self.disk.rot(rng).is_some(),
            DiskAction::Wipe => self.disk.wipe(),
            DiskAction::Cut => self.disk.cut(rng),
            DiskAction::Truncate => self.disk.truncate(rng),
            flag => return self.disk.faults_mut().set(flag),
        }
        true
    }

    /// Returns the slots of all disk commands in progress.
    pub(crate) fn commands(&self) -> impl Iterator<Item = u32> {
        let slots = self.io.iter().enumerate().filter(|(_, io)| io.is_some());
        slots.map(|(slot, _)| slot as u32)
    }

    /// Starts a disk command and performs its write. Returns the command's slot and the last log index in its
    /// records. Calls `each` for every record.
    pub(crate) fn issue(&mut self, command: DiskCommand, each: impl FnMut(AnyRecord)) -> (u32, Option<u64>) {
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

/// Returns the wall clock of a member whose monotonic clock shows `now`. The members differ by whole seconds,
/// so that a new leader's clock can be behind the time of the log.
pub(crate) fn wall_clock(now: Time, member: u64) -> WallTime {
    const START_MS: u64 = 1_700_000_000_000;
    WallTime(START_MS + now.0 / 1_000_000 + member % 4 * 1_000)
}

/// Returns the complete frames in appended bytes. `header` is true if the bytes begin with a segment header.
fn frames_in(bytes: &Bytes, header: bool) -> impl Iterator<Item = (FrameKind, Bytes)> {
    let mut at = if header { SEGMENT_HEADER_BYTES } else { 0 };
    std::iter::from_fn(move || {
        let header = peek_frame_header(bytes.get(at..)?).ok()?;
        let body = at + FRAME_HEADER_BYTES;
        at += header.frame_len();
        Some((header.kind, bytes.slice(body..body + header.body_len)))
    })
}

/// Decodes the records in appended bytes. `header` is true if the bytes begin with a segment header.
fn records_in(protocol: LogProtocol, bytes: &Bytes, header: bool) -> impl Iterator<Item = AnyRecord> {
    let frames = frames_in(bytes, header).filter(|(kind, _)| *kind == FrameKind::Records);
    frames.flat_map(move |(_, body)| decoded(body, move |input| protocol.decode_record(input)))
}

/// Decodes the records in the body of a frame.
fn decoded<Record>(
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
        let mut host = ReplicaHost::<synod_service::Machine>::new(LogProtocol::of::<Raft>(), SimDisk::new());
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
        let (written, _) = host.issue(append, |_| {});
        host.complete(written);
        let read = DiskCommand::Read { ticket: Ticket(2), segment, offset: 64, len: bytes.len() };
        let (read, _) = host.issue(read, |_| {});
        let (removed, _) = host.issue(DiskCommand::Remove { ticket: Ticket(3), segment }, |_| {});
        host.complete(removed);
        assert_eq!(host.complete(read).reply, DiskReply::Read { ticket: Ticket(2), result: Ok(bytes) });
    }
}
