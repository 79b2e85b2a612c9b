//! Processes of this program that run in the process group of a job.

use super::members::{Members, group_of, parse_id};
use super::terminal::Terminal;
use super::{RELAYED, STOP_REQUESTS, subscribe};
use rustix::process::{Pid, Signal, getpid, getppid};
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode, Stdio};

/// Argument of the process that kills the job after the end of its parent.
pub(super) const GUARD: &str = "--internal-guard";
/// Argument of the process that gives the terminal to its parent.
pub(super) const HAND_BACK: &str = "--internal-hand-back";

/// Does the work of a [`Job`](super::Job)'s helper process if this is one, and returns its exit code.
pub fn maybe_run_helper() -> Option<ExitCode> {
    let role = std::env::args_os().nth(1).filter(|role| role == GUARD || role == HAND_BACK)?;
    let parent_group = getppid().and_then(group_of);
    if role == GUARD {
        return Some(guard(parent_group).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS));
    }
    give_terminal(parent_group);
    Some(ExitCode::SUCCESS)
}

pub(super) fn command(role: &str) -> io::Result<Command> {
    // The link still works after an upgrade has replaced the binary.
    let program = if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { std::env::current_exe()? };
    let mut command = Command::new(program);
    // With another name, the guard survives a kill by the name of its parent.
    command.arg0("job-helper").arg(role).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    Ok(command)
}

fn guard(parent_group: Option<Pid>) -> io::Result<()> {
    // The guard receives all signals that are meant for the job.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _context = runtime.enter();
    subscribe(&STOP_REQUESTS)?;
    subscribe(&RELAYED)?;
    writeln!(io::stdout())?;

    // The parent sends the id of the command, and keeps the pipe open.
    let mut members = Members::of(getpid());
    members.command = io::read_to_string(io::stdin()).ok().as_deref().and_then(parse_id);

    // Ignore the error: nobody is left to tell.
    let _ = members.stop();
    give_terminal(parent_group);
    members.signal(Signal::KILL);
    Ok(())
}

fn give_terminal(group: Option<Pid>) {
    if let Some((mut terminal, group)) = Terminal::open().zip(group) {
        terminal.lend(group);
    }
}
