//! Tickets, which an agent stores in place of the passwords of its applications.
//!
//! A ticket counts as a login only for a [publication](synod_consul::Publication). It is the cluster's
//! signature of a user's name and bcrypt hash. So it cannot be used to guess the password, it ends with the
//! password, and the holder of a backup cannot forge one. It names its key, which a restored or recovered
//! cluster [inherits](synod_auth::Auth::has_inherited), because agents must then publish their services
//! again.

use crate::member::Context;
use crate::member::logins::issuer;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use synod_auth::{Issuer, Verified};
use synod_consul::agent::Token;

/// Returns a ticket for the password of a login, once the state has a secret.
pub(crate) fn issue(cx: &mut Context<'_>, login: &Verified) -> Option<Token> {
    let users = cx.state().users();
    let position = usize::from(!users.has_current_password(login));
    let content = content(&login.user, users.credentials(&login.user, cx.wall_time()).nth(position)?.hash);
    let issuer = issuer(cx)?;
    let ticket = [login.user.as_bytes(), &issuer.public(), &issuer.sign_ticket(&content)].concat();
    Some(Token(format!("{}{}", Token::TICKET_SCHEME, URL_SAFE_NO_PAD.encode(ticket))))
}

/// Returns the user of a valid ticket.
pub(crate) fn verify(cx: &mut Context<'_>, ticket: &str) -> Option<Verified> {
    let ticket = URL_SAFE_NO_PAD.decode(ticket.strip_prefix(Token::TICKET_SCHEME)?).ok()?;
    let (rest, signature) = ticket.split_last_chunk()?;
    let (user, &key) = rest.split_last_chunk()?;
    let user = str::from_utf8(user).ok()?;

    let is_own = issuer(cx).is_some_and(|issuer| issuer.public() == key);
    let users = cx.state().users();
    if !users.is_enabled() || !(is_own || users.has_inherited(key)) {
        return None;
    }
    let mut valid = users.credentials(user, cx.wall_time());
    let signed = valid.find(|it| Issuer::has_signed_ticket(key, &content(user, it.hash), signature))?;
    Some(Verified { user: user.to_owned(), revision: signed.revision, stamp: None })
}

fn content(user: &str, hash: &str) -> Vec<u8> {
    [&(user.len() as u64).to_be_bytes(), user.as_bytes(), hash.as_bytes()].concat()
}
