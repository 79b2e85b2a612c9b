//! HTTP checks.

use super::{Attempt, Prober};
use http::{StatusCode, Uri};
use synod_consul::{HttpProbe, Status};
use synod_http_client::http1::{Answer, Connection, Request};
use synod_runtime::tls::Protocol;

/// Maximum number of redirects. With more, the check is critical.
const REDIRECTS_MAX: usize = 10;
/// Maximum size of a body in the output, in bytes. A larger one is omitted.
const BODY_BYTES_MAX: usize = 4_096;

/// Runs a check once. The output omits the URL, which may contain a secret.
pub(super) async fn attempt(prober: &Prober<'_>, mut http: HttpProbe) -> Attempt<(Status, String)> {
    let mut url: Uri = prober.request.target.parse()?;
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
        let next = resolve(&url, location)?;
        if (next.scheme(), next.authority()) != (url.scheme(), url.authority()) {
            (http.headers, http.tls.server_name) = Default::default();
        }
        if answer.status < StatusCode::TEMPORARY_REDIRECT {
            (http.method, http.body) = ("GET".to_owned(), String::new());
        }
        url = next;
    }
    Err(format!("more than {REDIRECTS_MAX} redirects").into())
}

async fn fetch(prober: &Prober<'_>, url: &Uri, http: &HttpProbe) -> Attempt<Answer> {
    let (Some(scheme @ ("http" | "https")), Some(authority)) = (url.scheme_str(), url.authority()) else {
        return Err("the URL must begin with http:// or https://".into());
    };
    if authority.as_str().contains('@') {
        return Err("the URL has a login: send it in the header Authorization".into());
    }
    let host = authority.host();
    let has_tls = scheme == "https";
    let port = authority.port_u16().unwrap_or(if has_tls { 443 } else { 80 });
    let stream =
        prober.connect(&format!("{host}:{port}"), has_tls.then_some(&http.tls), Protocol::Http1).await?;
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
