//! Failure of a data model's state.

use super::MapError;

/// Failure of a data model's state. Its state in memory may differ from the map, until it is reloaded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ModelError<E = MapError> {
    /// The map failed.
    #[error("the storage engine failed: {0}")]
    Map(E),
    /// The map has invalid data.
    #[error("the stored table of {table} is damaged ({what})")]
    Corrupt {
        /// Affected table.
        table: &'static str,
        /// The problem.
        what: &'static str,
    },
}
