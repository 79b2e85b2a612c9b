//! Passwords and tokens. [`synod_etcd::service`] decides what a user may do.

mod credentials;
mod tokens;

pub use credentials::basic_authorization;
pub(crate) use credentials::{Credentials, Identity};

use super::Member;
use super::groups::{own_coordinator, refresh_users};
use super::keyring::Keyring;
use crate::net::grpc::Responder;
use credentials::Verified;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use synod_etcd::{Code, Limit, Refusal};
use synod_protocols::Time;
use synod_runtime::os::clock;
use synod_runtime::task::spawn_local;
use tokens::{Token, Used};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// Maximum number of hashes that are computed at the same time. Others wait.
const HASHES_AT_ONCE: usize = 2;
/// Maximum time for which a member tries to learn newer permissions. Then the last known ones decide.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Hash that no password has, for users that do not exist. Otherwise the time of the response would tell
/// which users exist.
const NOBODY: &str = "$2b$10$.....................................................";

/// State of authentication at this member.
pub(super) struct Logins {
    used: Used,
    verified: Verified,
    hashes: Arc<Semaphore>,
    /// The result of [`checked`] after the last turn.
    users: watch::Sender<Option<u64>>,
}

impl Logins {
    /// Wakes the callers of [`revoked`] if users or roles have changed.
    pub(super) fn follow(&self, checked: Option<u64>) {
        self.users.send_if_modified(|before| std::mem::replace(before, checked) != checked);
    }
}

impl Default for Logins {
    fn default() -> Logins {
        let hashes = Arc::new(Semaphore::new(HASHES_AT_ONCE));
        Logins {
            used: Used::default(),
            verified: Verified::default(),
            hashes,
            users: watch::Sender::new(None),
        }
    }
}

/// Returns the revision of users and roles at this member, if permissions are checked.
pub(super) fn checked(member: &Member) -> Option<u64> {
    member.state().store().auth().checked()
}

/// Waits until `permit` fails, and returns its error. It runs now, and after each change of users or roles.
pub(crate) async fn revoked<E>(member: &Member, permit: impl AsyncFn() -> Result<(), E>) -> E {
    let mut users = member.service().auth.users.subscribe();
    loop {
        if let Err(error) = permit().await {
            return error;
        }
        users.changed().await.expect("the member has the sender");
    }
}

/// Same as [`catch_up`], but gives up soon, so that a member without a quorum still responds.
pub(super) async fn try_to_catch_up(member: &Member) {
    if member.status().log.leader.is_some() {
        let _ = timeout(
            CATCH_UP_TIMEOUT,
            member.request(synod_replica::Request::Read(synod_service::Query::Reached)),
        )
        .await;
        refresh_users(member).await;
    }
}

/// Returns the hash of a user's password. A user who was added without a password has none, even if one was
/// set later.
fn stored_hash(member: &Member, name: &str) -> Option<String> {
    let state = member.state();
    let user = state.store().auth().user(name)?;
    let has_password = !user.password.is_empty() && !user.options.is_some_and(|options| options.no_password);
    has_password.then(|| String::from_utf8_lossy(&user.password).into_owned())
}

/// Compares a password with a stored hash, on another thread.
async fn is_password(password: String, stored: Option<String>) -> Result<bool, Refusal> {
    // A hash that cannot be read has no password.
    let verify = move || {
        bcrypt::verify(password, stored.as_deref().unwrap_or(NOBODY)).unwrap_or(false) && stored.is_some()
    };
    spawn_blocking(verify).await.map_err(|_| Refusal::STOPPED)
}

/// A call that waits for a hash.
struct Waiting {
    deadline: Option<Time>,
}

/// Waits until a hash may be computed. Only a few are computed at a time.
///
/// A call waits for at most three quarters of its time. Otherwise, with a long queue of clients that try
/// again, every hash would be ready just after its client has left.
async fn hashing_permit(
    member: &Member,
    Waiting { deadline }: Waiting,
) -> Result<OwnedSemaphorePermit, Refusal> {
    let hashes = Arc::clone(&member.service().auth.hashes);
    // Each call that waits or computes has a reference, and so has the member.
    if Arc::strong_count(&hashes) > crate::config::LOGINS_MAX + 1 {
        return Err(Refusal::BUSY.at(Limit::Logins));
    }
    let wait = deadline.map_or(Duration::MAX, |deadline| deadline.since(clock::now()) / 4 * 3);
    let permit = timeout(wait, hashes.acquire_owned())
        .await
        .map_err(|_| Refusal::BUSY.at(Limit::Logins))?
        .map_err(|_| Refusal::STOPPED)?;
    Ok(permit)
}
