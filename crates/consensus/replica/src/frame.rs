//! Format of a log segment: one header, then frames. Pure code over bytes.
//!
//! A frame's checksum covers its position (cluster, member, segment, offset) and its contents. So a frame
//! that a disk wrote to the wrong place, or that an earlier use of the file left behind, is not accepted.
//!
//! Every frame begins with the *salt* of its log, a random number that clients never see. Without it, a
//! client could put a valid frame in a value, and recovery could find it behind the end of the log.
//!
//! ```text
//!   header:  SYNODLOG │ version:4 │ CRC-32:4 │ cluster:8 │ member:8 │ segment:8 │ first sequence:8 │
//!            protocol:12 │ length:4
//!   frame:   salt:8 │ body's length:4 │ CRC-32:4 │ sequence:8 │ sequence - synced:4 │ kind:1 │ zeros:3 │
//!            body │ padding
//! ```
//!
//! Sizes are in bytes, and integers are little-endian. [`FrameKind`] describes the bodies, and `writer.rs`
//! encodes them. Golden bytes in the tests pin the layouts.

use crate::disk::SegmentId;
use crate::incarnations::Incarnations;
use crate::types::ClusterId;
use bytes::Bytes;
use synod_protocols::{DecodeError, NodeId, Reader, Wire};

/// Size of a segment's header, in bytes. The first frame follows it.
pub const SEGMENT_HEADER_BYTES: usize = 64;
/// Size of a frame's header, in bytes. The body follows, then zeros up to [`FRAME_ALIGNMENT`].
pub const FRAME_HEADER_BYTES: usize = 32;
/// Alignment of frames in a segment, in bytes. It allows the search for the next frame after a corrupt one.
pub const FRAME_ALIGNMENT: usize = 16;
/// Version of the format that this code reads and writes.
pub const FORMAT_VERSION: u32 = 5;
/// Maximum length of a protocol's name in a segment header, in bytes.
pub const PROTOCOL_NAME_BYTES_MAX: usize = 12;

const SEGMENT_MAGIC: &[u8; 8] = b"SYNODLOG";
const NO_FRAME: &str = "no frame starts there";

/// Identifies the cluster, member and protocol that a log belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogIdentity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The member.
    pub node: NodeId,
    /// The protocol whose records the log holds; at most [`PROTOCOL_NAME_BYTES_MAX`] bytes.
    pub protocol: &'static str,
}

/// A valid segment header of this log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    /// Sequence number of the segment's first frame. All earlier frames were synced before the segment was
    /// created.
    pub first_sequence: u64,
    /// Length with which the segment was created, in bytes. A shorter file was truncated. Lengths above 4 GiB
    /// are stored as `u32::MAX`.
    pub len: u64,
}

/// Reason why a segment's header was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeaderError {
    /// The header was never written, was torn, or is corrupt.
    Unreadable,
    /// The header is intact, but belongs to another log or format.
    Foreign {
        /// Expected and actual value.
        what: String,
    },
}

/// Appends a segment's header.
pub fn encode_segment_header(
    out: &mut Vec<u8>,
    identity: &LogIdentity,
    segment: SegmentId,
    SegmentHeader { first_sequence, len }: SegmentHeader,
) {
    let mut header = [0; SEGMENT_HEADER_BYTES];
    header[..8].copy_from_slice(SEGMENT_MAGIC);
    header[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
    header[16..24].copy_from_slice(&identity.cluster.0.to_le_bytes());
    header[24..32].copy_from_slice(&identity.node.0.to_le_bytes());
    header[32..40].copy_from_slice(&segment.0.to_le_bytes());
    header[40..48].copy_from_slice(&first_sequence.to_le_bytes());
    header[48..60].copy_from_slice(&protocol_field(identity.protocol));
    header[60..64].copy_from_slice(&u32::try_from(len).unwrap_or(u32::MAX).to_le_bytes());
    let checksum = header_checksum(&header);
    header[12..16].copy_from_slice(&checksum.to_le_bytes());
    out.extend_from_slice(&header);
}

/// Reads a segment's header from the first bytes of the segment.
///
/// # Errors
/// [`HeaderError::Unreadable`] if the header is truncated or damaged, and [`HeaderError::Foreign`] if it
/// belongs to another log or format.
pub fn decode_segment_header(
    bytes: &[u8],
    identity: &LogIdentity,
    segment: SegmentId,
) -> Result<SegmentHeader, HeaderError> {
    let Some(header) = bytes.first_chunk::<SEGMENT_HEADER_BYTES>() else {
        return Err(HeaderError::Unreadable);
    };
    if &header[..8] != SEGMENT_MAGIC || le32(header, 12) != header_checksum(header) {
        return Err(HeaderError::Unreadable);
    }
    let foreign = |what: String| Err(HeaderError::Foreign { what });
    let version = le32(header, 8);
    if version != FORMAT_VERSION {
        return foreign(format!(
            "its format is version {version}, but this program reads version {FORMAT_VERSION}: use the \
             version of Synod that wrote it"
        ));
    }
    let cluster = le64(header, 16);
    let node = le64(header, 24);
    let number = le64(header, 32);
    if cluster != identity.cluster.0 {
        return foreign(format!(
            "it belongs to cluster {cluster:x}, but this member belongs to cluster {:x}",
            identity.cluster.0
        ));
    }
    if node != identity.node.0 {
        return foreign(format!("it belongs to member {node}, but this is member {}", identity.node.0));
    }
    if header[48..60] != protocol_field(identity.protocol) {
        let found = String::from_utf8_lossy(&header[48..60]);
        return foreign(format!(
            "it was written by the protocol {:?}, but this member uses {:?}",
            found.trim_end_matches('\0'),
            identity.protocol
        ));
    }
    if number != segment.0 {
        return foreign(format!(
            "the file of segment {} contains segment {number}: it was renamed or copied. Restore the \
             original file names",
            segment.0
        ));
    }
    Ok(SegmentHeader { first_sequence: le64(header, 40), len: le32(header, 60).into() })
}

fn protocol_field(name: &str) -> [u8; PROTOCOL_NAME_BYTES_MAX] {
    assert!(name.len() <= PROTOCOL_NAME_BYTES_MAX, "a segment header has no room for the name {name:?}");
    let mut field = [0; PROTOCOL_NAME_BYTES_MAX];
    field[..name.len()].copy_from_slice(name.as_bytes());
    field
}

fn header_checksum(header: &[u8; SEGMENT_HEADER_BYTES]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&header[..12]);
    hasher.update(&header[16..]);
    hasher.finalize()
}

/// Type of a frame's contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum FrameKind {
    /// Protocol records, one encoding after the other. The records of one step share a frame.
    Records = 1,
    /// A start of the member. The body is the [`Start`](crate::Start).
    Started = 2,
    /// Records how far the log is synced, and is itself written without a sync. It has the sequence number of
    /// the frame that will overwrite it, and is not counted. In a replicated log, its body is a summary's.
    Mark = 3,
    /// State that belongs to no log position, repeated so that older segments can be removed: the starts of
    /// this member and of its peers, then one protocol record.
    Restated = 4,
    /// Latest starts of one or more peers that this member has met.
    Met = 5,
    /// No contents. Ends a segment, and proves that the header of the next one was synced. Like a mark, it
    /// has the sequence number of the next frame, and is not counted.
    Closed = 6,
    /// The [`LogStart`](crate::metadata::LogStart) of a replicated log. The last one counts.
    LogStart = 7,
    /// Ends a batch of a replicated log. It repeats the index of the last entry, the vote and the starts of
    /// the peers, so that damage to earlier frames loses only entries.
    Summary = 8,
}

impl FrameKind {
    fn from_byte(byte: u8) -> Option<FrameKind> {
        match byte {
            1 => Some(FrameKind::Records),
            2 => Some(FrameKind::Started),
            3 => Some(FrameKind::Mark),
            4 => Some(FrameKind::Restated),
            5 => Some(FrameKind::Met),
            6 => Some(FrameKind::Closed),
            7 => Some(FrameKind::LogStart),
            8 => Some(FrameKind::Summary),
            _ => None,
        }
    }
}

/// A complete frame with a valid checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// Type of the body.
    pub kind: FrameKind,
    /// Sequence number. Consecutive frames have consecutive numbers, from 1.
    pub sequence: u64,
    /// Sequence number of the last frame known to be synced when this one was written.
    pub synced: u64,
    /// The contents.
    pub body: Bytes,
}

/// Result of parsing a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Parsed {
    /// A complete frame.
    Frame(Frame),
    /// A frame whose end is missing. The value is the total number of bytes needed.
    Short(usize),
    /// Not a frame, for this reason.
    Bad(&'static str),
}

/// The header fields that can be read before the body is available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    /// Salt of the log.
    pub salt: u64,
    /// Type of the body.
    pub kind: FrameKind,
    /// Length of the body, in bytes.
    pub body_len: usize,
    /// Sequence number of the frame.
    pub sequence: u64,
    /// Sequence number of the last frame known to be synced.
    pub synced: u64,
}

impl FrameHeader {
    /// Size of the frame with its padding, in bytes.
    pub fn frame_len(&self) -> usize {
        frame_len(self.body_len)
    }
}

/// Size in bytes of a frame with a body of `body_len` bytes, padding included.
pub fn frame_len(body_len: usize) -> usize {
    (FRAME_HEADER_BYTES + body_len).next_multiple_of(FRAME_ALIGNMENT)
}

/// Reason why bytes are not the header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameHeaderError {
    /// There are fewer bytes than a header has.
    Truncated,
    /// All bytes are zero, as in space that was never written.
    Zeros,
    /// A field has an impossible value.
    Invalid,
}

impl FrameHeaderError {
    fn as_str(self) -> &'static str {
        match self {
            Self::Truncated => "a frame's header is cut off",
            Self::Zeros => "there are zeros instead of a frame",
            Self::Invalid => NO_FRAME,
        }
    }
}

impl std::fmt::Display for FrameHeaderError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

impl std::error::Error for FrameHeaderError {}

/// Reads the header at the start of `bytes`, without verifying its salt or its checksum.
///
/// # Errors
/// Fails if `bytes` cannot be the beginning of a frame.
pub fn peek_frame_header(bytes: &[u8]) -> Result<FrameHeader, FrameHeaderError> {
    let Some(header) = bytes.first_chunk::<FRAME_HEADER_BYTES>() else {
        return Err(FrameHeaderError::Truncated);
    };
    let Some(kind) = FrameKind::from_byte(header[28]).filter(|_| header[29..] == [0; 3]) else {
        let is_zero = *header == [0; FRAME_HEADER_BYTES];
        return Err(if is_zero { FrameHeaderError::Zeros } else { FrameHeaderError::Invalid });
    };
    let sequence = le64(header, 16);
    let unsynced = u64::from(le32(header, 24));
    if !(1..=sequence).contains(&unsynced) {
        return Err(FrameHeaderError::Invalid);
    }
    let salt = le64(header, 0);
    let body_len = le32(header, 8) as usize;
    Ok(FrameHeader { salt, kind, body_len, sequence, synced: sequence - unsynced })
}

/// Writes the header of a frame whose body is already in place. `frame` is header, body and padding;
/// `body_len` is the length of the body in bytes.
pub fn seal_frame(
    frame: &mut [u8],
    place: &Place,
    kind: FrameKind,
    body_len: usize,
    sequence: u64,
    synced: u64,
) {
    debug_assert_eq!(frame.len(), frame_len(body_len));
    assert!(synced < sequence, "a frame cannot be synced before it is written");
    let unsynced = u32::try_from(sequence - synced).expect("a batch has fewer than 2^32 frames");
    let len = u32::try_from(body_len).expect("a frame's body is shorter than 4 GiB");
    frame[0..8].copy_from_slice(&place.salt.to_le_bytes());
    frame[8..12].copy_from_slice(&len.to_le_bytes());
    frame[16..24].copy_from_slice(&sequence.to_le_bytes());
    frame[24..28].copy_from_slice(&unsynced.to_le_bytes());
    frame[28..32].copy_from_slice(&[kind as u8, 0, 0, 0]);
    let checksum = place.checksum(&frame[..FRAME_HEADER_BYTES + body_len]);
    frame[12..16].copy_from_slice(&checksum.to_le_bytes());
}

/// Returns a [`FrameKind::Closed`] frame. `next_sequence` is the first frame of the next segment.
pub fn closing_frame(place: &Place, next_sequence: u64) -> Bytes {
    let mut frame = vec![0; FRAME_HEADER_BYTES];
    seal_frame(&mut frame, place, FrameKind::Closed, 0, next_sequence, next_sequence - 1);
    frame.into()
}

/// Parses the frame at the start of `bytes`. `place` is the frame's position. Bytes after the frame are
/// ignored.
pub fn parse_frame(bytes: &Bytes, place: &Place) -> Parsed {
    if bytes.len() < FRAME_HEADER_BYTES {
        return Parsed::Short(FRAME_HEADER_BYTES);
    }
    let header = match peek_frame_header(bytes) {
        Ok(header) => header,
        Err(error) => return Parsed::Bad(error.as_str()),
    };
    if header.salt != place.salt {
        return Parsed::Bad(NO_FRAME);
    }
    if bytes.len() < header.frame_len() {
        return Parsed::Short(header.frame_len());
    }
    let end = FRAME_HEADER_BYTES + header.body_len;
    if le32(bytes, 12) != place.checksum(&bytes[..end]) {
        return Parsed::Bad("a frame's checksum does not match its contents");
    }
    Parsed::Frame(Frame {
        kind: header.kind,
        sequence: header.sequence,
        synced: header.synced,
        body: bytes.slice(FRAME_HEADER_BYTES..end),
    })
}

/// Returns the protocol record in the body of a [`FrameKind::Restated`] frame.
///
/// # Errors
/// Bytes that are not the body of such a frame.
pub fn restated_record(body: Bytes) -> Result<Bytes, DecodeError> {
    let mut rest = Reader::new(body);
    Incarnations::decode(&mut rest)?;
    Ok(rest.into_rest())
}

/// Position of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// Cluster that the log belongs to.
    pub cluster: ClusterId,
    /// Member that the log belongs to.
    pub node: NodeId,
    /// Salt of the log.
    pub salt: u64,
    /// The segment.
    pub segment: SegmentId,
    /// Offset from the segment's start, in bytes.
    pub offset: u64,
}

impl Place {
    /// Checksum of header and body, without the checksum field.
    fn checksum(&self, frame: &[u8]) -> u32 {
        let mut place = [0; 44];
        place[0..8].copy_from_slice(&self.cluster.0.to_le_bytes());
        place[8..16].copy_from_slice(&self.node.0.to_le_bytes());
        place[16..24].copy_from_slice(&self.segment.0.to_le_bytes());
        place[24..32].copy_from_slice(&self.offset.to_le_bytes());
        place[32..44].copy_from_slice(&frame[..12]);
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&place);
        hasher.update(&frame[16..]);
        hasher.finalize()
    }
}

fn le32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn le64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDENTITY: LogIdentity = LogIdentity { cluster: ClusterId(0xC1), node: NodeId(3), protocol: "raft" };
    const PLACE: Place =
        Place { cluster: ClusterId(0xC1), node: NodeId(3), salt: 0x5A17, segment: SegmentId(7), offset: 64 };
    const HEADER: SegmentHeader = SegmentHeader { first_sequence: 9, len: 16 << 20 };

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn frame(body: &[u8]) -> Vec<u8> {
        let mut frame = vec![0; frame_len(body.len())];
        frame[FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + body.len()].copy_from_slice(body);
        seal_frame(&mut frame, &PLACE, FrameKind::Records, body.len(), 9, 8);
        frame
    }

    fn header() -> Vec<u8> {
        let mut out = Vec::new();
        encode_segment_header(&mut out, &IDENTITY, SegmentId(7), HEADER);
        out
    }

    #[test]
    fn the_bytes_of_a_segment_header_never_change() {
        assert_eq!(
            hex(&header()),
            concat!(
                "53594e4f444c4f47",
                "05000000",
                "a7dbd77a",
                "c100000000000000",
                "0300000000000000",
                "0700000000000000",
                "0900000000000000",
                "726166740000000000000000",
                "00000001"
            )
        );
    }

    #[test]
    fn the_bytes_of_a_frame_never_change() {
        assert_eq!(
            hex(&frame(b"hello")),
            concat!(
                "175a000000000000",
                "05000000",
                "df3a0ed5",
                "0900000000000000",
                "01000000",
                "01",
                "00",
                "0000",
                "68656c6c6f",
                "0000000000000000000000"
            )
        );
    }

    #[test]
    fn written_frames_are_read_back() {
        let read = parse_frame(&Bytes::from(frame(b"hello")), &PLACE);
        let expected =
            Frame { kind: FrameKind::Records, sequence: 9, synced: 8, body: Bytes::from_static(b"hello") };
        assert_eq!(read, Parsed::Frame(expected));
        let header = decode_segment_header(&header(), &IDENTITY, SegmentId(7));
        assert_eq!(header, Ok(HEADER));
    }

    #[test]
    fn every_flipped_bit_of_a_frame_but_its_padding_is_noticed() {
        let whole = frame(b"hello");
        for bit in 0..(FRAME_HEADER_BYTES + 5) * 8 {
            let mut bad = whole.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let read = parse_frame(&Bytes::from(bad), &PLACE);
            assert!(!matches!(read, Parsed::Frame(_)), "bit {bit} was flipped unnoticed");
        }
    }

    #[test]
    fn every_flipped_bit_of_a_segment_header_is_noticed() {
        for bit in 0..SEGMENT_HEADER_BYTES * 8 {
            let mut bad = header();
            bad[bit / 8] ^= 1 << (bit % 8);
            let read = decode_segment_header(&bad, &IDENTITY, SegmentId(7));
            assert_eq!(read, Err(HeaderError::Unreadable), "bit {bit}");
        }
    }

    #[test]
    fn a_frame_in_another_place_is_no_frame() {
        let bytes = Bytes::from(frame(b"hello"));
        for place in [
            Place { cluster: ClusterId(1), ..PLACE },
            Place { node: NodeId(1), ..PLACE },
            Place { salt: 1, ..PLACE },
            Place { segment: SegmentId(8), ..PLACE },
            Place { offset: 80, ..PLACE },
        ] {
            assert!(matches!(parse_frame(&bytes, &place), Parsed::Bad(_)), "{place:?}");
        }
    }

    #[test]
    fn a_foreign_header_is_described() {
        let found = header();
        let name = |identity: LogIdentity, segment| match decode_segment_header(&found, &identity, segment) {
            Err(HeaderError::Foreign { what }) => what,
            other => panic!("{other:?}"),
        };
        assert!(name(LogIdentity { cluster: ClusterId(5), ..IDENTITY }, SegmentId(7)).contains("cluster c1"));
        assert!(name(LogIdentity { node: NodeId(4), ..IDENTITY }, SegmentId(7)).contains("member 3"));
        assert!(name(LogIdentity { protocol: "zab", ..IDENTITY }, SegmentId(7)).contains("\"raft\""));
        assert!(name(IDENTITY, SegmentId(6)).contains("segment 7"));
    }
}
