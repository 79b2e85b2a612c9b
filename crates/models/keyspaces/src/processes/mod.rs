//! Processes on the replicated log: transaction coordinator, participants of keyspaces, saga orchestrator.
//!
//! [`ProcessHost`] runs them on one member. It performs no I/O: the embedding program passes events in as
//! [`Input`] and carries out the effects in [`Outbox`]. The server and the simulator both do this.
//!
//! # The idea
//!
//! A [`Process`] does not know where its records are stored. It only relies on the durability rule. So a log
//! that a quorum of members stores can replace the disk. The member that leads the log runs the process. The
//! records of a step are proposed as one log entry, and the messages and events of the step wait until that
//! entry is applied. When another member becomes the leader, it recovers the process from the records in the
//! log, as after a restart.
//!
//! # Why it is safe
//!
//! To the process, a change of the leader is a crash and a recovery, which it must survive anyway. The
//! difference is that the old leader may still be running the process. Therefore:
//!
//! - Every incarnation of a process begins with its own entry, [`Entry::Begin`].
//!   The index of that entry is its number, and its records carry this number.
//! - All members ignore records of any incarnation except the latest
//!   ([`Journal`](crate::Journal)). They make the same decision, because all see the entries in the
//!   same order. So the records of a replaced leader never count, and effects that wait for them are never
//!   released.
//! - The entries of an incarnation are numbered, and none counts after a missing one. Otherwise a log that
//!   fills a gap with a no-op and keeps the later proposals could lose a record from the middle.
//!
//! So the log only has to provide an order, which every replicated log does.
//!
//! Messages that a replaced leader sent earlier may arrive late, as in any network. A process must detect
//! them itself, for example with the epochs of [`synod_protocols::commit`].
//!
//! # Start of a process
//!
//! The applied state says which processes must run without a request
//! ([`Keyspaces::must_run`](crate::Keyspaces::must_run)). Others start with their first
//! input, which is held until the process is running.
//!
//! # Values of a keyspace
//!
//! The entry with a participant's commit also contains the new values, so every member has them. The leader's
//! participant keeps no values between steps. Before a step, it gets those that the work reads: from its own
//! entries that are not applied yet, or else from the state.
//!
//! # Sagas
//!
//! The state stores the orchestrator's records under their sagas. A new incarnation loads the unfinished
//! sagas in small parts, so that the leader keeps serving its log meanwhile.
//!
//! # Compaction
//!
//! From time to time a process writes a checkpoint: a few records that replace all earlier ones
//! ([`Checkpoint`]). It includes the earlier entries of the same incarnation, even unapplied ones: they come
//! before it in the log, or it does not count.
//!
//! # Source
//!
//! Gray and Lamport, *Consensus on Transaction Commit*, 2006, section 5, discuss a coordinator with
//! replicated state. Paxos Commit saves a message delay by replicating each vote instead.
//!
//! # Limitations
//!
//! A process that sends requests to its host cannot run on the log. Members do not forward messages to the
//! leader: senders know the addresses of all members and try each.

mod clients;
mod coordinator;
mod detach;
mod hosted;
mod instance;
mod interface;
mod orchestrator;
mod participants;
mod renumber;
#[cfg(test)]
mod tests;

pub use detach::{COORDINATOR_MIN, OfflineError, Unfinished, coordinator_of, detach};
pub use instance::{CHECKPOINT_BYTES_MAX, CHECKPOINT_RECORDS};
pub use interface::{
    Failure, HostConfig, Input, Notice, Outbox, Outcome, ProcessMessage, Proposal, ProposalId, Reply,
};
pub use renumber::{beyond_lost_history, renumber};

use crate::state::{Entry, KeyspaceId, Keyspaces, MustRun, ProcessId, Step, Verdict};
use clients::Clients;
use hosted::{Hosted, Wanted};
use litemap::LiteMap;
use orchestrator::SagaClients;
use std::collections::VecDeque;
use std::time::Duration;
use synod_protocols::commit::{Changes, Coordinator, Decision, Keyspace, Message, Participant, Request};
use synod_protocols::log::Index;
use synod_protocols::saga::{Orchestrator, SagaId};
#[cfg(doc)]
use synod_protocols::{Checkpoint, Process};
use synod_protocols::{Input as ProcessInput, NodeId, Time};
use synod_replica::ClientError;

/// Id of the orchestrator in messages. It is not visible outside of this member.
const ORCHESTRATOR: NodeId = NodeId(u64::MAX);
/// Time after which the outcome of an [`Input::Forget`] is unknown.
const FORGET_TIMEOUT: Duration = Duration::from_secs(5);

/// The processes on the log, as run by one member. See [the module](self).
#[derive(Debug)]
pub struct ProcessHost {
    config: HostConfig,
    leads: bool,
    coordinator: Hosted<Coordinator>,
    orchestrator: Hosted<Orchestrator>,
    /// Keyspaces used in transactions while this member has been the leader.
    keyspaces: LiteMap<KeyspaceId, Hosted<Participant<Keyspace>>>,
    /// For each of them, the changes of values in each proposed entry that is not applied yet, oldest first.
    unapplied: LiteMap<KeyspaceId, VecDeque<Changes>>,
    clients: Clients,
    saga_clients: SagaClients,
    /// While the orchestrator is loading: the unfinished sagas below this id are still missing.
    unloaded: SagaId,
    /// Messages that are not delivered yet.
    messages: VecDeque<ProcessMessage>,
    /// Number of proposals so far.
    proposals: u64,
}

impl ProcessHost {
    /// Creates the host of a member that is not the leader.
    pub fn new(config: HostConfig) -> ProcessHost {
        ProcessHost {
            leads: false,
            coordinator: Hosted::new(config.coordinator.id, ProcessId::Coordinator),
            orchestrator: Hosted::new(ORCHESTRATOR, ProcessId::Orchestrator),
            keyspaces: LiteMap::new(),
            unapplied: LiteMap::new(),
            clients: Clients::default(),
            saga_clients: SagaClients::default(),
            unloaded: SagaId(0),
            messages: VecDeque::new(),
            proposals: 0,
            config,
        }
    }

    /// Handles one input. `state` is the member's applied state. `now` must not decrease.
    pub fn step(&mut self, now: Time, input: Input, state: &Keyspaces, out: &mut Outbox) {
        match input {
            Input::Role { leads } => self.on_role(leads, out),
            _ if !self.leads => refuse(input, out),
            Input::Proposed { proposal, outcome } => self.on_proposed(now, proposal, outcome, state, out),
            Input::Message(message) => self.messages.push_back(message),
            Input::Run { ticket, branches, timeout } => {
                self.run(now, ticket, Request::Run { ticket, branches }, timeout, out);
            }
            Input::RunInTwoPhases { ticket, branches, timeout, receipt } => {
                self.run(now, ticket, Request::RunInTwoPhases { ticket, branches, receipt }, timeout, out);
            }
            Input::Forget { ticket, txn, participant } => {
                self.run(now, ticket, Request::Forget { ticket, txn, participant }, FORGET_TIMEOUT, out);
            }
            Input::GiveUp { ticket } => self.clients.give_up(ticket),
            Input::Resolve { space, request } => {
                self.participate(now, space, ProcessInput::Request(request), state, out);
            }
            Input::Saga(request) => self.on_saga(now, request, out),
            Input::Settle { start, is_decided } => self.on_settle(now, &start, is_decided, state, out),
            Input::Served { from, message } => {
                // An answer to an earlier incarnation is still valid.
                if self.orchestrator.running().is_some() {
                    self.orchestrate(now, ProcessInput::Message { from, message }, out);
                }
            }
            Input::Timeout => {
                self.want_what_must_run(now, state.must_run(), out);
                self.maybe_load_sagas(now, state, out);
                self.on_timeout(now, state, out);
            }
        }
        self.deliver(now, state, out);
        self.begin_wanted(now, out);
    }

    /// Time at which the host needs [`Input::Timeout`], if any. It also needs one after every change of the
    /// processes that must run.
    pub fn deadline(&self) -> Option<Time> {
        let keyspaces = self.keyspaces.values().filter_map(Hosted::next_at);
        let others = [self.coordinator.next_at(), self.orchestrator.next_at(), self.clients.deadline()];
        let loading = self.orchestrator().is_some_and(Orchestrator::is_loading).then_some(Time::ZERO);
        keyspaces.chain(others.into_iter().flatten()).chain(loading).min()
    }
}

/// Access for programs, tests and people.
impl ProcessHost {
    /// True if this member is the leader.
    pub fn leads(&self) -> bool {
        self.leads
    }

    /// Id of the coordinator in messages.
    pub fn coordinator_id(&self) -> NodeId {
        self.config.coordinator.id
    }

    /// The coordinator, if it is running.
    pub fn coordinator(&self) -> Option<&Coordinator> {
        self.coordinator.running()
    }

    /// The orchestrator, if it is running.
    pub fn orchestrator(&self) -> Option<&Orchestrator> {
        self.orchestrator.running()
    }

    /// The incarnation of the orchestrator, if it is running.
    pub(crate) fn orchestrator_incarnation(&self) -> Option<Index> {
        self.orchestrator.incarnation()
    }

    /// The participants that are running.
    pub fn participants(&self) -> impl Iterator<Item = (KeyspaceId, &Participant<Keyspace>)> {
        self.keyspaces.iter().filter_map(|(space, hosted)| Some((*space, hosted.running()?)))
    }

    /// True if all processes that must run are running. Before that, some open transactions are unknown.
    pub fn is_complete(&self, must_run: &MustRun) -> bool {
        must_run.keys().all(|process| match process {
            ProcessId::Keyspace(space) => {
                self.keyspaces.get(space).is_some_and(|hosted| hosted.running().is_some())
            }
            ProcessId::Coordinator => self.coordinator().is_some(),
            ProcessId::Orchestrator => self.orchestrator().is_some(),
        })
    }
}

/// Answers the clients of a member that is not the leader. Senders of messages retry with the leader.
fn refuse(input: Input, out: &mut Outbox) {
    match input {
        Input::Run { ticket, .. } | Input::RunInTwoPhases { ticket, .. } | Input::Forget { ticket, .. } => {
            out.fail(ticket, Failure::NotLeader);
        }
        Input::Saga(request) => {
            request.ticket().into_iter().for_each(|ticket| out.fail(ticket, Failure::NotLeader))
        }
        _ => {}
    }
}

/// Incarnations of the processes.
impl ProcessHost {
    fn on_role(&mut self, leads: bool, out: &mut Outbox) {
        if self.leads && !leads {
            self.coordinator.forget();
            self.orchestrator.forget();
            self.keyspaces.clear();
            self.unapplied.clear();
            self.messages.clear();
            self.clients.end(out);
            self.saga_clients.end(out);
        }
        self.leads = leads;
    }

    /// Starts the processes that must run according to the log. It is not enough to do this after an
    /// election: a new leader may not have applied its whole log yet, and entries of an earlier leader's
    /// processes may still follow.
    fn want_what_must_run(&mut self, now: Time, must_run: &MustRun, out: &mut Outbox) {
        for (process, incarnation) in must_run {
            match process {
                ProcessId::Keyspace(space) => {
                    self.keyspace(*space).want(now, *incarnation);
                }
                ProcessId::Coordinator => {
                    if self.coordinator.want(now, *incarnation) == Wanted::Anew {
                        self.clients.on_incarnation_end(out);
                    }
                }
                ProcessId::Orchestrator => {
                    if self.orchestrator.want(now, *incarnation) == Wanted::Anew {
                        self.saga_clients.on_incarnation_end(out);
                    }
                }
            }
        }
    }

    /// Proposes a new incarnation for each process that needs one.
    fn begin_wanted(&mut self, now: Time, out: &mut Outbox) {
        if !self.leads {
            return;
        }
        let member = self.config.member;
        let begin = |process, number| {
            let id = ProposalId { process, incarnation: None, number };
            Proposal { id, step: Step::new(process, Entry::Begin { member, nonce: number }) }
        };
        let numbers = &mut self.proposals;
        out.proposals.extend(self.coordinator.maybe_begin(now, numbers, begin));
        out.proposals.extend(self.orchestrator.maybe_begin(now, numbers, begin));
        for (_, hosted) in &mut self.keyspaces {
            out.proposals.extend(hosted.maybe_begin(now, numbers, begin));
        }
    }

    /// Proposes an entry of a running process.
    fn propose(&mut self, incarnation: Option<Index>, step: Step, out: &mut Outbox) {
        self.proposals += 1;
        let id = ProposalId { process: step.process, incarnation, number: self.proposals };
        out.proposals.push(Proposal { id, step });
    }

    fn on_proposed(
        &mut self,
        now: Time,
        proposal: ProposalId,
        outcome: Result<(Index, Verdict), ClientError>,
        state: &Keyspaces,
        out: &mut Outbox,
    ) {
        match proposal.process {
            ProcessId::Coordinator => {
                let completion = self.coordinator.on_proposed(now, proposal, outcome, state, out);
                self.on_coordinator_completion(now, completion, out);
            }
            ProcessId::Orchestrator => {
                let completion = self.orchestrator.on_proposed(now, proposal, outcome, state, out);
                self.on_orchestrator_completion(now, completion, state, out);
            }
            ProcessId::Keyspace(space) => {
                let Some(hosted) = self.keyspaces.get_mut(&space) else { return };
                let completion = hosted.on_proposed(now, proposal, outcome, state, out);
                self.on_keyspace_completion(now, space, completion, state, out);
            }
        }
    }
}

/// Sends a message to a process that is not on this log. An abort withdraws its unsent `Prepare` instead.
///
/// A keyspace here refuses a conflict at once, and the host tries again. Each attempt would otherwise take
/// locks at the other participants, which the winner of the conflict needs. If an earlier `Prepare` was sent,
/// its participant asks for the decision, as after a lost message.
fn send_external(sent: ProcessMessage, out: &mut Outbox) {
    if let Message::Decide { txn: aborted, decision: Decision::Abort, .. } = sent.message
        && let Some(at) = out.messages.iter().position(|unsent| {
            unsent.to == sent.to && matches!(unsent.message, Message::Prepare { txn, .. } if txn == aborted)
        })
    {
        out.messages.remove(at);
    } else {
        out.messages.push(sent);
    }
}

/// Timeouts and messages.
impl ProcessHost {
    fn on_timeout(&mut self, now: Time, state: &Keyspaces, out: &mut Outbox) {
        self.expire_clients(now, out);
        let is_due = |deadline: Option<Time>| deadline.is_some_and(|deadline| deadline <= now);
        if is_due(self.coordinator.deadline()) {
            self.coordinate(now, ProcessInput::Timeout, out);
        }
        if is_due(self.orchestrator.deadline()) {
            self.orchestrate(now, ProcessInput::Timeout, out);
        }
        let due = self.keyspaces.iter().filter(|(_, hosted)| is_due(hosted.deadline()));
        let due: Vec<KeyspaceId> = due.map(|(space, _)| *space).collect();
        due.into_iter().for_each(|space| self.participate(now, space, ProcessInput::Timeout, state, out));
    }

    /// Delivers all waiting messages. Processes on this log receive them at once, which may cause further
    /// ones.
    fn deliver(&mut self, now: Time, state: &Keyspaces, out: &mut Outbox) {
        while let Some(sent) = self.messages.pop_front() {
            let ProcessMessage { from, to, message } = sent;
            let txn = message.txn();
            let Some(message) = state.correct_presumed_abort(to, message) else {
                out.orphans.extend(txn.filter(|txn| state.is_new_orphan(*txn, to)).map(|txn| (txn, to)));
                continue;
            };
            let space = KeyspaceId(to.0);
            if to == self.coordinator.id {
                self.coordinate(now, ProcessInput::Message { from, message }, out);
            } else if state.registry().keyspace_on_log(space).is_some() {
                self.participate(now, space, ProcessInput::Message { from, message }, state, out);
            } else {
                send_external(ProcessMessage { from, to, message }, out);
            }
        }
    }
}
