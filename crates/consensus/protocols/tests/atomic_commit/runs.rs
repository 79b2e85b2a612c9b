//! Random runs of the real protocol: see [`super::random`].

use super::party::TwoPhase;
use super::random::{Totals, drive};
use crate::driver::simulated::each_seed;

#[test]
fn two_phase_commit_keeps_its_promises_in_random_runs() {
    let mut total = Totals::default();
    let is_whole = each_seed(500, |seed| drive::<TwoPhase>(seed, &mut total));
    println!("{total:?}");
    let has_ended = total.commits > 5_000 && total.aborts > 3_000 && total.reads > 200;
    assert!(!is_whole || has_ended && total.crashes > 500 && total.doubts > 100, "the runs did little");
}
