//! Tunnels: connections on which the first group serves the clients of other groups.
//!
//! A tunnel belongs to one connection of one client. It begins with the client's address and certificate,
//! sealed by the member that has accepted the client. The first group then serves it like a connection of
//! that client: logins, permissions, ACLs, limits and the audit log never see the member in between.
//!
//! The handshake is on the client port: [`MARK`], a random challenge in return, the [`Introduction`], and the
//! result. The challenge makes a recorded introduction useless.

use super::Member;
use super::groups::{first_group, is_outside_first, unreachable_first, was_removed};
use super::keyring::{FOREIGN, Keyring, Sealed};
use crate::net::Caller;
use crate::net::grpc::ForeignCall;
use crate::net::http1::{ApiError, Content};
use bytes::Bytes;
use h2::client::SendRequest;
use http::header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, Method, Response, StatusCode};
use serde::{Deserialize, Serialize};
use std::error::Error;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};
use synod_etcd::{Code, Refusal};
use synod_http::client::{Connection, NoAnswer, Request};
use synod_keyspaces::{GroupId, GroupKey, GroupState};
use synod_protocols::Wire;
use synod_runtime::keys::random;
use synod_runtime::task::spawn_local;
use synod_runtime::tls::{Protocol, Stream, dial, outgoing};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

/// First byte of a tunnel. No request of HTTP begins with it.
pub(crate) const MARK: u8 = 0;
/// Time in which a member must accept a tunnel. Then the next one is tried.
const OPEN_WAIT: Duration = Duration::from_secs(3);
/// Maximum size of a message of the handshake, in bytes. A larger one closes the tunnel.
const HANDSHAKE_BYTES_MAX: usize = 8 << 10;
/// Interval at which both ends check that the other one may still be used.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Number of [silent](super::groups::Silence) rounds after which the tunnels to a member are closed.
const SILENT_ROUNDS_MAX: u32 = 8;
/// Maximum size of the gRPC responses that wait at this member, in bytes: for one call, and for a client's
/// connection. More wait at the first group, which limits them.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 2 << 20;
/// Maximum size of an HTTP response, in bytes. A larger one counts as lost.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// Time after which an idle HTTP tunnel is not used again, because the other end may be closing it.
const HTTP_IDLE_MAX: Duration = Duration::from_secs(5);
/// Headers of HTTP that are passed on, beside those that begin with `synod-`. The origin was checked here.
const PASSED_ON: [&str; 4] = ["authorization", "x-consul-token", "idempotency-key", "traceparent"];
/// Clients recognise an unknown outcome by the words "timed out".
const LOST: &str = "the connection to group 1 has broken or timed out: a change may or may not take effect. \
                    Read before you repeat it";

type Attempt<T> = Result<T, Box<dyn Error>>;

/// The protocol in a tunnel.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Carried {
    Grpc,
    Http,
    Consul,
    ZooKeeper,
}

/// A client, as its own connection identifies it.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Introduction {
    pub(crate) protocol: Carried,
    pub(crate) address: SocketAddr,
    pub(crate) common_name: Option<String>,
    /// Subject of its certificate, for ZooKeeper's ACLs.
    pub(crate) subject: Option<String>,
}

/// Opens a tunnel for a client, and returns it with its endpoint. The error is a message for the client.
pub(crate) async fn open(
    member: &Member,
    caller: &Caller,
    protocol: Carried,
    subject: Option<String>,
) -> Result<(Stream, String), String> {
    let (endpoints, key) = first_group(member).ok_or("this member is being repaired: use another one")?;
    let address = caller.address.ok_or("the client has disconnected")?;
    let common_name = caller.common_name.as_deref().map(str::to_owned);
    let client = Introduction { protocol, address, common_name, subject };
    let mut failure = None;
    for endpoint in endpoints {
        let opened = timeout(OPEN_WAIT, Box::pin(introduce(member, (&endpoint, key), &client))).await;
        match opened.unwrap_or_else(|_| Err(format!("no answer within {OPEN_WAIT:?}").into())) {
            Ok(stream) => {
                member.service_mut().groups.stats.tunnels += 1;
                return Ok((stream, endpoint));
            }
            Err(why) => failure = failure.or(Some(format!("{endpoint}: {why}"))),
        }
    }
    member.service_mut().groups.stats.tunnel_failures += 1;
    Err(unreachable_first(&failure.unwrap_or_default()))
}

/// Performs the handshake at the first group. Returns the client, and the group that speaks for it.
pub(crate) async fn accept(member: &Member, stream: &mut Stream) -> Attempt<(Introduction, GroupKey)> {
    let challenge: [u8; 16] = random()?;
    let keyring = Keyring::of(member)?;
    stream.read_u8().await?;
    send(stream, &challenge).await?;
    let request = Sealed::parse(&receive(stream).await?)?;
    state_of(member, request.sender)?;
    keyring.verify(&request, &challenge)?;
    let client: Introduction = serde_json::from_slice(&request.content)?;
    let result = match client.protocol {
        Carried::Consul if member.config.consul_listen.is_none() => Err("set --consul-listen there".into()),
        Carried::ZooKeeper if member.config.zookeeper.urls().is_empty() => {
            Err("set --zookeeper-listen there".into())
        }
        _ => check_sender(member, request.sender),
    };
    send(stream, &keyring.seal(request.sender, &request.tag, result.to_bytes())?.to_bytes()).await?;
    result?;
    Ok((client, request.sender))
}

/// Waits until a group may no longer speak for clients.
pub(crate) async fn revoked(member: &Member, sender: GroupKey) {
    while check_sender(member, sender).is_ok() {
        sleep(CHECK_INTERVAL).await;
    }
}

/// Lets the first group serve a gRPC call.
pub(super) fn pass_grpc(member: &Rc<Member>, caller: &Caller, call: Box<ForeignCall>) {
    let member = Rc::clone(member);
    let caller = caller.clone();
    spawn_local(async move {
        let server = async {
            let opened = timeout(member.config.request_timeout, grpc_tunnel(&member, &caller)).await;
            let opened = opened.unwrap_or_else(|_| Err(unreachable_first("it does not answer")));
            opened.map_err(|why| Refusal::new(Code::Unavailable, why))
        };
        call.pass_on(&caller.connection, server, &Refusal::new(Code::Unavailable, LOST)).await;
    });
}

/// Lets the first group serve an HTTP request, whose origin was checked.
pub(crate) async fn pass_http(
    member: &Member,
    caller: &Caller,
    protocol: Carried,
    (method, path, headers, body): (&Method, &str, &HeaderMap, &Bytes),
) -> Result<Response<Content>, ApiError> {
    let unavailable = |why: String| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "group-unavailable", why);
    let not_sent = |why: NoAnswer| unavailable(unreachable_first(&why.to_string()));
    let (connection, endpoint) = match caller.tunnels.http.take() {
        Some((kept, endpoint, used)) if !kept.is_closed() && used.elapsed() < HTTP_IDLE_MAX => {
            (kept, endpoint)
        }
        _ => {
            let (stream, endpoint) = open(member, caller, protocol, None).await.map_err(unavailable)?;
            (Connection::new(stream, "localhost").await.map_err(not_sent)?, endpoint)
        }
    };
    let headers =
        headers.iter().map(|(name, value)| (name.as_str(), str::from_utf8(value.as_bytes()).unwrap_or("?")));
    let headers: Vec<_> =
        headers.filter(|(name, _)| name.starts_with("synod-") || PASSED_ON.contains(name)).collect();
    let request = Request { method, path, headers: &headers, body };
    let asked = tokio::select! {
        asked = connection.ask(&request, RESPONSE_BYTES_MAX) => asked,
        () = silent(member, &endpoint) => Err(NoAnswer::Lost(String::new())),
    };
    let (answer, connection) = asked.map_err(|why| match why {
        NoAnswer::NotSent(_) => not_sent(why),
        NoAnswer::Lost(_) => ApiError::new(StatusCode::GATEWAY_TIMEOUT, "unknown-outcome", LOST),
    })?;
    caller.tunnels.http.set(Some((connection, endpoint, Instant::now())));
    let mut response = Response::new(Content::Whole(Some(answer.body).filter(|body| !body.is_empty())));
    (*response.status_mut(), *response.headers_mut()) = (answer.status, answer.headers);
    for name in [CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING] {
        response.headers_mut().remove(name);
    }
    Ok(response)
}

/// Waits until a member has not answered for long, or has lacked a leader that another one knows.
pub(crate) async fn silent(member: &Member, endpoint: &str) {
    let is_silent = || {
        let first = &member.service().groups.first;
        let own = first.get(endpoint).copied().unwrap_or_default();
        own.unanswered >= SILENT_ROUNDS_MAX
            || own.leaderless >= SILENT_ROUNDS_MAX && first.values().any(|other| other.leaderless == 0)
    };
    loop {
        sleep(CHECK_INTERVAL).await;
        if is_silent() || first_group(member).is_none_or(|(all, _)| all.iter().all(|it| it != endpoint)) {
            return;
        }
    }
}

async fn grpc_tunnel(member: &Rc<Member>, caller: &Caller) -> Result<SendRequest<Bytes>, String> {
    let mut kept = caller.tunnels.grpc.lock().await;
    if let Some(old) = kept.clone()
        && let Ok(ready) = old.ready().await
    {
        return Ok(ready);
    }
    let (stream, endpoint) = open(member, caller, Carried::Grpc, None).await?;
    let begun = h2::client::Builder::new()
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        // With many small messages, flow control must act before this limit closes the connection.
        .data_frame_budget(64 * CONNECTION_WINDOW_BYTES as usize)
        .handshake(stream);
    let (requests, connection) = Box::pin(begun).await.map_err(|why| unreachable_first(&why.to_string()))?;
    let member = Rc::clone(member);
    spawn_local(async move {
        tokio::select! {
            _ = connection => {}
            () = silent(&member, &endpoint) => {}
        }
    });
    Ok(kept.insert(requests).clone())
}

async fn introduce(
    member: &Member,
    (endpoint, key): (&str, GroupKey),
    client: &Introduction,
) -> Attempt<Stream> {
    let (scheme, address) = endpoint.split_once("://").ok_or("the address is invalid")?;
    let keyring = Keyring::of(member)?;
    let tls = (scheme == "https").then(|| outgoing::client(true)).transpose()?;
    let mut stream = dial(address, tls.as_deref(), Protocol::Http1).await?;
    stream.write_u8(MARK).await?;
    stream.flush().await?;
    // Its length differs from that of all other contexts, so the seal is valid for nothing else.
    let challenge: [u8; 16] = receive(&mut stream).await?[..].try_into()?;
    let request = keyring.seal(key, &challenge, serde_json::to_vec(client)?.into())?;
    send(&mut stream, &request.to_bytes()).await?;
    let response = Sealed { sender: key, ..Sealed::parse(&receive(&mut stream).await?)? };
    keyring.verify(&response, &request.tag)?;
    Result::<(), String>::from_bytes(response.content).map_err(|_| FOREIGN)??;
    Ok(stream)
}

fn check_sender(member: &Member, sender: GroupKey) -> Result<(), String> {
    match state_of(member, sender)? {
        (id, GroupState::Removed) => Err(was_removed(id)),
        _ if !member.is_state_trusted() => Err("the member is being repaired: try again".into()),
        _ if is_outside_first(member) => Err(FOREIGN.into()),
        _ => Ok(()),
    }
}

fn state_of(member: &Member, key: GroupKey) -> Result<(GroupId, GroupState), &'static str> {
    let state = member.state();
    let group = state.keyspaces().membership().and_then(|it| it.layout.group_with(key)).ok_or(FOREIGN)?;
    Ok((group.id, group.state))
}

async fn send(stream: &mut Stream, message: &[u8]) -> Attempt<()> {
    stream.write_all(&[&u16::try_from(message.len())?.to_be_bytes()[..], message].concat()).await?;
    Ok(stream.flush().await?)
}

async fn receive(stream: &mut Stream) -> Attempt<Bytes> {
    let length = Some(stream.read_u16().await?.into()).filter(|length| *length <= HANDSHAKE_BYTES_MAX);
    let mut message = vec![0; length.ok_or("the member accepts no clients of other groups yet: try again")?];
    stream.read_exact(&mut message).await?;
    Ok(message.into())
}
