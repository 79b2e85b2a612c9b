//! The bank world: clients that transfer and read, a simulated operator, and the checks.

use super::actor::{Actor, Balances, BankRequest, Branches, Told};
use super::faults::{Point, point};
use super::outcome::{Outcome, verdicts};
use super::parts::{deposit_step, machines};
use super::{BALANCE, BankOp, Protocol, Scenario, account};
use crate::engine::hosts::index;
use crate::engine::{Hosts, MachineInput, Machines as _, World};
use crate::invariants::atomicity::Decisions;
use crate::report::event::{Event, Sink};
use crate::script::Script;
use bytes::Bytes;
use litemap::LiteMap;
use std::time::Duration;
use synod_check::history::{Call, Handle, Header, Nanos, Outcome as Ended, Recorder, Reply};
use synod_protocols::commit::{ByParticipant, Decision};
use synod_protocols::log::Ticket;
use synod_protocols::saga::SagaId;
use synod_protocols::{NodeId, Rng, Time, Wire};

/// Time limit for everything to finish after the last fault.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum amount of a transfer.
const AMOUNT_MAX: u64 = 60;

/// Time that the operator takes to examine a paused saga step.
const LOOKED_AT: Duration = Duration::from_millis(500);

/// Time after the load in which other sagas may still return the money that a compensation lacks. The
/// operator only retries until then.
const RETRIED_FOR: Duration = Duration::from_secs(5);

/// Runs a scenario and writes events to `sink`.
pub fn run(scenario: &Scenario, sink: &mut dyn Sink) -> Outcome {
    let script = scenario.script();
    let mut world = Banks::new(*scenario, &script, sink);
    world.plan_load();
    world.point = point(scenario);
    world.hosts.alarm(Time::ZERO + scenario.span, Alarm::Recover);
    world.advance(Time::ZERO + scenario.span + Duration::from_secs(2) + TIMEOUT);
    world.finish()
}

/// A scheduled event of this world.
#[derive(Clone, Debug)]
pub(super) enum Alarm {
    Transfer {
        from: NodeId,
        to: NodeId,
        amount: u64,
    },
    Read,
    /// The operator has examined a paused saga step.
    Looked {
        at: NodeId,
        saga: SagaId,
        step: String,
    },
    /// Restarts a machine that crashed at its crash point.
    Restart(NodeId),
    /// Ends all faults.
    Recover,
}

type Machines<'a> = Hosts<'a, dyn Actor, Alarm>;

pub(super) struct Banks<'a> {
    pub(super) scenario: Scenario,
    hosts: Machines<'a>,
    rng: Rng,
    recorder: Recorder,
    clients: LiteMap<Ticket, Client>,
    names: LiteMap<String, Ticket>,
    decisions: Decisions,
    violations: Vec<String>,
    /// Coordinator of the last request.
    coordinator: Option<NodeId>,
    /// Crash point, if the scenario has one.
    point: Option<Point>,
    counted: Option<u64>,
    /// Time at which the first client received a result.
    pub(super) known: Option<Time>,
    /// Decisions made or applied: time, machine, kind and decision.
    pub(super) decision_log: Vec<DecisionUse>,
    tickets: u64,
    /// Number of successful reads, and of those with a wrong sum.
    reads: (u64, u64),
    waits: u64,
}

/// Use of a decision by a machine.
pub(super) struct DecisionUse {
    pub(super) at: Time,
    pub(super) machine: NodeId,
    pub(super) stage: DecisionStage,
    pub(super) decision: Decision,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DecisionStage {
    Decided,
    Applied,
}

/// A client request.
struct Client {
    is_read: bool,
    handle: Option<Handle>,
    decision: Option<Decision>,
}

impl<'a> Banks<'a> {
    /// Creates the world and starts all machines.
    pub(super) fn new(scenario: Scenario, script: &'a Script, sink: &'a mut dyn Sink) -> Banks<'a> {
        let mut header = Header::new("bank");
        let initial = (1..=scenario.participants).map(|id| (account(NodeId(id)), BALANCE.into()));
        header.initial = serde_json::Value::Object(initial.collect());
        header.more.insert("overdraft".into(), false.into());
        let mut hosts = Hosts::new(script, script.nodes, sink);
        machines(&scenario).into_iter().for_each(|machine| hosts.add(machine));
        let mut world = Banks {
            scenario,
            hosts,
            rng: Rng::new(scenario.seed),
            recorder: Recorder::new(header),
            clients: LiteMap::new(),
            names: LiteMap::new(),
            decisions: Decisions::default(),
            violations: Vec::new(),
            coordinator: None,
            point: None,
            counted: None,
            known: None,
            decision_log: Vec::new(),
            tickets: 0,
            reads: (0, 0),
            waits: 0,
        };
        world.begin();
        world
    }

    fn note(&mut self, text: impl FnOnce() -> String) {
        if self.hosts.run.shows {
            self.hosts.run.show(&Event::Note { text: text() });
        }
    }

    fn moment(&mut self) -> Time {
        Time(self.rng.below(self.scenario.span.as_nanos() as u64))
    }

    fn plan_load(&mut self) {
        let banks = self.scenario.participants;
        for _ in 0..self.scenario.transfers {
            let from = 1 + self.rng.below(banks);
            let to = 1 + (from + self.rng.below(banks - 1)) % banks;
            let from = NodeId(from);
            let to = NodeId(to);
            let amount = 1 + self.rng.below(AMOUNT_MAX);
            let at = self.moment();
            self.hosts.alarm(at, Alarm::Transfer { from, to, amount });
        }
        for _ in 0..self.scenario.reads {
            let at = self.moment();
            self.hosts.alarm(at, Alarm::Read);
        }
        // One more read after everything has finished.
        self.hosts.alarm(Time::ZERO + self.scenario.span + TIMEOUT, Alarm::Read);
    }
}

impl<'a> World<'a> for Banks<'a> {
    type Machine = dyn Actor;
    type Alarm = Alarm;

    fn hosts(&self) -> &Machines<'a> {
        &self.hosts
    }

    fn hosts_mut(&mut self) -> &mut Machines<'a> {
        &mut self.hosts
    }

    fn hear(&mut self, id: NodeId, told: Told) {
        match told {
            Told::Opened(ticket, name) => {
                self.note(|| format!("{id} opens {name}"));
                self.names.insert(name, ticket);
            }
            Told::Refused(ticket, why) => {
                let handle = self.clients.get_mut(&ticket).and_then(|client| client.handle.take());
                let now = Nanos(self.hosts.now().0);
                handle.into_iter().for_each(|handle| self.recorder.complete(now, handle, Ended::fail(&why)));
            }
            Told::Decided(name, decision, answers) => {
                self.record_decision(id, DecisionStage::Decided, &name, decision);
                self.tell_client(&name, decision, &answers);
            }
            Told::Ended(name, decision) => {
                if let Err(why) = self.decisions.on_applied(id, &name, decision) {
                    self.report("atomicity", why);
                }
                self.record_decision(id, DecisionStage::Applied, &name, decision);
            }
            Told::Waits(saga, step) => {
                self.waits += 1;
                let at = self.hosts.now() + LOOKED_AT;
                self.hosts.alarm(at, Alarm::Looked { at: id, saga, step });
            }
            Told::Intercepted | Told::Other => {}
        }
    }

    fn on_alarm(&mut self, alarm: Alarm) {
        match alarm {
            Alarm::Transfer { from, to, amount } => self.transfer(from, to, amount),
            Alarm::Read => self.read(),
            Alarm::Looked { at, saga, step } => self.resolve(at, saga, step),
            Alarm::Restart(id) => drop(self.as_machines().restart(index(id))),
            Alarm::Recover => self.as_machines().recover(),
        }
    }

    fn report(&mut self, promise: &'static str, detail: String) {
        self.hosts.run.show(&Event::Violation { promise, detail: &detail });
        self.violations.push(detail);
    }

    fn leads(&self) -> Option<NodeId> {
        self.coordinator
    }

    /// Crashes a machine when it reaches its crash point.
    fn stepped(&mut self, id: NodeId) {
        let Some(Point { whom, step, down }) = self.point else { return };
        if self.coordinator.is_none() || whom.or(self.coordinator) != Some(id) {
            return;
        }
        let steps = self.hosts.machine(id).steps();
        let begun = *self.counted.get_or_insert(steps);
        if steps >= begun + step && self.hosts.machine(id).is_up() {
            self.point = None;
            self.as_machines().crash_if_up(index(id));
            let end = Time::ZERO + self.scenario.span;
            self.hosts.alarm((self.hosts.now() + down).min(end), Alarm::Restart(id));
        }
    }
}

/// Client operations.
impl Banks<'_> {
    fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }

    /// Sends a transaction to the current coordinator. Returns `None` if no coordinator is available.
    pub(super) fn ask(&mut self, branches: Branches, is_read: bool) -> Option<NodeId> {
        self.ask_for(branches, is_read, None)
    }

    fn ask_for(&mut self, branches: Branches, is_read: bool, handle: Option<Handle>) -> Option<NodeId> {
        let ticket = self.ticket();
        self.clients.insert(ticket, Client { is_read, handle, decision: None });
        let asked = BankRequest::Run(branches);
        let takes = |id: &NodeId| self.hosts.is_awake(*id) && self.hosts.machine(*id).takes(&asked);
        let found = self.hosts.ids().filter(|id| *id >= self.scenario.coordinator()).find(takes);
        self.coordinator = found.or(self.coordinator);
        found.into_iter().for_each(|id| self.feed(id, MachineInput::Request((ticket, asked.clone()))));
        found
    }

    fn transfer(&mut self, from: NodeId, to: NodeId, amount: u64) {
        let mut call = Call::new("transfer");
        call.more.insert("from".into(), account(from).into());
        call.more.insert("to".into(), account(to).into());
        call.more.insert("amount".into(), amount.into());
        let client = format!("c{}", self.tickets + 1);
        let handle = self.recorder.invoke(Nanos(self.hosts.now().0), &client, call);
        self.note(|| format!("{client} transfers {amount} from {} to {}", account(from), account(to)));
        let branches = self.place(transfer(from, to, amount));
        self.ask_for(branches, false, Some(handle));
    }

    fn read(&mut self) {
        let client = format!("c{}", self.tickets + 1);
        let handle = self.recorder.invoke(Nanos(self.hosts.now().0), &client, Call::new("read"));
        if self.scenario.protocol.isolates() {
            let all = (1..=self.scenario.participants).map(NodeId);
            let branches = all.map(|id| (id, vec![BankOp::Balance { account: account(id) }])).collect();
            let branches = self.place(branches);
            self.ask_for(branches, true, Some(handle));
            return;
        }
        let seen = self.balances();
        let outcome = match seen.len() as u64 == self.scenario.participants {
            true => {
                self.count_read(seen.values().sum());
                Ended::Ok(Reply::value(to_json(seen)))
            }
            false => Ended::fail("a bank is down"),
        };
        self.recorder.complete(Nanos(self.hosts.now().0), handle, outcome);
    }

    /// Moves all operations to the first bank if all accounts are in one partition.
    fn place(&self, branches: Branches) -> Branches {
        match self.scenario.protocol {
            Protocol::Avoid => {
                let ops = branches.into_iter().flat_map(|(_, ops)| ops).collect();
                [(NodeId(1), ops)].into_iter().collect()
            }
            _ => branches,
        }
    }

    fn record_decision(&mut self, id: NodeId, stage: DecisionStage, name: &str, decision: Decision) {
        self.note(|| match stage {
            DecisionStage::Decided => format!("{id} has decided: {decision} {name}"),
            DecisionStage::Applied => format!("{id} applies: {decision} {name}"),
        });
        self.decision_log.push(DecisionUse { at: self.hosts.now(), machine: id, stage, decision });
        if let Err(why) = self.decisions.on_decided(id, name, decision) {
            self.report("atomicity", why);
        }
    }

    fn tell_client(&mut self, name: &str, decision: Decision, answers: &ByParticipant) {
        let Some(client) = self.names.get(name).and_then(|ticket| self.clients.get_mut(ticket)) else {
            return;
        };
        if client.decision.replace(decision).is_some() {
            return;
        }
        self.known.get_or_insert(self.hosts.now());
        let is_read = client.is_read;
        let handle = client.handle.take();
        let outcome = match (decision, is_read) {
            (Decision::Abort, _) => Ended::fail("aborted"),
            (Decision::Commit, false) => Ended::Ok(Reply::none()),
            (Decision::Commit, true) => {
                let read = |bytes: &Bytes| Vec::<u64>::from_bytes(bytes.clone()).unwrap_or_default();
                let balances: Vec<u64> = answers.values().flat_map(read).collect();
                self.count_read(balances.iter().sum());
                let accounts = (1..=self.scenario.participants).map(|id| account(NodeId(id)));
                Ended::Ok(Reply::value(to_json(accounts.zip(balances))))
            }
        };
        let now = Nanos(self.hosts.now().0);
        handle.into_iter().for_each(|handle| self.recorder.complete(now, handle, outcome.clone()));
    }

    fn count_read(&mut self, total: u64) {
        let is_wrong = total != self.scenario.participants * BALANCE;
        self.reads.0 += 1;
        self.reads.1 += u64::from(is_wrong);
        if is_wrong && self.scenario.protocol.isolates() {
            self.report("isolation", format!("a committed read found a total of {total}"));
        }
    }
}

/// Manual resolution of paused saga steps.
impl Banks<'_> {
    /// Resumes a step whose compensation was refused, because the money that it takes back was spent. If no
    /// other saga returns that money, the operator first transfers it from another account.
    fn resolve(&mut self, at: NodeId, saga: SagaId, step: String) {
        let now = self.hosts.now();
        let is_settled = now >= Time::ZERO + self.scenario.span + RETRIED_FOR;
        if is_settled && let Some((from, to, amount)) = self.missing_money(&step) {
            self.transfer(from, to, amount);
            // The operator looks again when the money has arrived.
            return self.hosts.alarm(now + LOOKED_AT, Alarm::Looked { at, saga, step });
        }
        let ticket = self.ticket();
        self.feed(at, MachineInput::Request((ticket, BankRequest::Resume(saga, step))));
    }

    /// Returns a transfer from the richest account, after which the step can be compensated whatever its
    /// amount. `None` if the account already has enough.
    fn missing_money(&self, step: &str) -> Option<(NodeId, NodeId, u64)> {
        let balances = self.balances();
        let balance = |id: &NodeId| balances.get(&account(*id)).copied();
        let ids = (1..=self.scenario.participants).map(NodeId);
        let to = ids.clone().find(|id| step == deposit_step(&account(*id)))?;
        let missing = AMOUNT_MAX.saturating_sub(balance(&to)?);
        let from = ids.max_by_key(balance)?;
        (missing > 0).then_some((from, to, missing))
    }
}

/// Observation of the machines, and the final checks.
impl Banks<'_> {
    pub(super) fn balances(&self) -> Balances {
        self.hosts.machines().flat_map(|(_, actor)| actor.balances()).collect()
    }

    pub(super) fn locks(&self) -> Vec<String> {
        self.hosts.machines().flat_map(|(_, actor)| actor.locks()).collect()
    }

    pub(super) fn now(&self) -> Time {
        self.hosts.now()
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.hosts.ids().collect()
    }

    /// Returns the machines that hold locks.
    pub(super) fn locked(&self) -> Vec<NodeId> {
        let machines = self.hosts.machines();
        machines.filter(|(_, actor)| !actor.locks().is_empty()).map(|(id, _)| id).collect()
    }

    /// Returns the first result that a client received.
    pub(super) fn first_decision(&self) -> Option<Decision> {
        self.clients.values().find_map(|client| client.decision)
    }

    pub(super) fn violations(&self) -> &[String] {
        &self.violations
    }

    /// True if all transactions must end. A bank that abstains because of a damaged disk may block
    /// transactions forever. Members of a log may abstain, because the others replace them.
    fn owes_an_end(&self) -> bool {
        let is_helped = |id: NodeId| self.scenario.protocol.is_on_log() && id >= self.scenario.coordinator();
        self.hosts.machines().all(|(id, actor)| !actor.is_damaged() || is_helped(id))
    }

    fn finish(mut self) -> Outcome {
        let Scenario { participants, protocol, .. } = self.scenario;
        let total = self.balances().values().sum::<u64>();
        let all = participants * BALANCE;
        let mut stalls = Vec::new();
        let locks = self.locks();
        if !locks.is_empty() {
            stalls.push(format!("locks are still held long after the last fault: {}", locks.join(", ")));
        }
        let open: Vec<String> = self.hosts.machines().flat_map(|(_, actor)| actor.open_sagas()).collect();
        if !open.is_empty() {
            stalls.push(format!("sagas did not end: {}", open.join(", ")));
        }
        let owes_an_end = self.owes_an_end();
        // Balances cannot be summed if a bank abstains or a transaction is in doubt.
        if total != all && owes_an_end && stalls.is_empty() {
            self.violations
                .push(format!("the total of all accounts is {total} at the end, instead of {all}"));
        }
        if !owes_an_end {
            stalls.clear();
        }
        let count = |decision| {
            let is_so = |client: &&Client| !client.is_read && client.decision == decision;
            self.clients.values().filter(is_so).count() as u64
        };
        let committed = count(Some(Decision::Commit));
        let aborted = count(Some(Decision::Abort));
        let unknown = count(None);
        let history = self.recorder.finish();
        let verdicts = verdicts(&history, protocol.isolates());
        if protocol.isolates() {
            for (model, _) in verdicts.iter().filter(|(_, answer)| answer == "no") {
                self.violations.push(format!("the clients' history is not {model}"));
            }
        }
        Outcome {
            scenario: self.scenario,
            committed,
            aborted,
            unknown,
            reads: self.reads.0,
            wrong_reads: self.reads.1,
            messages: self.hosts.run.counts.messages,
            money: (total, all),
            waits: self.waits,
            violations: self.violations,
            stalls,
            history,
            verdicts,
        }
    }
}

/// Converts balances to a JSON object.
pub(super) fn to_json(
    balances: impl IntoIterator<Item = (String, u64)>,
) -> serde_json::Map<String, serde_json::Value> {
    balances.into_iter().map(|(account, balance)| (account, balance.into())).collect()
}

/// Creates a transfer between the accounts of two banks.
pub(super) fn transfer(from: NodeId, to: NodeId, amount: u64) -> Branches {
    let mut branches = Branches::new();
    branches.entry(from).or_default().push(BankOp::Debit { account: account(from), amount });
    branches.entry(to).or_default().push(BankOp::Credit { account: account(to), amount });
    branches
}
