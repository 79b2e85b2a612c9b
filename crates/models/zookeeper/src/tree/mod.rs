//! The replicated state: a tree of nodes, and the sessions of clients.
//!
//! Nodes are in the ordered map, so a large tree needs no memory. Sessions are also in memory.
//!
//! A session is a [lease](synod_replica::leases) with the session's id. Each connection of a session begins
//! with a command, which gives it the next [`Attachment`](crate::Attachment). Only the latest may write. So a
//! late write of an earlier connection is applied before the new connection's first request, or never.
//!
//! Containers and nodes with a TTL have a *timer* while they have no children: a lease with a negative id.

mod changes;
mod children;
mod draft;
mod import;
mod layout;
mod lookups;
mod lost_history;
mod reads;
mod saved;
mod sessions;
mod store;

pub(crate) use changes::{Change, Changes};
pub use children::ListPart;
pub(crate) use children::LongList;
pub(crate) use layout::Record;
pub use layout::{CONTAINER_DELAY, PREFIX};
pub(crate) use lookups::Lookups;
pub use lost_history::LostHistory;
pub(crate) use reads::LIST_PART_BYTES;
pub use saved::SavedNode;
pub use sessions::SessionInfo;

use crate::command::{Applied, Command, TAG, Written};
use crate::limits::Limit;
use crate::protocol::{ErrorCode, Request, Response, SessionId, opcode};
use bytes::Bytes;
use children::ChildCache;
use draft::{Draft, Writer};
use import::Import;
use layout::{IMPORT, META, Meta, Session};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::RangeInclusive;
use synod_protocols::Wire;
use synod_replica::Versions;
use synod_replica::leases::{LeaseOwner, LeaseTerm, Leases};
use synod_replica::model::{Context, DataModel, Digest, ModelError, ModelId, SharedMap, Table, View};

pub(crate) const IMPORTING: &str = "an import has not finished";
pub(crate) const DETACHED: &str = "the session has ended or moved";

/// Maximum size of what the lookups in one command read, in bytes. The command ends before a further one.
const LOOKUP_BYTES_MAX: usize = 64 << 10;

/// Number of records that an operation visits: it reads and writes a node and its parent.
const OPERATION_RECORDS: u64 = 4;

/// ZooKeeper's data model. Its public reads ignore ACLs, and fail only if the map does.
///
/// It has no nodes before its first session or import, not even the root.
#[derive(Debug)]
pub struct Tree {
    table: Table,
    meta: Meta,
    /// `meta` as the table has it.
    stored_meta: Meta,
    sessions: BTreeMap<SessionId, Session>,
    import: Import,
    child_cache: RefCell<ChildCache>,
    /// Changes that the service has not taken yet. `None` while it has no connections.
    changes: Option<Changes>,
}

/// Reason why a request has no response.
pub(crate) enum Failure {
    Refused(ErrorCode),
    Limit(Limit),
    State(ModelError),
}

impl From<Limit> for Failure {
    fn from(limit: Limit) -> Failure {
        Failure::Limit(limit)
    }
}

impl From<ErrorCode> for Failure {
    fn from(code: ErrorCode) -> Failure {
        Failure::Refused(code)
    }
}

impl From<ModelError> for Failure {
    fn from(error: ModelError) -> Failure {
        Failure::State(error)
    }
}

/// Separates a failure of the state from the reply to the client.
pub(crate) fn separate<T>(result: Result<T, Failure>) -> Result<Result<T, ErrorCode>, ModelError> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Failure::Refused(code)) => Ok(Err(code)),
        Err(Failure::Limit(limit)) => Ok(Err(limit.error())),
        Err(Failure::State(error)) => Err(error),
    }
}

/// Returns the limit that has refused a request, if any.
pub(crate) fn limit_of<T>(result: &Result<T, Failure>) -> Option<Limit> {
    if let Err(Failure::Limit(limit)) = result { Some(*limit) } else { None }
}

impl DataModel for Tree {
    const TAGS: RangeInclusive<u8> = TAG..=TAG;
    const PREFIXES: RangeInclusive<u8> = PREFIX..=PREFIX;

    /// The [service](crate::service) reads the tree itself, between the events before and after the read.
    type Query = Infallible;
    type Answer = Infallible;
    type Response = Applied;

    fn open(map: SharedMap) -> Result<Tree, ModelError> {
        let table = Table::open(map, PREFIX)?;
        let meta = Meta::default();
        let (sessions, child_cache) = Default::default();
        let mut tree = Tree {
            table,
            meta,
            stored_meta: meta,
            sessions,
            import: Import::default(),
            child_cache,
            changes: None,
        };
        tree.load()?;
        Ok(tree)
    }

    fn reload(&mut self) -> Result<(), ModelError> {
        self.child_cache.take();
        self.changes.iter_mut().for_each(Changes::lose);
        self.table.reload()?;
        self.load()
    }

    fn required_version(command: &Bytes) -> Option<u8> {
        if let Command::Write { frames, caller, .. } = Command::from_log(command)?.ok()? {
            for frame in frames {
                let (_, request) = Request::decode(frame).ok()?;
                if matches!(request, Request::Unsupported(_)) {
                    return None;
                }
            }
            if caller.withholds_digests() {
                return Some(Versions::SECOND);
            }
        }
        Some(Versions::FIRST)
    }

    fn apply(&mut self, context: &Context, command: Bytes) -> Result<Applied, ModelError> {
        let Some(Ok(command)) = Command::from_log(&command) else {
            return Ok(Applied::Refused("the command is malformed"));
        };
        Ok(match command {
            Command::Write { users_revision, .. } | Command::Import { users_revision, .. }
                if users_revision != context.cluster.users_revision =>
            {
                Applied::UsersChanged
            }
            Command::Connect { .. } | Command::Write { .. } if self.is_importing() => {
                Applied::Refused(IMPORTING)
            }
            Command::Write { attachment, .. }
            | Command::Claim { attachment }
            | Command::Reject { attachment }
                if !self.is_attached(attachment) =>
            {
                Applied::Refused(DETACHED)
            }
            Command::Connect { session, password_hash, timeout_ms, last_zxid } => {
                self.connect(context, session, &password_hash, timeout_ms, last_zxid)?
            }
            Command::Claim { attachment } => self.claim(context, attachment.session)?,
            Command::Write { attachment, caller, limits, frames, .. } => {
                let writer = Writer { session: attachment.session, caller: &caller, limits };
                Applied::Written(self.run_all(context, &writer, frames)?)
            }
            Command::Reject { attachment } => {
                self.end_session(context, attachment.session).map(|()| Applied::Done)?
            }
            Command::BeginTerm { term } => {
                self.table.leases_mut().begin(term);
                Applied::Done
            }
            Command::Expire { term, due } => self.expire(context, term, due).map(|()| Applied::Done)?,
            Command::Import { id, step, .. } => Applied::Import(self.import(context, id, step)?),
        })
    }

    fn prefetch(&self, command: &Bytes) {
        if let Some(Ok(Command::Write { frames, .. })) = Command::from_log(command) {
            frames
                .into_iter()
                .flat_map(Request::decode)
                .for_each(|(_, request)| self.prefetch_nodes(&request));
        }
    }

    fn query(&self, query: Infallible) -> Result<Infallible, ModelError> {
        match query {}
    }

    fn commit(&mut self) -> Result<(), ModelError> {
        if self.meta != self.stored_meta {
            self.table.put(META, self.meta.to_bytes());
            self.stored_meta = self.meta;
        }
        self.table.commit()
    }

    fn uncommitted_bytes(&self) -> usize {
        self.table.uncommitted_bytes()
    }

    fn lease_owners(&mut self, visit: &mut dyn FnMut(&mut dyn LeaseOwner)) {
        visit(self);
    }

    fn digest(&self, view: &View) -> Digest {
        self.table.digest(view)
    }

    fn response_bytes(applied: &Applied) -> usize {
        let Applied::Written(all) = applied else { return 0 };
        all.iter().flat_map(|written| &written.result).map(Response::bytes).sum()
    }
}

impl LeaseOwner for Tree {
    fn model(&self) -> ModelId {
        Tree::ID
    }

    fn leases(&mut self) -> &mut Leases {
        self.table.leases_mut()
    }

    fn begin_command(&self, term: LeaseTerm) -> Bytes {
        Command::BeginTerm { term }.to_log()
    }

    fn expire_command(&self, term: LeaseTerm, due: Vec<(i64, u64)>, _: u64) -> Bytes {
        Command::Expire { term, due }.to_log()
    }
}

impl Tree {
    /// Returns the number of records that an encoded command visits. It needs no trial, because operations
    /// visit only a node and its parent, and the service proposes no lists of children.
    pub fn cost(&self, command: &Bytes) -> u64 {
        let ephemerals = |id| self.sessions.get(&id).map_or(0, |session| session.ephemerals);
        let operations = match Command::from_log(command) {
            Some(Ok(Command::Reject { attachment })) => ephemerals(attachment.session),
            Some(Ok(Command::Write { attachment, frames, .. })) => {
                let count = |frame: Bytes| match Request::decode_header(frame.clone()) {
                    Ok((_, opcode::CLOSE)) => ephemerals(attachment.session),
                    Ok((_, opcode::MULTI)) => match Request::decode(frame) {
                        Ok((_, Request::Multi(operations))) => operations.len() as u64,
                        _ => 1,
                    },
                    _ => 1,
                };
                frames.into_iter().map(count).sum()
            }
            _ => 0,
        };
        operations * OPERATION_RECORDS
    }

    /// Returns the leases of the sessions and timers.
    pub fn leases(&self) -> &Leases {
        self.table.leases()
    }

    /// Returns the changes since the last call. Records further ones only if they are wanted.
    pub(crate) fn take_changes(&mut self, wants_more: bool) -> Changes {
        std::mem::replace(&mut self.changes, wants_more.then(Changes::default)).unwrap_or_default()
    }

    fn load(&mut self) -> Result<(), ModelError> {
        self.meta = self.table.get(META)?.map(layout::decode).transpose()?.unwrap_or_default();
        self.stored_meta = self.meta;
        self.import = self.table.get(IMPORT)?.map(layout::decode).transpose()?.unwrap_or_default();
        self.load_sessions()
    }

    fn run_all(
        &mut self,
        context: &Context,
        writer: &Writer<'_>,
        frames: Vec<Bytes>,
    ) -> Result<Vec<Written>, ModelError> {
        let mut all = Vec::with_capacity(frames.len());
        let mut room = writer.limits.result_bytes_max.min(LOOKUP_BYTES_MAX as u64) as usize;
        for frame in frames {
            let result = match Request::decode(frame) {
                Err(_) => Err(ErrorCode::MARSHALLING),
                _ if !self.sessions.contains_key(&writer.session) => Err(ErrorCode::SESSION_EXPIRED),
                Ok((_, request)) if opcode::is_lookup(request.opcode()) => {
                    let Some(result) = self.lookups(writer.caller).execute_within(&request, &mut room)?
                    else {
                        break;
                    };
                    result
                }
                Ok((_, request)) => {
                    let written = self.write(context, writer, request)?;
                    // Its connection may propose it again with a digest, and must keep the order.
                    let may_repeat =
                        !written.permitted_digests.is_empty() && writer.caller.withholds_digests();
                    all.push(written);
                    if may_repeat {
                        break;
                    }
                    continue;
                }
            };
            all.push(self.written(result));
        }
        Ok(all)
    }

    fn write(
        &mut self,
        context: &Context,
        writer: &Writer<'_>,
        request: Request,
    ) -> Result<Written, ModelError> {
        let mut draft = Draft::new(self, context);
        let zxid = self.zxid();
        let result = match request {
            Request::Close => {
                self.end_session(context, writer.session)?;
                return Ok(self.written(Ok(Response::Empty)));
            }
            Request::Multi(operations) => {
                let count = operations.len();
                let mut results = Vec::new();
                for (position, operation) in operations.into_iter().enumerate() {
                    let result = draft.execute(writer, operation);
                    match (limit_of(&result), separate(result)?) {
                        (limit, Err(error)) => {
                            let results = context.is_answered.then(|| failed_multi(count, position, error));
                            return Ok(Written {
                                zxid,
                                result: Ok(results.unwrap_or(Response::Empty)),
                                limit,
                                permitted_digests: draft.permitted_digests,
                            });
                        }
                        (_, result) => results.extend(context.is_answered.then_some(result)),
                    }
                }
                Ok(Response::Multi(results))
            }
            request => draft.execute(writer, request),
        };
        let permitted_digests = std::mem::take(&mut draft.permitted_digests);
        if result.is_ok() {
            self.store(draft.finish());
        }
        Ok(Written {
            zxid: self.zxid(),
            limit: limit_of(&result),
            result: separate(result)?,
            permitted_digests,
        })
    }

    fn written(&self, result: Result<Response, ErrorCode>) -> Written {
        Written { zxid: self.zxid(), result, limit: None, permitted_digests: Vec::new() }
    }
}

fn failed_multi(count: usize, failed: usize, error: ErrorCode) -> Response {
    let mut results = vec![Err(ErrorCode::OK); failed];
    results.push(Err(error));
    results.resize(count, Err(ErrorCode::RUNTIME_INCONSISTENCY));
    Response::Multi(results)
}
