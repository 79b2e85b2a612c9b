//! URLs of services and other clusters.

use http::uri::{Scheme, Uri};
use std::fmt;

/// Maximum length of a URL, in bytes.
const URL_BYTES_MAX: usize = 512;

/// An invalid URL of a service or cluster, with the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadUrl(pub String);

/// Base URL for requests: host, port and path prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    /// True if connections use TLS.
    pub is_secure: bool,
    /// Host and port, as in the Host header.
    pub authority: String,
    /// Host and port, also if the port is the default.
    pub address: String,
    /// Path without a slash at its end.
    pub prefix: String,
}

impl Base {
    /// Parses `http://HOST:PORT/PREFIX` or `https://HOST:PORT/PREFIX`.
    ///
    /// # Errors
    /// The URL has another form, or is too long.
    pub fn parse(url: &str) -> Result<Base, BadUrl> {
        let form = "write http://HOST:PORT or https://HOST:PORT";
        let bad = |why: &str| BadUrl(format!("{why}: {form}"));
        if url.len() > URL_BYTES_MAX {
            return Err(bad("the URL is too long"));
        }
        let uri: Uri = url.parse().map_err(|_| bad("the URL is invalid"))?;
        let is_secure = match uri.scheme() {
            Some(scheme) if *scheme == Scheme::HTTP => false,
            Some(scheme) if *scheme == Scheme::HTTPS => true,
            _ => return Err(bad("the URL begins neither with http:// nor with https://")),
        };
        let authority = uri.authority().ok_or_else(|| bad("the URL has no host"))?;
        if authority.as_str().contains('@') {
            return Err(bad("the URL must not contain a user or password"));
        }
        if uri.query().is_some() {
            return Err(bad("the URL must not contain a query"));
        }
        if authority.port_u16().is_none() && authority.as_str() != authority.host() {
            return Err(bad("the port is not a number up to 65535"));
        }
        let port = authority.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
        Ok(Base {
            is_secure,
            authority: authority.as_str().to_owned(),
            address: format!("{}:{port}", authority.host()),
            prefix: uri.path().trim_end_matches('/').to_owned(),
        })
    }

    /// Returns the URL without its path.
    pub fn origin(&self) -> Base {
        Base { prefix: String::new(), ..self.clone() }
    }
}

impl fmt::Display for Base {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_secure { "https" } else { "http" };
        write!(f, "{scheme}://{}{}", self.authority, self.prefix)
    }
}
