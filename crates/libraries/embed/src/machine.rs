//! The replica's state machine: a program's state in memory, with snapshots in files.
//!
//! After a restart, the log is replayed on top of the last snapshot. No snapshot is ever in memory as a
//! whole:
//!
//! | file | written by | then |
//! |---|---|---|
//! | `snapshot.new` | the worker, to truncate the log or after damage | read back, synced, renamed to `snapshot` |
//! | `snapshot.view` | the worker, for a peer | unlinked at once, and read in parts |
//! | `snapshot.staged` | the parts from a peer | restored, synced, renamed to `snapshot` |
//!
//! One worker thread writes, syncs and renames in order, so an older snapshot never replaces a newer one. It
//! shares the state with the member's thread, which clones it only if a command arrives meanwhile.

mod file;
mod worker;

use crate::StateMachine;
use crate::observe::Published;
use bytes::Bytes;
use file::{BLOCK_BYTES, Snapshot, Sums, Writer};
use std::cell::LazyCell;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use synod_protocols::log::{Index, Ticket};
use synod_replica::metadata::Metadata;
use synod_replica::{DigestTask, InvalidPart, Part, StagingStep, Stored, WallTime, bootstrap_together};
use synod_runtime::draft::parent;
use synod_state_machine::{Application, ApplicationError, Execution};
use synod_storage::sync_directory;
use tempfile::NamedTempFile;
use tokio::sync::broadcast;
use worker::{Task, Worker, without_panic};

const CURRENT: &str = "snapshot";
const NEW: &str = "snapshot.new";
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
    #[error(transparent)]
    Application(#[from] ApplicationError),
    #[error("a snapshot cannot be written or read: {0}")]
    File(#[from] io::Error),
}

pub(crate) struct Machine<M> {
    /// First, so that its jobs are complete before their tasks are dropped.
    worker: Worker,
    application: Arc<Application<M>>,
    stored: Option<Stored>,
    /// True if the state is that of the last commit or snapshot.
    is_committed: bool,
    current: Current,
    published: broadcast::Sender<Published>,
    directory: PathBuf,
    /// The replica's request for a snapshot, until enough commands are applied.
    persisting: Option<Ticket>,
    persisted: Arc<dyn Fn(Ticket, Result<(), String>) + Send + Sync>,
    /// Size of the snapshot before the one that is being written, in bytes.
    previous_bytes: u64,
    /// Size of the commands since the last snapshot, in bytes.
    log_bytes: u64,
    staging: Option<Staging>,
}

/// Knowledge about the file [`CURRENT`].
enum Current {
    Absent,
    /// The file is as described once the task is complete.
    Written {
        task: Task<Written>,
        blocks_checked: usize,
    },
    /// The file stays until another snapshot replaces it.
    Damaged,
}

/// A durable snapshot.
struct Written {
    sums: Sums,
    state_bytes: u64,
}

impl Current {
    fn written(task: Task<Written>) -> Current {
        Current::Written { task, blocks_checked: 0 }
    }
}

/// The received parts of another member's snapshot.
struct Staging {
    writer: Writer,
    /// Sync of the complete snapshot. It precedes the installation, which would otherwise wait for it.
    sync: Option<Task<()>>,
}

impl<M: StateMachine> Machine<M> {
    /// Restores the state from the snapshot in `directory`, or uses `machine` unchanged if there is none.
    /// A damaged snapshot counts as none: the log or a peer then provides the state.
    /// `persisted` is called on another thread when a snapshot is durable.
    pub(crate) fn open(
        directory: &Path,
        machine: M,
        published: broadcast::Sender<Published>,
        persisted: impl Fn(Ticket, Result<(), String>) + Send + Sync + 'static,
    ) -> Result<Self, MachineError> {
        fs::create_dir_all(directory)?;
        sync_directory(parent(directory))?;
        for name in [NEW, VIEW, STAGED] {
            match fs::remove_file(directory.join(name)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
                _ => {}
            }
        }
        let mut application = Application::new(M::VERSION, machine);
        let mut stored = None;
        let current = match Snapshot::open(&directory.join(CURRENT)) {
            Ok(Some((snapshot, metadata))) => {
                application = Application::restore(M::VERSION, &mut snapshot.state())?;
                stored = Some(metadata);
                Current::written(Task::done(Written {
                    state_bytes: snapshot.state_bytes(),
                    sums: snapshot.into_sums(),
                }))
            }
            Ok(None) => Current::Absent,
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                tracing::warn!("{error}. This member needs its complete log, or the state of a peer");
                Current::Damaged
            }
            Err(error) => return Err(error.into()),
        };
        Ok(Machine {
            worker: Worker::start()?,
            application: Arc::new(application),
            is_committed: stored.is_some(),
            stored,
            current,
            published,
            directory: directory.to_owned(),
            persisting: None,
            persisted: Arc::new(persisted),
            previous_bytes: 0,
            log_bytes: 0,
            staging: None,
        })
    }

    pub(crate) fn application(&self) -> &Application<M> {
        &self.application
    }

    /// Returns the size of the last durable snapshot, in bytes.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        let Current::Written { task, .. } = &self.current else { return 0 };
        task.poll().ok().flatten().map_or(self.previous_bytes, |written| written.state_bytes)
    }

    /// Checks the next block of the snapshot's file. Returns its maximum size in bytes, or `None` at the end
    /// of a pass. [`Machine::maybe_repair`] replaces a damaged file.
    pub(crate) fn scrub(&mut self) -> Option<u64> {
        let Current::Written { task, blocks_checked } = &mut self.current else { return None };
        let written = task.poll().transpose()?;
        if written.as_ref().is_ok_and(|written| *blocks_checked == written.sums.blocks()) {
            *blocks_checked = 0;
            return None;
        }
        let path = self.directory.join(CURRENT);
        if let Err(error) = written.and_then(|written| written.sums.verify(&path, *blocks_checked)) {
            tracing::warn!("the file {CURRENT} is unusable ({error}), and is written again. Check the disk");
            self.current = Current::Damaged;
            return None;
        }
        *blocks_checked += 1;
        Some(BLOCK_BYTES)
    }

    /// Writes a snapshot from memory if the last one is damaged, or if a damaged log waits for one.
    pub(crate) fn maybe_repair(&mut self, is_log_damaged: bool) {
        let is_awaited = is_log_damaged && self.persisting.is_some();
        if self.is_committed && (is_awaited || matches!(self.current, Current::Damaged)) {
            self.begin_snapshot();
        }
    }

    /// Begins to write a backup of the state, which covers the log up to `applied`.
    pub(crate) fn back_up(&self, path: PathBuf, applied: Index) -> Task<()> {
        let application = Arc::clone(&self.application);
        let stored =
            Stored { replicated: Metadata { applied, ..Metadata::default() }.encode(), own: Bytes::new() };
        self.worker.queue.run(move || {
            let temporary = NamedTempFile::new_in(parent(&path))?.into_temp_path();
            write(application, &stored, &temporary, &path).map(drop)
        })
    }

    /// Replaces the state in memory by that of a backup, and returns the backup's last log index.
    pub(crate) fn load_backup(&mut self, path: &Path) -> Result<Index, MachineError> {
        let (snapshot, stored) = Snapshot::open(path)?.ok_or(io::Error::from(ErrorKind::NotFound))?;
        self.application = Arc::new(Application::restore(M::VERSION, &mut snapshot.state())?);
        Ok(Metadata::decode(stored.replicated).map_err(io::Error::other)?.applied)
    }

    /// Stores the state durably as that of a new cluster, whose log continues after `applied`.
    pub(crate) fn bootstrap(mut self, applied: Index) -> Result<(), MachineError> {
        Arc::make_mut(&mut self.application).forget_members();
        // Without a current snapshot, the next one is due at once.
        self.current = Current::Absent;
        self.persisting = None;
        bootstrap_together(&mut self, Metadata { applied, ..Metadata::default() })?;
        let Current::Written { task, .. } = &self.current else { unreachable!("the snapshot was due") };
        Ok(task.wait().map(drop)?)
    }

    /// Begins the requested snapshot if it is due.
    fn maybe_persist(&mut self) {
        if self.persisting.is_some()
            && self.log_bytes.saturating_mul(SNAPSHOT_FACTOR_MAX) >= self.snapshot_bytes()
        {
            self.begin_snapshot();
        }
    }

    /// Begins to replace the current snapshot. The state must be that of the last commit.
    fn begin_snapshot(&mut self) {
        let application = Arc::clone(&self.application);
        let stored = self.stored.clone().expect("a commit precedes its snapshot");
        let directory = self.directory.clone();
        let ticket = self.persisting.take();
        let persisted = Arc::clone(&self.persisted);
        self.previous_bytes = self.snapshot_bytes();
        self.log_bytes = 0;
        self.current = Current::written(self.worker.queue.run(move || {
            let result =
                without_panic(|| write(application, &stored, &directory.join(NEW), &directory.join(CURRENT)));
            // Without a ticket, the next scrubbing pass reports a failure.
            if let Some(ticket) = ticket {
                persisted(ticket, result.as_ref().map(drop).map_err(ToString::to_string));
            }
            result
        }));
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
    type View = Task<Snapshot>;

    fn apply(&mut self, index: Index, _: WallTime, entry: Bytes) -> Result<Self::Response, MachineError> {
        self.is_committed = false;
        self.log_bytes += ENTRY_BYTES + entry.len() as u64;
        let execution = Arc::make_mut(&mut self.application).apply(index, entry.clone())?;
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
        self.stored = Some(stored);
        self.is_committed = true;
        self.maybe_persist();
        Ok(())
    }

    /// The snapshot may be that of a later commit. The replica keeps its log until then.
    fn persist(&mut self, ticket: Ticket) -> Result<(), MachineError> {
        self.persisting = Some(ticket);
        self.maybe_persist();
        Ok(())
    }

    fn view(&mut self) -> Result<Task<Snapshot>, MachineError> {
        let application = Arc::clone(&self.application);
        let path = self.directory.join(VIEW);
        Ok(self.worker.queue.run(move || {
            let mut writer = Writer::create(&path)?;
            fs::remove_file(path)?;
            application.snapshot(&mut writer)?;
            writer.snapshot()
        }))
    }

    fn is_view_ready(view: &Task<Snapshot>) -> bool {
        !matches!(view.poll(), Ok(None))
    }

    /// The start of a part is its offset in the state.
    fn read(&self, view: &Task<Snapshot>, from: &Bytes, bytes_max: usize) -> Result<Part, MachineError> {
        let view = view.wait()?;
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
        if let Some(sync) = &staging.sync {
            return Ok(sync.poll()?.is_some());
        }
        let file = staging.writer.snapshot()?.into_file();
        staging.sync = Some(self.worker.queue.run(move || file.sync_data()));
        Ok(false)
    }

    fn stage(&mut self, first: bool, part: Bytes) -> Result<Result<(), InvalidPart>, MachineError> {
        if first {
            self.unstage();
            let writer = Writer::create(&self.directory.join(STAGED))?;
            self.staging = Some(Staging { writer, sync: None });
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
        let application = Application::restore(M::VERSION, &mut staged.state())?;

        let (file, sums) = writer.finish(&stored)?;
        let written = Written { sums, state_bytes: staged.state_bytes() };
        let directory = self.directory.clone();
        let task = self
            .worker
            .queue
            .run(move || replace(&file, &directory.join(STAGED), &directory.join(CURRENT)).map(|()| written));
        task.wait()?;

        self.application = Arc::new(application);
        self.current = Current::written(task);
        self.persisting = None;
        self.log_bytes = 0;
        self.stored = Some(stored);
        self.is_committed = true;
        self.publish(Published::Restored);
        Ok(())
    }

    /// The work begins with the first step, so the old comparisons in a replayed log cause none.
    fn digest(&mut self) -> Result<Option<DigestTask<MachineError>>, MachineError> {
        if !self.application.is_comparable() {
            return Ok(None);
        }
        let application = Arc::clone(&self.application);
        let queue = self.worker.queue.clone();
        let task = LazyCell::new(move || queue.run(move || application.digest().map_err(io::Error::other)));
        Ok(Some(Box::new(move || Ok(task.poll()?.map(|digest| digest.0)))))
    }
}

/// Writes a snapshot to `temporary`, and makes it the file `to`, durably.
fn write<M: StateMachine>(
    application: Arc<Application<M>>,
    stored: &Stored,
    temporary: &Path,
    to: &Path,
) -> io::Result<Written> {
    let mut writer = Writer::create(temporary)?;
    application.snapshot(&mut writer)?;
    drop(application);
    // `serde` can write values that it cannot read. Such a snapshot must not replace the log.
    Application::<M>::restore(M::VERSION, &mut writer.snapshot()?.state()).map_err(io::Error::other)?;

    let state_bytes = writer.state_bytes();
    let (file, sums) = writer.finish(stored)?;
    replace(&file, temporary, to)?;
    Ok(Written { sums, state_bytes })
}

/// Syncs the file at `from`, and renames it durably.
fn replace(file: &File, from: &Path, to: &Path) -> io::Result<()> {
    file.sync_all()?;
    fs::rename(from, to)?;
    sync_directory(parent(to))
}

#[cfg(test)]
mod tests;
