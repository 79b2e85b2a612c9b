//! Resource usage of processes.

use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;
use sysinfo::{Pid, ProcessRefreshKind, ProcessesToUpdate, System};

/// Returns the CPU time of the current thread.
pub(crate) fn thread_processor_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

/// Resource usage of a process up to now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// User and system time of all threads, including ended ones. The resolution is one clock tick, usually
    /// 10 ms.
    pub processor: Duration,
    /// Bytes written to storage. `None` if the kernel does not report it, or if there are none.
    pub written_bytes: Option<u64>,
    /// Resident memory in bytes.
    pub resident_bytes: u64,
}

impl Usage {
    /// Reads the usage of a process. `None` if it does not exist.
    pub fn of(pid: u32) -> Option<Self> {
        let pid = Pid::from_u32(pid);
        let wanted = ProcessRefreshKind::nothing().with_cpu().with_memory().with_disk_usage().without_tasks();
        let mut system = System::new().ok()?;
        system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), false, wanted);
        let process = system.process(pid)?;
        Some(Self {
            processor: Duration::from_millis(process.accumulated_cpu_time()),
            // Reported as 0 if the kernel does not let us read it.
            written_bytes: Some(process.disk_usage().total_written_bytes).filter(|bytes| *bytes > 0),
            resident_bytes: process.memory(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_own_use_is_readable_and_grows() {
        // The usage of the process is counted in steps of 10 ms.
        let before = thread_processor_time();
        let start = std::time::Instant::now();
        while thread_processor_time() < before + Duration::from_millis(60) {
            assert!(start.elapsed() < Duration::from_secs(60), "the processor time does not grow");
        }
        let usage = Usage::of(std::process::id()).expect("this process exists");
        assert!(usage.processor > Duration::ZERO);
        assert!(usage.resident_bytes > 100_000);
    }

    #[test]
    fn a_process_that_does_not_exist_has_no_use() {
        assert_eq!(Usage::of(u32::MAX), None);
    }
}
