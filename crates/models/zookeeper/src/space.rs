//! The writes that a cluster accepts while it is short of space.
//!
//! Clients take every error code for final: after `QuotaExceeded`, Kafka never tries to elect its controller
//! again. So a write without space gets no reply. It loses its connection, after which clients do retry.

use crate::Command;
use crate::protocol::{Create, CreateForm, Request};
use bytes::Bytes;
use synod_replica::disk_space::Growth;

/// Shortens an encoded command to the requests before the first one that `has_space` refuses. Returns `None`
/// if none is left. Sessions are always admitted, because a client needs one to delete nodes.
pub fn admit(command: Bytes, has_space: impl Fn(Growth) -> bool) -> Option<Bytes> {
    let Some(Ok(mut decoded)) = Command::from_log(&command) else { return Some(command) };
    let Command::Write { frames, .. } = &mut decoded else { return Some(command) };
    let is_refused =
        |frame: &Bytes| Request::decode(frame.clone()).is_ok_and(|(_, request)| !has_space(growth(&request)));
    match frames.iter().position(is_refused) {
        None => Some(command),
        Some(0) => None,
        Some(count) => {
            frames.truncate(count);
            Some(decoded.to_log())
        }
    }
}

/// Locks and elections need ephemeral nodes, containers as their parents, and epochs in existing nodes.
fn growth(request: &Request) -> Growth {
    let len = |data: &Option<Bytes>| data.as_ref().map_or(0, Bytes::len);
    match request {
        Request::Create(Create { path, data, acl, flags, form })
            if *form == CreateForm::Container
                || matches!(*flags, Create::EPHEMERAL | Create::EPHEMERAL_SEQUENTIAL) =>
        {
            let acl_bytes: u64 = acl.iter().map(|entry| crate::acl::entry_bytes(&entry.id)).sum();
            Growth::of_record(path.len() + len(data) + acl_bytes as usize)
        }
        Request::SetData { path, data, .. } => Growth::of_record(path.len() + len(data)),
        Request::Create(_) | Request::SetAcl { .. } => Growth::Data,
        Request::Multi(requests) => requests.iter().map(growth).sum(),
        _ => Growth::None,
    }
}
