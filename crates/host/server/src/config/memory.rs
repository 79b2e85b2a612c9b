//! The member's one memory budget, and the sizes that follow from it. `docs/reference/configuration.md` lists
//! them.

use super::Config;
use std::path::Path;
use std::sync::LazyLock;

const MIB: u64 = 1 << 20;
/// Smallest budget, in bytes. The state engine and the log need most of it.
const MEMORY_MIN: u64 = 256 * MIB;
/// Largest budget that a member chooses itself, in bytes. The defaults of the other options are made for it.
const DEFAULT_MAX: u64 = 2_048 * MIB;
/// Budget for each record of Consul's catalog that the default permits, in bytes.
const CONSUL_RECORD_BYTES: u64 = 5 << 10;

impl Config {
    /// Returns the memory budget in bytes: `memory`, or the default for this process.
    pub fn memory_bytes(&self) -> u64 {
        static DETECTED: LazyLock<u64> = LazyLock::new(|| detect(|path| std::fs::read_to_string(path).ok()));
        if self.memory == 0 { *DETECTED } else { self.memory.max(MEMORY_MIN) }
    }

    /// Scales down the limits that were left at their defaults, if the budget is small.
    pub(crate) fn fit_to_memory(&mut self) {
        let memory = self.memory_bytes();
        let default = Config::default();
        self.delete_buffer = fit(memory, self.delete_buffer, default.delete_buffer);
        self.result_size_max = fit(memory, self.result_size_max, default.result_size_max);
        if self.consul_records_max == default.consul_records_max {
            let count_min = synod_consul::Limits::default().count_max;
            self.consul_records_max =
                (memory / CONSUL_RECORD_BYTES).clamp(count_min, self.consul_records_max);
        }
        for (count, default) in [
            (&mut self.client_connections_max, default.client_connections_max),
            (&mut self.watchers_max, default.watchers_max),
            (&mut self.leases_max, default.leases_max),
        ] {
            *count = fit(memory, *count as u64, default as u64) as usize;
        }
    }

    pub(super) fn check_memory(&self, problems: &mut Vec<String>) {
        if (1..MEMORY_MIN).contains(&self.memory) {
            problems.push(format!("memory: {} bytes are too few: use at least 256MiB", self.memory));
        }
    }

    pub(super) fn state_cache_bytes(&self) -> u64 {
        self.memory_bytes() / 32
    }

    /// A larger buffer would only make a start replay more of the log.
    pub(super) fn state_buffer_bytes(&self) -> u64 {
        (self.memory_bytes() / 4).clamp(128 * MIB, 256 * MIB)
    }

    /// Returns the memory for the objects of all causal and eventual keyspaces. Checkpoints and repairs copy
    /// them. It suffices for one keyspace with a quota that the operator has set.
    pub(crate) fn weak_room_bytes(&self) -> u64 {
        let is_set = self.weak_keyspace_quota != Config::default().weak_keyspace_quota;
        (self.memory_bytes() / 5).max(if is_set { self.weak_keyspace_quota } else { 0 })
    }

    /// Returns the size of the records from which a list of Consul is sent in parts. The JSON of a smaller
    /// one takes about twice as much again.
    pub(crate) fn consul_list_bytes(&self) -> u64 {
        (self.memory_bytes() / 8).max(self.result_size_max)
    }

    /// Returns the replica's limit on waiting requests. It is above what clients have memory for.
    pub(crate) fn replica_requests_max(&self) -> usize {
        (self.memory_bytes() >> 13).min(1 << 24) as usize
    }

    /// Returns the replica's limit on the size of waiting commands, and on that of one turn's results.
    pub(crate) fn replica_buffer_bytes(&self) -> u64 {
        (self.memory_bytes() / 8).clamp(64 * MIB, 1_024 * MIB)
    }
}

/// Scales a limit down to a small budget, unless the operator has set it.
fn fit(memory: u64, value: u64, default: u64) -> u64 {
    if value == default { value * memory.min(DEFAULT_MAX) / DEFAULT_MAX } else { value }
}

/// Returns the default budget. A container's limit is meant for the member, whereas a machine is shared.
fn detect(read: impl Fn(&Path) -> Option<String>) -> u64 {
    let machine = read("/proc/meminfo".as_ref()).and_then(|text| {
        let kibibytes = text.strip_prefix("MemTotal:")?.split_whitespace().next()?;
        Some(kibibytes.parse::<u64>().ok()? * 1_024 / 2)
    });

    let mut limits = Vec::from_iter(machine);
    for line in read("/proc/self/cgroup".as_ref()).unwrap_or_default().lines() {
        let (root, file, group) = match Vec::from_iter(line.splitn(3, ':'))[..] {
            [_, "", group] => ("/sys/fs/cgroup", "memory.max", group),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes", group),
            _ => continue,
        };
        // The limits of all ancestors apply, and a container sees its own group as the root.
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        let limit_of = |group| read(&Path::new(root).join(group).join(file))?.trim().parse::<u64>().ok();
        limits.extend(groups.filter_map(limit_of));
    }
    limits.into_iter().fold(DEFAULT_MAX, u64::min).max(MEMORY_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mebibytes(files: &[(&str, &str)]) -> u64 {
        detect(|path| {
            files.iter().find(|(name, _)| path == Path::new(name)).map(|(_, text)| text.to_string())
        }) / MIB
    }

    #[test]
    fn the_default_is_the_lowest_limit_of_the_cgroups_and_the_machine() {
        let machine = ("/proc/meminfo", "MemTotal:  2097152 kB\nMemFree: 1 kB\n");
        let groups = ("/proc/self/cgroup", "4:memory:/docker/1\n0::/pod/member\n");
        let unlimited = ("/sys/fs/cgroup/pod/member/memory.max", "max\n");
        assert_eq!(mebibytes(&[]), 2_048);
        assert_eq!(mebibytes(&[machine, groups, unlimited]), 1_024);
        for file in ["/sys/fs/cgroup/pod/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"] {
            assert_eq!(mebibytes(&[machine, groups, unlimited, (file, "536870912\n")]), 512);
        }
    }

    #[test]
    fn a_small_budget_lowers_only_the_defaults() {
        let mut config = Config { memory: 512 * MIB, leases_max: 900_000, ..Config::default() };
        config.fit_to_memory();
        assert_eq!([config.watchers_max, config.leases_max], [250_000, 900_000]);
        assert!(config.consul_records_max > 5_000 * (2 + 2 * 7), "nodes with seven checked services fit");
    }
}
