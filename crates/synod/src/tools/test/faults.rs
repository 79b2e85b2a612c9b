//! The schedule of faults.
//!
//! A *round* has each selected fault once, and some of them again in overlapping *pairs*, all in random
//! order. The nodes must be ready between two such steps. Only compactions run beside the other faults.

use super::cluster::{Cluster, Problem, SETTLE_TIMEOUT};
use super::injection::{DURATION_MS, FAILOVER_TIMEOUT, Second, Step, inject};
use super::load::{Band, Effect, Load};
use super::plan::{Aim, Plan};
use super::targets::Fault;
use super::wait::{eventually, retry_for};
use super::workload::Endpoint;
use super::{damage, repair};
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
/// Number of pairs in a round.
const PAIRS: usize = 2;
/// Faults that can be the first of a pair. The second one [stops nodes](Fault::stops_nodes).
const FIRSTS: [Fault; 6] =
    [Fault::Kill, Fault::Pause, Fault::Partition, Fault::OneWay, Fault::Bridge, Fault::Delay];
/// Values of [`Step::kept_percent`] after the first round. That one keeps nothing, which is the surest way to
/// reveal a missing sync. The others also tear writes.
const KEPT_PERCENTS: [u64; 3] = [0, 50, 90];

/// Injects faults until the load is over.
///
/// # Errors
/// A node has crashed or has not recovered, or a fault cannot be injected.
pub async fn run(load: &Load<'_>, cluster: &mut Cluster, rng: Rng) -> Result<(), Problem> {
    let plan = load.plan;
    let mut schedule = Schedule::new(&plan.faults, cluster.nodes.len(), plan.target.tolerates(), rng);
    let mut steps = Vec::new();
    let mut retries = 0;
    let mut aims_at_leader = false;
    while load.stop.sleep(plan.fault_interval).await {
        cluster.check_alive()?;
        recover_between_faults(load, cluster).await?;
        if steps.is_empty() {
            load.begin_round();
            aims_at_leader = plan.aim == Aim::Leader || plan.aim == Aim::Both && !aims_at_leader;
            steps = schedule.round();
        }
        let Some(planned) = steps.pop().filter(|_| !load.is_over()) else { continue };
        let abandoned = cluster.abandoned();
        let Some(mut step) = planned.without(&abandoned, plan.target.tolerates()) else {
            let band = load.begin_fault(&planned.fault.to_string(), "");
            load.band(band).detail = format!("{} is out of service", cluster.names(&abandoned));
            load.end_fault(band, Effect::Withheld);
            continue;
        };
        // Without an abandoned node, the others may be too few to elect a successor.
        let aims = aims_at_leader && abandoned.is_empty();
        let Some(prepared) = load.stop.unless(prepare(load, &mut step, aims)).await else { break };
        prepared?;

        let effect = inject_and_settle(load, cluster, &step).await.map_err(|mut problem| {
            let (Problem::Violation(message) | Problem::Inconclusive(message)) = &mut problem;
            let first = format!("`{} {}`", step.fault, cluster.names(step.victims()));
            *message = match &step.second {
                Some(second) => format!("after the faults {first} and `{}`, {message}", second.step.fault),
                None => format!("after the fault {first}, {message}"),
            };
            problem
        })?;
        if effect.is_void() && retries < RETRIES_MAX {
            retries += 1;
            if effect == Effect::Missed && !step.fault.is_damage() {
                step.order.rotate_left(1);
            }
            steps.push(step);
        } else {
            retries = 0;
        }
    }
    recover_between_faults(load, cluster).await
}

/// Returns the time by which the second fault of a pair can prolong the first.
pub fn prolongation(plan: &Plan) -> Duration {
    if pairs(&plan.faults, plan.nodes, plan.target.tolerates()).is_empty() {
        return Duration::ZERO;
    }
    plan.fault_duration.unwrap_or(Duration::from_millis(*DURATION_MS.end()))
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
        } else if own.iter().all(|band| band.effect == Effect::Withheld) {
            return Some(format!(
                "the fault {fault} was not injected, because {} and no further node may fail. Add `repair` \
                 to the recipe, or test this fault in a separate run",
                own[0].detail
            ));
        } else if let Some(Band { nodes, detail, .. }) = untraceable(&own) {
            return Some(format!("the fault {fault} had no effect on {nodes}, because {detail}"));
        } else if own.iter().all(|band| band.effect.is_void()) {
            let why = match fault {
                Fault::Clock => "no node read its wall clock. Remove the fault",
                _ if fault.is_power_loss() || fault.is_damage() => own[0].detail.as_str(),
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

/// The source of all steps. They depend on nothing that happens in the run.
struct Schedule {
    faults: Vec<Fault>,
    nodes: usize,
    /// Value of [`Target::tolerates`](super::targets::Target::tolerates).
    tolerated: usize,
    /// The only nodes whose files are damaged. Damage can go unnoticed, so it must stay within one minority.
    damageable: Vec<usize>,
    is_first_round: bool,
    rng: Rng,
}

impl Schedule {
    fn new(faults: &[Fault], nodes: usize, tolerated: usize, mut rng: Rng) -> Schedule {
        let faults = faults.iter().copied().filter(|fault| *fault != Fault::Compact).collect();
        let mut damageable = shuffled(nodes, &mut rng);
        damageable.truncate(minority(nodes));
        Schedule { faults, nodes, tolerated, damageable, is_first_round: true, rng }
    }

    fn round(&mut self) -> Vec<Step> {
        let mut steps: Vec<Step> = self.faults.clone().into_iter().map(|fault| self.step(fault)).collect();
        let pairs = pairs(&self.faults, self.nodes, self.tolerated);
        if !pairs.is_empty() {
            steps.extend((0..PAIRS).map(|_| self.pair(&pairs)));
        }
        steps.sort_by_key(|step| step.seed);
        self.is_first_round = false;
        steps
    }

    fn pair(&mut self, pairs: &[(Fault, Fault)]) -> Step {
        let (first, second) = self.choose(pairs);
        let first = self.step(first);
        let second =
            Second { step: self.step(second), is_during: self.rng.chance(2, 3), prefers_leader: false };
        Step { victim_count: first.victim_count.min(self.tolerated), second: Some(Box::new(second)), ..first }
    }

    fn step(&mut self, fault: Fault) -> Step {
        let mut order = shuffled(self.nodes, &mut self.rng);
        if fault.is_damage() {
            order.sort_by_key(|node| !self.damageable.contains(node));
        }
        let victim_count = match fault {
            _ if fault.hits_all() => self.nodes,
            Fault::Partition | Fault::OneWay | Fault::Delay => {
                1 + self.rng.below((self.nodes as u64 / 2).max(1)) as usize
            }
            Fault::Bridge => minority(self.nodes),
            _ => 1,
        };
        let kept_percent = if self.is_first_round { 0 } else { self.choose(&KEPT_PERCENTS) };
        Step {
            fault,
            order,
            victim_count,
            is_aimed: false,
            seed: self.rng.next(),
            kept_percent,
            second: None,
        }
    }

    fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.below(choices.len() as u64) as usize]
    }
}

/// Returns all pairs of different faults that can overlap without hitting more than `tolerated` nodes.
fn pairs(faults: &[Fault], nodes: usize, tolerated: usize) -> Vec<(Fault, Fault)> {
    let is_tolerated = |fault: &Fault| tolerated >= if fault.hits_all() { nodes } else { 1 };
    let mut pairs = Vec::new();
    for first in faults.iter().filter(|fault| FIRSTS.contains(fault)) {
        let seconds =
            faults.iter().filter(|fault| *fault != first && fault.stops_nodes() && is_tolerated(fault));
        pairs.extend(seconds.map(|second| (*first, *second)));
    }
    pairs
}

fn shuffled(count: usize, rng: &mut Rng) -> Vec<usize> {
    let mut order: Vec<usize> = (0..count).collect();
    order.sort_by_cached_key(|_| rng.next());
    order
}

/// Waits until a step can show something, and chooses its victims.
async fn prepare(load: &Load<'_>, step: &mut Step, aims_at_leader: bool) -> Result<(), Problem> {
    // A power loss needs a recent write that it could lose.
    let first = load.shared.operations();
    let has_change = async || load.has_change(first, Duration::ZERO);
    let has_power_loss = step.second.as_ref().map_or(step.fault, |second| second.step.fault).is_power_loss();
    let limit = settle_timeout(load.plan);
    if has_power_loss && !eventually(limit, has_change).await {
        return Err(Problem::Inconclusive(format!(
            "no write succeeded for {limit:?} before a power loss. Read the errors in the report"
        )));
    }
    if let Some(second) = &mut step.second {
        // A pair may cost the quorum, so it cannot wait for a failover.
        second.prefers_leader = aims_at_leader;
    } else if aims_at_leader && step.victim_count < step.order.len() && !step.fault.is_damage() {
        aim(load, step).await?;
    }
    Ok(())
}

/// Makes the leader the first victim of a step.
async fn aim(load: &Load<'_>, step: &mut Step) -> Result<(), Problem> {
    let limit = settle_timeout(load.plan);
    let leader = retry_for(limit, async || load.claims().undisputed().ok_or(())).await.map_err(|()| {
        Problem::Inconclusive(format!(
            "there was no single leader for {limit:?}. Read the logs in the report, and check a \
             recipe's command `leader`"
        ))
    })?;
    step.order.sort_by_key(|node| *node != leader);
    // The other nodes must be able to elect a successor.
    step.victim_count = step.victim_count.min(minority(step.order.len()));
    step.is_aimed = true;
    Ok(())
}

/// Returns the time that a system may need to work again after its nodes are ready.
fn settle_timeout(plan: &Plan) -> Duration {
    SETTLE_TIMEOUT.max(plan.target.ready_timeout().unwrap_or_default())
}

/// Returns the size of the largest minority, but at least 1.
fn minority(count: usize) -> usize {
    ((count - 1) / 2).max(1)
}

async fn inject_and_settle(load: &Load<'_>, cluster: &mut Cluster, step: &Step) -> Result<Effect, Problem> {
    let effect = inject(load, cluster, step).await?;
    settle(load, cluster).await?;
    load.mark_recovered();
    Ok(effect)
}

/// Repairs the damaged nodes that have noticed their damage only after their start.
async fn recover_between_faults(load: &Load<'_>, cluster: &mut Cluster) -> Result<(), Problem> {
    if !cluster.damage.is_empty() {
        settle(load, cluster).await?;
        damage::forget_healed(cluster);
    }
    Ok(())
}

async fn settle(load: &Load<'_>, cluster: &mut Cluster) -> Result<(), Problem> {
    repair::recover(load, cluster).await?;
    damage::recover(load, cluster).await?;
    cluster.settle().await?;
    Ok(cluster.on_ready()?)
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

    /// Returns the steps of many rounds on five nodes.
    fn steps(faults: &[Fault], tolerated: usize) -> Vec<Step> {
        let mut schedule = Schedule::new(faults, 5, tolerated, Rng::new(1));
        (0..100).flat_map(|_| schedule.round()).collect()
    }

    #[test]
    fn a_seed_determines_a_round_with_each_fault_once_and_some_pairs() {
        let faults = [Fault::Kill, Fault::Pause, Fault::Partition];
        let of = |seed| Schedule::new(&faults, 5, 5, Rng::new(seed)).round();
        assert_eq!(of(1), of(1));
        assert_ne!(of(1), of(2));
        for steps in (0..50).map(of) {
            let alone =
                |fault| steps.iter().filter(|step| step.fault == fault && step.second.is_none()).count();
            assert_eq!(faults.map(alone), [1; 3]);
            assert_eq!(steps.len(), faults.len() + PAIRS);
            assert!(steps.iter().all(|step| (1..=2).contains(&step.victim_count)), "a minority: {steps:?}");
        }
    }

    #[test]
    fn pairs_hit_no_more_nodes_than_the_system_tolerates() {
        let most = |tolerated| {
            let steps = steps(&[Fault::Partition, Fault::Kill, Fault::KillAll], tolerated);
            let count = |step: &Step| Some(step.victim_count.max(step.second.as_ref()?.step.victim_count));
            steps.iter().filter_map(count).max()
        };
        assert_eq!([0, 1, 4, 5].map(most), [None, Some(1), Some(2), Some(5)]);
    }

    #[test]
    fn all_damage_of_a_run_hits_the_same_minority() {
        let steps = steps(&[Fault::BitFlip, Fault::Truncate], 5);
        let victims = std::collections::BTreeSet::from_iter(steps.iter().flat_map(Step::victims));
        assert_eq!(victims.len(), 2);
    }
}
