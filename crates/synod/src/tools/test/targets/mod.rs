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

use super::cluster::{Cluster, Node, Problem};
use super::load::Effect;
use super::network::Peering;
use super::wait::Boxed;
use super::workload::Workload;
use super::{Test, programs};
use clap::ValueEnum;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::rc::Rc;
use std::time::Duration;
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
    OneWay,
    Bridge,
    Delay,
    PowerLoss,
    PowerLossAll,
    Clock,
    BitFlip,
    Truncate,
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
    const COMMON: [Fault; 9] = [
        Fault::Kill,
        Fault::KillAll,
        Fault::Pause,
        Fault::Partition,
        Fault::OneWay,
        Fault::Bridge,
        Fault::Delay,
        Fault::PowerLoss,
        Fault::PowerLossAll,
    ];

    /// Faults that [damage](super::damage) files. They need a minority of nodes whose data is redundant.
    const DAMAGE: [Fault; 2] = [Fault::BitFlip, Fault::Truncate];

    /// False for faults that must be requested, because they instrument the nodes and slow them down, or
    /// because few systems claim to survive them.
    pub fn is_default(self) -> bool {
        !self.is_power_loss() && !self.is_damage() && self != Fault::Clock
    }

    pub fn is_damage(self) -> bool {
        Fault::DAMAGE.contains(&self)
    }

    /// True if the fault discards or copies the data of any node.
    pub fn replaces_data(self) -> bool {
        matches!(
            self,
            Fault::Member | Fault::LostDisk | Fault::OlderCopy | Fault::LogCut | Fault::TwoProcesses
        )
    }

    /// True if the fault keeps its victims from running.
    pub fn stops_nodes(self) -> bool {
        self.is_power_loss() || matches!(self, Fault::Kill | Fault::KillAll | Fault::Pause)
    }

    pub fn hits_all(self) -> bool {
        matches!(self, Fault::KillAll | Fault::PowerLossAll)
    }

    pub fn is_power_loss(self) -> bool {
        matches!(self, Fault::PowerLoss | Fault::PowerLossAll)
    }

    /// True if a leader with this fault cannot work, so that another node must take over.
    pub fn forces_failover(self) -> bool {
        matches!(self, Fault::Kill | Fault::Pause | Fault::Partition | Fault::OneWay | Fault::PowerLoss)
    }

    pub fn nodes_min(self) -> usize {
        match self {
            Fault::Bridge | Fault::BitFlip | Fault::Truncate => 3,
            Fault::OneWay => 2,
            _ => 1,
        }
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

    /// Returns the command of a user's model, which then judges all workloads.
    fn model(&self) -> Option<Vec<String>> {
        None
    }

    /// Returns the faults under which the system promises the workload's model.
    fn faults(&self, workload: &Workload, nodes: usize) -> Vec<Fault>;

    /// Returns the faults that the user has chosen in a recipe.
    fn named_faults(&self) -> Option<&[Fault]> {
        None
    }

    /// Returns the maximum number of nodes that overlapping faults may hit together. A node that stays out of
    /// service counts as one of them.
    fn tolerates(&self) -> usize {
        NODES_MAX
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

    /// Returns the time that a node may need to become ready, if the user has set it.
    fn ready_timeout(&self) -> Option<Duration> {
        None
    }

    /// Returns the end of the message about a node that was not ready in time.
    fn advice_if_late(&self) -> &'static str {
        ""
    }

    /// Returns the command that repairs a stopped node which has not become ready after a fault.
    fn repair(&self, _nodes: &[Node], _node: usize) -> Option<Command> {
        None
    }

    /// Returns the command that must run before the nodes start again after all were stopped.
    fn cold_start(&self, _nodes: &[Node]) -> Option<Command> {
        None
    }

    /// Returns the number of nodes, from the first, that are still part of the system after the load.
    fn serving(&self, nodes: usize) -> usize {
        nodes
    }

    /// False if the system may be one whose followers refuse all requests.
    fn serves_at_all_nodes(&self) -> bool {
        true
    }

    /// Returns the address at which a node serves the workload.
    fn workload_address(&self, node: &Node) -> SocketAddr {
        node.client
    }

    /// Returns an address in the form that the workloads' clients need.
    fn endpoint(&self, address: SocketAddr) -> String {
        address.to_string()
    }

    fn peering(&self, _nodes: usize) -> Peering {
        Peering::Shared
    }

    /// True if the nodes listen on 127.0.0.1, so that they cannot have a namespace each.
    fn needs_loopback(&self) -> bool {
        false
    }

    /// True if a cluster of this size has one leader and can replace it. It then needs [`Target::is_leader`].
    fn has_leader(&self, nodes: usize) -> bool {
        nodes >= 3
    }

    /// True if a node claims to be the leader. `None` if it does not respond.
    fn is_leader<'a>(&'a self, _nodes: &'a [Node], _node: usize) -> Boxed<'a, Option<bool>> {
        Box::pin(async { None })
    }

    /// Returns the user who runs the nodes outside a sandbox, if that is not the current one.
    fn user(&self) -> Option<u32> {
        None
    }

    /// Returns the paths in a data directory that a node rebuilds when it starts. Faults spare them.
    fn scratch(&self) -> Vec<PathBuf> {
        Vec::new()
    }

    /// Returns the signal that ends the nodes after a run, if a kill would leave something behind.
    fn stop_signal(&self) -> Option<Signal> {
        None
    }

    /// Discards old versions, for [`Fault::Compact`]. Returns true if that succeeded.
    fn compact<'a>(&'a self, _endpoint: &'a str) -> Boxed<'a, bool> {
        Box::pin(async { false })
    }

    /// Injects a change of members or a fault of the disk, and starts the node again.
    fn inject<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        fault: Fault,
        node: usize,
        _rng: Rng,
    ) -> Boxed<'a, Result<Effect, Problem>> {
        Box::pin(async move {
            cluster.lose_data(node, fault).await?;
            cluster.start(node).await.map(|()| Effect::Applied)
        })
    }

    /// True if a damaged node that refuses to serve has an exit code of its own, so that
    /// [`Target::replace_damaged`] can tell that from a crash.
    fn announces_refusal(&self) -> bool {
        false
    }

    /// Replaces a damaged node that has ended with this status, or else is not ready. Returns false if the
    /// target has no procedure for that.
    fn replace_damaged<'a>(
        &'a self,
        _cluster: &'a mut Cluster,
        _node: usize,
        _status: Option<ExitStatus>,
    ) -> Boxed<'a, Result<bool, Problem>> {
        Box::pin(async { Ok(false) })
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
        None if name.to_lowercase().ends_with(".toml") => recipe::target(options),
        None => {
            let names: Vec<&str> = BUILT_IN.iter().map(|(name, _)| *name).collect();
            Err(format!("There is no target {name:?}. Use {}, or a recipe: FILE.toml.", names.join(", ")))
        }
    }
}

/// Finds the program of `--binary`, or else `name`, in `PATH` and in additional directories.
fn program(options: &Test, name: &Path, directories: Vec<PathBuf>) -> Result<PathBuf, String> {
    let name = options.program.as_deref().unwrap_or(name);
    if !options.endpoints.is_empty() {
        return Ok(name.to_owned());
    }
    programs::find(name, directories).ok_or_else(|| {
        format!("Cannot find the program `{}`. Install it, or name its file with --binary.", name.display())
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
