//! Application of committed entries to the state machine.

use super::Replica;
use super::leases::OWN_COMMANDS;
use crate::dedup::{self, Verdict};
use crate::interface::*;
use crate::machine::{StateMachine, Stored};
use crate::metadata::{LogStart, Metadata};
use crate::versions::{Versions, raised};
use bytes::Bytes;
use synod_protocols::log::{Committed, Index, Payload};
use synod_protocols::{DecodeError, Time};

/// The state machine and its position in the log.
pub(super) struct AppliedState<S> {
    pub(super) machine: S,
    /// Metadata as of the last applied entry.
    pub(super) metadata: Metadata,
    /// Last entry that the protocol has delivered. It may still wait for the disk.
    pub(super) delivered: Index,
    /// Last entry that the protocol knows to be committed in the state machine.
    pub(super) stored: Index,
    /// Metadata of the state machine's last commit. A view of the state machine covers the same entries.
    pub(super) committed: Metadata,
    /// Start of the log. The encoding is cached, because every commit stores it and it rarely changes.
    pub(super) log_start: LogStart,
    pub(super) log_start_encoded: Bytes,
    /// Buffer, reused from commit to commit.
    pub(super) scratch: Vec<u8>,
}

impl<S> AppliedState<S> {
    pub(super) fn new(machine: S, metadata: Metadata, log_start: LogStart) -> AppliedState<S> {
        AppliedState {
            machine,
            delivered: metadata.applied,
            stored: metadata.applied,
            committed: metadata.clone(),
            metadata,
            log_start_encoded: log_start.encode(),
            log_start,
            scratch: Vec::new(),
        }
    }
}

impl<S: StateMachine> AppliedState<S> {
    /// Checks the order of the log positions: truncated, committed to the state, applied, delivered.
    pub(super) fn assert_invariants(&self) {
        let truncated = self.log_start.base.as_ref().map_or(Index::ZERO, |base| base.index);
        assert!(truncated <= self.committed.applied, "the log is truncated beyond the stored state");
        assert!(self.stored <= self.committed.applied, "the protocol was told of a commit that was not made");
        assert!(self.committed.applied <= self.metadata.applied, "the applied index has decreased");
        assert!(self.metadata.applied <= self.delivered, "an entry was applied before it was committed");
    }

    /// Commits all applied entries with their metadata.
    pub(super) fn commit(&mut self) -> Result<(), S::Error> {
        self.scratch.clear();
        self.metadata.encode_to(&mut self.scratch);
        let replicated = Bytes::copy_from_slice(&self.scratch);
        self.machine.commit(Stored { replicated, own: self.log_start_encoded.clone() })?;
        self.committed.copy(&self.metadata);
        Ok(())
    }
}

impl<S: StateMachine> Replica<S> {
    pub(super) fn on_committed(&mut self, now: Time, mut committed: Committed, out: &mut Outbox<S>) {
        // These entries waited for the disk while a snapshot that includes them was installed.
        committed.skip_to(self.state.metadata.applied);
        if committed.entries.is_empty() {
            return;
        }
        for entry in committed.iter() {
            // Short entries can cause large changes, and a member that catches up gets thousands at once.
            if self.state.machine.uncommitted_bytes() > self.config.limits.commit_bytes_max
                && let Err(error) = self.state.commit()
            {
                return self
                    .stop(format!("the state machine cannot store the applied entries: {error}"), out);
            }
            assert_eq!(
                entry.index,
                self.state.metadata.applied.next(),
                "committed entries follow on each other without a gap"
            );
            self.state.metadata.applied = entry.index;
            self.state.metadata.epoch = entry.epoch;
            let envelope = match entry.payload {
                Payload::Noop => continue,
                Payload::Membership(change) => {
                    self.state.metadata.membership = change;
                    continue;
                }
                Payload::Command(envelope) => envelope,
            };
            if let Some(version) = raised(&envelope) {
                if let Err(why) = self.config.limits.versions.check_version(version) {
                    return self.stop(why.to_string(), out);
                }
                self.state.metadata.version = self.state.metadata.version.max(version);
                continue;
            }
            // Members propose nothing else but envelopes. All members skip anything else.
            let time = dedup::stamped(&envelope);
            let Ok((sender, command)) = dedup::open(envelope) else { continue };
            if self.state.metadata.dedup.admit(sender) != Verdict::Apply {
                continue;
            }
            // The clock of this entry's leader may be behind that of an earlier one.
            self.state.metadata.time = self.state.metadata.time.max(time);
            let response = match self.state.machine.apply(entry.index, self.state.metadata.time, command) {
                Ok(response) => response,
                Err(error) => {
                    return self
                        .stop(format!("the state machine cannot apply entry {}: {error}", entry.index), out);
                }
            };
            if sender.member == self.config.id && sender.start == self.start {
                self.clients.resend_at = Some(now + self.clients.resend_after);
                if let Some(ticket) = self.clients.outgoing.on_applied(sender.sequence)
                    && ticket != OWN_COMMANDS
                {
                    let outcome = self.applied_outcome(entry.index, response);
                    out.replies.push(Reply { ticket, outcome });
                }
            }
        }
        out.notices.push(Notice::Committed(committed));
        self.serve_reads(out);
    }
}

/// Reads the replica's metadata from the state machine. `versions` are those that this member supports.
pub(super) fn stored_metadata<S: StateMachine>(
    machine: &S,
    versions: Versions,
) -> Result<(Metadata, LogStart), StartError> {
    let stored = machine
        .metadata()
        .map_err(|error| StartError::Machine(format!("the state machine cannot be read: {error}")))?;
    let Some(Stored { replicated, own }) = stored else { return Ok(Default::default()) };
    versions.check(&replicated).map_err(|why| StartError::Foreign { what: why.to_string() })?;
    let decoded = Metadata::decode(replicated).and_then(|metadata| {
        let start = LogStart::decode(own)?;
        match start.base.as_ref().filter(|base| base.index > metadata.applied) {
            Some(base) => Err(DecodeError::Invalid { what: "the log's start", value: base.index.0 }),
            None => Ok((metadata, start)),
        }
    });
    decoded.map_err(|why| {
        StartError::Machine(format!(
            "its metadata cannot be decoded: {why}. If another version of Synod wrote them, use that version"
        ))
    })
}
