//! Incarnations of a process on the log: decides which of its log entries count.

use bytes::Bytes;
use synod_protocols::log::Index;
use synod_protocols::{NodeId, wire_format};

/// A log entry of a process on the log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Entry {
    /// Starts an incarnation of the process. Its number is the index of this entry.
    Begin {
        /// Member that runs the incarnation.
        member: NodeId,
        /// Number that distinguishes this attempt from others of the same member.
        nonce: u64,
    },
    /// Durable records of one step.
    Records {
        /// Number of the incarnation.
        incarnation: u64,
        /// Number of the entry within the incarnation, from 0.
        sequence: u64,
        /// True if `records` are a checkpoint, which replaces all earlier records.
        replaces: bool,
        /// The process's records.
        records: Vec<Bytes>,
    },
}

wire_format!(enum Entry {
    1 => Begin { member, nonce },
    2 => Records { incarnation, sequence, replaces, records },
});

/// State of a process's journal: its current incarnation and the number of its entries. Every member applies
/// the same entries and gets the same result; see [`crate::processes`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Journal {
    /// Number of the current incarnation; zero before the first.
    pub incarnation: Index,
    /// Number of committed entries of the current incarnation.
    pub entries: u64,
}

wire_format!(struct Journal { incarnation, entries });

/// Decision on a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// A new incarnation begins, and ends all earlier ones.
    Began,
    /// The records count.
    Accepted,
    /// An earlier entry of the incarnation is missing, or another entry has made this one invalid. The
    /// records do not count, and the incarnation cannot continue.
    Broken,
    /// The incarnation has been replaced. The records do not count.
    Stale,
}

impl Journal {
    /// Applies the process's next log entry, which is committed at `index`.
    pub fn apply(&mut self, index: Index, entry: &Entry) -> Verdict {
        match entry {
            Entry::Begin { .. } => {
                *self = Journal { incarnation: index, entries: 0 };
                Verdict::Began
            }
            Entry::Records { incarnation, .. } if *incarnation != self.incarnation.0 => Verdict::Stale,
            Entry::Records { sequence, .. } if *sequence != self.entries => Verdict::Broken,
            Entry::Records { .. } => {
                self.entries += 1;
                Verdict::Accepted
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(incarnation: u64, sequence: u64) -> Entry {
        Entry::Records { incarnation, sequence, replaces: false, records: Vec::new() }
    }

    #[test]
    fn entries_of_the_latest_incarnation_count_in_order_and_no_others() {
        let mut journal = Journal::default();
        let begin = Entry::Begin { member: NodeId(1), nonce: 7 };
        assert_eq!(journal.apply(Index(3), &records(2, 0)), Verdict::Stale);
        assert_eq!(journal.apply(Index(4), &begin), Verdict::Began);
        assert_eq!(journal.apply(Index(5), &records(4, 0)), Verdict::Accepted);
        assert_eq!(journal.apply(Index(6), &records(4, 2)), Verdict::Broken);
        assert_eq!(journal.apply(Index(7), &records(4, 0)), Verdict::Broken, "it counted before");
        assert_eq!(journal.apply(Index(8), &records(4, 1)), Verdict::Accepted);
        assert_eq!(journal.apply(Index(9), &begin), Verdict::Began);
        assert_eq!(journal.apply(Index(10), &records(4, 2)), Verdict::Stale);
        assert_eq!(journal, Journal { incarnation: Index(9), entries: 0 });
    }
}
