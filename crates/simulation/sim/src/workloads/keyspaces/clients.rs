//! Sends the clients' requests, checks the responses, and checks the end.

use super::invariants::{COUNTERS, OpenRead, SAGA, Updates, View, numbers};
use super::requests::{self, Client, FollowUp, Operation, Purpose, Snapshot};
use super::shop::{self, Course, SHOPS, Shop};
use super::{
    ABORT_BY_CHANGE, ABORT_BY_LOCK, COMMIT_ACROSS_CLUSTERS, COMMIT_WITHOUT_ANSWER, KEYSPACES,
    OLD_SNAPSHOT_READ, OUTCOME_UNKNOWN, READ_OF_UNAPPLIED_COMMIT, READ_WAITED_FOR_OUTCOME,
    READ_WAITED_FOR_SESSION, REPEAT_AFTER_UNKNOWN, RESULT_REPORTED, SAGA_CANCELLED, SAGA_COMPENSATED,
    SAGA_DONE, SERVED_BY_FOLLOWER, SERVICE_LATE, SERVICE_MOVED, STALE_READ, group_of, site_of,
};
use crate::cluster::settings::endpoints;
use crate::cluster::{Alarms, Cluster, Output, Workload};
use crate::script::{Api, Script};
use crate::workloads::http::{Answer, Ended, PAGE_MAX, Page, Request};
use crate::workloads::setup::{self, OpenWork};
use crate::workloads::{MS, Violation, report, rng_of};
use bytes::Bytes;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use synod_api::keyspaces::Written;
use synod_api::sagas::StepResult;
use synod_keyspaces::Model;
use synod_keyspaces::transactions::ServiceCall;
use synod_protocols::commit::Found;
use synod_protocols::saga::{Failure, Message, SagaId};
use synod_protocols::{NodeId, Rng, Time};
use synod_service::member::transactions::ParticipantEvent;
use synod_service::member::{Input, TaskId};

/// Number of clients that mostly read. They continue while the others wait for their transactions.
const READERS: usize = 4;
/// Number of clients that run transactions and sagas.
const WRITERS: usize = 4;
/// Maximum pause of a client between a response and its next request.
const THINK_MAX: u64 = 100 * MS;
/// Time after which a client gives up waiting for a response.
const GIVE_UP: u64 = 1_500 * MS;
/// Maximum number of retries of a request.
const REPEATS_MAX: u32 = 4;
/// Interval at which the operator registers the addresses of the shops.
const OPERATOR_EVERY: u64 = 400 * MS;
/// Duration of a planned stop. The leader interrupts its transactions within it.
const DRAIN: u64 = 1_100 * MS;

enum Alarm {
    /// This client makes its next request.
    Ask(usize),
    GiveUp(TaskId),
    /// The operator creates and registers the keyspaces.
    Prepare,
    /// The operator registers new addresses.
    Operate,
    /// The request of a member arrives at a shop, or at its gateway.
    Serve {
        member: u8,
        site: usize,
        call: Box<ServiceCall>,
        course: Course,
    },
}

pub(crate) struct Transactions {
    alarms: Alarms<Alarm>,
    rng: Rng,
    clients: Vec<Client>,
    /// Requests without a response.
    open: BTreeMap<TaskId, Open>,
    updates: Updates,
    /// Numbers of the updates whose clients do not know the outcome.
    unanswered: Vec<usize>,
    sagas: Vec<Saga>,
    shops: [Shop; 2],
    /// The calls in which shops report results.
    reports: BTreeSet<TaskId>,
    /// Results of the audits.
    snapshots: Vec<Snapshot>,
    is_prepared: bool,
    open_work: OpenWork,
}

struct Open {
    client: usize,
    member: u8,
    operation: Operation,
    has_waited: bool,
}

struct Saga {
    site: usize,
    /// True if one of its steps is refused, if it was cancelled, or if it was not begun.
    must_fail: bool,
    /// Its id, if its client has got one.
    id: Option<SagaId>,
}

impl Workload for Transactions {
    fn begin(&mut self, cluster: &mut Cluster<'_>) {
        self.alarms.set(cluster, THINK_MAX, Alarm::Prepare);
        self.alarms.set(cluster, OPERATOR_EVERY, Alarm::Operate);
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_>, token: u32) {
        match self.alarms.take(token) {
            Alarm::Ask(client) => self.ask(cluster, client),
            Alarm::GiveUp(call) => {
                cluster.cancel(call, 0);
                self.on_answer(cluster, call, &Answer::Unknown);
            }
            Alarm::Prepare => self.prepare(cluster),
            Alarm::Operate => self.operate(cluster),
            Alarm::Serve { member, site, call, course } => self.serve(cluster, member, site, *call, course),
        }
    }

    fn on_output(&mut self, cluster: &mut Cluster<'_>, _: u8, call: TaskId, output: Output) {
        let answer = Answer::receive(cluster, call, output);
        if self.reports.remove(&call) && matches!(answer, Answer::Success(_)) {
            cluster.run.reach(RESULT_REPORTED);
        }
        self.open_work.on_answer(call, &answer);
        self.on_answer(cluster, call, &answer);
    }

    /// Counts the reads that wait for their member's state.
    fn on_served(&mut self, cluster: &mut Cluster<'_>, member: u8) {
        for (call, open) in self.open.iter_mut().filter(|(_, it)| it.member == member && !it.has_waited) {
            let replica = cluster.node(member).replica().expect("it has run");
            if let Purpose::Read(read) = &open.operation.purpose
                && replica.machine().keyspaces().membership().is_none()
                && cluster.member(member).is_some_and(|it| it.sleeps_until(*call).is_some())
            {
                open.has_waited = true;
                let is_behind = replica.applied() < self.clients[open.client].sessions[read.keyspace].index;
                cluster.run.reach(if is_behind { READ_WAITED_FOR_SESSION } else { READ_WAITED_FOR_OUTCOME });
            }
        }
    }

    fn on_service_call(&mut self, cluster: &mut Cluster<'_>, member: u8, call: &ServiceCall) {
        let registry = cluster.node(member).replica().expect("it has run").machine().registry();
        let service = registry
            .external_participants()
            .find(|it| it.id.0 == call.call.service.0)
            .expect("it is registered");
        let site = usize::from(service.name == SHOPS[1]);
        let (mut course, delay) = Course::draw(&mut self.rng, cluster.has_faults());
        if !String::from_utf8_lossy(&service.description).contains(&self.shops[site].url()) {
            cluster.run.reach(SERVICE_MOVED);
            course = Course::Rejected;
        } else if course == Course::Reported {
            respond(cluster, member, call.call.service, call.call.failed(Failure::Pending));
        }
        self.alarms.set(
            cluster,
            delay.as_nanos() as u64,
            Alarm::Serve { member, site, call: Box::new(call.clone()), course },
        );
    }

    fn unfinished(&mut self, cluster: &mut Cluster<'_>) -> Option<String> {
        if !self.is_prepared {
            return Some("the keyspaces are not ready".to_owned());
        }
        if !self.open.is_empty() {
            return Some("a client still waits".to_owned());
        }
        self.open_work.poll(cluster)
    }

    fn finish(&mut self, cluster: &mut Cluster<'_>, has_settled: bool) {
        if has_settled {
            let checked = self.check_end(cluster);
            report(cluster, checked);
        }
    }
}

/// Clients.
impl Transactions {
    pub(crate) fn new(script: &Script) -> Transactions {
        Transactions {
            alarms: Alarms::new(),
            rng: rng_of(script, Api::Keyspaces, 0),
            clients: (0..READERS + WRITERS).map(|_| Client::default()).collect(),
            open: BTreeMap::new(),
            updates: Updates::new(script.groups > 1),
            unanswered: Vec::new(),
            sagas: Vec::new(),
            shops: [Shop::new(), Shop::new()],
            snapshots: Vec::new(),
            reports: BTreeSet::new(),
            is_prepared: false,
            open_work: OpenWork::default(),
        }
    }

    fn ask(&mut self, cluster: &mut Cluster<'_>, client: usize) {
        // The checks need all keys of a keyspace in one page.
        if !cluster.has_faults() || self.updates.len() + self.sagas.len() + COUNTERS.len() >= PAGE_MAX {
            return;
        }
        let Some(operation) = self.next_operation(client) else { return self.schedule(cluster, client) };
        let group = group_of(cluster.run.script, operation.site);
        let Some(mut member) = cluster.any_member(group, &mut self.rng) else {
            return self.schedule(cluster, client);
        };

        // Some clients prefer the leader that the member knows, even if that is an old one.
        let replica = cluster.node(member).replica().expect("it runs");
        let is_local = self.rng.chance(1, 2)
            || matches!(operation.purpose, Purpose::Read(_) | Purpose::Reread(_))
                && replica.machine().keyspaces().division().is_none();
        let leader = replica.log_status().leader.map(|id| cluster.logs[member].machine_of(id));
        member = leader.filter(|leader| !is_local && cluster.node(*leader).is_up()).unwrap_or(member);

        let call = operation.request.send(cluster, member);
        self.open.insert(call, Open { client, member, operation, has_waited: false });
        self.alarms.set(cluster, GIVE_UP, Alarm::GiveUp(call));
    }

    /// Returns `None` if there is no snapshot to read again yet.
    fn next_operation(&mut self, number: usize) -> Option<Operation> {
        let client = &mut self.clients[number];
        let rng = &mut self.rng;
        if let Some(follow_up) = client.follow_up.take() {
            return Some(client.follow(follow_up, rng, &mut self.updates));
        }
        match (number < READERS, rng.below(7)) {
            (true, 6) => requests::reread(rng, &self.snapshots),
            (false, 6) => Some(requests::audit(rng.below(2) as usize, &self.updates)),
            (true, 0) => Some(client.write(rng, &mut self.updates)),
            (true, _) => Some(client.random_read(rng, &self.updates)),
            (false, 0 | 1) => {
                let site = rng.below(2) as usize;
                let must_fail = rng.chance(1, 3);
                self.sagas.push(Saga { site, must_fail, id: None });
                Some(requests::saga(site, self.sagas.len() - 1, must_fail))
            }
            (false, _) => Some(requests::transaction(rng, &mut self.updates, None)),
        }
    }

    fn schedule(&mut self, cluster: &mut Cluster<'_>, client: usize) {
        let think = if self.clients[client].follow_up.is_some() { 0 } else { 1 + self.rng.below(THINK_MAX) };
        self.alarms.set(cluster, think, Alarm::Ask(client));
    }

    fn on_answer(&mut self, cluster: &mut Cluster<'_>, call: TaskId, answer: &Answer) {
        let Some(open) = self.open.remove(&call) else { return };
        let checked = self.check_answer(cluster, &open, answer);
        report(cluster, checked);

        let Open { client, operation, .. } = open;
        let is_open = matches!(answer, Answer::Unknown | Answer::Refused(_));
        // A client may also lose a response, and retry a request that has ended.
        if operation.has_key() && operation.repeats < REPEATS_MAX && (is_open || self.rng.chance(1, 8)) {
            self.clients[client].follow_up = Some(FollowUp::Repeat(Box::new(operation)));
        }
        self.schedule(cluster, client);
    }

    fn check_answer(
        &mut self,
        cluster: &mut Cluster<'_>,
        open: &Open,
        answer: &Answer,
    ) -> Result<(), Violation> {
        let Open { client, operation, .. } = open;
        if let Some(page) = answer.page() {
            return self.on_page(cluster, open, page);
        }
        // The refusal of one attempt says nothing about the others.
        let is_only_attempt = !operation.has_key();
        match (&operation.purpose, answer, answer.ended()) {
            (Purpose::Audit(reads), _, Some(ended)) => self.on_audit(*client, reads, ended)?,
            (Purpose::Update(number), _, Some(ended)) => {
                if !cluster.leads(open.member) {
                    cluster.run.reach(SERVED_BY_FOLLOWER);
                }
                self.on_ended(cluster, *client, operation.site, *number, &ended)?
            }
            (Purpose::Update(number), Answer::Success(_), None) => {
                let session = &mut self.clients[*client].sessions[self.updates.keyspaces_of(*number)[0]];
                session.seen.updates.insert(*number);
                session.token.clone_from(&answer.body::<Written>().expect("it is a write").session);
                session.index = cluster.node(open.member).replica().expect("it has responded").applied();
                self.on_commit(*client, *number)?;
            }
            (Purpose::Update(number), Answer::Refused(_), _) if is_only_attempt => {
                self.updates.on_failed(*number)?
            }
            (Purpose::Update(number), Answer::Unknown, _) => {
                cluster.run.reach(OUTCOME_UNKNOWN);
                self.unanswered.push(*number);
            }
            (Purpose::Saga(number), Answer::Success(_), _) => {
                let saga = answer.saga().expect("it has begun");
                if let Some(first) = self.sagas[*number].id.replace(saga).filter(|first| *first != saga) {
                    return Err((
                        "a repeated request takes effect once",
                        format!("it began {first} and {saga}"),
                    ));
                }
                self.clients[*client].follow_up =
                    self.rng.chance(1, 3).then_some(FollowUp::Cancel { site: operation.site, saga });
            }
            (Purpose::Saga(number), Answer::Refused(_), _) if is_only_attempt => {
                self.sagas[*number].must_fail = true
            }
            (Purpose::Cancel(id), Answer::Success(_), _) => {
                cluster.run.reach(SAGA_CANCELLED);
                let is_it = |saga: &&mut Saga| saga.site == operation.site && saga.id == Some(*id);
                self.sagas.iter_mut().filter(is_it).for_each(|saga| saga.must_fail = true);
            }
            _ => {}
        }
        Ok(())
    }

    fn on_page(
        &mut self,
        cluster: &mut Cluster<'_>,
        open: &Open,
        Page { pairs, session: token, .. }: Page,
    ) -> Result<(), Violation> {
        let replica = cluster.node(open.member).replica().expect("it has responded");
        let state = replica.machine().keyspaces();
        let differs_from_state = |keyspace: usize| {
            let stored =
                |key: &Bytes| state.value(state.registry().keyspace(KEYSPACES[keyspace].0)?.id, key).ok()?;
            state.membership().is_none()
                && pairs.iter().any(|(key, value)| stored(key).as_ref() != Some(value))
        };
        match &open.operation.purpose {
            Purpose::Reread(expected) if pairs != expected.pairs => {
                return Err((
                    "snapshots never change",
                    format!("a page has {pairs:?}, and had {:?}", expected.pairs),
                ));
            }
            Purpose::Reread(expected) if differs_from_state(expected.keyspace) => {
                cluster.run.reach(OLD_SNAPSHOT_READ)
            }
            Purpose::Read(read) => {
                let session = &mut self.clients[open.client].sessions[read.keyspace];
                session.index = replica.applied();
                if differs_from_state(read.keyspace) {
                    cluster.run.reach(READ_OF_UNAPPLIED_COMMIT);
                }
                if self.updates.on_read(read, &session.seen, &pairs)? {
                    cluster.run.reach(STALE_READ);
                }
                session.seen.add(&View::of(&pairs));
                session.token = token;
            }
            _ => {}
        }
        Ok(())
    }

    fn on_ended(
        &mut self,
        cluster: &mut Cluster<'_>,
        client: usize,
        site: usize,
        number: usize,
        ended: &Ended,
    ) -> Result<(), Violation> {
        if self.unanswered.contains(&number) {
            cluster.run.reach(REPEAT_AFTER_UNKNOWN);
        }
        if let Some(abort) = &ended.abort {
            match abort.as_str() {
                "locked" | "conflict" => cluster.run.reach(ABORT_BY_LOCK),
                "changed" => cluster.run.reach(ABORT_BY_CHANGE),
                _ => {}
            }
            return self.updates.on_failed(number);
        }
        if cluster.run.script.has_remote_cluster
            && self.updates.keyspaces_of(number).iter().any(|keyspace| site_of(*keyspace) != site)
        {
            cluster.run.reach(COMMIT_ACROSS_CLUSTERS);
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

    /// Checks that all keyspaces agree on each update and each saga.
    fn check_end(&mut self, cluster: &mut Cluster<'_>) -> Result<(), Violation> {
        let pages: Vec<Vec<(Bytes, Bytes)>> = (0..KEYSPACES.len())
            .map(|at| setup::stored(cluster, group_of(cluster.run.script, site_of(at)), KEYSPACES[at].0))
            .collect();
        // The second round finds the updates that the first one has seen only in a later keyspace.
        for (keyspace, page) in pages.iter().enumerate().chain(pages.iter().enumerate()) {
            let read = self.updates.begin_read(keyspace, Model::Linearizable, requests::everything());
            let checked = self.updates.on_read(&read, &View::default(), page);
            checked
                .map_err(|(_, detail)| ("commits are atomic and durable", format!("at the end, {detail}")))?;
        }
        for _ in self.unanswered.iter().filter(|number| self.updates.is_known(**number)) {
            cluster.run.reach(COMMIT_WITHOUT_ANSWER);
        }
        let acted: Vec<_> = pages.iter().map(|page| numbers(page, SAGA)).collect();
        for (number, Saga { site, must_fail, id }) in self.sagas.iter().enumerate() {
            let steps = [0, 1].map(|step| acted[2 * site + step].contains(&number));
            let state = cluster.state_of(group_of(cluster.run.script, *site)).expect("it has settled");
            let reported =
                id.and_then(|id| setup::saga_in(state.keyspaces(), id)).map(|saga| saga.backward.is_none());
            if let Some(is_done) = reported {
                cluster.run.reach(if is_done { SAGA_DONE } else { SAGA_COMPENSATED });
            }
            let is_done = !must_fail && reported.unwrap_or(steps[0]);
            let paid = id.map(|id| self.shops[*site].effects.get(&id).copied().unwrap_or(0));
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
}

/// The operator and the shops.
impl Transactions {
    /// Takes the next steps of the setup, or starts the clients.
    fn prepare(&mut self, cluster: &mut Cluster<'_>) {
        let script = cluster.run.script;
        self.is_prepared = true;
        for (at, (name, model)) in KEYSPACES.into_iter().enumerate() {
            let home = group_of(script, site_of(at));
            let other = group_of(script, 1 - site_of(at));
            self.is_prepared &= setup::prepare(cluster, home, name, model, &COUNTERS);
            if home != other && description(cluster, other, name).is_none() {
                self.is_prepared = false;
                register(
                    cluster,
                    other,
                    name,
                    &json!({"kind": "cluster", "endpoints": endpoints(script, home), "keyspace": name}),
                );
            }
        }
        match self.is_prepared {
            true => (0..self.clients.len()).for_each(|client| self.schedule(cluster, client)),
            false => self.alarms.set(cluster, THINK_MAX, Alarm::Prepare),
        }
    }

    /// Registers the addresses of the shops, which may move or be redeployed. Rarely stops a leader.
    fn operate(&mut self, cluster: &mut Cluster<'_>) {
        self.alarms.set(cluster, OPERATOR_EVERY, Alarm::Operate);
        for (site, shop) in self.shops.iter_mut().enumerate() {
            let group = group_of(cluster.run.script, site);
            if description(cluster, group, SHOPS[site]).is_none_or(|known| !known.contains(&shop.url())) {
                register(cluster, group, SHOPS[site], &json!({"kind": "http", "url": shop.url()}));
            } else if cluster.has_faults() && self.rng.chance(1, 6) {
                shop.move_away();
            } else if cluster.has_faults() && self.rng.chance(1, 4) {
                shop.redeploy(Time(cluster.run.now));
            }

            if self.rng.chance(1, 24)
                && cluster.run.script.has_crashes()
                && cluster.run.now + DRAIN < cluster.faults_end
                && let Some(leader) = cluster.leader_of(group)
            {
                cluster.tell(leader, Input::Drain);
                cluster.crash_later(leader, DRAIN, THINK_MAX);
            }
        }
    }

    fn serve(
        &mut self,
        cluster: &mut Cluster<'_>,
        member: u8,
        site: usize,
        ServiceCall { call, message, .. }: ServiceCall,
        course: Course,
    ) {
        let now = Time(cluster.run.now);
        if course == Course::Rejected {
            let failure = match self.rng.chance(1, 3) {
                true => shop::response(429, Some(self.rng.below(2_000))),
                false => shop::response(503, None),
            };
            return respond(cluster, member, call.service, call.failed(failure));
        }
        if let Some((failure, situation)) = self.shops[site].intercept(now, &call, &mut self.rng) {
            situation.into_iter().for_each(|situation| cluster.run.reach(situation));
            // Nobody waits for the response to a late request, or to one that was accepted.
            if !matches!(course, Course::Late | Course::Reported) {
                respond(cluster, member, call.service, call.failed(failure));
            }
            return;
        }

        let answer = self.shops[site].serve(now, &call, message, course);
        let Some(message) = answer else { return };
        match course {
            Course::Answered | Course::Rejected => respond(cluster, member, call.service, message),
            Course::Late => cluster.run.reach(SERVICE_LATE),
            Course::Unanswered | Course::Slow => {}
            Course::Broken => {
                respond(cluster, member, call.service, call.failed(shop::response(502, None)));
            }
            Course::Reported => {
                let Some(leader) = cluster.leader_of(cluster.node(member).group) else { return };
                let id = cluster.node(leader).identity.as_ref().expect("it runs").charter.cluster;
                let origin = synod_keyspaces::transactions::cluster_in_keys("synod", id);
                let kind = if call.is_compensation { "compensate" } else { "act" };
                let is_refused = matches!(message, Message::Failed { .. });
                let result = StepResult {
                    key: format!("{origin}/{}/{}/{kind}", call.saga, call.step),
                    output: (!is_refused).then(|| json!(1)),
                    refused: is_refused.then(|| "it was compensated".to_owned()),
                    stored: is_refused,
                };
                self.reports.insert(Request::post("/v1/saga-results", &result).send(cluster, leader));
            }
        }
    }
}

/// Returns the description that a group has of an external participant.
fn description(cluster: &Cluster<'_>, group: u8, name: &str) -> Option<String> {
    let known = cluster.state_of(group)?.registry().external_participants().find(|it| it.name == name)?;
    Some(String::from_utf8_lossy(&known.description).into_owned())
}

fn register(cluster: &mut Cluster<'_>, group: u8, name: &str, registration: &serde_json::Value) {
    Request::new("PUT", format!("/v1/participants/{name}"))
        .with_body(registration)
        .send_to_leader(cluster, group);
}

/// Passes the response of a shop to the member that has called it.
fn respond(cluster: &mut Cluster<'_>, member: u8, from: NodeId, message: Message) {
    cluster.tell(member, Input::Participant(Box::new(ParticipantEvent::Served { from, message })));
}
