//! Log messages of members in this process.

use std::io::{self, Write};
use std::sync::{Arc, LazyLock, Mutex};
use tracing::{Dispatch, Level};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;

/// Calls `start`. The member that it starts adds its messages to `lines`, each after its `name` and a colon.
pub fn logging_to<T>(lines: &Arc<Mutex<Vec<String>>>, name: &str, start: impl FnOnce() -> T) -> T {
    // With only one subscriber, `tracing` disables a message for good if a thread without it is the first
    // there.
    static SECOND: LazyLock<Dispatch> =
        LazyLock::new(|| Dispatch::new(tracing_subscriber::registry().with(Targets::new())));
    LazyLock::force(&SECOND);
    let lines = Arc::clone(lines);
    let name = name.to_owned();
    let only_text = tracing_subscriber::fmt::format::debug_fn(|out, field, value| match field.name() {
        "message" => write!(out, "{value:?}"),
        _ => Ok(()),
    });
    let layer = tracing_subscriber::fmt::layer()
        .without_time()
        .with_level(false)
        .with_target(false)
        .fmt_fields(only_text);
    let layer = layer.with_writer(move || Line(Arc::clone(&lines), name.clone()));
    let ours = Targets::new().with_target("synod", Level::INFO).with_target("audit", Level::INFO);
    tracing::subscriber::with_default(tracing_subscriber::registry().with(ours).with(layer), start)
}

/// Receiver of one message, and the name of its member.
struct Line(Arc<Mutex<Vec<String>>>, String);

impl Write for Line {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        let line = format!("{}: {}", self.1, text.trim().trim_start_matches("member: "));
        self.0.lock().expect("no test panics here").push(line);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
