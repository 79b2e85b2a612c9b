//! Members as separate processes, which can be killed and paused.
//!
//! Each process is the test binary itself. An environment variable makes it run the test `be_a_member` as a
//! member.

use super::*;
use std::process::{Command, Output};
use synod_launcher::{Process, Signal};

const ROLE: &str = "SYNOD_TEST_MEMBER";

/// Runs a member if the environment variable is set. Otherwise does nothing.
pub fn be_a_member() {
    let Ok(role) = std::env::var(ROLE) else { return };
    let mut parts = role.split(' ');
    let mut part = || parts.next().expect("a cluster, a protocol, a name and a directory").to_owned();
    let cluster = part();
    let protocol = part();
    let name = part();
    let data_dir = part().into();
    let members = parts.map(|member| member.parse().expect("a member")).collect();
    let config = Config {
        cluster,
        protocol,
        name,
        data_dir,
        members,
        segment_size: 1 << 20,
        workers: workers(),
        ..Config::default()
    };
    match Server::start(config).and_then(Server::wait) {
        Ok(()) => {}
        Err(error) => {
            eprintln!("{error}");
            std::process::exit(1);
        }
    }
}

pub struct Processes {
    /// First, so that the members end before their directory is removed.
    pub children: Vec<Option<Process>>,
    pub directory: tempfile::TempDir,
    pub configs: Vec<Config>,
}

impl Processes {
    pub fn start(protocol: &str, count: usize) -> Processes {
        Processes::named(&Config::default().cluster, protocol, count)
    }

    /// Starts a cluster with this name.
    pub fn named(cluster: &str, protocol: &str, count: usize) -> Processes {
        let directory = tempfile::tempdir().expect("a directory");
        let mut configs = configs(directory.path(), count);
        for config in &mut configs {
            (config.cluster, config.protocol) = (cluster.to_owned(), protocol.to_owned());
        }
        let children = (0..count).map(|_| None).collect();
        let mut processes = Processes { directory, configs, children };
        processes.heal();
        processes
    }

    /// Runs a member that is expected to end by itself.
    pub fn run(&self, i: usize) -> Output {
        self.command(i).output().expect("a process")
    }

    fn command(&self, i: usize) -> Command {
        let config = &self.configs[i];
        let members: Vec<String> = config
            .members
            .iter()
            .map(|member| {
                format!("{}={},{}", member.name, member.peers, member.clients.as_deref().expect("one"))
            })
            .collect();
        let Config { cluster, protocol, name, data_dir, .. } = config;
        let role = format!("{cluster} {protocol} {name} {} {}", data_dir.display(), members.join(" "));
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command.args(["--exact", "be_a_member", "--nocapture"]).env(ROLE, role);
        command
    }

    pub fn up(&mut self, i: usize) {
        let child = Process::start(&mut self.command(i), None);
        self.children[i] = Some(child.expect("a process"));
    }

    pub fn kill(&mut self, i: usize) {
        drop(self.children[i].take().expect("it runs"));
    }

    /// Returns the indices of the running members.
    pub fn running(&self) -> Vec<usize> {
        (0..self.children.len()).filter(|i| self.children[*i].is_some()).collect()
    }

    /// Returns the leader of the running members.
    pub fn lead(&self) -> usize {
        self.leader(&self.running())
    }

    pub fn kill_all(&mut self) {
        // Kills all members before it waits for any of them.
        for child in self.children.iter().flatten() {
            child.signal(Signal::KILL).expect("killed");
        }
        self.running().into_iter().for_each(|i| self.kill(i));
    }

    /// Starts the members that do not run.
    pub fn heal(&mut self) {
        for i in 0..self.children.len() {
            if self.children[i].is_none() {
                self.up(i);
            }
        }
    }

    pub fn endpoints(&self) -> Vec<String> {
        (0..self.configs.len()).map(|i| self.endpoint(i)).collect()
    }

    pub fn signal(&self, i: usize, signal: Signal) {
        self.children[i].as_ref().expect("it runs").signal(signal).expect("signalled");
    }

    pub fn endpoint(&self, i: usize) -> String {
        self.configs[i].client_address().to_owned()
    }

    pub fn leader(&self, among: &[usize]) -> usize {
        let name = until("a leader among the running", || {
            let names: Vec<String> = among.iter().filter_map(|i| leader_name(&self.endpoint(*i))).collect();
            let first = names.first()?.clone();
            let runs = among.iter().any(|i| self.configs[*i].name == first);
            (names.len() == among.len() && names.iter().all(|name| *name == first) && runs).then_some(first)
        });
        self.configs.iter().position(|config| config.name == name).expect("a member")
    }
}
