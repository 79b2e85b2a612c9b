//! Snapshots for other members, sent in parts.
//!
//! The receiver requests a part when it has staged the previous one, and has room for more. So a slow disk
//! delays the snapshot and not the member, and a broken connection costs one part.
//!
//! The sender keeps no state about a receiver's progress. A request names the snapshot, the start of the
//! part, and the checksum of everything before it. From that the sender computes the checksum of the new
//! part. A receiver that computes another value has received damaged bytes.

use super::compaction::Compaction;
use super::repair::Cause;
use super::{LogInput, Replica, fail};
use crate::integrity::RepairSource;
use crate::interface::*;
use crate::machine::{StateMachine, Stored};
use crate::metadata::{LogStart, Metadata};
use crate::peer::{Manifest, PeerMessage, SnapshotId, SnapshotPart, SnapshotRequest};
use crate::transfer::{InvalidPart, Part, StagingStep};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::task::Poll;
use std::time::Duration;
use synod_protocols::log::{Index, LogAnswer};
use synod_protocols::{NodeId, Time};

/// Maximum number of views kept for peers. Further requests are told to try again later.
const VIEWS_MAX: usize = 4;
/// Time without requests after which a view is closed.
const VIEW_IDLE: Duration = Duration::from_secs(10);
/// Time for which a new view is shared with other peers. An older view would need more log entries after it,
/// and the log cannot be compacted meanwhile.
const VIEW_SHARED: Duration = Duration::from_secs(2);
/// Number of consecutive damaged parts after which the member begins the snapshot again.
const DAMAGED_MAX: u32 = 3;
/// Maximum number of unanswered requests after which a repair asks the next peer. It begins with one, and
/// allows one more in each round, because a peer may need long to open a view.
const UNANSWERED_MAX: u32 = 64;
/// Interval between two calls of [`StateMachine::poll_staging`] while the disk is behind.
const STAGING_POLL: Duration = Duration::from_millis(5);
/// Interval between two calls of [`StateMachine::poll_read`] for a part that is not ready.
const READ_POLL: Duration = Duration::from_millis(2);

/// A view of the state machine that is being sent to peers.
struct Served<V> {
    id: SnapshotId,
    index: Index,
    manifest: Bytes,
    view: V,
    opened: Time,
    used: Time,
    /// True until the step that has opened the view is known to have ended.
    is_new: bool,
    /// True from a request that found the view unready until the first part is sent.
    is_awaited: bool,
    /// True if the latest part that was sent is its last one. It then only waits for retries.
    is_sent: bool,
}

pub(super) struct Serving<V> {
    views: Vec<Served<V>>,
    opened: u64,
    /// The last request of each peer whose part is being read, with its view.
    reading: BTreeMap<NodeId, (SnapshotId, SnapshotRequest)>,
    /// Time at which those parts are tried again.
    poll_at: Time,
}

impl<V> Serving<V> {
    /// Index that the oldest view covers.
    pub(super) fn oldest(&self) -> Option<Index> {
        self.views.iter().map(|view| view.index).min()
    }

    /// Excludes the step that has opened a view from its age. Writing a large view may take longer than
    /// [`VIEW_IDLE`], and the view must not expire before the peer can ask for its second part.
    fn after_opening(&mut self, now: Time) {
        for view in self.views.iter_mut().filter(|view| view.is_new && view.opened < now) {
            view.is_new = false;
            if view.opened + VIEW_SHARED <= now {
                (view.opened, view.used) = (now, now);
            }
        }
    }

    fn expire(&mut self, now: Time) {
        self.after_opening(now);
        self.views.retain(|view| view.used + VIEW_IDLE > now);
    }

    /// Closes a view that was sent completely if there is no room for another one. False if all are in use.
    fn make_room(&mut self) -> bool {
        if self.views.len() == VIEWS_MAX
            && let Some(at) = self.views.iter().position(|view| view.is_sent)
        {
            self.views.remove(at);
        }
        self.views.len() < VIEWS_MAX
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let poll = (!self.reading.is_empty()).then_some(self.poll_at);
        self.views.iter().map(|view| view.used + VIEW_IDLE).chain(poll).min()
    }
}

/// State of compaction, and of snapshots that are sent or received.
pub(super) struct SnapshotState<V> {
    pub(super) compaction: Option<Compaction>,
    pub(super) serving: Serving<V>,
    pub(super) fetch: Option<Fetch>,
}

impl<V> SnapshotState<V> {
    pub(super) fn new() -> SnapshotState<V> {
        let serving = Serving { views: Vec::new(), opened: 0, reading: BTreeMap::new(), poll_at: Time::ZERO };
        SnapshotState { compaction: None, serving, fetch: None }
    }

    /// Ends all transfers. Returns the peer and the minimum index of the snapshot that was being fetched.
    pub(super) fn cancel(&mut self) -> Option<(NodeId, Index)> {
        self.serving.views.clear();
        self.fetch.take().map(|fetch| (fetch.from, fetch.index))
    }
}

/// A snapshot that is being received.
#[derive(Debug)]
pub(super) struct Fetch {
    from: NodeId,
    /// Minimum index that the snapshot must cover.
    index: Index,
    /// Id and metadata, known after the first part.
    begun: Option<(SnapshotId, Metadata)>,
    /// Start of the next part.
    cursor: Bytes,
    /// Checksum of all previous parts.
    checksum: u32,
    damaged: u32,
    /// Number of times that the current request has timed out.
    unanswered: u32,
    /// Step that waits for the state machine's disk. `None` while a part is requested.
    pending: Option<StagingStep>,
    /// Time at which that step is tried again, or the part is requested again.
    pub(super) retry_at: Time,
}

impl Fetch {
    fn new(from: NodeId, index: Index, retry_at: Time) -> Fetch {
        let pending = Some(StagingStep::Unstage);
        Fetch {
            from,
            index,
            begun: None,
            cursor: Bytes::new(),
            checksum: 0,
            damaged: 0,
            unanswered: 0,
            pending,
            retry_at,
        }
    }

    /// Returns the peer, once it has sent a part.
    pub(super) fn sender(&self) -> Option<NodeId> {
        self.begun.as_ref().map(|_| self.from)
    }

    /// True if a request to `peer` is not answered yet.
    fn awaits(&self, peer: NodeId) -> bool {
        self.from == peer && self.pending.is_none()
    }
}

/// Sending snapshots.
impl<S: StateMachine> Replica<S> {
    pub(super) fn on_snapshot_request(
        &mut self,
        now: Time,
        to: NodeId,
        request: SnapshotRequest,
        out: &mut Outbox<S>,
    ) {
        let SnapshotRequest { id, index, .. } = request;
        self.snapshots.serving.after_opening(now);
        // A repeated request for the first part must not open one view after another on a slow disk.
        let reading = self.snapshots.serving.reading.remove(&to).filter(|(_, earlier)| *earlier == request);
        let found = match reading.map(|(view, _)| view).or(id) {
            _ if self.is_quarantined() || self.is_state_disputed() => None,
            Some(id) => self.snapshots.serving.views.iter().position(|view| view.id == id),
            None => self.view_of(now, index, out),
        };
        let Some(at) = found else {
            out.send(to, PeerMessage::SnapshotGone { id });
            return;
        };
        let served = &mut self.snapshots.serving.views[at];
        served.used = now;
        served.is_new &= id.is_none();
        served.is_awaited = !S::is_view_ready(&served.view);
        if served.is_awaited {
            // A peer that repairs its state comes back only after an election timeout.
            served.used = now + self.config.timing.election;
            out.send(to, PeerMessage::SnapshotGone { id });
            return;
        }
        let manifest = if id.is_none() { served.manifest.clone() } else { Bytes::new() };
        let from = if id.is_none() { Bytes::new() } else { request.from.clone() };
        let before = if id.is_none() { 0 } else { request.checksum };
        match self.state.machine.poll_read(&served.view, &from, self.config.limits.snapshot_part_bytes) {
            Poll::Pending => {
                self.snapshots.serving.reading.insert(to, (served.id, request));
                self.snapshots.serving.poll_at = now + READ_POLL;
            }
            Poll::Ready(Ok(Part { bytes, next })) => {
                served.is_sent = next.is_none();
                let mut part = SnapshotPart { id: served.id, manifest, from, bytes, next, checksum: 0 };
                part.checksum = part.checksum_after(before);
                out.send(to, PeerMessage::SnapshotPart(Box::new(part)));
            }
            Poll::Ready(Err(error)) => {
                self.on_state_error("the state machine cannot be read for a snapshot", &error, out);
                out.send(to, PeerMessage::SnapshotGone { id });
            }
        }
    }

    /// Sends the parts that have been read meanwhile, and closes idle views.
    pub(super) fn continue_serving(&mut self, now: Time, out: &mut Outbox<S>) {
        if self.snapshots.serving.poll_at <= now {
            for (to, (_, request)) in self.snapshots.serving.reading.clone() {
                self.on_snapshot_request(now, to, request, out);
            }
        }
        self.snapshots.serving.expire(now);
    }

    /// Returns a view that covers `index`: an open one or a new one.
    fn view_of(&mut self, now: Time, index: Index, out: &mut Outbox<S>) -> Option<usize> {
        let shared = |view: &Served<S::View>| {
            view.index >= index && (view.is_awaited || view.opened + VIEW_SHARED > now)
        };
        if let Some(at) = self.snapshots.serving.views.iter().position(shared) {
            return Some(at);
        }
        // A state machine in memory cannot leave out what it has applied since its last commit.
        self.store(now, out);
        if self.stopped
            || self.is_quarantined()
            || self.state.committed.applied < index
            || !self.snapshots.serving.make_room()
        {
            return None;
        }
        let view = match self.state.machine.view() {
            Ok(view) => view,
            Err(error) => {
                self.on_state_error("the state machine cannot be read for a snapshot", &error, out);
                return None;
            }
        };
        self.snapshots.serving.opened += 1;
        let manifest = Manifest {
            cluster: self.config.cluster,
            protocol: self.protocol.name().to_owned(),
            metadata: self.state.committed.encode(),
        };
        self.snapshots.serving.views.push(Served {
            id: SnapshotId { incarnation: self.start.incarnation, number: self.snapshots.serving.opened },
            index: self.state.committed.applied,
            manifest: manifest.encode(),
            view,
            opened: now,
            used: now,
            is_new: true,
            is_awaited: false,
            is_sent: false,
        });
        Some(self.snapshots.serving.views.len() - 1)
    }
}

/// Backups.
impl<S: StateMachine> Replica<S> {
    /// Returns the state as of the last commit, with its metadata. [`StateMachine::read`] reads it in parts.
    /// Between two calls of [`Replica::flush`], the last commit covers every entry that was applied.
    ///
    /// # Errors
    /// Errors of the state machine. The replica continues.
    pub fn view(&mut self) -> Result<(Metadata, S::View), S::Error> {
        Ok((self.state.committed.clone(), self.state.machine.view()?))
    }
}

/// Receiving snapshots.
impl<S: StateMachine> Replica<S> {
    /// Starts to fetch a snapshot from a peer, at the protocol's request.
    pub(super) fn begin_fetch(&mut self, now: Time, from: NodeId, index: Index, out: &mut Outbox<S>) {
        if from == self.config.id {
            return;
        }
        if let Some(repair) = self.repairs.quarantine() {
            repair.deferred = Some((from, index));
        } else if self.snapshots.fetch.as_ref().is_none_or(|fetch| fetch.from != from) {
            self.fetch_from(now, from, index, out);
        }
    }

    pub(super) fn fetch_from(&mut self, now: Time, from: NodeId, index: Index, out: &mut Outbox<S>) {
        // After a start, the protocol counts the entries up to the recorded commit index as delivered.
        let committed = self.log.committed;
        let index = if self.state.delivered < committed { index.max(committed) } else { index };
        self.snapshots.fetch = Some(Fetch::new(from, index, now));
        self.continue_fetch(now, out);
    }

    /// Takes the pending step if the state machine is ready for it. Without one, repeats the request.
    pub(super) fn continue_fetch(&mut self, now: Time, out: &mut Outbox<S>) {
        let Some(fetch) = &mut self.snapshots.fetch else { return };
        let Some(step) = fetch.pending else {
            fetch.unanswered = fetch.unanswered.saturating_add(1);
            let is_silent = |rounds: u32| {
                fetch.unanswered > rounds.min(UNANSWERED_MAX) + u32::from(fetch.begun.is_some())
            };
            return match self.repairs.quarantine() {
                Some(repair) if is_silent(repair.rounds) || !self.links.contains(&fetch.from) => {
                    self.restart_fetch(now)
                }
                _ => self.ask_for_part(now, out),
            };
        };
        match (self.state.machine.poll_staging(step), step) {
            (Ok(false), _) => fetch.retry_at = now + STAGING_POLL,
            (Ok(true), StagingStep::Unstage) => {
                self.state.machine.unstage();
                self.ask_for_part(now, out);
            }
            (Ok(true), StagingStep::Stage) => self.ask_for_part(now, out),
            (Ok(true), StagingStep::Install) => self.install(now, out),
            (Err(error), _) => self.on_staging_error(&error, out),
        }
    }

    /// Requests the next part, for the first time or again.
    fn ask_for_part(&mut self, now: Time, out: &mut Outbox<S>) {
        let retry_at = now + self.clients.resend_after;
        let Some(fetch) = &mut self.snapshots.fetch else { return };
        (fetch.pending, fetch.retry_at) = (None, retry_at);
        let request = SnapshotRequest {
            id: fetch.begun.as_ref().map(|(id, _)| *id),
            index: fetch.index,
            from: fetch.cursor.clone(),
            checksum: fetch.checksum,
        };
        out.send(fetch.from, PeerMessage::SnapshotRequest(request));
    }

    /// Repeats the request to a peer on a new connection. The old connection may have lost it.
    pub(super) fn ask_again_on(&mut self, now: Time, peer: NodeId, out: &mut Outbox<S>) {
        if self.snapshots.fetch.as_ref().is_some_and(|fetch| fetch.awaits(peer)) {
            self.ask_for_part(now, out);
        }
    }

    pub(super) fn on_snapshot_gone(&mut self, now: Time, from: NodeId, id: Option<SnapshotId>) {
        let asked = |fetch: &&mut Fetch| fetch.awaits(from) && fetch.begun.as_ref().map(|(id, _)| *id) == id;
        if self.snapshots.fetch.as_mut().filter(asked).is_some() {
            self.restart_fetch(now);
        }
    }

    /// Requests the snapshot again from its beginning, after a short delay. A repair asks the next peer.
    fn restart_fetch(&mut self, now: Time) {
        let retry_at = now + self.config.timing.heartbeat;
        let failed = self.snapshots.fetch.take().filter(|_| !self.is_quarantined());
        self.snapshots.fetch = failed.map(|fetch| Fetch::new(fetch.from, fetch.index, retry_at));
    }

    pub(super) fn on_snapshot_part(
        &mut self,
        now: Time,
        from: NodeId,
        part: SnapshotPart,
        out: &mut Outbox<S>,
    ) {
        let Some(fetch) = self.snapshots.fetch.as_mut().filter(|fetch| fetch.awaits(from)) else { return };
        let first = fetch.begun.is_none();
        // Ignore duplicates and answers to earlier requests.
        if fetch.begun.as_ref().is_some_and(|(id, _)| *id != part.id)
            || part.from != fetch.cursor
            || first == part.manifest.is_empty()
        {
            return;
        }
        let checksum = part.checksum_after(fetch.checksum);
        if checksum != part.checksum {
            fetch.damaged += 1;
            let why = "a part was damaged on its way".to_owned();
            let must_restart = fetch.damaged >= DAMAGED_MAX;
            out.notices.push(Notice::SnapshotRefused { from, why });
            if must_restart {
                self.restart_fetch(now);
            } else {
                self.ask_for_part(now, out);
            }
            return;
        }
        if first {
            match self.read_manifest(&part.manifest) {
                Ok(metadata) => {
                    let fetch = self.snapshots.fetch.as_mut().expect("it was just there");
                    fetch.begun = Some((part.id, metadata));
                }
                Err(why) => {
                    out.notices.push(Notice::SnapshotRefused { from, why });
                    return self.restart_fetch(now);
                }
            }
        }
        match self.state.machine.stage(first, part.bytes) {
            Ok(Ok(())) => {}
            Ok(Err(InvalidPart(why))) => {
                out.notices.push(Notice::SnapshotRefused { from, why });
                return self.restart_fetch(now);
            }
            Err(error) => return self.on_staging_error(&error, out),
        }
        let fetch = self.snapshots.fetch.as_mut().expect("it was just there");
        if part.next.is_none() && self.state.machine.is_staged_altered() {
            return self.refuse_altered(now, from, out);
        }
        fetch.checksum = checksum;
        (fetch.damaged, fetch.unanswered) = (0, 0);
        fetch.pending = Some(if part.next.is_some() { StagingStep::Stage } else { StagingStep::Install });
        fetch.cursor = part.next.unwrap_or_default();
        self.continue_fetch(now, out);
    }

    /// Refuses the snapshot of an altered state, and requests a comparison so that its sender notices.
    fn refuse_altered(&mut self, now: Time, from: NodeId, out: &mut Outbox<S>) {
        if let Some(Fetch { begun: Some((_, metadata)), .. }) = &self.snapshots.fetch {
            let request = PeerMessage::Compare { after: metadata.comparison.index };
            match self.log_status.leader {
                Some(_) => self.send_to_leader(now, request, out),
                // A follower of Zab names no leader until it has the snapshot, which that leader sends.
                None => out.send(from, request),
            }
        }
        let why = "it does not match its running checksum. Check the memory of both members".to_owned();
        out.notices.push(Notice::SnapshotRefused { from, why });
        self.restart_fetch(now);
    }

    /// Decodes and checks the manifest of a snapshot.
    fn read_manifest(&self, manifest: &Bytes) -> Result<Metadata, String> {
        let malformed = |why| format!("its manifest cannot be decoded: {why}");
        let Manifest { cluster, protocol, metadata } =
            Manifest::decode(manifest.clone()).map_err(malformed)?;
        if cluster != self.config.cluster {
            return Err(format!(
                "it belongs to cluster {:x}, but this member belongs to cluster {:x}",
                cluster.0, self.config.cluster.0
            ));
        }
        if protocol != self.protocol.name() {
            return Err(format!(
                "it belongs to the protocol {protocol:?}, but this member uses {:?}",
                self.protocol.name()
            ));
        }
        self.config.limits.versions.check(&metadata).map_err(|why| why.to_string())?;
        let metadata = Metadata::decode(metadata).map_err(malformed)?;
        let wanted = self.snapshots.fetch.as_ref().map_or(Index::ZERO, |fetch| fetch.index);
        if metadata.applied < wanted {
            return Err(format!("it covers the log up to {}, but {wanted} is needed", metadata.applied));
        }
        Ok(metadata)
    }

    /// Replaces the state by the complete snapshot.
    fn install(&mut self, now: Time, out: &mut Outbox<S>) {
        if self.log.writer.durable() < self.started {
            // The log must first record that this member has started.
            return self.restart_fetch(now);
        }
        let fetch = self.snapshots.fetch.take().expect("a fetch ends with its last part");
        let (_, metadata) = fetch.begun.expect("it has begun");
        let point = metadata.point();
        let source = RepairSource::Peer(fetch.from);
        // A log under repair needs the snapshot even if the state is the same.
        if point.index < self.state.delivered
            || point.index <= self.state.delivered.min(self.log_status.committed)
        {
            // The log itself has reached that point in the meantime.
            return match self.is_quarantined() {
                true => self.install_repaired(now, metadata, source, out),
                false => self.state.machine.unstage(),
            };
        }
        assert!(point.index >= self.state.metadata.applied, "a snapshot does not turn the state back");
        let base = Some(point.clone());
        let index = point.index;
        let log_start = LogStart { base, installed: index, replaced: index, ..self.state.log_start };
        if !self.replace_state(metadata, log_start, out) {
            return;
        }
        self.log.record_start(self.state.log_start.clone());
        (self.state.delivered, self.state.received) = (index, index);
        self.log.writer.segments().cover(&point);
        out.notices.push(Notice::Installed { from: fetch.from, point: point.clone() });
        self.end_quarantine(now, source, LogInput::Answer(LogAnswer::Snapshot { point }), out);
        self.serve_reads(out);
    }

    /// Replaces the state by the staged one. Returns false if that has failed.
    pub(super) fn replace_state(
        &mut self,
        metadata: Metadata,
        log_start: LogStart,
        out: &mut Outbox<S>,
    ) -> bool {
        let own = log_start.encode();
        if let Err(error) =
            self.state.machine.install(Stored { replicated: metadata.encode(), own: own.clone() })
        {
            // The state machine may now have either state.
            match self.state.machine.damage() {
                Some(damage) => {
                    self.begin_repair(Cause::Lost, damage, out);
                    self.invalidate_remains();
                    self.on_staging_error(&error, out);
                }
                None => self.stop(format!("a snapshot cannot be installed: {error}"), out),
            }
            return false;
        }
        // This ended the state machine's persist.
        self.snapshots.compaction = None;
        (self.state.log_start, self.state.log_start_encoded) = (log_start, own);
        let was_corrupt = self.comparison().is_corrupt;
        self.state.reset(metadata);
        self.digests.cancel();
        self.announce_alarm(was_corrupt, out);
        // Commands of this member's clients that the new state includes were applied elsewhere. Their
        // responses are unknown.
        let next = self.state.metadata.dedup.next(self.config.id, self.start);
        while let Some(first) = self.clients.outgoing.first_outstanding().filter(|first| *first < next) {
            if let Some(ticket) = self.clients.outgoing.on_applied(first) {
                fail(ticket, ClientError::Timeout, out);
            }
        }
        true
    }
}
