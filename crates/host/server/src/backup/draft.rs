//! State of a new cluster's member. It is prepared without a running member.

use crate::engine::InFiles;
use std::io;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, SystemTime};
use synod_engine::{FileMap, StateOptions};
use synod_protocols::log::Ticket;
use synod_replica::map::AnyMap;
use synod_replica::{Salvaged, StateMachine};
use synod_runtime::Error;
use synod_service::Machine;
use synod_service::backup::{RevisionBump, Skip};

/// Interval at which a state that is being stored is asked to continue.
const POLL: Duration = Duration::from_millis(20);

/// Returns the settings for skipping the ids of a lost history, with the present time.
pub(super) fn skip(bump: Option<RevisionBump>) -> Result<Skip, Error> {
    let clock = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_err(|_| Error::System {
        what: "the time",
        error: io::Error::other("the clock of this machine is before 1970, and must be set first"),
    })?;
    Ok(Skip { clock, bump })
}

/// Completions of [`StateMachine::persist`](synod_replica::StateMachine::persist).
pub(super) type Persisted = mpsc::Receiver<Ticket>;

/// Opens the state in a data directory.
pub(super) fn open_state(path: &Path) -> Result<(Machine, Persisted), String> {
    let (map, persisted) = open_map(path)?;
    Ok((Machine::open(map).map_err(|error| error.to_string())?, persisted))
}

/// Opens the map below the state in a data directory.
pub(super) fn open_map(path: &Path) -> Result<(AnyMap, Persisted), String> {
    let (tell, told) = mpsc::channel();
    let persisted = move |ticket| {
        // Ignore send errors: the draft was given up.
        let _ = tell.send(ticket);
    };
    let map =
        synod_storage::state::open(path, synod_service::KEY_PREFIXES, StateOptions::default(), persisted);
    let map = map.map_err(|error| error.to_string())?;
    check_intact(&map)?;
    Ok((AnyMap::new(map), told))
}

/// Returns the damage of a map as an error. A damaged map never persists, and no peer can repair this one.
fn check_intact(map: &FileMap) -> Result<(), String> {
    synod_replica::map::StateMap::damage(map).map_or(Ok(()), Err)
}

/// Closes the state after it has persisted [`Salvaged::TICKET`].
pub(super) fn close_state(mut machine: Machine, persisted: &Persisted) -> Result<(), String> {
    let failed = |why: String| format!("the new state cannot be written: {why}");
    loop {
        match persisted.recv_timeout(POLL) {
            Ok(_) => return Ok(()),
            // If an earlier part was still being stored, the state waits for the next call to continue.
            // That call also returns errors.
            Err(RecvTimeoutError::Timeout) => {
                check_intact(&machine.files())?;
                machine.persist(Salvaged::TICKET).map_err(|error| failed(error.to_string()))?;
            }
            Err(RecvTimeoutError::Disconnected) => {
                return Err("the thread that writes the state has ended: see the earlier messages".to_owned());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_replica::Stored;
    use synod_replica::map::{OrderedMap, WriteBatch};

    #[test]
    fn a_large_state_is_stored_before_it_is_closed() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("state");
        let (mut map, persisted) = open_map(&path).expect("opened");
        // So much that the state begins to store it at once.
        let mut writes = WriteBatch::default();
        (0..40_u8).for_each(|i| writes.put(vec![b'x', i].into(), vec![i; 1 << 20].into()));
        map.commit(writes).expect("committed");
        let mut machine = Machine::open(map).expect("opened");
        let stored = Stored { replicated: "metadata".into(), own: "log".into() };
        machine.commit(stored.clone()).expect("committed");
        machine.persist(Salvaged::TICKET).expect("begun");
        close_state(machine, &persisted).expect("stored and closed");
        let (machine, _persisted) = open_state(&path).expect("opened again");
        assert_eq!(machine.metadata().expect("readable"), Some(stored));
    }
}
