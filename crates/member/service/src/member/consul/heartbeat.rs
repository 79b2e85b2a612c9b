//! Serves the heartbeats of [agents](synod_consul::agent), including the member's own, and their questions
//! about permissions.

use super::retry::Retry;
use super::{Response, fetch_state, read_state, respond};
use crate::member::{self, Call, Context, Cost, Memory, Policy, Rejection, Ticket, Work, session};
use std::mem;
use std::task::{Poll, ready};
use synod_auth::{Auth, AuthError, Login, NameKind, PermissionType, Route};
use synod_consul::agent::{Acknowledgement, Directory, Heartbeat};
use synod_consul::{Author, Command, Consul, Index, Permissions, Refusal, Role};

/// The heartbeat of a remote agent.
pub(super) struct HeartbeatCall {
    pub route: Route,
    pub exchange: Exchange,
}

impl Call for HeartbeatCall {
    /// As for a read, admission checks the permission again whenever the users change.
    fn policy(&self, _: &Context<'_>) -> Policy {
        Policy { target: self.exchange.heartbeat.agent.node.clone(), ..Policy::read(self.route) }
    }

    fn permit(&self, users: &Auth, user: Option<&str>) -> Result<(), AuthError> {
        users.check_catalog_name(
            user,
            NameKind::Node,
            &self.exchange.heartbeat.agent.node,
            PermissionType::Write,
        )
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        respond(Response::Heartbeat(ready!(self.exchange.poll(cx))?))
    }
}

/// A remote agent's question about the permissions of its client.
pub(super) struct AuthorizeCall {
    pub route: Route,
    pub retry: Retry,
    /// The entry that creates the secret which signs tickets.
    pub sealing: Option<Ticket>,
}

impl Call for AuthorizeCall {
    /// As for a read, admission checks the login again after the barrier.
    fn policy(&self, _: &Context<'_>) -> Policy {
        Policy::read(self.route)
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        if self.sealing.is_none() {
            ready!(self.retry.barrier(cx))?;
        }
        let ticket = match cx.login().clone() {
            Login::Password(Some(login)) | Login::Token(Some(login)) => {
                ready!(session::ensure_seal(cx, &mut self.sealing))?;
                member::logins::agents::issue(cx, &login)
            }
            _ => None,
        };
        respond(Response::Permissions(Permissions::of(cx.state().users(), cx.login().name()), ticket))
    }
}

/// One heartbeat in progress. The renewal comes first, so a slow log does not cost an agent its lease.
///
/// The leader renews leases also for a member that applies no entries, such as a removed one. Its agent would
/// stay healthy without learning of new checks. So each heartbeat of a member's own agent includes a barrier,
/// and after a failure that barrier comes first.
pub(super) struct Exchange {
    heartbeat: Heartbeat,
    retry: Retry,
    stage: Stage,
}

enum Stage {
    /// The member's own agent has no inventory, because it has just started or its last heartbeat has failed.
    Recovering,
    Received,
    Renewing(i64),
    /// Joins, leaves, or corrects records.
    Proposing(Box<Command>),
    /// Checks the address of this member's own agent.
    Advertising,
    /// The barrier after a renewal. A remote agent may come from a member that was ahead of this one.
    CatchingUp,
    Responding,
}

impl Exchange {
    pub(super) fn new(heartbeat: Heartbeat) -> Exchange {
        let is_recovering = !heartbeat.agent.is_remote() && heartbeat.seen == Index::default();
        let stage = if is_recovering { Stage::Recovering } else { Stage::Received };
        Exchange { heartbeat, retry: Retry::default(), stage }
    }

    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Result<Acknowledgement, Refusal>, Rejection>> {
        let Heartbeat { agent, seen, is_reconciled, is_leaving, reports, strays } = &mut self.heartbeat;
        let propose = |command| Stage::Proposing(Box::new(command));
        let reconciled = if *is_reconciled { *seen } else { Index::default() };
        let join = || match agent.is_remote() {
            true => propose(Command::JoinRemote { agent: agent.clone(), reconciled }),
            false => propose(Command::Join { agent: agent.clone() }),
        };
        let mut report_or = |otherwise| match (mem::take(reports), mem::take(strays)) {
            (reports, strays) if reports.is_empty() && strays.is_empty() => otherwise,
            (reports, strays) => propose(Command::Report { agent: agent.clone(), reports, strays }),
        };

        loop {
            self.stage = match &self.stage {
                Stage::Recovering => {
                    ready!(self.retry.barrier(cx))?;
                    Stage::Received
                }
                Stage::Received if *is_leaving => propose(Command::Leave { agent: agent.clone() }),
                Stage::Received => match ready!(fetch_state(cx, |consul| consul.lease_of(agent)))? {
                    Some(lease) => Stage::Renewing(lease),
                    None => join(),
                },
                Stage::Renewing(lease) => match ready!(self.retry.renew(cx, *lease))? {
                    true if agent.is_remote() => report_or(Stage::CatchingUp),
                    true => Stage::CatchingUp,
                    false => join(),
                },
                Stage::Proposing(command) => {
                    let users = cx.state().users().checked();
                    match ready!(self.retry.propose(cx, command, &Author::default(), users))? {
                        Ok(_) if *is_leaving => Stage::Responding,
                        Ok(_) if matches!(**command, Command::Join { .. }) => Stage::Advertising,
                        Ok(_) => report_or(Stage::Responding),
                        Err(refusal) => return Poll::Ready(Ok(Err(refusal))),
                    }
                }
                Stage::Advertising => {
                    report_or(ready!(cx.without_waiting(advertisement))?.map_or(Stage::Responding, propose))
                }
                Stage::CatchingUp => {
                    ready!(self.retry.barrier(cx))?;
                    if agent.is_remote() { Stage::Responding } else { Stage::Advertising }
                }
                Stage::Responding => {
                    let index = |cx: &mut Context<'_>| read_state(cx, |it| it.inventory_index(&agent.node));
                    if ready!(cx.check_without_waiting(index))? != *seen {
                        let memory = if agent.is_remote() { Memory::Unknown } else { Memory::None };
                        ready!(cx.declare(Cost { memory, work: Work::Long }));
                    }
                    return cx.without_waiting(|cx| {
                        let acknowledgement = read_state(cx, |consul| consul.acknowledge(agent, *seen))?;
                        let directory = if agent.is_remote() { directory(cx)? } else { Directory::default() };
                        Ok(Ok(Acknowledgement { directory, ..acknowledgement }))
                    });
                }
            };
        }
    }

    /// Gives up the heartbeat while its task continues.
    pub(super) fn abandon(self, cx: &mut Context<'_>) {
        self.retry.abandon(cx);
    }
}

/// Returns the command that stores this member's address, unless the state has it.
fn advertisement(cx: &mut Context<'_>) -> Result<Option<Command>, Rejection> {
    let Some(Role::Member { id: member, .. }) = cx.config.consul.agent.as_ref().map(|agent| agent.role)
    else {
        return Ok(None);
    };
    let addresses = read_state(cx, Consul::member_addresses)?;
    let stored = addresses.iter().find(|(id, _)| *id == member).map_or("", |(_, address)| address);
    Ok((stored != cx.config.consul.address).then(|| Command::Advertise {
        member,
        address: cx.config.consul.address.clone(),
        members: cx.replica.process().members().iter().map(|member| member.id).collect(),
    }))
}

fn directory(cx: &mut Context<'_>) -> Result<Directory, Rejection> {
    let mut addresses = read_state(cx, Consul::member_addresses)?;
    let members = cx.replica.process().members();
    addresses.retain(|(id, _)| members.iter().any(|member| member.id == *id));
    Ok(Directory {
        members: addresses.into_iter().map(|(_, address)| address).collect(),
        datacenter: cx.config.consul.datacenter.clone(),
        needs_tokens: cx.state().users().is_enabled(),
    })
}
