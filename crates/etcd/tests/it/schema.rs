//! The code in `proto/generated`, which the generator makes from the schema in `proto`.
//!
//! After a change of the schema, this command writes the new code:
//!
//! ```text
//! SYNOD_BLESS=1 cargo test -p synod-etcd schema
//! ```

use prost::Message;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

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

#[test]
fn the_generated_code_matches_the_schema() {
    let schema = Path::new(env!("CARGO_MANIFEST_DIR")).join("proto");
    let committed = schema.join("generated");
    let fresh = tempfile::tempdir().expect("a temporary directory");
    generate(&schema, fresh.path());
    let fresh = contents(fresh.path());
    if std::env::var_os("SYNOD_BLESS").is_some() {
        fs::create_dir_all(&committed).expect("the directory is created");
        for (name, content) in &fresh {
            fs::write(committed.join(name), content).expect("the generated file is written");
        }
    }
    let committed = contents(&committed);
    let names = |files: &BTreeMap<String, Vec<u8>>| files.keys().cloned().collect::<Vec<_>>();
    assert_eq!(names(&committed), names(&fresh), "files in proto/generated");
    for (name, content) in &fresh {
        assert!(
            committed[name] == *content,
            "proto/generated/{name} does not match the schema. Run this command, and commit the result: \
             SYNOD_BLESS=1 cargo test -p synod-etcd schema"
        );
    }
}

/// Writes the Rust code of all packages, and the schema for the JSON gateway.
fn generate(schema: &Path, target: &Path) {
    let mut descriptors = protox::compile(FILES, [schema]).expect("the schema is valid");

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

/// Returns the files of a directory by name.
fn contents(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(directory).expect("the directory exists");
    let read = |entry: std::io::Result<fs::DirEntry>| {
        let entry = entry.expect("an entry");
        let content = fs::read(entry.path()).expect("the file can be read");
        (entry.file_name().to_string_lossy().into_owned(), content)
    };
    entries.map(read).collect()
}
