//! Client interface of a replica, usable from any thread.

use crate::observe::{Metrics, Published, Status, Subscription, Watch};
use crate::service::{Call, Inlet, Operation, Waiter};
use crate::{Address, Config, InvalidAddress, MemberInfo, RequestError, RequestId, StateMachine};
use std::fmt;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use synod_protocols::NodeId;
use synod_protocols::log::{Epoch, Index, MembershipChange, Role};
use synod_replica::identity::{Admission, MemberRecord};
use synod_replica::{Change, Request};
use synod_runtime::config::check_advertised;
use synod_state_machine::entry;
use tokio::sync::{Semaphore, broadcast, mpsc, oneshot, watch};

/// Client of a replica. It can be cloned and sent to any thread. After the replica has stopped, all requests
/// fail.
///
/// Requests are sent immediately, in the order of the calls. Each returns a [`Pending`] result: use `.await`
/// or [`Pending::wait`].
pub struct Handle<M: StateMachine>(Arc<Shared<M>>);

struct Shared<M: StateMachine> {
    /// Bounded by `permits`.
    calls: mpsc::UnboundedSender<Call<M>>,
    /// One permit for each pending request.
    permits: Arc<Semaphore>,
    status: watch::Receiver<Status>,
    applied: Arc<AtomicU64>,
    /// Weak, so that subscriptions end with the replica.
    published: broadcast::WeakSender<Published>,
    request_size_max: u64,
}

/// Creates the channels between a replica and its handles.
pub(crate) fn open<M: StateMachine>(config: &Config) -> (Handle<M>, Inlet<M>) {
    let (calls, incoming) = mpsc::unbounded_channel();
    let inlet = Inlet {
        calls: incoming,
        status: watch::Sender::new(Status { role: Role::Follower, term: Epoch::default(), leader: None }),
        applied: Arc::default(),
        published: broadcast::Sender::new(config.subscription_capacity),
    };
    let shared = Shared {
        calls,
        permits: Arc::new(Semaphore::new(config.requests_max)),
        status: inlet.status.subscribe(),
        applied: Arc::clone(&inlet.applied),
        published: inlet.published.downgrade(),
        request_size_max: config.request_size_max,
    };
    (Handle(Arc::new(shared)), inlet)
}

/// Commands and reads.
impl<M: StateMachine> Handle<M> {
    /// Proposes a command. Any member accepts it, and forwards it to the leader. The response arrives after a
    /// majority has stored the command and this member has applied it.
    ///
    /// After some errors the outcome is unknown, and a repetition could apply the command twice.
    /// [`Handle::propose_once`] is always safe to repeat.
    pub fn propose(&self, command: &M::Command) -> Pending<M::Response> {
        self.propose_entry(None, command)
    }

    /// Creates the id for one command of [`Handle::propose_once`]. This costs as much as a [`Handle::read`].
    pub fn request_id(&self) -> Pending<RequestId> {
        self.call(|tell| Operation::Request(Request::Read(None), Waiter::RequestId(tell)))
    }

    /// Proposes a command like [`Handle::propose`], unless the cluster has applied one with this id. Then
    /// returns the response to that one, whatever `command` is. After any error, repeat the call with the
    /// same id, at any member.
    ///
    /// The cluster remembers the latest [`REQUESTS_REMEMBERED_MAX`](crate::REQUESTS_REMEMBERED_MAX) ids,
    /// even across restarts and snapshots. An older id fails with [`RequestError::Expired`], and is never
    /// applied a second time. Responses are kept within
    /// [`RESPONSE_BYTES_REMEMBERED_MAX`](crate::RESPONSE_BYTES_REMEMBERED_MAX).
    pub fn propose_once(&self, id: RequestId, command: &M::Command) -> Pending<M::Response> {
        self.propose_entry(Some(id), command)
    }

    /// Linearizable read: it sees every command that any member has answered before this call.
    pub fn read(&self, query: M::Query) -> Pending<M::Answer> {
        self.call(|tell| Operation::Request(Request::Read(Some(query)), Waiter::Answer(tell)))
    }

    /// Local read from this member's own state, which may be stale. It works without a majority.
    pub fn read_local(&self, query: M::Query) -> Pending<M::Answer> {
        self.call(|tell| Operation::Request(Request::LocalRead(Some(query)), Waiter::Answer(tell)))
    }

    /// Writes a backup for [`restore`](crate::restore), and returns its last log index. It has every command
    /// that was acknowledged before this call.
    ///
    /// The file is written in the background, however long that takes, and replaces an existing one
    /// atomically. A second backup of this replica meanwhile fails with [`RequestError::Busy`].
    pub fn backup(&self, file: impl Into<PathBuf>) -> Pending<Index> {
        self.call(|tell| Operation::Backup(file.into(), tell))
    }

    fn propose_entry(&self, id: Option<RequestId>, command: &M::Command) -> Pending<M::Response> {
        let entry = match entry::<M>(M::VERSION, id, command) {
            Ok(entry) => entry,
            Err(error) => return Pending::refused(RequestError::CommandEncoding(error)),
        };
        let bytes_max = self.0.request_size_max;
        if entry.len() as u64 > bytes_max {
            return Pending::refused(RequestError::TooLarge { bytes_max });
        }
        self.call(|tell| Operation::Request(Request::Command(entry), Waiter::Response(tell)))
    }

    fn call<T>(
        &self,
        operation: impl FnOnce(oneshot::Sender<Result<T, RequestError>>) -> Operation<M>,
    ) -> Pending<T> {
        let Ok(permit) = Arc::clone(&self.0.permits).try_acquire_owned() else {
            return Pending::refused(RequestError::Busy);
        };
        let (tell, told) = oneshot::channel();
        // Ignore send errors: the dropped sender makes the request fail with `RequestError::Stopped`.
        let _ = self.0.calls.send(Call { operation: operation(tell), permit });
        Pending(told)
    }
}

/// Observation.
impl<M: StateMachine> Handle<M> {
    /// Returns the replica's current role and leader.
    pub fn status(&self) -> Status {
        *self.0.status.borrow()
    }

    /// Returns a receiver for changes of the replica's role and leader.
    pub fn watch(&self) -> Watch {
        Watch(self.0.status.clone())
    }

    /// Returns the last log index that this replica has applied. It covers every response of this replica.
    pub fn applied_index(&self) -> Index {
        Index(self.0.applied.load(Ordering::Acquire))
    }

    /// Waits until this replica has applied the log up to `index`, at most for [`Config::request_timeout`].
    /// With another replica's [`Handle::applied_index`], local reads then see everything that it has
    /// answered.
    pub fn wait_for_index(&self, index: Index) -> Pending<()> {
        self.call(|tell| Operation::WaitForIndex(index, tell))
    }

    /// Subscribes to the commands that this replica applies from now on, whichever member proposed them.
    pub fn subscribe(&self) -> Subscription<M> {
        Subscription::new(self.0.published.upgrade().map(|sender| sender.subscribe()))
    }

    /// Returns the replica's positions and counters.
    pub fn metrics(&self) -> Pending<Metrics> {
        self.call(Operation::Metrics)
    }
}

/// Membership.
impl<M: StateMachine> Handle<M> {
    /// Returns the members that this replica knows.
    pub fn members(&self) -> Pending<Vec<MemberInfo>> {
        self.call(|tell| Operation::Request(Request::Members, Waiter::Members(tell)))
    }

    /// Adds a member with the addresses of a [`Member`](crate::Member). Start it with an empty directory, and
    /// with the returned id as its name in [`Config::join`]. It becomes a voter when it has caught up.
    pub fn add_member(&self, peers: &Address, clients: Option<&Address>) -> Pending<MemberInfo> {
        self.add(peers, clients, true)
    }

    /// Adds a learner, which receives the log without voting. [`Handle::promote`] makes it a voter. Otherwise
    /// the same as [`Handle::add_member`].
    pub fn add_learner(&self, peers: &Address, clients: Option<&Address>) -> Pending<MemberInfo> {
        self.add(peers, clients, false)
    }

    /// Makes a learner a voter.
    pub fn promote(&self, member: NodeId) -> Pending<Vec<MemberInfo>> {
        self.change(Change::Members(MembershipChange::Promote(member)))
    }

    /// Removes a member. It stops when it learns of its removal. Its data directory cannot be used again.
    pub fn remove_member(&self, member: NodeId) -> Pending<Vec<MemberInfo>> {
        self.change(Change::Members(MembershipChange::Remove(member)))
    }

    /// Changes the set of voters in one step. Learners in the new set become voters. Voters that are not in
    /// it are removed.
    pub fn replace_voters(&self, voters: Vec<NodeId>) -> Pending<Vec<MemberInfo>> {
        self.change(Change::Members(MembershipChange::Replace(voters)))
    }

    /// Leadership transfer: makes `to` the leader, or the most suitable member if it is `None`.
    pub fn transfer_leadership(&self, to: Option<NodeId>) -> Pending<Vec<MemberInfo>> {
        self.change(Change::TransferLeadership(to))
    }

    fn add(&self, peers: &Address, clients: Option<&Address>, promote: bool) -> Pending<MemberInfo> {
        let peers = peers.to_string();
        let clients = clients.map(Address::to_string);
        for text in std::iter::once(&peers).chain(&clients) {
            if let Err(why) = check_advertised(text) {
                let invalid = InvalidAddress { text: text.clone(), why: why.to_string() };
                return Pending::refused(RequestError::Address(invalid));
            }
        }
        let record = MemberRecord {
            name: String::new(),
            peers,
            clients,
            other_urls: Vec::new(),
            admission: Admission::Address,
        };
        // The leader assigns an unused id.
        let add = MembershipChange::Add { id: NodeId(0), context: record.to_context(), promote };
        self.call(|tell| Operation::Request(Request::Change(Change::Members(add)), Waiter::Added(tell)))
    }

    fn change(&self, change: Change) -> Pending<Vec<MemberInfo>> {
        self.call(|tell| Operation::Request(Request::Change(change), Waiter::Members(tell)))
    }
}

impl<M: StateMachine> Clone for Handle<M> {
    fn clone(&self) -> Self {
        Handle(Arc::clone(&self.0))
    }
}

impl<M: StateMachine> fmt::Debug for Handle<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").field("status", &self.status()).finish_non_exhaustive()
    }
}

/// Result of a request: a future for any asynchronous runtime. Threads can use [`Pending::wait`].
///
/// Dropping it does not cancel the request.
#[derive(Debug)]
#[must_use = "without the result, it is unknown if the request took effect"]
pub struct Pending<T>(oneshot::Receiver<Result<T, RequestError>>);

impl<T> Pending<T> {
    /// Blocks this thread until the result arrives. This takes at most [`Config::request_timeout`] once the
    /// member has been admitted to its cluster.
    ///
    /// # Errors
    /// Returns [`RequestError`] if the request failed.
    ///
    /// # Panics
    /// Panics inside an asynchronous runtime. Use `.await` there.
    pub fn wait(self) -> Result<T, RequestError> {
        self.0.blocking_recv().unwrap_or(Err(RequestError::Stopped))
    }

    fn refused(why: RequestError) -> Self {
        let (tell, told) = oneshot::channel();
        let _ = tell.send(Err(why));
        Pending(told)
    }
}

impl<T> Future for Pending<T> {
    type Output = Result<T, RequestError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(|told| told.unwrap_or(Err(RequestError::Stopped)))
    }
}
