//! Adapters for HTTP services. They exist while this member is the leader.

use super::Mailbox;
use crate::host::Runtime;
use crate::participants::reservations::{Output, Reservations};
use crate::participants::{HttpService, registration as adapters};
use bytes::Bytes;
use litemap::LiteMap;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};
use synod_api::participants::Registration;
use synod_keyspaces::processes::{ProcessMessage, coordinator_of};
use synod_keyspaces::transactions::{self, DatabaseState, ServiceCall, participant_name};
use synod_protocols::{NodeId, Time};
use synod_runtime::task::spawn_local;
use synod_service::member::transactions::{ParticipantEvent, registration};

/// The adapters.
#[derive(Default)]
pub(super) struct Services(LiteMap<NodeId, Rc<Service>>);

struct Service {
    id: NodeId,
    coordinator: NodeId,
    name: String,
    /// Time zero of the reservations.
    since: Instant,
    registered: RefCell<Rc<Registered>>,
    /// They outlast a change of the service's address or credentials.
    reservations: RefCell<Reservations>,
    /// The latest error of two-phase commit that was logged.
    error: RefCell<String>,
}

struct Registered {
    /// Description that the adapter was created from. The registry may have a newer one.
    description: Bytes,
    adapter: HttpService,
    is_two_phase: bool,
}

/// Returns the name of this cluster in idempotency keys.
fn cluster_in_keys(member: &Runtime) -> String {
    transactions::cluster_in_keys(&member.config.cluster, member.config.cluster_id())
}

impl Services {
    /// Sends the request of a saga, in a task of its own. The answer arrives at the mailbox.
    pub(super) fn call(&mut self, member: &Runtime, mailbox: &Mailbox, request: ServiceCall) {
        let ServiceCall { call, message, timeout, traceparent, began, origin } = request;
        let service = self.service(member, call.service).map(|service| service.registered());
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
        let outputs = service.reservations.borrow_mut().on_message(sent.message, time_left);
        service.execute(mailbox, outputs);
    }

    /// Asks the coordinator for the decision on every transaction that a service has prepared.
    pub(super) fn sweep(&mut self, member: &Runtime, mailbox: &Mailbox) {
        let ids: Vec<_> =
            member.state().registry().external_participants().map(|it| NodeId(it.id.0)).collect();
        self.0.retain(|id, _| ids.contains(id));
        for id in ids {
            if let Some(service) = self.service(member, id).filter(|it| it.registered().is_two_phase) {
                let outputs = service.reservations.borrow().sweep();
                service.execute(mailbox, outputs);
            }
        }
    }

    /// Returns the transactions that have outlasted a sweep at each service.
    pub(super) fn inspect(&self) -> Vec<(NodeId, Result<DatabaseState, String>)> {
        let state_of = |service: &Service| {
            let prepared = service.reservations.borrow().lasting(service.now());
            DatabaseState { prepared, heuristics: Vec::new(), lost: Vec::new() }
        };
        self.0.iter().map(|(id, service)| (*id, Ok(state_of(service)))).collect()
    }

    fn service(&mut self, member: &Runtime, id: NodeId) -> Option<Rc<Service>> {
        let state = member.state();
        let external = registration::find(state.registry(), id)?;
        let known = self.0.get(&id).cloned();
        if known.as_ref().is_some_and(|known| known.registered().description == external.description) {
            return known;
        }

        let description = registration::of(external)?;
        let registered = Rc::new(Registered {
            adapter: adapters::service(&description, &cluster_in_keys(member)).ok()?,
            description: external.description.clone(),
            is_two_phase: matches!(description, Registration::Http { two_phase: true, .. }),
        });
        if let Some(known) = known {
            known.registered.replace(registered);
            return Some(known);
        }

        let coordinator = coordinator_of(member.config.cluster_id());
        let service = Rc::new(Service {
            id,
            coordinator,
            name: participant_name(state.registry(), id),
            since: Instant::now(),
            registered: RefCell::new(registered),
            reservations: RefCell::new(Reservations::new(Time::ZERO, coordinator, id)),
            error: RefCell::default(),
        });
        self.0.insert(id, Rc::clone(&service));
        Some(service)
    }
}

impl Service {
    fn registered(&self) -> Rc<Registered> {
        Rc::clone(&self.registered.borrow())
    }

    fn now(&self) -> Time {
        Time::ZERO + self.since.elapsed()
    }

    fn execute(self: &Rc<Self>, mailbox: &Mailbox, outputs: Vec<Output>) {
        for output in outputs {
            match output {
                Output::Send(exchange, request) => {
                    let registered = self.registered();
                    // A former leader sends nothing more.
                    let service = Rc::downgrade(self);
                    let mailbox = mailbox.clone();
                    spawn_local(async move {
                        let reply = registered.adapter.exchange(&request).await;
                        let Some(service) = service.upgrade() else { return };
                        let outputs =
                            service.reservations.borrow_mut().on_reply(service.now(), exchange, reply);
                        service.execute(&mailbox, outputs);
                    });
                }
                Output::Tell(message) => {
                    let sent = ProcessMessage { from: self.id, to: self.coordinator, message };
                    mailbox.send(ParticipantEvent::Message(sent));
                }
                Output::Warn(why) => self.report(why),
            }
        }
    }

    /// Logs the first of a series of equal errors.
    fn report(&self, why: String) {
        if self.error.replace(why.clone()) != why {
            tracing::warn!("the service `{}` has failed, and is asked again: {why}", self.name);
        }
    }
}
