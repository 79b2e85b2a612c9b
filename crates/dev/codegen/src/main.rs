//! Generates `proto/generated` of the crates `etcd` and `auth` from the schemas beside them:
//!
//! ```text
//! cargo run -p synod-codegen --features protobuf
//! ```
//!
//! An argument replaces the directory `crates/models`. `.ci/run` uses that to check the committed files.

use prost::Message;
use std::fs;
use std::path::{Path, PathBuf};

const FILES: [&str; 8] = [
    "kv.proto",
    "etcd.proto",
    "permissions.proto",
    "auth.proto",
    "lock.proto",
    "election.proto",
    "health.proto",
    "synod.proto",
];
/// Highest number of a field that etcd may have. Synod's own fields have higher ones.
const ETCD_FIELD_MAX: i32 = 1000;

fn main() {
    let models = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../models");
    let target = std::env::args_os().nth(1).map_or_else(|| models.clone(), PathBuf::from);
    let etcd = target.join("etcd/proto/generated");
    let auth = target.join("auth/proto/generated");
    for directory in [&etcd, &auth] {
        fs::create_dir_all(directory).expect("the directory is created");
    }

    generate(&[models.join("etcd/proto"), models.join("auth/proto")], &etcd);
    fs::rename(etcd.join("authpb.rs"), auth.join("authpb.rs")).expect("the file is moved");
}

/// Writes the Rust code of all packages, and the schema for the JSON gateway.
fn generate(schemas: &[PathBuf], target: &Path) {
    let mut descriptors = protox::compile(FILES, schemas).expect("the schema is valid");

    // The JSON gateway needs no comments, which are most of the schema's size.
    let mut gateway = descriptors.clone();
    for file in &mut gateway.file {
        file.source_code_info = None;
        for message in file.message_type.iter_mut().filter(|message| !has_own_fields_in_json(message.name()))
        {
            message.field.retain(|field| field.number.is_none_or(|number| number <= ETCD_FIELD_MAX));
        }
    }
    fs::write(target.join("schema.bin"), gateway.encode_to_vec()).expect("the schema is written");

    // Otherwise `peerURLs` would become `peer_ur_ls`.
    for message in descriptors.file.iter_mut().flat_map(|file| &mut file.message_type) {
        for field in &mut message.field {
            field.name = field.name.take().map(|name| name.replace("URLs", "Urls"));
        }
    }
    prost_build::Config::new()
        // Byte fields become slices of the received buffer instead of copies of it.
        .bytes(["."])
        .btree_map(["."])
        .out_dir(target)
        .compile_fds(descriptors)
        .expect("the code is generated");
}

/// True if the JSON API has Synod's own fields of a message. Responses stay those of etcd, except for a role
/// with permissions that etcd does not have.
fn has_own_fields_in_json(message: &str) -> bool {
    message.ends_with("Request") || ["Permission", "AuthRoleGetResponse"].contains(&message)
}
