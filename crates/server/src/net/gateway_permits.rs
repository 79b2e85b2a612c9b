//! Limits on the calls of etcd's JSON API. As in etcd, they wait if there are too many.

use std::sync::Arc;
use tokio::sync::Semaphore;

/// Maximum number of large responses that are received and converted at the same time. Others wait as unread
/// answers of their client, which are limited.
const LARGE_MAX: usize = 4;

/// Part of the room for calls that long ones leave free. With a low limit there is no such part.
const RESERVED_PART: usize = 256;

pub(crate) struct GatewayPermits {
    pub calls: Arc<Semaphore>,
    /// For calls that may take any time. Each also needs a permit for a call.
    pub long_calls: Arc<Semaphore>,
    pub large_responses: Arc<Semaphore>,
}

impl GatewayPermits {
    pub(super) fn new(calls_max: usize) -> GatewayPermits {
        let permits = |count| Arc::new(Semaphore::new(count));
        GatewayPermits {
            calls: permits(calls_max),
            long_calls: permits(calls_max - calls_max / RESERVED_PART),
            large_responses: permits(LARGE_MAX),
        }
    }
}
