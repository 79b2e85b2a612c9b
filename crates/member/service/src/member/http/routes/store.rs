//! Listings of the etcd store that etcd's API cannot make cheaply. They read this member's state, so they
//! need no quorum and may be stale.

use super::prelude::*;
use crate::member::reads::Reader;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::mem;
use synod_api::Text;
use synod_api::store::{
    FolderSize, Lease, LeasePage, QueueEntry, Size, SizePage, StoreKey, StoreKeyPage, StoreLock,
    StoreLockList,
};
use synod_etcd::proto::mvccpb::KeyValue;
use synod_etcd::{Listing, prefix_end};
use synod_keyspaces::session::{from_text, to_text};
use synod_protocols::commit::one_line;

/// Maximum number of parts that one request reads. Its response then says that there is more.
const PARTS_MAX: usize = 32;
/// Maximum number of leases that one request looks at.
const LEASES_VISITED_MAX: usize = 1_000;
/// Maximum number of keys that are shown for a lease.
const LEASE_KEYS_MAX: usize = 3;
/// Size of the keys at which the list of locks ends, in bytes.
const LOCK_BYTES_MAX: usize = 256 << 10;

const PREFIX: Parameter =
    Parameter::query("prefix", "Beginning of the keys.").format(Format::Bytes).example("config");
const LIMIT: Parameter = Parameter::limit(100, 1_000);
const LEASE_LIMIT: Parameter = Parameter::limit(20, 100);

routes!(
    /// List the keys and folders of the etcd store below a prefix
    ///
    /// Needs the permission to read the prefix. Reads this member's state, which may be stale.
    #[route("GET /v1/store/keys", Access::Keys, parameters(&[PREFIX, AFTER, LIMIT]))]
    fn keys(cx: &mut Context<'_, '_>) -> Handled<StoreKeyPage> {
        read(cx, false)?.map(|_, Listing { keys, folders, next, .. }| {
            let keys = keys.into_iter().map(|(pair, value_bytes)| StoreKey {
                key: pair.key.into(),
                value_bytes,
                version: pair.version,
                mod_revision: pair.mod_revision.to_string(),
                lease: pair.lease.to_string(),
            });
            Ok(StoreKeyPage {
                keys: keys.collect(),
                folders: folders.into_iter().map(|(prefix, _)| prefix.into()).collect(),
                more: next.is_some(),
                next: next.as_deref().map(to_text),
            })
        })
    }

    /// Measure the folders of the etcd store below a prefix
    ///
    /// Counts keys and current values. Add up all pages, because a folder can continue on the next one.
    #[route("GET /v1/store/sizes", Access::Keys, parameters(&[PREFIX, AFTER, LIMIT]))]
    fn sizes(cx: &mut Context<'_, '_>) -> Handled<SizePage> {
        read(cx, true)?.map(|_, Listing { folders, direct, next, .. }| {
            let folders = folders.into_iter().map(|(prefix, size)| FolderSize {
                prefix: prefix.into(),
                size: Size { keys: size.keys, bytes: size.bytes },
            });
            Ok(SizePage {
                folders: folders.collect(),
                direct: Size { keys: direct.keys, bytes: direct.bytes },
                more: next.is_some(),
                next: next.as_deref().map(to_text),
            })
        })
    }

    /// List leases with their first keys
    ///
    /// Needs the permission to read one of these keys, or all keys. If `more-keys` is true,
    /// POST /v3/lease/timetolive with `keys` lists all of them.
    #[route("GET /v1/store/leases", Access::Keys, parameters(&[AFTER, LEASE_LIMIT]))]
    fn leases(cx: &mut Context<'_, '_>) -> Handled<LeasePage> {
        let limit = cx.limit(&LEASE_LIMIT)?;
        // An id as the position would reveal a lease of another user.
        let mut position: usize = cx.query(&AFTER).unwrap_or("0").parse().map_err(|_| invalid_after())?;
        let candidates = cx.state().store().leases().iter().skip(position).take(LEASES_VISITED_MAX);
        let mut candidates = Vec::from_iter(candidates).into_iter().peekable();

        let mut page = Vec::new();
        Ok(Wait::new(move |cx| {
            let Some(&(id, ttl)) = candidates.peek().filter(|_| page.len() < limit) else {
                let more = position < cx.state().store().leases().len();
                return Poll::Ready(Ok(LeasePage {
                    leases: mem::take(&mut page),
                    more,
                    next: more.then(|| position.to_string()),
                }));
            };

            let keys =
                ready!(cx.without_waiting(|cx| cx.state().store().first_lease_keys(id, LEASE_KEYS_MAX)));
            let (keys, more_keys) = keys.map_err(unreadable)?;
            candidates.next();
            position += 1;
            let keys = Vec::from_iter(keys.into_iter().filter(|key| cx.may_read(key, &[])).map(Text));
            if !keys.is_empty() || cx.may_read(&[0], &[0]) {
                page.push(Lease { id: id.to_string(), ttl: ttl.as_secs(), keys, more_keys });
            }
            cx.yield_now()
        }))
    }

    /// List the locks and elections whose keys the user may read
    #[route("GET /v1/store/locks", Access::Keys)]
    fn locks(_cx: &mut Context<'_, '_>) -> Handled<StoreLockList> {
        let mut queues = BTreeMap::<Bytes, Vec<KeyValue>>::new();
        let mut next = Some(Bytes::new());
        let mut bytes = 0;
        let mut parts = 0;
        let mut reader = Reader::default();
        Ok(Wait::new(move |cx| {
            while let Some(position) = next.clone().filter(|_| parts < PARTS_MAX && bytes < LOCK_BYTES_MAX) {
                let (found, result) = ready!(reader.read(cx, |cx| {
                    let view = cx.state().store().view();
                    move |found: &mut Vec<KeyValue>| view.lock_keys_part(&position, found)
                }));
                parts += 1;
                next = result.map_err(unreadable)?;
                for pair in found.drain(..) {
                    let slash = pair.key.iter().rposition(|byte| *byte == b'/').unwrap_or_default();
                    if cx.may_read(&pair.key[..=slash], &prefix_end(&pair.key[..=slash])) {
                        bytes += pair.key.len();
                        queues.entry(pair.key.slice(..slash)).or_default().push(pair);
                    }
                }
            }

            // The position would reveal a key of another user.
            let warning = "the list is incomplete: GET /v1/store/keys?prefix=NAME/ lists a lock's keys";
            Poll::Ready(Ok(StoreLockList {
                locks: mem::take(&mut queues).into_iter().map(describe_lock).collect(),
                complete: next.is_none(),
                warning: next.is_some().then(|| warning.to_owned()),
            }))
        }))
    }
);

fn read(cx: &Context<'_, '_>, measures: bool) -> Handled<Listing> {
    let prefix = cx.request.bytes(&PREFIX);
    let from = cx.query(&AFTER).map(from_text).transpose().map_err(|_| invalid_after())?;
    let listing = Listing::new(prefix.clone(), from.unwrap_or_default(), cx.limit(&LIMIT)?, measures);
    let mut reader = Reader::new(listing);
    let mut parts = 0;
    Ok(Wait::new(move |cx| {
        loop {
            permit_prefix(cx, &prefix)?;
            let (listing, result) = ready!(reader.read(cx, |cx| {
                let view = cx.state().store().view();
                move |listing: &mut Listing| view.list_part(listing)
            }));
            result.map_err(unreadable)?;
            parts += 1;
            if listing.is_complete() || parts == PARTS_MAX {
                return Poll::Ready(Ok(mem::take(listing)));
            }
        }
    }))
}

fn permit_prefix(cx: &Context<'_, '_>, prefix: &[u8]) -> Result<(), Halt> {
    // etcd has no empty key.
    let first = Ord::max(prefix, &[0]);
    let needed =
        || format!("the permission `read` for the prefix `{}`", one_line(&String::from_utf8_lossy(prefix)));
    cx.permit(needed, |auth, user| auth.check_read(user, first, &prefix_end(prefix)))
}

fn describe_lock((name, mut queue): (Bytes, Vec<KeyValue>)) -> StoreLock {
    queue.sort_by_key(|pair| pair.create_revision);
    let queue = queue.into_iter().map(|pair| QueueEntry {
        key: pair.key.into(),
        lease: pair.lease.to_string(),
        create_revision: pair.create_revision.to_string(),
    });
    StoreLock { name: name.into(), queue: queue.collect() }
}
