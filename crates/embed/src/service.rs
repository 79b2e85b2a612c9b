//! [`Service`] implementation for a program's own state machine, with the program's threads as clients.

use super::StateMachine;
use super::handle::{Counted, Inlet, RequestError, Status};
use super::machine::InMemory;
use bytes::Bytes;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::rc::Rc;
use synod_protocols::log::{Epoch, Member as LogMember, MembershipChange, Role, Ticket};
use synod_protocols::{NodeId, Time};
use synod_replica::identity::MemberRecord;
use synod_replica::{Change, Outcome, Reply, Request};
use synod_runtime::Error;
use synod_runtime::config::{Config, Settings};
use synod_runtime::runtime::{Core, Listener, MemberInfo, Persisted, Runtime, Service};
use synod_runtime::task::spawn_local;
use synod_storage::Directory;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::sync::{oneshot, watch};

/// A request to the member.
pub(super) struct Ask<M: StateMachine> {
    pub(super) request: Request<M::Query>,
    pub(super) waiter: Waiter<M>,
    pub(super) _counted: Counted,
}

type Tell<T> = oneshot::Sender<Result<T, RequestError>>;

/// Receiver of a result, by type of the request.
pub(super) enum Waiter<M: StateMachine> {
    Response(Tell<M::Response>),
    Answer(Tell<M::Answer>),
    Members(Tell<Vec<MemberInfo>>),
    Added(Tell<MemberInfo>),
}

/// The service: the state machine until the member has started, and the pending requests.
pub(super) struct Waiting<M: StateMachine> {
    machine: Option<M>,
    status: watch::Sender<Status>,
    waiting: HashMap<Ticket, (Waiter<M>, Counted)>,
}

impl<M: StateMachine> Waiting<M> {
    /// Creates the service and its entry point.
    pub(super) fn new(machine: M, Inlet { asks, status }: Inlet<M>) -> (Self, Asks<M>) {
        (Waiting { machine: Some(machine), status, waiting: HashMap::new() }, Asks(asks))
    }
}

/// Entry point for requests from the program's threads.
pub(super) struct Asks<M: StateMachine>(UnboundedReceiver<Ask<M>>);

impl<M: StateMachine> Listener<Waiting<M>> for Asks<M> {
    type Open = UnboundedReceiver<Ask<M>>;

    async fn open(self, _config: &Config) -> Result<(Self::Open, Option<SocketAddr>), Error> {
        Ok((self.0, None))
    }

    fn serve(member: &Rc<Runtime<Waiting<M>>>, mut asks: Self::Open) {
        let member = Rc::clone(member);
        spawn_local(async move {
            while let Some(ask) = asks.recv().await {
                take(&member, ask);
            }
        });
    }
}

impl<M: StateMachine> Service for Waiting<M> {
    type Config = Config;
    type Machine = InMemory<M>;

    fn machine(
        &mut self,
        _config: &Settings,
        directory: &Directory,
        persisted: UnboundedSender<Persisted>,
    ) -> Result<InMemory<M>, Error> {
        let machine = self.machine.take().expect("a member has one state");
        let tell = move |ticket, result| {
            // Ignore send errors: the member has stopped.
            let _ = persisted.send((ticket, result));
        };
        InMemory::open(&directory.state(), machine, tell).map_err(|why| Error::of_state(directory, why))
    }

    /// Returns the configured address, for the program's own use.
    fn clients_at(config: &Config) -> Option<String> {
        config.me()?.clients.clone()
    }

    fn answer(member: &Runtime<Self>, core: &Core<Self>, replies: Vec<Reply<InMemory<M>>>) {
        let bytes_max = usize::try_from(member.config.request_size_max).unwrap_or(usize::MAX);
        let waiting = &mut member.service_mut().waiting;
        for reply in replies {
            let Some((waiter, _counted)) = waiting.remove(&reply.ticket) else { continue };
            let infos = |members: &[LogMember]| member.describe_members(core, members);
            // Ignore send errors: the caller has stopped waiting.
            match (waiter, reply.outcome) {
                (Waiter::Response(tell), Outcome::Applied { response, .. }) => drop(tell.send(Ok(response))),
                (Waiter::Answer(tell), Outcome::Answered { answer, .. }) => drop(tell.send(Ok(answer))),
                (Waiter::Members(tell), Outcome::Changed { members, .. }) => {
                    drop(tell.send(Ok(infos(&members))))
                }
                (Waiter::Added(tell), Outcome::Changed { added, members }) => {
                    if let Some(info) = infos(&members).into_iter().find(|info| info.id == added) {
                        let _ = tell.send(Ok(info));
                    }
                }
                (waiter, Outcome::Failed(error)) => waiter.refuse(RequestError::of(error, bytes_max)),
                _ => unreachable!("a question is answered in kind"),
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        None
    }

    /// Does nothing: the node itself fails requests after the configured timeout.
    fn expire(&mut self, _now: Time) {}

    fn on_role(&mut self, role: Role, term: Epoch, leader: Option<NodeId>) {
        self.status.send_replace(Status { role, term, leader });
    }

    fn stop(&mut self) {
        self.waiting.drain().for_each(|(_, (waiter, _))| waiter.refuse(RequestError::Stopped));
    }

    fn label(_command: Bytes) -> Option<String> {
        None
    }
}

/// Passes a request to the member. Refuses to add a member with an address that is already used.
fn take<M: StateMachine>(member: &Rc<Runtime<Waiting<M>>>, ask: Ask<M>) {
    if let Request::Change(Change::Members(MembershipChange::Add { context, .. })) = &ask.request {
        let asked = MemberRecord::from_context(context).map(|record| record.peers);
        let present = member.member_infos();
        let twin = present.iter().find(|info| info.peers == asked);
        if let Some(twin) = twin {
            let why = format!("{} already uses this address", twin.id);
            return ask.waiter.refuse(RequestError::Change(why));
        }
    }
    let ticket = member.submit(ask.request);
    member.service_mut().waiting.insert(ticket, (ask.waiter, ask._counted));
}

impl<M: StateMachine> Waiter<M> {
    fn refuse(self, why: RequestError) {
        match self {
            Waiter::Response(tell) => drop(tell.send(Err(why))),
            Waiter::Answer(tell) => drop(tell.send(Err(why))),
            Waiter::Members(tell) => drop(tell.send(Err(why))),
            Waiter::Added(tell) => drop(tell.send(Err(why))),
        }
    }
}
