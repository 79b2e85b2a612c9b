//! Deletion of ranges that are too large for one request.

use crate::common::arguments::Login;
use crate::common::failure::Failure;
use crate::common::grpc;
use crate::common::progress::Progress;
use std::num::NonZeroU32;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse, RangeRequest, RangeResponse};

/// The gRPC method.
pub const DELETE: &str = "/etcdserverpb.KV/DeleteRange";

/// Deletes a range in ascending batches of keys. Returns the number of deleted keys.
///
/// # Errors
/// The failure of a batch. Earlier batches stay deleted.
pub async fn in_batches(
    login: &Login,
    endpoints: &[String],
    timeout: Duration,
    DeleteRangeRequest { key, range_end, .. }: DeleteRangeRequest,
    batch: NonZeroU32,
) -> Result<i64, Failure> {
    // One more key is read: the first one of the next batch.
    let limit = i64::from(batch.get()) + 1;
    let mut rest = RangeRequest { key, range_end, limit, keys_only: true, ..RangeRequest::default() };
    let progress = Progress::spinner();
    let mut deleted = 0;
    loop {
        let failed = |error| Failure::from(error).with(&format!("at least {deleted} keys were deleted"));
        let read = grpc::call_by(login, endpoints, timeout, "/etcdserverpb.KV/Range", &rest).await;
        let RangeResponse { kvs, count, .. } = read.map_err(failed)?;
        progress.set_message(format!("deleted {deleted} of {} keys", deleted + count));
        let next = kvs.get(batch.get() as usize);
        let range_end = next.map_or(&rest.range_end, |next| &next.key).clone();
        let key = std::mem::replace(&mut rest.key, range_end.clone());
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        let answer: DeleteRangeResponse =
            grpc::call_by(login, endpoints, timeout, DELETE, &request).await.map_err(failed)?;
        deleted += answer.deleted;
        if next.is_none() {
            return Ok(deleted);
        }
    }
}
