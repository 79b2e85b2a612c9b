//! Paxos for one value: its rules, every schedule of two members, and duels that end.

use crate::driver::simulated::{Run, each_seed};
use crate::driver::{Driver, Flying, Network};
use bytes::Bytes;
use litemap::LiteMap;
use std::collections::BTreeSet;
use std::time::Duration;
use synod_protocols::ballot::Ballot;
use synod_protocols::paxos::{Chosen, Config, Message, Paxos, Propose, Record};
use synod_protocols::types::NodeId;
use synod_protocols::{Input, Rng, Wire};
use synod_sim::{Answer, Bounds, MemberConfig, Script, Search, Simulation};

#[derive(Clone)]
struct World {
    network: Network<Paxos>,
    seed: u64,
    chosen: BTreeSet<Bytes>,
}

impl Driver for World {
    type Process = Paxos;

    const FLIES_TO_ITSELF: bool = true;

    fn network(&self) -> &Network<Paxos> {
        &self.network
    }

    fn network_mut(&mut self) -> &mut Network<Paxos> {
        &mut self.network
    }

    fn config(&self, id: NodeId, _: u64) -> Config {
        let timeout = Duration::from_millis(100);
        Config { id, members: self.network.ids(), timeout, seed: self.seed * 100 + id.0 }
    }

    fn hear(&mut self, _: NodeId, Chosen(value): Chosen) {
        assert!([&b"a"[..], b"b", b"c"].contains(&&value[..]), "VALIDITY: {value:?} was not proposed");
        self.chosen.insert(value);
        assert!(self.chosen.len() == 1, "AGREEMENT: {:?} are chosen", self.chosen);
    }

    /// All messages wait for their records. So a crash before the sync is a crash before the step.
    fn stepped(&mut self, _: NodeId, _: bool) {
        assert_eq!(self.network.early, 0);
    }
}

impl World {
    fn new(size: u64, seed: u64) -> World {
        let mut world = World { network: Network::default(), seed, chosen: BTreeSet::new() };
        (1..=size).for_each(|id| world.network.install(NodeId(id)));
        (1..=size).for_each(|id| world.start(NodeId(id)));
        world
    }

    fn propose(&mut self, id: u64, value: &'static str) {
        self.step(NodeId(id), Input::Request(Propose(Bytes::from_static(value.as_bytes()))));
    }
}

/// Members on a network that keeps every message.
fn members(size: u64) -> Kept {
    Kept::new(World::new(size, 0))
}

/// A world whose network keeps every message for ever. A test delivers any of them, at any time.
struct Kept {
    world: World,
    sent: LiteMap<(NodeId, NodeId, Bytes), Message>,
}

impl Kept {
    fn new(world: World) -> Kept {
        let mut kept = Kept { world, sent: LiteMap::new() };
        kept.act(|_| {});
        kept
    }

    /// Changes the world, and keeps the messages that it sends.
    fn act(&mut self, act: impl FnOnce(&mut World)) {
        act(&mut self.world);
        while let Some(Flying { from, to, message }) = self.world.network_mut().flight.take_oldest() {
            self.sent.insert((from, to, message.to_bytes()), message);
        }
    }

    fn deliver(&mut self, from: NodeId, to: NodeId, message: Message) {
        self.act(|world| world.arrive(from, to, message));
    }

    /// Delivers all messages from one machine to another that `is_meant` accepts.
    fn deliver_all(&mut self, from: u64, to: u64, is_meant: fn(&Message) -> bool) {
        let from = NodeId(from);
        let to = NodeId(to);
        let all = self.sent.iter().filter(|((a, b, _), message)| (*a, *b) == (from, to) && is_meant(message));
        let all: Vec<_> = all.map(|(_, message)| message.clone()).collect();
        all.into_iter().for_each(|message| self.deliver(from, to, message));
    }

    /// Crashes a machine without unsynced records, and starts it again.
    fn restart(&mut self, id: NodeId) {
        self.act(|world| {
            world.crash(id, 0);
            world.start(id);
        });
    }

    fn propose(&mut self, id: u64, value: &'static str) {
        self.act(|world| world.propose(id, value));
    }

    fn timeout(&mut self, id: NodeId) {
        self.act(|world| {
            world.timeout(id);
        });
    }
}

#[test]
fn two_members_agree_in_every_schedule_even_if_a_proposer_crashes_and_proposes_something_else() {
    let configure = |member: &MemberConfig| Config {
        id: member.id,
        members: member.members.clone(),
        timeout: member.timeout,
        seed: member.seed,
    };
    let simulation = Simulation::<Paxos>::new("paxos", 2, configure)
        .proposals(&["a", "b"], |value| Some(Propose(Bytes::copy_from_slice(value.as_bytes()))))
        .invariant("agreement", |moment| {
            match moment.events.windows(2).all(|two| two[0].event == two[1].event) {
                true => Ok(()),
                false => Err(format!("{:?}", moment.events)),
            }
        });
    let requests = vec!["a".into(), "b".into()];
    let proof = simulation.proof(Bounds { requests, crashes: 1, restarts: 1, ..Bounds::default() });
    let report = proof.check(&Search { audit_steps: 1000, ..Search::default() });
    assert_eq!(report.answer, Answer::Holds, "{report}");
}

#[test]
fn a_restarted_proposer_uses_no_ballot_again() {
    let mut world = members(3);
    world.propose(1, "a");
    world.restart(NodeId(1));
    world.propose(1, "c");
    let ballots: BTreeSet<_> = world.sent.keys().map(|(_, _, bytes)| bytes.clone()).collect();
    let prepare = |round| Message::Prepare(Ballot { round, id: NodeId(1) }).to_bytes();
    assert_eq!(ballots, BTreeSet::from([prepare(1), prepare(2)]));
}

#[test]
fn a_promise_survives_a_crash() {
    let mut world = members(3);
    world.propose(1, "a");
    for member in [1, 2] {
        world.deliver_all(1, member, |message| matches!(message, Message::Prepare(_)));
        world.deliver_all(member, 1, |message| matches!(message, Message::Promise(..)));
    }
    world.propose(3, "b");
    for member in [2, 3] {
        world.deliver_all(3, member, |message| matches!(message, Message::Prepare(_)));
        world.deliver_all(member, 3, |message| matches!(message, Message::Promise(..)));
    }
    world.restart(NodeId(2));
    for (proposer, acceptors) in [(1, [1, 2]), (3, [2, 3])] {
        for member in acceptors {
            world.deliver_all(proposer, member, |message| matches!(message, Message::Accept(_)));
            (1..=3).for_each(|learner| {
                world.deliver_all(member, learner, |message| matches!(message, Message::Accepted(_)));
            });
        }
    }
    assert_eq!(world.world.chosen, BTreeSet::from([Bytes::from_static(b"b")]));
}

#[test]
fn a_new_proposer_proposes_what_may_have_been_chosen() {
    let mut world = members(3);
    world.propose(1, "a");
    for member in [1, 2] {
        world.deliver_all(1, member, |message| matches!(message, Message::Prepare(_)));
        world.deliver_all(member, 1, |message| matches!(message, Message::Promise(..)));
    }
    // One acceptor has accepted it, and nobody else ever hears of it.
    world.deliver_all(1, 2, |message| matches!(message, Message::Accept(_)));
    world.propose(3, "b");
    world.timeout(NodeId(3)); // preempted once: its first ballot is above n1's only by its id
    for member in [2, 3] {
        world.deliver_all(3, member, |message| matches!(message, Message::Prepare(_)));
        world.deliver_all(member, 3, |message| matches!(message, Message::Promise(..)));
    }
    for member in [2, 3] {
        world.deliver_all(3, member, |message| matches!(message, Message::Accept(_)));
        world.deliver_all(member, 3, |message| matches!(message, Message::Accepted(_)));
    }
    assert_eq!(world.world.chosen, BTreeSet::from([Bytes::from_static(b"a")]));
}

#[test]
fn two_proposers_can_preempt_each_other_for_ever() {
    let mut world = members(3);
    world.propose(1, "a");
    world.propose(2, "b");
    for _ in 0..100 {
        // Each prepares, with a quorum of promises, before the other's Accept arrives.
        for proposer in [1, 2] {
            world.timeout(NodeId(proposer));
            for member in [1, 2, 3] {
                world.deliver_all(proposer, member, |message| matches!(message, Message::Prepare(_)));
                world.deliver_all(member, proposer, |message| {
                    matches!(message, Message::Promise(..) | Message::Preempted(_))
                });
            }
            for member in [1, 2, 3] {
                world.deliver_all(3 - proposer, member, |message| matches!(message, Message::Accept(_)));
                world.deliver_all(member, 3 - proposer, |message| matches!(message, Message::Preempted(_)));
            }
        }
        world.sent.clear();
    }
    assert!(world.world.chosen.is_empty(), "the schedule was meant to starve them: {:?}", world.world.chosen);
}

#[test]
fn duels_end_when_messages_take_less_than_the_timeout() {
    each_seed(200, |seed| {
        let nodes = 3 + 2 * Rng::new(seed).below(2);
        let network = "transport datagrams\nlatency 0ms..40ms\nloss 10%\nreorder 10%";
        let script: Script =
            format!("synod-script 1\nnodes {nodes}\nseed {seed}\n{network}").parse().expect("a script");
        let mut run = Run::new(&script, World::new(nodes, seed));
        for (id, value) in [(1, "a"), (2, "b"), (3, "c")] {
            run.at(NodeId(id), |world, _| world.propose(id, value));
        }
        run.pass(Duration::from_secs(600));
        assert_eq!(run.world().chosen.len(), 1, "nothing was chosen");
        assert_eq!(run.world().next_deadline(), None, "a proposer never learnt the outcome");
    });
}

#[test]
fn messages_and_records_round_trip_and_garbage_is_refused() {
    let ballot = Ballot { round: 300, id: NodeId(2) };
    let proposal = (ballot, Bytes::from_static(b"value"));
    let messages = [
        Message::Prepare(ballot),
        Message::Promise(ballot, None),
        Message::Promise(ballot, Some(proposal.clone())),
        Message::Accept(proposal.clone()),
        Message::Accepted(proposal.clone()),
        Message::Preempted(ballot),
        Message::Chosen(Bytes::new()),
    ];
    for message in messages {
        let bytes = message.to_bytes();
        assert_eq!(Message::from_bytes(bytes.clone()), Ok(message));
        (0..bytes.len()).for_each(|end| assert!(Message::from_bytes(bytes.slice(..end)).is_err()));
    }
    for record in [Record::Promised(ballot), Record::Accepted(proposal)] {
        let bytes = record.to_bytes();
        assert_eq!(Record::from_bytes(bytes.clone()), Ok(record));
        (0..bytes.len()).for_each(|end| assert!(Record::from_bytes(bytes.slice(..end)).is_err()));
    }
    let mut rng = Rng::new(1);
    for _ in 0..100_000 {
        let bytes: Vec<u8> = (0..rng.below(20)).map(|_| rng.below(8) as u8).collect();
        if let Ok(message) = Message::from_bytes(bytes.clone().into()) {
            assert_eq!(Message::from_bytes(message.to_bytes()), Ok(message));
        }
        drop(Record::from_bytes(bytes.into()));
    }
}
