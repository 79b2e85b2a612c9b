//! Clients that follow the holders of locks and their values, as the voters of an election do.
//!
//! A response must show a state that its lock has had since the request was sent. A request must not keep
//! waiting at a member that has applied a change.

use super::http::{Answer, Request};
use super::{Cluster, MS, rng_of};
use crate::cluster::Output;
use crate::report::situations::situations;
use crate::script::{Api, Script};
use bytes::Bytes;
use std::collections::BTreeMap;
use synod_api::locks::{self as api, LockState};
use synod_locks::Locks;
use synod_protocols::Rng;
use synod_protocols::log::Index;
use synod_replica::model::locks;
use synod_service::member::TaskId;

situations! {
    /// Situations of the readers of locks.
    ALL {
        WOKEN = "reader of a lock woken by a new holder",
    }
}

const PROMISE: &str = "lock values";

pub(super) struct Readers {
    /// The readers, by the tags of their alarms.
    readers: BTreeMap<u32, Reader>,
}

struct Reader {
    rng: Rng,
    lock: &'static str,
    /// Every view of the lock, with the entry from which it holds.
    history: Vec<(Index, View)>,
    /// Version and view of the last response.
    seen: Option<(String, View)>,
    open: Option<OpenRead>,
}

struct OpenRead {
    call: TaskId,
    /// Last entry that was committed when the request was sent.
    fresh: Index,
    has_waited: bool,
}

/// A lock's state, and the id and the value of each holder.
#[derive(Clone, Debug, PartialEq)]
struct View {
    state: LockState,
    holders: Vec<(String, Option<Bytes>)>,
}

impl Readers {
    /// Creates a reader for each lock. Their alarms have the tags from `first_tag` on.
    pub(super) fn new(script: &Script, locks: &[&'static str], first_tag: u32) -> Readers {
        let reader = |tag: u32, lock| Reader {
            rng: rng_of(script, Api::Locks, tag.into()),
            lock,
            history: vec![(Index::ZERO, View::FREE)],
            seen: None,
            open: None,
        };
        Readers { readers: (first_tag..).zip(locks).map(|(tag, lock)| (tag, reader(tag, *lock))).collect() }
    }

    pub(super) fn begin(&self, cluster: &mut Cluster<'_>) {
        self.readers.keys().for_each(|tag| cluster.set_alarm(MS, *tag));
    }

    pub(super) fn on_alarm(&mut self, cluster: &mut Cluster<'_>, tag: u32) {
        let reader = self.readers.get_mut(&tag).expect("the alarm is a reader's");
        cluster.set_alarm(reader.rng.between(10, 100) * MS, tag);
        if reader.open.is_some() {
            return;
        }
        let Some(member) = cluster.any_member(0, &mut reader.rng) else { return };

        let since = reader.seen.as_ref().map(|(version, _)| format!("?since={version}&wait=1m"));
        let request = Request::new("GET", format!("/v1/locks/{}{}", reader.lock, since.unwrap_or_default()));
        let fresh = Index(cluster.committed());
        reader.open = Some(OpenRead { call: request.send(cluster, member), fresh, has_waited: false });
    }

    /// Records the state of the reference after the entry `index`.
    pub(super) fn observe(&mut self, index: Index, reference: &Locks) {
        for reader in self.readers.values_mut() {
            let view = View::of_model(reference, reader.lock);
            if *reader.view_at(index) != view {
                reader.history.push((index, view));
            }
        }
    }

    /// Finds lost wake-ups at a member that has just run.
    pub(super) fn check_waiting(&mut self, cluster: &mut Cluster<'_>, member: u8) {
        let Some(applied) = cluster.node(member).replica().map(|replica| replica.applied()) else { return };
        for reader in self.readers.values_mut() {
            let is_idle = |open: &&mut OpenRead| cluster.idle_at(open.call) == Some(member);
            let Some(open) = reader.open.as_mut().filter(is_idle) else { continue };
            open.has_waited = true;
            if reader.seen.as_ref().is_some_and(|(_, seen)| seen != reader.view_at(applied)) {
                cluster.violation(
                    PROMISE,
                    format!("n{} has not woken the reader of {}", member + 1, reader.lock),
                );
            }
        }
    }

    pub(super) fn on_output(&mut self, cluster: &mut Cluster<'_>, call: TaskId, output: Output) {
        let take = |reader: &mut Reader| reader.open.take_if(|open| open.call == call);
        let Some((open, reader)) = self.readers.values_mut().find_map(|reader| Some((take(reader)?, reader)))
        else {
            return;
        };
        let answer = Answer::receive(cluster, call, output);
        let Some(lock) = answer.body::<api::Lock>() else { return };

        let view = View::of_response(lock);
        if !reader.history[reader.position(open.fresh)..].iter().any(|(_, real)| *real == view) {
            cluster.violation(PROMISE, format!("a read of {} is stale or wrong: {view:?}", reader.lock));
        }
        let is_new = reader.seen.as_ref().is_some_and(|(_, seen)| *seen != view);
        if open.has_waited && is_new && !view.holders.is_empty() {
            cluster.run.reach(WOKEN);
        }
        reader.seen = Some((lock.version.clone(), view));
    }
}

impl Reader {
    fn position(&self, index: Index) -> usize {
        self.history.partition_point(|(from, _)| *from <= index) - 1
    }

    fn view_at(&self, index: Index) -> &View {
        &self.history[self.position(index)].1
    }
}

impl View {
    const FREE: View = View { state: LockState::Free, holders: Vec::new() };

    fn of_model(model: &Locks, name: &str) -> View {
        let Some(lock) = locks::get(model.table(), name.as_bytes()).expect("memory does not fail") else {
            return View::FREE;
        };
        let value = |id| model.claim(id).expect("memory does not fail").expect("a holder has a claim").value;
        View {
            state: if lock.failed.is_empty() { LockState::Held } else { LockState::LockDelay },
            holders: lock.holders.iter().map(|id| (id.0.to_string(), value(*id))).collect(),
        }
    }

    fn of_response(lock: &api::Lock) -> View {
        let holder = |claim: &api::Claim| (claim.id.clone(), claim.value.clone().map(|value| value.0));
        View { state: lock.state, holders: lock.holders.iter().map(holder).collect() }
    }
}
