//! Executes the [`Step`]s of one call of etcd's service.

use super::administration::Administration;
use super::watch::read_history;
use super::{Response, close_stream, with_service};
use crate::member::logins::Hashing;
use crate::member::{Completion, Context, Effect, Room};
use crate::{etcd_reply, etcd_request};
use std::mem;
use std::task::{Poll, ready};
use synod_auth::Password;
use synod_etcd::Refusal;
use synod_etcd::service::{self, Call, Step};
use synod_protocols::Time;
use synod_protocols::log::Ticket;

/// Minimum size of a response that needs room, in bytes. The number of calls bounds smaller ones.
const COUNTED_BYTES_MIN: usize = 256;

pub(super) struct Driver {
    pub call: Call,
    is_unary: bool,
    wait: Wait,
    /// True if the front end has been asked for the memory of a long read.
    has_slot: bool,
    is_throttled: bool,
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
    Reply(Ticket),
    Hash(Password, Hashing),
    ReadPart,
    History,
    Throttle(Time),
    Administration(Box<Administration>),
}

impl Driver {
    pub(super) fn new(call: Call, is_unary: bool) -> Driver {
        Driver { call, is_unary, wait: Wait::Nothing, has_slot: false, is_throttled: false, must_leave: None }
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
        } else if self.call.changes_users() && matches!(self.wait, Wait::Reply(_)) {
            // Only the reply releases the memory that the change has reserved.
            let _ = ready!(self.finish_step(cx));
        }

        self.set_throttled(cx, false);
        if let Some(stream) = self.call.stream() {
            close_stream(cx, stream);
        }
        Poll::Ready(())
    }

    fn step(&mut self, cx: &mut Context<'_>) -> Step {
        // With little space left, the check asks the operating system.
        let space_limit = self.call.may_write().then(|| cx.space_limit()).flatten();
        let step = with_service(cx, |service| {
            service.space_limit = space_limit.map(Into::into);
            self.call.step(service)
        });
        self.set_throttled(cx, matches!(step, Step::Throttle(_)));
        step
    }

    fn begin_step(&mut self, cx: &mut Context<'_>, step: Step) -> Poll<Result<Option<Progress>, Refusal>> {
        self.wait = match step {
            Step::Request(request) => Wait::Reply(cx.submit(etcd_request(request))),
            Step::Hash(password) => Wait::Hash(Password(password), Hashing::default()),
            Step::Throttle(until) => Wait::Throttle(until),
            Step::Serve(call) => Wait::Administration(Box::new(Administration::new(cx, call))),
            Step::ReadPart => self.await_slot(cx),
            Step::ReadHistory => {
                self.free_slot(cx);
                Wait::History
            }
            Step::Yield => return cx.yield_now(),
            Step::Wait => {
                self.free_slot(cx);
                cx.services.etcd.streams.extend(self.call.stream().map(|stream| (stream, cx.task.id)));
                return Poll::Pending;
            }
            Step::Send(message) => {
                if self.is_unary {
                    self.wait = Wait::ReadPart;
                } else {
                    self.free_slot(cx);
                }
                return Poll::Ready(Ok(Some(Progress::Part(message))));
            }
            // The result is dropped, and read again when there is room for it.
            Step::Done(Ok(message)) if !self.reserve_room(cx, &message) => self.await_slot(cx),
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
            Wait::Reply(ticket) => {
                let reply = etcd_reply(ready!(cx.reply(*ticket)));
                let state = &mut cx.services.etcd.state;
                let store = cx.replica.machine().store();
                return Poll::Ready(self.call.on_reply(state, store, cx.conditions.epoch, reply));
            }
            Wait::Hash(password, hashing) => {
                match ready!(hashing.poll(cx, || Effect::HashPassword(password.clone())))? {
                    Completion::Hashed(hash) => self.call.on_hashed(hash),
                    other => unreachable!("an effect is completed in kind: {other:?}"),
                }
            }
            Wait::ReadPart => ready!(cx.long_step()),
            Wait::History => {
                ready!(read_history(cx, self.call.stream().expect("only a stream reads the history"), true));
            }
            Wait::Throttle(_) if cx.services.etcd.throttled.front() != Some(&cx.id()) => {
                return Poll::Pending;
            }
            Wait::Throttle(until) => ready!(cx.until(*until)),
        }
        Poll::Ready(None)
    }

    /// Returns false for the result of a read if clients have too many unread responses.
    fn reserve_room(&self, cx: &mut Context<'_>, message: &service::Response) -> bool {
        if !self.is_unary || self.has_slot || message.is_change() {
            return true;
        }
        let bytes = message.message_len();
        if bytes >= COUNTED_BYTES_MIN {
            if !cx.has_room(Room::Response(bytes)) {
                return false;
            }
            cx.reserve(bytes);
        }
        true
    }

    fn await_slot(&mut self, cx: &mut Context<'_>) -> Wait {
        if !mem::replace(&mut self.has_slot, true) && self.must_leave.is_none() {
            cx.send(Response::NeedsSlot { is_large: self.call.needs_much_memory() }.into());
        }
        Wait::ReadPart
    }

    fn free_slot(&mut self, cx: &mut Context<'_>) {
        if mem::take(&mut self.has_slot) && self.must_leave.is_none() {
            cx.send(Response::FreesSlot.into());
        }
    }

    /// Enters or leaves the queue of throttled transactions.
    fn set_throttled(&mut self, cx: &mut Context<'_>, is_throttled: bool) {
        let queue = &mut cx.services.etcd.throttled;
        match (mem::replace(&mut self.is_throttled, is_throttled), is_throttled) {
            (false, true) => queue.push_back(cx.task.id),
            (true, false) => {
                queue.retain(|task| *task != cx.task.id);
                if let Some(next) = queue.front() {
                    cx.tasks.defer(*next);
                }
            }
            _ => {}
        }
    }
}
