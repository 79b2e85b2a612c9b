//! `synod import`: copies the data of another system into a running cluster.
//!
//! An import has three passes: it copies the source, reads the copy back, and reads the source again.
//! Versions and zxids only grow. So if both passes over the source agree, they have read one state.

mod source;

use crate::common::api::{self, Client, insist};
use crate::common::arguments::{Cluster, PasswordSource};
use crate::common::failure::{Done, Failure};
use crate::common::progress::Progress;
use crate::common::runtime::{asked_to_stop, block_on};
use crate::common::zookeeper::chroot;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use http::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use source::{Login, Source, Summary};
use std::hash::{BuildHasher, DefaultHasher, Hasher, RandomState};
use std::time::{Duration, Instant};
use synod_api::zookeeper::{ExportPage, ExportRequest, ImportRequest, Imported};
use synod_protocols::Wire;
use synod_zookeeper::protocol::{FRAME_BYTES_MAX, Stat, Zxid};
use synod_zookeeper::{ImportStep, Node};

pub const EXAMPLE: &str = "\
Examples:
  synod import zookeeper 127.0.0.1:2181
  # Only the nodes of one application
  synod import zookeeper 127.0.0.1:2181/kafka
  # With ACLs, as ZooKeeper's super user
  synod import zookeeper 127.0.0.1:2181 --digest-user super \\
      --password-file super.txt

First stop the clients that use these nodes. With a path, other applications
can keep running on both sides, and the subtree appears when it is verified.
Without one, the cluster must have no ZooKeeper nodes, and refuses ZooKeeper's
clients meanwhile. The source is only read.
Sessions, ephemeral nodes and quotas are not copied. Containers and nodes with a
TTL become ordinary nodes.

Exit codes:
  0  the copy is complete and verified
  1  the source has changed, a node is unreadable, or the cluster has refused
  2  the options are invalid
  3  the source or the cluster did not respond";

/// Size of the nodes in one log entry in bytes, unless a single node is larger.
const STEP_BYTES_MAX: usize = 128 << 10;
/// Number of timeouts for which a request to the cluster is repeated, so that an election does no harm.
const RETRY_TIMEOUTS: u32 = 4;
/// The bits of ZooKeeper's zxid that count within an epoch.
const COUNTER_BITS: i64 = 0xffff_ffff;

/// Systems whose data can be imported.
#[derive(Subcommand, Debug)]
pub enum ImportCommand {
    /// Copy ZooKeeper's tree or a subtree with versions, counters and ACLs, and verify the copy
    #[command(name = "zookeeper", after_help = EXAMPLE)]
    ZooKeeper(ImportZooKeeper),
}

/// Options of `synod import zookeeper`.
#[derive(Args, Debug)]
pub struct ImportZooKeeper {
    /// Address of one ZooKeeper server, and the path of the subtree. Prefix it with https:// for TLS
    #[arg(value_name = "HOST:PORT[/PATH]")]
    pub source: String,
    /// User for a `digest` login at the source. It must be able to read all nodes and their ACLs
    #[arg(long, value_name = "NAME")]
    pub digest_user: Option<String>,
    /// User for a SASL DIGEST-MD5 login at the source
    #[arg(long, value_name = "NAME", conflicts_with = "digest_user")]
    pub sasl_user: Option<String>,
    #[command(flatten)]
    pub password: PasswordSource,
    #[command(flatten)]
    pub cluster: Cluster,
}

pub fn run(ImportCommand::ZooKeeper(options): &ImportCommand) -> Done {
    let path = chroot(&options.source).unwrap_or_default();
    let address = options.source[..options.source.len() - path.len()].trim_end_matches('/');
    let root = format!("/{}", path.trim_end_matches('/'));
    let password = options.password.read().map_err(|error| Failure::Usage(error.to_string()))?;
    let login = match (options.digest_user.as_deref(), options.sasl_user.as_deref(), password) {
        (None, None, None) => Login::Anonymous,
        (Some(user), _, Some(password)) => Login::Digest { user, password },
        (_, Some(user), Some(password)) => Login::Sasl { user, password },
        _ => {
            let text = "Use --digest-user or --sasl-user together with --password-file or --password-env.";
            return Err(Failure::Usage(text.into()));
        }
    };
    let import = Import {
        source: Source { address, root, login, timeout: options.cluster.timeout },
        target: api::client(&options.cluster)?,
        retry: options.cluster.timeout * RETRY_TIMEOUTS,
        id: RandomState::new().hash_one(()) | 1,
        progress: Progress::spinner(),
    };
    let (Summary { nodes, bytes, ephemerals, system, foreign_acls, sasl_acls, .. }, zxid) =
        block_on(import.run())?;
    if options.cluster.json {
        let left_out = json!({"ephemeral": ephemerals, "system": system});
        println!(
            "{}",
            json!({
                "nodes": nodes, "bytes": bytes, "zxid": zxid.to_string(), "left-out": left_out,
                "foreign-acls": foreign_acls, "sasl-acls": sasl_acls,
            })
        );
        return Ok(());
    }
    println!("Copied and verified {nodes} nodes with {bytes} bytes of data. New zxids are above {zxid}.");
    let warnings = [
        (ephemerals, "Ephemeral nodes, which are left out", "Their clients may still use the source."),
        (system, "Nodes below /zookeeper, which are left out", "Quotas do not apply here."),
        (sasl_acls, "Nodes whose ACL has the scheme sasl", "Their users need `synod user create --sasl`."),
        (
            foreign_acls,
            "Nodes whose ACL has an unsupported scheme",
            "Give them other ACLs as the super user.",
        ),
    ];
    for (count, what, advice) in warnings.into_iter().filter(|(count, ..)| *count > 0) {
        println!("{what}: {count}. {advice}");
    }
    Ok(())
}

struct Import<'a> {
    source: Source<'a>,
    target: Client,
    retry: Duration,
    id: u64,
    progress: Progress,
}

impl Import<'_> {
    async fn run(mut self) -> Result<(Summary, Zxid), Failure> {
        let first = self.source.zxid().await?;
        self.step(ImportStep::Begin { root: self.source.root.clone() }).await?;
        let mut copied = tokio::select! {
            copied = self.copy_and_verify(first) => copied,
            () = asked_to_stop() => Err(Failure::No("The import was interrupted.".into())),
        };
        if let Ok((_, zxid)) = copied {
            copied = self.step(ImportStep::Finish { zxid }).await.and(copied);
        }
        let Err(failure) = copied else { return copied };

        // The cluster refuses this if the import has finished after all.
        Err(failure.with(match self.step(ImportStep::Abort).await {
            Ok(()) => "Nothing was imported.",
            Err(_) => {
                "Clients see the whole copy or nothing of it. If they cannot use its path, import again."
            }
        }))
    }

    /// Also returns a zxid that is above all that the source's clients have seen.
    async fn copy_and_verify(&mut self, first: Zxid) -> Result<(Summary, Zxid), Failure> {
        let mut walk = self.source.walk(first).await?;
        let mut expected = Checksum::default();
        while let Some(nodes) = walk.next().await? {
            nodes.iter().for_each(|node| expected.add(&comparable(node)));
            for nodes in steps(nodes) {
                // A member cannot name a node whose request it has not read to the end.
                let large =
                    nodes.iter().find(|node| node.stat.data_length as usize > FRAME_BYTES_MAX).map(advice);
                let copied = self.step(ImportStep::Nodes { nodes }).await;
                copied.map_err(|failure| large.iter().fold(failure, |failure, line| failure.with(line)))?;
            }
            self.progress.set_message(format!("{} nodes copied", expected.count));
        }
        let (copied, _) = walk.finish().await;
        let found = self.read_copy().await?;
        if found != expected {
            return Err(Failure::No(format!(
                "The copy of {} nodes differs from the source's {}. Check the cluster with `synod verify`.",
                found.count, expected.count
            )));
        }
        let mut walk = self.source.walk(first).await?;
        while walk.next().await?.is_some() {
            self.progress.set_message(format!("{} of {} nodes unchanged", walk.summary.nodes, copied.nodes));
        }
        match walk.finish().await {
            (again, _) if again != copied => Err(source::changed("an ACL")),
            // The source continues to use zxids, and its clients may see those.
            (_, last) => Ok((copied, Zxid(last.0 | COUNTER_BITS))),
        }
    }

    async fn read_copy(&self) -> Result<Checksum, Failure> {
        let mut checksum = Checksum::default();
        let mut request = ExportRequest { after: None };
        loop {
            let page: ExportPage = self.post("/v1/zookeeper/export", &request).await?;
            let bytes = STANDARD.decode(page.nodes).ok();
            let nodes = bytes.and_then(|bytes| Vec::<Node>::from_bytes(bytes.into()).ok());
            let nodes = nodes.ok_or_else(|| {
                Failure::No("Cannot decode the copy. Use the cluster's release of `synod`.".into())
            })?;
            let Some(last) = nodes.last() else { return Ok(checksum) };
            request.after = Some(last.path.clone());
            nodes.iter().for_each(|node| checksum.add(&comparable(node)));
            self.progress.set_message(format!("{} nodes verified", checksum.count));
        }
    }

    async fn step(&self, step: ImportStep) -> Done {
        let request = ImportRequest { id: self.id, step: STANDARD.encode(step.to_bytes()) };
        while self.post::<Imported>("/v1/zookeeper/import", &request).await?.more {
            self.progress.set_message("removing the nodes of an unfinished import");
        }
        Ok(())
    }

    async fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, Failure> {
        let until = Instant::now() + self.retry;
        let request = api::request(Method::POST, path, body);
        Ok(insist(until, async || self.target.call(&request).await).await?)
    }
}

/// A checksum of nodes that does not depend on their order.
#[derive(Default, PartialEq)]
struct Checksum {
    count: u64,
    sum: u64,
}

impl Checksum {
    fn add(&mut self, node: &Node) {
        let mut hasher = DefaultHasher::new();
        hasher.write(&node.to_bytes());
        (self.count, self.sum) = (self.count + 1, self.sum.wrapping_add(hasher.finish()));
    }
}

/// Returns a node as if all its children were deleted, because ephemeral ones are. That keeps its counter.
fn comparable(node: &Node) -> Node {
    let cversion = node.stat.cversion.wrapping_add(node.stat.num_children);
    Node { stat: Stat { cversion, num_children: 0, ..node.stat }, ..node.clone() }
}

/// Returns the advice for a node above the default limit.
fn advice(Node { path, stat, .. }: &Node) -> String {
    format!(
        "{path} has {} bytes. Check that the members' options request-size-max and \
         zookeeper.request-size-max are as high as the source's jute.maxbuffer.",
        stat.data_length
    )
}

/// Divides nodes into log entries.
fn steps(nodes: Vec<Node>) -> Vec<Vec<Node>> {
    let mut steps = Vec::<Vec<Node>>::new();
    let mut filled = 0;
    for node in nodes {
        let bytes = node.to_bytes().len();
        filled += bytes;
        match steps.last_mut() {
            Some(step) if filled <= STEP_BYTES_MAX => step.push(node),
            _ => {
                filled = bytes;
                steps.push(vec![node]);
            }
        }
    }
    steps
}
