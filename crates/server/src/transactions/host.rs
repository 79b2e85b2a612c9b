//! The task that runs the member's [`ProcessHost`] and carries out its effects.

use super::adapters::Adapters;
use super::clients::{Client, Clients, Request};
use super::connections::Connections;
use super::inspector::ListingSender;
use super::plan::Planned;
use super::resolution::{ManualResolution, ManualResolutions};
use super::sagas::{self, SagaAsk, SagaError, SagaSeen, Sagas};
use crate::etcd::{Member, ProcessEvent};
use crate::participants::Damage;
use litemap::LiteMap;
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::Command;
use synod_keyspaces::processes::{
    HostConfig, Input, Notice, Outbox, ProcessHost, ProcessMessage, Proposal, coordinator_of,
};
use synod_protocols::commit::{self, Message, Timing};
use synod_protocols::saga::{self, SagaId};
use synod_protocols::{NodeId, Time};
use synod_replica::Request as Ask;
use synod_runtime::config::Settings;
use synod_runtime::os::clock;
use synod_runtime::task::spawn_local;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

/// Interval at which unanswered messages are repeated. Messages are lost only if an incarnation ends.
const RETRY: Duration = Duration::from_millis(300);
/// Time that the coordinator waits for votes beyond the client's timeout.
const VOTE_MARGIN: Duration = Duration::from_secs(5);

/// An event for the host.
pub(crate) enum Happened {
    /// An event of the member.
    Member(ProcessEvent),
    /// A client's request to run a transaction.
    Run(Request),
    /// A request to list transactions.
    Look(ListingSender),
    /// A manual resolution of a transaction in doubt.
    Resolve(ManualResolution),
    /// Heuristic damage was found: a database has ended a transaction differently than its coordinator
    /// decided.
    Damaged { participant: NodeId, damage: Damage },
    /// A client's request about a saga.
    Saga(SagaAsk, oneshot::Sender<Result<SagaId, SagaError>>),
    /// A request to list sagas.
    LookAtSagas(oneshot::Sender<Vec<SagaSeen>>),
    /// A service has answered a saga's step. `None` if the outcome is unknown.
    Served { from: NodeId, asked: sagas::StepCall, answer: Option<saga::Message> },
    /// A message from an external participant or another cluster.
    Message(ProcessMessage),
    /// Messages from another cluster, whose request waits for the answers.
    Arrived { from: NodeId, to: NodeId, messages: Vec<Message>, answers: UnboundedSender<Message> },
}

/// Sends events to the host.
#[derive(Clone)]
pub(crate) struct Mailbox(UnboundedSender<Happened>);

impl Mailbox {
    pub(crate) fn tell(&self, happened: Happened) {
        // Ignore send errors: the host has stopped, and has told its clients.
        let _ = self.0.send(happened);
    }
}

/// Starts the host and returns its mailbox.
pub(super) fn spawn(member: &Rc<Member>) -> Mailbox {
    let (tell, mut happened) = unbounded_channel();
    let mailbox = Mailbox(tell);
    let events = mailbox.clone();
    member.service_mut().begin_to_host(move |event| events.tell(Happened::Member(event)));
    let mut host = Host::new(Rc::clone(member), mailbox.clone());
    spawn_local(async move {
        loop {
            let now = clock::now();
            let wait = host.deadline().map_or(Duration::from_secs(3600), |deadline| deadline.since(now));
            tokio::select! {
                biased;
                next = happened.recv() => match next {
                    Some(Happened::Member(ProcessEvent::Stop)) | None => return host.stop(),
                    Some(next) => host.take(next),
                },
                () = sleep_until(Instant::now() + wait) => {}
            }
            while let Ok(next) = happened.try_recv() {
                if matches!(next, Happened::Member(ProcessEvent::Stop)) {
                    return host.stop();
                }
                host.take(next);
            }
            host.turn();
        }
    });
    mailbox
}

pub(super) struct Host {
    pub(super) member: Rc<Member>,
    /// The host's own mailbox.
    pub(super) mailbox: Mailbox,
    pub(super) processes: ProcessHost,
    pub(super) clients: Clients,
    pub(super) sagas: Sagas,
    pub(super) resolutions: ManualResolutions,
    /// Adapters for external databases.
    pub(super) adapters: Adapters,
    /// Connections to other clusters.
    pub(super) connections: Connections,
    /// Requests for lists and manual resolutions, deferred until all processes that must run are running.
    deferred: Vec<Happened>,
}

/// Returns the configuration of the coordinator.
fn coordinator(config: &Settings<crate::Config>) -> commit::Config {
    let wait = super::TIMEOUT_MAX + VOTE_MARGIN;
    let timing = Timing { retry: RETRY, vote: wait, open: wait };
    let mut coordinator =
        commit::Config { timing, ..commit::Config::new(coordinator_of(config.cluster_id())) };
    coordinator.limits.participants_max = super::PARTICIPANTS_MAX;
    coordinator.limits.work_bytes_max = usize::try_from(config.request_size_max).unwrap_or(usize::MAX);
    coordinator
}

impl Host {
    fn new(member: Rc<Member>, mailbox: Mailbox) -> Host {
        let config = HostConfig {
            member: member.id,
            coordinator: coordinator(&member.config),
            orchestrator: saga::Config::default(),
        };
        Host {
            member,
            mailbox,
            processes: ProcessHost::new(config),
            clients: Clients::default(),
            sagas: Sagas::default(),
            resolutions: ManualResolutions::default(),
            adapters: Adapters::default(),
            connections: Connections::default(),
            deferred: Vec::new(),
        }
    }

    fn deadline(&self) -> Option<Time> {
        if !self.processes.leads() {
            return None;
        }
        let outside = self.adapters.deadline(self.member.state().registry());
        self.processes.deadline().into_iter().chain(outside).min()
    }

    fn take(&mut self, happened: Happened) {
        let now = clock::now();
        let leads = self.processes.leads();
        match happened {
            Happened::Look(_) | Happened::Resolve(_) if leads && !self.knows_what_is_open() => {
                self.deferred.push(happened);
            }
            Happened::Member(ProcessEvent::Leads(leads)) => self.on_role(now, leads),
            Happened::Member(ProcessEvent::Proposed(proposal, outcome)) => {
                self.step(now, Input::Proposed { proposal, outcome });
            }
            Happened::Run(Request { planned: Planned { branches, names, route }, timeout, answer }) => {
                let ticket = self.clients.take(Client::Transaction { answer, names, route, timeout });
                self.step(now, Input::Run { ticket, branches, timeout });
            }
            Happened::Resolve(resolution) => self.on_resolution(now, resolution),
            Happened::Damaged { participant, damage } => self.on_damage(participant, damage),
            Happened::Look(answer) if leads => self.look(now, answer),
            Happened::Saga(ask, answer) => self.on_saga(now, ask, answer),
            Happened::LookAtSagas(answer) => self.look_at_sagas(answer),
            Happened::Served { from, asked, answer } => self.on_served(now, from, &asked, answer),
            Happened::Message(message) => self.step(now, Input::Message(message)),
            Happened::Arrived { from, to, messages, answers } if leads => {
                self.connections.wait((from, to), &messages, answers);
                for message in messages {
                    self.step(now, Input::Message(ProcessMessage { from, to, message }));
                }
            }
            // The sender retries with the leader.
            Happened::Arrived { .. } | Happened::Look(_) => {}
            // No action needed: each turn reads the state.
            Happened::Member(ProcessEvent::Applied | ProcessEvent::Stop) => {}
        }
    }

    /// Handles timeouts, and starts processes that must run according to the log.
    fn turn(&mut self) {
        if !self.processes.leads() {
            return;
        }
        let now = clock::now();
        self.step(now, Input::Timeout);
        {
            let state = self.member.state();
            let coordinator = self.processes.coordinator_id();
            self.adapters.sweep(now, state.registry(), &self.mailbox, coordinator);
        }
        self.answer_lookers();
        if !self.deferred.is_empty() && self.knows_what_is_open() {
            std::mem::take(&mut self.deferred).into_iter().for_each(|happened| self.take(happened));
        }
    }

    fn stop(mut self) {
        self.step(clock::now(), Input::Role { leads: false });
    }

    fn on_role(&mut self, now: Time, leads: bool) {
        if self.processes.leads() == leads {
            return;
        }
        self.step(now, Input::Role { leads });
        if !leads {
            self.sagas = Sagas::default();
            self.resolutions.end();
            self.adapters.forget();
            self.connections.forget();
            std::mem::take(&mut self.deferred).into_iter().for_each(|happened| self.take(happened));
        }
    }

    /// True if all processes that must run are running. Before that, the list of open transactions is
    /// incomplete.
    fn knows_what_is_open(&self) -> bool {
        self.processes.is_complete(self.member.state().keyspaces().must_run())
    }
}

/// Effects of the processes.
impl Host {
    /// Passes an input to the processes, and carries out the effects.
    pub(super) fn step(&mut self, now: Time, input: Input) {
        let mut out = Outbox::default();
        self.processes.step(now, input, self.member.state().keyspaces(), &mut out);
        out.proposals.into_iter().for_each(|proposal| self.propose(proposal));
        out.messages.into_iter().for_each(|message| self.send(message));
        out.services.into_iter().for_each(|(to, message)| self.serve(to, message));
        for notice in out.notices {
            match notice {
                Notice::Participant(space, event) => self.on_told(space, event),
                Notice::Saga(saga::Event::Paused { saga, step, .. }) => {
                    tracing::warn!("the step {step} of the saga {saga} waits for a person");
                }
                Notice::Saga(_) => {}
                Notice::Unreadable(why) => tracing::warn!("{why}"),
            }
        }
        if !out.replies.is_empty() {
            let applied = self.member.status().applied;
            out.replies.into_iter().for_each(|reply| self.clients.answer(applied, reply));
        }
    }

    fn propose(&self, Proposal { id, step }: Proposal) {
        let ticket = self.member.submit(Ask::Command(Command::Process { step }.to_log()));
        self.member.service_mut().wait_for_process(ticket, id);
    }

    /// Sends a message to an external participant or another cluster.
    fn send(&mut self, ProcessMessage { from, to, message }: ProcessMessage) {
        if !self.send_to_cluster(from, to, &message) {
            let state = self.member.state();
            self.adapters.send(state.registry(), &self.mailbox, (from, to), message);
        }
    }
}

/// Names for display.
impl Host {
    /// Returns the names of all participants.
    pub(super) fn names(&self) -> LiteMap<NodeId, String> {
        let state = self.member.state();
        let registry = state.registry();
        let spaces = registry.keyspaces().map(|space| (NodeId(space.id.0), space.name.clone()));
        let outside =
            registry.external_participants().map(|outside| (NodeId(outside.id.0), outside.name.clone()));
        spaces.chain(outside).collect()
    }
}
