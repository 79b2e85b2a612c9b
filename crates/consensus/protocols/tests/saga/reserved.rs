//! Sagas whose beginning a host stores together with a transaction.

use bytes::Bytes;
use synod_protocols::log::Ticket;
use synod_protocols::saga::*;
use synod_protocols::{Effects, Input, NodeId, Process, Recovery, Time};

const SERVICE: NodeId = NodeId(2);

fn request(orchestrator: &mut Orchestrator, request: Request) -> Effects<Orchestrator> {
    let mut out = Effects::default();
    orchestrator.step(Time::ZERO, Input::Request(request), &mut out);
    out
}

#[test]
fn a_reserved_saga_holds_the_floor_and_does_nothing_until_it_is_settled() {
    for has_begun in [false, true] {
        let config = Config { is_kept: true, ..Config::default() };
        let orchestrator =
            &mut Orchestrator::recover(config, Recovery::First, (), Time::ZERO, &mut Effects::default());
        request(orchestrator, Request::Load { records: Vec::new(), is_last: true });

        let plan = Plan::new(vec![Step::new("a", SERVICE, Bytes::new(), Bytes::new())]);
        let reserved = request(orchestrator, Request::Reserve { ticket: Ticket(1), plan });
        assert_eq!(
            (reserved.records, reserved.sends.len()),
            (vec![SagaRecord::Counted { saga: SagaId(1) }], 0)
        );
        assert_eq!((orchestrator.floor(), orchestrator.first_stuck()), (SagaId(1), None));

        let settled = request(orchestrator, Request::Settle { saga: SagaId(1), has_begun });
        let running = usize::from(has_begun);
        assert_eq!((settled.sends.len(), orchestrator.load(SERVICE).sagas), (running, running));
        assert_eq!(orchestrator.floor(), SagaId(if has_begun { 1 } else { 2 }));
    }
}
