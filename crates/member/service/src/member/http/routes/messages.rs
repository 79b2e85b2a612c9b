//! Two-phase commit between clusters: messages from the coordinator of one to a keyspace of another, and
//! back.

use super::keyspaces::{require_room, unknown};
use super::prelude::*;
use crate::member::groups;
use crate::member::http::permissions::replying_participant;
use crate::member::transactions::{self, Clearance, Envelope, RemoteKeyspace, To, registration};
use std::mem;
use std::time::Duration;
use synod_api::participants::CommitMessages;
use synod_keyspaces::processes::{COORDINATOR_MIN, coordinator_of};
use synod_keyspaces::transactions::{Trial, adds_data, admitted, check_op};
use synod_keyspaces::{Branches, Command, Contact, KeyspaceId, Limit};
use synod_protocols::commit::{Decision, KeyOp, Message, Outcome, Refusal, TxnId, Vote, one_line};
use synod_protocols::{NodeId, Wire};

/// Maximum time for which a request waits for responses. Later ones are sent as separate requests.
const RESPONSE_WAIT: Duration = Duration::from_secs(2);

const EXAMPLE: &str = concat!(
    r#"{"coordinator":"9223372036854775807","participant":"12","#,
    r#""keyspace":{"cluster":"1","id":"7","name":"bank2"},"reply":["http://127.0.0.1:23791"],"messages":[]}"#,
);

routes!(
    /// Exchange messages of two-phase commit between clusters
    ///
    /// For the members of other clusters, not for applications. Messages that miss the response are posted to
    /// the sender.
    #[route(
        "POST /v1/participant/messages",
        Access::Any(Scope::Coordinator),
        without_space,
        internal_body,
        example(EXAMPLE),
        example_status(409)
    )]
    fn deliver(cx: &mut Context<'_, '_>, envelope: &Envelope) -> Handled<CommitMessages> {
        let Envelope { coordinator, participant, .. } = *envelope;
        let admit = |message| admitted(coordinator, envelope.to == To::Coordinator, message);
        let messages =
            envelope.messages.iter().cloned().map(admit).collect::<Option<Vec<_>>>().ok_or_else(|| {
                ApiError::malformed(
                    "a message belongs to another coordinator, or its kind does not fit its receiver",
                )
            })?;

        let responses = match &envelope.to {
            To::Keyspace(receiver) => deliver_to_keyspace(cx, envelope, receiver, messages)?,
            To::Coordinator => deliver_to_coordinator(cx, envelope, messages)?,
        };
        responses.map(move |cx, messages| {
            let reply = groups::endpoints(cx);
            let response = Envelope {
                coordinator,
                participant,
                to: To::Coordinator,
                reply,
                reply_token: String::new(),
                messages,
            };
            Ok(CommitMessages::from(&response))
        })
    }
);

fn deliver_to_keyspace(
    cx: &mut Context<'_, '_>,
    envelope: &Envelope,
    receiver: &RemoteKeyspace,
    mut messages: Vec<Message>,
) -> Handled<Vec<Message>> {
    let coordinator = envelope.coordinator;
    let mut ops = messages.iter().map(checked_work).collect::<Result<Vec<_>, _>>()?.concat();
    permit_coordinator(cx, &receiver.name, coordinator)?;
    cx.permit_ops(&receiver.name, &ops)?;

    // A keyspace cannot be deleted while it is in doubt, so only its acknowledgement was lost.
    let own = coordinator_of(cx.config.cluster);
    if receiver.cluster == own && are_commits(&messages) && !is_keyspace(cx, receiver.id) {
        return done(messages.iter().filter_map(Message::txn).map(|txn| Message::Ack { txn }).collect());
    }

    let space = keyspace(cx, own, coordinator, receiver)?;
    cx.note_history_gap(&receiver.name);
    let to = NodeId(space.0);
    let mut contact = store_contact(cx, space, envelope)?;
    let mut clearing = None;
    let mut responses = None;
    Ok(Wait::new(move |cx| {
        let spread = ready!(contact.result(cx))?;
        let clearing = begun(&mut clearing, || clear(cx, spread.take(), vec![(space, mem::take(&mut ops))]))?;
        let obstacle = ready!(clearing.result(cx))?;
        let begin = || match obstacle.take() {
            Some(obstacle) => exchange_refusing(cx, coordinator, to, mem::take(&mut messages), obstacle),
            None => exchange(cx, coordinator, to, mem::take(&mut messages)),
        };
        begun(&mut responses, begin)?.poll(cx)
    }))
}

/// The reason why a keyspace refuses the work of some messages.
struct Obstacle {
    reason: Refusal,
    is_refused: fn(&Message) -> bool,
}

/// Waits for the trial and the turn of costly work. `spread` is the result of [`store_contact`].
fn clear(cx: &Context<'_, '_>, spread: Option<String>, work: Branches) -> Handled<Option<Obstacle>> {
    if let Some(why) = spread {
        return done(Some(Obstacle { reason: Refusal::Failed { why }, is_refused: |_| true }));
    }
    if let Err(shortage) = cx.require_space(Growth::Data) {
        return done(Some(Obstacle {
            reason: Refusal::Unavailable { why: shortage.message },
            is_refused: grows,
        }));
    }
    let Some(trial) = Trial::of(work) else { return done(None) };
    let mut clearance = Clearance::new(cx.queue_deadline());
    Ok(Wait::new(move |cx| {
        let error = ready!(clearance.poll(cx, &trial)).err();
        Poll::Ready(Ok(error.map(|error| Obstacle { reason: error.into(), is_refused: |_| true })))
    }))
}

/// Exchanges messages with a keyspace, but omits the work of those that are refused. The keyspace then
/// aborts the transaction, unless an earlier copy of the message has already done the work. An error would
/// leave a one-phase transaction open for ever, because its coordinator cannot rule out such a copy.
fn exchange_refusing(
    cx: &mut Context<'_, '_>,
    from: NodeId,
    to: NodeId,
    mut messages: Vec<Message>,
    Obstacle { reason, is_refused }: Obstacle,
) -> Handled<Vec<Message>> {
    let refused: Vec<TxnId> =
        messages.iter_mut().filter(|it| is_refused(it)).filter_map(remove_work).collect();
    exchange(cx, from, to, messages)?.map(move |_, mut responses| {
        for response in &mut responses {
            if let Message::Vote { txn, vote: Vote::No { why } }
            | Message::Finished { txn, outcome: Outcome::Aborted { why } } = response
                && refused.contains(txn)
            {
                *why = reason.clone();
            }
        }
        Ok(responses)
    })
}

fn grows(message: &Message) -> bool {
    checked_work(message).is_ok_and(|ops| ops.iter().any(adds_data))
}

/// Removes a message's work if it has any, and then returns its transaction.
fn remove_work(message: &mut Message) -> Option<TxnId> {
    let (Message::Prepare { txn, work, .. } | Message::OnePhase { txn, work, .. }) = message else {
        return None;
    };
    work.take().map(|_| *txn)
}

fn deliver_to_coordinator(
    cx: &mut Context<'_, '_>,
    envelope: &Envelope,
    messages: Vec<Message>,
) -> Handled<Vec<Message>> {
    let Envelope { coordinator, participant, .. } = *envelope;
    if replying_participant(cx, cx.request) != Some(participant) {
        let needed = || "the reply token that this cluster has sent to the participant".to_owned();
        cx.permit(needed, |auth, user| auth.check_admin(user))?;
    }
    if coordinator != coordinator_of(cx.config.cluster) {
        return Err(other_cluster("this cluster's coordinator has another id").into());
    }

    // A participant that was unregistered may still have transactions in doubt, and gets a response.
    let is_remote = registration::find(cx.state().registry(), participant).is_none_or(|external| {
        registration::of(external).as_ref().and_then(registration::remote_keyspace).is_some()
    });
    if is_keyspace(cx, participant) || !is_remote {
        return Err(other_cluster("the participant's id is already used in this cluster").into());
    }
    exchange(cx, participant, coordinator, messages)
}

fn exchange(
    cx: &mut Context<'_, '_>,
    from: NodeId,
    to: NodeId,
    messages: Vec<Message>,
) -> Handled<Vec<Message>> {
    transactions::deliver(cx, from, to, messages);
    let deadline = cx.now + RESPONSE_WAIT;
    Ok(Wait::new(move |cx| transactions::poll_messages(cx, deadline).map(Ok)))
}

/// Stores the coordinator's endpoints durably, before the keyspace promises anything to it. Returns the
/// refusal of a keyspace that has ranges in other groups.
fn store_contact(
    cx: &mut Context<'_, '_>,
    space: KeyspaceId,
    envelope: &Envelope,
) -> Handled<Option<String>> {
    if envelope.messages.iter().all(|message| matches!(message, Message::Decide { .. })) {
        return done(None);
    }
    let contact = Contact {
        participant: envelope.participant,
        endpoints: envelope.reply.clone(),
        reply_token: envelope.reply_token.clone(),
        user: cx.user().to_owned(),
    };
    match cx.state().keyspaces().contact(space, envelope.coordinator)? {
        Some(known) if known == contact => return done(None),
        Some(_) => {}
        None => {
            let count = cx.state().keyspaces().count_contacts(space)?;
            let text = "other clusters have used this keyspace: use another one";
            require_room(Limit::Participants, count, cx.config.http.participants_max, text)?;
        }
    }
    let command = Command::Contact { space, coordinator: envelope.coordinator, contact };
    cx.ask_replica(requests::registry(&command)).map(|_, result| match result {
        Err(why @ synod_keyspaces::Refusal::Spread(_)) => Ok(Some(why.to_string())),
        result => Ok(result.map(|_| None)?),
    })
}

fn is_keyspace(cx: &Context<'_, '_>, id: NodeId) -> bool {
    cx.state().registry().keyspaces().any(|space| space.id.0 == id.0)
}

/// Checks that the user may speak for this coordinator. Another user could fence it, or forge its decisions.
fn permit_coordinator(cx: &Context<'_, '_>, keyspace: &str, coordinator: NodeId) -> Result<(), Halt> {
    let cluster = format!("{:x}", coordinator.0);
    let needed = || format!("the permission `coordinator {} --for-cluster {cluster}`", one_line(keyspace));
    cx.permit(needed, |auth, user| auth.check_coordinator(user, keyspace, &cluster))
}

/// Returns the operations of a message. Checks their keys, as the other cluster should have done. The
/// keyspace refuses work that cannot be decoded.
fn checked_work(message: &Message) -> Result<Vec<KeyOp>, ApiError> {
    let (Message::Work { work, .. }
    | Message::Prepare { work: Some(work), .. }
    | Message::OnePhase { work: Some(work), .. }) = message
    else {
        return Ok(Vec::new());
    };
    let ops = Vec::<KeyOp>::from_bytes(work.clone()).unwrap_or_default();
    ops.iter().try_for_each(check_op)?;
    Ok(ops)
}

fn are_commits(messages: &[Message]) -> bool {
    let is_commit = |message: &Message| matches!(message, Message::Decide { decision: Decision::Commit, .. });
    !messages.is_empty() && messages.iter().all(is_commit)
}

fn other_cluster(why: &str) -> ApiError {
    let why = format!(
        "{why}: the messages are for another cluster. Register that cluster with its own \
        endpoints"
    );
    ApiError::new(StatusCode::CONFLICT, ErrorCode::OtherCluster, why)
}

/// Finds the participating keyspace, and checks that it is the one that was registered.
fn keyspace(
    cx: &Context<'_, '_>,
    own: NodeId,
    coordinator: NodeId,
    receiver: &RemoteKeyspace,
) -> Result<KeyspaceId, ApiError> {
    if receiver.cluster != own {
        return Err(other_cluster("this is not the registered cluster"));
    }
    if coordinator == own || coordinator.0 < COORDINATOR_MIN {
        return Err(other_cluster("the coordinator's id is already used in this cluster"));
    }
    let space = cx.state().registry().keyspace(&receiver.name).ok_or_else(|| unknown(&receiver.name))?;
    if space.id.0 != receiver.id.0 {
        let why = format!(
            "the keyspace `{}` was deleted and created again after its registration: register it again",
            space.name
        );
        return Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::KeyspaceUnknown, why));
    }
    if !space.model.is_on_log() {
        let why = format!(
            "the keyspace `{}` is {} and cannot take part in transactions: use a linearizable or \
                sequential keyspace",
            space.name, space.model
        );
        return Err(bad_request(ErrorCode::NotOnTheLog, why));
    }
    Ok(space.id)
}
