//! Members whose data directory was lost, replaced or damaged: they are refused, and can be replaced.

use crate::client::page;
use crate::common::*;
use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use synod_etcd::proto::etcdserverpb as pb;
use synod_server::{Config, Error, Start, new_token};

on_every_protocol! {
    a_lost_disk_is_refused_and_the_member_is_replaced_at_the_same_address;
    a_returning_member_connects_to_members_added_meanwhile;
    an_older_copy_of_a_directory_is_refused;
    a_cluster_without_majority_is_recovered_from_one_member;
    a_removed_member_cannot_start_with_its_old_directory;
}

/// Copies a directory with everything in it.
pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("readable");
        let target = to.join(entry.file_name());
        match entry.file_type().expect("a type").is_dir() {
            true => copy(&entry.path(), &target),
            false => drop(fs::copy(entry.path(), target).expect("copied")),
        }
    }
}

/// Starts three members, and writes a value that all of them have synced.
fn three(protocol: &str) -> Cluster {
    let cluster = Cluster::of(protocol, 3);
    cluster.leader();
    put_surely(&cluster.endpoint(2), "a", "1");
    cluster
}

/// Starts a member that must be refused, and returns its error.
fn refused(cluster: &mut Cluster, i: usize) -> Error {
    match cluster.try_up(i) {
        Err(error) => error,
        Ok(()) => {
            let server = cluster.servers[i].take().expect("it was started");
            until("it stops", || (!server.is_running()).then_some(()));
            server.wait().expect_err("it must not go on")
        }
    }
}

fn change<Request: prost::Message, Answer: prost::Message + Default>(
    cluster: &Cluster,
    method: &str,
    request: &Request,
) -> Answer {
    let method = format!("/etcdserverpb.Cluster/{method}");
    until(&method, || {
        let answer = call(&cluster.endpoint(0), &method, request, CALL);
        answer.inspect_err(|error| eprintln!("{method}: {error:?}")).ok()
    })
}

fn a_lost_disk_is_refused_and_the_member_is_replaced_at_the_same_address(protocol: &str) {
    let mut cluster = three(protocol);
    cluster.down(2);
    let directory = cluster.configs[2].data_dir.clone();
    fs::remove_dir_all(&directory).expect("removed");
    let message = refused(&mut cluster, 2).to_string();
    assert!(
        message.contains("the cluster already exists") && message.contains("`synod member replace n3`"),
        "{message}"
    );

    assert_eq!(replace(&mut cluster, 2, 3), 4, "ids are never used twice");
    assert_eq!(get_surely(&cluster.endpoint(2), "a"), Some("1".into()));
    // The token was used, and does no harm if it remains in the configuration.
    cluster.down(2);
    cluster.up(2);
    assert_eq!(get_surely(&cluster.endpoint(2), "a"), Some("1".into()));
    cluster.down(2);
    fs::remove_dir_all(&directory).expect("removed");
    let message = refused(&mut cluster, 2).to_string();
    assert!(message.contains("the token is invalid"), "{message}");
}

/// Replaces a member whose data directory is gone, and waits until its successor votes. Returns the new id.
fn replace(cluster: &mut Cluster, i: usize, id: u64) -> u64 {
    let name = cluster.configs[i].name.clone();
    remove_surely(&cluster.endpoint(0), id);
    let (token, digest) = new_token().expect("random numbers");
    let request = pb::MemberAddRequest {
        peer_urls: vec![format!("http://{}", cluster.configs[i].peer_address())],
        name: name.clone(),
        token_digest: digest.to_vec().into(),
        ..Default::default()
    };
    let added: pb::MemberAddResponse = change(cluster, "MemberAdd", &request);
    cluster.configs[i].token = Some(token);
    cluster.up(i);
    // Another member may fail only after this one votes.
    until("it votes", || {
        let list: pb::MemberListResponse = change(cluster, "MemberList", &pb::MemberListRequest::default());
        list.members.iter().any(|member| member.name == name && !member.is_learner).then_some(())
    });
    added.member.expect("it was added").id
}

fn a_returning_member_connects_to_members_added_meanwhile(protocol: &str) {
    let mut cluster = Cluster::of(protocol, 5);
    cluster.leader();
    cluster.down(4);
    // Two members are replaced, and one of the new ones becomes leader.
    for i in [1, 2] {
        cluster.down(i);
        fs::remove_dir_all(&cluster.configs[i].data_dir).expect("removed");
        assert_eq!(replace(&mut cluster, i, i as u64 + 1), i as u64 + 5);
    }
    put_surely(&cluster.endpoint(0), "a", "1");
    let request = pb::MoveLeaderRequest { target_id: 6, pass_on: true };
    until("a new member leads", || {
        let method = "/etcdserverpb.Maintenance/MoveLeader";
        call::<_, pb::MoveLeaderResponse>(&cluster.endpoint(0), method, &request, CALL).ok()
    });
    cluster.up(4);
    assert_eq!(get_surely(&cluster.endpoint(4), "a"), Some("1".into()), "{protocol}");
}

fn an_older_copy_of_a_directory_is_refused(protocol: &str) {
    let mut cluster = three(protocol);
    let directory = cluster.configs[2].data_dir.clone();
    let aside = cluster.directory.path().join("aside");
    cluster.down(2);
    copy(&directory, &aside);
    cluster.up(2);
    put_surely(&cluster.endpoint(2), "a", "2");
    cluster.down(2);
    let newer = cluster.directory.path().join("newer");
    fs::rename(&directory, &newer).expect("moved");
    fs::rename(&aside, &directory).expect("moved");
    let message = refused(&mut cluster, 2);
    assert!(matches!(message, Error::Distrusted { .. }), "{message}");
    assert!(message.to_string().contains("run `synod member replace n3`"), "{message}");
    let message = refused(&mut cluster, 2);
    assert!(matches!(message, Error::Refused { .. }), "{message}");
    fs::remove_dir_all(&directory).expect("removed");
    fs::rename(&newer, &directory).expect("moved");
    cluster.up(2);
    assert_eq!(get_surely(&cluster.endpoint(2), "a"), Some("2".into()));
}

#[test]
fn a_truncated_log_is_refused() {
    let mut cluster = three("raft");
    for i in 0..50 {
        put_surely(&cluster.endpoint(2), &format!("k{i}"), "value");
    }
    cluster.down(2);
    // The state is older than the log, so the directory alone does not reveal the loss.
    let state = cluster.configs[2].data_dir.join("state");
    let aside = cluster.directory.path().join("state");
    copy(&state, &aside);
    cluster.up(2);
    put_surely(&cluster.endpoint(2), "last", "1");
    cluster.down(2);
    // The others store how far this member had synced its log together with their next records.
    put_surely(&cluster.endpoint(0), "next", "1");
    fs::remove_dir_all(&state).expect("removed");
    fs::rename(&aside, &state).expect("moved");
    let segment = cluster.configs[2].data_dir.join("log/00000001.log");
    let mut bytes = fs::read(&segment).expect("the segment");
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("something is written");
    bytes[end - 60..=end].fill(0);
    fs::write(&segment, bytes).expect("written");
    let message = refused(&mut cluster, 2);
    assert!(matches!(message, Error::Distrusted { .. }), "{message}");
    assert!(message.to_string().contains("data was lost"), "{message}");
}

#[test]
fn a_second_process_on_a_copy_is_refused() {
    let mut cluster = three("raft");
    cluster.down(2);
    let twin = cluster.directory.path().join("twin");
    copy(&cluster.configs[2].data_dir, &twin);
    cluster.up(2);
    put_surely(&cluster.endpoint(2), "a", "2");
    let free = || Some("127.0.0.1:0".to_owned());
    let config =
        Config { data_dir: twin, listen_clients: free(), listen_peers: free(), ..cluster.configs[2].clone() };
    cluster.configs.push(config);
    cluster.servers.push(None);
    let message = refused(&mut cluster, 3);
    assert!(message.to_string().contains("by another process, or with another copy"), "{message}");
    assert_eq!(get_surely(&cluster.endpoint(2), "a"), Some("2".into()), "the first one goes on");
}

#[test]
fn a_cluster_is_bootstrapped_only_by_all_of_its_members() {
    let mut cluster = Cluster::stopped(3);
    for config in &mut cluster.configs {
        config.members.iter_mut().for_each(|member| member.name = format!("the {} sea", member.name));
        config.name = format!("the {} sea", config.name);
    }
    cluster.up(0);
    cluster.up(1);
    until("they wait", || {
        cluster.has_logged("waits for all initial members: the n3 sea cannot be reached").then_some(())
    });
    let (code, text) = page(&cluster.endpoint(0), "/readyz").expect("an answer");
    assert!(code == 503 && text.contains("the n3 sea cannot be reached"), "{code} {text}");
    assert_eq!(page(&cluster.endpoint(0), "/livez").map(|(code, _)| code), Some(200));
    cluster.up(2);
    cluster.leader();
    put_surely(&cluster.endpoint(1), "a", "1");

    // Two of three members lose their disks. The third refuses them, whatever the order of starts.
    (0..3).for_each(|i| cluster.down(i));
    for i in [0, 1] {
        fs::remove_dir_all(&cluster.configs[i].data_dir).expect("removed");
        cluster.up(i);
    }
    cluster.up(2);
    for i in [0, 1] {
        let message =
            cluster.servers[i].take().expect("it was started").wait().expect_err("it must not go on");
        assert!(matches!(message, Error::NotAdmitted { .. }), "{message}");
    }
    cluster.down(2);

    // If all directories are empty, only the configuration can tell that this is not a new cluster.
    for i in 0..3 {
        let _ = fs::remove_dir_all(&cluster.configs[i].data_dir);
        cluster.configs[i].start = Start::Existing;
        let message = refused(&mut cluster, i).to_string();
        assert!(message.contains("its disk was lost"), "{message}");
    }
    for i in 0..3 {
        cluster.configs[i].start = Start::New;
        cluster.up(i);
    }
    cluster.leader();
    assert_eq!(get_surely(&cluster.endpoint(0), "a"), None, "it is a new cluster");
}

/// Starts a cluster that n1 has bootstrapped alone, and that n2 has joined. The command line of n1 never
/// changes.
fn grown(change_config: impl Fn(&mut Config)) -> Cluster {
    let mut cluster = Cluster::stopped(2);
    cluster.configs.iter_mut().for_each(change_config);
    cluster.configs[0].members.truncate(1);
    cluster.up(0);
    until("it is ready", || page(&cluster.endpoint(0), "/readyz").filter(|(code, _)| *code == 200));
    let (token, digest) = new_token().expect("random numbers");
    let request = pb::MemberAddRequest {
        peer_urls: vec![format!("http://{}", cluster.configs[1].peer_address())],
        name: "n2".into(),
        token_digest: digest.to_vec().into(),
        ..Default::default()
    };
    let _: pb::MemberAddResponse = change(&cluster, "MemberAdd", &request);
    cluster.configs[1].token = Some(token);
    cluster.up(1);
    put_surely(&cluster.endpoint(1), "a", "1");
    cluster
}

/// Stops both members of a [`grown`] cluster, and starts n1 without its directory. Returns where that is.
fn boot_first_without_volume(cluster: &mut Cluster) -> PathBuf {
    (0..2).for_each(|i| cluster.down(i));
    let volume = cluster.directory.path().join("volume");
    fs::rename(&cluster.configs[0].data_dir, &volume).expect("moved");
    cluster.up(0);
    put_surely(&cluster.endpoint(0), "a", "second");
    volume
}

#[test]
fn a_second_cluster_stops_for_good_when_a_former_peer_calls() {
    let secret = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&secret, "0123456789abcdef".repeat(4)).expect("written");
    for secret in [None, Some(secret.path().to_owned())] {
        let mut cluster = grown(|config| config.peer_secret_file.clone_from(&secret));
        let volume = boot_first_without_volume(&mut cluster);
        cluster.up(1);
        let server = cluster.servers[0].take().expect("it was started");
        until("it stops", || (!server.is_running()).then_some(()));
        let message = server.wait().expect_err("it must not go on").to_string();
        assert!(message.contains("run `synod member replace n1`"), "{message}");

        cluster.down(1);
        assert!(refused(&mut cluster, 0).to_string().contains("DISPUTED"));
        let data = cluster.configs[0].data_dir.clone();
        fs::remove_file(data.join("DISPUTED")).expect("removed");
        cluster.up(0);
        assert_eq!(get_surely(&cluster.endpoint(0), "a"), Some("second".into()));

        cluster.down(0);
        fs::remove_dir_all(&data).and_then(|()| fs::rename(volume, data)).expect("moved");
        (0..2).for_each(|i| cluster.up(i));
        assert_eq!(get_surely(&cluster.endpoint(0), "a"), Some("1".into()));
    }
}

#[test]
fn a_recorded_call_of_a_former_peer_stops_nobody() {
    let mut cluster = grown(|_| ());
    let address = cluster.configs[0].peer_address().to_owned();
    cluster.down(0);
    let listener = TcpListener::bind(&address).expect("the port is free");
    let mut call = vec![0; 1 << 16];
    let bytes = listener.accept().and_then(|(mut peer, _)| peer.read(&mut call)).expect("n2 calls");
    drop(listener);
    cluster.up(0);
    boot_first_without_volume(&mut cluster);

    let mut stranger = TcpStream::connect(&address).expect("it listens");
    let mut refusal = Vec::new();
    stranger.write_all(&call[..bytes]).and_then(|()| stranger.read_to_end(&mut refusal)).expect("closed");
    assert!(String::from_utf8_lossy(&refusal).contains("n2 belongs to the cluster"));
    assert!(!cluster.configs[0].data_dir.join("DISPUTED").exists());
    put_surely(&cluster.endpoint(0), "a", "third");
}

#[test]
fn a_founder_without_its_disk_bootstraps_no_second_cluster() {
    let mut cluster = grown(|_| ());
    cluster.down(0);
    fs::remove_dir_all(&cluster.configs[0].data_dir).expect("removed");
    let message = refused(&mut cluster, 0).to_string();
    assert!(message.contains("expects its member n1 at this address"), "{message}");
    assert!(message.contains("run `synod member replace n1`"), "{message}");
}

fn a_removed_member_cannot_start_with_its_old_directory(protocol: &str) {
    for gone in [0, 2] {
        let mut cluster = three(protocol);
        cluster.down(gone);
        remove_surely(&cluster.endpoint(1), gone as u64 + 1);
        for _ in 0..2 {
            let message = refused(&mut cluster, gone);
            assert!(matches!(message, Error::Removed { .. }), "{protocol}: {message}");
        }
    }
}

#[test]
fn copies_of_a_blank_directory_cannot_found_a_cluster() {
    let mut cluster = Cluster::stopped(3);
    cluster.up(0);
    until("it has a key", || cluster.configs[0].data_dir.join("KEY").exists().then_some(()));
    cluster.down(0);
    for i in [1, 2] {
        copy(&cluster.configs[0].data_dir, &cluster.configs[i].data_dir);
    }
    cluster.up(1);
    cluster.up(2);
    let message = refused(&mut cluster, 0).to_string();
    assert!(message.contains("n1 and n2 use copies of the same data directory"), "{message}");
}

fn a_cluster_without_majority_is_recovered_from_one_member(protocol: &str) {
    let mut cluster = three(protocol);
    (0..3).for_each(|i| cluster.down(i));
    let from = cluster.configs[2].data_dir.clone();
    let to = cluster.directory.path().join("recovered");
    assert!(!synod_server::recover(&from, &to, None, |_| false).expect("it is whole"), "nobody agreed");
    assert!(!to.exists());
    let done = synod_server::recover(&from, &to, None, |remains| {
        assert_eq!((&*remains.cluster, &*remains.member, &*remains.protocol), ("synod", "n3", protocol));
        true
    });
    assert!(done.expect("it is whole"));
    let message =
        synod_server::recover(&from, &to, None, |_| true).expect_err("it is there already").to_string();
    assert!(message.contains("already exists"), "{message}");
    let inside =
        synod_server::recover(&from, &from.join("new"), None, |_| true).expect_err("it would copy itself");
    assert!(inside.to_string().contains("choose a directory outside of it"), "{inside}");
    let again = cluster.directory.path().join("again");
    assert!(synod_server::recover(&to, &again, None, |_| true).expect("it has yet to start"));
    let members = cluster.configs[2].members[2..].to_vec();
    cluster.configs[2] = Config { data_dir: to, members, ..cluster.configs[2].clone() };
    cluster.up(2);
    assert_eq!(get_surely(&cluster.endpoint(2), "a"), Some("1".into()), "{protocol}");
    put_surely(&cluster.endpoint(2), "b", "2");
    cluster.down(2);
    cluster.up(2);
    assert_eq!(get_surely(&cluster.endpoint(2), "b"), Some("2".into()), "{protocol}");
}
