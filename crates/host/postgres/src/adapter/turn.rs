//! Only one message of a transaction is handled at a time. An abort interrupts its work.
//!
//! When another participant votes no, the client gets its answer and tries again at once. Aborted work can
//! therefore arrive faster than the database executes it. If it stayed in the queues for sessions and locks,
//! all other work would time out, and nothing would commit.
//!
//! The work ends while it waits for a session, or before its next statement. A short statement runs to its
//! end, so that the connection stays usable. A long one is cancelled.

use super::{CoordinatorRequest, Postgres};
use std::collections::hash_map::Entry;
use synod_protocols::commit::TxnId;
use tokio::sync::watch;

/// A message in progress.
pub(super) enum Progress {
    /// Work or a question, with the abort that has arrived meanwhile.
    Working(watch::Sender<Option<CoordinatorRequest>>),
    Other,
}

/// The right to handle a message of a transaction.
pub(super) struct Turn<'a> {
    adapter: &'a Postgres,
    txn: TxnId,
}

impl<'a> Turn<'a> {
    /// Returns `None` if another message of the transaction is in progress.
    pub(super) fn take(adapter: &'a Postgres, txn: TxnId) -> Option<Turn<'a>> {
        let mut memory = adapter.memory();
        let Entry::Vacant(free) = memory.busy.entry(txn) else { return None };
        free.insert(Progress::Other);
        Some(Turn { adapter, txn })
    }

    /// Runs work that an abort may interrupt. Also returns that abort, which the caller must carry out.
    pub(super) async fn interruptible<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> (T, Option<CoordinatorRequest>) {
        let (sender, abort) = watch::channel(None);
        self.adapter.memory().busy.insert(self.txn, Progress::Working(sender));
        let result = work.await;
        self.adapter.memory().busy.insert(self.txn, Progress::Other);
        (result, *abort.borrow())
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.adapter.memory().busy.remove(&self.txn);
    }
}

impl Postgres {
    /// Passes an abort to the transaction's work in progress, if there is any.
    pub(super) fn interrupt(&self, abort: CoordinatorRequest) {
        if let Some(Progress::Working(sender)) = self.memory().busy.get(&abort.txn) {
            sender.send_replace(Some(abort));
        }
    }

    pub(super) fn is_interrupted(&self, txn: TxnId) -> bool {
        self.abort_of(txn).is_some_and(|abort| abort.borrow().is_some())
    }

    /// Waits until an abort interrupts the transaction's work, which may be never.
    pub(super) async fn interruption(&self, txn: TxnId) {
        if let Some(mut abort) = self.abort_of(txn)
            && abort.wait_for(Option::is_some).await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }

    fn abort_of(&self, txn: TxnId) -> Option<watch::Receiver<Option<CoordinatorRequest>>> {
        match self.memory().busy.get(&txn)? {
            Progress::Working(sender) => Some(sender.subscribe()),
            Progress::Other => None,
        }
    }
}
