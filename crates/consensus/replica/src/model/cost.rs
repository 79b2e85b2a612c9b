//! The cost of a command: the number of entries of the map that it visits. A KiB counts like an entry.
//!
//! A member [measures](super::SharedMap::measure) a command before it proposes it. But the state may change
//! until it is applied: an empty range may get many keys, and a small value may become large. So whatever can
//! grow has a minimum cost. That limits the number of such commands in the log, whatever was measured.

/// Minimum cost of loading a value whose size is not known: about 1/32 of that of the largest one.
pub const VALUE_COST_MIN: u64 = 32;
/// Minimum cost of visiting a range that the client has chosen. It is 1/100 of the default limit, because a
/// lock visits a range too, and many of those commands must share a sync.
pub const RANGE_COST_MIN: u64 = 1_000;

/// Reads of the map, or a limit on them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reads {
    /// Number of visited entries, including removed ones.
    pub entries: u64,
    /// Size of their keys and values, in bytes.
    pub bytes: u64,
}

impl Reads {
    /// Limit of a read that may run on the member's thread without a turn of its own.
    pub const SHORT: Reads = Reads { entries: 1_000, bytes: 1 << 20 };

    /// Returns their cost.
    pub fn cost(self) -> u64 {
        self.entries + (self.bytes >> 10)
    }
}
