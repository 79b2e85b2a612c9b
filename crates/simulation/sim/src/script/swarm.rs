//! Generates random scripts by swarm testing (Groce et al., "Swarm testing", ISSTA'12).
//!
//! Each seed enables a random subset of faults with random rates. Some runs therefore have many faults of one
//! kind and none of the kinds that would hide their effects. All faults end before the run does, and then the
//! script expects progress.
//!
//! Every script stays within what a protocol must tolerate that survives the loss of a minority. Disks are
//! lost or corrupted only on a minority of members, and no disk lies about a sync.

mod fault;
mod service;
mod stale_replies;
mod state_faults;
mod stories;

use crate::script::dice::{Purpose, dice};
use crate::script::units::{Factor, Share, Span};
use crate::script::{
    Action, ClockFault, Delay, DiskAction, Limits, Member, Mix, NetworkChange, OneWay, OperatorChange,
    Progress, Script, Target, Timed, Topology, Transport, Workload,
};
pub use fault::{Expected, Fault, Faults};
pub use service::{Drawn, service_swarm};
use synod_protocols::Rng;

/// Settings that all scripts of a swarm share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Swarm {
    /// Name of the protocol.
    pub protocol: String,
    /// Number of initial members, from 1 to [`crate::script::NODES_MAX`].
    pub nodes: u8,
    /// Length of each run, which ends earlier if the cluster has recovered from its faults. Runs shorter than
    /// two seconds leave no time for useful faults.
    pub until: Span,
    /// The only kind of fault, for all scripts. If `None`, each script draws its own kinds, and a quarter of
    /// the scripts repeat one scenario.
    pub only: Option<Fault>,
}

impl Default for Swarm {
    fn default() -> Self {
        Swarm { protocol: "raft".into(), nodes: 5, until: Span::secs(10), only: None }
    }
}

/// Election timeouts within which a write must succeed after all faults have ended.
const PROGRESS_ELECTIONS: u32 = 20;
/// Election timeouts that are reserved for the recovery, between the end of the faults and [`Swarm::until`].
const SETTLE_ELECTIONS: u64 = 25;
/// Election timeouts for which the load continues after the faults, even if the cluster recovers sooner.
const CALM_ELECTIONS: u64 = 4;
/// Election timeouts for which the future hub is isolated before a constrained partition, so that its log
/// falls behind.
const BEHIND_ELECTIONS: u64 = 4;

/// Time after the end of the load within which all work must finish. It exceeds the longest timeout of the
/// service.
const SETTLE: Span = Span::secs(180);
/// The same if entries are sent one by one, so that the load leaves a long backlog.
const SETTLE_SLOWLY: Span = Span::secs(1_800);

/// Generates a script that tests a protocol: one group, etcd's clients, and faults that need no service. See
/// [`service_swarm`] for scripts that test the whole service.
pub fn swarm(seed: u64, swarm: &Swarm) -> Script {
    protocol_swarm(seed, swarm).script
}

fn protocol_swarm(seed: u64, swarm: &Swarm) -> Drawn {
    let (script, rng, only) = settings(seed, swarm);
    let mut faults = Draft::new(rng, &script, faults_end(&script), only.as_slice());
    faults.draw_only(only);
    faults.complete(script, only)
}

/// Draws everything but the faults. Also returns the generator for those, and their only kind, if any.
fn settings(seed: u64, swarm: &Swarm) -> (Script, Rng, Option<Fault>) {
    let mut rng = dice(seed, Purpose::Swarm, 0, 0, 0);
    // Short runs need short timeouts; otherwise no time is left to observe progress after the faults.
    let drawn = [50, 100, 100, 150, 200, 300][rng.below(6) as usize];
    let election = Span::millis(drawn.min(swarm.until.0 / 30_000_000).max(50));
    let drawn = rng.chance(1, 4).then(|| Fault::STORIES[rng.below(Fault::STORIES.len() as u64) as usize]);
    let only = swarm.only.or(drawn);
    let datagrams =
        rng.chance(1, 3) || matches!(swarm.only, Some(Fault::Duplicate | Fault::Reorder | Fault::Late));
    let transport = if datagrams { Transport::Datagrams } else { Transport::Streams };
    let mut script = Script {
        protocol: swarm.protocol.clone(),
        nodes: swarm.nodes,
        seed,
        until: swarm.until,
        transport,
        latency: latency(&mut rng, election),
        detect: Delay::Uniform(Span(election.0 / 10), Span(election.0 * rng.between(1, 3))),
        disk: disk(&mut rng, election),
        election,
        heartbeat: Span(election.0 / rng.between(3, 6)),
        limits: limits(&mut rng, only),
        segment: [4 << 10, 16 << 10, 64 << 10, 256 << 10][rng.below(4) as usize],
        clients: Some(workload(&mut rng, election)),
        ..Script::default()
    };
    // The state grows with a run. In a long one, so many parts would take longer than progress may.
    if script.segment == 4 << 10 && swarm.until <= Span::secs(10) {
        script.limits.part_bytes = 2 << 10;
    }
    if only == Some(Fault::StaleReplies) {
        stale_replies::configure(&mut script, &mut rng);
    }
    if let Some(fault) = only.filter(|fault| fault.has_leases()) {
        set_leases(&mut script, &mut rng, fault);
    }
    // Scenarios depend on exact timing, and faults beyond the budget should break the simplest clients.
    if only.is_none_or(|fault| !fault.is_story() && fault.expected() == Expected::Kept) {
        let mut rng = dice(seed, Purpose::Swarm, 2, 0, 0);
        script.mvcc = [0, 1, 2, 3][rng.below(4) as usize];
        script.drills = rng.chance(1, 2).then(|| Span(swarm.until.0 / rng.between(6, 24)).max(election));
    }
    if only.is_none() {
        add_service_clients(&mut script);
    }
    if let Some(fault @ (Fault::DamagedState | Fault::DivergedState)) = only {
        add_service_clients(&mut script);
        state_faults::configure(&mut script, fault);
    }
    (script, rng, only)
}

/// Returns the time at which the faults of a script end.
fn faults_end(script: &Script) -> u64 {
    script.until.0.saturating_sub(SETTLE_ELECTIONS * script.election.0).max(script.until.0 / 4)
}

/// Generates faults of these kinds for a world of bare processes. They all begin before `end`, when the world
/// must end them.
/// Only the disk of `victim` loses synced data.
pub(crate) fn faults(script: &Script, kinds: &[Fault], victim: Member, end: Span) -> Vec<Timed> {
    let mut faults = Draft::new(dice(script.seed, Purpose::Swarm, 1, 0, 0), script, end.0, &[]);
    (faults.kinds, faults.victims) = (kinds.to_vec(), vec![victim]);
    if !kinds.is_empty() {
        faults.draw();
    }
    let wiped = |timed: &&Timed| matches!(timed.action, Action::Disk(_, DiskAction::Wipe));
    let wipes: Vec<Span> = faults.actions.iter().filter(wiped).map(|timed| timed.at).collect();
    wipes.into_iter().for_each(|at| faults.push(at.0 + script.election.0, Action::Restart(Target::All)));
    let mut actions = faults.actions;
    Timed::sort(&mut actions);
    actions
}

/// Draws the protocol's limits. They are mostly the defaults, but sometimes so low that entries are sent one
/// by one or must be read from disk.
fn limits(rng: &mut Rng, only: Option<Fault>) -> Limits {
    let mut limits = Limits::default();
    if only == Some(Fault::Figure8) || rng.chance(1, 5) {
        (limits.message_bytes, limits.window) = (1, 1);
    } else if rng.chance(1, 3) {
        limits.message_bytes = [1, 60, 300][rng.below(3) as usize];
    }
    if rng.chance(1, 3) {
        limits.window = rng.between(1, 4) as u32;
    }
    if rng.chance(1, 3) {
        limits.tail_bytes = rng.below(2000) as u32;
    }
    limits
}

/// Draws the latency of messages. It is mostly short compared with the election timeout, so that leaders are
/// not replaced all the time.
fn latency(rng: &mut Rng, election: Span) -> Delay {
    let low = election.0 / rng.between(100, 1000);
    match rng.below(4) {
        0 => Delay::Fixed(Span(low)),
        1 => Delay::LogNormal {
            median: Span(election.0 / 50),
            factor: Factor(rng.between(1_500_000, 2_500_000)),
        },
        _ => Delay::Uniform(Span(low), Span(low + election.0 / rng.between(10, 60))),
    }
}

fn disk(rng: &mut Rng, election: Span) -> Delay {
    let low = election.0 / rng.between(100, 2000);
    match rng.below(4) {
        0 => Delay::Fixed(Span(low)),
        1 => Delay::LogNormal {
            median: Span(election.0 / 40),
            factor: Factor(rng.between(1_500_000, 2_500_000)),
        },
        2 => Delay::Uniform(Span(low), Span(low + election.0 / rng.between(2, 5))),
        _ => Delay::Uniform(Span(low), Span(low + election.0 / rng.between(5, 60))),
    }
}

fn workload(rng: &mut Rng, election: Span) -> Workload {
    let mix = Mix {
        put: rng.between(1, 6) as u32,
        get: rng.below(6) as u32,
        cas: rng.below(3) as u32,
        delete: rng.below(2) as u32,
    };
    let clients = rng.between(1, 6) as u16;
    Workload { clients, every: Span(election.0 / rng.between(2, 20)), keys: rng.between(1, 4) as u32, mix }
}

/// Adds clients of watches, locks, elections, long reads and users to half of the scripts.
fn add_service_clients(script: &mut Script) {
    let mut rng = dice(script.seed, Purpose::Swarm, 3, 0, 0);
    if rng.chance(1, 2) {
        (script.watchers, script.readers) = (rng.below(3) as u16, rng.below(3) as u16);
        (script.leases, script.users) = (3 * rng.below(3) as u16, rng.below(3) as u16);
        script.auto_compaction = rng.chance(1, 2).then(|| Span(script.election.0 * rng.between(1, 6)));
    }
}

/// Enables lease reads and makes sure that the workload has reads.
fn set_leases(script: &mut Script, rng: &mut Rng, fault: Fault) {
    let drift = if fault == Fault::LeaseBroken { 1_000 } else { rng.between(20_000, 400_000) };
    script.lease = Some(Share(drift as u32));
    if let Some(workload) = &mut script.clients {
        workload.mix.get = workload.mix.get.max(4);
    }
}

/// Builds the faults of one script.
struct Draft {
    rng: Rng,
    nodes: u8,
    /// Initial size of the first group, which serves the requests of a script.
    first_group_size: u8,
    election: u64,
    datagrams: bool,
    fair: Delay,
    begin: u64,
    end: u64,
    kinds: Vec<Fault>,
    /// Kinds that have added an action.
    used: Vec<Fault>,
    /// The group whose members change or lose data, and its initial size.
    group: u8,
    group_size: u8,
    /// Members whose disks may be lost or corrupted; never a majority.
    victims: Vec<Member>,
    /// Maximum difference between clock rates in millionths, if leases limit it.
    drift: Option<u64>,
    /// Members after all planned membership changes, and the highest member number used.
    roster: Vec<Member>,
    named: u8,
    actions: Vec<Timed>,
}

impl Draft {
    /// `planned` are the kinds of faults that the caller has chosen, if any.
    fn new(mut rng: Rng, script: &Script, end: u64, planned: &[Fault]) -> Draft {
        let mut any = || Fault::DRAWN[rng.below(Fault::DRAWN.len() as u64) as usize];
        // A third of the seeds use only one or two kinds of faults.
        let mut kinds = vec![any(), any()];
        if rng.chance(2, 3) {
            let share = rng.between(1, 4);
            kinds.extend(Fault::DRAWN.into_iter().filter(|_| rng.chance(1, share)));
        }
        let group = dice(script.seed, Purpose::Swarm, 5, 0, 0).below(script.logs().into()) as u8;
        let roster: Vec<Member> = script.founders(group).map(|index| Member(index + 1)).collect();
        let group_size = roster.len() as u8;
        let mut victims = roster.clone();
        let count = rng.below(u64::from(group_size.div_ceil(2))) as usize;
        let least = usize::from(planned.iter().any(|kind| kind.needs_victim()) && script.nodes > 2);
        while victims.len() > count.max(least) {
            let at = rng.below(victims.len() as u64) as usize;
            victims.remove(at);
        }
        Draft {
            rng,
            nodes: script.initial_size(),
            first_group_size: script.nodes,
            election: script.election.0,
            datagrams: script.transport == Transport::Datagrams,
            fair: script.latency,
            begin: 2 * script.election.0,
            end,
            kinds,
            used: Vec::new(),
            group,
            group_size,
            victims,
            drift: script.lease.map(|drift| drift.0.into()),
            roster,
            named: script.initial_size(),
            actions: Vec::new(),
        }
    }

    /// Adds faults of one kind and those that it needs, or else of the kinds that were chosen before.
    fn draw_only(&mut self, only: Option<Fault>) {
        match only {
            Some(fault) if fault.is_story() => self.repeat(fault),
            Some(fault) => {
                self.kinds = fault.company();
                self.draw();
            }
            None => self.draw(),
        }
        self.used.extend(only);
    }

    /// Puts the faults into a script, with their end and the requirements after it.
    fn complete(mut self, mut script: Script, only: Option<Fault>) -> Drawn {
        // A lasting partition is tolerated only if all members are in one group.
        let lasting = only.filter(|_| script.logs() == 1).map_or(Vec::new(), |fault| self.lasting(fault));
        script.actions = self.actions;
        script.actions.push(Timed { at: Span(self.end), action: Action::Recover });
        let heals = lasting.is_empty();
        // Faults that last to the end begin after recovery, when the cluster works again.
        script.actions.extend(lasting);
        Timed::sort(&mut script.actions);

        script.progress = Some(Progress { elections: PROGRESS_ELECTIONS });
        // If entries are sent one by one, a backlog clears only when the load has stopped.
        let is_slow = script.limits.message_bytes < 100 || script.limits.window < 3;
        let settle = if is_slow { SETTLE_SLOWLY } else { SETTLE };
        script.settle = only.is_none_or(|fault| fault.expected() == Expected::Kept).then_some(settle);
        if is_slow || script.progress_window().is_some_and(|(_, due)| due > script.until) {
            script.progress = None;
        }
        if heals && script.settle.is_some() {
            script.until = script.until.min(Span(self.end + CALM_ELECTIONS * self.election));
        }

        let faults = Fault::ALL.into_iter().filter(|fault| self.used.contains(fault));
        Drawn { faults: faults.chain(script.wall_clocks.map(|_| Fault::WallClock)).collect(), script }
    }

    /// Adds random faults until `end`.
    fn draw(&mut self) {
        let pace = self.election * [1, 2, 4, 8, 12][self.rng.below(5) as usize] / 2;
        let mut at = self.begin;
        loop {
            at += self.rng.between(pace / 4, pace * 2);
            if at >= self.end {
                return;
            }
            let kind = self.kinds[self.rng.below(self.kinds.len() as u64) as usize];
            let before = self.actions.len();
            self.add(at, kind);
            self.used.extend((self.actions.len() > before).then_some(kind));
        }
    }

    fn add(&mut self, at: u64, kind: Fault) {
        let one = Target::Node(self.member());
        let leader_or_one = if self.rng.chance(1, 2) { Target::Leader } else { one };
        match kind {
            Fault::Crash => self.crash(at, one),
            Fault::CrashLeader => {
                self.push(at, Action::Crash(Target::Leader));
                let later = at + self.span(4);
                self.push(later, Action::Restart(Target::All));
            }
            Fault::CrashTwice => {
                let soon = at + self.rng.between(self.election / 50, self.election / 2);
                self.maybe_keep_unsynced(at, one);
                self.crash(at, one);
                self.push(soon, Action::Restart(one));
                let again = soon + self.rng.between(self.election / 100, self.election / 4);
                self.crash(again, one);
            }
            Fault::PowerLoss => {
                self.push(at, Action::Crash(Target::All));
                let later = at + self.rng.between(self.election / 10, self.election);
                self.push(later, Action::Restart(Target::All));
            }
            Fault::Pause => {
                self.push(at, Action::Pause(leader_or_one));
                let later = at + self.span(5);
                self.push(later, Action::Resume(Target::All));
            }
            Fault::Cut | Fault::OneWayCut => {
                let (a, b) = self.pair();
                let one_way = if kind == Fault::Cut { OneWay::No } else { OneWay::Yes };
                self.push(at, Action::Cut(a, b, one_way));
                self.heal(at, Action::Heal(a, b, one_way));
            }
            Fault::Isolate => {
                self.push(at, Action::Isolate(leader_or_one));
                self.heal(at, Action::HealAll);
            }
            Fault::Partition => {
                let groups = self.groups();
                self.push(at, Action::Partition(groups));
                self.heal(at, Action::HealAll);
            }
            Fault::QuorumLoss | Fault::Constrained | Fault::Chained | Fault::Bridge => {
                let topology = self.topology(kind);
                self.push(at, Action::Topology(topology));
                self.heal(at, Action::HealAll);
            }
            Fault::Loss | Fault::Duplicate | Fault::Reorder | Fault::Late | Fault::Latency => {
                self.weather(at, kind);
            }
            // Only the bank world knows the targets of these crashes, and wall clocks have a setting.
            Fault::CrashCoordinator | Fault::CrashBank | Fault::WallClock => {}
            Fault::ClockRate => {
                let (slowest, fastest) =
                    self.drift.map_or((300_000, 3_000_000), |drift| (1_000_000, 1_000_000 + drift));
                let rate = Factor(self.rng.between(slowest, fastest));
                self.push(at, Action::Clock(one, ClockFault::Rate(rate)));
            }
            Fault::ClockJump => {
                let jump = Span(self.span(4));
                self.push(at, Action::Clock(one, ClockFault::Jump(jump)));
            }
            Fault::Storm => self.storm(at),
            Fault::Duel
            | Fault::Relay
            | Fault::Figure8
            | Fault::Deposed
            | Fault::StaleReplies
            | Fault::LeaseBroken => {
                self.tell(at, kind);
            }
            Fault::Churn => self.change_members(at),
            Fault::Replaced => self.replace_member(at),
            Fault::OldCopy | Fault::CutLog | Fault::Twin => self.deceive(at, kind),
            Fault::DamagedState => self.damage_state(at),
            Fault::DivergedState => self.diverge_state(at),
            Fault::LeaseDrift => {}
            Fault::Timeout => {
                let target = if self.rng.chance(1, 2) { one } else { Target::Follower };
                self.push(at, Action::Timeout(target));
            }
            Fault::MajorityDown | Fault::MajorityCutOff | Fault::UnseenCopy => {}
            Fault::MajorityLies => {
                self.push(at, Action::Disk(Target::All, DiskAction::Lie));
                self.push(at + self.election, Action::Crash(Target::All));
                self.push(at + self.election * 2, Action::Restart(Target::All));
            }
            Fault::Stall
            | Fault::Slow
            | Fault::Tear
            | Fault::LoseUnsynced
            | Fault::FailSync
            | Fault::Full
            | Fault::Rot
            | Fault::Wipe => {
                self.inject_disk_fault(at, kind, leader_or_one);
            }
        }
    }

    /// Several members campaign at once while voters crash and restart. This tests that a voter never forgets
    /// its vote.
    fn storm(&mut self, mut at: u64) {
        let pace = self.election / self.rng.between(4, 100);
        self.push(at, Action::Timeout(Target::All));
        for _ in 0..self.rng.between(2, 8) {
            at += self.rng.between(pace / 8, pace * 2);
            let one = Target::Node(self.member());
            match self.rng.below(5) {
                0 => self.push(at, Action::Timeout(Target::All)),
                1 => self.push(at, Action::Timeout(one)),
                2 => {
                    self.push(at, Action::Crash(Target::Leader));
                    self.push(at + pace, Action::Restart(Target::All));
                }
                _ => {
                    self.push(at, Action::Crash(one));
                    at += self.rng.between(1, pace);
                    self.push(at, Action::Restart(one));
                    // A restarted voter rejects candidates for a while, measured by its own clock.
                    if self.rng.chance(1, 2) {
                        self.push(at, Action::Timeout(one));
                    }
                }
            }
        }
        self.push(at + self.election, Action::Restart(Target::All));
    }

    /// Adds or removes a member, or transfers leadership.
    fn change_members(&mut self, at: u64) {
        let bootstrapped = usize::from(self.group_size);
        match self.rng.below(5) {
            0 | 1 if self.roster.len() <= bootstrapped + 1 => self.add_member(at),
            2 | 3 if self.roster.len() > 3.max(bootstrapped.saturating_sub(1)) => {
                let gone = self.rng.below(self.roster.len() as u64) as usize;
                let member = self.roster.remove(gone);
                self.push(at, Action::Operator(OperatorChange::Remove(member)));
            }
            _ => {
                let transferee = self.rng.below(2 * self.roster.len() as u64) as usize;
                let change = OperatorChange::TransferLeadership(self.roster.get(transferee).copied());
                self.push(at, Action::Operator(change));
            }
        }
    }

    fn add_member(&mut self, at: u64) {
        // Member numbers must increase with time.
        let is_add = |timed: &&Timed| matches!(timed.action, Action::Operator(OperatorChange::Add { .. }));
        let at = self.actions.iter().rev().find(is_add).map_or(at, |last| at.max(last.at.0 + 1));
        if self.named == crate::script::NODES_MAX || at >= self.end {
            return;
        }
        self.named += 1;
        let member = Member(self.named);
        self.roster.push(member);
        let learner = self.rng.chance(1, 4);
        self.push(at, Action::Operator(OperatorChange::Add { member, learner, group: self.group }));
        if learner {
            let later = at + self.span(8);
            self.push(later, Action::Operator(OperatorChange::Promote(member)));
        }
    }

    /// Deletes a member's disk, then removes the member and adds a new one. It must not return under its old
    /// number, because it no longer knows its votes and promises.
    fn replace_member(&mut self, at: u64) {
        let Some(victim) = self.victims.pop() else { return };
        self.push(at, Action::Disk(Target::Node(victim), DiskAction::Wipe));
        let later = at + self.span(4);
        if later < self.end && self.named < crate::script::NODES_MAX {
            self.push(later, Action::Operator(OperatorChange::Remove(victim)));
            self.add_member(later);
        }
    }

    /// Replaces a member's files by outdated ones, or starts a second process on a copy of them.
    /// The victim is always the same member. A second victim might be the only one that can prove that the
    /// first is outdated.
    fn deceive(&mut self, at: u64, kind: Fault) {
        let Some(victim) = self.victims.first().copied().map(Target::Node) else { return };
        let later = at + self.span(8);
        match kind {
            Fault::Twin => {
                self.push(at, Action::Twin(victim));
                self.push(later, Action::Swap(victim));
            }
            Fault::OldCopy => {
                self.push(at, Action::Disk(victim, DiskAction::Copy));
                self.push(later, Action::Disk(victim, DiskAction::Restore));
                self.push(later + self.election / 4, Action::Restart(victim));
            }
            _ => {
                // The time is random.
                let action = if at.is_multiple_of(2) { DiskAction::Cut } else { DiskAction::Truncate };
                self.push(at, Action::Disk(victim, action));
                self.push(later, Action::Restart(victim));
            }
        }
    }

    /// Commits entries on a bare majority, then stops all of it except one member, which restarts with an
    /// older copy of its files.
    fn unseen_copy(&mut self) -> Vec<Timed> {
        let cast = self.cast();
        let (majority, rest) = cast.split_at(usize::from(self.nodes / 2 + 1));
        let victim = Target::Node(majority[0]);
        let at =
            |elections: u64, action| Timed { at: Span(self.end + 1 + elections * self.election), action };
        let groups = [majority, rest].into_iter().filter(|group| !group.is_empty()).map(<[Member]>::to_vec);
        let mut actions = vec![
            at(0, Action::Partition(groups.collect())),
            at(6, Action::Disk(victim, DiskAction::Copy)),
            at(12, Action::Disk(victim, DiskAction::Restore)),
        ];
        actions.extend(majority[1..].iter().map(|member| at(12, Action::Crash(Target::Node(*member)))));
        actions.extend([at(12, Action::HealAll), at(12, Action::Restart(victim))]);
        actions
    }

    fn topology(&mut self, fault: Fault) -> Topology {
        let hub = self.member();
        match fault {
            Fault::QuorumLoss => Topology::QuorumLoss(hub),
            Fault::Constrained => Topology::Constrained(hub),
            Fault::Bridge => Topology::Bridge(hub),
            _ => Topology::Chained,
        }
    }

    fn weather(&mut self, at: u64, fault: Fault) {
        let share = Share(self.rng.between(1_000, 200_000) as u32);
        // Streams deliver messages once and in order.
        let fault = match fault {
            Fault::Duplicate | Fault::Reorder | Fault::Late if !self.datagrams => Fault::Loss,
            other => other,
        };
        let (worse, better) = match fault {
            Fault::Latency => {
                let slow = Delay::Uniform(
                    Span(self.election / 20),
                    Span(self.election * self.rng.between(1, 4) / 2),
                );
                (NetworkChange::Latency(slow), NetworkChange::Latency(self.fair))
            }
            Fault::Duplicate => (NetworkChange::Duplicate(share), NetworkChange::Duplicate(Share(0))),
            Fault::Reorder => (NetworkChange::Reorder(share), NetworkChange::Reorder(Share(0))),
            Fault::Late => (NetworkChange::Late(share), NetworkChange::Late(Share(0))),
            _ => (NetworkChange::Loss(share), NetworkChange::Loss(Share(0))),
        };
        self.push(at, Action::Network(worse));
        let later = at + self.span(10);
        self.push(later, Action::Network(better));
    }

    /// Returns the faults that last from the end of all others to the end of the run.
    fn lasting(&mut self, fault: Fault) -> Vec<Timed> {
        let begin = Span(self.end + 1);
        let at_once = |action| Timed { at: begin, action };
        let majority = self.cast().into_iter().take(usize::from(self.nodes / 2 + 1)).map(Target::Node);
        match fault {
            Fault::Constrained => {
                let hub = self.member();
                let behind = Span(begin.0 + BEHIND_ELECTIONS * self.election);
                vec![
                    at_once(Action::Isolate(Target::Node(hub))),
                    Timed { at: behind, action: Action::Topology(Topology::Constrained(hub)) },
                ]
            }
            Fault::QuorumLoss | Fault::Chained | Fault::Bridge => {
                vec![at_once(Action::Topology(self.topology(fault)))]
            }
            Fault::UnseenCopy => self.unseen_copy(),
            Fault::MajorityDown => majority.map(Action::Crash).map(at_once).collect(),
            Fault::MajorityCutOff => majority.map(Action::Isolate).map(at_once).collect(),
            _ => Vec::new(),
        }
    }

    fn inject_disk_fault(&mut self, at: u64, kind: Fault, target: Target) {
        let victim = match self.victims.len() as u64 {
            0 => None,
            n => Some(Target::Node(self.victims[self.rng.below(n) as usize])),
        };
        match kind {
            Fault::Stall => {
                let stall = Span(self.span(3));
                self.push(at, Action::Disk(target, DiskAction::Stall(stall)));
            }
            Fault::Slow => {
                let pace = self.election / 4;
                let stall = Action::Disk(target, DiskAction::Stall(Span(pace - pace / 8)));
                (0..self.rng.between(4, 32)).for_each(|stalls| self.push(at + stalls * pace, stall.clone()));
            }
            Fault::Tear | Fault::LoseUnsynced => {
                let armed = if kind == Fault::Tear { DiskAction::Tear } else { DiskAction::LoseUnsynced };
                self.push(at, Action::Disk(target, armed));
                self.crash(at, target);
            }
            Fault::FailSync => {
                self.push(at, Action::Disk(target, DiskAction::Fail));
                let later = at + self.span(6);
                self.push(later, Action::Restart(Target::All));
                if self.maybe_keep_unsynced(at, target) {
                    self.push(later + self.election, Action::Crash(target));
                    self.push(later + self.election * 2, Action::Restart(Target::All));
                }
            }
            Fault::Full => {
                self.push(at, Action::Disk(target, DiskAction::Full));
                let later = at + self.span(8);
                self.push(later, Action::Disk(Target::All, DiskAction::Clear));
            }
            Fault::Rot => {
                if let Some(victim) = victim {
                    self.push(at, Action::Disk(victim, DiskAction::Rot));
                    self.crash(at, victim);
                }
            }
            _ => {
                if let Some(victim) = victim {
                    self.push(at, Action::Disk(victim, DiskAction::Wipe));
                }
            }
        }
    }

    /// Lets the next crash kill only the process, in half of the calls. Returns true if it does.
    fn maybe_keep_unsynced(&mut self, at: u64, target: Target) -> bool {
        let keeps = Rng::new(at).chance(1, 2);
        if keeps {
            self.push(at, Action::Disk(target, DiskAction::KeepUnsynced));
        }
        keeps
    }

    fn crash(&mut self, at: u64, target: Target) {
        self.push(at, Action::Crash(target));
        let later = at + self.span(6);
        let again = if matches!(target, Target::Node(_)) { target } else { Target::All };
        self.push(later, Action::Restart(again));
    }

    fn heal(&mut self, at: u64, action: Action) {
        let later = at + self.span(12);
        self.push(later, action);
    }

    /// Returns a random time of up to this many election timeouts. Short times are as likely as long ones.
    fn span(&mut self, elections: u64) -> u64 {
        let top = self.election * elections;
        (top >> self.rng.below(6)).max(self.election / 20) - self.rng.below(self.election / 50)
    }

    fn member(&mut self) -> Member {
        Member(self.rng.between(1, self.nodes.into()) as u8)
    }

    fn pair(&mut self) -> (Member, Member) {
        let a = self.member();
        let step = self.rng.between(1, u64::from(self.nodes).max(2) - 1) as u8;
        (a, Member((a.0 - 1 + step) % self.nodes + 1))
    }

    /// Creates two or three groups. Some members may be in none.
    fn groups(&mut self) -> Vec<Vec<Member>> {
        let count = self.rng.between(2, 3);
        let mut groups = vec![Vec::new(); count as usize];
        for n in 1..=self.nodes {
            if !self.rng.chance(1, 10) {
                groups[self.rng.below(count) as usize].push(Member(n));
            }
        }
        groups.retain(|group| !group.is_empty());
        if groups.is_empty() {
            groups.push(vec![Member(1)]);
        }
        groups
    }

    /// Adds an action, unless it is due after `end`, when all faults end.
    fn push(&mut self, at: u64, action: Action) {
        // A cluster of one member has no links.
        let links = matches!(action, Action::Cut(..) | Action::Heal(..));
        if at < self.end && !(links && self.nodes == 1) && self.actions.len() < crate::script::ACTIONS_MAX - 1
        {
            self.actions.push(Timed { at: Span(at), action });
        }
    }
}

// Only the tests make this file longer than 700 lines. They stay beside the code that they cover.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_scripts_can_be_parsed() {
        for seed in 0..2000 {
            let nodes = (seed % 15) as u8 + 1;
            let script = swarm(seed, &Swarm { nodes, ..Swarm::default() });
            assert_eq!(script.to_string().parse().as_ref(), Ok(&script), "{script}");
        }
    }

    #[test]
    fn generated_scripts_with_one_fault_can_be_parsed() {
        for (seed, fault) in (0..20).flat_map(|seed| Fault::ALL.map(|fault| (seed, fault))) {
            let script = swarm(seed, &Swarm { only: Some(fault), ..Swarm::default() });
            assert_eq!(script.to_string().parse().as_ref(), Ok(&script), "{fault}: {script}");
        }
    }

    #[test]
    fn every_kind_of_fault_is_drawn() {
        let text: String = (0..300).map(|seed| swarm(seed, &Swarm::default()).to_string()).collect();
        for part in [
            "crash n",
            "crash leader",
            "crash all",
            "restart",
            "pause",
            "resume",
            "cut n",
            " -> ",
            "isolate",
            "partition",
            "quorum-loss",
            "constrained",
            "chained",
            "latency",
            "loss",
            "duplicate",
            "reorder",
            "rate",
            "jump",
            "timeout",
            "stall",
            "full",
            "clear",
            "lose-unsynced",
            "tear",
            "rot",
            "fail",
            "wipe",
            "recover",
            "datagrams",
        ] {
            assert!(text.contains(part), "{part}");
        }
        assert!(!text.contains(" lie"), "a disk that lies is beyond every budget");
    }
}
