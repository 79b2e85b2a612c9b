//! Locks and elections of the etcd API, with the same keys as etcd's clients use.
//!
//! Whoever wants a lock or a leadership creates a key `NAME/LEASE`, with the lease in hexadecimal. The oldest
//! key with this prefix has it. Everyone else waits until the key just before the own one is deleted. So a
//! release wakes only one of them. The key disappears with its lease.
//!
//! The revision at which a key was created is a fencing token: later holders have higher ones.

use super::api::header;
use super::ask::{Client, command, range, read_txn, txn};
use super::calls::STOPPED;
use super::lease::grant_lease;
use super::watch::WatchSet;
use bytes::Bytes;
use std::collections::VecDeque;
use std::rc::Rc;
use synod_etcd::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use synod_etcd::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use synod_etcd::proto::etcdserverpb::request_op::Request;
use synod_etcd::proto::etcdserverpb::response_op::Response;
use synod_etcd::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader,
    TxnRequest, TxnResponse, WatchCreateRequest,
};
use synod_etcd::proto::mvccpb::event::EventType;
use synod_etcd::proto::mvccpb::{Event, KeyValue};
use synod_etcd::proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use synod_etcd::proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use synod_etcd::{Code, Command, Refusal};
use synod_runtime::task::spawn_local;

/// Time to live in seconds of a lease that a request did not name, as in etcd.
const TTL: i64 = 60;

/// Waits until the lease has the lock.
pub(super) async fn lock(
    client: &Rc<Client>,
    LockRequest { name, lease }: LockRequest,
) -> Result<LockResponse, Refusal> {
    let mut candidate = Candidate::enter(client, prefix_of(&name), lease, None).await?;
    let header = candidate.wait().await?;
    Ok(LockResponse { header: Some(header), key: candidate.succeed().key })
}

/// Gives a lock back.
pub(super) async fn unlock(
    client: &Rc<Client>,
    UnlockRequest { key }: UnlockRequest,
) -> Result<UnlockResponse, Refusal> {
    let delete = Command::DeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() });
    let header = *command(client, &delete).await?.header_mut();
    Ok(UnlockResponse { header: Some(header) })
}

/// Waits until the candidate is elected.
pub(super) async fn campaign(
    client: &Rc<Client>,
    CampaignRequest { name, lease, value }: CampaignRequest,
) -> Result<CampaignResponse, Refusal> {
    let mut candidate = Candidate::enter(client, prefix_of(&name), lease, Some(value)).await?;
    let header = candidate.wait().await?;
    let Place { key, revision: rev, lease, .. } = candidate.succeed();
    Ok(CampaignResponse { header: Some(header), leader: Some(LeaderKey { name, key, rev, lease }) })
}

/// Changes the value of the elected candidate.
pub(super) async fn proclaim(
    client: &Rc<Client>,
    ProclaimRequest { leader, value }: ProclaimRequest,
) -> Result<ProclaimResponse, Refusal> {
    let LeaderKey { key, rev, lease, .. } = leader.ok_or_else(no_leader_key)?;
    let put =
        PutRequest { key: key.clone(), value, lease, ignore_lease: lease == 0, ..PutRequest::default() };
    let put = txn(client, if_created_at(key, rev, Request::RequestPut(put))).await?;
    match put.succeeded {
        true => Ok(ProclaimResponse { header: put.header }),
        false => Err(Refusal::new(Code::Unknown, "election: not leader")),
    }
}

/// Gives the leadership back.
pub(super) async fn resign(
    client: &Rc<Client>,
    ResignRequest { leader }: ResignRequest,
) -> Result<ResignResponse, Refusal> {
    let LeaderKey { key, rev, .. } = leader.ok_or_else(no_leader_key)?;
    let deleted = txn(client, delete_created_at(key, rev)).await?;
    Ok(ResignResponse { header: deleted.header })
}

/// Returns the elected candidate.
pub(super) async fn leader(
    client: &Rc<Client>,
    LeaderRequest { name }: LeaderRequest,
) -> Result<LeaderResponse, Refusal> {
    match range(client, first_of(&prefix_of(&name))).await? {
        found if found.kvs.is_empty() => Err(Refusal::new(Code::Unknown, "election: no leader")),
        found => Ok(LeaderResponse { header: found.header, kv: found.kvs.into_iter().next() }),
    }
}

/// Follows the leader of an election.
pub(super) struct Observer {
    client: Rc<Client>,
    prefix: Bytes,
    /// Changes of the leader's key until it is deleted. Without a leader, changes of all candidates' keys.
    changes: Option<WatchSet>,
    has_leader: bool,
    /// Revision at which the leader is read next, so that a short leadership is not missed. 0 for the current
    /// one.
    at: i64,
    ready: VecDeque<LeaderResponse>,
}

impl Observer {
    pub(super) fn new(client: &Rc<Client>, LeaderRequest { name }: LeaderRequest) -> Observer {
        let (client, prefix) = (Rc::clone(client), prefix_of(&name));
        Observer { client, prefix, changes: None, has_leader: false, at: 0, ready: VecDeque::new() }
    }

    /// Waits for the elected candidate, and then for every change.
    pub(super) async fn next(&mut self) -> Result<LeaderResponse, Refusal> {
        loop {
            if let Some(response) = self.ready.pop_front() {
                return Ok(response);
            }
            match &mut self.changes {
                Some(changes) => {
                    let events = changes.events().await?;
                    self.take(events);
                }
                None => self.look().await?,
            }
        }
    }

    /// Reads the leader, and begins to watch.
    async fn look(&mut self) -> Result<(), Refusal> {
        let first = RangeRequest { revision: self.at, ..first_of(&self.prefix) };
        let found = match range(&self.client, first).await {
            Err(refusal) if self.at != 0 && refusal == Refusal::COMPACTED => {
                self.at = 0;
                return Ok(());
            }
            found => found?,
        };
        let mut header = found.header.unwrap_or_default();
        if self.at != 0 {
            header.revision = self.at;
        }
        let leader = found.kvs.into_iter().next();
        let watched = match &leader {
            Some(kv) => watch(kv.key.clone(), Bytes::new(), header.revision + 1),
            None => watch(self.prefix.clone(), end_of(&self.prefix), header.revision + 1),
        };
        let changes = WatchSet::open(&self.client.member);
        // If the history was compacted in the meantime, the current leader is read.
        self.at = 0;
        if changes.add(0, &watched).is_ok() {
            (self.changes, self.has_leader) = (Some(changes), leader.is_some());
            self.ready.extend(leader.map(|kv| LeaderResponse { header: Some(header), kv: Some(kv) }));
        }
        Ok(())
    }

    /// Handles changes; `None` if history was compacted.
    fn take(&mut self, events: Option<Vec<Event>>) {
        if events.is_none() {
            self.changes = None;
        }
        for event in events.into_iter().flatten() {
            let is_put = event.r#type() == EventType::Put;
            let Some(kv) = event.kv else { continue };
            if is_put != self.has_leader {
                // The leader's key was deleted, or there is a candidate now.
                (self.changes, self.at) = (None, kv.mod_revision);
                return;
            }
            if is_put {
                let header = ResponseHeader { revision: kv.mod_revision, ..header(&self.client.member) };
                self.ready.push_back(LeaderResponse { header: Some(header), kv: Some(kv) });
            }
        }
    }
}

/// Place of a candidate in the queue.
#[derive(Clone, Debug)]
struct Place {
    prefix: Bytes,
    key: Bytes,
    /// Revision at which the key was created.
    revision: i64,
    lease: i64,
}

/// A candidate that waits.
struct Candidate {
    client: Rc<Client>,
    place: Place,
    /// True if the key is deleted when the wait ends early, so that the next one is not held up. False while
    /// an earlier call with the same lease may have got the lock with this key.
    is_waiting: bool,
    /// Revision at which this call has written the key. A repeated call takes it over with a write.
    written: i64,
}

impl Candidate {
    /// Creates the candidate's key, or finds it if the lease has one already. An existing key gets the new
    /// value, and keeps its place.
    ///
    /// If this is cancelled, it still continues to its end: only then it is known which key to delete.
    async fn enter(
        client: &Rc<Client>,
        prefix: Bytes,
        lease: i64,
        value: Option<Bytes>,
    ) -> Result<Candidate, Refusal> {
        let entering = Self::enter_now(Rc::clone(client), prefix, lease, value);
        // A task that nobody awaits drops its candidate.
        tokio::task::spawn_local(entering).await.unwrap_or(Err(STOPPED))
    }

    async fn enter_now(
        client: Rc<Client>,
        prefix: Bytes,
        lease: i64,
        value: Option<Bytes>,
    ) -> Result<Candidate, Refusal> {
        let client = &client;
        let lease = match lease {
            0 => grant_lease(client, LeaseGrantRequest { id: 0, ttl: TTL }).await?.id,
            lease => lease,
        };
        let key = Bytes::from([&prefix[..], hex(lease).as_bytes()].concat());
        let value = value.unwrap_or_default();
        let put = Request::RequestPut(PutRequest { key: key.clone(), value, lease, ..PutRequest::default() });
        let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let failure = vec![op(Request::RequestRange(get)), op(put.clone())];
        let enter = TxnRequest { failure, ..if_created_at(key.clone(), 0, put) };
        let entered = txn(client, enter).await?;
        let found = entered.responses.first().and_then(|first| match &first.response {
            Some(Response::ResponseRange(range)) => range.kvs.first(),
            _ => None,
        });
        let written = entered.header.unwrap_or_default().revision;
        let revision = found.map_or(written, |kv| kv.create_revision);
        let place = Place { prefix, key, revision, lease };
        Ok(Candidate { client: Rc::clone(client), place, is_waiting: found.is_none(), written })
    }

    /// Waits until no older key with the prefix exists.
    async fn wait(&mut self) -> Result<ResponseHeader, Refusal> {
        let Place { prefix, key, revision, .. } = &self.place;
        let before = RangeRequest { max_create_revision: revision - 1, ..newest_of(prefix) };
        let own = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let both = vec![op(Request::RequestRange(before)), op(Request::RequestRange(own))];
        loop {
            let read = TxnRequest { success: both.clone(), ..TxnRequest::default() };
            let found = read_txn(&self.client, read).await?;
            let read_at = found.header.unwrap_or_default().revision;
            let [before, own] = first_keys(found);
            let Some(own) = own.filter(|own| own.create_revision == *revision) else {
                return Err(Refusal::new(Code::Unknown, "mutex: session is expired"));
            };
            let Some(before) = before else {
                if own.mod_revision != self.written {
                    // Another call with this lease has written the key, and may delete it when it ends.
                    let put =
                        PutRequest { key: own.key, value: own.value, lease: own.lease, ..Default::default() };
                    let taken =
                        txn(&self.client, if_created_at(key.clone(), *revision, Request::RequestPut(put)))
                            .await?;
                    if !taken.succeeded {
                        continue;
                    }
                    self.written = taken.header.unwrap_or_default().revision;
                    return Ok(ResponseHeader { revision: self.written, ..header(&self.client.member) });
                }
                return Ok(ResponseHeader { revision: read_at, ..header(&self.client.member) });
            };
            self.is_waiting = true;
            let mut changes = WatchSet::open(&self.client.member);
            let added = [(0, before.key), (1, key.clone())]
                .into_iter()
                .try_for_each(|(id, key)| changes.add(id, &watch(key, Bytes::new(), read_at + 1)));
            let is_deletion = |event: &Event| event.r#type() == EventType::Delete;
            // If history was compacted, the keys are read again at once.
            while added.is_ok()
                && let Some(events) = changes.events().await?
                && !events.iter().any(is_deletion)
            {}
        }
    }

    /// Ends the wait. The key remains.
    fn succeed(mut self) -> Place {
        self.is_waiting = false;
        self.place.clone()
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        if self.is_waiting && !self.client.member.is_stopping() {
            let client = Rc::clone(&self.client);
            let mut delete = delete_created_at(self.place.key.clone(), self.place.revision);
            delete.compare.push(Compare {
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(self.written)),
                ..delete.compare[0].clone()
            });
            spawn_local(async move {
                // After an error, the key is deleted with its lease.
                let _ = txn(&client, delete).await;
            });
        }
    }
}

/// Returns the first key in the response to each of two ranges.
fn first_keys(found: TxnResponse) -> [Option<KeyValue>; 2] {
    let mut keys = found.responses.into_iter().map(|response| match response.response {
        Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
        _ => None,
    });
    [keys.next().flatten(), keys.next().flatten()]
}

fn no_leader_key() -> Refusal {
    Refusal::new(Code::Unknown, "\"leader\" field must be provided")
}

fn prefix_of(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Returns the end of the range of all keys with a prefix. A prefix ends with a slash.
fn end_of(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}

/// Formats a lease as Go's `%x` does.
fn hex(lease: i64) -> String {
    let sign = if lease < 0 { "-" } else { "" };
    format!("{sign}{:x}", lease.unsigned_abs())
}

fn all_of(prefix: &Bytes) -> RangeRequest {
    let (key, range_end) = (prefix.clone(), end_of(prefix));
    RangeRequest {
        key,
        range_end,
        limit: 1,
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

fn first_of(prefix: &Bytes) -> RangeRequest {
    RangeRequest { sort_order: SortOrder::Ascend.into(), ..all_of(prefix) }
}

fn newest_of(prefix: &Bytes) -> RangeRequest {
    RangeRequest { sort_order: SortOrder::Descend.into(), ..all_of(prefix) }
}

fn watch(key: Bytes, range_end: Bytes, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() }
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Creates a transaction that executes `request` if the key was created at this revision. Revision 0 means
/// that the key does not exist.
fn if_created_at(key: Bytes, revision: i64, request: Request) -> TxnRequest {
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key,
        target_union: Some(TargetUnion::CreateRevision(revision)),
        range_end: Bytes::new(),
    };
    TxnRequest { compare: vec![compare], success: vec![op(request)], failure: Vec::new() }
}

fn delete_created_at(key: Bytes, revision: i64) -> TxnRequest {
    let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    if_created_at(key, revision, Request::RequestDeleteRange(delete))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_those_of_etcds_clients() {
        assert_eq!([hex(0x694d_77aa), hex(-255), hex(i64::MIN)], ["694d77aa", "-ff", "-8000000000000000"]);
        assert_eq!((prefix_of(b"lock"), end_of(b"lock/")), (Bytes::from("lock/"), Bytes::from("lock0")));
    }
}
