//! Clients that watch all keys, under random faults and after snapshots.

use crate::effort::{either, protocols};
use synod_sim::{NoTrace, Script, Span, Swarm};

#[test]
fn watchers_miss_and_repeat_nothing_under_random_faults() {
    for protocol in protocols("zab") {
        let mut watched = 0;
        for seed in 0..either(3, 20) {
            let swarm = Swarm { protocol: protocol.into(), until: Span::secs(4), ..Swarm::default() };
            let script = Script { watchers: 5, ..synod_sim::swarm(seed, &swarm) };
            assert_eq!(script.to_string().parse(), Ok(script.clone()));
            let outcome = synod_sim::run(&script, &mut NoTrace).expect("the protocol is known");
            assert!(outcome.passed(), "{outcome}");
            watched += outcome.counts.watched;
        }
        assert!(watched > either(50, 1_000), "{protocol}: {watched}");
    }
}

#[test]
fn watchers_end_with_a_process_whose_start_was_never_synced() {
    let text = "synod-script 1\nprotocol zab\nnodes 1\nseed 41624214\nfor 1s\nlatency 672.105us\n\
                election 50ms\nheartbeat 10ms\ndisk 6.328125ms\nleases 6\nwatchers 3\n";
    let text = text.to_owned() + &"at 550ms crash n1\nat 550ms restart n1\n".repeat(3);
    let outcome =
        synod_sim::run(&text.parse().expect("a script"), &mut NoTrace).expect("the protocol is known");
    assert!(outcome.passed() && outcome.counts.watched > 0, "{outcome}");
}

#[test]
fn a_run_does_not_end_while_its_watchers_have_only_skipped_the_last_write() {
    let script = include_str!("compacted_at_the_end.synod").parse().expect("a script");
    let outcome = synod_sim::run(&script, &mut NoTrace).expect("the protocol is known");
    assert!(outcome.passed(), "{outcome}");
}
