//! A cache of the names of children, and lists that are read in parts.
//!
//! Locks and queues create, list and delete children all the time. A scan of the map would pass every
//! recently deleted one. Writes keep the cache current, and never read it.
//!
//! A reply must agree with the events before it, so a long list has to be current when its last part is read.
//! Writes therefore keep a journal of the children that have changed meanwhile, which corrects the list.

use crate::path;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};

/// Maximum memory of the cache, in bytes. It is emptied at this size.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// Approximate memory of a name besides its text, in bytes.
const NAME_BYTES: usize = 48;
/// Approximate memory of a list besides its path and its names, in bytes.
const LIST_BYTES: usize = 400;
/// Maximum memory of a journal, in bytes. Its lists then begin again.
const JOURNAL_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Default)]
pub(super) struct ChildCache {
    lists: BTreeMap<String, BTreeSet<String>>,
    bytes: usize,
    journals: BTreeMap<String, Weak<RefCell<Journal>>>,
}

/// A list of children that is read in parts.
#[derive(Debug, Default)]
pub(crate) struct LongList {
    pub(super) names: Vec<String>,
    /// Total length of the names, in bytes.
    pub(super) text_bytes: usize,
    journal: Rc<RefCell<Journal>>,
    /// The next names, if another thread has read them.
    pub(crate) part: Option<ListPart>,
}

/// Some names of a long list of children.
#[derive(Debug)]
pub struct ListPart {
    pub(super) names: Vec<String>,
    pub(super) is_last: bool,
}

/// The changes below one parent, which all of its long lists share.
#[derive(Debug, Default)]
struct Journal {
    /// True for a name that exists now.
    names: BTreeMap<String, bool>,
    bytes: usize,
}

impl LongList {
    /// Returns its approximate memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.names.len() * NAME_BYTES + self.text_bytes + self.journal.borrow().bytes
    }

    pub(super) fn last_name(&self) -> &str {
        self.names.last().map_or("", String::as_str)
    }

    /// Returns the current names in order, after the last part.
    pub(super) fn finish(self) -> Vec<String> {
        let journal = self.journal.borrow();
        let mut names = Vec::with_capacity(self.names.len() + journal.names.len());
        let mut scanned = self.names.into_iter().peekable();
        for (changed, exists) in &journal.names {
            names.extend(std::iter::from_fn(|| scanned.next_if(|name| name < changed)));
            scanned.next_if_eq(changed);
            names.extend(exists.then(|| changed.clone()));
        }
        names.extend(scanned);
        names
    }
}

impl ChildCache {
    /// Prepares a list for its next part. Unless writes have kept its journal, it begins again.
    pub(super) fn follow(&mut self, parent: &str, list: &mut LongList) {
        if Rc::weak_count(&list.journal) == 0 {
            self.journals.retain(|_, journal| journal.strong_count() > 0);
            let journal = self.journals.get(parent).and_then(Weak::upgrade).unwrap_or_default();
            self.journals.insert(parent.to_owned(), Rc::downgrade(&journal));
            *list = LongList { names: Vec::new(), text_bytes: 0, journal, part: None };
        }
    }

    pub(super) fn get(&self, parent: &str) -> Option<Vec<String>> {
        Some(self.lists.get(parent)?.iter().cloned().collect())
    }

    /// Adds a list, unless it would displace most others.
    pub(super) fn insert(&mut self, parent: &str, names: &[String]) {
        let bytes = list_bytes(parent, names);
        if bytes <= CACHE_BYTES_MAX / 2 {
            self.lists.insert(parent.to_owned(), names.iter().cloned().collect());
            self.grow(bytes);
        }
    }

    pub(super) fn on_created(&mut self, path: &str) {
        self.record(path, true);
        if let Some((parent, name)) = path::split(path)
            && self.lists.get_mut(parent).is_some_and(|names| names.insert(name.to_owned()))
        {
            self.grow(NAME_BYTES + name.len());
        }
    }

    pub(super) fn on_deleted(&mut self, path: &str) {
        self.record(path, false);
        self.bytes -= self.lists.remove(path).map_or(0, |names| list_bytes(path, &names));
        if let Some((parent, name)) = path::split(path)
            && self.lists.get_mut(parent).is_some_and(|names| names.remove(name))
        {
            self.bytes -= NAME_BYTES + name.len();
        }
    }

    fn record(&mut self, path: &str, exists: bool) {
        let Some((parent, name)) = path::split(path) else { return };
        let Some(journal) = self.journals.get(parent).and_then(Weak::upgrade) else { return };
        let mut journal = journal.borrow_mut();
        if journal.names.insert(name.to_owned(), exists).is_none() {
            journal.bytes += NAME_BYTES + name.len();
        }
        if journal.bytes > JOURNAL_BYTES_MAX {
            self.journals.remove(parent);
        }
    }

    fn grow(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes > CACHE_BYTES_MAX {
            self.lists.clear();
            self.bytes = 0;
        }
    }
}

fn list_bytes<'a>(parent: &str, names: impl IntoIterator<Item = &'a String>) -> usize {
    LIST_BYTES + parent.len() + names.into_iter().map(|name| NAME_BYTES + name.len()).sum::<usize>()
}
