//! `synod serve`: runs one member, configured by flags, environment variables and a file.

mod audit_file;
mod background;
mod environment;
mod kubernetes;
mod log;
mod notify;
mod options;
#[cfg(test)]
mod tests;

pub use options::Options;

pub use self::log::Logger;
use crate::common::failure::{Done, Failure};
use crate::common::runtime::{asked_to_stop, block_on, on_hangup};
use clap::{Args, Command};
use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use synod_server::{Config, Error, Server};
use tokio::sync::oneshot;

pub const EXAMPLE: &str = "\
Example: three members on one machine. All get the same list of members, each
with its peer address and its client address:
  export SYNOD_MEMBERS='
    n1=127.0.0.1:2380,127.0.0.1:2379
    n2=127.0.0.1:2480,127.0.0.1:2479
    n3=127.0.0.1:2580,127.0.0.1:2579'
  synod serve --name n1 --data-dir n1.data &
  synod serve --name n2 --data-dir n2.data &
  synod serve --name n3 --data-dir n3.data &

Then use the cluster, with synod or with etcdctl:
  export SYNOD_ENDPOINTS=127.0.0.1:2379,127.0.0.1:2479,127.0.0.1:2579
  synod put greeting hello
  synod get greeting
  etcdctl --endpoints=$SYNOD_ENDPOINTS put motto hello
  etcdctl --endpoints=$SYNOD_ENDPOINTS get motto

The same options in a file, for `synod serve --config n1.toml`:
  name = \"n1\"
  data-dir = \"n1.data\"
  members = [
    { name = \"n1\", peers = \"127.0.0.1:2380\", clients = \"127.0.0.1:2379\" },
    { name = \"n2\", peers = \"127.0.0.1:2480\", clients = \"127.0.0.1:2479\" },
    { name = \"n3\", peers = \"127.0.0.1:2580\", clients = \"127.0.0.1:2579\" },
  ]

A flag overrides its environment variable, and a variable overrides the file.
These are the options that most clusters need. For timeouts, limits, logging
and all others, see docs/reference/configuration.md.";

/// Interval between checks whether the member has stopped by itself.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Options of `synod serve`. Options that are not given are taken from the file, or have the server's
/// defaults.
#[derive(Args, Debug, Default)]
pub struct Serve {
    /// TOML file with any of these options
    #[arg(long, env = "SYNOD_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Run as a pod of a StatefulSet: join by itself with an empty volume, and record the bootstrap in this
    /// ConfigMap so that it happens only once. The Helm chart sets this
    #[arg(long, value_name = "NAME", hide_short_help = true)]
    pub bootstrap_config_map: Option<String>,
    /// Stop when standard input closes: for supervisors
    #[arg(long, hide = true)]
    pub until_stdin_closes: bool,
    #[command(flatten)]
    pub member: Options,
}

pub fn run(options: &Serve, program: &Command) -> Done {
    let config = configuration(options)?;
    let Some(config_map) = &options.bootstrap_config_map else {
        return start(options, config, &[], program, |_| Ok(()));
    };
    start(options, config.clone(), &[], program, |config| kubernetes::prepare(config, config_map))
        .inspect_err(|why| kubernetes::linger(&config, why))
}

/// Returns the defaults, overridden by the file, and then by the variables and flags.
pub fn configuration(options: &Serve) -> Result<Config, Failure> {
    let mut config = Config::default();
    if let Some(path) = &options.config {
        Options::read(path)?.apply(&mut config)?;
    }
    options.member.apply(&mut config)?;
    Ok(config)
}

/// Opens the log, writes the warnings to it, and runs the member until it stops. `program` is the whole
/// command line's definition, whose variables are not reported as unknown. `prepare` precedes the start.
pub fn start(
    options: &Serve,
    config: Config,
    warnings: &[String],
    program: &Command,
    prepare: impl FnOnce(&mut Config) -> Done,
) -> Done {
    let logger = Arc::new(Logger::open(&config)?);
    logger.install();
    let rotated = Arc::clone(&logger);
    on_hangup(move || rotated.reopen_audit());
    if let Some(notice) = crate::development_build::NOTICE {
        tracing::warn!("{notice}");
    }
    for warning in warnings.iter().chain(&environment::warnings(program)) {
        tracing::warn!("{warning}");
    }
    let done = serve(config, prepare, options.until_stdin_closes, &logger);
    logger.finish();
    done
}

/// Runs the member until it stops.
fn serve(
    mut config: Config,
    prepare: impl FnOnce(&mut Config) -> Done,
    until_stdin_closes: bool,
    logger: &Logger,
) -> Done {
    let started = prepare(&mut config).and_then(|()| Server::start(config).map_err(failure));
    // A person reads the reason more easily without a time before it.
    let server = started.map_err(|why| match logger.is_json() {
        true => logger.report(why),
        false => why,
    })?;
    let clients = server.client_address();
    let peers = server.peer_address();
    tracing::info!("clients at {clients}, peers at {peers}");
    block_on(async {
        let planned = async {
            asked_to_stop().await;
            server.stop_handle().stop_after_transfer();
            // A second signal does not wait for the transfer.
            asked_to_stop().await;
        };
        tokio::select! {
            () = planned => {}
            () = stdin_closed(until_stdin_closes) => {}
            () = end_of(&server) => {}
        }
    });
    server.stop().map_err(|error| logger.report(failure(error)))
}

/// Waits until the member has stopped by itself. Meanwhile tells the service manager when it is ready.
async fn end_of(server: &Server) {
    let mut manager = std::env::var_os("NOTIFY_SOCKET");
    while server.is_running() {
        if let Some(socket) = manager.take_if(|_| server.has_been_ready())
            && let Err(error) = notify::ready(&socket)
        {
            tracing::warn!("cannot tell the service manager that this member is ready: {error}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until standard input closes, which means that the parent process has ended. Never returns if
/// `is_enabled` is false.
async fn stdin_closed(is_enabled: bool) {
    let (sender, receiver) = oneshot::channel::<()>();
    if !is_enabled {
        return std::future::pending().await;
    }
    std::thread::spawn(move || {
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        drop(sender);
    });
    let _ = receiver.await;
}

/// Converts the error of a member into its exit code and message.
pub fn failure(error: Error) -> Failure {
    let text = error.to_string();
    match error {
        Error::Config(_) | Error::Listen { .. } => Failure::Usage(text),
        Error::Fatal(_) | Error::Removed { .. } | Error::System { .. } => Failure::Stopped(text),
        _ => Failure::Storage(text),
    }
}
