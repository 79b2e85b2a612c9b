//! Transactions: atomic operations on one or several participants.

use super::prelude::*;
use super::{orders, sagas};
use crate::member::transactions::{ParticipantQuery, QueryError, registration, service_work};
use crate::member::{self, Notice};
use bytes::Bytes;
use serde_json::Value;
use std::mem;
use std::time::Duration;
use synod_api::participants::Registration;
use synod_api::transactions::{
    self as api, BranchOutcome, KeyLock, Pair, Resolution, ResolveTransaction, ResolvedTransaction, ScanPage,
    TransactionList, TransactionOutcome, TransactionRequest, UnreachableParticipant,
};
use synod_keyspaces::transactions::{
    Abort, Branch, BranchState, BranchStatus, Ended, HeldLock, HostError, Listing, RouteChoice, Transaction,
    TransactionStatus, UnreachableDatabase, Work, ops, takes_keys,
};
use synod_keyspaces::{Limit, Version};
use synod_protocols::NodeId;
use synod_protocols::commit::{Decision, Found, Refusal, TxnId};

/// Default timeout of a transaction.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Warning in the response to a manual resolution.
const WARNING: &str = "if the coordinator decides otherwise, the transaction is no longer atomic, and Synod \
    cannot repair it. It is then listed with the state `damaged`, reported in the leader's log, and counted \
    by the metric synod_heuristic_damage_total. Compare the data of all participants in that case";
/// Warning in the response to the decision `forget`.
const FORGET_WARNING: &str = "the commit is no longer sent to this participant. Make sure that it has the \
    transaction's changes. If it returns with the transaction still prepared, it is told to abort";

const EXAMPLE: &str = r#"{"branches":[{"participant":"bank1","work":[{"add":{"key":"alice","by":-100,"at-least":0}}]},{"participant":"bank2","work":[{"add":{"key":"bob","by":100}}]}],"route":"auto","timeout-ms":5000}"#;
const RESOLVE_EXAMPLE: &str =
    r#"{"participant":"bank1","decision":"abort","i-know-that-this-can-break-atomicity":true}"#;

const ID: Parameter = Parameter::path("id", "Id of the transaction.", "n5.1.7");
const STATE: Parameter = Parameter::query("state", "Lists only open transactions.")
    .format(Format::OneOf(&["open"]))
    .example("open");

routes!(
    /// Run a transaction
    ///
    /// All operations take effect, or none. A transaction on keyspaces of this cluster is one log entry, or
    /// reads a snapshot. Otherwise it uses two-phase commit. It waits for locks until its timeout. An aborted
    /// transaction also returns 200. A commit returns once its participants have acknowledged it, or names
    /// the slow ones after a second. If its `order` exists, the response is that of the first request. With a
    /// `saga`, it also needs the permissions for starting that.
    #[route(
        "POST /v1/transactions",
        Access::Write(Scope::Transactions),
        any_group(has_participants),
        without_space,
        parameters(&[IDEMPOTENCY_KEY, SEQUENCER]),
        example(EXAMPLE),
        example_status(404)
    )]
    fn run(cx: &mut Context<'_, '_>, body: &TransactionRequest) -> Handled<TransactionOutcome> {
        let mut transaction = Transaction {
            branches: body.branches.iter().map(|it| permitted_branch(cx, it)).collect::<Result<_, _>>()?,
            route: match body.route {
                api::RouteChoice::Auto => RouteChoice::Auto,
                api::RouteChoice::OneEntry => RouteChoice::OneEntry,
                api::RouteChoice::TwoPhase => RouteChoice::TwoPhase,
            },
            timeout: body.timeout_ms.map_or(TIMEOUT, Duration::from_millis),
            at: body.at.as_deref().map(version).transpose()?,
            key: orders::key_of(cx, body.order.as_ref(), |_| Ok(false))?,
            former_ids: cx.former_ids()?,
            guard: cx.guard()?,
            client: cx.client().to_string(),
            saga: None,
        };
        transaction.saga = sagas::plan_in_transaction(cx, body, transaction.key.as_ref())?;
        let order = transaction.key.as_ref().filter(|_| transaction.is_order()).map(|key| key.id.clone());
        let stored_order = move |cx: &Context<'_, '_>| {
            order.as_ref().map_or(Ok(None), |id| cx.state().keyspaces().stored_receipt(id))
        };
        if transaction.adds_data(cx.state().registry()) && stored_order(cx)?.is_none() {
            cx.require_space(Growth::Data)?;
            orders::require_room(cx, body.order.as_ref())?;
        }

        body.branches.iter().for_each(|branch| cx.note_history_gap(&branch.participant));
        body.saga.iter().flat_map(|saga| &saga.steps).for_each(|step| cx.note_history_gap(&step.service));
        let is_order = transaction.is_order();
        cx.coordinate(requests::run(transaction)).map(move |cx, response| {
            let ended = response.map_err(|error| match error {
                HostError::Saga(refusal) => sagas::failure(refusal),
                error => orders::failure(error, is_order),
            })?;
            if let Some(abort) = ended.abort.as_ref().filter(|it| it.refusal() == Some(&Refusal::TooMuch)) {
                cx.notify(Notice::Limit { name: Limit::Fixed.name(), message: abort.why.clone() });
            }
            Ok(describe_outcome(ended, stored_order(cx)?.as_ref().and_then(orders::result_of)))
        })
    }

    /// List open transactions and manual resolutions
    ///
    /// Contains the transactions that the leader coordinates, those that are prepared at its keyspaces or at
    /// registered databases, and manual resolutions that the coordinator has contradicted or not confirmed.
    #[route(
        "GET /v1/transactions",
        Access::Read(Scope::Transactions),
        any_group(|_, _| true),
        leader_only,
        linearizable,
        parameters(&[STATE])
    )]
    fn list(cx: &mut Context<'_, '_>) -> Handled<TransactionList> {
        if let Some(other) = cx.query(&STATE).filter(|state| *state != "open") {
            let other: String = other.chars().take(80).collect();
            let why =
                format!("the state {other:?} is invalid: use `open`, or omit it to list all transactions");
            return Err(ApiError::malformed(why).into());
        }
        listing(cx)?.map(|cx, Listing { transactions, unreachable }| {
            let wanted = transactions.into_iter().filter(|it| it.is_open() || cx.query(&STATE).is_none());
            let not_asked = unreachable
                .into_iter()
                .map(|it| UnreachableParticipant { participant: it.name, why: it.why });
            Ok(TransactionList {
                transactions: wanted.map(describe).collect(),
                not_asked: not_asked.collect(),
            })
        })
    }

    /// Show an open transaction or a manual resolution
    #[route(
        "GET /v1/transactions/{id}",
        Access::Read(Scope::Transactions),
        any_group(|_, _| true),
        leader_only,
        linearizable,
        parameters(&[ID]),
        example_status(404)
    )]
    fn show(cx: &mut Context<'_, '_>) -> Handled<api::Transaction> {
        let txn = parse_id(&cx.segment(&ID))?;
        listing(cx)?.map(move |_, Listing { transactions, unreachable }| {
            let found = transactions.into_iter().find(|it| it.txn == txn);
            Ok(describe(found.ok_or_else(|| unknown(txn, &unreachable))?))
        })
    }

    /// Resolve a transaction in doubt manually
    ///
    /// Only for a coordinator that is lost for good. If the coordinator decided otherwise, the transaction is
    /// no longer atomic.
    #[route(
        "POST /v1/transactions/{id}/resolve",
        Access::Admin,
        any_group(|_, _| true),
        without_space,
        parameters(&[ID]),
        example(RESOLVE_EXAMPLE),
        example_status(404)
    )]
    fn resolve(cx: &mut Context<'_, '_>, body: &ResolveTransaction) -> Handled<ResolvedTransaction> {
        let txn = parse_id(&cx.segment(&ID))?;
        if !body.i_know_that_this_can_break_atomicity {
            let why = format!(
                "a manual decision can break atomicity: confirm that you know this, as in {RESOLVE_EXAMPLE}"
            );
            return Err(ApiError::malformed(why).into());
        }

        let ResolveTransaction { participant, decision, .. } = body.clone();
        let (resolution, warning) = match decision {
            Resolution::Commit => (decide(cx, txn, &participant, Decision::Commit)?, WARNING),
            Resolution::Abort => (decide(cx, txn, &participant, Decision::Abort)?, WARNING),
            Resolution::Forget => (forget(cx, txn, &participant)?, FORGET_WARNING),
        };
        let resolved = ResolvedTransaction {
            transaction: txn.to_string(),
            participant,
            decision,
            warning: warning.to_owned(),
        };
        resolution.map(|_, ()| Ok(resolved))
    }
);

/// Lists the transactions of the coordinator, the keyspaces and the databases. The state must be fresh.
pub(super) fn listing(cx: &mut Context<'_, '_>) -> Handled<Listing> {
    let mut listing = cx.coordinate(requests::list_transactions()).map(|_, listing| Ok(listing?))?;
    let mut databases = None;
    Ok(Wait::new(move |cx| {
        let listing = ready!(listing.result(cx))?;
        let databases =
            databases.get_or_insert_with(|| cx.ask_participant(ParticipantQuery::InspectDatabases));
        for (id, state) in mem::take(ready!(databases.result(cx))?) {
            match state {
                Ok(state) => listing.add_database(cx.now, id, state),
                Err(why) => listing.add_unreachable(id, why),
            }
        }
        ready!(cx.without_waiting(|cx| listing.add_contacts(cx.state().keyspaces())));
        Poll::Ready(Ok(listing.finish()))
    }))
}

/// Parses a version.
pub(super) fn version(text: &str) -> Result<Version, ApiError> {
    let invalid =
        |_| bad_request(ErrorCode::At, "`at` is invalid: send the field `version` of an earlier response");
    text.parse().map(Version).map_err(invalid)
}

/// A request without a valid body stays here, to be decoded or refused. Orders and sagas are in the first
/// group.
fn has_participants(cx: &member::Context<'_>, request: &member::http::Request) -> bool {
    let Ok(body) = request.body::<TransactionRequest>() else { return true };
    let is_known = |branch: &api::Branch| cx.state().registry().keyspace(&branch.participant).is_some();
    body.order.is_none() && body.saga.is_none() && body.branches.iter().all(is_known)
}

fn permitted_branch(
    cx: &Context<'_, '_>,
    api::Branch { participant, work }: &api::Branch,
) -> Result<Branch, Halt> {
    let work = parse_work(cx, participant, work)?;
    match &work {
        Work::Keys(ops) if cx.state().registry().keyspace(participant).is_some() => {
            cx.permit_ops(participant, ops)?;
            // A branch without operations takes part too.
            cx.permit_named(Scope::Keyspace, participant)?;
        }
        _ => cx.permit_named(Scope::Participant, participant)?,
    }
    Ok(Branch { participant: participant.clone(), work })
}

/// Parses operations on keys. Other work is validated by its participant.
fn parse_work(cx: &Context<'_, '_>, participant: &str, work: &[Value]) -> Result<Work, ApiError> {
    let registry = cx.state().registry();
    if takes_keys(registry, participant) {
        return Ok(Work::Keys(ops::read(work)?));
    }
    Ok(Work::Opaque(match registration::named(registry, participant).and_then(registration::of) {
        Some(Registration::Http { .. }) => {
            service_work::branch(work, cx.request.traceparent(), millis(cx.wall_time()))
        }
        _ => Bytes::from(Value::from(work).to_string()),
    }))
}

fn decide(cx: &mut Context<'_, '_>, txn: TxnId, participant: &str, decision: Decision) -> Handled<()> {
    let request = requests::resolve(txn, participant.to_owned(), decision);
    let mut resolution = cx.coordinate(request);
    let mut execution = None;
    Ok(Wait::new(move |cx| {
        let Some(external) = ready!(resolution.result(cx))?.clone()? else { return Poll::Ready(Ok(())) };
        begun(&mut execution, || decide_externally(cx, txn, external, decision))?.poll(cx)
    }))
}

fn decide_externally(
    cx: &mut Context<'_, '_>,
    txn: TxnId,
    participant: NodeId,
    decision: Decision,
) -> Handled<()> {
    super::participants::require_active(cx)?;
    let registered = registration::find(cx.state().registry(), participant).and_then(registration::of);
    if !matches!(registered, Some(Registration::Postgres { .. } | Registration::Http { two_phase: true, .. }))
    {
        let why = "this participant is neither a database nor a service with two-phase commit";
        return Err(bad_request(ErrorCode::NotInDoubt, why).into());
    }
    let query = |ticket| ParticipantQuery::Resolve { participant, txn, decision, ticket };
    cx.ask_participant(query).map(|_, result| match result.ok_or(HostError::UnknownOutcome)? {
        Ok(()) => Ok(()),
        Err(QueryError::Invalid(why)) => Err(bad_request(ErrorCode::NotInDoubt, why).into()),
        Err(QueryError::Failed(why)) => Err(bad_request(ErrorCode::CannotTakePart, why).into()),
    })
}

fn forget(cx: &mut Context<'_, '_>, txn: TxnId, participant: &str) -> Handled<()> {
    let warning =
        format!("the commit of {txn} no longer waits for `{participant}`, on an operator's request");
    cx.coordinate(requests::forget(txn, participant.to_owned())).map(|cx, response| {
        response?;
        cx.notify(Notice::Warning(warning));
        Ok(())
    })
}

/// Parses a transaction id.
pub(super) fn parse_id(id: &str) -> Result<TxnId, ApiError> {
    id.parse().map_err(|_| {
        ApiError::malformed(format!(
            "`{}` is not a transaction id: ids look like n5.1.7",
            id.chars().take(80).collect::<String>()
        ))
    })
}

fn unknown(txn: TxnId, unreachable: &[UnreachableDatabase]) -> ApiError {
    let mut why = format!("there is no open transaction {txn}: it has ended, or never existed");
    for UnreachableDatabase { name, why: reason } in unreachable {
        why.push_str(&format!(". It may be in doubt at {name}, which could not be queried: {reason}"));
    }
    ApiError::new(StatusCode::NOT_FOUND, ErrorCode::TransactionUnknown, why)
}

pub(super) fn describe_outcome(ended: Ended, result: Option<Value>) -> TransactionOutcome {
    let decision = in_api(ended.decision());
    let Ended { txn, abort, route, version, answers, results, saga, unacknowledged, .. } = ended;
    TransactionOutcome {
        transaction: txn.to_string(),
        decision,
        route: in_api(route),
        answers: answers
            .into_iter()
            .map(|(name, found)| (name, found.into_iter().map(describe_found).collect()))
            .collect(),
        results: results.into_iter().collect(),
        saga: saga.map(|saga| saga.to_string()),
        version: version.filter(|_| abort.is_none()).map(|version| version.to_string()),
        code: abort.as_ref().map(|abort| in_api(abort.code())),
        retry: abort.as_ref().map(Abort::should_retry),
        why: abort.map(|abort| abort.why),
        unacknowledged,
        result,
    }
}

fn describe_found(found: Found) -> Option<api::Found> {
    match found {
        Found::Missing => None,
        Found::Value { value } => Some(api::Found::Value(value.into())),
        Found::Pairs { pairs, more } => Some(api::Found::Scan(ScanPage {
            more,
            next: pairs.last().filter(|_| more).map(|(last, _)| last.clone()),
            keys: pairs.into_iter().map(|(key, value)| Pair { key, value: value.into() }).collect(),
        })),
    }
}

fn describe(status: TransactionStatus) -> api::Transaction {
    api::Transaction {
        id: status.txn.to_string(),
        state: in_api(status.state),
        role: in_api(status.role),
        damage: status.is_damaged(),
        participants: status.participants,
        waits_for: status.waits_for,
        coordinator_at: status.coordinator_at,
        locks: status
            .locks
            .into_iter()
            .map(|HeldLock { participant, key }| KeyLock { participant, key })
            .collect(),
        age_ms: millis(status.age),
        in_doubt: status.is_in_doubt,
        branches: status.branches.into_iter().map(describe_branch).collect(),
    }
}

fn describe_branch(BranchStatus { participant, state }: BranchStatus) -> api::BranchStatus {
    use api::BranchState::{Damaged, Heuristic, Prepared};
    let branch = |state| api::BranchStatus { participant, state, age_ms: None, here: None, decided: None };
    match state {
        BranchState::Prepared { age } => api::BranchStatus { age_ms: Some(millis(age)), ..branch(Prepared) },
        BranchState::HeuristicDecision { here } => {
            api::BranchStatus { here: Some(in_api(here)), ..branch(Heuristic) }
        }
        BranchState::Damaged { here, decided } => api::BranchStatus {
            here: Some(here.map_or(BranchOutcome::Lost, in_api)),
            decided: Some(in_api(decided)),
            ..branch(Damaged)
        },
    }
}
