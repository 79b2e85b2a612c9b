//! Schedules the HTTP and TCP checks of this member's node, and stores their results. The host has the
//! sockets.

use super::read_state;
use super::retry::Retry;
use crate::member::{Completion, Context, Effect, Job, TaskId};
use std::collections::BTreeMap;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_consul::{Agent, Command, HttpProbe, Probe, Query, Status, Thresholds, WaiterId};
use synod_protocols::Time;
use synod_protocols::log::Ticket;

/// Minimum time between two writes that change only the output. Outputs often contain a time.
const OUTPUT_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum time between two reads of all checks.
const RELOAD_PAUSE: Duration = Duration::from_millis(200);
/// Ratio of that pause to the duration of the read, so that many checks do not occupy the member.
const RELOAD_FACTOR: u32 = 10;

/// One run of a check. The member abandons it after the check's timeout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeRequest {
    /// URL for HTTP, otherwise host and port.
    pub target: String,
    /// The request. `None` for a TCP check.
    pub http: Option<HttpProbe>,
}

/// The result of a [`ProbeRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeResult {
    /// The status, before the check's thresholds.
    pub status: Status,
    /// Text for people.
    pub output: String,
}

/// A check with the job that runs it.
pub(super) struct Scheduled {
    probe: Probe,
    runner: TaskId,
}

/// The job that keeps one [`Runner`] for each check of the node.
pub(super) struct Scheduler {
    node: String,
    reloads_at: Time,
    waiter: Option<WaiterId>,
}

impl Scheduler {
    pub(super) fn new(agent: &Agent) -> Scheduler {
        Scheduler { node: agent.node.clone(), reloads_at: Time::ZERO, waiter: None }
    }

    fn schedule(&self, cx: &mut Context<'_>, probes: BTreeMap<String, Probe>) {
        let checks = &mut cx.services.consul.checks;
        checks.retain(|id, scheduled| {
            let is_current = probes.get(id) == Some(&scheduled.probe);
            if !is_current {
                cx.tasks.defer(scheduled.runner);
            }
            is_current
        });
        for (id, probe) in probes {
            checks.entry(id).or_insert_with_key(|id| Scheduled {
                probe,
                runner: cx.tasks.spawn(Runner::new(&self.node, id)),
            });
        }
    }
}

impl Job for Scheduler {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !self.waiter.as_ref().is_some_and(|waiter| cx.services.consul.waiters.contains(waiter)) {
            ready!(cx.until(self.reloads_at));
            let (began, _) = cx.env.unchecked_clocks();
            if let Ok(probes) = read_state(cx, |consul| consul.probes(&self.node)) {
                self.schedule(cx, probes);
                let query = Query::NodeChecks(self.node.clone());
                self.waiter = Some(cx.services.consul.waiters.insert(&query, cx.task.id));
            }
            let (ended, _) = cx.env.unchecked_clocks();
            self.reloads_at = cx.now + RELOAD_PAUSE.max(ended.since(began) * RELOAD_FACTOR);
        }
        Poll::Pending
    }
}

/// The job that runs one check, until its definition changes.
struct Runner {
    node: String,
    id: String,
    /// Numbers of consecutive results. One of them is 0.
    successes: u64,
    failures: u64,
    output_due_at: Time,
    stage: Stage,
}

enum Stage {
    Paused(Time),
    Probing { ticket: Ticket, deadline: Time },
    Storing(Box<Command>, Retry),
}

impl Job for Runner {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let scheduled = cx.services.consul.checks.get(&self.id).filter(|it| it.runner == cx.task.id);
        let probe = scheduled.map(|it| it.probe.clone());
        let Some(probe @ Probe::Connect { target, http, interval_ms, timeout_ms, thresholds }) = &probe
        else {
            cx.services.consul.probes.release(cx.task.id, cx.tasks);
            return Poll::Ready(());
        };
        let timeout = Duration::from_millis(*timeout_ms).max(Duration::from_millis(1));

        loop {
            let pause = Stage::Paused(cx.now + Duration::from_millis(*interval_ms));
            self.stage = match &mut self.stage {
                Stage::Paused(until) => {
                    ready!(cx.until(*until));
                    ready!(cx.services.consul.probes.acquire(cx.task.id));
                    let request = ProbeRequest { target: target.clone(), http: http.clone() };
                    Stage::Probing { ticket: cx.start(Effect::Probe(request)), deadline: cx.now + timeout }
                }
                Stage::Probing { ticket, deadline } => {
                    let result = ready!(await_probe(cx, *ticket, *deadline)).unwrap_or_else(|| ProbeResult {
                        status: Status::Critical,
                        output: format!("no answer within {timeout:?}"),
                    });
                    cx.services.consul.probes.release(cx.task.id, cx.tasks);
                    cx.services.consul.probes_finished += 1;
                    let update = if self.count(result.status, *thresholds) {
                        self.update(cx, probe, result)
                    } else {
                        None
                    };
                    update.map_or(pause, |update| Stage::Storing(Box::new(update), Retry::default()))
                }
                Stage::Storing(update, retry) => {
                    // After a failure, the next run finds the same difference.
                    let users = cx.state().users().checked();
                    if let Ok(Ok(_)) = ready!(retry.propose(cx, update, users)) {
                        self.output_due_at = cx.now + OUTPUT_INTERVAL;
                    }
                    pause
                }
            };
        }
    }
}

impl Runner {
    fn new(node: &str, id: &str) -> Runner {
        Runner {
            node: node.to_owned(),
            id: id.to_owned(),
            successes: 0,
            failures: 0,
            output_due_at: Time::ZERO,
            stage: Stage::Paused(Time::ZERO),
        }
    }

    /// Counts a result, and returns true if it has reached its threshold.
    fn count(&mut self, status: Status, thresholds: Thresholds) -> bool {
        if status == Status::Critical {
            self.successes = 0;
            self.failures += 1;
            self.failures >= thresholds.failures
        } else {
            self.failures = 0;
            self.successes += 1;
            self.successes >= thresholds.successes
        }
    }

    /// Returns the command that stores a result, if that differs from the stored one.
    fn update(&self, cx: &mut Context<'_>, probe: &Probe, result: ProbeResult) -> Option<Command> {
        let ProbeResult { status, output } = result;
        let old = read_state(cx, |consul| consul.check(&self.node, &self.id)).ok()??;
        let has_new_output = old.output.is_empty() || old.output != output && cx.now >= self.output_due_at;
        (old.status != status || has_new_output).then(|| Command::UpdateCheck {
            node: self.node.clone(),
            id: self.id.clone(),
            status,
            output,
            probe: Some(probe.clone()),
        })
    }
}

/// Waits for the result of a probe. Returns `None` at the deadline.
fn await_probe(cx: &mut Context<'_>, ticket: Ticket, deadline: Time) -> Poll<Option<ProbeResult>> {
    match cx.completion(ticket) {
        Poll::Ready(Completion::Probed(result)) => Poll::Ready(Some(result)),
        Poll::Ready(other) => unreachable!("the host completes a probe in kind: {other:?}"),
        Poll::Pending => {
            ready!(cx.until(deadline));
            cx.forget(ticket);
            Poll::Ready(None)
        }
    }
}
