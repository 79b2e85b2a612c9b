//! A client's session with the members: one connection, which moves to another member after a failure.

use prost::Message;
use std::time::Duration;
use synod_client::grpc::{self, Connection, UNAVAILABLE, Watching};
use synod_etcd::proto::etcdserverpb::request_op::Request;
use synod_etcd::proto::etcdserverpb::{RequestOp, TxnRequest, TxnResponse, WatchCreateRequest};

/// gRPC codes of requests that were refused and had no effect. Other codes, such as `Unavailable` and
/// `DeadlineExceeded`, may also mean that a member lost track of a request in progress.
const REFUSED: [u32; 8] = [3, 5, 7, 8, 9, 11, 12, 16];

#[derive(Debug)]
pub struct Lost {
    /// True if the request certainly had no effect and never will.
    pub certain: bool,
    /// Reason, for people.
    pub words: String,
}

impl Lost {
    /// Creates the error of a request that had no effect.
    pub fn without_effect(words: impl Into<String>) -> Lost {
        Lost { certain: true, words: words.into() }
    }

    /// Marks the error as certain, because the request was a read.
    pub fn read(self) -> Lost {
        Lost { certain: true, ..self }
    }
}

/// A client's session with the members.
pub struct Session {
    endpoints: Vec<String>,
    at: usize,
    connection: Option<Connection>,
    timeout: Duration,
}

impl Session {
    /// Creates a session; the first call connects. `number` selects the first member, so that clients are
    /// spread over the members.
    pub fn new(endpoints: &[String], number: usize, timeout: Duration) -> Session {
        Session { endpoints: endpoints.to_vec(), at: number % endpoints.len(), connection: None, timeout }
    }

    /// Endpoint of the member that receives the next call.
    pub fn endpoint(&self) -> &str {
        &self.endpoints[self.at]
    }

    /// Runs one transaction.
    pub async fn txn(&mut self, request: TxnRequest) -> Result<TxnResponse, Lost> {
        self.call("/etcdserverpb.KV/Txn", &request).await
    }

    /// Runs several reads or writes as one transaction without conditions.
    pub async fn all(&mut self, requests: Vec<Request>) -> Result<TxnResponse, Lost> {
        let success = requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
        self.txn(TxnRequest { success, ..TxnRequest::default() }).await
    }

    /// Calls a method such as `/etcdserverpb.KV/Put`.
    pub async fn call<Request: Message, Answer: Message + Default>(
        &mut self,
        method: &str,
        request: &Request,
    ) -> Result<Answer, Lost> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => match tokio::time::timeout(self.timeout, grpc::connect(self.endpoint())).await {
                Ok(Ok(connection)) => connection,
                Ok(Err(error)) => return Err(Lost::without_effect(self.leave(&error.to_string()))),
                Err(_) => return Err(Lost::without_effect(self.leave("no connection before the timeout"))),
            },
        };
        match tokio::time::timeout(self.timeout, connection.call(method, request)).await {
            Ok(Ok(Ok(answer))) => {
                self.connection = Some(connection);
                Ok(answer)
            }
            Ok(Ok(Err((UNAVAILABLE, words)))) => Err(Lost { certain: false, words: self.leave(&words) }),
            Ok(Ok(Err((code, words)))) => {
                self.connection = Some(connection);
                Err(Lost { certain: REFUSED.contains(&code), words: format!("{words} (gRPC code {code})") })
            }
            Ok(Err(error)) => Err(Lost { certain: false, words: self.leave(&error.to_string()) }),
            Err(_) => Err(Lost { certain: false, words: self.leave("no answer before the timeout") }),
        }
    }

    /// Creates a watcher at the current member, on a connection of its own.
    pub async fn watch(&mut self, request: &WatchCreateRequest) -> Result<Watching, Lost> {
        let opened = tokio::time::timeout(self.timeout, Watching::open(self.endpoint(), None, request)).await;
        let why = match opened {
            Ok(Ok(watching)) => return Ok(watching),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no watch before the timeout".to_owned(),
        };
        let words = format!("{}: {why}", self.endpoint());
        self.reconnect();
        Err(Lost::without_effect(words))
    }

    /// Closes the connection, and switches to the next member.
    pub fn reconnect(&mut self) {
        self.connection = None;
        self.at = (self.at + 1) % self.endpoints.len();
    }

    /// Switches to the next member. Returns the error message with the endpoint of the failed one.
    fn leave(&mut self, why: &str) -> String {
        let words = format!("{}: {why}", self.endpoint());
        self.at = (self.at + 1) % self.endpoints.len();
        words
    }
}
