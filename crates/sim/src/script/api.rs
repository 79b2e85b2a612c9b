//! The APIs besides etcd's whose clients a script can run.

use super::parse::SEGMENT_BYTES_MIN;
use super::units::Span;
use super::{Action, Script, Target, Timed};
use crate::Invalid;

/// Minimum size of the entries in a message, in bytes. The clients of these APIs write much. With smaller
/// messages and a slow disk, a correct cluster catches up too late for the check of its progress.
const MESSAGE_BYTES_MIN: u32 = 1_500;

/// An API with simulated clients and checks of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    /// The locks of `synod lock`.
    Locks,
    /// Consul's sessions, locks and blocking queries.
    Consul,
    /// ZooKeeper's client protocol.
    ZooKeeper,
}

impl Api {
    /// All APIs.
    pub const ALL: &[Api] = &[Api::Locks, Api::Consul, Api::ZooKeeper];

    /// Name in scripts and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Api::Locks => "locks",
            Api::Consul => "consul",
            Api::ZooKeeper => "zookeeper",
        }
    }
}

impl std::str::FromStr for Api {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Api, Invalid> {
        Api::ALL.iter().copied().find(|api| api.name() == text).ok_or_else(|| {
            let names: Vec<_> = Api::ALL.iter().map(|api| api.name()).collect();
            Invalid(format!("there is no API `{text}`; use one of {}", names.join(", ")))
        })
    }
}

impl Script {
    /// Replaces the clients of etcd's services by those of `api`, if there is one. The plain clients stay.
    #[must_use]
    pub fn with_api(mut self, api: Option<Api>) -> Script {
        // With these seeds, ZooKeeper's connections outlast a partition. Comparisons need long segments.
        if api == Some(Api::ZooKeeper) && self.seed % 9 == 2 && self.nodes > 2 && self.verify.is_none() {
            self.begin_with_snapshot();
        }
        if api.is_none() {
            return self;
        }
        self.limits.message_bytes = self.limits.message_bytes.max(MESSAGE_BYTES_MIN);
        Script { api, leases: 0, watchers: 0, readers: 0, users: 0, mvcc: 0, ..self }
    }

    /// Isolates a follower until it needs a snapshot, before all other faults. Random faults rarely do that
    /// to a member that keeps its clients.
    fn begin_with_snapshot(&mut self) {
        let [isolated, healed, end] = [5, 14, 17].map(|elections| Span(elections * self.election.0));
        self.actions.iter_mut().for_each(|timed| timed.at.0 += end.0);
        self.actions.push(Timed { at: isolated, action: Action::Isolate(Target::Follower) });
        self.actions.push(Timed { at: healed, action: Action::HealAll });
        Timed::sort(&mut self.actions);
        self.until.0 += end.0;
        self.segment = SEGMENT_BYTES_MIN;
    }
}
