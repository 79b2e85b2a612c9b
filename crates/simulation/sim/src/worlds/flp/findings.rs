//! The whole demonstration: Paxos under the adversary, and the two ways around the result.

use super::{Bivalence, Configuration, MEMBERS, Run, TIMEOUT_MS, Valence, keep_bivalent, with_timeouts};
use std::time::Duration;
use synod_protocols::ben_or::BenOr;
use synod_protocols::paxos::Paxos;

/// Maximum number of configurations that the exhaustive proof visits.
const CONFIGURATIONS_MAX: usize = 5_000_000;
/// Maximum number of steps of a run with Ben-Or.
const COIN_STEPS_MAX: u64 = 100_000;
/// Simulated message delays in milliseconds. All messages of a run have the same delay.
const DELAYS_MS: [u64; 5] = [1, TIMEOUT_MS / 10, TIMEOUT_MS / 2, TIMEOUT_MS, 10 * TIMEOUT_MS];
/// Proposals: one process for each value, and one process without a proposal.
const TWO: [Option<bool>; MEMBERS] = [Some(false), Some(true), None];

/// Results of all experiments.
pub struct Findings {
    /// Possible decisions if both proposers want 0, and if both want 1.
    pub same: [Valence; 2],
    /// Schedules for both decisions, if the proposers want different values.
    pub open: Bivalence,
    /// The adversary's run against Paxos.
    pub paxos: Run<Paxos>,
    /// The adversary's runs against Ben-Or's randomised protocol.
    pub coins: Vec<Run<BenOr>>,
    /// Delays of messages in milliseconds, each with the times until Paxos decided, in ascending order.
    pub bounded: Vec<(u64, Vec<Duration>)>,
}

impl Findings {
    /// Runs the adversary against Paxos for `steps` steps, and each random experiment with `seeds` seeds. In
    /// the exhaustive search, the proposers retry `wakes` times. `progress` gets the name of each experiment.
    pub fn of(steps: u64, seeds: u64, wakes: u8, progress: &dyn Fn(String)) -> Findings {
        progress("possible decisions of every schedule".into());
        let same = [false, true].map(|value| {
            let first = Configuration::<Paxos>::new([Some(value), Some(value), None], 1);
            first.valence(wakes, CONFIGURATIONS_MAX)
        });
        let first = Configuration::<Paxos>::new(TWO, 1);
        let open = first.bivalence().expect("a beginning with both values is bivalent");
        let coins = |seed| {
            progress(format!("Ben-Or, run {} of {seeds}", seed + 1));
            keep_bivalent(Configuration::new([Some(false), Some(true), Some(true)], seed), COIN_STEPS_MAX)
        };
        let decisions = |delay_ms| {
            progress(format!("Paxos with messages that take {delay_ms} ms"));
            let delay = Duration::from_millis(delay_ms);
            let until = (delay + Duration::from_millis(TIMEOUT_MS)) * 10_000;
            let runs = (0..seeds).filter_map(|seed| with_timeouts(TWO, seed, delay, until));
            let mut decided: Vec<_> = runs.collect();
            decided.sort_unstable();
            (delay_ms, decided)
        };
        progress("the adversary against Paxos".into());
        Findings {
            same,
            open,
            paxos: keep_bivalent(first, steps),
            coins: (0..seeds).map(coins).collect(),
            bounded: DELAYS_MS.map(decisions).to_vec(),
        }
    }
}
