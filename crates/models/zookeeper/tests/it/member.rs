//! A member whose replica answers only when the test says so.

use bytes::{Bytes, BytesMut};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use synod_protocols::Time;
use synod_replica::map::{AnyMap, MemoryState};
use synod_replica::model::{Context, DataModel, SharedMap};
use synod_zookeeper::protocol::*;
use synod_zookeeper::service::*;
use synod_zookeeper::{Applied, Command, Limit, Tree};

pub(crate) const PASSWORD: [u8; 16] = [7; 16];

pub(crate) struct Member {
    pub(crate) map: SharedMap,
    pub(crate) tree: Tree,
    pub(crate) service: Service,
    pub(crate) now: Time,
    pub(crate) context: Context,
    pub(crate) conditions: Conditions,
    pub(crate) has_room: bool,
    /// Number of steps of all connections.
    pub(crate) steps: usize,
    pub(crate) submitted: VecDeque<(Token, ReplicaRequest)>,
    /// The commands that were applied.
    pub(crate) log: Vec<Bytes>,
    pub(crate) closed: BTreeMap<ConnectionId, &'static str>,
    pub(crate) refused: Vec<Limit>,
    pub(crate) unread: BTreeMap<ConnectionId, BytesMut>,
}

impl Member {
    pub(crate) fn new() -> Member {
        Member::with(Config::default())
    }

    pub(crate) fn with(config: Config) -> Member {
        let map = SharedMap::new(AnyMap::new(MemoryState::default()));
        Member {
            tree: Tree::open(map.clone()).expect("empty"),
            map,
            service: Service::new(config),
            now: Time::ZERO,
            context: Context::default(),
            conditions: Conditions {
                is_trusted: true,
                stalled_since: None,
                users_revision: None,
                version: synod_replica::Versions::SECOND,
            },
            has_room: true,
            steps: 0,
            submitted: VecDeque::new(),
            log: Vec::new(),
            closed: BTreeMap::new(),
            refused: Vec::new(),
            unread: BTreeMap::new(),
        }
    }

    /// Opens a session with a timeout of 8 s.
    pub(crate) fn connect(&mut self) -> ConnectionId {
        self.resume(SessionId(0), Zxid(0)).0
    }

    pub(crate) fn resume(
        &mut self,
        session: SessionId,
        last_zxid: Zxid,
    ) -> (ConnectionId, Option<SessionId>) {
        let client = Client { address: ([10, 0, 0, 1], 1).into(), certificate: None, password: PASSWORD };
        let id = self.service.open(self.now, client);
        let password = Bytes::from_static(&PASSWORD);
        let request = ConnectRequest { last_zxid, timeout_ms: 8_000, session, password, read_only: None };
        self.service.on_frame(self.now, id, frame(|out| request.encode(out)));
        self.settle();
        (id, self.frames(id).pop().map(|frame| ConnectResponse::decode(frame).expect("valid").session))
    }

    pub(crate) fn session(&self) -> SessionId {
        self.tree.sessions().next().expect("a session").id
    }

    /// Sends requests. The xid of each is its opcode.
    pub(crate) fn send(&mut self, id: ConnectionId, requests: &[Request]) {
        for request in requests {
            self.service.on_frame(self.now, id, frame(|out| request.encode(request.opcode(), out)));
        }
        self.turn();
    }

    pub(crate) fn run(&mut self, id: ConnectionId, requests: &[Request]) -> Vec<String> {
        self.send(id, requests);
        self.settle();
        self.read(id)
    }

    /// Describes the replies and events since the last call.
    pub(crate) fn read(&mut self, id: ConnectionId) -> Vec<String> {
        let describe = |frame| match ReplyHeader::decode(frame).expect("a header") {
            (ReplyHeader { xid: EVENT_XID, .. }, body) => {
                Event::decode(body).map(|Event { kind, path }| format!("{kind:?} {path}")).expect("an event")
            }
            (ReplyHeader { xid, error: ErrorCode::OK, .. }, body) => match Response::decode(xid, body)
                .expect("a response")
            {
                Response::Data(data, _) => String::from_utf8_lossy(&data.unwrap_or_default()).into_owned(),
                Response::Created(path, _) => path,
                Response::Children(names, _) => names.join(","),
                Response::Count(count) => count.to_string(),
                Response::Acl(acl, _) => acl[0].id.name.clone(),
                Response::Multi(results) if results.iter().any(Result::is_err) => "failed".to_owned(),
                _ => "ok".to_owned(),
            },
            (header, _) => header.error.to_string(),
        };
        self.frames(id).into_iter().map(describe).collect()
    }

    pub(crate) fn frames(&mut self, id: ConnectionId) -> Vec<Bytes> {
        let mut unread = self.unread.remove(&id).unwrap_or_default();
        self.service.on_sent(id, unread.len());
        std::iter::from_fn(|| split_frame(&mut unread, usize::MAX).expect("frames")).collect()
    }

    pub(crate) fn turn(&mut self) {
        let mut outputs = Vec::new();
        self.service.turn(self.now, &mut self.tree, self.conditions, &mut outputs).expect("a readable state");
        for output in outputs.clone() {
            let Output::Runnable(id) = output else { continue };
            let mut progress = Progress::Runnable;
            while progress == Progress::Runnable {
                self.steps += 1;
                progress = self
                    .service
                    .serve(self.now, &self.tree, id, self.has_room, &mut outputs)
                    .expect("readable");
            }
        }
        assert!(self.service.deadline().is_none_or(|deadline| deadline > self.now), "the host would spin");
        for output in outputs {
            match output {
                Output::Send { connection, bytes } => {
                    self.unread.entry(connection).or_default().extend_from_slice(&bytes)
                }
                Output::Close { connection, why } => _ = self.closed.insert(connection, why),
                Output::Submit { token, request } => self.submitted.push_back((token, request)),
                Output::Refused(limit) => self.refused.push(limit),
                Output::Verify { .. } | Output::Runnable(_) | Output::Deleted { .. } => {}
            }
        }
    }

    /// Answers all requests to the replica, also those that follow.
    pub(crate) fn settle(&mut self) {
        self.turn();
        while !self.submitted.is_empty() {
            self.answer_all();
            self.turn();
        }
    }

    pub(crate) fn answer_all(&mut self) {
        while let Some((token, request)) = self.submitted.pop_front() {
            let reply = match request {
                ReplicaRequest::Propose(command) => Reply::Applied(self.apply(command)),
                ReplicaRequest::Barrier => Reply::Reached,
                ReplicaRequest::Renew(session) => Reply::Renewed(self.tree.leases().ttl(session.0).is_some()),
            };
            self.service.on_reply(token, reply);
        }
    }

    pub(crate) fn apply(&mut self, command: Bytes) -> Applied {
        self.context.cluster.users_revision = self.conditions.users_revision;
        self.log.push(command.clone());
        let applied = self.tree.apply(&self.context, command).expect("a readable state");
        self.tree.commit().expect("memory does not fail");
        applied
    }

    pub(crate) fn wait_ms(&mut self, millis: u64) {
        self.now = self.now + Duration::from_millis(millis);
        self.turn();
    }

    /// Returns the command that ends all current sessions, or all current timers.
    pub(crate) fn expiry(&mut self, of_sessions: bool) -> Bytes {
        let leases = self.tree.leases();
        let ids = leases.iter().map(|(id, _)| id).filter(|id| (*id > 0) == of_sessions);
        let due = ids.map(|id| (id, leases.grant(id).expect("a lease"))).collect();
        Command::Expire { term: leases.term(), due }.to_log()
    }

    pub(crate) fn expire(&mut self, sessions: bool) {
        let command = self.expiry(sessions);
        self.apply(command);
    }

    pub(crate) fn has(&self, path: &str) -> bool {
        self.tree.node(path).expect("a readable state").is_some()
    }
}

/// Returns an encoded frame without its length.
pub(crate) fn frame(encode: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = Vec::new();
    encode(&mut out);
    split_frame(&mut out[..].into(), usize::MAX).expect("short").expect("complete")
}

pub(crate) fn create(path: &str, flags: i32) -> Request {
    create_as(CreateForm::Plain, path, flags)
}

pub(crate) fn create_as(form: CreateForm, path: &str, flags: i32) -> Request {
    Request::Create(Create { form, ..Create::new(path, Bytes::new(), flags) })
}

pub(crate) fn delete(path: &str) -> Request {
    Request::Delete { path: path.into(), version: ANY_VERSION }
}

pub(crate) fn set(path: &str, data: &str) -> Request {
    Request::SetData { path: path.into(), data: Some(data.to_owned().into()), version: ANY_VERSION }
}

pub(crate) fn get(path: &str) -> Request {
    Request::GetData { path: path.into(), watch: false }
}

pub(crate) fn list(path: &str) -> Request {
    Request::GetChildren { path: path.into(), watch: false, with_stat: false }
}

pub(crate) fn watch_all() -> Request {
    Request::AddWatch { path: "/".into(), mode: 1 }
}

pub(crate) fn login(credential: &'static str) -> Request {
    Request::Auth { scheme: "digest".into(), credential: credential.into() }
}
