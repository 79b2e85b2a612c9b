//! Runs the HTTP and TCP checks of this member's node.
//!
//! A check lets a client make the member connect somewhere. So the member resolves each name once, compares
//! the address with the allowed networks, and connects to that address. Redirects are treated alike. It never
//! shows its own certificate.

use crate::host::Runtime;
use http::{StatusCode, Uri};
use std::error::Error;
use std::rc::Rc;
use synod_consul::{HttpProbe, Status};
use synod_http::client::{Answer, Connection, Request};
use synod_runtime::tls::{Client, ClientFiles, Protocol, Stream, outgoing};
use synod_service::member::Completion;
use synod_service::member::consul::{ProbeRequest, ProbeResult};
use tokio::net::TcpStream;

/// Maximum number of redirects. With more, the check is critical.
const REDIRECTS_MAX: usize = 10;
/// Maximum size of a body in the output, in bytes. A larger one is omitted.
const BODY_BYTES_MAX: usize = 4_096;

type Attempt<T> = Result<T, Box<dyn Error>>;

pub(in crate::host) async fn probe(member: Rc<Runtime>, request: ProbeRequest) -> Completion {
    let result = attempt(&member, &request.target, request.http.as_ref()).await;
    let (status, output) = result.unwrap_or_else(|why| (Status::Critical, why.to_string()));
    Completion::Probed(ProbeResult { status, output })
}

/// Runs a check once. The output omits the URL, which may contain a secret.
async fn attempt(member: &Runtime, target: &str, http: Option<&HttpProbe>) -> Attempt<(Status, String)> {
    let Some(mut http) = http.cloned() else {
        connect(member, target).await?;
        return Ok((Status::Passing, format!("TCP connect {target}: Success")));
    };
    let mut url: Uri = target.parse()?;
    for _ in 0..=REDIRECTS_MAX {
        let answer = fetch(member, &url, &http).await?;
        let follows = http.follows_redirects && answer.status.is_redirection();
        let Some(location) = answer.header("location").filter(|_| follows) else {
            let status = match answer.status {
                status if status.is_success() => Status::Passing,
                StatusCode::TOO_MANY_REQUESTS => Status::Warning,
                _ => Status::Critical,
            };
            let body = String::from_utf8_lossy(&answer.body);
            return Ok((status, format!("HTTP {}: {} Output: {body}", http.method, answer.status)));
        };
        let next = resolve(&url, location)?;
        if (next.scheme(), next.authority()) != (url.scheme(), url.authority()) {
            (http.headers, http.server_name) = Default::default();
        }
        if answer.status < StatusCode::TEMPORARY_REDIRECT {
            (http.method, http.body) = ("GET".to_owned(), String::new());
        }
        url = next;
    }
    Err(format!("more than {REDIRECTS_MAX} redirects").into())
}

async fn fetch(member: &Runtime, url: &Uri, http: &HttpProbe) -> Attempt<Answer> {
    let (Some(scheme @ ("http" | "https")), Some(authority)) = (url.scheme_str(), url.authority()) else {
        return Err("the URL must begin with http:// or https://".into());
    };
    if authority.as_str().contains('@') {
        return Err("the URL has a login: send it in the header Authorization".into());
    }
    let host = authority.host();
    let has_tls = scheme == "https";
    let port = authority.port_u16().unwrap_or(if has_tls { 443 } else { 80 });
    let socket = connect(member, &format!("{host}:{port}")).await?;
    let stream = if has_tls {
        let client = match http.skips_verification {
            true => Client::new(&ClientFiles { skip_verification: true, ..ClientFiles::default() })?.into(),
            false => outgoing::client(false)?,
        };
        let name =
            if http.server_name.is_empty() { host.trim_matches(['[', ']']) } else { &http.server_name };
        client.connect(name, socket, Protocol::Http1).await?
    } else {
        Stream::Plain(socket)
    };
    let headers = http.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let (hosts, headers): (Vec<_>, Vec<_>) = headers.partition(|(name, _)| name.eq_ignore_ascii_case("host"));
    let path = url.path_and_query().map_or_else(|| "/".to_owned(), ToString::to_string);
    let request = Request {
        method: &http.method.parse()?,
        path: &path,
        headers: &headers,
        body: &http.body.clone().into(),
    };
    let connection =
        Connection::new(stream, hosts.first().map_or(authority.as_str(), |(_, host)| host)).await?;
    Ok(connection.ask_for_any_size(&request, BODY_BYTES_MAX).await?.0)
}

async fn connect(member: &Runtime, target: &str) -> Attempt<TcpStream> {
    let failed = |why: String| format!("cannot connect to {target}: {why}");
    let config = &member.config;
    let state = Rc::clone(&member.service().consul);
    let addresses = state.lookups.addresses(target).await.map_err(failed)?;
    let allowed: Vec<_> =
        addresses.into_iter().filter(|address| config.allows_check_of(address.ip())).collect();
    if allowed.is_empty() {
        return Err(format!("{target} is outside the allowed networks: see --consul-check-networks").into());
    }
    Ok(TcpStream::connect(&allowed[..]).await.map_err(|error| failed(error.to_string()))?)
}

/// Returns the URL to which a header `Location` refers.
fn resolve(base: &Uri, location: &str) -> Attempt<Uri> {
    let scheme = base.scheme_str().unwrap_or_default();
    let origin = format!("{scheme}://{}", base.authority().map_or("", |authority| authority.as_str()));
    let before = match location.as_bytes() {
        _ if location.starts_with("http://") || location.starts_with("https://") => String::new(),
        [b'/', b'/', ..] => format!("{scheme}:"),
        [b'/', ..] => origin,
        [b'?', ..] => origin + base.path(),
        _ => origin + base.path().trim_end_matches(|c| c != '/'),
    };
    Ok((before + location).parse()?)
}
