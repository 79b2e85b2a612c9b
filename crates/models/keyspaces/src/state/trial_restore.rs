//! The pairs that the trial restore of a backup can leave out, because no restore reads them.

use super::PREFIX;
use super::credentials::TABLE_PAIRS;

/// A filter for the pairs of a backup, which it must see in ascending order.
///
/// A restore only copies the current and replaced values of keyspaces, unless it must end prepared
/// transactions or merge the ranges of several groups. The records of both precede the values.
#[derive(Debug, Default)]
pub struct TrialPairs {
    are_values_read: bool,
}

impl TrialPairs {
    /// True if the trial needs the pair with this map key.
    pub fn needs(&mut self, key: &[u8]) -> bool {
        match key {
            [PREFIX, TABLE_PAIRS, b'u' | b'v', ..] => return self.are_values_read,
            [PREFIX, TABLE_PAIRS, b'm' | b'p', ..] => self.are_values_read = true,
            _ => {}
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::groups::MEMBERSHIP_KEY;
    use crate::state::{KeyspaceId, REGISTRY_KEY, prepared, value_key};
    use synod_protocols::NodeId;
    use synod_protocols::commit::TxnId;

    /// Returns true if a value is needed after the record with this key of the table.
    fn needs_value_after(record: &[u8]) -> bool {
        let value = value_key(KeyspaceId(1), b"key");
        assert!(record < &value[..]);

        let mut pairs = TrialPairs::default();
        assert!(pairs.needs(&[&[PREFIX, TABLE_PAIRS], record].concat()));
        pairs.needs(&[&[PREFIX, TABLE_PAIRS], &value[..]].concat())
    }

    #[test]
    fn a_trial_needs_values_only_with_prepared_transactions_or_several_groups() {
        let txn = TxnId { coordinator: NodeId(1), epoch: 1, number: 1 };
        assert!(needs_value_after(&prepared::version_key(txn)));
        assert!(needs_value_after(MEMBERSHIP_KEY));
        assert!(!needs_value_after(REGISTRY_KEY));
    }
}
