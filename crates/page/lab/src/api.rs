//! Answers to the page's requests: simulation runs with their events, experiments, and verdicts.
//!
//! [`Api::answer`] uses no network, files or clock. The web server and the static site (`crates/page/site`)
//! both call it. Only the server answers requests about a live cluster.

use crate::excerpts::EXCERPTS;
use crate::runs::{Observer, RUN_TIME_MAX, Runs};
use crate::trace::TRACE_VERSION;
use crate::verdicts::{Clock, Refused};
use crate::{flp, timestamps, transfer, verdicts};
use http::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::ops::Range;
use std::time::Duration;
use synod_sim::script::NODES_MAX;
use synod_sim::weak::{Cap, CapScenario, Level, cap};
use synod_sim::{Fault, Span, Swarm, paused_holder};

/// Error message for requests about a live cluster if there is none.
pub(crate) const NO_LIVE: &str = "there is no live cluster: start one with `synod demo`";

/// Answer to a request of the page.
#[derive(Debug)]
pub struct Answer {
    /// HTTP status.
    pub status: StatusCode,
    /// Content type.
    pub kind: &'static str,
    /// Text, usually JSON.
    pub body: String,
}

impl Answer {
    fn json(value: &impl Serialize) -> Answer {
        let body = serde_json::to_string(value).expect("all keys are strings");
        Answer { status: StatusCode::OK, kind: "application/json", body }
    }

    /// Answer with an error message for the user: `{"error": …}`.
    pub(crate) fn refusal((status, why): Refused) -> Answer {
        Answer { status, ..Answer::json(&json!({ "error": why })) }
    }
}

/// Answers requests. Keeps recent runs, so that the page can load their events in windows.
pub struct Api {
    pub(crate) is_live: bool,
    runs: Runs,
    clock: Clock,
}

impl Api {
    /// Creates the API without a live cluster. The clock limits the time of checks.
    pub fn new(clock: Clock) -> Api {
        Api { is_live: false, runs: Runs::default(), clock }
    }

    /// Answers a request. It can take seconds. The observer can follow and cancel a simulation; other
    /// requests ignore it.
    pub fn answer(
        &self,
        method: &Method,
        path: &str,
        query: &str,
        body: &[u8],
        observer: Observer<'_>,
    ) -> Answer {
        let answer = match (method.as_str(), path) {
            ("GET", "/api/about") => Ok(self.about()),
            ("GET", "/api/cap") => Ok(Answer::json(&partitioned())),
            ("GET", "/api/events") => self.events(query),
            ("GET", "/api/excerpts") => Ok(Answer::json(&EXCERPTS)),
            ("POST", "/api/lamport") => {
                parsed::<Vec<_>>(body, "schedule").and_then(|steps| made(timestamps::lamport(&steps)))
            }
            ("POST", "/api/commit-wait") => {
                parsed(body, "clocks").map(|clocks| Answer::json(&timestamps::commit_wait(clocks)))
            }
            ("POST", "/api/run") => self.run(body, observer),
            ("POST", "/api/swarm") => parsed(body, "cell").and_then(swarm),
            ("POST", "/api/flp") => parsed(body, "schedule").and_then(|asked| made(flp::play(&asked))),
            ("POST", "/api/transfer") => {
                parsed(body, "transfer").and_then(|asked| made(transfer::recordings(&asked)))
            }
            ("POST", "/api/paused-holder") => parsed(body, "run")
                .map(|PausedHolder { fenced, pause }| Answer::json(&paused_holder::record(fenced, pause))),
            ("POST", "/api/history") => {
                verdicts::judged_file(body, query == "recorded", self.clock).map(|view| Answer::json(&view))
            }
            ("POST", "/api/history/run") => self.run_history(body),
            ("POST", "/api/history/contradiction") => self.contradiction(body),
            (_, path) if path.starts_with("/api/live") || path.starts_with("/api/history/live") => {
                Err((StatusCode::NOT_FOUND, NO_LIVE.into()))
            }
            _ => Err((StatusCode::NOT_FOUND, format!("there is no request {method} {path}"))),
        };
        answer.unwrap_or_else(Answer::refusal)
    }

    /// Returns the available features.
    fn about(&self) -> Answer {
        Answer::json(&json!({
            "synod": env!("CARGO_PKG_VERSION"),
            "trace-format": TRACE_VERSION,
            "live": self.is_live,
        }))
    }

    fn run(&self, body: &[u8], observer: Observer<'_>) -> Result<Answer, Refused> {
        let script = std::str::from_utf8(body).map_err(|_| bad("the script is not UTF-8 text"))?;
        Ok(match self.runs.run(script, observer) {
            Ok(trace) => Answer::json(trace.header()),
            Err(error) => Answer { status: StatusCode::BAD_REQUEST, ..Answer::json(&error) },
        })
    }

    fn events(&self, query: &str) -> Result<Answer, Refused> {
        let window: Window = serde_urlencoded::from_str(query).map_err(|error| bad(error.to_string()))?;
        let trace = self.runs.by_hash(&window.run).ok_or_else(no_run)?;
        if window.from > window.to {
            return Err(bad("the window ends before it begins: from > to"));
        }
        let body = trace.window(window.from, window.to);
        Ok(Answer { status: StatusCode::OK, kind: "application/json", body })
    }

    /// Returns the time of an answer in a run that contradicts linearizability. The body is the run's hash.
    fn contradiction(&self, body: &[u8]) -> Result<Answer, Refused> {
        let trace = self.runs.by_hash(&String::from_utf8_lossy(body)).ok_or_else(no_run)?;
        let time = trace.history().map_or(Ok(None), |history| verdicts::contradicted_at(history, self.clock));
        Ok(Answer::json(&time?))
    }

    /// Checks the history of a simulation run.
    fn run_history(&self, body: &[u8]) -> Result<Answer, Refused> {
        let asked: RunHistory = parsed(body, "run")?;
        let trace = self.runs.by_hash(&asked.run).ok_or_else(no_run)?;
        let none = "the clients of this run have no history";
        let history = trace.history().ok_or((StatusCode::NOT_FOUND, none.to_owned()))?;
        let view = match asked.until {
            None => verdicts::judged(history, self.clock),
            Some(t) => verdicts::judged(&verdicts::until(history, t), self.clock),
        };
        Ok(Answer::json(&view?))
    }
}

#[derive(Deserialize)]
struct Window {
    run: String,
    from: u64,
    to: u64,
}

/// Request for the run with a paused holder of a lock.
#[derive(Deserialize)]
struct PausedHolder {
    /// True if the account checks fencing tokens.
    fenced: bool,
    /// Seconds in which the first holder is paused.
    pause: Range<u64>,
}

/// Request for the history of a run.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RunHistory {
    /// Hash of the run.
    run: String,
    /// Time in nanoseconds up to which operations count; all if missing.
    until: Option<u64>,
}

/// A cell of the fault matrix: protocol, fault, and the seed of one run.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CellRun {
    protocol: String,
    fault: String,
    seed: u64,
    /// Number of members.
    nodes: u8,
    /// Duration of the run in nanoseconds.
    until: u64,
}

/// Measures each consistency level, strongest first, while one of three members is cut off for a second.
fn partitioned() -> [Cap; 4] {
    let scenario = CapScenario { partition: Duration::from_secs(1), ..CapScenario::default() };
    Level::ALL.map(|level| cap(level, &scenario))
}

/// Returns the script for a seed of the fault matrix.
fn swarm(cell: CellRun) -> Result<Answer, Refused> {
    let only = Some(cell.fault.parse::<Fault>().map_err(|why| bad(why.to_string()))?);
    if !(1..=NODES_MAX).contains(&cell.nodes) {
        return Err(bad(format!("the number of nodes is out of range: use 1 to {NODES_MAX}")));
    }
    let until = Span(cell.until.min(RUN_TIME_MAX.0));
    let swarm = Swarm { protocol: cell.protocol, nodes: cell.nodes, until, only };
    let body = synod_sim::swarm(cell.seed, &swarm).to_string();
    Ok(Answer { status: StatusCode::OK, kind: "text/plain; charset=utf-8", body })
}

fn bad(why: impl Into<String>) -> Refused {
    (StatusCode::BAD_REQUEST, why.into())
}

fn no_run() -> Refused {
    let why = "this run is no longer stored: send its script again (POST /api/run)";
    (StatusCode::NOT_FOUND, why.into())
}

/// Parses a JSON body, which describes `what`.
fn parsed<T: DeserializeOwned>(body: &[u8], what: &str) -> Result<T, Refused> {
    serde_json::from_slice(body).map_err(|error| bad(format!("invalid {what}: {error}")))
}

fn made(result: Result<impl Serialize, String>) -> Result<Answer, Refused> {
    result.map(|value| Answer::json(&value)).map_err(bad)
}
