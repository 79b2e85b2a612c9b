//! Textual patches that plant bugs, each behind a branch.
//!
//! A bug's file ends with one or more changes:
//!
//! ```text
//! in election.rs
//! <<<<
//! text that occurs exactly once there
//! ====
//! its replacement
//! >>>>
//! ```
//!
//! All bugs go into one copy of the sources, so that it is compiled once. A function that a patch changes
//! begins with a branch:
//!
//! ```text
//! if is_planted!("vote_forgotten") {
//!     return { the patched body };
//! }
//! ```
//!
//! So a patch can change bodies of functions and add functions, and nothing else.

use std::collections::{BTreeMap, BTreeSet};

/// Source texts by their paths.
pub type Sources = BTreeMap<String, String>;

/// One mistake.
#[derive(Debug)]
pub struct Bug {
    /// Name of its file, without the extension.
    pub name: String,
    /// The files that its patch changes, patched.
    pub patched: Sources,
}

impl Bug {
    /// Applies the changes of a bug's file. The path after `in` is that of a source file or of a folder.
    ///
    /// # Panics
    /// If the changes are malformed or do not apply. The bug would otherwise be tested no more.
    pub fn apply(name: &str, mut changes: &str, sources: &Sources) -> Bug {
        let mut patched = Sources::new();
        while let Some((head, rest)) = changes.split_once("\n<<<<\n") {
            let place = head.trim().strip_prefix("in ");
            let place = place.unwrap_or_else(|| panic!("{name}.txt: `in PATH` comes before <<<<"));
            let (find, rest) = rest.split_once("\n====\n").unwrap_or_else(|| panic!("{name}.txt: no ===="));
            let (replace, rest) = rest.split_once("\n>>>>").unwrap_or_else(|| panic!("{name}.txt: no >>>>"));
            let folder = format!("{place}/");
            let files = sources.iter().filter(|(path, _)| *path == place || path.starts_with(&folder));
            let files = files.map(|(path, source)| (path, patched.get(path).unwrap_or(source)));
            let found: Vec<_> = files.flat_map(|file| file.1.matches(find).map(move |_| file)).collect();
            let [(path, source)] = found[..] else {
                let times = found.len();
                panic!("{name}.txt: its text occurs {times} times in {place}; adapt the patch:\n{find}");
            };
            patched.insert(path.clone(), source.replace(find, replace));
            changes = rest;
        }
        assert!(
            !patched.is_empty() && changes.trim().is_empty(),
            "{name}.txt: no change, or text after the last one: {changes}"
        );
        Bug { name: name.to_owned(), patched }
    }
}

/// Returns the files that these bugs change, with each bug behind a branch.
///
/// # Panics
/// If a bug changes more than bodies of functions.
pub fn with_branches(bugs: &[&Bug], sources: &Sources) -> Sources {
    let changed: BTreeSet<&String> = bugs.iter().flat_map(|bug| bug.patched.keys()).collect();
    let mut files = Sources::new();
    for file in changed {
        let mut functions = functions(&sources[file]);
        for Bug { name, patched } in bugs {
            let fits = patched.get(file).is_none_or(|patched| plant(name, patched, &mut functions));
            assert!(fits, "{name}.txt changes more of {file} than bodies of functions; adapt the patch");
        }
        files.insert(file.clone(), functions.iter().map(Function::text).collect());
    }
    files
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
    let mut functions = Vec::new();
    let mut rest = source;
    while let Some((head, body, after)) = next_function(rest) {
        functions.push(part(head, body));
        rest = after;
    }
    functions.push(part(rest, ""));
    functions
}

/// The next function's head, its body, and what follows it.
fn next_function(source: &str) -> Option<(&str, &str, &str)> {
    let mut end = 0;
    let mut closing = None;
    for line in source.split_inclusive('\n') {
        end += line.len();
        // `pub(in path)` is two words.
        let is_qualifier = |word: &str| word.starts_with("pub") || word.ends_with(')') || word == "const";
        if line.split_whitespace().find(|word| !is_qualifier(word)) == Some("fn") {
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
