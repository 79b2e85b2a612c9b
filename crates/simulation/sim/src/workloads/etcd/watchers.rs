//! Clients with a stream of watches. Each watcher must receive exactly its changes: once, in order, and with
//! all changes of a revision together.
//!
//! A client's first watcher has all keys, and resumes after each reconnection. The checker also judges what
//! it received, see [`coordination`]. The other watchers have random ranges, filters and first revisions.

use super::ledger::{ALL, Ledger, any_range, is_in_range, kv_of, revision_of, shown};
use super::revisions_of;
use super::{Caller, Output, ensure, root, situations};
use super::{Etcd, coordination};
use crate::cluster::Cluster;
use std::collections::BTreeMap;
use synod_etcd::proto::etcdserverpb::watch_create_request::FilterType;
use synod_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use synod_etcd::proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use synod_etcd::proto::mvccpb::Event;
use synod_etcd::proto::mvccpb::event::EventType;
use synod_protocols::Rng;

/// Id of the watcher of all keys.
const FIRST: i64 = 1;
/// Maximum number of watchers of a stream.
const WATCHES_MAX: usize = 4;

#[derive(Debug)]
pub(super) struct Watcher {
    /// Next revision for the watcher of all keys, on any stream.
    resumes_at: i64,
    /// Revision of the last change that it has received. A compaction advances only `resumes_at`.
    received: i64,
    watches: BTreeMap<i64, Watch>,
    last_id: i64,
    /// Changes of the fragments so far.
    fragments: Vec<Event>,
}

#[derive(Debug)]
struct Watch {
    request: WatchCreateRequest,
    /// Next revision to receive. `None` until the watcher is created.
    next: Option<i64>,
    /// The member's revision at the creation. Earlier changes come from its history.
    created: i64,
}

impl Default for Watcher {
    fn default() -> Watcher {
        Watcher {
            resumes_at: 2,
            received: 1,
            watches: BTreeMap::new(),
            last_id: FIRST,
            fragments: Vec::new(),
        }
    }
}

impl Etcd {
    pub(super) fn act_as_watcher(&mut self, cluster: &mut Cluster<'_>, client: u16, rng: &mut Rng) {
        let caller = Caller::Watcher(client);
        if !self.is_busy(caller) {
            let Some(index) = cluster.any_member(0, rng) else { return };
            let watcher = &mut self.watchers[usize::from(client)];
            *watcher =
                Watcher { resumes_at: watcher.resumes_at, received: watcher.received, ..Watcher::default() };
            self.open_watch(cluster, (index, caller), root());
        } else if let Some(index) = self.idle_at(cluster, caller) {
            let revision = revisions_of(cluster, index).0;
            let checked = self.watchers[usize::from(client)].has_all(self.ledger(), revision);
            cluster
                .require("watches", checked.map_err(|why| format!("an idle stream at n{} {why}", index + 1)));
        }
        let Watcher { watches, resumes_at, last_id, .. } = &self.watchers[usize::from(client)];
        let count = watches.len();
        let other = watches.keys().copied().find(|id| *id != FIRST);
        let request = match (rng.below(32), other) {
            _ if !watches.contains_key(&FIRST) => {
                let all = WatchCreateRequest { key: ALL, range_end: ALL, ..WatchCreateRequest::default() };
                RequestUnion::CreateRequest(WatchCreateRequest {
                    watch_id: FIRST,
                    start_revision: *resumes_at,
                    ..all
                })
            }
            (0..2, _) => return self.leave(cluster, caller, 0),
            (2, _) => {
                return self.stall_watch(
                    cluster,
                    caller,
                    cluster.run.now + rng.below(4 * cluster.run.script.election.0),
                );
            }
            (3..8, _) => RequestUnion::ProgressRequest(WatchProgressRequest {}),
            (8..12, Some(watch_id)) => RequestUnion::CancelRequest(WatchCancelRequest { watch_id }),
            (12..18, _) if count < WATCHES_MAX => {
                RequestUnion::CreateRequest(any_watch(self.ledger(), last_id + 1, rng))
            }
            _ => return,
        };
        if let RequestUnion::CreateRequest(request) = &request {
            let watcher = &mut self.watchers[usize::from(client)];
            watcher.last_id = watcher.last_id.max(request.watch_id);
            watcher
                .watches
                .insert(request.watch_id, Watch { request: request.clone(), next: None, created: 0 });
        }
        self.send_watch(cluster, caller, WatchRequest { request_union: Some(request) });
    }

    /// Gives the first watcher another turn after the load, unless some watcher has every acknowledged write.
    /// The checker cannot decide a history without that.
    pub(super) fn finish_watching(&mut self, cluster: &mut Cluster<'_>) -> Option<String> {
        let missing = self.watchers.iter().map(|watcher| watcher.received + 1).max();
        let missing = missing.filter(|next| *next <= self.acknowledged)?;
        let rng = &mut Rng::new(self.rng.next());
        self.act_as_watcher(cluster, 0, rng);
        Some(format!("no watcher has received revision {missing}"))
    }

    pub(super) fn on_watcher_output(
        &mut self,
        cluster: &mut Cluster<'_>,
        index: u8,
        client: u16,
        output: Output,
    ) {
        let Output::Watched(mut response) = output else { return };
        let watcher = &mut self.watchers[usize::from(client)];
        watcher.fragments.append(&mut response.events);
        if response.fragment {
            return cluster.run.reach(situations::WATCH_FRAGMENTED);
        }
        response.events = std::mem::take(&mut watcher.fragments);
        let watch = watcher.watches.get(&response.watch_id);
        if watch
            .zip(response.events.first())
            .is_some_and(|(watch, first)| revision_of(first) <= watch.created)
        {
            cluster.run.reach(situations::WATCHER_READ_HISTORY);
        }
        let is_compacted = response.compact_revision > 0;
        if response.watch_id == FIRST && (is_compacted || !response.events.is_empty()) {
            let events = (!is_compacted).then_some(&response.events[..]);
            let at = (client.into(), index);
            coordination::record_watch(
                &mut self.coordination,
                cluster.run.now,
                at,
                watcher.resumes_at,
                events,
            );
            // After a compaction, the client would read all keys, and continue from there.
            let next = response.events.last().map_or(response.compact_revision, |last| revision_of(last) + 1);
            cluster.run.counts.watched += if is_compacted { 0 } else { next.abs_diff(watcher.resumes_at) };
            watcher.resumes_at = next;
            watcher.received = if is_compacted { watcher.received } else { next - 1 };
        }
        if is_compacted {
            cluster.run.reach(situations::WATCH_COMPACTED);
        } else if response.watch_id < 0 {
            cluster.run.reach(situations::WATCH_PROGRESS);
        }
        let compacted = revisions_of(cluster, index).1;
        let ledger = self.ledger.as_ref().expect("a run with watchers has a ledger");
        let checked = self.watchers[usize::from(client)].take(ledger, &response, compacted);
        cluster.require("watches", checked.map_err(|why| format!("a stream at n{} {why}", index + 1)));
    }
}

impl Watcher {
    /// Checks a complete response from a member whose history is compacted up to `compacted`.
    fn take(&mut self, ledger: &Ledger, response: &WatchResponse, compacted: i64) -> Result<(), String> {
        let id = response.watch_id;
        let revision = response.header.unwrap_or_default().revision;
        if id < 0 && !response.canceled {
            return self.has_all(ledger, revision).map_err(|why| format!("reported progress, but {why}"));
        }
        let unknown = || format!("sent a response for no watcher: {id} {}", response.cancel_reason);
        let watch = self.watches.get_mut(&id).ok_or_else(unknown)?;
        if response.created {
            watch.created = revision;
            let start = watch.request.start_revision;
            watch.next = Some(if start == 0 { revision + 1 } else { start });
            return Ok(());
        }
        let next = watch.next.ok_or_else(unknown)?;
        if response.canceled {
            self.watches.remove(&id);
            let is_justified = response.compact_revision == 0 || next < compacted;
            return ensure(is_justified, || {
                format!("cancelled a watcher at revision {next}, which it still has")
            });
        }
        watch.next = Some(revision + 1);
        let mut expected = watch.wanted(ledger, next, revision);
        for event in &response.events {
            let kv = event.kv.as_ref();
            let wanted = expected.next();
            let is_same =
                wanted.is_some_and(|wanted| (wanted.r#type, &wanted.kv) == (event.r#type, &event.kv));
            ensure(is_same, || format!("sent {} instead of {}", shown(kv), shown(wanted.map(kv_of))))?;
            let before =
                ledger.get(&kv_of(event).key, revision_of(event) - 1).filter(|_| watch.request.prev_kv);
            let is_gone = event.prev_kv.is_none() && revision_of(event) <= compacted;
            ensure(is_gone || event.prev_kv.as_ref() == before, || {
                format!("sent {} as the key before {}", shown(event.prev_kv.as_ref()), shown(kv))
            })?;
        }
        expected.next().map_or(Ok(()), |missed| Err(format!("skipped {}", shown(missed.kv.as_ref()))))
    }

    /// Checks that all watchers have received their changes up to a revision.
    fn has_all(&self, ledger: &Ledger, revision: i64) -> Result<(), String> {
        let missed =
            self.watches.values().find_map(|watch| watch.wanted(ledger, watch.next?, revision).next());
        missed.map_or(Ok(()), |missed| Err(format!("has not sent {}", shown(missed.kv.as_ref()))))
    }
}

impl Watch {
    fn wanted<'a>(
        &self,
        ledger: &'a Ledger,
        from: i64,
        through: i64,
    ) -> impl Iterator<Item = &'a Event> + use<'a> {
        let WatchCreateRequest { key, range_end, filters, .. } = self.request.clone();
        ledger.changes(from, through).filter(move |event| {
            let filter =
                if event.r#type() == EventType::Put { FilterType::Noput } else { FilterType::Nodelete };
            is_in_range(&kv_of(event).key, &key, &range_end) && !filters.contains(&filter.into())
        })
    }
}

fn any_watch(ledger: &Ledger, watch_id: i64, rng: &mut Rng) -> WatchCreateRequest {
    let (key, range_end) = any_range(ledger, rng);
    // It begins with the next change, or in the past or the near future.
    let start = (ledger.revision() + 10 - rng.below(60) as i64).max(2);
    let filter = super::pick(rng, &[None, None, Some(FilterType::Noput), Some(FilterType::Nodelete)]);
    WatchCreateRequest {
        key,
        range_end,
        watch_id,
        start_revision: if rng.chance(1, 3) { 0 } else { start },
        filters: filter.into_iter().map(Into::into).collect(),
        prev_kv: rng.chance(1, 2),
        fragment: rng.chance(1, 2),
        ..WatchCreateRequest::default()
    }
}
