//! The world of two clusters: it sends the clients' requests, checks the answers, and checks the end.

mod wrong_clocks;

use super::clocks::WallClocks;
use super::invariants::{COUNTERS, OpenRead, SAGA, Updates, View, Violation, numbers};
use super::member::{Answer, ClientRequest, KeyspaceMember, MemberEvent, Setup, keyspace_member};
use super::shop::{Course, SHOP, Shop};
use super::workload::{self, Client, FollowUp, Operation, Purpose, Snapshot};
use super::{
    ABORT_BY_CHANGE, ABORT_BY_LOCK, COMMIT_ACROSS_CLUSTERS, COMMIT_WITHOUT_ANSWER, KEYSPACES, MEMBERS,
    OUTCOME_UNKNOWN, Outcome, REPEAT_AFTER_UNKNOWN, RESULT_REPORTED, SAGA_CANCELLED, SAGA_COMPENSATED,
    SAGA_DONE, SERVICE_LATE, SERVICE_MOVED, SPAN, STALE_READ, Scenario, cluster_of,
};
use crate::engine::{Hosts, Machine as _, MachineInput, Machines as _, World};
use crate::report::event::{Event, Sink};
use crate::script::Delay;
use crate::script::swarm::Faults;
use crate::script::units::Span;
use crate::worlds::replica_host::MemberSettings;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::transactions::{Ended, Request, Response, SagaRequest, ServiceCall};
use synod_keyspaces::{Command, Model};
use synod_protocols::commit::Found;
use synod_protocols::log::{Ticket, Timing};
use synod_protocols::saga::{self, Failure, SagaId};
use synod_protocols::{NodeId, Rng, Time};
use synod_replica::{ClusterId, LogProtocol};
use synod_service::Machine;

/// Number of clients that mostly read. They continue while the others wait for their transactions.
const READERS: usize = 4;
/// Number of clients that run transactions and sagas.
const WRITERS: usize = 4;
/// Time of the first request. Without faults, the keyspaces exist by then.
const BEGIN: Duration = Duration::from_secs(1);
/// Maximum pause of a client between an answer and its next request.
const THINK_MAX: Duration = Duration::from_millis(100);
/// Time after which a client gives up waiting for an answer.
const GIVE_UP: Duration = Duration::from_millis(1_500);
/// Number of seconds after the last fault in which all transactions and sagas must end.
const SETTLE_SECONDS_MAX: u32 = 60;
/// Maximum number of repetitions of a request.
const REPEATS_MAX: u32 = 4;
/// Interval at which the operator registers the addresses of the shops.
const OPERATOR_EVERY: Duration = Duration::from_millis(400);
/// Ticket of the operator's requests. Those of clients are lower.
const OPERATOR: Ticket = Ticket(u64::MAX);

/// Runs a scenario and writes events to `sink`.
pub fn run(scenario: &Scenario, sink: &mut dyn Sink) -> Outcome {
    let script = scenario.script(2 * MEMBERS as u8, Delay::Uniform(Span::millis(1), Span::millis(20)));
    let mut clock_faults = Rng::new(scenario.seed ^ 0xc10c);
    let has_wrong_clocks = scenario.faults != Faults::None && clock_faults.chance(1, 2);
    let mut world = Clusters {
        hosts: Hosts::new(&script, script.nodes, sink),
        rng: Rng::new(scenario.seed ^ 0xc11e),
        clocks: Rc::default(),
        clock_faults: has_wrong_clocks.then_some(clock_faults),
        first_outcomes: [None, None],
        clients: (0..READERS + WRITERS).map(|_| Client::default()).collect(),
        open: BTreeMap::new(),
        last_ticket: Ticket(0),
        updates: Updates::default(),
        unanswered: Vec::new(),
        sagas: Vec::new(),
        saga_outcomes: BTreeMap::new(),
        shops: [Shop::new(), Shop::new()],
        snapshots: Vec::new(),
        empty_listings: 0,
        reads: 0,
        violations: Vec::new(),
    };
    (0..2).for_each(|cluster| world.add_cluster(scenario, cluster));
    world.clocks.tolerance.set(Some(synod_replica::clock::TOLERANCE));
    world.tick_clocks();
    world.begin();
    (0..world.clients.len()).for_each(|client| world.hosts.alarm(Time::ZERO + BEGIN, Alarm::Ask(client)));
    world.hosts.alarm(Time::ZERO + OPERATOR_EVERY, Alarm::Operate);
    world.advance(Time(SPAN.0));
    let faults = world.hosts.run.counts.faults;
    world.as_machines().recover();
    let checked = world.settle().and_then(|()| world.check_end());
    if let Err((invariant, detail)) = checked.and_then(|()| world.outlast_wrong_clocks()) {
        world.report(invariant, detail);
    }
    let commits = (0..world.updates.len()).filter(|number| world.updates.is_known(*number)).count() as u64;
    let Clusters { hosts, reads, violations, .. } = world;
    Outcome {
        world: "keyspaces",
        scenario: *scenario,
        reads,
        commits,
        faults,
        situations: hosts.run.situations,
        violations,
    }
}

/// A scheduled event of this world.
enum Alarm {
    /// This client makes its next request.
    Ask(usize),
    GiveUp(Ticket),
    /// The members compare their wall clocks.
    Clocks,
    /// The operator registers new addresses.
    Operate,
    /// The request of this member arrives at its shop, or at the gateway.
    Serve(NodeId, Box<ServiceCall>, Course),
}

struct Clusters<'a> {
    hosts: Hosts<'a, KeyspaceMember, Alarm>,
    /// Random numbers for the clients. They are separate from those for faults.
    rng: Rng,
    clocks: Rc<WallClocks>,
    /// Random numbers for the wall clocks; `None` if they are right.
    clock_faults: Option<Rng>,
    /// Key of the first outcome that each cluster has stored.
    first_outcomes: [Option<Vec<u8>>; 2],
    clients: Vec<Client>,
    /// Requests without an answer, each with its client.
    open: BTreeMap<Ticket, (usize, Operation)>,
    last_ticket: Ticket,
    updates: Updates,
    /// Numbers of the updates whose clients do not know the outcome.
    unanswered: Vec<usize>,
    sagas: Vec<Saga>,
    /// True for each saga that an orchestrator has reported as done, by cluster and id.
    saga_outcomes: BTreeMap<(usize, SagaId), bool>,
    shops: [Shop; 2],
    /// Results of the audits.
    snapshots: Vec<Snapshot>,
    /// Number of the operator's last requests that found nothing open.
    empty_listings: u32,
    reads: u64,
    violations: Vec<String>,
}

struct Saga {
    cluster: usize,
    /// True if one of its steps is refused, if it was cancelled, or if it was not begun.
    must_fail: bool,
    /// Its id, if its client has got one.
    id: Option<SagaId>,
}

fn members_of(cluster: usize) -> impl Iterator<Item = NodeId> {
    (1..=MEMBERS).map(move |number| NodeId(cluster as u64 * MEMBERS + number))
}

fn cluster_of_member(member: NodeId) -> usize {
    usize::from(member.0 > MEMBERS)
}

impl Clusters<'_> {
    fn add_cluster(&mut self, scenario: &Scenario, cluster: usize) {
        let keyspaces =
            |of| (0..KEYSPACES.len()).filter(move |at| cluster_of(*at) == of).map(|at| KEYSPACES[at]);
        let setup = Setup {
            keyspaces: keyspaces(cluster).collect(),
            counters: &COUNTERS,
            remote_keyspaces: keyspaces(1 - cluster).map(|(name, _)| name).collect(),
            remote_members: members_of(1 - cluster).collect(),
            log_clocks: Some(Rc::clone(&self.clocks)),
            clocks: None,
        };
        for id in members_of(cluster) {
            let settings = MemberSettings {
                protocol: LogProtocol::named(scenario.log.name()).expect("a `Log` is a known protocol"),
                // The ids of their coordinators must differ.
                cluster: ClusterId((1 + cluster as u64) << 40),
                id,
                members: members_of(cluster).collect(),
                seed: scenario.seed,
                timing: Timing::default(),
            };
            self.hosts.add(Box::new(keyspace_member(settings, setup.clone())));
        }
    }

    fn leader_of(&self, cluster: usize) -> Option<NodeId> {
        let leaders = members_of(cluster).filter(|id| self.hosts.machine(*id).service().leads());
        leaders.max_by_key(|id| self.hosts.machine(*id).replica().map(|replica| replica.log_status().epoch))
    }

    /// Returns the state of the running member that has applied the most.
    fn state_of_cluster(&self, cluster: usize) -> Option<&Machine> {
        let replicas = members_of(cluster).filter_map(|id| self.hosts.machine(id).replica());
        Some(replicas.max_by_key(|replica| replica.applied())?.machine())
    }
}

/// Clients.
impl Clusters<'_> {
    fn ask(&mut self, client: usize) {
        if self.hosts.now() >= Time(SPAN.0) {
            return;
        }
        let Some(operation) = self.next_operation(client) else { return self.schedule(client) };
        self.last_ticket.0 += 1;
        let ticket = self.last_ticket;
        let member = self.rng.below(MEMBERS) as usize;
        let member = members_of(operation.cluster).nth(member).expect("it is in range");
        self.open.insert(ticket, (client, operation));
        self.hosts.alarm(self.hosts.now() + GIVE_UP, Alarm::GiveUp(ticket));
        self.send(ticket, member);
    }

    /// Returns `None` if the services of a saga, or a snapshot to read again, do not exist yet.
    fn next_operation(&mut self, number: usize) -> Option<Operation> {
        let client = &mut self.clients[number];
        let rng = &mut self.rng;
        if let Some(follow_up) = client.follow_up.take() {
            return Some(client.follow(follow_up, rng, &mut self.updates));
        }
        match (number < READERS, rng.below(7)) {
            (true, 6) => workload::reread(rng, &self.snapshots),
            (false, 6) => Some(workload::audit(rng.below(2) as usize, &self.updates)),
            (true, 0) => Some(client.write(rng, &mut self.updates)),
            (true, _) => Some(client.random_read(rng, &self.updates)),
            (false, 0 | 1) => {
                let cluster = rng.below(2) as usize;
                let must_fail = rng.chance(1, 3);
                let registry = self.state_of_cluster(cluster)?.registry();
                let id = |keyspace: usize| Some(registry.keyspace(KEYSPACES[keyspace].0)?.id);
                let shop = registry.external_participants().find(|external| external.name == SHOP)?;
                let services = [id(2 * cluster)?, id(2 * cluster + 1)?, shop.id];
                self.sagas.push(Saga { cluster, must_fail, id: None });
                Some(workload::saga(cluster, services, self.sagas.len() - 1, must_fail))
            }
            (false, _) => Some(workload::transaction(rng, &mut self.updates, None)),
        }
    }

    fn send(&mut self, ticket: Ticket, member: NodeId) {
        let (client, Operation { request, .. }) = &self.open[&ticket];
        if self.hosts.run.shows {
            self.hosts.run.show(&Event::Note { text: format!("client {client} asks {member}: {request:?}") });
        }
        match self.hosts.machine(member).is_up() {
            true => self.feed(member, MachineInput::Request((ticket, request.clone()))),
            false => self.on_answer(ticket, Answer::Refused("the member is down".into())),
        }
    }

    fn schedule(&mut self, client: usize) {
        let think = match self.clients[client].follow_up {
            Some(_) => Duration::ZERO,
            None => Duration::from_nanos(1 + self.rng.below(THINK_MAX.as_nanos() as u64)),
        };
        self.hosts.alarm(self.hosts.now() + think, Alarm::Ask(client));
    }

    fn on_answer(&mut self, ticket: Ticket, answer: Answer) {
        let Some((client, operation)) = self.open.remove(&ticket) else { return };
        if self.hosts.run.shows {
            self.hosts.run.show(&Event::Note { text: format!("client {client} gets {answer:?}") });
        }
        let is_open = matches!(answer, Answer::Unknown | Answer::Refused(_));
        // A client may also lose a response, and repeat a request that has ended.
        let repeats =
            operation.has_key() && operation.repeats < REPEATS_MAX && (is_open || self.rng.chance(1, 8));
        let repeat = repeats.then(|| FollowUp::Repeat(Box::new(operation.clone())));
        if let Err((invariant, detail)) = self.check_answer(client, operation, answer) {
            self.report(invariant, detail);
        }
        self.clients[client].follow_up = repeat.or(self.clients[client].follow_up.take());
        self.schedule(client);
    }

    fn check_answer(&mut self, client: usize, operation: Operation, answer: Answer) -> Result<(), Violation> {
        // The refusal of one attempt says nothing about the others.
        let is_only_attempt = !operation.has_key();
        match (operation.purpose, answer) {
            (Purpose::Audit(reads), Answer::Host(Response::Ended(ended))) => {
                self.on_audit(client, &reads, ended)?
            }
            (Purpose::Reread(expected), Answer::Read { pairs, .. }) if pairs != expected => {
                return Err((
                    "snapshots never change",
                    format!("a page has {pairs:?}, and had {expected:?}"),
                ));
            }
            (Purpose::Read(read), Answer::Read { pairs, token }) => {
                self.reads += 1;
                let session = &mut self.clients[client].sessions[read.keyspace];
                if self.updates.on_read(&read, &session.seen, &pairs)? {
                    self.hosts.run.reach(STALE_READ);
                }
                session.seen.add(&View::of(&pairs));
                session.token = Some(token);
            }
            (Purpose::Update(number), Answer::Written { token }) => {
                let session = &mut self.clients[client].sessions[self.updates.keyspaces_of(number)[0]];
                session.seen.updates.insert(number);
                session.token = Some(token);
                self.on_commit(client, number)?;
            }
            (Purpose::Update(number), Answer::Host(Response::Ended(ended))) => {
                self.on_ended(client, operation.cluster, number, &ended)?;
            }
            (Purpose::Update(number), Answer::Aborted) => self.updates.on_failed(number)?,
            (Purpose::Update(number), Answer::Refused(_)) if is_only_attempt => {
                self.updates.on_failed(number)?
            }
            (Purpose::Update(number), Answer::Unknown) => {
                self.hosts.run.reach(OUTCOME_UNKNOWN);
                self.unanswered.push(number);
            }
            (Purpose::Saga(number), Answer::Host(Response::Saga(Ok(saga)))) => {
                if let Some(first) = self.sagas[number].id.replace(saga).filter(|first| *first != saga) {
                    return Err((
                        "a repeated request takes effect once",
                        format!("it began {first} and {saga}"),
                    ));
                }
                let cancel = FollowUp::Cancel { cluster: operation.cluster, saga };
                self.clients[client].follow_up = self.rng.chance(1, 3).then_some(cancel);
            }
            (Purpose::Saga(number), Answer::Refused(_) | Answer::Host(_)) if is_only_attempt => {
                self.sagas[number].must_fail = true
            }
            (Purpose::Cancel, Answer::Host(Response::Saga(Ok(id)))) => {
                self.hosts.run.reach(SAGA_CANCELLED);
                let is_it = |saga: &&mut Saga| (saga.cluster, saga.id) == (operation.cluster, Some(id));
                self.sagas.iter_mut().filter(is_it).for_each(|saga| saga.must_fail = true);
            }
            _ => {}
        }
        Ok(())
    }

    fn on_ended(
        &mut self,
        client: usize,
        cluster: usize,
        number: usize,
        ended: &Ended,
    ) -> Result<(), Violation> {
        if self.unanswered.contains(&number) {
            self.hosts.run.reach(REPEAT_AFTER_UNKNOWN);
        }
        if let Some(abort) = &ended.abort {
            match abort.code() {
                "locked" | "conflict" => self.hosts.run.reach(ABORT_BY_LOCK),
                "changed" => self.hosts.run.reach(ABORT_BY_CHANGE),
                _ => {}
            }
            return self.updates.on_failed(number);
        }
        if self.updates.keyspaces_of(number).iter().any(|keyspace| cluster_of(*keyspace) != cluster) {
            self.hosts.run.reach(COMMIT_ACROSS_CLUSTERS);
        }
        self.on_commit(client, number)
    }

    fn on_audit(&mut self, client: usize, reads: &[OpenRead; 2], ended: Ended) -> Result<(), Violation> {
        let (None, Some(version)) = (&ended.abort, ended.version) else { return Ok(()) };
        let snapshot = |read: &OpenRead| {
            let (_, found) =
                ended.answers.iter().find(|(name, _)| name == KEYSPACES[read.keyspace].0).expect("read");
            let [Found::Pairs { pairs, .. }] = &found[..] else { unreachable!("a scan finds pairs") };
            let pairs = pairs.iter().map(|(key, value)| (key.clone().into(), value.clone())).collect();
            Snapshot { keyspace: read.keyspace, version, pairs }
        };
        let snapshots = reads.each_ref().map(snapshot);
        for (read, snapshot) in reads.iter().zip(&snapshots) {
            self.updates.on_read(read, &View::default(), &snapshot.pairs)?;
        }
        self.updates.check_snapshot(snapshots.each_ref().map(|it| (it.keyspace, &it.pairs[..])))?;
        // The counters do not exist before the setup has ended.
        let chosen = Some(&snapshots[self.rng.below(2) as usize]).filter(|it| !it.pairs.is_empty());
        self.clients[client].follow_up = chosen.cloned().map(FollowUp::Increment);
        self.snapshots.extend(snapshots);
        Ok(())
    }

    fn on_commit(&mut self, client: usize, number: usize) -> Result<(), Violation> {
        self.clients[client].follow_up = self.rng.chance(1, 2).then_some(FollowUp::Read(number));
        self.updates.on_committed(number)
    }
}

/// The shops.
impl Clusters<'_> {
    /// Registers the addresses of the shops. Each may move afterwards.
    fn operate(&mut self) {
        for cluster in 0..2 {
            let description = self.shops[cluster].description();
            let mut known = self
                .state_of_cluster(cluster)
                .into_iter()
                .flat_map(|it| it.registry().external_participants());
            let is_known = known.any(|external| external.description == description);
            drop(known);
            if let Some(leader) = self.leader_of(cluster).filter(|_| !is_known) {
                self.tell(
                    leader,
                    ClientRequest::Command(Command::Register { name: SHOP.into(), description }),
                );
            } else if self.hosts.now() < Time(SPAN.0) && self.rng.chance(1, 6) {
                self.shops[cluster].move_away();
            }
        }
        self.hosts.alarm(self.hosts.now() + OPERATOR_EVERY, Alarm::Operate);
    }

    fn on_call(&mut self, member: NodeId, call: ServiceCall, description: &Bytes) {
        let (mut course, delay) = Course::draw(&mut self.rng, self.hosts.now() < Time(SPAN.0));
        if *description != self.shops[cluster_of_member(member)].description() {
            self.hosts.run.reach(SERVICE_MOVED);
            course = Course::Rejected;
        } else if course == Course::Reported {
            self.tell(member, ClientRequest::Served(call.call.service, call.call.failed(Failure::Pending)));
        }
        self.hosts.alarm(self.hosts.now() + delay, Alarm::Serve(member, Box::new(call), course));
    }

    fn serve(&mut self, member: NodeId, ServiceCall { call, message, .. }: ServiceCall, course: Course) {
        let cluster = cluster_of_member(member);
        let from = call.service;
        let answer = match course {
            Course::Rejected => Some(call.failed(Failure::Error { status: 503, why: "unavailable".into() })),
            _ => self.shops[cluster].serve(self.hosts.now(), message),
        };
        let Some(message) = answer else { return };
        match course {
            Course::Answered | Course::Rejected => self.tell(member, ClientRequest::Served(from, message)),
            Course::Late => self.hosts.run.reach(SERVICE_LATE),
            Course::Unanswered => {}
            Course::Reported => {
                let Some(leader) = self.leader_of(cluster) else { return };
                self.hosts.run.reach(RESULT_REPORTED);
                self.tell(leader, ClientRequest::Host(Request::Saga(SagaRequest::Report { from, message })));
            }
        }
    }

    /// Makes a request of the operator or of a shop, if the member is running.
    fn tell(&mut self, member: NodeId, request: ClientRequest) {
        if self.hosts.machine(member).is_up() {
            self.feed(member, MachineInput::Request((OPERATOR, request)));
        }
    }
}

/// The end of a run.
impl Clusters<'_> {
    /// Continues until both leaders list no open transaction and no open saga.
    fn settle(&mut self) -> Result<(), Violation> {
        for _ in 0..SETTLE_SECONDS_MAX {
            self.advance(self.hosts.now() + Duration::from_secs(1));
            self.empty_listings = 0;
            for leader in [self.leader_of(0), self.leader_of(1)].into_iter().flatten() {
                for request in [Request::ListTransactions, Request::Stats { must_be_complete: true }] {
                    self.feed(leader, MachineInput::Request((OPERATOR, ClientRequest::Host(request))));
                }
            }
            if self.empty_listings == 4 && self.open.is_empty() {
                return Ok(());
            }
        }
        let detail = format!("some are open {SETTLE_SECONDS_MAX} s after the last fault, or nobody leads");
        Err(("transactions and sagas end", detail))
    }

    fn on_listing(&mut self, answer: Answer) {
        self.empty_listings += u32::from(match answer {
            Answer::Host(Response::Transactions(listing)) => listing.finish().transactions.is_empty(),
            Answer::Host(Response::Stats(stats)) => stats.sagas == 0,
            _ => false,
        });
    }

    /// Checks that all keyspaces agree on each update and each saga.
    fn check_end(&mut self) -> Result<(), Violation> {
        let pages: Vec<Vec<(Bytes, Bytes)>> = (0..KEYSPACES.len()).map(|at| self.stored(at)).collect();
        // The second round finds the updates that the first one has seen only in a later keyspace.
        for (keyspace, page) in pages.iter().enumerate().chain(pages.iter().enumerate()) {
            let read = self.updates.begin_read(keyspace, Model::Linearizable, workload::everything());
            let checked = self.updates.on_read(&read, &View::default(), page);
            checked
                .map_err(|(_, detail)| ("commits are atomic and durable", format!("at the end, {detail}")))?;
        }
        for _ in self.unanswered.iter().filter(|number| self.updates.is_known(**number)) {
            self.hosts.run.reach(COMMIT_WITHOUT_ANSWER);
        }
        let acted: Vec<_> = pages.iter().map(|page| numbers(page, SAGA)).collect();
        for (number, Saga { cluster, must_fail, id }) in self.sagas.iter().enumerate() {
            let steps = [0, 1].map(|step| acted[2 * cluster + step].contains(&number));
            let reported = id.and_then(|id| self.saga_outcomes.get(&(*cluster, id)).copied());
            let is_done = !must_fail && reported.unwrap_or(steps[0]);
            let paid = id.map(|id| self.shops[*cluster].effects.get(&id).copied().unwrap_or(0));
            if steps != [is_done; 2]
                || reported == Some(!is_done)
                || paid.is_some_and(|it| it != i64::from(is_done))
            {
                let detail = format!(
                    "saga {number} (must fail: {must_fail}, reported as done: {reported:?}) has left these \
                     steps in effect: {steps:?}; payments: {paid:?}"
                );
                return Err(("sagas are done or compensated", detail));
            }
        }
        Ok(())
    }

    /// Returns all keys and values of a keyspace.
    fn stored(&self, keyspace: usize) -> Vec<(Bytes, Bytes)> {
        let state = self.state_of_cluster(cluster_of(keyspace)).expect("a leader has answered").keyspaces();
        let Some(space) = state.registry().keyspace(KEYSPACES[keyspace].0) else { return Vec::new() };
        state.values(space.id, b"", b"", usize::MAX).expect("the map is in memory")
    }
}

impl<'a> World<'a> for Clusters<'a> {
    type Machine = KeyspaceMember;
    type Alarm = Alarm;

    fn hosts(&self) -> &Hosts<'a, KeyspaceMember, Alarm> {
        &self.hosts
    }

    fn hosts_mut(&mut self) -> &mut Hosts<'a, KeyspaceMember, Alarm> {
        self.clocks.now.set(self.hosts.now());
        &mut self.hosts
    }

    fn hear(&mut self, id: NodeId, event: MemberEvent) {
        match event {
            MemberEvent::Answer(OPERATOR, answer) => self.on_listing(answer),
            // A client follows a redirect only to a member that believes that it leads. So there is no cycle.
            MemberEvent::Answer(ticket, Answer::Redirect(leader)) if self.open.contains_key(&ticket) => {
                match self.hosts.machine(leader).service().leads() {
                    true => self.send(ticket, leader),
                    false => self.on_answer(ticket, Answer::Refused("no leader is known".into())),
                }
            }
            MemberEvent::Answer(ticket, answer) => self.on_answer(ticket, answer),
            MemberEvent::Saga(saga::Event::Ended { saga, outcome }) => {
                let is_done = matches!(outcome, saga::Outcome::Done);
                self.hosts.run.reach(if is_done { SAGA_DONE } else { SAGA_COMPENSATED });
                self.saga_outcomes.insert((cluster_of_member(id), saga), is_done);
            }
            MemberEvent::Saga(event) => self.report("transactions and sagas end", format!("{id}: {event:?}")),
            MemberEvent::Call(call, description) => self.on_call(id, call, &description),
            MemberEvent::Held(_) => {}
            MemberEvent::Reached(situation) => self.hosts.run.reach(situation),
            MemberEvent::Broken(why) => self.report("members keep running", format!("{id}: {why}")),
        }
    }

    fn on_alarm(&mut self, alarm: Alarm) {
        match alarm {
            Alarm::Ask(client) => self.ask(client),
            Alarm::GiveUp(ticket) => self.on_answer(ticket, Answer::Unknown),
            Alarm::Clocks => self.tick_clocks(),
            Alarm::Operate => self.operate(),
            Alarm::Serve(member, call, course) => self.serve(member, *call, course),
        }
    }

    fn report(&mut self, promise: &'static str, detail: String) {
        self.hosts.run.show(&Event::Violation { promise, detail: &detail });
        self.violations.push(format!("{promise}: {detail}"));
    }

    /// Returns the leader of one of the clusters. They take turns every millisecond.
    fn leads(&self) -> Option<NodeId> {
        self.leader_of((self.hosts.now().0 / 1_000_000 % 2) as usize)
    }
}
