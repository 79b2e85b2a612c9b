//! Data models as the state machine of a replica: atomic commits and snapshots of the map that they share.

use bytes::Bytes;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::task::{Poll, ready};
use synod_etcd::{CHANGES, StoredChange};
use synod_protocols::log::{Index, Ticket};
use synod_replica::comparison::DIGEST_ALTERED;
use synod_replica::holdings::Allotment;
use synod_replica::leases::LeaseOwner;
use synod_replica::map::{
    AnyMap, MemoryState, OrderedMap, Spawned, StateMap, View, WriteBatch, end_of_prefix, read_pairs,
    read_part,
};
use synod_replica::model::{
    ChecksumScan, Context, DataModel, ModelError, RunningChecksum, SharedMap, chain_digests,
};
use synod_replica::versions::UnsupportedVersion;
use synod_replica::{DigestTask, InvalidPart, Part, StagingStep, StateMachine, Stored, Versions, WallTime};

/// First byte of the map keys of the replica's metadata.
pub(crate) const METADATA_PREFIX: RangeInclusive<u8> = b'#'..=b'#';
/// First byte of the keys that a storage engine may use for itself.
pub(crate) const ENGINE_PREFIX: RangeInclusive<u8> = u8::MAX..=u8::MAX;
/// Map key of the replicated metadata.
const METADATA_KEY: &[u8] = b"#r";
/// Map key of the metadata that belongs to this member alone.
const OWN_KEY: &[u8] = b"#o";
/// The running checksum of the data models. It omits the etcd store's old versions, large values and index of
/// changes, because each put would have to search the disk for them, and each compaction to read them.
const CHECKSUM: RunningChecksum = RunningChecksum {
    key: b"#s",
    covered: &[*METADATA_PREFIX.end() + 1..StoredChange::OLD, CHANGES + 1..*ENGINE_PREFIX.start()],
};
/// Maximum number of parts of a snapshot that are read ahead, one for each peer that shares it. Beyond it,
/// the oldest is dropped.
const PARTS_AHEAD_MAX: usize = 16;

/// Data models on an ordered map, driven by a replicated log.
#[derive(Debug)]
pub struct ModelMachine<M> {
    models: M,
    map: SharedMap,
    /// Stored metadata of this member alone, kept so that it is written only on change.
    own: Bytes,
    staged: Staged,
    first_version: u8,
    version: u8,
    is_answered: bool,
    required_version: fn(&Bytes) -> Option<u8>,
}

/// The state as of one commit, for a peer or a backup.
#[derive(Debug)]
pub struct Snapshot {
    view: View,
    /// The parts that are being read in the background, each with its beginning.
    ahead: RefCell<VecDeque<(Bytes, PendingPart)>>,
}

type PendingPart = Spawned<Result<Part, ModelError>>;

/// Summary of the staged pairs.
#[derive(Debug, Default)]
struct Staged {
    last_key: Option<Bytes>,
    checksum: u64,
    /// Checksum that the sender has stored.
    checksum_sent: u64,
}

/// Checks that a stored state is not from a newer release, whose records would seem damaged to the models.
///
/// # Errors
/// The cluster's version is too new. [`ModelMachine::open`] reports a map that cannot be read.
pub fn check_version(map: &AnyMap) -> Result<(), UnsupportedVersion> {
    Versions::SUPPORTED.check(&map.get(METADATA_KEY).ok().flatten().unwrap_or_default())
}

impl<M: DataModel> ModelMachine<M> {
    /// Opens the state in `map`. An empty map is an empty state.
    ///
    /// If [damage](StateMachine::damage) prevents that, the models are empty. The replica then repairs the
    /// map.
    ///
    /// # Errors
    /// Other errors of the map, and a map with invalid data.
    pub fn open(map: AnyMap) -> Result<Self, ModelError> {
        let mut map = SharedMap::with_checksum(map, &CHECKSUM);
        let models = match M::open(map.clone()) {
            Err(_) if map.engine().damage().is_some() => {
                let damaged = std::mem::replace(&mut *map.engine_mut(), AnyMap::new(MemoryState::default()));
                let empty = M::open(map.clone())?;
                *map.engine_mut() = damaged;
                empty
            }
            result => result?,
        };
        Ok(ModelMachine {
            models,
            map,
            own: Bytes::new(),
            staged: Staged::default(),
            first_version: Versions::FIRST,
            version: Versions::FIRST,
            is_answered: true,
            required_version: M::required_version,
        })
    }

    /// Replaces [`DataModel::required_version`], so that a simulation can run releases with other commands.
    pub fn emulate_release(&mut self, required_version: fn(&Bytes) -> Option<u8>) {
        self.required_version = required_version;
    }

    /// Replaces [`StateMachine::first_version`], so that a test or a simulation needs no upgrade to get new
    /// formats.
    #[must_use]
    pub fn with_first_version(self, version: u8) -> Self {
        ModelMachine { first_version: version, version, ..self }
    }

    /// The data models with all applied commands.
    pub fn models(&self) -> &M {
        &self.models
    }

    /// Mutable access to the data models, for what they have recorded for the host. Do not apply commands.
    pub fn models_mut(&mut self) -> &mut M {
        &mut self.models
    }

    /// Returns the map without uncommitted changes.
    pub fn map(&self) -> &SharedMap {
        &self.map
    }

    /// Returns the map for maintenance of the engine, such as flushing. Do not write to it.
    pub fn map_mut(&mut self) -> &mut SharedMap {
        &mut self.map
    }

    /// Returns the map and discards uncommitted changes, as in a crash.
    ///
    /// # Panics
    /// If a clone of [`ModelMachine::map`] exists.
    pub fn into_map(self) -> AnyMap {
        drop(self.models);
        self.map.into_engine().expect("only the models have shared the map")
    }

    /// Computes the running checksum from all pairs, for a map that was filled before it was opened.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn reset_checksum(&mut self) -> Result<(), ModelError> {
        let mut scan = ChecksumScan::default();
        loop {
            if let Some(sum) = CHECKSUM.step(&mut scan, &self.map).map_err(ModelError::Map)? {
                let mut writes = WriteBatch::default();
                CHECKSUM.store(sum, &mut writes);
                return self.map.commit(writes).map_err(ModelError::Map);
            }
        }
    }

    /// Same as [`DataModel::is_sweeping`].
    pub fn is_sweeping(&self) -> bool {
        self.models.is_sweeping()
    }

    /// Same as [`DataModel::sweep_if_idle`].
    ///
    /// # Errors
    /// Errors of the map. The member must then stop.
    pub fn sweep_if_idle(&mut self) -> Result<(), ModelError> {
        self.models.sweep_if_idle()
    }

    fn set_allotment(&mut self, allotment: Option<&Allotment>) {
        self.models.lease_owners(&mut |model| model.leases().ledger_mut().set_allotment(allotment.cloned()));
    }
}

impl<M: DataModel> StateMachine for ModelMachine<M> {
    type Query = M::Query;
    type Answer = M::Answer;
    type Response = M::Response;
    type Error = ModelError;
    type View = Snapshot;

    fn required_version(&self, command: &Bytes) -> Option<u8> {
        (self.required_version)(&Allotment::split(command.clone()).1)
    }

    fn first_version(&self) -> u8 {
        self.first_version
    }

    fn set_version(&mut self, version: u8) {
        self.version = version;
    }

    fn set_answered(&mut self, is_answered: bool) {
        self.is_answered = is_answered;
    }

    fn apply(&mut self, index: Index, time: WallTime, command: Bytes) -> Result<M::Response, ModelError> {
        let ModelMachine { version, is_answered, .. } = *self;
        let mut context = Context { index, time, cluster: Default::default(), version, is_answered };
        self.models.share(&mut context.cluster);
        let (allotment, command) = Allotment::split(command);
        if allotment.is_none() {
            return self.models.apply(&context, command);
        }

        self.set_allotment(allotment.as_ref());
        let response = self.models.apply(&context, command);
        self.set_allotment(None);
        response
    }

    fn prefetch(&self, command: Bytes) -> bool {
        self.map.without_waiting(|| self.models.prefetch(&Allotment::split(command).1)).is_err()
    }

    fn query(&mut self, query: M::Query) -> Result<M::Answer, ModelError> {
        self.models.query(query)
    }

    fn lease_owners(&mut self, visit: &mut dyn FnMut(&mut dyn LeaseOwner)) {
        self.models.lease_owners(visit);
    }

    fn answer_bytes(answer: &M::Answer) -> usize {
        M::answer_bytes(answer)
    }

    fn response_bytes(response: &M::Response) -> usize {
        M::response_bytes(response)
    }

    fn room_bytes(&self) -> usize {
        self.map.engine().room_bytes()
    }

    fn uncommitted_bytes(&self) -> usize {
        self.models.uncommitted_bytes()
    }

    fn metadata(&self) -> Result<Option<Stored>, ModelError> {
        let get = |key| self.map.get(key).map_err(ModelError::Map);
        let Some(replicated) = get(METADATA_KEY)? else { return Ok(None) };
        Ok(Some(Stored { replicated, own: get(OWN_KEY)?.unwrap_or_default() }))
    }

    fn commit(&mut self, stored: Stored) -> Result<(), ModelError> {
        let mut writes = self.map.collect(|| self.models.commit())?;
        writes.put(Bytes::from_static(METADATA_KEY), stored.replicated);
        if self.own != stored.own {
            writes.put(Bytes::from_static(OWN_KEY), stored.own.clone());
            self.own = stored.own;
        }
        self.map.commit(writes).map_err(ModelError::Map)
    }

    fn persist(&mut self, ticket: Ticket) -> Result<(), ModelError> {
        self.map.engine_mut().persist(ticket).map_err(ModelError::Map)
    }

    fn persisted(&mut self, ticket: Ticket) {
        self.map.engine_mut().persisted(ticket);
    }

    fn view(&mut self) -> Result<Snapshot, ModelError> {
        Ok(Snapshot { view: self.map.view(), ahead: RefCell::default() })
    }

    fn read(&self, snapshot: &Snapshot, from: &Bytes, bytes_max: usize) -> Result<Part, ModelError> {
        snapshot.read(from, bytes_max)
    }

    fn poll_read(
        &self,
        snapshot: &Snapshot,
        from: &Bytes,
        bytes_max: usize,
    ) -> Poll<Result<Part, ModelError>> {
        let position = snapshot.read_ahead(from, bytes_max);
        let read = ready!(snapshot.ahead.borrow()[position].1.poll());
        snapshot.ahead.borrow_mut().remove(position);
        let part = read.map_err(ModelError::Map).flatten()?;
        // The next part is read while this one is on its way.
        if let Some(next) = &part.next {
            snapshot.read_ahead(next, bytes_max);
        }
        Poll::Ready(Ok(part))
    }

    fn stage(&mut self, first: bool, part: Bytes) -> Result<Result<(), InvalidPart>, ModelError> {
        if first {
            self.staged = Staged::default();
        }
        let pairs = match read_pairs(part, self.staged.last_key.clone()) {
            Ok(pairs) => pairs,
            Err(why) => return Ok(Err(why)),
        };
        self.staged.last_key = pairs.last().map(|(key, _)| key.clone()).or(self.staged.last_key.take());
        for (key, value) in &pairs {
            self.staged.checksum = CHECKSUM.with_pair(self.staged.checksum, key, value);
            if key == CHECKSUM.key {
                self.staged.checksum_sent = RunningChecksum::decode(value);
            }
        }
        self.map.engine_mut().stage(first, pairs).map_err(ModelError::Map)?;
        Ok(Ok(()))
    }

    fn poll_staging(&mut self, next: StagingStep) -> Result<bool, ModelError> {
        self.map.engine_mut().poll_staging(next).map_err(ModelError::Map)
    }

    fn is_staged_altered(&self) -> bool {
        self.staged.checksum != self.staged.checksum_sent
    }

    fn unstage(&mut self) {
        self.staged = Staged::default();
        self.map.engine_mut().unstage();
    }

    fn install(&mut self, stored: Stored) -> Result<(), ModelError> {
        self.own = stored.own.clone();
        let mut writes = WriteBatch::default();
        writes.put(Bytes::from_static(METADATA_KEY), stored.replicated);
        writes.put(Bytes::from_static(OWN_KEY), stored.own);
        // Ranges of several members match none of their checksums, because each sweeps at its own speed.
        CHECKSUM.store(std::mem::take(&mut self.staged).checksum, &mut writes);
        self.map.engine_mut().install(writes).map_err(ModelError::Map)?;
        self.models.reload()
    }

    fn damage(&self) -> Option<String> {
        self.map.engine().damage()
    }

    fn is_inconsistency(error: &ModelError) -> bool {
        matches!(error, ModelError::Corrupt { .. })
    }

    fn revert(&mut self) -> Result<(), ModelError> {
        self.own = Bytes::new();
        self.map.engine_mut().revert().map_err(ModelError::Map)?;
        self.models.reload()
    }

    fn digest(&mut self) -> Result<Option<DigestTask<ModelError>>, ModelError> {
        let view = self.map.view();
        let metadata = view.digest(METADATA_KEY, &end_of_prefix(METADATA_KEY));
        let mut digest = chain_digests(vec![metadata, self.models.digest(&view)]);
        let mut check = Some(ChecksumScan::default());
        Ok(Some(view.clone().spawn_digest(Box::new(move || {
            if let Some(scan) = &mut check {
                let Some(sum) = CHECKSUM.step(scan, &view).map_err(ModelError::Map)? else { return Ok(None) };
                if sum != CHECKSUM.stored(&view).map_err(ModelError::Map)? {
                    return Ok(Some(DIGEST_ALTERED));
                }
                check = None;
            }
            digest()
        }))))
    }
}

impl Snapshot {
    /// Same as [`StateMachine::read`], for any thread.
    ///
    /// # Errors
    /// Fails if the stored state is unreadable or damaged.
    pub fn read(&self, from: &Bytes, bytes_max: usize) -> Result<Part, ModelError> {
        read_shared(&self.view, from, bytes_max)
    }

    /// Begins to read a part in the background, unless that has begun. Returns its position in `ahead`.
    fn read_ahead(&self, from: &Bytes, bytes_max: usize) -> usize {
        let mut ahead = self.ahead.borrow_mut();
        if let Some(position) = ahead.iter().position(|(other, _)| other == from) {
            return position;
        }
        if ahead.len() == PARTS_AHEAD_MAX {
            ahead.pop_front();
        }
        let view = self.view.clone();
        let start = from.clone();
        ahead.push_back((from.clone(), self.view.spawn(move || read_shared(&view, &start, bytes_max))));
        ahead.len() - 1
    }
}

/// Reads a part without the pair that belongs to this member alone.
fn read_shared(view: &View, from: &[u8], bytes_max: usize) -> Result<Part, ModelError> {
    read_part(view, from, bytes_max, |key| key == OWN_KEY).map_err(ModelError::Map)
}

/// True if a pair of the map belongs to this member alone, so that it differs between replicas.
pub fn is_own(key: &[u8]) -> bool {
    key == OWN_KEY || key == CHECKSUM.key
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Answer, Machine, Query, Response};
    use synod_etcd::proto::etcdserverpb::{PutRequest, RangeRequest};
    use synod_etcd::{Command, kv};
    use synod_replica::map::MemoryState;

    fn stored(text: &'static str) -> Stored {
        Stored { replicated: Bytes::from(text), own: Bytes::from_static(b"own") }
    }

    fn apply(machine: &mut Machine, command: Bytes) -> Response {
        machine.apply(Index(1), WallTime(0), command).expect("memory does not fail")
    }

    fn put(machine: &mut Machine, value: &'static [u8]) {
        let key = Bytes::from_static(b"k");
        let value = Bytes::from_static(value);
        let command = Command::Put(PutRequest { key, value, ..PutRequest::default() });
        let outcome = apply(machine, command.encode());
        assert!(matches!(outcome, Response::Store(Ok(_))), "{outcome:?}");
    }

    fn value(machine: &mut Machine) -> Option<Bytes> {
        let range = RangeRequest { key: Bytes::from_static(b"k"), ..RangeRequest::default() };
        let Ok(Answer::Store(Ok(kv::Answer::Range(mut response)))) =
            machine.query(Query::Store(kv::Query::Range(range)))
        else {
            panic!("a range is fine")
        };
        response.kvs.pop().map(|kv| kv.value)
    }

    #[test]
    fn applied_commands_are_visible_at_once_and_stored_with_the_metadata() {
        let mut machine = Machine::open(AnyMap::new(MemoryState::default())).expect("empty");
        put(&mut machine, b"one");
        machine.commit(stored("meta")).expect("memory does not fail");
        put(&mut machine, b"two");
        assert_eq!(value(&mut machine), Some(Bytes::from_static(b"two")));

        let mut crashed = Machine::open(machine.into_map()).expect("it was stored");
        assert_eq!(value(&mut crashed), Some(Bytes::from_static(b"one")));
        assert_eq!(crashed.metadata().expect("memory does not fail"), Some(stored("meta")));
    }

    fn numbered(machine: &mut Machine, count: u64) {
        for i in 0..count {
            let key = Bytes::from(format!("{i:04}"));
            let value = Bytes::from(vec![b'.'; i as usize % 50]);
            let put = Command::Put(PutRequest { key, value, ..PutRequest::default() });
            assert!(matches!(apply(machine, put.encode()), Response::Store(Ok(_))));
        }
        machine.commit(stored("theirs")).expect("memory does not fail");
    }

    /// Returns all parts of a view.
    fn parts(machine: &Machine, view: &Snapshot, bytes_max: usize) -> Vec<Bytes> {
        let mut parts = Vec::new();
        let mut from = Bytes::new();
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
        let mut source = Machine::open(AnyMap::new(MemoryState::default())).expect("empty");
        numbered(&mut source, 300);
        let view = source.view().expect("memory does not fail");
        let hash = source.store().hash_at(source.store().revision()).expect("it is not compacted");
        put(&mut source, b"later");
        source.commit(stored("later")).expect("memory does not fail");
        for bytes_max in [1, 1000, 1 << 20] {
            let mut target = Machine::open(AnyMap::new(MemoryState::default())).expect("empty");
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
        let mut source = Machine::open(AnyMap::new(MemoryState::default())).expect("empty");
        numbered(&mut source, 20);
        let view = source.view().expect("memory does not fail");
        let parts = parts(&source, &view, 100);
        let refused = |parts: &[Bytes]| {
            let mut target = Machine::open(AnyMap::new(MemoryState::default())).expect("empty");
            parts.iter().enumerate().any(|(i, part)| matches!(target.stage(i == 0, part.clone()), Ok(Err(_))))
        };
        assert!(!refused(&parts));
        assert!(refused(&[parts[0].slice(..parts[0].len() - 1)]), "cut short");
        assert!(refused(&[parts[1].clone(), parts[0].clone()]), "out of order");
        assert!(refused(&[parts[0].clone(), parts[0].clone()]), "twice");
    }

    #[test]
    fn a_command_that_does_not_decode_is_answered_by_a_refusal() {
        let mut machine = Machine::open(AnyMap::new(MemoryState::default())).expect("empty");
        assert_eq!(apply(&mut machine, Bytes::new()), Response::Unknown);
        assert_eq!(apply(&mut machine, Bytes::from_static(b"\xff")), Response::Unknown);
        assert!(matches!(apply(&mut machine, Bytes::from_static(b"\x01\xff\xff")), Response::Store(Err(_))));
        assert!(matches!(apply(&mut machine, Bytes::from_static(b"\x41\xff")), Response::Alarms(Err(_))));
    }
}
