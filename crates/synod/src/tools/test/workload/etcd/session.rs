//! A client's session with the members: one connection, which moves to another member after a failure.

use crate::common::grpc::{self, CallError, Connection, UNAVAILABLE, Watching};
use crate::tools::test::workload::{RequestError, Route};
use http::HeaderValue;
use prost::Message;
use synod_etcd::proto::etcdserverpb::request_op::Request;
use synod_etcd::proto::etcdserverpb::{
    RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest,
};
use tokio::time::timeout;

/// gRPC codes of requests that were refused and had no effect. Other codes, such as `Unavailable` and
/// `DeadlineExceeded`, may also mean that a member lost track of a request in progress.
const REFUSED: [u32; 8] = [3, 5, 7, 8, 9, 11, 12, UNAUTHENTICATED];
const UNAUTHENTICATED: u32 = 16;

/// A client's session with the members.
pub struct Session {
    pub route: Route,
    connection: Option<Connection>,
    /// Result of the latest login, which has no token if none is needed.
    token: Option<Option<HeaderValue>>,
}

impl Session {
    /// Creates a session; the first call connects.
    pub fn new(route: Route) -> Session {
        Session { route, connection: None, token: None }
    }

    /// # Errors
    /// As [`Session::call`].
    pub async fn range(&mut self, request: RangeRequest) -> Result<RangeResponse, RequestError> {
        self.call("/etcdserverpb.KV/Range", &request).await.map_err(RequestError::into_definite)
    }

    /// Runs one transaction.
    ///
    /// # Errors
    /// As [`Session::call`].
    pub async fn txn(&mut self, request: TxnRequest) -> Result<TxnResponse, RequestError> {
        self.call("/etcdserverpb.KV/Txn", &request).await
    }

    /// Runs several reads or writes as one transaction without conditions.
    ///
    /// # Errors
    /// As [`Session::call`].
    pub async fn all(&mut self, requests: Vec<Request>) -> Result<TxnResponse, RequestError> {
        let success = requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
        self.txn(TxnRequest { success, ..TxnRequest::default() }).await
    }

    /// Calls a method such as `/etcdserverpb.KV/Put`.
    ///
    /// # Errors
    /// The member has refused the request, or has not responded in time.
    pub async fn call<Request: Message, Response: Message + Default>(
        &mut self,
        method: &str,
        request: &Request,
    ) -> Result<Response, RequestError> {
        let token = self.token().await?;
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => match timeout(self.route.timeout, grpc::connect(&self.route.node().address)).await {
                Ok(Ok(connection)) => connection,
                Ok(Err(error)) => return Err(self.fail_over(error).into_definite()),
                Err(_) => return Err(self.fail_over("no connection before the timeout").into_definite()),
            },
        };
        connection.token = token;
        let answer = timeout(self.route.timeout, connection.call(method, request)).await;
        self.connection = Some(connection);
        if matches!(answer, Ok(Ok(Err((UNAUTHENTICATED, _))))) {
            // etcd forgets its tokens when it restarts.
            self.token = None;
        }
        match answer {
            Ok(Ok(Ok(answer))) => Ok(answer),
            Ok(Ok(Err((UNAVAILABLE, message)))) => Err(self.fail_over(message)),
            Ok(Ok(Err((code, message)))) => Err(RequestError {
                is_definite: REFUSED.contains(&code),
                message: CallError::refused(code, message).to_string(),
            }),
            Ok(Err(error)) => Err(self.fail_over(error)),
            // The connection stays, so that a paused member finds the next request as soon as it resumes.
            Err(_) if self.route.is_pinned => Err(self.route.fail_over("no answer before the timeout")),
            Err(_) => Err(self.fail_over("no answer before the timeout")),
        }
    }

    /// Creates a watcher at the current member, on a connection of its own.
    ///
    /// # Errors
    /// As [`Session::call`].
    pub async fn watch(&mut self, request: &WatchCreateRequest) -> Result<Watching, RequestError> {
        let token = self.token().await?;
        match timeout(self.route.timeout, Watching::open(&self.route.node().address, token, request)).await {
            Ok(Ok(watching)) => Ok(watching),
            Ok(Err(error)) => Err(self.fail_over(error).into_definite()),
            Err(_) => Err(self.fail_over("no watch before the timeout").into_definite()),
        }
    }

    pub fn disconnect(&mut self) {
        self.connection = None;
    }

    /// Closes the connection, and advances the route.
    pub fn reconnect(&mut self) {
        self.connection = None;
        self.route.advance();
    }

    /// Reconnects after a failure, and returns its error.
    pub fn fail_over(&mut self, why: impl std::fmt::Display) -> RequestError {
        self.connection = None;
        self.route.fail_over(why)
    }

    /// Returns the user's token, and logs in first if necessary.
    async fn token(&mut self) -> Result<Option<HeaderValue>, RequestError> {
        if self.token.is_none() {
            let member = [self.route.node().address.clone()];
            let token = grpc::authenticate(&self.route.login, &member, self.route.timeout).await;
            self.token = Some(token.map_err(|why| self.fail_over(why).into_definite())?);
        }
        Ok(self.token.clone().flatten())
    }
}
