//! FLP impossibility, interactive: the user schedules the steps of single-decree Paxos, and sees which
//! decisions are still possible.

use serde::{Deserialize, Serialize};
use synod_sim::NodeId;
use synod_sim::Paxos;
use synod_sim::flp::{Configuration, MEMBERS, Step, Valence};

/// Maximum number of steps in a schedule.
pub(crate) const STEPS_MAX: usize = 1_000;
/// Maximum number of configurations explored to determine the valence of one configuration.
const PROOF_CONFIGURATIONS_MAX: usize = 4_000;
/// Initial proposals: n1 proposes 0, n2 proposes 1, and n3 only accepts.
const WISHES: [Option<bool>; MEMBERS] = [Some(false), Some(true), None];

/// A schedule from the initial configuration.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Schedule {
    steps: Vec<String>,
}

/// A configuration with its valence and the possible next steps.
#[derive(Serialize)]
pub(crate) struct View {
    decided: Option<u8>,
    mark: Mark,
    /// Number of further steps that can decide 0, and 1, if both are known to be possible.
    witness: Option<[usize; 2]>,
    members: Vec<Member>,
    enabled: Vec<Choice>,
    turn: Option<Turn>,
    ballots: u64,
}

#[derive(Serialize)]
struct Member {
    id: String,
    wants: Option<u8>,
    state: Vec<(&'static str, String)>,
}

/// Valence of a configuration: the decisions that are still possible.
#[derive(Serialize, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
enum Mark {
    /// Both decisions are possible; two schedules prove it.
    Bivalent,
    /// No schedule decides 1, with any number of retries.
    Zero,
    One,
    /// Not determined within the limit.
    Unknown,
}

/// A possible next step, with the valence of the configuration that it leads to.
#[derive(Serialize)]
struct Choice {
    step: String,
    what: String,
    mark: Mark,
    /// Receiver, if the step delivers a message.
    to: Option<String>,
}

/// The step that is due next in a fair schedule, and the response of the adversary in the proof.
#[derive(Serialize)]
struct Turn {
    member: String,
    due: String,
    /// Steps to take first, so that `due` leaves the decision open. `None` if none were found.
    before: Option<Vec<String>>,
}

/// Executes a schedule.
///
/// # Errors
/// A message for the user if a step is invalid or not possible, or if the schedule is too long.
pub(crate) fn play(schedule: &Schedule) -> Result<View, String> {
    if schedule.steps.len() > STEPS_MAX {
        return Err(format!("the schedule is too long: use at most {STEPS_MAX} steps"));
    }
    let mut now = Configuration::<Paxos>::new(WISHES, 1);
    let mut ballots = 0;
    let mut served = [0_u64; MEMBERS];
    for (text, number) in schedule.steps.iter().zip(1..) {
        let step: Step = text.parse().map_err(|error: synod_sim::Invalid| error.to_string())?;
        if !now.enabled().contains(&step) {
            return Err(format!("step {number}, {text}, is not possible at this point"));
        }
        if let Some(i) = (0..MEMBERS).find(|i| now.due(id(*i)) == Some(step)) {
            served[i] += 1;
        }
        now.apply(step);
        ballots = ballots.max(now.round());
    }
    let choices = now.enabled().into_iter().map(|step| choice(&now, step)).collect();
    let member = |i: usize| Member {
        id: id(i).to_string(),
        wants: WISHES[i].map(u8::from),
        state: now.member(id(i)).describe(),
    };
    let witness = now.bivalence();
    Ok(View {
        decided: now.decided().map(u8::from),
        mark: mark(&now),
        witness: witness.map(|[zero, one]| [zero.len(), one.len()]),
        members: (0..MEMBERS).map(member).collect(),
        enabled: if now.decided().is_some() { Vec::new() } else { choices },
        turn: turn(&now, &served),
        ballots,
    })
}

fn id(i: usize) -> NodeId {
    NodeId(i as u64 + 1)
}

fn choice(now: &Configuration<Paxos>, step: Step) -> Choice {
    let mut next = now.clone();
    next.apply(step);
    let to = match step {
        Step::Deliver(number) => now.letters().iter().find(|letter| letter.number == number),
        Step::Wake(_) => None,
    };
    Choice {
        step: step.to_string(),
        what: now.describe(step),
        mark: mark(&next),
        to: to.map(|letter| letter.to.to_string()),
    }
}

fn mark(configuration: &Configuration<Paxos>) -> Mark {
    match configuration.classify(PROOF_CONFIGURATIONS_MAX) {
        Valence::Univalent { outcome: Some(false), .. } => Mark::Zero,
        Valence::Univalent { outcome: Some(true), .. } => Mark::One,
        Valence::Bivalent => Mark::Bivalent,
        Valence::Univalent { outcome: None, .. } | Valence::Unknown { .. } => Mark::Unknown,
    }
}

/// Selects the process that has taken the fewest steps.
fn turn(now: &Configuration<Paxos>, served: &[u64; MEMBERS]) -> Option<Turn> {
    if now.decided().is_some() {
        return None;
    }
    let member = (0..MEMBERS).filter(|i| now.due(id(*i)).is_some()).min_by_key(|i| (served[*i], *i))?;
    let due = now.due(id(member))?;
    let before = now.detour(due).map(|steps| steps.iter().map(Step::to_string).collect());
    Some(Turn { member: id(member).to_string(), due: due.to_string(), before })
}
