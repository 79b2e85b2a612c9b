//! The controlling terminal, which this process lends to a job.

use super::helper;
use super::members::{Members, group_of};
use rustix::process::{Pid, WaitId, WaitIdOptions, getpid, waitid};
use rustix::termios::{tcgetpgrp, tcsetpgrp};
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;

#[derive(Debug)]
pub(super) struct Terminal {
    file: File,
    own_group: Pid,
    /// Group of the job that had the terminal last.
    borrower: Option<Pid>,
    is_lent: bool,
}

impl Terminal {
    /// Returns `None` if this process has no terminal.
    pub(super) fn open() -> Option<Terminal> {
        let file = File::open("/dev/tty").ok()?;
        Some(Terminal { file, own_group: group_of(getpid())?, borrower: None, is_lent: false })
    }

    pub(super) fn is_lent(&self) -> bool {
        self.is_lent
    }

    /// True if this process is in the foreground.
    pub(super) fn is_ours(&self) -> bool {
        tcgetpgrp(&self.file) == Ok(self.own_group)
    }

    /// Puts a group into the foreground. Returns false unless this process was there.
    pub(super) fn lend(&mut self, group: Pid) -> bool {
        self.borrower = Some(group);
        self.is_lent = self.is_ours() && tcsetpgrp(&self.file, group).is_ok();
        self.is_lent
    }

    pub(super) fn lend_again(&mut self) {
        if let Some(group) = self.borrower.filter(|_| !self.is_lent) {
            self.lend(group);
        }
    }

    /// Returns to the foreground. Returns false unless the job was there.
    pub(super) fn reclaim(&mut self, job: &mut Members) -> bool {
        self.is_lent = false;
        let is_of_job = |group: &Pid| *group != self.own_group && job.has_group(*group);
        let Some(group) = tcgetpgrp(&self.file).ok().filter(is_of_job) else { return false };
        self.borrower = Some(group);
        hand_back(group).is_ok()
    }
}

/// Lets a process in the foreground group hand the terminal back. To take it from the background, this
/// process would have to ignore `SIGTTOU`, which needs unsafe code.
fn hand_back(foreground: Pid) -> io::Result<()> {
    let mut helper =
        crate::helper::command(helper::HAND_BACK)?.process_group(foreground.as_raw_pid()).spawn()?;
    // Ctrl-Z may stop the helper.
    let options = WaitIdOptions::EXITED | WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT;
    waitid(WaitId::Pid(Pid::from_child(&helper)), options)?;
    // Ignore the error: it has ended.
    let _ = helper.kill();
    helper.wait().map(drop)
}
