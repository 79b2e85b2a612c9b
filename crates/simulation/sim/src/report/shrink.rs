//! Reduces a failing script: fewer members, faults and client operations, and a shorter run. The result must
//! violate the same property. It is small enough to read, and useful as a regression test.
//!
//! Actions are removed by delta debugging (Zeller and Hildebrandt, "Simplifying and isolating
//! failure-inducing input", TSE 2002): first in large parts, then in small ones, until no single line can be
//! removed. Other settings are simplified one at a time. A candidate is accepted only if its own run violates
//! the same property.

use crate::report::outcome::Outcome;
use crate::script::units::Span;
use crate::script::{Action, Delay, HandOperation, Limits, Member, Mix, Script, Target, Timed, Transport};
use synod_check::history::Operation;

/// Maximum number of client operations that replace a workload.
const WRITTEN_OUT_MAX: usize = 60;

/// Number of seeds tried for each large change.
const RESEEDINGS: u64 = 40;

/// Returns the first violated property, or `None` if the run passed.
pub fn broken(outcome: &Outcome) -> Option<&'static str> {
    if outcome.passed() {
        return None;
    }
    // Safety violations are more important than missing progress.
    let safety = outcome.verdict.violations.iter().find(|violation| violation.promise != "progress");
    Some(match safety.or(outcome.verdict.violations.first()) {
        Some(violation) if !outcome.verdict.safe || violation.promise == "progress" => violation.promise,
        _ => "linearizability",
    })
}

/// A script that no single reduction step makes smaller.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The reduced script.
    pub script: Script,
    /// The violated property, which is the same as for the original script.
    pub promise: &'static str,
    /// Number of runs that the reduction needed.
    pub runs: u64,
}

/// Reduces a failing script. Returns `None` if the script does not fail.
///
/// `run` runs a candidate. `watch` is called for each accepted candidate, with the number of runs so far. If
/// it returns false, the reduction stops.
pub fn shrink(
    script: &Script,
    mut run: impl FnMut(&Script) -> Outcome,
    mut watch: impl FnMut(&Script, u64) -> bool,
) -> Option<Shrunk> {
    shrink_with(script, &mut run, &mut watch)
}

fn shrink_with(
    script: &Script,
    run: &mut dyn FnMut(&Script) -> Outcome,
    watch: &mut dyn FnMut(&Script, u64) -> bool,
) -> Option<Shrunk> {
    let mut search = Search { best: script.clone(), promise: "", runs: 0, stopped: false, run, watch };
    search.promise = broken(&(search.run)(script))?;
    search.runs = 1;
    loop {
        let before = search.best.clone();
        search.end_early();
        search.make_plain();
        search.calm_clients();
        search.drop_members();
        search.begin_late();
        search.drop_actions();
        search.write_out_clients();
        search.round_times();
        if search.best == before || search.stopped {
            break;
        }
    }
    Some(Shrunk { script: search.best, promise: search.promise, runs: search.runs })
}

struct Search<'a> {
    best: Script,
    promise: &'static str,
    runs: u64,
    stopped: bool,
    run: &'a mut dyn FnMut(&Script) -> Outcome,
    watch: &'a mut dyn FnMut(&Script, u64) -> bool,
}

impl Search<'_> {
    /// Applies a change to the best script so far. Keeps the result and returns true if it still violates the
    /// property.
    fn attempt(&mut self, change: impl FnOnce(&mut Script)) -> bool {
        let mut candidate = self.best.clone();
        change(&mut candidate);
        self.accept(candidate)
    }

    fn accept(&mut self, candidate: Script) -> bool {
        // The candidate must be a valid script whose text parses back to the same script.
        if self.stopped || candidate == self.best || candidate.to_string().parse().as_ref() != Ok(&candidate)
        {
            return false;
        }
        self.runs += 1;
        if broken(&(self.run)(&candidate)) != Some(self.promise) {
            return false;
        }
        self.best = candidate;
        self.stopped = !(self.watch)(&self.best, self.runs);
        true
    }

    /// Like `attempt`, but also tries other seeds. A removed part may only have influenced the timing of
    /// other events.
    fn attempt_reseeded(&mut self, change: impl FnOnce(&mut Script)) -> bool {
        let mut changed = self.best.clone();
        change(&mut changed);
        self.accept_reseeded(&changed)
    }

    fn accept_reseeded(&mut self, changed: &Script) -> bool {
        *changed != self.best
            && (0..RESEEDINGS).any(|other| {
                self.accept(Script { seed: changed.seed.wrapping_add(other), ..changed.clone() })
            })
    }

    /// Removes everything after the violation.
    fn end_early(&mut self) {
        if self.promise != "progress" {
            self.attempt(|script| script.progress = None);
            self.runs += 1;
            let outcome = (self.run)(&self.best);
            if let Some(violation) = outcome.verdict.violations.iter().find(|v| v.promise == self.promise) {
                let end = Span(violation.t + 1_000_000);
                self.attempt(|script| cut_off(script, end));
            }
        }
        // Some violations are only detected at the end of a run, so shorter runs are also tried.
        for quarters in [1, 2, 3] {
            let end = Span(self.best.until.0 / 4 * quarters);
            if self.attempt(|script| cut_off(script, end)) {
                break;
            }
        }
    }

    /// Removes the first actions, and shifts the others to an earlier time.
    fn begin_late(&mut self) {
        let count = self.best.actions.len();
        let step = count.div_ceil(16).max(1);
        for keep in (1..count).step_by(step) {
            let dropped = count - keep;
            let lead = self.best.election.0;
            let shift = self.best.actions[dropped].at.0.saturating_sub(lead);
            let late = |script: &mut Script| {
                script.actions.drain(..dropped);
                script.actions.iter_mut().for_each(|timed| timed.at.0 -= shift);
                script.until.0 = script.until.0.saturating_sub(shift).max(1);
            };
            if self.attempt_reseeded(late) {
                return;
            }
        }
    }

    fn drop_actions(&mut self) {
        let mut chunk = self.best.actions.len().div_ceil(2).max(1);
        loop {
            let mut from = 0;
            while from < self.best.actions.len() {
                let to = (from + chunk).min(self.best.actions.len());
                if !self.attempt(|script| drop(script.actions.drain(from..to))) {
                    from = to;
                }
            }
            if chunk == 1 || self.stopped {
                return;
            }
            chunk = chunk.div_ceil(2);
        }
    }

    /// Removes the last members, and all actions that name them.
    fn drop_members(&mut self) {
        for nodes in 1..self.best.nodes {
            let fewer = |script: &mut Script| {
                script.nodes = nodes;
                script.actions.retain(|timed| members_of(&timed.action).all(|member| member.0 <= nodes));
            };
            if self.attempt_reseeded(fewer) {
                return;
            }
        }
    }

    fn calm_clients(&mut self) {
        self.attempt(|script| script.settle = None);
        for api in self.best.apis.clone() {
            self.attempt_reseeded(|script| _ = script.apis.remove(&api));
        }
        self.attempt(|script| script.wall_clocks = None);
        self.attempt_reseeded(|script| script.clients = None);
        self.attempt_reseeded(|script| script.mvcc = 0);
        self.attempt(|script| script.drills = None);
        self.attempt_reseeded(|script| script.leases = 0);
        self.attempt_reseeded(|script| script.watchers = 0);
        self.attempt_reseeded(|script| script.readers = 0);
        self.attempt_reseeded(|script| script.users = 0);
        self.attempt_reseeded(|script| script.auto_compaction = None);
        let Some(workload) = self.best.clients else { return };
        for clients in 1..workload.clients {
            if self.attempt_reseeded(|script| script.clients.iter_mut().for_each(|all| all.clients = clients))
            {
                break;
            }
        }
        for mix in [Mix { put: 1, get: 0, cas: 0, delete: 0 }, Mix { put: 1, get: 1, cas: 0, delete: 0 }] {
            if self.attempt_reseeded(|script| script.clients.iter_mut().for_each(|all| all.mix = mix)) {
                break;
            }
        }
        self.attempt_reseeded(|script| script.clients.iter_mut().for_each(|all| all.keys = 1));
        while self.attempt_reseeded(|script| {
            script.clients.iter_mut().for_each(|all| all.every = Span(all.every.0.saturating_mul(2)));
        }) {}
    }

    /// Replaces the workload by single client operations.
    fn write_out_clients(&mut self) {
        // Large values do not fit into a line.
        if self.best.clients.is_none() || self.best.mvcc > 0 {
            return;
        }
        self.runs += 1;
        let outcome = (self.run)(&self.best);
        let lines: Vec<Timed> = outcome.history.operations.iter().filter_map(manual).collect();
        if lines.len() > WRITTEN_OUT_MAX {
            return;
        }
        self.attempt(|script| {
            script.clients = None;
            script.actions.extend(lines);
            Timed::sort(&mut script.actions);
        });
    }

    /// Simplifies the settings: constant delays, default limits, and named members instead of `leader` and
    /// `follower`.
    fn make_plain(&mut self) {
        self.attempt_reseeded(|script| script.transport = Transport::Streams);
        self.attempt_reseeded(|script| script.limits = Limits::default());
        self.attempt_reseeded(|script| script.segment = Script::default().segment);
        let places: [fn(&mut Script) -> &mut Delay; 3] =
            [|script| &mut script.latency, |script| &mut script.detect, |script| &mut script.disk];
        for place in places {
            for part in [2, 8, 32] {
                self.attempt_reseeded(|script| {
                    let delay = place(script);
                    *delay = Delay::Fixed(within(*delay, part));
                });
            }
        }
        for target in [Target::Leader, Target::Follower] {
            // A named member is easier to follow than the current leader.
            let is_named = |timed: &Timed| target_of(&mut timed.action.clone()).copied() == Some(target);
            let named = self.best.actions.iter().position(is_named);
            let Some(at) = named else { continue };
            for member in 1..=self.best.nodes {
                let name = |script: &mut Script| {
                    let target = target_of(&mut script.actions[at].action);
                    target.into_iter().for_each(|target| *target = Target::Node(Member(member)));
                };
                if self.attempt(name) {
                    break;
                }
            }
        }
    }

    fn round_times(&mut self) {
        for unit in [100_000_000, 10_000_000, 1_000_000, 100_000] {
            for at in 0..self.best.actions.len() {
                self.attempt(|script| {
                    let time = &mut script.actions[at].at;
                    time.0 = (time.0 + unit / 2) / unit * unit;
                    Timed::sort(&mut script.actions);
                });
            }
        }
    }
}

/// Returns the action that repeats a client's operation.
fn manual(operation: &Operation) -> Option<Timed> {
    let key = operation.call.key.as_deref()?.to_owned();
    let value = || operation.call.value.as_ref().map(|value| value.as_str().unwrap_or_default().to_owned());
    let what = match &*operation.call.op {
        "get" => HandOperation::Get(key),
        "delete" => HandOperation::Delete(key),
        _ => HandOperation::Put(key, value()?),
    };
    let member = operation.node.as_deref()?.strip_prefix('n')?.parse().ok().map(Member);
    Some(Timed { at: Span(operation.invoked.time?.0), action: Action::Client(member, what) })
}

fn cut_off(script: &mut Script, end: Span) {
    script.until = script.until.min(end);
    script.actions.retain(|timed| timed.at < end);
}

/// Returns a possible constant value for a delay: the median, or a point between the bounds.
fn within(delay: Delay, part: u64) -> Span {
    match delay {
        Delay::Fixed(span) | Delay::LogNormal { median: span, .. } => span,
        Delay::Uniform(low, high) => Span(low.0 + (high.0 - low.0) / part),
    }
}

/// Returns the members that an action names.
fn members_of(action: &Action) -> impl Iterator<Item = Member> {
    let text = action.to_string();
    let names: Vec<Member> = text
        .split(|c: char| !c.is_ascii_alphanumeric())
        .filter_map(|word| word.strip_prefix('n')?.parse().ok().map(Member))
        .collect();
    names.into_iter()
}

fn target_of(action: &mut Action) -> Option<&mut Target> {
    match action {
        Action::Crash(target)
        | Action::Restart(target)
        | Action::Pause(target)
        | Action::Resume(target)
        | Action::Isolate(target)
        | Action::Timeout(target)
        | Action::Twin(target)
        | Action::Swap(target)
        | Action::Clock(target, _)
        | Action::Disk(target, _) => Some(target),
        _ => None,
    }
}
