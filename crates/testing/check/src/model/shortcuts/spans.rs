//! Constraints that a store's answers put on the writes in its gaps, key by key.
//!
//! A gap is a revision that no successful write returned; see [`super::revisions`]. A read returns the
//! revisions that created and last changed its key, and the number of puts between them. So the answers
//! divide the gaps into *spans* for each key. In some, the key got an exact number of puts and no delete. In
//! the others, only its contents at the ends are known.
//!
//! Each span holds in every order of the history. If the history has no order, the spans may be arbitrary.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::Value;

use crate::model::{EtcdAnswer, EtcdOp, Knowledge, Seen};

/// Consecutive gaps with one rule for a key.
pub(super) struct Span<'a> {
    /// Indices of the gaps; not empty.
    pub(super) gaps: Range<usize>,
    /// Exact number of puts in these gaps, if it is known. Then the key exists after each of them. Otherwise
    /// no answered operation changes the key between the first gap and the last.
    pub(super) puts: Option<i64>,
    /// Contents of the key before the first gap.
    pub(super) begins: Knowledge<'a>,
    /// Contents of the key after the last gap.
    pub(super) ends: Knowledge<'a>,
}

/// Contents of a key at a revision, as far as an answer shows them.
#[derive(Clone, Copy)]
struct Fact<'a> {
    revision: i64,
    has: Knowledge<'a>,
    /// Revision of the last put.
    modified: Option<i64>,
    /// Revision that created the key, and its version. Only known together with `modified`.
    created: Option<(i64, i64)>,
}

impl<'a> Fact<'a> {
    fn new(revision: i64, has: Knowledge<'a>) -> Fact<'a> {
        Fact { revision, has, modified: None, created: None }
    }

    fn seen(revision: i64, seen: &'a Seen) -> Fact<'a> {
        let modified = seen.modified.filter(|_| !seen.value.is_null());
        let created = modified.and(seen.create.zip(seen.version));
        Fact { revision, has: Knowledge::of(&seen.value), modified, created }
    }

    /// Higher for a fact that says more.
    fn strength(&self) -> (bool, bool, u8) {
        let has = match self.has {
            Knowledge::Anything => 0,
            Knowledge::Something => 1,
            Knowledge::Nothing | Knowledge::Value(_) => 2,
        };
        (self.created.is_some(), self.modified.is_some(), has)
    }
}

/// All that the answers show of one key.
#[derive(Default)]
pub(super) struct Timeline<'a> {
    /// In order, at most one for each revision.
    facts: Vec<Fact<'a>>,
    /// Answered puts with their revisions, in order.
    pub(super) puts: Vec<(i64, &'a Value)>,
}

/// Collects the timelines of some keys.
pub(super) struct Timelines<'a>(pub(super) BTreeMap<&'a str, Timeline<'a>>);

impl<'a> Timelines<'a> {
    /// Adds what an answer at `revision` shows. `before` is one less if the operation created the revision,
    /// and otherwise equal. Expects the answers in order.
    pub(super) fn add(&mut self, op: &'a EtcdOp, answer: &'a EtcdAnswer, before: i64, revision: i64) {
        match (op, answer.done) {
            (EtcdOp::Get(_) | EtcdOp::Range(..), _) => self.read(op, answer, revision),
            (EtcdOp::Cas(key, expect, _), Some(false)) if expect.is_null() => {
                self.note(key, Fact::new(revision, Knowledge::Something));
            }
            (EtcdOp::Cas(key, expect, _), Some(true)) => {
                self.note(key, Fact::new(before, Knowledge::of(expect)));
                self.write(op, before, revision);
            }
            (EtcdOp::Delete(key), Some(true)) => {
                self.note(key, Fact::new(before, Knowledge::Something));
                self.write(op, before, revision);
            }
            (EtcdOp::Put(..) | EtcdOp::Delete(_), _) => self.write(op, before, revision),
            (EtcdOp::Txn(txn), Some(held)) => {
                txn.implies(held).for_each(|(key, has)| self.note(key, Fact::new(before, has)));
                // A read after a write of the transaction may show the old or the new revision of a key.
                let results = txn.branch(held).iter().zip(answer.results.iter().flatten());
                let reads = |(op, _): &(&EtcdOp, _)| matches!(op, EtcdOp::Get(_) | EtcdOp::Range(..));
                results.take_while(reads).for_each(|(op, result)| self.read(op, result, before));
                txn.branch(held).iter().for_each(|op| self.write(op, before, revision));
            }
            (EtcdOp::Cas(..) | EtcdOp::Txn(_), _) => {}
        }
    }

    fn read(&mut self, op: &'a EtcdOp, answer: &'a EtcdAnswer, revision: i64) {
        match op {
            EtcdOp::Get(key) => {
                answer.seen.iter().for_each(|seen| self.note(key, Fact::seen(revision, seen)))
            }
            EtcdOp::Range(from, to) if from < to => {
                let mut listed = answer.seen.iter().peekable();
                for (key, timeline) in self.0.range_mut(from.as_str()..to.as_str()) {
                    while listed.next_if(|seen| seen.key.as_deref() < Some(*key)).is_some() {}
                    match listed.next_if(|seen| seen.key.as_deref() == Some(*key)) {
                        Some(seen) => timeline.note(Fact::seen(revision, seen)),
                        // Facts about keys that stay absent could be far more than the history's lines.
                        None if timeline.facts.last().is_some_and(|last| last.has == Knowledge::Nothing) => {}
                        None => timeline.note(Fact::new(revision, Knowledge::Nothing)),
                    }
                }
            }
            _ => {}
        }
    }

    fn write(&mut self, op: &'a EtcdOp, before: i64, revision: i64) {
        let (key, value) = match op {
            EtcdOp::Put(key, value) | EtcdOp::Cas(key, _, value) => (key, Some(value)),
            EtcdOp::Delete(key) => (key, None),
            _ => return,
        };
        let Some(timeline) = self.0.get_mut(key.as_str()) else { return };
        timeline.note(Fact::new(before, Knowledge::Anything));
        let has = value.map_or(Knowledge::Nothing, Knowledge::Value);
        timeline.note(Fact { modified: value.and(Some(revision)), ..Fact::new(revision, has) });
        timeline.puts.extend(value.map(|value| (revision, value)));
    }

    fn note(&mut self, key: &str, fact: Fact<'a>) {
        if let Some(timeline) = self.0.get_mut(key) {
            timeline.note(fact);
        }
    }
}

impl<'a> Timeline<'a> {
    fn note(&mut self, fact: Fact<'a>) {
        match self.facts.last_mut().filter(|last| last.revision == fact.revision) {
            Some(last) if last.strength() < fact.strength() => *last = fact,
            Some(_) => {}
            None => self.facts.push(fact),
        }
    }

    /// Revisions at which an answer shows the key completely, in order.
    pub(super) fn shown(&self) -> Vec<i64> {
        let complete =
            self.facts.iter().filter(|fact| fact.created.is_some() || fact.has == Knowledge::Nothing);
        complete.map(|fact| fact.revision).collect()
    }

    /// Divides the gaps, given by their revisions, into spans. The store was empty at the revision `first`.
    pub(super) fn spans(&self, first: i64, gaps: &[i64]) -> Vec<Span<'a>> {
        // A fact with a version counts all puts since the creation, so it replaces weaker facts in between.
        let mut since = i64::MAX;
        let needed = |fact: &&Fact<'a>| {
            since = fact.created.map_or(since, |(create, _)| create);
            fact.created.is_some() || fact.revision < since
        };
        let facts: Vec<&Fact<'a>> = self.facts.iter().rev().filter(needed).collect();
        let mut cut =
            Cutter { timeline: self, gaps, spans: Vec::new(), revision: first, has: Knowledge::Nothing };
        let mut version = 0;
        for fact in facts.into_iter().rev() {
            let Some(modified) = fact.modified else {
                cut.up_to(fact.revision, None, fact.has);
                continue;
            };
            let mut earlier_puts = None;
            if let Some((create, latest)) = fact.created {
                if create > cut.revision {
                    cut.up_to(create - 1, None, Knowledge::Nothing);
                    cut.up_to(
                        create,
                        Some(1),
                        if create == modified { fact.has } else { Knowledge::Something },
                    );
                    version = 1;
                }
                earlier_puts = Some(latest.saturating_sub(version).saturating_sub(1));
                version = latest;
            }
            let had = if earlier_puts.is_some() { Knowledge::Something } else { Knowledge::Anything };
            cut.up_to(modified.saturating_sub(1), earlier_puts, had);
            cut.up_to(modified, Some(1), fact.has);
            cut.up_to(fact.revision, Some(0), fact.has);
        }
        cut.up_to(i64::MAX, None, Knowledge::Anything);
        cut.spans
    }
}

/// Builds the spans of a key in order.
struct Cutter<'t, 'a> {
    timeline: &'t Timeline<'a>,
    gaps: &'t [i64],
    spans: Vec<Span<'a>>,
    /// Revision at which the next span begins, and the key's contents at it.
    revision: i64,
    has: Knowledge<'a>,
}

impl<'a> Cutter<'_, 'a> {
    /// Adds a span that ends with the revision `last`, if it has gaps. `puts` includes answered ones.
    fn up_to(&mut self, last: i64, puts: Option<i64>, ends: Knowledge<'a>) {
        if last <= self.revision {
            return;
        }
        let start = self.spans.last().map_or(0, |span| span.gaps.end);
        let gaps = start..self.gaps.partition_point(|gap| *gap <= last);
        if !gaps.is_empty() {
            let answered = |revision: i64| self.timeline.puts.partition_point(|(at, _)| *at <= revision);
            let puts =
                puts.map(|puts| puts.saturating_sub((answered(last) - answered(self.revision)) as i64));
            self.spans.push(Span { gaps, puts, begins: self.has, ends });
        }
        (self.revision, self.has) = (last, ends);
    }
}
