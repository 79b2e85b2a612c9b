//! The program of `synod lock run`, which runs only while its lock is certainly held.

use crate::common::failure::{Done, Failure};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use synod_client::{Lock, Standing};
use synod_launcher::{Job, JobEvent};

/// Runs a command until its whole process group has ended. In jeopardy, the processes are suspended. Their
/// end counts only once the lease is known to have lasted until then.
pub async fn supervise(command: &[String], lock: &Lock) -> Result<ExitStatus, Failure> {
    let (program, arguments) = command.split_first().expect("clap requires a command");
    let mut job = Job::new().await.map_err(|error| {
        Failure::Usage(format!(
            "Cannot start the guard process ({error}), so `{program}` was not run. Check the limit of \
             processes, and on Linux that /proc is mounted."
        ))
    })?;
    let mut standing = tokio::select! {
        biased;
        // Without a command, the only event is a request to stop.
        _ = job.next() => return Err(stopped()),
        standing = lock.changed(Standing::Jeopardy) => standing,
    };
    if standing == Standing::Expired {
        return Err(Failure::Unreachable("The lease ended before the command was run. Try again.".into()));
    }
    let token = lock.fencing_token().to_string();
    let variables = [("SYNOD_SEQUENCER", lock.sequencer()), ("SYNOD_FENCING_TOKEN", &token)];
    job.start(Command::new(program).args(arguments).envs(variables))
        .map_err(|error| Failure::Usage(format!("Cannot run `{program}`: {error}.")))?;

    let lost = |why| Failure::Unreachable(format!("Cannot wait for `{program}` ({why}), so it was killed."));
    while standing != Standing::Expired {
        let event = tokio::select! {
            biased;
            _ = lock.changed(standing) => None,
            event = job.next() => Some(event.map_err(lost)?),
        };
        let before = std::mem::replace(&mut standing, lock.standing());
        match (event, standing) {
            (Some(JobEvent::Ended(status)), Standing::Safe) => return Ok(status),
            (Some(JobEvent::Lingering), _) => report_lingering(program),
            (Some(JobEvent::Continued), Standing::Safe) if before == standing => job.resume(),
            (Some(JobEvent::AskedToStop), Standing::Safe) => job.terminate(),
            (Some(JobEvent::AskedToStop), _) => standing = Standing::Expired,
            _ => {}
        }
        if standing != before {
            enter(standing, &mut job, program);
        }
    }
    while !matches!(job.next().await.map_err(lost)?, JobEvent::Ended(_)) {
        // Ctrl-Z may have suspended the job again. `enter` has reported the error.
        let _ = job.kill();
    }
    Err(Failure::Unreachable(format!(
        "The lease has expired or could not be renewed, so `{program}` was killed. Others may have taken \
         over: check its work before you run it again."
    )))
}

/// Returns the failure of a process that was stopped while it waited.
pub fn stopped() -> Failure {
    Failure::No("Stopped before the command was run.".to_owned())
}

/// Returns the exit code as a shell does: 128 and the signal, if a signal has ended the program.
pub fn exit(status: ExitStatus) -> Done {
    match status.code().or_else(|| status.signal().map(|signal| 128 + signal)) {
        Some(0) => Ok(()),
        code => Err(Failure::Program(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))),
    }
}

/// Resumes, suspends or kills a program. It writes only while that does not run, because a write may block.
fn enter(standing: Standing, job: &mut Job, program: &str) {
    let signalled = match standing {
        Standing::Safe => {
            eprintln!("Safe: the lease has survived. `{program}` is resumed.");
            return job.resume();
        }
        Standing::Jeopardy => job.suspend(),
        Standing::Expired => job.kill(),
    };
    match signalled {
        Err(why) => eprintln!("Cannot send a signal to `{program}` ({why}). It may still be running."),
        Ok(()) if standing == Standing::Jeopardy => {
            eprintln!("Jeopardy: the lease was not renewed in time. `{program}` is suspended.");
        }
        Ok(()) => {}
    }
}

/// Explains the wait. Another thread writes, because a blocked write must not delay a suspension.
fn report_lingering(program: &str) {
    let text = format!("`{program}` has ended. Waiting for the processes that it has started.");
    // Ignore the error: only the message is missing.
    let _ = std::thread::Builder::new().spawn(move || eprintln!("{text}"));
}
