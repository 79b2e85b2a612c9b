//! A machine that runs one process on a disk of records, with disk faults.

use super::machine::{InputOf, Machine, MachineInput, OutboxOf, Write};
use crate::script::DiskAction;
use synod_protocols::memory_host::{MemoryHost, Start};
use synod_protocols::release::Local;
use synod_protocols::{Describe, Input, NodeId, Process, Rng, StorageFault, Time, Wire};

/// Maximum number of messages from a process to itself that are delivered within one step.
const OWN_STEPS_MAX: u32 = 10_000;

/// Active disk faults.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskFaults {
    full: bool,
    /// The next crash loses every unsynced write. Otherwise the seed decides how many survive.
    lose_unsynced: bool,
    fail: bool,
    /// Syncs report success but the records are not kept.
    lie: bool,
}

impl DiskFaults {
    /// Begins a fault, or ends all. Returns what the process must be told.
    pub(crate) fn inject(&mut self, fault: DiskAction) -> Option<StorageFault> {
        let was_full = self.full;
        match fault {
            DiskAction::Full => self.full = true,
            DiskAction::Clear => *self = DiskFaults::default(),
            DiskAction::LoseUnsynced => self.lose_unsynced = true,
            DiskAction::Fail => self.fail = true,
            DiskAction::Lie => self.lie = true,
            _ => {}
        }
        (self.full != was_full).then_some(if self.full { StorageFault::Full } else { StorageFault::Cleared })
    }

    /// True if syncs must wait for space.
    pub(crate) fn is_full(&self) -> bool {
        self.full
    }

    /// True if the current sync fails. The next one does not.
    pub(crate) fn fails_sync(&mut self) -> bool {
        std::mem::take(&mut self.fail)
    }

    /// Returns how many of the unsynced writes survive a crash.
    pub(crate) fn kept_by_crash(&mut self, unsynced: u64, rng: &mut Rng) -> u64 {
        let lose = std::mem::take(&mut self.lose_unsynced) || self.lie;
        if lose { 0 } else { rng.below(unsynced + 1) }
    }
}

/// Returns the configuration for an incarnation. Incarnations count from 1.
type Configure<'a, P> = Box<dyn Fn(u32) -> <P as Process>::Config + 'a>;

pub(crate) struct Host<'a, P: Process> {
    id: NodeId,
    configure: Configure<'a, P>,
    inner: MemoryHost<P>,
    faults: DiskFaults,
    copy: Option<Vec<Option<P::Record>>>,
}

impl<'a, P: Process<Base = ()>> Host<'a, P> {
    pub(crate) fn new(id: NodeId, configure: impl Fn(u32) -> P::Config + 'a) -> Host<'a, P> {
        let configure = Box::new(configure);
        let inner = MemoryHost::new(id);
        Host { id, configure, inner, faults: DiskFaults::default(), copy: None }
    }

    pub(crate) fn process(&self) -> Option<&P> {
        self.inner.process()
    }

    /// True if synced records are lost and the process can tell.
    pub(crate) fn is_damaged(&self) -> bool {
        self.inner.is_damaged()
    }

    fn input(&mut self, now: Time, input: Input<P>, out: &mut OutboxOf<Self>) {
        let has_written = self.inner.step(now, input, &mut out.sends);
        self.absorb(now, has_written, out);
    }

    /// Reports the write of the last step, and takes the released events. Messages from the process to itself
    /// are delivered here, which causes further steps.
    fn absorb(&mut self, now: Time, mut has_written: bool, out: &mut OutboxOf<Self>) {
        for own_steps in 0.. {
            if has_written {
                let records = self.inner.last_write();
                let described = records.iter().filter(|_| out.is_watched);
                out.writes.push(Write {
                    number: self.inner.written() as u32,
                    bytes: records.iter().map(|record| record.to_bytes().len() as u64).sum(),
                    records: described.map(|record| (record.name(), record.detail())).collect(),
                });
            }
            if let Some(ask) = self.inner.asks.pop_front() {
                out.broken = Some(format!("it asks its host for {ask:?}, which this host does not support"));
            }
            match self.inner.next_local() {
                None => return,
                Some(Local::Event(event)) => {
                    out.events.push(event);
                    has_written = false;
                }
                Some(Local::Return(message)) => {
                    if own_steps >= OWN_STEPS_MAX {
                        out.broken = Some(format!("it sent itself {OWN_STEPS_MAX} messages at one time"));
                        return;
                    }
                    let input = Input::Message { from: self.id, message };
                    has_written = self.inner.step(now, input, &mut out.sends);
                }
            }
        }
    }
}

impl<P: Process<Base = ()>> Machine for Host<'_, P> {
    type Message = P::Message;
    type Request = P::Request;
    type Event = P::Event;

    fn start(&mut self, incarnation: u32, now: Time, out: &mut OutboxOf<Self>) {
        let start = if incarnation == 1 { Start::First } else { Start::Restart };
        let has_written = self.inner.start(start, (self.configure)(incarnation), (), now, &mut out.sends);
        self.absorb(now, has_written, out);
    }

    fn is_up(&self) -> bool {
        self.inner.process().is_some()
    }

    fn deadline(&self) -> Option<Time> {
        self.inner.process()?.deadline()
    }

    fn step(&mut self, now: Time, input: InputOf<Self>, out: &mut OutboxOf<Self>) {
        let input = match input {
            MachineInput::Message { from, message } => Input::Message { from, message },
            MachineInput::LinkUp { peer, session } => Input::LinkUp { peer, session },
            MachineInput::LinkDown { peer } => Input::LinkDown { peer },
            MachineInput::Request(request) => Input::Request(request),
            MachineInput::Timeout => Input::Timeout,
        };
        self.input(now, input, out);
    }

    fn synced(&mut self, write: u32, now: Time, out: &mut OutboxOf<Self>) -> bool {
        if self.faults.fails_sync() {
            return false;
        }
        while self.inner.synced() < u64::from(write) {
            let first = self.inner.sync().expect("a write is synced once");
            if self.faults.lie {
                self.inner.disk.truncate(first);
            }
        }
        self.inner.release(&mut out.sends);
        self.absorb(now, false, out);
        true
    }

    fn unsynced(&self) -> Option<u32> {
        (self.inner.unsynced() > 0).then_some(self.inner.written() as u32)
    }

    fn waits_for_room(&self) -> bool {
        self.faults.is_full()
    }

    /// Keeps a prefix of the unsynced writes. The records of one step are kept or lost together.
    fn crash(&mut self, rng: &mut Rng) -> (u32, u32) {
        let count = self.inner.unsynced() as u64;
        let kept = self.faults.kept_by_crash(count, rng);
        for _ in 0..kept {
            self.inner.sync();
        }
        self.inner.crash();
        (kept as u32, (count - kept) as u32)
    }

    fn inject_disk_fault(
        &mut self,
        fault: DiskAction,
        now: Time,
        rng: &mut Rng,
        out: &mut OutboxOf<Self>,
    ) -> bool {
        match fault {
            // The engine handles stalls. A torn write needs no action: every crash already loses a random
            // part of the unsynced writes. A disk of records has no cache that outlives a process.
            DiskAction::Stall(_) | DiskAction::Tear | DiskAction::KeepUnsynced => {}
            DiskAction::Full | DiskAction::Clear => {
                let told = self.faults.inject(fault);
                return told.map(|told| self.input(now, Input::StorageFault(told), out)).is_some();
            }
            DiskAction::LoseUnsynced | DiskAction::Fail | DiskAction::Lie => _ = self.faults.inject(fault),
            DiskAction::State(_) | DiskAction::Low => return false,
            DiskAction::Rot => {
                // The remainder is taken in 64 bits, so that 32-bit machines damage the same record.
                let place = rng.next().checked_rem(self.inner.disk.len() as u64);
                return place.is_some_and(|place| self.inner.disk[place as usize].take().is_some());
            }
            // One unreadable record stays, so that recovery sees damage and not a first start.
            DiskAction::Wipe => {
                let is_blank = self.inner.disk.is_empty();
                self.inner.disk = if is_blank { Vec::new() } else { vec![None] };
            }
            DiskAction::Copy => self.copy = Some(self.inner.disk.clone()),
            DiskAction::Restore => {
                return self.copy.as_ref().map(|copy| self.inner.disk.clone_from(copy)).is_some();
            }
            // Loses up to a quarter of the records, from the end. Recovery notices only a truncation.
            DiskAction::Cut | DiskAction::Truncate => {
                let gone = rng.below(self.inner.disk.len() as u64 / 4 + 1) as usize;
                self.inner.disk.truncate(self.inner.disk.len() - gone);
                if fault == DiskAction::Truncate && gone > 0 {
                    self.inner.disk.push(None);
                }
            }
        }
        true
    }

    fn steps(&self) -> u64 {
        self.inner.steps()
    }
}
