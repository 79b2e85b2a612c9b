//! Ranges of any size as one JSON object. The gateway reads them with RangeStream, and joins the parts.

use super::call::Responses;
use super::{convert, schema};
use crate::handle::Handle;
use crate::net::ClientConnection;
use crate::net::http1::{Content, respond};
use bytes::Bytes;
use http::{Response, StatusCode};
use prost::Message;
use prost_reflect::MethodDescriptor;
use std::sync::Arc;
use synod_etcd::Refusal;
use synod_etcd::proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use synod_etcd::service::decode;
use synod_service::member::sharing::Resource;
use tokio::sync::mpsc;

/// The JSON around the pairs of a response without other fields.
const BEFORE_PAIRS: &str = r#"{"kvs":["#;
const AFTER_PAIRS: &str = "]}";

/// Returns RangeStream for a Range of several keys.
pub(super) fn streamed_method(method: &MethodDescriptor, requests: &[Bytes]) -> Option<MethodDescriptor> {
    let request = requests.first().filter(|_| method.name() == "Range")?;
    RangeRequest::decode(request.clone()).ok().filter(|range| !range.range_end.is_empty())?;
    method.parent_service().methods().find(|method| method.name() == "RangeStream")
}

/// Responds with the joined parts. If the call fails after the first one, the JSON is incomplete.
pub(super) async fn join(
    handle: &Handle,
    mut responses: Responses,
    range: &'static MethodDescriptor,
    client: &Arc<ClientConnection>,
) -> Result<Response<Content>, Refusal> {
    let mut part = next_part(&mut responses).await?;
    if part.header.is_some() {
        return Ok(respond(StatusCode::OK, "application/json", to_json(part, range).await?));
    }
    let (sender, receiver) = mpsc::channel(1);
    let memory = client.memory.clone();
    let sending = async move {
        let mut before = BEFORE_PAIRS;
        loop {
            let is_last = part.header.is_some();
            let permit = sender.reserve().await.ok()?;
            let text = to_piece(before, part, range).await.ok()?;
            permit.send(memory.unread(Resource::Responses, text.into()));
            if is_last {
                return Some(());
            }
            (before, part) = (",", next_part(&mut responses).await.ok()?);
        }
    };
    handle.executor().spawn(client, async move { _ = sending.await });
    Ok(respond(StatusCode::OK, "application/json", String::new()).map(|_| Content::stream(receiver)))
}

async fn next_part(responses: &mut Responses) -> Result<RangeResponse, Refusal> {
    let message = responses.next().await?.ok_or(Refusal::STOPPED)?;
    Ok(decode::<RangeStreamResponse>(message)?.range_response.unwrap_or_default())
}

/// Returns `before` and the pairs of a part. The last part also has the other fields, which end the object.
async fn to_piece(
    before: &str,
    mut part: RangeResponse,
    range: &'static MethodDescriptor,
) -> Result<String, Refusal> {
    let pairs =
        to_json(RangeResponse { kvs: std::mem::take(&mut part.kvs), ..Default::default() }, range).await?;
    let pairs = pairs.strip_prefix(BEFORE_PAIRS).and_then(|pairs| pairs.strip_suffix(AFTER_PAIRS));
    let mut text = pairs.map_or_else(String::new, |pairs| [before, pairs].concat());
    if part.header.is_some() {
        text += &to_json(part, range).await?.replacen('{', "],", 1);
    }
    Ok(text)
}

async fn to_json(part: RangeResponse, range: &'static MethodDescriptor) -> Result<String, Refusal> {
    convert(part.encoded_len(), move || schema::response(part.encode_to_vec().into(), range)).await
}
