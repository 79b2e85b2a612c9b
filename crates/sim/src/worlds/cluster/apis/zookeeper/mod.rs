//! ZooKeeper's service on every member, and clients that pipeline, watch and reconnect.
//!
//! [`network`] carries the frames and drives the services. Each [`client`] compares all that it receives with
//! the [`ledger`], which has the tree after each zxid. [`watches`] derives the due events from those trees.
//! The results of single writes come from the server's code: other tests compare them with ZooKeeper.

mod client;
mod ledger;
mod network;
mod requests;
mod watches;

use super::{Cluster, Machine, Workload, rng_of};
use crate::report::situations::situations;
use crate::script::Script;
use bytes::Bytes;
use client::Client;
use ledger::Ledger;
use network::{Alarm, Network};
use synod_protocols::log::Index;
use synod_replica::model::Context;
use synod_replica::{Outcome, WallTime};
use synod_zookeeper::Command;

const CLIENTS: u64 = 4;
/// Number of further clients that only watch all nodes, and stay with a member that lags.
const OBSERVERS: u64 = 3;
/// Timeout of their sessions, in election timeouts.
const OBSERVER_ELECTIONS: u64 = 16;
/// Shortest and longest timeout of a session, in election timeouts.
const SESSION_ELECTIONS: (u64, u64) = (4, 12);
/// Election timeouts without faults within which clients are served, and overdue sessions end.
const SETTLE_ELECTIONS: u64 = 20;

situations! {
    /// Situations of a long campaign.
    ALL {
        READ_BETWEEN_WRITES = "read answered between two writes of its pipeline",
        READ_STALE = "read without sync was stale",
        READ_SYNCED = "read followed a sync",
        WRITES_BATCHED = "several writes in one command",
        WRITE_FENCED = "write of an earlier connection refused",
        EVENT_BEFORE_OWN_WRITE = "event preceded the reply to its own write",
        EVENT_MISSED = "missed event sent after a reconnect",
        SESSION_MOVED = "session moved to another member",
        SESSION_REFUSED = "client learnt that its session had ended",
        EPHEMERALS_EXPIRED = "expiry of a session deleted nodes",
        EPHEMERALS_CLOSED = "close of a session deleted nodes",
        CLOSED_WITHOUT_LEADER = "member without a leader closed a connection",
        CLOSED_BY_SNAPSHOT = "installed snapshot closed a connection",
        CLOSED_BY_EVENTS = "too many events closed a connection",
        REFUSED_BY_LIMIT = "limit of one member refused a write",
    }
}

/// A violated promise, and its description.
type Checked = Result<(), (&'static str, String)>;

fn ensure(holds: bool, promise: &'static str, why: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err((promise, why())) }
}

fn report(cluster: &mut Cluster<'_, '_>, checked: Checked) {
    if let Err((promise, why)) = checked {
        cluster.require(promise, Err(why));
    }
}

pub(super) struct ZooKeeper {
    network: Network,
    clients: Vec<Client>,
    ledger: Ledger,
}

impl ZooKeeper {
    pub(super) fn new(script: &Script) -> ZooKeeper {
        ZooKeeper {
            network: Network::new(script, rng_of(script, CLIENTS + OBSERVERS)),
            clients: (0..CLIENTS + OBSERVERS)
                .map(|number| Client::new(script, rng_of(script, number), number >= CLIENTS))
                .collect(),
            ledger: Ledger::new(),
        }
    }
}

impl Workload for ZooKeeper {
    fn begin(&mut self, cluster: &mut Cluster<'_, '_>) {
        (0..self.clients.len()).for_each(|client| self.network.set_alarm(cluster, 1, Alarm::Client(client)));
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_, '_>, token: u32) {
        let ZooKeeper { network, clients, ledger } = self;
        match network.take_alarm(token) {
            Alarm::Client(client) => {
                let pause = clients[client].act(cluster, network, ledger);
                network.set_alarm(cluster, pause, Alarm::Client(client));
            }
            Alarm::AtClient(link) => {
                let frame = network.receive(link);
                if let Some(client) = clients.iter_mut().find(|client| client.link() == Some(link)) {
                    let checked = client.on_frame(cluster.run, ledger, frame);
                    report(cluster, checked);
                }
            }
            Alarm::AtMember(link) => network.on_arrival(cluster, link),
            Alarm::Deadline(member) => network.turn(cluster, member),
        }
    }

    fn on_command(&mut self, cluster: &mut Cluster<'_, '_>, index: Index, time: WallTime, command: Bytes) {
        if let Some(command) = Command::from_log(&command) {
            let context = Context { index, time, ..Context::default() };
            let checked = self.ledger.apply(cluster.run, &context, command.expect("a member has encoded it"));
            report(cluster, checked);
        }
    }

    fn on_turn(&mut self, cluster: &mut Cluster<'_, '_>, member: u8, replies: Vec<(u64, Outcome<Machine>)>) {
        self.network.on_replies(member, replies);
        self.network.turn(cluster, member);
    }

    fn on_lost(&mut self, cluster: &mut Cluster<'_, '_>, member: u8) {
        self.network.on_lost(cluster, member);
    }

    fn on_bumped(&mut self, cluster: &mut Cluster<'_, '_>, successor: &Machine) {
        let zxid = successor.models().zookeeper.zxid();
        let used = self.ledger.zxid();
        report(cluster, ensure(zxid >= used, "restore", || format!("the zxid fell from {used} to {zxid}")));
    }

    fn finish(&mut self, cluster: &mut Cluster<'_, '_>, calm_since: Option<u64>) {
        let now = cluster.run.now;
        let settle = SETTLE_ELECTIONS * cluster.run.script.election.0;
        let Some(since) = calm_since.filter(|since| since + settle <= now) else { return };
        let is_served = self.clients[..CLIENTS as usize].iter().any(|client| client.served_at > since);
        report(cluster, ensure(is_served, "progress", || "no client of ZooKeeper is served".into()));
        report(cluster, self.ledger.check_ended(now - settle));
    }
}
