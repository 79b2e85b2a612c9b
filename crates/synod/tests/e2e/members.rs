//! Membership changes while clients write. The members are real processes with small log segments, so that
//! logs are truncated and new members need snapshots.

use crate::support::{Etcdctl, TIMEOUT};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};
use synod_launcher::{Process, Signal};

/// Generates a test of each function for every protocol. Add new protocols here.
macro_rules! on_protocols_with_changes {
    ($($test:ident;)*) => {
        $(mod $test {
            #[test]
            fn raft() {
                super::$test("raft");
            }
            #[test]
            #[ignore = "repeats a test on another protocol"]
            fn multi_paxos() {
                super::$test("multi-paxos");
            }
            #[test]
            #[ignore = "repeats a test on another protocol"]
            fn zab() {
                super::$test("zab");
            }
            #[test]
            #[ignore = "repeats a test on another protocol"]
            fn viewstamped() {
                super::$test("viewstamped");
            }
        })*
    };
}

on_protocols_with_changes! {
    a_cluster_grows_from_one_to_five_while_clients_write_and_lets_a_member_go;
    a_dead_member_is_replaced_and_all_are_restarted_one_by_one_while_clients_write;
    etcdctl_changes_the_members_and_moves_the_leader;
}

/// A cluster of processes.
struct Cluster {
    protocol: String,
    folder: PathBuf,
    founders: Vec<String>,
    joined: Vec<String>,
    tokens: BTreeMap<String, String>,
    running: BTreeMap<String, Process>,
    /// Client addresses of all members that were ever started.
    clients: Arc<Mutex<Vec<String>>>,
}

/// Returns two free addresses: for peers and for clients.
fn addresses() -> (String, String) {
    let addresses = synod_server::local_addresses(2).expect("free ports");
    (addresses[0].to_string(), addresses[1].to_string())
}

impl Cluster {
    fn start(protocol: &str, name: &str, founders: u64) -> Cluster {
        let folder = std::env::temp_dir().join(format!("synod-{name}-{protocol}-{}", std::process::id()));
        let mut cluster = Cluster {
            protocol: protocol.to_owned(),
            folder,
            founders: Vec::new(),
            joined: Vec::new(),
            tokens: BTreeMap::new(),
            running: BTreeMap::new(),
            clients: Arc::default(),
        };
        for i in 1..=founders {
            let (peers, clients) = addresses();
            cluster.founders.push(format!("n{i}={peers},{clients}"));
            cluster.clients.lock().expect("no panic").push(clients);
        }
        (1..=founders).for_each(|i| cluster.up(&format!("n{i}")));
        cluster.eventually("a leader", |cluster| cluster.leader());
        cluster
    }

    fn up(&mut self, name: &str) {
        let data = self.folder.join(name);
        std::fs::create_dir_all(&data).expect("a folder");
        let mut command = Command::new(env!("CARGO_BIN_EXE_synod"));
        command.args(["serve", "--segment-size", "64KiB", "--name", name]);
        command.args(["--protocol", &self.protocol]);
        command.arg("--data-dir").arg(data.join("data"));
        for (option, members) in [("--member", &self.founders), ("--join", &self.joined)] {
            for member in members {
                command.args([option, member]);
            }
        }
        if let Some(token) = self.tokens.get(name) {
            command.args(["--token", token]);
        }
        let child = Process::start(&mut command, Some(&self.log(name))).expect("it starts");
        self.running.insert(name.to_owned(), child);
    }

    fn log(&self, name: &str) -> PathBuf {
        self.folder.join(name).join("log.txt")
    }

    fn has_logged(&self, name: &str, text: &str) -> bool {
        std::fs::read_to_string(self.log(name)).unwrap_or_default().contains(text)
    }

    fn signal(&mut self, name: &str, signal: Signal) {
        let mut child = self.running.remove(name).expect("it runs");
        child.signal(signal).expect("it runs");
        child.wait().expect("it ends");
    }

    fn endpoints(&self) -> String {
        self.clients.lock().expect("no panic").join(",")
    }

    /// Runs `synod` against the cluster. Returns its exit code, standard output and standard error.
    fn synod(&self, arguments: &[&str]) -> (i32, String, String) {
        let output = Command::new(env!("CARGO_BIN_EXE_synod"))
            .args(arguments)
            .env("SYNOD_ENDPOINTS", self.endpoints())
            .output()
            .expect("synod runs");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.code().expect("an exit code"), text(&output.stdout), text(&output.stderr))
    }

    fn ok(&self, arguments: &[&str]) -> Value {
        let (code, out, err) = self.synod(arguments);
        assert_eq!(code, 0, "synod {arguments:?}: {out}{err}");
        serde_json::from_str(&out).unwrap_or_default()
    }

    fn status(&self) -> Vec<Value> {
        let (_, out, _) = self.synod(&["status", "--json", "--timeout", "1s"]);
        out.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    fn leader(&self) -> Option<String> {
        let leads = |row: &&Value| row["role"] == "leader";
        self.status().iter().find(leads).and_then(|row| row["name"].as_str()).map(str::to_owned)
    }

    fn members(&self) -> Vec<(String, String)> {
        let printed = self.ok(&["member", "list", "--json"]);
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let members = printed["members"].as_array().expect("a list");
        members.iter().map(|member| (text(&member["name"]), text(&member["role"]))).collect()
    }

    /// Adds a member, starts it, and waits until it votes.
    fn grow(&mut self) -> String {
        let (peers, clients) = addresses();
        let printed = self.ok(&["member", "add", &peers, "--client-address", &clients, "--json"]);
        let name = printed["added"].as_str().expect("a name").to_owned();
        self.joined.push(format!("{name}={peers},{clients}"));
        self.tokens.insert(name.clone(), printed["token"].as_str().expect("a token").to_owned());
        self.up(&name);
        let voter = (name.clone(), "voter".to_owned());
        self.eventually("the new member votes", |cluster| cluster.members().contains(&voter).then_some(()));
        self.clients.lock().expect("no panic").push(clients);
        name
    }

    fn eventually<T>(&self, what: &str, mut probe: impl FnMut(&Cluster) -> Option<T>) -> T {
        let begun = Instant::now();
        loop {
            if let Some(found) = probe(self) {
                return found;
            }
            assert!(begun.elapsed() < TIMEOUT, "waited {TIMEOUT:?} for {what}: {:?}", self.status());
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Returns the number of the first segment in a member's log.
    fn first_segment(&self, name: &str) -> u64 {
        let files = std::fs::read_dir(self.folder.join(name).join("data/log")).expect("a folder").flatten();
        let number = |file: std::fs::DirEntry| {
            file.file_name().to_str().and_then(|name| name.strip_suffix(".log")?.parse().ok())
        };
        files.filter_map(number).min().expect("there are segments")
    }

    /// Checks that every member has every acknowledged write.
    fn check(&self, writer: Writer) {
        let (acknowledged, failed) = writer.stop();
        assert!(acknowledged > 20, "only {acknowledged} writes");
        assert_eq!(failed, 0, "writes failed, of {acknowledged}");
        let endpoints = self.clients.lock().expect("no panic").clone();
        for endpoint in &endpoints {
            self.eventually("everything is everywhere", |cluster| {
                let get = [
                    "get",
                    "--etcd",
                    "--consistency=eventual",
                    "--prefix",
                    "w/",
                    "--json",
                    "--endpoints",
                    endpoint,
                ];
                let (code, out, _) = cluster.synod(&get);
                (code == 0 && out.matches("w/").count() as u64 >= acknowledged).then_some(())
            });
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.running.clear();
        if thread::panicking() {
            let names: Vec<String> = self.founders.iter().chain(&self.joined).cloned().collect();
            for name in names.iter().filter_map(|member| member.split('=').next()) {
                eprintln!(
                    "--- {name} said:\n{}",
                    std::fs::read_to_string(self.log(name)).unwrap_or_default()
                );
            }
        }
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

/// Writes one key after the other until it is stopped.
struct Writer {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    thread: thread::JoinHandle<u64>,
}

impl Writer {
    fn start(cluster: &Cluster) -> Writer {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let asked = Arc::clone(&stop);
        let done = Arc::clone(&acknowledged);
        let clients = Arc::clone(&cluster.clients);
        let value = "v".repeat(6000);
        let thread = thread::spawn(move || {
            let mut failed = 0;
            while !asked.load(Ordering::SeqCst) {
                let key = format!("w/{:05}", done.load(Ordering::SeqCst));
                let endpoints = clients.lock().expect("no panic").join(",");
                let put = Command::new(env!("CARGO_BIN_EXE_synod"))
                    .args(["put", "--etcd", &key, &value, "--json"])
                    .env("SYNOD_ENDPOINTS", endpoints)
                    .output()
                    .expect("synod runs");
                let printed = String::from_utf8_lossy(&put.stderr);
                if put.status.success() {
                    done.fetch_add(1, Ordering::SeqCst);
                } else if !printed.contains("outcome is unknown") {
                    // After an unknown outcome, for example if the member stops, the same write is repeated.
                    eprintln!("a write failed: {printed}");
                    failed += 1;
                }
            }
            failed
        });
        Writer { stop, acknowledged, thread }
    }

    /// Waits until this many more writes are acknowledged.
    fn more(&self, count: u64) {
        let until = self.acknowledged.load(Ordering::SeqCst) + count;
        let begun = Instant::now();
        while self.acknowledged.load(Ordering::SeqCst) < until {
            assert!(begun.elapsed() < TIMEOUT, "nothing is written any more");
            thread::sleep(Duration::from_millis(20));
        }
    }

    fn stop(self) -> (u64, u64) {
        self.stop.store(true, Ordering::SeqCst);
        let failed = self.thread.join().expect("no panic");
        (self.acknowledged.load(Ordering::SeqCst), failed)
    }
}

fn a_cluster_grows_from_one_to_five_while_clients_write_and_lets_a_member_go(protocol: &str) {
    let mut cluster = Cluster::start(protocol, "grow", 1);
    let writer = Writer::start(&cluster);
    // This fills more than three segments, so that the first member truncates its log before another one
    // joins.
    writer.more(60);
    cluster.eventually("the log is cut", |cluster| (cluster.first_segment("n1") > 1).then_some(()));
    for name in ["n2", "n3", "n4", "n5"] {
        assert_eq!(cluster.grow(), name, "numbers are given out in order");
        assert!(cluster.has_logged(name, "fetched the state from"), "{name} needs a snapshot");
        writer.more(5);
    }
    // A leadership transfer to a member that lags behind is refused, and must be repeated.
    cluster.eventually("n3 is told to lead", |cluster| {
        (cluster.synod(&["move-leader", "--to", "n3", "--json"]).0 == 0).then_some(())
    });
    cluster.eventually("n3 leads", |cluster| (cluster.leader()? == "n3").then_some(()));

    cluster.ok(&["member", "remove", "n1", "--json"]);
    let mut first = cluster.running.remove("n1").expect("it runs");
    let begun = Instant::now();
    let ended = loop {
        if let Some(status) = first.try_wait().expect("it can be asked") {
            break status;
        }
        if begun.elapsed() > TIMEOUT {
            panic!("a member that was removed goes on");
        }
        thread::sleep(Duration::from_millis(50));
    };
    assert_eq!(ended.code(), Some(5));
    assert!(cluster.has_logged("n1", "n1 was removed from the cluster"));
    cluster.clients.lock().expect("no panic").remove(0);
    writer.more(5);
    assert_eq!(cluster.members().len(), 4);
    cluster.check(writer);
}

fn a_dead_member_is_replaced_and_all_are_restarted_one_by_one_while_clients_write(protocol: &str) {
    let mut cluster = Cluster::start(protocol, "replace", 3);
    let writer = Writer::start(&cluster);
    writer.more(30);
    cluster.signal("n3", Signal::KILL);
    cluster.eventually("a leader of the others", |cluster| cluster.leader());
    // Invalid changes are refused, and so are those that would leave too few reachable voters.
    for (change, why) in [
        (["member", "remove", "n2"], "too few of the resulting voters"),
        (["member", "remove", "n9"], "member not found"),
        (["member", "promote", "n1"], "n1 already has this voting status"),
        (["move-leader", "--to", "n3"], "cannot be reached"),
    ] {
        // An election makes the outcome unknown, which has the code 3.
        let answer = |cluster: &Cluster| Some(cluster.synod(&change)).filter(|(code, ..)| *code != 3);
        let (code, _, err) = cluster.eventually("an answer", answer);
        assert!(code == 1 && err.contains(why), "{code} {err}");
    }

    assert_eq!(cluster.grow(), "n4");
    cluster.eventually("the removal of n3", |cluster| {
        // The list of members shows a promotion before it is committed.
        let (code, _, err) = cluster.synod(&["member", "remove", "n3", "--json"]);
        assert!(code == 0 || err.contains("in progress"), "{code} {err}");
        (code == 0).then_some(())
    });
    cluster.clients.lock().expect("no panic").remove(2);
    for name in ["n1", "n2", "n4"] {
        // The leader transfers its leadership before it stops, which avoids an election. On a slow disk the
        // transferee may need longer than the transfer's timeout, which is one election timeout.
        cluster.eventually("another leads", |cluster| {
            let leads = cluster.leader()? == name;
            (!leads || cluster.synod(&["move-leader", "--json"]).0 == 0).then_some(())
        });
        cluster.signal(name, Signal::TERM);
        writer.more(5);
        cluster.up(name);
        cluster.eventually("it is back", |cluster| {
            let status = cluster.status();
            let revisions: Vec<_> = status.iter().filter_map(|row| row["revision"].as_i64()).collect();
            let close = revisions.iter().max()? - revisions.iter().min()? < 20;
            (revisions.len() == 3 && close).then_some(())
        });
    }
    assert!(cluster.first_segment("n4") > 1 || cluster.has_logged("n4", "fetched the state from"));
    cluster.check(writer);
}

/// Finds the `synod serve` command in a text, and returns it for a shell.
fn printed_command(text: &str) -> String {
    let command = text.lines().find_map(|line| line.trim().strip_prefix("synod serve "));
    format!(
        "exec '{}' serve {}",
        env!("CARGO_BIN_EXE_synod"),
        command.unwrap_or_else(|| panic!("no command: {text}"))
    )
}

impl Cluster {
    /// Runs a printed command in a shell.
    fn paste(&mut self, name: &str, text: &str) {
        std::fs::write(self.log(name), "").expect("a file");
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(printed_command(text)).current_dir(self.folder.join(name));
        let child = Process::start(&mut shell, Some(&self.log(name))).expect("there is a shell");
        self.running.insert(name.to_owned(), child);
    }
}

#[test]
fn after_a_lost_disk_the_printed_commands_replace_the_member() {
    let mut cluster = Cluster::start("raft", "lost-disk", 3);
    cluster.ok(&["put", "--etcd", "a", "1", "--json"]);
    cluster.signal("n3", Signal::KILL);
    std::fs::remove_dir_all(cluster.folder.join("n3/data")).expect("removed");
    cluster.up("n3");
    let ended = cluster.running.get_mut("n3").expect("it was started").wait().expect("it ends");
    assert_eq!(ended.code(), Some(4));
    assert!(cluster.has_logged("n3", "run `synod member replace n3`"));

    let (code, printed, err) = cluster.synod(&["member", "replace", "n3"]);
    assert_eq!(code, 0, "{err}");
    cluster.paste("n3", &printed);
    let voter = ("n3".to_owned(), "voter".to_owned());
    cluster.eventually("it votes", |cluster| cluster.members().contains(&voter).then_some(()));
    let clients = cluster.clients.lock().expect("no panic")[2].clone();
    cluster.eventually("it has the data", |cluster| {
        let (code, out, _) = cluster.synod(&["get", "--etcd", "a", "--endpoints", &clients]);
        (code == 0 && out.trim() == "1").then_some(())
    });
}

#[test]
fn after_a_lost_majority_the_printed_commands_make_a_new_cluster() {
    let mut cluster = Cluster::start("raft", "lost-majority", 3);
    cluster.ok(&["put", "--etcd", "a", "1", "--json"]);
    let first = cluster.clients.lock().expect("no panic")[0].clone();
    cluster.eventually("n1 has it", |cluster| {
        let (code, out, _) =
            cluster.synod(&["get", "--etcd", "a", "--consistency=eventual", "--endpoints", &first]);
        (code == 0 && out.trim() == "1").then_some(())
    });
    for name in ["n1", "n2", "n3"] {
        cluster.signal(name, Signal::KILL);
    }
    let from = cluster.folder.join("n1/data");
    let to = cluster.folder.join("n1/new");
    let recover = ["recover", from.to_str().expect("text"), "--to", to.to_str().expect("text")];
    let (code, _, err) = cluster.synod(&recover);
    assert!(code == 2 && err.contains("--yes") && !to.exists(), "{code} {err}");
    let (code, _, err) =
        cluster.synod(&[&recover[..], &["--yes", "--bump-revision=1", "--keep-revisions"]].concat());
    assert!(code == 2 && err.contains("--keep-revisions") && !to.exists(), "{code} {err}");
    let confirmed = ["--yes", "--bump-revision", "1000", "--mark-compacted"];
    let (code, printed, err) = cluster.synod(&[&recover[..], &confirmed].concat());
    assert_eq!((code, err.as_str()), (0, ""));
    assert!(printed.contains("are lost for good") && printed.contains("with revision 100"), "{printed}");
    cluster.paste("n1", &printed);
    *cluster.clients.lock().expect("no panic") = vec![first];
    cluster.eventually("n1 goes on alone", |cluster| {
        let (code, out, _) = cluster.synod(&["get", "--etcd", "a"]);
        (code == 0 && out.trim() == "1").then_some(())
    });
    // The other members return with empty disks, as the message recommends.
    cluster.founders.truncate(1);
    std::fs::remove_dir_all(cluster.folder.join("n2/data")).expect("removed");
    assert_eq!(cluster.grow(), "n2");
    assert_eq!(cluster.members().len(), 2);
}

#[test]
fn a_saved_snapshot_becomes_a_new_cluster_that_grows() {
    let mut cluster = Cluster::start("raft", "snapshot", 1);
    cluster.ok(&["put", "--etcd", "a", "1", "--json"]);
    let path = |name: &str| cluster.folder.join(name).display().to_string();
    let file = path("a.snapshot");
    let again = path("b.snapshot");
    let to = path("n1/new");
    let saved = cluster.ok(&["snapshot", "save", &file, "--json"]);
    assert_eq!((&saved["keys"], &saved["protocol"]), (&1.into(), &"raft".into()), "{saved}");
    assert_eq!(cluster.ok(&["snapshot", "status", &file, "--json"]), saved);
    let (code, _, err) = cluster.synod(&["snapshot", "save", &file]);
    assert!(code == 2 && err.contains("exists already"), "{code} {err}");
    let etcdctl = Etcdctl::new(&cluster.endpoints());
    etcdctl.ok(&["snapshot", "save", &again]);
    assert_eq!(cluster.ok(&["snapshot", "status", &again, "--json"])["revision"], saved["revision"]);
    let status = etcdctl.ok(&["snapshot", "status", &file, "--write-out=json"]);
    assert!(status.contains(&format!(r#""revision":{},"#, saved["revision"])), "{status}");
    let (code, _, err) = cluster.synod(&["snapshot", "save", &path("c"), "--endpoints", "127.0.0.1:1"]);
    assert_eq!(code, 3, "{err}");
    assert!(!cluster.folder.join("c.part").exists() && !cluster.folder.join("c").exists());

    cluster.signal("n1", Signal::KILL);
    let member = cluster.founders[0].clone();
    let (code, printed, err) = cluster.synod(&[
        "snapshot",
        "restore",
        &file,
        "--data-dir",
        &to,
        "--member",
        &member,
        "--keep-revisions",
    ]);
    assert_eq!(code, 0, "{err}");
    assert!(printed.contains(&format!("with revision {} ", saved["revision"])), "{printed}");
    cluster.paste("n1", &printed);
    cluster.eventually("n1 has the data", |cluster| {
        let (code, out, _) = cluster.synod(&["get", "--etcd", "a"]);
        (code == 0 && out.trim() == "1").then_some(())
    });
    assert_eq!(cluster.grow(), "n2");
    assert_eq!(cluster.members().len(), 2);
}

#[test]
fn a_snapshot_of_etcd_becomes_a_new_cluster_that_grows() {
    let mut cluster = Cluster::start("raft", "from-etcd", 1);
    cluster.signal("n1", Signal::KILL);
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/../host/server/tests/e2e/etcd/sample.snapshot");
    let to = cluster.folder.join("n1/new").display().to_string();
    let member = cluster.founders[0].clone();
    let restore: [&str; 8] =
        ["snapshot", "restore", "--from-etcd", sample, "--data-dir", &to, "--member", &member];
    let (code, printed, err) = cluster.synod(&[&restore[..], &["--keep-revisions"]].concat());
    assert_eq!(code, 0, "{err}");
    assert!(printed.contains("Imported users (2)") && printed.contains("revision 62"), "{printed}");
    cluster.paste("n1", &printed);
    cluster.eventually("n1 has the data", |cluster| {
        let (code, out, _) = cluster.synod(&["get", "--etcd", "k25"]);
        (code == 0 && out.trim() == "created again").then_some(())
    });
    assert_eq!(cluster.grow(), "n2");
    let other = cluster.folder.join("n1/other").display().to_string();
    let raised = format!("{other}-raised");
    let bump = ["--data-dir", &raised, "--bump-revision", "1000", "--mark-compacted"];
    let (_, printed, err) = cluster.synod(&[&restore[..4], &bump].concat());
    assert!(printed.contains("revision 1062") && err.is_empty(), "{printed} {err}");
    let (code, _, err) = cluster.synod(&["snapshot", "restore", sample, "--data-dir", &other]);
    assert!(code == 1 && err.contains("--from-etcd"), "{code} {err}");
}

fn etcdctl_changes_the_members_and_moves_the_leader(protocol: &str) {
    let mut cluster = Cluster::start(protocol, "etcdctl", 1);
    let etcdctl = Etcdctl::new(&cluster.endpoints());
    let (peers, clients) = addresses();
    let added = etcdctl.ok(&["member", "add", "n2", "--learner", &format!("--peer-urls=http://{peers}")]);
    assert!(added.contains("Member") && added.contains("added to cluster"), "{added}");
    let listed = etcdctl.ok(&["member", "list"]);
    assert!(listed.contains("unstarted") && listed.contains("true"), "{listed}");
    cluster.joined.push(format!("n2={peers},{clients}"));
    cluster.up("n2");
    cluster.eventually("n2 is met", |_| etcdctl.ok(&["member", "list"]).contains("n2").then_some(()));
    let begun = Instant::now();
    while !cluster.members().contains(&("n2".to_owned(), "voter".to_owned())) {
        assert!(begun.elapsed() < TIMEOUT, "n2 is never let vote");
        let _ = cluster.synod(&["member", "promote", "2"]);
    }
    cluster.clients.lock().expect("no panic").push(clients);
    let both = Etcdctl::new(&cluster.endpoints());
    // On a busy machine, a transfer can take longer than its timeout. Then it is repeated.
    cluster.eventually("n2 leads", |cluster| {
        (cluster.leader()? == "n2"
            || both.stdout_of(&["move-leader", "2"]).contains("Leadership transferred"))
        .then_some(())
    });
    cluster.eventually("n2 leads", |cluster| (cluster.leader()? == "n2").then_some(()));
    let updated = both.ok(&["member", "update", "2", &format!("--peer-urls=http://{peers}")]);
    assert!(updated.contains("updated in cluster"), "{updated}");
    let removed = both.ok(&["member", "remove", "1"]);
    assert!(removed.contains("removed from cluster"), "{removed}");
}
