//! Refusal of requests that add data while a disk is full or a quota is exceeded.

use super::{Call, idempotency};
use crate::net::http1::ApiError;
use http::StatusCode;
use synod_etcd::Limit;

/// Refuses a request if the cluster is out of space.
pub(super) fn require(call: &Call) -> Result<(), ApiError> {
    let Some(limit) = crate::host::services(call.member()).maintenance.space_limit().map(Limit::from) else {
        return Ok(());
    };
    let why = match limit {
        Limit::DiskReserve => "the disk is full, so nothing was done: free some space on it",
        _ => "the alarm NOSPACE is raised, so nothing was done: delete data, and run `etcdctl alarm disarm`",
    };
    Err(ApiError::new(StatusCode::INSUFFICIENT_STORAGE, "disk-full", why).at(limit.name()))
}

/// Same as [`require`], but accepts the repetition of a request that has an outcome.
pub(super) fn require_unless_repeated(call: &Call) -> Result<(), ApiError> {
    let Err(refusal) = require(call) else { return Ok(()) };
    match idempotency::key_of(call)?.map(|key| call.member().state().keyspaces().receipt(&key)) {
        Some(Ok(Some(_))) => Ok(()),
        _ => Err(refusal),
    }
}
