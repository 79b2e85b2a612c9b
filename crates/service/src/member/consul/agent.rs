//! The member as Consul's agent: the heartbeats that keep it in the catalog, and requests about itself.

use super::retry::Retry;
use super::{Response, read_state, respond};
use crate::member::{self, Call, Context, Effect, Job, Needs, Notice, Policy, Rejection};
use std::task::{Poll, ready};
use synod_auth::Route;
use synod_consul::api::Cluster;
use synod_consul::{Heartbeat, Refusal};
use synod_protocols::Time;

/// Registers the member's node, unless the state shows it as healthy.
#[derive(Default)]
pub(super) struct Registration(Option<Retry>);

impl Registration {
    /// Returns the lease of the member's check, if it was registered already.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Result<Option<i64>, Refusal>, Rejection>> {
        let Some(agent) = &cx.config.consul.agent else { return Poll::Ready(Ok(Ok(None))) };
        if self.0.is_none()
            && let Heartbeat::Renew(lease) = read_state(cx, |consul| agent.heartbeat(consul))?
        {
            return Poll::Ready(Ok(Ok(Some(lease))));
        }

        let users = cx.state().users().checked();
        Poll::Ready(Ok(match ready!(self.0.get_or_insert_default().propose(cx, &agent.join(), users))? {
            Ok(_) | Err(Refusal::UsersChanged) => Ok(None),
            Err(why) => {
                let text = format!("cannot register the member {} in Consul's catalog: {why}", agent.node);
                cx.notify(Notice::RepeatedWarning(text));
                Err(why)
            }
        }))
    }
}

/// The job that sends heartbeats. It ignores failures, because the next heartbeat is a retry.
pub(super) enum Heartbeats {
    Paused(Time),
    Registering(Registration),
    Renewing(i64, Retry),
}

impl Default for Heartbeats {
    fn default() -> Heartbeats {
        Heartbeats::Paused(Time::ZERO)
    }
}

impl Job for Heartbeats {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let pause = Heartbeats::Paused(cx.now + cx.config.consul.heartbeat_interval);
            *self = match self {
                Heartbeats::Paused(until) => {
                    ready!(cx.until(*until));
                    Heartbeats::Registering(Registration::default())
                }
                Heartbeats::Registering(registration) => match ready!(registration.poll(cx)) {
                    Ok(Ok(Some(lease))) => Heartbeats::Renewing(lease, Retry::default()),
                    _ => pause,
                },
                Heartbeats::Renewing(lease, retry) => {
                    let _ = ready!(retry.renew(cx, *lease));
                    pause
                }
            };
        }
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
        Policy { needs: Needs::State, adds_data: false, ..Policy::write(self.0) }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        cx.emit(Effect::Leave);
        respond(Response::Done)
    }
}
