//! The starting states and default bounds of a replicated log.
//!
//! From blank disks, the bounds that finish allow only one or two elections. So most proofs begin later. Each
//! protocol chooses its own leaders, so the steps to a starting state name members by their roles.

use super::{
    COMMAND_COMMITTED, ENTRY_REPLACED, INVARIANTS, LEADER_CHANGED, LEADER_ELECTED, MEMBERS_CHANGED,
    READ_SERVED, RESTARTED, SharedLog, TWO_LEADERS, VOTER_ADDED, WORDS, WRITE_LOST, model, show,
};
use crate::worlds::proofs::{Proof, words};
use synod_explore::{Action, Bounds, Letter, Run, Step, Stop};
use synod_protocols::NodeId;
use synod_protocols::log::{Epoch, LogStatus, ReplicatedLog, Role};
use synod_protocols::multi_paxos::MultiPaxos;
use synod_protocols::viewstamped::Viewstamped;
use synod_protocols::zab::Zab;

/// Maximum number of timeouts for one election in a preparation.
const TIMEOUTS_MAX: usize = 20;

const ALL: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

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
        let mut proofs = vec![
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
            Proof {
                start: if is_zab {
                    "the votes for a candidate are held back, it campaigns again, and a rival is elected"
                } else {
                    "the votes for a candidate are held back, and it asks to campaign again"
                },
                prepare: Box::new(move |run| hold_votes::<P>(run, is_zab)),
                ..blank(
                    "stale-vote",
                    Bounds { pauses: unless_zab, elections: Some(1 + unless_zab), ..failover("") },
                    &[LEADER_ELECTED],
                )
            },
            Proof {
                start: if is_zab {
                    "a leader has lost two commands and leads again; their acknowledgements are held back"
                } else {
                    "a leader has lost two commands in a crash, and their acknowledgements are held back"
                },
                prepare: Box::new(move |run| hold_acknowledgements::<P>(run, is_zab)),
                ..blank("stale-ack", Bounds { pauses: unless_zab, ..failover("z") }, &[COMMAND_COMMITTED])
            },
            // With one member down, the others can have more timeouts, which include heartbeats and retries.
            Proof {
                start: "the leader is down, one follower lacks two commands, and the other has timed out",
                prepare: Box::new(|run| {
                    let leader = leave_behind::<P>(run)?;
                    run.take(Step::new(others(leader)[0], Action::Timeout))
                }),
                ..blank(
                    "lagging",
                    Bounds { timeouts: 2, elections: Some(2), ..failover(if is_zab { "" } else { "read" }) },
                    if is_zab { &[LEADER_CHANGED] } else { &[LEADER_CHANGED, READ_SERVED] },
                )
            },
            Proof {
                start: "one follower lacks two commands, and the leader has restarted and timed out",
                prepare: Box::new(|run| {
                    let leader = leave_behind::<P>(run)?;
                    run.take(Step::new(leader, Action::Restart))?;
                    run.take(Step::new(leader, Action::Timeout))
                }),
                ..blank(
                    "returning",
                    Bounds {
                        timeouts: unless_zab,
                        pauses: (P::NAME != Viewstamped::NAME).into(),
                        ..calm("", 2)
                    },
                    &[LEADER_CHANGED],
                )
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
        ];
        // The others have a crash in `failover`. In Zab, a leader's restart begins an election by itself.
        if is_zab {
            proofs.push(elected(
                "restart",
                crash(1, calm("x", 1)),
                &[COMMAND_COMMITTED, RESTARTED, LEADER_CHANGED],
            ));
        }
        proofs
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

/// Lets the last member campaign twice, while the votes for its first attempt stay in flight. It has the
/// highest id, so its second epoch is not below that of a rival.
fn hold_votes<P: SharedLog>(run: &mut Run, elects_rival: bool) -> Result<(), Stop> {
    let candidate = ALL[2];
    let has_voted = |status: LogStatus| status.epoch > Epoch(0) || status.voted_for.is_some();
    run.take(Step::new(candidate, Action::Timeout))?;
    run.deliver(|run, letter| {
        letter.from == candidate || !status::<P>(run, letter.from).is_some_and(has_voted)
    })?;

    // The first timeout of Multi-Paxos only repeats the request.
    for _ in 0..if P::NAME == MultiPaxos::NAME { 2 } else { 1 } {
        step_down(run, candidate)?;
    }
    run.deliver(|_, letter| letter.from == candidate)?;
    if elects_rival {
        campaign::<P>(run, &others(candidate))?;
        run.resend(|letter| letter.to == candidate);
    }
    Ok(())
}

/// Lets one follower acknowledge two commands that the leader then loses in a crash, so that the leader can
/// fill their positions again. Copies of the acknowledgements stay in flight.
fn hold_acknowledgements<P: SharedLog>(run: &mut Run, is_zab: bool) -> Result<(), Stop> {
    let leader = elect::<P>(run, &ALL)?;
    let witness = others(leader)[0];
    run.take(Step { is_stalled: true, ..Step::new(leader, Action::Request("x".into())) })?;
    propose(run, leader, "y")?;
    run.deliver(|_, letter| is_among(&[leader, witness], letter))?;
    run.take(Step::new(leader, Action::Crash))?;
    run.take(Step::new(leader, Action::Restart))?;
    if is_zab {
        campaign::<P>(run, &others(witness))?;
    }
    run.resend(|letter| (letter.from, letter.to) == (witness, leader) && (!is_zab || letter.name == "Ack"));
    Ok(())
}

/// Lets a leader commit two commands with its first follower, and crash before it tells anybody. Returns the
/// leader.
fn leave_behind<P: SharedLog>(run: &mut Run) -> Result<NodeId, Stop> {
    let leader = elect::<P>(run, &ALL)?;
    propose(run, leader, "x")?;
    propose(run, leader, "y")?;
    let is_open = |run: &Run| status::<P>(run, leader).is_some_and(|status| status.committed < status.last);
    run.deliver(|run, letter| is_among(&[leader, others(leader)[0]], letter) && is_open(run))?;
    run.lose_all();
    run.take(Step::new(leader, Action::Crash))?;
    Ok(leader)
}

fn status<P: SharedLog>(run: &Run, id: NodeId) -> Option<LogStatus> {
    Some(run.process::<P>(id)?.0.status())
}

fn propose(run: &mut Run, leader: NodeId, command: &str) -> Result<(), Stop> {
    run.take(Step::new(leader, Action::Request(command.into())))
}

/// Lets a leader or a candidate notice that it has not heard from a quorum.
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
        let leads = |id: &NodeId| status::<P>(run, *id).is_some_and(|status| status.role == Role::Leader);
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
