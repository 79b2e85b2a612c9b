//! The nodes of a target: their addresses, files and processes.

use super::proxy::{Network, Source};
use super::targets::{Fault, Target};
use super::wait::{BACKOFF, eventually};
use super::workload::Endpoint;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::rc::Rc;
use std::time::{Duration, Instant};
use synod_launcher::{Process, Signal};
use synod_server::local_addresses;
use tokio::net::TcpListener;
use tokio::time::timeout;

/// Time limit for a node to be ready, and for each step of its repair. After it, the run is inconclusive.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit of the command that fills a data directory. After it, the node does not start.
const INIT_TIMEOUT: Duration = Duration::from_secs(300);
/// Time limit of one check of readiness. After it, the check is repeated.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit of a request that is not part of the workload.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the nodes to stop at the end. After it, they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum length in bytes of the end of a log in a message.
const QUOTE_BYTES_MAX: u64 = 400;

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

pub struct Node {
    /// `n1`, `n2` and so on.
    pub name: String,
    /// Address on which the node listens for clients.
    pub client: SocketAddr,
    /// Address on which the node listens for peers.
    pub peer: SocketAddr,
    /// An additional address on which the node may listen, such as that of a second API.
    pub extra: SocketAddr,
    /// Proxies at which this node reaches each node, including itself.
    pub peers: Vec<SocketAddr>,
    pub data: PathBuf,
    pub log: PathBuf,
    /// Arguments with which a replaced node joins the cluster.
    pub joining: Vec<String>,
    process: Option<Process>,
}

impl Node {
    /// Returns this node's settings in a cluster of only these nodes.
    pub fn among(&self, nodes: std::ops::Range<usize>) -> Node {
        let name = self.name.clone();
        let data = self.data.clone();
        let log = self.log.clone();
        Node {
            name,
            data,
            log,
            peers: self.peers[nodes].to_vec(),
            joining: Vec::new(),
            process: None,
            ..*self
        }
    }
}

/// Dropping a cluster kills its processes.
pub struct Cluster {
    pub target: Rc<dyn Target>,
    pub nodes: Vec<Node>,
    /// The nodes, as the workload's clients reach them.
    pub endpoints: Vec<Endpoint>,
    pub network: Network,
    /// The user's arguments for each node.
    arguments: Vec<String>,
}

impl Cluster {
    /// Chooses the addresses and starts the proxies. The nodes' data will be below `directory/data`.
    pub async fn new(
        target: Rc<dyn Target>,
        count: usize,
        directory: &Path,
        arguments: &[String],
    ) -> io::Result<Cluster> {
        fs::create_dir(directory.join("data"))?;
        let addresses = local_addresses(3 * count)?;
        let nodes = addresses.chunks(3).zip(1..).map(|(own, number)| Node {
            name: format!("n{number}"),
            client: own[0],
            peer: own[1],
            extra: own[2],
            peers: Vec::new(),
            data: directory.join(format!("data/n{number}")),
            log: directory.join(format!("n{number}.log")),
            joining: Vec::new(),
            process: None,
        });
        let nodes = nodes.collect();
        let arguments = arguments.to_vec();
        let mut cluster =
            Cluster { target, nodes, endpoints: Vec::new(), network: Network::default(), arguments };
        cluster.connect().await?;
        Ok(cluster)
    }

    async fn connect(&mut self) -> io::Result<()> {
        let count = self.nodes.len();
        let common = local_addresses(count)?;
        let signature = |(node, proxy): (&Node, &SocketAddr)| self.target.signature(&node.name, *proxy);
        let signatures: Option<Rc<[Vec<u8>]>> = self.nodes.iter().zip(&common).map(signature).collect();
        for from in 0..count {
            let (proxies, source) = match &signatures {
                Some(signatures) => (common.clone(), Source::Signed(signatures.clone())),
                None => (local_addresses(count)?, Source::Node(from)),
            };
            for (to, proxy) in proxies.iter().enumerate().filter(|_| from == 0 || signatures.is_none()) {
                self.network.forward(
                    TcpListener::bind(proxy).await?,
                    source.clone(),
                    to,
                    self.nodes[to].peer,
                );
            }
            self.nodes[from].peers = proxies;
        }
        for node in &self.nodes {
            let listener = self.target.workload_address(node);
            let mut address = listener;
            // A single node has no peers, so the faults of the network are between it and its clients.
            if count == 1 {
                address = local_addresses(1)?[0];
                self.network.forward(TcpListener::bind(address).await?, Source::Clients, 0, listener);
            }
            self.endpoints.push(Endpoint { name: node.name.clone(), address: self.target.endpoint(address) });
        }
        Ok(())
    }

    /// Creates the data directories, starts all nodes, and waits for them.
    pub async fn bootstrap(&mut self) -> Result<(), Problem> {
        for node in 0..self.nodes.len() {
            self.reset_data(node).await?;
        }
        (0..self.nodes.len()).try_for_each(|node| self.start(node))?;
        self.settle().await
    }

    /// Gives a stopped node a new data directory.
    pub async fn reset_data(&self, node: usize) -> Result<(), Problem> {
        let Node { name, data, log, .. } = &self.nodes[node];
        if data.exists() {
            fs::remove_dir_all(data)?;
        }
        fs::DirBuilder::new().mode(0o700).create(data)?;
        let Some(mut command) = self.target.init(&self.nodes, node)? else { return Ok(()) };
        match timeout(INIT_TIMEOUT, spawn(&mut command, Some(log))?.ended()).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            _ => Err(Problem::Inconclusive(format!("{name} was not initialised: {}", self.last_line(node)))),
        }
    }

    /// Returns the command that starts a node.
    pub fn command(&self, node: usize) -> Command {
        let mut command = self.target.command(&self.nodes, node);
        command.args(&self.nodes[node].joining).args(&self.arguments);
        command
    }

    pub fn start(&mut self, node: usize) -> Result<(), Problem> {
        self.nodes[node].process = Some(spawn(&mut self.command(node), Some(&self.nodes[node].log))?);
        Ok(())
    }

    /// Kills a node, and waits for its end. Does nothing if it does not run.
    pub fn kill(&mut self, node: usize) {
        self.signal(node, Signal::KILL);
        self.nodes[node].process = None;
    }

    /// Sends `KILL`, `STOP` or `CONT` to all processes of a node.
    pub fn signal(&self, node: usize, signal: Signal) {
        // Ignore the error: the process has ended, which `check_alive` reports.
        self.nodes[node].process.iter().for_each(|process| drop(process.signal_tree(signal)));
    }

    /// Fails if a node has ended by itself.
    pub fn check_alive(&mut self) -> Result<(), Problem> {
        let ended = (0..self.nodes.len()).find_map(|node| Some((node, self.reap(node)?)));
        ended.map_or(Ok(()), |(node, status)| Err(self.crashed(node, status)))
    }

    /// Waits until all nodes are ready.
    pub async fn settle(&mut self) -> Result<(), Problem> {
        for node in 0..self.nodes.len() {
            if let Some(status) = self.ready_or_ended(node).await? {
                return Err(self.crashed(node, status));
            }
        }
        Ok(())
    }

    /// Waits until a node is ready. Returns its exit status if it ends instead.
    pub async fn ready_or_ended(&mut self, node: usize) -> Result<Option<ExitStatus>, Problem> {
        let begun = Instant::now();
        while begun.elapsed() < SETTLE_TIMEOUT {
            let is_ready = timeout(READY_TIMEOUT, self.target.is_ready(&self.nodes, node)).await == Ok(true);
            match (0..self.nodes.len()).find_map(|any| Some((any, self.reap(any)?))) {
                Some((ended, status)) if ended == node => return Ok(Some(status)),
                Some((ended, status)) => return Err(self.crashed(ended, status)),
                None if is_ready => return Ok(None),
                None => tokio::time::sleep(BACKOFF).await,
            }
        }
        let name = &self.nodes[node].name;
        let last = self.last_line(node);
        Err(Problem::Inconclusive(format!("{name} was not ready within {SETTLE_TIMEOUT:?}: {last}")))
    }

    /// Returns the violation of a node that has ended by itself.
    pub fn crashed(&self, node: usize, status: ExitStatus) -> Problem {
        let name = &self.nodes[node].name;
        Problem::Violation(format!("{name} ended by itself with {status}: {}", self.last_line(node)))
    }

    /// Restarts a node, and returns a copy of its data from before the restart.
    pub async fn copy_data(&mut self, node: usize) -> Result<PathBuf, Problem> {
        self.kill(node);
        let copy = self.nodes[node].data.with_extension("copy");
        copy_all(&self.nodes[node].data, &copy)?;
        self.start(node)?;
        self.settle().await?;
        Ok(copy)
    }

    /// Kills a node, and damages its data as [`Fault::LostDisk`] or [`Fault::OlderCopy`] says.
    pub async fn lose_data(&mut self, node: usize, fault: Fault) -> Result<(), Problem> {
        if fault == Fault::LostDisk {
            self.kill(node);
            return self.reset_data(node).await;
        }
        let copy = self.copy_data(node).await?;
        // The node accepts writes, which the copy lacks.
        tokio::time::sleep(Duration::from_millis(500)).await;
        self.kill(node);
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
        for process in self.nodes.iter().filter_map(|node| node.process.as_ref()) {
            // Ignore errors: the process has ended.
            let _ = process.signal_tree(Signal::CONT).and_then(|()| process.signal(signal));
        }
        let have_ended = async || {
            (0..self.nodes.len()).all(|node| self.nodes[node].process.is_none() || self.reap(node).is_some())
        };
        eventually(STOP_TIMEOUT, have_ended).await;
    }

    /// Returns the exit status of a node that has ended, and forgets its process id.
    fn reap(&mut self, node: usize) -> Option<ExitStatus> {
        let status = self.nodes[node].process.as_mut()?.try_wait_group().ok()??;
        self.nodes[node].process = None;
        Some(status)
    }

    fn last_line(&self, node: usize) -> String {
        let (text, _) = tail(&self.nodes[node].log, QUOTE_BYTES_MAX).unwrap_or_default();
        text.trim_end().lines().last().unwrap_or("no output").trim_end_matches('.').to_owned()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.kill(node));
    }
}

/// Starts a process in a group of its own, which the terminal's Ctrl-C does not reach.
pub fn spawn(command: &mut Command, log: Option<&Path>) -> Result<Process, Problem> {
    let started = Process::start_group(command, log);
    let program = command.get_program().display();
    started.map_err(|error| Problem::Inconclusive(format!("`{program}` cannot be started: {error}")))
}

/// Returns the end of a file, and the number of bytes before it.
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
