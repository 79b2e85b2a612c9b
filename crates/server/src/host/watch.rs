//! Watches: wakes the streams with new changes, and limits their reads of the history.

use super::driver::{catch_up, with_context};
use super::{Client, Member, audit};
use crate::net::grpc::{Disconnected, Messages, Requests};
use crate::net::{Charge, ClientConnection};
use futures_util::future::OptionFuture;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use synod_etcd::Refusal;
use synod_etcd::service::{Access, StreamId, WatchStep, WatchStream, decode};
use synod_runtime::os::clock;
use synod_runtime::task::spawn_local;
use tokio::sync::{Mutex, Notify, Semaphore, oneshot};
use tokio::task::{JoinHandle, yield_now};
use tokio::time::timeout;

/// Number of streams that are woken before other tasks run.
const WOKEN_AT_ONCE: usize = 64;
/// Number of steps of a stream after which other tasks run.
const STEPS_AT_ONCE: usize = 64;
/// Maximum number of unfinished reads of the history. Each holds a batch of changes. Other watchers wait.
const HISTORY_READS_MAX: usize = 16;

/// The tasks of all streams of a member.
#[derive(Default)]
pub(super) struct Subscriptions {
    wakers: HashMap<StreamId, Rc<Notify>>,
    is_waking: bool,
    history: Rc<HistoryAccess>,
}

/// Limits on reads of the history, for any number of watchers.
struct HistoryAccess {
    /// A read holds a permit from its first part to its last.
    reads: Semaphore,
    /// Held while a part is read. So there is one part per turn of the event loop.
    turn: Mutex<()>,
}

impl Default for HistoryAccess {
    fn default() -> HistoryAccess {
        HistoryAccess { reads: Semaphore::new(HISTORY_READS_MAX), turn: Mutex::default() }
    }
}

impl Subscriptions {
    /// Wakes all streams, because the member stops.
    pub(super) fn stop(&self) {
        self.wakers.values().for_each(|wake| wake.notify_one());
    }
}

/// Wakes the streams with new changes, a few at a time.
pub(super) fn maybe_wake(member: &Rc<Member>) {
    let mut service = member.service_mut();
    if service.state.has_woken() && !std::mem::replace(&mut service.subscriptions.is_waking, true) {
        let member = Rc::clone(member);
        spawn_local(async move {
            while wake_some(&member) {
                yield_now().await;
            }
            member.service_mut().subscriptions.is_waking = false;
        });
    }
}

/// Returns true if further streams wait.
fn wake_some(member: &Member) -> bool {
    let service = &mut *member.service_mut();
    let woken = std::iter::from_fn(|| service.state.next_woken()).take(WOKEN_AT_ONCE);
    woken.filter_map(|stream| service.subscriptions.wakers.get(&stream)).for_each(|wake| wake.notify_one());
    service.state.has_woken()
}

/// Serves a client's stream of watches.
pub(super) async fn serve(
    client: &Client,
    access: Access,
    requests: &mut Requests,
    responses: &mut Messages,
) -> Result<(), Option<Refusal>> {
    let member = &client.member;
    let connection = responses.connection();
    let login = client.credentials.login(member);
    let mut stream = WatchStream::open(&mut member.service_mut().state, login, clock::now());
    let mut subscription = Subscription::new(member, stream.id(), Some(Arc::clone(&connection)));
    let mut is_open = true;
    let mut was_restricted = client.is_restricted();
    let mut catching_up: Option<JoinHandle<Result<(), Refusal>>> = None;
    for steps in 1_usize.. {
        if steps.is_multiple_of(STEPS_AT_ONCE) {
            yield_now().await;
        }
        // A password that came before authentication was enabled has not been verified.
        if !std::mem::replace(&mut was_restricted, client.is_restricted()) && was_restricted {
            Box::pin(client.credentials.verify(member)).await?;
            stream.log_in(client.credentials.login(member));
        }
        let takes_requests = is_open && stream.takes_requests();
        tokio::select! {
            request = requests.next(), if takes_requests => match request? {
                Some(payload) => {
                    let request = decode(client.unpack(access, requests, payload).await?)?;
                    // The member may have been too far behind to know the token.
                    stream.log_in(client.credentials.login(member));
                    with_context(member, |cx| stream.on_request(cx, request))?;
                }
                // As in etcd, a client that sends no more requests still receives changes.
                None => is_open = false,
            },
            () = responses.disconnected(), if !is_open => return Err(None),
            Some(result) = OptionFuture::from(catching_up.as_mut()) => {
                catching_up = None;
                with_context(member, |cx| stream.on_caught_up(cx, result.unwrap_or(Err(Refusal::STOPPED))))?;
            }
            step = next_step(&mut stream, &mut subscription) => match step? {
                WatchStep::Notice(response) => responses.send(&response).await.map_err(|Disconnected| None)?,
                WatchStep::Changes(parts) => {
                    responses.send_changes(parts).await.map_err(|Disconnected| None)?;
                }
                WatchStep::Refused(refusal) => {
                    responses.connection().note(&refusal);
                    audit::refused(client, "Watch", &refusal);
                }
                WatchStep::CatchUp => {
                    let member = Rc::clone(member);
                    catching_up = Some(tokio::task::spawn_local(async move { catch_up(&member).await }));
                }
                WatchStep::ReadHistory | WatchStep::Yield | WatchStep::Wait(_) => {}
            },
        }
    }
    Ok(())
}

/// Returns a stream's next step, after the wait if it is one. Can be cancelled without losing a response.
async fn next_step(stream: &mut WatchStream, subscription: &mut Subscription) -> Result<WatchStep, Refusal> {
    if subscription.member.is_stopping() {
        return Err(Refusal::STOPPED);
    }
    let has_room = has_room(subscription.connection.as_deref());
    let step = with_context(&subscription.member, |cx| stream.step(cx, has_room))?;
    subscription.maybe_forget_history();
    match step {
        WatchStep::ReadHistory => subscription.read_history().await,
        WatchStep::Yield => yield_now().await,
        WatchStep::Wait(until) => drop(timeout(until.since(clock::now()), subscription.woken()).await),
        _ => {}
    }
    Ok(step)
}

/// A task's hold on a stream. Dropping it closes the stream.
pub(super) struct Subscription {
    member: Rc<Member>,
    stream: StreamId,
    wake: Rc<Notify>,
    /// Connection to which the changes are sent, if any. They are read only while it has room.
    connection: Option<Arc<ClientConnection>>,
    history: Option<HistoryRead>,
}

/// A read of the history. It has a task of its own, so its client cannot delay it and keep others waiting.
struct HistoryRead {
    task: JoinHandle<()>,
    /// The changes count as unread while their charge waits here.
    done: oneshot::Receiver<Option<Charge>>,
}

impl Subscription {
    pub(super) fn new(
        member: &Rc<Member>,
        stream: StreamId,
        connection: Option<Arc<ClientConnection>>,
    ) -> Subscription {
        let wake = Rc::new(Notify::new());
        member.service_mut().subscriptions.wakers.insert(stream, Rc::clone(&wake));
        Subscription { member: Rc::clone(member), stream, wake, connection, history: None }
    }

    /// Waits until there may be new changes.
    pub(super) async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Waits until the stream has read a batch of the history. If this is cancelled, the read continues.
    pub(super) async fn read_history(&mut self) {
        let read = self.history.get_or_insert_with(|| {
            let member = Rc::clone(&self.member);
            let stream = self.stream;
            let connection = self.connection.clone();
            let (tell, done) = oneshot::channel();
            let task = spawn_local(async move {
                let bytes = read_history(&member, stream, connection.as_deref()).await;
                // Ignore send errors: the watcher has ended.
                let _ = tell.send(connection.map(|connection| connection.charge_changes(bytes)));
            });
            HistoryRead { task, done }
        });
        // The task has an error only if the member stops.
        let _ = (&mut read.done).await;
        self.history = None;
    }

    /// Ends a read of the history whose changes were taken, or whose watcher has ended.
    fn maybe_forget_history(&mut self) {
        if self.history.is_some() && !self.member.service().state.is_reading_history(self.stream) {
            self.history = None;
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut service = self.member.service_mut();
        service.state.close(self.stream);
        service.subscriptions.wakers.remove(&self.stream);
    }
}

impl Drop for HistoryRead {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Reads one batch of the history. Returns its size in bytes.
async fn read_history(member: &Member, stream: StreamId, connection: Option<&ClientConnection>) -> usize {
    let history = Rc::clone(&member.service().subscriptions.history);
    let _of_connection = OptionFuture::from(connection.map(|of| of.history_reads.acquire())).await;
    let _permit = history.reads.acquire().await;
    loop {
        let _turn = history.turn.lock().await;
        yield_now().await;
        if member.is_stopping() {
            return 0;
        }
        let machine = member.state();
        let mut service = member.service_mut();
        if let Some(bytes) = service.state.read_history(stream, machine.store(), has_room(connection)) {
            return bytes;
        }
    }
}

fn has_room(connection: Option<&ClientConnection>) -> bool {
    connection.is_none_or(ClientConnection::has_room_for_changes)
}
