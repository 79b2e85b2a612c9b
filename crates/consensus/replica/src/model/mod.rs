//! The interface of a data model: a state machine that shares a log and an ordered map with others.
//!
//! A model owns the commands that begin with its [tags](DataModel::TAGS), and the map keys that begin with
//! its [prefixes](DataModel::PREFIXES). It needs no code for the following:
//!
//! - **Durability, snapshots, backups and repair.** They copy the whole map. The writes of all models are
//!   committed atomically with the applied index.
//! - **Quotas.** They limit the size of the whole map. The member checks them before it proposes a command.
//! - **Users.** A front end checks permissions before it proposes a command. With
//!   [`ClusterState::users_revision`], the model can refuse a command whose check is outdated.
//! - **Expiry.** The leader counts the time of the model's [leases](crate::leases), in milliseconds.
//! - **Fair shares.** The model's [ledger](crate::holdings) keeps one client from taking all its leases.
//! - **Time.** [`Context::time`] is the leader's clock, and equal on all replicas.
//!
//! Most models keep their data in a [`Table`]. The crate `synod-service` has the list of all models.

mod checksum;
mod cost;
mod digest;
mod limits;
pub mod locks;
mod misses;
mod shared;
mod table;

pub use crate::map::{ModelError, View};
pub use crate::types::ModelId;
pub use checksum::{ChecksumScan, RunningChecksum};
pub use cost::{RANGE_COST_MIN, Reads, VALUE_COST_MIN};
pub use digest::{DIGEST_STEP_ENTRIES, Digest, chain_digests};
pub use misses::Misses;
pub use shared::SharedMap;
pub use table::{Table, TableView};

use crate::leases::LeaseOwner;
use crate::types::WallTime;
use crate::versions::Versions;
use bytes::Bytes;
use std::fmt::Debug;
use std::ops::{ControlFlow, RangeInclusive};
use synod_protocols::log::Index;

/// A deterministic state machine on a part of the [`SharedMap`]. See [the module](self).
pub trait DataModel: Sized {
    /// First bytes of the model's commands.
    const TAGS: RangeInclusive<u8>;
    /// First bytes of the model's map keys.
    const PREFIXES: RangeInclusive<u8>;
    /// Id of the model in requests about leases.
    const ID: ModelId = ModelId(*Self::TAGS.start());

    /// A read-only request.
    type Query: Clone + Debug + PartialEq;
    /// Answer to a query.
    type Answer: Clone + Debug + PartialEq;
    /// Response to a command.
    type Response: Clone + Debug + PartialEq;

    /// Opens the state in `map`. An empty map is an empty state.
    ///
    /// # Errors
    /// Fails if the map cannot be read, or a stored record is corrupt.
    fn open(map: SharedMap) -> Result<Self, ModelError>;

    /// Discards uncommitted changes and reads the state again, because a snapshot has replaced the map.
    ///
    /// # Errors
    /// Fails if the map cannot be read, or a stored record is corrupt.
    fn reload(&mut self) -> Result<(), ModelError>;

    /// Returns the [version](crate::versions) that has introduced a command, or `None` if it cannot be
    /// decoded. This must cover all nested encodings that [`DataModel::apply`] would otherwise skip.
    fn required_version(command: &Bytes) -> Option<u8>;

    /// Returns the command inside, if `command` is a [guard](DataModel::guard) of this model.
    fn guarded(_command: &Bytes) -> Option<Bytes> {
        None
    }

    /// Applies a committed command, which includes its tag. An invalid command is answered in the response,
    /// never by an error.
    ///
    /// # Errors
    /// Fails only if the stored state is inaccessible or damaged.
    fn apply(&mut self, context: &Context, command: Bytes) -> Result<Self::Response, ModelError>;

    /// Reads the single keys that a command names, and ignores the results. These reads
    /// [do not wait](SharedMap::without_waiting), but make the disk fetch what they have missed.
    fn prefetch(&self, _command: &Bytes) {}

    /// Checks a command of this model that only puts a condition on a command of any model. Continues with
    /// the command to apply, or breaks with the refusal. All other commands continue unchanged.
    ///
    /// # Errors
    /// Fails only if the stored state is inaccessible or damaged.
    fn guard(&self, command: Bytes) -> Result<ControlFlow<Self::Response, Bytes>, ModelError> {
        Ok(ControlFlow::Continue(command))
    }

    /// Answers a query from the applied state, committed or not.
    ///
    /// # Errors
    /// Fails if the map cannot be read, or a stored record is corrupt.
    fn query(&self, query: Self::Query) -> Result<Self::Answer, ModelError>;

    /// Passes all changes since the last call to the map. The map may show them only after the call.
    ///
    /// # Errors
    /// Fails if the storage cannot apply the changes.
    fn commit(&mut self) -> Result<(), ModelError>;

    /// Returns the approximate memory of the changes since the last commit, in bytes.
    fn uncommitted_bytes(&self) -> usize;

    /// Calls `visit` with the model, if it has leases.
    fn lease_owners(&mut self, _visit: &mut dyn FnMut(&mut dyn LeaseOwner)) {}

    /// Fills in the part of `cluster` that this model holds for all others.
    fn share(&self, _cluster: &mut ClusterState) {}

    /// Begins a digest of the model's part of `view`, which is the last commit and has all applied commands.
    ///
    /// A model that sweeps must omit the pairs that await removal, as [`Table::digest`] does.
    fn digest(&self, view: &View) -> Digest {
        view.digest(&[*Self::PREFIXES.start()], &[Self::PREFIXES.end().saturating_add(1)])
    }

    /// True while the map has pairs of the model that nobody can read any more.
    fn is_sweeping(&self) -> bool {
        false
    }

    /// Removes a few such pairs from the map, unless there are uncommitted changes. A host calls this at
    /// regular intervals, so that the space is also freed without new commands.
    ///
    /// # Errors
    /// Fails if the storage cannot apply the changes.
    fn sweep_if_idle(&mut self) -> Result<(), ModelError> {
        Ok(())
    }

    /// Returns the approximate size of an answer in bytes, see [`ReplicaLimits`](crate::ReplicaLimits).
    fn answer_bytes(_answer: &Self::Answer) -> usize {
        0
    }

    /// Returns the approximate size of a response in bytes, see [`ReplicaLimits`](crate::ReplicaLimits).
    fn response_bytes(_response: &Self::Response) -> usize {
        0
    }
}

/// Inputs of a command besides its bytes. All but [`Context::is_answered`] are equal on all replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Context {
    /// Index of the command's log entry.
    pub index: Index,
    /// Time at which the leader proposed the command. It can be wrong and
    /// [go back](WallTime::followed_by), so use a lease for anything that expires.
    pub time: WallTime,
    /// State of the cluster before the command.
    pub cluster: ClusterState,
    /// The cluster's [version](crate::versions). The command must have exactly the effect that it had in the
    /// first release with this version.
    pub version: u8,
    /// False if this member drops the response, which may then be incomplete. Nothing else may depend on it.
    pub is_answered: bool,
}

impl Default for Context {
    fn default() -> Self {
        Context {
            index: Index::ZERO,
            time: WallTime(0),
            cluster: ClusterState::default(),
            version: Versions::FIRST,
            is_answered: true,
        }
    }
}

/// Replicated state that concerns all data models.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterState {
    /// Number that increases with every change to users and roles. `None` if permissions are not checked.
    pub users_revision: Option<u64>,
}
