//! Errors of requests.

use crate::{EncodingError, InvalidAddress, Version};
use synod_protocols::NodeId;
use synod_protocols::log::ChangeRefusal;
use synod_replica::ClientError;

/// Reason why a request failed. The message says what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// Not executed: no leader is known or reachable.
    #[error(
        "not executed: no leader is known. Try again. If this lasts, check that a majority of the members \
         run and can reach each other"
    )]
    NoLeader,
    /// Not executed: too many requests are pending.
    #[error("not executed: too many requests are pending. Wait for results before sending more")]
    Busy,
    /// Not executed: the disk of this member or of the leader is full.
    #[error("not executed: the disk of this member or of the leader is full. Free some space, and try again")]
    DiskFull,
    /// Not executed: this member repairs its state, its log has lost a vote, or no majority of the states
    /// agree.
    #[error(
        "not executed: this member's data is damaged. Use another member. This one logs if it repairs \
         itself, or must be replaced"
    )]
    Damaged,
    /// Not executed: the command is too large.
    #[error(
        "not executed: the command is larger than {bytes_max} bytes. Split it, or raise request_size_max on \
         all members"
    )]
    TooLarge {
        /// Maximum size of an encoded command, in bytes.
        bytes_max: u64,
    },
    /// Not executed: the command cannot be serialized and deserialized again.
    #[error("not executed: the command cannot be encoded and decoded: {0}. Check its `serde` attributes")]
    CommandEncoding(EncodingError),
    /// Not executed: some members do not run this version of the program yet.
    #[error(
        "not executed: the command needs version {0} of the program on all members. Upgrade or remove the \
         others, and try again"
    )]
    UpgradeIncomplete(Version),
    /// Not executed: a majority of the members had another state than this one, since its start.
    #[error(
        "not executed: this member's state has differed from that of the majority. Use another member. Check \
         that all run the same deterministic program, and restart this one"
    )]
    Diverged,
    /// The file of a backup cannot be written.
    #[error("no backup was written: {0}. Check the path, its permissions and the free space")]
    Backup(String),
    /// Not executed: the consensus protocol does not support it.
    #[error("not executed: the consensus protocol of this cluster does not support this request")]
    Unsupported,
    /// Not executed: the operating system has no random numbers for a request id.
    #[error("not executed: the operating system did not provide random numbers")]
    NoRandomNumbers,
    /// Not executed: other members could not connect to this address.
    #[error("the membership was not changed: {0}")]
    Address(InvalidAddress),
    /// Not executed: this member has the address of the new one.
    #[error("the membership was not changed: {0} already uses this address")]
    AddressInUse(NodeId),
    /// Not executed: the leader refused the membership change.
    #[error("the membership was not changed: {0}")]
    Change(ChangeRefusal),
    /// The request timed out. Reads have no effect. **A command or membership change may still take effect,
    /// now or later**.
    #[error(
        "no response in time: a command may or may not take effect. Repeat it with its request id, or read \
         the state first"
    )]
    TimedOut,
    /// The member has stopped. Earlier requests **may or may not take effect**.
    /// [`Replica::wait`](crate::Replica::wait) returns the reason for the stop.
    #[error("this member has stopped: the request may or may not take effect. Use another member")]
    Stopped,
    /// The request id is too old, or of another cluster. This attempt was not executed, but **an earlier one
    /// may have been**.
    #[error(
        "the request id has expired: an earlier attempt may have taken effect. Read the state to find out"
    )]
    Expired,
    /// **An earlier attempt was executed**, but its response is no longer stored, or cannot be decoded.
    #[error("the command was applied earlier, but its response is not available: {0}. Do not repeat it")]
    ResponseEncoding(EncodingError),
}

impl RequestError {
    /// True if this attempt certainly has no effect, now or later. It is then safe to repeat it.
    pub fn is_surely_not_done(&self) -> bool {
        use RequestError::{Expired, ResponseEncoding, Stopped, TimedOut};
        !matches!(self, TimedOut | Stopped | Expired | ResponseEncoding(_))
    }

    pub(crate) fn of(error: ClientError, bytes_max: u64) -> RequestError {
        match error {
            ClientError::NoLeader => RequestError::NoLeader,
            ClientError::Busy => RequestError::Busy,
            ClientError::DiskFull => RequestError::DiskFull,
            ClientError::Damaged => RequestError::Damaged,
            ClientError::TooLarge => RequestError::TooLarge { bytes_max },
            ClientError::Timeout => RequestError::TimedOut,
            ClientError::Unsupported | ClientError::UnknownCommand => RequestError::Unsupported,
            ClientError::Change(why) => RequestError::Change(why),
        }
    }
}
