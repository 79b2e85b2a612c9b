//! The adapter for PostgreSQL in builds without the feature `postgres`.
//!
//! Databases cannot be registered. One that another member has registered counts as unreachable: its
//! transactions stay open until a member with the feature leads. Refusing them could contradict the database.

use std::time::Duration;
use synod_postgres::{Damage, InDoubt};
use synod_protocols::NodeId;
use synod_protocols::commit::{CannotResolve, Decision, HeuristicDecision, Message, TxnId};

const MISSING: &str =
    "this member was built without PostgreSQL: enable the feature `postgres` of synod-server";

pub(crate) struct Postgres;

pub(crate) fn database(
    _url: &str,
    _participant: NodeId,
    _shows_certificate: bool,
) -> Result<Postgres, String> {
    Ok(Postgres)
}

impl Postgres {
    /// Returns no URL, because its password cannot be removed without the parser.
    pub(crate) fn url(&self) -> &str {
        ""
    }

    pub(crate) fn continue_from(&mut self, _old: &Postgres) {}

    pub(crate) async fn identity(&self) -> Result<String, &'static str> {
        Err(MISSING)
    }

    pub(crate) async fn register(&self) -> Result<(), &'static str> {
        Err(MISSING)
    }

    pub(crate) async fn handle(&self, _message: Message, _time_left: Duration) -> Vec<Message> {
        Vec::new()
    }

    pub(crate) async fn in_doubt(&self) -> Result<Vec<InDoubt>, String> {
        Err(MISSING.into())
    }

    pub(crate) async fn heuristics(&self) -> Result<Vec<HeuristicDecision>, String> {
        Err(MISSING.into())
    }

    pub(crate) async fn resolve(&self, _: TxnId, _: Decision) -> Result<Result<(), CannotResolve>, String> {
        Err(MISSING.into())
    }

    pub(crate) fn trouble(&self) -> Option<String> {
        None
    }

    pub(crate) fn lost(&self) -> Vec<TxnId> {
        Vec::new()
    }

    pub(crate) fn take_news(&self) -> Vec<Damage> {
        Vec::new()
    }
}
