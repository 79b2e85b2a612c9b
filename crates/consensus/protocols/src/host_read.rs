//! Requests to the host for log entries that are no longer in memory.

use crate::contract::{Effects, Process};
use crate::fingerprint::Fingerprint;
use crate::log::{Index, LogAsk};
use crate::types::Time;
use core::hash::Hash;

/// State of a request for entries. There is one request at a time for each purpose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HostRead {
    /// No request.
    #[default]
    Idle,
    /// The host has not answered yet.
    Waiting {
        /// First requested entry.
        from: Index,
    },
    /// The host could not read the entries.
    Failed {
        /// Time of the next attempt.
        retry: Time,
    },
}

impl HostRead {
    /// Requests the entries `from..=to`, or a first part of them. Returns false, and requests nothing, if a
    /// request is open or has just failed.
    pub fn ask<P>(&mut self, from: Index, to: Index, bytes_max: usize, out: &mut Effects<P>) -> bool
    where
        P: Process<Ask = LogAsk>,
    {
        let idle = *self == HostRead::Idle;
        if idle {
            *self = HostRead::Waiting { from };
            out.ask(LogAsk::Entries { from, to, bytes_max });
        }
        idle
    }

    /// Handles the host's answer to a request for entries from `from` on. Returns true if it answers the open
    /// request.
    ///
    /// If the host `found` nothing, the request may be repeated at `retry`.
    pub fn on_answer(&mut self, from: Index, found: bool, retry: Time) -> bool {
        let asked = *self == HostRead::Waiting { from };
        if asked {
            *self = if found { HostRead::Idle } else { HostRead::Failed { retry } };
        }
        asked
    }

    /// Time at which a failed request may be repeated.
    pub fn retry(&self) -> Option<Time> {
        match self {
            HostRead::Failed { retry } => Some(*retry),
            HostRead::Idle | HostRead::Waiting { .. } => None,
        }
    }

    /// Allows new requests if the retry time of a failed one has passed.
    pub fn maybe_retry(&mut self, now: Time) {
        if self.retry().is_some_and(|at| now >= at) {
            *self = HostRead::Idle;
        }
    }

    /// Drops a request that begins at or before `index`, whose entries are not needed any more.
    pub fn forget_up_to(&mut self, index: Index) {
        if self.waiting().is_some_and(|from| from <= index) {
            *self = HostRead::Idle;
        }
    }

    /// Adds the state to `digest`, with times relative to `now`.
    pub fn digest(&self, now: Time, digest: &mut Fingerprint) {
        (self.waiting(), self.retry().map(|at| at.since(now).as_nanos() as u64)).hash(digest);
    }

    fn waiting(&self) -> Option<Index> {
        match self {
            HostRead::Waiting { from } => Some(*from),
            HostRead::Idle | HostRead::Failed { .. } => None,
        }
    }
}

/// Splits entries that begin at `from` into messages, and returns each with its first position. A message
/// has at most `bytes_max` bytes, but at least one entry.
pub fn messages<E>(
    mut from: Index,
    mut entries: &[E],
    bytes_max: usize,
    cost: impl Fn(&E) -> usize,
) -> impl Iterator<Item = (Index, &[E])> {
    core::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |entry: &&E| {
            bytes += cost(entry);
            bytes <= bytes_max
        };
        let message = entries.split_off(..entries.iter().take_while(fits).count().max(1))?;
        let next = Index(from.0 + message.len() as u64);
        Some((core::mem::replace(&mut from, next), message))
    })
}
