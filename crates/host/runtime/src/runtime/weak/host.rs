//! Weak keyspaces that run on this member: start, stop, messages and requests.

use super::begun::BegunKeyspaces;
use super::disk::{Replied, WeakDisk};
use super::queues::Queues;
use super::repair::{Scrubs, aside, move_aside, remove_aside};
use super::replica::{Replica, WeakInput, ticket_of};
use super::{TIMING, WeakError};
use crate::Error;
use crate::config::{REQUEST_BYTES_MAX_MAX, Settings};
use crate::keys::random_number;
use crate::runtime::events::Events;
use crate::transport::Link;
use litemap::LiteMap;
use std::collections::HashMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::Duration;
use synod_keyspaces::weak::{Blank, Digests, WeakNodeConfig, WeakNotice, WeakOutbox, roster_changes};
use synod_keyspaces::{Keyspace, KeyspaceId, Registry};
use synod_protocols::log::{Index, MemberIds, Ticket};
use synod_protocols::weak::{self, Contents, Event, Limits, Message, Refusal, Request, Secret, WallTime};
use synod_protocols::{Incarnation, LinkSession, NodeId, Time};
use synod_replica::{DiskFault, StartError};
use synod_storage::{FileDisk, sync_directory};
use tokio::sync::{mpsc, oneshot};

/// Ticket of the member's own requests, whose answers nobody waits for.
const NO_TICKET: Ticket = Ticket(0);
/// Maximum segment size of a keyspace's log, in bytes. It is small because there may be many keyspaces.
const SEGMENT_BYTES_MAX: u64 = 4 << 20;
/// Maximum size of one disk write, in bytes. A single larger step is still written at once.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Number of segments after the last checkpoint at which a log is compacted.
const SEGMENTS_KEPT: u64 = 2;
/// Pause before starting a keyspace again after the disk was full.
const RETRY: Duration = Duration::from_secs(1);
/// Interval between two comparisons of the rosters with the cluster's members.
const FOLLOW_EVERY: Duration = Duration::from_millis(100);

/// A keyspace's replica and its counters.
#[derive(Debug)]
pub(super) struct Hosted {
    pub(super) space: Keyspace,
    pub(super) replica: Replica,
    pub(super) out: WeakOutbox,
    /// Directory of the damaged log, while the replica fetches its data from the peers.
    pub(super) aside: Option<PathBuf>,
    /// True if the replica was stepped since its last flush.
    is_touched: bool,
    pub(super) digests: Digests,
    pub(super) sent: u64,
    pub(super) received: u64,
    pub(super) answered: u64,
    pub(super) refused: u64,
}

impl Hosted {
    pub(super) fn step(&mut self, now: Time, input: WeakInput) {
        self.is_touched = true;
        self.replica.step(now, input, &mut self.out);
    }

    /// Removes the damaged log once the replica has caught up. Must precede the answer to its first write.
    fn maybe_end_repair(&mut self) -> Result<(), Error> {
        let is_repaired = self.replica.has_begun() && self.replica.state().is_complete();
        let Some(path) = self.aside.take_if(|_| is_repaired) else { return Ok(()) };
        self.out.notices.push(WeakNotice::Repaired);
        remove_aside(&path)
            .map_err(|error| Error::Directory { path, why: format!("cannot be removed: {error}") })
    }
}

/// A caller that waits for the answer to a request.
pub(super) struct Waiting {
    pub(super) space: KeyspaceId,
    pub(super) tell: oneshot::Sender<Result<Event, WeakError>>,
}

/// All weak keyspaces of this member. See [the module](self).
pub struct Weak {
    pub(super) config: Settings,
    pub(super) begun: BegunKeyspaces,
    pub(super) scrubs: Scrubs,
    /// True if the cluster has no other member, from which a damaged replica could fetch its data.
    pub(crate) is_alone: bool,
    disk: WeakDisk,
    pub(super) hosted: LiteMap<KeyspaceId, Hosted>,
    /// Names of the keyspaces that could not start, because the disk is full.
    pub(super) unstarted: Vec<String>,
    /// Generation of the registry when the keyspaces were last reconciled with it.
    generation: u64,
    retry_at: Option<Time>,
    /// Time of the next comparison of the rosters with the cluster's members.
    follow_at: Time,
    /// Current connections.
    pub(super) links: LiteMap<NodeId, LinkSession>,
    pub(super) waiting: HashMap<Ticket, Waiting>,
    tickets: u64,
    queues: Queues,
    /// Wall time at which the monotonic clock was zero. Each turn sets it before any input.
    wall_at_zero: WallTime,
    /// Fault injection: true if only digests are sent.
    pub(crate) withholds_data: bool,
    /// Number of messages for keyspaces that do not run here.
    pub(super) unknown: u64,
    /// Log messages for the operator.
    lines: Vec<String>,
}

/// Starting and stopping keyspaces.
impl Weak {
    /// Creates the host without any keyspaces. The receiver returns replies of the disk thread. `last` is the
    /// last entry of the replicated log.
    ///
    /// # Errors
    /// Fails if the file KEYSPACES cannot be read or written.
    pub fn open(config: &Settings, last: Index) -> Result<(Weak, mpsc::UnboundedReceiver<Replied>), Error> {
        let (disk, replies) = WeakDisk::new();
        let begun = BegunKeyspaces::open(&config.data_dir, last).map_err(|error| Error::Directory {
            path: config.data_dir.clone(),
            why: format!("its file KEYSPACES cannot be read or written: {error}"),
        })?;
        let weak = Weak {
            config: config.clone(),
            begun,
            scrubs: Scrubs::default(),
            is_alone: true,
            disk,
            hosted: LiteMap::new(),
            unstarted: Vec::new(),
            generation: 0,
            retry_at: None,
            follow_at: Time::ZERO,
            links: LiteMap::new(),
            waiting: HashMap::new(),
            tickets: 0,
            queues: Queues::default(),
            wall_at_zero: WallTime(0),
            withholds_data: false,
            unknown: 0,
            lines: Vec::new(),
        };
        Ok((weak, replies))
    }

    fn directory(&self, space: KeyspaceId) -> PathBuf {
        self.config.data_dir.join("keyspaces").join(space.0.to_string())
    }

    /// True if the registry has changed since the last [`Weak::reconcile`], or if a keyspace is due to be
    /// started again.
    pub fn is_behind(&self, now: Time, generation: u64) -> bool {
        generation != self.generation || self.retry_at.is_some_and(|at| at <= now)
    }

    /// Starts and stops keyspaces to match the registry, which reflects the log up to `applied`. `peers` are
    /// all members with a link.
    pub(crate) fn reconcile(
        &mut self,
        now: Time,
        (generation, applied, registry): (u64, Index, &Registry),
        incarnation: Incarnation,
        peers: &[NodeId],
    ) -> Result<(), Error> {
        (self.generation, self.retry_at, self.follow_at) = (generation, None, now);
        self.unstarted.clear();
        let wanted: LiteMap<KeyspaceId, &Keyspace> = registry
            .keyspaces()
            .filter(|space| !space.model.is_on_log())
            .map(|space| (space.id, space))
            .collect();
        self.sweep(applied, &wanted).map_err(|error| self.refused(&error))?;
        let Some(secret) = registry.secret().map(|secret| Secret(secret.0)) else { return Ok(()) };
        for (id, space) in wanted {
            if !self.hosted.contains_key(&id) {
                self.start(now, space, secret, incarnation, peers)?;
            }
        }
        Ok(())
    }

    /// Updates the rosters of the complete replicas, at most once per [`FOLLOW_EVERY`]. `committed` returns
    /// the members at the last applied entry. Other replicas learn their rosters from the complete ones.
    pub(crate) fn maybe_follow(&mut self, now: Time, committed: impl FnOnce() -> MemberIds) {
        if self.hosted.is_empty() || now < self.follow_at {
            return;
        }
        self.follow_at = now + FOLLOW_EVERY;
        let committed = committed();
        let own = self.config.id();
        let is_connected = |id| id == own || self.links.contains_key(&id);
        for (_, hosted) in &mut self.hosted {
            hosted.digests.retain(&committed);
            let replica = hosted.replica.state();
            if replica.is_complete() {
                for request in roster_changes(replica.roster(), &committed, is_connected, NO_TICKET) {
                    hosted.step(now, WeakInput::Request(request));
                }
            }
        }
    }

    /// Removes the data of dropped keyspaces. An unknown one that was created after `applied` stays, because
    /// this member may not have learned of it yet.
    fn sweep(&mut self, applied: Index, wanted: &LiteMap<KeyspaceId, &Keyspace>) -> io::Result<()> {
        let is_gone = |id: KeyspaceId| id.created_at() <= applied && !wanted.contains_key(&id);
        let mut gone: Vec<KeyspaceId> = self.hosted.keys().copied().filter(|id| is_gone(*id)).collect();
        match fs::read_dir(self.config.data_dir.join("keyspaces")) {
            Ok(entries) => {
                for entry in entries {
                    let name = entry?.file_name();
                    let id = name.to_str().and_then(|name| name.parse().ok()).map(KeyspaceId);
                    gone.extend(id.filter(|id| is_gone(*id)));
                }
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        gone.sort_unstable();
        gone.dedup();
        for id in gone {
            self.hosted.remove(&id);
            self.disk.remove(id, aside(&self.directory(id)))?;
            self.disk.remove(id, self.directory(id))?;
        }
        let lost: Vec<Ticket> = self
            .waiting
            .iter()
            .filter(|(_, waiting)| is_gone(waiting.space))
            .map(|(ticket, _)| *ticket)
            .collect();
        for waiting in lost.into_iter().filter_map(|ticket| self.waiting.remove(&ticket)) {
            let _ = waiting.tell.send(Err(WeakError::NotHere));
        }
        self.begun.retain(|id| !is_gone(id))
    }

    fn refused(&self, error: &io::Error) -> Error {
        let path = self.config.data_dir.join("keyspaces");
        Error::Directory { path, why: format!("cannot be read or written: {error}") }
    }

    fn start(
        &mut self,
        now: Time,
        space: &Keyspace,
        secret: Secret,
        incarnation: Incarnation,
        peers: &[NodeId],
    ) -> Result<(), Error> {
        let id = space.id;
        let own = self.config.id();
        let bootstraps = space.founders.contains(&own);
        // A joining replica can contact any member.
        let members = if bootstraps || peers.is_empty() { space.founders.clone() } else { peers.to_vec() };
        let segment_bytes = self.config.segment_size.min(SEGMENT_BYTES_MAX);
        let replica = weak::Config {
            cluster: weak::ClusterId(self.config.cluster_id().0),
            keyspace: weak::KeyspaceId(id.0),
            incarnation: self.begun.unused_incarnation(id, incarnation),
            wall_at_zero: self.wall_at_zero,
            secret,
            timing: TIMING,
            limits: Limits {
                // It also applies to the updates of peers. A client's request is checked on arrival.
                write_bytes_max: REQUEST_BYTES_MAX_MAX,
                waiting_max: self.config.requests_max,
                store_bytes_max: usize::try_from(self.config.weak_keyspace_quota).unwrap_or(usize::MAX),
                ..Limits::default()
            },
            ..weak::Config::new(own, members)
        };
        let config = WeakNodeConfig {
            replica,
            blank: match bootstraps {
                _ if self.begun.contains(id) => Blank::Lost,
                true if self.begun.may_contain(id) => Blank::Lost,
                true => Blank::Bootstraps,
                false => Blank::Joins,
            },
            salt: random_number()?,
            segment_bytes,
            batch_bytes_max: BATCH_BYTES_MAX,
            compact_bytes: SEGMENTS_KEPT * segment_bytes,
            scrub_bytes_per_second: self.config.scrub_bytes_per_second,
        };
        let directory = self.directory(id);
        let mut out = WeakOutbox::default();
        let (replica, disk) = match self.recover(now, space, config, incarnation, &mut out) {
            Ok(recovered) => recovered,
            Err(StartError::Disk(DiskFault::Full)) => {
                self.lines.push(cannot_start(&space.name));
                self.unstarted.push(space.name.clone());
                self.retry_at = Some(now + RETRY);
                return Ok(());
            }
            Err(error) => {
                let why = format!("the log of the keyspace `{}`: {error}", space.name);
                return Err(Error::Directory { path: directory, why });
            }
        };
        if let Some(what) = replica.damage() {
            self.lines.push(format!(
                "{what}. This member no longer serves the keyspace `{}`, but the other members do. Replace \
                 this member: run `synod member replace NAME`, then the command that it prints",
                space.name
            ));
        }
        self.disk.open(id, disk).map_err(|error| self.refused(&error))?;
        let mut hosted = Hosted {
            space: space.clone(),
            replica,
            out,
            aside: Some(aside(&directory)).filter(|aside| aside.exists()),
            is_touched: true,
            digests: Digests::default(),
            sent: 0,
            received: 0,
            answered: 0,
            refused: 0,
        };
        for peer in peers.iter().copied() {
            hosted.step(
                now,
                match self.links.get(&peer) {
                    Some(session) => WeakInput::LinkUp { peer, session: *session },
                    None => WeakInput::LinkDown { peer },
                },
            );
        }
        self.hosted.insert(id, hosted);
        Ok(())
    }

    /// Recovers a replica from its log. If the log is damaged, begins a new one where that is safe.
    fn recover(
        &mut self,
        now: Time,
        space: &Keyspace,
        config: WeakNodeConfig,
        member: Incarnation,
        out: &mut WeakOutbox,
    ) -> Result<(Replica, FileDisk), StartError> {
        let fault = |error: io::Error| StartError::Disk(synod_storage::fault("allocating space for")(error));
        let directory = self.directory(space.id);
        let has_begun = self.begun.contains(space.id);
        fs::create_dir_all(&directory)
            .and_then(|()| sync_directory(&self.config.data_dir.join("keyspaces")))
            .and_then(|()| sync_directory(&self.config.data_dir))
            .map_err(fault)?;
        let mut disk = FileDisk::open(directory.clone());
        let mut started = Replica::start(space, config.clone(), &mut disk, now, out);
        let damage = match &started {
            Ok(replica) => replica.damage(),
            Err(StartError::Foreign { what }) => Some(what.as_str()),
            Err(_) => None,
        };
        // Without an entry in KEYSPACES, the used update ids are unknown.
        if let Some(what) = damage.filter(|_| has_begun && !self.is_alone) {
            self.lines.push(format!(
                "{what}. This member fetches the keyspace `{}` from the others. Check its disk",
                space.name
            ));
            move_aside(&directory).map_err(fault)?;
            let mut damaged = FileDisk::open(aside(&directory));
            disk = FileDisk::open(directory);
            started = Replica::rejoin(space, config, &mut damaged, &mut disk, now, out);
        }
        let replica = started?;
        let incarnation = replica.state().origin().since;
        if has_begun && incarnation > member {
            self.begun.note(space.id, incarnation).map_err(fault)?;
        }
        Ok((replica, disk))
    }
}

/// Messages, requests and their effects.
impl Weak {
    pub(crate) fn link_up(&mut self, now: Time, peer: NodeId, session: LinkSession) {
        self.links.insert(peer, session);
        self.hosted.iter_mut().for_each(|(_, hosted)| hosted.step(now, WeakInput::LinkUp { peer, session }));
    }

    pub(crate) fn link_down(&mut self, now: Time, peer: NodeId) {
        self.links.remove(&peer);
        self.queues.forget(peer);
        self.hosted.iter_mut().for_each(|(_, hosted)| hosted.step(now, WeakInput::LinkDown { peer }));
    }

    /// Handles a peer's message. Drops it if the keyspace does not run here. Either the keyspace was dropped,
    /// or the registry lags and gossip repeats the message later.
    pub(crate) fn message(&mut self, now: Time, from: NodeId, space: KeyspaceId, message: Message) {
        let Some(hosted) = self.hosted.get_mut(&space) else {
            self.unknown += 1;
            return;
        };
        hosted.received += 1;
        hosted.digests.on_message(now, from, &message);
        hosted.step(now, WeakInput::Message { from, message });
    }

    pub(crate) fn request(&mut self, now: Time, space: KeyspaceId, request: Request) {
        if let Some(hosted) = self.hosted.get_mut(&space) {
            hosted.step(now, WeakInput::Request(request));
        }
    }

    /// Registers a caller that waits for an answer. Returns the ticket for its request.
    pub(super) fn wait(&mut self, waiting: Waiting) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.waiting.insert(ticket, waiting);
        ticket
    }

    pub(crate) fn on_disk(&mut self, now: Time, (space, reply): Replied) {
        // Ignore replies for keyspaces that were dropped meanwhile.
        if let Some(hosted) = self.hosted.get_mut(&space) {
            hosted.is_touched = true;
            hosted.replica.on_disk(now, reply, &mut hosted.out);
        }
    }

    /// Sets the time since 1970 at which the monotonic clock was zero.
    pub(crate) fn set_clock(&mut self, now: Time, at_zero: Duration) {
        /// Smaller changes are the noise of reading two clocks, and are ignored.
        const STEP_NANOS_MIN: u64 = 1_000_000;
        let wall_at_zero = WallTime(u64::try_from(at_zero.as_nanos()).unwrap_or(u64::MAX));
        if wall_at_zero.0.abs_diff(self.wall_at_zero.0) >= STEP_NANOS_MIN {
            self.wall_at_zero = wall_at_zero;
            for (_, hosted) in &mut self.hosted {
                hosted.step(now, WeakInput::Request(Request::SetClock { wall_at_zero }));
            }
        }
    }

    /// Returns the time of the next timeout.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.hosted.values().filter_map(|hosted| hosted.replica.deadline()).chain(self.retry_at).min()
    }

    /// Handles timeouts and executes the replicas' effects. Called at the end of each turn.
    ///
    /// # Errors
    /// Fails if the member must stop, for example because the file KEYSPACES cannot be written.
    pub fn flush(&mut self, now: Time, events: &mut Events) -> Result<(), Error> {
        if self.hosted.is_empty() {
            return Ok(());
        }
        let Weak { hosted, disk, links, queues, waiting, lines, begun, scrubs, withholds_data, .. } = self;
        for (id, hosted) in hosted {
            if !hosted.is_touched && hosted.replica.deadline().is_none_or(|due| due > now) {
                continue;
            }
            hosted.is_touched = false;
            hosted.replica.flush(now, &mut hosted.out);
            if hosted.replica.has_begun() && !begun.contains(*id) {
                // Must come before any message that depends on the log's content.
                begun.note(*id, hosted.replica.state().origin().since).map_err(|error| {
                    Error::Fatal(format!(
                        "the file KEYSPACES in the data directory cannot be written ({error})"
                    ))
                })?;
            }
            hosted.maybe_end_repair()?;
            for command in hosted.out.disk.drain(..) {
                disk.submit(*id, command).map_err(|error| Error::Fatal(error.to_string()))?;
            }
            for (to, message) in hosted.out.sends.drain(..) {
                let shown = events.shows_weak(now, to, &hosted.space.name, &message);
                let is_withheld = *withholds_data && !matches!(message, Message::Digest { .. });
                if links.contains_key(&to) && !is_withheld {
                    hosted.sent += 1;
                    queues.push(to, *id, message, shown);
                } else if let Some(shown) = shown {
                    // Messages to unreachable peers are lost. Gossip repeats their content.
                    events.weak_unsent(now, to, shown);
                }
            }
            for event in std::mem::take(&mut hosted.out.events) {
                let refused = matches!(event, Event::Refused { .. });
                match ticket_of(&event).and_then(|ticket| waiting.remove(&ticket)) {
                    Some(waiting) => {
                        let count = if refused { &mut hosted.refused } else { &mut hosted.answered };
                        *count += 1;
                        // Ignore send errors: the caller has stopped waiting.
                        let _ = waiting.tell.send(Ok(event));
                    }
                    None => lines.extend(log_line(&hosted.space.name, &event)),
                }
            }
            for notice in hosted.out.notices.drain(..) {
                scrubs.repairs += u64::from(notice == WeakNotice::Repaired);
                lines.push(describe(&hosted.space.name, notice)?);
            }
        }
        Ok(())
    }

    /// Moves queued messages to a peer's link, up to its limit.
    pub(crate) fn fill(&mut self, now: Time, link: &mut Link, events: &mut Events) {
        self.queues.fill(now, link, events);
    }

    /// True if messages for a peer are queued.
    pub(crate) fn waits_for(&self, peer: NodeId) -> bool {
        self.queues.has(peer)
    }

    /// Returns the number of messages dropped because a queue was full.
    pub(super) fn dropped(&self) -> u64 {
        self.queues.dropped
    }

    /// True if the cluster has no weak keyspace.
    pub fn is_empty(&self) -> bool {
        self.hosted.is_empty() && self.unstarted.is_empty()
    }

    /// Returns the reason why this member lacks the data of a keyspace, and the remedy. `None` if all of its
    /// replicas are complete.
    pub fn missing_data(&self) -> Option<String> {
        if let Some(name) = self.unstarted.first() {
            return Some(cannot_start(name));
        }
        self.hosted.values().find_map(|hosted| {
            let name = &hosted.space.name;
            Some(match hosted.replica.state().may_read().err()? {
                Refusal::Joining => format!(
                    "the keyspace `{name}` is still catching up: check that a member with its data is \
                     reachable. If all of those are lost for good, drop the keyspace and create it again"
                ),
                why => format!("the keyspace `{name}` is not served: {why}"),
            })
        })
    }

    /// Returns the contents of all keyspaces, in ascending order of their ids.
    ///
    /// # Errors
    /// [`Weak::missing_data`].
    pub fn contents(&self) -> Result<Vec<(KeyspaceId, Contents)>, super::Incomplete> {
        self.missing_data().map(super::Incomplete).map_or(Ok(()), Err)?;
        Ok(self.hosted.iter().map(|(id, hosted)| (*id, hosted.replica.state().contents())).collect())
    }

    /// Takes the log messages for the operator.
    pub(crate) fn take_lines(&mut self) -> Vec<String> {
        std::mem::take(&mut self.lines)
    }

    /// Tells all waiting callers that the member stops.
    pub(crate) fn stop(&mut self) {
        self.waiting.clear();
    }
}

fn cannot_start(space: &str) -> String {
    format!("the disk is full, so the keyspace `{space}` cannot start: free some space on its file system")
}

/// Returns the log message for a notice, or the error that stops the member.
fn describe(space: &str, notice: WeakNotice) -> Result<String, Error> {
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
        WeakNotice::Failed(why) => {
            return Err(Error::Fatal(format!("the log of the keyspace `{space}`: {why}")));
        }
    })
}

/// Returns a log message for an event that answers no caller, if it matters to the operator.
fn log_line(space: &str, event: &Event) -> Option<String> {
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
