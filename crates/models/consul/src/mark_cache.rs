//! The highest [marks](crate::blocking) of the prefixes that have many.
//!
//! Each item that has left a queue has a mark, so its reader would otherwise visit thousands of them for
//! every list. The cache changes no index: a cached mark that was forgotten since is at most the floor.

use crate::draft::{Draft, Step};
use crate::records::Index;
use std::cell::RefCell;
use std::collections::VecDeque;

/// Number of marks from which a prefix is cached.
const MARKS_MIN: u64 = 64;
/// Maximum number of prefixes. A further one replaces the oldest.
const PREFIXES_MAX: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct MarkCache(RefCell<VecDeque<(Vec<u8>, Index)>>);

impl MarkCache {
    /// Same as [`Draft::marked`], for a draft of the current state without changes.
    pub(crate) fn marked(&self, draft: &Draft<'_>, topic: &[u8], is_prefix: bool) -> Step<Index> {
        let mut prefixes = self.0.borrow_mut();
        if let Some((_, index)) = prefixes.iter().find(|(prefix, _)| is_prefix && prefix == topic) {
            return Ok(draft.staged.header.floor.max(*index));
        }

        let before = draft.work.get().records;
        let index = draft.marked(topic, is_prefix)?;
        if is_prefix && draft.work.get().records - before >= MARKS_MIN {
            prefixes.push_front((topic.to_vec(), index));
            prefixes.truncate(PREFIXES_MAX);
        }
        Ok(index)
    }

    pub(crate) fn on_marked(&mut self, topic: &[u8], index: Index) {
        for (_, highest) in self.0.get_mut().iter_mut().filter(|(prefix, _)| topic.starts_with(prefix)) {
            *highest = index;
        }
    }
}
