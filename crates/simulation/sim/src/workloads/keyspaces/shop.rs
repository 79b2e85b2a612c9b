//! An HTTP service of sagas with the habits of real ones. Each site has one.
//!
//! It follows the rules for services: it is a [`BankService`] whose disk never fails. Each request may be
//! refused by a gateway, delayed beyond its timeout, or left without a response. The service may also respond
//! that it has accepted the request, and report the result later. From time to time it gets a new address,
//! which an operator registers a while later.
//!
//! Two refusals come before the handler, and say nothing about earlier attempts. After a redeployment, the
//! framework rejects actions with 422 for a while. And as in the IETF's draft on idempotency keys, a duplicate
//! gets 409 while the first request runs, which can take longer than an election.

use super::{DUPLICATE_WHILE_RUNNING, REFUSED_AFTER_ACTING};
use crate::report::situations::Situation;
use crate::workloads::bank_service::{Amount, BankService, Movement, ServiceConfig, ServiceEvent};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_api::sagas::Step;
use synod_keyspaces::transactions::StepCall;
use synod_protocols::saga::{Failure, Message, Retry, SagaId};
use synod_protocols::{Effects, Input, NodeId, Process, Recovery, Rng, Time, Wire};
use synod_service::member::transactions::service_response::Response;

/// Names of the sites' services.
pub(super) const SHOPS: [&str; 2] = ["shop-a", "shop-b"];
/// Name of a service's only account.
const SHOP: &str = "shop";
/// Timeouts of a step at the service. Some steps are given up.
const RETRY: Retry = Retry {
    timeout: Duration::from_millis(200),
    backoff: Duration::from_millis(50),
    backoff_max: Duration::from_millis(400),
    deadline: Duration::from_millis(1_500),
};

/// The course of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Course {
    Answered,
    /// A gateway responds with an error, and the service does not get the request.
    Rejected,
    /// The request arrives after its timeout.
    Late,
    /// The service executes it, and the response is lost.
    Unanswered,
    /// The service executes it, and is busy with it beyond its timeout.
    Slow,
    /// The service executes it, and a gateway responds with an error.
    Broken,
    /// The service accepts it, and reports the result later.
    Reported,
}

impl Course {
    /// Draws a course, and the time until the service executes the request.
    pub(super) fn draw(rng: &mut Rng, has_faults: bool) -> (Course, Duration) {
        let course = match rng.below(12) {
            _ if !has_faults => Course::Answered,
            0 | 1 => Course::Rejected,
            2 => Course::Late,
            3 => Course::Unanswered,
            4 => Course::Reported,
            5 => Course::Slow,
            6 => Course::Broken,
            _ => Course::Answered,
        };
        let (least, most) = match course {
            Course::Late => (RETRY.timeout, 2 * RETRY.deadline),
            Course::Reported => (RETRY.timeout / 4, RETRY.timeout),
            _ => (Duration::from_millis(1), RETRY.timeout / 4),
        };
        (course, Duration::from_millis(rng.between(least.as_millis() as u64, most.as_millis() as u64)))
    }
}

pub(super) struct Shop {
    service: BankService,
    address: u64,
    /// Time until which the framework rejects actions.
    rejects_until: Time,
    /// Requests that the service has executed, with the time until which each is running.
    executed: BTreeMap<StepCall, Time>,
    /// Number of actions minus compensations that have taken effect, by saga.
    pub(super) effects: BTreeMap<SagaId, i64>,
}

impl Shop {
    pub(super) fn new() -> Shop {
        let config = ServiceConfig::new([(SHOP.to_owned(), 0)]);
        let service = BankService::recover(config, Recovery::First, (), Time::ZERO, &mut Effects::new());
        Shop {
            service,
            address: 0,
            rejects_until: Time::ZERO,
            executed: BTreeMap::new(),
            effects: BTreeMap::new(),
        }
    }

    pub(super) fn url(&self) -> String {
        format!("http://shop-{}.example", self.address)
    }

    pub(super) fn move_away(&mut self) {
        self.address += 1;
    }

    pub(super) fn redeploy(&mut self, now: Time) {
        self.rejects_until = now + RETRY.timeout * 3;
    }

    /// Returns the refusal of a request that does not reach the handler, and the situation that this is.
    pub(super) fn intercept(
        &self,
        now: Time,
        call: &StepCall,
        rng: &mut Rng,
    ) -> Option<(Failure, Option<Situation>)> {
        let running_until = self.executed.get(call);
        if !call.is_compensation && now < self.rejects_until {
            let failure = response(422, None);
            Some((failure, running_until.map(|_| REFUSED_AFTER_ACTING)))
        } else if running_until.is_some_and(|until| now < *until) {
            let failure = response(409, rng.chance(1, 2).then_some(100));
            Some((failure, Some(DUPLICATE_WHILE_RUNNING)))
        } else {
            None
        }
    }

    /// Executes a request, and returns the answer.
    pub(super) fn serve(
        &mut self,
        now: Time,
        call: &StepCall,
        mut message: Message,
        course: Course,
    ) -> Option<Message> {
        let duration = if course == Course::Slow { RETRY.deadline } else { Duration::ZERO };
        self.executed.insert(call.clone(), now + duration);

        let account = SHOP.to_owned();
        let amount = Amount::Fixed { units: 1 };
        match &mut message {
            Message::Act { work, .. } => *work = Movement::Credit { account, amount }.to_bytes(),
            Message::Compensate { work, .. } => *work = Movement::Debit { account, amount }.to_bytes(),
            _ => {}
        }

        let mut out = Effects::new();
        self.service.step(now, Input::Message { from: NodeId(0), message }, &mut out);
        for ServiceEvent::Moved { saga, is_compensation, .. } in out.events.into_iter().map(|emit| emit.event)
        {
            *self.effects.entry(saga).or_default() += if is_compensation { -1 } else { 1 };
        }
        out.sends.pop().map(|send| send.message)
    }
}

/// Returns the meaning that the server gives to an error without a body.
pub(super) fn response(status: u16, retry_after_ms: Option<u64>) -> Failure {
    Response { status, body: &[], retry_after_ms }.failure(std::iter::empty()).expect("it is an error")
}

/// Returns a step that pays one unit to the service of a site.
pub(super) fn step(site: usize) -> Step {
    let millis = |time: Duration| Some(time.as_millis() as u64);
    Step {
        name: "pay".into(),
        service: SHOPS[site].into(),
        action: json!({"post": {"path": "/pay"}}),
        compensation: Some(json!({"post": {"path": "/refund"}})),
        timeout_ms: millis(RETRY.timeout),
        backoff_ms: millis(RETRY.backoff),
        backoff_max_ms: millis(RETRY.backoff_max),
        deadline_ms: millis(RETRY.deadline),
        ..Step::default()
    }
}
