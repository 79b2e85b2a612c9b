//! The steady state, in which only the log and the peers' progress change.
//!
//! A command takes ten steps in a cluster of three. Checks for elections, membership changes and repairs
//! would be a large part of each. In the steady state, the inputs of a command therefore go directly to their
//! handlers, and the step only delivers entries at its end. The effects are the same as with all checks.
//!
//! Any other input clears `steady`. So do these handlers when they change the role or the membership, or need
//! entries from the host. Builds with debug assertions check after each step that nothing was missed.

use super::message::{AppendEntries, Message, Outcome};
use super::{Raft, State, TERM_MAX};
use crate::contract::Effects;
use crate::log::Payload;
use crate::types::NodeId;

impl Raft {
    /// Handles a message that a command causes. Returns false for others, and changes nothing then.
    #[inline(always)]
    pub(super) fn on_steady_message(
        &mut self,
        from: NodeId,
        message: &mut Message,
        out: &mut Effects<Self>,
    ) -> bool {
        match message {
            Message::Stored { truncations, index } if from == self.config.id => {
                self.loopback.on_returned(self.now);
                self.on_stored(*truncations, *index, out);
            }
            _ if from == self.config.id => return false,
            Message::AppendEntries(append) if self.leader == Some(from) && self.continues_log(append) => {
                self.on_continuation(from, append, out);
            }
            Message::AppendEntriesReply(reply) if reply.term == self.hard.term && self.is_leader() => {
                self.on_append_entries_reply(from, reply, out);
            }
            _ => return false,
        }
        true
    }

    /// True if a message follows the end of the log with commands of this term, or with only a commit index.
    #[inline(always)]
    fn continues_log(&self, append: &AppendEntries) -> bool {
        let term = self.hard.term;
        let is_next = (append.prev_index, append.prev_term) == (self.log.last(), self.log.last_epoch());
        let is_plain = match append.entries.outline() {
            [] => !append.reply,
            [first] => first.epoch == term.epoch() && matches!(first.payload, Payload::Command(_)),
            _ => false,
        };
        append.term == term && append.prev_term == term && is_next && is_plain
    }

    /// Like [`Raft::on_append_entries`], for a message that [continues the log](Raft::continues_log).
    fn on_continuation(&mut self, from: NodeId, append: &mut AppendEntries, out: &mut Effects<Self>) {
        self.note_contact();
        self.commit_heard = self.commit_heard.max(append.commit);
        if !append.entries.is_empty() {
            self.append(core::mem::take(&mut append.entries), out);
        }
        let index = self.log.last();
        self.commit_to(append.commit.min(index));
        if append.reply {
            self.answer_leader(from, append.round, Outcome::Matched { index }, append.commit, out);
        }
    }

    /// Like [`Raft::settle`], but only delivers entries if the state is still steady.
    #[inline(always)]
    pub(super) fn end_step(&mut self, out: &mut Effects<Self>) {
        if !self.steady {
            self.settle(out);
        } else if self.delivery.delivered() != self.log.committed() {
            self.settle_log(out);
        }
        debug_assert!(self.is_settled(), "a step ended the steady state without clearing `steady`");
    }

    /// True if no election, repair, membership change, leadership transfer or catch-up is in progress.
    pub(super) fn is_steady(&self) -> bool {
        let is_role_steady = match &self.state {
            State::Follower => self.fetch.is_none() && !self.storage_full,
            State::Leader(leader) => {
                self.own_term_committed()
                    && leader.change.is_none()
                    && !leader.catch_up_wanted
                    && self.membership.current().is_final_with(self.config.id)
            }
            State::PreCandidate(_) | State::Candidate(_) => false,
        };
        let is_damaged = self.hard.uncertain || self.hard.repairing || self.hard.term > TERM_MAX;
        is_role_steady && !is_damaged && self.transfer.is_none() && self.membership.is_committed()
    }

    /// True if all changes are recorded and reported.
    fn is_settled(&self) -> bool {
        self.steady == self.is_steady()
            && self.hard == self.hard_recorded
            && !self.members_changed
            && self.reported == Some((self.role(), self.hard.term, self.leader))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::{Input, Process, Recovery, StorageFault};
    use crate::log::{
        Index, Lease, LogBase, LogConfig, LogRequest, MembershipChange, ReplicatedLog, SnapshotPoint, Ticket,
    };
    use crate::rng::Rng;
    use crate::types::Time;
    use alloc::collections::VecDeque;
    use alloc::{format, vec};

    const FOUNDERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
    const JOINER: NodeId = NodeId(4);

    fn start(id: NodeId, seed: u64) -> Raft {
        let mut config = LogConfig::new(id, FOUNDERS.to_vec(), seed + id.0);
        (config.limits.tail_bytes_max, config.limits.window_messages_max) = (500, 2);
        config.lease = (seed % 2 == 1).then(Lease::default);
        let from = if id == JOINER { Recovery::Join } else { Recovery::First };
        Raft::recover(Raft::config(config), from, LogBase::default(), Time::ZERO, &mut Effects::new())
    }

    fn local_input(server: &Raft, rng: &mut Rng) -> Input<Raft> {
        let ticket = Ticket(1);
        Input::Request(match rng.below(200) {
            0 => LogRequest::ChangeMembership { ticket, change: MembershipChange::Remove(FOUNDERS[0]) },
            1..3 => LogRequest::TransferLeadership { ticket, to: None },
            3 => return Input::StorageFault(StorageFault::Full),
            4..20 => return Input::StorageFault(StorageFault::Cleared),
            20..30 => LogRequest::Read { ticket },
            30..40 => LogRequest::Applied { index: Index(u64::MAX) },
            40..120 => LogRequest::Propose { ticket, commands: vec!["c".into(); 1 + rng.below(2) as usize] },
            120..124 => {
                let change =
                    MembershipChange::Add { id: JOINER, context: "".into(), promote: rng.chance(1, 2) };
                LogRequest::ChangeMembership { ticket, change }
            }
            124..126 => {
                let index = server.delivery.applied();
                let epoch = server.log.epoch_at(index).unwrap_or_default().epoch();
                LogRequest::Compact { point: SnapshotPoint { index, epoch, ..SnapshotPoint::default() } }
            }
            _ => return Input::Timeout,
        })
    }

    #[test]
    fn a_steady_step_has_the_same_result_as_one_with_all_checks() {
        // Messages in the steady state: all, with a lease, at the new member, and after a compaction.
        let mut counts = [0; 4];
        for seed in 0..40 {
            let (mut rng, mut servers) = (Rng::new(seed), [1, 2, 3, 4].map(|id| start(NodeId(id), seed)));
            let mut network = VecDeque::new();
            for now in (0..1_000).map(|step| Time::from_millis(3 * step)) {
                let arrived = if rng.chance(3, 4) { network.pop_front() } else { None };
                let (id, input) = arrived.unwrap_or_else(|| {
                    let server = &servers[rng.below(4) as usize];
                    (server.config.id, local_input(server, &mut rng))
                });
                let server = &mut servers[id.0 as usize - 1];
                if server.steady && matches!(input, Input::Message { .. }) {
                    let kinds =
                        [true, server.leased_until().is_some(), id == JOINER, server.log.base().0 > 0];
                    counts.iter_mut().zip(kinds).for_each(|(count, applies)| *count += u32::from(applies));
                }
                let (mut checked, mut expected) = (Raft { steady: false, ..server.clone() }, Effects::new());
                checked.step(now, input.clone(), &mut expected);
                let mut out = Effects::new();
                server.step(now, input, &mut out);
                assert_eq!(format!("{server:?} {out:?}"), format!("{checked:?} {expected:?}"), "seed {seed}");
                for send in out.sends {
                    // Some messages to peers are lost, and some are duplicated.
                    let copies = if send.to != id && rng.chance(1, 10) { rng.below(3) as usize } else { 1 };
                    network
                        .extend(vec![(send.to, Input::Message { from: id, message: send.message }); copies]);
                }
            }
        }
        assert!(counts.iter().all(|count| *count > 500), "too few messages in the steady state: {counts:?}");
    }
}
