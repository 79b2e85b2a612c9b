//! Blocking queries, and the check that none misses a change. That has three parts:
//!
//! 1. Every change of a result raises its index, and no index decreases.
//! 2. A member reads the reference's result for a state that it has had during the query. Unless the query
//!    allows stale results, that includes all entries that were committed when it began. A list in
//!    parts may begin with the index of an earlier state, but never with that of a later one.
//! 3. After a member's turn, no query is still blocked whose result has changed there.

use super::request;
use super::{
    BLOCKED_BEHIND, Cluster, INDEX_RAISED, LIST_STREAMED, WOKEN, WOKEN_BY_DELETION, WOKEN_BY_SNAPSHOT, read,
};
use crate::cluster::{Output, root};
use std::time::Duration;
use synod_consul::api::{Blocking, Operation, Read};
use synod_consul::{Answer, Consul, Item, Query};
use synod_protocols::Rng;
use synod_protocols::log::Index;
use synod_service::member::{Response, TaskId, consul};

const PROMISE: &str = "blocking queries";

pub(super) struct Queries {
    watchers: Vec<Watcher>,
}

/// A client that repeats one query.
struct Watcher {
    query: Query,
    /// The reference's answers, each from an entry of the log on.
    answers: Vec<(Index, Answer)>,
    /// The last response.
    seen: Answer,
    open: Option<OpenQuery>,
}

struct OpenQuery {
    call: TaskId,
    member: u8,
    /// The entries that its result must include.
    fresh: Index,
    /// Virtual time at which it was first seen to be blocked.
    blocked_at: Option<u64>,
    /// The first index and the records so far, if the result comes in parts.
    parts: Option<Answer>,
}

impl Watcher {
    fn position(&self, applied: Index) -> usize {
        self.answers.partition_point(|(from, _)| *from <= applied) - 1
    }

    fn latest(&self) -> &Answer {
        &self.answers[self.answers.len() - 1].1
    }
}

impl Queries {
    pub(super) fn new(reference: &Consul) -> Queries {
        let queries = [
            Query::Key("a".into()),
            Query::Key("lock".into()),
            Query::Tree("a".into()),
            Query::Tree("a/b/".into()),
            Query::Keys { prefix: "".into(), separator: String::new() },
            Query::Keys { prefix: "".into(), separator: "/".into() },
            // Equal queries share their reads.
            Query::Tree("a".into()),
            Query::Tree("a".into()),
            Query::Checks,
            Query::Sessions,
            Query::NodeSessions("n1".into()),
            Query::Nodes,
            Query::NodeServices("app".into()),
            Query::NodeChecks("app".into()),
            Query::Services,
            Query::Service("web".into()),
            Query::Health("web".into()),
            Query::Checks,
        ];
        let watchers = queries.map(|query| {
            let seen = read(reference, &query);
            Watcher { query, answers: vec![(Index::ZERO, seen.clone())], seen, open: None }
        });
        Queries { watchers: watchers.into() }
    }

    /// Checks and records the reference's answers after an entry.
    pub(super) fn observe(&mut self, cluster: &mut Cluster<'_>, entry: Index, reference: &Consul) {
        for watcher in &mut self.watchers {
            let query = &watcher.query;
            let old = watcher.latest();
            let new = read(reference, &watcher.query);
            if new == *old {
                continue;
            }
            if new.index <= old.index {
                let why = format!("{query:?} has changed from {:?} to {:?}", old.index, new.index);
                cluster.require(PROMISE, Err(why));
            } else if new.items == old.items {
                cluster.run.reach(INDEX_RAISED);
            }
            watcher.answers.push((entry, new));
        }
    }

    /// Lets a random watcher ask a member. One that is blocked rarely gives up.
    pub(super) fn begin_one(&mut self, cluster: &mut Cluster<'_>, member: u8, rng: &mut Rng) {
        let number = rng.below(self.watchers.len() as u64) as usize;
        let watcher = &mut self.watchers[number];
        if let Some(open) = watcher.open.take_if(|_| rng.chance(1, 10)) {
            cluster.cancel(open.call, 0);
        }
        if watcher.open.is_some() {
            return;
        }

        let is_stale = rng.chance(1, 2);
        let wait = if rng.chance(1, 8) { Duration::from_millis(100) } else { Duration::from_secs(600) };
        let read = Read {
            query: watcher.query.clone(),
            is_stale,
            blocking: (is_stale || rng.chance(1, 3)).then_some(Blocking { seen: watcher.seen.index, wait }),
        };
        let applied = cluster.node(member).trusted().map_or(Index::ZERO, |replica| replica.applied());
        let call = cluster.call(member, root(), request(Operation::Read(read)));
        let fresh = if is_stale { applied } else { Index(cluster.committed()) };
        watcher.open = Some(OpenQuery { call, member, fresh, blocked_at: None, parts: None });
    }

    pub(super) fn check_blocked(&mut self, cluster: &mut Cluster<'_>, member: u8) {
        let Some(applied) = cluster.node(member).replica().map(|replica| replica.applied()) else { return };
        for watcher in &mut self.watchers {
            let Some(open) =
                watcher.open.as_mut().filter(|it| it.member == member && cluster.idle_at(it.call).is_some())
            else {
                continue;
            };
            let is_new = open.blocked_at.is_none();
            open.blocked_at.get_or_insert(cluster.run.now);
            let current = &watcher.answers[watcher.position(applied)].1;
            if current.index > watcher.seen.index && current.items != watcher.seen.items {
                cluster.violation(
                    PROMISE,
                    format!("n{} has not woken {:?} after a change", member + 1, watcher.query),
                );
            } else if is_new && current.index < watcher.seen.index {
                cluster.run.reach(BLOCKED_BEHIND);
            }
        }
    }

    pub(super) fn on_output(&mut self, cluster: &mut Cluster<'_>, member: u8, call: TaskId, output: Output) {
        if let Output::Part(Response::Consul(consul::Response::Read(part, freshness, _))) = &output {
            let open = self.watchers.iter_mut().filter_map(|it| it.open.as_mut()).find(|it| it.call == call);
            let items = part.result.iter().flatten().cloned();
            let first = Answer { index: freshness.index, items: Vec::new() };
            return open.map_or((), |open| open.parts.get_or_insert(first).items.extend(items));
        }
        let Some((open, watcher)) =
            self.watchers.iter_mut().find_map(|it| Some((it.open.take_if(|open| open.call == call)?, it)))
        else {
            return;
        };
        let Output::End(Ok(response)) = output else { return };
        let Response::Consul(consul::Response::Read(shared, freshness, _)) = response else { return };
        let Ok(items) = shared.result.clone() else { return };
        let is_streamed = open.parts.is_some();
        let first = open.parts.unwrap_or(Answer { index: freshness.index, items: Vec::new() });
        let answer = Answer { index: freshness.index, items: [first.items, items].concat() };
        let applied = cluster.node(member).replica().expect("it has responded").applied();
        let during =
            &watcher.answers[watcher.position(open.fresh)..=watcher.position(applied.max(open.fresh))];
        let expected = &during[during.len() - 1].1;
        if first.index > answer.index || during.iter().all(|(_, expected)| answer != *expected) {
            cluster.violation(
                PROMISE,
                format!("n{} answers {:?} with {answer:?}, not {expected:?}", member + 1, watcher.query),
            );
        }

        if open.blocked_at.is_some() {
            cluster.run.reach(if cluster.node(member).installed_at > open.blocked_at {
                WOKEN_BY_SNAPSHOT
            } else {
                WOKEN
            });
            if answer.items.len() < watcher.seen.items.len() {
                cluster.run.reach(WOKEN_BY_DELETION);
            }
        }
        if is_streamed {
            cluster.run.reach(LIST_STREAMED);
        }
        watcher.seen = Answer { index: first.index, ..answer };
    }

    /// Checks that clients of the lost history get every result that differs after a restore with a bump.
    pub(super) fn check_successor(&self, successor: &Consul) -> Result<(), String> {
        for watcher in &self.watchers {
            let lost = watcher.latest();
            let restored = read(successor, &watcher.query);
            if restored.items != lost.items && !successor.is_news(restored.index, lost.index) {
                return Err(format!("{:?} blocks although the restore has changed it", watcher.query));
            }
            for (key, used) in lock_indexes(lost) {
                if lock_indexes(&restored).any(|(other, index)| other == key && index < used) {
                    return Err(format!("the lock index {used} of {key:?} is used again after a restore"));
                }
            }
        }
        Ok(())
    }
}

/// Returns the keys in an answer, with their lock indexes.
fn lock_indexes(answer: &Answer) -> impl Iterator<Item = (&[u8], u64)> {
    answer.items.iter().filter_map(|item| match item {
        Item::Entry(entry) => Some((&entry.key[..], entry.lock_index)),
        _ => None,
    })
}
