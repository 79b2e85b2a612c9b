#![doc = include_str!("../README.md")]

pub mod agent;
mod api;
mod audit;
mod backup;
mod config;
#[doc(hidden)]
pub mod decoders;
mod engine;
mod groups;
mod handle;
mod host;
mod listener;
mod net;
pub mod participants;
mod probes;
mod server;
mod verify;
mod weak_files;

pub use audit::AUDIT_TARGET;
pub use backup::{
    BackupWriter, DataDirectory, Founders, Remains, Restored, RestoredEtcd, SnapshotContents, SnapshotInfo,
    decrypt_snapshot, is_encrypted, prepare_as_etcd, recover, recover_without, restore_etcd_snapshot,
    restore_snapshot, verify_snapshot,
};
pub use config::{
    About, Arity, CompactionMode, Config, Declaration, HttpApiConfig, LogFormat, Recipients, Url,
    ZooKeeperConfig, parse_duration, parse_size,
};
pub use groups::bootstrap::{SecretFileError, read_group_secret};
pub use server::{PreparedDirectory, Server, prepare_directory};
pub use synod_auth::basic_authorization;
pub use synod_engine::Verified;
pub use synod_etcd::service::{Access, PERMISSIONS};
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
pub use synod_service::backup::{InvalidBump, Omitted, RevisionBump};
pub use synod_service::member::etcd::VERSION as ETCD_VERSION;
pub use synod_service::member::groups::GroupSecret;
pub use synod_service::undo;
pub use verify::verify_directory;
