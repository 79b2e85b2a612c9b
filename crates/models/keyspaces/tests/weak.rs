//! The replica of a weak keyspace and its log.

#[path = "../../../consensus/replica/tests/replica/disk.rs"]
#[expect(dead_code, reason = "the tests of the replica use the rest")]
mod disk;

use bytes::Bytes;
use disk::MemoryDisk;
use synod_keyspaces::weak::*;
use synod_protocols::log::Ticket;
use synod_protocols::weak::{
    self, Causal, Config, Content, Event, Eventual, Kind, Limits, Name, Refusal, ReplicaStatus, Request,
    WeakReplica, Write,
};
use synod_protocols::{Incarnation, Input, LinkSession, NodeId, Rng, Time};
use synod_replica::*;

const SEGMENT_BYTES: u64 = 4096;

/// A replica with its disk and its output.
struct Host<P: WeakReplica> {
    node: WeakNode<P>,
    disk: MemoryDisk,
    pending: Vec<DiskCommand>,
    out: WeakOutbox,
    now: Time,
    tickets: u64,
    events: Vec<Event>,
    notices: Vec<WeakNotice>,
    /// Number of sent messages.
    sent: usize,
    /// Messages that were not delivered.
    messages: Vec<weak::Message>,
}

fn config(members: u64) -> WeakNodeConfig {
    let replica = Config {
        limits: Limits { log_max: 8, ..Limits::default() },
        ..Config::new(NodeId(1), (1..=members).map(NodeId).collect())
    };
    WeakNodeConfig {
        replica,
        blank: Blank::Bootstraps,
        salt: 1,
        segment_bytes: SEGMENT_BYTES,
        batch_bytes_max: 1 << 20,
        compact_bytes: 2 * SEGMENT_BYTES,
        scrub_bytes_per_second: u64::MAX,
    }
}

impl<P: WeakReplica> Host<P> {
    fn start(mut disk: MemoryDisk, config: WeakNodeConfig) -> Result<Self, StartError> {
        let mut out = WeakOutbox::default();
        let node = WeakNode::start(config, &mut disk, Time::from_millis(1), &mut out)?;
        let mut host = Host {
            node,
            disk,
            pending: Vec::new(),
            out,
            now: Time::from_millis(1),
            tickets: 0,
            events: Vec::new(),
            notices: Vec::new(),
            sent: 0,
            messages: Vec::new(),
        };
        host.collect();
        Ok(host)
    }

    /// Starts a replica and waits until it can write.
    fn running(disk: MemoryDisk, config: WeakNodeConfig) -> Self {
        let mut host = Host::start(disk, config).expect("it starts");
        host.settle();
        host
    }

    fn collect(&mut self) {
        self.pending.append(&mut self.out.disk);
        self.events.append(&mut self.out.events);
        self.notices.append(&mut self.out.notices);
        self.sent += self.out.sends.len();
        self.messages.extend(self.out.sends.drain(..).map(|(_, message)| message));
    }

    fn flush(&mut self) {
        self.node.flush(self.now, &mut self.out);
        self.collect();
    }

    fn wait(&mut self, millis: u64) {
        self.now = self.now + std::time::Duration::from_millis(millis);
        self.flush();
    }

    fn ask(&mut self, request: impl FnOnce(Ticket) -> Request) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.node.step(self.now, Input::Request(request(ticket)), &mut self.out);
        self.collect();
        ticket
    }

    fn put(&mut self, key: &str, value: &str) -> Ticket {
        let write = Write::Put { key: key.to_owned().into(), value: value.to_owned().into() };
        self.ask(|ticket| Request::Write { ticket, token: None, writes: vec![write] })
    }

    fn get(&mut self, key: &str) -> Result<Option<Bytes>, Refusal> {
        let name = Name { kind: Kind::Register, key: key.to_owned().into() };
        let ticket = self.ask(|ticket| Request::Read { ticket, token: None, names: vec![name] });
        self.settle();
        let answer = self.events.iter().find_map(|event| match event {
            Event::Read { ticket: own, contents, .. } if *own == ticket => match &contents[..] {
                [Content::Value(value)] => Some(Ok(value.clone())),
                other => panic!("a register holds {other:?}"),
            },
            Event::Refused { ticket: own, why } if *own == ticket => Some(Err(why.clone())),
            _ => None,
        });
        answer.expect("it is answered")
    }

    fn refusal(&self, ticket: Ticket) -> Option<&Refusal> {
        self.events.iter().find_map(|event| match event {
            Event::Refused { ticket: own, why } if *own == ticket => Some(why),
            _ => None,
        })
    }

    fn is_written(&self, ticket: Ticket) -> bool {
        self.events.iter().any(|event| matches!(event, Event::Written { ticket: own, .. } if *own == ticket))
    }

    /// Executes all disk commands.
    fn serve(&mut self) {
        for command in std::mem::take(&mut self.pending) {
            let reply = command.execute(&mut self.disk);
            self.node.on_disk(self.now, reply, &mut self.out);
        }
        self.collect();
    }

    fn settle(&mut self) {
        self.flush();
        while !self.pending.is_empty() {
            self.serve();
            self.flush();
        }
    }

    fn seen(&self) -> u64 {
        self.node.process().replica().seen().len()
    }
}

#[test]
fn updates_are_acknowledged_and_sent_only_after_a_shared_sync() {
    let mut host = Host::<Causal>::running(MemoryDisk::default(), config(3));
    let syncs = host.disk.syncs;
    let sent = host.sent;
    let tickets: Vec<Ticket> = (0..10).map(|i| host.put(&format!("k{i}"), "v")).collect();
    host.flush();
    assert!(tickets.iter().all(|ticket| !host.is_written(*ticket)) && host.sent == sent);
    host.serve();
    assert!(tickets.iter().all(|ticket| host.is_written(*ticket)));
    assert_eq!((host.disk.syncs - syncs, host.sent - sent), (1, 20), "to two peers each");
}

#[test]
fn acknowledged_updates_survive_a_crash_during_any_write() {
    let mut images = 0;
    for bytes in [10, 300, 700, 1500] {
        let mut host = Host::<Causal>::running(MemoryDisk::default(), config(1));
        for round in 0..6_u64 {
            let ticket = host.put(&format!("k{round}"), &"x".repeat(bytes));
            host.flush();
            let mut torn = host.disk.clone();
            for command in host.pending.clone() {
                let DiskCommand::Append { segment, create, offset, bytes, .. } = command else { continue };
                if let Some(size) = create {
                    torn.create(segment, size).expect("room");
                }
                torn.append(segment, offset, &bytes).expect("room");
            }
            for image in torn.crashes() {
                images += 1;
                let mut again = Host::<Causal>::running(image, config(1));
                assert!((round..=round + 1).contains(&again.seen()), "{} of {round}", again.seen());
                assert_eq!(again.node.damage(), None, "a torn write was taken for damage");
                let next = again.put("next", "v");
                again.settle();
                assert!(again.is_written(next));
            }
            host.settle();
            assert!(host.is_written(ticket));
        }
    }
    assert!(images > 100, "only {images} images were looked at");
}

#[test]
fn a_replica_with_a_corrupt_synced_byte_abstains_permanently() {
    let mut host = Host::<Causal>::running(MemoryDisk::default(), config(1));
    for i in 0..4 {
        host.put(&format!("k{i}"), "value");
        host.settle();
    }
    host.wait(20);
    host.settle();
    let first = synod_replica::frame::SEGMENT_HEADER_BYTES;
    let used = host.disk.bytes(SegmentId(1)).iter().rposition(|byte| *byte != 0).expect("it holds frames");
    let mut damaged = 0;
    for byte in first..used - synod_replica::frame::FRAME_HEADER_BYTES {
        let mut disk = host.disk.clone();
        disk.flip(SegmentId(1), byte * 8 + byte % 8);
        let mut again = Host::<Causal>::running(disk.clone(), config(1));
        if again.node.damage().is_none() {
            // The damaged byte was padding.
            assert_eq!(again.get("k3"), Ok(Some("value".into())), "byte {byte} was lost silently");
            continue;
        }
        damaged += 1;
        assert_eq!(again.node.process().replica().status(), &ReplicaStatus::Damaged);
        assert_eq!(again.get("k0"), Err(Refusal::Damaged));
        let ticket = again.put("k9", "v");
        again.wait(1_000);
        again.settle();
        assert_eq!(again.refusal(ticket), Some(&Refusal::Damaged));
        assert_eq!((again.sent, again.disk.syncs), (0, disk.syncs), "it says and writes nothing");
        assert!(Host::<Causal>::running(again.disk, config(1)).node.damage().is_some(), "nor later");
    }
    assert!(damaged > 200, "{damaged} bytes of {used}");
}

#[test]
fn a_replica_with_a_truncated_or_missing_last_segment_abstains_and_keeps_its_files() {
    let mut host = Host::<Causal>::running(MemoryDisk::default(), config(1));
    while host.disk.ids().len() < 2 {
        host.put("k", &"v".repeat(500));
        host.settle();
    }
    let last = SegmentId(2);
    for len in (0..SEGMENT_BYTES as usize).step_by(8).map(Some).chain([None]) {
        let mut disk = host.disk.clone();
        match len {
            Some(len) => disk.truncate(last, len),
            None => disk.lose(last),
        }
        let mut again = Host::<Causal>::running(disk.clone(), config(1));
        assert_eq!(again.get("k"), Err(Refusal::Damaged), "{len:?}");
        assert_eq!((again.disk.ids(), again.disk.syncs), (disk.ids(), disk.syncs), "{len:?}");
    }
}

#[test]
fn a_member_that_lost_its_log_abstains() {
    let lost = || WeakNodeConfig { blank: Blank::Lost, ..config(3) };
    let mut host = Host::<Eventual>::running(MemoryDisk::default(), lost());
    assert!(host.node.damage().is_some_and(|what| what.contains("has taken part in this keyspace before")));
    assert_eq!(host.get("k"), Err(Refusal::Damaged));
    let again = Host::<Eventual>::running(host.disk, lost());
    assert_eq!(again.node.process().replica().status(), &ReplicaStatus::Damaged);
}

/// The host would record that the log has begun, and take it for lost after another crash.
#[test]
fn a_log_with_a_start_and_no_records_has_not_begun() {
    let mut first = Host::<Causal>::start(MemoryDisk::default(), config(3)).expect("it starts");
    first.flush();
    let Some(DiskCommand::Append { segment, create: Some(size), bytes, .. }) = first.pending.pop() else {
        panic!("the first segment is written")
    };
    let start = frame::peek_frame_header(&bytes[frame::SEGMENT_HEADER_BYTES..][..frame::FRAME_HEADER_BYTES]);
    let torn = &bytes[..frame::SEGMENT_HEADER_BYTES + start.expect("a frame").frame_len()];
    first.disk.create(segment, size).and_then(|()| first.disk.write(segment, 0, torn)).expect("written");
    let mut second = Host::<Causal>::start(first.disk, config(3)).expect("it starts");
    assert!(!second.node.has_begun());
    second.settle();
    assert!(second.node.has_begun());
    assert!(Host::<Causal>::start(second.disk, config(3)).expect("it starts").node.has_begun());
}

#[test]
fn update_ids_contain_the_incarnation_of_the_member() {
    let mut host = Host::<Causal>::running(MemoryDisk::default(), config(1));
    host.put("k", "1");
    host.settle();
    let begun = WeakNodeConfig { blank: Blank::Lost, ..config(1) };
    let mut host = Host::<Causal>::running(host.disk, begun.clone());
    host.put("k", "2");
    host.settle();
    assert_eq!(host.node.process().replica().origin().since, Incarnation(2));
    let mut host = Host::<Causal>::running(host.disk, begun);
    assert_eq!((host.seen(), host.get("k")), (2, Ok(Some("2".into()))));
}

#[test]
fn the_log_of_a_few_keys_stays_short_also_after_crashes() {
    let mut rng = Rng::new(7);
    let mut host = Host::<Eventual>::running(MemoryDisk::default(), config(1));
    let mut compactions = 0;
    for i in 0..3_000_u64 {
        let ticket = host.put(&format!("k{}", i % 10), &format!("value {i}"));
        host.flush();
        if rng.chance(1, 40) {
            // Crash at a random point.
            let image = host.disk.crash(|n| rng.below(n as u64) as usize);
            compactions += host.node.stats().compactions;
            let seen = host.seen();
            host = Host::running(image, config(1));
            assert!((seen - 1..=seen).contains(&host.seen()), "{} of {seen}", host.seen());
            assert_eq!(host.node.damage(), None);
            continue;
        }
        host.settle();
        assert!(host.is_written(ticket));
    }
    compactions += host.node.stats().compactions;
    assert!(compactions > 20, "{compactions}");
    let figures = host.node.stats();
    assert!(figures.log_bytes < 4 * SEGMENT_BYTES, "{figures:?}");
    assert!(host.disk.ids().len() <= 4, "{:?}", host.disk.ids());
    let held = host.get("k9").expect("it is answered").expect("it was written");
    let mut again = Host::<Eventual>::running(host.disk, config(1));
    assert_eq!(again.get("k9"), Ok(Some(held)));
}

#[test]
fn a_log_whose_beginning_is_missing_is_damaged() {
    let mut host = Host::<Eventual>::running(MemoryDisk::default(), config(1));
    while host.disk.ids().len() < 3 {
        host.put("k", &"x".repeat(500));
        host.settle();
    }
    let first = host.disk.ids()[0];
    host.disk.lose(SegmentId(first));
    let again = Host::<Eventual>::running(host.disk, config(1));
    assert!(again.node.damage().is_some_and(|what| what.contains("missing")), "{:?}", again.node.damage());
}

#[test]
fn the_log_shrinks_with_its_data() {
    let mut host = Host::<Eventual>::running(MemoryDisk::default(), config(1));
    let [full, emptied] = ["x".repeat(SEGMENT_BYTES as usize / 2), String::new()].map(|value| {
        for key in 0..60 {
            host.put(&key.to_string(), &value);
            host.settle();
        }
        let segments = synod_replica::Disk::segments(&mut host.disk).expect("it is in memory");
        segments.iter().map(|(_, bytes)| bytes).sum::<u64>()
    });
    assert!(emptied < full / 2, "{emptied} of {full} bytes are left");
}

#[test]
fn a_full_disk_refuses_writes_and_takes_them_again_when_there_is_room() {
    let mut host = Host::<Causal>::running(MemoryDisk::default(), config(1));
    host.disk.full = true;
    let mut waiting = Vec::new();
    while !host.notices.contains(&WeakNotice::DiskFull) {
        waiting.push(host.put("k", &"x".repeat(900)));
        host.flush();
        host.serve();
    }
    let last = *waiting.last().expect("there is one");
    assert!(!host.is_written(last) && host.refusal(last).is_none(), "its end is open");
    let refused = host.put("k", "v");
    host.flush();
    host.disk.full = false;
    host.wait(500);
    host.settle();
    assert_eq!(host.refusal(refused), Some(&Refusal::Full));
    assert!(waiting.iter().all(|ticket| host.is_written(*ticket)), "nothing that was taken is lost");
    assert_eq!(host.notices, [WeakNotice::DiskFull, WeakNotice::DiskCleared]);
    let taken = host.put("k", "v");
    host.settle();
    assert!(host.is_written(taken));
}

#[test]
fn a_replica_whose_disk_is_far_behind_takes_no_updates() {
    let small_batches = WeakNodeConfig { batch_bytes_max: 1_000, ..config(2) };
    let mut host = Host::<Eventual>::running(MemoryDisk::default(), small_batches);
    let origin = weak::Origin { node: NodeId(2), since: Incarnation(1) };
    let receive = |host: &mut Host<Eventual>, count| {
        let object = Name { kind: Kind::Set, key: vec![0; 1_000].into() };
        let updates = vec![weak::Update {
            dot: weak::Dot { origin, count },
            stamp: weak::Stamp { wall: weak::WallTime(count), logical: 0, origin },
            after: weak::CausalContext::new(),
            deltas: vec![weak::object::Delta { object, covers: Vec::new(), value: None }],
        }];
        let message = weak::Message::Updates { updates };
        host.node.step(host.now, Input::Message { from: origin.node, message }, &mut host.out);
    };
    (1..=200).for_each(|count| receive(&mut host, count));
    let seen = host.seen();
    assert!((32..=64).contains(&seen), "{seen}");
    // Some progress of the disk is not enough.
    for _ in 0..10 {
        host.flush();
        host.serve();
    }
    let refused = host.put("k", "v");
    assert_eq!(host.refusal(refused), Some(&Refusal::Busy));
    host.settle();
    receive(&mut host, 200);
    host.put("k", "v");
    assert_eq!(host.seen(), seen + 2);
}

#[test]
fn reads_and_gossip_do_not_pile_up_behind_a_stalled_disk() {
    let mut host = Host::<Causal>::running(MemoryDisk::default(), config(2));
    let written = host.put("k", "v");
    (0..1_000).for_each(|_| host.wait(100));
    assert_eq!(host.get("k"), Err(Refusal::Busy));
    assert!(host.is_written(written) && host.sent < 110, "{}", host.sent);
    assert_eq!(host.get("k"), Ok(Some("v".into())));
}

#[test]
fn a_sync_that_fails_stops_the_member_and_is_not_tried_again() {
    let mut host = Host::<Causal>::running(MemoryDisk::default(), config(1));
    host.disk.good_syncs = Some(0);
    let ticket = host.put("k", "v");
    host.flush();
    host.serve();
    assert!(matches!(&host.notices[..], [WeakNotice::Failed(why)] if why.contains("input/output error")));
    host.disk.good_syncs = None;
    host.wait(1_000);
    assert!(host.pending.is_empty() && !host.is_written(ticket) && host.node.deadline().is_none());
}

#[test]
fn the_log_of_another_keyspace_or_level_is_refused() {
    let host = Host::<Causal>::running(MemoryDisk::default(), config(1));
    let mut other = config(1);
    other.replica.keyspace = weak::KeyspaceId(9);
    let keyspace = Host::<Causal>::start(host.disk.clone(), other).map(drop);
    let level = Host::<Eventual>::start(host.disk, config(1)).map(drop);
    assert!(matches!(keyspace, Err(StartError::Foreign { .. })), "{keyspace:?}");
    assert!(matches!(level, Err(StartError::Foreign { what }) if what.contains("causal")));
}

#[test]
fn a_lost_connection_drops_only_the_messages_to_its_peer() {
    let mut host = Host::<Causal>::running(MemoryDisk::default(), config(3));
    let sent = host.sent;
    host.put("k", "v");
    host.flush();
    host.node.step(host.now, Input::LinkDown { peer: NodeId(2) }, &mut host.out);
    host.serve();
    assert_eq!(host.sent - sent, 1);
    host.node.step(host.now, Input::LinkUp { peer: NodeId(2), session: LinkSession(2) }, &mut host.out);
    host.settle();
    assert_eq!(host.sent - sent, 2, "a digest that asks");
}

/// Identifies the log that [`config`] describes, for a member of a cluster.
fn log_of(cluster: u64, member: u64) -> WeakLog {
    let id = synod_keyspaces::KeyspaceId(0);
    let model = synod_keyspaces::Model::Causal;
    let space = synod_keyspaces::Keyspace { id, name: "feed".into(), model, founders: Vec::new() };
    WeakLog::new(ClusterId(cluster), &space, NodeId(member))
}

#[test]
fn a_salvaged_replica_continues_alone_with_unused_dots() {
    let mut old = Host::<Causal>::running(MemoryDisk::default(), config(3));
    old.put("k", &"x".repeat(100_000));
    old.settle();
    let (contents, why) = log_of(0, 1).salvage(&mut old.disk).expect("it is readable");
    assert_eq!((why, contents.highest), (None, NodeId(3)));
    let mut disk = MemoryDisk::default();
    log_of(7, 1).create(contents.clone(), &[NodeId(1)], 5, &mut disk).expect("it is written");
    assert!(
        log_of(7, 1).create(contents, &[NodeId(1)], 5, &mut disk.clone()).is_err(),
        "a log is never overwritten"
    );
    let mut settings = WeakNodeConfig { blank: Blank::Lost, ..config(1) };
    settings.replica.cluster = weak::ClusterId(7);
    let mut new = Host::<Causal>::running(disk.crash(|_| 0), settings);
    assert_eq!(new.get("k"), Ok(Some("x".repeat(100_000).into())));
    let replica = new.node.process().replica();
    assert_eq!(replica.roster().to_string(), "n1");
    assert!(replica.origin().since > Incarnation(1_000), "the old member may have started again since");
}

#[test]
fn salvaging_reports_a_replica_that_was_not_complete() {
    let joining = WeakNodeConfig { blank: Blank::Joins, ..config(3) };
    let joining = Host::<Causal>::running(MemoryDisk::default(), joining).disk;
    let mut damaged = Host::<Causal>::running(MemoryDisk::default(), config(1));
    for key in ["a", "b", "c"] {
        damaged.put(key, &key.repeat(100));
        damaged.settle();
    }
    let at = damaged.disk.bytes(SegmentId(1)).windows(100).position(|bytes| bytes == [b'a'; 100]);
    damaged.disk.flip(SegmentId(1), 8 * at.expect("the value is in the log"));
    for (mut disk, expected, objects) in
        [(MemoryDisk::default(), "missing", 0), (joining, "not caught up", 0), (damaged.disk, "damaged", 2)]
    {
        let (contents, why) = log_of(0, 1).salvage(&mut disk).expect("it is readable");
        assert!(why.as_ref().is_some_and(|why| why.contains(expected)), "{why:?}");
        assert_eq!(contents.objects.len(), objects, "{expected}");
    }
}

/// Damages the last record with this value.
fn flip_value(disk: &mut MemoryDisk, value: &[u8]) {
    let at = disk.bytes(SegmentId(1)).windows(value.len()).rposition(|bytes| bytes == value);
    disk.flip(SegmentId(1), 8 * at.expect("the value is in the first segment"));
}

#[test]
fn scrubbing_replaces_a_damaged_log_with_a_checkpoint() {
    let mut host = Host::<Eventual>::running(MemoryDisk::default(), config(1));
    host.put("k", "value");
    host.settle();
    host.wait(20);
    host.settle();
    flip_value(&mut host.disk, b"value");
    let Config { cluster, keyspace, id, .. } = config(1).replica;
    let verify = |disk: &mut MemoryDisk| {
        verify_log(disk, (ClusterId(cluster.0), id), synod_keyspaces::KeyspaceId(keyspace.0), true)
            .expect("its own")
    };
    assert!(verify(&mut host.disk).is_some());
    let passes = host.node.scrub_now();
    host.settle();
    assert!(matches!(host.notices[..], [WeakNotice::Damaged(_), WeakNotice::Repaired]));
    assert_eq!(
        (host.node.log_scrub().passes, verify(&mut host.disk), host.disk.ids()),
        (passes, None, vec![2])
    );
    assert_eq!(Host::<Eventual>::running(host.disk, config(1)).get("k"), Ok(Some("value".into())));
}

/// Delivers the messages between members 1 and 2 for ten seconds.
fn exchange<P: WeakReplica>(hosts: &mut [Host<P>; 2]) {
    for from in [0, 1].repeat(200) {
        hosts[from].wait(50);
        hosts[from].settle();
        for message in std::mem::take(&mut hosts[from].messages) {
            let Host { node, now, out, .. } = &mut hosts[1 - from];
            node.step(*now, Input::Message { from: NodeId(from as u64 + 1), message }, out);
        }
    }
}

fn rejoins<P: WeakReplica>(damaged_value: &[u8], unsent: Option<&'static str>) {
    let config_of = |id, incarnation| {
        let replica = Config { id: NodeId(id), incarnation: Incarnation(incarnation), ..config(2).replica };
        WeakNodeConfig { replica, ..config(2) }
    };
    let mut hosts = [1, 2].map(|id| Host::<P>::running(MemoryDisk::default(), config_of(id, 1)));
    let delete = |key: &'static str| {
        move |ticket| Request::Write { ticket, token: None, writes: vec![Write::Delete { key: key.into() }] }
    };
    hosts[0].put("deleted", "first");
    hosts[0].settle();
    hosts[0].put("shared", "second");
    hosts[0].ask(delete("deleted"));
    exchange(&mut hosts);
    for (key, value) in [("unsent", "third"), ("lost", "fourth")] {
        hosts[0].put(key, value);
        hosts[0].settle();
    }
    hosts[0].wait(1000);
    hosts[0].settle();
    let Host { node, disk, now, out, messages, .. } = &mut hosts[0];
    // The peer hears of the last updates, but does not get them.
    messages.retain(|message| matches!(message, weak::Message::Digest { .. }));
    let mut damaged = std::mem::take(disk);
    flip_value(&mut damaged, damaged_value);
    *node = WeakNode::rejoin(config_of(1, 2), &mut damaged, disk, *now, out).expect("it starts");
    assert!(!node.has_begun());
    assert_eq!(hosts[0].get("shared"), Err(Refusal::Joining));
    assert_eq!(
        Host::<P>::running(hosts[0].disk.clone(), config_of(1, 3)).get("shared"),
        Err(Refusal::Joining)
    );
    exchange(&mut hosts);
    hosts[0].put("new", "fifth");
    hosts[0].ask(delete("lost"));
    exchange(&mut hosts);
    for host in &mut hosts {
        for (key, value) in
            [("deleted", None), ("shared", Some("second")), ("unsent", unsent), ("new", Some("fifth"))]
        {
            assert_eq!(host.get(key), Ok(value.map(Bytes::from)), "{}: {key}", P::NAME);
        }
        assert_eq!(host.node.process().replica().store().tombstones(), 0, "{}", P::NAME);
    }
}

#[test]
fn a_replica_that_joins_again_keeps_the_records_before_the_damage_and_fetches_the_rest() {
    for (damaged_value, unsent) in [(b"second", None), (b"fourth", Some("third"))] {
        rejoins::<Causal>(damaged_value, unsent);
        rejoins::<Eventual>(damaged_value, unsent);
    }
}

#[test]
fn a_start_needs_less_memory_than_its_log() {
    let settings = || WeakNodeConfig { compact_bytes: u64::MAX, ..config(1) };
    let mut host = Host::<Causal>::running(MemoryDisk::default(), settings());
    for number in 0..1_000 {
        host.put("k", &format!("{number:1000}"));
        host.settle();
    }
    let log_bytes = host.node.stats().log_bytes;
    let disk = host.disk;
    let used = allocation_counter::measure(|| {
        assert_eq!(Host::<Causal>::start(disk, settings()).expect("it starts").seen(), 1_000);
    });
    assert!(used.bytes_max < log_bytes / 10, "{used:?} for {log_bytes} bytes");
}

fn writes_a_large_merge_once<P: WeakReplica>() {
    let config_of =
        |id| WeakNodeConfig { replica: Config { id: NodeId(id), ..config(2).replica }, ..config(2) };
    let mut hosts = [1, 2].map(|id| Host::<P>::running(MemoryDisk::default(), config_of(id)));
    for key in 0..100 {
        hosts[0].put(&key.to_string(), &"v".repeat(1_000));
    }
    hosts[0].settle();
    hosts[0].messages.clear();
    exchange(&mut hosts);

    let [_, caught_up] = hosts;
    assert!(
        (100_000..120_000).contains(&caught_up.node.stats().bytes_written),
        "{:?}",
        caught_up.node.stats()
    );
    let mut restarted = Host::<P>::running(caught_up.disk, config_of(2));
    assert_eq!((restarted.seen(), restarted.get("0")), (100, Ok(Some("v".repeat(1_000).into()))));
}

#[test]
fn a_large_merge_is_written_only_as_a_checkpoint() {
    writes_a_large_merge_once::<Causal>();
    writes_a_large_merge_once::<Eventual>();
}
