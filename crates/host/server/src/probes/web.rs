//! HTTP checks.

use super::{Attempt, Prober};
use http::StatusCode;
use percent_encoding::percent_decode_str;
use synod_auth::basic_authorization;
use synod_consul::{HttpProbe, Status};
use synod_http_client::http1::{Answer, Connection, Request};
use synod_runtime::tls::Protocol;
use url::{Position, Url};

/// Maximum number of redirects. With more, the check is critical.
const REDIRECTS_MAX: usize = 10;
/// Maximum size of a body in the output, in bytes. A larger one is omitted.
const BODY_BYTES_MAX: usize = 4_096;
/// The headers that a check has unless it sets them. Services recognize Consul's checks by them.
const DEFAULT_HEADERS: [(&str, &str); 2] =
    [("user-agent", "Consul Health Check"), ("accept", "text/plain, text/*, */*")];
const NO_SCHEME: &str = "the URL must begin with http:// or https://";

/// Runs a check once. The output omits the URL, which may contain a secret.
pub(super) async fn attempt(prober: &Prober<'_>, mut http: HttpProbe) -> Attempt<(Status, String)> {
    let mut url = parse(&prober.request.target)?;
    for _ in 0..=REDIRECTS_MAX {
        let answer = fetch(prober, &url, &http).await?;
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
        let next = url.join(location)?;
        if next.origin() != url.origin() {
            (http.headers, http.tls.server_name) = Default::default();
        }
        if answer.status < StatusCode::TEMPORARY_REDIRECT {
            (http.method, http.body) = ("GET".to_owned(), String::new());
        }
        url = next;
    }
    Err(format!("more than {REDIRECTS_MAX} redirects").into())
}

async fn fetch(prober: &Prober<'_>, url: &Url, http: &HttpProbe) -> Attempt<Answer> {
    let (scheme @ ("http" | "https"), Some(host), Some(port)) =
        (url.scheme(), url.host_str(), url.port_or_known_default())
    else {
        return Err(NO_SCHEME.into());
    };
    let tls = (scheme == "https").then_some(&http.tls);
    let stream = prober.connect(&format!("{host}:{port}"), tls, Protocol::Http1).await?;

    let login = login_of(url);
    let mut headers =
        Vec::from_iter(http.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    for default in DEFAULT_HEADERS.into_iter().chain(login.as_deref().map(|login| ("authorization", login))) {
        if headers.iter().all(|(name, _)| !name.eq_ignore_ascii_case(default.0)) {
            headers.push(default);
        }
    }
    let (hosts, headers): (Vec<_>, Vec<_>) =
        headers.into_iter().partition(|(name, _)| name.eq_ignore_ascii_case("host"));
    let request = Request {
        method: &http.method.parse()?,
        path: &url[Position::BeforePath..Position::AfterQuery],
        headers: &headers,
        body: &http.body.clone().into(),
    };
    let authority = &url[Position::BeforeHost..Position::AfterPort];
    let connection = Connection::new(stream, hosts.first().map_or(authority, |(_, host)| host)).await?;
    Ok(connection.ask_for_any_size(&request, BODY_BYTES_MAX).await?.0)
}

fn parse(target: &str) -> Attempt<Url> {
    let (scheme, rest) = target.split_once("://").ok_or(NO_SCHEME)?;
    // As in Go, an empty host is this machine.
    let host = if rest.starts_with(':') && !rest.contains('@') { "localhost" } else { "" };
    Ok(format!("{scheme}://{host}{rest}").parse()?)
}

/// Returns the header `Authorization` for the login in a URL, if it has one.
fn login_of(url: &Url) -> Option<String> {
    let parts = [url.username(), url.password().unwrap_or_default()];
    let [user, password] = parts.map(|part| percent_decode_str(part).decode_utf8_lossy());
    (parts != ["", ""]).then(|| basic_authorization(&user, &password))
}
