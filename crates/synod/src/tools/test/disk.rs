//! A node's data directory under `strace`, so that it can lose power. [`synod_power_loss`] has the mechanism.

use super::programs::{STRACE, output, wrap};
use crate::common::runtime::block_on;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::{OpenOptionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use synod_launcher::{Process, Signal, send_signal};
use synod_power_loss::{Error, Event, Files, LossKind, Lost, STRACE_OPTIONS, parse};
use synod_protocols::rng::Rng;

/// Maximum size of the trace of one incarnation of a node. Beyond it, the run is inconclusive.
const TRACE_BYTES_MAX: u64 = 4 << 30;
/// Time for killed processes to end. After it, their files are not touched, and the run is inconclusive.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);
const KILL_POLL: Duration = Duration::from_millis(5);

/// Checks that this machine can trace processes.
///
/// # Errors
/// The reason why it cannot, and what to install or enable.
pub fn probe() -> io::Result<()> {
    let command = wrap(STRACE.command(&STRACE_OPTIONS)?, &Command::new("true"));
    block_on(output(command))
        .map(drop)
        .map_err(|error| io::Error::other(format!("{error}. Install strace 5.15 or later, and allow ptrace")))
}

/// The writes of one incarnation of a node, and the unsynced ones of its predecessors.
pub struct Disk {
    data: PathBuf,
    trace: PathBuf,
    /// The directory at the start of the incarnation.
    before: Replayed,
    /// Length of the trace up to which all writes count as durable.
    written_back: Option<u64>,
    /// Length of the trace when the node was ready. Earlier writes, such as a PID file, are no evidence that
    /// the clients' data is in the directory.
    ready_at: Option<u64>,
    /// Length of the trace when the node was killed. `None` until all its processes have ended.
    killed_at: Option<u64>,
}

/// The model of a data directory after a trace.
#[derive(Clone)]
pub struct Replayed {
    files: Files,
    /// True if a node that was ready has written to the directory.
    has_written: bool,
}

/// Result of a power loss.
pub enum Loss {
    Discarded {
        lost: Vec<Lost>,
        /// True if the node has written to its data directory while it was ready.
        has_written: bool,
    },
    /// Nothing was discarded because of this error, but another attempt may succeed.
    Skipped(Error),
}

impl Disk {
    /// Makes a node's command record its writes. Without the result of [`Disk::restart`], the present files
    /// count as durable.
    ///
    /// # Errors
    /// As [`Files::load`].
    pub fn attach(
        data: &Path,
        command: &mut Command,
        user: Option<u32>,
        before: Option<Replayed>,
    ) -> Result<Disk, Error> {
        let working_directory = command.get_current_dir().unwrap_or(Path::new(".")).canonicalize()?;
        let before = match before {
            Some(before) => before,
            None => Replayed { files: Files::load(data, &working_directory)?, has_written: false },
        };

        let trace = data.with_extension("trace");
        // The trace has everything that the node writes, so it is as private as the data.
        File::options().mode(0o600).write(true).create_new(true).open(&trace)?;
        chown(&trace, user, user)?;

        let mut strace = STRACE.command(&STRACE_OPTIONS)?;
        strace.arg("--output").arg(&trace).arg("--");
        *command = wrap(strace, command);
        Ok(Disk { data: data.to_owned(), trace, before, written_back: None, ready_at: None, killed_at: None })
    }

    /// Treats all writes so far as durable.
    ///
    /// # Errors
    /// As [`Disk::trace_len`].
    pub fn write_back(&mut self) -> io::Result<()> {
        self.written_back = Some(self.trace_len()?);
        self.on_ready()
    }

    /// Records the end of the node's startup, unless that is known already.
    ///
    /// # Errors
    /// As [`Disk::trace_len`].
    pub fn on_ready(&mut self) -> io::Result<()> {
        self.ready_at.get_or_insert(self.trace_len()?);
        Ok(())
    }

    /// # Errors
    /// The trace cannot be read, or exceeds its limit.
    pub fn trace_len(&self) -> io::Result<u64> {
        match self.trace.metadata()?.len() {
            len @ ..=TRACE_BYTES_MAX => Ok(len),
            _ => Err(io::Error::other(format!(
                "a node's trace exceeds {} GiB. Use a lower --rate or a shorter --fault-interval",
                TRACE_BYTES_MAX >> 30
            ))),
        }
    }

    /// Kills all traced processes, and blocks until they have ended, which is when `strace` exits.
    ///
    /// # Errors
    /// They have not ended in time.
    pub fn kill(&mut self, strace: &mut Process) -> io::Result<()> {
        // While `strace` is stopped, no traced call returns. Its later output about the killed processes is
        // unreliable, and is left out.
        strace.signal(Signal::STOP)?;
        kill_tracees(strace.id())?;
        let len = self.trace.metadata()?.len();
        // Without a trace, the node has not started yet, and must not start unobserved.
        strace.signal(if len == 0 { Signal::KILL } else { Signal::CONT })?;

        let begun = Instant::now();
        while strace.try_wait()?.is_none() {
            if begun.elapsed() > KILL_TIMEOUT {
                return Err(io::ErrorKind::TimedOut.into());
            }
            kill_tracees(strace.id())?;
            std::thread::sleep(KILL_POLL);
        }
        self.killed_at = Some(len);
        Ok(())
    }

    /// Records that all processes of the node have ended by themselves.
    pub fn on_exit(&mut self) {
        self.killed_at = self.trace_len().ok();
    }

    /// Returns the directory of an ended node, for its next incarnation. Blocks while it reads the trace.
    ///
    /// # Errors
    /// The trace or the directory cannot be read.
    pub fn restart(self, scratch: &[PathBuf]) -> Result<Replayed, Error> {
        let mut replayed = self.replay()?;
        replayed.files.restart(scratch)?;
        Ok(replayed)
    }

    /// Discards the unsynced changes of a killed node, but keeps each with a chance of `kept_percent`. Blocks
    /// while it reads the trace.
    ///
    /// # Errors
    /// As [`Files::lose_power_on_disk`].
    pub fn lose_power(self, scratch: &[PathBuf], kept_percent: u64, mut rng: Rng) -> Result<Loss, Error> {
        let Replayed { files, has_written } = self.replay()?;
        match files.lose_power_on_disk(scratch, &mut || rng.chance(kept_percent, 100)) {
            Err(error @ Error::ContentMismatch(_)) => Ok(Loss::Skipped(error)),
            lost => Ok(Loss::Discarded { lost: lost?, has_written }),
        }
    }

    fn replay(&self) -> Result<Replayed, Error> {
        self.trace_len()?;
        let len = self.killed_at.ok_or_else(|| io::Error::other("its processes have not ended"))?;
        let events = parse(BufReader::new(File::open(&self.trace)?.take(len)), &self.data)?;
        let until = |end: Option<u64>| move |event: &Event| Some(event.position) <= end;
        let (early, late) = events.split_at(events.partition_point(until(self.written_back)));
        let (startup, late) = late.split_at(late.partition_point(until(self.ready_at)));

        let Replayed { mut files, has_written } = self.before.clone();
        early.iter().for_each(|event| files.apply(event));
        if self.written_back.is_some() {
            files.sync_all();
        }
        startup.iter().for_each(|event| files.apply(event));
        let writes = files.writes();
        late.iter().for_each(|event| files.apply(event));
        Ok(Replayed { has_written: has_written || files.writes() > writes, files })
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Ignore the error: the directory has been removed.
        let _ = fs::remove_file(&self.trace);
    }
}

/// Describes a change to the data directory of the node with this name, and the sync that was missing.
pub fn describe(name: &str, lost: &Lost) -> String {
    let path = Path::new(name).join(&lost.path);
    let change = match lost.kind {
        LossKind::Writes => return format!("{} lost writes (no fsync of the file)", path.display()),
        LossKind::Disappeared => "disappeared",
        LossKind::Reappeared => "reappeared",
        LossKind::Reverted => "was reverted",
    };
    let directory = path.parent().unwrap_or(&path);
    format!("{} {change} (no fsync of the directory {})", path.display(), directory.display())
}

/// Kills the processes of a tracer, including those that have left its process tree.
fn kill_tracees(tracer: u32) -> io::Result<()> {
    let mark = format!("\nTracerPid:\t{tracer}\n");
    for entry in fs::read_dir("/proc")?.flatten() {
        if let Ok(id) = entry.file_name().to_string_lossy().parse()
            && fs::read_to_string(entry.path().join("status")).is_ok_and(|status| status.contains(&mark))
        {
            // Ignore the error: the process has just ended.
            let _ = send_signal(id, Signal::KILL);
        }
    }
    Ok(())
}
