//! One operation on behalf of a user: authorisation, execution, and the second check of permissions.

use super::long_read::Reading;
use super::request::{Body, HostCall};
use super::users::Password;
use super::{Access, Context, Freshness, Login, Reply, Request, Response, ServiceState, Step, lease, users};
use crate::kv::{Answer, Query};
use crate::proto::etcdserverpb::{PutRequest, RequestOp, ResponseHeader, TxnRequest, request_op};
use crate::{
    Code, Command, Error, Refusal, Revision, Store, change_entry, checked_entry, checked_lease_entry,
    limited_entry, validate,
};
use bytes::Bytes;
use std::mem;
use synod_protocols::log::Epoch;
use synod_replica::LeaseTime;
use synod_replica::disk_space::Growth;
use synod_replica::map::ModelError;
use synod_replica::model::SharedMap;

#[derive(Debug)]
pub(super) struct Operation {
    body: Body,
    phase: Phase,
    /// Users and roles by which it was permitted, see [`Auth::checked`](crate::auth::Auth::checked).
    checked: Option<u64>,
    /// True if a recipe has made it, not a client.
    is_nested: bool,
    /// Estimated cost of its proposed command, in visited keys.
    pub(super) cost: u64,
}

#[derive(Debug)]
enum Phase {
    /// The next step checks the permissions.
    Unauthorized {
        has_caught_up: bool,
    },
    /// Waits for the newest users and roles.
    CatchingUp,
    /// Waits for the hash of a password.
    Hashing,
    Hashed(String),
    /// Waits for the log. A change of users and roles reserves memory meanwhile, in bytes.
    Proposed {
        reserved: u64,
    },
    /// Waits for the answer to a query, a barrier, or the time of a lease.
    Asked,
    /// Waits for a renewal. As in etcd, the header's revision is older than any later end of the lease.
    Renewing(ResponseHeader),
    /// The next step reads the keys of a lease that has this time left.
    Timed(LeaseTime),
    ListingKeys(LeaseTime),
    /// The barrier of a long read was passed.
    Reached,
    Reading(Reading),
}

const BEGINNING: Phase = Phase::Unauthorized { has_caught_up: false };

impl Operation {
    pub(super) fn new(body: Body, is_nested: bool) -> Operation {
        Operation { body, phase: BEGINNING, checked: None, is_nested, cost: 0 }
    }

    pub(super) fn body(&self) -> &Body {
        &self.body
    }

    /// True if it begins again after [`Refusal::AUTH_CHANGED`]. A client whose request arrived before
    /// authentication was enabled gets that refusal, and logs in.
    pub(super) fn restarts(&self) -> bool {
        self.is_nested || self.checked.is_some()
    }

    pub(super) fn step(&mut self, cx: &mut Context<'_>, access: Access, login: &Login) -> Step {
        let step = match mem::replace(&mut self.phase, BEGINNING) {
            Phase::Unauthorized { has_caught_up } => self.authorize(cx, access, login, has_caught_up),
            Phase::Hashed(hash) => self.change_users(cx, hash),
            Phase::Timed(time) => {
                let Body::TimeToLive(asked) = &self.body else {
                    unreachable!("only it reads keys of a lease")
                };
                let query = Request::Query(Query::LeaseKeys(asked.id), Freshness::Linearizable);
                Ok(self.send(query, Phase::ListingKeys(time)))
            }
            // The client has a part of the response, so the read cannot begin again.
            Phase::Reading(reading) if reading.has_responded && self.recheck(cx.store).is_err() => {
                self.checked = cx.store.auth().checked();
                let permitted = self.body.authorize(access, login, cx.store, &cx.state.config.limits);
                permitted.map(|()| self.read(cx, Phase::Reading(reading)))
            }
            phase @ (Phase::Reached | Phase::Reading(_)) => return self.read(cx, phase),
            phase => unreachable!("an operation makes no step while it waits: {phase:?}"),
        };
        step.unwrap_or_else(|refusal| Step::Done(Err(refusal)))
    }

    pub(super) fn on_hashed(&mut self, hash: String) {
        assert!(matches!(self.phase, Phase::Hashing), "a hash follows a password");
        self.phase = Phase::Hashed(hash);
    }

    /// Returns the result, unless the operation needs another step.
    pub(super) fn on_reply(
        &mut self,
        state: &mut ServiceState,
        store: &Store<SharedMap>,
        epoch: Epoch,
        login: &Login,
        reply: Reply,
    ) -> Option<Result<Response, Refusal>> {
        let phase = mem::replace(&mut self.phase, BEGINNING);
        if let Phase::Proposed { reserved } = phase {
            state.auth_bytes_proposed -= reserved;
        }
        let header = state.header(epoch, store.revision());
        let complete = |of: &mut ResponseHeader| *of = state.header(epoch, Revision(of.revision));
        let result = match (phase, reply, &self.body) {
            // The last survivor must hand over its data. As for a serializable read, its own users decide.
            (Phase::CatchingUp, Reply::Failed(refusal), Body::Host(call))
                if matches!(&**call, HostCall::Snapshot { without_groups, .. } if without_groups.is_empty())
                    && [Refusal::NO_LEADER, Refusal::TIMEOUT].contains(&refusal) =>
            {
                self.body =
                    Body::Host(Box::new(HostCall::Snapshot { is_stale: true, without_groups: Vec::new() }));
                return self.enter(Phase::Unauthorized { has_caught_up: true });
            }
            (Phase::CatchingUp, Reply::Failed(refusal), body) => Err(not_caught_up(body, refusal)),
            (_, Reply::Failed(refusal), _) => Err(refusal),
            (Phase::CatchingUp, Reply::Reached, _) => {
                return self.enter(Phase::Unauthorized { has_caught_up: true });
            }
            (Phase::Proposed { .. }, Reply::Applied(Err(refusal)), _)
                if refusal == Refusal::USER_EMPTY && *login != Login::Anonymous =>
            {
                // The client has named a user, but this member may not have known that it needs one.
                self.recheck(store).and(Err(refusal))
            }
            (Phase::Proposed { .. }, Reply::Applied(outcome), _) => outcome.map(|mut response| {
                complete(response.header_mut());
                Response::Command(response)
            }),
            (Phase::Asked, Reply::Answered(answer), _) => {
                self.recheck(store).and(answer).map(|answer| response_to(answer, complete))
            }
            (Phase::Asked, Reply::Reached, Body::LongRead(_)) => return self.enter(Phase::Reached),
            (Phase::Asked, Reply::Reached, Body::Users(query)) => {
                self.recheck(store).and_then(|()| users::look_up(query, store.auth(), header))
            }
            (Phase::Renewing(header), Reply::Lease(time), Body::Renew(id)) => {
                Ok(lease::renewed(header, *id, time))
            }
            (Phase::Asked, Reply::Lease(time), Body::TimeToLive(asked)) => match time {
                Some(time) if asked.keys => return self.enter(Phase::Timed(time)),
                time => Ok(lease::time_to_live(header, asked.id, time, Vec::new())),
            },
            (Phase::ListingKeys(time), Reply::Answered(answer), Body::TimeToLive(asked)) => answer
                .and_then(|answer| readable_keys(answer, store, login))
                .map(|keys| lease::time_to_live(header, asked.id, Some(time), keys)),
            (phase, reply, _) => unreachable!("a request is answered in kind: {reply:?} in {phase:?}"),
        };
        self.unless_restarted(result)
    }

    fn enter(&mut self, phase: Phase) -> Option<Result<Response, Refusal>> {
        self.phase = phase;
        None
    }

    fn send(&mut self, request: Request, phase: Phase) -> Step {
        self.phase = phase;
        Step::Request(request)
    }

    /// Refuses a read if users or roles have changed since it was permitted: this member may have lagged
    /// behind then. The log does the same for commands.
    fn recheck(&self, store: &Store<SharedMap>) -> Result<(), Refusal> {
        if store.auth().still_permits(self.checked) { Ok(()) } else { Err(Refusal::AUTH_CHANGED) }
    }

    fn unless_restarted(&self, result: Result<Response, Refusal>) -> Option<Result<Response, Refusal>> {
        let restarts = self.restarts() && result.as_ref().err() == Some(&Refusal::AUTH_CHANGED);
        (!restarts).then_some(result)
    }

    fn authorize(
        &mut self,
        cx: &mut Context<'_>,
        access: Access,
        login: &Login,
        has_caught_up: bool,
    ) -> Result<Step, Refusal> {
        match self.body.authorize(access, login, cx.store, &cx.state.config.limits) {
            Ok(()) if has_caught_up || self.body.is_checked_later() => {
                self.checked = cx.store.auth().checked();
                self.execute(cx, login)
            }
            Err(refusal) if has_caught_up || !refusal.is_denial() || self.body.is_local_read() => {
                Err(refusal)
            }
            // Another member may have changed the permissions meanwhile.
            _ => Ok(self.send(Request::Barrier(Freshness::Linearizable), Phase::CatchingUp)),
        }
    }

    /// Begins the operation, which is valid and permitted.
    fn execute(&mut self, cx: &mut Context<'_>, login: &Login) -> Result<Step, Refusal> {
        let (request, phase) = match &self.body {
            Body::Command(command) => {
                check_space(cx, command)?;
                let keys = if let Command::Txn(txn) = command { check_cost(cx, txn)? } else { 0 };
                self.cost = keys + cx.store.value_cost(command);
                let entry = self.entry(cx, login, command)?;
                if !self.restarts() {
                    // The command shares the memory of a whole network buffer.
                    self.body = Body::Proposed;
                }
                (Request::Propose(entry), Phase::Proposed { reserved: 0 })
            }
            Body::Grant(request) => {
                let command = lease::grant(cx, *request)?;
                validate(&command, &cx.state.config.limits)?;
                check_space(cx, &command)?;
                let entry = self.entry(cx, login, &command)?;
                (Request::Propose(entry), Phase::Proposed { reserved: 0 })
            }
            Body::Query(query, freshness) => (Request::Query(query.clone(), *freshness), Phase::Asked),
            Body::ReadTxn(txn, freshness) => {
                // A candidate reads its whole queue, whatever its length.
                if !self.is_nested {
                    check_cost(cx, txn)?;
                }
                let query = Query::Txn(txn.clone(), cx.state.config.command_limits);
                (Request::Query(query, *freshness), Phase::Asked)
            }
            Body::LongRead(read) => (Request::Barrier(read.freshness()), Phase::Asked),
            Body::Users(_) => (Request::Barrier(Freshness::Linearizable), Phase::Asked),
            Body::Renew(id) => (Request::Lease { id: *id, renews: true }, Phase::Renewing(cx.header())),
            Body::TimeToLive(asked) => (Request::Lease { id: asked.id, renews: false }, Phase::Asked),
            Body::ChangeUsers(change) => match users::password(change)? {
                Password::Hashed(hash) => return self.change_users(cx, hash),
                Password::Plain(password) => {
                    self.phase = Phase::Hashing;
                    return Ok(Step::Hash(password));
                }
            },
            Body::Host(call) => return Ok(Step::Serve((**call).clone())),
            Body::Malformed(_) | Body::Proposed => unreachable!("it is never permitted"),
        };
        Ok(self.send(request, phase))
    }

    /// Adds to a command that it is permitted now, and this member's limits.
    fn entry(&self, cx: &Context<'_>, login: &Login, command: &Command) -> Result<Bytes, Refusal> {
        let encoded = limited_entry(command, command.encode(), cx.state.config.command_limits);
        Ok(match self.checked {
            None => encoded,
            Some(revision) if command.guarded_leases().is_empty() => checked_entry(revision, &encoded),
            Some(revision) => checked_lease_entry(revision, login.user(cx.store.auth())?, &encoded),
        })
    }

    /// Proposes a change of users or roles. The log refuses it if they have changed since it was permitted.
    fn change_users(&mut self, cx: &mut Context<'_>, hash: String) -> Result<Step, Refusal> {
        let Body::ChangeUsers(change) = &self.body else { unreachable!("only such a change has a password") };
        let change = users::with_hash(change, hash);
        let ServiceState { config, auth_bytes_proposed, .. } = cx.state;
        let reserved =
            cx.store.auth().check_room(&change.clone().into(), *auth_bytes_proposed, config.auth_limits)?;
        *auth_bytes_proposed += reserved;
        let entry = change_entry(change);
        let entry = self.checked.map_or(entry.clone(), |revision| checked_entry(revision, &entry));
        Ok(self.send(Request::Propose(entry), Phase::Proposed { reserved }))
    }

    /// Reads the next part of a long read.
    fn read(&mut self, cx: &mut Context<'_>, phase: Phase) -> Step {
        let Body::LongRead(read) = &self.body else { unreachable!("only a long read has parts") };
        let (has_responded, part, reading) = match phase {
            Phase::Reading(mut reading) => (reading.has_responded, read.read_part(cx, &mut reading), reading),
            _ => (false, read.read_if_short(cx), Reading::default()),
        };
        let part = part.and_then(|part| match part {
            Some(_) if !has_responded => Ok(self.recheck(cx.store).map(|()| part)?),
            _ => Ok(part),
        });
        let result = match part {
            Ok(Some((response, true))) => Ok(response),
            Ok(part) => {
                self.phase = Phase::Reading(reading);
                return part.map_or(Step::ReadPart, |(response, _)| Step::Send(response));
            }
            Err(Error::Refused(refusal)) => Err(refusal),
            Err(Error::Map(error)) => return Step::Unreadable(ModelError::Map(error)),
            Err(Error::Corrupt { table, what }) => {
                return Step::Unreadable(ModelError::Corrupt { table, what });
            }
        };
        self.unless_restarted(result).map_or(Step::Yield, Step::Done)
    }
}

/// Checks that the member has the disk space for a command.
fn check_space(cx: &Context<'_>, command: &Command) -> Result<(), Refusal> {
    // As in etcd, everything that ends leases or deletes keys is accepted without free space.
    let growth = || match command {
        Command::LeaseGrant(_) => Growth::of_record(0),
        Command::Put(put) => growth_by_put(put),
        Command::Txn(txn) => growth_by_txn(txn),
        _ => Growth::None,
    };
    let limit = cx.space_limit.filter(|_| !cx.allowance.admit(growth()));
    limit.map_or(Ok(()), |limit| Err(Refusal::NO_SPACE.at_option(limit)))
}

/// Returns the cost of a transaction, unless it is too high to be executed.
fn check_cost(cx: &mut Context<'_>, txn: &TxnRequest) -> Result<u64, Refusal> {
    match cx.store.cost(txn, cx.state.config.command_limits.txn_cost_max) {
        Err(Error::Refused(refusal)) => Err(refusal),
        // If the state cannot be read, the member finds that when it executes the transaction.
        cost => Ok(cost.unwrap_or(0)),
    }
}

fn growth_by_txn(txn: &TxnRequest) -> Growth {
    let growth = |op: &RequestOp| match &op.request {
        Some(request_op::Request::RequestPut(put)) => growth_by_put(put),
        Some(request_op::Request::RequestTxn(nested)) => growth_by_txn(nested),
        _ => Growth::None,
    };
    txn.success.iter().chain(&txn.failure).map(growth).sum()
}

/// Locks and elections consist of keys with a lease. A put that keeps its value copies one of any size.
fn growth_by_put(put: &PutRequest) -> Growth {
    match put.lease != 0 && !put.ignore_value {
        true => Growth::of_record(put.key.len() + put.value.len()),
        false => Growth::Data,
    }
}

/// Returns the refusal of an operation whose member could not catch up.
fn not_caught_up(body: &Body, refusal: Refusal) -> Refusal {
    match body {
        // Nothing was proposed, but clients take a timeout for an unknown outcome.
        Body::Host(call) if matches!(**call, HostCall::Members(_)) && refusal == Refusal::TIMEOUT => {
            Refusal::new(
                Code::Unavailable,
                "this member is behind, so nothing was changed: use another member",
            )
        }
        _ => refusal,
    }
}

fn response_to(answer: Answer, complete: impl Fn(&mut ResponseHeader)) -> Response {
    match answer {
        Answer::Range(mut response) => {
            complete(response.header.get_or_insert_default());
            Response::Range(response)
        }
        Answer::Txn(mut response) => {
            complete(response.header.get_or_insert_default());
            Response::ReadTxn(response)
        }
        Answer::Leases(mut response) => {
            complete(response.header.get_or_insert_default());
            Response::Leases(response)
        }
        Answer::LeaseKeys(_) => unreachable!("no client's query is about the keys of a lease"),
    }
}

/// Returns the keys of a lease if the user may read them. As in etcd, only they need more than a login.
fn readable_keys(answer: Answer, store: &Store<SharedMap>, login: &Login) -> Result<Vec<Bytes>, Refusal> {
    let Answer::LeaseKeys(keys) = answer else { unreachable!("a query is answered in kind: {answer:?}") };
    let user = login.user(store.auth())?;
    keys.iter().try_for_each(|key| store.auth().check_read(user, key, &[]))?;
    Ok(keys)
}
