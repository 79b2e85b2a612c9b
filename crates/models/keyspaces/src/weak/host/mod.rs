//! All causal and eventual keyspaces of one member, without I/O.
//!
//! ```text
//!   registry, membership ─► WeakHost ─► a WeakNode for each keyspace ─► WeakFiles
//!   requests, WeakInput ──►    │
//!                              └─► answers, and a queue of messages for each peer
//! ```
//!
//! [`WeakHost`] starts and stops replicas as the registry changes, makes their rosters follow the membership,
//! replaces damaged logs, and routes requests and messages. Its caller passes a batch of inputs, calls
//! [`WeakHost::flush`], and then takes the answers and the messages.

mod begun;
mod files;
mod lifecycle;
mod memory;
mod queues;
mod replica;
mod reports;
mod scrub;

pub use begun::BegunKeyspaces;
pub use files::WeakFiles;
pub use lifecycle::Catalog;
pub use queues::WeakPacket;
pub use replica::{Counters, Hosted};
pub use reports::{DataAtRisk, Incomplete, Survey};

use super::{WeakError, WeakNotice, roster_changes};
use crate::KeyspaceId;
use bytes::Bytes;
use litemap::LiteMap;
use queues::Queues;
use replica::ReplicaInput;
use scrub::Scrubs;
use std::mem;
use std::time::Duration;
use synod_protocols::log::{Index, MemberIds, Ticket};
use synod_protocols::weak::{Content, Event, Message, Name, Refusal, Request, WallTime, Write};
use synod_protocols::{LinkSession, NodeId, Time};
use synod_replica::{ClusterId, DiskFault, DiskReply};

/// Ticket of the host's own requests, whose answers nobody waits for.
const NO_TICKET: Ticket = Ticket(0);
/// Interval between two comparisons of the rosters with the cluster's members.
const FOLLOW_EVERY: Duration = Duration::from_millis(100);
/// Smallest change of the wall clock that the replicas learn, in nanoseconds. Smaller ones are the noise of
/// reading two clocks.
const CLOCK_STEP_NANOS_MIN: u64 = 1_000_000;

/// Settings of a [`WeakHost`].
#[derive(Clone, Copy, Debug)]
pub struct WeakConfig {
    /// Maximum number of requests in progress. Additional ones are refused.
    pub requests_max: usize,
    /// Maximum size of one update, in bytes. It also applies to those of peers.
    pub write_bytes_max: usize,
    /// Quota of each keyspace's objects, in bytes of memory.
    pub quota_bytes: usize,
    /// Memory for the objects of all keyspaces together, in bytes. Their buffers are limited in proportion.
    pub room_bytes: usize,
    /// Size of a log's segments, in bytes. Each keyspace uses at most 4 MiB.
    pub segment_bytes: u64,
    /// Maximum rate at which scrubbing reads the logs, in bytes per second.
    pub scrub_bytes_per_second: u64,
    /// A random number, from which the [salts](synod_replica::frame) of new logs are derived.
    pub salt: u64,
}

impl Default for WeakConfig {
    fn default() -> WeakConfig {
        WeakConfig {
            requests_max: 4_096,
            write_bytes_max: 1 << 20,
            quota_bytes: 128 << 20,
            room_bytes: usize::MAX,
            segment_bytes: u64::MAX,
            scrub_bytes_per_second: u64::MAX,
            salt: 0,
        }
    }
}

/// An event for a [`WeakHost`].
#[derive(Debug)]
pub enum WeakInput {
    /// A peer's [packet](WeakPacket::decode) has arrived.
    Message(NodeId, KeyspaceId, Message),
    /// A connection to a peer has opened.
    LinkUp(NodeId, LinkSession),
    /// The connection to a peer is lost.
    LinkDown(NodeId),
    /// A command of [`WeakFiles::submit`] is complete.
    Disk(KeyspaceId, DiskReply),
    /// Fault injection: while true, only digests are sent, so no other member gets this one's data.
    WithholdData(bool),
}

/// A client's request.
#[derive(Clone, Debug)]
pub enum WeakRequest {
    /// Reads an object.
    Read {
        /// Session token whose updates must have arrived.
        token: Option<Bytes>,
        /// The object.
        name: Name,
    },
    /// Makes one update.
    Write {
        /// Session token whose updates must have arrived.
        token: Option<Bytes>,
        /// The writes of the update.
        writes: Vec<Write>,
    },
}

/// Response to a [`WeakRequest`].
#[derive(Clone, Debug)]
pub struct WeakResponse {
    /// The object, if the request was a read.
    pub content: Option<Content>,
    /// The session's next token, if the keyspace has sessions.
    pub token: Option<Bytes>,
}

/// A failure of the files, after which the member must stop. The message is for the operator.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct WeakFailure(String);

/// The weak keyspaces of one incarnation of a member. See [the module](self).
#[derive(Debug)]
pub struct WeakHost {
    cluster: ClusterId,
    id: NodeId,
    config: WeakConfig,
    begun: BegunKeyspaces,
    hosted: LiteMap<KeyspaceId, Hosted>,
    /// Names of the keyspaces that could not start, because the disk is full.
    unstarted: Vec<String>,
    /// Generation of the registry when the keyspaces were last reconciled with it.
    generation: u64,
    /// Time of the next attempt after the disk was full.
    retry_at: Option<Time>,
    /// Time of the next comparison of the rosters with the cluster's members.
    follow_at: Time,
    /// Wall time at which the monotonic clock was zero.
    wall_at_zero: WallTime,
    scrubs: Scrubs,
    /// Memory that clients may still add while this member is cut off or catches up, in bytes.
    allowance_bytes: Option<usize>,

    /// Current connections.
    links: LiteMap<NodeId, LinkSession>,
    queues: Queues,
    withholds_data: bool,
    /// Number of messages for keyspaces that do not run here.
    unknown: u64,

    answers: Vec<(Ticket, Result<WeakResponse, WeakError>)>,
    lines: Vec<String>,
    /// Messages about logs that were damaged at their start. See [`WeakHost::report_damage`].
    damage: Vec<(KeyspaceId, String)>,
    /// Last entry of the replicated log when the member started.
    last_at_start: Index,
}

/// Inputs.
impl WeakHost {
    /// Creates a host without any keyspaces. [`WeakHost::open`] must precede all other calls that take files.
    pub fn new(cluster: ClusterId, id: NodeId, config: WeakConfig) -> WeakHost {
        WeakHost {
            cluster,
            id,
            config,
            begun: BegunKeyspaces::default(),
            hosted: LiteMap::new(),
            unstarted: Vec::new(),
            generation: 0,
            retry_at: None,
            follow_at: Time::ZERO,
            wall_at_zero: WallTime(0),
            scrubs: Scrubs::default(),
            allowance_bytes: None,
            links: LiteMap::new(),
            queues: Queues::default(),
            withholds_data: false,
            unknown: 0,
            answers: Vec::new(),
            lines: Vec::new(),
            damage: Vec::new(),
            last_at_start: Index::ZERO,
        }
    }

    /// Reads the list of begun keyspaces, or replaces a missing or damaged one. Intact logs are then noted
    /// again. `last` is the last entry of the replicated log.
    ///
    /// # Errors
    /// Fails if the list cannot be read or written.
    pub fn open(&mut self, last: Index, files: &mut dyn WeakFiles) -> Result<(), WeakFailure> {
        self.last_at_start = last;
        let found = files.read_list().map_err(list_failure)?;
        if let Some(begun) = found.as_deref().and_then(BegunKeyspaces::parse) {
            self.begun = begun;
            return Ok(());
        }
        if found.is_some() {
            let line = "the file KEYSPACES is damaged, and is rebuilt from the logs. Check the disk";
            self.lines.push(line.to_owned());
        }
        self.begun = BegunKeyspaces::lost_at(last);
        // Without the file, the next start only distrusts more logs.
        write_unless_full(files.write_list(&self.begun.to_text())).map(drop)
    }

    /// Handles one input.
    pub fn step(&mut self, now: Time, input: WeakInput) {
        match input {
            WeakInput::Message(from, space, message) => {
                // Updates need room in the backlog, and may release waiting writes.
                if matches!(message, Message::Updates { .. } | Message::Part { .. }) {
                    self.share_memory(now, space);
                }
                match self.hosted.get_mut(&space) {
                    Some(hosted) => hosted.on_message(now, from, message),
                    // Either the keyspace was dropped, or the registry lags and gossip repeats the message.
                    None => self.unknown += 1,
                }
            }
            WeakInput::LinkUp(peer, session) => {
                self.links.insert(peer, session);
                self.step_all(now, || ReplicaInput::LinkUp { peer, session });
            }
            WeakInput::LinkDown(peer) => {
                self.links.remove(&peer);
                self.queues.forget(peer);
                self.step_all(now, || ReplicaInput::LinkDown { peer });
            }
            WeakInput::Disk(space, reply) => {
                // The keyspace may have been dropped meanwhile.
                if let Some(hosted) = self.hosted.get_mut(&space) {
                    hosted.on_disk(now, reply);
                }
            }
            WeakInput::WithholdData(withholds) => self.withholds_data = withholds,
        }
    }

    /// Begins a request, which gets exactly one [answer](WeakHost::take_answers). Its ticket must be unique,
    /// and not zero.
    pub fn request(&mut self, now: Time, space: KeyspaceId, ticket: Ticket, request: WeakRequest) {
        if matches!(request, WeakRequest::Write { .. }) {
            self.share_memory(now, space);
        }
        let waiting: usize = self.hosted.values().map(|hosted| hosted.waiting.len()).sum();
        let Some(hosted) = self.hosted.get_mut(&space) else {
            return self.answers.push((ticket, Err(WeakError::NotHere)));
        };
        if hosted.is_held {
            return self.answers.push((ticket, Err(WeakError::Refused(Refusal::Full))));
        }
        if waiting >= self.config.requests_max {
            return self.answers.push((ticket, Err(WeakError::Refused(Refusal::Busy))));
        }

        let request = match request {
            WeakRequest::Read { token, name } => Request::Read { ticket, token, names: vec![name] },
            WeakRequest::Write { token, writes } => Request::Write { ticket, token, writes },
        };
        hosted.waiting.insert(ticket);
        let bytes_before = hosted.object_bytes();
        hosted.step(now, ReplicaInput::Request(request));
        if let Some(allowance) = &mut self.allowance_bytes {
            *allowance = allowance.saturating_add(bytes_before).saturating_sub(hosted.object_bytes());
        }
    }

    /// Sets the time since 1970 at which the monotonic clock was zero.
    pub fn set_clock(&mut self, now: Time, at_zero: Duration) {
        let wall_at_zero = WallTime(u64::try_from(at_zero.as_nanos()).unwrap_or(u64::MAX));
        if wall_at_zero.0.abs_diff(self.wall_at_zero.0) >= CLOCK_STEP_NANOS_MIN {
            self.wall_at_zero = wall_at_zero;
            self.step_all(now, || ReplicaInput::Request(Request::SetClock { wall_at_zero }));
        }
    }

    /// Updates the rosters of the complete replicas, at most ten times a second. `committed` returns the
    /// members at the last applied entry. Other replicas learn their rosters from the complete ones.
    pub fn maybe_follow_members(&mut self, now: Time, committed: impl FnOnce() -> MemberIds) {
        if self.hosted.is_empty() || now < self.follow_at {
            return;
        }
        self.follow_at = now + FOLLOW_EVERY;

        let committed = committed();
        self.update_allowance(&committed);
        let is_connected = |id| id == self.id || self.links.contains_key(&id);
        for (_, hosted) in &mut self.hosted {
            hosted.digests.retain(&committed);
            if hosted.state().is_complete() {
                for request in roster_changes(hosted.state().roster(), &committed, is_connected, NO_TICKET) {
                    hosted.step(now, ReplicaInput::Request(request));
                }
            }
        }
    }

    fn step_all(&mut self, now: Time, input: impl Fn() -> ReplicaInput) {
        self.hosted.iter_mut().for_each(|(_, hosted)| hosted.step(now, input()));
    }
}

/// Outputs.
impl WeakHost {
    /// Ends a batch of inputs: handles timeouts, submits disk commands, and collects answers and messages.
    ///
    /// # Errors
    /// Fails if a file cannot be written. Nothing may then be taken from this host.
    pub fn flush(&mut self, now: Time, files: &mut dyn WeakFiles) -> Result<(), WeakFailure> {
        for (id, hosted) in &mut self.hosted {
            let Some(mut out) = hosted.flush(now) else { continue };
            let name = &*hosted.space.name;

            // Both must precede the messages and answers that depend on the log's content.
            if hosted.has_begun()
                && !self.begun.contains(*id)
                && !write_unless_full(self.begun.note(*id, hosted.state().origin().since, files))?
            {
                self.lines.push(lifecycle::cannot_start(name));
                for notice in mem::take(&mut out.notices) {
                    self.lines.push(describe_notice(name, notice)?);
                }
                // The next round of gossip causes another attempt.
                hosted.hold(out);
                continue;
            }
            if hosted.is_rejoining && hosted.has_begun() && hosted.state().is_complete() {
                files.remove_damaged(*id).map_err(|fault| log_failure(name, &fault))?;
                hosted.is_rejoining = false;
                out.notices.push(WeakNotice::Repaired);
            }

            for notice in out.notices {
                self.scrubs.repairs += u64::from(notice == WeakNotice::Repaired);
                self.lines.push(describe_notice(name, notice)?);
            }
            for command in out.disk {
                files.submit(*id, command).map_err(|fault| log_failure(name, &fault))?;
            }
            for (to, message) in out.sends {
                // Messages to unreachable peers are lost. Gossip repeats their content.
                let is_withheld = self.withholds_data && !matches!(message, Message::Digest { .. });
                if self.links.contains_key(&to) && !is_withheld {
                    hosted.counters.sent += 1;
                    self.queues.push(to, *id, message);
                }
            }
            for event in out.events {
                self.lines.extend(describe_event(name, &event));
                if let Some((ticket, answer)) = answer_of(event)
                    && hosted.waiting.remove(&ticket)
                {
                    hosted.counters.answered += u64::from(answer.is_ok());
                    hosted.counters.refused += u64::from(answer.is_err());
                    self.answers.push((ticket, answer));
                }
            }
        }
        Ok(())
    }

    /// Takes the answers to requests.
    pub fn take_answers(&mut self) -> Vec<(Ticket, Result<WeakResponse, WeakError>)> {
        mem::take(&mut self.answers)
    }

    /// Takes the log messages for the operator.
    pub fn take_lines(&mut self) -> Vec<String> {
        mem::take(&mut self.lines)
    }

    /// Returns the peers for which packets wait.
    pub fn receivers(&self) -> Vec<NodeId> {
        self.queues.receivers()
    }

    /// Takes the next packet for a peer. The caller leaves the rest here while the connection is busy, so
    /// that the messages of the replicated log do not wait behind whole keyspaces.
    pub fn next_packet(&mut self, peer: NodeId) -> Option<WeakPacket> {
        self.queues.pop(peer)
    }

    /// Returns the time at which [`WeakHost::flush`] is due without any input.
    pub fn deadline(&self) -> Option<Time> {
        self.hosted.values().filter_map(Hosted::deadline).min()
    }
}

/// Status.
impl WeakHost {
    /// Returns the running replicas, in ascending order of their ids.
    pub fn replicas(&self) -> impl Iterator<Item = &Hosted> {
        self.hosted.values()
    }

    /// Returns the replica of a keyspace, if it runs here.
    pub fn replica(&self, space: KeyspaceId) -> Option<&Hosted> {
        self.hosted.get(&space)
    }

    /// True if the cluster has no weak keyspace.
    pub fn is_empty(&self) -> bool {
        self.hosted.is_empty() && self.unstarted.is_empty()
    }

    /// Returns the number of messages for keyspaces that did not run here.
    pub fn unknown_messages(&self) -> u64 {
        self.unknown
    }

    /// Returns the number of messages that were dropped because a queue was full.
    pub fn dropped_messages(&self) -> u64 {
        self.queues.dropped
    }
}

fn answer_of(event: Event) -> Option<(Ticket, Result<WeakResponse, WeakError>)> {
    match event {
        Event::Written { ticket, token } => Some((ticket, Ok(WeakResponse { content: None, token }))),
        Event::Read { ticket, mut contents, token } => {
            Some((ticket, Ok(WeakResponse { content: contents.pop(), token })))
        }
        Event::Refused { ticket, why } => Some((ticket, Err(WeakError::Refused(why)))),
        Event::Changed { .. } | Event::Members { .. } | Event::ClockAhead { .. } | Event::Compacted => None,
    }
}

/// Checks a write of the list. Returns false if the disk is full, which must not stop the member.
fn write_unless_full(written: Result<(), DiskFault>) -> Result<bool, WeakFailure> {
    match written {
        Ok(()) => Ok(true),
        Err(DiskFault::Full) => Ok(false),
        Err(fault) => Err(list_failure(fault)),
    }
}

fn list_failure(fault: DiskFault) -> WeakFailure {
    WeakFailure(format!("the file KEYSPACES in the data directory cannot be read or written ({fault})"))
}

fn log_failure(space: &str, why: &dyn std::fmt::Display) -> WeakFailure {
    WeakFailure(format!("the log of the keyspace `{space}`: {why}"))
}

/// Returns the log message for a notice, or the failure that stops the member.
fn describe_notice(space: &str, notice: WeakNotice) -> Result<String, WeakFailure> {
    Ok(match notice {
        WeakNotice::DiskFull => format!(
            "the disk is full, so writes to the keyspace `{space}` are refused: free some space on its file \
             system"
        ),
        WeakNotice::DiskCleared => {
            format!("the disk has free space again, so writes to the keyspace `{space}` are accepted")
        }
        WeakNotice::Damaged(what) => {
            format!("{what}. This member writes the keyspace `{space}` again. Check its disk")
        }
        WeakNotice::Repaired => format!("repaired the log of the keyspace `{space}`"),
        WeakNotice::Failed(why) => return Err(log_failure(space, &why)),
    })
}

/// Returns a log message for an event, if it matters to the operator.
fn describe_event(space: &str, event: &Event) -> Option<String> {
    match event {
        Event::Members { roster } => Some(format!("the members of the keyspace `{space}` are now {roster}")),
        Event::ClockAhead { origin, ahead } => Some(format!(
            "the timestamps of {} in the keyspace `{space}` are {} ms ahead of this member's clock, so this \
             member continues from them. Some clock is or was wrong: check the members' time service (NTP)",
            origin.node,
            ahead.as_millis()
        )),
        Event::Refused { ticket: NO_TICKET, why } => {
            Some(format!("a membership change of the keyspace `{space}` is delayed: {why}"))
        }
        _ => None,
    }
}
