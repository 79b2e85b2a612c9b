//! The users of the first group apply in all groups.

use super::*;
use crate::common::joining::{SECRET, add_group, invitation, waiting_group};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use synod_protocols::Wire;
use synod_server::tls::KeyPair;
use synod_service::member::groups::{LinkError, LinkRequest, LinkResponse};

fn new_group(root: &As) -> (Cluster, String) {
    let (cluster, endpoint) = waiting_group(|_| ());
    add_group(&root.endpoint, &root.headers(), &endpoint);
    (cluster, endpoint)
}

fn log_in(endpoint: &str, name: &str) -> As {
    let form = json!({"name": name, "password": name}).to_string();
    let token =
        || Some(ask(endpoint, "POST", "/v3/auth/authenticate", &[], &form).json()["token"].as_str()?.into());
    As { endpoint: endpoint.to_owned(), authorization: Some(until("there is a token", token)) }
}

fn await_status(client: &As, status: u16) {
    until(&format!("{status} at {}", client.endpoint), || {
        (client.get("/status").status == status).then_some(())
    });
}

/// Adds a group through a proxy, which must see neither the secret nor the hash of a password. Returns the
/// status, and true if enough bytes for the users have passed.
fn add_watched(root: &As, endpoint: &str) -> (u16, bool) {
    const BALLAST_BYTES: usize = 128 << 10;
    let ballast = format!("ballast-{}", endpoint.rsplit(':').next().expect("a port"));
    root.add_user(&ballast);
    root.set(&ballast, &[Permission { key: vec![b'a'; BALLAST_BYTES].into(), ..Default::default() }]);
    let proxy = TcpListener::bind("127.0.0.1:0").expect("a port");
    let seen = Arc::new(Mutex::new(Vec::new()));
    let address = proxy.local_addr().expect("an address");
    let target = endpoint.to_owned();
    let record = seen.clone();
    std::thread::spawn(move || {
        for near in proxy.incoming().flatten() {
            let far = TcpStream::connect(&target).expect("it listens");
            let mut buffer = [0; 4_096];
            let record = Arc::clone(&record);
            std::thread::spawn(move || {
                std::thread::scope(|scope| {
                    scope.spawn(|| std::io::copy(&mut &far, &mut &near));
                    while let Ok(count @ 1..) = (&near).read(&mut buffer) {
                        record.lock().expect("a lock").extend_from_slice(&buffer[..count]);
                        let _ = (&far).write_all(&buffer[..count]);
                    }
                    let _ = far.shutdown(Shutdown::Both);
                })
            });
        }
    });
    let status = root.status("POST", "/v1/groups", &invitation(&address.to_string()));
    let seen = seen.lock().expect("a lock");
    let text = String::from_utf8_lossy(&seen);
    assert!(!text.contains(SECRET) && !text.contains("$2b$"));
    (status, seen.len() > BALLAST_BYTES)
}

/// Sends a request on a link, with a key that belongs to no group.
fn call_as_stranger(endpoint: &str, request: &LinkRequest) -> std::io::Result<LinkResponse> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let mut socket = tokio::net::TcpStream::connect(endpoint).await?;
        socket.write_all(&[0, 2]).await?;
        socket.read_u16().await?;
        let mut link = KeyPair::from_seed(&[7; 32]).expect("a key").connect(socket, None).await?;

        let request = [&[synod_replica::Versions::FIRST][..], &request.to_bytes()[..]].concat();
        link.write_u32(request.len() as u32).await?;
        link.write_all(&request).await?;
        link.flush().await?;
        let mut response = vec![0; link.read_u32().await? as usize];
        link.read_exact(&mut response).await?;
        Ok(LinkResponse::from_bytes(response.into()).expect("a response"))
    })
}

#[test]
fn a_stranger_on_a_link_gets_only_the_key_of_a_waiting_group() {
    let (_first, root) = single();
    let (_second, second) = new_group(&root);
    let (_third, waiting) = waiting_group(|_| ());
    until("it has a key", || {
        matches!(call_as_stranger(&waiting, &LinkRequest::Identify), Ok(LinkResponse::Identity { .. }))
            .then_some(())
    });

    let deliver =
        |bytes| LinkRequest::Deliver { to: synod_server::NodeId(1), envelopes: vec![vec![0; bytes].into()] };
    for endpoint in [&root.endpoint, &second, &waiting] {
        for request in [LinkRequest::Users { known: 0 }, LinkRequest::Clock, deliver(1)] {
            let response = until("a response", || call_as_stranger(endpoint, &request).ok());
            let expected = LinkError::Stranger.to_string();
            assert!(matches!(&response, LinkResponse::Refused { why } if *why == expected), "{response:?}");
        }
        assert!(call_as_stranger(endpoint, &deliver(32 << 10)).is_err(), "a large request is not read");
    }
}

#[test]
fn a_token_of_any_group_works_in_all_until_the_password_changes() {
    let (_first, root) = single();
    let [(_second, second), (_third, third)] = [(); 2].map(|()| new_group(&root));
    root.add_user("ann");
    let endpoints = [&root.endpoint, &second, &third];
    let tokens = endpoints.map(|issuer| log_in(issuer, "ann"));
    let everywhere = || tokens.iter().flat_map(|token| endpoints.map(|endpoint| token.at(endpoint)));
    everywhere().for_each(|client| await_status(&client, 200));
    let change = pb::AuthUserChangePasswordRequest {
        name: "ann".into(),
        password: "new".into(),
        ..Default::default()
    };
    root.change("UserChangePassword", &change);
    everywhere().for_each(|client| await_status(&client, 401));
}

#[test]
fn a_retry_finds_its_outcome_in_another_group_after_authentication_was_enabled_or_disabled() {
    let (_clusters, endpoints) = crate::groups::divided_with::<2>(|_| ());
    let root = As::root(&endpoints[0]);
    let work = json!([{"add": {"key": "z", "by": 1}}]);
    let body = json!({"branches": [{"participant": "bank", "work": work}]}).to_string();
    let add = |client: &As, key: &str| {
        let headers = [client.headers(), vec![("idempotency-key", key)]].concat();
        until("it is decided", || {
            let answer = ask(&client.endpoint, "POST", "/v1/transactions", &headers, &body);
            (answer.status == 200).then(|| answer.json()["transaction"].take())
        })
    };
    let [_, before] = crate::groups::balances(&endpoints[0]);

    let anonymous = add(&root.nobody(), "one");
    root.change("AuthEnable", &pb::AuthEnableRequest {});
    assert_eq!(add(&root, "one"), anonymous);
    let logged_in = add(&root, "two");
    root.change("AuthDisable", &pb::AuthDisableRequest::default());
    assert_eq!(add(&root.nobody(), "two"), logged_in);
    assert_eq!(crate::groups::balances(&endpoints[0])[1], before + 2);
}

#[test]
fn only_a_cluster_that_has_joined_gets_the_users() {
    let (_first, root) = single();
    let (_a, open) = Cluster::start(1).with_endpoints();
    let (_b, waiting) = waiting_group(|_| ());
    assert_eq!(add_watched(&root, &open[0]), (409, false));
    assert_eq!(add_watched(&root, &waiting), (200, true));
}

#[test]
fn a_removed_group_loses_its_links_and_tokens() {
    let (_first, root) = single();
    let (_second, second) = new_group(&root);
    let token = log_in(&second, "root").at(&root.endpoint);
    await_status(&token, 200);
    assert_eq!(root.status("DELETE", "/v1/groups/2", &Value::Null), 200);
    await_status(&token, 401);
    assert_eq!(root.add_user("ann").at(&second).get("/status").status, 401, "it gets no more users");
    assert_eq!(add_watched(&root, &second), (409, false));
}

#[test]
fn another_group_follows_the_users_of_the_first() {
    let (_first, root) = single();
    let (_second, second) = waiting_group(|_| ());
    root.create("bank", "linearizable");
    let ann = root.add_user("ann").at(&second);
    root.set("ann", &[keys("bank", "a", Type::Read)]);
    add_group(&root.endpoint, &root.headers(), &second);
    assert_eq!(ann.nobody().get("/status").status, 401);

    // The second group has this keyspace, so it decides.
    let expect = |client: &As, key: &str, status| {
        let read = || {
            client::exchange(
                &client.endpoint,
                "GET",
                &format!("/v1/keyspaces/bank/keys/{key}"),
                &client.headers(),
                "",
            )
        };
        until(&format!("{key}: {status}"), || (read()?.status == status).then_some(()));
    };
    expect(&ann, "a", 200);
    expect(&ann, "b", 403);
    expect(&ann.nobody(), "a", 401);
    root.set("ann", &[keys("bank", "b", Type::Read)]);
    expect(&ann, "b", 200);
    expect(&ann, "a", 403);
}

#[test]
fn a_group_that_cannot_copy_the_users_permits_nothing_and_refers_logins_to_the_first() {
    let (_first, root) = single();
    let (_second, second) = new_group(&root);
    // Together, they exceed `request-size-max`.
    let large = (*b"ab").map(|byte| Permission { key: vec![byte; 1 << 20].into(), ..Default::default() });
    root.add_user("ann");
    root.set("ann", &large);
    root.add_user("bob");
    let login = || ask(&second, "POST", "/v3/auth/authenticate", &[], r#"{"name":"bob","password":"bob"}"#);
    until("it refers", || login().text.contains(&root.endpoint).then_some(()));
    until("it refuses", || (ask(&second, "GET", "/status", &root.headers(), "").status == 503).then_some(()));
}

#[test]
fn a_group_that_accepts_without_proving_the_secret_gets_no_users() {
    let (_first, root) = single();
    let (mut cluster, new) = waiting_group(|it| it.request_size_max = 4 << 10);
    root.add_user("ann");
    root.set("ann", &[Permission { key: vec![b'a'; 8 << 10].into(), ..Default::default() }]);
    // It joins, but cannot store the users. So it accepts later invitations, and is still a stranger.
    let add = || root.http("POST", "/v1/groups", &invitation(&new)).text;
    until("it has joined", || add().contains("request-size-max").then_some(()));
    assert!(ask(&new, "POST", "/v3/cluster/member/add", &[], "{}").text.contains("until its group is added"));
    cluster.down(0);
    let file = cluster.configs[0].group_secret_file.as_ref().expect("a file");
    std::fs::write(file, "x".repeat(32)).expect("written");
    cluster.up(0);
    until("it is refused", || add().contains("has not proven").then_some(()));
    assert_eq!(add_watched(&root, &new), (409, false));
}
