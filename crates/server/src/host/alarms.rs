//! The alarms of the etcd API.
//!
//! A member raises and clears the alarm about its free disk space by itself, see [`disk_alarm`]. The alarms
//! that clients raise, and those about the quota, last until a client disarms them, as in etcd. Only
//! comparisons of the members' states, and repairs that find no intact copy, raise and end
//! the alarm `CORRUPT`.
//!
//! [`disk_alarm`]: super::disk_alarm

use super::api::refuse;
use super::{Member, auth, driver, refusal_of};
use crate::net::grpc::Responder;
use std::rc::Rc;
use synod_etcd::proto::etcdserverpb::alarm_request::AlarmAction;
use synod_etcd::proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType};
use synod_etcd::{Code, Refusal};
use synod_protocols::NodeId;
use synod_replica::Request;
use synod_runtime::task::spawn_local;
use synod_service::alarms::Command;

/// Executes a call that is permitted now.
pub(super) fn serve(member: &Rc<Member>, request: AlarmRequest, responder: Responder) {
    if request.action == AlarmAction::Get as i32 {
        return respond(responder, raised(member, request.alarm()));
    }
    let checked = auth::checked(member);
    let member = Rc::clone(member);
    spawn_local(async move {
        match change(&member, &request, checked).await {
            Ok(alarms) => respond(responder, alarms),
            Err(refusal) => refuse(&member, responder, &refusal),
        }
    });
}

fn respond(responder: Responder, alarms: Vec<AlarmMember>) {
    // etcd sends no header.
    responder.answer_change(&AlarmResponse { header: None, alarms });
}

fn no_space(id: NodeId) -> AlarmMember {
    AlarmMember { member_id: id.0, alarm: AlarmType::Nospace.into() }
}

/// Returns the raised alarms of a type, or all of them. As in etcd, a request cannot select a member.
fn raised(member: &Member, wanted: AlarmType) -> Vec<AlarmMember> {
    let corrupt = |member_id| AlarmMember { member_id, alarm: AlarmType::Corrupt.into() };
    let machine = member.state();
    let alarms = machine.alarms().union(machine.lasting_alarms()).copied().map(no_space);
    // As in etcd, the member is 0 if no majority shows which one is wrong.
    let alarms = alarms.chain(member.comparison().is_corrupt.then(|| corrupt(0)));
    let alarms = alarms.chain(member.readiness().is_repair_blocked().then(|| corrupt(member.id.0)));
    alarms.filter(|alarm| [AlarmType::None, alarm.alarm()].contains(&wanted)).collect()
}

/// Raises or disarms an alarm, and returns it. Returns nothing if there is no such alarm to disarm.
async fn change(
    member: &Member,
    request: &AlarmRequest,
    checked: Option<u64>,
) -> Result<Vec<AlarmMember>, Refusal> {
    driver::catch_up(member).await?;
    auth::recheck(member, checked)?;
    let id = NodeId(request.member_id);
    let is_raised = match AlarmAction::try_from(request.action) {
        Ok(AlarmAction::Activate) if request.alarm() == AlarmType::Nospace => true,
        Ok(AlarmAction::Deactivate) => false,
        _ => {
            let text = "only the alarm NOSPACE can be activated";
            return Err(Refusal::new(Code::Unimplemented, text));
        }
    };
    let has_alarm = member.state().lasting_alarms().contains(&id);
    if !is_raised && (request.alarm() != AlarmType::Nospace || !has_alarm) {
        return Ok(Vec::new());
    }
    member
        .request(Request::Command(Command::LastingAlarm { member: id, is_raised }.to_log()))
        .await
        .map_err(refusal_of)?;
    Ok(vec![no_space(id)])
}
