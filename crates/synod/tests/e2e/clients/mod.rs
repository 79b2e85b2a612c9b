//! The client libraries against real clusters. Both use the fixture `clients/python/tests/cluster.py`.

mod bank;
mod python;
mod rust;
mod rust_readme;

pub(crate) use python::require_python_with;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Lines};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;
use synod_client::{Client, Config, Login};

const SYNOD: &str = env!("CARGO_BIN_EXE_synod");
/// Timeout of every step. It is long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Returns a path in the Python package.
pub(crate) fn package(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../clients/python").join(path)
}

/// Returns an interpreter that finds the package and this build of `synod`.
pub(crate) fn python() -> Command {
    let directory = Path::new(SYNOD).parent().expect("a directory").display();
    let mut command = Command::new("python3");
    command.env("PATH", format!("{directory}:{}", std::env::var("PATH").unwrap_or_default()));
    command.env("PYTHONPATH", package("src")).env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

/// A cluster with the linearizable keyspace `bank`.
struct Cluster {
    fixture: Child,
    output: Lines<BufReader<ChildStdout>>,
    config: Config,
}

impl Cluster {
    /// Starts the fixture with these options.
    fn start(options: &[&str]) -> Cluster {
        require_python_with(&[]);
        let mut command = python();
        command.arg(package("tests/cluster.py")).args(options).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut fixture = command.spawn().expect("python3 runs");
        let mut output = BufReader::new(fixture.stdout.take().expect("piped")).lines();
        let line = output.next().expect("the cluster starts").expect("text");
        let variables: BTreeMap<String, String> = serde_json::from_str(&line).expect("JSON");

        let path = |name: &str| variables.get(name).map(PathBuf::from);
        let user = variables.get("SYNOD_USER").and_then(|user| user.split_once(':'));
        let mut config = Config::new(variables["SYNOD_ENDPOINTS"].split(','));
        config.timeout = TIMEOUT;
        config.login = user.map(|(name, password)| Login::new(name, password));
        config.tls.trusted_ca = path("SYNOD_CACERT");
        config.tls.identity = path("SYNOD_CERT").zip(path("SYNOD_KEY"));
        Cluster { fixture, output, config }
    }

    fn client(&self) -> Client {
        Client::new(self.config.clone()).expect("a valid configuration")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // This closes the fixture's input, which ends it.
        let _ = self.fixture.wait();
    }
}
