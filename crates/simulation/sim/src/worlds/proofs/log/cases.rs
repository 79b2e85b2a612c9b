//! The starting states and default bounds of a replicated log.
//!
//! From blank disks, the bounds that finish allow only one or two elections. So most proofs begin later. Each
//! protocol chooses its own leaders, so the steps to a starting state name members by their roles.

use super::{
    COMMAND_COMMITTED, ENTRY_REPLACED, LEADER_CHANGED, LEADER_ELECTED, MEMBERS_CHANGED, READ_SERVED,
    RESTARTED, SharedLog, TWO_LEADERS, VOTER_ADDED, WORDS, WRITE_LOST, model, show,
};
use crate::worlds::proofs::{Proof, words};
use synod_explore::{Action, Bounds, Letter, Run, Step, Stop};
use synod_protocols::NodeId;
use synod_protocols::log::{ReplicatedLog, Role};
use synod_protocols::zab::Zab;

/// Maximum number of timeouts for one election in a preparation.
const TIMEOUTS_MAX: usize = 20;

const ALL: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

const INVARIANTS: [&str; 7] = [
    "election safety",
    "leader append-only",
    "log matching",
    "leader completeness",
    "state-machine safety",
    "durability",
    "linearizability of reads",
];

impl Proof {
    /// Returns the proofs of a replicated log: one of Synod's, a copy with a planted bug, or your own.
    pub fn of_log<P: SharedLog>() -> Vec<Proof> {
        let blank = |case, bounds, required: &[_]| Proof {
            protocol: P::NAME.into(),
            case,
            start: "blank disks",
            bounds,
            words: words(WORDS),
            invariants: INVARIANTS.into(),
            required: required.into(),
            is_negative: false,
            model: model::<P>(3, 16),
            prepare: Box::new(|_| Ok(())),
            show: Box::new(show::<P>),
        };
        let elected = |case, bounds, required: &[_]| Proof {
            start: "an elected leader",
            prepare: Box::new(|run| elect::<P>(run, &ALL).map(drop)),
            ..blank(case, bounds, required)
        };
        // Zab's election has far more states, above all after a restart, so it gets fewer faults at once.
        let is_zab = P::NAME == Zab::NAME;
        let unless_zab = u8::from(!is_zab);
        let restarted: &[_] = if is_zab { &[] } else { &[RESTARTED] };
        let calm = |requests, elections| Bounds {
            requests: words(requests),
            elections: Some(elections),
            ..Bounds::default()
        };
        let failover = |requests| Bounds { timeouts: 1, pauses: 1, ..calm(requests, 1) };
        let crash = |count, bounds| Bounds { crashes: count, restarts: count, ..bounds };
        let replication =
            Bounds { stalls: 1, duplicates: unless_zab, ..calm(if is_zab { "x" } else { "x y" }, 0) };
        vec![
            blank(
                "first",
                Bounds { timeouts: 1, stalls: 1, ..calm("x", 1) },
                &[LEADER_ELECTED, COMMAND_COMMITTED],
            ),
            elected("replication", crash(1, replication), &[COMMAND_COMMITTED, WRITE_LOST, RESTARTED]),
            Proof {
                start: "two members have timed out, and their messages are in flight",
                prepare: Box::new(|run| {
                    ALL[1..].iter().try_for_each(|id| run.take(Step::new(*id, Action::Timeout)))
                }),
                ..blank(
                    "duel",
                    crash(unless_zab, Bounds { pauses: unless_zab, stalls: 1, ..calm("", 2) }),
                    &[LEADER_ELECTED],
                )
            },
            elected(
                "failover",
                crash(unless_zab, Bounds { stalls: 1, ..failover("x") }),
                &[&[COMMAND_COMMITTED, LEADER_CHANGED, TWO_LEADERS, ENTRY_REPLACED], restarted].concat(),
            ),
            Proof {
                start: if is_zab {
                    "one follower lacks a committed command"
                } else {
                    "an elected leader has sent a command"
                },
                prepare: Box::new(move |run| send_command::<P>(run, is_zab)),
                ..blank("reads", failover("read"), &[READ_SERVED, TWO_LEADERS])
            },
            Proof {
                start: "a deposed leader alone has two commands, and the new one has sent another",
                prepare: Box::new(depose::<P>),
                ..blank(
                    "deposed",
                    Bounds { timeouts: unless_zab, duplicates: 1, stalls: 1, ..failover("") },
                    &[COMMAND_COMMITTED, ENTRY_REPLACED],
                )
            },
            Proof {
                start: "two leaders have each kept a command, and a third election has just ended",
                prepare: Box::new(diverge::<P>),
                ..blank("diverged", Bounds { pauses: unless_zab, ..failover("") }, &[ENTRY_REPLACED])
            },
            // With the least α, a change needs no no-ops in Multi-Paxos. A change begins a view in
            // Viewstamped Replication, which counts as an election.
            Proof {
                model: model::<P>(3, 1),
                ..elected(
                    "remove",
                    crash(unless_zab, Bounds { elections: Some(2), ..failover("remove-follower") }),
                    &[&[MEMBERS_CHANGED, LEADER_CHANGED], restarted].concat(),
                )
            },
            Proof {
                start: "two of them have elected a leader, and the third waits to be added",
                words: words(&format!("{WORDS} add")),
                model: model::<P>(2, 1),
                prepare: Box::new(|run| elect::<P>(run, &ALL[..2]).map(drop)),
                ..blank(
                    "add",
                    Bounds { timeouts: unless_zab, ..calm("add", 2) },
                    &[MEMBERS_CHANGED, VOTER_ADDED],
                )
            },
        ]
    }
}

/// If `commits` is true, one follower gets the command.
fn send_command<P: SharedLog>(run: &mut Run, commits: bool) -> Result<(), Stop> {
    let leader = elect::<P>(run, &ALL)?;
    propose(run, leader, "x")?;
    run.deliver(|_, letter| commits && is_among(&[leader, others(leader)[0]], letter))
}

fn depose<P: SharedLog>(run: &mut Run) -> Result<(), Stop> {
    let first = elect::<P>(run, &ALL)?;
    propose(run, first, "x")?;
    propose(run, first, "y")?;
    let second = elect::<P>(run, &others(first))?;
    propose(run, second, "z")?;
    step_down(run, first)
}

/// Leads to figure 3.7 (c) of Ongaro's dissertation, before the third leader's messages arrive.
fn diverge<P: SharedLog>(run: &mut Run) -> Result<(), Stop> {
    let first = elect::<P>(run, &ALL)?;
    propose(run, first, "x")?;
    let second = campaign::<P>(run, &others(first))?;
    propose(run, second, "y")?;
    step_down(run, first)?;
    step_down(run, second)?;
    // The first leader needs one attempt to learn the present epoch.
    let members: Vec<NodeId> = [first, first].into_iter().chain(others(second)).collect();
    campaign::<P>(run, &members).map(drop)
}

fn propose(run: &mut Run, leader: NodeId, command: &str) -> Result<(), Stop> {
    run.take(Step::new(leader, Action::Request(command.into())))
}

/// Lets a leader notice that it has not heard from a quorum.
fn step_down(run: &mut Run, leader: NodeId) -> Result<(), Stop> {
    run.take(Step { is_late: true, ..Step::new(leader, Action::Timeout) })
}

fn others(one: NodeId) -> Vec<NodeId> {
    ALL.into_iter().filter(|id| *id != one).collect()
}

/// Lets some members elect a leader, and exchange all messages. Those to and from the others are lost.
fn elect<P: SharedLog>(run: &mut Run, members: &[NodeId]) -> Result<NodeId, Stop> {
    let leader = campaign::<P>(run, members)?;
    run.deliver(|_, letter| is_among(members, letter))?;
    run.lose_all();
    Ok(leader)
}

/// Lets some members time out in turn, and delivers their messages up to the step in which one is elected.
fn campaign<P: SharedLog>(run: &mut Run, members: &[NodeId]) -> Result<NodeId, Stop> {
    let leader = |run: &Run| {
        let leads =
            |id: &NodeId| run.process::<P>(*id).is_some_and(|(log, _)| log.status().role == Role::Leader);
        members.iter().copied().find(leads)
    };
    run.lose_all();
    for id in members.iter().cycle().take(TIMEOUTS_MAX) {
        run.take(Step::new(*id, Action::Timeout))?;
        run.deliver(|run, letter| is_among(members, letter) && leader(run).is_none())?;
        if let Some(leader) = leader(run) {
            return Ok(leader);
        }
    }
    Err(Stop::Impossible)
}

fn is_among(members: &[NodeId], letter: &Letter) -> bool {
    members.contains(&letter.from) && members.contains(&letter.to)
}
