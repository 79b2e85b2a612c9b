//! Sagas and transactions, on the console of a member that does not lead.

use super::*;
use synod_protocols::commit::{KeyOp, Message, Stamp, TxnId, Vote};
use synod_protocols::{NodeId, Wire};
use synod_server::participants::{Envelope, MESSAGES_PATH, RemoteKeyspace, To};

#[test]
fn the_console_and_the_command_line_warn_before_a_restored_saga_continues() {
    let browser = Browser::start();
    let mut cluster = Cluster::start(1);
    cluster.synod("keyspace create bank --consistency linearizable");
    let plan = "name = 'order'\n[[step]]\nname = 'pay'\nservice = 'bank'\naction = 'put ann 100'\n\
        compensation = 'delete ann'\nwaits-for-person = true";
    std::fs::write(cluster.folder.path().join("saga.toml"), plan).expect("written");
    cluster.synod("saga run saga.toml --order-id one");
    cluster.synod("saga run saga.toml --order-id two");
    cluster.synod("snapshot save backup");

    let addresses = local_addresses(2).expect("ports");
    let member = format!("n1={},{}", addresses[0], addresses[1]);
    cluster.synod(&format!("snapshot restore backup --data-dir restored --member {member}"));
    let path = cluster.folder.path();
    let config = Config {
        name: "n1".into(),
        members: vec![member.parse().expect("a member")],
        data_dir: path.join("restored"),
        client_transport_security: Security {
            cert_file: Some(path.join("certs/member.pem")),
            key_file: Some(path.join("certs/member.key")),
            ..Security::default()
        },
        ..Config::default()
    };
    cluster.members = vec![Some(Server::start(config).expect("it starts"))];
    cluster.endpoints = vec![format!("https://{}", addresses[1])];

    assert!(cluster.synod("saga list --state stuck").contains("after the backup"));
    assert!(cluster.synod("saga cancel s1 2>&1 | cat").contains("--yes"));
    let output = cluster.synod("saga resume s1 --yes 2>&1");
    assert!(output.contains("after the backup") && output.contains("--step pay"), "{output}");

    let mut page = cluster.open(&browser, 0, "root");
    go(&mut page, "sagas?id=s2");
    shows(&mut page, "#view button", "Cancel the saga");
    press(&mut page, "", "Resume the saga");
    shows(&mut page, "dialog", "after the backup");
    submit(&mut page, &[]);
    shows(&mut page, "[data-row=pay] button", "Approve");
}

#[test]
fn a_finding_leads_to_a_stuck_compensation_whose_retry_reports_its_result() {
    let browser = Browser::start();
    let cluster = Cluster::start(1);
    let plan = "name = 'booking'\n[[step]]\nname = 'hold'\nservice = 'default'\naction = 'put seat ann'\n\
        compensation = 'add refunds 1'\n[[step]]\nname = 'pay'\nservice = 'default'\nafter = ['hold']\n\
        pivot = true\naction = 'add nobody -1'";
    std::fs::write(cluster.folder.path().join("saga.toml"), plan).expect("written");
    cluster.synod("saga run saga.toml --order-id order-4711");
    let mut page = cluster.open(&browser, 0, "root");
    go(&mut page, "sagas?order=order-4711&name=BOOK&since=2020-01-01T00:00");
    shows(&mut page, "[data-column=Order]", "order-4711");
    go(&mut page, "cluster");
    shows(&mut page, "[data-finding=saga-stuck] a", "synod saga show s1");
    // A mouse could miss the link, because it moves when the counts of the keys arrive.
    page.wait_for("the link", "(document.querySelector('[data-finding=saga-stuck] a').click(), true)");
    shows(&mut page, "[data-row=hold] .badge", "compensation stuck");
    shows(&mut page, "[data-row=hold] pre", "refunds");
    assert_eq!(count(&mut page, "#view button"), 2, "only Retry and Resolve");

    press(&mut page, "[data-row=hold]", "Resolve");
    assert_eq!(count(&mut page, "dialog option[value=done]"), 0);
    press(&mut page, "dialog", "Cancel");
    press(&mut page, "[data-row=hold]", "Retry");
    page.click("dialog [type=submit]");
    shows(&mut page, "dialog", "The compensation has failed again.");
    press(&mut page, "dialog", "Close");

    cluster.synod("put refunds 0 --keyspace default");
    press(&mut page, "[data-row=hold]", "Retry");
    submit(&mut page, &[]);
    shows(&mut page, "#saga-state", "compensated");
}

#[test]
fn the_console_approves_with_a_value_skips_a_timer_and_refuses() {
    let browser = Browser::start();
    let cluster = Cluster::start(1);
    let mut page = cluster.open(&browser, 0, "root");
    let saga = json!({"name": "review", "steps": [
        {"name": "first", "waits-for-person": true, "deadline-ms": 3_600_000},
        {"name": "timer", "wait-ms": 3_600_000, "after": ["first"]},
        {"name": "second", "waits-for-person": true, "deadline-ms": 3_600_000, "after": ["timer"]},
        {"name": "book", "service": "default", "action": {"ops": []}, "pivot": true, "after": ["second"]},
    ]});
    let id = api(&mut page, &format!("change('/v1/sagas', {saga})"))["saga"].clone();
    go(&mut page, &format!("sagas?id={}", id.as_str().expect("an id")));

    press(&mut page, "[data-row=first]", "Approve");
    submit(&mut page, &[("value", r#"{"discount": 10}"#)]);
    shows(&mut page, "[data-row=first] pre", "discount");
    press(&mut page, "[data-row=timer]", "Skip the wait");
    submit(&mut page, &[]);
    shows(&mut page, "[data-row=second] .badge", "paused");
    press(&mut page, "[data-row=second]", "Refuse");
    submit(&mut page, &[("why", "no budget")]);
    shows(&mut page, "#saga-state", "compensated");
    shows(&mut page, "[data-column=Details]", "no budget");
}

#[test]
fn an_operator_resolves_a_stuck_saga_and_a_transaction_in_doubt_through_a_follower() {
    let browser = Browser::start();
    let cluster = Cluster::start(3);
    cluster.synod("keyspace create bank --consistency linearizable");
    let plan = json!(format!("add \"{MARKUP}\" 1"));
    let plan = format!(
        "name = 'order'\n[[step]]\nname = 'pay'\nservice = 'bank'\npivot = true\naction = 'put ann 100'\n\
        [[step]]\nname = 'ship'\nservice = 'bank'\nafter = ['pay']\naction = {plan}"
    );
    std::fs::write(cluster.folder.path().join("saga.toml"), plan).expect("written");
    cluster.synod("saga run saga.toml --order-id order");
    let mut page = cluster.open(&browser, cluster.follower(), "reader");
    go(&mut page, "sagas?state=stuck&service=bank");
    shows(&mut page, "td", "s1 order");
    go(&mut page, "sagas?id=s1");
    shows(&mut page, "[data-column=Details]", MARKUP);
    assert_eq!(count(&mut page, "#view button"), 0);
    assert_eq!(api(&mut page, "change('/v1/sagas/s1/steps/ship/resolve', { as: 'done' })"), 403);
    for member in ["n1", "n2", "n3"] {
        assert_eq!(
            api(&mut page, &format!("get('/status', {{}}, {{ member: '{member}' }})"))["name"],
            member
        );
        assert_eq!(api(&mut page, &format!("get('/v1/store/keys', {{}}, {{ member: '{member}' }})")), 403);
        let headers =
            json!({"synod-member": member, "x-requested-with": "test", "authorization": "Basic cm9vdDp4"});
        assert_eq!(
            page.evaluate(&format!("fetch('/status', {{ headers: {headers} }}).then((r) => r.status)")),
            401
        );
    }
    press(&mut page, "", "Log out");
    log_in(&mut page, "root", PASSWORD);
    press(&mut page, "[data-row=ship]", "Resolve");
    assert_eq!(count(&mut page, "dialog option[value=undone]"), 0, "the pivot is done");
    fill(&mut page, "dialog", &[("as", "done")]);
    shows(&mut page, "dialog", "synod saga resolve s1 --step ship --done");
    assert_eq!(count(&mut page, "dialog [type=submit]:disabled"), 1, "it asks first");
    submit(&mut page, &[("confirmation", "s1")]);
    shows(&mut page, "#saga-state", "done");
    shows(&mut page, "[data-column=Details]", "by root");

    let txn = leave_in_doubt(&mut page, "bank");
    go(&mut page, "transactions?text=ann");
    shows(&mut page, "#view .badge", "in doubt");
    shows(&mut page, "[data-column=Locks]", "ann");
    press(&mut page, "", "Commit");
    shows(&mut page, "dialog", "no longer atomic");
    submit(&mut page, &[("confirmation", &txn)]);
    assert_eq!(cluster.synod("get ann --keyspace bank").trim(), "95");
    assert_unharmed(&mut page);
}

/// Prepares a withdrawal from `ann` for a coordinator that does not exist. Returns the transaction's id.
pub(super) fn leave_in_doubt(page: &mut Page, keyspace: &str) -> String {
    let cluster = u64::from_str_radix(api(page, "get('/status')")["cluster-id"].as_str().expect("an id"), 16);
    let cluster = NodeId(cluster.expect("a number") & (u64::MAX >> 1));
    let id = NodeId(api(page, &format!("get('/v1/keyspaces/{keyspace}')"))["id"].as_u64().expect("an id"));
    let begun = Instant::now();
    let mut txn = TxnId { coordinator: NodeId(1 << 50), epoch: 1, number: 1 };
    loop {
        let prepare = Message::Prepare {
            stamp: Stamp { epoch: 1, floor: TxnId { number: 1, ..txn } },
            txn,
            addresses: vec![],
            peers: vec![],
            incarnation: 0,
            work: Some(vec![KeyOp::Add { key: "ann".into(), by: -5, at_least: Some(0) }].to_bytes()),
        };
        let envelope = Envelope {
            coordinator: txn.coordinator,
            participant: NodeId(3),
            to: To::Keyspace(RemoteKeyspace { cluster, id, name: keyspace.into() }),
            reply: vec!["http://127.0.0.1:1".into()],
            reply_token: String::new(),
            messages: vec![prepare],
        };
        let answer =
            api(page, &format!("change('{MESSAGES_PATH}', {})", String::from_utf8_lossy(&envelope.encode())));
        match Envelope::decode(answer.to_string().as_bytes()).expect("an envelope").messages.first() {
            Some(Message::Vote { vote: Vote::Yes { .. }, .. }) => return txn.to_string(),
            // A saga may hold the lock.
            Some(_) => txn.number += 1,
            None => {}
        }
        assert!(begun.elapsed() < TIMEOUT, "{answer}");
    }
}
