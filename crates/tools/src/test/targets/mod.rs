//! The systems that can be tested.
//!
//! A new system needs a module that implements [`Target`], and a line in [`BUILT_IN`]. If it has a new API,
//! its workloads are a module of [`workload`](super::workload).

mod consul;
mod etcd;
mod groups;
mod postgres;
mod recipe;
mod synod;
mod zookeeper;

use super::Test;
use super::cluster::{Cluster, Node, Problem};
use super::wait::Boxed;
use super::workload::Workload;
use clap::ValueEnum;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::{env, fmt, io};
use synod_launcher::Signal;
use synod_protocols::rng::Rng;

type Constructor = fn(&Test) -> Result<Rc<dyn Target>, String>;

/// Targets by their names on the command line.
const BUILT_IN: &[(&str, Constructor)] = &[
    ("synod", synod::target),
    ("groups", groups::target),
    ("etcd", etcd::target),
    ("consul", consul::target),
    ("postgres", postgres::target),
    ("zookeeper", zookeeper::target),
];

/// Maximum number of nodes. More are refused.
pub const NODES_MAX: usize = 9;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    Kill,
    KillAll,
    Pause,
    Partition,
    Delay,
    Compact,
    Member,
    LostDisk,
    OlderCopy,
    LogCut,
    TwoProcesses,
    CutGroup,
}

impl Fault {
    /// Faults that need no help from a target.
    const COMMON: [Fault; 5] = [Fault::Kill, Fault::KillAll, Fault::Pause, Fault::Partition, Fault::Delay];

    /// True if the fault affects only traffic that passes the proxies.
    fn needs_proxies(self) -> bool {
        matches!(self, Fault::Partition | Fault::Delay)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("every fault has a name").get_name())
    }
}

/// A kind of system. Methods get all nodes, and the index of the one that is meant.
pub trait Target {
    /// Returns the workloads. The first is the default.
    fn workloads(&self) -> Vec<Workload>;

    /// Returns the faults under which the system promises the workload's model.
    fn faults(&self, workload: &Workload, nodes: usize) -> Vec<Fault>;

    /// True if [`Target::faults`] are the user's own choice.
    fn names_faults(&self) -> bool {
        false
    }

    /// Returns the default number of nodes.
    fn nodes(&self) -> usize {
        3
    }

    /// Returns the command that prints the system's version.
    fn version(&self) -> Option<Command>;

    /// Prepares a node's empty data directory. Returns the command that does the rest, if one is needed.
    ///
    /// # Errors
    /// A file cannot be written.
    fn init(&self, _nodes: &[Node], _node: usize) -> io::Result<Option<Command>> {
        Ok(None)
    }

    /// Returns the command that runs a node in the foreground.
    fn command(&self, nodes: &[Node], node: usize) -> Command;

    /// True if a node can serve clients now.
    fn is_ready<'a>(&'a self, nodes: &'a [Node], node: usize) -> Boxed<'a, bool>;

    /// Returns the address at which a node serves the workload.
    fn workload_address(&self, node: &Node) -> SocketAddr {
        node.client
    }

    /// Returns an address in the form that the workloads' clients need.
    fn endpoint(&self, address: SocketAddr) -> String {
        address.to_string()
    }

    /// Returns bytes that identify a node at the beginning of its connections to peers. They are needed if
    /// all nodes must know a peer by the same address, its `proxy`.
    fn signature(&self, _name: &str, _proxy: SocketAddr) -> Option<Vec<u8>> {
        None
    }

    /// Returns the signal that ends the nodes after a run, if a kill would leave something behind.
    fn stop_signal(&self) -> Option<Signal> {
        None
    }

    /// Discards old versions, for [`Fault::Compact`]. Returns true if that succeeded.
    fn compact<'a>(&'a self, _endpoint: &'a str) -> Boxed<'a, bool> {
        Box::pin(async { false })
    }

    /// Injects a change of members or a fault of the disk, and starts the node again. Returns true if the
    /// system has refused the damaged node.
    fn inject<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        fault: Fault,
        node: usize,
        _rng: Rng,
    ) -> Boxed<'a, Result<bool, Problem>> {
        Box::pin(async move {
            cluster.lose_data(node, fault).await?;
            cluster.start(node).map(|()| false)
        })
    }

    /// Starts the target's own checks, which run beside the workload.
    fn begin_audit(&self, _cluster: &Cluster, _workload: &Workload) {}

    /// Waits for the target's own changes of the cluster, so that the final reads follow them.
    fn settle(&self) -> Boxed<'_, ()> {
        Box::pin(async {})
    }

    /// Ends the target's own checks. Returns a summary if there were any.
    fn end_audit<'a>(&'a self, _cluster: &'a Cluster) -> Boxed<'a, Result<Option<String>, Problem>> {
        Box::pin(async { Ok(None) })
    }
}

/// Returns the target of the command line.
///
/// # Errors
/// The target is unknown or not installed, or an option belongs to another one.
pub fn of(options: &Test) -> Result<Rc<dyn Target>, String> {
    let name = options.target();
    let own = [
        ("--protocol", options.protocol.is_some() && name != "groups", "synod"),
        ("--isolation", options.isolation.is_some(), "postgres"),
    ];
    if let Some((option, _, owner)) = own.iter().find(|(_, is_set, owner)| *is_set && *owner != name) {
        return Err(format!("{option} is an option of `synod test {owner}`. Remove it."));
    }
    match BUILT_IN.iter().find(|(other, _)| *other == name) {
        Some((_, constructor)) => constructor(options),
        None if name.ends_with(".toml") => recipe::target(options),
        None => {
            let names: Vec<&str> = BUILT_IN.iter().map(|(name, _)| *name).collect();
            Err(format!("There is no target {name:?}. Use {}, or a recipe: FILE.toml.", names.join(", ")))
        }
    }
}

/// Finds the program of `--program`, or else `name`, in `PATH` and in additional directories.
fn program(options: &Test, name: &Path, directories: Vec<PathBuf>) -> Result<PathBuf, String> {
    let name = options.program.as_deref().unwrap_or(name);
    if !options.endpoints.is_empty() {
        return Ok(name.to_owned());
    }
    let directories: Vec<PathBuf> = match name.components().count() {
        1 => env::split_paths(&env::var_os("PATH").unwrap_or_default()).chain(directories).collect(),
        _ => vec![PathBuf::new()],
    };
    let found = directories.iter().map(|directory| directory.join(name)).find(|file| file.is_file());
    found.and_then(|file| std::path::absolute(file).ok()).ok_or_else(|| {
        format!("Cannot find the program `{}`. Install it, or name its file with --program.", name.display())
    })
}

/// Returns a command without the variables that begin with `prefix`. They may name the directories or the
/// members of another cluster.
fn isolated(program: &Path, prefix: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with(prefix)) {
        command.env_remove(name);
    }
    command.args(arguments);
    command
}
