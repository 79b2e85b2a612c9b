//! The world: it sends the clients' requests, records the answers, and checks the end.

mod backup;
mod dropping;
mod locks;
mod members;
mod operator;

use super::cluster::{OPERATOR, Shape, tell};
use super::history::{self, Observed};
use super::workload::{self, COUNTERS, ORDERS, Ops, pick};
use super::{
    COMMIT_ACROSS_GROUPS, CONDITION_ACROSS_GROUPS, FENCED_COMMIT, OLD_SNAPSHOT, Outcome, REAL_TIME_LOST,
    REPEAT_AFTER_DROP, REPEAT_AFTER_MOVE, SAGA_DONE, Scenario, TOO_OLD, Violation, WRONG_CLOCK_REFUSED,
};
use crate::engine::hosts::index;
use crate::engine::{Hosts, Machines, World};
use crate::report::event::{Event, Sink};
use crate::script::OperatorChange;
use crate::script::swarm::Fault;
use crate::script::units::Span;
use crate::worlds::keyspaces::member::{Answer, ClientRequest, KeyspaceMember, MemberEvent};
use locks::{Holder, saga_in};
use operator::Operator;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::transactions::{
    Ended, HostError, Request, Response, RouteChoice, SagaRequest, Transaction,
};
use synod_keyspaces::{KeyspaceId, Keyspaces, Layout, Route, Version};
use synod_protocols::commit::TxnId;
use synod_protocols::log::Ticket;
use synod_protocols::{NodeId, Rng, Time, saga};

const GROUPS: u64 = 3;

const MEMBERS: u64 = 3;

const CLIENTS: usize = 8;

/// Beginning of the load and the faults. The keyspaces exist by then.
const BEGIN: Span = Span::secs(2);

/// End of the load and the faults.
const END: Time = Time(BEGIN.0 + crate::worlds::keyspaces::SPAN.0);

/// The time in which clients only write. Snapshots raise the groups' clocks, which hides a commit that fails
/// to do so.
const WITHOUT_SNAPSHOTS: std::ops::Range<u64> = BEGIN.0 + Span::secs(2).0..BEGIN.0 + Span::secs(3).0;

/// Time after which a transaction has usually locked its keys, and has not ended.
const OVERWRITE_DELAY: Duration = Duration::from_millis(20);

/// Maximum pause of a client between an answer and its next request.
const THINK_MAX: Duration = Duration::from_millis(40);

/// Time after which a client gives up waiting for an answer.
const GIVE_UP: Duration = Duration::from_millis(900);

/// Number of seconds after the last fault in which all must end.
const SETTLE_SECONDS_MAX: u32 = 90;

/// Runs a scenario and writes events to `sink`.
pub fn run(scenario: &Scenario, sink: &mut dyn Sink) -> Outcome {
    let (mut script, kinds) = super::faults::script(scenario, (GROUPS * MEMBERS) as u8);
    script.actions.iter_mut().for_each(|timed| timed.at.0 += BEGIN.0);
    let mut rng = Rng::new(scenario.seed ^ 0x6209);
    let clock_error = Duration::from_millis(pick(&mut rng, &[2, 40]));
    let has_spares = kinds.contains(&Fault::Churn) || kinds.contains(&Fault::Replaced);
    let shape = Shape { groups: GROUPS, members: MEMBERS, has_spares, clock_error, clocks: Rc::default() };
    let mut world = Groups {
        hosts: Hosts::new(&script, shape.machines() as u8, sink),
        shape,
        operator: Operator::new(scenario, &kinds, &mut rng),
        rng,
        replaced: BTreeMap::new(),
        repaired: BTreeSet::new(),
        twin: None,
        holders: Vec::new(),
        requests: Vec::new(),
        open: BTreeMap::new(),
        surplus_clients: 0,
        last_ticket: Ticket(0),
        history: Vec::new(),
        backups: Default::default(),
        idle_leaders: 0,
        violations: Vec::new(),
    };
    world.shape.add_machines(scenario, &mut world.hosts);
    world.begin_clocks();
    world.begin();
    world.operate();
    if !world.operator.has_drops {
        world.schedule_backups();
    }
    (0..CLIENTS).for_each(|_| world.hosts.alarm(Time(BEGIN.0), Alarm::Ask));
    world.advance(END);
    let faults = world.hosts.run.counts.faults;
    world.as_machines().recover();
    if let Err((invariant, detail)) = world.settle().and_then(|()| world.check_end()) {
        world.report(invariant, detail);
    }
    let Groups { hosts, history, violations, .. } = world;
    let commits = history.iter().filter(|it| it.writes()).count() as u64;
    let reads = history.len() as u64 - commits;
    let situations = hosts.run.situations;
    Outcome { world: "groups", scenario: *scenario, reads, commits, faults, situations, violations }
}

enum Alarm {
    /// A client makes its next request.
    Ask,
    /// A further client makes a single request.
    Overwrite(Ops),
    GiveUp(Ticket),
    Backup(usize),
    Operate,
    Crash(NodeId),
    Restart(NodeId),
}

struct Groups<'a> {
    hosts: Hosts<'a, KeyspaceMember, Alarm>,
    shape: Shape,
    operator: Operator,
    rng: Rng,
    /// The member that each group replaces; `None` when that is done.
    replaced: BTreeMap<u64, Option<NodeId>>,
    repaired: BTreeSet<NodeId>,
    /// The first process of a member, while its second one is connected.
    twin: Option<KeyspaceMember>,
    holders: Vec<Holder>,
    requests: Vec<Asked>,
    /// Numbers of the requests that wait for an answer.
    open: BTreeMap<Ticket, usize>,
    surplus_clients: usize,
    last_ticket: Ticket,
    history: Vec<Observed>,
    backups: backup::Backups,
    /// Number of leaders that had nothing open when the operator last asked.
    idle_leaders: u64,
    violations: Vec<String>,
}

/// A request, with all its repetitions.
struct Asked {
    kind: Kind,
    request: Request,
    ops: Ops,
    /// Number of the holder on whose sequencer it depends.
    holder: Option<usize>,
    saga: Option<saga::SagaId>,
    txn: Option<TxnId>,
    /// True time of the first attempt, and the placement then.
    since: (Version, Option<Version>),
    /// True if it has taken effect, with its version. `None` while that is unknown.
    outcome: Option<(bool, Option<Version>)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read,
    OldRead,
    /// A read that is repeated until it succeeds.
    LastRead,
    Update,
    /// An addition to the two middle counters of the orders. It has no key, and is never repeated.
    Keyless,
    /// A write to the keyspace that is dropped, which had this id at the first attempt.
    Scratch(KeyspaceId),
    Saga {
        must_fail: bool,
    },
}

impl Kind {
    fn is_repeated(self) -> bool {
        matches!(self, Kind::LastRead | Kind::Update | Kind::Saga { .. })
    }
}

/// Clients.
impl Groups<'_> {
    fn state(&self, group: u64) -> Option<&Keyspaces> {
        self.shape.state(&self.hosts, group)
    }

    fn layout(&self) -> Option<&Layout> {
        Some(&self.state(1)?.membership()?.layout)
    }

    fn true_time(&self) -> Version {
        Version(self.shape.clocks.true_time(self.hosts.now()).as_micros() as u64)
    }

    fn ask(&mut self) {
        let orders = self.state(1).and_then(|state| state.registry().keyspace(ORDERS)).map(|space| space.id);
        let number = self.requests.len();
        let rng = &mut self.rng;
        let age_max = pick(rng, &[12, 12, 300]);
        let seen = self.history.iter().rev().nth(rng.below(age_max) as usize).map(|it| it.version);
        let earlier =
            number.checked_sub(1 + rng.below(40) as usize).filter(|it| self.requests[*it].kind.is_repeated());
        let (kind, ops) = match (rng.below(24), earlier) {
            _ if WITHOUT_SNAPSHOTS.contains(&self.hosts.now().0) => {
                let (reader, writer) = workload::read_and_overwrite(rng);
                self.hosts.alarm(self.hosts.now() + OVERWRITE_DELAY, Alarm::Overwrite(writer));
                (Kind::Update, reader)
            }
            (0..=3, Some(earlier)) => return self.send(earlier),
            (4, _) if orders.is_some() => (Kind::Saga { must_fail: rng.chance(1, 3) }, Ops::new()),
            (5, _) => {
                (Kind::Keyless, [(ORDERS, [1, 2].map(|at| workload::add(COUNTERS[at], 1)).into())].into())
            }
            (6 | 7, _) if seen.is_some() => (Kind::OldRead, workload::reads(rng, 3)),
            (8..=10, _) => (Kind::Read, workload::everything()),
            (11..=14, _) => (Kind::Read, workload::reads(rng, 1)),
            _ => (Kind::Update, workload::update(rng, number, seen)),
        };
        let asked = workload::transaction(&ops);
        // In a cluster of one group, two-phase commit has no version.
        let is_forced = self.operator.is_always_divided && rng.chance(1, 8);
        let route = if is_forced { RouteChoice::TwoPhase } else { RouteChoice::Auto };
        let is_fenced = kind.is_repeated() && rng.chance(1, if kind == Kind::Update { 5 } else { 2 });
        let holder = self.holders.len().checked_sub(pick(rng, &[1, 1, 1, 1, 1, 2])).filter(|_| is_fenced);
        let guard = holder.map(|it| self.holders[it].sequencer.guard()).unwrap_or_default();
        let request = match (kind, orders) {
            (Kind::Saga { must_fail }, Some(orders)) => {
                Request::Saga(SagaRequest::Begin(workload::saga(number, orders, must_fail, guard)))
            }
            (Kind::Update, _) => {
                Request::Run(Transaction { key: workload::key(number), route, guard, ..asked })
            }
            (Kind::OldRead, _) => Request::Run(Transaction { at: seen, ..asked }),
            (Kind::Read, _) if ops.len() == 1 => Request::Page(asked),
            _ => Request::Run(asked),
        };
        self.begin_request(kind, request, ops, holder);
    }

    fn begin_request(&mut self, kind: Kind, request: Request, ops: Ops, holder: Option<usize>) {
        let since = (self.true_time(), self.layout().map(|layout| layout.placement));
        self.requests.push(Asked { kind, request, ops, holder, saga: None, txn: None, since, outcome: None });
        self.send(self.requests.len() - 1);
    }

    /// Sends a request to any member that believes that it leads.
    fn send(&mut self, number: usize) {
        let request = self.requests[number].request.clone();
        let groups = if matches!(request, Request::Saga(_)) { 1 } else { GROUPS };
        let members = (1..=groups).flat_map(|group| self.shape.members_of(group));
        let leaders: Vec<NodeId> = members.filter(|id| self.hosts.machine(*id).service().leads()).collect();
        self.last_ticket.0 += 1;
        let ticket = self.last_ticket;
        let member = if leaders.is_empty() { NodeId(1) } else { pick(&mut self.rng, &leaders) };
        if self.hosts.run.shows {
            self.hosts.run.show(&Event::Note { text: format!("request {number} to {member}: {request:?}") });
        }
        self.open.insert(ticket, number);
        self.hosts.alarm(self.hosts.now() + GIVE_UP, Alarm::GiveUp(ticket));
        // Among several groups, the timestamps alone must keep a replaced leader from stale answers.
        let wrap =
            if self.operator.is_always_divided { ClientRequest::Host } else { ClientRequest::Confirmed };
        tell(self, member, ticket, wrap(request));
    }

    fn on_answer(&mut self, ticket: Ticket, answer: Answer) {
        let Some(number) = self.open.remove(&ticket) else { return };
        if self.hosts.run.shows {
            self.hosts.run.show(&Event::Note { text: format!("request {number} gets {answer:?}") });
        }
        let asked = &mut self.requests[number];
        match answer {
            Answer::Host(Response::Ended(ended)) => self.on_ended(number, ended),
            Answer::Host(Response::Saga(Ok(saga))) => {
                (asked.outcome, asked.saga) = (Some((true, None)), Some(saga))
            }
            Answer::Refused(why) if why == HostError::Fenced.to_string() => self.on_fenced(number),
            Answer::Refused(_) if asked.kind == Kind::Keyless => asked.outcome = Some((false, None)),
            Answer::Refused(why) if why == HostError::WrongClock.to_string() => {
                self.hosts.run.reach(WRONG_CLOCK_REFUSED)
            }
            _ => {}
        }
        // The operator has sent this one.
        if matches!(self.requests[number].kind, Kind::Scratch(_)) {
            return;
        }
        let think = Duration::from_nanos(1 + self.rng.below(THINK_MAX.as_nanos() as u64));
        self.hosts.alarm(self.hosts.now() + think, Alarm::Ask);
    }

    fn on_ended(&mut self, number: usize, ended: Ended) {
        let now = self.true_time();
        let placement = self.layout().map(|layout| layout.placement);
        let asked = &mut self.requests[number];
        let code = ended.abort.as_ref().map(|abort| abort.code());
        let outcome = (code.is_none(), ended.version);
        let first = *asked.txn.get_or_insert(ended.txn);
        if first != ended.txn && asked.kind != Kind::LastRead {
            return self.report("a repeated request has one id", format!("{first}, and then {ended:?}"));
        }
        if let Kind::Scratch(space) = asked.kind {
            let is_retry = asked.outcome.replace(outcome).is_some();
            if is_retry && self.state(1).is_some_and(|it| it.registry().keyspace_on_log(space).is_none()) {
                self.hosts.run.reach(REPEAT_AFTER_DROP);
            }
            return;
        }
        match asked.outcome {
            _ if asked.kind == Kind::LastRead && code.is_some() => return,
            Some(first) if first != outcome => {
                return self
                    .report("a repeated request has one outcome", format!("{first:?}, and then {ended:?}"));
            }
            Some(_) if placement != asked.since.1 => return self.hosts.run.reach(REPEAT_AFTER_MOVE),
            Some(_) => return,
            None => asked.outcome = Some(outcome),
        }
        let is_across = ended.route == Route::TwoPhase && asked.ops.len() == 1;
        match code {
            _ if asked.kind == Kind::Keyless => return,
            None if asked.kind == Kind::OldRead => self.hosts.run.reach(OLD_SNAPSHOT),
            None if asked.holder.is_some() => self.hosts.run.reach(FENCED_COMMIT),
            None if is_across => self.hosts.run.reach(COMMIT_ACROSS_GROUPS),
            Some("unexpected" | "overdraft") if is_across => self.hosts.run.reach(CONDITION_ACROSS_GROUPS),
            None | Some("unexpected" | "overdraft" | "unknown") => {}
            Some("too-old") => return self.hosts.run.reach(TOO_OLD),
            Some(_) => return,
        }
        let interval = (asked.kind != Kind::OldRead).then_some((asked.since.0, now));
        let version = ended.version.expect("all these transactions have a version");
        let lock_lost = asked.holder.and_then(|it| self.holders[it].lost);
        self.history.push(Observed { ops: asked.ops.clone(), ended, version, interval, lock_lost });
    }
}

/// The end of a run.
impl Groups<'_> {
    /// Repeats requests until all outcomes are known, and waits until all groups are idle.
    fn settle(&mut self) -> Result<(), Violation> {
        let mut why = String::new();
        for _ in 0..SETTLE_SECONDS_MAX {
            self.advance(self.hosts.now() + Duration::from_secs(1));
            self.idle_leaders = 0;
            for leader in
                (1..=GROUPS).filter_map(|group| self.shape.leader(&self.hosts, group)).collect::<Vec<_>>()
            {
                tell(self, leader, OPERATOR, ClientRequest::Host(Request::Stats { must_be_complete: true }));
            }
            let is_open =
                |it: &usize| self.requests[*it].kind.is_repeated() && self.requests[*it].outcome.is_none();
            let open: Vec<usize> = (0..self.requests.len()).filter(is_open).collect();
            why = match self.leftover() {
                _ if !open.is_empty() => format!("the requests {open:?} have no outcome"),
                _ if self.idle_leaders < GROUPS => "transactions or sagas are open".into(),
                _ if self.backups.is_running() => "a backup has not ended".into(),
                Some(leftover) => leftover,
                None => return Ok(()),
            };
            open.into_iter().for_each(|number| self.send(number));
        }
        Err(("nothing is left after the faults", why))
    }

    fn check_end(&mut self) -> Result<(), Violation> {
        self.back_up_when_idle()?;
        let ops = workload::everything();
        self.begin_request(Kind::LastRead, Request::Run(workload::transaction(&ops)), ops, None);
        self.settle()?;
        self.check_backups()?;
        history::check_serial_order(&mut self.history)?;
        history::check_fencing(&self.history, self.operator.clocks.are_misleading())?;
        match history::check_real_time(&self.history) {
            Err(_) if self.operator.clocks.are_misleading() => self.hosts.run.reach(REAL_TIME_LOST),
            checked => checked?,
        }
        if !self.operator.clocks.are_misleading() && self.operator.is_always_divided {
            history::check_true_time(&self.history)?;
        }
        self.check_lead()?;
        self.check_orders()
    }

    fn check_orders(&self) -> Result<(), Violation> {
        let counter = |key: &str| {
            let space = self.state(1)?.registry().keyspace(ORDERS)?.id;
            let owner = self.layout().map_or(1, |layout| layout.owner(space, key.as_bytes()).0);
            str::from_utf8(&self.state(owner)?.value(space, key.as_bytes()).ok()??)
                .ok()?
                .parse::<usize>()
                .ok()
        };
        let count = |kind, outcome| {
            self.requests.iter().filter(|it| it.kind == kind && it.outcome.map(|it| it.0) == outcome).count()
        };
        // A saga that has lost its lock during its last step may end either way.
        let is_done = |it: &&Asked| match it.saga.filter(|_| it.kind == Kind::Saga { must_fail: false }) {
            Some(id) if it.holder.is_some() => {
                self.state(1).and_then(|state| saga_in(state, id)).is_some_and(|saga| saga.backward.is_none())
            }
            begun => begun.is_some(),
        };
        let sagas = self.requests.iter().filter(is_done).count();
        let known = count(Kind::Keyless, Some(true));
        let keyless = known..=known + count(Kind::Keyless, None);
        match COUNTERS.map(counter) {
            [Some(a), Some(b), Some(c), Some(d)]
                if [a, d] == [sagas; 2] && b == c && keyless.contains(&b) =>
            {
                Ok(())
            }
            found => Err((
                "work takes effect once",
                format!("{found:?} after {sagas} sagas, {keyless:?} additions"),
            )),
        }
    }
}

impl<'a> World<'a> for Groups<'a> {
    type Machine = KeyspaceMember;
    type Alarm = Alarm;

    fn hosts(&self) -> &Hosts<'a, KeyspaceMember, Alarm> {
        &self.hosts
    }

    /// Every step of a machine goes through here, so the wall clocks are set here.
    fn hosts_mut(&mut self) -> &mut Hosts<'a, KeyspaceMember, Alarm> {
        self.shape.clocks.now.set(self.hosts.now());
        &mut self.hosts
    }

    fn hear(&mut self, id: NodeId, event: MemberEvent) {
        match event {
            MemberEvent::Answer(OPERATOR, Answer::Host(Response::Stats(stats))) => {
                self.idle_leaders += u64::from(stats.sagas + stats.waiting + stats.transactions == 0);
            }
            MemberEvent::Answer(ticket, answer) => self.on_answer(ticket, answer),
            MemberEvent::Saga(saga::Event::Ended { outcome: saga::Outcome::Done, .. })
                if self.operator.is_always_divided =>
            {
                self.hosts.run.reach(SAGA_DONE)
            }
            MemberEvent::Saga(saga::Event::Ended { .. }) => {}
            MemberEvent::Held(sequencer) => {
                self.holders.push(Holder { sequencer, is_released: false, lost: None })
            }
            MemberEvent::Broken(_) if self.hosts.machine(id).has_lost_data() => {}
            other => self.report("members keep running", format!("{id}: {other:?}")),
        }
    }

    fn on_alarm(&mut self, alarm: Alarm) {
        match alarm {
            Alarm::Ask if self.surplus_clients > 0 => self.surplus_clients -= 1,
            Alarm::Ask if self.hosts.now() < END => self.ask(),
            Alarm::GiveUp(ticket) => self.on_answer(ticket, Answer::Unknown),
            Alarm::Backup(slot) => self.back_up(slot),
            Alarm::Overwrite(ops) => {
                let asked =
                    Transaction { key: workload::key(self.requests.len()), ..workload::transaction(&ops) };
                self.surplus_clients += 1;
                self.begin_request(Kind::Update, Request::Run(asked), ops, None);
            }
            Alarm::Operate => self.operate(),
            Alarm::Crash(member) => _ = self.as_machines().crash_if_up(index(member)),
            Alarm::Restart(member) if !self.is_up(index(member)) => self.start(index(member)),
            Alarm::Ask | Alarm::Restart(_) => {}
        }
    }

    fn stepped(&mut self, id: NodeId) {
        self.observe_member(id);
        self.hosts.machine(id).service().stored().hide_damage(true);
        self.observe(id);
        self.hosts.machine(id).service().stored().hide_damage(false);
    }

    fn on_twin(&mut self, id: NodeId, is_start: bool) -> bool {
        self.change_twin(id, is_start)
    }

    fn on_change(&mut self, change: OperatorChange) {
        self.change_members(change);
    }

    fn report(&mut self, promise: &'static str, detail: String) {
        self.hosts.run.show(&Event::Violation { promise, detail: &detail });
        self.violations.push(format!("{promise}: {detail}"));
    }

    /// Returns the leader of one of the groups. They take turns every millisecond.
    fn leads(&self) -> Option<NodeId> {
        self.shape.leader(&self.hosts, 1 + self.hosts.now().0 / 1_000_000 % GROUPS)
    }
}
