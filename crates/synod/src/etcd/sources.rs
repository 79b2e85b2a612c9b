//! Reads etcd's flags, environment variables and configuration file.

use super::options::{self, CLIENTS, PEERS};
use std::collections::BTreeMap;
use std::path::Path;
use yaml_rust2::parser::Parser;
use yaml_rust2::{Event, Yaml, YamlLoader};

/// Maximum size of a configuration file, in bytes. A larger one is refused.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Maximum nesting of lists and sections. etcd's options need three levels.
const DEPTH_MAX: usize = 16;
/// Maximum size that the copies made by aliases may have. A node counts one, and the bytes of its text.
const COPIED_MAX: usize = 100_000;

/// The options of etcd that are set, under the names of their flags.
#[derive(Debug, Default)]
pub struct Given {
    /// A switch has the value `true` or `false`. Lists are separated by commas.
    pub values: BTreeMap<String, String>,
    pub warnings: Vec<String>,
}

impl Given {
    /// Reads all sources. A flag overrides its variable. As in etcd, a file replaces both.
    pub fn read(
        flags: &[String],
        variables: impl Iterator<Item = (String, String)>,
    ) -> Result<Given, String> {
        let mut given = Given::default();
        for (variable, value) in variables {
            if let Some(name) = variable.strip_prefix("ETCD_") {
                given.set_or_warn(&name.to_lowercase().replace('_', "-"), &value, &variable)?;
            }
        }
        given.read_flags(flags)?;
        let Some(path) = given.values.remove("config-file") else { return Ok(given) };
        for name in std::mem::take(&mut given.values).keys() {
            given.warn(&format!("the flag or variable for {name} is ignored, because config-file is set"));
        }
        given.read_file(&path).map_err(|why| format!("{path}: {why}"))?;
        Ok(given)
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// True if a switch is on.
    pub fn is_on(&self, name: &str) -> bool {
        self.get(name) == Some("true")
    }

    pub fn warn(&mut self, warning: &str) {
        self.warnings.push(warning.to_owned());
    }

    /// Reads flags with the syntax of Go: one dash or two, and the value of a switch only after `=`.
    fn read_flags(&mut self, flags: &[String]) -> Result<(), String> {
        let mut words = flags.iter();
        while let Some(word) = words.next() {
            let Some(flag) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
                return Err(format!(
                    "{word:?} is not a flag: write --name=value. For `gateway` and `grpc-proxy`, use etcd"
                ));
            };
            let (written, value) =
                flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
            let name = options::known(written).ok_or_else(|| {
                format!("--{written} is not a flag of etcd 3.4 to 3.6: correct or remove it")
            })?;
            let value = match value {
                Some(value) => value,
                None if options::is_switch(name) => "true",
                None => words.next().ok_or_else(|| format!("--{written} has no value: add one"))?,
            };
            self.set(name, value)?;
        }
        Ok(())
    }

    fn read_file(&mut self, path: &str) -> Result<(), String> {
        let text = synod_text_file::read_at_most(Path::new(path), FILE_BYTES_MAX)
            .map_err(|error| format!("cannot be read: {error}"))?;
        check_limits(&text)?;
        let documents = YamlLoader::load_from_str(&text).map_err(|error| format!("is not YAML: {error}"))?;
        let mut pairs = entries(documents.first().unwrap_or(&Yaml::Null))?;
        if pairs.is_empty() {
            self.warn(&format!("{path} sets no option, so all have their defaults"));
        }
        // etcd ignores these sections' keys at the top level, so the sections must override them.
        pairs.sort_by_key(|(key, _)| matches!(*key, CLIENTS | PEERS));
        for (key, value) in pairs {
            match key {
                CLIENTS | PEERS => {
                    for (inner, value) in entries(value)? {
                        let unknown = || format!("{key}: {inner} is unknown: correct or remove it");
                        let name = options::in_section(key, inner).ok_or_else(unknown)?;
                        self.set(&name, &flag_value(inner, value)?)?;
                    }
                }
                "discovery-config" => {
                    self.set("discovery-token", &flag_value(key, &value["discovery-token"])?)?
                }
                _ if options::known(key).is_none() => self.set_or_warn(key, "", key)?,
                _ => self.set_or_warn(key, &flag_value(key, value)?, key)?,
            }
        }
        Ok(())
    }

    /// etcd ignores unknown variables and keys too. Their values may be secret.
    fn set_or_warn(&mut self, name: &str, value: &str, written: &str) -> Result<(), String> {
        let Some(name) = options::known(name) else {
            self.warn(&format!("{written} is ignored: it is unknown"));
            return Ok(());
        };
        self.set(name, value)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let value = match value.to_lowercase().as_str() {
            "" => {
                self.values.remove(name);
                return Ok(());
            }
            _ if !options::is_switch(name) => value,
            "1" | "t" | "true" | "y" | "yes" | "on" => "true",
            "0" | "f" | "false" | "n" | "no" | "off" => "false",
            _ => return Err(format!("{name}: {value:?} is invalid: write true or false")),
        };
        self.values.insert(name.to_owned(), value.to_owned());
        Ok(())
    }
}

/// Refuses YAML that would exhaust the stack or the memory, because the loader recurses and copies aliases.
fn check_limits(text: &str) -> Result<(), String> {
    let mut parser = Parser::new_from_str(text);
    // The anchor, and the size and depth so far, of the file and of each open list or section.
    let mut open = vec![(0, Extent::default())];
    let mut anchors = BTreeMap::<usize, Extent>::new();
    let mut copied = 0;
    loop {
        let (event, place) = parser.next_token().map_err(|error| format!("is not YAML: {error}"))?;
        let ended = match event {
            Event::StreamEnd => return Ok(()),
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                open.push((anchor, Extent { size: 1, depth: 1 }));
                None
            }
            Event::SequenceEnd | Event::MappingEnd => open.pop(),
            Event::Scalar(text, _, anchor, _) => Some((anchor, Extent { size: 1 + text.len(), depth: 0 })),
            Event::Alias(anchor) => {
                let extent = anchors.get(&anchor).copied().unwrap_or_default();
                copied += extent.size;
                Some((0, extent))
            }
            _ => None,
        };

        let line = place.line();
        if open.len() + ended.map_or(0, |(_, extent)| extent.depth) > DEPTH_MAX {
            return Err(format!("line {line}: it is nested too deeply: write lines such as `name: n1`"));
        }
        if copied > COPIED_MAX {
            return Err(format!("line {line}: its aliases repeat too much: write the values out"));
        }
        if let Some((anchor, extent)) = ended
            && let Some((_, parent)) = open.last_mut()
        {
            anchors.insert(anchor, extent);
            parent.size += extent.size;
            parent.depth = parent.depth.max(extent.depth + 1);
        }
    }
}

/// The size and the depth of a node of YAML, with its aliases expanded.
#[derive(Clone, Copy, Default)]
struct Extent {
    size: usize,
    depth: usize,
}

fn entries(mapping: &Yaml) -> Result<Vec<(&str, &Yaml)>, String> {
    let entries = match mapping {
        Yaml::Null | Yaml::BadValue => Some(Vec::new()),
        // The parser does not merge, and the omitted options could be about security.
        Yaml::Hash(_) if !mapping["<<"].is_badvalue() => {
            return Err("`<<` is not supported: repeat the options".to_owned());
        }
        Yaml::Hash(pairs) => pairs.iter().map(|(key, value)| Some((key.as_str()?, value))).collect(),
        _ => None,
    };
    entries.ok_or_else(|| "has an invalid section: write lines such as `name: n1`".to_owned())
}

/// Returns a value of the file in the form that its flag has.
fn flag_value(key: &str, value: &Yaml) -> Result<String, String> {
    Ok(match value {
        Yaml::Null | Yaml::BadValue => String::new(),
        Yaml::String(text) => text.clone(),
        // Tools write large integers with an exponent.
        Yaml::Real(text) => value
            .as_f64()
            .filter(|_| text.contains("e+"))
            .map_or_else(|| text.clone(), |number| number.to_string()),
        Yaml::Integer(number) => number.to_string(),
        Yaml::Boolean(flag) => flag.to_string(),
        Yaml::Array(list) => {
            list.iter().map(|item| flag_value(key, item)).collect::<Result<Vec<_>, _>>()?.join(",")
        }
        Yaml::Hash(_) | Yaml::Alias(_) => return Err(format!("{key}: write a value or a list")),
    })
}
