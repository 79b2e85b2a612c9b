//! The paths of the API.

use super::definitions::{self, check_op, service_op};
use super::fields::Fields;
use super::view::{Form, View};
use super::{Action, Description, DnsPacket, Parsed, Read, Reply, Request, bad, relayed, unsupported};
use crate::agent::RelayKind;
use crate::command::{CatalogVerb, Command, Op, Query, Verb};
use crate::records::{Content, Index, SessionId, Status};
use synod_auth::Access::{Admin, Open, User};
use synod_auth::{Access, Route, Scope};

type Parser = fn(&Request<'_>) -> Parsed<Action>;

/// A method and a path, with the permission and the parser of its requests.
#[derive(Debug)]
pub struct Endpoint {
    route: Route,
    parser: Parser,
}

const fn endpoint(name: &'static str, access: Access, parser: Parser) -> Endpoint {
    Endpoint { route: Route { name, access }, parser }
}

const READ_KEYS: Access = Access::Read(Scope::ConsulKeys);
const WRITE_KEYS: Access = Access::Write(Scope::ConsulKeys);
const READ_SESSIONS: Access = Access::Read(Scope::ConsulSessions);
const WRITE_SESSIONS: Access = Access::Write(Scope::ConsulSessions);
const READ_CATALOG: Access = Access::Read(Scope::ConsulCatalog);
const WRITE_CATALOG: Access = Access::Write(Scope::ConsulCatalog);

/// All endpoints. A path that ends with a slash is followed by a key, a name or an id.
pub const ENDPOINTS: &[Endpoint] = &[
    endpoint("Consul PUT /v1/kv/", WRITE_KEYS, put_key),
    endpoint("Consul GET /v1/kv/", READ_KEYS, get_key),
    endpoint("Consul DELETE /v1/kv/", WRITE_KEYS, delete_key),
    endpoint("Consul PUT /v1/txn", User, txn),
    endpoint("Consul GET /v1/synod/locks", READ_KEYS, |r| read(r, Query::Locks, Form::List)),
    endpoint("Consul PUT /v1/synod/agent/heartbeat", WRITE_CATALOG, relayed::heartbeat),
    endpoint("Consul PUT /v1/synod/agent/publish", WRITE_CATALOG, |r| {
        write(r, relayed::publication(r)?, Form::Published)
    }),
    endpoint("Consul GET /v1/synod/agent/permissions", User, |_| Ok(Action::Authorize)),
    endpoint("Consul PUT /v1/synod/agent/dns", READ_CATALOG, |r| {
        Ok(Action::Resolve(DnsPacket { bytes: r.body.clone(), is_udp: r.has("udp") }))
    }),
    endpoint("Consul PUT /v1/session/create", WRITE_SESSIONS, |r| {
        let session = definitions::session(r, Fields::of(&r.json()?)?)?;
        write(r, Command::CreateSession { session }, Form::SessionId)
    }),
    endpoint("Consul PUT /v1/session/destroy/", WRITE_SESSIONS, |r| {
        write(r, Command::DestroySession { id: session(r)? }, Form::True)
    }),
    endpoint("Consul PUT /v1/session/renew/", WRITE_SESSIONS, |r| {
        Ok(Action::Renew(session(r)?, View::new(r, Form::Renewed)?))
    }),
    endpoint("Consul GET /v1/session/info/", READ_SESSIONS, |r| {
        read(r, Query::Session(session(r)?), Form::List)
    }),
    endpoint("Consul GET /v1/session/list", READ_SESSIONS, |r| read(r, Query::Sessions, Form::List)),
    endpoint("Consul GET /v1/session/node/", READ_SESSIONS, |r| {
        read(r, Query::NodeSessions(node(r)?), Form::List)
    }),
    endpoint("Consul PUT /v1/catalog/register", WRITE_CATALOG, |r| {
        change(r, defined(r, definitions::catalog_registration)?, Form::True)
    }),
    endpoint("Consul PUT /v1/catalog/deregister", WRITE_CATALOG, |r| {
        change(r, defined(r, definitions::catalog_deregistration)?, Form::True)
    }),
    endpoint("Consul GET /v1/catalog/datacenters", User, |r| describe(r, Description::Datacenters)),
    endpoint("Consul GET /v1/catalog/nodes", READ_CATALOG, |r| read(r, Query::Nodes, Form::Nodes)),
    endpoint("Consul GET /v1/catalog/node/", READ_CATALOG, |r| {
        read(r, Query::NodeServices(node(r)?), Form::Node)
    }),
    endpoint("Consul GET /v1/catalog/node-services/", READ_CATALOG, |r| {
        read(r, Query::NodeServices(node(r)?), Form::NodeList)
    }),
    endpoint("Consul GET /v1/catalog/services", READ_CATALOG, |r| read(r, Query::Services, Form::Tags)),
    endpoint("Consul GET /v1/catalog/service/", READ_CATALOG, |r| {
        read(r, Query::Service(service(r)?), Form::Flat)
    }),
    // No service is in a mesh, and none has the empty name.
    endpoint("Consul GET /v1/catalog/connect/", READ_CATALOG, |r| {
        read(r, Query::Service(String::new()), Form::Flat)
    }),
    endpoint("Consul GET /v1/health/connect/", READ_CATALOG, |r| {
        read(r, Query::Health(String::new()), Form::Nested)
    }),
    endpoint("Consul GET /v1/health/service/", READ_CATALOG, |r| {
        read(r, Query::Health(service(r)?), Form::Nested)
    }),
    endpoint("Consul GET /v1/health/checks/", READ_CATALOG, |r| {
        read(r, Query::Health(service(r)?), Form::ServiceChecks)
    }),
    endpoint("Consul GET /v1/health/node/", READ_CATALOG, |r| {
        read(r, Query::NodeChecks(node(r)?), Form::Checks(None))
    }),
    endpoint("Consul GET /v1/health/state/", READ_CATALOG, |r| {
        read(r, Query::Checks, Form::Checks(Some(r.named("check state")?).filter(|name| name != "any")))
    }),
    endpoint("Consul GET /v1/status/leader", Open, |r| describe(r, Description::Leader)),
    endpoint("Consul GET /v1/status/peers", User, |r| describe(r, Description::Peers)),
    endpoint("Consul GET /v1/agent/self", User, |r| describe(r, Description::Agent)),
    endpoint("Consul GET /v1/agent/members", READ_CATALOG, |r| {
        local(r, Query::Agents, Form::Members { is_wan: r.flag("wan")? })
    }),
    endpoint("Consul GET /v1/agent/services", READ_CATALOG, |r| {
        local(r, Query::NodeServices(r.node()), Form::AgentServices)
    }),
    endpoint("Consul GET /v1/agent/service/", READ_CATALOG, |r| {
        r.named("service ID")?;
        local(r, Query::NodeServices(r.node()), Form::AgentService)
    }),
    endpoint("Consul GET /v1/agent/checks", READ_CATALOG, |r| {
        local(r, Query::NodeChecks(r.node()), Form::AgentChecks)
    }),
    endpoint("Consul PUT /v1/agent/service/register", WRITE_CATALOG, |r| {
        change(r, defined(r, definitions::service_registration)?, Form::Empty)
    }),
    endpoint("Consul PUT /v1/agent/service/deregister/", WRITE_CATALOG, |r| {
        deregister(r, service_op, r.named("service ID")?)
    }),
    endpoint("Consul PUT /v1/agent/service/maintenance/", WRITE_CATALOG, |r| {
        change(r, definitions::maintenance(r, r.named("service ID")?)?, Form::Empty)
    }),
    endpoint("Consul PUT /v1/agent/maintenance", WRITE_CATALOG, |r| {
        change(r, definitions::maintenance(r, String::new())?, Form::Empty)
    }),
    endpoint("Consul PUT /v1/agent/check/register", WRITE_CATALOG, |r| {
        change(r, defined(r, definitions::check_registration)?, Form::Empty)
    }),
    endpoint("Consul PUT /v1/agent/check/deregister/", WRITE_CATALOG, |r| {
        deregister(r, check_op, r.named("check ID")?)
    }),
    endpoint("Consul PUT /v1/agent/check/pass/", WRITE_CATALOG, |r| {
        report(r, Status::Passing, r.text("note"))
    }),
    endpoint("Consul PUT /v1/agent/check/warn/", WRITE_CATALOG, |r| {
        report(r, Status::Warning, r.text("note"))
    }),
    endpoint("Consul PUT /v1/agent/check/fail/", WRITE_CATALOG, |r| {
        report(r, Status::Critical, r.text("note"))
    }),
    endpoint("Consul PUT /v1/agent/check/update/", WRITE_CATALOG, |r| {
        let json = r.json()?;
        let body = Fields::of(&json)?;
        report(r, definitions::status(&body.text("Status")?)?, &body.text("Output")?)
    }),
    endpoint("Consul PUT /v1/agent/force-leave/", Admin, |r| {
        if r.has("wan") {
            return Err(unsupported("federation and peering"));
        }
        Ok(Action::ForceLeave(node(r)?, View::new(r, Form::True)?))
    }),
    // A member notices new certificates by itself, and no other setting can be reloaded.
    endpoint("Consul PUT /v1/agent/reload", Admin, |r| describe(r, Description::Nothing)),
    endpoint("Consul PUT /v1/agent/leave", Admin, |_| Ok(Action::Leave)),
];

/// Beginnings of paths that Synod leaves out.
const LEFT_OUT: &[(&[&str], &str)] = &[
    (&["acl", "agent/token"], "Consul's ACLs. A token is NAME:PASSWORD of a user of `synod user`"),
    (&["connect", "config", "discovery-chain", "agent/connect", "health/ingress"], "the service mesh"),
    (&["agent/join", "event", "coordinate", "operator/keyring"], "gossip"),
    (&["peering", "operator/area"], "federation and peering"),
    (&["snapshot"], "Consul's snapshots. Use `synod snapshot`, or `consul kv export`"),
    (&["operator"], "Consul's operator API. Use `synod member`"),
    (&["query"], "prepared queries"),
    (&["agent/metrics", "agent/monitor"], "Consul's telemetry. Use /metrics on the port for clients"),
];

impl Endpoint {
    /// Returns the position of a request's endpoint in [`ENDPOINTS`], and the rest of the path.
    ///
    /// # Errors
    /// The response if there is none.
    pub fn find<'a>(method: &str, path: &'a str) -> Result<(usize, &'a str), Reply> {
        let mut is_known = false;
        for (position, name) in ENDPOINTS.iter().map(Endpoint::name).enumerate() {
            let (own_method, own_path) = name.split_once(' ').unwrap_or_default();
            match path.strip_prefix(own_path).filter(|rest| rest.is_empty() || own_path.ends_with('/')) {
                Some(rest) if own_method == method => return Ok((position, rest)),
                rest => is_known |= rest.is_some(),
            }
        }
        let area = path.strip_prefix("/v1/").unwrap_or_default();
        Err(match LEFT_OUT.iter().find(|(areas, _)| areas.iter().any(|one| area.starts_with(one))) {
            _ if is_known => Reply::text(405, format!("method {method} not allowed")),
            Some((_, what)) => unsupported(what),
            None if path == "/" => Reply::text(200, "Synod, with Consul's API below /v1/"),
            None => Reply { status: 404, ..unsupported("this path") },
        })
    }

    /// True if the path is that of an endpoint without its final slash.
    pub fn lacks_slash(path: &str) -> bool {
        let mut own = ENDPOINTS.iter().filter_map(|it| it.name().strip_suffix('/')?.strip_suffix(path));
        own.any(|method| method.ends_with(' '))
    }

    /// Returns the method and the path.
    pub fn name(&self) -> &'static str {
        &self.route.name["Consul ".len()..]
    }

    /// Returns the permission, and the name in the audit log.
    pub fn route(&self) -> Route {
        self.route
    }

    /// True unless the body is a value or a binary message.
    pub fn takes_json(&self) -> bool {
        !self.name().ends_with("/v1/kv/") && !self.is_internal()
    }

    /// True if a remote agent serves a request from its own registrations, instead of relaying it.
    pub fn is_local(&self) -> bool {
        self.is_in(&["agent/service", "agent/check", "agent/maintenance", "agent/leave"])
    }

    /// True if only remote agents send such requests.
    pub fn is_internal(&self) -> bool {
        self.is_in(&["synod/agent/"])
    }

    /// True if a request describes its agent, which is possible without a member.
    pub fn describes_agent(&self) -> bool {
        self.is_in(&["agent/self"])
    }

    /// True if a remote agent stops after a successful request.
    pub fn stops_agent(&self) -> bool {
        self.is_in(&["agent/leave"])
    }

    /// True if a relayed request needs the node of its agent in the catalog.
    pub fn needs_node(&self) -> bool {
        self.is_in(&["session/create"])
    }

    /// Returns the rule by which a remote agent retries a request.
    pub fn relay_kind(&self) -> RelayKind {
        let is_idempotent = self.name().starts_with("GET") || self.is_in(&["session/renew/"]);
        if is_idempotent { RelayKind::Idempotent } else { RelayKind::Write }
    }

    fn is_in(&self, areas: &[&str]) -> bool {
        self.name().split_once(" /v1/").is_some_and(|(_, path)| areas.iter().any(|it| path.starts_with(it)))
    }

    /// Translates a request.
    ///
    /// # Errors
    /// The response to an invalid request.
    pub fn parse(&self, request: &Request<'_>) -> Result<Action, Reply> {
        (self.parser)(request)
    }
}

fn get_key(request: &Request<'_>) -> Parsed<Action> {
    let prefix = || request.name.clone().into();
    if request.has("keys") {
        // Consul still accepts its former spelling.
        let separator = request.text(if request.has("separator") { "separator" } else { "seperator" });
        read(request, Query::Keys { prefix: prefix(), separator: separator.to_owned() }, Form::Keys)
    } else if request.has("recurse") {
        read(request, Query::Tree(prefix()), Form::Entries)
    } else {
        let form = if request.has("raw") { Form::Raw } else { Form::Entries };
        read(request, Query::Key(request.named("key name")?.into()), form)
    }
}

fn put_key(request: &Request<'_>) -> Parsed<Action> {
    let key = request.named("key name")?.into();
    let content = Content { value: request.body.clone(), flags: request.number("flags")?.unwrap_or(0) };
    let session = |name| request.all(name).next().map(SessionId::parse);
    let verb = match (request.number("cas")?, session("acquire"), session("release")) {
        (None, None, None) => Verb::Set { content },
        (Some(index), None, None) => Verb::Cas { content, index: Index(index) },
        (None, Some(session), None) => Verb::Lock { content, session },
        (None, None, Some(session)) => Verb::Unlock { content, session },
        _ => return bad("Conflicting flags: use only one of cas, acquire and release"),
    };
    change(request, vec![Op::Key { key, verb }], Form::True)
}

fn delete_key(request: &Request<'_>) -> Parsed<Action> {
    let (key, verb) = match (request.flag("recurse")?, request.number("cas")?) {
        (true, Some(_)) => return bad("Conflicting flags: use only one of cas and recurse"),
        (true, None) => (request.name.clone(), Verb::DeleteTree),
        (false, Some(index)) => (request.named("key name")?, Verb::DeleteCas { index: Index(index) }),
        (false, None) => (request.named("key name")?, Verb::Delete),
    };
    change(request, vec![Op::Key { key: key.into(), verb }], Form::True)
}

fn txn(request: &Request<'_>) -> Parsed<Action> {
    let json = request.json()?;
    let Some(list) = json.as_array() else { return bad("Failed to parse body: expected a list") };
    request.site.limits.check_count("Transaction contains too many operations", list.len())?;
    let ops: Vec<Op> = list.iter().map(|op| definitions::op(request, op)).collect::<Parsed<_>>()?;
    if ops.iter().any(Op::writes) {
        return change(request, ops, Form::Txn);
    }
    Ok(Action::Read(
        Read { blocking: None, ..request.read(Query::Txn(ops))? },
        View::new(request, Form::Txn)?,
    ))
}

fn report(request: &Request<'_>, status: Status, output: &str) -> Parsed<Action> {
    let node = request.node();
    let id = request.named("check ID")?;
    let output = output.to_owned();
    write(request, Command::UpdateCheck { node, id, status, output }, Form::Empty)
}

fn deregister(
    request: &Request<'_>,
    op: fn(CatalogVerb, String, String) -> Op,
    id: String,
) -> Parsed<Action> {
    let ops = [CatalogVerb::Get, CatalogVerb::Delete].map(|verb| op(verb, request.node(), id.clone()));
    change(request, ops.into(), Form::Empty)
}

fn defined(request: &Request<'_>, parse: fn(&Request<'_>, Fields<'_>) -> Parsed<Vec<Op>>) -> Parsed<Vec<Op>> {
    parse(request, Fields::of(&request.json()?)?)
}

fn change(request: &Request<'_>, ops: Vec<Op>, form: Form) -> Parsed<Action> {
    write(request, Command::Txn { ops }, form)
}

fn write(request: &Request<'_>, command: Command, form: Form) -> Parsed<Action> {
    request.site.limits.check(&command)?;
    Ok(Action::Write(command, View::new(request, form)?))
}

fn read(request: &Request<'_>, query: Query, form: Form) -> Parsed<Action> {
    Ok(Action::Read(request.read(query)?, View::new(request, form)?))
}

/// Reads the data of this agent, which needs no quorum.
fn local(request: &Request<'_>, query: Query, form: Form) -> Parsed<Action> {
    if !request.text("hash").is_empty() {
        return Err(unsupported("blocking on a hash"));
    }
    Ok(Action::Read(Read { query, is_stale: true, blocking: None }, View::new(request, form)?))
}

fn describe(request: &Request<'_>, description: Description) -> Parsed<Action> {
    // This refuses a filter.
    View::new(request, Form::Empty).map(|_| Action::Describe(description))
}

fn session(request: &Request<'_>) -> Parsed<SessionId> {
    Ok(SessionId::parse(&request.named("session")?))
}

fn node(request: &Request<'_>) -> Parsed<String> {
    request.named("node name")
}

fn service(request: &Request<'_>) -> Parsed<String> {
    request.named("service name")
}
