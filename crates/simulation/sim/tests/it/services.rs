//! The etcd service under random faults: watches, locks, elections, long reads and users.

use crate::effort::{protocol_of, reach, seeds};
use synod_sim::{Script, Span, Swarm};

/// A longer campaign: `SYNOD_SEED=<first> SYNOD_SEEDS=<count> cargo test --workspace --test it services`.
#[test]
fn all_clients_of_the_service_together_keep_their_guarantees() {
    let expected = [
        "watcher read from the history",
        "request denied after a revocation",
        "keys changed during a long read",
        "watch cancelled by a compaction",
        "lock handed over after a lease expired",
    ];
    reach(seeds(2, 24), &expected, |seed| {
        let protocol = protocol_of(seed).to_owned();
        let drawn = synod_sim::swarm(seed, &Swarm { protocol, nodes: 3, until: Span::secs(5), only: None });
        let auto_compaction = Some(Span(3 * drawn.election.0));
        Script { leases: 6, watchers: 2, readers: 2, users: 2, auto_compaction, ..drawn }
    });
}
