//! A process on the log, as run by the leader: idle, beginning or running.

use super::instance::{Instance, Output};
use super::interface::{Notice, Outbox, Proposal, ProposalId};
use crate::state::{Keyspaces, ProcessId, Registry, Verdict};
use std::mem;
use std::time::Duration;
use synod_protocols::log::Index;
use synod_protocols::{Checkpoint, Input, NodeId, Process, Time, Wire};
use synod_replica::ClientError;

/// Maximum number of inputs held until a process is running. More are dropped like lost messages, and
/// repeated by their senders. Requests about sagas are never dropped: `waiting_max` limits them.
pub(super) const HELD_MAX: usize = 4096;
/// Pause before a new incarnation, after one has ended or could not begin.
const BACK_OFF: Duration = Duration::from_millis(100);
/// Pause before a new incarnation, after the state of the process could not be read. Each attempt is a log
/// entry.
const UNREADABLE_BACK_OFF: Duration = Duration::from_secs(10);

/// A process that this member can run.
#[derive(Debug)]
pub(super) struct Hosted<P: Process> {
    /// Id of the process in messages.
    pub(super) id: NodeId,
    /// Id of the process in the log.
    process: ProcessId,
    stage: Stage<P>,
    /// True if the process should run even without pending inputs.
    is_due: bool,
    /// Inputs held until the process is running.
    held: Vec<Input<P>>,
    /// True if the process's state could not be read. This was reported, and the process has not run since.
    is_unreadable: bool,
}

#[derive(Debug)]
enum Stage<P: Process> {
    Idle {
        not_before: Time,
    },
    /// A new incarnation was proposed under this number.
    Beginning {
        number: u64,
    },
    Running(Box<Instance<P>>),
}

/// Result of [`Hosted::want`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    /// The process keeps running, or is about to start.
    Still,
    /// The incarnation here was replaced by a newer one. A new one follows.
    Anew,
}

/// Meaning of a proposal's outcome for its process.
pub(super) enum Completion<P: Process> {
    /// An entry of the current incarnation counts.
    Accepted,
    /// A new incarnation begins, with these records.
    Begins(Index, Vec<P::Record>),
    /// The incarnation has ended, or could not begin.
    Ended(Result<(Index, Verdict), ClientError>),
    /// The proposal belongs to an earlier incarnation.
    Nothing,
}

impl<P: Checkpoint<Ask = (), Answer = ()>> Hosted<P> {
    pub(super) fn new(id: NodeId, process: ProcessId) -> Self {
        let stage = Stage::Idle { not_before: Time::ZERO };
        Hosted { id, process, stage, is_due: false, held: Vec::new(), is_unreadable: false }
    }

    /// Returns the process if it is running.
    pub(super) fn running(&self) -> Option<&P> {
        match &self.stage {
            Stage::Running(instance) => Some(instance.process()),
            Stage::Idle { .. } | Stage::Beginning { .. } => None,
        }
    }

    /// Returns the running instance.
    pub(super) fn instance(&mut self) -> Option<&mut Instance<P>> {
        match &mut self.stage {
            Stage::Running(instance) => Some(instance),
            Stage::Idle { .. } | Stage::Beginning { .. } => None,
        }
    }

    /// Returns the current incarnation, as the index of the log entry that began it.
    pub(super) fn incarnation(&self) -> Option<Index> {
        match &self.stage {
            Stage::Running(instance) => Some(instance.incarnation()),
            Stage::Idle { .. } | Stage::Beginning { .. } => None,
        }
    }

    /// Requires the process to run. `latest` is the current incarnation according to the log. If another one
    /// is running here, it was replaced by another member's: it ends, and a new one follows.
    pub(super) fn want(&mut self, now: Time, latest: Index) -> Wanted {
        if self.incarnation().is_some_and(|incarnation| incarnation != latest) {
            self.end_incarnation(now);
            return Wanted::Anew;
        }
        self.is_due |= self.running().is_none();
        Wanted::Still
    }

    /// Returns the time at which to propose a new incarnation. `None` if the process is running or not
    /// needed.
    fn begin_at(&self) -> Option<Time> {
        match self.stage {
            Stage::Idle { not_before } if self.is_due || !self.held.is_empty() => Some(not_before),
            _ => None,
        }
    }

    /// Returns the time of the process's next timeout.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.running().and_then(P::deadline)
    }

    /// Returns the time of the next timeout or of the next incarnation.
    pub(super) fn next_at(&self) -> Option<Time> {
        self.deadline().or(self.begin_at())
    }

    /// Proposes a new incarnation with `begin` if one is due. `numbers` counts proposals.
    pub(super) fn maybe_begin(
        &mut self,
        now: Time,
        numbers: &mut u64,
        begin: impl Fn(ProcessId, u64) -> Proposal,
    ) -> Option<Proposal> {
        self.begin_at().filter(|at| *at <= now)?;
        *numbers += 1;
        self.stage = Stage::Beginning { number: *numbers };
        Some(begin(self.process, *numbers))
    }

    /// Determines the meaning of a proposal's outcome. Ends the incarnation if it cannot continue.
    pub(super) fn on_proposed(
        &mut self,
        now: Time,
        proposal: ProposalId,
        outcome: Result<(Index, Verdict), ClientError>,
        state: &Keyspaces,
        out: &mut Outbox,
    ) -> Completion<P> {
        let is_current = match (proposal.incarnation, &self.stage) {
            (None, Stage::Beginning { number }) => *number == proposal.number,
            (incarnation, _) => incarnation.is_some() && self.incarnation() == incarnation,
        };
        if !is_current {
            return Completion::Nothing;
        }
        match outcome {
            Ok((_, Verdict::Accepted)) => return Completion::Accepted,
            Ok((index, Verdict::Began)) => {
                // Another member that believed it was the leader may have begun a newer incarnation.
                let is_latest = state.journal(self.process).is_ok_and(|journal| journal.incarnation == index);
                if is_latest {
                    return match self.read_records(state) {
                        Ok(records) => Completion::Begins(index, records),
                        Err(why) => {
                            self.on_unreadable(now, &why, state.registry(), out);
                            Completion::Ended(outcome)
                        }
                    };
                }
            }
            Ok((_, Verdict::Broken | Verdict::Stale)) | Err(_) => {}
        }
        self.end_incarnation(now);
        Completion::Ended(outcome)
    }

    /// Returns all records, or an error if one cannot be read. A process that recovers without some of its
    /// records could take back a decision.
    fn read_records(&self, state: &Keyspaces) -> Result<Vec<P::Record>, String> {
        let records = state.records(self.process).map_err(|error| error.to_string())?;
        let read = |record| {
            let record = P::Record::from_bytes(record);
            record.map_err(|error| format!("a record is damaged, or of a newer version: {error}"))
        };
        records.into_iter().map(read).collect()
    }

    /// Ends the incarnation, because the state of the process cannot be read. It is reported once, until the
    /// process is running.
    pub(super) fn on_unreadable(&mut self, now: Time, why: &str, registry: &Registry, out: &mut Outbox) {
        self.stage = Stage::Idle { not_before: now + UNREADABLE_BACK_OFF };
        self.is_due = true;
        if mem::replace(&mut self.is_unreadable, true) {
            return;
        }
        let name = match self.process {
            ProcessId::Coordinator => "the transaction coordinator".to_string(),
            ProcessId::Orchestrator => "the saga orchestrator".to_string(),
            ProcessId::Keyspace(space) => {
                let name = registry.keyspace_on_log(space).map_or("", |space| space.name.as_str());
                format!("the transaction participant of the keyspace `{name}`")
            }
        };
        out.notices.push(Notice::Unreadable(format!(
            "{name} cannot run on this member, because its state cannot be read ({why}): transfer the \
             leadership to another member"
        )));
    }

    /// Starts an incarnation from the records of all earlier ones. Also returns the held inputs, which
    /// the caller must pass to [`Hosted::step`] next.
    pub(super) fn begin(
        &mut self,
        now: Time,
        incarnation: Index,
        config: P::Config,
        records: Vec<P::Record>,
    ) -> (Output<P>, Vec<Input<P>>) {
        let mut output = Output::default();
        let instance = Instance::begin(self.id, incarnation, config, records, now, &mut output);
        self.stage = Stage::Running(Box::new(instance));
        (self.is_due, self.is_unreadable) = (false, false);
        (output, mem::take(&mut self.held))
    }

    /// Passes an input to the process, or holds it until the process is running.
    pub(super) fn step(&mut self, now: Time, input: Input<P>) -> Output<P> {
        let mut output = Output::default();
        match &mut self.stage {
            Stage::Running(instance) => instance.step(now, input, &mut output),
            Stage::Idle { .. } | Stage::Beginning { .. } => {
                let is_awaited =
                    matches!((self.process, &input), (ProcessId::Orchestrator, Input::Request(_)));
                if is_awaited || self.held.len() < HELD_MAX {
                    self.held.push(input);
                }
            }
        }
        output
    }

    /// Reports that the oldest proposed entry counts. Returns the effects that waited for it.
    pub(super) fn accepted(&mut self, now: Time) -> Output<P> {
        let mut output = Output::default();
        if let Stage::Running(instance) = &mut self.stage {
            instance.accepted(now, &mut output);
        }
        output
    }

    /// Ends the incarnation, or its attempt to begin. To the process this is a crash, and a new incarnation
    /// follows.
    pub(super) fn end_incarnation(&mut self, now: Time) {
        self.stage = Stage::Idle { not_before: now + BACK_OFF };
        self.is_due = true;
    }

    /// Drops the process and all held inputs, because this member is not the leader.
    pub(super) fn forget(&mut self) {
        *self = Hosted::new(self.id, self.process);
    }
}
