//! Lines of jobs that wait for the same key.
//!
//! The leader examines every waiting job after each event. With a hot key, that would make each commit slower
//! the more clients want it. But while the first job of a line cannot have the key, neither can the others.
//! So they are *parked*: nothing visits them until it is their turn, or their deadline.

use super::{Job, Queue};
use crate::Route;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use synod_protocols::log::Ticket;
use synod_protocols::{NodeId, Time};

/// A key that a job waits for. Whatever keeps one job from it also blocks later ones with the same need.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::transactions) struct Need {
    participant: NodeId,
    key: String,
    writes: bool,
    is_two_phase: bool,
}

#[derive(Debug, Default)]
pub(super) struct Lines {
    lines: BTreeMap<Need, Line>,
    pub(super) parked: BTreeMap<Ticket, Job>,
    deadlines: BTreeSet<(Time, Ticket)>,
}

#[derive(Debug)]
struct Line {
    /// The oldest job, which stays in [`Queue::waiting`].
    first: Ticket,
    /// The others, including those that have expired.
    rest: BTreeSet<Ticket>,
}

impl Need {
    /// Returns `None` for a snapshot, because it also depends on its version.
    pub(super) fn of(job: &Job, participant: NodeId, key: &str) -> Option<Need> {
        let writes = job.writes(participant, key).filter(|_| job.work.route != Route::Snapshot)?;
        Some(Need {
            participant,
            key: key.to_owned(),
            writes,
            is_two_phase: job.work.route == Route::TwoPhase,
        })
    }
}

impl Queue {
    /// Records what a job has to wait for now, if anything, and what it has waited for `before`.
    pub(in crate::transactions) fn line_up(&mut self, id: Ticket, before: Option<Need>, need: Option<Need>) {
        if let Some(need) = need {
            let changed = before.as_ref().filter(|before| **before != need);
            let followers = changed.map(|before| self.lines.take_followers(id, before, &need));
            self.join(id, need, followers.unwrap_or_default());
        }
        if let Some(before) = before {
            self.maybe_advance(before);
        }
    }

    /// True if jobs are parked behind the first one with this need.
    pub(in crate::transactions) fn is_contended(&self, need: &Need) -> bool {
        self.lines.lines.get(need).is_some_and(|line| !line.rest.is_empty())
    }

    /// Returns parked jobs to the waiting ones if they have expired, or if the first of their line has gone.
    pub(in crate::transactions) fn unpark_due(&mut self, now: Time) {
        while let Some(&(_, id)) = self.lines.deadlines.first().filter(|(deadline, _)| *deadline <= now) {
            self.waiting.extend(self.lines.unpark(id).map(|job| (id, job)));
        }
        let abandoned = self.lines.lines.iter().filter(|(need, line)| !self.waits_for(line.first, need));
        for need in Vec::from_iter(abandoned.map(|(need, _)| need.clone())) {
            self.maybe_advance(need);
        }
    }

    fn join(&mut self, id: Ticket, need: Need, mut followers: BTreeSet<Ticket>) {
        let line = self.lines.lines.entry(need.clone()).or_insert(Line { first: id, rest: BTreeSet::new() });
        line.rest.append(&mut followers);
        if id <= line.first {
            // A younger first job is parked when it is examined again.
            line.first = id;
            self.waiting.get_mut(&id).expect("the job waits").need = Some(need);
            return;
        }

        let job = self.waiting.remove(&id).expect("the job waits");
        line.rest.insert(id);
        self.lines.deadlines.insert((job.deadline(), id));
        self.lines.parked.insert(id, job);
    }

    /// Gives the next job its turn, unless the first one is still in its line.
    fn maybe_advance(&mut self, need: Need) {
        if self.lines.lines.get(&need).is_none_or(|line| self.waits_for(line.first, &need)) {
            return;
        }
        let mut rest = self.lines.lines.remove(&need).expect("it was just found").rest;
        while let Some(first) = rest.pop_first() {
            if let Some(mut job) = self.lines.unpark(first) {
                job.need = Some(need.clone());
                self.waiting.insert(first, job);
                self.lines.lines.insert(need, Line { first, rest });
                return;
            }
        }
    }

    fn waits_for(&self, id: Ticket, need: &Need) -> bool {
        self.waiting.get(&id).is_some_and(|job| job.need.as_ref() == Some(need))
    }
}

impl Lines {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Empties the line behind a job if all of it shares the job's new need. With two hot keys, the jobs
    /// would otherwise be examined one by one whenever the other key is in use.
    fn take_followers(&mut self, id: Ticket, before: &Need, need: &Need) -> BTreeSet<Ticket> {
        let shares = |other: &Ticket| {
            self.parked
                .get(other)
                .is_none_or(|job| job.writes(need.participant, &need.key) == Some(need.writes))
        };
        let line = self.lines.get_mut(before).filter(|line| line.first == id && line.rest.iter().all(shares));
        line.map(|line| mem::take(&mut line.rest)).unwrap_or_default()
    }

    fn unpark(&mut self, id: Ticket) -> Option<Job> {
        let mut job = self.parked.remove(&id)?;
        self.deadlines.remove(&(job.deadline(), id));
        job.awaited = None;
        Some(job)
    }
}

impl Job {
    /// Returns true if the job writes a key, false if it only reads it, and `None` if it does not use it.
    fn writes(&self, participant: NodeId, key: &str) -> Option<bool> {
        let (_, ops) = self.work.keys.iter().find(|(id, _)| *id == participant)?;
        let uses =
            ops.iter().filter(|op| if op.is_prefix() { key.starts_with(op.key()) } else { key == op.key() });
        uses.map(|op| op.writes()).max()
    }
}

#[cfg(test)]
mod tests {
    use super::super::RESERVATION;
    use super::super::tests::job;
    use super::*;
    use synod_protocols::commit::KeyOp;

    const BANK: NodeId = NodeId(1);

    /// Returns a queue whose jobs write these keys, and wait for the first one.
    fn queue(jobs: &[&[&str]]) -> Queue {
        let mut queue = Queue::default();
        for (id, keys) in (1..).zip(jobs) {
            let mut job = job(Route::TwoPhase, "");
            let ops = keys.iter().map(|key| KeyOp::Put { key: (*key).to_owned(), value: None, ttl: None });
            job.work.keys.push((BANK, ops.collect()));
            queue.waiting.insert(Ticket(id), job);
            block(&mut queue, id, keys[0]);
        }
        queue
    }

    fn block(queue: &mut Queue, id: u64, key: &str) {
        let job = queue.waiting.get_mut(&Ticket(id)).expect("it is not parked");
        let before = job.need.take();
        let need = Need::of(job, BANK, key);
        queue.line_up(Ticket(id), before, need);
    }

    fn start(queue: &mut Queue, id: u64) {
        let job = queue.waiting.remove(&Ticket(id)).expect("it is not parked");
        queue.line_up(Ticket(id), job.need, None);
    }

    fn examined(queue: &Queue) -> Vec<u64> {
        queue.waiting.keys().map(|id| id.0).collect()
    }

    #[test]
    fn only_the_oldest_job_is_examined_while_all_wait_for_the_same_keys() {
        let mut queue = queue(&[&["a", "b"][..]; 100]);
        for id in 1..=100 {
            for key in ["a", "b"] {
                block(&mut queue, id, key);
                assert_eq!(examined(&queue), [id]);
            }
            start(&mut queue, id);
        }
        assert!(queue.waiting_count() == 0 && queue.lines.lines.is_empty());
    }

    #[test]
    fn a_job_that_waits_for_another_key_does_not_hold_up_its_line() {
        let mut queue = queue(&[&["hot", "in doubt"], &["hot"], &["hot"]]);
        block(&mut queue, 1, "in doubt");
        assert_eq!(examined(&queue), [1, 2]);
    }

    #[test]
    fn parked_jobs_are_examined_at_their_deadline() {
        let mut queue = queue(&[&["hot"][..]; 3]);
        queue.unpark_due(Time::ZERO);
        assert_eq!(examined(&queue), [1]);
        queue.unpark_due(Time::ZERO + RESERVATION);
        assert_eq!(examined(&queue), [1, 2, 3]);
    }
}
