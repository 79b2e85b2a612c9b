//! The adapter's memory, and the turns in which it handles messages.
//!
//! Only one message of a transaction is handled at a time, but an abort interrupts its work. When another
//! participant votes no, the client gets its answer and tries again at once. Aborted work can therefore
//! arrive faster than the database executes it. If it stayed in the queues for sessions and locks, all other
//! work would time out, and nothing would commit.

mod ending;
mod fence;
mod plan;
mod resolution;
mod voting;

pub use plan::{Continuation, Plan, Step};

use bytes::Bytes;
use plan::{done, ready};
use std::collections::{BTreeMap, VecDeque};
use synod_protocols::commit::{CannotResolve, Decision, Message, Stamp, TxnId};

/// Maximum number of remembered acknowledged commits, needed to detect outdated answers. Such an answer
/// arrives long before so many further commits.
const ACKNOWLEDGED_MAX: usize = 16_384;

/// The adapter for one database. It may be lost at any time, because the database stores all promises.
#[derive(Default)]
pub struct Adapter {
    turns: BTreeMap<TxnId, Turn>,
    /// Answers of the work of transactions that may be prepared.
    promises: BTreeMap<TxnId, Bytes>,
    lost: Vec<TxnId>,
    /// Latest acknowledged commits. Their coordinator may have forgotten them.
    acknowledged: VecDeque<TxnId>,
    /// Heuristic damage that is not reported yet.
    news: Vec<Damage>,
}

/// Heuristic damage: a transaction has ended in this database differently than its coordinator decided. It is
/// no longer atomic, and must be repaired manually.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The transaction.
    pub txn: TxnId,
    /// Outcome in this database. `None` if the transaction is neither prepared nor marked: it was rolled back
    /// with SQL, or this is another database than the one that prepared it.
    pub here: Option<Decision>,
    /// Decision of the coordinator.
    pub decided: Decision,
}

/// A plan in progress.
#[derive(Clone, Copy)]
enum Turn {
    /// A decision, which nothing interrupts.
    Deciding,
    /// Work or a question.
    Working,
    /// Work or a question, during which an abort with this stamp has arrived.
    Interrupted(Stamp),
}

/// A plan that ends with the answer to a message, if there is one.
type Answer = Plan<Option<Message>>;

impl Adapter {
    /// Begins the turn of a message, and returns the plan that yields its answer. The plan fails or yields
    /// nothing if the outcome is unknown, and the sender then repeats the message.
    ///
    /// Returns `None` if the message is ignored, as it is during another turn of its transaction. An abort is
    /// not repeated, so it [interrupts](Adapter::is_interrupted) that turn instead.
    pub fn handle(&mut self, message: Message) -> Option<Plan<Option<Message>>> {
        let txn = message.txn()?;
        if let Some(turn) = self.turns.get_mut(&txn) {
            if let Message::Decide { stamp, decision: Decision::Abort, .. } = message
                && !matches!(turn, Turn::Deciding)
            {
                *turn = Turn::Interrupted(stamp);
            }
            return None;
        }

        let (turn, plan) = match message {
            Message::Prepare { stamp, work: Some(work), .. } if stamp.epoch == txn.epoch => {
                let may_be_prepared = self.promises.contains_key(&txn);
                (Turn::Working, unless_aborted(txn, voting::on_prepare(stamp, txn, work, may_be_prepared)))
            }
            Message::OnePhase { stamp, work, .. } if stamp.epoch == txn.epoch => {
                (Turn::Deciding, voting::on_one_phase(stamp, txn, work))
            }
            Message::Decide { stamp, decision, .. } => {
                (Turn::Deciding, ending::on_decide(stamp, txn, decision))
            }
            Message::Ask { .. } => (Turn::Working, unless_aborted(txn, ending::on_ask(txn))),
            _ => return None,
        };
        self.turns.insert(txn, turn);
        Some(plan)
    }

    /// Begins the turn of a manual resolution, which breaks atomicity if the coordinator decides differently.
    /// Returns `None` during another turn of the transaction.
    pub fn resolve(&mut self, txn: TxnId, decision: Decision) -> Option<Plan<Result<(), CannotResolve>>> {
        if self.turns.contains_key(&txn) {
            return None;
        }
        self.turns.insert(txn, Turn::Deciding);
        Some(resolution::resolve(txn, decision))
    }

    /// Ends a turn. The host must call this when a plan has ended or is dropped.
    pub fn end_turn(&mut self, txn: TxnId) {
        self.turns.remove(&txn);
    }

    /// True if an abort has interrupted the transaction's turn. The host should then fail the operation in
    /// progress as soon as it can.
    pub fn is_interrupted(&self, txn: TxnId) -> bool {
        matches!(self.turns.get(&txn), Some(Turn::Interrupted(_)))
    }

    /// Lists transactions that the coordinator has committed, and that are neither prepared nor marked in
    /// this database. Someone has rolled them back with SQL, or this is another database than the one that
    /// prepared them. They are no longer atomic, and must be repaired manually.
    pub fn lost(&self) -> &[TxnId] {
        &self.lost
    }

    /// Returns heuristic damage found since the last call. Each adapter reports it once. Damage from a manual
    /// resolution is reported only once in total.
    pub fn take_news(&mut self) -> Vec<Damage> {
        std::mem::take(&mut self.news)
    }

    fn acknowledge(&mut self, txn: TxnId) -> Option<Message> {
        self.lost.retain(|lost| *lost != txn);
        self.acknowledged.push_back(txn);
        if self.acknowledged.len() > ACKNOWLEDGED_MAX {
            self.acknowledged.pop_front();
        }
        Some(Message::Ack { txn })
    }

    fn forget_below(&mut self, floor: TxnId) {
        let is_kept = |txn: &TxnId| txn.coordinator != floor.coordinator || *txn >= floor;
        // An interrupted `Prepare` needs its promise to know that it must roll back.
        self.promises.retain(|txn, _| is_kept(txn) || self.turns.contains_key(txn));
    }
}

/// Returns the answer to work. If an abort arrives meanwhile, releases the locks of the work instead.
fn unless_aborted(txn: TxnId, work: Answer) -> Answer {
    work.then(move |adapter, answer| match adapter.turns.insert(txn, Turn::Deciding) {
        Some(Turn::Interrupted(stamp)) if adapter.promises.contains_key(&txn) => {
            ending::on_decide(stamp, txn, Decision::Abort)
        }
        Some(Turn::Interrupted(_)) => done(None),
        _ => ready(answer),
    })
}
