//! ZooKeeper's tree and clients for operators, and the import of a tree. These routes ignore ACLs, so they
//! need the role `root`. The listings read this member's state, which may be stale.

use super::store::{invalid_after, page, unreadable};
use super::{Answer, Call, access, space};
use crate::host::AskError;
use crate::net::http1::{ApiError, json_response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use synod_keyspaces::text::shown;
use synod_protocols::Wire;
use synod_replica::model::{ClusterState, DataModel};
use synod_replica::{ClientError, Outcome, Request};
use synod_service::Response;
use synod_zookeeper::protocol::{Acl, SessionId, Stat};
use synod_zookeeper::{Applied, Command, ImportStep, Node};

/// Default and maximum length of a page.
const PAGE: (usize, usize) = (100, 500);
/// Maximum number of ephemeral nodes that are named for a session.
const PATHS_MAX: usize = 3;
/// Maximum length of a path in an error. The rest is omitted.
const SHOWN_CHARS_MAX: usize = 200;
/// Size of the nodes at which a page of an export ends, in bytes.
const EXPORT_BYTES_MAX: usize = 256 << 10;

/// Shows a node, and a page of its children.
pub(super) async fn nodes(call: &Call) -> Answer {
    let path = call.query("path").unwrap_or("/");
    let limit = call.limit(PAGE.0, PAGE.1)?;
    let state = call.member().state();
    let tree = &state.models().zookeeper;
    let children =
        tree.children_after(path, call.query("after").unwrap_or_default(), limit + 1).map_err(unreadable)?;
    let (children, next) = first_page(children.into_iter(), limit, |(name, _)| name.clone());
    let children: Value =
        children.iter().map(|(name, stat)| json!({"name": name, "stat": shown_stat(stat)})).collect();
    let mut content = json!({
        "zxid": tree.zxid().to_string(), "nodes": tree.node_count(), "importing": tree.is_importing(),
        "children": children,
    });
    if let Some(Node { data, acl, stat, .. }) = tree.node(path).map_err(unreadable)? {
        let acl: Value = acl.iter().map(shown_entry).collect();
        content["node"] =
            json!({"data": shown(&data.unwrap_or_default()), "acl": acl, "stat": shown_stat(&stat)});
    }
    page(content, next)
}

/// Lists the sessions of the cluster.
pub(super) async fn sessions(call: &Call) -> Answer {
    let after = session_id(call.query("after").unwrap_or("0")).ok_or_else(invalid_after)?;
    let only = call.query("id").map(session_id);
    let state = call.member().state();
    let tree = &state.models().zookeeper;
    let wanted = tree.sessions().filter(|info| info.id > after && only.is_none_or(|id| id == Some(info.id)));
    let (infos, next) = first_page(wanted, call.limit(PAGE.0, PAGE.1)?, |info| info.id.to_string());
    let mut sessions = Vec::new();
    for info in infos {
        sessions.push(json!({
            "id": info.id.to_string(), "timeout-ms": info.timeout.as_millis(), "ephemerals": info.ephemerals,
            "paths": tree.first_ephemerals(info.id, PATHS_MAX).map_err(unreadable)?,
        }));
    }
    page(json!({"sessions": sessions}), next)
}

/// Ends a session, and deletes its ephemeral nodes.
pub(super) async fn end_session(call: &Call) -> Answer {
    let id = session_id(call.parameter("session"));
    let attachment = id.and_then(|id| call.member().state().models().zookeeper.attachment(id));
    let attachment = attachment.ok_or_else(|| {
        let why = "there is no such session: GET /v1/zookeeper/sessions lists them";
        ApiError::new(StatusCode::NOT_FOUND, "session-unknown", why)
    })?;
    match call.member().request(Request::Command(Command::Reject { attachment }.to_log())).await? {
        Outcome::Applied { response: Response::ZooKeeper(Applied::Done), .. } => {
            Ok(json_response(StatusCode::OK, &json!({"ended": attachment.session.to_string()})))
        }
        _ => {
            let why = "the session has moved or ended meanwhile, so nothing was done: try again";
            Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, "busy", why))
        }
    }
}

/// Lists the connections to this member.
pub(super) async fn connections(call: &Call) -> Answer {
    let after: u64 = call.query("after").unwrap_or("0").parse().map_err(|_| invalid_after())?;
    let services = call.member().service();
    let service = services.member().services().zookeeper.service();
    let wanted = service.connections().filter(|info| info.id.0 > after);
    let (infos, next) = first_page(wanted, call.limit(PAGE.0, PAGE.1)?, |info| info.id.0.to_string());
    let connections = infos.iter().map(|info| {
        json!({
            "address": info.address, "session": info.session.map(|id| id.to_string()).unwrap_or_default(),
            "watches": info.watches, "queued": info.queued, "received": info.received,
        })
    });
    page(json!({"connections": connections.collect::<Value>()}), next)
}

/// Applies a step of an import.
pub(super) async fn import(call: &Call) -> Answer {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Body {
        id: u64,
        step: String,
    }
    let Body { id, step } = call.json("`id` and `step`, as `synod import zookeeper` does")?;
    let step = STANDARD.decode(step).ok().and_then(|bytes| ImportStep::from_bytes(bytes.into()).ok());
    let step = step.ok_or_else(|| {
        ApiError::malformed("`step` is invalid: use the cluster's release of `synod`".to_owned())
    })?;
    if matches!(step, ImportStep::Begin { .. } | ImportStep::Nodes { .. }) {
        space::require(call)?;
    }
    if let ImportStep::Nodes { nodes } = &step {
        check_limits(call, nodes)?;
    }
    // The log refuses the step if the users change after this check.
    let mut cluster = ClusterState::default();
    call.member().state().models().share(&mut cluster);
    access::permit_route(call).await?;
    let command = Command::Import { id, users_revision: cluster.users_revision, step };
    match call.member().request(Request::Command(command.to_log())).await? {
        Outcome::Applied { response: Response::ZooKeeper(Applied::Import(result)), .. } => {
            result.map_err(|why| ApiError::new(StatusCode::CONFLICT, "import-refused", why.to_string()))?;
            Ok(json_response(StatusCode::OK, &json!({})))
        }
        _ => Err(AskError::Replica(ClientError::Busy).into()),
    }
}

/// Returns a page of all nodes. As before every POST, the member has caught up with a quorum.
pub(super) async fn export(call: &Call) -> Answer {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Body {
        after: Option<String>,
    }
    let Body { after } = call.json("an object, with the last path of the previous page in `after`")?;
    let nodes =
        call.member().state().models().zookeeper.nodes_after(after.as_deref(), PAGE.1, EXPORT_BYTES_MAX);
    Ok(json_response(
        StatusCode::OK,
        &json!({"nodes": STANDARD.encode(nodes.map_err(unreadable)?.to_bytes())}),
    ))
}

/// Refuses nodes that clients could not write again. Otherwise they would fail only after the migration.
fn check_limits(call: &Call, nodes: &[Node]) -> Result<(), ApiError> {
    let config = &call.member().config;
    let limits = config.zookeeper.to_service(config).limits;
    for node in nodes {
        if let Some((limit, bytes)) = node.excess(limits, config.zookeeper.request_size_max) {
            let path = node.path.chars().take(SHOWN_CHARS_MAX).collect::<String>();
            let option = limit.name();
            let why = format!("cannot import {path:?}: it needs {option} = {bytes} on all members");
            return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", why).at(option));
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

fn shown_stat(stat: &Stat) -> Value {
    let owner = (stat.ephemeral_owner != SessionId::default()).then(|| stat.ephemeral_owner.to_string());
    json!({
        "czxid": stat.czxid.to_string(), "mzxid": stat.mzxid.to_string(), "pzxid": stat.pzxid.to_string(),
        "created-ms": stat.ctime, "changed-ms": stat.mtime, "session": owner.unwrap_or_default(),
        "version": stat.version, "cversion": stat.cversion, "aversion": stat.aversion,
        "data-bytes": stat.data_length, "children": stat.num_children,
    })
}

/// Shows an entry of an ACL without the hash of a password.
fn shown_entry(Acl { permissions, id }: &Acl) -> Value {
    let user = id.name.split(':').next().filter(|_| id.scheme == "digest");
    json!({"scheme": id.scheme, "id": user.unwrap_or(&id.name), "permissions": permissions})
}

/// OpenAPI description of these paths.
#[cfg(test)]
pub(super) fn paths() -> Value {
    use super::openapi::{answer, body, list_of, object_with, operation, query_parameter};
    let [string, integer, boolean] = ["string", "integer", "boolean"].map(|kind| json!({"type": kind}));
    let text = |name, description| query_parameter(name, description, string.clone(), Value::Null);
    let listing = |summary, description, own: Option<Value>, mut fields: Value| {
        (fields["more"], fields["next"]) = (boolean.clone(), string.clone());
        let limit = json!({"type": "integer", "minimum": 1, "maximum": PAGE.1, "default": PAGE.0});
        let limit = query_parameter("limit", "Maximum length of the page.", limit, json!(10));
        let parameters =
            own.into_iter().chain([text("after", "Field `next` of the previous response."), limit]);
        let answers = [answer(200, "A page.", object_with(fields))];
        json!({"get": operation(summary, description, parameters, answers)})
    };
    let internal = |summary, request, example, response| {
        let description =
            "Only for `synod import zookeeper` of the same release: steps and nodes are encoded.";
        let answers = [answer(200, "Done.", object_with(response)), super::openapi::elsewhere()];
        json!({"post": body(operation(summary, description, [], answers), object_with(request), example)})
    };
    let stat = object_with(json!({
        "czxid": string, "mzxid": string, "pzxid": string, "created-ms": integer, "changed-ms": integer,
        "session": string, "version": integer, "cversion": integer, "aversion": integer,
        "data-bytes": integer, "children": integer,
    }));
    let acl = list_of(json!({"scheme": string, "id": string, "permissions": integer}));
    let node = object_with(json!({"data": {"$ref": "#/components/schemas/Text"}, "acl": acl, "stat": stat}));
    let children = list_of(json!({"name": string, "stat": stat}));
    let paths = json!({"type": "array", "items": string});
    let session = json!({"id": string, "timeout-ms": integer, "ephemerals": integer, "paths": paths});
    let connection = json!({
        "address": string, "session": string, "watches": integer, "queued": integer, "received": integer,
    });
    let abort = json!({"id": 1, "step": STANDARD.encode(ImportStep::Abort.to_bytes())});
    let mut import =
        internal("Apply a step of an import", json!({"id": integer, "step": string}), abort, json!({}));
    import["post"]["x-example-status"] = 409.into();
    json!({
        "/v1/zookeeper/nodes": listing(
            "Show a node of ZooKeeper's tree, and its children",
            "`node` is missing if it does not exist. Reads this member's state, which may be stale.",
            Some(text("path", "Path of the node. The default is the root.")),
            json!({
                "zxid": string, "nodes": integer, "importing": boolean, "node": node, "children": children
            }),
        ),
        "/v1/zookeeper/sessions": listing(
            "List the sessions of ZooKeeper's clients",
            "`paths` are the first ephemeral nodes, and `ephemerals` is their total number. To find the \
             others, list the nodes: each names its session.",
            Some(text("id", "Hexadecimal id of the only session to list.")),
            json!({"sessions": list_of(session)}),
        ),
        "/v1/zookeeper/sessions/{session}": session_path(),
        "/v1/zookeeper/connections": listing(
            "List the connections of ZooKeeper's clients to this member",
            "`session` is empty before the handshake.",
            None,
            json!({"connections": list_of(connection)}),
        ),
        "/v1/zookeeper/import": import,
        "/v1/zookeeper/export": internal(
            "Read back the nodes of an import", json!({"after": string}), json!({}), json!({"nodes": string})
        ),
    })
}

#[cfg(test)]
fn session_path() -> Value {
    use super::openapi::{answer, elsewhere, finds_nothing, object_with, operation, path_parameter};
    json!({"delete": finds_nothing(operation(
        "End the session of a client of ZooKeeper",
        "Deletes its ephemeral nodes at once. Its client may still believe that it holds their locks.",
        [path_parameter("session", "Hexadecimal id of the session.", "0x7")],
        [answer(200, "It has ended.", object_with(json!({"ended": {"type": "string"}}))), elsewhere()],
    ))})
}
