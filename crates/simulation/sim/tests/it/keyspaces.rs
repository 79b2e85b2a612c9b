//! Reads beside transactions and sagas, also on the keyspaces of two clusters.

use crate::effort::{either, reach, seeds};
use crate::swarm::{situations_of, with_api};
use synod_sim::{Api, Lines, NoTrace, Script, Span, run};

/// Too rare for a short campaign, so it has a script of its own.
const ABORT_BY_LOCK: &str = "transaction aborted by a lock";

#[test]
fn random_faults_violate_no_invariant_and_reach_the_common_situations() {
    let mut listed = situations_of(Api::Keyspaces);
    listed.retain(|name| *name != ABORT_BY_LOCK);
    let common = vec!["transaction committed across clusters", "saga done", "saga compensated"];
    with_api(Api::Keyspaces, Span::secs(10), seeds(2, 20), &either(common, listed));
}

#[test]
fn transactions_on_slow_links_abort_for_locks_without_a_violation() {
    let text = "synod-script 1\nnodes 3\nremote-cluster\nfor 12s\napi keyspaces\nlatency 50ms..80ms\n\
                at 9s recover";
    let script: Script = text.parse().expect("it parses");
    reach(0..1, &[ABORT_BY_LOCK], |seed| Script { seed, ..script.clone() });
}

#[test]
fn timers_and_approvals_survive_elections_and_restores() {
    let text = "synod-script 1\nnodes 3\nfor 8s\nsettle 20s\napi keyspaces\ndrills 1s\n\
                at 3s crash leader\nat 4s recover\nat 5s crash leader\nat 7s recover";
    let script: Script = text.parse().expect("it parses");
    let situations = [
        "saga waited across a change of leader",
        "waiting saga was restored",
        "approval arrived before its step waited",
        "approval missed its deadline",
    ];
    reach(0..1, &situations, |seed| Script { seed, ..script.clone() });
}

#[test]
fn a_run_depends_only_on_its_script() {
    let script: Script = "synod-script 1\nnodes 3\ngroups 2\nremote-cluster\nfor 2s\napi keyspaces ranges"
        .parse()
        .expect("it parses");
    let mut lines = Lines::default();
    let [plain, traced] =
        [run(&script, &mut NoTrace), run(&script, &mut lines)].map(|it| it.expect("it is known").to_string());
    assert_eq!(plain, traced);
    assert!(lines.0.contains("POST /v1/transactions"));
}
