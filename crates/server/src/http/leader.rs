//! Redirection of requests to the leader.

use super::Call;
use crate::etcd::Member;
use crate::transport::http1::ApiError;
use http::StatusCode;
use http::header::{HeaderValue, LOCATION};
use synod_protocols::log::Role;

/// Succeeds on the leader. Other members respond with a redirect to the leader, which clients follow (`curl
/// --location`).
///
/// # Errors
/// The redirect, or an error if no leader or no address of it is known.
pub(super) fn redirect(member: &Member, call: &Call) -> Result<(), ApiError> {
    let status = member.log_status();
    if status.role == Role::Leader {
        return Ok(());
    }
    let unavailable = |code, why: String| Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, code, why));
    let Some(leader) = status.leader.filter(|leader| *leader != member.id) else {
        return unavailable(
            "no-leader",
            "no leader is known, so nothing was done: try again, or use another member".into(),
        );
    };
    let members = member.member_infos();
    let address = members.into_iter().find(|info| info.id == leader).and_then(|info| info.clients);
    let location = address.and_then(|at| {
        HeaderValue::from_str(&format!("{}://{at}{}", member.config.client_scheme(), call.target)).ok()
    });
    let Some(location) = location else {
        let why = format!(
            "{leader} is the leader, but this member does not know its address for clients: send the request \
             to {leader} directly"
        );
        return unavailable("no-leader-address", why);
    };
    let why = format!("{leader} is the leader: send the same request there (curl --location does)");
    Err(ApiError::new(StatusCode::TEMPORARY_REDIRECT, "not-leader", why).with_header(LOCATION, location))
}
