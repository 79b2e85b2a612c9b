//! Generates `docs/reference/commands.md` from the definition of the command line.

use super::conventions::{arguments, descendants};
use super::{EXIT_CODES, GROUPS, command};
use crate::common::arguments::Cluster;
use crate::reference::assert_up_to_date;
use clap::{Arg, Args, Command};
use synod_server::Config;

#[test]
fn the_reference_is_up_to_date() {
    let mut root = command();
    root.build();
    let mut client = Cluster::augment_args(Command::new("client"));
    client.build();
    let common: Vec<String> = arguments(&client).map(row).collect();

    let mut text = format!("\n```text\n{EXIT_CODES}\n```\n\n## Client options\n{}", table(&common));
    let all = descendants(&root);
    for (heading, names) in GROUPS {
        text += &format!("\n## {heading}\n");
        for name in *names {
            let family = all.iter().filter(|(path, _)| path.split(' ').next() == Some(*name));
            text.extend(family.map(|(path, command)| section(path, command, &common)));
        }
    }
    assert_up_to_date("commands.md", "the help texts", &text);
}

/// Describes a command. It links to the `common` rows and to a member's options instead of repeating them.
fn section(path: &str, command: &Command, common: &[String]) -> String {
    let level = if path.contains(' ') { "####" } else { "###" };
    let about = command.get_about().expect("a summary");
    let mut text = format!("\n{level} synod {path}\n\n{about}.\n");
    if !command.is_subcommand_required_set() {
        text += &format!("\n```text\n{}\n```\n", command.clone().render_usage());
    }

    let is_member_option = |argument: &Arg| {
        path == "serve"
            && Config::options().iter().any(|option| argument.get_id().as_str() == option.about.key)
    };
    let mut rows: Vec<String> = arguments(command).filter(|it| !is_member_option(it)).map(row).collect();
    if path == "serve" {
        text += "\nIt accepts all [options of a member](configuration.md).\n";
    } else if common.iter().all(|row| rows.contains(row)) {
        text += "\nIt accepts the [client options](#client-options).\n";
        rows.retain(|row| !common.contains(row));
    }
    text += &table(&rows);
    text.extend(command.get_after_help().map(|examples| format!("\n```text\n{examples}\n```\n")));
    text
}

fn table(rows: &[String]) -> String {
    if rows.is_empty() {
        String::new()
    } else {
        format!("\n| argument | description |\n|---|---|\n{}", rows.concat())
    }
}

fn row(argument: &Arg) -> String {
    let mut name = format!("`{argument}`");
    name.extend(argument.get_env().map(|variable| format!("<br>`{}`", variable.display())));

    let mut help = argument.get_help().expect("a help text").to_string();
    if argument.get_action().takes_values() {
        let default = argument.get_default_values().first().filter(|_| !argument.is_hide_default_value_set());
        help.extend(default.map(|value| format!(" [default: `{}`]", value.to_string_lossy())));
        for value in argument.get_possible_values() {
            help += &format!("<br>`{}`", value.get_name());
            help.extend(value.get_help().map(|meaning| format!(": {meaning}")));
        }
    }
    format!("| {} | {} |\n", name.replace('|', r"\|"), help.replace('|', r"\|"))
}
