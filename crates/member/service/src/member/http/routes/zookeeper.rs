//! ZooKeeper's tree and clients for operators, and the import of a tree. These routes ignore ACLs, so they
//! need the role `root`. The listings read this member's state, which may be stale.

use super::prelude::*;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use synod_api::zookeeper::{
    self as api, AclEntry, Child, Connection, ConnectionPage, ExportPage, ExportRequest, ImportRequest,
    Imported, NodePage, Session, SessionEnded, SessionPage,
};
use synod_protocols::Wire;
use synod_replica::ClientError;
use synod_replica::model::{ClusterState, DataModel};
use synod_zookeeper::protocol::{Acl, SessionId, Stat};
use synod_zookeeper::{Applied, Command, ImportProgress, ImportStep, Node};

/// Maximum length of a page.
const PAGE_MAX: usize = 500;
/// Maximum number of ephemeral nodes that are named for a session.
const PATHS_MAX: usize = 3;
/// Maximum length of a path in an error. The rest is omitted.
const SHOWN_CHARS_MAX: usize = 200;

const PATH: Parameter = Parameter::query("path", "Path of the node. The default is the root.");
const ID: Parameter = Parameter::query("id", "Hexadecimal id of the only session to list.");
const SESSION: Parameter = Parameter::path("session", "Hexadecimal id of the session.", "0x7");
const LIMIT: Parameter = Parameter::limit(100, PAGE_MAX);

routes!(
    /// Show a node of ZooKeeper's tree, and its children
    ///
    /// Reads this member's state, which may be stale.
    #[route("GET /v1/zookeeper/nodes", Access::Admin, parameters(&[PATH, AFTER, LIMIT]))]
    fn nodes(cx: &mut Context<'_, '_>) -> Handled<NodePage> {
        let path = cx.query(&PATH).unwrap_or("/");
        let limit = cx.limit(&LIMIT)?;
        let tree = &cx.state().models().zookeeper;
        let children = tree.children_after(path, cx.query(&AFTER).unwrap_or_default(), limit + 1)?;
        let children = children.into_iter().map(|(name, stat)| Child { name, stat: describe_stat(&stat) });
        let (children, next) = first_page(children, limit, |child| child.name.clone());

        let node = tree.node(path)?.map(|Node { data, acl, stat, .. }| api::Node {
            data: data.unwrap_or_default().into(),
            acl: acl.iter().map(describe_acl).collect(),
            stat: describe_stat(&stat),
        });
        done(NodePage {
            zxid: tree.zxid().to_string(),
            nodes: tree.node_count(),
            importing: tree.is_importing(),
            node,
            children,
            more: next.is_some(),
            next,
        })
    }

    /// List the sessions of ZooKeeper's clients
    #[route("GET /v1/zookeeper/sessions", Access::Admin, parameters(&[ID, AFTER, LIMIT]))]
    fn sessions(cx: &mut Context<'_, '_>) -> Handled<SessionPage> {
        let after = session_id(cx.query(&AFTER).unwrap_or("0")).ok_or_else(invalid_after)?;
        let only = cx.query(&ID).map(session_id);
        let tree = &cx.state().models().zookeeper;
        let wanted =
            tree.sessions().filter(|info| info.id > after && only.is_none_or(|id| id == Some(info.id)));
        let (infos, next) = first_page(wanted, cx.limit(&LIMIT)?, |info| info.id.to_string());

        let mut sessions = Vec::new();
        for info in infos {
            let paths = tree.first_ephemerals(info.id, PATHS_MAX)?;
            sessions.push(Session {
                id: info.id.to_string(),
                timeout_ms: millis(info.timeout),
                ephemerals: info.ephemerals,
                paths,
            });
        }
        done(SessionPage { sessions, more: next.is_some(), next })
    }

    /// End the session of a client of ZooKeeper
    ///
    /// Deletes its ephemeral nodes at once. Its client may still believe that it holds their locks.
    #[route(
        "DELETE /v1/zookeeper/sessions/{session}",
        Access::Admin,
        parameters(&[SESSION]),
        example_status(404)
    )]
    fn end_session(cx: &mut Context<'_, '_>) -> Handled<SessionEnded> {
        let attachment =
            session_id(&cx.segment(&SESSION)).and_then(|id| cx.state().models().zookeeper.attachment(id));
        let attachment = attachment.ok_or_else(|| {
            let why = "there is no such session: GET /v1/zookeeper/sessions lists them";
            ApiError::new(StatusCode::NOT_FOUND, ErrorCode::SessionUnknown, why)
        })?;
        cx.ask_replica(requests::zookeeper(&Command::Reject { attachment })).map(move |_, response| {
            match response {
                Applied::Done => Ok(SessionEnded { ended: attachment.session.to_string() }),
                _ => {
                    let why = "the session has moved or ended meanwhile, so nothing was done: try again";
                    Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, ErrorCode::Busy, why).into())
                }
            }
        })
    }

    /// List the connections of ZooKeeper's clients to this member
    #[route("GET /v1/zookeeper/connections", Access::Admin, parameters(&[AFTER, LIMIT]))]
    fn connections(cx: &mut Context<'_, '_>) -> Handled<ConnectionPage> {
        let after: u64 = cx.query(&AFTER).unwrap_or("0").parse().map_err(|_| invalid_after())?;
        let wanted = cx.services.zookeeper.service().connections().filter(|info| info.id.0 > after);
        let (infos, next) = first_page(wanted, cx.limit(&LIMIT)?, |info| info.id.0.to_string());
        let connections = infos.iter().map(|info| Connection {
            address: info.address.to_string(),
            session: info.session.map(|id| id.to_string()).unwrap_or_default(),
            watches: info.watches,
            queued: info.queued,
            received: info.received,
        });
        done(ConnectionPage { connections: connections.collect(), more: next.is_some(), next })
    }

    /// Apply a step of an import
    ///
    /// Only for `synod import zookeeper` of the same release.
    #[route(
        "POST /v1/zookeeper/import",
        Access::Admin,
        without_space,
        internal_body,
        syntax("`id` and `step`, as `synod import zookeeper` does"),
        example(r#"{"id":1,"step":"BA=="}"#),
        example_status(409)
    )]
    fn import(cx: &mut Context<'_, '_>, body: &ImportRequest) -> Handled<Imported> {
        let step =
            STANDARD.decode(&body.step).ok().and_then(|bytes| ImportStep::from_bytes(bytes.into()).ok());
        let step = step
            .ok_or_else(|| ApiError::malformed("`step` is invalid: use the cluster's release of `synod`"))?;
        if matches!(step, ImportStep::Begin { .. } | ImportStep::Nodes { .. }) {
            cx.require_space(Growth::Data)?;
        }
        if let ImportStep::Nodes { nodes } = &step {
            check_limits(cx, nodes)?;
        }

        // The log refuses the step if the users change after its admission.
        let mut cluster = ClusterState::default();
        cx.state().models().share(&mut cluster);
        let command = Command::Import { id: body.id, users_revision: cluster.users_revision, step };
        cx.ask_replica(requests::zookeeper(&command)).map(|_, response| match response {
            Applied::Import(Ok(progress)) => Ok(Imported { more: progress == ImportProgress::More }),
            Applied::Import(Err(why)) => Err(conflict(ErrorCode::ImportRefused, why.to_string()).into()),
            _ => Err(ClientError::Busy.into()),
        })
    }

    /// Read back the nodes of an import
    ///
    /// Only for `synod import zookeeper` of the same release.
    #[route("POST /v1/zookeeper/export", Access::Admin, without_space, example(r#"{"after":"/app"}"#))]
    fn export(cx: &mut Context<'_, '_>, body: &ExportRequest) -> Handled<ExportPage> {
        let nodes = cx.state().models().zookeeper.imported_after(body.after.as_deref())?;
        done(ExportPage { nodes: STANDARD.encode(nodes.to_bytes()) })
    }
);

/// Refuses nodes that clients could not write again. Otherwise they would fail only after the migration.
fn check_limits(cx: &Context<'_, '_>, nodes: &[Node]) -> Result<(), ApiError> {
    let config = &cx.config.zookeeper;
    let limits = config.limits;
    for node in nodes {
        if let Some((limit, bytes)) = node.excess(limits, cx.config.http.zookeeper_request_bytes_max) {
            let path = node.path.chars().take(SHOWN_CHARS_MAX).collect::<String>();
            let option = limit.name();
            let why = format!("cannot import {path:?}: it needs {option} = {bytes} on all members");
            return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, ErrorCode::TooLarge, why).at(option));
        }
    }
    Ok(())
}

fn session_id(text: &str) -> Option<SessionId> {
    i64::from_str_radix(text.trim_start_matches("0x"), 16).ok().map(SessionId)
}

/// Returns the first items, and the position of the last one if more follow.
fn first_page<T>(
    mut items: impl Iterator<Item = T>,
    limit: usize,
    position: fn(&T) -> String,
) -> (Vec<T>, Option<String>) {
    let first: Vec<T> = items.by_ref().take(limit).collect();
    let next = items.next().and(first.last()).map(position);
    (first, next)
}

fn describe_stat(stat: &Stat) -> api::Stat {
    let owner = (stat.ephemeral_owner != SessionId::default()).then(|| stat.ephemeral_owner.to_string());
    api::Stat {
        czxid: stat.czxid.to_string(),
        mzxid: stat.mzxid.to_string(),
        pzxid: stat.pzxid.to_string(),
        created_ms: stat.ctime,
        changed_ms: stat.mtime,
        session: owner.unwrap_or_default(),
        version: stat.version,
        cversion: stat.cversion,
        aversion: stat.aversion,
        data_bytes: stat.data_length,
        children: stat.num_children,
    }
}

/// Describes an entry of an ACL without the hash of a password.
fn describe_acl(Acl { permissions, id }: &Acl) -> AclEntry {
    let user = id.name.split(':').next().filter(|_| id.scheme == "digest");
    AclEntry { scheme: id.scheme.clone(), id: user.unwrap_or(&id.name).to_owned(), permissions: *permissions }
}
