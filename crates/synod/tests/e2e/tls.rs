//! `synod cert`, and commands against members with and without TLS.

use crate::database::{self, give_to_postgres};
use crate::support::{TIMEOUT, again_if_idle};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use synod_server::tls::Security;
use synod_server::{Config, Server, local_addresses};

/// Options of a client with the files of `synod cert`.
const IDENTITY: [&str; 6] =
    ["--cacert", "certs/ca.pem", "--cert", "certs/client.pem", "--key", "certs/client.key"];

/// Runs `synod` in a folder. Returns its exit code, standard output and standard error.
fn synod(folder: &Path, arguments: &[&str]) -> (i32, String, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_synod"))
        .args(arguments)
        .current_dir(folder)
        .output()
        .expect("synod runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().expect("an exit code"), text(&output.stdout), text(&output.stderr))
}

/// A member that serves clients, and its address for them.
struct Member {
    _server: Server,
    address: String,
}

/// Starts a member that has `security` on its client port. `options` are those of its clients.
fn start(folder: &Path, name: &str, security: Security, options: &[&str]) -> Member {
    let addresses = local_addresses(2).expect("free ports");
    let peers = addresses[0].to_string();
    let address = addresses[1].to_string();
    let config = Config {
        name: name.to_owned(),
        members: vec![format!("{name}={peers},{address}").parse().expect("a member")],
        data_dir: folder.join(name),
        client_transport_security: security,
        ..Config::default()
    };
    let member = Member { _server: Server::start(config).expect("the member starts"), address };
    let scheme = if options.is_empty() { "http" } else { "https" };
    let endpoint = format!("{scheme}://{}", member.address);
    let begun = Instant::now();
    let put = ["put", "ready", "yes", "--endpoints", &endpoint];
    loop {
        let (code, _, printed) = synod(folder, &[&put[..], options].concat());
        if code == 0 {
            return member;
        }
        assert!(begun.elapsed() < TIMEOUT, "{printed}");
    }
}

/// Creates certificates, and starts a member that requires them.
fn start_with_tls(folder: &Path) -> Member {
    let (code, printed, error) = synod(folder, &["cert", "--host", "127.0.0.1"]);
    assert!(code == 0 && printed.contains("certs/ca.pem"), "{printed}{error}");
    start(folder, "secure", required(folder), &IDENTITY)
}

/// Returns the options of a client port that requires the certificates.
fn required(folder: &Path) -> Security {
    let file = |name: &str| Some(folder.join("certs").join(name));
    Security {
        cert_file: file("member.pem"),
        key_file: file("member.key"),
        trusted_ca_file: file("ca.pem"),
        ..Security::default()
    }
}

#[test]
fn all_kinds_of_commands_use_tls() {
    let folder = tempfile::tempdir().expect("a directory");
    let member = start_with_tls(folder.path());
    let endpoint = format!("https://{}", member.address);
    let load = ["bench", "--clients", "4", "--outstanding", "4", "--for", "300ms", "--warmup", "100ms"];
    let watchers = ["bench", "watchers", "--watchers", "4", "--clients", "4", "--for", "200ms"];
    let leases = ["bench", "leases", "--leases", "4", "--for", "200ms"];
    let large = "x".repeat(100_000);
    let cases: [(&[&str], &str); 8] = [
        (&["put", "--etcd", "a", &large], "Wrote a"),
        (&["get", "--etcd", "a"], &large),
        (&["keyspace", "create", "space", "--consistency", "linearizable"], "space"),
        (&["status"], "leader"),
        (&["member", "list"], &member.address),
        (&load, "ops/s"),
        (&watchers, "0 missing, 0 repeated"),
        (&leases, "0 lost"),
    ];
    for (command, expected) in cases {
        let run = || synod(folder.path(), &[command, &["--endpoints", &endpoint], &IDENTITY].concat());
        let (code, printed, error) = again_if_idle(run, |(code, ..)| *code == 3);
        assert!(code == 0 && printed.contains(expected), "{}: {printed}{error}", command[0]);
    }
}

#[test]
fn a_service_gets_its_own_client_certificate() {
    let folder = tempfile::tempdir().expect("a directory");
    let folder = folder.path();
    let member = start_with_tls(folder);
    // The member is its own service, because it requires a certificate.
    let url = format!("https://{}", member.address);
    let run = |command: &[&str]| synod(folder, &[command, &["--endpoints", &url], &IDENTITY].concat());
    let action = r#"action = { post = { path = "/v3/maintenance/status" } }"#;
    let saga = format!("name = 'a'\n[[step]]\nname = 'b'\nservice = 'shop'\npivot = true\n{action}");
    std::fs::write(folder.join("saga.toml"), saga).expect("written");
    let shows = |words: &str| {
        let begun = Instant::now();
        while !run(&["saga", "show", "s1", "--json"]).1.contains(words) {
            assert!(begun.elapsed() < TIMEOUT, "{words}: {:?}", run(&["saga", "show", "s1"]));
        }
    };
    let add = ["participant", "add", "shop", "--http", &url];
    assert_eq!([run(&add).0, run(&["saga", "run", "saga.toml"]).0], [0, 0]);
    shows(r#""attempt":2"#);
    let own = ["--service-cert", "certs/client.pem", "--service-key", "certs/client.key"];
    assert_eq!(run(&[&add[..], &own].concat()).0, 0);
    shows("ended-ms");
    assert!(!run(&["participant", "list", "--json"]).1.contains("BEGIN"));
}

#[test]
fn members_use_tls_to_databases_and_other_clusters() {
    let folder = tempfile::tempdir().expect("a directory");
    let folder = folder.path();
    let member = start_with_tls(folder);
    let other = start(folder, "other", required(folder), &IDENTITY);
    let here = format!("https://{}", member.address);
    let there = format!("https://{}", other.address);
    let run = |endpoint: &str, command: &[&str]| {
        let (code, printed, error) =
            synod(folder, &[command, &["--endpoints", endpoint], &IDENTITY].concat());
        assert!(code == 0, "{command:?}: {printed}{error}");
    };
    run(&there, &["keyspace", "create", "bank", "--consistency", "linearizable"]);
    let add = ["participant", "add", "bank", "--remote-cluster", &there, "--keyspace", "bank"];
    let (code, _, error) = synod(folder, &[&add[..], &["--endpoints", &here], &IDENTITY].concat());
    assert!(code == 1 && error.contains("certificate"), "it is shown only on request: {error}");
    run(&here, &[&add[..], &["--member-certificate"]].concat());

    let files = tempfile::tempdir().expect("a directory");
    give_to_postgres(files.path());
    let file = |name: &str| {
        let path = files.path().join(name);
        std::fs::copy(folder.join("certs").join(name), &path).expect("copied");
        give_to_postgres(&path);
        path.display().to_string()
    };
    let certificate = format!("ssl_cert_file={}", file("member.pem"));
    let key = format!("ssl_key_file={}", file("member.key"));
    let settings = ["max_prepared_transactions=8", "ssl=on", &certificate, &key];
    let database = database::Server::start(&settings);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("an event loop");
    let client = runtime.block_on(database.connect("postgres"));
    let execute = |sql: &str| runtime.block_on(client.batch_execute(sql)).expect("it is executed");

    // The last database refuses TLS.
    let rules = "hostssl plain all all reject\nhost all all all scram-sha-256\n";
    let row = runtime.block_on(client.query_one("SHOW hba_file", &[])).expect("a setting");
    std::fs::write(row.get::<_, &str>(0), rules).expect("written");
    execute("SELECT pg_reload_conf()");

    // Only the first member trusts the database's certificate.
    let stranger = start(folder, "stranger", Security::default(), &[]);
    let stranger = format!("http://{}", stranger.address);
    let add = |endpoint: &str, name: &str, query: &str| {
        let url = format!("{}{query}", database.url(name));
        let identity = if endpoint == here { &IDENTITY[..] } else { &[] };
        synod(
            folder,
            &[&["participant", "add", name, "--postgres", &url, "--endpoints", endpoint], identity].concat(),
        )
    };
    let (code, _, error) = add(&stranger, "postgres", "?sslmode=require");
    assert!(code == 1 && error.contains("certificate"), "{error}");

    for (endpoint, name, query, is_encrypted) in [
        (&here, "verified", "?sslmode=verify-full", true),
        (&stranger, "preferred", "", true),
        (&stranger, "disabled", "?sslmode=disable", false),
        (&stranger, "plain", "", false),
    ] {
        execute(&format!("CREATE DATABASE {name}"));
        let (code, _, error) = add(endpoint, name, query);
        assert!(code == 0, "{name}: {error}");

        // The member connects again, to look for transactions in doubt.
        let sql = "SELECT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid)
                   WHERE datname = $1 AND application_name = 'synod'";
        let begun = Instant::now();
        let connection = loop {
            if let Some(row) = runtime.block_on(client.query(sql, &[&name])).expect("an answer").pop() {
                break row;
            }
            assert!(begun.elapsed() < TIMEOUT, "{name} has no connection");
            std::thread::sleep(Duration::from_millis(50));
        };
        assert_eq!(connection.get::<_, bool>(0), is_encrypted, "{name}");
    }
}

#[test]
fn errors_say_which_tls_option_is_wrong() {
    let folder = tempfile::tempdir().expect("a directory");
    let folder = folder.path();
    let secure = start_with_tls(folder);
    let plain = start(folder, "plain", Security::default(), &[]);
    let https = format!("https://{}", secure.address);
    let http = format!("http://{}", secure.address);
    let wrong = format!("https://{}", plain.address);
    let cases: [(&str, &[&str], i32, &str); 5] = [
        (&http, &[], 1, "use https://"),
        (&https, &["--cacert", "certs/client.pem"], 3, "from an authority that is not trusted"),
        (&https, &IDENTITY[..2], 3, "requires a client certificate"),
        (&https, &["--cacert", "certs/none.pem"], 2, "cannot read certs/none.pem"),
        (&wrong, &IDENTITY, 3, "use http://"),
    ];
    for (endpoint, options, code, expected) in cases {
        for command in [&["put", "--etcd", "a", "1"][..], &["keyspace", "list"]] {
            let run = |timeout| {
                let end = ["--endpoints", endpoint, "--timeout", timeout];
                synod(folder, &[command, &end, options].concat())
            };
            // Most of these commands try until their timeout. On a busy machine, a short one may end before
            // the first answer.
            let is_answer =
                |printed: &str| !printed.contains("before the timeout") && !printed.contains(" within ");
            let mut attempts = ["1s", "2s", "4s", "8s", "30s"].into_iter().map(run);
            let (found, _, printed) = attempts.find(|(_, _, printed)| is_answer(printed)).expect("an answer");
            assert!(
                found == code && printed.contains(expected),
                "{command:?} {options:?}: {found} {printed}"
            );
        }
    }
}

#[test]
fn renewed_certificates_keep_their_user_and_their_hosts() {
    let folder = tempfile::tempdir().expect("a directory");
    let folder = folder.path();
    assert_eq!(synod(folder, &["cert", "--host", "127.0.0.1", "--host", "::1", "--host", "n1.example"]).0, 0);
    for name in ["member", "client"] {
        let names =
            || synod_tls::certificate_names(&folder.join(format!("certs/{name}.pem"))).expect("names");
        let old = names();
        assert_eq!(synod(folder, &["cert", "--renew", name]).0, 0);
        let new = names();
        assert_eq!((new.common_name.as_str(), new.hosts), (name, old.hosts));
        assert_ne!(new.serial, old.serial);
    }
    for name in ["ca", "nobody"] {
        assert_eq!(synod(folder, &["cert", "--renew", name]).0, 2, "{name}");
    }
    assert_eq!(std::fs::read_dir(folder.join("certs")).expect("a directory").count(), 6);
    // This writes a key through mTLS.
    start(folder, "renewed", required(folder), &IDENTITY);
}

#[test]
fn certificates_are_never_overwritten_and_keys_belong_to_their_owner() {
    let folder = tempfile::tempdir().expect("a directory");
    let folder = folder.path();
    assert_eq!(synod(folder, &["cert"]).0, 2, "a certificate needs a host");
    assert_eq!(synod(folder, &["cert", "--host", "127.0.0.1:2379"]).0, 2, "a port is no part of a host");
    assert!(!folder.join("certs").exists());
    assert_eq!(synod(folder, &["cert", "--host", "n1.example", "--host", "::1"]).0, 0);
    let content = || std::fs::read(folder.join("certs/member.key")).expect("a key");
    let key = content();
    let (code, _, printed) = synod(folder, &["cert", "--host", "n1.example"]);
    assert!(code == 2 && printed.contains("member.pem exists already"), "{printed}");
    assert_eq!(synod(folder, &["cert", "--host", "n2.example", "--member", "n2"]).0, 0);
    assert_eq!(synod(folder, &["cert", "--client", "alice"]).0, 0);
    assert!(key == content());
    for name in ["ca", "member", "client", "n2", "alice"] {
        let path = folder.join(format!("certs/{name}.key"));
        let mode = std::fs::metadata(&path).expect("a key").permissions().mode();
        assert_eq!(mode & 0o077, 0, "{}", path.display());
    }
}
