//! The versions of each list, and the anomalies that every isolation level forbids.

use serde_json::Value;

use super::Dependencies;
use super::lists::{List, Micro, Parsed, UNSEEN};
use crate::answer::Reason;
use crate::answer::anomaly::FRACTURED_READ;
use crate::answer::explain::{client, key_name};
use crate::history::Outcome;
use crate::transactions::Isolation;

struct ListRead<'a> {
    /// The transaction that reads.
    index: u32,
    key: u32,
    list: &'a [Value],
    /// Number of elements that other transactions appended.
    of_others: usize,
}

impl<'a> Dependencies<'a> {
    /// Returns the longest version of each list as indices of its elements. Records anomalies that every
    /// level forbids.
    pub(super) fn versions(&mut self, parsed: &Parsed<'a>, lists: &mut [List<'a>]) -> Vec<Vec<u32>> {
        let mut longest: Vec<(&[Value], u32)> = vec![(&[], 0); self.keys.len()];
        let mut reads: Vec<ListRead<'a>> = Vec::with_capacity(parsed.micros.len());
        for (index, micros) in (0..).zip(parsed.each()) {
            for (place, micro) in micros.iter().enumerate() {
                let Micro::Read(key, list) = micro else { continue };
                let all = &lists[*key as usize].all;
                let own: Vec<&Value> = micros[..place]
                    .iter()
                    .filter_map(|micro| match micro {
                        Micro::Append(other, at) if other == key => Some(all[*at as usize].element),
                        _ => None,
                    })
                    .collect();
                let ends_with_own = list.len() >= own.len()
                    && list[list.len() - own.len()..].iter().zip(&own).all(|(seen, own)| seen == *own);
                if !ends_with_own {
                    let reader = self.client(index);
                    let key = key_name(self.keys[*key as usize]);
                    let words = match own.iter().find(|own| !list.contains(own)) {
                        Some(missing) => {
                            format!("{reader} read {key} without the {missing} that it had appended earlier.")
                        }
                        None => format!("{reader} read {key}, and its own appends were not the last."),
                    };
                    self.note(&[index], "internal inconsistency", &words);
                    continue;
                }
                reads.push(ListRead { index, key: *key, list, of_others: list.len() - own.len() });
                let whole = &mut longest[*key as usize];
                if list.len() > whole.0.len() {
                    *whole = (list, index);
                }
            }
        }
        let mut versions = Vec::with_capacity(longest.len());
        for (key, (version, by)) in longest.iter().enumerate() {
            versions.push(self.version(key, version, *by, &mut lists[key]));
            self.keeps_order(key, *by, &lists[key]);
        }
        for ListRead { index, key, list, of_others } in reads {
            let appended = parsed.of(index).iter().filter_map(|micro| match micro {
                Micro::Append(other, at) if *other == key => Some(&lists[key as usize].all[*at as usize]),
                _ => None,
            });
            if let Some(own) = appended.into_iter().find(|own| (own.position as usize) < of_others) {
                let reader = self.client(index);
                let element = own.element;
                let key = key_name(self.keys[key as usize]);
                let words = format!("{reader} read {element} in {key} before it appended it itself.");
                self.note(&[index], "future read", &words);
            }
            let (whole, by) = longest[key as usize];
            if whole[..list.len()] != *list {
                let words = format!(
                    "{} and {} read {} in versions of which neither is the beginning of the other.",
                    self.client(by),
                    self.client(index),
                    key_name(self.keys[key as usize])
                );
                self.note(&[by, index], "incompatible orders", &words);
            }
            let version = &versions[key as usize];
            let Some(at) = of_others.checked_sub(1).and_then(|last| version.get(last)) else { continue };
            let known = &lists[key as usize].all[*at as usize];
            if !known.last && known.operation != index && self.intermediate.is_none() {
                let words = format!(
                    "{} read {} up to {}, but {} appended more to it in the same transaction.",
                    self.client(index),
                    key_name(self.keys[key as usize]),
                    known.element,
                    self.client(known.operation)
                );
                let both = [known.operation as usize, index as usize];
                self.intermediate = Some(Reason::named("intermediate read (G1b)", &both, &words));
            }
        }
        versions
    }

    /// Returns the indices of a version's elements and sets their positions. `by` is the transaction that
    /// read it.
    fn version(&mut self, key: usize, version: &[Value], by: u32, list: &mut List<'a>) -> Vec<u32> {
        let mut places = Vec::with_capacity(version.len());
        for (likely, element) in version.iter().enumerate() {
            let Some(at) = list.find(element, likely) else {
                let reader = self.client(by);
                let key = key_name(self.keys[key]);
                self.note(
                    &[by],
                    "garbage read",
                    &format!("{reader} read {element} in {key}, which nobody appended."),
                );
                continue;
            };
            places.push(at);
            let known = &mut list.all[at as usize];
            if std::mem::replace(&mut known.position, likely as u32) != UNSEEN {
                let reader = self.client(by);
                let key = key_name(self.keys[key]);
                let words = format!("{reader} read {element} twice in {key}, and it was appended once.");
                self.note(&[by], "duplicate element", &words);
            }
            let writer = &self.history.operations[known.operation as usize];
            if matches!(writer.outcome, Outcome::Fail { .. }) {
                let reader = self.client(by);
                let writer = self.client(known.operation);
                let key = key_name(self.keys[key]);
                let words =
                    format!("{reader} read {element} in {key}, but the append of it by {writer} had failed.");
                self.note(&[known.operation, by], "aborted read (G1a)", &words);
            }
        }
        places
    }

    /// Records a transaction if reads show its appends to a list in another order, or without an earlier one.
    fn keeps_order(&mut self, key: usize, by: u32, list: &List<'a>) {
        for pair in list.all.windows(2).filter(|pair| pair[0].operation == pair[1].operation) {
            if pair[1].position != UNSEEN && pair[0].position >= pair[1].position {
                let words = format!(
                    "{} appended {} to {} and then {}, but {} read the second without the first before it.",
                    self.client(pair[0].operation),
                    pair[0].element,
                    key_name(self.keys[key]),
                    pair[1].element,
                    self.client(by)
                );
                self.note(&[pair[0].operation, by], "reordered writes", &words);
            }
        }
    }

    /// Finds a transaction that saw one element of another transaction, and missed a second one.
    pub(super) fn fractured_read(&self, kind: Isolation) -> Option<Reason> {
        for (reader, micros) in (0..).zip(self.parsed.each()) {
            for (place, micro) in micros.iter().enumerate() {
                let Micro::Read(key, elements) = micro else { continue };
                let reads = if kind == Isolation::ReadAtomic { micros } else { &micros[place..] };
                let list = &self.lists[*key as usize];
                for at in elements.iter().zip(0..).filter_map(|(element, likely)| list.find(element, likely))
                {
                    let writer = list.all[at as usize].operation;
                    let seen = list.all[at as usize].element;
                    let Some((other, missed)) = self.missed(writer, reads).filter(|_| writer != reader)
                    else {
                        continue;
                    };
                    let words = format!(
                        "{} saw the {seen} that {} appended to {}, but read {} without its {missed}.",
                        self.client(reader),
                        self.client(writer),
                        key_name(self.keys[*key as usize]),
                        key_name(self.keys[other as usize])
                    );
                    return Some(Reason::named(FRACTURED_READ, &[writer as usize, reader as usize], &words));
                }
            }
        }
        None
    }

    /// Returns a key and an element of a transaction that one of the reads lacks.
    fn missed(&self, writer: u32, reads: &[Micro<'a>]) -> Option<(u32, &'a Value)> {
        self.parsed.of(writer).iter().find_map(|micro| {
            let Micro::Append(key, at) = micro else { return None };
            let appended = &self.lists[*key as usize].all[*at as usize];
            let lacks = |read: &Micro<'a>| match read {
                Micro::Read(other, list) => other == key && list.len() <= appended.position as usize,
                Micro::Append(..) => false,
            };
            reads.iter().any(lacks).then_some((*key, appended.element))
        })
    }

    fn client(&self, operation: u32) -> String {
        client(&self.history.operations[operation as usize])
    }

    /// Records an anomaly with its name in lower case. Only the first one is kept.
    fn note(&mut self, operations: &[u32], name: &'static str, words: &str) {
        if self.broken.is_none() {
            let operations: Vec<usize> = operations.iter().map(|index| *index as usize).collect();
            self.broken = Some(Reason::named(name, &operations, words));
        }
    }
}
