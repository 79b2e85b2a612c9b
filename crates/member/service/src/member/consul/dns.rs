//! DNS lookups, and a cache of the records of large services.
//!
//! Answers have a TTL of 0, so clients repeat their queries. A cached entry is current for as long as its
//! service has the same index, which every change raises.

use super::reads::LocalRead;
use super::{Response, fetch_state, respond};
use crate::member::{self, Call, CatchUp, Check, Context, Policy, Rejection};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, ready};
use synod_auth::{Access, Route};
use synod_consul::dns::{ROUTE, Records};
use synod_consul::{Index, Query};

/// Number of instances from which a service is cached.
const INSTANCES_MIN: usize = 16;
/// Maximum size of the cache, in bytes, unless it has only one entry. At that size it is emptied.
const CACHE_BYTES_MAX: usize = 4 << 20;
/// Size of an entry without its records, in bytes. A name in DNS has at most 255.
const ENTRY_BYTES: usize = 512;

/// A service and a tag.
type Name = (String, Option<String>);

#[derive(Default)]
pub(super) struct Cache {
    entries: BTreeMap<Name, (Index, Arc<Records>)>,
    bytes: usize,
}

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
        let cached = name.as_ref().and_then(|name| cx.services.consul.names.entries.get(name)).cloned();
        if let Some((index, records)) = cached
            && ready!(fetch_state(cx, |consul| consul.catalog_index(&self.query)))? == index
        {
            return respond(Response::Records(Ok(records)));
        }

        let answer = ready!(self.local.poll(cx, &self.query, None))?.expect("only blocking queries get none");
        let items = match &answer.result {
            Ok(items) => items,
            Err(refusal) => return respond(Response::Records(Err(refusal.clone()))),
        };
        let records = Arc::new(Records::of(items, self.tag.as_deref(), &config.datacenter));
        if let Some((name, index)) = name.zip(answer.index).filter(|_| items.len() >= INSTANCES_MIN) {
            cx.services.consul.names.insert(name, index, Arc::clone(&records));
        }
        respond(Response::Records(Ok(records)))
    }

    fn close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.local.leave(cx);
        Poll::Ready(())
    }
}

impl Cache {
    fn insert(&mut self, name: Name, index: Index, records: Arc<Records>) {
        if let Some((_, old)) = self.entries.remove(&name) {
            self.bytes -= ENTRY_BYTES + old.bytes();
        }
        let bytes = ENTRY_BYTES + records.bytes();
        if self.bytes + bytes > CACHE_BYTES_MAX {
            *self = Cache::default();
        }
        self.bytes += bytes;
        self.entries.insert(name, (index, records));
    }
}
