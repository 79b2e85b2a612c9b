//! The schedule of faults, and their injection.
//!
//! A *round* has each selected fault once, in random order. One fault follows the other, and all nodes must
//! be ready in between. Only compactions run beside the other faults.

use super::cluster::{Cluster, Problem};
use super::load::Load;
use super::proxy::Condition;
use super::targets::Fault;
use super::workload::Endpoint;
use std::time::Duration;
use synod_launcher::Signal;
use synod_protocols::rng::Rng;

/// Time without a fault before each one.
const QUIET: Duration = Duration::from_secs(1);
/// Interval between the compactions of a burst.
const COMPACT_EVERY: Duration = Duration::from_millis(250);
/// Number of compactions in a burst.
const COMPACTIONS: usize = 24;
/// Time between two bursts, in which watchers can catch up.
const COMPACT_PAUSE: Duration = Duration::from_secs(2);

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
    while load.stop.sleep(QUIET).await {
        cluster.check_alive()?;
        if steps.is_empty() {
            load.begin_round();
            steps = round(&load.plan.faults, cluster.nodes.len(), &mut rng);
        }
        let Some(step) = steps.pop().filter(|_| !load.is_over()) else { continue };
        let names: Vec<&str> = step.nodes.iter().map(|node| &*cluster.nodes[*node].name).collect();
        let (fault, names) = (step.fault.to_string(), names.join(" "));
        let band = load.begin_fault(&fault, &names);
        let injected = inject(load, cluster, step).await;
        load.end_fault(band, matches!(injected, Ok(true)));
        let settled = match injected {
            Ok(_) => cluster.settle().await,
            Err(problem) => Err(problem),
        };
        settled.map_err(|mut problem| {
            let (Problem::Violation(words) | Problem::Inconclusive(words)) = &mut problem;
            *words = format!("after the fault `{fault} {names}`, {words}");
            problem
        })?;
    }
    Ok(())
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
        band.into_iter().for_each(|band| load.end_fault(band, false));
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

/// Injects a fault and ends it. Returns true if the system has refused a damaged node.
async fn inject(load: &Load<'_>, cluster: &mut Cluster, step: Step) -> Result<bool, Problem> {
    let (Step { fault, nodes, .. }, mut rng) = (&step, Rng::new(step.seed));
    let mut millis = |low, high| Duration::from_millis(rng.between(low, high));
    // Longer than usual election timeouts, and than the leases of the workload `lease`.
    let long = millis(2_200, 3_200);
    match fault {
        Fault::Kill | Fault::KillAll => {
            nodes.iter().for_each(|node| cluster.signal(*node, Signal::KILL));
            nodes.iter().for_each(|node| cluster.kill(*node));
            // The children of a node need a moment to end, also if the load is over.
            tokio::time::sleep(millis(500, 2_000)).await;
            nodes.iter().try_for_each(|node| cluster.start(*node))?;
        }
        Fault::Pause => {
            cluster.signal(nodes[0], Signal::STOP);
            load.stop.sleep(long).await;
            cluster.signal(nodes[0], Signal::CONT);
        }
        Fault::Partition | Fault::Delay => {
            let delay = (*fault == Fault::Delay).then(|| millis(20, 200));
            cluster.network.set(Condition { nodes: nodes.clone(), delay });
            load.stop.sleep(long).await;
            cluster.network.set(Condition::default());
        }
        _ => return load.plan.target.inject(cluster, *fault, nodes[0], rng).await,
    }
    Ok(false)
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
