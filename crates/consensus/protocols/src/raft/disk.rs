//! Appends to this server's disk, and their acknowledgement.

use super::Raft;
use super::message::Message;
use super::record::Record;
use crate::contract::Effects;
use crate::log::{Entries, Index, Payload};
use crate::membership::Configuration;
use crate::types::Time;
use crate::wire::Wire;
use bytes::Bytes;

/// Number of election timeouts for which a leader's disk may stall before the leader steps down. An election
/// takes about as long, and the others' disks commit in the meantime.
const LEADER_STALL_TIMEOUTS: u32 = 3;

impl Raft {
    /// Appends entries to the log, in memory and on disk. A message to itself reports when they are durable.
    pub(super) fn append(&mut self, entries: Entries, out: &mut Effects<Self>) {
        let first = self.log.last().next();
        let after_term = self.log.last_epoch();
        self.log.append(entries.clone());
        for (index, entry) in (first.0..).map(Index).zip(entries.outline()) {
            if let Payload::Membership(bytes) = &entry.payload {
                self.adopt_configuration(index, bytes);
            }
        }
        out.record(Record::Entries { first, after_term, entries });
        self.send_to_self(Message::Stored { truncations: self.truncations, index: self.log.last() }, out);
    }

    #[cold]
    fn adopt_configuration(&mut self, index: Index, encoded: &Bytes) {
        let configuration = Configuration::from_bytes(encoded.clone()).expect("what is appended was checked");
        self.membership.push(index, configuration);
        self.note_membership();
    }

    /// Handles the report that the disk holds all entries up to `index` that this log had after `truncations`
    /// truncations.
    ///
    /// If the log has not been truncated since, the disk holds this log up to `index`. Otherwise the report
    /// is ignored; the entries that were appended later have their own reports.
    #[inline]
    pub(super) fn on_stored(&mut self, truncations: u64, index: Index, out: &mut Effects<Self>) {
        if truncations == self.truncations && self.log.store_to(index) && self.is_leader() {
            self.maybe_commit(out);
        }
    }

    #[inline(always)]
    pub(super) fn send_to_self(&mut self, message: Message, out: &mut Effects<Self>) {
        self.loopback.send(self.config.id, self.now, message, out);
    }

    /// Time at which a leader steps down because of its disk.
    pub(super) fn disk_deadline(&self) -> Option<Time> {
        let stalls_at = self.loopback.stalls_at(&self.config.timing)?;
        Some(stalls_at + self.config.timing.election * (LEADER_STALL_TIMEOUTS - 1))
    }

    /// True if a message to itself has waited for the disk for an election timeout.
    pub(super) fn is_disk_stalled(&self) -> bool {
        self.loopback.is_stalled(self.now, &self.config.timing)
    }
}
