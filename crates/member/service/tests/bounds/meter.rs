//! A state that measures what a command costs.

use bytes::Bytes;
use std::cell::Cell;
use std::convert::Infallible;
use std::ops::ControlFlow;
use synod_protocols::log::{Index, Ticket};
use synod_replica::map::{AnyMap, MemoryMap, OrderedMap, StateMap, VisitWrite, WriteBatch};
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

#[derive(Clone, Default)]
struct CountingMap {
    pairs: MemoryMap,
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

    /// Applies each command to a copy of the state.
    #[track_caller]
    pub(crate) fn check(&self, bound: Cost, commands: impl IntoIterator<Item = Bytes>) {
        for (number, command) in commands.into_iter().enumerate() {
            let mut copy =
                State(Machine::open(AnyMap::new(self.map(CountingMap::clone))).expect("it was stored"));
            copy.map(|map| map.entries.set(0));
            let allocated = allocation_counter::measure(|| drop(copy.apply(command.clone())));
            let cost = Cost { entries: copy.map(|map| map.entries.get()), bytes: allocated.bytes_total };
            let head = command.slice(..command.len().min(60));
            assert!(
                cost.entries <= bound.entries && cost.bytes <= bound.bytes,
                "{cost:?} for {number}: {head:?}"
            );
        }
    }

    fn map<T>(&self, read: impl FnOnce(&CountingMap) -> T) -> T {
        read(self.0.map().engine().downcast_ref().expect("it was opened with one"))
    }
}

impl OrderedMap for CountingMap {
    type Error = Infallible;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Infallible> {
        self.entries.update(|count| count + 1);
        self.pairs.get(key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), Infallible> {
        self.entries.update(|count| count + 1);
        self.pairs.scan(from, to, &mut |key, value| {
            self.entries.update(|count| count + 1);
            visit(key, value)
        })
    }

    fn commit(&mut self, writes: WriteBatch) -> Result<(), Infallible> {
        self.entries.update(|count| count + writes.len() as u64);
        self.pairs.commit(writes)
    }
}

/// Commands use none of this.
impl StateMap for CountingMap {
    type View = ();

    fn view(&mut self) -> Result<(), Infallible> {
        unreachable!()
    }

    fn scan_view(&self, (): &(), _: &[u8], _: VisitWrite<'_>) -> Result<(), Infallible> {
        unreachable!()
    }

    fn get_in_view(&self, (): &(), _: &[u8]) -> Result<Option<Bytes>, Infallible> {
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
