//! A host whose disk is in memory. It runs one process under the durability rule.
//!
//! The simulator and the protocols' own tests run bare processes on it. The caller is the network and the
//! clock. It also decides when the disk syncs and when the process crashes.

use crate::contract::{Effects, Input, Process, Recovery, Release};
use crate::fingerprint::Fingerprint;
use crate::release::{Held, Local};
use crate::types::{NodeId, Time};
use crate::wire::Wire;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::hash::Hash;

/// A message that leaves a process: its receiver, the message, and true if it did not wait for the records of
/// its own step.
pub type Outgoing<M> = (NodeId, M, bool);

/// Kind of start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// First start of an initial member.
    First,
    /// First start of a member that joins an existing cluster.
    Join,
    /// Restart from the records on the disk.
    Restart,
}

/// Records that are written together, or not at all.
#[derive(Clone, Debug)]
struct Write<R> {
    records: Vec<R>,
    /// True if the records replace all earlier ones.
    is_checkpoint: bool,
}

/// A process, its disk, and the effects that wait for the disk.
#[derive(Clone, Debug)]
pub struct MemoryHost<P: Process> {
    id: NodeId,
    process: Option<P>,
    /// Durable records; `None` is an unreadable one.
    pub disk: Vec<Option<P::Record>>,
    /// Requests of the process that the caller has not answered, oldest first.
    pub asks: VecDeque<P::Ask>,
    /// Unsynced writes, oldest first. Each holds the records of one step.
    unsynced: VecDeque<Write<P::Record>>,
    /// Number of writes in this incarnation.
    written: u64,
    /// Number of writes in this incarnation that are synced.
    synced: u64,
    held: Held<P::Message, P::Event>,
    /// Events and messages to itself that the caller has not taken yet.
    released: VecDeque<Local<P::Message, P::Event>>,
    effects: Effects<P>,
    steps: u64,
}

impl<P: Process> MemoryHost<P> {
    /// Creates a machine with a blank disk, without starting its process.
    pub fn new(id: NodeId) -> MemoryHost<P> {
        MemoryHost {
            id,
            process: None,
            disk: Vec::new(),
            asks: VecDeque::new(),
            unsynced: VecDeque::new(),
            written: 0,
            synced: 0,
            held: Held::default(),
            released: VecDeque::new(),
            effects: Effects::new(),
            steps: 0,
        }
    }

    /// The process, if it runs.
    pub fn process(&self) -> Option<&P> {
        self.process.as_ref()
    }

    /// Number of steps in all incarnations.
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// Number of writes in this incarnation.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Number of writes in this incarnation that are synced.
    pub fn synced(&self) -> u64 {
        self.synced
    }

    /// Number of writes that are not synced.
    pub fn unsynced(&self) -> usize {
        self.unsynced.len()
    }

    /// Records of the newest unsynced write.
    pub fn last_write(&self) -> &[P::Record] {
        self.unsynced.back().map_or(&[], |write| &write.records)
    }

    /// True if synced records are unreadable.
    pub fn is_damaged(&self) -> bool {
        self.disk.iter().any(Option::is_none)
    }

    /// Starts the process. A disk with unreadable records always counts as damaged. Returns true if the
    /// process has written records.
    pub fn start(
        &mut self,
        start: Start,
        config: P::Config,
        base: P::Base,
        now: Time,
        out: &mut Vec<Outgoing<P::Message>>,
    ) -> bool {
        (self.written, self.synced, self.held) = (0, 0, Held::default());
        let is_damaged = self.is_damaged();
        let mut records = self.disk.iter().cloned();
        let mut readable = self.disk.iter().flatten().cloned();
        let from = match start {
            _ if is_damaged => Recovery::Damaged { records: &mut records },
            Start::First => Recovery::First,
            Start::Join => Recovery::Join,
            Start::Restart => Recovery::Resume { records: &mut readable },
        };
        self.process = Some(P::recover(config, from, base, now, &mut self.effects));
        self.absorb(out)
    }

    /// Runs one step, if the process runs. Returns true if it has written records.
    pub fn step(&mut self, now: Time, input: Input<P>, out: &mut Vec<Outgoing<P::Message>>) -> bool {
        let Some(process) = &mut self.process else { return false };
        process.step(now, input, &mut self.effects);
        self.steps += 1;
        self.absorb(out)
    }

    /// Applies the effects of the last step, and releases those that need not wait.
    fn absorb(&mut self, out: &mut Vec<Outgoing<P::Message>>) -> bool {
        let has_written = !self.effects.records.is_empty();
        if has_written {
            let records = core::mem::take(&mut self.effects.records);
            self.write(records, false);
        }
        let written = self.written;
        let synced = self.synced;
        for send in self.effects.sends.drain(..) {
            if send.to == self.id {
                self.released.extend(self.held.give_back(send.message, written, synced).map(Local::Return));
            } else {
                let is_early = send.release != Release::Held;
                let free = self.held.send(send.to, send.message, send.release, written, synced);
                out.extend(free.map(|message| (send.to, message, is_early)));
            }
        }
        for emit in self.effects.events.drain(..) {
            self.released.extend(self.held.emit(emit.event, emit.release, written, synced).map(Local::Event));
        }
        self.asks.extend(self.effects.asks.drain(..));
        has_written
    }

    /// Returns the next released event or message of the process to itself. The caller passes such a message
    /// to [`MemoryHost::step`].
    pub fn next_local(&mut self) -> Option<Local<P::Message, P::Event>> {
        self.released.pop_front().or_else(|| self.held.next_local(self.synced))
    }

    /// Writes records that replace all earlier ones, see [`Checkpoint`](crate::Checkpoint).
    pub fn checkpoint(&mut self, records: Vec<P::Record>) {
        self.write(records, true);
    }

    fn write(&mut self, records: Vec<P::Record>, is_checkpoint: bool) {
        self.written += 1;
        self.unsynced.push_back(Write { records, is_checkpoint });
    }

    /// Makes the oldest unsynced write durable. Returns the position of its first record on the disk.
    ///
    /// Nothing is released yet: a crash may follow, after which nobody knows of the sync.
    pub fn sync(&mut self) -> Option<usize> {
        let write = self.unsynced.pop_front()?;
        self.synced += 1;
        if write.is_checkpoint {
            self.disk.clear();
        }
        let first = self.disk.len();
        self.disk.extend(write.records.into_iter().map(Some));
        Some(first)
    }

    /// Releases the messages to peers that waited for the syncs so far.
    pub fn release(&mut self, out: &mut Vec<Outgoing<P::Message>>) {
        self.held.release_sends(self.synced, |to, message| out.push((to, message, false)));
    }

    /// Stops the process at once. Unsynced records and all waiting effects are lost.
    pub fn crash(&mut self) {
        self.process = None;
        self.effects.clear();
        self.held = Held::default();
        self.released.clear();
        self.asks.clear();
        self.unsynced.clear();
    }

    /// Adds the state of the process, the unsynced writes and the waiting effects to `digest`, but not the
    /// disk.
    pub fn fingerprint(&self, now: Time, digest: &mut Fingerprint) {
        self.process.is_some().hash(digest);
        if let Some(process) = &self.process {
            process.fingerprint(now, digest);
        }
        self.unsynced.len().hash(digest);
        for write in &self.unsynced {
            (write.is_checkpoint, write.records.len()).hash(digest);
            write.records.iter().for_each(|record| record.to_bytes().hash(digest));
        }
        self.held.fingerprint(self.synced, digest);
    }
}
