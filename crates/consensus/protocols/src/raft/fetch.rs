//! Log fetching before an election, after the constrained election of *OmniPaxos* (EuroSys 2023).
//!
//! Suppose that only one member reaches a quorum, and that it lacks entries which others of that quorum hold.
//! Then nobody could be elected: the others reach no quorum, and refuse it their votes. The following
//! exchange solves this:
//!
//! 1. A voter refuses a pre-vote only because the candidate's log is behind. It answers with the end of its
//!    own log ([`Message::LogAhead`]).
//! 2. The pre-candidate requests the missing entries ([`Message::FetchLog`]).
//! 3. It appends the entries that it receives ([`Message::FetchedLog`]), and campaigns again.
//!
//! # Why it is safe
//!
//! Fetched entries are acknowledged to nobody. A leader counts them only after its own consistency check of
//! this log, as if they had always been here. So it is enough to show that the entries which this log drops
//! were not committed with this server's help, and never will be.
//!
//! - *If the log only grows*, it drops nothing. It remains a prefix of the log of the leader of its last
//!   entry's term, which is all that voters compare.
//! - *If the log is truncated*, the new entries end in a term U above every term in the old log: `adopt` does
//!   not truncate before it has such an entry. Suppose that an entry is or will be committed in a term T by a
//!   quorum that includes this server. Then this server acknowledged an entry of T. That entry is in this
//!   log, or was in an earlier log that was replaced in the same way, so T is below U. The leader of U was
//!   elected by a quorum too. A member of both quorums acknowledged in T before it voted in U. So that leader
//!   held everything committed in T before its first entry of U. Logs with the same entry of U are equal
//!   before it, so the new entries contain what was committed.
//!
//! A part of the voter's suffix is accepted under the same conditions only. Entries that conflict with this
//! log and do not reach a higher term yet wait in memory, bounded by `uncommitted_bytes_max`.
//!
//! A leader of the current term may remember this server's acknowledgements of entries from earlier terms,
//! and does not accept a rejection of them. So a server that truncates its log enters a new term in the same
//! step, in which nobody remembers anything. The voter's commit index refers to the common part of both logs,
//! and is valid for this server as well.

use super::message::{FetchLog, FetchedLog, Message};
use super::record::{Term, term_of};
use super::{Raft, State};
use crate::contract::Effects;
use crate::epoch_log::is_answer;
use crate::log::{Entries, Entry, Index, LogAsk};
use crate::types::NodeId;
use alloc::vec::Vec;

/// State of a fetch. A pre-candidate fetches from one voter at a time: the one whose log is furthest ahead.
#[derive(Clone, Debug, Hash)]
pub(super) struct Fetch {
    from: NodeId,
    /// Last term and index of the voter's log.
    last: (Term, Index),
    /// Position and term in the last request.
    asked: (Index, Term),
    /// Last position up to which both logs agree.
    after: Index,
    /// Fetched entries after it. They conflict with this log, and are kept until they reach a term above its
    /// last one.
    held: Vec<Entry>,
}

/// Voter side.
impl Raft {
    /// Answers with entries from memory, or else from the host.
    pub(super) fn on_fetch_log(&mut self, from: NodeId, fetch: FetchLog, out: &mut Effects<Self>) {
        if self.is_sticky() || !self.may_vote() {
            return;
        }
        let FetchLog { index, term } = fetch;
        // If this log does not hold the position, the logs cannot agree after the one returned here.
        let (prev_index, _) = self.log.last_not_above(index, term);
        let first_in_memory = self.log.first_in_memory();
        let next = prev_index.next();
        let bytes_max = self.config.limits.message_bytes_max;
        if next >= first_in_memory {
            let entries = self.log.batch(next, bytes_max);
            self.send_fetched(from, prev_index, entries, out);
        } else if self.catch_up.ask(next, first_in_memory.previous(), bytes_max, out) {
            self.fetched_for = Some(from);
        }
    }

    /// Sends entries to the pre-candidate that requested them. The host has read these entries from its disk.
    pub(super) fn send_fetched_from_host(&mut self, from: Index, entries: &[Entry], out: &mut Effects<Self>) {
        if let Some(to) = self.fetched_for.take()
            && from > self.log.base()
        {
            self.send_fetched(to, from.previous(), entries.to_vec().into(), out);
        }
    }

    fn send_fetched(&mut self, to: NodeId, prev_index: Index, entries: Entries, out: &mut Effects<Self>) {
        let fetched = FetchedLog {
            term: self.hard.term,
            prev_index,
            prev_term: self.log.epoch_at(prev_index).unwrap_or_default(),
            base: self.log.base(),
            last_index: self.log.last(),
            last_term: self.log.last_epoch(),
            commit: self.log.committed(),
            entries,
        };
        out.send(to, Message::FetchedLog(fetched.into()));
    }
}

/// Pre-candidate side.
impl Raft {
    /// Handles the answer of a voter that would vote for this server if its log were up to date.
    pub(super) fn on_log_ahead(
        &mut self,
        from: NodeId,
        term: Term,
        last: (Term, Index),
        out: &mut Effects<Self>,
    ) {
        let asked = matches!(self.state, State::PreCandidate(_));
        self.observe_term(term, out);
        if !asked || !self.may_fetch() || last.0 > self.hard.term || last <= self.log_end() {
            return;
        }
        if self.fetch.as_ref().is_some_and(|fetch| fetch.last >= last) {
            return;
        }
        let asked = self.log.last_not_above(last.1, last.0);
        self.ask_for_log(Fetch { from, last, asked, after: Index::ZERO, held: Vec::new() }, out);
    }

    fn ask_for_log(&mut self, fetch: Fetch, out: &mut Effects<Self>) {
        let (index, term) = fetch.asked;
        // Early: the request promises nothing.
        out.send_early(fetch.from, Message::FetchLog(FetchLog { index, term }));
        self.fetch = Some(fetch);
    }

    pub(super) fn on_fetched_log(&mut self, from: NodeId, fetched: FetchedLog, out: &mut Effects<Self>) {
        let Some(mut fetch) = self.fetch.take_if(|fetch| fetch.awaits(from, &fetched)) else { return };
        if !is_well_formed(&fetched) {
            return self.ignore();
        }
        // Adopt the term first: no log holds an entry of a term that its server has not reached.
        self.observe_term(fetched.term, out);
        fetch.last = (fetched.last_term, fetched.last_index);
        if !self.may_fetch() || fetch.last.0 > self.hard.term || fetch.last <= self.log_end() {
            return;
        }
        let FetchedLog { prev_index, prev_term, base, commit, entries, .. } = fetched;
        let progress = !entries.is_empty();
        if fetch.end().is_some_and(|end| end == (prev_index, prev_term)) {
            fetch.held.extend_from_slice(&entries);
        } else if prev_index < self.log.base() || self.log.epoch_at(prev_index) == Some(prev_term) {
            (fetch.after, fetch.held) = (prev_index, entries.to_vec());
        } else if prev_index <= base {
            // Only a snapshot of the voter can help, if it is newer.
            if prev_index > self.log.committed() {
                out.ask(LogAsk::Snapshot { from, index: prev_index });
            }
            return;
        } else {
            fetch.asked = self.log.last_not_above(prev_index, prev_term);
            return self.ask_for_log(fetch, out);
        }
        if progress && self.adopt(&mut fetch, commit, out) {
            self.go_on_fetching(fetch, out);
        }
    }

    /// Appends the fetched entries as far as that is safe. Returns true to continue fetching.
    fn adopt(&mut self, fetch: &mut Fetch, commit: Index, out: &mut Effects<Self>) -> bool {
        if !self.agrees_at_base(fetch.after, &fetch.held) {
            self.ignore();
            return false;
        }
        let base = self.log.base();
        let same = (fetch.after.0 + 1..)
            .map(Index)
            .zip(&fetch.held)
            .take_while(|(index, entry)| *index <= base || self.log.epoch_at(*index) == Some(term_of(entry)))
            .count();
        fetch.held.drain(..same);
        fetch.after = Index(fetch.after.0 + same as u64);
        let first = fetch.after.next();
        if let Some(highest) = fetch.held.last().map(term_of) {
            let conflict = first <= self.log.last();
            if first <= self.log.committed() {
                // Every log that is ahead contains all committed entries.
                self.ignore();
                return false;
            }
            if conflict && highest <= self.log.last_epoch() {
                let bytes: usize = fetch.held.iter().map(Entry::cost).sum();
                return bytes <= self.config.limits.uncommitted_bytes_max;
            }
            if conflict {
                self.become_follower(self.hard.term.next(), None, out);
                self.truncate(first);
            }
            let entries = core::mem::take(&mut fetch.held);
            fetch.after = Index(fetch.after.0 + entries.len() as u64);
            self.append(entries.into(), out);
        }
        self.commit_to(commit.min(fetch.after));
        true
    }

    fn go_on_fetching(&mut self, mut fetch: Fetch, out: &mut Effects<Self>) {
        if self.log_end() >= fetch.last {
            return self.become_pre_candidate(out);
        }
        // Entries before the base are not needed, and their terms are unknown.
        let after = fetch.after.max(self.log.base());
        let asked = fetch.end().unwrap_or((after, self.log.epoch_at(after).unwrap_or_default()));
        if asked == fetch.asked {
            // The voter lacks the entry at the base, and would give the same answer again.
            return;
        }
        // The fetch makes progress, so there is no need to start again.
        self.election_timer.restart(self.now);
        fetch.asked = asked;
        self.ask_for_log(fetch, out);
    }

    /// True if this server may accept entries from a server that is not the leader.
    fn may_fetch(&self) -> bool {
        matches!(self.state, State::Follower | State::PreCandidate(_))
            && self.leader.is_none()
            && self.may_campaign()
    }

    /// Last term and index, which decide whose log is more up to date (section 3.6.1).
    pub(super) fn log_end(&self) -> (Term, Index) {
        (self.log.last_epoch(), self.log.last())
    }
}

impl Fetch {
    /// True if the message answers the last request. A voter whose log begins later answers from its base.
    fn awaits(&self, from: NodeId, fetched: &FetchedLog) -> bool {
        let is_from_base = self.asked.0 < fetched.base && fetched.prev_index == fetched.base;
        let first = fetched.entries.first().map(term_of);
        from == self.from && (is_from_base || is_answer(self.asked, fetched.prev_index, first))
    }

    /// Position after the last waiting entry, with its term; `None` if no entries wait.
    fn end(&self) -> Option<(Index, Term)> {
        let last = self.held.last()?;
        Some((Index(self.after.0 + self.held.len() as u64), term_of(last)))
    }
}

/// True if a voter's log can match the message.
fn is_well_formed(fetched: &FetchedLog) -> bool {
    let end = fetched.prev_index.0.checked_add(fetched.entries.len() as u64);
    let last = fetched.entries.last().map_or(fetched.prev_term, term_of);
    end.is_some_and(|end| (last, Index(end)) <= (fetched.last_term, fetched.last_index))
        && end.is_some_and(|end| end <= fetched.last_index.0)
        && fetched.last_term <= fetched.term
        && fetched.commit <= fetched.last_index
        && super::replication::is_run(fetched.prev_index, fetched.prev_term, &fetched.entries)
}
