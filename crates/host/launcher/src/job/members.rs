//! The processes of a job.

use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, kill_process, kill_process_group};
use std::collections::HashSet;
use std::io;
use sysinfo::{ProcessRefreshKind, ProcessStatus, ProcessesToUpdate, System};

/// Maximum number of searches for new processes while a job is stopped. Later ones outside its process group
/// keep running.
const SEARCHES_MAX: usize = 16;

/// The guard's process group, the command's own if it creates one as `timeout` does, and their descendants.
#[derive(Debug)]
pub(super) struct Members {
    pub(super) guard: Pid,
    pub(super) command: Option<Pid>,
    /// Result of the last search. These processes stay members when their parents end.
    known: HashSet<Identity>,
}

/// A process id with its start time, because ids are reused.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Identity {
    id: Pid,
    started: u64,
}

struct Entry {
    id: Pid,
    parent: Option<Pid>,
    group: Option<Pid>,
    started: u64,
    is_stopped: bool,
}

impl Entry {
    fn identity(&self) -> Identity {
        Identity { id: self.id, started: self.started }
    }
}

impl Members {
    pub(super) fn of(guard: Pid) -> Members {
        Members { guard, command: None, known: HashSet::new() }
    }

    /// True if only the guard is left.
    pub(super) fn have_ended(&mut self) -> bool {
        // One search misses a process that starts another one and ends meanwhile.
        (0..2).all(|_| self.search().is_empty())
    }

    pub(super) fn has_group(&mut self, group: Pid) -> bool {
        self.is_own(group) || self.search().iter().any(|member| member.group == Some(group))
    }

    /// Sends a signal to each member once, and to the guard last. Ignores errors, because members end at any
    /// time.
    pub(super) fn signal(&mut self, signal: Signal) {
        // Children come first, so that a shell does not see them stopped when it continues.
        for member in self.search().iter().rev().filter(|member| member.group != Some(self.guard)) {
            let _ = kill_process(member.id, signal);
        }
        let _ = kill_process_group(self.guard, signal);
    }

    /// Same as [`Members::stop`], but stops the process group at once. The guard cannot call it.
    pub(super) fn stop_group(&mut self) -> io::Result<()> {
        // Ignore errors: `stop` reports them.
        let _ = kill_process_group(self.guard, Signal::STOP);
        let _ = kill_process(self.guard, Signal::CONT);
        self.stop()
    }

    /// Stops all members. Fails if one of another user keeps running.
    pub(super) fn stop(&mut self) -> io::Result<()> {
        let mut stopped = HashSet::new();
        let mut result = Ok(());
        for _ in 0..SEARCHES_MAX {
            let count = stopped.len();
            for member in self.search().iter().filter(|member| stopped.insert(member.id)) {
                if kill_process(member.id, Signal::STOP) == Err(Errno::PERM) && !member.is_stopped {
                    result = Err(Errno::PERM.into());
                }
            }
            if stopped.len() == count {
                break;
            }
        }
        result
    }

    fn is_own(&self, group: Pid) -> bool {
        group == self.guard || Some(group) == self.command
    }

    /// Returns the members that have not ended, without the guard. The command's groups come first.
    fn search(&mut self) -> Vec<Entry> {
        let mut others = processes();
        others.retain(|entry| entry.id != self.guard);
        let is_root = |entry: &mut Entry| {
            entry.group.is_some_and(|group| self.is_own(group)) || Some(entry.id) == self.command
        };
        let mut members: Vec<Entry> = others.extract_if(.., is_root).collect();
        members.extend(others.extract_if(.., |entry| self.known.contains(&entry.identity())));

        let mut visited = 0;
        while let Some(parent) = members.get(visited).map(|member| member.id) {
            members.extend(others.extract_if(.., |entry| entry.parent == Some(parent)));
            visited += 1;
        }
        self.known = members.iter().map(Entry::identity).collect();
        members
    }
}

/// True if a shell has given this process a group other than that of the session's leader. Otherwise nobody
/// would continue it, as below `ssh -t` or `docker run -it`.
pub(super) fn has_job_control() -> bool {
    let session = list().process(sysinfo::Pid::from_u32(std::process::id())).and_then(|own| own.session_id());
    group_of(getpid()) != session.and_then(to_pid)
}

/// Returns the group of a process. `rustix` cannot represent the group 0, which Linux reports for its own
/// threads and across namespaces.
#[cfg(target_os = "linux")]
pub(super) fn group_of(id: Pid) -> Option<Pid> {
    let stat = std::fs::read(format!("/proc/{}/stat", id.as_raw_pid())).ok()?;
    parse_id(String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.split(' ').nth(2)?)
}

/// Returns the group of a process.
#[cfg(not(target_os = "linux"))]
pub(super) fn group_of(id: Pid) -> Option<Pid> {
    rustix::process::getpgid(Some(id)).ok()
}

pub(super) fn parse_id(text: &str) -> Option<Pid> {
    text.parse().ok().filter(|id| *id > 0).and_then(Pid::from_raw)
}

/// Returns all processes except zombies, which nobody may ever reap in a container.
fn processes() -> Vec<Entry> {
    let entry = |process: &sysinfo::Process| {
        let id = to_pid(process.pid()).filter(|_| process.status() != ProcessStatus::Zombie)?;
        Some(Entry {
            id,
            parent: process.parent().and_then(to_pid),
            group: group_of(id),
            started: process.start_time(),
            is_stopped: process.status() == ProcessStatus::Stop,
        })
    };
    list().processes().values().filter_map(entry).collect()
}

/// Reads the table of processes.
pub(crate) fn list() -> System {
    let mut system = System::new().expect("Linux and macOS have a table of processes");
    let wanted = ProcessRefreshKind::nothing().without_tasks();
    system.refresh_processes_specifics(ProcessesToUpdate::All, false, wanted);
    system
}

fn to_pid(id: sysinfo::Pid) -> Option<Pid> {
    i32::try_from(id.as_u32()).ok().and_then(Pid::from_raw)
}
