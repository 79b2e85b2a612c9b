//! Waiting until this member has applied the log up to an index. Sessions need it that have seen newer state
//! at another member.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;
use synod_protocols::log::Index;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Waiting tasks, ordered by index.
#[derive(Debug, Default)]
pub(crate) struct Applied {
    waiting: RefCell<BTreeMap<(Index, u64), oneshot::Sender<()>>>,
    last: Cell<u64>,
}

/// Reason why a wait ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotReached {
    /// The wait timed out.
    Late,
    /// Too many tasks are waiting.
    Busy,
}

impl Applied {
    /// Wakes all tasks that wait for `applied` or a lower index.
    pub(crate) fn reach(&self, applied: Index) {
        let mut waiting = self.waiting.borrow_mut();
        while let Some(first) = waiting.first_entry().filter(|first| first.key().0 <= applied) {
            // Ignore send errors: the task has stopped waiting.
            let _ = first.remove().send(());
        }
    }

    /// Waits until [`Applied::reach`] is called with this index or a higher one. Fails after `span`, or at
    /// once if `waiting_max` tasks are waiting.
    pub(crate) async fn wait(
        &self,
        index: Index,
        span: Duration,
        waiting_max: usize,
    ) -> Result<(), NotReached> {
        if self.waiting.borrow().len() >= waiting_max {
            return Err(NotReached::Busy);
        }
        self.last.set(self.last.get() + 1);
        let place = Place { all: self, key: (index, self.last.get()) };
        let (tell, reached) = oneshot::channel();
        self.waiting.borrow_mut().insert(place.key, tell);
        timeout(span, reached).await.map_or(Err(NotReached::Late), |_| Ok(()))
    }
}

/// Entry of a waiting task. Removed when dropped, which includes cancellation because the client
/// disconnected.
struct Place<'a> {
    all: &'a Applied,
    key: (Index, u64),
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.all.waiting.borrow_mut().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::runtime::Builder;

    #[test]
    fn waiters_continue_when_their_index_is_applied() {
        let runtime = Builder::new_current_thread().enable_time().build().expect("a runtime");
        runtime.block_on(async {
            let applied = Applied::default();
            let span = Duration::from_millis(50);
            let two = Index(2);
            let (reached, late, ()) =
                tokio::join!(applied.wait(two, span, 8), applied.wait(Index(3), span, 8), async {
                    applied.reach(two)
                });
            assert_eq!((reached, late), (Ok(()), Err(NotReached::Late)));
            assert_eq!(applied.wait(two, span, 0).await, Err(NotReached::Busy));
            assert!(applied.waiting.borrow().is_empty());
        });
    }
}
