//! Deduplication of a program's requests, in bounded memory.
//!
//! The replicated state has the responses of the latest requests. A request that it lacks is either new or
//! forgotten. To tell them apart, an id contains a log index that was applied before the id was created.
//!
//! **Safety.** A request is applied only at an index above that of its id. Responses are forgotten in the
//! order of the log, and `forgotten` is the index of the last such one. So if an id's index is at least
//! `forgotten`, an earlier application would still be remembered. Every other unknown id is refused.
//!
//! Client sessions (Ongaro's thesis, section 6.3) have the same effect, but need a log entry for each client.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::str::FromStr;
use synod_protocols::log::Index;
use synod_protocols::wire::put_varint;
use synod_protocols::{DecodeError, Reader, Wire};

/// Maximum number of request ids whose responses a cluster remembers. Beyond it, the oldest id expires.
// This limit decides about commands, so it must be equal on all replicas. It is part of the format.
pub const REQUESTS_REMEMBERED_MAX: usize = 100_000;
/// Maximum size of these responses, in bytes. Beyond it, the oldest responses are dropped, but never the
/// newest one. Their ids stay.
// Sizes differ between versions of a program, so this limit must not decide about commands.
pub const RESPONSE_BYTES_REMEMBERED_MAX: usize = 32 << 20;

/// Identity of a command. A cluster applies at most one command with each id.
///
/// It is valid at every member of its cluster. [`Display`](fmt::Display) and [`FromStr`], or `serde`, let a
/// client keep it across its own restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    after: Index,
    random: [u8; 16],
}

/// Error of parsing a [`RequestId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InvalidRequestId;

impl RequestId {
    /// Creates an id from random bytes, and from an index that the cluster has applied. The newer the index,
    /// the later the id expires.
    pub fn new(applied: Index, random: [u8; 16]) -> RequestId {
        RequestId { after: applied, random }
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:032x}", self.after.0, u128::from_be_bytes(self.random))
    }
}

impl FromStr for RequestId {
    type Err = InvalidRequestId;

    fn from_str(text: &str) -> Result<RequestId, InvalidRequestId> {
        let parse = || {
            let (after, random) = text.split_once('-').filter(|(_, random)| random.len() == 32)?;
            let random = u128::from_str_radix(random, 16).ok()?.to_be_bytes();
            Some(RequestId { after: Index(after.parse().ok()?), random })
        };
        parse().ok_or(InvalidRequestId)
    }
}

impl Serialize for RequestId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for RequestId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<RequestId, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

synod_protocols::wire_format!(struct RequestId { after, random });

impl fmt::Display for InvalidRequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a request id is a number, a hyphen and 32 hexadecimal digits")
    }
}

impl std::error::Error for InvalidRequestId {}

/// State of a request id.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    New,
    Found(Bytes),
    Expired,
}

/// The encoded responses of the latest requests.
#[derive(Clone, Debug, Default)]
pub(crate) struct Responses {
    by_id: BTreeMap<RequestId, Bytes>,
    /// The same ids with the indexes of their commands, oldest first.
    order: VecDeque<(Index, RequestId)>,
    bytes: usize,
    /// Number of the oldest ids whose responses are known to be dropped, which leaves them empty.
    dropped: usize,
    /// Index of the newest command whose id was removed.
    forgotten: Index,
}

impl Responses {
    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// Decides about a request in the log's entry `index`.
    pub(crate) fn look_up(&self, index: Index, id: RequestId) -> Lookup {
        match self.by_id.get(&id) {
            Some(response) => Lookup::Found(response.clone()),
            None if (self.forgotten..index).contains(&id.after) => Lookup::New,
            None => Lookup::Expired,
        }
    }

    /// Stores the response of a new request, and removes those that exceed the limits.
    pub(crate) fn insert(&mut self, index: Index, id: RequestId, response: Bytes) {
        assert_eq!(self.look_up(index, id), Lookup::New, "a request is applied once");
        self.bytes += response.len();
        self.by_id.insert(id, response);
        self.order.push_back((index, id));
        while self.len() > REQUESTS_REMEMBERED_MAX {
            let (index, oldest) = self.order.pop_front().expect("there are several");
            self.bytes -= self.by_id.remove(&oldest).expect("both have the same ids").len();
            self.forgotten = index;
            self.dropped = self.dropped.saturating_sub(1);
        }
        while self.bytes > RESPONSE_BYTES_REMEMBERED_MAX && self.dropped + 1 < self.len() {
            let (_, oldest) = self.order[self.dropped];
            self.bytes -= self.by_id.insert(oldest, Bytes::new()).expect("both have the same ids").len();
            self.dropped += 1;
        }
    }
}

impl Wire for Responses {
    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.forgotten.0);
        put_varint(out, self.len() as u64);
        for (index, id) in &self.order {
            put_varint(out, index.0);
            id.encode(out);
            self.by_id[id].encode(out);
        }
    }

    fn decode(input: &mut Reader) -> Result<Responses, DecodeError> {
        let mut all =
            Responses { forgotten: Index(input.varint("forgotten index")?), ..Responses::default() };
        for _ in 0..input.count("responses")? {
            let (index, id, response) = <(u64, RequestId, Bytes)>::decode(input)?;
            let last = all.order.back().map_or(all.forgotten, |(last, _)| *last);
            all.bytes += response.len();
            // A copy, so that one response does not keep the whole input in memory.
            if Index(index) <= last || all.by_id.insert(id, Bytes::copy_from_slice(&response)).is_some() {
                return Err(DecodeError::Invalid { what: "index of a response", value: index });
            }
            all.order.push_back((Index(index), id));
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(after: u64, number: u8) -> RequestId {
        RequestId::new(Index(after), [number; 16])
    }

    #[test]
    fn large_responses_displace_older_ones_but_expire_no_id() {
        let mut responses = Responses::default();
        let large = Bytes::from(vec![0; RESPONSE_BYTES_REMEMBERED_MAX + 1]);
        responses.insert(Index(5), id(4, 1), "small".into());
        responses.insert(Index(6), id(4, 2), large.clone());
        assert!(responses.look_up(Index(7), id(4, 2)) == Lookup::Found(large));
        assert_eq!(responses.look_up(Index(7), id(4, 1)), Lookup::Found(Bytes::new()));
        assert_eq!(responses.look_up(Index(7), id(4, 3)), Lookup::New);
        assert_eq!(responses.look_up(Index(7), id(5, 3)), Lookup::New);
    }

    #[test]
    fn an_id_with_a_future_index_is_refused() {
        assert_eq!(Responses::default().look_up(Index(7), id(7, 1)), Lookup::Expired);
    }

    #[test]
    fn an_id_survives_as_text() {
        let text = id(42, 1).to_string();
        assert_eq!(text.parse(), Ok(id(42, 1)));
        for wrong in ["", "42", &text[..text.len() - 1], &text[2..]] {
            assert_eq!(wrong.parse::<RequestId>(), Err(InvalidRequestId), "{wrong}");
        }
    }
}
