//! Locks that their holders lose, and the checks of the requests that depend on them.

use super::true_time;
use super::{FENCED_MEANWHILE, FENCED_SAGA};
use super::{Kind, Ranges};
use crate::cluster::Cluster;
use crate::workloads::http::Request;
use crate::workloads::setup::saga_in;
use synod_api::locks::ClaimRequest;
use synod_keyspaces::Version;
use synod_locks::Sequencer;
use synod_protocols::saga::StepState;

/// A claim that has got its lock.
pub(super) struct Holder {
    pub(super) sequencer: Sequencer,
    pub(super) is_released: bool,
    /// True time from which on a member could tell another client that it has the lock.
    pub(super) lost: Option<Version>,
}

impl Ranges {
    /// Ends all claims, and makes a new one. Its lock is new too, so that a lost answer blocks nobody.
    pub(super) fn pass_lock(&mut self, cluster: &mut Cluster<'_>) {
        let Some(leader) = cluster.leader_of(0) else { return };
        for holder in self.holders.iter_mut().filter(|it| it.lost.is_none()) {
            holder.is_released = true;
            let Sequencer { lock, claim, .. } = &holder.sequencer;
            Request::new("DELETE", format!("/v1/locks/{lock}/claims/{}", claim.0)).send(cluster, leader);
        }
        let claim = ClaimRequest { ttl_ms: Some(3_600_000), ..ClaimRequest::default() };
        Request::post(format!("/v1/locks/at{}/claims", cluster.run.now), &claim).send(cluster, leader);
    }

    /// Finds the claims that have ended. The member has the first group's latest state.
    pub(super) fn observe_locks(&mut self, cluster: &mut Cluster<'_>, id: u8) {
        let now = true_time(cluster);
        let state = cluster.node(id).replica().expect("it runs").machine();
        let mut stopped = 0;
        for (number, holder) in self.holders.iter_mut().enumerate() {
            if holder.lost.is_some()
                || !holder.is_released
                || state.locks().is_valid(&holder.sequencer) != Ok(false)
            {
                continue;
            }
            holder.lost = Some(now);
            for asked in self.requests.iter_mut().filter(|it| it.holder == Some(number)) {
                let saga = asked.saga.and_then(|saga| saga_in(state.keyspaces(), saga));
                if saga.is_some_and(|saga| saga.steps.iter().any(|step| step.state == StepState::Pending)) {
                    asked.kind = Kind::Saga { must_fail: true };
                    stopped += 1;
                }
            }
        }
        (0..stopped).for_each(|_| cluster.run.reach(FENCED_SAGA));
    }

    /// Handles the answer that a request's sequencer is stale.
    pub(super) fn on_fenced(&mut self, cluster: &mut Cluster<'_>, number: usize) {
        let asked = &mut self.requests[number];
        let earlier = asked.outcome.replace((false, None));
        let holder = asked.holder.map(|it| &self.holders[it]);
        match holder.filter(|it| it.is_released && earlier.is_none_or(|it| it == (false, None))) {
            None => cluster.violation(
                "only stale sequencers are refused",
                format!("request {number}, after {earlier:?}"),
            ),
            Some(it) if asked.kind == Kind::Update && it.lost > Some(asked.since.0) => {
                cluster.run.reach(FENCED_MEANWHILE)
            }
            Some(_) => {}
        }
    }
}
