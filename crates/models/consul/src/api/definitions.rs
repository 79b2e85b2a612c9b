//! Bodies of requests: sessions, transactions and registrations.

use super::fields::{Fields, duration, is_blank};
use super::{Parsed, Reply, Request, bad, unsupported};
use crate::catalog::OUTPUT_BYTES_MAX;
use crate::command::{CatalogVerb, Op, Verb};
use crate::draft::validate;
use crate::records::{
    Behavior, Check, Content, HttpProbe, Index, MEMBER_CHECK, Node, Polling, Probe, Service, TaggedAddress,
    Thresholds, TlsProbe, Transport, Weights,
};
use crate::records::{MAINTENANCE_CHECK, Session, SessionId, Status};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use std::ops::RangeInclusive;
use std::time::Duration;
use synod_replica::model::locks::DELAY_MAX;

/// Valid times to live of a session, in milliseconds.
const SESSION_TTL_MS: RangeInclusive<u64> = 10_000..=86_400_000;
const LOCK_DELAY_DEFAULT: Duration = Duration::from_secs(15);
/// Minimum interval of a check, in milliseconds. A shorter one is raised.
const INTERVAL_MS_MIN: u64 = 1_000;
const TIMEOUT_MS_DEFAULT: u64 = 10_000;
/// Maximum timeout of a check, in milliseconds. A longer one is shortened.
const TIMEOUT_MS_MAX: u64 = 60_000;
/// Minimum time before a critical service is removed, in milliseconds. A shorter one is raised.
const DEREGISTER_MS_MIN: u64 = 60_000;
const NO_SCRIPTS: &str = "Synod never runs script checks: use a TTL, HTTP, TCP or gRPC check";

pub(super) fn session(request: &Request<'_>, body: Fields<'_>) -> Parsed<Session> {
    check_namespace(body)?;
    let refuse = |why: String| Err(Reply::text(500, why));
    let ttl = body.text("TTL")?;
    let ttl_ms = match duration(&ttl).map(|time| time.as_nanos().div_ceil(1_000_000) as u64) {
        None if ttl.is_empty() => 0,
        Some(ms) if ms == 0 || SESSION_TTL_MS.contains(&ms) => ms,
        _ => return refuse(format!("Invalid Session TTL '{ttl}', must be between [10s=24h0m0s]")),
    };
    let behavior = match body.text("Behavior")?.as_str() {
        "" | "release" => Behavior::Release,
        "delete" => Behavior::Delete,
        other => return refuse(format!("Invalid Behavior setting '{other}'")),
    };
    let lock_delay = match body.get("LockDelay").as_u64() {
        None if body.get("LockDelay").is_null() => LOCK_DELAY_DEFAULT,
        Some(seconds @ ..1_000) => Duration::from_secs(seconds),
        _ => body.duration("LockDelay")?,
    };
    let mut checks = [body.texts("Checks")?, body.texts("NodeChecks")?].concat();
    if body.get("Checks").is_null() && body.get("NodeChecks").is_null() {
        checks.push(MEMBER_CHECK.to_owned());
    }
    for check in body.list("ServiceChecks")? {
        let check = Fields::of(check)?;
        check_namespace(check)?;
        checks.push(check.text("ID")?);
    }
    Ok(Session {
        id: SessionId((request.random)()),
        name: body.text("Name")?,
        node: or(body.text("Node")?, request.node()),
        checks,
        behavior,
        ttl,
        ttl_ms,
        lock_delay_ns: lock_delay.min(DELAY_MAX).as_nanos() as u64,
        user: String::new(),
    })
}

/// Parses an operation of a transaction.
pub(super) fn op(request: &Request<'_>, value: &Value) -> Parsed<Op> {
    let outer = Fields::of(value)?;
    let kinds: Vec<_> =
        ["KV", "Node", "Service", "Check"].into_iter().filter(|kind| outer.has(kind)).collect();
    let [kind] = kinds[..] else { return bad("Each operation needs one of KV, Node, Service and Check") };
    let fields = outer.object(kind)?;
    if kind == "KV" {
        return key_op(fields);
    }
    let record = fields.object(kind)?;
    let index = Index(record.number("ModifyIndex")?);
    let verb = match fields.text("Verb")?.as_str() {
        "set" => CatalogVerb::Set,
        "cas" => CatalogVerb::Cas { index },
        "get" => CatalogVerb::Get,
        "delete" => CatalogVerb::Delete,
        "delete-cas" => CatalogVerb::DeleteCas { index },
        other => return bad(format!("unknown {kind} verb \"{other}\"")),
    };
    Ok(match kind {
        "Node" => {
            request.check_datacenter(&record.text("Datacenter")?)?;
            Op::Node { verb, node: node(record, "Meta")? }
        }
        "Service" => Op::Service { verb, node: fields.text("Node")?, service: service(record, "Service")? },
        _ if verb.sets() => Op::Check { verb, node: record.text("Node")?, check: catalog_check(record)? },
        _ => Op::Check { verb, node: record.text("Node")?, check: check(record)? },
    })
}

pub(super) fn catalog_registration(request: &Request<'_>, body: Fields<'_>) -> Parsed<Vec<Op>> {
    request.check_datacenter(&body.text("Datacenter")?)?;
    let record = node(body, "NodeMeta")?;
    let skips = body.flag("SkipNodeUpdate")?;
    let verb = CatalogVerb::Set;
    let node = provided(record.name.clone(), "node")?;
    if !skips {
        provided(record.address.clone(), "address if SkipNodeUpdate is not set")?;
    }
    let mut ops = vec![Op::Node { verb: if skips { CatalogVerb::Ensure } else { verb }, node: record }];
    if body.has("Service") {
        let service = service(body.object("Service")?, "Service")?;
        provided(service.name.clone(), "service name with ID")?;
        ops.push(Op::Service { verb, node: node.clone(), service });
    }
    for fields in checks(request, body, &[&node])? {
        let own = fields.text("Node")?;
        if !own.is_empty() && !own.eq_ignore_ascii_case(&node) {
            return Err(Reply::text(500, format!("check node \"{own}\" does not match node \"{node}\"")));
        }
        ops.push(Op::Check { verb, node: node.clone(), check: catalog_check(fields)? });
    }
    Ok(ops)
}

pub(super) fn catalog_deregistration(request: &Request<'_>, body: Fields<'_>) -> Parsed<Vec<Op>> {
    request.check_datacenter(&body.text("Datacenter")?)?;
    check_namespace(body)?;
    refuse_any(body, "deregistrations", &["PeerName"])?;
    let node = provided(body.text("Node")?, "node")?;
    let verb = CatalogVerb::Delete;
    Ok(vec![if body.has("ServiceID") {
        service_op(verb, node, body.text("ServiceID")?)
    } else if body.has("CheckID") {
        check_op(verb, node, body.text("CheckID")?)
    } else {
        Op::Node { verb, node: Node { name: node, ..Node::default() } }
    }])
}

pub(super) fn service_registration(request: &Request<'_>, body: Fields<'_>) -> Parsed<Vec<Op>> {
    let service = service(body, "Name")?;
    if service.name.is_empty() {
        return bad("Missing service name");
    }
    let all = checks(request, body, &[&service.id, &service.name])?;
    let mut ops =
        vec![Op::Service { verb: CatalogVerb::Set, node: request.node(), service: service.clone() }];
    let mut kept = vec![maintenance_id(&service.id)];
    for (number, fields) in (1..).zip(&all) {
        let suffix = if all.len() > 1 { format!(":{number}") } else { String::new() };
        let check = Check {
            id: or(fields.text("CheckID")?, format!("service:{}{suffix}", service.id)),
            name: or(fields.text("Name")?, format!("Service '{}' check", service.name)),
            service: service.id.clone(),
            ..agent_check(request, *fields)?
        };
        kept.push(check.id.clone());
        ops.push(Op::Check { verb: CatalogVerb::Ensure, node: request.node(), check });
    }
    if request.flag("replace-existing-checks")? {
        ops.push(Op::KeepChecks { node: request.node(), service: service.id, checks: kept });
    }
    Ok(ops)
}

pub(super) fn check_registration(request: &Request<'_>, body: Fields<'_>) -> Parsed<Vec<Op>> {
    if !body.has("Name") {
        return bad("Missing check name");
    }
    Ok(vec![Op::Check {
        verb: CatalogVerb::Ensure,
        node: request.node(),
        check: agent_check(request, body)?,
    }])
}

/// Returns the operations that begin or end the maintenance of a service, or with an empty id of the node.
pub(super) fn maintenance(request: &Request<'_>, service: String) -> Parsed<Vec<Op>> {
    if request.text("enable").is_empty() {
        return bad("Missing value for enable");
    }
    let verb = if request.flag("enable")? { CatalogVerb::Set } else { CatalogVerb::Delete };
    let exists = (!service.is_empty()).then(|| service_op(CatalogVerb::Get, request.node(), service.clone()));
    let check = Check {
        id: maintenance_id(&service),
        name: format!("{} Maintenance Mode", if service.is_empty() { "Node" } else { "Service" }),
        notes: request.text("reason").to_owned(),
        service,
        ..Check::default()
    };
    Ok(exists.into_iter().chain([Op::Check { verb, node: request.node(), check }]).collect())
}

pub(super) fn service_op(verb: CatalogVerb, node: String, id: String) -> Op {
    Op::Service { verb, node, service: Service { id, ..Service::default() } }
}

pub(super) fn check_op(verb: CatalogVerb, node: String, id: String) -> Op {
    Op::Check { verb, node, check: Check { id, ..Check::default() } }
}

pub(super) fn status(name: &str) -> Parsed<Status> {
    let found =
        [Status::Passing, Status::Warning, Status::Critical].into_iter().find(|one| one.name() == name);
    found.map_or_else(|| bad(format!("Invalid check status: '{name}'")), Ok)
}

fn key_op(fields: Fields<'_>) -> Parsed<Op> {
    let value =
        STANDARD.decode(fields.text("Value")?).or_else(|_| bad("Failed to parse body: illegal base64"))?;
    let content = Content { value: value.into(), flags: fields.number("Flags")? };
    let index = Index(fields.number("Index")?);
    let session = SessionId::parse(&fields.text("Session")?);
    let verb = match fields.text("Verb")?.as_str() {
        "set" => Verb::Set { content },
        "cas" => Verb::Cas { content, index },
        "lock" => Verb::Lock { content, session },
        "unlock" => Verb::Unlock { content, session },
        "get" => Verb::Get,
        "get-or-empty" => Verb::GetOrEmpty,
        "get-tree" => Verb::GetTree,
        "check-index" => Verb::CheckIndex { index },
        "check-session" => Verb::CheckSession { session },
        "check-not-exists" => Verb::CheckNotExists,
        "delete" => Verb::Delete,
        "delete-tree" => Verb::DeleteTree,
        "delete-cas" => Verb::DeleteCas { index },
        other => return bad(format!("unknown KV verb \"{other}\"")),
    };
    check_namespace(fields)?;
    Ok(Op::Key { key: fields.text("Key")?.into(), verb })
}

fn node(fields: Fields<'_>, meta: &str) -> Parsed<Node> {
    check_namespace(fields)?;
    refuse_any(fields, "nodes", &["Locality", "PeerName"])?;
    Ok(Node {
        name: fields.text("Node")?,
        id: fields.text("ID")?,
        address: fields.text("Address")?,
        tagged_addresses: fields.pairs("TaggedAddresses")?,
        meta: fields.pairs(meta)?,
    })
}

fn service(fields: Fields<'_>, name: &str) -> Parsed<Service> {
    check_namespace(fields)?;
    let has_sidecar = !fields.object("Connect")?.get("SidecarService").is_null();
    if has_sidecar || ["Kind", "Connect", "Proxy"].iter().any(|field| fields.has(field)) {
        return Err(unsupported("the service mesh"));
    }
    refuse_any(fields, "services", &["Ports", "SocketPath", "Locality", "PeerName", "AI"])?;
    let mut tagged_addresses = Vec::new();
    for (tag, value) in fields.object("TaggedAddresses")?.entries() {
        let place = Fields::of(value)?;
        tagged_addresses.push(TaggedAddress {
            tag: tag.clone(),
            address: place.text("Address")?,
            port: place.short("Port")?,
        });
    }
    tagged_addresses.sort();
    let weights = fields.object("Weights")?;
    let weights = Weights { passing: weights.short("Passing")?, warning: weights.short("Warning")? };
    Ok(Service {
        id: fields.first_text(&["ID", name])?,
        name: fields.text(name)?,
        tags: fields.texts("Tags")?,
        address: fields.text("Address")?,
        port: fields.short("Port")?,
        tagged_addresses,
        meta: fields.pairs("Meta")?,
        weights: if weights == Weights::default() { Weights::EQUAL } else { weights },
        enable_tag_override: fields.flag("EnableTagOverride")?,
    })
}

/// Returns the checks of a registration. Each gets a copy of the `names`, so these must not be long.
fn checks<'a>(request: &Request<'_>, body: Fields<'a>, names: &[&str]) -> Parsed<Vec<Fields<'a>>> {
    validate(names).map_err(|why| Reply::text(500, why.to_string()))?;
    let first = body.has("Check").then(|| body.get("Check"));
    let more = body.list("Checks")?;
    let count = more.len() + usize::from(first.is_some());
    request.site.limits.check_count("Registration contains too many checks", count)?;
    first.into_iter().chain(more).map(Fields::of).collect()
}

fn check(fields: Fields<'_>) -> Parsed<Check> {
    check_namespace(fields)?;
    refuse_any(fields, "checks", &["PeerName"])?;
    // Nobody would run such a check, so it would keep its first status. Go's client always sends durations.
    let definition = fields.object("Definition")?;
    if definition.entries().any(|(_, value)| !is_blank(value) && value != "0s") {
        return Err(unsupported("checks with a Definition"));
    }
    Ok(Check {
        id: fields.first_text(&["ID", "CheckID", "Name"])?,
        name: fields.text("Name")?,
        service: fields.text("ServiceID")?,
        notes: fields.text("Notes")?,
        status: if fields.has("Status") { status(&fields.text("Status")?)? } else { Status::Critical },
        output: fields.text("Output")?,
        ..Check::default()
    })
}

/// Parses a check whose client writes its results into the catalog.
fn catalog_check(fields: Fields<'_>) -> Parsed<Check> {
    refuse_any(fields, "checks in the catalog", &["Type", "Interval", "Timeout", "ExposedPort"])?;
    check(fields)
}

/// Parses a check that an agent runs.
fn agent_check(request: &Request<'_>, fields: Fields<'_>) -> Parsed<Check> {
    let check = Check { probe: probe(request, fields)?, ..check(fields)? };
    Ok(match fields.millis("DeregisterCriticalServiceAfter")? {
        // The service stays, so that its operator finds the reason.
        _ if check.probe == Probe::Script => {
            Check { status: Status::Critical, output: NO_SCRIPTS.into(), ..check }
        }
        0 => check,
        ms => Check { deregister_after_ms: ms.max(DEREGISTER_MS_MIN), ..check },
    })
}

fn probe(request: &Request<'_>, fields: Fields<'_>) -> Parsed<Probe> {
    refuse_any(fields, "checks", &["H2PING", "UDP", "OSService", "AliasNode", "AliasService", "TCPUseTLS"])?;
    // Any other number causes no warning.
    if (1..fields.number("FailuresBeforeCritical")?).contains(&fields.number("FailuresBeforeWarning")?) {
        return Err(unsupported("checks with FailuresBeforeWarning"));
    }
    if ![0, OUTPUT_BYTES_MAX as u64].contains(&fields.number("OutputMaxSize")?) {
        return Err(unsupported("checks with OutputMaxSize"));
    }
    if ["Args", "ScriptArgs", "Script", "DockerContainerID"].iter().any(|field| fields.has(field)) {
        return Ok(Probe::Script);
    }
    let target = fields.first_text(&["HTTP", "GRPC", "TCP"])?;
    match (target.is_empty(), fields.millis("TTL")?, fields.millis("Interval")?) {
        (true, 0, _) => bad("Invalid check: TTL must be > 0 for TTL checks"),
        (true, ttl_ms, 0) => Ok(Probe::Ttl { ttl_ms }),
        (false, _, 0) => bad("Invalid check: Interval must be > 0 for Script, HTTP, or TCP checks"),
        (false, 0, interval_ms) => Ok(Probe::Connect {
            polling: Polling {
                target,
                transport: transport(request, fields)?,
                interval_ms: interval_ms.max(INTERVAL_MS_MIN),
                timeout_ms: match fields.millis("Timeout")? {
                    0 => TIMEOUT_MS_DEFAULT,
                    ms => ms.min(TIMEOUT_MS_MAX),
                },
                thresholds: Thresholds {
                    successes: fields.number("SuccessBeforePassing")?,
                    failures: fields.number("FailuresBeforeCritical")?,
                },
            },
        }),
        _ => bad("Invalid check: Interval and TTL cannot both be specified"),
    }
}

fn transport(request: &Request<'_>, fields: Fields<'_>) -> Parsed<Transport> {
    Ok(if fields.has("HTTP") {
        Transport::Http { request: http_probe(request, fields)? }
    } else if fields.has("GRPC") {
        Transport::Grpc { tls: fields.flag("GRPCUseTLS")?.then_some(tls_probe(fields)?) }
    } else {
        Transport::Tcp
    })
}

fn tls_probe(fields: Fields<'_>) -> Parsed<TlsProbe> {
    Ok(TlsProbe {
        server_name: fields.text("TLSServerName")?,
        skips_verification: fields.flag("TLSSkipVerify")?,
    })
}

fn http_probe(request: &Request<'_>, fields: Fields<'_>) -> Parsed<HttpProbe> {
    let mut headers = Vec::new();
    let mut bytes = 0;
    for (name, values) in fields.object("Header")?.entries() {
        for value in values.as_array().map_or(std::slice::from_ref(values), Vec::as_slice) {
            let Some(value) = value.as_str() else { return bad("Invalid check: headers must be strings") };
            // Each value gets a copy of the name, so the limit cannot wait for the complete check.
            bytes += (name.len() + value.len()) as u64;
            request.site.limits.check_record(bytes)?;
            headers.push((name.clone(), value.to_owned()));
        }
    }
    Ok(HttpProbe {
        method: or(fields.text("Method")?, "GET".to_owned()),
        headers,
        body: fields.text("Body")?,
        tls: tls_probe(fields)?,
        follows_redirects: !fields.flag("DisableRedirects")?,
    })
}

/// Refuses fields that would change an answer of Consul.
fn refuse_any(fields: Fields<'_>, what: &str, names: &[&str]) -> Parsed<()> {
    let found = names.iter().find(|name| fields.has(name));
    found.map_or(Ok(()), |name| Err(unsupported(&format!("{what} with {name}"))))
}

fn check_namespace(fields: Fields<'_>) -> Parsed<()> {
    ["Namespace", "Partition"]
        .iter()
        .try_for_each(|name| super::check_namespace(fields.text(name)?.as_bytes()))
}

fn maintenance_id(service: &str) -> String {
    if service.is_empty() { MAINTENANCE_CHECK.to_owned() } else { format!("_service_maintenance:{service}") }
}

fn provided(text: String, what: &str) -> Parsed<String> {
    if text.is_empty() { Err(Reply::text(500, format!("Must provide {what}"))) } else { Ok(text) }
}

fn or(text: String, default: String) -> String {
    if text.is_empty() { default } else { text }
}
