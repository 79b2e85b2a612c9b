//! A stand-in for the live cluster.

use super::Served;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use synod_lab::{ActionError, LiveAction, LiveCluster, LiveDescription, LiveNode, LiveVerb};
use tokio::sync::broadcast;

/// A simulated cluster of three processes. The first one is the leader, and a killed process stays down.
pub(crate) struct Puppet {
    events: broadcast::Sender<Arc<str>>,
    pub(crate) done: Mutex<Vec<LiveAction>>,
}

impl Puppet {
    pub(crate) fn say(&self, event: Value) {
        self.events.send(Arc::from(event.to_string())).expect("the laboratory listens");
    }

    fn state(&self, t: u64, node: &str, role: &str, epoch: u64) {
        let state = json!({"up": true, "paused": false, "role": role, "epoch": epoch, "voted": "n1", "leader": "n1",
            "last": 1, "lastEpoch": 1, "durable": 1, "committed": 1, "applied": 1, "deadline": null,
            "deadlineFrom": 0, "log": [[1, 1, "noop"]], "fields": [["part", role]]});
        self.say(json!({"t": t, "k": "state", "n": node, "s": state}));
    }
}

impl LiveCluster for Puppet {
    fn describe(&self) -> LiveDescription {
        let node = |i: u32| LiveNode {
            name: format!("n{i}"),
            pid: Some(4000 + i),
            stopped: false,
            client: format!("127.0.0.1:{}", 2000 + i),
            peer: format!("127.0.0.1:{}", 3000 + i),
            data: "data".into(),
        };
        LiveDescription {
            protocol: "raft".into(),
            nodes: (1..=3).map(node).collect(),
            actions: vec![LiveVerb::Kill, LiveVerb::Stop, LiveVerb::Cont, LiveVerb::Start],
            note: Some("Links can be cut once fault injection is on.".into()),
            t: 2_000_000_000,
        }
    }

    fn subscribe(&self) -> broadcast::Receiver<Arc<str>> {
        self.events.subscribe()
    }

    fn act(&self, action: &LiveAction) -> Result<(), ActionError> {
        self.done.lock().expect("no panic").push(action.clone());
        let node = action.node.clone().unwrap_or_default();
        self.say(json!({"t": 3_000_000_000u64, "k": "process", "n": node, "pid": null, "running": false, "stopped": false}));
        self.state(3_500_000_000, "n2", "leader", 2);
        Ok(())
    }
}

/// Starts a laboratory with a simulated live cluster.
pub(crate) fn with_puppet() -> (Arc<Puppet>, Served) {
    let puppet = Arc::new(Puppet { events: broadcast::channel(64).0, done: Mutex::default() });
    let cluster: Arc<dyn LiveCluster> = puppet.clone();
    let lab = Served::with(move |lab| lab.with_live(cluster));
    while puppet.events.receiver_count() == 0 {
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    for (node, role) in [("n1", "leader"), ("n2", "follower"), ("n3", "follower")] {
        puppet.state(1_000_000_000, node, role, 1);
    }
    (puppet, lab)
}
