//! Mutexes, and expiring locks with fencing tokens.

use serde_json::Value;

use super::shortcuts::holding;
use super::{Entry, InvalidOperation, Model, Shortcut, boolean, integer, unknown};
use crate::history::{Call, History, Operation, Outcome, Reply};

/// A lock with `acquire`, `release` and `use` of the protected resource.
///
/// - A *mutex* has one owner at a time. `acquire` succeeds only if the mutex is free, `release` only for its
///   owner. Both may answer `false` otherwise.
/// - A lock with *fencing tokens* may expire, so another client may acquire it at any time. Each token must
///   be larger than all before it (Kleppmann, "How to do distributed locking", 2016). `use` has a `token` and
///   must be refused (`false`) after a larger one was used.
///
/// The owner is the operation's session, or its client if there is no session.
#[derive(Clone, Debug, Default)]
pub struct Lock {
    expires: bool,
}

/// An operation of a [`Lock`]. The first field is the key, the second the owner or the token.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum LockOp {
    /// Acquires the lock.
    Acquire(String, String),
    /// Releases the lock.
    Release(String, String),
    /// Uses the protected resource with a fencing token.
    Use(String, i64),
}

/// State of a [`Lock`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LockState {
    /// Current owner.
    pub holder: Option<String>,
    /// Largest token issued.
    pub issued: Option<i64>,
    /// Largest token used.
    pub used: Option<i64>,
}

/// An answer of a [`Lock`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LockAnswer {
    /// Success, without a token.
    Done,
    /// Success of an `acquire`, with its fencing token.
    Token(i64),
    /// Not successful.
    Refused,
}

impl Lock {
    /// Creates a lock that never expires.
    pub fn mutex() -> Lock {
        Lock { expires: false }
    }

    /// Creates a lock with fencing tokens. It may expire unless the header says `"expires": false`.
    pub fn fenced(history: &History) -> Lock {
        Lock { expires: history.header.more.get("expires") != Some(&Value::Bool(false)) }
    }
}

impl Model for Lock {
    type Op = LockOp;
    type Answer = LockAnswer;
    type State = LockState;

    fn decode(
        &self,
        call: &Call,
        reply: Option<&Reply>,
    ) -> Result<(LockOp, Option<LockAnswer>), InvalidOperation> {
        let key = call.key.as_deref().unwrap_or_default().to_owned();
        let op = match &*call.op {
            "acquire" | "lock" => LockOp::Acquire(key, String::new()),
            "release" | "unlock" => LockOp::Release(key, String::new()),
            "use" => match call.more.get("token").or(call.value.as_ref()) {
                Some(token) => LockOp::Use(key, integer("a `token`", token)?),
                None => return Err("`use` needs a `token`".into()),
            },
            _ => return Err(unknown(call, "lock", "acquire, release and use").into()),
        };
        let Some(reply) = reply else { return Ok((op, None)) };
        let answer = match &reply.value {
            Some(token @ Value::Number(_)) if matches!(op, LockOp::Acquire(..)) => {
                LockAnswer::Token(integer("a fencing token", token)?)
            }
            _ if boolean(call, reply)? == Some(false) => LockAnswer::Refused,
            _ => LockAnswer::Done,
        };
        Ok((op, Some(answer)))
    }

    fn decode_operation(
        &self,
        operation: &Operation,
    ) -> Result<(LockOp, Option<LockAnswer>), InvalidOperation> {
        let reply = match &operation.outcome {
            Outcome::Ok(reply) => Some(reply),
            Outcome::Fail { .. } | Outcome::Unknown { .. } => None,
        };
        let (mut op, answer) = self.decode(&operation.call, reply)?;
        if let LockOp::Acquire(_, owner) | LockOp::Release(_, owner) = &mut op {
            *owner = operation.session.as_ref().unwrap_or(&operation.client).to_string();
        }
        Ok((op, answer))
    }

    fn part<'a>(&self, op: &'a LockOp) -> Option<&'a str> {
        match op {
            LockOp::Acquire(key, _) | LockOp::Release(key, _) | LockOp::Use(key, _) => Some(key),
        }
    }

    fn init(&self) -> LockState {
        LockState::default()
    }

    fn step(&self, state: &LockState, op: &LockOp, answer: Option<&LockAnswer>) -> Option<LockState> {
        let refused = answer == Some(&LockAnswer::Refused);
        match op {
            LockOp::Acquire(_, owner) => {
                let free = state.holder.is_none();
                if refused {
                    return (!free).then(|| state.clone());
                }
                if !free && !self.expires {
                    // Unknown outcome: the lock would have refused it. Otherwise the lock should have refused
                    // it.
                    return answer.is_none().then(|| state.clone());
                }
                let token = match answer {
                    Some(LockAnswer::Token(token)) => Some(*token),
                    _ => None,
                };
                if token.is_some() && state.issued >= token {
                    return None;
                }
                let issued = token.or(state.issued);
                Some(LockState { holder: Some(owner.clone()), issued, used: state.used })
            }
            LockOp::Release(_, owner) => {
                let own = state.holder.as_ref() == Some(owner);
                let free = LockState { holder: None, ..state.clone() };
                match answer {
                    Some(LockAnswer::Refused) => (!own || self.expires).then(|| state.clone()),
                    // If its lock has expired, a release by the former owner may succeed without effect.
                    Some(_) if !own => self.expires.then(|| state.clone()),
                    None if !own => Some(state.clone()),
                    _ => Some(free),
                }
            }
            LockOp::Use(_, token) => {
                let stale = state.used > Some(*token);
                if answer.is_some() && refused != stale {
                    return None;
                }
                let used = if stale { state.used } else { Some(*token) };
                Some(LockState { used, ..state.clone() })
            }
        }
    }

    fn is_read_only(&self, _op: &LockOp, answer: Option<&LockAnswer>) -> bool {
        answer == Some(&LockAnswer::Refused)
    }

    fn shortcut(&self, entries: &[Entry<Lock>], _stop: &mut dyn FnMut() -> bool) -> Shortcut {
        if self.expires { Shortcut::None } else { holding::decide(entries) }
    }

    fn describe(&self, state: &LockState) -> String {
        let holder = state.holder.as_ref().map_or("free".to_owned(), |holder| format!("held by {holder}"));
        let issued = state.issued.map_or(String::new(), |token| format!(", token {token}"));
        let used = state.used.map_or(String::new(), |token| format!(", used with {token}"));
        format!("{holder}{issued}{used}")
    }
}
