//! The calls that are not about the store: members, alarms, logins, and those that need the host's files.
//!
//! A member raises and clears the alarm about its space by itself. The alarms that clients raise, and those
//! about the quota of `synod etcd`, last until a client disarms them, as in etcd. Only comparisons of the
//! members' states, and repairs that find no intact copy, raise and end the alarm `CORRUPT`.

use super::{Effect, Response, header, membership};
use crate::alarms::Command;
use crate::member::logins::{PasswordCheck, Refresh, issuer};
use crate::member::{self, Context, EffectTicket, Ticket, session};
use std::task::{Poll, ready};
use synod_auth::{Password, Verified};
use synod_etcd::proto::etcdserverpb::alarm_request::AlarmAction;
use synod_etcd::proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, AuthenticateResponse,
};
use synod_etcd::service::{HostCall, Response as Message};
use synod_etcd::{Code, Refusal};
use synod_keyspaces::processes::coordinator_of;
use synod_protocols::NodeId;
use synod_replica::{Request, Versions};

/// A permitted [`HostCall`] in progress.
pub(super) struct Administration {
    call: HostCall,
    /// The wait for the newest state, for calls that need it.
    refresh: Option<Refresh>,
    /// The [revision](synod_auth::Auth::checked) of the users that have permitted the call.
    users: Option<u64>,
    request: Option<Ticket>,
    effect: Option<EffectTicket<Response>>,
    members: membership::Progress,
    password: PasswordCheck,
    verified: Option<Verified>,
}

impl Administration {
    pub(super) fn new(cx: &Context<'_>, call: HostCall) -> Administration {
        let refresh = match &call {
            // Otherwise a member that lags behind could accept an old password.
            HostCall::Authenticate(_) => Some(Refresh::required()),
            HostCall::Alarm(request) if request.action != AlarmAction::Get as i32 => {
                Some(Refresh::within_group())
            }
            // The client may have compacted the history at another member.
            HostCall::Defragment => Some(Refresh::best_effort(cx)),
            _ => None,
        };
        let users = cx.state().users().checked();
        Administration {
            call,
            refresh,
            users,
            request: None,
            effect: None,
            members: membership::Progress::default(),
            password: PasswordCheck::default(),
            verified: None,
        }
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response, Refusal>> {
        if let Some(refresh) = &mut self.refresh {
            ready!(refresh.poll(cx))?;
            self.refresh = None;
            if !matches!(self.call, HostCall::Authenticate(_))
                && !cx.state().users().still_permits(self.users)
            {
                return Poll::Ready(Err(Refusal::AUTH_CHANGED));
            }
        }

        let message = match &self.call {
            HostCall::Members(call) => return self.members.poll(cx, call),
            HostCall::Status => {
                let header = header(cx);
                return self.delegate(cx, |ticket| Effect::Status(header, ticket));
            }
            &HostCall::Snapshot { is_stale, ref without_groups } => {
                let is_complete = !is_stale && without_groups.is_empty();
                let without_groups = without_groups.iter().copied().map(synod_keyspaces::GroupId).collect();
                let effect = |ticket| Effect::Snapshot { is_stale, without_groups, ticket };
                let response = ready!(self.delegate(cx, effect))?;
                if matches!(response, Response::Ended) && is_complete {
                    cx.services.etcd.last_snapshot_sent = Some(cx.wall_time());
                }
                return Poll::Ready(Ok(response));
            }
            HostCall::Defragment => return self.delegate(cx, Effect::Defragment),
            HostCall::Alarm(request) => {
                let alarms = ready!(serve_alarm(cx, request, &mut self.request))?;
                Message::Alarm(AlarmResponse { header: Some(header(cx)), alarms })
            }
            HostCall::Authenticate(request) => {
                if self.verified.is_none() {
                    cx.state().users().checked().ok_or(Refusal::AUTH_NOT_ENABLED)?;
                    let password = Password(request.password.clone());
                    self.verified = ready!(self.password.poll(cx, &request.name, &password))?;
                }
                let user = self.verified.as_ref().ok_or(Refusal::AUTH_FAILED)?;
                cx.charge_to(&user.user);
                ready!(session::ensure_seal(cx, &mut self.request))?;
                Message::Authenticate(AuthenticateResponse {
                    header: Some(header(cx)),
                    token: token(cx, user),
                })
            }
        };
        Poll::Ready(Ok(message.into()))
    }

    fn delegate(
        &mut self,
        cx: &mut Context<'_>,
        effect: impl FnOnce(EffectTicket<Response>) -> Effect,
    ) -> Poll<Result<Response, Refusal>> {
        cx.effect(&mut self.effect, |ticket| member::Effect::Etcd(effect(ticket))).map(Ok)
    }
}

fn token(cx: &mut Context<'_>, user: &Verified) -> String {
    let group = coordinator_of(cx.config.cluster);
    let wall = cx.wall_time();
    let applied = cx.replica.applied();
    let nonce = if cx.replica.version() >= Versions::SECOND { cx.env.random() } else { 0 };
    issuer(cx).expect("the state has a secret").issue(group, user, wall, nonce, applied)
}

/// Lists, raises or disarms alarms. Returns nothing if there is no such alarm to disarm.
fn serve_alarm(
    cx: &mut Context<'_>,
    request: &AlarmRequest,
    pending: &mut Option<Ticket>,
) -> Poll<Result<Vec<AlarmMember>, Refusal>> {
    let member = NodeId(request.member_id);
    let is_about_space = request.alarm() == AlarmType::Nospace;
    let has_alarm = pending.is_some() || cx.state().lasting_alarms().contains(&member);
    let is_raised = match AlarmAction::try_from(request.action) {
        Ok(AlarmAction::Get) => return Poll::Ready(Ok(raised_alarms(cx, request.alarm()))),
        Ok(AlarmAction::Activate) if is_about_space => true,
        Ok(AlarmAction::Deactivate) if is_about_space && has_alarm => false,
        Ok(AlarmAction::Deactivate) => return Poll::Ready(Ok(Vec::new())),
        _ => {
            return Poll::Ready(Err(Refusal::new(
                Code::Unimplemented,
                "only the alarm NOSPACE can be activated",
            )));
        }
    };
    ready!(cx.request(pending, || Request::Command(Command::LastingAlarm { member, is_raised }.to_log())))?;
    Poll::Ready(Ok(vec![alarm(member, AlarmType::Nospace)]))
}

/// Returns the raised alarms of a type, or all of them. As in etcd, a request cannot select a member.
fn raised_alarms(cx: &Context<'_>, wanted: AlarmType) -> Vec<AlarmMember> {
    let full = cx.state().alarms().union(cx.state().lasting_alarms());
    let mut alarms: Vec<_> = full.map(|member| alarm(*member, AlarmType::Nospace)).collect();
    if cx.replica.comparison().is_corrupt {
        // As in etcd, the member is 0 if no majority shows which one is wrong.
        alarms.push(alarm(NodeId(0), AlarmType::Corrupt));
    }
    if cx.replica.readiness().is_repair_blocked() {
        alarms.push(alarm(cx.config.id, AlarmType::Corrupt));
    }
    alarms.retain(|alarm| [AlarmType::None, alarm.alarm()].contains(&wanted));
    alarms
}

fn alarm(member: NodeId, kind: AlarmType) -> AlarmMember {
    AlarmMember { member_id: member.0, alarm: kind.into() }
}
