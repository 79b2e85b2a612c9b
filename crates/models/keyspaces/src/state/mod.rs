//! The replicated state of the keyspaces: a data model on the cluster's log.
//!
//! Its [`Table`] has the following keys:
//!
//! | key | value |
//! |---|---|
//! | `s` | the [`Registry`] |
//! | `v`, id of a keyspace on the log in eight bytes, the key | the value, with its time to live |
//! | `j`, id of a hosted process in eight bytes | state of its journal |
//! | `r`, id of a hosted process, index of an entry in eight bytes each | the records of that entry |
//! | `k`, id of a hosted process in eight bytes | index of its last checkpoint |
//! | `c`, id of a keyspace on the log, a coordinator in another cluster in eight bytes each | a [`Contact`] |
//! | `n` | the current [`Version`], and the progress of expiry |
//! | `e`, a version | the state's age when it had reached this version, for expiry |
//! | `u`, id of a keyspace, the escaped key, a version | the value that this version replaced |
//! | `x`, a version, id of a keyspace | the keys that this version changed |
//! | `p`, id of a prepared transaction | its version |
//! | `i`, digest of an idempotency key or of an order's id | its [`StoredReceipt`], see also [`orders`] |
//! | `U`, name of a user | the size of the user's orders |
//! | `O`, hash of an order's id, inverted id of its saga | nothing |
//! | `S`, inverted id of a saga | its [summary](summaries), after its records have expired |
//! | `g`, inverted id of a saga, index of an entry | the saga's records in that entry, with its time |
//! | `g`, inverted id of a saga, 255, name of a step | the result of that step at a keyspace |
//! | `o`, inverted id of an unfinished saga | nothing |
//! | `y`, a version | the receipt or the saga whose retention began then |
//! | `h`, a version | the internal key of a forwarded write whose receipt was stored then |
//! | `a`, a version, a key of this table | a [timer](timers) that has not started |
//! | `b`, an age, a key of this table | a timer that ends at this age |
//! | `q`, the key of a value | the place of its timer |
//! | `m` | the [`Membership`] in a cluster with several groups |
//! | `t`, id of a commit that some participant has not acknowledged | its version |
//! | `f` | the [`Recovery`] |
//! | `l`, id of another group, a slot | a recent commit with that group. Without a slot: their number |
//! | `w` | the [`Transfer`] |
//! | `d`, id of a move, a number | a value, a replaced value or a receipt that was written during the move |

mod age;
mod changes;
mod contacts;
mod credentials;
mod groups;
mod holders;
mod incarnations;
mod journals;
mod orders;
mod outcomes;
mod prepared;
mod pruning;
mod registry;
mod saga_start;
mod sagas;
mod summaries;
mod timers;
mod trial_restore;
mod values;
mod versions;
mod work;

pub(crate) use age::Age;
pub use age::Elapsed;
pub use changes::{ChangedKeys, Entries, Watched};
pub use contacts::{CONTACT_ENDPOINT_BYTES_MAX, CONTACT_ENDPOINTS_MAX, CONTACTS_MAX, Contact};
pub use credentials::without_credentials;
pub use groups::{
    Affected, Evidence, Fence, Orphan, PendingRecovery, Predecessor, Reconciliation, Recovery,
    RecoveryCommand, RecoveryReport, Succession, WrittenKey,
};
pub(crate) use groups::{Assembly, GROUP_IDS_MAX, Parts, is_placement, participant_in};
pub use groups::{
    BOUNDARY_BYTES_MAX, CLOCK_ERROR_MAX, Change, Chunk, Cursor, GROUPS_MAX, Group, GroupCommand, GroupId,
    GroupKey, GroupState, Layout, Membership, Move, RANGES_MAX, Range, Span, Timing, Transfer,
};
pub use groups::{Closing, Export, ExportError, ExportPart, ExportRequest, ExportStep, HOLD_TIME, Hold};
pub use groups::{Collection, Gaps, LayoutError, Pager, RangeQuery, ReceiptBatch, Slice, Ttls};
pub use incarnations::{Entry, Journal, Verdict};
pub use journals::{MustRun, ProcessId, Resolution, Step};
pub use orders::{Order, Usage};
pub use outcomes::{IdempotencyKey, Outcome, Receipt, Retention, Route, StoredReceipt};
pub(crate) use prepared::LOCKS;
pub use pruning::{Prune, Pruned};
pub use saga_start::SagaStart;
pub(crate) use sagas::Mark;
pub use sagas::{History, Label};
pub use summaries::SagaOrder;
pub(crate) use summaries::{StepEnd, StepSummary, Summary};
pub(crate) use timers::TIMER_INTERVAL;
pub use trial_restore::TrialPairs;
pub(crate) use values::View;
pub use values::{LIST_BYTES_MAX, Visible};
pub use versions::Version;
pub use work::{Branches, Executed, Once, ReadCheck};

pub use registry::{
    DEFAULT_NAME, DESCRIPTION_BYTES_MAX, EXTERNAL_PARTICIPANTS_MAX, ExternalParticipant, KEYSPACES_MAX,
    Keyspace, KeyspaceId, Model, NAME_BYTES_MAX, Refusal, Registry, Secret, UnknownModel,
};

use bytes::Bytes;
use prepared::Prepared;
use std::convert::Infallible;
use std::ops::{ControlFlow, RangeInclusive};
use std::time::Duration;
use synod_protocols::log::Index;
use synod_protocols::{NodeId, Wire, wire_format};
use synod_replica::Versions;
use synod_replica::WallTime;
use synod_replica::model::{Context, DataModel, Digest, ModelError, SharedMap, Table, TableView};
use values::value_key;
use versions::Clock;

/// First byte of every command of the keyspaces.
pub const TAG: u8 = 0x40;
/// First byte of their map keys.
const PREFIX: u8 = b'K';

/// Key of the registry.
const REGISTRY_KEY: &[u8] = b"s";

/// Decodes a value of the table.
fn decode<T: Wire>(stored: Bytes) -> Result<T, ModelError> {
    T::from_bytes(stored)
        .map_err(|_| ModelError::Corrupt { table: "keyspaces", what: "a record cannot be read" })
}

/// A command in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Creates a keyspace.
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
    /// Adds an external participant, or updates its description.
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
    /// Executes work on keyspaces atomically.
    Execute {
        /// The work.
        branches: Branches,
        /// The record that prevents a second execution.
        once: Once,
    },
    /// Same as [`Command::Execute`], and begins a saga if the work commits.
    ExecuteWithSaga {
        /// The work.
        branches: Branches,
        /// The record that prevents a second execution.
        once: Once,
        /// The saga.
        start: SagaStart,
    },
    /// Stores the outcome of an aborted transaction, unless it has one already.
    Abort {
        /// The place of the outcome.
        once: Once,
        /// The outcome.
        outcome: Outcome,
    },
    /// Removes some of the versions and outcomes that are older than their retention.
    Expire {
        /// The leader's configuration.
        retention: Retention,
        /// The time since the last such command.
        elapsed: Elapsed,
    },
    /// Changes the layout, or continues a move.
    Groups {
        /// The command.
        command: GroupCommand,
    },
    /// Another command, with the timestamps that it needs in a cluster with several groups.
    Timed {
        /// The timestamps.
        timing: Timing,
        /// The encoded command.
        command: Bytes,
    },
    /// Continues the recovery of a group.
    Recovery {
        /// The command.
        command: RecoveryCommand,
    },
    /// Removes some orders before the end of their retention.
    PruneOrders {
        /// The selection.
        prune: Prune,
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
    8 => Execute { branches, once },
    9 => Abort { once, outcome },
    10 => Expire { retention, elapsed },
    11 => Groups { command },
    12 => Timed { timing, command },
    13 => Recovery { command },
    14 => PruneOrders { prune },
    15 => ExecuteWithSaga { branches, once, start },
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
    /// Result of work, or of storing an abort.
    Executed(Executed),
    /// Time until more data expires, if there is any left.
    Expired(Option<Duration>),
    /// Response about groups. The error is a message for the operator.
    Groups(Result<(), LayoutError>),
    /// Result of pruning orders.
    Pruned(Pruned),
}

/// The replicated state of the keyspaces: the registry, the values on the log, and the journals of processes.
#[derive(Debug)]
pub struct Keyspaces {
    pub(crate) table: Table,
    registry: Registry,
    /// Number of changes of the registry in this incarnation, so that a host notices them.
    generation: u64,
    /// Number of applied [`GroupCommand::PauseFenced`], in the same way.
    pub(crate) pauses: u64,
    /// See [`Keyspaces::must_run`].
    must_run: MustRun,
    prepared: Prepared,
    clock: Clock,
    /// Time of the entry that is being applied.
    time: WallTime,
    /// Its timestamps, if it has any.
    timing: Option<Timing>,
    membership: Option<Membership>,
    transfer: Transfer,
    recovery: Recovery,
    /// See [`Keyspaces::take_changed_keys`].
    changed_keys: ChangedKeys,
    usage: Usage,
}

/// The keyspaces at one moment, on their way to another thread.
#[derive(Debug)]
pub struct KeyspacesView(TableView);

impl KeyspacesView {
    /// Returns a state that can only be read. This loads the registry and the prepared transactions.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn open(&self) -> Result<Keyspaces, ModelError> {
        Keyspaces::on(self.0.open())
    }
}

impl Keyspaces {
    /// Returns the current state, for a read on another thread.
    pub fn view(&self) -> KeyspacesView {
        KeyspacesView(self.table.view())
    }

    /// Registry of keyspaces and external participants, with all applied commands.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Number that changes with every change of the registry in this incarnation.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Replaces the key for tokens, so that all earlier tokens are refused. Call it only without a log.
    pub fn replace_secret(&mut self, secret: Secret) {
        self.registry.replace_secret(secret);
        self.table.put(REGISTRY_KEY, self.registry.to_bytes());
    }

    /// Replaces the descriptions of all external participants, in a state that has no log.
    pub fn replace_descriptions(&mut self, replace: fn(&Bytes) -> Bytes) {
        self.registry.replace_descriptions(replace);
        self.table.put(REGISTRY_KEY, self.registry.to_bytes());
    }

    /// Returns the first pair of the table with a prefix, from a key on.
    fn first(&self, prefix: &[u8], from: &[u8]) -> Result<Option<(Bytes, Bytes)>, ModelError> {
        let mut first = None;
        self.table.scan_from(prefix, from, &mut |key, value| {
            first = Some((key, value.clone()));
            ControlFlow::Break(())
        })?;
        Ok(first)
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
        self.leave_groups()?;
        self.registry.found_by(member);
        self.table.put(REGISTRY_KEY, self.registry.to_bytes());
        self.generation += 1;
        Ok(())
    }

    fn on(table: Table) -> Result<Keyspaces, ModelError> {
        let mut keyspaces = Keyspaces {
            table,
            registry: Registry::default(),
            generation: 0,
            pauses: 0,
            must_run: MustRun::new(),
            prepared: Prepared::default(),
            clock: Clock::default(),
            time: WallTime::default(),
            timing: None,
            membership: None,
            transfer: Transfer::default(),
            recovery: Recovery::default(),
            changed_keys: ChangedKeys::default(),
            usage: Usage::default(),
        };
        keyspaces.load_all()?;
        Ok(keyspaces)
    }

    fn load_all(&mut self) -> Result<(), ModelError> {
        let stored = self.table.get(REGISTRY_KEY)?;
        self.registry = match stored {
            Some(bytes) => Registry::from_bytes(bytes).map_err(|_| ModelError::Corrupt {
                table: "registry of keyspaces",
                what: "it cannot be read",
            })?,
            None => Registry::default(),
        };
        self.generation += 1;
        self.changed_keys.lose();
        self.load_clock()?;
        self.load_membership()?;
        self.load_must_run()?;
        self.load_prepared()
    }

    /// Applies the command of the log entry `index`.
    pub(crate) fn execute(&mut self, index: Index, command: Command) -> Result<Response, ModelError> {
        match command {
            Command::Process { step } => self.take_step(index, step).map(Response::Process),
            Command::Execute { branches, once } => self.execute_work(&branches, once).map(Response::Executed),
            Command::ExecuteWithSaga { branches, once, start } => {
                self.execute_with_saga(&branches, once, Some((index, start))).map(Response::Executed)
            }
            Command::Abort { once, outcome } => self.store_abort(once, outcome).map(Response::Executed),
            Command::Groups { command } => self.apply_to_groups(command).map(Response::Groups),
            Command::Recovery { command } => self.apply_to_recovery(index, command).map(Response::Groups),
            Command::Timed { timing, command } if self.timing.is_none() => {
                let Ok(command) = Command::from_bytes(command) else {
                    return Ok(Response::Registry(Err(Refusal::Malformed)));
                };
                self.raise(timing.floor);
                self.timing = Some(timing);
                let response = self.execute(index, command);
                self.timing = None;
                response
            }
            Command::Expire { retention, elapsed } => self.expire(retention, elapsed).map(Response::Expired),
            Command::PruneOrders { prune } => self.prune_orders(prune).map(Response::Pruned),
            command => self.apply_to_registry(index, command).map(Response::Registry),
        }
    }

    fn apply_to_registry(
        &mut self,
        index: Index,
        command: Command,
    ) -> Result<Result<Done, Refusal>, ModelError> {
        if let Some(objection) = self.refusal_reason(&command) {
            return Ok(Err(objection));
        }
        if let Command::Drop { name, force } = &command
            && let Some(space) = self.registry.keyspace(name)
        {
            let id = space.id;
            if id == KeyspaceId::DEFAULT && name == DEFAULT_NAME {
                return Ok(Err(Refusal::Permanent));
            }
            if let Some(refusal) = self.prepare_drop(space.clone(), *force)? {
                return Ok(Err(refusal));
            }
            if self.is_in_transaction(id)? {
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
            self.publish_keyspaces()?;
        }
        Ok(done)
    }

    fn change(&mut self, index: Index, command: Command) -> Result<Done, Refusal> {
        let id = KeyspaceId::created_by(index);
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
            _ => return Err(Refusal::Malformed),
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
        let mut keyspaces = Keyspaces::on(Table::open(map, PREFIX)?)?;
        keyspaces.load_usage()?;
        Ok(keyspaces)
    }

    fn reload(&mut self) -> Result<(), ModelError> {
        self.table.reload()?;
        self.load_usage()?;
        self.load_all()
    }

    fn required_version(command: &Bytes) -> Option<u8> {
        let command = match Command::from_log(command)?.ok()? {
            Command::Timed { command, .. } => Command::from_bytes(command).ok()?,
            command => command,
        };
        match command {
            Command::Timed { .. } => None,
            Command::ExecuteWithSaga { .. } => Some(Versions::SECOND),
            Command::Process { step } => step.required_version(),
            Command::Execute { once: Once::Key { key }, .. }
            | Command::Abort { once: Once::Key { key }, .. }
                if key.order_user().is_some() =>
            {
                Some(Versions::SECOND)
            }
            Command::PruneOrders { .. } => Some(Versions::SECOND),
            _ => Some(Versions::FIRST),
        }
    }

    fn apply(&mut self, context: &Context, command: Bytes) -> Result<Response, ModelError> {
        self.time = context.time;
        match Command::from_log(&command) {
            Some(Ok(command)) => self.execute(context.index, command),
            _ => Ok(Response::Registry(Err(Refusal::Malformed))),
        }
    }

    fn prefetch(&self, command: &Bytes) {
        let command = match Command::from_log(command) {
            Some(Ok(Command::Timed { command, .. })) => Command::from_bytes(command).ok(),
            command => command.and_then(Result::ok),
        };
        if let Some(Command::Execute { branches, .. } | Command::ExecuteWithSaga { branches, .. }) = command {
            for (space, ops) in &branches {
                ops.iter().for_each(|op| _ = self.item(*space, op.key().as_bytes()));
            }
        }
    }

    fn query(&self, query: Infallible) -> Result<Infallible, ModelError> {
        match query {}
    }

    fn commit(&mut self) -> Result<(), ModelError> {
        self.table.commit()
    }

    fn uncommitted_bytes(&self) -> usize {
        self.table.uncommitted_bytes()
    }

    fn digest(&self, view: &synod_replica::map::View) -> Digest {
        self.table.digest(view)
    }

    fn response_bytes(response: &Response) -> usize {
        let Response::Executed(Executed::Ended(Outcome { result: Ok(answers), .. })) = response else {
            return 0;
        };
        answers.iter().map(|(_, answer)| answer.len()).sum()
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
