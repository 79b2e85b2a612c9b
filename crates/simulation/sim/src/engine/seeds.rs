//! Runs many seeds in parallel.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

/// Runs `play` for the seeds from 0 to `seeds` on this many threads. Returns the results in the order of the
/// seeds.
pub(crate) fn each_seed<T: Send>(seeds: u64, threads: usize, play: impl Fn(u64) -> T + Sync) -> Vec<T> {
    let next = AtomicU64::new(0);
    let played = Mutex::new((0..seeds).map(|_| None).collect::<Vec<Option<T>>>());
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds {
                        return;
                    }
                    let came = play(seed);
                    played.lock().unwrap_or_else(PoisonError::into_inner)[seed as usize] = Some(came);
                }
            });
        }
    });
    let played = played.into_inner().unwrap_or_else(PoisonError::into_inner);
    played.into_iter().flatten().collect()
}
