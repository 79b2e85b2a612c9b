//! Starts on a data directory that lacks one file or folder, as after an incomplete copy.

use crate::common::*;
use crate::identity::copy;
use crate::stored::{assert_contents, member, release, stored};
use std::fs;
use std::path::{Path, PathBuf};
use synod_server::Error;

on_every_protocol! {
    a_truncated_segment_is_refused_and_its_entries_can_be_recovered;
    a_recovered_member_without_its_state_is_refused_until_the_state_is_back;
}

/// Returns the files and folders below `folder`, relative to `root`.
pub(crate) fn entries(root: &Path, folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root.join(folder)).expect("a folder") {
        let path = folder.join(entry.expect("readable").file_name());
        if root.join(&path).is_dir() {
            found.extend(entries(root, &path));
        }
        found.push(path);
    }
    found
}

/// True if a file holds pairs, values or frames.
fn holds_data(path: &Path) -> bool {
    path.extension().is_some_and(|kind| kind == "table" || kind == "values")
        || fs::read(path).is_ok_and(|bytes| bytes.starts_with(b"SYNODLOG"))
}

/// A start has one of three results. It has all data. Or it reports damage, and keeps the other files. Or it
/// is refused, and has all data when the file is back.
#[test]
fn a_start_without_any_one_file_deletes_no_data() {
    let source = stored().join(release()).join("raft");
    let original = source.join("data");
    let all = entries(&original, Path::new(""));
    let mut refused = Vec::new();
    for missing in &all {
        eprintln!("without {}", missing.display());
        let mut cluster = member("raft");
        let data = cluster.configs[0].data_dir.clone();
        let aside = cluster.directory.path().join("aside");
        copy(&original, &data);
        fs::rename(data.join(missing), &aside).expect("moved");
        if cluster.try_up(0).is_err() {
            refused.push(missing.to_str().expect("text"));
            if missing == Path::new("state") {
                fs::remove_dir_all(data.join(missing)).expect("the start has created an empty one");
            }
            fs::rename(&aside, data.join(missing)).expect("moved back");
            cluster.up(0);
        } else if until("it serves or reports damage", || is_damaged(&cluster)) {
            cluster.down(0);
            let kept =
                all.iter().filter(|path| !path.starts_with(missing) && holds_data(&original.join(path)));
            kept.for_each(|path| assert!(data.join(path).exists(), "{} is deleted", path.display()));
            continue;
        }
        assert_contents(&mut cluster, &source);
    }
    assert!(refused.contains(&"state"), "{refused:?}");
    for name in ["root-a", "root-b"] {
        assert!(!refused.contains(&format!("state/{name}").as_str()), "{name}: {refused:?}");
    }
}

/// Returns true if the member has reported lost data, false if it serves its weak keyspaces, or else `None`.
fn is_damaged(cluster: &Cluster) -> Option<bool> {
    if cluster.has_logged("This member does not vote") || cluster.has_logged("no longer serves") {
        return Some(true);
    }
    let is_ready = crate::client::page(&cluster.endpoint(0), "/readyz")?.0 == 200;
    let serves = |name| keyspaces::Api::to(&cluster.endpoint(0)).figures(name)["status"] == "member";
    (is_ready && serves("feed") && serves("likes")).then_some(false)
}

#[test]
fn weak_keyspaces_without_an_identity_are_not_taken_for_a_blank_directory() {
    let mut cluster = member("raft");
    let keyspaces = stored().join(release()).join("raft/data/keyspaces");
    copy(&keyspaces, &cluster.configs[0].data_dir.join("keyspaces"));
    let error = cluster.try_up(0).expect_err("it is refused");
    assert!(matches!(&error, Error::Directory { why, .. } if why.contains("no file IDENTITY")), "{error}");
}

fn a_truncated_segment_is_refused_and_its_entries_can_be_recovered(protocol: &str) {
    let mut cluster = member(protocol);
    cluster.up(0);
    put_surely(&cluster.endpoint(0), "kept", "1");
    put_surely(&cluster.endpoint(0), "precious", "2");
    cluster.down(0);
    let data = cluster.configs[0].data_dir.clone();
    // As after a crash, only the log has the writes.
    fs::remove_dir_all(data.join("state")).expect("removed");
    let segment = data.join("log/00000001.log");
    let bytes = fs::read(&segment).expect("a segment");
    let cut = bytes.windows(8).position(|bytes| bytes == b"precious").expect("it is in the log");
    fs::write(&segment, &bytes[..cut]).expect("written");
    let error = cluster.try_up(0).expect_err("it is refused");
    assert!(matches!(&error, Error::Damaged { what, .. } if what.contains("truncated")), "{error}");

    let to = cluster.directory.path().join("recovered");
    let reports_loss = |remains: &synod_server::Remains| remains.losses.concat().contains("truncated");
    assert!(synod_server::recover(&data, &to, None, reports_loss).expect("it is recovered"));
    cluster.configs[0].data_dir = to;
    cluster.up(0);
    assert_eq!(get_surely(&cluster.endpoint(0), "kept"), Some("1".into()), "{protocol}");
}

/// Its log begins in the first segment, but not with the first entry.
fn a_recovered_member_without_its_state_is_refused_until_the_state_is_back(protocol: &str) {
    let mut cluster = member(protocol);
    cluster.up(0);
    put_surely(&cluster.endpoint(0), "old", "1");
    cluster.down(0);
    let to = cluster.directory.path().join("new");
    let aside = cluster.directory.path().join("aside");
    assert!(
        synod_server::recover(&cluster.configs[0].data_dir, &to, None, |_| true).expect("it is recovered")
    );
    let state = to.join("state");
    cluster.configs[0].data_dir = to;
    cluster.up(0);
    put_surely(&cluster.endpoint(0), "new", "2");
    cluster.down(0);
    fs::rename(&state, &aside).expect("moved");
    let error = cluster.try_up(0).expect_err("it is refused").to_string();
    assert!(error.contains("but the log begins"), "{protocol}: {error}");
    fs::remove_dir_all(&state).and_then(|()| fs::rename(&aside, &state)).expect("moved back");
    cluster.up(0);
    assert_eq!(get_surely(&cluster.endpoint(0), "old"), Some("1".into()), "{protocol}");
}

#[test]
fn a_recovery_does_not_take_its_source_for_an_earlier_attempt() {
    let folder = tempfile::tempdir().expect("a directory");
    let from = folder.path().join("n1.unfinished");
    copy(&stored().join(release()).join("raft/data"), &from);
    synod_server::recover(&from, &folder.path().join("n1"), None, |_| true).expect_err("it is refused");
    assert!(from.join("state/root-a").exists());
}

#[test]
fn a_recovery_reports_a_truncated_log_of_a_weak_keyspace() {
    let folder = tempfile::tempdir().expect("a directory");
    let from = folder.path().join("old");
    copy(&stored().join(release()).join("raft/data"), &from);
    let files = entries(&from, Path::new("keyspaces"));
    let segment = files.iter().find(|path| path.ends_with("00000001.log")).expect("a segment");
    let file = fs::File::options().write(true).open(from.join(segment)).expect("it opens");
    file.set_len(200).expect("truncated");
    let reports = |remains: &synod_server::Remains| remains.incomplete.concat().contains("truncated");
    assert!(
        synod_server::recover(&from, &folder.path().join("new"), None, reports).expect("it is recovered")
    );
}
