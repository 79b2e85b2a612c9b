//! The bookings in the state of a cluster that a drill has restored or recovered.
//!
//! A drill's cluster runs no services, so an orchestrator continues each open booking here, in a time of its
//! own. An operator resumes it at once, every action succeeds, and nobody approves any more.

use super::super::WAIT_RESTORED;
use super::{Booking, REVIEW, TIMER, Timer, is_done};
use crate::cluster::Cluster;
use bytes::Bytes;
use std::time::Duration;
use synod_keyspaces::{Keyspaces, ProcessId};
use synod_protocols::log::Ticket;
use synod_protocols::saga::{Config, Intervention, Message, Orchestrator, Request, Saga, SagaId, SagaRecord};
use synod_protocols::{Effects, Input, Process, Recovery, Time, Wire};

/// Checks that a timer keeps its recorded progress, that an approval is kept, and that a missing one gets its
/// whole deadline and then needs an operator, because the pivot may have run in the lost history.
pub(super) fn check(cluster: &mut Cluster<'_>, state: &Keyspaces, booking: &Booking) -> Result<(), String> {
    let (Some(id), Timer::For { millis }) = (booking.id, booking.timer) else { return Ok(()) };
    let history = state.saga_history(id).map_err(|error| error.to_string())?;
    let history = Vec::from_iter(history.into_iter().map(|(_, record)| record));
    let is_going_forward = |saga: &Saga| !saga.is_over && saga.backward.is_none();
    let Some(before) = Saga::replay(history.clone()).filter(is_going_forward) else { return Ok(()) };
    if !before.is_suspended {
        return Err(format!("{id} is not suspended"));
    }
    cluster.run.reach(WAIT_RESTORED);

    let journal = state.records(ProcessId::Orchestrator).map_err(|error| error.to_string())?;
    let journal =
        Vec::from_iter(journal.into_iter().filter_map(|record| SagaRecord::from_bytes(record).ok()));
    let clock_ms = journal.iter().rev().find_map(|record| match record {
        SagaRecord::Tick { clock_ms } => Some(*clock_ms),
        _ => None,
    });
    let mut counted_ms = 0;
    let mut is_approved = false;
    for record in &history {
        match record {
            SagaRecord::Waiting { step, since_ms, .. } if *step == TIMER as u64 => {
                counted_ms =
                    clock_ms.ok_or_else(|| format!("the clock of {id} is lost"))?.saturating_sub(*since_ms);
            }
            SagaRecord::Intervened { what: Intervention::Approve { .. }, .. } => is_approved = true,
            _ => {}
        }
    }

    let events = resume(id, journal.into_iter().chain(history));
    let time_of = |is_it: fn(&SagaRecord) -> bool| events.iter().find(|(_, it)| is_it(it)).map(|(at, _)| *at);
    let timer_ms =
        time_of(|it| matches!(it, SagaRecord::Done { step, .. } if *step == TIMER as u64)).unwrap_or(0);
    let is_timed = !is_done(&before, TIMER) && !booking.may_be_skipped;
    let is_early = timer_ms + booking.age_ms(cluster) < millis;
    if is_timed && (is_early || timer_ms != millis.saturating_sub(counted_ms)) {
        return Err(format!(
            "the timer of {id} had counted {counted_ms} of {millis} ms, and took {timer_ms} more"
        ));
    }

    let ended_ms = time_of(|it| matches!(it, SagaRecord::Ended { .. }));
    let overdue_ms = time_of(|it| matches!(it, SagaRecord::Overdue { step, .. } if *step == REVIEW as u64));
    let is_compensated = time_of(|it| matches!(it, SagaRecord::Backward { .. })).is_some();
    let expected =
        if is_approved { (Some(timer_ms), None) } else { (None, Some(timer_ms + booking.deadline_ms)) };
    if is_compensated || (ended_ms, overdue_ms) != expected {
        return Err(format!("{id} (approved: {is_approved}) has continued with {events:?}"));
    }
    Ok(())
}

/// Runs a saga until it ends or waits for an operator. Returns its new records with their milliseconds.
fn resume(saga: SagaId, mut records: impl Iterator<Item = SagaRecord>) -> Vec<(u64, SagaRecord)> {
    let mut now = Time::ZERO;
    let mut out = Effects::new();
    let from = Recovery::Resume { records: &mut records };
    let mut orchestrator = Orchestrator::recover(Config::default(), from, (), now, &mut out);
    let request =
        Request::Intervene { ticket: Ticket(1), saga, by: String::new(), what: Intervention::Continue };
    let mut input = Input::Request(request);

    let mut events = Vec::new();
    loop {
        orchestrator.step(now, input, &mut out);
        let millis = Duration::as_millis(&now.since(Time::ZERO)) as u64;
        events.extend(out.records.drain(..).map(|record| (millis, record)));
        input = if let Some(sent) = out.sends.pop() {
            let step = sent.message.step().1.to_owned();
            let message = match sent.message {
                Message::Act { .. } => Message::Acted { saga, step, output: Bytes::new() },
                _ => Message::Compensated { saga, step },
            };
            Input::Message { from: sent.to, message }
        } else if let Some(due) = orchestrator.deadline() {
            now = now.max(due);
            Input::Timeout
        } else {
            return events;
        };
    }
}
