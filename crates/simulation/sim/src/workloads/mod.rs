//! The clients of the simulated [cluster](crate::cluster), and the checks of what they receive.
//!
//! A script selects any number of workloads, which then share the members and the faults. To add one,
//! implement [`Workload`], give it a name in [`Api`], and list it in this file.

mod adversary;
pub(crate) mod bank_service;
mod clocks;
mod consul;
mod database;
mod deleted_keys;
mod etcd;
mod holders;
pub(crate) mod http;
mod jobs;
pub(crate) mod joining;
mod keyspaces;
mod lock_readers;
mod locks;
mod outage;
mod ranges;
mod recovery;
pub(crate) mod setup;
mod upgrades;
mod weak;
mod zookeeper;

use crate::cluster::{Cluster, Workload, situations};
use crate::engine::Run;
use crate::invariants::histories;
use crate::report::event::Sink;
use crate::report::outcome::Outcome;
use crate::report::situations::Situation;
use crate::script::dice::{Purpose, dice};
use crate::script::swarm::Fault;
use crate::script::{Api, Script};
use std::panic::{AssertUnwindSafe, catch_unwind};
use synod_protocols::Rng;
use synod_replica::LogProtocol;

/// One millisecond of virtual time.
const MS: u64 = 1_000_000;

/// The name of an invariant, and the details of its violation.
type Violation = (&'static str, String);

/// Runs a script with `protocol`. A panic is a violation, so that its seed is reported and can be shrunk.
pub(crate) fn run_script(protocol: LogProtocol, script: &Script, sink: &mut dyn Sink) -> Outcome {
    let run = || Cluster::new(protocol, script, workloads(script), sink).finish();
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default();
        histories::aborted(Run::new(script, script.size(), sink), "absence of panics", text.to_owned())
    })
}

fn workloads(script: &Script) -> Vec<Box<dyn Workload>> {
    let mut workloads: Vec<Box<dyn Workload>> = Vec::new();
    if !script.apis.contains(&Api::Recovery) {
        workloads.push(Box::new(etcd::Etcd::new(script)));
    }
    workloads.extend(script.apis.iter().map(|api| workload(*api, script)));
    if script.apis.contains(&Api::Keyspaces) {
        workloads.push(Box::new(keyspaces::BoxOffice::new(script)));
        workloads.push(Box::new(keyspaces::Bookings::new(script)));
    }
    if script.groups > 1 {
        workloads.push(Box::new(joining::Joining::new(script, clocks::declared_error(script))));
    }
    if let Some(outage) = script.outage {
        workloads.push(Box::new(outage::Isolation::new(script, outage)));
    }
    if script.checks_wall_clocks() {
        workloads.push(Box::new(clocks::Clocks::new(script)));
    }
    workloads
}

/// Returns the situations that a long campaign must reach, if all of its runs have these APIs.
pub(crate) fn situations(apis: &[Api], only: Option<Fault>) -> Vec<Situation> {
    let of_api = |api: &Api| match api {
        Api::Recovery => recovery::ALL.to_vec(),
        Api::Locks => [holders::ALL, locks::ALL, lock_readers::ALL].concat(),
        Api::Consul => [holders::ALL, consul::ALL].concat(),
        Api::ZooKeeper => zookeeper::ALL.to_vec(),
        Api::Keyspaces => [keyspaces::ALL, clocks::ALL].concat(),
        Api::Jobs => jobs::ALL.to_vec(),
        Api::Weak => [weak::ALL, situations::WEAK_LOGS].concat(),
        Api::Adversary => [adversary::ALL, situations::CONNECTIONS].concat(),
        Api::Database => database::ALL.to_vec(),
        Api::DeletedKeys => Vec::new(),
        Api::Upgrades => upgrades::ALL.to_vec(),
        Api::Ranges => [ranges::ALL, joining::ALL, situations::IN_GROUPS].concat(),
    };
    match (only, apis) {
        (Some(fault), _) => situations::of_fault(fault),
        (None, []) => [
            situations::REPLICATION,
            situations::ENGINE,
            situations::MVCC,
            situations::DRILLS,
            situations::AILING_DISKS,
            situations::SHORTAGE,
            etcd::situations::ALL,
        ]
        .concat(),
        (None, apis) => apis.iter().flat_map(of_api).collect(),
    }
}

fn workload(api: Api, script: &Script) -> Box<dyn Workload> {
    match api {
        Api::Locks => Box::new(locks::LockWorkload::new(script)),
        Api::Consul => Box::new(consul::ConsulWorkload::new(script)),
        Api::ZooKeeper => Box::new(zookeeper::ZooKeeper::new(script)),
        Api::Keyspaces => Box::new(keyspaces::Transactions::new(script)),
        Api::Jobs => Box::new(jobs::Jobs::new(script)),
        Api::Weak => Box::new(weak::WeakKeyspaces::new(script)),
        Api::Adversary => Box::new(adversary::Adversary::new(script)),
        Api::Ranges => Box::new(ranges::Ranges::new(script)),
        Api::Recovery => Box::new(recovery::Recoveries::new(script)),
        Api::Database => Box::new(database::Database::new(script)),
        Api::DeletedKeys => Box::new(deleted_keys::DeletedKeys::new()),
        Api::Upgrades => Box::new(upgrades::Upgrades::new(script)),
    }
}

/// Returns the random numbers of one actor of a workload.
fn rng_of(script: &Script, api: Api, actor: u64) -> Rng {
    dice(script.seed, Purpose::Api, actor, api as u64, 0)
}

fn report(cluster: &mut Cluster<'_>, checked: Result<(), Violation>) {
    if let Err((promise, why)) = checked {
        cluster.violation(promise, why);
    }
}
