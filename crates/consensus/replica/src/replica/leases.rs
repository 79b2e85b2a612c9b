//! Leases: clients' requests on their way to the leader, and the leader's decisions.
//!
//! Any member takes requests. It sends them to the leader, in one message per flush, and repeats them until
//! they are answered. The leader confirms its leadership for all requests of a flush together, as for a
//! linearizable read, and answers from memory. [`crate::expiry`] explains why a lease never ends early.

use super::{LogInput, Replica, fail};
use crate::expiry::Expiry;
use crate::handover::Handovers;
use crate::interface::*;
use crate::leases::{LeaseOwner, LeaseTerm};
use crate::machine::StateMachine;
use crate::peer::PeerMessage;
use crate::reads::{Read, Reads};
use crate::types::LeaseAsk;
use crate::types::earlier;
use bytes::Bytes;
use litemap::LiteMap;
use std::collections::VecDeque;
use std::time::Duration;
use synod_protocols::log::{Index, LogRequest, LogStatus, Role, Ticket};
use synod_protocols::{Incarnation, NodeId, Time};

/// Ticket of the commands that the replica proposes itself. Nobody waits for them.
pub(super) const OWN_COMMANDS: Ticket = Ticket(u64::MAX);
/// Maximum number of leases in one command that expires them.
const EXPIRE_MAX: usize = 1_000;
/// Maximum number of requests that wait for the leader's confirmation. More are dropped, and the member that
/// sent them repeats them.
const CONFIRMING_MAX: usize = 1 << 18;
/// Time that clients get to renew their leases after long steps, in election timeouts.
const GRACE_ELECTIONS: u32 = 2;
/// Number of election timeouts after which leases expire although the long steps continue.
const SUSPENSION_ELECTIONS_MAX: u32 = 60;

/// Answers by the number of the request, each with the time of a lease.
type Answers = Vec<(u64, Option<LeaseTime>)>;

/// A client's request without an answer.
#[derive(Debug)]
struct LeaseWaiter {
    ticket: Ticket,
    ask: LeaseAsk,
    deadline: Time,
}

/// A request at the leader, with the member and the incarnation that it came from.
#[derive(Clone, Copy, Debug)]
struct Received {
    from: NodeId,
    incarnation: Incarnation,
    ask: LeaseAsk,
}

/// Requests about leases, and the time of the leases at the leader.
#[derive(Debug)]
pub(super) struct LeaseState {
    /// Requests of this member's clients, in ascending order of their numbers and of their deadlines.
    asked: VecDeque<LeaseWaiter>,
    last: u64,
    /// First request that was not sent to the current leader.
    unsent: u64,
    /// Time at which all requests are sent again.
    resend_at: Option<Time>,
    /// Term of this member while it is the leader.
    leads: Option<LeaseTerm>,
    /// Last term in which this member has answered a request.
    answered_in: Option<LeaseTerm>,
    /// Time of the leases of each data model, while this member is the leader.
    counters: LiteMap<ModelId, Counter>,
    /// Requests that wait for the confirmation of the leadership.
    confirming: Reads<Received>,
    pub(super) handovers: Handovers,
}

/// The leader's count of the time of one data model's leases.
#[derive(Debug, Default)]
struct Counter {
    /// Earliest time at which the beginning of the term is proposed again.
    begin_at: Option<Time>,
    /// Time of the leases, once the term has begun.
    expiry: Option<Expiry>,
    /// The term whose remaining times `expiry` may inherit.
    predecessor: Option<LeaseTerm>,
}

impl Counter {
    /// Follows the model's applied commands. Returns the command that begins the term, if it is due.
    fn follow(
        &mut self,
        now: Time,
        term: LeaseTerm,
        owner: &mut dyn LeaseOwner,
        retry: Duration,
        has_renewed: bool,
    ) -> Option<Bytes> {
        let known = owner.leases();
        let changed = known.take_changed();
        let is_unfinished = known.take_unfinished();
        if known.term() == term {
            self.begin_at = None;
            if let Some(expiry) = &mut self.expiry {
                changed.into_iter().for_each(|id| expiry.set(now, id, known.ttl(id)));
                if is_unfinished {
                    expiry.retry(now);
                }
            } else {
                self.expiry = Some(Expiry::begin(now, known.iter()));
                // A leader that counts anew, as after a repair, has forgotten its own renewals.
                self.predecessor = known.take_predecessor().filter(|_| !has_renewed);
            }
            return None;
        }
        self.expiry = None;
        if known.is_empty() {
            self.begin_at = None;
        } else if self.begin_at.is_none_or(|at| at <= now) {
            self.begin_at = Some(now + retry);
            return Some(owner.begin_command(term));
        }
        None
    }

    fn deadline(&self) -> Option<Time> {
        earlier(self.begin_at, self.expiry.as_ref().and_then(Expiry::deadline))
    }
}

impl LeaseState {
    pub(super) fn new() -> LeaseState {
        LeaseState {
            asked: VecDeque::new(),
            last: 0,
            unsent: 0,
            resend_at: None,
            leads: None,
            answered_in: None,
            counters: LiteMap::new(),
            confirming: Reads::new(),
            handovers: Handovers::default(),
        }
    }

    /// Number of waiting clients.
    pub(super) fn waiting(&self) -> usize {
        self.asked.len()
    }

    /// Leases expire only while `is_counting`.
    #[inline]
    pub(super) fn deadline(&self, is_counting: bool) -> Option<Time> {
        let request = self.asked.front().map(|asked| asked.deadline);
        let counted = self.counters.values().filter(|_| is_counting).map(Counter::deadline);
        counted.fold(earlier(request, self.resend_at), earlier)
    }

    /// Marks all requests to be sent again, because the leader has changed or messages may be lost.
    pub(super) fn resend(&mut self) {
        self.unsent = 0;
    }

    /// Handles the confirmation of the leadership.
    pub(super) fn on_ready(&mut self, ticket: Ticket, index: Index, valid_until: Option<Time>) {
        self.confirming.on_ready(ticket, index, valid_until);
    }

    /// Handles the refusal of a confirmation. The members that sent the requests repeat them.
    pub(super) fn on_refused(&mut self, ticket: Ticket) {
        self.confirming.refuse(ticket);
    }

    /// Gives clients time to renew their leases after a long step that took `after`, as an election would.
    pub(super) fn on_resumed(&mut self, now: Time, after: Duration, election: Duration) {
        if after >= election / 2 {
            let until = now + election * GRACE_ELECTIONS;
            let limit = now + election * SUSPENSION_ELECTIONS_MAX;
            self.expiries().for_each(|expiry| expiry.suspend(until, limit));
        }
    }

    /// Handles a busy follower. Followers apply a long command after the leader, and confirm no renewal then.
    pub(super) fn on_peer_busy(&mut self, now: Time, election: Duration) {
        self.expiries().for_each(|expiry| expiry.prolong_suspension(now + election * GRACE_ELECTIONS));
    }

    fn expiries(&mut self) -> impl Iterator<Item = &mut Expiry> {
        self.counters.iter_mut().filter_map(|(_, counter)| counter.expiry.as_mut())
    }

    fn receive(&mut self, now: Time, request: Received, timeout: Duration) {
        if self.confirming.waiting() < CONFIRMING_MAX {
            self.confirming.push(Read { ticket: Ticket(0), query: request, deadline: now + timeout });
        }
    }
}

impl<S: StateMachine> Replica<S> {
    pub(super) fn on_lease_request(
        &mut self,
        now: Time,
        ticket: Ticket,
        model: ModelId,
        lease: i64,
        renews: bool,
    ) {
        let leases = &mut self.leases;
        leases.last += 1;
        let ask = LeaseAsk { number: leases.last, model, lease, renews };
        let deadline = now + self.config.limits.request_timeout;
        leases.asked.push_back(LeaseWaiter { ticket, ask, deadline });
    }

    /// Handles the requests of another member's clients.
    pub(super) fn on_lease_asks(
        &mut self,
        now: Time,
        from: NodeId,
        incarnation: Incarnation,
        asks: Vec<LeaseAsk>,
    ) {
        if self.log_status.role == Role::Leader {
            for ask in asks {
                let request = Received { from, incarnation, ask };
                self.leases.receive(now, request, self.config.limits.request_timeout);
            }
        }
    }

    /// Passes the leader's answers to the clients. Ignores repeated answers.
    pub(super) fn on_lease_answers(
        &mut self,
        incarnation: Incarnation,
        answers: Answers,
        out: &mut Outbox<S>,
    ) {
        if incarnation != self.start.incarnation {
            return;
        }
        for (number, time) in answers {
            let asked = &mut self.leases.asked;
            if let Ok(place) = asked.binary_search_by_key(&number, |asked| asked.ask.number)
                && let Some(LeaseWaiter { ticket, .. }) = asked.remove(place)
            {
                out.replies.push(Reply { ticket, outcome: Outcome::Lease(time) });
            }
        }
        if self.leases.asked.is_empty() {
            self.leases.resend_at = None;
        }
    }

    /// Sends clients' requests to the leader. If this member leads, answers requests and expires leases.
    pub(super) fn keep_leases(&mut self, now: Time, status: &LogStatus, out: &mut Outbox<S>) {
        self.follow_terms(now, status);
        self.send_handovers(now, status, out);
        self.end_lease_requests(now, status.leader, out);
        self.send_lease_requests(now, status.leader, out);
        if !self.is_state_trusted() {
            return;
        }
        if self.leases.leads.is_some() && self.leases.confirming.has_queued() {
            let ticket = self.ticket();
            self.leases.confirming.ask(ticket);
            self.drive(now, LogInput::Request(LogRequest::Read { ticket }), out);
        }
        self.count_leases(now);
        if let Some(term) = self.leases.leads {
            // A model with leases has no time for them until its term has begun in the log.
            if self.leases.counters.values().all(|counter| counter.begin_at.is_none()) {
                self.answer_lease_requests(now, out);
            }
            self.expire_leases(now, term);
        }
    }

    /// Forgets everything about an earlier term, except for what a transferee needs.
    fn follow_terms(&mut self, now: Time, status: &LogStatus) {
        let epoch = status.epoch.0;
        let incarnation = self.start.incarnation.0;
        let leads = (status.role == Role::Leader).then_some(LeaseTerm { epoch, incarnation });
        if self.leases.leads == leads {
            return;
        }
        let is_trusted = self.is_state_trusted();
        let leases = &mut self.leases;
        leases.handovers.discard_unsent();
        if let Some(ended) = leases.leads.filter(|_| is_trusted) {
            self.state.machine.lease_owners(&mut |owner| {
                if let Some(Counter { expiry: Some(expiry), .. }) = leases.counters.get(&owner.model()) {
                    leases.handovers.maybe_prepare(now, ended, (owner.model(), owner.leases()), expiry);
                }
            });
        }
        (leases.leads, leases.counters) = (leads, LiteMap::new());
        leases.confirming = Reads::new();
    }

    fn send_handovers(&mut self, now: Time, status: &LogStatus, out: &mut Outbox<S>) {
        self.leases.handovers.expire(now, self.config.limits.request_timeout);
        if let Some(leader) = status.leader.filter(|leader| self.links.contains(leader)) {
            for handover in self.leases.handovers.take_unsent(status.epoch) {
                out.send(leader, PeerMessage::LeaseHandover(handover));
            }
        }
    }

    fn end_lease_requests(&mut self, now: Time, leader: Option<NodeId>, out: &mut Outbox<S>) {
        let error = if leader.is_some() { ClientError::Timeout } else { ClientError::NoLeader };
        while self.leases.asked.front().is_some_and(|first| first.deadline <= now) {
            let first = self.leases.asked.pop_front().expect("it is there");
            fail(first.ticket, error, out);
        }
        self.leases.confirming.expire(now, |_| {});
    }

    fn send_lease_requests(&mut self, now: Time, leader: Option<NodeId>, out: &mut Outbox<S>) {
        if self.leases.resend_at.take_if(|at| *at <= now).is_some() {
            self.leases.resend();
        }
        if self.leases.asked.is_empty() {
            return;
        }
        let Some(leader) = leader.filter(|leader| *leader == self.config.id || self.links.contains(leader))
        else {
            return;
        };
        let sent = self.leases.asked.partition_point(|asked| asked.ask.number < self.leases.unsent);
        let asks: Vec<LeaseAsk> = self.leases.asked.range(sent..).map(|asked| asked.ask).collect();
        if asks.is_empty() {
            return;
        }
        self.leases.unsent = self.leases.last + 1;
        self.leases.resend_at.get_or_insert(now + self.config.timing.election);
        let incarnation = self.start.incarnation;
        if leader == self.config.id {
            self.on_lease_asks(now, leader, incarnation, asks);
        } else {
            out.send(leader, PeerMessage::LeaseAsks { incarnation, asks });
        }
    }

    /// Updates the leader's count of the leases' time, and proposes the beginning of its term.
    fn count_leases(&mut self, now: Time) {
        let retry = self.config.limits.request_timeout;
        self.state.machine.lease_owners(&mut |owner| {
            let Some(term) = self.leases.leads else {
                // A new leader reads all leases, so it needs no earlier changes.
                owner.leases().take_changed();
                owner.leases().take_unfinished();
                owner.leases().take_predecessor();
                return;
            };
            let counter = self.leases.counters.entry(owner.model()).or_default();
            let has_renewed = self.leases.answered_in == Some(term);
            if let Some(begin) = counter.follow(now, term, owner, retry, has_renewed) {
                self.clients.outgoing.push(OWN_COMMANDS, begin, now + retry);
            }
            if let Counter { expiry: Some(expiry), predecessor: Some(predecessor), .. } = counter {
                let model = (owner.model(), &*owner.leases());
                let grace = self.config.timing.election;
                self.leases.handovers.inherit(now, *predecessor, model, expiry, grace);
            }
        });
    }

    fn answer_lease_requests(&mut self, now: Time, out: &mut Outbox<S>) {
        if self.leases.confirming.waiting() == 0 {
            return;
        }
        self.leases.answered_in = self.leases.leads;
        let applied = self.state.metadata.applied;
        let mut answers: LiteMap<(NodeId, Incarnation), Answers> = LiteMap::new();
        while let Some((requests, valid_until)) = self.leases.confirming.next_served(applied) {
            // The confirmation was under a lease of the leader, which has ended. The requests are repeated.
            if valid_until.is_some_and(|until| until <= now) {
                continue;
            }
            for Received { from, incarnation, ask } in requests.into_iter().map(|read| read.query) {
                let expiry =
                    self.leases.counters.get_mut(&ask.model).and_then(|counter| counter.expiry.as_mut());
                let time = expiry.and_then(|expiry| match ask.renews {
                    true => expiry.renew(now, ask.lease),
                    false => expiry.time(now, ask.lease),
                });
                answers.entry((from, incarnation)).or_default().push((ask.number, time));
            }
        }
        for ((to, incarnation), answers) in answers {
            if to == self.config.id {
                self.on_lease_answers(incarnation, answers, out);
            } else {
                out.send(to, PeerMessage::LeaseAnswers { incarnation, answers });
            }
        }
    }

    /// Proposes the end of the leases whose time is over.
    fn expire_leases(&mut self, now: Time, term: LeaseTerm) {
        let ReplicaLimits { request_timeout: retry, deletion_bytes_max, .. } = self.config.limits;
        self.state.machine.lease_owners(&mut |owner| {
            let counter = self.leases.counters.get_mut(&owner.model());
            let Some(expiry) = counter.and_then(|counter| counter.expiry.as_mut()) else { return };
            let mut ids = expiry.take_due(now, retry, EXPIRE_MAX);
            if ids.is_empty() {
                return;
            }
            let known = owner.leases();
            // Other leases do not wait for the remaining parts of a very large one.
            ids.sort_by_key(|id| known.ttl(*id) == Some(Duration::ZERO));
            let due = ids.into_iter().filter_map(|id| Some((id, known.grant(id)?))).collect();
            let expire = owner.expire_command(term, due, deletion_bytes_max);
            self.clients.outgoing.push(OWN_COMMANDS, expire, now + retry);
        });
    }
}
