//! Requests of clients.

use super::jute::{Jute, Malformed, put, put_frame, take};
use super::records::{Acl, ErrorCode, MultiHeader, Zxid};
use bytes::Bytes;
use opcode::*;

/// Numbers of the operations.
#[expect(missing_docs, reason = "the variants of `Request` describe them")]
pub mod opcode {
    pub const CREATE: i32 = 1;
    pub const DELETE: i32 = 2;
    pub const EXISTS: i32 = 3;
    pub const GET_DATA: i32 = 4;
    pub const SET_DATA: i32 = 5;
    pub const GET_ACL: i32 = 6;
    pub const SET_ACL: i32 = 7;
    pub const GET_CHILDREN: i32 = 8;
    pub const SYNC: i32 = 9;
    pub const PING: i32 = 11;
    pub const GET_CHILDREN2: i32 = 12;
    pub const CHECK: i32 = 13;
    pub const MULTI: i32 = 14;
    pub const CREATE2: i32 = 15;
    pub const RECONFIG: i32 = 16;
    pub const CHECK_WATCHES: i32 = 17;
    pub const REMOVE_WATCHES: i32 = 18;
    pub const CREATE_CONTAINER: i32 = 19;
    pub const CREATE_TTL: i32 = 21;
    pub const MULTI_READ: i32 = 22;
    pub const AUTH: i32 = 100;
    pub const SET_WATCHES: i32 = 101;
    pub const SASL: i32 = 102;
    pub const GET_EPHEMERALS: i32 = 103;
    pub const COUNT_DESCENDANTS: i32 = 104;
    pub const SET_WATCHES2: i32 = 105;
    pub const ADD_WATCH: i32 = 106;
    pub const WHO_AM_I: i32 = 107;
    pub const CLOSE: i32 = -11;
    /// A failed operation in the response to a multi.
    pub const ERROR: i32 = -1;

    /// True if the operation goes through the log.
    pub fn is_write(opcode: i32) -> bool {
        matches!(opcode, CREATE | CREATE2 | CREATE_CONTAINER | CREATE_TTL)
            || matches!(opcode, DELETE | SET_DATA | SET_ACL | MULTI | CLOSE)
    }

    /// True if the operation reads at most one node. Between two writes, it can share their command.
    pub fn is_lookup(opcode: i32) -> bool {
        matches!(opcode, EXISTS | GET_DATA | GET_ACL | GET_CHILDREN | GET_CHILDREN2 | SYNC | PING)
    }
}

/// Operations in a [`Request::Multi`].
pub(super) const MULTI_WRITES: &[i32] =
    &[CREATE, CREATE2, CREATE_CONTAINER, CREATE_TTL, DELETE, SET_DATA, CHECK];
/// Operations in a [`Request::MultiRead`].
pub(super) const MULTI_READS: &[i32] = &[GET_DATA, GET_CHILDREN];

/// A request after the handshake.
///
/// `watch` sets a watch that fires once. `version` must be that of the node, or
/// [`ANY_VERSION`](super::ANY_VERSION).
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants share their fields")]
pub enum Request {
    /// Creates a node.
    Create(Create),
    /// Deletes a node without children.
    Delete { path: String, version: i32 },
    /// Returns a node's stat. It also watches a missing node.
    Exists { path: String, watch: bool },
    /// Returns a node's data.
    GetData { path: String, watch: bool },
    /// Replaces a node's data.
    SetData { path: String, data: Option<Bytes>, version: i32 },
    /// Returns a node's ACL.
    GetAcl { path: String },
    /// Replaces a node's ACL. `version` is that of the ACL.
    SetAcl { path: String, acl: Vec<Acl>, version: i32 },
    /// Returns the names of a node's children.
    GetChildren { path: String, watch: bool, with_stat: bool },
    /// Waits until the member has all acknowledged writes.
    Sync { path: String },
    /// Renews the session, like every request.
    Ping,
    /// Compares a node's version, in a multi.
    Check { path: String, version: i32 },
    /// Applies all of its `Create`, `Delete`, `SetData` and `Check`, or none.
    Multi(Vec<Request>),
    /// Executes `GetData`, and `GetChildren` without a stat, on one state.
    MultiRead(Vec<Request>),
    /// Adds an identity to the connection.
    Auth { scheme: String, credential: Bytes },
    /// Continues a [SASL login](crate::sasl).
    Sasl { token: Bytes },
    /// Sets the watches of an earlier connection.
    SetWatches(SetWatches),
    /// Tests for a watch of a `kind`: 1 children, 2 data, 3 any, 4 persistent, 5 recursive.
    CheckWatches { path: String, kind: i32 },
    /// Removes the watches of a `kind`, as in `CheckWatches`.
    RemoveWatches { path: String, kind: i32 },
    /// Sets a lasting watch with a `mode`: 0 persistent, 1 recursive.
    AddWatch { path: String, mode: i32 },
    /// Returns the session's ephemeral nodes whose paths begin with `prefix`.
    GetEphemerals { prefix: String },
    /// Counts all nodes below a node: `getAllChildrenNumber`.
    CountDescendants { path: String },
    /// Returns the identities of the connection.
    WhoAmI,
    /// Ends the session.
    Close,
    /// Another opcode, such as that of `reconfig`.
    Unsupported(i32),
}

/// The creation of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Create {
    /// The operation.
    pub form: CreateForm,
    /// Path of the node, without the number of a sequential one.
    pub path: String,
    /// Its data.
    pub data: Option<Bytes>,
    /// Its ACL.
    pub acl: Vec<Acl>,
    /// Its mode, such as [`Create::EPHEMERAL`].
    pub flags: i32,
}

impl Create {
    /// A node that stays until it is deleted.
    pub const PERSISTENT: i32 = 0;
    /// A node that ends with its session.
    pub const EPHEMERAL: i32 = 1;
    /// A persistent node whose name gets a number.
    pub const SEQUENTIAL: i32 = 2;
    /// An ephemeral node whose name gets a number.
    pub const EPHEMERAL_SEQUENTIAL: i32 = 3;
    /// Mode for [`CreateForm::Container`].
    pub const CONTAINER: i32 = 4;
    /// Mode for [`CreateForm::Ttl`].
    pub const TTL: i32 = 5;
    /// Mode for [`CreateForm::Ttl`], with a number in the name.
    pub const TTL_SEQUENTIAL: i32 = 6;

    /// Returns the plain creation of a node that is open to everybody.
    pub fn new(path: &str, data: Bytes, flags: i32) -> Create {
        Create { form: CreateForm::Plain, path: path.to_owned(), data: Some(data), acl: Acl::open(), flags }
    }
}

/// The four operations that create a node. All but the first return its stat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CreateForm {
    /// `create`.
    Plain,
    /// `create2`.
    WithStat,
    /// A node that ends after its last child.
    Container,
    /// A node that ends if it has no children, and its data was not set for this many milliseconds.
    Ttl(i64),
}

/// The watches of an earlier connection. Those that fire once do so now if they have missed a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SetWatches {
    /// Highest zxid that the client has seen.
    pub zxid: Zxid,
    /// Nodes whose data is watched.
    pub data: Vec<String>,
    /// Watched nodes that were missing.
    pub exist: Vec<String>,
    /// Nodes whose children are watched.
    pub children: Vec<String>,
    /// Nodes with a persistent watch.
    pub persistent: Vec<String>,
    /// Nodes with a recursive watch.
    pub recursive: Vec<String>,
}

impl Request {
    /// Appends the frame.
    pub fn encode(&self, xid: i32, out: &mut Vec<u8>) {
        put_frame(out, |out| {
            put!(out, xid, self.opcode());
            self.put_body(out);
        });
    }

    /// Decodes a frame into its xid and its request.
    ///
    /// # Errors
    /// The bytes end early, or have an invalid field.
    pub fn decode(mut frame: Bytes) -> Result<(i32, Request), Malformed> {
        let xid = take(&mut frame)?;
        let opcode = take(&mut frame)?;
        Ok((xid, Request::take_body(opcode, &mut frame)?))
    }

    /// Returns the xid and the opcode of a frame, without decoding the rest.
    pub(crate) fn decode_header(mut frame: Bytes) -> Result<(i32, i32), Malformed> {
        Ok((take(&mut frame)?, take(&mut frame)?))
    }

    /// True if the request goes through the log.
    pub fn is_write(&self) -> bool {
        opcode::is_write(self.opcode())
    }

    /// Returns the number of the operation.
    pub fn opcode(&self) -> i32 {
        match self {
            Request::Create(create) => match create.form {
                CreateForm::Plain => CREATE,
                CreateForm::WithStat => CREATE2,
                CreateForm::Container => CREATE_CONTAINER,
                CreateForm::Ttl(_) => CREATE_TTL,
            },
            Request::Delete { .. } => DELETE,
            Request::Exists { .. } => EXISTS,
            Request::GetData { .. } => GET_DATA,
            Request::SetData { .. } => SET_DATA,
            Request::GetAcl { .. } => GET_ACL,
            Request::SetAcl { .. } => SET_ACL,
            Request::GetChildren { with_stat: false, .. } => GET_CHILDREN,
            Request::GetChildren { with_stat: true, .. } => GET_CHILDREN2,
            Request::Sync { .. } => SYNC,
            Request::Ping => PING,
            Request::Check { .. } => CHECK,
            Request::Multi(_) => MULTI,
            Request::MultiRead(_) => MULTI_READ,
            Request::Auth { .. } => AUTH,
            Request::Sasl { .. } => SASL,
            Request::SetWatches(set) if set.persistent.is_empty() && set.recursive.is_empty() => SET_WATCHES,
            Request::SetWatches(_) => SET_WATCHES2,
            Request::CheckWatches { .. } => CHECK_WATCHES,
            Request::RemoveWatches { .. } => REMOVE_WATCHES,
            Request::AddWatch { .. } => ADD_WATCH,
            Request::GetEphemerals { .. } => GET_EPHEMERALS,
            Request::CountDescendants { .. } => COUNT_DESCENDANTS,
            Request::WhoAmI => WHO_AM_I,
            Request::Close => CLOSE,
            Request::Unsupported(opcode) => *opcode,
        }
    }

    fn put_body(&self, out: &mut Vec<u8>) {
        match self {
            Request::Create(Create { form, path, data, acl, flags }) => {
                put!(out, path, data, acl, flags);
                if let CreateForm::Ttl(ttl_ms) = form {
                    ttl_ms.put(out);
                }
            }
            Request::Delete { path, version: number }
            | Request::Check { path, version: number }
            | Request::CheckWatches { path, kind: number }
            | Request::RemoveWatches { path, kind: number }
            | Request::AddWatch { path, mode: number } => put!(out, path, number),
            Request::Exists { path, watch }
            | Request::GetData { path, watch }
            | Request::GetChildren { path, watch, .. } => put!(out, path, watch),
            Request::SetData { path, data, version } => put!(out, path, data, version),
            Request::SetAcl { path, acl, version } => put!(out, path, acl, version),
            Request::GetAcl { path }
            | Request::Sync { path }
            | Request::GetEphemerals { prefix: path }
            | Request::CountDescendants { path } => path.put(out),
            Request::Multi(operations) | Request::MultiRead(operations) => {
                for operation in operations {
                    MultiHeader::new(operation.opcode(), ErrorCode(-1)).put(out);
                    operation.put_body(out);
                }
                MultiHeader::END.put(out);
            }
            Request::Auth { scheme, credential } => put!(out, 0_i32, scheme, credential),
            Request::Sasl { token } => token.put(out),
            Request::SetWatches(set) => {
                put!(out, set.zxid, set.data, set.exist, set.children);
                if self.opcode() == SET_WATCHES2 {
                    put!(out, set.persistent, set.recursive);
                }
            }
            Request::Ping | Request::WhoAmI | Request::Close | Request::Unsupported(_) => {}
        }
    }

    fn take_body(opcode: i32, input: &mut Bytes) -> Result<Request, Malformed> {
        Ok(match opcode {
            CREATE | CREATE2 | CREATE_CONTAINER | CREATE_TTL => Request::Create(Create {
                path: take(input)?,
                data: take(input)?,
                acl: take(input)?,
                flags: take(input)?,
                form: match opcode {
                    CREATE => CreateForm::Plain,
                    CREATE2 => CreateForm::WithStat,
                    CREATE_CONTAINER => CreateForm::Container,
                    _ => CreateForm::Ttl(take(input)?),
                },
            }),
            DELETE => Request::Delete { path: take(input)?, version: take(input)? },
            EXISTS => Request::Exists { path: take(input)?, watch: take(input)? },
            GET_DATA => Request::GetData { path: take(input)?, watch: take(input)? },
            SET_DATA => Request::SetData { path: take(input)?, data: take(input)?, version: take(input)? },
            GET_ACL => Request::GetAcl { path: take(input)? },
            SET_ACL => Request::SetAcl { path: take(input)?, acl: take(input)?, version: take(input)? },
            GET_CHILDREN | GET_CHILDREN2 => Request::GetChildren {
                path: take(input)?,
                watch: take(input)?,
                with_stat: opcode == GET_CHILDREN2,
            },
            SYNC => Request::Sync { path: take(input)? },
            PING => Request::Ping,
            CHECK => Request::Check { path: take(input)?, version: take(input)? },
            MULTI => Request::Multi(take_operations(MULTI_WRITES, input)?),
            MULTI_READ => Request::MultiRead(take_operations(MULTI_READS, input)?),
            AUTH => {
                let _unused: i32 = take(input)?;
                Request::Auth { scheme: take(input)?, credential: take(input)? }
            }
            SET_WATCHES | SET_WATCHES2 => Request::SetWatches(SetWatches {
                zxid: take(input)?,
                data: take(input)?,
                exist: take(input)?,
                children: take(input)?,
                persistent: if opcode == SET_WATCHES2 { take(input)? } else { Vec::new() },
                recursive: if opcode == SET_WATCHES2 { take(input)? } else { Vec::new() },
            }),
            CHECK_WATCHES => Request::CheckWatches { path: take(input)?, kind: take(input)? },
            REMOVE_WATCHES => Request::RemoveWatches { path: take(input)?, kind: take(input)? },
            ADD_WATCH => Request::AddWatch { path: take(input)?, mode: take(input)? },
            GET_EPHEMERALS => Request::GetEphemerals { prefix: take(input)? },
            COUNT_DESCENDANTS => Request::CountDescendants { path: take(input)? },
            SASL => Request::Sasl { token: take::<Option<Bytes>>(input)?.unwrap_or_default() },
            WHO_AM_I => Request::WhoAmI,
            CLOSE => Request::Close,
            other => Request::Unsupported(other),
        })
    }
}

fn take_operations(allowed: &[i32], input: &mut Bytes) -> Result<Vec<Request>, Malformed> {
    let mut operations = Vec::new();
    while let Some(opcode) = MultiHeader::take_opcode(input)? {
        if !allowed.contains(&opcode) {
            return Err(Malformed("a multi cannot have this operation"));
        }
        operations.push(Request::take_body(opcode, input)?);
    }
    Ok(operations)
}
