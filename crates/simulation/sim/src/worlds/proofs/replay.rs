//! Replays a schedule, and describes it in words and as a trace for the lab.

use super::Proof;
use crate::Invalid;
use crate::report::event::{Event, Mark, NodeState, Sink};
use crate::report::outcome::{Counts, Linearizable, Outcome, Verdict, Violation};
use crate::script::{Member, STEP, Schedule, Script};
use std::hash::{Hash, Hasher};
use synod_check::history::{Header, History};
use synod_explore::{Action, Broken, Letter, Note, Run, Step, Stop};
use synod_protocols::{Fingerprint, NodeId};

/// The start of all members or one step, with its effects.
struct Frame {
    step: Option<Step>,
    received: Option<Letter>,
    notes: Vec<Note>,
    /// The state of each member afterwards.
    states: Vec<NodeState>,
}

impl Proof {
    /// Runs the schedule of a script on this proof's members, and writes events to `sink`. The run ends at
    /// the first violation. In the trace, each step takes [`STEP`], whatever the members' clocks say.
    ///
    /// # Errors
    /// The script has no schedule or another number of members, or one of its steps is not possible.
    pub fn replay(&self, script: &Script, sink: &mut dyn Sink) -> Result<Outcome, Invalid> {
        let schedule =
            script.schedule.as_ref().ok_or_else(|| Invalid("the script has no schedule".into()))?;
        if usize::from(script.nodes) != self.members() {
            return Err(Invalid(format!("the schedule `{}` needs `nodes {}`", self.case, self.members())));
        }
        let (frames, end) = record(self, schedule);
        let broken = match end {
            Ok(()) => None,
            Err(Stop::Broken(broken)) => Some(broken),
            Err(Stop::Impossible) => {
                let (number, step) = (frames.len(), &schedule.steps[frames.len() - 1]);
                return Err(Invalid(format!(
                    "step {number}, `{step}`, is not possible with {} after the steps before it",
                    self.protocol
                )));
            }
        };
        let mut trace =
            Tracer { frames: &frames, sink, counts: Counts::default(), marks: Vec::new(), due: Vec::new() };
        (0..frames.len()).for_each(|index| trace.frame(index));
        Ok(trace.finish(schedule.clone().into_script(&script.protocol, script.nodes), broken))
    }
}

fn record(proof: &Proof, schedule: &Schedule) -> (Vec<Frame>, Result<(), Stop>) {
    let mut run = match Run::new(&proof.model) {
        Ok(run) => run,
        Err(stop) => return (Vec::new(), Err(stop)),
    };
    let mut frames: Vec<Frame> = Vec::new();
    for step in [None].into_iter().chain(schedule.steps.iter().cloned().map(Some)) {
        let received = step.as_ref().and_then(|step| run.letter(step)).cloned();
        let end = step.clone().map_or(Ok(()), |step| run.take(step));
        if end == Err(Stop::Impossible) {
            return (frames, end);
        }
        let down = |id: NodeId| {
            let before =
                frames.last().map(|frame| frame.states[id.0 as usize - 1].clone()).unwrap_or_default();
            NodeState { up: false, role: "down", committed: 0, applied: 0, fields: Vec::new(), ..before }
        };
        let states = proof.model.ids().map(|id| (proof.show)(&run, id).unwrap_or_else(|| down(id))).collect();
        frames.push(Frame { step, received, notes: run.take_notes(), states });
        if end.is_err() {
            return (frames, end);
        }
    }
    (frames, Ok(()))
}

/// Describes the logs after the first `prepared` steps of a schedule, and each later step.
pub(super) fn story(proof: &Proof, schedule: &Schedule, prepared: usize) -> (Vec<String>, Vec<String>) {
    let (frames, _) = record(proof, schedule);
    let describe = |(state, n): (&NodeState, u8)| {
        let entries: Vec<_> = state.log.iter().map(|(_, epoch, label)| format!("{label}@{epoch}")).collect();
        let NodeState { role, epoch, .. } = state;
        (!entries.is_empty())
            .then(|| format!("n{n} is {role} in epoch {epoch}, with the log {}", entries.join(" ")))
    };
    let start = frames.get(prepared).into_iter().flat_map(|frame| frame.states.iter().zip(1..));
    let steps = (prepared + 1..frames.len()).map(|index| tell(&frames[..index], &frames[index]));
    (start.filter_map(describe).collect(), steps.collect())
}

fn tell(earlier: &[Frame], frame: &Frame) -> String {
    let step = frame.step.as_ref().expect("only the first frame has no step");
    let id = step.member;
    let is_repeated = earlier.iter().any(|other| other.received == frame.received);
    let input = match &step.action {
        Action::Receive { name, from, .. } if is_repeated => {
            format!("{id} receives {name} from {from} again")
        }
        Action::Receive { name, from, .. } => format!("{id} receives {name} from {from}"),
        Action::Request(word) => format!("{id} gets the request `{word}`"),
        Action::Timeout => format!("{id} times out"),
        Action::Sync => format!("{id}'s disk completes a write"),
        Action::Crash => format!("{id} crashes"),
        Action::Restart => format!("{id} restarts"),
        Action::Isolate => format!("{id} is cut off from the others"),
    };
    let pause = if step.is_late { " after a pause" } else { "" };
    let stall = if step.is_stalled { ", and its disk stalls" } else { "" };

    let before = &earlier[earlier.len() - 1].states[id.0 as usize - 1];
    let after = &frame.states[id.0 as usize - 1];
    let mut effects = Vec::new();
    if after.up && before.up && after.role != before.role {
        effects.push(format!("becomes {}", after.role));
    }
    if after.up {
        effects.extend(tell_entries("discards", &before.log, &after.log));
        effects.extend(tell_entries("appends", &after.log, &before.log));
    }
    let mut sent: Vec<(&str, Vec<String>)> = Vec::new();
    for note in &frame.notes {
        match note {
            Note::Told(text) => effects.push(text.clone()),
            Note::Sent { letter, .. } => match sent.iter_mut().find(|(name, _)| *name == letter.name) {
                Some((_, receivers)) if receivers.contains(&letter.to.to_string()) => {}
                Some((_, receivers)) => receivers.push(letter.to.to_string()),
                None => sent.push((letter.name, vec![letter.to.to_string()])),
            },
            Note::Wrote(..) | Note::Synced => {}
        }
    }
    effects
        .extend(sent.iter().map(|(name, receivers)| format!("sends {name} to {}", receivers.join(" and "))));
    match effects.is_empty() {
        true => format!("{input}{pause}{stall}."),
        false => format!("{input}{pause}{stall}. {id} {}.", effects.join(", ")),
    }
}

/// Names the entries of a log that another one lacks, if there are any.
fn tell_entries(verb: &str, log: &[(u64, u64, String)], other: &[(u64, u64, String)]) -> Option<String> {
    let entries = log.iter().filter(|entry| !other.contains(entry));
    let names: Vec<_> = entries.map(|(_, epoch, label)| format!("{label}@{epoch}")).collect();
    (!names.is_empty()).then(|| format!("{verb} {}", names.join(" and ")))
}

/// Converts frames to the events of a trace.
struct Tracer<'a> {
    frames: &'a [Frame],
    sink: &'a mut dyn Sink,
    counts: Counts,
    marks: Vec<Mark>,
    /// The frame and number of each message that arrives.
    due: Vec<(usize, u64)>,
}

impl Tracer<'_> {
    fn frame(&mut self, index: usize) {
        let frame = &self.frames[index];
        let t = index as u64 * STEP.0;
        if let Some(step) = &frame.step {
            self.input(index, step);
        }
        let n = member(frame.step.as_ref().map_or(NodeId(1), |step| step.member));
        for (position, note) in frame.notes.iter().enumerate() {
            match note {
                Note::Sent { .. } => self.send(index, position),
                // The notes of the start belong to all members.
                _ if frame.step.is_none() => {}
                Note::Wrote(name, detail) => {
                    self.sink.event(t, &Event::Record { n, name, detail: detail.clone() })
                }
                Note::Synced => {
                    self.counts.syncs += 1;
                    self.sink.event(t, &Event::Disk { n, op: "sync-end", bytes: 0 });
                }
                Note::Told(text) => self.sink.event(t, &Event::Note { text: format!("{n} {text}") }),
            }
        }
        for (position, s) in frame.states.iter().enumerate() {
            let n = Member(position as u8 + 1);
            let before = index.checked_sub(1).map(|before| &self.frames[before].states[position]);
            if before != Some(s) {
                self.sink.event(t, &Event::State { n, s });
            }
            if s.role == "leader" && before.is_some_and(|before| before.role != "leader") {
                self.counts.elections += 1;
                self.marks.push(Mark { t, label: format!("{n} leads"), kind: "leader" });
            }
            self.counts.commits = self.counts.commits.max(s.committed);
        }
    }

    fn input(&mut self, index: usize, step: &Step) {
        let t = index as u64 * STEP.0;
        let n = member(step.member);
        let text = tell(&self.frames[..index], &self.frames[index]);
        self.counts.steps += 1;
        let (what, kind) = match step.action {
            Action::Crash => ("crash", "crash"),
            Action::Restart => ("restart", "restart"),
            Action::Isolate => ("isolate", "partition"),
            _ => {
                self.marks.push(Mark { t, label: text, kind: "step" });
                if let Some((_, m)) = self.due.iter().find(|(frame, _)| *frame == index) {
                    self.sink.event(t, &Event::Recv { m: *m });
                } else if step.action == Action::Timeout {
                    self.sink.event(t, &Event::Timeout { n });
                }
                return;
            }
        };
        let steps = self.frames[..=index].iter().filter_map(|frame| frame.step.as_ref());
        let isolated = steps.filter(|step| step.action == Action::Isolate).map(|step| member(step.member));
        let members = (1..=self.frames[0].states.len() as u8).map(Member);
        let links = |one| {
            members
                .clone()
                .filter(move |other| *other != one)
                .flat_map(move |other| [(one, other), (other, one)])
        };
        let cuts = isolated.flat_map(links).collect();
        self.counts.faults += 1;
        self.counts.crashes += u64::from(step.action == Action::Crash);
        self.counts.restarts += u64::from(step.action == Action::Restart);
        self.marks.push(Mark { t, label: text.clone(), kind });
        self.sink.event(t, &Event::Fault { what, a: Some(n), b: None, text, cuts });
    }

    /// Shows a message once for each delivery until it is sent again, or as lost.
    fn send(&mut self, index: usize, position: usize) {
        let notes = &self.frames[index].notes;
        let Note::Sent { letter, detail, is_early } = &notes[position] else { return };
        let sends = |notes: &[Note]| {
            notes.iter().any(|note| matches!(note, Note::Sent { letter: other, .. } if other == letter))
        };
        if sends(&notes[..position]) {
            return;
        }
        let mut arrivals = Vec::new();
        for (later, frame) in self.frames.iter().enumerate().skip(index + 1) {
            arrivals.extend((frame.received.as_ref() == Some(letter)).then_some(Some(later)));
            if sends(&frame.notes) {
                break;
            }
        }
        if arrivals.is_empty() {
            self.counts.lost += 1;
            arrivals.push(None);
        }
        let first = self.counts.messages + 1;
        for (m, arrival) in (first..).zip(arrivals) {
            self.counts.messages += 1;
            self.counts.bytes += letter.bytes.len() as u64;
            self.due.extend(arrival.map(|frame| (frame, m)));
            let sent = Event::Send {
                m,
                copy_of: (m > first).then_some(first),
                from: member(letter.from),
                to: member(letter.to),
                name: letter.name,
                detail: detail.clone(),
                bytes: letter.bytes.len() as u64,
                early: *is_early,
                at: arrival.map(|frame| frame as u64 * STEP.0),
                lost: arrival.is_none().then_some("not delivered in this schedule"),
            };
            self.sink.event(index as u64 * STEP.0, &sent);
        }
    }

    fn finish(mut self, script: Script, broken: Option<Broken>) -> Outcome {
        let t = self.frames.len().saturating_sub(1) as u64 * STEP.0;
        let mut detail = "this schedule violates no invariant".to_owned();
        let mut violations = Vec::new();
        if let Some(Broken { invariant: promise, detail: why }) = broken {
            self.sink.event(t, &Event::Violation { promise, detail: &why });
            self.marks.push(Mark { t, label: format!("{promise} is violated"), kind: "violation" });
            detail = "a guarantee was violated".into();
            violations.push(Violation { t, promise, detail: why });
        }
        let mut hash = Fingerprint::new();
        script.to_string().hash(&mut hash);
        self.frames.iter().for_each(|frame| frame.received.hash(&mut hash));
        let nothing =
            |object: &str| History { header: Header::new(object), operations: Vec::new(), notes: Vec::new() };
        // There is no object to read and write, so the history is linearizable.
        let linearizable = Linearizable::Yes;
        Outcome {
            script,
            hash: hash.finish(),
            clients: Vec::new(),
            counts: self.counts,
            situations: Default::default(),
            verdict: Verdict { safe: violations.is_empty(), live: None, violations, linearizable, detail },
            marks: self.marks,
            history: nothing("register"),
            coordination: nothing("watch"),
        }
    }
}

fn member(id: NodeId) -> Member {
    Member(id.0 as u8)
}
