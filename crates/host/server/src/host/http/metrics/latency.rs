//! Metrics that show where writes lose time. docs/how-to/performance.md explains how to read them.

use crate::host::Runtime;
use std::time::Duration;
use synod_runtime::metrics::{MetricType, Metrics};
use synod_runtime::os::{ThreadTimes, thread_times};

pub(super) fn write(member: &Runtime, out: &mut Metrics) {
    let counters = &member.counters;
    out.histogram("synod_disk_seconds", "Durations of log writes with their syncs.", &counters.disk_times);
    out.gauge(
        "synod_disk_seconds_max",
        "Longest log write or sync since the start.",
        Duration::from_micros(counters.disk_micros_max.get()).as_secs_f64(),
    );
    out.histogram("synod_turn_seconds", "Durations of turns of the event loop.", &counters.turn_times);
    out.counter(
        "synod_turns_total",
        "Turns of the event loop. Each one handles a batch of inputs.",
        counters.turns.get(),
    );
    out.counter("synod_inputs_total", "Inputs handled by the event loop.", counters.inputs.get());
    out.gauge(
        "synod_turn_seconds_max",
        "Longest turn of the event loop since the start.",
        Duration::from_micros(counters.turn_micros_max.get()).as_secs_f64(),
    );
    out.histogram("synod_event_loop_lag_seconds", "Delays of a timer of the event loop.", &counters.lags);
    write_threads(out);
}

fn write_threads(out: &mut Metrics) {
    let threads = thread_times();
    let mut counter = |name: &str, help: &str, time: fn(&ThreadTimes) -> Duration| {
        out.describe(name, MetricType::Counter, help);
        for (thread, times) in &threads {
            out.sample(name, &[("thread", thread)], time(times).as_secs_f64());
        }
    };
    counter("synod_thread_cpu_seconds_total", "CPU time of a thread.", |times| times.running);
    let help = "Time for which a thread waited for a CPU.";
    counter("synod_thread_cpu_wait_seconds_total", help, |times| times.waiting);
}
