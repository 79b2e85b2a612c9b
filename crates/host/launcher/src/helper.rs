//! Helpers: additional processes of this program, which clean up after it even if it is killed.

use rustix::process::Signal;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use tokio::signal::unix::{self, SignalKind};

/// Signals that ask for the end of a process.
pub(crate) const STOP_REQUESTS: [Signal; 2] = [Signal::INT, Signal::TERM];
/// The other usual signals that would end or suspend a process.
pub(crate) const RELAYED: [Signal; 7] =
    [Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2, Signal::TSTP, Signal::TTIN, Signal::TTOU];

/// Returns the command that starts a helper. `role` is its first argument.
pub(crate) fn command(role: &str) -> io::Result<Command> {
    // The link still works after an upgrade has replaced the binary.
    let program = if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { std::env::current_exe()? };
    let mut command = Command::new(program);
    // With another name, it survives a kill by the name of its parent.
    command.arg0("job-helper").arg(role).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    Ok(command)
}

/// Makes this helper survive the usual signals, and then prints a line to tell its parent.
pub(crate) fn report_ready() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _context = runtime.enter();
    subscribe(&STOP_REQUESTS)?;
    subscribe(&RELAYED)?;
    writeln!(io::stdout())
}

/// Replaces the default actions of signals, for as long as this process runs.
pub(crate) fn subscribe(signals: &[Signal]) -> io::Result<Vec<(Signal, unix::Signal)>> {
    signals.iter().map(|signal| Ok((*signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?))).collect()
}
