//! The verbs that this world adds to the language of [`golden`] scripts.
//!
//! The orchestrator is o. Banks are b1, b2 and b3. Their accounts a, b and c hold 100 each.
//!
//! | command | effect |
//! |---|---|
//! | `start 2` | starts an orchestrator and two banks |
//! | `limit sagas 1`, `limit calls 1` | before `start`: sets a limit for each bank |
//! | `step out debit a 30`, `step in credit b =out after out` | adds a step to the next plan: its name, the action and the amount (`=out`: as much as step out moved), and the steps before it; its compensation is the opposite |
//! | `step all sweep a` | takes all money |
//! | … `pivot`, `person`, `forever` | at the end of a step: it is the pivot, it waits for manual intervention, it has no compensation |
//! | … `timeout 30s`, `deadline 1s` | at the end of a step: replaces one of the timeouts in [`RETRY`] |
//! | … `person-in-time` | at the end of a step: it waits for an approval until its deadline |
//! | `timer nap 10s`, `timer nap until 5000`, `approval review` | adds a step without an action, with the same endings |
//! | `tick 1s` | before `start`: the orchestrator records its clock |
//! | `clock 5000` | the host reports the time of its wall clock |
//! | `approve s review 30`, `approve s out`, `refuse s review`, `skip s nap` | a person ends a wait |
//! | `begin s` | begins a saga of these steps, called s |
//! | `cancel s`, `resume s out` | cancels the saga; resumes a step after manual intervention |
//! | `resolve s out done 30`, `resolve s out undone` | an operator states the result of a step |
//! | `answer b1 s out 500`, `answer b1 s out 202` | the bank answers the action with this HTTP status |
//! | `answer b1 s out in-doubt` | the bank answers that it cannot tell if it has acted |
//! | `answer b1 s out rejected-422`, `answer b1 s out unsent` | a gateway refuses this attempt with this status; it cannot be sent |
//! | `answer b1 s out oversized` | the bank answers that it has acted, with an output that is too large |
//! | `report b1 s out 30` | the bank reports the output of an action that it had accepted |
//! | `checkpoint o` | o replaces its records by a checkpoint |
//! | `expect …` | see [`Runner::expect`] |

use super::subject::{
    Amount, Config, Failure, Intervention, Message, Movement, Outcome as SagaOutcome, Plan, Request, SagaId,
    Step, StepState, Wait,
};
use super::world::{ORCHESTRATOR, RETRY, World, intervention};
use crate::driver::Driver;
use crate::driver::golden::{self, Outcome, Verbs, check, duration, list, number, numbered, same};
use bytes::Bytes;
use litemap::LiteMap;
use synod_protocols::log::Ticket;
use synod_protocols::types::NodeId;
use synod_protocols::{Describe, Input, Wire};

/// Runs a script. An error names the line, and says what was found.
pub fn run(text: &str) -> Outcome {
    golden::run(
        Runner { world: None, config: Config::default(), names: LiteMap::new(), steps: Vec::new() },
        text,
    )
}

struct Runner {
    world: Option<World>,
    config: Config,
    names: LiteMap<String, Ticket>,
    steps: Vec<Step>,
}

impl Verbs for Runner {
    type World = World;

    fn world(&mut self) -> Option<&mut World> {
        self.world.as_mut()
    }

    fn node(word: &str) -> Result<NodeId, String> {
        match word {
            "o" => Ok(ORCHESTRATOR),
            _ => numbered(word, 'b').ok_or_else(|| format!("`{word}` is not a machine")),
        }
    }

    fn command(&mut self, words: &[&str]) -> Outcome {
        match words {
            ["start", banks] => {
                let mut world = World::new(number(banks)?, self.config);
                world.network.trace = Some(String::new());
                self.world = Some(world);
            }
            ["step", rest @ ..] => self.steps.push(step(rest)?),
            ["timer", name, "until", time_ms, rest @ ..] => {
                self.steps.push(waiting(name, Wait::Until { time_ms: number(time_ms)? }, rest)?);
            }
            ["timer", name, span, rest @ ..] => {
                self.steps.push(waiting(name, Wait::For { duration: duration(span)? }, rest)?);
            }
            ["approval", name, rest @ ..] => self.steps.push(waiting(name, Wait::Approval, rest)?),
            ["tick", span] => self.config.tick = Some(duration(span)?),
            ["clock", time_ms] => {
                let request = Request::WallClock { time_ms: number(time_ms)? };
                self.started()?.ask(|_| request);
            }
            ["begin", name] => {
                let plan = Plan::new(std::mem::take(&mut self.steps));
                self.ask(name, |ticket| Request::Begin { ticket, plan })?;
            }
            ["limit", "sagas", value] => self.config.limits.sagas_max = number(value)? as usize,
            ["limit", "calls", value] => self.config.limits.calls_max = number(value)? as usize,
            ["cancel" | "resume" | "resolve" | "approve" | "refuse" | "skip", name, rest @ ..] => {
                let what = match (words[0], rest) {
                    ("cancel", []) => Intervention::Cancel,
                    ("resume", [step]) => Intervention::Resume { step: (*step).into() },
                    ("approve", [step]) => {
                        Intervention::Approve { step: (*step).into(), value: Bytes::new() }
                    }
                    ("approve", [step, value]) => {
                        Intervention::Approve { step: (*step).into(), value: number(value)?.to_bytes() }
                    }
                    ("refuse", [step]) => Intervention::Refuse { step: (*step).into(), why: "no".into() },
                    ("skip", [step]) => Intervention::SkipWait { step: (*step).into() },
                    ("resolve", [step, "undone"]) => Intervention::Undone { step: (*step).into() },
                    ("resolve", [step, "done", moved]) => {
                        Intervention::Done { step: (*step).into(), output: number(moved)?.to_bytes() }
                    }
                    _ => return golden::unknown(),
                };
                let saga = self.saga(name)?;
                self.ask(words[0], |ticket| intervention(ticket, saga, what))?;
            }
            ["answer", bank, name, step, status] => {
                let from = Self::node(bank)?;
                let message = answer(self.saga(name)?, step, status)?;
                self.started()?.step(ORCHESTRATOR, Input::Message { from, message });
            }
            ["report", bank, name, step, moved] => {
                let from = Self::node(bank)?;
                let saga = self.saga(name)?;
                let output = number(moved)?.to_bytes();
                let message = Message::Acted { saga, step: (*step).into(), output };
                self.ask("report", |ticket| Request::Report { ticket, from, message })?;
            }
            ["checkpoint", "o"] => self.started()?.checkpoint(),
            ["expect", rest @ ..] => return self.expect(rest),
            _ => return golden::unknown(),
        }
        Ok(())
    }
}

impl Runner {
    fn started(&mut self) -> Result<&mut World, String> {
        self.world.as_mut().ok_or_else(|| "a script begins with `start`".into())
    }

    /// Makes a request, and remembers it under a name.
    fn ask(&mut self, name: &str, request: impl FnOnce(Ticket) -> Request) -> Outcome {
        let ticket = self.started()?.ask(request);
        self.names.insert(name.into(), ticket);
        Ok(())
    }

    fn saga(&mut self, name: &str) -> Result<SagaId, String> {
        let ticket = *self.names.get(name).ok_or_else(|| format!("there is no {name}"))?;
        self.started()?.asked[&ticket].saga.ok_or_else(|| format!("{name} was not begun"))
    }

    /// | expectation | what must hold |
    /// |---|---|
    /// | `expect s done`, `expect s compensated [why]`, `expect s open`, `expect s refused Cycle` | what the client knows |
    /// | `expect s paused out` | the client was told that step out waits for manual intervention |
    /// | `expect s step out started` | the state of a step: pending, started, done, refused, undoing or undone |
    /// | `expect s step out stuck`, `expect s step out attempts 2` | the step needs an operator; it has failed twice |
    /// | `expect a 70` | the balance that everybody sees |
    /// | `expect given b1 Compensate out=30` | the outputs in the latest such message in flight to the bank |
    /// | `expect floors b1 1 3` | the floor of all sagas and that of the bank, in the latest action in flight to it |
    fn expect(&mut self, words: &[&str]) -> Outcome {
        let world = self.started()?;
        match words {
            ["given", to, kind, wanted @ ..] => {
                let messages = world.network.flight.between(ORCHESTRATOR, Self::node(to)?);
                let message = messages.rev().find(|message| message.name() == *kind);
                let (Some(Message::Act { given, .. }) | Some(Message::Compensate { given, .. })) = message
                else {
                    return Err("there is no such message".into());
                };
                let given = given.iter().map(|given| {
                    let moved = u64::from_bytes(given.output.clone()).expect("a bank's output is a number");
                    format!("{}={moved}", given.step)
                });
                same(list(given), wanted.join(" "))
            }
            ["floors", to, wanted @ ..] => {
                match world.network.flight.between(ORCHESTRATOR, Self::node(to)?).next_back() {
                    Some(Message::Act { floor, service_floor, .. }) => {
                        same(format!("{} {}", floor.0, service_floor.saga.0), wanted.join(" "))
                    }
                    _ => Err("there is no such message".into()),
                }
            }
            [account, wanted] if wanted.parse::<u64>().is_ok() => {
                same(world.balance(bank_of(account)).to_string(), wanted)
            }
            [name, "step", step, wanted @ ..] => {
                let saga = self.saga(name)?;
                let sagas = self.started()?.orchestrator().ok_or("the orchestrator is down")?.sagas();
                let saga = sagas.get(&saga).ok_or("the saga has ended")?;
                let place = saga.plan.steps.iter().position(|planned| planned.name == *step);
                let progress = &saga.steps[place.ok_or("the saga has no such step")?];
                match wanted {
                    ["stuck"] => return check(progress.is_stuck(), || format!("found `{progress:?}`")),
                    ["attempts", wanted] => return same(progress.attempts.to_string(), wanted),
                    _ => {}
                }
                let found = match progress.state {
                    StepState::Pending => "pending",
                    StepState::Started => "started",
                    StepState::Done { .. } => "done",
                    StepState::Refused => "refused",
                    StepState::Undoing { .. } => "undoing",
                    StepState::Undone => "undone",
                };
                same(found, wanted.join(" "))
            }
            [name, wanted @ ..] => self.expect_of_saga(name, wanted),
            [] => Err("expect what?".into()),
        }
    }

    fn expect_of_saga(&mut self, name: &str, wanted: &[&str]) -> Outcome {
        let ticket = *self.names.get(name).ok_or_else(|| format!("there is no {name}"))?;
        let asked = &self.started()?.asked[&ticket];
        let found = match (&asked.outcome, &asked.refused) {
            (Some(SagaOutcome::Done), _) => "done".into(),
            (Some(SagaOutcome::Compensated { why }), _) => format!("compensated {why}"),
            (None, Some(why)) => format!("refused {why}"),
            (None, None) => "open".to_owned(),
        };
        let holds = match wanted {
            ["paused", step] => {
                return check(asked.paused.contains(*step), || format!("found `{:?}`", asked.paused));
            }
            [state] => found.starts_with(state),
            [state, why @ ..] => found.starts_with(state) && found.contains(&why.join(" ")),
            [] => false,
        };
        check(holds, || format!("found `{found}`"))
    }
}

fn answer(saga: SagaId, step: &str, status: &str) -> Result<Message, String> {
    let step = step.to_owned();
    let why = format!("status {status}");
    let failure = match status {
        "oversized" => {
            return Ok(Message::ActedWithoutOutput { saga, step, why, substitute: 0_u64.to_bytes() });
        }
        "202" => Failure::Pending,
        "in-doubt" => Failure::InDoubt { status: 500, why },
        "unsent" => Failure::Unsent { why },
        status => match status.strip_prefix("rejected-") {
            Some(status) => Failure::Rejected { status: number(status)?, why, retry_after_ms: None },
            None => Failure::Error { status: number(status)?, why },
        },
    };
    Ok(Message::Failed { saga, step, is_compensation: false, failure })
}

fn step(words: &[&str]) -> Result<Step, String> {
    let [name, what, account, rest @ ..] = words else { return Err("a step is NAME WHAT ACCOUNT".into()) };
    let (amount, rest) = match (*what, rest) {
        ("sweep", rest) => (Amount::Fixed { units: 0 }, rest),
        (_, [amount, rest @ ..]) => match amount.strip_prefix('=') {
            Some(step) => (Amount::Output { step: step.into() }, rest),
            None => (Amount::Fixed { units: number(amount)? }, rest),
        },
        _ => return Err("how much?".into()),
    };
    let account = (*account).to_owned();
    let bank = bank_of(&account);
    let own = Amount::Output { step: (*name).into() };
    let (action, undo) = match *what {
        "debit" => {
            (Movement::Debit { account: account.clone(), amount }, Movement::Credit { account, amount: own })
        }
        "credit" => {
            (Movement::Credit { account: account.clone(), amount }, Movement::Debit { account, amount: own })
        }
        "sweep" => (Movement::Sweep { account: account.clone() }, Movement::Credit { account, amount: own }),
        _ => return Err(format!("a bank cannot {what}")),
    };
    with_endings(Step::new(name, bank, action.to_bytes(), undo.to_bytes()), rest)
}

fn waiting(name: &str, wait: Wait, rest: &[&str]) -> Result<Step, String> {
    with_endings(
        Step { wait, compensation: None, ..Step::new(name, bank_of("a"), Bytes::new(), Bytes::new()) },
        rest,
    )
}

fn with_endings(mut step: Step, rest: &[&str]) -> Result<Step, String> {
    step.retry = RETRY;
    let mut words = rest.iter();
    while let Some(word) = words.next() {
        match *word {
            "after" => {
                let names = words.next().ok_or("after what?")?;
                step.after = names.split(',').map(String::from).collect();
            }
            "pivot" => (step.is_pivot, step.compensation) = (true, None),
            "timeout" => step.retry.timeout = duration(words.next().ok_or("which timeout?")?)?,
            "deadline" => step.retry.deadline = duration(words.next().ok_or("which deadline?")?)?,
            "person" => step.wait = Wait::Person,
            "person-in-time" => step.wait = Wait::PersonInTime,
            "forever" => step.compensation = None,
            _ => return Err(format!("what is `{word}`?")),
        }
    }
    Ok(step)
}

fn bank_of(account: &str) -> NodeId {
    NodeId(u64::from(account.as_bytes()[0].saturating_sub(b'a')) + 1)
}
