//! The world: it sends the clients' requests, records the answers, and checks the end.

mod backup;
mod dropping;
mod operator;

use super::cluster::{OPERATOR, Shape, tell};
use super::history::{self, Observed};
use super::workload::{self, COUNTERS, ORDERS, Ops, pick};
use super::{
    COMMIT_ACROSS_GROUPS, CONDITION_ACROSS_GROUPS, OLD_SNAPSHOT, Outcome, REAL_TIME_LOST, REPEAT_AFTER_MOVE,
    SAGA_DONE, Scenario, TOO_OLD, Violation, WRONG_CLOCK_REFUSED,
};
use crate::engine::hosts::index;
use crate::engine::{Hosts, Machines, World};
use crate::report::event::{Event, Sink};
use crate::script::Delay;
use crate::script::units::Span;
use crate::worlds::keyspaces::member::{Answer, ClientRequest, KeyspaceMember, MemberEvent};
use operator::{Clocks, Operator};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::transactions::{
    Ended, HostError, Request, Response, RouteChoice, SagaRequest, Transaction,
};
use synod_keyspaces::{Keyspaces, Layout, Route, Version};
use synod_protocols::log::Ticket;
use synod_protocols::{NodeId, Rng, Time, saga};

const GROUPS: u64 = 3;

const MEMBERS: u64 = 3;

const CLIENTS: usize = 8;

/// Beginning of the load and the faults. The keyspaces exist by then.
const BEGIN: Span = Span::secs(2);

/// End of the load and the faults.
const END: Time = Time(BEGIN.0 + crate::worlds::keyspaces::SPAN.0);

/// Maximum pause of a client between an answer and its next request.
const THINK_MAX: Duration = Duration::from_millis(40);

/// Time after which a client gives up waiting for an answer.
const GIVE_UP: Duration = Duration::from_millis(900);

/// Number of seconds after the last fault in which all must end.
const SETTLE_SECONDS_MAX: u32 = 90;

/// Runs a scenario and writes events to `sink`.
pub fn run(scenario: &Scenario, sink: &mut dyn Sink) -> Outcome {
    let mut script =
        scenario.script((GROUPS * MEMBERS) as u8, Delay::Uniform(Span::millis(1), Span::millis(6)));
    script.actions.iter_mut().for_each(|timed| timed.at.0 += BEGIN.0);
    let mut rng = Rng::new(scenario.seed ^ 0x6209);
    let clock_error = Duration::from_millis(pick(&mut rng, &[2, 40]));
    let mut world = Groups {
        hosts: Hosts::new(&script, script.nodes, sink),
        shape: Shape { groups: GROUPS, members: MEMBERS, clock_error, clocks: Rc::default() },
        operator: Operator::new(scenario, &mut rng),
        rng,
        requests: Vec::new(),
        open: BTreeMap::new(),
        last_ticket: Ticket(0),
        history: Vec::new(),
        backups: Default::default(),
        idle_leaders: 0,
        violations: Vec::new(),
    };
    world.shape.add_machines(scenario, &mut world.hosts);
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
    let (reads, situations) = (history.len() as u64 - commits, hosts.run.situations);
    Outcome { world: "groups", scenario: *scenario, reads, commits, faults, situations, violations }
}

enum Alarm {
    /// A client makes its next request.
    Ask,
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
    requests: Vec<Asked>,
    /// Numbers of the requests that wait for an answer.
    open: BTreeMap<Ticket, usize>,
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
        let (number, rng) = (self.requests.len(), &mut self.rng);
        let age_max = pick(rng, &[12, 12, 300]);
        let seen = self.history.iter().rev().nth(rng.below(age_max) as usize).map(|it| it.version);
        let earlier =
            number.checked_sub(1 + rng.below(40) as usize).filter(|it| self.requests[*it].kind.is_repeated());
        let (kind, ops) = match (rng.below(24), earlier) {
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
        let request = match (kind, orders) {
            (Kind::Saga { must_fail }, Some(orders)) => {
                Request::Saga(SagaRequest::Begin(workload::saga(number, orders, must_fail)))
            }
            (Kind::Update, _) => Request::Run(Transaction { key: workload::key(number), route, ..asked }),
            (Kind::OldRead, _) => Request::Run(Transaction { at: seen, ..asked }),
            (Kind::Read, _) if ops.len() == 1 => Request::Page(asked),
            _ => Request::Run(asked),
        };
        self.begin_request(kind, request, ops);
    }

    fn begin_request(&mut self, kind: Kind, request: Request, ops: Ops) {
        let since = (self.true_time(), self.layout().map(|layout| layout.placement));
        self.requests.push(Asked { kind, request, ops, since, outcome: None });
        self.send(self.requests.len() - 1);
    }

    /// Sends a request to any member that believes that it leads.
    fn send(&mut self, number: usize) {
        let request = self.requests[number].request.clone();
        let groups = if matches!(request, Request::Saga(_)) { 1 } else { GROUPS };
        let members = (1..=groups * MEMBERS).map(NodeId);
        let leaders: Vec<NodeId> = members.filter(|id| self.hosts.machine(*id).service().leads()).collect();
        self.last_ticket.0 += 1;
        let (ticket, member) =
            (self.last_ticket, if leaders.is_empty() { NodeId(1) } else { pick(&mut self.rng, &leaders) });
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
            Answer::Host(Response::Saga(Ok(_))) => asked.outcome = Some((true, None)),
            Answer::Refused(_) if asked.kind == Kind::Keyless => asked.outcome = Some((false, None)),
            Answer::Refused(why) if why == HostError::WrongClock.to_string() => {
                self.hosts.run.reach(WRONG_CLOCK_REFUSED)
            }
            _ => {}
        }
        let think = Duration::from_nanos(1 + self.rng.below(THINK_MAX.as_nanos() as u64));
        self.hosts.alarm(self.hosts.now() + think, Alarm::Ask);
    }

    fn on_ended(&mut self, number: usize, ended: Ended) {
        let (now, placement) = (self.true_time(), self.layout().map(|layout| layout.placement));
        let (asked, code) = (&mut self.requests[number], ended.abort.as_ref().map(|abort| abort.code()));
        let outcome = (code.is_none(), ended.version);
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
            None if is_across => self.hosts.run.reach(COMMIT_ACROSS_GROUPS),
            Some("unexpected" | "overdraft") if is_across => self.hosts.run.reach(CONDITION_ACROSS_GROUPS),
            None | Some("unexpected" | "overdraft" | "unknown") => {}
            Some("too-old") => return self.hosts.run.reach(TOO_OLD),
            Some(_) => return,
        }
        let interval = (asked.kind != Kind::OldRead).then_some((asked.since.0, now));
        let version = ended.version.expect("all these transactions have a version");
        self.history.push(Observed { ops: asked.ops.clone(), ended, version, interval });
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
        self.begin_request(Kind::LastRead, Request::Run(workload::transaction(&ops)), ops);
        self.settle()?;
        self.check_backups()?;
        history::check_serial_order(&mut self.history)?;
        match history::check_real_time(&self.history) {
            Err(_) if self.operator.clocks == Clocks::Wrong => self.hosts.run.reach(REAL_TIME_LOST),
            checked => checked?,
        }
        if self.operator.clocks != Clocks::Wrong && self.operator.is_always_divided {
            history::check_true_time(&self.history)?;
        }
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
        let (sagas, known) =
            (count(Kind::Saga { must_fail: false }, Some(true)), count(Kind::Keyless, Some(true)));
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
            other => self.report("members keep running", format!("{id}: {other:?}")),
        }
    }

    fn on_alarm(&mut self, alarm: Alarm) {
        match alarm {
            Alarm::Ask if self.hosts.now() < END => self.ask(),
            Alarm::GiveUp(ticket) => self.on_answer(ticket, Answer::Unknown),
            Alarm::Backup(slot) => self.back_up(slot),
            Alarm::Operate => self.operate(),
            Alarm::Crash(member) => _ = self.as_machines().crash_if_up(index(member)),
            Alarm::Restart(member) if !self.is_up(index(member)) => self.start(index(member)),
            Alarm::Ask | Alarm::Restart(_) => {}
        }
    }

    fn stepped(&mut self, id: NodeId) {
        self.observe(id);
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
