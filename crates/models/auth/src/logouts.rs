//! Tokens that were ended before they expired.
//!
//! A token lasts for as long as it is used, so a logout can never simply be forgotten. Each user therefore
//! has a list of the latest ones, and a revision below which no token is valid.

use super::{Auth, LOGOUTS, stored_key};
use crate::{Verified, Writes};
use synod_protocols::{Wire, wire_format};

/// Maximum number of ended tokens of one user. An additional one ends all tokens up to the oldest of them.
const ENDED_MAX: usize = 32;

/// The ended tokens of one user.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Logouts {
    /// Tokens from a lower revision have ended.
    since: u64,
    /// The revision and the stamp of each later one, in ascending order.
    ended: Vec<(u64, u64)>,
}

wire_format!(struct Logouts { since, ended });

impl Auth {
    /// True if a login is a token that [`Auth::log_out`] has ended.
    pub fn has_logged_out(&self, login: &Verified) -> bool {
        self.logouts.get(&login.user).zip(login.stamp).is_some_and(|(logouts, stamp)| {
            login.revision < logouts.since || logouts.ended.contains(&(login.revision, stamp))
        })
    }

    /// Ends a token, and returns what to store. The new revision makes members check their open streams.
    pub fn log_out(&mut self, login: &Verified) -> Writes {
        let is_valid = self.accepts_token(&login.user, login.revision) && !self.has_logged_out(login);
        let Some(stamp) = login.stamp.filter(|_| is_valid) else { return Writes::new() };

        let logouts = self.logouts.entry(login.user.clone()).or_default();
        logouts.ended.push((login.revision, stamp));
        logouts.ended.sort_unstable();
        if logouts.ended.len() > ENDED_MAX {
            let (revision, _) = logouts.ended.remove(0);
            logouts.since = logouts.since.max(revision.saturating_add(1));
        }
        let record = (stored_key(LOGOUTS, &login.user), Some(logouts.to_bytes()));
        self.settings.revision = self.revision() + 1;
        vec![record, self.stored_settings()]
    }
}
