//! The [costs](super::costs) in instructions, which also show the work in memory.
//!
//! Valgrind counts them in software, so the figures are the same on a busy machine, and need no hardware
//! counters. For each model, the test runs itself in a process under Callgrind. That process builds all
//! states before it switches the counting on, because counting is fifty times as slow.

use super::client::Client;
use super::costs::{FILTER, Model, all_models};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

/// Name of the variable with the model of a process under Callgrind.
const COUNTED_MODEL: &str = "SYNOD_COSTS_COUNTED_MODEL";
/// Number of uses of each path. The cheapest one counts, because caches fill and vectors grow in the others.
const USES: usize = 3;
/// Size of a dimension in the small state, a tenth of that in the large one. Some reads scan up to a hundred
/// entries before they search, so a smaller state would take that constant for growth.
const SMALL: usize = 200;
/// Each run of a member takes a step for each keyspace, of which there are at most 256. That reads and
/// allocates nothing, so only this test leaves them out.
const LINEAR: &str = "other keyspaces";

#[test]
#[ignore = "needs Valgrind, and takes minutes: `.ci/nightly instructions` runs it"]
fn ten_times_as_much_of_anything_else_adds_at_most_half_to_the_instructions_of_a_request() {
    if let Ok(name) = std::env::var(COUNTED_MODEL) {
        return use_paths(&all_models().find(|model| model.name == name).expect("the name of a model"));
    }

    let mut excesses = Vec::new();
    let models = Vec::from_iter(all_models().filter(|model| dimensions(model).next().is_some()));
    assert!(!models.is_empty(), "{FILTER} selects nothing");
    for model in models {
        let counts = count_instructions(&model);
        let mut cheapest = counts.as_chunks::<USES>().0.iter().map(|uses| *uses.iter().min().expect("a use"));
        for dimension in dimensions(&model) {
            for (path, _) in model.paths(dimension) {
                let [small, large] = [(); 2].map(|()| cheapest.next().expect("a count for each use"));
                let line = format!("{}, {path}, {dimension}: {small}, then {large}", model.name);
                println!("{line}");
                if 2 * large > 3 * small {
                    excesses.push(line);
                }
            }
        }
    }
    assert!(excesses.is_empty(), "{excesses:#?}\nTo repeat a case, set {FILTER}='MODEL, DIMENSION'.");
}

fn dimensions(model: &Model) -> impl Iterator<Item = &'static str> {
    model.dimensions().filter(|dimension| *dimension != LINEAR)
}

/// Returns the instructions of each call of [`counted_use`], and then those of the rest of the process.
fn count_instructions(model: &Model) -> Vec<u64> {
    let function = std::any::type_name_of_val(&counted_use);
    let mut child = Command::new("valgrind")
        .args(["--tool=callgrind", "--quiet", "--instr-atstart=no", "--combine-dumps=yes"])
        .args([format!("--zero-before={function}"), format!("--dump-after={function}")])
        .arg("--callgrind-out-file=/dev/stdout")
        .arg(std::env::current_exe().expect("this program"))
        .args(["--ignored", "--nocapture", "tests::instructions::"])
        .env(COUNTED_MODEL, model.name)
        .stdout(Stdio::piped())
        .spawn()
        .expect("valgrind is installed");
    let lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    let counts =
        lines.filter_map(|line| line.expect("text").strip_prefix("totals: ")?.parse().ok()).collect();
    assert!(child.wait().expect("it has started").success(), "{}", model.name);
    counts
}

fn use_paths(model: &Model) {
    let states = Vec::from_iter(dimensions(model).map(|dimension| model.small_and_large(dimension, SMALL)));

    let mut switch = Command::new("vgdb")
        .args([&format!("--pid={}", std::process::id()), "--max-invoke-ms=0", "instrumentation", "on"])
        .spawn()
        .expect("it is a part of Valgrind");
    // Valgrind looks for commands only while the program computes.
    while switch.try_wait().expect("it has started").is_none() {}
    assert!(switch.wait().expect("it has ended").success());

    for (dimension, pair) in dimensions(model).zip(&states) {
        for (_, path) in model.paths(dimension) {
            for (client, _kept) in pair {
                (0..USES).for_each(|_| counted_use(client, *path));
            }
        }
    }
}

#[inline(never)]
fn counted_use(client: &Client, path: fn(&Client)) {
    path(client);
    // Prevents a tail call, which Callgrind might take for the end.
    std::hint::black_box(client);
}
