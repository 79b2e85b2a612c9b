//! Tasks on the server's thread, and data that they share with other threads.

use std::any::Any;
use std::cell::RefCell;
use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, Location, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::{JoinError, JoinHandle};

thread_local! {
    static SUPERVISOR: RefCell<Option<Supervisor>> = const { RefCell::new(None) };
}

/// Stops a member when one of its background tasks panics. The member would otherwise look healthy without,
/// for example, its backups or its quota.
#[derive(Clone, Debug)]
pub struct Supervisor(UnboundedSender<String>);

impl Supervisor {
    /// Creates a supervisor, and the receiver of the reasons to stop.
    pub(crate) fn new() -> (Supervisor, UnboundedReceiver<String>) {
        let (sender, receiver) = unbounded_channel();
        (Supervisor(sender), receiver)
    }

    /// Returns the supervisor of this thread, if the thread belongs to a member.
    pub fn current() -> Option<Supervisor> {
        SUPERVISOR.with_borrow(Clone::clone)
    }

    /// Supervises the background tasks of this thread.
    pub fn install(self) {
        SUPERVISOR.set(Some(self));
    }

    /// Stops the member with a fatal error.
    pub fn fail(&self, why: String) {
        // Ignore send errors: the member has stopped.
        let _ = self.0.send(why);
    }
}

/// Starts a background task on this thread. Its panic stops the member.
#[track_caller]
pub fn spawn_local(future: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
    spawn(Box::pin(future), Location::caller(), |panic| match Supervisor::current() {
        Some(supervisor) => supervisor.fail(format!("a background task has failed with {panic}")),
        None => tracing::error!("a background task has failed with {panic}"),
    })
}

/// Starts a task that serves one connection or one request. Its panic ends only the task, so that a client
/// who finds a bug in a decoder cannot stop the member.
#[track_caller]
pub fn spawn_connection(future: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
    spawn(Box::pin(future), Location::caller(), |panic| tracing::error!("dropped a client after {panic}"))
}

/// Runs slow work on another thread.
///
/// # Panics
/// If the work panics.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    join(tokio::task::spawn_blocking(work)).await
}

/// A few threads for one kind of work that needs much memory.
///
/// The allocator keeps freed memory for each thread, and [`run_blocking`] would use all of its threads in
/// turn.
#[derive(Debug)]
pub struct Pool {
    turns: Semaphore,
    threads: Runtime,
}

impl Pool {
    /// Creates a pool that starts up to this many threads when it needs them.
    pub fn new(name: &str, threads: usize) -> Pool {
        let runtime = Builder::new_current_thread().thread_name(name).max_blocking_threads(threads).build();
        Pool { turns: Semaphore::new(threads), threads: runtime.expect("it opens no files") }
    }

    /// Waits for a free thread, and runs the work there. It can be cancelled only before that.
    ///
    /// # Panics
    /// If the work panics.
    pub async fn run<T: Send + 'static>(&'static self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let turn = self.turns.acquire().await.expect("nobody closes it");
        let task = self.threads.spawn_blocking(move || {
            let _turn = turn;
            work()
        });
        join(task).await
    }
}

async fn join<T>(task: JoinHandle<T>) -> T {
    match task.await.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => resume_unwind(panic),
        // The runtime is shutting down, and drops the caller too.
        Err(Err(_)) => pending().await,
    }
}

/// Describes a caught panic for the operator.
pub fn describe_panic(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
    format!("an internal error (a panic: {})", text.unwrap_or("no message"))
}

/// Tokio's functions for a task are compiled again for each type of future. Here all futures have one type,
/// which makes the build faster.
fn spawn(
    mut future: Pin<Box<dyn Future<Output = ()>>>,
    origin: &'static Location<'static>,
    on_panic: fn(String),
) -> JoinHandle<()> {
    tokio::task::spawn_local(poll_fn(move |cx| {
        catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx))).unwrap_or_else(|panic| {
            on_panic(format!(
                "{} in the task from {origin}. Please report this bug",
                describe_panic(&*panic)
            ));
            Poll::Ready(())
        })
    }))
}

/// Returns when all other tasks that can run now have run, including those whose sockets have data.
pub(crate) async fn run_others() {
    // The runtime looks for sockets with data before it continues here. The tasks that wait for them are then
    // ready, and a new task begins after them.
    tokio::task::yield_now().await;
    // Ignore the result: the task cannot fail.
    let _ = spawn_local(async {}).await;
}

/// Locks a mutex, also after another thread has panicked.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::rc::Rc;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::runtime::{Builder, LocalOptions};

    #[test]
    fn arrived_data_is_read_first_with_any_number_of_ready_tasks() {
        let runtime = Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
        runtime.expect("a runtime").block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let address = listener.local_addr().expect("an address");
            let mut sender = TcpStream::connect(address).await.expect("a connection");
            let (mut receiver, _) = listener.accept().await.expect("a connection");
            let received = Rc::new(Cell::new(0));
            let count = Rc::clone(&received);
            spawn_local(async move {
                let mut bytes = [0; 8];
                count.set(receiver.read(&mut bytes).await.expect("data"));
            });
            run_others().await;
            assert_eq!(received.get(), 0, "nothing was sent yet");
            for _ in 0..1_000 {
                spawn_local(async {});
            }
            sender.write_all(b"synod").await.expect("sent");
            run_others().await;
            assert_eq!(received.get(), 5);
        });
    }

    #[test]
    fn only_the_panic_of_a_background_task_reaches_the_supervisor() {
        let (supervisor, mut failures) = Supervisor::new();
        supervisor.install();
        let runtime = tokio::runtime::Builder::new_current_thread().build_local(Default::default()).unwrap();
        runtime.block_on(async {
            spawn_connection(async { panic!("in a decoder") }).await.unwrap();
            assert!(failures.try_recv().is_err());

            spawn_local(run_blocking(|| panic!("in a backup"))).await.unwrap();
            assert!(failures.try_recv().unwrap().contains("in a backup"));
        });
    }
}
