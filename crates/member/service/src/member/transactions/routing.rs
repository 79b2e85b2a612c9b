//! The way of the protocols' messages to databases, services and other clusters, and of their responses.

use super::reports::report_damage;
use super::{
    Credentials, Envelope, ParticipantEffect, ParticipantEvent, PeerError, Remote, To, registration,
};
use crate::member::{Context, Effect, groups};
use std::time::Duration;
use synod_api::participants::Registration;
use synod_auth::Scope;
use synod_keyspaces::KeyspaceId;
use synod_keyspaces::processes::{ProcessMessage, coordinator_of};
use synod_keyspaces::transactions::{Input, ServiceCall, admitted};
use synod_protocols::commit::{self, Message, Refusal, Vote};
use synod_protocols::saga;

pub(super) fn on_event(cx: &mut Context<'_>, event: ParticipantEvent) {
    match event {
        ParticipantEvent::Message(message) => {
            cx.services.transactions.tell(cx.tasks, Input::Message(message))
        }
        ParticipantEvent::Served { from, message } => {
            cx.services.transactions.tell(cx.tasks, Input::Served { from, message })
        }
        ParticipantEvent::HeuristicDamage { participant, txn, here, decided } => {
            report_damage(cx, participant, txn, here, decided)
        }
        ParticipantEvent::ClusterResponded { sent, result } => {
            let responses = match result {
                Ok(responses) => responses,
                Err(PeerError::Refused(why)) => vote_no(&sent.message, why).into_iter().collect(),
                Err(PeerError::NoAnswer(_)) => Vec::new(),
            };
            let is_for_coordinator = sent.from == coordinator_of(cx.config.cluster);
            let coordinator = if is_for_coordinator { sent.from } else { sent.to };
            for response in responses {
                respond(cx, &sent, admitted(coordinator, is_for_coordinator, response));
            }
        }
    }
}

/// Sends a message to a database, a service or another cluster.
pub(super) fn route(cx: &mut Context<'_>, sent: ProcessMessage, time_left: Duration) {
    if let Some(call) = cx.services.transactions.exchanges.offer(&sent) {
        return cx.tasks.wake(call);
    }
    let participant = registration::find(cx.state().registry(), sent.to);
    let remote = match participant.and_then(registration::of) {
        Some(Registration::Postgres { .. }) => {
            return emit(cx, ParticipantEffect::SendToDatabase(sent, time_left));
        }
        Some(Registration::Http { two_phase: true, .. }) => {
            return emit(cx, ParticipantEffect::SendToService(sent, time_left));
        }
        // Only the coordinator talks to keyspaces in other clusters. It also gets the questions of local
        // participants, so these can be dropped.
        Some(Registration::Cluster { .. }) if sent.from != coordinator_of(cx.config.cluster) => return,
        Some(registration) => remote_keyspace(cx, &sent, &registration),
        None if participant.is_some_and(registration::is_inactive) => {
            return respond(cx, &sent, decline(&sent.message, registration::INACTIVE));
        }
        None if participant.is_some() => {
            let why = "it lacks its credentials, or is of a later release: register it again";
            return respond(cx, &sent, decline(&sent.message, why));
        }
        None => remote_coordinator(cx, &sent),
    };
    match remote {
        Some(remote) => emit(cx, ParticipantEffect::SendToCluster(remote, sent)),
        None => {
            respond(cx, &sent, decline(&sent.message, "it takes part in sagas only, not in transactions"))
        }
    }
}

fn remote_keyspace(cx: &Context<'_>, sent: &ProcessMessage, registered: &Registration) -> Option<Remote> {
    let (keyspace, endpoints) = registration::remote_keyspace(registered)?;
    let header = Envelope {
        coordinator: sent.from,
        participant: sent.to,
        to: To::Keyspace(keyspace),
        reply: groups::endpoints(cx),
        reply_token: registration::reply_token(registered)?.to_owned(),
        messages: Vec::new(),
    };
    Some(Remote { endpoints: endpoints.to_vec(), credentials: registration::credentials(registered), header })
}

/// Finds a coordinator that has contacted the sending keyspace.
fn remote_coordinator(cx: &Context<'_>, sent: &ProcessMessage) -> Option<Remote> {
    let contact = cx.state().keyspaces().contact(KeyspaceId(sent.from.0), sent.to).ok()??;
    let may_see_certificate =
        cx.state().users().check_scope(Some(&contact.user), Scope::MemberCertificate, None);
    let credentials = Credentials {
        authorization: Some(contact.reply_token).filter(|token| !token.is_empty()),
        shows_certificate: may_see_certificate.is_ok(),
    };
    let header = Envelope {
        coordinator: sent.to,
        participant: contact.participant,
        to: To::Coordinator,
        reply: groups::endpoints(cx),
        reply_token: String::new(),
        messages: Vec::new(),
    };
    Some(Remote { endpoints: contact.endpoints, credentials, header })
}

/// Passes the response to a message back to its sender.
fn respond(cx: &mut Context<'_>, sent: &ProcessMessage, response: Option<Message>) {
    if let Some(message) = response {
        let response = ProcessMessage { from: sent.to, to: sent.from, message };
        cx.services.transactions.tell(cx.tasks, Input::Message(response));
    }
}

/// Creates the answer to a message that the other cluster has refused. Voting no is safe, whatever it has
/// promised before: the transaction aborts. One-phase work gets no answer, because an earlier request may
/// have executed it.
fn vote_no(message: &Message, why: String) -> Option<Message> {
    match message {
        Message::Prepare { txn, .. } | Message::Work { txn, .. } => {
            Some(Message::Vote { txn: *txn, vote: Vote::No { why: Refusal::Failed { why } } })
        }
        _ => None,
    }
}

/// Refuses the work of a transaction for a participant that has received none of it.
fn decline(message: &Message, why: &str) -> Option<Message> {
    let why = why.to_owned();
    let Message::OnePhase { txn, .. } = *message else { return vote_no(message, why) };
    Some(Message::Finished { txn, outcome: commit::Outcome::Aborted { why: Refusal::Failed { why } } })
}

/// Passes an effect to the host, unless it would call an inactive participant.
pub(super) fn emit(cx: &mut Context<'_>, effect: ParticipantEffect) {
    if matches!(effect, ParticipantEffect::Disconnect) || !registration::are_inactive(cx.state().registry()) {
        cx.emit(Effect::Participant(Box::new(effect)));
    } else if let ParticipantEffect::Call(ServiceCall { call, .. }) = effect {
        let message = call.failed(saga::Failure::error(registration::INACTIVE));
        cx.services.transactions.tell(cx.tasks, Input::Served { from: call.service, message });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::NodeId;
    use synod_protocols::commit::{Decision, Stamp, TxnId};

    const COORDINATOR: NodeId = NodeId(u64::MAX >> 1);

    fn txn(number: u64) -> TxnId {
        TxnId { coordinator: COORDINATOR, epoch: 1, number }
    }

    fn decide(number: u64, decision: Decision) -> Message {
        Message::Decide { stamp: Stamp { epoch: 1, floor: txn(1) }, txn: txn(number), decision }
    }

    #[test]
    fn a_refusal_is_a_no_unless_the_work_may_be_done_already() {
        let stamp = Stamp { epoch: 1, floor: txn(1) };
        let txn = txn(1);
        let why = || "there is no such keyspace".to_owned();
        let prepare =
            Message::Prepare { stamp, txn, addresses: vec![], peers: vec![], incarnation: 0, work: None };
        let no = Message::Vote { txn, vote: Vote::No { why: Refusal::Failed { why: why() } } };
        assert_eq!(vote_no(&prepare, why()), Some(no));
        assert_eq!(vote_no(&Message::OnePhase { stamp, txn, incarnation: 0, work: None }, why()), None);
        assert_eq!(vote_no(&decide(1, Decision::Commit), why()), None);
    }
}
