//! Processes of this program that run in the process group of a job.

use super::members::{Members, group_of, parse_id};
use super::terminal::Terminal;
use crate::helper::report_ready;
use rustix::process::{Pid, Signal, getpid, getppid};
use std::ffi::OsStr;
use std::io;

/// Argument of the process that kills the job after the end of its parent.
pub(super) const GUARD: &str = "--internal-guard";
/// Argument of the process that gives the terminal to its parent.
pub(super) const HAND_BACK: &str = "--internal-hand-back";

/// Does the work of the helper with this role, if it is one of a job.
pub(crate) fn maybe_help(role: &OsStr) -> Option<io::Result<()>> {
    let parent_group = || getppid().and_then(group_of);
    if role == HAND_BACK {
        give_terminal(parent_group());
        return Some(Ok(()));
    }
    (role == GUARD).then(|| guard(parent_group()))
}

fn guard(parent_group: Option<Pid>) -> io::Result<()> {
    // The guard receives all signals that are meant for the job.
    report_ready()?;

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
