//! Every interleaving of two-phase commit with two participants.

use super::party::TwoPhase;
use super::subject::Limits;
use super::world::{World, transfer};
use crate::driver::explore::{Budget, Found, Kept, explore};
use synod_protocols::types::NodeId;

const STATES_MAX: usize = 40_000;

/// Explores a transfer.
fn transfers(what: &str, budget: Budget) -> Found {
    let mut world: World<TwoPhase> = World::new(2, Limits::default());
    world.run_txn(NodeId(10), &transfer("a", "b", 30));
    let mut committed = 0;
    let mut aborted = 0;
    let remembers = |world: &World<TwoPhase>, digest: &mut _| world.oracle.fingerprint(digest);
    let found = explore(Kept::new(world), budget, STATES_MAX, remembers, |world| {
        committed += usize::from(world.oracle.commits == 2);
        aborted += usize::from(world.oracle.aborts > 0);
        if world.is_quiet() && world.oracle.commits != 1 {
            world.check_money();
        }
    });
    println!("2pc, 2 participants, {what}: {found:?}, {committed} committed everywhere, {aborted} aborted");
    assert!(committed > 0 && aborted > 0, "no run committed, or none aborted");
    found
}

#[test]
fn two_participants_agree_in_every_interleaving_of_messages_and_timers() {
    let found = transfers("2 timeouts", Budget { timeouts: 2, crashes: 0 });
    assert!(found.is_complete, "not all states were visited");
}

#[test]
fn two_participants_agree_if_any_machine_crashes_at_any_moment() {
    transfers("1 timeout, 1 crash", Budget { timeouts: 1, crashes: 1 });
}
