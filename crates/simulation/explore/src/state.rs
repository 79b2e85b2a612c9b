//! States of the whole model, by numbers, and the steps between them.

use crate::exercised::Exercised;
use crate::model::member::Manner;
use crate::model::{Bounds, MEMBERS_MAX};
use crate::run::Run;
use crate::tables::{Dead, Kind, LetterId, Lookup, Move, receiver};
use std::sync::Arc;
use synod_protocols::Time;

/// The states of all members and of the monitor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Key {
    pub(crate) members: [u32; MEMBERS_MAX],
    pub(crate) monitor: u32,
}

/// The remaining budgets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Left {
    /// One bit for each request that was not made yet.
    requests: u16,
    timeouts: u8,
    pauses: u8,
    duplicates: u8,
    stalls: u8,
    crashes: u8,
    restarts: u8,
    partitions: u8,
    /// One bit for each member that is cut off.
    isolated: u8,
}

impl Left {
    /// Returns the budgets after an act, if they allow it.
    fn after(mut self, act: Act) -> Option<Left> {
        let spend = |budget: &mut u8| budget.checked_sub(1).map(|rest| *budget = rest);
        match act.kind {
            Kind::Receive(_) | Kind::Sync => {}
            Kind::Request(index) if self.requests >> index & 1 == 0 => return None,
            Kind::Request(index) => self.requests ^= 1 << index,
            Kind::Timeout => spend(&mut self.timeouts)?,
            Kind::Crash => spend(&mut self.crashes)?,
            Kind::Restart => spend(&mut self.restarts)?,
            Kind::Isolate => {
                spend(&mut self.partitions)?;
                self.isolated |= 1 << act.member;
            }
        }
        self.pauses = self.pauses.checked_sub(act.manner.is_late.into())?;
        self.duplicates = self.duplicates.checked_sub(act.leaves_copy.into())?;
        self.stalls = self.stalls.checked_sub(act.manner.is_stalled.into())?;
        Some(self)
    }

    fn covers(self, other: Left) -> bool {
        other.requests & !self.requests == 0
            && self.timeouts >= other.timeouts
            && self.pauses >= other.pauses
            && self.duplicates >= other.duplicates
            && self.stalls >= other.stalls
            && self.crashes >= other.crashes
            && self.restarts >= other.restarts
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) key: Key,
    left: Left,
    /// The messages that can arrive, in ascending order.
    pub(crate) network: Arc<[LetterId]>,
}

impl State {
    /// True if this state can take all steps of another with the same key.
    pub(crate) fn covers(&self, other: &State) -> bool {
        self.left.covers(other.left) && contains(&self.network, &other.network)
    }

    /// Returns a Bloom filter of the messages, which rules out most candidates for [`State::covers`].
    pub(crate) fn filter(&self) -> [u64; 2] {
        let bit = |id: &LetterId| 1u128 << (u32::from(*id).wrapping_mul(0x9E37_79B9) >> 25);
        let bits = self.network.iter().fold(0, |bits, id| bits | bit(id));
        [bits as u64, (bits >> 64) as u64]
    }
}

/// A step, by numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Act {
    /// Index of the member.
    pub(crate) member: u8,
    pub(crate) kind: Kind,
    pub(crate) manner: Manner,
    /// True if the message stays in the network.
    pub(crate) leaves_copy: bool,
}

impl Act {
    /// Notes that the step was taken. Pauses, stalls and duplicates are offered only where they have an
    /// effect. A partition has one only when it stops a message.
    fn note_in(self, exercised: &mut Exercised) {
        if let Kind::Request(index) = self.kind {
            exercised.add(Exercised::request(index), true);
        }
        exercised.add(Exercised::TIMEOUT, self.kind == Kind::Timeout);
        exercised.add(Exercised::CRASH, self.kind == Kind::Crash);
        exercised.add(Exercised::RESTART, self.kind == Kind::Restart);
        exercised.add(Exercised::PAUSE, self.manner.is_late);
        exercised.add(Exercised::STALL, self.manner.is_stalled);
        exercised.add(Exercised::DUPLICATE, self.leaves_copy);
    }
}

impl Lookup<'_> {
    pub(crate) fn first(&mut self, run: &Run, bounds: &Bounds) -> State {
        let mut tables = self.tables();
        let monitor = tables.monitors.number(run.monitor.digest(), Arc::clone(&run.monitor));
        let mut members = [0; MEMBERS_MAX];
        for (number, member) in members.iter_mut().zip(&run.members) {
            *number = tables.members.number(member.digest(self.model), Arc::clone(member));
        }
        let Bounds { timeouts, pauses, duplicates, stalls, crashes, restarts, partitions, .. } = *bounds;
        let requests = ((1u32 << bounds.requests.len()) - 1) as u16;
        let left = Left {
            requests,
            timeouts,
            pauses,
            duplicates,
            stalls,
            crashes,
            restarts,
            partitions,
            isolated: 0,
        };
        State { key: Key { members, monitor }, left, network: tables.set(self.model, run.in_flight.clone()) }
    }

    /// Replaces `acts` by all steps that are possible in a state, with their results.
    pub(crate) fn acts(&mut self, state: &State, acts: &mut Vec<(Act, Move)>) {
        acts.clear();
        for letter in state.network.iter() {
            self.offer(state, receiver(*letter), Kind::Receive(*letter), acts);
        }
        let may_time_out = match self.model.is_timely {
            true => self.keep_timely(state, acts),
            false => u8::MAX,
        };
        for member in 0..self.model.members.len() as u8 {
            let requests = (0..self.requests.len() as u8).map(Kind::Request);
            let timeout = (may_time_out >> member & 1 == 1).then_some(Kind::Timeout);
            for kind in requests.chain(timeout).chain([Kind::Sync, Kind::Crash, Kind::Restart, Kind::Isolate])
            {
                self.offer(state, member, kind, acts);
            }
        }
    }

    /// Adds an input in every manner that the budgets allow, and that can make a difference.
    #[inline]
    fn offer(&mut self, state: &State, member: u8, kind: Kind, acts: &mut Vec<(Act, Move)>) {
        let mut offer = |is_late, is_stalled| {
            let act = Act { member, kind, manner: Manner { is_late, is_stalled }, leaves_copy: false };
            state.left.after(act)?;
            let taken = self.step(state.key.members[usize::from(member)], kind, act.manner)?;
            acts.push((act, taken));
            if state.left.duplicates > 0
                && matches!(kind, Kind::Receive(_))
                && !self.is_echo(state, act, taken)
            {
                acts.push((Act { leaves_copy: true, ..act }, taken));
            }
            Some(taken)
        };
        let Some(prompt) = offer(false, false) else { return };
        if prompt.could_stall {
            offer(false, true);
        }
        if prompt.minds_pause && offer(true, false).is_some_and(|late| late.could_stall) {
            offer(true, true);
        }
    }

    /// Removes the deliveries across a partition. Returns one bit for each member whose timer may fire: none
    /// while a message between running members is in flight, and then those with the earliest deadline.
    fn keep_timely(&mut self, state: &State, deliveries: &mut Vec<(Act, Move)>) -> u8 {
        let members: Vec<_> = self.model.ids().zip(state.key.members).map(|(_, n)| self.member(n)).collect();
        let offered = deliveries.len();
        deliveries.retain(|(act, taken)| state.left.isolated & (1 << act.member | 1 << taken.from) == 0);
        self.exercised.add(Exercised::PARTITION, deliveries.len() < offered);
        if deliveries.iter().any(|(_, taken)| members[usize::from(taken.from)].process().is_some()) {
            return 0;
        }
        let next = members.iter().filter_map(|member| member.deadline()).min();
        (0..).zip(&members).map(|(index, member)| u8::from(member.deadline() == next) << index).sum()
    }

    /// Returns the time to which an act moves all clocks of a timely model.
    pub(crate) fn time_of(&self, state: &State, act: Act) -> Option<Time> {
        let is_tick = self.model.is_timely && act.kind == Kind::Timeout;
        is_tick.then(|| self.member(state.key.members[usize::from(act.member)]).deadline())?
    }

    /// Returns the state after an act.
    pub(crate) fn after(&mut self, state: &State, act: Act, taken: Move) -> Result<State, Dead> {
        let mut key = state.key;
        let used = match act.kind {
            Kind::Receive(letter) if !act.leaves_copy && !self.is_echo(state, act, taken) => Some(letter),
            _ => None,
        };
        let mut network = changed(&state.network, used, self.sent(taken));
        if let Some(now) = self.time_of(state, act) {
            for number in &mut key.members[..self.model.members.len()] {
                *number = self.advance(&self.member(*number), now).0;
            }
            network = self.sent(taken).into();
        }
        key.members[usize::from(act.member)] = taken.next.ok_or(Dead::Violation)?;
        if let Some(observations) = taken.observations {
            key.monitor = self.check(key.monitor, act.member, observations)?;
        }
        act.note_in(&mut self.exercised);
        Ok(State { key, left: state.left.after(act).expect("it was offered"), network })
    }

    /// Takes all echoes. Passes each one that adds messages to `log`, with the network before it.
    pub(crate) fn saturate(&mut self, state: &mut State, mut log: impl FnMut(Act, &[LetterId], &[LetterId])) {
        loop {
            let before = Arc::clone(&state.network);
            for letter in before.iter() {
                let act = Act {
                    member: receiver(*letter),
                    kind: Kind::Receive(*letter),
                    manner: Manner::default(),
                    leaves_copy: false,
                };
                let taken = self.step(state.key.members[usize::from(act.member)], act.kind, act.manner);
                let Some(taken) = taken.filter(|taken| self.is_echo(state, act, *taken)) else { continue };
                if !contains(&state.network, self.sent(taken)) {
                    let network = changed(&state.network, None, self.sent(taken));
                    log(act, &state.network, &network);
                    state.network = network;
                }
            }
            if state.network.len() == before.len() {
                return;
            }
        }
    }

    /// True if an act is a delivery that only sends messages. A timely model has no echoes.
    pub(crate) fn is_echo(&self, state: &State, act: Act, taken: Move) -> bool {
        matches!(act.kind, Kind::Receive(_))
            && !self.model.is_timely
            && act.manner == Manner::default()
            && taken.next == Some(state.key.members[usize::from(act.member)])
            && taken.observations.is_none()
    }
}

/// True if a sorted set contains another.
fn contains(all: &[LetterId], some: &[LetterId]) -> bool {
    let mut all = all.iter();
    some.iter().all(|wanted| all.any(|id| id == wanted))
}

/// Returns a network without one message, and with others.
fn changed(network: &Arc<[LetterId]>, used: Option<LetterId>, sent: &[LetterId]) -> Arc<[LetterId]> {
    if used.is_none() && contains(network, sent) {
        return Arc::clone(network);
    }
    let mut all = Vec::with_capacity(network.len() + sent.len());
    all.extend(network.iter().filter(|id| Some(**id) != used));
    for id in sent {
        if let Err(position) = all.binary_search(id) {
            all.insert(position, *id);
        }
    }
    all.into()
}
