//! The reservation of a saga that begins with a transaction.

use super::*;
use synod_protocols::commit::{CoordinatorRecord, TxnId};
use synod_protocols::saga::{Plan, SagaId};

const SAGA: SagaId = SagaId(7);

/// Returns a state whose coordinator has the incarnation 1, and whose orchestrator has had 2 and has 3.
fn restarted() -> Keyspaces {
    let mut state = empty();
    for (index, process) in
        (1..).zip([ProcessId::Coordinator, ProcessId::Orchestrator, ProcessId::Orchestrator])
    {
        let begin = Entry::Begin { member: NodeId(1), nonce: index };
        state.take_step(Index(index), Step::new(process, begin)).expect("stored");
    }
    state
}

fn in_one_entry(start: SagaStart) -> Command {
    Command::ExecuteWithSaga { branches: Vec::new(), once: Once::Untracked, start }
}

fn in_two_phases(start: SagaStart) -> Command {
    let txn = TxnId { coordinator: NodeId(1 << 40), epoch: 1, number: 1 };
    let label = ((Once::Untracked, Assembly::default()), start).to_bytes();
    let records = vec![CoordinatorRecord::Receipt { txn, label, answers: Vec::new() }.to_bytes()];
    let entry = Entry::Records { incarnation: 1, sequence: 0, replaces: false, records };
    Command::Process { step: Step::new(ProcessId::Coordinator, entry) }
}

#[test]
fn a_commit_counts_only_during_the_incarnation_that_has_reserved_its_saga() {
    for commit in [in_one_entry, in_two_phases] {
        for (incarnation, counts) in [(2, false), (3, true)] {
            let mut state = restarted();
            let plan = Plan { steps: Vec::new(), label: Bytes::new() };
            let start = SagaStart { incarnation: Index(incarnation), saga: SAGA, plan };
            let response = state.execute(Index(4), commit(start)).expect("applied");
            let has_committed = matches!(
                response,
                Response::Executed(Executed::Ended(_)) | Response::Process(Verdict::Accepted)
            );
            assert_eq!((has_committed, state.is_open_saga(SAGA)), (counts, Ok(counts)));
        }
    }
}
