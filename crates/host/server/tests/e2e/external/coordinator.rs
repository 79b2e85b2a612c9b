//! Coordinator of two-phase commit for tests. It hosts the protocol's own code, with adapters as
//! participants.

#![allow(dead_code, unreachable_pub, reason = "each test file uses its part")]

use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use synod_protocols::commit::{
    AbortReason, Config, Coordinator, CoordinatorRecord, Decision, Event, Message, Request, TxnId,
};
use synod_protocols::contract::{Effects, Input, Process, Recovery};
use synod_protocols::log::Ticket;
use synod_protocols::{NodeId, Time};
use synod_server::participants::Postgres;
use tokio::sync::{mpsc, oneshot};

/// Log of the coordinator. Clones share it, so it survives the coordinator.
#[derive(Clone, Default)]
pub struct Journal {
    records: Arc<Mutex<Vec<CoordinatorRecord>>>,
}

impl Journal {
    pub fn records(&self) -> Vec<CoordinatorRecord> {
        self.records.lock().expect("no panic").clone()
    }

    fn append(&self, records: Vec<CoordinatorRecord>) {
        self.records.lock().expect("no panic").extend(records);
    }
}

/// Result of a transaction.
#[derive(Debug)]
pub struct Outcome {
    pub txn: TxnId,
    pub decision: Decision,
    pub answers: BTreeMap<NodeId, Bytes>,
    pub why: Option<AbortReason>,
}

/// Point at which the coordinator crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// After all votes, before the decision.
    BeforeDecision,
    /// After the commit is durable, before anyone is told.
    AfterDecision,
}

struct Order {
    branches: BTreeMap<NodeId, Bytes>,
    reply: oneshot::Sender<Outcome>,
}

/// A running coordinator. Dropping it is a crash, after which its messages may still arrive.
pub struct Running {
    orders: mpsc::UnboundedSender<Order>,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Running {
    /// Starts a coordinator with the records of its log. `death` makes it crash at that point of its first
    /// transaction.
    pub fn start(
        id: NodeId,
        journal: &Journal,
        adapters: &BTreeMap<NodeId, Arc<Postgres>>,
        death: Option<Death>,
    ) -> Running {
        let (orders, inbox) = mpsc::unbounded_channel();
        let host = Host::new(id, journal.clone(), adapters.clone(), death);
        Running { orders, task: tokio::spawn(host.run(inbox)) }
    }

    /// Runs a transaction. Returns `None` if the coordinator crashes.
    pub async fn transact(&self, branches: BTreeMap<NodeId, Bytes>) -> Option<Outcome> {
        let (reply, outcome) = oneshot::channel();
        self.orders.send(Order { branches, reply }).ok()?;
        outcome.await.ok()
    }

    pub async fn until_dead(mut self) {
        let _ = (&mut self.task).await;
    }
}

struct Host {
    coordinator: Coordinator,
    journal: Journal,
    adapters: BTreeMap<NodeId, Arc<Postgres>>,
    origin: Instant,
    effects: Effects<Coordinator>,
    waiting: BTreeMap<Ticket, oneshot::Sender<Outcome>>,
    named: BTreeMap<TxnId, oneshot::Sender<Outcome>>,
    responses: mpsc::UnboundedSender<(NodeId, Message)>,
    heard: mpsc::UnboundedReceiver<(NodeId, Message)>,
    tickets: u64,
    death: Option<Death>,
    votes: usize,
}

impl Host {
    fn new(
        id: NodeId,
        journal: Journal,
        adapters: BTreeMap<NodeId, Arc<Postgres>>,
        death: Option<Death>,
    ) -> Host {
        let mut effects = Effects::new();
        let mut config = Config::new(id);
        // Longer timeouts, because tests share their machine with builds.
        (config.timing.vote, config.limits.transactions_max) = (Duration::from_secs(5), 4_096);
        let records = journal.records();
        let mut records = records.into_iter();
        let recovery = match records.len() {
            0 => Recovery::First,
            _ => Recovery::Resume { records: &mut records },
        };
        let coordinator = Coordinator::recover(config, recovery, (), Time::ZERO, &mut effects);
        let (responses, heard) = mpsc::unbounded_channel();
        let waiting = BTreeMap::new();
        let named = BTreeMap::new();
        let origin = Instant::now();
        Host {
            coordinator,
            journal,
            adapters,
            origin,
            effects,
            waiting,
            named,
            responses,
            heard,
            tickets: 0,
            death,
            votes: 0,
        }
    }

    fn now(&self) -> Time {
        Time::ZERO + self.origin.elapsed()
    }

    async fn run(mut self, mut orders: mpsc::UnboundedReceiver<Order>) {
        self.ask_about_what_is_in_doubt();
        loop {
            if !self.carry_out() {
                return;
            }
            let deadline = self.coordinator.deadline();
            let wait = deadline.map_or(Duration::from_secs(3_600), |deadline| deadline.since(self.now()));
            tokio::select! {
                order = orders.recv() => match order {
                    Some(order) => self.on_order(order),
                    None => return,
                },
                heard = self.heard.recv() => {
                    let (from, message) = heard.expect("this host can speak to itself");
                    if !self.on_message(from, message) {
                        return;
                    }
                }
                () = tokio::time::sleep(wait) => self.step(Input::Timeout),
            }
            // Everything that is waiting is synced together.
            while let Ok(order) = orders.try_recv() {
                self.on_order(order);
            }
            while let Ok((from, message)) = self.heard.try_recv() {
                if !self.on_message(from, message) {
                    return;
                }
            }
        }
    }

    fn step(&mut self, input: Input<Coordinator>) {
        let now = self.now();
        self.coordinator.step(now, input, &mut self.effects);
    }

    fn on_order(&mut self, order: Order) {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.waiting.insert(ticket, order.reply);
        self.step(Input::Request(Request::Run { ticket, branches: order.branches.into_iter().collect() }));
    }

    /// Returns false if the coordinator crashes.
    fn on_message(&mut self, from: NodeId, message: Message) -> bool {
        self.votes += usize::from(matches!(message, Message::Vote { .. }));
        if self.death == Some(Death::BeforeDecision) && self.votes == self.adapters.len() {
            return false;
        }
        self.step(Input::Message { from, message });
        true
    }

    /// Applies the effects: makes records durable before it sends messages. Returns false if the coordinator
    /// crashes.
    fn carry_out(&mut self) -> bool {
        let effects = std::mem::take(&mut self.effects);
        let decides = |record: &CoordinatorRecord| matches!(record, CoordinatorRecord::Committed { .. });
        let is_decided = effects.records.iter().any(decides);
        self.journal.append(effects.records);
        if self.death == Some(Death::AfterDecision) && is_decided {
            return false;
        }
        effects.sends.into_iter().for_each(|send| self.send(send.to, send.message));
        effects.events.into_iter().for_each(|emit| self.on_event(emit.event));
        true
    }

    fn send(&self, to: NodeId, message: Message) {
        let adapter = Arc::clone(&self.adapters[&to]);
        let responses = self.responses.clone();
        tokio::spawn(async move {
            for answer in adapter.handle(message, std::time::Duration::from_secs(120)).await {
                let _ = responses.send((to, answer));
            }
        });
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Opened { ticket, txn } => {
                let reply = self.waiting.remove(&ticket).expect("somebody has asked");
                self.named.insert(txn, reply);
            }
            Event::Decided { txn, decision, answers, why } => {
                if let Some(reply) = self.named.remove(&txn) {
                    let answers = answers.into_iter().collect();
                    let _ = reply.send(Outcome { txn, decision, answers, why });
                }
            }
            Event::Refused { ticket, .. } => drop(self.waiting.remove(&ticket)),
            Event::Worked { .. } | Event::Forgotten { .. } | Event::Deposed { .. } => {}
        }
    }

    /// Asks the coordinator about transactions in doubt, on behalf of the databases, which cannot ask
    /// themselves.
    fn ask_about_what_is_in_doubt(&self) {
        for (id, adapter) in &self.adapters {
            let id = *id;
            let adapter = Arc::clone(adapter);
            let responses = self.responses.clone();
            tokio::spawn(async move {
                loop {
                    for in_doubt in adapter.in_doubt().await.unwrap_or_default() {
                        let _ = responses.send((id, Message::Ask { txn: in_doubt.txn, incarnation: 0 }));
                    }
                    if responses.is_closed() {
                        return;
                    }
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
            });
        }
    }
}
