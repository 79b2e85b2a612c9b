//! The nodes of a target: their addresses, files and processes.

use super::clock::{self, Clock};
use super::damage::{self, Damage};
use super::disk::{Disk, Loss};
use super::network::Network;
use super::plan::Plan;
use super::sandbox::Sandbox;
use super::targets::{Fault, Target};
use super::wait::{backoff, eventually};
use super::workload::Endpoint;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};
use synod_launcher::{Process, Signal};
use synod_protocols::rng::Rng;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// Time limit for a node to be ready, unless a recipe sets another one, and for each step of its replacement.
/// After it, the run is inconclusive.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit of a command that fills or repairs a data directory. After it, the node does not start.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(300);
/// Time limit of one check of readiness. After it, the check is repeated.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit of a request that is not part of the workload.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the nodes to stop at the end. After it, they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of characters that a message quotes from a log.
const QUOTE_CHARS_MAX: usize = 400;
/// Number of bytes at the end of a log that are searched for the cause of a crash.
const CAUSE_BYTES_MAX: u64 = 16 << 10;

/// Reason why a run cannot be valid, apart from its history.
#[derive(Clone, Debug)]
pub enum Problem {
    /// The system has done something wrong, such as a crash of its own.
    Violation(String),
    /// The test could not go on.
    Inconclusive(String),
}

impl Problem {
    pub fn message(&self) -> &str {
        let (Problem::Violation(message) | Problem::Inconclusive(message)) = self;
        message
    }
}

impl From<io::Error> for Problem {
    fn from(error: io::Error) -> Problem {
        Problem::Inconclusive(error.to_string())
    }
}

#[derive(Clone)]
pub struct Node {
    /// `n1`, `n2` and so on.
    pub name: String,
    /// Address on which the node listens for clients.
    pub client: SocketAddr,
    /// Address on which the node listens for peers.
    pub peer: SocketAddr,
    /// An additional address on which the node may listen, such as that of a second API.
    pub extra: SocketAddr,
    /// Addresses at which this node reaches each node, including itself.
    pub peers: Vec<SocketAddr>,
    pub data: PathBuf,
    pub log: PathBuf,
    /// Arguments with which a replaced node joins the cluster.
    pub joining: Vec<String>,
}

impl Node {
    /// Returns this node's settings in a cluster of only these nodes.
    pub fn among(&self, nodes: std::ops::Range<usize>) -> Node {
        Node { peers: self.peers[nodes].to_vec(), joining: Vec::new(), ..self.clone() }
    }
}

/// Result of waiting for a node.
pub enum Readiness {
    Ready,
    Ended(ExitStatus),
    Late,
}

/// Dropping a cluster kills its processes.
pub struct Cluster {
    pub target: Rc<dyn Target>,
    pub nodes: Vec<Node>,
    /// The nodes, as the workload's clients reach them.
    pub endpoints: Vec<Endpoint>,
    pub network: Network,
    /// Nodes with damaged files. They may end or hang, so only [`damage::recover`] waits for them.
    pub damage: BTreeMap<usize, Damage>,
    /// Descriptions of the repairs so far.
    pub repairs: Vec<String>,
    /// Time at which each node's data directory was ready for its first start.
    initialised_at: Vec<SystemTime>,
    /// The latest incarnation of each node.
    incarnations: Vec<Incarnation>,
    sandbox: Option<Sandbox>,
    faults: Vec<Fault>,
    /// The user's arguments for each node.
    arguments: Vec<String>,
}

#[derive(Default)]
struct Incarnation {
    /// `None` after its end.
    process: Option<Process>,
    /// `None` unless the run has power losses. Then `process` is `strace`.
    disk: Option<Disk>,
    /// True from a restart until the node is ready, if the target has a command that repairs it.
    is_repairable: bool,
}

impl Cluster {
    /// Creates the network. The nodes' data will be below `directory/data`.
    ///
    /// # Errors
    /// The directory or the network cannot be created.
    pub async fn new(plan: &Plan, directory: &Path, arguments: &[String]) -> io::Result<Cluster> {
        fs::create_dir(directory.join("data"))?;
        let target = plan.target.clone();
        let sandbox = plan.sandbox.filter(|_| !target.needs_loopback());
        let mut network = Network::new(plan.nodes, sandbox, plan.faults.contains(&Fault::Delay)).await?;

        let mut nodes = Vec::new();
        let mut endpoints = Vec::new();
        for (index, peers) in network.connect_peers(target.peering(plan.nodes)).await?.into_iter().enumerate()
        {
            let name = format!("n{}", index + 1);
            let own = network.addresses[index];
            let node = Node {
                name: name.clone(),
                client: own.client,
                peer: own.peer,
                extra: own.extra,
                peers,
                data: directory.join("data").join(&name),
                log: directory.join(format!("{name}.log")),
                joining: Vec::new(),
            };
            let address = network.connect_clients(target.workload_address(&node)).await?;
            endpoints.push(Endpoint { name, address: target.endpoint(address) });
            nodes.push(node);
        }
        Ok(Cluster {
            incarnations: nodes.iter().map(|_| Incarnation::default()).collect(),
            damage: BTreeMap::new(),
            repairs: Vec::new(),
            initialised_at: vec![SystemTime::UNIX_EPOCH; nodes.len()],
            sandbox: plan.sandbox,
            faults: plan.faults.clone(),
            arguments: arguments.to_vec(),
            target,
            nodes,
            endpoints,
            network,
        })
    }

    /// Creates the data directories, starts all nodes, and waits for them.
    ///
    /// # Errors
    /// A node cannot be initialised, or does not become ready.
    pub async fn bootstrap(&mut self) -> Result<(), Problem> {
        for node in 0..self.nodes.len() {
            self.reset_data(node).await?;
        }
        for node in 0..self.nodes.len() {
            self.start_unrepairable(node).await?;
        }
        self.settle().await
    }

    /// Gives a stopped node a new data directory.
    async fn reset_data(&mut self, node: usize) -> Result<(), Problem> {
        self.initialise(node).await?;
        self.initialised_at[node] = SystemTime::now();
        self.incarnations[node].disk = None;
        self.damage.remove(&node);
        Ok(())
    }

    async fn initialise(&self, node: usize) -> Result<(), Problem> {
        let data = &self.nodes[node].data;
        if data.exists() {
            fs::remove_dir_all(data)?;
        }
        fs::DirBuilder::new().mode(0o700).create(data)?;
        let Some(command) = self.target.init(&self.nodes, node)? else { return Ok(()) };
        self.prepare(node, command, "initialised").await
    }

    /// Runs a command for a stopped node to its end. `done` names its effect in the error.
    async fn prepare(&self, node: usize, command: Command, done: &str) -> Result<(), Problem> {
        let name = &self.nodes[node].name;
        match timeout(PREPARE_TIMEOUT, self.launch(node, command)?.ended()).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            _ => Err(Problem::Inconclusive(format!("{name} was not {done}: {}", self.quote_log(node)))),
        }
    }

    /// Returns the command that starts a node.
    pub fn command(&self, node: usize) -> Command {
        let mut command = self.target.command(&self.nodes, node);
        command.args(&self.nodes[node].joining).args(&self.arguments);
        command
    }

    /// Starts a stopped node, with the instrumentation that the run's faults need.
    ///
    /// # Errors
    /// The binary cannot be started, or the data directory cannot be followed.
    pub async fn start(&mut self, node: usize) -> Result<(), Problem> {
        self.start_unrepairable(node).await?;
        self.incarnations[node].is_repairable = self.target.repair(&self.nodes, node).is_some();
        Ok(())
    }

    /// Starts killed nodes. If no other node runs, the target's command for a cold start comes first.
    ///
    /// # Errors
    /// As [`Cluster::start`], or that command has failed.
    pub async fn restart(&mut self, nodes: &[usize]) -> Result<(), Problem> {
        if self.incarnations.iter().all(|incarnation| incarnation.process.is_none())
            && let Some(command) = self.target.cold_start(&self.nodes)
        {
            self.prepare(0, command, "prepared for a cold start").await?;
        }
        for node in nodes {
            self.start(*node).await?;
        }
        Ok(())
    }

    /// Stops a node, runs the target's command that repairs it, and starts it again. Returns false if there
    /// is no such command.
    ///
    /// # Errors
    /// As [`Cluster::start`], or the command has failed.
    pub async fn repair(&mut self, node: usize) -> Result<bool, Problem> {
        let Some(command) = self.target.repair(&self.nodes, node) else { return Ok(false) };
        self.kill(node);
        self.prepare(node, command, "repaired").await?;
        self.start_unrepairable(node).await.map(|()| true)
    }

    /// Starts a node that must become ready by itself.
    async fn start_unrepairable(&mut self, node: usize) -> Result<(), Problem> {
        let mut before = None;
        if let Some(disk) = std::mem::take(&mut self.incarnations[node]).disk {
            let scratch = self.target.scratch();
            let replayed = spawn_blocking(move || disk.restart(&scratch)).await.map_err(io::Error::from)?;
            before = Some(replayed.map_err(|error| self.untraceable(node, &error))?);
        }

        let data = &self.nodes[node].data;
        let mut command = self.command(node);
        if self.faults.contains(&Fault::Clock) {
            command = Clock::of(data).attach(&command)?;
        }
        if self.faults.iter().any(|fault| fault.is_power_loss()) {
            let disk = Disk::attach(data, &mut command, self.target.user(), before);
            self.incarnations[node].disk = Some(disk.map_err(|error| self.untraceable(node, &error))?);
        }
        self.incarnations[node].process = Some(self.launch(node, command)?);
        Ok(())
    }

    /// Starts a process with a node's network, user and log.
    ///
    /// # Errors
    /// As [`spawn`].
    pub fn launch(&self, node: usize, mut command: Command) -> Result<Process, Problem> {
        if let Some(sandbox) = self.sandbox {
            command = self.network.enter(node, sandbox.unprivileged(&command)?)?;
        } else if let Some(user) = self.target.user() {
            command.uid(user).gid(user);
        }
        spawn(&mut command, Some(&self.nodes[node].log))
    }

    /// Kills a node, and waits for its end. Does nothing if it does not run.
    pub fn kill(&mut self, node: usize) {
        let faked = if self.faults.contains(&Fault::Clock) { self.process_ids(node) } else { Vec::new() };
        let Incarnation { process, disk, .. } = &mut self.incarnations[node];
        let Some(mut process) = process.take() else { return };
        // Ignore errors: the process has ended, or `lose_power` reports that it has not.
        let _ = match disk {
            Some(disk) => disk.kill(&mut process),
            None => process.signal_tree(Signal::KILL),
        };
        faked.into_iter().for_each(clock::clean_up);
    }

    /// Kills nodes so that none of them sees the end of another.
    pub fn kill_together(&mut self, nodes: &[usize]) {
        for process in nodes.iter().filter_map(|node| self.incarnations[*node].process.as_ref()) {
            // Ignore the error: the process has ended.
            let _ = process.signal(Signal::STOP);
        }
        nodes.iter().for_each(|node| self.kill(*node));
    }

    /// Sends `STOP` or `CONT` to all processes of a node.
    pub fn signal(&self, node: usize, signal: Signal) {
        // Ignore the error: the process has ended, which `check_alive` reports.
        self.incarnations[node].process.iter().for_each(|process| drop(process.signal_tree(signal)));
    }

    /// Returns the processes of a node, without its tracer.
    pub fn process_ids(&self, node: usize) -> Vec<u32> {
        let Incarnation { process, disk, .. } = &self.incarnations[node];
        process.iter().flat_map(Process::tree_ids).skip(usize::from(disk.is_some())).collect()
    }

    /// Treats everything that the nodes have written so far as durable.
    ///
    /// # Errors
    /// As [`Disk::write_back`].
    pub fn write_back(&mut self) -> io::Result<()> {
        self.incarnations.iter_mut().filter_map(|it| it.disk.as_mut()).try_for_each(Disk::write_back)
    }

    /// Records that all restarted nodes are ready.
    ///
    /// # Errors
    /// As [`Disk::on_ready`].
    pub fn on_ready(&mut self) -> io::Result<()> {
        self.incarnations.iter_mut().filter_map(|it| it.disk.as_mut()).try_for_each(Disk::on_ready)
    }

    /// Discards unsynced changes of a killed node, as [`Disk::lose_power`] does.
    ///
    /// # Errors
    /// The node has written in a way that cannot be followed.
    pub async fn lose_power(&mut self, node: usize, kept_percent: u64, rng: Rng) -> Result<Loss, Problem> {
        let disk = self.incarnations[node].disk.take().expect("a run with power losses traces its nodes");
        let scratch = self.target.scratch();
        let loss = spawn_blocking(move || disk.lose_power(&scratch, kept_percent, rng)).await;
        loss.map_err(io::Error::from)?.map_err(|error| self.untraceable(node, &error))
    }

    /// Damages files that a stopped node has written, and describes each change. Its configuration is spared.
    ///
    /// # Errors
    /// As [`Damage::add`].
    pub fn add_damage(
        &mut self,
        node: usize,
        fault: Fault,
        band: usize,
        rng: &mut Rng,
    ) -> io::Result<Vec<String>> {
        let Node { name, data, .. } = &self.nodes[node];
        let files = damage::written_files(data, self.initialised_at[node], &self.target.scratch())?;
        let damage = self.damage.entry(node).or_default();
        damage.band = band;
        let changes = damage.add(fault, data, &files, rng)?;
        Ok(changes.iter().map(|change| format!("{name}/{change}")).collect())
    }

    /// Returns the nodes that stay out of service, because their damage could not be repaired.
    pub fn abandoned(&self) -> Vec<usize> {
        self.damage.iter().filter(|(_, damage)| damage.is_abandoned).map(|(node, _)| *node).collect()
    }

    /// Returns the restarted nodes that are not ready yet, and that [`Cluster::repair`] may help.
    pub fn repairable(&self) -> Vec<usize> {
        let intact = (0..self.nodes.len()).filter(|node| !self.damage.contains_key(node));
        intact.filter(|node| self.incarnations[*node].is_repairable).collect()
    }

    /// Returns the names of nodes, in order and separated by spaces.
    pub fn names(&self, nodes: &[usize]) -> String {
        let selected = self.nodes.iter().enumerate().filter(|(index, _)| nodes.contains(index));
        selected.map(|(_, node)| &*node.name).collect::<Vec<_>>().join(" ")
    }

    /// # Errors
    /// An intact node has ended by itself, or a trace has grown too large.
    pub fn check_alive(&mut self) -> Result<(), Problem> {
        for disk in self.incarnations.iter().filter_map(|it| it.disk.as_ref()) {
            disk.trace_len()?;
        }
        let ended = self.intact().into_iter().find_map(|node| Some((node, self.reap(node)?)));
        ended.map_or(Ok(()), |(node, status)| Err(self.crashed(node, status)))
    }

    /// Waits until all intact nodes are ready.
    ///
    /// # Errors
    /// A node has ended, or is not ready in time.
    pub async fn settle(&mut self) -> Result<(), Problem> {
        for node in self.intact() {
            if let Some(status) = self.ready_or_ended(node).await? {
                return Err(self.crashed(node, status));
            }
        }
        Ok(())
    }

    /// Waits until a node is ready. Returns its exit status if it ends instead.
    ///
    /// # Errors
    /// Another node has ended, or this one is not ready in time.
    pub async fn ready_or_ended(&mut self, node: usize) -> Result<Option<ExitStatus>, Problem> {
        let limit = self.ready_timeout();
        match self.readiness(node, limit).await? {
            Readiness::Ready => Ok(None),
            Readiness::Ended(status) => Ok(Some(status)),
            Readiness::Late => {
                let name = &self.nodes[node].name;
                let last = self.quote_log(node);
                let advice = self.target.advice_if_late();
                Err(Problem::Inconclusive(format!("{name} was not ready within {limit:?}: {last}{advice}")))
            }
        }
    }

    /// Returns the time that a node may need to become ready.
    pub fn ready_timeout(&self) -> Duration {
        self.target.ready_timeout().unwrap_or(SETTLE_TIMEOUT)
    }

    /// Waits until a node is ready or has ended, for up to `limit`. It is asked at least once.
    ///
    /// # Errors
    /// Another node has ended, although it is intact.
    pub async fn readiness(&mut self, node: usize, limit: Duration) -> Result<Readiness, Problem> {
        let begun = Instant::now();
        loop {
            let is_ready = timeout(READY_TIMEOUT, self.target.is_ready(&self.nodes, node)).await == Ok(true);
            let mut watched = self.intact().into_iter().chain([node]);
            match watched.find_map(|any| Some((any, self.reap(any)?))) {
                Some((ended, status)) if ended == node => return Ok(Readiness::Ended(status)),
                Some((ended, status)) => return Err(self.crashed(ended, status)),
                None if is_ready => {
                    self.incarnations[node].is_repairable = false;
                    return Ok(Readiness::Ready);
                }
                None if begun.elapsed() >= limit => return Ok(Readiness::Late),
                None => tokio::time::sleep(backoff(begun.elapsed())).await,
            }
        }
    }

    /// Returns the violation of a node that has ended by itself.
    pub fn crashed(&self, node: usize, status: ExitStatus) -> Problem {
        let name = &self.nodes[node].name;
        Problem::Violation(format!("{name} ended by itself with {status}: {}", self.quote_log(node)))
    }

    /// Restarts a node, and returns a copy of its data from before the restart.
    ///
    /// # Errors
    /// The data cannot be copied, or the node does not recover.
    pub async fn copy_data(&mut self, node: usize) -> Result<PathBuf, Problem> {
        self.kill(node);
        let copy = self.nodes[node].data.with_extension("copy");
        copy_all(&self.nodes[node].data, &copy)?;
        self.start_unrepairable(node).await?;
        self.settle().await?;
        Ok(copy)
    }

    /// Kills a node, and damages its data as [`Fault::LostDisk`] or [`Fault::OlderCopy`] says.
    ///
    /// # Errors
    /// As [`Cluster::copy_data`].
    pub async fn lose_data(&mut self, node: usize, fault: Fault) -> Result<(), Problem> {
        if fault == Fault::LostDisk {
            self.kill(node);
            return self.reset_data(node).await;
        }
        let copy = self.copy_data(node).await?;
        // The node accepts writes, which the copy lacks.
        tokio::time::sleep(Duration::from_millis(500)).await;
        self.kill(node);
        self.incarnations[node].disk = None;
        fs::remove_dir_all(&self.nodes[node].data)?;
        Ok(fs::rename(copy, &self.nodes[node].data)?)
    }

    /// Returns the client addresses of all nodes except one.
    pub fn others(&self, node: usize) -> Vec<String> {
        let others = self.nodes.iter().enumerate().filter(|(other, _)| *other != node);
        others.map(|(_, other)| other.client.to_string()).collect()
    }

    /// Ends all nodes, with the target's signal if it has one.
    pub async fn stop(mut self) {
        let Some(signal) = self.target.stop_signal() else { return };
        for process in self.incarnations.iter().filter_map(|it| it.process.as_ref()) {
            // Ignore errors: the process has ended.
            let _ = process.signal_tree(Signal::CONT).and_then(|()| process.signal(signal));
        }
        let have_ended = async || {
            (0..self.nodes.len())
                .all(|node| self.incarnations[node].process.is_none() || self.reap(node).is_some())
        };
        eventually(STOP_TIMEOUT, have_ended).await;
    }

    /// Returns the nodes that must neither end nor fail to become ready.
    fn intact(&self) -> Vec<usize> {
        let is_excused =
            |node: &usize| self.damage.contains_key(node) || self.incarnations[*node].is_repairable;
        (0..self.nodes.len()).filter(|node| !is_excused(node)).collect()
    }

    /// Returns the exit status of a node that has ended, and forgets its process id.
    fn reap(&mut self, node: usize) -> Option<ExitStatus> {
        let status = self.incarnations[node].process.as_mut()?.try_wait_group().ok()??;
        self.incarnations[node].process = None;
        self.incarnations[node].disk.iter_mut().for_each(Disk::on_exit);
        Some(status)
    }

    fn untraceable(&self, node: usize, error: &synod_power_loss::Error) -> Problem {
        let mut message = format!("a power loss of {} cannot be simulated: {error}", self.nodes[node].name);
        if matches!(error, synod_power_loss::Error::Untraceable { .. }) {
            message += ", or list it under `scratch` in the recipe if the node rebuilds it";
        }
        Problem::Inconclusive(message)
    }

    /// Returns the last line of a node's log, or that of a panic, which other lines usually follow.
    fn quote_log(&self, node: usize) -> String {
        let (text, _) = tail(&self.nodes[node].log, CAUSE_BYTES_MAX).unwrap_or_default();
        let panic = text.lines().rfind(|line| line.to_lowercase().contains("panic: "));
        let line = panic.or(text.trim_end().lines().next_back()).unwrap_or("no output");
        line.trim_end_matches('.').chars().take(QUOTE_CHARS_MAX).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.kill(node));
    }
}

/// Starts a process in a group of its own, which the terminal's Ctrl-C does not reach.
///
/// # Errors
/// The log cannot be opened, or the binary cannot be started.
pub fn spawn(command: &mut Command, log: Option<&Path>) -> Result<Process, Problem> {
    let started = Process::start_group(command, log);
    let program = command.get_program().display();
    started.map_err(|error| Problem::Inconclusive(format!("`{program}` cannot be started: {error}")))
}

/// Returns the end of a file, and the number of bytes before it.
///
/// # Errors
/// The file cannot be read.
pub fn tail(path: &Path, bytes_max: u64) -> io::Result<(String, u64)> {
    let mut file = File::open(path)?;
    let mut bytes = Vec::new();
    let skipped = file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(bytes_max)))?;
    file.take(bytes_max).read_to_end(&mut bytes)?;
    Ok((String::from_utf8_lossy(&bytes).into_owned(), skipped))
}

/// Copies a directory without following links. Leaves out sockets and pipes.
fn copy_all(from: &Path, to: &Path) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).create(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let from = entry.path();
        let to = to.join(entry.file_name());
        match entry.file_type()? {
            kind if kind.is_dir() => copy_all(&from, &to)?,
            kind if kind.is_file() => drop(fs::copy(from, to)?),
            kind if kind.is_symlink() => std::os::unix::fs::symlink(fs::read_link(from)?, to)?,
            _ => {}
        }
    }
    Ok(())
}
