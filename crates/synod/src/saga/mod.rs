//! `synod saga`: long transactions whose steps can be compensated.

mod plan;

use crate::ops;
use clap::{Args, Subcommand};
use http::Method;
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use synod_client::api::{self, segment};
use synod_client::arguments::Cluster;
use synod_client::failure::{Done, Failure};

pub const EXAMPLE: &str = "\
Examples:
  # Report errors in the file, without a cluster
  synod saga check examples/transfer.toml
  # Create its accounts, and run it
  synod keyspace create bank1 --model linearizable
  synod keyspace create bank2 --model linearizable
  synod txn run --at bank1 'put ann 500' --at bank2 'put bob 0'
  synod saga run examples/transfer.toml --wait
  synod saga list
  synod saga show s1
  # Compensate the steps that are done
  synod saga cancel s1
  # Continue with a step that waits for a person
  synod saga resume s1 --step ship";

/// Polling interval of a saga.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Maximum time without contact to the cluster while waiting for a saga.
const UNSEEN_MAX: Duration = Duration::from_secs(30);

/// Subcommands of `synod saga`.
#[derive(Subcommand, Debug)]
pub enum SagaCommand {
    /// Run the saga in a file
    Run(SagaRun),
    /// Check the saga in a file without a cluster
    Check(SagaCheck),
    /// List the sagas
    List(Cluster),
    /// Show the steps of a saga and their states
    Show(SagaName),
    /// Compensate the completed steps of a saga; refused once its pivot, the point of no return, has started
    Cancel(SagaName),
    /// Continue with a step that waits for a person
    Resume(SagaResume),
}

/// Options of `synod saga run`.
#[derive(Args, Debug)]
pub struct SagaRun {
    /// TOML file with the saga
    pub file: PathBuf,
    /// Wait until the saga ends or waits for a person
    #[arg(long)]
    pub wait: bool,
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
}

/// Name of a saga.
#[derive(Args, Debug)]
pub struct SagaName {
    /// Name of the saga, as in s1
    pub id: String,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Options of `synod saga resume`.
#[derive(Args, Debug)]
pub struct SagaResume {
    /// Name of the saga, as in s1
    pub id: String,
    /// Step to continue with [default: the one that waits]
    #[arg(long)]
    pub step: Option<String>,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(command: &SagaCommand) -> Done {
    match command {
        SagaCommand::Run(options) => begin(options),
        SagaCommand::Check(options) => check(options),
        SagaCommand::List(cluster) => list(cluster),
        SagaCommand::Show(options) => show(options),
        SagaCommand::Cancel(options) => cancel(options),
        SagaCommand::Resume(options) => resume(options),
    }
}

/// Reads a saga from a file. Errors name the file, the line and the problem.
fn read(path: &Path) -> Result<Value, Failure> {
    let shown = path.display();
    let mut text = String::new();
    let opened = std::fs::File::open(path);
    opened
        .and_then(|file| file.take(plan::FILE_BYTES_MAX + 1).read_to_string(&mut text))
        .map_err(|error| Failure::Usage(format!("Cannot read {shown}: {error}.")))?;
    if text.len() as u64 > plan::FILE_BYTES_MAX {
        return Err(Failure::Usage(format!("{shown} is larger than {} bytes.", plan::FILE_BYTES_MAX)));
    }
    plan::read(&text).map_err(|problem| Failure::Usage(format!("{shown}:{}: {}", problem.line, problem.text)))
}

fn check(options: &SagaCheck) -> Done {
    let request = read(&options.file)?;
    if options.json {
        println!("{request}");
        return Ok(());
    }
    let steps = request["steps"].as_array().map(Vec::as_slice).unwrap_or_default();
    println!("{}: the saga {} is valid", options.file.display(), request["name"].as_str().unwrap_or("?"));
    for step in steps {
        let text = |field: &str| step[field].as_str().unwrap_or("?");
        println!("  {:<14} {:<12} {}", text("name"), text("service"), work(&step["action"]));
        match &step["compensation"] {
            Value::Null => println!("  {:<27} no compensation", ""),
            compensation => println!("  {:<27} compensated by {}", "", work(compensation)),
        }
        let after: Vec<&str> = texts(&step["after"]).collect();
        let order = match after.is_empty() {
            true => "begins immediately".to_owned(),
            false => format!("after {}", after.join(", ")),
        };
        let pivot = if step["pivot"] == true { ", pivot: no compensation after this step" } else { "" };
        let person = if step["waits-for-person"] == true { ", waits for a person" } else { "" };
        println!("  {:<27} {order}{person}{pivot}", "");
    }
    Ok(())
}

fn work(work: &Value) -> String {
    match work["ops"].as_array() {
        Some(all) => all.iter().map(ops::shown).collect::<Vec<_>>().join("; "),
        None => format!("POST {}", work["post"]["path"].as_str().unwrap_or("?")),
    }
}

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

fn begin(options: &SagaRun) -> Done {
    let request = read(&options.file)?;
    let cluster = &options.cluster;
    let answer = api::call(cluster, Method::POST, "/v1/sagas", Some(&request))?;
    let id = answer["saga"].as_str().unwrap_or("?");
    if !options.wait {
        match cluster.json {
            true => println!("{answer}"),
            false => println!("{id} has started. `synod saga show {id}` shows its progress."),
        }
        return Ok(());
    }
    let saga = wait_for(cluster, id)?;
    match cluster.json {
        true => println!("{saga}"),
        false => print!("{}", drawn(&saga)),
    }
    match saga["state"].as_str() {
        Some("done") => Ok(()),
        Some("paused") => {
            Err(Failure::No(format!("{id} waits for a person. Continue with `synod saga resume {id}`.")))
        }
        _ => Err(Failure::No(format!("{id} failed. Its completed steps were compensated."))),
    }
}

/// Waits until a saga ends or pauses for a person. The saga continues without its client, so failed reads,
/// for example during an election, are repeated.
fn wait_for(cluster: &Cluster, id: &str) -> Result<Value, Failure> {
    let mut seen = Instant::now();
    loop {
        match fetch(cluster, id) {
            Ok(saga) if saga["state"] == "running" || saga["state"] == "compensating" => {
                seen = Instant::now();
            }
            Err(Failure::Unreachable(_)) if seen.elapsed() < UNSEEN_MAX => {}
            found => return found,
        }
        std::thread::sleep(LOOK_EVERY);
    }
}

fn fetch(cluster: &Cluster, id: &str) -> Result<Value, Failure> {
    Ok(api::call(cluster, Method::GET, &format!("/v1/sagas/{}", segment(id)), None)?)
}

fn list(cluster: &Cluster) -> Done {
    let answer = api::call(cluster, Method::GET, "/v1/sagas", None)?;
    if cluster.json {
        println!("{answer}");
        return Ok(());
    }
    let all = answer["sagas"].as_array().map(Vec::as_slice).unwrap_or_default();
    if all.is_empty() {
        println!("There are no sagas. `synod saga run FILE` starts one.");
    }
    for saga in all {
        let text = |field: &str| saga[field].as_str().unwrap_or("");
        println!("{:<8} {:<20} {:<13} {}", text("saga"), text("name"), text("state"), text("why"));
    }
    Ok(())
}

fn show(options: &SagaName) -> Done {
    let saga = fetch(&options.cluster, &options.id)?;
    match options.cluster.json {
        true => println!("{saga}"),
        false => print!("{}", drawn(&saga)),
    }
    Ok(())
}

/// Formats a saga with one line per step.
fn drawn(saga: &Value) -> String {
    let text = |field: &str| saga[field].as_str().unwrap_or("?");
    let mut out = format!("{}  {}  {}", text("saga"), text("name"), text("state"));
    if let Some(why) = saga["why"].as_str() {
        let _ = write!(out, ": {why}");
    }
    out.push('\n');
    for step in saga["steps"].as_array().into_iter().flatten() {
        let text = |field: &str| step[field].as_str().unwrap_or("?");
        let state = text("state");
        let _ = write!(out, "  {} {:<16} {:<12} {state:<13}", mark(state), text("name"), text("service"));
        let after: Vec<&str> = texts(&step["after"]).collect();
        if !after.is_empty() {
            let _ = write!(out, " after {}", after.join(", "));
        }
        if let Some(attempts @ 2..) = step["attempts"].as_u64() {
            let _ = write!(out, "  {attempts} attempts");
        }
        if !step["output"].is_null() {
            let _ = write!(out, "  output {}", ops::value(&step["output"]));
        }
        out.truncate(out.trim_end().len());
        out.push('\n');
    }
    out
}

/// Returns a symbol for the state of a step.
fn mark(state: &str) -> char {
    match state {
        "pending" => '·',
        "done" => '●',
        "undone" => '○',
        "refused" => '×',
        "paused" => '‖',
        "undoing" => '◂',
        _ => '▸',
    }
}

fn cancel(options: &SagaName) -> Done {
    let path = format!("/v1/sagas/{}/cancel", segment(&options.id));
    let answer = api::call(&options.cluster, Method::POST, &path, Some(&json!({})))?;
    match options.cluster.json {
        true => println!("{answer}"),
        false => println!("{0} is being compensated. `synod saga show {0}` shows its progress.", options.id),
    }
    Ok(())
}

fn resume(options: &SagaResume) -> Done {
    let step = match &options.step {
        Some(step) => step.clone(),
        None => waiting(&fetch(&options.cluster, &options.id)?).map_err(Failure::No)?,
    };
    let path = format!("/v1/sagas/{}/steps/{}/resume", segment(&options.id), segment(&step));
    let answer = api::call(&options.cluster, Method::POST, &path, Some(&json!({})))?;
    match options.cluster.json {
        true => println!("{answer}"),
        false => println!("{} continues with {step}", options.id),
    }
    Ok(())
}

/// Returns the only step that waits for a person. Fails if there is none, or more than one.
fn waiting(saga: &Value) -> Result<String, String> {
    let steps = saga["steps"].as_array().into_iter().flatten().filter(|step| step["state"] == "paused");
    let names: Vec<&str> = steps.filter_map(|step| step["name"].as_str()).collect();
    let id = saga["saga"].as_str().unwrap_or("it");
    match names[..] {
        [one] => Ok(one.to_owned()),
        [] => Err(format!("No step of {id} waits for a person.")),
        _ => Err(format!(
            "Several steps of {id} wait for a person. Choose one with --step: {}.",
            names.join(", ")
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saga() -> Value {
        json!({"saga": "s1", "name": "transfer", "state": "paused", "why": "ship waits for a \
            person", "steps": [
            {"name": "take", "service": "bank1", "state": "done", "output": "900", "attempts": 3},
            {"name": "ship", "service": "shop", "state": "paused", "after": ["take"]},
        ]})
    }

    #[test]
    fn a_saga_is_drawn_step_by_step() {
        assert_eq!(
            drawn(&saga()),
            "s1  transfer  paused: ship waits for a person\n\
             \x20 ● take             bank1        done           3 attempts  output 900\n\
             \x20 ‖ ship             shop         paused        after take\n"
        );
    }

    #[test]
    fn the_step_that_waits_need_not_be_named_if_there_is_one() {
        assert_eq!(waiting(&saga()).as_deref(), Ok("ship"));
        let mut both = saga();
        both["steps"][0]["state"] = "paused".into();
        assert!(waiting(&both).expect_err("two").contains("take, ship"));
        both["steps"] = json!([]);
        assert!(waiting(&both).is_err());
    }
}
