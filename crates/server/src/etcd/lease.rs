//! Leases of the etcd API.

use super::Member;
use super::api::{admit, decode, header};
use super::ask::{Client, ask, command, read};
use super::auth::{Credentials, stamped};
use crate::transport::grpc::{Disconnected, Messages, Requests};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use synod_etcd::{Code, Command, LEASE_TTL_MAX, Refusal, Response, kv};
use synod_replica::{LeaseTime, Outcome, Request};
use synod_runtime::keys;
use synod_service::Query;

/// Maximum number of unanswered renewals of one stream. Further ones wait.
const RENEWALS_MAX: usize = 1_024;

/// Minimum time to live of a lease in seconds, whatever the election timeout.
const TTL_MIN: i64 = 2;

/// Converts a request for a lease to a command. Chooses an id if the request has none.
pub(super) fn grant(
    member: &Member,
    message: Bytes,
    credentials: &Credentials,
) -> Result<Request<Query>, Refusal> {
    let command = grant_command(member, decode(message)?)?;
    admit(member, &command)?;
    Ok(Request::Command(stamped(member, credentials, &command, command.encode())?))
}

fn grant_command(
    member: &Member,
    LeaseGrantRequest { mut id, ttl }: LeaseGrantRequest,
) -> Result<Command, Refusal> {
    if ttl > LEASE_TTL_MAX {
        return Err(Refusal::LEASE_TTL_TOO_LARGE);
    }
    let leases_max = member.config.leases_max;
    if member.state().store().leases().len() >= leases_max {
        let text = format!("the cluster has reached leases-max ({leases_max}): revoke leases, or raise it");
        return Err(Refusal::new(Code::ResourceExhausted, text));
    }
    while id == 0 {
        let random = keys::random().map_err(|error| {
            let text = format!("the operating system did not provide random numbers ({error}): try again");
            Refusal::new(Code::Unavailable, text)
        })?;
        id = i64::from_le_bytes(random) & i64::MAX;
    }
    let ttl = ttl.max(ttl_min(member.config.election_timeout));
    Ok(Command::LeaseGrant(LeaseGrantRequest { id, ttl }))
}

/// Returns the minimum time to live of a lease in seconds. A shorter one could end during an election. The
/// same formula as in etcd: one and a half election timeouts. It is also at least that of etcd with its
/// default options: some clients ask for a second, and then need longer to use the lease.
fn ttl_min(election_timeout: Duration) -> i64 {
    let millis = i64::try_from(election_timeout.as_millis() * 3 / 2).unwrap_or(LEASE_TTL_MAX);
    (millis.saturating_add(999) / 1_000).clamp(TTL_MIN, LEASE_TTL_MAX)
}

/// Grants a lease. Chooses an id if the request has none.
pub(super) async fn grant_lease(
    client: &Client,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Refusal> {
    match command(client, &grant_command(&client.member, request)?).await? {
        Response::LeaseGrant(granted) => Ok(granted),
        other => unreachable!("a grant is answered in kind: {other:?}"),
    }
}

/// Returns the time that a lease has left, and its keys on request. As in etcd, only the keys need more
/// than a login.
pub(super) async fn time_to_live(
    client: &Client,
    LeaseTimeToLiveRequest { id, keys }: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Refusal> {
    let member = &*client.member;
    let Some(time) = lease_time(member, id, false).await? else {
        return Ok(LeaseTimeToLiveResponse {
            header: Some(header(member)),
            id,
            ttl: -1,
            ..Default::default()
        });
    };
    let keys = match keys {
        true => match read(member, kv::Query::LeaseKeys(id)).await? {
            kv::Answer::LeaseKeys(keys) => {
                client
                    .check(&|auth, user| keys.iter().try_for_each(|key| auth.check_read(user, key, &[])))?;
                keys
            }
            other => unreachable!("a query is answered in kind: {other:?}"),
        },
        false => Vec::new(),
    };
    let (ttl, granted_ttl) = (seconds(time.left), seconds(time.granted));
    Ok(LeaseTimeToLiveResponse { header: Some(header(member)), id, ttl, granted_ttl, keys })
}

/// Renews a lease, if the user may write all of its keys. The response has a time to live of 0 if there is no
/// such lease.
async fn keep_alive(client: Rc<Client>, id: i64) -> Result<LeaseKeepAliveResponse, Refusal> {
    let member = &*client.member;
    if client.is_restricted() {
        let may_renew =
            |_: &_, user: Option<&str>| member.state().store().check_lease_keys(user, id).map_err(unreadable);
        client.permit(&may_renew).await?;
    }
    // As in etcd, its revision is older than that of any later end of the lease.
    let header = header(member);
    let time = lease_time(member, id, true).await?;
    let ttl = time.map_or(0, |time| seconds(time.granted));
    Ok(LeaseKeepAliveResponse { header: Some(header), id, ttl })
}

/// Converts the error of a check that has read the keys of leases.
pub(super) fn unreadable<E: Display>(error: synod_etcd::Error<E>) -> Refusal {
    match error {
        synod_etcd::Error::Refused(refusal) => refusal,
        error => {
            Refusal::new(Code::Unavailable, format!("cannot read the state ({error}): use another member"))
        }
    }
}

async fn lease_time(member: &Member, lease: i64, renews: bool) -> Result<Option<LeaseTime>, Refusal> {
    match ask(member, Request::Lease { model: synod_etcd::kv::MODEL, lease, renews }).await? {
        Outcome::Lease(time) => Ok(time),
        _ => unreachable!("a question about a lease is answered in kind"),
    }
}

fn seconds(time: Duration) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}

/// Serves a stream of renewals. They are answered in order, and do not wait for each other.
pub(super) async fn keep_alives(
    client: &Rc<Client>,
    requests: &mut Requests,
    responses: &mut Messages,
) -> Result<(), Option<Refusal>> {
    let mut renewals = FuturesOrdered::new();
    let mut is_open = true;
    while is_open || !renewals.is_empty() {
        tokio::select! {
            request = requests.next(), if is_open && renewals.len() < RENEWALS_MAX => match request? {
                Some(message) => {
                    let LeaseKeepAliveRequest { id } = decode(message)?;
                    renewals.push_back(keep_alive(Rc::clone(client), id));
                }
                None => is_open = false,
            },
            Some(response) = renewals.next(), if !renewals.is_empty() => {
                responses.send(&response?).await.map_err(|Disconnected| None)?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_outlives_an_election() {
        let min = |millis| ttl_min(Duration::from_millis(millis));
        assert_eq!([0, 200, 700, 1_000, 10_000].map(min), [2, 2, 2, 2, 15]);
    }
}
