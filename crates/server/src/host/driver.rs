//! Carries out the steps of the service's state machines, in tasks of the member.

use super::maintenance::disk_alarm;
use super::watch::Subscription;
use super::{Member, integrity, refusal_of};
use crate::net::{ClientConnection, ReadSlot};
use futures_util::future::LocalBoxFuture;
use std::rc::Rc;
use std::sync::Arc;
use synod_etcd::service::{Call, Context, Freshness, HostCall, Reply, Request, Response, Step};
use synod_etcd::{Code, Refusal};
use synod_runtime::keys;
use synod_runtime::os::clock;
use synod_service::{etcd_reply, etcd_request};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::yield_now;
use tokio::time::sleep;

/// Maximum number of parts of long reads between two turns of the event loop. The reads take turns.
pub(super) const READ_PARTS_MAX: usize = 4;

/// A call that runs in a task.
pub(super) struct Driver {
    member: Rc<Member>,
    pub(super) call: Call,
    /// A step that the call made before the task began.
    first: Option<Step>,
    /// Reply to the request in progress.
    reply: Option<LocalBoxFuture<'static, Reply>>,
    connection: Arc<ClientConnection>,
    /// Held from the first part of a long read until its response is sent.
    pub(super) slot: Option<ReadSlot>,
    /// Held while this is the first of the throttled calls.
    throttled: Option<OwnedSemaphorePermit>,
    subscription: Option<Subscription>,
}

/// A step that needs the call's client.
pub(super) enum Output {
    Hash(String),
    Serve(HostCall),
    Send(Response),
    Done(Result<Response, Refusal>),
}

impl Output {
    /// Returns the response of a call that needs nothing from the host, and true if it is the last one.
    pub(super) fn into_response(self) -> Result<(Response, bool), Refusal> {
        match self {
            Output::Send(response) => Ok((response, false)),
            Output::Done(result) => Ok((result?, true)),
            Output::Hash(_) | Output::Serve(_) => unreachable!("neither streams nor reads need the host"),
        }
    }
}

impl Driver {
    pub(super) fn new(
        member: &Rc<Member>,
        connection: Arc<ClientConnection>,
        call: Call,
        first: Option<Step>,
    ) -> Driver {
        let subscription = call.stream().map(|stream| Subscription::new(member, stream, None));
        Driver {
            member: Rc::clone(member),
            call,
            first,
            reply: None,
            connection,
            slot: None,
            throttled: None,
            subscription,
        }
    }

    /// Runs the call until its next output. If this is cancelled, a request in progress keeps its reply.
    pub(super) async fn next(&mut self) -> Output {
        self.run().await.unwrap_or_else(|refusal| Output::Done(Err(refusal)))
    }

    /// Makes the call wait for a slot and for its turn, before its next step.
    pub(super) fn queue(&mut self) {
        self.first = Some(Step::ReadPart);
    }

    /// Ends the call. A candidate that still waits leaves its queue.
    pub(super) async fn end(mut self) {
        if self.call.end() {
            self.next().await;
        }
    }

    async fn run(&mut self) -> Result<Output, Refusal> {
        loop {
            if let Some(reply) = &mut self.reply {
                let reply = reply.await;
                self.reply = None;
                let member = &self.member;
                let epoch = self.member.log_status().epoch;
                let machine = member.state();
                let mut service = member.service_mut();
                if let Some(result) = self.call.on_reply(&mut service.state, machine.store(), epoch, reply) {
                    return Ok(Output::Done(result));
                }
            }
            if self.member.is_stopping() {
                return Err(Refusal::STOPPED);
            }
            let step = self.first.take().unwrap_or_else(|| step(&self.member, &mut self.call));
            if !matches!(step, Step::Throttle(_)) {
                self.throttled = None;
            }
            if matches!(step, Step::Wait | Step::ReadHistory) {
                self.slot = None;
            }
            if let Some(output) = self.carry_out(step).await? {
                return Ok(output);
            }
        }
    }

    async fn carry_out(&mut self, step: Step) -> Result<Option<Output>, Refusal> {
        let stream = self.subscription.as_mut();
        match step {
            Step::Request(request) => {
                let member = Rc::clone(&self.member);
                self.reply = Some(Box::pin(async move { send(&member, request).await }));
            }
            Step::ReadPart => {
                if self.slot.is_none() {
                    self.slot = Some(self.connection.read_slot(self.call.needs_much_memory()).await);
                }
                let parts = Arc::clone(&self.member.service().read_parts);
                let _part = parts.acquire().await;
                yield_now().await;
            }
            Step::Throttle(until) => {
                if self.throttled.is_none() {
                    let queue = Arc::clone(&self.member.service().throttled);
                    self.throttled = queue.acquire_owned().await.ok();
                }
                sleep(until.since(clock::now())).await;
            }
            Step::Yield => yield_now().await,
            Step::ReadHistory => stream.expect("only a stream reads the history").read_history().await,
            Step::Wait => stream.expect("only a stream is woken").woken().await,
            Step::Hash(password) => return Ok(Some(Output::Hash(password))),
            Step::Serve(call) => return Ok(Some(Output::Serve(call))),
            Step::Send(response) => return Ok(Some(Output::Send(response))),
            Step::Done(result) => return Ok(Some(Output::Done(result))),
            Step::Unreadable(error) => {
                self.member.on_state_error("the state machine cannot be read", &error);
                return Err(integrity::refusal(&self.member));
            }
        }
        Ok(None)
    }
}

/// Makes a call's next step.
pub(super) fn step(member: &Member, call: &mut Call) -> Step {
    if !(member.is_state_trusted() || call.is_monitoring() && integrity::knows_users(member)) {
        return Step::Done(Err(integrity::refusal(member)));
    }
    // With little space left, the check asks the operating system.
    let space_limit = call.may_write().then(|| disk_alarm::reached_limit(member)).flatten();
    with_context(member, |cx| {
        cx.space_limit = space_limit;
        call.step(cx)
    })
}

/// Lends the member to a state machine of the service.
pub(super) fn with_context<T>(member: &Member, step: impl FnOnce(&mut Context<'_>) -> T) -> T {
    let epoch = member.log_status().epoch;
    let mut machine = member.state_mut();
    let mut service = member.service_mut();
    let state = &mut service.state;
    let store = machine.store_mut();
    step(&mut Context { state, store, now: clock::now(), epoch, space_limit: None, random: &mut random })
}

/// Waits until this member has applied all writes that were acknowledged before now.
pub(super) async fn catch_up(member: &Member) -> Result<(), Refusal> {
    member
        .request(etcd_request(Request::Barrier(Freshness::Linearizable)))
        .await
        .map(drop)
        .map_err(refusal_of)
}

async fn send(member: &Member, request: Request) -> Reply {
    let outcome = member.request(etcd_request(request)).await;
    outcome.map_or_else(|error| Reply::Failed(refusal_of(error)), etcd_reply)
}

fn random() -> Result<u64, Refusal> {
    keys::random().map(u64::from_le_bytes).map_err(|error| {
        let text = format!("the operating system did not provide random numbers ({error}): try again");
        Refusal::new(Code::Unavailable, text)
    })
}
