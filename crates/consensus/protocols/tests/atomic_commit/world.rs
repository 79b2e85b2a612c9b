//! Banks and a coordinator of atomic commit.
//!
//! After every step it is checked that nobody commits what another aborts, that decisions are stable, and
//! that nothing is applied twice. Whenever no transaction is in progress, no money may be missing.

use super::party::{Branches, Part, Party, Told, locks};
use super::subject::{Bank, BankOp, Decision, Limits, TxnId};
use crate::driver::{Driver, Network};
use bytes::Bytes;
use litemap::LiteMap;
use std::collections::BTreeSet;
use synod_protocols::log::Ticket;
use synod_protocols::{Input, NodeId, Wire};

/// Initial balance of each account.
pub const BALANCE: u64 = 100;

#[derive(Clone)]
pub struct World<P: Party> {
    pub network: Network<P>,
    parts: LiteMap<NodeId, Part>,
    /// All requests of clients.
    pub asked: LiteMap<Ticket, RequestRecord>,
    pub oracle: Oracle,
    /// Reports of heuristic damage, in order.
    pub damage: Vec<(NodeId, TxnId)>,
}

/// One request, and what its client knows.
#[derive(Clone, Debug, Default)]
pub struct RequestRecord {
    pub txn: Option<TxnId>,
    pub decision: Option<Decision>,
    pub answers: LiteMap<NodeId, Bytes>,
    pub why: String,
    pub refused: Option<String>,
    /// True if the request resolved the transaction manually.
    pub is_heuristic: bool,
}

/// Checks everything that processes report.
#[derive(Clone, Debug, Default)]
pub struct Oracle {
    decisions: LiteMap<TxnId, Decision>,
    ended: LiteMap<(NodeId, TxnId), Decision>,
    pub commits: u64,
    pub aborts: u64,
    /// True if different decisions are recorded in `is_split` instead of ending the run.
    pub is_split_allowed: bool,
    pub is_split: bool,
}

impl Oracle {
    /// Checks that all machines decide the same, and that no decision changes.
    fn decided(&mut self, who: NodeId, txn: TxnId, decision: Decision) {
        let before = *self.decisions.entry(txn).or_insert(decision);
        self.is_split |= before != decision;
        let is_fine = before == decision || self.is_split_allowed;
        assert!(is_fine, "ATOMICITY: {who} says {decision} of {txn}, which was {before} elsewhere");
    }

    fn ended(&mut self, who: NodeId, txn: TxnId, decision: Decision) {
        let before = self.ended.insert((who, txn), decision);
        assert!(before != Some(Decision::Commit), "TWICE: {who} applies {txn} again");
        match decision {
            Decision::Commit => self.commits += 1,
            Decision::Abort => self.aborts += 1,
        }
        self.decided(who, txn, decision);
    }
}

impl<P: Party> Driver for World<P> {
    type Process = P;

    fn network(&self) -> &Network<P> {
        &self.network
    }

    fn network_mut(&mut self) -> &mut Network<P> {
        &mut self.network
    }

    fn config(&self, id: NodeId, _: u64) -> P::Config {
        P::config(&self.parts[&id])
    }

    fn hear(&mut self, id: NodeId, event: P::Event) {
        match P::told(event) {
            Told::Opened { ticket, txn } => self.asked_mut(ticket).txn = Some(txn),
            Told::Worked { ticket, answer } => drop(self.asked_mut(ticket).answers.insert(id, answer)),
            Told::Refused { ticket, why } => self.asked_mut(ticket).refused = Some(why),
            Told::Decided { txn, decision, answers, why } => {
                self.oracle.decided(id, txn, decision);
                let asked = self.asked.iter_mut().find(|(_, asked)| asked.txn == Some(txn));
                if let Some((_, asked)) = asked {
                    (asked.decision, asked.why) = (Some(decision), why);
                    asked.answers.extend(answers);
                }
            }
            Told::Ended { txn, decision } => self.oracle.ended(id, txn, decision),
            Told::Resolved { ticket, txn, decision } => {
                let asked = self.asked_mut(ticket);
                (asked.txn, asked.decision, asked.is_heuristic) = (Some(txn), Some(decision), true);
            }
            Told::Damage { txn } => self.damage.push((id, txn)),
            Told::Other => {}
        }
    }
}

impl<P: Party> World<P> {
    /// One coordinator on machine 10, and banks 1 to `banks`, whose accounts are called a, b, c…
    pub fn new(banks: u64, limits: Limits) -> Self {
        let bank = |id| (id, Part::Bank(id, Bank::new([(account(id), BALANCE)])));
        let mut parts: LiteMap<NodeId, Part> = (1..=banks).map(NodeId).map(bank).collect();
        parts.insert(NodeId(10), Part::Coordinator(NodeId(10), limits));
        let ids: Vec<NodeId> = parts.keys().copied().collect();
        let mut world = World {
            network: Network::default(),
            parts,
            asked: LiteMap::new(),
            oracle: Oracle::default(),
            damage: Vec::new(),
        };
        ids.iter().for_each(|id| world.network.install(*id));
        ids.into_iter().for_each(|id| world.start(id));
        world
    }

    /// Starts the coordinator on another machine, from a copy of its disk. The first one continues if it can.
    pub fn take_over(&mut self, from: NodeId, to: NodeId) {
        let Part::Coordinator(_, limits) = self.parts[&from] else { panic!("{from} is no coordinator") };
        let disk = self.network.machines[&from].host.disk.clone();
        self.parts.insert(to, Part::Coordinator(to, limits));
        self.network.install(to);
        self.network.machine(to).host.disk = disk;
        self.start(to);
    }

    /// Writes a checkpoint, if the process supports them.
    pub fn checkpoint(&mut self, id: NodeId) {
        if let Some(records) = self.network.process(id).and_then(P::checkpoint) {
            self.network.machine(id).host.checkpoint(records);
            self.settle(id);
        }
    }

    pub fn bank(&self, id: NodeId) -> Option<&Bank> {
        self.network.process(id)?.bank()
    }

    fn asked_mut(&mut self, ticket: Ticket) -> &mut RequestRecord {
        self.asked.entry(ticket).or_default()
    }

    /// Makes a client's request. Returns `None` if the protocol does not support it.
    pub fn ask(&mut self, id: NodeId, request: impl FnOnce(Ticket) -> Option<P::Request>) -> Option<Ticket> {
        let ticket = Ticket(self.asked.len() as u64 + 1);
        let request = request(ticket)?;
        self.asked.insert(ticket, RequestRecord::default());
        self.step(id, Input::Request(request));
        Some(ticket)
    }

    /// Asks a coordinator to run a transaction.
    pub fn run_txn(&mut self, coordinator: NodeId, branches: &Branches) -> Ticket {
        let ticket = self.ask(coordinator, |ticket| Some(P::run(ticket, branches)));
        ticket.expect("every protocol runs transactions")
    }
}

/// Checks what must hold at the end.
impl<P: Party> World<P> {
    /// True if there are no locks.
    pub fn is_quiet(&self) -> bool {
        self.network.machines.keys().filter_map(|id| self.bank(*id)).all(|bank| locks(bank).is_empty())
    }

    /// Checks that the total is the initial one. All banks must be up, and no transaction in progress.
    pub fn check_money(&self) {
        let banks = self.network.machines.keys().filter_map(|id| self.bank(*id));
        let (count, total) = banks.fold((0, 0), |(count, sum), bank| (count + 1, sum + bank.total()));
        assert!(total == count * BALANCE, "MONEY: there is {total}, not {}", count * BALANCE);
    }

    /// Checks that committed reads of all accounts returned the correct total.
    pub fn check_reads(&self, reads: &BTreeSet<Ticket>) {
        let banks = self.parts.values().filter(|part| matches!(part, Part::Bank(..))).count();
        for ticket in reads {
            let asked = &self.asked[ticket];
            if asked.decision == Some(Decision::Commit) {
                let total: u64 = asked.answers.values().flat_map(balances).sum();
                let all = banks as u64 * BALANCE;
                assert!(total == all, "READ: {ticket:?} saw {total}, not {all}: {:?}", asked.answers);
            }
        }
    }
}

/// The account at a bank: a at bank 1, b at bank 2.
pub fn account(bank: NodeId) -> String {
    char::from(b'a' + bank.0 as u8 - 1).to_string()
}

/// The bank of an account.
pub fn bank_of(account: &str) -> NodeId {
    NodeId(u64::from(account.as_bytes()[0] - b'a') + 1)
}

pub fn balances(answer: &Bytes) -> Vec<u64> {
    Vec::from_bytes(answer.clone()).unwrap_or_default()
}

/// Moves money from one account to another.
pub fn transfer(from: &str, to: &str, amount: u64) -> Branches {
    let debit = BankOp::Debit { account: from.into(), amount };
    let credit = BankOp::Credit { account: to.into(), amount };
    let mut branches = Branches::new();
    branches.entry(bank_of(from)).or_default().push(debit);
    branches.entry(bank_of(to)).or_default().push(credit);
    branches
}

/// Reads the accounts of the first `banks` banks.
pub fn audit(banks: u64) -> Branches {
    let read = |id| (id, vec![BankOp::Balance { account: account(id) }]);
    (1..=banks).map(NodeId).map(read).collect()
}
