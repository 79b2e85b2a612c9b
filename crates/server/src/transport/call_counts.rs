//! Numbers of gRPC calls for each method and status code, for metrics.

use litemap::LiteMap;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use synod_etcd::Code;

/// Names of the status codes, in the order of their numbers. These are the names that gRPC's libraries for
/// Prometheus use.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Calls of all methods since the start of the member.
#[derive(Default)]
pub(crate) struct CallCounts(RefCell<LiteMap<Box<str>, Rc<MethodCounts>>>);

/// Calls of one method.
#[derive(Default)]
pub(crate) struct MethodCounts {
    started: Cell<u64>,
    /// Numbers of ended calls, by the number of their status code.
    ended: [Cell<u64>; CODES.len()],
}

impl MethodCounts {
    /// Number of calls that have started.
    pub(crate) fn started(&self) -> u64 {
        self.started.get()
    }

    /// Returns the status codes with which calls have ended, and the numbers of these calls.
    pub(crate) fn ended(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let all = CODES.into_iter().zip(self.ended.iter().map(Cell::get));
        all.filter(|(_, calls)| *calls > 0)
    }
}

impl CallCounts {
    /// Counts a call that starts. `path` is the path of a known method, so the number of paths is bounded.
    pub(super) fn start(&self, path: &str) -> CountedCall {
        let known = self.0.borrow().get(path).cloned();
        let method = known.unwrap_or_else(|| Rc::clone(self.0.borrow_mut().entry(path.into()).or_default()));
        method.started.set(method.started.get() + 1);
        CountedCall { method, code: Some(Code::Cancelled) }
    }

    /// Calls `visit` with the path and the counts of each method that was called.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&str, &MethodCounts)) {
        for (path, method) in &*self.0.borrow() {
            visit(path, method);
        }
    }
}

/// A call in progress. It ends when this value is dropped.
pub(super) struct CountedCall {
    method: Rc<MethodCounts>,
    code: Option<Code>,
}

impl CountedCall {
    /// Sets the status of the response, `None` after a success. Without it, the call counts as cancelled.
    pub(super) fn set_status(&mut self, code: Option<Code>) {
        self.code = code;
    }
}

impl Drop for CountedCall {
    fn drop(&mut self) {
        let ended = &self.method.ended[self.code.map_or(0, |code| usize::from(code.number()))];
        ended.set(ended.get() + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_counted_by_method_and_status() {
        let calls = CallCounts::default();
        for status in [None, None, Some(Code::Unauthenticated)] {
            calls.start("/kv/Put").set_status(status);
        }
        drop(calls.start("/kv/Range"));
        let open = calls.start("/kv/Range");
        let mut seen = Vec::new();
        calls.for_each(|path, method| {
            seen.push((path.to_owned(), method.started(), method.ended().collect::<Vec<_>>()));
        });
        drop(open);
        let expected = [
            ("/kv/Put".to_owned(), 3, vec![("OK", 2), ("Unauthenticated", 1)]),
            ("/kv/Range".to_owned(), 2, vec![("Canceled", 1)]),
        ];
        assert_eq!(seen, expected);
    }
}
