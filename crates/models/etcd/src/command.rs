//! Commands in the replicated log, and their outcomes.
//!
//! A command is encoded as one byte for its kind, followed by the request. The client's own bytes never
//! enter the log, because they may have fields that this release ignores and the next one reads.
//!
//! | byte | request |
//! |---|---|
//! | 1 | `PutRequest` |
//! | 2 | `DeleteRangeRequest` |
//! | 3 | `TxnRequest` |
//! | 4 | `CompactionRequest` |
//! | 5 | `LeaseGrantRequest` |
//! | 6 | `LeaseRevokeRequest` |
//! | 7 | `LeaseBegin`, which no client sends |
//! | 8 | `LeaseExpire`, which no client sends |

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use crate::proto::etcdserverpb::{
    AuthEnableResponse, CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, PutRequest, PutResponse,
    RequestOp, ResponseHeader, TxnRequest, TxnResponse, request_op,
};
use crate::proto::synodpb::{LeaseBegin, LeaseExpire};
use crate::refusal::{Code, Refusal};

/// Kind of request in a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum CommandKind {
    /// A `PutRequest`.
    Put = 1,
    /// A `DeleteRangeRequest`.
    DeleteRange = 2,
    /// A `TxnRequest`.
    Txn = 3,
    /// A `CompactionRequest`.
    Compact = 4,
    /// A `LeaseGrantRequest`.
    LeaseGrant = 5,
    /// A `LeaseRevokeRequest`.
    LeaseRevoke = 6,
    /// A `LeaseBegin`, which no client sends.
    LeaseBegin = 7,
    /// A `LeaseExpire`, which no client sends.
    LeaseExpire = 8,
}

impl CommandKind {
    /// First byte of an encoded command of this kind.
    pub const fn tag(self) -> u8 {
        self as u8
    }

    /// Returns the kind with this first byte.
    pub const fn from_tag(tag: u8) -> Option<Self> {
        match tag {
            1 => Some(Self::Put),
            2 => Some(Self::DeleteRange),
            3 => Some(Self::Txn),
            4 => Some(Self::Compact),
            5 => Some(Self::LeaseGrant),
            6 => Some(Self::LeaseRevoke),
            7 => Some(Self::LeaseBegin),
            8 => Some(Self::LeaseExpire),
            _ => None,
        }
    }
}

/// A write request of a client.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Writes one key.
    Put(PutRequest),
    /// Deletes keys.
    DeleteRange(DeleteRangeRequest),
    /// Evaluates comparisons, then executes one of two lists of operations.
    Txn(TxnRequest),
    /// Compacts the history.
    Compact(CompactionRequest),
    /// Creates a lease. Its id must not be 0.
    LeaseGrant(LeaseGrantRequest),
    /// Ends a lease and deletes its keys.
    LeaseRevoke(LeaseRevokeRequest),
    /// Begins the term of a leader that counts the leases' time.
    LeaseBegin(LeaseBegin),
    /// Ends leases that were not renewed in time, if the leader's term has not ended.
    LeaseExpire(LeaseExpire),
}

impl Command {
    /// Decodes a command from the log. Keys and values share the memory of `bytes`.
    ///
    /// # Errors
    /// If `bytes` is not a valid command, or if its messages are nested more than 100 levels deep, the limit
    /// of protobuf.
    pub fn decode(mut bytes: Bytes) -> Result<Self, Refusal> {
        if bytes.is_empty() {
            return Err(Refusal::new(
                Code::InvalidArgument,
                "the command is empty: it must begin with its kind",
            ));
        }
        let tag = bytes.get_u8();
        let kind = CommandKind::from_tag(tag).ok_or_else(|| {
            Refusal::new(
                Code::InvalidArgument,
                format!(
                    "unknown kind of command {tag}: this member may be older than the one that proposed it; \
                     upgrade it"
                ),
            )
        })?;
        Self::decode_request(kind, bytes)
    }

    /// Decodes a client's request. Keys and values share the memory of `request`.
    ///
    /// # Errors
    /// If `request` is not a valid message of this kind.
    pub fn decode_request(kind: CommandKind, request: Bytes) -> Result<Self, Refusal> {
        match kind {
            CommandKind::Put => PutRequest::decode(request).map(Self::Put),
            CommandKind::DeleteRange => DeleteRangeRequest::decode(request).map(Self::DeleteRange),
            CommandKind::Txn => TxnRequest::decode(request).map(Self::Txn),
            CommandKind::Compact => CompactionRequest::decode(request).map(Self::Compact),
            CommandKind::LeaseGrant => LeaseGrantRequest::decode(request).map(Self::LeaseGrant),
            CommandKind::LeaseRevoke => LeaseRevokeRequest::decode(request).map(Self::LeaseRevoke),
            CommandKind::LeaseBegin => LeaseBegin::decode(request).map(Self::LeaseBegin),
            CommandKind::LeaseExpire => LeaseExpire::decode(request).map(Self::LeaseExpire),
        }
        .map_err(|error| {
            let text = format!("the request is not a {kind:?} message: {error}");
            // The decoder tells the kind of an error only in its text.
            match kind == CommandKind::Txn && text.contains("recursion limit") {
                true => Refusal::TXN_TOO_DEEP,
                false => Refusal::new(Code::InvalidArgument, text),
            }
        })
    }

    /// Encodes a command for the log.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(1 + self.request_len());
        out.put_u8(self.kind().tag());
        match self {
            Self::Put(request) => request.encode(&mut out),
            Self::DeleteRange(request) => request.encode(&mut out),
            Self::Txn(request) => request.encode(&mut out),
            Self::Compact(request) => request.encode(&mut out),
            Self::LeaseGrant(request) => request.encode(&mut out),
            Self::LeaseRevoke(request) => request.encode(&mut out),
            Self::LeaseBegin(request) => request.encode(&mut out),
            Self::LeaseExpire(request) => request.encode(&mut out),
        }
        .expect("a buffer that grows has room");
        out.freeze()
    }

    /// Returns the kind of request.
    pub fn kind(&self) -> CommandKind {
        match self {
            Self::Put(_) => CommandKind::Put,
            Self::DeleteRange(_) => CommandKind::DeleteRange,
            Self::Txn(_) => CommandKind::Txn,
            Self::Compact(_) => CommandKind::Compact,
            Self::LeaseGrant(_) => CommandKind::LeaseGrant,
            Self::LeaseRevoke(_) => CommandKind::LeaseRevoke,
            Self::LeaseBegin(_) => CommandKind::LeaseBegin,
            Self::LeaseExpire(_) => CommandKind::LeaseExpire,
        }
    }

    /// Length of the encoded request in bytes, without the kind.
    pub fn request_len(&self) -> usize {
        match self {
            Self::Put(request) => request.encoded_len(),
            Self::DeleteRange(request) => request.encoded_len(),
            Self::Txn(request) => request.encoded_len(),
            Self::Compact(request) => request.encoded_len(),
            Self::LeaseGrant(request) => request.encoded_len(),
            Self::LeaseRevoke(request) => request.encoded_len(),
            Self::LeaseBegin(request) => request.encoded_len(),
            Self::LeaseExpire(request) => request.encoded_len(),
        }
    }

    /// True for a transaction without writes in either branch. `Store::read_txn` can answer it without the
    /// log.
    pub fn is_read_only(&self) -> bool {
        match self {
            Self::Txn(txn) => txn_is_read_only(txn),
            _ => false,
        }
    }
}

pub(crate) fn txn_is_read_only(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|RequestOp { request }| match request {
        None | Some(request_op::Request::RequestRange(_)) => true,
        Some(request_op::Request::RequestTxn(nested)) => txn_is_read_only(nested),
        Some(request_op::Request::RequestPut(_) | request_op::Request::RequestDeleteRange(_)) => false,
    })
}

/// Response to a command. Its header only has the revision; the server sets the other fields through
/// [`Response::header_mut`].
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// Response to a put.
    Put(PutResponse),
    /// Response to a deletion.
    DeleteRange(DeleteRangeResponse),
    /// Response to a transaction.
    Txn(TxnResponse),
    /// Response to a compaction.
    Compact(CompactionResponse),
    /// Response to the grant of a lease.
    LeaseGrant(LeaseGrantResponse),
    /// Response to the revocation of a lease, and to the commands about leases that no client sends.
    LeaseRevoke(LeaseRevokeResponse),
    /// Response to a change of users and roles. All of them have only a header.
    Auth(AuthEnableResponse),
}

/// Outcome of a command: a response, or a refusal that changed nothing. It is the same on all replicas.
pub type Outcome = Result<Response, Refusal>;

/// Returns the length of an encoded message in bytes.
pub fn message_len(message: &impl Message) -> usize {
    message.encoded_len()
}

impl Response {
    /// Returns the header, creating it if it is missing.
    pub fn header_mut(&mut self) -> &mut ResponseHeader {
        match self {
            Self::Put(response) => &mut response.header,
            Self::DeleteRange(response) => &mut response.header,
            Self::Txn(response) => &mut response.header,
            Self::Compact(response) => &mut response.header,
            Self::LeaseGrant(response) => &mut response.header,
            Self::LeaseRevoke(response) => &mut response.header,
            Self::Auth(response) => &mut response.header,
        }
        .get_or_insert_default()
    }

    /// Length of the encoded message in bytes.
    pub fn message_len(&self) -> usize {
        match self {
            Self::Put(response) => response.encoded_len(),
            Self::DeleteRange(response) => response.encoded_len(),
            Self::Txn(response) => response.encoded_len(),
            Self::Compact(response) => response.encoded_len(),
            Self::LeaseGrant(response) => response.encoded_len(),
            Self::LeaseRevoke(response) => response.encoded_len(),
            Self::Auth(response) => response.encoded_len(),
        }
    }

    /// Appends the encoded message for the client.
    pub fn encode_message(&self, out: &mut BytesMut) {
        match self {
            Self::Put(response) => response.encode(out),
            Self::DeleteRange(response) => response.encode(out),
            Self::Txn(response) => response.encode(out),
            Self::Compact(response) => response.encode(out),
            Self::LeaseGrant(response) => response.encode(out),
            Self::LeaseRevoke(response) => response.encode(out),
            Self::Auth(response) => response.encode(out),
        }
        .expect("a buffer that grows has room");
    }
}
