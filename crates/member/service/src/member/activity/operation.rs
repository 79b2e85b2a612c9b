//! A common description of the requests of all APIs.

use crate::member::{Request, consul, etcd, http};
use prost::encoding::{WireType, decode_key, decode_varint};
use std::fmt;
use synod_api::activity::Api;
use synod_consul::api::Operation as ConsulOperation;
use synod_consul::{Command, Op, Query, Verb};
use synod_etcd::service::RpcKind;
use synod_zookeeper::protocol::opcode;

/// Maximum length of a recorded key, in bytes. The rest is dropped.
const KEY_BYTES_MAX: usize = 95;
/// Maximum number of segments in a prefix.
const SEGMENTS_MAX: usize = 2;
/// Maximum number of protobuf fields that are searched for a key. The request has not been admitted yet.
const FIELDS_MAX: usize = 8;

pub(super) struct Operation {
    pub api: Api,
    pub name: &'static str,
    /// The first key that the request names.
    pub key: Key,
    pub request_bytes: usize,
    pub is_write: bool,
    /// True if waiting is its purpose, as for a watch or a lock. Such a request is never slow.
    pub may_wait: bool,
    pub is_monitoring: bool,
    /// True if it is the first of several requests in one call.
    pub is_batch: bool,
}

/// The beginning of a key. It needs no allocation, and does not keep its request in memory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    length: u8,
    bytes: [u8; KEY_BYTES_MAX],
}

impl Operation {
    /// Describes a request, unless it is internal.
    pub(super) fn of(request: &Request) -> Option<Operation> {
        match request {
            Request::Etcd(request) => Some(of_etcd(request)),
            Request::EtcdBatch(batch) => Some(Operation { is_batch: true, ..of_etcd(&batch.requests[0]) }),
            Request::Http(request) => Some(of_http(request)),
            Request::Consul(request) => Some(of_consul(request)),
            Request::ZooKeeper(_) => Some(Operation::new(Api::ZooKeeper, "session", b"")),

            _ => None,
        }
    }

    /// Describes another request of the same batch.
    pub(super) fn next_in_batch(&self, message: &[u8]) -> Operation {
        let key = Key::new(&[key_of_etcd(self.name, message).unwrap_or_default()]);
        Operation { key, request_bytes: message.len(), ..*self }
    }

    /// Describes a frame that begins with an xid and this opcode.
    pub(super) fn of_zookeeper(code: i32, frame: &[u8]) -> Operation {
        const BODY: Option<usize> = Some(8);
        const FIRST_PART: Option<usize> = Some(17);
        let (name, path_at) = match code {
            opcode::CREATE | opcode::CREATE2 | opcode::CREATE_CONTAINER | opcode::CREATE_TTL => {
                ("create", BODY)
            }
            opcode::DELETE => ("delete", BODY),
            opcode::EXISTS => ("exists", BODY),
            opcode::GET_DATA => ("getData", BODY),
            opcode::SET_DATA => ("setData", BODY),
            opcode::GET_ACL => ("getACL", BODY),
            opcode::SET_ACL => ("setACL", BODY),
            opcode::GET_CHILDREN | opcode::GET_CHILDREN2 => ("getChildren", BODY),
            opcode::GET_EPHEMERALS => ("getEphemerals", BODY),
            opcode::COUNT_DESCENDANTS => ("getAllChildrenNumber", BODY),
            opcode::SYNC => ("sync", BODY),
            opcode::ADD_WATCH => ("addWatch", BODY),
            opcode::MULTI | opcode::MULTI_READ => ("multi", FIRST_PART),
            opcode::SET_WATCHES | opcode::SET_WATCHES2 => ("setWatches", None),
            opcode::PING => ("ping", None),
            _ => ("session", None),
        };
        let path = path_at.and_then(|at| {
            let (length, rest) = frame.get(at..)?.split_first_chunk()?;
            rest.get(..u32::from_be_bytes(*length) as usize)
        });
        Operation {
            request_bytes: frame.len(),
            is_write: opcode::is_write(code),
            is_monitoring: code == opcode::PING,
            ..Operation::new(Api::ZooKeeper, name, path.unwrap_or_default())
        }
    }

    pub(super) fn new(api: Api, name: &'static str, key: &[u8]) -> Operation {
        Operation {
            api,
            name,
            key: Key::new(&[key]),
            request_bytes: key.len(),
            is_write: false,
            may_wait: false,
            is_monitoring: false,
            is_batch: false,
        }
    }
}

impl Key {
    fn new(parts: &[&[u8]]) -> Key {
        let mut bytes = [0; KEY_BYTES_MAX];
        let mut length = 0;
        for part in parts {
            let taken = part.len().min(KEY_BYTES_MAX - length);
            bytes[length..length + taken].copy_from_slice(&part[..taken]);
            length += taken;
        }
        Key { length: length as u8, bytes }
    }

    /// Returns the first segments. A flat key is cut at its first digit, where an id usually begins.
    pub(super) fn prefix(&self) -> Key {
        let key = self.as_bytes();
        let separators = (1..key.len()).filter(|at| matches!(key[*at], b'/' | b':'));
        let first_digit = || (1..key.len()).find(|at| key[*at].is_ascii_digit());
        let end = separators.take(SEGMENTS_MAX).last().map(|at| at + 1).or_else(first_digit);
        Key::new(&[&key[..end.unwrap_or(key.len())]])
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }
}

/// Escapes all that could forge a line of the log, or control a terminal.
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.as_bytes().escape_ascii())
    }
}

/// Only the response tells if the call was a write.
fn of_etcd(request: &etcd::Request) -> Operation {
    let name = request.rpc.route.name.rsplit('/').next().unwrap_or_default();
    let message = request.message.as_deref().unwrap_or_default();
    let key = key_of_etcd(name, message);
    let ends_soon =
        matches!(request.rpc.kind, RpcKind::Unary | RpcKind::Pipelined) && request.message.is_some();
    Operation {
        request_bytes: message.len(),
        may_wait: !ends_soon || matches!(name, "Snapshot" | "Defragment"),
        is_monitoring: matches!(name, "Status" | "MemberList" | "Check"),
        ..Operation::new(Api::Etcd, name, key.unwrap_or_default())
    }
}

fn key_of_etcd<'a>(method: &str, message: &'a [u8]) -> Option<&'a [u8]> {
    match method {
        "Range" | "RangeStream" | "Put" | "DeleteRange" | "Lock" | "Unlock" | "Campaign" | "Leader"
        | "Observe" => field(message, 1),
        "Txn" => key_of_txn(message),
        _ => None,
    }
}

/// Returns the key of the first comparison, or else that of the first range, put or deletion.
fn key_of_txn(txn: &[u8]) -> Option<&[u8]> {
    if let Some(comparison) = field(txn, 1) {
        return field(comparison, 3);
    }
    let operation = field(txn, 2)?;
    field((1..=3).find_map(|kind| field(operation, kind))?, 1)
}

/// Finds a length-delimited field near the beginning of a protobuf message.
fn field(mut message: &[u8], number: u32) -> Option<&[u8]> {
    for _ in 0..FIELDS_MAX {
        let (found, kind) = decode_key(&mut message).ok()?;
        let length = decode_varint(&mut message).ok()?;
        match kind {
            WireType::Varint => {}
            WireType::LengthDelimited if found == number => return message.get(..length.try_into().ok()?),
            WireType::LengthDelimited => message = message.get(length.try_into().ok()?..)?,
            _ => return None,
        }
    }
    None
}

fn of_http(request: &http::Request) -> Operation {
    let name = request.route.name;
    let is_monitoring = !name.contains(" /v1/") || name.starts_with("GET /v1/groups");
    Operation {
        api: Api::Http,
        name,
        key: match request.first_key() {
            (Some(keyspace), key) => Key::new(&[keyspace, b":", key]),
            (None, key) => Key::new(&[key]),
        },
        request_bytes: request.size(),
        is_write: !name.starts_with("GET "),
        may_wait: is_monitoring || request.is_long_poll(),
        is_monitoring,
        is_batch: false,
    }
}

/// Ids of sessions are not recorded, because they permit the use of their locks.
fn of_consul(request: &consul::Request) -> Operation {
    let (name, operation) = match request {
        consul::Request::Dns { query, .. } => return Operation::new(Api::Dns, "lookup", key_of_query(query)),
        consul::Request::Http { route, operation, .. } => {
            (route.name.trim_start_matches("Consul "), operation)
        }
    };
    let new = |key: &[u8]| Operation::new(Api::Consul, name, key);
    match operation {
        ConsulOperation::Read(read) => {
            Operation { may_wait: read.blocking.is_some(), ..new(key_of_query(&read.query)) }
        }
        ConsulOperation::Write(write) => {
            let ops = if let Command::Txn { ops } = &write.command { &ops[..] } else { &[] };
            Operation {
                is_write: true,
                request_bytes: ops.iter().map(size_of_op).sum(),
                ..new(key_of_ops(ops))
            }
        }
        _ => new(b""),
    }
}

fn key_of_query(query: &Query) -> &[u8] {
    match query {
        Query::Key(key) | Query::Tree(key) | Query::Keys { prefix: key, .. } => key,
        Query::Service(name) | Query::Health(name) | Query::Node(name) => name.as_bytes(),
        Query::Txn(ops) => key_of_ops(ops),
        _ => b"",
    }
}

fn key_of_ops(ops: &[Op]) -> &[u8] {
    if let Some(Op::Key { key, .. }) = ops.first() { key } else { b"" }
}

fn size_of_op(op: &Op) -> usize {
    let Op::Key { key, verb } = op else { return 0 };
    match verb {
        Verb::Set { content } | Verb::Cas { content, .. } | Verb::Lock { content, .. } => {
            key.len() + content.value.len()
        }
        _ => key.len(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use synod_etcd::proto::etcdserverpb::{self as pb, request_op};

    #[test]
    fn similar_keys_have_the_same_prefix() {
        for (key, prefix) in [
            ("/registry/pods/default/web", "/registry/pods/"),
            ("bank:alice", "bank:"),
            ("user17", "user"),
            ("/controller", "/controller"),
            ("a\n/b", "a\\n/"),
        ] {
            assert_eq!(Key::new(&[key.as_bytes()]).prefix().to_string(), prefix);
        }
    }

    #[test]
    fn the_key_of_a_transaction_is_never_a_value() {
        let txn = |request| pb::TxnRequest {
            success: vec![pb::RequestOp { request: Some(request) }],
            ..Default::default()
        };
        let put = |key: &'static str| {
            txn(request_op::Request::RequestPut(pb::PutRequest {
                key: key.into(),
                value: "secret".into(),
                ..Default::default()
            }))
        };
        assert_eq!(key_of_txn(&put("k").encode_to_vec()), Some(&b"k"[..]));
        assert_eq!(key_of_txn(&put("").encode_to_vec()), None);
        assert_eq!(key_of_txn(&txn(request_op::Request::RequestTxn(put("k"))).encode_to_vec()), None);
    }

    #[test]
    fn credentials_of_zookeeper_are_not_taken_for_a_path() {
        let frame = [&[0; 11][..], b"\x02/a secret"].concat();
        assert_eq!(Operation::of_zookeeper(opcode::SET_DATA, &frame).key.as_bytes(), b"/a");
        assert_eq!(Operation::of_zookeeper(opcode::SASL, &frame).key.as_bytes(), b"");
    }
}
