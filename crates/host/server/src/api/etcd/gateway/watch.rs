//! Revisions of any size as one line of JSON. The gateway asks for fragments, and joins them.

use super::call::Responses;
use super::{convert, schema};
use bytes::Bytes;
use prost::Message;
use prost_reflect::MethodDescriptor;
use std::mem;
use synod_etcd::Refusal;
use synod_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use synod_etcd::proto::etcdserverpb::{WatchRequest, WatchResponse};
use synod_etcd::service::decode;

/// Size from which a line is sent in several chunks, in bytes. Some clients take each chunk for a line.
const CHUNK_BYTES: usize = 8 << 20;
/// The JSON around the events of a response without other fields. They are the last field of any other.
const BEFORE_EVENTS: &str = r#"{"events":["#;
const AFTER_EVENTS: &str = "]}";

/// Joins the fragments of a watch stream.
#[derive(Default)]
pub(super) struct Joiner {
    /// True if a line has been begun.
    is_in_line: bool,
}

impl Joiner {
    /// Makes all watchers of a call ask for fragments, unless it is no watch or its client takes fragments.
    pub(super) fn of(method: &MethodDescriptor, requests: &mut Vec<Bytes>) -> Option<Joiner> {
        if method.name() != "Watch" {
            return None;
        }
        let fragmented = requests.iter().map(|request| {
            let mut request = WatchRequest::decode(request.clone()).ok()?;
            if let Some(RequestUnion::CreateRequest(create)) = &mut request.request_union
                && mem::replace(&mut create.fragment, true)
            {
                return None;
            }
            Some(request.encode_to_vec().into())
        });
        *requests = fragmented.collect::<Option<_>>()?;
        Some(Joiner::default())
    }

    /// Returns the next line, or a chunk of it. Returns `None` after the last one.
    pub(super) async fn next(
        &mut self,
        responses: &mut Responses,
        method: &'static MethodDescriptor,
    ) -> Result<Option<String>, Refusal> {
        let mut chunk = String::new();
        while let Some(message) = responses.next().await? {
            let bytes = message.len();
            let mut part = decode::<WatchResponse>(message)?;
            let is_last = !mem::take(&mut part.fragment);
            let is_first = !mem::replace(&mut self.is_in_line, !is_last);
            if !is_first {
                part = WatchResponse { events: part.events, ..WatchResponse::default() };
            }

            let json = convert(bytes, move || schema::response(part.encode_to_vec().into(), method)).await?;
            let (before, json) = match is_first {
                true => (r#"{"result":"#, &json[..]),
                false => (",", json.strip_prefix(BEFORE_EVENTS).expect("a fragment has events")),
            };
            let (json, after) = match is_last {
                true => (json, "}\n"),
                false => (json.strip_suffix(AFTER_EVENTS).expect("a fragment ends with its events"), ""),
            };
            chunk.extend([before, json, after]);
            if is_last || chunk.len() >= CHUNK_BYTES {
                return Ok(Some(chunk));
            }
        }
        Ok(None)
    }
}
