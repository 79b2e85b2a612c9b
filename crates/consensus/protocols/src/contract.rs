//! Interface between a protocol and its host: one trait, several hosts.

use crate::fingerprint::Fingerprint;
use crate::types::{LinkSession, NodeId, Time};
use crate::wire::Wire;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Debug;

/// A deterministic, single-threaded protocol state machine without I/O.
///
/// The same inputs produce the same effects, byte for byte, on every machine.
pub trait Process: Clone + Sized {
    /// Configuration: identity, members, timeouts, limits, and the seed for random numbers.
    type Config: Clone + Debug;
    /// Messages to peers, and to the process itself.
    type Message: Clone + Debug + Wire + Describe;
    /// Records to store durably.
    type Record: Clone + Debug + Wire + Describe;
    /// Requests of the host to the process.
    type Request: Clone + Debug;
    /// Requests of the process to its host.
    type Ask: Clone + Debug;
    /// Answers of the host.
    type Answer: Clone + Debug;
    /// Events for the host.
    type Event: Clone + Debug;
    /// Position that the host's own durable state covers, in addition to the records. For a replicated log,
    /// the applied index.
    type Base: Clone + Debug + Default;

    /// Recovers a process from the records on its disk.
    ///
    /// It reads the records in the order in which they were emitted. It may emit effects at once, under the
    /// durability rule.
    fn recover(
        config: Self::Config,
        from: Recovery<'_, Self::Record>,
        base: Self::Base,
        now: Time,
        out: &mut Effects<Self>,
    ) -> Self;

    /// Handles one input. This is the only entry point.
    ///
    /// It cannot fail: malformed or hostile input is ignored and counted. `now` must not decrease from step
    /// to step.
    fn step(&mut self, now: Time, input: Input<Self>, out: &mut Effects<Self>);

    /// Returns the time at which the process needs [`Input::Timeout`], if any. A stale or early timeout is
    /// harmless.
    fn deadline(&self) -> Option<Time>;

    /// Adds all state that affects future behaviour to `digest`, so that exploration recognises equal states.
    ///
    /// Two processes with the same configuration and fingerprint must react alike to all inputs. So only the
    /// random generator, whose draws an exploration fixes, and statistics are left out. Times are relative to
    /// `now`. A process that puts its time into messages or records must add `now` itself.
    fn fingerprint(&self, now: Time, digest: &mut Fingerprint);
}

/// A process that can summarise all its records in a few, so that older records can be deleted.
pub trait Checkpoint: Process {
    /// Returns records that recover the same process as all records emitted so far, except for what a
    /// recovery itself starts.
    fn checkpoint(&self) -> Vec<Self::Record>;
}

/// Contents of a member's disk at its start.
pub enum Recovery<'a, R> {
    /// First start of an initial member: there is nothing to recover. A blank disk of a member that has
    /// started before is not a first start; the host must distinguish the two.
    First,
    /// First start of a member that joins an existing cluster. It may not vote before the cluster has added
    /// it.
    Join,
    /// Records of earlier incarnations, all readable.
    Resume {
        /// The records, in the order in which they were emitted.
        records: &'a mut dyn Iterator<Item = R>,
    },
    /// Like `Resume`, but some records that may have been acknowledged are unreadable. The process must not
    /// act as if they had never existed (protocol-aware recovery, FAST'18).
    Damaged {
        /// The records, in the order in which they were emitted. `None` stands for one or more lost records.
        records: &'a mut dyn Iterator<Item = Option<R>>,
    },
}

/// An event that the host passes to a process.
#[derive(Debug)]
pub enum Input<P: Process> {
    /// A message from a peer. With the process's own id as `from`, a message to itself that waited for a
    /// sync.
    Message {
        /// The sender, as authenticated by the host.
        from: NodeId,
        /// The message.
        message: P::Message,
    },
    /// A connection to `peer` was established.
    LinkUp {
        /// The peer.
        peer: NodeId,
        /// Number of the connection, larger than all earlier ones.
        session: LinkSession,
    },
    /// The connection to `peer` was lost. Messages sent on it may or may not have arrived.
    LinkDown {
        /// The peer.
        peer: NodeId,
    },
    /// A request of the host.
    Request(P::Request),
    /// An answer of the host to a request of the process.
    Answer(P::Answer),
    /// A disk error that leaves the member running.
    StorageFault(StorageFault),
    /// The deadline has passed.
    Timeout,
}

impl<P: Process> Clone for Input<P> {
    fn clone(&self) -> Self {
        match self {
            Input::Message { from, message } => Input::Message { from: *from, message: message.clone() },
            Input::LinkUp { peer, session } => Input::LinkUp { peer: *peer, session: *session },
            Input::LinkDown { peer } => Input::LinkDown { peer: *peer },
            Input::Request(request) => Input::Request(request.clone()),
            Input::Answer(answer) => Input::Answer(answer.clone()),
            Input::StorageFault(fault) => Input::StorageFault(*fault),
            Input::Timeout => Input::Timeout,
        }
    }
}

/// A disk error that leaves the member running.
///
/// A failed sync is not one of them: it is unknown what it left on disk, so the host must stop the member and
/// recover from disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum StorageFault {
    /// The disk is full. The process must not promise anything new until it has space.
    Full,
    /// The disk has space again.
    Cleared,
}

/// Time at which an effect may be released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Release {
    /// As soon as all records emitted before the effect are durable, including those of the same step.
    Held,
    /// Immediately, but after earlier messages to the same peer.
    Early,
    /// Immediately, also before earlier messages to the same peer that are still held.
    Urgent,
}

/// An outgoing message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Send<M> {
    /// The receiver. If it is the process itself, the host returns the message after the sync.
    pub to: NodeId,
    /// The message.
    pub message: M,
    /// Time of release.
    pub release: Release,
}

/// An event for the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Emit<E> {
    /// The event.
    pub event: E,
    /// Time of release.
    pub release: Release,
}

/// Effects of one step.
///
/// An effect may be marked *early* only if it stays true when its sender crashes and loses every unsynced
/// record:
///
/// - For a message, a restarted sender must never propose again under the same term, ballot, epoch or view.
/// - For an event, it must depend on what a quorum has stored, not on what this member is about to store.
///
/// Every use states its argument. The host ensures that an early message never overtakes a held one to the
/// same peer.
///
/// Hosts reuse one value for many steps: [`Effects::clear`] keeps its memory.
#[derive(Clone, Debug)]
pub struct Effects<P: Process> {
    /// Records to make durable, in order. A crash keeps all records of one step, or none.
    pub records: Vec<P::Record>,
    /// Messages to send, in order.
    pub sends: Vec<Send<P::Message>>,
    /// Events for the host, in order.
    pub events: Vec<Emit<P::Event>>,
    /// Requests to the host, in order. They do not wait for records.
    pub asks: Vec<P::Ask>,
}

impl<P: Process> Default for Effects<P> {
    fn default() -> Self {
        Effects { records: Vec::new(), sends: Vec::new(), events: Vec::new(), asks: Vec::new() }
    }
}

impl<P: Process> Effects<P> {
    /// Creates an empty set of effects.
    pub fn new() -> Self {
        Self::default()
    }

    /// Stores `record` durably.
    #[inline]
    pub fn record(&mut self, record: P::Record) {
        push(&mut self.records, record);
    }

    /// Sends a message under the durability rule.
    #[inline]
    pub fn send(&mut self, to: NodeId, message: P::Message) {
        push(&mut self.sends, Send { to, message, release: Release::Held });
    }

    /// Sends a message immediately. The caller states why that is safe.
    #[inline]
    pub fn send_early(&mut self, to: NodeId, message: P::Message) {
        push(&mut self.sends, Send { to, message, release: Release::Early });
    }

    /// Sends a message immediately, even if earlier ones to the same peer are held. The caller states why
    /// that is safe, and why the order does not matter.
    pub fn send_urgent(&mut self, to: NodeId, message: P::Message) {
        push(&mut self.sends, Send { to, message, release: Release::Urgent });
    }

    /// Emits an event under the durability rule.
    pub fn event(&mut self, event: P::Event) {
        push(&mut self.events, Emit { event, release: Release::Held });
    }

    /// Emits an event immediately. The caller states why that is safe.
    #[inline]
    pub fn event_early(&mut self, event: P::Event) {
        push(&mut self.events, Emit { event, release: Release::Early });
    }

    /// Sends a request to the host.
    pub fn ask(&mut self, ask: P::Ask) {
        self.asks.push(ask);
    }

    /// True if the step had no effects.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty() && self.sends.is_empty() && self.events.is_empty() && self.asks.is_empty()
    }

    /// Removes all effects and keeps the allocated memory.
    pub fn clear(&mut self) {
        self.records.clear();
        self.sends.clear();
        self.events.clear();
        self.asks.clear();
    }
}

/// Appends an effect. With growth in a separate function, the compiler builds the effect in the list. It
/// would otherwise copy it from the stack. That stalls the processor, because it was just written.
#[inline(always)]
fn push<T>(list: &mut Vec<T>, effect: T) {
    #[cold]
    #[inline(never)]
    fn grow_and_push<T>(list: &mut Vec<T>, effect: T) {
        list.push(effect);
    }
    if list.len() < list.capacity() { list.push(effect) } else { grow_and_push(list, effect) }
}

/// Text form of a message or record, for people.
pub trait Describe {
    /// Type in the protocol's own terms, such as `AppendEntries`.
    fn name(&self) -> &'static str;

    /// Fields on one line, such as `term 3, after 5@2, 3 entries, commit 5`.
    fn detail(&self) -> String;
}
