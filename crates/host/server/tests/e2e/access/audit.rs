//! The audit log.

use super::*;

fn lines_with(cluster: &Cluster, text: &str) -> usize {
    let lines = cluster.lines.lock().expect("no panic");
    lines.iter().filter(|line| line.contains(text) && !line.contains("slow request")).count()
}

#[test]
fn refusals_and_administrative_requests_of_all_apis_are_logged_without_secrets() {
    let (cluster, root) = single();
    let ann = root.add_user("ann");
    root.create("bank", "linearizable");
    root.put("bank", "k", "hunter2");
    ann.put("bank", "k", "hunter2");
    ann.status("POST", "/v3/kv/put", &json!({"key": "aw=="}));
    ann.status("POST", "/v3/election/leader", &json!({"name": "aw=="}));
    client::exchange(&ann.endpoint, "POST", "/v3/watch", &ann.headers(), r#"{"create_request":{}}"#);
    root.status("POST", "/v3/auth/authenticate", &json!({"name": "ann", "password": "hunter2"}));
    root.status("POST", "/v3/kv/compaction", &json!({"revision": 1}));
    root.grpc("/etcdserverpb.Maintenance/Snapshot", framed(&()), CALL).expect("a snapshot");
    root.status(
        "PUT",
        "/v1/participants/db",
        &json!({"kind": "postgres", "url": "postgres://u:hunter2@127.0.0.1:1/d"}),
    );
    for expected in [
        "(user root) called PUT /v1/keyspaces/{keyspace} (/v1/keyspaces/bank): done",
        "(user ann) called PUT /v1/keyspaces/{keyspace}/keys/{key} (/v1/keyspaces/bank/keys/k): this",
        "(user ann) called Put: etcdserver: permission denied",
        "(user ann) called Leader: etcdserver: permission denied",
        "(user ann) called Watch: etcdserver: permission denied",
        "called Authenticate (user ann): etcdserver: authentication failed",
        "(user root) called Compact (revision 1): done",
        "(user root) called Snapshot: done",
        "(user root) called PUT /v1/participants/{participant} (/v1/participants/db): ",
    ] {
        assert_eq!(lines_with(&cluster, expected), 1, "{expected}");
    }
    assert_eq!(lines_with(&cluster, "keys/k"), 1, "permitted writes are not logged");
    assert!(!cluster.has_logged("hunter2"));
}

#[test]
fn a_flood_of_refusals_is_summarised_and_hides_no_change() {
    let (cluster, root) = single();
    let mut sent = 0;
    until("a summary is written", || {
        (0..50).for_each(|_| assert_eq!(root.nobody().get("/status").status, 401));
        sent += 50;
        root.create(&format!("k{sent}"), "linearizable");
        std::thread::sleep(Duration::from_millis(200));
        cluster.has_logged("refused requests").then_some(())
    });
    assert!(lines_with(&cluster, "GET /status") < sent);
    assert_eq!(lines_with(&cluster, "PUT /v1/keyspaces"), sent / 50);
}
