//! A real file system that becomes full while a member runs.
//!
//! A member with too little free space raises an alarm, and the cluster refuses writes while a majority has
//! one. If the space then runs out nevertheless, the log refuses writes until there is space. If the state
//! has none, the member stops, because it could not truncate the log either. Which of them comes first
//! depends on sizes, so the tests that fill the disk at once accept all of them.
//!
//! The file system is a small `tmpfs`. Mounting it requires root.

use crate::client::page;
use crate::common::*;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb as pb;

/// Size of the file system: enough for a few log segments and the state.
const DISK_BYTES: u64 = 48 << 20;
const VALUE_BYTES: usize = 64 << 10;

/// A mounted file system, unmounted when dropped.
struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a file system at `path`. Returns `None` and prints the reason if that is not possible.
    fn mount(path: &Path) -> Option<SmallDisk> {
        fs::create_dir_all(path).expect("a directory to mount at");
        let size = format!("size={DISK_BYTES}");
        let output =
            Command::new("mount").args(["-t", "tmpfs", "-o", &size, "synod-test"]).arg(path).output();
        let why = match output {
            Ok(output) if output.status.success() => return Some(SmallDisk(path.to_owned())),
            Ok(output) => String::from_utf8_lossy(&output.stderr).lines().take(1).collect(),
            Err(error) => error.to_string(),
        };
        let reason =
            format!("`mount` failed ({why}). Run the tests as a superuser who may mount file systems");
        assert!(!rustix::process::geteuid().is_root(), "{reason}");
        synod_testkit::skip(&reason);
        None
    }

    /// Fills the remaining space.
    fn fill(&self) {
        let mut ballast = File::options().create(true).append(true).open(self.ballast()).expect("a file");
        for size in [1 << 20, 4 << 10, 1] {
            let piece = vec![0xB5; size];
            let error = loop {
                if let Err(error) = ballast.write_all(&piece) {
                    break error;
                }
            };
            assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
        }
    }

    /// Fills the remaining space except for `left` bytes.
    fn fill_except(&self, left: u64) {
        let space = rustix::fs::statvfs(&self.0).expect("it is mounted");
        let bytes = (space.f_bavail * space.f_frsize).saturating_sub(left);
        fs::write(self.ballast(), vec![0xB5; bytes as usize]).expect("there is room");
    }

    /// Frees that space.
    fn free(&self) {
        fs::remove_file(self.ballast()).expect("removed");
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmounts lazily, because a member of a failed test may still use the file system.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// Returns a distinct value for each `i`, always of the same size.
fn value(i: usize) -> String {
    format!("{i:08}").repeat(VALUE_BYTES / 8)
}

#[test]
fn a_member_with_a_full_disk_catches_up_after_space_is_freed() {
    let directory = tempfile::tempdir().expect("a directory");
    let Some(disk) = SmallDisk::mount(&directory.path().join("disk")) else { return };
    let mut cluster = Cluster::stopped(3);
    cluster.configs[0].data_dir = disk.0.join("data");
    (0..3).for_each(|i| cluster.up(i));
    cluster.leader();
    let mut written = 0;
    let mut write = |cluster: &Cluster, through: usize, count: usize| {
        for _ in 0..count {
            put_surely(&cluster.endpoint(through), &format!("k{written:04}"), &value(written));
            written += 1;
        }
        written
    };
    write(&cluster, 0, 40);
    disk.fill();
    // More than the log's preallocated segments can hold.
    let written_while_full = write(&cluster, 1, 80);
    until("the member says that its disk is full, or stops for it", || {
        let stopped = !cluster.servers[0].as_ref().expect("it was started").is_running();
        (stopped || cluster.has_logged("n1: the disk is full, so writes are refused")).then_some(())
    });
    let leader = until("another leads", || leader_name(&cluster.endpoint(1)).filter(|name| name != "n1"));
    assert_ne!(leader, "n1", "who cannot write does not lead");
    let refused = put(&cluster.endpoint(0), "k", "v").expect_err("it cannot take it");
    assert!([8, 14].contains(&refused.code), "full, or not there: {refused:?}");

    disk.free();
    resumed(&mut cluster, |endpoint| put(endpoint, "later", "too"));
    for i in [0, 39, 40, written_while_full - 1] {
        assert_eq!(resumed(&mut cluster, |endpoint| get(endpoint, &format!("k{i:04}"))), Some(value(i)));
    }
}

#[test]
fn a_single_member_with_a_full_disk_keeps_acknowledged_writes() {
    let directory = tempfile::tempdir().expect("a directory");
    let Some(disk) = SmallDisk::mount(&directory.path().join("disk")) else { return };
    let mut cluster = Cluster::stopped(1);
    cluster.configs[0].data_dir = disk.0.join("data");
    cluster.configs[0].request_timeout = Duration::from_secs(2);
    cluster.up(0);
    cluster.leader();
    let mut acknowledged = Vec::from_iter(0..60);
    acknowledged.iter().for_each(|i| put_surely(&cluster.endpoint(0), &format!("k{i:04}"), &value(*i)));
    disk.fill();
    let mut refusals = Vec::new();
    for i in 60..200 {
        match put(&cluster.endpoint(0), &format!("k{i:04}"), &value(i)) {
            Ok(_) => acknowledged.push(i),
            Err(refused) => refusals.push(refused),
        }
        if refusals.len() == 3 {
            break;
        }
    }
    assert_eq!(refusals.len(), 3, "{} were taken: {refusals:?}", acknowledged.len());
    // Its connections can end a moment before it has stopped.
    let stops = refusals.iter().any(|refused| refused.message.starts_with("unreachable"));
    let goes_on = until("it says so, or has stopped for it", || {
        let text = cluster.has_logged("the disk is almost full");
        let stopped = !cluster.servers[0].as_ref().expect("it was started").is_running();
        (text && !stops || stopped).then_some(!stopped)
    });
    if goes_on {
        let full =
            refusals.iter().any(|refused| refused.message == "etcdserver: mvcc: database space exceeded");
        assert!(full, "{refusals:?}");
    }
    // Starting on the full disk does no harm either, whether it succeeds or fails with a reason.
    stop(&mut cluster, 0);
    if let Err(error) = cluster.try_up(0) {
        assert!(!error.to_string().contains('\n') && error.to_string().contains("No space left"), "{error}");
    }
    disk.free();
    for i in acknowledged {
        let key = format!("k{i:04}");
        assert_eq!(resumed(&mut cluster, |endpoint| get(endpoint, &key)), Some(value(i)), "{key}");
    }
    resumed(&mut cluster, |endpoint| put(endpoint, "later", "too"));
}

fn alarms(endpoint: &str) -> Vec<u64> {
    let response: pb::AlarmResponse = until("alarms are listed", || {
        call(endpoint, "/etcdserverpb.Maintenance/Alarm", &pb::AlarmRequest::default(), TIMEOUT).ok()
    });
    response.alarms.iter().map(|alarm| alarm.member_id).collect()
}

fn is_full(refused: &Status) -> bool {
    (refused.code, refused.message.as_str()) == (8, "etcdserver: mvcc: database space exceeded")
}

#[test]
fn members_refuse_writes_before_their_disk_is_full() {
    let directory = tempfile::tempdir().expect("a directory");
    let Some(disk) = SmallDisk::mount(&directory.path().join("disk")) else { return };
    let mut cluster = Cluster::stopped(1);
    cluster.configs[0].data_dir = disk.0.join("data");
    cluster.up(0);
    cluster.leader();
    let endpoint = cluster.endpoint(0);
    let refused = (0..2_000).find_map(|i| put(&endpoint, &format!("k{i:04}"), &value(i)).err());
    let refused = refused.expect("more was accepted than fits on the disk");
    assert!(is_full(&refused), "{refused:?}");
    assert!(cluster.servers[0].as_ref().expect("it was started").is_running());
    assert_eq!(get(&endpoint, "k0000"), Ok(Some(value(0))));
}

#[test]
fn with_an_alarm_reads_deletions_and_compactions_continue_and_writes_resume_by_themselves() {
    let directory = tempfile::tempdir().expect("a directory");
    let Some(disk) = SmallDisk::mount(&directory.path().join("disk")) else { return };
    let mut cluster = Cluster::stopped(1);
    cluster.configs[0].data_dir = disk.0.join("data");
    cluster.up(0);
    cluster.leader();
    let endpoint = cluster.endpoint(0);
    put_surely(&endpoint, "k0000", &value(0));
    let grant = |id| -> Answer<pb::LeaseGrantResponse> {
        call(&endpoint, "/etcdserverpb.Lease/LeaseGrant", &pb::LeaseGrantRequest { id, ttl: 600 }, TIMEOUT)
    };
    grant(7).expect("there is space for a lease");
    // Less than a tenth, which is the reserve of a small disk.
    disk.fill_except(DISK_BYTES / 12);
    until("writes are refused", || put(&endpoint, "k0001", "").err().filter(is_full));
    until("the alarm is listed", || (alarms(&endpoint) == [1]).then_some(()));
    let (code, health) = page(&endpoint, "/health").expect("an answer");
    assert!(code == 503 && health == "{\"health\":\"false\"}", "{health}");
    // Otherwise a load balancer would block the deletions.
    assert_eq!(page(&endpoint, "/readyz").map(|(code, _)| code), Some(200));

    assert_eq!(get(&endpoint, "k0000"), Ok(Some(value(0))));
    let delete = pb::DeleteRangeRequest { key: "k0000".into(), ..Default::default() };
    let deleted: pb::DeleteRangeResponse =
        call(&endpoint, "/etcdserverpb.KV/DeleteRange", &delete, TIMEOUT).expect("deletions continue");
    assert_eq!(deleted.deleted, 1);
    grant(8).expect("a lease may use the reserve");
    let revoke = pb::LeaseRevokeRequest { id: 7 };
    let _: pb::LeaseRevokeResponse =
        call(&endpoint, "/etcdserverpb.Lease/LeaseRevoke", &revoke, TIMEOUT).expect("leases can end");
    let revision = deleted.header.expect("a header").revision;
    let compaction = pb::CompactionRequest { revision, physical: false };
    let _: pb::CompactionResponse =
        call(&endpoint, "/etcdserverpb.KV/Compact", &compaction, TIMEOUT).expect("compactions continue");
    assert!(cluster.servers[0].as_ref().expect("it was started").is_running());

    disk.free();
    put_surely(&endpoint, "later", "accepted again without a restart");
    until("the alarm ends", || alarms(&endpoint).is_empty().then_some(()));
    assert_eq!(page(&endpoint, "/readyz").expect("an answer").0, 200);
}

/// Stops a member. If it has already stopped by itself, checks its reason.
fn stop(cluster: &mut Cluster, i: usize) {
    if let Some(server) = cluster.servers[i].take()
        && let Err(error) = server.stop()
    {
        let text = error.to_string();
        assert!(text.contains("this member stopped") && text.contains("No space left"), "{text}");
    }
}

/// Repeats a request to the first member, whose disk has free space again, until it succeeds.
///
/// Starts the member whenever it has stopped. A write that failed on the full disk may stop it only now.
fn resumed<T>(cluster: &mut Cluster, ask: impl Fn(&str) -> Answer<T>) -> T {
    until("the member answers again", || {
        if !cluster.servers[0].as_ref().is_some_and(|server| server.is_running()) {
            stop(cluster, 0);
            cluster.up(0);
        }
        ask(&cluster.endpoint(0)).ok()
    })
}
