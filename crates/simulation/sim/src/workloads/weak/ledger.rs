//! The writes to a keyspace, and the rules for its contents.
//!
//! The checker has consistency models only for registers. The rules here use what the sessions were told:
//!
//! - A *register* has a value that was written, and is not empty after an acknowledged write.
//! - The final value of a *counter* is the sum of all acknowledged additions, and possibly of some with an
//!   unknown result.
//! - A *set* contains an element that was added after all its removals had ended, and no element that was
//!   never added. At the causal level, an element that only one session uses is in the state in which that
//!   session left it.
//! - An acknowledged value of *siblings* is present unless a session that had read it replaced it. At the
//!   causal level, a replaced value must be gone. An eventual member replaces only the values that it holds
//!   itself, whatever its client has read from others.
//!
//! Causal sessions must also see their own writes, and never a smaller counter than before.

use bytes::Bytes;
use litemap::LiteMap;
use synod_api::keyspaces::Write;
use synod_keyspaces::Model;
use synod_keyspaces::session::to_text;
use synod_protocols::weak::{Content, Dot, Kind};
use synod_protocols::{Rng, Time, Wire};

/// Result of a write, as its session knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Done,
    Refused,
    /// The session received no response.
    Unknown,
}

#[derive(Clone, Debug)]
enum Deed {
    Put { value: String },
    Add { units: i64 },
    Insert { element: String },
    Remove { element: String },
    Replace { value: String, read: Vec<String> },
}

#[derive(Debug)]
struct Written {
    session: String,
    /// The machine that executes it, if that is known.
    at: Option<u8>,
    key: String,
    deed: Deed,
    asked: Time,
    ended: Option<Time>,
    fate: Fate,
}

/// All writes of a run, and the rules to check reads against.
#[derive(Debug)]
pub(super) struct Ledger {
    level: Model,
    written: Vec<Written>,
    /// Siblings at each session's last read, by session and key.
    known: LiteMap<(String, String), Vec<(Dot, String)>>,
    /// Minimum value that each session may read from a counter, by session and key.
    floors: LiteMap<(String, String), i64>,
}

impl Ledger {
    pub(super) fn new(level: Model) -> Ledger {
        Ledger { level, written: Vec::new(), known: LiteMap::new(), floors: LiteMap::new() }
    }

    /// Creates a session's next write. Returns its number, which is also its value, and its body.
    pub(super) fn write(
        &mut self,
        rng: &mut Rng,
        now: Time,
        (session, at): (&str, Option<u8>),
        kind: Kind,
        key: &str,
    ) -> (usize, Write) {
        let number = self.written.len();
        let value = number.to_string();
        let mut write = Write { key: Some(key.into()), kind: Some(kind.to_string()), ..Write::default() };
        let deed = match kind {
            Kind::Register => {
                write.value = Some(Some(value.as_str().into()));
                Deed::Put { value }
            }
            Kind::Counter => Deed::Add { units: *write.add.insert(1 + rng.below(9) as i64) },
            Kind::Set => {
                let place = rng.below(2);
                let element = if rng.chance(1, 2) { format!("{session}-{place}") } else { place.to_string() };
                let elements = Some(vec![element.as_str().into()]);
                if rng.chance(2, 3) {
                    write.insert = elements;
                    Deed::Insert { element }
                } else {
                    write.remove = elements;
                    Deed::Remove { element }
                }
            }
            Kind::Siblings => {
                let known =
                    self.known.get(&(session.to_owned(), key.to_owned())).cloned().unwrap_or_default();
                let (dots, read): (Vec<Dot>, _) = known.into_iter().unzip();
                write.context = Some(to_text(&dots.to_bytes()));
                write.value = Some(Some(value.as_str().into()));
                Deed::Replace { value, read }
            }
        };
        self.written.push(Written {
            session: session.to_owned(),
            at,
            key: key.to_owned(),
            deed,
            asked: now,
            ended: None,
            fate: Fate::Unknown,
        });
        (number, write)
    }

    pub(super) fn ended(&mut self, number: usize, now: Time, fate: Fate) {
        let written = &mut self.written[number];
        (written.ended, written.fate) = (Some(now), fate);
        if let (Deed::Add { units }, Fate::Done) = (&written.deed, fate) {
            *self.floors.entry((written.session.clone(), written.key.clone())).or_default() += units;
        }
    }

    /// Checks a read of a session. Returns a description if it violates a rule.
    pub(super) fn read(&mut self, session: &str, key: &str, content: &Content) -> Option<String> {
        let place = (session.to_owned(), key.to_owned());
        let is_causal = self.level == Model::Causal;
        match content {
            Content::Value(Some(value)) if !self.of(key).any(|written| written.has_put(value)) => {
                Some(format!("{session} reads {value:?} from {key}, which nobody has written"))
            }
            Content::Value(_) => None,
            Content::Sum(sum) => {
                let floor = self.floors.insert(place, *sum).unwrap_or_default();
                let most: i64 = self.of(key).filter_map(Written::units).sum();
                let least = if is_causal { floor } else { 0 };
                (!(least..=most).contains(sum))
                    .then(|| format!("{session} reads {sum} from {key}, but expects {least} to {most}"))
            }
            Content::Elements(elements) if is_causal => {
                let is_in = |element: &str| elements.iter().any(|found| found == element);
                let wrong = self.own_elements(session, key).find(|(element, there)| is_in(element) != *there);
                wrong.map(|(element, _)| {
                    format!("{session} does not see its own change of the element {element} of {key}")
                })
            }
            Content::Elements(_) => None,
            Content::Siblings(all) => {
                let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
                let known: Vec<(Dot, String)> = all.iter().map(|(dot, value)| (*dot, text(value))).collect();
                let lost = is_causal.then(|| self.lost_sibling(key, &known, |w| w.session == session));
                self.known.insert(place, known);
                lost.flatten().map(|value| format!("{session} does not see its own value {value} of {key}"))
            }
        }
    }

    /// Lets the acknowledged writes of the machines that `may_have_lost` them count as unknown.
    pub(super) fn forget(&mut self, may_have_lost: impl Fn(Option<u8>) -> bool) {
        let lost = self.written.iter_mut().filter(|it| it.fate == Fate::Done && may_have_lost(it.at));
        lost.for_each(|written| written.fate = Fate::Unknown);
    }

    /// Checks the final content of a key, which is the same at all members. Returns all violations.
    pub(super) fn at_rest(&self, key: &str, content: &Content) -> Vec<String> {
        let mut wrong = Vec::new();
        match content {
            Content::Value(Some(_)) => {}
            Content::Value(None) => {
                let is_done = |it: &Written| it.fate == Fate::Done && matches!(it.deed, Deed::Put { .. });
                wrong.extend(self.of(key).any(is_done).then(|| format!("all values of {key} are lost")));
            }
            Content::Sum(sum) => {
                let of = |fate| -> i64 {
                    self.of(key).filter(|written| written.fate == fate).filter_map(Written::units).sum()
                };
                let least = of(Fate::Done);
                let unknown = of(Fate::Unknown);
                if !(least..=least + unknown).contains(sum) {
                    wrong.push(format!(
                        "{key} is {sum} at the end, but {least} were acknowledged, and {unknown} are of \
                         unknown outcome"
                    ));
                }
            }
            Content::Elements(elements) => {
                let is_in = |element: &str| elements.iter().any(|found| found == element);
                let all: Vec<&str> = self.of(key).filter_map(Written::element).collect();
                let lost = all.iter().filter(|element| self.must_be_in(key, element) && !is_in(element));
                wrong
                    .extend(lost.map(|element| format!("{element} was inserted into {key}, and is missing")));
                let nobodys =
                    |element: &&Bytes| !all.iter().any(|known| known.as_bytes() == element.as_ref());
                wrong.extend(
                    elements
                        .iter()
                        .find(nobodys)
                        .map(|_| format!("{key} has an element that nobody inserted")),
                );
                if self.level == Model::Causal {
                    let mut sessions: Vec<&str> = self.of(key).map(|w| w.session.as_str()).collect();
                    sessions.dedup();
                    let own = sessions.iter().flat_map(|session| self.own_elements(session, key));
                    let differs = own.filter(|(element, there)| is_in(element) != *there);
                    wrong.extend(
                        differs.map(|(element, _)| format!("the last change of {element} in {key} is lost")),
                    );
                }
            }
            Content::Siblings(all) => {
                let known: Vec<(Dot, String)> = all
                    .iter()
                    .map(|(dot, value)| (*dot, String::from_utf8_lossy(value).into_owned()))
                    .collect();
                let lost = self.lost_sibling(key, &known, |_| true);
                wrong.extend(
                    lost.map(|value| {
                        format!("the value {value} of {key} is lost, although nobody replaced it")
                    }),
                );
                // An eventual member does not replace values that only other members had when its client read
                // them.
                let is_causal = self.level == Model::Causal;
                let done = self.of(key).filter(|written| is_causal && written.fate == Fate::Done);
                let replaced: Vec<&String> = done.flat_map(Written::replaces).collect();
                let back = known.iter().find(|(_, value)| replaced.contains(&value));
                wrong.extend(back.map(|(_, value)| {
                    format!("the value {value} of {key} was replaced, but is present again")
                }));
            }
        }
        wrong
    }

    fn of(&self, key: &str) -> impl Iterator<Item = &Written> {
        self.written.iter().filter(move |written| written.key == key && written.fate != Fate::Refused)
    }

    /// True if the element was certainly added after all its removals had ended.
    fn must_be_in(&self, key: &str, element: &str) -> bool {
        let touches = |written: &&Written| written.element() == Some(element);
        let is_removal = |written: &Written| matches!(written.deed, Deed::Remove { .. });
        let mut removals = self.of(key).filter(touches).filter(|written| is_removal(written));
        let ends: Option<Vec<Time>> =
            removals.by_ref().map(|written| written.ended.filter(|_| written.fate == Fate::Done)).collect();
        let Some(last) = ends.map(|ends| ends.into_iter().max().unwrap_or(Time::ZERO)) else { return false };
        let added =
            |written: &Written| !is_removal(written) && written.fate == Fate::Done && written.asked >= last;
        self.of(key).filter(touches).any(added)
    }

    /// Returns the elements that only this session uses, and whether each must be present. Elements with an
    /// unknown state are left out.
    fn own_elements(&self, session: &str, key: &str) -> impl Iterator<Item = (&str, bool)> {
        let mut own: LiteMap<&str, Option<bool>> = LiteMap::new();
        for written in self.of(key).filter(|written| written.session == session) {
            let Some(element) = written.element().filter(|element| element.contains('-')) else { continue };
            let left = Some(matches!(written.deed, Deed::Insert { .. }));
            let is_certain = written.fate == Fate::Done && own.get(element) != Some(&None);
            own.insert(element, left.filter(|_| is_certain));
        }
        own.into_iter().filter_map(|(element, there)| Some((element, there?)))
    }

    /// Returns an acknowledged value that is missing in `known`, although no session that had read it
    /// replaced it.
    fn lost_sibling(
        &self,
        key: &str,
        known: &[(Dot, String)],
        is_asked_for: impl Fn(&Written) -> bool,
    ) -> Option<String> {
        let replaced: Vec<&String> = self.of(key).flat_map(Written::replaces).collect();
        let done = self.of(key).filter(|written| written.fate == Fate::Done && is_asked_for(written));
        let mut values = done.filter_map(|written| match &written.deed {
            Deed::Replace { value, .. } => Some(value),
            _ => None,
        });
        let is_lost =
            |value: &&String| !replaced.contains(value) && !known.iter().any(|(_, there)| there == *value);
        values.find(is_lost).cloned()
    }
}

impl Written {
    fn has_put(&self, found: &Bytes) -> bool {
        matches!(&self.deed, Deed::Put { value } if found == value)
    }

    fn units(&self) -> Option<i64> {
        match self.deed {
            Deed::Add { units } => Some(units),
            _ => None,
        }
    }

    fn element(&self) -> Option<&str> {
        match &self.deed {
            Deed::Insert { element } | Deed::Remove { element } => Some(element),
            _ => None,
        }
    }

    fn replaces(&self) -> &[String] {
        match &self.deed {
            Deed::Replace { read, .. } => read,
            _ => &[],
        }
    }
}
