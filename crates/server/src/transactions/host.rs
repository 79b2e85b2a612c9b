//! The task that runs the member's [`TransactionHost`] and executes its effects.

use super::connections::Connections;
use super::databases::Databases;
use super::groups::{self, link::Links};
use super::remote_cluster;
use super::services::Services;
use crate::host::{Member, ProcessEvent};
use crate::participants::Damage;
use std::cell::RefCell;
use std::collections::HashMap;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::processes::ProcessMessage;
use synod_keyspaces::transactions::{
    HostError, Input, Notice, Outbox, Proposal, Reply, Request, Response, TransactionConfig, TransactionHost,
    participant_name,
};
use synod_keyspaces::{GroupId, Retention, Version};
use synod_protocols::commit::Message;
use synod_protocols::log::Ticket;
use synod_protocols::{NodeId, Time, saga};
use synod_runtime::Error;
use synod_runtime::os::clock;
use synod_runtime::runtime::add;
use synod_runtime::task::spawn_local;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::sleep;

/// Time that the task sleeps if it has no deadline.
const IDLE: Duration = Duration::from_secs(3600);

/// Time that transactions get to end before a planned stop. Slower ones are repeated at the next leader.
const GRACE: Duration = Duration::from_secs(1);

/// Pause between the attempts of a leader with a wrong clock to hand the leadership over.
const HANDOVER_PAUSE: Duration = Duration::from_secs(10);

/// Receiver of the response to a request.
type Client = oneshot::Sender<Result<Response, HostError>>;

/// An event for the task.
pub(super) enum Event {
    Member(ProcessEvent),
    Request(Request, Client),
    /// An envelope of another group, or this member's surroundings.
    Group(Input),
    /// The grace period of a planned stop is over.
    Interrupt,
    /// A database has ended a transaction differently than its coordinator decided.
    HeuristicDamage {
        participant: NodeId,
        damage: Damage,
    },
    /// The answer of an HTTP service to the request of a saga.
    Served {
        from: NodeId,
        message: saga::Message,
    },
    /// A message from an external participant or another cluster.
    Message(ProcessMessage),
    /// Messages from another cluster, whose HTTP request waits for the answers.
    Exchange {
        from: NodeId,
        to: NodeId,
        messages: Vec<Message>,
        answers: UnboundedSender<Message>,
    },
}

/// Sends events to the task. Each belongs to a request or a proposal in progress, which limits their number.
#[derive(Clone)]
pub(super) struct Mailbox(UnboundedSender<Event>);

impl Mailbox {
    pub(super) fn send(&self, event: Event) {
        // Ignore send errors: the task has stopped, and has told its clients.
        let _ = self.0.send(event);
    }
}

/// Starts the task and returns its mailbox. The member stops if the task panics.
pub(super) fn spawn(member: &Rc<Member>, databases: &Rc<RefCell<Databases>>) -> Mailbox {
    let (sender, events) = unbounded_channel();
    let mailbox = Mailbox(sender);
    let for_member = mailbox.clone();
    member.service_mut().begin_to_host(move |event| for_member.send(Event::Member(event)));
    let config = TransactionConfig {
        cluster: member.config.cluster_id(),
        member: member.id,
        nonce: groups::link::nonce(),
        work_bytes_max: usize::try_from(member.config.request_size_max).unwrap_or(usize::MAX),
        limits: member.config.http_api.limits(),
        retention: Retention {
            versions: member.config.version_retention,
            outcomes: member.config.outcome_retention,
        },
    };
    let task = Task {
        member: Rc::clone(member),
        mailbox: mailbox.clone(),
        host: TransactionHost::new(config),
        clients: HashMap::new(),
        last_ticket: Ticket(0),
        databases: Rc::clone(databases),
        services: Services::default(),
        connections: Connections::default(),
        links: Links::default(),
        hands_over_at: Time::ZERO,
        moving: None,
    };
    spawn_supervised(member, task.run(events));
    mailbox
}

/// Starts a task whose panic stops the member. The member would otherwise stay ready, and could keep the
/// leadership without ever serving a transaction.
fn spawn_supervised(member: &Rc<Member>, future: impl Future<Output = ()> + 'static) {
    let member = Rc::clone(member);
    let task = spawn_local(future);
    spawn_local(async move {
        if task.await.is_err_and(|error| error.is_panic()) {
            let why = "an internal error (a panic) in transactions and sagas: see the earlier log messages";
            member.fail(Error::Fatal(why.to_owned()));
        }
    });
}

struct Task {
    member: Rc<Member>,
    mailbox: Mailbox,
    host: TransactionHost,
    clients: HashMap<Ticket, Client>,
    last_ticket: Ticket,
    databases: Rc<RefCell<Databases>>,
    services: Services,
    connections: Connections,
    links: Links,
    hands_over_at: Time,
    /// The move that the first group's leader has seen last.
    moving: Option<Version>,
}

impl Task {
    async fn run(mut self, mut events: UnboundedReceiver<Event>) {
        loop {
            let wait = self.deadline().map_or(IDLE, |deadline| deadline.since(clock::now()));
            let first = tokio::select! {
                biased;
                event = events.recv() => event,
                () = sleep(wait) => None,
            };
            // The event that says so may be behind others.
            if self.host.leads() && !self.member.is_state_trusted() {
                self.on_role(false);
            }
            let mut batch = first.into_iter().chain(std::iter::from_fn(|| events.try_recv().ok()));
            if batch.try_for_each(|event| self.on_event(event)).is_break() {
                return;
            }
            self.end_batch();
            if wait.is_zero() {
                // The host works in parts, for example while it loads sagas. The log must continue meanwhile.
                tokio::task::yield_now().await;
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        let sweep = self.databases.borrow().deadline(self.member.state().registry());
        self.host.deadline().into_iter().chain(sweep.filter(|_| self.host.leads())).min()
    }

    /// Breaks if the member stops.
    fn on_event(&mut self, event: Event) -> ControlFlow<()> {
        match event {
            Event::Member(ProcessEvent::Stop) => {
                self.on_role(false);
                return ControlFlow::Break(());
            }
            Event::Member(ProcessEvent::Leads(leads)) => {
                self.on_role(leads && self.member.is_state_trusted())
            }
            Event::Member(ProcessEvent::Proposed(proposal, outcome)) => {
                self.step(Input::Proposed { proposal, outcome });
            }
            Event::Member(ProcessEvent::Drains) => {
                let mailbox = self.mailbox.clone();
                spawn_local(async move {
                    sleep(GRACE).await;
                    mailbox.send(Event::Interrupt);
                });
            }
            Event::Group(input) => self.step(input),
            Event::Interrupt => self.step(Input::Interrupt),
            // The end of the batch reads the new state.
            Event::Member(ProcessEvent::Applied) => {}
            Event::Request(request, client) => {
                self.last_ticket.0 += 1;
                self.clients.insert(self.last_ticket, client);
                self.step(Input::Client { ticket: self.last_ticket, request });
            }
            Event::HeuristicDamage { participant, damage } => self.report_damage(participant, damage),
            Event::Served { from, message } => self.step(Input::Served { from, message }),
            Event::Message(message) => self.step(Input::Message(message)),
            Event::Exchange { from, to, messages, answers } if self.host.leads() => {
                self.connections.wait((from, to), &messages, answers);
                for message in messages {
                    self.step(Input::Message(ProcessMessage { from, to, message }));
                }
            }
            // The sender retries with the leader.
            Event::Exchange { .. } => {}
        }
        ControlFlow::Continue(())
    }

    fn on_role(&mut self, leads: bool) {
        self.step(Input::Role { leads });
        if !leads {
            self.databases.take();
            (self.services, self.connections, self.links, self.moving) = Default::default();
        }
    }

    fn end_batch(&mut self) {
        if !self.host.leads() {
            return;
        }
        self.step(Input::Timeout);
        self.maybe_hand_over();
        self.count_moves();
        let now = clock::now();
        let state = self.member.state();
        let mut databases = self.databases.borrow_mut();
        if databases.deadline(state.registry()).is_some_and(|due| due <= now) {
            databases.sweep(now, state.registry(), &self.mailbox, self.host.coordinator_id());
            self.services.sweep(&self.member, &self.mailbox);
        }
    }

    fn count_moves(&mut self) {
        let state = self.member.state();
        let Some(first) = state.keyspaces().membership().filter(|it| it.own == GroupId::FIRST) else {
            return;
        };
        let moving = first.layout.moving.as_ref().map(|it| it.id);
        let stats = &mut self.member.service_mut().groups.stats;
        match std::mem::replace(&mut self.moving, moving).filter(|old| Some(*old) != moving) {
            Some(ended) if first.layout.placement > ended => stats.moves_completed += 1,
            Some(_) => stats.moves_undone += 1,
            None => {}
        }
    }

    /// Lets another member lead if this one's clock is wrong. Only leaders use their clocks.
    fn maybe_hand_over(&mut self) {
        if self.member.state().keyspaces().division().is_none() {
            return;
        }
        let now = self.read_clocks();
        let member = Rc::clone(&self.member);
        if now >= self.hands_over_at && self.host.has_wrong_clock() {
            self.hands_over_at = now + HANDOVER_PAUSE;
            tracing::warn!("this leader refuses work and tries to step down, because its clock is wrong");
            let transfer = synod_replica::Request::Change(synod_replica::Change::TransferLeadership(None));
            spawn_local(async move { drop(member.request(transfer).await) });
        }
    }

    /// Gives the host the wall clock if it needs one, and returns the monotonic time.
    fn read_clocks(&mut self) -> Time {
        if self.member.state().keyspaces().membership().is_some() {
            self.host.set_wall_clock(groups::read_clock(&self.member));
        }
        clock::now()
    }

    /// Passes an input to the host, and executes the effects.
    fn step(&mut self, input: Input) {
        let mut out = Outbox::default();
        let applied = self.member.applied_index();
        let now = self.read_clocks();
        self.host.step(now, input, applied, self.member.state().keyspaces(), &mut out);
        for proposal @ Proposal { id, .. } in out.proposals {
            let ticket = self.member.submit(synod_replica::Request::Command(proposal.to_log()));
            self.member.service_mut().wait_for_process(ticket, id);
        }
        out.messages.into_iter().for_each(|message| self.send(message));
        out.envelopes.iter().for_each(|(group, envelope)| self.links.send(&self.member, *group, envelope));
        out.calls.into_iter().for_each(|call| self.services.call(&self.member, &self.mailbox, call));
        out.notices.into_iter().for_each(|notice| self.report(notice));
        for Reply { ticket, result } in out.replies {
            // Ignore send errors: the client has timed out, and was told that the outcome is unknown.
            if let Some(client) = self.clients.remove(&ticket) {
                let _ = client.send(result);
            }
        }
    }

    /// Sends a message to a service, another cluster or a database.
    fn send(&mut self, sent: ProcessMessage) {
        let Some(ProcessMessage { from, to, message }) =
            self.services.send(&self.member, &self.mailbox, sent)
        else {
            return;
        };
        if self.connections.give(from, to, &message) {
            return;
        }
        match remote_cluster::find(&self.member, from, to) {
            // Only the coordinator talks to participants in other clusters. It also gets the questions of
            // local participants, so these can be dropped.
            Some(remote) if from != self.host.coordinator_id() && !remote.is_coordinator() => {}
            Some(remote) => self.connections.send(&self.mailbox, (from, to), remote, message),
            None => {
                let state = self.member.state();
                self.databases.borrow_mut().send(state.registry(), &self.mailbox, (from, to), message);
            }
        }
    }

    fn report(&self, notice: Notice) {
        match notice {
            Notice::Resolved { participant, txn, decision } => {
                let name = participant_name(self.member.state().registry(), participant);
                tracing::info!("{txn} in the keyspace `{name}` was resolved manually: {decision}");
            }
            Notice::HeuristicDamage { participant, txn, here, decided } => {
                self.report_damage(participant, Damage { txn, here: Some(here), decided });
            }
            Notice::Saga(saga::Event::Paused { why: saga::PauseReason::Planned, .. }) => {}
            Notice::Saga(saga::Event::Paused { saga, step, .. }) => {
                tracing::warn!("the step {step} of the saga {saga} waits for a person");
            }
            Notice::Saga(_) => {}
            Notice::Unreadable(why) => tracing::warn!("{why}"),
        }
    }

    fn report_damage(&self, participant: NodeId, Damage { txn, here, decided }: Damage) {
        add(&self.member.counters.heuristic_damage, 1);
        let place = participant_name(self.member.state().registry(), participant);
        let how = match here {
            Some(here) => format!("ended differently at `{place}` ({here})"),
            None => format!("is neither prepared nor marked at `{place}`"),
        };
        tracing::warn!(
            "HEURISTIC DAMAGE: {txn} {how}, and its coordinator has decided {decided}: it is not atomic any \
             more. Compare the data of its participants, and repair them manually"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::Host;
    use crate::{Config, MemberAddress, local_addresses};
    use std::net::SocketAddr;
    use synod_runtime::runtime::{Listener, Running};

    /// Starts a supervised task that panics, instead of serving clients.
    struct Panics;

    impl Listener<Host> for Panics {
        type Open = ();

        async fn open(self, _: &Config) -> Result<((), Option<SocketAddr>), Error> {
            Ok(((), None))
        }

        fn serve(member: &Rc<Member>, (): ()) {
            spawn_supervised(member, async { panic!("a planted panic") });
            let member = Rc::clone(member);
            spawn_local(async move {
                sleep(Duration::from_secs(30)).await;
                member.fail(Error::Fatal("the member has kept running".to_owned()));
            });
        }
    }

    #[test]
    fn a_panic_of_the_task_stops_the_member() {
        let directory = tempfile::tempdir().expect("a directory");
        let addresses = local_addresses(2).expect("free ports");
        let peers = addresses[0].to_string();
        let clients = Some(addresses[1].to_string());
        let config = Config {
            name: "n1".to_owned(),
            members: vec![MemberAddress { name: "n1".to_owned(), peers, clients }],
            data_dir: directory.path().join("n1"),
            segment_size: 1 << 20,
            ..Config::default()
        };
        let running = Running::begin(config.to_runtime(), config, |config| (Host::new(config), Panics));
        let error = running.expect("it starts").join().expect_err("it stops by itself").to_string();
        assert!(error.contains("(a panic) in transactions"), "{error}");
    }
}
