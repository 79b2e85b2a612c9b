//! The cost of a transaction, by the number of groups. Each group has one member, so each sync stands for one
//! round of replication.

use crate::cluster::{Cluster, Output, Workload};
use crate::report::event::NoTrace;
use crate::script::units::Span;
use crate::script::{Delay, Script};
use crate::workloads::http::{Answer, Request, transaction};
use crate::workloads::joining::Joining;
use crate::workloads::setup;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use synod_api::groups::{ChangeRange, RangeAction};
use synod_keyspaces::Model;
use synod_protocols::commit::KeyOp;
use synod_protocols::raft::Raft;
use synod_replica::LogProtocol;
use synod_service::member::TaskId;

const KEYSPACE: &str = "keys";
/// Number of measured transactions. They take less time than an expiry of versions or a checkpoint.
const TRANSACTIONS: u64 = 5;
/// Time for one request. All transactions together take one interval of the groups' reports.
const PAUSE: Span = Span::millis(100);

/// The cost of one transaction, in all groups together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cost {
    /// Messages between groups, beyond those of an idle cluster.
    pub messages: u64,
    /// Syncs.
    pub syncs: u64,
    /// Entries in the log of the first group.
    pub first_group_entries: u64,
}

/// Measures transactions that write to the last `involved` of `groups` groups. Their client asks their home.
///
/// # Panics
/// Unless `involved` is from 1 to `groups`, and that is from 2 to 16.
pub fn cost(groups: u8, involved: u8) -> Cost {
    let script = script(groups);
    let mut sink = NoTrace;
    let mut bench = Bench::start(&script, &mut sink);
    let home = groups - involved;
    let mut measure = |rounds: u64, writes: bool| {
        let before = bench.counts();
        for round in 0..rounds {
            if writes {
                bench.send(home, &put(home..groups, &round.to_string()));
            }
            bench.pass(1);
        }
        let after = bench.counts();
        [0, 1, 2].map(|at| after[at] - before[at])
    };
    let idle = measure(TRANSACTIONS, false);
    // The first transaction starts the processes.
    measure(1, true);
    let busy = measure(TRANSACTIONS, true);
    let commits = bench.outcomes.take().into_values().filter(|is_committed| *is_committed).count();
    assert_eq!(commits as u64, TRANSACTIONS + 1, "all transactions commit");

    let [messages, syncs, first_group_entries] = [0, 1, 2].map(|at| busy[at] - idle[at]);
    // Syncs are rounded down, because a new segment of a log adds one.
    Cost {
        messages: messages.div_ceil(TRANSACTIONS),
        syncs: syncs / TRANSACTIONS,
        first_group_entries: first_group_entries.div_ceil(TRANSACTIONS),
    }
}

/// Lets `clients` write to two of three groups each, with one key in each group, for a second. Returns the
/// number of transactions that each client has ended, and the number of all that have aborted.
pub fn contention(clients: usize) -> (Vec<u64>, u64) {
    let script = script(3);
    let mut sink = NoTrace;
    let mut bench = Bench::start(&script, &mut sink);
    let mut ended = vec![0; clients];
    let mut aborts = 0;
    let mut open = BTreeMap::new();
    let mut idle: Vec<usize> = (0..clients).collect();
    for _ in 0..1_000 {
        for client in idle.drain(..) {
            let groups = [[0, 1], [0, 2], [1, 2]][client % 3];
            open.insert(bench.send(groups[0], &put(groups, "hot")), client);
        }
        bench.cluster.advance(bench.cluster.run.now + Span::millis(1).0);
        for (call, is_committed) in bench.outcomes.take() {
            ended[open[&call]] += 1;
            aborts += u64::from(!is_committed);
            idle.push(open[&call]);
        }
    }
    (ended, aborts)
}

/// True for each call whose transaction has committed.
type Outcomes = Rc<RefCell<BTreeMap<TaskId, bool>>>;

struct Bench<'a> {
    cluster: Cluster<'a>,
    outcomes: Outcomes,
}

impl<'a> Bench<'a> {
    /// Starts groups that each own their [`key`].
    fn start(script: &'a Script, sink: &'a mut NoTrace) -> Bench<'a> {
        let outcomes = Outcomes::default();
        let workloads: Vec<Box<dyn Workload>> =
            vec![Box::new(outcomes.clone()), Box::new(Joining::new(script, Duration::from_millis(1)))];
        let mut bench =
            Bench { cluster: Cluster::new(LogProtocol::of::<Raft>(), script, workloads, sink), outcomes };
        bench.pass(30);
        bench.send(0, &setup::create(KEYSPACE, Model::Linearizable));
        for group in 1..script.groups {
            for (action, to) in [(RangeAction::Split, None), (RangeAction::Move, Some(u64::from(group) + 1))]
            {
                bench.pass(3);
                bench.send(
                    0,
                    &Request::post(
                        "/v1/ranges",
                        &ChangeRange { action, keyspace: KEYSPACE.into(), key: key(group), to },
                    ),
                );
            }
        }
        bench.pass(50);
        bench.outcomes.take();
        bench
    }

    fn send(&mut self, member: u8, request: &Request) -> TaskId {
        let mut call = TaskId::default();
        self.cluster.with_workload(0, |_, cluster| call = request.send(cluster, member));
        call
    }

    fn pass(&mut self, pauses: u64) {
        self.cluster.advance(self.cluster.run.now + PAUSE.0 * pauses);
    }

    fn counts(&self) -> [u64; 3] {
        [self.cluster.envelopes, self.cluster.run.counts.syncs, self.cluster.committed()]
    }
}

impl Workload for Outcomes {
    fn begin(&mut self, _: &mut Cluster<'_>) {}

    fn on_alarm(&mut self, _: &mut Cluster<'_>, _: u32) {}

    fn on_output(&mut self, cluster: &mut Cluster<'_>, _: u8, call: TaskId, output: Output) {
        let ended = Answer::receive(cluster, call, output).ended();
        self.borrow_mut().insert(call, ended.is_some_and(|ended| ended.abort.is_none()));
    }
}

fn put(groups: impl IntoIterator<Item = u8>, value: &str) -> Request {
    let puts = groups.into_iter().map(|group| KeyOp::Put {
        key: key(group),
        value: Some(value.to_owned().into()),
        ttl: None,
    });
    Request::run(&transaction([(KEYSPACE, puts.collect())], 600))
}

fn key(group: u8) -> String {
    format!("{group:02}")
}

fn script(groups: u8) -> Script {
    let fixed = Delay::Fixed(Span::millis(1));
    Script { nodes: 1, groups, latency: fixed, disk: fixed, ..Script::default() }
}
