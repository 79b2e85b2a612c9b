//! Orders of seats at an HTTP service with two-phase commit, through the server's [`Reservations`].
//!
//! The service follows the rules, but its gateway fails before or after a request, and some requests outlast an
//! election. Each seat has only one buyer, who repeats the order until it has an outcome. So an order must be
//! declined only if its seat was sold out from the start, and in the end no seat may stay reserved.

use super::{ORDER_DECLINED, OWN_RESERVATION, RESERVATION_INHERITED};
use crate::cluster::{Alarms, Cluster, Output, Workload};
use crate::script::{Api, Script};
use crate::workloads::http::{Answer, Request};
use crate::workloads::{MS, rng_of};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use synod_keyspaces::processes::{ProcessMessage, coordinator_of};
use synod_protocols::{NodeId, Rng, Time};
use synod_service::member::transactions::reservations::{self, Exchange, Reply, Reservations};
use synod_service::member::transactions::service_response::Response;
use synod_service::member::transactions::{ParticipantEffect, ParticipantEvent};
use synod_service::member::{Input, TaskId};

/// Name of the participant.
const SEATS: &str = "seats";
/// One seat in this many is sold out from the start.
const SOLD_OUT_EVERY: u64 = 4;
/// Timeout of an order, in milliseconds.
const TIMEOUT_MS: u64 = 2_000;
/// Time after which the buyer gives up a request.
const PATIENCE: u64 = 2 * TIMEOUT_MS * MS;
/// Maximum pause between the buyer's requests.
const THINK_MAX: u64 = 200 * MS;
/// Maximum duration of a slow request.
const SLOW_MAX: u64 = 1_500 * MS;
/// Number of the random numbers, among those of the keyspaces' workload.
const ACTOR: u64 = 1;

enum Alarm {
    Buy,
    GiveUp(TaskId),
    /// The service executes a request. Its response goes to the caller, if there still is one.
    Execute(Box<reservations::Request>, Option<Caller>),
    Reply(Caller, Reply),
}

#[derive(Clone, Copy)]
struct Caller {
    member: u8,
    adapter: u64,
    exchange: Exchange,
}

/// The adapter of a leader.
struct Adapter {
    number: u64,
    incarnation: u32,
    coordinator: NodeId,
    participant: NodeId,
    reservations: Reservations,
}

pub(crate) struct BoxOffice {
    alarms: Alarms<Alarm>,
    rng: Rng,
    adapters: BTreeMap<u8, Adapter>,
    adapter_count: u64,
    service: Service,
    /// The seat of the current order. All earlier orders have their outcomes.
    seat: u64,
    is_ordering: bool,
    call: Option<TaskId>,
}

#[derive(Default)]
struct Service {
    /// Seats by the names of their transactions.
    reserved: BTreeMap<String, u64>,
    sold: BTreeSet<u64>,
    /// Names of the transactions that can no longer be prepared.
    ended: BTreeSet<String>,
}

impl Workload for BoxOffice {
    fn begin(&mut self, cluster: &mut Cluster<'_>) {
        self.alarms.set(cluster, THINK_MAX, Alarm::Buy);
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_>, token: u32) {
        match self.alarms.take(token) {
            Alarm::Buy => self.buy(cluster),
            Alarm::GiveUp(call) if self.call == Some(call) => {
                cluster.cancel(call, 0);
                self.on_answer(cluster, &Answer::Unknown);
            }
            Alarm::GiveUp(_) => {}
            Alarm::Execute(request, caller) => {
                let reply = self.service.execute(cluster, &request);
                caller.into_iter().for_each(|caller| self.on_reply(cluster, caller, reply.clone()));
            }
            Alarm::Reply(caller, reply) => self.on_reply(cluster, caller, reply),
        }
    }

    fn on_output(&mut self, cluster: &mut Cluster<'_>, _: u8, call: TaskId, output: Output) {
        let answer = Answer::receive(cluster, call, output);
        if self.call == Some(call) {
            self.on_answer(cluster, &answer);
        }
    }

    fn on_participant_effect(&mut self, cluster: &mut Cluster<'_>, member: u8, effect: &ParticipantEffect) {
        let outputs = match effect {
            ParticipantEffect::SendToService(sent, time_left) => self
                .adapter(cluster, member)
                .map(|adapter| adapter.reservations.on_message(sent.message.clone(), *time_left)),
            ParticipantEffect::Sweep => self.adapter(cluster, member).map(|it| it.reservations.sweep()),
            ParticipantEffect::Disconnect => self.adapters.remove(&member).and(None),
            _ => None,
        };
        self.execute(cluster, member, outputs.unwrap_or_default());
    }

    fn unfinished(&mut self, _: &mut Cluster<'_>) -> Option<String> {
        if self.is_ordering {
            return Some(format!("the order of seat {} has no outcome", self.seat));
        }
        self.service
            .reserved
            .first_key_value()
            .map(|(name, seat)| format!("{name} still reserves seat {seat}"))
    }

    fn finish(&mut self, cluster: &mut Cluster<'_>, has_settled: bool) {
        let bought: BTreeSet<u64> = (0..self.seat).filter(|seat| !is_sold_out(*seat)).collect();
        if has_settled && bought != self.service.sold {
            let detail = format!("the seats {bought:?} were bought, but {:?} are sold", self.service.sold);
            cluster.violation("commits are atomic and durable", detail);
        }
    }
}

/// The buyer.
impl BoxOffice {
    pub(crate) fn new(script: &Script) -> BoxOffice {
        BoxOffice {
            alarms: Alarms::new(),
            rng: rng_of(script, Api::Keyspaces, ACTOR),
            adapters: BTreeMap::new(),
            adapter_count: 0,
            service: Service::default(),
            seat: 0,
            is_ordering: false,
            call: None,
        }
    }

    fn buy(&mut self, cluster: &mut Cluster<'_>) {
        if !self.is_ordering && !cluster.has_faults() {
            return;
        }
        let member = cluster.any_member(0, &mut self.rng);
        let Some(member) = member.filter(|member| participant_at(cluster, *member).is_some()) else {
            let registration = json!({"kind": "http", "url": "http://seats.example", "two-phase": true});
            let request = Request::new("PUT", format!("/v1/participants/{SEATS}")).with_body(&registration);
            request.send_to_leader(cluster, 0);
            return self.alarms.set(cluster, THINK_MAX, Alarm::Buy);
        };

        let order = json!({
            "order": {"id": format!("seat-{}", self.seat)},
            "branches": [{"participant": SEATS, "work": [self.seat]}],
            "timeout-ms": TIMEOUT_MS,
        });
        let call = Request::post("/v1/transactions", &order).send(cluster, member);
        self.call = Some(call);
        self.is_ordering = true;
        self.alarms.set(cluster, PATIENCE, Alarm::GiveUp(call));
    }

    fn on_answer(&mut self, cluster: &mut Cluster<'_>, answer: &Answer) {
        self.call = None;
        self.alarms.set(cluster, self.rng.between(MS, THINK_MAX), Alarm::Buy);
        let is_declined = match answer.ended().map(|ended| ended.abort) {
            Some(None) => false,
            Some(Some(code)) if code == "declined" => true,
            _ => return,
        };
        if is_declined != is_sold_out(self.seat) {
            let outcome = if is_declined { "declined, but nobody else wants it" } else { "sold twice" };
            cluster.violation(
                "orders are declined only by the data",
                format!("seat {} is {outcome}", self.seat),
            );
        }
        if is_declined {
            cluster.run.reach(ORDER_DECLINED);
        }
        self.seat += 1;
        self.is_ordering = false;
    }
}

/// The adapters, and the network between them and the service.
impl BoxOffice {
    fn adapter(&mut self, cluster: &Cluster<'_>, member: u8) -> Option<&mut Adapter> {
        let node = cluster.node(member);
        let incarnation = node.state.incarnation;
        if self.adapters.get(&member).is_none_or(|known| known.incarnation != incarnation) {
            let participant = participant_at(cluster, member)?;
            let coordinator = coordinator_of(node.identity.as_ref()?.charter.cluster);
            let reservations = Reservations::new(Time(cluster.run.now), coordinator, participant);
            self.adapter_count += 1;
            let number = self.adapter_count;
            self.adapters
                .insert(member, Adapter { number, incarnation, coordinator, participant, reservations });
        }
        self.adapters.get_mut(&member)
    }

    fn execute(&mut self, cluster: &mut Cluster<'_>, member: u8, outputs: Vec<reservations::Output>) {
        for output in outputs {
            let Some(&Adapter { number, coordinator, participant, .. }) = self.adapters.get(&member) else {
                return;
            };
            match output {
                reservations::Output::Send(exchange, request) => {
                    self.send(cluster, Caller { member, adapter: number, exchange }, request);
                }
                reservations::Output::Tell(message) => {
                    let sent = ProcessMessage { from: participant, to: coordinator, message };
                    cluster.tell(member, Input::Participant(Box::new(ParticipantEvent::Message(sent))));
                }
                reservations::Output::Warn(_) => {}
            }
        }
    }

    fn send(&mut self, cluster: &mut Cluster<'_>, caller: Caller, request: reservations::Request) {
        if matches!(caller.exchange, Exchange::Explain(_)) && !self.service.reserved.is_empty() {
            cluster.run.reach(RESERVATION_INHERITED);
        }
        let fault = cluster.has_faults().then(|| self.rng.below(12));
        let delay = self.rng.between(MS, if matches!(fault, Some(0..4)) { SLOW_MAX } else { 10 * MS });
        let timeout = request.timeout.as_nanos() as u64;
        let failure = match fault {
            _ if delay > timeout => Some((timeout, Reply::Silence)),
            Some(4 | 5) => Some((self.rng.between(MS, 20 * MS), response(502, &Value::Null))),
            _ => None,
        };

        if fault != Some(5) || failure.is_none() {
            let caller = failure.is_none().then_some(caller);
            self.alarms.set(cluster, delay, Alarm::Execute(Box::new(request), caller));
        }
        if let Some((delay, reply)) = failure {
            self.alarms.set(cluster, delay, Alarm::Reply(caller, reply));
        }
    }

    fn on_reply(&mut self, cluster: &mut Cluster<'_>, caller: Caller, reply: Reply) {
        let incarnation =
            cluster.member(caller.member).map(|_| cluster.node(caller.member).state.incarnation);
        let is_alive = |it: &&mut Adapter| it.number == caller.adapter && Some(it.incarnation) == incarnation;
        if let Some(adapter) = self.adapters.get_mut(&caller.member).filter(is_alive) {
            let outputs = adapter.reservations.on_reply(Time(cluster.run.now), caller.exchange, reply);
            self.execute(cluster, caller.member, outputs);
        }
    }
}

impl Service {
    fn execute(&mut self, cluster: &mut Cluster<'_>, request: &reservations::Request) -> Reply {
        let body: Value =
            serde_json::from_slice(request.body.as_deref().unwrap_or_default()).unwrap_or_default();
        let name = body["transaction"].as_str().unwrap_or_default().to_owned();
        cluster.note(|| format!("the box office executes {} {body}", request.path));
        match &*request.path {
            "/prepare" => {
                let seat = body["work"][0].as_u64().expect("the work is a seat");
                let is_reserved = self.reserved.values().any(|other| *other == seat);
                if is_reserved {
                    cluster.run.reach(OWN_RESERVATION);
                }
                if is_reserved || is_sold_out(seat) || self.sold.contains(&seat) || self.ended.contains(&name)
                {
                    return response(409, &json!({"error": "sold out", "stored": true}));
                }
                self.reserved.insert(name, seat);
            }
            "/commit" | "/abort" => {
                self.sold.extend(self.reserved.remove(&name).filter(|_| request.path == "/commit"));
                self.ended.insert(name);
            }
            _ => return response(200, &json!({"prepared": Vec::from_iter(self.reserved.keys())})),
        }
        response(200, &json!({}))
    }
}

fn response(status: u16, body: &Value) -> Reply {
    let body = body.to_string();
    let failure =
        Response { status, body: body.as_bytes(), retry_after_ms: None }.failure(std::iter::empty());
    failure.map_or_else(|| Reply::Done(Some(body.into())), Reply::Failed)
}

fn is_sold_out(seat: u64) -> bool {
    seat % SOLD_OUT_EVERY == SOLD_OUT_EVERY - 1
}

/// Returns the id of the service, if a member knows it.
fn participant_at(cluster: &Cluster<'_>, member: u8) -> Option<NodeId> {
    let registry = cluster.node(member).replica()?.machine().registry();
    registry.external_participants().find(|it| it.name == SEATS).map(|it| NodeId(it.id.0))
}
