//! Runs the members of a cluster as child processes: starts, kills and pauses them, and forwards their
//! events.

pub mod group_secret;
mod member;
mod second_cluster;

use crate::common::failure::Failure;
use crate::common::grpc;
use crate::common::http::HttpClient;
use litemap::LiteMap;
use member::{Member, State, lock, post_fault};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::Read as _;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use synod_api::monitoring::Faults;
use synod_etcd::proto::etcdserverpb::{StatusRequest, StatusResponse};
use synod_lab::{
    ActionError, HISTORY_BYTES_MAX, LiveAction, LiveCluster, LiveDescription, LiveHistory, LiveNode, LiveVerb,
};
use synod_launcher::{Process, Signal};
use synod_server::clock;
use tokio::sync::broadcast;
use tokio::task::JoinSet;

/// Number of events buffered for a slow page. A page that falls further behind misses events, and is told so.
const EVENTS_MAX: usize = 4096;
/// Time limit of an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of requests to a member that does not answer about a link.
const LINK_ATTEMPTS_MAX: u32 = 5;
/// Options of the `synod test` that the page can start. The load is low enough to follow by eye.
const ASKING: [&str; 10] =
    ["--workload", "kv", "--clients", "3", "--rate", "9", "--for", "10s", "--timeout", "1500ms"];
/// Maximum number of members of a demo, and the size of a block of ports.
pub const MEMBERS_MAX: u64 = 9;
/// First port of the first block of client ports.
const CLIENT_PORT: u16 = 23791;
/// First port of the first block of peer ports.
const PEER_PORT: u16 = 23891;
/// Ports of the other APIs: the name, the flag of `synod serve`, and the first port of the first block.
const API_PORTS: &[ApiPort] = &[
    ApiPort { name: "zookeeper", flag: "--listen-zookeeper", first: 21811 },
    ApiPort { name: "consul", flag: "--listen-consul", first: 8500 },
    ApiPort { name: "dns", flag: "--listen-dns", first: 8600 },
];
/// Number of client ports, and of peer ports, among which a demo looks for a free block.
const PORTS: u16 = 90;

struct ApiPort {
    name: &'static str,
    /// Flag of `synod serve` that opens it.
    flag: &'static str,
    /// Usual port of the first member.
    first: u16,
}

/// Choice of the members' ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ports {
    /// Fixed ports that are easy to remember, if they are free.
    Usual,
    /// Any free ports.
    Any,
}

/// A running cluster. Clones are cheap and refer to the same cluster.
#[derive(Clone)]
pub struct Supervisor {
    shared: Arc<Shared>,
}

struct Shared {
    members: Vec<Member>,
    /// Links to block, as pairs of sender and receiver.
    cuts: Mutex<LiteMap<(String, String), ()>>,
    /// The same for links whose members were told about it. The page shows these.
    reported_cuts: Mutex<LiteMap<(String, String), ()>>,
    /// Held while members are told about a link, so that the last message has the current state.
    telling: tokio::sync::Mutex<()>,
    events: broadcast::Sender<Arc<str>>,
    /// Boot clock at the start of the cluster, which is time 0 on the page.
    origin: u64,
    protocol: String,
    directory: PathBuf,
    /// The second cluster, once the page has added it.
    bank: tokio::sync::OnceCell<Supervisor>,
    /// True while the clients that the page started are running.
    asking: AtomicBool,
}

impl Supervisor {
    /// Starts `count` members with their data below `directory`, waits until a majority accepts clients, and
    /// forwards their events. Also returns the reasons why the others did not start.
    pub async fn start_majority(
        directory: &Path,
        protocol: &str,
        count: u64,
        ports: Ports,
    ) -> Result<(Supervisor, Vec<String>), String> {
        let (supervisor, absent) = Supervisor::launch("demo", directory, protocol, count, ports, &[]).await?;
        if absent.len() * 2 >= supervisor.shared.members.len() {
            return Err(absent.join("\n"));
        }
        supervisor.watch_all();
        Ok((supervisor, absent))
    }

    fn watch_all(&self) {
        for i in 0..self.shared.members.len() {
            tokio::spawn(self.clone().watch(i));
        }
    }

    /// Starts a named cluster, and waits for all members. Does not forward events, because producing them
    /// costs the members time, which would distort measurements.
    pub async fn start_unwatched(
        cluster: &str,
        directory: &Path,
        protocol: &str,
        count: u64,
        ports: Ports,
    ) -> Result<Supervisor, String> {
        let (supervisor, absent) =
            Supervisor::launch(cluster, directory, protocol, count, ports, &[]).await?;
        absent.into_iter().next().map_or(Ok(supervisor), Err)
    }

    /// Like [`Supervisor::start_unwatched`], for a further group with the secret in this file.
    pub async fn start_group(
        cluster: &str,
        directory: &Path,
        protocol: &str,
        count: u64,
        secret: &Path,
    ) -> Result<Supervisor, String> {
        let options = [format!("--group-secret-file={}", secret.display())];
        let (group, absent) =
            Supervisor::launch(cluster, directory, protocol, count, Ports::Any, &options).await?;
        absent.into_iter().next().map_or(Ok(group), Err)
    }

    /// Starts the members, and waits for them. Also returns the reasons why some did not start.
    async fn launch(
        cluster: &str,
        directory: &Path,
        protocol: &str,
        count: u64,
        ports: Ports,
        options: &[String],
    ) -> Result<(Supervisor, Vec<String>), String> {
        let blocks = choose_ports(ports, count)?;
        let clients = blocks[0].clone();
        let peers = blocks[1].clone();
        let addresses = peers.iter().zip(&clients);
        let list =
            (1..=count).zip(addresses).flat_map(|(i, (p, c))| ["--member".into(), format!("n{i}={p},{c}")]);
        let list: Vec<String> = list.collect();
        let mut members = Vec::new();
        for ((i, client), peer) in (1..=count).zip(clients).zip(peers) {
            let name = format!("n{i}");
            let data = directory.join(&name);
            fs::create_dir_all(&data).map_err(|e| format!("Cannot create {}: {e}.", data.display()))?;
            let directory = data.display().to_string();
            let fixed = ["serve", "--cluster", cluster, "--fault-injection", "--until-stdin-closes"];
            let mut arguments: Vec<String> = fixed.map(String::from).into();
            arguments.extend(["--protocol".into(), protocol.into()]);
            arguments.extend(["--name".into(), name.clone(), "--data-dir".into(), directory]);
            arguments.extend(list.iter().chain(options).cloned());
            let api_addresses: Vec<SocketAddr> =
                blocks[2..].iter().map(|block| block[members.len()]).collect();
            let flags = API_PORTS.iter().zip(&api_addresses);
            arguments.extend(flags.map(|(ApiPort { flag, .. }, address)| format!("{flag}={address}")));
            members.push(Member {
                name,
                client,
                peer,
                api_addresses,
                data,
                arguments,
                process: Mutex::default(),
            });
        }
        let shared = Shared {
            members,
            cuts: Mutex::default(),
            reported_cuts: Mutex::default(),
            telling: tokio::sync::Mutex::default(),
            events: broadcast::channel(EVENTS_MAX).0,
            origin: clock::now().0,
            protocol: protocol.into(),
            directory: directory.to_owned(),
            bank: tokio::sync::OnceCell::new(),
            asking: AtomicBool::new(false),
        };
        let supervisor = Supervisor { shared: Arc::new(shared) };
        for i in 0..supervisor.shared.members.len() {
            supervisor.spawn(i)?;
        }
        let mut waits = JoinSet::new();
        for i in 0..supervisor.shared.members.len() {
            let supervisor = supervisor.clone();
            waits.spawn(async move { supervisor.shared.members[i].wait_until_ready().await });
        }
        let mut absent = Vec::new();
        while let Some(waited) = waits.join_next().await {
            absent.extend(waited.expect("waiting does not panic").err());
            if absent.len() * 2 >= supervisor.shared.members.len() {
                // Without a majority, the others are never ready.
                break;
            }
        }
        Ok((supervisor, absent))
    }

    /// Client endpoints of the members.
    pub fn endpoints(&self) -> Vec<String> {
        self.shared.members.iter().map(|m| m.client.to_string()).collect()
    }

    /// Names of the other APIs, each with the addresses of all members, separated by commas.
    pub fn api_endpoints(&self) -> Vec<(&'static str, String)> {
        let all =
            |i: usize| self.shared.members.iter().map(|m| m.api_addresses[i].to_string()).collect::<Vec<_>>();
        API_PORTS.iter().enumerate().map(|(i, port)| (port.name, all(i).join(","))).collect()
    }

    /// Names of the members, in the order of [`Supervisor::endpoints`].
    pub fn names(&self) -> Vec<String> {
        self.shared.members.iter().map(|m| m.name.clone()).collect()
    }

    /// Process ids of the running members.
    pub fn pids(&self) -> Vec<u32> {
        self.shared.members.iter().filter_map(|m| m.process().pid).collect()
    }

    /// Name of the first member that claims to be the leader. Waits for the end of an election.
    pub async fn leader(&self) -> Result<String, Failure> {
        let begun = Instant::now();
        loop {
            if let Some(name) = self.leader_now().await {
                return Ok(name);
            }
            if begun.elapsed() > LEADER_TIMEOUT {
                return Err(Failure::Unreachable("No member is the leader.".into()));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn leader_now(&self) -> Option<String> {
        for member in &self.shared.members {
            let status: Result<StatusResponse, _> = grpc::call(
                &[member.client.to_string()],
                Duration::from_secs(1),
                "/etcdserverpb.Maintenance/Status",
                &StatusRequest::default(),
            )
            .await;
            if let Ok(status) = status
                && status.leader == status.header.unwrap_or_default().member_id
            {
                return Some(member.name.clone());
            }
        }
        None
    }

    /// Applies an action, such as a fault, to one member.
    pub fn act_on(&self, name: &str, verb: LiveVerb) -> Result<(), String> {
        self.apply(&LiveAction { verb, node: Some(name.into()), peer: None })
    }

    fn apply(&self, action: &LiveAction) -> Result<(), String> {
        use rustix::process::Signal;
        if action.verb == LiveVerb::Heal && action.node.is_none() {
            // Each link is there in both directions.
            let cuts: Vec<_> = lock(&self.shared.cuts).keys().filter(|(a, b)| a < b).cloned().collect();
            for (a, b) in cuts {
                self.set_link(self.position(Some(&a))?, self.position(Some(&b))?, false);
            }
            return Ok(());
        }
        match action.verb {
            LiveVerb::Ask => return self.ask(),
            LiveVerb::AddBank => {
                self.add_bank();
                return Ok(());
            }
            _ => {}
        }
        let i = self.position(action.node.as_ref())?;
        let member = &self.shared.members[i];
        match action.verb {
            LiveVerb::Ask | LiveVerb::AddBank => unreachable!("these have no target member"),
            LiveVerb::FlipBit => self.flip_bit(i),
            LiveVerb::Kill => {
                member.signal(Signal::KILL)?;
                member.process().killed = true;
                self.emit_fault("crash", &member.name, None);
                Ok(())
            }
            LiveVerb::Start => {
                // A killed process takes a moment to end. It is restarted after that.
                let mut process = member.process();
                if process.killed && process.pid.is_some() {
                    process.again = true;
                } else {
                    drop(process);
                    self.spawn(i)?;
                }
                self.emit_fault("restart", &member.name, None);
                Ok(())
            }
            LiveVerb::Stop => {
                member.signal(Signal::STOP)?;
                member.process().stopped = true;
                self.emit_process(member);
                self.emit_fault("pause", &member.name, None);
                Ok(())
            }
            LiveVerb::Cont => {
                member.signal(Signal::CONT)?;
                member.process().stopped = false;
                self.emit_process(member);
                self.emit_fault("resume", &member.name, None);
                Ok(())
            }
            LiveVerb::Cut | LiveVerb::Heal => {
                let other = self.position(action.peer.as_ref())?;
                if other == i {
                    return Err("A link connects two different members.".into());
                }
                self.set_link(i, other, action.verb == LiveVerb::Cut);
                Ok(())
            }
        }
    }

    /// Stops all members: first with SIGTERM, after 3 s with SIGKILL.
    pub async fn stop(&self) {
        if let Some(bank) = self.shared.bank.get() {
            Box::pin(bank.stop()).await;
        }
        for member in &self.shared.members {
            // A paused process cannot handle SIGTERM.
            let _ = member.signal(Signal::CONT);
            let _ = member.signal(Signal::TERM);
        }
        for _ in 0..60 {
            if self.pids().is_empty() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        for member in &self.shared.members {
            let _ = member.signal(Signal::KILL);
        }
    }

    /// Starts clients in a process of their own: `synod test`, which records a history.
    fn ask(&self) -> Result<(), String> {
        if self.shared.asking.swap(true, Ordering::SeqCst) {
            return Err("The clients are running already. Wait until they have finished.".into());
        }
        let begun = self.start_asking();
        if begun.is_err() {
            self.shared.asking.store(false, Ordering::SeqCst);
        }
        begun
    }

    /// Returns the history file of the clients that the page starts.
    fn history_file(&self) -> PathBuf {
        self.shared.directory.join("asked.jsonl")
    }

    fn start_asking(&self) -> Result<(), String> {
        let program = std::env::current_exe().map_err(|e| format!("Cannot find this program: {e}."))?;
        // Creates the file now: without it, the page would assume that no clients run.
        File::create(self.history_file()).map_err(|e| format!("Cannot create the history file: {e}."))?;
        let mut command = Command::new(program);
        command.arg("test").args(ASKING).args(["--endpoints", &self.endpoints().join(",")]);
        command.arg("--html").arg(self.history_file().with_extension("html"));
        let mut child = Process::start(command.arg("--history").arg(self.history_file()), None)
            .map_err(|e| format!("Cannot start the clients: {e}."))?;
        self.emit(json!({"k": "note", "text": "the clients start"}));
        let supervisor = self.clone();
        tokio::spawn(async move {
            let _ = child.ended().await;
            supervisor.shared.asking.store(false, Ordering::SeqCst);
            supervisor.emit(json!({"k": "note", "text": "the clients have finished"}));
        });
        Ok(())
    }

    fn spawn(&self, i: usize) -> Result<(), String> {
        let member = &self.shared.members[i];
        let mut process = member.process();
        if process.pid.is_some() {
            return Err(format!("{} is running already.", member.name));
        }
        let log = member.data.join("member.log");
        let program = std::env::current_exe().map_err(|e| format!("Cannot find this program: {e}."))?;
        let mut command = Command::new(program);
        // These members are on loopback. The variables of another cluster must not turn TLS on.
        for (variable, _) in std::env::vars_os().filter(|(name, _)| is_tls_variable(&name.to_string_lossy()))
        {
            command.env_remove(variable);
        }
        let child = Process::start(command.args(&member.arguments), Some(&log))
            .map_err(|e| format!("Cannot start {}: {e}.", member.name))?;
        *process = State { pid: Some(child.id()), ..State::default() };
        drop(process);
        self.emit_process(member);
        tokio::spawn(self.clone().reap(i, child));
        Ok(())
    }

    /// Waits for the end of a process, and restarts it if that was requested.
    async fn reap(self, i: usize, mut child: Process) {
        let status = child.ended().await;
        let member = &self.shared.members[i];
        let again = std::mem::take(&mut *member.process()).again;
        self.emit_process(member);
        if let Ok(status) = status {
            self.emit(
                json!({"k": "note", "n": member.name, "text": format!("{} ended: {status}", member.name)}),
            );
        }
        if again && let Err(why) = self.spawn(i) {
            self.emit(json!({"k": "note", "n": member.name, "text": why}));
        }
    }

    /// Forwards a member's events until this program ends. Reconnects after errors.
    async fn watch(self, i: usize) {
        loop {
            let _ = self.pass_events_on(i).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn pass_events_on(&self, i: usize) -> Result<(), String> {
        let member = &self.shared.members[i];
        let mut lines =
            HttpClient::new(&member.client.to_string()).lines("/events").await.map_err(|e| e.to_string())?;
        if lines.status == http::StatusCode::UNAUTHORIZED {
            let text = "authentication is enabled, and the page has no login: see `synod auth disable`";
            self.emit(json!({"k": "note", "n": member.name, "text": text}));
            // Each attempt is a line in the member's audit log.
            tokio::time::sleep(Duration::from_secs(10)).await;
        }
        while let Some(line) = lines.next_line().await.map_err(|e| e.to_string())? {
            let Some(Ok(mut event)) = line.strip_prefix("data:").map(serde_json::from_str::<Value>) else {
                continue;
            };
            for field in ["t", "at"] {
                if let Some(t) = event[field].as_u64() {
                    event[field] = t.saturating_sub(self.shared.origin).into();
                }
            }
            if let Some(state) = event["s"].as_object_mut() {
                for field in ["deadline", "deadlineFrom"] {
                    if let Some(t) = state.get(field).and_then(Value::as_u64) {
                        state.insert(field.into(), t.saturating_sub(self.shared.origin).into());
                    }
                }
            }
            let _ = self.shared.events.send(event.to_string().into());
        }
        Ok(())
    }

    fn emit(&self, mut event: Value) {
        event["t"] = self.now().into();
        // Without a page there is no receiver, which is not an error.
        let _ = self.shared.events.send(event.to_string().into());
    }

    fn emit_process(&self, member: &Member) {
        let process = member.process();
        let event = json!({"k": "process", "n": member.name, "pid": process.pid,
            "running": process.pid.is_some(), "stopped": process.stopped});
        drop(process);
        self.emit(event);
    }

    fn emit_fault(&self, what: &str, a: &str, b: Option<&str>) {
        // Sent under the lock, so that the last event of two concurrent actions has the cuts of both.
        let reported = lock(&self.shared.reported_cuts);
        let cuts: Vec<_> = reported.keys().cloned().collect();
        let text = [what, a, b.unwrap_or_default()].join(" ");
        self.emit(json!({"k": "fault", "what": what, "a": a, "b": b, "text": text.trim_end(), "cuts": cuts}));
    }

    fn now(&self) -> u64 {
        clock::now().0.saturating_sub(self.shared.origin)
    }

    fn position(&self, name: Option<&String>) -> Result<usize, String> {
        let name = name.ok_or("The action needs a node.")?;
        let found = self.shared.members.iter().position(|m| m.name == *name);
        found.ok_or_else(|| format!("There is no member {name}."))
    }

    /// Tells a member to flip a bit on its disk. Asks only once, because each request flips another bit.
    fn flip_bit(&self, i: usize) -> Result<(), String> {
        let member = &self.shared.members[i];
        if !member.can_answer() {
            return Err(format!("{} is down or paused. Start or resume it first.", member.name));
        }
        let supervisor = self.clone();
        tokio::spawn(async move {
            let member = &supervisor.shared.members[i];
            if let Err(why) = post_fault(member.client, &Faults { flip_bit: true, ..Faults::default() }).await
            {
                let text = format!("{} has not confirmed the flipped bit: {why}", member.name);
                supervisor.emit(json!({"k": "note", "text": text}));
            }
        });
        Ok(())
    }

    /// Blocks or heals the link between two members, in both directions. The page hears of it once both
    /// members were told.
    fn set_link(&self, a: usize, b: usize, cut: bool) {
        let [one, other] = [a, b].map(|i| self.shared.members[i].name.clone());
        let pairs = [(one.clone(), other.clone()), (other.clone(), one.clone())];
        for pair in pairs.clone() {
            set(&self.shared.cuts, pair, cut);
        }
        let supervisor = self.clone();
        tokio::spawn(async move {
            let _telling = supervisor.shared.telling.lock().await;
            for (at, pair) in [a, b].into_iter().zip(pairs) {
                let cut = lock(&supervisor.shared.cuts).contains_key(&pair);
                supervisor.tell_member(at, &pair.1, cut).await;
                set(&supervisor.shared.reported_cuts, pair, cut);
            }
            supervisor.emit_fault(if cut { "cut" } else { "heal" }, &one, Some(&other));
        });
    }

    /// Tells a member to block or heal its link to another one. Asks again if a busy member does not answer.
    async fn tell_member(&self, at: usize, other: &str, cut: bool) {
        let member = &self.shared.members[at];
        let verb = if cut { "block" } else { "unblock" };
        let faults = match cut {
            true => Faults { block: vec![other.to_owned()], ..Faults::default() },
            false => Faults { unblock: vec![other.to_owned()], ..Faults::default() },
        };
        let mut attempts = 0;
        while let Err(why) = post_fault(member.client, &faults).await {
            attempts += 1;
            if attempts == LINK_ATTEMPTS_MAX || !member.can_answer() {
                let text = format!("{} cannot {verb} the link to {other}: {why}", member.name);
                return self.emit(json!({"k": "note", "n": member.name, "text": text}));
            }
        }
    }
}

/// True for the environment variables with which `synod serve` finds or checks certificates and secrets.
pub fn is_tls_variable(name: &str) -> bool {
    name.starts_with("SYNOD_")
        && (name.ends_with("_FILE") || ["_CERT_", "_CIPHER_", "_TLS"].iter().any(|part| name.contains(part)))
}

/// Adds a link to a set, or removes it.
fn set(links: &Mutex<LiteMap<(String, String), ()>>, link: (String, String), cut: bool) {
    let mut links = lock(links);
    if cut {
        links.insert(link, ());
    } else {
        links.remove(&link);
    }
}

impl LiveCluster for Supervisor {
    fn describe(&self) -> LiveDescription {
        let node = |member: &Member| {
            let process = member.process();
            LiveNode {
                name: member.name.clone(),
                pid: process.pid,
                stopped: process.stopped,
                client: member.client.to_string(),
                peer: member.peer.to_string(),
                data: member.data.display().to_string(),
            }
        };
        LiveDescription {
            protocol: self.shared.protocol.clone(),
            nodes: self.shared.members.iter().map(node).collect(),
            actions: vec![
                LiveVerb::Kill,
                LiveVerb::Stop,
                LiveVerb::Cont,
                LiveVerb::Start,
                LiveVerb::Cut,
                LiveVerb::Heal,
                LiveVerb::FlipBit,
                LiveVerb::Ask,
                LiveVerb::AddBank,
            ],
            note: None,
            t: self.now(),
        }
    }

    fn subscribe(&self) -> broadcast::Receiver<Arc<str>> {
        self.shared.events.subscribe()
    }

    fn act(&self, action: &LiveAction) -> Result<(), ActionError> {
        self.apply(action).map_err(ActionError)
    }

    fn history(&self) -> Option<LiveHistory> {
        let growing = self.shared.asking.load(Ordering::SeqCst);
        let file = File::open(self.history_file()).ok()?;
        let mut text = Vec::new();
        file.take(HISTORY_BYTES_MAX as u64).read_to_end(&mut text).ok()?;
        Some(LiveHistory { text, growing })
    }
}

/// Returns `count` loopback addresses with consecutive ports, from the first block whose ports are all free.
///
/// The blocks are the same for all demos. So a cluster never gets the port of another cluster's member that
/// is down, unless all members of that cluster are down.
fn free_ports(first: u16, count: u64) -> Result<Vec<SocketAddr>, String> {
    let free = |start: u16| {
        // All listeners of a block stay open until it is complete.
        let listeners =
            (start..start + MEMBERS_MAX as u16).map(|port| TcpListener::bind(("127.0.0.1", port)));
        let listeners: Vec<TcpListener> = listeners.collect::<Result<_, _>>().ok()?;
        let addresses = listeners.iter().take(count as usize).map(|listener| listener.local_addr().ok());
        addresses.collect::<Option<Vec<SocketAddr>>>()
    };
    (first..first + PORTS).step_by(MEMBERS_MAX as usize).find_map(free).ok_or_else(|| {
        let last = first + PORTS - 1;
        format!(
            "There are no {MEMBERS_MAX} consecutive free ports from {first} to {last}. Stop the other demos."
        )
    })
}

/// Returns the members' addresses for clients, for peers, and for each of [`API_PORTS`].
fn choose_ports(ports: Ports, count: u64) -> Result<Vec<Vec<SocketAddr>>, String> {
    let firsts = [CLIENT_PORT, PEER_PORT].into_iter().chain(API_PORTS.iter().map(|port| port.first));
    if ports == Ports::Usual {
        return firsts.map(|first| free_ports(first, count)).collect();
    }
    let all = synod_server::local_addresses(firsts.count() * count as usize).map_err(|e| e.to_string())?;
    Ok(all.chunks(count as usize).map(<[_]>::to_vec).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_cluster_does_not_take_the_port_of_a_member_that_is_down() {
        // The members of another cluster use the first three ports of a block, and the first one is down.
        let block = free_ports(24_001, 3).expect("free ports");
        let _others = [block[1], block[2]].map(|address| TcpListener::bind(address).expect("it is free"));
        let taken = free_ports(block[0].port(), 1).expect("a free port");
        assert!(taken[0].port() >= block[0].port() + MEMBERS_MAX as u16, "{taken:?}");
    }
}
