//! Results that a handler waits for.

use super::ApiError;
use super::context::Context;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_protocols::Time;

/// Result of a handler.
pub(super) type Handled<T> = Result<Wait<T>, Halt>;

/// Reason why a handler has no result.
pub(super) enum Halt {
    Failed(ApiError),
    /// The handler runs again when this member has caught up with a quorum.
    Stale,
    /// The user lacks a permission. The handler runs once more, because the member may be behind.
    Denied(ApiError),
    /// The leader runs the handler instead.
    NotLeader,
    /// Forwarding has had no effect. It is tried again for as long as an election may take.
    Unreachable(ApiError),
}

impl<E: Into<ApiError>> From<E> for Halt {
    fn from(error: E) -> Halt {
        Halt::Failed(error.into())
    }
}

type PollFn<T> = dyn FnMut(&mut Context<'_, '_>) -> Poll<Result<T, Halt>>;
type Continuation<T, U> = dyn FnOnce(&mut Context<'_, '_>, T) -> Handled<U>;

/// A result that may arrive later. Unlike a future, it borrows the member only during each poll.
#[must_use]
pub(super) struct Wait<T>(Box<PollFn<T>>);

/// Returns a result at once.
pub(super) fn done<T: 'static>(result: T) -> Handled<T> {
    let mut result = Some(result);
    Ok(Wait::new(move |_| Poll::Ready(Ok(result.take().expect("a result is taken once")))))
}

impl Wait<()> {
    /// Waits for a condition on the state, but not beyond `deadline`.
    ///
    /// Checking after every log entry would let idle clients slow down the writers. So the pauses between the
    /// checks double up to `pause_max`, and a check is skipped unless the log has advanced.
    pub(super) fn until(
        deadline: Time,
        pause_max: Duration,
        is_met: impl Fn(&Context<'_, '_>) -> Result<bool, Halt> + 'static,
    ) -> Self {
        let mut checked = None;
        let mut pause = Duration::from_millis(1);
        Wait::new(move |cx| {
            let applied = cx.replica.applied();
            if cx.now >= deadline || (checked != Some(applied) && ready!(cx.read(&is_met))?) {
                return Poll::Ready(Ok(()));
            }
            checked = Some(applied);
            pause = (pause * 2).min(pause_max).min(deadline.since(cx.now));
            cx.poll_again_after(pause)
        })
    }

    /// Continues with a [read](Context::read) of the state.
    pub(super) fn then_read<T: 'static>(
        self,
        read: impl Fn(&Context<'_, '_>) -> Result<T, Halt> + 'static,
    ) -> Handled<T> {
        self.then(|_, ()| Ok(Wait::new(move |cx| cx.read(&read))))
    }
}

impl<T: 'static> Wait<T> {
    /// Creates a wait from a function that is called until it is ready. Calls may be spurious.
    pub(super) fn new(poll: impl FnMut(&mut Context<'_, '_>) -> Poll<Result<T, Halt>> + 'static) -> Self {
        Wait(Box::new(poll))
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_, '_>) -> Poll<Result<T, Halt>> {
        (self.0)(cx)
    }

    /// Continues with the result, and waits for what `next` returns.
    pub(super) fn then<U: 'static>(
        self,
        next: impl FnOnce(&mut Context<'_, '_>, T) -> Handled<U> + 'static,
    ) -> Handled<U> {
        Ok(self.chain(Box::new(next)))
    }

    /// Converts the result.
    pub(super) fn map<U: 'static>(
        self,
        convert: impl FnOnce(&mut Context<'_, '_>, T) -> Result<U, Halt> + 'static,
    ) -> Handled<U> {
        self.then(|cx, result| done(convert(cx, result)?))
    }

    fn chain<U: 'static>(mut self, next: Box<Continuation<T, U>>) -> Wait<U> {
        let mut next = Some(next);
        let mut second = None;
        Wait::new(move |cx| {
            let second = match &mut second {
                Some(second) => second,
                None => {
                    let result = ready!(self.poll(cx))?;
                    second.insert(next.take().expect("an error ends the wait")(cx, result)?)
                }
            };
            Wait::poll(second, cx)
        })
    }
}
