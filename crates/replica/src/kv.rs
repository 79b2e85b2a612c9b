//! The key-value store as a state machine, used by the simulator and the server.

mod any_map;
mod memory;

pub use any_map::{AnyMap, AnyView, MapError};
pub use memory::MemoryState;

use crate::machine::{Part, StagingStep, StateMachine, Stored};
use bytes::Bytes;
use std::ops::ControlFlow;
use synod_etcd::proto::etcdserverpb::{
    LeaseLeasesResponse, LeaseStatus, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use synod_etcd::{
    Error, Leases, OrderedMap, Outcome, Refusal, Response, Store, VisitWrite, WriteBatch, message_len,
};
use synod_protocols::Reader;
use synod_protocols::log::{Index, Ticket};
use synod_protocols::wire::put_bytes;

/// Key of the node's replicated metadata in the store.
const METADATA_KEY: &[u8] = b"node";
/// Key of the metadata that belongs to this member alone.
const OWN_KEY: &[u8] = b"log";
/// Maximum number of removed keys that one part of a snapshot passes. It then ends, even if it is empty.
const PART_REMOVED_MAX: usize = 10_000;

/// Error of a state machine on an [`AnyMap`].
pub type KvError = Error<MapError>;

/// An ordered map with views for snapshots, explicit persistence, and replacement as a whole.
pub trait StateMap: OrderedMap + 'static {
    /// The pairs as of one commit.
    type View: 'static;

    /// Returns the pairs as of the last commit. Later commits do not change the view.
    fn view(&mut self) -> Result<Self::View, Self::Error>;

    /// Scans a view from `from` to the end, like [`OrderedMap::scan_with_removed`].
    fn scan_view(&self, view: &Self::View, from: &[u8], visit: VisitWrite<'_>) -> Result<(), Self::Error>;

    /// See [`StateMachine::room_bytes`].
    fn room_bytes(&self) -> usize {
        usize::MAX
    }

    /// See [`StateMachine::persist`].
    fn persist(&mut self, ticket: Ticket) -> Result<(), Self::Error>;

    /// See [`StateMachine::persisted`].
    fn persisted(&mut self, _ticket: Ticket) {}

    /// Stages pairs for [`StateMap::install`]. Keys ascend from call to call. `first` discards what was
    /// staged before.
    fn stage(&mut self, first: bool, pairs: Vec<(Bytes, Bytes)>) -> Result<(), Self::Error>;

    /// See [`StateMachine::poll_staging`]. Without these calls, all staged pairs may stay in memory.
    fn poll_staging(&mut self, _next: StagingStep) -> Result<bool, Self::Error> {
        Ok(true)
    }

    /// Discards the staged pairs.
    fn unstage(&mut self);

    /// Replaces all pairs by the staged ones, then applies `writes`. The result is durable. A crash leaves
    /// either the old pairs or the new ones.
    fn install(&mut self, writes: WriteBatch) -> Result<(), Self::Error>;
}

/// Read-only requests of clients.
#[derive(Clone, Debug, PartialEq)]
pub enum Query {
    /// Range of keys with their values.
    Range(RangeRequest),
    /// Read-only transaction.
    Txn(TxnRequest),
    /// Ids of all leases.
    Leases,
    /// Keys of a lease.
    LeaseKeys(i64),
}

/// Answers to [`Query`]. Headers contain only the revision; the server fills in the rest.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// Answer to [`Query::Range`].
    Range(RangeResponse),
    /// Answer to [`Query::Txn`].
    Txn(TxnResponse),
    /// Answer to [`Query::Leases`].
    Leases(LeaseLeasesResponse),
    /// Answer to [`Query::LeaseKeys`], in order.
    LeaseKeys(Vec<Bytes>),
}

/// The store of `synod-etcd`, driven by a replicated log.
#[derive(Debug)]
pub struct KvMachine {
    store: Store<AnyMap>,
    /// Stored metadata of this member alone, kept so that it is written only on change.
    own: Bytes,
    /// Last staged key.
    staged: Option<Bytes>,
    /// Key of the replicated metadata in the underlying map. Every commit writes it.
    metadata_key: Bytes,
}

impl KvMachine {
    /// Opens the store in `map`. An empty map is an empty store.
    ///
    /// # Errors
    /// Errors of the map, and a map that does not contain a store.
    pub fn open(map: AnyMap) -> Result<Self, KvError> {
        let metadata_key = Store::<AnyMap>::node_map_key(METADATA_KEY);
        Ok(KvMachine { store: Store::open(map)?, own: Bytes::new(), staged: None, metadata_key })
    }

    /// The store with all applied commands.
    pub fn store(&self) -> &Store<AnyMap> {
        &self.store
    }

    /// Mutable access to the store, for key-value pairs of the node itself, and for recorded changes. Do not
    /// apply commands to it.
    pub fn store_mut(&mut self) -> &mut Store<AnyMap> {
        &mut self.store
    }

    /// Returns the underlying map without uncommitted changes, as after a crash.
    pub fn into_map(self) -> AnyMap {
        self.store.into_map()
    }
}

/// Turns a refusal by the store into a response. All other errors stop the member.
fn settle<T, E>(result: Result<T, Error<E>>) -> Result<Result<T, Refusal>, Error<E>> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Error::Refused(refusal)) => Ok(Err(refusal)),
        Err(error) => Err(error),
    }
}

impl StateMachine for KvMachine {
    type Query = Query;
    type Answer = Result<Answer, Refusal>;
    type Response = Outcome;
    type Error = KvError;
    type View = AnyView;

    fn apply(&mut self, _index: Index, command: Bytes) -> Result<Outcome, Self::Error> {
        settle(self.store.apply_entry(command))
    }

    fn query(&mut self, query: Query) -> Result<Self::Answer, Self::Error> {
        settle(match query {
            Query::Range(range) => self.store.range(&range).map(Answer::Range),
            Query::Txn(txn) => self.store.read_txn(&txn).map(Answer::Txn),
            Query::Leases => {
                let leases = self.store.leases().iter().map(|(id, _)| LeaseStatus { id }).collect();
                let revision = self.store.revision().0;
                let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
                Ok(Answer::Leases(LeaseLeasesResponse { header, leases }))
            }
            Query::LeaseKeys(lease) => self.store.lease_keys(lease).map(Answer::LeaseKeys),
        })
    }

    fn leases(&mut self) -> Option<&mut Leases> {
        Some(self.store.leases_mut())
    }

    fn answer_bytes(answer: &Self::Answer) -> usize {
        match answer {
            Ok(Answer::Range(response)) => message_len(response),
            Ok(Answer::Txn(response)) => message_len(response),
            Ok(Answer::Leases(response)) => message_len(response),
            Ok(Answer::LeaseKeys(keys)) => keys.iter().map(Bytes::len).sum(),
            Err(_) => 0,
        }
    }

    fn response_bytes(response: &Outcome) -> usize {
        response.as_ref().map_or(0, Response::message_len)
    }

    fn room_bytes(&self) -> usize {
        self.store.map().0.room_bytes()
    }

    fn uncommitted_bytes(&self) -> usize {
        self.store.uncommitted_bytes()
    }

    fn metadata(&self) -> Result<Option<Stored>, Self::Error> {
        let Some(replicated) = self.store.node_get(METADATA_KEY).map_err(Error::Map)? else {
            return Ok(None);
        };
        let own = self.store.node_get(OWN_KEY).map_err(Error::Map)?.unwrap_or_default();
        Ok(Some(Stored { replicated, own }))
    }

    fn commit(&mut self, stored: Stored) -> Result<(), Self::Error> {
        self.store.node_put_at(self.metadata_key.clone(), stored.replicated);
        if self.own != stored.own {
            self.store.node_put(OWN_KEY, stored.own.clone());
            self.own = stored.own;
        }
        self.store.commit()
    }

    fn persist(&mut self, ticket: Ticket) -> Result<(), Self::Error> {
        self.store.map_mut().0.persist(ticket).map_err(Error::Map)
    }

    fn persisted(&mut self, ticket: Ticket) {
        self.store.map_mut().0.persisted(ticket);
    }

    fn view(&mut self) -> Result<AnyView, Self::Error> {
        self.store.map_mut().0.view().map_err(Error::Map)
    }

    /// Reads a part: key and value of each pair in turn. The next part begins after the last key.
    fn read(&self, view: &AnyView, from: &Bytes, bytes_max: usize) -> Result<Part, Self::Error> {
        let mut bytes = Vec::new();
        let mut last: Option<Bytes> = None;
        let (mut more, mut removed) = (false, 0);
        let mut visit = |key: &Bytes, value: Option<&Bytes>| {
            if is_own(key) || key == from {
                return ControlFlow::Continue(());
            }
            let Some(value) = value else {
                removed += 1;
                if removed < PART_REMOVED_MAX {
                    return ControlFlow::Continue(());
                }
                (last, more) = (Some(Bytes::copy_from_slice(key)), true);
                return ControlFlow::Break(());
            };
            if last.is_some() && bytes.len() + key.len() + value.len() > bytes_max {
                more = true;
                return ControlFlow::Break(());
            }
            put_bytes(&mut bytes, key);
            put_bytes(&mut bytes, value);
            last = Some(Bytes::copy_from_slice(key));
            ControlFlow::Continue(())
        };
        self.store.map().0.scan_view(view, from, &mut visit).map_err(Error::Map)?;
        Ok(Part { bytes: bytes.into(), next: last.filter(|_| more) })
    }

    fn stage(&mut self, first: bool, part: Bytes) -> Result<Result<(), String>, Self::Error> {
        if first {
            self.staged = None;
        }
        let pairs = match read_pairs(part, self.staged.clone()) {
            Ok(pairs) => pairs,
            Err(why) => return Ok(Err(why)),
        };
        self.staged = pairs.last().map(|(key, _)| key.clone()).or(self.staged.take());
        self.store.map_mut().0.stage(first, pairs).map_err(Error::Map)?;
        Ok(Ok(()))
    }

    fn poll_staging(&mut self, next: StagingStep) -> Result<bool, Self::Error> {
        self.store.map_mut().0.poll_staging(next).map_err(Error::Map)
    }

    fn unstage(&mut self) {
        self.staged = None;
        self.store.map_mut().0.unstage();
    }

    fn install(&mut self, stored: Stored) -> Result<(), Self::Error> {
        self.staged = None;
        self.own = stored.own.clone();
        let mut writes = WriteBatch::default();
        writes.put(self.metadata_key.clone(), stored.replicated);
        writes.put(Store::<AnyMap>::node_map_key(OWN_KEY), stored.own);
        self.store.replace(|map| map.0.install(writes))
    }
}

/// True if a pair of the map belongs to this member alone, so that it differs between replicas.
pub fn is_own(key: &[u8]) -> bool {
    key.len() == OWN_KEY.len() + 1 && key.ends_with(OWN_KEY) && *key == Store::<AnyMap>::node_map_key(OWN_KEY)
}

/// Reads the pairs in a part of a snapshot. Keys must ascend from part to part: `after` is the last one of
/// the part before.
///
/// # Errors
/// A description of the damage.
pub fn read_pairs(part: Bytes, after: Option<Bytes>) -> Result<Vec<(Bytes, Bytes)>, String> {
    let mut reader = Reader::new(part);
    let mut pairs: Vec<(Bytes, Bytes)> = Vec::new();
    while reader.remaining() > 0 {
        let pair = reader.bytes("a key").and_then(|key| Ok((key, reader.bytes("a value")?)));
        let (key, value) = pair.map_err(|why| format!("a pair in it cannot be read: {why}"))?;
        let before = pairs.last().map(|(key, _)| key).or(after.as_ref());
        if before.is_some_and(|before| *before >= key) {
            return Err("its keys are out of order".to_owned());
        }
        pairs.push((key, value));
    }
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_etcd::Command;
    use synod_etcd::proto::etcdserverpb::PutRequest;

    fn stored(text: &'static str) -> Stored {
        Stored { replicated: Bytes::from(text), own: Bytes::from_static(b"own") }
    }

    fn put(machine: &mut KvMachine, value: &'static [u8]) {
        let (key, value) = (Bytes::from_static(b"k"), Bytes::from_static(value));
        let command = Command::Put(PutRequest { key, value, ..PutRequest::default() });
        let outcome = machine.apply(Index(1), command.encode()).expect("memory does not fail");
        outcome.expect("a put is fine");
    }

    fn value(machine: &mut KvMachine) -> Option<Bytes> {
        let range = RangeRequest { key: Bytes::from_static(b"k"), ..RangeRequest::default() };
        let Ok(Ok(Answer::Range(mut response))) = machine.query(Query::Range(range)) else {
            panic!("a range is fine")
        };
        response.kvs.pop().map(|kv| kv.value)
    }

    #[test]
    fn applied_commands_are_visible_at_once_and_stored_with_the_metadata() {
        let mut machine = KvMachine::open(AnyMap::new(MemoryState::default())).expect("empty");
        put(&mut machine, b"one");
        machine.commit(stored("meta")).expect("memory does not fail");
        put(&mut machine, b"two");
        assert_eq!(value(&mut machine), Some(Bytes::from_static(b"two")));

        let mut crashed = KvMachine::open(machine.into_map()).expect("it was stored");
        assert_eq!(value(&mut crashed), Some(Bytes::from_static(b"one")));
        assert_eq!(crashed.metadata().expect("memory does not fail"), Some(stored("meta")));
    }

    fn numbered(machine: &mut KvMachine, count: u64) {
        for i in 0..count {
            let (key, value) = (Bytes::from(format!("{i:04}")), Bytes::from(vec![b'.'; i as usize % 50]));
            let put = Command::Put(PutRequest { key, value, ..PutRequest::default() });
            machine.apply(Index(i), put.encode()).expect("memory does not fail").expect("a put is fine");
        }
        machine.commit(stored("theirs")).expect("memory does not fail");
    }

    /// Returns all parts of a view.
    fn parts(machine: &KvMachine, view: &AnyView, bytes_max: usize) -> Vec<Bytes> {
        let (mut parts, mut from) = (Vec::new(), Bytes::new());
        loop {
            let part = machine.read(view, &from, bytes_max).expect("memory does not fail");
            assert_eq!(
                Ok(&part),
                machine.read(view, &from, bytes_max).as_ref(),
                "the same question, the same answer"
            );
            parts.push(part.bytes);
            match part.next {
                Some(next) => from = next,
                None => return parts,
            }
        }
    }

    #[test]
    fn a_view_that_was_sent_in_parts_becomes_the_state_of_another() {
        let mut source = KvMachine::open(AnyMap::new(MemoryState::default())).expect("empty");
        numbered(&mut source, 300);
        let view = source.view().expect("memory does not fail");
        let hash = source.store().hash_at(source.store().revision()).expect("it is not compacted");
        put(&mut source, b"later");
        source.commit(stored("later")).expect("memory does not fail");
        for bytes_max in [1, 1000, 1 << 20] {
            let mut target = KvMachine::open(AnyMap::new(MemoryState::default())).expect("empty");
            put(&mut target, b"mine");
            target.commit(stored("mine")).expect("memory does not fail");
            let parts = parts(&source, &view, bytes_max);
            assert!(parts.iter().all(|part| part.len() <= bytes_max + 300), "parts are bounded");
            for (i, part) in parts.into_iter().enumerate() {
                assert_eq!(target.stage(i == 0, part), Ok(Ok(())));
                assert_eq!(value(&mut target), Some(Bytes::from_static(b"mine")), "it goes on serving");
            }
            target.install(stored("installed")).expect("memory does not fail");
            assert_eq!(value(&mut target), None);
            assert_eq!(target.store().hash_at(target.store().revision()), Ok(hash));
            assert_eq!(target.metadata(), Ok(Some(stored("installed"))));
        }
    }

    #[test]
    fn a_part_that_is_garbage_or_out_of_order_is_refused() {
        let mut source = KvMachine::open(AnyMap::new(MemoryState::default())).expect("empty");
        numbered(&mut source, 20);
        let view = source.view().expect("memory does not fail");
        let parts = parts(&source, &view, 100);
        let refused = |parts: &[Bytes]| {
            let mut target = KvMachine::open(AnyMap::new(MemoryState::default())).expect("empty");
            parts.iter().enumerate().any(|(i, part)| matches!(target.stage(i == 0, part.clone()), Ok(Err(_))))
        };
        assert!(!refused(&parts));
        assert!(refused(&[parts[0].slice(..parts[0].len() - 1)]), "cut short");
        assert!(refused(&[parts[1].clone(), parts[0].clone()]), "out of order");
        assert!(refused(&[parts[0].clone(), parts[0].clone()]), "twice");
    }

    #[test]
    fn a_command_that_does_not_decode_is_answered_by_a_refusal() {
        let mut machine = KvMachine::open(AnyMap::new(MemoryState::default())).expect("empty");
        for garbage in [&b""[..], b"\xFF", b"\x01\xFF\xFF"] {
            let outcome =
                machine.apply(Index(1), Bytes::copy_from_slice(garbage)).expect("no failure of storage");
            assert!(outcome.is_err(), "{garbage:?}");
        }
    }
}
