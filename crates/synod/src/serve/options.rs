//! Reads a member's options from flags, variables and a file, according to [`Config::options`].

use crate::common::failure::{Done, Failure};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use std::collections::BTreeMap;
use std::path::Path;
use synod_server::{About, Arity, Config, Declaration, MemberAddress};
use toml::{Table, Value};

/// Values of the options that one source has set, by their keys.
#[derive(Debug, Default)]
pub struct Options(BTreeMap<String, Vec<String>>);

impl Options {
    /// Reads a configuration file.
    pub(crate) fn read(path: &Path) -> Result<Options, Failure> {
        let name = path.display();
        let text = synod_text_file::read(path)
            .map_err(|error| Failure::Usage(format!("Cannot read {name}: {error}.")))?;
        let mut options = Options::default();
        let added = text.parse().and_then(|table| options.add_table("", table));
        added.map_err(|error| Failure::Usage(format!("{name}: {error}")))?;
        Ok(options)
    }

    pub fn insert(&mut self, key: &str, texts: Vec<String>) {
        self.0.insert(key.to_owned(), texts);
    }

    pub fn contains(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// Overwrites the fields of these options.
    pub(crate) fn apply(&self, config: &mut Config) -> Done {
        for (key, texts) in &self.0 {
            let Some(option) = find(key) else {
                return Err(Failure::Usage(format!(
                    "`{key}` is not an option. Correct or remove it: docs/reference/configuration.md lists \
                     all keys."
                )));
            };
            option.set(config, texts).map_err(|error| Failure::Usage(format!("{key}: {error}")))?;
        }
        Ok(())
    }

    fn add_table(&mut self, prefix: &str, table: Table) -> Result<(), toml::de::Error> {
        for (key, value) in table {
            let key = format!("{prefix}{key}");
            let items = match value {
                Value::Table(table) if find(&key).is_none() => {
                    self.add_table(&format!("{key}."), table)?;
                    continue;
                }
                Value::Array(items) => items,
                single => vec![single],
            };
            self.0.insert(key, items.into_iter().map(text_of).collect::<Result<_, _>>()?);
        }
        Ok(())
    }
}

impl Args for Options {
    fn augment_args(command: Command) -> Command {
        command.args(Config::options().iter().map(argument))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Options {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut options = Options::default();
        options.update_from_arg_matches(matches)?;
        Ok(options)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for Declaration { about, .. } in Config::options() {
            let Some(texts) = matches.get_many::<String>(&about.key) else { continue };
            let items = match about.arity {
                Arity::List(split) => texts.flat_map(|text| split(text)).map(String::from).collect(),
                Arity::Switch | Arity::Single => texts.cloned().collect(),
            };
            self.insert(&about.key, items);
        }
        Ok(())
    }
}

fn find(key: &str) -> Option<&'static Declaration> {
    Config::options().iter().find(|option| option.about.key == key)
}

/// Converts a value of the file to the form that it has in a flag. Only members are tables.
fn text_of(value: Value) -> Result<String, toml::de::Error> {
    Ok(match value {
        Value::Integer(number) => number.to_string(),
        Value::Boolean(switch) => switch.to_string(),
        Value::Table(member) => member.try_into::<MemberAddress>()?.to_string(),
        text => text.try_into::<String>()?,
    })
}

fn argument(Declaration { about, .. }: &'static Declaration) -> Arg {
    let argument = Arg::new(about.key.as_str())
        .long(about.flag.as_str())
        .env(about.variable.as_str())
        .hide_env_values(about.is_secret)
        .value_name(about.value_name)
        .help_heading(about.heading)
        .help(short_help(about))
        .long_help(long_help(about))
        .hide(!about.is_common);
    match about.arity {
        Arity::Switch => argument.num_args(0..=1).require_equals(true).default_missing_value("true"),
        Arity::Single => argument,
        Arity::List(_) => argument.action(ArgAction::Append),
    }
}

fn short_help(about: &About) -> String {
    let summary = about.help.split(". ").next().unwrap_or_default().trim_end_matches('.');
    match &about.default {
        Some(default) => format!("{summary} [default: {default}]"),
        None => summary.to_owned(),
    }
}

fn long_help(about: &About) -> String {
    let mut parts = vec![about.help.to_owned()];
    parts.extend(matches!(about.arity, Arity::List(_)).then(|| "The flag can be repeated.".to_owned()));
    parts.extend(about.see.map(|document| format!("See docs/{document}.")));
    parts.extend(about.range.as_ref().map(|range| format!("[range: {range}]")));
    parts.extend(about.default.as_ref().map(|default| format!("[default: {default}]")));
    parts.join(" ")
}
