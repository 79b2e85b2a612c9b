//! Large conversions to and from JSON. They run on other threads, so that they delay no other connection.
//!
//! A conversion continues when its client disconnects, and then counts for no client. Parsed JSON may also
//! need more than ten times the memory of its text, and the allocator keeps some of that for each thread. So
//! only a few run at a time.

use std::sync::LazyLock;
use std::thread::available_parallelism;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// Memory that a response needs for its conversion to JSON, as a multiple of its size: the decoded message,
/// and its text.
pub(crate) const JSON_COPIES: usize = 2;
/// Size from which conversions run one at a time, so that the others do not wait for them, in bytes.
const HUGE_BYTES: usize = 4 << 20;
/// Maximum number of other conversions at a time. They get at most half of the cores.
const LARGE_MAX: usize = 4;

static HUGE: Semaphore = Semaphore::const_new(1);
static LARGE: LazyLock<Semaphore> = LazyLock::new(|| {
    Semaphore::new(available_parallelism().map_or(1, |cores| cores.get() / 2).clamp(1, LARGE_MAX))
});

/// Converts about this many bytes on another thread. Returns `None` if the member is stopping.
pub(crate) async fn convert_elsewhere<T: Send + 'static>(
    bytes: usize,
    convert: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let permits = if bytes < HUGE_BYTES { &*LARGE } else { &HUGE };
    let permit = permits.acquire().await.expect("nobody closes it");
    let converting = spawn_blocking(move || {
        let _permit = permit;
        convert()
    });
    converting.await.ok()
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
            convert_elsewhere(1 << 20, move || {
                most.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                std::thread::sleep(Duration::from_millis(5));
                running.fetch_sub(1, Ordering::SeqCst);
            })
        });
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let results = runtime.block_on(join_all(conversions));
        assert!(results.iter().all(Option::is_some));
        assert!((1..=LARGE_MAX).contains(&most.load(Ordering::SeqCst)));
    }
}
