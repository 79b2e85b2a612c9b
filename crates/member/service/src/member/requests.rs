//! All requests to the replica and to the coordinator, each with the type of its reply.

pub(super) use super::tickets::{ToReplica, barrier};

use super::tickets::Selector;
use crate::{Machine, Response, selector};
use bytes::Bytes;
use synod_etcd::{Code, Refusal};
use synod_keyspaces::transactions::groups::LastReport;
use synod_keyspaces::transactions::{self, Ended, PartialListing, SagaRequest, Stats, Transaction};
use synod_keyspaces::{self as keyspaces, Done, Executed, ExternalParticipant, Keyspace, LayoutError};
use synod_protocols::commit::{Decision, TxnId};
use synod_protocols::log::{Index, Member};
use synod_protocols::saga::SagaId;
use synod_protocols::{NodeId, saga};
use synod_replica::Outcome::{self, Applied};
use synod_replica::model::{DataModel, ModelId};
use synod_replica::{Change, LeaseTime, Request};
use synod_zookeeper::service::{ReplicaRequest, Reply};

/// A request to the coordinator or the orchestrator that yields a `T`, unless it fails.
pub(super) struct ToCoordinator<T> {
    pub request: transactions::Request,
    pub selector: Selector<transactions::Response, T>,
}

/// The members after a change.
pub(super) struct Membership {
    /// Id of the added member; 0 if none was added.
    pub added: NodeId,
    pub members: Vec<Member>,
}

/// Returns the time of a lease, or `None` if there is no such lease.
pub(super) fn lease(model: ModelId, lease: i64, renews: bool) -> ToReplica<Option<LeaseTime>> {
    let request = Request::Lease { model, lease, renews };
    ToReplica { request, selector: selector!(Outcome::Lease(time) => time) }
}

/// Returns the members, after a change if there is one.
pub(super) fn members(change: Option<Change>) -> ToReplica<Membership> {
    ToReplica {
        request: change.map_or(Request::Members, Request::Change),
        selector: selector!(Outcome::Changed { added, members } => Membership { added, members }),
    }
}

/// Proposes an entry of the etcd store, which may depend on a sequencer.
pub(super) fn store(entry: Bytes) -> ToReplica<synod_etcd::Outcome> {
    let selector: Selector<_, _> = selector! {
        Applied { response: Response::Store(outcome), .. } => outcome,
        Applied { response: Response::Locks(Err(stale)), .. } => {
            Err(Refusal::new(Code::FailedPrecondition, stale.to_string()))
        }
    };
    propose(entry, selector)
}

pub(super) fn consul(proposal: &synod_consul::Proposal) -> ToReplica<synod_consul::Response> {
    propose(proposal.to_log(), selector!(Applied { response: Response::Consul(result), .. } => result))
}

pub(super) fn locks(
    command: &synod_locks::Command,
) -> ToReplica<<synod_locks::Locks as DataModel>::Response> {
    propose(command.to_log(), selector!(Applied { response: Response::Locks(result), .. } => result))
}

pub(super) fn zookeeper(command: &synod_zookeeper::Command) -> ToReplica<synod_zookeeper::Applied> {
    propose(command.to_log(), selector!(Applied { response: Response::ZooKeeper(applied), .. } => applied))
}

pub(super) fn undo(step: &crate::undo::Step) -> ToReplica<Option<u64>> {
    propose(step.to_log(), selector!(Applied { response: Response::Undo(written), .. } => written))
}

/// Passes on a request of ZooKeeper's service.
pub(super) fn zookeeper_service(request: ReplicaRequest) -> ToReplica<Reply> {
    match request {
        ReplicaRequest::Propose(command) => ToReplica {
            request: Request::UntimedCommand(command),
            selector: selector!(Applied { response: Response::ZooKeeper(it), .. } => Reply::Applied(it)),
        },
        ReplicaRequest::Barrier => {
            ToReplica { request: barrier().request, selector: |_| Some(Reply::Reached) }
        }
        ReplicaRequest::Renew(session) => ToReplica {
            request: lease(synod_zookeeper::Tree::ID, session.0, true).request,
            selector: selector!(Outcome::Lease(time) => Reply::Renewed(time.is_some())),
        },
    }
}

/// Proposes an entry of the coordinator, which may depend on a sequencer.
pub(super) fn transaction_entry(entry: Bytes) -> ToReplica<(Index, keyspaces::Response)> {
    let selector: Selector<_, _> = selector! {
        Applied { index, response: Response::Keyspaces(response) } => (index, response),
        Applied { index, response: Response::Locks(Err(_)) } => {
            (index, keyspaces::Response::Executed(Executed::Fenced))
        }
    };
    propose(entry, selector)
}

/// Proposes any change of the registry.
pub(super) fn registry(command: &keyspaces::Command) -> ToReplica<Result<Done, keyspaces::Refusal>> {
    propose(command.to_log(), registry_change)
}

/// Proposes a command that creates or drops a keyspace.
pub(super) fn keyspace(command: &keyspaces::Command) -> ToReplica<Result<Keyspace, keyspaces::Refusal>> {
    propose(command.to_log(), |outcome| match registry_change(outcome)? {
        Ok(Done::Keyspace(space)) => Some(Ok(space)),
        other => other.err().map(Err),
    })
}

/// Proposes a command that registers or removes an external participant.
pub(super) fn participant(
    command: &keyspaces::Command,
) -> ToReplica<Result<ExternalParticipant, keyspaces::Refusal>> {
    propose(command.to_log(), |outcome| match registry_change(outcome)? {
        Ok(Done::ExternalParticipant(external)) => Some(Ok(external)),
        other => other.err().map(Err),
    })
}

pub(super) fn groups(command: keyspaces::GroupCommand) -> ToReplica<Result<(), LayoutError>> {
    propose(keyspaces::Command::Groups { command }.to_log(), layout_change)
}

pub(super) fn recovery(command: keyspaces::RecoveryCommand) -> ToReplica<Result<(), LayoutError>> {
    propose(keyspaces::Command::Recovery { command }.to_log(), layout_change)
}

pub(super) fn prune_orders(prune: keyspaces::Prune) -> ToReplica<keyspaces::Pruned> {
    propose(
        keyspaces::Command::PruneOrders { prune }.to_log(),
        selector!(Applied { response: Response::Keyspaces(keyspaces::Response::Pruned(it)), .. } => it),
    )
}

pub(super) fn run(transaction: Transaction) -> ToCoordinator<Ended> {
    until_ended(transactions::Request::Run(transaction))
}

pub(super) fn page(transaction: Transaction) -> ToCoordinator<Ended> {
    until_ended(transactions::Request::Page(transaction))
}

pub(super) fn replay(outcome: keyspaces::Outcome) -> ToCoordinator<Ended> {
    until_ended(transactions::Request::Replay(outcome))
}

pub(super) fn settle(order: Bytes) -> ToCoordinator<()> {
    ToCoordinator { request: transactions::Request::Settle(order), selector: |_| Some(()) }
}

pub(super) fn forget(txn: TxnId, participant: String) -> ToCoordinator<()> {
    ToCoordinator { request: transactions::Request::Forget { txn, participant }, selector: |_| Some(()) }
}

/// Returns the external participant that must still execute the decision, if it is for one.
pub(super) fn resolve(txn: TxnId, participant: String, decision: Decision) -> ToCoordinator<Option<NodeId>> {
    ToCoordinator {
        request: transactions::Request::Resolve { txn, participant, decision },
        selector: selector! {
            transactions::Response::Resolved => None,
            transactions::Response::ResolveAtDatabase(id) => Some(id),
        },
    }
}

pub(super) fn list_transactions() -> ToCoordinator<PartialListing> {
    ToCoordinator {
        request: transactions::Request::ListTransactions,
        selector: selector!(transactions::Response::Transactions(listing) => listing),
    }
}

pub(super) fn saga(request: SagaRequest) -> ToCoordinator<Result<SagaId, saga::Refusal>> {
    ToCoordinator {
        request: transactions::Request::Saga(request),
        selector: selector!(transactions::Response::Saga(result) => result),
    }
}

pub(super) fn stats(must_be_complete: bool) -> ToCoordinator<Stats> {
    ToCoordinator {
        request: transactions::Request::Stats { must_be_complete },
        selector: selector!(transactions::Response::Stats(stats) => stats),
    }
}

pub(super) fn reports() -> ToCoordinator<Vec<LastReport>> {
    ToCoordinator {
        request: transactions::Request::Reports,
        selector: selector!(transactions::Response::Reports(reports) => reports),
    }
}

fn propose<T>(entry: Bytes, selector: Selector<Outcome<Machine>, T>) -> ToReplica<T> {
    ToReplica { request: Request::Command(entry), selector }
}

fn registry_change(outcome: Outcome<Machine>) -> Option<Result<Done, keyspaces::Refusal>> {
    match outcome {
        Applied { response: Response::Keyspaces(keyspaces::Response::Registry(result)), .. } => Some(result),
        _ => None,
    }
}

fn layout_change(outcome: Outcome<Machine>) -> Option<Result<(), LayoutError>> {
    match outcome {
        Applied { response: Response::Keyspaces(keyspaces::Response::Groups(result)), .. } => Some(result),
        _ => None,
    }
}

fn until_ended(request: transactions::Request) -> ToCoordinator<Ended> {
    ToCoordinator { request, selector: selector!(transactions::Response::Ended(ended) => ended) }
}
