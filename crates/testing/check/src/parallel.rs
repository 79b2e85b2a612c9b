//! Applies a function to many items, on several threads if there are enough.

use std::iter::Flatten;
use std::num::NonZeroUsize;
use std::vec;

/// Minimum number of items for using threads.
const ITEMS_MIN: usize = 4_096;
/// Maximum number of threads. The caller continues with the results on one thread, and cannot keep up with
/// more.
const THREADS_MAX: usize = 4;

/// Returns the results for all items, in their order. `each` gets the index of an item and the item.
pub(crate) fn map<'a, T: Sync, R: Send>(
    items: &'a [T],
    each: impl Fn(usize, &'a T) -> R + Sync,
) -> Flatten<vec::IntoIter<Vec<R>>> {
    let threads = std::thread::available_parallelism().map_or(1, NonZeroUsize::get).min(THREADS_MAX);
    if threads == 1 || items.len() < ITEMS_MIN {
        let all: Vec<R> = items.iter().enumerate().map(|(at, item)| each(at, item)).collect();
        return vec![all].into_iter().flatten();
    }
    let size = items.len().div_ceil(threads);
    let each = &each;
    let parts: Vec<Vec<R>> = std::thread::scope(|scope| {
        let spawn = |(part, items): (usize, &'a [T])| {
            let first = part * size;
            scope.spawn(move || (first..).zip(items).map(|(at, item)| each(at, item)).collect::<Vec<R>>())
        };
        let workers: Vec<_> = items.chunks(size).enumerate().map(spawn).collect();
        workers.into_iter().map(|worker| worker.join().expect("the function does not panic")).collect()
    });
    parts.into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_in_the_order_of_the_items() {
        for count in [0, 1, ITEMS_MIN - 1, ITEMS_MIN, 3 * ITEMS_MIN + 1] {
            let items: Vec<usize> = (0..count).map(|item| item * 3).collect();
            let results = map(&items, |at, item| (at, *item));
            assert!(results.eq((0..count).map(|at| (at, at * 3))));
        }
    }
}
