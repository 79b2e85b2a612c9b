//! Runs a causal or eventual replica like the server does: on a [`WeakNode`] with a simulated disk.
//!
//! The server's own code handles frames, group commit, recovery from torn or corrupted logs, compaction, and
//! full or failing disks. Only the disk and the clock are simulated.

use super::Level;
use super::member::{Member, Output, Start};
use crate::engine::machine::{InputOf, Write};
use crate::engine::{Machine, MachineInput, OutboxOf};
use crate::host::disk::{SimDisk, UnsyncedAppend};
use crate::host::{decoded, frames_in};
use crate::script::DiskAction;
use bytes::Bytes;
use synod_keyspaces::weak::Digests;
use synod_keyspaces::weak::{Blank, WeakNode, WeakNodeConfig, WeakOutbox};
use synod_protocols::weak::{self, Event, Message, Record, Request, WallTime, WeakReplica};
use synod_protocols::{Describe, Incarnation, Input, Rng, Time, Wire};
use synod_replica::frame::{FrameKind, restated_record};
use synod_replica::{Disk, DiskCommand, DiskReply};

/// Size of a segment in bytes. It is small, so that a run creates many segments and notices a full disk.
const SEGMENT_BYTES: u64 = 1024;
/// Log size at which compaction starts, in bytes.
const COMPACT_BYTES: u64 = 4 * SEGMENT_BYTES;
const BATCH_BYTES_MAX: usize = 64 << 10;

/// A replica, with its disk.
pub(super) struct WeakHost<P: WeakReplica> {
    start: Start,
    joins: bool,
    node: Option<WeakNode<P>>,
    digests: Digests,
    disk: SimDisk,
    /// The append that waits for its sync, and the result of its write.
    pending: Option<UnsyncedAppend>,
    /// True after the first sync. An empty disk then means lost data.
    has_synced: bool,
    is_cut: bool,
    /// Reason why the last start failed.
    failure: Option<String>,
    /// Number of writes in this incarnation.
    writes: u32,
    steps: u64,
}

/// Describes the records in appended bytes.
fn described(bytes: &Bytes, is_first: bool) -> Vec<(&'static str, String)> {
    let mut all = Vec::new();
    for (kind, body) in frames_in(bytes, is_first) {
        let records = match kind {
            FrameKind::Records => body,
            FrameKind::Restated => restated_record(body).expect("a replica writes whole frames"),
            _ => continue,
        };
        all.extend(decoded(records, Record::decode).map(|record| (record.name(), record.detail())));
    }
    all
}

impl<P: WeakReplica + 'static> Member for WeakHost<P> {
    fn create(start: Start, joins: bool) -> WeakHost<P> {
        WeakHost {
            start,
            joins,
            node: None,
            digests: Digests::default(),
            disk: SimDisk::new(),
            pending: None,
            has_synced: false,
            is_cut: false,
            failure: None,
            writes: 0,
            steps: 0,
        }
    }

    fn request(_: Level, request: Request) -> Option<Request> {
        Some(request)
    }

    fn output(event: Event) -> Option<Output> {
        Some(Output::Event(event))
    }

    fn counts(&self) -> bool {
        self.weak().is_some_and(|(replica, _)| replica.is_complete())
    }

    fn agrees_with(&self, other: &WeakHost<P>) -> bool {
        self.weak().zip(other.weak()).is_some_and(|((own, _), (other, _))| {
            own.seen() == other.seen()
                && own.store().root() == other.store().root()
                && own.store().tombstones() == 0
        })
    }

    fn weak(&self) -> Option<(&weak::Replica, &Digests)> {
        Some((self.node.as_ref()?.process().replica(), &self.digests))
    }

    fn start_mut(&mut self) -> Option<&mut Start> {
        Some(&mut self.start)
    }

    /// A damaged log stays damaged, because the replica no longer writes to it.
    fn is_damaged(&self) -> bool {
        self.node.as_ref().is_some_and(|node| node.damage().is_some())
    }

    fn is_cut(&self) -> bool {
        self.is_cut
    }

    fn unexplained_failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }
}

impl<P: WeakReplica> WeakHost<P> {
    /// Runs a step of the replica. It holds back what must wait for a sync, so all its output may
    /// leave at once.
    fn run_step(
        &mut self,
        now: Time,
        out: &mut OutboxOf<Self>,
        step: impl FnOnce(&mut WeakNode<P>, &mut WeakOutbox),
    ) {
        let Some(node) = &mut self.node else { return };
        let mut outbox = WeakOutbox::default();
        step(node, &mut outbox);
        node.flush(now, &mut outbox);
        self.steps += 1;
        self.execute(now, outbox, out);
    }

    fn execute(&mut self, now: Time, outbox: WeakOutbox, out: &mut OutboxOf<Self>) {
        out.sends.extend(outbox.sends.into_iter().map(|(to, message)| (to, message, false)));
        out.events.extend(outbox.events);
        for command in outbox.disk {
            match command {
                DiskCommand::Append { ticket, segment, create, offset, bytes, sync: true, closing } => {
                    let made = create.map_or(Ok(()), |size| self.disk.create(segment, size));
                    let written = made.and_then(|()| self.disk.write(segment, offset, &bytes));
                    self.pending = Some(UnsyncedAppend { ticket, segment, closing, written });
                    self.writes += 1;
                    let records = if out.is_watched { described(&bytes, offset == 0) } else { Vec::new() };
                    out.writes.push(Write { number: self.writes, bytes: bytes.len() as u64, records });
                }
                // These commands need no sync.
                other => {
                    let reply = other.execute(&mut self.disk);
                    self.run_step(now, out, |node, outbox| node.on_disk(now, reply, outbox));
                }
            }
        }
    }
}

impl<P: WeakReplica> Machine for WeakHost<P> {
    type Message = Message;
    type Request = Request;
    type Event = Event;

    fn start(&mut self, incarnation: u32, now: Time, out: &mut OutboxOf<Self>) {
        let Start { id, ref peers, wall_at_zero, is_retired: false, .. } = self.start else { return };
        let config = WeakNodeConfig {
            replica: weak::Config {
                incarnation: Incarnation(incarnation.into()),
                wall_at_zero: WallTime(wall_at_zero),
                ..weak::Config::new(id, peers.clone())
            },
            blank: match self.joins {
                _ if self.has_synced => Blank::Lost,
                true => Blank::Joins,
                false => Blank::Bootstraps,
            },
            salt: incarnation.into(),
            segment_bytes: SEGMENT_BYTES,
            batch_bytes_max: BATCH_BYTES_MAX,
            scrub_bytes_per_second: u64::MAX,
            compact_bytes: COMPACT_BYTES,
        };
        (self.writes, self.digests) = (0, Digests::default());
        let mut outbox = WeakOutbox::default();
        match WeakNode::start(config, &mut self.disk, now, &mut outbox) {
            Ok(mut node) => {
                node.flush(now, &mut outbox);
                (self.node, self.failure) = (Some(node), None);
                self.execute(now, outbox, out);
            }
            Err(error) => self.failure = Some(error.to_string()),
        }
    }

    fn is_up(&self) -> bool {
        self.node.is_some()
    }

    fn deadline(&self) -> Option<Time> {
        self.node.as_ref()?.deadline()
    }

    fn step(&mut self, now: Time, input: InputOf<Self>, out: &mut OutboxOf<Self>) {
        let input = match input {
            MachineInput::Message { from, message } => {
                self.digests.on_message(now, from, &message);
                Input::Message { from, message }
            }
            MachineInput::LinkUp { peer, session } => Input::LinkUp { peer, session },
            MachineInput::LinkDown { peer } => Input::LinkDown { peer },
            MachineInput::Request(request) => Input::Request(request),
            // The flush in `run_step` is all that a timeout requires.
            MachineInput::Timeout => return self.run_step(now, out, |_, _| {}),
        };
        self.run_step(now, out, |node, outbox| node.step(now, input, outbox));
    }

    /// Reports the result of the append to the replica. Returns false if the sync failed, so that the member
    /// stops.
    fn synced(&mut self, _: u32, now: Time, out: &mut OutboxOf<Self>) -> bool {
        let Some(append) = self.pending.take() else { return true };
        let is_failing = self.disk.faults_mut().fail;
        let (ticket, result) = append.sync(&mut self.disk);
        self.has_synced |= result.is_ok();
        let has_failed = is_failing && result.is_err();
        let reply = DiskReply::Appended { ticket, result };
        self.run_step(now, out, |node, outbox| node.on_disk(now, reply, outbox));
        !has_failed
    }

    fn unsynced(&self) -> Option<u32> {
        self.pending.is_some().then_some(self.writes)
    }

    /// The replica itself detects a full disk.
    fn waits_for_room(&self) -> bool {
        false
    }

    fn crash(&mut self, rng: &mut Rng) -> (u32, u32) {
        (self.node, self.pending) = (None, None);
        let report = self.disk.crash(rng);
        (report.kept, report.lost + report.torn)
    }

    fn inject_disk_fault(
        &mut self,
        fault: DiskAction,
        _: Time,
        rng: &mut Rng,
        _: &mut OutboxOf<Self>,
    ) -> bool {
        match fault {
            DiskAction::Rot => self.disk.rot(rng).is_some(),
            DiskAction::Wipe => {
                self.disk.wipe();
                self.has_synced
            }
            DiskAction::Cut => {
                self.disk.cut(rng);
                self.is_cut = true;
                true
            }
            DiskAction::Truncate => {
                self.disk.truncate(rng);
                self.is_cut = true;
                true
            }
            // Only a whole server detects restored copies; a single keyspace does not.
            DiskAction::Copy | DiskAction::Restore => false,
            flag => self.disk.faults_mut().set(flag),
        }
    }

    fn steps(&self) -> u64 {
        self.steps
    }
}
