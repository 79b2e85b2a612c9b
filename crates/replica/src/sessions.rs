//! Sessions of members. They ensure that every command applies at most once.
//!
//! A command enters the log in an *envelope* with the member that received it from a client, the start of
//! that member, and a sequence number. The replicated session table holds, for every member, its latest start
//! and the last applied command. A command applies only if it is the next one:
//!
//! - A duplicate is skipped.
//! - A command that follows a lost one is skipped by all members. Its sender sends both again.
//!
//! The table has one row for each member of the cluster, so sessions need no expiry.
//!
//! The key includes the nonce of a start. Otherwise a member whose directory was lost would count from the
//! first start again. Its commands would be taken for earlier ones, and its clients would get the answers to
//! those.

use crate::starts::Start;
use bytes::Bytes;
use synod_protocols::wire::{put_list, put_varint};
use synod_protocols::{DecodeError, NodeId, Reader};

const ENVELOPE_VERSION: u8 = 2;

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

/// Encodes a command in an envelope.
pub fn seal(sender: Sender, command: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(command.len() + 32);
    out.push(ENVELOPE_VERSION);
    put_varint(&mut out, sender.member.0);
    sender.start.encode(&mut out);
    put_varint(&mut out, sender.sequence);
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
    let member = NodeId(reader.varint("an envelope's member")?);
    let start = Start::decode(&mut reader)?;
    let sequence = reader.varint("an envelope's sequence number")?;
    Ok((Sender { member, start, sequence }, reader.into_rest()))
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

/// The replicated session table: each member's latest start and last applied command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sessions {
    /// Rows in ascending order of members.
    lines: Vec<(NodeId, Start, u64)>,
}

impl Sessions {
    /// Sequence number of the command that applies next for this start of a member.
    pub fn next(&self, member: NodeId, start: Start) -> u64 {
        match self.lines.binary_search_by_key(&member, |line| line.0) {
            Ok(at) if self.lines[at].1 == start => self.lines[at].2 + 1,
            _ => 1,
        }
    }

    /// Decides whether a committed command applies, and records it if so.
    pub fn admit(&mut self, sender: Sender) -> Verdict {
        let at = match self.lines.binary_search_by_key(&sender.member, |line| line.0) {
            Ok(at) => at,
            Err(_) if sender.sequence != 1 => return Verdict::Gap,
            Err(at) => {
                self.lines.insert(at, (sender.member, sender.start, 1));
                return Verdict::Apply;
            }
        };
        let (_, start, last) = &mut self.lines[at];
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
    pub(crate) fn copy(&mut self, other: &Sessions) {
        self.lines.clone_from(&other.lines);
    }

    /// Upper bound for the number of bytes that [`Sessions::encode`] writes.
    pub(crate) fn encoded_len_max(&self) -> usize {
        10 + 38 * self.lines.len()
    }

    /// Appends the encoding, which is part of the metadata.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_list(out, &self.lines, |(member, start, last), out| {
            put_varint(out, member.0);
            start.encode(out);
            put_varint(out, *last);
        });
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Sessions, DecodeError> {
        let lines = reader.list("the sessions", |reader| {
            Ok((
                NodeId(reader.varint("a session's member")?),
                Start::decode(reader)?,
                reader.varint("a session's last command")?,
            ))
        })?;
        if let Some(bad) = lines.windows(2).find(|pair| pair[0].0 >= pair[1].0) {
            return Err(DecodeError::Invalid { what: "the order of the sessions", value: bad[1].0.0 });
        }
        Ok(Sessions { lines })
    }
}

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
        let mut sessions = Sessions::default();
        assert_eq!(
            sessions.admit(sender(1, 1, 2)),
            Verdict::Gap,
            "an incarnation starts with its first command"
        );
        assert_eq!(sessions.admit(sender(1, 1, 1)), Verdict::Apply);
        assert_eq!(sessions.admit(sender(1, 1, 1)), Verdict::Duplicate);
        assert_eq!(sessions.admit(sender(1, 1, 3)), Verdict::Gap);
        assert_eq!(sessions.admit(sender(1, 1, 2)), Verdict::Apply);
        assert_eq!(sessions.admit(sender(2, 1, 1)), Verdict::Apply, "members do not share sessions");
    }

    #[test]
    fn a_new_incarnation_expires_the_session_of_the_old_one() {
        let mut sessions = Sessions::default();
        assert_eq!(sessions.admit(sender(1, 1, 1)), Verdict::Apply);
        assert_eq!(sessions.admit(sender(1, 2, 2)), Verdict::Gap);
        assert_eq!(
            sessions.admit(sender(1, 1, 2)),
            Verdict::Apply,
            "a gap of the new incarnation changed nothing"
        );
        assert_eq!(sessions.admit(sender(1, 2, 1)), Verdict::Apply);
        assert_eq!(sessions.admit(sender(1, 1, 3)), Verdict::Stale);
    }

    #[test]
    fn starts_of_different_directories_are_distinguished_by_their_nonce() {
        let mut sessions = Sessions::default();
        assert_eq!(sessions.admit(sender(1, 1, 1)), Verdict::Apply);
        let mut other = sender(1, 1, 2);
        other.start.nonce = 8;
        assert_eq!(sessions.next(NodeId(1), other.start), 1);
        assert_eq!(sessions.admit(other), Verdict::Stale);
        assert_eq!(sessions.admit(Sender { sequence: 1, ..other }), Verdict::Stale);
        assert_eq!(sessions.admit(sender(1, 1, 2)), Verdict::Apply);
    }

    #[test]
    fn the_bytes_of_envelopes_never_change() {
        let envelope = seal(sender(3, 2, 300), b"put");
        assert_eq!(envelope, Bytes::from_static(b"\x02\x03\x02\x07\0\0\0\0\0\0\0\xac\x02put"));
        assert_eq!(open(envelope), Ok((sender(3, 2, 300), Bytes::from_static(b"put"))));
    }
}
