//! A client of one keyspace, with a session.
//!
//! Each answer of a keyspace with sessions contains a token, which records what the session has seen. The
//! client sends the latest token with its next request, to any member. A session is nothing more than that.
//!
//! A real program should use `synod-client`, which retries and fails over. The stories cannot, because they
//! show the answers of one particular member, including its refusals during a partition.

use crate::exchange::{Error, exchange};
use serde_json::{Value, json};
use std::net::SocketAddr;

/// A client of one keyspace at one member, with its session.
pub struct Client {
    member: SocketAddr,
    keyspace: String,
    session: Option<String>,
}

impl Client {
    pub fn new(member: SocketAddr, keyspace: &str) -> Client {
        Client { member, keyspace: keyspace.into(), session: None }
    }

    pub fn at(self, member: SocketAddr) -> Client {
        Client { member, ..self }
    }

    /// Returns the value of a key, with the consistency of the keyspace.
    pub fn get(&mut self, key: &str) -> Result<Option<String>, Error> {
        Ok(text(&self.ask("GET", &self.path(key), None)?["value"]))
    }

    /// Writes a key unconditionally.
    pub fn put(&mut self, key: &str, value: &str) -> Result<(), Error> {
        self.ask("PUT", &self.path(key), Some(&json!({"value": value}))).map(drop)
    }

    /// Writes a key if it has the expected value, or does not exist if that is `None`. Compares and writes
    /// atomically. Returns true if it wrote.
    pub fn put_if(&mut self, key: &str, expected: Option<&str>, value: &str) -> Result<bool, Error> {
        let body = json!({"value": value, "if": {"value": expected}});
        applied(self.ask("PUT", &self.path(key), Some(&body)))
    }

    /// Writes a key if another key has this value, and returns true if it wrote. This is one transaction on
    /// both keys, which leaves the guard unchanged.
    pub fn put_while(&mut self, (guard, held): (&str, &str), key: &str, value: &str) -> Result<bool, Error> {
        let body = json!({"writes": [
            {"key": guard, "value": held, "if": {"value": held}},
            {"key": key, "value": value},
        ]});
        applied(self.ask("POST", &format!("/v1/keyspaces/{}/batch", self.keyspace), Some(&body)))
    }

    fn path(&self, key: &str) -> String {
        format!("/v1/keyspaces/{}/keys/{}", self.keyspace, encoded(key))
    }

    fn ask(&mut self, method: &str, path: &str, body: Option<&Value>) -> Result<Value, Error> {
        let answer = exchange(self.member, method, path, self.session.as_deref(), body)?.success()?;
        self.session = text(&answer["session"]).or(self.session.take());
        Ok(answer)
    }
}

/// Converts the result of a conditional write: true if it was done, false if its condition did not hold.
fn applied(written: Result<Value, Error>) -> Result<bool, Error> {
    match written {
        Ok(_) => Ok(true),
        Err(Error::Refused { code, .. }) if code == "precondition" => Ok(false),
        Err(error) => Err(error),
    }
}

/// Percent-encodes a key as a path segment.
fn encoded(key: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte);
    key.bytes().map(|b| if plain(b) { char::from(b).to_string() } else { format!("%{b:02X}") }).collect()
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(String::from)
}
