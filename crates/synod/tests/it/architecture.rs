//! Checks the architecture rules of ARCHITECTURE.md: dependencies between crates, import cycles between
//! modules, impure APIs in pure crates, and licences of all dependencies. [`prose`] checks the language rules
//! of CONTRIBUTING.md.

mod imports;
mod prose;

use imports::Imports;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Allowed dependencies between the crates below the binary. All others are forbidden.
const ARROWS: &[(&str, &[&str])] = &[
    ("synod-protocols", &[]),
    ("synod-check", &[]),
    ("synod-etcd", &[]),
    ("synod-bench", &[]),
    ("synod-origin", &[]),
    ("synod-allocator", &[]),
    ("synod-http", &[]),
    ("synod-gateway", &["synod-etcd"]),
    ("synod-postgres", &["synod-protocols"]),
    ("synod-replica", &["synod-protocols", "synod-etcd"]),
    ("synod-sim", &["synod-protocols", "synod-etcd", "synod-replica", "synod-check"]),
    ("synod-runtime", &["synod-protocols", "synod-etcd", "synod-replica", "synod-origin", "synod-http"]),
    (
        "synod-server",
        &[
            "synod-runtime",
            "synod-protocols",
            "synod-etcd",
            "synod-replica",
            "synod-http",
            "synod-gateway",
            "synod-postgres",
        ],
    ),
    ("synod-lab", &["synod-sim", "synod-check", "synod-mutants", "synod-origin", "synod-http"]),
    ("synod-mutants", &["synod-protocols"]),
    ("synod-site", &["synod-lab"]),
];

/// Names that pure crates must not use outside their tests: clocks, sockets, files, threads, the environment,
/// loggers, unordered collections and entropy.
const IMPURE: &[&str] = &[
    "std::time::Instant",
    "std::time::SystemTime",
    "SystemTime",
    "Instant::now",
    "std::net",
    "std::fs",
    "std::thread",
    "std::env",
    "std::process",
    "std::io",
    "HashMap",
    "HashSet",
    "tokio",
    "tracing::",
    "log::info",
    "println!",
    "eprintln!",
    "rand::",
    "async fn",
];

const LICENCES: &[&str] = &[
    "MIT",
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "ISC",
    "Unicode-3.0",
    "Unlicense",
    "Zlib",
    "0BSD",
    "BSL-1.0",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().expect("the workspace exists")
}

fn metadata(arguments: &[&str]) -> Value {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--locked"])
        .args(arguments)
        .current_dir(root())
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "cargo metadata: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("cargo prints JSON")
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}

#[test]
fn arrows_point_downwards_only() {
    let metadata = metadata(&["--no-deps"]);
    let allowed: BTreeMap<_, _> = ARROWS.iter().copied().collect();
    for package in metadata["packages"].as_array().expect("packages") {
        let Some(allowed) = allowed.get(text(package, "name")) else { continue };
        for dependency in package["dependencies"].as_array().expect("dependencies") {
            let (name, production) = (text(dependency, "name"), dependency["kind"].as_str() != Some("dev"));
            let ours = name == "synod" || name.starts_with("synod-");
            assert!(
                !(ours && production) || allowed.contains(&name),
                "{} must not use {name}: see Crates in ARCHITECTURE.md",
                text(package, "name")
            );
        }
    }
}

/// Returns the lines of a source file without comments, and without the tests at its end.
fn shipped(source: &str) -> impl Iterator<Item = (usize, &str)> {
    let end = source.find("#[cfg(test)]\nmod tests {").unwrap_or(source.len());
    source[..end].lines().enumerate().filter(|(_, line)| !line.trim_start().starts_with("//"))
}

fn sources(folder: &Path, visit: &mut dyn FnMut(&Path, &str)) {
    files(folder, "rs", visit);
}

/// Visits all files with this extension in a folder, except for build results and installed packages.
fn files(folder: &Path, extension: &str, visit: &mut dyn FnMut(&Path, &str)) {
    for entry in std::fs::read_dir(folder).expect("a source folder") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() {
            if !(name.starts_with('.') || name == "target" || name == "node_modules") {
                files(&path, extension, visit);
            }
        } else if path.extension().is_some_and(|e| e == extension) {
            visit(&path, &std::fs::read_to_string(&path).expect("a source file"));
        }
    }
}

#[test]
fn top_level_modules_of_a_crate_do_not_import_each_other_in_a_cycle() {
    let metadata = metadata(&["--no-deps"]);
    for package in metadata["packages"].as_array().expect("packages") {
        let name = text(package, "name");
        let folder = Path::new(text(package, "manifest_path")).with_file_name("src");
        let (mut root, mut files) = (String::new(), Vec::new());
        sources(&folder, &mut |path, source| {
            let path = path.strip_prefix(&folder).expect("it is in there").to_string_lossy().into_owned();
            let source = shipped(source).map(|(_, line)| line).collect::<Vec<_>>().join("\n");
            match path.as_str() {
                "lib.rs" | "main.rs" => root += &source,
                _ if path.starts_with("bin/") || path.ends_with("tests.rs") => {}
                _ => files.push((path, source)),
            }
        });
        if let Some(cycle) = Imports::of(&root, &files).shortest_cycle() {
            panic!(
                "{name}: {cycle}. Layers point one way: move what both need below them, or pass it from above"
            );
        }
    }
}

#[test]
fn pure_crates_see_no_clock_socket_file_thread_or_unordered_map() {
    for name in ["protocols", "etcd", "replica"] {
        sources(&root().join("crates").join(name).join("src"), &mut |path, source| {
            if path.file_name().is_some_and(|f| f == "tests.rs") {
                return;
            }
            for (number, line) in shipped(source) {
                for word in IMPURE {
                    assert!(
                        !line.contains(word),
                        "{}:{}: `{word}` in a pure crate",
                        path.display(),
                        number + 1
                    );
                }
            }
        });
    }
}

#[test]
fn protocols_and_store_do_not_link_the_standard_library() {
    for name in ["protocols"] {
        let source =
            std::fs::read_to_string(root().join("crates").join(name).join("src/lib.rs")).expect("lib.rs");
        assert!(source.contains("#![no_std]"), "crates/{name} must be no_std");
    }
}

#[test]
fn protocols_do_not_import_each_other() {
    let folder = root().join("crates/protocols/src");
    let protocols: Vec<String> = std::fs::read_dir(&folder)
        .expect("protocols")
        .filter_map(|entry| {
            let path = entry.expect("an entry").path();
            // A protocol is a folder with a `mod.rs`. Other folders have the parts of a shared module.
            let is_protocol = path.join("mod.rs").exists();
            is_protocol.then(|| path.file_name().expect("a name").to_string_lossy().into_owned())
        })
        .collect();
    assert!(protocols.len() >= 7, "{protocols:?}");
    for protocol in &protocols {
        sources(&folder.join(protocol), &mut |path, source| {
            for other in protocols.iter().filter(|other| *other != protocol) {
                let import = format!("crate::{other}");
                assert!(
                    shipped(source).all(|(_, line)| !line.contains(&import)),
                    "{}: {import}",
                    path.display()
                );
            }
        });
    }
}

/// A notice that a test prints itself is hidden by the harness.
#[test]
fn only_one_crate_reports_skipped_tests() {
    let words = [["SKIP", "PED"].concat(), ["SYNOD_REQUIRE", "_TOOLS"].concat()];
    let root = root();
    sources(&root, &mut |path, source| {
        let mut names = source.split(|character: char| !character.is_ascii_alphabetic() && character != '_');
        let is_own = names.any(|name| words.iter().any(|word| word == name));
        assert!(!is_own || path.starts_with(root.join("crates/skip")), "{}: use synod_skip", path.display());
    });
}

/// True if the allowed licences satisfy this licence expression: one alternative of an `OR` is enough.
fn allowed(expression: &str) -> bool {
    expression
        .replace('/', " OR ")
        .replace(['(', ')'], "")
        .split(" OR ")
        .any(|alternative| alternative.split(" AND ").all(|licence| LICENCES.contains(&licence.trim())))
}

#[test]
fn every_dependency_has_a_licence_that_we_allow() {
    let metadata = metadata(&[]);
    for package in metadata["packages"].as_array().expect("packages") {
        let licence = text(package, "license");
        assert!(allowed(licence), "{} is under `{licence}`", text(package, "name"));
    }
}
