//! The threads that serve client connections.
//!
//! Each has an event loop and a [`Handle`] of its own, and a connection stays on one thread. So the tasks of
//! the front ends need not be `Send`. Without workers, the same tasks run on the member's thread.

use crate::handle::{Channel, Handle};
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;
use synod_runtime::task::{Supervisor, spawn_local};
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::sleep;
use tracing::subscriber::NoSubscriber;
use tracing::{Span, dispatcher};

/// Time for which a worker continues to send the last responses of a member that has stopped.
const FAREWELL: Duration = Duration::from_millis(10);

/// All workers of a member. Dropping them closes their connections.
pub(super) struct Workers {
    /// Never empty.
    workers: Vec<Worker>,
    threads: Vec<JoinHandle<()>>,
}

/// Counts as load on a worker until it is dropped.
#[derive(Clone, Default)]
pub(super) struct Load(Arc<()>);

struct Worker {
    /// The limit on connections bounds this queue.
    jobs: UnboundedSender<Job>,
    load: Load,
}

type Job = Box<dyn FnOnce(Handle) + Send>;

impl Workers {
    /// Lets the current thread do the work.
    pub(super) fn on_this_thread(handle: Handle) -> Workers {
        let (jobs, receiver) = unbounded_channel();
        spawn_local(serve(handle, receiver));
        Workers { workers: vec![Worker { jobs, load: Load::default() }], threads: Vec::new() }
    }

    /// Starts a thread for each channel. It logs and fails as part of the current thread's member.
    pub(super) fn start(channels: impl Iterator<Item = Channel>) -> io::Result<Workers> {
        let mut all = Workers { workers: Vec::new(), threads: Vec::new() };
        for channel in channels {
            let (jobs, receiver) = unbounded_channel();
            let subscriber = dispatcher::get_default(|own| (!own.is::<NoSubscriber>()).then(|| own.clone()));
            let span = Span::current();
            let supervisor = Supervisor::current().expect("a member's thread starts its workers");

            all.threads.push(thread::Builder::new().name("synod-worker".to_owned()).spawn(move || {
                let _subscriber = subscriber.as_ref().map(dispatcher::set_default);
                let _span = span.entered();
                supervisor.clone().install();
                if let Err(error) = run(channel, receiver) {
                    supervisor.fail(format!("a worker cannot start ({error}): lower the option workers"));
                }
            })?);
            all.workers.push(Worker { jobs, load: Load::default() });
        }
        Ok(all)
    }

    /// Calls `start` on the worker with the least load, where it spawns a task.
    pub(super) fn assign(&self, start: impl FnOnce(Handle, Load) + Send + 'static) {
        let worker = self.workers.iter().min_by_key(|worker| Arc::strong_count(&worker.load.0));
        let worker = worker.expect("there is at least one");
        let load = worker.load.clone();
        // Ignore send errors: the worker has failed, and the member stops.
        let _ = worker.jobs.send(Box::new(move |handle| start(handle, load)));
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.workers.clear();
        for thread in self.threads.drain(..) {
            // Ignore a panic: it was reported, and the member has stopped.
            let _ = thread.join();
        }
    }
}

fn run(channel: Channel, jobs: UnboundedReceiver<Job>) -> io::Result<()> {
    Builder::new_current_thread().enable_all().build_local(LocalOptions::default())?.block_on(async {
        // Ignore the result: the supervisor learns of a panic.
        let _ = spawn_local(serve(Handle::start(channel), jobs)).await;
        sleep(FAREWELL).await;
    });
    Ok(())
}

async fn serve(handle: Handle, mut jobs: UnboundedReceiver<Job>) {
    while let Some(job) = jobs.recv().await {
        job(handle.clone());
    }
}
