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
    #[serde(flatten)]
    outlook: Valency,
    members: Vec<Member>,
    enabled: Vec<Choice>,
    turn: Option<Turn>,
}

/// Result of the search for the decisions that a configuration can reach.
#[derive(Serialize)]
struct Valency {
    decided: Option<u8>,
    mark: Mark,
    /// Decisions for which a schedule was found.
    found: Vec<u8>,
    /// Number of configurations that were examined without finding the other decision. `None` if both
    /// decisions were found, or if a majority has already accepted a value.
    searched: Option<usize>,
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
    #[serde(flatten)]
    outlook: Valency,
}

/// The step that is due next in a fair schedule, and the response of the adversary in the proof.
#[derive(Serialize)]
struct Turn {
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
    }
    let choices = now.enabled().into_iter().map(|step| choice(&now, step)).collect();
    let member = |i: usize| Member {
        id: id(i).to_string(),
        wants: WISHES[i].map(u8::from),
        state: now.member(id(i)).describe(),
    };
    let outlook = outlook(&now);
    // The adversary's search is slowest when it cannot succeed.
    let turn = if outlook.mark == Mark::Bivalent { turn(&now, &served) } else { None };
    Ok(View {
        outlook,
        members: (0..MEMBERS).map(member).collect(),
        enabled: if now.decided().is_some() { Vec::new() } else { choices },
        turn,
    })
}

fn id(i: usize) -> NodeId {
    NodeId(i as u64 + 1)
}

fn choice(now: &Configuration<Paxos>, step: Step) -> Choice {
    let mut next = now.clone();
    next.apply(step);
    Choice { step: step.to_string(), what: now.describe(step), outlook: outlook(&next) }
}

fn outlook(configuration: &Configuration<Paxos>) -> Valency {
    let (mark, found, searched) = match configuration.classify(PROOF_CONFIGURATIONS_MAX) {
        Valence::Bivalent => (Mark::Bivalent, vec![0, 1], None),
        Valence::Univalent { outcome: Some(value), configurations } => {
            let searched = configuration.chosen().is_none().then_some(configurations);
            (if value { Mark::One } else { Mark::Zero }, vec![value.into()], searched)
        }
        Valence::Univalent { outcome: None, configurations } | Valence::Unknown { configurations } => {
            (Mark::Unknown, Vec::from_iter(timely_decision(configuration)), Some(configurations))
        }
    };
    Valency { decided: configuration.decided().map(u8::from), mark, found, searched }
}

/// Returns the decision if messages arrive in their order, and timers fire only while none is in flight.
fn timely_decision(configuration: &Configuration<Paxos>) -> Option<u8> {
    let mut ahead = configuration.clone();
    for _ in 0..STEPS_MAX {
        if let Some(value) = ahead.decided() {
            return Some(value.into());
        }
        ahead.apply(*ahead.enabled().first()?);
    }
    None
}

/// Selects the process that has taken the fewest steps.
fn turn(now: &Configuration<Paxos>, served: &[u64; MEMBERS]) -> Option<Turn> {
    let member = (0..MEMBERS).filter(|i| now.due(id(*i)).is_some()).min_by_key(|i| (served[*i], *i))?;
    let due = now.due(id(member))?;
    let before = now.detour(due).map(|steps| steps.iter().map(Step::to_string).collect());
    Some(Turn { due: due.to_string(), before })
}
