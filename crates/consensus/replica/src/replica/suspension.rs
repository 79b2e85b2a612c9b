//! Repair without a leader, for a member that starts with damage in entries that its state has not applied.
//!
//! A protocol drops such a log, and abstains until a leader has sent it again. If a majority did that, no
//! leader could be elected, and intact copies would be gone. So the member *suspends* its protocol, keeps its
//! log, and asks its peers for their progress:
//!
//! - If a peer leads, the protocol drops the log and repairs it as usual.
//! - Otherwise the member applies the committed entries of its [fragments](crate::fragments). It crosses each
//!   loss with a snapshot of a peer, which may be suspended too. When the state covers the last loss, the
//!   protocol recovers from the last fragment, and votes again.
//!
//! # Safety
//! A suspended protocol sends and records nothing, so its peers see a member that is down. The state takes
//! only committed entries. The suspension ends with the recovery that a start would make from the same log
//! and state. So the member votes only with all entries that it has acknowledged, see [`crate::survey`].
//! The log is not compacted meanwhile, so a start after a crash finds the same damage.
//!
//! # Limitations
//! Protocol-aware recovery (Alagappan et al., FAST 2018, section 3.4) also decides about damaged entries that
//! are not known to be committed. Here they need a leader.

use super::salvage::entries;
use super::{LogInput, Replica};
use crate::any_log::{AnyLog, LogEffects};
use crate::fragments::{Fragment, Fragments};
use crate::integrity::IntegrityEvent;
use crate::interface::{Notice, Outbox};
use crate::machine::StateMachine;
use crate::peer::PeerMessage;
use crate::startup::log_config;
use std::collections::BTreeMap;
use synod_protocols::log::{Index, LogBase, LogEvent, LogRequest, Refusal, Role, SnapshotPoint, Timing};
use synod_protocols::{LinkSession, NodeId, Recovery, StorageFault, Time};

/// Number of election timeouts before the first request. By then an intact majority usually has a leader,
/// and a leader that depended on this member has stepped down.
const ELECTIONS_BEFORE_REQUEST: u32 = 2;
/// Number of requests without an offer after which the operator is told. There is one per election timeout.
const REQUESTS_BLOCKED: u32 = 20;

/// State of a member whose protocol is suspended.
pub(super) struct Suspension {
    pub(super) fragments: Fragments,
    /// Time of the next request to the peers.
    pub(super) request_at: Time,
    /// Number of consecutive requests without an offer.
    requests: u32,
    /// Peer whose state reaches another fragment, and its last applied entry.
    offer: Option<(NodeId, Index)>,
    has_leader: bool,
    /// Last entry of the state when the fragments were last applied.
    applied: Option<Index>,
    /// Connections of which the protocol must be told.
    sessions: BTreeMap<NodeId, LinkSession>,
}

impl Suspension {
    pub(super) fn new(fragments: Fragments, timing: Timing, now: Time) -> Box<Suspension> {
        Box::new(Suspension {
            fragments,
            request_at: now + timing.election * ELECTIONS_BEFORE_REQUEST + timing.heartbeat,
            requests: 0,
            offer: None,
            has_leader: false,
            applied: None,
            sessions: BTreeMap::new(),
        })
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.requests >= REQUESTS_BLOCKED
    }

    /// Handles an input in place of the protocol.
    pub(super) fn step(&mut self, input: LogInput) -> Option<LogEvent> {
        match input {
            LogInput::LinkUp { peer, session } => _ = self.sessions.insert(peer, session),
            LogInput::LinkDown { peer } => _ = self.sessions.remove(&peer),
            LogInput::Request(
                LogRequest::Propose { ticket, .. }
                | LogRequest::Read { ticket }
                | LogRequest::TransferLeadership { ticket, .. }
                | LogRequest::ChangeMembership { ticket, .. },
            ) => return Some(LogEvent::Refused { ticket, why: Refusal::NotLeader { leader: None } }),
            _ => {}
        }
        None
    }
}

impl<S: StateMachine> Replica<S> {
    pub(super) fn on_progress_request(&self, from: NodeId, out: &mut Outbox<S>) {
        let is_usable = !self.is_quarantined() && !self.is_state_disputed();
        let applied = if is_usable { self.applied() } else { Index::ZERO };
        out.send(from, PeerMessage::Progress { applied, is_leader: self.log_status.role == Role::Leader });
    }

    pub(super) fn on_progress(&mut self, from: NodeId, applied: Index, is_leader: bool) {
        let Some(suspension) = &mut self.suspension else { return };
        suspension.has_leader |= is_leader;
        // Stay with one peer, because another one would begin the snapshot again.
        if suspension.offer.is_none_or(|(peer, _)| peer == from) {
            let needed = suspension.fragments.needed_after(self.state.metadata.applied);
            suspension.offer = needed.filter(|needed| *needed <= applied).map(|_| (from, applied));
        }
    }

    /// Takes all steps of a suspension that are due.
    pub(super) fn continue_suspension(&mut self, now: Time, out: &mut Outbox<S>) {
        if self.suspension.is_none() || self.stopped {
            return;
        }
        self.apply_fragments(now, out);
        self.store(now, out);
        let Some(suspension) = self.suspension.as_ref().filter(|_| !self.stopped) else { return };
        let is_covered = !self.is_quarantined()
            && suspension.fragments.last.extent.is_reached(self.applied(), self.state.log_start.installed);
        if is_covered || suspension.has_leader {
            self.end_suspension(now, is_covered, out);
        } else if suspension.request_at <= now {
            self.request_progress(now, out);
        }
    }

    /// Applies the committed entries before the last loss, as far as they continue the state.
    fn apply_fragments(&mut self, now: Time, out: &mut Outbox<S>) {
        for at in 0.. {
            let applied = self.applied();
            let is_usable = !self.stopped && !self.is_quarantined();
            let is_due = |suspension: &&Suspension| is_usable && suspension.applied != Some(applied);
            let Some(Suspension { fragments, .. }) = self.suspension.as_deref().filter(is_due) else {
                return;
            };
            let Some(fragment) = fragments.earlier.get(at) else { break };
            if fragment.extent.is_reached(applied, self.state.log_start.installed) {
                let log = self.log_of(now, fragment);
                let end = fragments.committed_in(fragment, &log.status()).next();
                let committed = entries(&*log, applied.next(), end);
                if !committed.entries.is_empty() {
                    self.state.delivered = self.state.delivered.max(committed.last());
                    self.on_committed(now, committed, out);
                }
            }
        }
        if let Some(suspension) = &mut self.suspension {
            suspension.applied = Some(self.state.metadata.applied);
        }
    }

    /// Returns the log that a fragment has after the state, with all entries in memory.
    fn log_of(&self, now: Time, fragment: &Fragment) -> Box<dyn AnyLog> {
        let mut config = log_config(&self.config);
        config.limits.tail_bytes_max = usize::MAX;
        let installed = self.state.log_start.installed;
        let base = LogBase { applied: self.applied(), snapshot: self.applied_point(), installed };
        let from = Recovery::Resume { records: &mut fragment.records.iter().cloned() };
        self.protocol.recover(config, from, base, now, &mut LogEffects::default())
    }

    /// Accepts the offer from the last request, which no leader has answered, and asks again.
    fn request_progress(&mut self, now: Time, out: &mut Outbox<S>) {
        let Some(suspension) = &mut self.suspension else { return };
        suspension.request_at = now + self.config.timing.election;
        self.links.iter().for_each(|peer| out.send(*peer, PeerMessage::ProgressRequest));
        let needed = suspension.fragments.needed_after(self.state.metadata.applied);
        suspension.offer.take_if(|(peer, applied)| Some(*applied) < needed || !self.links.contains(peer));
        if let Some(((peer, _), needed)) = suspension.offer.zip(needed) {
            suspension.requests = 0;
            if !self.is_quarantined() {
                self.begin_fetch(now, peer, needed, out);
            }
        } else {
            suspension.requests = suspension.requests.saturating_add(1);
            if suspension.requests == REQUESTS_BLOCKED {
                out.notices.push(Notice::Integrity(IntegrityEvent::LogBlocked));
            }
        }
    }

    /// Recovers the protocol from the last fragment. It is told of the loss unless the state covers that.
    fn end_suspension(&mut self, now: Time, is_covered: bool, out: &mut Outbox<S>) {
        let Some(suspension) = self.suspension.take() else { return };
        let Fragment { records, committed, .. } = suspension.fragments.last;
        if self.snapshots.fetch.take().is_some() {
            self.state.machine.unstage();
        }
        if is_covered {
            self.state.log_start.base = self.applied_point();
            self.state.log_start_encoded = self.state.log_start.encode();
        }
        self.log.committed = if is_covered { committed } else { Index::ZERO };
        let config = log_config(&self.config);
        let start = &self.state.log_start;
        let applied = self.applied().max(self.log.committed);
        let base = LogBase { applied, snapshot: start.base.clone(), installed: start.installed };
        let mut records = (!is_covered).then_some(None).into_iter().chain(records.into_iter().map(Some));
        let from = Recovery::Damaged { records: &mut records };
        self.process = self.protocol.recover(config, from, base, now, &mut self.effects);
        self.log_status = self.process.status();
        self.absorb_recovery(now, out);
        for (peer, session) in suspension.sessions {
            self.drive(now, LogInput::LinkUp { peer, session }, out);
        }
        if self.log.is_full {
            self.drive(now, LogInput::StorageFault(StorageFault::Full), out);
        }
    }

    fn applied_point(&self) -> Option<SnapshotPoint> {
        (self.applied() > Index::ZERO).then(|| self.state.metadata.point())
    }
}
