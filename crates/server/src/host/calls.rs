//! The state of the etcd API at a member, with the calls that wait for the replica.

use super::Member;
use super::auth::Logins;
use super::changes::Schemes;
use super::disk_alarm::DiskAlarm;
use super::driver::READ_PARTS_MAX;
use super::integrity::Trust;
use super::maintenance::backups::BackupStats;
use super::runner::Runner;
use super::unary::{self, Recipient};
use super::watch::Subscriptions;
use crate::config::Config;
use crate::net::Clients;
use crate::net::grpc::Responder;
use crate::zookeeper::ZooKeeper;
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_etcd::auth::AuthLimits;
use synod_etcd::proto::etcdserverpb::{
    Member as EtcdMember, MemberAddResponse, MemberListResponse, MemberPromoteResponse, MemberRemoveResponse,
    MemberUpdateResponse, MoveLeaderResponse, ResponseHeader,
};
use synod_etcd::service::{self, Call, ServiceConfig, ServiceState, Step};
use synod_etcd::{Code, CommandLimits, Limits, MESSAGE_BYTES_MAX, Refusal, Revision};
use synod_keyspaces::MustRun;
use synod_keyspaces::transactions::ProposalId;
use synod_protocols::log::{Index, Member as LogMember, Ticket};
use synod_protocols::{NodeId, Time};
use synod_replica::{ClientError, ClusterId, Outcome, ReplicaStatus, Reply};
use synod_runtime::os::clock;
use synod_runtime::runtime::{MemberInfo, RequestError};
use synod_service::member;
use synod_service::{Response, etcd_reply};
use tokio::sync::Semaphore;

/// The replicated state machine: the etcd store and the keyspaces, stored in files.
pub(crate) type Machine = synod_service::Machine;

/// Events of the member for the host of transactions and sagas.
pub(crate) enum ProcessEvent {
    /// The member has become leader, or is no longer leader.
    Leads(bool),
    /// The applied log has changed the registry or the processes that must run. A new leader may still be
    /// applying its log after [`ProcessEvent::Leads`].
    Applied,
    /// The outcome of a proposal: index and response of the applied entry, or the reason why it may not be
    /// applied.
    Proposed(ProposalId, Result<(Index, synod_keyspaces::Response), ClientError>),
    /// The leader begins a planned stop.
    Drains,
    /// The member is stopping.
    Stop,
}

/// The etcd API of a member.
pub(crate) struct Host {
    /// `None` until the data directory has an identity.
    pub(super) member: Option<member::Member>,
    pub(super) runner: Rc<Runner>,
    /// State of the pure service.
    pub(super) state: ServiceState,
    schemes: Schemes,
    request_timeout: Duration,
    waiting: HashMap<Ticket, Waiter>,
    /// Deadlines of calls whose client stops waiting before the replica's own timeout.
    deadlines: BTreeSet<(Time, Ticket)>,
    pub(super) auth: Logins,
    /// Client connections, and the limits on them.
    pub(crate) clients: Arc<Clients>,
    pub(crate) consul: Rc<super::ConsulState>,
    pub(crate) zookeeper: Rc<ZooKeeper>,
    pub(super) disk_alarm: DiskAlarm,
    pub(crate) backups: BackupStats,
    pub(crate) groups: super::groups::GroupStatus,
    pub(super) trust: Trust,
    /// Permits for the parts of long reads.
    pub(super) read_parts: Arc<Semaphore>,
    /// Queue of the transactions that wait because the member has accepted much work.
    pub(super) throttled: Arc<Semaphore>,
    pub(crate) stats: Stats,
    pub(super) subscriptions: Subscriptions,
    /// Sends events to the host of transactions and sagas. Does nothing until that host has started.
    tell_host: Box<dyn Fn(ProcessEvent)>,
    /// State last reported to the host: generation of the registry, and the processes that must run.
    told: (u64, MustRun),
    /// Has one more reference for each change that the host is running.
    changes: Rc<()>,
    /// True if this leader is about to stop.
    pub(crate) is_draining: bool,
}

/// Number of finished calls since the member started, by result.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stats {
    pub(crate) commands: u64,
    pub(crate) reads: u64,
    pub(crate) refused: u64,
    pub(crate) timed_out: u64,
    pub(crate) failed: u64,
}

/// Type of the response to a call about the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResponseKind {
    MemberList,
    MemberAdd,
    MemberRemove,
    MemberPromote,
    MemberUpdate,
    MoveLeader,
}

/// Receiver of a reply.
#[expect(
    clippy::large_enum_variant,
    reason = "most waiters are calls, and a box would cost each an allocation"
)]
enum Waiter {
    /// A call of the service. It continues in a task of the member if the reply does not end it.
    Call(Rc<Member>, Call, Recipient),
    Members(ResponseKind, Recipient),
    /// A process on the log.
    Process(ProposalId),
}

impl Stats {
    pub(super) fn count(&mut self, result: Result<&service::Response, &Refusal>) {
        *match result {
            Ok(service::Response::Command(_)) => &mut self.commands,
            Ok(_) => &mut self.reads,
            Err(why) if [Refusal::TIMEOUT, Refusal::DEADLINE_EXCEEDED].contains(why) => &mut self.timed_out,
            Err(why) if why.code == Code::Unavailable => &mut self.failed,
            Err(why) if why.is_busy() || why.message == Refusal::NO_SPACE.message => &mut self.failed,
            Err(_) => &mut self.refused,
        } += 1;
    }
}

impl Host {
    pub(crate) fn new(config: &Config) -> Host {
        Host {
            member: None,
            runner: Runner::new(),
            state: service_state(config, ClusterId(0), NodeId(0)),
            tell_host: Box::new(drop),
            told: Default::default(),
            changes: Rc::new(()),
            is_draining: false,
            schemes: Schemes::of(config),
            request_timeout: config.request_timeout,
            waiting: HashMap::new(),
            deadlines: BTreeSet::new(),
            auth: Logins::default(),
            clients: Clients::new(config),
            consul: Rc::default(),
            zookeeper: ZooKeeper::new(config),
            disk_alarm: DiskAlarm::default(),
            trust: Trust::default(),
            throttled: Arc::new(Semaphore::new(1)),
            read_parts: Arc::new(Semaphore::new(READ_PARTS_MAX)),
            stats: Stats::default(),
            backups: BackupStats::default(),
            groups: Default::default(),
            subscriptions: Subscriptions::default(),
        }
    }

    pub(crate) fn member(&self) -> &member::Member {
        self.member.as_ref().expect("the member has started")
    }

    pub(super) fn member_mut(&mut self) -> &mut member::Member {
        self.member.as_mut().expect("the member has started")
    }

    /// Sets the cluster and member ids for response headers, once they are known. No client is served before.
    pub(super) fn belong_to(&mut self, config: &Config, cluster: ClusterId, member: NodeId) {
        self.state = service_state(config, cluster, member);
    }

    /// Keeps a call until its reply arrives or its client's deadline has passed.
    pub(super) fn wait_for_call(
        &mut self,
        ticket: Ticket,
        member: Rc<Member>,
        call: Call,
        recipient: Recipient,
    ) {
        self.maybe_expire_early(ticket, &recipient);
        self.waiting.insert(ticket, Waiter::Call(member, call, recipient));
    }

    /// Same as [`Host::wait_for_call`], for a call about the members.
    pub(super) fn wait_for_members(&mut self, ticket: Ticket, kind: ResponseKind, recipient: Recipient) {
        self.maybe_expire_early(ticket, &recipient);
        self.waiting.insert(ticket, Waiter::Members(kind, recipient));
    }

    fn maybe_expire_early(&mut self, ticket: Ticket, recipient: &Recipient) {
        let deadline = recipient.deadline.filter(|deadline| *deadline < clock::now() + self.request_timeout);
        self.deadlines.extend(deadline.map(|deadline| (deadline, ticket)));
    }

    /// Registers a proposal of a process on the log until its answer arrives.
    pub(crate) fn wait_for_process(&mut self, ticket: Ticket, proposal: ProposalId) {
        self.waiting.insert(ticket, Waiter::Process(proposal));
    }

    /// Returns a value that must be kept while the host runs a change. `None` if this leader is about to
    /// stop.
    pub(crate) fn begin_change(&self) -> Option<Rc<()>> {
        (!self.is_draining).then(|| Rc::clone(&self.changes))
    }

    /// Refuses further changes, and tells the host.
    pub(crate) fn drain(&mut self) {
        self.is_draining = true;
        (self.tell_host)(ProcessEvent::Drains);
    }

    /// True while the host runs a change.
    pub(crate) fn has_changes(&self) -> bool {
        Rc::strong_count(&self.changes) > 1
    }

    /// Sets the receiver of [`ProcessEvent`]s.
    pub(crate) fn begin_to_host(&mut self, tell_host: impl Fn(ProcessEvent) + 'static) {
        self.tell_host = Box::new(tell_host);
    }

    /// Reports to the host that this member has become leader, or is no longer leader.
    pub(crate) fn leads(&self, leads: bool) {
        (self.tell_host)(ProcessEvent::Leads(leads));
    }

    /// Notifies the host if the registry or the processes that must run have changed.
    pub(crate) fn applied(&mut self, machine: &Machine) {
        let (generation, must_run) = &self.told;
        if *generation != machine.keyspaces().generation() || must_run != machine.keyspaces().must_run() {
            self.told = (machine.keyspaces().generation(), machine.keyspaces().must_run().clone());
            (self.tell_host)(ProcessEvent::Applied);
        }
    }

    /// Number of watchers, and number of those that have not received everything yet.
    pub(crate) fn watchers(&self) -> (usize, usize) {
        (self.state.watchers().len(), self.state.watchers().behind())
    }

    /// Size of the recent changes that are kept for watchers, in bytes.
    pub(crate) fn recent_bytes(&self) -> usize {
        self.state.watchers().recent_bytes()
    }

    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Fails calls whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Time) {
        while let Some((deadline, ticket)) =
            self.deadlines.first().copied().filter(|(deadline, _)| *deadline <= now)
        {
            self.deadlines.remove(&(deadline, ticket));
            if let Some(Waiter::Call(_, _, recipient) | Waiter::Members(_, recipient)) =
                self.waiting.remove(&ticket)
            {
                self.stats.timed_out += 1;
                recipient.responder.refuse(&Refusal::DEADLINE_EXCEEDED);
            }
        }
    }

    /// Passes a reply to its receiver. Ignores replies to calls that have expired. `infos` returns the names
    /// and addresses of members.
    pub(super) fn answer(
        &mut self,
        reply: Reply<Machine>,
        (machine, status): (&Machine, &ReplicaStatus),
        infos: impl FnOnce(&[LogMember]) -> Vec<MemberInfo>,
    ) {
        let Some(waiter) = self.waiting.remove(&reply.ticket) else { return };
        if let Waiter::Call(_, _, recipient) | Waiter::Members(_, recipient) = &waiter
            && let Some(deadline) = recipient.deadline
        {
            self.deadlines.remove(&(deadline, reply.ticket));
        }
        let index = match &reply.outcome {
            Outcome::Applied { index, .. } | Outcome::Answered { index, .. } => *index,
            Outcome::Changed { .. } | Outcome::Lease(_) | Outcome::Failed(_) => status.applied,
        };
        let (result, recipient) = match waiter {
            Waiter::Call(member, mut call, recipient) => {
                match call.on_reply(
                    &mut self.state,
                    machine.store(),
                    status.log.epoch,
                    etcd_reply(reply.outcome),
                ) {
                    Some(Ok(response)) if recipient.must_wait_for(&response) => {
                        return unary::resume(member, call, Some(Step::ReadPart), recipient);
                    }
                    Some(result) => (result, recipient),
                    None => return unary::resume(member, call, None, recipient),
                }
            }
            Waiter::Members(kind, recipient) => match reply.outcome {
                Outcome::Changed { added, members } => {
                    // As in etcd, it has no revision.
                    let header = Some(self.state.header(status.log.epoch, Revision(0)));
                    let members = infos(&members).into_iter().map(|info| self.schemes.listed(info)).collect();
                    return answer_changed((kind, recipient.responder_at(index)), header, added, members);
                }
                Outcome::Failed(error) => (Err(error.into()), recipient),
                _ => unreachable!("a request about the members is answered in kind"),
            },
            Waiter::Process(proposal) => {
                let outcome = match reply.outcome {
                    Outcome::Applied { index, response: Response::Keyspaces(response) } => {
                        Ok((index, response))
                    }
                    Outcome::Applied { index, response: Response::Locks(Err(_)) } => {
                        Ok((index, synod_keyspaces::Response::Executed(synod_keyspaces::Executed::Fenced)))
                    }
                    Outcome::Failed(error) => Err(error),
                    _ => unreachable!("what a process wants recorded is answered in kind"),
                };
                return (self.tell_host)(ProcessEvent::Proposed(proposal, outcome));
            }
        };
        self.stats.count(result.as_ref());
        recipient.respond(index, result);
    }

    /// Tells all waiting clients that the member stops.
    pub(crate) fn stop(&mut self) {
        self.deadlines.clear();
        (self.tell_host)(ProcessEvent::Stop);
        self.subscriptions.stop();
        for (_, waiter) in self.waiting.drain() {
            if let Waiter::Call(_, _, recipient) | Waiter::Members(_, recipient) = waiter {
                recipient.responder.refuse(&Refusal::STOPPED);
            }
        }
    }
}

fn service_state(config: &Config, cluster: ClusterId, member: NodeId) -> ServiceState {
    let bytes = usize::try_from(config.request_size_max).unwrap_or(usize::MAX);
    ServiceState::new(ServiceConfig {
        cluster,
        member,
        limits: Limits {
            request_bytes_max: bytes,
            answer_bytes_max: MESSAGE_BYTES_MAX.min(config.answer_size_max as usize),
            txn_ops_max: config.txn_ops_max,
            ..Limits::default()
        },
        command_limits: CommandLimits {
            deletion_bytes_max: config.delete_buffer,
            result_bytes_max: config.result_size_max,
            txn_cost_max: config.txn_keys_max,
        },
        watchers_max: config.watchers_max,
        progress_interval: config.watch_progress_notify_interval,
        leases_max: config.leases_max,
        auth_limits: AuthLimits { total_bytes_max: config.auth_quota, ..AuthLimits::default() },
        ttl_min: service::ttl_min(config.election_timeout),
        fragment_bytes_max: bytes,
        part_entries: service::PART_ENTRIES,
    })
}

fn answer_changed(
    (asked, responder): (ResponseKind, Responder),
    header: Option<ResponseHeader>,
    added: NodeId,
    members: Vec<EtcdMember>,
) {
    match asked {
        ResponseKind::MemberList => responder.answer(&MemberListResponse { header, members }),
        ResponseKind::MemberAdd => {
            let member = members.iter().find(|member| member.id == added.0).cloned();
            responder.answer_change(&MemberAddResponse { header, member, members });
        }
        ResponseKind::MemberRemove => responder.answer_change(&MemberRemoveResponse { header, members }),
        ResponseKind::MemberPromote => responder.answer_change(&MemberPromoteResponse { header, members }),
        ResponseKind::MemberUpdate => responder.answer_change(&MemberUpdateResponse { header, members }),
        // etcd sends no header.
        ResponseKind::MoveLeader => responder.answer_change(&MoveLeaderResponse { header: None }),
    }
}

/// Converts the error of a request to etcd's message and code.
pub(crate) fn refusal_of(error: RequestError) -> Refusal {
    match error {
        RequestError::Replica(error) => error.into(),
        RequestError::Stopped => Refusal::STOPPED,
    }
}
