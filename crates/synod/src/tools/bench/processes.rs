//! CPU time and memory of the servers and of the load generator during a measurement.

use crate::common::failure::Failure;
use serde::Serialize;
use std::fmt;
use std::time::Instant;
use synod_bench::{Error, Usage};

/// Resource usage of a process during a measurement.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Process {
    pub pid: u32,
    /// CPU time per second: 1 is a whole processor. `None` if the process has ended.
    pub processor_share: Option<f64>,
    /// Resident memory at the end, in bytes. `None` if the process has ended.
    pub resident_bytes: Option<u64>,
}

/// Resource usage of all processes of a measurement.
#[derive(Debug, Serialize)]
pub struct Processes {
    pub servers: Vec<Process>,
    /// This process.
    pub generator: Process,
}

/// Start of a measurement.
pub struct Meter {
    began: Instant,
    servers: Vec<(u32, Option<Usage>)>,
    generator: Option<Usage>,
}

/// Checks that the usage of all servers can be read.
pub fn check(server_pids: &[u32]) -> Result<(), Failure> {
    match server_pids.iter().find(|&&pid| Usage::of(pid).is_none()) {
        Some(&pid) => Err(Failure::Usage(Error::NoProcess(pid).to_string())),
        None => Ok(()),
    }
}

impl Meter {
    pub fn start(server_pids: &[u32]) -> Meter {
        let servers = server_pids.iter().map(|&pid| (pid, Usage::of(pid))).collect();
        Meter { began: Instant::now(), servers, generator: Usage::of(std::process::id()) }
    }

    /// Returns the usage since the start.
    pub fn read(&self) -> Processes {
        let seconds = self.began.elapsed().as_secs_f64().max(f64::MIN_POSITIVE);
        let used = |pid: u32, before: Option<Usage>| {
            let usage = before.zip(Usage::of(pid));
            let processor =
                usage.map(|(before, now)| now.processor.saturating_sub(before.processor).as_secs_f64());
            Process {
                pid,
                processor_share: processor.map(|used| used / seconds),
                resident_bytes: usage.map(|(_, now)| now.resident_bytes),
            }
        };
        Processes {
            servers: self.servers.iter().map(|&(pid, before)| used(pid, before)).collect(),
            generator: used(std::process::id(), self.generator),
        }
    }
}

impl fmt::Display for Processes {
    /// Writes a line for each process.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for server in &self.servers {
            writeln!(f, "server {}: {server}", server.pid)?;
        }
        writeln!(f, "load generator: {}", self.generator)
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.processor_share, self.resident_bytes) {
            (Some(share), Some(bytes)) => {
                write!(f, "{:.1} % of a processor, {} MB of memory", share * 100.0, bytes / 1_000_000)
            }
            _ => f.write_str("ended during the measurement"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_busy_process_uses_a_share_of_a_processor() {
        let own = std::process::id();
        let meter = Meter::start(&[own, u32::MAX]);
        // Reading the usage costs CPU time, too.
        while meter.read().generator.processor_share == Some(0.0) {
            assert!(meter.began.elapsed() < Duration::from_secs(10), "the processor time does not grow");
        }
        let found = meter.read();
        let share = |process: &Process| process.processor_share;
        assert!(share(&found.servers[0]) > Some(0.0) && share(&found.generator) > Some(0.0), "{found:?}");
        assert!(found.to_string().contains(&format!("server {}: ended during", u32::MAX)), "{found}");
        assert!(check(&[own]).is_ok() && check(&[own, u32::MAX]).is_err());
    }
}
