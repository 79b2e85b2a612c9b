//! Deadlines across restarts, and pauses that a service asks for.

use bytes::Bytes;
use std::time::Duration;
use synod_protocols::log::Ticket;
use synod_protocols::saga::*;
use synod_protocols::{Checkpoint, Effects, Input, NodeId, Process, Recovery, Time};

const SERVICE: NodeId = NodeId(2);

/// An orchestrator with one saga of one step.
struct Run {
    orchestrator: Orchestrator,
    out: Effects<Orchestrator>,
}

fn at(millis: u64) -> Time {
    Time::ZERO + Duration::from_millis(millis)
}

impl Run {
    fn begin(now: Time, deadline: Duration) -> Run {
        let mut step = Step::new("a", SERVICE, Bytes::new(), Bytes::new());
        step.retry.deadline = deadline;
        let mut run = Run::recover(Vec::new());
        let request = Request::Begin { ticket: Ticket(1), plan: Plan::new(vec![step]) };
        run.orchestrator.step(now, Input::Request(request), &mut run.out);
        run
    }

    /// Starts an incarnation whose monotonic clock begins at zero.
    fn recover(records: Vec<SagaRecord>) -> Run {
        let config = Config { tick: Some(Duration::from_secs(1)), ..Config::default() };
        let mut out = Effects::default();
        let from = Recovery::Resume { records: &mut records.into_iter() };
        Run { orchestrator: Orchestrator::recover(config, from, (), Time::ZERO, &mut out), out }
    }

    fn run_until(&mut self, end: Time) {
        while let Some(now) = self.orchestrator.deadline().filter(|due| *due <= end) {
            self.orchestrator.step(now, Input::Timeout, &mut self.out);
        }
    }

    fn throttle(&mut self, retry_after_ms: u64) {
        let failure = Failure::Throttled { status: 429, why: String::new(), retry_after_ms };
        let message = Message::Failed { saga: SagaId(1), step: "a".into(), is_compensation: false, failure };
        self.orchestrator.step(Time::ZERO, Input::Message { from: SERVICE, message }, &mut self.out);
    }

    fn is_given_up(&self) -> bool {
        self.orchestrator.sagas()[&SagaId(1)].backward.is_some()
    }
}

#[test]
fn a_deadline_continues_from_the_last_tick_after_each_restart() {
    for uses_checkpoints in [false, true] {
        let mut run = Run::begin(at(100_000), Duration::from_secs(6));
        let mut log = Vec::new();
        for end in [at(102_500), at(2_500)] {
            run.run_until(end);
            log.append(&mut run.out.records);
            run = Run::recover(if uses_checkpoints { run.orchestrator.checkpoint() } else { log.clone() });
        }
        run.run_until(at(1_999));
        assert!(!run.is_given_up());
        run.run_until(at(2_000));
        assert!(run.is_given_up());
    }
}

#[test]
fn ticks_end_with_the_last_saga() {
    let mut run = Run::begin(Time::ZERO, Duration::from_secs(6));
    let message = Message::Acted { saga: SagaId(1), step: "a".into(), output: Bytes::new() };
    run.orchestrator.step(at(10), Input::Message { from: SERVICE, message }, &mut run.out);
    assert_eq!(run.orchestrator.deadline(), None);
}

#[test]
fn a_throttled_step_waits_as_long_as_the_service_asks_but_at_most_an_hour() {
    for (asked, waited) in [(30_000, 30_000), (0, 100), (u64::MAX, 3_600_000)] {
        let mut run = Run::begin(Time::ZERO, Duration::from_secs(86_400));
        run.throttle(asked);
        run.run_until(at(waited - 1));
        assert_eq!(run.out.sends.len(), 1);
        run.run_until(at(waited));
        assert_eq!(run.out.sends.len(), 2);
    }
}

#[test]
fn a_throttled_step_keeps_its_deadline() {
    let mut run = Run::begin(Time::ZERO, Duration::from_secs(6));
    run.throttle(30_000);
    run.run_until(at(6_000));
    assert!(run.is_given_up());
}
