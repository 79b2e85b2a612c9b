//! Large conversions to and from JSON. They run on other threads, so that they delay no other connection.
//!
//! A conversion continues when its client disconnects, and then counts for no client. Parsed JSON may also
//! need more than ten times the memory of its text. So only a few run at a time.

use std::sync::LazyLock;
use std::thread::available_parallelism;
use synod_runtime::task::Pool;

/// Memory that a response needs for its conversion to JSON, as a multiple of its size: the decoded message,
/// and its text.
pub(crate) const JSON_COPIES: usize = 2;
/// Size from which conversions run one at a time, so that the others do not wait for them, in bytes.
const HUGE_BYTES: usize = 4 << 20;
/// Maximum number of other conversions at a time. They get at most half of the cores.
const LARGE_MAX: usize = 4;

static HUGE: LazyLock<Pool> = LazyLock::new(|| Pool::new("synod-huge-json", 1));
static LARGE: LazyLock<Pool> = LazyLock::new(|| {
    Pool::new("synod-json", available_parallelism().map_or(1, |cores| cores.get() / 2).clamp(1, LARGE_MAX))
});

/// Converts about this many bytes on another thread.
pub(crate) async fn convert_elsewhere<T: Send + 'static>(
    bytes: usize,
    convert: impl FnOnce() -> T + Send + 'static,
) -> T {
    let pool = if bytes < HUGE_BYTES { &LARGE } else { &HUGE };
    pool.run(convert).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use std::collections::HashSet;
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
                std::thread::current().id()
            })
        });
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let threads = HashSet::<_>::from_iter(runtime.block_on(join_all(conversions)));
        assert!(threads.len() <= LARGE_MAX);
        assert!((1..=LARGE_MAX).contains(&most.load(Ordering::SeqCst)));
    }
}
