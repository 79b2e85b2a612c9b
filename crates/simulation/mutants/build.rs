//! Generates copies of the protocols with well-known mistakes in them, from their sources and the patches in
//! `bugs/`.
//!
//! The library gets a copy of Raft with the bugs of the laboratory's lessons. The tests get a copy of each
//! protocol with all of its bugs. So a protocol, and the simulator or driver that runs it, are compiled once
//! and not once for each bug. A bug's file describes the mistake in its first line. [`patch`] explains the
//! rest. A patch that no longer applies stops the build.

#[allow(unreachable_pub)]
#[path = "src/patch.rs"]
mod patch;

use patch::{Bug, Sources, with_branches};
use std::path::{Path, PathBuf};
use std::{env, fs};

/// Protocols with a folder of bugs.
const PROTOCOLS: [&str; 7] = ["commit", "multi_paxos", "raft", "saga", "viewstamped", "weak", "zab"];

/// The simulator's example banks, by protocol. A copy of the protocol needs a bank with its own types.
const BANKS: [(&str, &str); 2] =
    [("commit", "../sim/src/worlds/bank/resource.rs"), ("saga", "../sim/src/workloads/bank_service.rs")];

/// Protocol and bug of each lesson.
const LESSONS: [(&str, &str); 4] = [
    ("raft", "acknowledged_before_sync"),
    ("raft", "old_term_counted"),
    ("raft", "read_unconfirmed"),
    ("raft", "vote_forgotten"),
];

fn main() {
    let here = PathBuf::from(env::var("CARGO_MANIFEST_DIR").expect("cargo sets it"));
    let out = PathBuf::from(env::var("OUT_DIR").expect("cargo sets it"));
    let patches = here.join("bugs");
    let protocols =
        env::var("DEP_SYNOD_PROTOCOLS_SOURCES").expect("the build script of synod-protocols sets it");
    let protocols = PathBuf::from(protocols);
    println!("cargo::rerun-if-changed={}", patches.display());
    println!("cargo::rerun-if-changed={}", protocols.display());
    let shared = files(&protocols);
    let mut lessons = String::new();
    let mut planted = String::new();
    // The published package has neither tests nor the simulator beside it.
    let is_needed =
        |protocol: &&str| here.join("tests").exists() || LESSONS.iter().any(|(name, _)| name == protocol);
    for protocol in PROTOCOLS.into_iter().filter(is_needed) {
        let mut own = files_below(&protocols.join(protocol));
        if let Some((_, bank)) = BANKS.iter().find(|(name, _)| *name == protocol) {
            add_bank(&mut own, protocol, &here.join(bank));
        }
        let all: Sources = shared.clone().into_iter().chain(own.clone()).collect();
        let mut bugs = Vec::new();
        let mut list = String::new();
        for (file, text) in files(&patches.join(protocol)) {
            let name = file.strip_suffix(".txt").unwrap_or_else(|| panic!("bugs/{file} must end in .txt"));
            let (about, changes) = text.split_once('\n').unwrap_or_default();
            bugs.push(Bug::apply(name, changes, &all));
            list += &format!("({name:?}, {about:?}),\n");
        }

        let sources = with_bugs(&bugs.iter().collect::<Vec<_>>(), &own, &all);
        let copy = write_copy("subject", &sources, &own, &out.join("planted").join(protocol));
        let list = format!("pub const BUGS: &[(&str, &str)] = &[\n{list}];\n");
        planted += &format!("pub mod {protocol} {{\n{copy}{list}}}\n");

        let taught: Vec<&Bug> = bugs.iter().filter(|bug| LESSONS.contains(&(protocol, &bug.name))).collect();
        if !taught.is_empty() {
            let sources = with_bugs(&taught, &own, &all);
            lessons += &format!("/// Copy of `{protocol}` with the mistakes of the lessons.\n");
            lessons += &write_copy(protocol, &sources, &own, &out.join("lessons").join(protocol));
        }
    }
    fs::write(out.join("lessons.rs"), lessons).expect("the build folder can be written");
    fs::write(out.join("planted.rs"), planted).expect("the build folder can be written");
}

/// Adds a bank to a protocol's sources, as the module `bank`.
fn add_bank(own: &mut Sources, protocol: &str, path: &Path) {
    println!("cargo::rerun-if-changed={}", path.display());
    own.insert("bank.rs".into(), read(path).replace(&format!("synod_protocols::{protocol}::"), "super::"));
    let root = own.get_mut("mod.rs").expect("a protocol has a mod.rs");
    *root = root.replacen("\nmod ", "\npub use bank::*;\nmod bank;\nmod ", 1);
}

/// Writes sources as another crate can hold them, without unit tests. Shared modules among them become the
/// copy's own. Returns the declaration of the copy's module.
fn write_copy(name: &str, sources: &Sources, own: &Sources, folder: &Path) -> String {
    let shared = sources.keys().filter(|file| !own.contains_key(*file));
    let shared: Vec<&str> = shared.filter_map(|file| file.strip_suffix(".rs")).collect();
    for (file, source) in sources {
        let mut source = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default().to_owned();
        for module in &shared {
            let here = if file == "mod.rs" { "self" } else { "super" };
            source = source.replace(&format!("crate::{module}::"), &format!("{here}::{module}::"));
            if file == "mod.rs" {
                source += &format!("mod {module};\n");
            }
        }
        let path = folder.join(file);
        fs::create_dir_all(path.parent().unwrap_or(folder)).expect("the build folder can be written");
        fs::write(path, source.replace("crate::", "synod_protocols::"))
            .expect("the build folder can be written");
    }
    format!("#[allow(warnings)]\n#[path = {:?}]\npub mod {name};\n", folder.join("mod.rs"))
}

/// The protocol's own sources with each of these bugs behind a branch. Modules that protocols share are among
/// them if a bug changes them.
fn with_bugs(bugs: &[&Bug], own: &Sources, all: &Sources) -> Sources {
    own.clone().into_iter().chain(with_branches(bugs, all)).collect()
}

/// The files of a folder, and those of its folders.
fn files_below(folder: &Path) -> Sources {
    let mut all = files(folder);
    for path in entries(folder).filter(|path| path.is_dir()) {
        let inside = files(&path).into_iter();
        all.extend(inside.map(|(name, text)| (format!("{}/{name}", name_of(&path)), text)));
    }
    all
}

fn files(folder: &Path) -> Sources {
    entries(folder).filter(|path| path.is_file()).map(|path| (name_of(&path), read(&path))).collect()
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(folder).unwrap_or_else(|e| panic!("{}: {e}", folder.display()));
    entries.map(|entry| entry.expect("a folder's entry").path())
}

fn name_of(path: &Path) -> String {
    path.file_name().expect("a folder's entry has a name").to_string_lossy().into_owned()
}
