//! A lock with fencing tokens. The lock is a key that holds its owner's name, and its create revision is the
//! token. The guarded resource is a key that stores the largest token used.

use super::{Client, Condition, compare, decoded, delete, key, one, operation, put, responses, revision};
use serde_json::Value;
use synod_check::history::{Call, Header, Reply};
use synod_etcd::proto::etcdserverpb::TxnRequest;
use synod_etcd::proto::etcdserverpb::request_op::Request;
use synod_etcd::proto::etcdserverpb::response_op::Response;

const LOCK: &str = "lock";
const RESOURCE: &str = "resource";

/// A client's knowledge about the lock.
#[derive(Default)]
pub enum Held {
    #[default]
    No,
    /// A request without an answer may have acquired it.
    Unsure,
    With(i64),
}

/// Returns the unused resource, and notes in the header that the lock does not expire.
pub fn initial(header: &mut Header) -> Vec<(String, String)> {
    header.more.insert("expires".into(), false.into());
    vec![(RESOURCE.into(), padded(0))]
}

/// Formats a token with leading zeros, so that byte order is numeric order.
fn padded(token: i64) -> String {
    format!("\"{token:020}\"")
}

impl Client {
    /// Acquires the lock, uses the resource, or releases the lock.
    pub(super) async fn lock(&mut self) -> bool {
        match self.lock {
            Held::No => self.acquire().await,
            Held::With(token) if self.rng.chance(2, 3) => self.use_resource(token).await,
            Held::With(_) | Held::Unsure => self.release().await,
        }
    }

    pub(super) async fn acquire(&mut self) -> bool {
        let key = key(&self.shared.prefix, LOCK);
        let owner = Value::from(self.name.as_str());
        let mut holder = Value::Null;
        let reply = self
            .record(Call::new("acquire"), async |session| {
                let request = TxnRequest {
                    compare: vec![compare(&key, Condition::Absent)],
                    success: vec![operation(put(&key, owner.to_string()))],
                    failure: vec![operation(Request::RequestRange(one(&key)))],
                };
                let answer = session.txn(request).await?;
                if answer.succeeded {
                    return Ok(Reply::value(revision(&answer)));
                }
                if let Some(Response::ResponseRange(range)) = responses(&answer).next() {
                    holder = range.kvs.first().map_or(Value::Null, |kv| decoded(&kv.value));
                }
                Ok(Reply::value(false))
            })
            .await;
        self.lock = match reply.as_ref().and_then(|reply| reply.value.as_ref()).map(Value::as_i64) {
            Some(Some(token)) => Held::With(token),
            Some(None) if holder == owner => Held::Unsure,
            Some(None) => Held::No,
            None => Held::Unsure,
        };
        reply.is_some()
    }

    async fn release(&mut self) -> bool {
        let key = key(&self.shared.prefix, LOCK);
        let owner = Value::from(self.name.as_str()).to_string();
        let reply = self.record(Call::new("release"), async |session| {
            let request = TxnRequest {
                compare: vec![compare(&key, Condition::Value(owner))],
                success: vec![operation(delete(&key))],
                failure: Vec::new(),
            };
            Ok(Reply::value(session.txn(request).await?.succeeded))
        });
        let released = reply.await.is_some();
        self.lock = if released { Held::No } else { Held::Unsure };
        released
    }

    pub(super) async fn use_resource(&mut self, token: i64) -> bool {
        let key = key(&self.shared.prefix, RESOURCE);
        let mut call = Call::new("use");
        call.more.insert("token".into(), token.into());
        let reply = self.record(call, async |session| {
            let request = TxnRequest {
                compare: vec![compare(&key, Condition::Below(padded(token + 1)))],
                success: vec![operation(put(&key, padded(token)))],
                failure: Vec::new(),
            };
            Ok(Reply::value(session.txn(request).await?.succeeded))
        });
        reply.await.is_some()
    }
}
