//! Replicated key-value state machine with multi-version keys and etcd's semantics.
//!
//! A [`Store`] applies the commands that consensus has committed, in order, and returns their responses.
//! Replicas that apply the same commands return the same responses and have the same state. The store uses no
//! clock, disk or network. It stores its data in an
//! [`OrderedMap`](synod_replica::map::OrderedMap), in memory or in a storage engine.
//!
//! # Semantics
//! Every command that changes something creates one new *revision* of the whole store, for any number of
//! keys. Reads, refusals and commands without effect create none. Each key has the revisions of its creation
//! and its last change, and the number of writes since its creation. All earlier revisions can be read until
//! a compaction removes them.
//!
//! Requests, responses, messages and codes are those of etcd v3.6, including the quirks that clients can see.
//! Comments in the code mark these quirks, and a fixture recorded from a real etcd tests them.
//!
//! Differences from etcd are refusals, where etcd would continue or crash:
//! - Keys have at most [`KEY_BYTES_MAX`] bytes, where zeros count twice. Transactions are nested at most
//!   [`TXN_DEPTH_MAX`] levels deep.
//! - [`CommandLimits`] bound the memory and the time of a transaction or a deletion.
//! - A transaction that deletes a key and then puts it with `ignore_value` is refused. etcd panics.
//!
//! # Usage
//! 1. Before a member proposes a client's request as a [`Command`], it calls [`validate`].
//! 2. It applies committed commands with [`Store::apply_entry`]. Later commands see the writes of earlier
//!    ones.
//! 3. It passes the writes to the map with [`Store::commit`]. In a replica, the store is a data model
//!    ([`kv`]), and its writes reach the map atomically with the applied index.
//!
//! If the map loses its latest commits in a crash, the member replays them from the replicated log. After an
//! error that is not a refusal, the member must stop.
//!
//! [`Store::import_put`] and its neighbours fill an empty store with the history of another one, such as
//! etcd's. [`StoredChange`] and [`Readable`] do the opposite.
//!
//! # Format of the map
//! The first byte of a key selects the table. Integers in keys are big-endian; integers in values are LEB128
//! varints of at most 64 bits.
//!
//! | key | value |
//! |---|---|
//! | `c` key | a record: the key's current value |
//! | `v` escaped-key `00 01` ¬revision:8 ¬sub:4 | a record: the key's value from that change on; newest first |
//! | `w` revision:8 sub:4 | the large value that this change wrote. A sub-revision of 0 is omitted |
//! | `x` revision:8 sub:4 | the key that this change wrote or deleted. A sub-revision of 0 is omitted |
//! | `x` revision:8 `ff` | a mark: the times of the next revision and of this one, in milliseconds |
//! | `l` … | the [leases](synod_replica::leases) |
//! | `a` lease:8 key | `01`: the key is attached to the lease |
//! | `u` | settings of users and roles, as a protobuf message |
//! | `u` `u` name, `u` `r` name | a user, a role, as protobuf messages |
//! | `m` | format `02`, revision, compacted revision + 1, number of keys, and, during a sweep, its target revision and the last processed entry. Format `03` has the time of the last mark after the number of keys |
//!
//! A *record* is the byte `01`, then created, modified, sub-revision, version, lease, and the value up to the
//! end. A *tombstone* is the byte `00` alone: the key was deleted. A *sub-revision* numbers the changes
//! within one revision, from 0. An *escaped key* has `00 ff` for each `00`. So the table has the order of the
//! client's keys, and the versions of each key are contiguous.
//!
//! A *large value* has at least [`LARGE_VALUE_BYTES_MIN`] bytes. Its record begins with `02`, and ends with
//! the value's length instead of the value. So a large value is written once, and only read if a client needs
//! it. It is removed with its record. Version 1 of the format had all values in records, which stay readable.
//!
//! When a version is superseded, it moves unchanged from `c` to `v`. A deletion adds a tombstone to `v` and
//! removes the key from `c`. This results in the following costs:
//!
//! - put of a new key: one read and two writes; put of an existing key: one read and three writes;
//! - read of the current revision: only `c`;
//! - read of an earlier revision: `c`, and if that value is too new, the first entry in `v` that is old
//!   enough;
//! - a large value: one more write, or one more read.
//!
//! The module `compaction` describes what a compaction keeps.
//!
//! [`Watchers`] get changes from a bounded buffer of recent ones. A watcher that starts further back finds
//! its changes in `x`, and their records in `c` or `v`.

pub mod auth;
mod browse;
mod budget;
mod command;
mod compaction;
mod cost;
mod counts;
mod entry;
mod export;
mod granting;
mod hash;
mod history;
mod import;
pub mod kv;
mod layout;
mod parts;
mod past;
mod pins;
mod prefetch;
pub mod proto;
mod range;
mod refusal;
pub mod service;
mod store;
mod times;
mod totals;
mod txn;
mod validate;
mod values;
mod watch;

pub use browse::{Listing, Size, is_lock_key};
pub use budget::{CommandLimits, KEY_VALUE_OVERHEAD_BYTES, MESSAGE_BYTES_MAX};
pub use command::{Command, CommandKind, Outcome, Response, message_len};
pub use entry::{
    change_entry, checked_entry, checked_lease_entry, copy_entry, entry_content, expiry_entry, limited_entry,
    logout_entry,
};
pub use export::{Readable, StoredChange};
pub use granting::LEASE_TTL_MAX;
pub use hash::HashReader;
pub use history::{HistoryPart, HistoryRead};
pub use layout::{CHANGES, CURRENT, Damage, KEY_BYTES_MAX, LARGE_VALUE_BYTES_MIN, LARGE_VALUES, prefix_end};
pub use past::{PastReads, has_past_reads};
pub use range::{RangeProgress, RangeReader};
pub use refusal::{Code, Error, Limit, Refusal};
pub use store::{Revision, Store};
pub use validate::{BOUNDS_BYTES, Limits, TXN_DEPTH_MAX, validate, validate_range};
pub use watch::{LargeRevision, Next, RECENT_BYTES_MAX, Watched, WatcherId, Watchers};
