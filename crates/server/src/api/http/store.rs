//! Listings of the etcd store that etcd's API cannot make cheaply. They read this member's state, so they
//! need no quorum and may be stale. Numbers of 64 bits are strings, as in etcd's JSON API.

use super::level::bad_request;
#[cfg(test)]
use super::openapi::{answer, operation, query_parameter};
use super::{Answer, Call, access, session_text};
use crate::net::http1::{ApiError, json_response};
use bytes::Bytes;
use http::StatusCode;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use synod_etcd::proto::mvccpb::KeyValue;
use synod_etcd::{Listing, prefix_end};
use synod_keyspaces::text::shown;
use synod_protocols::commit::one_line;
use tokio::task::yield_now;

/// Default and maximum number of keys and folders in a page.
const PAGE: (usize, usize) = (100, 1_000);
/// The same for leases.
const LEASE_PAGE: (usize, usize) = (20, 100);
/// Maximum number of parts that one request reads. Its response then says that there is more.
const PARTS_MAX: usize = 32;
/// Maximum number of leases that one request looks at.
const LEASES_VISITED_MAX: usize = 1_000;
/// Maximum number of keys that are shown for a lease.
const LEASE_KEYS_MAX: usize = 3;
/// Size of the keys at which the list of locks ends, in bytes.
const LOCK_BYTES_MAX: usize = 256 << 10;

/// Lists the keys and folders below a prefix.
pub(super) async fn keys(call: &Call) -> Answer {
    let listing = read(call, false).await?;
    let key = |(pair, bytes): &(KeyValue, usize)| {
        json!({
            "key": shown(&pair.key), "value-bytes": bytes, "version": pair.version,
            "mod-revision": pair.mod_revision.to_string(), "lease": pair.lease.to_string(),
        })
    };
    let keys: Value = listing.keys.iter().map(key).collect();
    let folders: Value = listing.folders.iter().map(|(prefix, _)| shown(prefix)).collect();
    page(json!({"keys": keys, "folders": folders}), listing.next.map(|next| session_text::to_text(&next)))
}

/// Measures the folders below a prefix.
pub(super) async fn sizes(call: &Call) -> Answer {
    let Listing { folders, direct, next, .. } = read(call, true).await?;
    let folders: Value = folders
        .iter()
        .map(|(prefix, size)| json!({"prefix": shown(prefix), "keys": size.keys, "bytes": size.bytes}))
        .collect();
    let sizes = json!({"folders": folders, "direct": {"keys": direct.keys, "bytes": direct.bytes}});
    page(sizes, next.map(|next| session_text::to_text(&next)))
}

/// Lists the leases of which the user may read a key.
pub(super) async fn leases(call: &Call) -> Answer {
    let limit = call.limit(LEASE_PAGE.0, LEASE_PAGE.1)?;
    // An id as the position would reveal a lease of another user.
    let mut position: usize = call.query("after").unwrap_or("0").parse().map_err(|_| invalid_after())?;
    let member = call.member();
    let candidates: Vec<_> =
        member.state().store().leases().iter().skip(position).take(LEASES_VISITED_MAX).collect();
    let mut leases = Vec::new();
    for (id, ttl) in candidates {
        if leases.len() == limit {
            break;
        }
        position += 1;
        let (keys, more) = member.state().store().first_lease_keys(id, LEASE_KEYS_MAX).map_err(unreadable)?;
        let keys: Vec<Value> =
            keys.iter().filter(|key| may_read(call, key, &[])).map(|key| shown(key)).collect();
        if !keys.is_empty() || may_read(call, &[0], &[0]) {
            leases.push(json!({"id": id.to_string(), "ttl": ttl.as_secs(), "keys": keys, "more-keys": more}));
        }
        yield_now().await;
    }
    let has_more = position < member.state().store().leases().len();
    page(json!({"leases": leases}), has_more.then(|| position.to_string()))
}

/// Lists the locks and elections that the user may read, each with its queue.
pub(super) async fn locks(call: &Call) -> Answer {
    let mut queues = BTreeMap::<Bytes, Vec<KeyValue>>::new();
    let mut next = Some(Bytes::new());
    let mut bytes = 0;
    for _ in 0..PARTS_MAX {
        let Some(position) = next.as_ref().filter(|_| bytes < LOCK_BYTES_MAX) else { break };
        let mut found = Vec::new();
        next = call.member().state().store().lock_keys_part(position, &mut found).map_err(unreadable)?;
        for pair in found {
            let slash = pair.key.iter().rposition(|byte| *byte == b'/').unwrap_or_default();
            if may_read(call, &pair.key[..=slash], &prefix_end(&pair.key[..=slash])) {
                bytes += pair.key.len();
                queues.entry(pair.key.slice(..slash)).or_default().push(pair);
            }
        }
        yield_now().await;
    }
    let place = |pair: &KeyValue| {
        json!({
            "key": shown(&pair.key), "lease": pair.lease.to_string(),
            "create-revision": pair.create_revision.to_string(),
        })
    };
    let locks = queues.into_iter().map(|(name, mut queue)| {
        queue.sort_by_key(|pair| pair.create_revision);
        json!({"name": shown(&name), "queue": queue.iter().map(place).collect::<Value>()})
    });
    let mut list = json!({"locks": locks.collect::<Value>(), "complete": next.is_none()});
    if next.is_some() {
        // The position would reveal a key of another user.
        list["warning"] =
            "the list is incomplete: GET /v1/store/keys?prefix=NAME/ lists a lock's keys".into();
    }
    Ok(json_response(StatusCode::OK, &list))
}

async fn read(call: &Call, measures: bool) -> Result<Listing, ApiError> {
    let prefix = call.query_bytes("prefix").unwrap_or_default();
    let from = call.query("after").map(session_text::from_text).transpose().map_err(|_| invalid_after())?;
    let mut listing =
        Listing::new(prefix.clone(), from.unwrap_or_default(), call.limit(PAGE.0, PAGE.1)?, measures);
    // etcd has no empty key.
    let first = Ord::max(&prefix[..], &[0]);
    let end = prefix_end(&prefix);
    let needed =
        || format!("the permission `read` for the prefix `{}`", one_line(&String::from_utf8_lossy(&prefix)));
    for _ in 0..PARTS_MAX {
        access::permit(call, &needed, &|auth, user| auth.check_read(user, first, &end)).await?;
        call.member().state().store().list_part(&mut listing).map_err(unreadable)?;
        if listing.is_complete() {
            break;
        }
        yield_now().await;
    }
    Ok(listing)
}

pub(super) fn may_read(call: &Call, key: &[u8], end: &[u8]) -> bool {
    !call.client.is_restricted() || call.client.check(&|auth, user| auth.check_read(user, key, end)).is_ok()
}

pub(super) fn page(mut content: Value, next: Option<String>) -> Answer {
    content["more"] = next.is_some().into();
    if let Some(next) = next {
        content["next"] = next.into();
    }
    Ok(json_response(StatusCode::OK, &content))
}

pub(super) fn invalid_after() -> ApiError {
    bad_request(
        "after",
        "`after` is invalid: send the field `next` of the previous response unchanged".into(),
    )
}

pub(super) fn unreadable(error: impl std::fmt::Display) -> ApiError {
    let why = format!("this member cannot read its state ({error}): use another member");
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "storage", why)
}

/// OpenAPI description of these paths.
#[cfg(test)]
pub(super) fn paths() -> Value {
    use super::openapi::{list_of, object_with};
    let [string, integer, boolean] = ["string", "integer", "boolean"].map(|kind| json!({"type": kind}));
    let text = json!({"$ref": "#/components/schemas/Text"});
    let prefix = || query_parameter("prefix", "Beginning of the keys.", string.clone(), json!("config"));
    let after =
        || query_parameter("after", "Field `next` of the previous response.", string.clone(), Value::Null);
    let limit = |(default, max): (usize, usize)| {
        let schema = json!({"type": "integer", "minimum": 1, "maximum": max, "default": default});
        query_parameter("limit", "Maximum length of the page.", schema, json!(10))
    };
    let page = |mut fields: Value| {
        (fields["more"], fields["next"]) = (boolean.clone(), string.clone());
        [answer(200, "A page. It can be empty although more follows.", object_with(fields))]
    };
    let key = json!({
        "key": text, "value-bytes": integer, "version": integer, "mod-revision": string, "lease": string
    });
    let texts = json!({"type": "array", "items": text});
    let queue = list_of(json!({"key": text, "lease": string, "create-revision": string}));
    json!({
        "/v1/store/keys": {"get": operation(
            "List the keys and folders of the etcd store below a prefix",
            "A folder is a longer prefix, up to the next slash. Needs the permission to read the prefix. \
             Reads this member's state, which may be stale.",
            [prefix(), after(), limit(PAGE)],
            page(json!({"keys": list_of(key), "folders": texts})),
        )},
        "/v1/store/sizes": {"get": operation(
            "Measure the folders of the etcd store below a prefix",
            "Counts keys and current values. `direct` are the keys in no folder. Add up all pages: a \
             folder can continue on the next one.",
            [prefix(), after(), limit(PAGE)],
            page(json!({
                "folders": list_of(json!({"prefix": text, "keys": integer, "bytes": integer})),
                "direct": object_with(json!({"keys": integer, "bytes": integer})),
            })),
        )},
        "/v1/store/leases": {"get": operation(
            "List leases with their first keys",
            "Needs the permission to read one of these keys, or all keys. If `more-keys` is true, \
             POST /v3/lease/timetolive with `keys` lists all of them.",
            [after(), limit(LEASE_PAGE)],
            page(json!({
                "leases": list_of(json!({"id": string, "ttl": integer, "keys": texts, "more-keys": boolean}))
            })),
        )},
        "/v1/store/locks": {"get": operation(
            "List the locks and elections whose keys the user may read",
            "The first entry of a queue is the holder, if the list is `complete`.",
            [],
            [answer(200, "The locks.", object_with(json!({
                "locks": list_of(json!({"name": text, "queue": queue})), "complete": boolean,
                "warning": string
            })))],
        )},
    })
}
