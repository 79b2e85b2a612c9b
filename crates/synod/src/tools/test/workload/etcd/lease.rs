//! Locks whose keys belong to leases. Clients renew their leases, release their locks, or abandon both. A
//! lock's fencing token is the revision at which its key was created.

use super::{Client, Condition, RequestError, Session, compare, delete, operation, revision};
use serde_json::Value;
use synod_check::history::{Call, Reply};
use synod_etcd::proto::etcdserverpb::request_op::Request;
use synod_etcd::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest,
    StatusRequest, StatusResponse, TxnRequest,
};

/// Number of locks.
const LOCKS: u64 = 16;
/// Time to live of the leases in seconds: the shortest that members grant with their default timeouts.
const TTL: i64 = 2;

/// A client's lease, and the lock that it has with it.
#[derive(Default)]
pub struct Leased {
    lease: Option<i64>,
    lock: Option<Lock>,
}

/// Name of a lock, and the value of its key.
struct Lock {
    name: String,
    value: String,
}

/// Returns the name of a lease in the history.
fn name(lease: i64) -> String {
    format!("{lease:x}")
}

impl Client {
    /// Uses the client's lease or lock, writes or receives changes, or asks for the leader's term.
    pub(super) async fn lease(&mut self) -> bool {
        match self.rng.below(10) {
            0..3 => self.receive().await,
            3 => self.change().await,
            4 => self.leader().await,
            _ => self.use_lease().await,
        }
    }

    async fn use_lease(&mut self) -> bool {
        // The client forgets its lease if a request has no answer. The lease then ends by itself.
        let Leased { lease, lock } = std::mem::take(&mut self.leased);
        match (lease, lock) {
            (None, _) => self.grant().await,
            (Some(lease), None) => self.acquire_with(lease).await,
            (Some(lease), Some(lock)) => match self.rng.below(10) {
                0 => true,
                1 => self.release_lock(lease, lock).await,
                _ => self.renew(lease, lock).await,
            },
        }
    }

    async fn grant(&mut self) -> bool {
        let lease = ((self.rng.next() >> 1) as i64).max(1);
        let call = Call { key: Some(name(lease).into()), value: Some(TTL.into()), ..Call::new("grant") };
        let reply = self.record(call, async |session| {
            let request = LeaseGrantRequest { id: lease, ttl: TTL };
            let answer: LeaseGrantResponse = session.call("/etcdserverpb.Lease/LeaseGrant", &request).await?;
            Ok(Reply::value(answer.ttl))
        });
        let is_answered = reply.await.is_some();
        self.leased.lease = is_answered.then_some(lease);
        is_answered
    }

    async fn renew(&mut self, lease: i64, lock: Lock) -> bool {
        let call = Call { key: Some(name(lease).into()), ..Call::new("renew") };
        let reply = self.record(call, async |session| {
            let request = LeaseKeepAliveRequest { id: lease };
            let answer: LeaseKeepAliveResponse =
                session.call("/etcdserverpb.Lease/LeaseKeepAlive", &request).await?;
            Ok(if answer.ttl > 0 { Reply::value(answer.ttl) } else { Reply::value(false) })
        });
        let Some(reply) = reply.await else { return false };
        if reply.value != Some(Value::Bool(false)) {
            self.leased = Leased { lease: Some(lease), lock: Some(lock) };
        }
        true
    }

    async fn acquire_with(&mut self, lease: i64) -> bool {
        let lock = format!("lock{}", self.rng.below(LOCKS));
        let lock = Lock { name: lock, value: format!("{}-{}", self.name, self.shared.fresh()) };
        let mut call = Call::new("acquire");
        (call.key, call.value) = (Some(lock.name.as_str().into()), Some(lock.value.as_str().into()));
        call.more.insert("lease".into(), name(lease).into());
        let key = self.key(&lock.name);
        let reply = self.record(call, async |session| {
            let value = Value::from(lock.value.as_str()).to_string().into();
            let put = PutRequest { key: key.clone().into(), value, lease, ..PutRequest::default() };
            change_if(session, &key, Condition::Absent, Request::RequestPut(put)).await
        });
        let Some(reply) = reply.await else { return false };
        let is_acquired = reply.value != Some(Value::Bool(false));
        self.leased = Leased { lease: Some(lease), lock: is_acquired.then_some(lock) };
        is_acquired
    }

    async fn release_lock(&mut self, lease: i64, lock: Lock) -> bool {
        let mut call = Call::new("release");
        (call.key, call.expect) = (Some(lock.name.as_str().into()), Some(lock.value.as_str().into()));
        let key = self.key(&lock.name);
        let reply = self.record(call, async |session| {
            let expected = Condition::Value(Value::from(lock.value.as_str()).to_string());
            change_if(session, &key, expected, delete(&key)).await
        });
        let is_answered = reply.await.is_some();
        self.leased.lease = is_answered.then_some(lease);
        is_answered
    }

    /// Asks a member for the term of its leader. A new leader restarts the time of all leases.
    async fn leader(&mut self) -> bool {
        let reply = self.record(Call::new("leader"), async |session| {
            let request = StatusRequest::default();
            let status: StatusResponse = session
                .call("/etcdserverpb.Maintenance/Status", &request)
                .await
                .map_err(RequestError::into_definite)?;
            match status.leader {
                0 => Err(RequestError::definite("the member knows no leader")),
                _ => Ok(Reply::value(status.raft_term)),
            }
        });
        reply.await.is_some()
    }
}

/// Changes a key if the condition holds. The answer is the new revision, or false.
async fn change_if(
    session: &mut Session,
    key: &str,
    is: Condition,
    request: Request,
) -> Result<Reply, RequestError> {
    let request = TxnRequest {
        compare: vec![compare(key, is)],
        success: vec![operation(request)],
        failure: Vec::new(),
    };
    let answer = session.txn(request).await?;
    Ok(if answer.succeeded { Reply::value(revision(&answer)) } else { Reply::value(false) })
}
