//! Ben-Or's randomised consensus: agreement on a bit, without clocks.
//!
//! # The idea
//!
//! Members go through rounds of two phases:
//!
//! 1. Each member *reports* its value. A member that receives the same value from a majority *proposes* it;
//!    the others propose nothing.
//! 2. If enough members propose a value, it is **decided**. A member that sees it proposed at all adopts it
//!    for the next round. A member that sees no proposal flips a coin.
//!
//! In each phase a member waits for all but `f` members, because `f` may have crashed.
//!
//! # Why it is safe
//!
//! Two majorities have a common member, so at most one value is proposed in a round. A member that decides
//! has seen `f + 1` members propose the value. Every other member hears from at least one of these, because
//! it waits for all but `f`. So all begin the next round with that value, and decide it there.
//!
//! # Why it terminates
//!
//! Fischer, Lynch and Paterson proved that no deterministic protocol can guarantee termination. This one
//! terminates with probability one, which is weaker than always. An adversary that delays messages cannot
//! predict the coins. With a probability above zero all coins of a round agree, and then the next round
//! decides. The number of rounds has no upper bound.
//!
//! # Source
//!
//! Michael Ben-Or, *Another Advantage of Free Choice*, PODC 1983, protocol A; its correctness proof by
//! Aguilera and Toueg, 2012.
//!
//! # Limitations
//!
//! A crash is permanent, as in the paper: nothing is recorded, and a restarted process only listens. A member
//! that has decided announces the value and stops. In the paper it continues for ever.

use crate::contract::{Describe, Effects, Input, Process, Recovery};
use crate::fingerprint::Fingerprint;
use crate::rng::Rng;
use crate::types::{NodeId, Time};
use crate::wire::{DecodeError, Reader, Wire};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::hash::Hash;
use litemap::LiteMap;

/// Maximum number of rounds ahead for which a member keeps messages. A member that the others wait for is at
/// most one round behind them. Any other member catches up round by round.
pub const ROUNDS_AHEAD_MAX: u64 = 64;

/// A message between members. A sender includes itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Phase 1 of a round: the sender's value.
    Report(u64, bool),
    /// Phase 2 of a round: the value that a majority has reported to the sender, if any.
    Proposal(u64, Option<bool>),
    /// The decided value.
    Decided(bool),
}

/// This protocol has no durable records.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Record {}

/// Request of a host to start with the member's value. At most one per member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Propose(pub bool);

/// Event for the host: the decided value. Emitted once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decided(pub bool);

/// Configuration of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This member.
    pub id: NodeId,
    /// All members, this one included. Fewer than half of them may crash.
    pub members: Vec<NodeId>,
    /// Seed of the coin.
    pub seed: u64,
}

/// A member.
#[derive(Clone, Debug)]
pub struct BenOr {
    config: Config,
    coin: Rng,
    /// Current phase and value. `None` before the host's request and after the decision.
    at: Option<Position>,
    heard: LiteMap<Step, LiteMap<NodeId, Option<bool>>>,
    decided: Option<bool>,
    /// True after a restart. The member may have sent messages that it does not remember.
    abstains: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Position {
    step: Step,
    value: bool,
}

/// One of the two phases of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Step {
    round: u64,
    proposing: bool,
}

impl Process for BenOr {
    type Config = Config;
    type Message = Message;
    type Record = Record;
    type Request = Propose;
    type Ask = ();
    type Answer = ();
    type Event = Decided;
    type Base = ();

    fn recover(config: Config, from: Recovery<'_, Record>, (): (), _: Time, _: &mut Effects<Self>) -> Self {
        BenOr {
            coin: Rng::new(config.seed),
            at: None,
            heard: LiteMap::new(),
            decided: None,
            abstains: !matches!(from, Recovery::First),
            config,
        }
    }

    fn step(&mut self, _: Time, input: Input<Self>, out: &mut Effects<Self>) {
        match input {
            Input::Message { message: Message::Decided(value), .. } => self.decide(value, out),
            _ if self.abstains || self.decided.is_some() => {}
            Input::Request(Propose(value)) if self.at.is_none() => self.report(1, value, out),
            Input::Message { from, message } if self.config.members.contains(&from) => {
                let (step, value) = match message {
                    Message::Report(round, value) => (Step { round, proposing: false }, Some(value)),
                    Message::Proposal(round, value) => (Step { round, proposing: true }, value),
                    Message::Decided(_) => return,
                };
                self.hear(from, step, value);
                self.proceed(out);
            }
            _ => {}
        }
    }

    /// The protocol uses no clock.
    fn deadline(&self) -> Option<Time> {
        None
    }

    fn fingerprint(&self, _: Time, digest: &mut Fingerprint) {
        (self.at, &self.heard, self.decided).hash(digest);
    }
}

impl BenOr {
    /// Number of members for which each phase waits: all but the largest minority.
    fn awaited(&self) -> usize {
        self.config.members.len() / 2 + 1
    }

    /// Current round; 0 before the host's request.
    pub fn round(&self) -> u64 {
        self.at.map_or(0, |at| at.step.round)
    }

    /// Replaces the coin. For hosts that explore possible futures and must not know how the real coin will
    /// fall.
    pub fn change_coin(&mut self, seed: u64) {
        self.coin = Rng::new(seed);
    }

    fn hear(&mut self, from: NodeId, step: Step, value: Option<bool>) {
        let own = self.at.map_or(Step { round: 1, proposing: false }, |at| at.step);
        if step >= own && step.round <= own.round + ROUNDS_AHEAD_MAX {
            self.heard.entry(step).or_default().entry(from).or_insert(value);
        }
    }

    /// Completes all phases for which enough messages have arrived.
    fn proceed(&mut self, out: &mut Effects<Self>) {
        while let Some(Position { step, value }) = self.at {
            let Some(heard) = self.heard.get(&step).filter(|heard| heard.len() >= self.awaited()) else {
                return;
            };
            let count = |wanted| heard.values().filter(|value| **value == Some(wanted)).count();
            let zeros = count(false);
            let ones = count(true);
            if !step.proposing {
                let majority = self.config.members.len() / 2;
                let proposal = if zeros > majority { Some(false) } else { (ones > majority).then_some(true) };
                self.at = Some(Position { step: Step { proposing: true, ..step }, value });
                self.tell_all(Message::Proposal(step.round, proposal), out);
            } else {
                let faults = self.config.members.len() - self.awaited();
                // If all members follow the protocol, only one value is proposed in a round.
                let proposed = if zeros > 0 { Some(false) } else { (ones > 0).then_some(true) };
                match proposed {
                    Some(value) if zeros.max(ones) > faults => {
                        self.tell_all(Message::Decided(value), out);
                        return self.decide(value, out);
                    }
                    Some(value) => self.report(step.round + 1, value, out),
                    None => {
                        let value = self.coin.chance(1, 2);
                        self.report(step.round + 1, value, out);
                    }
                }
            }
        }
    }

    fn report(&mut self, round: u64, value: bool, out: &mut Effects<Self>) {
        let step = Step { round, proposing: false };
        self.at = Some(Position { step, value });
        self.heard.retain(|heard, _| *heard >= step);
        self.tell_all(Message::Report(round, value), out);
    }

    fn decide(&mut self, value: bool, out: &mut Effects<Self>) {
        if self.decided.is_none() {
            (self.decided, self.at) = (Some(value), None);
            self.heard.clear();
            out.event(Decided(value));
        }
    }

    fn tell_all(&self, message: Message, out: &mut Effects<Self>) {
        self.config.members.iter().for_each(|member| out.send(*member, message.clone()));
    }
}

crate::wire_format!(enum Message {
    1 => Report(round, value),
    2 => Proposal(round, value),
    3 => Decided(value),
});

impl Wire for Record {
    fn encode(&self, _: &mut Vec<u8>) {
        match *self {}
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Err(DecodeError::Invalid { what: "record kind", value: u64::from(input.byte("record kind")?) })
    }
}

impl Describe for Message {
    fn name(&self) -> &'static str {
        match self {
            Message::Report(..) => "Report",
            Message::Proposal(..) => "Proposal",
            Message::Decided(_) => "Decided",
        }
    }

    fn detail(&self) -> String {
        match self {
            Message::Report(round, value) => format!("round {round}, {}", u8::from(*value)),
            Message::Proposal(round, Some(value)) => format!("round {round}, {}", u8::from(*value)),
            Message::Proposal(round, None) => format!("round {round}, nothing"),
            Message::Decided(value) => u8::from(*value).to_string(),
        }
    }
}

impl Describe for Record {
    fn name(&self) -> &'static str {
        match *self {}
    }

    fn detail(&self) -> String {
        match *self {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    /// Delivers messages in a random order. A crashed member neither sends nor receives.
    fn run(values: [bool; 3], seed: u64, crashed: Option<u64>) -> Vec<Option<bool>> {
        let members: Vec<_> = (1..=3).map(NodeId).collect();
        let mut wires = VecDeque::new();
        let mut out = Effects::new();
        let mut processes: Vec<BenOr> = Vec::new();
        let mut decided = [None; 3];
        let mut carry = |from: NodeId, out: &mut Effects<BenOr>, wires: &mut VecDeque<_>| {
            wires.extend(out.sends.drain(..).map(|send| (from, send.to, send.message)));
            for emit in out.events.drain(..) {
                decided[from.0 as usize - 1] = Some(emit.event.0);
            }
            decided
        };
        for id in &members {
            let config = Config { id: *id, members: members.clone(), seed: seed ^ id.0 << 40 };
            processes.push(BenOr::recover(config, Recovery::First, (), Time::ZERO, &mut out));
        }
        for (process, value) in processes.iter_mut().zip(values) {
            process.step(Time::ZERO, Input::Request(Propose(value)), &mut out);
            carry(process.config.id, &mut out, &mut wires);
        }
        let mut rng = Rng::new(seed);
        let mut outcome = [None; 3];
        while !wires.is_empty() {
            let next = rng.below(wires.len() as u64) as usize;
            let (from, to, message) = wires.remove(next).expect("it is there");
            if crashed != Some(to.0) && crashed != Some(from.0) {
                processes[to.0 as usize - 1].step(Time::ZERO, Input::Message { from, message }, &mut out);
                outcome = carry(to, &mut out, &mut wires);
            }
        }
        outcome.to_vec()
    }

    #[test]
    fn members_agree_on_something_proposed_though_one_crashed() {
        for seed in 0..500 {
            for values in
                [[false, false, false], [true, true, true], [false, true, true], [true, false, false]]
            {
                for crashed in [None, Some(3)] {
                    let outcome = run(values, seed, crashed);
                    let up = if crashed.is_some() { &outcome[..2] } else { &outcome[..] };
                    let first = up[0].unwrap_or_else(|| panic!("seed {seed}: no decision: {outcome:?}"));
                    assert!(up.iter().all(|value| *value == Some(first)), "seed {seed}: {outcome:?}");
                    assert!(values.contains(&first), "seed {seed}: nobody proposed {first}");
                }
            }
        }
    }

    #[test]
    fn messages_have_one_encoding() {
        let all = [
            Message::Report(7, false),
            Message::Report(7, true),
            Message::Proposal(300, None),
            Message::Proposal(1, Some(false)),
            Message::Proposal(1, Some(true)),
            Message::Decided(false),
            Message::Decided(true),
        ];
        for message in all {
            assert_eq!(Message::from_bytes(message.to_bytes()), Ok(message));
        }
        assert!(Message::from_bytes(bytes::Bytes::from_static(&[9, 0])).is_err());
    }
}
