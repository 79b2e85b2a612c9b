//! Runs a named campaign up to its first failure: `campaign NAME FIRST_SEED SEEDS`.
//!
//! The search for planted bugs builds this program in a copy of the workspace, see
//! `crates/mutants/examples/service_bugs.rs`. It reads the first line of a failure: `seed N: REASON`.

use std::panic::catch_unwind;
use std::process::ExitCode;
use synod_sim::{
    Api, Failure, Fault, Faults, NoTrace, PROTOCOLS, Span, Swarm, groups, keyspaces, swarm, weak,
};

/// Runs one seed of a campaign. Returns the violation, with a summary in its first line.
type Run = Box<dyn Fn(u64) -> Option<String> + std::panic::RefUnwindSafe>;

/// Returns the campaign with this name. A name may end with a colon and the only kind of fault.
fn campaign(name: &str) -> Option<Run> {
    let (world, fault) = name.split_once(':').map_or((name, None), |(world, fault)| (world, Some(fault)));
    match world {
        "cluster" | "leases" => {
            let only = fault.map(str::parse).transpose().ok()?;
            let leases = if world == "leases" { 4 } else { 0 };
            Some(Box::new(move |seed| cluster(seed, only, leases, None)))
        }
        "keyspaces" => {
            let faults = Faults::parse(fault.unwrap_or("all"), &keyspaces::FAULTS).ok()?;
            Some(Box::new(move |seed| transactions(seed, faults)))
        }
        "groups" => {
            let faults = Faults::parse(fault.unwrap_or("all"), &groups::FAULTS).ok()?;
            Some(Box::new(move |seed| {
                let outcome =
                    groups::run(&groups::Scenario { faults, ..groups::Scenario::new(seed) }, &mut NoTrace);
                Some(format!("{}\n{outcome}", outcome.violations.first()?))
            }))
        }
        "weak" => {
            let faults = Faults::parse(fault.unwrap_or("all"), &weak::FAULTS).ok()?;
            Some(Box::new(move |seed| weak_keyspace(seed, faults)))
        }
        api => {
            let api = api.parse().ok()?;
            let only = fault.map(str::parse).transpose().ok()?;
            Some(Box::new(move |seed| cluster(seed, only, 0, Some(api))))
        }
    }
}

/// Runs a cluster of three members. The protocols take turns. `leases` is a number of additional clients.
fn cluster(seed: u64, only: Option<Fault>, leases: u16, api: Option<Api>) -> Option<String> {
    let protocol = PROTOCOLS[seed as usize % PROTOCOLS.len()].to_owned();
    let common = Swarm { protocol, nodes: 3, until: Span::secs(4), only };
    let mut script = swarm(seed, &common).with_api(api);
    script.leases += leases;
    let outcome = synod_sim::run(&script, &mut NoTrace).expect("the protocol is known");
    let Failure { violation, script, .. } = Failure::of(&common, &outcome)?;
    Some(format!("{}: {}\n{outcome}\n{script}", violation.promise, violation.detail))
}

/// Runs reads beside transactions and sagas on two clusters. The protocols take turns.
fn transactions(seed: u64, faults: Faults) -> Option<String> {
    let outcome =
        keyspaces::run(&keyspaces::Scenario { faults, ..keyspaces::Scenario::new(seed) }, &mut NoTrace);
    Some(format!("{}\n{outcome}", outcome.violations.first()?))
}

/// Runs a causal and an eventual keyspace.
fn weak_keyspace(seed: u64, faults: Faults) -> Option<String> {
    [weak::Level::Causal, weak::Level::Eventual].into_iter().find_map(|level| {
        let outcome = weak::run(&weak::Matrix::scenario(level, faults, seed), &mut NoTrace);
        Some(format!("{}\n{}", outcome.violations.first()?, outcome.scenario.command()))
    })
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let parse = || {
        let [name, first, count] = &arguments[..] else { return None };
        Some((campaign(name)?, first.parse::<u64>().ok()?, count.parse::<u64>().ok()?))
    };
    let Some((run, first, count)) = parse() else {
        eprintln!("Usage: campaign NAME FIRST_SEED SEEDS, with a name that the function `campaign` knows.");
        return ExitCode::from(2);
    };
    for seed in first..first + count {
        let failure = catch_unwind(|| run(seed)).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            Some(format!("panic: {}", text.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default()))
        });
        if let Some(why) = failure {
            println!("seed {seed}: {why}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}
