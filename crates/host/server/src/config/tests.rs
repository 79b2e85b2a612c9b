//! Tests of the server's configuration, including the options that the runtime checks.

use super::units::parse_reserve;
use super::*;
use std::path::PathBuf;
use std::time::Duration;
use synod_replica::disk_space::Reserve;
use synod_runtime::config::check_form;
use synod_runtime::tls::Security;

fn three() -> Config {
    let members = ["n1=127.0.0.1:1", "n2=127.0.0.1:2", "n3=127.0.0.1:3,127.0.0.1:4"];
    Config { members: members.iter().map(|m| m.parse().expect("a member")).collect(), ..Config::default() }
}

fn certified(trusted_ca_file: Option<PathBuf>) -> Security {
    let cert_file = Some("a.pem".into());
    let key_file = Some("a.key".into());
    Security { cert_file, key_file, trusted_ca_file, ..Security::default() }
}

fn problem(change: impl FnOnce(&mut Config)) -> String {
    let mut config = three();
    assert_eq!(config.validate(), Ok(()));
    change(&mut config);
    let problems = config.validate().expect_err("this does not fit");
    assert_eq!(problems.len(), 1, "one line for one problem: {problems:?}");
    problems[0].clone()
}

#[test]
fn each_problem_is_one_line_that_names_its_option_and_remedy() {
    let cases = [
        (problem(|c| c.cluster.clear()), "cluster: \"\" is not a valid name"),
        (problem(|c| c.token = Some("abc".into())), "token: is not 64 hexadecimal digits"),
        (problem(|c| c.members[1].peers = "fd00::2:2380".into()), "write an IPv6 address in brackets"),
        (
            problem(|c| c.protocol = "gossip".into()),
            "protocol: \"gossip\" is unknown: use one of raft, multi-paxos, zab, viewstamped",
        ),
        (problem(|c| c.members.clear()), "members: is empty: list all initial members"),
        (
            problem(|c| {
                c.protocol = "vr".into();
                c.members.truncate(2);
            }),
            "two replicas tolerate none: bootstrap the cluster with one or three",
        ),
        (problem(|c| c.name = "n4".into()), "name: \"n4\" is not among the members n1, n2, n3"),
        (problem(|c| c.members[1].name = " two".into()), "members: \" two\" is not a valid name"),
        (problem(|c| c.members[1].peers = "127.0.0.1:1".into()), "the address 127.0.0.1:1 is listed twice"),
        (problem(|c| c.listen_peers = Some("2380".into())), "listen-peers: \"2380\" is not a valid address"),
        (problem(|c| c.heartbeat = Duration::from_millis(500)), "less than three heartbeats"),
        (problem(|c| c.request_timeout = Duration::from_millis(1)), "request-timeout: 1ms"),
        (problem(|c| c.request_size_max = 1 << 30), "request-size-max: 1073741824 is out of range"),
        (
            problem(|c| c.listen_consul = Some("8500".into())),
            "listen-consul: \"8500\" is not a valid address",
        ),
        (problem(|c| c.consul_node = Some("a b".into())), "consul-node: \"a b\" is not a host name"),
        (problem(|c| c.consul_datacenter = "a.b".into()), "consul-datacenter: \"a.b\" is invalid"),
        (problem(|c| c.consul_check_networks = vec!["lan".into()]), "\"lan\" is not a network"),
        (problem(|c| c.http_api.keyspaces_max = 257), "http-api.keyspaces-max: 257 is out of range"),
        (problem(|c| c.workers = Some(257)), "workers: 257 is out of range"),
        (problem(|c| c.segment_size = 1), "segment-size: 1 is out of range"),
        (
            problem(|c| c.auto_compaction_retention = "1ms".into()),
            "auto-compaction-retention: \"1ms\" is too",
        ),
        (problem(|c| c.allow_origin = vec!["*".into()]), "allow-origin: \"*\" is not an origin"),
        (
            problem(|c| c.client_transport_security.client_cert_auth = true),
            "client-transport-security: cert-file is not set",
        ),
        (
            problem(|c| c.peer_transport_security = certified(None)),
            "peer-transport-security: trusted-ca-file is not set",
        ),
        (
            problem(|c| {
                c.peer_transport_security = certified(Some("ca.pem".into()));
                c.peer_secret_file = Some("secret".into());
            }),
            "peer-secret-file: is not needed with certificates",
        ),
    ];
    for (line, expected) in cases {
        assert!(line.contains(expected), "{line:?} does not say {expected:?}");
        assert!(!line.contains('\n'));
    }
}

#[test]
fn host_names_are_not_resolved_and_a_replaced_members_address_can_be_reused() {
    let mut config = three();
    config.members[1].peers = "nobody.invalid:2380".into();
    config.join = vec!["spare=127.0.0.1:3,127.0.0.1:4".parse().expect("a member")];
    assert_eq!(config.validate(), Ok(()));
    assert!(!config.to_runtime().joins());
    config.name = "spare".into();
    assert!(config.to_runtime().joins());
}

#[test]
fn durations_and_sizes_are_parsed_with_their_units() {
    assert_eq!(parse_duration("200ms"), Ok(Duration::from_millis(200)));
    assert_eq!(parse_duration("1.5 s"), Ok(Duration::from_millis(1500)));
    assert!(parse_duration("200").is_err());
    assert!(parse_duration("fast").is_err());
    assert_eq!(parse_size("64MiB"), Ok(64 << 20));
    assert_eq!(parse_size("1.5 MiB"), Ok(1536 << 10));
    assert_eq!(parse_size("17"), Ok(17));
    assert!(parse_size("64 bananas").is_err());
    assert!(parse_size("-1").is_err());
    assert_eq!(parse_reserve("2GiB"), Ok(Reserve::Bytes(2 << 30)));
    assert_eq!(parse_reserve(" 5 % "), Ok(Reserve::Percent(5)));
    assert!(parse_reserve("51%").is_err() && parse_reserve("-1%").is_err() && parse_reserve("x").is_err());
}

#[test]
fn a_member_address_is_parsed() {
    let member: MemberAddress = "n3=a:1,b:2".parse().expect("a member");
    assert_eq!((member.name.as_str(), member.peers.as_str()), ("n3", "a:1"));
    assert_eq!(member.clients.as_deref(), Some("b:2"));
    for text in ["n3", "n3=", "n3=a:1,b:2,c:3"] {
        assert!(text.parse::<MemberAddress>().is_err(), "{text}");
    }
}

#[test]
fn a_wildcard_is_not_the_address_of_a_member() {
    for wildcard in ["0.0.0.0:9", "0:9", "[::]:9", "[0:0::0]:9", "[::ffff:0.0.0.0]:9"] {
        for member in [format!("n1={wildcard}"), format!("n1=a:1,{wildcard}")] {
            let config = Config { members: vec![member.parse().expect("a member")], ..Config::default() };
            let problems = config.validate().expect_err("it is refused");
            assert!(problems[0].contains("wildcard"), "{problems:?}");
        }
    }
}

#[test]
fn the_advertised_address_is_never_a_wildcard() {
    for (member, listen, advertised) in [
        ("n1=a:1,b:2", Some("0.0.0.0:3"), "b:2"),
        ("n1=a:1,b:2", Some("10.0.0.1:3"), "b:2"),
        ("n1=a:1", Some("10.0.0.1:3"), "10.0.0.1:3"),
        ("n1=a:1", Some("0.0.0.0:3"), "a:3"),
        ("n1=[::1]:1", Some("[::]:3"), "[::1]:3"),
        ("n1=a:1", None, "127.0.0.1:2379"),
    ] {
        let members = vec![member.parse().expect("a member")];
        let config = Config { members, listen_clients: listen.map(str::to_owned), ..Config::default() };
        assert_eq!(config.advertised_client_address().as_deref(), Some(advertised));
    }
}

#[test]
fn an_address_has_a_port_and_no_scheme() {
    for valid in ["10.0.0.1:2380", "n1.example:2380", "[::1]:2380"] {
        assert_eq!(check_form(valid), Ok(()), "{valid}");
    }
    for (address, expected) in [
        ("https://10.0.0.1:2380", "without http:// or https://"),
        ("::1:2380", "in brackets"),
        ("10.0.0.1", "write host:port"),
        ("10.0.0.1:99999", "write host:port"),
    ] {
        let error = check_form(address).expect_err("invalid").to_string();
        assert!(error.contains(expected), "{address}: {error}");
    }
}
