//! Kinds of faults and their names.

use crate::Invalid;
use std::fmt;
use std::str::FromStr;

/// One kind of fault, or a scenario made of several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fault {
    /// A member crashes and restarts.
    Crash,
    /// The leader crashes and restarts.
    CrashLeader,
    /// A member crashes, restarts and soon crashes again. The first crash may kill only the process.
    CrashTwice,
    /// All members lose power at once.
    PowerLoss,
    /// A member is suspended for a while, as by SIGSTOP.
    Pause,
    /// A link is cut.
    Cut,
    /// One direction of a link is cut.
    OneWayCut,
    /// A member is cut off from all others.
    Isolate,
    /// The members are partitioned into groups.
    Partition,
    /// Every member reaches only a hub, which is not the leader (Omni-Paxos, EuroSys'23).
    QuorumLoss,
    /// Like `QuorumLoss`, but the leader is isolated.
    Constrained,
    /// Each member reaches only its neighbours.
    Chained,
    /// The leader reaches only one member, which reaches all others.
    Bridge,
    /// Messages are lost.
    Loss,
    /// Messages arrive twice.
    Duplicate,
    /// Messages overtake each other.
    Reorder,
    /// Messages are delayed by up to two seconds, while machines crash and restart.
    Late,
    /// The network is slow.
    Latency,
    /// A clock runs at 0.3 to 3 times its normal rate.
    ClockRate,
    /// A clock jumps ahead.
    ClockJump,
    /// A member's timer fires early.
    Timeout,
    /// A disk stalls.
    Stall,
    /// A disk is slow: it stalls repeatedly.
    Slow,
    /// A crash tears a write.
    Tear,
    /// A crash loses all unsynced writes.
    LoseUnsynced,
    /// A sync fails. Its data may stay readable, until the member crashes again.
    FailSync,
    /// A disk is full for a while.
    Full,
    /// A bit flips in the log of one of a minority of members.
    Rot,
    /// One of a minority of members loses its disk.
    Wipe,
    /// Many members campaign while others crash.
    Storm,
    /// Two members campaign at once, and voters crash and restart between the two vote requests.
    Duel,
    /// Leaders fail repeatedly before their entries reach a majority.
    Relay,
    /// Figure 3.7 of Ongaro's dissertation: a new leader replicates an old entry to a majority, but none of
    /// its own entries.
    Figure8,
    /// An isolated leader with a slow clock still receives client requests.
    Deposed,
    /// Votes and acknowledgements are held back across one or two elections, until their receiver campaigns
    /// or leads again.
    StaleReplies,
    /// Members join, leave and transfer leadership, while others crash and links are cut.
    Churn,
    /// One of a minority of members loses its disk, is removed, and is replaced by a new member.
    Replaced,
    /// Reads use leases, and clock rates differ by no more than the leases allow.
    LeaseDrift,
    /// A member restarts with an older copy of its files, while the others are reachable.
    OldCopy,
    /// A member restarts with a truncated log, while the others are reachable.
    CutLog,
    /// A second process starts on a copy of a member's files, and the two take turns.
    Twin,
    /// Pairs of the state become unreadable on any members, or one of a minority loses its whole state.
    DamagedState,
    /// The state of one member changes, and its checksums stay right.
    DivergedState,
    /// Beyond the fault budget: a member restarts with an older copy of its files, while those that could
    /// prove it are down.
    UnseenCopy,
    /// Beyond the fault budget: a majority stays down until the end.
    MajorityDown,
    /// Beyond the fault budget: each member of a majority stays isolated until the end.
    MajorityCutOff,
    /// Beyond the fault budget: all disks report syncs that they did not perform, and then all members lose
    /// power.
    MajorityLies,
    /// Beyond the fault budget: the clock of a deposed leader is slower than its leases allow.
    LeaseBroken,
    /// The coordinator of a transaction crashes after a number of steps that the seed determines. Consecutive
    /// seeds cover every crash point. Only in the bank world.
    CrashCoordinator,
    /// A bank crashes after a number of steps that the seed determines. Only in the bank world.
    CrashBank,
    /// Wall clocks jump, by seconds or by years. Scripts have the setting `wall-clocks` for it.
    WallClock,
}

/// Guarantees that a protocol keeps under a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// Safety always, and progress after the fault ends. Under faults that last, progress despite them.
    Kept,
    /// Safety, but no progress, because no majority is left.
    Stalled,
    /// None: acknowledged writes can be lost.
    Broken,
}

impl Fault {
    /// All faults for replicated logs, in the order of the matrix.
    pub const ALL: [Fault; 48] = [
        Fault::Crash,
        Fault::CrashLeader,
        Fault::CrashTwice,
        Fault::PowerLoss,
        Fault::Pause,
        Fault::Cut,
        Fault::OneWayCut,
        Fault::Isolate,
        Fault::Partition,
        Fault::QuorumLoss,
        Fault::Constrained,
        Fault::Chained,
        Fault::Bridge,
        Fault::Loss,
        Fault::Duplicate,
        Fault::Reorder,
        Fault::Latency,
        Fault::ClockRate,
        Fault::ClockJump,
        Fault::Timeout,
        Fault::Stall,
        Fault::Tear,
        Fault::LoseUnsynced,
        Fault::FailSync,
        Fault::Full,
        Fault::Rot,
        Fault::Wipe,
        Fault::Storm,
        Fault::Duel,
        Fault::Relay,
        Fault::Figure8,
        Fault::Deposed,
        Fault::StaleReplies,
        Fault::Late,
        Fault::Slow,
        Fault::Churn,
        Fault::Replaced,
        Fault::LeaseDrift,
        Fault::OldCopy,
        Fault::CutLog,
        Fault::Twin,
        Fault::DamagedState,
        Fault::DivergedState,
        Fault::UnseenCopy,
        Fault::MajorityDown,
        Fault::MajorityCutOff,
        Fault::MajorityLies,
        Fault::LeaseBroken,
    ];

    /// Scenarios of several steps that depend on exact timing.
    pub(super) const STORIES: [Fault; 4] = [Fault::Duel, Fault::Relay, Fault::Figure8, Fault::Deposed];

    /// Faults that the swarms of bare protocols draw from. Every protocol must tolerate all of them.
    pub(super) const DRAWN: [Fault; 32] = {
        let mut drawn = [Fault::Crash; 32];
        let mut at = 0;
        while at < drawn.len() {
            drawn[at] = Fault::ALL[at];
            at += 1;
        }
        drawn
    };

    /// Faults that a service swarm often draws first, because they exclude many others or are excluded by
    /// them. They would be rare otherwise.
    pub(super) const FAVOURED: [Fault; 11] = {
        use Fault::*;
        [Rot, Rot, Wipe, Churn, Replaced, LeaseDrift, OldCopy, CutLog, Twin, DamagedState, DivergedState]
    };

    /// True if the fault does nothing unless a minority of the members may lose data.
    pub(super) fn needs_victim(self) -> bool {
        use Fault::*;
        matches!(self, Rot | Wipe | Replaced | OldCopy | CutLog | Twin | DivergedState)
    }

    pub(super) fn is_story(self) -> bool {
        Fault::STORIES.contains(&self) || matches!(self, Fault::StaleReplies | Fault::LeaseBroken)
    }

    /// Returns the faults to draw from in a script that tests this one. Membership changes and leases need
    /// other faults to have an effect. A fault that is listed more often is more likely.
    pub(crate) fn company(self) -> Vec<Fault> {
        use Fault::*;
        match self {
            Churn => {
                vec![Churn, Churn, Churn, Crash, CrashLeader, Isolate, Partition, Pause, Loss, LoseUnsynced]
            }
            Replaced => vec![Replaced, Replaced, CrashLeader, Isolate, Pause, Loss],
            LeaseDrift => {
                vec![ClockRate, ClockRate, CrashLeader, Isolate, Partition, OneWayCut, Pause, Latency]
            }
            // A member that can prove the fault must stay reachable, so only faults that ensure this are
            // added.
            OldCopy | CutLog | Twin => vec![self, self, self, Timeout, ClockJump, Latency, Loss],
            DamagedState => {
                vec![self, self, self, Crash, CrashLeader, PowerLoss, Isolate, Pause, Loss, Reorder]
            }
            DivergedState => vec![self, self, Crash, CrashLeader, Isolate, Loss],
            alone => vec![alone],
        }
    }

    /// Returns all faults under which a cluster must keep all of its guarantees.
    pub(crate) fn tolerated() -> impl Iterator<Item = Fault> {
        Fault::ALL.into_iter().filter(|fault| fault.expected() == Expected::Kept)
    }

    /// True if a cluster must tolerate both faults in one run.
    pub(super) fn combines_with(self, other: Fault) -> bool {
        self == other || !(self.excludes(other) || other.excludes(self))
    }

    fn excludes(self, other: Fault) -> bool {
        use Fault::*;
        match self {
            // Only a peer can prove that files are outdated, so the peers must stay reachable.
            OldCopy | CutLog | Twin => !self.company().contains(&other),
            // These move a clock by more than any lease allows.
            LeaseDrift => other.is_story() || matches!(other, ClockJump | Timeout | Storm),
            // Each of these may take a whole minority, or change which members are one.
            Churn | Replaced => matches!(other, Churn | Replaced | Rot | Wipe),
            DamagedState | DivergedState => matches!(other, DamagedState | DivergedState | Rot | Wipe),
            _ => false,
        }
    }

    /// True if clients' reads use leases under this fault.
    pub(super) fn has_leases(self) -> bool {
        matches!(self, Fault::LeaseDrift | Fault::LeaseBroken)
    }

    /// Returns the guarantees that protocols keep under this fault.
    pub const fn expected(self) -> Expected {
        match self {
            Fault::MajorityDown | Fault::MajorityCutOff => Expected::Stalled,
            Fault::UnseenCopy | Fault::MajorityLies | Fault::LeaseBroken => Expected::Broken,
            _ => Expected::Kept,
        }
    }

    /// Returns the fault's name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Fault::Crash => "crash",
            Fault::CrashLeader => "crash-leader",
            Fault::CrashTwice => "crash-twice",
            Fault::PowerLoss => "power-loss",
            Fault::Pause => "pause",
            Fault::Cut => "cut",
            Fault::OneWayCut => "one-way-cut",
            Fault::Isolate => "isolate",
            Fault::Partition => "partition",
            Fault::QuorumLoss => "quorum-loss",
            Fault::Constrained => "constrained",
            Fault::Chained => "chained",
            Fault::Bridge => "bridge",
            Fault::Loss => "loss",
            Fault::Duplicate => "duplicate",
            Fault::Reorder => "reorder",
            Fault::Late => "late",
            Fault::Latency => "latency",
            Fault::ClockRate => "clock-rate",
            Fault::ClockJump => "clock-jump",
            Fault::Timeout => "timeout",
            Fault::Stall => "disk-stall",
            Fault::Slow => "disk-slow",
            Fault::Tear => "torn-write",
            Fault::LoseUnsynced => "lose-unsynced",
            Fault::FailSync => "failed-sync",
            Fault::Full => "disk-full",
            Fault::Rot => "rot",
            Fault::Wipe => "lost-disk",
            Fault::Storm => "storm",
            Fault::Duel => "duel",
            Fault::Relay => "relay",
            Fault::Figure8 => "figure-8",
            Fault::Deposed => "deposed",
            Fault::StaleReplies => "stale-replies",
            Fault::Churn => "members-change",
            Fault::Replaced => "member-replaced",
            Fault::LeaseDrift => "lease-drift",
            Fault::OldCopy => "older-copy",
            Fault::CutLog => "log-cut",
            Fault::Twin => "two-processes",
            Fault::DamagedState => "damaged-state",
            Fault::DivergedState => "diverged-state",
            Fault::UnseenCopy => "older-copy-unseen",
            Fault::MajorityDown => "majority-down",
            Fault::MajorityCutOff => "majority-cut-off",
            Fault::MajorityLies => "majority-lies",
            Fault::LeaseBroken => "lease-broken",
            Fault::CrashCoordinator => "crash-coordinator",
            Fault::CrashBank => "crash-bank",
            Fault::WallClock => "wall-clock",
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Fault {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Fault, Invalid> {
        Fault::ALL.into_iter().find(|fault| fault.name() == text).ok_or_else(|| {
            let names = Fault::ALL.map(Fault::name).join(", ");
            Invalid(format!("there is no fault `{text}`; use one of {names}"))
        })
    }
}

/// Selection of faults for a run, in a world that supports only some of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Faults {
    /// No faults.
    None,
    /// One kind of fault.
    Only(Fault),
    /// A random subset, chosen by the seed, of all faults that this world must tolerate.
    All,
}

impl Faults {
    /// Parses `none`, `all`, or the name of a fault in `offered`.
    ///
    /// # Errors
    /// Returns a message that lists all valid names.
    pub fn parse(text: &str, offered: &[Fault]) -> Result<Faults, Invalid> {
        let only = || offered.iter().find(|fault| fault.name() == text).map(|fault| Faults::Only(*fault));
        let found = [Faults::None, Faults::All].into_iter().find(|faults| faults.name() == text);
        found.or_else(only).ok_or_else(|| {
            let names: Vec<&str> = offered.iter().map(|fault| fault.name()).collect();
            Invalid(format!("there is no fault `{text}`; use one of none, {}, all", names.join(", ")))
        })
    }

    /// Returns the rows of a matrix: none, each of the offered faults, and all.
    pub fn rows(offered: &[Fault]) -> Vec<Faults> {
        let only = offered.iter().map(|fault| Faults::Only(*fault));
        std::iter::once(Faults::None).chain(only).chain([Faults::All]).collect()
    }

    /// Returns the name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Faults::None => "none",
            Faults::Only(fault) => fault.name(),
            Faults::All => "all",
        }
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
