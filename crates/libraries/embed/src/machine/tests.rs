//! Tests of snapshots, without a cluster.

use super::*;
use serde::{Deserialize, Deserializer, Serialize, de};
use std::sync::mpsc;
use std::thread;
use synod_replica::StateMachine as _;
use synod_state_machine::entry;

/// Stands for the ticket of a snapshot that has failed.
const FAILED: Ticket = Ticket(0);

/// Concatenation of all applied commands. It refuses snapshots with an exclamation mark.
#[derive(Clone, Debug, Default, Serialize)]
struct Text(String);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Text, D::Error> {
        let text = String::deserialize(input)?;
        if text.contains('!') { Err(de::Error::custom("an exclamation mark")) } else { Ok(Text(text)) }
    }
}

impl StateMachine for Text {
    type Command = String;
    type Response = ();
    type Query = ();
    type Answer = String;

    fn apply(&mut self, _index: Index, command: String) {
        self.0 += &command;
    }

    fn query(&self, (): &()) -> String {
        self.0.clone()
    }
}

fn stored(own: &'static str) -> Stored {
    Stored { replicated: "ours".into(), own: own.into() }
}

fn open(path: &Path) -> Result<(Machine<Text>, mpsc::Receiver<Ticket>), MachineError> {
    let (tell, told) = mpsc::channel();
    let persisted = move |ticket, result| {
        let _ = tell.send(if result == Ok(()) { ticket } else { FAILED });
    };
    Ok((Machine::open(path, Text::default(), broadcast::Sender::new(1), persisted)?, told))
}

fn append(machine: &mut Machine<Text>, text: &str) {
    machine
        .apply(Index(1), WallTime(0), entry::<Text>(Text::VERSION, None, &text.to_owned()).expect("encoded"))
        .expect("applied");
}

/// Writes a snapshot with this text, and waits until it is durable.
fn persist(path: &Path, text: &str) -> (Machine<Text>, mpsc::Receiver<Ticket>) {
    let (mut machine, told) = open(path).expect("opened");
    append(&mut machine, text);
    machine.commit(stored("mine")).expect("committed");
    machine.persist(Ticket(7)).expect("begun");
    assert_eq!(told.recv(), Ok(Ticket(7)));
    machine.worker.queue.run(|| Ok(())).wait().expect("the worker is idle");
    (machine, told)
}

fn reopened(path: &Path) -> (Option<Stored>, String) {
    let (machine, _) = open(path).expect("opened");
    (machine.stored.clone(), machine.application.machine().0.clone())
}

/// Stages a view in parts of four bytes, and waits until it can be installed. Returns the number of parts.
fn stage(from: &Machine<Text>, view: &Task<Snapshot>, to: &mut Machine<Text>) -> usize {
    let mut next = Some(Bytes::new());
    let mut parts = 0;
    while let Some(start) = next {
        let part = from.read(view, &start, 4).expect("a part");
        assert_eq!(to.stage(parts == 0, part.bytes).expect("staged"), Ok(()));
        (next, parts) = (part.next, parts + 1);
    }
    while !to.poll_staging(StagingStep::Install).expect("synced") {
        thread::yield_now();
    }
    parts
}

#[test]
fn only_persisted_commands_survive_reopening() {
    let directory = tempfile::tempdir().expect("a directory");
    assert_eq!(reopened(directory.path()), (None, String::new()));
    let (mut machine, _) = persist(directory.path(), "one");
    append(&mut machine, "two");
    machine.commit(stored("later")).expect("committed");
    drop(machine);
    assert_eq!(reopened(directory.path()), (Some(stored("mine")), "one".to_owned()));
}

#[test]
fn a_large_state_is_written_again_only_after_a_quarter_of_its_size_in_commands() {
    let directory = tempfile::tempdir().expect("a directory");
    let (mut machine, told) = persist(directory.path(), &"a".repeat(10_000));
    append(&mut machine, &"b".repeat(2_000));
    machine.commit(stored("early")).expect("committed");
    machine.persist(Ticket(8)).expect("begun");
    assert_eq!(machine.persisting, Some(Ticket(8)));
    append(&mut machine, &"c".repeat(500));
    machine.commit(stored("due")).expect("committed");
    assert_eq!(told.recv(), Ok(Ticket(8)));
    drop(machine);
    let (metadata, text) = reopened(directory.path());
    assert_eq!((metadata, text.len()), (Some(stored("due")), 12_500));
}

#[test]
fn a_snapshot_sent_in_parts_replaces_the_state() {
    let directories = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let (mut theirs, _told) = open(directories[0].path()).expect("opened");
    append(&mut theirs, "0123456789");
    let view = theirs.view().expect("a view");
    append(&mut theirs, "later");
    let other = theirs.view().expect("another view");
    other.wait().expect("written");
    assert_eq!(fs::read_dir(directories[0].path()).expect("a list").count(), 0, "views have no names");

    let (mut ours, _told) = persist(directories[1].path(), "ours");
    stage(&theirs, &other, &mut ours);
    assert_eq!(stage(&theirs, &view, &mut ours), 6, "it begins again, and 14 bytes precede the text");
    assert_eq!(ours.application.machine().0, "ours", "it goes on serving");
    ours.install(stored("installed")).expect("installed");
    assert_eq!(ours.application.machine().0, "0123456789");
    drop(ours);
    assert_eq!(reopened(directories[1].path()), (Some(stored("installed")), "0123456789".to_owned()));
}

#[test]
fn a_snapshot_that_the_program_refuses_leaves_the_old_one_on_disk() {
    let directories = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let (mut theirs, _told) = open(directories[0].path()).expect("opened");
    append(&mut theirs, "!");
    let view = theirs.view().expect("a view");
    let (mut ours, _told) = persist(directories[1].path(), "ours");
    stage(&theirs, &view, &mut ours);
    let error = ours.install(stored("installed")).expect_err("it is refused");
    assert!(matches!(error, MachineError::Application(ApplicationError::Snapshot(_))), "{error}");
    drop(ours);
    assert_eq!(reopened(directories[1].path()), (Some(stored("mine")), "ours".to_owned()));
    assert!(!directories[1].path().join(STAGED).exists());
}

#[test]
fn a_snapshot_with_any_damaged_or_missing_byte_is_kept_but_not_used() {
    let directory = tempfile::tempdir().expect("a directory");
    drop(persist(directory.path(), "state"));
    let path = directory.path().join(CURRENT);
    let whole = fs::read(&path).expect("read");
    for at in 0..whole.len() {
        let mut damaged = whole.clone();
        damaged[at] ^= 1;
        for bytes in [&damaged[..], &whole[..at]] {
            fs::write(&path, bytes).expect("written");
            assert_eq!(reopened(directory.path()), (None, String::new()));
            assert_eq!(fs::read(&path).expect("it is kept"), bytes);
        }
    }
}

#[test]
fn the_snapshot_file_format_is_unchanged() {
    let directory = tempfile::tempdir().expect("a directory");
    drop(persist(directory.path(), "state"));
    let bytes = fs::read(directory.path().join(CURRENT)).expect("read");
    let (contents, checksum) = bytes.split_last_chunk().expect("a checksum");
    assert_eq!(
        contents,
        b"SYNODSN\x02\x05\0\0\0\0\0\0\0\x01\x01\0\0\0\xa5state\x04ours\x04mine\x13\0\0\0\0\0\0\0"
    );
    assert_eq!(*checksum, crc32fast::hash(contents).to_le_bytes());
}

/// Changes the last byte of a file.
fn flip(path: &Path) {
    let mut bytes = fs::read(path).expect("read");
    *bytes.last_mut().expect("it is not empty") ^= 1;
    fs::write(path, bytes).expect("written");
}

#[test]
fn scrubbing_replaces_a_damaged_missing_or_foreign_snapshot() {
    let damages: [fn(&Path); 3] = [
        flip,
        |path| fs::remove_file(path).expect("removed"),
        |path| drop(persist(path.parent().expect("a directory"), &"b".repeat(100_000))),
    ];
    for damage in damages {
        let directory = tempfile::tempdir().expect("a directory");
        let text = "a".repeat(300_000);
        let (mut machine, _told) = persist(directory.path(), &text);
        assert_eq!(std::iter::from_fn(|| machine.scrub()).count(), 3);
        damage(&directory.path().join(CURRENT));
        while machine.scrub().is_some() {}
        machine.maybe_repair(false);
        drop(machine);
        assert!(reopened(directory.path()) == (Some(stored("mine")), text));
    }
}

#[test]
fn a_damaged_log_does_not_wait_for_further_commands() {
    let directory = tempfile::tempdir().expect("a directory");
    let (mut machine, told) = persist(directory.path(), "state");
    machine.persist(Ticket(8)).expect("begun");
    machine.maybe_repair(true);
    assert_eq!(told.recv(), Ok(Ticket(8)));
}

#[test]
fn damaged_views_and_staged_files_are_not_used() {
    let directories = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let [(mut theirs, _), (mut ours, _)] = [0, 1].map(|at| persist(directories[at].path(), &at.to_string()));
    // A second name for the view's file.
    let link = directories[0].path().join("link");
    fs::write(&link, "")
        .and_then(|()| fs::hard_link(&link, directories[0].path().join(VIEW)))
        .expect("linked");
    let view = theirs.view().expect("a view");
    stage(&theirs, &view, &mut ours);
    flip(&link);
    assert!(theirs.read(&view, &Bytes::new(), 100).is_err());
    flip(&directories[1].path().join(STAGED));
    assert!(ours.install(stored("installed")).is_err());
    assert_eq!(ours.application.machine().0, "1");
}

#[test]
fn a_state_that_cannot_be_read_back_does_not_replace_the_snapshot() {
    let directory = tempfile::tempdir().expect("a directory");
    let (mut machine, told) = persist(directory.path(), "state");
    append(&mut machine, "!");
    machine.commit(stored("later")).expect("committed");
    machine.persist(Ticket(8)).expect("begun");
    assert_eq!(told.recv(), Ok(FAILED));
    drop(machine);
    assert_eq!(reopened(directory.path()), (Some(stored("mine")), "state".to_owned()));
}

#[test]
fn commands_are_applied_during_a_snapshot_and_stay_out_of_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let (mut machine, told) = open(directory.path()).expect("opened");
    let (release, gate) = mpsc::channel::<()>();
    let _blocker = machine.worker.queue.run(move || Ok(gate.recv()));
    append(&mut machine, "one");
    machine.commit(stored("mine")).expect("committed");
    machine.persist(Ticket(7)).expect("begun");
    assert!(!Machine::<Text>::is_view_ready(&machine.view().expect("a view")));
    append(&mut machine, "two");
    assert!(told.try_recv().is_err());
    drop(release);
    drop(machine);
    assert_eq!(reopened(directory.path()), (Some(stored("mine")), "one".to_owned()));
}
