//! The front ends' only way to the member: batches of messages in both directions.
//!
//! Each thread with front ends has one [`Handle`]. It collects the inputs of all tasks that are ready, and
//! sends them as one batch. The host returns one batch for each run of the member. Open calls are charged to
//! their clients, and each stream waits for credit. While the member is busy, inputs wait here, where a
//! cancellation removes them. So clients that give up and retry cannot grow a queue.

use crate::config::Config;
use crate::net::grpc::Responder;
use crate::net::{Charge, Clients, Executor};
use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use synod_runtime::config::Settings;
use synod_runtime::task::{describe_panic, spawn_local};
use synod_service::member::etcd::{self, Batches};
use synod_service::member::{Caller, Input, Message, Output, Rejection, Request, Response, TaskId};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};

/// Number of bits of a call's id that count the calls of its handle. The bits above are the handle's number.
const CALL_BITS: u32 = 54;
/// Maximum number of a handle's batches that the member has not taken. The next one grows meanwhile.
const BATCHES_MAX: usize = 2;
/// Capacity that an idle call keeps for its outputs. Its client is not charged for more.
const IDLE_QUEUE_LEN: usize = 4;

/// A thread's connection to the member.
#[derive(Clone)]
pub(crate) struct Handle(Rc<Shared>);

/// The parts of a [`Handle`], on their way to its thread.
pub(crate) struct Channel {
    pub number: usize,
    pub config: Arc<Settings<Config>>,
    pub clients: Arc<Clients>,
    pub phase: watch::Receiver<Phase>,
    pub inputs: UnboundedSender<Batch>,
    pub outputs: UnboundedReceiver<Vec<Delivery>>,
}

/// Progress of a member from its start to its stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The member would reject all calls, for this reason.
    Starting(Rejection),
    Serving,
    Stopping,
}

/// Inputs on their way to the member.
pub(crate) struct Batch {
    pub inputs: Vec<Input>,
    _permit: OwnedSemaphorePermit,
}

/// An output on its way to a front end.
pub(crate) struct Delivery {
    pub call: TaskId,
    pub output: Output,
    /// Counts the output as unread until the front end takes it.
    pub charges: Vec<Charge>,
}

/// An open call. Dropping it before its end cancels it.
pub(crate) struct Call {
    handle: Handle,
    id: TaskId,
    /// True if the member has not heard yet that the last part was taken.
    owes_credit: Cell<bool>,
    has_ended: Cell<bool>,
}

struct Shared {
    config: Arc<Settings<Config>>,
    clients: Arc<Clients>,
    phase: watch::Receiver<Phase>,
    executor: Executor,
    last_call: Cell<u64>,
    calls: RefCell<HashMap<TaskId, Receiver>>,
    unsent: RefCell<Unsent>,
    /// Small requests of etcd's API, and the function that begins their calls.
    small: RefCell<Option<(Batches<Responder>, BeginSmall)>>,
    has_batch: Notify,
}

type BeginSmall = fn(&Handle, Batches<Responder>);

/// The next batch.
#[derive(Default)]
struct Unsent {
    /// New calls, ascending by id.
    calls: VecDeque<Input>,
    others: Vec<Input>,
}

enum Receiver {
    Callback(Box<dyn FnOnce(Output, Call)>),
    Queue(VecDeque<Delivery>, Option<Waker>),
}

impl Handle {
    /// Creates the handle of this thread, and starts the tasks that exchange its batches.
    pub(crate) fn start(channel: Channel) -> Handle {
        let Channel { number, config, clients, phase, inputs, mut outputs } = channel;
        let handle = Handle(Rc::new(Shared {
            config,
            clients,
            phase,
            executor: Executor::start(),
            last_call: Cell::new((number as u64) << CALL_BITS),
            calls: RefCell::default(),
            unsent: RefCell::default(),
            small: RefCell::default(),
            has_batch: Notify::new(),
        }));

        spawn_local(handle.clone().send_batches(inputs));
        let own = handle.clone();
        spawn_local(async move {
            while let Some(batch) = outputs.recv().await {
                batch.into_iter().for_each(|delivery| own.deliver(delivery));
            }
        });
        handle
    }

    /// Returns the number of the handle that has begun a call.
    pub(crate) fn number_of(call: TaskId) -> usize {
        (call.0 >> CALL_BITS) as usize
    }

    pub(crate) fn config(&self) -> &Settings<Config> {
        &self.0.config
    }

    /// Returns the connections of all threads, with their limits and counters.
    pub(crate) fn clients(&self) -> &Arc<Clients> {
        &self.0.clients
    }

    /// Returns the executor for all tasks that read, decode or encode for a client.
    pub(crate) fn executor(&self) -> &Executor {
        &self.0.executor
    }

    pub(crate) fn phase(&self) -> watch::Receiver<Phase> {
        self.0.phase.clone()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        matches!(*self.0.phase.borrow(), Phase::Stopping)
    }

    /// Makes a call that has one response.
    pub(crate) async fn call(&self, caller: Caller, request: Request) -> Result<Response, Rejection> {
        match self.open(caller, request).next().await {
            Output::End(result) => result,
            Output::Part(part) => unreachable!("a stream needs `Handle::open`: {part:?}"),
        }
    }

    /// Begins a call that may have several messages in each direction.
    pub(crate) fn open(&self, caller: Caller, request: Request) -> Call {
        self.call_with(self.begin(caller, request, Receiver::Queue(VecDeque::new(), None)))
    }

    /// Begins a call that needs no task. `on_output` receives its first output, and the call for any others.
    /// It must not own a handle, because the handle owns it.
    pub(crate) fn submit(
        &self,
        caller: Caller,
        request: Request,
        on_output: impl FnOnce(Output, Call) + 'static,
    ) {
        self.begin(caller, request, Receiver::Callback(Box::new(on_output)));
    }

    /// Keeps a [small](etcd::Request::is_small) request. `begin` gets all of them just before the next batch
    /// is sent.
    pub(crate) fn collect(
        &self,
        caller: Caller,
        request: etcd::Request,
        responder: Responder,
        begin: BeginSmall,
    ) {
        let mut small = self.0.small.borrow_mut();
        let (batches, _) = small.get_or_insert_with(|| {
            self.0.has_batch.notify_one();
            (Batches::default(), begin)
        });
        batches.push(caller, request, responder);
    }

    fn begin(&self, caller: Caller, request: Request, receiver: Receiver) -> TaskId {
        let id = TaskId(self.0.last_call.get() + 1);
        self.0.last_call.set(id.0);
        self.0.calls.borrow_mut().insert(id, receiver);
        self.push(Input::Call { id, caller, request });
        id
    }

    fn call_with(&self, id: TaskId) -> Call {
        Call { handle: self.clone(), id, owes_credit: Cell::new(false), has_ended: Cell::new(false) }
    }

    fn push(&self, input: Input) {
        let mut unsent = self.0.unsent.borrow_mut();
        if unsent.calls.is_empty() && unsent.others.is_empty() {
            self.0.has_batch.notify_one();
        }
        unsent.push(input);
    }

    async fn send_batches(self, member: UnboundedSender<Batch>) {
        let permits = Arc::new(Semaphore::new(BATCHES_MAX));
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            self.0.has_batch.notified().await;
            if let Some((small, begin)) = self.0.small.take() {
                begin(&self, small);
            }
            let inputs = self.0.unsent.take().into_inputs();
            if !inputs.is_empty() {
                // Ignore send errors: the member has stopped, and this thread is about to.
                let _ = member.send(Batch { inputs, _permit: permit });
            }
        }
    }

    fn deliver(&self, delivery: Delivery) {
        let mut calls = self.0.calls.borrow_mut();
        let Some(receiver) = calls.get_mut(&delivery.call) else { return };
        if let Receiver::Queue(queue, waker) = receiver {
            queue.push_back(delivery);
            waker.take().into_iter().for_each(Waker::wake);
        } else if let Receiver::Callback(on_output) =
            mem::replace(receiver, Receiver::Queue(VecDeque::new(), None))
        {
            drop(calls);
            let call = self.call_with(delivery.call);
            // The callback belongs to a connection, so its panic must not end the task that all of them
            // share.
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| on_output(call.take(delivery), call))) {
                tracing::error!("dropped a client after {}", describe_panic(&*panic));
            }
        }
    }
}

impl Call {
    /// Returns the next output. Asking for it tells the member that the client has taken the previous one.
    /// Can be cancelled without losing an output.
    pub(crate) async fn next(&self) -> Output {
        if self.owes_credit.take() {
            self.handle.push(Input::Credit(self.id));
        }
        poll_fn(|cx| {
            let mut calls = self.handle.0.calls.borrow_mut();
            let Some(Receiver::Queue(queue, waker)) = calls.get_mut(&self.id) else {
                unreachable!("an open call has a queue")
            };
            let Some(delivery) = queue.pop_front() else {
                queue.shrink_to(IDLE_QUEUE_LEN);
                *waker = Some(cx.waker().clone());
                return Poll::Pending;
            };
            Poll::Ready(self.take(delivery))
        })
        .await
    }

    pub(crate) fn send(&self, message: Message) {
        self.handle.push(Input::Message(self.id, message));
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    fn take(&self, Delivery { output, charges, .. }: Delivery) -> Output {
        drop(charges);
        match output {
            Output::Part(_) => self.owes_credit.set(true),
            Output::End(_) => self.has_ended.set(true),
        }
        output
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.handle.0.calls.borrow_mut().remove(&self.id);
        if !self.has_ended.get() {
            self.handle.push(Input::Cancel(self.id));
        }
    }
}

impl Unsent {
    fn push(&mut self, input: Input) {
        match input {
            Input::Call { .. } => self.calls.push_back(input),
            Input::Cancel(id) => match self.calls.binary_search_by_key(&Some(id), call_of) {
                Ok(at) => {
                    self.calls.remove(at);
                    self.others.retain(|other| call_of(other) != Some(id));
                }
                Err(_) => self.others.push(input),
            },
            _ => self.others.push(input),
        }
    }

    fn into_inputs(self) -> Vec<Input> {
        let mut inputs = Vec::from(self.calls);
        inputs.extend(self.others);
        inputs
    }
}

fn call_of(input: &Input) -> Option<TaskId> {
    match input {
        Input::Call { id, .. } | Input::Message(id, _) | Input::Credit(id) | Input::Cancel(id) => Some(*id),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_service::member::zookeeper;

    #[test]
    fn a_call_that_is_cancelled_before_it_is_sent_leaves_nothing() {
        let mut unsent = Unsent::default();
        for id in [2, 3].map(TaskId) {
            let request = Request::ZooKeeper(zookeeper::Request::Connect { subject: None });
            unsent.push(Input::Call { id, caller: Caller::default(), request });
            unsent.push(Input::Message(id, Message::End));
        }
        unsent.push(Input::Cancel(TaskId(1)));
        unsent.push(Input::Cancel(TaskId(2)));
        assert!(matches!(
            unsent.into_inputs()[..],
            [Input::Call { id: TaskId(3), .. }, Input::Message(TaskId(3), _), Input::Cancel(TaskId(1))]
        ));
    }
}
