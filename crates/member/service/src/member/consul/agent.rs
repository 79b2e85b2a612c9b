//! The member as Consul's agent: the host of its [`Runner`], and requests about agents.

use super::heartbeat::Exchange;
use super::retry::Retry;
use super::{Config, Response, fetch_state, respond};
use crate::member::{self, AuditResult, Call, Context, Effect, EffectTicket, Growth, Job, Needs, Notice};
use crate::member::{Policy, Rejection};
use std::collections::BTreeMap;
use std::mem;
use std::task::{Poll, ready};
use synod_auth::{Auth, Route};
use synod_consul::agent::{HeartbeatResult, MessageId, ProbeResult, RunId, Runner, Timing, Work};
use synod_consul::api::Cluster;
use synod_consul::{Agent, Author, Command, Refusal};

/// The job that keeps the member in the catalog, and runs the checks of its node.
pub(super) struct OwnAgent {
    runner: Runner,
    heartbeat: Option<(MessageId, Exchange)>,
    probes: BTreeMap<RunId, EffectTicket<ProbeResult>>,
}

impl Job for OwnAgent {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if mem::take(&mut cx.services.consul.has_new_checks) {
            self.runner.hurry();
        }
        self.poll_probes(cx);
        self.poll_heartbeat(cx);
        for work in self.runner.poll(cx.now) {
            self.begin(cx, work);
        }
        cx.services.consul.probes_finished = self.runner.probes_finished();
        cx.wake_at(self.runner.deadline());
        Poll::Pending
    }
}

impl OwnAgent {
    pub(super) fn new(agent: &Agent, config: &Config) -> OwnAgent {
        let timing = Timing { interval: config.heartbeat_interval, timeout: config.election_wait };
        OwnAgent {
            runner: Runner::of_member(agent.clone(), timing),
            heartbeat: None,
            probes: BTreeMap::new(),
        }
    }

    fn begin(&mut self, cx: &mut Context<'_>, work: Work) {
        match work {
            Work::Send { id, heartbeat, .. } => {
                if let Some((_, earlier)) = self.heartbeat.replace((id, Exchange::new(heartbeat))) {
                    earlier.abandon(cx);
                }
                self.poll_heartbeat(cx);
            }
            Work::Publish { .. } => unreachable!("a member's agent has no registrations of its own"),
            Work::Probe(run, request) => {
                self.probes.insert(run, cx.start(|ticket| Effect::Probe(request, ticket)));
            }
            Work::Cancel(run) => {
                if let Some(ticket) = self.probes.remove(&run) {
                    cx.abandon(ticket);
                }
            }
        }
    }

    fn poll_probes(&mut self, cx: &mut Context<'_>) {
        self.probes.retain(|run, ticket| match cx.completion(*ticket) {
            Poll::Pending => true,
            Poll::Ready(result) => {
                self.runner.on_probe(cx.now, *run, result);
                false
            }
        });
    }

    fn poll_heartbeat(&mut self, cx: &mut Context<'_>) {
        let Some((id, exchange)) = &mut self.heartbeat else { return };
        let Poll::Ready(result) = exchange.poll(cx) else { return };
        let result = match result {
            Ok(Ok(acknowledgement)) => HeartbeatResult::Acknowledged(acknowledgement),
            Ok(Err(Refusal::UsersChanged)) | Err(_) => HeartbeatResult::Failed,
            Ok(Err(why)) => {
                cx.notify(Notice::RepeatedWarning(format!(
                    "cannot register the member in Consul's catalog: {why}"
                )));
                HeartbeatResult::Refused
            }
        };
        self.runner.on_heartbeat(cx.now, *id, result);
        self.heartbeat = None;
        cx.services.consul.incomplete_checks = self.runner.incomplete_checks().map(str::to_owned).collect();
    }
}

pub(super) struct Describe(pub Route);

impl Call for Describe {
    /// Clients choose their member by these requests, so a further group must not seem usable.
    fn policy(&self, cx: &Context<'_>) -> Policy {
        let needs = if cx.config.groups.is_further_group { Needs::FirstGroup } else { Needs::Process };
        Policy { needs, ..Policy::read(self.0) }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let members = cx.replica.process().members();
        let address = |member| cx.env.record(member).map(|record| record.peers);
        let leader = members.iter().find(|member| Some(member.id) == cx.conditions.leader);
        respond(Response::Cluster(Cluster {
            leader: leader.and_then(address).unwrap_or_default(),
            is_leader: cx.conditions.is_leader,
            peers: members.iter().filter_map(address).collect(),
        }))
    }
}

pub(super) struct Leave(pub Route);

impl Call for Leave {
    fn policy(&self, _: &Context<'_>) -> Policy {
        Policy { needs: Needs::State, growth: Growth::None, ..Policy::write(self.0) }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        cx.emit(Effect::Leave);
        respond(Response::Done)
    }
}

/// Deletes the node of an agent that is gone.
pub(super) struct ForceLeave {
    route: Route,
    node: String,
    retry: Retry,
    is_fresh: bool,
    /// The deletion, with the revision of the users that have permitted it.
    proposal: Option<(Command, Option<u64>)>,
}

impl ForceLeave {
    pub(super) fn new(route: Route, node: String) -> ForceLeave {
        ForceLeave { route, node, retry: Retry::default(), is_fresh: false, proposal: None }
    }

    fn execute(&mut self, cx: &mut Context<'_>) -> Poll<Result<synod_consul::Response, Rejection>> {
        if !self.is_fresh {
            ready!(self.retry.barrier(cx))?;
            self.is_fresh = true;
        }
        let (command, users) = match &mut self.proposal {
            Some(proposal) => proposal,
            undecided => {
                let members = member::members::member_ids(cx.replica);
                let decided = ready!(fetch_state(cx, |consul| consul.forced_leave(&self.node, &members)))?;
                let Ok(Some(command)) = decided else { return Poll::Ready(Ok(decided.map(|_| Vec::new()))) };
                cx.check(Auth::check_admin)?;
                undecided.insert((command, cx.state().users().checked()))
            }
        };
        self.retry.propose(cx, command, &Author::default(), *users)
    }
}

impl Call for ForceLeave {
    fn policy(&self, _: &Context<'_>) -> Policy {
        Policy { growth: Growth::None, target: self.node.clone(), ..Policy::write(self.route) }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let result = ready!(self.execute(cx))?;
        if let Err(refusal) = &result {
            cx.audit(AuditResult::Failed(refusal.to_string()));
        }
        respond(Response::Written(result))
    }
}
