//! Tests of the model through its HTTP translation, on a map in memory.

mod agents;
mod blocking;
mod bounds;
mod catalog;
mod directories;
mod fleet;
mod keys;
mod listings;
mod permissions;
mod requests;

use bytes::Bytes;
use serde_json::{Value, json};
use std::cell::Cell;
use std::time::Duration;
use synod_consul::api::{Action, ENDPOINTS, Endpoint, Reply, Request, RequestLimits, Site, relayed};
use synod_consul::{Agent, Answer, Author, Command, Consul, Key, Limits, Proposal, Query, Response, Role};
use synod_protocols::NodeId;
use synod_replica::map::{AnyMap, MemoryState};
use synod_replica::model::{Context, DataModel, SharedMap};

const MEMBER_TTL: Duration = Duration::from_secs(7);

/// One member, which is the node `m`.
struct Member {
    consul: Consul,
    site: Site,
    author: Author,
    context: Context,
    limits: Limits,
    last_id: Cell<u128>,
}

impl Member {
    fn new() -> Member {
        let node = "m".to_owned();
        let address = "127.0.0.1".to_owned();
        let agent = Agent {
            node,
            address,
            ttl_ms: MEMBER_TTL.as_millis() as u64,
            role: Role::Member { id: NodeId(1), port: 1 },
        };
        let mut member = Member {
            consul: Consul::open(SharedMap::new(AnyMap::new(MemoryState::default()))).expect("empty"),
            site: Site {
                agent,
                datacenter: "dc1".into(),
                limits: RequestLimits { ops_max: 8, ..RequestLimits::default() },
            },
            author: Author::default(),
            context: Context::default(),
            limits: Limits::default(),
            last_id: Cell::new(0),
        };
        member.join(&member.site.agent.clone()).expect("the name is free");
        member
    }

    fn apply(&mut self, command: Command) -> Response {
        let entry =
            Proposal { command, users_revision: None, author: self.author.clone(), limits: self.limits }
                .to_log();
        self.consul.apply(&self.context, entry).expect("a consistent state")
    }

    fn join(&mut self, agent: &Agent) -> Response {
        self.apply(Command::Join { agent: agent.clone() })
    }

    /// Lets an agent join, and sends the next requests through it.
    fn enter(&mut self, agent: Agent) {
        self.join(&agent).expect("the name is free");
        self.site.agent = agent;
    }

    fn read(&self, query: &Query) -> Answer {
        self.consul.read(query, self.limits).expect("a consistent state").expect("within the limits")
    }

    fn restart(&mut self) {
        self.consul.commit().expect("memory");
        self.consul = Consul::open(self.consul.table().map().clone()).expect("it was stored");
    }

    /// Ends the leases that were granted for this time, and returns their number.
    fn expire(&mut self, ttl: Duration) -> usize {
        let leases = self.consul.table().leases();
        let ids = leases.iter().filter(|(_, own)| *own == ttl);
        let due: Vec<_> = ids.map(|(id, _)| (id, leases.grant(id).expect("granted"))).collect();
        let term = leases.term();
        let count = due.len();
        self.apply(Command::Expire { term, due }).expect("never refused");
        count
    }

    /// Parses a request such as `GET kv/a?raw`.
    fn action(&self, line: &str, body: Bytes) -> Result<Action, Reply> {
        let (method, target) = line.split_once(' ').unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let path = format!("/v1/{path}");
        let random = || self.last_id.replace(self.last_id.get() + 1) + 1;
        let (position, rest) = Endpoint::find(method, &path)?;
        ENDPOINTS[position].parse(&Request::new(&self.site, (rest, query), body, &random)?)
    }

    /// Returns the status and the body. Plain text is a string, in both directions.
    fn call(&mut self, line: &str, body: impl Into<Value>) -> (u16, Value) {
        let body = body.into();
        let reply = match self.action(line, body.as_str().map_or(body.to_string(), str::to_owned).into()) {
            Ok(Action::Write(command, view)) => view.reply(&self.apply(command)),
            Ok(Action::Read(read, view)) => {
                let answer = self.consul.read(&read.query, self.limits).expect("a consistent state");
                view.reply(&answer.map(|answer| answer.items))
            }
            Ok(_) => Reply::text(0, "needs a host"),
            Err(reply) => reply,
        };
        let text = String::from_utf8_lossy(&reply.body);
        (reply.status, if reply.is_json { text.parse().expect("JSON") } else { text.into() })
    }

    #[track_caller]
    fn put(&mut self, target: &str, body: impl Into<Value>) -> Value {
        let (status, body) = self.call(&format!("PUT {target}"), body);
        assert_eq!(status, 200, "{body}");
        body
    }

    fn get(&mut self, target: &str) -> Value {
        self.call(&format!("GET {target}"), "").1
    }

    /// Returns a part of each element of a list.
    #[track_caller]
    fn column(&mut self, target: &str, pointer: &str) -> Value {
        let list = self.get(target);
        let items = list.as_array().unwrap_or_else(|| panic!("{target}: {list}"));
        items.iter().map(|item| item.pointer(pointer).cloned()).collect()
    }

    fn session(&mut self, fields: Value) -> String {
        self.put("session/create", fields)["ID"].as_str().expect("an id").to_owned()
    }

    /// Registers `web` on the nodes `n1` to `n3`: passing, with a warning, and critical.
    fn with_web(mut self) -> Member {
        for (number, status, tags) in
            [(1, "passing", &["a", "b"][..]), (2, "warning", &["a"]), (3, "critical", &[])]
        {
            let body = json!({
                "Node": format!("n{number}"), "Address": format!("10.0.0.{number}"),
                "NodeMeta": {"rack": status}, "Check": {"Name": "up", "ServiceID": "web", "Status": status},
                "Service": {"Service": "web", "Port": number, "Tags": tags, "Meta": {"v-1": status}},
            });
            self.put("catalog/register", body);
        }
        self
    }
}

fn remote(node: &str, address: &str, key: u64) -> Agent {
    relayed::agent(node, address, Key(key)).expect("valid names")
}

fn op(verb: &str, key: &str, session: &str) -> Value {
    json!({"KV": {"Verb": verb, "Key": key, "Value": "dg==", "Session": session}})
}
