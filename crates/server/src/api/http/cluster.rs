//! `GET /cluster`: the status of all members that this one reaches, and the user's permissions.

#[cfg(test)]
use super::openapi::{answer, list_of, object_with, operation};
use super::relay::{self, Question};
use super::{Answer, Call, history, observe};
use crate::host::Member;
use crate::net::http1::json_response;
use futures_util::future::join_all;
use http::StatusCode;
use serde_json::{Value, json};
use std::time::UNIX_EPOCH;
use synod_etcd::proto::authpb::Permission;
use synod_keyspaces::text::shown;
use synod_runtime::runtime::{MemberInfo, PeerCallError};

pub(super) async fn show(call: &Call) -> Answer {
    let member = call.member();
    let members = join_all(member.member_infos().into_iter().map(|info| described(member, info))).await;
    let keyspaces: Value = member
        .state()
        .registry()
        .keyspaces()
        .map(|space| json!({"name": space.name, "model": space.model.to_string()}))
        .collect();
    let cluster = json!({
        "cluster": member.config.cluster, "protocol": member.protocol,
        "time-ms": history::wall_micros() / 1_000, "login": login(call), "keyspaces": keyspaces,
        "view-of": {"id": member.id.0, "name": member.config.name}, "members": members,
    });
    Ok(json_response(StatusCode::OK, &cluster))
}

/// Returns this member's status, with its resources.
pub(super) fn report(member: &Member) -> Value {
    let mut status = observe::status(member);
    let space = crate::host::services(member).maintenance.disk.measured.space;
    let (state_bytes, certificates) = history::files();
    status["version"] = env!("CARGO_PKG_VERSION").into();
    status["leader-id"] = member.log_status().leader.map(|leader| leader.0).into();
    status["alarms"] = history::alarms(member).into();
    status["certificates"] = certificates;
    let backups = crate::host::services(member).maintenance.backups;
    let last = backups.last_success.max(backups.last_sent);
    status["backup"] = json!({
        "last-ms": last.map(|time| time.as_millis() as u64),
        "failing": backups.last_failure > backups.last_success,
    });
    status["disk"] = json!({
        "state-bytes": state_bytes, "quota-bytes": member.config.quota_backend_bytes,
        "free-bytes": space.free, "reserve-bytes": space.limit(member.config.disk_reserve),
    });
    status
}

async fn described(member: &Member, info: MemberInfo) -> Value {
    let mut shown = json!({
        "id": info.id.0, "name": member.name_of(info.id), "part": info.part.name(), "started": info.started,
        "peers": info.peers.unwrap_or_default(), "clients": info.clients.unwrap_or_default(),
    });
    let status = match info.id == member.id {
        true => Ok(report(member)),
        false => relay::report(member, info.id, &Question::Status).await,
    };
    match status {
        Ok(status) => shown["status"] = status,
        Err(PeerCallError::Unreachable) => shown["missing"] = "no-connection".into(),
        Err(PeerCallError::Timeout) => shown["missing"] = "no-response".into(),
        Err(PeerCallError::Busy) => shown["missing"] = "busy".into(),
    }
    shown
}

fn login(call: &Call) -> Value {
    let state = call.member().state();
    let name = call.client.credentials.name().unwrap_or_default();
    let auth = state.store().auth();
    let roles = auth.user(&name).into_iter().flat_map(|user| &user.roles).filter_map(|role| auth.role(role));
    let permission = |has: &Permission| {
        json!({
            "scope": has.scope().word(), "name": has.name, "key": shown(&has.key),
            "range-end": shown(&has.range_end), "type": has.perm_type().as_str_name().to_lowercase(),
        })
    };
    let permissions: Value = roles
        .flat_map(|role| role.key_permission.iter().chain(&role.scoped_permission))
        .map(permission)
        .collect();
    json!({
        "required": auth.is_enabled(), "user": name, "permissions": permissions,
        "administrator": auth.check_admin(Some(&name)).is_ok(),
    })
}

/// OpenAPI description of this path.
#[cfg(test)]
pub(super) fn paths() -> Value {
    let [string, integer, boolean] = ["string", "integer", "boolean"].map(|kind| json!({"type": kind}));
    let text = json!({"$ref": "#/components/schemas/Text"});
    let permissions =
        list_of(json!({"scope": string, "name": string, "key": text, "range-end": text, "type": string}));
    let cluster = object_with(json!({
        "cluster": string, "protocol": string, "time-ms": integer,
        "view-of": object_with(json!({"id": integer, "name": string})),
        "keyspaces": list_of(json!({"name": string, "model": string})),
        "members": list_of(json!({
            "id": integer, "name": string, "part": string, "started": boolean, "peers": string,
            "clients": string,
            "status": {
                "type": "object",
                "description": "The fields of /status, with `disk`, `alarms`, `certificates` and `backup`."
            },
            "missing": {"type": "string", "enum": ["no-connection", "no-response", "busy"]},
        })),
        "login": object_with(json!({
            "required": boolean, "user": string, "administrator": boolean, "permissions": permissions
        })),
    }));
    json!({"/cluster": {"get": operation(
        "Show the status of all members, and the user's permissions",
        "This member asks the others. It needs no quorum.",
        [],
        [answer(200, "The cluster, as this member sees it.", cluster)],
    )}})
}
