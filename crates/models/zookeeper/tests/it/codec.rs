//! Both directions of the protocol, with valid and with damaged frames.

#[path = "../../../../consensus/protocols/tests/driver/damage.rs"]
mod damage;

use crate::member::*;
use bytes::Bytes;
use synod_zookeeper::protocol::*;

/// Number of damaged inputs for each test.
const INPUTS: u64 = 10_000;

/// Returns a request of each kind. All succeed in this order.
fn requests() -> Vec<Request> {
    let path = || "/a".to_owned();
    let check = Request::Check { path: path(), version: -1 };
    vec![
        create("/a", 0),
        create_as(CreateForm::Container, "/a/c", Create::CONTAINER),
        create_as(CreateForm::Ttl(9), "/a/t", Create::TTL),
        Request::Multi(vec![create_as(CreateForm::WithStat, "/e", 1), check, set("/a", "1"), delete("/a/t")]),
        Request::MultiRead(vec![get("/a"), get("/no"), list("/a/c")]),
        Request::SetAcl { path: "/a/c".into(), acl: Acl::open(), version: 0 },
        Request::GetAcl { path: path() },
        Request::Exists { path: path(), watch: true },
        Request::GetChildren { path: path(), watch: true, with_stat: true },
        Request::CheckWatches { path: path(), kind: 1 },
        Request::RemoveWatches { path: path(), kind: 3 },
        Request::SetWatches(SetWatches { data: vec![path()], ..Default::default() }),
        Request::SetWatches(SetWatches { recursive: vec![path()], ..Default::default() }),
        watch_all(),
        delete("/a/c"),
        login("u:p"),
        Request::Sync { path: path() },
        Request::GetEphemerals { prefix: "/".into() },
        Request::CountDescendants { path: path() },
        Request::WhoAmI,
        Request::Ping,
        Request::Close,
    ]
}

/// Returns the frames that answer [`requests`].
fn replies() -> Vec<Bytes> {
    let mut member = Member::new();
    let id = member.connect();
    for request in requests() {
        member.send(id, &[request]);
        member.settle();
        member.wait_ms(1);
    }
    member.frames(id)
}

fn encode_again(reply: Bytes) -> Result<Bytes, Malformed> {
    let (ReplyHeader { xid, zxid, .. }, body) = ReplyHeader::decode(reply)?;
    match xid {
        EVENT_XID => Event::decode(body).map(|event| frame(|out| event.encode(zxid, out))),
        _ => Response::decode(xid, body)
            .map(|response| frame(|out| Response::encode(xid, zxid, &Ok(response), out))),
    }
}

#[test]
fn every_request_and_reply_is_decoded_as_it_was_encoded() {
    for request in requests() {
        assert_eq!(Request::decode(frame(|out| request.encode(9, out))), Ok((9, request)));
    }
    assert_eq!(replies().len(), requests().len() + 3, "three are events");
    for reply in replies() {
        assert_eq!(encode_again(reply.clone()), Ok(reply));
    }
}

#[test]
fn nested_multis_and_long_frames_are_malformed() {
    let nested = Request::Multi(vec![Request::Multi(Vec::new())]);
    assert!(Request::decode(frame(|out| nested.encode(1, out))).is_err());
    let split = |length: i32| split_frame(&mut length.to_be_bytes()[..].into(), FRAME_BYTES_MAX).is_ok();
    assert_eq!([0xf_ffff, 0x10_0000, -1].map(split), [true, false, false]);
}

#[test]
fn damaged_requests_close_only_their_connection() {
    let samples: Vec<_> =
        requests().iter().map(|request| frame(|out| request.encode(1, out)).to_vec()).collect();
    let start = || {
        let mut member = Member::new();
        (member.connect(), member.connect(), member)
    };
    let (mut other, mut id, mut member) = start();
    damage::decode_damaged("requests of ZooKeeper", &samples, INPUTS, |input| {
        member.service.on_frame(member.conditions.now, id, Bytes::copy_from_slice(input));
        member.settle();
        member.wait_ms(1);
        if member.closed.len() == 100 {
            assert_eq!(member.run(other, &[Request::Ping]), ["ok"]);
            [true, false].into_iter().for_each(|sessions| member.expire(sessions));
            let nodes = member.tree.all_nodes().expect("a readable state");
            assert_eq!(
                nodes.iter().map(|node| node.stat.num_children as usize).sum::<usize>() + 1,
                nodes.len()
            );
            (other, id, member) = start();
        } else if member.closed.contains_key(&id) {
            id = member.connect();
        }
    });
}

#[test]
fn damaged_replies_do_not_make_a_client_panic() {
    let samples: Vec<_> = replies().iter().map(|reply| reply.to_vec()).collect();
    damage::decode_damaged("replies of ZooKeeper", &samples, INPUTS, |input| {
        let _ = encode_again(Bytes::copy_from_slice(input));
    });
}
