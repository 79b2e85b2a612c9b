//! Clients that write a key with a time to live, renew it a few times, and then wait until it is gone.

use super::{KEY_EXPIRED, KEY_EXPIRED_AFTER_MOVE, KEY_RENEWED, Next, owner, read};
use crate::cluster::Cluster;
use crate::workloads::clocks::are_misleading;
use crate::workloads::http::{Answer, Request};
use crate::workloads::{MS, Violation};
use synod_api::keyspaces::{Condition, Write, Written};
use synod_keyspaces::{DEFAULT_NAME, GroupId, Version};
use synod_protocols::Rng;

const PREFIXES: [&str; 2] = ["lease/a", "lease/b"];
const VALUE: &str = "alive";

#[derive(Default)]
pub(super) struct Heartbeats {
    holders: [Option<Holder>; 2],
    /// Number of keys and writes so far.
    count: u64,
}

struct Holder {
    key: String,
    ttl: u64,
    writes_left: u64,
    /// The write without an outcome, and the time of its first attempt.
    pending: Option<(Request, u64)>,
    /// Time of the first attempt of the last acknowledged write.
    written: Option<u64>,
    /// Version of the last read.
    version: Option<Version>,
    first_owner: GroupId,
}

impl Heartbeats {
    pub(super) fn next(&mut self, cluster: &Cluster<'_>, number: usize, rng: &mut Rng) -> Next {
        self.count += 1;
        if self.holders[number].is_none() && cluster.has_faults() {
            let key = format!("{}{}", PREFIXES[number], self.count);
            self.holders[number] = Some(Holder {
                first_owner: owner(cluster, &key),
                key,
                ttl: rng.between(100, 900) * MS,
                writes_left: rng.between(1, 6),
                pending: None,
                written: None,
                version: None,
            });
        }
        let Some(holder) = &mut self.holders[number] else { return Next::Pause };

        let now = cluster.run.now;
        if let Some((request, _)) = &holder.pending {
            return Next::Send(request.clone());
        }
        if holder.written.is_some() && (holder.writes_left == 0 || !cluster.has_faults()) {
            return read(&holder.key, holder.version);
        }
        if holder.written.is_some_and(|written| now < written + holder.ttl / 2) {
            return Next::Pause;
        }
        let write = Write {
            key: Some(holder.key.as_str().into()),
            ttl_ms: Some(holder.ttl / MS),
            condition: holder.written.map(|_| Condition { value: Some(VALUE.into()) }),
            ..Write::put(VALUE)
        };
        let request =
            Request::write(DEFAULT_NAME, vec![write]).with_key(Some(format!("beat-{}", self.count)));
        holder.pending = Some((request.clone(), now));
        Next::Send(request)
    }

    pub(super) fn on_answer(
        &mut self,
        cluster: &mut Cluster<'_>,
        number: usize,
        answer: &Answer,
    ) -> Result<(), Violation> {
        let holder = self.holders[number].as_mut().expect("it has sent the request");
        let is_gone = match (answer.page(), answer.code()) {
            (Some(page), _) => {
                holder.version = page.version;
                page.pairs.is_empty()
            }
            (_, Some("locked")) => {
                holder.pending = None;
                false
            }
            (_, code) => code == Some("precondition"),
        };
        if answer.body::<Written>().is_some() {
            if holder.written.is_some() {
                cluster.run.reach(KEY_RENEWED);
            }
            holder.written = holder.pending.take().map(|(_, sent)| sent);
            holder.writes_left -= 1;
        }
        let Some(holder) = self.holders[number].take_if(|_| is_gone) else { return Ok(()) };

        let has_moved = owner(cluster, &holder.key) != holder.first_owner;
        cluster.run.reach(if has_moved { KEY_EXPIRED_AFTER_MOVE } else { KEY_EXPIRED });
        let written = holder.written.expect("only a written key is read or renewed");
        let lasted = cluster.run.lease_time.passed_in_any_group(written, cluster.run.now);
        // With misleading clocks, a read across groups may precede the write.
        let may_be_stale = holder.pending.is_none() && are_misleading(cluster.run.script);
        if lasted < holder.ttl && !may_be_stale {
            let why = format!("{} is gone after {} of {} ms", holder.key, lasted / MS, holder.ttl / MS);
            return Err(("a key does not expire early", why));
        }
        Ok(())
    }

    pub(super) fn open_work(&self) -> Option<String> {
        self.holders.iter().flatten().next().map(|holder| format!("{} has not expired", holder.key))
    }
}
