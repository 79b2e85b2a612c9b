//! Forwarding of client commands to the leader.
//!
//! ```text
//! client ──► queue (not sent, may be withdrawn) ──► stream (numbered, sent until applied) ──► answer
//! ```
//!
//! A command gets its sequence number when it is first sent. It then stays in the stream until it is applied,
//! even if its client has timed out: dropping it would leave a gap before all later commands. After a
//! possible loss, all unapplied commands are sent again in order. The replicas drop duplicates.
//!
//! A refusal is taken as proof that the leader does not have the batch. This needs a transport that does not
//! duplicate messages, such as TCP.

use crate::dedup::{Sender, seal};
use crate::incarnations::Start;
use crate::types::earlier;
use bytes::Bytes;
use std::collections::VecDeque;
use synod_protocols::log::Ticket;
use synod_protocols::{NodeId, Time};

/// Maximum bytes of commands that are sent and not applied. Further commands wait in the queue.
pub(crate) const WINDOW_BYTES_MAX: usize = 8 << 20;
/// Maximum bytes of commands in one proposal or one message to the leader. A larger command is sent alone.
pub(crate) const BATCH_BYTES_MAX: usize = 1 << 20;

/// A command that was never sent.
#[derive(Debug)]
struct Queued {
    ticket: Ticket,
    command: Bytes,
    deadline: Time,
    is_untimed: bool,
}

/// A command that was sent and is not applied yet.
#[derive(Debug)]
struct Sent {
    /// Ticket of the waiting client; `None` after the client has timed out.
    ticket: Option<Ticket>,
    envelope: Bytes,
    /// Offset of the command in the envelope.
    command_at: usize,
    deadline: Time,
    is_untimed: bool,
    /// Sequence number of the first command in the batch in which it was sent. `None` if it was sent more
    /// than once: then a single refusal does not prove that nobody received it.
    batch: Option<u64>,
}

/// Outcome for a client whose command timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expired {
    /// The command was never sent and never will be.
    Withdrawn(Ticket),
    /// The command was sent and may still be applied.
    Unknown(Ticket),
}

/// Commands to send together.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Batch {
    /// Sequence number of the first command.
    pub(crate) first: u64,
    /// The commands in their envelopes.
    pub(crate) envelopes: Vec<Bytes>,
}

/// Client commands of this member that are not applied yet: a queue and a numbered stream.
#[derive(Debug)]
pub(crate) struct Outgoing {
    member: NodeId,
    start: Start,
    queue: VecDeque<Queued>,
    stream: VecDeque<Sent>,
    /// Sequence number of the stream's front.
    first: u64,
    /// Next sequence number to send. It is inside the stream during a resend, and at its end otherwise.
    next: u64,
    /// Number of commands at the stream's front whose deadlines have passed.
    expired: usize,
    /// Bytes of the commands before `next` in the stream.
    sent_bytes: usize,
    /// Bytes of all commands, queued and sent.
    bytes: usize,
}

impl Outgoing {
    /// Creates an empty queue and stream.
    pub(crate) fn new(member: NodeId, start: Start) -> Outgoing {
        Outgoing {
            member,
            start,
            queue: VecDeque::new(),
            stream: VecDeque::new(),
            first: 1,
            next: 1,
            expired: 0,
            sent_bytes: 0,
            bytes: 0,
        }
    }

    /// Queues a client's command. Deadlines must not decrease from call to call.
    pub(crate) fn push(&mut self, ticket: Ticket, command: Bytes, deadline: Time) {
        self.bytes += command.len();
        self.queue.push_back(Queued { ticket, command, deadline, is_untimed: false });
    }

    /// Lets the client of the command that was just queued wait beyond its deadline, if it is sent by then.
    pub(crate) fn await_outcome_of_last(&mut self) {
        self.queue.back_mut().expect("a command was just queued").is_untimed = true;
    }

    /// Number of waiting clients.
    pub(crate) fn waiting(&self) -> usize {
        self.queue.len() + self.stream.len() - self.expired
    }

    /// Bytes of all commands that are not applied.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// True if a command was sent that is not applied yet.
    pub(crate) fn is_outstanding(&self) -> bool {
        self.next > self.first
    }

    /// True if there is a command to send and the window has room.
    pub(crate) fn has_more(&self) -> bool {
        (self.next < self.end() || !self.queue.is_empty()) && self.sent_bytes < WINDOW_BYTES_MAX
    }

    /// Returns the next commands to send. Commands to resend come first.
    pub(crate) fn next_batch(&mut self) -> Option<Batch> {
        if !self.has_more() {
            return None;
        }
        let first = self.next;
        let mut envelopes = Vec::new();
        let mut bytes = 0;
        loop {
            let at = (self.next - self.first) as usize;
            if at == self.stream.len() {
                let Some(queued) = self.queue.front() else { break };
                if !envelopes.is_empty() && !fits(bytes + queued.command.len()) {
                    break;
                }
                let Queued { ticket, command, deadline, is_untimed } =
                    self.queue.pop_front().expect("just seen");
                let sender = Sender { member: self.member, start: self.start, sequence: self.next };
                let envelope = seal(sender, &command);
                let command_at = envelope.len() - command.len();
                let ticket = Some(ticket);
                self.stream.push_back(Sent {
                    ticket,
                    envelope,
                    command_at,
                    deadline,
                    is_untimed,
                    batch: Some(first),
                });
            } else {
                self.stream[at].batch = None;
            }
            let sent = &self.stream[at];
            let len = sent.envelope.len() - sent.command_at;
            if !envelopes.is_empty() && !fits(bytes + len) {
                break;
            }
            envelopes.push(sent.envelope.clone());
            bytes += len;
            self.sent_bytes += len;
            self.next += 1;
            if self.sent_bytes >= WINDOW_BYTES_MAX {
                break;
            }
        }
        Some(Batch { first, envelopes })
    }

    /// Marks all unapplied commands to be sent again.
    pub(crate) fn rewind(&mut self) {
        self.rewind_to(self.first);
    }

    /// Marks the unapplied commands from `sequence` on to be sent again.
    pub(crate) fn rewind_to(&mut self, sequence: u64) {
        while self.next > sequence.max(self.first) {
            self.next -= 1;
            let sent = &self.stream[(self.next - self.first) as usize];
            self.sent_bytes -= sent.envelope.len() - sent.command_at;
        }
    }

    /// Handles the refusal of the batch that starts with `first`: nothing of it was accepted, so it will be
    /// sent again.
    ///
    /// If the batch was sent only once and nothing was sent after it, nobody has its commands. They then
    /// return to the queue, lose their numbers and may be withdrawn. If something was sent after the batch,
    /// its commands must keep their numbers: a late message would otherwise be taken for the commands that
    /// reuse them.
    pub(crate) fn on_refused(&mut self, first: u64) {
        self.rewind_to(first);
        if first < self.first + self.expired as u64 || first > self.end() {
            return;
        }
        let refused = (first - self.first) as usize;
        if self.stream.range(refused..).any(|sent| sent.batch != Some(first)) {
            return;
        }
        for _ in refused..self.stream.len() {
            let Sent { ticket, envelope, command_at, deadline, is_untimed, .. } =
                self.stream.pop_back().expect("the range was checked");
            let ticket = ticket.expect("only the front has expired");
            self.queue.push_front(Queued {
                ticket,
                command: envelope.slice(command_at..),
                deadline,
                is_untimed,
            });
        }
    }

    /// Handles the application of the stream's next command. Returns the client that waits for it, if any.
    ///
    /// Also returns `None` for a command that is not next in this incarnation's stream, which only a foreign
    /// log can cause.
    pub(crate) fn on_applied(&mut self, sequence: u64) -> Option<Ticket> {
        if sequence != self.first {
            return None;
        }
        // An applied command was sent, so it is in the stream.
        let sent = self.stream.pop_front()?;
        let len = sent.envelope.len() - sent.command_at;
        if self.next > self.first {
            self.sent_bytes -= len;
        } else {
            // A copy sent before a rewind has arrived.
            self.next += 1;
        }
        self.first += 1;
        self.bytes -= len;
        self.expired = self.expired.saturating_sub(1);
        sent.ticket
    }

    /// Sequence number of the first command in the stream, if any.
    pub(crate) fn first_outstanding(&self) -> Option<u64> {
        (!self.stream.is_empty()).then_some(self.first)
    }

    /// Withdraws the commands that were never sent.
    pub(crate) fn withdraw(&mut self, mut tell: impl FnMut(Ticket)) {
        for queued in self.queue.drain(..) {
            self.bytes -= queued.command.len();
            tell(queued.ticket);
        }
    }

    /// Reports the clients whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Time, mut tell: impl FnMut(Expired)) {
        while let Some(sent) = self.stream.get_mut(self.expired)
            && sent.deadline <= now
        {
            if !sent.is_untimed {
                tell(Expired::Unknown(sent.ticket.take().expect("only the front has expired")));
            }
            self.expired += 1;
        }
        while let Some(queued) = self.queue.front()
            && queued.deadline <= now
        {
            let queued = self.queue.pop_front().expect("just seen");
            self.bytes -= queued.command.len();
            tell(Expired::Withdrawn(queued.ticket));
        }
    }

    /// Earliest deadline of a waiting client.
    #[inline]
    pub(crate) fn deadline(&self) -> Option<Time> {
        let sent = self.stream.get(self.expired).map(|sent| sent.deadline);
        let queued = self.queue.front().map(|queued| queued.deadline);
        earlier(sent, queued)
    }

    /// Sequence number after the last one of the stream.
    fn end(&self) -> u64 {
        self.first + self.stream.len() as u64
    }
}

fn fits(bytes: usize) -> bool {
    bytes <= BATCH_BYTES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outgoing(commands: u64) -> Outgoing {
        let mut outgoing = Outgoing::new(NodeId(1), Start::default());
        for i in 1..=commands {
            outgoing.push(Ticket(i), Bytes::from_static(b"put"), Time::from_millis(1000 + i));
        }
        outgoing
    }

    fn expired(outgoing: &mut Outgoing, millis: u64) -> Vec<Expired> {
        let mut told = Vec::new();
        outgoing.expire(Time::from_millis(millis), |expired| told.push(expired));
        told
    }

    #[test]
    fn unapplied_commands_are_sent_again_after_a_rewind() {
        let mut outgoing = outgoing(3);
        let sent = outgoing.next_batch().expect("three wait");
        assert_eq!((sent.first, sent.envelopes.len()), (1, 3));
        assert_eq!(outgoing.next_batch(), None);
        assert_eq!(outgoing.on_applied(1), Some(Ticket(1)));
        outgoing.rewind();
        let again = outgoing.next_batch().expect("two are not applied");
        assert_eq!((again.first, &again.envelopes[..]), (2, &sent.envelopes[1..]));
    }

    #[test]
    fn a_copy_that_arrives_after_a_rewind_counts() {
        let mut outgoing = outgoing(2);
        outgoing.next_batch();
        outgoing.rewind();
        assert_eq!(outgoing.on_applied(1), Some(Ticket(1)));
        assert_eq!(outgoing.next_batch().map(|batch| batch.first), Some(2));
        assert_eq!(outgoing.on_applied(2), Some(Ticket(2)));
        assert_eq!((outgoing.bytes(), outgoing.waiting(), outgoing.sent_bytes), (0, 0, 0));
    }

    #[test]
    fn an_expired_unsent_command_leaves_no_gap_in_the_sequence() {
        let mut outgoing = outgoing(1);
        outgoing.next_batch();
        outgoing.push(Ticket(2), Bytes::from_static(b"put"), Time::from_millis(1002));
        assert_eq!(
            expired(&mut outgoing, 1002),
            [Expired::Unknown(Ticket(1)), Expired::Withdrawn(Ticket(2))]
        );
        assert_eq!(outgoing.waiting(), 0);
        outgoing.push(Ticket(3), Bytes::from_static(b"put"), Time::from_millis(2000));
        assert_eq!(
            outgoing.next_batch().map(|batch| batch.first),
            Some(2),
            "the withdrawn one took no number"
        );
        assert_eq!(outgoing.on_applied(1), None);
        assert_eq!(outgoing.on_applied(2), Some(Ticket(3)));
    }

    #[test]
    fn commands_that_were_certainly_refused_can_be_withdrawn() {
        let mut outgoing = outgoing(2);
        outgoing.next_batch();
        outgoing.on_refused(1);
        assert_eq!(
            expired(&mut outgoing, 2000),
            [Expired::Withdrawn(Ticket(1)), Expired::Withdrawn(Ticket(2))]
        );
        assert_eq!((outgoing.bytes(), outgoing.sent_bytes), (0, 0));
    }

    #[test]
    fn a_refused_command_keeps_its_number_if_others_were_sent_after_it() {
        let mut outgoing = outgoing(1);
        outgoing.next_batch();
        outgoing.push(Ticket(2), Bytes::from_static(b"put"), Time::from_millis(3000));
        outgoing.next_batch();
        outgoing.on_refused(1);
        assert_eq!(expired(&mut outgoing, 2000), [Expired::Unknown(Ticket(1))]);
        let again = outgoing.next_batch().expect("both are sent again");
        assert_eq!((again.first, again.envelopes.len()), (1, 2));
        outgoing.on_refused(1);
        assert_eq!(expired(&mut outgoing, 3000), [Expired::Unknown(Ticket(2))], "sent twice, refused once");
    }

    #[test]
    fn the_window_bounds_what_is_sent() {
        let mut outgoing = Outgoing::new(NodeId(1), Start::default());
        for i in 1..=20 {
            outgoing.push(Ticket(i), Bytes::from(vec![0; BATCH_BYTES_MAX]), Time::from_millis(1));
        }
        let sent = std::iter::from_fn(|| outgoing.next_batch()).count();
        assert_eq!(sent, WINDOW_BYTES_MAX / BATCH_BYTES_MAX);
        outgoing.on_applied(1);
        assert_eq!(std::iter::from_fn(|| outgoing.next_batch()).count(), 1);
    }
}
