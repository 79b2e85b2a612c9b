//! `Replica`: a program's own state machine, replicated in its own process.

use crate::common::{TIMEOUT, once_ports_are_free, until};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use synod_server::{
    Builder, Config, Error, Handle, Index, MemberPart, NodeId, Replica, RequestError, Role, Server,
    StateMachine, local_addresses,
};

/// Time that the word "compute" takes: three election timeouts.
const LONG_STEP: Duration = Duration::from_millis(1_200);

/// State machine that counts words. It also stores the log index of the last command.
#[derive(Debug, Default)]
struct Words {
    said: BTreeMap<String, u64>,
    last: u64,
}

impl StateMachine for Words {
    type Response = (u64, Index);
    type Query = String;
    type Answer = u64;

    fn apply(&mut self, index: Index, command: &[u8]) -> (u64, Index) {
        let word = String::from_utf8_lossy(command).into_owned();
        assert_ne!(word, "panic", "as it was asked to");
        let begun = Instant::now();
        while word == "compute" && begun.elapsed() < LONG_STEP {}
        assert!(index.0 > self.last, "places only go up, also across restarts");
        self.last = index.0;
        let count = self.said.entry(word).or_default();
        *count += 1;
        (*count, index)
    }

    fn query(&self, word: &String) -> u64 {
        if word.is_empty() { self.said.values().sum() } else { self.said.get(word).copied().unwrap_or(0) }
    }

    fn snapshot(&self) -> Vec<u8> {
        let lines = self.said.iter().map(|(word, count)| format!("{count} {word}\n"));
        format!("{}\n{}", self.last, lines.collect::<String>()).into_bytes()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        let text = std::str::from_utf8(snapshot).map_err(|error| error.to_string())?;
        let mut lines = text.lines();
        self.last = lines.next().and_then(|line| line.parse().ok()).ok_or("the first line is no number")?;
        self.said = lines
            .map(|line| Some((line.split_once(' ')?.1.to_owned(), line.split_once(' ')?.0.parse().ok()?)))
            .collect::<Option<_>>()
            .ok_or("a line is not a number and a word")?;
        Ok(())
    }
}

struct Cluster {
    directory: tempfile::TempDir,
    protocol: String,
    /// Addresses of the founders, followed by those of members that may join.
    addresses: Vec<String>,
    founders: usize,
    replicas: Vec<Option<Replica<Words>>>,
    lines: Arc<Mutex<Vec<String>>>,
    request_timeout: Duration,
}

impl Cluster {
    fn start(protocol: &str, founders: usize) -> Cluster {
        // On a busy machine the leader may change at any time. Requests wait for the next one.
        Cluster::with_request_timeout(protocol, founders, Duration::from_secs(10))
    }

    fn with_request_timeout(protocol: &str, founders: usize, request_timeout: Duration) -> Cluster {
        let addresses = local_addresses(founders + 1).expect("free ports");
        let addresses = addresses.iter().map(ToString::to_string).collect();
        let mut cluster = Cluster {
            directory: tempfile::tempdir().expect("a directory"),
            protocol: protocol.to_owned(),
            addresses,
            founders,
            replicas: (0..=founders).map(|_| None).collect(),
            lines: Arc::default(),
            request_timeout,
        };
        (0..founders).for_each(|i| cluster.up(i));
        cluster
    }

    fn builder(&self, i: usize) -> Builder<Words> {
        let request_timeout = self.request_timeout;
        let mut builder = Replica::builder("words", &format!("n{}", i + 1))
            .protocol(&self.protocol)
            .data_dir(self.directory.path().join(format!("n{}", i + 1)))
            .configure(|config| {
                config.segment_size = 1 << 20;
                // Short, because many tests wait for elections.
                config.election_timeout = Duration::from_millis(400);
                config.request_timeout = request_timeout;
            });
        for (i, address) in self.addresses[..self.founders].iter().enumerate() {
            builder = builder.member(&format!("n{}", i + 1), address);
        }
        if i >= self.founders {
            builder = builder.joined(&format!("n{}", i + 1), &self.addresses[i]);
        }
        builder
    }

    fn up(&mut self, i: usize) {
        let started = once_ports_are_free(|| {
            crate::common::log::logging_to(&self.lines, "", || self.builder(i).start(Words::default()))
        });
        self.replicas[i] = Some(started.expect("the replica starts"));
    }

    fn down(&mut self, i: usize) {
        self.replicas[i].take().expect("it runs").stop().expect("it stops in order");
    }

    fn handle(&self, i: usize) -> Handle<Words> {
        self.replicas[i].as_ref().expect("it runs").handle()
    }

    /// Waits until the running replicas agree on a leader that is one of them. Returns its index.
    fn leader(&self) -> usize {
        let running: Vec<usize> = (0..self.replicas.len()).filter(|i| self.replicas[*i].is_some()).collect();
        until("the replicas agree on a leader", || {
            let known: Vec<_> = running.iter().map(|i| self.handle(*i).status().leader).collect();
            let leader = usize::try_from(known.first()?.as_ref()?.0).ok()? - 1;
            (known.iter().all(|one| *one == known[0]) && running.contains(&leader)).then_some(leader)
        })
    }
}

/// Proposes a word until it is committed, and returns its count. Panics if the outcome is unknown.
fn say(handle: &Handle<Words>, word: &str) -> u64 {
    until("a word is said", || match handle.propose(word.to_owned()).wait() {
        Ok((count, _)) => Some(count),
        Err(error) if error.is_surely_not_done() => None,
        Err(error) => panic!("it is unknown whether {word:?} was said: {error}"),
    })
}

fn count(handle: &Handle<Words>, word: &str) -> u64 {
    until("a word is counted", || handle.read(word.to_owned()).wait().ok())
}

on_every_protocol! {
    acknowledged_commands_are_readable_on_all_replicas_and_survive_restarts;
    a_replica_far_behind_installs_a_snapshot_and_keeps_it;
}

fn acknowledged_commands_are_readable_on_all_replicas_and_survive_restarts(protocol: &str) {
    let mut cluster = Cluster::start(protocol, 3);
    let leader = cluster.leader();
    for i in 0..3 {
        assert_eq!(say(&cluster.handle(i), "word"), i as u64 + 1);
        assert_eq!(count(&cluster.handle((i + 1) % 3), "word"), i as u64 + 1, "it was answered before");
    }
    let followers: Vec<usize> = (0..3).filter(|i| *i != leader).collect();
    let mut watch = cluster.handle(followers[0]).watch();
    cluster.down(leader);
    let gone = NodeId(leader as u64 + 1);
    let other = watch.wait(TIMEOUT, |now| now.leader.is_some_and(|leader| leader != gone));
    let other = other.expect("another leads");
    assert_eq!(other.role == Role::Leader, other.leader == Some(NodeId(followers[0] as u64 + 1)));
    assert_eq!(say(&cluster.handle(followers[1]), "word"), 4);
    for i in followers {
        cluster.down(i);
    }
    (0..3).for_each(|i| cluster.up(i));
    for i in 0..3 {
        assert_eq!(count(&cluster.handle(i), "word"), 4);
    }
}

#[test]
fn a_command_that_computes_for_long_keeps_the_leader() {
    let cluster = Cluster::start("raft", 3);
    // A busy machine can cause an election at any time. Without the watchdog, every attempt causes one.
    until("the term outlasts a long command", || {
        let leader = cluster.handle(cluster.leader());
        let before = leader.status().term;
        say(&leader, "compute");
        (0..3).for_each(|i| _ = say(&cluster.handle(i), "word"));
        (leader.status().term == before).then_some(())
    });
    let lines = cluster.lines.lock().expect("no test panics here");
    assert!(lines.iter().any(|line| line.contains("one step took that long")), "{lines:?}");
}

fn a_replica_far_behind_installs_a_snapshot_and_keeps_it(protocol: &str) {
    let mut cluster = Cluster::start(protocol, 3);
    let leader = cluster.leader();
    let away = (leader + 1) % 3;
    cluster.down(away);
    let handle = cluster.handle((leader + 2) % 3);
    // This fills several segments of 1 MiB, and the running members truncate their logs.
    let long = "o".repeat(100_000);
    for round in 0..60 {
        assert_eq!(say(&handle, &long), round + 1);
    }
    let first_segment =
        |i: usize| cluster.directory.path().join(format!("n{}/log/00000001.log", i + 1)).exists();
    until("the others have cut their logs", || (0..3).all(|i| i == away || !first_segment(i)).then_some(()));
    cluster.up(away);
    until("it has all", || (cluster.handle(away).read_local(long.clone()).wait().ok()? == 60).then_some(()));
    let fetched = cluster
        .lines
        .lock()
        .expect("no test panics here")
        .iter()
        .any(|line| line.contains("fetched the state from"));
    assert!(fetched, "{:?}", cluster.lines);
    cluster.down(away);
    cluster.up(away);
    assert_eq!(count(&cluster.handle(away), &long), 60);
    assert_eq!(say(&cluster.handle(away), &long), 61);
}

#[test]
fn a_replica_with_a_truncated_segment_is_refused() {
    let mut cluster = Cluster::start("raft", 1);
    assert_eq!(say(&cluster.handle(0), "word"), 1);
    cluster.down(0);
    let segment = cluster.directory.path().join("n1/log/00000001.log");
    let bytes = std::fs::read(&segment).expect("a segment");
    let cut = bytes.windows(4).position(|bytes| bytes == b"word").expect("it is in the log");
    std::fs::write(&segment, &bytes[..cut]).expect("written");
    let error = once_ports_are_free(|| cluster.builder(0).start(Words::default())).err();
    let error = error.expect("it is refused").to_string();
    assert!(error.contains("truncated"), "{error}");
}

#[test]
fn a_replica_without_its_snapshot_is_refused_until_the_snapshot_is_back() {
    let mut cluster = Cluster::start("raft", 1);
    let (data, long) = (cluster.directory.path().join("n1"), "o".repeat(100_000));
    let mut said = 0;
    while said == 0 || data.join("log/00000001.log").exists() {
        said = say(&cluster.handle(0), &long);
    }
    cluster.down(0);
    let (snapshot, aside) = (data.join("state/snapshot"), cluster.directory.path().join("aside"));
    std::fs::rename(&snapshot, &aside).expect("moved");
    let error = once_ports_are_free(|| cluster.builder(0).start(Words::default())).err();
    let error = error.expect("it is refused").to_string();
    assert!(error.contains("it is empty, but the log begins"), "{error}");
    std::fs::rename(&aside, &snapshot).expect("moved back");
    cluster.up(0);
    assert_eq!(count(&cluster.handle(0), &long), said);
}

#[test]
fn concurrent_commands_are_applied_exactly_once() {
    let cluster = Cluster::start("raft", 3);
    cluster.leader();
    std::thread::scope(|scope| {
        for i in 0..3 {
            let handle = cluster.handle(i);
            scope.spawn(move || {
                let asked: Vec<_> = (0..200).map(|_| handle.propose("word")).collect();
                let mut last = Index(0);
                for pending in asked {
                    let (_, index) = pending.wait().expect("nobody is disturbed");
                    assert!(index > last, "in the order in which they were asked");
                    last = index;
                }
            });
        }
    });
    assert_eq!(count(&cluster.handle(0), "word"), 600);
}

#[test]
fn results_and_leader_changes_can_be_awaited() {
    let cluster = Cluster::start("raft", 3);
    let leader = cluster.leader();
    let handle = cluster.handle(leader);
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    runtime.block_on(async {
        assert_eq!(handle.propose("word").await.expect("said").0, 1);
        let (mut watch, begun) = (handle.watch(), Instant::now());
        // On a busy machine, a transfer may take longer than its timeout. Then it is repeated.
        let to = loop {
            let leader = cluster.leader();
            let to = NodeId((leader as u64 + 1) % 3 + 1);
            match cluster.handle(leader).transfer_leadership(Some(to)).await {
                Ok(_) => break to,
                Err(error) => assert!(begun.elapsed() < TIMEOUT, "{error}"),
            }
        };
        while watch.changed().await.expect("it runs").leader != Some(to) {}
        assert_eq!(handle.read("word".to_owned()).await, Ok(1));
    });
}

#[test]
fn members_are_added_and_removed_during_operation() {
    for protocol in ["raft", "zab"] {
        let mut cluster = Cluster::start(protocol, 3);
        let leader = cluster.leader();
        let handle = cluster.handle(leader);
        say(&handle, "word");
        let refused = |pending: Result<_, RequestError>, expected: &str| {
            let error = pending.expect_err("it is refused").to_string();
            assert!(error.contains(expected), "{error}");
        };
        refused(handle.add_member("nowhere").wait(), "\"nowhere\" is not a valid address");
        refused(handle.add_member(&cluster.addresses[1]).wait(), "n2 already uses this address");
        let address = format!("{},127.0.0.1:9", cluster.addresses[3]);
        let added = until("it is added", || handle.add_learner(&address).wait().ok());
        assert_eq!((added.id, added.clients.as_deref()), (NodeId(4), Some("127.0.0.1:9")));
        cluster.up(3);
        until("it has caught up", || {
            (cluster.handle(3).read_local("word".to_owned()).wait().ok()? == 1).then_some(())
        });
        assert_eq!(cluster.handle(3).status().role, Role::Learner);
        until("it votes", || cluster.handle(leader).promote(NodeId(4)).wait().ok());
        let gone = (0..3).find(|i| *i != leader).expect("there are others");
        let rest = until("one is removed", || {
            cluster.handle(leader).remove_member(NodeId(gone as u64 + 1)).wait().ok()
        });
        assert_eq!(rest.len(), 3);
        assert!(rest.iter().all(|member| member.part == MemberPart::Voter), "{rest:?}");
        let said = cluster.replicas[gone].take().expect("it ran").wait().expect_err("it ends by itself");
        assert!(matches!(said, Error::Removed { .. }), "{said}");
        assert_eq!(say(&cluster.handle(3), "word"), 2);
    }
}

#[test]
fn the_set_of_voters_is_replaced_in_one_step() {
    let mut cluster = Cluster::start("raft", 3);
    let leader = cluster.leader();
    let gone = (0..3).find(|i| *i != leader).expect("there are others");
    let voters: Vec<NodeId> = (0..3).filter(|i| *i != gone).map(|i| NodeId(i as u64 + 1)).collect();
    until("the voters are replaced", || {
        // A repetition changes nothing.
        let members = cluster.handle(leader).replace_voters(voters.clone()).wait().ok()?;
        let ids: Vec<NodeId> = members.iter().map(|member| member.id).collect();
        (ids == voters && members.iter().all(|member| member.part == MemberPart::Voter)).then_some(())
    });
    let said = cluster.replicas[gone].take().expect("it ran").wait().expect_err("it ends by itself");
    assert!(matches!(said, Error::Removed { .. }), "{said}");
    assert_eq!(say(&cluster.handle(leader), "word"), 1);
}

#[test]
fn requests_fail_without_a_majority_and_after_a_stop() {
    let mut cluster = Cluster::with_request_timeout("raft", 3, Duration::from_secs(3));
    let leader = cluster.leader();
    let handle = cluster.handle(leader);
    let error = handle.propose(vec![b'x'; 1537 << 10]).wait().expect_err("too large");
    assert_eq!(error, RequestError::TooLarge { bytes_max: 1536 << 10 });
    assert!(error.is_surely_not_done());
    let others: Vec<usize> = (0..3).filter(|i| *i != leader).collect();
    others.iter().for_each(|i| cluster.down(*i));
    let mut watch = handle.watch();
    watch.wait(TIMEOUT, |now| now.leader.is_none()).expect("it gives up its office");
    assert_eq!(handle.propose("word").wait(), Err(RequestError::NoLeader));
    handle.read("word".to_owned()).wait().expect_err("that needs a majority");
    assert_eq!(handle.read_local("word".to_owned()).wait(), Ok(0));
    cluster.down(leader);
    let error = handle.propose("word").wait().expect_err("it has stopped");
    assert!(error == RequestError::Stopped && !error.is_surely_not_done());
    assert_eq!(watch.wait(TIMEOUT, |now| now.leader.is_some()), None);
}

#[test]
fn a_panic_of_the_state_machine_stops_the_replica_with_an_error() {
    let mut cluster = Cluster::start("raft", 1);
    cluster.leader();
    let error = cluster.handle(0).propose("panic").wait().expect_err("it panics");
    assert_eq!(error, RequestError::Stopped);
    let said = cluster.replicas[0].take().expect("it ran").wait().expect_err("it ends by itself").to_string();
    assert!(said.contains("an internal error"), "{said}");
}

#[test]
fn a_program_and_the_server_refuse_each_others_data() {
    let mut cluster = Cluster::start("raft", 1);
    cluster.leader();
    cluster.down(0);
    let data_dir = cluster.directory.path().join("n1");
    let etcd = |data_dir: &Path| Config {
        cluster: "words".into(),
        members: vec!["n1=127.0.0.1:0".parse().expect("a member")],
        listen_clients: Some("127.0.0.1:0".into()),
        data_dir: data_dir.to_owned(),
        ..Config::default()
    };
    let said = Server::start(etcd(&data_dir)).expect_err("it is a program's").to_string();
    assert!(
        said.contains("belongs to cluster program/words, but this member is configured as cluster words"),
        "{said}"
    );
    let theirs = cluster.directory.path().join("etcd");
    let server = Server::start(etcd(&theirs)).expect("starts");
    until("it has founded its cluster", || theirs.join("IDENTITY").exists().then_some(()));
    server.stop().expect("stops");
    let start = || cluster.builder(0).data_dir(&theirs).start(Words::default());
    let said = once_ports_are_free(start).expect_err("it is etcd's").to_string();
    assert!(
        said.contains("belongs to cluster words, but this member is configured as cluster program/words"),
        "{said}"
    );
    let said =
        Replica::<Words>::builder("", "one").start(Words::default()).expect_err("nothing fits").to_string();
    assert!(
        said.contains("cluster: \"\" is not a valid name") && said.contains("members: is empty"),
        "{said}"
    );
}
