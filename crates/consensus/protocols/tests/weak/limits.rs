//! Limits of memory.

use super::subject::object::Value;
use super::subject::{
    Causal, Content, Event, Eventual, Kind, Message, Name, Refusal, Request, WeakReplica, Write,
};
use super::world::World;
use crate::driver::Driver;
use bytes::Bytes;
use std::time::Duration;
use synod_protocols::{Input, NodeId, Wire};

const IDS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// Room for nine of the updates that [`overwrite`] writes.
const BUFFER_BYTES: usize = 100_000;

fn start<P: WeakReplica>() -> World<P> {
    World::new(3, |config| {
        config.limits.buffer_bytes_max = BUFFER_BYTES;
        config.limits.store_bytes_max = 20_000;
    })
}

fn write<P: WeakReplica>(world: &mut World<P>, write: Write) -> Event {
    let ticket = world.ask(IDS[0], |ticket| Request::Write { ticket, token: None, writes: vec![write] });
    world.answers[&ticket].clone()
}

fn overwrite<P: WeakReplica>(world: &mut World<P>, times: u8) {
    for byte in 0..times {
        write(world, Write::Put { key: "k".into(), value: vec![byte; 10_000].into() });
    }
}

fn buffered<P: WeakReplica>(world: &World<P>, id: NodeId) -> usize {
    world.network.process(id).expect("it runs").buffered_bytes()
}

fn assert_converges<P: WeakReplica>(world: &mut World<P>) {
    world.pass(Duration::from_secs(5));
    world.check_rest();
    assert_eq!(IDS.map(|id| buffered(world, id)), [0; 3]);
}

fn overwrite_without_a_member<P: WeakReplica>() {
    let mut world = start::<P>();
    world.down(IDS[0], IDS[2]);
    overwrite(&mut world, 30);
    assert!((90_000..=BUFFER_BYTES).contains(&buffered(&world, IDS[0])));
    world.up(IDS[0], IDS[2]);
    assert_converges(&mut world);
}

#[test]
fn updates_for_an_absent_member_are_limited_in_bytes() {
    overwrite_without_a_member::<Causal>();
    overwrite_without_a_member::<Eventual>();
}

#[test]
fn a_recovered_log_of_updates_is_limited_in_bytes() {
    let mut world = start::<Causal>();
    overwrite(&mut world, 30);
    world.crash(IDS[0], 0);
    world.start(IDS[0]);
    assert!((90_000..=BUFFER_BYTES).contains(&buffered(&world, IDS[0])));
    assert_converges(&mut world);
}

#[test]
fn updates_without_their_dependencies_are_limited_in_bytes() {
    let mut world = start::<Causal>();
    overwrite(&mut world, 30);
    let updates = world.updates.values().skip(1).cloned().collect();
    world.step(IDS[1], Input::Message { from: IDS[0], message: Message::Updates { updates } });
    assert!((90_000..=BUFFER_BYTES).contains(&buffered(&world, IDS[1])));
    assert_converges(&mut world);
}

#[test]
fn replaced_cells_of_missing_updates_are_limited_in_bytes() {
    let mut world = start::<Eventual>();
    for byte in 0..100 {
        write(&mut world, Write::Put { key: vec![0; 3_000].into(), value: vec![byte].into() });
    }
    let updates = world.updates.values().skip(1).step_by(2).cloned().collect();
    world.step(IDS[1], Input::Message { from: IDS[0], message: Message::Updates { updates } });
    assert!((30_000..=BUFFER_BYTES / IDS.len()).contains(&buffered(&world, IDS[1])));
    assert_converges(&mut world);
}

#[test]
fn gaps_in_the_received_updates_are_limited() {
    let mut world = World::<Eventual>::new(3, |config| config.limits.early_max = 2);
    for byte in 0..100 {
        write(&mut world, Write::Put { key: vec![byte].into(), value: "v".into() });
    }
    let updates = world.updates.values().step_by(2).cloned().collect();
    world.step(IDS[1], Input::Message { from: IDS[0], message: Message::Updates { updates } });
    let replica = world.network.process(IDS[1]).expect("it runs").replica();
    assert_eq!(replica.seen().to_string(), "n1:1-1,3-3,5-5");
    assert_converges(&mut world);
}

#[test]
fn tokens_and_updates_do_not_grow_with_restarts() {
    let mut world = start::<Causal>();
    let put = || Write::Put { key: "k".into(), value: "v".into() };
    for _ in 0..100 {
        world.step(IDS[0], Input::Request(Request::Compact));
        world.crash(IDS[0], 0);
        world.start(IDS[0]);
        write(&mut world, put());
        world.pass(Duration::from_millis(300));
    }
    let Event::Written { token: Some(token), .. } = write(&mut world, put()) else { panic!("a token") };
    assert!(token.len() < 20, "{} bytes", token.len());
    assert_eq!(world.updates.last().expect("an update").1.after.to_string(), "n1'101:1-1");
    assert_converges(&mut world);
}

#[test]
fn the_quotas_of_all_members_fit_into_one_checkpoint() {
    for (members, mebibytes) in [(3, 512), (8, 384)] {
        let world = World::<Eventual>::new(members, |config| config.limits.store_bytes_max = 512 << 20);
        assert_eq!(world.network.process(IDS[0]).expect("it runs").replica().quota_bytes(), mebibytes << 20);
    }
}

#[test]
fn a_sibling_that_is_named_twice_frees_its_memory_once() {
    let mut world = start::<Eventual>();
    let replace =
        |siblings, bytes| Write::Replace { key: "s".into(), siblings, value: Some(vec![0; bytes].into()) };
    overwrite(&mut world, 1);
    write(&mut world, replace(Vec::new(), 8_000));
    let Some(Content::Siblings(found)) = world.content(IDS[0], Kind::Siblings, "s") else {
        panic!("siblings")
    };
    let answer = write(&mut world, replace(vec![found[0].0; 2], 16_000));
    assert!(matches!(answer, Event::Refused { why: Refusal::OverQuota { .. }, .. }), "{answer:?}");
}

#[test]
fn decoded_keys_and_values_do_not_keep_their_buffer() {
    let pair = (Name { kind: Kind::Set, key: "k".into() }, Value::Bytes { bytes: "v".into() });
    let buffer: Bytes = pair.to_bytes();
    let decoded = Wire::from_bytes(buffer.clone());
    assert!(buffer.is_unique());
    assert_eq!(decoded, Ok(pair));
}
