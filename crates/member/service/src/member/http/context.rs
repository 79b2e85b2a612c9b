//! The request and the member, as a handler sees them.

use super::error::{bad_request, conflict, no_space, unavailable};
use super::route::{Format, IDEMPOTENCY_KEY, Parameter, SEQUENCER};
use super::wait::{Halt, Handled, Wait};
use super::{ApiError, HostCall, HostRoute, Request, Response};
use crate::member::requests::{ToCoordinator, ToReplica};
use crate::member::tickets::{Selector, select};
use crate::member::transactions::{Clearance, ParticipantQuery};
use crate::member::{self, Effect, EffectTicket, Memory};
use bytes::Bytes;
use http::StatusCode;
use std::borrow::Cow;
use std::ops::{Deref, DerefMut};
use std::task::{Poll, ready};
use std::time::Duration;
use synod_api::error::ErrorCode;
use synod_keyspaces::transactions::{self, HostError, TrialError};
use synod_keyspaces::{IdempotencyKey, Receipt};
use synod_locks::Sequencer;
use synod_protocols::Time;
use synod_replica::{ClientError, Versions};

/// Timeout of requests to the coordinator and the orchestrator, except for transactions, which have their
/// own.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(10);

/// Number of copies of a response that exist during its conversion: the pairs, the JSON values, and the text.
const RESPONSE_COPIES: usize = 3;
/// Maximum size that a transaction reserves for what it reads, in bytes. Each scan returns at most one page.
const RESPONSE_BYTES_MAX: usize = 4 * synod_keyspaces::LIST_BYTES_MAX;
/// Size from which a response needs room, in bytes. The number of connections bounds smaller ones.
const COUNTED_BYTES_MIN: usize = 8 << 10;

/// A request with the member that executes it.
pub(super) struct Context<'a, 'm> {
    pub member: &'a mut member::Context<'m>,
    pub request: &'a Request,
    pub attempt: &'a mut Attempt,
}

/// State of a request that begins anew after an election.
#[derive(Default)]
pub(super) struct Attempt {
    /// True if the member has applied everything that was acknowledged before the request.
    pub is_fresh: bool,
    /// True if subscribers of `/events` have seen the start of the request.
    pub is_observed: bool,
    /// Status of the success, if it is not that of the route.
    pub status: Option<StatusCode>,
    /// Session token for the response's header.
    pub session: Option<String>,
}

impl<'m> Deref for Context<'_, 'm> {
    type Target = member::Context<'m>;

    fn deref(&self) -> &Self::Target {
        self.member
    }
}

impl DerefMut for Context<'_, '_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.member
    }
}

/// Parts of the request.
impl<'a> Context<'a, '_> {
    pub(super) fn segment(&self, parameter: &Parameter) -> Cow<'a, str> {
        self.request.segment(parameter)
    }

    pub(super) fn query(&self, parameter: &Parameter) -> Option<&'a str> {
        self.request.query(parameter)
    }

    /// Returns the length of a page, for a parameter from [`Parameter::limit`].
    pub(super) fn limit(&self, parameter: &Parameter) -> Result<usize, ApiError> {
        let Format::PageLength { default, max } = parameter.format else {
            unreachable!("a limit has a range")
        };
        let Some(text) = self.query(parameter) else { return Ok(default) };
        text.parse().ok().filter(|limit| (1..=max).contains(limit)).ok_or_else(|| {
            bad_request(
                ErrorCode::Limit,
                format!("the limit `{text}` is invalid: use a number from 1 to {max}"),
            )
        })
    }

    /// Returns the name of the user, which is empty without a login.
    pub(super) fn user(&self) -> &str {
        self.login().name().unwrap_or_default()
    }

    /// Returns the revision at which the user was created, or 0 if that is unknown.
    pub(super) fn user_created(&self) -> u64 {
        self.state().users().user(self.user()).map_or(0, |user| user.created)
    }

    /// Returns the other users as which this client may have sent an earlier attempt, because authentication
    /// was enabled or disabled since.
    pub(super) fn former_users(&self) -> Vec<String> {
        if self.user().is_empty() { self.state().users().users() } else { vec![String::new()] }
    }

    /// Refuses a request for now if an attempt of a [former user](Self::former_users) is running under this
    /// id. Its outcome will show if the request is a retry.
    pub(super) fn require_settled(&self, id: &Bytes) -> Result<(), ApiError> {
        let why = "an earlier request with this id or key is still running: try again later";
        if self.services.transactions.runs(id) { Err(unavailable(ErrorCode::Busy, why)) } else { Ok(()) }
    }

    /// Returns the user's idempotency key, or the one under which a former user has sent the same request.
    pub(super) fn idempotency_key(&self) -> Result<Option<IdempotencyKey>, ApiError> {
        assert!(self.request.route.has(&IDEMPOTENCY_KEY), "the route declares the header");
        let Some(own) = self.request.idempotency_key(self.user())? else { return Ok(None) };
        for user in self.former_users() {
            let Some(key) = self.request.idempotency_key(&user)? else { continue };
            match self.state().keyspaces().receipt(&key)? {
                Some(Receipt::OtherRequest) => {}
                Some(_) => return Ok(Some(key)),
                None => self.require_settled(&key.id)?,
            }
        }
        Ok(Some(own))
    }

    /// Returns the ids of the idempotency key for all former users, if another group may have its outcome.
    pub(super) fn former_ids(&self) -> Result<Vec<Bytes>, ApiError> {
        if self.state().keyspaces().membership().is_none() || self.replica.version() < Versions::SECOND {
            return Ok(Vec::new());
        }
        let keys = self.former_users().into_iter().map(|user| self.request.idempotency_key(&user));
        keys.filter_map(Result::transpose).map(|key| Ok(key?.id)).collect()
    }

    /// Returns the [guard](Sequencer::guard) of the sequencer on which a change depends. Empty without one.
    pub(super) fn guard(&self) -> Result<Bytes, ApiError> {
        let sequencer = self.request.headers.sequencer.as_deref().map(parse_sequencer).transpose()?;
        Ok(sequencer.map(|sequencer| sequencer.guard()).unwrap_or_default())
    }

    /// Returns the end of a long poll. It counts from the arrival at the first member, so that a change of
    /// the leader does not prolong it.
    pub(super) fn end_of_wait(&self, wait: Duration) -> Time {
        self.task.record.arrived + wait.saturating_sub(self.request.origin.waited)
    }
}

/// Preconditions.
impl Context<'_, '_> {
    /// Requires a state with everything that was acknowledged before the request. Even the leader can be
    /// behind, because it applies an entry only after its own disk has stored it.
    pub(super) fn require_fresh_state(&self) -> Result<(), Halt> {
        if self.attempt.is_fresh { Ok(()) } else { Err(Halt::Stale) }
    }

    /// Forwards the request to the leader, unless this member leads.
    pub(super) fn require_leader(&self) -> Result<(), Halt> {
        if self.conditions.is_leader { Ok(()) } else { Err(Halt::NotLeader) }
    }

    /// True if the cluster uses the formats of this release.
    pub(super) fn is_upgraded(&self) -> bool {
        self.replica.version() >= Versions::SECOND
    }

    /// Refuses a request that members of the first release would not understand.
    pub(super) fn require_upgrade(&self, feature: &str) -> Result<(), ApiError> {
        let why = || format!("{feature} needs a finalized upgrade: see `synod upgrade finalize --help`");
        if self.is_upgraded() { Ok(()) } else { Err(conflict(ErrorCode::Refused, why())) }
    }

    /// Refuses a request for which the cluster has no space, unless it is a retry that has its outcome.
    pub(super) fn require_space(&self, growth: member::Growth) -> Result<(), ApiError> {
        let Err(limit) = self.check_space(growth) else { return Ok(()) };
        // Writes, transactions and sagas store their outcomes, and only they take a sequencer.
        let key = if self.request.route.has(&SEQUENCER) { self.idempotency_key()? } else { None };
        match key.map(|key| self.state().keyspaces().receipt(&key)) {
            Some(Ok(Some(_))) => Ok(()),
            _ => Err(no_space(limit)),
        }
    }
}

/// Reads after a wait. The beginning of a handler for `GET` is such a read by itself.
impl Context<'_, '_> {
    /// Runs a read [without waiting for the disk](member::Context::without_waiting).
    pub(super) fn read<T>(&mut self, read: impl Fn(&Context<'_, '_>) -> T) -> Poll<T> {
        let Context { member, request, attempt } = self;
        member.without_waiting(|member| read(&Context { member, request, attempt }))
    }
}

/// Work that begins at once, and has a result later.
impl Context<'_, '_> {
    /// Waits for the replica's reply. That to a command comes when this member has applied it.
    pub(super) fn ask_replica<T: 'static>(&mut self, request: ToReplica<T>) -> Wait<T> {
        let ticket = self.submit(request);
        Wait::new(move |cx| cx.reply(ticket).map_err(Halt::from))
    }

    pub(super) fn ask_host<T: 'static>(&mut self, call: impl FnOnce(EffectTicket<T>) -> HostCall) -> Wait<T> {
        let ticket = self.start(|ticket| Effect::Http(Box::new(call(ticket))));
        Wait::new(move |cx| cx.completion(ticket).map(Ok))
    }

    /// Lets the host create the response.
    pub(super) fn delegate<T: From<Response> + 'static>(&mut self, route: HostRoute) -> Handled<T> {
        self.ask_host(|ticket| HostCall::Respond(route, ticket)).map(|_, response| Ok(response.into()))
    }

    pub(super) fn ask_participant<T: 'static>(
        &mut self,
        query: impl FnOnce(EffectTicket<T>) -> ParticipantQuery,
    ) -> Wait<T> {
        let ticket = self.start(|ticket| Effect::QueryParticipant(Box::new(query(ticket))));
        Wait::new(move |cx| cx.completion(ticket).map(Ok))
    }

    /// Passes a request to the coordinator or the orchestrator, which run on the leader.
    pub(super) fn coordinate<T: 'static>(
        &mut self,
        ToCoordinator { request, selector }: ToCoordinator<T>,
    ) -> Wait<Result<T, HostError>> {
        let transactions::Request::Run(transaction) = request else {
            return self.hand_over(request, selector);
        };
        let began = self.now;
        let expires = self.queue_deadline().min(began + transaction.timeout.min(COORDINATOR_TIMEOUT) / 4 * 3);
        let trial = transaction.trial(self.state().registry());
        let mut transaction = Some(transaction);
        let mut clearance = Clearance::new(expires);
        let mut running = None;
        let had_logins = self.state().users().is_enabled();

        Wait::new(move |cx| {
            if let Some(transaction) = &transaction {
                // Its key belongs to a former user now, and a retry may have overtaken it.
                if transaction.key.is_some() && cx.state().users().is_enabled() != had_logins {
                    return Poll::Ready(Err(Halt::Stale));
                }
                let bytes = match &trial {
                    Some(trial) => ready!(clearance.measure(cx, trial))?,
                    None => 0,
                };
                let memory = response_memory(bytes.min(RESPONSE_BYTES_MAX));
                let is_read = |cx: &member::Context<'_>| transaction.is_snapshot(cx.state().registry());
                ready!(clearance.take_turn(cx, transaction.cost(), memory, is_read))?;
            }
            let response = running.get_or_insert_with(|| {
                let mut transaction = transaction.take().expect("it begins once");
                // The wait counts against the timeout, but a late poll must not make that invalid.
                transaction.timeout -= cx.now.min(expires).since(began);
                cx.hand_over(transactions::Request::Run(transaction), selector)
            });
            response.poll(cx)
        })
    }

    fn hand_over<T: 'static>(
        &mut self,
        request: transactions::Request,
        selector: Selector<transactions::Response, T>,
    ) -> Wait<Result<T, HostError>> {
        use transactions::Request::{ListTransactions, Page, Replay, Reports, Run, Settle, Stats};
        let is_query = matches!(request, ListTransactions | Replay(_) | Reports | Settle(_) | Stats { .. });
        let deadline = (!matches!(request, Run(_) | Page(_))).then(|| self.now + COORDINATOR_TIMEOUT);
        member::transactions::submit(self.member, request);

        Wait::new(move |cx| {
            let result = match member::transactions::poll_response(cx.member) {
                Poll::Ready(Err(HostError::UnknownOutcome)) if is_query => Err(HostError::NotLeader),
                Poll::Ready(result) => result.map(|response| select(response, selector)),
                Poll::Pending => {
                    ready!(deadline.map_or(Poll::Pending, |deadline| cx.until(deadline)));
                    Err(if is_query { HostError::Unavailable } else { HostError::UnknownOutcome })
                }
            };
            Poll::Ready(Ok(result))
        })
    }

    pub(super) fn poll_again_after<T>(&mut self, pause: Duration) -> Poll<T> {
        self.member.wake_at(self.member.now + pause);
        Poll::Pending
    }

    /// Tells subscribers of `/events` that a transaction or saga changes a keyspace.
    pub(super) fn note_history_gap(&mut self, keyspace: &str) {
        if !self.services.http.observers.is_empty()
            && let Some(id) = self.state().registry().keyspace(keyspace).map(|space| space.id)
        {
            self.emit(Effect::Http(Box::new(HostCall::HistoryGap(id))));
        }
    }
}

impl From<TrialError> for ApiError {
    fn from(error: TrialError) -> ApiError {
        match error {
            TrialError::Busy => ClientError::Busy.into(),
            TrialError::TooCostly => {
                ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, ErrorCode::TooLarge, error.to_string())
                    .at(synod_etcd::Limit::TxnKeys.name())
            }
        }
    }
}

/// Returns the memory of a response with this many bytes of keys and values.
pub(super) fn response_memory(bytes: usize) -> Memory {
    if bytes < COUNTED_BYTES_MIN { Memory::None } else { Memory::Working(RESPONSE_COPIES * bytes) }
}

pub(super) fn parse_sequencer(text: &str) -> Result<Sequencer, ApiError> {
    Sequencer::try_from(text.as_bytes()).map_err(|why| bad_request(ErrorCode::Sequencer, why.to_string()))
}
