//! The member's rejections, with the statuses and texts that Consul's clients expect.

use crate::member::standing::GroupRejection;
use crate::member::{Limit, Rejection, SpaceLimit};
use synod_auth::AuthError;
use synod_consul::api::{Reply, relayed};
use synod_replica::ClientError;

/// Returns the response to a client of the member.
pub fn translate(rejection: Rejection, is_write: bool) -> Reply {
    match rejection {
        _ if is_write && rejection.is_outcome_unknown() => {
            let why =
                "No response from the leader: the change may or may not take effect. Read before you retry";
            Reply::text(500, why)
        }
        Rejection::Access(AuthError::UserEmpty) => {
            Reply::text(403, "Permission denied: send the token NAME:PASSWORD of a user")
        }
        Rejection::Access(AuthError::AuthFailed | AuthError::InvalidToken) => {
            Reply::text(403, "ACL not found")
        }
        Rejection::Access(why @ AuthError::LoopbackOnly) => {
            Reply::text(403, format!("Permission denied: {why}"))
        }
        Rejection::Access(_) => Reply::text(403, "Permission denied: see `synod role grant --help`"),
        Rejection::TooManyLogins => {
            Reply::text(429, "Too many logins: try again later").at(Limit::Overload.name())
        }
        // After a status 5xx, clients would retry here forever.
        Rejection::Group(why @ GroupRejection::OtherGroup { .. }) => Reply::text(421, why.to_string()),
        Rejection::NoSpace(limit) => no_space(limit),
        Rejection::Behind(error) | Rejection::Replica(error) => of_replica(error),
        Rejection::Damaged | Rejection::Corrupt => of_replica(ClientError::Damaged),
        Rejection::Stopped => Reply::text(500, "This member is stopping: use another one"),
        other => Reply::text(500, other.to_string()),
    }
}

/// Same as [`translate`], but tells a remote agent if it should try another member.
pub fn translate_for_agent(rejection: Rejection, is_write: bool) -> Reply {
    let may_have_written = is_write && rejection.is_outcome_unknown();
    let mut reply = translate(rejection, is_write);
    if reply.status == 500 && reply.limit.is_none() && !may_have_written {
        reply.status = relayed::UNAVAILABLE;
    }
    reply
}

/// Same as [`translate_for_agent`], for a publication. A lack of space lasts, as that of a full catalog does.
pub fn translate_for_publication(rejection: Rejection) -> Reply {
    let lacks_space = matches!(rejection, Rejection::NoSpace(_));
    let reply = translate_for_agent(rejection, true);
    if lacks_space { Reply { status: relayed::CONFLICT, ..reply } } else { reply }
}

/// Returns the response for [`Response::TooManyQueries`](super::Response::TooManyQueries).
pub fn too_many_queries() -> Reply {
    let why = "Too many blocking queries: use another member, or raise client-connections-max";
    Reply::text(429, why).at(Limit::Connections.name())
}

fn of_replica(error: ClientError) -> Reply {
    match error {
        ClientError::Damaged => Reply::text(500, "This member's data is damaged: use another member"),
        ClientError::Busy => {
            Reply::text(429, "Too many requests are waiting: try again later").at(Limit::Overload.name())
        }
        ClientError::TooLarge => {
            Reply::text(413, "The request is too large: split it").at(Limit::RequestSize.name())
        }
        ClientError::UnknownCommand => {
            Reply::text(501, "The cluster does not support this request yet: see `synod status`")
        }
        ClientError::DiskFull => no_space(SpaceLimit::DiskReserve),
        _ => Reply::text(500, "No cluster leader"),
    }
}

fn no_space(limit: SpaceLimit) -> Reply {
    Reply::text(500, "The cluster is out of space, and nothing was done: see `synod status`").at(limit.name())
}
