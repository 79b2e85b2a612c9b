//! State of the ZooKeeper API at a member. [`synod_zookeeper::service`] makes the decisions, and
//! `listener/zookeeper.rs` has the tasks.

use crate::config::Config;
use crate::net::ClientConnection;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use synod_protocols::Time;
use synod_protocols::log::Ticket;
use synod_replica::Reply;
use synod_service::{Machine, zookeeper_reply};
use synod_zookeeper::service::{ConnectionId, Output, Service, Token};
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedSender;

#[derive(Default)]
pub(crate) struct ZooKeeper {
    pub(crate) service: RefCell<Service>,
    /// Requests of the service that wait for the replica.
    pub(crate) tokens: RefCell<HashMap<Ticket, Token>>,
    pub(crate) mailboxes: RefCell<HashMap<ConnectionId, Mailbox>>,
    /// Requests a turn of the service.
    pub(crate) wake: Notify,
    /// Time of the next turn that nobody requests.
    pub(crate) armed: Cell<Time>,
}

/// The way to the task of a connection.
pub(crate) struct Mailbox {
    /// The service limits the size of the unsent outputs.
    pub(crate) outputs: UnboundedSender<Output>,
    pub(crate) client: Arc<ClientConnection>,
}

impl ZooKeeper {
    pub(crate) fn new(config: &Config) -> Rc<ZooKeeper> {
        let service = Service::new(config.zookeeper.to_service(config));
        Rc::new(ZooKeeper { service: service.into(), ..ZooKeeper::default() })
    }

    /// Passes a reply to the service. Returns it if it has another receiver.
    pub(crate) fn maybe_take(&self, reply: Reply<Machine>) -> Option<Reply<Machine>> {
        let Some(token) = self.tokens.borrow_mut().remove(&reply.ticket) else { return Some(reply) };
        self.service.borrow_mut().on_reply(token, zookeeper_reply(reply.outcome));
        None
    }
}
