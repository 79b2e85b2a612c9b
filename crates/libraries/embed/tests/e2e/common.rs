//! A cluster of any state machine, and a state machine that counts words.

use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use synod_embed::{
    Address, Config, Error, Handle, Index, Member, Protocol, Replica, StateMachine, local_addresses,
};

/// Generates a test of each function for every protocol.
macro_rules! on_every_protocol {
    ($($test:ident;)*) => {
        $(mod $test {
            use synod_embed::Protocol;
            #[test]
            fn raft() {
                super::$test(Protocol::Raft);
            }
            #[test]
            #[ignore = "repeats a test on another protocol"]
            fn multi_paxos() {
                super::$test(Protocol::MultiPaxos);
            }
            #[test]
            #[ignore = "repeats a test on another protocol"]
            fn zab() {
                super::$test(Protocol::Zab);
            }
            #[test]
            #[ignore = "repeats a test on another protocol"]
            fn viewstamped() {
                super::$test(Protocol::Viewstamped);
            }
        })*
    };
}

/// Timeout of every step. It is long enough for a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
/// Time that the word "compute" takes: three election timeouts.
const LONG_STEP: Duration = Duration::from_millis(1_200);

/// State machine that counts words. It also stores the log index of the last command.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Words {
    counts: HashMap<String, u64>,
    last: u64,
}

impl StateMachine for Words {
    type Command = String;
    /// The count of the word, and the index of the command.
    type Response = (u64, u64);
    type Query = String;
    type Answer = u64;

    fn apply(&mut self, index: Index, word: String) -> (u64, u64) {
        assert_ne!(word, "panic", "as it was asked to");
        let begun = Instant::now();
        while word == "compute" && begun.elapsed() < LONG_STEP {}
        assert!(index.0 > self.last, "indexes only increase, also across restarts");
        self.last = index.0;
        let count = self.counts.entry(word).or_default();
        *count += 1;
        (*count, index.0)
    }

    fn query(&self, word: &String) -> u64 {
        self.counts.get(word).copied().unwrap_or(0)
    }
}

pub(crate) struct Cluster<M: StateMachine = Words> {
    /// Configurations of the founders, followed by that of a member that may join.
    pub(crate) configs: Vec<Config>,
    pub(crate) replicas: Vec<Option<Replica<M>>>,
    pub(crate) directory: tempfile::TempDir,
}

impl Cluster {
    pub(crate) fn start(protocol: Protocol, founders: usize) -> Cluster {
        Cluster::with(founders, |config| config.protocol = protocol)
    }

    /// Says long words through the replica `i`, until no running replica has the first segment of its log.
    /// Returns the word and its count.
    pub(crate) fn truncate_logs(&self, i: usize) -> (String, u64) {
        let long = "o".repeat(100_000);
        let count = until("the logs are truncated", || {
            let said = say(&self.handle(i), &long);
            self.has_truncated_logs().then_some(said)
        });
        (long, count)
    }
}

impl<M: StateMachine + Default> Cluster<M> {
    /// Starts a cluster after a change to the configuration of each member.
    pub(crate) fn with(founders: usize, change: impl Fn(&mut Config)) -> Cluster<M> {
        let directory = tempfile::tempdir().expect("a directory");
        let addresses = local_addresses(founders + 1).expect("free ports").into_iter().map(Address::from);
        let all: Vec<Member> =
            (1..).zip(addresses).map(|(i, at)| Member::new(&format!("n{i}"), at)).collect();
        let config = |(i, member): (usize, &Member)| {
            let mut config = Config::new("words", &member.name, all[..founders].to_vec());
            config.join.extend((i == founders).then(|| member.clone()));
            config.data_dir = directory.path().join(&member.name);
            config.segment_size = 1 << 20;
            // Short, because many tests wait for elections.
            config.election_timeout = Duration::from_millis(400);
            // On a busy machine the leader may change at any time. Requests wait for the next one.
            config.request_timeout = Duration::from_secs(10);
            change(&mut config);
            config
        };
        let configs = all.iter().enumerate().map(config).collect();
        let mut cluster = Cluster { configs, replicas: all.iter().map(|_| None).collect(), directory };
        (0..founders).for_each(|i| cluster.up(i));
        cluster
    }

    pub(crate) fn up(&mut self, i: usize) {
        self.try_up(i).expect("the replica starts");
    }

    pub(crate) fn try_up(&mut self, i: usize) -> Result<(), Error> {
        let log = File::options().create(true).append(true).open(self.log_file()).expect("a file");
        let subscriber = tracing_subscriber::fmt().with_writer(log).finish();
        let start = || Replica::start(self.configs[i].clone(), M::default());
        self.replicas[i] = Some(tracing::subscriber::with_default(subscriber, start)?);
        Ok(())
    }

    pub(crate) fn down(&mut self, i: usize) {
        self.replicas[i].take().expect("it runs").stop().expect("it stops in order");
    }

    pub(crate) fn handle(&self, i: usize) -> Handle<M> {
        self.replicas[i].as_ref().expect("it runs").handle()
    }

    /// Returns the address of a member for peers.
    pub(crate) fn address(&self, i: usize) -> &Address {
        &self.configs[i].members.iter().chain(&self.configs[i].join).nth(i).expect("it is listed").peers
    }

    /// Returns the messages of all replicas.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.log_file()).expect("readable")
    }

    /// True if no running replica has the first segment of its log.
    pub(crate) fn has_truncated_logs(&self) -> bool {
        self.running().iter().all(|i| !self.configs[*i].data_dir.join("log/00000001.log").exists())
    }

    /// Waits until the running replicas agree on a leader that is one of them. Returns its index.
    pub(crate) fn leader(&self) -> usize {
        let running = self.running();
        until("the replicas agree on a leader", || {
            let known: Vec<_> = running.iter().map(|i| self.handle(*i).status().leader).collect();
            let leader = usize::try_from(known.first()?.as_ref()?.0).ok()? - 1;
            (known.iter().all(|one| *one == known[0]) && running.contains(&leader)).then_some(leader)
        })
    }

    fn running(&self) -> Vec<usize> {
        (0..self.replicas.len()).filter(|i| self.replicas[*i].is_some()).collect()
    }

    fn log_file(&self) -> PathBuf {
        self.directory.path().join("messages")
    }
}

/// Proposes a command until it is applied, exactly once, and returns its response.
pub(crate) fn execute<M: StateMachine>(handle: &Handle<M>, command: &M::Command) -> M::Response {
    let id = until("there is a request id", || handle.request_id().wait().ok());
    until("a command is applied", || handle.propose_once(id, command).wait().ok())
}

/// Says a word once, and returns its count.
pub(crate) fn say(handle: &Handle<Words>, word: &str) -> u64 {
    execute(handle, &word.to_owned()).0
}

pub(crate) fn count(handle: &Handle<Words>, word: &str) -> u64 {
    until("a word is counted", || handle.read(word.to_owned()).wait().ok())
}

pub(crate) fn until<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(begun.elapsed() < TIMEOUT, "waited {TIMEOUT:?}, but not so: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Waits until a comparison has confirmed the replica's state, at `index` or later. Unless members restart,
/// the log then has no further entries of its own.
pub(crate) fn verified<M: StateMachine>(handle: &Handle<M>, index: Index) {
    until("the state is verified", || handle.metrics().wait().ok()?.verified_index.filter(|at| *at >= index));
}
