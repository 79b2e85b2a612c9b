//! The possible outcomes of a configuration of Paxos, from an exploration of all its schedules.

use super::{Configuration, MEMBERS, Valence, bit};
use std::hash::Hash;
use synod_explore::{
    Bounds, Broken, Coverage, Exploration, Happening, Member, Model, Monitor, Role, Run, Search, explore,
};
use synod_protocols::ballot::Ballot;
use synod_protocols::paxos::{Chosen, Message, Paxos, Record};
use synod_protocols::{Effects, Fingerprint, Input, NodeId, Process, Recovery, Time};

/// The situations in which 0 and 1 are the outcome.
const OUTCOMES: [&str; 2] = ["0", "1"];

impl Configuration<Paxos> {
    /// Returns the possible outcomes of the finite instance with at most `wakes` further timeouts. Examines
    /// about `configurations_max` configurations at most.
    pub fn valence(&self, wakes: u8, configurations_max: usize) -> Valence {
        self.explore(wakes, configurations_max, false)
    }

    /// Returns the possible outcomes of all schedules, with any number of timeouts. If no witness of
    /// bivalence is found, examines about `configurations_max` configurations at most.
    ///
    /// The search needs no timeouts. Consider the first new ballot that proposes a value. Its majority has
    /// accepted only present ballots, or it would repeat an earlier new proposal. Other new ballots can only
    /// prevent these acceptances. So a schedule without timeouts leads to a configuration in which the next
    /// ballot proposes that value.
    pub fn classify(&self, configurations_max: usize) -> Valence {
        if let Some(chosen) = self.chosen() {
            return Valence::Univalent { outcome: Some(chosen), configurations: 1 };
        }
        match self.bivalence() {
            Some(_) => Valence::Bivalent,
            None => self.explore(0, configurations_max, true),
        }
    }

    /// Returns the value that a majority has accepted under one ballot. No process may know it yet.
    pub fn chosen(&self) -> Option<bool> {
        self.decided.or(self.acceptors(false).chosen())
    }

    fn acceptors(&self, looks_ahead: bool) -> Acceptors {
        Acceptors { all: std::array::from_fn(|index| Acceptor::of(&self.members[index])), looks_ahead }
    }

    /// If `looks_ahead` is true, the values that a new ballot could propose count as outcomes too.
    pub(super) fn explore(&self, wakes: u8, configurations_max: usize, looks_ahead: bool) -> Valence {
        let acceptors = self.acceptors(looks_ahead);
        let known: Vec<bool> = acceptors.outcomes().into_iter().chain(self.decided).collect();
        let is_possible = |coverage: &Coverage, value: bool| {
            known.contains(&value) || coverage.situations.contains(OUTCOMES[usize::from(value)])
        };
        let member = |(paxos, id): (&Paxos, u64)| {
            let letters = self.letters.iter().filter(|letter| letter.from == NodeId(id));
            let unsent = letters.map(|letter| (letter.to, letter.message.clone())).collect();
            Member::new(Resumed { paxos: paxos.clone(), now: self.now, unsent })
        };
        let model = Model::new(acceptors, self.members.iter().zip(1..).map(member));
        let start = Run::new(&model).expect("this model has no invariants");

        let is_bivalent = |coverage: &Coverage| is_possible(coverage, false) && is_possible(coverage, true);
        let watch = |coverage: &Coverage| coverage.states <= configurations_max && !is_bivalent(coverage);
        let search = Search { threads: 1, audit_steps: 100, watch: &watch, ..Search::default() };
        let (exploration, coverage) =
            explore(&start, &Bounds { timeouts: wakes, ..Bounds::default() }, &search);
        match exploration {
            _ if is_bivalent(&coverage) => Valence::Bivalent,
            Exploration::Complete => {
                let outcome = [false, true].into_iter().find(|value| is_possible(&coverage, *value));
                Valence::Univalent { outcome, configurations: coverage.states }
            }
            _ => Valence::Unknown { configurations: configurations_max },
        }
    }
}

#[derive(Clone, Copy, Hash)]
struct Acceptor {
    accepted: Option<(Ballot, bool)>,
    /// The value that it wants, if it is a proposer too.
    own: Option<bool>,
}

impl Acceptor {
    fn of(paxos: &Paxos) -> Acceptor {
        let status = paxos.status();
        let accepted = status.accepted.map(|(ballot, value)| (*ballot, bit(value)));
        Acceptor { accepted, own: status.attempt.map(|attempt| bit(attempt.own)) }
    }
}

#[derive(Clone, Hash)]
struct Acceptors {
    all: [Acceptor; MEMBERS],
    looks_ahead: bool,
}

impl Acceptors {
    fn chosen(&self) -> Option<bool> {
        let accepted = || self.all.iter().filter_map(|acceptor| acceptor.accepted);
        Some(accepted().find(|one| accepted().filter(|other| other == one).count() > MEMBERS / 2)?.1)
    }

    /// Returns the chosen value, and those that a new highest ballot can decide: one for each proposer and
    /// majority.
    fn outcomes(&self) -> Vec<bool> {
        let mut values = Vec::from_iter(self.chosen());
        for (at, proposer) in self.all.iter().enumerate().filter(|_| self.looks_ahead) {
            let Some(own) = proposer.own else { continue };
            for (_, helper) in self.all.iter().enumerate().filter(|(other, _)| *other != at) {
                values.push(proposer.accepted.max(helper.accepted).map_or(own, |(_, value)| value));
            }
        }
        values
    }
}

impl Monitor for Acceptors {
    type Observation = Acceptor;

    fn check(&mut self, id: NodeId, seen: &Acceptor, reached: &mut Vec<&'static str>) -> Result<(), Broken> {
        self.all[id.0 as usize - 1] = *seen;
        reached.extend(self.outcomes().into_iter().map(|value| OUTCOMES[usize::from(value)]));
        Ok(())
    }
}

/// A process that continues from a configuration. Its timer may fire at any moment, so its clock is hidden.
/// It writes no records, because it never restarts, and sends no messages that only spread an outcome.
#[derive(Clone, Debug)]
struct Resumed {
    paxos: Paxos,
    now: Time,
    /// Its messages in flight, which it sends at its start.
    unsent: Vec<(NodeId, Message)>,
}

impl Process for Resumed {
    type Config = Resumed;
    type Message = Message;
    type Record = Record;
    type Request = ();
    type Ask = ();
    type Answer = ();
    type Event = Chosen;
    type Base = ();

    fn recover(
        mut resumed: Resumed,
        _: Recovery<'_, Record>,
        (): (),
        _: Time,
        out: &mut Effects<Self>,
    ) -> Self {
        send(std::mem::take(&mut resumed.unsent), out);
        resumed
    }

    fn step(&mut self, _: Time, input: Input<Self>, out: &mut Effects<Self>) {
        let input = match input {
            Input::Message { from, message } => Input::Message { from, message },
            _ => {
                self.now = self.paxos.deadline().map_or(self.now, |deadline| deadline.max(self.now));
                Input::Timeout
            }
        };
        let mut effects = Effects::new();
        self.paxos.step(self.now, input, &mut effects);
        send(effects.sends.into_iter().map(|sent| (sent.to, sent.message)), out);
    }

    fn deadline(&self) -> Option<Time> {
        self.paxos.deadline().map(|_| Time::ZERO)
    }

    fn fingerprint(&self, _: Time, digest: &mut Fingerprint) {
        self.paxos.fingerprint(Time(u64::MAX), digest);
    }
}

fn send(messages: impl IntoIterator<Item = (NodeId, Message)>, out: &mut Effects<Resumed>) {
    for (to, message) in messages {
        if !matches!(message, Message::Accepted(_) | Message::Chosen(_)) {
            out.send(to, message);
        }
    }
}

impl Role<Acceptors> for Resumed {
    type Process = Resumed;

    fn config(&self, _: NodeId, _: u64, _: u64) -> Resumed {
        self.clone()
    }

    fn request(&self, _: &Resumed, _: &str, _: u64) -> Option<()> {
        None
    }

    fn observe(&self, _: Time, happening: Happening<'_, Resumed>) -> Option<Acceptor> {
        let Happening::Stepped(resumed) = happening else { return None };
        Some(Acceptor::of(&resumed.paxos))
    }

    fn tell(&self, _: &Chosen) -> Option<String> {
        None
    }
}
