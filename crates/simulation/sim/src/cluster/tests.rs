//! Tests that look inside the members of a run.

use super::Cluster;
use crate::script::{Action, Member, Target, Timed};
use crate::{NoTrace, Span, Swarm, swarm};
use synod_protocols::Rng;
use synod_replica::LogProtocol;

/// Members pause often, so that they handle many batches of several inputs, as under load.
#[test]
fn all_guarantees_hold_if_inputs_come_in_batches() {
    let raft = LogProtocol::named("raft").expect("it is known");
    for seed in 0..30 {
        let mut script = swarm(seed, &Swarm { nodes: 3, until: Span::secs(4), ..Swarm::default() });
        let mut rng = Rng::new(seed);
        for _ in 0..200 {
            let at = rng.below(Span::secs(1).0);
            let target = Target::Node(Member(rng.between(1, 3) as u8));
            script.actions.push(Timed { at: Span(at), action: Action::Pause(target) });
            let at = Span(at + rng.below(Span::millis(10).0));
            script.actions.push(Timed { at, action: Action::Resume(target) });
        }
        script.actions.sort_by_key(|timed| timed.at);
        let mut sink = NoTrace;
        let mut world = Cluster::new(raft, &script, Vec::new(), &mut sink);
        world.advance(script.until.0);
        let outcome = world.finish();
        assert!(outcome.passed(), "{outcome}\n{script}");
    }
}

#[test]
fn a_wrong_write_beside_a_fresh_copy_raises_the_alarm_and_overwrites_nothing() {
    let script = "
        synod-script 1
        nodes 3
        for 7s
        election 100ms
        heartbeat 20ms
        segment 4096
        clients 4 every 10ms keys 2 mix put:1
        verify 2s
        at 300ms crash n3
        at 1400ms disk n1 miswrite-state
        at 1500ms restart n3
    ";
    let script = script.parse().expect("a script");
    let mut sink = NoTrace;
    let mut world =
        Cluster::new(LogProtocol::named("raft").expect("it is known"), &script, Vec::new(), &mut sink);
    world.advance(script.until.0);
    for member in &world.nodes {
        assert!(member.replica().is_some_and(|replica| replica.comparison().is_corrupt));
    }
    assert_eq!([0, 1].map(|index| world.nodes[index].map.needs_repair()), [true, false]);
    let outcome = world.finish();
    assert!(outcome.passed(), "{outcome}");
}
