//! A running process instance, with the effects that wait for log entries.

use crate::state::Entry;
use synod_protocols::log::Index;
use synod_protocols::release::{Held, Local};
use synod_protocols::{Checkpoint, Effects, Input, NodeId, Process, Recovery, Time, Wire};

/// Minimum number of records between checkpoints. There are also at least four times as many as the last
/// checkpoint had, so that checkpoints cost only a part of what they replace.
pub const CHECKPOINT_RECORDS: usize = 64;

/// Maximum size of a checkpoint in bytes, since it is one log entry. A larger one is postponed.
pub const CHECKPOINT_BYTES_MAX: usize = 1 << 20;

/// A process instance: one incarnation of a process, running on this member.
#[derive(Debug)]
pub(super) struct Instance<P: Process> {
    /// Id of the process. Messages that it sends to this id return to it.
    id: NodeId,
    incarnation: Index,
    process: P,
    /// Number of entries that were proposed.
    proposed: u64,
    /// Number of proposed entries that count.
    accepted: u64,
    /// Effects that wait for entries, as they would wait for a disk.
    held: Held<P::Message, P::Event>,
    /// Number of records since the last checkpoint.
    since_checkpoint: usize,
    /// Number of records in that checkpoint.
    in_checkpoint: usize,
}

/// Output of a process instance.
#[derive(Debug)]
pub(super) struct Output<P: Process> {
    /// Entries to propose to the log, in order. Each is answered by [`Instance::accepted`] when it counts.
    /// Otherwise the incarnation is over.
    pub(super) entries: Vec<Entry>,
    /// Messages to send now, in order.
    pub(super) sends: Vec<(NodeId, P::Message)>,
    /// Events for the host, in order.
    pub(super) events: Vec<P::Event>,
}

impl<P: Process> Default for Output<P> {
    fn default() -> Self {
        Output { entries: Vec::new(), sends: Vec::new(), events: Vec::new() }
    }
}

impl<P: Checkpoint<Ask = (), Answer = ()>> Instance<P> {
    /// Starts an incarnation from the records of all earlier ones.
    pub(super) fn begin(
        id: NodeId,
        incarnation: Index,
        config: P::Config,
        records: Vec<P::Record>,
        now: Time,
        output: &mut Output<P>,
    ) -> Self {
        let mut effects = Effects::new();
        let is_first = records.is_empty();
        let count = records.len();
        let mut records = records.into_iter();
        let from = match is_first {
            true => Recovery::First,
            false => Recovery::Resume { records: &mut records },
        };
        let process = P::recover(config, from, P::Base::default(), now, &mut effects);
        let mut instance = Instance {
            id,
            incarnation,
            process,
            proposed: 0,
            accepted: 0,
            held: Held::default(),
            since_checkpoint: count,
            in_checkpoint: 0,
        };
        instance.take(now, effects, output);
        instance
    }

    /// Number of the incarnation.
    pub(super) fn incarnation(&self) -> Index {
        self.incarnation
    }

    /// The process.
    pub(super) fn process(&self) -> &P {
        &self.process
    }

    /// Mutable access to the process, for hosts that take data from it. This must not change what its records
    /// describe.
    pub(super) fn process_mut(&mut self) -> &mut P {
        &mut self.process
    }

    /// Passes an input to the process.
    pub(super) fn step(&mut self, now: Time, input: Input<P>, output: &mut Output<P>) {
        let mut effects = Effects::new();
        self.process.step(now, input, &mut effects);
        self.take(now, effects, output);
    }

    /// Handles the application of the oldest proposed entry, which counts.
    pub(super) fn accepted(&mut self, now: Time, output: &mut Output<P>) {
        self.accepted += 1;
        assert!(self.accepted <= self.proposed, "an entry is proposed before it is applied");
        self.held.release_sends(self.accepted, |to, message| output.sends.push((to, message)));
        while let Some(local) = self.held.next_local(self.accepted) {
            match local {
                Local::Event(event) => output.events.push(event),
                Local::Return(message) => self.step(now, Input::Message { from: self.id, message }, output),
            }
        }
    }

    fn take(&mut self, now: Time, effects: Effects<P>, output: &mut Output<P>) {
        if !effects.records.is_empty() {
            self.since_checkpoint += effects.records.len();
            self.propose(effects.records, false, output);
        }
        // An early effect stays true if its sender crashes and loses its records. So it also stays true if
        // the sender is replaced.
        let proposed = self.proposed;
        let accepted = self.accepted;
        let mut returned = Vec::new();
        for send in effects.sends {
            if send.to == self.id {
                returned.extend(self.held.give_back(send.message, proposed, accepted));
            } else {
                let free = self.held.send(send.to, send.message, send.release, proposed, accepted);
                output.sends.extend(free.map(|message| (send.to, message)));
            }
        }
        for emit in effects.events {
            output.events.extend(self.held.emit(emit.event, emit.release, proposed, accepted));
        }
        let since = self.since_checkpoint;
        let last = self.in_checkpoint;
        if since >= CHECKPOINT_RECORDS.max(last.saturating_mul(4)) {
            let records = self.process.checkpoint();
            self.since_checkpoint = 0;
            self.in_checkpoint = records.len();
            if records.iter().map(|record| record.to_bytes().len()).sum::<usize>() <= CHECKPOINT_BYTES_MAX {
                self.propose(records, true, output);
            }
        }
        for message in returned {
            self.step(now, Input::Message { from: self.id, message }, output);
        }
    }

    fn propose(&mut self, records: Vec<P::Record>, replaces: bool, output: &mut Output<P>) {
        let records = records.iter().map(Wire::to_bytes).collect();
        output.entries.push(Entry::Records {
            incarnation: self.incarnation.0,
            sequence: self.proposed,
            replaces,
            records,
        });
        self.proposed += 1;
    }
}
