//! Transport to processes in other clusters: from a coordinator to a keyspace, or back. Each message is a
//! separate HTTP request.

use super::Mailbox;
use crate::participants::ClusterPeer;
use litemap::LiteMap;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::processes::ProcessMessage;
use synod_protocols::commit::TxnId;
use synod_protocols::{Describe, NodeId};
use synod_runtime::task::spawn_local;
use synod_service::member::transactions::{ParticipantEvent, Remote};

/// Timeout of a request. It is longer than the time that a member waits for the addressed process.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of concurrent requests of one type from one process to another. Further messages are
/// dropped. Each type has its own limit, so that work cannot displace the decisions that release locks.
const IN_FLIGHT_MAX: usize = 256;

/// The connections, by local and remote process.
#[derive(Default)]
pub(super) struct Clusters(LiteMap<(NodeId, NodeId), Rc<Connection>>);

struct Connection {
    /// Settings that the client was created with. They may change.
    remote: Remote,
    peer: ClusterPeer,
    /// Messages in progress. Retries of them are not sent.
    in_flight: RefCell<Vec<MessageId>>,
}

#[derive(Clone, Copy, PartialEq)]
struct MessageId {
    txn: Option<TxnId>,
    kind: &'static str,
}

impl Clusters {
    pub(super) fn send(&mut self, mailbox: &Mailbox, remote: Remote, sent: ProcessMessage) {
        let Some(connection) = self.connection((sent.from, sent.to), remote) else { return };
        let id = MessageId { txn: sent.message.txn(), kind: sent.message.name() };
        let of_kind = connection.in_flight.borrow().iter().filter(|other| other.kind == id.kind).count();
        if of_kind >= IN_FLIGHT_MAX || connection.in_flight.borrow().contains(&id) {
            return;
        }

        connection.in_flight.borrow_mut().push(id);
        let mailbox = mailbox.clone();
        spawn_local(async move {
            let result = connection.peer.send(vec![sent.message.clone()]).await;
            connection.in_flight.borrow_mut().retain(|other| *other != id);
            mailbox.send(ParticipantEvent::ClusterResponded { sent, result });
        });
    }

    fn connection(&mut self, ends: (NodeId, NodeId), remote: Remote) -> Option<Rc<Connection>> {
        if self.0.get(&ends).is_none_or(|connection| connection.remote != remote) {
            let peer = ClusterPeer::new(&remote.endpoints, remote.header.clone(), TIMEOUT).ok()?;
            let peer = peer.with_credentials(remote.credentials.clone());
            self.0.insert(ends, Rc::new(Connection { remote, peer, in_flight: RefCell::default() }));
        }
        self.0.get(&ends).cloned()
    }
}
