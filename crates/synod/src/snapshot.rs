//! `synod snapshot`: saves, lists, checks and restores backups.

mod input;

pub use input::Decryption;

use crate::common::arguments::{Cluster, protocol};
use crate::common::failure::{Done, Failure};
use crate::common::grpc::{self, CallError, NoAnswer, Status, UNAVAILABLE, authenticate};
use crate::common::runtime::block_on;
use crate::etcd::InitialCluster;
use crate::recover::{Revisions, start_command};
use clap::{Args, Subcommand};
use http::HeaderValue;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use synod_etcd::proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use synod_launcher::PrivateDirectory;
use synod_replica::identity::shell_word;
use synod_server::{BackupWriter, Error, Founders, MemberAddress, Recipients, SnapshotInfo};
use tokio::time::timeout;

pub const EXAMPLE: &str = "\
Examples:
  synod snapshot save monday.snapshot
  synod snapshot status monday.snapshot
  synod snapshot list .
  # Through standard output and input, for a container without other programs
  synod snapshot save - | synod snapshot status -
  # A new cluster of one member, with the data of the snapshot
  synod snapshot restore monday.snapshot --data-dir restored.data
  # A migration from a stopped etcd cluster, saved by `etcdctl snapshot save`
  synod snapshot restore --from-etcd etcd.snapshot --data-dir restored.data --keep-revisions
  # A directory for each member: all/n1, all/n2 and all/n3
  synod snapshot restore monday.snapshot --data-dir all --initial-cluster \\
    n1=https://10.0.0.1:2380,n2=https://10.0.0.2:2380,n3=https://10.0.0.3:2380

A snapshot contains all data of the cluster, except for some credentials. To
encrypt it, save it with --recipient, and read it with --identity.
See docs/how-to/backup.md.";

/// The name that stands for standard input or output.
const STREAM: &str = "-";

/// Subcommands of `synod snapshot`.
#[derive(Subcommand, Debug)]
pub enum SnapshotCommand {
    /// Save a backup of a running cluster
    Save(SnapshotSave),
    /// List the backups in a directory, oldest first
    List(SnapshotList),
    /// Check a backup's integrity, and show its revision and size
    Status(SnapshotStatus),
    /// Restore a backup into the data directories of a new cluster
    Restore(SnapshotRestore),
}

/// Options of `synod snapshot save`.
#[derive(Args, Debug)]
pub struct SnapshotSave {
    /// File to create, or - for standard output
    pub file: PathBuf,
    /// Verify and copy this file, such as a scheduled backup, instead of asking the cluster
    #[arg(long, value_name = "FILE", conflicts_with_all = ["allow_stale", "without_group"])]
    pub from: Option<PathBuf>,
    /// Encrypt the backup to this public key from `age-keygen`; can be repeated. An encrypted --from is
    /// copied as it is
    #[arg(long = "recipient", value_name = "KEY", env = "SYNOD_BACKUP_RECIPIENT", value_delimiter = ',')]
    pub recipients: Vec<String>,
    #[command(flatten)]
    pub decryption: Decryption,
    /// Accept the data of a member without a quorum, which may lack acknowledged writes
    #[arg(long)]
    pub allow_stale: bool,
    /// Save a partial backup without the ranges of this group, for example a lost one; can be repeated
    #[arg(long, value_name = "NUMBER")]
    pub without_group: Vec<u64>,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// Options of `synod snapshot list`.
#[derive(Args, Debug)]
pub struct SnapshotList {
    /// Directory with files whose names end with .snapshot or .snapshot.age
    pub directory: PathBuf,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// Options of `synod snapshot status`.
#[derive(Args, Debug)]
pub struct SnapshotStatus {
    /// Snapshot file, or - for standard input
    pub file: PathBuf,
    #[command(flatten)]
    pub decryption: Decryption,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// Options of `synod snapshot restore`.
#[derive(Args, Debug)]
pub struct SnapshotRestore {
    /// Snapshot file, or - for standard input
    pub file: PathBuf,
    #[command(flatten)]
    pub decryption: Decryption,
    /// New data directory. With --initial-cluster, it contains one for each member
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// First member of the new cluster, with its peer and client addresses
    #[arg(long, value_name = "NAME=PEERS[,CLIENTS]", default_value = "n1=127.0.0.1:2380,127.0.0.1:2379")]
    pub member: MemberAddress,
    /// All members of the new cluster with their peer URLs, as in etcd. Run the command only once, and move
    /// each directory to its member
    #[arg(long, value_name = "NAME=URL,...", conflicts_with = "member")]
    pub initial_cluster: Option<InitialCluster>,
    /// Name of the new cluster [default: that of the old one; with --from-etcd: synod]
    #[arg(long, value_name = "NAME")]
    pub cluster: Option<String>,
    /// Read a snapshot of etcd 3.4 to 3.6, as written by `etcdctl snapshot save`
    #[arg(long)]
    pub from_etcd: bool,
    /// Consensus protocol, with --from-etcd: raft, multi-paxos, zab or viewstamped [default: raft]
    #[arg(long, value_name = "NAME", value_parser = protocol, requires = "from_etcd")]
    pub protocol: Option<String>,
    #[command(flatten)]
    pub revisions: Revisions,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

pub fn run(command: &SnapshotCommand) -> Done {
    match command {
        SnapshotCommand::Save(options) if options.file == Path::new(STREAM) => save_to_output(options),
        SnapshotCommand::Save(options) => {
            match save(options, &options.file)? {
                Some(info) => show(&options.file, &info, options.cluster.json),
                None if options.cluster.json => println!("{}", json!({"verified": false})),
                None => {}
            }
            Ok(())
        }
        SnapshotCommand::List(options) => list(options),
        SnapshotCommand::Status(options) => {
            let info = options.decryption.with_plain(&options.file, verify)?;
            show(&options.file, &info, options.json);
            Ok(())
        }
        SnapshotCommand::Restore(options) => restore(options),
    }
}

/// Returns a directory for unencrypted data, which is removed even if the command is killed.
pub fn private_directory() -> Result<PrivateDirectory, Failure> {
    PrivateDirectory::create().map_err(|error| {
        Failure::Storage(format!(
            "Cannot create a temporary directory ({error}). Set TMPDIR to a writable one."
        ))
    })
}

/// Returns such a directory, and the path of a snapshot in it. Verifying a snapshot needs a file.
fn scratch() -> Result<(PrivateDirectory, PathBuf), Failure> {
    let directory = private_directory()?;
    let path = directory.path().join("stream.snapshot");
    Ok((directory, path))
}

/// Writes nothing unless the snapshot is intact, as far as [`save`] can tell.
fn save_to_output(options: &SnapshotSave) -> Done {
    let mut output = io::stdout().lock();
    if output.is_terminal() || options.cluster.json {
        let text = "The snapshot is binary: redirect the output, without --json and without a terminal (-t).";
        return Err(Failure::Usage(text.to_owned()));
    }
    let (_directory, path) = scratch()?;
    let info = save(options, &path)?;
    let copied =
        File::open(&path).and_then(|mut file| io::copy(&mut file, &mut output)).and_then(|_| output.flush());
    copied.map_err(|error| Failure::Storage(format!("Cannot write the output: {error}.")))?;
    if let Some(info) = info {
        eprintln!("{}", summary(Path::new("The snapshot"), &info));
        maybe_warn_stale(&info);
    }
    Ok(())
}

fn list(SnapshotList { directory, json }: &SnapshotList) -> Done {
    let unread = |error| Failure::Storage(format!("Cannot read {}: {error}.", directory.display()));
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).map_err(unread)? {
        let path = entry.map_err(unread)?.path();
        // A member may delete an old backup at any time.
        if [".snapshot", ".snapshot.age"].iter().any(|end| path.to_string_lossy().ends_with(end))
            && let Ok(modified) = fs::metadata(&path).and_then(|it| it.modified())
        {
            files.push((modified, path.display().to_string()));
        }
    }
    files.sort();

    let paths = files.into_iter().map(|(_, path)| path);
    match json {
        true => println!("{}", json!({"files": Vec::from_iter(paths)})),
        false => paths.for_each(|path| println!("{path}")),
    }
    Ok(())
}

pub fn failure(error: Error) -> Failure {
    let text = error.to_string();
    match error {
        Error::Snapshot { .. } => Failure::No(text),
        Error::Config(_) => Failure::Usage(text),
        _ => Failure::Storage(text),
    }
}

/// A file under a temporary name. Dropping it removes it, unless it was renamed.
struct Unfinished(PathBuf);

impl Drop for Unfinished {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

impl Unfinished {
    /// Begins the file again. Another attempt or an interrupted command may have left one, which could belong
    /// to somebody else.
    fn begin(&self, recipients: &Recipients) -> Result<BackupWriter<'_>, Failure> {
        let _ = fs::remove_file(&self.0);
        BackupWriter::create(&self.0, recipients).map_err(|error| self.unwritten(error))
    }

    fn unwritten(&self, error: io::Error) -> Failure {
        Failure::Storage(format!("Cannot write {}: {error}.", self.0.display()))
    }
}

/// Returns no description for the copy of an encrypted file without its identity.
fn save(options: &SnapshotSave, path: &Path) -> Result<Option<SnapshotInfo>, Failure> {
    let recipients = Recipients::parse(&options.recipients)
        .map_err(|why| Failure::Usage(format!("--recipient: {why}.")))?;
    if path.exists() {
        return Err(Failure::Usage(format!("{} exists already: choose another name.", path.display())));
    }
    let part = Unfinished(PathBuf::from(format!("{}.part", path.display())));
    let info = match &options.from {
        Some(source) if synod_server::is_encrypted(source) => {
            copy_encrypted(source, &part, &options.decryption)?
        }
        Some(source) => Some(finish(copy(source, &part, &recipients)?, &recipients)?.map_err(failure)?),
        None => Some(block_on(fetch(options, &part, &recipients))?),
    };
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let renamed = fs::rename(&part.0, path).and_then(|()| File::open(directory)?.sync_all());
    renamed.map_err(|error| part.unwritten(error))?;
    Ok(info)
}

fn copy<'a>(
    source: &Path,
    part: &'a Unfinished,
    recipients: &Recipients,
) -> Result<BackupWriter<'a>, Failure> {
    let unread = |error| Failure::Storage(format!("Cannot read {}: {error}.", source.display()));
    let mut source = File::open(source).map_err(unread)?;
    let mut writer = part.begin(recipients)?;
    io::copy(&mut source, &mut writer).map_err(|error| part.unwritten(error))?;
    Ok(writer)
}

/// Copies a file as it is. That needs no identity, because a member's machine should not have one.
fn copy_encrypted(
    source: &Path,
    part: &Unfinished,
    decryption: &Decryption,
) -> Result<Option<SnapshotInfo>, Failure> {
    copy(source, part, &Recipients::default())?;
    File::open(&part.0).and_then(|file| file.sync_all()).map_err(|error| part.unwritten(error))?;
    if decryption.identity.is_none() {
        eprintln!(
            "The copy is encrypted like its source. It was not verified, because that needs --identity."
        );
        return Ok(None);
    }
    decryption.with_plain(&part.0, verify).map(Some)
}

/// Completes and verifies a file. Only an encrypted one needs a temporary directory.
fn finish(writer: BackupWriter<'_>, recipients: &Recipients) -> Result<Result<SnapshotInfo, Error>, Failure> {
    let (_directory, plain) = (!recipients.is_empty()).then(scratch).transpose()?.unzip();
    Ok(writer.finish(&plain.unwrap_or_default()))
}

fn verify(file: &Path) -> Result<SnapshotInfo, Failure> {
    synod_server::verify_snapshot(file).map_err(failure)
}

/// Writes and verifies the snapshot of the first member that sends an intact one.
async fn fetch(
    SnapshotSave { cluster, allow_stale, without_group, .. }: &SnapshotSave,
    part: &Unfinished,
    recipients: &Recipients,
) -> Result<SnapshotInfo, Failure> {
    let token = if *allow_stale {
        // A new token would need a quorum.
        let password = cluster.login.basic().map_err(|error| Failure::Usage(error.to_string()))?;
        password.and_then(|text| HeaderValue::try_from(text).ok())
    } else {
        authenticate(&cluster.login, cluster.endpoints(), cluster.timeout).await?
    };
    let request = SnapshotRequest { without_groups: without_group.clone() };
    let mut tried = Vec::new();
    let mut refused = None;
    let mut is_damaged = false;
    let mut targets = grpc::Targets::new(cluster.endpoints());
    while let Some(endpoint) = &targets.next().await {
        let mut file = part.begin(recipients)?;
        let mut written = Ok(());
        let fetched =
            fetch_from(endpoint, &request, token.clone(), cluster.timeout, &mut file, &mut written).await;
        written.map_err(|error| part.unwritten(error))?;
        match fetched {
            Ok(Ok(())) => match finish(file, recipients)? {
                Err(Error::Snapshot { why, .. }) => {
                    eprintln!("The snapshot from {endpoint} {why}.");
                    is_damaged = true;
                }
                Ok(info) if info.is_stale && !allow_stale => {
                    let message = format!(
                        "{endpoint} has no quorum, so its data may lack acknowledged writes. To save it \
                             nevertheless, add --allow-stale"
                    );
                    refused = Some(CallError::Refused { code: UNAVAILABLE, message });
                }
                verified => return verified.map_err(failure),
            },
            Ok(Err((_, message))) if targets.follow(endpoint, &message) => {
                tried.push((endpoint.clone(), message))
            }
            Ok(Err((code, message))) if code == UNAVAILABLE => {
                refused = Some(CallError::Refused { code, message });
            }
            Ok(Err((code, message))) => return Err(CallError::refused(code, message).into()),
            Err(why) => tried.push((endpoint.clone(), why.to_string())),
        }
    }
    if is_damaged {
        let text = "No member has sent an intact snapshot. Name all members with --endpoints.";
        return Err(Failure::No(text.to_owned()));
    }
    Err(refused.unwrap_or(CallError::Unreachable(tried)).into())
}

/// Writes the snapshot of one member. `written` is the result of the last write to the file.
async fn fetch_from(
    endpoint: &str,
    request: &SnapshotRequest,
    token: Option<HeaderValue>,
    wait: Duration,
    file: &mut BackupWriter<'_>,
    written: &mut io::Result<()>,
) -> Result<Result<(), Status>, NoAnswer> {
    let no_connection = |_| format!("no connection within {wait:?}");
    let no_answer = |_| format!("no answer within {wait:?}");
    let mut connection = timeout(wait, grpc::connect(endpoint)).await.map_err(no_connection)??;
    connection.token = token;
    let call = connection.stream("/etcdserverpb.Maintenance/Snapshot", request);
    let mut answers = timeout(wait, call).await.map_err(no_answer)??;
    loop {
        let answer: SnapshotResponse = match timeout(wait, answers.next()).await.map_err(no_answer)?? {
            Ok(Some(answer)) => answer,
            Ok(None) => return Ok(Ok(())),
            Err(status) => return Ok(Err(status)),
        };
        if let Err(error) = file.write_all(&answer.blob) {
            let why = error.to_string();
            *written = Err(error);
            return Err(why.into());
        }
    }
}

/// A cluster that was created from a snapshot.
struct Created {
    cluster: String,
    cluster_id: String,
    protocol: String,
    revision: u64,
    /// Parts of the snapshot that are not in the new cluster, one sentence each.
    left: Vec<String>,
    /// Description of the snapshot.
    snapshot: Value,
}

fn restore(options: &SnapshotRestore) -> Done {
    let SnapshotRestore { data_dir, member, initial_cluster, json, .. } = options;
    let members = initial_cluster.as_ref().map(InitialCluster::members);
    let founders = members.as_deref().map_or(Founders::One(member), Founders::All);
    let Created { cluster, cluster_id, protocol, revision, left, snapshot } =
        options.decryption.with_plain(&options.file, |file| create(options, file, founders))?;
    let command = members.is_none().then(|| start_command(data_dir, member, &cluster, &protocol));
    let directories: Vec<String> = match &members {
        Some(members) => {
            members.iter().map(|member| data_dir.join(&member.name).display().to_string()).collect()
        }
        None => vec![data_dir.display().to_string()],
    };
    if *json {
        println!(
            "{}",
            json!({"cluster": cluster, "cluster-id": cluster_id, "left": left, "command": command,
                "directories": directories, "revision": revision, "snapshot": snapshot})
        );
        return Ok(());
    }
    if let Some(is_enabled) = snapshot["authentication"].as_bool() {
        let users = &snapshot["users"];
        let roles = &snapshot["roles"];
        let state = if is_enabled { "enabled" } else { "disabled" };
        println!("Imported users ({users}) and roles ({roles}). Authentication is {state}, as before.");
    }
    left.iter().for_each(|line| println!("{line}"));
    if let Some(command) = command {
        println!(
            "{cluster} is a new cluster of one member, with revision {revision} of the store. Start it:\n  \
             {command}\nThen add the other members, each with an empty data directory: see `synod member \
             add --help`."
        );
        return Ok(());
    }
    println!(
        "{cluster} is a new cluster with revision {revision} of the store. Its data directories are:\n  {}\n\
         Move each to its member, and keep no copy. Do not repeat this command on the other machines: each \
         run creates another cluster.",
        directories.join("\n  ")
    );
    if (cluster.as_str(), protocol.as_str()) != ("synod", "raft") {
        println!("Start the members with SYNOD_CLUSTER={} SYNOD_PROTOCOL={protocol}.", shell_word(&cluster));
    }
    Ok(())
}

fn create(options: &SnapshotRestore, file: &Path, founders: Founders<'_>) -> Result<Created, Failure> {
    let SnapshotRestore { data_dir, cluster, .. } = options;
    let bump = options.revisions.bump();
    if !options.from_etcd {
        let restored = synod_server::restore_snapshot(file, data_dir, founders, cluster.as_deref(), bump);
        let restored = restored.map_err(failure)?;
        maybe_warn_stale(&restored.snapshot);
        return Ok(Created {
            snapshot: described(&restored.snapshot),
            cluster: restored.cluster,
            cluster_id: restored.cluster_id,
            protocol: restored.snapshot.protocol,
            revision: restored.revision,
            left: restored.left,
        });
    }
    let cluster = cluster.as_deref().unwrap_or("synod");
    let protocol = options.protocol.as_deref().unwrap_or("raft");
    let restored = synod_server::restore_etcd_snapshot(file, data_dir, founders, cluster, protocol, bump);
    let restored = restored.map_err(failure)?;
    Ok(Created {
        snapshot: json!({"revision": restored.snapshot_revision, "keys": restored.keys,
            "sha256": restored.hash, "users": restored.users, "roles": restored.roles,
            "authentication": restored.is_auth_enabled}),
        cluster: restored.cluster,
        cluster_id: restored.cluster_id,
        protocol: restored.protocol,
        revision: restored.revision,
        left: restored.old_members.iter().filter_map(|name| omitted(name, founders)).collect(),
    })
}

/// Warns of a member of etcd that `--initial-cluster` lacks. The options of an old member omit all later
/// ones.
fn omitted(name: &str, founders: Founders<'_>) -> Option<String> {
    let Founders::All(members) = founders else { return None };
    members.iter().all(|member| member.name != name).then(|| {
        format!(
            "Warning: {name:?} was a member of etcd, but is not in --initial-cluster. It has no directory."
        )
    })
}

fn show(file: &Path, info: &SnapshotInfo, json: bool) {
    if json {
        println!("{}", described(info));
        return;
    }
    println!("{}", summary(file, info));
    maybe_warn_stale(info);
}

fn summary(file: &Path, info: &SnapshotInfo) -> String {
    let text = format!(
        "{} is intact: revision {} with {} etcd keys, of the cluster {}, taken at {}\n{} bytes, SHA-256 {}",
        file.display(),
        info.revision,
        info.keys,
        info.cluster,
        time(info.taken_ms),
        info.bytes,
        info.hash
    );
    info.missing.iter().fold(text, |text, line| format!("{text}\n{line}"))
}

fn maybe_warn_stale(info: &SnapshotInfo) {
    if info.is_stale {
        eprintln!("Warning: the snapshot was saved without a quorum, so it may lack acknowledged writes.");
    }
}

fn described(info: &SnapshotInfo) -> Value {
    json!({"cluster": info.cluster, "cluster-id": info.cluster_id, "protocol": info.protocol,
        "revision": info.revision, "keys": info.keys, "index": info.index, "taken": time(info.taken_ms),
        "version": info.version, "bytes": info.bytes, "sha256": info.hash, "stale": info.is_stale,
        "missing": info.missing})
}

/// Formats a time in milliseconds since 1970, as RFC 3339 in UTC.
pub fn time(ms: u64) -> String {
    // Later times than the year 9999 have no such format. Only a forged file has one.
    const MS_MAX: u64 = 253_402_300_799_000;
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(ms.min(MS_MAX));
    humantime::format_rfc3339_seconds(time).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_shown_in_utc() {
        assert_eq!(time(1_766_225_999_999), "2025-12-20T10:19:59Z");
        assert_eq!(time(u64::MAX), "9999-12-31T23:59:59Z");
    }
}
