//! Power losses after real programs that write in many different ways.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use synod_power_loss::{Error, Files, LossKind, Lost, STRACE_OPTIONS, parse};
use tempfile::TempDir;

const PRELUDE: &str = "
from os import *
def libc():
    import ctypes
    return ctypes.CDLL(None)
def new(name, data=b'', flags=0):
    f = open(name, O_RDWR | O_CREAT | flags)
    write(f, data)
    return f
def sync_directory(name='.'):
    fsync(open(name, 0))
";

/// A finished Python program, whose directory had the file `old` with the text `old`.
struct Run {
    root: PathBuf,
    files: Files,
    trace: String,
    _directory: TempDir,
}

impl Run {
    fn of(script: &str) -> Run {
        synod_testkit::require("strace");
        synod_testkit::require("python3");
        let directory = tempfile::tempdir().expect("a directory");
        let root = directory.path().canonicalize().expect("it exists").join("data");
        fs::create_dir(&root).and_then(|()| fs::write(root.join("old"), "old")).expect("written");
        let files = Files::load(&root, &root).expect("loaded");

        Run { root, files, trace: String::new(), _directory: directory }.then(script)
    }

    /// Runs the next program in the directory.
    fn then(mut self, script: &str) -> Run {
        self.files = self.replay().expect("a trace");
        self.files.restart(&[]).expect("it is readable");

        let mut command = Command::new("strace");
        command.args(STRACE_OPTIONS).args(["-o", "../trace", "python3", "-Sc", &[PRELUDE, script].concat()]);
        let output = command.current_dir(&self.root).output().expect("it starts");
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        self.trace = fs::read_to_string(self.root.with_file_name("trace")).expect("a trace");
        self
    }

    /// Loses everything that is not durable.
    fn lose_power(&self, scratch: &[PathBuf]) -> Result<Vec<Lost>, Error> {
        self.replay()?.lose_power_on_disk(scratch, &mut || false)
    }

    fn replay(&self) -> Result<Files, Error> {
        let mut files = self.files.clone();
        parse(self.trace.as_bytes(), &self.root)?.iter().for_each(|event| files.apply(event));
        Ok(files)
    }

    /// Cuts the trace before the result of the last such call.
    fn interrupt(&mut self, call: &str) {
        let begin = self.trace.rfind(call).expect(call);
        self.trace.truncate(begin + self.trace[begin..].find(')').expect("its end"));
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.root.join(name)).expect(name)
    }
}

/// Asserts the contents of the file `a` after each script, a sync of the directory, and a power loss.
fn assert_left(cases: &[(&str, &str)]) {
    for (script, expected) in cases {
        let run = Run::of(&format!("root = getcwd()\n{script}\nsync_directory(root)"));
        run.lose_power(&[]).expect(script);
        assert_eq!(run.read("a"), *expected, "{script}");
    }
}

#[test]
fn unsynced_changes_are_discarded() {
    assert_left(&[
        ("close(new('a', b'x'))", ""),
        ("new('a', b'x'); fsync(new('b')); fsync(open('.', 0))", ""),
        ("rename('old', 'a'); new('a', b'longer')", "old"),
        ("rename('old', 'a'); new('a', b'x', O_TRUNC)", "old"),
        ("new('b', b'x'); rename('b', 'a')", ""),
        ("f = new('a', b'x'); fsync(f); pwrite(f, b'y' * 99999, 1 << 33)", "x"),
    ]);
}

#[test]
fn every_kind_of_sync_keeps_the_writes_before_it() {
    for sync in [
        "fsync(new('a', b'x'))",
        "new('a', b'x'); fdatasync(open('a', O_RDONLY))",
        "new('a', b'x', O_DSYNC)",
        "write(dup(new('a', b'', O_SYNC)), b'x')",
        "pwritev(new('a'), [b'x'], 0, RWF_DSYNC)",
        "libc().syncfs(new('a', b'x'))",
        "new('a', b'x'); system('sync a')",
        "new('a', b'x'); link('a', 'b'); f = new('b'); unlink('b'); fsync(f)",
        "new('a', b'x'); symlink('a', 'b'); fsync(new('b'))",
        "import ctypes as c; l = libc(); l.mmap.restype = c.c_void_p\n\
         l.msync(c.c_void_p(l.mmap(None, 1, 1, 1, new('a', b'x'), None)), 1, 4)",
    ] {
        assert_left(&[(&format!("{sync}; new('a', b'lost')"), "x")]);
    }
}

#[test]
fn synced_data_follows_its_file_through_renames() {
    assert_left(&[
        ("new('a', b'lost'); fsync(new('b', b'x')); rename('b', 'a')", "x"),
        ("f = new('b', b'x'); rename('b', 'a'); new('b', b'y'); fsync(f)", "x"),
        ("mkdir('d'); fsync(new('d/b', b'x')); rename('d', 'e'); chdir('e'); rename('b', '../a')", "x"),
        ("new('a', b'lost'); libc().renameat2(-100, b'a', -100, b'old', 2)", "old"),
        ("f = new('a'); rename('old', 'a'); write(f, b'deleted'); fsync(f)", "old"),
    ]);
}

#[test]
fn offsets_and_lengths_are_followed() {
    for (script, expected) in [
        ("lseek(f, 0, 0); read(f, 1); writev(f, [b'x', b'y'])", "1xy4"),
        ("fork() or (write(f, b'x'), _exit(0)); wait(); write(f, b'y')", "1234xy"),
        ("system('printf x >> a')", "1234x"),
        ("posix_fallocate(f, 0, 6)", "1234\0\0"),
        ("libc().fallocate(f, 1, 0, 99); libc().fallocate(f, 3, 1, 2)", "1\0\x004"),
        ("truncate('a', 1); ftruncate(f, 2)", "1\0"),
    ] {
        assert_left(&[(&format!("f = new('a', b'1234'); {script}; fsync(f); new('a', b'lost')"), expected)]);
    }
}

#[test]
fn invisible_writes_are_an_error_even_if_they_were_overwritten() {
    for script in [
        "import mmap; mmap.mmap(f, 1)[0] = 65",
        "import ctypes as c; l = libc(); l.mmap.restype = c.c_void_p\n\
         l.mprotect(c.c_void_p(l.mmap(None, 1, 1, 1, f, None)), 1, 3)",
        "copy_file_range(new('old'), f, 3)",
        "sendfile(f, new('old'), 0, 3)",
        "link('a', '../link')",
    ] {
        let run = Run::of(&format!("f = new('a', b'x'); {script}; fsync(f); new('a', b'kept')"));
        assert!(matches!(run.lose_power(&[]), Err(Error::Untraceable { .. })), "{script}");
        run.lose_power(&["a".into()]).expect("a scratch file is ignored");
        assert_eq!(run.read("a"), "kept");
    }
}

#[test]
fn io_uring_is_an_error() {
    let run = Run::of("new('a', b'%d' % libc().syscall(425, 1, bytes(120)))");
    if run.read("a") == "-1" {
        return synod_testkit::skip("io_uring is disabled. Set kernel.io_uring_disabled=0.");
    }
    assert!(matches!(run.lose_power(&[]), Err(Error::AsynchronousIo(_))));
}

#[test]
fn a_write_of_another_process_is_an_error_and_nothing_is_discarded() {
    for name in ["old", "other"] {
        let run = Run::of("new('a', b'kept')");
        fs::write(run.root.join(name), "new").expect("written");
        assert!(matches!(run.lose_power(&[]), Err(Error::ContentMismatch(_) | Error::NameMismatch(_))));
        assert_eq!(run.read("a"), "kept");
    }
}

#[test]
fn data_outside_the_directory_is_an_error() {
    for script in ["fsync(new('../b', b'x')); rename('../b', '../c')", "mkdir('../d'); symlink('../d', 'd')"]
    {
        let run = Run::of(script);
        assert!(matches!(run.lose_power(&[]), Err(Error::Outside(_))), "{script}");
    }
}

#[test]
fn a_call_whose_result_is_missing_may_have_taken_effect() {
    for (script, call) in [
        ("f = new('a', b'x'); fsync(f); sync_directory(); pwrite(f, b'lost', 0)", " pwrite64("),
        ("new('a', b'y'); fsync(new('b', b'x')); rename('b', 'a')", " rename"),
    ] {
        let mut run = Run::of(script);
        run.interrupt(call);
        run.lose_power(&[]).expect(script);
        assert_eq!(run.read("a"), "x");
    }
}

#[test]
fn an_interrupted_creation_does_not_hide_the_file_that_had_its_name() {
    let mut run = Run::of("rename('old', 'a'); open('old', O_CREAT)");
    run.interrupt(" openat(");
    run.lose_power(&[]).expect("it is traceable");
    assert_eq!(run.read("a"), "old");
}

#[test]
fn unsynced_names_are_undone_and_reported() {
    use LossKind::*;
    for (script, expected) in [
        ("fsync(new('a', b'x'))", &[("a", Disappeared)][..]),
        ("unlink('old')", &[("old", Reappeared)]),
        ("fsync(new('a', b'x')); rename('a', 'old')", &[("old", Reverted)]),
        ("rename('old', 'a'); new('a', b'x')", &[("old", Writes), ("a", Disappeared), ("old", Reappeared)]),
        ("mkdir('d'); fsync(new('d/a', b'x')); sync_directory('d')", &[("d", Disappeared)]),
    ] {
        let run = Run::of(script);
        let expected = Vec::from_iter(expected.iter().map(|&(path, kind)| Lost { path: path.into(), kind }));
        assert_eq!(run.lose_power(&[]).expect(script), expected, "{script}");
        assert_eq!(run.read("old"), "old", "{script}");
        assert_eq!(fs::read_dir(&run.root).expect("it exists").count(), 1, "{script}");
    }
}

#[test]
fn an_undone_rename_keeps_permissions_and_links() {
    let run = Run::of(
        "mkdir('d'); fsync(new('d/a', b'x')); chmod('d/a', 0o750); symlink('a', 'd/b')\n\
         sync_directory('d'); sync_directory(); rename('d', 'e')",
    );
    run.lose_power(&[]).expect("it is traceable");
    assert_eq!(run.read("d/b"), "x");
    assert_eq!(run.root.join("d/a").metadata().expect("it exists").permissions().mode() & 0o777, 0o750);
}

#[test]
fn a_file_that_moves_to_another_directory_always_has_one_name() {
    for (program, names) in [
        (
            "mkdir('d'); mkdir('e'); fsync(new('e/b', b'b')); sync_directory('e'); sync_directory()\n\
             rename('old', 'd/a'); new('old'); rename('e/b', 'old')",
            ["old", "d/a"],
        ),
        (
            "mkdir('e'); rename('old', 'e/a'); sync_directory('e'); sync_directory()\n\
             mkdir('d'); rename('e/a', 'd/a'); rmdir('e')",
            ["e/a", "d/a"],
        ),
    ] {
        let run = Run::of(program);
        let copy = run.root.with_file_name("copy");
        for mut decisions in 0..16 {
            let mut files = run.replay().expect("a trace");
            files.lose_power_with_atomic_renames(&mut || {
                let is_kept = decisions % 2 == 1;
                decisions /= 2;
                is_kept
            });
            files.write_to(&copy).expect("written");
            let has_text = |name: &&str| fs::read(copy.join(name)).is_ok_and(|text| text == b"old");
            assert_eq!(names.into_iter().filter(has_text).count(), 1, "{program}");
        }
    }
}

#[test]
fn a_synchronous_write_keeps_only_its_own_sectors() {
    assert_left(&[
        ("new('a', b'x' * 2000); new('a', b'y', O_DSYNC)", &format!("y{}", "x".repeat(511))),
        ("new('a', b'x' * 2000, O_TRUNC); new('a', b'y', O_DSYNC)", &format!("y{}", "x".repeat(511))),
        ("fsync(new('a', b'x' * 2000)); new('a', b'y', O_SYNC | O_TRUNC)", "y"),
        (
            "ftruncate(new('a', b'x' * 2000), 514); new('a', b'y', O_DSYNC)",
            &format!("y{}\0\0", "x".repeat(511)),
        ),
        (
            "f = new('a'); ftruncate(f, 513); pwrite(f, b'x', 512); new('a', b'y', O_DSYNC)",
            &format!("y{}", "\0".repeat(512)),
        ),
        (
            "f = new('a'); ftruncate(f, 0); write(f, b'x' * 513); fsync(f); new('a', b'y', O_DSYNC)",
            &format!("y{}", "x".repeat(512)),
        ),
    ]);
}

#[test]
fn a_synchronous_write_survives_a_sync_that_began_before_it() {
    let mut run = Run::of("f = new('a'); sync_directory(); fdatasync(f); new('a', b'x', O_DSYNC)");
    let line = run.trace.lines().find(|line| line.contains("fdatasync(")).expect("a sync").to_owned();
    let call = line.split_once(' ').and_then(|(_, call)| call.split_once(')')).expect("a call").0;
    run.trace = run.trace.replace(&line, &format!("1 {call} <unfinished ...>"));
    run.trace += "1 <... fdatasync resumed>) = 0\n";
    run.lose_power(&[]).expect("it is traceable");
    assert_eq!(run.read("a"), "x");
}

#[test]
fn an_unsynced_write_may_be_torn() {
    let run = Run::of("f = new('a', b'x' * 1024); fsync(f); sync_directory(); pwrite(f, b'y' * 1024, 0)");
    let mut decisions = [true].into_iter();
    let files = run.replay().expect("a trace");
    files.lose_power_on_disk(&[], &mut || decisions.next().unwrap_or(false)).expect("it is traceable");
    assert_eq!(run.read("a"), "y".repeat(512) + &"x".repeat(512));
}

#[test]
fn a_restart_syncs_neither_writes_nor_names() {
    let first = "f = new('a', b'x'); fsync(f); sync_directory(); write(f, b'y'); fsync(new('b', b'z'))";
    let run = Run::of(first).then("pass").then("new('old', b'lost')");
    run.lose_power(&[]).expect("it is traceable");
    assert_eq!([run.read("a"), run.read("old")], ["x", "old"]);
    assert!(!run.root.join("b").exists());

    let run = Run::of(first).then("fsync(open('a', 0)); sync_directory()");
    assert_eq!(run.lose_power(&[]).expect("it is traceable"), []);
}

#[test]
fn a_write_that_a_kill_has_interrupted_is_unsynced_after_the_restart() {
    let mut run = Run::of("f = new('a', b'x'); fsync(f); sync_directory(); pwrite(f, b'lost', 1)");
    run.interrupt(" pwrite64(");
    let run = run.then("new('a', b'too', O_APPEND)");
    run.lose_power(&[]).expect("it is traceable");
    assert_eq!(run.read("a"), "x");
}

#[test]
fn changes_between_two_starts_are_durable() {
    let run = Run::of("new('a', b'x'); new('b', b'lost'); sync_directory()");
    fs::write(run.root.join("a"), "repaired").expect("written");
    fs::create_dir(run.root.join("d")).expect("created");
    fs::rename(run.root.join("old"), run.root.join("d/new")).expect("renamed");
    let run = run.then("pass");
    assert_eq!(
        run.lose_power(&[]).expect("it is traceable"),
        [Lost { path: "b".into(), kind: LossKind::Writes }]
    );
    assert_eq!([run.read("a"), run.read("d/new")], ["repaired", "old"]);
}
