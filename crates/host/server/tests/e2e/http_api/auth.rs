//! Users, roles and tokens, over etcd's JSON API. The expected answers are those of etcd 3.5.30.

use super::surely;
use crate::common::*;
use serde_json::{Value, json};

/// A key in base64.
const A: &str = "YQ==";

/// Makes a call. Returns the status, and the response without its header, or the error's text.
fn call(endpoint: &str, token: &str, path: &str, body: &Value) -> (u16, Value) {
    let authorization = [("authorization", token)];
    let headers: &[(&str, &str)] = if token.is_empty() { &[] } else { &authorization };
    let answer = surely(endpoint, "POST", &format!("/v3/{path}"), headers, &body.to_string());
    let mut response = answer.json();
    response.as_object_mut().expect("an object").remove("header");
    (answer.status, if answer.status == 200 { response } else { response["error"].clone() })
}

#[test]
fn users_roles_tokens_and_their_errors_have_the_form_of_etcd() {
    let (_cluster, endpoints) = Cluster::start(1).with_endpoints();
    let call = |token: &str, path, body| call(&endpoints[0], token, path, &body);
    let error = |status, text: &str| (status, json!(format!("etcdserver: {text}")));
    let permission = json!({"permType": "READWRITE", "key": A});
    assert_eq!(call("", "auth/enable", json!({})), error(400, "root user does not exist"));
    for (path, body) in [
        ("auth/user/add", json!({"name": "root", "password": "secret"})),
        ("auth/user/grant", json!({"user": "root", "role": "root"})),
        ("auth/user/add", json!({"name": "ann", "password": "apple"})),
        ("auth/user/changepw", json!({"name": "ann", "password": "pear"})),
        ("auth/role/add", json!({"name": "writer"})),
        ("auth/role/grant", json!({"name": "writer", "perm": permission})),
        ("auth/user/grant", json!({"user": "ann", "role": "writer"})),
        ("auth/enable", json!({})),
    ] {
        assert_eq!(call("", path, body), (200, json!({})), "{path}");
    }

    let log_in = |password| call("", "auth/authenticate", json!({"name": "ann", "password": password}));
    assert_eq!(log_in("apple"), error(400, "authentication failed, invalid user ID or password"));
    let (_, login) = log_in("pear");
    let ann = login["token"].as_str().expect("a token");
    assert_eq!(call(ann, "auth/user/get", json!({"name": "ann"})), (200, json!({"roles": ["writer"]})));
    assert_eq!(call(ann, "auth/role/get", json!({"role": "writer"})), (200, json!({"perm": [permission]})));
    assert_eq!(call(ann, "auth/disable", json!({})), error(403, "permission denied"));
    assert_eq!(call("", "auth/status", json!({})), error(400, "user name is empty"));
    assert_eq!(call("bad.1", "auth/user/list", json!({})), error(401, "invalid auth token"));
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
