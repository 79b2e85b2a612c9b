//! Plants a bug and searches for it.

use std::any::Any;
use std::cell::Cell;
use std::panic::catch_unwind;
use std::path::Path;
use std::time::Instant;

thread_local! {
    static PLANTED: Cell<&'static str> = const { Cell::new("") };
}

/// Plants a bug in this thread, instead of the previous one. It applies to all protocols that have a bug with
/// this name.
pub fn plant(bug: &'static str) {
    PLANTED.set(bug);
}

pub fn is_planted(bug: &str) -> bool {
    PLANTED.get() == bug
}

/// The test that must find a bug.
pub enum Finder {
    /// Random runs with up to this number of seeds. One of them must panic, because a promise is broken.
    Seeds(u64, fn(u64)),
    /// The golden script with this name, in this folder of `crates/consensus/protocols/tests`.
    Script(&'static str, &'static str, fn(&str) -> Result<(), String>),
    /// The proof with this name. The function returns the invariant that a bug violates in it.
    Proof(&'static str, fn(&str, &'static str) -> Option<&'static str>),
}

pub fn find(bug: &'static str, finder: Finder) {
    let began = Instant::now();
    match finder {
        Finder::Seeds(max, run) => {
            plant(bug);
            let found = (0..max).find_map(|seed| Some((seed, catch_unwind(|| run(seed)).err()?)));
            let (seed, panic) = found.unwrap_or_else(|| panic!("{bug}: not found in {max} seeds"));
            plant("");
            assert!(catch_unwind(|| run(seed)).is_ok(), "{bug}: seed {seed} fails without the bug, too");
            let seconds = began.elapsed().as_secs_f64();
            let why = first_line(&*panic);
            println!("{bug}: found after {} seeds, {seconds:.2} s: {why}", seed + 1);
        }
        Finder::Script(folder, name, run) => {
            let folder =
                Path::new(env!("CARGO_MANIFEST_DIR")).join("../../consensus/protocols/tests").join(folder);
            let text = std::fs::read_to_string(folder.join(format!("{name}.txt"))).expect("the script");
            plant("");
            run(&text).unwrap_or_else(|why| panic!("{bug}: {name} fails without the bug, too: {why}"));
            plant(bug);
            let why = match catch_unwind(|| run(&text)) {
                Ok(Ok(())) => panic!("{bug}: {name} holds with the bug, too"),
                Ok(Err(why)) => why.lines().last().unwrap_or_default().to_owned(),
                Err(panic) => first_line(&*panic),
            };
            println!("{bug}: found by {name}: {why}");
        }
        Finder::Proof(case, violated) => {
            let invariant = violated(case, bug).unwrap_or_else(|| panic!("{bug}: {case} finds no violation"));
            println!("{bug}: found by the proof {case}: {invariant}");
        }
    }
}

fn first_line(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
    text.lines().next().unwrap_or_default().to_owned()
}
