//! Parameters of a request.

use super::fields::duration;
use super::{Blocking, Parsed, Read, Reply, RequestLimits, bad, check_namespace, unsupported};
use crate::command::{Limit, Query};
use crate::identity::Agent;
use crate::records::Index;
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use std::time::Duration;

/// Time for which a blocking query waits, unless it names one.
const WAIT_DEFAULT: Duration = Duration::from_secs(300);
/// Maximum time for which a blocking query waits. A longer one is shortened.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// Maximum number of query parameters. More are refused, because each may be compared with every result.
const PARAMETERS_MAX: usize = 64;

/// Settings of the member that serves a request.
#[derive(Clone, Debug)]
pub struct Site {
    /// The agent that has received the request: the member's own, or a remote one that has relayed it.
    pub agent: Agent,
    /// Name of the only datacenter.
    pub datacenter: String,
    /// Its limits.
    pub limits: RequestLimits,
}

/// A request to an [`Endpoint`](super::Endpoint).
pub struct Request<'a> {
    pub(super) site: &'a Site,
    /// The key, name or id at the end of the path.
    pub(super) name: String,
    parameters: Vec<(String, String)>,
    pub(super) body: Bytes,
    pub(super) random: &'a dyn Fn() -> u128,
}

impl<'a> Request<'a> {
    /// Decodes the rest of the path and the query. `random` returns unpredictable numbers.
    ///
    /// # Errors
    /// The response to an invalid request.
    pub fn new(
        site: &'a Site,
        (rest, query): (&str, &str),
        body: Bytes,
        random: &'a dyn Fn() -> u128,
    ) -> Result<Request<'a>, Reply> {
        let mut parameters = Vec::new();
        for pair in query.replace('+', " ").split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            parameters.push((decoded(name)?, decoded(value)?));
        }
        if parameters.len() > PARAMETERS_MAX {
            let why = format!("A request can have at most {PARAMETERS_MAX} parameters");
            return Err(Reply::text(400, why).at(Limit::Fixed.name()));
        }
        let request = Request { site, name: decoded(rest)?, parameters, body, random };
        ["dc", "datacenter"].iter().try_for_each(|name| request.check_datacenter(request.text(name)))?;
        ["ns", "partition"].iter().try_for_each(|name| check_namespace(request.text(name).as_bytes()))?;
        if !matches!(request.text("segment"), "" | "_all") {
            return Err(unsupported("network segments"));
        }
        if ["peer", "sameness-group", "sg"].iter().any(|name| !request.text(name).is_empty()) {
            return Err(unsupported("federation and peering"));
        }
        Ok(request)
    }

    /// Returns a query parameter. A missing one is empty.
    pub fn text(&self, name: &'static str) -> &str {
        self.all(name).next().unwrap_or_default()
    }

    pub(super) fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.parameters.iter().filter(move |(own, _)| own == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn has(&self, name: &'static str) -> bool {
        self.all(name).next().is_some()
    }

    /// Returns a boolean parameter. It is true without a value.
    pub(super) fn flag(&self, name: &'static str) -> Parsed<bool> {
        match self.text(name).to_ascii_lowercase().as_str() {
            "" => Ok(self.has(name)),
            "1" | "t" | "true" => Ok(true),
            "0" | "f" | "false" => Ok(false),
            _ => bad(format!("Invalid value for ?{name}")),
        }
    }

    pub(super) fn number(&self, name: &'static str) -> Parsed<Option<u64>> {
        self.all(name).next().map(|text| text.parse().or_else(|_| bad(format!("Invalid {name}")))).transpose()
    }

    /// Returns the end of the path, which must not be empty.
    pub(super) fn named(&self, what: &str) -> Parsed<String> {
        if self.name.is_empty() { bad(format!("Missing {what}")) } else { Ok(self.name.clone()) }
    }

    pub(super) fn node(&self) -> String {
        self.site.agent.node.clone()
    }

    /// Parses the body. An empty one is null.
    pub(super) fn json(&self) -> Parsed<Value> {
        if self.body.trim_ascii().is_empty() {
            return Ok(Value::Null);
        }
        serde_json::from_slice(&self.body).or_else(|error| bad(format!("Request decode failed: {error}")))
    }

    pub(super) fn check_datacenter(&self, name: &str) -> Parsed<()> {
        let is_own = name.is_empty() || name.eq_ignore_ascii_case(&self.site.datacenter);
        if is_own { Ok(()) } else { Err(Reply::text(500, "No path to datacenter")) }
    }

    /// Adds the options of reads to a query.
    pub(super) fn read(&self, query: Query) -> Parsed<Read> {
        if self.has("stale") && self.has("consistent") {
            return bad("Cannot specify ?stale with ?consistent, conflicting semantics.");
        }
        let wait = match self.text("wait") {
            "" => WAIT_DEFAULT,
            text => match duration(text) {
                None => return bad("Invalid wait time"),
                Some(Duration::ZERO) => WAIT_DEFAULT,
                Some(wait) => wait.min(WAIT_MAX),
            },
        };
        let seen = if self.text("index").is_empty() { None } else { self.number("index")? };
        // Up to a sixteenth more, so that clients do not return together.
        let jitter = || wait / 16 * u32::from((self.random)() as u8) / 256;
        let blocking =
            seen.filter(|seen| *seen > 0).map(|seen| Blocking { seen: Index(seen), wait: wait + jitter() });
        // A linearizable read is within any bound on staleness.
        Ok(Read { query, is_stale: self.has("stale") && !self.has("max_stale"), blocking })
    }
}

fn decoded(text: &str) -> Parsed<String> {
    percent_decode_str(text)
        .decode_utf8()
        .map(String::from)
        .or_else(|_| bad("Paths and parameters must be UTF-8"))
}
