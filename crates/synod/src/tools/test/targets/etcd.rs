//! etcd 3.4 and later.

use super::{Fault, Target, isolated, program};
use crate::common::grpc;
use crate::tools::test::Test;
use crate::tools::test::cluster::{CALL_TIMEOUT, Cluster, Node, Problem, SETTLE_TIMEOUT};
use crate::tools::test::load::Effect;
use crate::tools::test::wait::{Boxed, retry_for};
use crate::tools::test::workload::{self, Workload};
use prost::Message;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::rc::Rc;
use synod_etcd::proto::etcdserverpb::{
    CompactionRequest, Member, MemberAddRequest, MemberListRequest, MemberListResponse, MemberRemoveRequest,
    RangeRequest, RangeResponse, StatusRequest, StatusResponse,
};
use synod_protocols::rng::Rng;

/// # Errors
/// The binary is not installed.
pub fn target(options: &Test) -> Result<Rc<dyn Target>, String> {
    Ok(Rc::new(Etcd { program: program(options, "etcd".as_ref(), Vec::new())? }))
}

struct Etcd {
    program: PathBuf,
}

impl Target for Etcd {
    fn workloads(&self) -> Vec<Workload> {
        workload::etcd::workloads()
    }

    /// etcd promises nothing if a member returns with an empty or older disk.
    fn faults(&self, _: &Workload, nodes: usize) -> Vec<Fault> {
        Fault::COMMON
            .into_iter()
            .chain(Fault::DAMAGE)
            .chain([Fault::Compact])
            .chain((nodes >= 3).then_some(Fault::Member))
            .collect()
    }

    fn version(&self) -> Option<Command> {
        Some(isolated(&self.program, "ETCD_", &["--version"]))
    }

    fn command(&self, nodes: &[Node], node: usize) -> Command {
        let Node { name, client, peer, peers, data, .. } = &nodes[node];
        let members =
            nodes.iter().zip(peers).map(|(node, address)| format!("{}=http://{address}", node.name));
        let mut command = isolated(&self.program, "ETCD_", &["--name", name, "--data-dir"]);
        command.arg(data).args([
            format!("--listen-client-urls=http://{client}"),
            format!("--advertise-client-urls=http://{client}"),
            format!("--listen-peer-urls=http://{peer}"),
            format!("--initial-advertise-peer-urls=http://{}", peers[node]),
            format!("--initial-cluster={}", members.collect::<Vec<_>>().join(",")),
        ]);
        // Older releases need this variable on ARM.
        command.envs(std::env::vars_os().filter(|(name, _)| name == "ETCD_UNSUPPORTED_ARCH"));
        command
    }

    fn is_ready<'a>(&'a self, nodes: &'a [Node], node: usize) -> Boxed<'a, bool> {
        Box::pin(async move { revision(&[nodes[node].client.to_string()]).await.is_ok() })
    }

    fn is_leader<'a>(&'a self, nodes: &'a [Node], node: usize) -> Boxed<'a, Option<bool>> {
        Box::pin(is_leader(nodes[node].client))
    }

    fn compact<'a>(&'a self, endpoint: &'a str) -> Boxed<'a, bool> {
        Box::pin(compact(endpoint))
    }

    fn inject<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        _: Fault,
        node: usize,
        _: Rng,
    ) -> Boxed<'a, Result<Effect, Problem>> {
        Box::pin(async move { replace(cluster, node).await.map(|()| Effect::Applied) })
    }

    fn replace_damaged<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        node: usize,
        _: Option<ExitStatus>,
    ) -> Boxed<'a, Result<bool, Problem>> {
        Box::pin(async move { replace(cluster, node).await.map(|()| true) })
    }
}

/// Compacts the store at its current revision. Returns true if that succeeded.
pub async fn compact(endpoint: &str) -> bool {
    let endpoint = [endpoint.to_owned()];
    let Ok(revision) = revision(&endpoint).await else { return false };
    call::<()>(&endpoint, "KV/Compact", &CompactionRequest { revision, physical: true }).await.is_ok()
}

/// True if a member claims to be the leader. `None` if it does not respond.
pub async fn is_leader(endpoint: SocketAddr) -> Option<bool> {
    let status: StatusResponse =
        call(&[endpoint.to_string()], "Maintenance/Status", &StatusRequest::default()).await.ok()?;
    Some(status.leader != 0 && status.leader == status.header?.member_id)
}

/// Returns the members, after all earlier changes.
///
/// # Errors
/// The endpoint does not respond, or has no quorum.
pub async fn members(endpoint: &str) -> Result<Vec<Member>, String> {
    let endpoint = [endpoint.to_owned()];
    // The list is a local read. A linearizable one lets the member catch up first.
    revision(&endpoint).await?;
    let list: MemberListResponse =
        call(&endpoint, "Cluster/MemberList", &MemberListRequest::default()).await?;
    Ok(list.members)
}

/// Removes a member, and starts a new one in its place.
async fn replace(cluster: &mut Cluster, node: usize) -> Result<(), Problem> {
    let others = cluster.others(node);
    let url = format!("http://{}", cluster.nodes[node].peers[node]);
    set_membership(&others, &url, false).await?;
    cluster.lose_data(node, Fault::LostDisk).await?;
    set_membership(&others, &url, true).await?;
    cluster.nodes[node].joining = vec!["--initial-cluster-state=existing".into()];
    cluster.start(node).await
}

/// Adds or removes the member with this peer URL, and waits until all others know it.
async fn set_membership(others: &[String], url: &str, is_member: bool) -> Result<(), Problem> {
    for endpoint in others {
        // etcd refuses changes until its members have been connected for five seconds.
        let attempt = async || {
            let members = members(endpoint).await?;
            let found = members.iter().find(|member| member.peer_urls == [url]);
            let endpoint = std::slice::from_ref(endpoint);
            match (found, is_member) {
                (Some(Member { id, .. }), false) => {
                    call(endpoint, "Cluster/MemberRemove", &MemberRemoveRequest { id: *id, force: false })
                        .await
                }
                (None, true) => {
                    let request =
                        MemberAddRequest { peer_urls: vec![url.into()], ..MemberAddRequest::default() };
                    call(endpoint, "Cluster/MemberAdd", &request).await
                }
                _ => Ok(()),
            }
        };
        let changed = retry_for(SETTLE_TIMEOUT, attempt).await;
        changed.map_err(|why| Problem::Inconclusive(format!("the members cannot be changed: {why}")))?;
    }
    Ok(())
}

async fn revision(endpoints: &[String]) -> Result<i64, String> {
    let request = RangeRequest { key: "ready".into(), ..RangeRequest::default() };
    let answer: RangeResponse = call(endpoints, "KV/Range", &request).await?;
    Ok(answer.header.unwrap_or_default().revision)
}

async fn call<Response: Message + Default>(
    endpoints: &[String],
    method: &str,
    request: &impl Message,
) -> Result<Response, String> {
    let answer = grpc::call(endpoints, CALL_TIMEOUT, &format!("/etcdserverpb.{method}"), request).await;
    answer.map_err(|error| error.to_string())
}
