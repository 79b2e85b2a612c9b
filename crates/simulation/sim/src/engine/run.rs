//! State that every simulation run has: script, virtual time, event queue, network, counters and trace
//! output.

use super::flight::Flight;
use super::lease_time::LeaseTime;
use super::network::{Arrival, Fate, Network, Sent};
use super::queue::Queue;
use crate::report::event::{Event, Mark, Sink};
use crate::report::outcome::Counts;
use crate::report::situations::{Situation, Situations};
use crate::script::{self, Script};
use std::hash::Hasher;
use synod_protocols::{Describe, Fingerprint};

/// Maximum number of marks in an outcome. Later marks are dropped.
pub const MARKS_MAX: usize = 10_000;

/// One run of a script, without its machines.
pub(crate) struct Run<'a> {
    pub(crate) script: &'a Script,
    pub(crate) sink: &'a mut dyn Sink,
    /// True if the sink records events.
    pub(crate) shows: bool,
    /// Virtual time, in nanoseconds.
    pub(crate) now: u64,
    pub(crate) lease_time: LeaseTime,
    pub(crate) queue: Queue,
    pub(crate) network: Network,
    pub(crate) counts: Counts,
    pub(crate) situations: Situations,
    pub(crate) digest: Fingerprint,
    pub(crate) marks: Vec<Mark>,
    /// True if the run has stopped early.
    pub(crate) halted: bool,
    scratch: Vec<u8>,
}

impl<'a> Run<'a> {
    /// `size` is the maximum number of members.
    pub(crate) fn new(script: &'a Script, size: u8, sink: &'a mut dyn Sink) -> Run<'a> {
        let shows = sink.wants_events();
        Run {
            script,
            sink,
            shows,
            now: 0,
            lease_time: LeaseTime::new(size),
            queue: Queue::default(),
            network: Network::new(script, size),
            counts: Counts::default(),
            situations: Situations::default(),
            digest: Fingerprint::new(),
            marks: Vec::new(),
            halted: false,
            scratch: Vec::new(),
        }
    }

    /// Adds an event to the run's hash: its kind, the current time and two values.
    pub(crate) fn note_digest(&mut self, what: u64, a: u64, b: u64) {
        self.digest.word(self.now << 4 ^ what);
        self.digest.word(a);
        self.digest.word(b);
    }

    /// Returns the current [lease time](super::lease_time), in nanoseconds.
    pub(crate) fn lease_now(&self) -> u64 {
        self.lease_time.now(self.now)
    }

    /// Counts a situation.
    pub(crate) fn reach(&mut self, situation: Situation) {
        self.situations.reach(situation);
    }

    /// True if no more steps may be taken.
    pub(crate) fn is_over(&self) -> bool {
        self.halted || self.shows && self.sink.is_closed()
    }

    pub(crate) fn show(&mut self, event: &Event<'_>) {
        if self.shows {
            self.sink.event(self.now, event);
        }
    }

    pub(crate) fn mark(&mut self, kind: &'static str, label: impl FnOnce() -> String) {
        if self.marks.len() < MARKS_MAX {
            self.marks.push(Mark { t: self.now, label: label(), kind });
        }
    }

    /// Sends a message and adds it to the counters, the hash and the trace.
    pub(crate) fn send<M: Clone + Describe>(
        &mut self,
        flight: &mut Flight<M>,
        from: u8,
        to: u8,
        message: M,
        early: bool,
    ) {
        self.scratch.clear();
        (flight.encode)(&message, &mut self.scratch);
        let words = self.shows.then(|| (message.name(), message.detail()));
        let Sent { slot, copy, .. } = self.send_encoded(from, to, words, early);
        if let Some((_, _, slot)) = copy {
            flight.put(slot, message.clone());
        }
        if let Some(slot) = slot {
            flight.put(slot, message);
        }
    }

    /// Sends the message whose encoding is in `scratch`. `words` are its name and detail for the trace.
    fn send_encoded(&mut self, from: u8, to: u8, words: Option<(&'static str, String)>, early: bool) -> Sent {
        self.counts.messages += 1;
        let bytes = self.scratch.len() as u64;
        self.counts.bytes += bytes;
        self.digest.word(u64::from(from) << 8 | u64::from(to));
        self.digest.write(&self.scratch);
        let sent = self.network.send(self.now, from, to, &mut self.queue);
        self.counts.lost += u64::from(matches!(sent.fate, Fate::Lost(_)));
        if let Some((name, detail)) = words {
            let mut show = |m: u64, copy_of: Option<u64>, fate: Fate| {
                let (at, lost) = match fate {
                    Fate::Arrives(at) => (Some(at), None),
                    Fate::Lost(why) => (None, Some(why)),
                };
                let from = member(from);
                let to = member(to);
                let detail = detail.clone();
                let sent = Event::Send { m, copy_of, from, to, name, detail, bytes, early, at, lost };
                self.sink.event(self.now, &sent);
            };
            show(sent.number, None, sent.fate);
            if let Some((copy, fate, _)) = sent.copy {
                show(copy, Some(sent.number), fate);
            }
        }
        sent
    }

    /// Handles the arrival event of a message. Returns sender and receiver; the caller takes the message from
    /// its slot. Returns `None` if the message was lost or the receiver is down.
    pub(crate) fn arrive(&mut self, slot: u32, is_up: &dyn Fn(u8) -> bool) -> Option<(u8, u8)> {
        match self.network.arrive(self.now, slot, &mut self.queue) {
            Arrival::Nothing => {}
            Arrival::Lost { number, why } => self.lost(number, why),
            Arrival::Message { number, from, to } if is_up(to) => {
                self.note_digest(8, number, 0);
                self.show(&Event::Recv { m: number });
                return Some((from, to));
            }
            Arrival::Message { number, .. } => self.lost(number, "receiver down"),
        }
        None
    }

    /// Records the loss of a message that was in flight.
    pub(crate) fn lost(&mut self, number: u64, why: &'static str) {
        self.counts.lost += 1;
        self.note_digest(9, number, 0);
        self.show(&Event::Drop { m: number, why });
    }
}

/// Converts a machine's index to the member number used in scripts and traces.
pub(crate) fn member(index: u8) -> script::Member {
    script::Member(index + 1)
}
