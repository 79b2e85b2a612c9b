//! Metrics that show where writes lose time. docs/operations.md explains how to read them.

use crate::base::{ThreadTimes, thread_times};
use crate::store::Member;
use std::fmt::Write;
use std::time::Duration;

/// Returns the metrics in Prometheus' text format.
pub(super) fn text(member: &Member) -> String {
    let (counters, mut out) = (&member.counters, String::new());
    counters.disk_times.write("synod_disk_seconds", "Durations of log writes with their syncs.", &mut out);
    counters.turn_times.write("synod_turn_seconds", "Durations of turns of the event loop.", &mut out);
    counters.lags.write("synod_event_loop_lag_seconds", "Delays of a timer of the event loop.", &mut out);
    write_threads(&mut out);
    write_recorder(member, &mut out);
    out
}

fn write_threads(out: &mut String) {
    let threads = thread_times();
    let mut counter = |name: &str, help: &str, time: fn(&ThreadTimes) -> Duration| {
        let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} counter");
        for (thread, times) in &threads {
            let _ = writeln!(out, "{name}{{thread=\"{thread}\"}} {}", time(times).as_secs_f64());
        }
    };
    counter("synod_thread_cpu_seconds_total", "Processor time of a thread.", |times| times.running);
    let help = "Time for which a thread waited for a processor.";
    counter("synod_thread_cpu_wait_seconds_total", help, |times| times.waiting);
}

fn write_recorder(member: &Member, out: &mut String) {
    let (is_active, bytes) = member.recording();
    for (name, help, value) in [
        ("active", "1 while the flight recorder records.", u64::from(is_active)),
        ("bytes", "Size of the recording.", bytes),
        ("bytes_limit", "Size at which the recording ends.", member.config.flight_recorder_size_max),
    ] {
        let name = format!("synod_flight_recorder_{name}");
        let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} gauge\n{name} {value}");
    }
}
