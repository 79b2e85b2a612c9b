//! Common part of replicas of both consistency levels: recovery, writes, membership, gossip and repair.

use super::anti_entropy::{Mismatch, Pull};
use super::cells::delta;
use super::clock::{HybridClock, Stamp, WallTime};
use super::dots::{CausalContext, Dot, Origin};
use super::object::{Delta, Write};
use super::roster::{ROSTER_MAX, Reports, Roster};
use super::store::Store;
use super::token::{open, seal};
use super::update::{Contents, Message, Objects, Record, Update, UpdateLog};
use super::{Config, Event, Limits, Refusal, WeakReplica};
use crate::contract::{Effects, Recovery};
use crate::fingerprint::Fingerprint;
use crate::log::Ticket;
use crate::types::{NodeId, Time};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;
use core::hash::Hash;
use litemap::LiteMap;

/// Maximum sum of the members' quotas, in bytes. A checkpoint is one record, which must be below 4 GiB.
const QUOTAS_BYTES_MAX: usize = 3 << 30;

/// Membership status of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ReplicaStatus {
    /// Accepts reads and writes.
    Member,
    /// New member. It accepts reads and writes once it has seen everything that its introducer had seen. The
    /// introducer is the first complete replica that names it as a member.
    Joining {
        /// The introducer and its context, once they are known.
        goal: Option<(NodeId, CausalContext)>,
    },
    /// Removed from the cluster.
    Removed,
    /// Records that may have been acknowledged are unreadable. The replica abstains and must be replaced.
    Damaged,
}

/// State of a replica that does not depend on the consistency level.
#[derive(Clone, Debug)]
pub struct Replica {
    pub(super) config: Config,
    pub(super) origin: Origin,
    pub(super) clock: HybridClock,
    pub(super) seen: CausalContext,
    pub(super) store: Store,
    pub(super) roster: Roster,
    pub(super) status: ReplicaStatus,
    reports: Reports,
    pub(super) pull: Option<Pull>,
    pub(super) mismatches: LiteMap<NodeId, Mismatch>,
    /// Number of pulls in this incarnation.
    pub(super) rounds: u64,
    turn: u64,
    next_gossip: Time,
    pub(super) is_full: bool,
    /// Replaces [`Config::wall_at_zero`] if it is later. It follows timestamps that are far ahead.
    followed_at_zero: WallTime,
    pub(super) ignored: u64,
}

/// Access for inspection.
impl Replica {
    /// Context of all updates that the replica has seen.
    pub fn seen(&self) -> &CausalContext {
        &self.seen
    }

    /// All objects.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Quota in bytes: [`Limits::store_bytes_max`], but at most 3 GiB divided by the
    /// number of members.
    pub fn quota_bytes(&self) -> usize {
        self.config.limits.store_bytes_max.min(self.share_of(QUOTAS_BYTES_MAX))
    }

    /// Membership, as known to this replica.
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// Membership status of this replica.
    pub fn status(&self) -> &ReplicaStatus {
        &self.status
    }

    /// True if this replica has the keyspace's data: it has bootstrapped the keyspace or caught up, and its
    /// disk is intact. It may still lack recent updates.
    pub fn is_complete(&self) -> bool {
        self.status == ReplicaStatus::Member
    }

    /// True while the replica fetches updates that it has missed.
    pub fn is_pulling(&self) -> bool {
        self.pull.is_some()
    }

    /// Returns a copy of the data. It shares keys and values with the replica.
    pub fn contents(&self) -> Contents {
        let named = self.roster.members.iter().chain(&self.roster.removed).copied();
        let writers = self.seen.origins().map(|origin| origin.node);
        Contents {
            highest: named.chain(writers).fold(self.config.id, NodeId::max),
            seen: self.seen.clone(),
            clock: self.clock.latest(),
            objects: self.objects(),
        }
    }

    fn objects(&self) -> Objects {
        let mut objects = Objects::with_capacity(self.store.object_count());
        objects.extend(self.store.objects().map(|(name, cells)| (name.clone(), cells.to_vec())));
        objects
    }

    /// Origin of this replica's own updates.
    pub fn origin(&self) -> Origin {
        self.origin
    }

    /// Number of ignored messages: malformed, or from other clusters or former members.
    pub fn ignored(&self) -> u64 {
        self.ignored
    }
}

/// Start and recovery.
impl Replica {
    /// Recovers a replica from its disk.
    ///
    /// Also returns the updates that other members may lack, in the order in which they were applied, and the
    /// context of all other updates that were seen.
    pub(super) fn recover<P: WeakReplica>(
        config: Config,
        from: Recovery<'_, Record>,
        now: Time,
        out: &mut Effects<P>,
    ) -> (Replica, UpdateLog, CausalContext) {
        // Never reuse the origin of an earlier incarnation: the disk may have lost updates that others or a
        // session have seen.
        let origin = Origin { node: config.id, since: config.incarnation };
        let mut replica = Replica {
            origin,
            clock: HybridClock::new(origin),
            seen: CausalContext::new(),
            store: Store::default(),
            roster: Roster::default(),
            status: ReplicaStatus::Member,
            reports: Reports::default(),
            pull: None,
            mismatches: LiteMap::new(),
            // An answer to an earlier incarnation must not fit a pull of this one.
            rounds: config.incarnation.0 << 32,
            turn: 0,
            next_gossip: now,
            is_full: false,
            followed_at_zero: WallTime(0),
            ignored: 0,
            config,
        };
        let mut log = UpdateLog::default();
        let mut floor = CausalContext::new();
        match from {
            Recovery::First => {
                replica.roster = Roster::of(replica.config.members.iter().copied());
                out.record(Record::Began { origin, is_joining: false });
                out.record(Record::Members { roster: replica.roster.clone() });
            }
            Recovery::Join => {
                replica.status = ReplicaStatus::Joining { goal: None };
                out.record(Record::Began { origin, is_joining: true });
            }
            Recovery::Resume { records } => {
                records.for_each(|record| replica.replay(record, &mut log, &mut floor));
            }
            Recovery::Damaged { records } => {
                let mut is_whole = true;
                for record in records {
                    match record {
                        Some(record) => replica.replay(record, &mut log, &mut floor),
                        None => is_whole = false,
                    }
                }
                if !is_whole {
                    replica.status = ReplicaStatus::Damaged;
                }
            }
        }
        (replica, log, floor)
    }

    fn replay(&mut self, record: Record, log: &mut UpdateLog, floor: &mut CausalContext) {
        match record {
            Record::Began { is_joining, .. } => {
                if is_joining {
                    self.status = ReplicaStatus::Joining { goal: None };
                }
            }
            Record::Members { roster } => {
                self.roster = roster;
                if self.roster.removed.contains(&self.config.id) {
                    self.status = ReplicaStatus::Removed;
                }
            }
            Record::CaughtUp => self.status = ReplicaStatus::Member,
            Record::Shown { update } => {
                self.clock.witness(update.stamp);
                self.store.apply(&update, &self.seen);
                self.seen.insert(update.dot);
                log.keep(update, &self.config.limits, floor);
            }
            Record::Merged { seen, clock, changes } => {
                self.clock.witness(clock);
                self.seen.join(&seen);
                self.store.change(&changes, &self.seen);
                *log = UpdateLog::default();
                floor.join(&self.seen);
            }
            Record::Everything {
                origin,
                is_joining,
                roster,
                seen,
                clock,
                objects,
                covered,
                log: updates,
            } => {
                self.replay(Record::Began { origin, is_joining }, log, floor);
                self.replay(Record::Members { roster }, log, floor);
                self.clock.witness(clock);
                self.store = Store::restore(objects, covered);
                self.seen = seen;
                *floor = self.seen.clone();
                *log = UpdateLog::default();
                updates.into_iter().for_each(|update| log.keep(update, &self.config.limits, floor));
            }
        }
    }

    /// Returns a checkpoint with the updates that other members may lack.
    pub(super) fn everything(&self, log: Vec<Update>) -> Record {
        Record::Everything {
            origin: self.origin,
            is_joining: matches!(self.status, ReplicaStatus::Joining { .. }),
            roster: self.roster.clone(),
            seen: self.seen.clone(),
            clock: self.clock.latest(),
            objects: self.objects(),
            covered: self.store.covered().cloned().collect(),
            log,
        }
    }
}

/// Writes.
impl Replica {
    pub(super) fn wall(&self, now: Time) -> WallTime {
        WallTime(self.config.wall_at_zero.max(self.followed_at_zero).0.saturating_add(now.0))
    }

    /// Handles [`Request::SetMemory`](super::Request::SetMemory), and returns the new limits.
    pub(super) fn set_memory(&mut self, room_bytes: usize, buffer_bytes_max: usize) -> &Limits {
        self.config.limits = Limits { room_bytes, buffer_bytes_max, ..self.config.limits };
        &self.config.limits
    }

    /// Checks whether this replica may answer reads.
    ///
    /// # Errors
    /// The reason why it is not [complete](Replica::is_complete).
    pub fn may_read(&self) -> Result<(), Refusal> {
        match self.status {
            ReplicaStatus::Member => Ok(()),
            ReplicaStatus::Joining { .. } => Err(Refusal::Joining),
            ReplicaStatus::Removed => Err(Refusal::Removed),
            ReplicaStatus::Damaged => Err(Refusal::Damaged),
        }
    }

    /// Checks whether this replica may create updates.
    pub(super) fn may_update(&self) -> Result<(), Refusal> {
        self.may_read()?;
        if self.is_full { Err(Refusal::Full) } else { Ok(()) }
    }

    /// Checks whether these writes can be accepted.
    pub(super) fn may_write(&self, writes: &[Write]) -> Result<(), Refusal> {
        self.may_update()?;
        let bytes = writes.iter().map(Write::len).sum();
        let bytes_max = self.config.limits.write_bytes_max;
        let mut names = BTreeSet::new();
        match writes.iter().map(Write::name).find(|name| !names.insert(name.clone())) {
            Some(name) => Err(Refusal::Twice { name }),
            None if writes.is_empty() => Err(Refusal::Empty),
            None if bytes > bytes_max => Err(Refusal::TooLarge { bytes, bytes_max }),
            None => Ok(()),
        }
    }

    /// Accepts writes as an update and records it, or refuses them. `after` is its causal context, or empty
    /// at the eventual level.
    pub(super) fn write<P: WeakReplica>(
        &mut self,
        now: Time,
        writes: &[Write],
        after: CausalContext,
        out: &mut Effects<P>,
    ) -> Result<Update, Refusal> {
        self.may_write(writes)?;
        let backdated = self.backdated_stamp(now, writes);
        // If an update replaced a cell with a higher timestamp, replicas could disagree on the winner.
        let is_newest = |write: &&Write| {
            let cells = backdated.and_then(|_| self.store.object(&write.name()));
            cells.is_none_or(|cells| cells.iter().all(|(_, cell)| Some(cell.stamp) < backdated))
        };
        let delta = |write: &Write| delta(write, self.store.object(&write.name()), self.origin);
        let deltas: Vec<_> = writes.iter().filter(is_newest).map(delta).collect();
        if deltas.is_empty() {
            return Err(Refusal::Empty);
        }
        let bytes_max = self.quota_bytes();
        let bytes = self.store.memory_bytes_after(&deltas);
        let grows = bytes > self.store.memory_bytes();
        if grows && bytes > bytes_max {
            return Err(Refusal::OverQuota { bytes_max });
        }
        if grows && bytes > self.config.limits.room_bytes {
            return Err(Refusal::NoRoom);
        }
        Ok(match backdated {
            Some(stamp) => self.update_at(stamp, deltas, after, out),
            None => self.update(now, deltas, after, out),
        })
    }

    /// Returns the timestamp of writes that are [backdated](Write::Backdated).
    fn backdated_stamp(&self, now: Time, writes: &[Write]) -> Option<Stamp> {
        let [Write::Backdated { at, .. }, ..] = writes else { return None };
        Some(Stamp { wall: self.wall(now).min(*at), logical: 0, origin: self.origin })
    }

    /// Creates the next update, applies it and records it. The caller checks [`Replica::may_update`].
    pub(super) fn update<P: WeakReplica>(
        &mut self,
        now: Time,
        deltas: Vec<Delta>,
        after: CausalContext,
        out: &mut Effects<P>,
    ) -> Update {
        let stamp = self.clock.tick(self.wall(now));
        self.update_at(stamp, deltas, after, out)
    }

    fn update_at<P: WeakReplica>(
        &mut self,
        stamp: Stamp,
        deltas: Vec<Delta>,
        after: CausalContext,
        out: &mut Effects<P>,
    ) -> Update {
        let dot = Dot { origin: self.origin, count: self.seen.up_to(self.origin) + 1 };
        let update = Update { dot, stamp, after, deltas };
        self.show(update.clone(), out);
        update
    }

    /// Applies an update, so that reads see it.
    pub(super) fn show<P: WeakReplica>(&mut self, update: Update, out: &mut Effects<P>) {
        assert!(!self.seen.contains(update.dot), "{} is shown twice", update.dot);
        self.clock.witness(update.stamp);
        self.store.apply(&update, &self.seen);
        self.seen.insert(update.dot);
        if let Some(pull) = &mut self.pull {
            pull.since.insert(update.dot);
        }
        out.record(Record::Shown { update });
    }

    /// True if a received update is acceptable: it is well-formed, and from another origin.
    pub(super) fn may_show<P: WeakReplica>(
        &mut self,
        now: Time,
        update: &Update,
        out: &mut Effects<P>,
    ) -> bool {
        let slack = 64 * (1 + update.deltas.len());
        let is_fine = update.len() <= self.config.limits.write_bytes_max + slack && update.dot.count > 0;
        let is_ours = update.dot.origin == self.origin;
        let may = is_fine && !is_ours;
        if may {
            self.on_stamp(now, update.stamp, out);
        }
        self.ignored += u64::from(!may);
        may
    }

    /// Follows a received timestamp, and notifies the host if that makes the time jump.
    pub(super) fn on_stamp<P: WeakReplica>(&mut self, now: Time, stamp: Stamp, out: &mut Effects<P>) {
        let ahead = stamp.wall.ahead_of(self.wall(now));
        if ahead > self.config.timing.skew_max {
            out.event(Event::ClockAhead { origin: stamp.origin, ahead });
        }
        self.maybe_follow(now, stamp.wall);
    }

    /// Counts on from `wall` if that is far ahead of the host's clock. Returns true if so.
    fn maybe_follow(&mut self, now: Time, wall: WallTime) -> bool {
        let at_zero = WallTime(wall.0.saturating_sub(now.0));
        let is_far_ahead = at_zero.ahead_of(self.config.wall_at_zero) > self.config.timing.skew_max;
        if is_far_ahead {
            self.followed_at_zero = self.followed_at_zero.max(at_zero);
        }
        is_far_ahead
    }
}

/// Sessions.
impl Replica {
    /// Returns the context in a session token; empty without a token.
    pub(super) fn opened(&self, token: Option<&Bytes>) -> Result<CausalContext, Refusal> {
        let Config { secret, cluster, keyspace, .. } = self.config;
        match token {
            None => Ok(CausalContext::new()),
            Some(token) => open(token, secret, cluster, keyspace).map_err(Refusal::Token),
        }
    }

    /// Returns a token with this context.
    pub(super) fn token(&self, context: &CausalContext) -> Bytes {
        let Config { secret, cluster, keyspace, .. } = self.config;
        seal(secret, cluster, keyspace, context)
    }
}

/// Membership.
impl Replica {
    /// Returns one member's part of a limit. During a partition each can fill its part, and merges add them.
    pub(super) fn share_of(&self, bytes: usize) -> usize {
        bytes / self.roster.members.len().max(1)
    }

    /// Members with which this replica exchanges messages.
    pub(super) fn peers(&self) -> Vec<NodeId> {
        let own = self.config.id;
        match self.roster.members.is_empty() {
            true => self.config.members.iter().copied().filter(|id| *id != own).collect(),
            false => self.roster.members.iter().copied().filter(|id| *id != own).collect(),
        }
    }

    /// True if a message from this sender is accepted.
    ///
    /// A former member is told that it was removed. A sender that names both itself and this replica as
    /// members is believed, because the member that introduced it may be gone. Hosts only connect machines of
    /// the same cluster.
    pub(super) fn listens_to<P: WeakReplica>(
        &mut self,
        from: NodeId,
        message: &Message,
        out: &mut Effects<P>,
    ) -> bool {
        if self.roster.removed.contains(&from) && self.status == ReplicaStatus::Member {
            // A sender that has removed this member would answer in the same way.
            if !matches!(message, Message::Digest { roster, .. } if roster.removed.contains(&self.config.id))
            {
                out.send(from, self.digest(CausalContext::new(), false));
            }
        } else if let Message::Digest { roster, .. } = message
            && [from, self.config.id].iter().all(|id| roster.members.contains(id))
            && roster.len() <= ROSTER_MAX
        {
            self.adopt(roster, out);
        }
        let is_silent = matches!(self.status, ReplicaStatus::Removed | ReplicaStatus::Damaged);
        let listens = !is_silent && self.peers().contains(&from);
        self.ignored += u64::from(!listens);
        listens
    }

    /// Adds or removes a member.
    pub(super) fn change_members<P: WeakReplica>(
        &mut self,
        ticket: Ticket,
        member: NodeId,
        is_added: bool,
        out: &mut Effects<P>,
    ) {
        let mut roster = self.roster.clone();
        let is_member = roster.members.contains(&member);
        let refusal = match self.status {
            ReplicaStatus::Member if is_added && (is_member || roster.removed.contains(&member)) => {
                Some(Refusal::WasMember)
            }
            ReplicaStatus::Member if is_added && (roster.len() >= ROSTER_MAX || member == NodeId(0)) => {
                Some(Refusal::RosterFull)
            }
            ReplicaStatus::Member if !is_added && !is_member => Some(Refusal::NoMember),
            ReplicaStatus::Member if !is_added && roster.members.len() == 1 => Some(Refusal::LastMember),
            ReplicaStatus::Member => None,
            ReplicaStatus::Joining { .. } => Some(Refusal::Joining),
            ReplicaStatus::Removed => Some(Refusal::Removed),
            ReplicaStatus::Damaged => Some(Refusal::Damaged),
        };
        if let Some(why) = refusal {
            return out.event(Event::Refused { ticket, why });
        }
        match is_added {
            true => drop(roster.members.insert(member)),
            false => {
                roster.members.remove(&member);
                roster.removed.insert(member);
            }
        }
        let told = self.peers();
        self.adopt(&roster, out);
        out.event(Event::Changed { ticket });
        // The removed member is notified as well.
        told.into_iter()
            .chain([member])
            .for_each(|id| out.send(id, self.digest(CausalContext::new(), false)));
    }

    fn adopt<P: WeakReplica>(&mut self, roster: &Roster, out: &mut Effects<P>) {
        if !self.roster.merge(roster) {
            return;
        }
        self.reports.clear();
        self.mismatches.clear();
        if let ReplicaStatus::Joining { goal } = &mut self.status {
            // Some updates of the goal may be lost with the introducer. The next digest sets a new one.
            goal.take_if(|(introducer, _)| self.roster.removed.contains(introducer));
        }
        if self.roster.removed.contains(&self.config.id) {
            self.status = ReplicaStatus::Removed;
            self.pull = None;
        }
        out.record(Record::Members { roster: self.roster.clone() });
        out.event(Event::Members { roster: self.roster.clone() });
    }
}

/// Gossip.
impl Replica {
    pub(super) fn deadline(&self) -> Option<Time> {
        let is_silent = matches!(self.status, ReplicaStatus::Removed | ReplicaStatus::Damaged);
        (!is_silent).then_some(self.next_gossip)
    }

    /// Runs a round of gossip if it is due, and returns the stable updates.
    ///
    /// The replica sends its digest to all peers, and asks one of them, in turn, for missing updates.
    pub(super) fn gossip<P: WeakReplica>(
        &mut self,
        now: Time,
        floor: &CausalContext,
        out: &mut Effects<P>,
    ) -> Option<CausalContext> {
        if self.deadline().is_none_or(|due| now < due) {
            return None;
        }
        self.next_gossip = now + self.config.timing.gossip;
        self.maybe_abandon_pull(now);
        if self.maybe_follow(now, self.clock.latest().wall) {
            // The hosts' clocks no longer align the replicas, so the digests must carry the current time.
            self.clock.witness(Stamp { wall: self.wall(now), logical: 0, origin: self.origin });
        }
        let peers = self.peers();
        self.turn += 1;
        for (place, peer) in (0..).zip(&peers) {
            let is_asked = place == self.turn % peers.len() as u64;
            out.send(*peer, self.digest(floor.clone(), is_asked));
        }
        if self.status != ReplicaStatus::Member {
            // A new member may not know yet whose reports it needs.
            return Some(CausalContext::new());
        }
        let stable = self.reports.stable(self.config.id, &self.roster, &self.seen);
        self.store.purge_tombstones(&stable);
        Some(stable)
    }

    pub(super) fn digest(&self, floor: CausalContext, is_asking: bool) -> Message {
        Message::Digest {
            roster: self.roster.clone(),
            seen: self.seen.clone(),
            floor,
            root: self.store.root(),
            clock: self.clock.latest(),
            is_asking,
            is_complete: self.is_complete(),
        }
    }

    /// Handles a peer's digest. Returns false if the peer or this replica was removed.
    pub(super) fn on_digest<P: WeakReplica>(
        &mut self,
        now: Time,
        from: NodeId,
        roster: &Roster,
        (seen, is_complete): (&CausalContext, bool),
        clock: Stamp,
        out: &mut Effects<P>,
    ) -> bool {
        if roster.len() > ROSTER_MAX {
            self.ignored += 1;
            return false;
        }
        self.adopt(roster, out);
        self.on_stamp(now, clock, out);
        self.clock.witness(clock);
        if self.roster == *roster {
            self.reports.hear(from, seen.clone(), &self.seen);
        }
        // Two new members must not catch up with each other: both would be complete without any data.
        if let ReplicaStatus::Joining { goal: goal @ None } = &mut self.status
            && is_complete
            && [from, self.config.id].iter().all(|id| self.roster.members.contains(id))
        {
            *goal = Some((from, seen.clone()));
        }
        self.maybe_caught_up(out);
        self.status != ReplicaStatus::Removed && self.peers().contains(&from)
    }

    /// Completes the joining of a new member once it has seen everything that its introducer had seen.
    pub(super) fn maybe_caught_up<P: WeakReplica>(&mut self, out: &mut Effects<P>) {
        if let ReplicaStatus::Joining { goal: Some((_, goal)) } = &self.status
            && self.seen.includes(goal)
        {
            self.status = ReplicaStatus::Member;
            out.record(Record::CaughtUp);
        }
    }
}

impl Replica {
    pub(super) fn fingerprint(&self, now: Time, digest: &mut Fingerprint) {
        (&self.seen, &self.roster.members, &self.roster.removed, &self.status).hash(digest);
        digest.word(self.store.root());
        digest.word(self.clock.latest().wall.ahead_of(self.wall(now)).as_nanos() as u64);
        digest.word(self.next_gossip.since(now).as_nanos() as u64);
        digest.word(u64::from(self.pull.is_some()) << 1 | u64::from(self.is_full));
        for (peer, mismatch) in &self.mismatches {
            (peer, mismatch.difference, now.since(mismatch.since).as_nanos() as u64).hash(digest);
        }
    }
}
