//! The steps with which installers and runbooks recover and change a cluster of etcd.

use super::Machine;
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use synod_launcher::{Process, Signal};
use synod_power_loss::{Files, STRACE_OPTIONS, parse};
use synod_protocols::Rng;

const PAIR: &str = "--initial-cluster n0=http://127.0.0.1:$P0,n1=http://127.0.0.1:$P1";
const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../host/server/tests/e2e/etcd");

/// Returns the command of a member. Its port for clients is three above that for peers.
fn member(number: usize, flags: &str) -> String {
    let peer = format!("http://127.0.0.1:$P{number}");
    format!(
        "etcd --name n{number} --data-dir d{number} --listen-peer-urls {peer} \
         --initial-advertise-peer-urls {peer} --listen-client-urls http://127.0.0.1:$P{} {flags}",
        number + 3
    )
}

/// A script that succeeds if the store's revision and the version of the key `a` follow the clock.
const IS_BUMPED: &str = r#"etcdctl get a -w json | grep -E '"revision":[0-9]{16}.*"version":[0-9]{16}'"#;

/// Returns a script whose commands use this member.
fn at(number: usize, script: &str) -> String {
    format!("export SYNOD_ENDPOINTS=127.0.0.1:$P{0} ETCDCTL_ENDPOINTS=127.0.0.1:$P{0}; {script}", number + 3)
}

/// Returns a script that exchanges only `member` in a data directory.
fn restore(number: usize, snapshot: &str, flags: &str) -> String {
    format!(
        "$(command -v etcdutl || echo etcdctl) snapshot restore '{snapshot}' --data-dir new --name n{number} \
         --initial-advertise-peer-urls http://127.0.0.1:$P{number} {flags}; \
         mkdir -p d{number}; rm -rf d{number}/member; mv new/member d{number}; rmdir new"
    )
}

impl Machine {
    /// Starts two members with the key `a`.
    fn with_pair() -> Machine {
        synod_testkit::require("etcdctl");
        let mut machine = Machine::new();
        (0..2).for_each(|number| machine.start(&member(number, PAIR)));
        machine.eventually(&at(0, "synod put --etcd a kept"));
        machine
    }

    /// Kills the members that were started last.
    fn kill(&mut self, count: usize) {
        for mut member in self.members.split_off(self.members.len() - count) {
            member.kill().and_then(|()| member.wait()).expect("it ends");
        }
    }
}

#[test]
fn the_last_survivor_saves_a_stale_snapshot_and_is_recovered_only_once() {
    let mut machine = Machine::with_pair();
    machine.kill(1);
    machine.eventually(&at(0, "etcdctl snapshot save first"));
    assert!(machine.run(0, "synod snapshot status first --json").contains(r#""stale":true"#));
    machine.eventually(&at(0, "synod snapshot save second --timeout 60s 2>&1 | grep -e --allow-stale"));
    machine.eventually(&at(0, "synod snapshot save second --timeout 60s --allow-stale"));

    for (is_forced, recoveries) in [(true, 1), (true, 1), (false, 1), (true, 2)] {
        machine.kill(1);
        machine.start(&member(0, &format!("{PAIR} --force-new-cluster={is_forced}")));
        machine.eventually(&at(0, "synod get --etcd a | grep kept"));
        assert_eq!(machine.run(0, "ls d0/replaced-*/IDENTITY").lines().count(), recoveries);
    }
    machine.eventually("grep 'force-new-cluster is ignored' log");
    machine.eventually(&at(0, IS_BUMPED));
}

#[test]
fn restored_members_start_only_with_the_same_data_and_keep_that_of_all_apis() {
    let mut machine = Machine::with_pair();
    machine.eventually(&at(
        0,
        "synod keyspace create notes --consistency causal || synod keyspace list | grep notes",
    ));
    machine.eventually(&at(0, "synod put --keyspace notes b also; synod snapshot save backup"));
    machine.kill(2);
    machine.run(0, &restore(0, "backup", PAIR));
    machine.run(0, &restore(1, &format!("{SAMPLES}/sample.snapshot"), PAIR));
    // As in kubeadm's manifests, the options do not list all members.
    (0..2).for_each(|number| machine.start(&member(number, "")));
    machine.eventually("grep 'have different data' log");

    machine.kill(1);
    machine.run(0, &restore(1, "backup", PAIR));
    machine.start(&member(1, ""));
    for number in 0..2 {
        machine.eventually(&at(
            number,
            "synod get --etcd a | grep kept; synod get --keyspace notes b | grep also",
        ));
        machine.eventually(&at(number, IS_BUMPED));
        machine.run(0, &format!("cd d{number}; test -f member; ls replaced-1/KEY replaced-2/member/snap/db"));
    }
    machine.eventually(&at(1, "synod member list | grep n0; synod verify"));
}

/// Interrupts the adoption at a sample of its syncs, or with `SYNOD_SEEDS` at each of them.
#[test]
fn restored_members_keep_all_data_after_a_kill_or_a_power_loss_during_their_adoption() {
    synod_testkit::require("strace");
    let mut machine = Machine::with_pair();
    machine.eventually(&at(0, "synod snapshot save backup"));
    machine.eventually(&at(0, "synod put --etcd a later"));
    machine.kill(2);
    for number in 0..2 {
        machine.run(0, &restore(number, "backup", PAIR));
    }
    // Logs are mostly preallocated space, which would be copied for each crash.
    machine.run(0, "truncate -s 64K d?/member/wal/* d?/log/*.log; mkdir data; mv d0 d1 data; cp -r data old");
    let commands = [0, 1]
        .map(|it| format!("SYNOD_SEGMENT_SIZE=64KiB {}", member(it, &format!("--data-dir data/d{it}"))));
    let check = |machine: &Machine| {
        for number in 0..2 {
            machine.eventually(&at(number, "synod get --etcd a | grep kept"));
        }
        let compare = "cmp old/$d/$file data/$d/replaced-*/$file";
        machine
            .run(0, &format!("for d in d0 d1; do for file in KEY member/snap/db; do {compare}; done; done"));
    };

    let home = machine.path("").canonicalize().expect("it exists");
    let root = home.join("data");
    let mut files = Files::load(&root, &home).expect("small directories");
    // A signal ends the first `wait`.
    let both = format!("trap : TERM; {} & wait; wait", commands.join(" & "));
    let mut strace = machine.shell(r#"exec strace "$@""#);
    strace.arg("sh").args(STRACE_OPTIONS).args(["--output", "trace", "sh", "-c", &both]);
    let mut traced = Process::start_group(&mut strace, Some(&machine.path("log"))).expect("it starts");
    check(&machine);
    traced.signal(Signal::TERM).expect("the members run");
    traced.wait().expect("the members end");
    let trace = std::fs::read(machine.path("trace")).expect("a trace");
    let calls = parse(&trace[..], &root).expect("a valid trace");

    let is_sync = |at: &usize| calls[*at].synced_path().is_some_and(|path| path.starts_with(&root));
    let syncs = Vec::from_iter((0..calls.len()).filter(is_sync));
    let step = if std::env::var_os("SYNOD_SEEDS").is_some() { 1 } else { syncs.len() / 8 };
    let mut rng = Rng::new(std::env::var("SYNOD_SEED").map_or(0, |seed| seed.parse().expect("a number")));
    let mut applied = 0;
    for &sync in syncs.iter().step_by(step) {
        calls[applied..sync].iter().for_each(|call| files.apply(call));
        applied = sync;
        // A kill keeps all unsynced changes.
        let kept_percent = 50 * rng.below(3);
        eprintln!("keeps {kept_percent} % before call {sync}, which syncs {:?}", calls[sync].synced_path());
        let mut crashed = files.clone();
        crashed.lose_power_with_atomic_renames(&mut || rng.chance(kept_percent, 100));
        crashed.write_to(&root).expect("written");

        machine.run(0, ": >log");
        commands.iter().for_each(|command| machine.start(command));
        check(&machine);
        machine.kill(2);
    }
}

#[test]
fn a_restored_directory_is_refused_once_etcd_has_run_on_it() {
    synod_testkit::require("etcd");
    synod_testkit::require("etcdctl");
    let mut machine = Machine::new();
    let alone =
        restore(0, &format!("{SAMPLES}/sample.snapshot"), "--initial-cluster n0=http://127.0.0.1:$P0");
    machine.run(0, &format!("rm etcd; {alone}"));
    machine.start(&member(0, "--advertise-client-urls http://127.0.0.1:$P3"));
    machine.eventually(&at(0, "etcdctl put later 1"));
    machine.kill(1);
    let command = format!("synod {}", member(0, ""));
    assert!(machine.run(4, &command).contains("--from-etcd"));

    machine.run(0, &alone);
    machine.start(&command);
    machine.eventually(&at(0, "etcdctl get --prefix '' --keys-only | grep ."));
}

#[test]
fn a_member_that_is_down_is_listed_with_its_latest_name_and_all_its_urls() {
    synod_testkit::require("curl");
    let mut machine = Machine::with_pair();
    machine.kill(1);
    machine.start(&member(1, "--name other --advertise-client-urls http://a:1,https://b:2"));
    machine.eventually(&at(
        0,
        "etcdctl member list | grep 'other, .*, http://a:1,https://b:2'; synod put --etcd a 1",
    ));
    machine.kill(2);
    machine.start(&member(0, PAIR));
    // This request needs no quorum.
    machine.eventually("curl -d {} http://127.0.0.1:$P3/v3/cluster/member/list | grep 'other.*a:1.*b:2'");
}

#[test]
fn a_removed_member_leaves_its_emptied_directory_empty() {
    let mut machine = Machine::with_pair();
    machine.eventually(&at(1, "synod get --etcd a"));
    machine.eventually("rm -r d1/*");
    machine.eventually(&at(0, "synod member remove n1 || test $(etcdctl member list | wc -l) = 1"));
    machine.members[1].wait().expect("it stops by itself");
    assert_eq!(machine.run(0, "ls d1"), "");
}

#[test]
fn automatic_tls_serves_peers_and_clients_of_both_address_families() {
    synod_testkit::require("curl");
    let mut machine = Machine::new();
    for number in 0..2 {
        let flags =
            format!("{PAIR} --auto-tls --peer-auto-tls --listen-client-urls http://0.0.0.0:$P{}", number + 3);
        machine.start(&member(number, &flags).replace("http:", "https:"));
    }
    machine.eventually("curl -f --cacert d0/auto-tls.pem https://127.0.0.1:$P3/readyz");
    if TcpListener::bind("[::1]:0").is_ok() {
        machine.eventually("curl -fk --noproxy '*' https://[::1]:$P3/readyz");
    }
}

#[test]
fn the_time_for_a_handshake_follows_the_election_timeout_and_failures_are_logged() {
    let mut machine = Machine::with_pair();
    machine.kill(2);
    machine.start(&member(1, &format!("{PAIR} --election-timeout 1500")));
    machine.eventually("grep 'cannot connect to n0 .*refused' log");

    let address = |number: usize| format!("127.0.0.1:{}", machine.ports[number].1);
    let _silent_peer = TcpListener::bind(address(0)).expect("the port is free");
    let _silent_caller = TcpStream::connect(address(1)).expect("the member listens");
    machine.eventually("grep 'cannot connect to n0 .*within 3s' log; grep 'connection from .*within 3s' log");
}

#[test]
fn the_time_for_the_tls_handshake_of_a_client_follows_the_election_timeout_too() {
    synod_testkit::require("curl");
    let mut machine = Machine::new();
    machine
        .start(&member(0, "--auto-tls --listen-client-urls https://127.0.0.1:$P3 --election-timeout 5500"));
    machine.eventually("curl -fk https://127.0.0.1:$P3/readyz");

    let mut client = TcpStream::connect(format!("127.0.0.1:{}", machine.ports[3].1)).expect("it listens");
    client.write_all(&[22]).expect("the first byte of TLS is sent");
    machine.eventually("grep 'refused a client .*within 11s' log");
}
