//! The schedule of faults, and their injection.
//!
//! A *round* has each selected fault once, in random order. One fault follows the other, and all nodes must
//! be ready in between. Only compactions run beside the other faults.

use super::cluster::{CALL_TIMEOUT, Cluster, Problem};
use super::load::{Band, Effect, Load};
use super::plan::Plan;
use super::proxy::Condition;
use super::targets::Fault;
use super::wait::eventually;
use super::workload::Endpoint;
use std::time::Duration;
use synod_launcher::Signal;
use synod_protocols::rng::Rng;
use tokio::net::TcpStream;

/// Time without a fault before each one.
const QUIET: Duration = Duration::from_secs(1);
/// Interval between the compactions of a burst.
const COMPACT_EVERY: Duration = Duration::from_millis(250);
/// Number of compactions in a burst.
const COMPACTIONS: usize = 24;
/// Time between two bursts, in which watchers can catch up.
const COMPACT_PAUSE: Duration = Duration::from_secs(2);
/// Maximum number of injections in a round that are drawn again because they had no effect, as the partition
/// of an idle node has.
const RETRIES_MAX: usize = 2;

/// One injection.
#[derive(Debug, PartialEq)]
struct Step {
    fault: Fault,
    nodes: Vec<usize>,
    /// Seed of its duration and other details.
    seed: u64,
}

/// Injects faults until the load is over.
pub async fn run(load: &Load<'_>, cluster: &mut Cluster, mut rng: Rng) -> Result<(), Problem> {
    let mut steps = Vec::new();
    let mut retries = 0;
    while load.stop.sleep(QUIET).await {
        cluster.check_alive()?;
        if steps.is_empty() {
            load.begin_round();
            retries = 0;
            steps = round(&load.plan.faults, cluster.nodes.len(), &mut rng);
        }
        let Some(step) = steps.pop().filter(|_| !load.is_over()) else { continue };
        let names: Vec<&str> = step.nodes.iter().map(|node| &*cluster.nodes[*node].name).collect();
        let fault = step.fault.to_string();
        let names = names.join(" ");
        let band = load.begin_fault(&fault, &names);
        let injected = inject(load, cluster, &step).await;
        let effect = *injected.as_ref().unwrap_or(&Effect::Applied);
        load.end_fault(band, effect);
        if effect == Effect::Missed && retries < RETRIES_MAX {
            retries += 1;
            steps.extend(round(&[step.fault], cluster.nodes.len(), &mut Rng::new(step.seed)));
        }
        let settled = match injected {
            Ok(_) => cluster.settle().await,
            Err(problem) => Err(problem),
        };
        settled.map_err(|mut problem| {
            let (Problem::Violation(message) | Problem::Inconclusive(message)) = &mut problem;
            *message = format!("after the fault `{fault} {names}`, {message}");
            problem
        })?;
    }
    Ok(())
}

/// Returns the reason if a run lacks evidence of its faults. A short run need not reach all faults of a
/// target, unless the user has named them.
pub fn untested(plan: &Plan, bands: &[Band]) -> Option<String> {
    let mut missing = Vec::new();
    for fault in &plan.faults {
        let name = fault.to_string();
        let mut own = bands.iter().filter(|band| band.fault == name).peekable();
        if own.peek().is_none() {
            missing.push(fault.to_string());
        } else if own.all(|band| band.effect == Effect::Missed) {
            return Some(format!(
                "the fault {fault} had no effect, because no traffic reached its proxies. Check that the \
                 system uses the addresses that it is given, or use a longer --for"
            ));
        }
    }
    let is_needed = !missing.is_empty() && (plan.are_faults_named || missing.len() == plan.faults.len());
    is_needed.then(|| format!("these faults were not injected: {}. Use a longer --for", missing.join(", ")))
}

/// Compacts in bursts, without end.
pub async fn compact(load: &Load<'_>, endpoints: &[Endpoint]) {
    loop {
        let mut band = None;
        for endpoint in endpoints.iter().cycle().take(COMPACTIONS) {
            tokio::time::sleep(COMPACT_EVERY).await;
            let compacted = tokio::time::timeout(QUIET, load.plan.target.compact(&endpoint.address)).await;
            if compacted == Ok(true) {
                band.get_or_insert_with(|| load.begin_fault(&Fault::Compact.to_string(), ""));
            }
        }
        band.into_iter().for_each(|band| load.end_fault(band, Effect::Applied));
        tokio::time::sleep(COMPACT_PAUSE).await;
    }
}

/// Returns the steps of a round. They depend on nothing that happens in the run.
fn round(faults: &[Fault], count: usize, rng: &mut Rng) -> Vec<Step> {
    let step = |fault: &Fault| {
        let mut nodes: Vec<usize> = (0..count).collect();
        nodes.sort_by_cached_key(|_| rng.next());
        nodes.truncate(match fault {
            Fault::KillAll => count,
            Fault::Partition | Fault::Delay => 1 + rng.below((count as u64 / 2).max(1)) as usize,
            _ => 1,
        });
        nodes.sort_unstable();
        Step { fault: *fault, nodes, seed: rng.next() }
    };
    let mut steps: Vec<Step> = faults.iter().filter(|fault| **fault != Fault::Compact).map(step).collect();
    steps.sort_by_key(|step| step.seed);
    steps
}

/// Injects a fault and ends it.
async fn inject(load: &Load<'_>, cluster: &mut Cluster, step: &Step) -> Result<Effect, Problem> {
    let Step { fault, nodes, .. } = step;
    let mut rng = Rng::new(step.seed);
    let mut millis = |low, high| Duration::from_millis(rng.between(low, high));
    // Longer than usual election timeouts, and than the leases of the workload `lease`.
    let long = millis(2_200, 3_200);
    match fault {
        Fault::Kill | Fault::KillAll => {
            nodes.iter().for_each(|node| cluster.signal(*node, Signal::KILL));
            nodes.iter().for_each(|node| cluster.kill(*node));
            // The children of a node need a moment to end, also if the load is over.
            tokio::time::sleep(millis(500, 2_000)).await;
            for node in nodes {
                let is_closed = async || TcpStream::connect(cluster.nodes[*node].client).await.is_err();
                if !eventually(CALL_TIMEOUT, is_closed).await {
                    // A second server could not listen, and would look like a crash.
                    return Err(Problem::Inconclusive(format!(
                        "{} still accepts connections, so the fault had no effect. Run the server in the \
                         foreground, and not through a daemon",
                        cluster.nodes[*node].name
                    )));
                }
            }
            nodes.iter().try_for_each(|node| cluster.start(*node))?;
        }
        Fault::Pause => {
            cluster.signal(nodes[0], Signal::STOP);
            load.stop.sleep(long).await;
            cluster.signal(nodes[0], Signal::CONT);
        }
        Fault::Partition | Fault::Delay => {
            let delay = (*fault == Fault::Delay).then(|| millis(20, 200));
            let before = cluster.network.affected_bytes();
            cluster.network.set(Condition { nodes: nodes.clone(), delay });
            load.stop.sleep(long).await;
            cluster.network.set(Condition::default());
            if cluster.network.affected_bytes() == before {
                return Ok(Effect::Missed);
            }
        }
        _ => {
            if load.plan.target.inject(cluster, *fault, nodes[0], rng).await? {
                return Ok(Effect::Refused);
            }
        }
    }
    Ok(Effect::Applied)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_determines_a_round_with_each_fault_once() {
        let faults = [Fault::Kill, Fault::Pause, Fault::Partition];
        let of = |seed| round(&faults, 5, &mut Rng::new(seed));
        assert_eq!(of(1), of(1));
        assert_ne!(of(1), of(2));
        for steps in (0..50).map(of) {
            assert!(faults.iter().all(|fault| steps.iter().filter(|step| step.fault == *fault).count() == 1));
            assert!(steps.iter().all(|step| (1..=2).contains(&step.nodes.len())), "a minority: {steps:?}");
        }
    }
}
