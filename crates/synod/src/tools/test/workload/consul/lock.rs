//! A lock of Consul's sessions, which here never end. The key's value is the holder's name, and the index of
//! the acquisition is its fencing token.

use super::Connection;
use crate::tools::test::wait::{Boxed, eventually};
use crate::tools::test::workload::generated::Driver;
use crate::tools::test::workload::{Actor, Client, RequestError, Route, Workload};
use serde_json::{Value, json};
use std::time::Duration;
use synod_check::history::{Call, Header, Reply};
use synod_check::judge::Consistency;

const LOCK: &str = "lock";

pub(super) fn workload() -> Workload {
    let client = |Actor { name, shared, .. }, route| -> Box<dyn Client> {
        Box::new(Locker { name, api: Connection::new(route, shared, false), session: None, may_hold: false })
    };
    let model = Consistency::Linearizable;
    let client = Box::new(client);
    Workload { name: "consul-lock", object: "lock", model, changes: vec!["acquire".into()], client }
}

struct Locker {
    name: String,
    api: Connection,
    /// A session without an unanswered acquisition. A holder's second acquisition would succeed too.
    session: Option<Value>,
    may_hold: bool,
}

impl Client for Locker {
    fn route(&mut self) -> &mut Route {
        &mut self.api.route
    }

    fn disconnect(&mut self) {
        self.api.disconnect();
    }

    /// The sessions belong to a node of their own, because a fault may remove a server.
    fn prepare<'a>(&'a mut self, header: &'a mut Header) -> Boxed<'a, Result<(), RequestError>> {
        header.more.insert("expires".into(), false.into());
        let node = json!({"Node": self.api.shared.identifier(), "Address": "127.0.0.1"});
        Box::pin(async move { self.api.put("/v1/catalog/register", &node).await.map(drop) })
    }

    fn step(&mut self) -> Boxed<'_, bool> {
        Box::pin(async move {
            let shared = self.api.shared.clone();
            let name = self.name.clone();
            let node = self.api.route.node().name.clone();
            match self.may_hold {
                true => shared.record(&name, &node, Call::new("release"), self.release()).await.is_some(),
                false => shared.record(&name, &node, Call::new("acquire"), self.acquire()).await.is_some(),
            }
        })
    }

    fn finish(&mut self, timeout: Duration) -> Boxed<'_, bool> {
        Box::pin(eventually(timeout, async || self.step().await))
    }

    fn clean_up(&mut self) -> Boxed<'_, Result<(), RequestError>> {
        Box::pin(async move {
            self.api.put("/v1/catalog/deregister", &json!({"Node": self.api.shared.identifier()})).await?;
            self.api.clean_up().await
        })
    }
}

impl Locker {
    async fn acquire(&mut self) -> Result<Reply, RequestError> {
        let session = match self.session.take() {
            Some(session) => session,
            None => {
                let body = json!({"Node": self.api.shared.identifier(), "Checks": [], "NodeChecks": []});
                let created =
                    self.api.put("/v1/session/create", &body).await.map_err(RequestError::into_definite)?;
                created.unwrap_or_default()["ID"].clone()
            }
        };
        // Also after a refusal: the holder may be an earlier, unanswered request of this client.
        self.may_hold = true;
        let answer = self.on_lock("lock", session.clone()).await?;
        self.session = Some(session);
        Ok(Reply::value(answer.map_or(false.into(), |done| done["Results"][0]["KV"]["ModifyIndex"].clone())))
    }

    async fn release(&mut self) -> Result<Reply, RequestError> {
        let lock = self.api.read(&[LOCK]).await?.remove(0);
        let is_released = match lock.session.filter(|_| lock.value.as_deref() == Some(self.name.as_bytes())) {
            Some(session) => self.on_lock("unlock", session.into()).await?.is_some(),
            None => false,
        };
        self.may_hold = false;
        Ok(Reply::value(is_released))
    }

    async fn on_lock(&mut self, verb: &str, session: Value) -> Result<Option<Value>, RequestError> {
        let mut op = self.api.op(verb, LOCK, &self.name, 0);
        op["KV"]["Session"] = session;
        self.api.txn(vec![op]).await
    }
}
