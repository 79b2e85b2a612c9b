//! A member whose replica answers only when the test says so.

use bytes::{Bytes, BytesMut};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use synod_protocols::Time;
use synod_replica::ClientError;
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
    pub(crate) context: Context,
    pub(crate) conditions: Conditions,
    pub(crate) has_room: bool,
    last_connection: u64,
    /// The connections that make no step, as if they waited for their turn.
    pub(crate) waiting: Vec<ConnectionId>,
    /// Number of steps after which a connection had more to do.
    pub(crate) pauses: usize,
    pub(crate) submitted: VecDeque<(ConnectionId, ReplicaRequest)>,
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
            context: Context::default(),
            conditions: Conditions {
                now: Time::ZERO,
                stalled_since: None,
                users_revision: None,
                version: synod_replica::Versions::SECOND,
            },
            has_room: true,
            last_connection: 0,
            waiting: Vec::new(),
            pauses: 0,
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
        self.last_connection += 1;
        let id = ConnectionId(self.last_connection);
        self.service.open(self.conditions.now, id, client);
        let password = Bytes::from_static(&PASSWORD);
        let request = ConnectRequest { last_zxid, timeout_ms: 8_000, session, password, read_only: None };
        self.service.on_frame(self.conditions.now, id, frame(|out| request.encode(out)));
        self.settle();
        (id, self.frames(id).pop().map(|frame| ConnectResponse::decode(frame).expect("valid").session))
    }

    pub(crate) fn session(&self) -> SessionId {
        self.tree.sessions().next().expect("a session").id
    }

    /// Sends requests. The xid of each is its opcode.
    pub(crate) fn send(&mut self, id: ConnectionId, requests: &[Request]) {
        for request in requests.iter().filter(|_| !self.closed.contains_key(&id)) {
            self.service.on_frame(
                self.conditions.now,
                id,
                frame(|out| request.encode(request.opcode(), out)),
            );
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
        if !self.closed.contains_key(&id) {
            self.service.connection(id).on_sent(unread.len());
        }
        std::iter::from_fn(|| split_frame(&mut unread, usize::MAX).expect("frames")).collect()
    }

    /// Follows the tree, and lets each connection make all its steps.
    pub(crate) fn turn(&mut self) {
        self.service.follow(&mut self.tree, |_| {});
        for id in Vec::from_iter(self.service.connections().map(|connection| connection.id)) {
            if !self.waiting.contains(&id) {
                self.step(id);
            }
        }
    }

    fn step(&mut self, id: ConnectionId) {
        let mut outputs = Vec::new();
        self.service.deliver(id, &self.tree, self.conditions, &mut outputs).expect("a readable state");
        let mut progress = Progress::Runnable;
        while progress == Progress::Runnable && !matches!(outputs.last(), Some(Output::Close(_))) {
            progress = self
                .service
                .serve(id, &self.tree, self.conditions, self.has_room, &mut outputs)
                .expect("readable");
            self.pauses += usize::from(progress == Progress::Runnable);
        }
        for output in outputs {
            match output {
                Output::Send(bytes) => self.unread.entry(id).or_default().extend_from_slice(&bytes),
                Output::Close(why) => return self.remove(id, why),
                Output::Submit(request) => self.submitted.push_back((id, request)),
                Output::Refused(limit) => self.refused.push(limit),
                Output::Verify(_) | Output::Deleted { .. } => {}
            }
        }
        let deadline = self.service.deadline(id, &self.tree, self.conditions);
        assert!(deadline > self.conditions.now, "the host would spin");
    }

    pub(crate) fn remove(&mut self, id: ConnectionId, why: &'static str) {
        self.closed.insert(id, why);
        let last = self.service.remove(id, &self.tree, self.conditions);
        self.submitted.extend(last.map(|request| (id, request)));
    }

    pub(crate) fn reply(&mut self, id: ConnectionId, request: &ReplicaRequest, reply: Reply) {
        if self.closed.contains_key(&id) {
            self.submitted.extend(on_late_reply(&reply).map(|request| (id, request)));
        } else if let ReplicaRequest::Renew(_) = request {
            self.service.connection(id).on_renewed(&reply);
        } else {
            self.service.on_reply(id, reply);
        }
    }

    /// Fails the oldest request to the replica.
    pub(crate) fn fail(&mut self, error: ClientError) {
        let (id, request) = self.submitted.pop_front().expect("a request");
        self.reply(id, &request, Reply::Failed(error));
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
        while let Some((id, request)) = self.submitted.pop_front() {
            let reply = match request.clone() {
                ReplicaRequest::Propose(command) => Reply::Applied(self.apply(command)),
                ReplicaRequest::Barrier => Reply::Reached,
                ReplicaRequest::Renew(session) => Reply::Renewed(self.tree.leases().ttl(session.0).is_some()),
            };
            self.reply(id, &request, reply);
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
        self.conditions.now = self.conditions.now + Duration::from_millis(millis);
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
