//! Reads of linearizable and sequential keyspaces. Every member serves them from its own state.
//!
//! The consistency level determines how fresh that state must be:
//!
//! | level | the read waits for |
//! |---|---|
//! | linearizable | a quorum that confirms the applied index, and prepared writes |
//! | sequential, causal | the log index that its [session](crate::session) has seen, and prepared writes |
//! | eventual | nothing |
//!
//! A read then takes the snapshot of its member's current [`Version`], or of a version that its client names.
//! Reads at one version see one state of all keyspaces, on any member. They take no locks.
//!
//! A write that another cluster's transaction has prepared here may be acknowledged there already. So a read
//! of its key waits for the outcome, see [`Visible`].

use crate::session::{SessionError, WAIT};
use crate::{Entries, KeyspaceId, Keyspaces, Model, Version, Visible};
use bytes::Bytes;
use synod_protocols::commit::TxnId;
use synod_protocols::log::Index;
use synod_protocols::{NodeId, Time};
use synod_replica::model::ModelError;

/// A client's request to read a keyspace on the log.
#[derive(Clone, Debug)]
pub struct ReadRequest {
    /// The keyspace.
    pub space: KeyspaceId,
    /// The requested consistency level.
    pub level: Model,
    /// The keys to read.
    pub keys: Keys,
    /// Version to read; `None` for the current one.
    pub at: Option<Version>,
    /// Log index that the client's session has seen.
    pub seen: Index,
    /// Time after which the read no longer waits for prepared writes.
    pub deadline: Time,
}

/// The keys that a read covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Keys {
    /// One key.
    One(Bytes),
    /// Several keys.
    Page {
        /// Beginning of all keys.
        prefix: Bytes,
        /// Last key of the previous page, or empty.
        after: Bytes,
        /// Maximum number of keys.
        max: usize,
        /// With a version, the page has only the keys that may have changed since then, deleted ones too.
        since: Option<Version>,
    },
}

/// A read in progress. Its host calls [`Read::poll`] until it is done.
#[derive(Debug)]
pub struct Read {
    request: ReadRequest,
    /// Id of this cluster's coordinator.
    coordinator: NodeId,
    phase: Phase,
    /// True if this member has applied all that was acknowledged before the read began.
    is_confirmed: bool,
}

/// The next thing that the host of a [`Read`] must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Wait until this member has applied everything that was acknowledged so far, by a linearizable read of
    /// the replica. Then call [`Read::on_confirmed`].
    Confirm,
    /// Poll again when `index` is applied, or at `until`.
    Wait {
        /// The log index to wait for.
        index: Index,
        /// End of the wait.
        until: Time,
        /// The prepared transaction whose outcome is missing. `None` if the session is ahead of this member.
        in_doubt: Option<TxnId>,
    },
    /// Answer the client.
    Done {
        /// The keys that were found.
        pairs: Entries,
        /// Log index of the state that was read, for the session's next token.
        index: Index,
        /// Version that was read.
        version: Version,
    },
}

/// Reason why a read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This member has not caught up with the session in time.
    #[error(transparent)]
    Session(SessionError),
    /// The outcome of a prepared write has not arrived in time.
    #[error(
        "the transaction {0} has prepared a write to these keys, and its outcome has not arrived in time: \
         try again. `synod txn list` shows it and its coordinator. With consistency=eventual, a read does \
         not wait, but may miss an acknowledged commit"
    )]
    InDoubt(TxnId),
    /// The version has expired, or is not one of this cluster.
    #[error(
        "the version {0} is no longer stored, or is not one of this cluster: read again without it. \
         `version-retention` sets how long versions are kept"
    )]
    TooOld(Version),
    /// The keyspace was dropped meanwhile. Another one may have its name now.
    #[error("the keyspace was deleted")]
    Dropped,
    /// The keyspace has ranges. Read it with `Request::Page`.
    #[error("the cluster has just got a second group: try again")]
    Divided,
    /// The storage of the state has failed.
    #[error("this member cannot read its state ({0}): use another member")]
    Storage(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Unconfirmed,
    /// The session's index may not be applied yet. The wait ends at this time.
    CatchingUp(Time),
    Fresh,
    /// The read has found a prepared write of this transaction.
    InDoubt(TxnId),
}

impl Read {
    /// Begins a read. `coordinator` is the id of this cluster's coordinator.
    pub fn new(now: Time, coordinator: NodeId, request: ReadRequest) -> Read {
        let phase = match request.level {
            Model::Linearizable => Phase::Unconfirmed,
            // Sequential reads never go back in the common order, which makes them causal too.
            Model::Sequential | Model::Causal => Phase::CatchingUp(now + WAIT),
            Model::Eventual => Phase::Fresh,
        };
        Read { request, coordinator, phase, is_confirmed: false }
    }

    /// Handles the completion of [`Progress::Confirm`].
    pub fn on_confirmed(&mut self) {
        assert_eq!(self.phase, Phase::Unconfirmed, "a read is confirmed once");
        (self.phase, self.is_confirmed) = (Phase::Fresh, true);
    }

    /// Continues the read. `state` covers the log up to `applied`.
    ///
    /// # Errors
    /// See [`ReadError`]. The read is over then.
    pub fn poll(&mut self, now: Time, applied: Index, state: &Keyspaces) -> Result<Progress, ReadError> {
        let ReadRequest { space, level, seen, deadline, .. } = self.request;
        match self.phase {
            Phase::Unconfirmed => return Ok(Progress::Confirm),
            Phase::CatchingUp(until) if applied < seen => {
                return match now < until {
                    true => Ok(Progress::Wait { index: seen, until, in_doubt: None }),
                    false => Err(ReadError::Session(SessionError::Behind { applied, wanted: seen })),
                };
            }
            Phase::InDoubt(txn) if state.is_prepared(space, txn) => {
                return match now < deadline {
                    true => {
                        Ok(Progress::Wait { index: applied.next(), until: deadline, in_doubt: Some(txn) })
                    }
                    false => Err(ReadError::InDoubt(txn)),
                };
            }
            Phase::CatchingUp(_) | Phase::Fresh | Phase::InDoubt(_) => {}
        }
        let version = self.request.at.unwrap_or(state.version());
        let since = if let Keys::Page { since, .. } = self.request.keys { since } else { None };
        if version.max(since.unwrap_or_default()) > state.version() && !self.is_confirmed {
            self.phase = Phase::Unconfirmed;
            return Ok(Progress::Confirm);
        }
        let Visible { found, in_doubt } = self.look_up(state, version)?;
        // The read of one key keeps its version, so it never waits for transactions that are prepared later.
        // A page cannot: a later transaction of another cluster may precede the awaited one in the serial
        // order.
        if matches!(self.request.keys, Keys::One(_)) {
            self.request.at = Some(version);
        }
        match in_doubt.filter(|_| level != Model::Eventual) {
            Some(txn) => {
                assert!(state.is_prepared(space, txn), "a transaction in doubt is prepared");
                self.phase = Phase::InDoubt(txn);
                self.poll(now, applied, state)
            }
            None => Ok(Progress::Done { pairs: found, index: applied, version }),
        }
    }

    fn look_up(&self, state: &Keyspaces, at: Version) -> Result<Visible<Entries>, ReadError> {
        let space = self.request.space;
        let own = (self.coordinator, at);
        if state.registry().keyspace_on_log(space).is_none() {
            return Err(ReadError::Dropped);
        }
        if state.is_divided(space) {
            return Err(ReadError::Divided);
        }
        if !state.has_version(at) || at < state.last_move_of(space) {
            return Err(ReadError::TooOld(at));
        }
        let storage = |error: ModelError| ReadError::Storage(error.to_string());
        let visible = match &self.request.keys {
            Keys::One(key) => state.visible_value(own, space, key).map(|Visible { found, in_doubt }| {
                Visible { found: found.into_iter().map(|value| (key.clone(), value)).collect(), in_doubt }
            }),
            Keys::Page { prefix, after, max, since: None } => {
                state.visible_values(own, space, (prefix, after), *max)
            }
            Keys::Page { prefix, after, max, since: Some(since) } => {
                let changes = state.visible_changes(own, (space, *since), (prefix, after), *max);
                return changes.map_err(storage)?.ok_or(ReadError::TooOld(*since));
            }
        };
        let Visible { found, in_doubt } = visible.map_err(storage)?;
        Ok(Visible { found: found.into_iter().map(|(key, item)| (key, Some(item))).collect(), in_doubt })
    }
}
