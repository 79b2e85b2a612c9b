//! Transfers from a PostgreSQL database to a keyspace, while the database loses its standby, restarts and
//! fails over.
//!
//! The members run the server's own [`Adapter`](synod_database::Adapter) against a [model](server). Some
//! transfers involve only the database, which then commits in one phase. After the load, nothing may stay
//! prepared, and each transfer must have all of its parts or none, as its client was told.

mod host;
mod server;

use super::http::{self, Answer, Request};
use super::setup::{self, OpenWork};
use super::{MS, Violation, report, rng_of};
use crate::cluster::{Alarms, Cluster, Output, Workload};
use crate::report::situations::situations;
use crate::script::dice::pick;
use crate::script::{Api, Script};
use host::{Event, Host, Later};
use serde_json::json;
use server::Debit;
use std::collections::BTreeMap;
use synod_api::transactions::Branch;
use synod_keyspaces::Model;
use synod_keyspaces::processes::coordinator_of;
use synod_protocols::commit::KeyOp;
use synod_protocols::{NodeId, Rng};
use synod_service::member::TaskId;
use synod_service::member::transactions::{ParticipantEffect, registration};

situations! {
    /// Situations of a long campaign.
    ALL {
        TRANSFERRED = "transfer committed at a database and a keyspace",
        COMMITTED_ALONE = "database committed in one phase",
        WAIT_CANCELLED = "database stopped waiting for its standby",
        COMMIT_UNDONE = "failover undid an unconfirmed commit",
        CONFIRMED = "adapter confirmed a state with the standby",
        TOLD = "database told a keyspace the outcome",
    }
}

const DATABASE: &str = "ledger";
const KEYSPACE: &str = "wallets";
/// Keys that count the transfers that they have received.
const WALLETS: [&str; 4] = ["a", "b", "c", "d"];
const ACCOUNTS: u64 = 16;
const CLIENTS: usize = 6;
/// Maximum pause of a client between a response and its next request.
const THINK_MAX: u64 = 100 * MS;
/// Time after which a transaction is aborted.
const TIMEOUT_MS: u64 = 1_000;
/// Time after which a client gives up waiting for a response.
const GIVE_UP: u64 = 1_500 * MS;

enum Alarm {
    /// The operator creates the keyspace and registers the database.
    Prepare,
    /// A client begins a transfer.
    Transfer,
    GiveUp(TaskId),
    Host(Event),
}

pub(super) struct Database {
    alarms: Alarms<Alarm>,
    rng: Rng,
    host: Host,
    transfers: Vec<Transfer>,
    /// Numbers of the transfers without a response.
    open: BTreeMap<TaskId, usize>,
    is_prepared: bool,
    open_work: OpenWork,
}

#[derive(Debug)]
struct Transfer {
    has_credit: bool,
    /// The outcome that its client was told.
    is_committed: Option<bool>,
}

impl Workload for Database {
    fn begin(&mut self, cluster: &mut Cluster<'_>) {
        self.alarms.set(cluster, THINK_MAX, Alarm::Prepare);
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_>, token: u32) {
        match self.alarms.take(token) {
            Alarm::Prepare => self.prepare(cluster),
            Alarm::Transfer => self.transfer(cluster),
            Alarm::GiveUp(call) => {
                cluster.cancel(call, 0);
                self.on_answer(cluster, call, &Answer::Unknown);
            }
            Alarm::Host(event) => {
                let events = self.host.on_event(cluster, event);
                self.schedule(cluster, events);
            }
        }
    }

    fn on_output(&mut self, cluster: &mut Cluster<'_>, _: u8, call: TaskId, output: Output) {
        let answer = Answer::receive(cluster, call, output);
        self.open_work.on_answer(call, &answer);
        self.on_answer(cluster, call, &answer);
    }

    fn on_participant_effect(&mut self, cluster: &mut Cluster<'_>, member: u8, effect: &ParticipantEffect) {
        match effect {
            ParticipantEffect::SendToDatabase(sent, _) => {
                let events = self.host.send(cluster, member, sent);
                self.schedule(cluster, events);
            }
            ParticipantEffect::Sweep => {
                let node = cluster.node(member);
                let registry = node.replica().expect("it has run").machine().registry();
                let Some(database) = registration::named(registry, DATABASE) else { return };
                let database = NodeId(database.id.0);
                let coordinator = coordinator_of(node.identity.as_ref().expect("it runs").charter.cluster);
                self.host.sweep(cluster, member, database, coordinator);
            }
            ParticipantEffect::Disconnect => self.host.disconnect(member),
            _ => {}
        }
    }

    fn unfinished(&mut self, cluster: &mut Cluster<'_>) -> Option<String> {
        if !self.is_prepared {
            return Some("the database is not registered".to_owned());
        }
        if !self.open.is_empty() {
            return Some("a client of the database still waits".to_owned());
        }
        if let Some(txn) = self.host.server.primary().prepared.keys().next() {
            return Some(format!("{txn} is prepared at the database"));
        }
        self.open_work.poll(cluster)
    }

    fn finish(&mut self, cluster: &mut Cluster<'_>, has_settled: bool) {
        if has_settled {
            let checked = self.check_end(cluster);
            report(cluster, checked);
        }
    }
}

impl Database {
    pub(super) fn new(script: &Script) -> Database {
        Database {
            alarms: Alarms::new(),
            rng: rng_of(script, Api::Database, 0),
            host: Host::new(rng_of(script, Api::Database, 1)),
            transfers: Vec::new(),
            open: BTreeMap::new(),
            is_prepared: false,
            open_work: OpenWork::default(),
        }
    }

    /// Takes the next step of the setup, or starts the clients and the database's faults.
    fn prepare(&mut self, cluster: &mut Cluster<'_>) {
        let is_registered = cluster
            .state_of(0)
            .is_some_and(|state| registration::named(state.registry(), DATABASE).is_some());
        if !is_registered {
            let registration = json!({"kind": "postgres", "url": "postgres://synod@ledger.example/ledger"});
            let request =
                Request::new("PUT", format!("/v1/participants/{DATABASE}")).with_body(&registration);
            request.send_to_leader(cluster, 0);
        }
        self.is_prepared =
            setup::prepare(cluster, 0, KEYSPACE, Model::Linearizable, &WALLETS) && is_registered;
        if !self.is_prepared {
            return self.alarms.set(cluster, THINK_MAX, Alarm::Prepare);
        }
        (0..CLIENTS).for_each(|_| self.think(cluster));
        self.alarms.set(cluster, 3 * THINK_MAX, Alarm::Host(Event::Fault));
    }

    fn transfer(&mut self, cluster: &mut Cluster<'_>) {
        if !cluster.has_faults() {
            return;
        }
        let Some(member) = cluster.any_member(0, &mut self.rng) else { return self.think(cluster) };
        let number = self.transfers.len();
        let has_credit = self.rng.chance(3, 4);
        let credit = vec![
            KeyOp::Add { key: pick(&mut self.rng, &WALLETS).into(), by: 1, at_least: None },
            KeyOp::Put { key: receipt(number), value: Some("1".into()), ttl: None },
        ];
        let account = self.rng.below(ACCOUNTS);
        let debit = Debit { transfer: number as u64, account, is_covered: self.rng.chance(7, 8) };

        let mut transaction = http::transaction(has_credit.then_some((KEYSPACE, credit)), TIMEOUT_MS);
        transaction.branches.push(Branch::new(DATABASE, [debit.to_statement()]));
        let call = Request::run(&transaction).send(cluster, member);
        self.transfers.push(Transfer { has_credit, is_committed: None });
        self.open.insert(call, number);
        self.alarms.set(cluster, GIVE_UP, Alarm::GiveUp(call));
    }

    fn on_answer(&mut self, cluster: &mut Cluster<'_>, call: TaskId, answer: &Answer) {
        let Some(number) = self.open.remove(&call) else { return };
        let transfer = &mut self.transfers[number];
        transfer.is_committed = match answer {
            Answer::Refused(_) => Some(false),
            _ => answer.ended().map(|ended| ended.abort.is_none()),
        };
        if transfer.is_committed == Some(true) {
            cluster.run.reach(if transfer.has_credit { TRANSFERRED } else { COMMITTED_ALONE });
        }
        self.think(cluster);
    }

    fn think(&mut self, cluster: &mut Cluster<'_>) {
        let pause = 1 + self.rng.below(THINK_MAX);
        self.alarms.set(cluster, pause, Alarm::Transfer);
    }

    fn schedule(&mut self, cluster: &mut Cluster<'_>, events: Vec<Later>) {
        events.into_iter().for_each(|(delay, event)| self.alarms.set(cluster, delay, Alarm::Host(event)));
    }

    /// Compares the keyspace and the clients' outcomes with the database, as it would be after a failover.
    fn check_end(&self, cluster: &Cluster<'_>) -> Result<(), Violation> {
        let stored = BTreeMap::from_iter(setup::stored(cluster, 0, KEYSPACE));
        let debits = self.host.server.standby().debits;
        for (number, transfer) in self.transfers.iter().enumerate() {
            let debited = debits.get(&(number as u64)).copied().unwrap_or(0);
            let credited = transfer.has_credit.then(|| stored.contains_key(receipt(number).as_bytes()));
            if debited > 1 || [credited, transfer.is_committed].contains(&Some(debited == 0)) {
                let detail =
                    format!("transfer {number} has {debited} debits; credited: {credited:?}; {transfer:?}");
                return Err(("commits are atomic and durable", detail));
            }
        }

        let balance =
            |wallet: &&str| str::from_utf8(stored.get(wallet.as_bytes())?).ok()?.parse::<usize>().ok();
        let received: usize = WALLETS.iter().filter_map(balance).sum();
        let sent = debits.keys().filter(|number| self.transfers[**number as usize].has_credit).count();
        if received != sent {
            return Err(("the money stays exact", format!("{sent} was sent, and {received} received")));
        }
        Ok(())
    }
}

/// Returns the key that a transfer writes with its credit.
fn receipt(number: usize) -> String {
    format!("transfer{number}")
}
