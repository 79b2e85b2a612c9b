//! All decoders of bytes from clients, other members, disks and files, in one list for fuzzing.
//!
//! The framing of HTTP is not in it, because `hyper` and `h2` decode it into buffers of a fixed size. A test
//! sends damaged requests to a running member, and `tests/soak/abuse` sends endless ones.

use crate::api::consul::dns;
use crate::api::etcd::gateway::{routes, schema};
use crate::backup::{is_etcd_database, is_snapshot, parse_restored};
use crate::net::grpc;
use crate::participants::{Envelope, registration};
use bytes::Bytes;
use prost::Message;
use serde_json::Value;
use synod_etcd::proto::etcdserverpb::{RangeRequest, WatchRequest};
use synod_etcd::{Command, Limits, validate, validate_range};
use synod_keyspaces::session::Seal;
use synod_keyspaces::transactions::ops;
use synod_keyspaces::transactions::outputs::{Planned, check, outline};
use synod_protocols::catalogue::REPLICATED_LOGS;
use synod_protocols::weak::{self, Secret};
use synod_protocols::{NodeId, Wire};
use synod_replica::bootstrap::{Answer, Applicant};
use synod_replica::frame::{Parsed, Place, parse_frame, restated_record};
use synod_replica::identity::{Charter, Identity};
use synod_replica::metadata::{LogStart, Metadata};
use synod_replica::peer::Manifest;
use synod_replica::{ClusterId, LogProtocol, PeerMessage, SegmentId, dedup};
use synod_runtime::transport::{FrameBuffer, Hello, Verdict};
use synod_service::member::etcd::ETCD_STORE;
use synod_service::member::http;

/// A decoder with its name. It returns true if the input is valid, and must not panic for any input.
pub type Decoder = (&'static str, fn(&[u8]) -> bool);

/// All decoders.
pub const ALL: [Decoder; 16] = [
    ("client requests", client_request),
    ("gzip", |input| grpc::decompress(input, 64 << 10).is_ok()),
    ("frames of ZooKeeper", zookeeper_frame),
    ("peer frames", peer_frames),
    ("peer messages", peer_message),
    ("log commands", log_command),
    ("data directories", data_directory),
    ("snapshot files", is_snapshot),
    ("databases of etcd", is_etcd_database),
    ("logs of etcd", |input| parse_restored(Bytes::copy_from_slice(input)).is_some()),
    ("tokens of SASL", |input| synod_zookeeper::sasl::Proof::parse(input, "1").is_some()),
    ("session tokens", session_token),
    ("participants", participant),
    ("requests of Consul", consul_request),
    ("JSON of etcd", etcd_json),
    ("DNS queries", |input| dns::decode(input).is_some()),
];

/// Decodes a value. A valid one must have an encoding that is valid too.
fn is_valid<T: Wire>(bytes: &[u8]) -> bool {
    let value = T::from_bytes(Bytes::copy_from_slice(bytes));
    value.is_ok_and(|value| {
        assert!(T::from_bytes(value.to_bytes()).is_ok(), "an encoded value is not valid");
        true
    })
}

/// Decodes a command as in the log: its kind and the client's request. Kind 9 is a request to watch, and
/// other kinds are range requests.
fn client_request(input: &[u8]) -> bool {
    let input = Bytes::copy_from_slice(input);
    if input.first().is_some_and(|kind| (1..=8).contains(kind)) {
        return Command::decode(input).is_ok_and(|command| {
            assert!(Command::decode(command.encode()).is_ok(), "an encoded command is not valid");
            validate(&command, &Limits::default()).is_ok()
        });
    }
    if input.first() == Some(&9) {
        return WatchRequest::decode(input.slice(1..)).is_ok();
    }
    RangeRequest::decode(input.slice(input.len().min(1)..))
        .is_ok_and(|range| validate_range(&range, &Limits::default()).is_ok())
}

/// Decodes a frame as each message of both directions, and as a command. It is valid if it is a request.
fn zookeeper_frame(input: &[u8]) -> bool {
    use synod_zookeeper::protocol::*;
    let Ok(Some(frame)) = split_frame(&mut input.into(), FRAME_BYTES_MAX) else { return false };
    let _ = (ConnectRequest::decode(frame.clone()), ConnectResponse::decode(frame.clone()));
    let _ = is_valid::<synod_zookeeper::Command>(&frame);
    if let Ok((header, body)) = ReplyHeader::decode(frame.clone()) {
        let _ = (Event::decode(body.clone()), Response::decode(header.xid, body));
    }
    Request::decode(frame).is_ok()
}

fn peer_frames(input: &[u8]) -> bool {
    let mut buffer = FrameBuffer::default();
    buffer.trust();
    buffer.space().extend_from_slice(input);
    let mut frames = 0;
    while let Ok(Some(_)) = buffer.next_frame() {
        frames += 1;
    }
    frames > 0
}

/// Decodes the body of a frame. The first byte chooses its type.
fn peer_message(input: &[u8]) -> bool {
    let Some((kind, body)) = input.split_first() else { return false };
    match kind {
        0 => is_valid::<Hello>(body),
        1 => is_valid::<Verdict>(body),
        2 => is_valid::<Applicant>(body),
        3 => is_valid::<Answer>(body),
        4 => is_valid::<weak::Message>(body),
        _ => is_valid_message(REPLICATED_LOGS[usize::from(kind - 5).min(REPLICATED_LOGS.len() - 1)], body),
    }
}

/// Like [`is_valid`], for a message between members with the protocol `name`.
fn is_valid_message(name: &str, input: &[u8]) -> bool {
    let protocol = LogProtocol::named(name).expect("it is known");
    let Ok(message) = PeerMessage::from_bytes(protocol, Bytes::copy_from_slice(input)) else { return false };
    assert!(PeerMessage::from_bytes(protocol, message.to_bytes()).is_ok(), "an encoded message is not valid");
    true
}

/// Decodes an entry of the log: an envelope with a command of a keyspace or a process.
fn log_command(input: &[u8]) -> bool {
    let Ok((_, command)) = dedup::open(Bytes::copy_from_slice(input)) else { return false };
    let (_, command) = synod_replica::holdings::Allotment::split(command);
    let command = synod_locks::Sequencer::from_log(&command).map_or(command, |(_, guarded)| guarded);
    synod_locks::Command::from_log(&command).is_some()
        || matches!(synod_keyspaces::Command::from_log(&command), Some(Ok(_)))
}

/// Decodes what a data directory contains. The first byte chooses the format.
fn data_directory(input: &[u8]) -> bool {
    let Some((kind, rest)) = input.split_first() else { return false };
    let text = String::from_utf8_lossy(rest);
    let bytes = Bytes::copy_from_slice(rest);
    match kind {
        0 => Identity::parse(&text).is_ok(),
        1 => Charter::parse(&text).is_some_and(|charter| {
            assert!(Charter::parse(&charter.to_string()).is_some(), "a written charter is not valid");
            true
        }),
        2 => Metadata::decode(bytes).is_ok(),
        3 => LogStart::decode(bytes).is_ok(),
        4 => Manifest::decode(bytes).is_ok(),
        5 => restated_record(bytes).is_ok(),
        _ => {
            let place =
                Place { cluster: ClusterId(1), node: NodeId(1), salt: 0, segment: SegmentId(1), offset: 64 };
            matches!(parse_frame(&bytes, &place), Parsed::Frame(_))
        }
    }
}

fn session_token(input: &[u8]) -> bool {
    let seal = Seal { secret: Secret([1, 2]), cluster: weak::ClusterId(3) };
    seal.open_log_token(ETCD_STORE, &String::from_utf8_lossy(input)).is_ok()
}

/// Decodes JSON of participants: their descriptions, messages of other clusters, and work.
fn participant(input: &[u8]) -> bool {
    // These are binary. They must not panic, but do not count as valid input of this kind.
    is_valid::<synod_service::member::groups::LinkRequest>(input);
    is_valid::<synod_service::member::groups::LinkResponse>(input);
    is_valid::<synod_keyspaces::transactions::groups::Envelope>(input);
    let described = serde_json::from_slice(input).is_ok_and(|it| registration::check(&it).is_ok());
    for route in http::Route::all() {
        let (method, path) = route.name.split_once(' ').unwrap_or_default();
        let _ = http::Request::parse(method, path, Default::default(), Bytes::copy_from_slice(input))
            .map(|it| it.decode(usize::MAX));
    }
    let _ = http::Request::parse("GET", &String::from_utf8_lossy(input), Default::default(), Bytes::new());
    let Ok(value) = serde_json::from_slice::<Value>(input) else { return false };
    let ops = value["ops"].as_array().is_some_and(|ops| ops::read(ops).is_ok() | outline(ops).is_ok());
    let step =
        Planned { is_timer: false, name: "a", after: Vec::new(), action: &value, compensation: Some(&value) };
    let _ = check(&[step]);
    described || ops || Envelope::decode(input).is_ok()
}

/// Decodes a line with a method and a target, and the body after it.
fn consul_request(input: &[u8]) -> bool {
    use synod_consul::api::{ENDPOINTS, Endpoint, Request, Site};
    let text = String::from_utf8_lossy(input);
    let (line, body) = text.split_once('\n').unwrap_or_default();
    let (method, target) = line.split_once(' ').unwrap_or_default();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let Ok((position, rest)) = Endpoint::find(method, path) else { return false };

    let agent = synod_consul::Agent {
        node: "n1".into(),
        address: "::1".into(),
        ttl_ms: 0,
        role: synod_consul::Role::Member { id: NodeId(1), port: 1 },
    };
    let site = Site { agent, datacenter: "dc1".into(), limits: Default::default() };
    Request::new(&site, (rest, query), body.to_owned().into(), &|| 1)
        .is_ok_and(|request| ENDPOINTS[position].parse(&request).is_ok())
}

/// Decodes a line with a path, and the body after it.
fn etcd_json(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let (path, body) = text.split_once('\n').unwrap_or_default();
    routes::method(path).is_some_and(|method| schema::requests(body.as_bytes(), method, usize::MAX).is_ok())
}
