#![doc = include_str!("../README.md")]

mod audit;
mod backup;
mod config;
mod consul;
#[doc(hidden)]
pub mod decoders;
mod engine;
mod etcd;
mod http;
mod listener;
pub mod participants;
mod server;
mod transactions;
mod transport;
mod verify;
mod zookeeper;

pub use audit::AUDIT_TARGET;
pub use backup::{
    Founders, Remains, Restored, RestoredEtcd, SnapshotInfo, recover, restore_etcd_snapshot,
    restore_snapshot, verify_snapshot,
};
pub use config::{CompactionMode, Config, HttpApiConfig, Url, ZooKeeperConfig, parse_duration, parse_size};
pub use etcd::api::VERSION as ETCD_VERSION;
pub use etcd::joining::GroupSecret;
pub use etcd::{Access, PERMISSIONS, basic_authorization};
pub use server::Server;
pub use synod_protocols::NodeId;
pub use synod_protocols::log::{Epoch, Index, MemberPart, Role};
pub use synod_replica::disk_space::Reserve;
pub use synod_runtime::Error;
pub use synod_runtime::config::{
    InvalidValue, MEMBERS_MAX, MemberAddress, NAME_BYTES_MAX, PROTOCOLS, REQUEST_BYTES_MAX_MAX, Start,
    is_wildcard,
};
pub use synod_runtime::keys::new_token;
pub use synod_runtime::os::{clock, local_addresses};
pub use synod_runtime::runtime::{MemberInfo, Stop};
pub use synod_runtime::tls;
pub use synod_service::backup::{InvalidBump, RevisionBump};
pub use synod_storage::has_etcd_data;
pub use synod_storage::state::Verified;
pub use verify::verify_directory;
