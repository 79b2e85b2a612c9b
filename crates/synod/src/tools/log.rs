//! Recorder of the operations of all clients. It writes the history to a file line by line during the run.

use std::fs::File;
use std::io::LineWriter;
use std::path::Path;
use std::time::Instant;
use synod_check::history::{Call, Handle, Header, History, Nanos, Outcome, Recorder};
use synod_check::{HistoryWriter, InvocationMetadata};

pub struct Log {
    recorder: Recorder,
    file: Option<HistoryWriter<LineWriter<File>>>,
    started: Instant,
    /// First error of writing the file, reported at the end.
    problem: Option<String>,
    succeeded: u64,
    last_error: Option<String>,
}

/// An operation in progress.
#[must_use = "complete the operation, or its outcome stays unknown"]
pub struct Ticket {
    id: u64,
    handle: Handle,
}

impl Log {
    /// Starts a recording. If there is a path, each line is written to that file at once.
    pub fn new(header: Header, path: Option<&Path>) -> Result<Log, String> {
        let file = path.map(|path| {
            let write_error =
                |error: &dyn std::fmt::Display| format!("Cannot write {}: {error}.", path.display());
            let file = File::create(path).map_err(|error| write_error(&error))?;
            HistoryWriter::new(LineWriter::new(file), &header).map_err(|error| write_error(&error))
        });
        Ok(Log {
            file: file.transpose()?,
            recorder: Recorder::new(header),
            started: Instant::now(),
            problem: None,
            succeeded: 0,
            last_error: None,
        })
    }

    /// Counts the time from now on. Nothing must have been recorded yet.
    pub fn restart_clock(&mut self) {
        self.started = Instant::now();
    }

    /// Returns the time since the start of the recording.
    pub fn now(&self) -> Nanos {
        Nanos(self.started.elapsed().as_nanos() as u64)
    }

    /// Records the start of an operation. Must be called before the request is sent.
    pub fn invoke(&mut self, client: &str, node: &str, call: Call) -> Ticket {
        let id = self.recorder.history().operations.len() as u64;
        let time = self.now();
        if let Some(file) = &mut self.file {
            let asked = InvocationMetadata { id, client, node: Some(node), session: None, time: Some(time) };
            let written = file.invoke(&asked, &call);
            self.keep_problem(written);
        }
        Ticket { id, handle: self.recorder.invoke_on(time, client, node, call) }
    }

    /// Records the outcome of an operation, after its answer or its timeout.
    pub fn complete(&mut self, ticket: Ticket, outcome: Outcome) {
        let time = self.now();
        if let Some(file) = &mut self.file {
            let written = file.complete(ticket.id, Some(time), &outcome);
            self.keep_problem(written);
        }
        match &outcome {
            Outcome::Ok(_) => self.succeeded += 1,
            Outcome::Fail { error } | Outcome::Unknown { error } => self.last_error.clone_from(error),
        }
        self.recorder.complete(time, ticket.handle, outcome);
    }

    /// Records an event other than an operation, such as a fault.
    pub fn note(&mut self, text: &str) {
        let time = self.now();
        if let Some(file) = &mut self.file {
            let written = file.note(Some(time), text, None, &serde_json::Map::new());
            self.keep_problem(written);
        }
        self.recorder.note(time, text);
    }

    fn keep_problem(&mut self, written: Result<(), synod_check::Error>) {
        if let Err(error) = written {
            self.problem.get_or_insert(format!("the history cannot be written: {error}"));
        }
    }

    pub fn so_far(&self) -> &History {
        self.recorder.history()
    }

    /// Returns the number of operations that have succeeded.
    pub fn succeeded(&self) -> u64 {
        self.succeeded
    }

    /// Returns the first error of writing the file.
    pub fn problem(&self) -> Option<&String> {
        self.problem.as_ref()
    }

    /// Returns the recorded history. Fails if the file could not be written, or if no operation succeeded.
    pub fn history(&self) -> Result<History, String> {
        match (&self.problem, self.succeeded, &self.last_error) {
            (Some(problem), ..) => Err(problem.clone()),
            (None, 0, Some(error)) => Err(format!("No operation succeeded. The last error: {error}.")),
            (None, 0, None) => Err("No operation ended in time. Use a longer --for.".into()),
            (None, ..) => Ok(self.recorder.history().clone()),
        }
    }
}
