//! The commands for ZooKeeper's protocol, and the comparison with a real ZooKeeper.
//!
//! `CLASSPATH` selects another release than Debian's.

mod differential;
mod import;
mod limits;

use crate::support::{TIMEOUT, again_if_idle};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use synod::common::runtime::block_on;
use synod::common::zookeeper::Session;
use synod_launcher::Process;
use synod_server::local_addresses;
use synod_zookeeper::protocol::{Create, Request, Response};

const DEBIAN_JAR: &str = "/usr/share/java/zookeeper.jar";

/// A single server.
struct Server {
    _process: Process,
    /// Address for ZooKeeper's clients.
    address: String,
    /// Address of Synod's own API.
    endpoint: String,
    folder: tempfile::TempDir,
}

impl Server {
    fn synod() -> Server {
        Server::synod_with("")
    }

    /// Starts a member with these lines in its configuration file.
    fn synod_with(options: &str) -> Server {
        Server::start(|folder, [address, endpoint, peers]| {
            let mut command = Command::new(env!("CARGO_BIN_EXE_synod"));
            command.args(["serve", "--until-stdin-closes", "--name", "n1", "--listen-zookeeper", address]);
            command.arg(format!("--member=n1={peers},{endpoint}")).current_dir(folder);
            // A busy machine must not end the only leader's term, a request or a session.
            let settings = folder.join("synod.toml");
            let times = "election-timeout = '5s'\nrequest-timeout = '120s'\nresponse-timeout = '1h'\n\
                         zookeeper.session-timeout-min = '1h'\nzookeeper.session-timeout-max = '1h'";
            std::fs::write(&settings, format!("{times}\n{options}")).expect("written");
            command.arg("--config").arg(settings);
            command
        })
    }

    fn zookeeper() -> Server {
        if !Path::new(DEBIAN_JAR).exists() && std::env::var_os("CLASSPATH").is_none() {
            synod_testkit::not_installed("ZooKeeper");
        }
        Server::start(|folder, [address, ..]| {
            let (host, port) = address.split_once(':').expect("an address");
            // Sessions get no pings, and must outlast an import on a busy machine.
            let settings = "admin.enableServer=false\nextendedTypesEnabled=true\nforceSync=no\n\
                            preAllocSize=1024\nminSessionTimeout=600000\nmaxSessionTimeout=600000";
            let own = format!("dataDir={}\nclientPortAddress={host}\nclientPort={port}", folder.display());
            std::fs::write(folder.join("zoo.cfg"), format!("{settings}\n{own}\n")).expect("written");
            let mut command = java("org.apache.zookeeper.server.ZooKeeperServerMain");
            command.arg(folder.join("zoo.cfg"));
            command
        })
    }

    fn start(command: impl Fn(&Path, &[String; 3]) -> Command) -> Server {
        let folder = tempfile::tempdir().expect("a directory");
        let ports = local_addresses(3).expect("ports");
        let ports = [0, 1, 2].map(|at| ports[at].to_string());
        let log = folder.path().join("log");
        let process =
            Process::start_group(&mut command(folder.path(), &ports), Some(&log)).expect("it starts");
        let [address, endpoint, _] = ports;
        Server { _process: process, address, endpoint, folder }
    }

    async fn session(&self) -> Session {
        let session = try_session(&self.address).await;
        session.unwrap_or_else(|| panic!("{:?}", std::fs::read_to_string(self.folder.path().join("log"))))
    }

    /// Runs `synod` against this server. Returns its exit code and all its output.
    fn run(&self, arguments: &str) -> (i32, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_synod"));
        command
            .args(arguments.split(' '))
            .env("SYNOD_ENDPOINTS", &self.endpoint)
            .env("TMPDIR", self.folder.path());
        let output = command.env("PASSWORD", "secret").output().expect("it runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (output.status.code().expect("an exit code"), text)
    }
}

/// Opens a session as soon as the server has started.
pub(crate) async fn try_session(address: &str) -> Option<Session> {
    let begun = Instant::now();
    while begun.elapsed() < TIMEOUT {
        // ZooKeeper may never answer a connection that it has accepted during its start.
        if let Ok(Ok(session)) = tokio::time::timeout(TIMEOUT / 20, Session::open(address, TIMEOUT)).await {
            return Some(session);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    None
}

fn java(class: &str) -> Command {
    let mut command = Command::new("java");
    command.env("CLASSPATH", std::env::var_os("CLASSPATH").unwrap_or(DEBIAN_JAR.into()));
    command.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", class]);
    command
}

pub(crate) fn create(path: &str, flags: i32) -> Request {
    Request::Create(Create::new(path, path.to_owned().into(), flags))
}

pub(crate) fn login(user: &str) -> Request {
    Request::Auth { scheme: "digest".into(), credential: format!("{user}:secret").into() }
}

pub(crate) async fn ok(session: &mut Session, request: Request) -> Response {
    session
        .call(request.clone())
        .await
        .unwrap_or_else(|why| panic!("operation {}: {why}", request.opcode()))
        .unwrap_or_else(|error| panic!("{request:?}: {error}"))
}

async fn assert_empty(server: &Server) {
    let list = Request::GetChildren { path: "/".into(), watch: false, with_stat: false };
    assert_eq!(
        ok(&mut server.session().await, list).await,
        Response::Children(vec!["zookeeper".into()], None)
    );
}

#[test]
fn a_benchmark_and_each_workload_succeed_and_leave_no_nodes() {
    let server = Server::synod();
    block_on(assert_empty(&server));
    let bench = "bench --api zookeeper --clients 2 --outstanding 3 --reads 50 --warmup 0s";
    let tests = ["append", "register", "bank", "sequential"]
        .map(|name| format!("test synod --workload zookeeper-{name}"));
    for command in tests.iter().map(String::as_str).chain([bench]) {
        let seconds = std::cell::Cell::new(1);
        let run = || {
            let seconds = seconds.replace(2 * seconds.get());
            server.run(&format!("{command} --for {seconds}s --endpoints {}", server.address))
        };
        let (code, output) = again_if_idle(run, |(code, _)| *code > 1);
        assert!(code == 0 && !output.contains("error code"), "{command}: {output}");
    }
    block_on(assert_empty(&server));
}

#[test]
fn sasl_is_enabled_for_one_password_of_one_user() {
    let server = Server::synod_with("zookeeper.allow-anonymous = true");
    let run = |arguments: &str| {
        let (code, output) = server.run(&format!("{arguments} --user root:secret --timeout 60s"));
        assert_eq!(code, 0, "{arguments}: {output}");
    };
    let log_in = async |user, password| {
        let mut session = server.session().await;
        session.log_in(user, password).await.expect("a reply").then_some(session)
    };
    block_on(async {
        assert!(log_in("ann", "secret").await.is_none());
        run("user create root --password-env PASSWORD --role root");
        run("user create ann --password-env PASSWORD --sasl");
        run("auth enable");
        assert!(log_in("root", "secret").await.is_none() && log_in("ann", "wrong").await.is_none());
        let mut session = log_in("ann", "secret").await.expect("accepted");

        run("user passwd ann --password-env PASSWORD");
        assert!(session.call(Request::WhoAmI).await.is_err(), "the identity ends with its password");
        assert!(log_in("ann", "secret").await.is_none());
    });
}
