//! Locks that their holders lose, and the checks of the requests that depend on them.

use super::super::cluster::{OPERATOR, tell};
use super::super::{FENCED_MEANWHILE, FENCED_SAGA};
use super::{Groups, Kind};
use crate::engine::World;
use crate::worlds::keyspaces::member::ClientRequest;
use synod_keyspaces::{Keyspaces, Version};
use synod_locks::{Claim, Command, Mode, Sequencer};
use synod_protocols::NodeId;
use synod_protocols::saga::{Saga, SagaId, StepState};

/// A claim that has got its lock.
pub(super) struct Holder {
    pub(super) sequencer: Sequencer,
    pub(super) is_released: bool,
    /// True time from which on a member could tell another client that it has the lock.
    pub(super) lost: Option<Version>,
}

pub(super) fn saga_in(state: &Keyspaces, id: SagaId) -> Option<Saga> {
    Saga::replay(state.saga_history(id).ok()?.into_iter().map(|(_, record)| record))
}

impl Groups<'_> {
    /// Ends all claims, and makes a new one. Its lock is new too, so that a lost answer blocks nobody.
    pub(super) fn pass_lock(&mut self) {
        let Some(leader) = self.shape.leader(&self.hosts, 1) else { return };
        let mut commands = Vec::new();
        for holder in self.holders.iter_mut().filter(|it| it.lost.is_none()) {
            holder.is_released = true;
            commands.push(Command::Release { id: holder.sequencer.claim.0, has_failed: false });
        }
        let lock = self.hosts.now().0.to_string();
        let label = String::new();
        let claim = Claim { lock, mode: Mode::Exclusive, ttl_ms: 3_600_000, delay_ms: 0, label, key: None };
        commands.push(Command::Claim { claim, queues: false });
        commands.into_iter().for_each(|command| tell(self, leader, OPERATOR, ClientRequest::Lock(command)));
    }

    /// Finds the claims that have ended. The member has the first group's latest state.
    pub(super) fn observe_locks(&mut self, id: NodeId) {
        let now = self.true_time();
        let state = self.hosts.machine(id).replica().expect("it runs").machine();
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
        (0..stopped).for_each(|_| self.hosts.run.reach(FENCED_SAGA));
    }

    /// Handles the answer that a request's sequencer is stale.
    pub(super) fn on_fenced(&mut self, number: usize) {
        let asked = &mut self.requests[number];
        let earlier = asked.outcome.replace((false, None));
        let holder = asked.holder.map(|it| &self.holders[it]);
        match holder.filter(|it| it.is_released && earlier.is_none_or(|it| it == (false, None))) {
            None => self
                .report("only stale sequencers are refused", format!("request {number}, after {earlier:?}")),
            Some(it) if asked.kind == Kind::Update && it.lost > Some(asked.since.0) => {
                self.hosts.run.reach(FENCED_MEANWHILE)
            }
            Some(_) => {}
        }
    }
}
