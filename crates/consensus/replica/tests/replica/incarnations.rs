//! Peers whose data directories lost data are not counted, and a start is synced before it counts.

use crate::disk::MemoryDisk;
use crate::host::{A, Host, introduction};
use crate::list::List;
use crate::script::{Op, Say};
use synod_protocols::Incarnation;
use synod_replica::*;

fn introduce(host: &mut Host, introduction: Introduction) {
    host.step(Input::Introduced { peer: A, introduction });
}

fn distrust(host: &mut Host) -> Option<DataLoss> {
    host.flush();
    host.notices.drain(..).find_map(|notice| match notice {
        Notice::Distrusted { peer: A, why } => Some(why),
        _ => None,
    })
}

fn protocol(synced: u64, ops: impl Into<Vec<Op>>) -> Input<List> {
    Input::Peer {
        from: A,
        message: PeerMessage::Protocol { synced, message: AnyMessage::new(Say(ops.into())) },
    }
}

#[test]
fn messages_wait_until_the_senders_start_is_synced() {
    let mut host = Host::running();
    introduce(&mut host, introduction(2, 0));
    host.say([Op::Note(10)]);
    host.flush();
    assert_eq!(host.script().notes, 0, "the start is on its way to the disk");
    host.disk();
    assert_eq!(host.script().notes, 1);
    introduce(&mut host, introduction(2, 0));
    host.say([Op::Note(10)]);
    assert_eq!(host.script().notes, 2, "another connection of the same start waits for nothing");
}

#[test]
fn a_peer_that_was_not_introduced_is_not_heard() {
    let mut host = Host::running();
    let message = PeerMessage::Protocol { synced: 0, message: AnyMessage::new(Say(vec![Op::Note(10)])) };
    host.step(Input::Peer { from: synod_protocols::NodeId(9), message });
    host.settle();
    assert_eq!(host.script().notes, 0);
}

#[test]
fn the_latest_start_of_a_peer_is_known_after_a_crash() {
    let mut host = Host::running();
    introduce(&mut host, introduction(5, 20));
    host.settle();
    host.step(protocol(30, []));
    // Write new segments, so that the first frame is removed and only its restated copy remains.
    for _ in 0..8 {
        host.say([Op::Note(1900)]);
        host.settle();
    }
    let mut again = Host::start(host.disk, List::default()).expect("it is whole");
    again.settle();
    let mut blank = introduction(1, 0);
    blank.start.nonce = 77;
    introduce(&mut again, blank);
    assert_eq!(distrust(&mut again), Some(DataLoss::Older { started: Incarnation(1), met: Incarnation(5) }));
    again.say([Op::Note(10)]);
    again.settle();
    assert_eq!(again.script().notes, 8, "nothing of a refused peer is counted");
    introduce(&mut again, introduction(6, 29));
    assert_eq!(distrust(&mut again), Some(DataLoss::Shortened { recovered: 29, synced: 30 }));
    introduce(&mut again, introduction(6, 30));
    assert_eq!(distrust(&mut again), None);
}

#[test]
fn an_idle_member_stores_the_synced_positions_of_its_peers() {
    let mut host = Host::running();
    introduce(&mut host, introduction(5, 20));
    host.settle();
    host.step(protocol(30, []));
    host.wait(std::time::Duration::from_millis(25));
    host.settle();
    let mut again = Host::start(host.disk, List::default()).expect("it is whole");
    // Like every host in these tests, this one knows the first start of A.
    assert!(distrust(&mut again).is_some());
    introduce(&mut again, introduction(6, 29));
    assert_eq!(distrust(&mut again), Some(DataLoss::Shortened { recovered: 29, synced: 30 }));
}

#[test]
fn synced_positions_of_peers_are_written_with_the_next_records() {
    let mut host = Host::running();
    introduce(&mut host, introduction(5, 20));
    host.settle();
    host.step(protocol(30, []));
    host.say([Op::Note(10)]);
    host.flush();
    host.disk();
    let mut again = Host::start(host.disk, List::default()).expect("it is whole");
    assert!(distrust(&mut again).is_some());
    introduce(&mut again, introduction(6, 29));
    assert_eq!(distrust(&mut again), Some(DataLoss::Shortened { recovered: 29, synced: 30 }));
}

#[test]
fn a_start_is_announced_only_after_its_sync() {
    let mut host = Host::start(MemoryDisk::default(), List::default()).expect("blank");
    assert_eq!(host.node.introduction(), None);
    host.settle();
    let text = host.node.introduction().expect("it is synced");
    assert_eq!((text.start.incarnation, text.recovered), (Incarnation(1), 0));
    let mut again = Host::start(host.disk, List::default()).expect("it is whole");
    again.settle();
    let next = again.node.introduction().expect("it is synced");
    assert_eq!((next.start.incarnation, next.earlier), (Incarnation(2), vec![(text.start, 0)]));
    assert!(next.recovered > 0);
}
