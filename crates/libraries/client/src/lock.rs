//! Locks with automatic renewal, and their values.
//!
//! The client counts its lease from the moment at which it sent the last successful renewal. The leader
//! counts from a later moment, so the client gives the lock up before it can pass on. [`Estimate`] decides.

use crate::client::after;
use crate::request::{Effect, millis};
use crate::watch::{Source, follow};
use crate::{Client, Error, ErrorCode, Request, Result, Text, new_key, segment};
use futures_util::Stream;
use http::Method;
use rustix::time::{ClockId, clock_gettime};
use serde::de::IgnoredAny;
use std::process;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use synod_api::lease::{Estimate, Standing};
use synod_api::locks::{self, ClaimRequest, ClaimState, ClaimStatus, LockMode};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// Shortest lease. A shorter one leaves no time to renew it.
const TTL_MIN: Duration = Duration::from_secs(1);
/// Longest time for which one request waits in the queue.
const POLL_MAX: Duration = Duration::from_secs(10);
/// Longest interval at which the clock is read, because timers stop while the machine is suspended.
const TICK: Duration = Duration::from_millis(50);
/// Pause after an error that the call has not retried itself.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Options of [`Client::lock`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockOptions {
    /// Default exclusive.
    pub mode: LockMode,
    /// Data for those who read the lock, such as the address of an elected leader. At most 4 KiB.
    pub value: Option<Text>,
    /// Description of this client for operators. The default is its process id.
    pub label: Option<String>,
    /// Longest time in the queue. By default there is no limit.
    pub wait: Duration,
    /// Length of the lease, at least 1 s. Default 10 s.
    pub ttl: Duration,
    /// Time for which nobody gets the lock after it was lost or dropped, at most 60 s. Default none.
    pub lock_delay: Duration,
    /// Time for which a lease that was not renewed is in [`Standing::Jeopardy`], and may turn out to have
    /// survived. By default there is none, so a loss is final.
    pub grace: Duration,
}

impl Default for LockOptions {
    fn default() -> LockOptions {
        LockOptions {
            mode: LockMode::Exclusive,
            value: None,
            label: None,
            wait: Duration::MAX,
            ttl: Duration::from_secs(10),
            lock_delay: Duration::ZERO,
            grace: Duration::ZERO,
        }
    }
}

/// A client that holds a lock, as others see it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// Id of its claim.
    pub claim: String,
    /// Its [`LockOptions::value`].
    pub value: Option<Text>,
    /// Its [`Lock::fencing_token`].
    pub fencing_token: u64,
}

/// Locks.
impl Client {
    /// Waits for a lock. Dropping the future leaves the queue.
    ///
    /// # Errors
    /// [`Error::Refused`] if the lock is not available in time, and those of [`Client::call`].
    pub async fn lock(&self, name: &str, options: LockOptions) -> Result<Lock> {
        self.claim(name, options).await?.acquire().await
    }

    /// Joins the queue of a lock, without waiting. It is the first half of [`Client::lock`].
    ///
    /// # Errors
    /// As [`Client::lock`].
    pub async fn claim(&self, name: &str, options: LockOptions) -> Result<Claim> {
        if options.ttl < TTL_MIN {
            return Err(Error::Invalid(format!(
                "the TTL is too short to be renewed: use at least {TTL_MIN:?}"
            )));
        }
        let deadline = after(options.wait);
        let mut claim =
            Claim { client: self.without_sequencer(), name: name.to_owned(), options, deadline, place: None };
        claim.place = Some(claim.join().await?);
        Ok(claim)
    }

    /// Returns the holders of a lock, oldest first. An exclusive lock has at most one: the elected leader.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn holders(&self, name: &str) -> Result<Vec<Holder>> {
        Ok(WatchedLock::new(self, name).read(None).await?.0)
    }

    /// Returns the holders of a lock now, and again whenever they have changed. The stream behaves like that
    /// of [`Keyspace::watch`](crate::Keyspace::watch).
    pub fn watch_holders(
        &self,
        name: &str,
    ) -> impl Stream<Item = Result<Vec<Holder>>> + Send + Unpin + use<> {
        follow(WatchedLock::new(self, name))
    }

    /// True if the holder with this [sequencer](Lock::sequencer) still has its lock.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn check_sequencer(&self, sequencer: &str) -> Result<bool> {
        let request = Request::new(Method::GET, format!("/v1/sequencers/{}", segment(sequencer)));
        match self.call::<IgnoredAny>(&request).await {
            Err(error) if error.code() == Some(ErrorCode::SequencerStale) => Ok(false),
            checked => checked.map(|_| true),
        }
    }
}

/// A request for a lock. It keeps its place only during [`Claim::acquire`], and dropping it leaves the queue.
#[derive(Debug)]
#[must_use = "dropping the claim leaves the queue"]
pub struct Claim {
    client: Client,
    name: String,
    options: LockOptions,
    deadline: Instant,
    /// `None` after it has expired in the queue.
    place: Option<Place>,
}

impl Claim {
    /// True if others are ahead of it.
    pub fn is_waiting(&self) -> bool {
        self.place.as_ref().is_none_or(|place| place.status.state == ClaimState::Waiting)
    }

    /// Waits for the lock. Dropping the future does not give up the claim.
    ///
    /// # Errors
    /// As [`Client::lock`].
    pub async fn acquire(&mut self) -> Result<Lock> {
        loop {
            // After a slow response, the holder would begin close to the end of its lease.
            let is_granted = !self.is_waiting();
            if let Some(place) = self.place.take_if(|place| is_granted && now() < place.estimate.renew_at()) {
                return Lock::start(place);
            }

            let extra_time = if is_granted { self.client.timeout } else { Duration::ZERO };
            if Instant::now().checked_duration_since(self.deadline).is_some_and(|late| late >= extra_time) {
                self.withdraw().await;
                let message = format!("the lock `{}` was not available in time: try again later", self.name);
                return Err(Error::Refused { status: 409, code: ErrorCode::LockHeld, message });
            }

            match self.keep_place().await {
                Ok(()) | Err(Error::Unavailable(_)) => {}
                Err(Error::OutcomeUnknown(_)) => sleep(RETRY_PAUSE).await,
                Err(error) if error.code() == Some(ErrorCode::ClaimUnknown) => self.place = None,
                Err(error) => return Err(error),
            }
        }
    }

    /// Leaves the queue, and waits until the cluster knows. If no member responds, the claim expires.
    pub async fn withdraw(&mut self) {
        if let Some(mut place) = self.place.take() {
            place.guard.release(false).await;
        }
    }

    async fn keep_place(&mut self) -> Result<()> {
        let Some(place) = &mut self.place else {
            self.place = Some(self.join().await?);
            return Ok(());
        };
        let wait = (self.deadline - Instant::now()).min(self.options.ttl / 4).min(POLL_MAX);
        let sent = now();
        place.status = place.guard.lease.renew(wait).await?;
        place.estimate = Estimate::new(sent, remaining(&place.status), self.options.grace);
        Ok(())
    }

    async fn join(&self) -> Result<Place> {
        let LockOptions { mode, value, label, wait, ttl, lock_delay, grace } = self.options.clone();
        let body = ClaimRequest {
            mode,
            ttl_ms: Some(millis(ttl)),
            lock_delay_ms: millis(lock_delay),
            label: label.unwrap_or_else(|| format!("pid {}", process::id())),
            value,
            queue: !wait.is_zero(),
        };
        let claims = format!("/v1/locks/{}/claims", segment(&self.name));
        let request = Request::new(Method::POST, &claims).json(&body).idempotency_key(&new_key());
        let client = self.client.clone();

        // The task outlives a dropped future, and then drops the place. Otherwise nobody would release it.
        let joined = tokio::spawn(async move {
            let sent = now();
            let status: ClaimStatus = client.call(&request).await?;
            let lease = Lease { client, path: format!("{claims}/{}", status.claim.id), ttl };
            let guard =
                ReleaseOnDrop { lease, process: process::id(), has_failed: false, is_released: false };
            Ok(Place { estimate: Estimate::new(sent, remaining(&status), grace), status, guard })
        });
        joined.await.unwrap_or_else(|why| Err(Error::OutcomeUnknown(why.to_string())))
    }
}

/// A claim that the cluster has confirmed.
#[derive(Debug)]
struct Place {
    status: ClaimStatus,
    estimate: Estimate,
    guard: ReleaseOnDrop,
}

/// A lock that this client has acquired. A task renews its lease. The child of a `fork` does not hold it.
///
/// Dropping it releases the lock in the background and starts its lock-delay, because the holder's requests
/// may still be in flight. After complete work, call [`Lock::release`].
#[derive(Debug)]
#[must_use = "dropping the lock releases it"]
pub struct Lock {
    sequencer: String,
    fencing_token: u64,
    estimate: SharedEstimate,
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

    /// True if the lease lasts. It reads the clock, so it is right even just after a pause.
    pub fn is_held(&self) -> bool {
        self.standing() == Standing::Safe
    }

    /// Waits until the lock may pass to another client.
    pub async fn lost(&self) {
        self.changed(Standing::Safe).await;
    }

    /// Like [`Lock::is_held`], but tells jeopardy from a final loss. See [`LockOptions::grace`].
    pub fn standing(&self) -> Standing {
        if self.guard.is_inherited() { Standing::Expired } else { self.estimate.standing() }
    }

    /// Waits until the standing is another one than `known`, and returns it.
    pub async fn changed(&self, known: Standing) -> Standing {
        loop {
            let pause = match self.standing() {
                standing if standing != known => return standing,
                Standing::Safe => self.estimate.lock().jeopardy_at().saturating_sub(now()).min(TICK),
                _ => TICK,
            };
            sleep(pause).await;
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

    /// Releases the lock after work that has failed, which starts its lock-delay. Unlike dropping, it waits
    /// until the cluster knows.
    pub async fn abandon(mut self) {
        self.renewals.abort();
        self.guard.release(true).await;
    }

    fn start(Place { status, estimate, mut guard }: Place) -> Result<Lock> {
        let sequencer = status.sequencer.ok_or_else(|| Error::missing("sequencer"))?;
        let fencing_token = parse_generation(status.generation.as_deref())?;
        let estimate = SharedEstimate(Arc::new(Mutex::new(estimate)));
        let renewals = tokio::spawn(guard.lease.clone().keep(estimate.clone()));
        guard.has_failed = true;
        Ok(Lock { sequencer, fencing_token, estimate, renewals, guard })
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.renewals.abort();
    }
}

#[derive(Clone, Debug)]
struct SharedEstimate(Arc<Mutex<Estimate>>);

impl SharedEstimate {
    /// Returns the standing. Once that is expired, a late renewal no longer changes it.
    fn standing(&self) -> Standing {
        let mut estimate = self.lock();
        let standing = estimate.standing(now());
        if standing == Standing::Expired {
            estimate.on_renewal(now(), None);
        }
        standing
    }

    fn lock(&self) -> MutexGuard<'_, Estimate> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The lease of a claim.
#[derive(Clone, Debug)]
struct Lease {
    client: Client,
    path: String,
    ttl: Duration,
}

impl Lease {
    async fn keep(self, estimate: SharedEstimate) {
        while estimate.standing() != Standing::Expired {
            let sent = now();
            let pause = estimate.lock().renew_at().saturating_sub(sent);
            if !pause.is_zero() {
                sleep(pause.min(TICK)).await;
                continue;
            }
            match self.renew(Duration::ZERO).await {
                Ok(status) => estimate.lock().on_renewal(sent, Some(remaining(&status))),
                Err(error) if error.code() == Some(ErrorCode::ClaimUnknown) => {
                    estimate.lock().on_renewal(sent, None)
                }
                Err(Error::Unavailable(_)) => {}
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Tries briefly, so that a silent member leaves time to ask another one.
    async fn renew(&self, wait: Duration) -> Result<ClaimStatus> {
        let request = Request::new(Method::POST, format!("{}/renew?wait-ms={}", self.path, millis(wait)));
        self.client.call_until(&request.effect(Effect::None).wait(wait), after(wait + self.ttl / 5)).await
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
    lease: Lease,
    /// Id of the process that has made the claim.
    process: u32,
    has_failed: bool,
    is_released: bool,
}

impl ReleaseOnDrop {
    /// True in the child of a `fork`, which must leave the claim to its parent.
    fn is_inherited(&self) -> bool {
        self.process != process::id()
    }

    /// If the future is dropped, the release continues in the background.
    async fn release(&mut self, has_failed: bool) {
        self.has_failed = has_failed;
        if !self.is_inherited() {
            self.lease.clone().release(has_failed).await;
        }
        self.is_released = true;
    }
}

impl Drop for ReleaseOnDrop {
    fn drop(&mut self) {
        // Without a runtime, the claim expires.
        if !self.is_released
            && !self.is_inherited()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(self.lease.clone().release(self.has_failed));
        }
    }
}

struct WatchedLock {
    client: Client,
    request: Request,
}

impl WatchedLock {
    fn new(client: &Client, name: &str) -> WatchedLock {
        let request = Request::new(Method::GET, format!("/v1/locks/{}", segment(name)));
        WatchedLock { client: client.clone(), request }
    }
}

impl Source for WatchedLock {
    type State = Vec<Holder>;

    async fn read(&mut self, since: Option<&str>) -> Result<(Self::State, String)> {
        let lock: locks::Lock = self.client.read_since(self.request.clone(), since).await?;
        let holder = |claim: locks::Claim| {
            let fencing_token = parse_generation(lock.generation.as_deref())?;
            Ok(Holder { claim: claim.id, value: claim.value, fencing_token })
        };
        Ok((lock.holders.into_iter().map(holder).collect::<Result<_>>()?, lock.version))
    }
}

fn parse_generation(text: Option<&str>) -> Result<u64> {
    text.and_then(|text| text.parse().ok()).ok_or_else(|| Error::missing("generation"))
}

fn remaining(status: &ClaimStatus) -> Duration {
    Duration::from_millis(status.remaining_ms)
}

/// Returns the time of a monotonic clock that includes the time for which the machine was suspended.
fn now() -> Duration {
    #[cfg(not(target_vendor = "apple"))]
    let time = clock_gettime(ClockId::Boottime);
    #[cfg(target_vendor = "apple")]
    let time = clock_gettime(ClockId::Monotonic);
    Duration::from_secs(time.tv_sec.unsigned_abs()) + Duration::from_nanos(time.tv_nsec.unsigned_abs())
}
