//! Runs a causal or eventual replica like the server does: on a [`WeakNode`] with a simulated disk.
//!
//! The server's own code handles frames, group commit, recovery from torn or corrupted logs, compaction, and
//! full or failing disks. Only the disk and the clock are simulated.

use super::member::{Home, Start, config};
use crate::engine::machine::{InputOf, Write};
use crate::engine::{Machine, MachineInput, OutboxOf};
use crate::script::DiskAction;
use crate::worlds::cluster::disk::{SimDisk, UnsyncedAppend};
use crate::worlds::cluster::member::{decoded, frames_in};
use bytes::Bytes;
use synod_keyspaces::weak::{Blank, WeakNode, WeakNodeConfig, WeakOutbox};
use synod_protocols::weak::{Event, Message, Record, Request, WeakReplica};
use synod_protocols::{Describe, Input, Rng, Time, Wire};
use synod_replica::frame::{FrameKind, restated_record};
use synod_replica::{Disk, DiskCommand, DiskReply};

/// Size of a segment in bytes. It is small, so that a run creates many segments and notices a full disk.
const SEGMENT_BYTES: u64 = 1024;
/// Log size at which compaction starts, in bytes.
const COMPACT_BYTES: u64 = 4 * SEGMENT_BYTES;
const BATCH_BYTES_MAX: usize = 64 << 10;

/// A replica with its node and disk.
pub(super) struct Hosted<P: WeakReplica> {
    start: Start,
    joins: bool,
    node: Option<WeakNode<P>>,
    disk: SimDisk,
    /// The append that waits for its sync, and the result of its write.
    pending: Option<UnsyncedAppend>,
    /// True after the first sync. An empty disk then means lost data.
    has_lived: bool,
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
            FrameKind::Restated => restated_record(body).expect("a node writes whole frames"),
            _ => continue,
        };
        all.extend(decoded(records, Record::decode).map(|record| (record.name(), record.detail())));
    }
    all
}

impl<P: WeakReplica + 'static> Home for Hosted<P> {
    type Process = P;

    fn new(start: Start, joins: bool) -> Hosted<P> {
        Hosted {
            start,
            joins,
            node: None,
            disk: SimDisk::new(),
            pending: None,
            has_lived: false,
            is_cut: false,
            failure: None,
            writes: 0,
            steps: 0,
        }
    }

    fn process(&self) -> Option<&P> {
        self.node.as_ref().map(WeakNode::process)
    }

    fn set_clock(&mut self, wall_at_zero: u64) {
        self.start.wall_at_zero = wall_at_zero;
    }

    /// A damaged log stays damaged, because the node no longer writes to it.
    fn is_damaged(&self) -> bool {
        self.node.as_ref().is_some_and(|node| node.damage().is_some())
    }

    fn is_cut(&self) -> bool {
        self.is_cut
    }

    fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }
}

impl<P: WeakReplica> Hosted<P> {
    /// Runs a step of the node. The node itself holds back what must wait for a sync, so all its output may
    /// leave at once.
    fn with(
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
        self.take(now, outbox, out);
    }

    fn take(&mut self, now: Time, outbox: WeakOutbox, out: &mut OutboxOf<Self>) {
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
                    self.with(now, out, |node, outbox| node.on_disk(now, reply, outbox));
                }
            }
        }
    }
}

impl<P: WeakReplica> Machine for Hosted<P> {
    type Message = Message;
    type Request = Request;
    type Event = Event;

    fn start(&mut self, incarnation: u32, now: Time, out: &mut OutboxOf<Self>) {
        let config = WeakNodeConfig {
            replica: config(&Start { incarnation: incarnation.into(), ..self.start.clone() }),
            blank: match self.joins {
                _ if self.has_lived => Blank::Lost,
                true => Blank::Joins,
                false => Blank::Founds,
            },
            salt: incarnation.into(),
            segment_bytes: SEGMENT_BYTES,
            batch_bytes_max: BATCH_BYTES_MAX,
            compact_bytes: COMPACT_BYTES,
        };
        self.writes = 0;
        let mut outbox = WeakOutbox::default();
        match WeakNode::start(config, &mut self.disk, now, &mut outbox) {
            Ok(mut node) => {
                node.flush(now, &mut outbox);
                (self.node, self.failure) = (Some(node), None);
                self.take(now, outbox, out);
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
            MachineInput::Message { from, message } => Input::Message { from, message },
            MachineInput::LinkUp { peer, session } => Input::LinkUp { peer, session },
            MachineInput::LinkDown { peer } => Input::LinkDown { peer },
            MachineInput::Request(request) => Input::Request(request),
            // The flush in `with` is all that a timeout requires.
            MachineInput::Timeout => return self.with(now, out, |_, _| {}),
        };
        self.with(now, out, |node, outbox| node.step(now, input, outbox));
    }

    /// Reports the result of the append to the node. Returns false if the sync failed, so that the member
    /// stops.
    fn synced(&mut self, _: u32, now: Time, out: &mut OutboxOf<Self>) -> bool {
        let Some(append) = self.pending.take() else { return true };
        let is_failing = self.disk.faults_mut().fail;
        let (ticket, result) = append.sync(&mut self.disk);
        self.has_lived |= result.is_ok();
        let has_failed = is_failing && result.is_err();
        let reply = DiskReply::Appended { ticket, result };
        self.with(now, out, |node, outbox| node.on_disk(now, reply, outbox));
        !has_failed
    }

    fn unsynced(&self) -> Option<u32> {
        self.pending.is_some().then_some(self.writes)
    }

    /// The node itself detects a full disk.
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
                self.has_lived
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
