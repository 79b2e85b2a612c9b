//! An application's machine: the host of a remote agent, with a service that fails and recovers.

use super::{AGENT_MOVED, AGENT_REFUSED, Cluster, MS, QUERY_CUT_OFF, RELAY_RETRIED, request};
use crate::cluster::{Output, root};
use crate::script::Script;
use crate::script::dice::pick;
use std::time::Duration;
use synod_consul::agent::{
    Failure, Heartbeat, HeartbeatId, HeartbeatResult, ProbeResult, Relay, RelayKind, Runner, Timing, Work,
};
use synod_consul::api::{Blocking, Operation, Read, Write};
use synod_consul::{
    Agent, CatalogVerb, Check, Command, Index, Key, Op, Polling, Probe, Query, Refusal, Role, Service, Status,
};
use synod_protocols::{Rng, Time};
use synod_service::member::{Response, TaskId, consul};

/// Name and id of the application's service, and id of its check.
pub(super) const SERVICE: &str = "shop";
/// An agent's lease and the timeout of its heartbeats, in election timeouts.
const TTL_ELECTIONS: u64 = 9;
const TIMEOUT_ELECTIONS: u32 = 2;

pub(super) struct Machine {
    pub(super) agent: Agent,
    /// The application's response to a check. `None` while it hangs.
    pub(super) health: Option<Status>,
    /// Lease time until which the cluster has promised to keep the node healthy.
    pub(super) healthy_until: u64,
    timing: Timing,
    members: usize,
    runner: Runner,
    sent: Option<Sent>,
    /// A heartbeat that the network delivers much later.
    delayed: Option<Heartbeat>,
    relayed: Option<Relayed>,
    /// Virtual time since which the network drops all of its messages.
    cut_since: Option<u64>,
}

struct Sent {
    call: TaskId,
    id: HeartbeatId,
    at: u64,
}

/// A request of the application.
struct Relayed {
    operation: Operation,
    relay: Relay,
    call: Option<TaskId>,
    began: u64,
}

impl Machine {
    pub(super) fn new(script: &Script, node: &str, address: &str) -> Machine {
        let interval = Duration::from_nanos(script.election.0);
        let timing = Timing { interval, timeout: interval * TIMEOUT_ELECTIONS };
        let members = script.nodes.into();
        let agent = Agent {
            node: node.to_owned(),
            address: address.to_owned(),
            ttl_ms: (script.election.0 * TTL_ELECTIONS).div_ceil(MS),
            role: Role::Remote { key: Key::default() },
        };
        Machine {
            runner: Runner::new(agent.clone(), timing, members),
            agent,
            health: Some(Status::Passing),
            healthy_until: 0,
            timing,
            members,
            sent: None,
            delayed: None,
            relayed: None,
            cut_since: None,
        }
    }

    pub(super) fn tick(&mut self, cluster: &mut Cluster<'_>, rng: &mut Rng) {
        if cluster.is_settling {
            self.cut_since = None;
        } else {
            self.act(cluster, rng);
        }

        let now = Time(cluster.run.now);
        for work in if now >= self.runner.deadline() { self.runner.poll(now) } else { Vec::new() } {
            match (work, self.health) {
                (Work::Send { id, member, heartbeat }, _) => self.send(cluster, rng, id, member, heartbeat),
                // The output tells the age of a result.
                (Work::Probe(run, _), Some(status)) => {
                    self.runner.on_probe(now, run, ProbeResult { status, output: now.0.to_string() });
                }
                (Work::Probe(..), None) | (Work::Cancel(_), _) => {}
            }
        }

        let Some(relayed) = &self.relayed else { return };
        let is_overdue = |since: u64| now.0 >= since.max(relayed.began) + self.agent.ttl_ms * MS;
        if relayed.relay.deadline(self.runner.contact()).is_some_and(|deadline| now >= deadline) {
            self.retry(cluster, Failure::Unknown);
        } else if matches!(relayed.operation, Operation::Read(_)) && self.cut_since.is_some_and(is_overdue) {
            cluster.violation("agents", format!("a query at {} has outlasted the lease", self.agent.node));
        }
    }

    pub(super) fn on_output(&mut self, cluster: &mut Cluster<'_>, call: TaskId, output: &Output) {
        if self.cut_since.is_some() {
            return;
        }
        if let Some(sent) = self.sent.take_if(|sent| sent.call == call) {
            self.on_heartbeat(cluster, &sent, output);
        } else if self.relayed.as_ref().is_some_and(|relayed| relayed.call == Some(call)) {
            match output {
                Output::End(Err(why)) if !why.is_outcome_unknown() => {
                    self.retry(cluster, Failure::NotExecuted)
                }
                Output::End(Err(_)) | Output::Lost => self.retry(cluster, Failure::Unknown),
                Output::Part(_) | Output::End(Ok(_)) => {
                    self.relayed = None;
                    self.runner.hurry();
                }
            }
        }
    }

    /// Makes a random request or injects a fault.
    fn act(&mut self, cluster: &mut Cluster<'_>, rng: &mut Rng) {
        match rng.below(64) {
            0 => self.cut_since = self.cut_since.or(Some(cluster.run.now)),
            1 | 2 => self.cut_since = None,
            3 => {
                self.runner = Runner::new(self.agent.clone(), self.timing, self.members);
                self.sent = None;
                self.relayed = None;
            }
            4..=11 => self.health = pick(rng, &[Some(Status::Passing), Some(Status::Critical), None]),
            12..=15 => {
                if let Some((heartbeat, member)) = self.delayed.take().zip(cluster.any_member(0, rng)) {
                    cluster.call(member, root(), request(Operation::Heartbeat(heartbeat)));
                }
            }
            16..=27 if self.relayed.is_none() => self.begin_request(cluster, rng),
            _ => {}
        }
    }

    fn send(
        &mut self,
        cluster: &mut Cluster<'_>,
        rng: &mut Rng,
        id: HeartbeatId,
        member: usize,
        heartbeat: Heartbeat,
    ) {
        let at = cluster.run.now;
        if let Some(abandoned) = self.sent.take() {
            cluster.cancel(abandoned.call, 0);
        }
        if !heartbeat.reports.is_empty() && !cluster.is_settling && rng.chance(1, 4) {
            self.delayed = Some(heartbeat);
        } else if self.cut_since.is_none() {
            match connect(cluster, member, Operation::Heartbeat(heartbeat)) {
                Some(call) => self.sent = Some(Sent { call, id, at }),
                None => self.runner.on_heartbeat(Time(at), id, HeartbeatResult::Failed),
            }
        }
    }

    fn on_heartbeat(&mut self, cluster: &mut Cluster<'_>, sent: &Sent, output: &Output) {
        let result = match output {
            Output::End(Ok(Response::Consul(consul::Response::Heartbeat(result)))) => match result {
                Ok(acknowledgement) => {
                    self.healthy_until = cluster.run.lease_time.at(sent.at) + self.agent.ttl_ms * MS;
                    HeartbeatResult::Acknowledged(acknowledgement.clone())
                }
                Err(Refusal::UsersChanged) => HeartbeatResult::Failed,
                Err(_) => {
                    cluster.run.reach(AGENT_REFUSED);
                    HeartbeatResult::Refused
                }
            },
            _ => HeartbeatResult::Failed,
        };
        let before = self.runner.contact();
        self.runner.on_heartbeat(Time(cluster.run.now), sent.id, result);
        if !before.is_lost && before.member != self.runner.contact().member {
            cluster.run.reach(AGENT_MOVED);
        }
    }

    fn begin_request(&mut self, cluster: &mut Cluster<'_>, rng: &mut Rng) {
        let contact = self.runner.contact();
        let (kind, operation) = match contact.key.filter(|_| rng.chance(2, 3)) {
            Some(key) => (RelayKind::Write, self.registration(key, rng)),
            None => {
                let blocking = Some(Blocking { seen: Index(u64::MAX), wait: self.timing.timeout });
                let read = Read { query: Query::Key("lock".into()), is_stale: false, blocking };
                (RelayKind::Idempotent, Operation::Read(read))
            }
        };
        let relay = Relay::new(Time(cluster.run.now), kind, self.timing, self.members, contact);
        self.relayed = Some(Relayed { operation, relay, call: None, began: cluster.run.now });
        self.attempt(cluster);
    }

    fn attempt(&mut self, cluster: &mut Cluster<'_>) {
        let Some(relayed) = self.relayed.as_mut().filter(|_| self.cut_since.is_none()) else { return };
        relayed.call = connect(cluster, relayed.relay.member(), relayed.operation.clone());
        if relayed.call.is_none() {
            self.retry(cluster, Failure::NotExecuted);
        }
    }

    fn retry(&mut self, cluster: &mut Cluster<'_>, failure: Failure) {
        let Some(mut relayed) = self.relayed.take() else { return };
        if let Some(call) = relayed.call.take() {
            cluster.cancel(call, 0);
        }
        if relayed.relay.retry(Time(cluster.run.now), failure, self.runner.contact()) {
            cluster.run.reach(RELAY_RETRIED);
            self.relayed = Some(relayed);
            self.attempt(cluster);
        } else if self.cut_since.is_some() && matches!(relayed.operation, Operation::Read(_)) {
            cluster.run.reach(QUERY_CUT_OFF);
        }
    }

    /// Returns a registration. Its random port tells it from all others.
    fn registration(&self, key: Key, rng: &mut Rng) -> Operation {
        let node = || self.agent.node.clone();
        let id = || SERVICE.to_owned();
        let interval_ms = self.timing.interval.as_millis() as u64;
        let timeout_ms = interval_ms * rng.between(1, 2);
        let polling = Polling { interval_ms, timeout_ms, is_remote: true, ..Polling::default() };
        let address = self.agent.address.clone();
        let service = Service { id: id(), name: id(), address, port: rng.next(), ..Service::default() };
        let check = Check { id: id(), service: id(), probe: Probe::Connect { polling }, ..Check::default() };
        let ops = vec![
            Op::RequireKey { node: node(), key },
            Op::Service { verb: CatalogVerb::Set, node: node(), service },
            Op::Check { verb: CatalogVerb::Ensure, node: node(), check },
        ];
        Operation::Write(Write { command: Command::Txn { ops }, returns_reads: false })
    }
}

/// Begins a call at the member with this position in an agent's list, unless it refuses the connection.
fn connect(cluster: &mut Cluster<'_>, position: usize, operation: Operation) -> Option<TaskId> {
    let members = cluster.known_members(0);
    let member = members.into_iter().cycle().nth(position).filter(|member| cluster.node(*member).is_up())?;
    Some(cluster.call(member, root(), request(operation)))
}
