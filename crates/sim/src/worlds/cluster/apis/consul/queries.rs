//! Blocking queries, and the check that none misses a change. That has three parts:
//!
//! 1. Every change of a result raises its index, and no index decreases.
//! 2. A member reads the reference's result for the entries that it has applied.
//! 3. After a member's turn, no query is still blocked whose result has changed there.

use super::{BLOCKED_BEHIND, Cluster, INDEX_RAISED, WOKEN, WOKEN_BY_DELETION, WOKEN_BY_SNAPSHOT, read};
use std::collections::BTreeMap;
use synod_consul::{Answer, Changes, Consul, Limits, Query, WaiterId, Waiters};
use synod_protocols::Rng;
use synod_protocols::log::Index;

const PROMISE: &str = "blocking queries";

pub(super) struct Queries {
    watchers: Vec<Watcher>,
    /// The blocked watchers of each member.
    waiters: BTreeMap<u8, Waiters<usize>>,
}

/// A client that repeats one query.
struct Watcher {
    query: Query,
    /// The reference's answers, each from an entry of the log on.
    answers: Vec<(Index, Answer)>,
    /// The last response.
    seen: Answer,
    /// Its member, its place there, and the position in `answers` at which it was blocked.
    blocked: Option<(u8, WaiterId, usize)>,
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
            Query::Keys("".into()),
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
            Watcher { query, answers: vec![(Index::ZERO, seen.clone())], seen, blocked: None }
        });
        Queries { watchers: watchers.into(), waiters: BTreeMap::new() }
    }

    /// Checks and records the reference's answers after an entry.
    pub(super) fn observe(&mut self, cluster: &mut Cluster<'_, '_>, entry: Index, reference: &Consul) {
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

    /// Lets a random watcher ask a member. One that is blocked rarely reaches its timeout.
    pub(super) fn begin_one(&mut self, cluster: &mut Cluster<'_, '_>, member: u8, rng: &mut Rng) {
        let number = rng.below(self.watchers.len() as u64) as usize;
        if let Some((old, id, _)) = self.watchers[number].blocked.take_if(|_| rng.chance(1, 10)) {
            self.waiters.entry(old).or_default().remove(&id);
        }
        if self.watchers[number].blocked.is_none() {
            self.poll(cluster, member, number);
        }
    }

    pub(super) fn on_turn(&mut self, cluster: &mut Cluster<'_, '_>, member: u8) {
        let Some(replica) = cluster.replica(member) else { return };
        let changes = replica.machine_mut().models_mut().consul.take_changes();
        let applied = replica.applied();
        let situation = if changes == Changes::everything() { WOKEN_BY_SNAPSHOT } else { WOKEN };
        for number in self.waiters.entry(member).or_default().wake(changes) {
            let count = self.watchers[number].seen.items.len();
            self.poll(cluster, member, number);
            cluster.run.reach(situation);
            if self.watchers[number].seen.items.len() < count {
                cluster.run.reach(WOKEN_BY_DELETION);
            }
        }
        for watcher in &self.watchers {
            let Some((_, _, then)) = watcher.blocked.as_ref().filter(|(at, ..)| *at == member) else {
                continue;
            };
            let now = watcher.position(applied);
            if now != *then && watcher.answers[now].1.items != watcher.answers[*then].1.items {
                let why = format!("n{} has not woken {:?} after a change", member + 1, watcher.query);
                cluster.require(PROMISE, Err(why));
            }
        }
    }

    pub(super) fn on_lost(&mut self, member: u8) {
        self.waiters.remove(&member);
        for watcher in &mut self.watchers {
            watcher.blocked.take_if(|(at, ..)| *at == member);
        }
    }

    /// Checks that clients of the lost history get every result that differs after a restore with a bump.
    pub(super) fn check_successor(&self, successor: &Consul) -> Result<(), String> {
        for watcher in &self.watchers {
            let lost = watcher.latest();
            let restored = read(successor, &watcher.query);
            if restored.items != lost.items && !successor.is_news(restored.index, lost.index) {
                return Err(format!("{:?} blocks although the restore has changed it", watcher.query));
            }
        }
        Ok(())
    }

    /// Responds to a watcher, or blocks it, as [`synod_consul::blocking`] tells a host to.
    fn poll(&mut self, cluster: &mut Cluster<'_, '_>, member: u8, number: usize) {
        let watcher = &mut self.watchers[number];
        watcher.blocked = None;
        let Some(replica) = cluster.replica(member) else { return };
        let consul = replica.machine().consul();
        let position = watcher.position(replica.applied());
        let Ok(Ok(answer)) = consul.read(&watcher.query, Limits::default()) else { return };
        let query = &watcher.query;
        let expected = &watcher.answers[position].1;
        if answer != *expected {
            let why = format!("n{} answers {query:?} with {answer:?}, not {expected:?}", member + 1);
            cluster.require(PROMISE, Err(why));
        } else if consul.is_news(answer.index, watcher.seen.index) {
            watcher.seen = answer;
        } else if answer.index > watcher.seen.index {
            cluster.require(PROMISE, Err(format!("{query:?} blocks although its index has grown")));
        } else {
            let id = self.waiters.entry(member).or_default().insert(query, number);
            watcher.blocked = Some((member, id, position));
            if answer.index < watcher.seen.index {
                cluster.run.reach(BLOCKED_BEHIND);
            }
        }
    }
}
