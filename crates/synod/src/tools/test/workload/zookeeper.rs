//! Registers, lists and accounts as nodes of ZooKeeper's tree. A session moves with its client.
//!
//! A transaction reads its nodes with `multiRead`, and writes with a `multi` that compares their versions. No
//! node is deleted, so a version never repeats. A node without data stands for a missing key.

use super::generated::{self, Driver, Mix};
use super::{KEYS, RequestError, Route, Workload, decoded};
use crate::common::zookeeper::{self, Session};
use crate::tools::test::wait::Boxed;
use bytes::Bytes;
use litemap::LiteMap;
use serde_json::Value;
use synod_check::history::{Call, Header, Reply};
use synod_check::judge::Consistency;
use synod_zookeeper::protocol::{ANY_VERSION, ConnectRequest, Create, ErrorCode, Request, Response};

const REGISTER: &str = "register";

/// The request that makes the next read of a pipeline linearizable.
#[derive(Clone, Copy)]
pub enum Barrier {
    Sync,
    /// ZooKeeper's own `sync` asks no quorum.
    Write,
}

pub fn workloads(barrier: Barrier) -> Vec<Workload> {
    let workload = |name, mix: Mix, barrier| Workload {
        name,
        ..mix.workload(move |route, shared| {
            let root = format!("/{}", shared.identifier());
            let handshake = ConnectRequest::default();
            Box::new(Nodes { mix, barrier, root, route, session: None, handshake })
        })
    };
    vec![
        workload("zookeeper-append", Mix::Append, Some(barrier)),
        workload("zookeeper-register", Mix::Register, Some(barrier)),
        workload("zookeeper-bank", Mix::Bank, Some(barrier)),
        Workload { model: Consistency::Sequential, ..workload("zookeeper-sequential", Mix::GetPut, None) },
    ]
}

struct Nodes {
    mix: Mix,
    barrier: Option<Barrier>,
    /// Parent of all nodes.
    root: String,
    route: Route,
    session: Option<Session>,
    /// First request of the next connection.
    handshake: ConnectRequest,
}

/// A node, as it was read.
struct Read<'a> {
    name: &'a str,
    data: Option<Bytes>,
    /// `None` if the node is missing.
    version: Option<i32>,
}

impl Read<'_> {
    fn value(&self) -> Value {
        self.data.as_deref().map(decoded).unwrap_or_default()
    }
}

impl Driver for Nodes {
    fn route(&mut self) -> &mut Route {
        &mut self.route
    }

    fn disconnect(&mut self) {
        self.session = None;
    }

    fn prepare<'a>(&'a mut self, header: &'a mut Header) -> Boxed<'a, Result<(), RequestError>> {
        let keys = (0..KEYS).map(generated::key).chain([REGISTER.into()]).map(|name| (name, None));
        let initial = header.initial.as_object().into_iter().flatten();
        let all = keys.chain(initial.map(|(name, value)| (name.clone(), Some(value.to_string().into()))));
        let mut requests = vec![create(&self.root, None)];
        requests.extend(all.map(|(name, data)| create(&self.path(&name), data)));
        Box::pin(async move { self.require(&requests, ErrorCode::NODE_EXISTS).await.map(drop) })
    }

    fn execute<'a>(&'a mut self, call: &'a Call) -> Boxed<'a, Result<Reply, RequestError>> {
        match (self.mix, &*call.op) {
            (Mix::Append, _) => Box::pin(self.append(call)),
            (Mix::Bank, "read") => Box::pin(self.balances()),
            (Mix::Bank, _) => Box::pin(self.transfer(call)),
            _ => Box::pin(self.on_key(call)),
        }
    }

    fn clean_up(&mut self) -> Boxed<'_, Result<(), RequestError>> {
        Box::pin(async move {
            let list = Request::GetChildren { path: self.root.clone(), watch: false, with_stat: false };
            let listed = self.require(&[list], ErrorCode::NO_NODE).await?;
            let Some(Response::Children(names, _)) = listed else { return Ok(()) };
            let paths = names.iter().map(|name| self.path(name)).chain([self.root.clone()]);
            let deletions: Vec<_> =
                paths.map(|path| Request::Delete { path, version: ANY_VERSION }).collect();
            self.require(&deletions, ErrorCode::NO_NODE).await.map(drop)
        })
    }
}

impl Nodes {
    async fn on_key(&mut self, call: &Call) -> Result<Reply, RequestError> {
        let name = call.key.as_deref().unwrap_or(REGISTER);
        let Some(value) = call.value.as_ref().map(Value::to_string) else {
            return Ok(Reply::value(self.read(&[name]).await?[0].value()));
        };
        let Some(expected) = &call.expect else {
            let set =
                Request::SetData { path: self.path(name), data: Some(value.into()), version: ANY_VERSION };
            return self.require(&[set], ErrorCode::OK).await.map(|_| Reply::none());
        };
        let read = self.read(&[name]).await?;
        let is_equal = read[0].value() == *expected;
        if is_equal {
            self.write_if_unchanged(&read, [(name, value)].into_iter().collect()).await?;
        }
        Ok(Reply::value(is_equal))
    }

    async fn append(&mut self, call: &Call) -> Result<Reply, RequestError> {
        let read = self.read(&generated::lists(call)).await?;
        let (reply, changed) =
            generated::apply(call, &read.iter().map(|node| node.data.as_deref()).collect::<Vec<_>>());
        if !changed.is_empty() {
            self.write_if_unchanged(&read, changed).await?;
        }
        Ok(reply)
    }

    async fn balances(&mut self) -> Result<Reply, RequestError> {
        let accounts = generated::accounts();
        let read = self.read(&accounts.iter().map(String::as_str).collect::<Vec<_>>()).await?;
        Ok(Reply::value(read.iter().map(|node| (node.name, node.value())).collect::<Value>()))
    }

    async fn transfer(&mut self, call: &Call) -> Result<Reply, RequestError> {
        let generated::Transfer { from, to, amount } = generated::transfer(call);
        let read = self.read(&[from, to]).await?;
        let [source, destination] = [0, 1].map(|at| read[at].value().as_i64().unwrap_or(0));
        if source >= amount {
            let balances = [(from, source - amount), (to, destination.saturating_add(amount))];
            let writes = balances.into_iter().map(|(name, balance)| (name, balance.to_string()));
            self.write_if_unchanged(&read, writes.collect()).await?;
        }
        Ok(Reply::value(source >= amount))
    }

    /// Reads nodes from one state, behind the barrier.
    async fn read<'a>(&mut self, names: &[&'a str]) -> Result<Vec<Read<'a>>, RequestError> {
        let barrier = self.barrier.map(|barrier| match barrier {
            Barrier::Sync => Request::Sync { path: self.root.clone() },
            Barrier::Write => Request::SetData { path: self.root.clone(), data: None, version: ANY_VERSION },
        });
        let reads = names.iter().map(|name| Request::GetData { path: self.path(name), watch: false });
        let requests: Vec<_> = barrier.into_iter().chain([Request::MultiRead(reads.collect())]).collect();
        let results =
            match self.require(&requests, ErrorCode::OK).await.map_err(RequestError::into_definite)? {
                Some(Response::Multi(results)) if results.len() == names.len() => results,
                _ => return Err(RequestError::definite("a multiRead lacks results")),
            };
        let read = names.iter().zip(results).map(|(name, result)| match result {
            Ok(Response::Data(data, stat)) => Ok(Read { name, data, version: Some(stat.version) }),
            Err(ErrorCode::NO_NODE) => Ok(Read { name, data: None, version: None }),
            other => Err(RequestError::definite(format!("{name} was read as {other:?}"))),
        });
        read.collect()
    }

    async fn write_if_unchanged(
        &mut self,
        read: &[Read<'_>],
        writes: LiteMap<&str, String>,
    ) -> Result<(), RequestError> {
        let operations = read.iter().map(|node| {
            let path = self.path(node.name);
            let data = writes.get(node.name).cloned().map(Bytes::from);
            match node.version {
                None => create(&path, data),
                Some(version) if data.is_none() => Request::Check { path, version },
                Some(version) => Request::SetData { path, data, version },
            }
        });
        match self.require(&[Request::Multi(operations.collect())], ErrorCode::OK).await? {
            Some(Response::Multi(results)) if results.iter().all(Result::is_ok) => Ok(()),
            _ => Err(RequestError::definite("a node has changed since it was read")),
        }
    }

    /// Sends requests that must succeed or have the `tolerated` error. Returns the last response.
    async fn require(
        &mut self,
        requests: &[Request],
        tolerated: ErrorCode,
    ) -> Result<Option<Response>, RequestError> {
        let mut replies = self.pipeline(requests).await?;
        if let Some(error) =
            replies.iter().filter_map(|reply| reply.as_ref().err()).find(|error| **error != tolerated)
        {
            self.session = None;
            return Err(self.route.fail_over(error));
        }
        Ok(replies.pop().and_then(Result::ok))
    }

    async fn pipeline(&mut self, requests: &[Request]) -> Result<Vec<zookeeper::Reply>, RequestError> {
        let mut session = match self.session.take() {
            Some(session) => session,
            None => self.connect().await.map_err(RequestError::into_definite)?,
        };
        let replies = session.pipeline(requests).await;
        self.handshake = session.handshake();
        self.session = replies.is_ok().then_some(session);
        replies.map_err(|why| self.route.fail_over(why))
    }

    async fn connect(&mut self) -> Result<Session, RequestError> {
        let connected =
            Session::connect(&self.route.node().address, self.route.timeout, &self.handshake).await;
        let mut session = connected.map_err(|why| self.route.fail_over(why))?.ok_or_else(|| {
            self.handshake =
                ConnectRequest { last_zxid: self.handshake.last_zxid, ..ConnectRequest::default() };
            RequestError::definite("the session has expired")
        })?;
        let logged_in = session.authenticate(&self.route.login).await;
        logged_in.map(|()| session).map_err(|why| self.route.fail_over(why))
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.root)
    }
}

fn create(path: &str, data: Option<Bytes>) -> Request {
    Request::Create(Create { data, ..Create::new(path, Bytes::new(), Create::PERSISTENT) })
}
