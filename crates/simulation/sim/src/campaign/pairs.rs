//! The pairs of workloads, and of a workload and a fault, that a campaign has run together.

use crate::script::swarm::{Drawn, Fault};
use crate::script::{Api, Script};
use serde::Serialize;
use std::collections::BTreeSet;
use std::fmt;

/// The pairs that have met in some run.
#[derive(Clone, Debug, Default)]
pub struct Pairs(BTreeSet<(&'static str, &'static str)>);

/// A workload, and all that it has never met. Workloads have the names of their lines in a script.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Unmet {
    /// Name of the workload.
    pub workload: &'static str,
    /// Names of other workloads. Each pair is listed only once.
    pub workloads: Vec<&'static str>,
    /// Names of tolerated faults.
    pub faults: Vec<&'static str>,
}

impl Pairs {
    pub(super) fn add(&mut self, drawn: &Drawn) {
        let used: Vec<_> =
            workloads(&drawn.script).filter(|(_, is_used)| *is_used).map(|(name, _)| name).collect();
        for workload in &used {
            let others = used.iter().copied().chain(drawn.faults.iter().map(|fault| fault.name()));
            self.0.extend(others.map(|other| (*workload, other)));
        }
    }

    /// Returns the pairs that have never met. If the campaign had `only` one fault, it omits the others.
    pub fn unmet(&self, only: Option<Fault>) -> Vec<Unmet> {
        let names: Vec<_> = workloads(&Script::default()).map(|(name, _)| name).collect();
        let faults =
            only.map_or_else(|| Fault::tolerated().chain([Fault::WallClock]).collect(), |it| vec![it]);
        let unmet = names.iter().enumerate().map(|(at, &workload)| {
            let is_unmet = |other: &&'static str| !self.0.contains(&(workload, *other));
            Unmet {
                workload,
                workloads: names[at + 1..].iter().copied().filter(is_unmet).collect(),
                faults: faults.iter().map(|fault| fault.name()).filter(is_unmet).collect(),
            }
        });
        unmet.filter(|it| !it.workloads.is_empty() || !it.faults.is_empty()).collect()
    }
}

/// Formats one line, which only counts the rest of a long list.
impl fmt::Display for Unmet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN_MAX: usize = 5;
        let all = [&self.workloads[..], &self.faults].concat();
        let (shown, rest) = all.split_at(all.len().min(SHOWN_MAX));
        write!(f, "{}: {}", self.workload, shown.join(", "))?;
        if rest.is_empty() { Ok(()) } else { write!(f, " and {} more", rest.len()) }
    }
}

/// Returns the names of all workloads, each with true if the script has it.
fn workloads(script: &Script) -> impl Iterator<Item = (&'static str, bool)> {
    let lines = [
        ("clients", script.clients.is_some()),
        ("mvcc", script.mvcc > 0),
        ("leases", script.leases > 0),
        ("watchers", script.watchers > 0),
        ("readers", script.readers > 0),
        ("users", script.users > 0),
        ("auto-compaction", script.auto_compaction.is_some()),
        ("drills", script.drills.is_some()),
        ("groups", script.groups > 1),
        ("remote-cluster", script.has_remote_cluster),
    ];
    lines.into_iter().chain(Api::ALL.iter().map(|api| (api.name(), script.apis.contains(api))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Swarm, service_swarm};

    #[test]
    fn workloads_of_different_runs_have_not_met() {
        let mut pairs = Pairs::default();
        let users = Script { users: 1, apis: [Api::Consul].into(), ..Script::default() };
        pairs.add(&Drawn { script: users, faults: vec![Fault::Crash] });
        let locks = Script { apis: [Api::Locks].into(), ..Script::default() };
        pairs.add(&Drawn { script: locks, faults: vec![Fault::Pause] });

        let unmet = pairs.unmet(None).into_iter().find(|it| it.workload == "users").expect("it is listed");
        assert!(unmet.workloads.contains(&"locks") && !unmet.workloads.contains(&"consul"));
        assert!(unmet.faults.contains(&"pause") && !unmet.faults.contains(&"crash"));
    }

    #[test]
    fn every_workload_meets_all_others_and_every_tolerated_fault() {
        let mut pairs = Pairs::default();
        (0..3000).for_each(|seed| pairs.add(&service_swarm(seed, &Swarm::default(), &[])));
        assert_eq!(pairs.unmet(None), []);
    }
}
