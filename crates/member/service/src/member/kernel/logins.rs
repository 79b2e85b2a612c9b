//! Verification of tokens and passwords.
//!
//! A member may not know a new user, password or key yet. So it tries to catch up before it refuses a proof.
//!
//! Hashes are slow, so right passwords are cached, and the others queue fairly: by the user that they name,
//! then by host and connection. Guesses at one user's password therefore delay nobody else. Hosts that have
//! logged in before and hosts that have failed each have a share of their own.
//!
//! A client could tell a cache miss by its delay, and guess at the speed of the network. So a host may try
//! the cache without a turn only while its last password for that user was right.

pub(crate) mod agents;

use super::sharing::{Account, Client, FairQueue, Host, QUANTUM, RecentHosts, Share};
use super::standing::{self, RefreshUsers};
use super::tasks::{Priority, Tasks};
use super::{Caller, Completion, Context, Effect, EffectTicket, Rejection, TaskId, Ticket, session};
use std::collections::{BTreeMap, BTreeSet};
use std::task::{Poll, ready};
use std::time::Duration;
use synod_auth::{
    Auth, Credential, Issuer, KnownPasswords, Login, Password, Proof, Token, UsedTokens, Verified,
};
use synod_keyspaces::processes::coordinator_of;
use synod_keyspaces::session::WAIT;
use synod_protocols::Time;
use synod_protocols::log::{self, Index};
use synod_replica::ClientError;

/// Maximum number of users whose hosts are remembered.
const USERS_MAX: usize = 1_024;
/// Number of cached passwords that cost as much as one hash.
const CACHED_PER_HASH: u32 = 16;
/// Maximum time for which a member tries to learn newer permissions. Then the last known ones decide.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum time between two logouts or password changes of one user. Each makes all requests in progress
/// begin again.
const CHANGE_PAUSE: Duration = Duration::from_secs(1);

/// State of authentication at this member.
#[derive(Default)]
pub(crate) struct Logins {
    tokens: UsedTokens,
    passwords: KnownPasswords,
    /// This group's keys, and the secret from which they were derived.
    issuer: Option<([u64; 2], Issuer)>,
    /// For each user, the hosts whose last password was right.
    returning: BTreeMap<String, RecentHosts>,
    /// The hosts that have sent a wrong password.
    failed: RecentHosts,
    /// The earliest time of the next logout or password change, for the users who have had one recently.
    next_changes: BTreeMap<String, Time>,

    hashes_max: usize,
    /// The host's work: comparisons, and hashes of new passwords.
    hashing: BTreeMap<log::Ticket, Option<Comparison>>,
    /// Tasks that may start a hash in their next poll.
    granted: BTreeSet<TaskId>,
    /// The tasks in `queue` that have not left.
    waiting: BTreeSet<TaskId>,
    queue: FairQueue,
}

struct Comparison {
    host: Host,
    user: String,
    password: Password,
    hash: Option<String>,
}

impl Logins {
    pub(crate) fn new(hashes_max: usize) -> Logins {
        Logins { hashes_max, ..Logins::default() }
    }

    /// Caches a right password even if its client has given up, so that its retry needs no hash.
    pub(crate) fn on_completed(&mut self, completion: &Completion, tasks: &mut Tasks) {
        let Some(comparison) = self.hashing.remove(&completion.id()) else { return };
        match (comparison, completion.get()) {
            (Some(Comparison { host, user, password, hash: Some(hash) }), Some(true)) => {
                self.passwords.insert(&password, &hash);
                if self.returning.len() >= USERS_MAX {
                    self.returning.pop_first();
                }
                self.returning.entry(user).or_default().insert(host, ());
            }
            (Some(wrong), _) => self.failed.insert(wrong.host, ()),
            (None, _) => {}
        }
        self.grant(tasks);
    }

    /// Returns the time at which a user may end a token, or change their password.
    pub(crate) fn schedule_change(&mut self, now: Time, user: &str) -> Time {
        self.next_changes.retain(|_, next| *next > now);
        let next = self.next_changes.entry(user.to_owned()).or_insert(now);
        std::mem::replace(next, *next + CHANGE_PAUSE)
    }

    pub(crate) fn leave_queue(&mut self, task: TaskId, tasks: &mut Tasks) {
        self.waiting.remove(&task);
        self.end_turn(task, tasks);
    }

    /// Passes on a turn that a task has not used in its poll, because it may be waiting for its client.
    pub(crate) fn end_turn(&mut self, task: TaskId, tasks: &mut Tasks) {
        if self.granted.remove(&task) {
            self.grant(tasks);
        }
    }

    fn grant(&mut self, tasks: &mut Tasks) {
        while self.hashing.len() + self.granted.len() < self.hashes_max
            && let Some((account, task)) = self.queue.pop()
        {
            if self.waiting.remove(&task) {
                self.queue.charge(&account, QUANTUM / CACHED_PER_HASH);
                self.granted.insert(task);
                // A client's backlog must not keep the host idle.
                tasks.deliver(task, Priority::Resumed, |_| {});
            }
        }
    }

    /// Returns the account under which a password waits for its turn. All unknown users have the same.
    fn account(&self, caller: &Caller, user: &str, users: &Auth) -> Account {
        let host = caller.host();
        let share = match self.returning.get(user) {
            Some(hosts) if hosts.get(host).is_some() => Share::Renewal,
            _ if self.failed.get(host).is_some() => Share::Stranger,
            _ => Share::Ordinary,
        };
        let name = if users.password_hash(user).is_some() { user } else { "" };
        Account { share, client: Client::User(name.into()), host, connection: caller.connection }
    }

    /// Returns the revision of a login with a cached password. Remembers the result for its host.
    fn try_cache<'a>(
        &mut self,
        host: Host,
        (user, password): (&str, &Password),
        mut valid: impl Iterator<Item = Credential<'a>>,
    ) -> Option<u64> {
        let cached = valid.find(|it| self.passwords.contains(password, it.hash));
        match self.returning.get_mut(user) {
            Some(hosts) if cached.is_some() => hosts.insert(host, ()),
            Some(hosts) => hosts.remove(host),
            None => {}
        }
        cached.map(|it| it.revision)
    }
}

/// Returns this group's keys, once its state has a secret.
pub(crate) fn issuer<'a>(cx: &'a mut Context<'_>) -> Option<&'a Issuer> {
    let seal = session::seal(cx)?;
    let cached = &mut cx.kernel.logins.issuer;
    cached.take_if(|(secret, _)| *secret != seal.secret.0);
    Some(&cached.get_or_insert_with(|| (seal.secret.0, Issuer::new(seal.secret.0, seal.cluster.0))).1)
}

/// The verification of one proof.
#[derive(Default)]
pub(crate) struct Identification {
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
    pub(crate) fn poll(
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
                Proof::Ticket(text) => Login::Password(agents::verify(cx, text)),
                Proof::Password { user, password } => {
                    Login::Password(ready!(self.password.poll(cx, user, password))?)
                }
            };
            if !self.has_waited && !is_valid(cx, login) {
                self.wait = wait_for(cx, proof);
            }
            if self.wait.is_none() {
                if let Ok(Some(user)) = login.user(cx.state().users()) {
                    cx.charge_to(user);
                }
                return Poll::Ready(Ok(()));
            }
        }
    }
}

fn open_token(cx: &mut Context<'_>, text: &str) -> Option<Verified> {
    let token = Token::parse(text)?;
    let key = match token.issuer == coordinator_of(cx.config.cluster) {
        true => issuer(cx)?.public(),
        false => standing::key_of(cx, token.issuer)?.0,
    };
    let wall = cx.wall_time();
    cx.kernel.logins.tokens.open(key, token, cx.now, wall)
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

/// The comparison of one password with each of its user's valid hashes in turn.
#[derive(Default)]
pub(crate) struct PasswordCheck {
    hashing: Hashing<bool>,
    /// The hash that the host compares the password with.
    hash: Option<String>,
    /// True if the password matches `hash`.
    is_right: bool,
    /// The hashes that it does not match. `None` stands for the comparison that hides an unknown user.
    refuted: Vec<Option<String>>,
}

impl PasswordCheck {
    /// Returns the user if authentication is enabled, and the password is right.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        user: &str,
        password: &Password,
    ) -> Poll<Result<Option<Verified>, Rejection>> {
        // The user may get another password during a comparison, so each one is followed by a new look.
        loop {
            if self.hashing.pending.is_none()
                && let Some(revision) = ready!(self.look_up(cx, user, password))?
            {
                self.hashing.leave_queue(cx);
                return Poll::Ready(Ok(revision.map(|revision| Verified {
                    user: user.to_owned(),
                    revision,
                    stamp: None,
                })));
            }

            let verify = |ticket| Effect::VerifyPassword {
                password: password.clone(),
                hash: self.hash.clone(),
                ticket,
            };
            let progress = self.hashing.poll(cx, verify);
            if let Some(ticket) = self.hashing.pending {
                let comparison = Comparison {
                    host: cx.caller().host(),
                    user: user.to_owned(),
                    password: password.clone(),
                    hash: self.hash.clone(),
                };
                cx.kernel.logins.hashing.insert(ticket.id(), Some(comparison));
            }
            self.is_right = ready!(progress)? && self.hash.is_some();
            if !self.is_right {
                self.refuted.push(self.hash.take());
            }
        }
    }

    /// Returns the result if it needs no hash: the revision of the login, if the password is right. Otherwise
    /// the task has its turn to start one.
    fn look_up(
        &mut self,
        cx: &mut Context<'_>,
        user: &str,
        password: &Password,
    ) -> Poll<Result<Option<Option<u64>>, Rejection>> {
        let wall = cx.wall_time();
        let users = cx.replica.machine().users();
        if !users.is_enabled() {
            return Poll::Ready(Ok(Some(None)));
        }
        let valid = || users.credentials(user, wall);
        if let Some(matched) = valid().find(|it| self.is_right && Some(it.hash) == self.hash.as_deref()) {
            return Poll::Ready(Ok(Some(Some(matched.revision))));
        }
        let is_refuted = |hash| self.refuted.iter().any(|it| it.as_deref() == Some(hash));
        let hash = valid().map(|it| it.hash).find(|hash| !is_refuted(*hash));
        if hash.is_none() && !self.refuted.is_empty() {
            return Poll::Ready(Ok(Some(None)));
        }

        let host = cx.task.caller.host();
        let logins = &mut cx.kernel.logins;
        if self.hashing.queued_until.is_none() {
            let account = logins.account(&cx.task.caller, user, users);
            if account.share == Share::Renewal
                && let Some(revision) = logins.try_cache(host, (user, password), valid())
            {
                return Poll::Ready(Ok(Some(Some(revision))));
            }
            self.hashing.account = Some(account);
        }

        self.hash = hash.map(str::to_owned);
        self.is_right = false;
        ready!(self.hashing.turn(cx))?;
        let valid = cx.replica.machine().users().credentials(user, wall);
        Poll::Ready(Ok(cx.kernel.logins.try_cache(host, (user, password), valid).map(Some)))
    }
}

/// A password's way through the queue and the host, which yields a `T`.
#[derive(Default)]
pub(crate) struct Hashing<T> {
    /// The account in the queue, if it is not that of the task.
    account: Option<Account>,
    /// Time at which the task gives up its place in the queue.
    queued_until: Option<Time>,
    pending: Option<EffectTicket<T>>,
}

impl<T: 'static> Hashing<T> {
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        effect: impl FnOnce(EffectTicket<T>) -> Effect,
    ) -> Poll<Result<T, Rejection>> {
        if self.pending.is_some() {
            return cx.effect(&mut self.pending, effect).map(Ok);
        }

        ready!(self.turn(cx))?;
        let ticket = cx.start(effect);
        self.pending = Some(ticket);
        cx.kernel.logins.hashing.insert(ticket.id(), None);
        cx.kernel.logins.queue.charge(self.account.as_ref().unwrap_or(&cx.task.account), QUANTUM);
        self.leave_queue(cx);
        Poll::Pending
    }

    /// Waits until the task may start a hash.
    fn turn(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Rejection>> {
        let id = cx.id();
        let until = *self.queued_until.get_or_insert(cx.queue_deadline());
        let logins = &mut cx.kernel.logins;
        if !logins.granted.contains(&id) && logins.waiting.insert(id) {
            logins.queue.push(self.account.as_ref().unwrap_or(&cx.task.account), id);
            logins.grant(cx.tasks);
        }
        if logins.granted.contains(&id) {
            return Poll::Ready(Ok(()));
        }
        ready!(cx.until(until));
        self.leave_queue(cx);
        Poll::Ready(Err(Rejection::TooManyLogins))
    }

    fn leave_queue(&mut self, cx: &mut Context<'_>) {
        if self.queued_until.take().is_some() {
            cx.kernel.logins.leave_queue(cx.task.id, cx.tasks);
        }
    }
}

/// A wait for the newest users and roles: those in this group's log, and then those of the first group.
pub(crate) struct Refresh {
    needs_barrier: bool,
    barrier: Option<Ticket>,
    /// Time at which an optional barrier is given up.
    until: Option<Time>,
    from_first_group: Option<RefreshUsers>,
}

impl Refresh {
    /// Fails without a quorum.
    pub(crate) fn required() -> Refresh {
        Refresh { from_first_group: Some(RefreshUsers::default()), ..Refresh::within_group() }
    }

    /// Same as [`Refresh::required`], but does not ask the first group.
    pub(crate) fn within_group() -> Refresh {
        Refresh { needs_barrier: true, barrier: None, until: None, from_first_group: None }
    }

    /// Gives up soon and never fails, so that a member without a quorum still responds.
    pub(crate) fn best_effort(cx: &Context<'_>) -> Refresh {
        match cx.conditions.leader {
            Some(_) => Refresh { until: Some(cx.now + CATCH_UP_TIMEOUT), ..Refresh::required() },
            None => Refresh { needs_barrier: false, ..Refresh::within_group() },
        }
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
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
