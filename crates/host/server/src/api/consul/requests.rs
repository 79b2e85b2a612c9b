//! HTTP requests: bodies, tokens and headers.

use super::dns;
use super::encoding::{render, render_shared};
use super::lists::{self, Begun};
use crate::config::Config;
use crate::handle::{Call, Handle};
use crate::net::grpc::SEQUENCER;
use crate::net::http1::{self, ApiError, Content, LimitReached};
use crate::net::{Caller, JSON_COPIES, Upload};
use axum::body::Body;
use http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use synod_auth::{Password, Proof};
use synod_consul::agent::Token;
use synod_consul::api::{DnsPacket, relayed};
use synod_consul::api::{ENDPOINTS, Endpoint, Operation, Rendering, Reply, Request, Site};
use synod_service::member::consul::{self, Freshness, Response, rejections};
use synod_service::member::{self, Output, Policy, Rejection};

/// Maximum size of the filters that are parsed before the login is checked, in bytes.
const UNCHECKED_BYTES_MAX: usize = 4 << 10;

/// Answers a request. Its path begins with `mount`, and then with Consul's.
pub(crate) async fn answer(
    handle: &Handle,
    caller: &Caller,
    mount: &str,
    request: http::Request<Body>,
) -> http::Response<Content> {
    if let Some(response) = redirect(&request) {
        return response;
    }
    // The box is freed before a query blocks.
    let submitted = Box::pin(submit(handle, caller, mount, request)).await;
    let response = match submitted {
        Ok(submitted) => submitted.finish(caller).await,
        Err(reply) => response(reply),
    };

    let counts = &handle.clients().consul;
    counts.requests.add(1);
    counts.failures.add(matches!(response.status().as_u16(), 429 | 500).into());
    response
}

/// A request that the member is executing.
struct Submitted {
    call: Call,
    rendering: Rendering,
    is_write: bool,
    is_publication: bool,
    _upload: Upload,
    site: Site,
    /// The remote agent that has sent a DNS query.
    resolver: Option<Box<member::Caller>>,
}

async fn submit(
    handle: &Handle,
    caller: &Caller,
    mount: &str,
    request: http::Request<Body>,
) -> Result<Submitted, Reply> {
    let config = handle.config();
    let (head, body) = request.into_parts();
    let path = head.uri.path().strip_prefix(mount).unwrap_or_default();
    let query = head.uri.query().unwrap_or_default();
    let relayed_path = path.strip_prefix(relayed::PREFIX);
    let (position, rest) = Endpoint::find(head.method.as_str(), relayed_path.unwrap_or(path))?;
    let route = ENDPOINTS[position].route();
    let bytes_max = config.request_size_max as usize;
    let mut upload = Upload::begin(body, &caller.connection, bytes_max, config.response_timeout)
        .await
        .map_err(reply_of)?;
    if head.headers.contains_key(SEQUENCER) {
        let why = "Consul's API cannot depend on a sequencer: use check-session in a transaction";
        return Err(Reply::text(400, why));
    }
    check_namespace(&head.headers)?;

    // The model refuses the session id 0.
    let random = || synod_runtime::keys::random().map_or(0, u128::from_be_bytes);
    let mut site = Config::consul_site(config);
    if relayed_path.is_some() && ENDPOINTS[position].is_local() {
        return relayed::invalid();
    } else if relayed_path.is_some() {
        site.agent =
            relayed::parse_header(head.headers.get(relayed::HEADER).map_or(b"", |it| it.as_bytes()))?;
    }
    let request = Request::new(&site, (rest, query), Default::default(), &random)?;
    let is_publication = relayed_path == Some(relayed::PUBLISH);
    let mut caller = caller.with(match proof(&head.headers, request.text("token")) {
        Some(Proof::Token(text)) if is_publication && text.starts_with(Token::TICKET_SCHEME) => {
            Some(Proof::Ticket(text))
        }
        proof => proof,
    });
    // An application must not get the permissions of its agent.
    caller.certificate.take_if(|_| relayed_path.is_some());
    let admit = async || {
        let policy = Policy { target: rest.to_owned(), ..Policy::read(route) };
        let admitted = handle.call(caller.clone(), member::Request::Admit(policy)).await;
        admitted.map(drop).map_err(|rejection| translate(&site, rejection, false))
    };

    if (upload.is_large() || query.len() > UNCHECKED_BYTES_MAX)
        && let Err(reply) = admit().await
    {
        upload.discard().await;
        return Err(reply);
    }
    let body = upload.finish().await.map_err(reply_of)?;
    let request =
        if body.is_empty() { request } else { Request::new(&site, (rest, query), body.clone(), &random)? };

    let json = if ENDPOINTS[position].takes_json() { &body } else { &[][..] };
    let checked = http1::check_json(json, config.json_values_max).map_err(reply_of);
    let (operation, rendering) = match checked.and_then(|()| ENDPOINTS[position].parse(&request)) {
        Ok(action) => action.split(),
        // A denial takes precedence over a mistake in the request.
        Err(reply) => return admit().await.and(Err(reply)),
    };

    if matches!(rendering, Rendering::View(_)) {
        caller.copies = JSON_COPIES;
    }
    let is_write = matches!(operation, Operation::Write(_));
    let request = consul::Request::Http { route, target: rest.to_owned(), operation };
    let resolver = matches!(rendering, Rendering::Dns(_)).then(|| Box::new(caller.clone()));
    Ok(Submitted {
        call: handle.open(caller, member::Request::Consul(request)),
        rendering,
        is_write,
        is_publication,
        _upload: upload,
        site,
        resolver,
    })
}

impl Submitted {
    async fn finish(self, caller: &Caller) -> http::Response<Content> {
        let output = self.call.next().await;
        let has_parts = matches!(output, Output::Part(_));
        let result = match output {
            Output::Part(result) | Output::End(Ok(result)) => result.into_consul(),
            Output::End(Err(rejection)) if self.is_publication => {
                return response(rejections::translate_for_publication(rejection));
            }
            Output::End(Err(rejection)) => {
                return response(translate(&self.site, rejection, self.is_write));
            }
        };
        response(match (result, self.rendering) {
            (Response::Read(first, freshness, readable), Rendering::View(view)) if has_parts => {
                let list = lists::begin(self.call, view, first, readable, &caller.connection.memory);
                let response = match Box::pin(list).await {
                    Ok(Begun::Whole(reply)) => response(reply),
                    Ok(Begun::Stream(body)) => {
                        response(Reply { is_json: true, ..Reply::text(200, "") }).map(|_| body)
                    }
                    Err(rejection) => return response(translate(&self.site, rejection, false)),
                };
                return with_freshness(response, freshness);
            }
            (Response::Read(result, freshness, readable), Rendering::View(view)) => {
                let reply = render_shared(view.limited_to(readable), result, &caller.connection.memory).await;
                return with_freshness(response(reply), freshness);
            }
            (Response::Written(result), Rendering::View(view)) => {
                render(view, result, &caller.connection.memory).await
            }
            (Response::Cluster(cluster), Rendering::Description(description)) => {
                description.reply(&self.site, &cluster)
            }
            (Response::Cluster(_), Rendering::Dns(packet)) => {
                Box::pin(resolve(self.call.handle(), *self.resolver.unwrap_or_default(), packet)).await
            }
            (Response::Heartbeat(result), _) => relayed::acknowledgement(&result),
            (Response::Permissions(permissions, ticket), _) => {
                let mut response = response(relayed::permissions(permissions, self.site.limits));
                if let Some(ticket) = ticket.and_then(|Token(text)| HeaderValue::try_from(text).ok()) {
                    response.headers_mut().insert(relayed::TICKET_HEADER, ticket);
                }
                return response;
            }
            (Response::Done, Rendering::Empty) => Reply::text(200, ""),
            (Response::TooManyQueries, _) => rejections::too_many_queries(),
            (Response::Unregistered(why), _) => {
                Reply::text(500, format!("cannot register the member in Consul's catalog: {why}"))
            }
            other => unreachable!("a response fits its operation: {other:?}"),
        })
    }
}

fn translate(site: &Site, rejection: Rejection, is_write: bool) -> Reply {
    match site.agent.is_remote() {
        true => rejections::translate_for_agent(rejection, is_write),
        false => rejections::translate(rejection, is_write),
    }
}

async fn resolve(handle: &Handle, agent: member::Caller, packet: DnsPacket) -> Reply {
    if packet.bytes.len() <= dns::PACKET_BYTES_MAX.into()
        && let Some(answer) = dns::respond(handle, &agent, &packet.bytes, packet.is_udp).await
    {
        return Reply::text(200, answer);
    }
    Reply::text(400, "The body is not a DNS query")
}

fn with_freshness(mut response: http::Response<Content>, freshness: Freshness) -> http::Response<Content> {
    let Freshness { index, leaderless } = freshness;
    let has_leader = if leaderless.is_none() { "true" } else { "false" };
    let headers = response.headers_mut();
    headers.insert("x-consul-index", index.0.into());
    headers.insert("x-consul-knownleader", HeaderValue::from_static(has_leader));
    headers.insert("x-consul-lastcontact", (leaderless.unwrap_or_default().as_millis() as u64).into());
    response
}

pub(crate) fn response(reply: Reply) -> http::Response<Content> {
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

pub(crate) fn reply_of(error: ApiError) -> Reply {
    Reply { limit: error.limit, ..Reply::text(error.status.as_u16(), error.message) }
}

/// Redirects a path with `//`, or without the slash before its name, as Consul does.
pub(crate) fn redirect(request: &http::Request<Body>) -> Option<http::Response<Content>> {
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

/// Refuses another namespace or partition in the headers.
pub(crate) fn check_namespace(headers: &HeaderMap) -> Result<(), Reply> {
    let names = ["x-consul-namespace", "x-consul-partition"].into_iter().filter_map(|name| headers.get(name));
    names.map(HeaderValue::as_bytes).try_for_each(synod_consul::api::check_namespace)
}

/// Returns the client's credentials as the value of the header `Authorization`, or an empty text.
pub(crate) fn authorization(headers: &HeaderMap, parameter: &str) -> String {
    let header = |name| headers.get(name).map(|value| str::from_utf8(value.as_bytes()).unwrap_or("invalid"));
    match [Some(parameter), header("x-consul-token")].into_iter().flatten().find(|token| !token.is_empty()) {
        Some(token) => format!("Bearer {token}"),
        None => header("authorization").unwrap_or_default().to_owned(),
    }
}

/// Returns the client's proof. Consul's token is `NAME:PASSWORD`, or the token of a login.
fn proof(headers: &HeaderMap, parameter: &str) -> Option<Proof> {
    let authorization = Some(authorization(headers, parameter)).filter(|value| !value.is_empty())?;
    let Some(token) = authorization.strip_prefix("Bearer ").filter(|token| !token.is_empty()) else {
        return Some(Proof::parse(&authorization));
    };
    Some(match token.split_once(':') {
        Some((user, password)) => {
            Proof::Password { user: user.to_owned(), password: Password(password.to_owned()) }
        }
        None => Proof::parse(token),
    })
}
