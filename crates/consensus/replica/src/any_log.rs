//! Replicated logs behind a trait object.
//!
//! This is the only code of a member that is compiled for each protocol. The replica, the server and the
//! simulator are compiled once. The price is one allocation for each message and each record.

use bytes::Bytes;
use std::any::Any;
use std::fmt;
use synod_protocols::contract::{Emit, Send};
use synod_protocols::log::{
    Epoch, Index, LogAnswer, LogAsk, LogBase, LogConfig, LogEvent, LogRequest, LogStatus, Member, MemberIds,
    Payload, ReplicatedLog, SnapshotPoint,
};
use synod_protocols::{
    DecodeError, Describe, Effects, Fingerprint, Input, LinkSession, NodeId, Reader, Recovery, StorageFault,
    Time, Wire, with_replicated_log,
};

/// A [`ReplicatedLog`] type as a value.
///
/// ```
/// use synod_replica::LogProtocol;
/// assert_eq!(LogProtocol::named("vr").map(LogProtocol::name), Some("viewstamped"));
/// assert_eq!(LogProtocol::of::<synod_protocols::raft::Raft>().name(), "raft");
/// ```
#[derive(Clone, Copy)]
pub struct LogProtocol(&'static Functions);

/// The constants and associated functions of a [`ReplicatedLog`].
struct Functions {
    name: &'static str,
    log_matching: bool,
    recover: Recover,
    decode_message: fn(&mut Reader) -> Result<AnyMessage, DecodeError>,
    decode_record: fn(&mut Reader) -> Result<AnyRecord, DecodeError>,
    alone: fn(&SnapshotPoint, &[NodeId], NodeId, Bytes) -> Bytes,
    later_epoch: fn(Epoch, u64) -> Epoch,
    member_ids: fn(&SnapshotPoint, &[NodeId]) -> MemberIds,
}

type Recover = fn(LogConfig, Recovery<'_, AnyRecord>, LogBase, Time, &mut LogEffects) -> Box<dyn AnyLog>;

impl LogProtocol {
    /// Returns the protocol `P`, which may be your own.
    pub fn of<P: ReplicatedLog>() -> LogProtocol {
        LogProtocol(
            const {
                &Functions {
                    name: P::NAME,
                    log_matching: P::LOG_MATCHING,
                    recover: recover::<P>,
                    decode_message: |input| P::Message::decode(input).map(AnyMessage::new),
                    decode_record: |input| P::Record::decode(input).map(AnyRecord::new::<P>),
                    alone: P::alone,
                    later_epoch: P::later_epoch,
                    member_ids: P::member_ids,
                }
            },
        )
    }

    /// Returns one of Synod's protocols by its full or short name; `None` if the name is unknown.
    // Inlined, this would compile the four protocols' adapters again in the caller's crate.
    #[inline(never)]
    pub fn named(name: &str) -> Option<LogProtocol> {
        with_replicated_log!(name, P => LogProtocol::of::<P>())
    }

    /// Returns [`ReplicatedLog::NAME`].
    pub fn name(self) -> &'static str {
        self.0.name
    }

    /// Returns [`ReplicatedLog::LOG_MATCHING`].
    pub fn has_log_matching(self) -> bool {
        self.0.log_matching
    }

    /// Reads one message of this protocol.
    ///
    /// # Errors
    /// Malformed input.
    pub fn decode_message(self, input: &mut Reader) -> Result<AnyMessage, DecodeError> {
        (self.0.decode_message)(input)
    }

    /// Reads one record of this protocol.
    ///
    /// # Errors
    /// Malformed input.
    pub fn decode_record(self, input: &mut Reader) -> Result<AnyRecord, DecodeError> {
        (self.0.decode_record)(input)
    }

    /// Recovers a log, see [`Process::recover`](synod_protocols::Process::recover).
    ///
    /// # Panics
    /// If a record is of another protocol.
    pub fn recover(
        self,
        config: LogConfig,
        from: Recovery<'_, AnyRecord>,
        base: LogBase,
        now: Time,
        out: &mut LogEffects,
    ) -> Box<dyn AnyLog> {
        (self.0.recover)(config, from, base, now, out)
    }

    /// See [`ReplicatedLog::later_epoch`].
    pub fn later_epoch(self, epoch: Epoch, elections: u64) -> Epoch {
        (self.0.later_epoch)(epoch, elections)
    }

    /// See [`ReplicatedLog::alone`].
    pub(crate) fn alone(
        self,
        point: &SnapshotPoint,
        founders: &[NodeId],
        id: NodeId,
        context: Bytes,
    ) -> Bytes {
        (self.0.alone)(point, founders, id, context)
    }

    /// See [`ReplicatedLog::member_ids`].
    pub(crate) fn member_ids(self, point: &SnapshotPoint, founders: &[NodeId]) -> MemberIds {
        (self.0.member_ids)(point, founders)
    }
}

impl fmt::Debug for LogProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A running [`ReplicatedLog`] of any protocol. The methods are those of that trait, and of
/// [`Process`](synod_protocols::Process).
pub trait AnyLog: Any {
    /// Handles one input. A message of another protocol is ignored.
    ///
    /// # Panics
    /// If an answer contains a record of another protocol.
    fn step(&mut self, now: Time, input: LogInput, out: &mut LogEffects);

    /// Returns the time of the protocol's next timeout, if any.
    fn deadline(&self) -> Option<Time>;

    /// Adds all state that affects future behaviour to `digest`.
    fn fingerprint(&self, now: Time, digest: &mut Fingerprint);

    /// Returns the status.
    fn status(&self) -> LogStatus;

    /// Returns the durable state that belongs to no log position, as one record.
    fn restated(&self) -> AnyRecord;

    /// Returns the members of the configuration in effect, in ascending order of ids.
    fn members(&self) -> Vec<Member>;

    /// Returns the size of the log entries in memory, in bytes.
    fn memory_bytes(&self) -> usize;

    /// Returns the epoch and payload at `index` if it is in memory.
    fn entry(&self, index: Index) -> Option<(Epoch, &Payload)>;

    /// Describes the protocol's state for people, as names and values in the protocol's own terms.
    fn describe(&self, now: Time) -> Vec<(&'static str, String)>;
}

impl dyn AnyLog {
    /// Returns the process if it is a `P`.
    pub fn downcast_ref<P: ReplicatedLog>(&self) -> Option<&P> {
        (self as &dyn Any).downcast_ref::<Adapter<P>>().map(|adapter| &adapter.process)
    }
}

/// An [`Input`] of any replicated log.
#[derive(Clone, Debug)]
pub enum LogInput {
    /// See [`Input::Message`].
    Message {
        /// The sender.
        from: NodeId,
        /// The message.
        message: AnyMessage,
    },
    /// See [`Input::LinkUp`].
    LinkUp {
        /// The peer.
        peer: NodeId,
        /// Number of the connection.
        session: LinkSession,
    },
    /// See [`Input::LinkDown`].
    LinkDown {
        /// The peer.
        peer: NodeId,
    },
    /// See [`Input::Request`].
    Request(LogRequest),
    /// See [`Input::Answer`].
    Answer(LogAnswer<AnyRecord>),
    /// See [`Input::StorageFault`].
    StorageFault(StorageFault),
    /// See [`Input::Timeout`].
    Timeout,
}

/// The [`Effects`] of any replicated log.
#[derive(Debug, Default)]
pub struct LogEffects {
    /// Records to make durable, in order.
    pub records: Vec<AnyRecord>,
    /// Messages to send, in order.
    pub sends: Vec<Send<AnyMessage>>,
    /// Events for the host, in order.
    pub events: Vec<Emit<LogEvent>>,
    /// Requests to the host, in order.
    pub asks: Vec<LogAsk>,
}

impl LogEffects {
    /// True if there are no effects.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty() && self.sends.is_empty() && self.events.is_empty() && self.asks.is_empty()
    }
}

/// A message of any protocol. Messages with the same encoding are equal.
pub struct AnyMessage(Box<dyn Value>);

impl AnyMessage {
    /// Wraps a message.
    pub fn new<M: Wire + Describe + Clone + 'static>(message: M) -> AnyMessage {
        AnyMessage(Box::new(message))
    }

    /// Returns the message if it is an `M`.
    pub fn downcast_ref<M: 'static>(&self) -> Option<&M> {
        (&*self.0 as &dyn Any).downcast_ref()
    }

    /// Appends the encoding to `out`. [`LogProtocol::decode_message`] reads it.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }

    fn downcast<M: 'static>(self) -> Option<M> {
        (self.0 as Box<dyn Any>).downcast().ok().map(|message| *message)
    }
}

impl Clone for AnyMessage {
    fn clone(&self) -> AnyMessage {
        AnyMessage(self.0.boxed())
    }
}

impl PartialEq for AnyMessage {
    fn eq(&self, other: &AnyMessage) -> bool {
        let mut own = Vec::new();
        let mut others = Vec::new();
        self.encode(&mut own);
        other.encode(&mut others);
        own == others
    }
}

impl Eq for AnyMessage {}

impl fmt::Debug for AnyMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name(), self.detail())
    }
}

impl Describe for AnyMessage {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn detail(&self) -> String {
        self.0.detail()
    }
}

/// A record of any protocol.
#[derive(Clone, Debug)]
pub struct AnyRecord {
    /// Records have the same traits as messages.
    record: AnyMessage,
    span: Option<(Index, Index)>,
}

impl AnyRecord {
    /// Wraps a record of the protocol `P`.
    pub fn new<P: ReplicatedLog>(record: P::Record) -> AnyRecord {
        AnyRecord { span: P::span(&record), record: AnyMessage::new(record) }
    }

    /// Returns the first and last position that the record holds, see [`ReplicatedLog::span`].
    pub fn span(&self) -> Option<(Index, Index)> {
        self.span
    }

    /// Appends the encoding to `out`. [`LogProtocol::decode_record`] reads it.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.record.encode(out);
    }

    fn downcast<P: ReplicatedLog>(self) -> P::Record {
        self.record.downcast().expect("a log gets records that its own protocol has decoded")
    }
}

impl Describe for AnyRecord {
    fn name(&self) -> &'static str {
        self.record.name()
    }

    fn detail(&self) -> String {
        self.record.detail()
    }
}

/// A message or record as a trait object.
trait Value: Any + Describe {
    fn write(&self, out: &mut Vec<u8>);
    fn boxed(&self) -> Box<dyn Value>;
}

impl<V: Wire + Describe + Clone + 'static> Value for V {
    fn write(&self, out: &mut Vec<u8>) {
        self.encode(out);
    }

    fn boxed(&self) -> Box<dyn Value> {
        Box::new(self.clone())
    }
}

/// Converts the inputs and effects of a process.
struct Adapter<P: ReplicatedLog> {
    process: P,
    /// Empty between steps. The memory is reused.
    effects: Effects<P>,
}

fn recover<P: ReplicatedLog>(
    config: LogConfig,
    from: Recovery<'_, AnyRecord>,
    base: LogBase,
    now: Time,
    out: &mut LogEffects,
) -> Box<dyn AnyLog> {
    let mut effects = Effects::new();
    let start = |from: Recovery<'_, P::Record>| P::recover(P::config(config), from, base, now, &mut effects);
    let process = match from {
        Recovery::First => start(Recovery::First),
        Recovery::Join => start(Recovery::Join),
        Recovery::Resume { records } => {
            start(Recovery::Resume { records: &mut records.map(AnyRecord::downcast::<P>) })
        }
        Recovery::Damaged { records } => start(Recovery::Damaged {
            records: &mut records.map(|found| found.map(AnyRecord::downcast::<P>)),
        }),
    };
    let mut adapter = Adapter { process, effects };
    adapter.move_effects(out);
    Box::new(adapter)
}

impl<P: ReplicatedLog> Adapter<P> {
    fn move_effects(&mut self, out: &mut LogEffects) {
        let Effects { records, sends, events, asks } = &mut self.effects;
        // Most steps leave most of these empty.
        if !records.is_empty() {
            out.records.extend(records.drain(..).map(AnyRecord::new::<P>));
        }
        if !sends.is_empty() {
            let wrap =
                |Send { to, message, release }| Send { to, message: AnyMessage::new(message), release };
            out.sends.extend(sends.drain(..).map(wrap));
        }
        move_all(events, &mut out.events);
        move_all(asks, &mut out.asks);
    }
}

/// Appends all items of `from` to `to`. Usually that is empty, and nothing is copied.
fn move_all<T>(from: &mut Vec<T>, to: &mut Vec<T>) {
    match (from.is_empty(), to.is_empty()) {
        (true, _) => {}
        (false, true) => std::mem::swap(from, to),
        (false, false) => to.append(from),
    }
}

impl<P: ReplicatedLog> AnyLog for Adapter<P> {
    fn step(&mut self, now: Time, input: LogInput, out: &mut LogEffects) {
        let input = match input {
            LogInput::Message { from, message } => match message.downcast() {
                Some(message) => Input::Message { from, message },
                None => return,
            },
            LogInput::LinkUp { peer, session } => Input::LinkUp { peer, session },
            LogInput::LinkDown { peer } => Input::LinkDown { peer },
            LogInput::Request(request) => Input::Request(request),
            LogInput::Answer(LogAnswer::Entries { from, records }) => {
                let records = records.into_iter().map(AnyRecord::downcast::<P>).collect();
                Input::Answer(LogAnswer::Entries { from, records })
            }
            LogInput::Answer(LogAnswer::Snapshot { point }) => Input::Answer(LogAnswer::Snapshot { point }),
            LogInput::StorageFault(fault) => Input::StorageFault(fault),
            LogInput::Timeout => Input::Timeout,
        };
        self.process.step(now, input, &mut self.effects);
        if !self.effects.is_empty() {
            self.move_effects(out);
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.process.deadline()
    }

    fn fingerprint(&self, now: Time, digest: &mut Fingerprint) {
        self.process.fingerprint(now, digest);
    }

    fn status(&self) -> LogStatus {
        self.process.status()
    }

    fn restated(&self) -> AnyRecord {
        AnyRecord::new::<P>(self.process.restated())
    }

    fn members(&self) -> Vec<Member> {
        self.process.members()
    }

    fn memory_bytes(&self) -> usize {
        self.process.memory_bytes()
    }

    fn entry(&self, index: Index) -> Option<(Epoch, &Payload)> {
        self.process.entry(index)
    }

    fn describe(&self, now: Time) -> Vec<(&'static str, String)> {
        self.process.describe(now)
    }
}
