//! One injection of a fault, from its beginning until it is healed.

use super::clock::{self, Clock};
use super::cluster::{CALL_TIMEOUT, Cluster, Problem};
use super::disk::Loss;
use super::load::{Effect, Load};
use super::network::{Condition, Link, Party};
use super::targets::Fault;
use super::wait::eventually;
use std::time::Duration;
use synod_launcher::Signal;
use synod_protocols::rng::Rng;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until};

/// Time up to which a fault of the leader waits for another one. It is twice Sentinel's default timeout.
pub const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which a fault goes on after a failover, so that clients meet both leaders.
const OVERLAP: Duration = Duration::from_secs(1);
/// Minimum time between a kill and the restart, because the children of a node need a moment to end.
const DOWNTIME_MIN: Duration = Duration::from_millis(500);
/// Sizes of the jumps of a clock, in seconds.
const JUMPS_S: [i64; 4] = [10, 100, 3_600, 86_400];

/// A planned injection.
#[derive(Debug, PartialEq)]
pub struct Step {
    pub fault: Fault,
    /// All nodes, beginning with the victims. The last one is the bridge of [`Fault::Bridge`].
    pub order: Vec<usize>,
    pub victim_count: usize,
    /// True if the first victim is the leader.
    pub is_aimed: bool,
    /// Seed of the duration and other details.
    pub seed: u64,
}

impl Step {
    pub fn victims(&self) -> &[usize] {
        &self.order[..self.victim_count]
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
    let mut injection = Injection { load, cluster, step, rng: Rng::new(step.seed) };
    match step.fault {
        Fault::Kill | Fault::KillAll | Fault::PowerLoss | Fault::PowerLossAll => injection.crash().await,
        Fault::Pause => Ok(injection.pause().await),
        Fault::Partition | Fault::OneWay | Fault::Bridge | Fault::Delay => injection.impair_links().await,
        Fault::Clock => injection.shift_clock().await,
        fault => {
            let band = injection.begin("");
            let effect =
                load.plan.target.inject(injection.cluster, fault, step.order[0], injection.rng).await?;
            Ok(load.end_fault(band, effect))
        }
    }
}

struct Injection<'a> {
    load: &'a Load<'a>,
    cluster: &'a mut Cluster,
    step: &'a Step,
    rng: Rng,
}

impl Injection<'_> {
    async fn crash(&mut self) -> Result<Effect, Problem> {
        let victims = self.step.victims();
        let band = self.begin("");
        self.cluster.kill_together(victims);

        let mut effect = Effect::Applied;
        if self.step.fault.is_power_loss() {
            effect = self.discard_unsynced(band).await?;
        }
        let downtime = self.load.plan.fault_duration.unwrap_or(self.millis(500, 2_000));
        tokio::join!(sleep(DOWNTIME_MIN), self.hold(band, downtime));

        for node in victims.iter().map(|node| &self.cluster.nodes[*node]) {
            if !eventually(CALL_TIMEOUT, async || TcpStream::connect(node.client).await.is_err()).await {
                // A second server could not listen, and would look like a crash.
                return Err(Problem::Inconclusive(format!(
                    "{} still accepts connections, so the fault had no effect. Run the server in the \
                     foreground, and not through a daemon",
                    node.name
                )));
            }
        }
        victims.iter().try_for_each(|node| self.cluster.start(*node))?;
        Ok(self.load.end_fault(band, effect))
    }

    async fn discard_unsynced(&mut self, band: usize) -> Result<Effect, Problem> {
        let mut has_written = false;
        let mut files = Vec::new();
        for &node in self.step.victims() {
            match self.cluster.lose_power(node).await? {
                Loss::Discarded(own) => {
                    let name = &self.cluster.nodes[node].name;
                    files.extend(own.iter().map(|file| format!("{name}/{}", file.display())));
                    has_written = true;
                }
                Loss::Idle => {}
                Loss::Skipped(error) => {
                    self.load.band(band).detail = error.to_string();
                    return Ok(Effect::Skipped);
                }
            }
        }

        self.load.band(band).detail = match &files[..] {
            [] if !has_written => "nothing was written to the data directory. Keep the data there".into(),
            [] => "nothing was unsynced".into(),
            [file] => format!("{file} lost unsynced writes"),
            [.., file] => format!("{} files lost unsynced writes, such as {file}", files.len()),
        };
        Ok(if has_written { Effect::Applied } else { Effect::Missed })
    }

    async fn pause(&mut self) -> Effect {
        let duration = self.duration();
        let band = self.begin("");
        self.cluster.signal(self.step.order[0], Signal::STOP);
        self.hold(band, duration).await;
        self.cluster.signal(self.step.order[0], Signal::CONT);
        self.load.end_fault(band, Effect::Applied)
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
        self.hold(band, duration).await;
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
        self.hold(band, duration).await;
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
        band
    }

    /// Waits for the duration, and for another leader if the fault has disabled the present one. The end of
    /// the load cuts both short.
    async fn hold(&self, band: usize, duration: Duration) {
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
    }

    /// The default is longer than usual election timeouts, and than the leases of the workload `lease`.
    fn duration(&mut self) -> Duration {
        self.load.plan.fault_duration.unwrap_or(self.millis(2_200, 3_200))
    }

    fn millis(&mut self, low: u64, high: u64) -> Duration {
        Duration::from_millis(self.rng.between(low, high))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_partition_cuts_its_own_links() {
        let step = |fault| Step { fault, order: vec![2, 0, 1], victim_count: 1, is_aimed: false, seed: 0 };
        let link = |from, to| Link { from: Party::Node(from), to: Party::Node(to) };
        assert_eq!(step(Fault::Partition).links(true), [link(0, 2), link(2, 0), link(1, 2), link(2, 1)]);
        assert_eq!(step(Fault::OneWay).links(true), [link(0, 2), link(1, 2)]);
        assert_eq!(step(Fault::OneWay).links(false), [link(2, 0), link(2, 1)]);
        assert_eq!(step(Fault::Bridge).links(true), [link(0, 2), link(2, 0)]);
    }
}
