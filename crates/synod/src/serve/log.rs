//! Log and audit log of `synod serve`: the subscriber for the `tracing` events of its member.

use super::audit_file::AuditFile;
use super::background::Background;
use crate::common::failure::Failure;
use crate::out::escape;
use serde_json::json;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;
use synod_server::{AUDIT_TARGET, Config, LogFormat};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

/// Names of the severities.
const LEVELS: [(Level, &str); 3] = [(Level::ERROR, "error"), (Level::WARN, "warn"), (Level::INFO, "info")];

/// Writes the log messages of a member to standard error, one line each.
pub struct Logger {
    member: String,
    is_json: bool,
    level: Level,
    output: Background,
    /// Number of messages that were not written, because nobody reads standard error.
    lost: AtomicU64,
    audit: Option<Mutex<AuditFile>>,
}

impl Logger {
    /// Opens the log of a member.
    pub fn open(config: &Config) -> Result<Logger, Failure> {
        let audit = config.audit_log.as_deref().map(open_audit).transpose()?;
        Ok(Logger {
            member: config.name.clone(),
            is_json: config.log_format == LogFormat::Json,
            level: config.log_level,
            output: Background::start(io::stderr()),
            lost: AtomicU64::new(0),
            audit: audit.map(Mutex::new),
        })
    }

    /// Makes this the log of the process.
    ///
    /// Nothing of any dependency is logged, because such messages can contain requests and passwords.
    pub fn install(self: &Arc<Self>) {
        let targets = Targets::new().with_targets([("synod", Level::INFO), (AUDIT_TARGET, Level::INFO)]);
        tracing_subscriber::registry().with(targets).with(Events(Arc::clone(self))).init();
    }

    /// Opens the audit log again if it was renamed or deleted.
    pub fn reopen_audit(&self) {
        let Some(file) = &self.audit else { return };
        if let Err(error) = file.lock().unwrap_or_else(PoisonError::into_inner).follow_name() {
            self.log(
                Level::ERROR,
                &format!("cannot reopen the audit log, so the old file stays in use: {error}"),
            );
        }
    }

    /// Writes an event. The severity filters only the log, not the audit log.
    fn write(&self, event: &Event<'_>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        if let Some(file) = self.audit.as_ref().filter(|_| event.metadata().target() == AUDIT_TARGET) {
            self.reopen_audit();
            let written =
                file.lock().unwrap_or_else(PoisonError::into_inner).append(self.audit_line(&fields));
            if let Err(error) = written {
                self.log(Level::ERROR, &format!("cannot write the audit log: {error}"));
            }
        }
        self.log(*event.metadata().level(), fields.get("message").unwrap_or_default());
    }

    fn log(&self, level: Level, text: &str) {
        if level > self.level {
            return;
        }
        // A single write, because several members may share a terminal.
        let mut lines = self.line(level, text);
        let lost = self.lost.swap(0, Ordering::Relaxed);
        if lost > 0 {
            let why = format!("{lost} log messages were lost, because standard error was blocked");
            lines.insert_str(0, &self.line(Level::WARN, &why));
        }
        if self.output.send(lines.into_bytes()).is_err() {
            self.lost.fetch_add(lost + 1, Ordering::Relaxed);
        }
    }

    /// Waits until everything is written, at most for a short time.
    pub fn finish(&self) {
        self.output.finish();
        if let Some(audit) = &self.audit {
            audit.lock().unwrap_or_else(PoisonError::into_inner).finish();
        }
    }

    /// Returns a failure without its text if the text was written to the log.
    pub fn report(&self, failure: Failure) -> Failure {
        self.log(Level::ERROR, failure.text());
        failure.without_text()
    }

    /// True if all output must be JSON.
    pub fn is_json(&self) -> bool {
        self.is_json
    }

    fn line(&self, level: Level, text: &str) -> String {
        let name = LEVELS.iter().find(|(known, _)| *known == level).map_or("", |(_, name)| name);
        let member = &self.member;
        one_line(&match self.is_json {
            true => json!({"time": now(), "level": name, "member": member, "message": text}).to_string(),
            false => format!("{} {:5} {member}: {}", now(), name.to_uppercase(), text.replace('\n', " ")),
        })
    }

    fn audit_line(&self, audit: &Fields) -> String {
        let [client, user, action, target, error] =
            ["client", "user", "action", "target", "error"].map(|name| audit.get(name));
        let mut line = json!({"time": now(), "member": self.member, "client": client,
            "user": user, "action": action, "target": target, "result": error.unwrap_or("ok")});
        if let Some(keys) = audit.get("keys") {
            line["keys"] = json!(keys.parse::<u64>().ok());
            line["began"] = json!(audit.get("began"));
        }
        one_line(&line.to_string())
    }
}

/// Passes events to the log.
struct Events(Arc<Logger>);

impl<S: Subscriber> Layer<S> for Events {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        self.0.write(event);
    }
}

/// The fields of an event, as text.
#[derive(Default)]
struct Fields(BTreeMap<&'static str, String>);

impl Fields {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name(), value.to_owned());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.insert(field.name(), format!("{value:?}"));
    }
}

/// Ends a line. Names and texts of other systems could otherwise forge lines, or control the terminal.
fn one_line(text: &str) -> String {
    escape(text.as_bytes(), &[]) + "\n"
}

/// Returns the time in UTC, as in RFC 3339.
fn now() -> String {
    humantime::format_rfc3339_millis(SystemTime::now()).to_string()
}

fn open_audit(path: &str) -> Result<AuditFile, Failure> {
    AuditFile::open(path)
        .map_err(|error| Failure::Usage(format!("audit-log: {path} cannot be written: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    fn logger(log_format: LogFormat) -> Logger {
        Logger::open(&Config { log_format, ..Config::default() }).expect("no file is opened")
    }

    #[test]
    fn a_line_has_time_severity_and_member() {
        let line = logger(LogFormat::Text).line(Level::WARN, "two\nlines \x1b[31m");
        let (time, rest) = line.split_once(' ').expect("a time");
        assert!(humantime::parse_rfc3339(time).is_ok() && time.len() == 24, "{line}");
        assert_eq!(rest, "WARN  n1: two lines \\x1b[31m\n");
        let line = logger(LogFormat::Json).line(Level::INFO, "two\nlines");
        let parsed: Value = serde_json::from_str(&line).expect("JSON");
        assert_eq!((&parsed["level"], &parsed["message"]), (&json!("info"), &json!("two\nlines")));
        assert_eq!(line.lines().count(), 1);
    }
}
