//! The hashes of applications' tokens, and the questions to members about them.

use super::Shared;
use super::members::relay;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use http::{Method, StatusCode};
use sha2::{Digest, Sha256};
use std::sync::Arc;
use std::time::Duration;
use synod_consul::agent::{RelayKind, Salt, Token};
use synod_consul::api::relayed;
use synod_http_client::http1::{Answer, Request};
use synod_runtime::task::run_blocking;
use tokio::time::sleep;

/// Cost of a token's hash, as that of a password on a member. Stored hashes depend on it.
const HASH_COST: u32 = 10;
/// Pause between two searches for a token without a hash or a ticket.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// Gets the hashes and tickets that tokens lack, for ever. They are from an older file, or were sent while no
/// member could be reached or before authentication was enabled.
pub(super) async fn complete(shared: &Shared) {
    loop {
        let unhashed = shared.runner.borrow().token_without_hash();
        let unknown = shared.runner.borrow().token_without_ticket();
        if let Some(token) = unhashed {
            maybe_hash(shared, &token).await;
        } else if let Some(token) = unknown
            && let Some(answer) = ask_about(shared, &token).await
            && matches!(answer.status, StatusCode::OK | StatusCode::FORBIDDEN)
        {
            shared.runner.borrow_mut().on_ticket(&token, ticket_in(&answer).unwrap_or_default());
            shared.input.notify_one();
        } else {
            sleep(SEARCH_PAUSE).await;
        }
    }
}

/// Computes the hash of a token on another thread, if the runner needs it.
pub(super) async fn maybe_hash(shared: &Shared, token: &Token) {
    let salt = || shared.runner.borrow().salt_for(token);
    if salt().is_none() {
        return;
    }
    let turn = Arc::clone(&shared.hashing).lock_owned().await;
    // Another request may have had the same token.
    let Some(salt) = salt() else { return };

    let own = token.clone();
    // The thread keeps the lock even if the client disconnects.
    let (hash, _turn) = run_blocking(move || (hash(&own, salt), turn)).await;
    shared.runner.borrow_mut().on_hash(token, hash);
    shared.input.notify_one();
}

/// Returns a member's response about a token, unless none can be reached.
pub(super) async fn ask_about(shared: &Shared, token: &Token) -> Option<Answer> {
    let request = Request {
        method: &Method::GET,
        path: &format!("{}{}", relayed::PREFIX, relayed::PERMISSIONS),
        headers: &shared.headers_for(token),
        body: &Bytes::new(),
    };
    shared
        .unless_failing(relay(shared, RelayKind::Idempotent, &request, None))
        .await?
        .ok()
        .map(|it| it.answer)
}

pub(super) fn ticket_in(answer: &Answer) -> Option<Token> {
    Some(Token(answer.headers.get(relayed::TICKET_HEADER)?.to_str().ok()?.to_owned()))
}

/// bcrypt reads only 72 bytes, so it gets a digest of the token.
fn hash(Token(text): &Token, Salt(salt): Salt) -> String {
    let digest = STANDARD_NO_PAD.encode(Sha256::digest(text));
    STANDARD_NO_PAD.encode(bcrypt::bcrypt(HASH_COST, u128::from(salt).to_be_bytes(), digest.as_bytes()))
}
