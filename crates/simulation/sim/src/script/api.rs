//! The APIs besides etcd's whose clients a script can run.

use crate::Invalid;

/// An API with simulated clients and checks of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Api {
    /// The locks of `synod lock`.
    Locks,
    /// Consul's sessions, locks and blocking queries.
    Consul,
    /// ZooKeeper's client protocol.
    ZooKeeper,
    /// Reads of keyspaces at all levels beside transactions and sagas, also with a remote cluster.
    Keyspaces,
    /// Transactions across groups, while ranges move, keyspaces are dropped and backups are taken.
    Ranges,
    /// Random attacks with the valid requests of all APIs, beside modest clients.
    Adversary,
    /// Transactions across groups, some of which lose their majority and are recovered. That loses writes, so
    /// it runs without other clients.
    Recovery,
    /// An operator who upgrades and rolls back members, and then finalizes the upgrade.
    Upgrades,
    /// An application with orders, limited scans, waiting reads and keys that expire, while its ranges move.
    Jobs,
    /// Costly transactions over deleted keys and old versions, beside another client.
    DeletedKeys,
    /// Causal and eventual keyspaces, with backups and the checks before removals.
    Weak,
    /// Transfers with a PostgreSQL database that loses its standby, restarts and fails over.
    Database,
}

impl Api {
    /// The APIs that a random script may draw.
    pub const ALL: &[Api] = &[
        Api::Locks,
        Api::Consul,
        Api::ZooKeeper,
        Api::Keyspaces,
        Api::Ranges,
        Api::Adversary,
        Api::Jobs,
        Api::Weak,
    ];

    /// Name in scripts and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Api::Locks => "locks",
            Api::Consul => "consul",
            Api::ZooKeeper => "zookeeper",
            Api::Keyspaces => "keyspaces",
            Api::Ranges => "ranges",
            Api::Jobs => "jobs",
            Api::Weak => "weak",
            Api::Adversary => "adversary",
            Api::Recovery => "recovery",
            Api::Upgrades => "upgrades",
            Api::DeletedKeys => "deleted-keys",
            Api::Database => "database",
        }
    }
}

impl std::str::FromStr for Api {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Api, Invalid> {
        let all = || {
            Api::ALL.iter().copied().chain([Api::Recovery, Api::Upgrades, Api::DeletedKeys, Api::Database])
        };
        all().find(|api| api.name() == text).ok_or_else(|| {
            let names: Vec<_> = all().map(Api::name).collect();
            Invalid(format!("there is no API `{text}`; use one of {}", names.join(", ")))
        })
    }
}
