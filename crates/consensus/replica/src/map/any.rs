//! A [`StateMap`] behind a trait object.
//!
//! The data models are therefore compiled once. The simulator and the server share that code.

use super::{OrderedMap, StateMap, View, VisitWrite, WriteBatch};
use crate::transfer::StagingStep;
use bytes::Bytes;
use std::any::Any;
use std::fmt;
use std::ops::ControlFlow;
use std::task::Poll;
use synod_protocols::log::Ticket;

/// Any [`StateMap`].
pub struct AnyMap(Box<dyn DynMap>);

/// Error of an [`AnyMap`], with the text of the map's own error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MapError(Box<str>);

impl MapError {
    /// Takes the text of another error.
    pub fn new(error: impl fmt::Display) -> MapError {
        MapError(error.to_string().into())
    }

    /// Returns the error of a read that has visited more than it may. The state is intact.
    pub fn limit() -> MapError {
        MapError::new("a read has reached its limit")
    }
}

impl AnyMap {
    /// Wraps a map.
    pub fn new(map: impl StateMap) -> AnyMap {
        AnyMap(Box::new(map))
    }

    /// Returns the map if it is an `M`.
    pub fn downcast_ref<M: StateMap>(&self) -> Option<&M> {
        (&*self.0 as &dyn Any).downcast_ref()
    }

    /// Returns the map if it is an `M`.
    pub fn downcast_mut<M: StateMap>(&mut self) -> Option<&mut M> {
        (&mut *self.0 as &mut dyn Any).downcast_mut()
    }
}

impl OrderedMap for AnyMap {
    type Error = MapError;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: VisitPair<'_>) -> Result<(), MapError> {
        self.0.scan(from, to, visit)
    }

    fn scan_with_removed(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Result<(), MapError> {
        self.0.scan_with_removed(from, to, visit)
    }

    fn commit(&mut self, writes: WriteBatch) -> Result<(), MapError> {
        self.0.commit(writes)
    }
}

impl StateMap for AnyMap {
    fn view(&self) -> View {
        self.0.view()
    }

    fn get_cached(&self, key: &[u8]) -> Poll<Result<Option<Bytes>, MapError>> {
        self.0.get_cached(key)
    }

    fn scan_cached(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Poll<Result<(), MapError>> {
        self.0.scan_cached(from, to, visit)
    }

    fn damage(&self) -> Option<String> {
        self.0.damage()
    }

    fn revert(&mut self) -> Result<(), MapError> {
        self.0.revert()
    }

    fn room_bytes(&self) -> usize {
        self.0.room_bytes()
    }

    fn persist(&mut self, ticket: Ticket) -> Result<(), MapError> {
        self.0.persist(ticket)
    }

    fn persisted(&mut self, ticket: Ticket) {
        self.0.persisted(ticket);
    }

    fn stage(&mut self, first: bool, pairs: Vec<(Bytes, Bytes)>) -> Result<(), MapError> {
        self.0.stage(first, pairs)
    }

    fn poll_staging(&mut self, next: StagingStep) -> Result<bool, MapError> {
        self.0.poll_staging(next)
    }

    fn unstage(&mut self) {
        self.0.unstage();
    }

    fn install(&mut self, writes: WriteBatch) -> Result<(), MapError> {
        self.0.install(writes)
    }
}

impl fmt::Debug for AnyMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AnyMap")
    }
}

impl fmt::Display for MapError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for MapError {}

type VisitPair<'a> = &'a mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>;

/// The methods of [`OrderedMap`] and [`StateMap`], without associated types.
trait DynMap: Any {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError>;
    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: VisitPair<'_>) -> Result<(), MapError>;
    fn scan_with_removed(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Result<(), MapError>;
    fn commit(&mut self, writes: WriteBatch) -> Result<(), MapError>;
    fn view(&self) -> View;
    fn get_cached(&self, key: &[u8]) -> Poll<Result<Option<Bytes>, MapError>>;
    fn scan_cached(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Poll<Result<(), MapError>>;
    fn damage(&self) -> Option<String>;
    fn revert(&mut self) -> Result<(), MapError>;
    fn room_bytes(&self) -> usize;
    fn persist(&mut self, ticket: Ticket) -> Result<(), MapError>;
    fn persisted(&mut self, ticket: Ticket);
    fn stage(&mut self, first: bool, pairs: Vec<(Bytes, Bytes)>) -> Result<(), MapError>;
    fn poll_staging(&mut self, next: StagingStep) -> Result<bool, MapError>;
    fn unstage(&mut self);
    fn install(&mut self, writes: WriteBatch) -> Result<(), MapError>;
}

impl<M: StateMap> DynMap for M {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MapError> {
        OrderedMap::get(self, key).map_err(MapError::new)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: VisitPair<'_>) -> Result<(), MapError> {
        OrderedMap::scan(self, from, to, visit).map_err(MapError::new)
    }

    fn scan_with_removed(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Result<(), MapError> {
        OrderedMap::scan_with_removed(self, from, to, visit).map_err(MapError::new)
    }

    fn commit(&mut self, writes: WriteBatch) -> Result<(), MapError> {
        OrderedMap::commit(self, writes).map_err(MapError::new)
    }

    fn view(&self) -> View {
        StateMap::view(self)
    }

    fn get_cached(&self, key: &[u8]) -> Poll<Result<Option<Bytes>, MapError>> {
        StateMap::get_cached(self, key).map_err(MapError::new)
    }

    fn scan_cached(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: VisitWrite<'_>,
    ) -> Poll<Result<(), MapError>> {
        StateMap::scan_cached(self, from, to, visit).map_err(MapError::new)
    }

    fn damage(&self) -> Option<String> {
        StateMap::damage(self)
    }

    fn revert(&mut self) -> Result<(), MapError> {
        StateMap::revert(self).map_err(MapError::new)
    }

    fn room_bytes(&self) -> usize {
        StateMap::room_bytes(self)
    }

    fn persist(&mut self, ticket: Ticket) -> Result<(), MapError> {
        StateMap::persist(self, ticket).map_err(MapError::new)
    }

    fn persisted(&mut self, ticket: Ticket) {
        StateMap::persisted(self, ticket);
    }

    fn stage(&mut self, first: bool, pairs: Vec<(Bytes, Bytes)>) -> Result<(), MapError> {
        StateMap::stage(self, first, pairs).map_err(MapError::new)
    }

    fn poll_staging(&mut self, next: StagingStep) -> Result<bool, MapError> {
        StateMap::poll_staging(self, next).map_err(MapError::new)
    }

    fn unstage(&mut self) {
        StateMap::unstage(self);
    }

    fn install(&mut self, writes: WriteBatch) -> Result<(), MapError> {
        StateMap::install(self, writes).map_err(MapError::new)
    }
}
