//! Verification of tokens and passwords.
//!
//! A member may not know a new user, password or key yet. So it tries to catch up before it refuses a proof.

use super::groups::{self, RefreshUsers};
use super::tasks::Tasks;
use super::{Completion, Context, Effect, Rejection, TaskId, session};
use std::collections::{BTreeSet, VecDeque};
use std::task::{Poll, ready};
use std::time::Duration;
use synod_auth::{Issuer, KnownPasswords, Login, Password, Proof, Token, UsedTokens, Verified};
use synod_keyspaces::processes::coordinator_of;
use synod_keyspaces::session::WAIT;
use synod_protocols::Time;
use synod_protocols::log::{Index, Ticket};
use synod_replica::ClientError;

/// Maximum number of hashes that the host computes at the same time. Others wait.
const HASHES_MAX: usize = 2;
/// Maximum time for which a member tries to learn newer permissions. Then the last known ones decide.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// State of authentication at this member.
#[derive(Default)]
pub(super) struct Logins {
    tokens: UsedTokens,
    passwords: KnownPasswords,
    /// This group's keys, and the secret from which they were derived.
    issuer: Option<([u64; 2], Issuer)>,
    hashing: BTreeSet<Ticket>,
    /// Tasks that wait until they may start a hash.
    queue: VecDeque<TaskId>,
}

impl Logins {
    pub(super) fn on_completed(&mut self, ticket: Ticket, tasks: &mut Tasks) {
        if self.hashing.remove(&ticket) {
            self.wake_first(tasks);
        }
    }

    pub(super) fn leave_queue(&mut self, task: TaskId, tasks: &mut Tasks) {
        if let Some(at) = self.queue.iter().position(|waiting| *waiting == task) {
            self.queue.remove(at);
            self.wake_first(tasks);
        }
    }

    fn wake_first(&self, tasks: &mut Tasks) {
        if let Some(first) = self.queue.front() {
            tasks.wake(*first);
        }
    }
}

/// Returns this group's keys, once its state has a secret.
pub(super) fn issuer<'a>(cx: &'a mut Context<'_>) -> Option<&'a Issuer> {
    let seal = session::seal(cx)?;
    let cached = &mut cx.services.logins.issuer;
    cached.take_if(|(secret, _)| *secret != seal.secret.0);
    Some(&cached.get_or_insert_with(|| (seal.secret.0, Issuer::new(seal.secret.0, seal.cluster.0))).1)
}

/// The verification of one proof.
#[derive(Default)]
pub(super) struct Identification {
    wait: Option<Wait>,
    has_waited: bool,
    password: PasswordCheck,
}

enum Wait {
    Index { index: Index, until: Time },
    Users(Refresh),
}

impl Identification {
    /// Updates `login`, unless it is valid already. An invalid proof is not an error here.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        proof: &Proof,
        login: &mut Login,
    ) -> Poll<Result<(), Rejection>> {
        let is_valid = |cx: &Context<'_>, login: &Login| login.user(cx.state().users()).is_ok();
        if login.name().is_some() && is_valid(cx, login) {
            return Poll::Ready(Ok(()));
        }
        loop {
            // Ignore failures: a member that remains behind refuses the proof.
            match &mut self.wait {
                Some(Wait::Index { index, until }) => _ = ready!(session::catch_up(cx, *index, *until)),
                Some(Wait::Users(refresh)) => _ = ready!(refresh.poll(cx)),
                None => {}
            }
            self.has_waited |= self.wait.take().is_some();

            *login = match proof {
                Proof::Verified(verified) => Login::Token(Some(verified.clone())),
                Proof::Token(text) => Login::Token(open_token(cx, text)),
                Proof::Password { user, password } => {
                    Login::Password(ready!(self.password.poll(cx, user, password))?)
                }
            };
            if !self.has_waited && !is_valid(cx, login) {
                self.wait = wait_for(cx, proof);
            }
            if self.wait.is_none() {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

fn open_token(cx: &mut Context<'_>, text: &str) -> Option<Verified> {
    let token = Token::parse(text)?;
    let key = match token.issuer == coordinator_of(cx.config.cluster) {
        true => issuer(cx)?.public(),
        false => groups::key_of(cx, token.issuer)?.0,
    };
    let wall = cx.wall_time();
    cx.services.logins.tokens.open(key, token, cx.now, wall)
}

/// Returns the wait after which an invalid proof may be valid, if there is one.
fn wait_for(cx: &Context<'_>, proof: &Proof) -> Option<Wait> {
    if let Proof::Token(text) = proof {
        let token = Token::parse(text)?;
        if token.issuer == coordinator_of(cx.config.cluster) {
            return Some(Wait::Index { index: token.index?, until: cx.now + WAIT });
        }
    }
    Some(Wait::Users(Refresh::best_effort(cx)))
}

/// The comparison of one password with its user's current hash.
#[derive(Default)]
pub(super) struct PasswordCheck {
    hashing: Hashing,
    /// The hash that the host compares the password with, or that did not match.
    hash: Option<String>,
    has_failed: bool,
    /// True if even a known password is compared first.
    needs_hash: bool,
}

impl PasswordCheck {
    /// Creates a check that always costs a hash, so that a full queue does not make guessing cheap.
    pub(super) fn uncached() -> PasswordCheck {
        PasswordCheck { needs_hash: true, ..PasswordCheck::default() }
    }

    /// Returns the user if authentication is enabled, and the password is right.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        user: &str,
        password: &Password,
    ) -> Poll<Result<Option<Verified>, Rejection>> {
        // The user may get another password during a comparison, so each one is followed by a new look.
        loop {
            if self.hashing.pending.is_none() {
                let users = cx.state().users();
                let hash = users.password_hash(user);
                let is_right = !self.needs_hash
                    && hash.is_some_and(|hash| cx.services.logins.passwords.contains(user, password, hash));
                let is_wrong = self.has_failed && hash == self.hash.as_deref();
                if is_right || is_wrong || !users.is_enabled() {
                    let revision = users.checked().filter(|_| is_right);
                    self.hashing.leave_queue(cx);
                    return Poll::Ready(Ok(
                        revision.map(|revision| Verified { user: user.to_owned(), revision })
                    ));
                }
                self.hash = hash.map(str::to_owned);
                self.has_failed = false;
            }

            let verify = || Effect::VerifyPassword { password: password.clone(), hash: self.hash.clone() };
            match (ready!(self.hashing.poll(cx, verify))?, &self.hash) {
                (Completion::Verified(true), Some(hash)) => {
                    cx.services.logins.passwords.insert(user, password, hash);
                    self.needs_hash = false;
                }
                _ => self.has_failed = true,
            }
        }
    }
}

/// A password's way through the queue and the host.
#[derive(Default)]
pub(super) struct Hashing {
    /// Time at which the task gives up its place in the queue.
    queued_until: Option<Time>,
    pending: Option<Ticket>,
}

impl Hashing {
    /// A call waits for at most three quarters of its time. Otherwise, with a long queue of clients that
    /// retry, every hash would be ready just after its client has left.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        effect: impl FnOnce() -> Effect,
    ) -> Poll<Result<Completion, Rejection>> {
        if self.pending.is_some() {
            return cx.effect(&mut self.pending, effect).map(Ok);
        }

        let id = cx.id();
        let left = cx.caller().deadline.map_or(cx.config.request_timeout, |deadline| deadline.since(cx.now));
        let logins = &mut cx.services.logins;
        if !logins.queue.contains(&id) {
            if logins.queue.len() + logins.hashing.len() >= cx.config.logins_max {
                return Poll::Ready(Err(Rejection::TooManyLogins));
            }
            logins.queue.push_back(id);
        }
        let until = *self.queued_until.get_or_insert(cx.now + left / 4 * 3);
        if logins.queue.front() != Some(&id) || logins.hashing.len() >= HASHES_MAX {
            ready!(cx.until(until));
            self.leave_queue(cx);
            return Poll::Ready(Err(Rejection::TooManyLogins));
        }

        self.leave_queue(cx);
        let ticket = cx.start(effect());
        cx.services.logins.hashing.insert(ticket);
        self.pending = Some(ticket);
        Poll::Pending
    }

    fn leave_queue(&mut self, cx: &mut Context<'_>) {
        if self.queued_until.take().is_some() {
            cx.services.logins.leave_queue(cx.task.id, cx.tasks);
        }
    }
}

/// A wait for the newest users and roles: those in this group's log, and then those of the first group.
pub(super) struct Refresh {
    needs_barrier: bool,
    barrier: Option<Ticket>,
    /// Time at which an optional barrier is given up.
    until: Option<Time>,
    from_first_group: Option<RefreshUsers>,
}

impl Refresh {
    /// Fails without a quorum.
    pub(super) fn required() -> Refresh {
        Refresh { from_first_group: Some(RefreshUsers::default()), ..Refresh::within_group() }
    }

    /// Same as [`Refresh::required`], but does not ask the first group.
    pub(super) fn within_group() -> Refresh {
        Refresh { needs_barrier: true, barrier: None, until: None, from_first_group: None }
    }

    /// Gives up soon and never fails, so that a member without a quorum still responds.
    pub(super) fn best_effort(cx: &Context<'_>) -> Refresh {
        match cx.conditions.leader {
            Some(_) => Refresh { until: Some(cx.now + CATCH_UP_TIMEOUT), ..Refresh::required() },
            None => Refresh { needs_barrier: false, ..Refresh::within_group() },
        }
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        if self.needs_barrier {
            match (cx.barrier(&mut self.barrier), self.until) {
                (reached, None) => ready!(reached)?,
                (Poll::Pending, Some(until)) => ready!(cx.until(until)),
                (Poll::Ready(_), Some(_)) => {}
            }
            self.barrier.take().into_iter().for_each(|ticket| cx.forget(ticket));
            self.needs_barrier = false;
        }
        if let Some(refresh) = &mut self.from_first_group {
            ready!(refresh.poll(cx));
            self.from_first_group = None;
        }
        Poll::Ready(Ok(()))
    }
}
