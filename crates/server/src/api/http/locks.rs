//! Locks, claims and sequencers. `docs/locks.md` is the guide.
//!
//! Every member serves these routes. The lock `NAME` has the permissions of the prefix `NAME/` in the etcd
//! store, as etcd's lock of that name has.

#[cfg(test)]
pub(super) mod document;

use super::level::bad_request;
use super::store::{may_read, page, unreadable};
use super::{Answer, Call, access, idempotency, space};
use crate::net::grpc::SEQUENCER;
use crate::net::http1::{ApiError, json_response};
use bytes::Bytes;
use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;
use synod_etcd::{Limit, prefix_end};
use synod_locks::{Claim, Command, Lock, Locks, Mode, Owner, Refusal, Sequencer, Status};
use synod_locks::{check_name, mode_name};
use synod_replica::expiry::DRIFT_PPM;
use synod_replica::model::{DataModel, ModelError, locks};
use synod_replica::{Outcome, Request};
use synod_runtime::os::clock;
use synod_service::Response;
use tokio::task::yield_now;
use tokio::time::sleep;

/// Default time to live of a claim.
const TTL_MS: u64 = 10_000;
/// Maximum time for which a renewal waits for the lock. It then reports that the claim still waits.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Interval at which such a renewal looks at its claim, if the log has advanced.
const WAIT_POLL: Duration = Duration::from_millis(20);
/// Default and maximum number of locks in a page.
const PAGE: (usize, usize) = (50, 200);
/// Maximum number of waiting claims that are shown for a lock. The response says how to get the next ones.
const WAITING_SHOWN_MAX: usize = 100;

const FORM: &str = r#"{"mode":"exclusive","ttl-ms":10000,"lock-delay-ms":0,"label":"host1","queue":false}"#;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
struct ClaimForm {
    mode: ModeForm,
    ttl_ms: Option<u64>,
    lock_delay_ms: u64,
    label: String,
    queue: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ModeForm {
    #[default]
    Exclusive,
    Shared,
}

/// Makes a claim.
pub(super) async fn claim(call: &Call) -> Answer {
    let lock = permit(call, call.parameter("lock")).await?;
    space::require(call)?;
    let form: ClaimForm = if call.body.is_empty() { ClaimForm::default() } else { call.json(FORM)? };
    let claim = Claim {
        lock: lock.to_owned(),
        mode: match form.mode {
            ModeForm::Exclusive => Mode::Exclusive,
            ModeForm::Shared => Mode::Shared,
        },
        ttl_ms: form.ttl_ms.unwrap_or(TTL_MS),
        delay_ms: form.lock_delay_ms,
        label: form.label,
        key: idempotency::key_of(call)?.map(|key| key.id),
    };
    claim.check()?;
    if !call.member().state().locks().has_room(&claim, call.member().config.leases_max).map_err(unreadable)? {
        let why = "the cluster has too many claims on locks: release some, or try again later";
        return Err(ApiError::new(StatusCode::CONFLICT, "too-many", why).at(Limit::Leases.name()));
    }
    let status =
        propose(call, Command::Claim { claim, queues: form.queue }).await?.ok_or(Refusal::Unknown)?;
    let mut remaining = Duration::from_millis(status.claim.ttl_ms);
    // The lease of a repetition has begun before this request.
    if status.claim.key.is_some() {
        remaining = lease_time(call, status.id, true).await?;
    }
    Ok(json_response(StatusCode::CREATED, &shown_status(&status, remaining)))
}

/// Renews a claim, and waits until it has the lock if the request asks for that.
pub(super) async fn renew(call: &Call) -> Answer {
    let wait = call.query("wait-ms").unwrap_or("0").parse().map(Duration::from_millis);
    let wait = wait.map_err(|_| ApiError::malformed("`wait-ms` is invalid: use a number of milliseconds"))?;
    permit(call, call.parameter("lock")).await?;
    let member = call.member();
    let mut status = find(call)?;
    let remaining = lease_time(call, status.id, true).await?;
    let until = clock::now() + wait.min(remaining / 2).min(WAIT_MAX);
    let mut seen = None;
    loop {
        if seen.replace(member.applied_index()) != Some(member.applied_index()) {
            permit(call, call.parameter("lock")).await?;
            status = find(call)?;
        }
        if status.sequencer.is_some() || clock::now() >= until || member.is_stopping() {
            return Ok(json_response(StatusCode::OK, &shown_status(&status, remaining)));
        }
        sleep(WAIT_POLL).await;
    }
}

/// Shows a claim with its remaining time.
pub(super) async fn show_claim(call: &Call) -> Answer {
    access::catch_up(call).await?;
    permit(call, call.parameter("lock")).await?;
    let status = find(call)?;
    Ok(json_response(StatusCode::OK, &shown_status(&status, lease_time(call, status.id, false).await?)))
}

/// Ends a claim.
pub(super) async fn release(call: &Call) -> Answer {
    let has_failed = call.query("failed").unwrap_or("false").parse();
    let has_failed = has_failed.map_err(|_| ApiError::malformed("`failed` is invalid: use true or false"))?;
    permit(call, call.parameter("lock")).await?;
    let id = find(call)?.id.0;
    propose(call, Command::Release { id, has_failed }).await?;
    Ok(json_response(StatusCode::OK, &json!({"released": id.to_string()})))
}

/// Checks a sequencer. A stale one is an error, so that a careless client does not take it for valid.
pub(super) async fn check(call: &Call) -> Answer {
    let sequencer = parse(call.parameter("sequencer").as_bytes())?;
    access::catch_up(call).await?;
    permit(call, &sequencer.lock).await?;
    if !call.member().state().locks().is_valid(&sequencer).map_err(unreadable)? {
        let why = "the sequencer is stale: refuse the requests that come with it";
        return Err(ApiError::new(StatusCode::CONFLICT, "sequencer-stale", why));
    }
    let Sequencer { lock, mode, generation, .. } = sequencer;
    let valid = json!({"lock": lock, "mode": mode_name(mode), "generation": generation.0.to_string()});
    Ok(json_response(StatusCode::OK, &valid))
}

/// Shows a lock.
pub(super) async fn show(call: &Call) -> Answer {
    access::catch_up(call).await?;
    let name = permit(call, call.parameter("lock")).await?;
    let from = call.query("after").unwrap_or("0").parse().map_err(|_| super::store::invalid_after())?;
    let shown = shown_lock(call.member().state().locks(), name, Owner(from)).map_err(unreadable)?;
    Ok(json_response(StatusCode::OK, &shown))
}

/// Lists the locks that are not free, and that the user may read. It needs no quorum, and may be stale.
pub(super) async fn list(call: &Call) -> Answer {
    let limit = call.limit(PAGE.0, PAGE.1)?;
    let member = call.member();
    let mut last = call.query("after").unwrap_or_default().to_owned();
    let mut shown = Vec::new();
    if !last.is_empty() {
        check_name(&last)?;
    }
    // A page ends only at a readable lock, because its position would reveal the name of another one.
    while shown.len() < limit {
        let next = locks::list(member.state().locks().table(), format!("{last}\0").as_bytes(), 1);
        let Some((name, _)) = next.map_err(unreadable)?.pop() else {
            return page(json!({"locks": shown}), None);
        };
        last = String::from_utf8_lossy(&name).into_owned();
        let (first, end) = range_of(&last);
        if may_read(call, &first, &end) {
            shown.push(shown_lock(member.state().locks(), &last, Owner(0)).map_err(unreadable)?);
        }
        yield_now().await;
    }
    page(json!({"locks": shown}), Some(last))
}

/// Returns the [guard](Sequencer::guard) of the sequencer on which a write depends. Empty without one.
pub(super) fn guard(call: &Call) -> Result<Bytes, ApiError> {
    match call.headers.get_all(SEQUENCER).iter().collect::<Vec<_>>()[..] {
        [] => Ok(Bytes::new()),
        [sequencer] => Ok(parse(sequencer.as_bytes())?.guard()),
        _ => Err(bad_request("sequencer", "the request has several sequencers: send one".into())),
    }
}

/// Refuses a request with a sequencer that its route would ignore.
pub(super) fn require_guarded(call: &Call) -> Result<(), ApiError> {
    let (method, path) = call.route.name.split_once(' ').unwrap_or_default();
    let is_guarded =
        matches!(path, "/v1/transactions" | "/v1/sagas") || path.starts_with("/v1/keyspaces/{keyspace}/");
    if call.headers.contains_key(SEQUENCER) && (method == Method::GET || !is_guarded) {
        let why = "only writes, transactions and new sagas can depend on a sequencer: omit Synod-Sequencer";
        return Err(bad_request("sequencer-not-here", why.into()));
    }
    Ok(())
}

fn parse(text: &[u8]) -> Result<Sequencer, ApiError> {
    Sequencer::try_from(text).map_err(|why| bad_request("sequencer", why.to_string()))
}

/// Checks a lock's name, and the permission to read it or to change it.
async fn permit<'a>(call: &Call, lock: &'a str) -> Result<&'a str, ApiError> {
    check_name(lock)?;
    let (first, end) = range_of(lock);
    let is_read = call.method == Method::GET;
    let needed =
        || format!("the permission `{}` for the prefix `{lock}/`", if is_read { "read" } else { "write" });
    access::permit(call, &needed, &|auth, user| match is_read {
        true => auth.check_read(user, &first, &end),
        false => auth.check_write(user, &first, &end),
    })
    .await?;
    Ok(lock)
}

fn range_of(lock: &str) -> (Bytes, Bytes) {
    let prefix = Bytes::from(format!("{lock}/"));
    (prefix.clone(), prefix_end(&prefix))
}

/// Returns the claim in the path. This member must have caught up.
fn find(call: &Call) -> Result<Status, ApiError> {
    let id = Owner(call.parameter("claim").parse().map_err(|_| Refusal::Unknown)?);
    let status = call.member().state().locks().status(id).map_err(unreadable)?;
    Ok(status.filter(|status| status.claim.lock == call.parameter("lock")).ok_or(Refusal::Unknown)?)
}

async fn propose(call: &Call, command: Command) -> Result<Option<Status>, ApiError> {
    match call.member().request(Request::Command(command.to_log())).await? {
        Outcome::Applied { response: Response::Locks(response), .. } => Ok(response?),
        _ => unreachable!("a command about locks is answered in kind"),
    }
}

/// Returns the time for which a claim lasts, from the moment at which the client sent its request.
async fn lease_time(call: &Call, id: Owner, renews: bool) -> Result<Duration, ApiError> {
    match call.member().request(Request::Lease { model: Locks::ID, lease: id.0, renews }).await? {
        Outcome::Lease(Some(time)) if renews => Ok(time.left),
        // The leader's count includes its allowance for drift.
        Outcome::Lease(Some(time)) => Ok(time.left.saturating_sub(time.granted * DRIFT_PPM / 1_000_000)),
        Outcome::Lease(None) => Err(Refusal::Unknown.into()),
        _ => unreachable!("a request about a lease is answered in kind"),
    }
}

fn shown_claim(id: Owner, claim: &Claim) -> Value {
    json!({
        "claim": id.0.to_string(), "mode": mode_name(claim.mode), "label": claim.label,
        "ttl-ms": claim.ttl_ms, "lock-delay-ms": claim.delay_ms,
    })
}

fn shown_status(status: &Status, remaining: Duration) -> Value {
    let mut shown = shown_claim(status.id, &status.claim);
    shown["state"] = if status.sequencer.is_some() { "held" } else { "waiting" }.into();
    shown["remaining-ms"] = (remaining.as_millis() as u64).into();
    if let Some(sequencer) = &status.sequencer {
        shown["sequencer"] = sequencer.to_string().into();
        shown["generation"] = sequencer.generation.0.to_string().into();
    }
    shown
}

/// Describes a lock, with a page of its queue that begins at the claim `from`.
fn shown_lock(model: &Locks, name: &str, from: Owner) -> Result<Value, ModelError> {
    let Some(Lock { mode, generation, holders, failed }) = locks::get(model.table(), name.as_bytes())? else {
        return Ok(json!({"lock": name, "state": "free", "holders": [], "waiting": [], "more": false}));
    };
    let claims = |ids: Vec<Owner>| -> Result<Value, ModelError> {
        ids.into_iter().map(|id| Ok(model.claim(id)?.map(|claim| shown_claim(id, &claim)))).collect()
    };
    let mut waiting = model.waiting(name, from, WAITING_SHOWN_MAX + 1)?;
    let next = waiting.get(WAITING_SHOWN_MAX).copied();
    waiting.truncate(WAITING_SHOWN_MAX);

    let mut shown = json!({
        "lock": name, "state": if failed.is_empty() { "held" } else { "lock-delay" },
        "mode": mode_name(mode), "generation": generation.0.to_string(),
        "holders": claims(holders)?, "waiting": claims(waiting)?, "more": next.is_some(),
    });
    if let Some(next) = next {
        shown["next"] = next.0.to_string().into();
    }
    Ok(shown)
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> ApiError {
        let (status, code) = match refusal {
            Refusal::Name => (StatusCode::BAD_REQUEST, "name"),
            Refusal::Ttl | Refusal::Delay | Refusal::Label | Refusal::Malformed => {
                (StatusCode::BAD_REQUEST, "malformed")
            }
            Refusal::Held => (StatusCode::CONFLICT, "lock-held"),
            Refusal::Delayed => (StatusCode::CONFLICT, "lock-delay"),
            Refusal::KeyReused => (StatusCode::UNPROCESSABLE_ENTITY, "idempotency-key-reused"),
            Refusal::Unknown => (StatusCode::NOT_FOUND, "claim-unknown"),
            Refusal::Stale => (StatusCode::CONFLICT, "sequencer-stale"),
        };
        ApiError::new(status, code, refusal.to_string())
    }
}
