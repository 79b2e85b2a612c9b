//! One member: a process with its disk and its clock. This is the only code that runs a protocol.

use super::{Broken, Happening, Model, Monitor, Observations, Role};
use bytes::Bytes;
use std::any::Any;
use std::hash::{Hash, Hasher};
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use synod_protocols::memory_host::{MemoryHost, Outgoing, Start};
use synod_protocols::release::Local;
use synod_protocols::rng::fixed_seed;
use synod_protocols::{Describe, Effects, Fingerprint, NodeId, Process, Recovery, Time, Wire};

/// Reading of a clock at a start. It is not zero, because protocols use zero for "long ago".
const BOOT: Time = Time::from_millis(3_600_000);
/// Maximum number of unsynced writes on a stalled disk. With one more, the oldest is synced.
const STALLED_WRITES_MAX: usize = 2;
/// Maximum number of events, syncs and messages to itself in one step. More count as a livelock.
const LOCAL_STEPS_MAX: usize = 10_000;

/// A message with its sender and receiver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Letter {
    /// Sender.
    pub from: NodeId,
    /// Receiver.
    pub to: NodeId,
    /// Type of the message, such as `AppendEntries`.
    pub name: &'static str,
    /// Encoding of the message.
    pub bytes: Bytes,
}

/// An effect of a step, for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// A message has left the member.
    Sent {
        /// The message.
        letter: Letter,
        /// Its fields.
        detail: String,
        /// True if it did not wait for the disk.
        is_early: bool,
    },
    /// A record was written: its type and fields.
    Wrote(&'static str, String),
    /// The oldest unsynced write has become durable.
    Synced,
    /// An event, from [`Role::tell`].
    Told(String),
}

/// An input of a member.
#[derive(Clone, Copy)]
pub(crate) enum Input<'a> {
    Receive(&'a Letter),
    Timeout,
    Request(&'a str),
    Sync,
    Crash,
    Start,
    /// Moves the clock of a timely model.
    Advance(Time),
}

/// The circumstances of an input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Manner {
    /// True if the member pauses first.
    pub(crate) is_late: bool,
    /// True if the disk stalls.
    pub(crate) is_stalled: bool,
}

/// The result of an input.
pub(crate) struct Reaction {
    pub(crate) next: Arc<dyn Node>,
    pub(crate) sent: Vec<Letter>,
    pub(crate) observations: Option<Observations>,
    /// True if a disk that was not stalled got a write.
    pub(crate) could_stall: bool,
    pub(crate) notes: Vec<Note>,
}

/// A member without its types.
pub(crate) trait Node: Send + Sync {
    /// Returns `None` if the input is impossible in this state.
    fn react(&self, model: &Model, input: Input<'_>, manner: Manner, is_watched: bool) -> Option<Reaction>;
    fn digest(&self, model: &Model) -> u64;
    fn process(&self) -> Option<&dyn Any>;
    fn deadline(&self) -> Option<Time>;
    fn now(&self) -> Time;
}

impl dyn Node {
    /// Like [`Node::react`], but a failed assertion of the protocol is a violation.
    pub(crate) fn try_react(
        &self,
        model: &Model,
        input: Input<'_>,
        manner: Manner,
        is_watched: bool,
    ) -> Result<Option<Reaction>, Broken> {
        catch_unwind(AssertUnwindSafe(|| self.react(model, input, manner, is_watched))).map_err(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
            Broken { invariant: "an assertion of the protocol", detail: text.to_owned() }
        })
    }

    /// True if a pause changes the messages or the observations that an input causes, or whether it causes
    /// a write.
    pub(crate) fn minds_pause(&self, model: &Model, input: Input<'_>) -> bool {
        let outline = |is_late| {
            let mut reaction =
                self.try_react(model, input, Manner { is_late, is_stalled: false }, false).ok()??;
            let mut effects = Fingerprint::new();
            // A stalled disk would hide the difference.
            for _ in 0..LOCAL_STEPS_MAX {
                let observed = reaction.observations.as_ref().map(|observations| observations.digest);
                (&reaction.sent, observed, reaction.could_stall).hash(&mut effects);
                match reaction.next.try_react(model, Input::Sync, Manner::default(), false).ok()? {
                    Some(synced) => reaction = synced,
                    None => break,
                }
            }
            Some(effects.finish())
        };
        !model.is_timely
            && matches!(input, Input::Receive(_) | Input::Timeout)
            && outline(false) != outline(true)
    }
}

pub(crate) struct Host<M: Monitor, R: Role<M>> {
    id: NodeId,
    role: Arc<R>,
    host: MemoryHost<R::Process>,
    now: Time,
    incarnation: u64,
    requests: u64,
    monitor: PhantomData<M>,
}

impl<M: Monitor, R: Role<M>> Host<M, R> {
    pub(crate) fn new(id: NodeId, role: R) -> Host<M, R> {
        let host = MemoryHost::new(id);
        Host { id, role: Arc::new(role), host, now: BOOT, incarnation: 0, requests: 0, monitor: PhantomData }
    }

    fn config(&self, incarnation: u64) -> <R::Process as Process>::Config {
        self.role.config(self.id, incarnation, fixed_seed(incarnation << 3 | self.id.0))
    }

    /// Returns the fingerprint of a restart from the disk. It stands for the disk, whose records would tell
    /// apart every order of writes, and grow with every duplicate.
    fn recovered(&self) -> u64 {
        let mut records = self.host.disk.iter().flatten().cloned();
        let from = Recovery::Resume { records: &mut records };
        let mut out = Effects::new();
        let process =
            R::Process::recover(self.config(self.incarnation + 1), from, Default::default(), BOOT, &mut out);
        let mut digest = Fingerprint::new();
        process.fingerprint(BOOT, &mut digest);
        out.records.iter().for_each(|record| record.to_bytes().hash(&mut digest));
        out.sends.iter().for_each(|send| (send.to, send.message.to_bytes(), send.release).hash(&mut digest));
        format!("{:?}", out.events).hash(&mut digest);
        digest.finish()
    }
}

impl<M: Monitor, R: Role<M>> Node for Host<M, R> {
    fn react(&self, model: &Model, input: Input<'_>, manner: Manner, is_watched: bool) -> Option<Reaction> {
        let is_possible = match input {
            Input::Start => self.host.process().is_none(),
            Input::Advance(_) => true,
            Input::Sync => self.host.unsynced() > 0,
            _ => self.host.process().is_some(),
        };
        if !is_possible {
            return None;
        }
        let mut turn = Turn {
            member: Host { role: Arc::clone(&self.role), host: self.host.clone(), ..*self },
            is_stalled: manner.is_stalled || self.host.unsynced() > 0,
            is_watched,
            sent: Vec::new(),
            observations: Vec::new(),
            notes: Vec::new(),
        };
        if manner.is_late {
            turn.member.now = self.now + model.pause;
        }
        turn.begin(model, input)?;
        turn.settle();

        let Turn { mut member, sent, observations, notes, .. } = turn;
        member.host.asks.clear();
        let could_stall = self.host.unsynced() == 0 && member.host.disk.len() > self.host.disk.len();
        let observations = Observations::of::<M>(observations);
        Some(Reaction { next: Arc::new(member), sent, observations, could_stall, notes })
    }

    fn digest(&self, model: &Model) -> u64 {
        let mut digest = Fingerprint::new();
        (self.id, self.incarnation, self.requests, model.is_timely.then_some(self.now)).hash(&mut digest);
        self.host.fingerprint(self.now, &mut digest);
        match catch_unwind(AssertUnwindSafe(|| self.recovered())) {
            Ok(recovered) => recovered.hash(&mut digest),
            // A restart will report the panic.
            Err(_) => self.host.disk.iter().flatten().for_each(|record| record.to_bytes().hash(&mut digest)),
        }
        digest.finish()
    }

    fn process(&self) -> Option<&dyn Any> {
        Some(self.host.process()?)
    }

    fn deadline(&self) -> Option<Time> {
        Some(self.host.process()?.deadline()?.max(self.now))
    }

    fn now(&self) -> Time {
        self.now
    }
}

/// A member while it handles one input, and all that follows from it without the network.
struct Turn<M: Monitor, R: Role<M>> {
    member: Host<M, R>,
    is_stalled: bool,
    is_watched: bool,
    sent: Vec<Letter>,
    observations: Vec<M::Observation>,
    notes: Vec<Note>,
}

impl<M: Monitor, R: Role<M>> Turn<M, R> {
    fn begin(&mut self, model: &Model, input: Input<'_>) -> Option<()> {
        match input {
            Input::Receive(letter) => {
                let message = Wire::from_bytes(letter.bytes.clone()).expect("its receiver decodes a message");
                self.step(synod_protocols::Input::Message { from: letter.from, message });
            }
            Input::Timeout => {
                self.member.now = self.member.deadline()?;
                self.step(synod_protocols::Input::Timeout);
            }
            Input::Request(word) => {
                let Host { role, host, now, requests, .. } = &mut self.member;
                *requests += 1;
                let request = role.request(host.process()?, word, *requests)?;
                self.observations.extend(role.observe(*now, Happening::Asked(word, *requests)));
                self.step(synod_protocols::Input::Request(request));
            }
            Input::Sync => self.sync()?,
            Input::Crash => {
                let Host { role, host, now, .. } = &mut self.member;
                self.observations.extend(role.observe(*now, Happening::Crashed(host.unsynced())));
                host.crash();
                if !model.is_timely {
                    *now = BOOT;
                }
            }
            Input::Start => self.start(),
            Input::Advance(time) => self.member.now = time,
        }
        Some(())
    }

    fn start(&mut self) {
        self.member.incarnation += 1;
        let config = self.member.config(self.member.incarnation);
        let Host { id, role, host, now, incarnation, .. } = &mut self.member;
        let start = match *incarnation {
            1 if role.joins(*id) => Start::Join,
            1 => Start::First,
            _ => Start::Restart,
        };
        let mut out = Vec::new();
        let has_written = host.start(start, config, Default::default(), *now, &mut out);
        self.observations.extend(host.process().and_then(|new| role.observe(*now, Happening::Started(new))));
        self.absorb(has_written, out);
    }

    fn step(&mut self, input: synod_protocols::Input<R::Process>) {
        let Host { role, host, now, .. } = &mut self.member;
        let digest = |host: &MemoryHost<R::Process>| {
            let mut digest = Fingerprint::new();
            host.process().inspect(|process| process.fingerprint(*now, &mut digest));
            digest.finish()
        };
        let before = digest(host);
        let mut out = Vec::new();
        let has_written = host.step(*now, input, &mut out);
        if let Some(process) = host.process().filter(|_| digest(host) != before) {
            self.observations.extend(role.observe(*now, Happening::Stepped(process)));
        }
        self.absorb(has_written, out);
    }

    /// Takes all events and messages to itself, and syncs the disk unless it is stalled.
    fn settle(&mut self) {
        for _ in 0..LOCAL_STEPS_MAX {
            let Host { id, role, host, now, .. } = &mut self.member;
            match host.next_local() {
                Some(Local::Return(message)) => {
                    let from = *id;
                    self.step(synod_protocols::Input::Message { from, message });
                }
                Some(Local::Event(event)) => {
                    let process = host.process().expect("a crash drops all events");
                    self.observations.extend(role.observe(*now, Happening::Emitted(process, &event)));
                    if self.is_watched {
                        self.notes.extend(role.tell(&event).map(Note::Told));
                    }
                }
                None if self.is_stalled && host.unsynced() <= STALLED_WRITES_MAX => return,
                None if self.sync().is_none() => return,
                None => {}
            }
        }
        panic!("{} never stops sending messages to itself", self.member.id);
    }

    fn sync(&mut self) -> Option<()> {
        let Host { role, host, now, .. } = &mut self.member;
        let first = host.sync()?;
        self.observations.extend(role.observe(*now, Happening::Synced(&host.disk[first..])));
        self.notes.extend(self.is_watched.then_some(Note::Synced));
        let mut out = Vec::new();
        host.release(&mut out);
        self.absorb(false, out);
        Some(())
    }

    fn absorb(&mut self, has_written: bool, out: Vec<Outgoing<<R::Process as Process>::Message>>) {
        if has_written && self.is_watched {
            let records = self.member.host.last_write().iter();
            self.notes.extend(records.map(|record| Note::Wrote(record.name(), record.detail())));
        }
        for (to, message, is_early) in out {
            let letter = Letter { from: self.member.id, to, name: message.name(), bytes: message.to_bytes() };
            if self.is_watched {
                self.notes.push(Note::Sent { letter: letter.clone(), detail: message.detail(), is_early });
            }
            self.sent.push(letter);
        }
    }
}
