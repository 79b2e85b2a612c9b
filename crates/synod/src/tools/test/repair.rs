//! Repairs of intact nodes that do not come back after a fault without an operator's help.

use super::cluster::{Cluster, Problem, Readiness};
use super::load::Load;
use super::wait::backoff;
use std::time::{Duration, Instant};

/// Waits for the restarted nodes, and repairs each at most once. Does nothing if the target has no command
/// for that.
///
/// A repair may discard a node's data, and a node may only be waiting for its peers. So those that have ended
/// come first, and after each repair the others get the full time again.
///
/// # Errors
/// Another node has ended, or the command has failed.
pub async fn recover(load: &Load<'_>, cluster: &mut Cluster) -> Result<(), Problem> {
    while let Some((node, symptom)) = next_failure(cluster).await? {
        cluster.repair(node).await?;
        let outcome = format!("{} {symptom}, and was repaired", cluster.nodes[node].name);
        load.note(&outcome);
        cluster.repairs.push(outcome);
    }
    Ok(())
}

/// Returns a node that needs a repair, with the symptom. `None` once all are ready.
async fn next_failure(cluster: &mut Cluster) -> Result<Option<(usize, &'static str)>, Problem> {
    let begun = Instant::now();
    loop {
        for node in cluster.repairable() {
            if let Readiness::Ended(_) = cluster.readiness(node, Duration::ZERO).await? {
                return Ok(Some((node, "ended at its restart")));
            }
        }
        match cluster.repairable().first() {
            None => return Ok(None),
            Some(node) if begun.elapsed() >= cluster.ready_timeout() => {
                return Ok(Some((*node, "was not ready")));
            }
            Some(_) => tokio::time::sleep(backoff(begun.elapsed())).await,
        }
    }
}
