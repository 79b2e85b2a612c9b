//! Clients that wait for their transactions and sagas, and the conversion of replies.

use super::plan::Planned;
use super::sagas::SagaError;
use super::{Ended, HostedError, Route};
use litemap::LiteMap;
use std::collections::HashMap;
use std::time::Duration;
use synod_keyspaces::processes::{Failure, Outcome, Reply};
use synod_protocols::commit::AbortReason;
use synod_protocols::log::{Index, Ticket};
use synod_protocols::saga::SagaId;
use synod_protocols::{Describe, NodeId, Wire};
use tokio::sync::oneshot;

/// A client's request to run a transaction.
pub(crate) struct Request {
    pub(super) planned: Planned,
    pub(super) timeout: Duration,
    pub(super) answer: oneshot::Sender<Result<Ended, HostedError>>,
}

/// A waiting client.
pub(super) enum Client {
    Transaction {
        answer: oneshot::Sender<Result<Ended, HostedError>>,
        names: LiteMap<NodeId, String>,
        route: Route,
        timeout: Duration,
    },
    Saga(oneshot::Sender<Result<SagaId, SagaError>>),
}

/// All waiting clients.
#[derive(Default)]
pub(super) struct Clients {
    waiting: HashMap<Ticket, Client>,
    last: u64,
}

impl Clients {
    /// Registers a client, and returns the ticket for its request.
    pub(super) fn take(&mut self, client: Client) -> Ticket {
        self.last += 1;
        self.waiting.insert(Ticket(self.last), client);
        Ticket(self.last)
    }

    /// Sends a reply to its client. The state after log index `applied` includes the transaction's changes.
    pub(super) fn answer(&mut self, applied: Index, Reply { ticket, outcome }: Reply) {
        // Ignore send errors below: the client has timed out, and was told that the outcome is unknown.
        match self.waiting.remove(&ticket) {
            Some(Client::Transaction { answer, names, route, timeout }) => {
                let ended = match outcome {
                    Outcome::Decided { txn, decision, answers, why } => {
                        let answers = answers.into_iter().filter_map(|(id, read)| {
                            // A participant with another encoding has returned a single value.
                            let values = Vec::from_bytes(read.clone()).unwrap_or_else(|_| vec![Some(read)]);
                            Some((names.get(&id)?.clone(), values))
                        });
                        let answers = answers.collect();
                        let refusal = match &why {
                            Some(AbortReason::No { why, .. }) => Some(why.clone()),
                            _ => None,
                        };
                        let why = why.map(|why| explained(&why, &names, timeout));
                        Ok(Ended { txn, decision, why, refusal, route, answers, index: applied })
                    }
                    Outcome::Failed(failure) => Err(failed(failure)),
                    Outcome::Saga(_) | Outcome::SagaRefused(_) => {
                        unreachable!("a transaction is answered in kind")
                    }
                };
                let _ = answer.send(ended);
            }
            Some(Client::Saga(answer)) => {
                let result = match outcome {
                    Outcome::Saga(saga) => Ok(saga),
                    Outcome::SagaRefused(why) => Err(SagaError::Refused(why)),
                    Outcome::Failed(failure) => Err(SagaError::Host(failed(failure))),
                    Outcome::Decided { .. } => unreachable!("a saga is answered in kind"),
                };
                let _ = answer.send(result);
            }
            None => {}
        }
    }
}

fn failed(failure: Failure) -> HostedError {
    match failure {
        Failure::NotLeader => HostedError::NotLeader,
        Failure::Unavailable => HostedError::Unavailable,
        Failure::Busy => HostedError::Busy,
        Failure::TooLarge => HostedError::TooLarge("the transaction is too large: split it".into()),
        Failure::UnknownOutcome => HostedError::UnknownOutcome,
    }
}

fn explained(why: &AbortReason, names: &LiteMap<NodeId, String>, timeout: Duration) -> String {
    let name = |id: &NodeId| names.get(id).cloned().unwrap_or_else(|| id.to_string());
    match why {
        AbortReason::No { participant, why } => format!("{}: {}", name(participant), why.detail()),
        AbortReason::Silent { participant } => {
            format!("{} did not vote in time", name(participant))
        }
        AbortReason::Asked | AbortReason::TooLong => format!("there was no decision within {timeout:?}"),
    }
}
