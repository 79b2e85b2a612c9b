//! Reads beside transactions and sagas, also on the keyspaces of two clusters.

use synod_sim::{Api, Campaign, Lines, NoTrace, Script, Swarm, run};

#[test]
fn random_faults_violate_no_invariant_and_reach_every_situation() {
    let listed =
        Campaign { apis: vec![Api::Keyspaces], ..Campaign::new(Swarm::default(), 0..0) }.situations();
    crate::swarm::with_api(Api::Keyspaces, 20, &listed.iter().map(|it| it.0).collect::<Vec<_>>());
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
