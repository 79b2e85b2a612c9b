//! Identification of a request's user: by a token, a password, or a client certificate.

use super::tokens::{Token, Unverified};
use super::{Waiting, hashing_permit, is_password, stored_hash, try_to_catch_up};
use crate::host::Member;
use crate::host::groups::{key_of, own_coordinator};
use crate::host::session::WAIT;
use crate::net::Caller;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use sha2::{Digest, Sha256};
use std::cell::RefCell;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use synod_etcd::Refusal;
use synod_etcd::service::{self, Login};
use synod_runtime::os::clock;

/// Maximum number of passwords that a member remembers. It forgets all of them at this number.
const VERIFIED_MAX: usize = 100_000;

/// Proof of a request's user. Clones share the result of its verification.
#[derive(Clone)]
pub(crate) struct Credentials(Rc<Shown>);

struct Shown {
    address: Option<SocketAddr>,
    proof: Option<Proof>,
    /// Common name of the client's certificate.
    common_name: Option<Arc<str>>,
    /// The user, once the proof was accepted. A token then does not expire before the call ends, because
    /// calls may wait for a lock for any time.
    accepted: RefCell<Option<Token>>,
}

enum Proof {
    Token(String),
    /// HTTP's Basic scheme, RFC 7617. A member verifies it alone, so it works without a quorum.
    Password {
        user: String,
        password: String,
    },
}

/// A client, as the member that passes its request on has identified it. It contains no secret.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
pub(crate) struct Identity {
    pub(crate) address: Option<SocketAddr>,
    /// The user, and the revision of the users at which its proof was accepted.
    user: Option<(String, u64)>,
    /// Common name of the certificate of a client without another proof.
    certificate: Option<String>,
}

impl From<Identity> for Credentials {
    fn from(Identity { address, user, certificate }: Identity) -> Credentials {
        // Like any token, this one is refused if the password has changed since.
        let token = user.map(|(user, revision)| Token::new(user, revision));
        let proof = token.as_ref().map(|_| Proof::Token(String::new()));
        let common_name = certificate.map(Arc::from);
        Credentials(Rc::new(Shown { address, proof, common_name, accepted: token.into() }))
    }
}

impl Credentials {
    /// Returns the result of the verification, for another member.
    pub(crate) fn identity(&self) -> Identity {
        let user = self.0.accepted.borrow().as_ref().map(|token| (token.user.clone(), token.revision));
        Identity {
            address: self.0.address,
            user,
            certificate: self.name().filter(|_| self.0.proof.is_none()),
        }
    }

    /// Creates the credentials of a request. `authorization` is a token, with or without the scheme `Bearer`,
    /// or a name and password in the scheme `Basic`.
    pub(crate) fn new(caller: &Caller, authorization: Option<&HeaderValue>) -> Credentials {
        let proof = authorization.map(|value| Proof::parse(value.to_str().unwrap_or_default()));
        let address = caller.address;
        let common_name = caller.common_name.clone();
        Credentials(Rc::new(Shown { address, proof, common_name, accepted: RefCell::default() }))
    }

    pub(in crate::host) fn address(&self) -> Option<SocketAddr> {
        self.0.address
    }

    /// Returns the user whose proof was accepted, even if it has become invalid.
    pub(crate) fn name(&self) -> Option<String> {
        match self.0.proof {
            Some(_) => self.0.accepted.borrow().as_ref().map(|token| token.user.clone()),
            None => self.0.common_name.as_deref().map(str::to_owned),
        }
    }

    /// Returns the name that came with a password that was not accepted.
    pub(in crate::host) fn attempted_name(&self) -> Option<&str> {
        let Some(Proof::Password { user, .. }) = &self.0.proof else { return None };
        self.0.accepted.borrow().is_none().then_some(user)
    }

    /// Returns the login: the token or password or, without them, the client's certificate. A password must
    /// have been [verified](Credentials::verify).
    pub(in crate::host) fn login(&self, member: &Member) -> Login {
        let Some(proof) = &self.0.proof else {
            return self.name().map_or(Login::Anonymous, Login::Certificate);
        };
        let accepted = self.0.accepted.borrow().clone();
        let token = accepted.or_else(|| {
            let Proof::Token(text) = proof else { return None };
            let shown = Unverified::parse(text)?;
            let key = key_of(member, shown.issuer)?;
            let token = member.service_mut().auth.used.open(key, shown, clock::now(), member.wall_time())?;
            let is_accepted = member.state().store().auth().accepts_token(&token.user, token.revision);
            is_accepted.then(|| self.0.accepted.borrow_mut().insert(token).clone())
        });
        let verified = token.map(|Token { user, revision, .. }| service::Verified { user, revision });
        match proof {
            Proof::Token(_) => Login::Token(verified),
            Proof::Password { .. } => Login::Password(verified),
        }
    }

    /// Does the slow part of finding the user. Afterwards [`Credentials::login`] has the result.
    ///
    /// # Errors
    /// Too many passwords are waiting.
    pub(in crate::host) async fn verify(&self, member: &Member) -> Result<(), Refusal> {
        match &self.0.proof {
            Some(_) if self.login(member).user(member.state().store().auth()).is_ok() => {}
            // If this member remains behind, it refuses the token, and the client gets a new one.
            Some(Proof::Token(text)) => match Unverified::parse(text) {
                Some(shown) if shown.issuer != own_coordinator(member) => try_to_catch_up(member).await,
                Some(Unverified { index: Some(index), .. }) => {
                    let _ = crate::host::session::catch_up(member, index, WAIT).await;
                }
                _ => {}
            },
            Some(Proof::Password { user, password }) => {
                let tried = stored_hash(member, user);
                let mut token = log_in(member, user, password).await?;
                if token.is_none() {
                    // The user or its password may be newer than this member's state.
                    try_to_catch_up(member).await;
                    if stored_hash(member, user) != tried {
                        token = log_in(member, user, password).await?;
                    }
                }
                *self.0.accepted.borrow_mut() = token;
            }
            None => {}
        }
        Ok(())
    }
}

impl Proof {
    /// Malformed text becomes a token, which is refused.
    fn parse(text: &str) -> Proof {
        let (scheme, rest) = text.split_once(' ').unwrap_or_default();
        let password = || {
            let pair = String::from_utf8(STANDARD.decode(rest).ok()?).ok()?;
            let (user, password) = pair.split_once(':')?;
            Some(Proof::Password { user: user.to_owned(), password: password.to_owned() })
        };
        let password = scheme.eq_ignore_ascii_case("basic").then(password).flatten();
        let token = if scheme.eq_ignore_ascii_case("bearer") { rest } else { text };
        password.unwrap_or_else(|| Proof::Token(token.to_owned()))
    }
}

/// Returns the value of the header `Authorization` for a name and password, in the scheme `Basic`.
pub fn basic_authorization(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

/// The last right password of each user, so that only its first request needs a slow hash. Each is a digest
/// that includes the stored hash, so a new password invalidates it.
#[derive(Default)]
pub(super) struct Verified(HashMap<String, [u8; 32]>);

/// Returns a token if the password is right according to this member's state.
async fn log_in(member: &Member, user: &str, password: &str) -> Result<Option<Token>, Refusal> {
    let revision = member.state().store().auth().revision();
    let stored = stored_hash(member, user);
    let digest: [u8; 32] = Sha256::new()
        .chain_update(stored.as_deref().unwrap_or_default())
        .chain_update(password)
        .finalize()
        .into();
    let is_known = || stored.is_some() && member.service().auth.verified.0.get(user) == Some(&digest);
    if !is_known() {
        let waiting = Waiting { deadline: Some(clock::now() + member.config.request_timeout) };
        let _permit = hashing_permit(member, waiting).await?;
        // Another request of this user may have been faster.
        if !is_known() && !is_password(password.to_owned(), stored.clone()).await? {
            return Ok(None);
        }
        let verified = &mut member.service_mut().auth.verified.0;
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(user.to_owned(), digest);
    }
    Ok(Some(Token::new(user.to_owned(), revision)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schemes_are_recognised_and_malformed_passwords_become_invalid_tokens() {
        let parsed = |text: &str| match Proof::parse(text) {
            Proof::Token(token) => format!("token {token}"),
            Proof::Password { user, password } => format!("{user} with {password}"),
        };
        assert_eq!(parsed(&basic_authorization("ann", "a:b")), "ann with a:b");
        assert_eq!(parsed("basic YW5uOg=="), "ann with ");
        assert_eq!([parsed("Bearer abc.1"), parsed("abc.1")], ["token abc.1", "token abc.1"]);
        assert_eq!([parsed("Basic %"), parsed("Basic YW5u")], ["token Basic %", "token Basic YW5u"]);
    }
}
