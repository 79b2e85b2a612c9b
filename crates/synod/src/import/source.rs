//! Reads a subtree of a running ZooKeeper, parents first.

use super::Checksum;
use crate::common::failure::Failure;
use crate::common::zookeeper::{Reply, Session};
use std::fmt::Display;
use std::time::Duration;
use synod_zookeeper::protocol::{Acl, ErrorCode, Request, Response, SessionId, Zxid};
use synod_zookeeper::{Node, is_within};

/// Maximum number of nodes that are read at a time. All are in memory, also at the source.
const NODES_MAX: usize = 128;
/// Nodes that every server creates itself.
const BUILT_IN: [&str; 3] = ["/zookeeper", "/zookeeper/config", "/zookeeper/quota"];
/// Schemes in which Synod's clients can have an identity.
const SCHEMES: [&str; 5] = ["world", "sasl", "digest", "ip", "x509"];

/// A server, and the login at it.
pub(super) struct Source<'a> {
    pub(super) address: &'a str,
    /// Path of the subtree.
    pub(super) root: String,
    pub(super) login: Login<'a>,
    pub(super) timeout: Duration,
}

pub(super) enum Login<'a> {
    Anonymous,
    Digest { user: &'a str, password: String },
    Sasl { user: &'a str, password: String },
}

/// One pass over a source.
pub(super) struct Walk {
    session: Session,
    /// Zxid at the beginning of the import. No node may have a later one.
    first: Zxid,
    /// Paths of the unread nodes whose parents are read.
    waiting: Vec<String>,
    pub(super) summary: Summary,
}

/// Stats of a pass.
#[derive(Default, PartialEq)]
pub(super) struct Summary {
    /// Number of nodes to copy, and the size of their data.
    pub(super) nodes: u64,
    pub(super) bytes: usize,
    /// Numbers of nodes that are left out.
    pub(super) ephemerals: u64,
    pub(super) system: u64,
    /// Number of nodes with a scheme that is not in [`SCHEMES`].
    pub(super) foreign_acls: u64,
    /// Number of nodes with the scheme `sasl`.
    pub(super) sasl_acls: u64,
    checksum: Checksum,
}

impl Source<'_> {
    /// Returns the zxid of the last change.
    pub(super) async fn zxid(&self) -> Result<Zxid, Failure> {
        Ok(self.walk(Zxid::default()).await?.finish().await.1)
    }

    /// Begins a pass. Its new session is a write, so the server has all earlier changes.
    pub(super) async fn walk(&self, first: Zxid) -> Result<Walk, Failure> {
        let opened = Session::open(self.address, self.timeout).await;
        let mut session = opened.map_err(|why| unreachable(format!("{}: {why}", self.address)))?;
        let is_accepted = match &self.login {
            Login::Anonymous => true,
            Login::Digest { user, password } => {
                let login = Request::Auth {
                    scheme: "digest".into(),
                    credential: format!("{user}:{password}").into(),
                };
                session.call(login).await.map_err(unreachable)?.is_ok()
            }
            Login::Sasl { user, password } => session.log_in(user, password).await.map_err(unreachable)?,
        };
        if !is_accepted {
            return Err(Failure::No(
                "The source has refused the login. Check the user and the password.".into(),
            ));
        }

        let root = &self.root;
        for request in
            [Request::Sync { path: "/".into() }, Request::Exists { path: root.clone(), watch: false }]
        {
            session.call(request).await.map_err(unreachable)?.map_err(|error| match error {
                ErrorCode::NO_NODE => Failure::No(format!("The source has no node {root}. Check the path.")),
                error => unreadable(root, error),
            })?;
        }
        Ok(Walk { session, first, waiting: vec![root.clone()], summary: Summary::default() })
    }
}

impl Walk {
    /// Returns the next nodes to copy, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<Node>>, Failure> {
        let paths = self.waiting.split_off(self.waiting.len().saturating_sub(NODES_MAX));
        if paths.is_empty() {
            return Ok(None);
        }
        let reads = |path: &String| {
            [
                Request::GetData { path: path.clone(), watch: false },
                Request::GetAcl { path: path.clone() },
                Request::GetChildren { path: path.clone(), watch: false, with_stat: false },
            ]
        };
        let requests: Vec<Request> = paths.iter().flat_map(reads).collect();
        let replies = self.session.pipeline(&requests).await.map_err(unreachable)?;
        let nodes =
            paths.into_iter().zip(replies.chunks(3)).map(|(path, replies)| self.on_node(path, replies));
        nodes.filter_map(Result::transpose).collect::<Result<_, _>>().map(Some)
    }

    /// Ends the pass. Also returns the last zxid of the source.
    pub(super) async fn finish(self) -> (Summary, Zxid) {
        let zxid = self.session.zxid();
        self.session.close().await;
        (self.summary, zxid)
    }

    /// Returns the node, unless it is left out.
    fn on_node(&mut self, path: String, replies: &[Reply]) -> Result<Option<Node>, Failure> {
        let [Ok(Response::Data(data, stat)), Ok(Response::Acl(acl, _)), Ok(Response::Children(names, _))] =
            replies
        else {
            return Err(match replies.iter().find_map(|reply| reply.clone().err()).unwrap_or_default() {
                ErrorCode::NO_NODE => changed(&path),
                error => unreadable(&path, error),
            });
        };
        self.waiting.extend(names.iter().map(|name| format!("{}/{name}", path.trim_end_matches('/'))));
        let summary = &mut self.summary;
        if is_within(&path, "/zookeeper") {
            summary.system += u64::from(!BUILT_IN.contains(&path.as_str()));
            return Ok(None);
        }
        if stat.mzxid.max(stat.pzxid) > self.first {
            return Err(changed(&path));
        }
        if stat.ephemeral_owner != SessionId::default() {
            summary.ephemerals += 1;
            return Ok(None);
        }
        // Without the permission `admin`, ZooKeeper replaces the hashes.
        if acl.iter().any(|Acl { id, .. }| id.scheme == "digest" && id.name.ends_with(":x")) {
            return Err(unreadable(&path, "the password hashes of its ACL are hidden"));
        }
        summary.nodes += 1;
        summary.bytes += data.as_ref().map_or(0, |data| data.len());
        summary.foreign_acls +=
            u64::from(acl.iter().any(|Acl { id, .. }| !SCHEMES.contains(&id.scheme.as_str())));
        summary.sasl_acls += u64::from(acl.iter().any(|Acl { id, .. }| id.scheme == "sasl"));
        let acl = if acl.is_empty() { Acl::open() } else { acl.clone() };
        let node = Node { path, data: data.clone(), acl, stat: *stat };
        summary.checksum.add(&node);
        Ok(Some(node))
    }
}

pub(super) fn changed(what: &str) -> Failure {
    Failure::No(format!(
        "The source has changed during the import ({what}). Stop the clients of these nodes, wait until \
         their sessions and empty containers have expired, and import again."
    ))
}

fn unreadable(path: &str, why: impl Display) -> Failure {
    Failure::No(format!(
        "Cannot read {path} at the source: {why}. Log in as its owner or as ZooKeeper's super user, with \
         --digest-user or --sasl-user."
    ))
}

fn unreachable(why: impl Display) -> Failure {
    Failure::Unreachable(format!(
        "Cannot read the source ({why}). Check that this is the client port of a ZooKeeper with a quorum, or \
         raise --timeout."
    ))
}
