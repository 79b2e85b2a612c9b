//! The runtime's [`Service`] for a program's state machine, with the program's threads as clients.

use crate::machine::Machine;
use crate::observe::{Metrics, Published, Status};
use crate::{Config, RequestError, RequestId, StateMachine};
use bytes::Bytes;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use synod_protocols::log::{Epoch, Index, MembershipChange, Role, Ticket};
use synod_protocols::{NodeId, Time};
use synod_replica::identity::MemberRecord;
use synod_replica::{Change, Outcome, PersistError, Reply, Request};
use synod_runtime::config::Settings;
use synod_runtime::runtime::{self, Core, Listener, MemberInfo, NotReached, Persisted, Runtime, Service};
use synod_runtime::task::spawn_local;
use synod_runtime::{Error, keys};
use synod_state_machine::Execution;
use synod_storage::Directory;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::sync::{OwnedSemaphorePermit, broadcast, oneshot, watch};

/// Sender of a result. Its errors are ignored: the caller has stopped waiting. Dropping it reports a stop.
type Tell<T> = oneshot::Sender<Result<T, RequestError>>;

/// A call of a handle. It counts as pending until the permit is dropped.
pub(crate) struct Call<M: StateMachine> {
    pub(crate) operation: Operation<M>,
    pub(crate) permit: OwnedSemaphorePermit,
}

pub(crate) enum Operation<M: StateMachine> {
    /// A request to the replica. A read without a query only finds the applied index.
    Request(Request<Option<M::Query>>, Waiter<M>),
    WaitForIndex(Index, Tell<()>),
    Metrics(Tell<Metrics>),
    Backup(PathBuf, Tell<Index>),
}

/// Receiver of a request's outcome.
pub(crate) enum Waiter<M: StateMachine> {
    Response(Tell<M::Response>),
    Answer(Tell<M::Answer>),
    RequestId(Tell<RequestId>),
    Members(Tell<Vec<MemberInfo>>),
    Added(Tell<MemberInfo>),
}

/// The replica's side of its handles' channels.
pub(crate) struct Inlet<M: StateMachine> {
    pub(crate) calls: UnboundedReceiver<Call<M>>,
    pub(crate) status: watch::Sender<Status>,
    pub(crate) applied: Arc<AtomicU64>,
    pub(crate) published: broadcast::Sender<Published>,
}

pub(crate) struct EmbeddedService<M: StateMachine> {
    /// The parts of the state machine, until the member has started.
    initial: Option<(M, broadcast::Sender<Published>)>,
    status: watch::Sender<Status>,
    applied: Arc<AtomicU64>,
    is_backing_up: bool,
    waiting: HashMap<Ticket, (Waiter<M>, OwnedSemaphorePermit)>,
}

/// Entry point for calls from the program's threads.
pub(crate) struct Calls<M: StateMachine>(UnboundedReceiver<Call<M>>);

impl<M: StateMachine> EmbeddedService<M> {
    pub(crate) fn new(machine: M, Inlet { calls, status, applied, published }: Inlet<M>) -> (Self, Calls<M>) {
        let initial = Some((machine, published));
        (
            EmbeddedService { initial, status, applied, is_backing_up: false, waiting: HashMap::new() },
            Calls(calls),
        )
    }
}

impl<M: StateMachine> Listener<EmbeddedService<M>> for Calls<M> {
    type Open = Self;

    async fn open(self, _config: &Config) -> Result<(Self, Option<SocketAddr>), Error> {
        Ok((self, None))
    }

    fn serve(member: &Rc<Runtime<EmbeddedService<M>>>, Calls(mut calls): Self) {
        spawn_local(scrub_snapshot(Rc::clone(member)));
        spawn_local(follow_versions(Rc::clone(member)));
        let member = Rc::clone(member);
        spawn_local(async move {
            while let Some(call) = calls.recv().await {
                on_call(&member, call);
            }
        });
    }
}

/// Proposes this member's entries for an upgrade, one at a time. Requests a comparison after the start and
/// after each upgrade, because a changed program is the most likely cause of different states.
async fn follow_versions<M: StateMachine>(member: Rc<Runtime<EmbeddedService<M>>>) {
    let mut compared = None;
    while !member.is_stopping() {
        let status = member.log_status();
        let led: Vec<NodeId> = match status.role {
            Role::Leader => member.members().iter().map(|member| member.id).collect(),
            _ => Vec::new(),
        };
        if let Some(version) = member.available_version().filter(|_| status.role == Role::Leader) {
            // The library's own formats follow in the same way. After an error, the next round retries.
            let _ = member.request(Request::Change(Change::RaiseVersion(version))).await;
        }
        let entry = member.state().application().version_entry(member.config.id(), &led);
        let version = member.state().application().cluster_version();
        if let Some(entry) = entry {
            // Ignore errors: the entry is still due in the next round.
            let _ = member.request(Request::Command(entry)).await;
        } else if compared != version && member.request(Request::Read(None)).await.is_ok() {
            // After a read, so that no comparison from before the start counts as the requested one.
            member.request_comparison();
            compared = version;
        }
        tokio::time::sleep(member.config.heartbeat).await;
    }
}

async fn back_up<M: StateMachine>(
    member: &Runtime<EmbeddedService<M>>,
    file: PathBuf,
) -> Result<Index, RequestError> {
    member.request(Request::Read(None)).await.map_err(|error| match error {
        runtime::RequestError::Replica(error) => RequestError::of(error, member.config.request_size_max),
        runtime::RequestError::Stopped => RequestError::Stopped,
    })?;
    if !member.is_state_trusted() {
        return Err(RequestError::Damaged);
    }

    let index = member.applied_index();
    let task = member.state().back_up(file, index);
    loop {
        match task.poll().map_err(|error| RequestError::Backup(error.to_string()))? {
            Some(()) => return Ok(index),
            None => tokio::time::sleep(member.config.heartbeat).await,
        }
    }
}

/// Checks the snapshot's file regularly, at the configured rate.
async fn scrub_snapshot<M: StateMachine>(member: Rc<Runtime<EmbeddedService<M>>>) {
    let Some(interval) = member.config.scrub_interval else { return };
    let time_of = |bytes| Duration::from_secs_f64(bytes as f64 / member.config.scrub_bytes_per_second as f64);
    let mut pause = interval;
    while !member.is_stopping() {
        tokio::time::sleep(pause).await;
        pause = member.state_mut().scrub().map_or(interval, time_of);
    }
}

impl<M: StateMachine> Service for EmbeddedService<M> {
    type Config = Config;
    type Machine = Machine<M>;

    fn machine(
        &mut self,
        _config: &Settings<Config>,
        directory: &Directory,
        persisted: UnboundedSender<Persisted>,
    ) -> Result<Machine<M>, Error> {
        let (machine, published) = self.initial.take().expect("a member has one state");
        // Ignore send errors: the member has stopped.
        let tell =
            move |ticket, result: Result<_, _>| drop(persisted.send((ticket, result.map_err(PersistError))));
        Machine::open(&directory.state(), machine, published, tell)
            .map_err(|error| Error::of_state(directory, error.to_string()))
    }

    fn clients_at(config: &Config) -> Option<String> {
        let me = config.members.iter().chain(&config.join).find(|member| member.name == config.name)?;
        me.clients.as_ref().map(ToString::to_string)
    }

    fn answer(member: &Runtime<Self>, core: &Core<Self>, replies: Vec<Reply<Machine<M>>>) {
        let waiting = &mut member.service_mut().waiting;
        for reply in replies {
            let Some((waiter, permit)) = waiting.remove(&reply.ticket) else { continue };
            // First, so that the caller can send its next request.
            drop(permit);
            match (waiter, reply.outcome) {
                (Waiter::Response(tell), Outcome::Applied { response, .. }) => {
                    drop(tell.send(response_of(response)));
                }
                (Waiter::Answer(tell), Outcome::Answered { answer: Some(answer), .. }) => {
                    drop(tell.send(Ok(answer)))
                }
                (Waiter::RequestId(tell), Outcome::Answered { index, .. }) => {
                    let random = keys::random().map_err(|_| RequestError::NoRandomNumbers);
                    drop(tell.send(random.map(|random| RequestId::new(index, random))));
                }
                (Waiter::Members(tell), Outcome::Changed { members, .. }) => {
                    drop(tell.send(Ok(member.describe_members(core, &members))));
                }
                (Waiter::Added(tell), Outcome::Changed { added, members }) => {
                    let info =
                        member.describe_members(core, &members).into_iter().find(|info| info.id == added);
                    // It is missing only if another change has removed it already.
                    drop(tell.send(info.ok_or(RequestError::TimedOut)));
                }
                (waiter, Outcome::Failed(error)) => {
                    waiter.refuse(RequestError::of(error, member.config.request_size_max));
                }
                _ => unreachable!("an outcome has the kind of its request"),
            }
        }
    }

    /// Publishes the applied index, before the responses of this turn leave. Continues a repair.
    fn turned(member: &Rc<Runtime<Self>>, core: &mut Core<Self>, _now: Time) -> Result<(), Error> {
        member.service().applied.fetch_max(core.status().applied.0, Ordering::Release);
        let is_log_damaged = core.is_repairing_log();
        core.state_mut().maybe_repair(is_log_damaged);
        Ok(())
    }

    fn deadline(&self) -> Option<Time> {
        None
    }

    /// Does nothing: the replica itself fails requests after the configured timeout.
    fn expire(&mut self, _now: Time) {}

    fn on_role(&mut self, role: Role, term: Epoch, leader: Option<NodeId>) {
        self.status.send_replace(Status { role, term, leader });
    }

    fn stop(&mut self) {
        self.waiting.clear();
    }

    fn label(_command: Bytes) -> Option<String> {
        None
    }
}

fn on_call<M: StateMachine>(member: &Rc<Runtime<EmbeddedService<M>>>, Call { operation, permit }: Call<M>) {
    // The replica repairs an outvoted state. But the program that computed it would go wrong again.
    let has_diverged = member.repair_status().has_diverged;
    match operation {
        Operation::Request(_, waiter @ (Waiter::Response(_) | Waiter::Answer(_))) if has_diverged => {
            waiter.refuse(RequestError::Diverged)
        }
        Operation::Backup(_, tell) if has_diverged => drop(tell.send(Err(RequestError::Diverged))),
        Operation::Backup(_, tell) if member.service().is_backing_up => {
            drop(tell.send(Err(RequestError::Busy)))
        }
        Operation::Backup(file, tell) => {
            member.service_mut().is_backing_up = true;
            let member = Rc::clone(member);
            spawn_local(async move {
                let result = back_up(&member, file).await;
                member.service_mut().is_backing_up = false;
                drop(permit);
                drop(tell.send(result));
            });
        }
        Operation::Request(request, waiter) => match owner_of_address(member, &request) {
            Some(owner) => waiter.refuse(RequestError::AddressInUse(owner)),
            None => {
                let ticket = member.submit(request);
                member.service_mut().waiting.insert(ticket, (waiter, permit));
            }
        },
        Operation::WaitForIndex(index, tell) => {
            let member = Rc::clone(member);
            spawn_local(async move {
                let reached = member.wait_for_index(index, member.config.request_timeout).await;
                drop(permit);
                drop(tell.send(reached.map_err(|why| match why {
                    NotReached::Late => RequestError::TimedOut,
                    NotReached::Busy => RequestError::Busy,
                })));
            });
        }
        Operation::Metrics(tell) => drop(tell.send(Ok(metrics(member)))),
    }
}

/// If the request adds a member, returns the present member with the same address.
fn owner_of_address<M: StateMachine>(
    member: &Runtime<EmbeddedService<M>>,
    request: &Request<Option<M::Query>>,
) -> Option<NodeId> {
    let Request::Change(Change::Members(MembershipChange::Add { context, .. })) = request else {
        return None;
    };
    let address = MemberRecord::from_context(context).map(|record| record.peers);
    member.member_infos().iter().find(|info| info.peers == address).map(|info| info.id)
}

fn response_of<R>(execution: Execution<R>) -> Result<R, RequestError> {
    match execution {
        Execution::Applied(response) => Ok(response),
        Execution::Repeated(response) => response.map_err(RequestError::ResponseEncoding),
        Execution::Expired => Err(RequestError::Expired),
        Execution::Requires(version) => Err(RequestError::UpgradeIncomplete(version)),
        Execution::Versioned => unreachable!("a handle proposes only commands"),
    }
}

fn metrics<M: StateMachine>(member: &Runtime<EmbeddedService<M>>) -> Metrics {
    let status = member.status();
    let state = member.state();
    let counters = &member.counters;
    let comparison = member.comparison();
    let is_verified =
        comparison.majority().is_some() && comparison.majority() == comparison.digest_of(member.config.id());
    Metrics {
        cluster_version: state.application().cluster_version(),
        verified_index: is_verified.then_some(comparison.index),
        status: Status { role: status.log.role, term: status.log.epoch, leader: status.log.leader },
        last_index: status.log.last,
        committed_index: status.log.committed,
        applied_index: status.applied,
        compacted_index: status.log.base,
        requests_pending: status.requests,
        requests_remembered: state.application().requests_remembered(),
        leader_changes: counters.leader_changes.get(),
        log_syncs: status.syncs,
        log_bytes_written: status.bytes_written,
        log_sync_time_max: Duration::from_micros(counters.disk_micros_max.get()),
        step_time_max: Duration::from_micros(counters.turn_micros_max.get()),
        snapshot_bytes: state.snapshot_bytes(),
    }
}

impl<M: StateMachine> Waiter<M> {
    fn refuse(self, why: RequestError) {
        match self {
            Waiter::Response(tell) => drop(tell.send(Err(why))),
            Waiter::Answer(tell) => drop(tell.send(Err(why))),
            Waiter::RequestId(tell) => drop(tell.send(Err(why))),
            Waiter::Members(tell) => drop(tell.send(Err(why))),
            Waiter::Added(tell) => drop(tell.send(Err(why))),
        }
    }
}
