//! Plants the bugs in `service_bugs/` in a copy of the workspace. A random campaign must find each.
//!
//! ```text
//! cargo run -p synod-mutants --example service_bugs [NAME…]
//! ```
//!
//! Without names, it searches for all bugs. The copy contains all of them behind branches (see
//! [`synod_mutants::patch`]), so it is built once. The variable `SYNOD_BUG` enables one of them.
//!
//! The copy and its build stay in `target/planted`, or in `SYNOD_PLANTED_DIR`. Only changed files are written
//! there, so the next build is incremental.
//!
//! A bug's file names a campaign of the simulator's example `campaign`, and a maximum number of seeds. Allow
//! several times the number that was needed, so that other random numbers still find the bug.
//!
//! ```text
//! A description of the mistake, in one line.
//! found by cluster within 200 seeds
//! in replica
//! <<<<
//! text that occurs exactly once in crates/consensus/replica/src
//! ====
//! its replacement
//! >>>>
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs, io};
use synod_mutants::patch::{Bug, Sources, with_branches};

/// Files and folders of the workspace that a build needs.
const COPIED: [&str; 4] = ["Cargo.toml", "Cargo.lock", "crates", "examples"];

/// The switch, which is appended to each patched crate.
const SWITCH: &str = r#"
extern crate std as planted_std;

fn is_planted(bug: &str) -> bool {
    static PLANTED: planted_std::sync::OnceLock<planted_std::string::String> =
        planted_std::sync::OnceLock::new();
    PLANTED.get_or_init(|| planted_std::env::var("SYNOD_BUG").unwrap_or_default()) == bug
}
"#;

/// Contents of files by their paths in a folder.
type Files = BTreeMap<String, Vec<u8>>;

/// A bug, and the campaign that must find it.
struct Search {
    bug: Bug,
    campaign: String,
    seeds_max: u64,
}

fn main() -> io::Result<ExitCode> {
    let names: Vec<String> = env::args().skip(1).collect();
    let (files, mut searches) = planted_workspace()?;
    if let Some(name) = names.iter().find(|name| searches.iter().all(|search| search.bug.name != **name)) {
        return Err(io::Error::other(format!("there is no file service_bugs/{name}.txt")));
    }
    searches.retain(|search| names.is_empty() || names.contains(&search.bug.name));

    let copy = env::var_os("SYNOD_PLANTED_DIR").map_or(workspace().join("target/planted"), PathBuf::from);
    fs::create_dir_all(&copy)?;
    let lock = fs::File::create(copy.join("lock"))?;
    lock.lock()?;
    update(&copy, &files)?;
    let program = build(&copy)?;

    let mut failures = 0;
    // Number of seeds that each campaign has needed.
    let mut used = BTreeMap::<&str, u64>::new();
    for Search { bug: Bug { name, .. }, campaign, seeds_max } in &searches {
        let Some((seed, why)) = first_failure(&program, name, campaign, *seeds_max)? else {
            println!("{name}: NOT FOUND by {campaign} in {seeds_max} seeds");
            failures += 1;
            continue;
        };
        println!("{name}: found by seed {seed} of {campaign}: {why}");
        println!("  to replay: SYNOD_BUG={name} {} {campaign} {seed} 1", program.display());
        let seeds = used.entry(campaign).or_default();
        *seeds = (seed + 1).max(*seeds);
    }
    for (campaign, seeds) in used {
        match first_failure(&program, "", campaign, seeds)? {
            None => println!("without a bug, {seeds} seeds of {campaign} pass"),
            Some((seed, why)) => {
                println!("WITHOUT A BUG, seed {seed} of {campaign} fails: {why}");
                failures += 1;
            }
        }
    }
    Ok(if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).expect("this crate is in a workspace")
}

/// Returns the files of the workspace with all bugs in them, and the bugs.
fn planted_workspace() -> io::Result<(Files, Vec<Search>)> {
    let mut files = read_copied(workspace())?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    // Patches name `crates/consensus/replica/src/lib.rs` as `replica/lib.rs`.
    let mut folders = BTreeMap::new();
    let source = |(path, bytes): (&String, &Vec<u8>)| {
        let (folder, file) = path.split_once("/src/")?;
        let (_, package) = folder.strip_prefix("crates/")?.split_once('/')?;
        folders.insert(package.to_owned(), folder.to_owned());
        Some((format!("{package}/{file}"), text(bytes)))
    };
    let sources: Sources = files.iter().filter_map(source).collect();
    let search = |(path, bytes): (&String, &Vec<u8>)| {
        let name = path.strip_prefix("crates/simulation/mutants/service_bugs/")?.strip_suffix(".txt")?;
        Some(read_search(name, &text(bytes), &sources))
    };
    let searches: Vec<Search> = files.iter().filter_map(search).collect();

    let bugs: Vec<&Bug> = searches.iter().map(|search| &search.bug).collect();
    let mut packages = BTreeSet::new();
    for (path, source) in with_branches(&bugs, &sources) {
        let (package, file) = path.split_once('/').expect("a source is in a package");
        let source = source.replace("is_planted!(", "crate::is_planted(");
        files.insert(format!("{}/src/{file}", folders[package]), source.into());
        packages.insert(package.to_owned());
    }
    for package in packages {
        files.entry(format!("{}/src/lib.rs", folders[&package])).or_default().extend(SWITCH.bytes());
    }
    Ok((files, searches))
}

fn read_search(name: &str, text: &str, sources: &Sources) -> Search {
    let parse = || {
        let [_, search, changes] = text.splitn(3, '\n').collect::<Vec<_>>()[..] else { return None };
        let ["found", "by", campaign, "within", seeds, "seeds"] = search.split(' ').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        Some((campaign.to_owned(), seeds.parse().ok()?, changes))
    };
    let (campaign, seeds_max, changes) =
        parse().unwrap_or_else(|| panic!("{name}.txt: line 2 must be `found by CAMPAIGN within N seeds`"));
    Search { bug: Bug::apply(name, changes, sources), campaign, seeds_max }
}

/// Reads the files of [`COPIED`] that exist in a folder.
fn read_copied(root: &Path) -> io::Result<Files> {
    let mut files = Files::new();
    let mut paths = COPIED.map(String::from).to_vec();
    while let Some(path) = paths.pop() {
        let full = root.join(&path);
        if full.is_file() {
            files.insert(path, fs::read(full)?);
        } else if full.is_dir() && !path.ends_with("/target") {
            for entry in fs::read_dir(full)? {
                paths.push(format!("{path}/{}", entry?.file_name().to_string_lossy()));
            }
        }
    }
    Ok(files)
}

/// Makes a folder contain these files. Unchanged files keep their times, so that Cargo does not build them.
fn update(root: &Path, files: &Files) -> io::Result<()> {
    let old = read_copied(root)?;
    for path in old.keys().filter(|path| !files.contains_key(*path)) {
        let path = root.join(path);
        fs::remove_file(&path)?;
        // Cargo would take an empty folder for a package. Other folders cannot be removed.
        path.ancestors().skip(1).take_while(|folder| fs::remove_dir(folder).is_ok()).for_each(drop);
    }
    for (path, bytes) in files.iter().filter(|(path, bytes)| old.get(*path) != Some(bytes)) {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap_or(root))?;
        fs::write(path, bytes)?;
    }
    Ok(())
}

/// Builds the program that runs campaigns, and returns its path.
fn build(copy: &Path) -> io::Result<PathBuf> {
    println!("building the copy in {}", copy.display());
    let target = copy.join("target");
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--quiet", "--profile", "campaign", "-p", "synod-sim", "--example", "campaign"]);
    // The output is shown only after an error, because patches cause warnings.
    let output = cargo.current_dir(copy).env("CARGO_TARGET_DIR", &target).output()?;
    if !output.status.success() {
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
        return Err(io::Error::other("the copy with the bugs does not compile"));
    }
    Ok(target.join("campaign/examples/campaign"))
}

/// Runs the first seeds of a campaign with a bug. Returns the first one that fails, and the reason.
fn first_failure(program: &Path, bug: &str, campaign: &str, seeds: u64) -> io::Result<Option<(u64, String)>> {
    let output =
        Command::new(program).args([campaign, "0", &seeds.to_string()]).env("SYNOD_BUG", bug).output()?;
    if output.status.success() {
        return Ok(None);
    }
    let text = String::from_utf8_lossy(&output.stdout);
    let failure = || {
        let (seed, why) = text.lines().next()?.strip_prefix("seed ")?.split_once(": ")?;
        Some((seed.parse().ok()?, why.to_owned()))
    };
    let error = || io::Error::other(format!("{bug}: {}", String::from_utf8_lossy(&output.stderr)));
    failure().map(Some).ok_or_else(error)
}

#[test]
fn every_patch_applies() {
    let (files, searches) = planted_workspace().expect("the workspace can be read");
    assert!(!searches.is_empty());
    for Search { bug: Bug { name, .. }, .. } in searches {
        let branch = format!("crate::is_planted({name:?})");
        let has_branch =
            |bytes: &Vec<u8>| std::str::from_utf8(bytes).is_ok_and(|text| text.contains(&branch));
        assert!(files.values().any(has_branch), "{name}.txt changes no function");
    }
}
