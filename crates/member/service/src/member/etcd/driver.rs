//! Executes the [`Step`]s of one call of etcd's service.

use super::administration::Administration;
use super::watch::read_history;
use super::{PART_BYTES, Response, close_stream, with_service};
use crate::member::logins::Hashing;
use crate::member::sharing::{work_of_bytes, work_of_keys};
use crate::member::{Context, Effect, Room, SpaceLimit, Ticket, requests};
use std::task::{Poll, ready};
use synod_auth::Password;
use synod_etcd::service::{self, Call, Freshness, Reply, Step};
use synod_etcd::{Refusal, kv};
use synod_replica::LeaseTime;
use synod_replica::model::DataModel;

/// Minimum size of a response that needs room, in bytes. The number of calls bounds smaller ones.
const COUNTED_BYTES_MIN: usize = 256;

pub(super) struct Driver {
    pub call: Call,
    is_unary: bool,
    wait: Wait,
    /// `None` while the call has a client. Then true if it must leave the queue of a lock or an election.
    must_leave: Option<bool>,
}

/// A message for the client.
pub(super) enum Progress {
    Part(service::Response),
    Last(service::Response),
    /// The end of an [`Administration`].
    Served(Response),
}

/// The step in progress.
enum Wait {
    Nothing,
    Proposal(Ticket<synod_etcd::Outcome>),
    Lease(Ticket<Option<LeaseTime>>),
    Barrier(Ticket),
    Hash(Password, Hashing<String>),
    /// A query runs in the call's own turn, so that its client is charged. It may first need a barrier.
    Query(Option<Ticket>, Option<Box<kv::Query>>),
    ReadPart,
    History,
    /// A result of this size had no room. It was dropped, and is read again.
    Room(usize),
    Administration(Box<Administration>),
}

impl Driver {
    pub(super) fn new(call: Call, is_unary: bool) -> Driver {
        Driver { call, is_unary, wait: Wait::Nothing, must_leave: None }
    }

    /// Runs the call until its next message. It reads no further before the client has taken the last one.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Progress, Refusal>> {
        loop {
            if self.must_leave.is_none() {
                ready!(cx.credit());
            }
            let result = match &mut self.wait {
                Wait::Administration(administration) => match ready!(administration.poll(cx)) {
                    Err(refusal) if refusal == Refusal::AUTH_CHANGED && self.call.restarts() => None,
                    result => return Poll::Ready(result.map(Progress::Served)),
                },
                _ => ready!(self.finish_step(cx)),
            };
            self.wait = Wait::Nothing;

            let step = result.map_or_else(|| self.step(cx), Step::Done);
            if let Some(progress) = ready!(self.begin_step(cx, step))? {
                return Poll::Ready(Ok(progress));
            }
        }
    }

    /// Ends the call. A candidate that still waits leaves its queue.
    pub(super) fn close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let must_leave = *self.must_leave.get_or_insert_with(|| self.call.end());
        if must_leave && cx.is_trusted() && !cx.conditions.is_stopping {
            // Ignore the result: after a failure, the key ends with its lease.
            let _ = ready!(self.poll(cx));
        } else if self.call.changes_users() && matches!(self.wait, Wait::Proposal(_) | Wait::Barrier(_)) {
            // Only the reply releases the memory that the change has reserved.
            let _ = ready!(self.finish_step(cx));
        }

        if let Some(stream) = self.call.stream() {
            close_stream(cx, stream);
        }
        Poll::Ready(())
    }

    fn step(&mut self, cx: &mut Context<'_>) -> Step {
        // With little space left, the check asks the operating system.
        let space_limit = self.call.may_write().then(|| cx.space_limit()).flatten();
        with_service(cx, |service| {
            service.space_limit = space_limit.map(SpaceLimit::name);
            self.call.step(service)
        })
    }

    fn begin_step(&mut self, cx: &mut Context<'_>, step: Step) -> Poll<Result<Option<Progress>, Refusal>> {
        self.wait = match step {
            Step::Request(service::Request::Query(query, freshness)) => {
                let ticket = (freshness == Freshness::Linearizable).then(|| cx.submit(requests::barrier()));
                Wait::Query(ticket, Some(Box::new(query)))
            }
            Step::Request(service::Request::Propose(entry)) => {
                Wait::Proposal(cx.submit_as(cx.id(), requests::store(entry), work_of_keys(self.call.cost())))
            }
            Step::Request(service::Request::Barrier(Freshness::Linearizable)) => {
                Wait::Barrier(cx.submit(requests::barrier()))
            }
            Step::Request(service::Request::Barrier(Freshness::Local)) => {
                Wait::Barrier(cx.submit(synod_replica::Request::LocalRead(crate::Query::Reached)))
            }
            Step::Request(service::Request::Lease { id, renews }) => {
                Wait::Lease(cx.submit(requests::lease(kv::MODEL, id, renews)))
            }
            Step::Hash(password) => Wait::Hash(Password(password), Hashing::default()),
            Step::Serve(call) => Wait::Administration(Box::new(Administration::new(cx, call))),
            Step::ReadPart => Wait::ReadPart,
            Step::ReadHistory => {
                cx.release();
                Wait::History
            }
            Step::Yield => return cx.yield_now(),
            Step::Wait => {
                cx.release();
                cx.services.etcd.streams.extend(self.call.stream().map(|stream| (stream, cx.task.id)));
                return Poll::Pending;
            }
            Step::Send(message) => {
                if self.is_unary {
                    cx.charge(work_of_bytes(message.message_len()));
                    self.wait = Wait::ReadPart;
                } else {
                    cx.release();
                }
                return Poll::Ready(Ok(Some(Progress::Part(message))));
            }
            Step::Done(Ok(message)) if !self.reserve_room(cx, &message) => Wait::Room(message.message_len()),
            Step::Done(result) => return Poll::Ready(result.map(|message| Some(Progress::Last(message)))),
            Step::Unreadable(error) => {
                return Poll::Ready(Err(cx.on_state_error("the state machine cannot be read", error).into()));
            }
        };
        Poll::Ready(Ok(None))
    }

    /// Waits for the end of the step in progress. Returns the call's result if the step has decided it.
    fn finish_step(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<service::Response, Refusal>>> {
        match &mut self.wait {
            Wait::Nothing | Wait::Administration(_) => {}
            Wait::Proposal(ticket) => {
                let reply = ready!(cx.reply(*ticket)).map_or_else(failed, Reply::Applied);
                return Poll::Ready(self.on_reply(cx, reply));
            }
            Wait::Lease(ticket) => {
                let reply = ready!(cx.reply(*ticket)).map_or_else(failed, Reply::Lease);
                return Poll::Ready(self.on_reply(cx, reply));
            }
            Wait::Barrier(ticket) => {
                let reply = ready!(cx.reply(*ticket)).map_or_else(failed, |()| Reply::Reached);
                return Poll::Ready(self.on_reply(cx, reply));
            }
            Wait::Query(barrier, query) => {
                let reply = match barrier.map(|ticket| cx.reply(ticket)) {
                    Some(Poll::Pending) => return Poll::Pending,
                    Some(Poll::Ready(Err(error))) => failed(error),
                    _ => answer(cx, *query.take().expect("a query runs once")),
                };
                return Poll::Ready(self.on_reply(cx, reply));
            }
            Wait::Hash(password, hashing) => {
                self.call.on_hashed(ready!(
                    hashing.poll(cx, |ticket| Effect::HashPassword(password.clone(), ticket))
                )?);
            }
            Wait::ReadPart => {
                if self.must_leave.is_none() && cx.task.held == 0 {
                    let sorted_bytes = cx.config.etcd.command_limits.result_bytes_max as usize;
                    ready!(cx.hold(if self.call.sorts_much() { sorted_bytes } else { PART_BYTES }));
                }
                ready!(cx.long_step());
            }
            Wait::History => {
                ready!(read_history(cx, self.call.stream().expect("only a stream reads the history"), true));
            }
            Wait::Room(bytes) => ready!(cx.hold(PART_BYTES.max(*bytes))),
        }
        Poll::Ready(None)
    }

    fn on_reply(&mut self, cx: &mut Context<'_>, reply: Reply) -> Option<Result<service::Response, Refusal>> {
        self.call.on_reply(
            &mut cx.services.etcd.state,
            cx.replica.machine().store(),
            cx.conditions.epoch,
            reply,
        )
    }

    /// Returns false for the result of a read if the client has too many unread responses.
    fn reserve_room(&self, cx: &mut Context<'_>, message: &service::Response) -> bool {
        if !self.is_unary || message.is_change() {
            return true;
        }
        let bytes = message.message_len();
        if bytes >= COUNTED_BYTES_MIN {
            if cx.task.held == 0 && !cx.has_room(Room::Response(bytes)) {
                return false;
            }
            cx.reserve(bytes);
        }
        true
    }
}

/// Runs a query on this member's state.
fn answer(cx: &mut Context<'_>, query: kv::Query) -> Reply {
    match cx.state().store().query(query) {
        Ok(answer) => Reply::Answered(answer),
        Err(error) => Reply::Failed(cx.on_state_error("the state machine cannot be read", error).into()),
    }
}

fn failed(error: synod_replica::ClientError) -> Reply {
    Reply::Failed(error.into())
}
