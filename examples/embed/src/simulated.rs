//! The bank under the simulator's faults, on every replicated log.

use crate::bank::{Answer, Bank, Query};
use synod_embed::StateMachine;
use synod_protocols::catalogue::REPLICATED_LOGS;
use synod_protocols::log::ReplicatedLog;
use synod_protocols::with_replicated_log;
use synod_sim::{Replica, Shrunk, Simulation};

const DEPOSIT: u64 = 100;

/// Returns a run in which the replicas differ, or in which money appears or disappears.
fn failing_run<L: ReplicatedLog>() -> Option<Shrunk> {
    Simulation::<Replica<L, Bank>>::replicated(3, Bank::default)
        .proposals(&["deposit-ann-100", "deposit-bob-100", "transfer-ann-bob-30"], |word| {
            word.replace('-', " ").parse().ok()
        })
        .invariant("money", |moment| {
            for (id, replica) in &moment.members {
                let Answer::Total { money, deposits } = replica.machine().query(&Query::Total) else {
                    return Err("the answer is not a total".to_owned());
                };
                if money != deposits * DEPOSIT {
                    return Err(format!("{id} has {money} after {deposits} deposits"));
                }
            }
            Ok(())
        })
        .search(0..50)
}

#[test]
fn replicas_of_the_bank_are_equal_under_faults() {
    for name in REPLICATED_LOGS {
        let found = with_replicated_log!(name, L => failing_run::<L>()).expect("the name is known");
        assert!(found.is_none(), "{name}: {found:?}");
    }
}
