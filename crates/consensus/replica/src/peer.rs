//! Messages between members.

use crate::any_log::{AnyMessage, LogProtocol};
use crate::changes::{Change, Changed, decode_change, decode_changed, encode_change, encode_changed};
use crate::leases::LeaseHandover;
use crate::types::{ClientError, ClusterId, LeaseAsk, LeaseTime};
use bytes::Bytes;
use synod_protocols::log::{Index, Refusal};
use synod_protocols::wire::{put_bytes, put_list, put_varint};
use synod_protocols::{DecodeError, Describe, Incarnation, NodeId, Reader, Wire, wire_format};

/// A message between two replicas of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    /// A protocol message.
    Protocol {
        /// Last frame that the sender had synced. Its log must still hold this frame after a restart.
        synced: u64,
        /// The message.
        message: AnyMessage,
    },
    /// Commands of the sender's clients, in their envelopes. The leader proposes them in this order.
    ///
    /// They have consecutive sequence numbers within the sender's incarnation, so that a retry
    /// cannot apply twice.
    Forward {
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// Sequence number of the first command.
        first: u64,
        /// The commands.
        commands: Vec<Bytes>,
    },
    /// Refusal of a [`PeerMessage::Forward`]: its commands were not proposed.
    ForwardRefused {
        /// Incarnation of the refused message.
        incarnation: Incarnation,
        /// First sequence number of the refused message.
        first: u64,
        /// Reason, with the known leader.
        why: Refusal,
    },
    /// Request for a part of a snapshot.
    SnapshotRequest(SnapshotRequest),
    /// A part of a snapshot. It is in a box, because it is much larger than the other messages.
    SnapshotPart(Box<SnapshotPart>),
    /// The requested snapshot does not exist, has expired, or is not available now.
    SnapshotGone {
        /// Id in the request.
        id: Option<SnapshotId>,
    },
    /// Membership change or leadership transfer that a client of the sender requested.
    Change {
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// Returned with the reply.
        number: u64,
        /// The change.
        change: Change,
    },
    /// Result of a [`PeerMessage::Change`].
    ChangeReply {
        /// Incarnation in the request.
        incarnation: Incarnation,
        /// Number in the request.
        number: u64,
        /// The added member (0 if none) and the members, or the error.
        result: Result<Changed, ClientError>,
    },
    /// Questions of the sender's clients about leases, for the leader.
    LeaseAsks {
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// The questions.
        asks: Vec<LeaseAsk>,
    },
    /// Answers to [`PeerMessage::LeaseAsks`].
    LeaseAnswers {
        /// Incarnation in the request.
        incarnation: Incarnation,
        /// Number of each question, with the time of the lease, or `None` if there is no such lease.
        answers: Vec<(u64, Option<LeaseTime>)>,
    },
    /// The remaining time of leases, after a leadership transfer to the receiver.
    LeaseHandover(LeaseHandover),
    /// The sender runs, but is in a long step. See [`crate::long_steps`].
    Busy {
        /// The sender's leader before the step, which may be the sender.
        leader: NodeId,
    },
    /// Request of a damaged member for a part of another damaged state.
    RangeRequest {
        /// Exact entry up to which the state must have applied the log.
        index: Index,
        /// Start of the part; empty for the first.
        from: Bytes,
    },
    /// Reply to a [`PeerMessage::RangeRequest`].
    RangeReply(Box<RangeReply>),
    /// Request of a member whose log has lost entries, for a [`PeerMessage::Progress`].
    ProgressRequest,
    /// Reply to a [`PeerMessage::ProgressRequest`].
    Progress {
        /// Last entry that a snapshot of the sender would cover; zero if it sends none.
        applied: Index,
        /// True if the sender leads.
        is_leader: bool,
    },
    /// Request to the leader for a [comparison](crate::comparison).
    Compare {
        /// Last comparison that the sender knows. A later one satisfies the request.
        after: Index,
    },
    /// Digest of the sender's state, which the leader appends to the log.
    Digest {
        /// Entry at which the comparison began.
        index: Index,
        /// The digest.
        digest: u64,
        /// True if the state is a copy that no comparison has confirmed.
        is_copy: bool,
    },
}

/// Reply to a [`PeerMessage::RangeRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeReply {
    /// Index in the request.
    pub index: Index,
    /// Start in the request.
    pub from: Bytes,
    /// The answer.
    pub answer: RangeAnswer,
}

wire_format!(struct RangeReply { index, from, answer });

/// Answer to a request for a part of a damaged state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeAnswer {
    /// The intact items from the requested start on.
    Part {
        /// Contents, as read from the state machine.
        bytes: Bytes,
        /// Start of the next part; `None` if this is the last.
        next: Option<Bytes>,
        /// CRC-32 of the request's fields, of `next`, and of the contents.
        checksum: u64,
    },
    /// The sender is moving its state to another index. Repeat the request.
    Later,
    /// The first item is damaged, or the sender has no state of this index.
    Unavailable,
}

wire_format!(enum RangeAnswer {
    0 => Part { bytes, next, checksum },
    1 => Later,
    2 => Unavailable,
});

/// Id of a snapshot that a member keeps for its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotId {
    /// Incarnation in which the snapshot was created.
    pub incarnation: Incarnation,
    /// Number within that incarnation, from 1.
    pub number: u64,
}

/// Request for a part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotRequest {
    /// Snapshot to continue; `None` to begin any snapshot that covers `index`.
    pub id: Option<SnapshotId>,
    /// Minimum index that the snapshot must cover.
    pub index: Index,
    /// Start of the part, as returned with the previous part; empty for the first.
    pub from: Bytes,
    /// Checksum of all previous parts; 0 for the first.
    pub checksum: u32,
}

/// A part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotPart {
    /// The snapshot.
    pub id: SnapshotId,
    /// A [`Manifest`] in the first part, otherwise empty.
    pub manifest: Bytes,
    /// Start of the part, as requested.
    pub from: Bytes,
    /// Contents, as read from the state machine.
    pub bytes: Bytes,
    /// Start of the next part; `None` if this is the last.
    pub next: Option<Bytes>,
    /// CRC-32 of everything up to and including this part. It covers the manifest, the contents and `next` of
    /// each part.
    pub checksum: u32,
}

impl SnapshotPart {
    /// Computes the checksum after this part, given the checksum `before` it.
    pub fn checksum_after(&self, before: u32) -> u32 {
        let mut hasher = crc32fast::Hasher::new_with_initial(before);
        hasher.update(&self.manifest);
        hasher.update(&self.bytes);
        if let Some(next) = &self.next {
            hasher.update(next);
        }
        hasher.finalize()
    }
}

/// Description of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The cluster.
    pub cluster: ClusterId,
    /// Name of the protocol that wrote the log.
    pub protocol: String,
    /// The replica's replicated metadata: the covered index, the membership and the deduplication table.
    pub metadata: Bytes,
}

const MANIFEST_VERSION: u8 = 1;

impl Manifest {
    /// Encodes the manifest. `docs/internals/formats.md` documents the format.
    pub fn encode(&self) -> Bytes {
        let mut out = vec![MANIFEST_VERSION];
        out.extend_from_slice(&self.cluster.0.to_le_bytes());
        put_bytes(&mut out, self.protocol.as_bytes());
        put_bytes(&mut out, &self.metadata);
        out.into()
    }

    /// Decodes the manifest.
    ///
    /// # Errors
    /// Bytes that [`Manifest::encode`] did not write.
    pub fn decode(bytes: Bytes) -> Result<Manifest, DecodeError> {
        let mut input = Reader::new(bytes);
        match input.byte("a manifest's version")? {
            MANIFEST_VERSION => {}
            other => {
                return Err(DecodeError::Invalid { what: "a manifest's version", value: u64::from(other) });
            }
        }
        let cluster = input.array("a manifest's cluster")?;
        let protocol = input.bytes("a manifest's protocol")?;
        let metadata = input.bytes("a manifest's metadata")?;
        match input.remaining() {
            0 => Ok(Manifest {
                cluster: ClusterId(u64::from_le_bytes(cluster)),
                protocol: String::from_utf8_lossy(&protocol).into_owned(),
                metadata,
            }),
            bytes => Err(DecodeError::Trailing { bytes }),
        }
    }
}

/// Sender or receiver of a peer message.
pub type Peer = NodeId;

const PROTOCOL: u8 = 0;
const FORWARD: u8 = 1;
const FORWARD_REFUSED: u8 = 2;
const SNAPSHOT_REQUEST: u8 = 3;
const SNAPSHOT_PART: u8 = 4;
const SNAPSHOT_GONE: u8 = 5;
const CHANGE: u8 = 6;
const CHANGE_REPLY: u8 = 7;
const LEASE_ASKS: u8 = 8;
const LEASE_ANSWERS: u8 = 9;
const BUSY: u8 = 10;
const RANGE_REQUEST: u8 = 11;
const RANGE_REPLY: u8 = 12;
const COMPARE: u8 = 13;
const DIGEST: u8 = 14;
const PROGRESS_REQUEST: u8 = 15;
const PROGRESS: u8 = 16;
const LEASE_HANDOVER: u8 = 17;

impl PeerMessage {
    /// True if later messages may overtake this one, except others for which this is true. These messages
    /// contain commands of clients or parts of snapshots, and may be large.
    pub fn is_bulk(&self) -> bool {
        matches!(
            self,
            PeerMessage::Forward { .. } | PeerMessage::SnapshotPart(_) | PeerMessage::RangeReply(_)
        )
    }

    /// Returns the encoding.
    pub fn to_bytes(&self) -> Bytes {
        let mut out = Vec::new();
        self.encode(&mut out);
        out.into()
    }

    /// Decodes a message of a member that runs `protocol`.
    ///
    /// # Errors
    /// `bytes` are not exactly one message. A host must then close the connection, because a link must not
    /// have gaps.
    pub fn from_bytes(protocol: LogProtocol, bytes: Bytes) -> Result<PeerMessage, DecodeError> {
        let mut input = Reader::new(bytes);
        let message = PeerMessage::decode(protocol, &mut input)?;
        match input.remaining() {
            0 => Ok(message),
            bytes => Err(DecodeError::Trailing { bytes }),
        }
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            PeerMessage::Protocol { synced, message } => {
                out.push(PROTOCOL);
                put_varint(out, *synced);
                message.encode(out);
            }
            PeerMessage::Forward { incarnation, first, commands } => {
                out.push(FORWARD);
                put_varint(out, incarnation.0);
                put_varint(out, *first);
                put_list(out, commands, |command, out| put_bytes(out, command));
            }
            PeerMessage::ForwardRefused { incarnation, first, why } => {
                out.push(FORWARD_REFUSED);
                put_varint(out, incarnation.0);
                put_varint(out, *first);
                encode_refusal(*why, out);
            }
            PeerMessage::SnapshotRequest(request) => {
                out.push(SNAPSHOT_REQUEST);
                encode_id(request.id, out);
                put_varint(out, request.index.0);
                put_bytes(out, &request.from);
                put_varint(out, u64::from(request.checksum));
            }
            PeerMessage::SnapshotPart(part) => {
                out.push(SNAPSHOT_PART);
                encode_id(Some(part.id), out);
                put_bytes(out, &part.manifest);
                put_bytes(out, &part.from);
                put_bytes(out, &part.bytes);
                out.push(u8::from(part.next.is_some()));
                if let Some(next) = &part.next {
                    put_bytes(out, next);
                }
                put_varint(out, u64::from(part.checksum));
            }
            PeerMessage::SnapshotGone { id } => {
                out.push(SNAPSHOT_GONE);
                encode_id(*id, out);
            }
            PeerMessage::Change { incarnation, number, change } => {
                out.push(CHANGE);
                put_varint(out, incarnation.0);
                put_varint(out, *number);
                encode_change(change, out);
            }
            PeerMessage::ChangeReply { incarnation, number, result } => {
                out.push(CHANGE_REPLY);
                put_varint(out, incarnation.0);
                put_varint(out, *number);
                encode_changed(result, out);
            }
            PeerMessage::LeaseAsks { incarnation, asks } => {
                out.push(LEASE_ASKS);
                put_varint(out, incarnation.0);
                asks.encode(out);
            }
            PeerMessage::LeaseAnswers { incarnation, answers } => {
                out.push(LEASE_ANSWERS);
                put_varint(out, incarnation.0);
                answers.encode(out);
            }
            PeerMessage::LeaseHandover(handover) => tagged(LEASE_HANDOVER, handover, out),
            PeerMessage::Busy { leader } => {
                out.push(BUSY);
                put_varint(out, leader.0);
            }
            PeerMessage::RangeRequest { index, from } => tagged(RANGE_REQUEST, &(*index, from.clone()), out),
            PeerMessage::RangeReply(reply) => tagged(RANGE_REPLY, &**reply, out),
            PeerMessage::ProgressRequest => out.push(PROGRESS_REQUEST),
            PeerMessage::Progress { applied, is_leader } => tagged(PROGRESS, &(*applied, *is_leader), out),
            PeerMessage::Compare { after } => tagged(COMPARE, after, out),
            PeerMessage::Digest { index, digest, is_copy } => {
                tagged(DIGEST, &(*index, *digest, *is_copy), out)
            }
        }
    }

    fn decode(protocol: LogProtocol, input: &mut Reader) -> Result<Self, DecodeError> {
        match input.byte("a peer message's kind")? {
            PROTOCOL => {
                let synced = input.varint("the last frame synced")?;
                Ok(PeerMessage::Protocol { synced, message: protocol.decode_message(input)? })
            }
            FORWARD => Ok(PeerMessage::Forward {
                incarnation: Incarnation(input.varint("a forward's incarnation")?),
                first: input.varint("a forward's first sequence number")?,
                commands: input.list("a forward's commands", |input| input.bytes("a command"))?,
            }),
            FORWARD_REFUSED => Ok(PeerMessage::ForwardRefused {
                incarnation: Incarnation(input.varint("a refusal's incarnation")?),
                first: input.varint("a refusal's first sequence number")?,
                why: decode_refusal(input)?,
            }),
            SNAPSHOT_REQUEST => Ok(PeerMessage::SnapshotRequest(SnapshotRequest {
                id: decode_id(input)?,
                index: Index(input.varint("the entry that a snapshot must cover")?),
                from: input.bytes("the beginning of a part")?,
                checksum: decode_checksum(input)?,
            })),
            SNAPSHOT_PART => Ok(PeerMessage::SnapshotPart(Box::new(SnapshotPart {
                id: decode_id(input)?
                    .ok_or(DecodeError::Invalid { what: "the number of a snapshot", value: 0 })?,
                manifest: input.bytes("a manifest")?,
                from: input.bytes("the beginning of a part")?,
                bytes: input.bytes("a part of a snapshot")?,
                next: if input.flag("the flag of a next part")? {
                    Some(input.bytes("the beginning of the next part")?)
                } else {
                    None
                },
                checksum: decode_checksum(input)?,
            }))),
            SNAPSHOT_GONE => Ok(PeerMessage::SnapshotGone { id: decode_id(input)? }),
            CHANGE => Ok(PeerMessage::Change {
                incarnation: Incarnation(input.varint("a change's incarnation")?),
                number: input.varint("a change's number")?,
                change: decode_change(input)?,
            }),
            CHANGE_REPLY => Ok(PeerMessage::ChangeReply {
                incarnation: Incarnation(input.varint("a change's incarnation")?),
                number: input.varint("a change's number")?,
                result: decode_changed(input)?,
            }),
            LEASE_ASKS => Ok(PeerMessage::LeaseAsks {
                incarnation: Incarnation(input.varint("a question's incarnation")?),
                asks: Wire::decode(input)?,
            }),
            LEASE_HANDOVER => Wire::decode(input).map(PeerMessage::LeaseHandover),
            LEASE_ANSWERS => Ok(PeerMessage::LeaseAnswers {
                incarnation: Incarnation(input.varint("an answer's incarnation")?),
                answers: Wire::decode(input)?,
            }),
            BUSY => Ok(PeerMessage::Busy { leader: NodeId(input.varint("a busy member's leader")?) }),
            RANGE_REQUEST => {
                Wire::decode(input).map(|(index, from)| PeerMessage::RangeRequest { index, from })
            }
            RANGE_REPLY => Wire::decode(input).map(Box::new).map(PeerMessage::RangeReply),
            PROGRESS_REQUEST => Ok(PeerMessage::ProgressRequest),
            PROGRESS => {
                Wire::decode(input).map(|(applied, is_leader)| PeerMessage::Progress { applied, is_leader })
            }
            COMPARE => Wire::decode(input).map(|after| PeerMessage::Compare { after }),
            DIGEST => Wire::decode(input).map(|(index, digest, is_copy)| PeerMessage::Digest {
                index,
                digest,
                is_copy,
            }),
            other => Err(DecodeError::Invalid { what: "a peer message's kind", value: u64::from(other) }),
        }
    }
}

fn tagged(kind: u8, body: &impl Wire, out: &mut Vec<u8>) {
    out.push(kind);
    body.encode(out);
}

/// Encodes `None` as 0. Snapshots are numbered from 1.
fn encode_id(id: Option<SnapshotId>, out: &mut Vec<u8>) {
    put_varint(out, id.map_or(0, |id| id.number));
    if let Some(id) = id {
        put_varint(out, id.incarnation.0);
    }
}

fn decode_id(input: &mut Reader) -> Result<Option<SnapshotId>, DecodeError> {
    Ok(match input.varint("the number of a snapshot")? {
        0 => None,
        number => {
            Some(SnapshotId { incarnation: Incarnation(input.varint("a snapshot's incarnation")?), number })
        }
    })
}

fn decode_checksum(input: &mut Reader) -> Result<u32, DecodeError> {
    let value = input.varint("a checksum")?;
    u32::try_from(value).map_err(|_| DecodeError::Invalid { what: "a checksum", value })
}

fn encode_refusal(why: Refusal, out: &mut Vec<u8>) {
    match why {
        Refusal::NotLeader { leader } => {
            out.push(0);
            // Member ids are never zero.
            put_varint(out, leader.map_or(0, |leader| leader.0));
        }
        Refusal::Busy => out.push(1),
        Refusal::LeadershipLost => out.push(2),
        Refusal::DiskFull => out.push(3),
        // Membership changes use [`PeerMessage::Change`] instead.
        Refusal::Unsupported | Refusal::Change(_) => out.push(4),
        Refusal::Damaged => out.push(5),
    }
}

fn decode_refusal(input: &mut Reader) -> Result<Refusal, DecodeError> {
    match input.byte("the reason of a refusal")? {
        0 => {
            let leader = input.varint("the leader in a refusal")?;
            Ok(Refusal::NotLeader { leader: (leader != 0).then_some(NodeId(leader)) })
        }
        1 => Ok(Refusal::Busy),
        2 => Ok(Refusal::LeadershipLost),
        3 => Ok(Refusal::DiskFull),
        4 => Ok(Refusal::Unsupported),
        5 => Ok(Refusal::Damaged),
        other => Err(DecodeError::Invalid { what: "the reason of a refusal", value: u64::from(other) }),
    }
}

impl Describe for PeerMessage {
    fn name(&self) -> &'static str {
        match self {
            PeerMessage::Protocol { message, .. } => message.name(),
            PeerMessage::Forward { .. } => "Forward",
            PeerMessage::ForwardRefused { .. } => "ForwardRefused",
            PeerMessage::SnapshotRequest(_) => "SnapshotRequest",
            PeerMessage::SnapshotPart(_) => "SnapshotPart",
            PeerMessage::SnapshotGone { .. } => "SnapshotGone",
            PeerMessage::Change { .. } => "Change",
            PeerMessage::ChangeReply { .. } => "ChangeReply",
            PeerMessage::LeaseAsks { .. } => "LeaseAsks",
            PeerMessage::LeaseAnswers { .. } => "LeaseAnswers",
            PeerMessage::LeaseHandover(_) => "LeaseHandover",
            PeerMessage::Busy { .. } => "Busy",
            PeerMessage::RangeRequest { .. } => "RangeRequest",
            PeerMessage::RangeReply(_) => "RangeReply",
            PeerMessage::ProgressRequest => "ProgressRequest",
            PeerMessage::Progress { .. } => "Progress",
            PeerMessage::Compare { .. } => "Compare",
            PeerMessage::Digest { .. } => "Digest",
        }
    }

    fn detail(&self) -> String {
        match self {
            PeerMessage::Protocol { message, .. } => message.detail(),
            PeerMessage::Forward { incarnation, first, commands } => {
                let bytes: usize = commands.iter().map(Bytes::len).sum();
                let last = first + (commands.len() as u64).saturating_sub(1);
                format!("incarnation {}, commands {first} to {last}, {bytes} bytes", incarnation.0)
            }
            PeerMessage::ForwardRefused { incarnation, first, why } => {
                format!("incarnation {}, from command {first}: {why:?}", incarnation.0)
            }
            PeerMessage::SnapshotRequest(request) => match request.id {
                None => format!("any snapshot that covers entry {}", request.index),
                Some(id) => format!("snapshot {}, next part", id.number),
            },
            PeerMessage::SnapshotPart(part) => {
                let last = if part.next.is_some() { "" } else { ", last part" };
                format!("snapshot {}, {} bytes{last}", part.id.number, part.bytes.len())
            }
            PeerMessage::SnapshotGone { id: None } => "no snapshot covers the requested entry".to_owned(),
            PeerMessage::SnapshotGone { id: Some(id) } => format!("snapshot {} no longer exists", id.number),
            PeerMessage::Change { change, .. } => format!("{change:?}"),
            PeerMessage::ChangeReply { result, .. } => match result {
                Ok((_, members)) => format!("done, {} members", members.len()),
                Err(error) => format!("{error:?}"),
            },
            PeerMessage::LeaseAsks { asks, .. } => {
                format!("{} leases, {} renewed", asks.len(), asks.iter().filter(|ask| ask.renews).count())
            }
            PeerMessage::LeaseAnswers { answers, .. } => format!("{} leases", answers.len()),
            PeerMessage::LeaseHandover(handover) => format!("{} leases", handover.leases.len()),
            PeerMessage::Busy { leader } => format!("leader {leader}"),
            PeerMessage::RangeRequest { index, .. } => format!("a part of the state at entry {index}"),
            PeerMessage::RangeReply(reply) => match &reply.answer {
                RangeAnswer::Part { bytes, .. } => format!("{} bytes at entry {}", bytes.len(), reply.index),
                other => format!("{other:?}"),
            },
            PeerMessage::ProgressRequest => "the log has lost entries".to_owned(),
            PeerMessage::Progress { applied, .. } => format!("entry {applied} is applied"),
            PeerMessage::Compare { after } => format!("after entry {after}"),
            PeerMessage::Digest { index, digest, .. } => format!("{digest:016x} at entry {index}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_a_manifest_never_change() {
        let manifest = Manifest {
            cluster: ClusterId(0xC1),
            protocol: "raft".to_owned(),
            metadata: Bytes::from_static(b"meta"),
        };
        let bytes = manifest.encode();
        assert_eq!(bytes, Bytes::from_static(b"\x01\xc1\0\0\0\0\0\0\0\x04raft\x04meta"));
        assert!((0..bytes.len()).all(|len| Manifest::decode(bytes.slice(..len)).is_err()));
        assert_eq!(Manifest::decode(bytes), Ok(manifest));
    }

    #[test]
    fn the_checksum_of_a_part_covers_what_is_kept_of_it() {
        let part = SnapshotPart {
            id: SnapshotId { incarnation: Incarnation(1), number: 1 },
            manifest: Bytes::from_static(b"m"),
            from: Bytes::new(),
            bytes: Bytes::from_static(b"bytes"),
            next: Some(Bytes::from_static(b"n")),
            checksum: 0,
        };
        let all = crc32fast::hash(b"mbytesn");
        assert_eq!(part.checksum_after(0), all);
        assert_ne!(SnapshotPart { next: None, ..part }.checksum_after(0), all);
    }
}
