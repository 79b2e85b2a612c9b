//! `synod saga`: long transactions whose steps can be compensated.

mod decisions;
mod parameters;
mod plan;
mod show;

use crate::common::api::{self, print_json, segment};
use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::runtime::block_on;
use crate::keys::Fencing;
use crate::out::inline;
use crate::{ops, table, txn};
use clap::{Args, Subcommand};
use decisions::{SagaApprove, SagaRefuse, SagaSkipWait};
use http::Method;
use serde_json::Value;
use show::{SagaList, drawn, list, show};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};
use synod_api::sagas::{ResolveStep, Saga, SagaAccepted, SagaRequest, SagaState, Step};

pub const EXAMPLE: &str = "\
Examples:
  # Report errors in the file, without a cluster
  synod saga check examples/transfer.toml
  # Create its accounts, and run it
  synod keyspace create bank1 --consistency linearizable
  synod keyspace create bank2 --consistency linearizable
  synod txn run --at bank1 'put ann 500' --at bank2 'put bob 0'
  synod saga run examples/transfer.toml --wait
  # With another value for one of the file's parameters
  synod saga run examples/transfer.toml --set amount=30 --wait
  synod saga list --name-contains trans --started-since 2h
  synod saga list --order-id transfer/17
  synod saga show s1
  # Compensate the steps that are done
  synod saga cancel s1
  # Decide on a step that has `waits-for-person`
  synod saga approve s1 --step ship
  synod saga refuse s1 --step ship --why 'the address is wrong'
  # End a timer now
  synod saga skip-wait s1 --step cool-off
  # Retry a stuck step once its service is repaired, or resolve it manually
  synod saga list --state stuck
  synod saga retry s1
  synod saga resolve s1 --step ship --done --yes
  # Let a saga continue after the cluster was restored from a backup
  synod saga resume s1";

/// Interval at which a wait checks if the saga needs a person. The member reports its end at once.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum time without contact to the cluster while waiting for a saga.
const UNSEEN_MAX: Duration = Duration::from_secs(30);

const RESUME_ADVICE: &str = "Let the saga go forward only if no service has compensated one of its steps.";

/// Subcommands of `synod saga`.
#[derive(Subcommand, Debug)]
pub enum SagaCommand {
    /// Run a saga from a file
    Run(SagaRun),
    /// Check a saga's file for errors, without a cluster
    Check(SagaCheck),
    /// List and search sagas, newest first
    List(SagaList),
    /// Show a saga's order, steps, errors and plan, and the possible interventions
    Show(SagaName),
    /// Cancel a saga and compensate its completed steps, unless its pivot (the point of no return) has
    /// started
    Cancel(SagaDecision),
    /// Approve a step that waits for a person, or will
    Approve(SagaApprove),
    /// Refuse a step that waits for a person, which compensates the saga
    Refuse(SagaRefuse),
    /// Let the time of a step's wait run out: a timer ends, and an approval misses its deadline
    SkipWait(SagaSkipWait),
    /// Retry a stuck or failing step now
    Retry(SagaStep),
    /// Resume a saga after a restore or a recovery
    Resume(SagaDecision),
    /// Resolve a step manually without contacting its service, which can leave data inconsistent
    Resolve(SagaResolve),
}

/// Options of `synod saga run`.
#[derive(Args, Debug)]
pub struct SagaRun {
    /// TOML file with the saga
    pub file: PathBuf,
    /// Wait until the saga finishes, needs approval or is stuck
    #[arg(long)]
    pub wait: bool,
    /// Set one of the file's parameters; can be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    pub set: Vec<String>,
    /// Id that makes the command safe to repeat: it starts the saga once, and prints the same saga again
    #[arg(long, value_name = "ID")]
    pub order_id: Option<String>,
    #[command(flatten)]
    pub fencing: Fencing,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Options of `synod saga check`.
#[derive(Args, Debug)]
pub struct SagaCheck {
    /// TOML file with the saga
    pub file: PathBuf,
    /// Print the saga as the API's JSON
    #[arg(long)]
    pub json: bool,
    /// Set one of the file's parameters; can be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    pub set: Vec<String>,
}

/// Options of `synod saga resolve`.
#[derive(Args, Debug)]
#[command(group(clap::ArgGroup::new("result").required(true)))]
pub struct SagaResolve {
    /// Id of the saga, such as s1
    pub id: String,
    /// Step to resolve
    #[arg(long)]
    pub step: String,
    /// Record that the action took effect, and continue the saga
    #[arg(long, group = "result")]
    pub done: bool,
    /// Record that the step has no effect and never will, and compensate the other steps
    #[arg(long, group = "result")]
    pub undone: bool,
    /// Output of the step for later steps
    #[arg(long, value_name = "JSON", conflicts_with = "undone", value_parser = str::parse::<Value>)]
    pub output: Option<Value>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Name of a saga.
#[derive(Args, Debug)]
pub struct SagaName {
    /// Id of the saga, such as s1
    pub id: String,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Options of `synod saga cancel` and `synod saga resume`.
#[derive(Args, Debug)]
pub struct SagaDecision {
    /// Id of the saga, such as s1
    pub id: String,
    /// Do not ask for confirmation if the saga was restored from a backup
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Options of `synod saga approve` and `synod saga retry`.
#[derive(Args, Debug)]
pub struct SagaStep {
    /// Id of the saga, such as s1
    pub id: String,
    /// Name of the step [default: the only one to which the command applies]
    #[arg(long)]
    pub step: Option<String>,
    /// Do not ask for confirmation if the saga was restored from a backup
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(command: &SagaCommand) -> Done {
    match command {
        SagaCommand::Run(options) => begin(options),
        SagaCommand::Check(options) => check(options),
        SagaCommand::List(options) => list(options),
        SagaCommand::Show(options) => show(options),
        SagaCommand::Cancel(options) => cancel(options),
        SagaCommand::Approve(options) => decisions::approve(options),
        SagaCommand::Refuse(options) => decisions::refuse(options),
        SagaCommand::SkipWait(options) => decisions::skip_wait(options),
        SagaCommand::Retry(options) => retry(options),
        SagaCommand::Resume(options) => resume(options),
        SagaCommand::Resolve(options) => resolve(options),
    }
}

/// Reads a saga from a file. Errors name the file, the line and the problem.
fn read(path: &Path, given: &[String]) -> Result<SagaRequest, Failure> {
    let shown = path.display();
    let text = synod_text_file::read_at_most(path, plan::FILE_BYTES_MAX)
        .map_err(|error| Failure::Usage(format!("Cannot read {shown}: {error}.")))?;
    plan::read(&text, given)
        .map_err(|problem| Failure::Usage(format!("{shown}:{}: {}", problem.line, problem.text)))
}

fn check(options: &SagaCheck) -> Done {
    let request = read(&options.file, &options.set)?;
    if options.json {
        print_json(&request);
        return Ok(());
    }
    println!("{}: the saga {} is valid", options.file.display(), inline(&request.name));
    let mut rows = Vec::new();
    for step in &request.steps {
        let compensation = step.compensation.as_ref().map(|it| format!("compensated by {}", work(it)));
        if step.service.is_empty() {
            rows.push(row!["", step.name, "", wait(step).unwrap_or_default()]);
        } else {
            rows.push(row!["", step.name, step.service, work(&step.action)]);
            rows.push(row!["", "", "", compensation.as_deref().unwrap_or("no compensation")]);
        }
        let after = &step.after;
        let order = match after.is_empty() {
            true => "begins immediately".to_owned(),
            false => format!("after {}", after.join(", ")),
        };
        let pivot = if step.pivot { ", pivot: no compensation after this step" } else { "" };
        let person =
            wait(step).filter(|_| !step.service.is_empty()).map(|it| format!(", {it}")).unwrap_or_default();
        rows.push(row!["", "", "", format!("{order}{person}{pivot}")]);
    }
    print!("{}", table::format(rows));
    Ok(())
}

fn wait(step: &Step) -> Option<String> {
    let span = |millis| humantime::format_duration(Duration::from_millis(millis));
    let time = |millis| humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(millis));
    match (step.wait_ms, step.wait_until_ms, step.deadline_ms) {
        (Some(duration), ..) => Some(format!("waits for {}", span(duration))),
        (_, Some(until), _) => Some(format!("waits until {}", time(until))),
        _ if !step.waits_for_person => None,
        (.., Some(deadline)) => Some(format!("waits for approval for at most {}", span(deadline))),
        _ => Some("waits for approval".to_owned()),
    }
}

fn work(work: &Value) -> String {
    match work["ops"].as_array() {
        Some(all) => Vec::from_iter(all.iter().map(ops::shown)).join("; "),
        None => format!("POST {}", work["post"]["path"].as_str().unwrap_or_default()),
    }
}

fn begin(options: &SagaRun) -> Done {
    let request = read(&options.file, &options.set)?;
    let cluster = &options.cluster;
    let client = options.fencing.client(cluster)?;
    let saga = match options.order_id.as_deref() {
        Some(order) => block_on(client.start_saga_once(order, &request.into()))?,
        None => block_on(client.start_saga(&request.into()))?,
    };
    let answer = SagaAccepted { saga };
    let id = &answer.saga;
    if !options.wait {
        match cluster.json {
            true => print_json(&answer),
            false => println!("Started saga {id}. `synod saga show {id}` shows its progress."),
        }
        return Ok(());
    }
    let saga = wait_for(cluster, id)?;
    match cluster.json {
        true => print_json(&saga),
        false => print!("{}", drawn(&saga)),
    }
    match saga.state {
        SagaState::Done => Ok(()),
        SagaState::Paused if !saga.stuck => {
            Err(Failure::No(format!("{id} waits for approval. Continue with `synod saga approve {id}`.")))
        }
        SagaState::Paused | SagaState::Running | SagaState::Compensating => {
            Err(Failure::No(format!("{id} is stuck. `synod saga --help` shows how to continue.")))
        }
        SagaState::Compensated => {
            Err(Failure::No(format!("{id} failed. Its completed steps were compensated.")))
        }
    }
}

/// Waits until a saga ends, or needs a person. The saga continues without its client, so failed reads,
/// for example during an election, are repeated.
fn wait_for(cluster: &Cluster, id: &str) -> Result<Saga, Failure> {
    let mut seen = Instant::now();
    let path = format!("/v1/sagas/{}?wait={}ms", segment(id), POLL_INTERVAL.as_millis());
    loop {
        match api::call(cluster, Method::GET, &path).map_err(Failure::from) {
            Ok(Saga { stuck: false, state: SagaState::Running | SagaState::Compensating, .. }) => {
                seen = Instant::now()
            }
            Err(Failure::Unreachable(_)) if seen.elapsed() < UNSEEN_MAX => std::thread::sleep(POLL_INTERVAL),
            found => return found,
        }
    }
}

fn fetch(cluster: &Cluster, id: &str) -> Result<Saga, Failure> {
    Ok(api::call(cluster, Method::GET, &format!("/v1/sagas/{}", segment(id)))?)
}

/// Asks for confirmation if the saga is paused after a restore, because its history may be incomplete.
fn confirm_restored(saga: &Saga, advice: &str, is_confirmed: bool) -> Done {
    if !saga.restored {
        return Ok(());
    }
    eprintln!("{}\nWarning: steps may have run or been compensated after the backup.\n{advice}", drawn(saga));
    if is_confirmed { Ok(()) } else { txn::confirm(&saga.saga) }
}

fn cancel(options: &SagaDecision) -> Done {
    let advice = "Cancel the saga only if no service has executed its pivot, which cannot be compensated.";
    confirm_restored(&fetch(&options.cluster, &options.id)?, advice, options.yes)?;

    let path = format!("/v1/sagas/{}/cancel", segment(&options.id));
    let answer: SagaAccepted = api::call(&options.cluster, Method::POST, &path)?;
    match options.cluster.json {
        true => print_json(&answer),
        false => println!("Cancelled saga {0}. `synod saga show {0}` shows its compensation.", options.id),
    }
    Ok(())
}

fn retry(SagaStep { id, step, yes, cluster }: &SagaStep) -> Done {
    let saga = fetch(cluster, id)?;
    let step = select_step(&saga, step.as_deref()).map_err(Failure::No)?;
    confirm_restored(&saga, RESUME_ADVICE, *yes)?;

    let path = format!("/v1/sagas/{}/steps/{}/resume", segment(id), segment(step));
    let answer: SagaAccepted = api::call(cluster, Method::POST, &path)?;
    match cluster.json {
        true => print_json(&answer),
        false => println!("Retried step {}. `synod saga show {id}` shows the result.", inline(step)),
    }
    Ok(())
}

fn resume(SagaDecision { id, yes, cluster }: &SagaDecision) -> Done {
    let saga = fetch(cluster, id)?;
    if !saga.restored {
        return Err(Failure::No(format!(
            "{id} is not suspended by a restore. Use `synod saga approve` or `synod saga retry`."
        )));
    }
    confirm_restored(&saga, RESUME_ADVICE, *yes)?;

    let answer: SagaAccepted =
        api::call(cluster, Method::POST, &format!("/v1/sagas/{}/resume", segment(id)))?;
    if cluster.json {
        print_json(&answer);
        return Ok(());
    }

    println!("Resumed saga {id}.");
    for name in decisions::waiting(&saga).into_iter().map(inline) {
        println!("{name} still waits for `synod saga approve {id} --step {name}`.");
    }
    Ok(())
}

fn resolve(options: &SagaResolve) -> Done {
    let SagaResolve { id, step, cluster, .. } = options;
    let (request, result) = match options.done {
        true => (ResolveStep::Done { output: options.output.clone().into() }, "done"),
        false => (ResolveStep::Undone {}, "undone"),
    };
    eprint!("{}", drawn(&fetch(cluster, id)?));
    eprintln!(
        "\nWarning: this marks {step} as {result} without asking its service. Check the service's data\n\
         first, and make sure that it executes no late request for this step."
    );
    if !options.yes {
        txn::confirm(id)?;
    }
    let path = format!("/v1/sagas/{}/steps/{}/resolve", segment(id), segment(step));
    let answer: SagaAccepted = api::send(cluster, Method::POST, &path, &request)?;
    match cluster.json {
        true => print_json(&answer),
        false => println!("Resolved step {step} of saga {id} as {result}."),
    }
    Ok(())
}

/// Returns the named step if it can be retried, or without a name the only such step.
fn select_step<'a>(saga: &'a Saga, wanted: Option<&str>) -> Result<&'a str, String> {
    let retries = saga.interventions.iter().filter(|it| it.command == "retry");
    let mut names = Vec::from_iter(retries.filter_map(|it| it.step.as_deref()));
    names.retain(|name| wanted.is_none_or(|wanted| wanted == *name));

    let id = &saga.saga;
    let named = wanted.map(|name| format!(" `{name}`")).unwrap_or_default();
    match names[..] {
        [one] => Ok(one),
        [] => Err(format!("{id} has no step{named} that you can retry. See `synod saga show {id}`.")),
        _ => Err(format!("{id} has several steps to retry. Choose one with --step: {}.", names.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use synod_api::sagas::{Intervention, StepState};

    fn saga() -> Saga {
        let saga = json!({
            "saga": "s1", "name": "transfer", "state": "paused", "why": "ship waits for a person",
            "stuck": false, "began-ms": 0, "steps": [
                {"name": "take", "service": "bank1", "state": "done", "after": [], "attempts": 3,
                    "output": "900"},
                {"name": "ship", "service": "shop", "state": "paused", "after": ["take"], "attempts": 0},
            ],
            "interventions": [{"command": "retry", "step": "take"}, {"command": "approve", "step": "ship"}],
        });
        serde_json::from_value(saga).expect("a saga")
    }

    #[test]
    fn a_step_is_either_approved_or_retried() {
        let mut saga = saga();
        saga.steps[0].state = StepState::Paused;
        assert_eq!(decisions::waiting(&saga), ["ship"]);
        assert_eq!(select_step(&saga, None), Ok("take"));
        assert!(select_step(&saga, Some("ship")).is_err());
    }

    #[test]
    fn one_of_several_steps_must_be_named() {
        let mut saga = saga();
        saga.interventions.push(Intervention { command: "retry".into(), step: Some("ship".into()) });
        assert!(select_step(&saga, None).expect_err("two").contains("take, ship"));
        assert_eq!(select_step(&saga, Some("ship")), Ok("ship"));
    }
}
