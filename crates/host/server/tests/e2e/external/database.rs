//! A private PostgreSQL server on a free port.

#![allow(dead_code, unreachable_pub, reason = "each test file uses its part")]

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use synod_server::local_addresses;
use tokio_postgres::{Client, NoTls};

const USER: &str = "keeper";
pub const PASSWORD: &str = "wagtail-7";
/// Timeout for the start of a server, long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A server, stopped when dropped.
pub struct Server {
    directory: tempfile::TempDir,
    binaries: PathBuf,
    port: u16,
    settings: Vec<String>,
    process: Option<Child>,
}

/// Returns the folder of PostgreSQL's programs.
pub fn binaries() -> PathBuf {
    let mut folders: Vec<PathBuf> =
        std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    // Debian has one folder per version.
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    folders.extend(versions.map(|version| version.path().join("bin")));
    let found = folders.into_iter().map(|folder| folder.join("initdb")).find(|initdb| initdb.exists());
    let initdb = found.unwrap_or_else(|| synod_testkit::not_installed("PostgreSQL"));
    initdb.canonicalize().expect("it exists").with_file_name("")
}

impl Server {
    /// Starts a server with additional settings.
    pub fn start(settings: &[&str]) -> Server {
        let binaries = binaries();
        let directory = tempfile::tempdir().expect("a directory");
        give_to_postgres(directory.path());
        let password = directory.path().join("password");
        std::fs::write(&password, PASSWORD).expect("a file");
        give_to_postgres(&password);
        let output = unprivileged(&binaries.join("initdb"))
            .args(["--no-sync", "--no-instructions", "--encoding=UTF8", "--locale=C", "--auth=scram-sha-256"])
            .arg("--username")
            .arg(USER)
            .arg("--pwfile")
            .arg(&password)
            .arg("--pgdata")
            .arg(directory.path().join("data"))
            .output()
            .expect("initdb runs");
        assert!(output.status.success(), "initdb: {}", String::from_utf8_lossy(&output.stderr));
        let port = local_addresses(1).expect("a free port")[0].port();
        let settings = settings.iter().map(|setting| (*setting).to_owned()).collect();
        let mut server = Server { directory, binaries, port, settings, process: None };
        server.up();
        server
    }

    /// Starts the server with its existing data, and waits until it accepts connections.
    pub fn up(&mut self) {
        let begun = Instant::now();
        // Remains of a killed server may prevent the start for a moment.
        while self.process.as_mut().is_none_or(|process| process.try_wait().expect("a child").is_some()) {
            assert!(begun.elapsed() < TIMEOUT, "PostgreSQL does not start: {}", self.log_text());
            let message = std::fs::File::create(self.directory.path().join("said")).expect("a file");
            let mut command = unprivileged(&self.binaries.join("postgres"));
            command.arg("-D").arg(self.directory.path().join("data"));
            let port = format!("port={}", self.port);
            let usual =
                ["listen_addresses=127.0.0.1", "unix_socket_directories=", "shared_buffers=16MB", &port];
            for setting in usual.into_iter().chain(self.settings.iter().map(String::as_str)) {
                command.args(["-c", setting]);
            }
            self.process =
                Some(command.stderr(message).stdout(Stdio::null()).spawn().expect("postgres runs"));
            while !self.is_ready() && self.process.as_mut().is_some_and(is_running) {
                assert!(begun.elapsed() < TIMEOUT, "PostgreSQL does not start: {}", self.log_text());
                std::thread::sleep(Duration::from_millis(50));
            }
        }
    }

    fn is_ready(&self) -> bool {
        let ready = Command::new(self.binaries.join("pg_isready"))
            .args(["-q", "-h", "127.0.0.1", "-d", "postgres", "-p", &self.port.to_string()])
            .status();
        ready.is_ok_and(|status| status.success())
    }

    fn log_text(&self) -> String {
        std::fs::read_to_string(self.directory.path().join("said")).unwrap_or_default()
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) {
        let mut process = self.process.take().expect("it runs");
        process.kill().expect("it is ours");
        process.wait().expect("it ends");
    }

    /// Returns the connection URL of a database, as a user would register it.
    pub fn url(&self, database: &str) -> String {
        Server::url_at(self.port, database)
    }

    /// Like [`Server::url`], with another port.
    pub fn url_at(port: u16, database: &str) -> String {
        format!("postgres://{USER}:{PASSWORD}@127.0.0.1:{port}/{database}")
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Opens a connection to a database that does not go through an adapter.
    pub async fn connect(&self, database: &str) -> Client {
        let (client, connection) =
            tokio_postgres::connect(&self.url(database), NoTls).await.expect("a connection");
        tokio::spawn(async move {
            let _ = connection.await;
        });
        client
    }

    /// Creates a database with these accounts. None of them may become negative.
    pub async fn create_bank(&self, name: &str, accounts: &[(&str, i64)]) {
        self.connect("postgres")
            .await
            .batch_execute(&format!("CREATE DATABASE {name}"))
            .await
            .expect("created");
        let client = self.connect(name).await;
        let table = "CREATE TABLE accounts (name text PRIMARY KEY, balance bigint CONSTRAINT no_overdraft CHECK (balance >= 0))";
        client.batch_execute(table).await.expect("created");
        for (account, balance) in accounts {
            client
                .execute("INSERT INTO accounts VALUES ($1, $2)", &[account, balance])
                .await
                .expect("inserted");
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let Some(mut process) = self.process.take() else { return };
        let pid = rustix::process::Pid::from_child(&process);
        // SIGQUIT is PostgreSQL's immediate shutdown, which also ends its child processes.
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::QUIT);
        let _ = process.wait();
    }
}

fn is_running(process: &mut Child) -> bool {
    process.try_wait().expect("a child").is_none()
}

/// PostgreSQL refuses to run as root. In that case it runs as the user `postgres`, which its packages create.
fn unprivileged(program: &Path) -> Command {
    if !rustix::process::geteuid().is_root() {
        return Command::new(program);
    }
    let mut command = Command::new("setpriv");
    // The server ends with its parent process, even if that is killed.
    command
        .args(["--reuid=postgres", "--regid=postgres", "--clear-groups", "--pdeathsig=QUIT", "--"])
        .arg(program);
    command.current_dir("/");
    command
}

/// Makes the user `postgres` the owner of a file or folder, if the server runs as that user.
pub fn give_to_postgres(path: &Path) {
    if rustix::process::geteuid().is_root() {
        let status = Command::new("chown").arg("postgres:postgres").arg(path).status().expect("chown runs");
        assert!(status.success(), "{} cannot be given to the user postgres", path.display());
    }
}
