//! Refusal of requests that add data while a disk is full or a quota is exceeded.

use super::{Call, idempotency};
use crate::etcd::AskError;
use crate::etcd::disk_alarm::is_out_of_space;
use crate::transport::http1::ApiError;
use synod_replica::ClientError;

/// Refuses a request if the cluster is out of space.
pub(super) fn require(call: &Call) -> Result<(), ApiError> {
    match is_out_of_space(call.member()) {
        true => Err(AskError::Replica(ClientError::DiskFull).into()),
        false => Ok(()),
    }
}

/// Same as [`require`], but accepts the repetition of a request that has an outcome.
pub(super) fn require_unless_repeated(call: &Call) -> Result<(), ApiError> {
    let Err(refusal) = require(call) else { return Ok(()) };
    match idempotency::key_of(call)?.map(|key| call.member().state().keyspaces().receipt(&key)) {
        Some(Ok(Some(_))) => Ok(()),
        _ => Err(refusal),
    }
}
