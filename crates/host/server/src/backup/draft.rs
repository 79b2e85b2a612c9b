//! State of a new cluster's member. It is prepared without a running member.

use crate::engine::InFiles;
use std::io;
use std::path::Path;
use std::time::SystemTime;
use synod_engine::{FileMap, StateOptions};
use synod_replica::map::AnyMap;
use synod_runtime::Error;
use synod_service::Machine;
use synod_service::backup::{RevisionBump, Skip};

/// Returns the settings for skipping the ids of a lost history, with the present time.
pub(super) fn skip(bump: Option<RevisionBump>) -> Result<Skip, Error> {
    let clock = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_err(|_| Error::System {
        what: "the time",
        error: io::Error::other("the clock of this machine is before 1970, and must be set first"),
    })?;
    Ok(Skip { clock, bump })
}

/// Opens the state in a data directory.
pub(super) fn open_state(path: &Path) -> Result<Machine, String> {
    Machine::open(open_map(path)?).map_err(|error| error.to_string())
}

/// Opens the map below the state in a data directory.
pub(super) fn open_map(path: &Path) -> Result<AnyMap, String> {
    let map = synod_storage::state::open(path, synod_service::KEY_PREFIXES, StateOptions::default(), drop);
    let map = map.map_err(|error| error.to_string())?;
    check_intact(&map)?;
    let map = AnyMap::new(map);
    synod_service::check_version(&map).map_err(|why| why.to_string())?;
    Ok(map)
}

/// Returns the damage of a map as an error. A damaged map never persists, and no peer can repair this one.
fn check_intact(map: &FileMap) -> Result<(), String> {
    synod_replica::map::StateMap::damage(map).map_or(Ok(()), Err)
}

/// Makes the state durable, and closes it.
pub(super) fn close_state(mut machine: Machine) -> Result<(), String> {
    machine.files_mut().store_all().map_err(|error| format!("the new state cannot be written: {error}"))?;
    check_intact(&machine.files())
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_replica::map::{OrderedMap, WriteBatch};
    use synod_replica::{Salvaged, StateMachine, Stored, Versions};

    #[test]
    fn a_large_state_is_stored_before_it_is_closed() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("state");
        let mut map = open_map(&path).expect("opened");
        // So much that the state begins to store it at once.
        let mut writes = WriteBatch::default();
        (0..40_u8).for_each(|i| writes.put(vec![b'x', i].into(), vec![i; 1 << 20].into()));
        map.commit(writes).expect("committed");
        let mut machine = Machine::open(map).expect("opened");
        let stored = Stored { replicated: vec![Versions::FIRST].into(), own: "log".into() };
        machine.commit(stored.clone()).expect("committed");
        machine.persist(Salvaged::TICKET).expect("begun");
        close_state(machine).expect("stored and closed");
        let machine = open_state(&path).expect("opened again");
        assert_eq!(machine.metadata().expect("readable"), Some(stored));
    }
}
