//! Writes to linearizable and sequential keyspaces. The leader runs the writes of a request as a
//! [transaction](crate::transactions) on one keyspace, which takes one log entry.

use crate::Version;
use crate::transactions::{BadRequest, Problem};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::time::Duration;
use synod_protocols::commit::{Bounds, KeyOp};

/// A write to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    /// The key.
    pub key: Bytes,
    /// The new value, or `None` to delete the key.
    pub value: Option<Bytes>,
    /// Time to live of the new value.
    pub ttl: Option<Duration>,
    /// The expected value, or `Some(None)` if the key must not exist.
    pub condition: Option<Option<Bytes>>,
    /// Version after which the key must not have been written.
    pub unchanged_since: Option<Version>,
}

/// Converts writes to the operations of a transaction. The conditions come first, because they refer to the
/// old values.
///
/// # Errors
/// A key that is written twice, or is not UTF-8.
pub fn operations(writes: Vec<Put>) -> Result<Vec<KeyOp>, BadRequest> {
    let mut keys = BTreeSet::new();
    if let Some(twice) = writes.iter().find(|write| !keys.insert(&write.key)) {
        let key = String::from_utf8_lossy(&twice.key);
        let why = format!("the key `{}` is written twice: write each key once", key.escape_debug());
        return Err(BadRequest { code: Problem::Twice, why });
    }
    let mut conditions = Vec::new();
    let mut puts = Vec::new();
    for Put { key, value, ttl, condition, unchanged_since } in writes {
        let key = String::from_utf8(key.into()).map_err(|_| {
            let why =
                "the key is not UTF-8, which linearizable and sequential keyspaces require: encode it, for \
                 example as base64";
            BadRequest { code: Problem::Key, why: why.into() }
        })?;
        conditions.extend(condition.map(|value| KeyOp::Expect { key: key.clone(), value }));
        conditions.extend(unchanged_since.map(|Version(since)| KeyOp::Unchanged {
            key: key.clone(),
            is_prefix: false,
            bounds: Bounds::default(),
            since,
        }));
        puts.push(KeyOp::Put { key, value, ttl });
    }
    conditions.append(&mut puts);
    Ok(conditions)
}
