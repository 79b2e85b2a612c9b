//! Rolling upgrades: members of two releases run together, and the version of the shared formats follows.

use crate::network::{Cluster, MEMBERS, Network, config, named, protocols};
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::{NodeId, Time};
use synod_replica::*;

const OLD: Versions = Versions { oldest: 3, newest: 3 };
const NEW: Versions = Versions { oldest: 3, newest: 4 };

fn release(versions: Versions) -> ReplicaLimits {
    ReplicaLimits { versions, ..ReplicaLimits::default() }
}

/// Starts a member that is down, as a release with these versions.
fn restart(network: &mut Network, id: NodeId, versions: Versions) {
    network.cluster().member(id).limits = release(versions);
    network.act(&format!("restart {id}"));
}

fn all_use(cluster: &Cluster, ids: &[NodeId], version: u8) -> Option<()> {
    ids.iter().all(|id| cluster.node(*id).status().version == version).then_some(())
}

/// Puts a command, and waits until all members have applied it.
fn put(network: &mut Network, number: u64) {
    let leader = network.leader();
    let command = Bytes::from(number.to_string());
    network.ask(leader, number, Request::Command(command.clone()));
    network.until("all have applied it", |cluster| {
        MEMBERS.iter().all(|id| cluster.node(*id).machine().commands.last() == Some(&command)).then_some(())
    });
}

fn upgrade_one_after_the_other(protocol: LogProtocol) {
    let mut network = Network::new(protocol, release(OLD));
    put(&mut network, 9);
    for id in MEMBERS {
        assert_eq!(all_use(&network.cluster(), &MEMBERS, 3), Some(()), "{}: {id} is old", protocol.name());
        network.act(&format!("crash {id}"));
        restart(&mut network, id, NEW);
        put(&mut network, id.0);
    }
    network.until("all use the new version", |cluster| all_use(cluster, &MEMBERS, 4));
    put(&mut network, 10);

    // The version is part of the state, so an older release refuses the directory.
    network.act("crash n1");
    let mut cluster = network.cluster();
    let member = cluster.member(MEMBERS[0]);
    let mut out = Outbox::default();
    let old = ReplicaConfig { limits: release(OLD), ..config(MEMBERS[0]) };
    let machine = member.machine.clone();
    let now = Time::from_millis(1);
    let refused = Replica::start(protocol, old, &mut member.disk, machine, now, &mut out);
    let why = refused.err().expect("the state is newer").to_string();
    assert!(why.contains("use a newer release of Synod"), "{why}");
}

#[test]
fn members_upgraded_one_after_the_other_change_their_version_together() {
    protocols().for_each(upgrade_one_after_the_other);
}

#[test]
fn an_older_release_stops_at_the_entry_that_raises_the_version() {
    let mut network = Network::new(named("raft"), release(NEW));
    // The third member tells the others what it supports, and is downgraded before it has the entry.
    network.wait(Duration::from_millis(10));
    network.act("crash n3");
    network.until("the others use the new version", |cluster| all_use(cluster, &MEMBERS[..2], 4));
    restart(&mut network, MEMBERS[2], OLD);
    let is_advice = |notice: &Notice| match notice {
        Notice::Fatal(why) => why.contains("use a newer release of Synod"),
        _ => false,
    };
    network.until("it stops", |cluster| cluster.notices.iter().any(is_advice).then_some(()));
    assert_eq!(all_use(&network.cluster(), &MEMBERS[2..], 3), Some(()));
}
