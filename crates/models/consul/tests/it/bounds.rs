//! Bounds on the memory and the work that a request or a log entry causes.

use super::*;
use synod_consul::{CatalogVerb, Content, Op, Refusal, Service, Session, SessionId, Verb};

/// Applies numbered commands until one is refused for lack of room, and returns its number.
fn fill(member: &mut Member, count_max: usize, command: impl Fn(usize) -> Command) -> usize {
    let is_refused = |number: &usize| matches!(member.apply(command(*number)), Err(Refusal::TooMany(_)));
    (0..count_max).find(is_refused).expect("the total size is limited")
}

#[test]
fn a_header_name_is_not_copied_beyond_the_size_of_a_record() {
    // The parser would answer 400 if it got as far as the number.
    let values = [vec![json!(""); 100], vec![json!(0)]].concat();
    let check = json!({"Name": "a", "HTTP": "x", "Interval": "1h", "Header": {"h".repeat(1_000): values}});
    assert_eq!(Member::new().call("PUT agent/check/register", check).0, 413);
}

#[test]
fn records_count_with_their_decoded_size() {
    let mut member = Member::new();
    let service = |tags: Vec<&str>| json!({"Name": "web", "Tags": tags});
    assert_eq!(member.call("PUT agent/service/register", service(vec![""; 32_000])).0, 413);
    for tags in [vec![""; 1_000], vec![&"\u{1}".repeat(1_000)]] {
        member.limits = Limits::default();
        member.put("agent/service/register", service(tags));
        member.limits.bytes_max = 5_000;
        assert_eq!(member.call("GET catalog/services", "").0, 413);
    }
}

#[test]
fn a_catalog_of_large_records_is_full_early_and_its_checks_still_change() {
    let mut member = Member::new();
    member.put("agent/check/register", json!({"Name": "up", "TTL": "1s"}));
    let register = |number: usize| {
        let name = number.to_string();
        let service = Service { id: name.clone(), name, address: "\0".repeat(30_000), ..Service::default() };
        Command::Txn { ops: vec![Op::Service { verb: CatalogVerb::Set, node: "m".into(), service }] }
    };
    let refused = fill(&mut member, 200, register);
    member.restart();
    assert!(member.apply(register(refused)).is_err());

    member.put("agent/check/pass/up?note=fine", "");
    assert_eq!(member.expire(Duration::from_secs(1)), 1);
    member.put("agent/service/deregister/0", "");
    assert!(member.apply(register(refused)).is_ok());
}

#[test]
fn the_sessions_that_end_with_a_node_have_a_total_size() {
    let mut member = Member::new();
    let create = |number: usize| {
        let id = SessionId(number as u128 + 1);
        let session = Session { id, node: "m".into(), name: "\0".repeat(30_000), ..Session::default() };
        Command::CreateSession { session }
    };
    let refused = fill(&mut member, 200, create);
    member.apply(Command::DestroySession { id: SessionId(1) }).expect("never refused");
    assert!(member.apply(create(refused)).is_ok());
}

#[test]
fn the_locks_that_end_with_a_session_have_a_total_size() {
    let mut member = Member::new();
    let session = SessionId::parse(&member.session(json!({})));
    fill(&mut member, 1_200, |number| {
        let key = format!("{number}{}", "k".repeat(15_000)).into();
        Command::Txn { ops: vec![Op::Key { key, verb: Verb::Lock { content: Content::default(), session } }] }
    });
    member.apply(Command::DestroySession { id: session }).expect("never refused");
    assert_eq!(member.consul.counts().locks, 0);
}

#[test]
fn an_expiry_leaves_the_remaining_checks_to_the_next_one_after_much_work() {
    let mut member = Member::new();
    for name in ["a", "b", "c", "d"] {
        member.put("agent/service/register", json!({"Name": name}));
        member.put("agent/check/register", json!({"Name": name, "TTL": "1s", "Status": "passing"}));
    }
    member.limits.records_max = 8;
    assert_eq!([(); 3].map(|()| member.expire(Duration::from_secs(1))), [4, 2, 0]);
}

#[test]
fn a_service_is_not_read_again_for_each_check_that_ends_with_it() {
    let mut member = Member::new();
    let checks = vec![json!({"TTL": "1m"}); 8];
    member
        .put("agent/service/register", json!({"Name": "a", "Tags": ["t".repeat(20_000)], "Checks": checks}));
    member.limits.bytes_max = 120_000;
    member.put("agent/service/deregister/a", "");
}
