//! Log files, and the thread that writes them.
//!
//! A segment has its full length, and is synced, before it is used. Later writes then change neither its
//! length nor, usually, its extents, and `fdatasync` writes only data. Helper threads prepare the next
//! segment under its final name and remove old ones, so that writes do not wait for changes of the directory.

mod segments;

use crate::LOG_THREAD;
use bytes::{Bytes, BytesMut};
use litemap::LiteMap;
use rustix::io::Errno;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};
use synod_replica::{Disk, DiskCommand, DiskFault, DiskReply, SegmentId};
use tokio::sync::mpsc as async_mpsc;

/// Pause between two parts of the zeros for the next segment. A segment of 16 MiB then takes 1.5 s.
const ZEROS_PAUSE: Duration = Duration::from_millis(100);
/// Size of a block of the usual file systems, in bytes. Only speed depends on it.
const BLOCK_BYTES: u64 = 4 << 10;

/// A member's log, stored in files.
#[derive(Debug)]
pub struct FileDisk {
    directory: PathBuf,
    files: LiteMap<SegmentId, SegmentFile>,
    /// Size of most segments: the smallest size requested so far. A segment is larger only if a single write
    /// needs more.
    usual: u64,
    /// Maximum number of removed segments that are kept for reuse.
    spares: usize,
    next: Option<Next>,
    /// The thread that removes segments, and its queue. It ends when the queue is dropped, or after an error.
    removing: Option<(async_mpsc::UnboundedSender<Removal>, Helper)>,
}

/// An open segment.
#[derive(Debug)]
struct SegmentFile {
    file: File,
    /// Length in bytes, which never changes.
    len: u64,
}

impl SegmentFile {
    /// Writes `bytes`. If they begin a block, fills the rest of it with zeros.
    ///
    /// Before the kernel changes a part of a block that is not in the page cache, it reads the block from the
    /// disk. Clients would wait for that.
    fn append(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let end = offset + bytes.len() as u64;
        let last_block = end - end % BLOCK_BYTES;
        if !(offset..end).contains(&last_block) || last_block + BLOCK_BYTES > self.len {
            return self.file.write_all_at(bytes, offset);
        }
        let (head, tail) = bytes.split_at((last_block - offset) as usize);
        let mut block = [0; BLOCK_BYTES as usize];
        block[..tail.len()].copy_from_slice(tail);
        self.file.write_all_at(head, offset)?;
        self.file.write_all_at(&block, last_block)
    }
}

type Helper = thread::JoinHandle<io::Result<()>>;
/// A segment to remove, and the size of most segments.
type Removal = (SegmentId, u64);

/// The next segment, and the thread that prepares it.
#[derive(Debug)]
struct Next {
    segment: SegmentId,
    bytes: u64,
    /// True if the thread must hurry.
    is_needed: Arc<AtomicBool>,
    helper: Helper,
}

impl Next {
    /// Starts the thread. Without a thread, returns `None`: the segment is then created when it is needed.
    fn start(directory: PathBuf, segment: SegmentId, bytes: u64) -> Option<Next> {
        let is_needed = Arc::new(AtomicBool::new(false));
        let hurry = Arc::clone(&is_needed);
        let has_time = move || {
            if !hurry.load(Ordering::Acquire) {
                thread::park_timeout(ZEROS_PAUSE);
            }
            !hurry.load(Ordering::Acquire)
        };
        let helper = start(move || segments::prepare(&directory, segment, bytes, has_time)).ok()?;
        Some(Next { segment, bytes, is_needed, helper })
    }

    /// Waits until the segment is ready.
    fn finish(self) -> io::Result<()> {
        self.is_needed.store(true, Ordering::Release);
        self.helper.thread().unpark();
        join(self.helper)
    }
}

fn join(helper: Helper) -> io::Result<()> {
    let panicked = "a thread that prepares or removes segments has panicked";
    helper.join().unwrap_or_else(|_| Err(io::Error::other(panicked)))
}

fn start(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<Helper> {
    thread::Builder::new().name("synod-segments".to_owned()).spawn(work)
}

impl FileDisk {
    /// Opens the log in `directory`, which must exist.
    pub fn open(directory: PathBuf) -> FileDisk {
        FileDisk { directory, files: LiteMap::new(), usual: u64::MAX, spares: 1, next: None, removing: None }
    }

    /// Keeps several removed segments for reuse, for a log whose segments are removed many at a time.
    pub fn with_spares(mut self) -> FileDisk {
        self.spares = segments::SPARES_MAX;
        self
    }

    fn path(&self, segment: SegmentId) -> PathBuf {
        segments::path(&self.directory, segment)
    }

    fn file(&mut self, segment: SegmentId) -> io::Result<&SegmentFile> {
        match self.files.entry(segment) {
            litemap::Entry::Occupied(entry) => Ok(entry.into_mut()),
            litemap::Entry::Vacant(entry) => {
                let path = segments::path(&self.directory, segment);
                let file = OpenOptions::new().read(true).write(true).open(path)?;
                Ok(entry.insert(SegmentFile { len: file.metadata()?.len(), file }))
            }
        }
    }

    /// Opens a segment by its name, as the next start will. An open file would hide that it was deleted or
    /// replaced.
    fn open_to_read(&self, segment: SegmentId) -> io::Result<File> {
        let file = File::open(self.path(segment))?;
        match self.files.get(&segment) {
            Some(written) if written.file.metadata()?.ino() != file.metadata()?.ino() => {
                Err(io::Error::other("another file has replaced the segment"))
            }
            _ => Ok(file),
        }
    }

    fn list(&mut self) -> io::Result<Vec<(SegmentId, u64)>> {
        self.finish_removing()?;
        let next = self.next.as_ref().map(|next| next.segment);
        let mut segments = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            let name = entry.file_name();
            let number = name
                .to_str()
                .and_then(|name| name.strip_suffix(".log"))
                .and_then(|number| number.parse().ok());
            if let Some(segment) = number.map(SegmentId)
                && next != Some(segment)
            {
                segments.push((segment, entry.metadata()?.len()));
            }
        }
        segments.sort_unstable();
        Ok(segments)
    }

    /// Creates a segment durably, and starts preparing the next one.
    ///
    /// A prepared segment does not wait for removals, which sync the directory several times.
    fn create_segment(&mut self, segment: SegmentId, bytes: u64) -> io::Result<()> {
        if self.removing.as_ref().is_some_and(|(_, helper)| helper.is_finished()) {
            // The thread has failed.
            self.finish_removing()?;
        }
        self.files.remove(&segment);
        let mut is_ready = false;
        if let Some(next) = self.next.take() {
            let prepared = next.segment;
            let size = next.bytes;
            // If the thread failed, the segment is prepared again here, which returns the reason.
            let exists = next.finish().is_ok() && segments::has_size(&self.path(prepared), size);
            is_ready = exists && (prepared, size) == (segment, bytes);
            if exists && prepared != segment {
                fs::remove_file(self.path(prepared))?;
            }
        }
        if !is_ready {
            // After a start, an incomplete segment with this number may be in the queue.
            self.finish_removing()?;
            // All zeros, and without pauses: usually the member starts, and its log is still short.
            segments::prepare(&self.directory, segment, bytes, || true)?;
        }
        self.usual = self.usual.min(bytes);
        self.next = Next::start(self.directory.clone(), SegmentId(segment.0 + 1), self.usual);
        Ok(())
    }

    /// Starts removing a segment. A failure is returned by a later call.
    fn remove_segment(&mut self, segment: SegmentId) -> io::Result<()> {
        self.files.remove(&segment);
        if self.removing.is_none() {
            let (queue, mut waiting) = async_mpsc::unbounded_channel::<Removal>();
            let directory = self.directory.clone();
            let spares = self.spares;
            // In order, so that a crash never leaves a gap between the remaining segments. On one thread,
            // because there may be hundreds of them.
            let work = move || {
                while let Some((segment, usual)) = waiting.blocking_recv() {
                    segments::retire(&directory, segment, usual, spares)?;
                }
                Ok(())
            };
            self.removing = Some((queue, start(work)?));
        }
        let removal = (segment, self.usual);
        let is_queued = self.removing.as_ref().is_some_and(|(queue, _)| queue.send(removal).is_ok());
        // If the thread has failed, return the reason.
        if is_queued { Ok(()) } else { self.finish_removing() }
    }

    fn finish_removing(&mut self) -> io::Result<()> {
        let Some((queue, helper)) = self.removing.take() else { return Ok(()) };
        drop(queue);
        join(helper)
    }
}

impl Drop for FileDisk {
    /// Waits for the helper threads, so that nothing writes to the directory after its lock is released.
    fn drop(&mut self) {
        // Ignore errors: the next start finds the segments as they are.
        let _ = self.finish_removing();
        if let Some(next) = self.next.take() {
            let _ = next.finish();
        }
    }
}

/// Returns a conversion of I/O errors for the replica. `operation` describes the operation, as in `writing`.
pub fn fault(operation: &str) -> impl Fn(io::Error) -> DiskFault {
    move |error| match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => DiskFault::Full,
        _ => DiskFault::Failed(format!("{operation} the log: {error}")),
    }
}

impl Disk for FileDisk {
    fn segments(&mut self) -> Result<Vec<(SegmentId, u64)>, DiskFault> {
        self.list().map_err(fault("listing"))
    }

    fn read(&mut self, segment: SegmentId, offset: u64, len: usize) -> Result<Bytes, DiskFault> {
        let read = |file: File| -> io::Result<Bytes> {
            let length = file.metadata()?.len();
            let len = len.min(usize::try_from(length.saturating_sub(offset)).unwrap_or(usize::MAX));
            let mut bytes = BytesMut::zeroed(len);
            file.read_exact_at(&mut bytes, offset)?;
            Ok(bytes.freeze())
        };
        self.open_to_read(segment).and_then(read).map_err(|error| match Errno::from_io_error(&error) {
            Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM) => DiskFault::Exhausted(error.to_string()),
            _ => fault("reading")(error),
        })
    }

    fn create(&mut self, segment: SegmentId, bytes: u64) -> Result<(), DiskFault> {
        self.create_segment(segment, bytes).map_err(fault("allocating space for"))
    }

    fn write(&mut self, segment: SegmentId, offset: u64, bytes: &[u8]) -> Result<(), DiskFault> {
        self.file(segment).and_then(|open| open.file.write_all_at(bytes, offset)).map_err(fault("writing"))
    }

    fn append(&mut self, segment: SegmentId, offset: u64, bytes: &[u8]) -> Result<(), DiskFault> {
        self.file(segment).and_then(|open| open.append(offset, bytes)).map_err(fault("writing"))
    }

    fn sync(&mut self, segment: SegmentId) -> Result<(), DiskFault> {
        // A failed sync must not be retried: the kernel may have dropped the pages, and the next sync would
        // succeed without them.
        self.file(segment)
            .and_then(|open| open.file.sync_data())
            .map_err(|error| DiskFault::Failed(format!("syncing the log: {error}")))
    }

    fn remove(&mut self, segment: SegmentId) -> Result<(), DiskFault> {
        self.remove_segment(segment).map_err(fault("shortening"))
    }
}

/// The reply to a disk command, and its execution time if it was a write with a sync.
pub type TimedReply = (DiskReply, Option<Duration>);

/// The thread that executes disk commands in order.
#[derive(Debug)]
pub struct DiskThread {
    commands: Option<mpsc::Sender<DiskCommand>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl DiskThread {
    /// Starts the thread. Replies arrive in the order of the commands.
    ///
    /// # Errors
    /// Fails if the operating system cannot create the thread.
    pub fn start(mut disk: FileDisk) -> io::Result<(DiskThread, async_mpsc::UnboundedReceiver<TimedReply>)> {
        let (commands, incoming) = mpsc::channel::<DiskCommand>();
        let (replies, outgoing) = async_mpsc::unbounded_channel();
        let work = move || {
            for command in incoming {
                let is_synced = matches!(command, DiskCommand::Append { sync: true, .. });
                let begun = Instant::now();
                let reply = command.execute(&mut disk);
                if replies.send((reply, is_synced.then(|| begun.elapsed()))).is_err() {
                    return;
                }
            }
        };
        let thread = thread::Builder::new().name(LOG_THREAD.to_owned()).spawn(work)?;
        Ok((DiskThread { commands: Some(commands), thread: Some(thread) }, outgoing))
    }

    /// Sends a command to the thread. The queue stays short, because at most one append is in flight.
    pub fn submit(&self, command: DiskCommand) {
        if let Some(commands) = &self.commands {
            // Ignore send errors: if the thread has panicked, its reply channel has closed and the member
            // stops.
            let _ = commands.send(command);
        }
    }
}

impl Drop for DiskThread {
    /// Waits for the command in progress, so that nothing writes to the directory after its lock is released.
    fn drop(&mut self) {
        self.commands = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::log::Ticket;

    fn disk() -> (tempfile::TempDir, FileDisk) {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = FileDisk::open(directory.path().to_owned());
        (directory, disk)
    }

    /// Waits until the next segment is prepared. After that, nothing takes the spare.
    fn wait_for_next(disk: &FileDisk) {
        let next = disk.next.as_ref().expect("a segment is being prepared");
        while !next.helper.is_finished() {
            thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn a_segment_is_zeros_of_its_full_length_and_keeps_what_was_written() {
        let (directory, mut disk) = disk();
        let segment = SegmentId(1);
        disk.create(segment, 3_000_000).expect("created");
        assert_eq!(disk.segments(), Ok(vec![(segment, 3_000_000)]));
        disk.write(segment, 10, b"synod").expect("written");
        disk.sync(segment).expect("synced");
        let mut again = FileDisk::open(directory.path().to_owned());
        assert_eq!(again.read(segment, 9, 7).expect("read"), Bytes::from_static(b"\0synod\0"));
        assert_eq!(again.read(segment, 2_999_999, 100).expect("read").len(), 1, "fewer at the end");
        assert_eq!(again.read(segment, 4_000_000, 100).expect("read").len(), 0, "none behind it");
    }

    #[test]
    fn appends_keep_earlier_bytes_and_the_length_of_the_segment() {
        let (_directory, mut disk) = disk();
        let log: Vec<u8> = (0..20_000).map(|at| (at % 251 + 1) as u8).collect();
        for (segment, step) in (1..).map(SegmentId).zip([8, 350, 2048, 4096, 4097, 9000]) {
            disk.create(segment, log.len() as u64).expect("created");
            for (offset, bytes) in (0..).step_by(step).zip(log.chunks(step)) {
                disk.append(segment, offset, bytes).expect("written");
            }
            assert!(disk.read(segment, 0, 30_000).expect("read") == log, "in steps of {step}");
        }
    }

    #[test]
    fn an_append_writes_each_new_block_completely() {
        let (_directory, mut disk) = disk();
        let segment = SegmentId(1);
        disk.create(segment, 3 * BLOCK_BYTES).expect("created");
        disk.write(segment, 0, &[7; 3 * 4096]).expect("written");
        let bytes = vec![1; 100].into();
        let ticket = Ticket(1);
        DiskCommand::Append { ticket, segment, create: None, offset: 4000, bytes, sync: true, closing: None }
            .execute(&mut disk);
        let expected = [&[7; 4000][..], &[1; 100], &[0; 4092], &[7; 4096]].concat();
        assert!(disk.read(segment, 0, usize::MAX).expect("read") == expected);
    }

    #[test]
    fn segments_are_listed_in_order_without_the_prepared_one() {
        let (directory, mut disk) = disk();
        for number in [1, 2, 10] {
            disk.create(SegmentId(number), 1 << 16).expect("created");
        }
        assert!(!directory.path().join("00000003.log").exists(), "it was prepared in vain");
        disk.remove(SegmentId(1)).expect("removed");
        disk.remove(SegmentId(1)).expect("removed already");
        assert_eq!(disk.segments(), Ok(vec![(SegmentId(2), 1 << 16), (SegmentId(10), 1 << 16)]));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn many_segments_are_removed_by_one_thread() {
        const SEGMENTS: u64 = 80;
        let (directory, mut disk) = disk();
        for number in 1..=SEGMENTS {
            fs::write(segments::path(directory.path(), SegmentId(number)), "").expect("written");
        }
        for number in 1..=SEGMENTS {
            disk.remove(SegmentId(number)).expect("begins");
        }
        let threads = fs::read_dir("/proc/self/task").expect("a list").flatten();
        let is_helper = |name: String| name.starts_with("synod-segments");
        let helpers = threads
            .filter(|thread| fs::read_to_string(thread.path().join("comm")).is_ok_and(is_helper))
            .count();
        // Other tests have some, too.
        assert!(helpers < 40, "{helpers} threads remove segments");
        assert_eq!(disk.segments(), Ok(Vec::new()));
    }

    #[test]
    fn a_prepared_segment_does_not_wait_for_removals() {
        const BYTES: u64 = 1 << 16;
        let (_directory, mut disk) = disk();
        disk.create(SegmentId(1), BYTES).expect("created");
        disk.create(SegmentId(2), BYTES).expect("created");
        disk.remove(SegmentId(1)).expect("begins");
        disk.create(SegmentId(3), BYTES).expect("created");
        assert!(disk.removing.is_some(), "nobody has waited for the end of the removal");
        assert_eq!(disk.segments(), Ok(vec![(SegmentId(2), BYTES), (SegmentId(3), BYTES)]));
    }

    #[test]
    fn a_failed_removal_is_returned_by_a_later_call() {
        let (directory, mut disk) = disk();
        // A directory cannot be replaced by a file.
        fs::create_dir_all(directory.path().join("retired/full")).expect("created");
        fs::write(segments::path(directory.path(), SegmentId(1)), "").expect("written");
        disk.remove(SegmentId(1)).expect("begins");
        assert!(matches!(disk.segments(), Err(DiskFault::Failed(_))));
    }

    #[test]
    fn creating_a_segment_again_gives_fresh_zeros() {
        let (_directory, mut disk) = disk();
        disk.create(SegmentId(1), 1 << 16).expect("created");
        disk.write(SegmentId(1), 0, b"old").expect("written");
        disk.create(SegmentId(1), 1 << 12).expect("created again");
        assert_eq!(disk.segments(), Ok(vec![(SegmentId(1), 1 << 12)]));
        assert_eq!(disk.read(SegmentId(1), 0, 3).expect("read"), Bytes::from_static(b"\0\0\0"));
    }

    #[test]
    fn a_removed_segment_is_reused_without_its_header() {
        const BYTES: u64 = 1 << 16;
        let (directory, mut disk) = disk();
        let spare = directory.path().join("spare");
        disk.create(SegmentId(1), BYTES).expect("created");
        disk.write(SegmentId(1), 0, &[7; 1000]).expect("written");
        disk.create(SegmentId(2), BYTES).expect("created");
        wait_for_next(&disk);
        disk.remove(SegmentId(1)).expect("removed");
        assert_eq!(disk.segments(), Ok(vec![(SegmentId(2), BYTES)]));
        assert!(spare.exists());
        // Segment 3 is already prepared, so the spare becomes segment 4.
        disk.create(SegmentId(3), BYTES).expect("created");
        disk.create(SegmentId(4), BYTES).expect("created");
        assert!(!spare.exists());
        let start = disk.read(SegmentId(4), 0, 1001).expect("read");
        let header = synod_replica::frame::SEGMENT_HEADER_BYTES;
        assert!(start[..header].iter().all(|byte| *byte == 0), "the old header is cleared");
        assert!(start[header..1000].iter().all(|byte| *byte == 7), "the old frames are still there");
        // One spare is kept.
        wait_for_next(&disk);
        disk.remove(SegmentId(2)).expect("removed");
        disk.remove(SegmentId(3)).expect("removed");
        assert_eq!(disk.segments(), Ok(vec![(SegmentId(4), BYTES)]));
        assert!(spare.exists() && !directory.path().join("retired").exists());
    }

    #[test]
    fn segments_that_are_removed_together_are_all_reused() {
        const BYTES: u64 = 1 << 16;
        const REMOVED: u64 = segments::SPARES_MAX as u64;
        let (directory, disk) = disk();
        let mut disk = disk.with_spares();
        for number in 1..=REMOVED + 2 {
            disk.create(SegmentId(number), BYTES).expect("created");
            disk.write(SegmentId(number), 0, &[7; 1000]).expect("written");
        }
        wait_for_next(&disk);
        for number in 1..=REMOVED + 1 {
            disk.remove(SegmentId(number)).expect("begins");
        }
        assert_eq!(disk.segments(), Ok(vec![(SegmentId(REMOVED + 2), BYTES)]));
        let spares = || {
            let names =
                fs::read_dir(directory.path()).expect("a list").flatten().map(|entry| entry.file_name());
            names.filter(|name| name.as_encoded_bytes().starts_with(b"spare")).count()
        };
        assert_eq!(spares(), segments::SPARES_MAX, "one is deleted");
        // The next segment was prepared before there were spares.
        for number in REMOVED + 3..=2 * REMOVED + 3 {
            disk.create(SegmentId(number), BYTES).expect("created");
            wait_for_next(&disk);
            let old = disk.read(SegmentId(number), 999, 1).expect("read");
            assert_eq!(old[0] == 7, number > REMOVED + 3, "segment {number}");
        }
        assert_eq!(spares(), 0);
    }

    #[test]
    fn file_system_errors_are_reported_with_their_reason() {
        let (directory, mut disk) = disk();
        let fault = disk.read(SegmentId(7), 0, 1).expect_err("there is none");
        assert!(matches!(&fault, DiskFault::Failed(why) if why.contains("No such file")), "{fault}");
        drop(directory);
        assert!(matches!(disk.create(SegmentId(1), 1 << 12), Err(DiskFault::Failed(_))));
        assert_eq!(super::fault("x")(io::Error::from(ErrorKind::StorageFull)), DiskFault::Full);
    }

    #[test]
    fn the_thread_answers_commands_in_order() {
        let (_directory, disk) = disk();
        let (thread, mut replies) = DiskThread::start(disk).expect("a thread");
        let segment = SegmentId(1);
        thread.submit(DiskCommand::Append {
            ticket: Ticket(1),
            segment,
            create: Some(4096),
            offset: 0,
            bytes: Bytes::from_static(b"abc"),
            sync: true,
            closing: None,
        });
        thread.submit(DiskCommand::Read { ticket: Ticket(2), segment, offset: 1, len: 2 });
        let mut next = || replies.blocking_recv().map(|(reply, _)| reply);
        assert_eq!(next(), Some(DiskReply::Appended { ticket: Ticket(1), result: Ok(()) }));
        let read = DiskReply::Read { ticket: Ticket(2), result: Ok(Bytes::from_static(b"bc")) };
        assert_eq!(next(), Some(read));
        drop(thread);
        assert_eq!(next(), None);
    }
}
