//! etcd's keys over gRPC.

use std::io;

use bytes::Bytes;
use prost::Message;
use synod_http_client::grpc::{Connection, Limits, NoAnswer};

use crate::endpoint::Endpoint;
use crate::failure::{Failure, Outcome, Reason};
use crate::options::Credential;
use crate::request::{Operation, Request};

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";

/// The fields of etcd's `PutRequest` that a put uses.
#[derive(Message)]
struct PutRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// The fields of etcd's `RangeRequest` that a get uses.
#[derive(Message)]
struct RangeRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bool, tag = "7")]
    serializable: bool,
}

pub(super) async fn connect(endpoint: &Endpoint, credential: Option<&Credential>) -> io::Result<Connection> {
    let failed = |error: NoAnswer| {
        io::Error::other(format!(
            "the HTTP/2 handshake failed ({error}). Is this the port for gRPC clients? Use https:// for TLS"
        ))
    };
    let stream = endpoint.connect().await?;
    let mut connection = Connection::new(stream, endpoint.url(), Limits::default()).await.map_err(failed)?;
    connection.ping().await.map_err(failed)?;
    if let Some(Credential(token)) = credential {
        connection.token = Some(token.parse().map_err(io::Error::other)?);
    }
    Ok(connection)
}

pub(super) async fn call(connection: &Connection, Request { operation, key, value }: Request) -> Outcome {
    // The response is decoded as `()`, which skips all fields.
    let response = match operation {
        Operation::Put => connection.call(PUT, &PutRequest { key, value }).await,
        Operation::Get | Operation::SerializableGet => {
            let serializable = operation == Operation::SerializableGet;
            connection.call(RANGE, &RangeRequest { key, serializable }).await
        }
    };
    match response {
        Ok(Ok(())) => Ok(()),
        Ok(Err((status, message))) => Err(Failure::new(Reason::Status(status), message)),
        Err(error) => Err(Failure::new(reason_of(&error), error.to_string())),
    }
}

fn reason_of(error: &NoAnswer) -> Reason {
    let Some(error) = error.downcast_ref::<h2::Error>() else { return Reason::Invalid };
    match error.reason() {
        // A server's GOAWAY fails only the streams that it will not process (RFC 9113, section 6.8).
        Some(_) if error.is_go_away() && error.is_remote() => Reason::NotSent,
        Some(h2::Reason::REFUSED_STREAM) => Reason::Refused,
        Some(code) if error.is_reset() => Reason::Reset(code.into()),
        _ => Reason::ConnectionLost,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_put_is_the_protobuf_that_etcd_expects() {
        let put = PutRequest { key: "k".into(), value: "v".into() };
        assert_eq!(put.encode_to_vec(), b"\x0a\x01k\x12\x01v");
    }

    #[test]
    fn gets_differ_in_the_serializable_flag_alone() {
        let get = |serializable| RangeRequest { key: "k".into(), serializable }.encode_to_vec();
        assert_eq!(get(false), b"\x0a\x01k");
        assert_eq!(get(true), b"\x0a\x01k\x38\x01");
    }
}
