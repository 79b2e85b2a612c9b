//! Valid inputs for each decoder.

use bytes::Bytes;
use prost::Message;
use std::time::Duration;
use synod_etcd::Command;
use synod_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use synod_etcd::proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, WatchCreateRequest, WatchRequest, request_op,
};
use synod_etcd::proto::synodpb::LeaseExpire;
use synod_keyspaces::session::Seal;
use synod_protocols::log::{Entry, Index, Payload};
use synod_protocols::raft::{AppendEntries, Message as RaftMessage, Term};
use synod_protocols::weak::object::{Delta, Value as Content};
use synod_protocols::weak::{self, CausalContext, Dot, Origin, Secret, Stamp, Update, WallTime};
use synod_protocols::{Incarnation, NodeId, Wire};
use synod_replica::bootstrap::{Answer, Applicant};
use synod_replica::dedup::Sender;
use synod_replica::identity::{Admission, Charter, Digits, Identity, LogState, MemberRecord};
use synod_replica::metadata::{LogStart, Metadata};
use synod_replica::peer::Manifest;
use synod_replica::{
    AnyMessage, ClusterId, Introduction, LeaseAsk, LeaseTime, PeerMessage, RangeAnswer, RangeReply,
    SnapshotRequest, Start, dedup,
};
use synod_runtime::transport::{CHALLENGE_BYTES, Hello, Kind, Verdict, put_frame};
use synod_service::member::etcd::ETCD_STORE;

const START: Start = Start { incarnation: Incarnation(3), nonce: 9 };

fn record() -> MemberRecord {
    let admission = Admission::Key(Digits([7; 32]));
    MemberRecord {
        name: "n2".into(),
        peers: "a:1".into(),
        clients: Some("a:2".into()),
        other_urls: Vec::new(),
        admission,
    }
}

fn charter() -> Charter {
    let founders = vec![(NodeId(2), record())];
    Charter { cluster: ClusterId(7), name: "test".into(), protocol: "raft".into(), founders, origin: None }
}

/// Prefixes encodings with the numbers that choose their types.
fn numbered(encodings: impl IntoIterator<Item = (u8, Vec<u8>)>) -> Vec<Vec<u8>> {
    encodings.into_iter().map(|(kind, bytes)| [&[kind][..], &bytes].concat()).collect()
}

fn client_requests() -> Vec<Vec<u8>> {
    let put = PutRequest { key: "key".into(), value: "value".into(), ..Default::default() };
    let range = RangeRequest { key: "a".into(), range_end: "z".into(), limit: 9, ..Default::default() };
    let delete = DeleteRangeRequest { key: "a".into(), range_end: "z".into(), prev_kv: true };
    let op = |request| RequestOp { request: Some(request) };
    let ops = vec![
        op(request_op::Request::RequestPut(put.clone())),
        op(request_op::Request::RequestRange(range.clone())),
    ];
    let txn = TxnRequest { compare: Vec::new(), success: ops, failure: Vec::new() };
    let watched = WatchCreateRequest { key: "a".into(), start_revision: 300, ..Default::default() };
    let watch = WatchRequest { request_union: Some(RequestUnion::CreateRequest(watched)) };
    let expire = LeaseExpire { epoch: 2, incarnation: 3, ids: vec![7, 300], grants: vec![1, 2] };
    let commands = [
        Command::Put(put),
        Command::DeleteRange(delete),
        Command::Txn(txn),
        Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 300 }),
        Command::LeaseRevoke(LeaseRevokeRequest { id: 7 }),
        Command::LeaseExpire(expire),
    ];
    let mut samples: Vec<Vec<u8>> = commands.iter().map(|command| command.encode().to_vec()).collect();
    samples.extend(numbered([(0, range.encode_to_vec()), (9, watch.encode_to_vec())]));
    samples
}

fn hello() -> Hello {
    Hello {
        cluster: 7,
        cluster_name: "test".into(),
        from: NodeId(2),
        name: "n2".into(),
        to: NodeId(1),
        introduction: Introduction {
            start: START,
            earlier: vec![(START, 4)],
            recovered: 5,
            ..Introduction::default()
        },
        connection: 4,
        protocol: "raft".into(),
        clients: "a:2".into(),
        members: vec![(NodeId(2), record())],
        challenge: [6; CHALLENGE_BYTES],
        later: Bytes::from_static(b"later"),
    }
}

fn peer_messages() -> Vec<Vec<u8>> {
    let verdict = Verdict { distrust: "why".into(), signature: Bytes::from_static(&[1; 64]) };
    let applicant = Applicant {
        cluster: "test".into(),
        protocol: "raft".into(),
        record: record(),
        founders: vec!["n1".into()],
        token: Some(Digits([1; 32])),
        origin: None,
    };
    let member = Answer::Member { charter: charter(), id: NodeId(2), members: vec![(NodeId(2), record())] };
    let origin = Origin { node: NodeId(1), since: Incarnation(1) };
    let name = weak::Name { kind: weak::Kind::Counter, key: "c".into() };
    let delta = Delta { object: name, covers: Vec::new(), value: Some(Content::Sum { units: -3 }) };
    let update = Update {
        dot: Dot { origin, count: 4 },
        stamp: Stamp { wall: WallTime(300), logical: 2, origin },
        after: CausalContext::new(),
        deltas: vec![delta],
    };
    let append = AppendEntries {
        term: Term(300),
        prev_index: Index(7),
        prev_term: Term(2),
        commit: Index(6),
        round: 9,
        reply: true,
        entries: Entry { epoch: Term(3).epoch(), payload: Payload::Command(Bytes::from_static(b"set")) }
            .into(),
    };
    let append =
        PeerMessage::Protocol { synced: 3, message: AnyMessage::new(RaftMessage::AppendEntries(append)) };
    let mut samples = numbered([
        (0, hello().to_bytes().to_vec()),
        (1, verdict.to_bytes().to_vec()),
        (2, applicant.to_bytes().to_vec()),
        (3, member.to_bytes().to_vec()),
        (4, weak::Message::Updates { updates: vec![update] }.to_bytes().to_vec()),
        (5, append.to_bytes().to_vec()),
    ]);
    // These messages are the same for all protocols.
    let time = LeaseTime { granted: Duration::from_secs(9), left: Duration::from_millis(300) };
    let answer = RangeAnswer::Part { bytes: "pairs".into(), next: Some("b".into()), checksum: 7 };
    let common = [
        PeerMessage::RangeRequest { index: Index(9), from: "a".into() },
        PeerMessage::RangeReply(Box::new(RangeReply { index: Index(9), from: "a".into(), answer })),
        PeerMessage::Progress { applied: Index(9), is_leader: true },
        PeerMessage::Compare { after: Index(9) },
        PeerMessage::Digest { index: Index(9), digest: u64::MAX, is_copy: true },
        PeerMessage::LeaseHandover(synod_replica::leases::LeaseHandover {
            model: synod_replica::ModelId(0),
            term: Default::default(),
            leases: vec![synod_replica::leases::RemainingTime { id: -7, grant: 1, left_ms: 900 }],
        }),
        PeerMessage::LeaseAsks {
            incarnation: Incarnation(2),
            asks: vec![LeaseAsk { number: 1, model: synod_replica::ModelId(0), lease: -7, renews: true }],
        },
        PeerMessage::Busy { leader: NodeId(2) },
        PeerMessage::LeaseAnswers { incarnation: Incarnation(2), answers: vec![(1, Some(time)), (2, None)] },
        PeerMessage::Forward {
            incarnation: Incarnation(2),
            first: 9,
            commands: vec![Bytes::from_static(b"one"), Bytes::new()],
        },
        PeerMessage::SnapshotRequest(SnapshotRequest {
            id: None,
            index: Index(9),
            from: Bytes::new(),
            checksum: 0,
        }),
    ];
    for message in common {
        let bytes = message.to_bytes().to_vec();
        samples.extend(numbered((5..=8).map(|kind| (kind, bytes.clone()))));
    }
    samples
}

fn data_directories() -> Vec<Vec<u8>> {
    let metadata = Metadata { applied: Index(200), ..Metadata::default() };
    let manifest =
        Manifest { cluster: ClusterId(7), protocol: "raft".into(), metadata: Bytes::from_static(b"meta") };
    let identity =
        Identity { charter: charter(), member: NodeId(2), members: Vec::new(), log: LogState::Started };
    numbered([
        (0, identity.to_text().into_bytes()),
        (1, charter().to_string().into_bytes()),
        (2, metadata.encode().to_vec()),
        (3, LogStart::default().encode().to_vec()),
        (4, manifest.encode().to_vec()),
    ])
}

/// Returns a snapshot file without its hash, which would hide all damage.
fn database(snapshot: &[u8]) -> Vec<u8> {
    snapshot[..snapshot.len() - 32].to_vec()
}

pub(crate) fn samples(decoder: &str) -> Vec<Vec<u8>> {
    match decoder {
        "client requests" => client_requests(),
        // The tests of `synod-zookeeper` damage every kind of frame.
        "frames of ZooKeeper" => {
            use synod_zookeeper::protocol::{Create, Request};
            let mut frame = Vec::new();
            Request::Multi(vec![Request::Create(Create::new("/a", "data".into(), 0))]).encode(1, &mut frame);
            vec![frame]
        }
        // Inflating the run of equal bytes in this sample makes a decompression bomb.
        "gzip" => {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), Default::default());
            std::io::Write::write_all(&mut encoder, &[0; 8_000]).expect("memory does not fail");
            vec![encoder.finish().expect("memory does not fail")]
        }
        "peer frames" => {
            let mut frames = Vec::new();
            put_frame(&mut frames, Kind::Hello, |out| hello().encode(out));
            put_frame(&mut frames, Kind::Refusal, |out| out.extend_from_slice(b"why"));
            vec![frames]
        }
        "peer messages" => peer_messages(),
        "log commands" => {
            let sender = Sender { member: NodeId(2), start: START, sequence: 1 };
            let commands = [
                synod_keyspaces::Command::Drop { name: "accounts".into(), force: true },
                synod_keyspaces::Command::Seal { secret: synod_keyspaces::Secret([1, 2]) },
            ];
            commands.iter().map(|command| dedup::seal(sender, &command.to_log()).to_vec()).collect()
        }
        "data directories" => data_directories(),
        // `synod snapshot save` wrote this file, from a cluster with two keys and a causal keyspace.
        "snapshot files" => vec![database(include_bytes!("../e2e/etcd/synod.snapshot"))],
        "databases of etcd" => vec![database(include_bytes!("../e2e/etcd/sample.snapshot"))],
        // The beginning of the log that `etcdutl snapshot restore` 3.5 wrote for two members.
        "logs of etcd" => vec![include_bytes!("../e2e/etcd/restored.wal").to_vec()],
        "tokens of SASL" => vec![br#"username="a\"b",cnonce="1",digest-uri="z/z",response=00"#.to_vec()],
        "session tokens" => {
            let seal = Seal { secret: Secret([1, 2]), cluster: weak::ClusterId(3) };
            vec![seal.log_token(ETCD_STORE, Index(7)).into_bytes()]
        }
        "participants" => {
            let texts = [
                r#"{"kind":"postgres","url":"postgres://ada:secret@db:5432/ledger"}"#,
                r#"{"kind":"cluster","endpoints":["http://a:1"],"keyspace":"accounts"}"#,
                r#"{"ops":[{"put":{"key":{"join":["k",{"output":"a/0"}]},"value":"v"}},{"add":{"key":"k","by":-1,"at-least":0}}]}"#,
                r#"{"coordinator":"5","participant":"6","reply":["http://a:1"],"messages":[]}"#,
            ];
            texts.iter().map(|text| text.as_bytes().to_vec()).collect()
        }
        "requests of Consul" => [
            "GET /v1/health/service/a?tag=a&filter=not (Node.Meta.a != b) or a in Service.Tags\n",
            concat!("PUT /v1/txn\n", r#"[{"KV":{"Verb":"set","Key":"k","Value":"dg=="}}]"#),
            concat!("PUT /v1/session/create\n", r#"{"TTL":"10s","Checks":["a","b"]}"#),
            concat!(
                "PUT /v1/agent/service/register\n",
                r#"{"Name":"s","Tags":["",""],"#,
                r#""Checks":[{"HTTP":"http://a","Interval":"1s","Header":{"h":[""]}}]}"#
            ),
        ]
        .map(Vec::from)
        .into(),
        "JSON of etcd" => [
            concat!("/v3/kv/txn\n", r#"{"compare":[{},{}],"success":[{"request_put":{"key":"aw=="}}]}"#),
            concat!("/v3/watch\n", r#"{"create_request":{"key":"aw==","filters":[0,1]}}{}"#),
        ]
        .map(Vec::from)
        .into(),
        "DNS queries" => {
            vec![b"id\0\0\0\x01\0\0\0\0\0\x01\x01a\x06consul\0\0\x01\0\x01\0\0\x29\x10\0\0\0\0\0\0\0".into()]
        }
        other => panic!("{other} has no samples: add some"),
    }
}
