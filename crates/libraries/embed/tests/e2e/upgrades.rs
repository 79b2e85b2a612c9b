//! Members that run different programs: rolling upgrades, and divergence.

use crate::common::{Cluster, Words, count, execute, say, until, verified};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::time::Duration;
use synod_embed::{Index, Protocol, Replica, RequestError, StateMachine, Version};

/// The next version of [`Words`], with an additional field and an additional command.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Clearable {
    counts: HashMap<String, u64>,
    last: u64,
    #[serde(default)]
    clears: u64,
}

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Clear {
        word: String,
    },
    #[serde(untagged)]
    Say(String),
}

impl StateMachine for Clearable {
    const VERSION: Version = Version(2);

    type Command = Command;
    type Response = (u64, u64);
    type Query = ();
    type Answer = ();

    fn apply(&mut self, index: Index, command: Command) -> (u64, u64) {
        self.last = index.0;
        let count = match command {
            Command::Say(word) => *self.counts.entry(word).and_modify(|count| *count += 1).or_insert(1),
            Command::Clear { word } => {
                self.clears += 1;
                self.counts.remove(&word).unwrap_or(0)
            }
        };
        (count, index.0)
    }

    fn query(&self, (): &()) {}

    fn required_version(command: &Command) -> Version {
        Version(if matches!(command, Command::Clear { .. }) { 2 } else { 1 })
    }
}

fn upgrade(cluster: &mut Cluster, i: usize) -> Replica<Clearable> {
    cluster.down(i);
    Replica::start(cluster.configs[i].clone(), Clearable::default()).expect("it starts")
}

#[test]
fn a_new_command_is_refused_until_the_last_member_is_upgraded() {
    let mut cluster: Cluster = Cluster::with(3, |config| config.compare_interval = Duration::from_secs(1));
    (0..20).for_each(|word| _ = say(&cluster.handle(0), &word.to_string()));
    cluster.truncate_logs(0);
    let clear = Command::Clear { word: "word".into() };
    let mut upgraded = Vec::new();
    for i in 0..2 {
        upgraded.push(upgrade(&mut cluster, i));
        let handle = upgraded[i].handle();
        let (_, index) = execute(&handle, &Command::Say("word".into()));
        until("it is refused", || {
            let error = handle.propose(&clear).wait().expect_err("an old member runs");
            (error == RequestError::UpgradeIncomplete(Version(2))).then_some(())
        });
        if i == 0 {
            verified(&cluster.handle(2), Index(index));
        }
        assert_eq!(count(&cluster.handle(2), "word"), i as u64 + 1);
    }

    upgraded.push(upgrade(&mut cluster, 2));
    let (cleared, index) = execute(&upgraded[0].handle(), &clear);
    assert_eq!(cleared, 2);
    upgraded.iter().for_each(|replica| verified(&replica.handle(), Index(index)));

    drop(upgraded.pop());
    let downgraded = Replica::start(cluster.configs[2].clone(), Words::default()).and_then(Replica::wait);
    assert!(downgraded.is_err_and(|error| error.to_string().contains("version 2")));
}

#[test]
fn an_outvoted_replica_serves_nothing_until_it_is_restarted() {
    let mut cluster = Cluster::start(Protocol::Raft, 3);
    say(&cluster.handle(2), "word");
    cluster.down(2);
    // The log is replayed on another initial state.
    let mut wrong = Words::default();
    wrong.apply(Index(1), "word".into());
    let replica = Replica::start(cluster.configs[2].clone(), wrong).expect("it starts");
    let handle = replica.handle();
    until("it is outvoted", || {
        (handle.read("word".into()).wait() == Err(RequestError::Diverged)).then_some(())
    });

    verified(&handle, handle.applied_index());
    assert_eq!(handle.read_local("word".into()).wait(), Err(RequestError::Diverged));
    assert_eq!(handle.propose(&"word".into()).wait(), Err(RequestError::Diverged));
    assert_eq!(say(&cluster.handle(0), "word"), 2);
    drop(replica);
    cluster.up(2);
    assert_eq!(count(&cluster.handle(2), "word"), 2);
}
