//! Commands about locks, and the reasons for which they are refused.

use bytes::Bytes;
use std::time::Duration;
use synod_protocols::{Wire, wire_format};
use synod_replica::Versions;
use synod_replica::leases::{LeaseTerm, TTL_MAX};
use synod_replica::model::locks::{DELAY_MAX, Mode};

/// First byte of a [`Command`] in the log.
pub(crate) const TAG: u8 = 0x80;
/// First byte of a command that depends on a sequencer.
pub(crate) const GUARD_TAG: u8 = 0x81;

/// Maximum length of a lock's name in bytes, which is that of a key. A longer one is refused.
pub const NAME_BYTES_MAX: usize = 4 << 10;
/// Maximum length of a name in the first cluster version.
const FIRST_NAME_BYTES_MAX: usize = 256;
/// Maximum length of a claim's label and of its key, in bytes. A longer one is refused.
pub const LABEL_BYTES_MAX: usize = 256;
/// Maximum size of a claim's value in bytes. A larger one is refused.
pub const VALUE_BYTES_MAX: usize = 4 << 10;

/// A client's request for a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// Name of the lock.
    pub lock: String,
    /// The requested mode.
    pub mode: Mode,
    /// Time without a renewal after which the client has failed.
    pub ttl_ms: u64,
    /// Lock-delay after a failure.
    pub delay_ms: u64,
    /// Description of the client, for operators.
    pub label: String,
    /// Data for those who read the lock, such as the client's address.
    pub value: Option<Bytes>,
    /// Idempotency key. While the claim lasts, a repetition with this key gets the same claim.
    pub key: Option<Bytes>,
}

wire_format!(struct Claim { lock, mode, ttl_ms, delay_ms, label, value, key });

/// A change of the locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Makes a claim.
    Claim {
        /// The request.
        claim: Claim,
        /// True if it waits for a lock that it cannot have now. Otherwise it is refused.
        queues: bool,
    },
    /// Ends a claim that holds or waits.
    Release {
        /// Id of the claim.
        id: i64,
        /// True if the holder has failed, so that its lock-delay follows.
        has_failed: bool,
    },
    /// Begins the term of a leader that counts the time.
    Begin {
        /// The term.
        term: LeaseTerm,
    },
    /// Ends claims and lock-delays whose time is over.
    Expire {
        /// The term in which this was decided.
        term: LeaseTerm,
        /// Ids of their leases, with the numbers of the grants.
        due: Vec<(i64, u64)>,
    },
}

wire_format!(enum Command {
    1 => Claim { claim, queues },
    2 => Release { id, has_failed },
    3 => Begin { term },
    4 => Expire { term, due },
});

/// Reason why a command has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// See [`check_name`].
    #[error("the lock's name is invalid: use 1 to {NAME_BYTES_MAX} bytes of UTF-8, without a zero byte")]
    Name,
    /// See [`TTL_MAX`].
    #[error("the time to live is out of range: use more than 0 and at most {TTL_MAX:?}")]
    Ttl,
    /// See [`DELAY_MAX`].
    #[error("the lock-delay is too long: use at most {DELAY_MAX:?}")]
    Delay,
    /// See [`LABEL_BYTES_MAX`].
    #[error("the label is invalid: use at most {LABEL_BYTES_MAX} bytes of printable text")]
    Label,
    /// See [`VALUE_BYTES_MAX`].
    #[error("the lock's value is too large: use at most {VALUE_BYTES_MAX} bytes")]
    Value,
    /// The lock is held in a conflicting mode, or others wait for it.
    #[error("the lock is held: try again later, or wait for it")]
    Held,
    /// The lock is in a lock-delay.
    #[error("a holder has failed, and its lock-delay has not ended: try again later, or wait for the lock")]
    Delayed,
    /// The client has as many claims as its allotment permits.
    #[error("this client has used up its share of leases-max: release some claims, or try again later")]
    TooMany,
    /// Another claim has this idempotency key.
    #[error("the idempotency key was used for another claim: use a new key")]
    KeyReused,
    /// The claim does not exist.
    #[error("the claim has expired, was released, or never existed: stop all work that needs the lock")]
    Unknown,
    /// The command depends on a sequencer that is not valid.
    #[error("the sequencer is stale, so nothing was written: stop all work that needs its lock")]
    Stale,
    /// The command cannot be decoded.
    #[error("the command cannot be decoded")]
    Malformed,
}

impl Command {
    /// Encodes the command for the log.
    pub fn to_log(&self) -> Bytes {
        [&[TAG][..], &self.to_bytes()].concat().into()
    }

    /// Decodes an entry of the log, if it is a valid command about locks.
    pub fn from_log(entry: &Bytes) -> Option<Command> {
        (entry.first() == Some(&TAG)).then(|| Command::from_bytes(entry.slice(1..)).ok())?
    }
}

impl Claim {
    /// Checks the limits of the claim.
    ///
    /// # Errors
    /// The first limit that it exceeds.
    pub fn check(&self) -> Result<(), Refusal> {
        check_name(&self.lock)?;
        if self.ttl_ms == 0 || Duration::from_millis(self.ttl_ms) > TTL_MAX {
            Err(Refusal::Ttl)
        } else if Duration::from_millis(self.delay_ms) > DELAY_MAX {
            Err(Refusal::Delay)
        } else if self.label.len() > LABEL_BYTES_MAX || self.label.contains(char::is_control) {
            Err(Refusal::Label)
        } else if self.value.as_ref().is_some_and(|value| value.len() > VALUE_BYTES_MAX) {
            Err(Refusal::Value)
        } else if self.key.as_ref().is_some_and(|key| key.len() > LABEL_BYTES_MAX) {
            Err(Refusal::Malformed)
        } else {
            Ok(())
        }
    }
}

/// Checks the name of a lock. A zero byte ends it in the keys of its queue.
///
/// # Errors
/// [`Refusal::Name`].
pub fn check_name(name: &str) -> Result<(), Refusal> {
    let fits = (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains('\0');
    if fits { Ok(()) } else { Err(Refusal::Name) }
}

/// Returns the first cluster version in which a lock can have this name.
pub fn version_of_name(name: &str) -> u8 {
    if name.len() <= FIRST_NAME_BYTES_MAX && is_plain(name) { Versions::FIRST } else { Versions::SECOND }
}

/// True if a name fits into a header of HTTP as it is.
pub(crate) fn is_plain(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_graphic())
}
