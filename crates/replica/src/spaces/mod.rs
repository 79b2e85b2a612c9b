//! State machine of the server: the etcd store and the keyspaces, on the same log.
//!
//! All data is in the ordered map of the store, under keys that belong to the node and that clients of the
//! etcd API cannot see. So snapshots, catch-up and recovery include it without special code.
//!
//! | key | value |
//! |---|---|
//! | `s` | the [`Registry`] |
//! | `v`, id of a keyspace on the log in eight bytes, the key | the value |
//! | `j`, id of a hosted process in eight bytes | state of its journal |
//! | `r`, id of a hosted process, index of an entry in eight bytes each | the records of that entry |
//! | `a` | the members with too little free disk space |
//! | `m` | the members with an alarm that lasts until a client disarms it |
//! | `c`, id of a keyspace on the log, a coordinator in another cluster in eight bytes each | a [`Contact`] |
//!
//! Keys of a keyspace that begin with a zero byte belong to the host. An example is the idempotency marks of
//! sagas.
//!
//! A command of this module begins with [`TAG`]. No command of the store does.

mod alarms;
mod contacts;
mod incarnations;
mod journals;
mod prepared;
mod registry;

pub use contacts::{CONTACT_ENDPOINT_BYTES_MAX, CONTACT_ENDPOINTS_MAX, CONTACTS_MAX, Contact};
pub use incarnations::{Entry, Journal, Verdict};
pub use journals::{MustRun, ProcessId, Resolution, Step};
pub use prepared::Visible;

pub use registry::{
    KEYSPACES_MAX, Model, NAME_BYTES_MAX, OUTSIDE_BYTES_MAX, OUTSIDE_MAX, Outside, Refusal, Registry, Secret,
    Space, SpaceId,
};

use crate::kv::{self, AnyMap, AnyView, KvError, KvMachine};
use crate::machine::{Part, StagingStep, StateMachine, Stored};
use bytes::Bytes;
use prepared::Prepared;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use synod_etcd::{Error, Leases};
use synod_protocols::commit::Changes;
use synod_protocols::log::{Index, Ticket};
use synod_protocols::{NodeId, Wire, wire_format};

/// First byte of every command of this module.
pub const TAG: u8 = 0x40;

/// Key of the registry.
const REGISTRY_KEY: &[u8] = b"s";

/// Length in bytes of the prefix of a value's key: the table's letter and the keyspace's id.
const VALUE_PREFIX_BYTES: usize = 9;

/// Maximum size of the keys and values in one page of a keyspace's list, in bytes.
pub const LIST_BYTES_MAX: usize = 4 << 20;

fn value_key(space: SpaceId, key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(VALUE_PREFIX_BYTES + key.len());
    out.push(b'v');
    out.extend_from_slice(&space.0.to_be_bytes());
    out.extend_from_slice(key);
    out
}

/// A page of a keyspace's list.
struct Page {
    pairs: Vec<(Bytes, Bytes)>,
    /// Size of the pairs.
    bytes: usize,
    /// Maximum number of pairs.
    max: usize,
}

impl Page {
    fn is_full(&self) -> bool {
        self.pairs.len() == self.max || (self.bytes > LIST_BYTES_MAX && self.pairs.len() > 1)
    }

    /// Adds a key unless it is deleted. Breaks if the page is full.
    fn push(&mut self, (key, value): (Bytes, Option<Bytes>)) -> ControlFlow<()> {
        if self.is_full() {
            return ControlFlow::Break(());
        }
        if let Some(value) = value {
            self.bytes += key.len() + value.len();
            self.pairs.push((key, value));
        }
        ControlFlow::Continue(())
    }
}

/// A command in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Creates a keyspace. Its id is the index of the log entry.
    Create {
        /// Name of the keyspace.
        name: String,
        /// Consistency model.
        model: Model,
        /// See [`Space::founders`].
        founders: Vec<NodeId>,
        /// Key for session tokens, used if there is none yet.
        secret: Secret,
    },
    /// Drops a keyspace with all its data.
    Drop {
        /// Name of the keyspace.
        name: String,
        /// True to drop a keyspace on the log even if it holds keys. For other keyspaces the host decides.
        force: bool,
    },
    /// Adds an external participant, or updates its description. The id of a new one is the index of the log
    /// entry.
    Register {
        /// Name of the participant.
        name: String,
        /// Address and type, in the server's encoding.
        description: Bytes,
    },
    /// Removes an external participant.
    Unregister {
        /// Name of the participant.
        name: String,
    },
    /// Journal entry of a hosted process.
    Process {
        /// The entry.
        step: Step,
    },
    /// Sets the key for session tokens if there is none yet.
    Seal {
        /// The key.
        secret: Secret,
    },
    /// Stores the address of a coordinator in another cluster that is about to request a promise from a
    /// keyspace on the log.
    Contact {
        /// Id of the keyspace.
        space: SpaceId,
        /// Id of the coordinator.
        coordinator: NodeId,
        /// Address of the coordinator.
        contact: Contact,
    },
    /// Raises or clears the alarm of a member with too little free disk space.
    Alarm {
        /// Id of the member.
        member: NodeId,
        /// True to raise the alarm.
        is_raised: bool,
    },
    /// Raises or disarms an alarm that lasts until a client disarms it.
    LastingAlarm {
        /// Id of the member, or 0.
        member: NodeId,
        /// True to raise the alarm.
        is_raised: bool,
    },
}

wire_format!(enum Command {
    1 => Create { name, model, founders, secret },
    2 => Drop { name, force },
    3 => Register { name, description },
    4 => Unregister { name },
    5 => Process { step },
    6 => Seal { secret },
    7 => Contact { space, coordinator, contact },
    8 => Alarm { member, is_raised },
    9 => LastingAlarm { member, is_raised },
});

impl Command {
    /// Encodes the command for the log.
    pub fn to_log(&self) -> Bytes {
        let mut out = vec![TAG];
        self.encode(&mut out);
        out.into()
    }

    /// Decodes a command from the log; `None` if it is a command of the store.
    ///
    /// # Errors
    /// [`Refusal::Malformed`].
    pub fn from_log(command: &Bytes) -> Option<Result<Command, Refusal>> {
        (command.first() == Some(&TAG))
            .then(|| Command::from_bytes(command.slice(1..)).map_err(|_| Refusal::Malformed))
    }
}

/// Result of a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Done {
    /// The keyspace that was created, found or dropped.
    Space(Space),
    /// The external participant that was added, updated or removed.
    Outside(Outside),
    /// There is a key for session tokens.
    Sealed,
    /// The coordinator's address is stored.
    Contact,
    /// The alarm is raised or cleared.
    Alarm,
}

/// Read-only requests of clients.
#[derive(Clone, Debug, PartialEq)]
pub enum Query {
    /// Query of the etcd store.
    Store(kv::Query),
    /// Confirms the applied index, without reading anything. As a linearizable read it guarantees that later
    /// reads of the state include all writes acknowledged before it.
    Reached,
}

/// Answers to [`Query`].
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// Answer of the etcd store.
    Store(Result<kv::Answer, synod_etcd::Refusal>),
    /// Answer to [`Query::Reached`].
    Reached,
}

/// Responses to commands.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// Response of the etcd store.
    Store(synod_etcd::Outcome),
    /// Response about keyspaces and external participants.
    Spaces(Result<Done, Refusal>),
    /// Decision on whether a journal entry of a hosted process counts.
    Process(Verdict),
}

/// State machine of the server. See [the module](self).
#[derive(Debug)]
pub struct SpacesMachine {
    kv: KvMachine,
    registry: Registry,
    /// Number of changes of the registry in this incarnation, so that a host notices them.
    generation: u64,
    /// See [`SpacesMachine::must_run`].
    must_run: MustRun,
    prepared: Prepared,
    /// See [`SpacesMachine::alarms`].
    alarms: BTreeSet<NodeId>,
    /// See [`SpacesMachine::lasting_alarms`].
    lasting_alarms: BTreeSet<NodeId>,
}

impl SpacesMachine {
    /// Opens the state in `map`. An empty map is an empty state.
    ///
    /// # Errors
    /// Errors of the map, and a map with other contents.
    pub fn open(map: AnyMap) -> Result<Self, KvError> {
        let (kv, registry) = (KvMachine::open(map)?, Registry::default());
        let (must_run, alarms, lasting_alarms) = (MustRun::new(), BTreeSet::new(), BTreeSet::new());
        let prepared = Prepared::default();
        let mut machine =
            SpacesMachine { kv, registry, generation: 0, must_run, prepared, alarms, lasting_alarms };
        machine.load()?;
        Ok(machine)
    }

    /// The etcd store with all applied commands.
    pub fn store(&self) -> &synod_etcd::Store<AnyMap> {
        self.kv.store()
    }

    /// Mutable access to the etcd store, for its recorded changes. Do not apply commands to it.
    pub fn store_mut(&mut self) -> &mut synod_etcd::Store<AnyMap> {
        self.kv.store_mut()
    }

    /// Returns the underlying map without uncommitted changes, as after a crash.
    pub fn into_map(self) -> AnyMap {
        self.kv.into_map()
    }

    /// Registry of keyspaces and external participants, with all applied commands.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Number that changes with every change of the registry in this incarnation.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the stored value of a key in a keyspace on the log. Clients read with
    /// [`SpacesMachine::visible_value`].
    ///
    /// # Errors
    /// Errors of the map.
    pub fn value(&self, space: SpaceId, key: &[u8]) -> Result<Option<Bytes>, KvError> {
        // The values of a dropped keyspace stay in the map for a while.
        if self.registry.space_on_log(space).is_none() {
            return Ok(None);
        }
        self.kv.store().node_get(&value_key(space, key)).map_err(Error::Map)
    }

    /// Returns keys and values of a keyspace on the log, in order.
    ///
    /// Keys begin with `prefix` and come after `after`; at most `max` are returned. The host's own keys are
    /// omitted unless `prefix` begins with a zero byte. Ends with the first pair that does not fit into a
    /// page of [`LIST_BYTES_MAX`]. The very first one always fits.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn values(
        &self,
        space: SpaceId,
        prefix: &[u8],
        after: &[u8],
        max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, KvError> {
        Ok(self.page(space, (prefix, after), max, Changes::new())?.pairs)
    }

    /// Same as [`SpacesMachine::values`], as if `changes` were applied. Their keys must be in the range.
    fn page(
        &self,
        space: SpaceId,
        (prefix, after): (&[u8], &[u8]),
        max: usize,
        changes: Changes,
    ) -> Result<Page, KvError> {
        let mut page = Page { pairs: Vec::new(), bytes: 0, max };
        if self.registry.space_on_log(space).is_none() {
            return Ok(page);
        }
        let mut changes = changes.into_iter().map(|(key, value)| (Bytes::from(key), value)).peekable();
        let mut visit = |stored: Bytes, value: &Bytes| {
            let key = stored.slice(VALUE_PREFIX_BYTES..);
            if !after.is_empty() && &key[..] <= after {
                return ControlFlow::Continue(());
            }
            while let Some(new) = changes.next_if(|(changed, _)| *changed < key) {
                page.push(new)?;
            }
            page.push(changes.next_if(|(changed, _)| *changed == key).unwrap_or((key, Some(value.clone()))))
        };
        // The host's own keys begin with a zero byte, so they come first.
        let first = [u8::from(prefix.first() != Some(&0))];
        let (prefix, from) = (value_key(space, prefix), value_key(space, after.max(&first[..])));
        self.kv.store().node_scan_from(&prefix, &from, &mut visit).map_err(Error::Map)?;
        let _ = changes.try_for_each(|new| page.push(new));
        Ok(page)
    }

    /// Replaces the key for tokens, so that all earlier tokens are refused. Call it only without a log.
    pub fn replace_secret(&mut self, secret: Secret) {
        self.registry.replace_secret(secret);
        self.kv.store_mut().node_put(REGISTRY_KEY, self.registry.to_bytes());
    }

    fn put_value(&mut self, space: SpaceId, key: &[u8], value: Option<Bytes>) {
        match value {
            Some(value) => self.kv.store_mut().node_put(&value_key(space, key), value),
            None => self.kv.store_mut().node_remove(&value_key(space, key)),
        }
    }

    /// Removes what connects the state to the members of its cluster and to other clusters: the journals of
    /// all processes, and the addresses of coordinators elsewhere. `member` is the only member from now on.
    pub(crate) fn detach(&mut self, member: NodeId) -> Result<(), KvError> {
        let spaces: Vec<SpaceId> = self.registry.spaces().map(|space| space.id).collect();
        for space in spaces {
            self.forget_journal(ProcessId::Keyspace(space))?;
            self.forget_contacts(space)?;
        }
        self.forget_journal(ProcessId::Coordinator)?;
        self.forget_journal(ProcessId::Orchestrator)?;
        self.clear_alarms();
        self.registry.found_by(member);
        self.kv.store_mut().node_put(REGISTRY_KEY, self.registry.to_bytes());
        self.generation += 1;
        Ok(())
    }

    fn load(&mut self) -> Result<(), KvError> {
        let stored = self.kv.store().node_get(REGISTRY_KEY).map_err(Error::Map)?;
        self.registry = match stored {
            Some(bytes) => Registry::from_bytes(bytes)
                .map_err(|_| Error::Corrupt { table: "registry of keyspaces", what: "it cannot be read" })?,
            None => Registry::default(),
        };
        self.generation += 1;
        self.load_alarms()?;
        self.load_must_run()?;
        self.load_prepared()
    }

    fn apply_own(&mut self, index: Index, command: Command) -> Result<Result<Done, Refusal>, KvError> {
        if let Command::Drop { name, force } = &command
            && let Some(space) = self.registry.space(name)
        {
            let id = space.id;
            if self.resolution(id)? == Resolution::InDoubt || self.is_in_open_commit(id)? {
                return Ok(Err(Refusal::InTransaction(name.clone())));
            }
            if !force && !self.values(id, b"", b"", 1)?.is_empty() {
                return Ok(Err(Refusal::HoldsKeys(name.clone())));
            }
            self.forget_space(id)?;
        }
        if let Command::Unregister { name } = &command
            && let Some(outside) = self.registry.outside().find(|outside| outside.name == *name)
            && self.is_in_open_commit(outside.id)?
        {
            return Ok(Err(Refusal::InCommit(name.clone())));
        }
        if let Command::Contact { space, coordinator, contact } = &command {
            let kept = self.keep_contact(*space, *coordinator, contact)?;
            return Ok(kept.map(|()| Done::Contact));
        }
        if let Command::Alarm { member, is_raised } = command {
            self.set_alarm(member, is_raised, false);
            return Ok(Ok(Done::Alarm));
        }
        if let Command::LastingAlarm { member, is_raised } = command {
            self.set_alarm(member, is_raised, true);
            return Ok(Ok(Done::Alarm));
        }
        let done = self.change(index, command);
        if done.is_ok() {
            self.kv.store_mut().node_put(REGISTRY_KEY, self.registry.to_bytes());
            self.generation += 1;
        }
        Ok(done)
    }

    fn change(&mut self, index: Index, command: Command) -> Result<Done, Refusal> {
        let id = SpaceId(index.0);
        Ok(match command {
            Command::Create { name, model, founders, secret } => {
                Done::Space(self.registry.create(Space { id, name, model, founders }, secret)?)
            }
            Command::Drop { name, .. } => Done::Space(self.registry.drop_space(&name)?),
            Command::Register { name, description } => {
                Done::Outside(self.registry.register(Outside { id, name, description })?)
            }
            Command::Unregister { name } => Done::Outside(self.registry.unregister(&name)?),
            Command::Seal { secret } => {
                self.registry.seal(secret);
                Done::Sealed
            }
            Command::Process { .. }
            | Command::Contact { .. }
            | Command::Alarm { .. }
            | Command::LastingAlarm { .. } => {
                return Err(Refusal::Malformed);
            }
        })
    }
}

impl StateMachine for SpacesMachine {
    type Query = Query;
    type Answer = Answer;
    type Response = Response;
    type Error = KvError;
    type View = AnyView;

    fn apply(&mut self, index: Index, command: Bytes) -> Result<Response, Self::Error> {
        Ok(match Command::from_log(&command) {
            Some(Ok(Command::Process { step })) => Response::Process(self.take_step(index, step)?),
            Some(Ok(command)) => Response::Spaces(self.apply_own(index, command)?),
            Some(Err(refusal)) => Response::Spaces(Err(refusal)),
            None => Response::Store(self.kv.apply(index, command)?),
        })
    }

    fn query(&mut self, query: Query) -> Result<Answer, Self::Error> {
        Ok(match query {
            Query::Store(query) => Answer::Store(self.kv.query(query)?),
            Query::Reached => Answer::Reached,
        })
    }

    fn leases(&mut self) -> Option<&mut Leases> {
        self.kv.leases()
    }

    fn answer_bytes(answer: &Answer) -> usize {
        match answer {
            Answer::Store(answer) => KvMachine::answer_bytes(answer),
            Answer::Reached => 0,
        }
    }

    fn response_bytes(response: &Response) -> usize {
        match response {
            Response::Store(outcome) => KvMachine::response_bytes(outcome),
            Response::Spaces(_) | Response::Process(_) => 0,
        }
    }

    fn room_bytes(&self) -> usize {
        self.kv.room_bytes()
    }

    fn uncommitted_bytes(&self) -> usize {
        self.kv.uncommitted_bytes()
    }

    fn metadata(&self) -> Result<Option<Stored>, Self::Error> {
        self.kv.metadata()
    }

    fn commit(&mut self, stored: Stored) -> Result<(), Self::Error> {
        self.kv.commit(stored)
    }

    fn persist(&mut self, ticket: Ticket) -> Result<(), Self::Error> {
        self.kv.persist(ticket)
    }

    fn persisted(&mut self, ticket: Ticket) {
        self.kv.persisted(ticket);
    }

    fn view(&mut self) -> Result<AnyView, Self::Error> {
        self.kv.view()
    }

    fn read(&self, view: &AnyView, from: &Bytes, bytes_max: usize) -> Result<Part, Self::Error> {
        self.kv.read(view, from, bytes_max)
    }

    fn stage(&mut self, first: bool, part: Bytes) -> Result<Result<(), String>, Self::Error> {
        self.kv.stage(first, part)
    }

    fn poll_staging(&mut self, next: StagingStep) -> Result<bool, Self::Error> {
        self.kv.poll_staging(next)
    }

    fn unstage(&mut self) {
        self.kv.unstage();
    }

    fn install(&mut self, stored: Stored) -> Result<(), Self::Error> {
        self.kv.install(stored)?;
        self.load()
    }
}

#[cfg(test)]
mod tests;
