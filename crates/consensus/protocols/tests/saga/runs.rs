//! Random runs of the real protocol: see [`super::random`].

use super::random::{Totals, drive};
use crate::driver::simulated::each_seed;

#[test]
fn every_saga_ends_all_done_or_all_compensated() {
    let mut total = Totals::default();
    let is_whole = each_seed(500, |seed| drive(seed, &mut total));
    println!("{total:?}");
    if !is_whole {
        return;
    }
    assert!(total.done > 1_500 && total.compensated > 1_500 && total.crashes > 500, "the runs did little");
    assert!(total.anomalies.0 > 0, "a saga shows its middle, or the look is blind");
}
