//! The job that steps the [`TransactionHost`] while this member leads, and proposes its entries.

use super::ParticipantEffect;
use super::clearance::TrialJob;
use super::reports::report;
use super::routing::{emit, on_event, route};
use crate::Machine;
use crate::member::sharing::{self, work_of_keys};
use crate::member::{self, Context, Job, Ticket, groups, requests, standing};
use std::collections::BTreeMap;
use std::mem;
use std::task::Poll;
use std::time::Duration;
use synod_keyspaces::transactions::{
    COSTLY_MIN, Input, Outbox, Proposal, ProposalId, TransactionConfig, TransactionHost,
};
use synod_keyspaces::{GroupId, MustRun, Version};
use synod_protocols::Time;
use synod_protocols::log::{self, Epoch, Index};
use synod_replica::clock::ClockStatus;
use synod_replica::{Change, Reply, Request};

type EntryTicket = Ticket<(Index, synod_keyspaces::Response)>;

/// Time that transactions get to end before a planned stop. Slower ones are repeated at the next leader.
const GRACE: Duration = Duration::from_secs(1);
/// Pause between the attempts of a leader with a wrong clock to hand the leadership over.
const HANDOVER_PAUSE: Duration = Duration::from_secs(10);
/// Longest pause between two readings of the wall clock while a saga waits for a time. It may be corrected.
const CLOCK_PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Driver {
    /// Created in the first poll, because it needs a random number.
    host: Option<TransactionHost>,
    proposals: BTreeMap<log::Ticket, (EntryTicket, ProposalId)>,
    leadership: Option<Leadership>,
    /// Generation of the registry at the last poll.
    generation: u64,
    /// Processes that had to run at the last poll.
    must_run: MustRun,
    next_timer: Option<Duration>,
    /// True if the protocols have had an input since their last [`Input::Timeout`].
    is_dirty: bool,
    hands_over_at: Time,
    drain: Drain,
}

struct Leadership {
    epoch: Epoch,
    sweeps_at: Time,
    /// The move that the first group's leader has seen last.
    moving: Option<Version>,
}

/// Progress of a planned stop.
#[derive(Clone, Copy, Default)]
enum Drain {
    #[default]
    NotBegun,
    InterruptsAt(Time),
    Interrupted,
}

impl Job for Driver {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        cx.wake_on_next_run();
        if !cx.is_trusted() {
            self.maybe_step_down(cx);
        }
        // These come before a change of the role, so that a client learns of a commit if possible.
        while let Some(reply) = cx.next_reply() {
            self.on_reply(cx, reply);
        }
        self.follow_role(cx);
        self.follow_state(cx);

        while let Some(event) = cx.services.transactions.events.pop_front() {
            on_event(cx, event);
        }
        while let Some(input) = cx.services.transactions.inputs.pop_front() {
            self.step(cx, input);
        }
        self.follow_drain(cx);
        if self.leadership.is_some() {
            self.lead(cx);
        }
        Poll::Pending
    }

    fn runs_in_quarantine(&self) -> bool {
        true
    }
}

impl Driver {
    /// To the processes, another epoch is a crash and a recovery, even if this member leads both.
    fn follow_role(&mut self, cx: &mut Context<'_>) {
        let leads = cx.conditions.is_leader && cx.is_trusted() && !cx.conditions.is_stopping;
        let epoch = (leads && standing::suspension(cx).is_none()).then_some(cx.conditions.epoch);
        if epoch == self.leadership.as_ref().map(|it| it.epoch) {
            return;
        }
        self.maybe_step_down(cx);
        if let Some(epoch) = epoch {
            self.leadership = Some(Leadership { epoch, sweeps_at: Time::ZERO, moving: None });
            self.step(cx, Input::Role { leads: true });
        }
    }

    fn maybe_step_down(&mut self, cx: &mut Context<'_>) {
        if self.leadership.take().is_some() {
            self.step(cx, Input::Role { leads: false });
            emit(cx, ParticipantEffect::Disconnect);
        }
    }

    /// Notices entries that others have proposed. A new leader may still be applying its log.
    fn follow_state(&mut self, cx: &mut Context<'_>) {
        let state = cx.state().keyspaces();
        if self.generation != state.generation() || self.must_run != *state.must_run() {
            self.generation = state.generation();
            self.must_run = state.must_run().clone();
            self.is_dirty = true;
        }
        if self.next_timer != state.next_timer() {
            self.next_timer = state.next_timer();
            self.is_dirty = true;
            self.host(cx).observe(cx.now, cx.state().keyspaces());
        }
    }

    fn follow_drain(&mut self, cx: &mut Context<'_>) {
        if cx.conditions.is_draining && matches!(self.drain, Drain::NotBegun) {
            self.drain = Drain::InterruptsAt(cx.now + GRACE);
        }
        if let Drain::InterruptsAt(time) = self.drain
            && cx.until(time).is_ready()
        {
            self.drain = Drain::Interrupted;
            self.step(cx, Input::Interrupt);
        }
    }

    fn on_reply(&mut self, cx: &mut Context<'_>, Reply { ticket, outcome }: Reply<Machine>) {
        // The result of a leadership transfer does not matter.
        let Some((ticket, proposal)) = self.proposals.remove(&ticket) else { return };
        self.step(cx, Input::Proposed { proposal, outcome: ticket.result(outcome) });
    }

    /// Does the leader's work after a batch of inputs.
    fn lead(&mut self, cx: &mut Context<'_>) {
        if self.is_dirty || self.host(cx).deadline().is_some_and(|deadline| deadline <= cx.now) {
            self.step(cx, Input::Timeout);
            self.is_dirty = false;
            self.maybe_hand_over(cx);
        }
        self.follow_wall_clock(cx);
        if let Some(deadline) = self.host(cx).deadline() {
            cx.wake_at(deadline);
        }
        if let Some(leadership) = &mut self.leadership {
            leadership.count_moves(cx);
            leadership.maybe_sweep(cx);
        }
    }

    /// Ends the waits of sagas for a time. That cannot be taken back, so it needs a clock that a quorum has
    /// confirmed. Even the time of the log can be years ahead, if a leader has just started with a wrong
    /// clock.
    fn follow_wall_clock(&mut self, cx: &mut Context<'_>) {
        let Some(due_ms) = self.host(cx).first_alarm_ms() else { return };
        let clock = cx.env.wall_clock();
        if clock.status() != ClockStatus::Checked {
            return cx.wake_at(cx.now + CLOCK_PAUSE_MAX);
        }
        let time_ms = clock.log_time(cx.now).0;
        if due_ms <= time_ms {
            self.step(cx, Input::WallClock { time_ms });
        }
        cx.wake_at(cx.now + Duration::from_millis(due_ms.saturating_sub(time_ms)).min(CLOCK_PAUSE_MAX));
    }

    /// Transfers the leadership if this member's clock is wrong. Only leaders use their clocks.
    ///
    /// A removed group would do that forever, because the others no longer confirm its clocks.
    fn maybe_hand_over(&mut self, cx: &mut Context<'_>) {
        let uses_clock = cx.state().keyspaces().division().is_some_and(|it| it.is_live());
        if uses_clock && cx.now >= self.hands_over_at && self.host(cx).has_wrong_clock() {
            self.hands_over_at = cx.now + HANDOVER_PAUSE;
            let warning = "this leader refuses work and tries to step down, because its clock is wrong";
            cx.notify(member::Notice::Warning(warning.to_owned()));
            cx.submit(Request::Change(Change::TransferLeadership(None)));
        }
    }

    fn host(&mut self, cx: &mut Context<'_>) -> &mut TransactionHost {
        self.host.get_or_insert_with(|| {
            let super::Config { work_bytes_max, limits, retention, .. } = cx.config.transactions;
            TransactionHost::new(TransactionConfig {
                cluster: cx.config.cluster,
                member: cx.config.id,
                nonce: cx.env.random(),
                group_timeout: groups::base_timeout(cx.config.election_timeout),
                work_bytes_max,
                limits,
                retention,
            })
        })
    }

    fn step(&mut self, cx: &mut Context<'_>, input: Input) {
        self.is_dirty = true;
        let host = self.host(cx);
        if cx.state().keyspaces().membership().is_some() {
            host.set_wall_clock(groups::read_clock(cx));
        }
        let has_had_turn = matches!(input, Input::Client { .. } | Input::Tried { .. });
        let mut out = Outbox::default();
        host.step(cx.now, input, cx.replica.applied(), cx.state().keyspaces(), &mut out);

        for proposal in out.proposals {
            let ticket = propose(cx, &proposal, has_had_turn);
            self.proposals.insert(ticket.id, (ticket, proposal.id));
        }
        out.trials.into_iter().for_each(|request| _ = cx.tasks.spawn(TrialJob::new(request)));
        for sent in out.messages {
            let time_left = sent.message.txn().map(|txn| self.host(cx).time_left(cx.now, txn));
            route(cx, sent, time_left.unwrap_or_default());
        }
        out.envelopes.into_iter().for_each(|(group, envelope)| groups::send_envelope(cx, group, envelope));
        out.calls.into_iter().for_each(|call| emit(cx, ParticipantEffect::Call(call)));
        out.notices.into_iter().for_each(|notice| report(cx, notice));
        out.replies.into_iter().for_each(|reply| cx.services.transactions.on_reply(cx.tasks, reply));
    }
}

impl Leadership {
    fn count_moves(&mut self, cx: &mut Context<'_>) {
        let membership = cx.replica.machine().keyspaces().membership();
        let Some(first) = membership.filter(|it| it.own == GroupId::FIRST) else { return };
        let moving = first.layout.moving.as_ref().map(|it| it.id);
        match mem::replace(&mut self.moving, moving).filter(|old| Some(*old) != moving) {
            Some(ended) if first.layout.placement > ended => cx.services.transactions.moves_completed += 1,
            Some(_) => cx.services.transactions.moves_undone += 1,
            None => {}
        }
    }

    fn maybe_sweep(&mut self, cx: &mut Context<'_>) {
        if cx.state().registry().external_participants().next().is_none() {
            return;
        }
        if self.sweeps_at <= cx.now {
            self.sweeps_at = cx.now + cx.config.transactions.sweep_interval;
            emit(cx, ParticipantEffect::Sweep);
        }
        cx.wake_at(self.sweeps_at);
    }
}

/// Submits an entry. Work that has waited since its turn, for example for a lock, can become ready in large
/// amounts. So its costly entries wait for the window again, as one client.
fn propose(cx: &mut Context<'_>, proposal: &Proposal, has_had_turn: bool) -> EntryTicket {
    let command = proposal.to_log();
    let replication = sharing::Proposal::work_of(&command);
    let request = requests::transaction_entry(command);
    let work = work_of_keys(proposal.cost);
    if !has_had_turn && proposal.may_wait() && proposal.cost >= COSTLY_MIN {
        return cx.submit_in_turn(request, work);
    }
    let ticket = cx.submit(request);
    // The entries of two-phase commit count too, so that their backlog waits in the window and not in the
    // log.
    cx.tasks.window.occupy(ticket.id, work.max(replication));
    ticket
}
