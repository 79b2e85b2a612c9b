//! The data model.

use crate::author::Author;
use crate::blocking::{Changes, Topic};
use crate::catalog::{check_footprint, shortened};
use crate::command::{Answer, Command, Item, Limits, Op, Proposal, Query, Refusal, Response, TAG};
use crate::draft::{Draft, Effect, Staged, Step, Stop, check_work, corrupt, decode};
use crate::footprint;
use crate::instances::{ChangedInstance, InstanceLog};
use crate::layout::{self, Counts, HEADER, Header, Usage};
use crate::listing::{ListReader, Listing};
use crate::mark_cache::MarkCache;
use crate::records::{
    Behavior, Check, Entry, Index, Indexed, MEMBER_SERVICE, Node, Probe, SESSION_LEASES, Service, Session,
    SessionId, Status,
};
use bytes::Bytes;
use std::mem;
use std::ops::{ControlFlow, RangeInclusive};
use synod_protocols::{NodeId, Wire};
use synod_replica::Versions;
use synod_replica::leases::{LeaseOwner, LeaseTerm, Leases};
use synod_replica::model::locks::{self, Generation, Mode};
use synod_replica::model::{
    Context, DataModel, Digest, ModelError, ModelId, RANGE_COST_MIN, SharedMap, Table, TableView,
    VALUE_COST_MIN, View,
};

/// First byte of the model's map keys.
pub const PREFIX: u8 = b'C';

/// Consul's keys, sessions and catalog. All errors are those of the map, or invalid data in it.
#[derive(Debug)]
pub struct Consul {
    table: Table,
    header: Header,
    /// The header as the table has it.
    stored: Header,
    changes: Changes,
    marks: MarkCache,
    instances: InstanceLog,
}

/// The records of a [`Consul`] at one moment.
#[derive(Debug)]
pub struct ConsulView {
    table: TableView,
    header: Header,
}

impl ConsulView {
    /// Same as [`Consul::read_part`].
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn read_part(
        &self,
        listing: &Listing,
        reader: &mut ListReader,
        limits: Limits,
        records: u64,
    ) -> Result<Option<Result<Answer, Refusal>>, ModelError> {
        Consul::new(self.table.open(), self.header).read_part(listing, reader, limits, records)
    }
}

impl Consul {
    fn new(table: Table, header: Header) -> Consul {
        let instances = InstanceLog::after(header.index);
        Consul {
            table,
            header,
            stored: header,
            changes: Changes::default(),
            marks: MarkCache::default(),
            instances,
        }
    }

    /// Answers a query from the applied state.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn read(&self, query: &Query, limits: Limits) -> Result<Result<Answer, Refusal>, ModelError> {
        if let Some(listing) = Listing::of(query) {
            let result = self.read_part(&listing, &mut ListReader::default(), limits, u64::MAX)?;
            return Ok(result.expect("the part has no limit"));
        }
        let mut draft = self.draft();
        draft.limit(limits);
        split(draft.answer(query))
    }

    /// Reads about `records` more records, and returns the result after the last part. All parts must read
    /// the same state, such as that of a [view](Consul::view).
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn read_part(
        &self,
        listing: &Listing,
        reader: &mut ListReader,
        limits: Limits,
        records: u64,
    ) -> Result<Option<Result<Answer, Refusal>>, ModelError> {
        Ok(split(reader.read_part(&self.draft(), &self.marks, listing, limits, records.max(1)))?.transpose())
    }

    /// Returns the current state, for lists on other threads.
    pub fn view(&self) -> ConsulView {
        ConsulView { table: self.table.view(), header: self.header }
    }

    /// True if a blocking query must return a result with this `index` to a client that has `seen` another.
    ///
    /// An index from before a restore may belong to the lost history. Then a lower index is news too.
    pub fn is_news(&self, index: Index, seen: Index) -> bool {
        index > seen || (index < seen && seen < self.header.skipped_to)
    }

    /// Returns the index that a list of the catalog has, without reading its records.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn catalog_index(&self, query: &Query) -> Result<Index, ModelError> {
        let (topic, is_prefix) = Topic::of(query);
        required(self.draft().marked(&topic, is_prefix))
    }

    /// Returns the instances of a service that have changed since the state had the [index](Consul::index)
    /// `since`. Returns `None` if the member no longer knows them, or if they exceed the limits.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn changed_instances(
        &self,
        service: &str,
        since: Index,
        limits: Limits,
    ) -> Result<Option<Vec<ChangedInstance>>, ModelError> {
        // A repair can replace the state with an earlier one.
        let Some(ids) = self.instances.since(service, since).filter(|_| since <= self.header.index) else {
            return Ok(None);
        };
        if ids.len() as u64 > limits.records_max {
            return Ok(None);
        }
        let draft = self.draft();
        draft.limit(limits);
        Ok(split(ids.into_iter().map(|id| draft.changed_instance(id)).collect())?.ok())
    }

    /// Returns the changes since the last call, see [`crate::blocking`].
    pub fn take_changes(&mut self) -> Changes {
        mem::take(&mut self.changes)
    }

    /// Returns a lease whose renewal has the same effect as a command, without a log entry. That is so for
    /// a report that changes nothing about a TTL check. If the lease has ended, propose the command.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn renewal_for(&self, command: &Command, author: &Author) -> Result<Option<i64>, ModelError> {
        let Command::UpdateCheck { node, id, status, output } = command else { return Ok(None) };
        let is_same = |check: &Check| {
            matches!(check.probe, Probe::Ttl { .. })
                && (check.status, &*check.output) == (*status, shortened(output))
        };
        let mut draft = self.draft();
        draft.author = author.clone();
        let Some(check) = required(draft.check(node, id))? else { return Ok(None) };
        let is_permitted = split(draft.permit_check(node, &check.service))?.is_ok();
        if is_permitted && is_same(&check) && *status != Status::Critical {
            required(draft.timer(node, id))
        } else {
            Ok(None)
        }
    }

    /// Returns a key with its value.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn entry(&self, key: &Bytes) -> Result<Option<Entry>, ModelError> {
        let item = split(self.draft().key(key, true))?.unwrap_or_default().pop();
        Ok(if let Some(Item::Entry(entry)) = item { Some(entry) } else { None })
    }

    /// Returns up to `max` keys with their values, which have a prefix and follow the key `after`.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn entries_after(&self, prefix: &[u8], after: &[u8], max: usize) -> Result<Vec<Entry>, ModelError> {
        let from = layout::keyed(layout::ENTRY, &[after, &[0]].concat());
        let mut keys = Vec::new();
        self.table.scan_from(&layout::keyed(layout::ENTRY, prefix), &from, &mut |key, _| {
            keys.push(key.slice(1..));
            if keys.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        keys.iter().filter_map(|key| self.entry(key).transpose()).collect()
    }

    /// Returns the behaviour of a session, if there is one and it has not ended.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn behavior(&self, session: Option<SessionId>) -> Result<Option<Behavior>, ModelError> {
        let Some(id) = session else { return Ok(None) };
        Ok(required(self.draft().session(id))?.map(|session| session.behavior))
    }

    /// Returns a check.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn check(&self, node: &str, id: &str) -> Result<Option<Indexed<Check>>, ModelError> {
        required(self.draft().check(node, id))
    }

    /// Returns the command that `agent/force-leave` means for a node, or `None` if the node stays. As in
    /// Consul, it loses nothing of an agent that is alive or returns. `members` are the current ones.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn forced_leave(
        &self,
        node: &str,
        members: &[NodeId],
    ) -> Result<Result<Option<Command>, Refusal>, ModelError> {
        split(self.draft().forced_leave(node, members))
    }

    /// Tries a command on a draft, before it is proposed. Returns its [cost](synod_replica::model::Reads),
    /// as far as the reads of the map do not show it.
    pub fn trial(&self, command: &Command, author: &Author, limits: Limits) -> u64 {
        let is_tree = |op: &Op| matches!(op, Op::Key { verb, .. } if verb.is_tree());
        let mut minimum = 0;
        let mut draft = self.draft();
        draft.author = author.clone();
        draft.limit(limits);
        // Ignore the results: only those of the log count.
        match command {
            Command::Txn { ops } => match &ops[..] {
                // An operation on one key is too common to be tried.
                [op @ Op::Key { .. }] if !is_tree(op) => return VALUE_COST_MIN,
                ops => {
                    minimum = u64::from(ops.iter().any(is_tree)) * RANGE_COST_MIN;
                    minimum += ops.len() as u64 * VALUE_COST_MIN;
                    _ = draft.transact(ops);
                }
            },
            Command::CreateSession { session } => _ = draft.create_session(session.clone()),
            Command::DestroySession { id } => _ = draft.end_session(id.lease()),
            Command::UpdateCheck { node, id, status, output } => {
                _ = draft.update_check(node, id, *status, output.clone());
            }
            Command::Join { agent } => _ = draft.join(agent),
            Command::JoinRemote { agent, reconciled } => _ = draft.join_remote(agent, *reconciled),
            Command::Leave { agent } => _ = draft.leave(agent),
            Command::Publish { agent, publication } => _ = draft.publish(agent, publication, limits),
            Command::Report { agent, reports, strays } => _ = draft.correct(agent, reports, strays, limits),
            Command::Advertise { .. } | Command::Begin { .. } | Command::Expire { .. } => {}
        }
        let Usage { records, bytes } = draft.work.get();
        minimum + records + (bytes >> 10) + draft.staged.writes.len() as u64
    }

    /// Returns the index of the last change.
    pub fn index(&self) -> Index {
        self.header.index
    }

    /// Returns the lowest index of a list. It grows without a change when marks are forgotten.
    pub fn index_floor(&self) -> Index {
        self.header.floor
    }

    /// Returns the numbers of records.
    pub fn counts(&self) -> Counts {
        let Header { sessions, locks, catalog, .. } = self.header;
        Counts { sessions: sessions.records, locks: locks.records, catalog: catalog.records }
    }

    /// True if there is a key, a session, or a record in the catalog beside those of the members.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn has_client_data(&self) -> Result<bool, ModelError> {
        let mut has_keys = false;
        let mut members = 0_u64;
        self.table.scan(&[layout::ENTRY], &mut |_, _| {
            has_keys = true;
            ControlFlow::Break(())
        })?;
        self.table.scan(&layout::named(layout::INSTANCE, MEMBER_SERVICE, &[]), &mut |_, _| {
            members += 1;
            ControlFlow::Continue(())
        })?;
        // Each member has a node, a service and a check.
        Ok(has_keys || self.counts().sessions > 0 || self.counts().catalog > 3 * members)
    }

    /// Returns the table, for its [`locks`] and leases.
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// Continues at an index beyond those of a history that a restore has lost. The generations of locks skip
    /// as many numbers.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn skip_to(&mut self, index: Index) -> Result<(), ModelError> {
        let skipped = index.0.checked_sub(self.header.index.0).expect("an index never decreases");
        self.header = Header { index, skipped_to: index, floor: index, ..self.header };
        let generation = Generation(locks::last_generation(&self.table)?.0 + skipped);
        locks::skip_to(&mut self.table, generation)
    }

    /// Adds to the lock indexes of some keys, because a lost history may have locked them that often. That
    /// modifies them at the current index, so call [`Consul::skip_to`] first.
    ///
    /// Begins at the position `from`, which is empty at first. Returns the position of the next call, or
    /// `None` after the last key.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn skip_lock_indexes(&mut self, from: &[u8], skipped: u64) -> Result<Option<Bytes>, ModelError> {
        crate::keys::skip_lock_indexes(&mut self.table, from, skipped, self.header.index)
    }

    /// Measures the catalog again, after a backup has [shortened](crate::without_credentials) its checks.
    ///
    /// # Errors
    /// The state cannot be read, or is damaged.
    pub fn recount_catalog(&mut self) -> Result<(), ModelError> {
        let mut usage = Usage::default();
        self.visit(&[layout::NODE], |node: Indexed<Node>| usage.add(footprint::of(&node.record)))?;
        self.visit(&[layout::SERVICE], |service: Indexed<Service>| {
            usage.add(footprint::of(&service.record))
        })?;
        self.visit(&[layout::CHECK], |check: Indexed<Check>| usage.add(check_footprint(&check)))?;
        self.header.catalog = usage;
        Ok(())
    }

    pub(crate) fn draft(&self) -> Draft<'_> {
        Draft::new(&self.table, self.header, Index(self.header.index.0 + 1))
    }

    fn execute(&mut self, context: &Context, proposal: Proposal) -> Step<Vec<Item>> {
        let Proposal { command, users_revision, author, limits } = proposal;
        let mut draft = self.draft();
        draft.author = author;
        draft.version = context.version;
        let mut items = Vec::new();
        // A member needs its node also in a full catalog: clients deregister through it.
        let is_exempt = matches!(&command, Command::Join { agent } if !agent.is_remote());
        let mut new_session = None;
        match command {
            Command::Begin { term } => {
                self.table.leases_mut().begin(term);
                return Ok(items);
            }
            Command::Expire { term, due } => {
                return Ok(self.expire(context, term, &due, limits).map(|()| items)?);
            }
            _ if users_revision != context.cluster.users_revision => return Err(Refusal::UsersChanged.into()),
            Command::Txn { ops } => {
                draft.limit(limits);
                items = draft.transact(&ops)?;
            }
            Command::CreateSession { session } => {
                draft.limit(limits);
                let user = draft.author.user.clone();
                new_session = Some(session.id);
                items.push(draft.create_session(Session { user, ..session })?);
            }
            Command::DestroySession { id } => {
                if let Some(session) = draft.session(id)? {
                    draft.permit_session(&session)?;
                    draft.staged.ending.insert(id.lease());
                }
            }
            Command::UpdateCheck { node, id, status, output } => {
                draft.update_check(&node, &id, status, output)?
            }
            Command::Join { agent } => draft.join(&agent)?,
            Command::JoinRemote { agent, reconciled } => draft.join_remote(&agent, reconciled)?,
            Command::Leave { agent } => draft.leave(&agent)?,
            Command::Publish { agent, publication } => draft.publish(&agent, &publication, limits)?,
            Command::Report { agent, reports, strays } => draft.correct(&agent, &reports, &strays, limits)?,
            Command::Advertise { member, address, members } => draft.advertise(member, &address, &members)?,
        }
        let old = self.header;
        let new = draft.staged.header;
        for (old, new, what) in [
            (old.sessions, new.sessions, "sessions"),
            (old.locks, new.locks, "locks"),
            (old.catalog, new.catalog, "nodes, services and checks"),
        ] {
            let fits = new.records <= old.records.max(limits.count_max)
                && new.bytes <= old.bytes.max(limits.footprint_max());
            if !fits && !is_exempt {
                return Err(Refusal::TooMany(what).into());
            }
        }
        let Draft { index, staged, .. } = draft;
        let ledger = self.table.leases_mut().ledger_mut();
        let wanted_locks = staged.effects.iter().map(|effect| amount_of(effect, limits)).sum();
        if let Some(session) = new_session {
            let amount = limits.count_of(new.sessions.bytes - old.sessions.bytes);
            if !ledger.has_room(amount) {
                return Err(Refusal::TooMany("sessions for this client").into());
            }
            ledger.hold(session.lease(), amount);
        } else if wanted_locks > 0 && !ledger.has_room(wanted_locks) {
            return Err(Refusal::TooMany("locks for this client").into());
        }
        self.store(index, staged, limits)?;
        Ok(items)
    }

    fn expire(
        &mut self,
        context: &Context,
        term: LeaseTerm,
        due: &[(i64, u64)],
        limits: Limits,
    ) -> Result<(), ModelError> {
        let mut work = Usage::default();
        for &(lease, grant) in due {
            if !self.table.leases().may_expire(term, lease, grant) {
                continue;
            }
            // Each check of a node visits all its services, and thousands of checks may expire together.
            if check_work(work, limits).is_err() {
                self.table.leases_mut().leave_unfinished();
                break;
            }
            if locks::is_delay(lease) {
                for key in locks::end_delay(&mut self.table, lease)? {
                    work.add(footprint::of_key(&key));
                }
                continue;
            }
            let mut draft = self.draft();
            draft.version = context.version;
            draft.work.set(work);
            required(if lease >= SESSION_LEASES { draft.end_session(lease) } else { draft.on_timer(lease) })?;
            work = draft.work.get();
            self.store(draft.index, draft.staged, limits)?;
        }
        Ok(())
    }

    /// Applies the changes of a draft.
    fn store(&mut self, index: Index, staged: Staged, limits: Limits) -> Result<(), ModelError> {
        self.header = staged.header;
        for (key, value) in staged.writes {
            match value {
                Some(value) => self.table.put(&key, value),
                None => self.table.remove(&key),
            }
        }
        for effect in staged.effects {
            apply_effect(&mut self.table, effect, limits)?;
        }
        for (topic, needs_mark) in staged.topics {
            self.header.index = index;
            if needs_mark {
                self.mark(&topic, limits)?;
            }
            self.changes.record(topic);
        }
        staged.instances.into_iter().for_each(|instance| self.instances.record(index, instance));
        for lease in staged.ending {
            let mut draft = Draft::new(&self.table, self.header, index);
            required(draft.end_session(lease))?;
            self.store(index, draft.staged, limits)?;
        }
        Ok(())
    }

    fn mark(&mut self, topic: &[u8], limits: Limits) -> Result<(), ModelError> {
        let header = &mut self.header;
        if header.marks >= limits.marks_max {
            self.table.discard(&layout::mark(header.period.saturating_sub(1), b""))?;
            header.floor = header.floor.max(header.previous_end);
            (header.period, header.marks, header.previous_end) = (header.period + 1, 0, header.index);
        }
        let key = layout::mark(header.period, topic);
        header.marks += u64::from(self.table.get(&key)?.is_none());
        self.table.put(&key, header.index.to_bytes());
        self.marks.on_marked(topic, header.index);
        Ok(())
    }
}

impl DataModel for Consul {
    const TAGS: RangeInclusive<u8> = TAG..=TAG;
    const PREFIXES: RangeInclusive<u8> = PREFIX..=PREFIX;

    type Query = Query;
    type Answer = Result<Answer, Refusal>;
    type Response = Response;

    fn open(map: SharedMap) -> Result<Consul, ModelError> {
        let table = Table::open(map, PREFIX)?;
        let header = load_header(&table)?;
        Ok(Consul::new(table, header))
    }

    fn reload(&mut self) -> Result<(), ModelError> {
        self.marks = MarkCache::default();
        self.table.reload()?;
        self.header = load_header(&self.table)?;
        self.stored = self.header;
        self.instances = InstanceLog::after(self.header.index);
        self.changes = Changes::everything();
        Ok(())
    }

    fn required_version(command: &Bytes) -> Option<u8> {
        Proposal::from_log(command).map(|_| Versions::FIRST)
    }

    fn apply(&mut self, context: &Context, command: Bytes) -> Result<Response, ModelError> {
        match Proposal::from_log(&command) {
            Some(proposal) => split(self.execute(context, proposal)),
            None => Ok(Err(Refusal::Invalid("The command cannot be decoded".to_owned()))),
        }
    }

    fn prefetch(&self, command: &Bytes) {
        let Some(Proposal { command: Command::Txn { ops }, .. }) = Proposal::from_log(command) else {
            return;
        };
        for op in &ops {
            if let Op::Key { key, .. } = op {
                _ = self.entry(key);
            }
        }
    }

    fn query(&self, query: Query) -> Result<Self::Answer, ModelError> {
        self.read(&query, Limits::default())
    }

    fn commit(&mut self) -> Result<(), ModelError> {
        if mem::replace(&mut self.stored, self.header) != self.header {
            self.table.put(HEADER, self.header.to_bytes());
        }
        self.table.commit()
    }

    fn uncommitted_bytes(&self) -> usize {
        self.table.uncommitted_bytes()
    }

    fn lease_owners(&mut self, visit: &mut dyn FnMut(&mut dyn LeaseOwner)) {
        visit(self);
    }

    fn digest(&self, view: &View) -> Digest {
        self.table.digest(view)
    }

    fn is_sweeping(&self) -> bool {
        self.table.is_sweeping()
    }

    fn sweep_if_idle(&mut self) -> Result<(), ModelError> {
        self.table.sweep_if_idle()
    }

    fn answer_bytes(answer: &Self::Answer) -> usize {
        answer.iter().flat_map(|answer| &answer.items).map(Item::bytes).sum()
    }

    fn response_bytes(response: &Response) -> usize {
        response.iter().flatten().map(Item::bytes).sum()
    }
}

impl LeaseOwner for Consul {
    fn model(&self) -> ModelId {
        Consul::ID
    }

    fn leases(&mut self) -> &mut Leases {
        self.table.leases_mut()
    }

    fn begin_command(&self, term: LeaseTerm) -> Bytes {
        own_command(Command::Begin { term })
    }

    fn expire_command(&self, term: LeaseTerm, due: Vec<(i64, u64)>, _: u64) -> Bytes {
        own_command(Command::Expire { term, due })
    }
}

/// Returns the result of work that cannot be refused in a consistent state.
pub(crate) fn required<T>(step: Step<T>) -> Result<T, ModelError> {
    split(step)?.map_err(|_| corrupt("records contradict each other"))
}

fn split<T>(step: Step<T>) -> Result<Result<T, Refusal>, ModelError> {
    match step {
        Ok(result) => Ok(Ok(result)),
        Err(Stop::Refused(refusal)) => Ok(Err(refusal)),
        Err(Stop::Broken(error)) => Err(error),
    }
}

/// Returns the part of the limit of locks that an effect takes.
fn amount_of(effect: &Effect, limits: Limits) -> u64 {
    if let Effect::Acquire(key, _) = effect { limits.count_of(footprint::of_key(key)) } else { 0 }
}

/// Returns the id of a lock in the ledger. Unlike that of a session, it is negative.
fn ledger_id(generation: Generation) -> i64 {
    generation.0.cast_signed() | i64::MIN
}

fn release_from_ledger(table: &mut Table, key: &[u8]) -> Result<(), ModelError> {
    if let Some(lock) = locks::get(table, key)? {
        table.leases_mut().ledger_mut().release(ledger_id(lock.generation));
    }
    Ok(())
}

fn apply_effect(table: &mut Table, effect: Effect, limits: Limits) -> Result<(), ModelError> {
    let amount = amount_of(&effect, limits);
    let mut agrees = true;
    match effect {
        Effect::Grant(lease, ttl) => table.leases_mut().insert(lease, ttl),
        Effect::Revoke(lease) => {
            table.leases_mut().remove(lease);
            table.leases_mut().ledger_mut().release(lease);
        }
        Effect::Acquire(key, owner) => match locks::acquire(table, &key, owner, Mode::Exclusive)? {
            Ok(generation) => table.leases_mut().ledger_mut().hold(ledger_id(generation), amount),
            Err(_) => agrees = false,
        },
        Effect::Release(key, owner) => {
            release_from_ledger(table, &key)?;
            agrees = locks::release(table, &key, owner)?;
        }
        Effect::Fail(owner, delay) => {
            for key in locks::owned(table, owner, usize::MAX)? {
                release_from_ledger(table, &key)?;
            }
            locks::fail(table, owner, delay)?;
        }
    }
    if agrees { Ok(()) } else { Err(corrupt("a key and its lock have different holders")) }
}

fn own_command(command: Command) -> Bytes {
    Proposal { command, users_revision: None, author: Author::default(), limits: Limits::default() }.to_log()
}

fn load_header(table: &Table) -> Result<Header, ModelError> {
    table.get(HEADER)?.map_or(Ok(Header::first()), decode)
}
