//! Redirection of requests to the leader.

use super::{Answer, Call};
use crate::host::Member;
use crate::net::http1::ApiError;
use http::StatusCode;
use http::header::{HeaderValue, LOCATION};
use std::time::Duration;
use synod_protocols::log::Role;
use tokio::time::{Instant, sleep};

/// Maximum time for which a request waits for a leader. That covers a leadership transfer. After a failure,
/// another member may serve the client sooner.
const ELECTION_WAIT: Duration = Duration::from_millis(500);
/// Pause before such a request is tried again.
const ELECTION_POLL: Duration = Duration::from_millis(10);

/// Repeats a request that did nothing for lack of a leader. A leader that is about to stop keeps its requests
/// until it can redirect them.
pub(super) async fn await_election(call: &Call, attempt: impl AsyncFn() -> Answer) -> Answer {
    let mut until = None;
    loop {
        let answer = attempt().await;
        let lacks_leader = answer.as_ref().is_err_and(|error| error.outcome().1 == "no-leader");
        if !lacks_leader || !call.target.starts_with("/v1/") || call.member().is_stopping() {
            return answer;
        }
        if Instant::now() >= *until.get_or_insert(Instant::now() + ELECTION_WAIT) {
            return answer;
        }
        sleep(ELECTION_POLL).await;
        while call.member().service().is_draining && call.member().log_status().role == Role::Leader {
            sleep(ELECTION_POLL).await;
            until = None;
        }
    }
}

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
