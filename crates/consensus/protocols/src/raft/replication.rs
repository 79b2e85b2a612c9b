//! Log replication: the leader's progress for each peer, the follower's consistency check, and commit.

use super::message::{AppendEntries, AppendEntriesReply, Message, Outcome};
use super::progress::{Progress, Sending};
use super::record::{Term, term_of};
use super::{Raft, State};
use crate::contract::Effects;
use crate::host_read::messages;
use crate::log::{Entries, Entry, Index, Payload};
use crate::membership::Configuration;
use crate::types::NodeId;
use crate::wire::Wire;

/// Leader side: sending.
impl Raft {
    /// Updates the list of peers. It contains the members of the configuration in effect, and those of the
    /// last committed one, which still have to learn that they are removed.
    pub(super) fn sync_progress(&mut self) {
        let State::Leader(leader) = &mut self.state else { return };
        let wanted = self.membership.everybody();
        leader.progress.retain(|peer| wanted.binary_search(&peer.id).is_ok());
        for id in wanted.into_iter().filter(|id| *id != self.config.id) {
            if let Err(place) = leader.progress.binary_search_by_key(&id, |peer| peer.id) {
                leader.progress.insert(place, Progress::new(id, self.log.last().next(), self.now));
            }
        }
    }

    /// Progress of the peers; empty unless this server leads.
    pub(super) fn progress(&self) -> &[Progress] {
        match &self.state {
            State::Leader(leader) => &leader.progress,
            _ => &[],
        }
    }

    pub(super) fn peer(&self, id: NodeId) -> Option<&Progress> {
        self.progress().iter().find(|peer| peer.id == id)
    }

    #[inline]
    pub(super) fn append_as_leader(
        &mut self,
        payloads: impl Iterator<Item = Payload>,
        out: &mut Effects<Self>,
    ) {
        assert!(self.is_leader(), "only a leader creates entries");
        let epoch = self.hard.term.epoch();
        self.append(payloads.map(|payload| Entry { epoch, payload }).collect(), out);
        for i in 0..self.progress().len() {
            self.replicate(i, out);
        }
    }

    /// Sends a peer the entries that it needs, as far as its window allows.
    pub(super) fn replicate(&mut self, i: usize, out: &mut Effects<Self>) {
        loop {
            let State::Leader(leader) = &mut self.state else { return };
            let peer = &mut leader.progress[i];
            let next = peer.next;
            match peer.sending {
                Sending::Probe { waiting: true } | Sending::Snapshot => return,
                _ if next <= self.log.base() => {
                    peer.offer_snapshot();
                    return self.send_append(i, Entries::default(), true, out);
                }
                Sending::Probe { waiting: false } => {
                    peer.sending = Sending::Probe { waiting: true };
                    let entries = if next >= self.log.first_in_memory() {
                        self.log.batch(next, self.config.limits.message_bytes_max)
                    } else {
                        Entries::default()
                    };
                    return self.send_append(i, entries, true, out);
                }
                Sending::Pipeline if next > self.log.last() => return,
                Sending::Pipeline if next < self.log.first_in_memory() => {
                    leader.catch_up_wanted = true;
                    return;
                }
                Sending::Pipeline => {
                    let room = peer.window.room(&self.config.limits);
                    let cost = || self.log.get(next).map_or(0, Entry::cost);
                    if !peer.window.is_empty() && !peer.window.takes(cost(), room) {
                        return;
                    }
                    let entries = self.log.batch(next, room);
                    let is_last = next.0 + entries.len() as u64 > self.log.last().0;
                    self.send_pipelined(i, entries, out);
                    if is_last {
                        return;
                    }
                }
            }
        }
    }

    #[inline(always)]
    fn send_pipelined(&mut self, i: usize, entries: Entries, out: &mut Effects<Self>) {
        let count = entries.len() as u64;
        let cost = entries.cost();
        self.send_append(i, entries, true, out);
        if let State::Leader(leader) = &mut self.state {
            leader.progress[i].sent(count, cost);
        }
    }

    /// Sends the given entries, which begin at the peer's `next`. Offers a snapshot instead if the log no
    /// longer has the entry before them.
    #[inline(always)]
    fn send_append(&mut self, i: usize, entries: Entries, reply: bool, out: &mut Effects<Self>) {
        let State::Leader(leader) = &mut self.state else { return };
        let peer = &mut leader.progress[i];
        let prev_index = peer.next.previous();
        let prev_term = match (peer.sending, self.log.epoch_at(prev_index)) {
            (Sending::Snapshot, _) | (_, None) => return self.send_snapshot_offer(i, out),
            (_, Some(term)) => term,
        };
        peer.commit_sent = self.log.committed();
        let append = AppendEntries {
            term: self.hard.term,
            prev_index,
            prev_term,
            commit: self.log.committed(),
            round: leader.reads.latest(),
            reply,
            entries,
        };
        // Early, before this server's own disk has the entries (section 10.2.1). A leader that crashes and
        // loses them never leads in this term again, because its vote for itself was durable before its
        // election. So no other entry is ever proposed at these positions in this term. The leader counts
        // itself only after its own disk has the entries.
        out.send_early(peer.id, Message::AppendEntries(append));
    }

    /// Sends a heartbeat to each peer: an empty AppendEntries after the last entry sent. The answer
    /// acknowledges all entries, or shows that some were lost. A peer that is being probed is probed again.
    pub(super) fn send_heartbeats(&mut self, out: &mut Effects<Self>) {
        if let State::Leader(leader) = &mut self.state {
            leader.heartbeat_deadline = self.now + self.config.timing.heartbeat;
        }
        self.begin_lease_round();
        for i in 0..self.progress().len() {
            self.send_append(i, Entries::default(), true, out);
        }
        self.repeat_hand_over(out);
    }

    /// Sends a new commit index to a peer that has all committed entries, unless another message has already
    /// sent it.
    #[inline(always)]
    fn maybe_push_commit(&mut self, i: usize, out: &mut Effects<Self>) {
        let peer = &self.progress()[i];
        let committed = self.log.committed();
        if peer.sending == Sending::Pipeline
            && peer.commit_sent < committed
            && peer.matched >= committed
            && peer.next > self.log.last()
        {
            self.send_append(i, Entries::default(), false, out);
        }
    }

    /// Requests entries from the host for lagging peers if they are no longer in memory. The peer that lags
    /// most comes first; others at the same position share the answer.
    pub(super) fn ask_for_catch_up(&mut self, out: &mut Effects<Self>) {
        let State::Leader(leader) = &mut self.state else { return };
        if !leader.catch_up_wanted {
            return;
        }
        let limits = self.config.limits;
        let first_in_memory = self.log.first_in_memory();
        let waiting = leader.progress.iter().filter(|peer| peer.waits_for_host(&limits, first_in_memory));
        match waiting.map(|peer| (peer.next, peer.window.read_ahead(&limits))).min() {
            None => leader.catch_up_wanted = false,
            Some((from, bytes)) => {
                self.catch_up.ask(from, first_in_memory.previous(), bytes, out);
            }
        }
    }

    /// Sends entries to the peers that wait for them. The host has read these entries from its disk.
    pub(super) fn send_from_host(&mut self, from: Index, entries: &[Entry], out: &mut Effects<Self>) {
        let limits = self.config.limits;
        for (from, entries) in messages(from, entries, limits.message_bytes_max, Entry::cost) {
            if !self.is_leader() {
                return self.send_fetched_from_host(from, entries, out);
            }
            for i in 0..self.progress().len() {
                let peer = &self.progress()[i];
                if peer.next == from && peer.waits_for_host(&limits, self.log.first_in_memory()) {
                    self.send_pipelined(i, entries.to_vec().into(), out);
                    self.replicate(i, out);
                }
            }
        }
    }
}

/// Leader side: answers.
impl Raft {
    pub(super) fn on_append_entries_reply(
        &mut self,
        from: NodeId,
        reply: &AppendEntriesReply,
        out: &mut Effects<Self>,
    ) {
        self.observe_term(reply.term, out);
        let State::Leader(leader) = &mut self.state else { return };
        if reply.term != self.hard.term {
            return;
        }
        let Some(i) = leader.progress.iter().position(|peer| peer.id == from) else {
            return self.ignore();
        };
        let possible = match reply.outcome {
            Outcome::Matched { index } => index <= self.log.last(),
            Outcome::Rejected { prev_index, hint_index, .. } => {
                prev_index <= self.log.last() && hint_index < prev_index
            }
            Outcome::Fetching => true,
            Outcome::Stale => false,
        };
        if !possible || reply.round > leader.reads.latest() {
            return self.ignore();
        }
        let peer = &mut leader.progress[i];
        peer.heard = self.now;
        peer.answered = true;
        peer.round = peer.round.max(reply.round);
        match reply.outcome {
            Outcome::Matched { index } => {
                if peer.acknowledge(index) && index > self.log.committed() {
                    self.maybe_commit(out);
                }
            }
            Outcome::Rejected { prev_index, hint_index, hint_term } => {
                self.on_rejected(i, prev_index, hint_index, hint_term);
            }
            Outcome::Fetching | Outcome::Stale => {}
        }
        let State::Leader(leader) = &mut self.state else {
            // The leader stepped down, because it committed a change that removes it.
            return;
        };
        let last = self.log.last();
        let now = self.now;
        let election = self.config.timing.election;
        let has_reads = leader.reads.confirming().is_some() || self.config.lease.is_some();
        // The commit may have removed the peer.
        if let Some(peer) = leader.progress.get_mut(i).filter(|peer| peer.id == from) {
            peer.pace.note(peer.matched, last, now, election);
            if peer.sending != Sending::Pipeline || peer.next <= last {
                self.replicate(i, out);
            }
            self.maybe_push_commit(i, out);
        }
        if has_reads {
            self.maybe_renew_lease();
            self.maybe_confirm_round(out);
        }
        self.maybe_advance_change(out);
        self.maybe_hand_over(out);
    }

    /// Handles a failed consistency check: entries were lost, or the logs differ at `prev_index`.
    #[cold]
    fn on_rejected(&mut self, i: usize, prev_index: Index, hint_index: Index, hint_term: Term) {
        let State::Leader(leader) = &mut self.state else { return };
        let peer = &mut leader.progress[i];
        let stale = match peer.sending {
            Sending::Probe { .. } => prev_index != peer.next.previous(),
            Sending::Pipeline => false,
            Sending::Snapshot => true,
        };
        // This answer is outdated: the peer has since confirmed that its log matches at this position.
        if stale || prev_index <= peer.matched {
            return;
        }
        // The follower's term at its hint is the largest up to there. So the logs cannot agree at positions
        // where the leader has a higher term. This skips whole terms at once.
        let (agree, _) = self.log.last_not_above(hint_index, hint_term);
        let next = agree.max(peer.matched).max(self.log.base()).next();
        if next > prev_index {
            // The follower rejected the base itself, so it cannot use any entry in this log.
            return peer.probe(self.log.base(), false);
        }
        peer.probe(next, false);
    }

    /// Advances the commit index to the last entry that a quorum has stored, if it is of this term.
    ///
    /// An entry of an earlier term can still be replaced, even if a quorum has stored it, until an entry of
    /// this term is committed after it (section 3.6.2).
    pub(super) fn maybe_commit(&mut self, out: &mut Effects<Self>) {
        let index = self.reached(self.log.stored(), |peer| peer.matched);
        let Some(index) = index else { return };
        if index <= self.log.committed() || self.log.epoch_at(index) != Some(self.hard.term) {
            return;
        }
        self.commit_to(index);
        for i in 0..self.progress().len() {
            self.maybe_push_commit(i, out);
        }
        self.maybe_begin_round(out);
        self.maybe_advance_change(out);
    }

    /// Returns the largest value that a quorum has reached, given this server's own value and a function for
    /// the peers' values.
    pub(super) fn reached<T: Ord + Copy>(&self, own: T, of: impl Fn(&Progress) -> T) -> Option<T> {
        let id = self.config.id;
        let peers = self.progress();
        self.membership.current().reached(move |member| match member == id {
            true => Some(own),
            false => peers.iter().find(|peer| peer.id == member).map(&of),
        })
    }

    /// Handles a new connection. Everything that was in flight may be lost, so sending resumes after the last
    /// acknowledged entry.
    pub(super) fn on_link_up(&mut self, peer: NodeId, out: &mut Effects<Self>) {
        if let State::Leader(leader) = &mut self.state
            && let Some(i) = leader.progress.iter().position(|progress| progress.id == peer)
        {
            let next = leader.progress[i].resume(self.log.base());
            leader.progress[i].probe(next, false);
            self.replicate(i, out);
        }
    }

    /// Handles a lost connection. The peer gets only heartbeats until it answers again.
    pub(super) fn on_link_down(&mut self, peer: NodeId) {
        match &mut self.state {
            State::Leader(leader) => {
                if let Some(progress) = leader.peer_mut(peer) {
                    progress.probe(progress.resume(self.log.base()), true);
                    progress.answered = false;
                }
            }
            State::Follower if self.leader == Some(peer) && self.config.lease.is_none() => {
                self.hasten_election();
            }
            _ => {}
        }
    }
}

/// Follower side.
impl Raft {
    pub(super) fn on_append_entries(&mut self, from: NodeId, append: AppendEntries, out: &mut Effects<Self>) {
        if append.term < self.hard.term {
            let reply = AppendEntriesReply { term: self.hard.term, round: 0, outcome: Outcome::Stale };
            return out.send(from, Message::AppendEntriesReply(reply));
        }
        if self.storage_full && (append.term > self.hard.term || !append.entries.is_empty()) {
            return;
        }
        let second_leader = append.term == self.hard.term && self.leader.is_some_and(|leader| leader != from);
        if second_leader || !is_well_formed(&append) {
            return self.ignore();
        }
        self.hear_from_leader(from, append.term, out);
        let is_heartbeat = append.reply && append.entries.is_empty();
        if is_heartbeat && self.loopback.is_busy(self.now, &self.config.timing) {
            // The disk delays the answer below. Without this one, the leader would take a busy follower for a
            // lost one, and step down. Urgent: it acknowledges neither entries nor a round of reads.
            let busy = AppendEntriesReply { term: self.hard.term, round: 0, outcome: Outcome::Fetching };
            out.send_urgent(from, Message::AppendEntriesReply(busy));
        }
        self.commit_heard = self.commit_heard.max(append.commit);
        let round = append.round;
        let commit = append.commit;
        let wants_reply = append.reply;
        let outcome = self.accept(append, out);
        self.note_repaired(
            from,
            match outcome {
                Some(Outcome::Matched { index }) => Some(index),
                _ => None,
            },
            out,
        );
        match outcome {
            None => {}
            Some(Outcome::Matched { .. }) if !wants_reply => {}
            Some(outcome) => self.answer_leader(from, round, outcome, commit, out),
        }
    }

    /// Answers the leader, which has committed its log up to `commit`.
    #[inline(always)]
    pub(super) fn answer_leader(
        &self,
        leader: NodeId,
        mut round: u64,
        mut outcome: Outcome,
        commit: Index,
        out: &mut Effects<Self>,
    ) {
        if self.has_forgotten() {
            // The lost disk may have voted in a later term. So this answer must neither confirm the leader
            // nor help it to commit.
            round = 0;
            if let Outcome::Matched { index } = &mut outcome {
                *index = commit.min(*index);
            }
        }
        let reply = AppendEntriesReply { term: self.hard.term, round, outcome };
        // Held: it acknowledges what this step and earlier ones have recorded.
        out.send(leader, Message::AppendEntriesReply(reply));
    }

    /// Handles a message from the leader of this term or a later one.
    pub(super) fn hear_from_leader(&mut self, leader: NodeId, term: Term, out: &mut Effects<Self>) {
        self.become_follower(term, Some(leader), out);
        // The leader may change the log with which the fetched entries were compared.
        self.fetch = None;
        self.stickiness.contact = Some(self.now);
        let promised_until = self.now + self.config.timing.election;
        self.stickiness.promised_until = self.stickiness.promised_until.max(promised_until);
        self.election_timer.restart(self.now);
    }

    /// Makes the log match the leader's up to the end of the message. Returns `None` if the message
    /// contradicts committed entries.
    fn accept(&mut self, append: AppendEntries, out: &mut Effects<Self>) -> Option<Outcome> {
        let AppendEntries { prev_index, prev_term, commit, mut entries, .. } = append;
        let base = self.log.base();
        if prev_index >= base && self.log.epoch_at(prev_index) != Some(prev_term) {
            let (hint_index, hint_term) = self.log.last_not_above(prev_index.previous(), prev_term);
            if hint_index >= prev_index {
                // This can only happen at the base. A leader's log never differs from a snapshot.
                self.ignore();
                return None;
            }
            return Some(Outcome::Rejected { prev_index, hint_index, hint_term });
        }
        if !self.agrees_at_base(prev_index, &entries) {
            self.ignore();
            return None;
        }
        let matched = Index(prev_index.0 + entries.len() as u64);
        // Keeps matching entries and everything after them. A late or repeated message must not remove
        // entries that were acknowledged since.
        let held = (prev_index.0 + 1..)
            .map(Index)
            .zip(entries.iter())
            .take_while(|(index, entry)| *index <= base || self.log.epoch_at(*index) == Some(term_of(entry)))
            .count();
        if held < entries.len() {
            let first = Index(prev_index.0 + 1 + held as u64);
            if first <= self.log.committed() {
                // No leader's log differs from committed entries.
                self.ignore();
                return None;
            }
            if first <= self.log.last() {
                self.truncate(first);
            }
            entries.discard(held);
            self.append(entries, out);
        }
        // After the end of the message, the log may still differ from the leader's.
        self.commit_to(commit.min(matched));
        Some(Outcome::Matched { index: matched })
    }
}

impl Raft {
    /// True if entries after a position agree with the snapshot at the base of the log, or do not reach it.
    /// The base's term is unknown during a repair.
    ///
    /// Otherwise the entries after the base might be older than the snapshot.
    pub(super) fn agrees_at_base(&self, after: Index, entries: &[Entry]) -> bool {
        let base = self.log.base();
        let at_base = base.0.checked_sub(after.0 + 1).and_then(|i| entries.get(usize::try_from(i).ok()?));
        at_base.is_none_or(|entry| [Term(0), term_of(entry)].contains(&self.log.base_epoch()))
    }

    /// Removes `first` and all later entries, and reverts their configurations (section 4.1).
    pub(super) fn truncate(&mut self, first: Index) {
        assert!(!self.is_leader(), "a leader never removes entries from its log");
        self.log.truncate(first);
        self.truncations += 1;
        if self.membership.truncate(first) {
            self.note_membership();
        }
    }
}

/// True if a leader's log can contain this message's entries.
fn is_well_formed(append: &AppendEntries) -> bool {
    let last = append.entries.last().map_or(append.prev_term, term_of);
    last <= append.term && is_run(append.prev_index, append.prev_term, &append.entries)
}

/// True if a log can contain these entries after this position.
pub(super) fn is_run(prev_index: Index, prev_term: Term, entries: &Entries) -> bool {
    let mut term = prev_term;
    let mut ascends = |entry: &Entry| core::mem::replace(&mut term, term_of(entry)) <= term_of(entry);
    let readable = |entry: &Entry| match &entry.payload {
        Payload::Membership(bytes) => Configuration::from_bytes(bytes.clone()).is_ok(),
        Payload::Noop | Payload::Command(_) => true,
    };
    (prev_index > Index::ZERO || prev_term == Term(0))
        && entries.outline().iter().all(|entry| ascends(entry) && readable(entry))
}
