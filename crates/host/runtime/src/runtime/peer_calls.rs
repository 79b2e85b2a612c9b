//! Requests from a front end to the front end of another member, on the link between them.
//!
//! They need no quorum, and never reach the replica. A request is sent once. Its response returns only on the
//! same connection, so a member that has restarted cannot mistake it for that of a new request.

use super::{Runtime, Service, add};
use crate::os::clock;
use crate::transport::Kind;
use bytes::{Buf, Bytes};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::time::Duration;
use synod_protocols::NodeId;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// Maximum size of a request or response, in bytes. A larger one is not sent. Neither is one for a link that
/// already holds as much, because these calls must not fill its queue.
const PEER_CALL_BYTES_MAX: usize = 8 << 20;
/// Maximum number of requests that wait for one peer, and of received ones that wait for the front end.
const CALLS_MAX: usize = 64;

/// A request from another member.
#[derive(Debug)]
pub struct PeerCall {
    /// Content of the request.
    pub request: Bytes,
    peer: NodeId,
    connection: u64,
    number: u64,
}

/// Reason why a request to another member has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerCallError {
    /// The peer is not connected. The request was not sent.
    Unreachable,
    /// A limit is reached. The request was not sent.
    Busy,
    /// The request may or may not have been executed.
    Timeout,
}

#[derive(Default)]
pub(super) struct PeerCalls {
    last: Cell<u64>,
    waiting: RefCell<HashMap<(NodeId, u64), oneshot::Sender<Bytes>>>,
    front_end: RefCell<Option<mpsc::Sender<PeerCall>>>,
}

impl<S: Service> Runtime<S> {
    /// Sends a request to another member, and waits at most `wait` for its response.
    ///
    /// # Errors
    /// See [`PeerCallError`].
    pub async fn call_peer(
        &self,
        peer: NodeId,
        request: &[u8],
        wait: Duration,
    ) -> Result<Bytes, PeerCallError> {
        let (sender, response) = oneshot::channel();
        {
            let mut waiting = self.peer_calls.waiting.borrow_mut();
            waiting.retain(|_, sender| !sender.is_closed());
            if waiting.keys().filter(|(to, _)| *to == peer).count() >= CALLS_MAX {
                return Err(PeerCallError::Busy);
            }
            add(&self.peer_calls.last, 1);
            let number = self.peer_calls.last.get();
            self.send_call(peer, Kind::Request, number, request)?;
            waiting.insert((peer, number), sender);
        }
        timeout(wait, response).await.ok().and_then(Result::ok).ok_or(PeerCallError::Timeout)
    }

    /// Returns the requests of other members from now on. Without a receiver, they are dropped.
    pub fn accept_peer_calls(&self) -> mpsc::Receiver<PeerCall> {
        let (sender, receiver) = mpsc::channel(CALLS_MAX);
        self.peer_calls.front_end.replace(Some(sender));
        receiver
    }

    /// Responds to a request, if its connection is still open.
    pub fn respond_to_peer(&self, call: &PeerCall, response: &[u8]) {
        let current = self.links().get(&call.peer).and_then(|link| Some(link.connection.as_ref()?.number));
        if current == Some(call.connection) {
            // Ignore errors: the request times out.
            let _ = self.send_call(call.peer, Kind::Response, call.number, response);
        }
    }

    pub(super) fn on_peer_call(&self, peer: NodeId, connection: u64, kind: Kind, mut body: Bytes) {
        let Ok(number) = body.try_get_u64_le() else { return };
        if self.links().get(&peer).is_none_or(|link| link.fault().block_in) {
            return;
        }
        // Ignore send errors: the request times out, or has done so.
        if kind == Kind::Response {
            if let Some(sender) = self.peer_calls.waiting.borrow_mut().remove(&(peer, number)) {
                let _ = sender.send(body);
            }
        } else if let Some(front_end) = &*self.peer_calls.front_end.borrow() {
            let _ = front_end.try_send(PeerCall { request: body, peer, connection, number });
        }
    }

    fn send_call(&self, peer: NodeId, kind: Kind, number: u64, body: &[u8]) -> Result<(), PeerCallError> {
        let mut core = self.core.borrow_mut();
        let link =
            core.links.get_mut(&peer).filter(|link| link.connection.is_some() && !link.fault().block_out);
        let link = link.ok_or(PeerCallError::Unreachable)?;
        if body.len().max(link.held_bytes()) > PEER_CALL_BYTES_MAX {
            return Err(PeerCallError::Busy);
        }
        link.send_as(clock::now(), kind, true, |out| {
            out.extend_from_slice(&number.to_le_bytes());
            out.extend_from_slice(body);
        });
        self.wake();
        Ok(())
    }
}
