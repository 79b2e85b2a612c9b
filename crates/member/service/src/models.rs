//! The list of data models, and the operations that span them.

pub mod undo;

use crate::alarms::Alarms;
use crate::machine::ModelMachine;
use crate::registration::data_models;
use std::collections::BTreeSet;
use synod_auth::Auth;
use synod_consul::Consul;
use synod_engine::KeyPrefixes;
use synod_etcd::Store;
use synod_keyspaces::processes::{self, OfflineError, Unfinished};
use synod_keyspaces::{Keyspaces, Registry};
use synod_locks::Locks;
use synod_protocols::NodeId;
use synod_protocols::log::Index;
use synod_replica::ClusterId;
use synod_replica::model::SharedMap;
use synod_replica::model::locks::last_generation;
use synod_zookeeper::Tree;
use undo::Undo;

data_models! {
    /// The data models of a server.
    pub struct Models {
        /// The etcd store.
        store: Store(Store<SharedMap>),
        /// Keyspaces, transactions and sagas.
        keyspaces: Keyspaces(Keyspaces),
        /// The locks of `synod lock`.
        locks: Locks(Locks),
        /// Consul's keys, sessions and catalog.
        consul: Consul(Consul),
        /// ZooKeeper's tree and sessions.
        zookeeper: ZooKeeper(Tree),
        /// Alarms about disk space and quotas.
        alarms: Alarms(Alarms),
        /// The progress of `synod undo`, whose steps write to the other models.
        undo: Undo(Undo) => undo::apply,
    }
}

/// The tables that the storage engine treats in a special way.
pub const KEY_PREFIXES: KeyPrefixes = KeyPrefixes {
    cached: &[synod_etcd::CURRENT, synod_zookeeper::PREFIX, synod_consul::PREFIX],
    large: synod_etcd::LARGE_VALUES,
};

/// State machine of a server.
pub type Machine = ModelMachine<Models>;

impl Machine {
    /// The etcd store with all applied commands.
    pub fn store(&self) -> &Store<SharedMap> {
        &self.models().store
    }

    /// Mutable access to the etcd store, for its recorded changes. Do not apply commands to it.
    pub fn store_mut(&mut self) -> &mut Store<SharedMap> {
        &mut self.models_mut().store
    }

    /// Users, roles and permissions. They apply to all data models.
    pub fn users(&self) -> &Auth {
        self.store().auth()
    }

    /// The keyspaces with all applied commands.
    pub fn keyspaces(&self) -> &Keyspaces {
        &self.models().keyspaces
    }

    /// Mutable access to the keyspaces, for their changed keys, or for a state that has no log.
    pub fn keyspaces_mut(&mut self) -> &mut Keyspaces {
        &mut self.models_mut().keyspaces
    }

    /// Consul's data with all applied commands.
    pub fn consul(&self) -> &Consul {
        &self.models().consul
    }

    /// Same as [`Keyspaces::registry`].
    pub fn registry(&self) -> &Registry {
        self.keyspaces().registry()
    }

    /// The locks with all applied commands.
    pub fn locks(&self) -> &Locks {
        &self.models().locks
    }

    /// Members that are short of space, as they have reported in the log.
    pub fn alarms(&self) -> &BTreeSet<NodeId> {
        &self.models().alarms.raised
    }

    /// Members with an alarm that lasts until a client disarms it. Clients may also raise one for the id 0.
    pub fn lasting_alarms(&self) -> &BTreeSet<NodeId> {
        &self.models().alarms.lasting
    }

    /// True if there are users, or data that only the first group of a cluster serves. Such members must not
    /// become another group. An unreadable state counts as data.
    pub fn has_first_group_data(&self) -> bool {
        self.users().is_enabled()
            || self.users().revision() > 1
            || self.store().revision().0 > 1
            || self.models().zookeeper.has_client_data()
            || self.consul().has_client_data().unwrap_or(true)
            || !last_generation(self.locks().table()).is_ok_and(|last| last.0 == 0)
    }

    /// Turns the state of the cluster `old` into that of a new cluster, whose only member is `member`.
    ///
    /// # Errors
    /// See [`processes::detach`], which also describes the other arguments and the result.
    pub fn detach(
        &mut self,
        old: ClusterId,
        member: NodeId,
        applied: Index,
    ) -> Result<(Unfinished, Index), OfflineError> {
        self.models_mut().alarms.clear();
        processes::detach(self.keyspaces_mut(), old, member, applied)
    }
}
