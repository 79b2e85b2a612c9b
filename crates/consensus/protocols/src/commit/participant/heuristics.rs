//! Manual resolution of transactions in doubt whose coordinator does not return: *heuristic decisions*
//! (X/Open, *Distributed Transaction Processing: The XA Specification*, 1991).
//!
//! A heuristic decision may be wrong. It is recorded as such, and is never given to other participants as the
//! outcome. The participant continues to ask for the real outcome. If that agrees, the decision is forgotten.
//! Otherwise there is *heuristic damage*: it is recorded, reported to the host and remembered. Only people
//! can repair it.
//!
//! A commit from the coordinator is acknowledged in both cases, so that the coordinator may forget it. The
//! damage is durable before the acknowledgement is sent.

use super::super::{Decision, Message, TxnId};
use super::{Branch, End, Participant, ParticipantEvent, Peer, Record, Refusal, Resource};
use crate::contract::Effects;
use crate::log::Ticket;
use crate::types::{NodeId, Time};
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;

/// Maximum number of manual decisions that are remembered: the unconfirmed ones and those that caused damage.
const HEURISTICS_MAX: usize = 1_024;
/// Factor by which the participant waits longer between questions than for a transaction in doubt.
const ASK_FACTOR: u32 = 8;

/// Request of a person to a participant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ParticipantRequest {
    /// Resolves a transaction in doubt without its coordinator. Answered by [`ParticipantEvent::Resolved`] or
    /// [`ParticipantEvent::NotResolved`].
    Resolve {
        /// Returned with the answer.
        ticket: Ticket,
        /// The transaction.
        txn: TxnId,
        /// The manual decision.
        decision: Decision,
    },
}

/// Reason for a failed manual resolution. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CannotResolve {
    /// The transaction did no work here, or is forgotten.
    Unknown,
    /// The transaction has not been prepared here, so it ends by itself.
    NotInDoubt,
    /// The transaction has ended here.
    Over {
        /// The outcome.
        decision: Decision,
    },
    /// The maximum number of manual decisions is remembered.
    TooMany,
}

impl fmt::Display for CannotResolve {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CannotResolve::Unknown => {
                f.write_str("it is not known here: it never took part, or ended long ago")
            }
            CannotResolve::NotInDoubt => {
                f.write_str("it is not in doubt: it has not been prepared here, and ends automatically")
            }
            CannotResolve::Over { decision } => write!(f, "it has already ended here: {decision}"),
            CannotResolve::TooMany => {
                write!(f, "{HEURISTICS_MAX} manual resolutions are stored here, which is the maximum")
            }
        }
    }
}

/// A manually resolved transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeuristicDecision {
    /// The transaction.
    pub txn: TxnId,
    /// The manual decision.
    pub decision: Decision,
    /// True if the real outcome differs. False if it is not known yet.
    pub is_damage: bool,
}

/// State of a manually resolved transaction.
#[derive(Clone, Debug, Hash)]
pub(super) struct Heuristic {
    pub(super) decision: Decision,
    pub(super) is_damage: bool,
    /// Data in the participant's vote.
    answer: Bytes,
    addresses: Vec<NodeId>,
    peers: Vec<Peer>,
    /// Time of the next question about the outcome.
    deadline: Time,
}

impl Heuristic {
    pub(super) fn record(&self, txn: TxnId) -> Record {
        let Heuristic { decision, answer, addresses, peers, .. } = self.clone();
        Record::HeuristicDecision { txn, decision, answer, addresses, peers }
    }

    pub(super) fn answer(&self) -> Bytes {
        self.answer.clone()
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        (!self.is_damage).then_some(self.deadline)
    }

    fn is_peer(&self, id: NodeId) -> bool {
        self.peers.iter().any(|peer| peer.id == id)
    }
}

impl<R: Resource> Participant<R> {
    /// Manually resolved transactions that are unconfirmed or caused damage, in ascending order.
    pub fn heuristics(&self) -> Vec<HeuristicDecision> {
        let shown = |(txn, heuristic): (&TxnId, &Heuristic)| HeuristicDecision {
            txn: *txn,
            decision: heuristic.decision,
            is_damage: heuristic.is_damage,
        };
        self.heuristics.iter().map(shown).collect()
    }

    pub(super) fn on_request(&mut self, now: Time, request: ParticipantRequest, out: &mut Effects<Self>) {
        let ParticipantRequest::Resolve { ticket, txn, decision } = request;
        if let Err(why) = self.may_resolve(txn) {
            return out.event(ParticipantEvent::NotResolved { ticket, txn, why });
        }
        let Some(Branch { mut answers, addresses, peers, .. }) = self.branches.remove(&txn) else { return };
        let answer = answers.pop().unwrap_or_default();
        let deadline = now + self.config.ask * ASK_FACTOR;
        let heuristic = Heuristic { decision, is_damage: false, answer, addresses, peers, deadline };
        out.record(heuristic.record(txn));
        match decision {
            Decision::Commit => self.resource.commit(txn),
            Decision::Abort => self.resource.abort(txn),
        }
        self.remember_heuristic(txn, heuristic);
        out.event(ParticipantEvent::Ended { txn, decision });
        out.event(ParticipantEvent::Resolved { ticket, txn, decision });
    }

    fn may_resolve(&self, txn: TxnId) -> Result<(), CannotResolve> {
        match (self.branches.get(&txn), self.ended.get(&txn)) {
            (Some(branch), _) if !branch.is_prepared => Err(CannotResolve::NotInDoubt),
            (Some(_), _) if self.heuristics.len() >= HEURISTICS_MAX => Err(CannotResolve::TooMany),
            (Some(_), _) => Ok(()),
            (None, Some(End::Committed { .. })) => Err(CannotResolve::Over { decision: Decision::Commit }),
            (None, Some(End::Aborted { .. })) => Err(CannotResolve::Over { decision: Decision::Abort }),
            (None, Some(End::ReadOnly)) => Err(CannotResolve::NotInDoubt),
            (None, None) => Err(CannotResolve::Unknown),
        }
    }

    fn remember_heuristic(&mut self, txn: TxnId, heuristic: Heuristic) {
        if !self.is_below_floor(txn) {
            let end = match heuristic.decision {
                Decision::Commit => End::Committed { answer: Bytes::new() },
                Decision::Abort => End::Aborted { why: Refusal::Over, is_durable: true },
            };
            self.ended.insert(txn, end);
        }
        self.heuristics.insert(txn, heuristic);
    }

    pub(super) fn restore_heuristic(
        &mut self,
        now: Time,
        txn: TxnId,
        (decision, answer): (Decision, Bytes),
        (addresses, peers): (Vec<NodeId>, Vec<Peer>),
    ) {
        // Without a prepared branch, the record comes from a checkpoint, whose state includes the changes.
        if let Some(branch) = self.branches.remove(&txn)
            && decision == Decision::Commit
            && !self.config.is_kept
        {
            self.redo(txn, &branch.work);
            self.resource.commit(txn);
        }
        let heuristic = Heuristic {
            decision,
            is_damage: false,
            answer,
            addresses,
            peers,
            deadline: now + self.config.ask,
        };
        self.remember_heuristic(txn, heuristic);
    }

    /// Compares the real outcome with a manual decision. Returns false if there was none.
    pub(super) fn compare(&mut self, txn: TxnId, decision: Decision, out: &mut Effects<Self>) -> bool {
        let Some(heuristic) = self.heuristics.get_mut(&txn) else { return false };
        if heuristic.decision != decision {
            if !heuristic.is_damage {
                heuristic.is_damage = true;
                let here = heuristic.decision;
                out.record(Record::Damage { txn });
                out.event(ParticipantEvent::HeuristicDamage { txn, here, decided: decision });
            }
        } else if !heuristic.is_damage {
            self.heuristics.remove(&txn);
            out.record(match decision {
                Decision::Commit => Record::Committed { txn },
                Decision::Abort => Record::Aborted { txn },
            });
        }
        true
    }

    /// Handles a new floor of the coordinator. A transaction below it without a commit that this participant
    /// acknowledged has aborted.
    pub(super) fn compare_closed(&mut self, coordinator: NodeId, out: &mut Effects<Self>) {
        let is_closed = |(txn, heuristic): &(&TxnId, &Heuristic)| {
            txn.coordinator == coordinator && !heuristic.is_damage && self.is_below_floor(**txn)
        };
        let closed: Vec<TxnId> = self.heuristics.iter().filter(is_closed).map(|(txn, _)| *txn).collect();
        for txn in closed {
            self.compare(txn, Decision::Abort, out);
        }
    }

    /// Compares an outcome from another participant with a manual decision.
    pub(super) fn compare_told(
        &mut self,
        from: NodeId,
        (txn, decision): (TxnId, Decision),
        out: &mut Effects<Self>,
    ) -> bool {
        let is_asked = self.heuristics.get(&txn).is_some_and(|heuristic| heuristic.is_peer(from));
        is_asked && self.compare(txn, decision, out)
    }

    /// Asks for the outcome of unconfirmed manual decisions.
    pub(super) fn ask_about_heuristics(&mut self, now: Time, out: &mut Effects<Self>) {
        for (txn, heuristic) in &mut self.heuristics {
            if heuristic.deadline().is_some_and(|deadline| now >= deadline) {
                heuristic.deadline = now + self.config.ask * ASK_FACTOR;
                let asks = super::asks(&heuristic.addresses, &heuristic.peers);
                asks.for_each(|(to, incarnation)| out.send(to, Message::Ask { txn: *txn, incarnation }));
            }
        }
    }
}
