//! Requests of other clusters that wait for a local process, so that their responses can carry its messages.

use crate::member::TaskId;
use std::collections::BTreeMap;
use synod_keyspaces::processes::ProcessMessage;
use synod_protocols::NodeId;
use synod_protocols::commit::{Decision, Message, TxnId};

/// Maximum number of incoming requests that wait for answers. More get an empty response.
const WAITING_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct Exchanges(BTreeMap<TaskId, Exchange>);

struct Exchange {
    remote: NodeId,
    local: NodeId,
    awaited: Vec<TxnId>,
    responses: Vec<Message>,
}

impl Exchanges {
    /// Registers a call whose sender waits for the responses to `messages`.
    pub(super) fn begin(&mut self, call: TaskId, remote: NodeId, local: NodeId, messages: &[Message]) {
        let awaited =
            messages.iter().filter(|message| has_response(message)).filter_map(Message::txn).collect();
        if self.0.len() < WAITING_MAX {
            self.0.insert(call, Exchange { remote, local, awaited, responses: Vec::new() });
        }
    }

    /// Gives a message to a call that waits for it, and returns that call.
    pub(super) fn offer(&mut self, ProcessMessage { from, to, message }: &ProcessMessage) -> Option<TaskId> {
        // An `Ask` is a request, not a response.
        let txn = message.txn().filter(|_| !matches!(message, Message::Ask { .. }))?;
        let (call, exchange) = self
            .0
            .iter_mut()
            .find(|(_, it)| it.local == *from && it.remote == *to && it.awaited.contains(&txn))?;
        exchange.awaited.retain(|other| *other != txn);
        exchange.responses.push(message.clone());
        Some(*call)
    }

    pub(super) fn is_waiting(&self, call: TaskId) -> bool {
        self.0.get(&call).is_some_and(|exchange| !exchange.awaited.is_empty())
    }

    /// Removes a call, and returns the responses that it has got.
    pub(super) fn end(&mut self, call: TaskId) -> Vec<Message> {
        self.0.remove(&call).map(|exchange| exchange.responses).unwrap_or_default()
    }
}

/// True if the receiver answers this message.
fn has_response(message: &Message) -> bool {
    match message {
        Message::Work { .. } | Message::Prepare { .. } | Message::OnePhase { .. } | Message::Ask { .. } => {
            true
        }
        Message::Decide { decision, .. } => *decision == Decision::Commit,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::commit::Stamp;

    const COORDINATOR: NodeId = NodeId(u64::MAX >> 1);

    const KEYSPACE: NodeId = NodeId(3);

    fn txn(number: u64) -> TxnId {
        TxnId { coordinator: COORDINATOR, epoch: 1, number }
    }

    fn decide(number: u64, decision: Decision) -> Message {
        Message::Decide { stamp: Stamp { epoch: 1, floor: txn(1) }, txn: txn(number), decision }
    }

    #[test]
    fn a_response_goes_only_to_the_request_that_waits_for_it() {
        let mut exchanges = Exchanges::default();
        for number in [1, 2] {
            exchanges.begin(TaskId(number), COORDINATOR, KEYSPACE, &[decide(number, Decision::Commit)]);
        }
        let ack = |number| Message::Ack { txn: txn(number) };
        let sent = |from, message| ProcessMessage { from, to: COORDINATOR, message };

        assert_eq!(exchanges.offer(&sent(NodeId(4), ack(2))), None, "another keyspace");
        assert_eq!(exchanges.offer(&sent(KEYSPACE, Message::Ask { txn: txn(2), incarnation: 0 })), None);
        assert_eq!(exchanges.offer(&sent(KEYSPACE, ack(2))), Some(TaskId(2)));
        assert_eq!(exchanges.offer(&sent(KEYSPACE, ack(2))), None, "a duplicate");
        assert_eq!(exchanges.end(TaskId(2)), [ack(2)]);
        assert_eq!(exchanges.end(TaskId(1)), []);
        assert_eq!(exchanges.offer(&sent(KEYSPACE, ack(1))), None, "the request has ended");
    }

    #[test]
    fn messages_without_a_response_are_not_awaited() {
        let mut exchanges = Exchanges::default();
        exchanges.begin(TaskId(1), COORDINATOR, KEYSPACE, &[decide(1, Decision::Abort)]);
        assert!(!exchanges.is_waiting(TaskId(1)));
    }
}
