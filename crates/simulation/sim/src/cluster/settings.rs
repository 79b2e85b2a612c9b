//! Settings of the simulated members. Times and limits are small, so that a short run reaches them.

use super::connections::MEMORY_BYTES;
use super::node::REQUEST_ELECTIONS;
use crate::script::dice::{Purpose, dice, pick};
use crate::script::{Api, Script, WallClocks};
use std::time::Duration;
use synod_consul::{Agent, Role};
use synod_keyspaces::Retention;
use synod_protocols::NodeId;
use synod_replica::ClusterId;
use synod_service::member::groups::GroupSecret;
use synod_service::member::sharing::COMMAND_WORK;
use synod_service::member::{Config, consul, groups, maintenance};

/// The secret with which all groups join.
pub(crate) const GROUP_SECRET: &str = "the secret of all simulated groups";
/// Versions expire within a run. Outcomes do not, because clients rely on their keys.
pub(crate) const RETENTION: Retention =
    Retention { versions: Duration::from_millis(500), outcomes: Duration::from_secs(3_600) };

/// Returns the address at which a machine serves clients.
pub(crate) fn address(index: u8) -> String {
    format!("n{}:2379", index + 1)
}

/// Returns the endpoints of a group's initial members.
pub(crate) fn endpoints(script: &Script, group: u8) -> Vec<String> {
    script.founders(group).map(endpoint).collect()
}

/// Returns the endpoint of a machine.
pub(crate) fn endpoint(index: u8) -> String {
    format!("http://{}", address(index))
}

/// Returns the machine behind an endpoint.
pub(super) fn machine_at(endpoint: &str) -> u8 {
    let number = || endpoint.strip_prefix("http://n")?.split_once(':')?.0.parse::<u8>().ok();
    number().expect("all endpoints are those of machines") - 1
}

pub(super) fn member_config(script: &Script, index: u8, cluster: ClusterId, id: NodeId) -> Config {
    let group = script.group_of(index);
    let election = Duration::from_nanos(script.election.0);
    let mut config = Config::new(cluster, id);
    config.election_timeout = election;
    config.diagnosis_interval = Some(election);
    config.request_timeout = election * REQUEST_ELECTIONS;
    config.transactions.retention = RETENTION;
    config.groups = groups_config(script, group);
    config.maintenance.disk = super::space::limits(script);
    config.maintenance.sweeps = true;
    if group > 0 {
        return config;
    }

    config.etcd.ttl_min = 1;
    config.etcd.fragment_bytes_max = 200;
    config.etcd.part_entries = pick(&mut dice(script.seed, Purpose::Task, 0, 1, 0), &[2, 8, 32]);
    config.maintenance.retention =
        script.auto_compaction.map(|period| maintenance::Retention::Period(Duration::from_nanos(period.0)));
    config.zookeeper = zookeeper_config(script, index);
    if script.apis.contains(&Api::Adversary) {
        // About 20 polls in a run, and 16 commands in the window.
        config.sharing.run_work = Duration::from_micros(40);
        config.sharing.window_work = COMMAND_WORK * 16;
    }
    if script.is_for_adversary() {
        config.etcd.part_entries = 512;
        config.etcd.leases_max = 512;
        config.consul.blocking_max = 256;
        config.zookeeper.event_bytes_max = 4 << 20;
    }
    if script.apis.contains(&Api::Consul) {
        config.consul = consul_config(id, election);
        config.consul.address = index.to_string();
        config.consul.part_records = config.etcd.part_entries as u64 / 2;
        // With the smallest parts, all lists of more than two records are streamed.
        if config.consul.part_records == 1 {
            config.consul.list_bytes_max = 100;
        }
    }
    if script.apis.contains(&Api::Adversary) {
        // As in a server with this budget.
        config.etcd.command_limits.result_bytes_max = MEMORY_BYTES / 32;
        config.consul.limits.bytes_max = MEMORY_BYTES / 32;
        config.consul.list_bytes_max = MEMORY_BYTES / 8;
        config.consul.deletion_bytes_max = MEMORY_BYTES / 4;
    }
    config
}

fn groups_config(script: &Script, group: u8) -> groups::Config {
    let is_further_group = (1..script.groups).contains(&group);
    groups::Config {
        is_further_group,
        secret: is_further_group.then(|| GroupSecret::parse(GROUP_SECRET).expect("it is long enough")),
        round_interval: Duration::from_millis(200),
        clock_timeout: Duration::from_millis(100),
        clock_tolerance: (script.wall_clocks == Some(WallClocks::Unnoticed))
            .then_some(Duration::from_secs(3_600)),
        call_timeout: Duration::from_millis(150),
        join_timeout: Duration::from_millis(500),
        ..groups::Config::default()
    }
}

fn zookeeper_config(script: &Script, index: u8) -> synod_zookeeper::service::Config {
    let mut config = synod_zookeeper::service::Config {
        session_timeout_min: Duration::ZERO,
        session_timeout_max: Duration::MAX,
        stall_grace: Duration::from_nanos(script.election.0 * [1, 2, 16][(script.seed % 3) as usize]),
        event_bytes_max: if script.seed % 5 == 1 { 500 } else { usize::MAX },
        ..Default::default()
    };
    // The others must apply this member's writes by its limit: one node for each session.
    if index == 0 && script.seed % 5 == 2 {
        config.limits.ephemeral_bytes_max = 200;
    }
    config
}

fn consul_config(member: NodeId, election: Duration) -> consul::Config {
    let ttl_ms = 450;
    let role = Role::Member { id: member, port: 1 };
    consul::Config {
        agent: Some(Agent { node: member.to_string(), address: "::1".into(), ttl_ms, role }),
        heartbeat_interval: Duration::from_millis(ttl_ms / 3),
        // With so few marks, tombstones are forgotten in every run.
        limits: synod_consul::Limits { marks_max: 24, ..Default::default() },
        election_wait: election * (REQUEST_ELECTIONS + 2),
        ..consul::Config::default()
    }
}
