//! Responses to lists that the member sends in parts.

use super::encoding::encode_part;
use crate::handle::Call;
use crate::net::Account;
use crate::net::http1::Content;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use std::sync::Arc;
use synod_consul::api::{ListEncoder, Readable, Reply, View};
use synod_service::member::consul::{Response, SharedAnswer};
use synod_service::member::{Output, Rejection};

/// A response whose status is known.
pub(super) enum Begun {
    /// The list has ended before any of it had to be sent.
    Whole(Reply),
    /// The body for the status 200. If the call fails later, the connection is closed before its end.
    Stream(Content),
}

struct Parts {
    call: Call,
    view: View,
    encoder: ListEncoder,
}

enum Piece {
    More(Bytes, Box<Parts>),
    /// The last records, and the [end](ListEncoder::finish) of the response.
    Last(Bytes, Reply),
    Refused(Reply),
}

/// Encodes the first parts of a list, until the status is known.
pub(super) async fn begin(
    call: Call,
    view: View,
    first: Arc<SharedAnswer>,
    readable: Readable,
    memory: &Account,
) -> Result<Begun, Rejection> {
    let parts = Box::new(Parts { call, view, encoder: ListEncoder::default() });
    let mut piece = parts.encode(first, readable, false).await;
    loop {
        piece = match piece {
            Piece::More(text, parts) if text.is_empty() => parts.next().await?,
            Piece::More(text, parts) => return Ok(Begun::Stream(body(text, parts, memory))),
            Piece::Last(text, end) => {
                return Ok(Begun::Whole(Reply { body: [text, end.body].concat().into(), ..end }));
            }
            Piece::Refused(reply) => return Ok(Begun::Whole(reply)),
        };
    }
}

fn body(first: Bytes, parts: Box<Parts>, memory: &Account) -> Content {
    let rest = stream::try_unfold(Some(parts), async |parts| {
        let Some(parts) = parts else { return Ok(None) };
        match parts.next().await.map_err(|rejection| rejection.to_string())? {
            Piece::More(text, parts) => Ok(Some((text, Some(parts)))),
            Piece::Last(text, end) => Ok(Some(([text, end.body].concat().into(), None))),
            Piece::Refused(reply) => Err(format!("the list has ended with the status {}", reply.status)),
        }
    });
    Content::counted_stream(stream::iter([Ok(first)]).chain(rest), memory)
}

impl Parts {
    async fn next(self: Box<Self>) -> Result<Piece, Rejection> {
        let (response, is_last) = match self.call.next().await {
            Output::Part(part) => (part, false),
            Output::End(last) => (last?, true),
        };
        match response.into_consul() {
            Response::Read(part, _, readable) => Ok(self.encode(part, readable, is_last).await),
            other => unreachable!("all parts of a list are results of a read: {other:?}"),
        }
    }

    async fn encode(self: Box<Self>, part: Arc<SharedAnswer>, readable: Readable, is_last: bool) -> Piece {
        let Parts { call, view, encoder } = *self;
        if part.result.is_err() {
            return Piece::Refused(view.reply(&part.result));
        }
        let (text, view, encoder) = encode_part(view.limited_to(readable), encoder, part).await;
        match is_last {
            true => Piece::Last(text, encoder.finish(&view)),
            false => Piece::More(text, Box::new(Parts { call, view, encoder })),
        }
    }
}
