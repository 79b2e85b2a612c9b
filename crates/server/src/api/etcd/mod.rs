//! The front end of etcd's v3 API. `docs/etcd-api.md` lists what is supported and where Synod differs.

pub(crate) mod gateway;
mod streams;
mod unary;

use crate::config::HEADER_BYTES_MAX;
use crate::handle::Handle;
use crate::net::grpc::{self, Accepted, Bounds, Disconnected, Messages};
use crate::net::{Caller, ReadSlot, policy};
use http::HeaderValue;
use std::future::pending;
use synod_auth::{Proof, Route};
use synod_etcd::Refusal;
use synod_etcd::service::{Rpc, RpcKind};
use synod_protocols::Time;
use synod_runtime::os::clock;
use synod_service::member::etcd::{Response, policy_for_large};
use synod_service::member::{self, Output};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::sleep;

/// The end of a response with several messages. The error is `None` if the client has disconnected.
type Ending = Result<(), Option<Refusal>>;

/// Serves a client connection until it closes.
pub(crate) async fn serve(handle: &Handle, stream: impl AsyncRead + AsyncWrite + Unpin, caller: &Caller) {
    let config = handle.config();
    let bounds = Bounds {
        streams_max: config.client_streams_max,
        message_bytes_max: usize::try_from(config.request_size_max).unwrap_or(usize::MAX),
        header_bytes_max: HEADER_BYTES_MAX,
        answer_timeout: config.answer_timeout,
    };
    let take = |call: Accepted<Rpc>| match call {
        Accepted::Unary(call) => unary::begin(handle, call, caller),
        Accepted::Streamed(call) => streams::open(handle, call, caller),
    };
    let methods = (Rpc::of, |rpc: &Rpc| rpc.kind != RpcKind::Unary);
    grpc::serve(stream, &caller.connection, &policy(config), bounds, || handle.is_stopping(), methods, take)
        .await;
}

/// An output of the member for a gRPC call.
struct Received {
    response: Response,
    is_last: bool,
}

impl From<Output> for Received {
    fn from(output: Output) -> Received {
        let is_last = matches!(output, Output::End(_));
        let response = match output {
            Output::Part(member::Response::Etcd(response))
            | Output::End(Ok(member::Response::Etcd(response))) => response,
            Output::End(Err(rejection)) => Response::Refused(rejection.into()),
            other => unreachable!("a call is answered in kind: {other:?}"),
        };
        Received { response, is_last }
    }
}

/// Writes the member's outputs to a response with several messages.
struct Writer<'a> {
    handle: &'a Handle,
    messages: Messages,
    /// The memory of a long read.
    slot: Option<ReadSlot>,
}

impl Writer<'_> {
    /// Returns when the client has room for more.
    async fn write(&mut self, response: Response) -> Ending {
        let sent = match (response, &self.slot) {
            (Response::Refused(refusal), _) => return Err(Some(refusal)),
            (Response::Message(part, _), Some(slot)) => {
                return self.messages.send_part(part, slot, self.handle.config().answer_timeout).await;
            }
            (Response::Message(message, _), None) => self.messages.respond(&message).await,
            (Response::Notice(notice), _) => self.messages.send(&notice).await,
            (Response::Changes(parts), _) => self.messages.send_changes(parts).await,
            (Response::NeedsSlot { is_large }, _) => {
                let connection = self.messages.connection();
                self.slot = Some(self.while_connected(connection.read_slot(is_large)).await?);
                Ok(())
            }
            (Response::FreesSlot, _) => {
                self.slot = None;
                Ok(())
            }
            (Response::Ended | Response::Opened(_) | Response::Taken(_), _) => Ok(()),
        };
        sent.map_err(|Disconnected| None)
    }

    /// Writes all outputs of a call, beginning with `first` if that was already taken.
    async fn write_all(&mut self, call: &crate::handle::Call, mut first: Option<Received>) -> Ending {
        loop {
            let Received { response, is_last } = match first.take() {
                Some(first) => first,
                None => self.while_connected(call.next()).await?.into(),
            };
            self.write(response).await?;
            if is_last {
                return Ok(());
            }
        }
    }

    async fn while_connected<T>(&mut self, wait: impl Future<Output = T>) -> Result<T, Option<Refusal>> {
        tokio::select! {
            biased;
            result = wait => Ok(result),
            () = self.messages.disconnected() => Err(None),
        }
    }

    fn end(self, ending: Ending) {
        match ending {
            Ok(()) => self.messages.end(),
            Err(Some(refusal)) => self.messages.fail(&refusal),
            Err(None) => {}
        }
    }
}

fn caller_of(caller: &Caller, token: Option<&HeaderValue>, deadline: Option<Time>) -> member::Caller {
    let proof = token.map(|value| Proof::parse(value.to_str().unwrap_or_default()));
    member::Caller { deadline, ..caller.with(proof) }
}

/// Checks that a client may have a large message decompressed or parsed.
async fn admit_large(handle: &Handle, caller: &member::Caller, route: Route) -> Result<(), Refusal> {
    handle.call(caller.clone(), member::Request::Admit(policy_for_large(route)?)).await?;
    Ok(())
}

/// Ends a wait at the client's deadline. The member does that too, but the wait may be for something else.
async fn within<T>(deadline: Option<Time>, wait: impl Future<Output = T>) -> Result<T, Refusal> {
    let expiry = async {
        match deadline {
            Some(deadline) => sleep(deadline.since(clock::now())).await,
            None => pending().await,
        }
    };
    tokio::select! {
        biased;
        result = wait => Ok(result),
        () = expiry => Err(Refusal::DEADLINE_EXCEEDED),
    }
}
