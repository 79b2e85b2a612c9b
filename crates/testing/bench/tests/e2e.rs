//! A run against a real etcd server with one member.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rcgen::{CertifiedKey, generate_simple_self_signed};
use rustls::{ClientConfig, RootCertStore};
use synod_bench::{Limit, Mix, Options, Tls, run};
use synod_testkit::etcd::Etcd;

/// Waits until etcd accepts a put. Before its election, it refuses them.
fn wait_for_leader(options: &Options) {
    let mix = Mix::default();
    let limit = Limit::Operations(1);
    let one = Options { clients: 1, outstanding_per_connection: 1, mix, limit, ..options.clone() };
    let began = Instant::now();
    while run(&one, &mut |_| {}).unwrap().failures() > 0 {
        assert!(began.elapsed() < Duration::from_secs(120), "etcd has no leader");
    }
}

#[test]
fn puts_gets_and_refusals_are_measured_on_etcd() {
    let etcd = Etcd::start("http", &[]);
    let options = Options {
        endpoints: vec![etcd.endpoint.clone()],
        clients: 4,
        outstanding_per_connection: 8,
        mix: Mix { put: 2, get: 1, serializable_get: 1 },
        warmup: Duration::ZERO,
        limit: Limit::Operations(2000),
        timeout: Duration::from_secs(20),
        server_pids: vec![etcd.process.id()],
        ..Options::default()
    };
    wait_for_leader(&options);
    let report = run(&options, &mut |_| {}).unwrap();
    assert_eq!((report.operations, report.failures()), (2000, 0), "{report}");
    assert!(report.servers.unwrap().processor_us_per_operation.unwrap() > 0.0);

    let too_large = Options {
        value_bytes: 2 << 20,
        mix: Mix::default(),
        clients: 1,
        outstanding_per_connection: 1,
        limit: Limit::Operations(3),
        ..options
    };
    let report = run(&too_large, &mut |_| {}).unwrap();
    assert_eq!(report.operations, 0, "{report}");
    let error = &report.errors[0];
    assert!(["INVALID_ARGUMENT", "RESOURCE_EXHAUSTED"].contains(&error.code.as_str()), "{report}");
    assert!(error.first_message.contains("too large") || error.first_message.contains("larger"), "{report}");
}

#[test]
fn puts_over_tls_are_measured_on_etcd() {
    let CertifiedKey { cert, signing_key } =
        generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).expect("a certificate");
    let dir = std::env::temp_dir().join(format!("synod-bench-certificate-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let certificate = dir.join("server.pem");
    let key = dir.join("server.key");
    std::fs::write(&certificate, cert.pem()).unwrap();
    std::fs::write(&key, signing_key.serialize_pem()).unwrap();
    let files = [certificate.to_str().unwrap(), key.to_str().unwrap()];
    let etcd = Etcd::start("https", &["--cert-file", files[0], "--key-file", files[1]]);
    let mut roots = RootCertStore::empty();
    roots.add(cert.der().clone()).unwrap();
    #[expect(deprecated, reason = "the server uses it too")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let mut config = config.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let options = Options {
        endpoints: vec![format!("https://{}", etcd.endpoint)],
        tls: Some(Tls(Arc::new(config))),
        clients: 4,
        outstanding_per_connection: 8,
        // Longer than a TLS record, and than the socket's buffer together.
        value_bytes: 100_000,
        warmup: Duration::ZERO,
        limit: Limit::Operations(200),
        timeout: Duration::from_secs(20),
        ..Options::default()
    };
    wait_for_leader(&options);
    let report = run(&options, &mut |_| {}).unwrap();
    assert_eq!((report.operations, report.failures()), (200, 0), "{report}");
    std::fs::remove_dir_all(dir).unwrap();
}
