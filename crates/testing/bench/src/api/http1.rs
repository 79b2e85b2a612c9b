//! Calls over HTTP/1.1.

use std::io;

use bytes::Bytes;
use http::{Method, StatusCode};
use synod_http_client::http1::{self, Answer, NoAnswer};
use tokio::sync::Mutex;

use crate::endpoint::Endpoint;
use crate::failure::{Failure, Outcome, Reason};
use crate::options::{Credential, VALUE_BYTES_MAX};

/// Maximum size of a response in bytes. A larger one closes the connection.
const RESPONSE_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;
const SESSION: &str = "synod-session";

/// A connection that carries one request at a time. Concurrent calls wait for it in order, and their
/// latencies include that wait.
pub(crate) struct Connection {
    credential: Option<Credential>,
    /// `None` after a call has failed without a response, or was cancelled.
    idle: Mutex<Option<Idle>>,
}

struct Idle {
    connection: http1::Connection,
    /// Session token of the latest response that had one. Only Synod's keyspaces send them.
    session: Option<String>,
}

impl Connection {
    /// Connects, and requires a successful response to a `GET` of the path `probe`.
    pub(super) async fn open(
        endpoint: &Endpoint,
        credential: Option<&Credential>,
        probe: &str,
    ) -> io::Result<Self> {
        let stream = endpoint.connect().await?;
        let connection =
            http1::Connection::new(stream, &endpoint.authority).await.map_err(io::Error::other)?;
        let idle = Mutex::new(Some(Idle { connection, session: None }));
        let connection = Self { credential: credential.cloned(), idle };

        let response = connection.send(&Method::GET, probe, &Bytes::new()).await;
        response.and_then(|response| outcome_of(&response)).map_err(|failure| {
            io::Error::other(format!("GET {probe}: {}: {}", failure.reason.name(), failure.message))
        })?;
        Ok(connection)
    }

    pub(super) async fn send(&self, method: &Method, path: &str, body: &Bytes) -> Result<Answer, Failure> {
        let mut idle = self.idle.lock().await;
        let Idle { connection, session } = idle.take().ok_or_else(|| Failure::new(Reason::NotSent, ""))?;

        let mut headers = Vec::new();
        headers.extend(self.credential.as_ref().map(|Credential(value)| ("authorization", value.as_str())));
        headers.extend(session.as_deref().map(|token| (SESSION, token)));
        let request = http1::Request { method, path, headers: &headers, body };
        let (response, connection) = match connection.ask(&request, RESPONSE_BYTES_MAX).await {
            Ok(answered) => answered,
            Err(NoAnswer::NotSent(message)) => return Err(Failure::new(Reason::NotSent, message)),
            Err(NoAnswer::Lost(message)) => return Err(Failure::new(Reason::ConnectionLost, message)),
        };

        let session = response.header(SESSION).map(str::to_owned).or(session);
        *idle = Some(Idle { connection, session });
        Ok(response)
    }
}

/// Returns the outcome of a call, which has failed unless the status is 200.
pub(super) fn outcome_of(response: &Answer) -> Outcome {
    if response.status == StatusCode::OK {
        return Ok(());
    }
    let reason = Reason::Code(response.status.as_u16().into());
    Err(Failure::new(reason, String::from_utf8_lossy(&response.body)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    #[tokio::test]
    async fn a_request_carries_the_latest_session_token() {
        let (near, mut far) = duplex(1 << 10);
        let connection = http1::Connection::new(near, "host").await.unwrap();
        let idle = Mutex::new(Some(Idle { connection, session: None }));
        let connection = Connection { credential: None, idle };

        let mut expected = None;
        for header in ["synod-session: one\r\n", "synod-session: two\r\n", "", ""] {
            let serve = async {
                let mut request = Vec::with_capacity(1 << 10);
                far.read_buf(&mut request).await.unwrap();
                let response = format!("HTTP/1.1 200 OK\r\n{header}content-length: 0\r\n\r\n");
                far.write_all(response.as_bytes()).await.unwrap();
                String::from_utf8(request).unwrap()
            };
            let body = Bytes::new();
            let (response, request) = tokio::join!(connection.send(&Method::GET, "/", &body), serve);
            response.unwrap();

            assert_eq!(request.lines().find(|line| line.starts_with(SESSION)), expected);
            expected = header.lines().next().or(expected);
        }
    }
}
