//! Backups, restores, and recovery from one survivor.

use crate::common::{Cluster, Words, count, execute, say, until};
use std::fs;
use synod_embed::{Config, Error, Member, Protocol, RequestError, Role, recover, restore};

on_every_protocol! {
    a_survivor_becomes_a_cluster_that_others_can_join;
    a_restored_cluster_has_the_backup_and_repeats_no_index;
}

/// Returns the configuration of the member `i` as a cluster of one, with a new directory.
fn alone(cluster: &Cluster, i: usize, directory: &str) -> Config {
    let mut config = cluster.configs[i].clone();
    config.members.retain(|member| member.name == config.name);
    config.data_dir = cluster.directory.path().join(directory);
    config
}

fn a_survivor_becomes_a_cluster_that_others_can_join(protocol: Protocol) {
    let mut cluster = Cluster::start(protocol, 3);
    let (long, message) = cluster.truncate_logs(2);
    say(&cluster.handle(2), "word");
    let old = cluster.configs[2].data_dir.clone();
    let config = alone(&cluster, 2, "recovered");
    assert!(matches!(recover(&old, &config, Words::default()), Err(Error::Storage(_))), "it still runs");

    (0..3).for_each(|i| cluster.down(i));
    assert_eq!(recover(&old, &config, Words::default()).expect("recovered").losses, [""; 0]);
    cluster.configs[2] = config.clone();
    cluster.up(2);
    // A lost member that comes back must not disturb the new cluster.
    cluster.up(0);
    assert_eq!(say(&cluster.handle(2), "word"), 2);

    let address = cluster.address(3).clone();
    let added = until("it is added", || cluster.handle(2).add_learner(&address, None).wait().ok());
    cluster.configs[3].members = config.members;
    cluster.configs[3].join = vec![Member::new(&added.id.to_string(), address)];
    cluster.up(3);
    assert_eq!(count(&cluster.handle(3), &long), message);
    assert_eq!(say(&cluster.handle(3), "word"), 3);
    assert_eq!(cluster.handle(3).status().role, Role::Learner);
}

fn a_restored_cluster_has_the_backup_and_repeats_no_index(protocol: Protocol) {
    let mut cluster = Cluster::start(protocol, 3);
    let word = "word".to_owned();
    let file = cluster.directory.path().join("backup");
    let id = until("there is an id", || cluster.handle(0).request_id().wait().ok());
    let first = until("it is said", || cluster.handle(0).propose_once(id, &word).wait().ok());
    let covered = until("there is a backup", || cluster.handle(1).backup(&file).wait().ok());
    let (_, mut lost) = execute(&cluster.handle(0), &word);
    (0..3).for_each(|i| cluster.down(i));

    for directory in ["restored", "restored again"] {
        cluster.configs[0] = alone(&cluster, 0, directory);
        assert_eq!(restore(&file, &cluster.configs[0], Words::default()).expect("restored"), covered);
        cluster.up(0);
        assert_eq!(until("it responds", || cluster.handle(0).propose_once(id, &word).wait().ok()), first);
        let (count, index) = execute(&cluster.handle(0), &word);
        assert!(count == 2 && index > lost, "{count} at {index}, after {lost}");
        lost = index;
        cluster.down(0);
    }
    cluster.up(0);
    assert_eq!(count(&cluster.handle(0), "word"), 2);
}

#[test]
fn failed_backups_and_restores_change_nothing() {
    let cluster = Cluster::start(Protocol::Raft, 1);
    let handle = cluster.handle(0);
    say(&handle, "word");
    let file = cluster.directory.path().join("backup");
    assert!(matches!(handle.backup(file.join("missing")).wait(), Err(RequestError::Backup(_))));
    handle.backup(&file).wait().expect("written");
    assert!(matches!(restore(&file, &cluster.configs[0], Words::default()), Err(Error::Directory { .. })));

    let mut bytes = fs::read(&file).expect("read");
    bytes[20] ^= 1;
    fs::write(&file, bytes).expect("written");
    let config = alone(&cluster, 0, "restored");
    assert!(matches!(restore(&file, &config, Words::default()), Err(Error::Snapshot { .. })));
    assert!(!config.data_dir.exists());
    assert_eq!(say(&handle, "word"), 2);
}
