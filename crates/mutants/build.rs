//! Generates copies of the protocols with well-known mistakes in them, from their sources and the patches in
//! `bugs/`.
//!
//! The library gets a copy of Raft with the bugs of the laboratory's lessons. The tests get a copy of each
//! protocol with all of its bugs. So a protocol, and the simulator or driver that runs it, are compiled once
//! and not once for each bug. A function that a patch changes begins with a branch. It is taken on a thread
//! that has planted the bug:
//!
//! ```text
//! if is_planted!("vote_forgotten") {
//!     return { the patched body };
//! }
//! ```
//!
//! So a patch can change bodies of functions and add functions, and nothing else.
//! A patch that no longer applies stops the build: its bug would otherwise be tested no more.
//!
//! A bug's file has this form, with one or more changes:
//!
//! ```text
//! what the mistake is, on the first line
//! in election.rs
//! <<<<
//! text that occurs exactly once in the file
//! ====
//! what stands there instead
//! >>>>
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{env, fs};

/// Protocols with a folder of bugs.
const PROTOCOLS: [&str; 7] = ["commit", "multi_paxos", "raft", "saga", "viewstamped", "weak", "zab"];

/// The simulator's example banks, by protocol. A copy of the protocol needs a bank with its own types.
const BANKS: [(&str, &str); 2] =
    [("commit", "../sim/src/worlds/bank/resource.rs"), ("saga", "../sim/src/worlds/bank/service.rs")];

/// Protocol and bug of each lesson.
const LESSONS: [(&str, &str); 4] = [
    ("raft", "acknowledged_before_sync"),
    ("raft", "old_term_counted"),
    ("raft", "read_unconfirmed"),
    ("raft", "vote_forgotten"),
];

/// Source texts by their path in a protocol's folder.
type Sources = BTreeMap<String, String>;

/// One mistake in a protocol.
struct Bug {
    name: String,
    about: String,
    /// The files that its patch changes, patched. Modules that protocols share may be among them.
    patched: Sources,
}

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
    let (mut lessons, mut planted) = (String::new(), String::new());
    // The published package has neither tests nor the simulator beside it.
    let is_needed =
        |protocol: &&str| here.join("tests").exists() || LESSONS.iter().any(|(name, _)| name == protocol);
    for protocol in PROTOCOLS.into_iter().filter(is_needed) {
        let mut own = files_below(&protocols.join(protocol));
        if let Some((_, bank)) = BANKS.iter().find(|(name, _)| *name == protocol) {
            add_bank(&mut own, protocol, &here.join(bank));
        }
        let bugs = files(&patches.join(protocol));
        let bugs: Vec<Bug> = bugs.iter().map(|(file, text)| read_bug(file, text, &own, &shared)).collect();

        let all: Vec<&Bug> = bugs.iter().collect();
        let sources = with_branches(&all, &own, &shared);
        let copy = write_copy("subject", &sources, &own, &out.join("planted").join(protocol));
        let list: String = bugs.iter().map(|bug| format!("({:?}, {:?}),\n", bug.name, bug.about)).collect();
        let list = format!("pub const BUGS: &[(&str, &str)] = &[\n{list}];\n");
        planted += &format!("pub mod {protocol} {{\n{copy}{list}}}\n");

        let taught: Vec<&Bug> = bugs.iter().filter(|bug| LESSONS.contains(&(protocol, &bug.name))).collect();
        if !taught.is_empty() {
            let sources = with_branches(&taught, &own, &shared);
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

/// The protocol's sources with each of these bugs behind a branch.
fn with_branches(bugs: &[&Bug], own: &Sources, shared: &Sources) -> Sources {
    let mut sources = own.clone();
    let changed: BTreeSet<&String> = bugs.iter().flat_map(|bug| bug.patched.keys()).collect();
    for file in changed {
        let mut functions = functions(own.get(file).unwrap_or_else(|| &shared[file]));
        for Bug { name, patched, .. } in bugs {
            let fits = patched.get(file).is_none_or(|patched| plant(name, patched, &mut functions));
            assert!(fits, "bugs/{name}.txt changes more of {file} than bodies of functions; adapt the patch");
        }
        sources.insert(file.clone(), functions.iter().map(Function::text).collect());
    }
    sources
}

/// Part of a source file.
struct Function<'a> {
    /// Functions that bugs add before this one.
    added: String,
    /// Everything from the end of the function before to this one's opening brace.
    head: &'a str,
    /// The rest of it, with the closing brace. Empty in the last part, which is what follows the last
    /// function.
    body: &'a str,
    /// Bugs, and the body with each.
    patched: Vec<(&'a str, &'a str)>,
}

impl Function<'_> {
    fn text(&self) -> String {
        let Function { added, head, body, patched } = self;
        let mut text = format!("{added}{head}");
        if patched.is_empty() {
            return text + body;
        }
        // Iterators have a type of their own in each branch.
        let signature = head.rsplit("fn ").next().unwrap_or_default();
        let is_iterator = signature.contains("-> impl Iterator");
        let end = if is_iterator { ".collect::<alloc::vec::Vec<_>>().into_iter()" } else { "" };
        for (bug, body) in patched {
            text += &format!("if is_planted!({bug:?}) {{\nreturn {{\n{body}{end};\n}}\n");
        }
        text + &format!("return {{\n{body}{end};\n}}\n")
    }
}

/// Splits a source file into its functions. It relies on rustfmt, which indents a function's closing brace
/// like the line on which the function begins.
fn functions(source: &str) -> Vec<Function<'_>> {
    let part = |head, body| Function { added: String::new(), head, body, patched: Vec::new() };
    let (mut functions, mut rest) = (Vec::new(), source);
    while let Some((head, body, after)) = next_function(rest) {
        functions.push(part(head, body));
        rest = after;
    }
    functions.push(part(rest, ""));
    functions
}

/// The next function's head, its body, and what follows it.
fn next_function(source: &str) -> Option<(&str, &str, &str)> {
    let (mut end, mut closing) = (0, None);
    for line in source.split_inclusive('\n') {
        end += line.len();
        let mut words =
            line.split_whitespace().skip_while(|word| word.starts_with("pub") || *word == "const");
        if words.next() == Some("fn") {
            let indentation = &line[..line.len() - line.trim_start().len()];
            closing = Some(format!("\n{indentation}}}\n"));
        }
        let Some(brace) = &closing else { continue };
        if line.ends_with("{\n") {
            let (head, rest) = source.split_at(end);
            let (body, after) = rest.split_at(rest.find(brace)? + brace.len());
            return Some((head, body, after));
        }
        if line.ends_with(";\n") || line.ends_with("}\n") {
            // It has no body, or an empty one.
            closing = None;
        }
    }
    None
}

/// Adds a bug to the functions that its patch changes. False if the patch changes anything else.
fn plant<'a>(bug: &'a str, patched: &'a str, correct: &mut [Function<'a>]) -> bool {
    let mut next = 0;
    for Function { head, body, .. } in functions(patched) {
        let Some(function) = correct.get_mut(next) else { return false };
        if head != function.head {
            function.added += &format!("{head}{body}");
            continue;
        }
        if body != function.body {
            function.patched.push((bug, body));
        }
        next += 1;
    }
    next == correct.len()
}

/// Applies a bug's patch to the protocol's own sources, or to those that protocols share.
fn read_bug(file: &str, text: &str, own: &Sources, shared: &Sources) -> Bug {
    let name = file.strip_suffix(".txt").unwrap_or_else(|| panic!("bugs/{file} must end in .txt"));
    let (about, mut rest) = text.split_once('\n').unwrap_or_else(|| panic!("bugs/{file} has one line only"));
    let mut patched = Sources::new();
    while let Some((head, change)) = rest.split_once("\n<<<<\n") {
        let path = head.trim().strip_prefix("in ");
        let path = path.unwrap_or_else(|| panic!("bugs/{file}: `in FILE` comes before <<<<"));
        let (find, change) = change.split_once("\n====\n").unwrap_or_else(|| panic!("bugs/{file}: no ===="));
        let (replace, after) = change.split_once("\n>>>>").unwrap_or_else(|| panic!("bugs/{file}: no >>>>"));
        let source = patched.get(path).or(own.get(path)).or(shared.get(path));
        let source = source.unwrap_or_else(|| panic!("bugs/{file}: there is no {path} to patch"));
        let times = source.matches(find).count();
        assert!(
            times == 1,
            "bugs/{file}: its text occurs {times} times in {path}, not once; adapt the patch:\n{find}"
        );
        patched.insert(path.to_owned(), source.replace(find, replace));
        rest = after;
    }
    assert!(
        !patched.is_empty() && rest.trim().is_empty(),
        "bugs/{file}: no change, or text after the last one: {rest}"
    );
    Bug { name: name.to_owned(), about: about.to_owned(), patched }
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
