//! A member's part in [comparisons](crate::comparison): it computes and reports its digest, and acts on the
//! verdict. The leader also begins them.

use super::Replica;
use super::repair::Cause;
use super::requests::Proposal;
use crate::comparison::{Comparison, ComparisonEntry, DIGEST_ALTERED};
use crate::integrity::IntegrityEvent;
use crate::interface::{Notice, Outbox};
use crate::machine::{DigestTask, StateMachine};
use crate::peer::PeerMessage;
use crate::types::earlier;
use std::time::Duration;
use synod_protocols::Time;
use synod_protocols::log::{Index, MemberPart, Role};

/// Number of steps of a digest in the time of one heartbeat. It bounds the load on processor and disk.
const STEPS_PER_HEARTBEAT: u32 = 4;
/// Number of steps of a digest after which the pause before the next comparison grows in proportion. That is
/// about 512 MiB, so a large state is read no faster on average than a small one.
const STEPS_PER_INTERVAL: u32 = 512;
/// Number of election timeouts for which a dispute waits for missing digests, beyond the time that one takes.
const DISPUTE_ELECTIONS: u32 = 15;

/// This member's work on comparisons.
pub(super) struct Digests<E> {
    /// Digest for the latest comparison, until it is in the log. With the time of its next step or report.
    own: Option<(OwnDigest<E>, Time)>,
    /// Times at which the last digest began and was complete.
    began: Time,
    ended: Time,
    /// Number of steps of that digest.
    steps: u32,
    /// Time of the next request to the leader, while this member waits for a comparison.
    request_at: Option<Time>,
    /// True if this member, as the leader, has received such a request.
    is_requested: bool,
    /// Earliest time for proposing the same beginning again.
    propose_at: Time,
}

enum OwnDigest<E> {
    Computing(DigestTask<E>),
    Complete(u64),
}

impl<E> Digests<E> {
    pub(super) fn new(now: Time) -> Self {
        Digests {
            own: None,
            began: now,
            ended: now,
            steps: 0,
            request_at: None,
            is_requested: false,
            propose_at: now,
        }
    }

    /// Drops the digest, because its state is damaged or was replaced.
    pub(super) fn cancel(&mut self) {
        self.own = None;
    }
}

impl<S: StateMachine> Replica<S> {
    /// Returns the latest comparison that this member has applied.
    pub fn comparison(&self) -> &Comparison {
        &self.state.metadata.comparison
    }

    /// Asks the leader for a comparison from the time `at` on, until a new one has begun.
    pub fn request_comparison(&mut self, at: Time) {
        self.digests.request_at = Some(at);
    }

    /// Does the work on comparisons that is due.
    pub(super) fn compare(&mut self, now: Time, out: &mut Outbox<S>) {
        if self.digests.request_at.is_some_and(|at| at <= now) {
            self.digests.request_at = Some(now + self.clients.resend_after);
            self.send_to_leader(now, PeerMessage::Compare { after: self.comparison().index }, out);
        }
        if let Some((own, _)) = self.digests.own.take_if(|(_, at)| *at <= now) {
            self.continue_digest(now, own, out);
        }
        if self.next_comparison().is_some_and(|at| at <= now) {
            self.digests.propose_at = now + self.clients.resend_after;
            let members = self.process.members().into_iter();
            let voters = members.filter(|member| !matches!(member.part, MemberPart::Learner { .. }));
            let entry = ComparisonEntry::Begin { voters: voters.map(|member| member.id).collect() };
            self.maybe_propose_comparison(now, &entry, out);
        }
    }

    pub(super) fn comparison_deadline(&self) -> Option<Time> {
        let own = self.digests.own.as_ref().map(|(_, at)| *at);
        earlier(earlier(own, self.digests.request_at), self.next_comparison())
    }

    pub(super) fn on_compare(&mut self, after: Index) {
        self.digests.is_requested |= after >= self.comparison().index;
    }

    /// Proposes an entry if this member leads. Its sender repeats it until it is applied.
    pub(super) fn maybe_propose_comparison(
        &mut self,
        now: Time,
        entry: &ComparisonEntry,
        out: &mut Outbox<S>,
    ) {
        if self.log_status.role == Role::Leader {
            self.propose_now(now, Proposal::default(), vec![entry.to_log()], out);
        }
    }

    pub(super) fn apply_comparison(
        &mut self,
        now: Time,
        entry: ComparisonEntry,
        out: &mut Outbox<S>,
    ) -> Result<(), S::Error> {
        let index = self.applied();
        let was_corrupt = self.comparison().is_corrupt;
        self.state.metadata.comparison.apply(index, entry);
        if self.comparison().index == index && !self.is_quarantined() {
            self.digests = Digests::new(now);
            self.state.commit()?;
            let first_step = now + self.digest_pause();
            self.digests.own =
                self.state.machine.digest()?.map(|task| (OwnDigest::Computing(task), first_step));
        }
        if self.comparison().digest_of(self.config.id).is_some() {
            self.digests.cancel();
        }
        self.announce_alarm(was_corrupt, out);
        if let Some(why) = self.divergence() {
            self.begin_repair(Cause::Wrong, why, out);
        }
        Ok(())
    }

    /// Tells the host and the waiting clients if the alarm has changed.
    pub(super) fn announce_alarm(&mut self, was_corrupt: bool, out: &mut Outbox<S>) {
        match (was_corrupt, self.comparison().is_corrupt) {
            (false, true) => {
                self.refuse_waiting(out);
                out.notices.push(Notice::Integrity(IntegrityEvent::AlarmRaised));
            }
            (true, false) => out.notices.push(Notice::Integrity(IntegrityEvent::AlarmCleared)),
            _ => {}
        }
    }

    /// Describes the verdict if this member's current state has diverged.
    pub(super) fn divergence(&self) -> Option<String> {
        let comparison = self.comparison();
        if !comparison.has_diverged(self.config.id) || self.state.log_start.replaced >= comparison.index {
            return None;
        }
        let reference = match comparison.digest_of(self.config.id) {
            Some(DIGEST_ALTERED) => "what this member has written",
            _ => "that of a majority of the members",
        };
        Some(format!("it differs from {reference} at entry {}", comparison.index))
    }

    /// True if the state may be wrong, so that no other member may get a copy.
    pub(super) fn is_state_disputed(&self) -> bool {
        self.comparison().is_corrupt || self.comparison().is_disputed()
    }

    fn continue_digest(&mut self, now: Time, own: OwnDigest<S::Error>, out: &mut Outbox<S>) {
        let digest = match own {
            OwnDigest::Complete(digest) => digest,
            OwnDigest::Computing(mut task) => match task() {
                Ok(Some(digest)) => {
                    self.digests.ended = now;
                    digest
                }
                Ok(None) => {
                    self.digests.steps = self.digests.steps.saturating_add(1);
                    self.digests.own = Some((OwnDigest::Computing(task), now + self.digest_pause()));
                    return;
                }
                Err(error) => return self.on_state_error("the state machine cannot be read", &error, out),
            },
        };
        self.digests.own = Some((OwnDigest::Complete(digest), now + self.clients.resend_after));
        let Comparison { index, confirmed, .. } = *self.comparison();
        let is_copy = self.state.log_start.replaced >= confirmed.max(Index(1));
        self.send_to_leader(now, PeerMessage::Digest { index, digest, is_copy }, out);
    }

    fn digest_pause(&self) -> Duration {
        self.config.timing.heartbeat / STEPS_PER_HEARTBEAT
    }

    /// Returns the time at which this member begins the next comparison.
    fn next_comparison(&self) -> Option<Time> {
        let Digests { own, began, ended, steps, is_requested, propose_at, .. } = &self.digests;
        if self.log_status.role != Role::Leader || self.repairs.running.is_some() || own.is_some() {
            return None;
        }
        // A new comparison ends the last one, so other members get as much time again for their digests.
        let grace = ended.since(*began) + self.config.timing.election;
        let pause = if self.is_state_disputed() {
            grace + self.config.timing.election * DISPUTE_ELECTIONS
        } else if *is_requested {
            grace
        } else {
            grace.max(self.config.limits.compare_interval? * (steps / STEPS_PER_INTERVAL).max(1))
        };
        Some((*ended + pause).max(*propose_at))
    }

    pub(super) fn send_to_leader(&mut self, now: Time, message: PeerMessage, out: &mut Outbox<S>) {
        match self.log_status.leader {
            Some(leader) if leader == self.config.id => self.on_peer(now, leader, message, out),
            Some(leader) => out.send(leader, message),
            None => {}
        }
    }
}
