//! One server of PostgreSQL.

use super::{Fault, Target, isolated, program};
use crate::common::api::new_key;
use crate::tools::test::Test;
use crate::tools::test::cluster::Node;
use crate::tools::test::sandbox::{NOBODY, Sandbox};
use crate::tools::test::wait::Boxed;
use crate::tools::test::workload::Workload;
use crate::tools::test::workload::postgres::{self, Isolation};
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{OpenOptionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use synod_launcher::Signal;

/// Debian's directory of PostgreSQL's versions, whose programs are not in `PATH`.
const VERSIONS: &str = "/usr/lib/postgresql";
/// Settings of the server. It keeps all files in its data directory, and ends the workloads' deadlocks soon.
const SETTINGS: [&str; 5] = [
    "--unix_socket_directories=",
    "--dynamic_shared_memory_type=mmap",
    "--deadlock_timeout=20ms",
    "--log_error_verbosity=terse",
    "--log_min_error_statement=panic",
];

/// # Errors
/// The binary is not installed, or the options do not suit this system.
pub fn target(options: &Test) -> Result<Rc<dyn Target>, String> {
    if options.nodes.is_some_and(|nodes| nodes != 1) {
        return Err(
            "The target postgres has one node. Remove --nodes, or write a recipe for replicas.".into()
        );
    }
    let is_url =
        |text: &String| text.starts_with("postgres") && text.parse::<tokio_postgres::Config>().is_ok();
    if !options.endpoints.iter().all(is_url) {
        return Err("An endpoint of PostgreSQL is a URL: postgres://USER@HOST:PORT/DATABASE.".into());
    }
    let versions = fs::read_dir(VERSIONS).into_iter().flatten().flatten();
    let mut directories: Vec<PathBuf> = versions.map(|version| version.path().join("bin")).collect();
    directories.sort_by(|one, other| other.cmp(one));
    let program = program(options, "postgres".as_ref(), directories)?;
    Ok(Rc::new(Postgres {
        program: program.canonicalize().unwrap_or(program),
        isolation: options.isolation.unwrap_or(Isolation::Serializable),
        password: new_key(),
        // PostgreSQL refuses to run as root.
        user: (rustix::process::geteuid().is_root() && Sandbox::current().is_none()).then_some(NOBODY),
    }))
}

struct Postgres {
    program: PathBuf,
    isolation: Isolation,
    /// Without a password, other users of the machine could run commands through the server.
    password: String,
    /// Owner of the processes and files, if that is not the current user.
    user: Option<u32>,
}

impl Target for Postgres {
    fn workloads(&self) -> Vec<Workload> {
        postgres::workloads(self.isolation)
    }

    fn faults(&self, _: &Workload, _: usize) -> Vec<Fault> {
        vec![Fault::Kill, Fault::Pause, Fault::Partition, Fault::Delay, Fault::PowerLoss, Fault::Clock]
    }

    fn nodes(&self) -> usize {
        1
    }

    fn version(&self) -> Option<Command> {
        Some(binary(&self.program, &["--version"]))
    }

    fn init(&self, nodes: &[Node], node: usize) -> io::Result<Option<Command>> {
        let data = &nodes[node].data;
        let password = data.with_extension("password");
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&password)?;
        file.write_all(self.password.as_bytes())?;
        [data, &password].into_iter().try_for_each(|path| chown(path, self.user, self.user))?;
        fs::write(data.with_extension("hba"), "host all all samenet password\n")?;
        let fixed = ["--no-sync", "--encoding=UTF8", "--locale=C", "--auth=password", "--username=postgres"];
        let mut command = binary(&self.program.with_file_name("initdb"), &fixed);
        command.arg("--pwfile").arg(password).arg("--pgdata").arg(data);
        Ok(Some(command))
    }

    fn command(&self, nodes: &[Node], node: usize) -> Command {
        let mut command = binary(&self.program, &["-p", &nodes[node].client.port().to_string()]);
        command.arg("-D").arg(&nodes[node].data).args(SETTINGS);
        command.arg(format!("--listen_addresses={}", nodes[node].client.ip()));
        command.arg(format!("--hba_file={}", nodes[node].data.with_extension("hba").display()));
        command
    }

    fn is_ready<'a>(&'a self, nodes: &'a [Node], node: usize) -> Boxed<'a, bool> {
        Box::pin(async move { postgres::connect(&self.endpoint(nodes[node].client)).await.is_ok() })
    }

    fn endpoint(&self, address: SocketAddr) -> String {
        format!("postgres://postgres:{}@{address}/postgres", self.password)
    }

    fn user(&self) -> Option<u32> {
        self.user
    }

    fn scratch(&self) -> Vec<PathBuf> {
        vec!["pg_dynshmem".into(), "postmaster.pid".into()]
    }

    /// The immediate shutdown, which frees the shared memory.
    fn stop_signal(&self) -> Option<Signal> {
        Some(Signal::QUIT)
    }
}

/// Returns a command whose working directory every user can enter.
fn binary(program: &Path, arguments: &[&str]) -> Command {
    let mut command = isolated(program, "PG", arguments);
    command.current_dir("/");
    command
}
