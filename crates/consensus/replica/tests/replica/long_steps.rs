//! Steps that take longer than an election timeout, on every protocol.

use crate::network::{MEMBERS, Network, config, protocols};
use std::time::Duration;
use synod_protocols::log::Role;
use synod_protocols::{NodeId, Rng};
use synod_replica::*;

fn elections(count: u32) -> Duration {
    config(MEMBERS[0]).timing.election * count
}

/// Runs `scenario` on a cluster of each protocol, with its leader. Checks that another one is elected, or
/// that no member changes its role.
fn check(elects: bool, scenario: impl Fn(&mut Network, NodeId)) {
    for protocol in protocols() {
        let mut network = Network::new(protocol, ReplicaLimits::default());
        network.wait(elections(10));
        let leader = network.leader();
        network.cluster().notices.clear();
        scenario(&mut network, leader);
        let role = |notice: &Notice| if let Notice::Role { role, .. } = notice { Some(*role) } else { None };
        let roles: Vec<Role> = network.cluster().notices.iter().filter_map(role).collect();
        let holds = if elects { roles.contains(&Role::Leader) } else { roles.is_empty() };
        assert!(holds, "{}: {roles:?}", protocol.name());
    }
}

#[test]
fn long_steps_of_any_members_change_no_role() {
    check(false, |network, _| {
        let mut rng = Rng::new(1);
        for ticket in 0..200 {
            network.ask(MEMBERS[rng.below(3) as usize], ticket, Request::Command("command".into()));
            network.wait(Duration::from_micros(rng.below(4_000)));
            let busy: Vec<NodeId> = MEMBERS.into_iter().filter(|_| rng.chance(1, 2)).collect();
            network.long_step(&busy, elections(rng.between(1, 50) as u32) / 10, 0.3);
            network.wait(Duration::from_millis(rng.between(5, 50)));
        }
    });
}

#[test]
fn a_leader_that_only_waits_is_replaced() {
    check(true, |network, leader| network.long_step(&[leader], elections(5), 0.01));
}

#[test]
fn a_leader_that_is_busy_with_its_own_clients_is_replaced() {
    check(true, |network, leader| {
        let is_applying = network.cluster().node(leader).applying().get();
        network.occupy(&[leader], elections(5), 1.0, is_applying);
    });
}

#[test]
fn a_leader_in_an_infinite_loop_is_replaced() {
    check(false, |network, leader| network.long_step(&[leader], elections(59), 1.0));
    check(true, |network, leader| network.long_step(&[leader], elections(65), 1.0));
}

#[test]
fn a_busy_leader_that_is_cut_off_is_replaced() {
    check(true, |network, leader| {
        network.act(&format!("isolate {leader}"));
        network.long_step(&[leader], elections(5), 1.0);
    });
}

#[test]
fn a_leader_that_hears_nobody_is_replaced_even_if_all_its_steps_are_long() {
    check(true, |network, leader| {
        for peer in MEMBERS.into_iter().filter(|peer| *peer != leader) {
            network.act(&format!("cut {peer} -> {leader}"));
        }
        for _ in 0..14 {
            network.long_step(&[leader], elections(1), 1.0);
            network.wait(Duration::from_micros(1));
        }
    });
}
