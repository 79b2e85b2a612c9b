//! A state that measures what a command costs.

use bytes::Bytes;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::ControlFlow;
use synod_protocols::log::{Index, Ticket};
use synod_replica::map::{AnyMap, OrderedMap, StateMap, VisitWrite, WriteBatch, skip_removed};
use synod_replica::{StateMachine, Stored, WallTime};
use synod_service::{Machine, Response};

/// The cost of applying and committing a command, or a bound for it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    /// Number of entries of the map that are read or written.
    pub entries: u64,
    /// Sum of all allocations, in bytes.
    pub bytes: u64,
}

pub(crate) struct State(pub Machine);

/// Like a storage engine, it keeps removed keys, and scans pass them.
#[derive(Clone, Default)]
struct CountingMap {
    pairs: BTreeMap<Bytes, Option<Bytes>>,
    entries: Cell<u64>,
}

impl State {
    pub(crate) fn new() -> State {
        State(Machine::open(AnyMap::new(CountingMap::default())).expect("it is empty"))
    }

    pub(crate) fn apply(&mut self, command: Bytes) -> Response {
        let response = self.0.apply(Index(1), WallTime(1), command).expect("no command damages the state");
        self.0.commit(Stored { replicated: Bytes::new(), own: Bytes::new() }).expect("memory does not fail");
        response
    }

    /// Applies each command to a copy of the state. A member that has dropped its removed keys must get the
    /// same response, and one that does not answer must get the same state.
    #[track_caller]
    pub(crate) fn check(&self, bound: Cost, commands: impl IntoIterator<Item = Bytes>) {
        for (number, command) in commands.into_iter().enumerate() {
            let mut copy = self.copy(true);
            copy.map(|map| map.entries.set(0));
            let mut response = None;
            let allocated = allocation_counter::measure(|| response = Some(copy.apply(command.clone())));
            let cost = Cost { entries: copy.map(|map| map.entries.get()), bytes: allocated.bytes_total };
            let head = command.slice(..command.len().min(60));
            assert!(
                cost.entries <= bound.entries && cost.bytes <= bound.bytes,
                "{cost:?} for {number}: {head:?}"
            );

            assert!(response == Some(self.copy(false).apply(command.clone())), "{number}: {head:?}");
            let mut silent = self.copy(true);
            silent.0.set_answered(false);
            silent.apply(command);
            assert!(silent.map(|one| copy.map(|other| one.pairs == other.pairs)), "{number}: {head:?}");
        }
    }

    pub(crate) fn copy(&self, keeps_removed: bool) -> State {
        let mut map = self.map(CountingMap::clone);
        map.pairs.retain(|_, value| keeps_removed || value.is_some());
        State(Machine::open(AnyMap::new(map)).expect("it was stored"))
    }

    fn map<T>(&self, read: impl FnOnce(&CountingMap) -> T) -> T {
        read(self.0.map().engine().downcast_ref().expect("it was opened with one"))
    }
}

impl OrderedMap for CountingMap {
    type Error = Infallible;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Infallible> {
        self.entries.update(|count| count + 1);
        Ok(self.pairs.get(key).cloned().flatten())
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), Infallible> {
        self.scan_with_removed(from, to, &mut skip_removed(visit))
    }

    fn scan_with_removed(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Result<(), Infallible> {
        self.entries.update(|count| count + 1);
        let rest = self.pairs.range(Bytes::copy_from_slice(from)..);
        let _ = rest.take_while(|(key, _)| to.is_none_or(|to| **key < to)).try_for_each(|(key, value)| {
            self.entries.update(|count| count + 1);
            visit(key, value.as_ref())
        });
        Ok(())
    }

    fn commit(&mut self, writes: WriteBatch) -> Result<(), Infallible> {
        self.entries.update(|count| count + writes.len() as u64);
        self.pairs.extend(writes.into_writes());
        Ok(())
    }
}

/// Commands use none of this.
impl StateMap for CountingMap {
    fn view(&self) -> synod_replica::map::View {
        unreachable!()
    }

    fn persist(&mut self, _: Ticket) -> Result<(), Infallible> {
        unreachable!()
    }

    fn stage(&mut self, _: bool, _: Vec<(Bytes, Bytes)>) -> Result<(), Infallible> {
        unreachable!()
    }

    fn unstage(&mut self) {}

    fn install(&mut self, _: WriteBatch) -> Result<(), Infallible> {
        unreachable!()
    }
}
