//! Sizes of the tests. A run takes about a second in a development build, so the test command makes few of
//! each kind. `SYNOD_THOROUGH=1`, as in the nightly part `workers`, selects all seeds and protocols.

use std::ops::Range;
use synod_sim::{NoTrace, PROTOCOLS, Script, Situation, Situations};

/// Maximum number of additional seeds in the search for a situation. The test fails after that.
const EXTRA_SEEDS_MAX: u64 = 100;

/// Returns the first value in the test command, and the second in a thorough run.
pub(crate) fn either<T>(quick: T, thorough: T) -> T {
    if setting("SYNOD_THOROUGH") == Some(1) { thorough } else { quick }
}

/// Returns one protocol, or all of them in a thorough run.
pub(crate) fn protocols(quick: &'static str) -> Vec<&'static str> {
    either(vec![quick], PROTOCOLS.to_vec())
}

/// Pairs each case with one protocol in turn, or with all protocols in a thorough run.
pub(crate) fn with_protocols<T: Copy>(cases: impl IntoIterator<Item = T>) -> Vec<(&'static str, T)> {
    let pairs = |(turn, case)| protocols(protocol_of(turn)).into_iter().map(move |protocol| (protocol, case));
    (0..).zip(cases).flat_map(pairs).collect()
}

/// Returns the protocol of a seed, such that the protocols take turns.
pub(crate) fn protocol_of(seed: u64) -> &'static str {
    PROTOCOLS[seed as usize % PROTOCOLS.len()]
}

/// Returns the seeds of a campaign. `SYNOD_SEED` and `SYNOD_SEEDS` override the first one and their number.
pub(crate) fn seeds(quick: u64, thorough: u64) -> Range<u64> {
    let first = setting("SYNOD_SEED").unwrap_or(0);
    first..first + setting("SYNOD_SEEDS").unwrap_or(either(quick, thorough))
}

/// Runs the scripts of these seeds, which must all pass. It continues with later seeds until the required
/// situations have occurred, because every change of timing moves them to other seeds.
pub(crate) fn reach(seeds: Range<u64>, required: &[&'static str], script_of: impl Fn(u64) -> Script) {
    let required: Vec<_> = required.iter().copied().map(Situation).collect();
    let mut reached = Situations::default();
    for seed in seeds.start..seeds.end + EXTRA_SEEDS_MAX {
        let script = script_of(seed);
        assert_eq!(script.to_string().parse().as_ref(), Ok(&script));
        let outcome = synod_sim::run(&script, &mut NoTrace).expect("the protocol is known");
        assert!(outcome.passed(), "{outcome}\nTo replay it, save this for `synod sim --script`:\n{script}");

        reached.add(&outcome.situations);
        let missing = reached.missing(&required);
        if seed + 1 >= seeds.end && missing.is_empty() {
            return;
        }
        println!("missing after seed {seed}: {missing:?}");
    }
    panic!("no run has reached {:?}\n{reached}", reached.missing(&required));
}

fn setting(name: &str) -> Option<u64> {
    Some(std::env::var(name).ok()?.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}
