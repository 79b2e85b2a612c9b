//! Flight recorder: records every input of one incarnation of the protocol, for a deterministic replay.
//!
//! A recording begins with the configuration and the records from which the process was recovered. The inputs
//! follow. A process is deterministic, so nothing else is needed. `docs/internals/formats.md` documents the
//! layout. A recording that was truncated by a crash is read up to that point.

use crate::any_log::{AnyLog, AnyRecord, LogEffects, LogInput, LogProtocol};
use crate::changes::{decode_membership_change, encode_membership_change};
use crate::metadata::{decode_base, decode_point, encode_base, encode_point};
use bytes::Bytes;
use std::fmt;
use std::time::Duration;
use synod_protocols::log::{
    Index, Lease, LogAnswer, LogBase, LogConfig, LogLimits, LogRequest, Ticket, Timing,
};
use synod_protocols::wire::{put_bytes, put_list, put_varint};
use synod_protocols::{DecodeError, LinkSession, NodeId, Reader as Cursor, Recovery, StorageFault, Time};

/// First bytes of every recording.
const MAGIC: &[u8; 8] = b"SYNODTAP";
/// Version of the layout that this code reads and writes.
pub const RECORDING_VERSION: u8 = 3;

const RECORD: u8 = 0;
const RECOVERED: u8 = 1;
const INPUT: u8 = 2;
const LOST: u8 = 3;

/// Initial state of a process, except for its records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// Name of the protocol, as in [`LogProtocol::name`].
    pub protocol: String,
    /// Configuration of the process.
    pub config: LogConfig,
    /// Log position that the host's durable state covered.
    pub base: LogBase,
    /// Kind of recovery.
    pub kind: RecoveryKind,
    /// Time of the recovery.
    pub now: Time,
}

/// Kind of a [`Recovery`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryKind {
    /// The member recovered with [`Recovery::First`].
    First,
    /// The member recovered with [`Recovery::Join`].
    Join,
    /// The member recovered with [`Recovery::Resume`].
    Resume,
    /// The member recovered with [`Recovery::Damaged`].
    Damaged,
}

/// Recorder of one incarnation.
#[derive(Debug)]
pub struct Recorder {
    out: Vec<u8>,
    item: Vec<u8>,
    last: Time,
}

impl Recorder {
    /// Creates a recording for the incarnation that begins now.
    pub fn new(header: &Header) -> Recorder {
        let mut recording = Recorder { out: MAGIC.to_vec(), item: Vec::new(), last: header.now };
        recording.out.push(RECORDING_VERSION);
        encode_header(header, &mut recording.item);
        recording.end_item();
        recording
    }

    /// Adds a record that is replayed to recover the process.
    pub fn record(&mut self, record: &AnyRecord) {
        self.item.push(RECORD);
        record.encode(&mut self.item);
        self.end_item();
    }

    /// Marks a place where records were lost.
    pub fn lost(&mut self) {
        self.item.push(LOST);
        self.end_item();
    }

    /// Marks the end of the replayed records.
    pub fn recovered(&mut self) {
        self.item.push(RECOVERED);
        self.end_item();
    }

    /// Adds an input.
    pub fn input(&mut self, now: Time, input: &LogInput) {
        self.item.push(INPUT);
        put_varint(&mut self.item, now.0.saturating_sub(self.last.0));
        self.last = now;
        encode_input(input, &mut self.item);
        self.end_item();
    }

    /// Appends everything recorded since the last call to `out`.
    pub fn drain_into(&mut self, out: &mut Vec<u8>) {
        out.append(&mut self.out);
    }

    fn end_item(&mut self) {
        put_bytes(&mut self.out, &self.item);
        self.item.clear();
    }
}

/// Reason why a recording cannot be replayed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordingError {
    /// The bytes are not a recording.
    NotATape,
    /// The recording has this other format version.
    Version(u8),
    /// The recording is of another protocol.
    Protocol {
        /// Protocol of the reader.
        expected: &'static str,
        /// Protocol on the recording.
        found: String,
    },
    /// An item cannot be decoded.
    Corrupt {
        /// Number of the item, from 0.
        item: u64,
        /// The error.
        why: DecodeError,
    },
}

impl fmt::Display for RecordingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecordingError::NotATape => {
                write!(
                    f,
                    "this is not a flight recording: it does not begin with \"{}\"",
                    MAGIC.escape_ascii()
                )
            }
            RecordingError::Version(version) => write!(
                f,
                "the recording's format is version {version}, but this program reads version {RECORDING_VERSION}: \
                 use the version of Synod that recorded it"
            ),
            RecordingError::Protocol { expected, found } => {
                write!(f, "the recording belongs to the protocol {found:?}, not to {expected:?}")
            }
            RecordingError::Corrupt { item, why } => {
                write!(f, "item {item} of the recording is corrupt: {why}")
            }
        }
    }
}

impl std::error::Error for RecordingError {}

/// Reads a recording: the initial state, the records, then the inputs.
#[derive(Debug)]
pub struct Reader {
    header: Header,
    rest: Cursor,
    items: u64,
}

impl Reader {
    /// Opens a recording and reads its initial state.
    ///
    /// # Errors
    /// Bytes that are not a recording of this version.
    pub fn open(recording: Bytes) -> Result<Reader, RecordingError> {
        if !recording.starts_with(MAGIC) || recording.len() == MAGIC.len() {
            return Err(RecordingError::NotATape);
        }
        if recording[MAGIC.len()] != RECORDING_VERSION {
            return Err(RecordingError::Version(recording[MAGIC.len()]));
        }
        let mut rest = Cursor::new(recording.slice(MAGIC.len() + 1..));
        let corrupt = |why| RecordingError::Corrupt { item: 0, why };
        let mut item = Cursor::new(rest.bytes("the incarnation").map_err(corrupt)?);
        let header = decode_header(&mut item).map_err(corrupt)?;
        Ok(Reader { header, rest, items: 0 })
    }

    /// Initial state of the recorded process.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the next record of the recovery, `Some(None)` where records were lost, or `None` after the
    /// last.
    ///
    /// # Errors
    /// [`RecordingError::Corrupt`].
    pub fn next_record(
        &mut self,
        protocol: LogProtocol,
    ) -> Result<Option<Option<AnyRecord>>, RecordingError> {
        let Some(mut item) = self.next_item() else { return Ok(None) };
        let read = match item.byte("an item's kind") {
            Ok(RECORD) => protocol.decode_record(&mut item).map(|record| Some(Some(record))),
            Ok(LOST) => Ok(Some(None)),
            Ok(RECOVERED) => Ok(None),
            Ok(other) => Err(DecodeError::Invalid { what: "an item's kind", value: u64::from(other) }),
            Err(why) => Err(why),
        };
        read.map_err(|why| RecordingError::Corrupt { item: self.items, why })
    }

    /// Returns the next input; `None` at the end. Call this after [`Reader::next_record`] has returned
    /// `None`.
    ///
    /// # Errors
    /// [`RecordingError::Corrupt`].
    pub fn next_input(&mut self, protocol: LogProtocol) -> Result<Option<(Time, LogInput)>, RecordingError> {
        let Some(mut item) = self.next_item() else { return Ok(None) };
        let read = match item.byte("an item's kind") {
            Ok(INPUT) => item.varint("a time").and_then(|since| {
                self.header.now = Time(self.header.now.0.saturating_add(since));
                Ok(Some((self.header.now, decode_input(protocol, &mut item)?)))
            }),
            Ok(other) => Err(DecodeError::Invalid { what: "an item's kind", value: u64::from(other) }),
            Err(why) => Err(why),
        };
        read.map_err(|why| RecordingError::Corrupt { item: self.items, why })
    }

    /// Returns the next complete item.
    fn next_item(&mut self) -> Option<Cursor> {
        let mut rest = self.rest.clone();
        let item = rest.bytes("an item").ok()?;
        self.rest = rest;
        self.items += 1;
        Some(Cursor::new(item))
    }
}

/// Callback of [`replay`]. It gets the time, the input, the effects, and the process after the step.
pub type Visit<'a> = &'a mut dyn FnMut(Time, Option<&LogInput>, &LogEffects, &dyn AnyLog);

/// Replays a recording and returns the number of inputs.
///
/// `visit` is called once after the recovery, without an input, and then after every input.
///
/// # Errors
/// A recording that cannot be read, or that is of another protocol.
pub fn replay(protocol: LogProtocol, recording: Bytes, visit: Visit<'_>) -> Result<u64, RecordingError> {
    let mut reader = Reader::open(recording)?;
    let header = reader.header().clone();
    if header.protocol != protocol.name() {
        return Err(RecordingError::Protocol { expected: protocol.name(), found: header.protocol });
    }
    let mut error = None;
    let mut ended = false;
    let mut records = std::iter::from_fn(|| {
        if ended {
            return None;
        }
        let record = reader.next_record(protocol).unwrap_or_else(|why| {
            error = Some(why);
            None
        });
        ended = record.is_none();
        record
    });
    let mut sound = records.by_ref().flatten();
    let recovery = match header.kind {
        RecoveryKind::First => Recovery::First,
        RecoveryKind::Join => Recovery::Join,
        RecoveryKind::Resume => Recovery::Resume { records: &mut sound },
        RecoveryKind::Damaged => Recovery::Damaged { records: &mut records },
    };
    let mut effects = LogEffects::default();
    let mut process = protocol.recover(header.config, recovery, header.base, header.now, &mut effects);
    records.by_ref().for_each(drop);
    if let Some(why) = error {
        return Err(why);
    }
    visit(header.now, None, &effects, &*process);
    let mut inputs = 0;
    while let Some((now, input)) = reader.next_input(protocol)? {
        effects = LogEffects::default();
        process.step(now, input.clone(), &mut effects);
        inputs += 1;
        visit(now, Some(&input), &effects, &*process);
    }
    Ok(inputs)
}

fn encode_header(header: &Header, out: &mut Vec<u8>) {
    put_bytes(out, header.protocol.as_bytes());
    put_varint(out, header.config.id.0);
    put_list(out, &header.config.members, |member, out| put_varint(out, member.0));
    let Timing { heartbeat, election } = header.config.timing;
    put_varint(out, u64::try_from(heartbeat.as_nanos()).unwrap_or(u64::MAX));
    put_varint(out, u64::try_from(election.as_nanos()).unwrap_or(u64::MAX));
    let limits = &header.config.limits;
    for limit in [
        limits.message_bytes_max,
        limits.window_bytes_max,
        limits.window_messages_max,
        limits.uncommitted_bytes_max,
        limits.tail_bytes_max,
        limits.reads_max,
        limits.members_max,
        limits.alpha,
    ] {
        put_varint(out, limit as u64);
    }
    put_varint(out, header.config.seed);
    out.push(header.config.priority);
    // Zero means no lease, so the drift is encoded plus one.
    put_varint(out, header.config.lease.map_or(0, |lease| u64::from(lease.drift_ppm) + 1));
    put_varint(out, header.base.applied.0);
    encode_base(header.base.snapshot.as_ref(), header.base.installed, out);
    out.push(header.kind as u8);
    put_varint(out, header.now.0);
}

fn decode_header(input: &mut Cursor) -> Result<Header, DecodeError> {
    let name = input.bytes("the protocol's name")?;
    let protocol = String::from_utf8_lossy(&name).into_owned();
    let id = NodeId(input.varint("the member")?);
    let members = input.list("the members", |input| Ok(NodeId(input.varint("a member")?)))?;
    let timing = Timing {
        heartbeat: Duration::from_nanos(input.varint("the heartbeat")?),
        election: Duration::from_nanos(input.varint("the election timeout")?),
    };
    let mut limit = || Ok(usize::try_from(input.varint("a limit")?).unwrap_or(usize::MAX));
    let limits = LogLimits {
        message_bytes_max: limit()?,
        window_bytes_max: limit()?,
        window_messages_max: limit()?,
        uncommitted_bytes_max: limit()?,
        tail_bytes_max: limit()?,
        reads_max: limit()?,
        members_max: limit()?,
        alpha: limit()?,
    };
    let seed = input.varint("the seed")?;
    let priority = input.byte("the priority")?;
    let lease = match input.varint("the lease")? {
        0 => None,
        drift => Some(Lease { drift_ppm: u32::try_from(drift - 1).unwrap_or(u32::MAX) }),
    };
    let applied = Index(input.varint("the applied index")?);
    let (snapshot, installed) = decode_base(input)?;
    let kind = match input.byte("the kind of recovery")? {
        0 => RecoveryKind::First,
        1 => RecoveryKind::Join,
        2 => RecoveryKind::Resume,
        3 => RecoveryKind::Damaged,
        other => return Err(DecodeError::Invalid { what: "the kind of recovery", value: u64::from(other) }),
    };
    let now = Time(input.varint("the time of recovery")?);
    let config = LogConfig { id, members, timing, limits, seed, priority, lease };
    Ok(Header { protocol, config, base: LogBase { applied, snapshot, installed }, kind, now })
}

fn encode_input(input: &LogInput, out: &mut Vec<u8>) {
    match input {
        LogInput::Message { from, message } => {
            out.push(0);
            put_varint(out, from.0);
            message.encode(out);
        }
        LogInput::LinkUp { peer, session } => {
            out.push(1);
            put_varint(out, peer.0);
            put_varint(out, session.0);
        }
        LogInput::LinkDown { peer } => {
            out.push(2);
            put_varint(out, peer.0);
        }
        LogInput::Request(request) => {
            out.push(3);
            encode_request(request, out);
        }
        LogInput::Answer(LogAnswer::Entries { from, records }) => {
            out.push(4);
            put_varint(out, from.0);
            put_list(out, records, AnyRecord::encode);
        }
        LogInput::Answer(LogAnswer::Snapshot { point }) => {
            out.push(8);
            encode_point(point, out);
        }
        LogInput::StorageFault(StorageFault::Full) => out.push(5),
        LogInput::StorageFault(StorageFault::Cleared) => out.push(6),
        LogInput::Timeout => out.push(7),
    }
}

fn decode_input(protocol: LogProtocol, input: &mut Cursor) -> Result<LogInput, DecodeError> {
    Ok(match input.byte("an input's kind")? {
        0 => LogInput::Message {
            from: NodeId(input.varint("a sender")?),
            message: protocol.decode_message(input)?,
        },
        1 => LogInput::LinkUp {
            peer: NodeId(input.varint("a peer")?),
            session: LinkSession(input.varint("a session")?),
        },
        2 => LogInput::LinkDown { peer: NodeId(input.varint("a peer")?) },
        3 => LogInput::Request(decode_request(input)?),
        4 => LogInput::Answer(LogAnswer::Entries {
            from: Index(input.varint("a position")?),
            records: input.list("records", |input| protocol.decode_record(input))?,
        }),
        5 => LogInput::StorageFault(StorageFault::Full),
        6 => LogInput::StorageFault(StorageFault::Cleared),
        7 => LogInput::Timeout,
        8 => LogInput::Answer(LogAnswer::Snapshot { point: decode_point(input)? }),
        other => return Err(DecodeError::Invalid { what: "an input's kind", value: u64::from(other) }),
    })
}

fn encode_request(request: &LogRequest, out: &mut Vec<u8>) {
    match request {
        LogRequest::Propose { ticket, commands } => {
            out.push(0);
            put_varint(out, ticket.0);
            put_list(out, commands, |command, out| put_bytes(out, command));
        }
        LogRequest::Read { ticket } => {
            out.push(1);
            put_varint(out, ticket.0);
        }
        LogRequest::Applied { index } => {
            out.push(2);
            put_varint(out, index.0);
        }
        LogRequest::Compact { point } => {
            out.push(3);
            encode_point(point, out);
        }
        LogRequest::TransferLeadership { ticket, to } => {
            out.push(4);
            put_varint(out, ticket.0);
            // Member ids are never zero.
            put_varint(out, to.map_or(0, |to| to.0));
        }
        LogRequest::ChangeMembership { ticket, change } => {
            out.push(5);
            put_varint(out, ticket.0);
            encode_membership_change(change, out);
        }
        LogRequest::PeerBusy { peer } => {
            out.push(6);
            put_varint(out, peer.0);
        }
        LogRequest::Resumed { after } => {
            out.push(7);
            put_varint(out, after.as_nanos() as u64);
        }
        LogRequest::Redeliver { after } => {
            out.push(8);
            put_varint(out, after.0);
        }
    }
}

fn decode_request(input: &mut Cursor) -> Result<LogRequest, DecodeError> {
    let kind = input.byte("a request's kind")?;
    if kind == 3 {
        return Ok(LogRequest::Compact { point: decode_point(input)? });
    }
    let word = input.varint("a request's ticket or index")?;
    let ticket = Ticket(word);
    let index = Index(word);
    Ok(match kind {
        0 => LogRequest::Propose {
            ticket,
            commands: input.list("commands", |input| input.bytes("a command"))?,
        },
        1 => LogRequest::Read { ticket },
        2 => LogRequest::Applied { index },
        4 => {
            let to = input.varint("the next leader")?;
            LogRequest::TransferLeadership { ticket, to: (to != 0).then_some(NodeId(to)) }
        }
        5 => LogRequest::ChangeMembership { ticket, change: decode_membership_change(input)? },
        6 => LogRequest::PeerBusy { peer: NodeId(word) },
        7 => LogRequest::Resumed { after: Duration::from_nanos(word) },
        8 => LogRequest::Redeliver { after: index },
        other => return Err(DecodeError::Invalid { what: "a request's kind", value: u64::from(other) }),
    })
}
