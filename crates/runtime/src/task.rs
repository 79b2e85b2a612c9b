//! Tasks on the server's thread, and data that they share with other threads.

use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::task::JoinHandle;

/// Starts a task that has no result, like [`tokio::task::spawn_local`].
///
/// Tokio's functions for a task are compiled again for each type of future. Here all futures have one type,
/// which makes the build faster.
pub fn spawn_local(future: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
    let future: Pin<Box<dyn Future<Output = ()>>> = Box::pin(future);
    tokio::task::spawn_local(future)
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
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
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
}
