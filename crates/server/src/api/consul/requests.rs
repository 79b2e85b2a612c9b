//! HTTP requests: bodies, tokens, permissions and headers.

use super::driver::{damaged, no_space};
use super::{Host, agent};
use crate::host::disk_alarm::reached_limit;
use crate::host::groups::{is_outside_first, referral};
use crate::host::{
    Access, Audited, Client, Credentials, Member, Route, basic_authorization, joining, revoked,
};
use crate::net::Caller;
use crate::net::grpc::SEQUENCER;
use crate::net::http1::{self, ApiError, Content, LimitReached};
use axum::body::Body;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use std::rc::Rc;
use std::sync::LazyLock;
use synod_consul::api::{Action, Cluster, ENDPOINTS, Endpoint, Reply, Request, Subject, View};
use synod_consul::{Command, Index, Item, Query, Refusal, Response, SessionId};
use synod_etcd::auth::Auth;
use synod_etcd::proto::authpb::Scope;
use synod_etcd::proto::authpb::permission::Type;
use synod_etcd::{Code, Limit, prefix_end};
use synod_runtime::runtime::add;
use tokio::task::spawn_blocking;

/// Size of a result above which another thread creates the response, in bytes.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// Maximum number of attempts at a command while users or roles change.
const ATTEMPTS_MAX: usize = 3;

/// The entry of each endpoint in the table of permissions.
static ROUTES: LazyLock<Vec<Option<Route>>> = LazyLock::new(|| {
    ENDPOINTS.iter().map(|one| synod_etcd::service::find_route(&format!("Consul {}", one.name()))).collect()
});

/// Answers a request. Its path begins with `mount`, and then with Consul's.
pub(crate) async fn answer(
    member: &Rc<Member>,
    caller: &Caller,
    mount: &str,
    request: http::Request<Body>,
) -> http::Response<Content> {
    if let Some(response) = redirect(&request) {
        return response;
    }
    if joining::is_waiting(member) {
        return http1::text(StatusCode::INTERNAL_SERVER_ERROR, &joining::refusal(member).message);
    }
    if is_outside_first(member) {
        return http1::text(StatusCode::MISDIRECTED_REQUEST, &referral(member).message);
    }
    let host = Host::of(member);
    // The box is freed before a query blocks.
    let (reply, index) = match Box::pin(Call::parse(&host, caller, mount, request)).await {
        Ok((call, action)) => call.run(action).await,
        Err(reply) => (reply, None),
    };
    add(&host.shared.requests, 1);
    add(&host.shared.failures, matches!(reply.status, 429 | 500).into());
    let mut response = response(reply);
    if let Some(Index(index)) = index {
        let headers = response.headers_mut();
        let text = HeaderValue::from_static;
        let name = HeaderName::from_static;
        let has_leader = member.log_status().leader.is_some();
        let lost_at = host.shared.leader_lost_at.get().filter(|_| !has_leader);
        let silence = lost_at.map_or(0, |at| (at.elapsed() + member.config.election_timeout).as_millis());
        headers.insert(name("x-consul-index"), index.into());
        headers.insert(name("x-consul-knownleader"), text(if has_leader { "true" } else { "false" }));
        headers.insert(name("x-consul-lastcontact"), (silence as u64).into());
    }
    response
}

pub(super) fn response(reply: Reply) -> http::Response<Content> {
    let message = || format!("Consul's API: {}", String::from_utf8_lossy(&reply.body));
    let limit = reply.limit.map(|option| LimitReached { option, message: message() });
    let mut response = http::Response::new(Content::Whole(Some(reply.body).filter(|body| !body.is_empty())));
    *response.status_mut() = StatusCode::from_u16(reply.status).expect("statuses are constants");
    let headers = response.headers_mut();
    let text = HeaderValue::from_static;
    if reply.is_json {
        headers.insert(CONTENT_TYPE, text("application/json"));
    } else {
        headers.insert(CONTENT_TYPE, text("text/plain; charset=utf-8"));
        headers.insert(CONTENT_SECURITY_POLICY, text("sandbox"));
    }
    if let Some(limit) = limit {
        response.extensions_mut().insert(limit);
    }
    response
}

pub(super) async fn read_body(member: &Member, body: Body) -> Result<Bytes, Reply> {
    let body = http1::body(body, member.config.request_size_max as usize, member.config.answer_timeout).await;
    body.map_err(reply_of)
}

fn reply_of(error: ApiError) -> Reply {
    Reply { limit: error.limit, ..Reply::text(error.outcome().0.as_u16(), error.message().to_owned()) }
}

/// A parsed request.
struct Call<'a> {
    host: &'a Host,
    client: Client,
    route: Route,
    /// The end of the path, for the audit log. The query may contain a token.
    target: String,
}

impl<'a> Call<'a> {
    async fn parse(
        host: &'a Host,
        caller: &Caller,
        mount: &str,
        request: http::Request<Body>,
    ) -> Result<(Call<'a>, Box<Action>), Reply> {
        let (head, body) = request.into_parts();
        let path = head.uri.path().strip_prefix(mount).unwrap_or_default();
        let (position, rest) = Endpoint::find(head.method.as_str(), path)?;
        let route = ROUTES[position].ok_or(Reply::text(403, "Permission denied"))?;
        let body = read_body(&host.member, body).await?;
        if head.headers.contains_key(SEQUENCER) {
            let why = "Consul's API cannot depend on a sequencer: use check-session in a transaction";
            return Err(Reply::text(400, why));
        }
        // The model refuses the session id 0.
        let random = || synod_runtime::keys::random().map_or(0, u128::from_be_bytes);
        let request =
            Request::new(host.site(), (rest, head.uri.query().unwrap_or_default()), body.clone(), &random)?;
        let credentials =
            Credentials::new(caller, authorization(&head.headers, request.text("token")).as_ref());
        let client = Client { member: Rc::clone(&host.member), credentials };
        let call = Call { host, client, route, target: rest.to_owned() };

        // The body and the filters are parsed only for a client that may use the endpoint.
        if let Err(reply) = call.permit_subjects(Vec::new).await {
            if reply.status == 403 {
                let audited = Audited::begin(&call.client, route.name, false, call.target);
                audited.refuse(&String::from_utf8_lossy(&reply.body));
            }
            return Err(reply);
        }
        if !route.name.ends_with("/v1/kv/") {
            http1::check_json(&body, host.member.config.json_values_max).map_err(reply_of)?;
        }
        Ok((call, Box::new(ENDPOINTS[position].parse(&request)?)))
    }

    async fn run(mut self, action: Box<Action>) -> (Reply, Option<Index>) {
        let is_admin = self.route.access == Access::Admin;
        let target = std::mem::take(&mut self.target);
        let audited = Audited::begin(&self.client, self.route.name, is_admin, target);
        let (reply, index) = self.execute(action).await.unwrap_or_else(|reply| (reply, None));
        match reply.status {
            200 => audited.end(None),
            403 => audited.refuse(&String::from_utf8_lossy(&reply.body)),
            _ => audited.end(Some(&String::from_utf8_lossy(&reply.body))),
        }
        (reply, index)
    }

    async fn execute(&self, action: Box<Action>) -> Result<(Reply, Option<Index>), Reply> {
        let host = self.host;
        self.permit(&action).await?;
        let (result, index) = match &*action {
            Action::Describe(what) => return Ok((what.reply(host.site(), &cluster(&host.member)), None)),
            Action::Leave => {
                self.permit_afresh(&action).await?;
                host.shared.stop.wait().stop_after_transfer();
                (Ok(Vec::new()), None)
            }
            Action::Write(command, _) => (Box::pin(self.write(&action, command)).await?, None),
            Action::Renew(id, _) => (Box::pin(self.renew(&action, *id)).await?, None),
            Action::Read(read, _) => {
                let revoked = revoked(&host.member, async || self.permit(&action).await);
                let answer = tokio::select! {
                    biased;
                    () = host.member.distrusted() => return Err(damaged()),
                    answer = host.read(read) => answer?,
                    reply = revoked, if read.blocking.is_some() => return Err(reply),
                };
                // The permissions must be as new as the data.
                self.permit(&action).await?;
                let index =
                    answer.as_ref().map_or(host.member.state().consul().index(), |answer| answer.index);
                (answer.map(|answer| answer.items), Some(index))
            }
        };
        match *action {
            Action::Read(_, view) | Action::Write(_, view) | Action::Renew(_, view) => {
                Ok((self.render(view, result).await, index))
            }
            Action::Describe(_) | Action::Leave => Ok((Reply::text(200, ""), None)),
        }
    }

    async fn write(&self, action: &Action, command: &Command) -> Result<Response, Reply> {
        let host = self.host;
        if let Some(lease) = host.with_state(|consul| consul.renewal_for(command))? {
            self.permit_afresh(action).await?;
            if host.renew(lease).await? {
                return Ok(Ok(Vec::new()));
            }
        }
        // These need the member's node, and may arrive before its first heartbeat.
        if matches!(command, Command::CreateSession { .. }) || self.route.name.contains("/agent/") {
            agent::maybe_join(host).await?;
        }
        for _ in 0..ATTEMPTS_MAX {
            self.permit(action).await?;
            match host.propose(command.clone()).await? {
                Err(Refusal::UsersChanged) => {}
                Err(Refusal::NoSpace) => {
                    return Err(no_space(reached_limit(&host.member).unwrap_or(Limit::Quota)));
                }
                response => return Ok(response),
            }
        }
        Ok(Err(Refusal::UsersChanged))
    }

    async fn renew(&self, action: &Action, id: SessionId) -> Result<Response, Reply> {
        self.permit_afresh(action).await?;
        let found = self.host.read_locally(&Query::Session(id)).await?.map(|answer| answer.items);
        let has_lease = matches!(found.as_deref(), Ok([Item::Session(session)]) if session.ttl_ms > 0);
        Ok(if has_lease && !self.host.renew(id.lease()).await? { Ok(Vec::new()) } else { found })
    }

    /// Checks the permissions with the newest users, for a change that the log does not check.
    async fn permit_afresh(&self, action: &Action) -> Result<(), Reply> {
        self.host.catch_up().await?;
        self.permit(action).await
    }

    async fn permit(&self, action: &Action) -> Result<(), Reply> {
        self.permit_subjects(|| action.subjects()).await
    }

    /// Checks the permission of the endpoint, and those for the [subjects](Action::subjects).
    async fn permit_subjects<'s>(
        &self,
        subjects: impl Fn() -> Vec<(Subject<'s>, bool)>,
    ) -> Result<(), Reply> {
        let is_unchecked = !self.client.is_restricted() && self.host.member.is_state_trusted();
        if is_unchecked || self.route.access == Access::Open {
            return Ok(());
        }
        let permission = |auth: &Auth, user: Option<&str>| {
            self.route.access.check(auth, user)?;
            subjects().into_iter().try_for_each(|(subject, writes)| {
                let access = if writes { Type::Write } else { Type::Read };
                match subject {
                    Subject::Key(key) => auth.check_consul_keys(user, (key, b""), access),
                    Subject::Prefix(key) => auth.check_consul_keys(user, (key, &prefix_end(key)), access),
                    Subject::Catalog => auth.check_scope(user, Scope::ConsulCatalog, Some(access)),
                }
            })
        };
        Box::pin(self.client.permit_locally(&permission)).await.map_err(|refusal| refused(&refusal))
    }

    async fn render(&self, view: View, result: Response) -> Reply {
        if result.iter().flatten().map(Item::bytes).sum::<usize>() <= INLINE_BYTES_MAX {
            return view.reply(&result);
        }
        let _slot = self.host.shared.large_results.read().await;
        let rendered = spawn_blocking(move || view.reply(&result)).await;
        rendered.unwrap_or(Reply::text(500, "This member is stopping: a change may have taken effect"))
    }
}

/// Redirects a path with `//`, or without the slash before its name, as Consul does.
fn redirect(request: &http::Request<Body>) -> Option<http::Response<Content>> {
    let path = match request.uri().path() {
        path if path.starts_with("/v1/") && path.contains("//") => path.to_owned(),
        path if Endpoint::lacks_slash(path) => format!("{path}/"),
        _ => return None,
    };
    // With an empty variable, `app/$NAME/` would become all of `app/`.
    if request.method() == Method::DELETE && request.uri().query().is_some_and(|all| all.contains("recurse"))
    {
        let why = "A slash is missing or doubled, so nothing was deleted: correct it, or write it as %2F";
        return Some(http1::text(StatusCode::BAD_REQUEST, why));
    }
    let mut target = path.into_bytes();
    target.dedup_by(|a, b| (*a, *b) == (b'/', b'/'));
    target.extend(request.uri().query().into_iter().flat_map(|query| "?".bytes().chain(query.bytes())));
    // After a 301, clients would turn a write into a read.
    let is_read = request.method() == Method::GET;
    let status = if is_read { StatusCode::MOVED_PERMANENTLY } else { StatusCode::PERMANENT_REDIRECT };
    let mut response = http1::text(status, "A slash is missing or doubled");
    response.headers_mut().insert(LOCATION, HeaderValue::from_bytes(&target).ok()?);
    Some(response)
}

/// Converts Consul's token into the header `Authorization`. It is `NAME:PASSWORD`, or the token of a login.
fn authorization(headers: &HeaderMap, parameter: &str) -> Option<HeaderValue> {
    let header = |name| headers.get(name).and_then(|value| str::from_utf8(value.as_bytes()).ok());
    let bearer = header("authorization").and_then(|value| value.strip_prefix("Bearer "));
    let mut tokens = [Some(parameter), header("x-consul-token"), bearer].into_iter().flatten();
    let Some(token) = tokens.find(|token| !token.is_empty()) else {
        return headers.get(AUTHORIZATION).cloned();
    };
    let login = token.split_once(':').map(|(user, password)| basic_authorization(user, password));
    Some(login.as_deref().unwrap_or(token).parse().unwrap_or(HeaderValue::from_static("invalid")))
}

fn refused(refusal: &synod_etcd::Refusal) -> Reply {
    use synod_etcd::Refusal as Why;
    let why = match refusal {
        _ if *refusal == Why::USER_EMPTY => "Permission denied: send the token NAME:PASSWORD of a user",
        _ if [Why::AUTH_FAILED, Why::INVALID_TOKEN].contains(refusal) => "ACL not found",
        _ if refusal.is_about_access() => "Permission denied: see `synod role grant --help`",
        Why { code: Code::ResourceExhausted, .. } => {
            let limit = refusal.limit.unwrap_or(Limit::Logins);
            return Reply::text(429, "Too many logins: try again later").at(limit.name());
        }
        _ => return Reply::text(500, "This member is stopping or damaged: use another one"),
    };
    Reply::text(403, why)
}

fn cluster(member: &Member) -> Cluster {
    let leader = member.log_status().leader;
    let members = member.member_infos();
    let address = members.iter().find(|info| Some(info.id) == leader).and_then(|info| info.peers.clone());
    Cluster {
        leader: address.unwrap_or_default(),
        is_leader: leader == Some(member.id),
        peers: members.into_iter().filter_map(|info| info.peers).collect(),
    }
}
