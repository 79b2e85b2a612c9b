//! The schedule of faults.
//!
//! A *round* has each selected fault once, in random order. One fault follows the other, and all nodes must
//! be ready in between. Only compactions run beside the other faults.

use super::cluster::{Cluster, Problem, SETTLE_TIMEOUT};
use super::injection::{FAILOVER_TIMEOUT, Step, inject};
use super::load::{Band, Effect, Load};
use super::plan::{Aim, Plan};
use super::targets::Fault;
use super::wait::{eventually, retry_for};
use super::workload::Endpoint;
use std::time::Duration;
use synod_protocols::rng::Rng;

/// Time limit of a compaction. After it, the next node is asked.
const COMPACT_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between the compactions of a burst.
const COMPACT_EVERY: Duration = Duration::from_millis(250);
/// Number of compactions in a burst.
const COMPACTIONS: usize = 24;
/// Time between two bursts, in which watchers can catch up.
const COMPACT_PAUSE: Duration = Duration::from_secs(2);
/// Maximum number of times that an injection is retried on other nodes because it had no effect, as the
/// partition of an idle node has.
const RETRIES_MAX: usize = 2;

/// Injects faults until the load is over.
///
/// # Errors
/// A node has crashed or has not recovered, or a fault cannot be injected.
pub async fn run(load: &Load<'_>, cluster: &mut Cluster, mut rng: Rng) -> Result<(), Problem> {
    let plan = load.plan;
    let mut steps = Vec::new();
    let mut retries = 0;
    let mut aims_at_leader = false;
    while load.stop.sleep(plan.fault_interval).await {
        cluster.check_alive()?;
        if steps.is_empty() {
            load.begin_round();
            aims_at_leader = plan.aim == Aim::Leader || plan.aim == Aim::Both && !aims_at_leader;
            steps = round(&plan.faults, cluster.nodes.len(), &mut rng);
        }
        let Some(mut step) = steps.pop().filter(|_| !load.is_over()) else { continue };
        let Some(prepared) = load.stop.unless(prepare(load, &mut step, aims_at_leader)).await else { break };
        prepared?;

        let effect = inject_and_settle(load, cluster, &step).await.map_err(|mut problem| {
            let (Problem::Violation(message) | Problem::Inconclusive(message)) = &mut problem;
            *message =
                format!("after the fault `{} {}`, {message}", step.fault, cluster.names(step.victims()));
            problem
        })?;
        if effect.is_void() && retries < RETRIES_MAX {
            retries += 1;
            if effect == Effect::Missed {
                step.order.rotate_left(1);
            }
            steps.push(step);
        } else {
            retries = 0;
        }
    }
    Ok(())
}

/// Returns the reason if a run lacks evidence of its faults. A short run need not reach all faults of a
/// target, unless the user has named them.
pub fn untested(plan: &Plan, bands: &[Band]) -> Option<String> {
    let mut missing = Vec::new();
    for fault in &plan.faults {
        let name = fault.to_string();
        let own: Vec<&Band> = bands.iter().filter(|band| band.fault == name).collect();
        let has_failed_over = |band: &Band| {
            band.has_failed_over == Some(true) && (band.fault == name || !plan.are_faults_named)
        };
        if own.is_empty() {
            missing.push(name);
        } else if let Some(Band { nodes, detail, .. }) = untraceable(&own) {
            return Some(format!("the fault {fault} had no effect on {nodes}, because {detail}"));
        } else if own.iter().all(|band| band.effect.is_void()) {
            let why = match fault {
                Fault::Clock => "no node read its wall clock. Remove the fault",
                _ if fault.is_power_loss() => own[0].detail.as_str(),
                _ => "it met no traffic. Check that the nodes use the addresses that they are given",
            };
            return Some(format!("the fault {fault} had no effect, because {why}, or use a longer --for"));
        } else if own.iter().any(|band| band.has_failed_over.is_some()) && !bands.iter().any(has_failed_over)
        {
            return Some(format!(
                "the fault {fault} never caused a failover. Use a longer --for, or a --fault-duration above \
                 {FAILOVER_TIMEOUT:?}, or --aim random if the system does not fail over"
            ));
        }
    }
    let is_needed = !missing.is_empty() && (plan.are_faults_named || missing.len() == plan.faults.len());
    is_needed.then(|| format!("these faults were not injected: {}. Use a longer --for", missing.join(", ")))
}

/// Returns a skipped power loss that neither a retry nor another one on the same nodes has made up for.
/// Success elsewhere is not enough, since a leader may write in other ways than its followers.
fn untraceable<'a>(bands: &[&'a Band]) -> Option<&'a Band> {
    let is_applied = |band: &&Band| band.effect == Effect::Applied;
    let attempts = bands.split_inclusive(is_applied).flat_map(|bands| bands.chunks(RETRIES_MAX + 1));
    let mut failed = attempts.filter(|attempts| !attempts.iter().any(is_applied)).flatten().copied();
    failed.find(|band| {
        band.effect == Effect::Skipped && !bands.iter().any(|it| is_applied(it) && it.nodes == band.nodes)
    })
}

/// Compacts in bursts, without end.
pub async fn compact(load: &Load<'_>, endpoints: &[Endpoint]) {
    loop {
        let mut band = None;
        for endpoint in endpoints.iter().cycle().take(COMPACTIONS) {
            tokio::time::sleep(COMPACT_EVERY).await;
            let compacted =
                tokio::time::timeout(COMPACT_TIMEOUT, load.plan.target.compact(&endpoint.address)).await;
            if compacted == Ok(true) {
                band.get_or_insert_with(|| load.begin_fault(&Fault::Compact.to_string(), ""));
            }
        }
        if let Some(band) = band {
            load.end_fault(band, Effect::Applied);
        }
        tokio::time::sleep(COMPACT_PAUSE).await;
    }
}

/// Returns the steps of a round. They depend on nothing that happens in the run.
fn round(faults: &[Fault], count: usize, rng: &mut Rng) -> Vec<Step> {
    let step = |fault: &Fault| {
        let mut order: Vec<usize> = (0..count).collect();
        order.sort_by_cached_key(|_| rng.next());
        let victim_count = match fault {
            Fault::KillAll | Fault::PowerLossAll => count,
            Fault::Partition | Fault::OneWay | Fault::Delay => {
                1 + rng.below((count as u64 / 2).max(1)) as usize
            }
            Fault::Bridge => minority(count),
            _ => 1,
        };
        Step { fault: *fault, order, victim_count, is_aimed: false, seed: rng.next() }
    };
    let mut steps: Vec<Step> = faults.iter().filter(|fault| **fault != Fault::Compact).map(step).collect();
    steps.sort_by_key(|step| step.seed);
    steps
}

/// Waits until a step can show something, and chooses its victims.
async fn prepare(load: &Load<'_>, step: &mut Step, aims_at_leader: bool) -> Result<(), Problem> {
    // A restart makes earlier writes durable, so a power loss needs a new one that it could lose.
    let first = load.shared.operations();
    let has_change = async || load.has_change(first, Duration::ZERO);
    if step.fault.is_power_loss() && !eventually(SETTLE_TIMEOUT, has_change).await {
        return Err(Problem::Inconclusive(format!(
            "no write succeeded for {SETTLE_TIMEOUT:?} before a power loss. Read the errors in the report"
        )));
    }
    if aims_at_leader && step.victim_count < step.order.len() {
        aim(load, step).await?;
    }
    Ok(())
}

/// Makes the leader the first victim of a step.
async fn aim(load: &Load<'_>, step: &mut Step) -> Result<(), Problem> {
    let leader =
        retry_for(SETTLE_TIMEOUT, async || load.claims().undisputed().ok_or(())).await.map_err(|()| {
            Problem::Inconclusive(format!(
                "there was no single leader for {SETTLE_TIMEOUT:?}. Read the logs in the report, and check a \
             recipe's command `leader`"
            ))
        })?;
    step.order.sort_by_key(|node| *node != leader);
    // The other nodes must be able to elect a successor.
    step.victim_count = step.victim_count.min(minority(step.order.len()));
    step.is_aimed = true;
    Ok(())
}

/// Returns the size of the largest minority, but at least 1.
fn minority(count: usize) -> usize {
    ((count - 1) / 2).max(1)
}

async fn inject_and_settle(load: &Load<'_>, cluster: &mut Cluster, step: &Step) -> Result<Effect, Problem> {
    let effect = inject(load, cluster, step).await?;
    cluster.settle().await?;
    cluster.on_ready()?;
    Ok(effect)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_power_loss_on_another_node_does_not_make_up_for_skipped_ones() {
        let skipped = Band { nodes: "n1".into(), effect: Effect::Skipped, ..Band::default() };
        let applied = Band { nodes: "n2".into(), ..Band::default() };
        assert!(untraceable(&[&applied, &skipped]).is_some());
        assert!(untraceable(&[&skipped, &skipped, &skipped, &applied]).is_some());
        assert!(untraceable(&[&skipped, &applied]).is_none(), "the retry has hit the new leader");
    }

    #[test]
    fn a_seed_determines_a_round_with_each_fault_once() {
        let faults = [Fault::Kill, Fault::Pause, Fault::Partition];
        let of = |seed| round(&faults, 5, &mut Rng::new(seed));
        assert_eq!(of(1), of(1));
        assert_ne!(of(1), of(2));
        for steps in (0..50).map(of) {
            assert!(faults.iter().all(|fault| steps.iter().filter(|step| step.fault == *fault).count() == 1));
            assert!(steps.iter().all(|step| (1..=2).contains(&step.victim_count)), "a minority: {steps:?}");
        }
    }
}
