//! The retention of orders, which is too long for the tests of a whole member.

use super::*;
use std::time::Duration;
use synod_protocols::saga::{Plan, SagaId, SagaRecord};

const DAY: Duration = Duration::from_secs(86_400);

fn order(id: &'static str, days: u32) -> IdempotencyKey {
    let order = Some(Box::new(Order::new(DAY * days, Bytes::new())));
    IdempotencyKey { order, ..IdempotencyKey::new(id.into(), Bytes::new()) }
}

#[test]
fn an_order_and_its_saga_outlast_other_outcomes_and_then_leave_nothing() {
    let mut machine = empty();
    let saga = SagaId(1);
    let keys = [IdempotencyKey::new("key".into(), Bytes::new()), order("month", 30), order("saga", 40)];
    for key in &keys[..2] {
        machine.execute_work(&Vec::new(), Once::Key { key: key.clone() }).expect("stored");
    }
    let label = Label { key: Some(keys[2].clone()), ..Label::default() }.to_bytes();
    let began = SagaRecord::Began { saga, plan: Plan { steps: Vec::new(), label } };
    let records = [began, SagaRecord::Ended { saga }].map(|record| record.to_bytes());
    machine.store_saga_records(Index(1), records.into()).expect("stored");

    let mut last_days = [0; 3];
    for day in 0..50 {
        // The measurement is reduced by the drift of clocks.
        let elapsed = Elapsed::new(machine.age(), DAY + DAY / 500);
        machine.expire(Retention::default(), elapsed).expect("expired");
        for (key, last_day) in keys.iter().zip(&mut last_days) {
            if machine.receipt(key).expect("read").is_some() {
                *last_day = day;
            }
        }
        assert_eq!(machine.saga_history(saga).expect("read").is_empty(), last_days[2] < day);
    }
    assert_eq!(last_days, [0, 29, 39]);
    assert_eq!(machine.next_timer(), None);
    assert!(machine.has_expired(saga));
}
