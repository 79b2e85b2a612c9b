//! `synod group recovery` and `synod group resolve`.

use super::report;
use crate::common::api;
use crate::common::arguments::Cluster;
use crate::common::failure::Done;
use crate::txn;
use clap::Args;
use http::Method;
use synod_api::groups::Span;
use synod_api::recovery::{
    AffectedKey, AffectedTransaction, DecideTransaction, OrphanedTransaction, Recovery, RecoveryReport,
    RecoveryState,
};
use synod_api::transactions::Decision;

/// Options of `synod group resolve`.
#[derive(Args, Debug)]
#[command(group(clap::ArgGroup::new("decision").required(true)))]
pub struct GroupResolve {
    /// Id of the transaction, as in `synod group recovery`
    pub id: String,
    /// Commit it at all participants that are waiting for the outcome
    #[arg(long, group = "decision")]
    pub commit: bool,
    /// Abort it at all participants that are waiting for the outcome
    #[arg(long, group = "decision")]
    pub abort: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn show(cluster: &Cluster) -> Done {
    let recovery: Recovery = api::call(cluster, Method::GET, "/v1/recovery")?;
    let state = match recovery.state {
        RecoveryState::None => {
            "was never recovered. For another group, set --endpoints to one of its members."
        }
        RecoveryState::Reconciling => "serves no clients until it has reconciled with all other groups.",
        RecoveryState::Recovered => "was recovered, and serves again.",
        RecoveryState::Fenced => "was recovered without this member, which is fenced. Stop it for good.",
    };
    let mut lines = vec![format!("Group {} {state}", recovery.group)];
    lines.extend(section("It waits for:", recovery.waits_for.iter().cloned()));
    lines.extend(recovery.report.iter().flat_map(losses));
    lines.extend(section(
        "Unknown outcome, locked until `synod group resolve`. Another system may have committed its part:",
        recovery.orphans.iter().map(orphan),
    ));
    report(cluster, &recovery, &lines.join("\n"))
}

pub fn resolve(GroupResolve { id, commit, abort, yes, cluster }: &GroupResolve) -> Done {
    assert_ne!(commit, abort, "clap requires exactly one");
    let decision = if *commit { Decision::Commit } else { Decision::Abort };
    if !yes {
        eprintln!("Warning: this {decision}s {id} and cannot be undone. Read `synod group recovery` first.");
        txn::confirm(id)?;
    }

    let request = DecideTransaction { transaction: id.clone(), decision };
    let recovery: Recovery = api::send(cluster, Method::POST, "/v1/recovery/decisions", &request)?;
    report(cluster, &recovery, &format!("Resolved transaction {id}: {decision}."))
}

fn losses(report: &RecoveryReport) -> Vec<String> {
    let transactions = |decision, whole| {
        report
            .transactions
            .iter()
            .filter(move |it| it.decision == decision && it.whole == whole)
            .map(transaction)
    };
    let time = crate::snapshot::time(report.intact_until.parse::<u64>().unwrap_or(0) / 1_000);
    let late = format!("Writes after version {} ({time}) may be lost in:", report.intact_until);
    let sections = [
        section(&late, report.ranges.iter().map(span)),
        section(
            "These ranges have moved here since then, so any of their keys may be missing or outdated:",
            report.incomplete_ranges.iter().map(span),
        ),
        section(
            "Committed, but possibly half applied. The listed keys were written:",
            transactions(Some(Decision::Commit), false),
        ),
        section("Committed, and completed after the recovery:", transactions(Some(Decision::Commit), true)),
        section(
            "Unknown outcome, locked until `synod group resolve`. All participants can commit:",
            transactions(None, true),
        ),
        section(
            "Unknown outcome, locked until `synod group resolve`. A commit may be half applied:",
            transactions(None, false),
        ),
    ];
    let others = match report.exhaustive {
        true => "\nNo other transaction between groups is half applied.",
        false => "\nOther transactions on these ranges may be half applied too: see docs/how-to/groups.md.",
    };
    sections.into_iter().flatten().chain([others.to_owned()]).collect()
}

/// Returns a heading with its items, unless there are none.
fn section(heading: &str, items: impl Iterator<Item = String>) -> Option<String> {
    let items: Vec<String> = items.collect();
    (!items.is_empty()).then(|| format!("\n{heading}\n  {}", items.join("\n  ")))
}

fn span(Span { keyspace, start, end }: &Span) -> String {
    match end {
        Some(end) => format!("{keyspace} from {start:?} to before {end:?}"),
        None => format!("{keyspace} from {start:?} on"),
    }
}

fn transaction(affected: &AffectedTransaction) -> String {
    format!("{}  {}", affected.transaction, keys(&affected.keys))
}

fn orphan(orphan: &OrphanedTransaction) -> String {
    let participants = orphan.participants.join(", ");
    format!("{}  prepared at {participants}  {}", orphan.transaction, keys(&orphan.keys))
        .trim_end()
        .to_owned()
}

fn keys(keys: &[AffectedKey]) -> String {
    let shown: Vec<String> = keys.iter().map(|it| format!("{} {:?}", it.keyspace, it.key)).collect();
    shown.join(", ")
}
