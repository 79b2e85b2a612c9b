//! Client interface of a replica, usable from any thread.

use super::StateMachine;
use super::service::{Ask, Waiter};
use bytes::Bytes;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use synod_protocols::NodeId;
use synod_protocols::log::{Epoch, MembershipChange, Role};
use synod_replica::identity::{Admission, MemberRecord};
use synod_replica::{Change, ClientError, Request};
use synod_runtime::config::{Config, check_advertised};
use synod_runtime::runtime::MemberInfo;
use tokio::sync::{mpsc, oneshot, watch};

/// Client of a replica. It can be cloned and sent to any thread. After the replica has stopped, all requests
/// fail.
///
/// Requests are sent immediately, in the order of the calls. Each returns a [`Pending`] result: use `.await`
/// or [`Pending::wait`].
pub struct Handle<M: StateMachine> {
    asks: mpsc::UnboundedSender<Ask<M>>,
    status: watch::Receiver<Status>,
    under_way: Arc<AtomicUsize>,
    under_way_max: usize,
    command_bytes_max: usize,
}

impl<M: StateMachine> Clone for Handle<M> {
    fn clone(&self) -> Self {
        Handle {
            asks: self.asks.clone(),
            status: self.status.clone(),
            under_way: Arc::clone(&self.under_way),
            ..*self
        }
    }
}

impl<M: StateMachine> fmt::Debug for Handle<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").field("status", &*self.status.borrow()).finish_non_exhaustive()
    }
}

/// The replica's side of its handles' channels.
pub(super) struct Inlet<M: StateMachine> {
    pub(super) asks: mpsc::UnboundedReceiver<Ask<M>>,
    pub(super) status: watch::Sender<Status>,
}

pub(super) fn open<M: StateMachine>(config: &Config) -> (Handle<M>, Inlet<M>) {
    let (ask, asks) = mpsc::unbounded_channel();
    let nothing = Status { role: Role::Follower, term: Epoch::default(), leader: None };
    let (tell, status) = watch::channel(nothing);
    let handle = Handle {
        asks: ask,
        status,
        under_way: Arc::default(),
        under_way_max: config.requests_max,
        command_bytes_max: usize::try_from(config.request_size_max).unwrap_or(usize::MAX),
    };
    (handle, Inlet { asks, status: tell })
}

/// Role of a replica, and its current leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// Role of the replica.
    pub role: Role,
    /// Term, or the protocol's equivalent.
    pub term: Epoch,
    /// The known leader, which may be this replica.
    pub leader: Option<NodeId>,
}

impl<M: StateMachine> Handle<M> {
    /// Proposes a command of at most `Config::request_size_max` bytes. Any member accepts it, and forwards it
    /// to the leader. The response arrives after a majority has stored the command and this member has
    /// applied it.
    pub fn propose(&self, command: impl Into<Bytes>) -> Pending<M::Response> {
        let command = command.into();
        if command.len() > self.command_bytes_max {
            return Pending::refused(RequestError::TooLarge { bytes_max: self.command_bytes_max });
        }
        self.ask(Request::Command(command), Waiter::Response)
    }

    /// Linearizable read: it sees every command that any member has answered before this call.
    pub fn read(&self, query: M::Query) -> Pending<M::Answer> {
        self.ask(Request::Read(query), Waiter::Answer)
    }

    /// Local read from this member's own state, which may be stale. It works without a majority.
    pub fn read_local(&self, query: M::Query) -> Pending<M::Answer> {
        self.ask(Request::LocalRead(query), Waiter::Answer)
    }

    /// Returns the members that this replica knows.
    pub fn members(&self) -> Pending<Vec<MemberInfo>> {
        self.ask(Request::Members, Waiter::Members)
    }

    /// Adds a member. `addresses` is its address for peers, `host:port`, optionally followed by a comma and
    /// its address for clients. Start the new member with the returned id,
    /// [`Builder::joined`](super::Builder::joined) and an empty directory. It becomes a voter automatically
    /// when it has caught up.
    pub fn add_member(&self, addresses: &str) -> Pending<MemberInfo> {
        self.add(addresses, true)
    }

    /// Adds a learner, which receives the log without voting. [`Handle::promote`] makes it a voter. Otherwise
    /// the same as [`Handle::add_member`].
    pub fn add_learner(&self, addresses: &str) -> Pending<MemberInfo> {
        self.add(addresses, false)
    }

    fn add(&self, addresses: &str, promote: bool) -> Pending<MemberInfo> {
        let (peers, clients) = match addresses.split_once(',') {
            Some((peers, clients)) => (peers, Some(clients)),
            None => (addresses, None),
        };
        if let Some(why) =
            [Some(peers), clients].into_iter().flatten().find_map(|address| check_advertised(address).err())
        {
            return Pending::refused(RequestError::Change(format!(
                "{addresses:?} is not a valid address: {why}"
            )));
        }
        let record = MemberRecord {
            name: String::new(),
            peers: peers.to_owned(),
            clients: clients.map(str::to_owned),
            admission: Admission::Address,
        };
        // The leader assigns an unused id.
        let (id, context) = (NodeId(0), record.to_context());
        self.ask(change(MembershipChange::Add { id, context, promote }), Waiter::Added)
    }

    /// Makes a learner a voter.
    pub fn promote(&self, member: NodeId) -> Pending<Vec<MemberInfo>> {
        self.ask(change(MembershipChange::Promote(member)), Waiter::Members)
    }

    /// Removes a member. It stops when it learns of its removal. Its data directory cannot be used again.
    pub fn remove_member(&self, member: NodeId) -> Pending<Vec<MemberInfo>> {
        self.ask(change(MembershipChange::Remove(member)), Waiter::Members)
    }

    /// Changes the set of voters in one step. Learners in the new set become voters. Voters that are not in
    /// it are removed.
    pub fn replace_voters(&self, voters: Vec<NodeId>) -> Pending<Vec<MemberInfo>> {
        self.ask(change(MembershipChange::Replace(voters)), Waiter::Members)
    }

    /// Leadership transfer: makes `to` the leader, or the most suitable member if it is `None`.
    pub fn transfer_leadership(&self, to: Option<NodeId>) -> Pending<Vec<MemberInfo>> {
        self.ask(Request::Change(Change::TransferLeadership(to)), Waiter::Members)
    }

    /// Returns the replica's current role and leader.
    pub fn status(&self) -> Status {
        *self.status.borrow()
    }

    /// Returns a receiver for changes of the replica's role and leader.
    pub fn watch(&self) -> Watch {
        Watch(self.status.clone())
    }

    fn ask<T>(
        &self,
        request: Request<M::Query>,
        waiter: impl FnOnce(oneshot::Sender<Result<T, RequestError>>) -> Waiter<M>,
    ) -> Pending<T> {
        if self.under_way.load(Ordering::Relaxed) >= self.under_way_max {
            return Pending::refused(RequestError::Busy);
        }
        let (tell, told) = oneshot::channel();
        let counted = Counted::new(&self.under_way);
        // Ignore send errors: the dropped sender makes the request fail with [`RequestError::Stopped`].
        let _ = self.asks.send(Ask { request, waiter: waiter(tell), _counted: counted });
        Pending(told)
    }
}

fn change<Q>(change: MembershipChange) -> Request<Q> {
    Request::Change(Change::Members(change))
}

/// Counts a pending request until it is dropped.
pub(super) struct Counted(Arc<AtomicUsize>);

impl Counted {
    fn new(count: &Arc<AtomicUsize>) -> Counted {
        count.fetch_add(1, Ordering::Relaxed);
        Counted(Arc::clone(count))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Result of a request: a future for any asynchronous runtime. Threads can use [`Pending::wait`].
///
/// Dropping it does not cancel the request.
#[derive(Debug)]
#[must_use = "without the result, it is unknown if the request took effect"]
pub struct Pending<T>(oneshot::Receiver<Result<T, RequestError>>);

impl<T> Pending<T> {
    fn refused(why: RequestError) -> Self {
        let (tell, told) = oneshot::channel();
        let _ = tell.send(Err(why));
        Pending(told)
    }

    /// Blocks this thread until the result arrives. This takes at most `Config::request_timeout` once the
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
}

impl<T> Future for Pending<T> {
    type Output = Result<T, RequestError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(|told| told.unwrap_or(Err(RequestError::Stopped)))
    }
}

/// Receives changes of a replica's role and leader. If several changes follow quickly, only the last may be
/// seen.
#[derive(Clone, Debug)]
pub struct Watch(watch::Receiver<Status>);

impl Watch {
    /// Waits for the next change. Returns `None` once the replica has stopped.
    pub async fn changed(&mut self) -> Option<Status> {
        self.0.changed().await.ok()?;
        Some(*self.0.borrow_and_update())
    }

    /// Blocks this thread until `is` returns true, which may already be the case. Returns `None` after the
    /// time `at_most`, or if the replica has stopped.
    ///
    /// # Panics
    /// Panics inside an asynchronous runtime. Use [`Watch::changed`] there.
    pub fn wait(&mut self, at_most: Duration, is: impl FnMut(&Status) -> bool) -> Option<Status> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().ok()?;
        runtime.block_on(async {
            let reached = tokio::time::timeout(at_most, self.0.wait_for(is)).await;
            reached.ok()?.ok().map(|status| *status)
        })
    }
}

/// Reason why a request failed. The message says what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// Not executed: no leader is known or reachable.
    #[error(
        "not executed: no leader is known. Try again. If this lasts, check that a majority of the members \
         run and can reach each other"
    )]
    NoLeader,
    /// Not executed: too many requests are pending.
    #[error(
        "not executed: too many requests are pending. Wait for results before sending more, or raise \
         requests_max and request_buffer"
    )]
    Busy,
    /// Not executed: the disk of this member or of the leader is full.
    #[error("not executed: the disk of this member or of the leader is full. Free some space, and try again")]
    DiskFull,
    /// Not executed: this member's log is damaged, so it no longer takes part.
    #[error(
        "not executed: this member's log is damaged. Use another member. Replace this one: add a new member, \
         then remove this one"
    )]
    Damaged,
    /// Not executed: the command is too large.
    #[error(
        "not executed: the command is larger than {bytes_max} bytes. Split it, or raise request_size_max on \
         all members"
    )]
    TooLarge {
        /// Maximum size of a command, in bytes.
        bytes_max: usize,
    },
    /// The request timed out. Reads have no effect. **A command or membership change may still take effect,
    /// now or later**.
    #[error(
        "no response in time: a command may or may not take effect. Read the state before repeating it, or \
         make commands safe to repeat"
    )]
    TimedOut,
    /// Not executed: the consensus protocol does not support it.
    #[error("not executed: the consensus protocol of this cluster does not support this request")]
    Unsupported,
    /// The membership change was refused, for this reason.
    #[error("the membership was not changed: {0}")]
    Change(String),
    /// The member has stopped. Earlier requests **may or may not take effect**.
    /// [`Replica::wait`](super::Replica::wait) returns the reason for the stop.
    #[error("this member has stopped: the request may or may not take effect. Use another member")]
    Stopped,
}

impl RequestError {
    /// True if the command or change certainly has no effect, now or later. It is then safe to repeat it.
    pub fn is_surely_not_done(&self) -> bool {
        !matches!(self, RequestError::TimedOut | RequestError::Stopped)
    }

    /// Converts an error of the node.
    pub(super) fn of(error: ClientError, command_bytes_max: usize) -> RequestError {
        match error {
            ClientError::NoLeader => RequestError::NoLeader,
            ClientError::Busy => RequestError::Busy,
            ClientError::DiskFull => RequestError::DiskFull,
            ClientError::Damaged => RequestError::Damaged,
            ClientError::TooLarge => RequestError::TooLarge { bytes_max: command_bytes_max },
            ClientError::Timeout => RequestError::TimedOut,
            ClientError::Unsupported => RequestError::Unsupported,
            ClientError::Change(why) => RequestError::Change(why.to_string()),
        }
    }
}
