//! Watch streams, and their reads of the history.

use super::reads::{HistoryRead, LargeRead};
use super::streams::Stream;
use super::{Request, Response, close_stream, conclude, with_service};
use crate::member::admission::audit_entry;
use crate::member::{self, AuditResult, Call, Context, Message, Notice, Policy, Rejection, Ticket};
use bytes::Bytes;
use std::collections::VecDeque;
use std::mem;
use std::task::{Poll, ready};
use synod_etcd::proto::etcdserverpb::WatchResponse;
use synod_etcd::service::{WatchStep, WatchStream, decode};
use synod_etcd::{Refusal, message_len};

/// Number of steps of a stream after which other tasks run.
const STEPS_MAX: usize = 64;
/// Size up to which the changes of several watchers are sent together, in bytes.
const BATCH_BYTES: usize = 64 << 10;

pub(super) struct Watch {
    stream: Stream,
    /// `None` until the stream is admitted.
    watchers: Option<Watchers>,
}

struct Watchers {
    stream: WatchStream,
    requests: VecDeque<Bytes>,
    barrier: Option<Ticket>,
    history: History,
    read: HistoryRead,
    /// Nothing else is sent until it has ended.
    large: Option<LargeRead>,
}

#[derive(Clone, Copy, PartialEq)]
enum History {
    Idle,
    Reading,
    /// The changes are sent without waiting for credit, because only then do they count as unread.
    Found,
}

impl Watch {
    pub(super) fn new(request: &Request) -> Watch {
        Watch { stream: Stream::new(request), watchers: None }
    }

    fn respond(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response, Refusal>> {
        self.stream.keep_open(cx)?;
        let watchers = self.watchers.get_or_insert_with(|| {
            let stream = WatchStream::open(&mut cx.services.etcd.state, cx.task.login.clone(), cx.now);
            cx.services.etcd.streams.insert(stream.id(), cx.task.id);
            Watchers {
                stream,
                requests: VecDeque::new(),
                barrier: None,
                history: History::Idle,
                read: HistoryRead::default(),
                large: None,
            }
        });
        // A password that came before authentication was enabled is verified only later.
        watchers.stream.log_in(cx.login().clone());

        if let Some(large) = &mut watchers.large {
            ready!(large.poll(cx, &mut watchers.stream))?;
            watchers.large = None;
        }
        // A read continues without credit, so that it does not hold its memory for long.
        watchers.continue_history(cx);
        if watchers.history != History::Found {
            ready!(cx.credit());
            watchers.take_requests(cx)?;
        }
        watchers.send_responses(cx)?;
        Poll::Pending
    }
}

impl Call for Watch {
    fn policy(&self, cx: &Context<'_>) -> Policy {
        self.stream.policy(cx)
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let progress = self.respond(cx);
        conclude(cx, progress)
    }

    fn on_rejected(&mut self, cx: &mut Context<'_>, rejection: &Rejection) {
        self.stream.on_rejected(cx, rejection);
    }

    fn close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(watchers) = &self.watchers {
            close_stream(cx, watchers.stream.id());
        }
        Poll::Ready(())
    }
}

impl Watchers {
    fn take_requests(&mut self, cx: &mut Context<'_>) -> Result<(), Refusal> {
        if self.barrier.is_some()
            && let Poll::Ready(result) = cx.barrier(&mut self.barrier)
        {
            with_service(cx, |service| self.stream.on_caught_up(service, result.map_err(Refusal::from)))?;
        }
        while let Some(message) = cx.next_message() {
            // As in etcd, a client that sends no more requests still receives changes.
            if let Message::Frames(frames) = message {
                self.requests.extend(frames);
            }
        }

        let mut taken = 0;
        while self.stream.takes_requests()
            && let Some(request) = self.requests.pop_front()
        {
            self.stream.set_room_for_watcher(cx.env.has_room_for_watcher(cx.caller().connection));
            with_service(cx, |service| self.stream.on_request(service, decode(request)?))?;
            taken += 1;
        }
        if taken > 0 {
            cx.send(Response::Taken(taken).into());
        }
        Ok(())
    }

    /// Makes steps until the stream waits, or has sent one batch of changes.
    fn send_responses(&mut self, cx: &mut Context<'_>) -> Result<(), Refusal> {
        let has_room = cx.has_room();
        let mut batch = Vec::new();
        let mut bytes = 0;
        for _ in 0..STEPS_MAX {
            let step = with_service(cx, |service| self.stream.step(service, has_room))?;
            if self.history != History::Idle && !cx.services.etcd.state.is_reading_history(self.stream.id()) {
                // The changes were taken, or their watcher has ended. Requests may have arrived meanwhile.
                self.history = History::Idle;
                self.read.cancel(cx);
                cx.tasks.defer(cx.task.id);
            }

            if !matches!(step, WatchStep::Changes(_)) {
                send_changes(cx, mem::take(&mut batch));
            }
            match step {
                WatchStep::Notice(response) => cx.send(Response::Notice(response).into()),
                WatchStep::Refused(refusal) => report(cx, &refusal),
                WatchStep::CatchUp => _ = cx.barrier(&mut self.barrier),
                WatchStep::Yield => break,
                WatchStep::Changes(parts) => {
                    bytes += parts.iter().map(message_len).sum::<usize>();
                    batch.extend(parts);
                    if bytes >= BATCH_BYTES {
                        break;
                    }
                }
                // The credit for those changes wakes the stream, which then asks again.
                WatchStep::ReadHistory if bytes > 0 => return Ok(()),
                WatchStep::ReadHistory => {
                    self.history = History::Reading;
                    self.continue_history(cx);
                    if self.history == History::Reading {
                        return Ok(());
                    }
                }
                WatchStep::ReadLarge(large) => {
                    self.large = Some(LargeRead::new(large));
                    break;
                }
                WatchStep::Wait(until) => {
                    cx.wake_at(until);
                    return Ok(());
                }
            }
        }
        send_changes(cx, batch);
        cx.tasks.defer(cx.task.id);
        Ok(())
    }

    fn continue_history(&mut self, cx: &mut Context<'_>) {
        if self.history == History::Reading && self.read.poll(cx, self.stream.id()).is_ready() {
            self.history = History::Found;
        }
    }
}

/// Sends the responses of watchers, if there are any.
fn send_changes(cx: &mut Context<'_>, responses: Vec<WatchResponse>) {
    if !responses.is_empty() {
        cx.send(Response::Changes(responses).into());
    }
}

/// Counts and audits the refusal of one watcher.
fn report(cx: &mut Context<'_>, refusal: &Refusal) {
    let message = refusal.message.to_string();
    if let Some(name) = refusal.limit {
        cx.notify(Notice::Limit { name, message });
    } else if refusal.is_about_access() {
        let entry =
            audit_entry(cx, "Watch", cx.login(), cx.caller().proof.as_ref(), AuditResult::Refused(message));
        cx.notify(Notice::Audit(entry));
    }
}
