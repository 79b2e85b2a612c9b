//! HTTP/2 between two members, which carries any number of forwarded requests on one byte stream.
//!
//! A waiting request holds up no other one, large messages take turns in pieces, and dropping a request
//! cancels it at the other member. Both sides are authenticated, so the defences against floods are off.

use bytes::{Bytes, BytesMut};
use h2::{Reason, RecvStream, SendStream};
use http::StatusCode;
use std::future::poll_fn;

/// Status with which a member declines a request. The API itself never uses it.
pub(crate) const DECLINED: StatusCode = StatusCode::MISDIRECTED_REQUEST;

/// Maximum size of all messages on their way in one direction, in bytes. Senders wait at this limit.
const CONNECTION_WINDOW_BYTES: u32 = 2 << 20;
/// The same for one message.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Size of the pieces in which messages take turns, in bytes.
const PIECE_BYTES: usize = 64 << 10;
/// A limit for `h2` that is never reached. Thousands of clients may leave or get a response at once.
const UNLIMITED: usize = 1 << 30;

/// Returns the settings of the member that forwards.
pub(crate) fn client() -> h2::client::Builder {
    let mut builder = h2::client::Builder::new();
    builder
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_window_size(STREAM_WINDOW_BYTES)
        .data_frame_budget(UNLIMITED)
        .max_local_error_reset_streams(None);
    builder
}

/// Returns the settings of the member that executes.
pub(crate) fn server() -> h2::server::Builder {
    let mut builder = h2::server::Builder::new();
    builder
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_window_size(STREAM_WINDOW_BYTES)
        .data_frame_budget(UNLIMITED)
        .max_pending_accept_reset_streams(UNLIMITED)
        .max_local_error_reset_streams(None);
    builder
}

/// Sends the body of a message. After an error, the other side does not have all of it.
pub(crate) async fn write(stream: &mut SendStream<Bytes>, mut body: Bytes) -> Result<(), h2::Error> {
    while body.len() > PIECE_BYTES {
        stream.reserve_capacity(PIECE_BYTES);
        while stream.capacity() == 0 {
            poll_fn(|cx| stream.poll_capacity(cx)).await.ok_or(Reason::CANCEL)??;
        }
        let piece = body.split_to(stream.capacity().min(PIECE_BYTES));
        stream.send_data(piece, false)?;
    }
    stream.send_data(body, true)
}

/// Receives the body of a message. Returns `None` if it is incomplete, or larger than `bytes_max`.
pub(crate) async fn read(mut stream: RecvStream, bytes_max: usize) -> Option<Bytes> {
    let mut body = BytesMut::new();
    while let Some(piece) = stream.data().await {
        let piece = piece.ok().filter(|piece| body.len() + piece.len() <= bytes_max)?;
        stream.flow_control().release_capacity(piece.len()).ok()?;
        body.extend_from_slice(&piece);
    }
    Some(body.freeze())
}
