//! The world that runs a [`Simulation`]: delivers proposals to the processes and checks the invariants.

use super::{Moment, Simulated, Simulation, Told};
use crate::engine::hosts::id;
use crate::engine::{Hosts, Machine, MachineInput, Machines, World, member};
use crate::invariants::log::VIOLATIONS_MAX;
use crate::report::event::{Event, NodeState, Sink};
use crate::report::outcome::{Linearizable, Outcome, Verdict, Violation};
use crate::script::dice::{Purpose, dice};
use crate::script::{HandOperation, Member, Script};
use std::hash::Hasher;
use synod_check::history::{Header, History};
use synod_protocols::{NodeId, Time};

/// Client name of proposals in the script.
const CLIENT: &str = "you";

/// State of a member besides its process.
#[derive(Default)]
struct Known {
    /// Numbers of the proposals without an answer.
    open: Vec<u32>,
    shown: NodeState,
    /// Deadline in the last trace event, and the virtual time at which it was set.
    deadline: (Option<Time>, u64),
}

pub(super) struct Bench<'a, P: Simulated, H: Machine> {
    simulation: &'a Simulation<P>,
    hosts: Hosts<'a, H, u16>,
    /// Returns what the invariants see of a machine, unless it is down.
    subject: fn(&H) -> Option<&P>,
    known: Vec<Known>,
    /// All proposals, each with the member that received it.
    proposed: Vec<(NodeId, String)>,
    events: Vec<Told<P::Event>>,
    violations: Vec<Violation>,
}

impl<'a, P: Simulated, H: Machine<Request = P::Request, Event = P::Event>> Bench<'a, P, H> {
    pub(super) fn play(
        simulation: &'a Simulation<P>,
        machines: Vec<H>,
        subject: fn(&H) -> Option<&P>,
        script: &'a Script,
        sink: &'a mut dyn Sink,
    ) -> Outcome {
        let mut hosts = Hosts::new(script, script.nodes, sink);
        machines.into_iter().for_each(|machine| hosts.add(Box::new(machine)));
        for client in 0..script.clients.map_or(0, |workload| workload.clients) {
            hosts.alarm(Time::ZERO, client);
        }
        let shown = || NodeState { role: "down", ..NodeState::default() };
        let mut world = Bench {
            simulation,
            hosts,
            subject,
            known: (0..script.nodes).map(|_| Known { shown: shown(), ..Known::default() }).collect(),
            proposed: Vec::new(),
            events: Vec::new(),
            violations: Vec::new(),
        };
        world.begin();
        world.advance(Time(script.until.0));
        world.finish()
    }

    fn known(&mut self, id: NodeId) -> &mut Known {
        &mut self.known[id.0 as usize - 1]
    }

    fn check(&mut self) {
        let simulation = self.simulation;
        for (name, holds) in &simulation.invariants {
            if self.violations.iter().any(|violation| violation.promise == *name) {
                continue;
            }
            let members = self.hosts.machines();
            let moment = Moment {
                now: self.hosts.now(),
                members: members.filter_map(|(id, host)| Some((id, (self.subject)(host)?))).collect(),
                events: &self.events,
                proposed: &self.proposed,
            };
            if let Err(why) = holds(&moment) {
                self.report(name, why);
            }
        }
    }

    fn propose(&mut self, to: NodeId, word: &str) {
        let Some(request) = (self.simulation.request)(word) else {
            let text = format!("{} does not understand `{word}`", self.simulation.name);
            return self.hosts.run.show(&Event::Note { text });
        };
        if !self.hosts.machine(to).is_up() {
            let text = format!("{to} is down and does not receive {word}");
            return self.hosts.run.show(&Event::Note { text });
        }
        let run = &mut self.hosts.run;
        let number = run.counts.operations as u32;
        run.counts.operations += 1;
        run.mark("propose", || format!("{word} is proposed to {to}"));
        self.proposed.push((to, word.to_owned()));
        self.show_proposal(number, "invoke", to, word);
        self.known(to).open.push(number);
        self.feed(to, MachineInput::Request(request));
    }

    fn show_proposal(&mut self, number: u32, phase: &'static str, at: NodeId, value: &str) {
        let node = Some(Member(at.0 as u8));
        let f = "propose";
        let key = "";
        let value = Some(value);
        self.hosts.run.show(&Event::Op { c: CLIENT, o: number, phase, f, key, value, node, error: None });
    }

    fn show_state(&mut self, id: NodeId) {
        if !self.hosts.run.shows {
            return;
        }
        let now = self.hosts.run.now;
        let nodes = self.hosts.run.script.nodes;
        let index = id.0 as u8 - 1;
        let machine = *self.machine_state(index);
        let host = self.hosts.machine(id);
        let known = &mut self.known[usize::from(index)];
        let state = match (self.subject)(host) {
            // A member that is down keeps only what was on its disk.
            None => NodeState {
                up: false,
                role: "down",
                deadline: None,
                committed: 0,
                applied: 0,
                fields: Vec::new(),
                ..known.shown.clone()
            },
            Some(process) => {
                let deadline = host.deadline();
                if known.deadline.0 != deadline {
                    known.deadline = (deadline, now);
                }
                let mut state = NodeState {
                    up: true,
                    paused: machine.paused,
                    role: "follower",
                    members: (1..=nodes).map(|n| (format!("n{n}"), "voter")).collect(),
                    deadline: deadline.map(|deadline| machine.clock.when(deadline)),
                    deadline_from: known.deadline.1,
                    ..NodeState::default()
                };
                (self.simulation.show)(process, &mut state);
                state.durable = match host.unsynced() {
                    None => state.last,
                    Some(_) => known.shown.durable.min(state.last),
                };
                state
            }
        };
        if known.shown != state {
            known.shown.clone_from(&state);
            self.hosts.run.show(&Event::State { n: member(index), s: &state });
        }
    }

    fn finish(mut self) -> Outcome {
        let run = &mut self.hosts.run;
        run.counts.unknown += self.known.iter().map(|known| known.open.len() as u64).sum::<u64>();
        let steps = self.hosts.machines().map(|(_, host)| host.steps()).sum();
        let run = &mut self.hosts.run;
        run.counts.steps = steps;
        for word in [steps, run.counts.messages, run.counts.events] {
            run.digest.word(word);
        }
        let detail = match (self.violations.is_empty(), self.events.last()) {
            (false, _) => "a guarantee was violated".to_owned(),
            (true, None) => "all guarantees held; there was no event".to_owned(),
            (true, Some(last)) => {
                let text = (self.simulation.words)(&last.event);
                format!("all guarantees held; the last event, by {}: {text}", last.by)
            }
        };
        let run = self.hosts.run;
        let nothing =
            |object: &str| History { header: Header::new(object), operations: Vec::new(), notes: Vec::new() };
        Outcome {
            script: run.script.clone(),
            hash: run.digest.finish(),
            clients: vec![CLIENT.to_owned()],
            counts: run.counts,
            situations: run.situations,
            verdict: Verdict {
                safe: self.violations.is_empty(),
                live: None,
                violations: self.violations,
                // There is no object to read and write, so the history is linearizable.
                linearizable: Linearizable::Yes,
                detail,
            },
            marks: run.marks,
            history: nothing("register"),
            coordination: nothing("watch"),
        }
    }
}

impl<'a, P: Simulated, H: Machine<Request = P::Request, Event = P::Event>> World<'a> for Bench<'a, P, H> {
    type Machine = H;
    /// Number of the client whose next proposal is due.
    type Alarm = u16;

    fn hosts(&self) -> &Hosts<'a, H, u16> {
        &self.hosts
    }

    fn hosts_mut(&mut self) -> &mut Hosts<'a, H, u16> {
        &mut self.hosts
    }

    /// Handles an event. It also answers all open proposals of the member.
    fn hear(&mut self, by: NodeId, event: P::Event) {
        let text = (self.simulation.words)(&event);
        let run = &mut self.hosts.run;
        run.digest.word(by.0);
        run.digest.write(text.as_bytes());
        run.mark("event", || format!("{by}: {text}"));
        run.show(&Event::Note { text: format!("{by}: {text}") });
        for number in std::mem::take(&mut self.known(by).open) {
            self.hosts.run.counts.ok += 1;
            let answer = format!("{}: {text}", self.proposed[number as usize].1);
            self.show_proposal(number, "ok", by, &answer);
        }
        self.events.push(Told { at: self.hosts.now(), by, event });
        self.check();
    }

    /// Proposes a random word to a random member, and schedules the client's next proposal.
    fn on_alarm(&mut self, client: u16) {
        let run = &self.hosts.run;
        let script = run.script;
        let now = run.now;
        let Some(workload) = script.clients else { return };
        let mut rng = dice(script.seed, Purpose::Client, client.into(), 0, now);
        let next = now + rng.between(workload.every.0 / 2, workload.every.0 * 3 / 2).max(1);
        self.hosts.alarm(Time(next), client);
        let words = &self.simulation.requests;
        if now > 0 {
            let wanted = id(rng.below(self.size().into()) as u8);
            let Some(word) = words.get(rng.below(words.len().max(1) as u64) as usize) else { return };
            self.propose(wanted, word);
        }
    }

    fn report(&mut self, promise: &'static str, detail: String) {
        if self.violations.len() == VIOLATIONS_MAX {
            return;
        }
        let run = &mut self.hosts.run;
        run.mark("violation", || format!("{promise} is violated"));
        run.show(&Event::Violation { promise, detail: &detail });
        self.violations.push(Violation { t: run.now, promise, detail });
    }

    fn stepped(&mut self, id: NodeId) {
        self.check();
        self.show_state(id);
    }

    fn crashed(&mut self, id: NodeId) {
        for number in std::mem::take(&mut self.known(id).open) {
            self.hosts.run.counts.unknown += 1;
            self.show_proposal(number, "unknown", id, "");
        }
    }

    fn state_of(&self, id: NodeId) -> String {
        let mut state = NodeState::default();
        if let Some(process) = (self.subject)(self.hosts.machine(id)) {
            (self.simulation.show)(process, &mut state);
        }
        format!("{:?}", state.fields)
    }

    fn on_operation(&mut self, on: Option<Member>, operation: &HandOperation) {
        let HandOperation::Put(_, word) = operation else {
            let text = format!("`{operation:?}`: {} accepts proposals only", self.simulation.name);
            return self.hosts.run.show(&Event::Note { text });
        };
        let run = &self.hosts.run;
        let any = |size: u8| dice(run.script.seed, Purpose::Hand, 0, 0, run.now).below(size.into()) as u8;
        let to = on.map_or_else(|| id(any(self.size())), |Member(n)| NodeId(n.into()));
        self.propose(to, word);
    }
}
