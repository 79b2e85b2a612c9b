//! Passwords, and their rotation.
//!
//! After a change, the old password can stay valid for a while, so that clients can be updated in turn.
//! A login with it counts as one from the revision before the change. So everything that it has opened ends
//! together when [`Auth::expire_old_passwords`] removes it: tokens, streams and the tickets of agents.

use super::{Auth, SASL_SECRET_BYTES, USERS};
use crate::change::{stored, valid_secret};
use crate::proto::{OldPassword, User};
use crate::{AuthError, Verified, Writes};
use std::time::Duration;

/// A valid password of a user.
#[derive(Clone, Copy)]
pub struct Credential<'a> {
    /// Its bcrypt hash.
    pub hash: &'a str,
    /// Its secret for ZooKeeper's SASL, if it has one.
    pub sasl_secret: Option<[u8; SASL_SECRET_BYTES]>,
    /// The [revision](Verified::revision) of a login with it.
    pub revision: u64,
}

impl Auth {
    /// Returns the passwords of a user that are valid at `wall`, the time since 1970, newest first.
    pub fn credentials(&self, name: &str, wall: Duration) -> impl Iterator<Item = Credential<'_>> + use<'_> {
        let current = self.password_hash(name).map(|hash| Credential {
            hash,
            sasl_secret: self.sasl_secret(name),
            revision: self.revision(),
        });
        let old = self.user(name).and_then(|user| {
            let old = user.old_passwords.first().filter(|old| wall.as_secs() < old.until)?;
            let sasl_secret = old.sasl_secret[..].try_into().ok();
            Some(Credential { hash: &old.hash, sasl_secret, revision: user.since.saturating_sub(1) })
        });
        current.into_iter().chain(old)
    }

    /// True if a login was made with its user's current password.
    pub fn has_current_password(&self, login: &Verified) -> bool {
        self.user(&login.user).is_some_and(|user| login.revision >= user.since)
    }

    /// Returns the time since 1970 at which the next old password expires. It looks at all users.
    pub fn next_expiry(&self) -> Option<Duration> {
        let old = self.users.values().flat_map(|user| &user.old_passwords);
        old.map(|old| Duration::from_secs(old.until)).min()
    }

    /// Removes the old passwords that have expired at `wall`, and returns what to store. The new revision
    /// makes members check their open streams.
    pub fn expire_old_passwords(&mut self, wall: Duration) -> Writes {
        let mut writes = Writes::new();
        for (name, user) in &mut self.users {
            if user.old_passwords.first().is_some_and(|old| old.until <= wall.as_secs()) {
                user.old_passwords = Vec::new();
                writes.push(stored(USERS, name, user));
            }
        }
        if !writes.is_empty() {
            self.settings.revision = self.revision() + 1;
            writes.push(self.stored_settings());
        }
        writes
    }

    /// Replaces a password. Unless `keep_old_until` is 0, the previous one stays valid until then.
    pub(super) fn change_password(
        &mut self,
        name: &str,
        hash: String,
        sasl_secret: &[u8],
        keep_old_until: u64,
    ) -> Result<Writes, AuthError> {
        let user = self.user(name).ok_or(AuthError::UserNotFound)?;
        let sasl_secret = valid_secret(sasl_secret)?;
        let old_passwords = match keep_old_until {
            0 => Vec::new(),
            until => vec![self.old_password(name, user, until)?],
        };

        let since = self.revision() + 1;
        let user = User { password: hash.into(), sasl_secret, since, old_passwords, ..user.clone() };
        let writes = vec![stored(USERS, name, &user)];
        self.users.insert(name.to_owned(), user);
        Ok(writes)
    }

    fn old_password(&self, name: &str, user: &User, until: u64) -> Result<OldPassword, AuthError> {
        self.checked().ok_or(AuthError::AuthNotEnabled)?;
        let invalid = |why: &str| AuthError::Invalid(why.to_owned());
        let hash = self.password_hash(name).ok_or_else(|| invalid("the user has no password to keep"))?;
        // Otherwise a retry of the change would end the password that it was meant to keep.
        if !user.old_passwords.is_empty() {
            return Err(invalid(
                "nothing was changed, because the user still has an old password: wait until it has expired",
            ));
        }
        Ok(OldPassword {
            hash: hash.to_owned(),
            sasl_secret: user.sasl_secret.clone(),
            since: user.since,
            until,
        })
    }
}

impl User {
    /// Returns the lowest revision of a login that is still valid.
    pub(super) fn valid_since(&self) -> u64 {
        self.old_passwords.first().map_or(self.since, |old| old.since)
    }
}
