//! Linearizable reads. They request read indexes from the log in batches, and wait until the state machine
//! has applied them.

use std::collections::VecDeque;
use synod_protocols::Time;
use synod_protocols::log::{Index, Ticket};

/// A client's pending read.
#[derive(Debug)]
pub(crate) struct Read<Q> {
    pub(crate) ticket: Ticket,
    pub(crate) query: Q,
    pub(crate) deadline: Time,
}

/// Reads with a known read index.
#[derive(Debug)]
struct Ready<Q> {
    /// Index that must be applied first.
    index: Index,
    /// End of the lease, for reads under a lease.
    valid_until: Option<Time>,
    reads: Vec<Read<Q>>,
}

/// All unanswered reads.
#[derive(Debug)]
pub(crate) struct Reads<Q> {
    /// Reads without a request to the log.
    queue: Vec<Read<Q>>,
    /// Reads with a request to the log, by its ticket.
    asked: VecDeque<(Ticket, Vec<Read<Q>>)>,
    /// Reads that wait for an entry to be applied.
    ready: VecDeque<Ready<Q>>,
    waiting: usize,
}

impl<Q> Reads<Q> {
    pub(crate) fn new() -> Self {
        Reads { queue: Vec::new(), asked: VecDeque::new(), ready: VecDeque::new(), waiting: 0 }
    }

    /// Queues a client's read.
    pub(crate) fn push(&mut self, read: Read<Q>) {
        self.waiting += 1;
        self.queue.push(read);
    }

    /// Queues a read again whose lease has ended. It is inserted by deadline, because deadlines in the queue
    /// must not decrease.
    pub(crate) fn push_back(&mut self, read: Read<Q>) {
        self.waiting += 1;
        let at = self.queue.partition_point(|queued| queued.deadline <= read.deadline);
        self.queue.insert(at, read);
    }

    /// Number of unanswered reads.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting
    }

    /// True if there are reads to request from the log.
    pub(crate) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Records that all queued reads were requested from the log under this ticket.
    pub(crate) fn ask(&mut self, ticket: Ticket) {
        self.asked.push_back((ticket, std::mem::take(&mut self.queue)));
    }

    /// Handles the log's answer: the reads may be served when `index` is applied, and before `valid_until` if
    /// they are under a lease.
    pub(crate) fn on_ready(&mut self, ticket: Ticket, index: Index, valid_until: Option<Time>) {
        if let Some(reads) = self.take_asked(ticket) {
            self.ready.push_back(Ready { index, valid_until, reads });
        }
    }

    /// Queues the reads of a refused request again. Returns false if there are none under this ticket.
    pub(crate) fn ask_again(&mut self, ticket: Ticket) -> bool {
        let Some(reads) = self.take_asked(ticket) else { return false };
        self.queue.extend(reads);
        // Requests are refused in any order, and deadlines in the queue must not decrease.
        self.queue.sort_by_key(|read| read.deadline);
        true
    }

    /// Removes and returns the reads of a refused request. The caller must answer them.
    pub(crate) fn refuse(&mut self, ticket: Ticket) -> Vec<Read<Q>> {
        let reads = self.take_asked(ticket).unwrap_or_default();
        self.waiting -= reads.len();
        reads
    }

    /// Returns a batch of reads that may be served now that `applied` is applied, with the end of its lease.
    pub(crate) fn next_served(&mut self, applied: Index) -> Option<(Vec<Read<Q>>, Option<Time>)> {
        let at = self.ready.iter().position(|ready| ready.index <= applied)?;
        let Ready { valid_until, reads, .. } = self.ready.remove(at)?;
        self.waiting -= reads.len();
        Some((reads, valid_until))
    }

    /// Reports and removes the reads whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Time, mut tell: impl FnMut(Ticket)) {
        if self.deadline().is_none_or(|deadline| deadline > now) {
            return;
        }
        let asked = self.asked.iter_mut().map(|(_, reads)| reads);
        let ready = self.ready.iter_mut().map(|ready| &mut ready.reads);
        for reads in asked.chain(ready).chain([&mut self.queue]) {
            let expired = reads.iter().take_while(|read| read.deadline <= now).count();
            self.waiting -= expired;
            reads.drain(..expired).for_each(|read| tell(read.ticket));
        }
        self.asked.retain(|(_, reads)| !reads.is_empty());
        self.ready.retain(|ready| !ready.reads.is_empty());
    }

    /// Earliest deadline of a read. Deadlines within one batch do not decrease.
    #[inline]
    pub(crate) fn deadline(&self) -> Option<Time> {
        if self.waiting == 0 { None } else { self.first_deadline() }
    }

    fn first_deadline(&self) -> Option<Time> {
        let asked = self.asked.iter().map(|(_, reads)| reads);
        let ready = self.ready.iter().map(|ready| &ready.reads);
        asked.chain(ready).chain([&self.queue]).filter_map(|reads| Some(reads.first()?.deadline)).min()
    }

    fn take_asked(&mut self, ticket: Ticket) -> Option<Vec<Read<Q>>> {
        let at = self.asked.binary_search_by_key(&ticket, |(ticket, _)| *ticket).ok()?;
        self.asked.remove(at).map(|(_, reads)| reads)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_of_several_refused_requests_expire_at_their_own_deadlines() {
        let mut reads = Reads::new();
        for i in [1, 2] {
            reads.push(Read { ticket: Ticket(i), query: (), deadline: Time::from_millis(i) });
            reads.ask(Ticket(i));
        }
        assert!(reads.ask_again(Ticket(1)) && reads.ask_again(Ticket(2)));
        assert_eq!(reads.deadline(), Some(Time::from_millis(1)));
        let mut expired = Vec::new();
        reads.expire(Time::from_millis(1), |ticket| expired.push(ticket));
        assert_eq!((expired, reads.waiting()), (vec![Ticket(1)], 1));
    }
}
