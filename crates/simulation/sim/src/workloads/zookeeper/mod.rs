//! ZooKeeper's clients, which pipeline, watch, reconnect and [log in](logins), beside [`imports`].
//!
//! [`network`] carries the frames. Each [`client`] compares all that it receives with
//! the [`ledger`], which has the tree after each zxid. [`watches`] derives the due events from those trees.
//! The results of single writes come from the server's code: other tests compare them with ZooKeeper.

mod client;
mod imports;
mod ledger;
mod logins;
mod network;
mod requests;
mod watches;

use super::{Cluster, Workload, report, rng_of};
use crate::cluster::{Logged, Output};
use crate::report::situations::situations;
use crate::script::Api;
use crate::script::Script;
use client::Client;
use imports::Importer;
use ledger::Ledger;
use logins::Logins;
pub(super) use network::frames;
use network::{Alarm, Network};
use synod_service::Machine;
use synod_service::member::{Notice, TaskId};
use synod_zookeeper::Command;
use synod_zookeeper::Limit;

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
        READ_BATCHED = "read in a command of writes",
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
        LOGIN_ACCEPTED = "client of ZooKeeper served after its login",
        LOGIN_REFUSED = "client of ZooKeeper refused without a valid login",
        LOGIN_REVOKED = "revocation closed a connection of ZooKeeper",
        SASL_ACCEPTED = "login with SASL accepted",
        SASL_REFUSED = "login with SASL refused",
        IMPORT_FINISHED = "subtree imported beside running clients",
        IMPORT_REMOVED = "nodes of an unfinished import removed",
        CLOSED_BY_IMPORT = "import closed the connection of a watcher",
    }
}

/// A violated promise, and its description.
type Checked = Result<(), (&'static str, String)>;

fn ensure(holds: bool, promise: &'static str, why: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err((promise, why())) }
}

pub(super) struct ZooKeeper {
    network: Network,
    clients: Vec<Client>,
    ledger: Ledger,
    logins: Logins,
    importer: Importer,
}

impl ZooKeeper {
    pub(super) fn new(script: &Script) -> ZooKeeper {
        ZooKeeper {
            network: Network::new(rng_of(script, Api::ZooKeeper, CLIENTS + OBSERVERS)),
            clients: (0..CLIENTS + OBSERVERS)
                .map(|number| Client::new(script, rng_of(script, Api::ZooKeeper, number), number >= CLIENTS))
                .collect(),
            ledger: Ledger::new(),
            logins: Logins::new(rng_of(script, Api::ZooKeeper, CLIENTS + OBSERVERS + 1)),
            importer: Importer::new(rng_of(script, Api::ZooKeeper, CLIENTS + OBSERVERS + 2)),
        }
    }
}

impl Workload for ZooKeeper {
    fn begin(&mut self, cluster: &mut Cluster<'_>) {
        (0..self.clients.len()).for_each(|client| self.network.alarms.set(cluster, 1, Alarm::Client(client)));
        self.network.alarms.set(cluster, 1, Alarm::Import);
        self.network.alarms.set(cluster, 1, Alarm::Silence);
        if cluster.run.script.users > 0 {
            self.network.alarms.set(cluster, 1, Alarm::Logins);
        }
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_>, token: u32) {
        let ZooKeeper { network, clients, ledger, logins, importer } = self;
        match network.alarms.take(token) {
            Alarm::Client(_) | Alarm::Logins | Alarm::Import if cluster.is_settling => {}
            Alarm::Client(client) => {
                let pause = clients[client].act(cluster, network, ledger);
                network.alarms.set(cluster, pause, Alarm::Client(client));
            }
            Alarm::AtClient(link) => {
                let frame = network.receive(link);
                if let Some(client) = clients.iter_mut().find(|client| client.link() == Some(link)) {
                    let checked = client.on_frame(&mut cluster.run, ledger, frame);
                    report(cluster, checked);
                }
            }
            Alarm::AtMember(link) => network.on_arrival(cluster, link),
            Alarm::Import => {
                importer.act(cluster, ledger.zxid());
                network.alarms.set(cluster, cluster.run.script.election.0 / 2, Alarm::Import);
            }
            Alarm::Silence => {
                network.check_silence(cluster);
                network.alarms.set(cluster, cluster.run.script.election.0, Alarm::Silence);
            }
            Alarm::Logins => {
                logins.act(cluster, ledger);
                network.alarms.set(cluster, cluster.run.script.election.0 / 4, Alarm::Logins);
            }
        }
    }

    fn on_command(&mut self, cluster: &mut Cluster<'_>, Logged { context, command }: &Logged) {
        if let Some(command) = Command::from_log(command) {
            let checked = self.ledger.apply(
                &mut cluster.run,
                &mut self.importer,
                context,
                command.expect("a member has encoded it"),
            );
            report(cluster, checked);
            self.logins.check_writes(cluster, &self.ledger);
        }
    }

    fn on_output(&mut self, cluster: &mut Cluster<'_>, member: u8, call: TaskId, output: Output) {
        match self.network.has(call) {
            true => self.network.on_output(cluster, member, call, output),
            false => self.logins.on_output(cluster, member, call, output),
        }
    }

    fn on_notice(&mut self, cluster: &mut Cluster<'_>, _: u8, notice: &Notice) {
        match notice {
            Notice::Limit { name, .. } if *name == Limit::Events.name() => {
                cluster.run.reach(CLOSED_BY_EVENTS)
            }
            Notice::Limit { name, .. } if *name == Limit::Ephemerals.name() => {
                cluster.run.reach(REFUSED_BY_LIMIT)
            }
            _ => {}
        }
    }

    fn on_bumped(&mut self, cluster: &mut Cluster<'_>, successor: &Machine) {
        report(cluster, self.ledger.check_successor(&successor.models().zookeeper));
    }

    fn unfinished(&mut self, cluster: &mut Cluster<'_>) -> Option<String> {
        self.ledger.check_ended(cluster.run.now).err().map(|(_, why)| why)
    }

    fn is_served(&self, since: u64) -> bool {
        self.clients[..CLIENTS as usize].iter().any(|client| client.served_at > since)
    }

    fn check_progress(&mut self, cluster: &mut Cluster<'_>, since: u64) {
        let now = cluster.run.now;
        let settle = SETTLE_ELECTIONS * cluster.run.script.election.0;
        if now < since + settle {
            return;
        }
        report(
            cluster,
            ensure(self.is_served(since), "progress", || "no client of ZooKeeper is served".into()),
        );
        report(cluster, self.ledger.check_ended(now - settle));
    }
}
