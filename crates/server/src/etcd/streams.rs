//! gRPC calls that take longer than one request to the node: streams, and unary calls that may wait.

use super::api::decode;
use super::ask::Client;
use super::auth::Credentials;
use super::calls::failure;
use super::recipes::Observer;
use super::watch::{Next, WatchSession};
use super::{Member, Route, audit, lease, recipes};
use crate::transport::Caller;
use crate::transport::grpc::{Disconnected, Messages, Requests, StreamedCall};
use prost::Message;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;
use synod_etcd::{Code, Refusal};
use synod_protocols::Time;
use synod_replica::ClientError;
use synod_runtime::os::clock;
use synod_runtime::task::spawn_local;
use tokio::time::sleep;

/// Pause between two looks for a leader, and number of failed looks after which a call ends.
const LEADER_LOOK_EVERY: Duration = Duration::from_secs(1);
const LEADER_MISSED_MAX: u32 = 3;
/// Number of responses after which other tasks run.
const RESPONSES_AT_ONCE: usize = 64;

/// A method that runs in a task of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Streamed {
    Watch,
    KeepAlive,
    TimeToLive,
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Leader,
    Observe,
    Resign,
}

impl Streamed {
    /// Returns the method for a gRPC path.
    pub(super) fn of(path: &str) -> Option<Streamed> {
        Some(match path {
            "/etcdserverpb.Watch/Watch" => Streamed::Watch,
            "/etcdserverpb.Lease/LeaseKeepAlive" => Streamed::KeepAlive,
            "/etcdserverpb.Lease/LeaseTimeToLive" => Streamed::TimeToLive,
            "/v3lockpb.Lock/Lock" => Streamed::Lock,
            "/v3lockpb.Lock/Unlock" => Streamed::Unlock,
            "/v3electionpb.Election/Campaign" => Streamed::Campaign,
            "/v3electionpb.Election/Proclaim" => Streamed::Proclaim,
            "/v3electionpb.Election/Leader" => Streamed::Leader,
            "/v3electionpb.Election/Observe" => Streamed::Observe,
            "/v3electionpb.Election/Resign" => Streamed::Resign,
            _ => return None,
        })
    }
}

/// Starts a call.
pub(super) fn open<M>(
    member: &Rc<Member>,
    route: Route,
    method: Streamed,
    call: StreamedCall<M>,
    caller: &Caller,
) {
    let StreamedCall { mut requests, mut responses, deadline, needs_leader, token, .. } = call;
    let credentials = Credentials::new(caller, token.as_ref());
    let client = Rc::new(Client { member: Rc::clone(member), credentials });
    spawn_local(async move {
        let member = &client.member;
        let serving = async {
            client.credentials.verify(member).await?;
            // etcd's clients expect the refusal of a watcher in a response, so each request is checked.
            if method != Streamed::Watch && client.is_restricted() {
                client.permit(&|auth, user| route.access.check(auth, user)).await?;
            }
            serve(&client, method, &mut requests, &mut responses).await
        };
        let ended = tokio::select! {
            ended = serving => ended,
            () = end_of_wait(deadline) => {
                Err(Some(Refusal::new(Code::DeadlineExceeded, "context deadline exceeded")))
            }
            () = leader_lost(member), if needs_leader => Err(Some(failure(ClientError::NoLeader))),
        };
        match ended {
            Ok(()) => responses.end(),
            Err(Some(refusal)) => {
                member.service_mut().figures.refused += 1;
                audit::refused(&client, route.name, &refusal);
                responses.fail(&refusal);
            }
            // The client has disconnected.
            Err(None) => {}
        }
    });
}

async fn end_of_wait(deadline: Option<Time>) {
    match deadline {
        Some(deadline) => sleep(deadline.since(clock::now())).await,
        None => pending().await,
    }
}

/// Waits until the member has no leader: at once if there is none now, later only if none is found for some
/// time. A client that reconnects costs more than an election.
async fn leader_lost(member: &Member) {
    let has_leader = || member.log_status().leader.is_some();
    let mut missed = if has_leader() { 0 } else { LEADER_MISSED_MAX };
    while missed < LEADER_MISSED_MAX {
        sleep(LEADER_LOOK_EVERY).await;
        missed = if has_leader() { 0 } else { missed + 1 };
    }
}

async fn serve(
    client: &Rc<Client>,
    method: Streamed,
    requests: &mut Requests,
    responses: &mut Messages,
) -> Result<(), Option<Refusal>> {
    match method {
        Streamed::Watch => watch(client, requests, responses).await,
        Streamed::KeepAlive => lease::keep_alives(client, requests, responses).await,
        Streamed::TimeToLive => unary(requests, responses, |ask| lease::time_to_live(client, ask)).await,
        Streamed::Lock => unary(requests, responses, |ask| recipes::lock(client, ask)).await,
        Streamed::Unlock => unary(requests, responses, |ask| recipes::unlock(client, ask)).await,
        Streamed::Campaign => unary(requests, responses, |ask| recipes::campaign(client, ask)).await,
        Streamed::Proclaim => unary(requests, responses, |ask| recipes::proclaim(client, ask)).await,
        Streamed::Leader => unary(requests, responses, |ask| recipes::leader(client, ask)).await,
        Streamed::Resign => unary(requests, responses, |ask| recipes::resign(client, ask)).await,
        Streamed::Observe => {
            let mut observer = Observer::new(client, only(requests).await?);
            loop {
                let response = tokio::select! {
                    response = observer.next() => response?,
                    () = responses.disconnected() => return Err(None),
                };
                responses.send(&response).await.map_err(|Disconnected| None)?;
            }
        }
    }
}

/// Serves a call with one request and one response. Cancels it if the client disconnects.
async fn unary<Q: Message + Default, A: Message, F: Future<Output = Result<A, Refusal>>>(
    requests: &mut Requests,
    responses: &mut Messages,
    handle: impl FnOnce(Q) -> F,
) -> Result<(), Option<Refusal>> {
    let request = only(requests).await?;
    let response = tokio::select! {
        response = handle(request) => response?,
        () = responses.disconnected() => return Err(None),
    };
    responses.send(&response).await.map_err(|Disconnected| None)
}

async fn only<Q: Message + Default>(requests: &mut Requests) -> Result<Q, Option<Refusal>> {
    match requests.next().await? {
        Some(message) => Ok(decode(message)?),
        None => Err(Some(Refusal::new(Code::Internal, "grpc: the call has no message: send exactly one"))),
    }
}

async fn watch(
    client: &Rc<Client>,
    requests: &mut Requests,
    responses: &mut Messages,
) -> Result<(), Option<Refusal>> {
    let mut session = WatchSession::open(client, responses.connection());
    let (mut is_open, mut sent) = (true, 0);
    loop {
        tokio::select! {
            request = requests.next(), if is_open && !session.is_full() => match request? {
                Some(message) => session.take(decode(message)?).await?,
                // As in etcd, a client that sends no more requests still receives changes.
                None => is_open = false,
            },
            () = responses.disconnected(), if !is_open => return Err(None),
            next = session.next() => {
                let sending = match next? {
                    Next::Notice(response) => responses.send(&response).await,
                    Next::Changes(fragments) => responses.send_changes(fragments).await,
                };
                sending.map_err(|Disconnected| None)?;
                sent += 1;
                if sent % RESPONSES_AT_ONCE == 0 {
                    tokio::task::yield_now().await;
                }
            }
        }
    }
}
