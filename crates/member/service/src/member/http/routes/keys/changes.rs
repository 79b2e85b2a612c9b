//! Reads that wait for a change. [`crate::member::watches`] wakes them.

use super::super::prelude::*;
use super::{AT, SINCE, Target, WAIT};
use crate::member::http::permissions::Keys;
use crate::member::watches;
use std::time::Duration;
use synod_keyspaces::{Model, Version, Watched};

/// Default time for which a read waits.
const WAIT_DEFAULT: Duration = Duration::from_secs(30);

/// Waits until the keys may have changed since the version in the request, if it has one.
pub(super) fn wait(cx: &mut Context<'_, '_>, target: &Target, keys: Keys<'_>) -> Handled<()> {
    let Some(watched) = requested(cx, target, keys)? else { return done(()) };
    wait_for(cx, target, watched)?.map(|_, _| Ok(()))
}

/// Returns the time for which the request may wait.
pub(super) fn duration(cx: &Context<'_, '_>) -> Result<Duration, ApiError> {
    cx.query(&WAIT).map_or(Ok(WAIT_DEFAULT), super::super::sagas::parse_wait)
}

/// Waits until the keys may have changed. The result is false if the time has passed without a change.
pub(super) fn wait_for(cx: &mut Context<'_, '_>, target: &Target, watched: Watched) -> Handled<bool> {
    let wait = duration(cx)?;
    // The read needs both, and must not begin again after its wait.
    if cx.state().keyspaces().is_divided(watched.space) {
        cx.require_leader()?;
        cx.require_fresh_state()?;
    }

    // A stalled member may see no changes although it knows a leader, for example after its removal.
    let was_stalled = cx.kernel.progress.is_stalled();
    let deadline = cx.end_of_wait(if was_stalled { wait.min(cx.config.request_timeout) } else { wait });
    // A member without a leader sees no changes. Its read fails, so that the client tries another one.
    let leader = cx.conditions.leader;
    if leader.is_none() && target.level == Model::Linearizable {
        return done(true);
    }
    watches::begin(cx, watched)?;
    Ok(Wait::new(move |cx| {
        let is_current = cx.conditions.leader == leader && !cx.conditions.is_draining;
        let has_stalled = cx.kernel.progress.is_stalled() && !was_stalled;
        let is_quiet = is_current && !has_stalled && watches::is_waiting(cx);
        if is_quiet {
            cx.wake_on_leader_change();
            ready!(cx.until(deadline));
        }
        watches::end(cx);
        Poll::Ready(Ok(!is_quiet))
    }))
}

fn requested(cx: &Context<'_, '_>, target: &Target, keys: Keys<'_>) -> Result<Option<Watched>, ApiError> {
    let invalid = |why: &str| bad_request(ErrorCode::Since, why);
    let since = match cx.query(&SINCE) {
        None if cx.query(&WAIT).is_some() => return Err(invalid("`wait` needs a version: add `since`")),
        None => return Ok(None),
        Some(_) if cx.query(&AT).or(cx.query(&AFTER)).is_some() => {
            return Err(invalid("a read that waits returns the current state: omit `at` and `after`"));
        }
        Some(_) if target.level == Model::Eventual => {
            return Err(invalid("an eventual read has no version: ask for sequential or linearizable"));
        }
        Some(text) => text.parse().map(Version),
    };
    let since =
        since.map_err(|_| invalid("`since` is invalid: send the field `version` of an earlier read"))?;
    watched(cx, target, keys, since).map(Some)
}

pub(super) fn watched(
    cx: &Context<'_, '_>,
    target: &Target,
    keys: Keys<'_>,
    since: Version,
) -> Result<Watched, ApiError> {
    let (Keys::One(key) | Keys::Prefix(key)) = keys;
    cx.config.transactions.limits.check_key(key, false)?;
    let key = String::from_utf8(key.to_vec())
        .map_err(|_| bad_request(ErrorCode::Key, "the key or the prefix is not UTF-8: send text"))?;
    Ok(Watched { space: target.space.id, key, is_prefix: matches!(keys, Keys::Prefix(_)), since })
}
