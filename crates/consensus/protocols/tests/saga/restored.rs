//! Sagas whose last records are lost.

use bytes::Bytes;
use std::time::Duration;
use synod_protocols::log::Ticket;
use synod_protocols::saga::*;
use synod_protocols::{Checkpoint, Describe, Effects, Input, NodeId, Process, Recovery, Time};

const SAGA: SagaId = SagaId(1);
const SERVICE: NodeId = NodeId(2);

/// Restores the steps `a`, `b`, `c` and the pivot `d` from a backup in which `b` has started.
fn restored() -> Orchestrator {
    let step = |name, after: &[&str]| Step::new(name, SERVICE, Bytes::new(), Bytes::new()).after(after);
    let pivot = Step { is_pivot: true, compensation: None, ..step("d", &["c"]) };
    let plan = Plan::new(vec![step("a", &[]), step("b", &["a"]), step("c", &["b"]), pivot]);
    let orchestrator = recover(vec![
        SagaRecord::Began { saga: SAGA, plan },
        SagaRecord::Done { saga: SAGA, step: 0, output: Bytes::new() },
        SagaRecord::Started { saga: SAGA, step: 1 },
        SagaRecord::Restored { saga: SAGA, origin: "old".into() },
    ]);
    recover(orchestrator.checkpoint())
}

fn recover(records: Vec<SagaRecord>) -> Orchestrator {
    let from = Recovery::Resume { records: &mut records.into_iter() };
    Orchestrator::recover(Config::default(), from, (), Time::ZERO, &mut Effects::default())
}

/// Intervenes long after all deadlines, and runs the saga to its end. Returns its requests.
fn finish(what: Intervention) -> Vec<String> {
    let mut orchestrator = restored();
    let now = Time::ZERO + Duration::from_secs(86_400);
    let mut next =
        Input::Request(Request::Intervene { ticket: Ticket(1), saga: SAGA, by: String::new(), what });
    let mut requests = Vec::new();
    loop {
        let mut out = Effects::default();
        orchestrator.step(now, next, &mut out);
        orchestrator.step(now, Input::Timeout, &mut out);
        if orchestrator.sagas().is_empty() {
            return requests;
        }

        let [sent] = &out.sends[..] else { panic!("not one request after {requests:?}") };
        let step = sent.message.step().1.to_owned();
        requests.push(format!("{} {step}", sent.message.name()));
        let message = match sent.message {
            Message::Act { .. } => Message::Acted { saga: SAGA, step, output: Bytes::new() },
            _ => Message::Compensated { saga: SAGA, step },
        };
        next = Input::Message { from: SERVICE, message };
    }
}

#[test]
fn a_restored_saga_waits_for_an_operator_even_after_a_late_result() {
    let mut orchestrator = restored();
    let message = Message::Acted { saga: SAGA, step: "b".into(), output: Bytes::new() };
    for input in [Input::Timeout, Input::Message { from: SERVICE, message }] {
        orchestrator.step(Time::ZERO, input, &mut Effects::default());
        let Load { calls, stuck, .. } = orchestrator.load(SERVICE);
        assert_eq!((calls, stuck, orchestrator.deadline()), (0, 1, None));
    }
}

#[test]
fn an_approval_is_kept_without_ending_a_suspension_and_only_an_operator_can_turn_back() {
    let step =
        Step { wait: Wait::Person, is_pivot: true, ..Step::new("a", SERVICE, Bytes::new(), Bytes::new()) };
    let began = SagaRecord::Began { saga: SAGA, plan: Plan::new(vec![step]) };
    let mut orchestrator = recover(vec![began, SagaRecord::Restored { saga: SAGA, origin: "old".into() }]);
    let refusal = Intervention::Refuse { step: "a".into(), why: String::new() };
    assert_eq!(orchestrator.sagas()[&SAGA].check(&refusal), Err(Refusal::TooLate));

    let approval = Intervention::Approve { step: "a".into(), value: Bytes::new() };
    for (what, requests) in [(approval, 0), (Intervention::Continue, 1)] {
        let mut out = Effects::default();
        let request = Request::Intervene { ticket: Ticket(1), saga: SAGA, by: String::new(), what };
        orchestrator.step(Time::ZERO, Input::Request(request), &mut out);
        assert_eq!(out.sends.len(), requests);
    }
}

#[test]
fn a_resumed_saga_repeats_its_unfinished_step_with_a_new_deadline() {
    assert_eq!(finish(Intervention::Continue), ["Act b", "Act c", "Act d"]);
}

#[test]
fn steps_that_may_have_run_after_the_backup_are_compensated_in_reverse_order() {
    assert_eq!(finish(Intervention::Cancel), ["Compensate c", "Compensate b", "Compensate a"]);
}

#[test]
fn only_an_operator_compensates_a_saga_whose_pivot_may_have_run_after_the_backup() {
    let intervention =
        |what| Input::Request(Request::Intervene { ticket: Ticket(1), saga: SAGA, by: String::new(), what });
    let failure = Failure::refused("no");
    let message = Message::Failed { saga: SAGA, step: "b".into(), is_compensation: false, failure };
    let after_deadline = Time::ZERO + Duration::from_secs(86_400);

    for (now, trouble) in
        [(Time::ZERO, Input::Message { from: SERVICE, message }), (after_deadline, Input::Timeout)]
    {
        let mut orchestrator = restored();
        let mut out = Effects::default();
        let compensates =
            |out: &Effects<Orchestrator>| out.sends.iter().any(|sent| sent.message.name() == "Compensate");
        orchestrator.step(Time::ZERO, intervention(Intervention::Continue), &mut out);
        orchestrator.step(now, trouble, &mut out);
        orchestrator.step(now, Input::Timeout, &mut out);
        assert!(!compensates(&out));
        assert_eq!(orchestrator.load(SERVICE).stuck, 1);

        orchestrator.step(now, intervention(Intervention::Cancel), &mut out);
        orchestrator.step(now, Input::Timeout, &mut out);
        assert!(compensates(&out));
    }
}
