//! Scenarios: short sequences of faults that test the rules of leader election.
//!
//! Independent random faults almost never reach these cases. Each scenario has random times and participants.
//! Most runs of it have no effect, and a few hit the exact moment that a rule protects.

use super::{Draft, Fault};
use crate::script::units::{Factor, Span};
use crate::script::{Action, ClockFault, DiskAction, Member, OneWay, Target};

impl Draft {
    /// Repeats one scenario until the faults end.
    pub(super) fn repeat(&mut self, story: Fault) {
        let mut at = self.election * 2;
        while at < self.end {
            at = self.tell(at, story) + self.rng.between(self.election / 4, self.election * 3);
        }
    }

    /// Adds a scenario that begins at `at`. Returns its end.
    pub(super) fn tell(&mut self, at: u64, story: Fault) -> u64 {
        match story {
            Fault::Duel if self.nodes >= 3 => self.duel(at),
            Fault::Figure8 if self.nodes >= 5 => self.figure_8(at),
            Fault::Deposed | Fault::LeaseBroken => self.deposed(at),
            Fault::StaleReplies if self.first_group_size >= 3 => self.stale_replies(at),
            _ => self.relay(at),
        }
    }

    /// Two candidates campaign in the same term, but the second one's vote requests wait for its disk.
    /// Meanwhile, voters vote for the first candidate, crash and restart. When the second asks, they no
    /// longer reject candidates. A voter that has forgotten its vote votes twice.
    fn duel(&mut self, at: u64) -> u64 {
        let election = self.election;
        let mut cast = self.cast();
        let (Some(first), Some(second)) = (cast.pop(), cast.pop()) else { return at };
        let start = self.interregnum(at);
        self.push(start, Action::Cut(first, second, OneWay::No));
        self.push(start, Action::Timeout(Target::Node(first)));
        let behind = self.rng.below(election / 20);
        self.push(start + behind, Action::Timeout(Target::Node(second)));
        let mut back = start;
        if let [third, faithful, wanted] = cast[..]
            && self.rng.chance(1, 3)
        {
            // A third member sends a pre-vote request to the voter `wanted` between the two vote requests.
            // The member `faithful` receives only the second.
            self.push(start, Action::Cut(first, faithful, OneWay::No));
            let stall = self.rng.between(election / 8, election / 3);
            self.push(start, Action::Disk(Target::Node(wanted), DiskAction::Stall(Span(stall))));
            self.push(start + stall, Action::Cut(first, wanted, OneWay::Yes));
            let asked = start + stall + self.rng.below(election / 8) - election / 16;
            self.push(asked, Action::Timeout(Target::Node(third)));
            back = asked;
            cast.clear();
        }
        for voter in cast {
            let one = Target::Node(voter);
            // Its vote is sent when the disk continues. The first candidate's messages as a leader no longer
            // reach it.
            let stall = self.rng.between(election / 8, election / 3);
            match self.rng.below(8) {
                // The voter hears only the second candidate.
                0 => self.push(start, Action::Cut(first, voter, OneWay::No)),
                // The voter campaigns itself.
                1 => {
                    let then = start + self.rng.below(election / 2);
                    self.push(then, Action::Timeout(one));
                    self.push(then, Action::Cut(first, voter, OneWay::No));
                }
                choice => {
                    self.push(start, Action::Disk(one, DiskAction::Stall(Span(stall))));
                    let after = if choice <= 4 {
                        // The crash loses what the voter has not synced.
                        self.push(start, Action::Disk(one, DiskAction::LoseUnsynced));
                        self.rng.between(election / 16, stall)
                    } else {
                        self.push(start + stall, Action::Cut(first, voter, OneWay::Yes));
                        stall + self.rng.between(election / 50, election / 8)
                    };
                    self.push(start + after, Action::Crash(one));
                    let restart = start + after + self.rng.between(1, election / 20);
                    self.push(restart, Action::Restart(one));
                    self.push(restart, Action::Disk(one, DiskAction::Clear));
                    self.push(restart, Action::Clock(one, ClockFault::Jump(Span(election))));
                    back = back.max(restart);
                }
            }
        }
        let stall = back - start + self.rng.between(election / 50, election / 4);
        self.push(start, Action::Disk(Target::Node(second), DiskAction::Stall(Span(stall))));
        self.all_well(back + election * 2)
    }

    /// Several leaders fail in quick succession.
    fn relay(&mut self, mut at: u64) -> u64 {
        let pace = self.election / self.rng.between(1, 20);
        for _ in 0..self.rng.between(4, 16) {
            at += self.rng.between(pace / 10, pace * 2);
            let one = Target::Node(self.member());
            let action = match self.rng.below(8) {
                0 | 1 => Action::Isolate(Target::Leader),
                2 | 3 => Action::Crash(Target::Leader),
                4 => Action::HealAll,
                5 => Action::Restart(Target::All),
                6 => Action::Restart(one),
                _ => Action::Timeout(one),
            };
            self.push(at, action);
        }
        self.all_well(at + pace)
    }

    /// 1. `first` leads, and only `second` receives its entries.
    /// 2. The others elect `last`, which is cut off before it replicates an entry.
    /// 3. `first` leads again, replicates its old entries to a majority, and crashes before a new one.
    /// 4. `last` leads again, without those entries.
    fn figure_8(&mut self, at: u64) -> u64 {
        let election = self.election;
        let cast = self.cast();
        let [first, second, last, others @ ..] = &cast[..] else { return at };
        let first = *first;
        let second = *second;
        let last = *last;
        let one = Target::Node(first);
        let five = Target::Node(last);

        let mut now = self.interregnum(at);
        now = self.campaign(now, one);
        let rest: Vec<Member> = others.iter().copied().chain([last]).collect();
        self.push(now, Action::Partition(vec![vec![first, second], rest.clone()]));
        now += self.rng.between(election / 10, election / 2);
        self.push(now, Action::Crash(one));
        self.push(now, Action::Crash(Target::Node(second)));

        for member in &rest {
            self.push(now, Action::Clock(Target::Node(*member), ClockFault::Jump(Span(election))));
        }
        let vote = now + self.rng.between(election / 20, election / 3);
        for voter in others {
            // The votes are sent when the candidate can no longer be heard.
            let stall = vote - now + election / 20;
            self.push(now, Action::Disk(Target::Node(*voter), DiskAction::Stall(Span(stall))));
            self.push(vote, Action::Cut(last, *voter, OneWay::Yes));
        }
        self.push(now, Action::Timeout(five));
        now = vote + self.rng.between(election / 8, election / 2);
        self.push(now, Action::Crash(five));

        self.push(now, Action::HealAll);
        self.push(now, Action::Restart(one));
        self.push(now, Action::Restart(Target::Node(second)));
        now += self.rng.between(election / 20, election / 5);
        self.push(now, Action::Clock(Target::All, ClockFault::Jump(Span(election))));
        now = self.campaign(now, one);
        now += self.rng.below(election / 2);
        self.push(now, Action::Crash(one));

        self.push(now, Action::Crash(Target::Node(second)));
        self.push(now, Action::Restart(five));
        now += self.rng.between(election / 20, election / 5);
        self.push(now, Action::Clock(Target::All, ClockFault::Jump(Span(election))));
        now = self.campaign(now, five);
        self.all_well(now + election)
    }

    fn deposed(&mut self, at: u64) -> u64 {
        self.push(at, Action::Clock(Target::Leader, ClockFault::Rate(Factor(300_000))));
        self.push(at, Action::Isolate(Target::Leader));
        let end = at + self.election * self.rng.between(2, 5);
        self.push(end, Action::Clock(Target::All, ClockFault::Rate(Factor::ONE)));
        self.all_well(end)
    }

    /// Crashes the leader and advances all clocks, so that no voter still rejects candidates. Returns a time
    /// at which all members are up and none leads.
    fn interregnum(&mut self, at: u64) -> u64 {
        let election = self.election;
        self.push(at, Action::HealAll);
        self.push(at, Action::Crash(Target::Leader));
        let back = at + self.rng.between(1, election / 20);
        self.push(back, Action::Restart(Target::All));
        let start = back + self.rng.between(election / 20, election / 5);
        self.push(start, Action::Clock(Target::All, ClockFault::Jump(Span(election))));
        start
    }

    /// Makes a member campaign three times, in case it first has to learn of a higher term.
    fn campaign(&mut self, mut at: u64, who: Target) -> u64 {
        for _ in 0..3 {
            self.push(at, Action::Timeout(who));
            at += self.rng.between(self.election / 20, self.election / 4);
        }
        at
    }

    /// Heals all links and restarts all members.
    pub(super) fn all_well(&mut self, at: u64) -> u64 {
        self.push(at, Action::HealAll);
        self.push(at, Action::Restart(Target::All));
        at
    }

    /// Returns all members in random order.
    pub(super) fn cast(&mut self) -> Vec<Member> {
        let mut members: Vec<Member> = (1..=self.nodes).map(Member).collect();
        for i in (1..members.len()).rev() {
            let j = self.rng.below(i as u64 + 1) as usize;
            members.swap(i, j);
        }
        members
    }
}
