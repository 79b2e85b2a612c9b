use super::*;
use std::time::Duration;

/// Converts a command line. Words that begin with `ETCD_` are variables.
fn converted(line: &str) -> Result<(Config, String), String> {
    let (variables, flags): (Vec<_>, Vec<_>) =
        line.split_whitespace().map(String::from).partition(|word| word.starts_with("ETCD_"));
    let variables = variables.iter().filter_map(|word| word.split_once('='));
    let mut given = Given::read(&flags, variables.map(|(name, value)| (name.into(), value.into())))?;
    let config = configuration(&mut given, &Serve::default()).map_err(|why| why.text().to_owned())?;
    config.validate().map_err(|problems| problems.join("\n"))?;
    Ok((config, given.warnings.join("\n")))
}

fn from_file(text: &str) -> Result<(Config, String), String> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, text).expect("written");
    converted(&format!("ETCD_DATA_DIR=other --max-txn-ops 7 --config-file {}", file.path().display()))
}

#[test]
fn the_defaults_are_those_of_etcd() {
    let (config, warnings) = converted("").expect("valid");
    assert_eq!((config.client_address(), config.peer_address()), ("127.0.0.1:2379", "127.0.0.1:2380"));
    assert_eq!((config.data_dir, warnings), ("default.etcd".into(), String::new()));
    let (named, _) = converted("--name a --initial-cluster default=http://localhost:2380").expect("valid");
    assert_eq!(named.members[0].name, "a");
}

#[test]
fn flags_variables_and_files_give_the_same_configuration() {
    let (config, _) = converted(
        "ETCD_NAME=other -name a --election-timeout=5000 --client-cert-auth --cert-file c ETCD_KEY_FILE=k \
         ETCD_TRUSTED_CA_FILE=t --client-cert-allowed-hostname x,y --auto-compaction-retention 1h30m0s \
         --quota-backend-bytes 8000000000 --experimental-watch-progress-notify-interval=5s ETCD_CORS=",
    )
    .expect("valid");
    assert_eq!(
        (config.election_timeout, config.quota_backend_bytes),
        (Duration::from_secs(5), 8_000_000_000)
    );
    assert_eq!(config.auto_compaction_retention, "5400s");
    assert_eq!(config.client_transport_security.allowed_hostname, ["x", "y"]);
    let file = "name: a\nwal-dir:\nelection-timeout: 5000\nauto-compaction-retention: 90m\n\
                quota-backend-bytes: 8e+09\nwatch-progress-notify-interval: 5000000000\n\
                client-transport-security: {cert-file: c, key-file: k, trusted-ca-file: t, auto-tls: false, \
                client-cert-auth: yes, allowed-hostname: [x, y]}";
    assert_eq!(from_file(file).expect("valid").0, config);
}

#[test]
fn an_option_without_meaning_gives_a_warning_without_its_value() {
    let line = "--snapshot-count 77 --experimental-initial-corrupt-check ETCD_ROOT_PASSWORD=77 --cors *";
    let (_, warnings) = converted(line).expect("valid");
    for name in ["snapshot-count", "initial-corrupt-check", "ETCD_ROOT_PASSWORD", "cors"] {
        assert!(warnings.contains(&format!("{name} is ignored")) && !warnings.contains("77"), "{warnings}");
    }
}

#[test]
fn a_key_at_the_top_level_does_not_turn_off_the_protection_of_a_section() {
    let file = "client-transport-security: {cert-file: c, key-file: k, trusted-ca-file: t, \
                client-cert-auth: true}\nclient-cert-auth: false\ntrusted-ca-file:";
    let security = from_file(file).expect("valid").0.client_transport_security;
    assert!(security.client_cert_auth && security.trusted_ca_file.is_some());
}

#[test]
fn the_variable_of_synod_for_the_data_directory_overrides_the_default_of_etcd() {
    let mut own = Serve::default();
    own.member.insert("data-dir", vec!["volume".into()]);
    let config = configuration(&mut Given::default(), &own).map_err(|why| why.text().to_owned());
    assert_eq!(config.expect("valid").data_dir, Path::new("volume"));
}

#[test]
fn options_that_cannot_be_kept_stop_the_start() {
    for (line, expected) in [
        ("--auth-token other", "auth-token is not supported"),
        ("--peer-auto-tls --listen-peer-urls https://a:1 --peer-client-cert-auth", "cert-file is not set"),
        ("--auth-token-ttl 5", "300 s"),
        ("--bcrypt-cost 14", "cost 10"),
        ("--host-whitelist a", "DNS rebinding"),
        ("--peer-client-cert-file a", "both directions"),
        ("--discovery-srv example.org", "Discovery"),
        ("--cipher-suites TLS_RSA_WITH_RC4_128_SHA", "none of cipher-suites"),
        ("--tls-min-version TLS1.1", "TLS1.2"),
        ("--tls-min-version TLS1.3 --tls-max-version TLS1.2", "is above"),
        ("--client-cert-auth", "would not use TLS"),
        ("--client-cert-auth false", "is not a flag"),
        ("--client-cert-auht", "is not a flag"),
        ("--listen-client-urls https://127.0.0.1:1", "needs a certificate"),
        ("--listen-metrics-urls https://127.0.0.1:1", "needs a certificate"),
        ("--listen-peer-urls https://127.0.0.1:1", "needs a certificate"),
        ("--listen-peer-urls ,", "not a supported URL"),
        ("--listen-client-urls unix://a:1", "not a supported URL"),
        ("--initial-cluster default=http://a:1,b=https://b:1", "same scheme"),
        ("--initial-cluster b=http://b:1", "has no member"),
        ("--name", "has no value"),
    ] {
        let error = converted(line).expect_err(line);
        assert!(error.contains(expected), "{line}: {error}");
    }
    for text in ["peer-transport-security: {ca: a}", "<<: {}", "[", "a"] {
        from_file(text).expect_err(text);
    }
}

#[test]
fn a_member_of_an_existing_cluster_never_bootstraps_one() {
    let existing = "--name b --initial-cluster-state existing --initial-cluster b=http://b:1";
    assert_eq!(converted(existing).expect("valid").0.start, synod_server::Start::Existing);
    let (config, _) = converted(&format!("{existing},a=http://a:1")).expect("valid");
    assert_eq!([&config.members[0].name, &config.join[0].name], ["a", "b"]);
}

#[test]
fn of_several_urls_the_one_for_other_machines_counts() {
    let (config, _) = converted(
        "--listen-peer-urls http://localhost:2380,http://10.0.0.1:2380 \
         --initial-cluster default=http://a:2380 \
         --listen-client-urls http://localhost:1,https://10.0.0.1:1 --cert-file c --key-file k \
         --advertise-client-urls http://localhost:1,https://a:1",
    )
    .expect("valid");
    assert_eq!((config.peer_address(), config.client_scheme()), ("10.0.0.1:2380", "https"));
    assert_eq!(config.advertised_client_address().as_deref(), Some("a:1"));
}

#[test]
fn a_certificate_names_a_user_only_with_client_cert_auth() {
    for is_on in [false, true] {
        let keys = format!("cert-file: c, key-file: k, trusted-ca-file: t, client-cert-auth: {is_on}");
        let (config, _) = from_file(&format!("client-transport-security: {{{keys}}}")).expect("valid");
        assert_eq!(config.certificate_login, is_on);
    }
}

#[test]
fn jwt_tokens_are_accepted_with_a_warning() {
    let (_, warnings) = converted("--auth-token jwt,priv-key=a,ttl=10m").expect("valid");
    assert!(warnings.contains("only members can verify"), "{warnings}");
}

#[test]
fn a_byte_order_mark_does_not_hide_the_first_key() {
    let (config, _) = from_file("\u{feff}data-dir: kept\r\nname: one\r\n").expect("valid");
    assert_eq!((config.data_dir.to_str(), config.name.as_str()), (Some("kept"), "one"));
}

#[test]
fn deep_and_self_multiplying_yaml_is_refused() {
    let chain = |item: &dyn Fn(usize) -> String, count| {
        let lines = (1..count).map(|n| format!("k{n}: &k{n} [{}]\n", item(n - 1)));
        format!("k0: &k0 x\n{}", String::from_iter(lines))
    };
    for (text, cause) in [
        (format!("name:\n {}a", "- ".repeat(30_000)), "nested"),
        (chain(&|n| format!("*k{n}"), 5_000), "nested"),
        (chain(&|n| format!("*k{n},").repeat(10), 12), "aliases"),
        (format!("a: &a {}\nb: [{}]", "x".repeat(400_000), "*a,".repeat(100_000)), "aliases"),
    ] {
        let error = from_file(&text).expect_err(cause);
        assert!(error.contains(cause), "{error}");
    }
    assert_eq!(from_file("name: &n one\ndata-dir: *n").expect("valid").0.data_dir.to_str(), Some("one"));
}
