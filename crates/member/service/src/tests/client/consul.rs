//! Consul's API and DNS. Requests are named like `GET /v1/kv/a`.

use super::{Call, Client};
use crate::member::consul::{Request, Response};
use crate::member::{self, Output, Policy, Rejection};
use bytes::Bytes;
use synod_auth::{Access, Proof, Route};
use synod_consul::api::{self, ENDPOINTS, Endpoint, ListEncoder, Rendering, Reply, Site, View, relayed};
use synod_consul::{Agent, Query, Role};
use synod_protocols::NodeId;

type Answer = Result<Reply, Rejection>;

impl Client {
    /// Sends a request. Descriptions of the cluster are empty.
    pub(crate) fn consul(&self, line: &str, body: impl Into<Bytes>) -> Answer {
        self.begin_consul(line, body)()
    }

    /// Begins a request, and returns a function that waits for its response.
    pub(crate) fn begin_consul(&self, line: &str, body: impl Into<Bytes>) -> Box<dyn FnOnce() -> Answer> {
        let (method, target) = line.split_once(' ').expect("a method");
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (position, rest) = Endpoint::find(method, path).expect("the endpoint exists");
        let route = ENDPOINTS[position].route();
        let site = site();
        let session_id = u128::from(self.host().random());
        let random = || session_id;
        let request = api::Request::new(&site, (rest, query), body.into(), &random).expect("a valid query");

        let (operation, rendering) = match ENDPOINTS[position].parse(&request) {
            Ok(action) => action.split(),
            // A denial takes precedence over a mistake in the request.
            Err(reply) => {
                let admission = self.open(member::Request::Admit(Policy::read(route)));
                return Box::new(move || admission.response().map(|_| reply));
            }
        };
        let call =
            self.open(member::Request::Consul(Request::Http { route, target: rest.into(), operation }));
        Box::new(move || match (call.next(), rendering) {
            (first @ Output::Part(_), Rendering::View(view)) => join(&call, first, view),
            (Output::Part(part), _) => panic!("only lists have parts: {part:?}"),
            (Output::End(result), rendering) => result.map(|response| render(response, rendering)),
        })
    }

    /// Returns the ticket that an agent gets for this client's login.
    pub(crate) fn ticket(&self) -> String {
        match self.ask_permissions() {
            Ok(member::Response::Consul(Response::Permissions(_, Some(ticket)))) => ticket.0,
            other => panic!("no ticket: {other:?}"),
        }
    }

    /// True if a ticket counts as a login. A front end would accept it only for a publication.
    pub(crate) fn accepts_ticket(&self, ticket: &str) -> bool {
        Client { proof: Some(Proof::Ticket(ticket.to_owned())), ..self.clone() }.ask_permissions().is_ok()
    }

    fn ask_permissions(&self) -> Result<member::Response, Rejection> {
        let route = Route { name: "permissions", access: Access::User };
        let operation = api::Operation::Authorize;
        self.open(member::Request::Consul(Request::Http { route, target: "".into(), operation })).response()
    }

    /// Looks up a name of the catalog, as DNS does.
    pub(crate) fn resolve(&self, query: Query) -> Response {
        match self.open(member::Request::Consul(Request::Dns { query, tag: None })).response() {
            Ok(member::Response::Consul(response)) => response,
            other => panic!("not Consul's API: {other:?}"),
        }
    }
}

/// Returns the first member as the node `n1` of the catalog.
pub(crate) fn site() -> Site {
    let role = Role::Member { id: NodeId(1), port: 1 };
    let agent = Agent { node: "n1".into(), address: "::1".into(), ttl_ms: 10_000, role };
    Site { agent, datacenter: "dc1".into(), limits: Default::default() }
}

/// Reads a list that the member sends in parts.
fn join(call: &Call, mut output: Output, mut view: View) -> Answer {
    let mut encoder = ListEncoder::default();
    let mut body = Vec::new();
    loop {
        let (response, is_last) = match output {
            Output::Part(part) => (part, false),
            Output::End(last) => (last?, true),
        };
        let Response::Read(part, _, readable) = response.into_consul() else { panic!("not a list") };
        view = view.limited_to(readable);
        body.extend(encoder.push(&view, part.result.as_ref().expect("no part is refused")));
        if is_last {
            let end = encoder.finish(&view);
            return Ok(Reply { body: [&body[..], &end.body].concat().into(), ..end });
        }
        output = call.next();
    }
}

fn render(response: member::Response, rendering: Rendering) -> Reply {
    let member::Response::Consul(response) = response else { panic!("not Consul's API: {response:?}") };
    match (response, rendering) {
        (Response::Read(answer, _, readable), Rendering::View(view)) => {
            view.limited_to(readable).reply(&answer.result)
        }
        (Response::Written(result), Rendering::View(view)) => view.reply(&result),
        (Response::Heartbeat(result), _) => relayed::acknowledgement(&result),
        (Response::Permissions(permissions, _), _) => relayed::permissions(permissions, site().limits),
        (Response::Cluster(_) | Response::Done, _) => Reply::text(200, ""),
        (other, _) => panic!("the request has failed: {other:?}"),
    }
}
