//! Situations: named states that a run has reached, such as "snapshot installed".
//!
//! A check proves nothing if no run reaches the state that it is about. So each world lists its situations
//! with [`situations!`], and counts each with `run.reach(…)`. A long campaign fails if a listed situation
//! never occurred ([`Situations::missing`]). Counting does not change a run or its hash.

use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;

/// Defines a constant for each situation, and a list of all of them.
///
/// ```text
/// situations! {
///     /// Situations of every long campaign.
///     ALL {
///         SNAPSHOT_INSTALLED = "snapshot installed",
///     }
/// }
/// ```
macro_rules! situations {
    ($($(#[$doc:meta])* $list:ident { $($situation:ident = $name:literal,)* })*) => {$(
        $(pub(crate) const $situation: $crate::report::situations::Situation =
            $crate::report::situations::Situation($name);)*
        $(#[$doc])*
        pub(crate) const $list: &[$crate::report::situations::Situation] = &[$($situation),*];
    )*};
}
pub(crate) use situations;

/// Name of a state that a run can reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Situation(pub &'static str);

impl fmt::Display for Situation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.0)
    }
}

/// Number of times that each situation occurred, in one run or in several.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Situations(BTreeMap<Situation, u64>);

impl Situations {
    /// Counts one occurrence.
    pub fn reach(&mut self, situation: Situation) {
        *self.0.entry(situation).or_default() += 1;
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Situations) {
        for (situation, count) in &other.0 {
            *self.0.entry(*situation).or_default() += count;
        }
    }

    /// Returns the listed situations that never occurred.
    pub fn missing(&self, listed: &[Situation]) -> Vec<Situation> {
        listed.iter().copied().filter(|situation| !self.0.contains_key(situation)).collect()
    }
}

/// Formats the counts as lines of a summary. Each line ends with a line break.
impl fmt::Display for Situations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.0.values().max().map_or(0, |count| count.to_string().len());
        let mut label = "situations";
        for (situation, count) in &self.0 {
            writeln!(f, "  {:10} {count:width$} {situation}", std::mem::take(&mut label))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_situation_is_missing_until_some_run_reaches_it() {
        let listed = [Situation("common"), Situation("rare")];
        let mut all = Situations::default();
        let mut run = Situations::default();
        run.reach(listed[0]);
        all.add(&run);
        assert_eq!(all.missing(&listed), [listed[1]]);
        run.reach(listed[1]);
        all.add(&run);
        assert_eq!(all.missing(&listed), []);
        assert_eq!(all.to_string(), "  situations 2 common\n             1 rare\n");
    }
}
