#![doc = include_str!("../README.md")]

#[doc(hidden)]
pub mod decoders;
mod embed;
mod etcd;
mod http;
mod listener;
pub mod outputs;
pub mod participants;
mod server;
mod transactions;
mod transport;

use synod_runtime::{base, runtime};

pub use base::clock;
pub use base::keys::new_token;
pub use base::tls;
pub use base::{
    Audit, CompactionMode, Config, Error, Level, LogMessage, MEMBERS_MAX, MemberAddress, NAME_BYTES_MAX,
    PROTOCOLS, REQUEST_BYTES_MAX_MAX, Start, local_addresses, parse_duration, parse_size,
};
pub use embed::{
    Builder, Handle, Pending, Replica, RequestError, SNAPSHOT_BYTES_MAX, StateMachine, Status, Watch,
};
pub use etcd::{
    Access, PERMISSIONS, Remains, Restored, RestoredEtcd, RevisionBump, SnapshotInfo, basic_authorization,
    recover, restore_etcd_snapshot, restore_snapshot, verify_snapshot,
};
pub use runtime::{MemberInfo, Stop};
pub use server::Server;
pub use synod_protocols::NodeId;
pub use synod_protocols::log::{Epoch, Index, MemberPart, Role};
pub use synod_replica::disk_space::Reserve;
