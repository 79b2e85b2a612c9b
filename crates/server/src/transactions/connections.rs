//! Transport between processes here and in other clusters: from a coordinator to a keyspace, or back.
//!
//! Each message is sent as a separate HTTP request. The response contains the answers. An incoming request
//! waits for the answers of the process that it addresses. If it has already ended, the answer is sent as a
//! new request. Lost messages are repeated by the process that needs an answer.

use super::host::{Event, Mailbox};
use crate::participants::{ClusterPeer, Credentials, Envelope, PeerError, To};
use litemap::LiteMap;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::processes::ProcessMessage;
use synod_keyspaces::transactions::admitted;
use synod_protocols::commit::{Decision, Message, Refusal, TxnId, Vote};
use synod_protocols::{Describe, NodeId};
use synod_runtime::task::spawn_local;
use tokio::sync::mpsc::UnboundedSender;

/// Timeout of a request. It is longer than the time that a member waits for the addressed process.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of concurrent requests of one type from one process to another. Further messages are
/// dropped. Each type has its own limit, so that work cannot displace the decisions that release locks.
const UNDER_WAY_MAX: usize = 256;
/// Maximum number of incoming requests that wait for answers. More get an empty response.
const WAITING_MAX: usize = 4096;

/// All connections to other clusters, while this member is the leader.
#[derive(Default)]
pub(super) struct Connections {
    /// The connections, by local and remote process.
    connections: LiteMap<(NodeId, NodeId), Connection>,
    waiting: Vec<Waiting>,
}

/// Identifies a message by its transaction and type.
type Said = (Option<TxnId>, &'static str);

/// A process in another cluster, and the way to it.
#[derive(PartialEq, Eq)]
pub(super) struct Remote {
    pub(super) endpoints: Vec<String>,
    pub(super) credentials: Credentials,
    /// Template of the envelopes.
    pub(super) header: Envelope,
}

impl Remote {
    /// True for a coordinator, false for a keyspace.
    pub(super) fn is_coordinator(&self) -> bool {
        self.header.to == To::Coordinator
    }
}

struct Connection {
    /// Settings that the client was created with. They may change.
    remote: Remote,
    peer: Rc<ClusterPeer>,
    /// Messages in progress. Repetitions of them are not sent.
    under_way: Rc<RefCell<Vec<Said>>>,
}

/// A request from another cluster that waits for answers.
struct Waiting {
    /// The local process.
    from: NodeId,
    /// The remote process.
    to: NodeId,
    txns: Vec<TxnId>,
    answers: UnboundedSender<Message>,
}

impl Connections {
    /// Registers an incoming request, whose sender waits for answers to `messages`.
    pub(super) fn wait(
        &mut self,
        (there, here): (NodeId, NodeId),
        messages: &[Message],
        answers: UnboundedSender<Message>,
    ) {
        self.waiting.retain(|waiting| !waiting.answers.is_closed());
        let txns: Vec<TxnId> =
            messages.iter().filter(|message| is_answered(message)).filter_map(Message::txn).collect();
        if !txns.is_empty() && self.waiting.len() < WAITING_MAX {
            self.waiting.push(Waiting { from: here, to: there, txns, answers });
        }
    }

    /// Answers a waiting request with a message. Returns false if no request waits for it.
    pub(super) fn give(&mut self, from: NodeId, to: NodeId, message: &Message) -> bool {
        // An `Ask` is a question, not an answer.
        let Some(txn) = message.txn().filter(|_| !matches!(message, Message::Ask { .. })) else {
            return false;
        };
        let mut is_given = false;
        self.waiting.retain_mut(|waiting| {
            let is_for = (waiting.from, waiting.to) == (from, to) && waiting.txns.contains(&txn);
            if is_for && !is_given {
                is_given = waiting.answers.send(message.clone()).is_ok();
                waiting.txns.retain(|other| *other != txn);
            }
            !waiting.txns.is_empty() && !waiting.answers.is_closed()
        });
        is_given
    }

    /// Sends a message to another cluster. Answers arrive at the mailbox.
    pub(super) fn send(
        &mut self,
        mailbox: &Mailbox,
        (from, to): (NodeId, NodeId),
        remote: Remote,
        message: Message,
    ) {
        let what = (message.txn(), message.name());
        let Some(connection) = self.connection((from, to), remote) else { return };
        {
            let mut under_way = connection.under_way.borrow_mut();
            let of_type = under_way.iter().filter(|(_, name)| *name == what.1).count();
            if of_type >= UNDER_WAY_MAX || under_way.contains(&what) {
                return;
            }
            under_way.push(what);
        }
        let peer = Rc::clone(&connection.peer);
        let under_way = Rc::clone(&connection.under_way);
        let coordinator = connection.remote.header.coordinator;
        let is_for_coordinator = connection.remote.header.to != To::Coordinator;
        let mailbox = mailbox.clone();
        spawn_local(async move {
            let answers = match peer.send(vec![message.clone()]).await {
                Ok(answers) => answers,
                Err(PeerError::Refused(why)) => decline(&message, why).into_iter().collect(),
                Err(PeerError::NoAnswer(_)) => Vec::new(),
            };
            under_way.borrow_mut().retain(|other| *other != what);
            for message in answers {
                if let Some(message) = admitted(coordinator, is_for_coordinator, message) {
                    mailbox.send(Event::Message(ProcessMessage { from: to, to: from, message }));
                }
            }
        });
    }

    fn connection(&mut self, ends: (NodeId, NodeId), remote: Remote) -> Option<&Connection> {
        if self.connections.get(&ends).is_none_or(|connection| connection.remote != remote) {
            let peer = ClusterPeer::new(&remote.endpoints, remote.header.clone(), TIMEOUT).ok()?;
            let peer = Rc::new(peer.with_credentials(remote.credentials.clone()));
            self.connections.insert(ends, Connection { remote, peer, under_way: Rc::default() });
        }
        self.connections.get(&ends)
    }
}

/// True if the receiver answers this message.
pub(super) fn is_answered(message: &Message) -> bool {
    match message {
        Message::Work { .. } | Message::Prepare { .. } | Message::OnePhase { .. } | Message::Ask { .. } => {
            true
        }
        Message::Decide { decision, .. } => *decision == Decision::Commit,
        _ => false,
    }
}

/// Creates the answer to a message that the other cluster has refused. Voting no is safe, whatever it has
/// promised before: the transaction aborts. One-phase work gets no answer, because an earlier request may
/// have executed it.
fn decline(message: &Message, why: String) -> Option<Message> {
    match message {
        Message::Prepare { txn, .. } | Message::Work { txn, .. } => {
            Some(Message::Vote { txn: *txn, vote: Vote::No { why: Refusal::Declined { why } } })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::commit::Stamp;
    use tokio::sync::mpsc::unbounded_channel;

    const COORDINATOR: NodeId = NodeId(u64::MAX >> 1);
    const KEYSPACE: NodeId = NodeId(3);

    fn txn(number: u64) -> TxnId {
        TxnId { coordinator: COORDINATOR, epoch: 1, number }
    }

    fn decide(number: u64, decision: Decision) -> Message {
        Message::Decide { stamp: Stamp { epoch: 1, floor: txn(1) }, txn: txn(number), decision }
    }

    #[test]
    fn an_answer_goes_to_the_request_that_waits_for_it_and_to_no_other() {
        let mut connections = Connections::default();
        let (first, mut firsts) = unbounded_channel();
        let (second, mut seconds) = unbounded_channel();
        let commit = |number| [decide(number, Decision::Commit)];
        connections.wait((COORDINATOR, KEYSPACE), &commit(1), first);
        connections.wait((COORDINATOR, KEYSPACE), &commit(2), second);
        let ack = |number| Message::Ack { txn: txn(number) };
        assert!(!connections.give(NodeId(4), COORDINATOR, &ack(2)), "another keyspace");
        assert!(
            !connections.give(KEYSPACE, COORDINATOR, &Message::Ask { txn: txn(2), incarnation: 0 }),
            "a question"
        );
        assert!(connections.give(KEYSPACE, COORDINATOR, &ack(2)));
        assert!(!connections.give(KEYSPACE, COORDINATOR, &ack(2)), "once");
        assert_eq!((seconds.try_recv(), seconds.try_recv().is_err()), (Ok(ack(2)), true));
        assert!(firsts.try_recv().is_err(), "nothing yet");
        drop(firsts);
        assert!(!connections.give(KEYSPACE, COORDINATOR, &ack(1)), "whoever has gone waits no more");
    }

    #[test]
    fn messages_without_an_answer_are_not_awaited() {
        let mut connections = Connections::default();
        let (answers, mut heard) = unbounded_channel();
        connections.wait((COORDINATOR, KEYSPACE), &[decide(1, Decision::Abort)], answers);
        assert!(heard.try_recv().is_err() && heard.is_closed());
    }

    #[test]
    fn a_refusal_is_a_no_unless_the_work_may_be_done_already() {
        let stamp = Stamp { epoch: 1, floor: txn(1) };
        let txn = txn(1);
        let why = || "there is no such keyspace".to_owned();
        let prepare =
            Message::Prepare { stamp, txn, addresses: vec![], peers: vec![], incarnation: 0, work: None };
        let no = Message::Vote { txn, vote: Vote::No { why: Refusal::Declined { why: why() } } };
        assert_eq!(decline(&prepare, why()), Some(no));
        assert_eq!(decline(&Message::OnePhase { stamp, txn, incarnation: 0, work: None }, why()), None);
        assert_eq!(decline(&decide(1, Decision::Commit), why()), None);
    }
}
