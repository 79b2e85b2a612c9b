//! Adapters for HTTP services. They exist while this member is the leader.

use super::Mailbox;
use crate::host::Runtime;
use crate::participants::{HttpService, registration as adapters};
use bytes::Bytes;
use litemap::LiteMap;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};
use synod_api::participants::Registration;
use synod_keyspaces::processes::{ProcessMessage, coordinator_of};
use synod_keyspaces::transactions::{self, DatabaseState, PreparedBranch, ServiceCall, participant_name};
use synod_protocols::commit::{Decision, Message, Refusal, TxnId, Vote};
use synod_protocols::{Describe, NodeId};
use synod_runtime::task::spawn_local;
use synod_service::member::transactions::{ParticipantEvent, registration};

/// Maximum number of a service's reservations that one sweep asks about.
const SWEPT_MAX: usize = 1_024;

/// Number of messages in progress at one service from which on prepares are refused, and aborts are left to
/// the sweep.
const IN_FLIGHT_MAX: usize = 2_048;

/// The adapters.
#[derive(Default)]
pub(super) struct Services(LiteMap<NodeId, Rc<Service>>);

struct Service {
    /// Description that the adapter was created from. The registry may have a newer one.
    description: Bytes,
    adapter: HttpService,
    name: String,
    is_two_phase: bool,
    /// Messages of two-phase commit in progress. Repetitions of them are not sent.
    in_flight: RefCell<BTreeSet<(Option<TxnId>, &'static str)>>,
    /// Transactions in the service's latest list, with the time at which a list first had them.
    prepared: RefCell<BTreeMap<TxnId, Instant>>,
    /// Those that the list before had too.
    lasting: RefCell<Vec<TxnId>>,
    /// The latest error of two-phase commit that was logged.
    error: RefCell<String>,
}

/// Returns the name of this cluster in idempotency keys.
fn cluster_in_keys(member: &Runtime) -> String {
    transactions::cluster_in_keys(&member.config.cluster, member.config.cluster_id())
}

impl Services {
    /// Sends the request of a saga, in a task of its own. The answer arrives at the mailbox.
    pub(super) fn call(&mut self, member: &Runtime, mailbox: &Mailbox, request: ServiceCall) {
        let ServiceCall { call, message, timeout, traceparent, began, origin } = request;
        let service = self.service(member, call.service);
        let mailbox = mailbox.clone();
        spawn_local(async move {
            let answer = match service {
                Some(service) => {
                    service.adapter.handle(message, timeout, &traceparent, began.0, origin.as_deref()).await
                }
                None => Some(call.unregistered()),
            };
            answer
                .into_iter()
                .for_each(|message| mailbox.send(ParticipantEvent::Served { from: call.service, message }));
        });
    }

    /// Sends a message of two-phase commit.
    pub(super) fn send(
        &mut self,
        member: &Runtime,
        mailbox: &Mailbox,
        sent: ProcessMessage,
        time_left: Duration,
    ) {
        let Some(service) = self.service(member, sent.to) else { return };
        let ProcessMessage { from, to, message } = sent;
        let mailbox = mailbox.clone();
        let what = (message.txn(), message.name());
        let is_full = service.in_flight.borrow().len() >= IN_FLIGHT_MAX;
        if is_full && !matches!(message, Message::Decide { decision: Decision::Commit, .. }) {
            if let Message::Prepare { txn, .. } = message {
                let message = Message::Vote { txn, vote: Vote::No { why: Refusal::Busy } };
                mailbox.send(ParticipantEvent::Message(ProcessMessage { from: to, to: from, message }));
            }
        } else if service.in_flight.borrow_mut().insert(what) {
            spawn_local(async move {
                match service.adapter.take_part(to, message, time_left).await {
                    Ok(Some(message)) => mailbox.send(ParticipantEvent::Message(ProcessMessage {
                        from: to,
                        to: from,
                        message,
                    })),
                    Ok(None) => {}
                    Err(why) => service.report(format!("{}: {why}", what.1.to_lowercase())),
                }
                service.in_flight.borrow_mut().remove(&what);
            });
        }
    }

    /// Asks the coordinator for the decision on every transaction that a service has prepared.
    pub(super) fn sweep(&mut self, member: &Runtime, mailbox: &Mailbox) {
        let ids: Vec<_> =
            member.state().registry().external_participants().map(|it| NodeId(it.id.0)).collect();
        self.0.retain(|id, _| ids.contains(id));
        let coordinator = coordinator_of(member.config.cluster_id());
        for id in ids {
            let Some(service) = self.service(member, id).filter(|service| service.is_two_phase) else {
                continue;
            };
            let mailbox = mailbox.clone();
            spawn_local(async move {
                let mut prepared = match service.adapter.prepared(coordinator, id).await {
                    Ok(prepared) => prepared,
                    Err(why) => return service.report(why.to_string()),
                };
                prepared.truncate(SWEPT_MAX);
                service.note_prepared(&prepared);
                for txn in prepared {
                    let message = Message::Ask { txn, incarnation: 0 };
                    mailbox.send(ParticipantEvent::Message(ProcessMessage {
                        from: id,
                        to: coordinator,
                        message,
                    }));
                }
            });
        }
    }

    /// Returns the transactions that have outlasted a sweep at each service.
    pub(super) fn inspect(&self) -> Vec<(NodeId, Result<DatabaseState, String>)> {
        let state_of = |service: &Service| {
            let since = service.prepared.borrow();
            let branch =
                |txn: &TxnId| PreparedBranch { txn: *txn, age: since[txn].elapsed(), tables: Vec::new() };
            let prepared = service.lasting.borrow().iter().map(branch).collect();
            DatabaseState { prepared, heuristics: Vec::new(), lost: Vec::new() }
        };
        self.0.iter().map(|(id, service)| (*id, Ok(state_of(service)))).collect()
    }

    fn service(&mut self, member: &Runtime, id: NodeId) -> Option<Rc<Service>> {
        let state = member.state();
        let external = registration::find(state.registry(), id)?;
        if self.0.get(&id).is_none_or(|known| known.description != external.description) {
            let description = registration::of(external)?;
            let service = Service {
                adapter: adapters::service(&description, &cluster_in_keys(member)).ok()?,
                description: external.description.clone(),
                name: participant_name(state.registry(), id),
                is_two_phase: matches!(description, Registration::Http { two_phase: true, .. }),
                in_flight: RefCell::default(),
                prepared: RefCell::default(),
                lasting: RefCell::default(),
                error: RefCell::default(),
            };
            self.0.insert(id, Rc::new(service));
        }
        self.0.get(&id).cloned()
    }
}

impl Service {
    fn note_prepared(&self, listed: &[TxnId]) {
        let before = self.prepared.take();
        self.lasting.replace(listed.iter().copied().filter(|txn| before.contains_key(txn)).collect());
        let since = |txn: &TxnId| (*txn, before.get(txn).copied().unwrap_or_else(Instant::now));
        self.prepared.replace(listed.iter().map(since).collect());
    }

    /// Logs the first of a series of equal errors.
    fn report(&self, why: String) {
        if self.error.replace(why.clone()) != why {
            tracing::warn!("the service `{}` has failed, and is asked again: {why}", self.name);
        }
    }
}
