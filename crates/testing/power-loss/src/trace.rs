//! System calls that affect files, as `strace` records them.

use crate::error::Error;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::BufRead;
use std::ops::Range;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// Options of `strace` that produce the input of [`parse`]. A single write of more than 64 MiB is cut short
/// in the trace, which makes its file untraceable.
pub const STRACE_OPTIONS: [&str; 9] = [
    "--follow-forks",
    "--seccomp-bpf",
    "--quiet=all",
    "--signal=none",
    "--decode-fds=path",
    // Strings and paths in hexadecimal cannot be mistaken for syntax.
    "-xx",
    "--string-limit=67108864",
    // Reads matter only because they move the offset.
    "--raw=read,readv",
    // A name with `?` does not exist on all architectures.
    "--trace=?open,?creat,openat,openat2,close,dup,?dup2,dup3,fcntl,?fork,?vfork,clone,clone3,chdir,fchdir,\
     read,readv,lseek,write,writev,pwrite64,pwritev,pwritev2,truncate,ftruncate,fallocate,\
     fsync,fdatasync,sync,syncfs,msync,?mkdir,mkdirat,?rename,?renameat,renameat2,?link,linkat,\
     ?unlink,unlinkat,?rmdir,mmap,mprotect,munmap,sendfile,splice,copy_file_range,io_uring_setup,io_submit",
];

const UNFINISHED: &str = " <unfinished ...>";

/// A system call that has succeeded, or was in progress at the end of the trace.
#[derive(Debug)]
pub struct Event {
    /// Length of the trace, in bytes, when the call took effect.
    pub position: u64,
    pub(crate) thread: u64,
    pub(crate) call: Call,
    /// True if the call has not returned, so that it may or may not have had an effect.
    pub(crate) is_interrupted: bool,
}

impl Event {
    /// Returns the path of the file or directory if this event completes its sync.
    pub fn synced_path(&self) -> Option<&Path> {
        match &self.call {
            Call::EndSync(file) => Some(&file.path),
            _ => None,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Descriptor {
    pub(crate) number: u64,
    /// Path at the time of the call. Empty if `strace` could not read it.
    pub(crate) path: PathBuf,
    pub(crate) is_deleted: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteMode {
    pub(crate) appends: bool,
    pub(crate) syncs: bool,
}

/// Paths may be relative to the working directory.
#[derive(Debug)]
pub(crate) enum Call {
    Spawn { child: u64, shares_files: bool },
    ChangeDirectory(PathBuf),
    Open { file: Descriptor, creates: bool, truncates: bool, mode: WriteMode },
    Duplicate { from: u64, to: u64 },
    SetAppend { number: u64, appends: bool },
    Close(u64),
    Read { number: u64, len: u64 },
    Seek { number: u64, offset: u64 },
    Write { file: Descriptor, offset: Option<u64>, bytes: Vec<u8>, mode: WriteMode },
    Truncate { file: Descriptor, len: u64 },
    TruncatePath { path: PathBuf, len: u64 },
    Allocate { file: Descriptor, range: Range<u64>, grows: bool, zeroes: bool },
    BeginSync(Descriptor),
    EndSync(Descriptor),
    SyncAll,
    Map { file: Descriptor, addresses: Range<u64> },
    MakeWritable(Range<u64>),
    SyncMappings,
    Unmap(Range<u64>),
    CreateDirectory(PathBuf),
    Rename { from: PathBuf, to: PathBuf, exchanges: bool },
    Link { from: PathBuf, to: PathBuf },
    Remove(PathBuf),
    Untraceable { file: Descriptor, method: String },
    AsynchronousIo(&'static str),
    Irrelevant,
}

/// Returns the events that may affect the files below `root`, in order. The trace may end within a line.
///
/// # Errors
/// [`Error::Syntax`] if a successful call cannot be parsed, and [`Error::Io`].
pub fn parse(mut trace: impl BufRead, root: &Path) -> Result<Vec<Event>, Error> {
    let mut events = Vec::new();
    let mut unfinished = BTreeMap::new();
    let mut line = String::new();
    let mut end = 0;
    loop {
        line.clear();
        if trace.read_line(&mut line)? == 0 {
            break;
        }
        end += line.len() as u64;
        let Some((thread, text)) = line.split_once(' ') else { continue };
        let thread: u64 = thread.parse().map_err(|_| Error::Syntax(format!("{line:.60}")))?;
        let text = text.trim();

        let mut record = Record { thread, text: String::new(), begin: end, end: None };
        if text.starts_with('<') {
            let Some((_, rest)) = text.split_once("resumed>") else { continue };
            record = unfinished.remove(&thread).unwrap_or(record);
            record.text += rest;
        } else {
            record.text += text.trim_end_matches(UNFINISHED);
        }

        if text.ends_with(UNFINISHED) || !line.ends_with('\n') {
            unfinished.insert(thread, record);
        } else {
            Record { end: Some(end), ..record }.emit(root, &mut events)?;
        }
    }
    unfinished.into_values().try_for_each(|record| record.emit(root, &mut events))?;
    events.sort_by_key(|event| event.position);
    Ok(events)
}

/// The text of one call, which has two lines if another thread's call came in between.
struct Record {
    thread: u64,
    text: String,
    begin: u64,
    end: Option<u64>,
}

impl Record {
    fn emit(&self, root: &Path, events: &mut Vec<Event>) -> Result<(), Error> {
        let Some((name, rest)) = self.text.split_once('(') else { return Ok(()) };
        let (text, result) = rest.rsplit_once(" = ").unwrap_or((rest, "?"));
        if result.starts_with('-') || result.starts_with("? ERESTART") {
            return Ok(());
        }

        let end = self.end.filter(|_| !result.starts_with('?'));
        let text = text.trim_end();
        let text = text.strip_suffix(')').unwrap_or(text).trim_end_matches(UNFINISHED);
        let arguments = text.split(',').map(str::trim).collect();
        let call = Syscall { name, text, arguments, result: end.map(|_| result), root }.decode();

        let is_interrupted = end.is_none();
        let end = end.unwrap_or(u64::MAX);
        let mut push =
            |position, call| events.push(Event { position, thread: self.thread, call, is_interrupted });
        match call {
            None if !is_interrupted => return Err(Error::Syntax(format!("{:.60}", self.text))),
            None | Some(Call::Irrelevant) => {}
            Some(Call::EndSync(_)) if is_interrupted => {}
            Some(Call::EndSync(file)) => {
                push(self.begin, Call::BeginSync(file.clone()));
                push(end, Call::EndSync(file));
            }
            // Another thread may see the effect of these before their end is recorded.
            Some(
                call @ (Call::Spawn { .. }
                | Call::Close(_)
                | Call::Unmap(_)
                | Call::CreateDirectory(_)
                | Call::Rename { .. }
                | Call::Link { .. }
                | Call::Remove(_)),
            ) => push(self.begin, call),
            Some(call) => push(end, call),
        }
        Ok(())
    }
}

struct Syscall<'a> {
    name: &'a str,
    /// All arguments, which are searched for flags.
    text: &'a str,
    arguments: Vec<&'a str>,
    result: Option<&'a str>,
    root: &'a Path,
}

impl Syscall<'_> {
    /// Returns `None` if a necessary argument or the result is missing.
    fn decode(&self) -> Option<Call> {
        Some(match self.name {
            "fork" | "vfork" | "clone" | "clone3" => {
                Call::Spawn { child: self.returned()?, shares_files: self.has("CLONE_FILES") }
            }
            "chdir" => Call::ChangeDirectory(self.path(0)?),
            "fchdir" => Call::ChangeDirectory(self.file(0)?.path),
            "open" | "creat" | "openat" | "openat2" => self.open()?,
            "dup" | "dup2" | "dup3" => Call::Duplicate { from: self.number(0)?, to: self.returned()? },
            "fcntl" if self.has("F_DUPFD") => Call::Duplicate { from: self.number(0)?, to: self.returned()? },
            "fcntl" if self.has("F_SETFL") => {
                Call::SetAppend { number: self.number(0)?, appends: self.has("O_APPEND") }
            }
            "close" => Call::Close(self.number(0)?),
            "read" | "readv" => Call::Read { number: self.number(0)?, len: self.returned()? },
            "lseek" => Call::Seek { number: self.number(0)?, offset: self.returned()? },
            "write" | "writev" | "pwrite64" | "pwritev" | "pwritev2" => self.write()?,
            "truncate" => Call::TruncatePath { path: self.path(0)?, len: self.number(1)? },
            "ftruncate" => Call::Truncate { file: self.file(0)?, len: self.number(1)? },
            "fallocate" if self.has("COLLAPSE") || self.has("INSERT") => self.untraceable(0)?,
            "fallocate" => Call::Allocate {
                file: self.file(0)?,
                range: self.range(2)?,
                grows: !self.has("KEEP_SIZE"),
                zeroes: self.has("PUNCH_HOLE") || self.has("ZERO"),
            },
            "fsync" | "fdatasync" => Call::EndSync(self.file(0)?),
            "sync" | "syncfs" => Call::SyncAll,
            "mmap" if !self.has("MAP_SHARED") || self.has("MAP_ANONYMOUS") => Call::Irrelevant,
            "mmap" if self.has("PROT_WRITE") => self.untraceable(4)?,
            "mmap" => {
                let address = self.returned()?;
                Call::Map { file: self.file(4)?, addresses: address..address.checked_add(self.number(1)?)? }
            }
            "mprotect" if self.has("PROT_WRITE") => Call::MakeWritable(self.range(0)?),
            "msync" if self.has("MS_SYNC") => Call::SyncMappings,
            "munmap" => Call::Unmap(self.range(0)?),
            "mkdir" => Call::CreateDirectory(self.path(0)?),
            "mkdirat" => Call::CreateDirectory(self.path_at(0)?),
            "rename" => Call::Rename { from: self.path(0)?, to: self.path(1)?, exchanges: false },
            "renameat" | "renameat2" => {
                Call::Rename { from: self.path_at(0)?, to: self.path_at(2)?, exchanges: self.has("EXCHANGE") }
            }
            "link" => Call::Link { from: self.path(0)?, to: self.path(1)? },
            "linkat" => Call::Link { from: self.path_at(0)?, to: self.path_at(2)? },
            "unlink" | "rmdir" => Call::Remove(self.path(0)?),
            "unlinkat" => Call::Remove(self.path_at(0)?),
            "sendfile" => self.untraceable(0)?,
            "splice" | "copy_file_range" => self.untraceable(2)?,
            "io_uring_setup" => Call::AsynchronousIo("io_uring"),
            "io_submit" => Call::AsynchronousIo("Linux AIO"),
            _ => Call::Irrelevant,
        })
    }

    fn open(&self) -> Option<Call> {
        let file = match self.result {
            Some(result) => descriptor(result)?,
            None => {
                let path = if self.name.starts_with("openat") { self.path_at(0)? } else { self.path(0)? };
                Descriptor { number: u64::MAX, path, is_deleted: false }
            }
        };
        Some(Call::Open {
            file,
            creates: self.name == "creat" || self.has("O_CREAT"),
            truncates: self.name == "creat" || self.has("O_TRUNC"),
            mode: write_mode(self.text),
        })
    }

    fn write(&self) -> Option<Call> {
        let file = self.file(0)?;
        if !file.path.starts_with(self.root) {
            return Some(Call::Irrelevant);
        }

        let mut bytes = Vec::new();
        self.text.split('"').skip(1).step_by(2).for_each(|string| bytes.append(&mut unhex(string)));
        let len = self.returned().map_or(bytes.len(), |len| len as usize);
        if bytes.len() < len {
            return Some(Call::Untraceable { file, method: "a very large write".into() });
        }
        bytes.truncate(len);

        let last = self.arguments.len() - 1;
        let offset = match self.name {
            "pwrite64" | "pwritev" => Some(self.number(last)?),
            // The offset -1 stands for the current one.
            "pwritev2" => self.number(last.checked_sub(1)?),
            _ => None,
        };
        Some(Call::Write { file, offset, bytes, mode: write_mode(self.arguments[last]) })
    }

    fn untraceable(&self, at: usize) -> Option<Call> {
        Some(Call::Untraceable { file: self.file(at)?, method: self.name.into() })
    }

    fn has(&self, flag: &str) -> bool {
        self.text.contains(flag)
    }

    fn returned(&self) -> Option<u64> {
        number(self.result?)
    }

    fn number(&self, at: usize) -> Option<u64> {
        number(self.arguments.get(at)?)
    }

    /// Decodes a start and the length after it.
    fn range(&self, at: usize) -> Option<Range<u64>> {
        let start = self.number(at)?;
        Some(start..start.checked_add(self.number(at + 1)?)?)
    }

    fn file(&self, at: usize) -> Option<Descriptor> {
        descriptor(self.arguments.get(at)?)
    }

    fn path(&self, at: usize) -> Option<PathBuf> {
        Some(to_path(self.arguments.get(at)?.strip_prefix('"')?.strip_suffix('"')?))
    }

    /// Decodes a directory's descriptor and the path after it.
    fn path_at(&self, at: usize) -> Option<PathBuf> {
        Some(annotation(self.arguments.get(at)?).join(self.path(at + 1)?))
    }
}

/// Decodes the flags of `open` or `pwritev2`.
fn write_mode(flags: &str) -> WriteMode {
    WriteMode {
        appends: flags.contains("_APPEND"),
        syncs: flags.contains("_SYNC") || flags.contains("_DSYNC"),
    }
}

fn number(text: &str) -> Option<u64> {
    match text.split(['<', ' ']).next()? {
        "NULL" => Some(0),
        hex if hex.starts_with("0x") => u64::from_str_radix(&hex[2..], 16).ok(),
        decimal => decimal.parse().ok(),
    }
}

/// Decodes a descriptor such as `3<\x2f>`.
fn descriptor(text: &str) -> Option<Descriptor> {
    let path = annotation(text);
    // Older releases of `strace` leave the mark in the path.
    let is_deleted = text.contains("(deleted") || path.to_string_lossy().ends_with(" (deleted)");
    Some(Descriptor { number: number(text)?, path, is_deleted })
}

fn annotation(text: &str) -> PathBuf {
    text.split(['<', '>']).nth(1).filter(|path| path.starts_with('\\')).map(to_path).unwrap_or_default()
}

fn to_path(hex: &str) -> PathBuf {
    OsString::from_vec(unhex(hex)).into()
}

/// Decodes a string such as `\x61\x62`.
fn unhex(text: &str) -> Vec<u8> {
    let digit = |digit: u8| (digit & 0xf) + 9 * (digit >> 6);
    text.as_bytes().as_chunks().0.iter().map(|&[_, _, high, low]| digit(high) << 4 | digit(low)).collect()
}
