//! The records, the expiry and the pruning of orders.

use super::*;
use crate::state::orders::Record;
use crate::transactions::SagaStatus;
use synod_protocols::saga::{self, Plan, SagaId, SagaRecord};

const DAY: Duration = Duration::from_secs(86_400);

/// Without a user, it is an order of cluster version 3.
fn order(id: &str, user: Option<&str>, retention: Duration) -> IdempotencyKey {
    let order = Order { user: user.map(str::to_owned), ..Order::new(retention, Bytes::new()) };
    IdempotencyKey { order: Some(Box::new(order)), ..IdempotencyKey::new(id.to_owned().into(), Bytes::new()) }
}

fn commit(machine: &mut Keyspaces, key: &IdempotencyKey) {
    machine.execute_work(&Vec::new(), Once::Key { key: key.clone() }).expect("stored");
}

fn begin(machine: &mut Keyspaces, saga: SagaId, key: &IdempotencyKey) {
    let terms = key.order.as_ref().expect("an order");
    let order = terms.user.as_ref().map(|_| SagaOrder { id: "17".into(), retention: terms.retention });
    let label = Label { user: "ann".into(), key: Some(key.clone()), ..Label::default() }.encode(0, order);
    let steps = vec![saga::Step::new("pay", NodeId(1), "[]".into(), "[]".into())];
    store(machine, Index(1), [SagaRecord::Began { saga, plan: Plan { steps, label } }]);
}

fn end(machine: &mut Keyspaces, saga: SagaId) {
    store(
        machine,
        Index(2),
        [SagaRecord::Done { saga, step: 0, output: "7".into() }, SagaRecord::Ended { saga }],
    );
}

fn store<const N: usize>(machine: &mut Keyspaces, index: Index, records: [SagaRecord; N]) {
    machine.store_saga_records(index, records.map(|record| record.to_bytes()).into()).expect("stored");
}

/// Starts the listed timers, and lets days pass.
fn pass(machine: &mut Keyspaces, days: usize) {
    // The measurement is reduced by the drift of clocks.
    for mut time in [Duration::ZERO].into_iter().chain(vec![DAY + DAY / 500; days]) {
        while expire(machine, time) == Some(Duration::ZERO) {
            time = Duration::ZERO;
        }
    }
}

fn expire(machine: &mut Keyspaces, time: Duration) -> Option<Duration> {
    machine.expire(Retention::default(), Elapsed::new(machine.age(), time)).expect("expired")
}

fn prune(machine: &mut Keyspaces, days: u32, user: Option<&str>) -> u64 {
    let user = user.map(str::to_owned);
    let mut prune = Prune { older_than: DAY * days, user, from: Bytes::new(), elapsed: None };
    let mut orders = 0;
    loop {
        let pruned = machine.prune_orders(prune.clone()).expect("pruned");
        orders += pruned.orders;
        let Some(next) = pruned.next else { return orders };
        prune.from = next;
    }
}

fn exists(machine: &Keyspaces, key: &IdempotencyKey) -> bool {
    machine.receipt(key).expect("read").is_some()
}

fn assert_nothing_is_left(machine: &Keyspaces) {
    for prefix in b"abgiyOSU" {
        assert_eq!(machine.first(&[*prefix], b"").expect("read"), None);
    }
    assert_eq!(machine.order_usage().total(), 0);
}

#[test]
fn the_terms_of_an_order_keep_their_bytes_and_need_version_4_only_with_a_user() {
    for (user, bytes, version) in [(None, &b"\x07\0\0"[..], 3), (Some("ann"), b"\x07\0\x02\x03ann\0", 4)] {
        let key = order("17", user, Duration::from_millis(7));
        let terms = key.order.clone().expect("an order");
        assert_eq!(terms.to_bytes(), bytes);
        assert_eq!(Wire::from_bytes(terms.to_bytes()), Ok(terms));

        let command = Command::Execute { branches: Vec::new(), once: Once::Key { key } };
        assert_eq!(Keyspaces::required_version(&command.to_log()), Some(version));
    }
}

#[test]
fn a_record_packs_the_hexadecimal_end_of_its_fingerprint() {
    let encode = |request: &'static str| {
        let stored =
            StoredReceipt { request: request.into(), receipt: Receipt::OtherRequest, result: "r".into() };
        let bytes = Record { stored: stored.clone(), user: Some("ann".into()) }.to_bytes();
        assert_eq!(Record::from_bytes(bytes.clone()).expect("valid").stored, stored);
        bytes
    };
    assert_eq!(encode("x5c0ffee"), &b"\x02x5\x03\x01r\x03\xc0\xff\xee\x03ann"[..]);
    for request in ["", "7", "07", "C0FFEE", "ann to bob: 100", "00z"] {
        encode(request);
    }
}

#[test]
fn the_outcome_of_a_saga_outlasts_its_history_until_its_order_expires() {
    let mut machine = empty();
    let saga = SagaId(1);
    let key = order("17", Some("ann"), 5 * DAY);
    begin(&mut machine, saga, &key);
    pass(&mut machine, 9);
    end(&mut machine, saga);
    pass(&mut machine, 4);

    assert!(exists(&machine, &key) && machine.saga_history(saga).expect("read").is_empty());
    let status = SagaStatus::read(&machine, saga).expect("read").expect("a summary");
    assert_eq!((status.state, status.steps[0].output.clone()), ("done", Some("7".into())));

    let used = machine.order_usage().of("ann");
    machine.commit().and_then(|()| machine.reload()).expect("reloaded");
    assert!(used > 0 && machine.order_usage().total() == used);
    pass(&mut machine, 1);
    assert_nothing_is_left(&machine);
}

#[test]
fn the_expiry_of_a_saga_spares_a_later_order_with_its_id() {
    let mut machine = empty();
    let short = order("17", Some("ann"), DAY / 24);
    begin(&mut machine, SagaId(1), &short);
    end(&mut machine, SagaId(1));
    pass(&mut machine, 0);
    expire(&mut machine, DAY / 12);
    assert!(!exists(&machine, &short));

    let later = order("17", Some("ann"), 9 * DAY);
    commit(&mut machine, &later);
    pass(&mut machine, 8);
    assert!(exists(&machine, &later) && machine.has_expired(SagaId(1)));
    pass(&mut machine, 1);
    assert_nothing_is_left(&machine);
}

#[test]
fn pruning_removes_only_finished_orders_of_that_age_and_user() {
    let mut machine = empty();
    let [open, ended, year] = [("open", 30), ("ended", 30), ("year", 365)];
    let [open, ended, year] = [open, ended, year].map(|(id, days)| order(id, Some("ann"), DAY * days));
    begin(&mut machine, SagaId(1), &open);
    begin(&mut machine, SagaId(2), &ended);
    end(&mut machine, SagaId(2));
    commit(&mut machine, &year);
    for id in 0..1_200 {
        commit(&mut machine, &order(&id.to_string(), Some("bob"), Order::DEFAULT_RETENTION));
    }
    pass(&mut machine, 5);
    let young = order("young", Some("ann"), 3 * DAY);
    commit(&mut machine, &young);
    pass(&mut machine, 2);

    assert_eq!(prune(&mut machine, 8, None), 0);
    assert_eq!(prune(&mut machine, 6, Some("ann")), 2);
    assert_eq!([&open, &ended, &year, &young].map(|key| exists(&machine, key)), [true, false, false, true]);
    assert_eq!(prune(&mut machine, 0, None), 1_201);

    end(&mut machine, SagaId(1));
    pass(&mut machine, 1);
    assert_eq!(prune(&mut machine, 0, None), 1);
    assert_nothing_is_left(&machine);
}

#[test]
fn an_order_that_runs_again_after_pruning_gets_its_whole_retention() {
    let mut machine = empty();
    let key = order("17", Some("ann"), 5 * DAY);
    for _ in 0..2 {
        commit(&mut machine, &key);
        pass(&mut machine, 4);
        assert_eq!(prune(&mut machine, 3, None), 1);
    }
}

#[test]
fn orders_of_version_3_are_pruned_no_earlier_than_their_age_allows() {
    let mut machine = empty();
    commit(&mut machine, &order("month", None, Order::DEFAULT_RETENTION));
    commit(&mut machine, &order("year", None, 365 * DAY));
    begin(&mut machine, SagaId(1), &order("saga", None, Order::DEFAULT_RETENTION));
    end(&mut machine, SagaId(1));
    pass(&mut machine, 7);

    assert_eq!([8, 6, 0].map(|days| prune(&mut machine, days, None)), [0, 2, 1]);
    assert_nothing_is_left(&machine);
}
