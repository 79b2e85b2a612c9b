//! Messages between members.
//!
//! A snapshot is sent in parts, the first of which has its [`Manifest`]. A part of an ordered map is a
//! sequence of pairs in ascending order, each a key and a value as byte strings.

use crate::any_log::{AnyMessage, LogProtocol};
use crate::changes::{Change, Changed};
use crate::leases::LeaseHandover;
use crate::types::{ClientError, ClusterId, LeaseAsk, LeaseTime};
use bytes::Bytes;
use synod_protocols::log::{Index, Refusal};
use synod_protocols::wire::put_bytes;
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

wire_format!(struct SnapshotId { incarnation, number });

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

wire_format!(struct SnapshotRequest { id, index, from, checksum });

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

wire_format!(struct SnapshotPart { id, manifest, from, bytes, next, checksum });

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
    /// Encodes the manifest: a byte with the version, the cluster in eight bytes, and two byte strings.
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
                tagged(PROTOCOL, synced, out);
                message.encode(out);
            }
            PeerMessage::Forward { incarnation, first, commands } => {
                tagged(FORWARD, &(*incarnation, *first), out);
                commands.encode(out);
            }
            PeerMessage::ForwardRefused { incarnation, first, why } => {
                tagged(FORWARD_REFUSED, &(*incarnation, *first, *why), out);
            }
            PeerMessage::SnapshotRequest(request) => tagged(SNAPSHOT_REQUEST, request, out),
            PeerMessage::SnapshotPart(part) => tagged(SNAPSHOT_PART, part, out),
            PeerMessage::SnapshotGone { id } => tagged(SNAPSHOT_GONE, id, out),
            PeerMessage::Change { incarnation, number, change } => {
                tagged(CHANGE, &(*incarnation, *number), out);
                change.encode(out);
            }
            PeerMessage::ChangeReply { incarnation, number, result } => {
                tagged(CHANGE_REPLY, &(*incarnation, *number), out);
                result.encode(out);
            }
            PeerMessage::LeaseAsks { incarnation, asks } => {
                tagged(LEASE_ASKS, incarnation, out);
                asks.encode(out);
            }
            PeerMessage::LeaseAnswers { incarnation, answers } => {
                tagged(LEASE_ANSWERS, incarnation, out);
                answers.encode(out);
            }
            PeerMessage::LeaseHandover(handover) => tagged(LEASE_HANDOVER, handover, out),
            PeerMessage::Busy { leader } => tagged(BUSY, leader, out),
            PeerMessage::RangeRequest { index, from } => tagged(RANGE_REQUEST, &(*index, from.clone()), out),
            PeerMessage::RangeReply(reply) => tagged(RANGE_REPLY, reply, out),
            PeerMessage::ProgressRequest => out.push(PROGRESS_REQUEST),
            PeerMessage::Progress { applied, is_leader } => tagged(PROGRESS, &(*applied, *is_leader), out),
            PeerMessage::Compare { after } => tagged(COMPARE, after, out),
            PeerMessage::Digest { index, digest, is_copy } => {
                tagged(DIGEST, &(*index, *digest, *is_copy), out)
            }
        }
    }

    /// This is not [`Wire::decode`], because the encoding of a protocol's message does not name its protocol.
    fn decode(protocol: LogProtocol, input: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match input.byte("a peer message's kind")? {
            PROTOCOL => {
                let synced = Wire::decode(input)?;
                PeerMessage::Protocol { synced, message: protocol.decode_message(input)? }
            }
            FORWARD => {
                let (incarnation, first, commands) = Wire::decode(input)?;
                PeerMessage::Forward { incarnation, first, commands }
            }
            FORWARD_REFUSED => {
                let (incarnation, first, why) = Wire::decode(input)?;
                PeerMessage::ForwardRefused { incarnation, first, why }
            }
            SNAPSHOT_REQUEST => PeerMessage::SnapshotRequest(Wire::decode(input)?),
            SNAPSHOT_PART => PeerMessage::SnapshotPart(Wire::decode(input)?),
            SNAPSHOT_GONE => PeerMessage::SnapshotGone { id: Wire::decode(input)? },
            CHANGE => {
                let (incarnation, number, change) = Wire::decode(input)?;
                PeerMessage::Change { incarnation, number, change }
            }
            CHANGE_REPLY => {
                let (incarnation, number, result) = Wire::decode(input)?;
                PeerMessage::ChangeReply { incarnation, number, result }
            }
            LEASE_ASKS => {
                let (incarnation, asks) = Wire::decode(input)?;
                PeerMessage::LeaseAsks { incarnation, asks }
            }
            LEASE_ANSWERS => {
                let (incarnation, answers) = Wire::decode(input)?;
                PeerMessage::LeaseAnswers { incarnation, answers }
            }
            LEASE_HANDOVER => PeerMessage::LeaseHandover(Wire::decode(input)?),
            BUSY => PeerMessage::Busy { leader: Wire::decode(input)? },
            RANGE_REQUEST => {
                let (index, from) = Wire::decode(input)?;
                PeerMessage::RangeRequest { index, from }
            }
            RANGE_REPLY => PeerMessage::RangeReply(Wire::decode(input)?),
            PROGRESS_REQUEST => PeerMessage::ProgressRequest,
            PROGRESS => {
                let (applied, is_leader) = Wire::decode(input)?;
                PeerMessage::Progress { applied, is_leader }
            }
            COMPARE => PeerMessage::Compare { after: Wire::decode(input)? },
            DIGEST => {
                let (index, digest, is_copy) = Wire::decode(input)?;
                PeerMessage::Digest { index, digest, is_copy }
            }
            kind => {
                return Err(DecodeError::Invalid { what: "a peer message's kind", value: u64::from(kind) });
            }
        })
    }
}

fn tagged(kind: u8, body: &impl Wire, out: &mut Vec<u8>) {
    out.push(kind);
    body.encode(out);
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
