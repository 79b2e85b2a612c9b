//! Limits at which requests are refused. Only the member that accepts a request checks them.

use super::{HostError, TIMEOUT_MAX};
use crate::Limit;
use std::time::Duration;
use synod_protocols::commit::{self, KeyOp};
use synod_protocols::saga;

/// Highest value of [`Limits::key_bytes_max`]. A percent-encoded key and a token fit into a request's head.
pub const KEY_BYTES_MAX: usize = 8 << 10;

/// Maximum size of the keys in the work of one participant, in bytes. More is refused. The entry of a prepare
/// has them twice, and what the work has read. It may exceed the largest request by only 4 MiB.
const NAMES_BYTES_MAX: usize = 2 << 20;

/// A member's limits for transactions and sagas.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum length of a key that gets a value, in bytes.
    pub key_bytes_max: usize,
    /// Maximum number of operations in a transaction, an action or a compensation.
    pub operations_max: usize,
    /// Maximum timeout of a transaction. A longer one is shortened.
    pub timeout_max: Duration,
    /// Maximum number of requests in each of the leader's queues.
    pub waiting_max: usize,
    /// Maximum number of unfinished two-phase commits that wait for one participant.
    pub commits_max: usize,
    /// Maximum number of unfinished sagas with a step at one service.
    pub sagas_max: usize,
    /// Size of the work and outputs of those sagas at which further ones are refused, in bytes.
    pub saga_bytes_max: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            key_bytes_max: 4 << 10,
            operations_max: 10_000,
            timeout_max: Duration::from_secs(60),
            waiting_max: 20_000,
            commits_max: commit::Limits::default().transactions_max,
            sagas_max: saga::Limits::default().sagas_max,
            saga_bytes_max: saga::Limits::default().bytes_max as u64,
        }
    }
}

impl Limits {
    /// The highest values. The operations must fit into a prepare, and the commits into a participant.
    pub const HIGHEST: Limits = Limits {
        key_bytes_max: KEY_BYTES_MAX,
        operations_max: 1 << 16,
        timeout_max: TIMEOUT_MAX,
        waiting_max: 1_000_000,
        commits_max: 4_096,
        sagas_max: 10_000_000,
        saga_bytes_max: 64 << 30,
    };

    /// Checks the length of a key. Unless the request `stores` a value, any member's longest key is valid.
    ///
    /// # Errors
    /// [`HostError::TooLarge`].
    pub fn check_key(&self, key: &[u8], stores: bool) -> Result<(), HostError> {
        let max = if stores { self.key_bytes_max } else { KEY_BYTES_MAX };
        Limit::KeySize.check(key.len(), max, "bytes in a key")
    }

    /// Checks the operations for one keyspace.
    ///
    /// # Errors
    /// [`HostError::TooLarge`].
    pub fn check_work(&self, ops: &[KeyOp]) -> Result<(), HostError> {
        Limit::Operations.check(ops.len(), self.operations_max, "operations")?;
        for op in ops {
            self.check_key(op.key().as_bytes(), matches!(op, KeyOp::Put { value: Some(_), .. }))?;
        }
        let names = ops.iter().flat_map(KeyOp::names).map(str::len);
        Limit::Fixed.check(names.sum(), NAMES_BYTES_MAX, "bytes of keys for one participant")
    }
}

impl Limit {
    /// Refuses a request that has more than `max` of `what`.
    pub(crate) fn check(self, count: usize, max: usize, what: &str) -> Result<(), HostError> {
        match count <= max {
            true => Ok(()),
            false => {
                Err(HostError::TooLarge(self, format!("{count} {what} are too many: use at most {max}")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_with_more_keys_than_a_prepare_can_repeat_is_refused() {
        let check = |op: &KeyOp, count| Limits::HIGHEST.check_work(&vec![op.clone(); count]);
        let key = "k".repeat(KEY_BYTES_MAX);
        let count = NAMES_BYTES_MAX / KEY_BYTES_MAX;
        let scan = KeyOp::Scan { prefix: String::new(), after: key.clone(), limit: 1 };
        for op in [scan, KeyOp::Put { key, value: None, ttl: None }] {
            assert!(check(&op, count).is_ok());
            assert!(matches!(check(&op, count + 1), Err(HostError::TooLarge(Limit::Fixed, _))));
        }
    }
}
