//! `synod group recovery` and `synod group decide`.

use super::report;
use clap::Args;
use http::Method;
use synod_api::groups::Span;
use synod_api::recovery::{
    AffectedKey, AffectedTransaction, DecideTransaction, OrphanedTransaction, Recovery, RecoveryReport,
    RecoveryState,
};
use synod_api::transactions::Decision;
use synod_cli::api;
use synod_cli::arguments::Cluster;
use synod_cli::failure::Done;

/// Options of `synod group decide`.
#[derive(Args, Debug)]
pub struct GroupDecide {
    /// Id of the transaction, as in `synod group recovery`
    pub id: String,
    /// Final outcome for all participants that wait for it
    #[arg(value_name = "commit|abort")]
    pub decision: Decision,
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
        "Unknown outcome, locked until `synod group decide`. Another system may have committed its part:",
        recovery.orphans.iter().map(orphan),
    ));
    report(cluster, &recovery, &lines.join("\n"))
}

pub fn decide(GroupDecide { id, decision, cluster }: &GroupDecide) -> Done {
    let request = DecideTransaction { transaction: id.clone(), decision: *decision };
    let recovery: Recovery = api::send(cluster, Method::POST, "/v1/recovery/decisions", &request)?;
    report(cluster, &recovery, &format!("{id}: {decision}. Its participants learn that within seconds"))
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
            "Unknown outcome, locked until `synod group decide`. All participants can commit:",
            transactions(None, true),
        ),
        section(
            "Unknown outcome, locked until `synod group decide`. A commit may be half applied:",
            transactions(None, false),
        ),
    ];
    let others = match report.exhaustive {
        true => "\nNo other transaction between groups is half applied.",
        false => {
            "\nOther transactions on these ranges may be half applied too: see docs/how-to/group-recovery.md."
        }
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
