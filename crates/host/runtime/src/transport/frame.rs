//! Wire format of the peer protocol.
//!
//! A connection begins with eight magic bytes from the dialling side. After that, both sides send frames:
//!
//! | bytes | content |
//! |---|---|
//! | 4 | length of the body, little endian, at most [`FRAME_BYTES_MAX`] |
//! | 4 | CRC-32 of kind and body, little endian |
//! | 1 | kind, see [`Kind`] |
//! | n | body |
//!
//! Before any message, two members perform a handshake of five frames:
//!
//! 1. The dialling side sends a hello.
//! 2. The other side sends a hello and a verdict.
//! 3. Each side sends a verdict.
//!
//! A verdict is signed over both hellos with the key of the sender's data directory. The signature
//! authenticates the sender and is valid only for this connection. A refusal, which is a line of text for the
//! operator, can replace any of these frames. A blank data directory sends an application instead of a hello,
//! and gets an answer.
//!
//! The body of a message is an encoded `synod_replica::PeerMessage`. For a weak keyspace, it is the
//! keyspace's number followed by a `synod_protocols::weak::Message`.

use bytes::{Buf, Bytes, BytesMut};
use synod_protocols::{DecodeError, NodeId, wire_format};
use synod_replica::Introduction;
use synod_replica::identity::{MemberRecord, replace_command};

/// First bytes from the dialling side: name and version of the handshake. They never change again: members of
/// different releases compare the versions in their hellos, see [`synod_replica::versions`].
pub(crate) const MAGIC: [u8; 8] = *b"SYNODP\0\x0f";
/// Maximum length of a frame's body, in bytes.
pub(crate) const FRAME_BYTES_MAX: usize = 64 << 20;
/// Maximum length of a frame's body before the peer is authenticated, in bytes.
pub(crate) const HELLO_BYTES_MAX: usize = 64 << 10;

const HEADER_BYTES: usize = 9;
/// Size of the read buffer, in bytes. Also the most memory that is reserved for a body before it arrives.
const READ_BYTES: usize = 256 << 10;
/// Minimum free space for a read, in bytes. Smaller reads are not worth a system call.
const READ_BYTES_MIN: usize = 4 << 10;

/// Type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A [`Hello`], the first frame of each side.
    Hello,
    /// The reason why a connection was refused, as text.
    Refusal,
    /// A message of the replicated log.
    Message,
    /// A [`Kind::Message`] that the sender has shown to its watchers.
    MessageSummary,
    /// A message of a weak keyspace.
    Weak,
    /// A [`Kind::Weak`] message that the sender has shown to its watchers.
    WeakShown,
    /// A signed [`Verdict`] on the other side's hello.
    Verdict,
    /// An application of a blank data directory to join.
    Application,
    /// The answer to an application.
    Answer,
    /// A request for a [`Kind::Pong`], to measure the round trip.
    Ping,
    /// The answer to a [`Kind::Ping`], with a reading of the sender's wall clock.
    Pong,
    /// A request of a front end: its number in eight bytes, and its content.
    Request,
    /// The response to a request, in the same form.
    Response,
    /// The beginning of a tunnel: its number in eight bytes.
    TunnelOpen,
    /// The number of a tunnel, and its next bytes. Without any, the tunnel ends.
    TunnelData,
}

const ALL_KINDS: [Kind; 15] = [
    Kind::Hello,
    Kind::Refusal,
    Kind::Message,
    Kind::MessageSummary,
    Kind::Weak,
    Kind::WeakShown,
    Kind::Verdict,
    Kind::Application,
    Kind::Answer,
    Kind::Ping,
    Kind::Pong,
    Kind::Request,
    Kind::Response,
    Kind::TunnelOpen,
    Kind::TunnelData,
];

impl Kind {
    fn from_byte(byte: u8) -> Option<Kind> {
        ALL_KINDS.get(usize::from(byte)).copied()
    }
}

/// Malformed data on a connection. The connection is closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("a frame of {len} bytes exceeds the limit of {max}")]
    TooLong { len: usize, max: usize },
    #[error("a frame has the unknown kind {0}")]
    Kind(u8),
    #[error("the checksum of a frame is wrong: the network between the members damages data")]
    Checksum,
    #[error("the body of a frame is malformed: {0}")]
    Body(DecodeError),
}

/// Appends a frame to `out`. `body` writes its body.
pub fn put_frame(out: &mut Vec<u8>, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES - 1]);
    out.push(kind as u8);
    body(out);
    let len = u32::try_from(out.len() - start - HEADER_BYTES).expect("limits keep messages far below 4 GiB");
    let checksum = crc32fast::hash(&out[start + 8..]);
    out[start..start + 4].copy_from_slice(&len.to_le_bytes());
    out[start + 4..start + 8].copy_from_slice(&checksum.to_le_bytes());
}

/// Read buffer of a connection, which splits the received bytes into frames.
#[derive(Debug)]
pub struct FrameBuffer {
    bytes: BytesMut,
    body_max: usize,
}

impl Default for FrameBuffer {
    fn default() -> FrameBuffer {
        FrameBuffer { bytes: BytesMut::new(), body_max: HELLO_BYTES_MAX }
    }
}

/// A frame's header, before it is validated.
struct Header {
    len: usize,
    checksum: u32,
    kind: u8,
}

impl FrameBuffer {
    /// Raises the body limit to `FRAME_BYTES_MAX`, after the peer was authenticated.
    pub fn trust(&mut self) {
        self.body_max = FRAME_BYTES_MAX;
    }

    /// Returns the buffer to read into. It always has free space.
    pub fn space(&mut self) -> &mut BytesMut {
        let wanted = match self.header() {
            Some(Header { len, .. }) => (len + HEADER_BYTES).saturating_sub(self.bytes.len()).min(READ_BYTES),
            None => HEADER_BYTES,
        };
        if self.bytes.capacity() - self.bytes.len() < wanted.max(READ_BYTES_MIN) {
            self.bytes.reserve(READ_BYTES);
        }
        &mut self.bytes
    }

    /// Returns the next complete frame, if any. Its body shares the buffer's memory.
    ///
    /// # Errors
    /// Fails if the frame is too long, of an unknown kind, or has a wrong checksum.
    pub fn next_frame(&mut self) -> Result<Option<(Kind, Bytes)>, FrameError> {
        let Some(Header { len, checksum, kind }) = self.header() else { return Ok(None) };
        if len > self.body_max {
            return Err(FrameError::TooLong { len, max: self.body_max });
        }
        let known = Kind::from_byte(kind).ok_or(FrameError::Kind(kind))?;
        if self.bytes.len() < HEADER_BYTES + len {
            return Ok(None);
        }
        let mut frame = self.bytes.split_to(HEADER_BYTES + len).freeze();
        frame.advance(HEADER_BYTES - 1);
        if crc32fast::hash(&frame) != checksum {
            return Err(FrameError::Checksum);
        }
        frame.advance(1);
        Ok(Some((known, frame)))
    }

    /// True if a part of the next frame has arrived.
    pub(crate) fn has_part(&self) -> bool {
        !self.bytes.is_empty()
    }

    /// Consumes the magic bytes. Returns `None` until all have arrived, and false if they are wrong.
    pub(crate) fn magic(&mut self) -> Option<bool> {
        let prefix = self.bytes.len().min(MAGIC.len());
        if self.bytes[..prefix] != MAGIC[..prefix] {
            return Some(false);
        }
        if prefix < MAGIC.len() {
            return None;
        }
        self.bytes.advance(MAGIC.len());
        Some(true)
    }

    fn header(&self) -> Option<Header> {
        let header = self.bytes.get(..HEADER_BYTES)?;
        let number =
            |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        Some(Header { len: number(0) as usize, checksum: number(4), kind: header[8] })
    }
}

/// First frame of a member on a connection: its identity and its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// Cluster id.
    pub cluster: u64,
    /// Cluster name, for error messages.
    pub cluster_name: String,
    /// Id of the sender.
    pub from: NodeId,
    /// Name of the sender, for error messages.
    pub name: String,
    /// Id of the member that the sender wants to reach.
    pub to: NodeId,
    /// Incarnation of the sender, and its earlier starts.
    pub introduction: Introduction,
    /// Sequence number among the sender's connections since it started.
    pub connection: u64,
    /// Consensus protocol of the sender.
    pub protocol: String,
    /// Client address of the sender, for the member list.
    pub clients: String,
    /// Records of the current members, the latest first. The receiver's log may not have them yet.
    pub members: Vec<(NodeId, MemberRecord)>,
    /// Random bytes for the receiver to sign.
    pub challenge: [u8; CHALLENGE_BYTES],
    /// Fields of later releases. They are ignored, but signed.
    pub later: Bytes,
}

/// Length of a challenge, in bytes.
pub const CHALLENGE_BYTES: usize = 32;

impl Hello {
    /// Checks that two members can talk to each other. The error is a message for the operators of both.
    /// `known` is true if this member knows the other one.
    pub(crate) fn check(&self, theirs: &Hello, known: bool) -> Result<(), String> {
        let who = &theirs.name;
        if theirs.cluster != self.cluster {
            return Err(format!(
                "{who} belongs to the cluster {:?} [{:x}], but {} belongs to {:?} [{:x}]: correct the \
                 addresses in `members`",
                theirs.cluster_name, theirs.cluster, self.name, self.cluster_name, self.cluster
            ));
        }
        if theirs.to != self.from {
            return Err(format!(
                "{who} expects member {} at the address of {}, which is member {}: correct the addresses in \
                 `members`, unless member {} was replaced a moment ago",
                theirs.to.0, self.name, self.from.0, theirs.to.0
            ));
        }
        if theirs.protocol != self.protocol {
            return Err(format!(
                "{who} uses the protocol {}, but {} uses {}: configure the same `protocol` on all members",
                theirs.protocol, self.name, self.protocol
            ));
        }
        self.check_versions(theirs)?;
        if theirs.from == self.from || !known {
            return Err(format!(
                "{who} is not another member of this cluster as far as {} knows: it was removed, or was \
                 added a moment ago",
                self.name
            ));
        }
        Ok(())
    }

    /// Checks that both members support a common version of the shared formats, and the version that the
    /// cluster uses.
    fn check_versions(&self, theirs: &Hello) -> Result<(), String> {
        for (one, other) in [(self, theirs), (theirs, self)] {
            let newest = one.introduction.versions.newest;
            let needed = other.introduction.versions.oldest.max(other.introduction.version);
            if newest < needed {
                return Err(format!(
                    "{} supports versions of the shared formats up to {newest}, but {} needs version {needed}: \
                     upgrade {} first, to a release that supports this version",
                    one.name, other.name, one.name
                ));
            }
        }
        Ok(())
    }
}

impl Hello {
    /// Returns the sender's record of a member.
    pub(crate) fn record(&self, member: NodeId) -> Option<&MemberRecord> {
        self.members.iter().find(|(id, _)| *id == member).map(|(_, record)| record)
    }

    /// Checks if the sender's cluster has a member with the peer address `address`. If so, returns a message
    /// that tells the operator of a blank data directory at this address what to do.
    pub(crate) fn claims(&self, address: &str) -> Option<String> {
        let record = self.record(self.to).filter(|record| record.peers == address)?;
        let Hello { name, cluster, cluster_name, .. } = self;
        Some(format!(
            "{name}, a member of the cluster {cluster_name:?} [{cluster:x}], expects its member {} at this \
             address. If the disk of that member was lost, replace it: run `{}`, then the command that it \
             prints. To bootstrap a new cluster, stop the members of the old one, or choose another address",
            record.name,
            replace_command(&record.name)
        ))
    }
}

/// A member's judgement of the other side's hello.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Proof that the other side's data directory lost data. Empty if there is none.
    pub distrust: String,
    /// Signature of the sender.
    pub signature: Bytes,
}

wire_format!(struct Verdict { distrust, signature });
wire_format!(struct Hello {
    cluster, cluster_name, from, name, to, introduction, connection, protocol, clients, members, challenge,
    later,
});

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::log::{Index, Refusal};
    use synod_protocols::raft::Message;
    use synod_protocols::{Incarnation, Wire};
    use synod_replica::{AnyMessage, LogProtocol, PeerMessage, Start, Versions};

    fn decode(body: Bytes) -> Result<PeerMessage, DecodeError> {
        PeerMessage::from_bytes(LogProtocol::named("raft").expect("it is known"), body)
    }

    fn hello() -> Hello {
        Hello {
            cluster: 7,
            cluster_name: "a".into(),
            from: NodeId(2),
            name: "n2".into(),
            to: NodeId(1),
            introduction: Introduction {
                start: Start { incarnation: Incarnation(3), nonce: 9 },
                earlier: Vec::new(),
                recovered: 5,
                versions: Versions { oldest: 3, newest: 4 },
                version: 3,
            },
            connection: 4,
            protocol: "raft".into(),
            clients: "c:1".into(),
            members: Vec::new(),
            challenge: [6; CHALLENGE_BYTES],
            later: Bytes::new(),
        }
    }

    fn messages() -> Vec<PeerMessage> {
        let refused = |why| PeerMessage::ForwardRefused { incarnation: Incarnation(1), first: 300, why };
        vec![
            PeerMessage::Protocol {
                synced: 3,
                message: AnyMessage::new(Message::Stored { truncations: 1, index: Index(1 << 40) }),
            },
            PeerMessage::Forward {
                incarnation: Incarnation(2),
                first: 9,
                commands: vec![Bytes::from_static(b"one"), Bytes::new()],
            },
            refused(Refusal::NotLeader { leader: Some(NodeId(3)) }),
            refused(Refusal::NotLeader { leader: None }),
            refused(Refusal::Busy),
            refused(Refusal::LeadershipLost),
            refused(Refusal::DiskFull),
            refused(Refusal::Unsupported),
        ]
    }

    fn feed(buffer: &mut FrameBuffer, bytes: &[u8]) {
        for chunk in bytes.chunks(1000) {
            buffer.space().extend_from_slice(chunk);
        }
    }

    #[test]
    fn messages_are_decoded_from_any_fragmentation() {
        let mut bytes = Vec::new();
        for message in messages() {
            put_frame(&mut bytes, Kind::Message, |out| message.encode(out));
        }
        for piece in [1, 2, 7, bytes.len()] {
            let mut buffer = FrameBuffer::default();
            let mut seen = Vec::new();
            for chunk in bytes.chunks(piece) {
                feed(&mut buffer, chunk);
                while let Some((kind, body)) = buffer.next_frame().expect("sound") {
                    assert_eq!(kind, Kind::Message);
                    seen.push(decode(body).expect("sound"));
                }
            }
            assert_eq!(seen, messages());
        }
    }

    #[test]
    fn the_bytes_of_a_hello_and_a_message_are_unchanged() {
        let mut bytes = Vec::new();
        put_frame(&mut bytes, Kind::Hello, |out| hello().encode(out));
        assert_eq!(
            bytes,
            [
                &[
                    66, 0, 0, 0, 251, 72, 103, 81, 0, 7, 1, b'a', 2, 2, b'n', b'2', 1, 3, 9, 0, 0, 0, 0, 0,
                    0, 0
                ][..],
                &[0, 5, 3, 4, 3, 4, 4, b'r', b'a', b'f', b't', 3, b'c', b':', b'1', 0],
                &[6; 32],
                &[0],
            ]
            .concat()
        );
        assert_eq!(Hello::from_bytes(Bytes::copy_from_slice(&bytes[9..])), Ok(hello()));
        assert_eq!(ALL_KINDS.map(|kind| kind as u8), [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14]);
        let mut body = Vec::new();
        messages()[2].encode(&mut body);
        assert_eq!(body, [2, 1, 172, 2, 0, 1, 3]);
    }

    #[test]
    fn a_frame_with_a_flipped_bit_is_refused() {
        let mut bytes = Vec::new();
        put_frame(&mut bytes, Kind::Message, |out| messages()[1].encode(out));
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let mut buffer = FrameBuffer::default();
            feed(&mut buffer, &damaged);
            assert!(!matches!(buffer.next_frame(), Ok(Some(_))), "bit {bit}");
        }
    }

    #[test]
    fn hostile_bytes_are_refused_without_allocating_memory() {
        let mut buffer = FrameBuffer::default();
        feed(&mut buffer, &[0xFF; 9]);
        assert!(matches!(buffer.next_frame(), Err(FrameError::TooLong { max: HELLO_BYTES_MAX, .. })));
        buffer.trust();
        assert!(matches!(buffer.next_frame(), Err(FrameError::TooLong { max: FRAME_BYTES_MAX, .. })));
        let mut buffer = FrameBuffer::default();
        buffer.trust();
        feed(&mut buffer, &[0, 0, 0, 4, 0, 0, 0, 0, 2]);
        assert_eq!(buffer.next_frame(), Ok(None));
        assert!(buffer.space().capacity() <= 2 * READ_BYTES);
        let mut rng = synod_protocols::Rng::new(7);
        for _ in 0..20_000 {
            let len = rng.next() as usize % 40;
            let body: Vec<u8> = (0..len).map(|_| rng.next() as u8 % 8).collect();
            let _ = decode(Bytes::from(body.clone()));
            let _ = Hello::from_bytes(Bytes::from(body));
        }
    }

    /// Returns a hello of a member with these versions, in a cluster that uses `version`.
    fn hello_of(name: &str, versions: (u8, u8), version: u8) -> Hello {
        let versions = Versions { oldest: versions.0, newest: versions.1 };
        let introduction = Introduction { versions, version, ..hello().introduction };
        Hello { name: name.into(), introduction, ..hello() }
    }

    #[test]
    fn neighbouring_releases_connect_and_others_are_told_which_member_to_upgrade() {
        let mine = |versions, version| {
            let mine = hello_of("n1", versions, version);
            Hello { from: NodeId(1), to: NodeId(2), ..mine }
        };
        assert_eq!(mine((3, 4), 3).check(&hello_of("n2", (4, 5), 0), true), Ok(()));
        assert_eq!(mine((4, 5), 4).check(&hello_of("n2", (3, 4), 3), true), Ok(()));
        let refused = [
            (mine((3, 4), 3), hello_of("n2", (5, 6), 0), "upgrade n1 first"),
            (mine((5, 6), 5), hello_of("n2", (3, 4), 4), "upgrade n2 first"),
            // The cluster has begun to use version 5, which the older release does not support.
            (mine((4, 5), 5), hello_of("n2", (3, 4), 4), "upgrade n2 first"),
        ];
        for (mine, theirs, expected) in refused {
            let message = mine.check(&theirs, true).expect_err("they have nothing in common");
            assert!(message.contains(expected), "{message:?} does not say {expected:?}");
        }
    }

    #[test]
    fn fields_of_later_releases_are_kept_for_the_signature() {
        let later = Hello { later: Bytes::from_static(b"new"), ..hello() };
        assert_eq!(Hello::from_bytes(later.to_bytes()), Ok(later));
    }

    #[test]
    fn refused_peers_are_told_the_difference() {
        let mine = Hello { from: NodeId(1), name: "n1".into(), to: NodeId(2), ..hello() };
        assert_eq!(mine.check(&hello(), true), Ok(()));
        let cases: [(Hello, &str); 4] = [
            (Hello { cluster: 8, cluster_name: "b".into(), ..hello() }, "belongs to the cluster \"b\""),
            (Hello { to: NodeId(3), ..hello() }, "expects member 3 at the address of n1"),
            (Hello { protocol: "zab".into(), ..hello() }, "n2 uses the protocol zab, but n1 uses raft"),
            (
                Hello { from: NodeId(9), name: "n9".into(), ..hello() },
                "n9 is not another member of this cluster as far as n1 knows",
            ),
        ];
        for (theirs, expected) in cases {
            let message = mine.check(&theirs, theirs.from.0 < 4).expect_err("a stranger");
            assert!(message.contains(expected), "{message:?} does not say {expected:?}");
        }
    }
}
