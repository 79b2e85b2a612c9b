//! Sequencers, and commands that depend on one.

use crate::command::{GUARD_TAG, check_name, is_plain};
use bytes::Bytes;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use std::fmt;
use std::str::FromStr;
use synod_replica::model::locks::{Generation, Mode, Owner};

/// End of a sequencer whose name is percent-encoded. Without it, a `%` is a part of the name.
const ENCODED: &str = ":encoded";
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%');

/// Proof that a claim holds a lock. It is valid until the claim ends, and stale ever after.
///
/// Its text is `LOCK:MODE:GENERATION:CLAIM`, and must fit into a header of HTTP. So a name with spaces,
/// control characters or other than ASCII is percent-encoded, and `:encoded` is appended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sequencer {
    /// Name of the lock.
    pub lock: String,
    /// Mode in which it is held.
    pub mode: Mode,
    /// Generation of the lock.
    pub generation: Generation,
    /// Id of the claim.
    pub claim: Owner,
}

/// A text is not a [`Sequencer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not a sequencer: pass SYNOD_SEQUENCER, or the field `sequencer` of a claim, unchanged")]
pub struct InvalidSequencer;

impl Sequencer {
    /// Returns the bytes to put before a command of any data model. The log then applies that command only
    /// if this sequencer is valid at its entry.
    pub fn guard(&self) -> Bytes {
        [&[GUARD_TAG][..], self.to_string().as_bytes(), &[0]].concat().into()
    }

    /// Splits an entry that begins with a [guard](Sequencer::guard) into the sequencer and the command.
    pub fn from_log(entry: &Bytes) -> Option<(Sequencer, Bytes)> {
        let rest = entry.strip_prefix(&[GUARD_TAG])?;
        let length = rest.iter().position(|byte| *byte == 0)?;
        Some((Sequencer::try_from(&rest[..length]).ok()?, entry.slice(length + 2..)))
    }
}

/// Returns the name of a mode in sequencers and in the API.
pub fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Exclusive => "exclusive",
        Mode::Shared => "shared",
    }
}

impl fmt::Display for Sequencer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let holder = format_args!("{}:{}:{}", mode_name(self.mode), self.generation.0, self.claim.0);
        match is_plain(&self.lock) {
            true => write!(f, "{}:{holder}", self.lock),
            false => write!(f, "{}:{holder}{ENCODED}", utf8_percent_encode(&self.lock, ESCAPED)),
        }
    }
}

impl FromStr for Sequencer {
    type Err = InvalidSequencer;

    fn from_str(text: &str) -> Result<Sequencer, InvalidSequencer> {
        let parse = || {
            let encoded = text.strip_suffix(ENCODED);
            let mut parts = encoded.unwrap_or(text).rsplitn(4, ':');
            let claim = Owner(parts.next()?.parse().ok()?);
            let generation = Generation(parts.next()?.parse().ok()?);
            let name = parts.next()?;
            let mode = [Mode::Exclusive, Mode::Shared].into_iter().find(|mode| mode_name(*mode) == name)?;
            let lock = match encoded {
                Some(_) => percent_decode_str(parts.next()?).decode_utf8().ok()?.into_owned(),
                None => parts.next()?.to_owned(),
            };
            let is_valid = check_name(&lock).is_ok() && is_plain(&lock) == encoded.is_none();
            is_valid.then_some(Sequencer { lock, mode, generation, claim })
        };
        parse().ok_or(InvalidSequencer)
    }
}

impl TryFrom<&[u8]> for Sequencer {
    type Error = InvalidSequencer;

    fn try_from(text: &[u8]) -> Result<Sequencer, InvalidSequencer> {
        std::str::from_utf8(text).map_err(|_| InvalidSequencer)?.parse()
    }
}
