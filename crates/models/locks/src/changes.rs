//! Changes of locks and claims, for the requests that wait for them.

use std::collections::BTreeSet;
use synod_replica::model::locks::Owner;

/// Maximum number of topics that are recorded. Beyond it, everything counts as changed.
const TOPICS_MAX: usize = 4_096;

/// Something that a request can wait for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// The state or the holders of the lock with this name.
    Lock(String),
    /// A claim, which gets its lock or ends.
    Claim(Owner),
}

/// Topics that may have changed. They are not part of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Changes {
    /// At most these.
    Only(BTreeSet<Topic>),
    /// Any topic, because the state was replaced or there were too many.
    Everything,
}

impl Default for Changes {
    fn default() -> Changes {
        Changes::Only(BTreeSet::new())
    }
}

impl Changes {
    pub(crate) fn record(&mut self, topic: Topic) {
        match self {
            Changes::Only(topics) if topics.len() < TOPICS_MAX => {
                topics.insert(topic);
            }
            _ => *self = Changes::Everything,
        }
    }
}
