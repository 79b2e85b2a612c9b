//! Calls with one request and one response, which may be sent in parts.
//!
//! Small requests share the calls of their [`Batches`], and their keys are read on this thread. They have no
//! task, and neither has another put or get: the handle keeps it until its response. Lists and other calls
//! may wait for long, so a task notices if their client leaves.

use super::{Received, Writer, admit_large, caller_of, within};
use crate::handle::{Call, Handle};
use crate::net::Caller;
use crate::net::grpc::{self, Payload, Responder};
use bytes::Bytes;
use futures_util::FutureExt;
use synod_etcd::Refusal;
use synod_etcd::service::Rpc;
use synod_protocols::Time;
use synod_service::member;
use synod_service::member::etcd::{Batches, Outcome, Request, Response};

pub(super) fn begin(handle: &Handle, call: grpc::Call<Rpc>, caller: &Caller) {
    let grpc::Call { method: rpc, payload, responder, deadline, session, sequencer, token } = call;
    let client = &caller.connection;
    let caller = caller_of(caller, token.as_ref(), deadline);
    let request = Request {
        session: session.map(|token| String::from_utf8_lossy(token.as_bytes()).into_owned()),
        sequencer: sequencer.map(|sequencer| Bytes::copy_from_slice(sequencer.as_bytes())),
        ..Request::new(rpc, payload.plain())
    };
    let request = request.prepared(&handle.config().etcd_limits());

    if request.message.is_none() {
        handle.executor().spawn(client, decompress(handle.clone(), caller, request, payload, responder));
    } else if request.is_small() {
        handle.collect(caller, request, responder, begin_small);
    } else {
        begin_alone(handle, caller, request, responder);
    }
}

fn begin_small(handle: &Handle, mut batches: Batches<Responder>) {
    if let Some((caller, request, responder)) = batches.take_lone() {
        return begin_alone(handle, caller, request, responder);
    }
    for (caller, request, waiting) in batches.into_calls() {
        handle.submit(caller, request, |output, call| {
            let report = waiting.finish(output, Responder::has_room, |responder, outcome| match outcome {
                Outcome::Ended(Ok(response)) => respond(responder, response),
                Outcome::Ended(Err(rejection)) => responder.refuse(&rejection.into()),
                Outcome::Alone(caller, request) => begin_alone(call.handle(), caller, request, responder),
            });
            report.into_iter().for_each(|report| call.send(report));
        });
    }
}

fn begin_alone(handle: &Handle, caller: member::Caller, request: Request, responder: Responder) {
    let deadline = caller.deadline;
    if request.is_get() || request.rpc.route.name == "/etcdserverpb.KV/Put" {
        handle.submit(caller, member::Request::Etcd(request), move |output, call| {
            match Received::from(output) {
                Received { response, is_last: true } => respond(responder, response),
                first => {
                    let handle = call.handle().clone();
                    handle
                        .executor()
                        .spawn(&responder.connection(), finish(call, Some(first), responder, deadline));
                }
            }
        });
    } else {
        let call = handle.open(caller, member::Request::Etcd(request));
        handle.executor().spawn(&responder.connection(), finish(call, None, responder, deadline));
    }
}

/// Makes a call whose message is compressed.
async fn decompress(
    handle: Handle,
    caller: member::Caller,
    mut request: Request,
    payload: Payload,
    mut responder: Responder,
) {
    let unpacked = within(caller.deadline, async {
        if responder.abandoned().now_or_never().is_some() {
            return Err(Refusal::CANCELLED);
        }
        if let Some(message) = payload.unpack_if_small()? {
            return Ok(message);
        }
        responder.unpack(&payload, admit_large(&handle, &caller, request.rpc.route)).await
    });
    match unpacked.await.flatten() {
        Ok(message) => request.message = Some(message),
        Err(refusal) => return responder.refuse(&refusal),
    }
    let deadline = caller.deadline;
    finish(handle.open(caller, member::Request::Etcd(request)), None, responder, deadline).await;
}

/// Waits for the response, and sends it. `first` is an output that was already taken.
async fn finish(call: Call, first: Option<Received>, mut responder: Responder, deadline: Option<Time>) {
    let received = match first {
        Some(first) => first,
        None => tokio::select! {
            biased;
            output = call.next() => output.into(),
            () = responder.abandoned() => return,
        },
    };

    match received {
        Received { response: Response::Message(message, token), is_last: false } => {
            let Ok(messages) = responder.in_session(token).stream() else { return };
            let mut writer = Writer { handle: call.handle(), messages, is_long_read: true };
            let first = Received { response: message.into(), is_last: false };
            // The box keeps the tasks of all other calls small.
            let ending = Box::pin(within(deadline, writer.write_all(&call, Some(first)))).await;
            writer.end(ending.unwrap_or_else(|refusal| Err(Some(refusal))));
        }
        Received { response, .. } => respond(responder, response),
    }
}

fn respond(responder: Responder, response: Response) {
    match response {
        Response::Message(message, token) => responder.in_session(token).respond(&message),
        Response::Refused(refusal) => responder.refuse(&refusal),
        other => unreachable!("a unary call has a message: {other:?}"),
    }
}
