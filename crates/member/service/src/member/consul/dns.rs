//! DNS lookups, and a cache of the records of large services.
//!
//! Answers have a TTL of 0, so clients repeat their queries. A cached entry is current for as long as its
//! service has the same index, which every change raises. After a change, only the instances that it concerns
//! are read again. A job does that at once, so changes do not pile up until the next query.

use super::reads::LocalRead;
use super::{Config, Response, fetch_state, respond};
use crate::member::{self, Call, CatchUp, Check, Context, Job, Policy, Rejection};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Poll, ready};
use synod_auth::{Access, Route};
use synod_consul::dns::{Directory, ROUTE, Records};
use synod_consul::{Changes, Index, Limits, Query, WaiterId, Waiters};

/// Number of instances from which a service is cached.
const INSTANCES_MIN: usize = 16;
/// Ratio of the largest list to the maximum size of the cache. At that size it is emptied.
const CACHE_DIVISOR: u64 = 2;
/// Maximum number of instances and checks that are read to update an entry. With more, the next query
/// lets the reader threads read the whole service.
const UPDATED_RECORDS_MAX: u64 = 512;
/// Maximum size of these records, in bytes.
const UPDATED_BYTES_MAX: u64 = 2 << 20;
/// Size of an entry without its records, in bytes. A name in DNS has at most 255.
const ENTRY_BYTES: usize = 512;

/// A service and a tag.
type Name = (String, Option<String>);

#[derive(Default)]
pub(super) struct Cache {
    entries: BTreeMap<Name, Entry>,
    bytes: usize,
    waiters: Waiters<Name>,
    /// The entries whose waiter was woken, the oldest first.
    outdated: BTreeSet<(Index, Name)>,
}

struct Entry {
    directory: Directory,
    /// Index of the service.
    index: Index,
    /// An index of the state at which the entry was current.
    current_at: Index,
    /// `None` without records. Anybody can invent tags, and their entries must not slow down changes.
    waiter: Option<WaiterId>,
}

/// The job that updates outdated entries, one in each run.
pub(super) struct Updater;

pub(super) struct Lookup {
    query: Query,
    tag: Option<String>,
    local: LocalRead,
}

impl Lookup {
    pub(super) fn new(query: Query, tag: Option<String>) -> Lookup {
        Lookup { local: LocalRead::new(&query), query, tag }
    }

    fn name(&self) -> Option<Name> {
        let Query::Health(service) = &self.query else { return None };
        Some((service.clone(), self.tag.clone()))
    }
}

impl Call for Lookup {
    /// Anybody can send packets with a forged address, so a denial must cause neither a barrier nor an audit
    /// entry.
    fn policy(&self, cx: &Context<'_>) -> Policy {
        let route = if cx.is_locked_out() { Route { access: Access::Open, ..ROUTE } } else { ROUTE };
        Policy { check: Check::PerMessage, catch_up: CatchUp::Never, ..Policy::read(route) }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let config = &cx.config.consul;
        // Only the query of a remote agent has a login.
        let permitted = cx.check(|users, user| self.query.permit(users, user.or(config.dns_user.as_deref())));
        if permitted.is_err() || cx.is_locked_out() {
            return respond(Response::DnsDenied);
        }

        let name = self.name();
        if let Some(name) = &name
            && let Some(records) = ready!(cached(cx, name))?
        {
            return respond(Response::Records(Ok(records)));
        }

        let answer = ready!(self.local.poll(cx, &self.query, None))?.expect("only blocking queries get none");
        let items = match &answer.result {
            Ok(items) => items,
            Err(refusal) => return respond(Response::Records(Err(refusal.clone()))),
        };
        let directory = Directory::new(items, self.tag.as_deref(), &config.datacenter);
        let records = directory.records();
        if let Some((name, index)) = name.zip(answer.index).filter(|_| items.len() >= INSTANCES_MIN) {
            let entry = Entry { directory, index, current_at: index, waiter: None };
            cx.services.consul.names.insert(name, entry, config);
        }
        respond(Response::Records(Ok(records)))
    }

    fn close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.local.leave(cx);
        Poll::Ready(())
    }
}

impl Job for Updater {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // A query may have updated the entry for which the job is fetching.
        ready!(cx.fetched());
        let Some((_, name)) = cx.services.consul.names.outdated.first().cloned() else {
            return Poll::Pending;
        };
        if ready!(cached(cx, &name)).is_err() {
            cx.services.consul.names.remove(&name);
        }
        if cx.services.consul.names.outdated.is_empty() { Poll::Pending } else { cx.yield_now() }
    }
}

/// Updates an entry, and returns its records. Returns `None` if the whole service must be read.
fn cached(cx: &mut Context<'_>, name: &Name) -> Poll<Result<Option<Arc<Records>>, Rejection>> {
    let Some(&Entry { index: old, current_at, .. }) = cx.services.consul.names.entries.get(name) else {
        return Poll::Ready(Ok(None));
    };
    let query = Query::Health(name.0.clone());
    let limits =
        Limits { records_max: UPDATED_RECORDS_MAX, bytes_max: UPDATED_BYTES_MAX, ..Limits::default() };
    let (index, changes) = ready!(fetch_state(cx, |consul| {
        Ok(match consul.catalog_index(&query)? {
            index if index == old => (index, Some(Vec::new())),
            index => (index, consul.changed_instances(&name.0, current_at, limits)?),
        })
    }))?;

    let entry = cx.services.consul.names.remove(name);
    let Some((mut entry, changes)) = entry.zip(changes) else { return Poll::Ready(Ok(None)) };
    entry.directory.update(changes);
    let records = entry.directory.records();
    let entry = Entry { index, current_at: cx.state().consul().index(), ..entry };
    cx.services.consul.names.insert(name.clone(), entry, &cx.config.consul);
    Poll::Ready(Ok(Some(records)))
}

impl Cache {
    /// Returns true if the [`Updater`] has new work.
    pub(super) fn on_changes(&mut self, changes: &Changes) -> bool {
        let woken = self.waiters.wake(changes);
        let has_work = !woken.is_empty();
        self.outdated.extend(woken.into_iter().map(|name| (self.entries[&name].current_at, name)));
        has_work
    }

    fn insert(&mut self, name: Name, mut entry: Entry, config: &Config) {
        self.remove(&name);
        let bytes = ENTRY_BYTES + entry.directory.bytes();
        if (self.bytes + bytes) as u64 > config.list_bytes_max / CACHE_DIVISOR {
            *self = Cache::default();
        }
        self.bytes += bytes;
        let has_records = !entry.directory.records().targets.is_empty();
        entry.waiter = has_records.then(|| self.waiters.insert(&Query::Health(name.0.clone()), name.clone()));
        self.entries.insert(name, entry);
    }

    fn remove(&mut self, name: &Name) -> Option<Entry> {
        let entry = self.entries.remove(name)?;
        self.bytes -= ENTRY_BYTES + entry.directory.bytes();
        if entry.waiter.as_ref().is_some_and(|waiter| self.waiters.remove(waiter).is_none()) {
            self.outdated.remove(&(entry.current_at, name.clone()));
        }
        Some(entry)
    }
}
