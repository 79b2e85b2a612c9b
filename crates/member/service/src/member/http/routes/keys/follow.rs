//! The changes with which a client keeps its copy of a prefix current.
//!
//! A client only applies pages, and returns the latest [`Cursor`]. If the changes since then are not known,
//! it gets the complete list again, so it needs no recovery of its own.

use super::super::prelude::*;
use super::log::{self, Snapshot};
use super::{List, Target, changes, continue_session};
use crate::member::http::permissions::Keys;
use bytes::Bytes;
use std::mem;
use std::time::Duration;
use synod_api::keyspaces::KeyChanges;
use synod_keyspaces::session::to_text;
use synod_keyspaces::{KeyspaceId, Model, Version, reads};
use synod_protocols::{Wire, wire_format};

/// Time in which other groups usually report a change. After a shorter wait, their keys are read again.
const REPORT_TIME: Duration = Duration::from_secs(1);

/// The position of a client.
#[derive(Clone)]
struct Cursor {
    /// A new keyspace may have the name of the one that the client has read.
    space: KeyspaceId,
    /// Version of the client's last complete copy. `None` while it reads the complete list.
    since: Option<Version>,
    /// Version and last key of the previous page, if more follow.
    page: Option<(Version, Bytes)>,
}

wire_format!(struct Cursor { space, since, page });

/// Returns the next page. If the client's copy is complete, it first waits for a change.
pub(super) fn next_page(cx: &mut Context<'_, '_>, target: Target, list: List) -> Handled<KeyChanges> {
    if !target.space.model.is_on_log() || target.level == Model::Eventual {
        let why =
            "these reads have no versions: watch a linearizable or sequential keyspace, and not as eventual";
        return Err(bad_request(ErrorCode::Since, why).into());
    }
    log::refuse_reserved(&list.prefix)?;
    let cursor = list.after.clone().map(Cursor::from_bytes).transpose().map_err(|_| invalid_after())?;
    let cursor = cursor.filter(|cursor| cursor.space == target.space.id);
    let Some(complete @ Cursor { since: Some(since), page: None, .. }) = cursor else {
        return read_or_reset(cx, target, list, cursor);
    };

    let watched = changes::watched(cx, &target, Keys::Prefix(&list.prefix), since)?;
    let mut change = changes::wait_for(cx, &target, watched)?;
    let mut page = None;
    Ok(Wait::new(move |cx| {
        let may_have_changed = *ready!(change.result(cx))?;
        let begin = || {
            // Across groups, each read is the complete list, which an idle client must not get again and
            // again.
            let is_divided = cx.state().keyspaces().is_divided(target.space.id);
            if is_divided && !may_have_changed && changes::duration(cx)? >= REPORT_TIME {
                let next = to_text(&complete.to_bytes());
                return done(KeyChanges { reset: false, keys: Vec::new(), more: false, next, session: None });
            }
            read_or_reset(cx, target.clone(), list.clone(), Some(complete.clone()))
        };
        begun(&mut page, begin)?.poll(cx)
    }))
}

fn read_or_reset(
    cx: &mut Context<'_, '_>,
    target: Target,
    list: List,
    cursor: Option<Cursor>,
) -> Handled<KeyChanges> {
    let mut may_reset = cursor.is_some();
    let mut reading = read(cx, target.clone(), list.clone(), cursor)?;
    Ok(Wait::new(move |cx| {
        loop {
            match ready!(reading.poll(cx)) {
                Err(Halt::Failed(error)) if error.code == ErrorCode::TooOld && mem::take(&mut may_reset) => {
                    reading = read(cx, target.clone(), list.clone(), None)?;
                }
                result => return Poll::Ready(result),
            }
        }
    }))
}

fn read(cx: &mut Context<'_, '_>, target: Target, list: List, cursor: Option<Cursor>) -> Handled<KeyChanges> {
    let reset = cursor.is_none();
    let Cursor { space, since, page } =
        cursor.unwrap_or(Cursor { space: target.space.id, since: None, page: None });
    let (at, after) = page.unzip();
    let after = after.unwrap_or_default();
    let keys = reads::Keys::Page { prefix: list.prefix.clone(), after, max: list.limit + 1, since };

    log::read_keys(cx, target, keys, at)?.map(
        move |cx, Snapshot { mut pairs, may_continue, version, token }| {
            let more = list.truncate(&mut pairs, log::size_of_pair) || may_continue;
            let next = match pairs.last().filter(|_| more) {
                Some((last, _)) => Cursor { space, since, page: Some((version, last.clone())) },
                None => Cursor { space, since: Some(version), page: None },
            };
            Ok(KeyChanges {
                reset,
                keys: pairs.into_iter().map(|(key, item)| log::entry(key, item)).collect(),
                more,
                next: to_text(&next.to_bytes()),
                session: continue_session(cx, token),
            })
        },
    )
}
