//! Sagas that wait for a time and for a person.
//!
//! A booking holds a seat, waits for a timer and then for an approval, and issues a ticket with the
//! approval's value. Up to three people approve, refuse or skip the timer, at any time before, during or
//! after the waits. Each repeats the request until it has an answer. The checks are:
//!
//! - No timer ends early, and no deadline passes early, unless the timer was skipped.
//! - An acknowledged decision is the only one, and determines the end. A declined one has no effect.
//! - A booking without an approval is compensated.
//! - The waits of a [restored](restored) booking continue.

mod restored;

use super::{APPROVAL_EARLY, APPROVAL_MISSED, APPROVAL_REFUSED, APPROVAL_REPEATED, WAIT_ACROSS_ELECTION};
use crate::cluster::clocks::true_time;
use crate::cluster::{Alarms, Cluster, Logged, Output, Workload};
use crate::script::{Api, Script};
use crate::workloads::http::{Answer, Request};
use crate::workloads::{MS, Violation, clocks, report, rng_of, setup};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use synod_keyspaces::Model;
use synod_protocols::Rng;
use synod_protocols::saga::{Intervention, Saga, SagaId, SagaRecord, StepState};
use synod_replica::Versions;
use synod_replica::clock::TOLERANCE;
use synod_replica::expiry::DRIFT_PPM;
use synod_service::Machine;
use synod_service::member::TaskId;

const KEYSPACE: &str = "bookings";
/// Index of the timer in the plan. It follows no step, so it cannot begin before the first request.
const TIMER: usize = 0;
/// Index of the approval in the plan.
const REVIEW: usize = 2;
/// Maximum duration of a timer, and of the wait for an approval. It exceeds the orchestrator's tick.
const WAIT_MAX_MS: u64 = 2_500;
/// Maximum pause between two bookings.
const THINK_MAX: u64 = 1_200 * MS;
/// Time after which a request without an answer is repeated.
const PATIENCE: u64 = 700 * MS;
/// Interval at which the open bookings are checked.
const OBSERVE_EVERY: u64 = 20 * MS;
/// Number of the random numbers, among those of the keyspaces' workload.
const ACTOR: u64 = 2;

enum Alarm {
    Book,
    /// Sends the request with this index, unless it has an answer.
    Send(usize),
    Observe,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Begin,
    Approve { value: usize },
    Refuse,
    Skip,
}

struct Errand {
    booking: usize,
    action: Action,
    attempts: u32,
    /// True once it was accepted, and false once it was declined.
    answer: Option<bool>,
}

#[derive(Clone, Copy, Debug)]
enum Timer {
    For { millis: u64 },
    Until { time_ms: u64 },
}

struct Booking {
    timer: Timer,
    deadline_ms: u64,
    /// Virtual time of the first request.
    began: u64,
    id: Option<SagaId>,
    /// True from the first attempt to skip the timer.
    may_be_skipped: bool,
    /// The leader under which it was first seen to wait.
    leader: Option<u8>,
    has_ended: bool,
}

pub(crate) struct Bookings {
    alarms: Alarms<Alarm>,
    rng: Rng,
    bookings: Vec<Booking>,
    errands: Vec<Errand>,
    calls: BTreeMap<TaskId, usize>,
    /// True once the cluster's version permits waits.
    is_upgraded: bool,
}

impl Workload for Bookings {
    fn begin(&mut self, cluster: &mut Cluster<'_>) {
        self.alarms.set(cluster, OBSERVE_EVERY, Alarm::Book);
        self.alarms.set(cluster, OBSERVE_EVERY, Alarm::Observe);
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_>, token: u32) {
        match self.alarms.take(token) {
            Alarm::Book => self.book(cluster),
            Alarm::Send(errand) => self.send(cluster, errand),
            Alarm::Observe => {
                self.alarms.set(cluster, OBSERVE_EVERY, Alarm::Observe);
                let checked = self.bookings.iter_mut().try_for_each(|it| it.observe(cluster));
                report(cluster, checked);
            }
        }
    }

    fn on_output(&mut self, cluster: &mut Cluster<'_>, _: u8, call: TaskId, output: Output) {
        let answer = Answer::receive(cluster, call, output);
        let Some(index) = self.calls.remove(&call) else { return };
        // A lost response makes the client repeat a request that has taken effect.
        if cluster.has_faults() && self.rng.chance(1, 6) {
            return;
        }
        let errand = &mut self.errands[index];
        if answer.code() == Some("too-late") {
            errand.answer = Some(false);
        }
        let Some(id) = answer.saga() else { return };
        errand.answer = Some(true);

        let number = errand.booking;
        match errand.action {
            Action::Begin => {
                self.bookings[number].id = Some(id);
                self.draw_people(cluster, number);
            }
            Action::Approve { .. } if errand.attempts > 1 => cluster.run.reach(APPROVAL_REPEATED),
            _ => {}
        }
    }

    fn on_command(&mut self, _: &mut Cluster<'_>, logged: &Logged) {
        self.is_upgraded = logged.context.version >= Versions::SECOND;
    }

    fn on_bumped(&mut self, cluster: &mut Cluster<'_>, successor: &Machine) {
        for booking in &self.bookings {
            let checked = restored::check(cluster, successor.keyspaces(), booking);
            cluster.require("waits continue after a restore", checked);
        }
    }

    fn unfinished(&mut self, _: &mut Cluster<'_>) -> Option<String> {
        let errand = self.errands.iter().find(|errand| errand.answer.is_none());
        let unanswered = errand.map(|it| format!("{:?} of booking {} has no answer", it.action, it.booking));
        let open = self.bookings.iter().position(|booking| !booking.has_ended);
        unanswered.or(open.map(|number| format!("booking {number} has not ended")))
    }

    fn finish(&mut self, cluster: &mut Cluster<'_>, has_settled: bool) {
        if has_settled {
            let checked = (0..self.bookings.len()).try_for_each(|number| self.check_end(cluster, number));
            cluster.require("an approval takes effect exactly once", checked);
        }
    }
}

/// Clients.
impl Bookings {
    pub(crate) fn new(script: &Script) -> Bookings {
        Bookings {
            alarms: Alarms::new(),
            rng: rng_of(script, Api::Keyspaces, ACTOR),
            bookings: Vec::new(),
            errands: Vec::new(),
            calls: BTreeMap::new(),
            is_upgraded: false,
        }
    }

    fn book(&mut self, cluster: &mut Cluster<'_>) {
        if !cluster.has_faults() {
            return;
        }
        self.alarms.set(cluster, 1 + self.rng.below(THINK_MAX), Alarm::Book);
        if !self.is_upgraded || !setup::prepare(cluster, 0, KEYSPACE, Model::Linearizable, &["held"]) {
            return;
        }

        let millis = self.rng.below(WAIT_MAX_MS);
        let time_ms = true_time(cluster.run.now).as_millis() as u64 + millis;
        let is_until = self.rng.chance(1, 3);
        self.bookings.push(Booking {
            timer: if is_until { Timer::Until { time_ms } } else { Timer::For { millis } },
            deadline_ms: 1 + self.rng.below(WAIT_MAX_MS),
            began: cluster.run.now,
            id: None,
            may_be_skipped: false,
            leader: None,
            has_ended: false,
        });
        self.schedule(cluster, self.bookings.len() - 1, Action::Begin, 0);
    }

    fn draw_people(&mut self, cluster: &mut Cluster<'_>, booking: usize) {
        for _ in 0..self.rng.below(4) {
            let action = match self.rng.below(6) {
                0 => Action::Refuse,
                1 => Action::Skip,
                _ => Action::Approve { value: self.errands.len() },
            };
            let delay = self.rng.below(3 * WAIT_MAX_MS / 2) * MS;
            self.schedule(cluster, booking, action, delay);
        }
    }

    fn schedule(&mut self, cluster: &mut Cluster<'_>, booking: usize, action: Action, delay: u64) {
        self.alarms.set(cluster, delay, Alarm::Send(self.errands.len()));
        self.errands.push(Errand { booking, action, attempts: 0, answer: None });
    }

    /// An earlier attempt stays in progress, but its answer no longer counts.
    fn send(&mut self, cluster: &mut Cluster<'_>, index: usize) {
        let errand = &mut self.errands[index];
        if errand.answer.is_some() {
            return;
        }
        let patience = PATIENCE << errand.attempts.min(2);
        self.alarms.set(cluster, patience, Alarm::Send(index));
        let Some(member) = cluster.any_member(0, &mut self.rng) else { return };

        let number = errand.booking;
        let booking = &mut self.bookings[number];
        let steps = format!("/v1/sagas/{}/steps", booking.id.unwrap_or_default());
        let request = match errand.action {
            Action::Begin => {
                Request::post("/v1/sagas", &booking.plan(number)).with_key(Some(format!("book-{number}")))
            }
            Action::Approve { value } => {
                Request::post(format!("{steps}/review/approve"), &json!({"value": value}))
            }
            Action::Refuse => Request::post(format!("{steps}/review/refuse"), &json!({"why": "no"})),
            Action::Skip => Request::new("POST", format!("{steps}/timer/skip-wait")),
        };
        booking.may_be_skipped |= errand.action == Action::Skip;
        errand.attempts += 1;
        self.calls.retain(|_, earlier| *earlier != index);
        self.calls.insert(request.send(cluster, member), index);
    }

    fn check_end(&self, cluster: &mut Cluster<'_>, number: usize) -> Result<(), String> {
        let id = self.bookings[number].id.expect("it has ended");
        let accepted = self.errands.iter().filter(|it| it.booking == number && it.answer == Some(true));
        let mut decisions = Vec::from_iter(accepted.map(|it| it.action));
        decisions.retain(|action| matches!(action, Action::Approve { .. } | Action::Refuse));
        decisions.dedup();
        let expected = match decisions[..] {
            [Action::Approve { value }] => {
                vec![format!("seat/{number}=1"), format!("ticket/{number}={value}")]
            }
            [] | [Action::Refuse] => Vec::new(),
            _ => return Err(format!("{id} has acknowledged {decisions:?}")),
        };

        let pairs = setup::stored(cluster, 0, KEYSPACE).into_iter();
        let own = pairs.filter(|(key, _)| key.ends_with(format!("/{number}").as_bytes()));
        let found = Vec::from_iter(
            own.map(|(key, value)| format!("{}={}", key.escape_ascii(), value.escape_ascii())),
        );
        let history =
            cluster.state_of(0).and_then(|it| it.keyspaces().saga_history(id).ok()).unwrap_or_default();
        let is_decision = |record: &SagaRecord| match record {
            SagaRecord::Intervened { what, .. } => !matches!(what, Intervention::SkipWait { .. }),
            _ => false,
        };
        let recorded = history.iter().filter(|(_, record)| is_decision(record)).count();
        if found != expected || recorded != decisions.len() {
            return Err(format!("after {decisions:?}, {id} has {recorded} decisions and has left {found:?}"));
        }
        match decisions[..] {
            [] => cluster.run.reach(APPROVAL_MISSED),
            [Action::Refuse] => cluster.run.reach(APPROVAL_REFUSED),
            _ if !history
                .iter()
                .any(|(_, it)| it.subject().1 == Some(REVIEW) && matches!(it, SagaRecord::Paused { .. })) =>
            {
                cluster.run.reach(APPROVAL_EARLY);
            }
            _ => {}
        }
        Ok(())
    }
}

impl Booking {
    fn plan(&self, number: usize) -> Value {
        let timer = match self.timer {
            Timer::For { millis } => json!({"name": "timer", "wait-ms": millis}),
            Timer::Until { time_ms } => json!({"name": "timer", "wait-until-ms": time_ms}),
        };
        let seat = format!("seat/{number}");
        let ticket = json!({"put": {"key": format!("ticket/{number}"), "value": {"output": "review"}}});
        let hold = json!({
            "name": "hold", "service": KEYSPACE,
            "action": {"ops": [{"put": {"key": seat, "value": "1"}}]},
            "compensation": {"ops": [{"delete": {"key": seat}}]},
        });
        let review = json!({
            "name": "review", "after": ["timer", "hold"],
            "waits-for-person": true, "deadline-ms": self.deadline_ms,
        });
        let issue = json!({
            "name": "issue", "after": ["review"], "pivot": true,
            "service": KEYSPACE, "action": {"ops": [ticket]},
        });
        json!({"name": "booking", "steps": [timer, hold, review, issue]})
    }

    /// Returns the most time that leaders can have measured since the first request, in milliseconds.
    fn age_ms(&self, cluster: &Cluster<'_>) -> u64 {
        let passed = cluster.run.lease_time.passed_in_any_group(self.began, cluster.run.now);
        (passed + passed * u64::from(DRIFT_PPM) / 1_000_000).div_ceil(MS)
    }

    /// Checks that no wait has ended before its time.
    fn observe(&mut self, cluster: &mut Cluster<'_>) -> Result<(), Violation> {
        let Some(id) = self.id.filter(|_| !self.has_ended) else { return Ok(()) };
        let Some(saga) = cluster.state_of(0).and_then(|it| setup::saga_in(it.keyspaces(), id)) else {
            return Ok(());
        };
        self.has_ended = saga.is_over;
        if let Some(leader) = cluster.leader_of(0).filter(|_| saga.steps.iter().any(|it| it.is_waiting()))
            && *self.leader.get_or_insert(leader) != leader
        {
            cluster.run.reach(WAIT_ACROSS_ELECTION);
        }

        let age_ms = self.age_ms(cluster);
        let (timer_ms, is_due) = match self.timer {
            _ if self.may_be_skipped => (0, true),
            Timer::For { millis } => (millis, age_ms >= millis),
            Timer::Until { .. } if clocks::are_misleading(cluster.run.script) => (0, true),
            Timer::Until { time_ms } => {
                (0, true_time(cluster.run.now) + TOLERANCE >= Duration::from_millis(time_ms))
            }
        };
        let has_expired = saga.backward.as_ref().is_some_and(|why| why.contains("deadline"));
        if is_done(&saga, TIMER) && !is_due || has_expired && age_ms < timer_ms + self.deadline_ms {
            let Booking { timer, deadline_ms, .. } = self;
            let detail = format!(
                "{id} with {timer:?} and a deadline of {deadline_ms} ms, after {age_ms} ms: {saga:?}"
            );
            return Err(("a wait never ends early", detail));
        }
        Ok(())
    }
}

fn is_done(saga: &Saga, step: usize) -> bool {
    matches!(saga.steps[step].state, StepState::Done { .. })
}
