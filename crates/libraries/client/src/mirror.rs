//! A copy of the keys with a prefix, which pages of changes keep current.

use std::collections::BTreeMap;
use std::mem;
use synod_api::Text;
use synod_api::keyspaces::KeyChanges;

#[derive(Debug, Default)]
pub(crate) struct Mirror {
    pub(crate) keys: BTreeMap<Text, Text>,
    /// Position of the next page.
    pub(crate) next: Option<String>,
    /// Earlier values of the keys that pages have touched since the last call of [`Mirror::take_changed`].
    before: BTreeMap<Text, Option<Text>>,
}

impl Mirror {
    pub(crate) fn apply(&mut self, page: KeyChanges) {
        if page.reset {
            for (key, old) in mem::take(&mut self.keys) {
                self.before.entry(key).or_insert(Some(old));
            }
        }
        for entry in page.keys {
            let old = match entry.text() {
                Some(value) => self.keys.insert(entry.key.clone(), value.clone()),
                None => self.keys.remove(&entry.key),
            };
            self.before.entry(entry.key).or_insert(old);
        }
        self.next = Some(page.next);
    }

    /// True if the keys differ from those at the last call.
    pub(crate) fn take_changed(&mut self) -> bool {
        mem::take(&mut self.before).iter().any(|(key, old)| self.keys.get(key) != old.as_ref())
    }
}
