//! Any other system, which a TOML file describes.

use super::{Fault, NODES_MAX, Target};
use crate::tools::test::Test;
use crate::tools::test::cluster::{Node, spawn};
use crate::tools::test::network::Peering;
use crate::tools::test::wait::Boxed;
use crate::tools::test::workload::custom::Template;
use crate::tools::test::workload::generated::Mix;
use crate::tools::test::workload::{Workload, program};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;
use synod_check::judge::{Consistency, Object};
use synod_server::parse_duration;

/// Maximum size of a recipe in bytes. A larger file is refused.
const RECIPE_BYTES_MAX: u64 = 64 << 10;
/// Placeholders in commands. Those of the client and the model have only the first.
const PLACEHOLDERS: [&str; 10] =
    ["recipe", "name", "number", "data", "port", "peer_port", "peers", "host", "extra_port", "endpoints"];

/// # Errors
/// The recipe cannot be read, or is invalid.
pub fn target(options: &Test) -> Result<Rc<dyn Target>, String> {
    let path = Path::new(options.target());
    if options.program.is_some() {
        return Err("A recipe names its own programs. Remove --binary.".into());
    }
    let read = || {
        let text = synod_text_file::read_at_most(path, RECIPE_BYTES_MAX)?;
        io::Result::Ok((text, std::path::absolute(path)?))
    };
    let (text, file) = read().map_err(|error| format!("Cannot read {}: {error}.", path.display()))?;
    let recipe = parse(&text).map_err(|why| {
        format!("{}: {}\nSee Recipes in docs/how-to/testing.md.", path.display(), why.trim_end())
    })?;
    Ok(Rc::new(Recipe { directory: file.parent().unwrap_or(&file).display().to_string(), ..recipe }))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Recipe {
    nodes: Option<usize>,
    init: Option<Vec<String>>,
    start: Vec<String>,
    ready: Option<Vec<String>>,
    #[serde(default, deserialize_with = "duration")]
    ready_timeout: Option<Duration>,
    repair: Option<Vec<String>>,
    cold_start: Option<Vec<String>>,
    leader: Option<Vec<String>>,
    client: Vec<String>,
    model: Option<Vec<String>>,
    #[serde(default)]
    workloads: Vec<Mix>,
    #[serde(default)]
    operations: Vec<Template>,
    #[serde(default)]
    reads: Vec<Template>,
    require: Option<String>,
    faults: Option<Vec<Fault>>,
    tolerates: Option<usize>,
    #[serde(default)]
    scratch: Vec<PathBuf>,
    #[serde(skip)]
    directory: String,
}

fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
    let expected = |_| D::Error::custom("expected a time such as \"3m\"");
    let text = String::deserialize(deserializer).map_err(expected)?;
    parse_duration(&text).map(Some).map_err(D::Error::custom)
}

fn parse(text: &str) -> Result<Recipe, String> {
    let recipe: Recipe = toml::from_str(text).map_err(|error| error.to_string())?;
    check_command("start", &recipe.start, &PLACEHOLDERS)?;
    check_command("client", &recipe.client, &PLACEHOLDERS[..1])?;
    for (key, words) in [
        ("init", &recipe.init),
        ("ready", &recipe.ready),
        ("repair", &recipe.repair),
        ("cold_start", &recipe.cold_start),
        ("leader", &recipe.leader),
    ] {
        words.iter().try_for_each(|words| check_command(key, words, &PLACEHOLDERS))?;
    }
    let possible =
        [&Fault::COMMON[..], &Fault::DAMAGE, &[Fault::Clock, Fault::LostDisk, Fault::OlderCopy]].concat();
    if let Some(fault) = recipe.faults.iter().flatten().find(|fault| !possible.contains(fault)) {
        return Err(format!("a recipe cannot have the fault {fault}."));
    }
    if let Some(model) = recipe.require.as_ref().filter(|model| Consistency::named(model).is_none()) {
        return Err(format!("there is no model {model:?}."));
    }
    if !recipe.scratch.iter().all(|path| matches!(path.components().next_back(), Some(Component::Normal(_))))
    {
        return Err("each path in `scratch` must name a file or a subdirectory.".into());
    }
    if !(1..=NODES_MAX).contains(&recipe.nodes()) {
        return Err(format!("`nodes` must be from 1 to {NODES_MAX}."));
    }
    check_workloads(&recipe)?;
    Ok(recipe)
}

fn check_workloads(recipe: &Recipe) -> Result<(), String> {
    recipe.model.iter().try_for_each(|words| check_command("model", words, &PLACEHOLDERS[..1]))?;
    recipe.operations.iter().chain(&recipe.reads).try_for_each(Template::check)?;
    match recipe.operations[..] {
        [] if !recipe.reads.is_empty() => Err("`reads` needs `operations` that change the data.".into()),
        [] if recipe.workloads.is_empty() => Err("list `workloads`, or `operations` of your own.".into()),
        [_, ..] if recipe.model.is_none() => Err("`operations` needs a `model` that judges them.".into()),
        _ => Ok(()),
    }
}

fn check_command(key: &str, words: &[String], known: &[&str]) -> Result<(), String> {
    // `${name}` is a variable of a shell.
    let text = words.join(" ").replace("${", "");
    let mut names = text.split('{').skip(1).filter_map(|rest| Some(rest.split_once('}')?.0));
    let is_name =
        |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_lowercase() || "_-".contains(c));
    match names.find(|name| is_name(name) && !known.contains(name)) {
        Some(name) => {
            Err(format!("`{key}` has no placeholder {{{name}}}. It has {{{}}}.", known.join("}, {")))
        }
        None if words.is_empty() => Err(format!("`{key}` is empty. List a program and its arguments.")),
        None => Ok(()),
    }
}

impl Target for Recipe {
    fn workloads(&self) -> Vec<Workload> {
        let words = self.located(&self.client);
        let required = self.require.as_deref().and_then(Consistency::named);
        let custom = (!self.operations.is_empty())
            .then(|| program::custom(&self.operations, &self.reads, words.clone()));
        let all =
            custom.into_iter().chain(self.workloads.iter().map(|mix| program::workload(*mix, words.clone())));
        let all = all.map(|workload| match self.model {
            // The rules of durability for the workload's usual object may not hold for this one.
            Some(_) => {
                Workload { object: Object::Custom.name(), model: Consistency::Linearizable, ..workload }
            }
            None => workload,
        });
        all.map(|workload| Workload { model: required.unwrap_or(workload.model), ..workload }).collect()
    }

    fn model(&self) -> Option<Vec<String>> {
        self.model.as_deref().map(|words| self.located(words))
    }

    fn faults(&self, _: &Workload, _: usize) -> Vec<Fault> {
        let mut faults =
            [&Fault::COMMON[..], &Fault::DAMAGE, &[Fault::Clock], self.named_faults().unwrap_or_default()]
                .concat();
        faults.sort_unstable();
        faults.dedup();
        faults
    }

    fn named_faults(&self) -> Option<&[Fault]> {
        self.faults.as_deref()
    }

    fn tolerates(&self) -> usize {
        self.tolerates.unwrap_or(NODES_MAX)
    }

    fn peering(&self, _: usize) -> Peering {
        if self.uses("{peers}") { Peering::PerNode } else { Peering::Advertised }
    }

    fn needs_loopback(&self) -> bool {
        !self.uses("{host}")
    }

    fn scratch(&self) -> Vec<PathBuf> {
        self.scratch.clone()
    }

    fn has_leader(&self, nodes: usize) -> bool {
        self.leader.is_some() && nodes > 1
    }

    fn is_leader<'a>(&'a self, nodes: &'a [Node], node: usize) -> Boxed<'a, Option<bool>> {
        Box::pin(async move { Some(self.succeeds(self.leader.as_ref()?, nodes, node).await) })
    }

    fn nodes(&self) -> usize {
        self.nodes.unwrap_or(1)
    }

    fn version(&self) -> Option<Command> {
        None
    }

    fn init(&self, nodes: &[Node], node: usize) -> io::Result<Option<Command>> {
        Ok(self.init.as_ref().map(|words| self.filled(words, nodes, node)))
    }

    fn command(&self, nodes: &[Node], node: usize) -> Command {
        self.filled(&self.start, nodes, node)
    }

    fn ready_timeout(&self) -> Option<Duration> {
        self.ready_timeout
    }

    fn advice_if_late(&self) -> &'static str {
        ". If it needs more time or help, set `ready_timeout`, `repair` or `cold_start` in the recipe"
    }

    fn repair(&self, nodes: &[Node], node: usize) -> Option<Command> {
        Some(self.filled(self.repair.as_ref()?, nodes, node))
    }

    fn cold_start(&self, nodes: &[Node]) -> Option<Command> {
        Some(self.filled(self.cold_start.as_ref()?, nodes, 0))
    }

    fn serves_at_all_nodes(&self) -> bool {
        false
    }

    fn is_ready<'a>(&'a self, nodes: &'a [Node], node: usize) -> Boxed<'a, bool> {
        Box::pin(async move {
            let is_listening = tokio::net::TcpStream::connect(nodes[node].client).await.is_ok();
            let Some(words) = self.ready.as_ref().filter(|_| is_listening) else { return is_listening };
            self.succeeds(words, nodes, node).await
        })
    }
}

impl Recipe {
    /// Replaces the only placeholder of a command that belongs to no node.
    fn located(&self, words: &[String]) -> Vec<String> {
        words.iter().map(|word| word.replace("{recipe}", &self.directory)).collect()
    }

    fn uses(&self, placeholder: &str) -> bool {
        self.start.iter().chain(self.init.iter().flatten()).any(|word| word.contains(placeholder))
    }

    /// Runs a check of a node from the clients' network. True if it exits with 0.
    async fn succeeds(&self, words: &[String], nodes: &[Node], node: usize) -> bool {
        // If the program is missing, the shell says so in the node's log.
        let words = [&["sh", "-c", "exec \"$@\"", "check"].map(String::from)[..], words].concat();
        match spawn(&mut self.filled(&words, nodes, node), Some(&nodes[node].log)) {
            Ok(mut process) => process.ended().await.is_ok_and(|status| status.success()),
            Err(_) => false,
        }
    }

    /// Returns a command with its placeholders replaced. It runs in the node's data directory.
    fn filled(&self, words: &[String], nodes: &[Node], node: usize) -> Command {
        let Node { name, client, peer, extra, peers, data, .. } = &nodes[node];
        let values = [
            self.directory.clone(),
            name.clone(),
            (node + 1).to_string(),
            data.display().to_string(),
            client.port().to_string(),
            peer.port().to_string(),
            peers.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
            client.ip().to_string(),
            extra.port().to_string(),
            nodes.iter().map(|node| node.client.to_string()).collect::<Vec<_>>().join(","),
        ];
        let fill = |word: &String| {
            let pairs = PLACEHOLDERS.iter().zip(&values);
            pairs.fold(word.clone(), |word, (name, value)| word.replace(&format!("{{{name}}}"), value))
        };
        let mut command = Command::new(fill(&words[0]));
        command.args(words[1..].iter().map(fill)).current_dir(data);
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "start = ['sh', '-c', 'a ${b} {port} {}']\nclient = ['c']\nworkloads = ['kv']\n";

    #[test]
    fn each_mistake_in_a_recipe_is_named() {
        for (line, expected) in [
            ("init = []", "`init` is empty"),
            ("ready = ['a', '{prot}']", "no placeholder {prot}"),
            ("repair = []", "`repair` is empty"),
            ("cold_start = ['{node}']", "no placeholder {node}"),
            ("ready_timeout = 90", "a time such as"),
            ("leader = []", "`leader` is empty"),
            ("scratch = ['.']", "a file or a subdirectory"),
            ("nodes = 0", "from 1 to 9"),
            ("faults = ['member']", "the fault member"),
            ("require = 'fast'", "no model"),
            ("model = []", "`model` is empty"),
            ("operations = [{op = 'a'}]", "needs a `model`"),
            ("reads = [{op = 'a'}]", "needs `operations`"),
            ("operations = [{value = 1}]", "missing field `op`"),
            ("operations = [{op = 'a', id = 1}]", "`id` of `a` is reserved"),
            ("operations = [{op = 'setup'}]", "another name"),
            ("stop = ['a']", "unknown field `stop`"),
        ] {
            let error = parse(&format!("{VALID}{line}")).expect_err(line);
            assert!(error.contains(expected), "{error}");
        }
    }
}
