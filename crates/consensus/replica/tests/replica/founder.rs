//! Configuration of members, for tests and benchmarks.

use synod_protocols::NodeId;
use synod_protocols::log::{LogLimits, Timing};
use synod_replica::{Bootstrap, ClusterId, ReplicaConfig, ReplicaLimits};

/// Returns the configuration of an initial member, with default limits.
pub(crate) fn founder(id: NodeId, members: &[NodeId]) -> ReplicaConfig {
    ReplicaConfig {
        cluster: ClusterId(1),
        id,
        members: members.to_vec(),
        bootstrap: Bootstrap::Found,
        timing: Timing::default(),
        log: LogLimits::default(),
        priority: 1,
        lease: None,
        limits: ReplicaLimits::default(),
        seed: id.0,
        nonce: id.0,
        salt: id.0,
    }
}
