//! A call: the entry point of every request, in the server and in the simulator.

use super::operation::Operation;
use super::recipes::{Next, Recipe};
use super::request::{Body, Decoded, MembersCall};
use super::{Access, Context, HostCall, Login, Reply, Request, Response, Rpc, ServiceState, StreamId, audit};
use crate::{Refusal, Store};
use bytes::Bytes;
use synod_protocols::log::Epoch;
use synod_replica::map::ModelError;
use synod_replica::model::SharedMap;

/// One request of a client, from its decoding to its response.
#[derive(Debug)]
pub struct Call {
    access: Access,
    login: Login,
    /// The operation in progress. A lock or an election is a sequence of them.
    operation: Option<Operation>,
    /// The recipe, and the result of its last operation until it has taken it.
    recipe: Option<Box<(Recipe, Option<Ended>)>>,
    /// See [`Call::set_guard`].
    guard: Option<Box<[u8]>>,
}

/// Result of an operation.
type Ended = Result<Response, Refusal>;

/// The next thing that a host does for a [`Call`].
#[derive(Debug)]
pub enum Step {
    /// Pass the request to the replica, and its reply to [`Call::on_reply`].
    Request(Request),
    /// Hash this password, and pass the result to [`Call::on_hashed`].
    Hash(String),
    /// Let the event loop run before the next part of a long read. The host may limit the number of such
    /// reads.
    ReadPart,
    /// Call [`ServiceState::read_history`] for the call's [stream](Call::stream) until it is done.
    ReadHistory,
    /// Let the event loop run.
    Yield,
    /// Wait until the call's [stream](Call::stream) is woken.
    Wait,
    /// Send a response. Further ones follow.
    Send(Response),
    /// Execute the call, which is permitted now. If the host finds that users or roles have changed since,
    /// and the call [restarts](Call::restarts), it steps the call again.
    Serve(HostCall),
    /// Send the result, and then [end](Call::end) the call. A host without room for the result of a unary
    /// read may drop it instead. Its next step then repeats the read.
    Done(Result<Response, Refusal>),
    /// Report to the replica that the state cannot be read, and refuse the call.
    Unreadable(ModelError),
}

impl Call {
    /// Decodes and classifies a request. A malformed one is refused by [`Call::step`], after its login.
    pub fn new(state: &mut ServiceState, rpc: Rpc, message: Bytes, login: Login) -> Call {
        let Decoded { body, recipe } =
            rpc.decode(message, &state.config).unwrap_or_else(|why| Body::Malformed(why).into());
        // A decoded transaction is much larger than its message, and a call may wait.
        let body = body.map(|body| body.without_invalid_txn(&state.config.limits));
        let access = rpc.route.access;
        let operation = body.map(|body| Operation::new(body, recipe.is_some()));
        let recipe = recipe.map(|mut recipe| {
            recipe.open(state);
            Box::new((*recipe, None))
        });
        Call { access, login, operation, recipe, guard: None }
    }

    /// Puts a [condition of another data model](synod_replica::model::DataModel::guard) before the call's
    /// command. Returns false if the call is not a single command, and so cannot depend on it.
    #[must_use]
    pub fn set_guard(&mut self, guard: &[u8]) -> bool {
        self.guard = Some(guard.into());
        self.recipe.is_none() && matches!(self.body(), Some(Body::Command(..) | Body::Malformed(_)))
    }

    /// Continues the call. Do not call it while a [`Step::Request`] or [`Step::Hash`] has no reply.
    ///
    /// # Panics
    /// If the call has ended.
    pub fn step(&mut self, cx: &mut Context<'_>) -> Step {
        loop {
            if let Some(operation) = &mut self.operation {
                match (operation.step(cx, self.access, &self.login), &mut self.recipe) {
                    (Step::Done(result), Some(recipe)) => recipe.1 = Some(result),
                    (Step::Request(Request::Propose(entry)), _) if self.guard.is_some() => {
                        let guard = self.guard.as_deref().unwrap_or_default();
                        return Step::Request(Request::Propose([guard, &entry].concat().into()));
                    }
                    (step, _) => return step,
                }
                self.operation = None;
            }
            let (recipe, result) = &mut **self.recipe.as_mut().expect("a call has an operation or a recipe");
            if let Err(refusal) = recipe.recheck(cx.store.auth(), &self.login) {
                return Step::Done(Err(refusal.into()));
            }
            match recipe.step(cx, result.take()) {
                Next::Execute(body) => self.operation = Some(Operation::new(body, true)),
                Next::Step(step) => return step,
            }
        }
    }

    /// Handles the reply to a [`Step::Request`]. Returns the result if that ends the call, like
    /// [`Step::Done`]. Otherwise the host steps the call again.
    ///
    /// # Panics
    /// If the call waits for no such reply.
    pub fn on_reply(
        &mut self,
        state: &mut ServiceState,
        store: &Store<SharedMap>,
        epoch: Epoch,
        reply: Reply,
    ) -> Option<Result<Response, Refusal>> {
        let operation = self.operation.as_mut().expect("a reply follows a request");
        let result = operation.on_reply(state, store, epoch, &self.login, reply)?;
        let Some(recipe) = &mut self.recipe else { return Some(result) };
        (self.operation, recipe.1) = (None, Some(result));
        None
    }

    /// Takes the hash for a [`Step::Hash`].
    ///
    /// # Panics
    /// If the call waits for no hash.
    pub fn on_hashed(&mut self, hash: String) {
        self.operation.as_mut().expect("a hash follows a password").on_hashed(hash);
    }

    /// Ends the call, after its result or because its client has left. Returns true if it may leave a key in
    /// the queue of a lock or an election. The host then drives it to its next result, and discards that.
    pub fn end(&mut self) -> bool {
        self.recipe.as_mut().is_some_and(|recipe| recipe.0.end())
    }

    /// Replaces the login, if the host has verified it only after [`Call::new`].
    pub fn log_in(&mut self, login: Login) {
        self.login = login;
    }

    /// True if the call changes no data, so that it can be refused at any time.
    pub fn is_read(&self) -> bool {
        match self.body() {
            Some(Body::Host(call)) => matches!(**call, HostCall::Snapshot { .. }) || self.is_monitoring(),
            Some(
                Body::Query(..)
                | Body::ReadTxn(..)
                | Body::LongRead(_)
                | Body::Users(_)
                | Body::Renew(_)
                | Body::TimeToLive(_),
            ) => true,
            Some(_) => false,
            None => self.recipe.as_ref().is_some_and(|recipe| matches!(recipe.0, Recipe::Observer(_))),
        }
    }

    /// Returns the proof of the call's user.
    pub fn login(&self) -> &Login {
        &self.login
    }

    /// Returns the stream of the call's watchers. The host [closes](ServiceState::close) it at the end.
    pub fn stream(&self) -> Option<StreamId> {
        self.recipe.as_ref()?.0.stream()
    }

    /// True if this member responds from its own state, which may be stale.
    pub fn is_local_read(&self) -> bool {
        self.body().is_some_and(Body::is_local_read)
    }

    /// True if the call reports about the member or the cluster. Only such calls are served during a repair.
    pub fn is_monitoring(&self) -> bool {
        let Some(body @ Body::Host(call)) = self.body() else { return false };
        body.lists_alarms()
            || matches!(
                **call,
                HostCall::Status | HostCall::Members(MembersCall::List { linearizable: false })
            )
    }

    /// True for a read that may need [`result_bytes_max`](crate::CommandLimits) of memory, and not just
    /// that of a part.
    pub fn sorts_much(&self) -> bool {
        matches!(self.body(), Some(Body::LongRead(read)) if read.sorts_much())
    }

    /// Returns the estimated cost of the call's proposed command, in visited keys.
    pub fn cost(&self) -> u64 {
        self.operation.as_ref().map_or(0, |operation| operation.cost)
    }

    /// True if the call may propose a command that needs disk space.
    pub fn may_write(&self) -> bool {
        self.recipe.is_some() || matches!(self.body(), Some(Body::Command(..) | Body::Grant(_)))
    }

    /// True if the call reserves memory for users and roles until its reply. The host must not drop it
    /// earlier.
    pub fn changes_users(&self) -> bool {
        matches!(self.body(), Some(Body::ChangeUsers(_)))
    }

    /// True if the call begins again when users or roles have changed. Its client does not notice.
    pub fn restarts(&self) -> bool {
        self.operation.as_ref().is_some_and(Operation::restarts)
    }

    /// True if the call needs the role `root`, and belongs in the audit log.
    pub fn is_administrative(&self) -> bool {
        let changes_alarm = |body: &Body| matches!(body, Body::Host(_)) && !body.lists_alarms();
        self.access == Access::Admin
            || self.access == Access::AdminOrOwn && self.body().is_some_and(changes_alarm)
    }

    /// Describes the subject of the call for the audit log, without secrets. Empty for calls about keys.
    pub fn audit_target(&self) -> String {
        self.body().map(audit::target).unwrap_or_default()
    }

    fn body(&self) -> Option<&Body> {
        self.operation.as_ref().map(Operation::body)
    }
}
