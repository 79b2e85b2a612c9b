//! Encoding of results. Large ones are encoded on another thread, so that they delay no other connection.
//! They count as unread meanwhile, because the member could otherwise read them faster than they are encoded.

use crate::net::{Account, JSON_COPIES, convert_elsewhere};
use bytes::Bytes;
use std::sync::Arc;
use synod_consul::api::{ListEncoder, Reply, View, is_large};
use synod_consul::{Item, Response};
use synod_service::member::Limit;
use synod_service::member::consul::SharedAnswer;
use synod_service::member::sharing::Resource;
use tokio::sync::Mutex;

/// Maximum number of views whose replies an answer keeps. Further ones are encoded for each call.
const VIEWS_MAX: usize = 4;

type Encodings = Arc<Mutex<Vec<(View, Reply)>>>;

/// Encodes the result of a change, unless its client has far too many others.
pub(super) async fn render(view: View, result: Response, memory: &Account) -> Reply {
    let is_large = result.as_deref().is_ok_and(is_large);
    let bytes: usize = result.iter().flatten().map(Item::bytes).sum();
    if is_large && memory.is_exhausted(Resource::Responses, bytes) {
        let why = "The change was made, but its result was dropped: this client has too many unread ones";
        return Reply::text(500, why).at(Limit::Memory.name());
    }
    run(is_large, bytes, memory, move || view.reply(&result)).await
}

/// Encodes an answer once for all calls with the same view.
pub(super) async fn render_shared(view: View, answer: Arc<SharedAnswer>, memory: &Account) -> Reply {
    let encodings = answer.encodings.get_or_init(|| Box::new(Encodings::default()));
    let encodings: &Encodings = encodings.downcast_ref().expect("only this function sets them");
    let mut encodings = Arc::clone(encodings).lock_owned().await;
    if let Some((_, reply)) = encodings.iter().find(|(other, _)| *other == view) {
        return reply.clone();
    }

    let is_large = answer.is_large;
    let bytes = answer.bytes;
    let encode = move || {
        let reply = view.reply(&answer.result);
        if encodings.len() < VIEWS_MAX {
            encodings.push((view, reply.clone()));
        }
        reply
    };
    run(is_large, bytes, memory, encode).await
}

/// Encodes a part of a list. Its call holds the memory for that.
pub(super) async fn encode_part(
    view: View,
    mut encoder: ListEncoder,
    part: Arc<SharedAnswer>,
) -> (Bytes, View, ListEncoder) {
    let is_large = part.is_large;
    let bytes = part.bytes;
    let encode = move || {
        let text = encoder.push(&view, part.result.as_deref().unwrap_or_default());
        (text.into(), view, encoder)
    };
    if is_large { convert_elsewhere(bytes, encode).await } else { encode() }
}

async fn run(
    is_large: bool,
    bytes: usize,
    memory: &Account,
    encode: impl FnOnce() -> Reply + Send + 'static,
) -> Reply {
    if !is_large {
        return encode();
    }
    let _charge = memory.charge(Resource::Responses, (1 + JSON_COPIES) * bytes);
    convert_elsewhere(bytes, encode).await
}
