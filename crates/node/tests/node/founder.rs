//! Configuration of members, for tests and benchmarks.

use synod_node::{Bootstrap, ClusterId, NodeConfig, NodeLimits};
use synod_protocols::NodeId;
use synod_protocols::log::{LogLimits, Timing};

/// Returns the configuration of a founding member, with default limits.
pub(crate) fn founder(id: NodeId, members: &[NodeId]) -> NodeConfig {
    NodeConfig {
        cluster: ClusterId(1),
        id,
        members: members.to_vec(),
        bootstrap: Bootstrap::Found,
        timing: Timing::default(),
        log: LogLimits::default(),
        priority: 1,
        lease: None,
        limits: NodeLimits::default(),
        seed: id.0,
        nonce: id.0,
        salt: id.0,
        record: false,
    }
}
