//! One schedule on the real code, without any table: the preparation of a search, or a replay.

use crate::model::member::{Input, Letter, Manner, Node, Note};
use crate::model::{AnyMonitor, Broken, Model};
use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use synod_protocols::{NodeId, Time};

/// Maximum number of deliveries in [`Run::deliver`].
const DELIVERIES_MAX: usize = 10_000;

/// One step of a schedule. Its text is, for example, `n2 receive Vote 2 from n1 late stalled`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The member that takes the step.
    pub member: NodeId,
    /// Its input.
    pub action: Action,
    /// True if the member pauses first.
    pub is_late: bool,
    /// True if its disk stalls.
    pub is_stalled: bool,
}

/// The input of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A message arrives.
    Receive {
        /// Type of the message.
        name: String,
        /// Position among the different messages of that type from that sender to this member, from 1.
        number: usize,
        /// Sender.
        from: NodeId,
    },
    /// The timer fires.
    Timeout,
    /// A client makes the request of this word.
    Request(String),
    /// A stalled disk completes its oldest write.
    Sync,
    /// The member crashes.
    Crash,
    /// The member restarts.
    Restart,
    /// The member is cut off from the others.
    Isolate,
}

impl Step {
    /// Creates a step without a pause or a stall.
    pub fn new(member: NodeId, action: Action) -> Step {
        Step { member, action, is_late: false, is_stalled: false }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.member)?;
        match &self.action {
            Action::Receive { name, number: 1, from } => write!(f, "receive {name} from {from}"),
            Action::Receive { name, number, from } => write!(f, "receive {name} {number} from {from}"),
            Action::Request(word) => write!(f, "request {word}"),
            Action::Timeout => f.write_str("timeout"),
            Action::Sync => f.write_str("sync"),
            Action::Crash => f.write_str("crash"),
            Action::Restart => f.write_str("restart"),
            Action::Isolate => f.write_str("isolate"),
        }?;
        f.write_str(if self.is_late { " late" } else { "" })?;
        f.write_str(if self.is_stalled { " stalled" } else { "" })
    }
}

impl FromStr for Step {
    type Err = String;

    fn from_str(text: &str) -> Result<Step, String> {
        let parse = || {
            let id = |word: &str| word.strip_prefix('n')?.parse().ok().map(NodeId);
            let receive =
                |name: &str, number, from| Some(Action::Receive { name: name.into(), number, from });
            let words: Vec<&str> = text.split_whitespace().collect();
            let (action, rest) = match words.get(1..)? {
                ["receive", name, "from", from, rest @ ..] => (receive(name, 1, id(from)?)?, rest),
                ["receive", name, number, "from", from, rest @ ..] => {
                    (receive(name, number.parse().ok()?, id(from)?)?, rest)
                }
                ["request", word, rest @ ..] => (Action::Request((*word).into()), rest),
                ["timeout", rest @ ..] => (Action::Timeout, rest),
                ["sync", rest @ ..] => (Action::Sync, rest),
                ["crash", rest @ ..] => (Action::Crash, rest),
                ["restart", rest @ ..] => (Action::Restart, rest),
                ["isolate", rest @ ..] => (Action::Isolate, rest),
                _ => return None,
            };
            let step = Step::new(id(words[0])?, action);
            matches!(rest, [] | ["late"] | ["stalled"] | ["late", "stalled"]).then(|| Step {
                is_late: rest.contains(&"late"),
                is_stalled: rest.contains(&"stalled"),
                ..step
            })
        };
        parse().ok_or_else(|| {
            format!(
                "`{text}` is not a step; write a member, and then timeout, sync, crash, restart, isolate, \
                 `request WORD` or a message, as in `n2 receive Vote from n1`"
            )
        })
    }
}

/// The reason why a schedule cannot continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The step is not possible in this state, so it was not taken.
    Impossible,
    /// The step has violated an invariant.
    Broken(Broken),
}

/// A model after some steps.
#[derive(Clone)]
pub struct Run {
    pub(crate) model: Model,
    pub(crate) members: Vec<Arc<dyn Node>>,
    pub(crate) monitor: Arc<dyn AnyMonitor>,
    /// All different messages, in the order in which they were first sent.
    letters: Vec<Letter>,
    /// Messages that were neither delivered nor lost.
    pub(crate) in_flight: VecDeque<Letter>,
    steps: Vec<Step>,
    notes: Vec<Note>,
}

impl Run {
    /// Starts all members.
    ///
    /// # Errors
    /// A start violates an invariant.
    pub fn new(model: &Model) -> Result<Run, Stop> {
        let mut run = Run {
            model: model.clone(),
            members: model.members.clone(),
            monitor: Arc::clone(&model.monitor),
            letters: Vec::new(),
            in_flight: VecDeque::new(),
            steps: Vec::new(),
            notes: Vec::new(),
        };
        model.ids().try_for_each(|id| run.feed(id, Input::Start, Manner::default()))?;
        Ok(run)
    }

    /// Returns the model.
    pub fn model(&self) -> &Model {
        &self.model
    }

    /// Returns all steps so far.
    pub fn steps(&self) -> &[Step] {
        &self.steps
    }

    /// Removes and returns the effects since the last call.
    pub fn take_notes(&mut self) -> Vec<Note> {
        std::mem::take(&mut self.notes)
    }

    /// Returns a member's process and the reading of its clock, if it runs and is a `P`.
    pub fn process<P: 'static>(&self, id: NodeId) -> Option<(&P, Time)> {
        let member = self.member(id)?;
        Some((member.process()?.downcast_ref()?, member.now()))
    }

    /// Returns the message that a step delivers, if it was sent.
    pub fn letter(&self, step: &Step) -> Option<&Letter> {
        let Action::Receive { name, number, from } = &step.action else { return None };
        self.alike(*from, step.member, name).nth(number.checked_sub(1)?)
    }

    /// Takes a step. It is not checked against any bounds, or against the rules of a timely network.
    ///
    /// # Errors
    /// See [`Stop`].
    pub fn take(&mut self, step: Step) -> Result<(), Stop> {
        let member = self.member(step.member).ok_or(Stop::Impossible)?;
        let letter = self.letter(&step).cloned();
        let input = match &step.action {
            Action::Receive { .. } => Input::Receive(letter.as_ref().ok_or(Stop::Impossible)?),
            Action::Request(word) => Input::Request(word),
            Action::Timeout => Input::Timeout,
            Action::Sync => Input::Sync,
            Action::Crash => Input::Crash,
            Action::Restart => Input::Start,
            Action::Isolate => Input::Advance(member.now()),
        };
        if self.model.is_timely && step.action == Action::Timeout {
            let now = member.deadline().ok_or(Stop::Impossible)?;
            self.model.ids().try_for_each(|id| self.feed(id, Input::Advance(now), Manner::default()))?;
        }
        let result =
            self.feed(step.member, input, Manner { is_late: step.is_late, is_stalled: step.is_stalled });
        if result != Err(Stop::Impossible) {
            self.steps.push(step);
        }
        result
    }

    /// Delivers the messages in flight that `is_wanted` accepts, oldest first, and those that they cause. A
    /// member pauses before a message that it would otherwise ignore.
    ///
    /// # Errors
    /// An invariant is violated.
    pub fn deliver(&mut self, is_wanted: impl Fn(&Run, &Letter) -> bool) -> Result<(), Stop> {
        for _ in 0..DELIVERIES_MAX {
            let is_due = |letter: &Letter| is_wanted(self, letter);
            let found = self.in_flight.iter().position(is_due);
            let Some(letter) = found.and_then(|position| self.in_flight.remove(position)) else { break };
            let Some(member) = self.member(letter.to) else { continue };
            let input = Input::Receive(&letter);
            let prompt = member.try_react(&self.model, input, Manner::default(), false);
            let is_ignored = matches!(prompt, Ok(Some(reaction)) if reaction.sent.is_empty());
            let is_late = is_ignored && member.minds_pause(&self.model, input);
            match self.take(Step { is_late, ..self.delivery(&letter).ok_or(Stop::Impossible)? }) {
                Ok(()) | Err(Stop::Impossible) => {}
                Err(stop) => return Err(stop),
            }
        }
        Ok(())
    }

    /// Loses all messages in flight, so that a search from here does not deliver them.
    pub fn lose_all(&mut self) {
        self.in_flight.clear();
    }

    /// Puts the earlier messages that `is_wanted` accepts in flight again, as if the network had held back a
    /// copy of each.
    pub fn resend(&mut self, is_wanted: impl Fn(&Letter) -> bool) {
        self.in_flight.extend(self.letters.iter().filter(|letter| is_wanted(letter)).cloned());
    }

    /// Returns the step that delivers a message, if it was sent.
    pub(crate) fn delivery(&self, letter: &Letter) -> Option<Step> {
        let Letter { from, to, name, .. } = *letter;
        let number = 1 + self.alike(from, to, name).position(|other| other == letter)?;
        Some(Step::new(to, Action::Receive { name: name.into(), number, from }))
    }

    fn alike(&self, from: NodeId, to: NodeId, name: &str) -> impl Iterator<Item = &Letter> {
        self.letters.iter().filter(move |letter| (letter.from, letter.to, letter.name) == (from, to, name))
    }

    fn member(&self, id: NodeId) -> Option<&Arc<dyn Node>> {
        self.members.get(usize::try_from(id.0.checked_sub(1)?).ok()?)
    }

    fn feed(&mut self, id: NodeId, input: Input<'_>, manner: Manner) -> Result<(), Stop> {
        let member = &mut self.members[id.0 as usize - 1];
        let reaction = member.try_react(&self.model, input, manner, true).map_err(Stop::Broken)?;
        let reaction = reaction.ok_or(Stop::Impossible)?;
        *member = reaction.next;
        self.notes.extend(reaction.notes);
        for letter in reaction.sent {
            if !self.letters.contains(&letter) {
                self.letters.push(letter.clone());
            }
            self.in_flight.push_back(letter);
        }
        if let Some(observations) = &reaction.observations {
            self.monitor = self.monitor.after(id, observations, &mut Vec::new()).map_err(Stop::Broken)?;
        }
        Ok(())
    }
}
