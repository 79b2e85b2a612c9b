//! Sends the clients' requests, records the responses, and checks the end.

use super::history::{self, Observed};
use super::requests::{self, COUNTERS, KEYSPACES, ORDERS, Ops};
use super::{
    Alarm, Asked, COMMIT_ACROSS_GROUPS, CONDITION_ACROSS_GROUPS, FENCED_COMMIT, Holder, Kind, OLD_SNAPSHOT,
    Phase, READ_WITHOUT_WAIT, REAL_TIME_LOST, REPEAT_AFTER_DROP, REPEAT_AFTER_MOVE, Ranges, SAGA_DONE,
    TOO_OLD, Violation, WRONG_CLOCK_REFUSED, is_without_snapshots,
};
use super::{state, true_time};
use crate::cluster::Cluster;
use crate::cluster::{Output, Workload};
use crate::script::dice::pick;
use crate::workloads::MS;
use crate::workloads::clocks::are_misleading;
use crate::workloads::http::Request;
use crate::workloads::http::{Answer, Ended, Page};
use crate::workloads::report;
use crate::workloads::setup::{self, layout, saga_in};
use synod_api::locks::ClaimStatus;
use synod_api::transactions::{Route, RouteChoice, TransactionRequest};
use synod_keyspaces::GroupState;
use synod_keyspaces::Receipt;
use synod_locks::Sequencer;
use synod_protocols::commit::{Found, KeyOp};
use synod_service::member::TaskId;

pub(super) const CLIENTS: usize = 8;

/// Time after which a transaction has usually locked its keys, and has not ended.
const OVERWRITE_DELAY: u64 = 20 * MS;

/// Maximum pause of a client between an answer and its next request.
const THINK_MAX: u64 = 40 * MS;

/// Time after which a client gives up waiting for an answer.
const GIVE_UP: u64 = 900 * MS;

impl Workload for Ranges {
    fn begin(&mut self, cluster: &mut Cluster<'_>) {
        self.alarms.set(cluster, 0, Alarm::Operate);
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_>, token: u32) {
        match self.alarms.take(token) {
            Alarm::Ask if self.surplus_clients > 0 => self.surplus_clients -= 1,
            Alarm::Ask if cluster.has_faults() => self.ask(cluster),
            Alarm::Ask => {}
            Alarm::GiveUp(call) => {
                cluster.cancel(call, 0);
                self.on_answer(cluster, call, &Answer::Unknown);
            }
            Alarm::Backup(slot) => self.back_up(cluster, slot),
            Alarm::Overwrite(ops) => {
                self.surplus_clients += 1;
                self.begin_transaction(cluster, Kind::Update, ops);
            }
            Alarm::Operate => self.operate(cluster),
            Alarm::Unmute => super::operator::set_muted(cluster, false),
        }
    }

    fn on_output(&mut self, cluster: &mut Cluster<'_>, _: u8, call: TaskId, output: Output) {
        let answer = Answer::receive(cluster, call, output);
        if let Some(ClaimStatus { sequencer: Some(text), .. }) = answer.body() {
            let sequencer = Sequencer::try_from(text.as_bytes()).expect("it is valid");
            self.holders.push(Holder { sequencer, is_released: false, lost: None });
        }
        self.open_work.on_answer(call, &answer);
        self.on_answer(cluster, call, &answer);
    }

    fn on_applied(&mut self, cluster: &mut Cluster<'_>, member: u8) {
        if cluster.node(member).group < cluster.run.script.groups {
            self.observe(cluster, member);
        }
    }

    /// Retries requests until all outcomes are known, and waits until all groups are idle. The last backup
    /// then follows a commit that the first group may not have heard of.
    fn unfinished(&mut self, cluster: &mut Cluster<'_>) -> Option<String> {
        let is_open =
            |it: &usize| self.requests[*it].kind.is_repeated() && self.requests[*it].outcome.is_none();
        let open: Vec<usize> = (0..self.requests.len()).filter(is_open).collect();
        if !open.is_empty() {
            open.iter().for_each(|number| self.send(cluster, *number));
            return Some(format!("the requests {open:?} have no outcome"));
        }
        if self.backups.is_running() {
            return Some("a backup has not ended".into());
        }
        if let Some(why) = super::operator::leftover(cluster).or_else(|| self.open_work.poll(cluster)) {
            return Some(why);
        }

        match self.phase {
            Phase::Setup => {}
            Phase::Load => {
                let add = requests::add(pick(&mut self.rng, &COUNTERS), 1);
                self.begin_transaction(cluster, Kind::Update, [(KEYSPACES[0], vec![add])].into());
                self.phase = Phase::LastUpdate;
            }
            Phase::LastUpdate => {
                self.back_up_now(cluster);
                self.phase = Phase::LastBackup;
            }
            Phase::LastBackup => {
                self.begin_transaction(cluster, Kind::LastRead, requests::everything());
                self.phase = Phase::LastRead;
            }
            Phase::LastRead => return None,
        }
        Some(format!("the clients of ranges are in the phase {:?}", self.phase))
    }

    fn finish(&mut self, cluster: &mut Cluster<'_>, has_settled: bool) {
        if has_settled {
            let checked = self.check_end(cluster);
            report(cluster, checked);
        }
    }
}

/// Clients.
impl Ranges {
    fn ask(&mut self, cluster: &mut Cluster<'_>) {
        let number = self.requests.len();
        let rng = &mut self.rng;
        let age_max = pick(rng, &[12, 12, 300]);
        let seen = self.history.iter().rev().nth(rng.below(age_max) as usize).map(|it| it.version);
        let earlier =
            number.checked_sub(1 + rng.below(40) as usize).filter(|it| self.requests[*it].kind.is_repeated());
        let (kind, ops) = match (rng.below(24), earlier) {
            _ if is_without_snapshots(cluster) => {
                let (reader, writer) = requests::read_and_overwrite(rng);
                self.alarms.set(cluster, OVERWRITE_DELAY, Alarm::Overwrite(writer));
                (Kind::Update, reader)
            }
            (0..=3, Some(earlier)) => return self.send(cluster, earlier),
            (4, _) => (Kind::Saga { must_fail: rng.chance(1, 3) }, Ops::new()),
            (5, _) => {
                (Kind::Keyless, [(ORDERS, [1, 2].map(|at| requests::add(COUNTERS[at], 1)).into())].into())
            }
            (6 | 7, _) if seen.is_some() => (Kind::OldRead, requests::reads(rng, 3)),
            (8..=10, _) => (Kind::Read, requests::everything()),
            (11..=14, _) => (Kind::Read, requests::reads(rng, 1)),
            _ => (Kind::Update, requests::update(rng, number, seen)),
        };
        let asked = requests::transaction(&ops);
        // In a cluster of one group, two-phase commit has no version.
        let is_forced = self.operator.is_always_divided && rng.chance(1, 8);
        let route = if is_forced { RouteChoice::TwoPhase } else { RouteChoice::Auto };
        let is_fenced = kind.is_repeated() && rng.chance(1, if kind == Kind::Update { 5 } else { 2 });
        let holder = self.holders.len().checked_sub(pick(rng, &[1, 1, 1, 1, 1, 2])).filter(|_| is_fenced);
        let mut request = match kind {
            Kind::Saga { must_fail } => requests::saga(must_fail),
            Kind::Update => Request::run(&TransactionRequest { route, ..asked }),
            Kind::OldRead => {
                Request::run(&TransactionRequest { at: seen.map(|it| it.0.to_string()), ..asked })
            }
            Kind::Read => requests::read(&ops),
            _ => Request::run(&asked),
        };
        request.headers.sequencer = holder.map(|it| self.holders[it].sequencer.to_string());
        self.begin_request(cluster, kind, request, ops, holder);
    }

    pub(super) fn begin_transaction(&mut self, cluster: &mut Cluster<'_>, kind: Kind, ops: Ops) {
        self.begin_request(cluster, kind, Request::run(&requests::transaction(&ops)), ops, None);
    }

    fn begin_request(
        &mut self,
        cluster: &mut Cluster<'_>,
        kind: Kind,
        request: Request,
        ops: Ops,
        holder: Option<usize>,
    ) {
        let has_key = matches!(kind, Kind::Update | Kind::Saga { .. } | Kind::Scratch(_));
        let request = request.with_key(has_key.then(|| self.requests.len().to_string()));
        let since = (true_time(cluster), layout(cluster).map(|layout| layout.placement));
        self.requests.push(Asked { kind, request, ops, holder, saga: None, txn: None, since, outcome: None });
        self.send(cluster, self.requests.len() - 1);
    }

    /// Sends a request to any member of any group, or to one that believes that it leads.
    pub(super) fn send(&mut self, cluster: &mut Cluster<'_>, number: usize) {
        let asked = &self.requests[number];
        let needs_leader = self.rng.chance(1, 2);
        let is_removed = |group: &u8| {
            layout(cluster).is_some_and(|it| it.groups[usize::from(*group)].state == GroupState::Removed)
        };
        let members: Vec<u8> = (0..setup::joined(cluster))
            .filter(|group| !cluster.is_settling || !is_removed(group))
            .flat_map(|group| cluster.machines_of(group))
            .filter(|it| if needs_leader { cluster.leads(*it) } else { cluster.node(*it).is_up() })
            .collect();
        if members.is_empty() {
            return self.think(cluster, number, GIVE_UP);
        }
        let call = asked.request.send(cluster, pick(&mut self.rng, &members));
        self.open.insert(call, number);
        self.alarms.set(cluster, GIVE_UP, Alarm::GiveUp(call));
    }

    fn on_answer(&mut self, cluster: &mut Cluster<'_>, call: TaskId, answer: &Answer) {
        let Some(number) = self.open.remove(&call) else { return };
        let asked = &mut self.requests[number];
        if let Some(ended) = answer.ended().or_else(|| Some(as_transaction(&asked.ops, answer.page()?))) {
            self.on_ended(cluster, number, ended);
        } else if let Some(saga) = answer.saga() {
            asked.outcome = Some((true, None));
            asked.saga = Some(saga);
        } else {
            match answer.code() {
                Some("sequencer-stale") => self.on_fenced(cluster, number),
                Some(_) if asked.kind == Kind::Keyless => asked.outcome = Some((false, None)),
                Some("wrong-clock") => cluster.run.reach(WRONG_CLOCK_REFUSED),
                _ => {}
            }
        }
        // Clients back off after a refusal.
        self.think(cluster, number, if answer.code().is_some() { 4 * THINK_MAX } else { THINK_MAX });
    }

    /// Schedules the next request of the client that has sent this one, unless that was the operator.
    fn think(&mut self, cluster: &mut Cluster<'_>, number: usize, longest: u64) {
        if !matches!(self.requests[number].kind, Kind::Scratch(_)) {
            self.alarms.set(cluster, 1 + self.rng.below(longest), Alarm::Ask);
        }
    }

    fn on_ended(&mut self, cluster: &mut Cluster<'_>, number: usize, ended: Ended) {
        let now = true_time(cluster);
        let placement = layout(cluster).map(|layout| layout.placement);
        let asked = &mut self.requests[number];
        let code = ended.abort.as_deref();
        let outcome = (code.is_none(), ended.version);
        let first = asked.txn.get_or_insert_with(|| ended.txn.clone());
        if *first != ended.txn && asked.kind != Kind::LastRead {
            return cluster
                .violation("a repeated request has one id", format!("{first}, and then {ended:?}"));
        }
        if let Kind::Scratch(space) = asked.kind {
            let is_retry = asked.outcome.replace(outcome).is_some();
            if is_retry && state(cluster, 1).is_some_and(|it| it.registry().keyspace_on_log(space).is_none())
            {
                cluster.run.reach(REPEAT_AFTER_DROP);
            }
            return;
        }
        match asked.outcome {
            _ if asked.kind == Kind::LastRead && code.is_some() => return,
            Some(first) if first != outcome => {
                return cluster.violation(
                    "a repeated request has one outcome",
                    format!("{first:?}, and then {ended:?}"),
                );
            }
            Some(_) if placement != asked.since.1 => return cluster.run.reach(REPEAT_AFTER_MOVE),
            Some(_) => return,
            None => asked.outcome = Some(outcome),
        }
        let is_across = ended.route == Route::TwoPhase && asked.ops.len() == 1;
        match code {
            _ if asked.kind == Kind::Keyless => return,
            None if asked.kind == Kind::OldRead => cluster.run.reach(OLD_SNAPSHOT),
            None if asked.holder.is_some() => cluster.run.reach(FENCED_COMMIT),
            None if is_across => cluster.run.reach(COMMIT_ACROSS_GROUPS),
            Some("unexpected" | "overdraft") if is_across => cluster.run.reach(CONDITION_ACROSS_GROUPS),
            None | Some("unexpected" | "overdraft" | "unknown" | "failed") => {}
            Some("too-old") => return cluster.run.reach(TOO_OLD),
            Some(_) => return,
        }
        let interval = (asked.kind != Kind::OldRead).then_some((asked.since.0, now));
        // Clients do not get the version of an abort. It is missing here only if its group has just gone
        // down.
        let stored = |group| match asked.receipt_in(cluster.state_of(group)?.keyspaces())? {
            Receipt::Transaction { outcome } => Some(outcome.version),
            _ => None,
        };
        let Some(version) = ended.version.or_else(|| (0..cluster.run.script.groups).find_map(stored)) else {
            return assert!(code.is_some(), "every commit has a version");
        };
        if version > now && asked.kind == Kind::Read && !are_misleading(cluster.run.script) {
            cluster.run.reach(READ_WITHOUT_WAIT);
        }
        let lock_lost = asked.holder.and_then(|it| self.holders[it].lost);
        self.history.push(Observed {
            ops: asked.ops.clone(),
            ended,
            version,
            revealed: version,
            interval,
            lock_lost,
        });
    }
}

/// The end of a run.
impl Ranges {
    fn check_end(&mut self, cluster: &mut Cluster<'_>) -> Result<(), Violation> {
        self.check_backups()?;
        history::check_serial_order(&mut self.history)?;
        history::check_fencing(&self.history, are_misleading(cluster.run.script))?;
        match history::check_real_time(&self.history) {
            Err(_) if are_misleading(cluster.run.script) => cluster.run.reach(REAL_TIME_LOST),
            checked => checked?,
        }
        if !are_misleading(cluster.run.script)
            && self.operator.is_always_divided
            && self.operator.first_lead_us == Some(0)
        {
            history::check_true_time(&self.history)?;
        }
        self.check_lead(cluster)?;
        self.check_orders(cluster)
    }

    fn check_orders(&mut self, cluster: &mut Cluster<'_>) -> Result<(), Violation> {
        let pairs = setup::stored(cluster, 0, ORDERS);
        let counter =
            |key: &str| str::from_utf8(&pairs.iter().find(|it| it.0 == key)?.1).ok()?.parse::<usize>().ok();
        let count = |kind, outcome| {
            self.requests.iter().filter(|it| it.kind == kind && it.outcome.map(|it| it.0) == outcome).count()
        };
        // A saga that has lost its lock during its last step may end either way.
        let is_done = |it: &&Asked| match it.saga.filter(|_| it.kind == Kind::Saga { must_fail: false }) {
            Some(id) if it.holder.is_some() => state(cluster, 1)
                .and_then(|state| saga_in(state, id))
                .is_some_and(|saga| saga.backward.is_none()),
            begun => begun.is_some(),
        };
        let sagas = self.requests.iter().filter(is_done).count();
        if sagas > 0 && self.operator.is_always_divided {
            cluster.run.reach(SAGA_DONE);
        }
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

/// Converts the result of a plain read to that of a transaction with its only operation.
fn as_transaction(ops: &Ops, Page { mut pairs, more, version, .. }: Page) -> Ended {
    let (name, ops) = ops.first_key_value().expect("it has read a keyspace");
    let found = match ops[0] {
        KeyOp::Get { .. } => pairs.pop().map_or(Found::Missing, |(_, value)| Found::Value { value }),
        _ => Found::Pairs {
            pairs: pairs
                .into_iter()
                .map(|(key, value)| (String::from_utf8_lossy(&key).into(), value))
                .collect(),
            more,
        },
    };
    Ended {
        txn: String::new(),
        abort: None,
        route: Route::Snapshot,
        version,
        answers: vec![((*name).into(), vec![found])],
    }
}
