//! Faults of the members' wall clocks.

/// The way in which wall clocks are wrong until the faults of a script end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WallClocks {
    /// All keep the error that the groups have declared, often at its limit.
    AtLimit,
    /// One at a time is off by years.
    OneJumps,
    /// All clocks of one group other than the first are off by the same years.
    GroupJumps,
    /// All exceed the declared error, and the members' checks do not notice it.
    Unnoticed,
    /// All are off by the same years from the start, and are corrected one by one.
    WrongFromStart,
    /// Any number of them are off by years, from the start or after jumps.
    Arbitrary,
}

impl WallClocks {
    /// All kinds.
    pub const ALL: [WallClocks; 6] = [
        WallClocks::AtLimit,
        WallClocks::OneJumps,
        WallClocks::GroupJumps,
        WallClocks::Unnoticed,
        WallClocks::WrongFromStart,
        WallClocks::Arbitrary,
    ];

    /// Name in scripts.
    pub fn name(self) -> &'static str {
        match self {
            WallClocks::AtLimit => "at-limit",
            WallClocks::OneJumps => "one-jumps",
            WallClocks::GroupJumps => "group-jumps",
            WallClocks::Unnoticed => "unnoticed",
            WallClocks::WrongFromStart => "wrong-from-start",
            WallClocks::Arbitrary => "arbitrary",
        }
    }

    /// True if no check can keep the members from using a wrong time.
    pub(crate) fn are_misleading(self) -> bool {
        matches!(self, WallClocks::Unnoticed | WallClocks::WrongFromStart | WallClocks::Arbitrary)
    }
}
