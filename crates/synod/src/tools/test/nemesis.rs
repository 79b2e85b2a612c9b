//! The user's own command, which injects faults during the load.

use super::load::{Effect, Load};
use super::workload::Endpoint;
use std::io;
use std::process::{Command, ExitStatus};
use std::time::Duration;
use synod_launcher::{Pipes, Process, Signal};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::ChildStdout;

/// Name of the nemesis among the faults.
pub const NAME: &str = "nemesis";
/// Maximum number of notes taken from the command's output. The rest is read and dropped.
const NOTES_MAX: usize = 1_000;
/// Maximum length of a note in bytes.
const NOTE_BYTES_MAX: usize = 200;
/// Exit codes of a shell that did not find a command, or could not execute it.
const NOT_RUN: [i32; 2] = [126, 127];
/// Time that the command has to end its faults after SIGTERM. Then it is killed.
const GRACE: Duration = Duration::from_secs(5);

/// Runs the command from a quarter of the load until its end. The history notes each line that it prints.
/// Returns a reason if the command may not have injected its faults.
pub async fn run(script: Option<&str>, endpoints: &[Endpoint], load: &Load<'_>) -> Option<String> {
    let script = script?;
    if !load.stop.sleep(load.plan.time / 4).await {
        return Some("the load ended before the nemesis began. Use a longer --for".into());
    }
    let addresses: Vec<&str> = endpoints.iter().map(|endpoint| &*endpoint.address).collect();
    let mut command = Command::new("sh");
    command.args(["-c", script]).env("SYNOD_ENDPOINTS", addresses.join(","));
    let band = load.begin_fault(NAME, "");
    let ended = execute(&mut command, load).await;
    load.end_fault(band, Effect::Applied);
    let why = match ended {
        Ok(Some(status)) if status.code().is_some_and(|code| NOT_RUN.contains(&code)) => {
            "`sh` did not find or execute a command".to_owned()
        }
        Ok(status) => {
            let status = status.filter(|status| !status.success())?;
            return Some(format!("the faults may be missing ({status}). Correct the command of --nemesis"));
        }
        Err(error) => error.to_string(),
    };
    Some(load.shared.fatal.get_or_init(|| format!("The nemesis `{script}` could not run: {why}.")).clone())
}

/// Returns the command's exit status, or `None` if it was stopped.
async fn execute(command: &mut Command, load: &Load<'_>) -> io::Result<Option<ExitStatus>> {
    let (mut process, Pipes { input, mut output }) = Process::start_piped(command)?;
    drop(input);
    if let Some(status) = load.stop.unless(follow(&mut process, &mut output, load)).await {
        return status.map(Some);
    }
    // Ignore errors: the command has just ended, or is killed when it is dropped.
    let _ = process.signal(Signal::TERM);
    let _ = tokio::time::timeout(GRACE, follow(&mut process, &mut output, load)).await;
    Ok(None)
}

/// Notes each line that the command prints, until it ends.
async fn follow(
    process: &mut Process,
    output: &mut BufReader<ChildStdout>,
    load: &Load<'_>,
) -> io::Result<ExitStatus> {
    let mut line = Vec::new();
    let mut noted = 0;
    while let Ok(1..) = output.take(NOTE_BYTES_MAX as u64).read_until(b'\n', &mut line).await {
        let text = String::from_utf8_lossy(&line);
        if noted < NOTES_MAX && !text.trim().is_empty() {
            load.note(text.trim());
            noted += 1;
        }
        line.clear();
    }
    process.ended().await
}
