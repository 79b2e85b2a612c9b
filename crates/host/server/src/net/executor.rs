//! Fair turns for the tasks that serve clients on one thread.
//!
//! Tokio polls its tasks in the order in which they were woken. So a client with a thousand connections could
//! put a thousand handshakes or parsers before another client, and before replication. Here all tasks of
//! clients are one task for tokio. It polls them in the order of a [`FairQueue`], charges each poll to its
//! client, and yields after a slice.

use super::{Account, ClientConnection};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use synod_runtime::os::clock;
use synod_runtime::task::{describe_panic, spawn_local};
use synod_service::member::TaskId;
use synod_service::member::sharing::FairQueue;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::{coop, yield_now};

/// Time after which the other work of the thread runs.
const SLICE: Duration = Duration::from_millis(1);
/// Maximum length of a slice after long other work. Below it, the slice is half as long as that work, so that
/// connections are served beside heavy replication.
const SLICE_MAX: Duration = Duration::from_millis(20);

/// The executor of one thread.
pub(crate) struct Executor {
    /// Tokio's task owns them, so they end with the thread although they refer to their executor.
    tasks: Weak<Tasks>,
    /// Has each task at most once.
    woken: UnboundedSender<TaskId>,
    last_task: Cell<u64>,
}

type Tasks = RefCell<HashMap<TaskId, Task>>;

struct Task {
    future: Pin<Box<dyn Future<Output = ()>>>,
    client: Arc<ClientConnection>,
    signal: Arc<Signal>,
    delay: Option<Delay>,
}

/// Tells the ledger that a task waits for its turn, until this value is dropped.
struct Delay(Account);

/// The waker of a task.
struct Signal {
    id: TaskId,
    is_queued: AtomicBool,
    woken: UnboundedSender<TaskId>,
}

impl Executor {
    pub(crate) fn start() -> Executor {
        let tasks = Rc::default();
        let (woken, receiver) = unbounded_channel();
        let executor = Executor { tasks: Rc::downgrade(&tasks), woken, last_task: Cell::new(0) };
        spawn_local(run(tasks, receiver));
        executor
    }

    /// Starts a task for a client. Its panic ends only the task.
    pub(crate) fn spawn(&self, client: &Arc<ClientConnection>, future: impl Future<Output = ()> + 'static) {
        self.insert(client, Box::pin(future));
    }

    /// Runs a task until it ends or `cancelled` is ready. A cancelled task needs no further turn, so a greedy
    /// client's socket closes at once.
    pub(crate) async fn run_until(
        &self,
        client: &Arc<ClientConnection>,
        future: Pin<Box<dyn Future<Output = ()>>>,
        cancelled: impl Future<Output = ()>,
    ) {
        let (running, ended) = oneshot::channel::<()>();
        let id = self.insert(
            client,
            Box::pin(async move {
                future.await;
                drop(running);
            }),
        );
        tokio::select! {
            _ = ended => {}
            () = cancelled => drop(self.tasks.upgrade().and_then(|tasks| tasks.borrow_mut().remove(&id))),
        }
    }

    fn insert(&self, client: &Arc<ClientConnection>, future: Pin<Box<dyn Future<Output = ()>>>) -> TaskId {
        self.last_task.update(|last| last + 1);
        let id = TaskId(self.last_task.get());
        if let Some(tasks) = self.tasks.upgrade() {
            let signal =
                Arc::new(Signal { id, is_queued: AtomicBool::new(false), woken: self.woken.clone() });
            signal.wake_by_ref();
            tasks.borrow_mut().insert(id, Task { future, client: Arc::clone(client), signal, delay: None });
        }
        id
    }
}

impl Drop for Delay {
    fn drop(&mut self) {
        self.0.with(|ledger, connection| ledger.end_delay(clock::now(), connection));
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            // Ignore send errors: the thread is ending.
            let _ = self.woken.send(self.id);
        }
    }
}

async fn run(tasks: Rc<Tasks>, mut woken: UnboundedReceiver<TaskId>) {
    let mut queue = FairQueue::default();
    while let Some(id) = woken.recv().await {
        enqueue(&tasks, &mut queue, id);
        let mut slice = SLICE;
        while run_slice(&tasks, &mut queue, &mut woken, slice) {
            let yielded = clock::now();
            yield_now().await;
            slice = (clock::now().since(yielded) / 2).clamp(SLICE, SLICE_MAX);
        }
    }
}

/// Polls tasks while there are any. Returns true if the slice has ended before.
fn run_slice(
    tasks: &Tasks,
    queue: &mut FairQueue,
    woken: &mut UnboundedReceiver<TaskId>,
    slice: Duration,
) -> bool {
    let mut now = clock::now();
    let end = now + slice;
    // Tokio's budget ends a poll that would read a socket forever. Without it, no socket is ready.
    while now < end && coop::has_budget_remaining() {
        while let Ok(id) = woken.try_recv() {
            enqueue(tasks, queue, id);
        }
        let Some((account, id)) = queue.pop() else { return false };
        let began = clock::now();
        poll(tasks, id);
        now = clock::now();
        queue.charge(&account, now.since(began));
    }
    true
}

fn enqueue(tasks: &Tasks, queue: &mut FairQueue, id: TaskId) {
    if let Some(task) = tasks.borrow_mut().get_mut(&id) {
        let account = task.client.memory.with(|ledger, connection| {
            ledger.begin_delay(clock::now(), connection);
            ledger.account(connection)
        });
        task.delay = Some(Delay(task.client.memory.clone()));
        queue.push(&account, id);
    }
}

fn poll(tasks: &Tasks, id: TaskId) {
    let Some(mut task) = tasks.borrow_mut().remove(&id) else { return };
    task.delay = None;
    task.signal.is_queued.swap(false, Ordering::AcqRel);
    let waker = Waker::from(Arc::clone(&task.signal));
    match catch_unwind(AssertUnwindSafe(|| task.future.as_mut().poll(&mut Context::from_waker(&waker)))) {
        Ok(Poll::Pending) => _ = tasks.borrow_mut().insert(id, task),
        Ok(Poll::Ready(())) => {}
        Err(panic) => {
            tracing::error!("dropped a client after {}. Please report this bug", describe_panic(&*panic));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::net::Clients;
    use std::future::{pending, ready};

    /// Runs a test with an executor, and a function that connects from an address.
    fn with_executor(test: impl AsyncFnOnce(Executor, &dyn Fn(u8) -> Arc<ClientConnection>)) {
        let clients = Clients::new(&Config::default());
        let open = RefCell::new(Vec::new());
        let connect = |last: u8| {
            let admitted = clients.admit([192, 0, 2, last].into());
            let client = Arc::clone(admitted.client());
            open.borrow_mut().push(admitted);
            client
        };
        let runtime = tokio::runtime::Builder::new_current_thread().build_local(Default::default()).unwrap();
        runtime.block_on(async { test(Executor::start(), &connect).await });
    }

    #[test]
    fn another_client_and_other_work_overtake_the_many_connections_of_one_client() {
        with_executor(async |executor, connect| {
            let served = Rc::new(Cell::new(0));
            for _ in 0..100 {
                let served = Rc::clone(&served);
                executor.spawn(&connect(1), async move {
                    std::thread::sleep(SLICE);
                    served.update(|count| count + 1);
                });
            }
            executor.run_until(&connect(2), Box::pin(ready(())), pending()).await;
            assert!((1..10).contains(&served.get()), "{served:?}");
        });
    }

    #[test]
    fn a_task_that_panics_or_is_cancelled_is_dropped_alone() {
        with_executor(async |executor, connect| {
            let client = connect(1);
            executor.run_until(&client, Box::pin(async { panic!("in a decoder") }), pending()).await;
            executor.run_until(&client, Box::pin(pending()), ready(())).await;
            assert!(executor.tasks.upgrade().unwrap().borrow().is_empty());
        });
    }
}
