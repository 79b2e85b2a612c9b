//! `synod undo`: brings back keys or nodes from a backup or from the history, into the running cluster.
//!
//! The first pass compares the source with the cluster, and writes the differences into a [`Plan`]. After the
//! operator has confirmed that, the second pass executes its steps. [`synod_server::undo`] explains why they
//! never replace a later write, even if they are repeated.

mod keyspace;
mod plan;
mod planner;
mod target;

use crate::common::api::print_json;
use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::progress::Progress;
use crate::common::question::{can_ask, confirm};
use crate::snapshot;
use clap::{ArgGroup, Args};
use jiff::Timestamp;
use plan::{Plan, Summary};
use planner::Planner;
use serde_json::json;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use synod_api::keyspaces::DEFAULT;
use synod_api::undo::HistoryReach;
use synod_server::SnapshotContents;
use target::{Place, Target};

pub const EXAMPLE: &str = "\
Examples:
  # As the keys were just before a time
  synod undo user/ --before 2026-12-20T10:20:13Z
  synod undo /registry/ --etcd --before '2026-12-20 11:20:13+01:00'
  # From a backup
  synod undo /kafka --zookeeper --from monday.snapshot
  synod undo app/ --consul --from monday.snapshot --dry-run

The command shows what it would change, and asks before it writes. It creates
only missing keys, unless you add --overwrite. After an interruption, run the
same command again. See docs/how-to/undo.md.

Exit codes:
  0  the keys are back, none is missing, or this was a dry run
  1  the source lacks the keys, you have declined, or the cluster has refused
  2  the options are invalid, or --yes is missing without a terminal
  3  the cluster did not respond: run the same command again
  4  a temporary file or the plan cannot be used";

/// Options of `synod undo`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("api").args(["keyspace", "etcd", "zookeeper", "consul"])))]
pub struct Undo {
    /// Prefix of the keys, or path of ZooKeeper's subtree
    pub prefix: String,
    /// Backup to read, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub from: Option<PathBuf>,
    #[command(flatten)]
    pub decryption: snapshot::Decryption,
    /// Read the cluster's own state just before this time, which needs a zone: 2026-12-20T10:20:13Z
    #[arg(long, value_name = "TIMESTAMP", value_parser = timestamp)]
    #[arg(conflicts_with_all = ["from", "zookeeper", "consul"])]
    pub before: Option<Timestamp>,
    /// Keyspace of the keys
    #[arg(long, value_name = "NAME", default_value = DEFAULT)]
    pub keyspace: String,
    /// Use the keys of etcd's clients instead of a keyspace
    #[arg(long)]
    pub etcd: bool,
    /// Use ZooKeeper's nodes instead of a keyspace
    #[arg(long)]
    pub zookeeper: bool,
    /// Use the keys of Consul's clients instead of a keyspace
    #[arg(long)]
    pub consul: bool,
    /// Also replace keys that have another value now, or were deleted again. This loses those later writes
    #[arg(long)]
    pub overwrite: bool,
    /// List all differences, and change nothing
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(options: &Undo) -> Done {
    let target = Target::connect(options)?;
    let reach = target.history(options.before.map(millis))?;
    let plan = match (&options.from, options.before) {
        (Some(file), _) => {
            options.decryption.with_plain(file, |plain| plan_from_backup(options, &target, &reach, plain))?
        }
        (None, Some(before)) => plan_from_history(options, &target, &reach, before)?,
        (None, None) => {
            let history = describe_reach(&target.place, &reach);
            return Err(Failure::Usage(format!(
                "Name a source with --from FILE or --before TIMESTAMP. {history}"
            )));
        }
    };

    show(options, &plan);
    if options.dry_run || plan.summary.changes() == 0 {
        return Ok(());
    }
    if !options.yes && !can_ask() {
        return Err(Failure::Usage("Nothing was changed. Add --yes to proceed without a terminal.".into()));
    } else if !options.yes {
        confirm("Proceed?")?;
    }
    execute(options, &target, plan)
}

fn plan_from_backup(
    options: &Undo,
    target: &Target,
    reach: &HistoryReach,
    file: &Path,
) -> Result<Plan, Failure> {
    let name = plan_name(options, target, reach, &format!("{:?}", trailing_hash(file)));
    if let Some(plan) = Plan::resume(&name)? {
        return Ok(plan);
    }
    let progress = Progress::spinner();
    progress.set_message("unpacking the backup");
    let directory = snapshot::private_directory()?;
    let contents = SnapshotContents::open(file, directory.path()).map_err(snapshot::failure)?;
    drop(progress);

    let info = &contents.info;
    info.missing.iter().for_each(|gap| eprintln!("Warning about the backup: {gap}"));
    if info.is_stale {
        eprintln!(
            "Warning about the backup: It was taken without a quorum, so it may lack acknowledged writes."
        );
    }
    let which = if info.cluster_id == reach.cluster { "this cluster" } else { "ANOTHER cluster" };
    let source = format!("a backup of {which} ({}), taken at {}", info.cluster, time(info.taken_ms));
    let mut planner = Planner::new(options, target, source, info.taken_ms)?;
    let prefix = options.prefix.as_bytes();
    let visit = &mut |item| planner.visit(item);
    let other_kinds = match &target.place {
        Place::Etcd => contents.etcd(prefix, visit).map(|()| 0),
        Place::Consul => contents.consul(prefix, visit).map(|()| 0),
        Place::ZooKeeper => contents.zookeeper(&target.prefix, visit).map(|()| 0),
        Place::Keyspace(name) | Place::Weak(name, _) => contents.keyspace(name, prefix, visit),
    };
    planner.finish(name, other_kinds.map_err(snapshot::failure)?)
}

fn plan_from_history(
    options: &Undo,
    target: &Target,
    reach: &HistoryReach,
    before: Timestamp,
) -> Result<Plan, Failure> {
    // The plan has a copy of the keys, so an interrupted run can continue after the history has expired.
    let name = plan_name(options, target, reach, &before.to_string());
    if let Some(plan) = Plan::resume(&name)? {
        return Ok(plan);
    }
    let before_ms = millis(before);
    let history = describe_reach(&target.place, reach);
    if before_ms > reach.now_ms {
        let now = time(reach.now_ms);
        return Err(Failure::Usage(format!(
            "{before} is in the future, because it is {now}: check the zone."
        )));
    }

    let mut planner = Planner::new(options, target, format!("the cluster just before {before}"), before_ms)?;
    let revision = reach.revision.as_deref().and_then(|revision| revision.parse().ok());
    match (&target.place, revision) {
        (Place::Etcd, Some(revision)) => target.visit_revision(revision, &mut |item| planner.visit(item))?,
        (Place::Keyspace(name), _) if before_ms >= reach.keyspaces_ms => {
            let version = keyspace::version_before(target, name, before_ms)?;
            planner.source_version = Some(version);
            keyspace::visit_version(target, name, version, &mut |item| planner.visit(item))?;
        }
        _ => {
            let advice = "Use a backup with --from FILE.";
            return Err(Failure::No(format!(
                "The cluster lacks the state before {before}. {history} {advice}"
            )));
        }
    }
    if !options.cluster.json {
        eprintln!("{history}");
    }
    planner.finish(name, 0)
}

fn execute(options: &Undo, target: &Target, mut plan: Plan) -> Done {
    let was_resumed = plan.is_kept();
    if let Err(error) = plan.keep() {
        eprintln!("Warning: The plan cannot be kept ({error}), so a repeated command will make a new one.");
    }
    if was_resumed
        && let Some(changes) = plan.next_step()?
        && let Some(written) = target.already_written(&changes)?
    {
        plan.complete_step(changes.len() as u64, written)?;
    }
    let progress = Progress::new(plan.summary.changes(), "keys");
    while let Some(changes) = plan.next_step()? {
        progress.set_position(plan.state.written + plan.state.skipped);
        let written = target.write(&plan.summary, plan.state.step, &changes).map_err(|failure| {
            let written = plan.state.written;
            failure
                .with(&format!("At least {written} keys are back. Run the same command again to continue."))
        })?;
        plan.complete_step(changes.len() as u64, written)?;
    }
    drop(progress);

    let plan::State { written, skipped, .. } = plan.state;
    plan.remove()?;
    if options.cluster.json {
        print_json(&json!({"written": written, "skipped": skipped, "resumed": was_resumed}));
        return Ok(());
    }
    println!("Brought back: {written}");
    if skipped > 0 {
        println!("Skipped, because they, their parent or their owner changed meanwhile: {skipped}");
    }
    if was_resumed {
        println!("Keys that were deleted since the first run stay deleted. --dry-run lists them.");
    }
    Ok(())
}

fn show(options: &Undo, plan: &Plan) {
    let Summary { source, compared_ms, counts, .. } = &plan.summary;
    if options.cluster.json {
        return print_json(&json!({"source": source, "plan": counts}));
    }
    println!("Source: {source}");
    let lines = [
        (counts.overwrite, "To overwrite"),
        (counts.keep, "Kept, because they have another value now (see --overwrite)"),
        (counts.deleted_again, "Left out, because they were created and deleted again (see --overwrite)"),
        (counts.unchanged, "Unchanged"),
        (counts.ended, "Left out, because their lease, session or TTL has ended"),
        (counts.queued, "Left out, because they are places in the queue of a lock"),
        (counts.other_kinds, "Left out, because they are counters, sets or siblings"),
    ];
    println!("To create: {}", counts.create);
    lines.into_iter().filter(|(count, _)| *count > 0).for_each(|(count, what)| println!("{what}: {count}"));
    if let Some(path) = plan.path().filter(|_| plan.is_kept()) {
        let done = plan.state.written + plan.state.skipped;
        println!("This plan is from {}, and was interrupted after {done} keys.", time(*compared_ms));
        println!("To make a new one instead, delete {}", path.display());
    }
}

/// Returns a text that is the same whenever a command is repeated.
fn plan_name(options: &Undo, target: &Target, reach: &HistoryReach, source: &str) -> String {
    let Undo { keyspace, etcd, zookeeper, consul, overwrite, .. } = options;
    json!([reach.cluster, keyspace, etcd, zookeeper, consul, target.prefix, overwrite, source]).to_string()
}

/// Returns the SHA-256 hash with which a backup ends. If there is none, unpacking it reports the reason.
fn trailing_hash(file: &Path) -> Option<[u8; 32]> {
    let file = File::open(file).ok()?;
    let mut hash = [0; 32];
    let offset = file.metadata().ok()?.len().checked_sub(hash.len() as u64)?;
    file.read_exact_at(&mut hash, offset).ok().map(|()| hash)
}

fn describe_reach(place: &Place, reach: &HistoryReach) -> String {
    match (place, reach.store_ms, reach.keyspaces_ms) {
        (Place::Keyspace(_), _, 0) => "The history reaches back to the cluster's start.".to_owned(),
        (Place::Etcd, Some(start), _) | (Place::Keyspace(_), _, start) => {
            format!("The history reaches back to {}.", time(start))
        }
        (Place::Etcd, None, _) => "None of etcd's revisions has a time yet.".to_owned(),
        _ => "Only etcd's keys and linearizable or sequential keyspaces have a history.".to_owned(),
    }
}

fn timestamp(text: &str) -> Result<Timestamp, &'static str> {
    let parsed = text.parse().ok().filter(|time| *time > Timestamp::UNIX_EPOCH);
    parsed.ok_or("give a date, a time and a zone, as in 2026-12-20T10:20:13Z or '2026-12-20 11:20+01:00'")
}

/// Rounds up, so that a write earlier in the same millisecond counts as before this time.
fn millis(time: Timestamp) -> u64 {
    time.as_microsecond().unsigned_abs().div_ceil(1_000)
}

fn time(millis: u64) -> Timestamp {
    Timestamp::from_millisecond(millis.cast_signed()).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_a_zone() {
        assert_eq!(timestamp("2026-12-20 11:20+01:00").map(millis), Ok(1_797_762_000_000));
        assert_eq!(timestamp("2026-12-20T10:20:00.0001Z").map(millis), Ok(1_797_762_000_001));
        for text in ["2026-12-20T10:20:13", "10:20", "5m", "1960-01-01T00:00Z"] {
            assert!(timestamp(text).is_err(), "{text}");
        }
    }
}
