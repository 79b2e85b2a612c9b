//! The limited records that a command creates, and the writes that a cluster accepts while it is short of
//! space.
//!
//! Clients take every error code for final: after `QuotaExceeded`, Kafka never tries to elect its controller
//! again. So a write without space gets no reply. It loses its connection, after which clients do retry.

use crate::Command;
use crate::protocol::{Create, CreateForm, Request, SessionId, opcode};
use bytes::Bytes;
use synod_replica::disk_space::Growth;

/// A kind of record whose number clients share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limited {
    /// A session.
    Session,
    /// A container, or a node with a TTL.
    TimedNode,
}

/// Returns the kind of limited records that an encoded command may create, if any.
pub fn creates(command: &Bytes) -> Option<Limited> {
    match Command::from_log(command)?.ok()? {
        Command::Connect { session, .. } => (session == SessionId::default()).then_some(Limited::Session),
        Command::Claim { .. } => Some(Limited::Session),
        Command::Write { frames, .. } => {
            frames.iter().any(may_create_timed_node).then_some(Limited::TimedNode)
        }
        _ => None,
    }
}

/// Shortens an encoded command to the requests before the first one that `has_space` refuses. Returns `None`
/// if none is left. Sessions are always admitted, because a client needs one to delete nodes.
///
/// For the creation of an ephemeral node, `has_space` also gets its session.
pub fn admit(command: Bytes, has_space: impl Fn(Growth, Option<SessionId>) -> bool) -> Option<Bytes> {
    let Some(Ok(mut decoded)) = Command::from_log(&command) else { return Some(command) };
    let Command::Write { attachment, frames, .. } = &mut decoded else { return Some(command) };
    let is_refused = |frame: &Bytes| {
        let Ok((_, request)) = Request::decode(frame.clone()) else { return false };
        !has_space(growth(&request), is_ephemeral(&request).then_some(attachment.session))
    };
    match frames.iter().position(is_refused) {
        None => Some(command),
        Some(0) => None,
        Some(count) => {
            frames.truncate(count);
            Some(decoded.to_log())
        }
    }
}

/// Avoids decoding the request, because this runs for every write.
fn may_create_timed_node(frame: &Bytes) -> bool {
    let opcodes = [opcode::CREATE_CONTAINER, opcode::CREATE_TTL, opcode::MULTI].map(i32::to_be_bytes);
    opcodes.iter().any(|opcode| frame.get(4..8) == Some(opcode))
}

fn is_ephemeral(request: &Request) -> bool {
    matches!(request, Request::Create(Create { flags: Create::EPHEMERAL | Create::EPHEMERAL_SEQUENTIAL, .. }))
}

/// Locks and elections need ephemeral nodes, containers as their parents, and epochs in existing nodes.
fn growth(request: &Request) -> Growth {
    let len = |data: &Option<Bytes>| data.as_ref().map_or(0, Bytes::len);
    match request {
        Request::Create(Create { path, data, acl, form, .. })
            if *form == CreateForm::Container || is_ephemeral(request) =>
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
