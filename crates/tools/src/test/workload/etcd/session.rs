//! A client's session with the members: one connection, which moves to another member after a failure.

use crate::test::workload::{Lost, Route};
use prost::Message;
use synod_client::grpc::{self, Connection, UNAVAILABLE, Watching};
use synod_etcd::proto::etcdserverpb::request_op::Request;
use synod_etcd::proto::etcdserverpb::{
    RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest,
};
use tokio::time::timeout;

/// gRPC codes of requests that were refused and had no effect. Other codes, such as `Unavailable` and
/// `DeadlineExceeded`, may also mean that a member lost track of a request in progress.
const REFUSED: [u32; 8] = [3, 5, 7, 8, 9, 11, 12, 16];

/// A client's session with the members.
pub struct Session {
    pub route: Route,
    connection: Option<Connection>,
}

impl Session {
    /// Creates a session; the first call connects.
    pub fn new(route: Route) -> Session {
        Session { route, connection: None }
    }

    pub async fn range(&mut self, request: RangeRequest) -> Result<RangeResponse, Lost> {
        self.call("/etcdserverpb.KV/Range", &request).await.map_err(Lost::harmless)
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
            None => match timeout(self.route.timeout, grpc::connect(&self.route.node().address)).await {
                Ok(Ok(connection)) => connection,
                Ok(Err(error)) => return Err(self.leave(error).harmless()),
                Err(_) => return Err(self.leave("no connection before the timeout").harmless()),
            },
        };
        let answer = timeout(self.route.timeout, connection.call(method, request)).await;
        self.connection = Some(connection);
        match answer {
            Ok(Ok(Ok(answer))) => Ok(answer),
            Ok(Ok(Err((UNAVAILABLE, words)))) => Err(self.leave(words)),
            Ok(Ok(Err((code, words)))) => {
                Err(Lost { certain: REFUSED.contains(&code), words: format!("{words} (gRPC code {code})") })
            }
            Ok(Err(error)) => Err(self.leave(error)),
            // The connection stays, so that a paused member finds the next request as soon as it resumes.
            Err(_) if self.route.is_pinned => Err(self.route.leave("no answer before the timeout")),
            Err(_) => Err(self.leave("no answer before the timeout")),
        }
    }

    /// Creates a watcher at the current member, on a connection of its own.
    pub async fn watch(&mut self, request: &WatchCreateRequest) -> Result<Watching, Lost> {
        match timeout(self.route.timeout, Watching::open(&self.route.node().address, None, request)).await {
            Ok(Ok(watching)) => Ok(watching),
            Ok(Err(error)) => Err(self.leave(error).harmless()),
            Err(_) => Err(self.leave("no watch before the timeout").harmless()),
        }
    }

    /// Closes the connection, and advances the route.
    pub fn reconnect(&mut self) {
        self.connection = None;
        self.route.advance();
    }

    /// Reconnects after a failure, and returns its error.
    pub fn leave(&mut self, why: impl std::fmt::Display) -> Lost {
        self.connection = None;
        self.route.leave(why)
    }
}
