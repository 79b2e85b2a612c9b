//! The busiest clients and key prefixes of the last seconds, in bounded memory.

use super::Usage;
use super::operation::{Key, Operation};
use super::slow::RECENT_MAX;
use core::net::IpAddr;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;
use synod_api::activity::{Api, Client, ClientLoad, PrefixLoad, Rates, Top};
use synod_protocols::Time;

/// Length of a period. A result covers the current period and the one before.
const PERIOD: Duration = Duration::from_secs(10);
/// Maximum number of clients in a period, and of prefixes. The less busy half is dropped then.
const ROWS_MAX: usize = 512;
/// Maximum number of clients in a result, and of prefixes.
const SHOWN_MAX: usize = 50;
/// Maximum length of a shown user name, in characters. The rest is dropped.
const USER_CHARS_MAX: usize = 100;
/// Estimated work of logging and applying a write, which happens outside its call.
const WRITE_WORK: Duration = Duration::from_micros(10);

/// The sender of a request.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    pub address: Option<IpAddr>,
    pub user: Option<Arc<str>>,
}

#[derive(Default)]
pub(super) struct Rankings {
    previous: Period,
    current: Period,
}

#[derive(Default)]
struct Period {
    /// Number of periods since the origin of the clock.
    number: u64,
    work: Duration,
    clients: BTreeMap<(Api, Source), Row>,
    prefixes: BTreeMap<(Api, Key), Row>,
}

#[derive(Default)]
struct Row {
    usage: Usage,
    /// The operation and prefix that have caused most of the work, if there is such a pair, with its lead
    /// over all others (Boyer and Moore's majority vote).
    typical: Option<(&'static str, Key)>,
    lead: Duration,
}

/// Combines the loads of several members.
pub fn merge(parts: impl IntoIterator<Item = Top>) -> Top {
    let mut top = Top::default();
    for part in parts {
        top.members.extend(part.members);
        top.missing.extend(part.missing);
        top.work += part.work;
        top.clients.extend(part.clients);
        top.prefixes.extend(part.prefixes);
        top.slow.extend(part.slow);
    }

    top.clients.sort_by(|a, b| a.client.cmp(&b.client).then(b.rates.work.total_cmp(&a.rates.work)));
    top.clients.dedup_by(|next, kept| {
        let is_same = next.client == kept.client;
        if is_same {
            add(&mut kept.rates, next.rates);
            kept.members.append(&mut next.members);
            kept.members.sort();
            kept.members.dedup();
        }
        is_same
    });
    top.clients.sort_by(|a, b| b.rates.work.total_cmp(&a.rates.work));
    top.clients.truncate(SHOWN_MAX);

    top.prefixes.sort_by(|a, b| (a.api, &a.prefix).cmp(&(b.api, &b.prefix)));
    top.prefixes.dedup_by(|next, kept| {
        let is_same = next.api == kept.api && next.prefix == kept.prefix;
        if is_same {
            add(&mut kept.rates, next.rates);
        }
        is_same
    });
    top.prefixes.sort_by(|a, b| b.rates.work.total_cmp(&a.rates.work));
    top.prefixes.truncate(SHOWN_MAX);

    top.slow.sort_by_key(|request| request.age_ms);
    top.slow.truncate(RECENT_MAX);
    top
}

impl Source {
    pub(super) fn describe(&self, api: Api) -> Client {
        Client {
            user: self.user.as_deref().unwrap_or_default().escape_debug().take(USER_CHARS_MAX).collect(),
            address: self.address.map(|address| address.to_canonical().to_string()).unwrap_or_default(),
            api,
        }
    }
}

impl Rankings {
    pub(super) fn add(&mut self, now: Time, source: Source, operation: &Operation, mut usage: Usage) {
        let number = period_of(now);
        if number != self.current.number {
            self.previous = mem::replace(&mut self.current, Period { number, ..Period::default() });
        }
        usage.work += WRITE_WORK * usage.writes as u32;
        self.current.work += usage.work;

        let prefix = operation.key.prefix();
        let client = row(&mut self.current.clients, (operation.api, source));
        client.usage += usage;
        client.vote((operation.name, prefix), usage.work);
        if !prefix.as_bytes().is_empty() {
            row(&mut self.current.prefixes, (operation.api, prefix)).usage += usage;
        }
    }

    pub(super) fn top(&self, now: Time, member: &str) -> Top {
        let first = period_of(now).saturating_sub(1);
        let seconds = (now.since(Time::ZERO).as_secs_f64() - (first * PERIOD.as_secs()) as f64).max(1.0);
        let periods = [&self.previous, &self.current].into_iter().filter(|period| period.number >= first);
        merge(periods.map(|period| period.top(seconds, member)))
    }
}

impl Period {
    fn top(&self, seconds: f64, member: &str) -> Top {
        let clients = self.clients.iter().map(|((api, source), row)| ClientLoad {
            client: source.describe(*api),
            members: vec![member.to_owned()],
            operation: row.typical.map(|(name, _)| name.to_owned()).unwrap_or_default(),
            prefix: row.typical.map(|(_, prefix)| prefix.to_string()).unwrap_or_default(),
            rates: rates(row.usage, seconds),
        });
        let prefixes = self.prefixes.iter().map(|((api, prefix), row)| PrefixLoad {
            api: *api,
            prefix: prefix.to_string(),
            rates: rates(row.usage, seconds),
        });
        let work = self.work.as_secs_f64() / seconds;
        Top { work, clients: clients.collect(), prefixes: prefixes.collect(), ..Top::default() }
    }
}

impl Row {
    fn vote(&mut self, request: (&'static str, Key), work: Duration) {
        if self.typical == Some(request) {
            self.lead += work;
            return;
        }
        if work >= self.lead {
            self.typical = Some(request);
        }
        self.lead = self.lead.abs_diff(work);
    }
}

fn row<K: Ord>(rows: &mut BTreeMap<K, Row>, key: K) -> &mut Row {
    if rows.len() >= ROWS_MAX {
        let mut busiest = Vec::from_iter(mem::take(rows));
        busiest.select_nth_unstable_by_key(ROWS_MAX / 2, |(_, row)| Reverse(row.usage.work));
        rows.extend(busiest.into_iter().take(ROWS_MAX / 2));
    }
    rows.entry(key).or_default()
}

fn period_of(time: Time) -> u64 {
    time.since(Time::ZERO).as_secs() / PERIOD.as_secs()
}

fn rates(usage: Usage, seconds: f64) -> Rates {
    Rates {
        reads: usage.reads as f64 / seconds,
        writes: usage.writes as f64 / seconds,
        failures: (usage.failures + usage.refusals) as f64 / seconds,
        bytes: usage.bytes as f64 / seconds,
        work: usage.work.as_secs_f64() / seconds,
    }
}

fn add(sum: &mut Rates, more: Rates) {
    sum.reads += more.reads;
    sum.writes += more.writes;
    sum.failures += more.failures;
    sum.bytes += more.bytes;
    sum.work += more.work;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(rankings: &mut Rankings, ms: u64, user: &str, key: &str) {
        let source = Source { address: None, user: Some(user.into()) };
        let operation = Operation::new(Api::Etcd, "Range", key.as_bytes());
        rankings.add(
            Time::from_millis(ms),
            source,
            &operation,
            Usage { reads: 1, work: WRITE_WORK, ..Usage::default() },
        );
    }

    #[test]
    fn a_busy_client_is_found_among_any_number_of_others() {
        let mut rankings = Rankings::default();
        for other in 0..3_000 {
            read(&mut rankings, 0, &other.to_string(), &format!("{other}/"));
            if other >= 1_000 && other % 20 == 0 {
                read(&mut rankings, 0, "busy", if other % 60 == 40 { "nodes/a" } else { "pods/a" });
            }
        }
        assert!(rankings.current.clients.len().max(rankings.current.prefixes.len()) <= ROWS_MAX);
        let Top { clients, prefixes, .. } = rankings.top(Time::ZERO, "n1");
        assert_eq!(
            [&clients[0].client.user, &clients[0].prefix, &prefixes[0].prefix],
            ["busy", "pods/", "pods/"]
        );
    }

    #[test]
    fn rates_add_up_over_members_and_old_requests_are_forgotten() {
        let mut rankings = Rankings::default();
        (0..35).for_each(|second| read(&mut rankings, second * 1_000, "app", "k"));
        let top = merge(["n1", "n2"].map(|member| rankings.top(Time::from_millis(35_000), member)));
        assert_eq!(top.clients[0].members, ["n1", "n2"]);
        assert!((top.clients[0].rates.reads - 2.0).abs() < 1e-9, "{top:?}");
        assert_eq!(rankings.top(Time::from_millis(50_000), "n1"), Top::default());
    }
}
