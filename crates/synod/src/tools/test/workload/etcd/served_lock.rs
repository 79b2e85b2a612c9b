//! The lock service, `v3lockpb.Lock`. The fencing token is the revision at which the lock's key was created.
//!
//! Each attempt has a lease of its own, which is too long to expire. A client that gets no answer never acts
//! as the holder, so its attempt counts as failed. It revokes the lease before its next attempt.

use super::{Client, one};
use crate::tools::test::workload::RequestError;
use bytes::Bytes;
use synod_check::history::{Call, Reply};
use synod_etcd::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse,
};
use synod_etcd::proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

/// Time to live of the leases in seconds.
const TTL: i64 = 3_600;

/// A client's attempt to hold the lock.
#[derive(Default)]
pub struct Attempt {
    lease: Option<i64>,
    held: Option<HeldLock>,
}

struct HeldLock {
    key: Bytes,
    /// Fencing token.
    token: i64,
}

impl Client {
    /// Waits for the lock, uses the resource, or releases the lock.
    pub(super) async fn served_lock(&mut self) -> bool {
        match self.attempt.held {
            None => self.give_up().await && self.wait_for_lock().await,
            Some(HeldLock { token, .. }) if self.rng.chance(1, 2) => self.use_resource(token).await,
            Some(_) => self.give_up().await,
        }
    }

    /// Holds the lock once more. Returns true if that succeeded.
    pub(super) async fn pass_served_lock(&mut self) -> bool {
        self.give_up().await && self.wait_for_lock().await && self.give_up().await
    }

    async fn wait_for_lock(&mut self) -> bool {
        let name = self.key("lock").into();
        let mut attempt = Attempt::default();
        let reply = self.record(Call::new("acquire"), async |session| {
            let acquired = async {
                let request = LeaseGrantRequest { id: 0, ttl: TTL };
                let lease: LeaseGrantResponse =
                    session.call("/etcdserverpb.Lease/LeaseGrant", &request).await?;
                attempt.lease = Some(lease.id);
                let request = LockRequest { name, lease: lease.id };
                let lock: LockResponse = session.call("/v3lockpb.Lock/Lock", &request).await?;
                let found = session.range(one(&String::from_utf8_lossy(&lock.key))).await?;
                // A lock without its key gets a token that went back, which the checker reports.
                let token = found.kvs.first().map_or(0, |pair| pair.create_revision);
                attempt.held = Some(HeldLock { key: lock.key, token });
                Ok(Reply::value(token))
            };
            acquired.await.map_err(RequestError::into_definite)
        });
        let is_held = reply.await.is_some();
        self.attempt = attempt;
        is_held
    }

    /// Releases the lock and revokes the lease. Returns true if both are gone.
    async fn give_up(&mut self) -> bool {
        if let Some(HeldLock { key, .. }) = self.attempt.held.take() {
            let reply = self.record(Call::new("release"), async |session| {
                let answer = session.call("/v3lockpb.Lock/Unlock", &UnlockRequest { key }).await;
                // After a refusal, the revocation releases the lock at some later time.
                answer
                    .map(|_: UnlockResponse| Reply::none())
                    .map_err(|error| RequestError { is_definite: false, ..error })
            });
            reply.await;
        }
        let Some(id) = self.attempt.lease else { return true };
        let answer: Result<LeaseRevokeResponse, RequestError> =
            self.session.call("/etcdserverpb.Lease/LeaseRevoke", &LeaseRevokeRequest { id }).await;
        if answer.err().is_none_or(|error| error.message.contains("lease not found")) {
            self.attempt.lease = None;
        }
        self.attempt.lease.is_none()
    }
}
