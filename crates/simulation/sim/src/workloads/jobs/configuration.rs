//! A setting, and two clients that wait for its changes: one by its key, and one by its prefix.
//!
//! The administrator writes the next value only when both have seen the last one. So no later change can hide
//! a missed one, which would leave a watcher waiting until its read times out.

use super::{MS, Next, WATCH_ACROSS_GROUPS, WATCH_WOKEN, owner, read};
use crate::cluster::Cluster;
use crate::workloads::Violation;
use crate::workloads::http::{Answer, Request};
use synod_api::keyspaces::{Write, Written};
use synod_keyspaces::{DEFAULT_NAME, Version};

const KEY: &str = "config/b";
const WATCHED: [&str; 2] = [KEY, "config/"];
/// Time without faults after which a watcher must have seen a value. Its read waits longer.
const WAKE_MAX: u64 = 40_000 * MS;

#[derive(Default)]
pub(super) struct Configuration {
    /// The last value that was sent.
    value: u64,
    is_writing: bool,
    /// Time of the last response to a write.
    written_at: u64,
    watchers: [Watcher; 2],
}

#[derive(Default)]
struct Watcher {
    value: u64,
    version: Option<Version>,
}

impl Configuration {
    pub(super) fn write(&mut self, cluster: &Cluster<'_>) -> Next {
        if cluster.has_faults() && self.open_work().is_none() {
            self.value += 1;
            self.is_writing = true;
        }
        if !self.is_writing {
            return Next::Pause;
        }
        let write = Write { key: Some(KEY.into()), ..Write::put(self.value.to_string()) };
        Next::Send(Request::write(DEFAULT_NAME, vec![write]).with_key(Some(format!("config-{}", self.value))))
    }

    pub(super) fn on_written(&mut self, cluster: &Cluster<'_>, answer: &Answer) -> Result<(), Violation> {
        self.written_at = cluster.run.now;
        match answer.code() {
            // The abort is stored under the idempotency key, so the next attempt needs another value.
            Some("locked") => self.value += 1,
            _ => self.is_writing &= answer.body::<Written>().is_none(),
        }
        Ok(())
    }

    pub(super) fn watch(&self, cluster: &Cluster<'_>, number: usize) -> Next {
        let Watcher { value, version } = self.watchers[number];
        if value == self.value && !cluster.has_faults() {
            Next::Pause
        } else {
            read(WATCHED[number], version)
        }
    }

    pub(super) fn on_read(
        &mut self,
        cluster: &mut Cluster<'_>,
        number: usize,
        member: Option<u8>,
        answer: &Answer,
    ) -> Result<(), Violation> {
        let Some(page) = answer.page() else { return Ok(()) };
        let value = page.pairs.first().map_or(Ok(0), |(_, value)| String::from_utf8_lossy(value).parse());
        let watcher = &mut self.watchers[number];
        let value = value.expect("only numbers are written");
        if value > watcher.value && watcher.version.is_some() {
            let group = member.map(|member| u64::from(cluster.node(member).group) + 1);
            let is_remote = group != Some(owner(cluster, KEY).0);
            cluster.run.reach(if is_remote { WATCH_ACROSS_GROUPS } else { WATCH_WOKEN });
            let delay = cluster.run.now.saturating_sub(self.written_at.max(cluster.faults_end));
            if delay > WAKE_MAX {
                return Err((
                    "a change wakes a waiting read",
                    format!("{value} is seen after {} ms", delay / MS),
                ));
            }
        }
        if value < watcher.value && page.version >= watcher.version {
            return Err(("a later version has no older value", format!("{value} follows {}", watcher.value)));
        }
        *watcher = Watcher { value, version: page.version };
        Ok(())
    }

    pub(super) fn open_work(&self) -> Option<String> {
        let behind = self.watchers.iter().position(|watcher| watcher.value != self.value);
        let missed =
            |number: usize| format!("the watcher of {} has not seen {}", WATCHED[number], self.value);
        self.is_writing.then(|| "the setting is not written".to_owned()).or(behind.map(missed))
    }
}
