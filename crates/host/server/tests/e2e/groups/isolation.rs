//! A dead or full group, a slow transaction and a move do not harm unrelated requests.

use super::*;
use crate::external::web::Served;
use std::sync::Arc;
use synod_protocols::Rng;

/// The participant `shop`, which votes only when it is allowed to.
pub(super) struct SlowShop {
    _served: Served,
    is_asked: Arc<AtomicBool>,
    pub(super) may_vote: Arc<AtomicBool>,
}

impl SlowShop {
    pub(super) fn register(first: &str) -> SlowShop {
        let is_asked = Arc::new(AtomicBool::new(false));
        let may_vote = Arc::new(AtomicBool::new(false));
        let shared = [&is_asked, &may_vote].map(Arc::clone);
        let shop = Served::start(move |request| {
            let [is_asked, may_vote] = shared.clone();
            async move {
                while request.path == "/prepare" && !may_vote.load(Ordering::Relaxed) {
                    is_asked.store(true, Ordering::Relaxed);
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                Some((200, None, r#"{"prepared": []}"#.to_owned()))
            }
        });
        succeed(
            first,
            "PUT",
            "/v1/participants/shop",
            &json!({"kind": "http", "url": shop.url, "two-phase": true}),
        );
        SlowShop { _served: shop, is_asked, may_vote }
    }
}

fn read(endpoint: &str, rest: &str) -> Value {
    succeed(endpoint, "GET", &format!("/v1/keyspaces/bank/keys{rest}"), &Value::Null)
}

fn begin_move(first: &str, key: &str, to: u64) -> Value {
    succeed(first, "POST", "/v1/ranges", &json!({"action": "move", "keyspace": "bank", "key": key, "to": to}))
}

/// Waits until a part of the layout says that it waits for something.
fn waits_for(first: &str, pointer: &str, word: &str) {
    until(word, || layout(first).pointer(pointer)?["waits-for"].as_str()?.contains(word).then_some(()));
}

#[test]
fn work_for_a_dead_group_is_refused_and_pages_of_other_ranges_are_served() {
    let (mut clusters, [first, _]) = divided();
    clusters[1].down(0);
    let body = json!({"branches": [{"participant": "bank", "work": transfer()}]}).to_string();
    until("it is refused", || {
        (ask(&first, "POST", "/v1/transactions", &[], &body).code() == "group-unavailable").then_some(())
    });
    for level in ["linearizable", "eventual"] {
        let page = read(&first, &format!("?limit=1&consistency={level}"));
        assert_eq!((&page["keys"][0]["key"], &page["more"]), (&json!("a"), &json!(true)));
        let whole = format!("/v1/keyspaces/bank/keys?consistency={level}");
        assert_eq!(ask(&first, "GET", &whole, &[], "").status, 503);
    }
}

#[test]
fn work_for_a_troubled_group_gives_up_its_place_in_a_full_queue() {
    let (_clusters, [first, second]) = divided_with(|config| {
        config.http_api.waiting_max = 1;
        config.http_api.timeout_max = Duration::from_secs(600);
    });
    post_fault(&second, r#"{"clock-ahead-ms": 3600000}"#);
    let work = json!([{"add": {"key": "z", "by": 1}}]);
    let doomed =
        json!({"timeout-ms": 600_000, "branches": [{"participant": "bank", "work": work}]}).to_string();
    std::thread::scope(|scope| {
        // The outcome of forwarded work is unknown. Other errors mean that it has not got that far.
        let is_displaced =
            || (ask(&first, "POST", "/v1/transactions", &[], &doomed).status == 504).then_some(());
        let client = scope.spawn(move || until("it is displaced", is_displaced));
        until("a read has taken its place", || {
            // The work keeps its place until the first group has noticed the trouble.
            let answer = send(&first, "GET", "/v1/keyspaces/bank/keys/a", &Value::Null);
            (answer.status != 429).then(|| assert_eq!(answer.json()["value"], "0"))?;
            client.is_finished().then_some(())
        });
    });
}

#[test]
fn eventual_reads_of_all_ranges_need_no_clock() {
    let (_clusters, [first, second]) = divided();
    post_fault(&second, r#"{"clock-ahead-ms": 3600000}"#);
    // There are more readers than links.
    std::thread::scope(|scope| {
        for endpoint in [&first, &second].repeat(12) {
            scope.spawn(move || {
                let all = json!([{"key": "a", "value": "0"}, {"key": "z", "value": "0"}]);
                assert_eq!(read(endpoint, "?consistency=eventual")["keys"], all);
                assert_eq!(read(endpoint, "/z?consistency=eventual")["value"], "0");
            });
        }
    });
}

#[test]
fn a_removal_and_a_move_wait_for_space_instead_of_filling_their_target() {
    let (_clusters, [first, _]) = divided_with(|config| config.quota_backend_bytes = 2 << 20);
    let mut rng = Rng::new(1);
    for number in 0..36 {
        let key = format!("{}{number}", ["b", "y"][number % 2]);
        let value: String = (0..64 << 10).map(|_| char::from(b'0' + rng.below(40) as u8)).collect();
        commit(&first, &json!([{"put": {"key": key, "value": value}}]));
    }
    let is_measured = |place: usize| layout(&first)["groups"][place]["bytes"].as_u64() > Some(18 << 16);
    until("both are measured", || (is_measured(0) && is_measured(1)).then_some(()));
    // A group's room is measured separately, each second, and these writes took half of it in less than that.
    std::thread::sleep(Duration::from_secs(3));

    succeed(&first, "DELETE", "/v1/groups/2", &Value::Null);
    waits_for(&first, "/groups/1", "space");
    succeed(&first, "POST", "/v1/groups/2/keep", &Value::Null);
    begin_move(&first, "m", 1);
    waits_for(&first, "/moving", "space");
    commit(&first, &transfer());
    assert!(begin_move(&first, "m", 2)["moving"].is_null(), "a move to the source cancels it");
}

#[test]
fn a_move_waits_for_a_slow_transaction_without_freezing_its_range() {
    let (_clusters, [first, _]) = divided();
    let shop = SlowShop::register(&first);
    let slow = json!({"timeout-ms": 60_000, "branches": [
        {"participant": "bank", "work": [{"add": {"key": "a", "by": 1}}]},
        {"participant": "shop", "work": [{}]},
    ]});

    std::thread::scope(|scope| {
        scope.spawn(|| succeed(&first, "POST", "/v1/transactions", &slow));
        until("the shop is asked", || shop.is_asked.load(Ordering::Relaxed).then_some(()));
        begin_move(&first, "a", 2);
        waits_for(&first, "/moving", "transaction");
        commit(&first, &json!([{"put": {"key": "b", "value": "meanwhile"}}]));
        waits_for(&first, "/moving", "transaction");
        shop.may_vote.store(true, Ordering::Relaxed);
    });
    move_range(&first, "a", 2);
    assert_eq!(read(&first, "/b")["value"], "meanwhile");
}
