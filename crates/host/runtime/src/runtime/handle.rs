//! The interface of a running member for front ends.
//!
//! A front end proposes, reads and waits through these methods. It never sees the replica, the links or the
//! event loop. Guards, such as that of [`Runtime::state`], must be dropped before the next `await`.

use super::applied::NotReached;
use super::{Core, Election, Event, Events, MemberInfo, Peers, QueryOf, Runtime, Service};
use crate::transport::{FaultChange, Link};
use litemap::LiteMap;
use std::cell::{Cell, Ref, RefCell, RefMut};
use std::collections::HashMap;
use std::time::Duration;
use synod_protocols::NodeId;
use synod_protocols::log::{Index, LogStatus, Member, Ticket};
use synod_replica::metadata::Metadata;
use synod_replica::{ClientError, Outcome, Readiness, Replica, ReplicaStatus, Reply, Request, StateMachine};
use tokio::sync::oneshot;

/// Result of [`Runtime::view`].
type View<M> = Result<(Metadata, <M as StateMachine>::View), <M as StateMachine>::Error>;

/// Reason why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestError {
    /// The replica refused the request, or does not know its outcome.
    Replica(ClientError),
    /// The member stops. The request may or may not have been executed.
    Stopped,
}

impl<S: Service> Runtime<S> {
    /// Passes a command, a read, a renewal or a change of members to the replica, and waits for the outcome.
    ///
    /// # Errors
    /// See [`RequestError`]. The outcome is never [`Outcome::Failed`].
    pub async fn request(&self, request: Request<QueryOf<S>>) -> Result<Outcome<S::Machine>, RequestError> {
        let (sender, outcome) = oneshot::channel();
        self.requests.waiting.borrow_mut().insert(self.submit(request), sender);
        match outcome.await {
            Ok(Outcome::Failed(error)) => Err(RequestError::Replica(error)),
            Ok(outcome) => Ok(outcome),
            Err(_) => Err(RequestError::Stopped),
        }
    }

    /// Passes a request to the replica without a task that waits. [`Service::answer`] receives the reply with
    /// this ticket in a later turn.
    pub fn submit(&self, request: Request<QueryOf<S>>) -> Ticket {
        let ticket = Ticket(self.requests.last.get() + 1);
        self.requests.last.set(ticket.0);
        self.tell(Event::Client { ticket, request });
        ticket
    }

    /// Same as [`Runtime::submit`], with a ticket that the service has chosen. It must be above all others.
    pub fn submit_as(&self, ticket: Ticket, request: Request<QueryOf<S>>) {
        self.tell(Event::Client { ticket, request });
    }

    /// Lends the replica to a pure service, which must not step it.
    pub fn with_replica<T>(&self, work: impl FnOnce(&mut Replica<S::Machine>, Peers<'_>) -> T) -> T {
        let Core { replica, members, links, .. } = &mut *self.core.borrow_mut();
        work(replica, Peers { members, links })
    }

    /// Returns the number of tasks that wait in [`Runtime::request`].
    pub fn requests_waiting(&self) -> usize {
        self.requests.waiting.borrow().len()
    }

    /// Waits until this member has applied the log up to `index`, at most for `span`.
    ///
    /// # Errors
    /// See [`NotReached`].
    pub async fn wait_for_index(&self, index: Index, span: Duration) -> Result<(), NotReached> {
        if self.applied_index() >= index {
            return Ok(());
        }
        self.applied.wait(index, span, self.settings.requests_max).await
    }

    /// Returns the applied state of this member. It may be stale: a linearizable read is a request.
    pub fn state(&self) -> Ref<'_, S::Machine> {
        Ref::map(self.core.borrow(), Core::state)
    }

    /// Returns the state for local maintenance, which must not change the result of any command.
    pub fn state_mut(&self) -> RefMut<'_, S::Machine> {
        RefMut::map(self.core.borrow_mut(), Core::state_mut)
    }

    /// Returns the replicated metadata of the last commit, and a view that later commands do not change.
    ///
    /// # Errors
    /// The failure of the state machine.
    pub fn view(&self) -> View<S::Machine> {
        self.core.borrow_mut().replica.view()
    }

    /// Returns the service, with its pending calls.
    pub fn service(&self) -> Ref<'_, S> {
        self.calls.borrow()
    }

    /// Returns the service, for a change.
    pub fn service_mut(&self) -> RefMut<'_, S> {
        self.calls.borrow_mut()
    }

    /// Returns the last log index that this member has applied.
    pub fn applied_index(&self) -> Index {
        self.core.borrow().replica.applied()
    }

    /// Returns the positions and counters of the replica.
    pub fn status(&self) -> ReplicaStatus {
        self.core.borrow().status()
    }

    /// Returns this release's version of the shared formats, if it is newer than the cluster's, and all
    /// members support it.
    pub fn available_version(&self) -> Option<u8> {
        let core = self.core.borrow();
        let newest = core.replica.newest_version();
        (newest > core.replica.version() && core.replica.member_without(newest).is_none()).then_some(newest)
    }

    /// Returns the role, the leader and the positions of the log.
    pub fn log_status(&self) -> LogStatus {
        self.core.borrow().replica.log_status()
    }

    /// Returns the replica's ability to serve clients.
    pub fn readiness(&self) -> Readiness {
        self.core.borrow().replica.readiness()
    }

    /// True if the state has applied the entry that added this member, and has replayed its own log. Until
    /// then, no client may use it.
    pub fn has_applied_admission(&self) -> bool {
        self.core.borrow().replica.has_applied_admission()
    }

    /// Tells the replica if its disk is almost full.
    pub fn set_short_of_space(&self, is_short: bool) {
        self.core.borrow_mut().replica.set_short_of_space(is_short);
    }

    /// Returns the membership as this member's log has it. Its latest change may not be committed.
    pub fn members(&self) -> Vec<Member> {
        self.core.borrow().replica.process().members()
    }

    /// Returns the names and addresses of [`Runtime::members`].
    pub fn member_infos(&self) -> Vec<MemberInfo> {
        self.describe_members(&self.core.borrow(), &self.members())
    }

    /// Returns the name of a member, or its id if the name is unknown.
    pub fn name_of(&self, member: NodeId) -> String {
        self.core.borrow().members.name(member)
    }

    /// Returns the id of the other member with this name.
    pub fn peer_named(&self, name: &str) -> Option<NodeId> {
        let core = self.core.borrow();
        core.members.find(name).filter(|peer| core.links.contains_key(peer))
    }

    /// Returns the links to the other members, for their state and their counters.
    pub fn links(&self) -> Ref<'_, LiteMap<NodeId, Link>> {
        Ref::map(self.core.borrow(), |core| &core.links)
    }

    /// Fault injection: changes the faults of the link to a peer.
    pub fn inject_fault(&self, peer: NodeId, change: FaultChange) {
        self.tell(Event::Fault { peer, change });
    }

    /// Returns the recent elections that this member has seen, oldest first.
    pub fn elections(&self) -> Vec<Election> {
        self.core.borrow().elections.all()
    }

    /// Returns the stream of events for observers.
    pub fn events(&self) -> RefMut<'_, Events> {
        RefMut::map(self.core.borrow_mut(), |core| &mut core.events)
    }
}

/// The view of a [`Service`] during a turn.
impl<S: Service> Core<S> {
    /// Same as [`Runtime::state`].
    pub fn state(&self) -> &S::Machine {
        self.replica.machine()
    }

    /// Same as [`Runtime::state_mut`].
    pub fn state_mut(&mut self) -> &mut S::Machine {
        self.replica.machine_mut()
    }

    /// Same as [`Runtime::status`].
    pub fn status(&self) -> ReplicaStatus {
        self.replica.status()
    }

    /// True while the replicated log has damaged segments. Their removal waits for the state to persist.
    pub fn is_repairing_log(&self) -> bool {
        self.replica.log_scrub().is_repairing
    }
}

/// Requests for which tasks wait. The replica bounds their number, and ends each with a reply.
pub(super) struct Requests<M: StateMachine> {
    waiting: RefCell<HashMap<Ticket, oneshot::Sender<Outcome<M>>>>,
    last: Cell<u64>,
}

impl<M: StateMachine> Default for Requests<M> {
    fn default() -> Self {
        Requests { waiting: RefCell::default(), last: Cell::new(0) }
    }
}

impl<M: StateMachine> Requests<M> {
    /// Moves the replies for which tasks wait to these tasks.
    pub(super) fn complete(&self, replies: &mut Vec<Reply<M>>) {
        let mut waiting = self.waiting.borrow_mut();
        if waiting.is_empty() {
            return;
        }
        for reply in std::mem::take(replies) {
            match waiting.remove(&reply.ticket) {
                // Ignore send errors: the task has ended.
                Some(task) => drop(task.send(reply.outcome)),
                None => replies.push(reply),
            }
        }
    }

    /// Fails all requests with [`RequestError::Stopped`].
    pub(super) fn stop(&self) {
        self.waiting.borrow_mut().clear();
    }
}
