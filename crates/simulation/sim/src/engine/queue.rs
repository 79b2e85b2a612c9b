//! The event queue, ordered by virtual time. Events due at the same time keep the order in which they were
//! pushed.

use std::cmp::{Ordering, Reverse};
use std::collections::{BinaryHeap, VecDeque};

/// An event that is due at some virtual time.
/// It is small and `Copy`: slots and indexes refer to data stored elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    /// The message in this slot arrives.
    Arrival { slot: u32 },
    /// A machine's timer fires.
    Timer { member: u8 },
    /// A disk command of this incarnation is complete.
    Disk { member: u8, incarnation: u32, slot: u32 },
    /// A disk command of this incarnation's weak keyspaces is complete.
    WeakDisk { member: u8, incarnation: u32 },
    /// A member's work ends, or a job of its state engine makes a step.
    Work { member: u8 },
    /// A connection opens, unless the link has changed since.
    LinkUp { from: u8, to: u8, generation: u32 },
    /// The sender notices that its connection is lost, unless the link has changed since.
    LinkDown { from: u8, to: u8, generation: u32 },
    /// A client begins its next operation.
    Client { client: u16 },
    /// A client's operation times out.
    ClientTimeout { client: u16, operation: u32 },
    /// An action of the script is due.
    Script { line: u32 },
    /// The operator requests the first unfinished membership change, unless there was a later attempt.
    Operator { attempt: u32 },
    /// A machine with a blank data directory asks the members again for its identity.
    Seek { member: u8 },
    /// A member's services have a deadline.
    Member { member: u8 },
    /// A member's services get the input with this number.
    Input { number: u32 },
    /// A member's front end sends the small requests that it has collected.
    Batches { member: u8 },
    /// The client of a call has read one response.
    Credit { call: u64 },
    /// Bytes move on the connections of a member's clients.
    Transfers { member: u8 },
    /// The members of each group compare their wall clocks.
    Clocks,
    /// A workload crashes a machine, or starts it again.
    Power { member: u8, is_on: bool },
    /// An alarm of a workload.
    Wake { workload: u8, token: u32 },
    /// The liveness probe sends its next request.
    Probe,

    /// An event that a world of bare processes has scheduled.
    Alarm { slot: u32 },
}

/// Maximum number of events in [`Queue::next`].
const NEXT_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// The next events, last one first. All are due before those in the heap. Most events are due soon after
    /// they are pushed, and pass through this short list faster than through a heap.
    next: Vec<Item>,
    heap: BinaryHeap<Reverse<Item>>,
    /// Events pushed in the order in which they are due. They need no heap.
    lane: VecDeque<Item>,
    sequence: u64,
}

#[derive(Clone, Copy, Debug)]
struct Item {
    at: u64,
    /// Orders events that are due at the same time.
    sequence: u64,
    due: Due,
}

impl Ord for Item {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}

impl PartialOrd for Item {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Item {
    fn eq(&self, other: &Self) -> bool {
        self.sequence == other.sequence
    }
}

impl Eq for Item {}

impl Queue {
    pub(crate) fn push(&mut self, at: u64, due: Due) {
        let item = self.item(at, due);
        self.insert(item);
    }

    /// Like [`Queue::push`], but cheaper for events that are always scheduled the same time ahead. Many of
    /// them wait at once, and they are already in order.
    pub(crate) fn push_in_line(&mut self, at: u64, due: Due) {
        let item = self.item(at, due);
        if self.lane.back().is_none_or(|last| last.at <= at) {
            self.lane.push_back(item);
        } else {
            self.insert(item);
        }
    }

    fn insert(&mut self, item: Item) {
        // No other item has a later sequence number, so only times are compared.
        if self.heap.peek().is_some_and(|Reverse(first)| first.at <= item.at) {
            return self.heap.push(Reverse(item));
        }
        // The place is usually near the end.
        self.next.push(item);
        let (mut free, later) = self.next.split_last_mut().expect("just pushed");
        for other in later.iter_mut().rev().take_while(|other| other.at <= item.at) {
            *free = *other;
            free = other;
        }
        *free = item;
        if self.next.len() > NEXT_MAX {
            self.heap.push(Reverse(self.next.remove(0)));
        }
    }

    fn item(&mut self, at: u64, due: Due) -> Item {
        self.sequence += 1;
        Item { at, sequence: self.sequence, due }
    }

    /// Removes the next event due at or before `until`, and returns it with its time.
    pub(crate) fn pop(&mut self, until: u64) -> Option<(u64, Due)> {
        if self.next.is_empty() {
            self.refill();
        }
        let (Item { at, due, .. }, in_line) = match (self.next.last(), self.lane.front()) {
            (Some(next), Some(waiting)) if waiting < next => (*waiting, true),
            (Some(next), _) => (*next, false),
            (None, waiting) => (*waiting?, true),
        };
        if at > until {
            return None;
        }
        if in_line {
            self.lane.pop_front();
        } else {
            self.next.pop();
        }
        Some((at, due))
    }

    /// Moves the first events of the heap to the empty list. Otherwise the heap's first event would always be
    /// due soon, and nearly all new ones would have to follow it there.
    #[cold]
    fn refill(&mut self) {
        while self.next.len() < NEXT_MAX / 2
            && let Some(Reverse(first)) = self.heap.pop()
        {
            self.next.push(first);
        }
        self.next.reverse();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_times_keep_their_order() {
        let mut queue = Queue::default();
        for line in 0..100 {
            queue.push(u64::from(line % 2), Due::Script { line });
        }
        let lines: Vec<u32> = std::iter::from_fn(|| queue.pop(1))
            .map(|(_, due)| if let Due::Script { line } = due { line } else { unreachable!("only lines") })
            .collect();
        let expected: Vec<u32> = (0..50).map(|i| 2 * i).chain((0..50).map(|i| 2 * i + 1)).collect();
        assert_eq!(lines, expected);
    }

    #[test]
    fn many_events_are_returned_in_order() {
        let mut rng = synod_protocols::Rng::new(5);
        let mut queue = Queue::default();
        let mut expected = std::collections::BTreeSet::new();
        for line in 0..2000 {
            let at = rng.below(1000);
            queue.push(at, Due::Script { line });
            expected.insert((at, line));
            if rng.chance(1, 3) {
                let next = expected.pop_first().map(|(at, line)| (at, Due::Script { line }));
                assert_eq!(queue.pop(u64::MAX), next);
            }
        }
        while let Some((at, line)) = expected.pop_first() {
            assert_eq!(queue.pop(u64::MAX), Some((at, Due::Script { line })));
        }
        assert_eq!(queue.pop(u64::MAX), None);
    }

    #[test]
    fn a_line_beside_the_heap_changes_no_order() {
        let mut rng = synod_protocols::Rng::new(3);
        for _ in 0..200 {
            let mut plain = Queue::default();
            let mut mixed = Queue::default();
            for line in 0..50 {
                let at = rng.below(20);
                let due = Due::Script { line };
                plain.push(at, due);
                if rng.chance(1, 2) {
                    mixed.push_in_line(at, due)
                } else {
                    mixed.push(at, due)
                }
                if rng.chance(1, 3) {
                    assert_eq!(mixed.pop(15), plain.pop(15));
                }
            }
            while let Some(next) = plain.pop(u64::MAX) {
                assert_eq!(mixed.pop(u64::MAX), Some(next));
            }
            assert_eq!(mixed.pop(u64::MAX), None);
        }
    }

    #[test]
    fn events_are_not_returned_before_they_are_due() {
        let mut queue = Queue::default();
        queue.push(5, Due::Probe);
        assert_eq!(queue.pop(4), None);
        assert_eq!(queue.pop(5), Some((5, Due::Probe)));
    }
}
