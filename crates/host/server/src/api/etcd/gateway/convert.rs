//! Scheduling of conversions between JSON and protobuf.

use synod_etcd::Refusal;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// Maximum size of a message that is converted on the connection's own thread, in bytes.
const AT_ONCE_BYTES: usize = 256 << 10;
/// Maximum number of larger messages that are converted at the same time. Others wait. Parsed JSON may need
/// more than ten times the memory of its text.
const LARGE_MAX: usize = 4;

/// Permits for the conversion of large messages, for all threads.
static LARGE: Semaphore = Semaphore::const_new(LARGE_MAX);

/// Runs the conversion of a message with `bytes` bytes. Large ones run on another thread, so that other
/// connections continue.
pub(super) async fn run<T: Send + 'static>(
    bytes: usize,
    convert: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
) -> Result<T, Refusal> {
    if bytes <= AT_ONCE_BYTES {
        return convert();
    }
    let permit = LARGE.acquire().await.map_err(|_| Refusal::STOPPED)?;
    let converting = spawn_blocking(move || {
        // The conversion continues if the client disconnects.
        let _permit = permit;
        convert()
    });
    // The conversion is cancelled only when the member stops.
    converting.await.unwrap_or(Err(Refusal::STOPPED))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    #[test]
    fn few_large_messages_are_converted_at_once() {
        let running = Arc::new(AtomicUsize::new(0));
        let most = Arc::new(AtomicUsize::new(0));
        let conversions = (0..3 * LARGE_MAX).map(|_| {
            let running = Arc::clone(&running);
            let most = Arc::clone(&most);
            run(AT_ONCE_BYTES + 1, move || {
                most.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                std::thread::sleep(Duration::from_millis(5));
                running.fetch_sub(1, Ordering::SeqCst);
                Ok(())
            })
        });
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let results = runtime.block_on(join_all(conversions));
        assert!(results.iter().all(Result::is_ok));
        assert!((1..=LARGE_MAX).contains(&most.load(Ordering::SeqCst)));
    }
}
