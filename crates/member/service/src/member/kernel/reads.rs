//! Reads that keep the member's thread free for consensus.
//!
//! The member admits a read and chooses its state. A short read then runs in the call's turn, but fails
//! rather than wait for the disk. Everything else runs on the host's *reader threads*, from a
//! [view](synod_replica::map::View) of the state. Calls take fair turns on these threads, and pay for the
//! time that they occupy one. A view is taken at the beginning of a turn and dropped at its end, so a slow
//! client keeps no old files.

use super::{Completion, Context, Effect, EffectTicket};
use std::convert::Infallible;
use std::fmt;
use std::task::{Poll, ready};
use synod_keyspaces::Keyspaces;
use synod_replica::model::{Misses, ModelError};

/// Number of fetches after which a read waits for the disk after all, so that it ends even if its data does
/// not fit into the caches.
const FETCHES_MAX: u32 = 64;

/// Work for a reader thread. It takes milliseconds, and may wait for the disk.
pub struct ReadStep(Box<dyn FnOnce() -> Completion + Send>);

/// The progress `S` of a read in steps. It moves to a reader thread for each step, which yields a `T`.
pub(crate) struct Reader<S, T> {
    progress: Option<S>,
    step: Option<EffectTicket<(S, T)>>,
}

/// A task's fetches of the data that [`Context::without_waiting`] has missed.
#[derive(Default)]
pub(crate) struct Fetches {
    count: u32,
    /// Present until the fetch has ended.
    current: Option<Box<Reader<Option<Misses>, ()>>>,
}

impl ReadStep {
    /// Makes the step. The host must pass the result to the member, even if the effect is abandoned.
    pub fn run(self) -> Completion {
        (self.0)()
    }
}

impl<S: Send + 'static, T: Send + 'static> Reader<S, T> {
    pub(crate) fn new(progress: S) -> Self {
        Reader { progress: Some(progress), step: None }
    }

    /// Waits for a turn, calls `prepare`, and waits for the step that this returns.
    pub(crate) fn step<E, F: FnOnce(&mut S) -> T + Send + 'static>(
        &mut self,
        cx: &mut Context<'_>,
        prepare: impl FnOnce(&mut Context<'_>, &mut S) -> Result<F, E>,
    ) -> Poll<Result<(&mut S, T), E>> {
        if let Some(progress) = &mut self.progress {
            ready!(cx.tasks.reader_turn(cx.task));
            let read = prepare(cx, progress)?;
            let mut progress = self.progress.take().expect("it was just prepared");
            let ticket = cx.start(|ticket| {
                Effect::Read(ReadStep(Box::new(move || {
                    let result = read(&mut progress);
                    ticket.complete((progress, result))
                })))
            });
            cx.tasks.on_read_begun(cx.task, ticket.id());
            self.step = Some(ticket);
        }
        let (progress, result) = ready!(cx.completion(self.step.expect("a step has the progress")));
        self.step = None;
        Poll::Ready(Ok((self.progress.insert(progress), result)))
    }

    /// Same as [`Reader::step`], if the preparation cannot fail.
    pub(crate) fn read<F: FnOnce(&mut S) -> T + Send + 'static>(
        &mut self,
        cx: &mut Context<'_>,
        prepare: impl FnOnce(&mut Context<'_>) -> F,
    ) -> Poll<(&mut S, T)> {
        self.step(cx, |cx, _| Ok::<_, Infallible>(prepare(cx))).map(|Ok(ended)| ended)
    }

    /// True while a reader thread has the progress.
    pub(crate) fn is_running(&self) -> bool {
        self.step.is_some()
    }
}

impl<T: Send + 'static> Reader<(), T> {
    /// Discards the running step, if there is one.
    pub(crate) fn cancel(&mut self, cx: &mut Context<'_>) {
        self.progress = Some(());
        if let Some(step) = self.step.take() {
            cx.abandon(step);
        }
    }
}

impl<S: Default + Send + 'static, T: Send + 'static> Default for Reader<S, T> {
    fn default() -> Self {
        Reader::new(S::default())
    }
}

impl<T: Send + 'static> Reader<(), Result<T, ModelError>> {
    /// Makes a bounded read of the keyspaces in one step, or at once if it is short.
    pub(crate) fn read_keyspaces(
        &mut self,
        cx: &mut Context<'_>,
        read: impl Fn(&Keyspaces) -> Result<T, ModelError> + Send + 'static,
    ) -> Poll<Result<T, ModelError>> {
        if !self.is_running()
            && let Some(result) = cx.if_short(|cx| read(cx.state().keyspaces()))
        {
            return Poll::Ready(result);
        }
        let step = self.read(cx, |cx| {
            let view = cx.state().keyspaces().view();
            move |(): &mut ()| read(&view.open()?)
        });
        step.map(|(_, result)| result)
    }
}

impl Context<'_> {
    /// Runs a read that [is safe to repeat](synod_replica::model::SharedMap::without_waiting). Returns `None`
    /// if it needs the disk.
    pub(crate) fn if_cached<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.state().map().clone().without_waiting(|| read(self)).ok()
    }

    /// Runs such a read until the caches have all its data. A reader thread fetches what is missing.
    pub(crate) fn without_waiting<T>(&mut self, read: impl FnMut(&mut Self) -> T) -> Poll<T> {
        let result = ready!(self.check_without_waiting(read));
        self.task.fetches.reset();
        Poll::Ready(result)
    }

    /// Same as [`Context::without_waiting`], for a check that precedes each attempt of another read. Both
    /// share one limit on their fetches.
    pub(crate) fn check_without_waiting<T>(&mut self, mut read: impl FnMut(&mut Self) -> T) -> Poll<T> {
        loop {
            ready!(self.fetched());
            let result = match self.task.fetches.count < FETCHES_MAX {
                true => self.state().map().clone().without_waiting(|| read(self)),
                false => Ok(read(self)),
            };
            match result {
                Ok(result) => return Poll::Ready(result),
                Err(misses) => {
                    self.task.fetches.count += 1;
                    self.task.fetches.current = Some(Box::new(Reader::new(Some(misses))));
                }
            }
        }
    }

    /// Waits for the end of the task's fetch, if it has one.
    pub(crate) fn fetched(&mut self) -> Poll<()> {
        let Some(mut fetch) = self.task.fetches.current.take() else { return Poll::Ready(()) };
        let step = fetch.read(self, |cx| {
            let view = cx.state().map().view();
            move |misses: &mut Option<Misses>| misses.take().into_iter().for_each(|it| it.fetch(&view))
        });
        let progress = step.map(drop);
        self.task.fetches.current = progress.is_pending().then_some(fetch);
        progress
    }
}

impl Fetches {
    /// Counts the next fetches for another read.
    pub(crate) fn reset(&mut self) {
        self.count = 0;
    }
}

impl fmt::Debug for ReadStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReadStep")
    }
}
