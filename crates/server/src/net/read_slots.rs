//! Admission of reads whose answers need memory.
//!
//! A read with a slot may have one part of its answer in memory, until its client has read that part. Other
//! reads wait in the order of their arrival, and hold nothing meanwhile. One connection gets at most a
//! quarter of the slots, and one address half of them, so slow clients do not stop the others.

use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Size of `answer-buffer` for each slot, in bytes. A part has less than half of it, which leaves room for
/// watchers.
const SLOT_BYTES: usize = 8 << 20;
/// Size of `answer-buffer` for each slot whose answer is built or sorted as a whole, in bytes.
const LARGE_SLOT_BYTES: usize = 64 << 20;

/// The slots of a connection, of an address, or of all clients.
pub(super) struct ReadSlots {
    all: Arc<Semaphore>,
    large: Arc<Semaphore>,
}

/// A slot. It is free again when all clones are dropped.
#[derive(Clone)]
pub(crate) struct ReadSlot {
    _permits: Arc<[OwnedSemaphorePermit]>,
}

struct InSlot {
    answer: Bytes,
    _slot: ReadSlot,
}

impl ReadSlots {
    /// Creates the slots for a share of `answer-buffer`, in bytes.
    pub(super) fn new(bytes: usize) -> ReadSlots {
        let slots = |each| Arc::new(Semaphore::new(bytes.div_ceil(each)));
        ReadSlots { all: slots(SLOT_BYTES), large: slots(LARGE_SLOT_BYTES) }
    }
}

impl ReadSlot {
    /// Waits for a slot in each of `shares`, which begin with the smallest.
    pub(super) async fn acquire(shares: [&ReadSlots; 3], is_large: bool) -> ReadSlot {
        let large = shares.iter().filter(|_| is_large).map(|slots| &slots.large);
        let mut permits = Vec::new();
        for slots in large.chain(shares.iter().map(|slots| &slots.all)) {
            permits.push(Arc::clone(slots).acquire_owned().await.expect("nobody closes it"));
        }
        ReadSlot { _permits: permits.into() }
    }

    /// Keeps the slot until the connection has sent all of `answer`.
    pub(super) fn attach(&self, answer: Bytes) -> Bytes {
        Bytes::from_owner(InSlot { answer, _slot: self.clone() })
    }
}

impl AsRef<[u8]> for InSlot {
    fn as_ref(&self) -> &[u8] {
        &self.answer
    }
}
