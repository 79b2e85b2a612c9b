//! Sagas: the orchestrator, and requests to its services.

use super::clients::Client;
use super::host::{Happened, Host};
use super::{HostedError, Transactions, service};
use crate::participants::{Credentials, Description, HttpService};
use bytes::Bytes;
use litemap::LiteMap;
use std::collections::HashSet;
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::processes::Input;
use synod_keyspaces::{Keyspace, KeyspaceId, ProcessId};
use synod_protocols::log::{Index, Role};
use synod_protocols::saga::{
    Failure, Message, Orchestrator, PauseReason, Plan, Refusal, Request, SagaId, StepState,
};
use synod_protocols::{NodeId, Time, Wire};
use synod_runtime::task::spawn_local;
use tokio::sync::oneshot;

/// Maximum time to wait until a saga has begun durably.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout of a request to an HTTP service.
const SERVICE_TIMEOUT: Duration = Duration::from_secs(10);

/// A client's request about a saga.
pub(crate) enum SagaAsk {
    Begin(Plan),
    Cancel(SagaId),
    Resume(SagaId, String),
}

/// Reason why a client's request about a saga failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SagaError {
    Host(HostedError),
    Refused(Refusal),
}

/// A saga's state, for display.
#[derive(Clone, Debug)]
pub(crate) struct SagaSeen {
    pub(crate) saga: SagaId,
    pub(crate) name: String,
    /// User who started it. Empty if there was none.
    pub(crate) user: String,
    pub(crate) state: &'static str,
    pub(crate) why: Option<String>,
    pub(crate) steps: Vec<StepSeen>,
}

impl SagaSeen {
    pub(crate) fn is_open(&self) -> bool {
        !matches!(self.state, "done" | "compensated")
    }
}

/// A step's state, for display.
#[derive(Clone, Debug)]
pub(crate) struct StepSeen {
    pub(crate) name: String,
    pub(crate) service: String,
    pub(crate) state: &'static str,
    pub(crate) after: Vec<String>,
    pub(crate) output: Option<Bytes>,
    pub(crate) attempts: u32,
}

/// Encodes the action or compensation of a step: the saga's name and user, and the work.
pub(crate) fn work(saga: &str, user: &str, work: Bytes) -> Bytes {
    ((saga.to_owned(), user.to_owned()), work).to_bytes()
}

fn unwrapped(action: &Bytes) -> ((String, String), Bytes) {
    Wire::from_bytes(action.clone()).unwrap_or_default()
}

impl Transactions {
    /// Begins or cancels a saga, or resumes a paused step.
    pub(crate) async fn ask_saga(&self, ask: SagaAsk) -> Result<SagaId, SagaError> {
        if self.member.status().log.role != Role::Leader {
            return Err(SagaError::Host(HostedError::NotLeader));
        }
        let (answer, done) = oneshot::channel();
        self.mailbox.tell(Happened::Saga(ask, answer));
        match tokio::time::timeout(TIMEOUT, done).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => Err(SagaError::Host(HostedError::UnknownOutcome)),
        }
    }

    /// Lists all open sagas, and the latest finished ones.
    pub(crate) async fn look_at_sagas(&self) -> Result<Vec<SagaSeen>, HostedError> {
        super::catch_up(&self.member).await?;
        let (answer, seen) = oneshot::channel();
        self.mailbox.tell(Happened::LookAtSagas(answer));
        match tokio::time::timeout(TIMEOUT, seen).await {
            Ok(Ok(seen)) => Ok(seen),
            Ok(Err(_)) => Err(HostedError::NotLeader),
            Err(_) => Err(HostedError::Unavailable),
        }
    }
}

/// A request to a service: saga, step, and true for a compensation.
pub(crate) type StepCall = (SagaId, String, bool);

/// Requests to services, and clients that wait for the list of sagas.
#[derive(Default)]
pub(super) struct Sagas {
    list_requests: Vec<oneshot::Sender<Vec<SagaSeen>>>,
    /// Requests in progress. The orchestrator's repetitions of them are not sent.
    serving: HashSet<StepCall>,
    cursors: Rc<service::Cursors>,
    /// Adapters for HTTP services, with the description that each was created from.
    services: LiteMap<NodeId, (Bytes, Rc<HttpService>)>,
}

impl Host {
    pub(super) fn on_saga(
        &mut self,
        now: Time,
        ask: SagaAsk,
        answer: oneshot::Sender<Result<SagaId, SagaError>>,
    ) {
        let ticket = self.clients.take(Client::Saga(answer));
        let request = match ask {
            SagaAsk::Begin(plan) => Request::Begin { ticket, plan },
            SagaAsk::Cancel(saga) => Request::Cancel { ticket, saga },
            SagaAsk::Resume(saga, step) => Request::Resume { ticket, saga, step },
        };
        self.step(now, Input::Saga(request));
    }

    /// Sends a request to a service, in a separate task.
    pub(super) fn serve(&mut self, to: NodeId, message: Message) {
        let Some(key) = asked(&message) else { return };
        if !self.sagas.serving.insert(key.clone()) {
            return;
        }
        let service = self.service(to);
        let transactions = Transactions { member: Rc::clone(&self.member), mailbox: self.mailbox.clone() };
        let cursors = Rc::clone(&self.sagas.cursors);
        spawn_local(async move {
            let answer = match service {
                Service::Keyspace(space) => {
                    service::serve(&transactions, &cursors, &space, stripped(message)).await
                }
                Service::Outside(adapter) => adapter.handle(stripped(message)).await,
                Service::None => refused(message),
            };
            transactions.mailbox.tell(Happened::Served { from: to, asked: key, answer });
        });
    }

    pub(super) fn on_served(&mut self, now: Time, from: NodeId, asked: &StepCall, answer: Option<Message>) {
        self.sagas.serving.remove(asked);
        if let Some(message) = answer {
            self.step(now, Input::Served { from, message });
        }
    }

    fn service(&mut self, id: NodeId) -> Service {
        let state = self.member.state();
        let registry = state.registry();
        if let Some(space) = registry.keyspace_on_log(KeyspaceId(id.0)) {
            return Service::Keyspace(space.clone());
        }
        let Some(outside) = registry.external_participants().find(|outside| outside.id.0 == id.0) else {
            return Service::None;
        };
        if let Some((description, adapter)) = self.sagas.services.get(&id)
            && *description == outside.description
        {
            return Service::Outside(Rc::clone(adapter));
        }
        let Ok(Description::Http { url, member_certificate }) = Description::parse(&outside.description)
        else {
            return Service::None;
        };
        // Include the cluster's id. A new cluster may have the name of an old one, and also numbers its sagas
        // from 1. The service would mistake its requests for repetitions.
        let cluster = format!("{}-{:x}", self.member.config.cluster, self.member.config.cluster_id().0);
        let Ok(adapter) = HttpService::new(&url, &cluster, SERVICE_TIMEOUT) else {
            return Service::None;
        };
        let adapter = Rc::new(adapter.with_credentials(Credentials::certificate(member_certificate)));
        self.sagas.services.insert(id, (outside.description.clone(), Rc::clone(&adapter)));
        Service::Outside(adapter)
    }

    pub(super) fn look_at_sagas(&mut self, answer: oneshot::Sender<Vec<SagaSeen>>) {
        // Other members drop the sender, so that the client tries the leader.
        if self.processes.leads() {
            self.sagas.list_requests.push(answer);
            self.answer_lookers();
        }
    }

    /// Answers the clients that wait for the list of sagas, if the orchestrator is running or was never used.
    pub(super) fn answer_lookers(&mut self) {
        let is_known = || self.processes.orchestrator().is_some() || !self.was_used(ProcessId::Orchestrator);
        if !self.sagas.list_requests.is_empty() && is_known() {
            for client in std::mem::take(&mut self.sagas.list_requests) {
                // Ignore send errors: the client has timed out.
                let _ = client.send(self.seen_sagas());
            }
        }
    }

    fn was_used(&self, process: ProcessId) -> bool {
        let state = self.member.state();
        state.keyspaces().journal(process).map_or(true, |journal| journal.incarnation > Index::ZERO)
    }

    fn seen_sagas(&self) -> Vec<SagaSeen> {
        let names = self.names();
        let name = |id: NodeId| names.get(&id).cloned().unwrap_or_else(|| id.to_string());
        let shown = self.processes.orchestrator().into_iter().flat_map(Orchestrator::shown);
        let seen = shown.map(|shown| {
            let steps = shown.plan.steps.iter().zip(&shown.steps);
            let steps: Vec<StepSeen> = steps
                .map(|(planned, (state, paused, attempts))| StepSeen {
                    name: planned.name.clone(),
                    service: name(planned.service),
                    state: if paused.is_some() { "paused" } else { step_state(state) },
                    after: planned.after.clone(),
                    output: state.output().cloned(),
                    attempts: *attempts,
                })
                .collect();
            let pause = shown.steps.iter().find_map(|(_, paused, _)| paused.map(pause));
            let (state, why) = match (shown.is_over, shown.backward, pause) {
                (true, None, _) => ("done", None),
                (true, Some(why), _) => ("compensated", Some(why.to_owned())),
                (false, _, Some(pause)) => ("paused", Some(pause)),
                (false, None, None) => ("running", None),
                (false, Some(why), None) => ("compensating", Some(why.to_owned())),
            };
            let called = shown.plan.steps.first().map(|step| unwrapped(&step.action).0);
            let (name, user) = called.unwrap_or_default();
            SagaSeen { saga: shown.saga, name, user, state, why, steps }
        });
        seen.collect()
    }
}

enum Service {
    Keyspace(Keyspace),
    Outside(Rc<HttpService>),
    None,
}

fn asked(message: &Message) -> Option<StepCall> {
    match message {
        Message::Act { saga, step, .. } => Some((*saga, step.clone(), false)),
        Message::Compensate { saga, step, .. } => Some((*saga, step.clone(), true)),
        _ => None,
    }
}

/// Removes the saga's name and user from the work, because services expect the work alone.
fn stripped(mut message: Message) -> Message {
    if let Message::Act { work, .. } | Message::Compensate { work, .. } = &mut message {
        *work = unwrapped(work).1;
    }
    message
}

/// Refuses a request to a service that was removed. Effects of earlier steps are gone or out of reach.
fn refused(message: Message) -> Option<Message> {
    let (saga, step, is_compensation) = asked(&message)?;
    let failure = Failure::Refused { why: "the service is no longer registered".into() };
    Some(Message::Failed { saga, step, is_compensation, failure })
}

fn step_state(state: &StepState) -> &'static str {
    match state {
        StepState::Pending => "pending",
        StepState::Started => "started",
        StepState::Done { .. } => "done",
        StepState::Refused => "refused",
        StepState::Undoing { .. } => "undoing",
        StepState::Undone => "undone",
    }
}

fn pause(why: &PauseReason) -> String {
    match why {
        PauseReason::Planned => "the saga's plan says that a person starts this step: resume it".to_owned(),
        PauseReason::Forward(why) => {
            format!(
                "a step after the pivot was refused ({why}), and the saga can no longer be undone: fix the \
                 cause, then resume the step"
            )
        }
        PauseReason::Backward(why) => {
            format!("a step could not be compensated ({why}): fix the cause, then resume the step")
        }
    }
}
