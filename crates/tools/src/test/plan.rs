//! The options of a run, validated and with their defaults.

use super::Test;
use super::targets::{self, Fault, Target};
use super::workload::{Endpoint, Workload};
use crate::check;
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;
use std::time::Duration;
use synod_check::judge::Consistency;

/// Minimum duration of the load without `--for` and `--rounds`.
pub const TIME_DEFAULT: Duration = Duration::from_secs(30);
/// Minimum number of clients without `--clients`.
const CLIENTS_DEFAULT: usize = 6;
/// Value of [`Plan::retry`] for a running system.
const RETRY_RUNNING: Duration = Duration::from_secs(10);
/// The same for nodes that the test has started. These are known to be ready.
const RETRY_STARTED: Duration = Duration::from_secs(30);

pub struct Plan {
    pub target: Rc<dyn Target>,
    pub workload: Workload,
    pub required: Consistency,
    /// Nodes of a running system. Empty if the test starts the nodes.
    pub running: Vec<Endpoint>,
    pub nodes: usize,
    pub clients: usize,
    pub faults: Vec<Fault>,
    /// True if the user has named the faults, so that the run needs each of them.
    pub are_faults_named: bool,
    /// Time for which each step before and after the load is retried.
    pub retry: Duration,
    /// Minimum duration of the load.
    pub time: Duration,
    /// Minimum number of injections of each fault.
    pub rounds: u64,
    pub seed: u64,
}

impl Plan {
    /// # Errors
    /// The options are invalid, or this machine cannot inject a requested fault.
    pub fn of(options: &Test) -> Result<Plan, String> {
        let target = targets::of(options)?;
        let workload = workload(options, target.workloads())?;
        let endpoint =
            |address: &String| Endpoint { name: without_secrets(address), address: address.clone() };
        let running: Vec<Endpoint> = options.endpoints.iter().map(endpoint).collect();
        let (nodes, faults) = match running.len() {
            0 => {
                let nodes = options.nodes.map_or(target.nodes(), usize::from);
                (nodes, faults(&options.faults, target.faults(&workload, nodes))?)
            }
            nodes => (nodes, Vec::new()),
        };
        let (time, rounds) = match (options.span, options.rounds) {
            (Some(time), _) => (time, 0),
            (None, Some(rounds)) => (Duration::ZERO, rounds),
            (None, None) => (TIME_DEFAULT, 1),
        };
        Ok(Plan {
            required: check::required(&options.judging)?.unwrap_or(workload.model),
            clients: options.clients.map_or(CLIENTS_DEFAULT.max(2 * nodes), usize::from),
            seed: options.seed.unwrap_or_else(|| RandomState::new().hash_one(()) % 1_000_000),
            are_faults_named: !options.faults.is_empty() || target.names_faults(),
            retry: if running.is_empty() { RETRY_STARTED } else { RETRY_RUNNING },
            target,
            workload,
            running,
            nodes,
            faults,
            time,
            rounds,
        })
    }
}

fn workload(options: &Test, all: Vec<Workload>) -> Result<Workload, String> {
    let names: Vec<&str> = all.iter().map(|workload| workload.name).collect();
    let name = options.workload.as_deref().unwrap_or(names[0]);
    all.into_iter().find(|workload| workload.name == name).ok_or_else(|| {
        format!("The target {} has no workload {name:?}. Use one of {}.", options.target(), names.join(", "))
    })
}

fn faults(asked: &[String], mut possible: Vec<Fault>) -> Result<Vec<Fault>, String> {
    let names: Vec<String> = possible.iter().map(Fault::to_string).chain(["none".into()]).collect();
    if let Some(name) = asked.iter().find(|name| !names.contains(name)) {
        return Err(format!(
            "There is no fault {name:?} for this target, workload and number of nodes. Choose from {}.",
            names.join(", ")
        ));
    }
    possible.retain(|fault| asked.is_empty() || asked.contains(&fault.to_string()));
    Ok(possible)
}

/// Removes the user, the password and the parameters from a URL.
fn without_secrets(address: &str) -> String {
    let public = match (address.rfind('@'), address.find('?')) {
        (Some(at), Some(query)) if query < at => "endpoint",
        (at, query) => &address[at.map_or(0, |at| at + 1)..query.unwrap_or(address.len())],
    };
    public.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_an_endpoint_has_no_password() {
        assert_eq!(without_secrets("postgres://ann:secret@db:5432/x?password=secret"), "db:5432/x");
        assert_eq!(without_secrets("postgres://db/x?password=se@cret"), "endpoint");
        assert_eq!(without_secrets("127.0.0.1:2379"), "127.0.0.1:2379");
    }
}
