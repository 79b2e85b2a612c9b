//! Replication, restarts, membership and errors.

use crate::common::{Cluster, TIMEOUT, count, say, until};
use std::time::{Duration, Instant};
use synod_embed::{Address, DirectoryError, Error, MemberPart, NodeId, Protocol, RequestError, Role};
use synod_storage::{Directory, Owner};

on_every_protocol! {
    acknowledged_commands_are_readable_on_all_replicas_and_survive_restarts;
    a_replica_far_behind_installs_a_snapshot_and_keeps_it;
}

fn acknowledged_commands_are_readable_on_all_replicas_and_survive_restarts(protocol: Protocol) {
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
    let cluster = Cluster::start(Protocol::Raft, 3);
    // A busy machine can cause an election at any time. Without the watchdog, every attempt causes one.
    until("the term outlasts a long command", || {
        let leader = cluster.handle(cluster.leader());
        let before = leader.status().term;
        say(&leader, "compute");
        (0..3).for_each(|i| _ = say(&cluster.handle(i), "word"));
        (leader.status().term == before).then_some(())
    });
    let log = cluster.log();
    let line = log.lines().find(|line| line.contains("one step took that long"));
    assert!(line.is_some_and(|line| line.contains("WARN member{name=")), "{log}");
}

fn a_replica_far_behind_installs_a_snapshot_and_keeps_it(protocol: Protocol) {
    let mut cluster = Cluster::start(protocol, 3);
    let leader = cluster.leader();
    let away = (leader + 1) % 3;
    cluster.down(away);
    let (long, message) = cluster.truncate_logs((leader + 2) % 3);
    cluster.up(away);
    until("it has all", || {
        (cluster.handle(away).read_local(long.clone()).wait().ok()? == message).then_some(())
    });
    assert!(cluster.log().contains("fetched the state from"), "{}", cluster.log());
    cluster.down(away);
    cluster.up(away);
    assert_eq!(count(&cluster.handle(away), &long), message);
    assert_eq!(say(&cluster.handle(away), &long), message + 1);
}

#[test]
fn a_replica_with_a_truncated_segment_is_refused() {
    let mut cluster = Cluster::start(Protocol::Raft, 1);
    assert_eq!(say(&cluster.handle(0), "word"), 1);
    cluster.down(0);
    let segment = cluster.directory.path().join("n1/log/00000001.log");
    let bytes = std::fs::read(&segment).expect("a segment");
    let cut = bytes.windows(4).position(|bytes| bytes == b"word").expect("it is in the log");
    std::fs::write(&segment, &bytes[..cut]).expect("written");
    let error = cluster.try_up(0).expect_err("it is refused").to_string();
    assert!(error.contains("truncated"), "{error}");
}

#[test]
fn a_replica_without_its_snapshot_is_refused_until_the_snapshot_is_back() {
    let mut cluster = Cluster::start(Protocol::Raft, 1);
    let data = cluster.configs[0].data_dir.clone();
    let (long, message) = cluster.truncate_logs(0);
    cluster.down(0);
    let snapshot = data.join("state/snapshot");
    let aside = cluster.directory.path().join("aside");
    std::fs::rename(&snapshot, &aside).expect("moved");
    let error = cluster.try_up(0).expect_err("it is refused").to_string();
    assert!(error.contains("but the log begins"), "{error}");
    std::fs::rename(&aside, &snapshot).expect("moved back");
    cluster.up(0);
    assert_eq!(count(&cluster.handle(0), &long), message);
}

#[test]
fn concurrent_commands_are_applied_exactly_once() {
    let cluster = Cluster::start(Protocol::Raft, 3);
    cluster.leader();
    std::thread::scope(|scope| {
        for i in 0..3 {
            let handle = cluster.handle(i);
            scope.spawn(move || {
                let asked: Vec<_> = (0..200).map(|_| handle.propose(&"word".to_owned())).collect();
                let mut last = 0;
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
    let cluster = Cluster::start(Protocol::Raft, 3);
    let leader = cluster.leader();
    let handle = cluster.handle(leader);
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    runtime.block_on(async {
        assert_eq!(handle.propose(&"word".to_owned()).await.expect("said").0, 1);
        let mut watch = handle.watch();
        let begun = Instant::now();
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
    for protocol in [Protocol::Raft, Protocol::Zab] {
        let mut cluster = Cluster::start(protocol, 3);
        let leader = cluster.leader();
        let handle = cluster.handle(leader);
        say(&handle, "word");
        let address = |text: &str| text.parse::<Address>().expect("an address");
        assert!(matches!(
            handle.add_member(&address("0.0.0.0:9"), None).wait(),
            Err(RequestError::Address(_))
        ));
        assert_eq!(
            handle.add_member(cluster.address(1), None).wait(),
            Err(RequestError::AddressInUse(NodeId(2)))
        );
        let clients = address("127.0.0.1:9");
        let added =
            until("it is added", || handle.add_learner(cluster.address(3), Some(&clients)).wait().ok());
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
        let message = cluster.replicas[gone].take().expect("it ran").wait().expect_err("it ends by itself");
        assert!(matches!(message, Error::Removed { .. }), "{message}");
        assert_eq!(say(&cluster.handle(3), "word"), 2);
    }
}

#[test]
fn the_set_of_voters_is_replaced_in_one_step() {
    let mut cluster = Cluster::start(Protocol::Raft, 3);
    let leader = cluster.leader();
    let gone = (0..3).find(|i| *i != leader).expect("there are others");
    let voters: Vec<NodeId> = (0..3).filter(|i| *i != gone).map(|i| NodeId(i as u64 + 1)).collect();
    until("the voters are replaced", || {
        // A repetition changes nothing.
        let members = cluster.handle(leader).replace_voters(voters.clone()).wait().ok()?;
        let ids: Vec<NodeId> = members.iter().map(|member| member.id).collect();
        (ids == voters && members.iter().all(|member| member.part == MemberPart::Voter)).then_some(())
    });
    let message = cluster.replicas[gone].take().expect("it ran").wait().expect_err("it ends by itself");
    assert!(matches!(message, Error::Removed { .. }), "{message}");
    assert_eq!(say(&cluster.handle(leader), "word"), 1);
}

#[test]
fn requests_fail_without_a_majority_and_after_a_stop() {
    let mut cluster = <Cluster>::with(3, |config| config.request_timeout = Duration::from_secs(3));
    let leader = cluster.leader();
    let handle = cluster.handle(leader);
    let error = handle.propose(&"x".repeat(1537 << 10)).wait().expect_err("too large");
    assert_eq!(error, RequestError::TooLarge { bytes_max: 1536 << 10 });
    assert!(error.is_surely_not_done());
    let others: Vec<usize> = (0..3).filter(|i| *i != leader).collect();
    others.iter().for_each(|i| cluster.down(*i));
    let mut watch = handle.watch();
    watch.wait(TIMEOUT, |now| now.leader.is_none()).expect("it gives up its office");
    assert_eq!(handle.propose(&"word".to_owned()).wait(), Err(RequestError::NoLeader));
    handle.read("word".to_owned()).wait().expect_err("that needs a majority");
    assert_eq!(handle.read_local("word".to_owned()).wait(), Ok(0));
    cluster.down(leader);
    let error = handle.propose(&"word".to_owned()).wait().expect_err("it has stopped");
    assert!(error == RequestError::Stopped && !error.is_surely_not_done());
    assert_eq!(watch.wait(TIMEOUT, |now| now.leader.is_some()), None);
}

#[test]
fn a_panic_of_the_state_machine_stops_the_replica_with_an_error() {
    let mut cluster = Cluster::start(Protocol::Raft, 1);
    cluster.leader();
    let error = cluster.handle(0).propose(&"panic".to_owned()).wait().expect_err("it panics");
    assert_eq!(error, RequestError::Stopped);
    let message =
        cluster.replicas[0].take().expect("it ran").wait().expect_err("it ends by itself").to_string();
    assert!(message.contains("an internal error"), "{message}");
}

#[test]
fn a_program_and_the_server_do_not_share_a_cluster_name() {
    let mut cluster = Cluster::start(Protocol::Raft, 1);
    cluster.leader();
    cluster.down(0);
    assert!(synod_storage::is_embedded(&cluster.configs[0].data_dir));
    let server = Owner { cluster: "words", protocol: "raft", member: "n1", has_started: false };
    let error = Directory::open(&cluster.configs[0].data_dir, server).expect_err("it is a program's");
    assert!(error.to_string().contains("belongs to cluster program/words"), "{error}");
    cluster.configs[0].protocol = Protocol::Zab;
    assert!(matches!(cluster.try_up(0), Err(Error::Storage(DirectoryError::Foreign { .. }))));
}
