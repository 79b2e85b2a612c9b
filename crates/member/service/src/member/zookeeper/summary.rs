//! The data of the four-letter commands.

use super::Response;
use super::logins::{ROUTE, check_role};
use crate::member::members::is_learner;
use crate::member::{self, Call, Context, Policy, Rejection};
use std::task::Poll;
use std::time::Duration;
use synod_auth::{Access, Auth, AuthError, Route};
use synod_protocols::log::Role;
use synod_replica::Readiness;
use synod_zookeeper::protocol::Zxid;
use synod_zookeeper::service::{ConnectionInfo, Stats};

/// The state of a member that serves ZooKeeper's clients.
#[derive(Clone, Debug)]
pub struct Summary {
    /// Counters since the start.
    pub stats: Stats,
    /// All connections in a detailed summary, and otherwise none.
    pub clients: Vec<ConnectionInfo>,
    /// Number of connections.
    pub connections: usize,
    /// Number of connections with watches.
    pub watching: usize,
    /// Number of watches.
    pub watches: usize,
    /// Number of watched paths.
    pub watched_paths: usize,
    /// Number of requests without a reply.
    pub queued: usize,
    /// ZooKeeper's name for the member's role.
    pub mode: &'static str,
    /// Id of the last change.
    pub zxid: Zxid,
    /// Number of nodes.
    pub nodes: u64,
    /// Number of sessions in the cluster.
    pub sessions: usize,
    /// Number of ephemeral nodes.
    pub ephemerals: u64,
    /// Size of all paths and data, in bytes.
    pub data_bytes: u64,
    /// Number of `sync` requests without a reply.
    pub syncs: usize,
    /// Time since the member started.
    pub uptime: Duration,
    /// Number of voters.
    pub voters: usize,
    /// Number of other voters that respond to this member.
    pub followers: usize,
    /// Number of learners that do.
    pub observers: usize,
}

pub(super) struct Summarize {
    pub is_detailed: bool,
    pub needs_user: bool,
}

impl Call for Summarize {
    fn policy(&self, _: &Context<'_>) -> Policy {
        let route = if self.needs_user { ROUTE } else { Route { access: Access::Open, ..ROUTE } };
        Policy::read(route)
    }

    fn permit(&self, users: &Auth, user: Option<&str>) -> Result<(), AuthError> {
        if self.needs_user { check_role(users, user) } else { Ok(()) }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<member::Response, Rejection>> {
        let is_serving =
            cx.replica.readiness() == Readiness::Ready && !cx.state().models().zookeeper.is_importing();
        let summary = is_serving.then(|| Box::new(summary(cx, self.is_detailed)));
        Poll::Ready(Ok(member::Response::ZooKeeper(Response::Summary(summary))))
    }
}

fn summary(cx: &Context<'_>, is_detailed: bool) -> Summary {
    let tree = &cx.state().models().zookeeper;
    let service = &cx.services.zookeeper.service;
    let clients: Vec<_> = service.connections().collect();
    let members = cx.replica.process().members();
    let responding =
        members.iter().filter(|member| member.id != cx.config.id && cx.env.is_responding(member.id));
    let (observers, followers): (Vec<_>, Vec<_>) = responding.partition(|member| is_learner(member.part));
    Summary {
        data_bytes: tree.data_bytes(),
        syncs: clients.iter().map(|client| client.syncs).sum(),
        uptime: cx.now.since(cx.services.zookeeper.started.unwrap_or(cx.now)),
        voters: members.iter().filter(|member| !is_learner(member.part)).count(),
        followers: followers.len(),
        observers: observers.len(),
        stats: service.stats(),
        connections: clients.len(),
        watching: clients.iter().filter(|client| client.watches > 0).count(),
        watches: clients.iter().map(|client| client.watches).sum(),
        watched_paths: service.watched_paths(),
        queued: clients.iter().map(|client| client.queued).sum(),
        clients: if is_detailed { clients } else { Vec::new() },
        mode: match cx.replica.log_status().role {
            Role::Leader if members.len() == 1 => "standalone",
            Role::Leader => "leader",
            Role::Learner => "observer",
            _ => "follower",
        },
        zxid: tree.zxid(),
        nodes: tree.node_count(),
        sessions: tree.sessions().len(),
        ephemerals: tree.sessions().map(|session| session.ephemerals).sum(),
    }
}
