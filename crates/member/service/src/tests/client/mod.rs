//! A client of the members of a [`Host`]. Its modules do the little that each API's front end does.
//!
//! A test begins with `Client::of(Host::new(3))`, and derives other clients from that one. A request returns
//! with its response, and virtual time passes meanwhile. Each API can also begin a request without waiting.

pub(super) mod consul;
pub(super) mod etcd;
pub(super) mod http;
pub(super) mod users;
pub(super) mod zookeeper;

use super::host::Host;
use crate::member::{Caller, Input, Message, Output, Rejection, Request, Response, TaskId};
use ::http::HeaderMap;
use bytes::Bytes;
use core::net::SocketAddr;
use std::cell::{RefCell, RefMut};
use std::rc::Rc;
use std::time::Duration;
use synod_api::header;
use synod_auth::Proof;
use synod_protocols::Time;

/// Pause between two attempts of [`Client::until`].
const PAUSE: Duration = Duration::from_millis(50);
/// Number of those attempts after which the test fails.
const ATTEMPTS_MAX: usize = 1_000;

/// A client of one member.
#[derive(Clone)]
pub(super) struct Client {
    host: Rc<RefCell<Host>>,
    /// Position of its member.
    pub(super) member: usize,
    proof: Option<Proof>,
    address: Option<SocketAddr>,
    needs_authentication: bool,
    /// Headers of its HTTP requests. Calls of etcd's API have the session too.
    headers: HeaderMap,
}

/// An open call. Dropping it cancels it.
pub(super) struct Call {
    client: Client,
    id: TaskId,
}

/// Other clients.
impl Client {
    /// Returns a client of the leader, without a login.
    pub(super) fn of(host: Host) -> Client {
        Client {
            host: Rc::new(RefCell::new(host)),
            member: 0,
            proof: None,
            address: None,
            needs_authentication: false,
            headers: HeaderMap::new(),
        }
        .at_leader()
    }

    pub(super) fn at(&self, member: usize) -> Client {
        Client { member, ..self.clone() }
    }

    /// Waits until the members that are not isolated have a leader.
    pub(super) fn at_leader(&self) -> Client {
        let mut host = self.host();
        host.wait_until(|host| host.cluster.find_leader().is_some());
        self.at(host.cluster.find_leader().expect("there is one"))
    }

    /// Returns the same client at the next member. For a client of the leader, that is a follower.
    pub(super) fn at_next(&self) -> Client {
        self.at((self.member + 1) % self.host().members.len())
    }

    /// Returns the same client on the host with this IP address.
    pub(super) fn on_host(&self, address: &str) -> Client {
        Client { address: Some(SocketAddr::new(address.parse().expect("an address"), 1)), ..self.clone() }
    }

    /// Returns the same client on another machine, without a certificate.
    pub(super) fn remote(&self) -> Client {
        Client { needs_authentication: true, ..self.clone() }
    }

    pub(super) fn nobody(&self) -> Client {
        Client { proof: None, ..self.clone() }
    }

    /// Takes a value of the header `Authorization`.
    pub(super) fn authorized(&self, authorization: &str) -> Client {
        Client { proof: Some(Proof::parse(authorization)), ..self.clone() }
    }

    pub(super) fn with_header(&self, name: &'static str, value: &str) -> Client {
        let mut client = self.clone();
        client.headers.insert(name, value.parse().expect("text"));
        client
    }

    pub(super) fn in_session(&self, token: &str) -> Client {
        self.with_header(header::SESSION, token)
    }
}

/// Time and faults.
impl Client {
    pub(super) fn host(&self) -> RefMut<'_, Host> {
        self.host.borrow_mut()
    }

    pub(super) fn now(&self) -> Time {
        self.host().cluster.now
    }

    pub(super) fn pass(&self, span: Duration) {
        self.host().pass(span);
    }

    /// Retries until a condition holds.
    #[track_caller]
    pub(super) fn until(&self, what: &str, mut is_done: impl FnMut() -> bool) {
        for _ in 0..ATTEMPTS_MAX {
            if is_done() {
                return;
            }
            self.pass(PAUSE);
        }
        panic!("it never happened: {what}");
    }

    /// Cuts all links of this client's member.
    pub(super) fn isolate(&self) {
        self.host().cluster.isolate(self.member);
    }

    pub(super) fn heal(&self) {
        self.host().cluster.heal();
    }

    /// Lets this client's member, which leads, hand over to another one.
    pub(super) fn transfer_leadership(&self) {
        let transfer = synod_replica::Request::Change(synod_replica::Change::TransferLeadership(None));
        let mut host = self.host();
        host.cluster.submit(self.member, synod_protocols::log::Ticket(0), transfer);
        host.wait_until(|host| host.cluster.find_leader().is_some_and(|leader| leader != self.member));
    }

    pub(super) fn crash(&self) {
        self.host().cluster.crash(self.member);
    }

    /// Begins a call, and lets the members do all that takes no time.
    fn open(&self, request: Request) -> Call {
        let mut host = self.host();
        let address = self.address.or(host.caller.address);
        let caller = Caller {
            proof: self.proof.clone(),
            address,
            needs_authentication: self.needs_authentication,
            ..host.caller.clone()
        };
        let id = host.open(self.member, caller, request);
        host.pass(Duration::ZERO);
        Call { client: self.clone(), id }
    }
}

impl Call {
    /// True if the member has sent nothing that the client has not taken, even after a pause.
    pub(super) fn is_silent(&self) -> bool {
        self.client.pass(PAUSE);
        self.client.host().unread[&self.id].is_empty()
    }

    /// Waits for the next output.
    fn next(&self) -> Output {
        let mut host = self.client.host();
        if host.unread[&self.id].is_empty() {
            host.wait_until(|host| !host.unread[&self.id].is_empty());
        }
        host.members[self.client.member].step(Input::Credit(self.id));
        host.unread.get_mut(&self.id).and_then(|unread| unread.pop_front()).expect("there is one")
    }

    /// Same as [`Call::next`], for a client that need not know if it is the last.
    fn response(&self) -> Result<Response, Rejection> {
        match self.next() {
            Output::Part(part) => Ok(part),
            Output::End(result) => result,
        }
    }

    fn send_frames(&self, frames: Vec<Bytes>) {
        self.client.host().members[self.client.member].step(Input::Message(self.id, Message::Frames(frames)));
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let mut host = self.client.host();
        host.unread.remove(&self.id);
        host.members[self.client.member].step(Input::Cancel(self.id));
    }
}
