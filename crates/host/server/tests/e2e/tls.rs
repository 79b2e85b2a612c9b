//! TLS on the client port and between members, with certificates that are good, and with all others.

use crate::client::page;
use crate::common::certificates::{Authority, Identity};
use crate::common::*;
use http::{Method, StatusCode};
use prost::Message;
use rcgen::date_time_ymd;
use std::path::PathBuf;
use synod_etcd::proto::authpb::UserAddOptions;
use synod_etcd::proto::etcdserverpb as pb;
use synod_http_client::http1::{Connection, Request};
use synod_server::tls::{Client, ClientFiles, Protocol, Security, dial};
use synod_server::{Config, Error, Server};

/// Returns a TLS client, or panics if its files are unusable.
fn client(authority: &Authority, identity: Option<Identity>) -> Client {
    let files = ClientFiles { trusted_ca: Some(authority.file.clone()), identity, skip_verification: false };
    Client::new(&files).expect("good files")
}

/// Requests a page over TLS, like [`ask`].
fn get_page(endpoint: &str, client: &Client, path: &str) -> Result<(StatusCode, String), String> {
    ask(endpoint, client, &Method::GET, path, "")
}

/// Sends a request over TLS. Returns the answer's status and body, or the reason why there is none.
fn ask(
    endpoint: &str,
    client: &Client,
    method: &Method,
    path: &str,
    body: &str,
) -> Result<(StatusCode, String), String> {
    let request = Request { method, path, headers: &[], body: &body.to_owned().into() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let stream =
            dial(endpoint, Some(client), Protocol::Http1).await.map_err(|error| error.to_string())?;
        let connection = Connection::new(stream, endpoint).await.map_err(|error| error.to_string())?;
        let (answer, _) = connection.ask(&request, usize::MAX).await.map_err(|error| error.to_string())?;
        Ok((answer.status, String::from_utf8_lossy(&answer.body).into_owned()))
    })
}

/// Makes a gRPC call over TLS.
fn call_with<Response: Message + Default>(
    endpoint: &str,
    client: &Client,
    method: &str,
    request: &impl Message,
) -> Answer<Response> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let answer = runtime.block_on(async {
        let stream = dial(endpoint, Some(client), Protocol::Http2).await.expect("the member is trusted");
        call_on(stream, method, framed(request), TIMEOUT).await.expect("an answer")
    });
    answer.map(|response| Response::decode(response.slice(5..)).expect("a response"))
}

fn is_served(endpoint: &str, client: &Client) -> bool {
    get_page(endpoint, client, "/readyz").is_ok_and(|(status, _)| status == StatusCode::OK)
}

/// A member that requires client certificates, with its authority and its revocation list.
struct Secured {
    cluster: Cluster,
    authority: Authority,
    revoked: PathBuf,
}

impl Secured {
    fn start() -> Secured {
        Secured::with(|_| {})
    }

    /// Starts the member after a change to its configuration.
    fn with(change: impl FnOnce(&mut Config)) -> Secured {
        let mut cluster = Cluster::stopped(1);
        change(&mut cluster.configs[0]);
        let folder = cluster.directory.path();
        let authority = Authority::new(folder, "authority");
        let revoked = folder.join("revoked.pem");
        authority.revoke(&revoked, &[13]);
        let (cert_file, key_file) = authority.issue("member", |_| {});
        cluster.configs[0].client_transport_security = Security {
            cert_file: Some(cert_file),
            key_file: Some(key_file),
            trusted_ca_file: Some(authority.file.clone()),
            crl_file: Some(revoked.clone()),
            ..Security::default()
        };
        cluster.up(0);
        Secured { cluster, authority, revoked }
    }

    fn endpoint(&self) -> String {
        self.cluster.endpoint(0)
    }

    /// Returns a client whose certificate has this serial number, after the member has accepted it.
    fn good_client(&self, name: &str, serial: u64) -> Client {
        let identity = self.authority.issue(name, |params| params.serial_number = Some(serial.into()));
        let client = client(&self.authority, Some(identity));
        until("the member serves a good client", || is_served(&self.endpoint(), &client).then_some(()));
        client
    }
}

#[test]
fn only_clients_with_a_valid_certificate_are_served() {
    let secured = Secured::start();
    let Secured { authority, cluster, .. } = &secured;
    secured.good_client("good", 12);
    let stranger = Authority::new(cluster.directory.path(), "stranger");
    let expired = authority.issue("expired", |params| params.not_after = date_time_ymd(2001, 1, 1));
    let revoked = authority.issue("revoked", |params| params.serial_number = Some(13u64.into()));
    for (identity, expected, logged) in [
        (None, "requires a client certificate", "peer sent no certificates"),
        (Some(stranger.issue("other", |_| {})), "refused the TLS connection", "UnknownIssuer"),
        (Some(expired), "refused the TLS connection", "certificate expired"),
        (Some(revoked), "refused the TLS connection", "Revoked"),
    ] {
        let text = get_page(&secured.endpoint(), &client(authority, identity), "/readyz");
        let text = text.expect_err("the client is not trusted");
        assert!(text.contains(expected), "{text:?} does not say {expected:?}");
        until("the member logs the reason", || cluster.has_logged(logged).then_some(()));
    }
    let text = get_page(&secured.endpoint(), &client(&stranger, None), "/readyz");
    let text = text.expect_err("the member is not trusted");
    assert!(text.contains("from an authority that is not trusted"), "{text}");
}

#[test]
fn a_client_is_the_user_with_the_name_of_its_certificate() {
    let secured = Secured::with(crate::consul::open_ports);
    let endpoint = secured.endpoint();
    let root = secured.good_client("root", 31);
    let ann = secured.good_client("ann", 32);
    for name in ["root", "ann"] {
        let user = pb::AuthUserAddRequest {
            name: name.to_owned(),
            options: Some(UserAddOptions { no_password: true }),
            ..Default::default()
        };
        let added: Answer<pb::AuthUserAddResponse> =
            call_with(&endpoint, &root, "/etcdserverpb.Auth/UserAdd", &user);
        added.expect("everybody may add users");
    }
    let grant = pb::AuthUserGrantRoleRequest { user: "root".to_owned(), role: "root".to_owned() };
    let granted: Answer<pb::AuthUserGrantRoleResponse> =
        call_with(&endpoint, &root, "/etcdserverpb.Auth/UserGrantRole", &grant);
    granted.expect("everybody may grant roles");
    let enabled: Answer<pb::AuthEnableResponse> =
        call_with(&endpoint, &root, "/etcdserverpb.Auth/AuthEnable", &pb::AuthEnableRequest {});
    enabled.expect("there is a root user");

    let put = |client: &Client| -> Answer<pb::PutResponse> {
        let request = pb::PutRequest { key: "a".into(), ..Default::default() };
        call_with(&endpoint, client, "/etcdserverpb.KV/Put", &request)
    };
    put(&root).expect("root may write all keys");
    let denied = put(&ann).expect_err("ann has no roles");
    assert_eq!((denied.code, denied.message.as_str()), (7, "etcdserver: permission denied"));
    let stranger = secured.good_client("stranger", 33);
    assert_eq!(put(&stranger).expect_err("there is no such user"), denied);
    let status = |client, path| get_page(&endpoint, client, path).expect("an answer").0.as_u16();
    assert_eq!([&root, &ann].map(|client| status(client, "/v1/participants")), [200, 403]);
    assert_eq!([&ann, &stranger].map(|client| status(client, "/status")), [200, 403]);
    // An agent joins with its certificate, but that does not count for the requests of its applications.
    let agent = crate::consul_agent::Agent::start(&secured.cluster, |config| {
        config.members[0].insert_str(0, "https://");
        config.tls.trusted_ca = Some(secured.authority.file.clone());
        config.tls.identity = Some(secured.authority.issue("root", |_| {}));
    });
    let local = crate::consul::address(&agent.ports);
    let create = || Some(crate::client::ask(local, "PUT", "/v1/session/create", &[], "").status);
    assert_eq!(until("the agent joins", || create().filter(|status| *status != 500)), 403);
    // As in etcd, the JSON API ignores the certificate.
    let answer = ask(&endpoint, &root, &Method::POST, "/v3/kv/range", r#"{"key":"YQ=="}"#);
    let (_, answer) = answer.expect("an answer");
    assert!(answer.contains("etcdserver: user name is empty"), "{answer}");
}

#[test]
fn clients_without_tls_are_told_to_use_it() {
    let secured = Secured::start();
    secured.good_client("good", 12);
    let refused = put(&secured.endpoint(), "a", "1").expect_err("not encrypted");
    assert!(refused.code == 9 && refused.message.contains("use https://"), "{refused:?}");
    let (status, body) = page(&secured.endpoint(), "/livez").expect("an answer");
    assert!(status == 400 && body.contains("tls-required") && body.contains("use https://"), "{body}");
}

#[test]
fn unfinished_handshakes_keep_nobody_out() {
    let secured = Secured::with(|config| config.client_connections_max = 20);
    let client = secured.good_client("good", 12);
    let idle: Vec<_> = (0..60)
        .map(|_| std::net::TcpStream::connect(secured.endpoint()).expect("the port is open"))
        .collect();
    // Only 20 connections may stay.
    until("40 of 60 connections are closed", || {
        let (_, metrics) = get_page(&secured.endpoint(), &client, "/metrics").expect("the client is served");
        let closed =
            metrics.lines().find_map(|line| line.strip_prefix("synod_client_connections_closed_total "));
        let closed: u64 = closed.expect("a figure").parse().expect("a number");
        (closed >= 40).then_some(())
    });
    drop(idle);
}

#[test]
fn changed_files_apply_to_new_connections_and_broken_ones_are_reported() {
    let secured = Secured::start();
    let one = secured.good_client("one", 21);
    let other = secured.good_client("other", 22);
    secured.authority.revoke(&secured.revoked, &[21]);
    until("a revoked client is refused", || (!is_served(&secured.endpoint(), &one)).then_some(()));
    std::fs::write(&secured.revoked, "-----BEGIN nothing").expect("written");
    until("the member reports the broken file", || {
        // Files are checked when a client connects.
        let serves = is_served(&secured.endpoint(), &other);
        assert!(serves, "the previous configuration stays in use");
        secured.cluster.has_logged("continues with the previous ones").then_some(())
    });
    assert!(!is_served(&secured.endpoint(), &one), "the revocation stays in force");
    secured.authority.revoke(&secured.revoked, &[]);
    secured.authority.issue("member", |params| params.subject_alt_names.clear());
    until("the member shows its new certificate", || {
        let text = get_page(&secured.endpoint(), &other, "/livez").err()?;
        text.contains("not valid for").then_some(())
    });
}

/// Starts three members after a change to their configurations, and writes more than a socket's buffer.
fn replicates(mut cluster: Cluster) {
    (0..3).for_each(|i| cluster.up(i));
    let leader = cluster.leader();
    let value = "0123456789abcdef".repeat(60 << 10);
    for key in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        put_surely(&cluster.endpoint(leader), key, &value);
    }
    for i in 0..3 {
        assert_eq!(get_surely(&cluster.endpoint(i), "h").as_deref(), Some(value.as_str()));
    }
    // A restarted member authenticates again, in both directions.
    let restarted = (leader + 1) % 3;
    cluster.down(restarted);
    put_surely(&cluster.endpoint(leader), "a", "2");
    cluster.up(restarted);
    cluster.leader();
    assert_eq!(get_surely(&cluster.endpoint(restarted), "a").as_deref(), Some("2"));
}

#[test]
fn members_with_certificates_replicate() {
    let mut cluster = Cluster::stopped(3);
    let authority = Authority::new(cluster.directory.path(), "authority");
    for config in &mut cluster.configs {
        let (cert_file, key_file) = authority.issue(&config.name, |_| {});
        config.peer_transport_security = Security {
            cert_file: Some(cert_file),
            key_file: Some(key_file),
            trusted_ca_file: Some(authority.file.clone()),
            allowed_cn: vec!["n1".into(), "n2".into(), "n3".into()],
            ..Security::default()
        };
    }
    replicates(cluster);
}

/// The steps of `docs/how-to/security.md`.
#[test]
fn the_authority_is_replaced_while_the_members_run() {
    let mut cluster = Cluster::stopped(3);
    let folder = cluster.directory.path().to_owned();
    let old = Authority::new(&folder, "old");
    let new = Authority::new(&folder, "new");
    let trusted = folder.join("trusted.pem");
    let trust = |authorities: &[&Authority]| {
        let files = authorities.iter().map(|it| std::fs::read_to_string(&it.file).expect("readable"));
        std::fs::write(&trusted, files.collect::<String>()).expect("written");
    };
    trust(&[&old]);
    let (cert_file, key_file) = old.issue("member", |_| {});
    let security = Security {
        cert_file: Some(cert_file),
        key_file: Some(key_file),
        trusted_ca_file: Some(trusted.clone()),
        ..Security::default()
    };
    for config in &mut cluster.configs {
        config.peer_transport_security = security.clone();
        config.client_transport_security = security.clone();
    }
    (0..3).for_each(|i| cluster.up(i));
    let all_serve = |cluster: &Cluster, client: &Client| {
        let serves = |i| is_served(&cluster.endpoint(i), client);
        until("all members serve the client", || (0..3).all(serves).then_some(()));
    };
    let old_identity = old.issue("before", |_| {});
    let new_identity = new.issue("after", |_| {});

    trust(&[&old, &new]);
    all_serve(&cluster, &client(&old, Some(new_identity.clone())));

    new.issue("member", |_| {});
    let outdated = client(&new, Some(old_identity));
    all_serve(&cluster, &outdated);

    trust(&[&new]);
    until("the old authority is refused", || (!is_served(&cluster.endpoint(0), &outdated)).then_some(()));

    // The restarted member knows only the new authority, so its peers must have reloaded their files too.
    cluster.down(0);
    cluster.up(0);
    all_serve(&cluster, &client(&new, Some(new_identity)));
}

#[test]
fn a_member_with_an_untrusted_or_revoked_certificate_takes_no_part() {
    for expected in ["UnknownIssuer", "Revoked"] {
        let mut cluster = Cluster::stopped(2);
        let folder = cluster.directory.path().to_owned();
        let authority = Authority::new(&folder, "authority");
        let revoked = folder.join("revoked.pem");
        authority.revoke(&revoked, &[13]);
        let good = authority.issue("n1", |_| {});
        let bad = match expected {
            "Revoked" => authority.issue("n2", |params| params.serial_number = Some(13u64.into())),
            _ => Authority::new(&folder, "stranger").issue("n2", |_| {}),
        };
        for (config, (cert_file, key_file)) in cluster.configs.iter_mut().zip([good, bad]) {
            config.peer_transport_security = Security {
                cert_file: Some(cert_file),
                key_file: Some(key_file),
                trusted_ca_file: Some(authority.file.clone()),
                crl_file: Some(revoked.clone()),
                ..Security::default()
            };
        }
        (0..2).for_each(|i| cluster.up(i));
        until("a member reports the reason", || cluster.has_logged(expected).then_some(()));
        assert!(!cluster.has_logged("bootstraps the cluster"));
    }
}

#[test]
fn a_revocation_closes_the_open_connections_of_that_client_and_of_no_other() {
    let secured = Secured::start();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let connect = |client: Client| {
        let stream = runtime.block_on(dial(&secured.endpoint(), Some(&client), Protocol::Http2));
        let (sender, connection) =
            runtime.block_on(h2::client::handshake(stream.expect("TLS"))).expect("HTTP/2");
        (sender, runtime.spawn(connection))
    };
    let (_stolen, closed) = connect(secured.good_client("stolen", 14));
    let (mut good, _) = connect(secured.good_client("good", 15));

    secured.authority.revoke(&secured.revoked, &[13, 14]);
    runtime.block_on(async {
        assert!(tokio::time::timeout(TIMEOUT, closed).await.is_ok(), "the connection stays open");
        let request = http::Request::post("https://127.0.0.1/unknown").body(()).expect("a request");
        let (response, _) = good.send_request(request, true).expect("the other connection is open");
        response.await.expect("it is served");
    });
}

#[test]
fn a_revocation_cuts_the_links_of_a_running_member() {
    let mut cluster = Cluster::stopped(3);
    let folder = cluster.directory.path().to_owned();
    let authority = Authority::new(&folder, "authority");
    let lists = ["n1", "n2", "n3"].map(|name| folder.join(name).with_extension("crl"));
    for ((config, list), serial) in cluster.configs.iter_mut().zip(&lists).zip(11_u64..) {
        authority.revoke(list, &[]);
        let (cert_file, key_file) =
            authority.issue(&config.name, |params| params.serial_number = Some(serial.into()));
        config.peer_transport_security = Security {
            cert_file: Some(cert_file),
            key_file: Some(key_file),
            trusted_ca_file: Some(authority.file.clone()),
            crl_file: Some(list.clone()),
            ..Security::default()
        };
    }
    (0..3).for_each(|i| cluster.up(i));
    (0..3).for_each(|i| put_surely(&cluster.endpoint(i), "k", "v"));

    // One of the others has dialled n2, and n2 has dialled the other one.
    [&lists[0], &lists[2]].into_iter().for_each(|list| authority.revoke(list, &[12]));
    until("n2 is cut off", || {
        page(&cluster.endpoint(1), "/diagnosis")?.1.contains("no-quorum").then_some(())
    });
    put_surely(&cluster.endpoint(0), "k", "later");
}

#[test]
fn members_with_a_shared_secret_replicate() {
    let mut cluster = Cluster::stopped(3);
    let secret = cluster.directory.path().join("secret");
    std::fs::write(&secret, "5e".repeat(32)).expect("written");
    cluster.configs.iter_mut().for_each(|config| config.peer_secret_file = Some(secret.clone()));
    replicates(cluster);
}

#[test]
fn a_member_with_another_secret_or_none_takes_no_part() {
    for (content, expected) in
        [(Some("0f".repeat(32)), "it has another secret"), (None, "only one of both members uses TLS")]
    {
        let mut cluster = Cluster::stopped(2);
        let folder = cluster.directory.path().to_owned();
        std::fs::write(folder.join("secret"), "5e".repeat(32)).expect("written");
        cluster.configs[0].peer_secret_file = Some(folder.join("secret"));
        cluster.configs[1].peer_secret_file = content.map(|content| {
            std::fs::write(folder.join("other"), content).expect("written");
            folder.join("other")
        });
        (0..2).for_each(|i| cluster.up(i));
        until("the members report their difference", || cluster.has_logged(expected).then_some(()));
        assert!(!cluster.has_logged("bootstraps the cluster"));
    }
}

#[test]
fn peers_without_authentication_are_not_reachable_from_other_machines() {
    let cluster = Cluster::stopped(1);
    let mut config = cluster.configs[0].clone();
    config.listen_peers = Some("0.0.0.0:0".to_owned());
    let refused = Server::start(config.clone()).expect_err("anybody could connect");
    assert!(matches!(refused, Error::Listen { .. }), "{refused}");
    assert!(refused.to_string().contains("--peer-secret-file"), "{refused}");
    let secret = cluster.directory.path().join("secret");
    std::fs::write(&secret, "5e".repeat(32)).expect("written");
    config.peer_secret_file = Some(secret);
    config.listen_clients = Some("0.0.0.0:0".to_owned());
    let server = crate::common::log::logging_to(&cluster.lines, "n1", || Server::start(config));
    let server = server.expect("peers authenticate");
    until("the closed port is reported", || cluster.has_logged("loopback-only").then_some(()));
    server.stop().expect("it stops");
}

/// Returns the given options without each of their protections, and the flag of the missing one.
fn weakened(full: &Security) -> [(Security, &'static str); 3] {
    [
        (Security::default(), "--cert-file"),
        (Security { trusted_ca_file: None, crl_file: None, ..full.clone() }, "--trusted-ca-file"),
        (Security { crl_file: None, ..full.clone() }, "--client-crl-file"),
    ]
}

#[test]
fn a_new_member_needs_the_protections_of_its_cluster() {
    let secured = Secured::start();
    let admin = secured.good_client("admin", 12);
    let old = &secured.cluster.configs[0];
    let mut new = configs(secured.cluster.directory.path(), 2).remove(1);
    let (token, digest) = synod_server::new_token().expect("random numbers");
    new.join = vec![new.members[1].clone()];
    new.members = old.members.clone();
    new.token = Some(token);
    let request = pb::MemberAddRequest {
        peer_urls: vec![format!("http://{}", new.peer_address())],
        is_learner: true,
        name: new.name.clone(),
        token_digest: digest.to_vec().into(),
        ..Default::default()
    };
    let method = "/etcdserverpb.Cluster/MemberAdd";
    until("it is added", || call_with::<()>(&secured.endpoint(), &admin, method, &request).ok());
    let start = |client_transport_security: &Security| {
        let config = Config { client_transport_security: client_transport_security.clone(), ..new.clone() };
        once_ports_are_free(|| Server::start(config.clone())).expect("it applies")
    };

    for (weaker, missing) in weakened(&old.client_transport_security) {
        let server = start(&weaker);
        until("it stops", || (!server.is_running()).then_some(()));
        let refused = server.wait().expect_err("it is refused");
        assert!(matches!(refused, Error::Config(_)) && refused.to_string().contains(missing), "{refused}");
    }
    let server = start(&old.client_transport_security);
    until("the same token admits it", || server.has_been_ready().then_some(()));
}

#[test]
fn a_restored_member_needs_the_protections_of_its_backup() {
    let backups = tempfile::tempdir().expect("a directory");
    let mut secured = Secured::with(|config| config.backup_dir = Some(backups.path().to_owned()));
    let file = until("a backup is saved", || {
        let mut files = std::fs::read_dir(backups.path()).ok()?.flatten().map(|entry| entry.path());
        files.find(|file| {
            file.extension().is_some_and(|it| it == "snapshot") && secured.cluster.has_logged("saved and")
        })
    });
    let cluster = &mut secured.cluster;
    cluster.down(0);
    let config = &mut cluster.configs[0];
    config.data_dir.set_extension("restored");
    let founders = synod_server::Founders::One(&config.members[0]);
    synod_server::restore_snapshot(&file, &config.data_dir, founders, None, Default::default())
        .expect("restored");

    let full = std::mem::take(&mut config.client_transport_security);
    assert!(cluster.try_up(0).is_err_and(|refused| refused.to_string().contains("--trusted-ca-file")));
    cluster.configs[0].client_transport_security = full;
    cluster.up(0);
    secured.good_client("good", 12);
}

#[test]
fn a_restart_gives_up_a_protection_only_when_it_is_told_to() {
    let mut secured = Secured::start();
    secured.good_client("good", 12);
    let cluster = &mut secured.cluster;
    cluster.down(0);
    for (weaker, missing) in weakened(&cluster.configs[0].client_transport_security) {
        cluster.configs[0].client_transport_security = weaker;
        let refused = cluster.try_up(0).expect_err("it is refused");
        assert!(matches!(refused, Error::Config(_)) && refused.to_string().contains(missing), "{refused}");
    }

    cluster.configs[0].client_transport_security = Security::default();
    for is_told in [true, false] {
        cluster.configs[0].allow_weaker_tls = is_told;
        cluster.up(0);
        put_surely(&cluster.endpoint(0), "k", "v");
        cluster.down(0);
    }
}

#[test]
fn consuls_port_requires_the_same_certificates() {
    let secured = Secured::with(crate::consul::open_ports);
    let address = crate::consul::address(&secured.cluster.configs[0]);
    let path = "/v1/agent/self";
    let known = client(&secured.authority, Some(secured.authority.issue("app", |_| {})));
    until("an answer", || get_page(address, &known, path).ok().filter(|(status, _)| status.is_success()));
    assert!(get_page(address, &client(&secured.authority, None), path).is_err());
    assert_ne!(page(address, path).map(|(status, _)| status), Some(200));
}

#[test]
fn an_https_check_verifies_its_server_and_shows_no_certificate() {
    let secured = Secured::with(crate::consul::open_ports);
    let client = secured.good_client("good", 1);
    let consul = crate::consul::address(&secured.cluster.configs[0]);
    let stranger = Authority::new(secured.cluster.directory.path(), "stranger");
    let servers = [(&secured.authority, "web"), (&stranger, "other")].map(|(authority, name)| {
        let host = rcgen::SanType::DnsName("web.test".try_into().expect("a name"));
        let (cert, key) = authority.issue(name, |params| params.subject_alt_names.push(host));
        let security = Security { cert_file: Some(cert), key_file: Some(key), ..Security::default() };
        let mut server = Cluster::stopped(1);
        server.configs[0].client_transport_security = security;
        server.up(0);
        server
    });
    let trusted = servers[0].endpoint(0);
    let unknown = servers[1].endpoint(0);
    let own = secured.endpoint();
    for (id, address, name, skips, status, output) in [
        ("trusted", &trusted, "", false, "passing", "200 OK"),
        ("named", &trusted, "web.test", false, "passing", "200 OK"),
        ("misnamed", &trusted, "other.test", false, "critical", "other.test"),
        ("unknown", &unknown, "", false, "critical", "not trusted"),
        ("unverified", &unknown, "", true, "passing", "200 OK"),
        ("mutual", &own, "", false, "critical", "requires a client certificate"),
    ] {
        let check = serde_json::json!({
            "Name": id, "HTTP": format!("https://{address}/livez"), "Interval": "1s", "Timeout": "1m",
            "TLSServerName": name, "TLSSkipVerify": skips,
        });
        let register = || ask(consul, &client, &Method::PUT, "/v1/agent/check/register", &check.to_string());
        until("it is registered", || register().ok().filter(|(status, _)| status.is_success()));
        until(id, || {
            let (_, checks) = get_page(consul, &client, "/v1/agent/checks").ok()?;
            let check = &serde_json::from_str::<serde_json::Value>(&checks).ok()?[id];
            (check["Status"] == status && check["Output"].as_str()?.contains(output)).then_some(())
        });
    }
}
