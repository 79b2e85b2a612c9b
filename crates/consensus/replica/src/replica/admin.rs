//! Membership changes and leadership transfers: forwarded to the leader if necessary, and answered when
//! complete.
//!
//! A newly elected leader may refuse a valid change because it has not heard from its peers yet. Such a
//! refusal changes nothing, so the request is retried for up to [`RETRY_ELECTIONS`] before the client gets
//! the error.

use super::{LogInput, Replica, fail};
use crate::changes::{Change, Changed};
use crate::interface::*;
use crate::machine::StateMachine;
use crate::peer::PeerMessage;
use litemap::LiteMap;
use std::time::Duration;
use synod_protocols::log::{ChangeRefusal, LogRequest, MemberPart, MembershipChange, Refusal, Ticket};
use synod_protocols::{Incarnation, NodeId, Time};

/// Number of election timeouts for which a change is retried that a new leader refused.
///
/// A peer answers a new leader within one timeout. The others are for members that are still connecting.
const RETRY_ELECTIONS: u32 = 5;

/// Receiver of a change's result.
#[derive(Clone, Debug)]
enum Asker {
    Client(Ticket),
    Peer { peer: NodeId, incarnation: Incarnation, number: u64 },
}

/// A change that was passed to the protocol.
#[derive(Debug)]
struct PendingChange {
    asker: Asker,
    change: Change,
    deadline: Time,
    /// Time at which the change was last passed to the protocol.
    put: Time,
    /// Time after which a refusal by a new leader is final.
    retry_until: Time,
    /// True if this member chose the new member's id, and may choose another one.
    chosen: bool,
}

/// All changes in progress.
#[derive(Debug)]
pub(super) struct Changes {
    /// Changes passed to this member's protocol.
    asked: LiteMap<Ticket, PendingChange>,
    /// Changes to retry, in ascending order of the next attempt.
    refused: Vec<(Time, PendingChange)>,
    /// Changes forwarded to the leader, by the client's ticket.
    passed_on: LiteMap<Ticket, (NodeId, Time)>,
    retry_for: Duration,
}

impl Changes {
    pub(super) fn new(election: Duration) -> Changes {
        Changes {
            asked: LiteMap::new(),
            refused: Vec::new(),
            passed_on: LiteMap::new(),
            retry_for: election * RETRY_ELECTIONS,
        }
    }

    pub(super) fn waiting(&self) -> usize {
        self.asked.len() + self.refused.len() + self.passed_on.len()
    }

    #[inline]
    pub(super) fn deadline(&self) -> Option<Time> {
        if self.is_empty() { None } else { self.first_deadline() }
    }

    fn first_deadline(&self) -> Option<Time> {
        let asked = self.asked.values().map(|asked| asked.deadline);
        let retry = self.refused.first().map(|(at, _)| *at);
        asked.chain(retry).chain(self.passed_on.values().map(|(_, deadline)| *deadline)).min()
    }

    fn is_empty(&self) -> bool {
        self.asked.is_empty() && self.refused.is_empty() && self.passed_on.is_empty()
    }
}

/// True if a leader may refuse with this reason only because it is new: it has not heard from its peers, or
/// has not committed anything yet.
fn may_pass(why: Refusal) -> bool {
    use ChangeRefusal::{CannotLead, NotCaughtUp, NotYet, WouldLoseQuorum};
    matches!(why, Refusal::Change(NotYet | WouldLoseQuorum | NotCaughtUp(_) | CannotLead(_)))
}

impl<S: StateMachine> Replica<S> {
    pub(super) fn on_change(&mut self, now: Time, ticket: Ticket, change: Change, out: &mut Outbox<S>) {
        let leader = self.log_status.leader;
        match leader {
            Some(leader) if leader != self.config.id => {
                if !self.links.contains(&leader) {
                    return fail(ticket, ClientError::NoLeader, out);
                }
                let incarnation = self.start.incarnation;
                let number = ticket.0;
                out.send(leader, PeerMessage::Change { incarnation, number, change });
                self.clients
                    .changes
                    .passed_on
                    .insert(ticket, (leader, now + self.config.limits.request_timeout));
            }
            _ => self.ask_change(now, Asker::Client(ticket), change, out),
        }
    }

    /// Handles a change that another member forwarded for its client.
    pub(super) fn on_peer_change(
        &mut self,
        now: Time,
        peer: NodeId,
        (incarnation, number): (Incarnation, u64),
        change: Change,
        out: &mut Outbox<S>,
    ) {
        let asker = Asker::Peer { peer, incarnation, number };
        if self.requests() >= self.config.limits.requests_max {
            return self.answer_change(asker, Err(ClientError::Busy), out);
        }
        self.ask_change(now, asker, change, out);
    }

    fn ask_change(&mut self, now: Time, asker: Asker, mut change: Change, out: &mut Outbox<S>) {
        let mut chosen = false;
        if let Change::Members(MembershipChange::Add { id, .. }) = &mut change
            && *id == NodeId(0)
        {
            chosen = true;
            let founders = self.config.members.iter().copied().max();
            let members = self.process.members().into_iter().map(|member| member.id).max();
            *id = NodeId(founders.max(members).map_or(1, |highest| highest.0.saturating_add(1)));
        }
        let timeout = self.config.limits.request_timeout;
        // A member that has forwarded the change waits as long, but since an earlier time. It would report a
        // later refusal as an unknown outcome.
        let deadline = now + timeout;
        let retry_until = now + self.clients.changes.retry_for.min(timeout / 4 * 3);
        self.put_change(now, PendingChange { asker, change, deadline, put: now, retry_until, chosen }, out);
    }

    fn put_change(&mut self, now: Time, mut asked: PendingChange, out: &mut Outbox<S>) {
        asked.put = now;
        let ticket = self.ticket();
        let request = match asked.change.clone() {
            Change::Members(change) => LogRequest::ChangeMembership { ticket, change },
            Change::TransferLeadership(to) => {
                self.leases.handovers.plan(asked.deadline);
                LogRequest::TransferLeadership { ticket, to }
            }
            Change::RaiseVersion(version) => {
                if let Err(refusal) = self.check_raise(version) {
                    return self.answer_change(asked.asker, Err(refusal), out);
                }
                self.clients.changes.asked.insert(ticket, asked);
                if version <= self.version() {
                    return self.on_done(ticket, out);
                }
                return self.propose_raise(now, version, out);
            }
            Change::RemoveIfKept { member, keepers } => {
                let members = self.process.members();
                let stays = |id: &NodeId| {
                    members.iter().any(|found| found.id == *id && found.part != MemberPart::Leaving)
                };
                if let Some(gone) = keepers.into_iter().find(|id| !stays(id)) {
                    let refusal = ClientError::Change(ChangeRefusal::Changed(gone));
                    return self.answer_change(asked.asker, Err(refusal), out);
                }
                LogRequest::ChangeMembership { ticket, change: MembershipChange::Remove(member) }
            }
        };
        self.clients.changes.asked.insert(ticket, asked);
        self.drive(now, LogInput::Request(request), out);
    }

    /// Handles the completion of a membership change or leadership transfer.
    pub(super) fn on_done(&mut self, ticket: Ticket, out: &mut Outbox<S>) {
        let Some(asked) = self.clients.changes.asked.remove(&ticket) else { return };
        let added = match asked.change {
            Change::Members(MembershipChange::Add { id, .. }) => id,
            _ => NodeId(0),
        };
        self.answer_change(asked.asker, Ok((added, self.process.members())), out);
    }

    /// Answers the requests for versions that the cluster has reached.
    pub(super) fn on_version_raised(&mut self, out: &mut Outbox<S>) {
        let is_reached =
            |it: &PendingChange| matches!(it.change, Change::RaiseVersion(to) if to <= self.version());
        let reached = self.clients.changes.asked.iter().filter(|(_, asked)| is_reached(asked));
        let tickets = Vec::from_iter(reached.map(|(ticket, _)| *ticket));
        for ticket in tickets {
            self.on_done(ticket, out);
        }
    }

    /// Handles a refusal. Returns false if the ticket does not belong to a change.
    pub(super) fn on_change_refused(
        &mut self,
        now: Time,
        ticket: Ticket,
        why: Refusal,
        out: &mut Outbox<S>,
    ) -> bool {
        let Some(mut asked) = self.clients.changes.asked.remove(&ticket) else { return false };
        if let (true, Refusal::Change(ChangeRefusal::IdUsed { highest })) = (asked.chosen, why)
            && let Change::Members(MembershipChange::Add { id, .. }) = &mut asked.change
        {
            // A former member had a higher id.
            *id = NodeId(highest.0.saturating_add(1));
            asked.chosen = false;
            self.put_change(now, asked, out);
            return true;
        }
        // Only immediate refusals are retried. A leadership transfer that is refused later was attempted, and
        // the leader accepted no proposals meanwhile.
        let is_at_once = asked.put == now;
        let next = now + self.config.timing.heartbeat;
        if may_pass(why) && is_at_once && next < asked.retry_until {
            self.clients.changes.refused.push((next, asked));
            return true;
        }
        let error = match why {
            Refusal::NotLeader { .. } => ClientError::NoLeader,
            Refusal::LeadershipLost => ClientError::Timeout,
            Refusal::Busy => ClientError::Busy,
            Refusal::DiskFull => ClientError::DiskFull,
            Refusal::Damaged => ClientError::Damaged,
            Refusal::Unsupported => ClientError::Unsupported,
            Refusal::Change(refusal) => ClientError::Change(refusal),
        };
        self.answer_change(asked.asker, Err(error), out);
        true
    }

    fn answer_change(&mut self, asker: Asker, result: Result<Changed, ClientError>, out: &mut Outbox<S>) {
        match asker {
            Asker::Client(ticket) => {
                let outcome = match result {
                    Ok((added, members)) => Outcome::Changed { added, members },
                    Err(error) => Outcome::Failed(error),
                };
                out.replies.push(Reply { ticket, outcome });
            }
            Asker::Peer { peer, incarnation, number } => {
                out.send(peer, PeerMessage::ChangeReply { incarnation, number, result });
            }
        }
    }

    /// Handles the leader's answer to a forwarded change.
    pub(super) fn on_change_reply(
        &mut self,
        from: NodeId,
        (incarnation, number): (Incarnation, u64),
        result: Result<Changed, ClientError>,
        out: &mut Outbox<S>,
    ) {
        let ticket = Ticket(number);
        let asked = self.clients.changes.passed_on.get(&ticket).is_some_and(|(to, _)| *to == from);
        if asked && incarnation == self.start.incarnation {
            self.clients.changes.passed_on.remove(&ticket);
            self.answer_change(Asker::Client(ticket), result, out);
        }
    }

    /// Retries the changes that a new leader refused.
    pub(super) fn retry_changes(&mut self, now: Time, out: &mut Outbox<S>) {
        // Changes that are refused again are appended, with a later time.
        let due = self.clients.changes.refused.partition_point(|(at, _)| *at <= now);
        for (_, asked) in self.clients.changes.refused.drain(..due).collect::<Vec<_>>() {
            self.put_change(now, asked, out);
        }
    }

    /// Reports an unknown outcome for changes whose deadline has passed, and for those forwarded to the peer
    /// `lost`.
    pub(super) fn expire_changes(&mut self, now: Time, lost: Option<NodeId>, out: &mut Outbox<S>) {
        if self.clients.changes.is_empty() {
            return;
        }
        let passed_on = &mut self.clients.changes.passed_on;
        passed_on.retain(|ticket, (to, deadline)| {
            let over = *deadline <= now || Some(*to) == lost;
            if over {
                fail(*ticket, ClientError::Timeout, out);
            }
            !over
        });
        while let Some(ticket) = self
            .clients
            .changes
            .asked
            .iter()
            .find(|(_, asked)| asked.deadline <= now)
            .map(|(ticket, _)| *ticket)
        {
            let asked = self.clients.changes.asked.remove(&ticket).expect("it was just there");
            self.answer_change(asked.asker, Err(ClientError::Timeout), out);
        }
    }
}
