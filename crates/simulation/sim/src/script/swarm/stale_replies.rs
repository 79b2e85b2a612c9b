//! Scenarios that hold replies back across one or two elections.
//!
//! A stale reply does harm only if it arrives while its receiver waits for replies of the same kind, and if
//! the sender's state is no longer what it says. Random delays almost never achieve both. The scenarios know
//! no protocol: they choose the candidates with their clocks, and separate the phases of an election with
//! stalled disks.

use super::Draft;
use crate::script::units::{Factor, Span};
use crate::script::{
    Action, ClockFault, Delay, DiskAction, HandOperation, Limits, Member, OneWay, Script, Target, Transport,
};
use synod_protocols::Rng;

/// Number of writes with which a leader lengthens its log. It exceeds those of the clients in the same time.
const WRITES: u64 = 10;

/// Lets messages overtake each other, and makes a round trip with a sync much shorter than a beat. The window
/// must be wide, so that a leader sends many entries without an acknowledgement.
pub(super) fn configure(script: &mut Script, rng: &mut Rng) {
    let election = script.election.0;
    let mut short = || Delay::Uniform(Span(election / 1000), Span(election / rng.between(100, 500)));
    script.transport = Transport::Datagrams;
    script.limits.window = Limits::default().window;
    script.limits.message_bytes = Limits::default().message_bytes;
    script.latency = short();
    script.disk = short();
    if let Some(workload) = &mut script.clients {
        workload.every = workload.every.max(Span(election / 2));
    }
}

impl Draft {
    /// Adds one of the scenarios, and returns its end.
    pub(super) fn stale_replies(&mut self, at: u64) -> u64 {
        let mut cast = self.cast();
        cast.retain(|member| member.0 <= self.first_group_size);
        let [receiver, voters @ ..] = &cast[..] else { return at };

        // With slow clocks, few members campaign unless the scenario tells them to.
        self.push(at, Action::Clock(Target::All, ClockFault::Rate(Factor(300_000))));
        self.push(at, Action::HealAll);
        let start = self.reboot(at, &cast);
        let end = match self.rng.chance(1, 2) {
            true => self.stale_votes(start, *receiver, voters),
            false => self.stale_acknowledgements(start, *receiver, voters),
        };
        self.push(end, Action::Clock(Target::All, ClockFault::Rate(Factor::ONE)));
        self.all_well(end)
    }

    /// 1. `candidate` campaigns, and its votes are held back.
    /// 2. It asks whether it may campaign again, and these replies are held back too.
    /// 3. The voters elect a rival, which commits an entry and crashes.
    /// 4. The second replies arrive, so `candidate` begins a new epoch. Then the old votes arrive.
    fn stale_votes(&mut self, start: u64, candidate: Member, voters: &[Member]) -> u64 {
        let beat = self.beat();
        let at = |beats: u64| start + beats * beat;

        // Only the votes wait for the disks, so the replies of a pre-vote pass before the links hold.
        self.stall(at(0), voters, beat);
        self.wake(at(0), candidate);
        let lag = self.rng.between(beat / 4, 2 * beat);
        self.hold(at(0) + beat / 2, voters, candidate, 8 * beat + lag, 3 * beat / 2);

        self.end_loyalty(at(2), voters);
        self.wake(at(2), candidate);
        self.hold(at(2), voters, candidate, 7 * beat, beat);

        let [rival, others @ ..] = voters else { return start };
        self.push(at(3), Action::Isolate(Target::Node(candidate)));
        self.wake(at(3), *rival);
        if self.rng.chance(1, 2) {
            // The others do not learn that the entry is committed, so they would give it up.
            self.stall(at(3), others, beat);
            self.hold(at(3) + beat / 2, others, *rival, beat, 2 * beat);
            for other in others {
                self.push(at(5) + beat / 2, Action::Cut(*rival, *other, OneWay::Yes));
            }
        }
        self.push(at(7), Action::Crash(Target::Node(*rival)));
        self.reboot(at(7), others);

        // The new votes should not arrive first.
        self.push(at(8), Action::HealAll);
        self.hold(at(8) + beat / 2, others, candidate, beat, 3 * beat);
        at(14)
    }

    /// 1. `leader` sends entries to a minority, whose acknowledgements are held back. It crashes before its
    ///    own disk has the entries.
    /// 2. The others elect it again, in half of the scenarios after another leader.
    /// 3. It appends other entries at the same positions. The old acknowledgements arrive before any new one.
    fn stale_acknowledgements(&mut self, start: u64, leader: Member, followers: &[Member]) -> u64 {
        let beat = self.beat();
        let at = |beats: u64| start + beats * beat;
        let (witnesses, others) = followers.split_at(followers.len() / 2);
        let majority = [&[leader], others].concat();

        self.wake(at(0), leader);
        self.push(at(2), Action::Partition(vec![[&[leader], witnesses].concat(), others.to_vec()]));
        self.push(at(2), Action::Disk(Target::Node(leader), DiskAction::LoseUnsynced));
        self.stall(at(2), &[leader], 2 * beat);
        self.hold(at(2), witnesses, leader, 12 * beat, 2 * beat);
        self.write(at(2), leader);

        self.push(at(4), Action::Partition(vec![majority.clone()]));
        self.reboot(at(4), &majority);
        if self.rng.chance(1, 2) {
            self.wake(at(5), others[0]);
            self.reboot(at(7), &majority);
        }
        self.wake(at(8), leader);
        self.push(at(10), Action::HealAll);
        self.reboot(at(10), witnesses);

        // With an even number of members, the leader and the witnesses need one more for a quorum.
        self.stall(at(12), &followers[..2 * witnesses.len()], 4 * beat);
        self.write(at(12), leader);
        at(17)
    }

    /// Returns the unit of time of a scenario, in nanoseconds. An election takes less than two.
    fn beat(&self) -> u64 {
        self.election / 8
    }

    /// Restarts members, so that they have no leader and would vote at once. Returns the next beat.
    fn reboot(&mut self, at: u64, members: &[Member]) -> u64 {
        let back = at + self.beat() / 4;
        for member in members {
            self.push(at, Action::Crash(Target::Node(*member)));
            self.push(back, Action::Restart(Target::Node(*member)));
        }
        self.end_loyalty(back, members);
        at + self.beat()
    }

    /// Advances the members' clocks, so that they no longer reject candidates.
    fn end_loyalty(&mut self, at: u64, members: &[Member]) {
        for member in members {
            self.push(at, Action::Clock(Target::Node(*member), ClockFault::Jump(Span(self.election))));
        }
    }

    /// Makes a member campaign. Its election timer may have backed off, and need not be its next timer.
    fn wake(&mut self, at: u64, member: Member) {
        self.push(at, Action::Clock(Target::Node(member), ClockFault::Jump(Span(5 * self.election))));
    }

    fn stall(&mut self, at: u64, members: &[Member], span: u64) {
        for member in members {
            self.push(at, Action::Disk(Target::Node(*member), DiskAction::Stall(Span(span))));
        }
    }

    fn hold(&mut self, at: u64, senders: &[Member], to: Member, by: u64, during: u64) {
        for from in senders {
            self.push(at, Action::Hold { from: *from, to, by: Span(by), during: Span(during) });
        }
    }

    /// Sends writes to a member for one beat.
    fn write(&mut self, at: u64, member: Member) {
        for number in 0..WRITES {
            let at = at + number * self.beat() / WRITES;
            self.push(at, Action::Client(Some(member), HandOperation::Put("stale".into(), at.to_string())));
        }
    }
}
