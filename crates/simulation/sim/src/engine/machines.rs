//! Applies script actions to machines: crashes, pauses, partitions, and clock and disk faults.

use super::clock::Clock;
use super::network::Copied;
use super::queue::Due;
use super::run::{Run, member};
use crate::report::event::Event;
use crate::script::dice::{Purpose, dice};
use crate::script::units::{Factor, Span};
use crate::script::{
    Action, ClockFault, DiskAction, HandOperation, Member, OneWay, OperatorChange, Target, Topology,
};
use synod_protocols::Time;

/// Value of [`MachineState::timer_at`] if no timer is set.
pub(crate) const NEVER: u64 = u64::MAX;
/// Maximum number of timeouts of one machine at one virtual time. More count as a busy loop.
const TIMEOUTS_MAX: u32 = 100;
/// Maximum number of messages in flight. More stop the run with a violation.
const IN_FLIGHT_MAX: usize = 250_000;

/// Engine state of one machine: clock, timer, pause and disk stall.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MachineState {
    pub(crate) clock: Clock,
    pub(crate) paused: bool,
    /// Number of the incarnation. Events scheduled for an earlier one are ignored.
    pub(crate) incarnation: u32,
    /// Virtual time of the timer event in the queue, in nanoseconds.
    pub(crate) timer_at: u64,
    /// Deadline after the last step, on the machine's own clock.
    pub(crate) due: Option<Time>,
    /// Virtual time of the last timeout, and the number of timeouts at that time.
    timeouts: (u64, u32),
    /// Virtual time until which the disk completes nothing, in nanoseconds.
    pub(crate) stalled_until: u64,
}

impl MachineState {
    /// `origin` is the initial reading of the machine's clock, in nanoseconds.
    pub(crate) fn new(origin: u64) -> MachineState {
        MachineState {
            clock: Clock::new(origin),
            paused: false,
            incarnation: 0,
            timer_at: NEVER,
            due: None,
            timeouts: (0, 0),
            stalled_until: 0,
        }
    }
}

/// Machines that script actions apply to. Indexes count from 0.
///
/// The actions are functions of the trait object, so they are compiled once and not for every world.
pub(crate) trait Machines<'a> {
    /// Returns the trait object that has the actions.
    fn as_machines(&mut self) -> &mut (dyn Machines<'a> + '_);

    fn run(&self) -> &Run<'a>;
    fn run_mut(&mut self) -> &mut Run<'a>;
    fn size(&self) -> u8;
    fn machine_state<'s>(&'s self, index: u8) -> &'s MachineState
    where
        'a: 's;
    fn machine_state_mut<'s>(&'s mut self, index: u8) -> &'s mut MachineState
    where
        'a: 's;

    /// True if the machine is running, even if paused.
    fn is_up(&self, index: u8) -> bool;
    /// True if the machine exists and is down.
    fn is_off(&self, index: u8) -> bool;
    /// True if the machine is running and may have connections.
    fn takes_part(&self, index: u8) -> bool;
    /// Returns the leader. If several machines believe that they lead, the one in the highest epoch.
    fn leader(&self) -> Option<u8>;

    /// Starts a machine that is down. It stays down if recovery from its disk fails.
    fn start(&mut self, index: u8);
    fn crash(&mut self, index: u8);
    /// Ends a pause and delivers the inputs that arrived meanwhile.
    fn resume(&mut self, index: u8);
    /// Delivers a timeout.
    fn time_out(&mut self, index: u8);
    /// Returns the machine's next deadline, on its own clock.
    fn deadline(&self, index: u8) -> Option<Time>;
    /// Returns the deadline of the process alone, without those of its host.
    fn process_deadline(&self, index: u8) -> Option<Time>;
    /// Describes the state of the process for error messages.
    fn describe(&self, index: u8) -> String;

    /// Injects a disk fault. Returns false if the fault had nothing to act on.
    fn inject_disk_fault(&mut self, index: u8, fault: DiskAction) -> bool;
    /// Copies a message in flight to another slot. Returns its name, detail and encoded size in bytes.
    fn copy_message(&mut self, from: u32, to: u32) -> (&'static str, String, u64);
    /// Runs a client operation from the script.
    fn run_operation(&mut self, on: Option<Member>, operation: &HandOperation);
    /// Reports a violated safety property.
    fn report_violation(&mut self, promise: &'static str, detail: String);

    /// Runs a membership change from the script.
    fn begin_change(&mut self, change: OperatorChange) {
        let text = format!("`{change}` is not supported by this simulation");
        self.run_mut().show(&Event::Note { text });
    }
    /// Starts a second process on a copy of a member's files. Its peers are then connected to the copy.
    /// Returns false if this is not possible.
    fn start_twin(&mut self, _index: u8) -> bool {
        false
    }
    /// Connects the peers to the other of two processes with the same identity. Returns false if there is
    /// only one.
    fn swap_twins(&mut self, _index: u8) -> bool {
        false
    }
    /// Adds a fault to the clients' history.
    fn note_fault(&mut self, _text: &str) {}

    /// Indexes of all machines, including those that are not running.
    fn all(&self) -> std::ops::Range<u8> {
        0..self.size()
    }

    /// Opens a connection if both machines can have one and the link is not cut.
    fn connect(&mut self, from: u8, to: u8) {
        let possible = self.takes_part(from) && self.takes_part(to);
        let run = self.run_mut();
        run.network.connect(run.now, from, to, possible, &mut run.queue);
    }

    /// Schedules the timer event for a machine's next deadline.
    fn set_timer(&mut self, index: u8) {
        if !self.is_up(index) {
            return;
        }
        let now = self.run().now;
        let due = self.deadline(index);
        let state = self.machine_state_mut(index);
        state.due = due;
        let Some(deadline) = due else { return };
        let at = state.clock.when(deadline).max(now);
        // A timer event that comes too early reschedules itself. Members move their deadlines far more often
        // than they reach them, so this needs fewer events.
        if at < state.timer_at {
            state.timer_at = at;
            self.run_mut().queue.push(at, Due::Timer { member: index });
        }
    }

    /// Handles a timer event: delivers a timeout if the deadline has passed, or reschedules.
    fn on_timer(&mut self, index: u8) {
        let now = self.run().now;
        let is_up = self.is_up(index);
        let state = self.machine_state_mut(index);
        if state.timer_at != now {
            return;
        }
        state.timer_at = NEVER;
        if state.paused || !is_up {
            return;
        }
        let Some(deadline) = state.due else { return };
        if deadline <= state.clock.at(now) {
            self.run_mut().note_digest(7, index.into(), 0);
            self.as_machines().count_timeout(index);
            self.run_mut().show(&Event::Timeout { n: member(index) });
            self.time_out(index);
        } else {
            let at = state.clock.when(deadline).max(now);
            state.timer_at = at;
            self.run_mut().queue.push(at, Due::Timer { member: index });
        }
    }

    /// Stops a run whose messages multiply. It would otherwise take hours, and then pass.
    fn check_in_flight(&mut self) {
        if self.run().network.in_flight() > IN_FLIGHT_MAX {
            let detail = format!(
                "more than {IN_FLIGHT_MAX} messages are in flight: either they multiply, or the script's \
                 latency is too long for its timeouts and clients"
            );
            self.report_violation("messages are bounded", detail);
            self.run_mut().halted = true;
        }
    }
}

impl<'a> dyn Machines<'a> + '_ {
    /// Runs one action of a script, if it is possible now.
    pub(crate) fn act(&mut self, action: &Action) {
        match action {
            Action::Crash(target) => self.each(*target, action, &mut Self::crash_if_up),
            Action::Restart(target) => self.each(*target, action, &mut Self::restart),
            Action::Pause(target) => self.each(*target, action, &mut |world, index| {
                let paused = world.is_up(index) && !world.machine_state(index).paused;
                world.machine_state_mut(index).paused |= paused;
                if paused {
                    world.run_mut().mark("fault", || format!("n{} is paused", index + 1));
                }
                paused
            }),
            Action::Resume(target) => self.each(*target, action, &mut |world, index| {
                let paused = world.machine_state(index).paused;
                if paused {
                    world.resume(index);
                }
                paused
            }),
            Action::Isolate(target) => self.each(*target, action, &mut Self::isolate),
            Action::Timeout(target) => self.each(*target, action, &mut Self::expire_timer),
            Action::Twin(target) => self.each(*target, action, &mut Self::start_twin),
            Action::Swap(target) => self.each(*target, action, &mut Self::swap_twins),
            Action::Clock(target, fault) => {
                self.each(*target, action, &mut |world, index| world.inject_clock_fault(index, *fault));
            }
            Action::Disk(target, fault) => self.each(*target, action, &mut |world, index| match *fault {
                DiskAction::Stall(span) => {
                    let now = world.run().now;
                    let state = world.machine_state_mut(index);
                    state.stalled_until = state.stalled_until.max(now) + span.0;
                    true
                }
                DiskAction::Clear => {
                    world.clear_disk_faults(index);
                    true
                }
                other => world.inject_disk_fault(index, other),
            }),
            Action::Cut(a, b, one_way) => self.set_cut(action, *a, *b, *one_way, true),
            Action::Heal(a, b, one_way) => self.set_cut(action, *a, *b, *one_way, false),
            Action::HealAll => {
                self.rewire(&|_, _| false);
                self.fault("heal", None, None, action);
                self.run_mut().mark("heal", || "all links heal".into());
            }
            Action::Partition(groups) => {
                let group = |m: u8| groups.iter().position(|group| group.contains(&member(m)));
                self.rewire(&|a, b| group(a).is_none() || group(a) != group(b));
                self.fault("partition", None, None, action);
                self.run_mut().mark("partition", || action.to_string());
            }
            Action::Topology(topology) => self.apply_topology(action, *topology),
            Action::Network(change) => {
                self.run_mut().network.change(*change);
                self.fault("network", None, None, action);
            }
            Action::Operator(change) => self.begin_change(*change),
            Action::Client(on, operation) => self.run_operation(*on, operation),
            Action::Lose(message) => {
                let run = self.run_mut();
                let lost = run.network.lose(run.now, *message, &mut run.queue);
                if lost.is_some() {
                    run.lost(*message, "lost by the script");
                }
                self.report_change(action, lost.is_some());
            }
            Action::Delay(message, span) => {
                let delayed = self.run_mut().network.delay(*message, span.0);
                self.report_change(action, delayed.is_some());
            }
            Action::Hold { from, to, by, during } => {
                let run = self.run_mut();
                run.network.hold(from.0 - 1, to.0 - 1, by.0, run.now + during.0);
                self.fault("hold", Some(*from), Some(*to), action);
            }
            Action::Duplicate(message) => self.duplicate(action, *message),
            Action::Recover => self.recover(),
        }
    }

    /// Runs `act` on each machine that `target` selects. Adds a note to the trace if it had no effect on any.
    fn each(&mut self, target: Target, action: &Action, act: &mut dyn FnMut(&mut Self, u8) -> bool) {
        let text = action.to_string();
        let what = first_word(action);
        let mut acted = false;
        for index in self.targets(target) {
            if act(self, index) {
                acted = true;
                let text = text.replacen(&target.to_string(), &member(index).to_string(), 1);
                self.fault_text(what, Some(member(index)), None, text);
            }
        }
        if !acted {
            self.run_mut().show(&Event::Note { text: format!("`{text}` has no effect now") });
        }
    }

    fn targets(&self, target: Target) -> Vec<u8> {
        match target {
            Target::Node(Member(n)) => vec![n - 1],
            Target::All => self.all().collect(),
            Target::Leader => self.leader().into_iter().collect(),
            Target::Follower => {
                let leader = self.leader();
                let others: Vec<u8> =
                    self.all().filter(|index| self.is_up(*index) && Some(*index) != leader).collect();
                let mut rng = dice(self.run().script.seed, Purpose::Follower, 0, 0, self.run().now);
                match others.len() {
                    0 => Vec::new(),
                    n => vec![others[rng.below(n as u64) as usize]],
                }
            }
        }
    }

    pub(crate) fn crash_if_up(&mut self, index: u8) -> bool {
        let up = self.is_up(index);
        if up {
            self.run_mut().mark("crash", || format!("n{} crashes", index + 1));
            self.crash(index);
        }
        up
    }

    pub(crate) fn restart(&mut self, index: u8) -> bool {
        let down = self.is_off(index);
        if down {
            self.run_mut().counts.restarts += 1;
            self.run_mut().mark("restart", || format!("n{} restarts", index + 1));
            self.start(index);
        }
        down
    }

    pub(crate) fn isolate(&mut self, index: u8) -> bool {
        let mut cut = false;
        for peer in self.all().filter(|peer| *peer != index) {
            let run = self.run_mut();
            cut |= run.network.set_cut(run.now, index, peer, true, &mut run.queue);
            cut |= run.network.set_cut(run.now, peer, index, true, &mut run.queue);
        }
        if cut {
            self.run_mut().mark("partition", || format!("n{} is cut off", index + 1));
        }
        cut
    }

    /// Advances a machine's clock to the deadline of its process.
    fn expire_timer(&mut self, index: u8) -> bool {
        let Some(deadline) = self.process_deadline(index) else { return false };
        let now = self.run().now;
        let clock = &mut self.machine_state_mut(index).clock;
        let Time(shown) = clock.at(now);
        clock.jump(now, Span(deadline.0.saturating_sub(shown)));
        self.set_timer(index);
        true
    }

    fn inject_clock_fault(&mut self, index: u8, fault: ClockFault) -> bool {
        let now = self.run().now;
        let clock = &mut self.machine_state_mut(index).clock;
        match fault {
            ClockFault::Rate(rate) => clock.set_rate(now, rate),
            ClockFault::Jump(span) => clock.jump(now, span),
        }
        self.set_timer(index);
        true
    }

    fn clear_disk_faults(&mut self, index: u8) {
        self.inject_disk_fault(index, DiskAction::Clear);
        let now = self.run().now;
        let state = self.machine_state_mut(index);
        state.stalled_until = state.stalled_until.min(now);
    }

    fn set_cut(&mut self, action: &Action, a: Member, b: Member, one_way: OneWay, cut: bool) {
        let from = a.0 - 1;
        let to = b.0 - 1;
        self.rewire_one(from, to, cut);
        if one_way == OneWay::No {
            self.rewire_one(to, from, cut);
        }
        self.fault(if cut { "cut" } else { "heal" }, Some(a), Some(b), action);
        self.run_mut().mark(if cut { "partition" } else { "heal" }, || action.to_string());
    }

    fn rewire_one(&mut self, from: u8, to: u8, cut: bool) {
        let run = self.run_mut();
        if run.network.set_cut(run.now, from, to, cut, &mut run.queue) && !cut {
            self.connect(from, to);
        }
    }

    /// Cuts the links for which `cut` returns true, and heals all others.
    fn rewire(&mut self, cut: &dyn Fn(u8, u8) -> bool) {
        for from in self.all() {
            for to in self.all().filter(|to| *to != from) {
                self.rewire_one(from, to, cut(from, to));
            }
        }
    }

    fn apply_topology(&mut self, action: &Action, topology: Topology) {
        match topology {
            Topology::QuorumLoss(Member(hub)) => self.rewire(&|a, b| a + 1 != hub && b + 1 != hub),
            Topology::Constrained(hub) => {
                let (leader, hub) = self.leader_and_hub(hub);
                self.rewire(&|a, b| Some(a) == leader || Some(b) == leader || (a != hub && b != hub));
            }
            Topology::Bridge(hub) => {
                let (leader, hub) = self.leader_and_hub(hub);
                self.rewire(&|a, b| (Some(a) == leader && b != hub) || (Some(b) == leader && a != hub));
            }
            Topology::Chained => self.rewire(&|a, b| a.abs_diff(b) != 1),
        }
        self.fault("topology", None, None, action);
        self.run_mut().mark("partition", || action.to_string());
    }

    /// Returns the leader and the hub of a topology. If the requested hub is the leader, the next machine is
    /// the hub.
    fn leader_and_hub(&self, Member(meant): Member) -> (Option<u8>, u8) {
        match self.leader() {
            Some(leader) if leader + 1 == meant => (Some(leader), meant % self.run().script.nodes),
            leader => (leader, meant - 1),
        }
    }

    fn duplicate(&mut self, action: &Action, message: u64) {
        let run = self.run_mut();
        let copied = run.network.duplicate(message, &mut run.queue);
        self.report_change(action, copied.is_some());
        let Some(Copied { original, slot, number, from, to, arrives }) = copied else { return };
        let (name, detail, bytes) = self.copy_message(original, slot);
        self.run_mut().show(&Event::Send {
            m: number,
            copy_of: Some(message),
            from: member(from),
            to: member(to),
            name,
            detail,
            bytes,
            // The copy is made in the network, so it never waited for a sync.
            early: false,
            at: Some(arrives),
            lost: None,
        });
    }

    /// Reports a manual change to a message in flight, or notes that the message is not in flight.
    fn report_change(&mut self, action: &Action, done: bool) {
        if done {
            self.fault("message", None, None, action);
        } else {
            let text = format!("`{action}`: this message is not in flight");
            self.run_mut().show(&Event::Note { text });
        }
    }

    /// Ends all faults, and restarts or resumes all machines.
    pub(crate) fn recover(&mut self) {
        self.run_mut().network.clear_faults();
        let now = self.run().now;
        for index in self.all() {
            self.clear_disk_faults(index);
            self.machine_state_mut(index).clock.set_rate(now, Factor::ONE);
        }
        self.rewire(&|_, _| false);
        self.fault("recover", None, None, &Action::Recover);
        self.run_mut().mark("recover", || "all faults end".into());
        for index in self.all() {
            if !self.is_up(index) {
                self.restart(index);
            } else if self.machine_state(index).paused {
                self.resume(index);
            }
            self.set_timer(index);
        }
    }

    fn fault(&mut self, what: &'static str, a: Option<Member>, b: Option<Member>, action: &Action) {
        self.fault_text(what, a, b, action.to_string());
    }

    pub(crate) fn fault_text(
        &mut self,
        what: &'static str,
        a: Option<Member>,
        b: Option<Member>,
        text: String,
    ) {
        self.run_mut().counts.faults += 1;
        self.note_fault(&text);
        let run = self.run_mut();
        if run.shows {
            let cuts = run.network.cuts().map(|(from, to)| (member(from), member(to))).collect();
            run.show(&Event::Fault { what, a, b, text, cuts });
        }
    }

    /// Reports a busy loop: a deadline that stays in the past although its timeout was delivered. It would
    /// use up a real member's processor.
    fn count_timeout(&mut self, index: u8) {
        let now = self.run().now;
        let (at, count) = &mut self.machine_state_mut(index).timeouts;
        if *at != now {
            (*at, *count) = (now, 0);
        }
        *count += 1;
        if *count == TIMEOUTS_MAX {
            let detail = format!(
                "n{}'s deadline does not move although its timeout was delivered {TIMEOUTS_MAX} times: {}",
                index + 1,
                self.describe(index)
            );
            self.report_violation("timeouts are used up", detail);
            self.run_mut().halted = true;
        }
    }
}

fn first_word(action: &Action) -> &'static str {
    match action {
        Action::Crash(_) => "crash",
        Action::Restart(_) => "restart",
        Action::Pause(_) => "pause",
        Action::Resume(_) => "resume",
        Action::Isolate(_) => "isolate",
        Action::Timeout(_) => "timeout",
        Action::Twin(_) | Action::Swap(_) => "twin",
        Action::Clock(..) => "clock",
        _ => "disk",
    }
}
