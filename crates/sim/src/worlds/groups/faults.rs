//! The choice of a run's faults.

use super::Scenario;
use super::workload::pick;
use crate::script::swarm::{self, Expected, Fault, Faults};
use crate::script::units::{Share, Span};
use crate::script::{Delay, Member, Script};
use crate::worlds::keyspaces::SPAN;
use synod_protocols::Rng;

/// All faults that the replicated logs tolerate.
pub const FAULTS: [Fault; 42] = {
    let mut faults = [Fault::Crash; 42];
    let mut from = 0;
    let mut to = 0;
    while from < Fault::ALL.len() {
        let fault = Fault::ALL[from];
        if matches!(fault.expected(), Expected::Kept) {
            faults[to] = fault;
            to += 1;
        }
        from += 1;
    }
    assert!(to == faults.len());
    faults
};

/// Drift of the clocks that leases for reads allow: a fifth.
const LEASE_DRIFT: Share = Share(200_000);

/// Returns the script of a scenario, and the kinds of faults in it. Only one member loses data.
pub(super) fn script(scenario: &Scenario, nodes: u8) -> (Script, Vec<Fault>) {
    let latency = Delay::Uniform(Span::millis(1), Span::millis(6));
    let mut script = Scenario { faults: Faults::None, ..*scenario }.script(nodes, latency);
    let rng = &mut Rng::new(scenario.seed ^ 0xfa17);
    // Some faults are tolerated only beside certain others.
    let (free, bound): (Vec<_>, Vec<_>) = FAULTS.into_iter().partition(|fault| fault.company() == [*fault]);
    let kinds = match scenario.faults {
        Faults::None => Vec::new(),
        Faults::Only(fault) => fault.company(),
        Faults::All if rng.chance(1, 3) => pick(rng, &bound).company(),
        Faults::All => (0..rng.between(1, 4)).map(|_| pick(rng, &free)).collect(),
    };
    script.lease = (kinds == Fault::LeaseDrift.company()).then_some(LEASE_DRIFT);
    let has_state_faults = kinds.contains(&Fault::DamagedState) || kinds.contains(&Fault::DivergedState);
    script.verify = has_state_faults.then_some(Span::millis(500));
    script.actions = swarm::faults(&script, &kinds, Member(rng.between(1, nodes.into()) as u8), SPAN);
    (script, kinds)
}
