//! gRPC calls with a task of their own: streams, and calls that may wait for any time.

use super::{Ending, Received, Writer, admit_large, caller_of, within};
use crate::handle::{Call, Handle};
use crate::net::grpc::{Payload, Requests, StreamedCall};
use crate::net::{CALL_BYTES, Caller, Charge, WATCHER_BYTES};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use synod_auth::{Login, Proof};
use synod_etcd::proto::etcdserverpb::WatchResponse;
use synod_etcd::service::{Rpc, RpcKind, SMALL_MESSAGE_BYTES_MAX};
use synod_etcd::{Code, Refusal};
use synod_service::member::etcd::{Request, Response};
use synod_service::member::sharing::Resource;
use synod_service::member::{self, Message};

/// Maximum number of unanswered requests of one pipelined stream. Additional ones wait.
const PIPELINED_MAX: usize = 1_024;
/// Maximum number of a watch stream's requests that the member has not taken. Additional ones wait.
const UNTAKEN_MAX: usize = 64;

struct Stream<'a> {
    rpc: Rpc,
    caller: member::Caller,
    needs_leader: bool,
    requests: Requests,
    writer: Writer<'a>,
}

/// Starts a call.
pub(super) fn open(handle: &Handle, call: StreamedCall<Rpc>, caller: &Caller) {
    let StreamedCall { method: rpc, requests, responses, deadline, needs_leader, token } = call;
    let client = &caller.connection;
    let caller = caller_of(caller, token.as_ref(), deadline);
    let own_handle = handle.clone();
    handle.executor().spawn(client, async move {
        let writer = Writer { handle: &own_handle, messages: responses, is_long_read: false };
        let meter = requests.meter();
        let mut stream = Stream { rpc, caller, needs_leader, requests, writer };
        let ending = tokio::select! {
            biased;
            refusal = meter => Err(refusal),
            ending = within(deadline, Box::pin(stream.serve())) => ending.map_err(Some).flatten(),
        };
        stream.writer.end(ending);
    });
}

impl Stream<'_> {
    async fn serve(&mut self) -> Ending {
        if !matches!(self.rpc.kind, RpcKind::Watch | RpcKind::Pipelined) {
            let missing = || Refusal::new(Code::Internal, "grpc: the call has no message: send exactly one");
            let payload = self.requests.next().await?.ok_or_else(missing)?;
            let message = self.unpack(payload).await?;
            let call = self.call(Some(message), self.needs_leader);
            return self.writer.write_all(&call, None).await;
        }

        let call = self.call(None, self.needs_leader);
        match Received::from(self.writer.while_connected(call.next()).await?).response {
            // A token does not expire while its stream is open.
            Response::Opened(Login::Token(Some(user))) => self.caller.proof = Some(Proof::Verified(user)),
            other => self.writer.write(other).await?,
        }
        self.caller.last_user = self.writer.messages.connection().memory.user();
        if self.rpc.kind == RpcKind::Watch { self.watch(call).await } else { self.pipeline(call).await }
    }

    async fn watch(&mut self, call: Call) -> Ending {
        let mut is_open = true;
        let memory = &self.writer.messages.connection().memory;
        let mut watchers = memory.charge(Resource::Streams, 0);
        let mut backlog = memory.charge(Resource::Backlog, 0);
        let mut untaken: usize = 0;
        let mut untaken_bytes = 0;
        loop {
            // The charge of the stream itself covers one request, so it can always continue.
            backlog.set(untaken.saturating_sub(1) * CALL_BYTES);
            let untaken_max = if memory.has_room(Resource::Backlog, CALL_BYTES) { UNTAKEN_MAX } else { 1 };
            // A large request is charged only until the next one is read.
            let has_room = untaken < untaken_max && untaken_bytes < SMALL_MESSAGE_BYTES_MAX;
            tokio::select! {
                request = self.requests.next(), if is_open && has_room => match request? {
                    Some(payload) => {
                        let message = self.unpack(payload).await?;
                        untaken += 1;
                        untaken_bytes += message.len();
                        call.send(Message::Frames(vec![message]));
                    }
                    None => is_open = false,
                },
                output = self.writer.while_connected(call.next()) => match Received::from(output?).response {
                    Response::Taken(count) => {
                        untaken -= count;
                        if untaken == 0 {
                            untaken_bytes = 0;
                        }
                    }
                    Response::Notice(notice) => {
                        count_watcher(&mut watchers, &notice);
                        self.writer.write(Response::Notice(notice)).await?;
                    }
                    response => self.writer.write(response).await?,
                },
            }
        }
    }

    /// Makes a call for each message. They are answered in order, and do not wait for each other.
    async fn pipeline(&mut self, stream: Call) -> Ending {
        let connection = self.writer.messages.connection();
        let mut calls = FuturesOrdered::new();
        let mut is_open = true;
        // A large request is charged only until the next one is read.
        let mut calls_max = PIPELINED_MAX;
        while is_open || !calls.is_empty() {
            tokio::select! {
                request = self.requests.next(), if is_open && calls.len() < calls_max => match request? {
                    Some(payload) => {
                        let message = self.unpack(payload).await?;
                        let memory = connection.memory.charge(Resource::Streams, CALL_BYTES);
                        let has_room = message.len() <= SMALL_MESSAGE_BYTES_MAX
                            && connection.memory.has_room(Resource::Streams, 0);
                        calls_max = if has_room { PIPELINED_MAX } else { 1 };
                        let call = self.call(Some(message), false);
                        calls.push_back(async move { (call.next().await, memory) });
                    }
                    None => is_open = false,
                },
                Some((output, _)) = calls.next() => self.writer.write(Received::from(output).response).await?,
                end = stream.next() => return self.writer.write(Received::from(end).response).await,
            }
        }
        Ok(())
    }

    fn call(&self, message: Option<Bytes>, needs_leader: bool) -> Call {
        let request = Request { needs_leader, ..Request::new(self.rpc, message) };
        self.writer.handle.open(self.caller.clone(), member::Request::Etcd(request))
    }

    /// Returns the content of the last message, if the client may have it decoded.
    async fn unpack(&mut self, payload: Payload) -> Result<Bytes, Refusal> {
        if let Some(message) = payload.unpack_if_small()? {
            return Ok(message);
        }
        let admission = admit_large(self.writer.handle, &self.caller, self.rpc.route);
        Box::pin(self.requests.unpack(&payload, admission)).await
    }
}

/// Charges a client for a new watcher, or refunds a cancelled one. The member refuses those without room.
fn count_watcher(watchers: &mut Charge, notice: &WatchResponse) {
    match (notice.created, notice.canceled) {
        (true, false) => watchers.set(watchers.bytes() + WATCHER_BYTES),
        (false, true) => watchers.set(watchers.bytes().saturating_sub(WATCHER_BYTES)),
        _ => {}
    }
}
