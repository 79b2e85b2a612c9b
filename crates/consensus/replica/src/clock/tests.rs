use super::ClockStatus::{Checked, Disputed, Jumped, Settled, Unchecked};
use super::*;
use std::ops::Range;

const TODAY_SECONDS: i64 = 1_700_000_000;
const YEAR: i64 = 365 * 86_400;

/// Members in groups of three.
struct Cluster {
    seconds: i64,
    clocks: Vec<Clock>,
    /// Error of each wall clock, in seconds.
    errors: Vec<i64>,
    /// Members that reach only each other.
    isolated: Range<usize>,
}

impl Cluster {
    fn start(errors: &[i64]) -> Cluster {
        let clocks = vec![Clock::default(); errors.len()];
        let mut cluster = Cluster { seconds: 0, clocks, errors: errors.to_vec(), isolated: 0..0 };
        cluster.pass(1);
        cluster
    }

    fn now(&self) -> Time {
        Time::from_millis(self.seconds as u64 * 1_000)
    }

    /// Compares all clocks once a second.
    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.seconds += 1;
            let now = self.now();
            for (clock, error) in self.clocks.iter_mut().zip(&self.errors) {
                clock.read(
                    now,
                    Duration::from_secs((TODAY_SECONDS + self.seconds + error) as u64),
                    TOLERANCE,
                );
            }
            let samples: Vec<ClockSample> = self.clocks.iter().map(Clock::sample).collect();
            for (own, clock) in self.clocks.iter_mut().enumerate() {
                let witness = |other: usize| Witness {
                    sample: (self.isolated.contains(&own) == self.isolated.contains(&other))
                        .then_some(samples[other]),
                    is_in_own_group: own / 3 == other / 3,
                    breaks_ties: samples.len() > 3 && other < 3,
                };
                clock.compare(&(0..samples.len()).map(witness).collect::<Vec<_>>());
            }
        }
    }

    /// Returns a member's status, and the error of the time that it uses.
    fn state(&self, member: usize) -> (ClockStatus, i64) {
        let clock = self.clocks[member];
        (clock.status(), clock.time(self.now()).as_secs() as i64 - TODAY_SECONDS - self.seconds)
    }
}

#[test]
fn a_brief_jump_of_all_clocks_is_reported_and_never_used() {
    for (members, jump) in [(1, YEAR), (1, -YEAR), (3, YEAR), (6, -YEAR)] {
        let mut cluster = Cluster::start(&vec![0; members]);
        cluster.errors.fill(jump);
        cluster.pass(SETTLE_TIME.as_secs());
        assert_eq!(cluster.state(0), (Jumped, 0));
        assert_eq!(cluster.clocks[0].take_notice(), Some(ClockNotice::Jumped(jump * 1_000_000)));
        assert_eq!(cluster.clocks[0].take_notice(), None);

        cluster.errors.fill(0);
        cluster.pass(1);
        assert_eq!(cluster.state(0), (Checked, 0));
        assert_eq!(cluster.clocks[0].take_notice(), Some(ClockNotice::Recovered));
    }
}

#[test]
fn the_correction_of_clocks_that_were_wrong_from_the_start_is_accepted() {
    for errors in [&[YEAR][..], &[-YEAR; 3], &[YEAR, 0], &[YEAR, 0, -YEAR], &[YEAR, YEAR, YEAR, 0, 0, 0]] {
        let mut cluster = Cluster::start(errors);
        cluster.errors.fill(0);
        cluster.pass(SETTLE_TIME.as_secs() + 1);
        (0..errors.len()).for_each(|member| assert_eq!(cluster.state(member), (Checked, 0), "{errors:?}"));
    }
}

#[test]
fn a_member_that_starts_with_a_wrong_clock_uses_the_time_of_the_others() {
    for errors in [&[YEAR, 0, 0][..], &[-YEAR, 0, 0], &[YEAR, 0]] {
        let mut cluster = Cluster::start(errors);
        assert_eq!(cluster.state(0), (Disputed, 0));
        cluster.isolated = 0..1;
        cluster.pass(60);
        assert_eq!(cluster.state(0), (Disputed, 0));
    }
}

#[test]
fn an_isolated_group_cannot_confirm_its_own_clocks() {
    let mut cluster = Cluster::start(&[0; 9]);
    cluster.isolated = 6..9;
    cluster.errors[6..].fill(YEAR);
    cluster.pass(60);
    assert_eq!(cluster.state(6), (Settled, 0));
    cluster.clocks[6..].fill(Clock::default());
    cluster.pass(60);
    assert_eq!(cluster.clocks[6].status(), Unchecked);
}

#[test]
fn an_isolated_group_cannot_creep_away_in_small_steps() {
    let mut cluster = Cluster::start(&[0; 9]);
    cluster.isolated = 6..9;
    for error in 0..60 {
        cluster.errors[6..].fill(error);
        cluster.pass(1);
    }
    assert_eq!(cluster.state(6), (Settled, 1));
}

#[test]
fn checks_survive_a_partition_with_a_rolling_restart() {
    let mut cluster = Cluster::start(&[0; 9]);
    cluster.isolated = 6..9;
    for member in 6..9 {
        cluster.clocks[member] = Clock::default();
        cluster.pass(60);
        (0..9).for_each(|member| assert_eq!(cluster.state(member), (Checked, 0)));
    }
}

#[test]
fn the_first_of_two_groups_breaks_a_tie() {
    let cluster = Cluster::start(&[0, 0, 0, -YEAR, -YEAR, -YEAR]);
    assert_eq!([cluster.state(0), cluster.state(3)], [(Checked, 0), (Disputed, 0)]);
}

#[test]
fn clocks_that_have_jumped_break_no_tie() {
    let mut cluster = Cluster::start(&[0; 6]);
    cluster.errors[..3].fill(YEAR);
    cluster.pass(60);
    assert_eq!([cluster.state(0), cluster.state(3)], [(Settled, 0), (Checked, 0)]);
}

#[test]
fn a_sample_agrees_within_the_tolerance_and_its_round_trip() {
    for (wall_ms, status) in [(48_990, Disputed), (49_000, Checked), (51_200, Checked), (51_210, Disputed)] {
        let answered = Time::from_millis(200);
        let reading = ClockReading { wall_us: 50_000_000, status: Unchecked };
        let other = Witness::peer(Some(ClockSample { asked: Time::ZERO, answered, reading }));
        let mut clock = Clock::default();
        clock.read(answered, Duration::from_millis(wall_ms), TOLERANCE);
        clock.compare(&[Witness::peer(Some(clock.sample())), other, other]);
        assert_eq!(clock.status(), status, "{wall_ms}");
    }
}
