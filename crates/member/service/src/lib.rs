//! The state machine of a Synod server, without I/O: all data models on one log and one ordered map.
//!
//! To add a data model, implement [`DataModel`](synod_replica::model::DataModel), and add it to the list in
//! `models.rs`. Its documentation says what the model then gets. The compiler checks that the tags and
//! prefixes of the models do not overlap. `tests/locks.rs` is a small example with leases and time.
//!
//! | model | tags of commands | prefixes of map keys |
//! |---|---|---|
//! | the etcd store, with users and roles | `00` to `3f` | `a` to `z` |
//! | keyspaces, transactions and sagas | `40` | `K` |
//! | locks, and commands that depend on a sequencer | `80`, `81` | `L` |
//! | [alarms] | `41` | `A` |
//! | [undo] | `43` | `U` |
//! | Consul's keys, sessions and catalog | `70` | `C` |
//! | ZooKeeper's tree and sessions | `60` | `Z` |
//! | none: the replica's metadata | | `#` |

pub mod alarms;
pub mod backup;
mod machine;
pub mod member;
mod models;
mod registration;
#[cfg(test)]
mod tests;

pub use machine::{ModelMachine, Snapshot, check_version, is_own};
pub use models::{Answer, KEY_PREFIXES, Machine, Models, Query, Response, undo};
