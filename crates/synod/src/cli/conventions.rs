//! Enforces the conventions at the top of `docs/reference/commands.md` on every command.

use super::{GROUPS, command};
use clap::{Arg, Command};
use std::collections::{BTreeMap, BTreeSet};

/// Verbs that undo each other. A command that has one of them has the other too.
const OPPOSITES: [(&str, &str); 6] = [
    ("create", "delete"),
    ("add", "remove"),
    ("grant", "revoke"),
    ("grant-role", "revoke-role"),
    ("enable", "disable"),
    ("split", "merge"),
];

/// Words that must not be the name of a command or a flag, and the one to use instead.
const SYNONYMS: [(&str, &[&str]); 12] = [
    ("delete", &["del", "drop", "rm", "destroy"]),
    ("create", &["new", "make"]),
    ("list", &["ls"]),
    ("show", &["describe", "info", "inspect"]),
    ("resolve", &["decide"]),
    ("--consistency", &["level"]),
    ("--allow-stale", &["local", "serializable", "stale"]),
    ("--limit", &["count", "max"]),
    ("--out", &["dir", "folder"]),
    ("--for", &["duration", "time", "seconds"]),
    ("--yes", &["confirm", "no-confirm"]),
    ("--endpoints", &["endpoint", "server", "address"]),
];

/// Flags whose kind of value depends on the command, such as a file or a directory for `--out`.
const VARYING: [&str; 5] = ["join", "member", "out", "prefix", "to"];

/// Returns all commands below this one with their paths, such as `lock list`. A parent precedes its children.
pub(super) fn descendants(parent: &Command) -> Vec<(String, &Command)> {
    let mut found = Vec::new();
    for child in parent.get_subcommands().filter(|child| child.get_name() != "help") {
        let name = child.get_name();
        found.push((name.to_owned(), child));
        found.extend(descendants(child).into_iter().map(|(path, inner)| (format!("{name} {path}"), inner)));
    }
    found
}

/// Returns the arguments that a command's help or the reference of a member's options lists.
pub(super) fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let is_listed = |argument: &Arg| !argument.is_hide_set() || argument.get_env().is_some();
    command.get_arguments().filter(move |argument| is_listed(argument) && argument.get_id() != "help")
}

fn flags(command: &Command) -> impl Iterator<Item = (&str, &Arg)> {
    arguments(command).filter_map(|argument| Some((argument.get_long()?, argument)))
}

/// Returns the placeholder of an argument's value, which is empty for a switch.
fn value_name(argument: &Arg) -> &str {
    let names = argument.get_value_names().filter(|_| argument.get_action().takes_values());
    names.map_or("", |names| names[0].as_str())
}

#[test]
fn the_definition_is_valid() {
    command().debug_assert();
}

#[test]
fn every_command_is_under_one_heading_and_has_an_example() {
    let command = command();
    for found in command.get_subcommands() {
        let name = found.get_name();
        assert_eq!(GROUPS.iter().filter(|(_, names)| names.contains(&name)).count(), 1, "{name}");
        let example = found.get_after_help().map(ToString::to_string).unwrap_or_default();
        assert!(example.contains(&format!("synod {name}")), "{name} has no example");
    }
    assert_eq!(GROUPS.iter().flat_map(|(_, names)| *names).count(), command.get_subcommands().count());
}

#[test]
fn verbs_come_in_pairs() {
    for (path, command) in descendants(&command()) {
        let has = |verb: &str| command.get_subcommands().any(|found| found.get_name() == verb);
        for (verb, opposite) in OPPOSITES {
            assert_eq!(has(verb), has(opposite), "{path}: `{verb}` belongs with `{opposite}`");
        }
        if has("create") || has("add") || has("grant") {
            assert!(has("list"), "{path} needs `list`");
        }
    }
}

#[test]
fn each_concept_has_one_name() {
    for (path, command) in descendants(&command()) {
        for name in flags(command).map(|(name, _)| name).chain([command.get_name()]) {
            for (preferred, synonyms) in SYNONYMS {
                assert!(!synonyms.contains(&name), "{path}: use `{preferred}` instead of `{name}`");
            }
        }
        for (name, _) in flags(command) {
            assert!(
                !["list", "show", "check", "delete"].contains(&name),
                "{path}: make --{name} a subcommand"
            );
            assert!(
                !name.starts_with("max-") && !name.starts_with("min-"),
                "{path} --{name}: put the bound last"
            );
        }
    }
}

#[test]
fn a_flag_takes_the_same_kind_of_value_everywhere() {
    let root = command();
    let mut kinds: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (name, flag) in descendants(&root).into_iter().flat_map(|(_, command)| flags(command)) {
        kinds.entry(name).or_default().insert(value_name(flag));
    }
    kinds.retain(|name, kinds| kinds.len() > 1 && !VARYING.contains(name));
    assert!(kinds.is_empty(), "{kinds:?}");
}

#[test]
fn the_name_of_a_flag_tells_its_value() {
    for (path, command) in descendants(&command()) {
        for (name, flag) in flags(command) {
            let expected = match name.trim_end_matches("-max").rsplit('-').next() {
                Some("timeout" | "interval" | "duration" | "delay" | "ttl" | "for") => "TIME",
                Some("size" | "bytes" | "mib" | "memory" | "quota") => "SIZE",
                Some("file") => "FILE",
                Some("dir") => "DIR",
                _ => value_name(flag),
            };
            assert_eq!(value_name(flag), expected, "{path} --{name}");

            let help = flag.get_help().map(ToString::to_string).unwrap_or_default();
            if name.contains("listen") || help.starts_with("Listen address") {
                assert!(name.starts_with("listen-"), "{path}: --{name} must begin with --listen-");
            }
        }
    }
}

#[test]
fn every_client_command_has_logins_tls_and_json() {
    for (path, command) in descendants(&command()) {
        let needed: &[&str] = match path.as_str() {
            // Health checks need no login, and accept any certificate.
            "health" => &["cert", "key", "json"],
            _ => &["user", "cacert", "cert", "key", "json"],
        };
        let names: Vec<&str> = flags(command).map(|(name, _)| name).collect();
        if names.contains(&"endpoints") {
            assert!(needed.iter().all(|name| names.contains(name)), "{path} needs {needed:?}");
        }
        if command.get_name() == "resolve" {
            assert!(names.contains(&"yes"), "{path} must ask for confirmation");
        }
    }
}

#[test]
fn every_command_and_argument_has_help_in_the_same_style() {
    // "Options" begins the comment of a struct, which clap uses if the command has no help of its own.
    let bad_starts = ["What ", "Whether ", "Who ", "How ", "Where ", "When ", "The ", "Options "];
    for (path, command) in descendants(&command()) {
        for help in arguments(command).map(Arg::get_help).chain([command.get_about()]) {
            let help = help.map(ToString::to_string).unwrap_or_default();
            assert!(help.starts_with(char::is_uppercase) && !help.ends_with('.'), "{path}: {help:?}");
            assert!(!bad_starts.iter().any(|start| help.starts_with(start)), "{path}: {help:?}");
        }
    }
}

#[test]
fn no_command_or_argument_has_a_second_spelling() {
    for (path, command) in descendants(&command()) {
        let flags = command.get_arguments().filter_map(Arg::get_all_aliases).flatten();
        let aliases: Vec<&str> = command.get_all_aliases().chain(flags).collect();
        assert!(aliases.is_empty(), "{path}: {aliases:?}");
    }
}
