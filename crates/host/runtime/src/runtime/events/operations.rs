//! Client operations on keyspaces, as events: start and result of each.
//!
//! A history can be checked only if it is complete. If an operation is not shown, a `hole` event says so.

use super::Events;
use serde_json::{Value, json};
use std::time::Duration;
use synod_protocols::Time;

/// Maximum number of operations shown in a [`SPAN`], which limits the load on a busy member.
const SHOWN_MAX: u32 = 100;
/// Interval after which the shown operations are counted anew.
const SPAN: Duration = Duration::from_secs(1);

/// Number of operations shown recently.
#[derive(Debug, Default)]
pub(crate) struct Operations {
    /// Number of the latest operation.
    begun: u64,
    span_began: Time,
    in_span: u32,
}

impl Events {
    /// Emits the start of an operation, described by `describe`. Returns its number for
    /// [`Events::operation_ends`], or `None` if it is not shown.
    pub fn operation_begins(&mut self, now: Time, describe: impl FnOnce() -> Value) -> Option<u64> {
        if !self.watched() {
            return None;
        }
        if now.since(self.operations.span_began) >= SPAN {
            (self.operations.span_began, self.operations.in_span) = (now, 0);
        }
        self.operations.in_span += 1;
        if self.operations.in_span > SHOWN_MAX {
            // Once per span is enough: the history stays incomplete until the span ends.
            if self.operations.in_span == SHOWN_MAX + 1 {
                self.hole(now, None, "too many operations to show");
            }
            return None;
        }
        self.operations.begun += 1;
        let number = self.operations.begun;
        self.operation(now, number, "invoke", describe());
        Some(number)
    }

    /// Emits the result of an operation. `phase` is `ok`, `fail` (it had no effect) or `unknown`.
    pub fn operation_ends(&mut self, now: Time, number: u64, phase: &str, result: Value) {
        if self.watched() {
            self.operation(now, number, phase, result);
        }
    }

    fn operation(&mut self, now: Time, number: u64, phase: &str, mut event: Value) {
        let me = self.me.to_string();
        event["k"] = "op".into();
        event["phase"] = phase.into();
        // The page shows one line of operations per member.
        event["c"] = format!("at {me}").into();
        event["node"] = me.into();
        event["o"] = number.into();
        self.emit(now, event);
    }

    /// Reports that keys were changed without being shown as operations. `space` is the keyspace's id, or
    /// `None` for any.
    pub fn hole(&mut self, now: Time, space: Option<u64>, why: &str) {
        if self.watched() {
            self.emit(now, json!({"k": "hole", "n": self.me.to_string(), "id": space, "text": why}));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::NodeId;

    fn received(watcher: &mut tokio::sync::mpsc::Receiver<bytes::Bytes>) -> Vec<Value> {
        let mut events = Vec::new();
        while let Ok(line) = watcher.try_recv() {
            let text = std::str::from_utf8(&line).expect("text").trim();
            events.push(serde_json::from_str(text.strip_prefix("data: ").expect("data")).expect("JSON"));
        }
        events
    }

    #[test]
    fn a_watcher_that_falls_behind_is_reported_and_disconnected() {
        let mut events = Events::new(NodeId(2));
        let (report, reports) = std::sync::mpsc::channel();
        let _unread = events.watch(Time::ZERO, "raft", (1, 2), move || report.send(()).expect("sent"));
        events.note(Time::ZERO, "the second event, after the greeting");
        assert!(events.watched());

        events.note(Time::ZERO, "one too many");
        assert!(!events.watched());
        assert_eq!(reports.try_iter().count(), 1);
    }

    #[test]
    fn operations_above_the_limit_are_reported_as_one_gap() {
        let mut events = Events::new(NodeId(2));
        let second = Time(1_000_000_000);
        assert_eq!(events.operation_begins(second, || unreachable!("nobody watches")), None);
        let mut watcher = events.watch(second, "raft", (1, 4_096), || {}).expect("room");
        let number = events.operation_begins(second, || json!({"f": "get", "key": "x"})).expect("shown");
        events.operation_ends(second, number, "ok", json!({"value": null}));
        let seen = received(&mut watcher);
        assert_eq!(seen[1]["k"], "op");
        assert_eq!(
            (&seen[1]["phase"], &seen[1]["node"], &seen[1]["key"]),
            (&json!("invoke"), &json!("n2"), &json!("x"))
        );
        assert_eq!((&seen[2]["phase"], &seen[2]["o"]), (&json!("ok"), &seen[1]["o"]));
        for _ in 0..3 * SHOWN_MAX {
            events.operation_begins(second, || json!({}));
        }
        let seen = received(&mut watcher);
        assert_eq!(seen.iter().filter(|event| event["k"] == "op").count() as u32, SHOWN_MAX - 1);
        assert_eq!(seen.iter().filter(|event| event["k"] == "hole").count(), 1);
        let later = second + SPAN;
        assert!(events.operation_begins(later, || json!({})).is_some(), "the next span has room");
    }
}
