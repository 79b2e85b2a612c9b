//! Interface to a live cluster, and a buffer with its recent events for pages that are opened later.

use super::operations::Operations;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

/// Maximum number of buffered events of the live cluster.
pub const LIVE_EVENTS_MAX: usize = 20_000;

/// Maximum size of the buffered events in bytes.
pub const LIVE_BYTES_MAX: usize = 16 << 20;

/// Maximum number of events that a slow page may fall behind. Beyond it, events are dropped and the page is
/// told.
pub const LIVE_LAG_MAX: usize = 4_096;

/// A running cluster of real processes that the page can observe and inject faults into.
///
/// The demo supervisor implements it. The server calls all methods from its async runtime, so they must not
/// block for long. `act` may start work and report its outcome through the event stream.
pub trait LiveCluster: Send + Sync + 'static {
    /// Returns the current members and the supported actions.
    fn describe(&self) -> LiveDescription;

    /// Subscribes to events from now on, in order of time. Each event is a JSON object of the trace format;
    /// its `t` is in nanoseconds since the cluster started.
    ///
    /// The stream may also have events such as
    /// `{"t":..,"k":"process","n":"n1","pid":4711,"running":true,"stopped":false}`, sent when a process
    /// changes.
    fn subscribe(&self) -> broadcast::Receiver<Arc<str>>;

    /// Executes an action.
    ///
    /// # Errors
    /// Fails if the action names no member, or is impossible in the current state.
    fn act(&self, action: &LiveAction) -> Result<(), ActionError>;

    /// Returns the history of the clients that [`LiveVerb::Ask`] started, in a format that the checker reads.
    /// It may still be growing. Returns `None` if no clients were started.
    fn history(&self) -> Option<LiveHistory> {
        None
    }
}

/// Operation history of a live cluster's clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveHistory {
    /// The history in the checker's format.
    pub text: Vec<u8>,
    /// True if the clients are still running.
    pub growing: bool,
}

/// Current state of a live cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveDescription {
    /// Name of the protocol, such as `raft`.
    pub protocol: String,
    /// Members, in order.
    pub nodes: Vec<LiveNode>,
    /// Supported actions. `Cut`, `Heal` and `FlipBit` need fault injection.
    pub actions: Vec<LiveVerb>,
    /// Optional explanation of why an action is missing, and how to get it.
    pub note: Option<String>,
    /// Time since the cluster started, in nanoseconds.
    pub t: u64,
}

/// A member of a live cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveNode {
    /// Name in the events, such as `n1`.
    pub name: String,
    /// Process id, if it is running.
    pub pid: Option<u32>,
    /// True if the process is paused (SIGSTOP).
    pub stopped: bool,
    /// Client URL, such as `http://127.0.0.1:2379`.
    pub client: String,
    /// Peer address.
    pub peer: String,
    /// Data directory.
    pub data: String,
}

/// An action on a live cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LiveVerb {
    /// Kills the process (SIGKILL).
    Kill,
    /// Pauses the process (SIGSTOP).
    Stop,
    /// Resumes a paused process (SIGCONT).
    Cont,
    /// Restarts the process with its existing data.
    Start,
    /// Cuts the link between two members in both directions.
    Cut,
    /// Restores the link between two members, or all links if none are named.
    Heal,
    /// Flips one bit in a state file. The member reports the damage and its repair as `disk` events.
    FlipBit,
    /// Runs clients that write and read for a while, and records their history. Has no target member.
    Ask,
    /// Starts a second cluster, and registers its keyspace `bank3` as a participant. Has no target member.
    AddBank,
}

/// A failed action. The text is for the user: what was not done, why, and what to do instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActionError(pub String);

impl std::fmt::Display for ActionError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ActionError {}

/// A request to act on a live cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LiveAction {
    /// The action.
    #[serde(rename = "do")]
    pub verb: LiveVerb,
    /// Target member. Optional only for `heal`, `ask` and `add-bank`.
    #[serde(default)]
    pub node: Option<String>,
    /// Other end of the link, for `cut` and `heal`.
    #[serde(default)]
    pub peer: Option<String>,
}

/// Buffers recent events of a live cluster and forwards new ones to all pages.
pub(crate) struct LiveFeed {
    backlog: Mutex<Backlog>,
    operations: Mutex<Operations>,
    onward: broadcast::Sender<Arc<str>>,
}

#[derive(Default)]
struct Backlog {
    events: VecDeque<Arc<str>>,
    bytes: usize,
    /// Last state of each node according to the events that were dropped from `events`.
    states: serde_json::Map<String, Value>,
    cuts: Option<Value>,
    /// Links that are cut now.
    current_cuts: Vec<Value>,
}

impl Backlog {
    fn push(&mut self, event: Arc<str>) {
        if event.contains(r#""cuts":"#)
            && let Ok(fault) = serde_json::from_str::<Value>(&event)
            && let Some(cuts) = fault["cuts"].as_array()
        {
            self.current_cuts.clone_from(cuts);
        }
        self.bytes += event.len();
        self.events.push_back(event);
        while self.events.len() > LIVE_EVENTS_MAX || self.bytes > LIVE_BYTES_MAX {
            let Some(old) = self.events.pop_front() else { break };
            self.bytes -= old.len();
            self.remember(&old);
        }
    }

    fn remember(&mut self, event: &str) {
        let Ok(mut event) = serde_json::from_str::<Value>(event) else { return };
        if event["k"] == "state"
            && let Some(node) = event["n"].as_str()
        {
            self.states.insert(node.to_owned(), event["s"].take());
        } else if event["k"] == "process"
            && let Some(state) = event["n"].as_str().and_then(|node| self.states.get_mut(node))
        {
            // A process that has ended or is paused cannot report its state.
            state["up"] = event["running"].take();
            state["paused"] = event["stopped"].take();
        } else if event["k"] == "fault" && event["cuts"].is_array() {
            self.cuts = Some(event["cuts"].take());
        }
    }
}

impl LiveFeed {
    /// Starts a task that receives the events of `cluster` until the runtime stops.
    pub(crate) fn start(cluster: &Arc<dyn LiveCluster>) -> Arc<LiveFeed> {
        let (onward, _) = broadcast::channel(LIVE_LAG_MAX);
        let feed = Arc::new(LiveFeed { backlog: Mutex::default(), operations: Mutex::default(), onward });
        let mut events = cluster.subscribe();
        let listener = Arc::clone(&feed);
        tokio::spawn(async move {
            loop {
                match events.recv().await {
                    Ok(event) => listener.take(event),
                    Err(RecvError::Lagged(missed)) => {
                        listener.operations().hole("events were dropped because the connection was too slow");
                        listener.take(gap(missed));
                    }
                    Err(RecvError::Closed) => return,
                }
            }
        });
        feed
    }

    /// Operation histories of the cluster's keyspaces.
    pub(crate) fn operations(&self) -> MutexGuard<'_, Operations> {
        self.operations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the links that are cut, as pairs of sender and receiver.
    pub(crate) fn cuts(&self) -> Vec<Value> {
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner).current_cuts.clone()
    }

    fn take(&self, event: Arc<str>) {
        self.operations().take(&event);
        let mut backlog = self.backlog.lock().unwrap_or_else(PoisonError::into_inner);
        backlog.push(Arc::clone(&event));
        // Send while holding the lock, so that a page that joins now gets each event once. An error means
        // that no page is listening.
        let _ = self.onward.send(event);
    }

    /// Returns the buffered events for a new page, and a receiver for the following ones.
    pub(crate) fn join(&self) -> (Vec<Arc<str>>, broadcast::Receiver<Arc<str>>) {
        let backlog = self.backlog.lock().unwrap_or_else(PoisonError::into_inner);
        let keyframe = serde_json::json!({
            "k": "keyframe", "states": backlog.states, "cuts": backlog.cuts,
        });
        let mut messages = Vec::with_capacity(backlog.events.len() + 1);
        messages.push(Arc::from(keyframe.to_string()));
        messages.extend(backlog.events.iter().cloned());
        (messages, self.onward.subscribe())
    }
}

/// Event for a receiver that missed some events.
pub(crate) fn gap(missed: u64) -> Arc<str> {
    Arc::from(format!("{{\"k\":\"gap\",\"missed\":{missed}}}"))
}
