//! Limits on the bytes that one command returns and deletes.

use crate::refusal::{Code, Refusal};

/// Maximum size of the keys and values that one command may return, in bytes: 64 MiB. Each pair also counts
/// [`KEY_VALUE_OVERHEAD_BYTES`].
///
/// It is part of the replicated semantics and therefore not configurable: all members must refuse the same
/// transactions.
pub const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Size that is counted for a key-value pair in addition to its key and value, in bytes.
pub const KEY_VALUE_OVERHEAD_BYTES: usize = 48;

/// Maximum size of the keys and values that one command may delete, in bytes, counted as in
/// [`RESPONSE_BYTES_MAX`]: 256 MiB. They stay in memory until the batch is committed.
pub const DELETE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Memory that is counted for the deletion of a key besides its key and value, in bytes. It has up to four
/// writes and an event.
const DELETION_OVERHEAD_BYTES: usize = 1024;
/// Number of copies that are counted for a deleted key. Each write has one before the commit, and one after.
const DELETED_KEY_COPIES: usize = 10;

/// Remaining number of bytes.
#[derive(Clone)]
pub(crate) struct Budget {
    left: usize,
    refusal: fn() -> Refusal,
}

impl Budget {
    pub(crate) fn of_response() -> Self {
        Self {
            left: RESPONSE_BYTES_MAX,
            refusal: || {
                Refusal::new(
                    Code::ResourceExhausted,
                    "the response would exceed 64 MiB: set a limit and continue after the last key, or \
                     request keys only",
                )
            },
        }
    }

    fn of_deletion() -> Self {
        Self {
            left: DELETE_BYTES_MAX,
            refusal: || {
                Refusal::new(
                    Code::ResourceExhausted,
                    "the request would delete more than 256 MiB of keys and values at once: delete smaller \
                     ranges",
                )
            },
        }
    }

    pub(crate) fn refund(&mut self, key: usize, value: usize) {
        self.left += key + value + KEY_VALUE_OVERHEAD_BYTES;
    }

    pub(crate) fn spend(&mut self, key: usize, value: usize) -> Result<(), Refusal> {
        match self.left.checked_sub(key + value + KEY_VALUE_OVERHEAD_BYTES) {
            Some(left) => {
                self.left = left;
                Ok(())
            }
            None => Err((self.refusal)()),
        }
    }
}

/// Limits of the deletions of one command. The way of counting is part of the replicated semantics.
pub(crate) struct DeletionBudget {
    data: Budget,
    /// Estimated memory of the deletions so far, in bytes.
    memory: u64,
    memory_max: u64,
    keys: u64,
}

impl DeletionBudget {
    pub(crate) fn new(memory_max: u64) -> Self {
        Self { data: Budget::of_deletion(), memory: 0, memory_max, keys: 0 }
    }

    /// The memory always suffices for the first key, so that the expiry of a lease makes progress.
    pub(crate) fn spend(&mut self, key: &[u8], value: usize) -> Result<(), Refusal> {
        self.data.spend(key.len(), value)?;
        // Zeros take two bytes in the keys of versions.
        let key = key.len() + key.iter().filter(|byte| **byte == 0).count();
        self.memory += (DELETION_OVERHEAD_BYTES + DELETED_KEY_COPIES * key + value) as u64;
        if self.memory > self.memory_max && self.keys > 0 {
            let (mebibytes, keys) = (self.memory_max >> 20, self.keys);
            let text = format!(
                "the deletion needs more memory than delete-buffer ({mebibytes} MiB), which has room for \
                 {keys} of these keys: delete smaller ranges, as `synod del --prefix --batch` does. \
                 A lease with so many keys still expires"
            );
            return Err(Refusal::new(Code::ResourceExhausted, text));
        }
        self.keys += 1;
        Ok(())
    }
}
