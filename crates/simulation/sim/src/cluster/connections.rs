//! The front end of a member: its connections, and the bytes on them, which it counts in the [`Ledger`].
//!
//! Most calls have a connection of their own, on which bytes take no time. A workload can also open one that
//! has an address and a speed, and that carries any number of calls.

use super::member::{Output, Owner};
use super::{Cluster, situations};
use crate::engine::queue::Due;
use crate::script::{Api, Script};
use core::net::SocketAddr;
use prost::Message as _;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use synod_consul::Item;
use synod_etcd::service::SMALL_MESSAGE_BYTES_MAX;
use synod_protocols::Time;
use synod_service::member::sharing::{Host, Ledger, Resource};
use synod_service::member::{
    Caller, ConnectionId, Input, Rejection, Request, Response, TaskId, consul, etcd, zookeeper,
};

/// Memory of a member beside the adversary, in bytes. It is the least that the server accepts.
pub(crate) const MEMORY_BYTES: u64 = 256 << 20;
/// Memory in other runs. One host has room for three long reads, so others have to wait.
const SMALL_MEMORY_BYTES: u64 = 96 << 20;
/// Maximum number of connections beside the adversary. Other runs have no limit.
const CONNECTIONS_MAX: u64 = 512;
/// Memory of a call besides its message, in bytes.
const CALL_BYTES: u64 = 2 << 10;
/// Number of times in a second that bytes move, and that requests look for room.
const TICKS_PER_SECOND: u64 = 50;

pub(super) struct FrontEnd {
    /// The member asks for room through a shared reference.
    pub(super) ledger: RefCell<Ledger>,
    connections: BTreeMap<ConnectionId, Connection>,
    /// Working memory of the calls, in bytes.
    held: BTreeMap<TaskId, u64>,
    /// Responses that have not left the member's outbox.
    reserved: Vec<(ConnectionId, u64)>,
    /// Virtual time of the last [`Due::Transfers`] that was scheduled.
    ticks_at: u64,
}

/// A connection of [`Cluster::accept`].
struct Connection {
    address: SocketAddr,
    /// Bytes in a second, in each direction. With `None`, they take no time.
    speed: Option<u64>,
    uploads: VecDeque<Upload>,
    downloads: VecDeque<Download>,
    /// Memory of the requests that have found room, until their last response is read.
    requests: BTreeMap<TaskId, (Resource, u64)>,
}

struct Upload {
    call: TaskId,
    input: Input,
    memory: (Resource, u64),
    left: u64,
}

struct Download {
    call: TaskId,
    is_last: bool,
    bytes: u64,
    left: u64,
}

/// The interface for workloads.
impl Cluster<'_> {
    /// Opens a connection to a running member. `speed` is in bytes in a second.
    pub(crate) fn accept(&mut self, machine: u8, address: SocketAddr, speed: Option<u64>) -> ConnectionId {
        let id = ConnectionId(self.calls.next_id().0);
        let now = self.local_time(machine);
        let front = self.front_mut(machine).expect("clients connect to running members");
        front.ledger.get_mut().open(now, id, Host::of(address.ip()));
        let (uploads, downloads, requests) = Default::default();
        front.connections.insert(id, Connection { address, speed, uploads, downloads, requests });
        self.schedule_tick(machine);
        id
    }

    pub(crate) fn is_connected(&self, machine: u8, id: ConnectionId) -> bool {
        self.front(machine).is_some_and(|front| front.connections.contains_key(&id))
    }

    /// Begins a call on the caller's connection, which is open. The request has `bytes` on the wire.
    pub(crate) fn call_on(&mut self, machine: u8, caller: Caller, request: Request, bytes: u64) -> TaskId {
        let id = caller.connection;
        let owner = Owner::Workload(self.workloads.running.expect("the caller is a workload"));
        let call = self.calls.insert(machine, owner, Some(id));
        let (resource, left) = match &request {
            Request::Etcd(etcd::Request { message: None, .. }) | Request::ZooKeeper(_) => {
                (Resource::Streams, 0)
            }
            _ if bytes > SMALL_MESSAGE_BYTES_MAX as u64 => (Resource::Requests, bytes),
            _ => (Resource::Backlog, 0),
        };

        let front = self.front_mut(machine).expect("the connection is open");
        let caller = front.begin_request(caller);
        let connection = front.connections.get_mut(&id).expect("it is open");
        let caller = Caller { address: Some(connection.address), ..caller };
        let input = Input::Call { id: call, caller, request };
        connection.uploads.push_back(Upload { call, input, memory: (resource, CALL_BYTES + bytes), left });
        self.transfer(machine, id, false);
        call
    }

    /// Closes a connection and cancels its calls. The workload that calls this gets no outputs for them.
    pub(crate) fn hang_up(&mut self, machine: u8, id: ConnectionId) {
        if let Some(front) = self.front_mut(machine) {
            front.close(id);
        }
        self.end_calls(machine, Some(id));
    }

    /// Returns the bytes that all clients of a member hold.
    pub(crate) fn client_bytes(&self, machine: u8) -> u64 {
        let kinds = [Resource::Backlog, Resource::Requests, Resource::Responses, Resource::Streams];
        self.front(machine).map_or(0, |front| kinds.map(|it| front.ledger.borrow().total(it)).iter().sum())
    }

    /// True if a member holds memory for a call that has ended.
    pub(crate) fn has_orphaned_memory(&self, machine: u8) -> bool {
        self.front(machine).is_some_and(|front| front.held.keys().any(|call| !self.calls.is_open(*call)))
    }
}

impl Cluster<'_> {
    /// Opens the connection of a single call.
    pub(super) fn connect_call(&mut self, machine: u8, caller: Caller) -> Caller {
        let now = self.local_time(machine);
        let front = self.front_mut(machine).expect("clients connect to running members");
        front.ledger.get_mut().open(now, caller.connection, caller.host());
        front.begin_request(caller)
    }

    /// Queues an output of a call on a connection of [`Cluster::accept`]. Like the server, it drops the
    /// result of a change if the client has far too many others.
    pub(super) fn download(&mut self, machine: u8, id: ConnectionId, call: TaskId, output: &mut Output) {
        let now = self.local_time(machine);
        let Some(FrontEnd { ledger, connections, .. }) = self.front_mut(machine) else { return };
        let Some(connection) = connections.get_mut(&id) else { return };
        let mut bytes = match &*output {
            Output::Part(response) | Output::End(Ok(response)) => 1 + size_of_response(response) as u64,
            _ => 1,
        };
        if is_change(output) && ledger.get_mut().is_exhausted(id, Resource::Responses, bytes) {
            *output = Output::End(Err(Rejection::Interrupted));
            bytes = 1;
        }
        ledger.get_mut().add(id, Resource::Responses, bytes);
        ledger.get_mut().begin_transfer(now, id);
        let is_last = matches!(output, Output::End(_));
        connection.downloads.push_back(Download { call, is_last, bytes, left: bytes });
        self.transfer(machine, id, false);
    }

    pub(super) fn on_transfers(&mut self, machine: u8) {
        let Some(front) = self.front(machine) else { return };
        let active = front.connections.iter().filter(|(_, it)| it.is_active()).map(|(id, _)| *id);
        for id in Vec::from_iter(active) {
            self.transfer(machine, id, true);
        }
        self.close_evicted(machine);
    }

    /// Closes the connections that the ledger has given up.
    pub(super) fn close_evicted(&mut self, machine: u8) {
        let closed = self.front_mut(machine).map(|front| front.ledger.get_mut().take_closed());
        for (id, resource) in closed.into_iter().flatten() {
            self.note(|| format!("n{} closes connection {} for {resource:?}", machine + 1, id.0));
            self.run.reach(match resource {
                Resource::Connections => situations::SURPLUS_CLOSED,
                Resource::Responses => situations::SLOW_READER_CLOSED,
                _ => situations::SLOW_SENDER_CLOSED,
            });
            self.hang_up(machine, id);
        }
    }

    /// Closes all connections of a machine, which may have crashed.
    pub(super) fn lose_calls(&mut self, machine: u8) {
        if let Some(front) = self.front_mut(machine) {
            Vec::from_iter(front.connections.keys().copied()).into_iter().for_each(|id| front.close(id));
        }
        self.end_calls(machine, None);
    }

    pub(super) fn front_mut(&mut self, machine: u8) -> Option<&mut FrontEnd> {
        Some(&mut self.nodes[usize::from(machine)].services.as_mut()?.front)
    }

    fn front(&self, machine: u8) -> Option<&FrontEnd> {
        Some(&self.node(machine).services.as_ref()?.front)
    }

    fn transfer(&mut self, machine: u8, id: ConnectionId, is_tick: bool) {
        let now = self.local_time(machine);
        let FrontEnd { ledger, connections, .. } = self.front_mut(machine).expect("it runs");
        let connection = connections.get_mut(&id).expect("it is open");
        let inputs = connection.transfer(ledger.get_mut(), now, id, is_tick);
        if connection.is_active() {
            self.schedule_tick(machine);
        }
        for input in inputs {
            match input {
                Input::Call { id, caller, request } => self.send_call(machine, id, caller, request),
                input => self.tell(machine, input),
            }
        }
    }

    fn schedule_tick(&mut self, machine: u8) {
        let now = self.run.now;
        let at = now + crate::script::units::SECOND / TICKS_PER_SECOND;
        if let Some(front) = self.front_mut(machine).filter(|front| front.ticks_at <= now) {
            front.ticks_at = at;
            self.run.queue.push(at, Due::Transfers { member: machine });
        }
    }
}

impl FrontEnd {
    pub(super) fn new(script: &Script) -> FrontEnd {
        let ledger = match script.apis.contains(&Api::Adversary) {
            true => Ledger::new(MEMORY_BYTES, CONNECTIONS_MAX),
            false => Ledger::new(SMALL_MEMORY_BYTES, u64::MAX),
        };
        let (connections, held, reserved) = Default::default();
        FrontEnd { ledger: RefCell::new(ledger), connections, held, reserved, ticks_at: 0 }
    }

    pub(super) fn reserve(&mut self, id: ConnectionId, bytes: u64) {
        self.ledger.get_mut().add(id, Resource::Responses, bytes);
        self.reserved.push((id, bytes));
    }

    /// Ends the reservations, because the outputs of their run now count by their own size.
    pub(super) fn release_reserved(&mut self) {
        for (id, bytes) in self.reserved.drain(..) {
            self.ledger.get_mut().subtract(id, Resource::Responses, bytes);
        }
    }

    pub(super) fn hold(&mut self, id: ConnectionId, call: TaskId, bytes: u64) {
        let before = if bytes > 0 { self.held.insert(call, bytes) } else { self.held.remove(&call) };
        self.ledger.get_mut().add(id, Resource::Responses, bytes);
        self.ledger.get_mut().subtract(id, Resource::Responses, before.unwrap_or(0));
    }

    pub(super) fn close(&mut self, id: ConnectionId) {
        let ledger = self.ledger.get_mut();
        if let Some(Connection { downloads, requests, .. }) = self.connections.remove(&id) {
            downloads.iter().for_each(|it| ledger.subtract(id, Resource::Responses, it.bytes));
            requests.into_values().for_each(|(resource, bytes)| ledger.subtract(id, resource, bytes));
        }
        ledger.close(id);
    }

    /// Returns the caller with the user of its connection.
    fn begin_request(&mut self, caller: Caller) -> Caller {
        let ledger = self.ledger.get_mut();
        let last_user = ledger.user(caller.connection);
        if let (None, Some(user)) = (&last_user, caller.last_user.as_ref().or(caller.certificate.as_ref())) {
            ledger.log_in(caller.connection, user);
        }
        ledger.begin_request(caller.connection);
        Caller { last_user: last_user.or(caller.last_user), ..caller }
    }
}

impl Connection {
    fn is_active(&self) -> bool {
        !self.uploads.is_empty() || !self.downloads.is_empty()
    }

    /// Moves bytes in both directions. Returns the inputs for the member.
    fn transfer(&mut self, ledger: &mut Ledger, now: Time, id: ConnectionId, is_tick: bool) -> Vec<Input> {
        let step = self.speed.map_or(u64::MAX, |speed| u64::from(is_tick) * speed / TICKS_PER_SECOND);
        let completes = |ledger: &mut Ledger, left: &mut u64, allowed: &mut u64| {
            let moved = (*left).min(*allowed);
            *left -= moved;
            *allowed -= moved;
            if moved > 0 {
                ledger.advance(now, id, moved);
            }
            if *left == 0 {
                ledger.end_transfer(id);
            }
            *left == 0
        };
        let mut inputs = Vec::new();

        let mut allowed = step;
        while let Some(Download { call, is_last, bytes, left }) = self.downloads.front_mut()
            && completes(ledger, left, &mut allowed)
        {
            ledger.subtract(id, Resource::Responses, *bytes);
            if *is_last {
                let (resource, bytes) = self.requests.remove(call).expect("the member has had its request");
                ledger.subtract(id, resource, bytes);
                ledger.end_request(now, id);
            } else {
                inputs.push(Input::Credit(*call));
            }
            self.downloads.pop_front();
        }

        let mut allowed = step;
        while let Some(Upload { call, memory: (resource, bytes), left, .. }) = self.uploads.front_mut() {
            if !self.requests.contains_key(call) {
                if !ledger.has_room(now, id, *resource, *bytes) {
                    break;
                }
                self.requests.insert(*call, (*resource, *bytes));
                ledger.add(id, *resource, *bytes);
                ledger.begin_transfer(now, id);
            }
            if !completes(ledger, left, &mut allowed) {
                break;
            }
            inputs.extend(self.uploads.pop_front().map(|upload| upload.input));
        }
        inputs
    }
}

/// True for a result that cannot wait for room. That of a transaction counts as one.
fn is_change(output: &Output) -> bool {
    match output {
        Output::End(Ok(Response::Etcd(etcd::Response::Message(message, _)))) => message.is_change(),
        Output::End(Ok(Response::Consul(consul::Response::Written(_)) | Response::Http(_))) => true,
        _ => false,
    }
}

/// Returns the size of a response, whatever the member has reserved for it.
fn size_of_response(response: &Response) -> usize {
    match response {
        Response::Etcd(etcd::Response::Message(message, _)) => message.message_len(),
        Response::Etcd(etcd::Response::Changes(parts)) => parts.iter().map(|it| it.encoded_len()).sum(),
        Response::ZooKeeper(zookeeper::Response::Frames { bytes, .. }) => bytes.len(),
        Response::Consul(consul::Response::Read(answer, ..)) => answer.bytes,
        Response::Consul(consul::Response::Written(Ok(items))) => items.iter().map(Item::bytes).sum(),
        Response::Http(response) => response.clone().encode().body.len(),
        _ => 0,
    }
}
