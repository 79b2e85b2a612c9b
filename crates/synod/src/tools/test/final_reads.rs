//! The reads at the end of a run. Every client reads all data, and then every node is read on its own,
//! because clients leave a node that fails.

use super::cluster::{Cluster, Problem};
use super::durability;
use super::load::Band;
use super::plan::Plan;
use super::workload::{Client, Endpoint, Shared};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use synod_check::history::{History, Nanos, Outcome};
use synod_check::judge::Consistency;

/// First pause before final reads that lack a write are repeated. It doubles each time.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(250);

/// Time for which a read is retried at a node if followers are known to refuse all requests.
const FOLLOWER_RETRY: Duration = Duration::from_secs(2);

/// Result of the final reads at one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    Done,
    /// The node has not served them, so the run is inconclusive.
    Failed,
    /// The node need not serve them, for this reason.
    Excused(&'static str),
}

/// Result of the final reads.
pub struct FinalReads {
    /// Each node's name with its result.
    pub nodes: Vec<(String, Reading)>,
    /// Summary of the check of durability, if the object has one.
    pub durability: Result<Option<String>, Problem>,
}

/// Makes the final reads, and checks that no write is lost. If the model allows stale reads, the nodes get
/// time to catch up.
pub async fn run(
    plan: &Plan,
    clients: &mut [Box<dyn Client>],
    shared: &Shared,
    endpoints: &[Endpoint],
    cluster: Option<&Cluster>,
    bands: &[Band],
) -> FinalReads {
    let mut readings = vec![Reading::Done; endpoints.len()];
    readings[plan.target.serving(endpoints.len())..].fill(Reading::Excused("it has left the cluster"));
    for node in cluster.map(Cluster::abandoned).unwrap_or_default() {
        readings[node] = Reading::Excused("it is out of service");
    }

    let start = Start::of(shared.log.borrow().so_far(), bands);
    let may_be_leader_only = !plan.target.serves_at_all_nodes() && start.serving <= 1;
    let has_refusing_followers = may_be_leader_only && start.serving == 1 && start.asked > 1;
    let node_retry = if has_refusing_followers { FOLLOWER_RETRY } else { plan.retry };
    let checked = match read_until_caught_up(plan, clients, shared, &mut readings, node_retry).await {
        Ok(checked) => checked,
        Err(problem) => return FinalReads { nodes: Vec::new(), durability: Err(problem) },
    };

    let is_leader_only =
        may_be_leader_only && readings.iter().filter(|reading| **reading == Reading::Done).count() == 1;
    for (node, reading) in readings.iter_mut().enumerate().filter(|(_, reading)| **reading == Reading::Failed)
    {
        if is_leader_only {
            *reading = Reading::Excused("only one node serves at a time");
        } else if cluster.is_some_and(|cluster| cluster.damage.contains_key(&node)) {
            *reading = Reading::Excused("it has damaged files, and refuses to serve");
        }
    }

    let nodes: Vec<_> = endpoints.iter().map(|endpoint| endpoint.name.clone()).zip(readings).collect();
    let failed: Vec<&str> =
        nodes.iter().filter(|(_, reading)| *reading == Reading::Failed).map(|(name, _)| &**name).collect();
    let durability = match checked {
        Err(lost) => Err(Problem::Violation(lost)),
        Ok(summary) if failed.is_empty() => Ok(summary),
        Ok(_) => Err(Problem::Inconclusive(format!(
            "{} did not serve the final reads within {node_retry:?}, so writes may be lost there. Read \
             the errors in the report",
            failed.join(" and ")
        ))),
    };
    FinalReads { nodes, durability }
}

/// Returns the result of [`durability::check`]. A node that fails is marked, and is not asked again.
async fn read_until_caught_up(
    &Plan { retry, required, .. }: &Plan,
    clients: &mut [Box<dyn Client>],
    shared: &Shared,
    readings: &mut [Reading],
    node_retry: Duration,
) -> Result<Result<Option<String>, String>, Problem> {
    let may_be_stale = !matches!(required, Consistency::Linearizable | Consistency::StrictSerializable);
    let until = Instant::now() + if may_be_stale { retry } else { Duration::ZERO };
    let mut pause = CATCH_UP_PAUSE;
    loop {
        let is_last = Instant::now() >= until;
        let first = shared.operations();
        read_with_all_clients(clients, retry).await?;
        read_each_node(clients, node_retry, readings).await;

        let checked = durability::check(shared.log.borrow().so_far(), first);
        let has_converged = durability::keys_agree(shared.log.borrow().so_far(), first);
        if checked.is_ok() && has_converged || is_last {
            return Ok(checked);
        }
        tokio::time::sleep(pause.min(until.saturating_duration_since(Instant::now()))).await;
        pause *= 2;
    }
}

async fn read_with_all_clients(clients: &mut [Box<dyn Client>], retry: Duration) -> Result<(), Problem> {
    let finished = join_all(clients.iter_mut().map(|client| client.finish(retry))).await;
    match finished.iter().filter(|has_finished| !**has_finished).count() {
        0 => Ok(()),
        failed => Err(Problem::Inconclusive(format!(
            "the final reads of {failed} of {} clients failed or did not converge, so writes may be lost. \
             Read the errors in the report, and let a nemesis end its faults",
            finished.len()
        ))),
    }
}

/// Reads each node with the client that began there. With fewer clients than nodes, each reads several.
async fn read_each_node(clients: &mut [Box<dyn Client>], retry: Duration, readings: &mut [Reading]) {
    let count = clients.len();
    for (first, readings) in (0..).step_by(count).zip(readings.chunks_mut(count)) {
        let pairs = (first..).zip(readings).zip(&mut *clients);
        let reads = pairs.filter(|((_, reading), _)| **reading == Reading::Done).map(
            async |((node, reading), client)| {
                let previous = client.route().at();
                client.move_to(node);
                client.disconnect();
                client.route().set_exclusive(true);
                if !client.finish(retry).await {
                    *reading = Reading::Failed;
                }
                client.route().set_exclusive(false);
                client.move_to(previous);
            },
        );
        join_all(reads).await;
    }
}

/// Numbers of nodes before the first fault.
struct Start {
    /// Those at which a request has ended.
    asked: usize,
    /// Those at which a request has succeeded.
    serving: usize,
}

impl Start {
    fn of(history: &History, bands: &[Band]) -> Start {
        let first_fault = Some(Nanos(bands.first().map_or(u64::MAX, |band| band.from.as_nanos() as u64)));
        let early =
            history.operations.iter().filter(|it| it.returned.is_some_and(|at| at.time < first_fault));
        let served = early.clone().filter(|operation| matches!(operation.outcome, Outcome::Ok(_)));
        Start {
            asked: BTreeSet::from_iter(early.map(|operation| &operation.node)).len(),
            serving: BTreeSet::from_iter(served.map(|operation| &operation.node)).len(),
        }
    }
}
