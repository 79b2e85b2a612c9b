//! Logins and permissions for keyspaces and transactions.

use super::*;
use synod_auth::basic_authorization;

#[test]
fn every_operation_of_a_transaction_needs_its_permission() {
    let root = single();
    let ann = root.add_user("ann");
    root.create("bank", "linearizable");
    root.permit(
        "ann",
        &[scoped(Scope::Transactions, "", Write), keys("bank", "r", Read), keys("bank", "w", Write)],
    );
    let run = |op: Value| {
        ann.status("POST /v1/transactions", json!({"branches": [{"participant": "bank", "work": [op]}]}))
    };
    for (key, reads, writes) in [("r", 200, 403), ("w", 403, 200)] {
        assert_eq!(run(json!({"get": {"key": key}})), reads);
        assert_eq!(run(json!({"expect": {"key": key, "value": null}})), reads);
        assert_eq!(run(json!({"put": {"key": key, "value": "1"}})), writes);
        assert_eq!(run(json!({"delete": {"key": key}})), writes);
        assert_eq!(run(json!({"add": {"key": key, "by": 1}})), 403);
    }

    root.create("other", "linearizable");
    let read = json!({"participant": "bank", "work": [{"get": {"key": "r"}}]});
    let with_empty = json!({"branches": [read, {"participant": "other", "work": []}]});
    assert_eq!(ann.status("POST /v1/transactions", with_empty), 403);
}

#[test]
fn tokens_work_over_http_and_an_old_password_does_not() {
    let root = single();
    let ann = root.add_user("ann");
    let with_token = ann.authorized(&format!("Bearer {}", ann.authenticate("ann", "ann").unwrap()));
    let guessing = ann.authorized(&basic_authorization("ann", "guess"));
    let statuses = || [&ann, &with_token, &guessing].map(|client| client.show("/status").status);
    assert_eq!(statuses(), [200, 200, 401]);
    root.change_password("ann", "guess");
    assert_eq!(statuses(), [401, 401, 200]);
    root.change("UserDelete", &pb::AuthUserDeleteRequest { name: "ann".into() });
    assert_eq!(statuses(), [401; 3]);
}
