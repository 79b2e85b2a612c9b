//! Simulation runs: their budget, and a cache.

use crate::lessons;
use crate::trace::Trace;
use serde::Serialize;
use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, PoisonError};
use synod_sim::{Event, Script, Sink, Span};

/// Maximum number of cached runs.
pub const CACHE_RUNS_MAX: usize = 32;

/// Maximum size of all cached events in bytes. The newest run is kept even if it is larger.
pub const CACHE_BYTES_MAX: usize = 256 << 20;

/// Maximum virtual time of a run.
pub const RUN_TIME_MAX: Span = Span::secs(600);

/// Maximum size of a run's events in bytes. The whole trace is held in memory. A longer run is an error.
pub const RUN_BYTES_MAX: usize = 128 << 20;

/// An error in a simulation script.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ScriptError {
    /// The problem and how to fix it.
    pub error: String,
    /// Line number, counted from 1; 0 if the error concerns the whole script.
    pub line: usize,
}

/// Observer of a simulation. It is called before each step with the progress in percent: of the virtual time,
/// or of the maximum size of the events if that is reached earlier. `Break` cancels the simulation.
pub type Observer<'a> = &'a dyn Fn(u32) -> ControlFlow<()>;

/// Records a run until its observer cancels it or its events are too large.
struct Recorder<'a> {
    events: synod_sim::Trace,
    observer: Observer<'a>,
    until: Span,
    /// Percentage of the virtual time that has passed.
    percent: u32,
    bytes_max: usize,
}

impl Recorder<'_> {
    fn is_full(&self) -> bool {
        self.events.lines().len() >= self.bytes_max || self.events.left_out() > 0
    }

    fn progress(&self) -> u32 {
        let filled = self.events.lines().len() as u64 * 100 / self.bytes_max.max(1) as u64;
        self.percent.max(filled.min(99) as u32)
    }
}

impl Sink for Recorder<'_> {
    fn wants_events(&self) -> bool {
        true
    }

    fn event(&mut self, t: u64, event: &Event<'_>) {
        self.percent = (t * 100 / self.until.0.max(1)) as u32;
        self.events.event(t, event);
    }

    fn is_closed(&self) -> bool {
        (self.observer)(self.progress()).is_break() || self.is_full()
    }
}

/// Recent runs with their scripts, least recently used first.
#[derive(Default)]
pub(crate) struct Runs {
    kept: Mutex<VecDeque<(String, Arc<Trace>)>>,
}

impl Runs {
    /// Returns the run of a script, from the cache or by simulating it.
    pub(crate) fn run(&self, script: &str, observer: Observer<'_>) -> Result<Arc<Trace>, ScriptError> {
        if let Some(trace) = self.find(|kept, _| kept == script) {
            return Ok(trace);
        }
        let trace = Arc::new(simulate_observed(script, observer, RUN_BYTES_MAX)?);
        self.keep(script.to_owned(), Arc::clone(&trace));
        Ok(trace)
    }

    /// Returns the run with this hash if it is cached.
    pub(crate) fn by_hash(&self, hash: &str) -> Option<Arc<Trace>> {
        self.find(|_, trace| trace.hash() == hash)
    }

    fn find(&self, wanted: impl Fn(&str, &Trace) -> bool) -> Option<Arc<Trace>> {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        let place = kept.iter().position(|(script, trace)| wanted(script, trace))?;
        let run = kept.remove(place)?;
        let trace = Arc::clone(&run.1);
        kept.push_back(run);
        Some(trace)
    }

    fn keep(&self, script: String, trace: Arc<Trace>) {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        kept.retain(|(other, _)| *other != script);
        kept.push_back((script, trace));
        let mut bytes: usize = kept.iter().map(|(_, trace)| trace.bytes()).sum();
        while kept.len() > 1 && (kept.len() > CACHE_RUNS_MAX || bytes > CACHE_BYTES_MAX) {
            let Some((_, oldest)) = kept.pop_front() else { break };
            bytes -= oldest.bytes();
        }
    }
}

/// Runs a script in the simulator, on its protocol or lesson ([`LESSONS`](crate::LESSONS)).
///
/// # Errors
/// [`ScriptError`] if the script is invalid or names an unknown protocol, or if the run exceeds
/// [`RUN_TIME_MAX`] or [`RUN_BYTES_MAX`].
pub fn simulate(text: &str) -> Result<Trace, ScriptError> {
    simulate_observed(text, &|_| ControlFlow::Continue(()), RUN_BYTES_MAX)
}

fn simulate_observed(text: &str, observer: Observer<'_>, bytes_max: usize) -> Result<Trace, ScriptError> {
    let script: Script = text
        .parse()
        .map_err(|error: synod_sim::ScriptError| ScriptError { error: error.problem, line: error.line })?;
    if script.until > RUN_TIME_MAX {
        let error = format!(
            "this run takes {}, but the page shows at most {RUN_TIME_MAX}: use `synod sim` for longer runs",
            script.until
        );
        return Err(ScriptError { error, line: line_of(text, "for") });
    }
    let events = synod_sim::Trace::new();
    let until = script.until;
    let mut recorder = Recorder { events, observer, until, percent: 0, bytes_max };
    let outcome = lessons::run(&script, &mut recorder).map_err(|error| {
        let keyword = if script.schedule.is_some() { "schedule" } else { "protocol" };
        ScriptError { error: error.to_string(), line: line_of(text, keyword) }
    })?;
    if recorder.is_full() {
        let error = format!(
            "the run has too many events to be shown: {} MiB after {}% of its time. Shorten it with `for`, or \
             use `synod sim`, which has no such limit",
            bytes_max >> 20,
            recorder.percent
        );
        return Err(ScriptError { error, line: line_of(text, "for") });
    }
    if recorder.is_closed() {
        return Err(ScriptError { error: "the simulation was cancelled".into(), line: 0 });
    }
    let events = recorder.events;
    let lines = events.lines().lines().map(Box::from);
    let trace = Trace::new(events.header(&outcome), lines)
        .map_err(|error| ScriptError { error: error.to_string(), line: 0 })?;
    Ok(trace.with_history(outcome.history))
}

/// Number of the line that starts with this word, counted from 1; 0 if there is none.
fn line_of(text: &str, word: &str) -> usize {
    text.lines().position(|line| line.split_whitespace().next() == Some(word)).map_or(0, |place| place + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    const SCRIPT: &str = "synod-script 1\nnodes 3\nfor 10s\nclients 2 every 10ms keys 2\n";

    #[test]
    fn a_run_that_exceeds_its_budget_ends_early_and_names_the_line_to_change() {
        let seen = Cell::new(0);
        let observer = |percent| {
            seen.set(percent);
            ControlFlow::Continue(())
        };
        let error = simulate_observed(SCRIPT, &observer, 1 << 20).err();
        let error = error.expect("10 s have more than 1 MiB of events");
        assert!(error.error.contains("1 MiB after"), "{error:?}");
        assert_eq!(error.line, 3);
        assert_eq!(seen.get(), 99, "the progress is that of the budget");
    }

    #[test]
    fn a_cancelled_run_takes_no_steps() {
        let seen = Cell::new(0);
        let observer = |percent| {
            seen.set(percent);
            ControlFlow::Break(())
        };
        let error = simulate_observed(SCRIPT, &observer, RUN_BYTES_MAX).err().expect("it was cancelled");
        assert!(error.error.contains("cancelled"), "{error:?}");
        assert_eq!(seen.get(), 0);
    }
}
