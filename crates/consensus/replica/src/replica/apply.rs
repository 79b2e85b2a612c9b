//! Application of committed entries to the state machine.

use super::Replica;
use super::leases::OWN_COMMANDS;
use crate::comparison::ComparisonEntry;
use crate::dedup::{self, Sender, Verdict};
use crate::interface::*;
use crate::machine::{StateMachine, Stored};
use crate::metadata::{LogStart, Metadata};
use crate::versions::{NOT_UNDERSTOOD, Versions, raised};
use bytes::Bytes;
use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use synod_protocols::log::{Committed, CommittedEntry, Index, Payload};
use synod_protocols::{DecodeError, Time};

/// The state machine and its position in the log.
pub(super) struct AppliedState<S> {
    pub(super) machine: S,
    /// Metadata as of the last applied entry.
    pub(super) metadata: Metadata,
    /// Last entry that the protocol has delivered. It may still wait for the disk.
    pub(super) delivered: Index,
    /// Last delivered entry that no longer waits. The state has applied it, unless it is under repair.
    pub(super) received: Index,
    /// Last entry that the protocol knows to be committed in the state machine.
    pub(super) stored: Index,
    /// Metadata of the state machine's last commit. A view of the state machine covers the same entries.
    pub(super) committed: Metadata,
    /// Start of the log. The encoding is cached, because every commit stores it and it rarely changes.
    pub(super) log_start: LogStart,
    pub(super) log_start_encoded: Bytes,
    /// True if a failed write has stopped the member. The state machine may then have only a part of it.
    pub(super) is_torn: bool,
    /// Buffer, reused from commit to commit.
    pub(super) scratch: Vec<u8>,
}

/// A committed entry that this release understands.
enum Decoded {
    Noop,
    Membership(Bytes),
    Raise(u8),
    Comparison(ComparisonEntry),
    Command { sender: Sender, time: WallTime, command: Bytes },
}

impl<S> AppliedState<S> {
    pub(super) fn new(machine: S, metadata: Metadata, log_start: LogStart) -> AppliedState<S> {
        AppliedState {
            machine,
            delivered: metadata.applied,
            received: metadata.applied,
            stored: metadata.applied,
            committed: metadata.clone(),
            metadata,
            log_start_encoded: log_start.encode(),
            log_start,
            is_torn: false,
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

    /// Continues from another committed state, which may be older.
    pub(super) fn reset(&mut self, metadata: Metadata) {
        self.stored = metadata.applied;
        self.committed = metadata.clone();
        self.metadata = metadata;
    }

    /// Sets the start of the log that the next commit stores.
    pub(super) fn set_log_start(&mut self, start: LogStart) {
        self.log_start_encoded = start.encode();
        self.log_start = start;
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
        let received = self.state.received;
        assert!(committed.first <= received.next(), "committed entries have no gap");
        self.state.received = received.max(committed.last());
        for entry in committed.iter() {
            // Entries may have waited for the disk while a snapshot or a repair replaced the state. Those
            // that are skipped are either in the new state, or delivered again.
            let index = entry.index;
            if index != self.state.metadata.applied.next() || !self.repairs.may_apply(index) {
                continue;
            }
            let applied = catch_unwind(AssertUnwindSafe(|| self.apply(now, entry, out)));
            if let Err(error) = applied.unwrap_or_else(|panic| resume_with_entry(&*panic, index)) {
                self.on_write_error(&format!("the state machine cannot apply entry {index}"), &error, out);
            }
            // The earlier entries were answered, so the host must still learn that they are committed.
            if self.stopped {
                break;
            }
        }
        committed.skip_to(received);
        if !committed.entries.is_empty() {
            out.notices.push(Notice::Committed(committed));
        }
    }

    fn apply(&mut self, now: Time, entry: CommittedEntry, out: &mut Outbox<S>) -> Result<(), S::Error> {
        let Some(decoded) = self.decode(entry.payload) else {
            self.stop(not_understood(entry.index, self.config.limits.versions), out);
            return Ok(());
        };

        // Short entries can cause large changes, and a member that catches up gets thousands at once.
        if self.state.machine.uncommitted_bytes() > self.config.limits.commit_bytes_max {
            self.state.commit()?;
        }
        self.state.metadata.applied = entry.index;
        self.state.metadata.epoch = entry.epoch;
        match decoded {
            Decoded::Noop => {}
            Decoded::Membership(change) => self.state.metadata.membership = change,
            Decoded::Raise(version) => {
                self.state.metadata.version = self.version().max(version);
                self.on_version_raised(out);
            }
            Decoded::Comparison(comparison) => self.apply_comparison(now, comparison, out)?,
            Decoded::Command { sender, time, command } => {
                self.apply_command(now, sender, time, command, out)?
            }
        }
        Ok(())
    }

    fn decode(&self, payload: Payload) -> Option<Decoded> {
        let bytes = match payload {
            Payload::Noop => return Some(Decoded::Noop),
            Payload::Membership(change) => return Some(Decoded::Membership(change)),
            Payload::Command(bytes) => bytes,
        };
        if let Some(version) = raised(&bytes) {
            return (version <= self.newest_version()).then_some(Decoded::Raise(version));
        }
        if let Some(comparison) = ComparisonEntry::from_log(&bytes) {
            return Some(Decoded::Comparison(comparison));
        }

        let time = dedup::stamped(&bytes);
        let (sender, command) = dedup::open(bytes).ok()?;
        let required = self.state.machine.required_version(&command)?;
        (required <= self.newest_version()).then_some(Decoded::Command { sender, time, command })
    }

    fn apply_command(
        &mut self,
        now: Time,
        sender: Sender,
        time: WallTime,
        command: Bytes,
        out: &mut Outbox<S>,
    ) -> Result<(), S::Error> {
        let index = self.state.metadata.applied;
        if self.state.metadata.dedup.admit(sender) != Verdict::Apply {
            return Ok(());
        }
        self.state.metadata.time = self.state.metadata.time.followed_by(time);
        self.state.machine.set_version(self.state.metadata.version);
        let is_own = sender.member == self.config.id && sender.start == self.start;
        self.state.machine.set_answered(is_own);
        let response = self.state.machine.apply(index, self.state.metadata.time, command)?;
        if is_own {
            self.clients.resend_at = Some(now + self.clients.resend_after);
            self.clients.resends = 0;
            if let Some(ticket) = self.clients.outgoing.on_applied(sender.sequence)
                && ticket != OWN_COMMANDS
            {
                let outcome = self.applied_outcome(index, response);
                out.replies.push(Reply { ticket, outcome });
            }
        }
        Ok(())
    }
}

#[cold]
fn not_understood(index: Index, versions: Versions) -> String {
    format!(
        "entry {index} of the log {NOT_UNDERSTOOD}, which supports format versions up to \
         {}: use a newer release of Synod, with the same data directory",
        versions.newest
    )
}

/// Continues a panic with a message that names its entry. The state is half changed, so the replica must end.
#[cold]
fn resume_with_entry(panic: &(dyn Any + Send), index: Index) -> ! {
    let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
    resume_unwind(Box::new(format!(
        "applying entry {index} failed with `{}`. If it fails on all members, \
         `synod recover --until {index}` saves the data before it",
        text.unwrap_or_default().replace('\n', " ")
    )))
}

/// Reads the replica's metadata from the state machine. `versions` are those that this member supports.
pub(super) fn stored_metadata<S: StateMachine>(
    machine: &S,
    versions: Versions,
) -> Result<(Metadata, LogStart), StartError> {
    let stored = machine
        .metadata()
        .map_err(|error| StartError::Machine(format!("the state machine cannot be read: {error}")))?;
    let Some(Stored { replicated, own }) = stored else {
        return Ok((Metadata::empty(machine.first_version()), LogStart::default()));
    };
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
