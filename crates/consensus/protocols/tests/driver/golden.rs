//! Golden scripts: one command a line, `#` begins a comment.
//!
//! Faults are the actions of the simulator's scripts, without `at` and a time. The simulator's parser reads
//! them. Nothing follows by itself, and no process is told of a cut.
//!
//! | fault | effect |
//! |---|---|
//! | `crash a`, `restart a` | a crash loses all unsynced writes |
//! | `cut a b`, `cut a -> b`, `isolate a` | messages in flight and later ones are lost |
//! | `heal a b`, `heal a -> b`, `heal` | |
//! | `timeout a` | time advances to a's deadline, and its timer fires |
//! | `disk a full`, `disk a clear` | the disk is full, or has space again |
//!
//! These commands decide what the simulator leaves to the seed:
//!
//! | step | effect |
//! |---|---|
//! | `deliver a b`, `lose a b` | all messages in flight from a to b arrive, or are lost |
//! | … `2`, `last`, `Prepare` | only the two oldest, the newest, or the oldest of this kind |
//! | `duplicate a b [Prepare]` | a copy follows the oldest message, or the oldest of this kind |
//! | `run` | all messages arrive, and those that they cause |
//! | `wait 50ms` | time advances, and nothing else happens |
//! | `pass 300ms` | time advances, timers fire when they are due, and messages take no time |
//! | `break a b`, `connect a b` | closes or opens a connection, and tells both processes |
//! | `disk a slow`, `disk a quick` | the disk syncs only on request, or after every step |
//! | `sync a [2]` | all writes become durable, or the first two |
//! | `crash a 2` | the first two unsynced writes survive the crash |
//!
//! | expectation | what must hold |
//! |---|---|
//! | `expect a to b Kind Kind`, `expect a to b nothing` | the messages in flight, oldest first |
//! | `expect next a b some words` | the description of the oldest message contains these words |
//! | `expect a disk Kind lost Kind`, `expect a disk nothing` | the records on a disk |
//! | `expect a unsynced 2` | the number of writes that wait for a sync |
//!
//! Each world adds verbs for its requests and for the state of its processes, see [`Verbs`].

use super::network::Driver;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Duration;
use synod_protocols::{Describe, Input, NodeId, StorageFault};
use synod_sim::Span;
use synod_sim::script::{Action, DiskAction, Member, OneWay, Target};

/// Number of lines of the trace that an error shows.
const TRACE_LINES: usize = 60;

/// Result of a command. An error says what was found.
pub type Outcome = Result<(), String>;

/// The commands that one kind of world adds to the language.
pub trait Verbs {
    type World: Driver;

    /// The world, once the script has created it.
    fn world(&mut self) -> Option<&mut Self::World>;

    /// Returns the machine that a word names.
    fn node(word: &str) -> Result<NodeId, String>;

    /// Runs a command that is not a common one.
    fn command(&mut self, words: &[&str]) -> Outcome;
}

/// The error for a command that does not exist.
pub fn unknown() -> Outcome {
    Err("there is no such command".into())
}

type Names = fn(&str) -> Result<NodeId, String>;

fn command<V: Verbs>(verbs: &mut V, words: &[&str]) -> Outcome {
    let is_done = verbs.world().map_or(Ok(false), |world| common(world, words, V::node))?;
    if is_done { Ok(()) } else { verbs.command(words) }
}

/// Runs a command. Returns false if it is not a common one.
fn common<D: Driver>(world: &mut D, words: &[&str], node: Names) -> Result<bool, String> {
    match words {
        [what @ ("deliver" | "lose" | "duplicate"), from, to, which @ ..] => {
            traffic(world, what, (node(from)?, node(to)?), which)?;
        }
        ["run"] => world.run(),
        ["wait", span] => {
            let network = world.network_mut();
            network.now = network.now + duration(span)?;
        }
        ["pass", span] => world.pass(duration(span)?),
        ["break", one, other] => world.link_down(node(one)?, node(other)?),
        ["connect", one, other] => world.link_up(node(one)?, node(other)?),
        ["disk", id, "slow"] => world.network_mut().machine(node(id)?).is_slow = true,
        ["disk", id, "quick"] => world.speed_up(node(id)?),
        ["sync", id] => world.sync(node(id)?, usize::MAX),
        ["sync", id, writes] => world.sync(node(id)?, number(writes)? as usize),
        ["crash", id, durable] => world.crash(node(id)?, number(durable)? as usize),
        ["crash" | "cut" | "isolate" | "heal" | "timeout" | "disk", ..] | ["restart", _] => {
            let name = |word: &&str| node(word).map_or_else(|_| (*word).to_owned(), |id| id.to_string());
            let action = words.iter().map(name).collect::<Vec<_>>().join(" ").parse();
            fault(world, action.map_err(|error: synod_sim::Invalid| error.to_string())?)?;
        }
        ["expect", rest @ ..] => return expect(world, rest, node),
        _ => return Ok(false),
    }
    Ok(true)
}

fn fault<D: Driver>(world: &mut D, action: Action) -> Outcome {
    let id = |Member(number)| NodeId(number.into());
    let directions = |from, to, one_way| {
        [(id(from), id(to)), (id(to), id(from))].into_iter().take(if one_way == OneWay::Yes { 1 } else { 2 })
    };
    let network = world.network_mut();
    match action {
        Action::Cut(a, b, one_way) => directions(a, b, one_way).for_each(|(a, b)| network.cut(a, b)),
        Action::Heal(a, b, one_way) => {
            directions(a, b, one_way).for_each(|cut| _ = network.cuts.remove(&cut))
        }
        Action::HealAll => network.cuts.clear(),
        Action::Isolate(Target::Node(a)) => network.isolate(id(a)),
        Action::Crash(Target::Node(a)) => world.crash(id(a), 0),
        Action::Restart(Target::Node(a)) => world.start(id(a)),
        Action::Timeout(Target::Node(a)) => check(world.timeout(id(a)), || format!("{a} has no deadline"))?,
        Action::Disk(Target::Node(a), DiskAction::Full) => {
            world.step(id(a), Input::StorageFault(StorageFault::Full));
        }
        Action::Disk(Target::Node(a), DiskAction::Clear) => {
            world.step(id(a), Input::StorageFault(StorageFault::Cleared));
        }
        _ => return Err("only the simulator supports this".into()),
    }
    Ok(())
}

fn traffic<D: Driver>(world: &mut D, what: &str, (from, to): (NodeId, NodeId), which: &[&str]) -> Outcome {
    let flight = &world.network().flight;
    let length = flight.count(from, to);
    let (position, count) = match which {
        [] => (Some(0), length),
        ["last"] => (length.checked_sub(1), 1),
        [word] => match number(word) {
            Ok(count) => (Some(0), count as usize),
            Err(_) => (flight.between(from, to).position(|message| message.name() == *word), 1),
        },
        _ => return unknown(),
    };
    let position = position.filter(|_| (1..=length).contains(&count));
    let position =
        position.ok_or_else(|| format!("there is no such message among the {length} in flight"))?;
    match what {
        "deliver" => (0..count).for_each(|_| _ = world.deliver(from, to, position)),
        "lose" => (0..count).for_each(|_| _ = world.network_mut().flight.take(from, to, position)),
        _ => world.network_mut().flight.duplicate(from, to, position),
    }
    Ok(())
}

/// Checks an expectation. Returns false if it is not a common one.
fn expect<D: Driver>(world: &D, words: &[&str], node: Names) -> Result<bool, String> {
    let network = world.network();
    match words {
        [from, "to", to, wanted @ ..] => {
            same(list(network.flight.between(node(from)?, node(to)?).map(Describe::name)), wanted.join(" "))?;
        }
        ["next", from, to, part @ ..] => {
            let next = network.flight.between(node(from)?, node(to)?).next();
            let next = next.map(Describe::detail).ok_or("there is no message in flight")?;
            check(next.contains(&part.join(" ")), || format!("found `{next}`"))?;
        }
        [id, "disk", wanted @ ..] => {
            let records = network.machines[&node(id)?].host.disk.iter();
            same(
                list(records.map(|record| record.as_ref().map_or("lost", Describe::name))),
                wanted.join(" "),
            )?;
        }
        [id, "unsynced", count] => same(network.unsynced(node(id)?).to_string(), count)?,
        _ => return Ok(false),
    }
    Ok(true)
}

/// Runs a script. An error contains the end of the trace, the line, and what was found.
pub fn run(mut verbs: impl Verbs, text: &str) -> Outcome {
    for (number, line) in text.lines().enumerate() {
        let line = line.split('#').next().unwrap_or_default().trim();
        if line.is_empty() {
            continue;
        }
        if let Some(world) = verbs.world() {
            world.network_mut().note(|| format!("> {line}"));
        }
        let words: Vec<&str> = line.split_whitespace().collect();
        if let Err(error) = command(&mut verbs, &words) {
            let trace = verbs.world().and_then(|world| world.network_mut().trace.take());
            let trace = trace.unwrap_or_default();
            let skipped = trace.lines().count().saturating_sub(TRACE_LINES);
            let trace: Vec<&str> = trace.lines().skip(skipped).collect();
            return Err(format!("{}\nline {}: `{line}`: {error}", trace.join("\n"), number + 1));
        }
    }
    Ok(())
}

/// Runs all scripts of a folder below `tests`. `run` gets the name of a script and its text, and returns the
/// name and the result of each run. There must be at least `runs_min` runs, and none may fail.
pub fn every_script_holds(
    folder: &str,
    runs_min: usize,
    run: impl Fn(&str, &str) -> Vec<(&'static str, Outcome)>,
) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(folder);
    let files = std::fs::read_dir(folder).expect("the folder exists");
    let mut files: Vec<_> = files.map(|file| file.expect("readable").path()).collect();
    files.sort();
    let mut ran = 0;
    let mut failed = 0;
    for path in files {
        let name = path.file_stem().expect("a name").to_string_lossy();
        let text = std::fs::read_to_string(&path).expect("readable");
        assert!(text.starts_with("# "), "{name}: the first line must say what the script shows");
        let runs = run(&name, &text);
        assert!(!runs.is_empty(), "{name}: its name fits no protocol");
        ran += runs.len();
        for (protocol, error) in runs.into_iter().filter_map(|(name, run)| Some((name, run.err()?))) {
            failed += 1;
            println!("---- {name} on {protocol}: {error}");
        }
    }
    println!("{ran} scripts, {failed} failed");
    assert!(ran >= runs_min && failed == 0, "{failed} of {ran} scripts failed");
}

/// Runs a script, and turns a violated promise into an error.
pub fn caught(run: impl FnOnce() -> Outcome) -> Outcome {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| Err("it panicked, see above".into()))
}

pub fn check(holds: bool, error: impl FnOnce() -> String) -> Outcome {
    if holds { Ok(()) } else { Err(error()) }
}

/// Compares what was found with what the script expects.
pub fn same(found: impl AsRef<str>, wanted: impl AsRef<str>) -> Outcome {
    let found = found.as_ref();
    let wanted = wanted.as_ref();
    check(found == wanted, || format!("found `{found}`"))
}

/// Words with spaces between them, or `nothing`.
pub fn list<T: AsRef<str>>(words: impl IntoIterator<Item = T>) -> String {
    let words: Vec<T> = words.into_iter().collect();
    let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
    if words.is_empty() { "nothing".into() } else { words.join(" ") }
}

pub fn number(word: &str) -> Result<u64, String> {
    word.parse().map_err(|_| format!("`{word}` is not a number"))
}

/// The number behind a letter, such as 3 for `n3`.
pub fn numbered(word: &str, letter: char) -> Option<NodeId> {
    word.strip_prefix(letter).and_then(|number| number.parse().ok()).map(NodeId)
}

pub fn duration(word: &str) -> Result<Duration, String> {
    let span = Span::parse(word).ok_or_else(|| format!("`{word}` is not a time like 50ms"))?;
    Ok(Duration::from_nanos(span.0))
}
