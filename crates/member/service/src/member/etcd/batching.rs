//! The front end's side of [batches](super::batch): it groups small requests, and reads their keys.
//!
//! A batch takes only the ordinary case. A request that needs anything else, such as the disk, much memory or
//! a refusal, has had no effect, and is sent again as a call of its own.

use super::batch::{Batch, Kind, Reads, Results};
use super::{Request, Response};
use crate::member::{self, Caller, ConnectionId, Message, Output, Rejection};
use std::time::Duration;
use synod_etcd::proto::etcdserverpb::RangeRequest;
use synod_etcd::service::{self, Body, Prepared};
use synod_etcd::{Command, kv};

/// Maximum number of requests in a batch. It keeps the batch's turn short.
const REQUESTS_MAX: usize = 128;
/// Number of the latest batches that a request may join.
const OPEN_MAX: usize = 8;
/// Maximum difference between the deadlines in a batch, which ends at the latest one.
const DEADLINE_SPREAD: Duration = Duration::from_millis(10);
/// Maximum size of a key with its value that a front end reads, in bytes.
const READ_BYTES_MAX: u64 = 16 << 10;

/// Small requests that a front end has not sent yet. `T` identifies one for its response.
pub struct Batches<T>(Vec<(Batch, Waiting<T>)>);

/// The clients of a batch.
pub struct Waiting<T>(Vec<(Caller, T)>);

/// The end of a request in a batch.
pub enum Outcome {
    /// The result of its call.
    Ended(Result<Response, Rejection>),
    /// The front end must begin this call.
    Alone(Caller, Request),
}

impl Request {
    /// True if it can be a part of a batch: it is small, and reads one key or changes some.
    pub fn is_small(&self) -> bool {
        self.kind().is_some()
    }

    /// True if it is a valid range of one key.
    pub fn is_get(&self) -> bool {
        self.range().is_some()
    }

    fn kind(&self) -> Option<Kind> {
        if self.session.is_some() || self.sequencer.is_some() || self.needs_leader {
            return None;
        }
        match &self.prepared.as_ref()?.body {
            Body::Query(kv::Query::Range(_), freshness) => Some(Kind::Reads(*freshness)),
            body @ Body::Command(Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_)) => {
                (!body.deletes_range()).then_some(Kind::Writes)
            }
            _ => None,
        }
    }

    fn range(&self) -> Option<&RangeRequest> {
        let Prepared { body: Body::Query(kv::Query::Range(range), _), .. } = &**self.prepared.as_ref()?
        else {
            return None;
        };
        Some(range)
    }
}

impl<T> Batches<T> {
    /// Adds a request.
    ///
    /// # Panics
    /// If it is not [small](Request::is_small).
    pub fn push(&mut self, caller: Caller, request: Request, token: T) {
        let kind = request.kind().expect("the request is small");
        let fits = |(batch, Waiting(clients)): &&mut (Batch, Waiting<T>)| {
            batch.kind == kind
                && batch.requests[0].rpc.route.name == request.rpc.route.name
                && clients.len() < REQUESTS_MAX
                && shares_admission(&clients[0].0, &caller)
        };
        match self.0.iter_mut().rev().take(OPEN_MAX).find(fits) {
            Some((batch, Waiting(clients))) => {
                batch.requests.push(request);
                clients.push((caller, token));
            }
            None => self.0.push((Batch { kind, requests: vec![request] }, Waiting(vec![(caller, token)]))),
        }
    }

    /// Takes the request if there is only one. An idle member answers it sooner as a call of its own.
    pub fn take_lone(&mut self) -> Option<(Caller, Request, T)> {
        let is_alone = self.0.len() == 1;
        let (mut batch, Waiting(mut clients)) =
            self.0.pop_if(|(it, _)| is_alone && it.requests.len() == 1)?;
        let (caller, token) = clients.pop()?;
        Some((caller, batch.requests.pop()?, token))
    }

    /// Returns the call of each batch, with the clients that wait for its first output.
    pub fn into_calls(self) -> impl Iterator<Item = (Caller, member::Request, Waiting<T>)> {
        self.0
            .into_iter()
            .map(|(batch, waiting)| (waiting.caller(), member::Request::EtcdBatch(batch), waiting))
    }
}

impl<T> Default for Batches<T> {
    fn default() -> Self {
        Batches(Vec::new())
    }
}

impl<T> Waiting<T> {
    /// Handles the first output of the batch's call, and passes each request's outcome to `deliver`.
    /// `has_room` tells if a client has the memory for a response of some bytes.
    ///
    /// If this returns a message, the front end sends it on that call, and then cancels the call.
    pub fn finish(
        self,
        output: Output,
        has_room: impl Fn(&T, usize) -> bool,
        mut deliver: impl FnMut(T, Outcome),
    ) -> Option<Message> {
        let results = match output {
            Output::Part(response) | Output::End(Ok(response)) => response.into_etcd_batch(),
            Output::End(Err(rejection)) => {
                self.0
                    .into_iter()
                    .for_each(|(_, token)| deliver(token, Outcome::Ended(Err(rejection.clone()))));
                return None;
            }
        };

        match results {
            Results::Written(results) => {
                for ((caller, token), result) in self.0.into_iter().zip(results) {
                    deliver(token, Outcome::of(caller, result));
                }
                None
            }
            Results::Readable(mut reads) => {
                let requests = std::mem::take(&mut reads.requests);
                let sizes =
                    self.0.into_iter().zip(requests).map(|((caller, token), (request, is_permitted))| {
                        let response = request.range().filter(|_| is_permitted).and_then(|it| reads.read(it));
                        let found =
                            response.map(|it| (it.message_len(), it)).filter(|it| has_room(&token, it.0));
                        let (bytes, response) = found.unzip();
                        deliver(token, Outcome::of(caller, response.map(Response::from).ok_or(request)));
                        bytes
                    });
                Some(Message::EtcdReads(sizes.collect()))
            }
        }
    }

    /// Returns the client of the whole batch. One from several connections has a turn of its own, so that it
    /// does not wait behind the other calls of any of them.
    fn caller(&self) -> Caller {
        let mut callers = self.0.iter().map(|(caller, _)| caller);
        let first = &self.0[0].0;
        let deadline = callers.clone().filter_map(|caller| caller.deadline).max();
        let is_shared = callers.any(|caller| caller.connection != first.connection);
        let connection = if is_shared { ConnectionId::default() } else { first.connection };
        Caller { connection, deadline, ..first.clone() }
    }
}

impl Outcome {
    fn of(caller: Caller, result: Result<Response, Request>) -> Outcome {
        match result {
            Ok(response) => Outcome::Ended(Ok(response)),
            Err(request) => Outcome::Alone(caller, request),
        }
    }
}

impl Reads {
    /// Returns `None` for any error, which the request's own call then meets and reports.
    fn read(&self, range: &RangeRequest) -> Option<service::Response> {
        let mut response = self.store.range_up_to(range, READ_BYTES_MAX).ok()?;
        response.header = Some(self.header);
        Some(service::Response::Range(response))
    }
}

/// True if one admission can decide for both clients.
fn shares_admission(first: &Caller, other: &Caller) -> bool {
    let has_similar_deadline = match (first.deadline, other.deadline) {
        (Some(first), Some(other)) => first.max(other).since(first.min(other)) <= DEADLINE_SPREAD / 2,
        (first, other) => first == other,
    };
    // The first login of a connection moves its memory to the user, so admission must know the connection.
    let needs_connection = first.proof.is_some() && first.last_user.is_none();
    has_similar_deadline
        && (first.connection == other.connection || !needs_connection)
        && first.address.map(|it| it.ip()) == other.address.map(|it| it.ip())
        && first.needs_authentication == other.needs_authentication
        && first.last_user == other.last_user
        && first.certificate == other.certificate
        && first.proof == other.proof
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;
    use synod_auth::Proof;
    use synod_etcd::Limits;
    use synod_etcd::proto::etcdserverpb::PutRequest;
    use synod_etcd::service::Rpc;
    use synod_protocols::Time;

    fn put() -> Request {
        let message = PutRequest { key: "k".into(), ..PutRequest::default() }.encode_to_vec();
        Request::new(Rpc::of("/etcdserverpb.KV/Put").unwrap(), Some(message.into()))
            .prepared(&Limits::default())
    }

    fn calls(callers: impl IntoIterator<Item = Caller>) -> Vec<Caller> {
        let mut batches = Batches::default();
        callers.into_iter().for_each(|caller| batches.push(caller, put(), ()));
        batches.into_calls().map(|(caller, ..)| caller).collect()
    }

    #[test]
    fn only_clients_with_the_same_identity_host_and_deadline_share_a_batch() {
        let first = Caller {
            connection: ConnectionId(1),
            address: Some(([192, 0, 2, 1], 1).into()),
            proof: Some(Proof::Token("a".to_owned())),
            last_user: Some("alice".into()),
            deadline: Some(Time::from_millis(1_000)),
            ..Caller::default()
        };
        let second =
            Caller { connection: ConnectionId(2), deadline: Some(Time::from_millis(1_002)), ..first.clone() };
        let [shared] = &calls([first.clone(), second.clone()])[..] else { panic!("they differ") };
        assert_eq!((shared.connection, shared.deadline), (ConnectionId::default(), second.deadline));

        for other in [
            Caller { proof: Some(Proof::Token("b".to_owned())), ..second.clone() },
            Caller { proof: None, ..second.clone() },
            Caller { certificate: Some("root".into()), ..second.clone() },
            Caller { needs_authentication: true, ..second.clone() },
            Caller { address: Some(([192, 0, 2, 2], 1).into()), ..second.clone() },
            Caller { deadline: Some(Time::from_millis(1_100)), ..second.clone() },
            Caller { deadline: None, ..second.clone() },
        ] {
            assert_eq!(calls([first.clone(), other.clone()]).len(), 2, "{other:?}");
        }
        assert_eq!(calls([first, second].map(|caller| Caller { last_user: None, ..caller })).len(), 2);
    }

    #[test]
    fn a_batch_has_a_limit() {
        assert_eq!(calls(vec![Caller::default(); 2 * REQUESTS_MAX + 1]).len(), 3);
    }
}
