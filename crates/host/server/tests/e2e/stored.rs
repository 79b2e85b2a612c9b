//! Data directories and backups that earlier releases wrote. This release must find all data in them.
//!
//! `stored/` has a directory of samples for each cluster version. Those of version 3 are in `0.1`.
//!
//! | sample | contents |
//! |---|---|
//! | the name of a protocol | a data directory with every data model in its state |
//! | `log-only` | the same without a state, so that all commands are applied again, and a backup |
//! | `groups` | the data directories of two groups, and their backup |
//!
//! `3874351b` has only the backups of that commit, which a restore converts.
//!
//! This command writes the samples of the newest version, and puts their digest into `stored/DIGESTS`. It
//! never rewrites those of a released version. If they can no longer be read, neither can the data of its
//! users.
//!
//! ```text
//! SYNOD_BLESS=1 cargo test --workspace --test e2e the_samples_of
//! ```

mod models;

use crate::backup::{restored, save};
use crate::common::joining::{add_group, give_secret};
use crate::common::*;
use crate::groups::{balances, commit, divided_with, transfer};
use crate::identity::copy;
use crate::missing_files::entries;
use sha2::{Digest, Sha256};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use synod_replica::Versions;
use synod_server::{Founders, PROTOCOLS, restore_snapshot, verify_snapshot};

/// Newest cluster version that was released. Its samples and all earlier ones are never written again.
const RELEASED_VERSION: u8 = Versions::FIRST;
const SEGMENT_BYTES: u64 = 64 << 10;
const BACKUP: &str = "backup.snapshot";

pub(crate) fn stored() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e/stored")
}

/// Returns the name of the directory with the samples of the newest cluster version.
pub(crate) fn release() -> String {
    format!("version-{}", Versions::SUPPORTED.newest)
}

pub(crate) fn member(protocol: &str) -> Cluster {
    let mut cluster = Cluster::stopped(1);
    let config = &mut cluster.configs[0];
    config.protocol = protocol.to_owned();
    config.segment_size = SEGMENT_BYTES;
    config.zookeeper.session_timeout_max = Duration::from_secs(86_400);
    crate::consul::open_ports(config);
    crate::referrals::open_zookeeper(config);
    cluster
}

/// Compares the contents of a running member with a stored directory, writes to it, and restarts it.
pub(crate) fn assert_contents(cluster: &mut Cluster, sample: &Path) {
    models::verify(cluster, sample);
    assert_eq!(models::alarm(cluster, "GET")[0]["alarm"], "NOSPACE", "{}", sample.display());
    models::alarm(cluster, "DEACTIVATE");

    put_surely(&cluster.endpoint(0), "new", "1");
    cluster.down(0);
    cluster.up(0);
    assert_eq!(get_surely(&cluster.endpoint(0), "new"), Some("1".into()), "{}", sample.display());
}

fn write_samples(target: &Path, protocols: &[&str]) {
    for protocol in protocols {
        // More than the log keeps, so that the other data models are only in the state.
        write_member(protocol, 5_000, &target.join(protocol), |_| ());
    }

    let sample = target.join("log-only");
    write_member("raft", 100, &sample, |cluster| save(&cluster.endpoint(0), &sample.join(BACKUP)));
    fs::remove_dir_all(sample.join("data/state")).expect("removed");

    write_groups(&target.join("groups"));
}

fn write_member(protocol: &str, value_bytes: usize, sample: &Path, on_filled: impl FnOnce(&Cluster)) {
    fs::create_dir_all(sample).expect("a directory");
    let mut cluster = member(protocol);
    cluster.up(0);
    await_newest_version(&cluster.endpoint(0));
    models::fill(&cluster, value_bytes);
    models::record(&cluster, sample);
    on_filled(&cluster);
    models::alarm(&cluster, "ACTIVATE");
    keep_directory(cluster, &sample.join("data"));
}

fn write_groups(sample: &Path) {
    fs::create_dir_all(sample).expect("a directory");
    let ([first, second], [endpoint, _]) = divided_with(|config| config.segment_size = SEGMENT_BYTES);
    await_newest_version(&endpoint);
    commit(&endpoint, &transfer());
    save(&endpoint, &sample.join(BACKUP));
    keep_directory(first, &sample.join("first"));
    keep_directory(second, &sample.join("second"));
}

fn await_newest_version(endpoint: &str) {
    until("the newest version", || (version_of(endpoint)? == Versions::SUPPORTED.newest).then_some(()));
}

fn version_of(endpoint: &str) -> Option<u8> {
    let status = crate::client::exchange(endpoint, "GET", "/status", &[], "")?.json();
    status["format-version"].as_u64()?.try_into().ok()
}

fn keep_directory(mut cluster: Cluster, target: &Path) {
    cluster.down(0);
    copy(&cluster.configs[0].data_dir, target);
    fs::remove_file(target.join("LOCK")).expect("removed");
}

/// Writes the small backup with which the fuzzer of snapshot files begins.
fn write_fuzzer_seed(file: &Path) {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoint(0);
    ["a", "b"].into_iter().for_each(|key| put_surely(&endpoint, key, "1"));
    for (path, body) in [("feed", r#"{"model":"causal"}"#), ("feed/keys/a", r#"{"value":"1"}"#)] {
        let put = || crate::client::ask(&endpoint, "PUT", &format!("/v1/keyspaces/{path}"), &[], body);
        until(path, || (put().status < 300).then_some(()));
    }
    save(&endpoint, file);
}

fn read_samples(source: &Path, protocols: &[&str]) {
    for (protocol, name) in protocols.iter().map(|it| (*it, *it)).chain([("raft", "log-only")]) {
        let mut cluster = member(protocol);
        copy(&source.join(name).join("data"), &cluster.configs[0].data_dir);
        cluster.up(0);
        assert_contents(&mut cluster, &source.join(name));
    }
    read_backup(&source.join("log-only"));
    read_groups(&source.join("groups"));
}

fn read_backup(sample: &Path) {
    let mut cluster = member("raft");
    let config = &cluster.configs[0];
    verify_snapshot(&sample.join(BACKUP)).expect("it is intact");
    restore_snapshot(&sample.join(BACKUP), &config.data_dir, Founders::One(&config.members[0]), None, None)
        .expect("it is restored");
    cluster.up(0);
    models::verify(&cluster, sample);
}

fn read_groups(sample: &Path) {
    let [first, second] = ["first", "second"].map(|name| {
        let mut cluster = member("raft");
        if name == "second" {
            give_secret(&mut cluster.configs[0]);
        }
        copy(&sample.join(name), &cluster.configs[0].data_dir);
        cluster.up(0);
        cluster
    });
    // Both have new addresses.
    add_group(&first.endpoint(0), &[], &second.endpoint(0));
    assert_eq!(balances(&first.endpoint(0)), [-1, 1]);

    let (cluster, _) = restored("raft", &sample.join(BACKUP));
    assert_eq!(balances(&cluster.endpoint(0)), [-1, 1]);
}

/// Returns a digest of the names and contents of all files.
fn digest(samples: &Path) -> String {
    let mut files = entries(samples, Path::new(""));
    files.retain(|file| samples.join(file).is_file());
    files.sort();
    let mut hash = Sha256::new();
    for file in files {
        hash.update(file.to_str().expect("text"));
        hash.update(Sha256::digest(fs::read(samples.join(file)).expect("a file")));
    }
    hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Replaces the samples of the newest version, and their line in the list of digests.
fn bless(digests: &Path) {
    let is_released = Versions::SUPPORTED.newest <= RELEASED_VERSION;
    assert!(!is_released, "Released samples are never replaced. A new format needs a new cluster version.");
    let samples = stored().join(release());
    if samples.exists() {
        fs::remove_dir_all(&samples).expect("removed");
    }
    write_samples(&samples, PROTOCOLS);

    let listed = fs::read_to_string(digests).expect("a file");
    let prefix = format!("{} ", release());
    let earlier = String::from_iter(listed.split_inclusive('\n').filter(|line| !line.starts_with(&prefix)));
    fs::write(digests, format!("{earlier}{prefix}{}\n", digest(&samples))).expect("written");
}

#[test]
fn the_samples_of_every_release_are_unchanged_and_readable() {
    let fuzzer_seed = stored().with_file_name("etcd").join("synod.snapshot");
    if std::env::var_os("SYNOD_BLESS").is_some() {
        bless(&stored().join("DIGESTS"));
        write_fuzzer_seed(&fuzzer_seed);
    }
    let digests = fs::read_to_string(stored().join("DIGESTS")).expect("a file");
    assert!(
        digests.lines().any(|line| line.split(' ').next() == Some(&release())),
        "Write the samples of the new version: SYNOD_BLESS=1 cargo test --workspace --test e2e the_samples_of"
    );

    for line in digests.lines() {
        let (release, expected) = line.split_once(' ').expect("a release and a digest");
        let samples = stored().join(release);
        assert_eq!(digest(&samples), expected, "The samples of {release} have changed. Restore them.");
        read_samples(&samples, PROTOCOLS);
    }
    let (cluster, _) = restored("raft", &fuzzer_seed);
    assert_eq!(get_surely(&cluster.endpoint(0), "b"), Some("1".into()));
}

#[test]
fn the_backups_of_an_earlier_format_are_converted() {
    let samples = stored().join("3874351b");
    read_backup(&samples.join("log-only"));

    let (cluster, _) = restored("raft", &samples.join("groups").join(BACKUP));
    let endpoint = cluster.endpoint(0);
    assert_eq!(balances(&endpoint), [-1, 1]);
    commit(&endpoint, &transfer());
    assert_eq!(balances(&endpoint), [-2, 2]);
    let put = crate::client::ask(&endpoint, "PUT", "/v1/keyspaces/default/keys/a", &[], r#"{"value":"1"}"#);
    assert_eq!(put.status, 200, "{put:?}");
}

#[test]
fn unknown_contents_are_reported_as_another_version() {
    let mut bytes = fs::read(stored().join("0.1/log-only").join(BACKUP)).expect("a file");
    bytes.truncate(bytes.len() - 32);
    // The byte after the name of a keyspace is its model.
    let name = b"\x05notes\x01";
    let at = bytes.windows(name.len()).position(|part| part == name).expect("it is there");
    bytes[at + name.len() - 1] = 9;
    bytes.extend(Sha256::digest(&bytes));
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, bytes).expect("written");

    let why = verify_snapshot(file.path()).expect_err("the model is unknown").to_string();
    assert!(why.contains("another version") && !why.contains("damaged"), "{why}");
}

#[test]
fn a_new_cluster_reaches_the_newest_version_by_itself() {
    let cluster = Cluster::start(3);
    (0..3).for_each(|member| await_newest_version(&cluster.endpoint(member)));
}

#[test]
fn the_data_of_the_first_release_keeps_its_version_until_the_upgrade_is_finalized() {
    let sample = stored().join("0.1/log-only");
    let mut cluster = member("raft");
    copy(&sample.join("data"), &cluster.configs[0].data_dir);
    cluster.up(0);
    models::verify(&cluster, &sample);
    let endpoint = cluster.endpoint(0);
    assert_eq!(version_of(&endpoint), Some(Versions::FIRST));

    let finalize = || crate::client::ask(&endpoint, "POST", "/v1/upgrade/finalize", &[], "");
    until("the upgrade is finalized", || (finalize().status == 200).then_some(()));
    assert_eq!(version_of(&endpoint), Some(Versions::SUPPORTED.newest));
    assert_contents(&mut cluster, &sample);
}

#[test]
#[ignore = "only keeps the generator working until the next release"]
fn new_samples_can_be_written() {
    let directory = tempfile::tempdir().expect("a directory");
    write_samples(directory.path(), &["raft"]);
    read_samples(directory.path(), &["raft"]);
}
