//! Pending calls: waits for the node's answers and converts them into responses.

use super::auth::Sessions;
use super::changes::{Schemes, change_refusal};
use super::disk_alarm::DiskAlarm;
use super::long_reads::READS_MAX;
use super::session::Session;
use super::txn_work::TxnWork;
use super::watch::Watches;
use crate::config::Config;
use crate::transport::Clients;
use crate::transport::grpc::Responder;
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::time::Duration;
use synod_etcd::auth::Auth;
use synod_etcd::proto::etcdserverpb::{
    Member as EtcdMember, MemberAddResponse, MemberListResponse, MemberPromoteResponse, MemberRemoveResponse,
    MemberUpdateResponse, MoveLeaderResponse, ResponseHeader,
};
use synod_etcd::{Code, Refusal, kv};
use synod_keyspaces::processes::ProposalId;
use synod_keyspaces::{MustRun, Verdict};
use synod_protocols::log::{Index, Member, Ticket};
use synod_protocols::{NodeId, Time};
use synod_replica::{ClientError, ClusterId, Outcome, ReplicaStatus, Reply};
use synod_runtime::os::clock;
use synod_runtime::runtime::MemberInfo;
pub(crate) use synod_runtime::runtime::RequestError as AskError;
use synod_service::{Answer, Response};
use tokio::sync::Semaphore;

/// The replicated state machine: the etcd store and the keyspaces, stored in files.
pub(crate) type Machine = synod_service::Machine;

/// Response of a stopping member. Clients retry with another one.
pub(crate) const STOPPED: Refusal =
    Refusal { code: Code::Unavailable, message: std::borrow::Cow::Borrowed("etcdserver: server stopped") };

/// Events of the member for the host of transactions and sagas.
pub(crate) enum ProcessEvent {
    /// The member has become leader, or is no longer leader.
    Leads(bool),
    /// The applied log has changed the registry or the processes that must run. A new leader may still be
    /// applying its log after [`ProcessEvent::Leads`].
    Applied,
    /// The outcome of a proposal: index and verdict of the applied entry, or the reason why it may not be
    /// applied.
    Proposed(ProposalId, Result<(Index, Verdict), ClientError>),
    /// The member is stopping.
    Stop,
}

/// Pending calls, by ticket.
pub(crate) struct Calls {
    cluster: ClusterId,
    member: NodeId,
    schemes: Schemes,
    request_timeout: Duration,
    waiting: HashMap<Ticket, Call>,
    /// Deadlines of calls whose client stops waiting before the node's own timeout.
    deadlines: BTreeSet<(Time, Ticket)>,
    pub(super) auth: Sessions,
    /// Client connections, and the limits on them.
    pub clients: Rc<Clients>,
    pub(super) disk_alarm: DiskAlarm,
    pub(super) txn_work: TxnWork,
    /// Permits for long reads.
    pub(super) read_permits: Rc<Semaphore>,
    pub figures: Figures,
    pub(super) watches: Watches,
    /// Sends events to the host of transactions and sagas. Does nothing until that host has started.
    tell_host: Box<dyn Fn(ProcessEvent)>,
    /// State last reported to the host: generation of the registry, and the processes that must run.
    told: (u64, MustRun),
}

/// Number of finished calls since the member started, by result.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Figures {
    pub commands: u64,
    pub reads: u64,
    pub refused: u64,
    pub timed_out: u64,
    pub failed: u64,
}

/// Type of the response, for results that do not determine it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseKind {
    Data,
    MemberList,
    MemberAdd,
    MemberRemove,
    MemberPromote,
    MemberUpdate,
    MoveLeader,
}

/// Receiver of an answer.
enum Call {
    /// A client of the etcd API.
    Etcd { asked: ResponseKind, responder: Responder, deadline: Option<Time>, session: Option<Session> },
    /// A process on the log.
    Process(ProposalId),
}

impl Calls {
    pub(crate) fn new(config: &Config) -> Calls {
        Calls {
            tell_host: Box::new(drop),
            told: Default::default(),
            cluster: ClusterId(0),
            member: NodeId(0),
            schemes: Schemes::of(config),
            request_timeout: config.request_timeout,
            waiting: HashMap::new(),
            deadlines: BTreeSet::new(),
            auth: Sessions::default(),
            clients: Clients::new(config),
            disk_alarm: DiskAlarm::default(),
            txn_work: TxnWork::default(),
            read_permits: Rc::new(Semaphore::new(READS_MAX)),
            figures: Figures::default(),
            watches: Watches::default(),
        }
    }

    /// Sets the cluster and member ids for response headers, once they are known.
    pub(crate) fn belong_to(&mut self, cluster: ClusterId, member: NodeId) {
        (self.cluster, self.member) = (cluster, member);
    }

    /// Registers a call until its answer arrives or `deadline`, which is set by the client, has passed.
    pub(crate) fn wait(
        &mut self,
        ticket: Ticket,
        asked: ResponseKind,
        responder: Responder,
        deadline: Option<Time>,
        session: Option<Session>,
    ) {
        let now = clock::now();
        let deadline = deadline.filter(|deadline| *deadline < now + self.request_timeout);
        if let Some(deadline) = deadline {
            self.deadlines.insert((deadline, ticket));
        }
        self.waiting.insert(ticket, Call::Etcd { asked, responder, deadline, session });
    }

    /// Registers a proposal of a process on the log until its answer arrives.
    pub(crate) fn wait_for_process(&mut self, ticket: Ticket, proposal: ProposalId) {
        self.waiting.insert(ticket, Call::Process(proposal));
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
        self.watches.count()
    }

    /// Size of the recent changes that are kept for watchers, in bytes.
    pub(crate) fn recent_bytes(&self) -> usize {
        self.watches.recent_bytes()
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
            if let Some(Call::Etcd { responder, .. }) = self.waiting.remove(&ticket) {
                self.figures.timed_out += 1;
                responder.refuse(&Refusal::new(Code::DeadlineExceeded, "context deadline exceeded"));
            }
        }
    }

    /// Refuses a client's read if users or roles have changed since it was permitted. This member may have
    /// lagged behind then. The log does the same for commands.
    pub(super) fn recheck(&mut self, reply: &mut Reply<Machine>, auth: &Auth) {
        let permitted = self.auth.take_permitted(reply.ticket);
        if !auth.still_permits(permitted)
            && let Outcome::Answered { answer, .. } = &mut reply.outcome
            && let Some(Call::Etcd { .. }) = self.waiting.get(&reply.ticket)
        {
            *answer = Answer::Store(Err(Refusal::AUTH_CHANGED));
        }
    }

    /// Answers a call. Ignores answers to calls that have expired. `infos` returns the names and addresses of
    /// members.
    pub(crate) fn answer(
        &mut self,
        reply: Reply<Machine>,
        status: &ReplicaStatus,
        infos: impl FnOnce(&[Member]) -> Vec<MemberInfo>,
    ) {
        let (asked, responder) = match self.waiting.remove(&reply.ticket) {
            Some(Call::Etcd { asked, responder, deadline, session }) => {
                if let Some(deadline) = deadline {
                    self.deadlines.remove(&(deadline, reply.ticket));
                }
                let index = match &reply.outcome {
                    Outcome::Applied { index, .. } | Outcome::Answered { index, .. } => *index,
                    Outcome::Changed { .. } | Outcome::Lease(_) | Outcome::Failed(_) => status.applied,
                };
                let token = session.map(|session| session.token(index));
                (asked, token.into_iter().fold(responder, |responder, token| responder.in_session(&token)))
            }
            Some(Call::Process(proposal)) => {
                let outcome = match reply.outcome {
                    Outcome::Applied {
                        index,
                        response: Response::Keyspaces(synod_keyspaces::Response::Process(verdict)),
                    } => Ok((index, verdict)),
                    Outcome::Failed(error) => Err(error),
                    _ => unreachable!("what a process wants recorded is answered in kind"),
                };
                return (self.tell_host)(ProcessEvent::Proposed(proposal, outcome));
            }
            None => return,
        };
        let header = |header: &mut ResponseHeader| {
            header.cluster_id = self.cluster.0;
            header.member_id = self.member.0;
            header.raft_term = status.log.epoch.0;
        };
        let refusal = match reply.outcome {
            Outcome::Applied { response: Response::Store(Ok(mut response)), .. } => {
                header(response.header_mut());
                self.figures.commands += 1;
                responder.answer_command(&response);
                return;
            }
            Outcome::Answered { answer: Answer::Store(Ok(answer)), .. } => {
                self.figures.reads += 1;
                match answer {
                    kv::Answer::Range(mut response) => {
                        header(response.header.get_or_insert_default());
                        responder.answer(&response);
                    }
                    kv::Answer::Txn(mut response) => {
                        header(response.header.get_or_insert_default());
                        responder.answer(&response);
                    }
                    kv::Answer::Leases(mut response) => {
                        header(response.header.get_or_insert_default());
                        responder.answer(&response);
                    }
                    kv::Answer::LeaseKeys(_) => unreachable!("only tasks ask for the keys of a lease"),
                }
                return;
            }
            Outcome::Changed { added, members } => {
                // As in etcd, it has no revision.
                let mut its_header = ResponseHeader::default();
                header(&mut its_header);
                let members = infos(&members).into_iter().map(|info| self.schemes.listed(info)).collect();
                return answer_changed((asked, responder), Some(its_header), added, members);
            }
            Outcome::Applied { response: Response::Store(Err(refusal)), .. }
            | Outcome::Answered { answer: Answer::Store(Err(refusal)), .. } => {
                self.figures.refused += 1;
                refusal
            }
            Outcome::Failed(error) => {
                match error {
                    ClientError::Timeout => self.figures.timed_out += 1,
                    _ => self.figures.failed += 1,
                }
                failure(error)
            }
            Outcome::Applied {
                response: Response::Keyspaces(_) | Response::Alarms(_) | Response::Unknown,
                ..
            }
            | Outcome::Answered { answer: Answer::Reached, .. }
            | Outcome::Lease(_) => {
                unreachable!("clients of the etcd API ask the store alone")
            }
        };
        responder.refuse(&refusal);
    }

    /// Tells all waiting clients that the member stops.
    pub(crate) fn stop(&mut self) {
        self.deadlines.clear();
        (self.tell_host)(ProcessEvent::Stop);
        self.watches.stop();
        for (_, call) in self.waiting.drain() {
            if let Call::Etcd { responder, .. } = call {
                responder.refuse(&STOPPED);
            }
        }
    }
}

fn answer_changed(
    (asked, responder): (ResponseKind, Responder),
    header: Option<ResponseHeader>,
    added: NodeId,
    members: Vec<EtcdMember>,
) {
    match asked {
        ResponseKind::Data | ResponseKind::MemberList => {
            responder.answer(&MemberListResponse { header, members })
        }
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

/// Converts an error to etcd's messages and codes, which clients depend on.
pub(crate) fn failure(error: ClientError) -> Refusal {
    match error {
        ClientError::NoLeader => Refusal::new(Code::Unavailable, "etcdserver: no leader"),
        ClientError::Busy => Refusal::new(Code::ResourceExhausted, "etcdserver: too many requests"),
        ClientError::DiskFull => {
            Refusal::new(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded")
        }
        // Clients retry with another member.
        ClientError::Damaged => Refusal::new(
            Code::Unavailable,
            "etcdserver: this member's log is damaged: use another member. Replace this one: run `synod \
             member replace NAME`, then the command that it prints",
        ),
        ClientError::TooLarge => Refusal::REQUEST_TOO_LARGE,
        ClientError::Timeout => Refusal::new(Code::Unavailable, "etcdserver: request timed out"),
        ClientError::Unsupported => Refusal::new(
            Code::Unimplemented,
            "the consensus protocol of this cluster does not support this request",
        ),
        ClientError::Change(why) => change_refusal(why),
    }
}
