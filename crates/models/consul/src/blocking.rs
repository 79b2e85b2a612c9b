//! Blocking queries: the index of a result, and the queries that a change wakes.
//!
//! # No change is missed
//!
//! Each query depends on one *topic*, such as a key or the health of a service, or on a prefix of topics. A
//! command records the topics that it changes, and leaves its index for each: in the entry of an existing
//! key, and otherwise in a *mark*. The mark of a deleted key is its tombstone. The index of a result is the
//! highest that its topics have, so every change raises it.
//!
//! Marks are kept for the current and the previous *period*. A period ends after [`Limits::marks_max`] marks.
//! Results that depend on marks have at least the highest forgotten index. So an index never decreases, and
//! forgetting causes at most one needless response in each period.
//!
//! # Duties of a member
//!
//! 1. It reads. If the result [is news](crate::Consul::is_news), it responds.
//! 2. Otherwise it calls [`Waiters::insert`], before any other command is applied.
//! 3. After each turn, it passes the [changes](crate::Consul::take_changes) to [`Waiters::wake`]. The woken
//!    queries continue with step 1.
//!
//! [`Limits::marks_max`]: crate::Limits::marks_max

use crate::command::Query;
use crate::layout::{keyed, leased, named};
use crate::records::SessionId;
use std::collections::BTreeMap;
use std::mem;

/// Maximum number of recorded topics. With more, all queries are woken.
const CHANGES_MAX: usize = 16_384;

/// Subject of changes and queries.
#[derive(Clone, Copy)]
pub(crate) enum Topic<'a> {
    Key(&'a [u8]),
    Session(SessionId),
    Sessions,
    NodeSessions(&'a str),
    Nodes,
    /// A node with its services.
    Node(&'a str),
    NodeChecks(&'a str),
    Services,
    Service(&'a str),
    Health(&'a str),
    Checks,
}

impl Topic<'_> {
    /// Returns the encoded topic of a query, and true if it is a prefix.
    pub(crate) fn of(query: &Query) -> (Vec<u8>, bool) {
        let topic = match query {
            Query::Tree(prefix) | Query::Keys { prefix, .. } => return (Topic::Key(prefix).encode(), true),
            Query::Locks | Query::Txn(_) => return (Vec::new(), true),
            Query::Key(key) => Topic::Key(key),
            Query::Session(id) => Topic::Session(*id),
            Query::Sessions => Topic::Sessions,
            Query::NodeSessions(node) => Topic::NodeSessions(node),
            Query::Nodes => Topic::Nodes,
            Query::Node(node) | Query::NodeServices(node) => Topic::Node(node),
            Query::NodeChecks(node) => Topic::NodeChecks(node),
            Query::Services => Topic::Services,
            Query::Service(name) => Topic::Service(name),
            Query::Health(name) => Topic::Health(name),
            Query::Checks | Query::Agents => Topic::Checks,
        };
        (topic.encode(), false)
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        match self {
            Topic::Key(key) => keyed(b'k', key),
            Topic::Session(id) => leased(b's', id.lease()),
            Topic::Sessions => vec![b'S'],
            Topic::NodeSessions(node) => named(b'd', node, &[]),
            Topic::Nodes => vec![b'N'],
            Topic::Node(node) => named(b'n', node, &[]),
            Topic::NodeChecks(node) => named(b'c', node, &[]),
            Topic::Services => vec![b'I'],
            Topic::Service(name) => named(b'i', name, &[]),
            Topic::Health(name) => named(b'h', name, &[]),
            Topic::Checks => vec![b'C'],
        }
    }
}

/// The topics that have changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    topics: Vec<Vec<u8>>,
    is_everything: bool,
}

impl Changes {
    /// Returns changes that wake all queries.
    pub fn everything() -> Changes {
        Changes { topics: Vec::new(), is_everything: true }
    }

    pub(crate) fn record(&mut self, topic: Vec<u8>) {
        if self.is_everything || self.topics.len() == CHANGES_MAX {
            *self = Changes::everything();
        } else {
            self.topics.push(topic);
        }
    }
}

/// Id of a waiting query.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaiterId {
    is_prefix: bool,
    topic: Vec<u8>,
    number: u64,
}

/// The waiting queries of a member. `T` is the host's handle of one. The host limits their number.
#[derive(Clone, Debug)]
pub struct Waiters<T> {
    waiting: BTreeMap<WaiterId, T>,
    /// Number of waiting prefixes of each length. A change costs one search for each length.
    lengths: BTreeMap<usize, usize>,
    last: u64,
}

impl<T> Default for Waiters<T> {
    fn default() -> Self {
        Waiters { waiting: BTreeMap::new(), lengths: BTreeMap::new(), last: 0 }
    }
}

impl<T> Waiters<T> {
    /// Lets a query wait.
    pub fn insert(&mut self, query: &Query, handle: T) -> WaiterId {
        let (topic, is_prefix) = Topic::of(query);
        if is_prefix {
            *self.lengths.entry(topic.len()).or_default() += 1;
        }
        self.last += 1;
        let id = WaiterId { is_prefix, topic, number: self.last };
        self.waiting.insert(id.clone(), handle);
        id
    }

    /// True until a query is woken or removed.
    pub fn contains(&self, id: &WaiterId) -> bool {
        self.waiting.contains_key(id)
    }

    /// Removes a query, if it still waits.
    pub fn remove(&mut self, id: &WaiterId) -> Option<T> {
        let handle = self.waiting.remove(id)?;
        if id.is_prefix
            && let Some(count @ 2..) = self.lengths.remove(&id.topic.len())
        {
            self.lengths.insert(id.topic.len(), count - 1);
        }
        Some(handle)
    }

    /// Removes and returns the queries whose result may have changed.
    pub fn wake(&mut self, changes: &Changes) -> Vec<T> {
        if changes.is_everything || self.is_empty() {
            self.lengths.clear();
            return mem::take(&mut self.waiting).into_values().collect();
        }
        let mut woken = Vec::new();
        for topic in &changes.topics {
            let prefixes = self.lengths.range(..=topic.len()).map(|(length, _)| (true, *length));
            let mut ids = Vec::new();
            for (is_prefix, length) in prefixes.chain([(false, topic.len())]) {
                let id = |number| WaiterId { is_prefix, topic: topic[..length].to_vec(), number };
                ids.extend(self.waiting.range(id(0)..id(u64::MAX)).map(|(id, _)| id.clone()));
            }
            woken.extend(ids.iter().filter_map(|id| self.remove(id)));
        }
        woken
    }

    /// Returns the number of waiting queries.
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// True if no query waits.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}
