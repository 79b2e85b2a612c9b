//! The state of the etcd API at a member, with the calls that wait for the replica.

use super::Member;
use super::auth::Logins;
use super::integrity::Trust;
use super::runner::Runner;
use crate::config::Config;
use crate::net::Clients;
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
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
    waiting: HashMap<Ticket, ProposalId>,
    pub(super) auth: Logins,
    /// Client connections, and the limits on them.
    pub(crate) clients: Arc<Clients>,
    pub(crate) consul: Rc<super::ConsulState>,
    pub(crate) groups: super::groups::GroupStatus,
    pub(super) trust: Trust,
    /// Sends events to the host of transactions and sagas. Does nothing until that host has started.
    tell_host: Box<dyn Fn(ProcessEvent)>,
    /// State last reported to the host: generation of the registry, and the processes that must run.
    told: (u64, MustRun),
    /// Has one more reference for each change that the host is running.
    changes: Rc<()>,
    /// True if this leader is about to stop.
    pub(crate) is_draining: bool,
}

impl Host {
    pub(crate) fn new(config: &Config) -> Host {
        Host {
            member: None,
            runner: Runner::new(),
            tell_host: Box::new(drop),
            told: Default::default(),
            changes: Rc::new(()),
            is_draining: false,
            waiting: HashMap::new(),
            auth: Logins::default(),
            clients: Clients::new(config),
            consul: Rc::default(),
            trust: Trust::default(),
            groups: Default::default(),
        }
    }

    pub(crate) fn member(&self) -> &member::Member {
        self.member.as_ref().expect("the member has started")
    }

    pub(super) fn member_mut(&mut self) -> &mut member::Member {
        self.member.as_mut().expect("the member has started")
    }

    /// Registers a proposal of a process on the log until its answer arrives.
    pub(crate) fn wait_for_process(&mut self, ticket: Ticket, proposal: ProposalId) {
        self.waiting.insert(ticket, proposal);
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

    pub(crate) fn waiting(&self) -> usize {
        self.member().requests_waiting()
    }

    pub(super) fn answer(&mut self, reply: Reply<Machine>) {
        let Some(proposal) = self.waiting.remove(&reply.ticket) else { return };
        let outcome = match reply.outcome {
            Outcome::Applied { index, response: Response::Keyspaces(response) } => Ok((index, response)),
            Outcome::Applied { index, response: Response::Locks(Err(_)) } => {
                Ok((index, synod_keyspaces::Response::Executed(synod_keyspaces::Executed::Fenced)))
            }
            Outcome::Failed(error) => Err(error),
            _ => unreachable!("what a process wants recorded is answered in kind"),
        };
        (self.tell_host)(ProcessEvent::Proposed(proposal, outcome));
    }

    pub(crate) fn stop(&mut self) {
        (self.tell_host)(ProcessEvent::Stop);
    }
}

/// Converts the error of a request to etcd's message and code.
pub(crate) fn refusal_of(error: RequestError) -> Refusal {
    match error {
        RequestError::Replica(error) => error.into(),
        RequestError::Stopped => Refusal::STOPPED,
    }
}
