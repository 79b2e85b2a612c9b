//! Checks the architecture rules of ARCHITECTURE.md: dependencies between crates, import cycles between
//! modules, impure APIs in pure crates, and licences of all dependencies.

mod imports;
mod member;

use imports::Imports;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Each folder of `crates`, with the other folders and the single crates that its crates may use. Only the
/// command line may use any crate.
const LAYERS: &[(&str, &[&str])] = &[
    ("consensus", &[]),
    ("models", &["consensus"]),
    ("member", &["consensus", "models"]),
    ("host", &["consensus", "models", "member"]),
    ("libraries", &["consensus", "models/state-machine", "member/api", "host"]),
    ("testing", &["host/http-client"]),
    ("simulation", &["consensus", "models", "member", "testing/check"]),
    ("page", &["consensus", "models", "simulation", "testing/check", "host/console", "host/http-client"]),
    ("dev", &["member", "host/launcher"]),
];

/// Folders of the crates without I/O. The simulator links all of them.
const PURE: [&str; 3] = ["consensus", "models", "member"];

/// The parts of the server that run on worker threads, and handle only bytes.
const FRONT_ENDS: [&str; 5] = ["api/", "groups/", "handle.rs", "listener/", "net/"];

/// Packages that a program with one of Synod's libraries does not need.
const NOT_IN_LIBRARIES: [&str; 7] =
    ["synod-etcd", "synod-server", "prost", "bcrypt", "h2", "axum", "synod-engine"];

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

fn cargo(arguments: &[&str]) -> String {
    let output =
        Command::new(env!("CARGO")).args(arguments).current_dir(root()).output().expect("cargo runs");
    assert!(output.status.success(), "cargo {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("cargo prints text")
}

fn metadata(arguments: &[&str]) -> Value {
    let text = cargo(&[&["metadata", "--format-version", "1", "--locked"], arguments].concat());
    serde_json::from_str(&text).expect("cargo prints JSON")
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or_default()
}

/// Returns the folder of each crate below `crates`, such as `models/etcd`, with those of the crates that it
/// uses outside its tests. The command line is left out.
fn dependencies() -> BTreeMap<String, Vec<String>> {
    let crates = root().join("crates");
    let folder = |path: &Path| Some(path.strip_prefix(&crates).ok()?.to_str()?.to_owned());
    let entry = |package: &Value| {
        let own = folder(Path::new(text(package, "manifest_path")).parent()?).filter(|own| own != "synod")?;
        let used = package["dependencies"].as_array()?.iter();
        let used = used.filter(|dependency| dependency["kind"] != "dev");
        Some((own, used.filter_map(|dependency| folder(Path::new(text(dependency, "path")))).collect()))
    };
    let metadata = metadata(&["--no-deps"]);
    let all: BTreeMap<_, _> =
        metadata["packages"].as_array().expect("packages").iter().filter_map(entry).collect();
    assert!(all.len() > 20, "{all:?}");
    all
}

fn layer(folder: &str) -> &str {
    folder.split_once('/').map_or(folder, |(layer, _)| layer)
}

fn pure_crates() -> impl Iterator<Item = String> {
    dependencies().into_keys().filter(|folder| PURE.contains(&layer(folder)))
}

#[test]
fn dependencies_point_downwards_only() {
    for (own, used) in dependencies() {
        let found = LAYERS.iter().find(|(name, _)| *name == layer(&own));
        let (_, allowed) = found.unwrap_or_else(|| panic!("add {own} to LAYERS and to ARCHITECTURE.md"));
        for other in &used {
            let is_allowed = layer(other) == layer(&own)
                || allowed.contains(&layer(other))
                || allowed.contains(&other.as_str());
            assert!(is_allowed, "{own} must not use {other}: see Map in ARCHITECTURE.md");
        }
    }
}

#[test]
fn data_models_share_only_their_users() {
    for (own, used) in dependencies().into_iter().filter(|(own, _)| layer(own) == "models") {
        let other = used.iter().find(|other| layer(other) == "models" && *other != "models/auth");
        assert_eq!(other, None, "{own} uses another data model");
    }
}

#[test]
fn the_simulator_runs_every_pure_crate() {
    let used = &dependencies()["simulation/sim"];
    for folder in pure_crates() {
        assert!(used.contains(&folder), "the simulator must run {folder}");
    }
}

/// Returns the packages that `cargo tree` selects with these options, each with its version and features.
fn packages(options: &[&str]) -> BTreeSet<String> {
    let tree = cargo(&[&["tree", "--locked", "--prefix", "none", "--format", "{p} {f}"], options].concat());
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

fn contains(packages: &BTreeSet<String>, name: &str) -> bool {
    packages.iter().any(|package| package.split(' ').next() == Some(name))
}

#[test]
fn the_libraries_link_no_etcd_no_grpc_and_no_storage_engine() {
    for library in ["synod-embed", "synod-client"] {
        let linked = packages(&["--package", library, "--edges", "normal"]);
        assert!(contains(&linked, "tokio"), "{linked:?}");
        for name in NOT_IN_LIBRARIES {
            assert!(!contains(&linked, name), "{library} links {name}: see `cargo tree --invert {name}`");
        }
    }
}

#[test]
fn a_server_without_default_features_links_no_tools_and_no_planted_bugs() {
    let default = packages(&["--edges", "normal"]);
    let server = packages(&["--edges", "normal", "--no-default-features"]);
    for name in ["synod-lab", "synod-sim", "synod-check", "synod-mutants", "synod-bench"] {
        assert!(contains(&default, name) && !contains(&server, name), "{name}");
    }
}

#[test]
fn the_tests_reuse_every_package_that_cargo_run_has_built() {
    let run = packages(&["--edges", "normal,build"]);
    let test = packages(&["--edges", "normal,build,dev", "--workspace"]);
    let rebuilt: Vec<_> = run.difference(&test).collect();
    assert!(
        rebuilt.is_empty(),
        "The tests enable more features in {rebuilt:?}. Find the cause with \
         `cargo tree --workspace --edges features --invert NAME`."
    );
}

#[test]
fn every_path_in_the_documents_for_contributors_exists() {
    let read = |name: &str| std::fs::read_to_string(root().join(name)).expect("the document");
    let document = read("ARCHITECTURE.md") + &read("CONTRIBUTING.md");
    let quoted = document.split('`').skip(1).step_by(2);
    let paths: Vec<&str> = quoted.filter(|text| text.contains("/src/") && !text.contains(' ')).collect();
    assert!(paths.len() > 30, "{paths:?}");

    let folders = || LAYERS.iter().map(|(layer, _)| *layer).chain(["."]);
    let is_in = |folder: &str, path: &str| root().join("crates").join(folder).join(path).exists();
    let exists = |path: &str| is_in("..", path) || folders().any(|layer| is_in(layer, path));
    let missing: Vec<_> = paths.iter().filter(|path| !exists(path)).collect();
    assert!(missing.is_empty(), "{missing:?} are in no crate");
}

/// Returns the lines of a source file without comments, and without the tests at its end.
fn shipped(source: &str) -> impl Iterator<Item = (usize, &str)> {
    let end = source.find("#[cfg(test)]\nmod tests {").unwrap_or(source.len());
    source[..end].lines().enumerate().filter(|(_, line)| !line.trim_start().starts_with("//"))
}

/// Visits all Rust files in a directory, except for build results and installed packages.
fn sources(folder: &Path, visit: &mut dyn FnMut(&Path, &str)) {
    for entry in std::fs::read_dir(folder).expect("a source folder") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() {
            if !(name.starts_with('.') || name == "target" || name == "node_modules") {
                sources(&path, visit);
            }
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            visit(&path, &std::fs::read_to_string(&path).expect("a source file"));
        }
    }
}

/// Golden bytes cover the framing and the protocols. This covers the tags and the order of the fields in all
/// other records and messages.
#[test]
fn wire_formats_change_only_on_purpose() {
    let mut formats = BTreeSet::new();
    sources(&root().join("crates"), &mut |path, source| {
        let Some((package, _)) = path.to_str().and_then(|path| path.rsplit_once("/src/")) else { return };
        let package = package.rsplit('/').next().unwrap_or_default();
        let words = Vec::from_iter(shipped(source).flat_map(|(_, line)| line.split_whitespace())).join(" ");
        for rest in words.split("wire_format!(").skip(1) {
            let (definition, _) = rest.split_once(");").expect("the macro's call ends");
            formats.insert(format!("{package}: {}\n", definition.trim().replace(", }", " }")));
        }
    });

    let path = root().join("crates/synod/tests/it/architecture/wire-formats.txt");
    if std::env::var_os("SYNOD_BLESS").is_some() {
        return std::fs::write(path, String::from_iter(formats)).expect("the file is writable");
    }
    let frozen = std::fs::read_to_string(path).expect("the file exists");
    let frozen = BTreeSet::from_iter(frozen.split_inclusive('\n').map(String::from));
    let changes = String::from_iter(formats.symmetric_difference(&frozen).cloned());
    assert!(
        changes.is_empty(),
        "{changes}See crates/consensus/replica/src/versions.rs for how to change a format. Then run \
         SYNOD_BLESS=1 cargo test --workspace --test it wire_formats"
    );
}

#[test]
fn top_level_modules_of_a_crate_do_not_import_each_other_in_a_cycle() {
    let metadata = metadata(&["--no-deps"]);
    for package in metadata["packages"].as_array().expect("packages") {
        let name = text(package, "name");
        let folder = Path::new(text(package, "manifest_path")).with_file_name("src");
        let mut root = String::new();
        let mut files = Vec::new();
        sources(&folder, &mut |path, source| {
            let path = path.strip_prefix(&folder).expect("it is in there").to_string_lossy().into_owned();
            let source = shipped(source).map(|(_, line)| line).collect::<Vec<_>>().join("\n");
            match path.as_str() {
                "lib.rs" | "main.rs" => root += &source,
                _ if path.starts_with("bin/") || path.ends_with("tests.rs") || path.contains("/tests/") => {}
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
    for folder in pure_crates() {
        sources(&root().join("crates").join(folder).join("src"), &mut |path, source| {
            if path.ends_with("tests.rs") || path.parent().is_some_and(|folder| folder.ends_with("tests")) {
                return;
            }
            // The snapshots of a program's state machine pass through these traits, which open nothing.
            let is_stream =
                |line: &str| path.ends_with("application.rs") && line == "use std::io::{self, Read, Write};";
            for (number, line) in shipped(source).filter(|(_, line)| !is_stream(line)) {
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

/// Visits the code of the server's files, with their paths below `src`.
fn server_sources(mut visit: impl FnMut(&str, &str)) {
    let folder = root().join("crates/host/server/src");
    sources(&folder, &mut |path, source| {
        let path = path.strip_prefix(&folder).expect("it is in there").to_string_lossy();
        visit(&path, &shipped(source).map(|(_, line)| line).collect::<Vec<_>>().join("\n"));
    });
}

#[test]
fn front_ends_reach_the_member_only_through_its_handle() {
    let mut count = 0;
    server_sources(|path, source| {
        if !FRONT_ENDS.iter().any(|prefix| path.starts_with(prefix)) {
            return;
        }
        count += 1;
        for module in imports::used_by(path, source) {
            // Only the listener chooses between the APIs.
            let is_allowed = ["config", "handle", "net"].contains(&module)
                || path.starts_with(module)
                || path.starts_with("listener/") && ["api", "groups"].contains(&module);
            assert!(is_allowed, "{path} uses `{module}`: send the member a request instead");
        }
        for name in ["synod_runtime::runtime", "synod_engine", "Machine"] {
            assert!(!source.contains(name), "{path} uses `{name}`: send the member a request instead");
        }
    });
    assert!(count > 20, "{count}");
}

#[test]
fn front_ends_do_not_import_each_other() {
    server_sources(|path, source| {
        let Some(path) = path.strip_prefix("api/").filter(|path| *path != "mod.rs") else { return };
        // Seen from `api`, the front ends are top-level modules.
        let source = source.replace("crate::api::", "crate::");
        for module in imports::used_by(path, &source) {
            let is_allowed = ["config", "handle", "net"].contains(&module) || path.starts_with(module);
            assert!(is_allowed, "api/{path} uses `{module}`: move what both need to `net`");
        }
    });
}

#[test]
fn every_task_of_the_server_is_supervised() {
    server_sources(|path, source| {
        for name in ["tokio::spawn", "tokio::task::spawn_local", "tokio::task::spawn("] {
            assert!(!source.contains(name), "{path} uses `{name}`: use synod_runtime::task");
        }
    });
}

#[test]
fn protocols_do_not_link_the_standard_library() {
    let source =
        std::fs::read_to_string(root().join("crates/consensus/protocols/src/lib.rs")).expect("lib.rs");
    assert!(source.contains("#![no_std]"), "crates/consensus/protocols must be no_std");
}

#[test]
fn protocols_do_not_import_each_other() {
    let folder = root().join("crates/consensus/protocols/src");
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

#[test]
fn commands_print_only_through_the_module_that_escapes_text() {
    // Logs are escaped line by line, and a backup is refused on a terminal.
    let exempt = ["out.rs", "serve/log.rs", "serve/audit_file.rs", "snapshot.rs"];
    sources(&root().join("crates/synod/src"), &mut |path, source| {
        for (number, line) in shipped(source).filter(|_| !exempt.iter().any(|name| path.ends_with(name))) {
            let line = line.replace("().is_terminal()", "");
            let is_direct = ["io::stdout()", "io::stderr()", "std::print", "std::eprint"];
            assert!(!is_direct.iter().any(|it| line.contains(it)), "{}:{}", path.display(), number + 1);
        }
    });
}
