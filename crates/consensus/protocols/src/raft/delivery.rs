//! Delivery of committed entries to the host, from memory or read back from disk.

use super::{Raft, Record};
use crate::contract::Effects;
use crate::log::{Committed, Entries, Index, LogAnswer, LogEvent};

impl Raft {
    /// Delivers committed entries that are durable on this server.
    #[inline]
    pub(super) fn deliver(&mut self, out: &mut Effects<Self>) {
        let bytes_max = self.config.limits.message_bytes_max;
        let ready = self.log.ready();
        let first_in_memory = self.log.first_in_memory();
        if !self.hard.uncertain
            && let Some((from, to)) = self.delivery.next(ready, first_in_memory, bytes_max, out)
        {
            tell_committed(from, self.log.entries(from, to), out);
        }
    }

    pub(super) fn on_answer(&mut self, answer: LogAnswer<Record>, out: &mut Effects<Self>) {
        let (from, records) = match answer {
            LogAnswer::Entries { from, records } => (from, records),
            LogAnswer::Snapshot { .. } if self.hard.uncertain => return,
            LogAnswer::Snapshot { point } => return self.on_snapshot(point, out),
        };
        let parts = records.into_iter().filter_map(|record| match record {
            Record::Entries { first, entries, .. } => Some((first, entries)),
            Record::HardState(_) | Record::Snapshot { .. } => None,
        });
        let entries = self.log.of_parts(from, parts);
        let found = !entries.is_empty();
        let retry = self.now + self.config.timing.heartbeat;
        let to_deliver = self.delivery.read.on_answer(from, found, retry);
        let to_send = self.catch_up.on_answer(from, found, retry);
        if to_deliver {
            let count = self.delivery.next_of_answer(self.log.ready(), from, entries.len());
            tell_committed(from, entries.slice(0..count), out);
        }
        match found {
            true if to_send => self.send_from_host(from, &entries, out),
            false if to_send => self.fetched_for = None,
            _ => {}
        }
        self.ignored += u64::from(!to_deliver && !to_send);
    }
}

fn tell_committed(first: Index, entries: Entries, out: &mut Effects<Raft>) {
    if !entries.is_empty() {
        // Early: it names only entries that a quorum and this server have stored durably.
        out.event_early(LogEvent::Committed(Committed { first, entries }));
    }
}
