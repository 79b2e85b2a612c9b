//! Deduplication: every command applies at most once.
//!
//! A command enters the log in an *envelope* with the member that received it from a client, the start of
//! that member, and a sequence number. The leader adds its time. The replicated table holds, for every
//! member, its latest start and the last applied command. A command applies only if it is the next one:
//!
//! - A duplicate is skipped.
//! - A command that follows a lost one is skipped by all members. Its sender sends both again.
//!
//! The table has one row for each member of the cluster, so rows need no expiry.
//!
//! The key includes the nonce of a start. Otherwise a member whose directory was lost would count from the
//! first start again. Its commands would be taken for earlier ones, and its clients would get the answers to
//! those.
//!
//! ```text
//!   envelope:  04 │ leader's time in ms since 1970 (6 bytes) │ member │ start │ sequence │ command
//! ```
//!
//! The command's first byte selects its data model. Entries that begin with `03` or `05` have no envelope:
//! they belong to `versions.rs` and `comparison.rs`.

use crate::incarnations::Start;
use crate::types::WallTime;
use bytes::Bytes;
use synod_protocols::{DecodeError, NodeId, Reader, Wire, wire_format};

const ENVELOPE_VERSION: u8 = 4;
/// Length of the leader's time, which follows the version. It lasts until the year 10889.
const TIME_BYTES: usize = 6;

/// Origin of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    /// Member whose client sent the command.
    pub member: NodeId,
    /// Start of the member in which it sent the command.
    pub start: Start,
    /// Sequence number of the command, from 1 in each start.
    pub sequence: u64,
}

/// Encodes a command in an envelope. Its time is zero until the leader proposes it.
pub fn seal(sender: Sender, command: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(command.len() + 40);
    out.push(ENVELOPE_VERSION);
    out.extend_from_slice(&[0; TIME_BYTES]);
    sender.encode(&mut out);
    out.extend_from_slice(command);
    out.into()
}

/// Decodes an envelope into its sender and command.
///
/// # Errors
/// Bytes that [`seal`] did not write.
pub fn open(envelope: Bytes) -> Result<(Sender, Bytes), DecodeError> {
    let mut reader = Reader::new(envelope);
    match reader.byte("an envelope's version")? {
        ENVELOPE_VERSION => {}
        other => {
            return Err(DecodeError::Invalid { what: "an envelope's version", value: u64::from(other) });
        }
    }
    reader.array::<TIME_BYTES>("an envelope's time")?;
    Ok((Sender::decode(&mut reader)?, reader.into_rest()))
}

/// Writes the leader's time into the entries that are envelopes. The copies share one allocation.
pub(crate) fn stamp(entries: &mut [Bytes], time: WallTime) {
    let time = time.0.min((1 << (8 * TIME_BYTES)) - 1).to_le_bytes();
    let mut copies = Vec::with_capacity(entries.iter().map(Bytes::len).sum());
    for entry in entries.iter() {
        let at = copies.len();
        copies.extend_from_slice(entry);
        if let [ENVELOPE_VERSION, rest @ ..] = &mut copies[at..]
            && let Some(field) = rest.first_chunk_mut::<TIME_BYTES>()
        {
            field.copy_from_slice(&time[..TIME_BYTES]);
        }
    }
    let mut copies = Bytes::from(copies);
    entries.iter_mut().for_each(|entry| *entry = copies.split_to(entry.len()));
}

/// Returns the leader's time in an envelope.
pub fn stamped(envelope: &[u8]) -> WallTime {
    let mut time = [0; 8];
    time[..TIME_BYTES].copy_from_slice(envelope.get(1..=TIME_BYTES).unwrap_or(&[0; TIME_BYTES]));
    WallTime(u64::from_le_bytes(time))
}

/// Decision on a committed command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The command must be applied.
    Apply,
    /// The command was applied before.
    Duplicate,
    /// An earlier command has not been applied. The sender will send both again.
    Gap,
    /// The command is from an earlier start, or from another copy of the member's directory.
    Stale,
}

/// The replicated deduplication table: each member's latest start and last applied command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DedupTable {
    /// Rows in ascending order of members.
    rows: Vec<Row>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Row {
    member: NodeId,
    start: Start,
    /// Sequence number of the last applied command.
    last: u64,
}

impl DedupTable {
    /// Sequence number of the command that applies next for this start of a member.
    pub fn next(&self, member: NodeId, start: Start) -> u64 {
        match self.rows.binary_search_by_key(&member, |row| row.member) {
            Ok(at) if self.rows[at].start == start => self.rows[at].last + 1,
            _ => 1,
        }
    }

    /// Decides whether a committed command applies, and records it if so.
    pub fn admit(&mut self, sender: Sender) -> Verdict {
        let at = match self.rows.binary_search_by_key(&sender.member, |row| row.member) {
            Ok(at) => at,
            Err(_) if sender.sequence != 1 => return Verdict::Gap,
            Err(at) => {
                self.rows.insert(at, Row { member: sender.member, start: sender.start, last: 1 });
                assert!(
                    self.rows.is_sorted_by(|one, next| one.member < next.member),
                    "each member has one row"
                );
                return Verdict::Apply;
            }
        };
        let Row { start, last, .. } = &mut self.rows[at];
        let is_same = sender.start == *start;
        if !is_same && sender.start.incarnation <= start.incarnation {
            return Verdict::Stale;
        }
        let expected = if is_same { *last + 1 } else { 1 };
        if sender.sequence != expected {
            return if sender.sequence < expected { Verdict::Duplicate } else { Verdict::Gap };
        }
        *start = sender.start;
        *last = sender.sequence;
        Verdict::Apply
    }

    /// Copies `other` into `self` and reuses the allocated memory.
    pub(crate) fn copy(&mut self, other: &DedupTable) {
        self.rows.clone_from(&other.rows);
    }

    /// Upper bound for the number of bytes that [`DedupTable::encode`] writes.
    pub(crate) fn encoded_len_max(&self) -> usize {
        10 + 38 * self.rows.len()
    }

    fn validate(&self) -> Result<(), DecodeError> {
        let what = "the order of the deduplication table";
        match self.rows.windows(2).find(|pair| pair[0].member >= pair[1].member) {
            Some(pair) => Err(DecodeError::Invalid { what, value: pair[1].member.0 }),
            None => Ok(()),
        }
    }
}

wire_format!(struct DedupTable { rows }, check = DedupTable::validate);
wire_format!(struct Row { member, start, last });
wire_format!(struct Sender { member, start, sequence });

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::Incarnation;

    fn sender(member: u64, incarnation: u64, sequence: u64) -> Sender {
        let start = Start { incarnation: Incarnation(incarnation), nonce: 7 };
        Sender { member: NodeId(member), start, sequence }
    }

    #[test]
    fn each_command_applies_once_and_in_order() {
        let mut table = DedupTable::default();
        assert_eq!(
            table.admit(sender(1, 1, 2)),
            Verdict::Gap,
            "an incarnation starts with its first command"
        );
        assert_eq!(table.admit(sender(1, 1, 1)), Verdict::Apply);
        assert_eq!(table.admit(sender(1, 1, 1)), Verdict::Duplicate);
        assert_eq!(table.admit(sender(1, 1, 3)), Verdict::Gap);
        assert_eq!(table.admit(sender(1, 1, 2)), Verdict::Apply);
        assert_eq!(table.admit(sender(2, 1, 1)), Verdict::Apply, "members do not share rows");
    }

    #[test]
    fn a_new_incarnation_replaces_the_row_of_the_old_one() {
        let mut table = DedupTable::default();
        assert_eq!(table.admit(sender(1, 1, 1)), Verdict::Apply);
        assert_eq!(table.admit(sender(1, 2, 2)), Verdict::Gap);
        assert_eq!(
            table.admit(sender(1, 1, 2)),
            Verdict::Apply,
            "a gap of the new incarnation changed nothing"
        );
        assert_eq!(table.admit(sender(1, 2, 1)), Verdict::Apply);
        assert_eq!(table.admit(sender(1, 1, 3)), Verdict::Stale);
    }

    #[test]
    fn starts_of_different_directories_are_distinguished_by_their_nonce() {
        let mut table = DedupTable::default();
        assert_eq!(table.admit(sender(1, 1, 1)), Verdict::Apply);
        let mut other = sender(1, 1, 2);
        other.start.nonce = 8;
        assert_eq!(table.next(NodeId(1), other.start), 1);
        assert_eq!(table.admit(other), Verdict::Stale);
        assert_eq!(table.admit(Sender { sequence: 1, ..other }), Verdict::Stale);
        assert_eq!(table.admit(sender(1, 1, 2)), Verdict::Apply);
    }

    #[test]
    fn the_bytes_of_envelopes_never_change() {
        let mut entries = [seal(sender(3, 2, 300), b"put"), Bytes::from_static(b"\x03 is no envelope")];
        stamp(&mut entries, WallTime(0x0102));
        let [envelope, other] = entries;
        assert_eq!(envelope, &b"\x04\x02\x01\0\0\0\0\x03\x02\x07\0\0\0\0\0\0\0\xac\x02put"[..]);
        assert_eq!((stamped(&envelope), &other[..]), (WallTime(0x0102), &b"\x03 is no envelope"[..]));
        assert_eq!(open(envelope), Ok((sender(3, 2, 300), Bytes::from_static(b"put"))));
    }
}
