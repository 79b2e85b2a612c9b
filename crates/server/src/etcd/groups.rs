//! The etcd API in a cluster with several groups. Only the first group serves its data and its backups.

use super::{Member, refusal_of};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use synod_etcd::service::Rpc;
use synod_etcd::{Code, Refusal};
use synod_keyspaces::{Command, GroupCommand, GroupId, KeyspaceId, Keyspaces, Version};
use synod_protocols::wire::put_bytes;
use synod_protocols::wire_format;
use synod_replica::Request;
use tokio::sync::mpsc;

/// Maximum number of keys in one part of an export.
const PAGE_KEYS_MAX: u64 = 4_096;

/// Interval at which a backup asks for a pause of the transactions with sequencers. It is shorter than one.
const PAUSE_INTERVAL: std::time::Duration = std::time::Duration::from_millis(20);

/// The knowledge about other groups that the layer above keeps current.
#[derive(Default)]
pub(crate) struct GroupStatus {
    pub(crate) read_page: Option<ReadPage>,
    /// Highest [version](synod_etcd::auth::Auth::version) of the users that the first group has reported.
    pub(crate) users: u64,
    /// A member of the first group that has answered lately.
    pub(crate) first_endpoint: Option<String>,
    /// Fault injection: error of the wall clock, in milliseconds.
    pub(crate) clock_ahead_ms: i64,
    /// Fault injection: true if no message reaches or leaves other groups.
    pub(crate) is_cut_off: bool,
}

/// Reads keys of all groups. The page is empty only at the end of the keyspace.
pub(crate) type ReadPage = for<'a> fn(&'a Member, PageRequest) -> LocalBoxFuture<'a, Result<Page, String>>;

/// A version, and pairs in order.
pub(crate) type Page = (Version, Vec<(String, Bytes)>);

#[derive(Clone)]
pub(crate) struct PageRequest {
    pub(crate) space: KeyspaceId,
    pub(crate) after: String,
    pub(crate) limit: u64,
    pub(crate) at: Option<Version>,
}

wire_format!(struct PageRequest { space, after, limit, at });

/// Waits until the state has all decisions up to its version. A backup must copy it before the next `await`.
pub(super) async fn await_fenced(member: &Member) -> Result<(), Refusal> {
    let (pause, since) = (Command::Groups { command: GroupCommand::PauseFenced }, std::time::Instant::now());
    while member.state().keyspaces().has_undecided_fenced() {
        if since.elapsed() > synod_keyspaces::transactions::TIMEOUT_MAX {
            let text = "a transaction with a sequencer is not decided: see `synod txn list`, and try again";
            return Err(Refusal::new(Code::Unavailable, text));
        }
        member.request(Request::Command(pause.to_log())).await.map_err(refusal_of)?;
        tokio::time::sleep(PAUSE_INTERVAL).await;
    }
    Ok(())
}

/// Returns the endpoints of the first group, if this member belongs to another one.
pub(crate) fn first_group(member: &Member) -> Option<Vec<String>> {
    let state = member.state();
    let membership = state.keyspaces().membership().filter(|it| it.own != GroupId::FIRST)?;
    Some(membership.layout.group(GroupId::FIRST).map(|first| first.endpoints.clone()).unwrap_or_default())
}

/// True if this member knows that its copy of the users is stale. It then permits nothing.
pub(crate) fn lacks_users(member: &Member) -> bool {
    member.state().users().version() < member.service().groups.users
}

/// Returns the method of a gRPC path. Other groups than the first serve only the calls about their members.
pub(super) fn method(member: &Member, path: &str) -> Result<Rpc, Refusal> {
    const OWN: [&str; 4] = [
        "/etcdserverpb.Cluster/",
        "/etcdserverpb.Maintenance/",
        "/grpc.health.",
        "/etcdserverpb.Auth/Authenticate",
    ];
    let Some(first) = first_group(member) else { return Rpc::of(path) };
    if path.ends_with("/Snapshot") || !OWN.iter().any(|own| path.starts_with(own)) {
        let text = format!("only the first group serves this call: use the endpoints {}", first.join(","));
        return Err(Refusal::new(Code::FailedPrecondition, text));
    }
    match lacks_users(member) {
        true => Err(Refusal::new(Code::Unavailable, "this member lacks the newest users: try again")),
        false => Rpc::of(path),
    }
}

/// The snapshot of all linearizable keyspaces that a backup needs beside the first group's state.
pub(super) struct Export {
    at: Version,
    spaces: Vec<KeyspaceId>,
}

impl Export {
    /// Returns the export for the current state, if there are several groups.
    pub(super) fn of(state: &Keyspaces) -> Option<Export> {
        let mut spaces: Vec<_> = state.division()?.layout.keyspaces.iter().map(|space| space.id).collect();
        spaces.sort_unstable();
        Some(Export { at: state.version(), spaces })
    }

    /// Raises this group's clock above the versions that any group has acknowledged.
    pub(super) async fn catch_up(member: &Member) -> Result<(), Refusal> {
        let space = Export::of(member.state().keyspaces()).and_then(|export| export.spaces.first().copied());
        let Some(space) = space else { return Ok(()) };
        let (to, _) = read(member, PageRequest { space, after: String::new(), limit: 1, at: None }).await?;
        let raise = Command::Groups { command: GroupCommand::Raise { to } };
        member.request(Request::Command(raise.to_log())).await.map(drop).map_err(refusal_of)
    }

    /// Sends pairs of the map, in ascending parts.
    pub(super) async fn send(self, member: &Member, parts: &mpsc::Sender<Vec<u8>>) -> Result<(), Refusal> {
        for space in self.spaces {
            let mut next = Some(String::new());
            while let Some(after) = next {
                let request = PageRequest { space, after, limit: PAGE_KEYS_MAX, at: Some(self.at) };
                let ((_, mut pairs), mut part) = (read(member, request).await?, Vec::new());
                for (key, value) in &pairs {
                    put_bytes(&mut part, &Keyspaces::export_key(space, key));
                    put_bytes(&mut part, value);
                }
                next = pairs.pop().map(|(key, _)| key);
                // The writer reports why it has ended.
                if next.is_some() && parts.send(part).await.is_err() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

async fn read(member: &Member, request: PageRequest) -> Result<Page, Refusal> {
    let read_page = member.service().groups.read_page.ok_or(Refusal::NO_LEADER)?;
    read_page(member, request).await.map_err(|why| {
        let text = format!(
            "the keys of all groups cannot be read ({why}): try again. A backup needs every group, must end \
             within `version-retention`, and fails if a range moves meanwhile"
        );
        Refusal::new(Code::Unavailable, text)
    })
}
