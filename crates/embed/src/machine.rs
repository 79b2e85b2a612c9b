//! The adapter between a program's state machine and the node. The state is in memory, with snapshots in a
//! file.
//!
//! After a restart, the log is replayed on top of the last snapshot. The node requests a snapshot when it
//! wants to truncate the log. A separate thread writes it to a new file, which replaces the last one when it
//! is complete. `docs/formats.md` describes the file format.

use super::StateMachine;
use bytes::Bytes;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use synod_protocols::Reader;
use synod_protocols::log::{Index, Ticket};
use synod_protocols::wire::put_bytes;
use synod_replica::{InvalidPart, Part, Stored, WallTime};
use synod_storage::sync_directory;

/// Maximum size of a snapshot, in bytes: 1 GiB. If a state machine creates a larger one, the replica stops
/// with an error.
pub const SNAPSHOT_BYTES_MAX: usize = 1 << 30;

/// First bytes of a snapshot file. The last one is the version of the format.
const MAGIC: &[u8; 8] = b"SYNODSN\x01";
const FILE: &str = "snapshot";

/// A snapshot to write.
struct Work {
    /// Content of the file after the header.
    body: Vec<Bytes>,
    done: Done,
}

/// Receiver of the result.
enum Done {
    /// The member, which expects the result under this ticket.
    Member(Ticket),
    /// A blocked caller.
    Waiter(mpsc::Sender<io::Result<()>>),
}

/// A program's state machine, and the node's metadata.
pub(super) struct InMemory<M> {
    machine: M,
    stored: Option<Stored>,
    /// Received parts of another member's snapshot.
    staged: Vec<u8>,
    /// `None` only while this value is being dropped.
    work: Option<mpsc::Sender<Work>>,
    writer: Option<thread::JoinHandle<()>>,
}

impl<M: StateMachine> InMemory<M> {
    /// Restores the state from the snapshot in `path`, or uses `machine` unchanged if there is none.
    /// `persisted` is called on another thread when a snapshot has been written.
    pub(super) fn open(
        path: &Path,
        mut machine: M,
        persisted: impl Fn(Ticket, Result<(), String>) + Send + 'static,
    ) -> Result<Self, String> {
        fs::create_dir_all(path)
            .and_then(|()| sync_directory(path.parent().expect("it is in a data directory")))
            .map_err(|error| format!("cannot be created or written ({error})"))?;
        let mut stored = None;
        if let Some((found, state)) = read(&path.join(FILE))? {
            restore(&mut machine, &state)?;
            stored = Some(found);
        }
        let (work, incoming) = mpsc::channel::<Work>();
        let path = path.to_owned();
        let body = move || {
            for Work { body, done } in incoming {
                let result = write(&path, &body);
                match done {
                    Done::Member(ticket) => persisted(ticket, result.map_err(|error| failed(&path, &error))),
                    Done::Waiter(tell) => drop(tell.send(result)),
                }
            }
        };
        let writer = thread::Builder::new()
            .name("synod-state".to_owned())
            .spawn(body)
            .map_err(|error| format!("cannot start the thread that writes it ({error})"))?;
        Ok(InMemory { machine, stored, staged: Vec::new(), work: Some(work), writer: Some(writer) })
    }

    fn snapshot(&self) -> Result<Bytes, String> {
        let state = self.machine.snapshot();
        if state.len() > SNAPSHOT_BYTES_MAX {
            return Err(format!(
                "a snapshot of {} bytes is larger than the limit of {SNAPSHOT_BYTES_MAX}: keep large data \
                 outside of the state machine",
                state.len()
            ));
        }
        Ok(state.into())
    }

    fn submit(&self, stored: &Stored, state: Bytes, done: Done) -> Result<(), String> {
        let mut head = Vec::new();
        put_bytes(&mut head, &stored.replicated);
        put_bytes(&mut head, &stored.own);
        let work = self.work.as_ref().expect("the thread lives as long as this");
        work.send(Work { body: vec![head.into(), state], done }).map_err(|_| {
            "the thread that writes snapshots has ended: see the earlier log messages".to_owned()
        })
    }
}

impl<M> Drop for InMemory<M> {
    /// Waits for the write in progress, so that nothing writes to the directory after its lock is released.
    fn drop(&mut self) {
        self.work = None;
        if let Some(writer) = self.writer.take() {
            let _ = writer.join();
        }
    }
}

impl<M: StateMachine> synod_replica::StateMachine for InMemory<M> {
    type Query = M::Query;
    type Answer = M::Answer;
    type Response = M::Response;
    type Error = String;
    type View = Bytes;

    fn apply(&mut self, index: Index, _: WallTime, command: Bytes) -> Result<M::Response, String> {
        Ok(self.machine.apply(index, &command))
    }

    fn query(&mut self, query: M::Query) -> Result<M::Answer, String> {
        Ok(self.machine.query(&query))
    }

    fn metadata(&self) -> Result<Option<Stored>, String> {
        Ok(self.stored.clone())
    }

    fn commit(&mut self, stored: Stored) -> Result<(), String> {
        self.stored = Some(stored);
        Ok(())
    }

    fn persist(&mut self, ticket: Ticket) -> Result<(), String> {
        let stored = self.stored.clone().ok_or("there is no committed state to store")?;
        self.submit(&stored, self.snapshot()?, Done::Member(ticket))
    }

    fn view(&mut self) -> Result<Bytes, String> {
        self.snapshot()
    }

    /// Returns a piece of the snapshot. The key of the next piece is its offset.
    fn read(&self, view: &Bytes, from: &Bytes, bytes_max: usize) -> Result<Part, String> {
        let begin =
            <[u8; 8]>::try_from(&from[..]).map_or(0, |at| u64::from_le_bytes(at) as usize).min(view.len());
        let end = view.len().min(begin + bytes_max.max(1));
        let next = (end < view.len()).then(|| Bytes::copy_from_slice(&(end as u64).to_le_bytes()));
        Ok(Part { bytes: view.slice(begin..end), next })
    }

    fn stage(&mut self, first: bool, part: Bytes) -> Result<Result<(), InvalidPart>, String> {
        if first {
            self.staged.clear();
        }
        if self.staged.len() + part.len() > SNAPSHOT_BYTES_MAX {
            self.unstage();
            return Ok(Err(InvalidPart(format!("it is larger than {SNAPSHOT_BYTES_MAX} bytes"))));
        }
        self.staged.extend_from_slice(&part);
        Ok(Ok(()))
    }

    fn unstage(&mut self) {
        self.staged = Vec::new();
    }

    fn install(&mut self, stored: Stored) -> Result<(), String> {
        let state = Bytes::from(std::mem::take(&mut self.staged));
        restore(&mut self.machine, &state)?;
        let (tell, told) = mpsc::channel();
        self.submit(&stored, state, Done::Waiter(tell))?;
        // The write is queued after writes of the old state, which it replaces.
        told.recv()
            .map_err(|_| {
                "the thread that writes snapshots has ended: see the earlier log messages".to_owned()
            })?
            .map_err(|error| format!("a snapshot cannot be written: {error}"))?;
        self.stored = Some(stored);
        Ok(())
    }
}

fn restore<M: StateMachine>(machine: &mut M, state: &[u8]) -> Result<(), String> {
    machine
        .restore(state)
        .map_err(|why| format!("the state machine cannot restore its state from a snapshot: {why}"))
}

fn failed(path: &Path, error: &io::Error) -> String {
    format!("the snapshot in {} cannot be written: {error}", path.display())
}

/// Writes a snapshot durably, and replaces the last one.
fn write(path: &Path, body: &[Bytes]) -> io::Result<()> {
    let mut checksum = crc32fast::Hasher::new();
    body.iter().for_each(|bytes| checksum.update(bytes));
    let temporary = path.join(format!("{FILE}.new"));
    let mut file = File::create(&temporary)?;
    file.write_all(MAGIC)?;
    file.write_all(&checksum.finalize().to_le_bytes())?;
    for bytes in body {
        file.write_all(bytes)?;
    }
    file.sync_all()?;
    fs::rename(&temporary, path.join(FILE))?;
    sync_directory(path)
}

/// Reads the snapshot file, if it exists.
fn read(path: &PathBuf) -> Result<Option<(Stored, Bytes)>, String> {
    let file = match fs::read(path) {
        Ok(file) => Bytes::from(file),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(format!("the snapshot cannot be read ({error})")),
    };
    let body = file.len().min(MAGIC.len() + 4);
    let intact =
        file.starts_with(MAGIC) && file[MAGIC.len()..body] == crc32fast::hash(&file[body..]).to_le_bytes();
    let decode = || {
        let mut reader = Reader::new(file.slice(body..));
        let replicated = reader.bytes("the replicated metadata").ok()?;
        let own = reader.bytes("the member's own metadata").ok()?;
        Some((Stored { replicated, own }, file.slice(file.len() - reader.remaining()..)))
    };
    match decode().filter(|_| intact) {
        Some(found) => Ok(Some(found)),
        None => Err("the snapshot is damaged, or another version of Synod wrote it".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_replica::StateMachine as _;

    /// Concatenation of all applied commands.
    #[derive(Debug, Default, PartialEq)]
    struct Tape(Vec<u8>);

    impl StateMachine for Tape {
        type Response = usize;
        type Query = ();
        type Answer = Vec<u8>;

        fn apply(&mut self, _index: Index, command: &[u8]) -> usize {
            self.0.extend_from_slice(command);
            self.0.len()
        }

        fn query(&self, (): &()) -> Vec<u8> {
            self.0.clone()
        }

        fn snapshot(&self) -> Vec<u8> {
            self.0.clone()
        }

        fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
            if snapshot.contains(&b'!') {
                return Err("an exclamation mark".to_owned());
            }
            self.0 = snapshot.to_vec();
            Ok(())
        }
    }

    fn stored() -> Stored {
        Stored { replicated: Bytes::from_static(b"ours"), own: Bytes::from_static(b"mine") }
    }

    fn open(path: &Path) -> Result<(InMemory<Tape>, mpsc::Receiver<Ticket>), String> {
        let (tell, told) = mpsc::channel();
        let persisted = move |ticket, result| {
            assert_eq!(result, Ok(()));
            let _ = tell.send(ticket);
        };
        Ok((InMemory::open(path, Tape::default(), persisted)?, told))
    }

    fn tape(machine: &mut InMemory<Tape>) -> Vec<u8> {
        machine.query(()).expect("it is in memory")
    }

    #[test]
    fn only_persisted_commands_survive_reopening() {
        let directory = tempfile::tempdir().expect("a directory");
        let (mut machine, told) = open(directory.path()).expect("opens");
        assert_eq!(machine.metadata(), Ok(None));
        machine.apply(Index(1), WallTime(0), "one".into()).expect("applies");
        machine.commit(stored()).expect("commits");
        machine.persist(Ticket(7)).expect("begins");
        machine.apply(Index(2), WallTime(0), "two".into()).expect("applies");
        assert_eq!(told.recv(), Ok(Ticket(7)));
        drop(machine);
        let (mut machine, _) = open(directory.path()).expect("opens");
        assert_eq!((machine.metadata(), tape(&mut machine)), (Ok(Some(stored())), b"one".to_vec()));
    }

    #[test]
    fn a_snapshot_sent_in_parts_replaces_the_state() {
        let theirs = tempfile::tempdir().expect("a directory");
        let (mut theirs, _told) = open(theirs.path()).expect("opens");
        theirs.apply(Index(1), WallTime(0), "0123456789".into()).expect("applies");
        let view = theirs.view().expect("a view");
        theirs.apply(Index(2), WallTime(0), "later".into()).expect("applies");

        let directory = tempfile::tempdir().expect("a directory");
        let (mut ours, _told) = open(directory.path()).expect("opens");
        ours.apply(Index(1), WallTime(0), "ours".into()).expect("applies");
        let (mut from, mut first, mut parts) = (Bytes::new(), true, 0);
        loop {
            let part = theirs.read(&view, &from, 4).expect("a part");
            assert_eq!(ours.stage(first, part.bytes), Ok(Ok(())));
            (first, parts) = (false, parts + 1);
            assert_eq!(tape(&mut ours), b"ours", "it goes on serving");
            match part.next {
                Some(next) => from = next,
                None => break,
            }
        }
        assert_eq!(parts, 3);
        ours.install(stored()).expect("installs");
        assert_eq!(tape(&mut ours), b"0123456789");
        drop(ours);
        let (mut ours, _) = open(directory.path()).expect("opens");
        assert_eq!((ours.metadata(), tape(&mut ours)), (Ok(Some(stored())), b"0123456789".to_vec()));
    }

    #[test]
    fn damaged_and_unreadable_snapshots_are_reported() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join(FILE);
        let body = [Bytes::from_static(b"\x00\x00"), Bytes::from_static(b"!")];
        write(directory.path(), &body).expect("writes");
        let said = open(directory.path()).err().expect("the program refuses it");
        assert!(said.contains("cannot restore its state from a snapshot: an exclamation mark"), "{said}");
        let whole = fs::read(&path).expect("reads");
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            for bytes in [&damaged[..], &whole[..at]] {
                fs::write(&path, bytes).expect("writes");
                let said = open(directory.path()).err().expect("it is damaged");
                assert!(said.contains("the snapshot is damaged"), "{said}");
            }
        }
    }

    #[test]
    fn the_snapshot_file_format_is_unchanged() {
        let directory = tempfile::tempdir().expect("a directory");
        let (machine, _) = open(directory.path()).expect("opens");
        let (tell, told) = mpsc::channel();
        machine.submit(&stored(), Bytes::from_static(b"state"), Done::Waiter(tell)).expect("submits");
        told.recv().expect("an answer").expect("written");
        let bytes = fs::read(directory.path().join(FILE)).expect("reads");
        assert_eq!(bytes[..8], *b"SYNODSN\x01");
        assert_eq!(bytes[12..], *b"\x04ours\x04minestate");
        assert_eq!(bytes[8..12], crc32fast::hash(&bytes[12..]).to_le_bytes());
    }
}
