//! Protobuf messages of the client API, generated from the files in `proto/`.
//!
//! The generated files are in the repository, so that a build does not need the generator. To change the
//! schema, first edit `proto/`, then run the command in `tests/it/schema.rs`, then use the new messages.

/// Keys with metadata, and events.
#[allow(missing_docs, reason = "a header says the same in every message")]
#[allow(clippy::all, reason = "generated")]
pub mod mvccpb {
    include!("../proto/generated/mvccpb.rs");
}

/// Requests and responses.
#[allow(missing_docs, reason = "a header says the same in every message")]
#[allow(clippy::all, reason = "generated")]
pub mod etcdserverpb {
    include!("../proto/generated/etcdserverpb.rs");
}

/// Locks.
#[allow(missing_docs, reason = "a header says the same in every message")]
#[allow(clippy::all, reason = "generated")]
pub mod v3lockpb {
    include!("../proto/generated/v3lockpb.rs");
}

/// Elections among clients.
#[allow(missing_docs, reason = "a header says the same in every message")]
#[allow(clippy::all, reason = "generated")]
pub mod v3electionpb {
    include!("../proto/generated/v3electionpb.rs");
}

/// gRPC's standard health checks.
#[allow(missing_docs, reason = "generated")]
#[allow(clippy::all, reason = "generated")]
pub mod health {
    include!("../proto/generated/grpc.health.v1.rs");
}

/// Commands in the log that no client sends.
#[allow(missing_docs, reason = "generated")]
#[allow(clippy::all, reason = "generated")]
pub mod synodpb {
    include!("../proto/generated/synodpb.rs");
}

pub use synod_auth::proto as authpb;

/// Messages and services as an encoded `FileDescriptorSet`, for conversions to JSON. Contains only the fields
/// that etcd has, with etcd's names.
pub const SCHEMA: &[u8] = include_bytes!("../proto/generated/schema.bin");
