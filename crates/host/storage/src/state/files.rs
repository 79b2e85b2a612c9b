//! The state's directory on a real file system.

use super::trash::Trash;
use crate::files::file_limit;
use crate::{create_private, free_and_total, sync_directory};
use bytes::Bytes;
use rustix::io::Errno;
use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use synod_engine::{FileError, FileErrorKind, Files};

/// Maximum number of files that a process keeps open. Others are opened for each read.
const OPEN_FILES_MAX: u64 = 2048;
/// Alignment of the memory and the length of a direct read, in bytes.
const ALIGNMENT: usize = 4096;

static OPEN_FILES: AtomicU64 = AtomicU64::new(0);

pub(super) struct StateFiles {
    path: PathBuf,
    /// Never locked during I/O.
    open: Mutex<HashMap<String, Arc<File>>>,
    trash: Trash,
}

impl StateFiles {
    pub(super) fn new(path: &Path) -> StateFiles {
        StateFiles { path: path.to_owned(), open: Mutex::default(), trash: Trash::default() }
    }

    fn open_files(&self) -> MutexGuard<'_, HashMap<String, Arc<File>>> {
        self.open.lock().expect("no thread panics while it holds a lock")
    }

    fn file(&self, name: &str) -> Result<Arc<File>, FileError> {
        let open = self.open_files().get(name).cloned();
        if let Some(file) = open {
            return Ok(file);
        }
        let file = Arc::new(File::open(self.path.join(name)).map_err(convert)?);
        // Clients may use three quarters of the limit.
        if OPEN_FILES.load(Relaxed) < OPEN_FILES_MAX.min(file_limit() / 8) {
            self.keep_open(name, Arc::clone(&file));
        }
        Ok(file)
    }

    fn keep_open(&self, name: &str, file: Arc<File>) {
        let replaced = self.open_files().insert(name.to_owned(), file);
        OPEN_FILES.fetch_add(u64::from(replaced.is_none()), Relaxed);
    }
}

impl Files for StateFiles {
    fn path(&self, name: &str) -> String {
        if name.is_empty() { self.path.clone() } else { self.path.join(name) }.display().to_string()
    }

    fn create_directory(&self) -> Result<(), FileError> {
        if self.path.try_exists().map_err(convert)? {
            return Ok(());
        }
        create_private(&self.path).map_err(convert)?;
        sync_directory(self.path.parent().expect("it is in a data directory")).map_err(convert)
    }

    /// Omits the file system's own directory.
    fn list(&self) -> Result<Vec<String>, FileError> {
        let entries = fs::read_dir(&self.path).map_err(convert)?;
        let names =
            entries.map(|entry| Ok(entry.map_err(convert)?.file_name().to_string_lossy().into_owned()));
        names.filter(|name| !matches!(name, Ok(name) if name == "lost+found")).collect()
    }

    fn len(&self, name: &str) -> Result<u64, FileError> {
        Ok(fs::metadata(self.path.join(name)).map_err(convert)?.len())
    }

    fn read(&self, name: &str, offset: u64, len: usize) -> Result<Bytes, FileError> {
        let file = self.file(name)?;
        let mut bytes = vec![0; len];
        file.read_exact_at(&mut bytes, offset).map_err(convert)?;
        Ok(bytes.into())
    }

    fn read_cached(&self, name: &str, offset: u64, len: usize) -> Result<Option<Bytes>, FileError> {
        let mut bytes = vec![0; len];
        let file = self.file(name)?;
        match read_without_waiting(&file, &mut bytes, offset) {
            Ok(read) if read == len => Ok(Some(bytes.into())),
            // A short read has found only the beginning in the cache, or the file is truncated.
            Ok(_) | Err(Errno::AGAIN) => {
                crate::files::begin_fetch(&file, offset, len);
                Ok(None)
            }
            // The file system cannot tell, or the ordinary read reports the error.
            Err(_) => self.read(name, offset, len).map(Some),
        }
    }

    fn read_uncached(&self, name: &str, offset: u64, len: usize) -> Result<Bytes, FileError> {
        let path = self.path.join(name);
        match open_direct(&path).and_then(|file| read_aligned(&file, offset, len)) {
            // The file system has no direct I/O, or needs another alignment.
            Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => {
                File::open(path).and_then(|file| read_aligned(&file, offset, len))
            }
            other => other,
        }
        .map_err(convert)
    }

    fn create(&self, name: &str) -> Result<(), FileError> {
        self.keep_open(name, Arc::new(File::create(self.path.join(name)).map_err(convert)?));
        Ok(())
    }

    fn append(&self, name: &str, bytes: &[u8]) -> Result<(), FileError> {
        self.file(name)?.write_all(bytes).map_err(convert)
    }

    fn sync(&self, name: &str) -> Result<(), FileError> {
        self.file(name)?.sync_data().map_err(convert)
    }

    fn close(&self, name: &str) {
        let closed = self.open_files().remove(name);
        OPEN_FILES.fetch_sub(u64::from(closed.is_some()), Relaxed);
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), FileError> {
        fs::rename(self.path.join(from), self.path.join(to)).map_err(convert)
    }

    fn remove(&self, name: &str) -> Result<(), FileError> {
        self.trash.remove(&self.path.join(name)).map_err(convert)
    }

    fn sync_directory(&self) -> Result<(), FileError> {
        sync_directory(&self.path).map_err(convert)
    }

    fn free_bytes(&self) -> Option<u64> {
        free_and_total(&self.path).ok().map(|(free, _)| free)
    }
}

pub(super) fn convert(error: io::Error) -> FileError {
    let kind = match (error.kind(), Errno::from_io_error(&error)) {
        (ErrorKind::NotFound, _) => FileErrorKind::Missing,
        (ErrorKind::UnexpectedEof, _) => FileErrorKind::Truncated,
        (ErrorKind::StorageFull | ErrorKind::QuotaExceeded, _) => FileErrorKind::Full,
        (ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem, _) => FileErrorKind::Denied,
        (_, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::INTR)) => FileErrorKind::Exhausted,
        _ => FileErrorKind::Other,
    };
    FileError { kind, text: error.to_string() }
}

/// Reads exactly `len` bytes, with a buffer that suits direct I/O.
fn read_aligned(file: &File, offset: u64, len: usize) -> io::Result<Bytes> {
    let aligned_len = len.next_multiple_of(ALIGNMENT);
    let mut memory = vec![0; aligned_len + ALIGNMENT];
    let padding = memory.as_ptr().addr().wrapping_neg() % ALIGNMENT;
    let mut done = 0;
    while done < len {
        let read = file.read_at(&mut memory[padding..][done..aligned_len], offset + done as u64)?;
        if read == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        done += read;
    }
    Ok(Bytes::from(memory).slice(padding..padding + len))
}

#[cfg(target_os = "linux")]
fn read_without_waiting(file: &File, bytes: &mut [u8], offset: u64) -> Result<usize, Errno> {
    let buffers = &mut [io::IoSliceMut::new(bytes)];
    rustix::io::preadv2(file, buffers, offset, rustix::io::ReadWriteFlags::NOWAIT)
}

#[cfg(not(target_os = "linux"))]
fn read_without_waiting(_: &File, _: &mut [u8], _: u64) -> Result<usize, Errno> {
    Err(Errno::NOTSUP)
}

#[cfg(target_os = "linux")]
fn open_direct(path: &Path) -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt;
    File::options().read(true).custom_flags(rustix::fs::OFlags::DIRECT.bits() as i32).open(path)
}

/// Other systems have no flag that bypasses pages which are already cached.
#[cfg(not(target_os = "linux"))]
fn open_direct(path: &Path) -> io::Result<File> {
    File::open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_sector_differs_from_a_missing_permission_or_descriptor() {
        let kinds = [Errno::IO, Errno::ACCESS, Errno::MFILE].map(|errno| convert(errno.into()).kind);
        assert_eq!(kinds, [FileErrorKind::Other, FileErrorKind::Denied, FileErrorKind::Exhausted]);
    }
}
