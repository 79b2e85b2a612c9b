//! Client for keyspaces.

use super::until;
use crate::client::Connection;
use serde_json::{Value, json};
use std::io;

/// A persistent connection to a member's API.
pub struct Api(Connection);

/// A session at a keyspace. Its token goes from member to member.
#[derive(Default)]
pub struct Session(pub Option<String>);

impl Api {
    pub fn to(endpoint: &str) -> Api {
        Api(Connection::to(endpoint).expect("the member listens"))
    }

    /// Sends a request. Returns the status and the body.
    pub fn ask(&mut self, method: &str, path: &str, session: &Session, body: Option<&Value>) -> (u16, Value) {
        self.exchange(method, path, session, body).expect("an answer")
    }

    fn exchange(
        &mut self,
        method: &str,
        path: &str,
        session: &Session,
        body: Option<&Value>,
    ) -> io::Result<(u16, Value)> {
        let body = body.map(Value::to_string).unwrap_or_default();
        let session = session.0.as_ref().map(|token| ("synod-session", token.as_str()));
        let answer = self.0.exchange(method, path, session.as_slice(), &body)?;
        Ok((answer.status, serde_json::from_str(&answer.text).unwrap_or(Value::Null)))
    }

    /// Writes a register without a session. Returns `None` if no answer arrives.
    pub fn try_put(&mut self, space: &str, key: &str, value: &str) -> Option<()> {
        let path = format!("/v1/keyspaces/{space}/keys/{key}");
        let body = json!({ "value": value });
        let (code, answer) = self.exchange("PUT", &path, &Session::default(), Some(&body)).ok()?;
        assert!(code < 300, "refused: {answer}");
        Some(())
    }

    /// Writes a key within a session. A refusal returns its reason.
    pub fn write(
        &mut self,
        space: &str,
        key: &str,
        body: &Value,
        session: &mut Session,
    ) -> Result<(), String> {
        self.answered("PUT", &format!("/v1/keyspaces/{space}/keys/{key}"), session, Some(body)).map(drop)
    }

    pub fn put(&mut self, space: &str, key: &str, value: &str, session: &mut Session) -> Result<(), String> {
        self.write(space, key, &json!({ "value": value }), session)
    }

    pub fn get(&mut self, space: &str, key: &str, session: &mut Session) -> Result<Value, String> {
        let path = format!("/v1/keyspaces/{space}/keys/{key}");
        self.answered("GET", &path, session, None).map(|answer| answer["value"].clone())
    }

    /// Reads a key within a session. Repeats the read while this member lacks updates that the session has
    /// seen: on a busy machine they may take longer than a member waits for them.
    pub fn get_surely(&mut self, space: &str, key: &str, session: &mut Session) -> Value {
        until("the member has what the session has seen", || match self.get(space, key, session) {
            Err(refused) if refused.contains("updates that the session has seen") => None,
            found => Some(found.expect("the read is answered")),
        })
    }

    pub fn answered(
        &mut self,
        method: &str,
        path: &str,
        session: &mut Session,
        body: Option<&Value>,
    ) -> Result<Value, String> {
        let (code, answer) = self.ask(method, path, session, body);
        if code >= 300 {
            return Err(answer["error"]["message"].as_str().unwrap_or_default().to_owned());
        }
        if let Some(token) = answer["session"].as_str() {
            session.0 = Some(token.to_owned());
        }
        Ok(answer)
    }

    /// Returns the member's status of a weak keyspace.
    pub fn figures(&mut self, space: &str) -> Value {
        self.ask("GET", "/status", &Session::default(), None).1["keyspaces"][space].clone()
    }
}

/// Result of a read that found this value.
pub fn value(text: &str) -> Result<Value, String> {
    Ok(Value::from(text))
}
