//! One operation of etcd's API, such as a put or a range, from its decoding to its response.
//! Under load, the most common ones take the shorter way of a [batch](super::batch).
//!
//! Admission has checked the permission of the method. The operation checks those of its keys, and the space
//! for its command, because a lock consists of several operations. [`synod_etcd::service`] explains why stale
//! users permit nothing.

use super::administration::Administration;
use super::metadata::Metadata;
use super::reads::{PartRead, PastRead, TxnRead, begin_past_reads, read_store};
use super::{
    LEASES, Request, Response, conclude, on_refused, passwords, policy_for_large, policy_of, with_service,
};
use crate::Query;
use crate::member::kernel::cost::COUNTED_BYTES_MIN;
use crate::member::logins::Hashing;
use crate::member::space::Records;
use crate::member::tickets::select;
use crate::member::trial::{Bound, Demand, Grant, Trial};
use crate::member::{
    self, Call, CatchUp, Check, Context, Cost, Effect, Memory, Needs, Policy, Rejection, Ticket, Work,
    requests, standing,
};
use bytes::Bytes;
use std::mem;
use std::task::{Poll, ready};
use synod_auth::{Access, Login, Password};
use synod_etcd::proto::etcdserverpb::auth_change::Change;
use synod_etcd::proto::etcdserverpb::{LeaseTimeToLiveRequest, ResponseHeader};
use synod_etcd::service::{
    self, Body, Conversion, Decoded, Freshness, HostCall, LongRead, Prepared, Reservation,
    Response as Message, Rpc, RpcKind, SMALL_MESSAGE_BYTES_MAX, ServiceConfig, StoreError, UsersQuery,
};
use synod_etcd::{Code, Command, CommandLimits, Error, Limit, PastReads, Refusal, kv};
use synod_protocols::Time;
use synod_replica::model::VALUE_COST_MIN;
use synod_replica::{ClientError, LeaseTime};

const TXN: &str = "/etcdserverpb.KV/Txn";
/// Size above which decoding a transaction may take milliseconds, in bytes.
const LONG_TXN_BYTES: usize = 64 << 10;

pub(super) struct Operation {
    rpc: Rpc,
    metadata: Metadata,
    body: Body,
    /// True if a front end has validated the body.
    is_valid: bool,
    /// The command of the body, if a front end has encoded it.
    encoded: Option<Bytes>,
    conversion: Option<Conversion>,
    /// True if it is made for a lock or an election, and is not the client's own.
    is_nested: bool,
    /// The condition of a sequencer, which precedes the command in its entry.
    guard: Option<Bytes>,
    /// The [revision](synod_auth::Auth::checked) of the users that have permitted it.
    users: Option<u64>,
    /// Present if a transaction may read ranges at earlier revisions.
    past_reads: Option<Box<PastReads>>,
    trial: Trial,
    /// True if it has waited for the memory of its result, and so accepts any size.
    has_memory: bool,
    stage: Stage,
}

/// The stages in the order of execution. After its authorization, an operation takes one of the branches.
enum Stage {
    Decoding(Bytes),
    JoiningSession,
    Authorizing {
        has_caught_up: bool,
    },
    /// Waits for the newest users, if nothing else would check the permissions again.
    CatchingUp(Option<Ticket>),

    // A write.
    /// A change of users waits until this time.
    Pacing(Box<Change>, Time),
    Hashing(Box<Change>, Password, Hashing<String>),
    Proposing(Ticket<synod_etcd::Outcome>, Option<Reservation>),

    // A read. It begins in the call's own turn after any barrier, so that its client is charged.
    Querying(Option<Ticket>, kv::Query),
    ReadingTxn(Option<Ticket>, Box<TxnRead>),
    LookingUp(Ticket, UsersQuery),
    ReadingIfShort(Ticket, LongRead),
    ReadingParts(Box<PartRead>),
    /// A result of this size had no room. It was dropped, and is read again.
    AwaitingRoom(usize),

    /// The response to a transaction, with or without writes, lacks its ranges at earlier revisions.
    ReadingPast(Box<PastRead>),

    // A lease. As in etcd, the revision in the header of a renewal is older than any later end of the lease.
    Renewing(Ticket<Option<LeaseTime>>, i64, ResponseHeader),
    Timing(Ticket<Option<LeaseTime>>, LeaseTimeToLiveRequest),
    ListingKeys(Option<Ticket>, i64, LeaseTime),

    Administering(Box<Administration>),
}

const BEGINNING: Stage = Stage::Authorizing { has_caught_up: false };

impl Call for Operation {
    fn policy(&self, cx: &Context<'_>) -> Policy {
        let mut policy = policy_of(self.rpc.route);
        if self.rpc.route.access == Access::Open && standing::lacks_users(cx) {
            // Stale users could accept an old password, and all groups accept the first group's tokens.
            policy.needs = Needs::FirstGroup;
        }
        let is_long = matches!(&self.stage, Stage::Decoding(message) if message.len() > LONG_TXN_BYTES);
        let work = if is_long && self.rpc.route.name == TXN { Work::Long } else { Work::Short };
        let body = &self.body;
        Policy {
            cost: work.into(),
            needs: if body.is_monitoring() { policy.needs.min(Needs::Process) } else { policy.needs },
            check: if body.is_read() { Check::Continuously } else { Check::Once },
            catch_up: self.catch_up(),
            is_audited: body.is_administrative(self.rpc.route.access) || body.deletes_range(),
            target: body.audit_target(),
            ..policy
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let progress = self.respond(cx);
        conclude(cx, progress)
    }

    fn on_rejected(&mut self, cx: &mut Context<'_>, rejection: &Rejection) {
        on_refused(cx, &rejection.clone().into());
    }

    fn close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // Only the reply releases the memory that a change of the users has reserved.
        if matches!(self.stage, Stage::Proposing(_, Some(_))) {
            let _ = ready!(self.advance(cx));
        }
        Poll::Ready(())
    }
}

impl Operation {
    pub(super) fn new(config: &ServiceConfig, mut request: Request, message: Bytes) -> Operation {
        let rpc = request.rpc;
        let prepared = request.prepared.take();
        let mut operation =
            Operation { metadata: Metadata::new(request), ..Operation::nested(rpc, Body::Absent) };
        if let Some(prepared) = prepared {
            let Prepared { body, command } = *prepared;
            return Operation {
                body,
                is_valid: true,
                encoded: command,
                is_nested: false,
                stage: Stage::JoiningSession,
                ..operation
            };
        }

        // The policy depends on the content. But a stranger's message must not cost much memory while it
        // waits for admission, and a decoded transaction is much larger than its message.
        operation.stage = match message.len() <= SMALL_MESSAGE_BYTES_MAX && rpc.route.name != TXN {
            true => operation.decode(config, message),
            false => Stage::Decoding(message),
        };
        operation
    }

    /// Creates an operation that a lock or an election makes for its client.
    pub(super) fn nested(rpc: Rpc, body: Body) -> Operation {
        Operation {
            rpc,
            metadata: Metadata::default(),
            body,
            is_valid: false,
            encoded: None,
            conversion: None,
            is_nested: true,
            guard: None,
            users: None,
            past_reads: None,
            trial: Trial::default(),
            has_memory: false,
            stage: BEGINNING,
        }
    }

    /// Continues the operation, and returns its last response.
    pub(super) fn run(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response, Refusal>> {
        loop {
            self.stage = match ready!(self.advance(cx)) {
                Err(refusal) if refusal == Refusal::AUTH_CHANGED && self.restarts() => BEGINNING,
                Err(refusal) if self.is_proposed() && exceeds_entry(&refusal) && self.trial.maybe_raise() => {
                    BEGINNING
                }
                Ok(Response::Message(message, _)) if cx.declare(self.memory_of(&message)).is_pending() => {
                    Stage::AwaitingRoom(message.message_len())
                }
                result => return Poll::Ready(result),
            };
        }
    }

    /// True while it waits for the outcome of a command.
    pub(super) fn is_proposed(&self) -> bool {
        matches!(self.stage, Stage::Proposing(..))
    }

    fn respond(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response, Refusal>> {
        // A committed transaction must not be refused.
        if !matches!(self.stage, Stage::ReadingPast(..)) {
            self.metadata.leader.check(cx)?;
        }
        let message = match (ready!(self.run(cx))?, self.conversion) {
            (Response::Message(message, _), Some(conversion)) => select(message, conversion)?,
            (Response::Message(message, _), None) => message,
            (end_of_stream, _) => return Poll::Ready(Ok(end_of_stream)),
        };
        let stats = &mut cx.services.etcd.stats;
        let count = if message.is_change() { &mut stats.commands } else { &mut stats.reads };
        *count += u64::from(self.is_unary_use_of_store());
        Poll::Ready(Ok(self.metadata.response(cx, message)))
    }

    fn advance(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response, Refusal>> {
        let message = loop {
            self.stage = match &mut self.stage {
                Stage::Decoding(message) => {
                    policy_for_large(self.rpc.route)?;
                    let message = mem::take(message);
                    self.stage = self.decode(&cx.config.etcd, message);
                    if self.body.is_administrative(self.rpc.route.access) || self.body.deletes_range() {
                        return cx.readmit();
                    }
                    continue;
                }
                Stage::JoiningSession => {
                    let is_command = matches!(self.body, Body::Command(_) | Body::Malformed(_));
                    self.guard = self.metadata.guard(is_command && !self.is_nested)?;
                    ready!(self.metadata.join_session(cx, self.body.is_local_read()))?;
                    BEGINNING
                }
                &mut Stage::Authorizing { has_caught_up } => {
                    let permitted = ready!(self.authorize(cx));
                    if !has_caught_up && permitted.as_ref().is_err_and(Refusal::is_denial) {
                        ready!(cx.confirm_denial(self.catch_up()));
                    }
                    permitted?;
                    match has_caught_up || self.body.is_checked_later() {
                        true => ready!(self.begin(cx))?,
                        false => Stage::CatchingUp(None),
                    }
                }
                Stage::CatchingUp(barrier) => {
                    if let Err(error) = ready!(cx.barrier(barrier)) {
                        self.on_behind(error.into())?;
                    }
                    Stage::Authorizing { has_caught_up: true }
                }

                Stage::Pacing(change, turn) => {
                    ready!(cx.until(*turn));
                    change_users(cx, change, self.users)?
                }
                Stage::Hashing(change, password, hashing) => {
                    let hash =
                        ready!(hashing.poll(cx, |ticket| Effect::HashPassword(password.clone(), ticket)))?;
                    propose_users(cx, change, hash, self.users)?
                }
                Stage::Proposing(ticket, reservation) => {
                    let outcome = ready!(cx.reply(*ticket));
                    if let Some(reservation) = reservation.take() {
                        cx.services.etcd.state.release(reservation);
                    }
                    let outcome = outcome?;
                    if outcome.as_ref().err() == Some(&Refusal::USER_EMPTY) && *cx.login() != Login::Anonymous
                    {
                        // The client has named a user, but this member may not have known that it needs one.
                        recheck(cx, self.users)?;
                    }
                    let response = outcome?;
                    cx.task.deleted_keys = response.deleted_keys();
                    let message = with_service(cx, |service| service.applied(response));
                    let Some(reads) = self.past_reads.take() else { break message };
                    Stage::ReadingPast(PastRead::new(reads, message))
                }

                Stage::Querying(barrier, query) => {
                    ready!(pass(cx, barrier))?;
                    recheck(cx, self.users)?;
                    break ready!(cx.without_waiting(|cx| read_store(cx, |service| service.query(query))))?;
                }
                Stage::ReadingTxn(barrier, read) => {
                    ready!(pass(cx, barrier))?;
                    recheck(cx, self.users)?;
                    match ready!(read.poll(cx))? {
                        (message, None) => break message,
                        (message, Some(reads)) => Stage::ReadingPast(PastRead::new(reads, message)),
                    }
                }
                Stage::LookingUp(barrier, query) => {
                    ready!(cx.reply(*barrier))?;
                    recheck(cx, self.users)?;
                    break with_service(cx, |service| service.look_up(query))?;
                }
                Stage::ReadingIfShort(barrier, read) => {
                    ready!(cx.reply(*barrier))?;
                    let short = cx.if_cached(|cx| read_store(cx, |service| read.read_if_short(service)));
                    if let Some(message) = short.transpose()?.flatten() {
                        recheck(cx, self.users)?;
                        break message;
                    }
                    Stage::ReadingParts(PartRead::new(read.clone()))
                }
                // The client has a part of the response, so the read cannot begin again.
                Stage::ReadingParts(read) if read.has_responded && recheck(cx, self.users).is_err() => {
                    ready!(self.authorize(cx))?;
                    continue;
                }
                Stage::ReadingParts(read) => {
                    let (message, is_last) = ready!(read.poll(cx))?;
                    recheck(cx, self.users)?;
                    if is_last {
                        break message;
                    }
                    cx.send(self.metadata.response(cx, message).into());
                    return Poll::Pending;
                }
                Stage::AwaitingRoom(bytes) => {
                    ready!(cx.declare(Memory::Working(*bytes)));
                    self.has_memory = true;
                    BEGINNING
                }

                Stage::ReadingPast(read) => break ready!(read.poll(cx))?,

                Stage::Renewing(ticket, id, header) => {
                    break Message::renewed(*header, *id, ready!(cx.reply(*ticket))?);
                }
                Stage::Timing(ticket, request) => match ready!(cx.reply(*ticket))? {
                    Some(time) if request.keys => {
                        Stage::ListingKeys(Some(cx.submit(requests::barrier())), request.id, time)
                    }
                    time => break Message::time_to_live(super::header(cx), request.id, time, Vec::new()),
                },
                Stage::ListingKeys(barrier, id, time) => {
                    ready!(pass(cx, barrier))?;
                    let login = cx.login().clone();
                    let keys =
                        ready!(cx.without_waiting(|cx| read_store(cx, |it| it.lease_keys(*id, &login))))?;
                    break Message::time_to_live(super::header(cx), *id, Some(*time), keys);
                }

                Stage::Administering(administration) => return administration.poll(cx),
            };
        };
        Poll::Ready(Ok(message.into()))
    }

    fn decode(&mut self, config: &ServiceConfig, message: Bytes) -> Stage {
        let Decoded { body, conversion } = self.rpc.decode(message, config);
        self.body = body;
        self.conversion = conversion;
        self.is_nested = conversion.is_some();
        Stage::JoiningSession
    }

    /// Checks the operation with this member's users, and remembers their revision.
    fn authorize(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Refusal>> {
        let authorize = |cx: &mut Context<'_>| {
            let limits = (!self.is_valid).then_some(&cx.config.etcd.limits);
            self.body.authorize(self.rpc.route.access, cx.login(), cx.state().store(), limits)
        };
        // The permission for a lease depends on its keys.
        ready!(cx.check_without_waiting(authorize))?;
        self.users = cx.state().users().checked();
        Poll::Ready(Ok(()))
    }

    /// Handles the failure to catch up. Returns the refusal, unless the operation can do without.
    fn on_behind(&mut self, refusal: Refusal) -> Result<(), Refusal> {
        let Body::Host(call) = &mut self.body else { return Err(refusal) };
        match &mut **call {
            // The last survivor must hand over its data. As for a serializable read, its own users decide.
            HostCall::Snapshot { is_stale, without_groups }
                if without_groups.is_empty() && [Refusal::NO_LEADER, Refusal::TIMEOUT].contains(&refusal) =>
            {
                *is_stale = true;
                Ok(())
            }
            // Nothing was proposed, but clients take a timeout for an unknown outcome.
            HostCall::Members(_) if refusal == Refusal::TIMEOUT => Err(Refusal::new(
                Code::Unavailable,
                "this member is behind, so nothing was changed: use another member",
            )),
            _ => Err(refusal),
        }
    }

    /// Begins the operation, which is valid and permitted now. If it has to wait, it is authorized again.
    fn begin(&mut self, cx: &mut Context<'_>) -> Poll<Result<Stage, Refusal>> {
        Poll::Ready(Ok(match &self.body {
            Body::Command(command) => {
                let (past_reads, memory) = match command {
                    Command::Txn(txn) => begin_past_reads(cx, txn).unzip(),
                    _ => (None, None),
                };
                let grant = ready!(try_command(cx, &mut self.trial, command, memory, self.is_nested))?;
                let stage = self.propose(cx, command, grant)?;
                self.past_reads = past_reads;
                if !self.restarts() && !self.trial.is_lowered() {
                    // The command shares the memory of a whole network buffer.
                    self.body = Body::Absent;
                    self.encoded = None;
                }
                stage
            }
            Body::Grant(request) => {
                let command = with_service(cx, |service| service.grant(*request))?;
                let grant = ready!(try_command(cx, &mut self.trial, &command, None, self.is_nested))?;
                self.propose(cx, &command, grant)?
            }
            Body::ChangeUsers(change) => match &**change {
                Change::UserChangePassword(request) => {
                    let mut request = request.clone();
                    let turn = passwords::prepare(cx, &mut request)?;
                    Stage::Pacing(Box::new(Change::UserChangePassword(request)), turn)
                }
                change => change_users(cx, change, self.users)?,
            },

            Body::Query(query, freshness) => Stage::Querying(maybe_barrier(cx, *freshness), query.clone()),
            Body::ReadTxn(txn, freshness) => {
                Stage::ReadingTxn(maybe_barrier(cx, *freshness), TxnRead::new(txn))
            }
            Body::Users(query) => Stage::LookingUp(cx.submit(requests::barrier()), query.clone()),
            Body::LongRead(read) => {
                let barrier = match read.freshness() {
                    Freshness::Linearizable => cx.submit(requests::barrier()),
                    Freshness::Local => cx.submit(synod_replica::Request::LocalRead(Query::Reached)),
                };
                Stage::ReadingIfShort(barrier, read.clone())
            }

            Body::Renew(id) => {
                Stage::Renewing(cx.submit(requests::lease(kv::MODEL, *id, true)), *id, super::header(cx))
            }
            Body::TimeToLive(request) => {
                Stage::Timing(cx.submit(requests::lease(kv::MODEL, request.id, false)), *request)
            }
            Body::Host(call) => Stage::Administering(Box::new(Administration::new(cx, (**call).clone()))),
            Body::Malformed(_) | Body::Absent => unreachable!("it is never permitted"),
        }))
    }

    fn propose(&self, cx: &mut Context<'_>, command: &Command, grant: Grant) -> Result<Stage, Refusal> {
        let mut limits = cx.config.etcd.command_limits;
        limits.txn_cost_max = grant.limits.keys;
        limits.result_bytes_max = grant.limits.bytes;
        let records = matches!(command, Command::LeaseGrant(_)).then_some(Records::Of(&LEASES));
        cx.check_space_for(&cx.holder(), command.growth(), records).map_err(Rejection::NoSpace)?;

        let encoded = self.encoded.clone().unwrap_or_else(|| command.encode());
        let mut entry = command.entry(encoded, cx.state().users(), cx.login(), limits)?;
        if let Some(guard) = &self.guard {
            entry = [&guard[..], &entry].concat().into();
        }
        let mut request = requests::store(entry);
        if matches!(command, Command::LeaseGrant(_)) {
            request = cx.allot(&LEASES, &cx.holder(), request);
        }
        Ok(Stage::Proposing(cx.submit(request), None))
    }

    /// Returns the memory of a response. Only that of a short read can be dropped, and read again later.
    fn memory_of(&self, message: &Message) -> Memory {
        let bytes = message.message_len();
        let is_long = matches!(self.stage, Stage::ReadingParts(_) | Stage::ReadingPast(_));
        if bytes < COUNTED_BYTES_MIN || !self.is_unary_use_of_store() {
            Memory::None
        } else if message.is_change() || is_long || self.has_memory {
            Memory::Built(bytes)
        } else {
            Memory::Working(bytes)
        }
    }

    fn catch_up(&self) -> CatchUp {
        if self.body.is_local_read() { CatchUp::Never } else { CatchUp::BeforeDenial }
    }

    /// True if it begins again after [`Refusal::AUTH_CHANGED`]. A client whose request arrived before
    /// authentication was enabled gets that refusal, and logs in.
    fn restarts(&self) -> bool {
        self.is_nested || self.users.is_some()
    }

    fn is_unary_use_of_store(&self) -> bool {
        self.rpc.kind == RpcKind::Unary && !matches!(self.body, Body::Host(_))
    }
}

/// Passes the trial of a command, and declares its cost. `memory` replaces what the trial has found.
fn try_command(
    cx: &mut Context<'_>,
    trial: &mut Trial,
    command: &Command,
    memory: Option<Memory>,
    is_nested: bool,
) -> Poll<Result<Grant, Refusal>> {
    let limits = cx.config.etcd.command_limits;
    let demand = |result| demand_of(command, result, limits, is_nested);
    let grant =
        ready!(trial.poll(cx, |cx| cx.state().store().trial(command, cx.login().name(), limits), demand));
    if let Ok(cost) = grant.as_ref().map(|grant| grant.cost()) {
        ready!(cx.declare(Cost { memory: memory.unwrap_or(cost.memory), ..cost }));
    }
    trial.forget();
    Poll::Ready(grant)
}

/// Returns the needs of a command. `trial` is `None` if its trial has visited too many entries.
pub(super) fn demand_of(
    command: &Command,
    trial: Option<Result<u64, StoreError>>,
    limits: CommandLimits,
    is_nested: bool,
) -> Result<Demand, Refusal> {
    let is_txn = matches!(command, Command::Txn(_));
    let keys = match trial {
        Some(Ok(cost)) => cost,
        Some(Err(Error::Refused(refusal))) => return Err(refusal),
        None if is_txn => return Err(Refusal::TXN_PASSES_DELETED_KEYS),
        // A deletion leaves a run of deleted keys, which later ones jump over. If the state cannot be read,
        // the member finds that when it executes the command.
        None | Some(Err(_)) => 0,
    };
    Ok(Demand {
        keys,
        limits: Bound { keys: limits.txn_cost_max, bytes: limits.result_bytes_max },
        // Common transactions name too few values to read much.
        may_grow: is_txn && keys >= 3 * VALUE_COST_MIN,
        // A lock would keep that memory while it waits for its holder.
        holds_result: is_txn && !is_nested,
    })
}

fn change_users(cx: &mut Context<'_>, change: &Change, users: Option<u64>) -> Result<Stage, Refusal> {
    Ok(match service::Password::of(change)? {
        service::Password::Hashed(hash) => propose_users(cx, change, hash, users)?,
        service::Password::Plain(text) => {
            Stage::Hashing(Box::new(change.clone()), Password(text), Hashing::default())
        }
    })
}

/// Proposes a change of users or roles. The log refuses it if they have changed since it was permitted.
fn propose_users(
    cx: &mut Context<'_>,
    change: &Change,
    hash: String,
    users: Option<u64>,
) -> Result<Stage, Refusal> {
    let (entry, reservation) = with_service(cx, |service| service.users_entry(change, hash, users))?;
    Ok(Stage::Proposing(cx.submit(requests::store(entry)), Some(reservation)))
}

fn maybe_barrier(cx: &mut Context<'_>, freshness: Freshness) -> Option<Ticket> {
    (freshness == Freshness::Linearizable).then(|| cx.submit(requests::barrier()))
}

/// Waits for a barrier, unless it has been passed.
fn pass(cx: &mut Context<'_>, barrier: &mut Option<Ticket>) -> Poll<Result<(), ClientError>> {
    if barrier.is_some() { cx.barrier(barrier) } else { Poll::Ready(Ok(())) }
}

/// True if a limit in its entry has refused a transaction, which then has changed nothing.
fn exceeds_entry(refusal: &Refusal) -> bool {
    [Limit::TxnKeys, Limit::ResultSize].iter().any(|limit| refusal.limit == Some(limit.name()))
}

/// Refuses a read if users or roles have changed since it was permitted: this member may have lagged behind
/// then. The log does the same for commands.
fn recheck(cx: &Context<'_>, users: Option<u64>) -> Result<(), Refusal> {
    if cx.state().users().still_permits(users) { Ok(()) } else { Err(Refusal::AUTH_CHANGED) }
}
