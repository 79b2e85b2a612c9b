//! Forged handshakes and messages on the peer port. Without the key of a member's data directory, they have
//! no effect.

use crate::common::*;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use synod_etcd::Command;
use synod_etcd::proto::etcdserverpb as pb;
use synod_protocols::wire::{put_bytes, put_varint};
use synod_protocols::{Incarnation, NodeId, Wire};
use synod_replica::dedup::{Sender, seal};
use synod_replica::{Introduction, PeerMessage, Start};

/// Kinds of frames, as in the runtime's `transport/frame.rs`.
const HELLO: u8 = 0;
const MESSAGE: u8 = 2;
const VERDICT: u8 = 6;

/// Latest start that the forged members claim. If a member believed it, it would refuse the real one.
const START: Start = Start { incarnation: Incarnation(99), nonce: 7 };

fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    let checked = [&[kind][..], body].concat();
    let len = (body.len() as u32).to_le_bytes();
    let checksum = crc32fast::hash(&checked).to_le_bytes();
    [&len[..], &checksum, &checked].concat()
}

fn read_frame(stream: &mut TcpStream) -> (u8, Vec<u8>) {
    let mut header = [0; 9];
    stream.read_exact(&mut header).expect("a header");
    let mut body = vec![0; u32::from_le_bytes([header[0], header[1], header[2], header[3]]) as usize];
    stream.read_exact(&mut body).expect("a body");
    (header[8], body)
}

fn hello(cluster: u64, from: u64, to: u64) -> Vec<u8> {
    let mut out = Vec::new();
    put_varint(&mut out, cluster);
    put_bytes(&mut out, b"synod");
    put_varint(&mut out, from);
    put_bytes(&mut out, format!("n{from}").as_bytes());
    put_varint(&mut out, to);
    Introduction { start: START, recovered: 1 << 40, ..Introduction::default() }.encode(&mut out);
    put_varint(&mut out, 1);
    put_bytes(&mut out, b"raft");
    put_bytes(&mut out, b"");
    put_varint(&mut out, 0);
    out.extend_from_slice(&[6; 32]);
    put_bytes(&mut out, b"");
    out
}

/// Returns a message that forwards a put, as member `from` would.
fn forward(from: u64) -> Vec<u8> {
    let put = pb::PutRequest { key: "forged".into(), value: "1".into(), ..Default::default() };
    let sender = Sender { member: NodeId(from), start: START, sequence: 1 };
    let commands = vec![seal(sender, &Command::Put(put).encode())];
    PeerMessage::Forward { incarnation: START.incarnation, first: 1, commands }.to_bytes().to_vec()
}

/// Pretends to be member `from`. Lacks its key, and therefore returns the other side's own signature.
fn forge(cluster: &Cluster, cluster_id: u64, from: u64, to: u64) {
    let address = cluster.configs[to as usize - 1].peer_address();
    let mut stream = TcpStream::connect(address).expect("the port is open");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("set");
    stream.write_all(b"SYNODP\0\x0f").expect("written");
    stream.write_all(&frame(HELLO, &hello(cluster_id, from, to))).expect("written");
    assert_eq!(read_frame(&mut stream).0, HELLO, "the hello itself is well formed");
    let (kind, proof) = read_frame(&mut stream);
    assert_eq!(kind, VERDICT);
    let mut bytes = frame(VERDICT, &proof);
    bytes.extend(frame(MESSAGE, &forward(from)));
    // Ignore errors: the member may have closed the connection.
    let _ = stream.write_all(&bytes);
    let mut rest = Vec::new();
    let _ = stream.read_to_end(&mut rest);
    assert!(rest.is_empty(), "the member continued the handshake: {rest:?}");
}

#[test]
fn forged_hellos_and_messages_change_nothing_also_after_restarts() {
    let mut cluster = Cluster::start(3);
    cluster.leader();
    put_surely(&cluster.endpoint(0), "a", "1");
    let header = range(&cluster.endpoint(0), &pb::RangeRequest { key: "a".into(), ..Default::default() });
    let cluster_id = header.expect("read").header.expect("a header").cluster_id;
    for (from, to) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        forge(&cluster, cluster_id, from, to);
    }
    until("the reason is logged", || {
        cluster.has_logged("does not have the key of this member").then_some(())
    });
    for i in 0..3 {
        put_surely(&cluster.endpoint(i), "before", &i.to_string());
    }
    for i in 0..3 {
        cluster.down(i);
        cluster.up(i);
        put_surely(&cluster.endpoint(i), "after", &i.to_string());
    }
    assert_eq!(get_surely(&cluster.endpoint(0), "forged"), None);
    assert!(
        !cluster.has_logged("data was lost") && !cluster.has_logged("its disk was lost"),
        "{:?}",
        cluster.lines
    );
}
