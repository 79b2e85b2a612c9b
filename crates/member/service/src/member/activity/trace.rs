//! Observation of one call.

use super::Usage;
use super::operation::Operation;
use super::ranking::Source;
use super::slow::SLOW;
use super::timeline::{RESOLUTION, Waits};
use crate::member::admission::Guarded;
use crate::member::{Client, Context, Job, Notice, Output, Rejection, Request, Response, etcd, http};
use std::mem;
use std::task::Poll;
use std::time::Duration;
use synod_api::activity::{Api, SlowRequest};
use synod_etcd::{Code, Refusal};
use synod_protocols::Time;
use synod_replica::ClientError;
use synod_zookeeper::protocol::opcode;
use synod_zookeeper::service::Answered;

/// A call with its trace, as the scheduler sees it.
pub(in crate::member) struct Traced {
    pub call: Guarded,
    pub trace: Trace,
}

impl Job for Traced {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.trace.before_poll(cx);
        let progress = self.call.poll(cx);
        self.trace.after_poll(cx);
        progress
    }

    /// Admission decides which calls do.
    fn runs_in_quarantine(&self) -> bool {
        true
    }
}

/// The measurements of a call so far.
#[derive(Default)]
pub(in crate::member) struct Trace {
    /// `None` for an internal call, and after the response.
    operation: Option<Operation>,
    polled_at: Option<Time>,
    /// True if the call has waited for the log since then.
    has_waited: bool,
    waits: Waits,
    /// Position of this poll's first output in the outbox.
    first_output: usize,
    /// The stopwatch at the beginning of this poll.
    poll_began: Time,
    /// The part of the call's work that is counted already.
    counted_work: Duration,
    has_responded: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Ending {
    Read,
    Written,
    Failed,
    Refused,
    Uncounted,
}

impl Trace {
    pub(in crate::member) fn new(request: &Request) -> Trace {
        Trace { operation: Operation::of(request), ..Trace::default() }
    }

    fn before_poll(&mut self, cx: &Context<'_>) {
        self.first_output = cx.out.outputs.len();
        self.poll_began = cx.env.stopwatch();
        self.has_waited = !cx.task.replies.is_empty() || cx.services.transactions.serves(cx.id());
    }

    /// Counts the outputs of a poll. A stream is counted as it goes, because it may never end.
    fn after_poll(&mut self, cx: &mut Context<'_>) {
        let Some(operation) = &mut self.operation else { return };
        if cx.task.is_reported_elsewhere {
            return;
        }
        let record = cx.task.record;
        let work = record.work + cx.task.charged + cx.env.stopwatch().since(self.poll_began);
        let new_work = work.saturating_sub(self.counted_work);
        if operation.api == Api::ZooKeeper {
            let answered = mem::take(&mut cx.services.zookeeper.answered);
            for request in &answered {
                record_zookeeper(cx, request, new_work / answered.len() as u32);
                self.counted_work = work;
            }
            return;
        }

        // A front end may drop a call as soon as it has a large result.
        let cancellation = if self.has_responded { Ending::Read } else { Ending::Uncounted };
        let mut bytes = 0;
        let mut ending = cx.task.is_cancelled.then_some(cancellation);
        for (_, output) in cx.out.outputs[self.first_output..].iter().filter(|(id, _)| *id == cx.id()) {
            if let Output::Part(response) | Output::End(Ok(response)) = output {
                bytes += response.size();
                self.has_responded = true;
            }
            if let Output::End(result) = output {
                ending = Some(classify(result, operation));
            }
        }

        // A call that is given up gets no reply to tell what it has waited for.
        let is_given_up = ending == Some(Ending::Failed) || cx.task.is_cancelled && !self.has_responded;
        if let Some(start) = self.polled_at.replace(cx.now).filter(|it| cx.now.since(*it) >= RESOLUTION)
            && (self.has_waited || is_given_up)
        {
            cx.services.activity.timeline.explain(start, &mut self.waits);
        }
        if bytes == 0 && ending.is_none() {
            return;
        }

        self.has_responded = true;
        self.counted_work = work;
        bytes += mem::take(&mut operation.request_bytes);

        if operation.is_batch {
            ending = record_batch(cx, operation, new_work).or(ending);
        } else {
            count(cx, operation, ending.unwrap_or(Ending::Uncounted), bytes, new_work);
        }

        let Some(ending) = ending else { return };
        let total = cx.now.since(record.arrived).max(work);
        if total >= SLOW && !operation.may_wait {
            let unexplained = total.saturating_sub(record.queued + work);
            let mut waits = self.waits.scaled_to(self.waits.total().min(unexplained));
            waits.apply += work;
            log_slow(cx, operation, total, waits, !matches!(ending, Ending::Read | Ending::Written));
        }
        self.operation = None;
    }
}

/// Records the requests that the current batch has ended, each with its share of the work. Returns the ending
/// of one without a success.
fn record_batch(cx: &mut Context<'_>, first: &Operation, work: Duration) -> Option<Ending> {
    let served = mem::take(&mut cx.services.etcd.served);
    let work = work / served.len().max(1) as u32;
    let success = if first.name == "Range" { Ending::Read } else { Ending::Written };
    let mut failure = None;
    for etcd::Served { message, result } in &served {
        let operation = first.next_in_batch(message);
        let ending = result.as_ref().map_or_else(|refusal| *failure.insert(ending_of(refusal)), |_| success);
        count(cx, &operation, ending, message.len() + result.as_ref().unwrap_or(&0), work);
    }
    failure
}

/// Records a request that the current ZooKeeper connection has answered, with its share of the work.
fn record_zookeeper(cx: &mut Context<'_>, answered: &Answered, work: Duration) {
    let operation = Operation::of_zookeeper(answered.opcode, &answered.frame);
    let ending = if operation.is_write { Ending::Written } else { Ending::Read };
    count(cx, &operation, ending, operation.request_bytes + answered.reply_bytes, work);

    let total = cx.now.since(answered.arrived);
    if total >= SLOW {
        let mut waits = Waits::default();
        if operation.is_write || matches!(answered.opcode, opcode::SYNC | opcode::PING) {
            cx.services.activity.timeline.explain(answered.arrived, &mut waits);
        }
        log_slow(cx, &operation, total, waits, false);
    }
}

fn count(cx: &mut Context<'_>, operation: &Operation, ending: Ending, bytes: usize, work: Duration) {
    let usage = Usage {
        reads: (ending == Ending::Read).into(),
        writes: (ending == Ending::Written).into(),
        failures: (ending == Ending::Failed).into(),
        refusals: (ending == Ending::Refused).into(),
        bytes: bytes as u64,
        work,
    };
    let source = source(cx);
    cx.services.activity.count(cx.now, source, operation, usage);
}

fn log_slow(cx: &mut Context<'_>, operation: &Operation, total: Duration, waits: Waits, failed: bool) {
    let Some(omitted) = cx.services.activity.slow.admit(cx.now) else { return };
    let millis = |time: Duration| time.as_millis() as u64;
    let request = SlowRequest {
        age_ms: 0,
        member: String::new(),
        client: source(cx).describe(operation.api),
        operation: operation.name.to_owned(),
        key: operation.key.to_string(),
        failed,
        total_ms: millis(total),
        queue_ms: millis(total.saturating_sub(waits.total())),
        disk_ms: millis(waits.disk),
        quorum_ms: millis(waits.quorum),
        apply_ms: millis(waits.apply),
    };
    cx.services.activity.slow.keep(cx.now, request.clone());
    cx.notify(Notice::SlowRequest { request, omitted });
}

fn source(cx: &Context<'_>) -> Source {
    let user = if let Client::User(name) = cx.client() { Some(name.clone()) } else { None };
    Source { address: cx.caller().address.map(|address| address.ip()), user }
}

fn classify(result: &Result<Response, Rejection>, operation: &Operation) -> Ending {
    let error = |is_failure| if is_failure { Ending::Failed } else { Ending::Refused };
    match result {
        // The client has chosen how long to wait for a change or a lock.
        Err(Rejection::Deadline) if operation.may_wait => Ending::Read,
        Err(rejection) => error(!matches!(
            rejection,
            Rejection::Access(_)
                | Rejection::TooManyLogins
                | Rejection::Group(_)
                | Rejection::Replica(ClientError::Busy)
        )),
        Ok(Response::Etcd(etcd::Response::Refused(refusal))) => ending_of(refusal),
        Ok(Response::Etcd(etcd::Response::Message(message, _))) if message.is_change() => Ending::Written,
        Ok(Response::Http(http::Response::Failure(failure))) => match failure.status.as_u16() {
            404 if !operation.is_write => Ending::Read,
            status => error(status >= 500),
        },
        Ok(_) if operation.is_write => Ending::Written,
        Ok(_) => Ending::Read,
    }
}

fn ending_of(refusal: &Refusal) -> Ending {
    let is_failure = matches!(refusal.code, Code::Unavailable | Code::DeadlineExceeded)
        || refusal.message == Refusal::NO_SPACE.message;
    if is_failure { Ending::Failed } else { Ending::Refused }
}
