//! Locks with automatic renewal.
//!
//! The client counts its lease from the moment at which it sent the last successful renewal. The leader
//! counts from a later moment, so the client gives the lock up before it can pass on.

use crate::client::after;
use crate::request::Effect;
use crate::{Client, Error, Request, Result, new_key, segment};
use http::Method;
use rustix::time::{ClockId, clock_gettime};
use serde::de::IgnoredAny;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use synod_api::locks::{ClaimRequest, ClaimState, ClaimStatus, LockMode};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// Shortest lease. A shorter one leaves no time to renew it.
const TTL_MIN: Duration = Duration::from_secs(1);
/// Longest time for which one request waits in the queue.
const POLL_MAX: Duration = Duration::from_secs(10);
/// Interval at which the clock is read, because timers stop while the machine is suspended.
const TICK: Duration = Duration::from_millis(50);

/// Options of [`Client::lock`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockOptions {
    /// Default exclusive.
    pub mode: LockMode,
    /// Longest time in the queue. By default there is no limit.
    pub wait: Duration,
    /// Length of the lease, at least 1 s. Default 10 s.
    pub ttl: Duration,
    /// Time for which nobody gets the lock after it was lost or dropped, at most 60 s. Default none.
    pub lock_delay: Duration,
}

impl Default for LockOptions {
    fn default() -> LockOptions {
        LockOptions {
            mode: LockMode::Exclusive,
            wait: Duration::MAX,
            ttl: Duration::from_secs(10),
            lock_delay: Duration::ZERO,
        }
    }
}

/// Locks.
impl Client {
    /// Waits for a lock. Dropping the future leaves the queue.
    ///
    /// # Errors
    /// [`Error::Refused`] if the lock is not available in time, and those of [`Client::call`].
    pub async fn lock(&self, name: &str, options: LockOptions) -> Result<Lock> {
        if options.ttl < TTL_MIN {
            return Err(Error::Invalid(format!(
                "the lease is too short to be renewed: use at least {TTL_MIN:?}"
            )));
        }
        let deadline = after(options.wait);
        loop {
            match self.acquire(name, options, deadline).await {
                // The claim has expired in the queue.
                Err(error) if error.code() == Some("claim-unknown") && Instant::now() < deadline => {}
                result => return result,
            }
        }
    }

    async fn acquire(&self, name: &str, options: LockOptions, deadline: Instant) -> Result<Lock> {
        let claims = format!("/v1/locks/{}/claims", segment(name));
        let body = ClaimRequest {
            mode: options.mode,
            ttl_ms: Some(millis(options.ttl)),
            lock_delay_ms: millis(options.lock_delay),
            label: format!("pid {}", std::process::id()),
            value: None,
            queue: !options.wait.is_zero(),
        };
        // A claim whose response is lost expires by itself.
        let request =
            Request::new(Method::POST, &claims).json(&body).idempotency_key(&new_key()).effect(Effect::None);
        let mut lease = Lease { sent_ms: now_ms(), status: self.call(&request).await? };
        let claim = Claim {
            client: self.clone(),
            path: format!("{claims}/{}", lease.status.claim.id),
            ttl: options.ttl,
        };
        let mut guard = ReleaseOnDrop { claim: Some(claim.clone()), has_failed: false };

        // After a slow response, the holder would begin close to the end of its lease.
        while lease.status.state != ClaimState::Held || lease.is_due() {
            let grace = if lease.status.state == ClaimState::Held { self.timeout } else { Duration::ZERO };
            if Instant::now().checked_duration_since(deadline).is_some_and(|late| late >= grace) {
                guard.release(false).await;
                let message = format!("the lock `{name}` was not available in time: try again later");
                return Err(Error::Refused { status: 409, code: "lock-held".to_owned(), message });
            }
            claim.renew(&mut lease, (deadline - Instant::now()).min(options.ttl / 4).min(POLL_MAX)).await?;
        }

        let sequencer = lease.status.sequencer.clone().ok_or_else(|| Error::missing("sequencer"))?;
        let generation = lease.status.generation.as_ref().and_then(|generation| generation.parse().ok());
        let fencing_token = generation.ok_or_else(|| Error::missing("generation"))?;
        let validity = Arc::new(Validity { until_ms: lease.until_ms().into(), is_lost: false.into() });
        let renewals = tokio::spawn(claim.keep(lease, Arc::clone(&validity)));
        guard.has_failed = true;
        Ok(Lock { sequencer, fencing_token, validity, renewals, guard })
    }
}

/// A lock that this client has acquired. A task renews its lease.
///
/// Dropping it releases the lock in the background and starts its lock-delay, because the holder's requests
/// may still be in flight. After complete work, call [`Lock::release`].
#[derive(Debug)]
#[must_use = "dropping the lock releases it"]
pub struct Lock {
    sequencer: String,
    fencing_token: u64,
    validity: Arc<Validity>,
    renewals: JoinHandle<()>,
    guard: ReleaseOnDrop,
}

impl Lock {
    /// Returns the proof of this holder, for [`Client::with_sequencer`].
    pub fn sequencer(&self) -> &str {
        &self.sequencer
    }

    /// Returns a number that grows whenever the lock changes from free to held, for resources outside of
    /// Synod.
    pub fn fencing_token(&self) -> u64 {
        self.fencing_token
    }

    /// True if the lease lasts. It reads the clock, so it is right even just after a pause. A loss is final.
    pub fn is_held(&self) -> bool {
        self.validity.lasts()
    }

    /// Waits until the lock may pass to another client.
    pub async fn lost(&self) {
        while self.is_held() {
            sleep(TICK).await;
        }
    }

    /// Releases the lock. If no member responds, it expires.
    ///
    /// # Errors
    /// [`Error::LockLost`] if it was not held until now.
    pub async fn release(mut self) -> Result<()> {
        let is_held = self.is_held();
        self.renewals.abort();
        self.guard.release(!is_held).await;
        if is_held { Ok(()) } else { Err(Error::LockLost) }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.renewals.abort();
    }
}

/// The holder's knowledge of its lease.
#[derive(Debug)]
struct Validity {
    until_ms: AtomicU64,
    is_lost: AtomicBool,
}

impl Validity {
    fn lasts(&self) -> bool {
        let is_over = now_ms() >= self.until_ms.load(Ordering::Relaxed);
        !(self.is_lost.fetch_or(is_over, Ordering::Relaxed) || is_over)
    }
}

/// A response about a claim, with the time at which its request was sent.
struct Lease {
    sent_ms: u64,
    status: ClaimStatus,
}

impl Lease {
    fn is_due(&self) -> bool {
        now_ms() >= self.sent_ms + self.status.remaining_ms / 3
    }

    /// The last tenth covers clock drift, and the time that the holder needs to stop its work.
    fn until_ms(&self) -> u64 {
        self.sent_ms + self.status.remaining_ms / 10 * 9
    }
}

/// A place in a lock's queue, which becomes the lock.
#[derive(Clone, Debug)]
struct Claim {
    client: Client,
    path: String,
    ttl: Duration,
}

impl Claim {
    async fn keep(self, mut lease: Lease, validity: Arc<Validity>) {
        while validity.lasts() {
            if !lease.is_due() {
                sleep(TICK).await;
            } else if self.renew(&mut lease, Duration::ZERO).await.is_ok() {
                validity.until_ms.fetch_max(lease.until_ms(), Ordering::Relaxed);
            } else {
                validity.is_lost.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Tries briefly, so that a silent member leaves time to ask another one. Fails if the cluster refuses.
    async fn renew(&self, lease: &mut Lease, wait: Duration) -> Result<()> {
        let sent_ms = now_ms();
        let request = Request::new(Method::POST, format!("{}/renew?wait-ms={}", self.path, millis(wait)));
        match self
            .client
            .call_until(&request.effect(Effect::None).wait(wait), after(wait + self.ttl / 5))
            .await
        {
            Ok(status) => *lease = Lease { sent_ms, status },
            Err(Error::Unavailable(_)) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn release(self, has_failed: bool) {
        let request =
            Request::new(Method::DELETE, format!("{}?failed={has_failed}", self.path)).effect(Effect::None);
        // Ignore errors: the claim has ended, or expires.
        let _ =
            self.client.call_until::<IgnoredAny>(&request, after(self.ttl.min(self.client.timeout))).await;
    }
}

#[derive(Debug)]
struct ReleaseOnDrop {
    claim: Option<Claim>,
    has_failed: bool,
}

impl ReleaseOnDrop {
    async fn release(&mut self, has_failed: bool) {
        if let Some(claim) = self.claim.take() {
            claim.release(has_failed).await;
        }
    }
}

impl Drop for ReleaseOnDrop {
    fn drop(&mut self) {
        // Without a runtime, the claim expires.
        if let Some((claim, runtime)) = self.claim.take().zip(Handle::try_current().ok()) {
            runtime.spawn(claim.release(self.has_failed));
        }
    }
}

/// Returns monotonic milliseconds, including the time for which the machine was suspended.
fn now_ms() -> u64 {
    #[cfg(not(target_vendor = "apple"))]
    let time = clock_gettime(ClockId::Boottime);
    #[cfg(target_vendor = "apple")]
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec.unsigned_abs() * 1_000 + time.tv_nsec.unsigned_abs() / 1_000_000
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
