//! Results that a handler waits for.
//!
//! A handler waits like any other call: in a function that is polled, with `ready!` for each step. That
//! function runs from its beginning in each poll. So whatever must happen only once, such as a request or a
//! check of the state, belongs in the closure that [begins](begun) a step.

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

/// A result that may arrive later. Unlike a future, it borrows the member only during each poll.
#[must_use]
pub(super) struct Wait<T> {
    poll: Box<PollFn<T>>,
    result: Option<T>,
}

/// Returns a result at once.
pub(super) fn done<T: 'static>(result: T) -> Handled<T> {
    Ok(Wait { result: Some(result), ..Wait::new(|_| unreachable!("a result is taken once")) })
}

/// Returns the step in `slot`, which it begins in the first call.
pub(super) fn begun<T>(
    slot: &mut Option<Wait<T>>,
    begin: impl FnOnce() -> Handled<T>,
) -> Result<&mut Wait<T>, Halt> {
    match slot {
        Some(wait) => Ok(wait),
        None => Ok(slot.insert(begin()?)),
    }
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
}

impl<T: 'static> Wait<T> {
    /// Creates a wait from a function that is called until it is ready. Calls may be spurious.
    pub(super) fn new(poll: impl FnMut(&mut Context<'_, '_>) -> Poll<Result<T, Halt>> + 'static) -> Self {
        Wait { poll: Box::new(poll), result: None }
    }

    /// Waits for the result, and takes it.
    pub(super) fn poll(&mut self, cx: &mut Context<'_, '_>) -> Poll<Result<T, Halt>> {
        self.result.take().map_or_else(|| (self.poll)(cx), |result| Poll::Ready(Ok(result)))
    }

    /// Waits for the result, and keeps it for later polls.
    pub(super) fn result(&mut self, cx: &mut Context<'_, '_>) -> Poll<Result<&mut T, Halt>> {
        let result = ready!(self.poll(cx))?;
        Poll::Ready(Ok(self.result.insert(result)))
    }

    /// Converts the result.
    pub(super) fn map<U: 'static>(
        mut self,
        convert: impl FnOnce(&mut Context<'_, '_>, T) -> Result<U, Halt> + 'static,
    ) -> Handled<U> {
        let mut convert = Some(convert);
        Ok(Wait::new(move |cx| {
            let result = ready!(self.poll(cx))?;
            Poll::Ready(convert.take().expect("a result is taken once")(cx, result))
        }))
    }
}
