//! Requests between members, mostly of different groups or clusters. They share the network and its
//! faults with the messages of the replicas.

use super::forwarding::{Forward, Forwarding, completed};
use super::member::Owner;
use super::settings::machine_at;
use super::{Cluster, Output, root};
use crate::script::units::Span;
use std::rc::Rc;
use synod_api::participants::{Registration, RemoteIds};
use synod_keyspaces::processes::{ProcessMessage, coordinator_of};
use synod_keyspaces::weak::host::WeakPacket;
use synod_protocols::commit::Message;
use synod_protocols::{Describe, Wire};
use synod_replica::PeerMessage;
use synod_service::member::groups::{self, LinkCall, LinkRequest, LinkResponse};
use synod_service::member::http::ForwardError;
use synod_service::member::transactions::{
    Envelope, MESSAGES_PATH, ParticipantEffect, ParticipantEvent, ParticipantQuery, QueryError, Remote,
};
use synod_service::member::{Caller, Completion, EffectTicket, Input, Request, Response, http};

type LinkTicket = EffectTicket<Result<LinkResponse, String>>;

/// Time in which a machine refuses a connection to a process that is down.
pub(super) const REFUSAL: Span = Span::millis(2);

/// A message on the network.
#[derive(Clone)]
pub(super) enum Packet {
    Peer(PeerMessage),
    Weak(WeakPacket),
    Request(Rc<Exchange>),
    Response(Rc<Exchange>, Rc<Answer>),
}

/// A request, and the process that waits for its response.
pub(super) struct Exchange {
    pub(super) machine: u8,
    incarnation: u32,
    pub(super) request: RemoteRequest,
}

pub(super) enum RemoteRequest {
    Forward(Box<Forward>),
    Group(LinkTicket, Box<LinkCall>),
    Cluster(Box<Remote>, ProcessMessage),
}

/// A response, with the part of its request that tells the sender what it answers.
pub(super) enum Answer {
    Forward(EffectTicket<Forwarding>, Forwarding),
    Group(LinkTicket, LinkResponse),
    Cluster(ProcessMessage, Vec<Message>),
}

impl Packet {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Packet::Peer(message) => message.encode(out),
            Packet::Weak(packet) => out.extend_from_slice(&packet.0),
            Packet::Request(exchange) => match &exchange.request {
                RemoteRequest::Forward(forward) => out.extend_from_slice(&forward.message),
                RemoteRequest::Group(_, call) => call.request.encode(out),
                RemoteRequest::Cluster(_, sent) => sent.message.encode(out),
            },
            Packet::Response(_, answer) => match &**answer {
                Answer::Forward(_, result) => result.clone().ok().map(|it| it.encode().body).encode(out),
                Answer::Group(_, response) => response.encode(out),
                Answer::Cluster(_, messages) => messages.encode(out),
            },
        }
    }
}

impl Describe for Packet {
    fn name(&self) -> &'static str {
        match self {
            Packet::Peer(message) => message.name(),
            Packet::Weak(packet) => packet.decode().map_or("", |(_, message)| message.name()),
            Packet::Request(_) => "RemoteRequest",
            Packet::Response(..) => "RemoteResponse",
        }
    }

    fn detail(&self) -> String {
        match self {
            Packet::Peer(message) => message.detail(),
            Packet::Weak(packet) => {
                packet.decode().map(|(space, it)| format!("{}: {}", space.0, it.detail())).unwrap_or_default()
            }
            Packet::Request(exchange) => match &exchange.request {
                RemoteRequest::Forward(forward) => format!("{:?}", forward.request),
                RemoteRequest::Group(_, call) => format!("{:?}", call.request),
                RemoteRequest::Cluster(_, sent) => format!("{:?}", sent.message),
            },
            Packet::Response(_, answer) => match &**answer {
                Answer::Forward(_, result) => format!("{result:?}"),
                Answer::Group(_, response) => format!("{response:?}"),
                Answer::Cluster(_, messages) => format!("{messages:?}"),
            },
        }
    }
}

impl Cluster<'_> {
    pub(super) fn call_group(&mut self, from: u8, ticket: LinkTicket, call: LinkCall) {
        if self.node(from).is_muted {
            return;
        }
        let to = machine_at(&call.endpoint);
        if !self.node(to).is_up() && !self.run.network.is_cut(from, to) {
            let refused = ticket.complete(Err("connection refused".to_owned()));
            return self.tell_later(from, REFUSAL.0, Input::Completed(refused));
        }
        if let LinkRequest::Deliver { envelopes, .. } = &call.request {
            self.envelopes += envelopes.len() as u64;
        }
        self.send_request(from, to, RemoteRequest::Group(ticket, Box::new(call)));
    }

    pub(super) fn call_participant(&mut self, from: u8, effect: ParticipantEffect) {
        self.each_workload(|workload, cluster| workload.on_participant_effect(cluster, from, &effect));
        match effect {
            ParticipantEffect::SendToCluster(remote, sent) => {
                // The server's client tries the endpoints in turn, so it may reach any member, including each
                // one that claims to lead.
                let group = self.node(machine_at(&remote.endpoints[0])).group;
                let mut rng = self.fork_rng(from);
                let receivers: Vec<u8> = match rng.chance(1, 2) {
                    true => self.any_member(group, &mut rng).into_iter().collect(),
                    false => self.machines_of(group).filter(|index| self.leads(*index)).collect(),
                };
                for to in receivers {
                    self.send_request(
                        from,
                        to,
                        RemoteRequest::Cluster(Box::new(remote.clone()), sent.clone()),
                    );
                }
            }
            ParticipantEffect::Call(call) => {
                self.each_workload(|workload, cluster| workload.on_service_call(cluster, from, &call))
            }
            ParticipantEffect::Sweep
            | ParticipantEffect::Disconnect
            | ParticipantEffect::SendToService(..)
            | ParticipantEffect::SendToDatabase(..) => {}
        }
    }

    /// Answers what the server would ask a participant before it registers it.
    pub(super) fn query_participant(&self, query: ParticipantQuery) -> Completion {
        match query {
            ParticipantQuery::Identify(mut registration, ticket) => {
                if let Registration::Cluster { endpoints, keyspace, found, .. } = &mut registration {
                    *found = self.identify(self.node(machine_at(&endpoints[0])).group, keyspace);
                    if found.is_none() {
                        let why = "the keyspace is unavailable".to_owned();
                        return ticket.complete(Err(QueryError::Failed(why)));
                    }
                }
                ticket.complete(Ok(registration))
            }
            ParticipantQuery::InspectDatabases(ticket) => ticket.complete(Vec::new()),
            ParticipantQuery::ListPrepared(.., ticket) => ticket.complete(Ok(Vec::new())),
            ParticipantQuery::Install(.., ticket) => ticket.complete(Ok(())),
            ParticipantQuery::Resolve { ticket, .. } => ticket.complete(Some(Ok(()))),
        }
    }

    pub(super) fn on_remote_request(&mut self, at: u8, exchange: Rc<Exchange>) {
        let (caller, request) = match &exchange.request {
            RemoteRequest::Forward(forward) => {
                let is_refused = forward.is_within_group && !self.are_peers(exchange.machine, at);
                if forward.has_arrived.replace(true) || is_refused {
                    return;
                }
                (forward.caller.clone(), Request::Http(Box::new(forward.request.clone())))
            }
            RemoteRequest::Group(_, call) => {
                let message = groups::Request::Message {
                    sender: call.sender,
                    recipient: call.recipient,
                    version: call.version,
                    request: call.request.clone(),
                };
                (Caller::default(), Request::Link(message))
            }
            RemoteRequest::Cluster(remote, sent) => {
                let body =
                    Envelope { messages: vec![sent.message.clone()], ..remote.header.clone() }.encode();
                // No registration has a password, so this can only be the token for replies.
                let reply_token = remote.credentials.authorization.clone();
                let caller = if reply_token.is_some() { Caller::default() } else { root() };
                let request = http::Request::parse(
                    "POST",
                    MESSAGES_PATH,
                    http::Headers { reply_token, ..Default::default() },
                    body,
                )
                .expect("the route exists");
                (caller, Request::Http(Box::new(request.decode(usize::MAX))))
            }
        };
        self.open_call(at, Owner::Remote(exchange), caller, request);
    }

    /// Sends the response to a request. Without one, the other member times out or retries.
    pub(super) fn respond(&mut self, from: u8, exchange: Rc<Exchange>, output: Output) {
        let answer = match (&exchange.request, output) {
            (RemoteRequest::Forward(forward), Output::End(end)) => {
                Answer::Forward(forward.ticket, forward.request.conclude(end))
            }
            (RemoteRequest::Forward(forward), Output::Lost) if self.is_awaited(&exchange) => {
                let lost = completed(forward.ticket, Err(ForwardError::Lost));
                return self.tell_later(exchange.machine, REFUSAL.0, lost);
            }
            (
                RemoteRequest::Group(ticket, _),
                Output::End(Ok(Response::Link(groups::Response::Message(response)))),
            ) => Answer::Group(*ticket, response),
            (RemoteRequest::Group(ticket, _), Output::End(Err(rejection))) => {
                Answer::Group(*ticket, LinkResponse::Refused { why: rejection.to_string() })
            }
            (RemoteRequest::Cluster(_, sent), Output::End(Ok(Response::Http(response)))) => {
                match Envelope::decode(&response.encode().body) {
                    Ok(envelope) => Answer::Cluster(sent.clone(), envelope.messages),
                    Err(_) => return,
                }
            }
            _ => return,
        };
        self.run.send(
            &mut self.flight,
            from,
            exchange.machine,
            Packet::Response(exchange, Rc::new(answer)),
            false,
        );
    }

    pub(super) fn on_remote_response(&mut self, exchange: &Exchange, answer: &Answer) {
        let input = match answer {
            Answer::Forward(ticket, result) => completed(*ticket, result.clone()),
            Answer::Group(ticket, response) => Input::Completed(ticket.complete(Ok(response.clone()))),
            Answer::Cluster(sent, messages) => {
                Input::Participant(Box::new(ParticipantEvent::ClusterResponded {
                    sent: sent.clone(),
                    result: Ok(messages.clone()),
                }))
            }
        };
        if self.is_awaited(exchange) {
            self.tell(exchange.machine, input);
        }
    }

    /// True unless the sender of a request has restarted.
    pub(super) fn is_awaited(&self, exchange: &Exchange) -> bool {
        self.node(exchange.machine).state.incarnation == exchange.incarnation
    }

    pub(super) fn send_request(&mut self, machine: u8, to: u8, request: RemoteRequest) {
        let exchange = Exchange { machine, incarnation: self.node(machine).state.incarnation, request };
        self.run.send(&mut self.flight, machine, to, Packet::Request(Rc::new(exchange)), false);
    }

    fn identify(&self, group: u8, keyspace: &str) -> Option<RemoteIds> {
        let cluster = self.node(self.newest(group)?).identity.as_ref()?.charter.cluster;
        let id = self.state_of(group)?.registry().keyspace(keyspace)?.id;
        Some(RemoteIds { cluster: coordinator_of(cluster).0.to_string(), id: id.0.to_string() })
    }
}
