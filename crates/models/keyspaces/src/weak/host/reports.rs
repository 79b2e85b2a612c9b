//! Comparison of the replicas on all members, before a removal or a backup.
//!
//! No further messages are needed: each replica sends its digest to all others in every round of gossip.

use super::lifecycle::cannot_start;
use super::{Hosted, WeakHost};
use crate::KeyspaceId;
use crate::weak::{Loss, keepers};
use std::task::{Poll, ready};
use std::time::Duration;
use synod_protocols::weak::{CausalContext, Contents, Refusal};
use synod_protocols::{NodeId, Time};

/// Maximum time to wait for the digests of connected members. A damaged replica sends none.
const DIGESTS_WAIT_MAX: Duration = Duration::from_secs(1);
/// Maximum time to wait for missing updates. The request is then refused.
const UPDATES_WAIT_MAX: Duration = Duration::from_secs(2);

/// A comparison in progress. It first waits for new digests of all connected members, and then for updates.
#[derive(Debug)]
pub struct Survey {
    /// Time since which digests count as current.
    since: Time,
    /// The end of the wait for updates, once the digests are in.
    deadline: Option<Time>,
    /// The updates of each keyspace that must arrive. They are fixed once, because a member under load always
    /// has some in transit.
    wanted: Vec<(KeyspaceId, CausalContext)>,
}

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
    /// Nothing that is known would be lost. But the member has not reported its replica, so it may have
    /// acknowledged further writes.
    Unreported {
        /// Name of the keyspace.
        keyspace: String,
    },
}

/// Reason why a member lacks data of a weak keyspace. The message is for the operator.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Incomplete(String);

impl Survey {
    /// Interval at which a pending survey is polled.
    pub const PAUSE: Duration = Duration::from_millis(20);

    /// Begins a survey.
    pub fn new(now: Time) -> Survey {
        Survey { since: now, deadline: None, wanted: Vec::new() }
    }
}

impl WeakHost {
    /// Finds the `members` that keep the data of all keyspaces if `leaving` is removed.
    ///
    /// # Errors
    /// Fails if a keyspace has not started here, or if the removal could lose updates.
    pub fn poll_keepers(
        &self,
        now: Time,
        survey: &mut Survey,
        leaving: NodeId,
        members: &[NodeId],
    ) -> Poll<Result<Vec<NodeId>, DataAtRisk>> {
        let known = |hosted: &Hosted| hosted.digests.known(self.id, hosted.state(), leaving);
        let deadline = ready!(self.poll_digests(now, survey, known));
        retry_until(now, deadline, self.find_keepers(survey, leaving, members))
    }

    /// Waits until this member has all updates that the reachable members had when the survey began.
    ///
    /// # Errors
    /// The reason why it lacks some.
    pub fn poll_catch_up(&self, now: Time, survey: &mut Survey) -> Poll<Result<(), Incomplete>> {
        let since = survey.since;
        let reported = |hosted: &Hosted| {
            let mut all = CausalContext::new();
            for (_, report) in hosted.digests.reports(self.id, hosted.state(), since) {
                all.join(&report.seen);
            }
            all
        };
        let deadline = ready!(self.poll_digests(now, survey, reported));
        retry_until(now, deadline, self.check_arrived(survey))
    }

    /// Returns a keyspace whose replica a member has not reported during a finished survey. A replica accepts
    /// writes without its peers, so that member may have some of which nobody else knows.
    pub fn unreported_by(&self, survey: &Survey, member: NodeId) -> Option<&str> {
        let has_report = |hosted: &Hosted| {
            hosted.digests.reports(self.id, hosted.state(), survey.since).iter().any(|(id, _)| *id == member)
        };
        let mut surveyed = survey.wanted.iter().filter_map(|(id, _)| self.hosted.get(id));
        surveyed.find(|hosted| !has_report(hosted)).map(|hosted| hosted.space.name.as_str())
    }

    /// Returns the reason why this member lacks the data of a keyspace, and the remedy. `None` if all of its
    /// replicas are complete.
    pub fn missing_data(&self) -> Option<String> {
        if let Some(name) = self.unstarted.first() {
            return Some(cannot_start(name));
        }
        self.hosted.values().find_map(|hosted| {
            let name = &hosted.space.name;
            if hosted.is_held {
                return Some(cannot_start(name));
            }
            Some(match hosted.state().may_read().err()? {
                Refusal::Joining => format!(
                    "the keyspace `{name}` is still catching up: check that a member with its data is \
                     reachable. If all of those are lost for good, drop the keyspace and create it again"
                ),
                why => format!("the keyspace `{name}` is not served: {why}"),
            })
        })
    }

    /// Returns the contents of all keyspaces, in ascending order of their ids.
    ///
    /// # Errors
    /// [`WeakHost::missing_data`].
    pub fn contents(&self) -> Result<Vec<(KeyspaceId, Contents)>, Incomplete> {
        self.missing_data().map(Incomplete).map_or(Ok(()), Err)?;
        Ok(self.hosted.iter().map(|(id, hosted)| (*id, hosted.state().contents())).collect())
    }

    /// Waits for the digests, and fixes the `wanted` updates. Returns the end of the wait for those.
    fn poll_digests(
        &self,
        now: Time,
        survey: &mut Survey,
        wanted: impl Fn(&Hosted) -> CausalContext,
    ) -> Poll<Time> {
        if let Some(deadline) = survey.deadline {
            return Poll::Ready(deadline);
        }
        // A member that stays silent counts as unreachable.
        let has_all = |hosted: &Hosted| hosted.digests.has_all(self.links.keys().copied(), survey.since);
        if now < survey.since + DIGESTS_WAIT_MAX && !self.hosted.values().all(has_all) {
            return Poll::Pending;
        }
        survey.wanted = self.hosted.iter().map(|(id, hosted)| (*id, wanted(hosted))).collect();
        Poll::Ready(*survey.deadline.insert(now + UPDATES_WAIT_MAX))
    }

    fn find_keepers(
        &self,
        survey: &Survey,
        leaving: NodeId,
        members: &[NodeId],
    ) -> Result<Vec<NodeId>, DataAtRisk> {
        if let Some(keyspace) = self.unstarted.first().cloned() {
            return Err(DataAtRisk::NotStarted { keyspace });
        }
        let mut all = Vec::new();
        for (hosted, known) in self.still_hosted(survey) {
            let mut reports = hosted.digests.reports(self.id, hosted.state(), survey.since);
            reports.retain(|(id, _)| members.contains(id));
            let at_risk = |loss| DataAtRisk::Loss { keyspace: hosted.space.name.clone(), loss };
            all.extend(keepers(leaving, known, &reports).map_err(at_risk)?);
        }
        if let Some(keyspace) = self.unreported_by(survey, leaving) {
            return Err(DataAtRisk::Unreported { keyspace: keyspace.to_owned() });
        }
        all.sort_unstable();
        all.dedup();
        Ok(all)
    }

    fn check_arrived(&self, survey: &Survey) -> Result<(), Incomplete> {
        self.missing_data().map(Incomplete).map_or(Ok(()), Err)?;
        for (hosted, reported) in self.still_hosted(survey) {
            let missing = reported.count_missing_in(hosted.state().seen());
            if missing > 0 {
                let name = &hosted.space.name;
                let why = format!("the keyspace `{name}` lacks {missing} updates of other members");
                return Err(Incomplete(why));
            }
        }
        Ok(())
    }

    /// Skips the keyspaces that were dropped meanwhile.
    fn still_hosted<'a>(
        &'a self,
        survey: &'a Survey,
    ) -> impl Iterator<Item = (&'a Hosted, &'a CausalContext)> {
        survey.wanted.iter().filter_map(|(id, updates)| Some((self.hosted.get(id)?, updates)))
    }
}

fn retry_until<T, E>(now: Time, deadline: Time, result: Result<T, E>) -> Poll<Result<T, E>> {
    if result.is_err() && now < deadline { Poll::Pending } else { Poll::Ready(result) }
}
