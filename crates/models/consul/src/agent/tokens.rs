//! The form in which an agent's file has the tokens of applications.
//!
//! A token usually contains a password, so it stays in memory. The file has a *stored token* instead, which
//! consists of two parts that are each empty until they are known:
//!
//! - The ticket that a member has issued. The agent publishes with it after a restart.
//! - A slow hash, by which the agent recognizes the token when an application sends it again. All hashes of a
//!   file have the same salt, so that takes one computation. Tokens begin with the user's name, so a guess
//!   still tests only one password.

use super::registry::{Registry, Token};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use synod_protocols::Time;

/// Separates the fields of a stored token. No header can contain it, so no client can send such a token.
const SEPARATOR: char = '\n';
/// Number of remembered tokens that no registration has. At the next one, they are all forgotten.
const UNUSED_MAX: usize = 256;
/// Time that each new token costs while no member can verify it.
const GUESS_TIME: Duration = Duration::from_millis(200);
/// Maximum time for which callers wait behind such tokens. Further callers are refused.
const GUESSES_WAIT_MAX: Duration = Duration::from_secs(10);

/// The salt of the hashes in an agent's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Salt(pub u64);

/// The tickets and hashes for the tokens of a registry.
pub(super) struct Tokens {
    salt: Salt,
    known: BTreeMap<Token, Known>,
    /// Tokens from a file of release 0.1. They stay in the file until a member has answered for them.
    inherited: BTreeSet<Token>,
    /// The time at which all guesses so far have had their turn.
    guessed_until: Time,
}

#[derive(Default)]
struct Known {
    /// Empty if a member has denied the token.
    ticket: Option<Token>,
    hash: Option<String>,
}

/// The fields of a stored token.
struct Stored<'a> {
    ticket: &'a str,
    salt: Salt,
    hash: &'a str,
}

impl Tokens {
    /// Begins with the registry of a file. `random` becomes the salt, unless the file has one.
    pub(super) fn new(registry: &Registry, random: Salt) -> Tokens {
        Tokens {
            salt: stored(registry).next().map_or(random, |it| it.salt),
            known: BTreeMap::new(),
            inherited: secrets(registry).cloned().collect(),
            guessed_until: Time::ZERO,
        }
    }

    /// Returns the time at which a caller whose token no member has verified may be answered, unless that
    /// is too far ahead. A known token waits too, or a quick answer would tell that a guess is right.
    pub(super) fn turn_of(&mut self, now: Time, registry: &Registry, token: &Token) -> Option<Time> {
        let turn = self.guessed_until.max(now);
        if turn > now + GUESSES_WAIT_MAX {
            return None;
        }
        if token.is_secret() && !self.known.contains_key(token) {
            self.remember(registry, token);
            self.guessed_until = turn + GUESS_TIME;
        }
        Some(turn)
    }

    /// Returns the salt, if the file or the recognition of a stored token needs the hash of this one.
    pub(super) fn salt_for(&self, registry: &Registry, token: &Token) -> Option<Salt> {
        let is_needed = || stored(registry).next().is_some() || secrets(registry).any(|it| it == token);
        (token.is_secret() && self.hash(token).is_none() && is_needed()).then_some(self.salt)
    }

    /// Returns a token of the registry that has no hash yet.
    pub(super) fn without_hash<'a>(&self, registry: &'a Registry) -> Option<&'a Token> {
        secrets(registry).find(|token| self.hash(token).is_none())
    }

    /// Returns a token of the registry for which no member has answered yet.
    pub(super) fn without_ticket<'a>(&self, registry: &'a Registry) -> Option<&'a Token> {
        secrets(registry).find(|token| self.ticket(token).is_none())
    }

    /// Takes the hash of a token, which replaces the stored tokens that have it. Returns true if that changes
    /// the registry or the file.
    pub(super) fn on_hash(&mut self, registry: &mut Registry, token: &Token, hash: String) -> bool {
        let known = self.remember(registry, token);
        for own in registry.0.values_mut().map(|it| &mut it.token) {
            let Some(stored) = Stored::parse(own).filter(|it| it.hash == hash) else { continue };
            if known.ticket.is_none() && !stored.ticket.is_empty() {
                known.ticket = Some(Token(stored.ticket.to_owned()));
            }
            *own = token.clone();
        }
        known.hash = Some(hash);
        secrets(registry).any(|it| it == token)
    }

    /// Takes a member's answer for a token. Returns true if that changes the file.
    pub(super) fn on_ticket(&mut self, registry: &Registry, token: &Token, ticket: Token) -> bool {
        if self.ticket(token) == Some(&ticket) {
            return false;
        }
        self.remember(registry, token).ticket = Some(ticket);
        secrets(registry).any(|it| it == token)
    }

    /// Returns a registry as the file has it. `needs_tokens` is false if authentication is not enabled.
    pub(super) fn replace_secrets(&self, registry: &Registry, needs_tokens: bool) -> Registry {
        let mut replaced = registry.clone();
        for token in replaced.0.values_mut().map(|it| &mut it.token).filter(|token| token.is_secret()) {
            let ticket = match self.ticket(token) {
                None if needs_tokens && self.inherited.contains(token) => continue,
                ticket => ticket.map_or("", |Token(text)| text),
            };
            *token = Stored { ticket, salt: self.salt, hash: self.hash(token).unwrap_or_default() }.token();
        }
        replaced
    }

    fn hash(&self, token: &Token) -> Option<&str> {
        self.known.get(token)?.hash.as_deref()
    }

    fn ticket(&self, token: &Token) -> Option<&Token> {
        self.known.get(token)?.ticket.as_ref()
    }

    fn remember(&mut self, registry: &Registry, token: &Token) -> &mut Known {
        if !self.known.contains_key(token) {
            let used = BTreeSet::from_iter(secrets(registry));
            if self.known.len() >= used.len() + UNUSED_MAX {
                self.known.retain(|token, _| used.contains(token));
            }
        }
        self.known.entry(token.clone()).or_default()
    }
}

impl Token {
    /// True if this stands for a token that no application has sent since the agent's start.
    pub(super) fn is_stored(&self) -> bool {
        self.0.contains(SEPARATOR)
    }

    /// Returns the login for a publication.
    pub(super) fn login(&self) -> Token {
        Stored::parse(self).map_or_else(|| self.clone(), |stored| Token(stored.ticket.to_owned()))
    }

    fn is_secret(&self) -> bool {
        !self.0.is_empty() && !self.is_stored()
    }
}

impl Stored<'_> {
    fn parse(Token(text): &Token) -> Option<Stored<'_>> {
        let (ticket, rest) = text.split_once(SEPARATOR)?;
        let (salt, hash) = rest.split_once(SEPARATOR)?;
        Some(Stored { ticket, salt: Salt(salt.parse().ok()?), hash })
    }

    fn token(&self) -> Token {
        let Stored { ticket, salt: Salt(salt), hash } = self;
        Token(format!("{ticket}{SEPARATOR}{salt}{SEPARATOR}{hash}"))
    }
}

fn secrets(registry: &Registry) -> impl Iterator<Item = &Token> {
    registry.0.values().map(|registration| &registration.token).filter(|token| token.is_secret())
}

fn stored(registry: &Registry) -> impl Iterator<Item = Stored<'_>> {
    registry.0.values().filter_map(|registration| Stored::parse(&registration.token))
}
