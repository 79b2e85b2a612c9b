//! The replica's state machine: a program's state in memory, with snapshots in files.
//!
//! After a restart, the log is replayed on top of the last snapshot. No snapshot is ever in memory as a
//! whole:
//!
//! | file | written by | then |
//! |---|---|---|
//! | `snapshot.new` | the program, before the log is truncated | synced, and renamed to `snapshot` |
//! | `snapshot.repair` | the program, if `snapshot` is damaged | synced, and renamed to `snapshot` |
//! | `snapshot.view` | the program, for a peer | unlinked at once, and read in parts |
//! | `snapshot.staged` | the parts from a peer | restored, synced, and renamed to `snapshot` |
//!
//! The program writes on the member's thread, into the page cache. One other thread syncs and renames, in
//! order. So an older snapshot never replaces a newer one.

mod file;

use crate::StateMachine;
use crate::observe::Published;
use bytes::Bytes;
use file::{BLOCK_BYTES, Snapshot, Sums, Writer};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, TryRecvError};
use std::thread::{self, JoinHandle};
use synod_protocols::DecodeError;
use synod_protocols::log::{Index, Ticket};
use synod_replica::application::{Application, Execution};
use synod_replica::{InvalidPart, Part, StagingStep, Stored, WallTime};
use synod_storage::{STATE_THREAD, sync_directory};
use tokio::sync::broadcast;

const CURRENT: &str = "snapshot";
const NEW: &str = "snapshot.new";
const REPAIR: &str = "snapshot.repair";
const VIEW: &str = "snapshot.view";
const STAGED: &str = "snapshot.staged";

/// Maximum size of the last snapshot, as a multiple of the commands since then, for writing the next one.
/// Without this limit, a large state would be written again for every segment of the log.
const SNAPSHOT_FACTOR_MAX: u64 = 4;
/// Approximate size of a log entry without its command, in bytes.
const ENTRY_BYTES: u64 = 32;

/// Failure of the state machine. It stops the replica.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MachineError {
    #[error(
        "the command cannot be decoded: {0}. If a newer version of the program proposed it, run that one"
    )]
    Command(DecodeError),
    #[error("the state machine cannot restore its state from a snapshot: {0}")]
    Restore(io::Error),
    #[error("a snapshot cannot be written or read: {0}")]
    File(#[from] io::Error),
}

pub(crate) struct Machine<M> {
    application: Application<M>,
    stored: Option<Stored>,
    /// True if the state is that of the last commit or snapshot.
    is_committed: bool,
    current: Current,
    published: broadcast::Sender<Published>,
    directory: PathBuf,
    /// The replica's request for a snapshot, until enough commands are applied.
    persisting: Option<Ticket>,
    /// Size of the last snapshot that is or becomes durable, in bytes.
    snapshot_bytes: u64,
    /// Size of the commands since that snapshot, in bytes.
    log_bytes: u64,
    staging: Option<Staging>,
    syncer: Syncer,
}

/// Knowledge about the file [`CURRENT`], once the [`Syncer`] is idle.
enum Current {
    Absent,
    Written {
        sums: Sums,
        blocks_checked: usize,
    },
    /// The file stays until another snapshot replaces it.
    Damaged,
}

impl Current {
    fn written(sums: Sums) -> Current {
        Current::Written { sums, blocks_checked: 0 }
    }
}

/// The received parts of another member's snapshot.
struct Staging {
    writer: Writer,
    sync: StagingSync,
}

/// State of the sync of a complete snapshot. It precedes the installation, which would otherwise wait for it.
enum StagingSync {
    NotBegun,
    Running(mpsc::Receiver<io::Result<()>>),
    Done,
}

impl<M: StateMachine> Machine<M> {
    /// Restores the state from the snapshot in `directory`, or uses `machine` unchanged if there is none.
    /// A damaged snapshot counts as none: the log or a peer then provides the state.
    /// `persisted` is called on another thread when a snapshot is durable.
    pub(crate) fn open(
        directory: &Path,
        machine: M,
        published: broadcast::Sender<Published>,
        persisted: impl Fn(Ticket, Result<(), String>) + Send + 'static,
    ) -> Result<Self, MachineError> {
        fs::create_dir_all(directory)?;
        sync_directory(directory.parent().expect("it is in a data directory"))?;
        for name in [NEW, REPAIR, VIEW, STAGED] {
            match fs::remove_file(directory.join(name)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
                _ => {}
            }
        }
        let mut application = Application::new(machine);
        let mut stored = None;
        let mut snapshot_bytes = 0;
        let current = match Snapshot::open(&directory.join(CURRENT)) {
            Ok(Some((snapshot, metadata))) => {
                application.restore(&mut snapshot.state()).map_err(MachineError::Restore)?;
                (stored, snapshot_bytes) = (Some(metadata), snapshot.state_bytes());
                Current::written(snapshot.into_sums())
            }
            Ok(None) => Current::Absent,
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                tracing::warn!("{error}. This member needs its complete log, or the state of a peer");
                Current::Damaged
            }
            Err(error) => return Err(error.into()),
        };
        Ok(Machine {
            application,
            is_committed: stored.is_some(),
            stored,
            current,
            published,
            directory: directory.to_owned(),
            persisting: None,
            snapshot_bytes,
            log_bytes: 0,
            staging: None,
            syncer: Syncer::start(directory.to_owned(), persisted)?,
        })
    }

    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes
    }

    pub(crate) fn requests_remembered(&self) -> usize {
        self.application.requests_remembered()
    }

    /// Checks the next block of the snapshot's file. Returns its maximum size in bytes, or `None` at the end
    /// of a pass. [`Machine::maybe_repair`] replaces a damaged file.
    pub(crate) fn scrub(&mut self) -> Option<u64> {
        let Current::Written { sums, blocks_checked } = &mut self.current else { return None };
        if *blocks_checked == sums.blocks() || !self.syncer.is_idle() {
            *blocks_checked = 0;
            return None;
        }
        if let Err(error) = sums.verify(&self.directory.join(CURRENT), *blocks_checked) {
            tracing::warn!("the file {CURRENT} is unusable ({error}), and is written again. Check the disk");
            self.current = Current::Damaged;
            return None;
        }
        *blocks_checked += 1;
        Some(BLOCK_BYTES)
    }

    /// Writes a snapshot from memory if the last one is damaged, or if a damaged log waits for one.
    pub(crate) fn maybe_repair(&mut self, is_log_damaged: bool) -> Result<(), MachineError> {
        if !self.is_committed {
            return Ok(());
        }
        let job = match self.persisting.take_if(|_| is_log_damaged) {
            Some(ticket) => Job::Persist(self.write(NEW)?, ticket),
            None if matches!(self.current, Current::Damaged) => Job::Repair(self.write(REPAIR)?),
            None => return Ok(()),
        };
        Ok(self.syncer.submit(job)?)
    }

    /// Writes the requested snapshot if it is due. The state must be that of the last commit.
    fn maybe_persist(&mut self) -> Result<(), MachineError> {
        let is_due = self.log_bytes.saturating_mul(SNAPSHOT_FACTOR_MAX) >= self.snapshot_bytes;
        let Some(ticket) = self.persisting.take_if(|_| is_due) else { return Ok(()) };
        let file = self.write(NEW)?;
        Ok(self.syncer.submit(Job::Persist(file, ticket))?)
    }

    /// Writes the file that will be the current snapshot, without a sync.
    fn write(&mut self, name: &str) -> Result<File, MachineError> {
        let mut writer = Writer::create(&self.directory.join(name))?;
        self.application.snapshot(&mut writer)?;
        (self.snapshot_bytes, self.log_bytes) = (writer.state_bytes(), 0);
        let (file, sums) = writer.finish(self.stored.as_ref().expect("a commit precedes its persist"))?;
        self.current = Current::written(sums);
        Ok(file)
    }

    fn publish(&self, event: Published) {
        // Ignore send errors: there is no subscriber.
        let _ = self.published.send(event);
    }
}

impl<M: StateMachine> synod_replica::StateMachine for Machine<M> {
    type Query = Option<M::Query>;
    type Answer = Option<M::Answer>;
    type Response = Execution<M::Response>;
    type Error = MachineError;
    type View = Snapshot;

    fn apply(&mut self, index: Index, _: WallTime, entry: Bytes) -> Result<Self::Response, MachineError> {
        self.is_committed = false;
        self.log_bytes += ENTRY_BYTES + entry.len() as u64;
        let execution = self.application.apply(index, entry.clone()).map_err(MachineError::Command)?;
        if matches!(execution, Execution::Applied(_)) {
            self.publish(Published::Applied(index, entry));
        }
        Ok(execution)
    }

    fn query(&mut self, query: Self::Query) -> Result<Self::Answer, MachineError> {
        Ok(query.map(|query| self.application.machine().query(&query)))
    }

    fn metadata(&self) -> Result<Option<Stored>, MachineError> {
        Ok(self.stored.clone())
    }

    fn commit(&mut self, stored: Stored) -> Result<(), MachineError> {
        (self.stored, self.is_committed) = (Some(stored), true);
        self.maybe_persist()
    }

    /// The snapshot may be that of a later commit. The replica keeps its log until then.
    fn persist(&mut self, ticket: Ticket) -> Result<(), MachineError> {
        self.persisting = Some(ticket);
        self.maybe_persist()
    }

    fn view(&mut self) -> Result<Snapshot, MachineError> {
        let path = self.directory.join(VIEW);
        let mut writer = Writer::create(&path)?;
        fs::remove_file(path)?;
        self.application.snapshot(&mut writer)?;
        Ok(writer.snapshot()?)
    }

    /// The start of a part is its offset in the state.
    fn read(&self, view: &Snapshot, from: &Bytes, bytes_max: usize) -> Result<Part, MachineError> {
        let offset = <[u8; 8]>::try_from(&from[..]).map_or(0, u64::from_le_bytes).min(view.state_bytes());
        let bytes = view.part(offset, bytes_max.max(1))?;
        let end = offset + bytes.len() as u64;
        let next = (end < view.state_bytes()).then(|| Bytes::copy_from_slice(&end.to_le_bytes()));
        Ok(Part { bytes, next })
    }

    fn poll_staging(&mut self, next: StagingStep) -> Result<bool, MachineError> {
        let Some(staging) = self.staging.as_mut().filter(|_| next == StagingStep::Install) else {
            return Ok(true);
        };
        match &staging.sync {
            StagingSync::NotBegun => {
                let (tell, synced) = mpsc::channel();
                self.syncer.submit(Job::Sync(staging.writer.snapshot()?.into_file(), tell))?;
                staging.sync = StagingSync::Running(synced);
            }
            StagingSync::Running(synced) => match synced.try_recv() {
                Err(TryRecvError::Empty) => {}
                result => {
                    result.unwrap_or_else(|_| Err(ended()))?;
                    staging.sync = StagingSync::Done;
                }
            },
            StagingSync::Done => {}
        }
        Ok(matches!(staging.sync, StagingSync::Done))
    }

    fn stage(&mut self, first: bool, part: Bytes) -> Result<Result<(), InvalidPart>, MachineError> {
        if first {
            self.unstage();
            let writer = Writer::create(&self.directory.join(STAGED))?;
            self.staging = Some(Staging { writer, sync: StagingSync::NotBegun });
        }
        let Some(staging) = &mut self.staging else {
            return Ok(Err(InvalidPart("its first part is missing".to_owned())));
        };
        io::Write::write_all(&mut staging.writer, &part)?;
        Ok(Ok(()))
    }

    fn unstage(&mut self) {
        if self.staging.take().is_some() {
            // Ignore errors: the next snapshot or the next start replaces the file.
            let _ = fs::remove_file(self.directory.join(STAGED));
        }
    }

    fn install(&mut self, stored: Stored) -> Result<(), MachineError> {
        let Staging { mut writer, .. } = self.staging.take().expect("a snapshot has at least one part");
        let staged = writer.snapshot()?;
        staged.verify()?;
        // First, so that a state that the program refuses does not replace the one on disk.
        self.application.restore(&mut staged.state()).map_err(MachineError::Restore)?;
        (self.persisting, self.snapshot_bytes, self.log_bytes) = (None, writer.state_bytes(), 0);
        let (tell, installed) = mpsc::channel();
        let (file, sums) = writer.finish(&stored)?;
        self.current = Current::written(sums);
        self.syncer.submit(Job::Install(file, tell))?;
        installed.recv().unwrap_or_else(|_| Err(ended()))?;
        (self.stored, self.is_committed) = (Some(stored), true);
        self.publish(Published::Restored);
        Ok(())
    }
}

/// Work of the [`Syncer`].
enum Job {
    /// Makes [`NEW`] the current snapshot, and reports that to the replica.
    Persist(File, Ticket),
    /// Makes [`REPAIR`] the current snapshot.
    Repair(File),
    /// Makes [`STAGED`] the current snapshot.
    Install(File, mpsc::Sender<io::Result<()>>),
    Sync(File, mpsc::Sender<io::Result<()>>),
}

/// The thread that makes snapshots durable. The replica has at most one persist and one installation in
/// flight.
struct Syncer {
    /// `None` only while this value is dropped.
    running: Option<(mpsc::Sender<Job>, JoinHandle<()>)>,
    /// Number of incomplete jobs.
    pending: Arc<AtomicUsize>,
}

impl Syncer {
    fn start(
        directory: PathBuf,
        persisted: impl Fn(Ticket, Result<(), String>) + Send + 'static,
    ) -> io::Result<Syncer> {
        let (jobs, incoming) = mpsc::channel();
        let replace = move |file: File, name: &str| {
            file.sync_all()?;
            fs::rename(directory.join(name), directory.join(CURRENT))?;
            sync_directory(&directory)
        };
        let pending = Arc::new(AtomicUsize::new(0));
        let left = Arc::clone(&pending);
        let work = move || {
            for job in incoming {
                // Ignore send errors: the snapshot was discarded.
                match job {
                    Job::Persist(file, ticket) => {
                        persisted(ticket, replace(file, NEW).map_err(|why| why.to_string()))
                    }
                    // Ignore errors: the next scrubbing pass finds the damage again.
                    Job::Repair(file) => drop(replace(file, REPAIR)),
                    Job::Install(file, tell) => drop(tell.send(replace(file, STAGED))),
                    Job::Sync(file, tell) => drop(tell.send(file.sync_data())),
                }
                left.fetch_sub(1, Ordering::Release);
            }
        };
        Ok(Syncer {
            pending,
            running: Some((jobs, thread::Builder::new().name(STATE_THREAD.to_owned()).spawn(work)?)),
        })
    }

    fn is_idle(&self) -> bool {
        self.pending.load(Ordering::Acquire) == 0
    }

    fn submit(&self, job: Job) -> io::Result<()> {
        self.pending.fetch_add(1, Ordering::Relaxed);
        self.running.as_ref().and_then(|(jobs, _)| jobs.send(job).ok()).ok_or_else(ended)
    }
}

impl Drop for Syncer {
    /// Waits for all jobs, so that nothing writes to the directory after its lock is released.
    fn drop(&mut self) {
        if let Some((jobs, thread)) = self.running.take() {
            drop(jobs);
            let _ = thread.join();
        }
    }
}

fn ended() -> io::Error {
    io::Error::other("the thread that syncs snapshots has ended: see the earlier log messages")
}

#[cfg(test)]
mod tests;
