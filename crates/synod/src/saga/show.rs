//! `synod saga list` and `synod saga show`.

use super::{SagaName, fetch, wait, work};
use crate::common::api::{self, print_json, segment};
use crate::common::arguments::Cluster;
use crate::common::failure::Done;
use crate::common::progress::Progress;
use crate::out::inline;
use crate::{ops, table};
use clap::Args;
use http::Method;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use synod_api::sagas::{Intervention, Saga, SagaEvent, SagaPage, StepState, StepStatus};
use synod_api::units::duration;
use synod_keyspaces::transactions::SAGA_FILTERS;

/// Maximum number of sagas that one request lists.
const PAGE_MAX: usize = 1_000;
/// Maximum length of a step's input, in characters. The rest is shown only with `--json`.
const INPUT_CHARS_MAX: usize = 200;

/// Options of `synod saga list`.
#[derive(Args, Debug)]
pub struct SagaList {
    /// List only sagas in this state. A `stuck` saga needs an operator
    #[arg(long, value_parser = SAGA_FILTERS)]
    pub state: Option<String>,
    /// List only sagas of this order, whichever user has started them
    #[arg(long, value_name = "ID")]
    pub order_id: Option<String>,
    /// List only sagas with this name
    #[arg(long)]
    pub name: Option<String>,
    /// List only sagas whose name contains this text, in any case
    #[arg(long, value_name = "TEXT")]
    pub name_contains: Option<String>,
    /// List only sagas with a step at this keyspace or service
    #[arg(long, value_name = "NAME")]
    pub service: Option<String>,
    /// List only sagas started by this user
    #[arg(long, value_name = "USER")]
    pub started_by: Option<String>,
    /// List only sagas started since this time: 2h for two hours ago, 2027-01-08 in UTC, or
    /// 2027-01-08T14:30:00+01:00
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub started_since: Option<u64>,
    /// List only sagas started before this time, which is written as for --started-since
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub started_before: Option<u64>,
    /// List only sagas older than this one
    #[arg(long, value_name = "SAGA")]
    pub after: Option<String>,
    /// Maximum number of sagas
    #[arg(long, value_name = "NUMBER", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: u32,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub(super) fn list(options: &SagaList) -> Done {
    let filters = [
        ("state", &options.state),
        ("order-id", &options.order_id),
        ("name", &options.name),
        ("name-contains", &options.name_contains),
        ("service", &options.service),
        ("user", &options.started_by),
        ("since-ms", &options.started_since.map(|ms| ms.to_string())),
        ("until-ms", &options.started_before.map(|ms| ms.to_string())),
    ];
    let parameter =
        |(name, value): (&str, &Option<String>)| Some(format!("&{name}={}", segment(value.as_ref()?)));
    let query: String = filters.into_iter().filter_map(parameter).collect();

    let mut all = Vec::new();
    let mut after = options.after.clone();
    let limit = options.limit as usize;
    let mut progress = None;
    loop {
        let start = parameter(("after", &after)).unwrap_or_default();
        let path = format!("/v1/sagas?limit={}{query}{start}", PAGE_MAX.min(limit - all.len()));
        let page: SagaPage = api::call(&options.cluster, Method::GET, &path)?;
        all.extend(page.sagas);
        after = page.next;
        let Some(last) = after.as_ref().filter(|_| all.len() < limit) else { break };
        progress.get_or_insert_with(Progress::spinner).set_message(format!("searched back to {last}"));
    }
    drop(progress);

    if options.cluster.json {
        println!("{}", json!({"sagas": all, "more": after.is_some(), "next": after}));
        return Ok(());
    }
    if all.is_empty() {
        println!("There are no such sagas. `synod saga run FILE` starts one.");
    }
    let rows = all.into_iter().map(|saga| {
        let state = state_name(&saga).to_owned();
        let error = saga.last_error.as_ref().filter(|_| !saga.state.has_ended()).and_then(event_text);
        let reason = saga.why.or(error).unwrap_or_default();
        [saga.saga, saga.name, saga.order_id.unwrap_or_default(), state, time(saga.began_ms), reason]
    });
    table::print(["saga", "name", "order", "state", "began", "reason"], rows);
    if let Some(after) = after {
        eprintln!("There may be more: repeat the command with --after {after}.");
    }
    Ok(())
}

pub(super) fn show(options: &SagaName) -> Done {
    let saga = fetch(&options.cluster, &options.id)?;
    match options.cluster.json {
        true => print_json(&saga),
        false => print!("{}{}", drawn(&saga), details(&saga)),
    }
    Ok(())
}

/// Formats a saga with one line per step.
pub(super) fn drawn(saga: &Saga) -> String {
    let why = saga.why.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
    let title = format!("{}  {}  {}{why}", saga.saga, saga.name, state_name(saga));
    let steps = table::format(saga.steps.iter().map(step_row));
    let events = saga.history.iter().filter_map(|it| Some(row!["", time(it.time_ms), event_text(it)?]));
    format!("{}\n{steps}{}", inline(&title), table::format(events))
}

/// Formats the rest of what is known about a saga.
fn details(saga: &Saga) -> String {
    let facts = [
        ("Order", saga.order_id.clone()),
        ("Started by", saga.user.clone()),
        ("Began", Some(time(saga.began_ms))),
        ("Ended", saga.ended_ms.map(time)),
        ("Last error", saga.last_error.as_ref().and_then(event_text)),
    ];
    let facts = facts.into_iter().filter_map(|(name, value)| Some(row![name, value?]));
    let mut text = format!("\n{}", table::format(facts));

    text += &match saga.plan.is_empty() {
        true => "\nThe plan and the history have expired.\n".to_owned(),
        false => format!("\nPlan\n{}", table::format(saga.plan.iter().flat_map(plan_rows))),
    };
    if !saga.interventions.is_empty() {
        let commands = saga.interventions.iter().map(|it| row!["", command(saga, it)]);
        text += &format!("\nPossible interventions\n{}", table::format(commands));
    }
    text
}

/// Returns the state as the console shows it: a saga that needs an operator is stuck.
fn state_name(saga: &Saga) -> &'static str {
    if saga.stuck { "stuck" } else { saga.state.name() }
}

fn step_row(step: &StepStatus) -> Vec<String> {
    let state = match step {
        StepStatus { stuck: true, compensating: true, .. } => "compensation stuck",
        StepStatus { stuck: true, .. } => "stuck",
        _ => step.state.name(),
    };
    let time = step.ended_ms.zip(step.began_ms).map(|(ended, began)| ended.saturating_sub(began));
    let output = step.output.as_ref().filter(|output| !output.is_null());
    let notes = [
        (!step.after.is_empty()).then(|| format!("after {}", step.after.join(", "))),
        time.map(|ms| format!("took {}", duration(Duration::from_millis(ms)))),
        (step.attempts > 1).then(|| format!("{} attempts", step.attempts)),
        output.map(|output| format!("output {}", ops::value(output))),
    ];
    let notes = Vec::from_iter(notes.into_iter().flatten()).join("  ");
    row!["", format!("{} {}", mark(step.state), step.name), step.service, state, notes]
}

fn plan_rows(step: &Value) -> Vec<Vec<String>> {
    let name = step["name"].as_str().unwrap_or_default();
    let pivot = if step["pivot"] == true { " (pivot)" } else { "" };
    let wait = serde_json::from_value(step.clone()).ok().as_ref().and_then(wait);
    let action = (!step["action"].is_null()).then(|| input(&step["action"]));
    let text = Vec::from_iter(wait.into_iter().chain(action)).join(", then ");
    let mut rows = vec![row!["", format!("{name}{pivot}"), text]];
    if !step["compensation"].is_null() {
        rows.push(row!["", "", format!("compensated by {}", input(&step["compensation"]))]);
    }
    rows
}

fn input(action: &Value) -> String {
    let body = action["post"].get("body").map(|body| format!(" {body}")).unwrap_or_default();
    let text = work(action) + &body;
    match text.char_indices().nth(INPUT_CHARS_MAX) {
        Some((end, _)) => format!("{}… (--json shows all)", &text[..end]),
        None => text,
    }
}

fn command(saga: &Saga, Intervention { command, step }: &Intervention) -> String {
    let (verb, flag) = command.split_at(command.find(' ').unwrap_or(command.len()));
    // The name is a client's text, and the operator may paste this line into a shell.
    let step = step.as_ref().map(|name| match name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        true => format!(" --step {name}"),
        false => format!(" --step='{}'", name.replace('\'', r"'\''")),
    });
    let flag = if verb == "refuse" { " --why REASON" } else { flag };
    format!("synod saga {verb} {}{}{flag}", saga.saga, step.unwrap_or_default())
}

/// Describes an event of a saga's history, unless the states of the steps show it.
fn event_text(event: &SagaEvent) -> Option<String> {
    let step = event.step.as_deref().unwrap_or_default();
    let why = event.why.as_deref().unwrap_or_default();
    let attempt = event.attempt.unwrap_or_default();
    Some(match (event.event.as_str(), event.status) {
        ("failed", Some(status)) => format!("{step}, attempt {attempt}: status {status}: {why}"),
        ("failed", None) => format!("{step}, attempt {attempt}: {why}"),
        ("accepted", _) => format!("{step}, attempt {attempt}: status 202: the result follows"),
        ("output-dropped", _) => format!("{step}: {why}"),
        ("restored", _) => format!("restored: {why}"),
        ("overdue", _) => format!("{step}: the deadline has passed"),
        ("intervened", _) => format!("{} {why}", event.user.as_deref().unwrap_or("an operator")),
        _ => return None,
    })
}

/// Returns a symbol for the state of a step.
fn mark(state: StepState) -> char {
    match state {
        StepState::Pending => '·',
        StepState::Done => '●',
        StepState::Undone => '○',
        StepState::Refused => '×',
        StepState::Paused => '‖',
        StepState::Undoing => '◂',
        StepState::Started => '▸',
    }
}

fn time(ms: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
}

/// Returns milliseconds since 1970 for a date, a time, or a duration before now. The default zone is UTC.
fn parse_time(text: &str) -> Result<u64, &'static str> {
    let ago = |ago| SystemTime::now().checked_sub(ago).unwrap_or(UNIX_EPOCH);
    let time = Timestamp::from_str(text)
        .and_then(SystemTime::try_from)
        .or_else(|_| humantime::parse_rfc3339_weak(text))
        .or_else(|_| humantime::parse_rfc3339_weak(&format!("{text}T00:00:00")))
        .or_else(|_| humantime::parse_duration(text).map(ago))
        .map_err(|_| "use a duration such as 2h, a date, or a time such as 2027-01-08T14:30:00+01:00")?;
    Ok(time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saga() -> Saga {
        let saga = json!({
            "saga": "s1", "name": "transfer", "state": "paused", "why": "ship waits for a person",
            "stuck": false, "began-ms": 0, "order-id": "order-17", "steps": [
                {"name": "take", "service": "bank1", "state": "done", "after": [], "attempts": 3,
                    "output": "900"},
                {"name": "ship", "service": "shop", "state": "paused", "after": ["take"], "attempts": 0},
            ],
            "plan": [{"name": "ship", "pivot": true,
                "action": {"post": {"path": "/ship", "body": {"to": "ann"}}}}],
            "interventions": [{"command": "resolve --done", "step": "it's; ls"}],
        });
        serde_json::from_value(saga).expect("a saga")
    }

    #[test]
    fn a_saga_is_drawn_step_by_step() {
        assert_eq!(
            drawn(&saga()),
            "s1  transfer  paused: ship waits for a person\n\
             \x20 ● take  bank1  done    3 attempts  output 900\n\
             \x20 ‖ ship  shop   paused  after take\n"
        );
    }

    #[test]
    fn a_saga_that_needs_an_operator_is_shown_as_stuck() {
        assert!(drawn(&Saga { stuck: true, ..saga() }).starts_with("s1  transfer  stuck:"));
    }

    #[test]
    fn the_details_have_the_order_the_inputs_and_commands_that_are_safe_to_paste() {
        let details = details(&saga());
        for part in ["order-17", r#"POST /ship {"to":"ann"}"#, r"resolve s1 --step='it'\''s; ls' --done"] {
            assert!(details.contains(part), "{details}");
        }
    }

    #[test]
    fn a_time_is_a_date_a_time_or_a_duration() {
        assert_eq!(
            ["1970-01-02", "1970-01-01T00:00:07Z", "1970-01-01T01:01+01:00", "999years"].map(parse_time),
            [86_400_000, 7_000, 60_000, 0].map(Ok)
        );
        assert!(parse_time("yesterday").is_err());
    }
}
