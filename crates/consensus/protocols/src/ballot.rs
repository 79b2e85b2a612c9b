//! Ballots: the numbers that order proposers, in Paxos and protocols based on it.

use crate::log::Epoch;
use crate::types::NodeId;
use crate::wire::DecodeError;
use core::fmt;

/// Number of a proposer's attempt.
///
/// Two proposers never use the same ballot, because it contains the proposer's id. One proposer never uses a
/// ballot twice, because its own promise is durable first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Ballot {
    /// Number of the attempt.
    pub round: u64,
    /// Id of the proposer.
    pub id: NodeId,
}

/// Maximum round. Larger values are rejected, so that arithmetic on rounds cannot overflow.
pub const ROUND_MAX: u64 = 1 << 40;

/// Exclusive upper bound of member ids, so that a ballot fits into one number.
pub const ID_BOUND: u64 = 1_000_000;

impl Ballot {
    /// A ballot below all that are ever used.
    pub const ZERO: Ballot = Ballot { round: 0, id: NodeId(0) };

    /// Returns the ballot as an [`Epoch`]: `round * ID_BOUND + id`. It has the order of ballots, and each
    /// epoch has one leader at most.
    pub const fn epoch(self) -> Epoch {
        Epoch(self.round * ID_BOUND + self.id.0)
    }

    /// True if a proposer can have created this ballot.
    pub fn is_plausible(self) -> bool {
        self.round <= ROUND_MAX && self.id.0 < ID_BOUND && (self.round == 0) == (self.id.0 == 0)
    }
}

/// The inverse of [`Ballot::epoch`].
impl From<Epoch> for Ballot {
    fn from(Epoch(number): Epoch) -> Ballot {
        Ballot { round: number / ID_BOUND, id: NodeId(number % ID_BOUND) }
    }
}

crate::wire_format!(struct Ballot { round, id }, check = validate);

fn validate(ballot: &Ballot) -> Result<(), DecodeError> {
    match ballot.is_plausible() {
        true => Ok(()),
        false => Err(DecodeError::Invalid { what: "ballot", value: ballot.round }),
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.round, self.id)
    }
}
