//! One member's replica of a causal or eventual keyspace, without I/O: log frames, group commit, release of
//! effects.
//!
//! [`WeakNode`] runs a causal or eventual process, as [`Replica`](synod_replica::Replica) runs a replicated
//! log. It is simpler: the process itself holds the objects, so there is no state machine. Only scrubbing
//! reads the log while it runs, and no requests are forwarded. Its log has the same frames, and the same
//! scan recovers it. The [`host`] runs one for each keyspace.
//!
//! # The log
//!
//! The log holds every record since the last checkpoint. A checkpoint is a [`Record::Everything`] in a
//! `Restated` frame at the beginning of a segment. Once it is durable, the segments before it
//! are removed. So the first existing segment has number 1 or begins with a checkpoint; anything else is
//! damage.
//!
//! The process writes a new checkpoint when the records after the last one exceed a configured size and twice
//! the size of that checkpoint. So a log is never much longer than three checkpoints, and each byte is
//! rewritten half a time at most. A large merge is written as a checkpoint too, because its own record would
//! be in memory beside the checkpoint that follows it, and beside the previous one at the next start.
//!
//! # Damage
//!
//! A running replica has everything in memory, so it replaces damaged segments with a checkpoint.
//!
//! A log that has lost records at a start is never written to, and the process abstains. The host can then
//! let it [join again](WeakNode::rejoin) with a new log.

mod error;
mod found;
pub mod host;
mod members;
mod salvage;

pub use error::WeakError;
use found::Found;
pub use members::Loss;
use members::{Digests, keepers, roster_changes};
pub use salvage::{WeakLog, verify_log};

use std::time::Duration;
use synod_protocols::log::Ticket;
use synod_protocols::release::{Held, Local};
use synod_protocols::weak::{self, Event, Message, Record, Refusal, Request, WeakReplica};
use synod_protocols::{Effects, Incarnation, Input, NodeId, Recovery, StorageFault, Time, Wire};
use synod_replica::frame::LogIdentity;
use synod_replica::incarnations::{Incarnations, Start};
use synod_replica::scrub::{LogScrub, Scrubber};
use synod_replica::writer::{Volume, Writer};
use synod_replica::{ClusterId, Disk, DiskCommand, DiskFault, DiskReply, StartError};

/// Time for which the log must be idle before a mark covers its last frame.
const MARK_DELAY: Duration = Duration::from_millis(20);
/// Interval between attempts to append while the disk is full.
const FULL_RETRY: Duration = Duration::from_millis(500);
/// Size of the records that wait for the disk, in multiples of `batch_bytes_max`, beyond which it is behind.
const BACKLOG_BATCHES_MAX: usize = 64;
/// Ratio of the objects' memory to that of the smallest merge that is written as a checkpoint.
const LARGE_MERGE_DIVISOR: usize = 8;
/// Duration of one append after which the disk is stalled.
const STALLED_AFTER: Duration = Duration::from_secs(10);

/// Meaning of a log without records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blank {
    /// The keyspace is new, and this member is one of its founders.
    Bootstraps,
    /// The member has not been added yet.
    Joins,
    /// The disk was lost: this member has already taken part in this keyspace.
    Lost,
}

/// Configuration of a [`WeakNode`].
#[derive(Clone, Debug)]
pub struct WeakNodeConfig {
    /// Configuration of the process. Its incarnation must be higher than any earlier one of the member.
    pub replica: weak::Config,
    /// Meaning of a log without records.
    pub blank: Blank,
    /// Random [salt](synod_replica::frame) for a new log. An existing log keeps its own. Clients must not be
    /// able to predict it.
    pub salt: u64,
    /// Size of one segment in bytes. A larger write gets a segment of its own size.
    pub segment_bytes: u64,
    /// Maximum bytes of one disk write, unless a single step is larger.
    pub batch_bytes_max: usize,
    /// Minimum bytes of records after the last checkpoint before a new one is written.
    pub compact_bytes: u64,
    /// Maximum rate at which scrubbing reads the log, in bytes per second.
    pub scrub_bytes_per_second: u64,
}

/// Effects that a [`WeakNode`] requests.
#[derive(Debug, Default)]
pub struct WeakOutbox {
    /// Disk commands, in order. Each is answered by [`WeakNode::on_disk`].
    pub disk: Vec<DiskCommand>,
    /// Messages to other members, in order.
    pub sends: Vec<(NodeId, Message)>,
    /// Events for the host, in order.
    pub events: Vec<Event>,
    /// Notices about the disk.
    pub notices: Vec<WeakNotice>,
}

/// A notice for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WeakNotice {
    /// The disk is full. Writes are refused.
    DiskFull,
    /// The disk has space again.
    DiskCleared,
    /// The log is damaged, but the replica has the contents in memory. The text gives the location.
    Damaged(String),
    /// A checkpoint has replaced the damaged segments.
    Repaired,
    /// The disk failed and its contents are unknown. The host must stop the member.
    Failed(String),
}

/// Statistics of this incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WeakStats {
    /// Number of log syncs.
    pub syncs: u64,
    /// Bytes written to the log.
    pub bytes_written: u64,
    /// Size of the log in bytes: the last checkpoint and the records after it.
    pub log_bytes: u64,
    /// Number of checkpoints that have shortened the log.
    pub compactions: u64,
    /// See [`WeakReplica::buffered_bytes`].
    pub buffered_bytes: u64,
}

/// A replica's part of the memory of all weak keyspaces, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Share {
    /// Limit of its objects.
    room_bytes: usize,
    /// Limit of its updates that wait for members or for their dependencies.
    buffer_bytes_max: usize,
    /// Limit of its records that wait for the disk.
    backlog_bytes_max: usize,
}

/// Progress of the disk. It limits the records and effects that wait for a sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pace {
    Normal,
    /// Writes are refused and peers' updates dropped, until no records wait. A pull then leaves in time.
    Behind,
    /// Also, reads are refused, and nothing is sent.
    Stalled,
}

/// One member of a causal or eventual keyspace, without I/O: a replica, its log, and the effects that wait
/// for a sync.
#[derive(Debug)]
pub struct WeakNode<P: WeakReplica> {
    process: P,
    /// The current start only, without a nonce. The member's own log detects copies of the directory.
    starts: Incarnations,
    effects: Effects<P>,
    held: Held<P::Message, P::Event>,
    /// `None` if the log is damaged.
    writer: Option<Writer>,
    /// Description of the damage, if any.
    damage: Option<String>,
    scrubber: Scrubber,
    /// Sequence number of the last frame that comes before all records; zero if the log had records.
    last_blank_frame: u64,
    compact_bytes: u64,
    backlog_bytes_max: usize,
    /// The latest part of the member's memory, if the host shares that.
    share: Option<Share>,
    /// Start of the append in flight.
    appending_since: Option<Time>,
    pace: Pace,
    /// True while a checkpoint is being written.
    is_compacting: bool,
    compactions: u64,
    is_full: bool,
    full_until: Option<Time>,
    mark_at: Option<Time>,
    next_ticket: u64,
    is_stopped: bool,
}

/// Start and recovery.
impl<P: WeakReplica> WeakNode<P> {
    /// Recovers the process from its log, and prepares the log for new frames.
    ///
    /// # Errors
    /// - [`StartError::Disk`] if the disk fails
    /// - [`StartError::Foreign`] if the log belongs to another member, or was written by a newer version
    ///
    /// Damage is not an error: the process abstains, and [`WeakNode::damage`] describes the damage.
    pub fn start(
        config: WeakNodeConfig,
        disk: &mut dyn Disk,
        now: Time,
        out: &mut WeakOutbox,
    ) -> Result<Self, StartError> {
        let found = Found::read(disk, Self::identity(&config), config.blank, Some(config.salt))?;
        found.contents.replay(disk, |records| Self::recover(config, found, records, now, out))
    }

    /// Starts a replica with a new log on the empty `disk`, in place of the log on `damaged`.
    ///
    /// The replica keeps the records before the damage. Like a new member, it serves nothing until it has
    /// caught up with a complete peer. Later updates that reached no peer are lost.
    ///
    /// The damaged log cannot tell which update ids were used. So the configured incarnation must be above
    /// that of every earlier [origin](weak::Replica::origin) of this replica.
    ///
    /// # Errors
    /// As [`WeakNode::start`]. A foreign log on `damaged` counts as empty.
    pub fn rejoin(
        config: WeakNodeConfig,
        damaged: &mut dyn Disk,
        disk: &mut dyn Disk,
        now: Time,
        out: &mut WeakOutbox,
    ) -> Result<Self, StartError> {
        let identity = Self::identity(&config);
        let mut found = Found::read(disk, identity, Blank::Joins, Some(config.salt))?;
        found.contents.is_empty = false;
        let origin = weak::Origin { node: config.replica.id, since: config.replica.incarnation };
        let began = Some(Record::Began { origin, is_joining: true });
        let recover = |kept: &mut dyn Iterator<Item = Option<Record>>| {
            // Later records may depend on the lost ones.
            Self::recover(config, found, &mut kept.take_while(Option::is_some).chain([began]), now, out)
        };
        let mut node = match Found::read(damaged, identity, Blank::Lost, None) {
            Ok(old) => old.contents.replay(damaged, recover)?,
            Err(StartError::Foreign { .. }) => recover(&mut std::iter::empty()),
            Err(error) => return Err(error),
        };
        node.last_blank_frame = node.writer.as_ref().map_or(0, Writer::last_sequence);
        node.compact(now, out);
        Ok(node)
    }

    fn identity(WeakNodeConfig { replica, .. }: &WeakNodeConfig) -> LogIdentity {
        LogIdentity {
            cluster: log_number(replica.cluster, replica.keyspace),
            node: replica.id,
            protocol: P::NAME,
        }
    }

    fn recover(
        config: WeakNodeConfig,
        found: Found,
        records: &mut dyn Iterator<Item = Option<Record>>,
        now: Time,
        out: &mut WeakOutbox,
    ) -> Self {
        let identity = Self::identity(&config);
        let WeakNodeConfig { mut replica, blank, segment_bytes, batch_bytes_max, compact_bytes, .. } = config;
        // Incarnation numbers must be unique, whatever number the host passes.
        replica.incarnation = replica.incarnation.max(Incarnation(found.incarnation.0 + 1));
        let start = Start { incarnation: replica.incarnation, nonce: 0 };
        let mut starts = Incarnations::default();
        starts.begin(start, 0);
        let mut effects = Effects::new();
        let blank_end = found.end.filter(|_| found.contents.is_empty);
        let process = match (&found.damage, blank) {
            (Some(_), _) => P::recover(replica, Recovery::Damaged { records }, (), now, &mut effects),
            (None, Blank::Bootstraps) if found.contents.is_empty => {
                P::recover(replica, Recovery::First, (), now, &mut effects)
            }
            (None, Blank::Joins) if found.contents.is_empty => {
                P::recover(replica, Recovery::Join, (), now, &mut effects)
            }
            (None, _) => {
                let mut records = records.flatten();
                P::recover(replica, Recovery::Resume { records: &mut records }, (), now, &mut effects)
            }
        };
        let writer = found.end.map(|end| {
            let mut writer = Writer::new(identity, segment_bytes, batch_bytes_max, end, found.index);
            writer.push_started(start);
            writer
        });
        let mut node = WeakNode {
            process,
            starts,
            effects,
            held: Held::default(),
            writer,
            damage: found.damage,
            scrubber: Scrubber::new(config.scrub_bytes_per_second, None, now),
            last_blank_frame: blank_end.map_or(0, |end| end.next_sequence),
            compact_bytes,
            backlog_bytes_max: batch_bytes_max.saturating_mul(BACKLOG_BATCHES_MAX),
            share: None,
            appending_since: None,
            pace: Pace::Normal,
            is_compacting: false,
            compactions: 0,
            is_full: false,
            full_until: None,
            mark_at: None,
            next_ticket: 1,
            is_stopped: false,
        };
        node.absorb(out);
        if let Some(what) = found.bad_header {
            node.on_damaged(what, out);
        }
        node
    }
}

/// Derives a log's number from its cluster and keyspace, so that logs of different keyspaces are rejected
/// like those of different clusters.
fn log_number(cluster: weak::ClusterId, keyspace: weak::KeyspaceId) -> ClusterId {
    ClusterId(synod_protocols::rng::keyed(cluster.0, keyspace.0, 0))
}

/// Status.
impl<P: WeakReplica> WeakNode<P> {
    /// The process.
    pub fn process(&self) -> &P {
        &self.process
    }

    /// Description of the damage to the log, if any.
    pub fn damage(&self) -> Option<&str> {
        self.damage.as_deref()
    }

    /// Statistics of this incarnation.
    pub fn stats(&self) -> WeakStats {
        let writer = self.writer.as_ref();
        let volume = writer.map(Writer::volume).unwrap_or_default();
        WeakStats {
            syncs: writer.map_or(0, Writer::syncs),
            bytes_written: writer.map_or(0, Writer::bytes_written),
            log_bytes: volume.everything + volume.since,
            compactions: self.compactions,
            buffered_bytes: self.process.buffered_bytes() as u64,
        }
    }

    /// Requests a fresh scrubbing pass. Returns the value of [`LogScrub::passes`] when it is complete. A
    /// replica that abstains makes no passes, and returns zero.
    pub fn scrub_now(&mut self) -> u64 {
        if self.writer.is_some() { self.scrubber.request_pass() } else { 0 }
    }

    /// Progress of the log's scrubbing and repair.
    pub fn log_scrub(&self) -> LogScrub {
        self.scrubber.progress()
    }

    /// True if the first records of the log are durable.
    pub fn has_begun(&self) -> bool {
        self.writer.as_ref().is_some_and(|writer| writer.durable() > self.last_blank_frame)
    }

    /// Time at which the replica needs [`WeakNode::flush`] even if nothing arrives.
    pub fn deadline(&self) -> Option<Time> {
        let all = [self.process.deadline(), self.full_until, self.mark_at, self.scrubber.deadline()];
        if self.is_stopped { None } else { all.into_iter().flatten().min() }
    }
}

/// Inputs and disk replies.
impl<P: WeakReplica> WeakNode<P> {
    /// Handles one input.
    pub fn step(&mut self, now: Time, input: Input<P>, out: &mut WeakOutbox) {
        if self.is_stopped {
            return;
        }
        self.pace = self.pace_at(now);
        match (&input, self.pace) {
            (Input::LinkDown { peer }, _) => self.held.forget(*peer),
            // One lost part would waste a whole answer.
            (_, Pace::Normal) | (Input::Message { message: Message::Part { .. }, .. }, _) => {}
            // Peers do not slow down for this disk. Gossip repeats the contents of their messages.
            (Input::Message { .. }, _) => return,
            (Input::Request(Request::Write { ticket, .. }), _)
            | (Input::Request(Request::Read { ticket, .. }), Pace::Stalled) => {
                let why = if self.is_full { Refusal::Full } else { Refusal::Busy };
                return out.events.push(Event::Refused { ticket: *ticket, why });
            }
            _ => {}
        }
        self.process.step(now, input, &mut self.effects);
        if self.pace == Pace::Stalled {
            self.effects.sends.clear();
        }
        if self.effects.records.iter().any(|record| self.is_large_merge(record)) {
            // The checkpoint has the effect of all records of this step.
            self.effects.records.clear();
            return self.compact(now, out);
        }
        self.absorb(out);
    }

    /// Ends a batch of inputs: handles elapsed deadlines, and starts a disk write if one waits and none is in
    /// flight.
    pub fn flush(&mut self, now: Time, out: &mut WeakOutbox) {
        if self.process.deadline().is_some_and(|deadline| deadline <= now) {
            self.step(now, Input::Timeout, out);
        }
        if self.wants_compaction() {
            self.compact(now, out);
        }
        self.append(now, out);
        if let Some(writer) = self.writer.as_ref().filter(|_| !self.is_stopped) {
            // There are no other reads, so one ticket is enough.
            out.disk.extend(self.scrubber.next_read(now, Ticket(0), writer));
        }
    }

    /// Handles a reply from the disk.
    pub fn on_disk(&mut self, now: Time, reply: DiskReply, out: &mut WeakOutbox) {
        match reply {
            DiskReply::Appended { ticket, result } => self.on_appended(now, ticket, result, out),
            DiskReply::Removed { result: Err(fault), .. } => self.fail(&fault, out),
            DiskReply::Removed { .. } => {}
            DiskReply::Read { result, .. } => {
                if let Some(what) =
                    self.writer.as_ref().and_then(|writer| self.scrubber.on_read(result, writer))
                {
                    self.on_damaged(what, out);
                }
            }
        }
    }

    fn set_share(&mut self, now: Time, share: Share, out: &mut WeakOutbox) {
        if self.share.replace(share) != Some(share) {
            let Share { room_bytes, buffer_bytes_max, .. } = share;
            self.step(now, Input::Request(Request::SetMemory { room_bytes, buffer_bytes_max }), out);
        }
    }

    fn backlog_bytes(&self) -> usize {
        self.writer.as_ref().map_or(0, Writer::backlog_bytes)
    }

    /// Estimated memory of all that a checkpoint contains, in bytes.
    fn live_bytes(&self) -> usize {
        self.process.replica().store().memory_bytes() + self.process.buffered_bytes()
    }

    fn is_large_merge(&self, record: &Record) -> bool {
        let Record::Merged { changes, .. } = record else { return false };
        let bytes = changes.memory_bytes();
        bytes as u64 > self.compact_bytes && bytes > self.live_bytes() / LARGE_MERGE_DIVISOR
    }

    fn on_damaged(&mut self, what: String, out: &mut WeakOutbox) {
        if let Some(writer) = &self.writer {
            self.scrubber.begin_repair(writer);
            out.notices.push(WeakNotice::Damaged(what));
        }
    }

    fn compact(&mut self, now: Time, out: &mut WeakOutbox) {
        self.is_compacting = true;
        self.step(now, Input::Request(Request::Compact), out);
    }

    fn pace_at(&self, now: Time) -> Pace {
        let shared = self.share.map_or(usize::MAX, |share| share.backlog_bytes_max);
        let bytes_max = if self.pace == Pace::Normal { self.backlog_bytes_max.min(shared) } else { 0 };
        if self.appending_since.is_some_and(|since| now.since(since) > STALLED_AFTER) {
            Pace::Stalled
        } else if self.backlog_bytes() > bytes_max {
            Pace::Behind
        } else {
            Pace::Normal
        }
    }

    /// Distributes the effects of one step.
    fn absorb(&mut self, out: &mut WeakOutbox) {
        let live_bytes = self.live_bytes();
        let Some(writer) = &mut self.writer else {
            // A process that abstains answers its clients, but sends no messages.
            out.events.extend(self.effects.events.drain(..).map(|emit| emit.event));
            return self.effects.clear();
        };
        let mut records = std::mem::take(&mut self.effects.records);
        while let Some(at) = records.iter().position(|record| matches!(record, Record::Everything { .. })) {
            let mut rest = records.split_off(at);
            push(writer, &mut records);
            writer.push_everything(&self.starts, &rest.remove(0), live_bytes);
            records = rest;
        }
        push(writer, &mut records);
        self.effects.records = records;
        let emitted = writer.last_sequence();
        let durable = writer.durable();
        for send in self.effects.sends.drain(..) {
            if let Some(message) = self.held.send(send.to, send.message, send.release, emitted, durable) {
                out.sends.push((send.to, message));
            }
        }
        for emit in self.effects.events.drain(..) {
            if let Some(event) = self.held.emit(emit.event, emit.release, emitted, durable) {
                out.events.push(event);
            }
        }
    }

    fn wants_compaction(&self) -> bool {
        let Some(Volume { everything, since }) = self.writer.as_ref().map(Writer::volume) else {
            return false;
        };
        let has_grown = since > self.compact_bytes.max(2 * everything);
        // Deletions add little to the log, but may leave most of it dead.
        let live = self.live_bytes() as u64;
        let is_mostly_dead = since > 0 && everything + since > self.compact_bytes.saturating_add(2 * live);
        let is_due = self.log_scrub().is_repairing || has_grown || is_mostly_dead;
        is_due && !self.is_compacting && !self.is_full
    }

    fn append(&mut self, now: Time, out: &mut WeakOutbox) {
        let Some(writer) = self.writer.as_mut().filter(|_| !self.is_stopped) else { return };
        if let Some(at) = self.full_until {
            if at <= now {
                let (_, command) = writer.append_in_flight().expect("a full disk refused an append");
                out.disk.push(command.clone());
                self.full_until = None;
            }
            return;
        }
        let ticket = Ticket(self.next_ticket);
        let command = match writer.start_append(ticket) {
            Some(command) => command,
            None if self.mark_at.is_some_and(|at| at <= now) => {
                self.mark_at = None;
                let Some(command) = writer.start_mark(ticket, &self.starts, |_| {}) else { return };
                command
            }
            None => return,
        };
        self.next_ticket += 1;
        self.appending_since = Some(now);
        self.mark_at = None;
        out.disk.push(command);
    }

    fn on_appended(
        &mut self,
        now: Time,
        ticket: Ticket,
        result: Result<(), DiskFault>,
        out: &mut WeakOutbox,
    ) {
        let Some(writer) = self.writer.as_mut().filter(|_| !self.is_stopped) else { return };
        let Some((_, command)) = writer.append_in_flight().filter(|(own, _)| *own == ticket) else { return };
        let is_synced = matches!(command, DiskCommand::Append { sync: true, .. });
        match result {
            Ok(()) => {}
            Err(DiskFault::Full) => {
                self.full_until = Some(now + FULL_RETRY);
                if !std::mem::replace(&mut self.is_full, true) {
                    out.notices.push(WeakNotice::DiskFull);
                    self.step(now, Input::StorageFault(StorageFault::Full), out);
                }
                return;
            }
            // Never retried: it is unknown what a failed write or sync left on disk.
            Err(fault) => return self.fail(&fault, out),
        }
        writer.on_appended(ticket);
        self.appending_since = None;
        if is_synced && writer.is_idle() {
            self.mark_at = Some(now + MARK_DELAY);
        }
        let durable = writer.durable();
        for segment in writer.drop_needless() {
            out.disk.push(DiskCommand::Remove { ticket: Ticket(0), segment });
        }
        if self.scrubber.maybe_end_repair(writer) {
            out.notices.push(WeakNotice::Repaired);
        }
        self.held.release_sends(durable, |to, message| out.sends.push((to, message)));
        while let Some(local) = self.held.next_local(durable) {
            match local {
                Local::Event(event) => {
                    if event == Event::Compacted {
                        self.is_compacting = false;
                        self.compactions += 1;
                    }
                    out.events.push(event);
                }
                Local::Return(_) => unreachable!("a weak replica says nothing to itself"),
            }
        }
        if std::mem::take(&mut self.is_full) {
            out.notices.push(WeakNotice::DiskCleared);
            self.step(now, Input::StorageFault(StorageFault::Cleared), out);
        }
    }

    fn fail(&mut self, fault: &DiskFault, out: &mut WeakOutbox) {
        self.is_stopped = true;
        out.notices.push(WeakNotice::Failed(format!(
            "{fault}. It is unknown which records reached the disk, so the member stops. When it is started \
             again, it recovers the records that did"
        )));
    }
}

fn push(writer: &mut Writer, records: &mut Vec<Record>) {
    if !records.is_empty() {
        writer.push_step(records, |record, out| {
            record.encode(out);
            None
        });
    }
}
