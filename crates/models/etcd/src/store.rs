//! The state machine: open, apply, commit.

use std::mem;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::auth::Auth;
use crate::budget::{Budget, CommandLimits, DeletionBudget};
use crate::command::{Command, Response};
use crate::counts::CountCache;
use crate::layout::{
    Damage, KEY_BYTES_MAX, LEASES, Meta, Record, Span, Stamp, Version, attached_key, change_key, current_key,
    user_key, version_key,
};
use crate::pins::Pins;
use crate::proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, ResponseHeader,
};
use crate::proto::mvccpb::event::EventType;
use crate::proto::mvccpb::{Event, KeyValue};
use crate::refusal::{Error, Refusal};
use crate::totals::Totals;
use crate::validate::{check_key, check_new_key};
use synod_replica::leases::Leases;
use synod_replica::map::{OrderedMap, Overlay};

/// Size of the recorded changes above which the next command discards them, in bytes.
const RECORDED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Their size above which changes lack the key as it was before, in bytes. Watchers then read the history.
const PREVIOUS_BYTES_MAX: usize = RECORDED_BYTES_MAX / 4;

/// A revision of the store. A store starts at revision 1, and every command that changes something creates
/// the next one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub i64);

impl std::fmt::Display for Revision {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// The replicated key-value store on top of an ordered map.
///
/// Replicas that apply the same commands in the same order return the same responses and have the same state.
/// Reads see applied commands immediately; [`Store::commit`] writes them to the map.
#[derive(Clone, Debug)]
pub struct Store<M> {
    pub(crate) map: Overlay<M>,
    pub(crate) meta: Meta,
    /// Metadata at the last commit to the map.
    committed_meta: Meta,
    pub(crate) pace: Pace,
    pub(crate) pins: Pins,
    pub(crate) counts: CountCache,
    pub(crate) totals: Totals,
    pub(crate) leases: Leases,
    /// Changes since the last [`Store::take_events`]; `None` if they are not recorded.
    pub(crate) events: Option<Vec<Event>>,
    /// Approximate memory of `events`, in bytes.
    recorded_bytes: usize,
    /// True if recorded changes lack the key as it was before. A large value would have to be read for that.
    pub(crate) omits_previous: bool,
    /// Last revision with a recorded change that lacks it nevertheless, because there were too many.
    pub(crate) previous_omitted_at: i64,
    /// True while a command is applied whose response this member drops.
    pub(crate) omits_results: bool,
    /// [Version](synod_replica::versions) of the cluster at the entry that is being applied.
    pub(crate) cluster_version: u8,
    pub(crate) auth: Auth,
    /// Number of keys that were put and deleted since the store was opened.
    written: (u64, u64),
}

/// Speed of the sweep on this replica.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pace {
    /// Number of entries for the sweep that commands have added since the last commit.
    pub(crate) versions: usize,
    /// Number of entries that the next steps have to check.
    pub(crate) due: usize,
    /// True if a commit has made a step since the last [`Store::sweep_if_idle`].
    pub(crate) has_stepped: bool,
}

/// A command in progress: its new revision and its changes so far.
pub(crate) struct Change {
    pub(crate) revision: i64,
    /// Number of key changes so far.
    pub(crate) count: u32,
    pub(crate) returned: Budget,
    pub(crate) deleted: DeletionBudget,
}

impl Change {
    /// Current revision as seen by later operations of the same command.
    pub(crate) fn revision_seen(&self) -> i64 {
        if self.count == 0 { self.revision - 1 } else { self.revision }
    }

    fn next_stamp(&mut self) -> Stamp {
        let stamp = Stamp { main: self.revision, sub: self.count };
        self.count += 1;
        stamp
    }
}

/// An entry of the table of current values that a command is about to delete.
pub(crate) struct Deletion {
    key: Bytes,
    record: Bytes,
    modified: Stamp,
    lease: i64,
}

impl Deletion {
    /// Takes the size of the entry from the budget.
    fn new<E>(key: Bytes, record: Bytes, budget: &mut DeletionBudget) -> Result<Self, Error<E>> {
        let version = Version::decode(&record).map_err(corrupt(CURRENT_VALUES))?;
        budget.spend(&key, version.inline_len())?;
        Ok(Self { key, record, modified: version.modified, lease: version.lease })
    }
}

/// Callback for one stored pair. It can end the scan or return an error.
pub(crate) type VisitPair<'a, E> = &'a mut dyn FnMut(&Bytes, &Bytes) -> Result<ControlFlow<()>, Error<E>>;

/// Callback for a map key with its record. A removed entry has none.
pub(crate) type VisitEntry<'a, T, E> = &'a mut dyn FnMut(&Bytes, Option<&Bytes>) -> Result<T, Error<E>>;

pub(crate) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

pub(crate) fn corrupt<E>(table: &'static str) -> impl Fn(Damage) -> Error<E> {
    move |Damage(what)| Error::Corrupt { table, what }
}

pub(crate) const CURRENT_VALUES: &str = "current values";
pub(crate) const OLD_VERSIONS: &str = "old versions";
pub(crate) const INDEX: &str = "index of changes";

fn stored_meta<M: OrderedMap>(map: &M) -> Result<Meta, Error<M::Error>> {
    let Some(bytes) = map.get(Meta::KEY).map_err(Error::Map)? else { return Ok(Meta::NEW) };
    let mut meta = Meta::decode(&bytes).map_err(corrupt("the store's own numbers"))?;
    // A repair may have copied versions before the cursor from a slower member. The sweep begins again, so
    // that it does not remove their tombstone first.
    if let Some(sweep) = &mut meta.sweep {
        sweep.cursor.clear();
    }
    Ok(meta)
}

impl<M: OrderedMap> Store<M> {
    /// Opens the store in `map`. An empty map is an empty store.
    ///
    /// # Errors
    /// Errors of the map, and [`Error::Corrupt`] if it has invalid data.
    pub fn open(map: M) -> Result<Self, Error<M::Error>> {
        let meta = stored_meta(&map)?;
        let leases = Leases::load(&map, Bytes::from_static(&[LEASES]))?;
        let auth = Auth::load(&map)?;
        Ok(Self::new(Overlay::new(map), meta, leases, auth))
    }

    /// Returns a store for reading keys and history in `view`, which has the same pairs as this store's map.
    pub(crate) fn on<V: OrderedMap>(&self, view: V) -> Store<V> {
        Store::new(self.map.on(view), self.meta.clone(), Leases::default(), Auth::default())
    }

    fn new(map: Overlay<M>, meta: Meta, leases: Leases, auth: Auth) -> Self {
        let committed_meta = meta.clone();
        Self {
            map,
            meta,
            committed_meta,
            pace: Pace::default(),
            pins: Pins::default(),
            counts: CountCache::default(),
            totals: Totals::default(),
            leases,
            events: None,
            recorded_bytes: 0,
            omits_previous: false,
            previous_omitted_at: 0,
            omits_results: false,
            cluster_version: synod_replica::Versions::FIRST,
            auth,
            written: (0, 0),
        }
    }

    /// Applies a committed command. Refusals are part of the replicated semantics: every replica refuses the
    /// same commands, and nothing changes. Only the [past reads](crate::PastReads) of a transaction, which
    /// follow at once, can fail after its change.
    ///
    /// # Errors
    /// [`Error::Refused`] with the reason for the client. After any other error the store must be dropped.
    pub fn apply(&mut self, command: &Command) -> Result<Response, Error<M::Error>> {
        let limits = CommandLimits::default();
        let mut response = self.apply_within(command, limits)?;
        if let (Command::Txn(txn), Response::Txn(response)) = (command, &mut response)
            && let Some(mut reads) = self.begin_past_reads(txn, limits.result_bytes_max, 0)
        {
            while self.prepare_past_part(&mut reads, response, usize::MAX)? {
                self.read_past_part(&mut reads)?;
            }
        }
        Ok(response)
    }

    /// Applies a command with the limits of its entry.
    pub(crate) fn apply_within(
        &mut self,
        command: &Command,
        limits: CommandLimits,
    ) -> Result<Response, Error<M::Error>> {
        if self.recorded_bytes > RECORDED_BYTES_MAX {
            // Watchers notice the gap, and read the history.
            self.take_events();
        }
        match command {
            Command::Put(put) => {
                self.check_lease(put)?;
                let mut change = self.begin_change(limits);
                let response = self.put(put, &mut change)?;
                self.end_change(&change);
                Ok(Response::Put(response))
            }
            Command::DeleteRange(delete) => {
                let mut change = self.begin_change(limits);
                let response = self.delete_range(delete, &mut change)?;
                self.end_change(&change);
                Ok(Response::DeleteRange(response))
            }
            Command::Txn(txn) => {
                self.map.remember_scans(true);
                let result = self.apply_txn(txn, limits);
                self.map.remember_scans(false);
                result.map(Response::Txn)
            }
            Command::Compact(compaction) => self.compact(compaction).map(Response::Compact),
            Command::LeaseGrant(grant) => self.grant_lease(grant).map(Response::LeaseGrant),
            Command::LeaseRevoke(revoke) => {
                self.revoke_lease(revoke, limits.deletion_bytes_max).map(Response::LeaseRevoke)
            }
            Command::LeaseBegin(begin) => Ok(Response::LeaseRevoke(self.begin_lease_term(begin))),
            Command::LeaseExpire(expire) => {
                self.expire_leases(expire, limits.deletion_bytes_max).map(Response::LeaseRevoke)
            }
        }
    }

    /// Refuses a put with a lease that does not exist.
    pub(crate) fn check_lease(&self, put: &PutRequest) -> Result<(), Refusal> {
        match put.lease {
            0 => Ok(()),
            id if self.leases.ttl(id).is_some() => Ok(()),
            _ => Err(Refusal::LEASE_NOT_FOUND),
        }
    }

    /// Begins or ends the recording of changes for [`Store::take_events`]. A new store does not record.
    pub fn record_events(&mut self, records: bool) {
        if records != self.events.is_some() {
            self.events = records.then(Vec::new);
        }
    }

    /// Returns the recorded changes since the last call, in order. Each has the key as it was before, unless
    /// there are [`Watchers`](crate::Watchers) that do not need it, or the changes exceed 16 MiB.
    ///
    /// Changes that arrive with [`Store::replace`] are missing, and so are the earlier ones of more than
    /// 64 MiB. The first revision then shows a gap.
    pub fn take_events(&mut self) -> Vec<Event> {
        self.recorded_bytes = 0;
        self.events.as_mut().map(mem::take).unwrap_or_default()
    }

    /// Returns what [`Store::take_events`] would return, and keeps it.
    pub fn recorded_events(&self) -> &[Event] {
        self.events.as_deref().unwrap_or_default()
    }

    /// Writes everything applied since the last commit to the map atomically.
    /// After a compaction it also removes some unreadable history; see [`Store::is_sweeping`].
    ///
    /// # Errors
    /// Errors of the map. The store must then be dropped, because its state in memory may differ from the
    /// map.
    pub fn commit(&mut self) -> Result<(), Error<M::Error>> {
        self.leases.take_writes().into_writes().for_each(|(key, value)| self.map.write(key, value));
        self.sweep_for_commit()?;
        self.write_pending()
    }

    /// Approximate memory of the writes since the last commit, in bytes.
    pub fn uncommitted_bytes(&self) -> usize {
        self.map.pending_bytes()
    }

    /// True if the map has all changes of keys and revisions.
    pub(crate) fn is_committed(&self) -> bool {
        self.map.pending_len() == 0 && self.meta == self.committed_meta
    }

    /// Writes the pending pairs and the metadata to the map atomically.
    pub(crate) fn write_pending(&mut self) -> Result<(), Error<M::Error>> {
        if self.meta != self.committed_meta {
            self.map.put(Bytes::from_static(Meta::KEY), self.meta.encode());
            self.committed_meta = self.meta.clone();
        }
        self.map.commit().map_err(Error::Map)
    }

    /// Revision of the last change; 1 for a new store.
    pub fn revision(&self) -> Revision {
        Revision(self.meta.revision)
    }

    /// Revision of the last compaction; -1 if there was none, as in etcd.
    pub fn compacted_revision(&self) -> Revision {
        Revision(self.meta.compacted)
    }

    /// Number of existing keys.
    pub fn key_count(&self) -> u64 {
        self.meta.key_count
    }

    /// Returns the number of puts and of deleted keys since the store was opened, for metrics. Includes
    /// transactions that were rolled back.
    pub fn written(&self) -> (u64, u64) {
        self.written
    }

    /// Returns the map, without uncommitted changes.
    pub fn map(&self) -> &M {
        self.map.base()
    }

    /// Returns the map for maintenance of the engine, such as flushing. Do not write to the store's keys.
    pub fn map_mut(&mut self) -> &mut M {
        self.map.base_mut()
    }

    /// Returns the map and discards uncommitted changes, as in a crash.
    pub fn into_map(self) -> M {
        self.map.into_base()
    }

    /// Replaces the content of the map by that of another store, using `replace`. Uncommitted changes are
    /// discarded.
    ///
    /// # Errors
    /// Errors of the map, and [`Error::Corrupt`] if it has invalid data afterwards. In both cases the store
    /// must be dropped.
    pub fn replace(
        &mut self,
        replace: impl FnOnce(&mut M) -> Result<(), M::Error>,
    ) -> Result<(), Error<M::Error>> {
        self.map.forget_pending();
        (self.pins, self.counts) = Default::default();
        self.totals.clear();
        replace(self.map.base_mut()).map_err(Error::Map)?;
        self.meta = stored_meta(self.map.base())?;
        self.committed_meta = self.meta.clone();
        self.leases.reload(self.map.base())?;
        self.auth = Auth::load(self.map.base())?;
        if let Some(events) = &mut self.events {
            events.clear();
        }
        Ok(())
    }

    pub(crate) fn begin_change(&self, limits: CommandLimits) -> Change {
        Change {
            revision: self.meta.revision + 1,
            count: 0,
            returned: Budget::new(limits.result_bytes_max),
            deleted: DeletionBudget::new(limits.deletion_bytes_max),
        }
    }

    pub(crate) fn end_change(&mut self, change: &Change) {
        debug_assert_eq!(change.revision, self.meta.revision + 1, "one change at a time");
        self.meta.revision = change.revision_seen();
        // Each change adds a version and an entry of the index.
        self.pace.versions += 2 * change.count as usize;
    }

    pub(crate) fn current(&self, current: &[u8]) -> Result<Option<(Version, Bytes)>, Error<M::Error>> {
        let Some(record) = self.map.get(current).map_err(Error::Map)? else {
            return Ok(None);
        };
        let version = Version::decode(&record).map_err(corrupt(CURRENT_VALUES))?;
        Ok(Some((version, record)))
    }

    pub(crate) fn put(
        &mut self,
        put: &PutRequest,
        change: &mut Change,
    ) -> Result<PutResponse, Error<M::Error>> {
        check_new_key(&put.key, KEY_BYTES_MAX)?;
        let key = current_key(&put.key);
        let old = self.current(&key)?;
        if old.is_none() && (put.ignore_value || put.ignore_lease) {
            return Err(Refusal::KEY_NOT_FOUND.into());
        }
        if let Some((old, _)) = &old {
            // Only members with watchers load the old value for the event, but all must decide alike.
            let copies = 1 + usize::from(put.ignore_value);
            change.returned.load(copies * old.value.len())?;
        }
        let mut prev_kv = None;
        if put.prev_kv
            && let Some((old, _)) = &old
        {
            change.returned.spend(put.key.len(), old.value.len())?;
            prev_kv = self.result_pair(put.key.clone(), old)?;
        }
        let stamp = change.next_stamp();
        let value = match &old {
            Some((old, _)) if put.ignore_value => &self.value(old)?,
            _ => &put.value,
        };
        let value = self.store_value(stamp, value);
        let mut new = Version { created: stamp.main, modified: stamp, version: 1, lease: put.lease, value };
        let before = match &old {
            Some((old, _)) => self.previous_for_event(&key, old)?,
            None => None,
        };
        let mut old_lease = 0;
        match old {
            Some((old, record)) => {
                new.created = old.created;
                new.version = old.version + 1;
                if put.ignore_lease {
                    new.lease = old.lease;
                }
                old_lease = old.lease;
                self.map.put(version_key(&put.key, old.modified), record);
            }
            None => {
                self.meta.key_count += 1;
                self.totals.add(&put.key, 1);
            }
        }
        if new.lease != old_lease {
            self.detach(old_lease, &put.key);
            if new.lease != 0 {
                self.map.put(attached_key(new.lease, &put.key), Bytes::from_static(&[1]));
            }
        }
        let record = new.encode();
        if self.events.is_some() {
            // The event shares the stored value. The request's value would keep a whole network buffer.
            let stored = Version::decode(&record).map_err(corrupt(CURRENT_VALUES))?;
            self.record_event(EventType::Put, self.key_value(user_key(&key), &stored)?, before);
        }
        self.map.put(change_key(stamp), user_key(&key));
        self.map.put(key, record);
        self.written.0 += 1;
        Ok(PutResponse { header: header(stamp.main), prev_kv })
    }

    pub(crate) fn delete_range(
        &mut self,
        delete: &DeleteRangeRequest,
        change: &mut Change,
    ) -> Result<DeleteRangeResponse, Error<M::Error>> {
        check_key(&delete.key)?;
        let span = Span::new(&delete.key, &delete.range_end);
        let deletions = self.deletions(span, &mut change.deleted, &mut change.returned)?;
        let mut prev_kvs = Vec::new();
        if delete.prev_kv {
            for Deletion { key, record, .. } in &deletions {
                let old = Version::decode(record).map_err(corrupt(CURRENT_VALUES))?;
                change.returned.spend(key.len(), old.value.len())?;
                prev_kvs.extend(self.result_pair(user_key(key), &old)?);
            }
        }
        self.delete(&deletions, change)?;
        let deleted = deletions.len() as i64;
        Ok(DeleteRangeResponse { header: header(change.revision_seen()), deleted, prev_kvs })
    }

    /// Deletes entries, which are in the order of their keys.
    pub(crate) fn delete(
        &mut self,
        deletions: &[Deletion],
        change: &mut Change,
    ) -> Result<(), Error<M::Error>> {
        // In this order, the map keys ascend.
        let attached = deletions.iter().filter(|old| old.lease != 0);
        let attached = attached.map(|old| (attached_key(old.lease, &old.key[1..]), None));
        let current = deletions.iter().map(|old| (old.key.clone(), None));
        let subs = change.count..;
        let stamped = deletions.iter().zip(subs.map(|sub| Stamp { main: change.revision, sub }));
        let versions = stamped.clone().flat_map(|(old, stamp)| {
            let versions = [(stamp, Record::TOMBSTONE), (old.modified, old.record.clone())];
            versions.map(|(stamp, record)| (version_key(&old.key[1..], stamp), Some(record)))
        });
        let changes = stamped.map(|(old, stamp)| (change_key(stamp), Some(user_key(&old.key))));
        let writes = attached.chain(current).chain(versions).chain(changes);
        // A merge passes all pending writes, so it is only faster for many deletions.
        match deletions.len() > 1 + self.map.pending_len() {
            true => self.map.write_all(writes),
            false => writes.for_each(|(key, value)| self.map.write(key, value)),
        }
        change.count += deletions.len() as u32;
        self.meta.key_count = self.meta.key_count.saturating_sub(deletions.len() as u64);
        deletions.iter().for_each(|old| self.totals.add(&old.key[1..], -1));
        self.written.1 += deletions.len() as u64;
        if self.events.is_some() {
            for Deletion { key, record, .. } in deletions {
                let old = Version::decode(record).map_err(corrupt(CURRENT_VALUES))?;
                let kv =
                    KeyValue { key: user_key(key), mod_revision: change.revision, ..KeyValue::default() };
                let previous = self.previous_for_event(key, &old)?;
                self.record_event(EventType::Delete, kv, previous);
            }
        }
        Ok(())
    }

    fn previous_for_event(
        &mut self,
        current: &Bytes,
        old: &Version,
    ) -> Result<Option<KeyValue>, Error<M::Error>> {
        if self.events.is_none() || self.omits_previous {
            return Ok(None);
        }
        if self.recorded_bytes > PREVIOUS_BYTES_MAX {
            self.previous_omitted_at = self.meta.revision + 1;
            return Ok(None);
        }
        if old.modified.main > self.meta.revision {
            // This transaction has written the key already.
            return self.previous(&user_key(current), old.modified.main);
        }
        self.key_value(user_key(current), old).map(Some)
    }

    fn record_event(&mut self, kind: EventType, kv: KeyValue, prev_kv: Option<KeyValue>) {
        if let Some(events) = &mut self.events {
            let previous = prev_kv.as_ref().map_or(0, |kv| kv.value.len());
            self.recorded_bytes += size_of::<Event>() + kv.key.len() + kv.value.len() + previous;
            events.push(Event { r#type: kind as i32, kv: Some(kv), prev_kv });
        }
    }

    fn detach(&mut self, lease: i64, key: &[u8]) {
        if lease != 0 {
            self.map.remove(attached_key(lease, key));
        }
    }

    /// Returns the entries to delete from the table of current values.
    pub(crate) fn deletions(
        &self,
        span: Span<'_>,
        budget: &mut DeletionBudget,
        visits: &mut Budget,
    ) -> Result<Vec<Deletion>, Error<M::Error>> {
        if let Span::One(key) = span {
            let key = current_key(key);
            let Some(record) = self.map.get(&key).map_err(Error::Map)? else { return Ok(Vec::new()) };
            return Ok(Vec::from([Deletion::new(key, record, budget)?]));
        }
        let (from, to) = span.in_current();
        let mut deletions = Vec::new();
        self.scan(&from, &to, &mut |key, record| {
            visits.visit(key)?;
            deletions.push(Deletion::new(key.clone(), record.clone(), budget)?);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(deletions)
    }

    /// Scans the map including pending writes. Stops if `visit` returns an error.
    pub(crate) fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: VisitPair<'_, M::Error>,
    ) -> Result<(), Error<M::Error>> {
        self.scan_with_removed(from, to, &mut |key, record| {
            record.map_or(Ok(ControlFlow::Continue(())), |record| visit(key, record))
        })
    }

    /// Same as [`Store::scan`], but also visits the removed entries that the map has to pass.
    pub(crate) fn scan_with_removed(
        &self,
        from: &[u8],
        to: &[u8],
        visit: VisitEntry<'_, ControlFlow<()>, M::Error>,
    ) -> Result<(), Error<M::Error>> {
        let mut failure = None;
        self.map
            .scan_with_removed(from, Some(to), &mut |key, record| {
                visit(key, record).unwrap_or_else(|error| {
                    failure = Some(error);
                    ControlFlow::Break(())
                })
            })
            .map_err(Error::Map)?;
        failure.map_or(Ok(()), Err)
    }
}
