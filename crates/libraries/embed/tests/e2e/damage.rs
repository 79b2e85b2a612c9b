//! Scrubbing and verification of real files.

use crate::common::{Cluster, count, say, until, verified};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use synod_embed::Index;
use synod_runtime::verify_logs;

fn flip(path: &Path) {
    let byte = fs::read(path).expect("read")[30];
    let file = fs::File::options().write(true).open(path).expect("opened");
    file.write_all_at(&[byte ^ 1], 30).expect("written");
}

const DAMAGES: [fn(&Path); 4] = [
    flip,
    |path| fs::remove_file(path).expect("removed"),
    |path| fs::write(path, "").expect("truncated"),
    |path| {
        let copy = path.with_extension("copy");
        fs::copy(path, &copy).expect("copied");
        flip(&copy);
        fs::rename(copy, path).expect("replaced");
    },
];

fn segment(data: &Path, number: usize) -> PathBuf {
    data.join(format!("log/{number:08}.log"))
}

#[test]
fn a_running_replica_replaces_each_damaged_file_from_memory() {
    let mut cluster: Cluster =
        Cluster::with(1, |config| config.scrub_interval = Some(Duration::from_millis(10)));
    let data = cluster.configs[0].data_dir.clone();
    verified(&cluster.handle(0), Index(0));
    for (round, damage) in (1..).zip(DAMAGES) {
        say(&cluster.handle(0), "word");
        damage(&segment(&data, round));
        until("the log is repaired", || {
            (cluster.log().matches("repaired the log").count() == round).then_some(())
        });
        for path in ["IDENTITY", "KEY", "state/snapshot"].map(|name| data.join(name)) {
            let intact = fs::read(&path).expect("read");
            damage(&path);
            until("the file is repaired", || (fs::read(&path).ok()? == intact).then_some(()));
        }
    }
    cluster.down(0);
    assert_eq!(verify_logs(&data).expect("verified").problems, [""; 0]);
    cluster.up(0);
    assert_eq!(count(&cluster.handle(0), "word"), DAMAGES.len() as u64);
}

#[test]
fn verification_names_each_damaged_file_and_leaves_it_unchanged() {
    let mut cluster: Cluster = Cluster::with(1, |_| {});
    say(&cluster.handle(0), "word");
    cluster.down(0);
    let data = &cluster.configs[0].data_dir;
    for (name, path) in
        [("IDENTITY", data.join("IDENTITY")), ("KEY", data.join("KEY")), ("log", segment(data, 1))]
    {
        let intact = fs::read(&path).expect("read");
        for damage in DAMAGES {
            damage(&path);
            let damaged = fs::read(&path).ok();
            let message =
                verify_logs(data).map_or_else(|error| error.to_string(), |found| found.problems.concat());
            assert!(message.contains(name), "{name}: {message}");
            assert!(fs::read(&path).ok() == damaged);
            fs::write(&path, &intact).expect("written");
        }
    }
}
