//! An application's machine: the host of a remote agent, with a service that fails and recovers.

use super::{AGENT_LEFT, AGENT_MOVED, AGENT_REFUSED, Cluster, MEMBER_LEARNED, MS, QUERY_CUT_OFF};
use super::{REGISTERED_OFFLINE, RELAY_RETRIED, request};
use crate::cluster::{Output, root};
use crate::script::Script;
use crate::script::dice::pick;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_consul::agent::{
    AgentFile, Failure, HeartbeatResult, MessageId, ProbeResult, PublicationResult, Relay, RelayKind, Runner,
    Standing, Start, Timing, Token, Work,
};
use synod_consul::api::{Blocking, Operation, Read, Write, relayed};
use synod_consul::{
    Agent, CatalogVerb, Check, Command, Content, Index, Key, Op, Permissions, Polling, Probe, Query, Role,
    Service, Status, Verb,
};
use synod_protocols::{Rng, Time};
use synod_service::member::consul::rejections;
use synod_service::member::{Response, TaskId, consul};

/// Name and id of the application's service, and id of its check.
pub(super) const SERVICE: &str = "shop";
/// The key that the application writes through its agent.
pub(super) const RELAYED_KEY: &str = "relayed";
/// The only address that an agent is given. It is a name of the first member that runs.
const SEED: &str = "seed";
/// An agent's lease, the time for which its failed node stays, and its timeout, in election timeouts.
const TTL_ELECTIONS: u64 = 9;
const RETENTION_ELECTIONS: u64 = 6;
const TIMEOUT_ELECTIONS: u32 = 2;

pub(super) struct Machine {
    /// The agent, with the key of its last start.
    pub(super) agent: Agent,
    /// An agent, and the lease time until which the cluster has promised to keep its node healthy.
    pub(super) promise: Option<(Agent, u64)>,
    /// Heartbeats from before this virtual time promise nothing, because the node was deleted on purpose.
    voided_at: u64,
    /// The last virtual time at which the running agent had reason to take the instance for healthy.
    pub(super) vouched_at: u64,
    /// The application's response to a check. `None` while it hangs.
    health: Option<Status>,
    registered: Option<Registered>,
    timing: Timing,
    boots: u64,
    /// Virtual time at which an agent that is down starts again.
    starts_at: u64,
    file: Option<Bytes>,
    process: Option<Process>,
    /// A message that the network delivers much later.
    delayed: Option<Operation>,
    /// Virtual time since which the network drops all of its messages.
    cut_since: Option<u64>,
}

#[derive(Clone, Copy)]
struct Registered {
    port: u16,
    has_check: bool,
}

/// One run of the agent.
struct Process {
    runner: Runner,
    sent: BTreeMap<TaskId, Sent>,
    relayed: Option<Relayed>,
    /// True if the last run of the check has succeeded.
    has_passed: bool,
    /// Virtual time at which it stops, even if it could not leave.
    exits_at: Option<u64>,
}

struct Sent {
    id: MessageId,
    at: u64,
    is_heartbeat: bool,
}

/// A request of the application.
struct Relayed {
    operation: Operation,
    relay: Relay,
    call: Option<TaskId>,
    began: u64,
}

impl Machine {
    /// Creates a machine whose agent starts at its first tick.
    pub(super) fn new(script: &Script, node: &str, number: u64) -> Machine {
        let interval = Duration::from_nanos(script.election.0);
        let ms = |elections: u64| (script.election.0 * elections).div_ceil(MS);
        Machine {
            agent: Agent {
                node: node.to_owned(),
                address: format!("fd00::{number:x}"),
                ttl_ms: ms(TTL_ELECTIONS),
                role: Role::Remote { key: Key::default(), retention_ms: ms(RETENTION_ELECTIONS) },
            },
            promise: None,
            voided_at: 0,
            vouched_at: 0,
            health: Some(Status::Passing),
            registered: None,
            timing: Timing { interval, timeout: interval * TIMEOUT_ELECTIONS },
            boots: 0,
            starts_at: 0,
            file: None,
            process: None,
            delayed: None,
            cut_since: None,
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Returns the address and the port of the service, if DNS should have them.
    pub(super) fn healthy_instance(&self) -> Option<(String, u16)> {
        let registered =
            self.registered.filter(|it| !it.has_check || self.health == Some(Status::Passing))?;
        Some((self.agent.address.clone(), registered.port))
    }

    /// Stops the agent until its node has failed. The application hangs when the agent returns.
    pub(super) fn hang(&mut self, cluster: &mut Cluster<'_>) {
        self.stop(cluster);
        self.starts_at = cluster.run.now + 2 * self.agent.ttl_ms * MS;
        self.health = None;
    }

    /// Ends a partition or a downtime.
    pub(super) fn come_back(&mut self) {
        self.cut_since = None;
        self.starts_at = 0;
    }

    pub(super) fn void_promises(&mut self, now: u64) {
        self.promise = None;
        self.voided_at = now;
    }

    pub(super) fn tick(&mut self, cluster: &mut Cluster<'_>, rng: &mut Rng) {
        if cluster.is_settling {
            self.cut_since = None;
        } else if self.is_running() {
            self.act(cluster, rng);
        } else if cluster.run.now >= self.starts_at {
            self.start(cluster, rng);
        }
        self.run(cluster, rng);
        self.watch_request(cluster);
    }

    pub(super) fn on_output(&mut self, cluster: &mut Cluster<'_>, call: TaskId, output: &Output) {
        let Some(process) = self.process.as_mut().filter(|_| self.cut_since.is_none()) else { return };
        match process.sent.remove(&call) {
            Some(sent) if sent.is_heartbeat => self.on_heartbeat(cluster, &sent, output),
            Some(sent) => process.runner.on_publication(Time(cluster.run.now), sent.id, published(output)),
            None if process.relayed.as_ref().is_some_and(|relayed| relayed.call == Some(call)) => {
                match output {
                    Output::End(Err(why)) if !why.is_outcome_unknown() => {
                        self.retry(cluster, Failure::NotExecuted)
                    }
                    Output::End(Err(_)) | Output::Lost => self.retry(cluster, Failure::Unknown),
                    Output::Part(_) | Output::End(Ok(_)) => process.relayed = None,
                }
            }
            None => {}
        }
    }

    /// Ends the agent's process at once.
    pub(super) fn stop(&mut self, cluster: &mut Cluster<'_>) {
        let Some(mut process) = self.process.take() else { return };
        self.file = process.runner.take_unsaved().or(self.file.take());
        let relayed = process.relayed.and_then(|relayed| relayed.call);
        process.sent.into_keys().chain(relayed).for_each(|call| cluster.cancel(call, 0));
    }

    fn start(&mut self, cluster: &mut Cluster<'_>, rng: &mut Rng) {
        let node = self.agent.node.clone();
        let start =
            Start { node, boot: self.boots.to_string(), key: Key(rng.next()), seeds: vec![SEED.into()] };
        let is_new = self.file.is_none();
        let file = AgentFile::open(self.file.clone(), start).expect("the agent has written it");
        if let Role::Remote { key, .. } = &mut self.agent.role {
            *key = file.key();
        }
        let runner = Runner::new(Time(cluster.run.now), self.agent.clone(), self.timing, file);
        self.process =
            Some(Process { runner, sent: BTreeMap::new(), relayed: None, has_passed: false, exits_at: None });
        if is_new {
            self.register(cluster, rng);
        }
    }

    /// Makes a random request or injects a fault.
    fn act(&mut self, cluster: &mut Cluster<'_>, rng: &mut Rng) {
        let process = self.process.as_mut().expect("it runs");
        let now = cluster.run.now;
        match rng.below(128) {
            0 | 1 => self.cut_since = self.cut_since.or(Some(now)),
            2..6 => self.cut_since = None,
            // The agent crashes, or is upgraded.
            6 | 7 => {
                if rng.chance(1, 2) {
                    process.runner.hand_over();
                }
                self.stop(cluster);
                self.start(cluster, rng);
            }
            // The machine or the agent is down for a while. The application may need longer.
            8 | 9 => {
                self.stop(cluster);
                self.starts_at = now + self.agent.ttl_ms * MS * rng.between(0, 3);
                self.boots += u64::from(rng.chance(1, 3));
                self.health = pick(rng, &[Some(Status::Passing), None]);
            }
            10 => {
                self.starts_at = now + self.agent.ttl_ms * MS / 2;
                process.runner.leave();
                process.exits_at = Some(now + self.agent.ttl_ms * MS / 2);
                self.void_promises(now);
            }
            11..31 => self.health = pick(rng, &[Some(Status::Passing), Some(Status::Critical), None]),
            31..37 => {
                if let Some((operation, member)) = self.delayed.take().zip(cluster.any_member(0, rng)) {
                    cluster.call(member, root(), request(operation));
                }
            }
            37..42 => self.register(cluster, rng),
            42..58 if process.relayed.is_none() => self.begin_request(cluster, rng),
            _ => {}
        }
    }

    /// Does the agent's work.
    fn run(&mut self, cluster: &mut Cluster<'_>, rng: &mut Rng) {
        let Some(process) = &mut self.process else { return };
        let now = Time(cluster.run.now);
        // A message may have the result from before a probe of the same poll.
        let had_passed = process.has_passed;
        let mut messages = Vec::new();
        for work in if now >= process.runner.deadline() { process.runner.poll(now) } else { Vec::new() } {
            match (work, self.health) {
                (Work::Send { id, member, heartbeat }, _) => {
                    messages.push((id, member, Operation::Heartbeat(heartbeat)));
                }
                (Work::Publish { id, member, publication, .. }, _) => {
                    let command = Command::Publish { agent: self.agent.clone(), publication };
                    messages.push((id, member, Operation::Write(Write { command, returns_reads: false })));
                }
                // The output tells the age of a result.
                (Work::Probe(run, _), Some(status)) => {
                    process.has_passed = status == Status::Passing;
                    process.runner.on_probe(now, run, ProbeResult { status, output: now.0.to_string() });
                }
                (Work::Probe(..), None) | (Work::Cancel(_), _) => {}
            }
        }
        if self.registered.is_some_and(|it| !it.has_check || had_passed || process.has_passed) {
            self.vouched_at = now.0;
        }
        self.file = process.runner.take_unsaved().or(self.file.take());

        let has_ended = process.runner.has_left() || process.exits_at.is_some_and(|time| now.0 >= time);
        messages
            .into_iter()
            .for_each(|(id, member, operation)| self.send(cluster, rng, id, &member, operation));
        if has_ended {
            self.stop(cluster);
        }
    }

    fn send(
        &mut self,
        cluster: &mut Cluster<'_>,
        rng: &mut Rng,
        id: MessageId,
        member: &str,
        operation: Operation,
    ) {
        let process = self.process.as_mut().expect("it runs");
        let at = cluster.run.now;
        let timeout = self.timing.timeout.as_nanos() as u64;
        process.sent.retain(|call, sent| {
            let is_open = at < sent.at + timeout;
            if !is_open {
                cluster.cancel(*call, 0);
            }
            is_open
        });

        let is_heartbeat = matches!(operation, Operation::Heartbeat(_));
        let changes_records = match &operation {
            Operation::Heartbeat(it) => it.is_leaving || it.reports.len() + it.strays.len() > 0,
            _ => true,
        };
        if changes_records && !cluster.is_settling && rng.chance(1, 3) {
            self.delayed.get_or_insert(operation);
        } else if self.cut_since.is_none() {
            match connect(cluster, member, operation) {
                Some(call) => _ = process.sent.insert(call, Sent { id, at, is_heartbeat }),
                None if is_heartbeat => process.runner.on_heartbeat(Time(at), id, HeartbeatResult::Failed),
                None => process.runner.on_publication(Time(at), id, PublicationResult::Failed),
            }
        }
    }

    fn on_heartbeat(&mut self, cluster: &mut Cluster<'_>, sent: &Sent, output: &Output) {
        let is_staying = self.process.as_ref().is_some_and(|process| process.exits_at.is_none());
        let result = acknowledged(output);
        match &result {
            HeartbeatResult::Acknowledged(acknowledgement) => {
                if acknowledgement.standing == Standing::Healthy && sent.at > self.voided_at && is_staying {
                    let until = cluster.run.lease_time.at(sent.at) + self.agent.ttl_ms * MS;
                    self.promise = Some((self.agent.clone(), until));
                }
            }
            HeartbeatResult::Refused => cluster.run.reach(AGENT_REFUSED),
            HeartbeatResult::Failed => {}
        }

        let runner = &mut self.process.as_mut().expect("it runs").runner;
        let before = runner.contact();
        runner.on_heartbeat(Time(cluster.run.now), sent.id, result);
        let member = &runner.contact().members[0];
        if runner.has_left() {
            cluster.run.reach(AGENT_LEFT);
        } else if !before.is_lost && before.members[0] != *member {
            cluster.run.reach(if before.members[0] == SEED { MEMBER_LEARNED } else { AGENT_MOVED });
        }
    }

    /// Registers the service on a new port, with or without a check, or deregisters it.
    fn register(&mut self, cluster: &mut Cluster<'_>, rng: &mut Rng) {
        let process = self.process.as_mut().expect("it runs");
        let old = self.registered;
        let new = Registered { port: rng.next() as u16, has_check: rng.chance(3, 4) };
        self.registered = (old.is_none() || rng.chance(3, 4)).then_some(new);
        process.has_passed &= old.is_some_and(|old| old.has_check);

        let node = || self.agent.node.clone();
        let id = || SERVICE.to_owned();
        let address = self.agent.address.clone();
        let service = Service { id: id(), name: id(), address, port: new.port.into(), ..Service::default() };
        let interval_ms = self.timing.interval.as_millis() as u64;
        let polling =
            Polling { interval_ms, timeout_ms: interval_ms * rng.between(1, 2), ..Polling::default() };
        let check = Check { id: id(), service: id(), probe: Probe::Connect { polling }, ..Check::default() };
        let verb = |is_set| if is_set { CatalogVerb::Set } else { CatalogVerb::Delete };
        let ops = vec![
            Op::Service { verb: verb(self.registered.is_some()), node: node(), service },
            Op::Check { verb: verb(self.registered.is_some_and(|it| it.has_check)), node: node(), check },
        ];

        let is_offline = process.runner.contact().is_failing;
        if is_offline {
            cluster.run.reach(REGISTERED_OFFLINE);
        }
        let caller = process.runner.caller(Token("root".into()), (!is_offline).then(Permissions::default));
        let caller = caller.expect("it has a token");
        maybe_hash(&mut process.runner, &caller.token);
        let executed = process.runner.execute(Time(cluster.run.now), &caller, Command::Txn { ops });
        maybe_hash(&mut process.runner, &caller.token);
        cluster
            .require("agents", executed.map(drop).map_err(|why| format!("a registration has failed: {why}")));
    }
}

/// The requests that the agent relays.
impl Machine {
    fn begin_request(&mut self, cluster: &mut Cluster<'_>, rng: &mut Rng) {
        let (kind, operation) = if rng.chance(2, 3) {
            // Its random flags tell it from all others.
            let verb = Verb::Set { content: Content { flags: rng.next(), ..Content::default() } };
            let command = Command::Txn { ops: vec![Op::Key { key: RELAYED_KEY.into(), verb }] };
            (RelayKind::Write, Operation::Write(Write { command, returns_reads: false }))
        } else {
            let blocking = Some(Blocking { seen: Index(u64::MAX), wait: self.timing.timeout });
            let read = Read { query: Query::Key("lock".into()), is_stale: false, blocking };
            (RelayKind::Idempotent, Operation::Read(read))
        };
        let process = self.process.as_mut().expect("it runs");
        let relay = Relay::new(Time(cluster.run.now), kind, self.timing, &process.runner.contact());
        process.relayed = Some(Relayed { operation, relay, call: None, began: cluster.run.now });
        self.attempt(cluster);
    }

    fn watch_request(&mut self, cluster: &mut Cluster<'_>) {
        let Some(Process { runner, relayed: Some(relayed), .. }) = &self.process else { return };
        let now = Time(cluster.run.now);
        let is_overdue = |since: u64| now.0 >= since.max(relayed.began) + self.agent.ttl_ms * MS;
        if relayed.relay.deadline(&runner.contact()).is_some_and(|deadline| now >= deadline) {
            self.retry(cluster, Failure::Unknown);
        } else if matches!(relayed.operation, Operation::Read(_)) && self.cut_since.is_some_and(is_overdue) {
            cluster.violation("agents", format!("a query at {} has outlasted the lease", self.agent.node));
        }
    }

    fn attempt(&mut self, cluster: &mut Cluster<'_>) {
        let process = self.process.as_mut().expect("it runs");
        let Some(relayed) = process.relayed.as_mut().filter(|_| self.cut_since.is_none()) else { return };
        relayed.call = connect(cluster, relayed.relay.member(), relayed.operation.clone());
        if relayed.call.is_none() {
            self.retry(cluster, Failure::NotExecuted);
        }
    }

    fn retry(&mut self, cluster: &mut Cluster<'_>, failure: Failure) {
        let process = self.process.as_mut().expect("it runs");
        let Some(mut relayed) = process.relayed.take() else { return };
        if let Some(call) = relayed.call.take() {
            cluster.cancel(call, 0);
        }
        if relayed.relay.retry(Time(cluster.run.now), failure, &process.runner.contact()) {
            cluster.run.reach(RELAY_RETRIED);
            process.relayed = Some(relayed);
            self.attempt(cluster);
        } else if self.cut_since.is_some() && matches!(relayed.operation, Operation::Read(_)) {
            cluster.run.reach(QUERY_CUT_OFF);
        }
    }
}

/// Takes the end of a heartbeat through the member's response, as `synod agent` does.
fn acknowledged(output: &Output) -> HeartbeatResult {
    let reply = match output {
        Output::End(Ok(Response::Consul(consul::Response::Heartbeat(result)))) => {
            relayed::acknowledgement(result)
        }
        Output::End(Err(why)) => rejections::translate(why.clone(), false),
        _ => return HeartbeatResult::Failed,
    };
    relayed::heartbeat_result(reply.status, reply.body)
}

/// Same as [`acknowledged`], for a publication.
fn published(output: &Output) -> PublicationResult {
    let reply = match output {
        Output::End(Ok(Response::Consul(consul::Response::Written(result)))) => relayed::published(result),
        Output::End(Err(why)) => rejections::translate_for_publication(why.clone()),
        _ => return PublicationResult::Failed,
    };
    relayed::publication_result(reply.status, &reply.body)
}

/// Gives the agent the hash of a token. Here it need not be slow, nor hide the token.
fn maybe_hash(runner: &mut Runner, token: &Token) {
    if let Some(salt) = runner.salt_for(token) {
        runner.on_hash(token, format!("{} {}", salt.0, token.0));
    }
}

/// Begins a call at the member with this address, unless it refuses the connection.
fn connect(cluster: &mut Cluster<'_>, address: &str, operation: Operation) -> Option<TaskId> {
    let is_named = |member: &u8| address == SEED || address == member.to_string();
    let machines = if address == SEED { cluster.known_members(0) } else { cluster.machines_of(0).collect() };
    let member = machines.into_iter().find(|member| is_named(member) && cluster.node(*member).is_up())?;
    Some(cluster.call(member, root(), request(operation)))
}
