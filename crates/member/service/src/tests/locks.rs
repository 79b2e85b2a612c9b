//! A small data model: locks that are released, not deleted, when their lease ends.

use bytes::Bytes;
use std::ops::RangeInclusive;
use std::time::Duration;
use synod_protocols::{Wire, wire_format};
use synod_replica::Versions;
use synod_replica::leases::{LeaseOwner, LeaseTerm, Leases};
use synod_replica::model::{Context, DataModel, ModelError, ModelId, SharedMap, Table};

const TAG: u8 = 0x50;
const PREFIX: u8 = 0x80;

/// The id of a lock is also that of its lease.
#[derive(Debug)]
pub(super) enum Command {
    Acquire { id: i64, ttl_ms: u64, users_revision: Option<u64> },
    Begin { term: LeaseTerm },
    Expire { term: LeaseTerm, due: Vec<(i64, u64)> },
}

wire_format!(enum Command {
    1 => Acquire { id, ttl_ms, users_revision },
    2 => Begin { term },
    3 => Expire { term, due },
});

impl Command {
    pub(super) fn to_log(&self) -> Bytes {
        [&[TAG][..], &self.to_bytes()].concat().into()
    }
}

/// A lock, with the leader's times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lock {
    pub(super) acquired_ms: u64,
    pub(super) released_ms: Option<u64>,
}

wire_format!(struct Lock { acquired_ms, released_ms });

#[derive(Debug)]
pub(super) struct Locks(Table);

impl DataModel for Locks {
    const TAGS: RangeInclusive<u8> = TAG..=TAG;
    const PREFIXES: RangeInclusive<u8> = PREFIX..=PREFIX;

    type Query = i64;
    type Answer = Option<Lock>;
    type Response = Result<(), &'static str>;

    fn open(map: SharedMap) -> Result<Self, ModelError> {
        Table::open(map, PREFIX).map(Locks)
    }

    fn reload(&mut self) -> Result<(), ModelError> {
        self.0.reload()
    }

    fn required_version(command: &Bytes) -> Option<u8> {
        Command::from_bytes(command.slice(1..)).ok().map(|_| Versions::FIRST)
    }

    fn apply(&mut self, context: &Context, command: Bytes) -> Result<Self::Response, ModelError> {
        let Ok(command) = Command::from_bytes(command.slice(1..)) else { return Ok(Err("malformed")) };
        match command {
            Command::Acquire { users_revision, .. } if users_revision != context.cluster.users_revision => {
                return Ok(Err("permissions"));
            }
            Command::Acquire { id, .. } if self.0.leases().ttl(id).is_some() => return Ok(Err("held")),
            Command::Acquire { id, ttl_ms, .. } => {
                self.0.leases_mut().insert(id, Duration::from_millis(ttl_ms));
                self.0
                    .put(&id.to_bytes(), Lock { acquired_ms: context.time.0, released_ms: None }.to_bytes());
            }
            Command::Begin { term } => self.0.leases_mut().begin(term),
            Command::Expire { term, due } => {
                for (id, grant) in due {
                    if self.0.leases().may_expire(term, id, grant)
                        && let Some(lock) = self.query(id)?
                    {
                        self.0.leases_mut().remove(id);
                        self.0.put(
                            &id.to_bytes(),
                            Lock { released_ms: Some(context.time.0), ..lock }.to_bytes(),
                        );
                    }
                }
            }
        }
        Ok(Ok(()))
    }

    fn query(&self, id: i64) -> Result<Option<Lock>, ModelError> {
        let corrupt = |_| ModelError::Corrupt { table: "locks", what: "one cannot be read" };
        self.0.get(&id.to_bytes())?.map(Lock::from_bytes).transpose().map_err(corrupt)
    }

    fn commit(&mut self) -> Result<(), ModelError> {
        self.0.commit()
    }

    fn uncommitted_bytes(&self) -> usize {
        self.0.uncommitted_bytes()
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
        self.0.leases_mut()
    }

    fn begin_command(&self, term: LeaseTerm) -> Bytes {
        Command::Begin { term }.to_log()
    }

    fn expire_command(&self, term: LeaseTerm, due: Vec<(i64, u64)>, _: u64) -> Bytes {
        Command::Expire { term, due }.to_log()
    }
}
