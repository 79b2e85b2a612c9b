//! Random plans on the simulator's engine. Every saga must end with all steps done or all compensated, and no
//! money may be lost.

use super::subject::{
    Amount, Config, Intervention, Limits, Movement, Outcome, Plan, Request, SagaId, SagaRecord, Step, Wait,
};
use super::world::{ORCHESTRATOR, RETRY, World, account, intervention};
use crate::driver::simulated::{Run, faults};
use std::time::Duration;
use synod_protocols::log::Ticket;
use synod_protocols::types::NodeId;
use synod_protocols::{Rng, Wire};

#[derive(Debug, Default)]
pub struct Totals {
    pub done: u64,
    pub compensated: u64,
    pub crashes: u64,
    /// Number of reads of all accounts that returned a wrong total, and number of all such reads.
    pub anomalies: (u64, u64),
}

/// Runs one seed. Panics if a guarantee is violated.
pub fn drive(seed: u64, total: &mut Totals) {
    let banks = 2 + seed % 2;
    let script = faults(seed, banks + 1, None);
    let calls_max = if seed.is_multiple_of(3) { 4 } else { 256 };
    let config = Config { limits: Limits { calls_max, ..Limits::default() }, ..Config::default() };
    let mut run = Run::new(&script, World::new(banks, config));
    while run.tick(Duration::from_millis(80)) {
        run.at(ORCHESTRATOR, |world, rng| act(world, rng, banks));
    }
    intervene(&mut run);
    total.crashes += run.counts().crashes;
    let world = run.world();
    world.check_ended();
    world.check_money();
    total.anomalies.0 += world.anomalies.0;
    total.anomalies.1 += world.anomalies.1;
    let began = world.asked.values().filter(|asked| asked.saga.is_some() && asked.plan.is_some());
    for asked in began {
        match asked.outcome {
            Some(Outcome::Done) => total.done += 1,
            Some(Outcome::Compensated { .. }) => total.compensated += 1,
            None => {}
        }
    }
}

/// Begins a saga, cancels one, or writes a checkpoint.
fn act(world: &mut World, rng: &mut Rng, banks: u64) {
    let sagas: Vec<_> = world.asked.values().filter_map(|asked| asked.saga).collect();
    match rng.below(10) {
        0..6 => _ = world.ask(|ticket| Request::Begin { ticket, plan: plan(rng, banks) }),
        6..9 if !sagas.is_empty() => {
            let saga = sagas[rng.below(sagas.len() as u64) as usize];
            world.ask(|ticket| intervention(ticket, saga, Intervention::Cancel));
        }
        _ => world.checkpoint(),
    }
}

/// Returns a plan that moves money between accounts, one after the other or in parallel. The total stays the
/// same.
fn plan(rng: &mut Rng, banks: u64) -> Plan {
    let pairs = 1 + rng.below(3);
    let has_pivot = rng.chance(1, 2);
    let mut steps: Vec<Step> = Vec::new();
    for pair in 0..pairs {
        let from = NodeId(1 + rng.below(banks));
        let to = NodeId(1 + rng.below(banks));
        let out = format!("out{pair}");
        let own = |name: &str| Amount::Output { step: name.into() };
        let action = match rng.chance(1, 8) {
            true => Movement::Sweep { account: account(from) },
            false => {
                Movement::Debit { account: account(from), amount: Amount::Fixed { units: rng.below(90) } }
            }
        };
        let undo = Movement::Credit { account: account(from), amount: own(&out) };
        let mut step = Step::new(&out, from, action.to_bytes(), undo.to_bytes());
        if pair > 0 && rng.chance(1, 2) {
            step = step.after(&["out0"]);
        }
        step.wait = if rng.chance(1, 10) { Wait::Person } else { Wait::None };
        steps.push(step);
        let put = format!("in{pair}");
        let action = Movement::Credit { account: account(to), amount: own(&out) };
        let undo = Movement::Debit { account: account(to), amount: own(&put) };
        steps.push(Step::new(&put, to, action.to_bytes(), undo.to_bytes()).after(&[&out]));
    }
    if has_pivot {
        // All money is out, then comes the pivot, then nothing is undone any more.
        let outs: Vec<String> = (0..pairs).map(|pair| format!("out{pair}")).collect();
        let nothing = Movement::Credit { account: account(NodeId(1)), amount: Amount::Fixed { units: 0 } };
        let mut pivot = Step::new("pivot", NodeId(1), nothing.to_bytes(), nothing.to_bytes());
        (pivot.is_pivot, pivot.compensation, pivot.after) = (true, None, outs);
        for step in steps.iter_mut().filter(|step| step.name.starts_with("in")) {
            step.after.push("pivot".into());
            step.compensation = None;
        }
        steps.push(pivot);
    }
    steps.iter_mut().for_each(|step| step.retry = RETRY);
    Plan::new(steps)
}

/// Makes a request after the faults, and waits until it has had its effect.
fn ask(run: &mut Run<'_, World>, request: impl FnOnce(Ticket) -> Request) {
    run.at(ORCHESTRATOR, |world, _| world.ask(request)).expect("the orchestrator runs");
    run.pass(Duration::from_secs(10));
}

/// Resumes the steps that wait for manual intervention. The money to undo a step may have been spent, because
/// sagas are not isolated.
fn intervene(run: &mut Run<'_, World>) {
    for _ in 0..10 {
        run.pass(Duration::from_secs(10));
        let paused: Vec<_> = {
            let world = run.world();
            let has_ended = |saga: SagaId| world.history.contains(&SagaRecord::Ended { saga });
            world.paused.iter().filter(|(saga, _)| !has_ended(*saga)).cloned().collect()
        };
        for (saga, step) in paused {
            bring_money(run, saga, &step);
            ask(run, |ticket| intervention(ticket, saga, Intervention::Resume { step }));
        }
    }
}

/// Amount of a deposit from outside.
const LOAN: u64 = 1_000;

/// Deposits money where this step must be undone, because its money was spent in the meantime.
fn bring_money(run: &mut Run<'_, World>, saga: SagaId, step: &str) {
    let began = run.world().history.iter().find_map(|record| match record {
        SagaRecord::Began { saga: other, plan } if *other == saga => Some(plan.clone()),
        _ => None,
    });
    let plan = began.expect("it was begun");
    let planned = plan.steps.iter().find(|planned| planned.name == step);
    let to = planned.expect("the step is of the plan").service;
    let amount = Amount::Fixed { units: LOAN };
    let loan = Movement::Credit { account: account(to), amount: amount.clone() }.to_bytes();
    let back = Movement::Debit { account: account(to), amount }.to_bytes();
    let steps = vec![Step::new("loan", to, loan, back)];
    ask(run, |ticket| Request::Begin { ticket, plan: Plan::new(steps) });
    run.world().lent += LOAN;
}
