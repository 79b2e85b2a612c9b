//! `synod serve`: runs one member, configured by flags, environment variables and a file.

mod background;
pub mod consul;
mod log;
mod notify;
pub mod security;
mod zookeeper;

use self::log::{LogOptions, Logger};
use clap::Args;
use security::Security;
use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use synod_client::arguments::protocol;
use synod_client::failure::{Done, Failure};
use synod_client::runtime::{asked_to_stop, block_on};
use synod_server::{Config, Error, MemberAddress, Server};
use tokio::sync::oneshot;
use toml::{Table, Value};

pub const EXAMPLE: &str = "\
Example: three members on one machine. All get the same list of members, each
with its address for peers and its address for clients:
  export SYNOD_MEMBERS='
    n1=127.0.0.1:2380,127.0.0.1:2379
    n2=127.0.0.1:2480,127.0.0.1:2479
    n3=127.0.0.1:2580,127.0.0.1:2579'
  synod serve --name n1 --data-dir n1.data &
  synod serve --name n2 --data-dir n2.data &
  synod serve --name n3 --data-dir n3.data &

Then use the cluster, with this program or with etcd's client:
  export SYNOD_ENDPOINTS=127.0.0.1:2379,127.0.0.1:2479,127.0.0.1:2579
  synod put greeting hello
  synod get greeting
  etcdctl --endpoints=$SYNOD_ENDPOINTS get greeting

The same options in a file, for `synod serve --config n1.toml`:
  name = \"n1\"
  data-dir = \"n1.data\"
  members = [
    { name = \"n1\", peers = \"127.0.0.1:2380\", clients = \"127.0.0.1:2379\" },
    { name = \"n2\", peers = \"127.0.0.1:2480\", clients = \"127.0.0.1:2479\" },
    { name = \"n3\", peers = \"127.0.0.1:2580\", clients = \"127.0.0.1:2579\" },
  ]

A flag overrides its environment variable, and a variable overrides the file.
docs/configuration.md lists all keys of the file.";

/// Interval between checks whether the member has stopped by itself.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Options of `synod serve`. Options that are not given are taken from the file, or have the server's
/// defaults.
#[derive(Args, Debug, Default)]
pub struct Serve {
    /// TOML file with any of these options
    #[arg(long, env = "SYNOD_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Name of this member in the list of members [default: n1]
    #[arg(long, env = "SYNOD_NAME")]
    pub name: Option<String>,
    /// Folder for the data of this member alone [default: synod.data]
    #[arg(long, env = "SYNOD_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Founding member with its addresses for peers and for clients; repeat it for each, the same on all
    /// members
    #[arg(long = "member", env = "SYNOD_MEMBERS", value_name = "NAME=PEERS[,CLIENTS]")]
    pub members: Vec<String>,
    /// Member that joined later, with its addresses; give this member itself if it joins now
    #[arg(long = "join", env = "SYNOD_JOIN", value_name = "NAME=PEERS[,CLIENTS]")]
    pub join: Vec<String>,
    /// Token from `synod member add` that admits this member to an existing cluster
    #[arg(long, env = "SYNOD_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// Listen address for clients [default: this member's address for clients]
    #[arg(long, env = "SYNOD_LISTEN_CLIENTS", value_name = "HOST:PORT")]
    pub listen_clients: Option<String>,
    /// Listen address for peers [default: this member's address for peers]
    #[arg(long, env = "SYNOD_LISTEN_PEERS", value_name = "HOST:PORT")]
    pub listen_peers: Option<String>,
    /// Further listen addresses for metrics and health checks, such as `http://127.0.0.1:2381`
    #[arg(long, env = "SYNOD_LISTEN_METRICS_URLS", value_delimiter = ',', value_name = "URLS")]
    pub listen_metrics_urls: Vec<String>,
    /// Name of the cluster; members of different clusters refuse each other [default: synod]
    #[arg(long, env = "SYNOD_CLUSTER", value_name = "NAME")]
    pub cluster: Option<String>,
    /// Consensus protocol: raft, multi-paxos, zab or viewstamped [default: raft]
    #[arg(long, env = "SYNOD_PROTOCOL", value_name = "NAME", value_parser = protocol)]
    pub protocol: Option<String>,
    /// Treatment of an empty data folder: `new` founds a cluster; `existing` refuses to start, because the
    /// disk was lost [default: new]
    #[arg(long, env = "SYNOD_START", value_name = "new|existing")]
    pub start: Option<String>,
    /// Interval between heartbeats of an idle leader [default: 50ms]
    #[arg(long, env = "SYNOD_HEARTBEAT", value_name = "TIME")]
    pub heartbeat: Option<String>,
    /// Minimum time without contact with the leader before an election [default: 1s]
    #[arg(long, env = "SYNOD_ELECTION_TIMEOUT", value_name = "TIME")]
    pub election_timeout: Option<String>,
    /// Election priority: the highest leads if it can; 0 leads only if no other member does [default: 1]
    #[arg(long, env = "SYNOD_PRIORITY", value_name = "NUMBER")]
    pub priority: Option<u8>,
    /// Let the leader answer reads without asking a quorum. This relies on clocks that run at nearly the same
    /// rate. Set it on all members or on none
    #[arg(long, env = "SYNOD_LEASE_READS")]
    pub lease_reads: bool,
    /// Size of one segment of the log [default: 16MiB]
    #[arg(long, env = "SYNOD_SEGMENT_SIZE", value_name = "SIZE")]
    pub segment_size: Option<String>,
    /// Compact the etcd store automatically by age (`periodic`) or by number of revisions (`revision`)
    /// [default: periodic]
    #[arg(long, env = "SYNOD_AUTO_COMPACTION_MODE", value_name = "MODE")]
    pub auto_compaction_mode: Option<String>,
    /// History to keep: a period such as 30m, a number of hours, or of revisions; 0 keeps all [default: 0]
    #[arg(long, env = "SYNOD_AUTO_COMPACTION_RETENTION", value_name = "HISTORY")]
    pub auto_compaction_retention: Option<String>,
    /// Interval of progress notifications for watchers without changes [default: 10m]
    #[arg(long, env = "SYNOD_WATCH_PROGRESS_NOTIFY_INTERVAL", value_name = "DURATION")]
    pub watch_progress_notify_interval: Option<String>,
    /// Size of the state above which writes are refused, until `etcdctl alarm disarm`; 0 for no quota
    /// [default: 0]
    #[arg(long, env = "SYNOD_QUOTA_BACKEND_BYTES", value_name = "SIZE")]
    pub quota_backend_bytes: Option<String>,
    /// Folder to which this member saves verified backups regularly
    #[arg(long, env = "SYNOD_BACKUP_DIR", value_name = "DIR")]
    pub backup_dir: Option<PathBuf>,
    /// Time between two backups [default: 1h]
    #[arg(long, env = "SYNOD_BACKUP_INTERVAL", value_name = "TIME")]
    pub backup_interval: Option<String>,
    /// Number of backups to keep [default: 24]
    #[arg(long, env = "SYNOD_BACKUP_KEEP", value_name = "NUMBER")]
    pub backup_keep: Option<u32>,
    /// File for a recording of this member's inputs, for `synod replay`
    #[arg(long, env = "SYNOD_FLIGHT_RECORDER", value_name = "FILE")]
    pub flight_recorder: Option<PathBuf>,
    /// Origin of web pages that may send requests to this member, such as `https://example.org`
    #[arg(long, env = "SYNOD_ALLOW_ORIGIN", value_delimiter = ' ', value_name = "ORIGIN")]
    pub allow_origin: Vec<String>,
    /// Allow `POST /fault` to cut links and damage files. For tests and demos only
    #[arg(long, env = "SYNOD_FAULT_INJECTION")]
    pub fault_injection: bool,
    #[command(flatten)]
    pub log: LogOptions,
    /// Stop when standard input closes: for supervisors
    #[arg(long, hide = true)]
    pub until_stdin_closes: bool,
    #[command(flatten)]
    pub security: Security,
    #[command(flatten)]
    pub consul: consul::ConsulOptions,
    #[command(flatten)]
    pub zookeeper: zookeeper::ZooKeeper,
}

pub fn run(options: &Serve) -> Done {
    start(options, configuration(options, Table::new())?, &[])
}

/// Opens the log, writes the warnings to it, and runs the member until it stops.
pub fn start(options: &Serve, config: Config, warnings: &[String]) -> Done {
    let logger = Arc::new(Logger::open(&config.name, &options.log.take_from(&mut file(options)?)?)?);
    logger.install();
    if let Some(notice) = crate::development_build::NOTICE {
        tracing::warn!("{notice}");
    }
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let done = serve(config, options.until_stdin_closes, &logger);
    logger.finish();
    done
}

/// Runs the member until it stops.
fn serve(config: Config, until_stdin_closes: bool, logger: &Logger) -> Done {
    let started = Server::start(config);
    // A person reads the reason more easily without a time before it.
    let server = started.map_err(failure).map_err(|why| match logger.is_json() {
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
            () = leash(until_stdin_closes) => {}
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
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Waits until standard input closes, which means that the parent process has ended. Never returns if
/// `matters` is false.
async fn leash(matters: bool) {
    let (tell, told) = oneshot::channel::<()>();
    if !matters {
        return std::future::pending().await;
    }
    std::thread::spawn(move || {
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        drop(tell);
    });
    let _ = told.await;
}

fn failure(error: Error) -> Failure {
    let text = error.to_string();
    match error {
        Error::Config(_) | Error::Listen { .. } => Failure::Usage(text),
        Error::Fatal(_) | Error::Removed { .. } | Error::System { .. } => Failure::Stopped(text),
        _ => Failure::Storage(text),
    }
}

/// Reads the configuration file. Returns an empty table if there is none.
fn file(options: &Serve) -> Result<Table, Failure> {
    let Some(path) = &options.config else { return Ok(Table::new()) };
    let text = std::fs::read_to_string(path)
        .map_err(|e| Failure::Usage(format!("Cannot read {}: {e}.", path.display())))?;
    text.parse::<Table>().map_err(|e| Failure::Usage(format!("{}: {e}", path.display())))
}

/// Merges the flags and environment variables into the file's table, and converts the result to a
/// configuration. `overrides` win over all of them.
pub fn configuration(options: &Serve, overrides: Table) -> Result<Config, Failure> {
    let mut table = file(options)?;
    // The log is this program's, not the member's.
    options.log.take_from(&mut table)?;
    let path = |path: &Option<std::path::PathBuf>| path.as_ref().map(|p| p.display().to_string());
    let said = [
        ("name", options.name.clone()),
        ("data-dir", path(&options.data_dir)),
        ("listen-clients", options.listen_clients.clone()),
        ("listen-peers", options.listen_peers.clone()),
        ("cluster", options.cluster.clone()),
        ("protocol", options.protocol.clone()),
        ("start", options.start.clone()),
        ("token", options.token.clone()),
        ("heartbeat", options.heartbeat.clone()),
        ("election-timeout", options.election_timeout.clone()),
        ("flight-recorder", path(&options.flight_recorder)),
        ("backup-dir", path(&options.backup_dir)),
        ("backup-interval", options.backup_interval.clone()),
        ("segment-size", options.segment_size.clone()),
        ("watch-progress-notify-interval", options.watch_progress_notify_interval.clone()),
        ("auto-compaction-mode", options.auto_compaction_mode.clone()),
        ("auto-compaction-retention", options.auto_compaction_retention.clone()),
        ("quota-backend-bytes", options.quota_backend_bytes.clone()),
    ];
    for (key, value) in said {
        if let Some(value) = value {
            table.insert(key.into(), Value::String(value));
        }
    }
    let lists =
        [("allow-origin", &options.allow_origin), ("listen-metrics-urls", &options.listen_metrics_urls)];
    for (key, list) in lists.into_iter().filter(|(_, list)| !list.is_empty()) {
        table.insert(key.into(), list.clone().into());
    }
    table.extend(options.backup_keep.map(|count| ("backup-keep".to_owned(), count.into())));
    if options.fault_injection {
        table.insert("fault-injection".into(), Value::Boolean(true));
    }
    if options.lease_reads {
        table.insert("lease-reads".into(), Value::Boolean(true));
    }
    if let Some(priority) = options.priority {
        table.insert("priority".into(), Value::Integer(priority.into()));
    }
    options.consul.merge(&mut table);
    options.security.merge(&mut table);
    merge(&mut table, options.zookeeper.to_table());
    merge(&mut table, overrides);
    let mut config: Config = table.try_into().map_err(|e| Failure::Usage(e.to_string()))?;
    if !options.members.is_empty() {
        let members: Result<Vec<MemberAddress>, _> =
            options.members.iter().flat_map(|text| entries(text)).map(str::parse).collect();
        config.members = members.map_err(|error| Failure::Usage(error.to_string()))?;
    }
    if !options.join.is_empty() {
        let join: Result<Vec<MemberAddress>, _> =
            options.join.iter().flat_map(|text| entries(text)).map(str::parse).collect();
        config.join = join.map_err(|error| Failure::Usage(error.to_string()))?;
    }
    Ok(config)
}

/// Adds keys to a table, and to the tables in it.
pub fn merge(table: &mut Table, overrides: Table) {
    for (key, value) in overrides {
        match (table.get_mut(&key), value) {
            (Some(Value::Table(section)), Value::Table(keys)) => section.extend(keys),
            (_, value) => _ = table.insert(key, value),
        }
    }
}

/// Splits a list of members at white space. Names may contain white space, but addresses cannot.
fn entries(text: &str) -> Vec<&str> {
    let mut entries = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        let addresses = rest.find('=').unwrap_or(rest.len());
        let end = rest[addresses..].find(char::is_whitespace).map_or(rest.len(), |len| addresses + len);
        entries.push(&rest[..end]);
        rest = rest[end..].trim_start();
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_flag_wins_over_the_file() {
        let folder = std::env::temp_dir().join(format!("synod-serve-{}", std::process::id()));
        std::fs::create_dir_all(&folder).expect("a temporary folder");
        let file = folder.join("n1.toml");
        let text =
            "name = \"n2\"\nheartbeat = \"70ms\"\nmembers = [{ name = \"n2\", peers = \"127.0.0.1:1\" }]";
        std::fs::write(&file, text).expect("written");
        let options = Serve { config: Some(file), name: Some("n1".into()), ..Serve::default() };
        let config = configuration(&options, Table::new()).expect("a configuration");
        assert_eq!((config.name.as_str(), config.heartbeat), ("n1", Duration::from_millis(70)));
        assert_eq!(config.members[0].name, "n2");
        std::fs::remove_dir_all(folder).expect("removed");
    }

    #[test]
    fn members_are_separated_by_white_space_and_names_may_contain_it() {
        assert_eq!(entries("\n  n1=a:1,b:2\n\tn2=c:3\r\n"), ["n1=a:1,b:2", "n2=c:3"]);
        assert_eq!(entries("n1=a:1,b:2  n2=c:3 "), ["n1=a:1,b:2", "n2=c:3"]);
        assert_eq!(entries("north sea=a:1 7=b:2"), ["north sea=a:1", "7=b:2"]);
        assert_eq!(entries("n1 n2"), ["n1 n2"]);
        assert!(entries(" ").is_empty());
    }

    #[test]
    fn an_unknown_option_in_a_file_is_named() {
        let table: Table = "nmae = \"n1\"".parse().expect("TOML");
        let error = table.try_into::<Config>().expect_err("a misspelt option").to_string();
        assert!(error.contains("nmae"), "{error}");
    }
}
