//! Users, roles and tokens, over etcd's JSON API. The expected answers are those of etcd 3.5.30.

use super::{cluster, surely};
use crate::client::lines;
use crate::common::*;
use serde_json::{Value, json};
use synod_etcd::proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};

/// Keys in base64.
const A: &str = "YQ==";
const B: &str = "Yg==";

/// Makes a call. Returns the status, and the response without its header, or the error's text.
fn call(endpoint: &str, token: &str, path: &str, body: &Value) -> (u16, Value) {
    let authorization = [("authorization", token)];
    let headers: &[(&str, &str)] = if token.is_empty() { &[] } else { &authorization };
    let answer = surely(endpoint, "POST", &format!("/v3/{path}"), headers, &body.to_string());
    let mut response = answer.json();
    response.as_object_mut().expect("an object").remove("header");
    (answer.status, if answer.status == 200 { response } else { response["error"].clone() })
}

fn token(endpoint: &str, name: &str, password: &str) -> String {
    let (status, response) =
        call(endpoint, "", "auth/authenticate", &json!({"name": name, "password": password}));
    assert_eq!(status, 200, "{response}");
    response["token"].as_str().expect("a token").to_owned()
}

/// Creates the users `root` and `ann`, who may write the key `a`, and enables permissions.
fn enable(endpoint: &str) {
    for (path, body) in [
        ("auth/user/add", json!({"name": "root", "password": "secret"})),
        ("auth/user/grant", json!({"user": "root", "role": "root"})),
        ("auth/user/add", json!({"name": "ann", "password": "apple"})),
        ("auth/role/add", json!({"name": "writer"})),
        ("auth/role/grant", json!({"name": "writer", "perm": {"permType": "READWRITE", "key": A}})),
        ("auth/user/grant", json!({"user": "ann", "role": "writer"})),
        ("auth/enable", json!({})),
    ] {
        assert_eq!(call(endpoint, "", path, &body), (200, json!({})), "{path} {body}");
    }
}

#[test]
fn users_may_do_what_their_roles_permit_at_every_member() {
    let (_cluster, endpoints) = cluster();
    let first = &endpoints[0];
    let second = &endpoints[1];
    let denied = |text: &str| json!(format!("etcdserver: {text}"));
    assert_eq!(call(first, "", "auth/enable", &json!({})), (400, denied("root user does not exist")));
    enable(first);
    assert_eq!(call(first, "", "auth/status", &json!({})), (400, denied("user name is empty")));

    let put = json!({"key": A, "value": B});
    for endpoint in &endpoints {
        // A member that has not applied the change yet lets the log decide.
        assert_eq!(call(endpoint, "", "kv/put", &put), (400, denied("user name is empty")));
    }
    let failed = denied("authentication failed, invalid user ID or password");
    for (name, password) in [("ann", "orange"), ("nobody", "apple")] {
        let wrong = json!({"name": name, "password": password});
        assert_eq!(call(first, "", "auth/authenticate", &wrong), (400, failed.clone()));
    }
    let ann = token(first, "ann", "apple");
    assert_eq!(call(second, &ann, "kv/put", &put), (200, json!({})));
    assert_eq!(call(second, &ann, "kv/range", &json!({"key": A})).1["count"], "1");
    for (path, body) in [
        ("kv/range", json!({"key": B})),
        ("kv/range", json!({"key": A, "range_end": "AA=="})),
        ("kv/txn", json!({"success": [{"request_txn": {"success": [{"request_put": {"key": B}}]}}]})),
        ("auth/user/list", json!({})),
        ("auth/user/get", json!({"name": "root"})),
        ("cluster/member/remove", json!({"ID": "3"})),
        ("maintenance/hash", json!({})),
    ] {
        assert_eq!(call(second, &ann, path, &body), (403, denied("permission denied")), "{path} {body}");
    }
    assert_eq!(
        call(second, &ann, "auth/user/get", &json!({"name": "ann"})),
        (200, json!({"roles": ["writer"]}))
    );
    let permission = json!({"perm": [{"permType": "READWRITE", "key": A}]});
    assert_eq!(call(second, &ann, "auth/role/get", &json!({"role": "writer"})), (200, permission));
    assert_eq!(
        call(second, &ann, "cluster/member/list", &json!({})).0,
        200,
        "every user may list the members"
    );

    // A member that does not know of a new permission yet asks the others before it refuses.
    let root = token(first, "root", "secret");
    let grant = json!({"name": "writer", "perm": {"permType": "WRITE", "key": B}});
    assert_eq!(call(first, &root, "auth/role/grant", &grant), (200, json!({})));
    assert_eq!(call(second, &ann, "kv/put", &json!({"key": B})), (200, json!({})));
}

#[test]
fn requests_succeed_while_users_and_roles_change() {
    let (_cluster, endpoints) = cluster();
    let first = &endpoints[0];
    let second = &endpoints[1];
    enable(first);
    let root = token(first, "root", "secret");
    let ann = token(first, "ann", "apple");
    std::thread::scope(|scope| {
        let changes = scope.spawn(|| {
            for i in 0..50 {
                let role = json!({"name": format!("role{i}")});
                assert_eq!(call(first, &root, "auth/role/add", &role), (200, json!({})));
            }
        });
        while !changes.is_finished() {
            assert_eq!(call(second, &ann, "kv/put", &json!({"key": A, "value": B})), (200, json!({})));
            assert_eq!(call(second, &ann, "kv/range", &json!({"key": A})).1["count"], "1");
        }
    });
}

#[test]
fn leases_watches_and_locks_need_permissions_for_their_keys() {
    let (_cluster, endpoints) = cluster();
    let first = &endpoints[0];
    let second = &endpoints[1];
    enable(first);
    let root = token(first, "root", "secret");
    let ann = token(first, "ann", "apple");
    for id in ["7", "8"] {
        assert_eq!(call(second, &ann, "lease/grant", &json!({"ID": id, "TTL": 600})).0, 200);
    }
    assert_eq!(call(second, &ann, "kv/put", &json!({"key": A, "lease": "7"})), (200, json!({})));
    assert_eq!(call(first, &root, "kv/put", &json!({"key": B, "lease": "8"})), (200, json!({})));
    for (path, body) in [
        ("kv/put", json!({"key": A, "lease": "8"})),
        ("kv/txn", json!({"failure": [{"request_put": {"key": A, "lease": "8"}}]})),
        ("lease/revoke", json!({"ID": "8"})),
        ("lease/timetolive", json!({"ID": "8", "keys": true})),
        ("lock/lock", json!({"name": A})),
        ("election/leader", json!({"name": A})),
    ] {
        let denied = json!("etcdserver: permission denied");
        assert_eq!(call(second, &ann, path, &body), (403, denied), "{path} {body}");
    }
    assert_eq!(
        call(second, &ann, "lease/timetolive", &json!({"ID": "7", "keys": true})).1["keys"],
        json!([A])
    );
    assert_eq!(call(second, &root, "lock/lock", &json!({"name": A})).0, 200);

    let watch = |token: &str, key: &str| {
        let headers = [("authorization", token), ("grpc-timeout", "1S")];
        let create = json!({"create_request": {"key": key}}).to_string();
        // On a busy machine, the timeout can end the call before its first response.
        until("the watch is answered in time", || {
            let response = lines(second, "/v3/watch", &headers, &create).into_iter().next()?;
            Some(response["result"].clone()).filter(Value::is_object)
        })
    };
    let refused = watch(&ann, B);
    let reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    assert_eq!(
        (&refused["watch_id"], &refused["cancel_reason"]),
        (&json!("-1"), &json!(reason)),
        "{refused}"
    );
    let created = watch(&ann, A);
    assert!(created["created"] == true && created["canceled"].is_null(), "{created}");

    assert_eq!(
        call(second, "", "lease/revoke", &json!({"ID": "7"})),
        (400, json!("etcdserver: user name is empty"))
    );
    assert_eq!(call(second, &ann, "lease/revoke", &json!({"ID": "7"})), (200, json!({})));
}

#[test]
fn tokens_end_with_a_new_password_and_when_permissions_are_disabled() {
    let (_cluster, endpoints) = cluster();
    let at = &endpoints[2];
    enable(at);
    let root = token(at, "root", "secret");
    let ann = token(at, "ann", "apple");
    let range = json!({"key": A});
    let invalid = (401, json!("etcdserver: invalid auth token"));
    assert_eq!(call(at, &ann, "kv/range", &range).0, 200);
    assert_eq!(call(at, "bad.1", "kv/range", &range), invalid);
    let pear = json!({"name": "ann", "password": "pear"});
    assert_eq!(call(at, &root, "auth/user/changepw", &pear), (200, json!({})));
    assert_eq!(call(at, &ann, "kv/range", &range), invalid);
    // Some clients of etcd send their old token with this call.
    assert_eq!(call(at, &ann, "auth/authenticate", &pear).0, 200);
    let ann = token(at, "ann", "pear");
    assert_eq!(call(at, &ann, "kv/range", &range).0, 200);
    assert_eq!(call(at, &root, "auth/disable", &json!({})), (200, json!({})));
    assert_eq!(call(at, &ann, "kv/range", &range), invalid);
    assert_eq!(call(at, "", "kv/range", &range).0, 200);
}

#[test]
fn a_member_that_lagged_behind_sends_no_snapshot_without_a_token() {
    let (cluster, endpoints) = cluster();
    let leader = cluster.leader();
    let behind = (leader + 1) % 3;
    let others: Vec<&str> =
        (0..3).filter(|i| *i != behind).map(|i| cluster.configs[i].name.as_str()).collect();
    let fault = |change: &str| {
        let answer = post_fault(&endpoints[behind], &json!({change: others}).to_string());
        assert_eq!(answer.0, 200, "{answer:?}");
    };
    fault("block");
    enable(&endpoints[leader]);
    let snapshot = || {
        let method = "/etcdserverpb.Maintenance/Snapshot";
        // Without a leader the member is not available.
        until("an answer", || {
            match stream::<_, SnapshotResponse>(
                &endpoints[behind],
                method,
                &SnapshotRequest::default(),
                TIMEOUT,
            ) {
                Err(status) if status.code == 14 => None,
                answer => Some(answer.map(|parts| parts.len())),
            }
        })
    };
    let answer = std::thread::scope(|scope| {
        let answer = scope.spawn(snapshot);
        until("the call waits for the leader", || {
            (crate::client::metric(&endpoints[behind], "synod_requests_waiting")? > 0).then_some(())
        });
        fault("unblock");
        answer.join().expect("an answer")
    });
    assert_eq!(answer.expect_err("no token").message, "etcdserver: user name is empty");
}

#[test]
fn passwords_are_not_stored() {
    let cluster = Cluster::start(1);
    cluster.leader();
    let at = cluster.endpoint(0);
    let user = json!({"name": "ann", "password": "correct horse battery staple"});
    assert_eq!(call(&at, "", "auth/user/add", &user), (200, json!({})));
    let long = json!({"name": "bob", "password": "x".repeat(73)});
    let (status, why) = call(&at, "", "auth/user/add", &long);
    assert!(status == 400 && why.as_str().is_some_and(|why| why.contains("at most 72 bytes")), "{why}");
    let mut folders = vec![cluster.configs[0].data_dir.clone()];
    let mut files = 0;
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).expect("readable") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            // A file may disappear, because the log is compacted.
            let content = std::fs::read(&path).unwrap_or_default();
            files += 1;
            assert!(!content.windows(13).any(|bytes| bytes == b"correct horse"), "{}", path.display());
        }
    }
    assert!(files > 2, "only {files} files");
}
