//! Addresses in the form of etcd's options.

use std::fmt;
use std::str::FromStr;
use synod_runtime::config::{InvalidValue, check_form};

/// An address with a scheme: `http://host:port` or `https://host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    /// True for `https`.
    pub has_tls: bool,
    /// `host:port`.
    pub address: String,
}

impl Url {
    pub(crate) fn scheme(&self) -> &'static str {
        if self.has_tls { "https" } else { "http" }
    }
}

impl FromStr for Url {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Url, InvalidValue> {
        match text.trim().split_once("://") {
            Some((scheme @ ("http" | "https"), address)) if check_form(address).is_ok() => {
                Ok(Url { has_tls: scheme == "https", address: address.to_owned() })
            }
            _ => Err(InvalidValue(format!(
                "{text:?} is not a supported URL: write http://host:port or https://host:port"
            ))),
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme(), self.address)
    }
}
