//! Checks the safety properties of a replicated log after every step.
//!
//! Each check is incremental: it only looks at what the step changed. The checkers therefore keep their own
//! copy of every member's log, of all committed entries, and of what each disk really holds.
//!
//! | property | check |
//! |---|---|
//! | election safety | no two members lead the same epoch |
//! | leader append-only | a leader's log does not shrink while it leads |
//! | log matching | entries with the same index and epoch are equal and have equal predecessors |
//! | leader completeness | a new leader holds everything committed in earlier epochs |
//! | state-machine safety | members apply the same entries in order, and then have equal states |
//! | durability | a committed entry is on the disks of a quorum; a restarted member has all that was synced |
//!
//! A quorum is a majority of the voters. During a membership change, it is a majority of the old voters and a
//! majority of the new ones. The membership is the one known to the member that reported the commit. The one
//! known to its leader also counts, because the leader may know of a change earlier.
//!
//! An entry that was on the disks of an old quorum when a member learned of a change counts as committed by
//! that quorum, because the member may have detected the commit just before. This is safe: a member that
//! holds the change also holds all entries before it. A member without the change needs votes from an old
//! quorum, which overlaps with the first. Entries that reach the disks later need a quorum of the new
//! membership.

use crate::report::outcome::Violation;
use litemap::LiteMap;
use std::hash::{Hash, Hasher};
use std::ops::Range;
use synod_protocols::Fingerprint;
use synod_protocols::NodeId;
use synod_protocols::log::{Committed, Epoch, Index, LogStatus, Member, MemberPart, Payload, Role};
use synod_replica::{AnyLog, LogProtocol};

/// Maximum number of violations that a run reports. Most of those after the first are its consequences.
pub const VIOLATIONS_MAX: usize = 16;

/// Epoch of an entry that was already evicted from the member's memory when the checkers first looked.
const UNSEEN: u64 = 0;

/// The entries of a member's log.
pub(crate) trait LogView {
    /// Returns the epoch and payload at `index` if it is in memory.
    fn entry(&self, index: Index) -> Option<(Epoch, &Payload)>;
}

impl LogView for dyn AnyLog {
    fn entry(&self, index: Index) -> Option<(Epoch, &Payload)> {
        AnyLog::entry(self, index)
    }
}

/// State of all checks.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Checkers {
    /// True if the protocol decides each log position independently, as Multi-Paxos does.
    by_position: bool,
    /// Number of positions after which a membership change takes effect, if `by_position`.
    alpha: u64,
    /// The index after which this history begins: 0, or after a recovery that of the survivor's state, once
    /// it has started. A recovery skips billions of indexes, so all others here count from this one.
    origin: Option<u64>,
    leaders: LiteMap<u64, u8>,
    /// Committed entries, from index 1.
    chosen: Vec<Chosen>,
    /// All entries ever seen at each index, from index 1.
    known: Vec<Known>,
    members: Vec<Shadow>,
    founders: Range<u8>,
    bootstrap: Vec<(u8, MemberPart)>,
    /// Digest of the state after each index, or 0 if no member was seen there.
    states: Vec<u64>,
    pub(crate) violations: Vec<Violation>,
    /// Number of elected leaders.
    pub(crate) elections: u64,
    /// Reused buffer for new log entries: index, epoch and digest.
    fresh: Vec<(u64, u64, u64)>,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Chosen {
    epoch: u64,
    digest: u64,
    /// Epoch of the member that first reported the entry as committed.
    committed_in: u64,
}

/// All entries seen at one index. There is nearly always only one.
#[derive(Clone, Debug, Default, Hash)]
struct Known {
    first: Option<Seen>,
    more: Vec<Seen>,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Seen {
    epoch: u64,
    digest: u64,
    previous: u64,
}

/// The checkers' copy of one member's state.
#[derive(Clone, Debug, Default, Hash)]
struct Shadow {
    /// Epochs of the log entries, from index 1.
    log: Vec<u64>,
    role: Option<Role>,
    epoch: u64,
    last: u64,
    last_epoch: u64,
    committed: u64,
    /// Last index that the state machine received.
    delivered: u64,
    /// Last log index that the member's disk really holds.
    durable: u64,
    /// Last log index that the member's disk reported as synced.
    promised: u64,
    /// Members and their roles according to the member's log. Empty while unknown.
    members: Vec<(u8, MemberPart)>,
    /// First index for which the last membership change is in effect, if `by_position`.
    governs_from: u64,
    /// Members before the last membership change, if `by_position`.
    members_before: Vec<(u8, MemberPart)>,
    /// Last index that a quorum of the previous members had on disk when this member learned of the last
    /// membership change.
    settled: u64,
    /// State of the member before its files were lost or replaced. It still counts for commits.
    before: Option<Box<Shadow>>,
    /// Last index of the records being written. A crash may keep them although they are not synced, and they
    /// may replace a longer log.
    writing: Option<u64>,
    /// True if the member has truncated its log in this incarnation.
    has_truncated: bool,
}

impl Checkers {
    /// Creates the checkers for one group. `founders` are the indexes of its initial members among `size`
    /// machines.
    pub(crate) fn new(protocol: LogProtocol, founders: Range<u8>, size: u8, alpha: u32) -> Checkers {
        let bootstrap = founders.clone().map(|index| (index, MemberPart::Voter)).collect();
        Checkers {
            bootstrap,
            founders,
            by_position: !protocol.has_log_matching(),
            alpha: alpha.into(),
            origin: Some(0),
            leaders: LiteMap::new(),
            chosen: Vec::new(),
            known: Vec::new(),
            members: vec![Shadow::default(); size.into()],
            states: Vec::new(),
            violations: Vec::new(),
            elections: 0,
            fresh: Vec::new(),
        }
    }

    /// Creates the checkers for the second history that the recovery of this group begins. It has the
    /// survivor as its only member.
    pub(crate) fn fork(&self, protocol: LogProtocol, survivor: u8) -> Checkers {
        Checkers {
            bootstrap: vec![(survivor, MemberPart::Voter)],
            origin: None,
            ..Checkers::new(protocol, self.founders.clone(), self.members.len() as u8, self.alpha as u32)
        }
    }

    /// Converts an index of the log to one of this history.
    fn since_origin(&self, index: u64) -> u64 {
        index.saturating_sub(self.origin.unwrap_or_default())
    }

    /// Returns the index of a member's machine. Each group numbers its initial members from 1, and later ones
    /// have the number of their machine.
    pub(crate) fn machine_of(&self, id: NodeId) -> u8 {
        let index = (id.0 - 1) as u8;
        self.founders.clone().nth(index.into()).unwrap_or(index)
    }

    /// Returns the log index of the last committed entry.
    pub(crate) fn committed(&self) -> u64 {
        self.origin.unwrap_or_default() + self.chosen.len() as u64
    }

    pub(crate) fn violation(&mut self, t: u64, promise: &'static str, detail: String) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(Violation { t, promise, detail });
        }
    }

    /// Handles the start of a member. `applied` is the last index in its state machine.
    pub(crate) fn on_start(
        &mut self,
        t: u64,
        member: u8,
        process: &(impl LogView + ?Sized),
        status: &LogStatus,
        applied: Index,
    ) {
        self.origin.get_or_insert(applied.0);
        let applied = self.since_origin(applied.0);
        let last = self.since_origin(status.last.0);
        let shadow = &mut self.members[usize::from(member)];
        let promised = shadow.writing.map_or(shadow.promised, |last| last.min(shadow.promised));
        // Zab truncates in memory first, and a compaction can make that durable. The member had already given
        // these entries up, which the checks of the running log have judged.
        let promised = if shadow.has_truncated { promised.min(shadow.last) } else { promised };
        *shadow = Shadow {
            before: shadow.before.take(),
            delivered: applied,
            durable: last,
            promised: last,
            ..Shadow::default()
        };
        if last < promised {
            let n = member + 1;
            let detail = format!(
                "n{n}'s disk had reported entries up to {promised} as synced, but n{n} restarted with {last}"
            );
            self.violation(t, "durability", detail);
        }
        self.observe(t, member, process, status);
    }

    /// Handles a change of the membership in a member's log.
    pub(crate) fn on_members(&mut self, member: u8, members: &[Member]) {
        let settled = self.settled(member);
        let parts = members.iter().map(|member| (self.machine_of(member.id), member.part)).collect();
        let shadow = &mut self.members[usize::from(member)];
        shadow.members_before = std::mem::replace(&mut shadow.members, parts);
        shadow.settled = settled;
    }

    /// Returns the last index up to which the member's log is on the disks of a quorum, according to the
    /// membership that it knows.
    fn settled(&self, member: u8) -> u64 {
        let log = &self.members[usize::from(member)].log;
        let is_held = |index: &u64| {
            let epoch = log[*index as usize - 1];
            is_quorum(self.voting(member), |member| self.holds(member, *index, epoch))
        };
        let committed = self.chosen.len() as u64;
        (committed + 1..=log.len() as u64).take_while(is_held).last().unwrap_or(committed)
    }

    /// Returns the membership that a member knows.
    fn voting(&self, member: u8) -> &[(u8, MemberPart)] {
        match self.members[usize::from(member)].members.as_slice() {
            [] => &self.bootstrap,
            known => known,
        }
    }

    /// True if a member's disk holds this entry at the index, or an equal one of another epoch.
    fn holds(&self, member: u8, index: u64, epoch: u64) -> bool {
        let shadow = &self.members[usize::from(member)];
        let same = |found: &u64| {
            *found == epoch || *found == UNSEEN || self.is_proposed_again(index as usize, *found)
        };
        [Some(shadow), shadow.before.as_deref()]
            .into_iter()
            .flatten()
            .any(|shadow| shadow.durable >= index && shadow.log.get(index as usize - 1).is_some_and(same))
    }

    /// Handles an installed snapshot, which is durable and covers the log up to `index`.
    ///
    /// The member promises these entries only with its next sync, which records the snapshot in the log. If
    /// it loses its state before that, it starts with its earlier log.
    pub(crate) fn on_installed(&mut self, member: u8, index: u64) {
        let index = self.since_origin(index);
        let shadow = &mut self.members[usize::from(member)];
        // Later entries in its log may be gone, because they may belong to another history.
        (shadow.delivered, shadow.promised, shadow.writing) = (index, shadow.promised.min(index), None);
        shadow.durable = shadow.durable.max(index);
    }

    /// Forgets a member's entries up to `index`, which a snapshot has replaced. Call it before
    /// [`Checkers::observe`] sees that step.
    pub(crate) fn on_log_replaced(&mut self, member: u8, index: u64) {
        let index = self.since_origin(index);
        self.members[usize::from(member)]
            .log
            .iter_mut()
            .take(index as usize)
            .for_each(|epoch| *epoch = UNSEEN);
    }

    /// Handles the loss or replacement of a member's files.
    /// The member need not recover anything. Its old data still counts for commits, because acknowledgements
    /// may be in flight and protocols tolerate the loss of a minority of disks.
    pub(crate) fn on_wipe(&mut self, member: u8) {
        let shadow = &mut self.members[usize::from(member)];
        shadow.promised = 0;
        shadow.before = Some(Box::new(Shadow { before: None, ..shadow.clone() }));
    }

    /// Handles the start of a write whose records end at index `last`.
    pub(crate) fn on_writing(&mut self, member: u8, last: u64) {
        self.members[usize::from(member)].writing = Some(self.since_origin(last));
    }

    /// Handles a sync of records that end at index `last`. `truly` is false if the disk kept nothing.
    pub(crate) fn on_synced(&mut self, member: u8, last: u64, truly: bool) {
        let last = self.since_origin(last);
        let shadow = &mut self.members[usize::from(member)];
        shadow.promised = last;
        shadow.writing = None;
        if truly {
            shadow.durable = last;
        }
    }

    /// Checks a member's state after a step.
    #[inline]
    pub(crate) fn observe(
        &mut self,
        t: u64,
        member: u8,
        process: &(impl LogView + ?Sized),
        status: &LogStatus,
    ) {
        let shadow = &self.members[usize::from(member)];
        let last = self.since_origin(status.last.0);
        let last_epoch = status.last_epoch.0;
        let moved = (last, last_epoch) != (shadow.last, shadow.last_epoch);
        let elected = status.role == Role::Leader
            && (shadow.role != Some(Role::Leader) || shadow.epoch != status.epoch.0);
        let committed = self.since_origin(status.committed.0);
        if committed < shadow.committed {
            let detail = format!(
                "n{} decreased its commit index from {} to {committed}",
                member + 1,
                shadow.committed
            );
            self.violation(t, "state-machine safety", detail);
        }
        if moved || self.by_position {
            self.observe_log(t, member, process, status);
        }
        let shadow = &mut self.members[usize::from(member)];
        (shadow.role, shadow.epoch) = (Some(status.role), status.epoch.0);
        (shadow.last, shadow.last_epoch, shadow.committed) = (last, last_epoch, committed);
        if elected {
            self.on_elected(t, member, status.epoch.0);
        }
    }

    #[inline(never)]
    fn observe_log(&mut self, t: u64, member: u8, process: &(impl LogView + ?Sized), status: &LogStatus) {
        let n = member + 1;
        let last = self.since_origin(status.last.0);
        let at = usize::from(member);
        let shadow = &self.members[at];
        let before = shadow.log.len() as u64;
        if last < before {
            let leads = status.role == Role::Leader
                && shadow.role == Some(Role::Leader)
                && shadow.epoch == status.epoch.0;
            let known = shadow.committed.max(shadow.delivered);
            if leads {
                let detail = format!(
                    "n{n} leads epoch {}, but truncated its log from entry {before} to {last}",
                    status.epoch.0
                );
                self.violation(t, "leader append-only", detail);
            }
            if last < known {
                let detail =
                    format!("n{n} knew that entry {known} is committed, but truncated its log to {last}");
                self.violation(t, "leader completeness", detail);
            }
            self.members[at].log.truncate(last as usize);
            self.members[at].has_truncated = true;
        }
        // Goes back from the end to the unchanged part of the log. With `by_position`, every entry that is
        // not known to be committed may have changed.
        let settled = if self.by_position { self.members[at].committed } else { last };
        let mut fresh = std::mem::take(&mut self.fresh);
        let origin = self.origin.unwrap_or_default();
        let mut index = last;
        while index > 0 {
            let old = self.members[at].log.get(index as usize - 1).copied();
            match process.entry(Index(origin + index)) {
                Some((epoch, _)) if old == Some(epoch.0) && index <= settled => break,
                Some((epoch, _)) if old == Some(epoch.0) => {}
                Some((epoch, payload)) => {
                    if self.by_position && matches!(payload, Payload::Membership(_)) {
                        let governs = &mut self.members[at].governs_from;
                        *governs = (*governs).max(index + self.alpha);
                    }
                    fresh.push((index, epoch.0, payload_digest(payload)));
                }
                // The entry was evicted from memory. It was checked before that, or was on disk at the start.
                None if old.is_some() && index <= settled => break,
                None if old.is_some() => {}
                None => fresh.push((index, UNSEEN, 0)),
            }
            index -= 1;
        }
        // `settled` applies only to the unchanged part of the log.
        let kept = fresh.last().map_or(last, |(index, ..)| index - 1);
        self.members[at].settled = self.members[at].settled.min(kept);
        // The disk has the old entries until the next sync, so it does not hold those that replace them.
        let is_known =
            |(index, epoch, _): &&(u64, u64, u64)| *epoch != UNSEEN && *index > self.chosen.len() as u64;
        if let Some((index, ..)) = fresh.iter().rfind(is_known).filter(|_| self.members[at].role.is_some()) {
            self.members[at].durable = self.members[at].durable.min(index - 1);
        }
        for (index, epoch, digest) in fresh.drain(..).rev() {
            let log = &mut self.members[at].log;
            let previous = if index > 1 && !self.by_position { log[index as usize - 2] } else { 0 };
            match log.get_mut(index as usize - 1) {
                Some(old) => *old = epoch,
                None => log.push(epoch),
            }
            if epoch != UNSEEN {
                self.learn(t, n, index, Seen { epoch, digest, previous });
            }
        }
        self.fresh = fresh;
    }

    /// Checks log matching, by induction on the index.
    fn learn(&mut self, t: u64, n: u8, index: u64, seen: Seen) {
        let at = index as usize - 1;
        if self.known.len() <= at {
            self.known.resize(at + 1, Known::default());
        }
        let known = &mut self.known[at];
        let same = known.first.iter().chain(&known.more).find(|other| other.epoch == seen.epoch).copied();
        match same {
            Some(other) if other.digest != seen.digest => {
                let detail =
                    format!("entry {index} of epoch {} differs between n{n} and another member", seen.epoch);
                self.violation(t, "log matching", detail);
            }
            Some(other) if other.previous != seen.previous && other.previous > 0 && seen.previous > 0 => {
                let detail = format!(
                    "the entry before entry {index} of epoch {} is of epoch {} at n{n}, but of epoch {} at \
                     another member",
                    seen.epoch, seen.previous, other.previous
                );
                self.violation(t, "log matching", detail);
            }
            Some(_) => {}
            None if known.first.is_none() => known.first = Some(seen),
            None => known.more.push(seen),
        }
    }

    #[cold]
    fn on_elected(&mut self, t: u64, member: u8, epoch: u64) {
        self.elections += 1;
        let n = member + 1;
        let first = *self.leaders.entry(epoch).or_insert(member);
        if first != member {
            self.violation(t, "election safety", format!("n{} and n{n} both lead epoch {epoch}", first + 1));
        }
        let log = &self.members[usize::from(member)].log;
        let missing = self.chosen.iter().enumerate().find(|(i, chosen)| {
            let holds = |found: &u64| {
                *found == chosen.epoch || *found == UNSEEN || self.is_proposed_again(i + 1, *found)
            };
            chosen.committed_in < epoch && !log.get(*i).is_some_and(holds)
        });
        if let Some((i, chosen)) = missing {
            let held = log.get(i).map_or("no entry".to_owned(), |epoch| format!("an entry of epoch {epoch}"));
            let detail = format!(
                "n{n} leads epoch {epoch} and has {held} at {}, but an entry of epoch {} was committed there",
                i + 1,
                chosen.epoch
            );
            self.violation(t, "leader completeness", detail);
        }
    }

    /// Checks the entries that a member's state machine received.
    pub(crate) fn on_committed(&mut self, t: u64, member: u8, committed: &Committed, status: &LogStatus) {
        let n = member + 1;
        let before = self.chosen.len();
        for (index, entry) in (self.since_origin(committed.first.0)..).zip(committed.entries.iter()) {
            let shadow = &mut self.members[usize::from(member)];
            let expected = shadow.delivered + 1;
            shadow.delivered = index;
            if index != expected {
                let detail = format!("n{n} applied entry {index}, but entry {expected} was the next one");
                self.violation(t, "state-machine safety", detail);
            }
            let found = Chosen {
                epoch: entry.epoch.0,
                digest: payload_digest(&entry.payload),
                committed_in: status.epoch.0,
            };
            match self.chosen.get(index as usize - 1) {
                Some(chosen) if (chosen.epoch, chosen.digest) != (found.epoch, found.digest) => {
                    let detail = format!(
                        "n{n} applied an entry of epoch {} at {index}, but a different one of epoch {} was \
                         applied there before",
                        found.epoch, chosen.epoch
                    );
                    self.violation(t, "state-machine safety", detail);
                }
                None if index as usize == self.chosen.len() + 1 => self.chosen.push(found),
                _ => {}
            }
        }
        if self.chosen.len() > before {
            self.check_quorum(t, member, status.epoch.0);
        }
    }

    /// Checks that the last committed entry is on the disks of a quorum.
    fn check_quorum(&mut self, t: u64, member: u8, led_in: u64) {
        let index = self.chosen.len();
        let epoch = self.chosen[index - 1].epoch;
        let holds = |member: u8| self.holds(member, index as u64, epoch);
        let counts = |member: u8| {
            let shadow = &self.members[usize::from(member)];
            is_quorum(self.voting(member), holds)
                || index as u64 <= shadow.settled
                || ((index as u64) < shadow.governs_from && is_quorum(&shadow.members_before, holds))
        };
        let leader = self.leaders.get(&led_in).copied().unwrap_or(member);
        if !counts(member) && !counts(leader) {
            let all = 0..self.members.len() as u8;
            let holders: Vec<String> =
                all.filter(|member| holds(*member)).map(|member| format!("n{}", member + 1)).collect();
            let who = if holders.is_empty() {
                "on no disk".to_owned()
            } else {
                format!("only on the disks of {}", holders.join(", "))
            };
            let detail = format!("entry {index} of epoch {epoch} counts as committed, but is {who}");
            self.violation(t, "durability", detail);
        }
    }

    /// True if the entry of `epoch` repeats the value chosen at this index in an earlier epoch. With
    /// `by_position`, a member that accepted the later entry therefore holds the chosen value.
    fn is_proposed_again(&self, index: usize, epoch: u64) -> bool {
        let Some(chosen) = self.chosen.get(index - 1) else { return false };
        let known =
            self.known.get(index - 1).into_iter().flat_map(|known| known.first.iter().chain(&known.more));
        self.by_position
            && epoch > chosen.epoch
            && known.clone().any(|seen| seen.epoch == epoch && seen.digest == chosen.digest)
    }

    /// Checks that an entry acknowledged to a client is committed.
    pub(crate) fn on_acknowledged(&mut self, t: u64, member: u8, index: u64) {
        if index > self.committed() {
            let detail = format!(
                "n{} acknowledged entry {index}, but entries are committed only up to {}",
                member + 1,
                self.committed()
            );
            self.violation(t, "durability", detail);
        }
    }

    /// Compares a member's state after the entry `applied` with that of other members.
    pub(crate) fn on_state(&mut self, t: u64, member: u8, applied: u64, digest: u64) {
        let applied = self.since_origin(applied);
        if applied == 0 {
            return;
        }
        let at = applied as usize - 1;
        if self.states.len() <= at {
            self.states.resize(at + 1, 0);
        }
        // Zero is reserved for unknown states.
        let digest = digest.max(1);
        match self.states[at] {
            0 => self.states[at] = digest,
            other if other == digest => {}
            _ => {
                let detail = format!(
                    "the state after entry {applied} differs between n{} and another member",
                    member + 1
                );
                self.violation(t, "state-machine safety", detail);
                self.states[at] = digest;
            }
        }
    }
}

/// True if `holds` is true for a majority of the voters. During a membership change, it needs a majority of
/// both the old and the new voters.
fn is_quorum(members: &[(u8, MemberPart)], holds: impl Fn(u8) -> bool) -> bool {
    [MemberPart::Leaving, MemberPart::Entering].into_iter().all(|also| {
        let voters = members.iter().filter(|(_, part)| *part == MemberPart::Voter || *part == also);
        voters.clone().filter(|(member, _)| holds(*member)).count() > voters.count() / 2
    })
}

fn payload_digest(payload: &Payload) -> u64 {
    let mut digest = Fingerprint::new();
    payload.hash(&mut digest);
    digest.finish()
}

#[cfg(test)]
mod tests;
