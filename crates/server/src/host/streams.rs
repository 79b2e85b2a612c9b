//! gRPC calls with a task of their own: streams, and calls that may wait for any time.

use super::driver::Driver;
use super::unary::until;
use super::{Client, Credentials, Member, audit, health, integrity, watch};
use crate::net::Caller;
use crate::net::grpc::{Disconnected, Messages, Requests, StreamedCall};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use std::rc::Rc;
use std::time::Duration;
use synod_etcd::service::{Call, Response, Rpc, RpcKind};
use synod_etcd::{Code, Refusal};
use synod_runtime::task::spawn_local;
use tokio::time::sleep;

/// Pause between two looks for a leader, and number of failed looks after which a call ends.
const LEADER_LOOK_EVERY: Duration = Duration::from_secs(1);
const LEADER_MISSED_MAX: u32 = 3;
/// Maximum number of unanswered requests of one pipelined stream. Further ones wait.
const PIPELINED_MAX: usize = 1_024;

/// Starts a call.
pub(super) fn open(member: &Rc<Member>, call: StreamedCall<Rpc>, caller: &Caller) {
    let StreamedCall { method: rpc, mut requests, mut responses, deadline, needs_leader, token } = call;
    let client = Client { member: Rc::clone(member), credentials: Credentials::new(caller, token.as_ref()) };
    spawn_local(async move {
        let member = &client.member;
        let mut driver = None;
        let needs_state = !matches!(rpc.kind, RpcKind::Health { .. });
        let serving = async {
            if needs_state {
                client.credentials.verify(member).await?;
            }
            match rpc.kind {
                RpcKind::Health { follows } => {
                    let message = only_message(&client, rpc, &mut requests).await?;
                    health::serve(member, message, follows, &mut responses).await
                }
                RpcKind::Watch => {
                    watch::serve(&client, rpc.route.access, &mut requests, &mut responses).await
                }
                RpcKind::Pipelined => pipeline(&client, rpc, &mut requests, &mut responses).await,
                RpcKind::Unary | RpcKind::Waiting => {
                    let message = only_message(&client, rpc, &mut requests).await?;
                    serve(driver.insert(begin(&client, rpc, message, &responses)), &mut responses).await
                }
            }
        };
        let ended = tokio::select! {
            biased;
            () = member.distrusted(), if needs_state => Err(Some(integrity::refusal(member))),
            () = until(deadline) => Err(Some(Refusal::DEADLINE_EXCEEDED)),
            () = leader_lost(member), if needs_leader => Err(Some(Refusal::NO_LEADER)),
            ended = serving => ended,
        };
        match ended {
            Ok(()) => responses.end(),
            Err(Some(refusal)) => {
                member.service_mut().stats.refused += 1;
                audit::refused(&client, rpc.route.name, &refusal);
                responses.fail(&refusal);
            }
            // The client has disconnected.
            Err(None) => drop(responses),
        }
        drop(requests);
        if let Some(driver) = driver {
            driver.end().await;
        }
    });
}

async fn only_message(client: &Client, rpc: Rpc, requests: &mut Requests) -> Result<Bytes, Option<Refusal>> {
    let missing = || Refusal::new(Code::Internal, "grpc: the call has no message: send exactly one");
    let payload = requests.next().await?.ok_or_else(missing)?;
    Ok(client.unpack(rpc.route.access, requests, payload).await?)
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

fn begin(Client { member, credentials }: &Client, rpc: Rpc, message: Bytes, responses: &Messages) -> Driver {
    let login = credentials.login(member);
    let call = Call::new(&mut member.service_mut().state, rpc, message, login);
    Driver::new(member, responses.connection(), call, None)
}

/// Sends the responses of a call, until its result or until the client disconnects.
async fn serve(driver: &mut Driver, responses: &mut Messages) -> Result<(), Option<Refusal>> {
    loop {
        let (response, is_last) = tokio::select! {
            response = next_response(driver) => response?,
            () = responses.disconnected() => return Err(None),
        };
        responses.respond(&response).await.map_err(|Disconnected| None)?;
        if is_last {
            return Ok(());
        }
    }
}

/// Serves a call for each message. They are answered in order, and do not wait for each other.
async fn pipeline(
    client: &Client,
    rpc: Rpc,
    requests: &mut Requests,
    responses: &mut Messages,
) -> Result<(), Option<Refusal>> {
    let mut calls = FuturesOrdered::new();
    let mut is_open = true;
    while is_open || !calls.is_empty() {
        tokio::select! {
            request = requests.next(), if is_open && calls.len() < PIPELINED_MAX => match request? {
                Some(payload) => {
                    let message = client.unpack(rpc.route.access, requests, payload).await?;
                    let mut driver = begin(client, rpc, message, responses);
                    calls.push_back(async move { next_response(&mut driver).await });
                }
                None => is_open = false,
            },
            Some(response) = calls.next(), if !calls.is_empty() => {
                responses.respond(&response?.0).await.map_err(|Disconnected| None)?;
            }
        }
    }
    Ok(())
}

/// Returns a call's next response, and true if it is the last one.
async fn next_response(driver: &mut Driver) -> Result<(Response, bool), Refusal> {
    let output = driver.next().await;
    // The response has at most one key.
    driver.slot = None;
    output.into_response()
}
