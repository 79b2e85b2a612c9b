//! Numbers and durations of gRPC calls for each method and status code, for metrics.

use super::limit_counts::LimitCounts;
use super::metered::Traffic;
use litemap::LiteMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;
use synod_etcd::{Code, Refusal};
use synod_runtime::metrics::Histogram;
use synod_runtime::task::lock;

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
pub(crate) struct CallCounts {
    methods: Mutex<LiteMap<Box<str>, Arc<Mutex<MethodCounts>>>>,
    pub(crate) traffic: Traffic,
    pub(crate) limits: Arc<LimitCounts>,
}

/// Calls of one method.
#[derive(Default)]
pub(crate) struct MethodCounts {
    started: u64,
    /// Numbers of ended calls, by the number of their status code.
    ended: [u64; CODES.len()],
    pub(crate) durations: Histogram,
}

impl MethodCounts {
    /// Number of calls that have started.
    pub(crate) fn started(&self) -> u64 {
        self.started
    }

    /// Returns the status codes with which calls have ended, and the numbers of these calls. `OK` is always
    /// among them, because dashboards subtract the ended calls from the started ones.
    pub(crate) fn ended(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let all = CODES.into_iter().zip(self.ended);
        all.filter(|(code, calls)| *calls > 0 || *code == CODES[0])
    }
}

impl CallCounts {
    /// Counts a call that starts. `path` is the path of a known method, so the number of paths is bounded.
    pub(super) fn start(&self, path: &str) -> CountedCall {
        let known = lock(&self.methods).get(path).cloned();
        let method = known.unwrap_or_else(|| Arc::clone(lock(&self.methods).entry(path.into()).or_default()));
        lock(&method).started += 1;
        CountedCall {
            method,
            limits: Arc::clone(&self.limits),
            code: Some(Code::Cancelled),
            begun: Instant::now(),
        }
    }

    /// Calls `visit` with the path and the counts of each method that was called.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&str, &MethodCounts)) {
        for (path, method) in &*lock(&self.methods) {
            visit(path, &lock(method));
        }
    }
}

/// A call in progress. It ends when this value is dropped.
pub(super) struct CountedCall {
    method: Arc<Mutex<MethodCounts>>,
    limits: Arc<LimitCounts>,
    code: Option<Code>,
    begun: Instant,
}

impl CountedCall {
    /// Sets the status of the response, `None` after a success. Without it, the call counts as cancelled.
    pub(super) fn set_status(&mut self, code: Option<Code>) {
        self.code = code;
    }

    /// Sets the status of a refused call, and counts the limit that it has reached.
    pub(super) fn set_refusal(&mut self, refusal: &Refusal) {
        self.set_status(Some(refusal.code));
        self.limits.note(refusal);
    }
}

impl Drop for CountedCall {
    fn drop(&mut self) {
        let mut method = lock(&self.method);
        method.ended[self.code.map_or(0, |code| usize::from(code.number()))] += 1;
        method.durations.observe(self.begun.elapsed());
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
            ("/kv/Range".to_owned(), 2, vec![("OK", 0), ("Canceled", 1)]),
        ];
        assert_eq!(seen, expected);
    }
}
