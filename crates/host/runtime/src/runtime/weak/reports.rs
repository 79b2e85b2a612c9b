//! Comparison of the replicas on all members, before a removal or a backup.
//!
//! No further messages are needed: each replica sends its digest to all others in every round of gossip.

use super::host::{Hosted, Weak};
use crate::os::clock;
use crate::runtime::{Core, Runtime, Service};
use std::time::Duration;
use synod_keyspaces::KeyspaceId;
use synod_keyspaces::weak::{DIGESTS_WAIT_MAX, Loss, UPDATES_WAIT_MAX};
use synod_protocols::weak::CausalContext;
use synod_protocols::{NodeId, Time};
use tokio::time::sleep;

const PAUSE: Duration = Duration::from_millis(20);

/// Reason why other members may not keep the data of one that leaves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataAtRisk {
    /// The keyspace does not run here, so this member knows nothing about its replicas.
    NotStarted {
        /// Name of the keyspace.
        keyspace: String,
    },
    /// The reports of the replicas show that data could be lost.
    Loss {
        /// Name of the keyspace.
        keyspace: String,
        /// The possible loss.
        loss: Loss,
    },
}

/// Updates of each keyspace that must arrive.
type Wanted = Vec<(KeyspaceId, CausalContext)>;

/// Returns the members that keep the data of all keyspaces if `leaving` is removed.
///
/// # Errors
/// Fails if a keyspace has not started here, or if the removal could lose updates.
pub async fn keepers<S: Service>(member: &Runtime<S>, leaving: NodeId) -> Result<Vec<NodeId>, DataAtRisk> {
    let since = await_digests(member).await;
    // Fixed now, because a member under load always has some updates in transit.
    let known = wanted(&member.core.borrow().weak, |hosted| {
        hosted.digests.known(member.id, hosted.replica.state(), leaving)
    });
    retry(member, UPDATES_WAIT_MAX, |core| {
        if let Some(keyspace) = core.weak.unstarted.first().cloned() {
            return Err(DataAtRisk::NotStarted { keyspace });
        }
        let members = core.replica.process().members();
        let mut all = Vec::new();
        for (hosted, known) in still_hosted(&core.weak, &known) {
            let mut reports = hosted.digests.reports(member.id, hosted.replica.state(), since);
            reports.retain(|(id, _)| members.iter().any(|member| member.id == *id));
            let keepers = synod_keyspaces::weak::keepers(leaving, known, &reports);
            all.extend(
                keepers.map_err(|loss| DataAtRisk::Loss { keyspace: hosted.space.name.clone(), loss })?,
            );
        }
        all.sort_unstable();
        all.dedup();
        Ok(all)
    })
    .await
}

/// Waits until this member has all updates that the reachable members have now.
///
/// # Errors
/// The reason why it lacks some, for people.
pub async fn catch_up<S: Service>(member: &Runtime<S>) -> Result<(), super::Incomplete> {
    let since = await_digests(member).await;
    let reported = wanted(&member.core.borrow().weak, |hosted| {
        let mut all = CausalContext::new();
        hosted
            .digests
            .reports(member.id, hosted.replica.state(), since)
            .iter()
            .for_each(|(_, report)| all.join(&report.seen));
        all
    });
    retry(member, UPDATES_WAIT_MAX, |core| {
        core.weak.missing_data().map_or(Ok(()), Err)?;
        for (hosted, reported) in still_hosted(&core.weak, &reported) {
            let missing = reported.count_missing_in(hosted.replica.state().seen());
            if missing > 0 {
                let name = &hosted.space.name;
                return Err(format!("the keyspace `{name}` lacks {missing} updates of other members"));
            }
        }
        Ok(())
    })
    .await
    .map_err(super::Incomplete)
}

/// Waits for new digests of all connected members. Returns the time since which digests count as current.
async fn await_digests<S: Service>(member: &Runtime<S>) -> Time {
    let since = clock::now();
    let heard = retry(member, DIGESTS_WAIT_MAX, |core| {
        let has_all = |hosted: &Hosted| hosted.digests.has_all(core.weak.links.keys().copied(), since);
        core.weak.hosted.values().all(has_all).then_some(()).ok_or(())
    });
    // A member that stays silent counts as unreachable.
    let _ = heard.await;
    since
}

fn wanted(weak: &Weak, updates: impl Fn(&Hosted) -> CausalContext) -> Wanted {
    weak.hosted.iter().map(|(id, hosted)| (*id, updates(hosted))).collect()
}

/// Skips the keyspaces that were dropped meanwhile.
fn still_hosted<'a>(
    weak: &'a Weak,
    wanted: &'a Wanted,
) -> impl Iterator<Item = (&'a Hosted, &'a CausalContext)> {
    wanted.iter().filter_map(|(id, updates)| Some((weak.hosted.get(id)?, updates)))
}

/// Repeats a check until it succeeds. Returns its last error after `span`.
async fn retry<S: Service, T, E>(
    member: &Runtime<S>,
    span: Duration,
    check: impl Fn(&Core<S>) -> Result<T, E>,
) -> Result<T, E> {
    let end = clock::now() + span;
    loop {
        let result = check(&member.core.borrow());
        if result.is_ok() || clock::now() >= end {
            return result;
        }
        sleep(PAUSE).await;
    }
}
