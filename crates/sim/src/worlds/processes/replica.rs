//! Replicated state machines: a program's own state machine on any replicated log.

use super::Simulation;
use bytes::Bytes;
use litemap::LiteMap;
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;
use synod_protocols::log::{
    CommittedEntry, Index, LogAnswer, LogAsk, LogBase, LogConfig, LogEvent, LogRequest, Payload,
    ReplicatedLog, Role, Ticket, Timing,
};
use synod_protocols::state_machine::StateMachine;
use synod_protocols::{
    DecodeError, Describe, Effects, Emit, Fingerprint, Input, NodeId, Process, Reader, Recovery, Release,
    Rng, Send, Time, Wire, wire_format,
};

/// Number of commands after which a replica restores its own snapshot and continues from it. Each replica
/// does so after different commands.
const RESTORED_EVERY: u64 = 4;

/// A member of a replicated state machine: a replicated log `L`, and a state machine `M` that applies its
/// commands.
///
/// A member sends each of its commands to the leader once. So a command may be lost. It is applied at most
/// once.
pub struct Replica<L: ReplicatedLog, M> {
    id: NodeId,
    log: L,
    leader: Option<NodeId>,
    rng: Rng,
    initial: Initial<M>,
    machine: M,
    /// Numbers of the applied commands.
    applied: LiteMap<u64, ()>,
    /// Reason why a snapshot could not be restored.
    failure: Option<String>,
}

/// Creates a state machine in its initial state.
pub struct Initial<M>(Arc<dyn Fn() -> M + std::marker::Send + Sync>);

impl<M> Clone for Initial<M> {
    fn clone(&self) -> Self {
        Initial(self.0.clone())
    }
}

impl<M> fmt::Debug for Initial<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a function")
    }
}

/// A command, with a random number by which replicas recognise duplicates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    nonce: u64,
    bytes: Bytes,
}

wire_format!(struct Command { nonce, bytes });

/// A message between members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message<M> {
    /// A message of the log.
    Log(M),
    /// A command for the leader.
    Forward(Command),
}

impl<M: Wire> Wire for Message<M> {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Message::Log(message) => {
                out.push(1);
                message.encode(out);
            }
            Message::Forward(command) => {
                out.push(2);
                command.encode(out);
            }
        }
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        match input.byte("message kind")? {
            1 => M::decode(input).map(Message::Log),
            2 => Command::decode(input).map(Message::Forward),
            kind => Err(DecodeError::Invalid { what: "message kind", value: u64::from(kind) }),
        }
    }
}

impl<M: Describe> Describe for Message<M> {
    fn name(&self) -> &'static str {
        match self {
            Message::Log(message) => message.name(),
            Message::Forward(_) => "Forward",
        }
    }

    fn detail(&self) -> String {
        match self {
            Message::Log(message) => message.detail(),
            Message::Forward(command) => String::from_utf8_lossy(&command.bytes).into_owned(),
        }
    }
}

/// A replica has applied a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Position of the command in the log.
    pub index: Index,
    /// The command.
    pub command: Bytes,
    /// Response of the state machine, as its `Debug` output.
    pub response: String,
    /// Snapshot of the state after the command.
    pub state: Vec<u8>,
}

impl<L: ReplicatedLog, M: StateMachine> Replica<L, M> {
    /// The state machine.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// The replicated log.
    pub fn log(&self) -> &L {
        &self.log
    }

    fn step_log(&mut self, now: Time, input: Input<L>, out: &mut Effects<Self>) {
        let mut effects = Effects::new();
        self.log.step(now, input, &mut effects);
        self.take(effects, out);
    }

    fn take(&mut self, effects: Effects<L>, out: &mut Effects<Self>) {
        out.records.extend(effects.records);
        let send = |Send { to, message, release }| Send { to, message: Message::Log(message), release };
        out.sends.extend(effects.sends.into_iter().map(send));
        out.asks.extend(effects.asks);
        for emit in effects.events {
            match emit.event {
                LogEvent::Committed(committed) => {
                    committed.iter().for_each(|entry| self.apply(entry, emit.release, out));
                }
                LogEvent::Role { leader, .. } => self.leader = leader,
                _ => {}
            }
        }
    }

    fn apply(&mut self, entry: CommittedEntry, release: Release, out: &mut Effects<Self>) {
        let CommittedEntry { index, payload: Payload::Command(bytes), .. } = entry else { return };
        let Command { nonce, bytes: command } = Command::from_bytes(bytes).expect("a replica proposed it");
        if self.applied.insert(nonce, ()).is_some() {
            return;
        }
        let response = format!("{:?}", self.machine.apply(index, &command));
        let state = self.machine.snapshot();
        if (index.0 + self.id.0).is_multiple_of(RESTORED_EVERY) {
            self.machine = (self.initial.0)();
            if let Err(why) = self.machine.restore(&state) {
                self.failure = Some(why);
            }
        }
        let applied = Applied { index, command, response, state };
        out.events.push(Emit { event: applied, release });
    }

    /// Proposes a command if this member leads, and otherwise sends it to the leader.
    fn propose(&mut self, now: Time, command: Command, out: &mut Effects<Self>) {
        if self.log.status().role == Role::Leader {
            let request = LogRequest::Propose { ticket: Ticket(0), commands: vec![command.to_bytes()] };
            self.step_log(now, Input::Request(request), out);
        } else if let Some(leader) = self.leader.filter(|leader| *leader != self.id) {
            out.send(leader, Message::Forward(command));
        }
    }
}

impl<L: ReplicatedLog, M: StateMachine> Clone for Replica<L, M> {
    fn clone(&self) -> Self {
        let (log, initial) = (self.log.clone(), self.initial.clone());
        let mut machine = (initial.0)();
        let restored = machine.restore(&self.machine.snapshot()).err();
        let failure = self.failure.clone().or(restored);
        let (rng, applied) = (self.rng.clone(), self.applied.clone());
        Replica { id: self.id, log, leader: self.leader, rng, initial, machine, applied, failure }
    }
}

impl<L: ReplicatedLog, M: StateMachine> fmt::Debug for Replica<L, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("id", &self.id).field("log", &self.log.status()).finish()
    }
}

impl<L: ReplicatedLog, M: StateMachine> Process for Replica<L, M> {
    type Config = (LogConfig, Initial<M>);
    type Message = Message<L::Message>;
    type Record = L::Record;
    type Request = Bytes;
    type Ask = LogAsk;
    type Answer = LogAnswer<L::Record>;
    type Event = Applied;
    type Base = ();

    /// Only the log is durable. It delivers all commands again, from the first one on.
    fn recover(
        (log, initial): (LogConfig, Initial<M>),
        from: Recovery<'_, L::Record>,
        (): (),
        now: Time,
        out: &mut Effects<Self>,
    ) -> Self {
        let mut effects = Effects::new();
        let (id, rng, machine) = (log.id, Rng::new(log.seed), (initial.0)());
        let log = L::recover(L::config(log), from, LogBase::default(), now, &mut effects);
        let (leader, applied, failure) = (None, LiteMap::new(), None);
        let mut replica = Replica { id, log, leader, rng, initial, machine, applied, failure };
        replica.take(effects, out);
        replica
    }

    fn step(&mut self, now: Time, input: Input<Self>, out: &mut Effects<Self>) {
        let input = match input {
            Input::Request(bytes) => {
                let command = Command { nonce: self.rng.next(), bytes };
                return self.propose(now, command, out);
            }
            Input::Message { message: Message::Forward(command), .. } => {
                return self.propose(now, command, out);
            }
            Input::Message { from, message: Message::Log(message) } => Input::Message { from, message },
            Input::LinkUp { peer, session } => Input::LinkUp { peer, session },
            Input::LinkDown { peer } => Input::LinkDown { peer },
            Input::Answer(answer) => Input::Answer(answer),
            Input::StorageFault(fault) => Input::StorageFault(fault),
            Input::Timeout => Input::Timeout,
        };
        self.step_log(now, input, out);
    }

    fn deadline(&self) -> Option<Time> {
        self.log.deadline()
    }

    fn fingerprint(&self, now: Time, digest: &mut Fingerprint) {
        self.log.fingerprint(now, digest);
        (&self.applied, self.machine.snapshot()).hash(digest);
    }
}

impl<L: ReplicatedLog, M: StateMachine> Simulation<Replica<L, M>> {
    /// Creates a simulation of a program's own state machine on the replicated log `L`. Every command must
    /// have the same response, and lead to the same state, on all replicas and after every restart.
    ///
    /// `initial` creates the initial state. States are equal if their snapshots are. So a snapshot must not
    /// depend on the iteration order of a `HashMap`. Replicas also restore their snapshots from time to time.
    ///
    /// ```
    /// use synod_protocols::log::Index;
    /// use synod_protocols::raft::Raft;
    /// use synod_protocols::state_machine::StateMachine;
    /// use synod_sim::{Replica, Simulation};
    ///
    /// /// A number that can be added to.
    /// #[derive(Default)]
    /// struct Counter(u64);
    ///
    /// impl StateMachine for Counter {
    ///     type Response = u64;
    ///     type Query = ();
    ///     type Answer = u64;
    ///
    ///     fn apply(&mut self, _index: Index, command: &[u8]) -> u64 {
    ///         self.0 += command.len() as u64;
    ///         self.0
    ///     }
    ///
    ///     fn query(&self, (): &()) -> u64 {
    ///         self.0
    ///     }
    ///
    ///     fn snapshot(&self) -> Vec<u8> {
    ///         self.0.to_le_bytes().to_vec()
    ///     }
    ///
    ///     fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
    ///         self.0 = u64::from_le_bytes(snapshot.try_into().map_err(|_| "not 8 bytes")?);
    ///         Ok(())
    ///     }
    /// }
    ///
    /// let simulation = Simulation::<Replica<Raft, Counter>>::replicated(3, Counter::default)
    ///     .proposals(&["one", "three"], |word| Some(word.to_owned().into()))
    ///     .invariant("no more than was proposed", |moment| {
    ///         let proposed: usize = moment.proposed.iter().map(|(_, word)| word.len()).sum();
    ///         let largest = moment.members.iter().map(|(_, replica)| replica.machine().0).max();
    ///         if largest.unwrap_or(0) <= proposed as u64 { Ok(()) } else { Err(format!("{largest:?}")) }
    ///     });
    /// assert!(simulation.search(0..20).is_none(), "no run fails");
    /// ```
    ///
    /// # Panics
    /// If `nodes` is out of range, see [`Simulation::new`].
    pub fn replicated(nodes: u8, initial: impl Fn() -> M + std::marker::Send + Sync + 'static) -> Self {
        let initial = Initial(Arc::new(initial));
        Self::new(L::NAME, nodes, move |member| {
            let timing = Timing { election: member.timeout, heartbeat: member.timeout / 4 };
            let log = LogConfig { timing, ..LogConfig::new(member.id, member.members.clone(), member.seed) };
            (log, initial.clone())
        })
        .words(|Applied { index, command, response, .. }: &Applied| {
            format!("command {index}, {}: {response}", String::from_utf8_lossy(command))
        })
        .invariant("equal replicas", |moment| {
            let Some((last, before)) = moment.events.split_last() else { return Ok(()) };
            match before.iter().find(|told| told.event.index == last.event.index) {
                Some(first) if first.event != last.event => Err(difference(first, last)),
                _ => Ok(()),
            }
        })
        .invariant("restored snapshots", |moment| {
            let failed = |(id, replica): &(NodeId, &Replica<L, M>)| Some((*id, replica.failure.clone()?));
            match moment.members.iter().find_map(failed) {
                Some((id, why)) => Err(format!("{id} cannot restore its own snapshot: {why}")),
                None => Ok(()),
            }
        })
    }
}

/// Describes how a replica differs from an earlier one after the same command.
fn difference(first: &super::Told<Applied>, last: &super::Told<Applied>) -> String {
    let Applied { index, command, response, .. } = &last.event;
    let command = String::from_utf8_lossy(command);
    let of = |told: &super::Told<Applied>| (told.by, told.at);
    let ((one, then), (other, now)) = (of(first), of(last));
    let what = match first.event.command == last.event.command {
        false => format!("{} at {one}", String::from_utf8_lossy(&first.event.command)),
        true if first.event.response != *response => {
            format!("the response {} at {one}, and {response} at {other}", first.event.response)
        }
        true => format!("one state at {one} at {then:?}, and a different one at {other} at {now:?}"),
    };
    format!("command {index}, {command}, has {what}")
}
