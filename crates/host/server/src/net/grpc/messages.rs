//! Responses of several messages, and large ones. Both are sent in pieces, under the client's flow control.

use super::{Responder, add_error, finish, head, resource_of};
use crate::net::call_counts::CountedCall;
use crate::net::connections::{ClientConnection, InProgress};
use crate::net::{PIECE_BYTES, ROOM_PAUSE};
use bytes::{Bytes, BytesMut};
use h2::SendStream;
use h2::server::SendResponse;
use http::header::{HeaderMap, HeaderValue};
use prost::Message;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;
use synod_etcd::service::Response;
use synod_etcd::{Code, Refusal};
use synod_http_client::grpc::{PREFIX_BYTES, frame, frame_with, prefix};
use synod_runtime::task::spawn_connection;
use synod_service::member::Limit;
use synod_service::member::sharing::Resource;
use tokio::time::{sleep, timeout};

/// A response in progress. Each message waits until the client has room for it.
pub(crate) struct Messages {
    pub(super) stream: SendStream<Bytes>,
    pub(super) request: InProgress,
    pub(super) counted: CountedCall,
}

/// The client has disconnected or cancelled the call.
#[derive(Debug)]
pub(crate) struct Disconnected;

impl Responder {
    /// Begins a response of several messages.
    pub(crate) fn stream(self) -> Result<Messages, Disconnected> {
        Messages::begin(self.respond, self.session, self.request, self.counted)
    }
}

/// Sends a large frame as a whole response, in a task of its own. The frame is already counted as unread.
pub(super) fn send_large(stream: SendStream<Bytes>, request: InProgress, counted: CountedCall, frame: Bytes) {
    let mut messages = Messages { stream, request, counted };
    spawn_connection(async move {
        if messages.send_frame(frame).await.is_ok() {
            messages.end();
        }
    });
}

impl Messages {
    /// Sends the headers of a response.
    pub(super) fn begin(
        mut respond: SendResponse<Bytes>,
        session: Option<HeaderValue>,
        request: InProgress,
        counted: CountedCall,
    ) -> Result<Messages, Disconnected> {
        let stream = respond.send_response(head(session), false).map_err(|_| Disconnected)?;
        Ok(Messages { stream, request, counted })
    }

    /// Sends a message, and counts it as unread until the connection has sent it. Waits while there are too
    /// many unread answers, because a refusal would end the whole response. Has no timeout.
    pub(crate) async fn send(&mut self, message: &impl Message) -> Result<(), Disconnected> {
        self.send_encoded(message.encoded_len(), || frame(message)).await
    }

    /// Same as [`Messages::send`], for a response of the etcd service.
    pub(crate) async fn respond(&mut self, response: &Response) -> Result<(), Disconnected> {
        self.send_encoded(response.message_len(), || encode(response)).await
    }

    /// Sends a part of the answer to a read that holds memory. Fails if the client reads nothing of it for
    /// `wait`, because other reads may need that. The error is `None` if the client has disconnected.
    pub(crate) async fn send_part(
        &mut self,
        part: Response,
        is_last: bool,
        wait: Duration,
    ) -> Result<(), Option<Refusal>> {
        let account = self.request.account();
        // The memory of the read includes a part, until the read ends with its last one.
        let _transfer = account.charge(Resource::Responses, 0).in_transfer();
        let mut bytes =
            if is_last { account.unread(Resource::Responses, encode(&part)) } else { encode(&part) };
        drop(part);
        while !bytes.is_empty() {
            let piece = bytes.split_to(bytes.len().min(PIECE_BYTES));
            let sent = timeout(wait, self.send_frame(piece)).await.map_err(|_| {
                let text = format!("the answer was not read for {wait:?}: request it again");
                Limit::AnswerTimeout.refusal(Code::DeadlineExceeded, text)
            })?;
            sent.map_err(|Disconnected| None)?;
        }
        Ok(())
    }

    async fn send_encoded(&mut self, len: usize, encode: impl Fn() -> Bytes) -> Result<(), Disconnected> {
        // Waiting messages share their values. Each encoded one is a copy.
        let resource = resource_of(len);
        while self.request.account().is_exhausted(resource, len) {
            tokio::select! {
                () = sleep(ROOM_PAUSE) => {}
                () = self.disconnected() => return Err(Disconnected),
            }
        }
        self.send_frame(self.request.account().unread(resource, encode())).await
    }

    /// Sends changes for a watcher, which were read while the connection had room. All of them count as
    /// unread at once, also beyond the limits.
    pub(crate) async fn send_changes(&mut self, messages: Vec<impl Message>) -> Result<(), Disconnected> {
        let charged = |frame: Bytes| self.request.account().unread(Resource::Responses, frame);
        let frames: Vec<Bytes> = messages.into_iter().map(|message| charged(frame(&message))).collect();
        for frame in frames {
            self.send_frame(frame).await?;
        }
        Ok(())
    }

    pub(crate) fn connection(&self) -> Arc<ClientConnection> {
        Arc::clone(self.request.connection())
    }

    /// Sends a frame in pieces. Each piece shows that the client has read something.
    pub(super) async fn send_frame(&mut self, mut frame: Bytes) -> Result<(), Disconnected> {
        while !frame.is_empty() {
            self.stream.reserve_capacity(frame.len().min(PIECE_BYTES));
            // `poll_capacity` reports only increases.
            let capacity = match self.stream.capacity() {
                0 => {
                    self.request.account().wake_driver();
                    match poll_fn(|cx| self.stream.poll_capacity(cx)).await {
                        Some(Ok(capacity)) => capacity,
                        Some(Err(_)) | None => return Err(Disconnected),
                    }
                }
                capacity => capacity,
            };
            let piece = frame.split_to(capacity.min(frame.len()));
            self.request.account().advance(piece.len());
            self.stream.send_data(piece, false).map_err(|_| Disconnected)?;
        }
        Ok(())
    }

    /// Waits until the client disconnects or cancels the call.
    pub(crate) async fn disconnected(&mut self) {
        // Both a reset and an error of the connection end the call.
        let _ = poll_fn(|cx| self.stream.poll_reset(cx)).await;
    }

    /// Ends the response successfully.
    pub(crate) fn end(mut self) {
        self.counted.set_status(None);
        finish(&mut self.stream);
    }

    /// Ends the response with an error.
    pub(crate) fn fail(mut self, refusal: &Refusal) {
        self.counted.set_refusal(refusal);
        let mut trailers = HeaderMap::with_capacity(3);
        add_error(&mut trailers, refusal);
        let _ = self.stream.send_trailers(trailers);
    }
}

/// Encodes a response of the etcd service. Of the pieces of a message, only the first has gRPC's prefix.
pub(super) fn encode(response: &Response) -> Bytes {
    let (Response::RangePiece { whole_len, .. } | Response::WatchPiece { whole_len, .. }) = response else {
        return frame_with(response.message_len(), |out| response.encode_message(out));
    };
    let mut out = BytesMut::with_capacity(PREFIX_BYTES + response.message_len());
    out.extend(whole_len.iter().flat_map(|len| prefix(*len)));
    response.encode_message(&mut out);
    out.freeze()
}
