//! CPU time of the threads for which a write can wait.

use std::fs;
use std::time::Duration;
use synod_storage::{LOG_THREAD, MERGE_THREAD, STATE_THREAD};

/// Labels and names of the measured threads, apart from the event loop. They run as long as the member.
const THREADS: [(&str, &str); 3] = [("log", LOG_THREAD), ("state", STATE_THREAD), ("merge", MERGE_THREAD)];

/// Times of a thread since its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ThreadTimes {
    /// Time on a processor.
    pub running: Duration,
    /// Time in which the thread could have run, but had no processor.
    pub waiting: Duration,
}

/// Returns the label and the times of each thread. Call it from the event loop.
///
/// The list is empty on macOS, and on Linux without scheduler statistics. If a process has several members,
/// the helper threads are those of the oldest one.
pub fn thread_times() -> Vec<(&'static str, ThreadTimes)> {
    let directories =
        fs::read_dir("/proc/self/task").into_iter().flatten().flatten().map(|entry| entry.path());
    let named: Vec<_> = directories
        .filter_map(|directory| Some((fs::read_to_string(directory.join("comm")).ok()?, directory)))
        .collect();
    // Older threads come first. That matters, because a new thread begins with its parent's name.
    let helpers = THREADS.into_iter().filter_map(|(label, name)| {
        let (_, directory) = named.iter().find(|(found, _)| found.trim_end() == name)?;
        Some((label, directory.join("schedstat")))
    });
    let files = std::iter::once(("event-loop", "/proc/thread-self/schedstat".into())).chain(helpers);
    files.filter_map(|(label, file)| Some((label, parse(&fs::read_to_string(file).ok()?)?))).collect()
}

/// Parses the format in Linux's `Documentation/scheduler/sched-stats.rst`.
fn parse(schedstat: &str) -> Option<ThreadTimes> {
    let mut times = schedstat.split_whitespace().map(|nanos| nanos.parse().ok().map(Duration::from_nanos));
    Some(ThreadTimes { running: times.next()??, waiting: times.next()?? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_reports_running_and_waiting_time_in_nanoseconds() {
        let times = ThreadTimes { running: Duration::from_secs(2), waiting: Duration::from_micros(607) };
        assert_eq!(parse("2000000000 607000 12\n"), Some(times));
        assert_eq!(parse("2000000000\n"), None);
    }
}
