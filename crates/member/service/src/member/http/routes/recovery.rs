//! The recovery of this member's group.

use super::prelude::*;
use super::transactions::parse_id;
use crate::member::Needs;
use crate::member::standing::{GroupRejection, suspension};
use synod_api::recovery::{self as api, AffectedKey, AffectedTransaction, DecideTransaction, RecoveryState};
use synod_api::transactions::Decision;
use synod_keyspaces::transactions::participant_name;
use synod_keyspaces::{
    Affected, GroupId, Orphan, RecoveryCommand, RecoveryReport, Registry, Span, WrittenKey,
};
use synod_protocols::{NodeId, commit};

routes!(
    /// Show the progress and the possible losses of this group's last recovery
    #[route("GET /v1/recovery", Access::Admin, needs(Needs::Monitoring))]
    fn show(cx: &mut Context<'_, '_>) -> Handled<api::Recovery> {
        if !cx.is_trusted() {
            return Err(synod_replica::ClientError::Damaged.into());
        }
        done(describe(cx))
    }

    /// Decide a transaction whose outcome a recovery has lost
    #[route(
        "POST /v1/recovery/decisions",
        Access::Admin,
        any_group(|_, _| true),
        without_space,
        example(r#"{"transaction":"n5.1.7","decision":"abort"}"#),
        example_status(409)
    )]
    fn decide(cx: &mut Context<'_, '_>, body: &DecideTransaction) -> Handled<api::Recovery> {
        let txn = parse_id(&body.transaction)?;
        let decision = match body.decision {
            Decision::Commit => commit::Decision::Commit,
            Decision::Abort => commit::Decision::Abort,
        };
        cx.ask_replica(requests::recovery(RecoveryCommand::Decide { txn, decision })).map(|cx, result| {
            result.map_err(|why| conflict(ErrorCode::NotInDoubt, why.to_string()))?;
            Ok(describe(cx))
        })
    }
);

fn describe(cx: &Context<'_, '_>) -> api::Recovery {
    let keyspaces = cx.state().keyspaces();
    let report = keyspaces.recovery().report.as_ref();
    let state = match suspension(cx) {
        Some(GroupRejection::Fenced) => RecoveryState::Fenced,
        Some(_) => RecoveryState::Reconciling,
        None if keyspaces.recovery().has_lost_history() => RecoveryState::Recovered,
        None => RecoveryState::None,
    };
    let report = report.filter(|_| state == RecoveryState::Recovered);
    let registry = keyspaces.registry();
    let orphan = |it: &Orphan| api::OrphanedTransaction {
        transaction: it.txn.to_string(),
        participants: it.participants.iter().map(|id| participant_name(registry, *id)).collect(),
        keys: describe_keys(&keyspaces.written_keys(it.txn), registry),
    };
    api::Recovery {
        group: keyspaces.membership().map_or(GroupId::FIRST, |it| it.own).0,
        state,
        waits_for: cx.services.groups.recovery_obstacles.clone(),
        report: report.map(|report| describe_report(report, registry)),
        orphans: keyspaces.recovery().undecided_orphans().map(orphan).collect(),
    }
}

fn describe_report(report: &RecoveryReport, registry: &Registry) -> api::RecoveryReport {
    let span = |span: &Span| synod_api::groups::Span {
        keyspace: participant_name(registry, NodeId(span.space.0)),
        start: span.start.clone(),
        end: span.end.clone(),
    };
    let transaction = |it: &Affected| AffectedTransaction {
        transaction: it.txn.to_string(),
        decision: it.decision.map(in_api),
        whole: it.is_whole,
        keys: describe_keys(&it.keys, registry),
    };
    api::RecoveryReport {
        intact_until: report.intact_until.to_string(),
        resumed_at: report.resumed_at.to_string(),
        ranges: report.ranges.iter().map(span).collect(),
        incomplete_ranges: report.incomplete.iter().map(span).collect(),
        transactions: report.transactions.iter().map(transaction).collect(),
        exhaustive: report.is_exhaustive,
    }
}

fn describe_keys(keys: &[WrittenKey], registry: &Registry) -> Vec<AffectedKey> {
    let key = |WrittenKey { space, key }: &WrittenKey| AffectedKey {
        keyspace: participant_name(registry, NodeId(space.0)),
        key: key.clone(),
    };
    keys.iter().map(key).collect()
}
