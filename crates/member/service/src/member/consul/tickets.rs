//! Tickets, which an agent stores in place of the passwords of its applications.
//!
//! A ticket counts as a login only for a [publication](synod_consul::Publication). It is a MAC whose key is
//! the bcrypt hash of the user's password. So it cannot be used to guess that password, it ends with that
//! password, and it outlasts a restore, after which agents must publish their services again.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use synod_auth::{Auth, Verified};
use synod_consul::agent::Token;

/// Returns the ticket of a user who has a password.
pub(super) fn issue(users: &Auth, user: &str) -> Option<Token> {
    let content = [user.as_bytes(), &mac(users, user)?.finalize().into_bytes()].concat();
    Some(Token(format!("{}{}", Token::TICKET_SCHEME, URL_SAFE_NO_PAD.encode(content))))
}

/// Returns the user of a valid ticket.
pub(in crate::member) fn verify(users: &Auth, ticket: &str) -> Option<Verified> {
    let content = URL_SAFE_NO_PAD.decode(ticket.strip_prefix(Token::TICKET_SCHEME)?).ok()?;
    let (user, tag) = content.split_last_chunk::<32>()?;
    let user = str::from_utf8(user).ok()?;
    mac(users, user)?.verify_slice(tag).ok()?;
    Some(Verified { user: user.to_owned(), revision: users.checked()?, stamp: None })
}

fn mac(users: &Auth, user: &str) -> Option<Hmac<Sha256>> {
    let key = users.password_hash(user)?.as_bytes();
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("keys have any length");
    Some(mac.chain_update(b"synod agent ticket 1\0").chain_update(user))
}
