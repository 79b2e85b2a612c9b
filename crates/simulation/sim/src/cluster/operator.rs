//! The operator: performs the membership changes and leadership transfers of a script.
//!
//! It performs one change at a time. It repeats a request that was lost, timed out or temporarily refused,
//! and sends it to the current leader.

use super::member::Owner;
use super::node::{Membership, record};
use super::{Cluster, Output, etcd_call, etcd_result, root, situations};
use crate::engine::Machines;
use crate::engine::queue::Due;
use crate::report::event::Event;
use crate::script::{Api, Member, OperatorChange};
use std::collections::VecDeque;
use synod_etcd::Refusal;
use synod_etcd::proto::etcdserverpb::MemberRemoveRequest;
use synod_protocols::log::{ChangeRefusal, MembershipChange, Role, Ticket};
use synod_replica::identity::Admission;
use synod_replica::{Change, ClientError, Input, Outcome, Request};
use synod_service::{Machine, member};

/// Time that the operator waits for an answer, in election timeouts. It is slightly longer than a member
/// keeps a request.
const ANSWER_ELECTIONS: u64 = 12;
/// Additional time for a removal that first compares the replicas of weak keyspaces, in nanoseconds.
const SURVEY_NANOS: u64 = 3_000_000_000;
/// First ticket of the operator, above those of the clients.
const TICKETS_FROM: u64 = 1 << 32;

/// Queue of requested changes.
#[derive(Debug, Default)]
pub(super) struct Operator {
    /// The changes in the order of the script. The first one is in progress.
    pub(super) changes: VecDeque<OperatorChange>,
    /// Number of requests for all changes.
    attempts: u32,
    /// Number of requests for the first change.
    tries: u32,
}

/// Meaning of an answer for the change in progress.
enum Meaning {
    /// The change is complete.
    Done,
    /// The change may succeed later.
    Again,
    /// The protocol does not support this change.
    Unserved,
    /// The change failed permanently.
    Refused(String),
}

/// Returns the number of the operator's request with this ticket, or `None` if the ticket is a client's.
pub(super) fn attempt_of(ticket: Ticket) -> Option<u32> {
    ticket.0.checked_sub(TICKETS_FROM).map(|attempt| attempt as u32)
}

impl Cluster<'_> {
    /// Queues a change. A new machine starts at once and waits until it is admitted.
    pub(super) fn ask_operator(&mut self, change: OperatorChange) {
        if let OperatorChange::Add { member, .. } = change {
            let index = member.0 - 1;
            self.nodes[usize::from(index)].membership = Membership::Joined;
            self.run.mark("members", || format!("{member} wants to join"));
            self.start(index);
        }
        self.operator.changes.push_back(change);
        if self.operator.changes.len() == 1 {
            self.ask_for_change();
        }
    }

    /// Sends the next request when the previous one has timed out or its retry is due.
    pub(super) fn on_operator(&mut self, attempt: u32) {
        if attempt == self.operator.attempts && !self.operator.changes.is_empty() {
            self.ask_for_change();
        }
    }

    fn ask_for_change(&mut self) {
        let Some(change) = self.operator.changes.front().copied() else { return };
        self.operator.attempts += 1;
        self.operator.tries += 1;
        let attempt = self.operator.attempts;
        let election = self.run.script.election.0;
        let surveyed = self.surveyed_by(change);
        let timeout = ANSWER_ELECTIONS * election + surveyed.map_or(0, |_| SURVEY_NANOS);
        self.run.queue.push(self.run.now + timeout, Due::Operator { attempt });
        let group = match change {
            OperatorChange::Add { member, .. }
            | OperatorChange::Promote(member)
            | OperatorChange::Remove(member)
            | OperatorChange::TransferLeadership(Some(member)) => self.node(member.0 - 1).group,
            OperatorChange::TransferLeadership(None) => {
                self.leader().map_or(0, |leader| self.node(leader).group)
            }
        };
        let awake = |index: &u8| {
            let node = self.node(*index);
            node.group == group && node.is_awake() && node.membership != Membership::Removed
        };
        let size = self.nodes.len() as u8;
        let first = (attempt % u32::from(size)) as u8;
        let others = (0..size).map(|i| (first + i) % size);
        let asked = self.leader_of(group).into_iter().chain(others).find(awake);
        let Some(index) = asked else { return };
        self.run.note_digest(14, index.into(), attempt.into());
        if let Some(leaving) = surveyed {
            let request = MemberRemoveRequest { id: self.node(leaving).id.0, force: false };
            let request = member::Request::Etcd(etcd_call("/etcdserverpb.Cluster/MemberRemove", &request));
            self.open_call(index, Owner::Operator(attempt), root(), request);
            return;
        }
        let id = |member: Member| self.node(member.0 - 1).id;
        let change = match change {
            OperatorChange::Add { member, learner, .. } => {
                let context = record(id(member), Admission::Address).to_context();
                Change::Members(MembershipChange::Add { id: id(member), context, promote: !learner })
            }
            OperatorChange::Promote(member) => Change::Members(MembershipChange::Promote(id(member))),
            OperatorChange::Remove(member) => Change::Members(MembershipChange::Remove(id(member))),
            OperatorChange::TransferLeadership(member) => Change::TransferLeadership(member.map(id)),
        };
        let ticket = Ticket(TICKETS_FROM + u64::from(attempt));
        self.feed(index, Input::Client { ticket, request: Request::Change(change) });
    }

    /// Returns the machine that a change removes, if others must first have its data of weak keyspaces. The
    /// operator forces the removal of one that is gone for good.
    fn surveyed_by(&self, change: OperatorChange) -> Option<u8> {
        let OperatorChange::Remove(Member(number)) = change else { return None };
        let node = self.node(number - 1);
        let is_gone = node.has_lost_directory || node.has_lost_data || !node.is_up() && !self.has_faults();
        (self.run.script.apis.contains(&Api::Weak) && node.group == 0 && !is_gone).then_some(number - 1)
    }

    /// Handles the end of a call that removes a member.
    pub(super) fn on_operator_output(&mut self, attempt: u32, output: Output) {
        let Some(&OperatorChange::Remove(leaving)) = self.operator.changes.front() else { return };
        let unknown = ClientError::Change(ChangeRefusal::Unknown(self.node(leaving.0 - 1).id));
        let lasting = [unknown, ClientError::Change(ChangeRefusal::Size), ClientError::Unsupported];
        let error = match output {
            Output::End(result) => etcd_result(result).err().map(|refusal| {
                lasting.into_iter().find(|it| Refusal::from(*it) == refusal).unwrap_or(ClientError::Busy)
            }),
            Output::Part(_) | Output::Lost => Some(ClientError::Timeout),
        };
        self.on_operator_answer(attempt, error);
    }

    /// Handles a replica's answer.
    pub(super) fn on_operator_reply(&mut self, attempt: u32, outcome: Outcome<Machine>) {
        self.on_operator_answer(
            attempt,
            if let Outcome::Failed(error) = outcome { Some(error) } else { None },
        );
    }

    fn on_operator_answer(&mut self, attempt: u32, error: Option<ClientError>) {
        if attempt != self.operator.attempts {
            return;
        }
        let Some(change) = self.operator.changes.front().copied() else { return };
        let text = match meaning(change, self.operator.tries, error) {
            // Its promotion would come later, if at all, so retries would block all other changes.
            Meaning::Again if self.is_settling && self.is_transfer_to_learner(change) => {
                format!("`{change}` is refused: it is a learner")
            }
            Meaning::Again if self.lacks_transferee(change) => {
                format!("`{change}` is refused: there is no other voter")
            }
            Meaning::Again => {
                let again = self.run.now + self.run.script.election.0;
                return self.run.queue.push(again, Due::Operator { attempt });
            }
            Meaning::Done => {
                self.run.counts.changes += 1;
                self.on_change_done(change);
                self.run.mark("members", || format!("{change}: done"));
                format!("`{change}` is done")
            }
            Meaning::Unserved => {
                self.run.counts.unserved += 1;
                format!("`{change}`: the protocol does not support it")
            }
            Meaning::Refused(why) => format!("`{change}` is refused: {why}"),
        };
        self.run.note_digest(15, attempt.into(), self.run.counts.changes);
        self.clients.note(self.run.now, &text);
        self.run.show(&Event::Note { text });
        self.operator.changes.pop_front();
        self.operator.tries = 0;
        // This runs within a member's step. The next request must be a separate step.
        self.run.queue.push(self.run.now, Due::Operator { attempt });
    }

    fn is_transfer_to_learner(&self, change: OperatorChange) -> bool {
        let OperatorChange::TransferLeadership(Some(member)) = change else { return false };
        self.is_learner(member.0 - 1)
    }

    fn lacks_transferee(&self, change: OperatorChange) -> bool {
        let (OperatorChange::TransferLeadership(None), Some(leader)) = (change, self.leader()) else {
            return false;
        };
        let mut members = self.known_members(self.node(leader).group).into_iter();
        members.all(|index| index == leader || self.is_learner(index))
    }

    fn is_learner(&self, index: u8) -> bool {
        self.node(index).replica().is_some_and(|replica| replica.log_status().role == Role::Learner)
    }

    fn on_change_done(&mut self, change: OperatorChange) {
        self.run.reach(match change {
            OperatorChange::Add { .. } => situations::MEMBER_ADDED,
            OperatorChange::Promote(_) => situations::LEARNER_PROMOTED,
            OperatorChange::Remove(_) => situations::MEMBER_REMOVED,
            OperatorChange::TransferLeadership(_) => situations::LEADERSHIP_TRANSFERRED,
        });
        let is_lost = |member: &super::Node| member.membership == Membership::Removed && !member.is_up();
        match change {
            OperatorChange::Remove(gone) => {
                self.nodes[usize::from(gone.0 - 1)].membership = Membership::Removed
            }
            OperatorChange::Add { .. } if self.nodes.iter().any(is_lost) => {
                self.run.reach(situations::MEMBER_REPLACED);
                self.reach_in_groups(situations::GROUP_MEMBER_REPLACED);
            }
            _ => {}
        }
    }
}

/// Interprets the answer to the `tries`-th request for a change. From the second request on, an earlier one
/// may have succeeded although its answer was lost.
fn meaning(change: OperatorChange, tries: u32, error: Option<ClientError>) -> Meaning {
    let Some(error) = error else { return Meaning::Done };
    match (change, error) {
        (_, ClientError::Unsupported) => Meaning::Unserved,
        (
            OperatorChange::Add { .. },
            ClientError::Change(ChangeRefusal::AlreadyMember(_) | ChangeRefusal::IdUsed { .. }),
        )
        | (OperatorChange::Promote(_), ClientError::Change(ChangeRefusal::AlreadyMember(_)))
        | (OperatorChange::Remove(_), ClientError::Change(ChangeRefusal::Unknown(_)))
            if tries > 1 =>
        {
            Meaning::Done
        }
        (
            _,
            ClientError::NoLeader
            | ClientError::Busy
            | ClientError::DiskFull
            | ClientError::Damaged
            | ClientError::Timeout
            | ClientError::Change(
                ChangeRefusal::InProgress
                | ChangeRefusal::NotYet
                | ChangeRefusal::NotCaughtUp(_)
                | ChangeRefusal::WouldLoseQuorum
                | ChangeRefusal::CannotLead(_),
            ),
        ) => Meaning::Again,
        (_, other) => Meaning::Refused(format!("{other:?}")),
    }
}
