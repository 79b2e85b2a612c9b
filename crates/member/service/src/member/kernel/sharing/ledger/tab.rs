//! A connection's local count, with which its small requests need no access to the shared [`Ledger`].
//!
//! The connection borrows memory in blocks, and counts within them. So the ledger never knows less than the
//! connection holds. Its requests and transfers reach the ledger when it settles the tab, which also returns
//! the unused memory.

use super::{Ledger, Resource};
use crate::member::ConnectionId;
use std::mem;
use synod_protocols::Time;

/// Size of the first block after a settlement, in bytes. Each further one is twice as large, so that
/// thousands of connections with one request each do not borrow much more than they use.
const BLOCK_BYTES_MIN: u64 = 1 << 10;
/// Maximum size of a block, in bytes.
const BLOCK_BYTES_MAX: u64 = 32 << 10;

/// The changes of one connection since its last [settlement](Ledger::settle).
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Tab {
    /// Unused memory of the [`Resource::Backlog`] and of the [`Resource::Responses`], in bytes.
    spare: [u64; 2],
    /// Size of the last block.
    block: u64,
    requests_begun: u32,
    requests_ended: u32,
    transfers_begun: u32,
    transfers_ended: u32,
    advanced: u64,
}

/// An event of a connection. Each stands for the method of [`Ledger`] with the same name.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "those methods describe them")]
pub enum Change {
    Add(Resource, u64),
    Subtract(Resource, u64),
    BeginRequest,
    EndRequest,
    BeginTransfer,
    EndTransfer,
    Advance(u64),
}

impl Tab {
    /// True if there is nothing to settle.
    pub fn is_empty(&self) -> bool {
        *self == Tab::default()
    }

    /// True if the connection can take more than `bytes` without holding more in the ledger.
    pub fn covers(&self, resource: Resource, bytes: u64) -> bool {
        position(resource).is_some_and(|at| self.spare[at] > bytes)
    }

    /// Counts a change. Returns false if that needs [`Ledger::record_on`].
    pub fn try_record(&mut self, change: Change) -> bool {
        match change {
            Change::Add(resource, bytes) => return self.set_spare(resource, |it| it.checked_sub(bytes)),
            Change::Subtract(resource, bytes) => return self.set_spare(resource, |it| Some(it + bytes)),
            Change::BeginRequest => self.requests_begun += 1,
            Change::EndRequest => self.requests_ended += 1,
            Change::BeginTransfer => self.transfers_begun += 1,
            Change::EndTransfer => self.transfers_ended += 1,
            Change::Advance(bytes) => self.advanced += bytes,
        }
        true
    }

    fn set_spare(&mut self, resource: Resource, new: impl FnOnce(u64) -> Option<u64>) -> bool {
        let Some(spare) = position(resource).map(|at| &mut self.spare[at]) else { return false };
        new(*spare).filter(|new| *new <= 2 * BLOCK_BYTES_MAX).map(|new| *spare = new).is_some()
    }
}

impl Ledger {
    /// Counts a change of a connection without a tab.
    pub fn record(&mut self, now: Time, id: ConnectionId, change: Change) {
        match change {
            Change::Add(resource, bytes) => self.add(id, resource, bytes),
            Change::Subtract(resource, bytes) => self.subtract(id, resource, bytes),
            Change::BeginRequest => self.begin_request(id),
            Change::EndRequest => self.end_request(now, id),
            Change::BeginTransfer => self.begin_transfer(now, id),
            Change::EndTransfer => self.end_transfer(id),
            Change::Advance(bytes) => self.advance(now, id, bytes),
        }
    }

    /// Counts a change that does not fit into a tab. The connection borrows a block if it has room for one.
    pub fn record_on(&mut self, now: Time, id: ConnectionId, tab: &mut Tab, change: Change) {
        let Change::Add(resource, bytes) = change else {
            self.settle(now, id, tab);
            return self.record(now, id, change);
        };
        let block = (2 * tab.block).clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX);
        let Some(at) = position(resource) else { return self.add(id, resource, bytes) };
        let missing = bytes.saturating_sub(tab.spare[at]);
        tab.block = if self.waiter(id, resource, missing + block, 4).is_none() { block } else { 0 };
        tab.spare[at] = tab.block;
        self.add(id, resource, missing + tab.block);
    }

    /// Takes over the changes on a tab, and its unused memory.
    pub fn settle(&mut self, now: Time, id: ConnectionId, tab: &mut Tab) {
        let tab = mem::take(tab);
        if tab.advanced > 0 {
            self.advance(now, id, tab.advanced);
        }
        (tab.transfers_begun..tab.transfers_ended).for_each(|_| self.end_transfer(id));
        (tab.transfers_ended..tab.transfers_begun).for_each(|_| self.begin_transfer(now, id));

        // Even a request that has ended again shows that the connection is in use.
        let passed = tab.requests_begun.min(tab.requests_ended).saturating_sub(1);
        (passed..tab.requests_begun).for_each(|_| self.begin_request(id));
        (passed..tab.requests_ended).for_each(|_| self.end_request(now, id));

        for (resource, bytes) in [Resource::Backlog, Resource::Responses].into_iter().zip(tab.spare) {
            if bytes > 0 {
                self.subtract(id, resource, bytes);
            }
        }
    }
}

fn position(resource: Resource) -> Option<usize> {
    match resource {
        Resource::Backlog => Some(0),
        Resource::Responses => Some(1),
        Resource::Requests | Resource::Streams | Resource::Connections => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::sharing::Host;
    use synod_protocols::Rng;

    const ID: ConnectionId = ConnectionId(1);

    fn ledger() -> Ledger {
        let mut ledger = Ledger::new(512 << 20, 10);
        ledger.open(Time::ZERO, ID, Host::default());
        ledger
    }

    /// Counts a change, and returns true if that has needed the ledger.
    fn record(ledger: &mut Ledger, tab: &mut Tab, change: Change) -> bool {
        let needs_ledger = !tab.try_record(change);
        if needs_ledger {
            ledger.record_on(Time::ZERO, ID, tab, change);
        }
        needs_ledger
    }

    #[test]
    fn the_ledger_never_counts_less_than_a_tab_and_the_same_after_a_settlement() {
        let mut rng = Rng::new(1);
        let [mut direct, mut settled] = [ledger(), ledger()];
        let mut tab = Tab::default();
        let mut endings = Vec::new();
        for _ in 0..20_000 {
            let resource = [Resource::Backlog, Resource::Responses, Resource::Streams][rng.below(3) as usize];
            let bytes_max = [300, 5_000, 200_000][rng.below(3) as usize];
            let bytes = rng.below(bytes_max);
            let (begin, end) = [
                (Change::Add(resource, bytes), Change::Subtract(resource, bytes)),
                (Change::BeginRequest, Change::EndRequest),
                (Change::BeginTransfer, Change::EndTransfer),
            ][rng.below(3) as usize];
            let change = if endings.len() > rng.below(20) as usize {
                endings.swap_remove(rng.below(endings.len() as u64) as usize)
            } else {
                endings.push(end);
                begin
            };
            direct.record(Time::ZERO, ID, change);
            record(&mut settled, &mut tab, change);
            let excess = settled.total(resource).checked_sub(direct.total(resource));
            assert!(excess.is_some_and(|bytes| bytes <= 2 * BLOCK_BYTES_MAX));

            if rng.chance(1, 30) {
                settled.settle(Time::ZERO, ID, &mut tab);
                let counts =
                    |it: &Ledger| it.connections.get(&ID).map(|it| (it.held, it.requests, it.transfers));
                assert_eq!(counts(&settled), counts(&direct));
            }
        }
    }

    #[test]
    fn few_small_requests_need_the_ledger_unless_it_lacks_room() {
        let mut ledger = ledger();
        let mut tab = Tab::default();
        let mut accesses = |ledger: &mut Ledger| {
            (0..100).filter(|_| record(ledger, &mut tab, Change::Add(Resource::Backlog, 2_400))).count()
        };
        assert!(accesses(&mut ledger) <= 12);
        ledger.add(ID, Resource::Backlog, 32 << 20);
        assert!(accesses(&mut ledger) >= 85);
    }
}
