//! The failure of a whole group.

use super::dice::{Purpose, dice, pick};
use super::units::Span;
use super::{Action, Script, Timed};

/// A fault of all members of one group. It begins once each group has a range, and ends with the other
/// faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outage {
    /// The fault.
    pub kind: OutageKind,
    /// Index of the group, from 0.
    pub group: u8,
}

/// The way in which a group fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutageKind {
    /// Its members have crashed.
    Dead,
    /// They are paused, so they do not even refuse connections.
    Hung,
    /// Each of their syncs takes seconds.
    Slow,
    /// They are short of space, and raise their alarms.
    Low,
    /// Their logs cannot grow.
    Full,
    /// They reach only each other.
    CutOff,
    /// Their messages reach the other groups, but they receive none.
    OneWay,
    /// Their wall clocks jump by the same number of years.
    WrongClocks,
}

impl OutageKind {
    /// All kinds.
    pub const ALL: [OutageKind; 8] = [
        Self::Dead,
        Self::Hung,
        Self::Slow,
        Self::Low,
        Self::Full,
        Self::CutOff,
        Self::OneWay,
        Self::WrongClocks,
    ];

    /// Name in scripts.
    pub fn name(self) -> &'static str {
        match self {
            OutageKind::Dead => "dead",
            OutageKind::Hung => "hung",
            OutageKind::Slow => "slow",
            OutageKind::Low => "low",
            OutageKind::Full => "full",
            OutageKind::CutOff => "cut-off",
            OutageKind::OneWay => "one-way",
            OutageKind::WrongClocks => "wrong-clocks",
        }
    }
}

impl Outage {
    /// Generates the script of a seed. Consecutive seeds have all kinds with two groups, and then with three.
    pub fn script(seed: u64, protocols: &[&str]) -> Script {
        let rng = &mut dice(seed, Purpose::Swarm, 20, 0, 0);
        let kinds = OutageKind::ALL.len() as u64;
        let kind = OutageKind::ALL[(seed % kinds) as usize];
        let groups = 2 + seed / kinds % 2;
        // Clocks that have jumped get their votes back after ten seconds.
        let until = Span::secs(if kind == OutageKind::WrongClocks { 16 } else { 10 });
        Script {
            protocol: pick(rng, protocols).to_owned(),
            seed,
            nodes: pick(rng, &[1, 3, 3, 5]),
            groups: groups as u8,
            outage: Some(Outage { kind, group: rng.below(groups) as u8 }),
            until,
            settle: Some(Span::secs(60)),
            actions: vec![Timed { at: until, action: Action::Recover }],
            ..Script::default()
        }
    }
}
