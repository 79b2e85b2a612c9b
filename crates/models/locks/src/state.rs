//! The data model: claims, and their queues.
//!
//! | key in the table | value |
//! |---|---|
//! | `!` … | the [locks](synod_replica::model::locks). The id of a claim is its owner and its lease |
//! | `c`, an id in eight bytes | the [`Claim`] |
//! | `i`, an idempotency key | the id of its claim |
//! | `n` | the last id |
//! | `w`, a lock's name, a zero, an id in eight bytes | the id of a claim that waits |

use crate::changes::{Changes, Topic};
use crate::command::{Claim, Command, GUARD_TAG, Refusal, TAG, version_of_name};
use crate::sequencer::Sequencer;
use bytes::Bytes;
use std::mem;
use std::ops::{ControlFlow, RangeInclusive};
use std::time::Duration;
use synod_protocols::Wire;
use synod_replica::Versions;
use synod_replica::leases::{LeaseOwner, LeaseTerm, Leases};
use synod_replica::model::locks::{self, Conflict, Generation, Owner};
use synod_replica::model::{Context, DataModel, ModelError, ModelId, SharedMap, Table};

/// Maximum number of holders of a shared lock. Further claims wait.
pub const HOLDERS_MAX: usize = 256;
/// Highest id that follows from the leader's clock. Beyond it, ids only count.
const CLOCK_ID_MAX: u64 = 1 << 60;

const PREFIX: u8 = b'L';
const LAST_ID: &[u8] = b"n";

/// A claim that has not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Id of the claim.
    pub id: Owner,
    /// The client's request.
    pub claim: Claim,
    /// The proof of a holder. `None` while the claim waits.
    pub sequencer: Option<Sequencer>,
}

/// The claims on all locks. All errors are those of the map, or invalid data in it.
#[derive(Debug)]
pub struct Locks {
    table: Table,
    changes: Changes,
}

/// Reads.
impl Locks {
    /// Returns the table, for the functions of [`locks`].
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// Returns the request of a claim, unless that has ended.
    ///
    /// # Errors
    /// Fails if the map cannot be read, or a stored record is corrupt.
    pub fn claim(&self, id: Owner) -> Result<Option<Claim>, ModelError> {
        self.read(&claim_key(id))
    }

    /// Returns a claim, unless it has ended.
    ///
    /// # Errors
    /// Fails if the map cannot be read, or a stored record is corrupt.
    pub fn status(&self, id: Owner) -> Result<Option<Status>, ModelError> {
        let Some(claim) = self.claim(id)? else { return Ok(None) };
        let held = locks::get(&self.table, claim.lock.as_bytes())?.filter(|lock| lock.holders.contains(&id));
        let sequencer = held.map(|lock| Sequencer {
            lock: claim.lock.clone(),
            mode: lock.mode,
            generation: lock.generation,
            claim: id,
        });
        Ok(Some(Status { id, claim, sequencer }))
    }

    /// True if the sequencer's claim holds its lock, in its mode and generation.
    ///
    /// # Errors
    /// Fails if the map cannot be read, or a stored record is corrupt.
    pub fn is_valid(&self, sequencer: &Sequencer) -> Result<bool, ModelError> {
        Ok(self.status(sequencer.claim)?.is_some_and(|status| status.sequencer.as_ref() == Some(sequencer)))
    }

    /// Returns the first `max` claims that wait for a lock, from the claim `from` on.
    ///
    /// # Errors
    /// Fails if the map cannot be read, or a stored record is corrupt.
    pub fn waiting(&self, lock: &str, from: Owner, max: usize) -> Result<Vec<Owner>, ModelError> {
        let mut ids = Vec::new();
        self.table.scan_from(&queue_key(lock), &waiting_key(lock, from), &mut |_, id| {
            ids.push(i64::from_bytes(id.clone()).map(Owner).map_err(|_| corrupt()));
            if ids.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        ids.into_iter().take(max).collect()
    }

    fn read<T: Wire>(&self, key: &[u8]) -> Result<Option<T>, ModelError> {
        self.table.get(key)?.map(T::from_bytes).transpose().map_err(|_| corrupt())
    }

    /// Returns the reason why a claim cannot hold its lock now, apart from the queue.
    fn obstacle(&self, id: Owner, claim: &Claim) -> Result<Option<Refusal>, ModelError> {
        let Some(lock) = locks::get(&self.table, claim.lock.as_bytes())? else { return Ok(None) };
        Ok(match lock.conflict(id, claim.mode) {
            Some(Conflict::Delayed) => Some(Refusal::Delayed),
            None if lock.holders.len() < HOLDERS_MAX => None,
            _ => Some(Refusal::Held),
        })
    }
}

/// Changes.
impl Locks {
    /// Returns the changes since the last call.
    pub fn take_changes(&mut self) -> Changes {
        mem::take(&mut self.changes)
    }

    /// Continues after a lost history, whose generations were at most `last`.
    ///
    /// All claims end, because their sequencers may have become stale in that history. A holder may still
    /// rely on its lease, so its time to live is added to its lock-delay.
    ///
    /// # Errors
    /// Fails if the map cannot be read, or a stored record is corrupt.
    pub fn skip_to(&mut self, last: Generation) -> Result<(), ModelError> {
        for (id, _) in self.table.leases().iter().collect::<Vec<_>>() {
            self.end(Owner(id), |claim| claim.ttl_ms + claim.delay_ms)?;
        }
        locks::skip_to(&mut self.table, last)
    }

    fn on_claim(
        &mut self,
        context: &Context,
        claim: Claim,
        queues: bool,
    ) -> Result<Result<Option<Status>, Refusal>, ModelError> {
        if let Err(refusal) = claim.check() {
            return Ok(Err(refusal));
        }
        if let Some(key) = &claim.key
            && let Some(id) = self.read(&idempotency_key(key))?
        {
            let earlier = self.status(Owner(id))?.filter(|earlier| earlier.claim == claim);
            return Ok(earlier.map(Some).ok_or(Refusal::KeyReused));
        }
        if !self.table.leases().ledger().has_room(1) {
            return Ok(Err(Refusal::TooMany));
        }
        // Ids follow the clock, so that the client of a lost history cannot renew a claim after a restore.
        let clock = context.time.0.saturating_mul(1_000).min(CLOCK_ID_MAX) as i64;
        let id = Owner(clock.max(self.read::<i64>(LAST_ID)?.unwrap_or(0) + 1));
        let queue = self.waiting(&claim.lock, Owner(0), 1)?.first().map(|_| Refusal::Held);
        match self.obstacle(id, &claim)?.or(queue) {
            Some(refusal) if !queues => return Ok(Err(refusal)),
            Some(_) => self.table.put(&waiting_key(&claim.lock, id), id.0.to_bytes()),
            None => self.grant(id, &claim)?,
        }
        self.table.put(LAST_ID, id.0.to_bytes());
        self.table.put(&claim_key(id), claim.to_bytes());
        if let Some(key) = &claim.key {
            self.table.put(&idempotency_key(key), id.0.to_bytes());
        }
        self.table.leases_mut().insert(id.0, Duration::from_millis(claim.ttl_ms));
        self.table.leases_mut().ledger_mut().hold(id.0, 1);
        self.status(id).map(Ok)
    }

    fn on_expire(&mut self, term: LeaseTerm, due: Vec<(i64, u64)>) -> Result<(), ModelError> {
        let mut changed = Vec::new();
        for (id, grant) in due {
            if !self.table.leases().may_expire(term, id, grant) {
                continue;
            }
            if locks::is_delay(id) {
                self.table.leases_mut().ledger_mut().release(-id);
                for name in locks::end_delay(&mut self.table, id)? {
                    let lock = String::from_utf8_lossy(&name).into_owned();
                    self.changes.record(Topic::Lock(lock.clone()));
                    changed.push(lock);
                }
            } else {
                changed.extend(self.end(Owner(id), |claim| claim.delay_ms)?);
            }
        }
        // Only now, so that no claim gets a lock in the command that expires it.
        changed.iter().try_for_each(|lock| self.advance(lock))
    }

    /// Ends a claim, with a lock-delay in milliseconds if it holds. Returns the name of its lock.
    fn end(&mut self, id: Owner, delay_ms: impl Fn(&Claim) -> u64) -> Result<Option<String>, ModelError> {
        let Some(claim) = self.claim(id)? else { return Ok(None) };
        locks::fail(&mut self.table, id, Duration::from_millis(delay_ms(&claim)))?;
        let leases = self.table.leases_mut();
        leases.remove(id.0);
        // A lock-delay is a lease too, so it counts for the claim's holder until it ends.
        if leases.ttl(-id.0).is_none() {
            leases.ledger_mut().release(id.0);
        }
        self.table.remove(&claim_key(id));
        let waiting = waiting_key(&claim.lock, id);
        if self.table.get(&waiting)?.is_some() {
            self.table.remove(&waiting);
        } else {
            self.changes.record(Topic::Lock(claim.lock.clone()));
        }
        self.changes.record(Topic::Claim(id));
        if let Some(key) = &claim.key {
            self.table.remove(&idempotency_key(key));
        }
        Ok(Some(claim.lock))
    }

    /// Gives a lock to the first claims of its queue. Readers do not overtake a writer, so nobody starves.
    fn advance(&mut self, lock: &str) -> Result<(), ModelError> {
        while let Some(id) = self.waiting(lock, Owner(0), 1)?.pop() {
            let claim = self.claim(id)?.ok_or_else(corrupt)?;
            if self.obstacle(id, &claim)?.is_some() {
                break;
            }
            self.table.remove(&waiting_key(lock, id));
            self.grant(id, &claim)?;
        }
        Ok(())
    }

    fn grant(&mut self, id: Owner, claim: &Claim) -> Result<(), ModelError> {
        let acquired = locks::acquire(&mut self.table, claim.lock.as_bytes(), id, claim.mode)?;
        assert!(acquired.is_ok(), "a claim is granted only without an obstacle");
        self.changes.record(Topic::Lock(claim.lock.clone()));
        self.changes.record(Topic::Claim(id));
        Ok(())
    }
}

impl DataModel for Locks {
    const TAGS: RangeInclusive<u8> = TAG..=GUARD_TAG;
    const PREFIXES: RangeInclusive<u8> = PREFIX..=PREFIX;

    type Query = Owner;
    type Answer = Option<Status>;
    /// Only [`Command::Claim`] has a status.
    type Response = Result<Option<Status>, Refusal>;

    fn open(map: SharedMap) -> Result<Self, ModelError> {
        Ok(Locks { table: Table::open(map, PREFIX)?, changes: Changes::default() })
    }

    fn reload(&mut self) -> Result<(), ModelError> {
        self.changes = Changes::Everything;
        self.table.reload()
    }

    fn required_version(command: &Bytes) -> Option<u8> {
        match Command::from_log(command) {
            Some(Command::Claim { claim, .. }) => Some(version_of_name(&claim.lock)),
            Some(_) => Some(Versions::FIRST),
            None => Sequencer::from_log(command).map(|(sequencer, _)| version_of_name(&sequencer.lock)),
        }
    }

    fn guarded(command: &Bytes) -> Option<Bytes> {
        Sequencer::from_log(command).map(|(_, guarded)| guarded)
    }

    fn apply(&mut self, context: &Context, command: Bytes) -> Result<Self::Response, ModelError> {
        match Command::from_log(&command) {
            Some(Command::Claim { claim, queues }) => return self.on_claim(context, claim, queues),
            Some(Command::Release { id, has_failed }) => {
                match self.end(Owner(id), |claim| if has_failed { claim.delay_ms } else { 0 })? {
                    Some(lock) => self.advance(&lock)?,
                    None => return Ok(Err(Refusal::Unknown)),
                }
            }
            Some(Command::Begin { term }) => self.table.leases_mut().begin(term),
            Some(Command::Expire { term, due }) => self.on_expire(term, due)?,
            None => return Ok(Err(Refusal::Malformed)),
        }
        Ok(Ok(None))
    }

    fn guard(&self, command: Bytes) -> Result<ControlFlow<Self::Response, Bytes>, ModelError> {
        Ok(match Sequencer::from_log(&command) {
            Some((sequencer, guarded)) if self.is_valid(&sequencer)? => ControlFlow::Continue(guarded),
            Some(_) => ControlFlow::Break(Err(Refusal::Stale)),
            None => ControlFlow::Continue(command),
        })
    }

    fn query(&self, id: Owner) -> Result<Option<Status>, ModelError> {
        self.status(id)
    }

    fn commit(&mut self) -> Result<(), ModelError> {
        self.table.commit()
    }

    fn uncommitted_bytes(&self) -> usize {
        self.table.uncommitted_bytes()
    }

    fn lease_owners(&mut self, visit: &mut dyn FnMut(&mut dyn LeaseOwner)) {
        visit(self);
    }
}

impl LeaseOwner for Locks {
    fn model(&self) -> ModelId {
        Locks::ID
    }

    fn leases(&mut self) -> &mut Leases {
        self.table.leases_mut()
    }

    fn begin_command(&self, term: LeaseTerm) -> Bytes {
        Command::Begin { term }.to_log()
    }

    fn expire_command(&self, term: LeaseTerm, due: Vec<(i64, u64)>, _: u64) -> Bytes {
        Command::Expire { term, due }.to_log()
    }
}

fn claim_key(id: Owner) -> Vec<u8> {
    [&b"c"[..], &id.0.to_be_bytes()].concat()
}

fn idempotency_key(key: &[u8]) -> Vec<u8> {
    [b"i", key].concat()
}

fn queue_key(lock: &str) -> Vec<u8> {
    [b"w", lock.as_bytes(), &[0]].concat()
}

fn waiting_key(lock: &str, id: Owner) -> Vec<u8> {
    [&queue_key(lock)[..], &id.0.to_be_bytes()].concat()
}

fn corrupt() -> ModelError {
    ModelError::Corrupt { table: "claims", what: "one cannot be read" }
}
