//! The form in which an agent's file has the tokens of applications.
//!
//! A token usually contains a password, so it stays in memory. The file has the ticket that a member has
//! issued for it, or nothing until there is one.

use super::registry::{Registry, Token};
use std::collections::{BTreeMap, BTreeSet};

/// The tickets for the tokens of a registry.
#[derive(Default)]
pub(super) struct Tickets {
    /// A token that a member has denied has an empty one.
    issued: BTreeMap<Token, Token>,
    /// Tokens from a file of release 0.1. They stay in the file until a member has answered for them.
    inherited: BTreeSet<Token>,
}

impl Tickets {
    /// Begins with the registry of a file.
    pub(super) fn new(stored: &Registry) -> Tickets {
        Tickets { issued: BTreeMap::new(), inherited: secrets(stored).cloned().collect() }
    }

    /// Returns a token for which no member has answered yet.
    pub(super) fn missing<'a>(&self, registry: &'a Registry) -> Option<&'a Token> {
        secrets(registry).find(|token| !self.issued.contains_key(token))
    }

    /// Takes a member's answer for a token. Returns true if that changes the file.
    pub(super) fn insert(&mut self, registry: &Registry, token: &Token, ticket: Token) -> bool {
        if self.issued.get(token) == Some(&ticket) {
            return false;
        }
        self.issued.insert(token.clone(), ticket);
        let used = BTreeSet::from_iter(secrets(registry));
        self.issued.retain(|token, _| used.contains(token));
        used.contains(token)
    }

    /// Returns a registry as the file has it. `needs_tokens` is false if authentication is not enabled.
    pub(super) fn replace_tokens(&self, registry: &Registry, needs_tokens: bool) -> Registry {
        let mut stored = registry.clone();
        for token in stored.0.values_mut().map(|it| &mut it.token).filter(|token| is_secret(token)) {
            let inherited = self.inherited.get(token).filter(|_| needs_tokens);
            *token = self.issued.get(token).or(inherited).cloned().unwrap_or_default();
        }
        stored
    }
}

fn secrets(registry: &Registry) -> impl Iterator<Item = &Token> {
    registry.0.values().map(|registration| &registration.token).filter(|token| is_secret(token))
}

fn is_secret(Token(text): &Token) -> bool {
    !text.is_empty() && !text.starts_with(Token::TICKET_SCHEME)
}
