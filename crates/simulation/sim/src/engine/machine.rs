//! The interface between a simulated machine and the engine: inputs and outbox.

use crate::script::DiskAction;
use synod_protocols::{Describe, LinkSession, NodeId, Rng, Time, Wire};

/// An input of a machine.
#[derive(Clone, Debug)]
pub(crate) enum MachineInput<M, R> {
    Message { from: NodeId, message: M },
    LinkUp { peer: NodeId, session: LinkSession },
    LinkDown { peer: NodeId },
    Request(R),
    Timeout,
}

/// One write to a disk, with the records of one step.
#[derive(Debug)]
pub(crate) struct Write {
    /// Number of the write, counted from 1 in each incarnation.
    pub(crate) number: u32,
    pub(crate) bytes: u64,
    /// Name and detail of each record. Empty unless a trace is recorded.
    pub(crate) records: Vec<(&'static str, String)>,
}

/// Effects of one step of a machine.
#[derive(Debug)]
pub(crate) struct Outbox<M, E> {
    /// True if writes should describe their records for the trace.
    pub(crate) is_watched: bool,
    /// Receiver, message, and true if the message was sent before the step's records were synced.
    pub(crate) sends: Vec<(NodeId, M, bool)>,
    pub(crate) events: Vec<E>,
    pub(crate) writes: Vec<Write>,
    /// Reason why the run must stop, if any.
    pub(crate) broken: Option<String>,
}

impl<M, E> Outbox<M, E> {
    pub(crate) fn new(is_watched: bool) -> Outbox<M, E> {
        Outbox { is_watched, sends: Vec::new(), events: Vec::new(), writes: Vec::new(), broken: None }
    }

    /// Adds the effects of a process inside this machine, after converting its messages and events.
    pub(crate) fn take<N, F>(
        &mut self,
        inner: Outbox<N, F>,
        message: impl Fn(N) -> M,
        event: impl Fn(F) -> E,
    ) {
        self.sends.extend(inner.sends.into_iter().map(|(to, sent, early)| (to, message(sent), early)));
        self.events.extend(inner.events.into_iter().map(event));
        self.writes.extend(inner.writes);
        self.broken = self.broken.take().or(inner.broken);
    }
}

pub(crate) type OutboxOf<M> = Outbox<<M as Machine>::Message, <M as Machine>::Event>;
pub(crate) type InputOf<M> = MachineInput<<M as Machine>::Message, <M as Machine>::Request>;

/// A machine with a process and a disk.
pub(crate) trait Machine {
    type Message: Clone + Wire + Describe;
    type Request;
    type Event;

    /// Starts the process from the disk. Incarnations count from 1.
    fn start(&mut self, incarnation: u32, now: Time, out: &mut OutboxOf<Self>);
    fn is_up(&self) -> bool;
    fn deadline(&self) -> Option<Time>;
    fn step(&mut self, now: Time, input: InputOf<Self>, out: &mut OutboxOf<Self>);
    /// Completes the sync of all writes up to number `write`. Returns false if the sync failed; its records
    /// may or may not be durable.
    fn synced(&mut self, write: u32, now: Time, out: &mut OutboxOf<Self>) -> bool;
    /// Returns the number of the last unsynced write.
    fn unsynced(&self) -> Option<u32>;
    /// True if syncs wait because the disk is full.
    fn waits_for_room(&self) -> bool;
    /// Stops the process at once. Returns how many unsynced writes survive and how many are lost.
    fn crash(&mut self, rng: &mut Rng) -> (u32, u32);
    /// Injects a disk fault. Returns false if the fault had nothing to act on.
    /// The caller first crashes the machine for faults that need it to be down.
    fn inject_disk_fault(
        &mut self,
        fault: DiskAction,
        now: Time,
        rng: &mut Rng,
        out: &mut OutboxOf<Self>,
    ) -> bool;
    /// Number of steps of its processes in all incarnations.
    fn steps(&self) -> u64;
}
