//! The user's own command, which injects faults during the load.

use super::log::Log;
use rustix::process::{Pid, Signal, kill_process_group};
use std::cell::RefCell;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::watch;

/// Maximum number of notes taken from the command's output. The rest is read and dropped.
const NOTES_MAX: usize = 1_000;
/// Maximum length of a note in bytes.
const NOTE_BYTES_MAX: usize = 200;
/// Exit codes of a shell that did not find a command, or could not execute it.
const NOT_RUN: [i32; 2] = [126, 127];
/// Time that the command has to end after each signal.
const GRACE: Duration = Duration::from_secs(2);

/// Waits, runs the command in a process group of its own, and stops it when the load ends. The history notes
/// the start of the command, each line that it prints, and its end. Fails if the shell cannot run the
/// command. Returns a reason if the command may not have injected its faults.
pub async fn run(
    command: String,
    endpoints: String,
    wait: Duration,
    mut stop: watch::Receiver<bool>,
    log: Rc<RefCell<Log>>,
) -> Result<Option<String>, String> {
    if tokio::time::timeout(wait, stop.wait_for(|stop| *stop)).await.is_ok() {
        return Ok(Some("the load ended before the nemesis began. Let the probe run longer".into()));
    }
    log.borrow_mut().note(&cut(&format!("nemesis begins: {command}")));
    let child = Command::new("sh")
        .args(["-c", &command])
        .env("SYNOD_ENDPOINTS", endpoints)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true)
        .spawn();
    let mut child = child.map_err(|error| format!("Cannot start `sh` for the nemesis: {error}."))?;
    let ended = tokio::select! {
        status = follow(&mut child, &log) => Some(status),
        _ = stop.wait_for(|stop| *stop) => None,
    };
    let (words, has_failed) = match ended {
        Some(Ok(status)) if status.success() => ("nemesis ends".into(), false),
        Some(Ok(status)) if status.code().is_some_and(|code| NOT_RUN.contains(&code)) => {
            return Err(format!(
                "The nemesis `{command}` could not run: `sh` did not find or execute a command."
            ));
        }
        Some(Ok(status)) => (format!("nemesis ends with {status}"), true),
        Some(Err(error)) => (format!("nemesis is lost: {error}"), true),
        None => {
            end(&mut child).await;
            ("nemesis stopped: the load has ended".into(), false)
        }
    };
    log.borrow_mut().note(&words);
    Ok(has_failed.then(|| format!("the faults may be missing ({words}). Correct the command of --nemesis")))
}

/// Notes each line that the command prints, until it ends.
async fn follow(child: &mut Child, log: &RefCell<Log>) -> io::Result<ExitStatus> {
    let mut output = BufReader::new(child.stdout.take().expect("standard output is a pipe"));
    let (mut line, mut noted) = (Vec::new(), 0);
    while let Ok(1..) = (&mut output).take(NOTE_BYTES_MAX as u64).read_until(b'\n', &mut line).await {
        let text = cut(String::from_utf8_lossy(&line).trim());
        if noted < NOTES_MAX && !text.is_empty() {
            log.borrow_mut().note(&text);
            noted += 1;
        }
        line.clear();
    }
    child.wait().await
}

/// Stops the command's process group with SIGTERM, and with SIGKILL if the command does not end in time.
async fn end(child: &mut Child) {
    let group = child.id().and_then(|id| Pid::from_raw(id as i32));
    for signal in [Signal::TERM, Signal::KILL] {
        if let Some(group) = group {
            let _ = kill_process_group(group, signal);
        }
        if tokio::time::timeout(GRACE, child.wait()).await.is_ok() {
            return;
        }
    }
}

fn cut(text: &str) -> String {
    text.chars().take(NOTE_BYTES_MAX).collect()
}
