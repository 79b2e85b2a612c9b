//! Locks, claims and sequencers. `docs/how-to/locks.md` is the guide.
//!
//! Every member serves these routes. The lock `NAME` has the permissions of the prefix `NAME/` in the etcd
//! store, as etcd's lock of that name has.

use super::prelude::*;
use super::sagas::parse_wait;
use crate::member::Work;
use crate::member::http::CLAIMS;
use crate::member::http::context::parse_sequencer;
use crate::member::http::error::no_space;
use crate::member::http::lock_waiters::wait_for;
use crate::member::space::Records;
use bytes::Bytes;
use sha2::{Digest, Sha256};
use std::mem;
use std::time::Duration;
use synod_api::Text;
use synod_api::locks::{
    self as api, ClaimRequest, ClaimState, ClaimStatus, LockMode, LockPage, LockState, Released,
    ValidSequencer,
};
use synod_etcd::{Limit, prefix_end};
use synod_locks::{
    Claim, Command, Locks, Mode, Owner, Refusal, Sequencer, Status, Topic, check_name, mode_name,
    version_of_name,
};
use synod_replica::expiry::DRIFT_PPM;
use synod_replica::model::{DataModel, ModelError, locks};

/// Default time to live of a claim.
const TTL_MS: u64 = 10_000;
/// Maximum time for which a renewal waits for the lock. It then reports that the claim still waits.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Maximum number of waiting claims that are shown for a lock. The response says how to get the next ones.
const WAITING_SHOWN_MAX: usize = 100;
/// Size of the values in a page of locks at which the page ends, in bytes.
const PAGE_VALUE_BYTES_MAX: usize = 1 << 20;

const LOCK: Parameter =
    Parameter::path("lock", "Name of the lock. It has the permissions of the prefix `NAME/`.", "backup");
const CLAIM: Parameter = Parameter::path("claim", "Id of the claim.", "7");
const CHECKED: Parameter = Parameter::path("sequencer", "The sequencer.", "backup:exclusive:1:7");
const LIMIT: Parameter = Parameter::limit(50, 200);
const WAIT: Parameter =
    Parameter::query("wait-ms", "Time to wait for the lock: at most half the time to live, and 30 s.")
        .format(Format::Integer)
        .example("0");
const SINCE: Parameter = Parameter::query(
    "since",
    "Field `version` of an earlier response. Waits until the lock has another one.",
);
const SINCE_WAIT: Parameter = Parameter::query(
    "wait",
    "Longest wait for `since`, such as 500ms. The default is 30s, and at most 1m is used.",
);
const FAILED: Parameter =
    Parameter::query("failed", "True if the holder has failed, so that its lock-delay follows.")
        .format(Format::Boolean)
        .example("false");

routes!(
    /// Acquire a lock, or join its queue
    ///
    /// Without `queue`, a lock that is not available gets 409. An Idempotency-Key lasts as long as its claim.
    #[route(
        "POST /v1/locks/{lock}/claims",
        Access::Keys,
        any_member,
        without_space,
        parameters(&[LOCK, IDEMPOTENCY_KEY]),
        optional_body,
        example(r#"{"mode":"shared","ttl-ms":10000,"lock-delay-ms":0,"label":"host1","queue":false}"#),
        status(StatusCode::CREATED)
    )]
    fn claim(cx: &mut Context<'_, '_>, body: &ClaimRequest) -> Handled<ClaimStatus> {
        permit(cx, &cx.segment(&LOCK))?;
        let claim = Claim {
            lock: cx.segment(&LOCK).into_owned(),
            mode: match body.mode {
                LockMode::Exclusive => Mode::Exclusive,
                LockMode::Shared => Mode::Shared,
            },
            ttl_ms: body.ttl_ms.unwrap_or(TTL_MS),
            delay_ms: body.lock_delay_ms,
            label: body.label.clone(),
            value: body.value.clone().map(|value| value.0),
            key: cx.request.idempotency_key(cx.user())?.map(|key| key.id),
        };
        claim.check()?;
        if cx.replica.version() < version_of_name(&claim.lock) {
            let why = "the lock's name needs a finalized upgrade: run `synod upgrade finalize`, or use at \
                       most 256 ASCII characters without spaces";
            return Err(bad_request(ErrorCode::Name, why).into());
        }
        let value_bytes = claim.value.as_ref().map_or(0, Bytes::len);
        let growth = Growth::of_record(claim.lock.len() + claim.label.len() + value_bytes);
        cx.check_space_for(&cx.holder(), growth, Some(Records::Of(&CLAIMS))).map_err(no_space)?;

        let mut claiming = propose(cx, Command::Claim { claim, queues: body.queue });
        let mut renewal = None;
        Ok(Wait::new(move |cx| {
            let status = ready!(claiming.result(cx))?.as_ref().ok_or(Refusal::Unknown)?;
            // The lease of a retry has begun before this request.
            let remaining = match status.claim.key {
                Some(_) => ready!(begun(&mut renewal, || renew_new_claim(cx, status.id))?.poll(cx))?,
                None => Duration::from_millis(status.claim.ttl_ms),
            };
            Poll::Ready(Ok(describe_status(status.clone(), remaining)))
        }))
    }

    /// Renew a claim
    ///
    /// Holders and waiting claims need renewals. A claim that has ended gets 404.
    #[route(
        "POST /v1/locks/{lock}/claims/{claim}/renew",
        Access::Keys,
        any_member,
        without_space,
        parameters(&[LOCK, CLAIM, WAIT]),
        example_status(404)
    )]
    fn renew(cx: &mut Context<'_, '_>) -> Handled<ClaimStatus> {
        let wait = cx.query(&WAIT).unwrap_or("0").parse().map(Duration::from_millis);
        let wait =
            wait.map_err(|_| ApiError::malformed("`wait-ms` is invalid: use a number of milliseconds"))?;
        let id = find_permitted(cx)?.id;

        let mut renewal = lease_time(cx, id, true)?;
        let mut grant = None;
        Ok(Wait::new(move |cx| {
            let remaining = *ready!(renewal.result(cx))?;
            let deadline = cx.end_of_wait(wait.min(remaining / 2).min(WAIT_MAX));
            let is_held = |cx: &Context<'_, '_>| Ok(find_permitted(cx)?.sequencer.is_some());
            ready!(
                grant.get_or_insert_with(|| wait_for(cx, Topic::Claim(id), deadline, is_held)).result(cx)
            )?;
            cx.read(|cx| Ok(describe_status(find_permitted(cx)?, remaining)))
        }))
    }

    /// Release a lock, or leave its queue
    #[route(
        "DELETE /v1/locks/{lock}/claims/{claim}",
        Access::Keys,
        any_member,
        parameters(&[LOCK, CLAIM, FAILED]),
        example_status(404)
    )]
    fn release(cx: &mut Context<'_, '_>) -> Handled<Released> {
        let has_failed = cx.query(&FAILED).unwrap_or("false").parse();
        let has_failed =
            has_failed.map_err(|_| ApiError::malformed("`failed` is invalid: use true or false"))?;
        let id = find_permitted(cx)?.id.0;
        propose(cx, Command::Release { id, has_failed })
            .map(move |_, _| Ok(Released { released: id.to_string() }))
    }

    /// Show a claim with its remaining time
    #[route(
        "GET /v1/locks/{lock}/claims/{claim}",
        Access::Keys,
        linearizable,
        parameters(&[LOCK, CLAIM]),
        example_status(404)
    )]
    fn show_claim(cx: &mut Context<'_, '_>) -> Handled<ClaimStatus> {
        let status = find_permitted(cx)?;
        lease_time(cx, status.id, false)?.map(|_, remaining| Ok(describe_status(status, remaining)))
    }

    /// Check a sequencer
    ///
    /// Linearizable. A stale sequencer gets 409 with the code `sequencer-stale`, so that a careless client
    /// does not take it for valid.
    #[route(
        "GET /v1/sequencers/{sequencer}",
        Access::Keys,
        linearizable,
        parameters(&[CHECKED]),
        example_status(409)
    )]
    fn check(cx: &mut Context<'_, '_>) -> Handled<ValidSequencer> {
        let sequencer = parse_sequencer(&cx.segment(&CHECKED))?;
        permit(cx, &sequencer.lock)?;
        if !cx.state().locks().is_valid(&sequencer)? {
            let why = "the sequencer is stale: refuse the requests that come with it";
            return Err(conflict(ErrorCode::SequencerStale, why).into());
        }
        let Sequencer { lock, mode, generation, .. } = sequencer;
        done(ValidSequencer { lock, mode: in_api(mode_name(mode)), generation: generation.0.to_string() })
    }

    /// Show a lock, or wait for new holders
    ///
    /// Linearizable. Shows up to 100 claims that wait. With `since`, the response may come before a change,
    /// and may skip holders, so compare it with the previous one.
    #[route(
        "GET /v1/locks/{lock}",
        Access::Keys,
        linearizable,
        parameters(&[LOCK, AFTER, SINCE, SINCE_WAIT])
    )]
    fn show(cx: &mut Context<'_, '_>) -> Handled<api::Lock> {
        let name = cx.segment(&LOCK).into_owned();
        permit(cx, &name)?;
        let from = cx.query(&AFTER).unwrap_or("0").parse().map_err(|_| invalid_after())?;
        let wait = parse_wait(cx.query(&SINCE_WAIT).unwrap_or("30s"))?;
        let Some(since) = cx.query(&SINCE).map(str::to_owned) else {
            return done(describe_lock(cx.state().locks(), &name, Owner(from))?);
        };

        let deadline = cx.end_of_wait(wait);
        let has_changed = move |cx: &Context<'_, '_>| {
            let name = cx.segment(&LOCK);
            permit(cx, &name)?;
            Ok(version_of(locks::get(cx.state().locks().table(), name.as_bytes())?.as_ref()) != since)
        };
        let mut change = wait_for(cx, Topic::Lock(name.clone()), deadline, has_changed);
        Ok(Wait::new(move |cx| {
            ready!(change.result(cx))?;
            cx.read(|cx| Ok(describe_lock(cx.state().locks(), &name, Owner(from))?))
        }))
    }

    /// List the locks that are not free
    ///
    /// Shows those that the user may read. Reads this member's state, which may be stale.
    #[route("GET /v1/locks", Access::Keys, parameters(&[AFTER, LIMIT]))]
    fn list(cx: &mut Context<'_, '_>) -> Handled<LockPage> {
        let limit = cx.limit(&LIMIT)?;
        let mut last = cx.query(&AFTER).unwrap_or_default().to_owned();
        if !last.is_empty() {
            check_name(&last)?;
        }

        // A page ends only at a readable lock, because its position would reveal the name of another one.
        let mut page = Vec::new();
        let mut value_bytes = 0;
        Ok(Wait::new(move |cx| {
            let more = page.len() == limit || value_bytes >= PAGE_VALUE_BYTES_MAX;
            let following = ready!(cx.without_waiting(|cx| {
                let model = cx.state().locks();
                let first = locks::list(model.table(), format!("{last}\0").as_bytes(), 1)?.pop();
                let name =
                    first.filter(|_| !more).map(|(name, _)| String::from_utf8_lossy(&name).into_owned());
                name.map(|name| describe_lock(model, &name, Owner(0)).map(|lock| (name, lock))).transpose()
            }))?;
            let Some((name, lock)) = following else {
                return Poll::Ready(Ok(LockPage {
                    locks: mem::take(&mut page),
                    more,
                    next: more.then(|| last.clone()),
                }));
            };

            last = name;
            let (first, end) = range_of(&last);
            if cx.may_read(&first, &end) {
                let values = lock.holders.iter().chain(&lock.waiting).flat_map(|claim| &claim.value);
                value_bytes += values.map(|value| value.0.len()).sum::<usize>();
                page.push(lock);
            }
            cx.yield_now()
        }))
    }
);

/// Checks a lock's name, and the permission to read it or to change it.
fn permit(cx: &Context<'_, '_>, lock: &str) -> Result<(), Halt> {
    check_name(lock)?;
    // Names that are not UTF-8 would share a lock, because their bytes are replaced.
    if cx.request.values(&LOCK).any(|name| str::from_utf8(name).is_err()) {
        return Err(Refusal::Name.into());
    }
    let (first, end) = range_of(lock);
    let is_read = cx.request.route.is_read();
    let needed =
        || format!("the permission `{}` for the prefix `{lock}/`", if is_read { "read" } else { "write" });
    cx.permit(needed, |auth, user| match is_read {
        true => auth.check_read(user, &first, &end),
        false => auth.check_write(user, &first, &end),
    })
}

fn range_of(lock: &str) -> (Bytes, Bytes) {
    let prefix = Bytes::from(format!("{lock}/"));
    (prefix.clone(), prefix_end(&prefix))
}

/// Returns the claim in the path, if the user has the permission for its lock.
fn find_permitted(cx: &Context<'_, '_>) -> Result<Status, Halt> {
    let lock = cx.segment(&LOCK);
    permit(cx, &lock)?;
    let id = Owner(cx.segment(&CLAIM).parse().map_err(|_| Refusal::Unknown)?);
    Ok(cx.state().locks().status(id)?.filter(|status| status.claim.lock == lock).ok_or(Refusal::Unknown)?)
}

/// Proposes a claim or a release. Its only scan is the search for the first claim in the lock's queue.
fn propose(cx: &Context<'_, '_>, command: Command) -> Wait<Option<Status>> {
    let lock = cx.segment(&LOCK).into_owned();
    let mut proposal = None;
    Wait::new(move |cx| {
        let ticket = match proposal {
            Some(ticket) => ticket,
            None => {
                let trial = ready!(cx.measure(|cx| cx.state().locks().waiting(&lock, Owner(0), 1)));
                ready!(cx.declare(Work::Command(trial.work)));
                let mut request = requests::locks(&command);
                if matches!(command, Command::Claim { .. }) {
                    request = cx.allot(&CLAIMS, &cx.holder(), request);
                }
                *proposal.insert(cx.submit(request))
            }
        };
        Poll::Ready(Ok(ready!(cx.reply(ticket))??))
    })
}

/// Returns the time for which a claim lasts, from the moment at which the client sent its request.
fn lease_time(cx: &mut Context<'_, '_>, id: Owner, renews: bool) -> Handled<Duration> {
    cx.ask_replica(requests::lease(Locks::ID, id.0, renews)).map(move |_, time| {
        let time = time.ok_or(Refusal::Unknown)?;
        // The leader's count includes its allowance for drift.
        Ok(if renews { time.left } else { time.left.saturating_sub(time.granted * DRIFT_PPM / 1_000_000) })
    })
}

/// Renews a claim that this request may have made, so an error must not say that nothing was done.
fn renew_new_claim(cx: &mut Context<'_, '_>, id: Owner) -> Handled<Duration> {
    let mut renewal = lease_time(cx, id, true)?;
    Ok(Wait::new(move |cx| {
        renewal.poll(cx).map_err(|halt| match halt {
            Halt::Failed(error) if error.code != ErrorCode::ClaimUnknown => {
                ApiError::unknown_outcome("the leader has not confirmed the claim").into()
            }
            expired => expired,
        })
    }))
}

fn describe_claim(id: Owner, claim: Claim) -> api::Claim {
    api::Claim {
        id: id.0.to_string(),
        mode: in_api(mode_name(claim.mode)),
        label: claim.label,
        value: claim.value.map(Text),
        ttl_ms: claim.ttl_ms,
        lock_delay_ms: claim.delay_ms,
    }
}

fn describe_status(status: Status, remaining: Duration) -> ClaimStatus {
    ClaimStatus {
        claim: describe_claim(status.id, status.claim),
        state: if status.sequencer.is_some() { ClaimState::Held } else { ClaimState::Waiting },
        remaining_ms: millis(remaining),
        sequencer: status.sequencer.as_ref().map(Sequencer::to_string),
        generation: status.sequencer.map(|sequencer| sequencer.generation.0.to_string()),
    }
}

/// Describes a lock, with a page of its queue that begins at the claim `from`.
fn describe_lock(model: &Locks, name: &str, from: Owner) -> Result<api::Lock, ModelError> {
    let lock = locks::get(model.table(), name.as_bytes())?;
    let mut waiting = model.waiting(name, from, WAITING_SHOWN_MAX + 1)?;
    let next = waiting.get(WAITING_SHOWN_MAX).map(|next| next.0.to_string());
    waiting.truncate(WAITING_SHOWN_MAX);

    let claim = |id| model.claim(id).map(|claim| claim.map(|claim| describe_claim(id, claim))).transpose();
    Ok(api::Lock {
        lock: name.to_owned(),
        state: match &lock {
            None => LockState::Free,
            Some(lock) if lock.failed.is_empty() => LockState::Held,
            Some(_) => LockState::LockDelay,
        },
        version: version_of(lock.as_ref()),
        mode: lock.as_ref().map(|lock| in_api(mode_name(lock.mode))),
        generation: lock.as_ref().map(|lock| lock.generation.0.to_string()),
        holders: lock
            .into_iter()
            .flat_map(|lock| lock.holders)
            .filter_map(claim)
            .collect::<Result<_, _>>()?,
        waiting: waiting.into_iter().filter_map(claim).collect::<Result<_, _>>()?,
        more: next.is_some(),
        next,
    })
}

/// Returns a digest of a lock's state and holders, because a free lock has no record for a counter.
fn version_of(lock: Option<&locks::Lock>) -> String {
    let mut digest = Sha256::new();
    if let Some(lock) = lock {
        digest.update(lock.generation.0.to_be_bytes());
        digest.update([u8::from(lock.failed.is_empty())]);
        lock.holders.iter().for_each(|holder| digest.update(holder.0.to_be_bytes()));
    }
    digest.finalize()[..12].iter().map(|byte| format!("{byte:02x}")).collect()
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> ApiError {
        let (status, code) = match refusal {
            Refusal::Name => (StatusCode::BAD_REQUEST, ErrorCode::Name),
            Refusal::Ttl | Refusal::Delay | Refusal::Label | Refusal::Malformed => {
                (StatusCode::BAD_REQUEST, ErrorCode::Malformed)
            }
            Refusal::Value => (StatusCode::PAYLOAD_TOO_LARGE, ErrorCode::TooLarge),
            Refusal::Held => (StatusCode::CONFLICT, ErrorCode::LockHeld),
            Refusal::Delayed => (StatusCode::CONFLICT, ErrorCode::LockDelay),
            Refusal::TooMany => {
                return conflict(ErrorCode::TooMany, refusal.to_string()).at(Limit::Leases.name());
            }
            Refusal::KeyReused => (StatusCode::UNPROCESSABLE_ENTITY, ErrorCode::IdempotencyKeyReused),
            Refusal::Unknown => (StatusCode::NOT_FOUND, ErrorCode::ClaimUnknown),
            Refusal::Stale => (StatusCode::CONFLICT, ErrorCode::SequencerStale),
        };
        ApiError::new(status, code, refusal.to_string())
    }
}
