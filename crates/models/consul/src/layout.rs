//! Keys of the model's table. `records.rs` has the fields of the records.
//!
//! A zero byte ends each name. Names of nodes and services are in lower case.
//!
//! | key | value |
//! |---|---|
//! | `h` | the counters |
//! | `a` | the members' addresses for agents |
//! | `e`, key | entry, with its value unless that is large |
//! | `v`, key | a large value |
//! | `s`, lease | session. `d`, node, check, lease refers to it |
//! | `n`, node | node |
//! | `i`, node, id | service. `j`, name, node, id refers to it |
//! | `c`, node, id | check. `b`, node, service, id refers to it |
//! | `t`, lease | node and check of a timer. `u`, node, check has the lease |
//! | `m`, period, topic | index of the topic's last change |
//! | `!` … | the [locks](synod_replica::model::locks) |

use crate::records::Index;
use synod_protocols::wire_format;

/// Highest limit for the length of a key, in bytes. With percent-encoding, it fits into 48 KiB of headers.
pub const KEY_BYTES_MAX: usize = 15 << 10;
/// Maximum length of a name or id, in bytes. A longer one is refused.
pub(crate) const NAME_BYTES_MAX: usize = 512;

pub(crate) const HEADER: &[u8] = b"h";
/// The addresses that members have advertised.
pub(crate) const MEMBERS: &[u8] = b"a";
/// By key.
pub(crate) const ENTRY: u8 = b'e';
/// By key.
pub(crate) const LARGE_VALUE: u8 = b'v';
/// By lease.
pub(crate) const SESSION: u8 = b's';
/// Sessions by node, check and lease. The empty check stands for the node itself.
pub(crate) const DEPENDENT: u8 = b'd';
/// By name.
pub(crate) const NODE: u8 = b'n';
/// By node and id.
pub(crate) const SERVICE: u8 = b'i';
/// Services by name, node and id.
pub(crate) const INSTANCE: u8 = b'j';
/// By node and id.
pub(crate) const CHECK: u8 = b'c';
/// Checks by node, service and id.
pub(crate) const SERVICE_CHECK: u8 = b'b';
/// Checks by the lease of their timer.
pub(crate) const TIMER: u8 = b't';
/// Leases of timers by node and check.
pub(crate) const CHECK_TIMER: u8 = b'u';
/// By period and topic.
const MARK: u8 = b'm';

/// Numbers of records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Sessions.
    pub sessions: u64,
    /// Keys with a holder.
    pub locks: u64,
    /// Nodes, services and checks.
    pub catalog: u64,
}

/// Number and total [footprint](crate::footprint) of some records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

wire_format!(struct Usage { records, bytes });

impl Usage {
    pub(crate) fn add(&mut self, bytes: u64) {
        self.records += 1;
        self.bytes += bytes;
    }
}

/// The counters of the model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) index: Index,
    /// Index with which the last restore has continued, if it has skipped any.
    pub(crate) skipped_to: Index,
    pub(crate) last_timer: i64,
    pub(crate) sessions: Usage,
    pub(crate) locks: Usage,
    pub(crate) catalog: Usage,
    /// Number of the current period of marks.
    pub(crate) period: u64,
    /// Number of marks in that period.
    pub(crate) marks: u64,
    /// Last index of the period before it.
    pub(crate) previous_end: Index,
    /// Upper bound of all forgotten marks.
    pub(crate) floor: Index,
}

wire_format!(struct Header {
    index, skipped_to, last_timer, sessions, locks, catalog, period, marks, previous_end, floor,
});

impl Header {
    /// Returns the header of an empty model. Clients take the index 0 for "do not block".
    pub(crate) fn first() -> Header {
        Header { index: Index(1), period: 1, floor: Index(1), ..Header::default() }
    }
}

pub(crate) fn keyed(kind: u8, key: &[u8]) -> Vec<u8> {
    [&[kind], key].concat()
}

pub(crate) fn leased(kind: u8, lease: i64) -> Vec<u8> {
    keyed(kind, &lease.to_be_bytes())
}

/// Returns the key of a node's or service's `name`, followed by ids. It is a prefix of those with more ids.
pub(crate) fn named(kind: u8, name: &str, ids: &[&str]) -> Vec<u8> {
    let mut key = Vec::with_capacity(2 + name.len() + ids.iter().map(|id| id.len() + 1).sum::<usize>());
    key.push(kind);
    key.extend(name.bytes().map(|byte| byte.to_ascii_lowercase()).chain([0]));
    for id in ids {
        key.extend(id.bytes().chain([0]));
    }
    key
}

pub(crate) fn mark(period: u64, topic: &[u8]) -> Vec<u8> {
    [&[MARK][..], &period.to_be_bytes(), topic].concat()
}

/// True if a name or id can be part of a key.
pub(crate) fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains('\0')
}
