//! Random scripts for the whole service. As in FoundationDB, each seed draws a topology, several workloads,
//! and faults whose combination the service must tolerate.

use super::{
    Draft, Expected, Fault, SETTLE, Swarm, faults_end, protocol_swarm, set_leases, settings, stale_replies,
    state_faults,
};
use crate::script::dice::{Purpose, dice, pick};
use crate::script::parse::SEGMENT_BYTES_MIN;
use crate::script::units::Span;
use crate::script::{
    Action, Api, Delay, DiskAction, NODES_MAX, Script, StateFault, Target, Timed, Transport, WallClocks,
};
use synod_protocols::Rng;

/// Minimum size of the entries in a message, in bytes. The clients of other APIs write much. With smaller
/// messages and a slow disk, a correct cluster catches up too late for the check of its progress.
const MESSAGE_BYTES_MIN: u32 = 1_500;
/// Minimum duration of a run that the adversary has to itself. A member is patient for seconds.
const ADVERSARY_SPAN: Span = Span::secs(10);

/// A random script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Drawn {
    /// The script.
    pub script: Script,
    /// Kinds of its faults.
    pub faults: Vec<Fault>,
}

/// Generates the script of a seed. It has the clients of the `required` APIs, and others at random.
///
/// With only one kind of fault and no required API, it is the script of [`swarm`](super::swarm).
pub fn service_swarm(seed: u64, swarm: &Swarm, required: &[Api]) -> Drawn {
    // Other faults almost never let an old reply arrive at the moment when it could be counted. So this
    // scenario has a ninth of the seeds, and two thirds of those to itself.
    let has_stale_replies = seed % 9 == 8 && swarm.only.is_none() && required.is_empty() && swarm.nodes > 2;
    if has_stale_replies && seed % 27 != 26 {
        return protocol_swarm(seed, &Swarm { only: Some(Fault::StaleReplies), ..swarm.clone() });
    }

    let (mut script, fault_rng, story) = settings(seed, swarm);
    let rng = &mut dice(seed, Purpose::Swarm, 4, 0, 0);
    // Stories depend on exact timing, which other clients and faults would disturb.
    if required.is_empty() && (swarm.only.is_some() || story.is_some() && rng.chance(1, 2)) {
        return protocol_swarm(seed, swarm);
    }

    if required.contains(&Api::Recovery) && 2 * script.nodes <= NODES_MAX {
        return recovery_swarm(script, fault_rng, rng, swarm.only);
    }

    // The adversary has some runs to itself, because only they have a bound on delays.
    let is_alone = match required {
        [] => seed % 35 == 34,
        _ => required == [Api::Adversary] && seed % 5 != 4,
    };
    if is_alone && swarm.only.is_none() {
        let script = Script { until: swarm.until.max(ADVERSARY_SPAN), settle: Some(SETTLE), ..script };
        return Drawn { script: script.for_adversary(), faults: Vec::new() };
    }

    script.apis.extend(required.iter().filter(|api| **api != Api::Recovery));
    if swarm.only.is_none_or(|fault| fault.expected() == Expected::Kept) {
        draw_workloads(&mut script, rng);
    }
    draw_topology(&mut script, rng);
    draw_wall_clocks(&mut script, rng);
    fit_to_load(&mut script);

    let kinds =
        swarm.only.map_or_else(|| draw_faults(&mut script, rng, has_stale_replies), |fault| vec![fault]);
    let mut faults = Draft::new(fault_rng, &script, faults_end(&script), &kinds);
    // Faults during the setup test joining, but leave little time for the clients.
    if script.has_keyspaces() && rng.chance(2, 3) {
        faults.begin = script.setup_end().0;
    }
    faults.used.extend(kinds.iter().filter(|kind| kind.has_leases()));
    faults.kinds = kinds;
    faults.draw_only(swarm.only);
    let mut drawn = faults.complete(script, swarm.only);

    // With these seeds, ZooKeeper's connections outlast a partition. Comparisons need long segments.
    let script = &mut drawn.script;
    if script.apis.contains(&Api::ZooKeeper) && seed % 9 == 2 && script.nodes > 2 && script.verify.is_none() {
        begin_with_snapshot(script);
    }
    if seed % 10 == 7 && script.nodes > 2 && swarm.only.is_none() {
        begin_with_ailing_disks(script, pick(rng, &[Target::Leader, Target::Follower]));
    }
    if seed % 10 == 4 && script.groups == 1 && !script.has_keyspaces() && swarm.only.is_none() {
        begin_with_shortage(script);
    }
    if drawn.faults.contains(&Fault::Full) {
        add_shortages(&mut drawn.script, rng);
    }
    if swarm.only.is_none() {
        strain_engine(&mut drawn.script, rng);
    }
    drawn
}

/// Moves half of the failing syncs from the log to the state, and often leaves little room for memtables.
fn strain_engine(script: &mut Script, rng: &mut Rng) {
    for timed in &mut script.actions {
        if let Action::Disk(_, fault @ DiskAction::Fail) = &mut timed.action
            && rng.chance(1, 2)
        {
            *fault = DiskAction::State(StateFault::FailedSync);
        }
    }
    if rng.chance(1, 3) {
        // Only fixed delays are short. With long ones, flushes of 8 KiB cannot keep up with the clients.
        let is_fast = matches!(script.disk, Delay::Fixed(_));
        script.limits.buffer_bytes = if is_fast { 16 << 10 } else { 64 << 10 };
    }
}

/// Turns most full disks into shortages of space. These often affect all members, whose states grow alike.
fn add_shortages(script: &mut Script, rng: &mut Rng) {
    for timed in &mut script.actions {
        if let Action::Disk(target, DiskAction::Full) = timed.action
            && rng.chance(2, 3)
        {
            timed.action = Action::Disk(pick(rng, &[target, Target::All, Target::All]), DiskAction::Low);
        }
    }
}

/// Generates a script with [`Api::Recovery`]. A recovered group has one member, so no fault may destroy data.
fn recovery_swarm(script: Script, fault_rng: Rng, rng: &mut Rng, only: Option<Fault>) -> Drawn {
    use Fault::*;
    const KINDS: &[Fault] = &[
        Crash,
        CrashLeader,
        CrashTwice,
        PowerLoss,
        Pause,
        Cut,
        OneWayCut,
        Isolate,
        Partition,
        Loss,
        Latency,
        Timeout,
        Stall,
        Tear,
        LoseUnsynced,
    ];
    let groups = pick(rng, &[2, 3, 3]).min(NODES_MAX / script.nodes);
    let mut script = Script { groups, wall_clocks: Some(WallClocks::AtLimit), ..script }.for_recovery();
    fit_to_load(&mut script);

    let mut kinds: Vec<Fault> = (0..rng.between(1, 3)).map(|_| pick(rng, KINDS)).collect();
    if script.transport == Transport::Datagrams {
        kinds.push(pick(rng, &[Duplicate, Reorder, Late]));
    }
    let kinds = only.map_or(kinds, |fault| vec![fault]);
    let mut faults = Draft::new(fault_rng, &script, faults_end(&script), &kinds);
    faults.begin = faults_end(&script) * 2 / 5;
    faults.kinds = kinds;
    faults.draw_only(only);
    let drawn = faults.complete(script, only);
    Drawn { script: drawn.script.for_recovery(), ..drawn }
}

fn draw_workloads(script: &mut Script, rng: &mut Rng) {
    // A campaign for certain APIs spends less of its time on the others.
    let rarity = if script.apis.is_empty() { 1 } else { 2 };
    for api in Api::ALL {
        let one_in = match api {
            Api::Locks | Api::Consul | Api::ZooKeeper => 3,
            Api::Keyspaces => 5,
            Api::Ranges => 7,
            Api::Adversary
            | Api::Jobs
            | Api::Weak
            | Api::Recovery
            | Api::Upgrades
            | Api::DeletedKeys
            | Api::Database => {
                continue;
            }
        };
        script.apis.extend(rng.chance(1, rarity * one_in).then_some(api));
    }
    script.apis.extend((script.seed % 7 == 6).then_some(Api::Adversary));
    script.apis.extend((script.seed % 5 == 3).then_some(Api::Jobs));
    script.apis.extend((script.seed % 11 < 2).then_some(Api::Weak));
    if rng.chance(1, 4) {
        script.users = 2;
    }
}

fn draw_topology(script: &mut Script, rng: &mut Rng) {
    let one_in =
        if script.apis.contains(&Api::Upgrades) || script.apis.contains(&Api::Jobs) { 2 } else { 10 };
    if script.apis.contains(&Api::Ranges) || rng.chance(1, one_in) {
        script.groups = pick(rng, &[2, 3, 3, 3]);
    }
    script.has_remote_cluster = script.apis.contains(&Api::Keyspaces) && rng.chance(3, 4);

    script.has_remote_cluster &= script.initial_size() <= NODES_MAX;
    while script.initial_size() > NODES_MAX {
        script.groups -= 1;
    }
    if script.groups == 1 {
        script.apis.remove(&Api::Ranges);
    }
}

fn draw_wall_clocks(script: &mut Script, rng: &mut Rng) {
    use WallClocks::*;
    script.wall_clocks = match (script.groups, script.apis.contains(&Api::Keyspaces)) {
        (1, true) => rng.chance(1, 2).then_some(Arbitrary),
        (1, false) => rng.chance(1, 6).then_some(Arbitrary),
        // One member or group would have half of the votes.
        _ if script.nodes < 3 => Some(AtLimit),
        // These clients expect fresh reads, which several groups promise only if most clocks are right.
        (_, true) => Some(pick(rng, &[AtLimit, OneJumps, GroupJumps])),
        (_, false) => {
            Some(pick(rng, &[AtLimit, AtLimit, OneJumps, Unnoticed, Unnoticed, GroupJumps, WrongFromStart]))
        }
    };
}

/// Gives the cluster the capacity that its clients need.
fn fit_to_load(script: &mut Script) {
    if !script.apis.is_empty() || script.has_keyspaces() {
        script.limits.message_bytes = script.limits.message_bytes.max(MESSAGE_BYTES_MIN);
    }
}

/// Draws kinds of faults that are tolerated together, and makes the settings that they need. The first kind
/// is the most frequent one, and decides which others are possible.
fn draw_faults(script: &mut Script, rng: &mut Rng, has_stale_replies: bool) -> Vec<Fault> {
    let all: Vec<Fault> = Fault::tolerated().filter(|kind| *kind != Fault::StaleReplies).collect();
    let first = if has_stale_replies {
        Fault::StaleReplies
    } else if rng.chance(1, 2) {
        pick(rng, &Fault::FAVOURED)
    } else {
        pick(rng, &all)
    };
    let mut kinds = vec![first];
    for _ in 0..pick(rng, &[1, 2, 4, 12, 40]) {
        let other = pick(rng, &all);
        if kinds.iter().all(|kind| kind.combines_with(other)) {
            kinds.push(other);
        }
    }
    kinds.extend(vec![first; kinds.len() / 3]);

    for kind in kinds.clone() {
        match kind {
            Fault::LeaseDrift => {
                set_leases(script, rng, kind);
                kinds.extend(kind.company());
            }
            Fault::DamagedState | Fault::DivergedState => state_faults::configure(script, kind),
            Fault::Duplicate | Fault::Reorder | Fault::Late => script.transport = Transport::Datagrams,
            _ => {}
        }
    }
    if has_stale_replies {
        stale_replies::configure(script, rng);
    }
    kinds
}

/// Isolates a follower until it needs a snapshot, before all other faults. Random faults rarely do that
/// to a member that keeps its clients.
fn begin_with_snapshot(script: &mut Script) {
    let [isolated, healed, end] = [5, 14, 17].map(|elections| Span(elections * script.election.0));
    script.actions.iter_mut().for_each(|timed| timed.at.0 += end.0);
    script.actions.push(Timed { at: isolated, action: Action::Isolate(Target::Follower) });
    script.actions.push(Timed { at: healed, action: Action::HealAll });
    Timed::sort(&mut script.actions);
    script.until.0 += end.0;
    script.segment = SEGMENT_BYTES_MIN;
}

/// Takes all members to a limit of space, before all other faults. Random shortages are mostly too brief for
/// an alarm, and for small writes to use up their allowance.
fn begin_with_shortage(script: &mut Script) {
    let [low, end] = [4, 24].map(|elections| Span(elections * script.election.0));
    script.actions.iter_mut().for_each(|timed| timed.at.0 += end.0);
    script.actions.push(Timed { at: low, action: Action::Disk(Target::All, DiskAction::Low) });
    script.actions.push(Timed { at: end, action: Action::Disk(Target::All, DiskAction::Clear) });
    Timed::sort(&mut script.actions);
    script.until.0 += end.0;
}

/// Slows the leader's disk down, and then lets a disk hang, before all other faults. Random faults of disks
/// are too brief for a leadership transfer, or for a member to become unready.
fn begin_with_ailing_disks(script: &mut Script, hung: Target) {
    let election = script.election.0;
    let [slow_from, hung_from, end] = [4, 22, 38].map(|elections| elections * election);
    script.actions.iter_mut().for_each(|timed| timed.at.0 += end);

    let stall = |at, target, span| Timed {
        at: Span(at),
        action: Action::Disk(target, DiskAction::Stall(Span(span))),
    };
    let pace = election / 2;
    let times = (slow_from / pace..hung_from / pace).map(|step| step * pace);
    script.actions.extend(times.map(|at| stall(at, Target::Leader, pace - pace / 64)));
    script.actions.push(stall(hung_from, hung, end - hung_from - 2 * election));
    Timed::sort(&mut script.actions);
    script.until.0 += end;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_scripts_can_be_parsed_and_require_that_all_work_finishes() {
        for seed in 0..1000 {
            let swarm = Swarm { nodes: (seed % 15) as u8 + 1, ..Swarm::default() };
            let script = service_swarm(seed, &swarm, &[]).script;
            assert_eq!(script.to_string().parse().as_ref(), Ok(&script), "{script}");
            assert!(script.settle.is_some(), "{script}");
        }
    }

    #[test]
    fn rare_faults_and_their_combinations_are_drawn() {
        use Fault::*;
        let swarm = Swarm { nodes: 3, ..Swarm::default() };
        let drawn: Vec<Vec<Fault>> = (0..1000).map(|seed| service_swarm(seed, &swarm, &[]).faults).collect();
        let count =
            |kinds: &[Fault]| drawn.iter().filter(|it| kinds.iter().all(|kind| it.contains(kind))).count();
        assert!(count(&[Rot]) > 100, "{}", count(&[Rot]));
        for pair in [[Churn, DamagedState], [Churn, DivergedState], [Replaced, DamagedState]] {
            assert!(count(&pair) > 5, "{pair:?}: {}", count(&pair));
        }
    }
}
