//! Repair from several damaged states, for a cluster in which no member has an intact one.
//!
//! A member copies its own state into a new one, part by part. Where it meets damage, it asks its peers for
//! the next part, and then continues with its own state. So only damaged ranges cross the network.
//!
//! All parts must be of the same log index, but members enter their quarantine at different ones. A peer
//! therefore *seeks* the requested index: it applies further entries, or reverts to its stored state first.
//! That fails if its stored state is newer, or if an entry needs its own damaged data. All members try this
//! with their own index, and one success is enough: the others then fetch a snapshot.

use super::apply::stored_metadata;
use super::repair::Stage;
use super::{LogInput, Replica};
use crate::integrity::RepairSource;
use crate::interface::Outbox;
use crate::machine::StateMachine;
use crate::metadata::Metadata;
use crate::peer::{PeerMessage, RangeAnswer, RangeReply};
use crate::transfer::{Part, StagingStep};
use bytes::Bytes;
use std::collections::VecDeque;
use std::time::Duration;
use synod_protocols::log::{Index, LogRequest};
use synod_protocols::{NodeId, Time, Wire};

/// Maximum number of results of seeks that are kept. The oldest one is dropped.
const SOUGHT_MAX: usize = 8;
/// Number of unanswered requests after which the next peer is asked.
const UNANSWERED_MAX: u32 = 3;
/// Maximum pause after a failed assembly, as a multiple of the time that it took.
const PAUSE_FACTOR_MAX: u32 = 8;
/// Pause between two steps of an assembly, in which the member answers its peers.
const STEP_PAUSE: Duration = Duration::from_millis(1);

/// The usable rest of a damaged state.
pub(super) struct Remains<V> {
    /// The state at the beginning of the quarantine.
    metadata: Metadata,
    view: V,
    /// Views at the indexes that peers have requested; `None` if the seek has failed.
    sought: VecDeque<(Index, Option<V>)>,
    seek: Option<Seek>,
    /// True if the state machine can apply the next entry without a revert.
    is_loaded: bool,
}

struct Seek {
    target: Index,
    /// Applied index, and the time at which it was first seen.
    progress: (Index, Time),
}

/// A new state that is being staged.
pub(super) struct Assembly {
    began: Time,
    /// Start of the next part at `source`.
    cursor: Bytes,
    /// End of the last part that was not empty. Any member can continue there.
    common_cursor: Bytes,
    source: NodeId,
    /// Members that have failed to continue at `common_cursor`.
    failed: Vec<NodeId>,
    /// Number of requests to `source` since its last answer.
    unanswered: u32,
    /// Next call to the state machine. It is `Unstage` until the first part has arrived.
    step: StagingStep,
    pub(super) due_at: Time,
}

impl<V> Remains<V> {
    pub(super) fn new(metadata: Metadata, view: V, is_loaded: bool) -> Self {
        Remains { metadata, view, sought: VecDeque::new(), seek: None, is_loaded }
    }

    /// True if a seek needs this entry.
    pub(super) fn needs(&self, index: Index) -> bool {
        self.seek.as_ref().is_some_and(|seek| index <= seek.target)
    }

    /// Returns the view at `index`. The outer option is `None` if that needs a seek.
    fn view_at(&self, index: Index) -> Option<Option<&V>> {
        if index == self.metadata.applied {
            return Some(Some(&self.view));
        }
        self.sought.iter().find(|(at, _)| *at == index).map(|(_, view)| view.as_ref())
    }

    fn end_seek(&mut self, view: Option<V>) {
        let Some(seek) = self.seek.take() else { return };
        self.sought.truncate(SOUGHT_MAX - 1);
        self.sought.push_front((seek.target, view));
    }
}

impl Assembly {
    pub(super) fn new(now: Time, own: NodeId) -> Assembly {
        Assembly {
            began: now,
            cursor: Bytes::new(),
            common_cursor: Bytes::new(),
            source: own,
            failed: Vec::new(),
            unanswered: 0,
            step: StagingStep::Unstage,
            due_at: now,
        }
    }
}

/// Receiving ranges.
impl<S: StateMachine> Replica<S> {
    /// Requests the next part, or installs the complete state, if the state machine is ready for that.
    pub(super) fn continue_assembly(&mut self, now: Time, out: &mut Outbox<S>) {
        let Some((assembly, _)) = self.assembly() else { return };
        let step = assembly.step;
        assembly.due_at = now + STEP_PAUSE;
        match self.state.machine.poll_staging(step) {
            Ok(false) => {}
            Ok(true) if step == StagingStep::Install => {
                let Some(metadata) = self.remains().map(|remains| remains.metadata.clone()) else { return };
                self.install_repaired(now, metadata, RepairSource::Ranges, out);
            }
            Ok(true) => self.request_range(now, out),
            Err(error) => self.on_staging_error(&error, out),
        }
    }

    fn request_range(&mut self, now: Time, out: &mut Outbox<S>) {
        let retry_at = now + self.config.timing.election;
        let Some((assembly, index)) = self.assembly() else { return };
        if assembly.unanswered == UNANSWERED_MAX {
            return self.try_next_source(now);
        }
        (assembly.unanswered, assembly.due_at) = (assembly.unanswered + 1, retry_at);
        let source = assembly.source;
        let from = assembly.cursor.clone();
        if source == self.config.id {
            let answer = self.read_range(index, &from);
            self.on_range_reply(now, source, RangeReply { index, from, answer }, out);
        } else {
            out.send(source, PeerMessage::RangeRequest { index, from });
        }
    }

    pub(super) fn on_range_reply(&mut self, now: Time, peer: NodeId, reply: RangeReply, out: &mut Outbox<S>) {
        let own = self.config.id;
        let heartbeat = self.config.timing.heartbeat;
        let Some((assembly, index)) = self.assembly() else { return };
        let is_awaited = (peer, reply.index, &reply.from) == (assembly.source, index, &assembly.cursor);
        if !is_awaited || assembly.unanswered == 0 {
            return;
        }
        assembly.unanswered = 0;
        let (bytes, next) = match reply.answer {
            RangeAnswer::Part { bytes, next, checksum }
                if checksum == checksum_of(index, &reply.from, &bytes, &next) =>
            {
                (bytes, next)
            }
            RangeAnswer::Later => {
                assembly.due_at = now + heartbeat;
                return;
            }
            RangeAnswer::Part { .. } | RangeAnswer::Unavailable => return self.try_next_source(now),
        };
        let is_first = assembly.step == StagingStep::Unstage;
        assembly.step = if next.is_some() { StagingStep::Stage } else { StagingStep::Install };
        (assembly.cursor, assembly.due_at) = (next.unwrap_or_default(), now + STEP_PAUSE);
        if !bytes.is_empty() {
            (assembly.common_cursor, assembly.source) = (assembly.cursor.clone(), own);
            assembly.failed.clear();
        }
        match self.state.machine.stage(is_first, bytes) {
            Ok(Ok(())) => {}
            Ok(Err(_)) => self.abandon_assembly(now),
            Err(error) => self.on_staging_error(&error, out),
        }
    }

    fn try_next_source(&mut self, now: Time) {
        let peers = self.links.clone();
        let Some((assembly, _)) = self.assembly() else { return };
        assembly.failed.push(assembly.source);
        let Some(next) = peers.into_iter().find(|peer| !assembly.failed.contains(peer)) else {
            return self.abandon_assembly(now);
        };
        (assembly.source, assembly.unanswered, assembly.due_at) = (next, 0, now);
        assembly.cursor = assembly.common_cursor.clone();
    }

    fn abandon_assembly(&mut self, now: Time) {
        let Some(repair) = self.repairs.quarantine() else { return };
        if let Stage::Assembling(assembly) = std::mem::replace(&mut repair.stage, Stage::Exhausted) {
            // Each attempt writes the state up to the damage again, so the pauses grow.
            repair.assemble_at = now + now.since(assembly.began) * repair.rounds.min(PAUSE_FACTOR_MAX);
            self.state.machine.unstage();
        }
    }

    /// Returns the running assembly, with the index of its state.
    fn assembly(&mut self) -> Option<(&mut Assembly, Index)> {
        let repair = self.repairs.running.as_mut()?;
        let Stage::Assembling(assembly) = &mut repair.stage else { return None };
        Some((assembly, repair.remains.as_ref().expect("an assembly begins with them").metadata.applied))
    }
}

/// Sending ranges.
impl<S: StateMachine> Replica<S> {
    pub(super) fn on_range_request(
        &mut self,
        now: Time,
        peer: NodeId,
        index: Index,
        from: Bytes,
        out: &mut Outbox<S>,
    ) {
        let is_seeking = self.maybe_seek(now, index, out);
        let answer = if is_seeking { RangeAnswer::Later } else { self.read_range(index, &from) };
        out.send(peer, PeerMessage::RangeReply(Box::new(RangeReply { index, from, answer })));
    }

    fn read_range(&self, index: Index, from: &Bytes) -> RangeAnswer {
        let remains = self.repairs.running.as_ref().and_then(|repair| repair.remains.as_ref());
        let view = remains.and_then(|remains| remains.view_at(index)?).filter(|_| !self.is_state_disputed());
        match view.map(|view| self.state.machine.read(view, from, self.config.limits.snapshot_part_bytes)) {
            Some(Ok(Part { bytes, next })) => {
                RangeAnswer::Part { checksum: checksum_of(index, from, &bytes, &next), bytes, next }
            }
            Some(Err(_)) | None => RangeAnswer::Unavailable,
        }
    }

    /// Begins to seek `target` if that is needed and possible. Returns true if the peer should wait.
    fn maybe_seek(&mut self, now: Time, target: Index, out: &mut Outbox<S>) -> bool {
        let applied = self.applied();
        let received = self.state.received;
        let timeout = self.clients.resend_after;
        let Some(remains) = self.remains() else { return false };
        if remains.view_at(target).is_some() || target > received {
            return false;
        }
        if let Some(Seek { progress, .. }) = &mut remains.seek {
            if progress.0 != applied {
                *progress = (applied, now);
            }
            // A damaged log may deliver nothing.
            return remains.seek.take_if(|seek| seek.progress.1 + timeout <= now).is_none();
        }
        remains.seek = Some(Seek { target, progress: (applied, now) });
        let must_revert = !std::mem::replace(&mut remains.is_loaded, true) || applied > target;
        if must_revert && !self.revert() {
            self.invalidate_remains();
            return false;
        }
        self.drive(now, LogInput::Request(LogRequest::Redeliver { after: self.applied() }), out);
        true
    }

    /// Returns to the stored state. Returns false if that cannot be loaded.
    fn revert(&mut self) -> bool {
        let is_reverted = self.state.machine.revert().is_ok();
        let stored = stored_metadata(&self.state.machine, self.config.limits.versions).ok();
        let base = self.state.log_start.base_index();
        let usable = stored.filter(|(metadata, _)| is_reverted && metadata.applied >= base);
        usable.map(|(metadata, _)| self.state.reset(metadata)).is_some()
    }

    /// Opens a view if the seek has reached its target. Ends it without one if the state is newer.
    pub(super) fn maybe_end_seek(&mut self) {
        let applied = self.applied();
        let target = self.remains().and_then(|remains| remains.seek.as_ref()).map(|seek| seek.target);
        let view = match target.filter(|target| *target <= applied) {
            None => return,
            Some(target) if target < applied => None,
            Some(_) => match self.state.commit().and_then(|()| self.state.machine.view()) {
                Ok(view) => Some(view),
                Err(_) => return self.invalidate_remains(),
            },
        };
        self.remains().expect("they have a seek").end_seek(view);
    }

    /// Fails the seek, and makes the next one revert first.
    pub(super) fn invalidate_remains(&mut self) {
        if let Some(remains) = self.remains() {
            remains.is_loaded = false;
            remains.end_seek(None);
        }
    }

    fn remains(&mut self) -> Option<&mut Remains<S::View>> {
        self.repairs.running.as_mut()?.remains.as_mut()
    }
}

fn checksum_of(index: Index, from: &Bytes, bytes: &Bytes, next: &Option<Bytes>) -> u64 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&(index, from.clone(), next.clone()).to_bytes());
    hasher.update(bytes);
    hasher.finalize().into()
}
