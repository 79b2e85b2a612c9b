//! Selection and form of results.

use super::filter::{ANY_KEY, Filter};
use super::{ListEncoder, Parsed, Readable, Reply, Request, bad, documents, relayed};
use crate::command::{Item, Limit, Refusal, Response};
use crate::records::{
    Check, Indexed, MEMBER_CHECK, MEMBER_SERVICE, Node, Pairs, Row, Service, Status, TaggedAddress,
};
use serde_json::{Value, json};

/// Maximum size of a response that `?pretty` indents, in bytes. A larger one stays compact, because it would
/// have to be parsed again as a whole.
const PRETTY_BYTES_MAX: usize = 4 << 20;

/// Form of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// No body. A missing record is 404.
    Empty,
    /// `true`, or `false` if a condition has failed.
    True,
    /// The response to a remote agent's publication.
    Published,
    Txn,
    /// Entries or sessions, also none.
    List,
    Entries,
    Raw,
    Keys,
    SessionId,
    Renewed,
    Nodes,
    /// A node with a map of its services.
    Node,
    /// A node with a list of its services.
    NodeList,
    /// The names of services with their tags.
    Tags,
    Flat,
    Nested,
    /// The checks whose status has this name, or all. Any name is valid, such as `unknown`.
    Checks(Option<String>),
    /// The checks of instances, without those of their nodes.
    ServiceChecks,
    Members {
        is_wan: bool,
    },
    AgentServices,
    AgentService,
    AgentChecks,
}

/// Converts the result of a request into its response. It needs no state, so it can run on any thread.
#[derive(Debug, PartialEq)]
pub struct View {
    pub(super) form: Form,
    /// The end of the path.
    pub(super) name: String,
    pub(super) datacenter: String,
    tags: Vec<String>,
    node_meta: Pairs,
    only_passing: bool,
    filters: Vec<Filter>,
    is_pretty: bool,
    pub(super) readable: Readable,
}

impl View {
    pub(super) fn new(request: &Request<'_>, form: Form) -> Parsed<View> {
        let pairs = request.all("node-meta").map(|pair| pair.split_once(':').unwrap_or((pair, "")));
        let has_tags = matches!(form, Form::Flat | Form::Nested);
        let mut view = View {
            name: request.name.clone(),
            datacenter: request.site.datacenter.clone(),
            tags: request.all("tag").filter(|tag| has_tags && !tag.is_empty()).map(str::to_owned).collect(),
            node_meta: pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
            only_passing: form == Form::Nested && request.flag("passing")?,
            filters: Vec::new(),
            is_pretty: request.has("pretty"),
            readable: Readable::All,
            form,
        };
        for text in request.all("filter").filter(|text| !text.trim().is_empty()) {
            let row = sample();
            let sample = match view.form {
                Form::Checks(_) => Some(documents::check(&row, &row.checks[0])),
                _ => view.documents(&row).pop(),
            };
            let Some(sample) = sample else {
                return bad("This endpoint has no filters: remove ?filter");
            };
            let filter = Filter::parse(text, &sample);
            view.filters
                .push(filter.or_else(|why| bad(format!("Failed to create boolean expression: {why}")))?);
        }
        Ok(view)
    }

    /// Leaves out the records that the client may not see.
    pub fn limited_to(self, readable: Readable) -> View {
        View { readable, ..self }
    }

    /// Creates the response.
    pub fn reply(&self, result: &Response) -> Reply {
        let mut reply = match result {
            _ if self.form == Form::Published => relayed::published(result),
            Ok(items) => self.success(items),
            Err(refusal) => self.failure(refusal),
        };
        if self.is_pretty
            && reply.is_json
            && reply.body.len() <= PRETTY_BYTES_MAX
            && let Ok(value) = serde_json::from_slice::<Value>(&reply.body)
        {
            reply.body = format!("{value:#}\n").into();
        }
        reply
    }

    pub(super) fn failure(&self, refusal: &Refusal) -> Reply {
        let text = |status| Reply::text(status, refusal.to_string());
        let status = match (refusal, &self.form) {
            (Refusal::Failed(all), Form::Txn) => {
                let errors = all.iter().map(|(op, why)| json!({"OpIndex": op, "What": why.to_string()}));
                let body = json!({"Results": null, "Errors": Value::from_iter(errors)});
                return Reply { status: 409, ..Reply::json(&body) };
            }
            (Refusal::Failed(all), _) if !all.is_empty() => return self.failure(&all[0].1),
            (Refusal::Condition(_), Form::True) => return Reply::json(&false.into()),
            (Refusal::Missing(_), Form::Empty | Form::AgentService) => 404,
            (Refusal::Denied(_), _) => 403,
            (Refusal::TooMuch(limit), _) => return text(413).at(limit.name()),
            (Refusal::TooMany(_), _) => return text(429).at(Limit::Records.name()),
            _ => 500,
        };
        text(status)
    }

    fn success(&self, items: &[Item]) -> Reply {
        match (&self.form, items.iter().find(|item| self.readable.includes(item))) {
            (Form::Empty, _) => Reply::text(200, ""),
            (Form::True, _) => Reply::json(&true.into()),
            (Form::Raw, Some(Item::Entry(entry))) => Reply::text(200, entry.value.clone()),
            (Form::Raw, _) => Reply::text(404, ""),
            (Form::Renewed, None) => Reply::text(404, format!("Session id '{}' not found", self.name)),
            (Form::SessionId, Some(Item::Session(session))) => {
                Reply::json(&json!({"ID": session.id.to_string()}))
            }
            _ => ListEncoder::whole(self, items),
        }
    }

    /// Appends the document of an item. In a transaction, it is inside an object that names its kind.
    pub(super) fn write_record(&self, text: &mut Vec<u8>, item: &Item) {
        let is_txn = self.form == Form::Txn;
        let mut begin = |kind: &str| {
            if is_txn {
                text.extend_from_slice(format!(r#"{{"{kind}":"#).as_bytes());
            }
        };
        let (kind, document) = match item {
            Item::Entry(entry) => {
                begin("KV");
                documents::write_entry(text, entry);
                return text.extend(is_txn.then_some(b'}'));
            }
            Item::Session(session) => ("Session", documents::session(session)),
            Item::Deleted(keys) => ("Deleted", Value::from(*keys)),
            Item::Row(row) => match (row.checks.first(), &row.service) {
                (Some(check), _) => ("Check", documents::check(row, check)),
                (None, Some(service)) => ("Service", documents::service(service, &self.datacenter)),
                (None, None) => ("Node", documents::node(&row.node, &self.datacenter)),
            },
        };
        begin(kind);
        documents::write(text, &document);
        text.extend(is_txn.then_some(b'}'));
    }

    pub(super) fn selected(&self, items: &[&Item]) -> impl Iterator<Item = Value> {
        let rows = items.iter().copied().filter_map(Item::row).filter(|row| {
            self.tags.iter().all(|tag| row.service.as_ref().is_some_and(|service| service.has_tag(tag)))
                && self.node_meta.iter().all(|pair| row.node.meta.contains(pair))
                && (!self.only_passing || row.status() == Status::Passing)
        });
        let documents = rows.flat_map(|row| self.documents(row));
        documents.filter(|document| self.filters.iter().all(|filter| filter.matches(document)))
    }

    /// Returns the documents of a row, to which filters apply.
    fn documents(&self, row: &Row) -> Vec<Value> {
        let datacenter = &self.datacenter;
        let checks = |keep: &dyn Fn(&Check) -> bool| -> Vec<Value> {
            row.checks.iter().filter(|check| keep(check)).map(|check| documents::check(row, check)).collect()
        };
        vec![match (&self.form, &row.service) {
            (Form::Checks(status), _) => {
                return checks(&|check| status.as_ref().is_none_or(|one| one == check.status.name()));
            }
            (Form::ServiceChecks, _) => return checks(&|check| !check.service.is_empty()),
            (Form::AgentChecks, _) => return checks(&|check| check.id != MEMBER_CHECK),
            (Form::Nodes, _) => documents::node(&row.node, datacenter),
            (Form::Nested, _) => documents::nested(row, datacenter),
            (Form::Node | Form::NodeList, Some(service)) => documents::service(service, datacenter),
            (Form::Tags | Form::Flat, Some(service)) => documents::flat(&row.node, service, datacenter),
            (Form::AgentServices | Form::AgentService, Some(service)) if service.id != MEMBER_SERVICE => {
                documents::agent_service(service, datacenter)
            }
            (Form::Members { is_wan }, service)
                if service.is_some() || (!is_wan && !row.checks.is_empty()) =>
            {
                let is_alive =
                    row.checks.iter().any(|one| one.id == MEMBER_CHECK && one.status == Status::Passing);
                let mut member =
                    documents::member(&row.node, service.as_ref().map(|it| it.port), is_alive, datacenter);
                if *is_wan {
                    member["Name"] = format!("{}.{datacenter}", row.node.name).into();
                }
                member
            }
            _ => return Vec::new(),
        }]
    }
}

/// Returns a row in which every field is present. Its document tells which selectors a filter can use.
fn sample() -> Row {
    fn new<T: Default>(record: T) -> Indexed<T> {
        Indexed { record, ..Indexed::default() }
    }
    let any = || ANY_KEY.to_owned();
    let pairs = vec![(any(), any())];
    let tagged_addresses = vec![TaggedAddress { tag: any(), address: any(), port: 0 }];
    let node = Node { tagged_addresses: pairs.clone(), meta: pairs.clone(), ..Node::default() };
    let service =
        Service { id: any(), tags: vec![any()], tagged_addresses, meta: pairs, ..Service::default() };
    let check = Check { service: any(), status: Status::Passing, ..Check::default() };
    Row { node: new(node), service: Some(new(service)), checks: vec![new(check)] }
}
