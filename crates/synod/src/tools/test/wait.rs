//! Flags and retries.

use std::pin::Pin;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Pause after an attempt without success.
pub const BACKOFF: Duration = Duration::from_millis(50);
/// Longest result of [`backoff`].
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Returns the pause after attempts have failed for some time. It grows, so that they do not slow down a
/// recovery, but adds at most a tenth to the measured length of a long outage.
pub fn backoff(outage: Duration) -> Duration {
    (outage / 10).clamp(BACKOFF, BACKOFF_MAX)
}

/// Result of an asynchronous method of a trait object.
pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// A condition that becomes true once. Clones share it.
#[derive(Clone, Default)]
pub struct Flag(watch::Sender<bool>);

impl Flag {
    pub fn set(&self) {
        self.0.send_replace(true);
    }

    pub fn is_set(&self) -> bool {
        *self.0.borrow()
    }

    /// Runs a future, and drops it if the flag is set first.
    pub async fn unless<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut flag = self.0.subscribe();
        tokio::select! {
            biased;
            _ = flag.wait_for(|is_set| *is_set) => None,
            result = work => Some(result),
        }
    }

    /// Waits for some time. Returns false as soon as the flag is set.
    pub async fn sleep(&self, time: Duration) -> bool {
        self.unless(tokio::time::sleep(time)).await.is_some()
    }
}

/// Repeats an attempt until it succeeds or the time is up.
///
/// # Errors
/// The error of the last attempt.
pub async fn retry_for<T, E>(
    timeout: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, E> {
    let begun = Instant::now();
    loop {
        match attempt().await {
            Err(_) if begun.elapsed() < timeout => tokio::time::sleep(BACKOFF).await,
            result => return result,
        }
    }
}

/// True if an attempt succeeds before the time is up.
pub async fn eventually(timeout: Duration, mut attempt: impl AsyncFnMut() -> bool) -> bool {
    retry_for(timeout, async || attempt().await.then_some(()).ok_or(())).await.is_ok()
}
