//! Password hashes, which are computed on other threads.

use synod_auth::Password;
use synod_runtime::task::run_blocking;

/// Cost of a password's hash, as in etcd: about 50 ms of CPU time.
const HASH_COST: u32 = 10;
/// Hash that no password has, for users that do not exist. Otherwise the time of the response would tell
/// which users exist.
const NOBODY: &str = "$2b$10$.....................................................";

pub(super) async fn hash(Password(password): Password) -> String {
    let hash = run_blocking(|| bcrypt::hash(password, HASH_COST)).await;
    hash.expect("the cost is valid, and the system has provided random numbers before")
}

pub(super) async fn verify(Password(password): Password, hash: Option<String>) -> bool {
    // A hash that cannot be read has no password.
    let verify = move || {
        bcrypt::verify(password, hash.as_deref().unwrap_or(NOBODY)).unwrap_or(false) && hash.is_some()
    };
    run_blocking(verify).await
}
