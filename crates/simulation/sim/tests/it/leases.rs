//! Leases of clients under random faults, including clock drift and pauses.

use crate::effort::protocols;
use synod_sim::{NoTrace, PROTOCOLS, Script, Span, Swarm};

#[test]
#[ignore = "a long campaign"]
fn no_lease_ends_early_or_late_under_random_faults() {
    for protocol in PROTOCOLS.iter().copied() {
        let mut ended = 0;
        for seed in 0..25 {
            let swarm = Swarm { protocol: protocol.into(), until: Span::secs(4), ..Swarm::default() };
            // After the last fault, abandoned leases need time to end.
            let script =
                Script { clients: None, leases: 4, until: Span::secs(14), ..synod_sim::swarm(seed, &swarm) };
            let outcome = synod_sim::run(&script, &mut NoTrace).expect("the protocol is known");
            assert!(outcome.passed(), "{outcome}");
            ended += outcome.counts.leases;
        }
        assert!(ended > 150, "{protocol}: {ended}");
    }
}

#[test]
fn a_lease_outlives_a_pause_of_the_leader_and_a_fast_clock() {
    for protocol in protocols("viewstamped") {
        let text = format!(
            "synod-script 1\nprotocol {protocol}\nnodes 3\nfor 12s\nleases 5\n\
             expect progress within 20 elections\nat 1s clock all rate 1.001\nat 2s pause leader\n\
             at 4s resume all\nat 5s isolate leader\nat 6s recover\n"
        );
        let script: Script = text.parse().expect("a script");
        assert_eq!(script.to_string().parse(), Ok(script.clone()));
        let outcome = synod_sim::run(&script, &mut NoTrace).expect("the protocol is known");
        assert!(outcome.passed(), "{outcome}");
        assert!(outcome.counts.leases > 5 && outcome.counts.elections > 2, "{outcome}");
    }
}

#[test]
fn forced_timeouts_shorten_a_lease_only_by_the_jumps_of_the_clock() {
    for protocol in protocols("raft") {
        for nodes in [1, 3] {
            let mut text = format!("synod-script 1\nprotocol {protocol}\nnodes {nodes}\nfor 6s\nleases 12\n");
            text += "at 2100ms timeout leader\nat 2101ms timeout leader\nat 2102ms timeout leader\n";
            let outcome =
                synod_sim::run(&text.parse().expect("a script"), &mut NoTrace).expect("it is known");
            assert!(outcome.passed() && outcome.counts.leases > 5, "{outcome}");
        }
    }
}
