//! Users and permissions in all APIs.

mod candidates;
mod consul;
mod etcd;
mod keyspaces;
mod passwords;
mod remote;
mod revocation;
mod sagas;
mod stale;
mod table;

use super::client::Client;
use super::client::etcd::{put, range, txn, watcher};
use super::client::users::{keys, scoped};
use super::host::Host;
use serde_json::{Value, json};
use synod_auth::PermissionType::{self, Read, Readwrite, Write};
use synod_auth::Scope;
use synod_etcd::Refusal;
use synod_etcd::proto::authpb::Permission;
use synod_etcd::proto::etcdserverpb::{self as pb, request_op};
use synod_etcd::proto::{v3electionpb as election, v3lockpb as lock};

/// Starts one member with authentication, and returns the client of `root`.
fn single() -> Client {
    Client::root(Host::new(1))
}

fn named(scope: Scope, name: &str) -> Permission {
    scoped(scope, name, Readwrite)
}
