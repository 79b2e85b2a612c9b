//! Warnings that peers or clients can cause at any rate.

use crate::os::clock;
use crate::task::lock;
use litemap::LiteMap;
use std::sync::Mutex;
use std::time::Duration;
use synod_protocols::{NodeId, Time};

/// Minimum interval between two equal warnings.
const INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of different warnings in an interval. Additional ones are dropped.
const WARNINGS_MAX: usize = 1_000;

/// The recent warnings.
#[derive(Debug, Default)]
pub struct Warnings(Mutex<LiteMap<(NodeId, String), Time>>);

impl Warnings {
    /// Logs a line, unless it was logged about the same peer within a minute. Clients count as peer 0.
    pub fn warn(&self, peer: NodeId, line: String) {
        let now = clock::now();
        let mut recent = lock(&self.0);
        recent.retain(|_, when| now.since(*when) < INTERVAL);
        let key = (peer, line);
        if recent.len() < WARNINGS_MAX && !recent.contains_key(&key) {
            tracing::warn!("{}", key.1);
            recent.insert(key, now);
        }
    }
}
