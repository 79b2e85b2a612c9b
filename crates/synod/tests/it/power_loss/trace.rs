//! System calls that change files, as `strace` records them.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Options of `strace`. Strings are complete and in hexadecimal, and each descriptor has its path. A name
/// with `?` does not exist on all processors.
pub(super) const OPTIONS: [&str; 8] = [
    "--follow-forks",
    "--seccomp-bpf",
    "--quiet=all",
    "--signal=none",
    "--decode-fds=path",
    "-xx",
    "--string-limit=16777216",
    "--trace=?open,openat,write,pwrite64,lseek,ftruncate,fallocate,fsync,fdatasync,?mkdir,mkdirat,?rename,\
     ?renameat,renameat2,?unlink,unlinkat,?rmdir",
];

/// A file descriptor. The first part of its path stands for the process: each member has one directory.
pub(super) type Descriptor = (PathBuf, u64);

/// A successful system call. Paths are relative to the root.
#[derive(Debug)]
pub(super) enum Call {
    Open { file: Descriptor, path: PathBuf, flags: String },
    Write { file: Descriptor, offset: Option<usize>, bytes: Vec<u8> },
    Seek { file: Descriptor, offset: usize },
    Truncate { file: Descriptor, len: usize },
    Allocate { file: Descriptor, len: usize },
    BeginSync { file: Descriptor, thread: u64 },
    EndSync { path: PathBuf, thread: u64 },
    CreateDirectory(PathBuf),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
}

/// Panics if `strace` lacks an option, or may not trace processes here.
pub(super) fn assert_allowed() {
    let probe = Command::new("strace").args(OPTIONS).arg("true").output().expect("strace starts");
    assert!(probe.status.success(), "strace cannot trace: {}", String::from_utf8_lossy(&probe.stderr));
}

/// Returns the calls on files below `root`, in order. Each has the length of the trace after its line.
pub(super) fn parse(trace: &str, root: &Path) -> Vec<(usize, Call)> {
    let mut calls = Vec::new();
    let mut unfinished = HashMap::new();
    let mut end = 0;
    for line in trace.split_inclusive('\n') {
        end += line.len();
        let (thread, rest) = line.split_once(' ').expect("a line begins with its thread");
        let thread = thread.parse().expect("a thread has a number");
        let rest = rest.trim();
        if let Some(head) = rest.strip_suffix(" <unfinished ...>") {
            unfinished.insert(thread, (end, head));
        } else if let Some(resumed) = rest.strip_prefix("<... ") {
            let (begin, head) = unfinished.remove(&thread).expect("only unfinished calls are resumed");
            let (_, tail) = resumed.split_once('>').expect("the name ends");
            calls.extend(parse_call(&[head, tail].concat(), thread, (begin, end), root).unwrap_or_default());
        } else {
            calls.extend(parse_call(rest, thread, (end, end), root).unwrap_or_default());
        }
    }
    calls.sort_by_key(|(position, _)| *position);
    calls
}

/// Parses a call whose lines end at `begin` and `end`. Returns `None` if it has failed or is outside `root`.
///
/// A change of a directory counts from its beginning. Another thread may see it before its end is recorded.
fn parse_call(
    text: &str,
    thread: u64,
    (begin, end): (usize, usize),
    root: &Path,
) -> Option<Vec<(usize, Call)>> {
    let (name, rest) = text.split_once('(')?;
    let (arguments, result) = rest.rsplit_once('=')?;
    let arguments: Vec<&str> = arguments.trim_end().strip_suffix(')')?.split(',').map(str::trim).collect();
    let returned: usize = result.trim().split('<').next()?.parse().ok()?;
    let number = |at: usize| arguments[at].parse::<usize>().expect("a number");
    let inside = |path: PathBuf| Some(path.strip_prefix(root).ok()?.to_owned());
    let path = |at: usize| inside(to_path(arguments[at].trim_matches('"')));
    let path_at =
        |at: usize| inside(annotation(arguments[at])?.1.join(to_path(arguments[at + 1].trim_matches('"'))));
    let opened = |text: &str| {
        let (number, path) = annotation(text)?;
        let path = inside(path)?;
        Some(((path.iter().take(1).collect(), number.parse().ok()?), path))
    };
    let file = || opened(arguments[0]).map(|(file, _)| file);
    let written = || unhex(&arguments[1][1..][..4 * returned]);
    let call = match name {
        "open" | "openat" => {
            let (file, path) = opened(result.trim())?;
            (end, Call::Open { file, path, flags: arguments[1 + usize::from(name == "openat")].to_owned() })
        }
        "write" => (end, Call::Write { file: file()?, offset: None, bytes: written() }),
        "pwrite64" => (end, Call::Write { file: file()?, offset: Some(number(3)), bytes: written() }),
        "lseek" => (end, Call::Seek { file: file()?, offset: returned }),
        "ftruncate" => (end, Call::Truncate { file: file()?, len: number(1) }),
        "fallocate" => (end, Call::Allocate { file: file()?, len: number(2) + number(3) }),
        "fsync" | "fdatasync" => {
            let (file, path) = opened(arguments[0])?;
            return Some(vec![
                (begin, Call::BeginSync { file, thread }),
                (end, Call::EndSync { path, thread }),
            ]);
        }
        "mkdir" => (begin, Call::CreateDirectory(path(0)?)),
        "mkdirat" => (begin, Call::CreateDirectory(path_at(0)?)),
        "rename" => (begin, Call::Rename(path(0)?, path(1)?)),
        "renameat" | "renameat2" => (begin, Call::Rename(path_at(0)?, path_at(2)?)),
        "unlink" | "rmdir" => (begin, Call::Remove(path(0)?)),
        "unlinkat" => (begin, Call::Remove(path_at(0)?)),
        _ => panic!("the call {name} was not selected"),
    };
    Some(vec![call])
}

/// Splits a descriptor such as `3<\x2f>` into its number and its path.
fn annotation(text: &str) -> Option<(&str, PathBuf)> {
    let (number, rest) = text.split_once('<')?;
    let (path, _) = rest.split_once('>')?;
    path.starts_with('\\').then(|| (number, to_path(path)))
}

fn to_path(hex: &str) -> PathBuf {
    String::from_utf8_lossy(&unhex(hex)).into_owned().into()
}

/// Decodes a string such as `\x61\x62`.
fn unhex(text: &str) -> Vec<u8> {
    let digit = |digit: u8| (digit & 0xf) + 9 * (digit >> 6);
    text.as_bytes().as_chunks().0.iter().map(|&[_, _, high, low]| digit(high) << 4 | digit(low)).collect()
}
