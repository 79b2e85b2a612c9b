//! One injection of a fault, from its beginning until it is healed. A second fault may overlap it.

use super::clock::{self, Clock};
use super::cluster::{CALL_TIMEOUT, Cluster, Problem};
use super::disk::{self, Loss};
use super::load::{Effect, Load};
use super::network::{Condition, Link, Party};
use super::targets::Fault;
use super::wait::eventually;
use std::ops::RangeInclusive;
use std::time::Duration;
use synod_launcher::Signal;
use synod_protocols::rng::Rng;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Time up to which a fault of the leader waits for another one. It is twice Sentinel's default timeout.
pub const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which a fault goes on after a failover, so that clients meet both leaders.
const OVERLAP: Duration = Duration::from_secs(1);
/// Minimum time between a kill and the restart, because the children of a node need a moment to end.
const DOWNTIME_MIN: Duration = Duration::from_millis(500);
/// Time after which a killed node counts as unreachable, as it is behind a partition.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time between the end of a fault and a second one that follows it, in milliseconds.
const GAP_MS_MAX: u64 = 300;
/// Duration of a fault without `--fault-duration`, in milliseconds. It is longer than usual election
/// timeouts, and than the leases of the workload `lease`.
pub const DURATION_MS: RangeInclusive<u64> = 2_200..=3_200;
/// Sizes of the jumps of a clock, in seconds.
const JUMPS_S: [i64; 4] = [10, 100, 3_600, 86_400];
const NO_DATA: &str = "nothing was written to the data directory. Keep the data there";

/// A planned injection.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    pub fault: Fault,
    /// All nodes, beginning with the victims. The last one is the bridge of [`Fault::Bridge`].
    pub order: Vec<usize>,
    pub victim_count: usize,
    /// True if the first victim is the leader.
    pub is_aimed: bool,
    /// Seed of the duration and other details.
    pub seed: u64,
    /// Chance that a power loss keeps an unsynced sector, length or name.
    pub kept_percent: u64,
    pub second: Option<Box<Second>>,
}

/// A fault that hits before the system has recovered from the first one.
#[derive(Clone, Debug, PartialEq)]
pub struct Second {
    pub step: Step,
    /// True if it hits while the first fault lasts, and false if just after its end.
    pub is_during: bool,
    /// True if it prefers the node that leads at that moment.
    pub prefers_leader: bool,
}

impl Step {
    pub fn victims(&self) -> &[usize] {
        &self.order[..self.victim_count]
    }

    /// Returns this step for a cluster whose `abandoned` nodes stay out of service. They cannot be hit, and
    /// they count as victims of every fault. `None` if no other node may be hit.
    pub fn without(&self, abandoned: &[usize], tolerated: usize) -> Option<Step> {
        if abandoned.is_empty() {
            return Some(self.clone());
        }
        // Damage must stay within the nodes that were chosen for it.
        if self.fault.is_damage() && abandoned.contains(&self.order[0]) {
            return None;
        }

        let mut step = self.clone();
        step.order.retain(|node| !abandoned.contains(node));
        let allowed =
            if self.fault.hits_all() { usize::MAX } else { tolerated.saturating_sub(abandoned.len()) };
        step.victim_count = self.victim_count.min(allowed).min(step.order.len());
        step.second = self.second.as_ref().and_then(|second| {
            Some(Box::new(Second { step: second.step.without(abandoned, tolerated)?, ..**second }))
        });
        (step.victim_count > 0).then_some(step)
    }

    /// Returns the second fault, with victims that keep the number of faulty nodes within `tolerated`.
    fn resolve_second(&self, leader: Option<usize>, tolerated: usize) -> Option<Second> {
        let mut second = *self.second.clone()?;
        if second.prefers_leader {
            second.step.order.sort_by_key(|node| Some(*node) != leader);
        }
        if self.victim_count >= tolerated {
            second.step.order.sort_by_key(|node| !self.victims().contains(node));
        }
        // A node that is stopped already cannot be stopped again.
        let is_shared = second.step.victims().iter().any(|node| self.victims().contains(node));
        second.is_during &= !(is_shared && self.fault.stops_nodes());
        Some(second)
    }

    /// Returns the links that a fault of the network affects. A one-way partition cuts those towards the
    /// victims if `is_inbound`, and otherwise those from them.
    fn links(&self, is_inbound: bool) -> Vec<Link> {
        let mut others: Vec<Party> =
            self.order[self.victim_count..].iter().copied().map(Party::Node).collect();
        if self.fault == Fault::Bridge {
            others.pop();
        } else if self.fault == Fault::Delay || others.is_empty() {
            others.push(Party::Unidentified);
        }

        let is_symmetric = self.fault != Fault::OneWay;
        let mut links = Vec::new();
        for victim in self.victims().iter().copied().map(Party::Node) {
            for &other in &others {
                links.extend((is_symmetric || is_inbound).then_some(Link { from: other, to: victim }));
                links.extend((is_symmetric || !is_inbound).then_some(Link { from: victim, to: other }));
            }
        }
        links
    }
}

/// Injects a fault, records it, and heals it.
///
/// # Errors
/// The fault cannot be injected faithfully, or the system has mishandled it.
pub async fn inject(load: &Load<'_>, cluster: &mut Cluster, step: &Step) -> Result<Effect, Problem> {
    let mut injection = Injection::new(load, cluster, step, None);
    let effect = injection.apply().await?;
    if let Some(second) = injection.second()
        && load.stop.sleep(injection.millis(0, GAP_MS_MAX)).await
    {
        injection.apply_second(&second.step, "just after").await?;
    }
    // A skipped power loss needs a retry, whichever of the two it is.
    Ok(if injection.second_effect == Some(Effect::Skipped) { Effect::Skipped } else { effect })
}

struct Injection<'a> {
    load: &'a Load<'a>,
    cluster: &'a mut Cluster,
    step: &'a Step,
    rng: Rng,
    /// Value of [`Band::overlap`](super::load::Band::overlap).
    overlap: Option<String>,
    /// `None` until the step's second fault was injected.
    second_effect: Option<Effect>,
}

impl<'a> Injection<'a> {
    fn new(load: &'a Load<'a>, cluster: &'a mut Cluster, step: &'a Step, overlap: Option<String>) -> Self {
        Injection { load, cluster, step, rng: Rng::new(step.seed), overlap, second_effect: None }
    }

    async fn apply(&mut self) -> Result<Effect, Problem> {
        match self.step.fault {
            Fault::Kill | Fault::KillAll | Fault::PowerLoss | Fault::PowerLossAll => self.crash().await,
            Fault::Pause => self.pause().await,
            Fault::Partition | Fault::OneWay | Fault::Bridge | Fault::Delay => self.impair_links().await,
            Fault::Clock => self.shift_clock().await,
            Fault::BitFlip | Fault::Truncate => self.damage().await,
            fault => {
                let band = self.begin("");
                let injected =
                    self.load.plan.target.inject(self.cluster, fault, self.step.order[0], self.rng.clone());
                Ok(self.load.end_fault(band, injected.await?))
            }
        }
    }

    /// Returns the step's second fault, unless it was injected already.
    fn second(&self) -> Option<Second> {
        let tolerated = self.load.plan.target.tolerates().saturating_sub(self.cluster.abandoned().len());
        let second = self.step.resolve_second(self.load.claims().newest(), tolerated);
        second.filter(|_| self.second_effect.is_none())
    }

    async fn apply_second(&mut self, step: &Step, when: &str) -> Result<(), Problem> {
        // A kill would hide that a node has crashed by itself.
        self.cluster.check_alive()?;
        let overlap = format!("{when} {} {}", self.step.fault, self.cluster.names(self.step.victims()));
        let mut second = Injection::new(self.load, self.cluster, step, Some(overlap));
        self.second_effect = Some(Box::pin(second.apply()).await?);
        Ok(())
    }

    async fn crash(&mut self) -> Result<Effect, Problem> {
        let victims = self.step.victims();
        let band = self.begin("");
        self.cluster.kill_together(victims);

        let mut effect = Effect::Applied;
        if self.step.fault.is_power_loss() {
            effect = self.discard_unsynced(band).await?;
        }
        self.restart(band).await?;
        Ok(self.load.end_fault(band, effect))
    }

    async fn damage(&mut self) -> Result<Effect, Problem> {
        let node = self.step.order[0];
        let band = self.begin("");
        self.cluster.kill(node);
        // The files must not change any more.
        sleep(DOWNTIME_MIN).await;
        let files = self.cluster.add_damage(node, self.step.fault, band, &mut self.rng)?;
        let effect = if files.is_empty() { Effect::Missed } else { Effect::Applied };
        self.record_files(band, files, NO_DATA);
        self.restart(band).await?;
        Ok(self.load.end_fault(band, effect))
    }

    /// Starts the killed victims again after their downtime.
    async fn restart(&mut self, band: usize) -> Result<(), Problem> {
        let victims = self.step.victims();
        let earliest = Instant::now() + DOWNTIME_MIN;
        let downtime = self.load.plan.fault_duration.unwrap_or(self.millis(500, 2_000));
        self.hold(band, downtime).await?;
        sleep_until(earliest).await;

        for node in victims.iter().map(|node| &self.cluster.nodes[*node]) {
            let is_gone = async || {
                !matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(node.client)).await, Ok(Ok(_)))
            };
            if !eventually(CALL_TIMEOUT, is_gone).await {
                // A second server could not listen, and would look like a crash.
                return Err(Problem::Inconclusive(format!(
                    "{} still accepts connections, so the fault had no effect. Run the server in the \
                     foreground, and not through a daemon",
                    node.name
                )));
            }
        }
        self.cluster.restart(victims).await
    }

    async fn discard_unsynced(&mut self, band: usize) -> Result<Effect, Problem> {
        let mut has_written = false;
        let mut files = Vec::new();
        for &node in self.step.victims() {
            match self.cluster.lose_power(node, self.step.kept_percent, Rng::new(self.rng.next())).await? {
                Loss::Discarded { lost, has_written: own } => {
                    let name = &self.cluster.nodes[node].name;
                    files.extend(lost.iter().map(|lost| disk::describe(name, lost)));
                    has_written |= own;
                }
                Loss::Skipped(error) => {
                    self.load.band(band).detail = error.to_string();
                    self.load.band(band).files = files;
                    return Ok(Effect::Skipped);
                }
            }
        }

        self.record_files(band, files, if has_written { "nothing unsynced was lost" } else { NO_DATA });
        Ok(if has_written { Effect::Applied } else { Effect::Missed })
    }

    fn record_files(&self, band: usize, files: Vec<String>, if_none: &str) {
        let mut band = self.load.band(band);
        band.detail = match &files[..] {
            [] => if_none.to_owned(),
            [file] => file.clone(),
            [file, ..] => format!("{file}, and {} more", files.len() - 1),
        };
        band.files = files;
    }

    async fn pause(&mut self) -> Result<Effect, Problem> {
        let duration = self.duration();
        let band = self.begin("");
        self.cluster.signal(self.step.order[0], Signal::STOP);
        self.hold(band, duration).await?;
        self.cluster.signal(self.step.order[0], Signal::CONT);
        Ok(self.load.end_fault(band, Effect::Applied))
    }

    async fn impair_links(&mut self) -> Result<Effect, Problem> {
        let Step { fault, order, .. } = self.step;
        let duration = self.duration();
        let delay = self.millis(20, 200);
        let is_inbound = self.rng.chance(1, 2);
        let detail = match fault {
            Fault::Delay => format!("{delay:?} in each direction"),
            Fault::Bridge => format!("{} reaches both sides", self.cluster.names(&order[order.len() - 1..])),
            Fault::OneWay if is_inbound => "incoming traffic is blocked".into(),
            Fault::OneWay => "outgoing traffic is blocked".into(),
            _ => String::new(),
        };

        // Changing the rules takes a moment, so the band covers only the time in which they certainly apply.
        let condition = Condition {
            links: self.step.links(is_inbound),
            delay: (*fault == Fault::Delay).then_some(delay),
        };
        self.cluster.network.impair(condition).await?;
        let band = self.begin(&detail);
        self.hold(band, duration).await?;
        self.load.end_fault(band, Effect::Applied);

        if !self.cluster.network.heal().await? {
            self.load.band(band).effect = Effect::Missed;
        }
        self.load.mark_healed();
        Ok(self.load.band(band).effect)
    }

    async fn shift_clock(&mut self) -> Result<Effect, Problem> {
        let node = self.step.order[0];
        let duration = self.duration().max(clock::CACHE_TIME + OVERLAP);
        let sign = if self.rng.chance(1, 2) { 1 } else { -1 };
        let offset_s = sign * JUMPS_S[self.rng.below(JUMPS_S.len() as u64) as usize];
        let processes = self.cluster.process_ids(node);

        let clock = Clock::of(&self.cluster.nodes[node].data);
        clock.set(offset_s)?;
        let was_read = clock.watch()?;
        let band = self.begin(&format!("{offset_s:+} s"));
        self.hold(band, duration).await?;
        let effect = if was_read() { Effect::Applied } else { Effect::Missed };
        clock.set(0)?;
        sleep(clock::CACHE_TIME).await;

        // By now, these processes have had the time to load their libraries.
        if let Some(binary) = processes.into_iter().find_map(clock::immune_binary) {
            self.load.end_fault(band, Effect::Missed);
            return Err(Problem::Inconclusive(format!(
                "libfaketime has no effect on {}, which is static, written in Go, or started without \
                 LD_PRELOAD. Remove the fault clock",
                binary.display()
            )));
        }
        Ok(self.load.end_fault(band, effect))
    }

    fn begin(&self, detail: &str) -> usize {
        let band =
            self.load.begin_fault(&self.step.fault.to_string(), &self.cluster.names(self.step.victims()));
        self.load.band(band).detail = detail.to_owned();
        self.load.band(band).overlap = self.overlap.clone();
        band
    }

    /// Waits for the duration, and for another leader if the fault has disabled the present one. The end of
    /// the load cuts both short. A second fault comes at a random moment, and adds its own duration.
    async fn hold(&mut self, band: usize, mut duration: Duration) -> Result<(), Problem> {
        if self.step.second.as_ref().is_some_and(|second| second.is_during) {
            let before = self.millis(0, duration.as_millis() as u64);
            duration -= before;
            if self.load.stop.sleep(before).await
                && let Some(second) = self.second().filter(|second| second.is_during)
            {
                self.apply_second(&second.step, "during").await?;
            }
        }

        let until = Instant::now() + duration;
        if self.step.is_aimed && self.step.fault.forces_failover() {
            let has_changed =
                async || self.load.claims().newest().is_some_and(|node| node != self.step.order[0]);
            let has_changed =
                self.load.stop.unless(eventually(FAILOVER_TIMEOUT.max(duration), has_changed)).await;
            self.load.band(band).has_failed_over = Some(has_changed == Some(true));
            self.load.stop.sleep(OVERLAP).await;
        }
        self.load.stop.unless(sleep_until(until)).await;
        Ok(())
    }

    fn duration(&mut self) -> Duration {
        self.load.plan.fault_duration.unwrap_or(self.millis(*DURATION_MS.start(), *DURATION_MS.end()))
    }

    fn millis(&mut self, low: u64, high: u64) -> Duration {
        Duration::from_millis(self.rng.between(low, high))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(fault: Fault, order: [usize; 3]) -> Step {
        Step {
            fault,
            order: order.into(),
            victim_count: 1,
            is_aimed: false,
            seed: 0,
            kept_percent: 0,
            second: None,
        }
    }

    /// Returns a fault of node 2, during which the leader is to be killed.
    fn pair(first: Fault) -> Step {
        let second = Second { step: step(Fault::Kill, [0, 1, 2]), is_during: true, prefers_leader: true };
        Step { second: Some(Box::new(second)), ..step(first, [2, 0, 1]) }
    }

    #[test]
    fn a_second_fault_hits_another_node_only_if_the_system_tolerates_that() {
        let victim = |tolerated| {
            pair(Fault::Partition).resolve_second(Some(1), tolerated).expect("a pair").step.order[0]
        };
        assert_eq!([1, 2].map(victim), [2, 1]);
    }

    #[test]
    fn an_abandoned_node_is_never_hit_and_counts_as_a_victim() {
        let victims = |step: Step, tolerated| Some(step.without(&[2], tolerated)?.victims().to_vec());
        assert_eq!(victims(step(Fault::Kill, [2, 0, 1]), 2), Some(vec![0]));
        assert_eq!(victims(step(Fault::Kill, [0, 1, 2]), 1), None);
        assert_eq!(victims(step(Fault::BitFlip, [2, 0, 1]), 3), None);
        assert_eq!(victims(Step { victim_count: 3, ..step(Fault::KillAll, [2, 0, 1]) }, 1), Some(vec![0, 1]));
    }

    #[test]
    fn a_second_fault_of_a_stopped_node_waits_until_it_runs_again() {
        let is_during =
            |first, leader| pair(first).resolve_second(Some(leader), 3).expect("a pair").is_during;
        assert!(is_during(Fault::Partition, 2) && is_during(Fault::Pause, 1));
        assert!(!is_during(Fault::Pause, 2));
    }

    #[test]
    fn each_kind_of_partition_cuts_its_own_links() {
        let step = |fault| step(fault, [2, 0, 1]);
        let link = |from, to| Link { from: Party::Node(from), to: Party::Node(to) };
        assert_eq!(step(Fault::Partition).links(true), [link(0, 2), link(2, 0), link(1, 2), link(2, 1)]);
        assert_eq!(step(Fault::OneWay).links(true), [link(0, 2), link(1, 2)]);
        assert_eq!(step(Fault::OneWay).links(false), [link(2, 0), link(2, 1)]);
        assert_eq!(step(Fault::Bridge).links(true), [link(0, 2), link(2, 0)]);
    }
}
