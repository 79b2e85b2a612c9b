//! CAP experiment: one network partition at each consistency level, with the results of requests per time
//! slice.

use serde::Deserialize;
use serde_json::{Value, json};
use std::thread::Builder;
use std::time::Duration;
use synod_sim::weak::{CapScenario, Level, record_cap};

/// Supported cluster sizes. The partition isolates one member.
const MEMBERS: [u64; 3] = [3, 5, 7];

/// Maximum duration of the partition in milliseconds.
const CUT_MS_MAX: u64 = 10_000;

/// Minimum duration of the partition in milliseconds. A shorter one has no visible effect.
const CUT_MS_MIN: u64 = 1_000;

/// Maximum message delay in milliseconds. Longer delays would need longer timeouts: a follower gives up on a
/// read after one election timeout.
const DELAY_MS_MAX: u64 = 20;

/// Duration that one bar of the chart covers. The time before the partition must be a multiple of it.
const SLICE: Duration = Duration::from_millis(125);

/// Parameters of the CAP experiment: one partition, repeated at each consistency level.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CapParameters {
    members: u64,
    seed: u64,
    cut_ms: u64,
    delay_ms: u64,
}

impl CapParameters {
    fn scenario(&self) -> Result<CapScenario, String> {
        if !MEMBERS.contains(&self.members) {
            return Err(format!("{} members are not supported: choose 3, 5 or 7", self.members));
        }
        if !(CUT_MS_MIN..=CUT_MS_MAX).contains(&self.cut_ms) {
            return Err(format!(
                "a partition of {} ms is out of range: use {CUT_MS_MIN} to {CUT_MS_MAX} ms",
                self.cut_ms
            ));
        }
        if !(1..=DELAY_MS_MAX).contains(&self.delay_ms) {
            return Err(format!(
                "a message delay of {} ms is out of range: use 1 to {DELAY_MS_MAX} ms",
                self.delay_ms
            ));
        }
        Ok(CapScenario {
            members: self.members,
            seed: self.seed,
            partition: Duration::from_millis(self.cut_ms),
            delay: Duration::from_millis(self.delay_ms),
            ..CapScenario::default()
        })
    }
}

/// Runs the same partition at each consistency level, strongest first, and returns the recordings.
///
/// # Errors
/// A message for the user if a parameter is out of range.
pub(crate) fn recordings(asked: &CapParameters) -> Result<Value, String> {
    let what = asked.scenario()?;
    let record = |level| record_cap(level, &what, SLICE);
    // The levels are independent, so they run in parallel. WebAssembly has no threads.
    let recordings = std::thread::scope(|scope| {
        let begun =
            Level::ALL.map(|level| (level, Builder::new().spawn_scoped(scope, move || record(level))));
        begun.map(|(level, thread)| match thread {
            Ok(thread) => thread.join().expect("a measurement does not panic"),
            Err(_) => record(level),
        })
    });
    let alone = "n1";
    let others: Vec<String> = (2..=what.members).map(|id| format!("n{id}")).collect();
    Ok(json!({
        "recordings": recordings,
        "alone": alone,
        "others": others,
        "sync_ms": what.sync.as_millis() as u64,
        "command": format!(
            "synod sim cap --nodes {} --partition {}ms --delay {}ms --seed {}",
            asked.members, asked.cut_ms, asked.delay_ms, asked.seed
        ),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(members: u64, cut_ms: u64, delay_ms: u64) -> Result<Value, String> {
        recordings(&CapParameters { members, seed: 1, cut_ms, delay_ms })
    }

    #[test]
    fn the_levels_come_in_order_each_with_its_slices() {
        let answer = asked(3, 1_000, 10).expect("recordings");
        let recordings = answer["recordings"].as_array().expect("four");
        let levels: Vec<&str> =
            recordings.iter().filter_map(|recording| recording["cap"]["level"].as_str()).collect();
        assert_eq!(levels, ["linearizable", "sequential", "causal", "eventual"]);
        for recording in recordings {
            assert_eq!(recording["slices"].as_array().expect("slices").len(), 48, "{recording}");
            assert_eq!((&recording["split_ms"], &recording["end_ms"]), (&json!(5_000.0), &json!(6_000.0)));
        }
        assert_eq!(answer["others"], json!(["n2", "n3"]));
    }

    #[test]
    fn parameters_out_of_range_are_refused_with_the_range() {
        for (refused, why) in [
            (asked(4, 5_000, 10), "choose 3, 5 or 7"),
            (asked(3, 999, 10), "1000 to 10000 ms"),
            (asked(3, 10_001, 10), "1000 to 10000 ms"),
            (asked(3, 5_000, 0), "1 to 20 ms"),
            (asked(3, 5_000, 21), "1 to 20 ms"),
        ] {
            let message = refused.expect_err("out of bounds");
            assert!(message.contains(why), "{message}");
        }
    }
}
