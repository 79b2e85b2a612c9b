//! Paxos: consensus on a single value. The place to begin.
//!
//! # The idea
//!
//! A *proposer* proposes a value, *acceptors* store it, and *learners* learn the result. A value is
//! **chosen** when a majority of the acceptors has accepted it under one *ballot*. Here every member has all
//! three roles. A proposer goes through two phases:
//!
//! 1. *Prepare*: it picks a ballot above all that it has seen, and asks the acceptors to *promise* that they
//!    will accept nothing under a lower one. Each answers with the proposal that it has accepted so far.
//! 2. *Accept*: when a majority has promised, it proposes the value that was accepted under the highest
//!    ballot among the answers. If there was none, it proposes its own. Acceptors accept the proposal unless
//!    they have promised a higher ballot in the meantime, and tell all learners.
//!
//! # Why it is safe
//!
//! Once a majority has accepted a value under a ballot, every higher ballot can only propose the same value.
//! Its proposer has heard from a majority, and at least one of these acceptors had accepted the value before
//! it promised. By induction, every value that was accepted under the ballots in between is the same.
//!
//! This requires that an acceptor never forgets: promises and accepted values are durable before anybody
//! hears of them. And a ballot must identify one proposal. It contains its proposer's id, and a proposer
//! promises it to itself, durably, before it asks others. So it never uses the same ballot again, even after
//! a crash.
//!
//! # Why it may not terminate
//!
//! Two proposers can preempt each other for ever, if each prepares a higher ballot before the other's Accept
//! arrives. No deterministic protocol avoids this (Fischer, Lynch and Paterson, 1985). Here a preempted
//! proposer waits for a random time, which doubles with each attempt. Agreement and validity never depend on
//! time.
//!
//! # Source
//!
//! Leslie Lamport, *Paxos Made Simple*, 2001, section 2. An acceptor that must refuse says so, as the last
//! paragraph of section 2.5 suggests. A member that knows the chosen value answers with it.
//!
//! # Limitations
//!
//! A member that neither proposes nor hears of the result does not learn it. It can propose a value to find
//! out. A member with a damaged disk must not be started. [`crate::multi_paxos`] covers everything beyond one
//! value.

use crate::ballot::{Ballot, ROUND_MAX};
use crate::contract::{Describe, Effects, Input, Process, Recovery};
use crate::fingerprint::Fingerprint;
use crate::rng::Rng;
use crate::types::{NodeId, Time};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::hash::Hash;
use core::time::Duration;
use litemap::LiteMap;

/// A proposal: its ballot and its value.
pub type Proposal = (Ballot, Bytes);

/// A message between members. A sender includes itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Phase 1a.
    Prepare(Ballot),
    /// Phase 1b: the promised ballot, and the proposal that was accepted under the highest ballot so far.
    Promise(Ballot, Option<Proposal>),
    /// Phase 2a.
    Accept(Proposal),
    /// Phase 2b, for the learners.
    Accepted(Proposal),
    /// Refusal, with the higher ballot that the acceptor has promised.
    Preempted(Ballot),
    /// The value that was chosen.
    Chosen(Bytes),
}

/// Durable record of an acceptor.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Record {
    /// A promise to accept nothing under a lower ballot.
    Promised(Ballot),
    /// An accepted proposal. This implies a promise of its ballot.
    Accepted(Proposal),
}

/// Request of a host to propose a value. An earlier proposal may be chosen instead. At most one request per
/// incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Propose(pub Bytes);

/// Event for the host: the chosen value. Emitted once per incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chosen(pub Bytes);

/// Configuration of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This member.
    pub id: NodeId,
    /// All members, this one included.
    pub members: Vec<NodeId>,
    /// Initial time that a proposer waits for answers; above zero.
    pub timeout: Duration,
    /// Seed of this incarnation's random numbers.
    pub seed: u64,
}

/// A member: proposer, acceptor and learner.
#[derive(Clone, Debug)]
pub struct Paxos {
    config: Config,
    rng: Rng,
    /// State of the acceptor.
    promised: Ballot,
    accepted: Option<Proposal>,
    /// State of the proposer, if it is active.
    attempt: Option<Attempt>,
    /// Highest round seen in any ballot.
    round_seen: u64,
    /// State of the learner: each acceptor's proposal with the highest ballot.
    votes: LiteMap<NodeId, Proposal>,
    chosen: Option<Bytes>,
    /// True if the disk is damaged. The member may have forgotten a promise, and only listens.
    abstains: bool,
}

/// State of a proposer.
#[derive(Clone, Debug)]
struct Attempt {
    own: Bytes,
    ballot: Ballot,
    /// Acceptors that have promised.
    promisers: Vec<NodeId>,
    /// Highest proposal that the promisers had accepted.
    highest: Option<Proposal>,
    /// Time of the next attempt, with a higher ballot.
    deadline: Time,
    /// Number of attempts so far.
    count: u32,
    /// True if an acceptor has promised a higher ballot.
    preempted: bool,
}

/// State of a member, for display.
#[derive(Clone, Copy, Debug)]
pub struct Status<'a> {
    /// Ballot that the member has promised as an acceptor; [`Ballot::ZERO`] before the first.
    pub promised: Ballot,
    /// Last proposal that the member has accepted.
    pub accepted: Option<&'a Proposal>,
    /// Chosen value, if the member has learned it.
    pub chosen: Option<&'a Bytes>,
    /// Current attempt of the member as a proposer, if there is one.
    pub attempt: Option<AttemptStatus<'a>>,
}

/// State of a proposer's attempt, for display.
#[derive(Clone, Copy, Debug)]
pub struct AttemptStatus<'a> {
    /// Value of the host's request.
    pub own: &'a Bytes,
    /// Ballot of the attempt.
    pub ballot: Ballot,
    /// Acceptors that have promised this ballot. A majority begins phase 2.
    pub promisers: &'a [NodeId],
    /// Phase of the attempt.
    pub phase: Phase,
}

/// Phase of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Phase 1: waits for promises.
    Prepare,
    /// Phase 2: waits for acceptance.
    Accept,
    /// Preempted: an acceptor has promised a higher ballot.
    Preempted,
}

impl Process for Paxos {
    type Config = Config;
    type Message = Message;
    type Record = Record;
    type Request = Propose;
    type Ask = ();
    type Answer = ();
    type Event = Chosen;
    type Base = ();

    fn recover(config: Config, from: Recovery<'_, Record>, (): (), _: Time, _: &mut Effects<Self>) -> Self {
        assert!(!config.timeout.is_zero(), "the timeout must be above zero");
        let mut paxos = Paxos {
            rng: Rng::new(config.seed),
            promised: Ballot::ZERO,
            accepted: None,
            attempt: None,
            round_seen: 0,
            votes: LiteMap::new(),
            chosen: None,
            abstains: matches!(from, Recovery::Damaged { .. }),
            config,
        };
        if let Recovery::Resume { records } = from {
            for record in records {
                match record {
                    Record::Promised(ballot) => paxos.promised = ballot,
                    Record::Accepted(proposal) => {
                        paxos.promised = proposal.0;
                        paxos.accepted = Some(proposal);
                    }
                }
            }
        }
        paxos
    }

    fn step(&mut self, now: Time, input: Input<Self>, out: &mut Effects<Self>) {
        match input {
            Input::Message { message: Message::Chosen(value), .. } => self.learn(value, out),
            _ if self.abstains => {}
            Input::Request(Propose(own)) if self.attempt.is_none() && self.chosen.is_none() => {
                let attempt = Attempt {
                    own,
                    ballot: Ballot::ZERO,
                    promisers: Vec::new(),
                    highest: None,
                    deadline: now,
                    count: 0,
                    preempted: false,
                };
                self.attempt = Some(attempt);
                self.prepare(now, out);
            }
            Input::Timeout if self.deadline().is_some_and(|deadline| now >= deadline) => {
                self.prepare(now, out);
            }
            Input::Message { from, message } if message.ballot().is_plausible() => {
                self.on_message(now, from, message, out);
            }
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.attempt.as_ref().map(|attempt| attempt.deadline)
    }

    fn fingerprint(&self, now: Time, digest: &mut Fingerprint) {
        (self.promised, &self.accepted, &self.votes, &self.chosen, self.round_seen, self.abstains)
            .hash(digest);
        if let Some(Attempt { own, ballot, promisers, highest, deadline, count, preempted }) = &self.attempt {
            let mut promisers = promisers.clone();
            promisers.sort_unstable();
            (own, ballot, promisers, highest, deadline.since(now), count, preempted).hash(digest);
        }
    }
}

impl Paxos {
    fn on_message(&mut self, now: Time, from: NodeId, message: Message, out: &mut Effects<Self>) {
        if !self.config.members.contains(&from) {
            return;
        }
        match (message, &self.chosen) {
            (Message::Prepare(_) | Message::Accept(_), Some(value)) => {
                out.send(from, Message::Chosen(value.clone()));
            }
            (Message::Prepare(ballot), _) if ballot.id == from => self.on_prepare(ballot, out),
            (Message::Promise(ballot, accepted), _) => self.on_promise(from, ballot, accepted, out),
            (Message::Accept(proposal), _) if proposal.0.id == from => self.on_accept(proposal, out),
            (Message::Accepted(proposal), _) => self.on_accepted(from, proposal, out),
            (Message::Preempted(ballot), _) => self.on_preempted(now, ballot),
            _ => {}
        }
    }

    /// Phase 1a, with a ballot above all that this member has seen.
    fn prepare(&mut self, now: Time, out: &mut Effects<Self>) {
        let round = self.round_seen.max(self.promised.round) + 1;
        let Some(attempt) = self.attempt.as_mut().filter(|_| round <= ROUND_MAX) else {
            self.attempt = None;
            return;
        };
        attempt.ballot = Ballot { round, id: self.config.id };
        attempt.promisers.clear();
        attempt.highest = None;
        attempt.preempted = false;
        let timeout = self.config.timeout.as_nanos() as u64 >> 1 << attempt.count.min(10);
        attempt.deadline = now + Duration::from_nanos(self.rng.between(timeout, 2 * timeout));
        attempt.count += 1;
        // The member's own promise is durable before it asks others. Otherwise it could use the ballot again
        // after a restart.
        self.promised = attempt.ballot;
        out.record(Record::Promised(self.promised));
        self.tell_all(Message::Prepare(self.promised), out);
    }

    /// Phase 1b.
    fn on_prepare(&mut self, ballot: Ballot, out: &mut Effects<Self>) {
        if ballot < self.promised {
            return out.send(ballot.id, Message::Preempted(self.promised));
        }
        if ballot > self.promised {
            self.promised = ballot;
            out.record(Record::Promised(ballot));
        }
        out.send(ballot.id, Message::Promise(ballot, self.accepted.clone()));
    }

    /// Phase 2a, when a majority has promised. Proposes the highest proposal that they had accepted, or the
    /// member's own value.
    fn on_promise(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        accepted: Option<Proposal>,
        out: &mut Effects<Self>,
    ) {
        let majority = self.majority();
        let Some(attempt) = self.attempt.as_mut().filter(|attempt| attempt.ballot == ballot) else { return };
        if attempt.promisers.contains(&from) || attempt.promisers.len() >= majority {
            return;
        }
        attempt.promisers.push(from);
        if accepted.as_ref().map(|proposal| proposal.0) > attempt.highest.as_ref().map(|proposal| proposal.0)
        {
            attempt.highest = accepted;
        }
        if attempt.promisers.len() == majority {
            let value = attempt.highest.as_ref().map_or(&attempt.own, |(_, value)| value).clone();
            self.tell_all(Message::Accept((ballot, value)), out);
        }
    }

    /// Phase 2b.
    fn on_accept(&mut self, proposal: Proposal, out: &mut Effects<Self>) {
        if proposal.0 < self.promised {
            return out.send(proposal.0.id, Message::Preempted(self.promised));
        }
        if self.accepted.as_ref() != Some(&proposal) {
            self.promised = proposal.0;
            self.accepted = Some(proposal.clone());
            out.record(Record::Accepted(proposal.clone()));
        }
        self.tell_all(Message::Accepted(proposal), out);
    }

    /// Learns the value when a majority has accepted it under one ballot.
    fn on_accepted(&mut self, from: NodeId, proposal: Proposal, out: &mut Effects<Self>) {
        if self.votes.get(&from).is_none_or(|vote| vote.0 < proposal.0) {
            self.votes.insert(from, proposal.clone());
            if self.votes.values().filter(|vote| **vote == proposal).count() >= self.majority() {
                self.learn(proposal.1, out);
            }
        }
    }

    fn learn(&mut self, value: Bytes, out: &mut Effects<Self>) {
        self.attempt = None;
        if self.chosen.is_none() {
            self.chosen = Some(value.clone());
            out.event(Chosen(value));
        }
    }

    /// Handles a refusal because of a higher ballot. Lets the other proposer finish, then tries a higher
    /// ballot.
    fn on_preempted(&mut self, now: Time, ballot: Ballot) {
        self.round_seen = self.round_seen.max(ballot.round);
        if let Some(attempt) = self.attempt.as_mut().filter(|attempt| ballot > attempt.ballot) {
            attempt.deadline = attempt.deadline.max(now + self.config.timeout);
            attempt.preempted = true;
        }
    }

    /// Returns the member's state.
    pub fn status(&self) -> Status<'_> {
        let attempt = self.attempt.as_ref().map(|attempt| AttemptStatus {
            own: &attempt.own,
            ballot: attempt.ballot,
            promisers: &attempt.promisers,
            phase: match attempt.promisers.len() >= self.majority() {
                _ if attempt.preempted => Phase::Preempted,
                true => Phase::Accept,
                false => Phase::Prepare,
            },
        });
        let accepted = self.accepted.as_ref();
        let chosen = self.chosen.as_ref();
        Status { promised: self.promised, accepted, chosen, attempt }
    }

    /// Describes the member's state for people.
    pub fn describe(&self) -> Vec<(&'static str, String)> {
        let under = |(ballot, value): &Proposal| format!("{} under {ballot}", text(value));
        let status = self.status();
        let mut lines = Vec::from([
            ("promised", format!("{}", status.promised)),
            ("accepted", status.accepted.map_or("nothing".into(), under)),
        ]);
        if let Some(AttemptStatus { own, ballot, promisers, phase }) = status.attempt {
            let part = match phase {
                Phase::Prepare => "asks for promises",
                Phase::Accept => "asks to accept",
                Phase::Preempted => "preempted, waits",
            };
            let granted: Vec<String> = promisers.iter().map(|id| format!("{id}")).collect();
            let granted = if granted.is_empty() { "nobody yet".into() } else { granted.join(" ") };
            lines.extend([("own value", text(own)), ("part", part.into())]);
            lines.extend([("ballot", format!("{ballot}")), ("granted by", granted)]);
        }
        lines.extend(status.chosen.map(|value| ("chosen", text(value))));
        lines
    }

    /// Number of ballots that the proposer has tried; 0 if it is not active.
    pub fn attempts(&self) -> u64 {
        self.attempt.as_ref().map_or(0, |attempt| attempt.count.into())
    }

    fn majority(&self) -> usize {
        self.config.members.len() / 2 + 1
    }

    fn tell_all(&self, message: Message, out: &mut Effects<Self>) {
        self.config.members.iter().for_each(|member| out.send(*member, message.clone()));
    }
}

impl Message {
    fn ballot(&self) -> Ballot {
        match self {
            Message::Prepare(ballot) | Message::Promise(ballot, _) | Message::Preempted(ballot) => *ballot,
            Message::Accept(proposal) | Message::Accepted(proposal) => proposal.0,
            Message::Chosen(_) => Ballot::ZERO,
        }
    }
}

crate::wire_format!(enum Message {
    1 => Prepare(ballot),
    2 => Promise(ballot, accepted),
    3 => Accept(proposal),
    4 => Accepted(proposal),
    5 => Preempted(ballot),
    6 => Chosen(value),
});
crate::wire_format!(enum Record { 1 => Promised(ballot), 2 => Accepted(proposal) });

/// Shows a proposed value as text.
fn text(value: &Bytes) -> String {
    String::from_utf8_lossy(value).into_owned()
}

impl Describe for Message {
    fn name(&self) -> &'static str {
        match self {
            Message::Prepare(_) => "Prepare",
            Message::Promise(..) => "Promise",
            Message::Accept(_) => "Accept",
            Message::Accepted(_) => "Accepted",
            Message::Preempted(_) => "Preempted",
            Message::Chosen(_) => "Chosen",
        }
    }

    fn detail(&self) -> String {
        match self {
            Message::Prepare(ballot) => format!("ballot {ballot}"),
            Message::Promise(ballot, None) => format!("ballot {ballot}, nothing accepted"),
            Message::Promise(ballot, Some((accepted, value))) => {
                format!("ballot {ballot}, accepted {} under {accepted}", text(value))
            }
            Message::Accept((ballot, value)) | Message::Accepted((ballot, value)) => {
                format!("ballot {ballot}, {}", text(value))
            }
            Message::Preempted(ballot) => format!("promised {ballot}"),
            Message::Chosen(value) => text(value),
        }
    }
}

impl Describe for Record {
    fn name(&self) -> &'static str {
        match self {
            Record::Promised(_) => "Promised",
            Record::Accepted(_) => "Accepted",
        }
    }

    fn detail(&self) -> String {
        match self {
            Record::Promised(ballot) => format!("ballot {ballot}"),
            Record::Accepted((ballot, value)) => format!("ballot {ballot}, {}", text(value)),
        }
    }
}
