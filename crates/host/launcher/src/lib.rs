//! Child processes: the servers of demos, benchmarks and tests, and the command of a lock.

mod helper;
mod job;
mod private_directory;

use rustix::process::{Pid, WaitId, WaitIdOptions, kill_process, kill_process_group, waitid};
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, ExitCode, ExitStatus, Stdio};
use tokio::io::BufReader;
use tokio::signal::unix::{self, SignalKind};

pub use job::{Job, JobEvent};
pub use private_directory::PrivateDirectory;
pub use rustix::process::Signal;

/// Does the work of a helper process of a [`Job`] or a [`PrivateDirectory`] if this is one, and returns its
/// exit code.
pub fn maybe_run_helper() -> Option<ExitCode> {
    let role = std::env::args_os().nth(1)?;
    let result = job::maybe_help(&role).or_else(|| private_directory::maybe_help(&role))?;
    Some(result.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS))
}

/// A child process. Dropping it kills the process.
///
/// Its standard input stays open until then. So `synod serve --until-stdin-closes` also ends if the parent
/// crashes.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// Separate, because `Child::wait` would close it.
    _input: Option<ChildStdin>,
    is_group: bool,
}

/// Standard input and output of a process.
#[derive(Debug)]
pub struct Pipes {
    /// Its standard input.
    pub input: tokio::process::ChildStdin,
    /// Its standard output.
    pub output: BufReader<tokio::process::ChildStdout>,
}

impl Process {
    /// Starts a command. Its standard output and error are appended to the file `log`, or discarded.
    ///
    /// # Errors
    /// The log cannot be opened, or the program cannot be started.
    pub fn start(command: &mut Command, log: Option<&Path>) -> io::Result<Process> {
        match log {
            Some(path) => {
                let log = File::options().create(true).append(true).open(path);
                let log = log.map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", path.display())))?;
                command.stdout(log.try_clone()?).stderr(log)
            }
            None => command.stdout(Stdio::null()).stderr(Stdio::null()),
        };
        let mut child = command.stdin(Stdio::piped()).spawn()?;
        Ok(Process { _input: child.stdin.take(), child, is_group: false })
    }

    /// Same as [`Process::start`], in a new process group. Signals also reach the children of the process.
    ///
    /// # Errors
    /// As [`Process::start`].
    pub fn start_group(command: &mut Command, log: Option<&Path>) -> io::Result<Process> {
        let mut process = Process::start(command.process_group(0), log)?;
        process.is_group = true;
        Ok(process)
    }

    /// Starts a command in a new process group, with pipes for a task of `tokio`. It inherits standard error.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn start_piped(command: &mut Command) -> io::Result<(Process, Pipes)> {
        let mut child = command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let (input, output) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");
        let process = Process { child, _input: None, is_group: true };
        let input = tokio::process::ChildStdin::from_std(input)?;
        let output = BufReader::new(tokio::process::ChildStdout::from_std(output)?);
        Ok((process, Pipes { input, output }))
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the ids of the process and its descendants, with parents before their children.
    pub fn tree_ids(&self) -> Vec<u32> {
        walk_tree(self.id(), |_| true)
    }

    /// Sends a signal. Call it only before an exit status was returned: afterwards the id may be reused.
    ///
    /// # Errors
    /// The process does not exist.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        match self.is_group {
            true => Ok(kill_process_group(Pid::from_child(&self.child), signal)?),
            false => send_signal(self.id(), signal),
        }
    }

    /// Sends `KILL`, `STOP` or `CONT` to the process and all its descendants. These may have left its group,
    /// as PostgreSQL's do.
    ///
    /// # Errors
    /// As [`Process::signal`].
    pub fn signal_tree(&self, signal: Signal) -> io::Result<()> {
        self.signal(Signal::STOP)?;
        signal_descendants(self.id(), signal);
        self.signal(signal)
    }

    /// Returns the exit status, or `None` while the process runs.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.try_wait()
    }

    /// Same as [`Process::try_wait`]. If the process has ended, first kills the rest of its group.
    ///
    /// # Errors
    /// Errors of the operating system, also if an exit status was returned before.
    pub fn try_wait_group(&mut self) -> io::Result<Option<ExitStatus>> {
        // Until the process is reaped, its id cannot pass to a foreign group.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        if waitid(WaitId::Pid(Pid::from_child(&self.child)), options)?.is_none() {
            return Ok(None);
        }
        // Ignore the error: the group has no other process.
        let _ = self.signal(Signal::KILL);
        self.try_wait()
    }

    /// Blocks until the process has ended.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait()
    }

    /// Same as [`Process::wait`], in a task of `tokio`.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub async fn ended(&mut self) -> io::Result<ExitStatus> {
        // Subscribe first, so that no signal between the check and the wait is missed.
        let mut children = unix::signal(SignalKind::child())?;
        loop {
            if let Some(status) = self.try_wait()? {
                return Ok(status);
            }
            children.recv().await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if matches!(self.try_wait(), Ok(None)) {
            // Ignore errors: the process has just ended.
            let _ = self.signal(Signal::KILL);
            let _ = self.wait();
        }
    }
}

/// Sends a signal to the process with this id.
///
/// # Errors
/// The process does not exist.
pub fn send_signal(id: u32, signal: Signal) -> io::Result<()> {
    let id = i32::try_from(id).ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::InvalidInput)?;
    Ok(kill_process(id, signal)?)
}

/// Signals the descendants of a stopped process. Each parent is stopped before its children are listed. It
/// can then neither start nor reap a child, so no id in the list passes to a foreign process.
fn signal_descendants(id: u32, signal: Signal) {
    let tree = walk_tree(id, |id| send_signal(*id, Signal::STOP).is_ok());
    // Ignore errors: a descendant may have ended by itself.
    tree[1..].iter().rev().for_each(|id| drop(send_signal(*id, signal)));
}

/// Lists a process and its descendants. `visit` is called for each descendant before its children are listed,
/// and returns false to skip it.
fn walk_tree(id: u32, visit: fn(&u32) -> bool) -> Vec<u32> {
    let mut tree = vec![id];
    let mut listed = 0;
    while listed < tree.len() {
        let children = children_of(&tree[listed..]);
        listed = tree.len();
        tree.extend(children.into_iter().filter(visit));
    }
    tree
}

fn children_of(parents: &[u32]) -> Vec<u32> {
    let is_child =
        |child: &&sysinfo::Process| child.parent().is_some_and(|id| parents.contains(&id.as_u32()));
    job::list().processes().values().filter(is_child).map(|child| child.pid().as_u32()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, log: Option<&Path>) -> Process {
        Process::start(Command::new("sh").args(["-c", script]), log).expect("there is a shell")
    }

    #[test]
    fn both_outputs_are_appended_to_the_log() {
        let log = tempfile::NamedTempFile::new().expect("a file");
        for script in ["echo one", "echo two >&2"] {
            assert!(shell(script, Some(log.path())).wait().expect("it ends").success());
        }
        assert_eq!(std::fs::read_to_string(log.path()).expect("text"), "one\ntwo\n");
    }

    #[test]
    fn a_dropped_process_is_killed() {
        let id = shell("exec sleep 1000", None).id();
        assert!(send_signal(id, Signal::CONT).is_err());
    }

    #[tokio::test]
    async fn a_signal_to_the_tree_reaches_a_child_in_another_group() {
        use tokio::io::AsyncBufReadExt;
        let script = "set -m; sleep 300 & echo started; wait";
        let (process, pipes) = Process::start_piped(Command::new("bash").args(["-c", script])).expect("bash");
        let mut lines = pipes.output.lines();
        assert!(lines.next_line().await.expect("a line").is_some());
        process.signal_tree(Signal::KILL).expect("it runs");
        // The pipe stays open as long as the child runs.
        let end = tokio::time::timeout(std::time::Duration::from_secs(120), lines.next_line()).await;
        assert!(matches!(end, Ok(Ok(None))), "{end:?}");
    }

    #[test]
    fn a_task_learns_the_exit_code() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let status = runtime.block_on(shell("sleep 0.1; exit 7", None).ended());
        assert_eq!(status.expect("it ends").code(), Some(7));
    }
}
