//! One HTTP request to a member and its answer.

use serde_json::Value;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;
use synod_http_client::http1::{Connection, Request};

/// Maximum size of an answer, in bytes.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Timeout of an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// Error of a request.
#[derive(Debug)]
pub enum Error {
    /// The member refused the request. Contains the HTTP status, an error code for programs and a message for
    /// people.
    Refused { status: u16, code: String, message: String },
    /// Something else failed.
    Broken(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Refused { status, code, message } => write!(f, "{status} {code}: {message}"),
            Error::Broken(why) => f.write_str(why),
        }
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Error {
        Error::Broken(error.to_string())
    }
}

/// Answer of a member.
pub struct Answer {
    status: u16,
    body: Value,
}

impl Answer {
    /// Returns the body if the request succeeded.
    pub fn success(self) -> Result<Value, Error> {
        if (200..300).contains(&self.status) {
            return Ok(self.body);
        }
        let output = |field: &str| self.body["error"][field].as_str().unwrap_or_default().to_owned();
        Err(Error::Refused { status: self.status, code: output("code"), message: output("message") })
    }
}

/// Sends a request and returns the answer.
pub fn exchange(
    member: SocketAddr,
    method: &str,
    path: &str,
    session: Option<&str>,
    body: Option<&Value>,
) -> Result<Answer, Error> {
    let broken = |why: &dyn fmt::Display| Error::Broken(format!("{member}: {why}"));
    let method = method.parse().map_err(|why| broken(&why))?;
    let headers: Vec<_> = session.map(|token| ("synod-session", token)).into_iter().collect();
    let body = body.map(Value::to_string).unwrap_or_default().into();
    let request = Request { method: &method, path, headers: &headers, body: &body };
    let ask = async {
        let stream = tokio::net::TcpStream::connect(member).await?;
        let connection = Connection::new(stream, &member.to_string()).await.map_err(|why| broken(&why))?;
        connection.ask(&request, ANSWER_BYTES_MAX).await.map_err(|why| broken(&why))
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let asked = runtime.block_on(async { tokio::time::timeout(ANSWER_TIMEOUT, ask).await });
    let (answer, _) = asked.map_err(|why| broken(&why))??;
    Ok(Answer { status: answer.status.as_u16(), body: answer.json() })
}
