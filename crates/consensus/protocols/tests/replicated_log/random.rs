//! Random runs of a cluster on the simulator's engine. Clients propose and read, hosts compact their logs,
//! and an operator changes the members. Safety is checked at every step. When the faults have ended, the
//! cluster must make progress.

use super::cluster::{Answer, Cluster, Settings};
use crate::driver::Driver;
use crate::driver::simulated::{Run, faults};
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::Rng;
use synod_protocols::log::{
    CommittedEntry, Index, Lease, LogAsk, LogLimits, LogRequest, MembershipChange, Payload, ReplicatedLog,
    Role, Timing,
};
use synod_protocols::types::NodeId;
use synod_sim::script::Action;
use synod_sim::{Fault, Script};

/// Number of machines that wait to be added, in a run with membership changes.
const SPARES: u64 = 3;
/// Election timeouts after the last fault within which all members must apply a new command.
const PROGRESS_ELECTIONS: u64 = 200;
/// Number of times in an election timeout that hosts answer after the last fault.
const ANSWERS_PER_ELECTION: u32 = 10;
/// The command that all members must apply after the last fault.
const MARKER: &[u8] = b"healed";

/// Totals of all runs. A test fails if the runs did little.
#[derive(Debug, Default)]
pub struct Totals {
    pub steps: u64,
    pub crashes: u64,
    pub committed: u64,
    pub reads: u64,
    /// Number of reads under a lease.
    pub leased: u64,
    pub elections: u64,
    /// Number of membership changes and leadership transfers.
    pub changes: u64,
    pub snapshots: u64,
    pub damaged: u64,
}

/// Probability of each rare action in this run, in thousandths.
struct Workload {
    compact: u64,
    change: u64,
    transfer: u64,
    /// A member that is down loses a record.
    damage: u64,
    /// A member's timer fires early, so that elections collide.
    timeout: u64,
}

/// Work that a run has left when its faults end.
#[derive(Debug)]
pub struct Backlog {
    pub limits: LogLimits,
    /// Largest number of no-ops that one member has applied during the recovery.
    pub no_ops: usize,
    /// Number of earlier commands that were committed during the recovery.
    pub commands: usize,
}

/// Runs one seed. Panics if a guarantee is violated.
pub fn drive<P: ReplicatedLog>(seed: u64, total: &mut Totals) -> Backlog {
    let mut rng = Rng::new(seed ^ 0x5EED);
    let founders = [1, 2, 3, 3, 3, 5, 5, 5][rng.below(8) as usize];
    let has_leases = rng.chance(1, 5);
    let mut draw = |choices: [u64; 3]| choices[rng.below(3) as usize];
    let change = draw([0, 0, 60]);
    let workload = Workload {
        change,
        compact: draw([0, 40, 150]),
        transfer: draw([0, 10, 40]),
        // A quorum without the damaged member must be left.
        damage: if change == 0 && founders > 2 { draw([0, 0, 200]) } else { 0 },
        // The clock jumps to the deadline, which leases do not allow.
        timeout: if has_leases { 0 } else { draw([0, 30, 200]) },
    };
    let spares = if change > 0 { SPARES } else { 0 };
    let script = faults(seed, founders + spares, has_leases.then_some(Fault::LeaseDrift));
    let settings = settings(&script, founders, &mut rng);
    let election = settings.timing.election;
    let limits = settings.limits;
    let no_ops = if change > 0 { settings.limits.alpha as u64 } else { 0 };
    let mut cluster = Cluster::<P>::new(founders, settings);
    (0..spares).for_each(|_| _ = cluster.join());

    let mut run = Run::new(&script, cluster);
    let pace = election / rng.between(4, 20) as u32;
    let claims_long_steps = rng.chance(1, 5);
    let mut commands = 0;
    while run.tick(pace) {
        commands += 1;
        act(&mut run, &workload, commands, total);
        if claims_long_steps {
            claim_long_step(&mut run, election);
        }
    }
    let applied: Vec<usize> = run.ids().iter().map(|id| run.world().node(*id).delivered.len()).collect();
    let committed = run.world().oracle.commands_before(MARKER);
    recover(&mut run, election, no_ops);

    total.crashes += run.counts().crashes;
    let cluster = run.world();
    let count = |what: fn(&Answer) -> bool| cluster.outcomes.values().filter(|answer| what(answer)).count();
    total.reads += count(|answer| matches!(answer, Answer::Ready(..))) as u64;
    total.leased += count(|answer| matches!(answer, Answer::Ready(_, Some(_)))) as u64;
    total.changes += count(|answer| *answer == Answer::Done) as u64;
    total.steps += cluster.network.steps();
    total.committed += cluster.oracle.committed().0;
    total.snapshots += cluster.fetched;
    total.elections += cluster.oracle.leaders();

    let no_ops = cluster.network.ids().into_iter().zip(applied).map(|(id, applied)| {
        let entries = cluster.node(id).delivered.iter().skip(applied);
        entries.filter(|entry| entry.payload == Payload::Noop).count()
    });
    let commands = cluster.oracle.commands_before(MARKER) - committed;
    Backlog { limits, no_ops: no_ops.max().unwrap_or(0), commands }
}

/// Returns the script's timing and leases, with random limits and priorities.
fn settings(script: &Script, founders: u64, rng: &mut Rng) -> Settings {
    let limits = limits(rng);
    let heartbeat = script.heartbeat.0;
    let election = script.election.0;
    let timing =
        Timing { heartbeat: Duration::from_nanos(heartbeat), election: Duration::from_nanos(election) };
    let lease = script.lease.map(|drift| Lease { drift_ppm: drift.0 });
    let mut settings = Settings { timing, limits, lease, seed: script.seed, ..Settings::default() };
    if rng.chance(1, 4) {
        let priority = |id| (NodeId(id), [0, 1, 5][rng.below(3) as usize]);
        settings.priorities = (1..=founders).map(priority).collect();
    }
    settings
}

/// Returns random limits.
pub fn limits(rng: &mut Rng) -> LogLimits {
    let mut limits = LogLimits::default();
    if rng.chance(1, 2) {
        // These bounds are so small that all of them are met.
        limits.message_bytes_max = if rng.chance(1, 2) { 1 } else { 200 };
        limits.window_bytes_max = 500;
        limits.window_messages_max = 4;
        limits.uncommitted_bytes_max = 2_000;
        limits.tail_bytes_max = 300;
        limits.reads_max = 3;
    }
    limits.alpha = [1, 2, 5, 30, 1_024][rng.below(5) as usize];
    limits
}

/// Acts once as a client, a host or the operator. `number` makes a command unique.
fn act<P: ReplicatedLog>(
    run: &mut Run<'_, Cluster<P>>,
    workload: &Workload,
    number: u64,
    total: &mut Totals,
) {
    answer_hosts(run);
    let id = run.any();
    let other = run.any();
    let leader = run.world().leader().unwrap_or(id);
    if run.rng.chance(workload.damage, 1_000) {
        let choice = run.rng.next();
        total.damaged += u64::from(damage(&mut run.world(), id, choice));
    }
    if run.rng.chance(workload.timeout, 1_000) {
        run.inject(Action::Timeout, id);
    }
    if run.rng.chance(workload.compact, 1_000) {
        run.at(id, |cluster, rng| match cluster.node(id).delivered.len() as u64 {
            _ if rng.chance(1, 3) => cluster.begin_segment(id),
            delivered => cluster.compact(id, Index(rng.between(delivered / 2, delivered))),
        });
    }
    if run.rng.chance(workload.change, 1_000) {
        run.at(leader, |cluster, rng| cluster.change(leader, change(cluster, leader, other, rng)));
    }
    if run.rng.chance(workload.transfer, 1_000) {
        run.at(leader, |cluster, rng| cluster.transfer(leader, rng.chance(2, 3).then_some(other)));
    }
    match run.rng.below(10) {
        0..5 => {
            let to = if run.rng.chance(3, 4) { leader } else { id };
            run.at(to, |cluster, rng| {
                let length = rng.below(60) as usize;
                let command = Bytes::from(format!("{number:-<length$}"));
                cluster.propose(to, vec![command; 1 + rng.below(3) as usize])
            });
        }
        5..8 => _ = run.at(id, |cluster, _| cluster.read(id)),
        _ => _ = run.at(id, |cluster, _| cluster.apply(id)),
    }
}

/// Tells a member that it or a peer is busy. Safety must not depend on the truth of that.
fn claim_long_step<P: ReplicatedLog>(run: &mut Run<'_, Cluster<P>>, after: Duration) {
    let id = run.any();
    let peer = run.any();
    let request = if id == peer { LogRequest::Resumed { after } } else { LogRequest::PeerBusy { peer } };
    run.at(id, |cluster, _| cluster.tell(id, request));
}

/// Answers requests of the processes to their hosts. Some answers are late or empty, and some members crash
/// before they learn of a fetched snapshot.
fn answer_hosts<P: ReplicatedLog>(run: &mut Run<'_, Cluster<P>>) {
    for id in run.ids() {
        let ask = run.world().network.machine(id).host.asks.front().copied();
        let Some(ask) = ask.filter(|_| run.rng.chance(2, 3)) else { continue };
        if matches!(ask, LogAsk::Snapshot { from, .. } if from != id && run.is_cut(from, id)) {
            run.at(id, |cluster, _| cluster.answer(id, true));
            continue;
        }
        if run.rng.chance(1, 20) && run.at(id, |cluster, _| cluster.fetch_unnoticed(id)) == Some(true) {
            run.inject(Action::Crash, id);
            run.inject(Action::Restart, id);
        }
        run.at(id, |cluster, rng| cluster.answer(id, rng.chance(1, 5)));
    }
}

/// Loses a record of a member that is down, unless another member has lost one.
pub fn damage<P: ReplicatedLog>(cluster: &mut Cluster<P>, id: NodeId, choice: u64) -> bool {
    let is_possible = may_damage(cluster, id);
    if is_possible {
        let places = cluster.network.machine(id).host.disk.len() + 1;
        cluster.lose_records(id, &[choice as usize % places + 1]);
    }
    is_possible
}

/// True if the member is down, and no other member has lost anything.
pub fn may_damage<P: ReplicatedLog>(cluster: &Cluster<P>, id: NodeId) -> bool {
    let is_intact = |other: NodeId| other == id || !cluster.node(other).segments.was_damaged();
    !cluster.network.is_up(id) && cluster.network.ids().into_iter().all(is_intact)
}

/// Returns a random membership change.
pub fn change<P: ReplicatedLog>(
    cluster: &Cluster<P>,
    leader: NodeId,
    some: NodeId,
    rng: &mut Rng,
) -> MembershipChange {
    let ids = cluster.network.ids();
    match rng.below(8) {
        0..4 => {
            let members = cluster.network.process(leader).map(P::members).unwrap_or_default();
            let is_new = |id: &NodeId| members.iter().all(|member| member.id < *id);
            let id = ids.into_iter().find(is_new).unwrap_or(some);
            MembershipChange::Add { id, context: Bytes::new(), promote: rng.chance(2, 3) }
        }
        4 => MembershipChange::Promote(some),
        5 | 6 => MembershipChange::Remove(some),
        _ => MembershipChange::Replace(ids.into_iter().filter(|_| rng.chance(1, 2)).collect()),
    }
}

/// Checks that all members apply a new command, and that every read gets an answer. `no_ops` is the number
/// of entries that an unfinished membership change may still add.
fn recover<P: ReplicatedLog>(run: &mut Run<'_, Cluster<P>>, election: Duration, no_ops: u64) {
    let marker = Bytes::from_static(MARKER);
    let pass_election = |run: &mut Run<'_, Cluster<P>>| {
        for _ in 0..ANSWERS_PER_ELECTION {
            run.ids()
                .into_iter()
                .for_each(|id| _ = run.at(id, |cluster, _| while cluster.answer(id, false) {}));
            run.pass(election / ANSWERS_PER_ELECTION);
        }
    };
    // With the smallest messages, each answer of the leader's host gives one entry to one member that lags.
    // That matters in Multi-Paxos, where each membership change adds up to α no-ops.
    let entries = run.world().oracle.committed().0 + no_ops;
    let catching_up = entries * run.ids().len() as u64 / u64::from(ANSWERS_PER_ELECTION);
    let is_done = (0..PROGRESS_ELECTIONS + catching_up).any(|_| {
        let leader = run.world().leader();
        leader.and_then(|id| run.at(id, |cluster, _| cluster.propose(id, vec![marker.clone()])));
        // The marker waits behind earlier commands. With α = 1, each of them takes a round trip and a sync.
        loop {
            let earlier = run.world().oracle.commands_before(&marker);
            pass_election(run);
            if run.world().oracle.commands_before(&marker) == earlier {
                break;
            }
        }
        is_applied_everywhere(&run.world(), &marker)
    });
    assert!(is_done, "NO PROGRESS: nothing is committed everywhere after the last fault");
    // A removed member has nobody to ask, and gives up.
    (0..3).for_each(|_| pass_election(run));
    assert!(run.world().oracle.reads_open() == 0, "a read was never answered");
}

pub fn is_applied_everywhere<P: ReplicatedLog>(cluster: &Cluster<P>, command: &Bytes) -> bool {
    let Some(leader) = cluster.leader().and_then(|id| cluster.network.process(id)) else { return false };
    leader.members().iter().all(|member| {
        let process = cluster.network.process(member.id);
        let Some(status) = process.map(P::status) else { return false };
        let has = |entry: &CommittedEntry| entry.payload == Payload::Command(command.clone());
        let is_whole = status.role != Role::Abstaining;
        status.promise_lost || is_whole && cluster.node(member.id).delivered.iter().rev().any(has)
    })
}
