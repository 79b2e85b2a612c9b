//! Registers, keys, lists and accounts in etcd's store.
//!
//! A transaction on lists or accounts reads its keys, and then writes if none has changed since.

use super::{Condition, Session, compare, delete, key, one, operation, put, responses, revision};
use crate::tools::test::wait::Boxed;
use crate::tools::test::workload::generated::{self, Driver, Mix};
use crate::tools::test::workload::{RequestError, Route, decoded};
use serde_json::{Map, Value};
use synod_check::history::{Call, Header, Reply};
use synod_etcd::prefix_end;
use synod_etcd::proto::etcdserverpb::request_op::Request;
use synod_etcd::proto::etcdserverpb::response_op::Response;
use synod_etcd::proto::etcdserverpb::{RangeRequest, TxnRequest};
use synod_etcd::proto::mvccpb::KeyValue;

pub struct Store {
    pub mix: Mix,
    pub session: Session,
    pub prefix: String,
}

impl Driver for Store {
    fn route(&mut self) -> &mut Route {
        &mut self.session.route
    }

    fn disconnect(&mut self) {
        self.session.disconnect();
    }

    fn prepare<'a>(&'a mut self, header: &'a mut Header) -> Boxed<'a, Result<(), RequestError>> {
        let initial = header.initial.as_object().into_iter().flatten();
        let initial = initial.map(|(name, value)| (name.clone(), value.to_string())).collect();
        Box::pin(super::prepare(&mut self.session, &self.prefix, initial, header))
    }

    fn execute<'a>(&'a mut self, call: &'a Call) -> Boxed<'a, Result<Reply, RequestError>> {
        Box::pin(async move {
            let mut reply = match (self.mix, &*call.op) {
                (Mix::Append, _) => self.append(call).await,
                (Mix::Bank, "read") => self.balances().await,
                (Mix::Bank, _) => self.transfer(call).await,
                (_, "read" | "get" | "range") => self.read(call).await,
                (_, "txn") => self.conditional(call).await,
                _ => self.write(call).await,
            }?;
            if self.mix != Mix::Revisions {
                reply.more.clear();
            }
            Ok(reply)
        })
    }

    fn clean_up(&mut self) -> Boxed<'_, Result<(), RequestError>> {
        Box::pin(super::clean_up(&mut self.session, &self.prefix))
    }
}

impl Store {
    fn key_of(&self, call: &Call) -> String {
        key(&self.prefix, call.key.as_deref().unwrap_or("register"))
    }

    fn name_of(&self, pair: &KeyValue) -> String {
        let name = String::from_utf8_lossy(&pair.key);
        name.strip_prefix(&self.prefix).unwrap_or(&name).to_owned()
    }

    async fn read(&mut self, call: &Call) -> Result<Reply, RequestError> {
        let end = call.more.get("end").and_then(Value::as_str).map(|end| key(&self.prefix, end));
        let range_end = end.clone().unwrap_or_default().into();
        let answer = self.session.range(RangeRequest { range_end, ..one(&self.key_of(call)) }).await?;
        let named = |pair| {
            let mut item = item(pair);
            item["key"] = self.name_of(pair).into();
            item
        };
        let reply = match (end, answer.kvs.first()) {
            (Some(_), _) => Reply::value(answer.kvs.iter().map(named).collect::<Value>()),
            (None, Some(pair)) => Reply { value: Some(decoded(&pair.value)), more: versions(pair) },
            (None, None) => Reply::value(Value::Null),
        };
        Ok(super::at_revision(reply, answer.header.unwrap_or_default().revision))
    }

    /// Runs a put, a delete or a compare-and-set.
    async fn write(&mut self, call: &Call) -> Result<Reply, RequestError> {
        let key = self.key_of(call);
        let compare = call.expect.iter().map(|expect| match expect {
            Value::Null => compare(&key, Condition::Absent),
            expect => compare(&key, Condition::Value(expect.to_string())),
        });
        let change = call.value.as_ref().map_or_else(|| delete(&key), |value| put(&key, value.to_string()));
        let compare = compare.collect();
        let success = vec![operation(change)];
        let answer = self.session.txn(TxnRequest { compare, success, failure: Vec::new() }).await?;
        let reply = match responses(&answer).next() {
            _ if call.expect.is_some() => Reply::value(answer.succeeded),
            Some(Response::ResponseDeleteRange(range)) => Reply::value(range.deleted > 0),
            _ => Reply::none(),
        };
        Ok(super::at_revision(reply, revision(&answer)))
    }

    /// Runs a transaction that writes if its comparison holds, and reads otherwise.
    async fn conditional(&mut self, call: &Call) -> Result<Reply, RequestError> {
        let key = |name: &Value| key(&self.prefix, name.as_str().unwrap_or_default());
        let list = |field: &str| call.more[field].as_array().into_iter().flatten();
        let is = |step: &Value| {
            if step[1] == "value" { Condition::Value(step[3].to_string()) } else { Condition::Absent }
        };
        let request = TxnRequest {
            compare: list("compare").map(|step| compare(&key(&step[0]), is(step))).collect(),
            success: list("then").map(|step| operation(put(&key(&step[1]), step[2].to_string()))).collect(),
            failure: list("else").map(|step| operation(Request::RequestRange(one(&key(&step[1]))))).collect(),
        };
        let answer = self.session.txn(request).await?;
        let results = responses(&answer).map(|response| found(response).map_or(Value::Null, item));
        let mut reply = Reply::value(answer.succeeded);
        reply.more.insert("results".into(), results.collect());
        Ok(super::at_revision(reply, revision(&answer)))
    }

    async fn append(&mut self, call: &Call) -> Result<Reply, RequestError> {
        let names = generated::lists(call);
        let read = self.read_all(&names).await?;
        let stored: Vec<_> = read.iter().map(|pair| pair.as_ref().map(|pair| &pair.value[..])).collect();
        let (reply, changed) = generated::apply(call, &stored);
        if !changed.is_empty() {
            self.write_if_unchanged(&names, &read, changed.into_tuple_vec()).await?;
        }
        Ok(reply)
    }

    async fn balances(&mut self) -> Result<Reply, RequestError> {
        let all = RangeRequest { range_end: prefix_end(self.prefix.as_bytes()), ..one(&self.prefix) };
        let answer = self.session.range(all).await?;
        let balances = answer.kvs.iter().map(|pair| (self.name_of(pair), decoded(&pair.value)));
        Ok(Reply::value(balances.collect::<Value>()))
    }

    async fn transfer(&mut self, call: &Call) -> Result<Reply, RequestError> {
        let generated::Transfer { from, to, amount } = generated::transfer(call);
        let read = self.read_all(&[from, to]).await?;
        // If an account is missing, the next read of all balances shows it.
        let balance = |at: usize| read[at].as_ref().and_then(|pair| decoded(&pair.value).as_i64());
        let [source, destination] = [0, 1].map(|at| balance(at).unwrap_or(0));
        if source >= amount {
            let balances = [(from, source - amount), (to, destination.saturating_add(amount))];
            let writes = balances.map(|(name, balance)| (name, balance.to_string()));
            self.write_if_unchanged(&[from, to], &read, writes.into()).await?;
        }
        Ok(Reply::value(source >= amount))
    }

    /// Reads keys at one revision.
    async fn read_all(&mut self, names: &[&str]) -> Result<Vec<Option<KeyValue>>, RequestError> {
        let reads = names.iter().map(|name| Request::RequestRange(one(&key(&self.prefix, name))));
        let answer = self.session.all(reads.collect()).await.map_err(RequestError::into_definite)?;
        let mut responses = responses(&answer);
        Ok(names.iter().map(|_| responses.next().and_then(found).cloned()).collect())
    }

    async fn write_if_unchanged(
        &mut self,
        names: &[&str],
        read: &[Option<KeyValue>],
        writes: Vec<(&str, String)>,
    ) -> Result<(), RequestError> {
        let unchanged = names.iter().zip(read).map(|(name, pair)| {
            compare(
                &key(&self.prefix, name),
                Condition::Changed(pair.as_ref().map_or(0, |pair| pair.mod_revision)),
            )
        });
        let puts = writes.into_iter().map(|(name, value)| operation(put(&key(&self.prefix, name), value)));
        let request =
            TxnRequest { compare: unchanged.collect(), success: puts.collect(), failure: Vec::new() };
        match self.session.txn(request).await?.succeeded {
            true => Ok(()),
            false => Err(RequestError::definite("a key has changed since it was read")),
        }
    }
}

fn found(response: &Response) -> Option<&KeyValue> {
    match response {
        Response::ResponseRange(range) => range.kvs.first(),
        _ => None,
    }
}

fn versions(pair: &KeyValue) -> Map<String, Value> {
    let all = [("create", pair.create_revision), ("mod", pair.mod_revision), ("version", pair.version)];
    all.into_iter().map(|(name, number)| (name.to_owned(), number.into())).collect()
}

fn item(pair: &KeyValue) -> Value {
    versions(pair).into_iter().chain([("value".to_owned(), decoded(&pair.value))]).collect()
}
