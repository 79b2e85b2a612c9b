//! A user's command that must not outlast this process, such as that of `synod lock`.
//!
//! The command runs in a new process group, whose leader is a *guard*: a second process of this program,
//! which kills the job when its pipe from this process closes. The guard is ready before the command starts,
//! so there is no moment without it. Neither is reaped before the job is dropped, so their ids cannot pass to
//! foreign processes.
//!
//! Only one process group can use a terminal. So this process does the job control of a shell for the
//! command, and stops and continues together with it.

mod helper;
mod members;
mod terminal;

use crate::helper::{RELAYED, STOP_REQUESTS, command as helper_command, subscribe};
use members::Members;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitIdStatus, getpid, kill_current_process_group, kill_process,
    kill_process_group, waitid,
};
use std::future::poll_fn;
use std::io::{self, IsTerminal, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::task::Poll;
use std::time::Duration;
use terminal::Terminal;
use tokio::io::AsyncReadExt;
use tokio::signal::unix;

pub(crate) use helper::maybe_help;
pub(crate) use members::list;

/// Interval of the search for processes that the command has left behind. Their end sends no signal.
const POLL: Duration = Duration::from_millis(250);

/// An event that the owner of a job must handle.
#[derive(Debug)]
pub enum JobEvent {
    /// The command has ended with this status, and so have all other processes of the job.
    Ended(ExitStatus),
    /// The command has ended, but has left other processes behind.
    Lingering,
    /// This process got `SIGINT` or `SIGTERM`.
    AskedToStop,
    /// This process continues after Ctrl-Z. The job stays suspended until [`Job::resume`].
    Continued,
}

/// A command with its process group and its descendants. Dropping it kills them.
///
/// The program must call [`maybe_run_helper`](crate::maybe_run_helper) at its start.
#[derive(Debug)]
pub struct Job {
    guard: Child,
    command: Option<Child>,
    members: Members,
    terminal: Option<Terminal>,
    signals: Vec<(Signal, unix::Signal)>,
    is_suspended: bool,
    is_lingering: bool,
}

impl Job {
    /// Creates a job without a command, and waits until its guard is ready.
    ///
    /// # Errors
    /// The guard cannot be started.
    pub async fn new() -> io::Result<Job> {
        let signals = subscribe(&STOP_REQUESTS)?;
        let mut command = helper_command(helper::GUARD)?;
        let mut guard = command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let ready = guard.stdout.take().expect("it is a pipe");
        let job = Job {
            members: Members::of(Pid::from_child(&guard)),
            guard,
            command: None,
            terminal: Terminal::open(),
            signals,
            is_suspended: false,
            is_lingering: false,
        };
        tokio::process::ChildStdout::from_std(ready)?.read_u8().await?;
        Ok(job)
    }

    /// Starts the command.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn start(&mut self, command: &mut Command) -> io::Result<()> {
        let group = self.members.guard;
        // In a pipeline, a pager may need the terminal. The command then gets it only on demand.
        if io::stdin().is_terminal()
            && io::stdout().is_terminal()
            && let Some(terminal) = &mut self.terminal
        {
            terminal.lend(group);
        }

        let child = self.command.insert(command.process_group(group.as_raw_pid()).spawn()?);
        self.members.command = Some(Pid::from_child(child));
        // Ignore the error: the command has already killed its own group.
        let _ = self.guard.stdin.as_ref().expect("it is a pipe").write_all(child.id().to_string().as_bytes());

        // Only now, so that the command inherits which signals are ignored, as `nohup` needs.
        self.signals.extend(subscribe(&RELAYED)?);
        self.signals.extend(subscribe(&[Signal::CHILD, Signal::WINCH])?);
        Ok(())
    }

    /// Relays signals and the terminal until the next event. A suspended job does not report its end.
    /// Dropping the future loses nothing.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub async fn next(&mut self) -> io::Result<JobEvent> {
        loop {
            if let Some(event) = self.check()? {
                return Ok(event);
            }
            let received = poll_fn(|context| {
                let mut all = self.signals.iter_mut();
                all.find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal))
                    .map_or(Poll::Pending, Poll::Ready)
            });
            if let Ok(signal) = tokio::time::timeout(POLL, received).await
                && let Some(event) = self.on_signal(signal)
            {
                return Ok(event);
            }
        }
    }

    /// Suspends all processes, and takes the terminal back, so that Ctrl-C reaches this process.
    ///
    /// # Errors
    /// A process belongs to another user, and keeps running.
    pub fn suspend(&mut self) -> io::Result<()> {
        self.is_suspended = true;
        let stopped = self.members.stop_group();
        self.reclaim_terminal();
        stopped
    }

    /// Resumes all processes, with the terminal if they had it.
    pub fn resume(&mut self) {
        self.is_suspended = false;
        self.terminal.iter_mut().filter(|_| !self.is_lingering).for_each(Terminal::lend_again);
        self.members.signal(Signal::CONT);
    }

    /// Asks all processes to end.
    pub fn terminate(&mut self) {
        self.relay(Signal::TERM);
    }

    /// Kills all processes. [`Job::next`] reports their end.
    ///
    /// # Errors
    /// As [`Job::suspend`].
    pub fn kill(&mut self) -> io::Result<()> {
        let stopped = self.suspend();
        self.members.signal(Signal::KILL);
        self.is_suspended = false;
        stopped
    }

    /// Handles the end or the suspension of the command.
    fn check(&mut self) -> io::Result<Option<JobEvent>> {
        let Some(command) = self.members.command.filter(|_| !self.is_suspended) else { return Ok(None) };
        let options =
            WaitIdOptions::EXITED | WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let Some(status) = waitid(WaitId::Pid(command), options)? else { return Ok(None) };
        Ok(match status.stopping_signal() {
            Some(signal) => self.on_stopped(command, Signal::from_named_raw(signal)),
            None => exit_status(&status).and_then(|status| self.on_exit(status)),
        })
    }

    fn on_exit(&mut self, status: ExitStatus) -> Option<JobEvent> {
        if self.reclaim_terminal() && status.signal() == Some(Signal::INT.as_raw()) {
            // Ctrl-C has reached only the job, but is also meant for the script that runs this process.
            let _ = kill_current_process_group(Signal::INT);
        }
        if self.members.have_ended() {
            return Some(JobEvent::Ended(status));
        }
        (!std::mem::replace(&mut self.is_lingering, true)).then_some(JobEvent::Lingering)
    }

    fn on_stopped(&mut self, command: Pid, signal: Option<Signal>) -> Option<JobEvent> {
        let terminal = self.terminal.as_mut()?;
        if matches!(signal, Some(Signal::TTIN | Signal::TTOU)) {
            let group = members::group_of(command)?;
            self.reclaim_terminal();
            if self.terminal.as_mut()?.lend(group) {
                self.members.signal(Signal::CONT);
                return None;
            }
            if !members::has_job_control() {
                return None;
            }
        } else if !terminal.is_lent() {
            // Somebody has paused the command alone, and will resume it.
            return None;
        }
        Some(self.suspend_with(|| kill_current_process_group(Signal::STOP)))
    }

    /// Handles a signal to this process. Errors of signals are ignored, because the receiver may have ended.
    fn on_signal(&mut self, signal: Signal) -> Option<JobEvent> {
        match signal {
            Signal::INT | Signal::TERM => return Some(JobEvent::AskedToStop),
            Signal::HUP | Signal::QUIT => self.relay(signal),
            // These have a meaning only for the command, and would end its children.
            Signal::USR1 | Signal::USR2 => _ = kill_process(self.members.command?, signal),
            Signal::WINCH => _ = kill_process_group(self.members.guard, signal),
            // Another process of this one's pipeline needs the terminal.
            Signal::TTIN | Signal::TTOU
                if self.reclaim_terminal() || self.terminal.as_ref().is_some_and(Terminal::is_ours) =>
            {
                let _ = kill_current_process_group(Signal::CONT);
            }
            Signal::TSTP | Signal::TTIN | Signal::TTOU => {
                return Some(self.suspend_with(|| kill_process(getpid(), Signal::STOP)));
            }
            _ => {}
        }
        None
    }

    /// Suspends the job, and then this process by calling `stop`, unless no shell could continue it.
    fn suspend_with(&mut self, stop: fn() -> rustix::io::Result<()>) -> JobEvent {
        // A job that keeps running needs its owner.
        if self.suspend().is_ok() && members::has_job_control() {
            let _ = stop();
        }
        JobEvent::Continued
    }

    fn relay(&mut self, signal: Signal) {
        self.members.signal(signal);
        if !self.is_suspended {
            // A process that waits for the terminal could not handle the signal.
            self.members.signal(Signal::CONT);
        }
    }

    /// Returns true if the job had the terminal.
    fn reclaim_terminal(&mut self) -> bool {
        self.terminal.as_mut().is_some_and(|terminal| terminal.reclaim(&mut self.members))
    }
}

impl Drop for Job {
    /// Also ends the guard, and any process that was started while [`Job::next`] listed the others.
    fn drop(&mut self) {
        self.reclaim_terminal();
        self.members.signal(Signal::KILL);
        for child in self.command.iter_mut().chain([&mut self.guard]) {
            let _ = child.wait();
        }
    }
}

fn exit_status(status: &WaitIdStatus) -> Option<ExitStatus> {
    status.exit_status().map(|code| code << 8).or(status.terminating_signal()).map(ExitStatus::from_raw)
}
