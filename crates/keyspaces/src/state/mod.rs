//! The replicated state of the keyspaces: a data model on the cluster's log.
//!
//! Its [`Table`] has the following keys:
//!
//! | key | value |
//! |---|---|
//! | `s` | the [`Registry`] |
//! | `v`, id of a keyspace on the log in eight bytes, the key | the value |
//! | `j`, id of a hosted process in eight bytes | state of its journal |
//! | `r`, id of a hosted process, index of an entry in eight bytes each | the records of that entry |
//! | `k`, id of a hosted process in eight bytes | index of its last checkpoint |
//! | `c`, id of a keyspace on the log, a coordinator in another cluster in eight bytes each | a [`Contact`] |
//!
//! Keys of a keyspace that begin with a zero byte belong to the host. An example is the idempotency marks of
//! sagas.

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
    DESCRIPTION_BYTES_MAX, EXTERNAL_PARTICIPANTS_MAX, ExternalParticipant, KEYSPACES_MAX, Keyspace,
    KeyspaceId, Model, NAME_BYTES_MAX, Refusal, Registry, Secret, UnknownModel,
};

use bytes::Bytes;
use prepared::Prepared;
use std::convert::Infallible;
use std::ops::{ControlFlow, RangeInclusive};
use synod_protocols::commit::Changes;
use synod_protocols::log::Index;
use synod_protocols::{NodeId, Wire, wire_format};
use synod_replica::DigestTask;
use synod_replica::model::{Context, DataModel, FrozenMap, ModelError, SharedMap, Table};

/// First byte of every command of the keyspaces.
pub const TAG: u8 = 0x40;
/// First byte of their map keys.
const PREFIX: u8 = b'K';

/// Key of the registry.
const REGISTRY_KEY: &[u8] = b"s";

/// Length in bytes of the prefix of a value's key: the table's letter and the keyspace's id.
const VALUE_PREFIX_BYTES: usize = 9;

/// Maximum size of the keys and values in one page of a keyspace's list, in bytes.
pub const LIST_BYTES_MAX: usize = 4 << 20;

fn value_key(space: KeyspaceId, key: &[u8]) -> Vec<u8> {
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
        /// See [`Keyspace::founders`].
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
        space: KeyspaceId,
        /// Id of the coordinator.
        coordinator: NodeId,
        /// Address of the coordinator.
        contact: Contact,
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
});

impl Command {
    /// Encodes the command for the log.
    pub fn to_log(&self) -> Bytes {
        let mut out = vec![TAG];
        self.encode(&mut out);
        out.into()
    }

    /// Decodes a command from the log; `None` if it belongs to another data model.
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
    Keyspace(Keyspace),
    /// The external participant that was added, updated or removed.
    ExternalParticipant(ExternalParticipant),
    /// There is a key for session tokens.
    Sealed,
    /// The coordinator's address is stored.
    Contact,
}

/// Response to a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// Response about keyspaces and external participants.
    Registry(Result<Done, Refusal>),
    /// Decision on whether a journal entry of a hosted process counts.
    Process(Verdict),
}

/// The replicated state of the keyspaces: the registry, the values on the log, and the journals of processes.
#[derive(Debug)]
pub struct Keyspaces {
    pub(crate) table: Table,
    registry: Registry,
    /// Number of changes of the registry in this incarnation, so that a host notices them.
    generation: u64,
    /// See [`Keyspaces::must_run`].
    must_run: MustRun,
    prepared: Prepared,
}

impl Keyspaces {
    /// Registry of keyspaces and external participants, with all applied commands.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Number that changes with every change of the registry in this incarnation.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the stored value of a key in a keyspace on the log. Clients read with
    /// [`Keyspaces::visible_value`].
    ///
    /// # Errors
    /// Errors of the map.
    pub fn value(&self, space: KeyspaceId, key: &[u8]) -> Result<Option<Bytes>, ModelError> {
        // The values of a dropped keyspace stay in the map for a while.
        if self.registry.keyspace_on_log(space).is_none() {
            return Ok(None);
        }
        self.table.get(&value_key(space, key))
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
        space: KeyspaceId,
        prefix: &[u8],
        after: &[u8],
        max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, ModelError> {
        Ok(self.page(space, (prefix, after), max, Changes::new())?.pairs)
    }

    /// Same as [`Keyspaces::values`], as if `changes` were applied. Their keys must be in the range.
    fn page(
        &self,
        space: KeyspaceId,
        (prefix, after): (&[u8], &[u8]),
        max: usize,
        changes: Changes,
    ) -> Result<Page, ModelError> {
        let mut page = Page { pairs: Vec::new(), bytes: 0, max };
        if self.registry.keyspace_on_log(space).is_none() {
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
        self.table.scan_from(&prefix, &from, &mut visit)?;
        let _ = changes.try_for_each(|new| page.push(new));
        Ok(page)
    }

    /// Replaces the key for tokens, so that all earlier tokens are refused. Call it only without a log.
    pub fn replace_secret(&mut self, secret: Secret) {
        self.registry.replace_secret(secret);
        self.table.put(REGISTRY_KEY, self.registry.to_bytes());
    }

    fn put_value(&mut self, space: KeyspaceId, key: &[u8], value: Option<Bytes>) {
        match value {
            Some(value) => self.table.put(&value_key(space, key), value),
            None => self.table.remove(&value_key(space, key)),
        }
    }

    /// Removes what connects the state to the members of its cluster and to other clusters: the journals of
    /// all processes, and the addresses of coordinators elsewhere. `member` is the only member from now on.
    pub(crate) fn detach(&mut self, member: NodeId) -> Result<(), ModelError> {
        let spaces: Vec<KeyspaceId> = self.registry.keyspaces().map(|space| space.id).collect();
        for space in spaces {
            self.forget_journal(ProcessId::Keyspace(space))?;
            self.forget_contacts(space)?;
        }
        self.forget_journal(ProcessId::Coordinator)?;
        self.forget_journal(ProcessId::Orchestrator)?;
        self.registry.found_by(member);
        self.table.put(REGISTRY_KEY, self.registry.to_bytes());
        self.generation += 1;
        Ok(())
    }

    fn load(&mut self) -> Result<(), ModelError> {
        let stored = self.table.get(REGISTRY_KEY)?;
        self.registry = match stored {
            Some(bytes) => Registry::from_bytes(bytes).map_err(|_| ModelError::Corrupt {
                table: "registry of keyspaces",
                what: "it cannot be read",
            })?,
            None => Registry::default(),
        };
        self.generation += 1;
        self.load_must_run()?;
        self.load_prepared()
    }

    /// Applies the command of the log entry `index`.
    pub(crate) fn execute(&mut self, index: Index, command: Command) -> Result<Response, ModelError> {
        match command {
            Command::Process { step } => self.take_step(index, step).map(Response::Process),
            command => self.apply_to_registry(index, command).map(Response::Registry),
        }
    }

    fn apply_to_registry(
        &mut self,
        index: Index,
        command: Command,
    ) -> Result<Result<Done, Refusal>, ModelError> {
        if let Command::Drop { name, force } = &command
            && let Some(space) = self.registry.keyspace(name)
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
            && let Some(outside) = self.registry.external_participants().find(|outside| outside.name == *name)
            && self.is_in_open_commit(outside.id)?
        {
            return Ok(Err(Refusal::InCommit(name.clone())));
        }
        if let Command::Contact { space, coordinator, contact } = &command {
            let kept = self.keep_contact(*space, *coordinator, contact)?;
            return Ok(kept.map(|()| Done::Contact));
        }
        let done = self.change(index, command);
        if done.is_ok() {
            self.table.put(REGISTRY_KEY, self.registry.to_bytes());
            self.generation += 1;
        }
        Ok(done)
    }

    fn change(&mut self, index: Index, command: Command) -> Result<Done, Refusal> {
        let id = KeyspaceId(index.0);
        Ok(match command {
            Command::Create { name, model, founders, secret } => {
                Done::Keyspace(self.registry.create(Keyspace { id, name, model, founders }, secret)?)
            }
            Command::Drop { name, .. } => Done::Keyspace(self.registry.drop_keyspace(&name)?),
            Command::Register { name, description } => {
                Done::ExternalParticipant(self.registry.register(ExternalParticipant {
                    id,
                    name,
                    description,
                })?)
            }
            Command::Unregister { name } => Done::ExternalParticipant(self.registry.unregister(&name)?),
            Command::Seal { secret } => {
                self.registry.seal(secret);
                Done::Sealed
            }
            Command::Process { .. } | Command::Contact { .. } => return Err(Refusal::Malformed),
        })
    }
}

impl DataModel for Keyspaces {
    const TAGS: RangeInclusive<u8> = TAG..=TAG;
    const PREFIXES: RangeInclusive<u8> = PREFIX..=PREFIX;

    type Query = Infallible;
    type Answer = Infallible;
    type Response = Response;

    fn open(map: SharedMap) -> Result<Self, ModelError> {
        let (table, registry) = (Table::open(map, PREFIX)?, Registry::default());
        let (must_run, prepared) = (MustRun::new(), Prepared::default());
        let mut keyspaces = Keyspaces { table, registry, generation: 0, must_run, prepared };
        keyspaces.load()?;
        Ok(keyspaces)
    }

    fn reload(&mut self) -> Result<(), ModelError> {
        self.table.reload()?;
        self.load()
    }

    fn apply(&mut self, context: &Context, command: Bytes) -> Result<Response, ModelError> {
        match Command::from_log(&command) {
            Some(Ok(command)) => self.execute(context.index, command),
            _ => Ok(Response::Registry(Err(Refusal::Malformed))),
        }
    }

    fn query(&self, query: Infallible) -> Result<Infallible, ModelError> {
        Ok(query)
    }

    fn commit(&mut self) -> Result<(), ModelError> {
        self.table.commit()
    }

    fn uncommitted_bytes(&self) -> usize {
        self.table.uncommitted_bytes()
    }

    fn digest(&self, view: &FrozenMap) -> DigestTask<ModelError> {
        self.table.digest(view)
    }

    fn is_sweeping(&self) -> bool {
        self.table.is_sweeping()
    }

    fn sweep_if_idle(&mut self) -> Result<(), ModelError> {
        self.table.sweep_if_idle()
    }
}

#[cfg(test)]
mod tests;
