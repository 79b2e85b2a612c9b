//! The store as a data model of a replica.

use std::ops::RangeInclusive;

use bytes::Bytes;
use synod_replica::leases::{LeaseOwner, LeaseTerm, Leases};
use synod_replica::map::MapError;
use synod_replica::model::{
    ClusterState, Context, DIGEST_STEP_ENTRIES, DataModel, Digest, ModelError, ModelId, SharedMap, View,
    chain_digests,
};

use crate::budget::CommandLimits;
use crate::command::{Command, Outcome, Response, message_len};
use crate::entry::limited_entry;
use crate::layout::{CURRENT, META, VERSIONS, first_change_key};
use crate::proto::etcdserverpb::{
    LeaseLeasesResponse, LeaseStatus, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use crate::proto::synodpb::{LeaseBegin, LeaseExpire};
use crate::refusal::{Error, Refusal};
use crate::store::{Store, header};

/// Read-only requests of clients.
#[derive(Clone, Debug, PartialEq)]
pub enum Query {
    /// Range of keys with their values.
    Range(RangeRequest),
    /// Read-only transaction.
    Txn(TxnRequest, CommandLimits),
    /// Ids of all leases.
    Leases,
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
}

/// Id of the store in requests about leases.
pub const MODEL: ModelId = <Store<SharedMap> as DataModel>::ID;

/// Turns a refusal by the store into a response. All other errors are failures of the state.
///
/// # Errors
/// The state cannot be read.
pub fn settle<T>(result: Result<T, Error<MapError>>) -> Result<Result<T, Refusal>, ModelError> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Error::Refused(refusal)) => Ok(Err(refusal)),
        Err(Error::Map(error)) => Err(ModelError::Map(error)),
        Err(Error::Corrupt { table, what }) => Err(ModelError::Corrupt { table, what }),
    }
}

/// Converts the result of a call that refuses nothing.
fn unrefused<T>(result: Result<T, Error<MapError>>) -> Result<T, ModelError> {
    Ok(settle(result)?.expect("only commands and queries are refused"))
}

impl Store<SharedMap> {
    /// Returns the keys and their history as they are now, for a read on another thread. It has no leases and
    /// no users.
    pub fn view(&self) -> Store<View> {
        self.on(self.map().view())
    }

    /// Same as [`Store::view`], with [limited](View::limited) scans.
    pub fn limited_view(&self, entries: u64) -> Store<View> {
        self.on(self.map().view().limited(entries))
    }

    /// Same as [`Store::view`], for reads of single keys that [do not wait for the disk](View::cached).
    pub fn cached_view(&self) -> Store<View> {
        self.on(self.map().view().cached())
    }

    pub(crate) fn run_query(&self, query: &Query) -> Result<Answer, Error<MapError>> {
        match query {
            Query::Range(range) => self.range(range).map(Answer::Range),
            Query::Txn(txn, limits) => self.read_txn(txn, *limits).map(Answer::Txn),
            Query::Leases => {
                let leases = self.leases.iter().map(|(id, _)| LeaseStatus { id }).collect();
                Ok(Answer::Leases(LeaseLeasesResponse { header: header(self.meta.revision), leases }))
            }
        }
    }
}

impl DataModel for Store<SharedMap> {
    const TAGS: RangeInclusive<u8> = 0x00..=0x3f;
    const PREFIXES: RangeInclusive<u8> = b'a'..=b'z';

    type Query = Query;
    type Answer = Result<Answer, Refusal>;
    type Response = Outcome;

    fn open(map: SharedMap) -> Result<Self, ModelError> {
        unrefused(Store::open(map))
    }

    fn reload(&mut self) -> Result<(), ModelError> {
        unrefused(self.replace(|_| Ok(())))
    }

    fn required_version(command: &Bytes) -> Option<u8> {
        crate::entry::required_version(command)
    }

    fn apply(&mut self, context: &Context, command: Bytes) -> Result<Outcome, ModelError> {
        self.omits_results = !context.is_answered;
        self.cluster_version = context.version;
        let before = self.revision();
        let result = self.apply_entry(command);
        self.maybe_mark(context, before);
        self.omits_results = false;
        settle(result)
    }

    fn prefetch(&self, command: &Bytes) {
        if let Ok(command) = Command::decode(crate::entry_content(command.clone())) {
            self.prefetch_keys(&command);
        }
    }

    fn query(&self, query: Query) -> Result<Self::Answer, ModelError> {
        settle(self.run_query(&query))
    }

    fn commit(&mut self) -> Result<(), ModelError> {
        unrefused(Store::commit(self))
    }

    fn uncommitted_bytes(&self) -> usize {
        Store::uncommitted_bytes(self)
    }

    fn lease_owners(&mut self, visit: &mut dyn FnMut(&mut dyn LeaseOwner)) {
        visit(self);
    }

    fn share(&self, cluster: &mut ClusterState) {
        cluster.users_revision = self.auth.checked();
    }

    fn digest(&self, view: &View) -> Digest {
        let store = self.on(view.clone());
        let mut reader = store.begin_hash(store.revision()).expect("the current revision can be read");
        let history = move || {
            let is_complete = unrefused(store.hash_part(&mut reader, DIGEST_STEP_ENTRIES))?;
            Ok(is_complete.then(|| reader.finish() ^ store.key_count()))
        };
        // The hash of the history covers the tables in between, without what awaits the sweep.
        chain_digests(vec![
            Box::new(history),
            view.digest(&[*Self::PREFIXES.start()], &[CURRENT]),
            view.digest(&[CURRENT + 1], &[META]),
            view.digest(&[META + 1], &[VERSIONS]),
            view.digest(&first_change_key(self.meta.compacted), &[Self::PREFIXES.end() + 1]),
        ])
    }

    fn is_sweeping(&self) -> bool {
        Store::is_sweeping(self)
    }

    fn sweep_if_idle(&mut self) -> Result<(), ModelError> {
        unrefused(Store::sweep_if_idle(self))
    }

    fn answer_bytes(answer: &Self::Answer) -> usize {
        match answer {
            Ok(Answer::Range(response)) => message_len(response),
            Ok(Answer::Txn(response)) => message_len(response),
            Ok(Answer::Leases(response)) => message_len(response),
            Err(_) => 0,
        }
    }

    fn response_bytes(response: &Outcome) -> usize {
        response.as_ref().map_or(0, Response::message_len)
    }
}

impl LeaseOwner for Store<SharedMap> {
    fn model(&self) -> ModelId {
        MODEL
    }

    fn leases(&mut self) -> &mut Leases {
        &mut self.leases
    }

    fn begin_command(&self, LeaseTerm { epoch, incarnation }: LeaseTerm) -> Bytes {
        Command::LeaseBegin(LeaseBegin { epoch, incarnation }).encode()
    }

    fn expire_command(&self, term: LeaseTerm, due: Vec<(i64, u64)>, memory_bytes_max: u64) -> Bytes {
        let LeaseTerm { epoch, incarnation } = term;
        let (ids, grants) = due.into_iter().unzip();
        let command = Command::LeaseExpire(LeaseExpire { epoch, incarnation, ids, grants });
        let limits = CommandLimits { deletion_bytes_max: memory_bytes_max, ..CommandLimits::default() };
        limited_entry(&command, command.encode(), limits)
    }
}
