//! `GET /top`: the busiest clients and keys of all members of this group.

use super::reports::{self, PeerRequest};
use crate::host::{Runtime, services};
use futures_util::future::join_all;
use http::StatusCode;
use synod_api::activity::{MemberLoad, Top};
use synod_protocols::NodeId;
use synod_runtime::os::clock;
use synod_service::member::activity::merge;
use synod_service::member::http::Response;

/// Collects the load of all members that this one reaches.
pub(super) async fn collect(member: &Runtime) -> Response {
    let parts = join_all(member.members().into_iter().map(|it| fetch(member, it.id))).await;
    Response::json(StatusCode::OK, merge(parts))
}

/// Returns this member's load.
pub(super) fn report(member: &Runtime) -> Top {
    let name = &member.config.name;
    let own = MemberLoad { name: name.clone(), sample: member.service().http.history.latest() };
    Top { members: vec![own], ..services(member).activity.top(clock::now(), name) }
}

async fn fetch(member: &Runtime, id: NodeId) -> Top {
    if id == member.id {
        return report(member);
    }
    let missing = |_| Top { missing: vec![member.name_of(id)], ..Top::default() };
    reports::report(member, id, &PeerRequest::Top).await.unwrap_or_else(missing)
}
