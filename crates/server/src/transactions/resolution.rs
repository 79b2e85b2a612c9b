//! Manual resolution of transactions in doubt, for when their coordinator does not come back.

use super::host::Host;
use super::{HostedError, inspector};
use crate::participants::Damage;
use litemap::LiteMap;
use std::rc::Rc;
use synod_keyspaces::KeyspaceId;
use synod_keyspaces::processes::Input;
use synod_protocols::commit::{Coordinator, Decision, ParticipantEvent, ParticipantRequest, TxnId};
use synod_protocols::log::Ticket;
use synod_protocols::{NodeId, Time};
use synod_runtime::runtime::add;
use synod_runtime::task::spawn_local;
use tokio::sync::oneshot;

/// A request for a manual resolution.
pub(crate) struct ManualResolution {
    pub(super) participant: NodeId,
    pub(super) txn: TxnId,
    pub(super) decision: Decision,
    pub(super) answer: oneshot::Sender<Result<(), HostedError>>,
}

/// Clients that wait until their manual resolution is durable. If the participant's incarnation ends
/// meanwhile, they get a timeout.
#[derive(Default)]
pub(super) struct ManualResolutions {
    waiting: LiteMap<Ticket, oneshot::Sender<Result<(), HostedError>>>,
    last: u64,
}

impl ManualResolutions {
    fn take(&mut self, answer: oneshot::Sender<Result<(), HostedError>>) -> Ticket {
        self.waiting.retain(|_, answer| !answer.is_closed());
        self.last += 1;
        self.waiting.insert(Ticket(self.last), answer);
        Ticket(self.last)
    }

    fn answer(&mut self, ticket: Ticket, outcome: Result<(), HostedError>) {
        if let Some(answer) = self.waiting.remove(&ticket) {
            // Ignore send errors: the client has timed out, and was told that the outcome is unknown.
            let _ = answer.send(outcome);
        }
    }

    /// Tells all clients that the outcome is unknown, because this member is no longer the leader.
    pub(super) fn end(&mut self) {
        for (_, answer) in std::mem::take(&mut self.waiting) {
            let _ = answer.send(Err(HostedError::UnknownOutcome));
        }
    }
}

fn refused(why: String) -> HostedError {
    HostedError::Refused { code: "not-in-doubt", why }
}

impl Host {
    pub(super) fn on_resolution(&mut self, now: Time, resolution: ManualResolution) {
        let ManualResolution { participant, txn, decision, answer } = resolution;
        if !self.processes.leads() {
            let _ = answer.send(Err(HostedError::NotLeader));
            return;
        }
        let open = self.processes.coordinator().into_iter().flat_map(Coordinator::transactions);
        if let Some(open) = open.into_iter().find(|open| open.txn == txn) {
            let phase = inspector::state(open.phase);
            let why = format!("{txn} is still coordinated by this cluster ({phase}): wait until it ends");
            let _ = answer.send(Err(refused(why)));
            return;
        }
        let space = KeyspaceId(participant.0);
        let is_keyspace = {
            let state = self.member.state();
            state.registry().keyspace_on_log(space).is_some()
        };
        if is_keyspace {
            let ticket = self.resolutions.take(answer);
            let request = ParticipantRequest::Resolve { ticket, txn, decision };
            return self.step(now, Input::Resolve { space, request });
        }
        let member = Rc::clone(&self.member);
        let database = {
            let state = member.state();
            self.adapters.database(state.registry(), participant)
        };
        let Some(database) = database else {
            let _ = answer.send(Err(refused("this participant takes part in sagas only".into())));
            return;
        };
        spawn_local(async move {
            let outcome = match database.resolve(txn, decision).await {
                Ok(Ok(())) => {
                    tracing::info!("{txn} was resolved manually in {}: {decision}", database.url());
                    Ok(())
                }
                Ok(Err(why)) => Err(refused(format!("{txn}: {why}"))),
                Err(why) => Err(HostedError::Refused { code: "cannot-take-part", why }),
            };
            let _ = answer.send(outcome);
        });
    }

    /// Handles an event of a keyspace's participant.
    pub(super) fn on_told(&mut self, space: KeyspaceId, event: ParticipantEvent) {
        let name = |txn: TxnId| {
            let names = self.names();
            let space = names.get(&NodeId(space.0)).cloned().unwrap_or_default();
            format!("{txn} in the keyspace `{space}`")
        };
        match event {
            ParticipantEvent::Resolved { ticket, txn, decision } => {
                tracing::info!("{} was resolved manually: {decision}", name(txn));
                self.resolutions.answer(ticket, Ok(()));
            }
            ParticipantEvent::NotResolved { ticket, txn, why } => {
                self.resolutions.answer(ticket, Err(refused(format!("{txn}: {why}"))));
            }
            ParticipantEvent::HeuristicDamage { txn, here, decided } => {
                self.on_damage(NodeId(space.0), Damage { txn, here: Some(here), decided });
            }
            ParticipantEvent::Prepared { .. } | ParticipantEvent::Ended { .. } => {}
        }
    }

    /// Reports heuristic damage: a participant has ended a transaction differently than the coordinator
    /// decided.
    pub(super) fn on_damage(&mut self, participant: NodeId, damage: Damage) {
        let Damage { txn, here, decided } = damage;
        add(&self.member.counters.heuristic_damage, 1);
        let place = self.names().get(&participant).cloned().unwrap_or_else(|| participant.to_string());
        let how = match here {
            Some(here) => format!("ended differently at `{place}` ({here})"),
            None => format!("is neither prepared nor marked at `{place}`"),
        };
        tracing::warn!(
            "HEURISTIC DAMAGE: {txn} {how}, and its coordinator has decided {decided}: it is not atomic any \
             more. Compare the data of its participants, and repair them manually"
        );
    }
}
