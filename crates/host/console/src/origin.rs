//! Protection of local servers against requests from other web sites.
//!
//! A browser sends a page's requests to any address, including this machine and its network. The page does
//! not need to read the answer to do harm:
//! `fetch("http://127.0.0.1:2379/…", {method: "POST", mode: "no-cors"})` is enough to write. This module
//! rejects two kinds of requests:
//!
//! - **Cross-site requests** (CSRF). Browsers mark them with `Origin` or `Sec-Fetch-Site`, which a page
//!   cannot change. Programs such as `curl` send neither header and are allowed. The rules are those of Go's
//!   `http.CrossOriginProtection`, but they also apply to reads, because an open event stream occupies a
//!   connection.
//! - **DNS rebinding.** If the name `evil.example` resolves to 127.0.0.1, its pages count as same-site. So a
//!   server on the loopback interface only answers requests for its own host names. On other interfaces
//!   without TLS, that holds for browsers, because programs reach a server under any name.
//!
//! Links from other sites to the server are allowed: opening a document changes nothing, and the linking page
//! does not see the answer.

use http::header::{ACCEPT_LANGUAGE, HOST, HeaderValue, ORIGIN, REFERER};
use http::uri::Authority;
use http::{HeaderMap, Method, Request};
use std::fmt;
use std::net::IpAddr;

/// Allowed web origins and host names of a server.
#[derive(Clone, Debug, Default)]
pub struct Policy {
    /// Allowed origins of web pages, as returned by [`parse_origin`].
    pub origins: Vec<String>,
    /// Host names of the server, in addition to `localhost` and all IP addresses.
    pub hosts: Vec<String>,
}

/// Reason why a request is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The request's host name does not belong to the server.
    Host(String),
    /// The request was sent by a web page of this origin. `None` if the browser did not send the origin.
    Origin(Option<String>),
}

impl Policy {
    /// Checks the host name and the origin of a request that arrived on the loopback interface.
    ///
    /// # Errors
    /// As [`Policy::check_origin`], and [`Refused::Host`].
    pub fn check_local<B>(&self, request: &Request<B>) -> Result<Option<HeaderValue>, Refused> {
        // Browsers always send a host.
        match host(request) {
            Some(host) if !self.is_own_host(host) => Err(Refused::Host(host.to_owned())),
            _ => self.check_origin(request),
        }
    }

    /// Checks a request that arrived on another interface without TLS. Programs may use any host name there.
    /// But a page counts as one of this server only under the server's own names.
    ///
    /// # Errors
    /// As [`Policy::check_local`].
    ///
    /// ```
    /// # use synod_console::origin::Policy;
    /// let request = || http::Request::post("/").header("host", "evil.example");
    /// assert!(Policy::default().check_plain(&request().body(())?).is_ok());
    /// let from_page = request().header("origin", "http://evil.example").body(())?;
    /// assert!(Policy::default().check_plain(&from_page).is_err());
    /// # Ok::<(), http::Error>(())
    /// ```
    pub fn check_plain<B>(&self, request: &Request<B>) -> Result<Option<HeaderValue>, Refused> {
        match self.check_origin(request)? {
            None if may_be_browser(request.headers()) => self.check_local(request),
            allowed => Ok(allowed),
        }
    }

    /// Checks the origin of a request. Returns the origin if it is in [`Policy::origins`], and `None` if the
    /// request was sent by a program or by a page of this server.
    ///
    /// # Errors
    /// [`Refused::Origin`] if the request was sent by any other page.
    pub fn check_origin<B>(&self, request: &Request<B>) -> Result<Option<HeaderValue>, Refused> {
        let headers = request.headers();
        let origin = headers.get(ORIGIN);
        let name = origin.map(|origin| String::from_utf8_lossy(origin.as_bytes()).into_owned());
        if let Some(name) = &name
            && self.origins.iter().any(|allowed| allowed.eq_ignore_ascii_case(name))
        {
            return Ok(origin.cloned());
        }
        let is_own = name.as_ref().is_none_or(|name| {
            let page = name.split_once("://").map(|(_, authority)| authority);
            page.is_some() && page == authority(request)
        });
        let is_same_site =
            text(headers, "sec-fetch-site").is_none_or(|site| ["same-origin", "none"].contains(&site));
        if (is_own && is_same_site) || opens_document(request) {
            Ok(None)
        } else {
            Err(Refused::Origin(name))
        }
    }

    fn is_own_host(&self, host: &str) -> bool {
        let address = host.trim_start_matches('[').trim_end_matches(']');
        address.parse::<IpAddr>().is_ok()
            || host.eq_ignore_ascii_case("localhost")
            || self.hosts.iter().any(|own| own.eq_ignore_ascii_case(host))
            || self
                .origins
                .iter()
                .any(|origin| host_of(origin).is_some_and(|it| it.eq_ignore_ascii_case(host)))
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refused::Host(host) => {
                write!(
                    f,
                    "requests for the host name {host:?} are refused: use the server's IP address or \
                    localhost"
                )
            }
            Refused::Origin(Some(origin)) => write!(f, "requests from web pages of {origin:?} are refused"),
            Refused::Origin(None) => f.write_str("requests from web pages of other sites are refused"),
        }
    }
}

/// A text that is not an origin. The message shows the expected format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidOrigin(String);

impl std::fmt::Display for InvalidOrigin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for InvalidOrigin {}

/// Validates and normalizes the origin of a web page, such as `https://example.org:8080`.
///
/// # Errors
/// The text is not an origin.
pub fn parse_origin(text: &str) -> Result<String, InvalidOrigin> {
    let wrong = || {
        InvalidOrigin(format!(
            "{text:?} is not an origin: write scheme://host[:port], such as https://example.org:8080"
        ))
    };
    let (scheme, rest) = text.split_once("://").ok_or_else(wrong)?;
    let is_scheme = !scheme.is_empty()
        && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
    let authority: Authority = rest.parse().map_err(|_| wrong())?;
    if !is_scheme || rest.contains('@') || authority.host().contains('*') {
        return Err(wrong());
    }
    // Browsers omit the default port of the scheme.
    let implied = match scheme.to_ascii_lowercase().as_str() {
        "http" => Some(80),
        "https" => Some(443),
        _ => None,
    };
    let rest = if authority.port_u16() == implied { authority.host() } else { rest };
    Ok(format!("{scheme}://{rest}").to_ascii_lowercase())
}

/// True if a request without TLS may come from a web page.
///
/// A page reads from its own origin without the header `Origin`. It can omit `Referer`, and in some browsers
/// replace `User-Agent`, but `Accept-Language` is always sent. Node.js sends that too, together with
/// `Sec-Fetch-Mode`, which a page cannot set and which browsers send only with TLS or to loopback.
fn may_be_browser(headers: &HeaderMap) -> bool {
    headers.contains_key(ORIGIN)
        || headers.contains_key(REFERER)
        || text(headers, "user-agent").is_some_and(|agent| agent.starts_with("Mozilla/"))
        || (headers.contains_key(ACCEPT_LANGUAGE) && !headers.contains_key("sec-fetch-mode"))
}

/// True if the browser opens the URL as a document, for instance from a link or the address bar.
fn opens_document<B>(request: &Request<B>) -> bool {
    let is = |name, value| text(request.headers(), name) == Some(value);
    request.method() == Method::GET && is("sec-fetch-mode", "navigate") && is("sec-fetch-dest", "document")
}

/// Host and port of the server in the request: from the `Host` header, or in HTTP/2 from the URI.
fn authority<B>(request: &Request<B>) -> Option<&str> {
    let header = request.headers().get(HOST).map(|host| host.to_str().unwrap_or_default());
    header.or_else(|| request.uri().authority().map(Authority::as_str))
}

fn host<B>(request: &Request<B>) -> Option<&str> {
    authority(request).map(without_port)
}

fn host_of(origin: &str) -> Option<&str> {
    origin.split_once("://").map(|(_, authority)| without_port(authority))
}

fn without_port(authority: &str) -> &str {
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    authority.rsplit_once(':').filter(|(_, port)| is_port(port)).map_or(authority, |(host, _)| host)
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: (&str, &str) = ("host", "127.0.0.1:2379");

    fn checked(method: &str, headers: &[(&str, &str)]) -> Result<Option<HeaderValue>, Refused> {
        let policy =
            Policy { origins: vec!["http://friend.example".into()], hosts: vec!["db.example".into()] };
        let mut request = Request::builder().method(method).uri("/fault");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        policy.check_local(&request.body(()).expect("a request"))
    }

    #[test]
    fn requests_from_programs_and_the_servers_own_pages_are_allowed() {
        for headers in [
            &[][..],
            &[OWN],
            &[OWN, ("origin", "http://127.0.0.1:2379"), ("sec-fetch-site", "same-origin")],
            &[OWN, ("sec-fetch-site", "none")],
        ] {
            assert_eq!(checked("POST", headers), Ok(None), "{headers:?}");
        }
    }

    #[test]
    fn pages_of_other_sites_are_refused_unless_their_origin_is_allowed() {
        for headers in [
            &[OWN, ("origin", "http://evil.example")][..],
            &[OWN, ("origin", "null")],
            &[OWN, ("origin", "http://127.0.0.1:8411"), ("sec-fetch-site", "same-site")],
            &[OWN, ("sec-fetch-site", "cross-site")],
            &[OWN, ("sec-fetch-site", "same-site")],
            &[("origin", "http://evil.example")],
        ] {
            for method in ["GET", "POST"] {
                let answer = checked(method, headers);
                assert!(matches!(answer, Err(Refused::Origin(_))), "{method} {headers:?}: {answer:?}");
            }
        }
        let friend = HeaderValue::from_static("http://friend.example");
        let headers = [OWN, ("origin", "http://friend.example"), ("sec-fetch-site", "cross-site")];
        assert_eq!(checked("POST", &headers), Ok(Some(friend)));
    }

    #[test]
    fn only_links_from_other_sites_are_allowed() {
        let link = [
            OWN,
            ("sec-fetch-site", "cross-site"),
            ("sec-fetch-mode", "navigate"),
            ("sec-fetch-dest", "document"),
        ];
        assert_eq!(checked("GET", &link), Ok(None));
        assert!(checked("POST", &link).is_err(), "a form");
        let frame = [link[0], link[1], link[2], ("sec-fetch-dest", "iframe")];
        assert!(checked("GET", &frame).is_err());
    }

    #[test]
    fn requests_for_other_host_names_are_refused() {
        for host in
            ["127.0.0.1", "[::1]:2379", "[::1]", "localhost:1", "LOCALHOST", "db.example:2379", "10.0.0.7:80"]
        {
            assert_eq!(checked("GET", &[("host", host)]), Ok(None), "{host}");
        }
        for host in
            ["evil.example", "evil.example:2379", "127.0.0.1.evil.example", "localhost.evil.example", ""]
        {
            assert!(matches!(checked("GET", &[("host", host)]), Err(Refused::Host(_))), "{host}");
        }
        let rebound = [
            ("host", "evil.example:2379"),
            ("origin", "http://evil.example:2379"),
            ("sec-fetch-site", "same-origin"),
        ];
        assert!(matches!(checked("POST", &rebound), Err(Refused::Host(_))));
    }

    #[test]
    fn beyond_loopback_only_programs_may_use_other_host_names() {
        let policy =
            Policy { origins: vec!["http://lb.example:2379".into()], hosts: vec!["db.example".into()] };
        let is_allowed = |host: &str, headers: &[(&str, &str)]| {
            let request = Request::get("/").header("host", host);
            let request =
                headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
            policy.check_plain(&request.body(()).expect("a request")).is_ok()
        };
        for page in [("referer", "http://a/"), ("user-agent", "Mozilla/5.0"), ("accept-language", "")] {
            assert!(!is_allowed("evil.example:2379", &[page]), "{page:?}");
            assert!(
                ["10.0.0.1", "db.example", "lb.example:2379"].iter().all(|host| is_allowed(host, &[page]))
            );
        }
        assert!(is_allowed("alias.example", &[("user-agent", "curl/8")]));
        assert!(is_allowed("alias.example", &[("accept-language", "*"), ("sec-fetch-mode", "cors")]));
    }

    #[test]
    fn origins_are_normalized_as_browsers_send_them() {
        for (text, origin) in [
            ("http://localhost:8411", "http://localhost:8411"),
            ("HTTPS://Example.org:443", "https://example.org"),
            ("http://[::1]:80", "http://[::1]"),
        ] {
            assert_eq!(parse_origin(text).as_deref(), Ok(origin));
        }
        for text in [
            "",
            "*",
            "example.org",
            "http://",
            "http://*",
            "http://a/",
            "http://a/b",
            "http://u@a",
            "null",
            "http://a b",
        ] {
            assert!(parse_origin(text).is_err_and(|why| why.to_string().contains("scheme://host")), "{text}");
        }
    }
}
