//! Random calls get the same replies and events from Synod and from ZooKeeper.
//!
//! Times are ignored. Zxids and session ids are numbered as they appear, so equal ones must stay equal.
//! Containers get no children and TTLs are long, because the servers delete these nodes at different times.
//!
//! Synod follows ZooKeeper 3.9. With an older release, the calls avoid these changes:
//!
//! - `exists` and events need the permission to read.
//! - One connection can have watches of several modes on a node, and can remove each of them.
//! - `checkWatches` looks only at the watches of its path.
//! - `create2` in a multi returns a stat.

use super::{Server, create, java, login, ok};
use crate::support::TIMEOUT;
use bytes::Bytes;
use std::collections::HashMap;
use std::io;
use synod::common::runtime::block_on;
use synod::common::zookeeper::{Reply, Session};
use synod_protocols::Rng;
use synod_zookeeper::digest_id;
use synod_zookeeper::protocol::{
    ANY_VERSION, Acl, Create, CreateForm, Event, Id, Request, Response, SetWatches, Stat, Zxid,
};

const CLIENTS: usize = 4;
/// Number of pipelines of one seed.
const STEPS: usize = 250;

/// A longer run: `SYNOD_SEED=<first> SYNOD_SEEDS=<count> cargo test --workspace --test e2e like_zookeeper`.
#[test]
fn synod_answers_random_calls_like_zookeeper() {
    let real = Server::zookeeper();
    let synod = Server::synod();
    let version = java("org.apache.zookeeper.version.VersionInfoMain").output().expect("it runs").stdout;
    let is_old = String::from_utf8_lossy(&version).contains("version 3.8");
    let setting = |name, usual| std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(usual);
    let first: u64 = setting("SYNOD_SEED", 0);
    let count: u64 = setting("SYNOD_SEEDS", 2);
    let mut succeeded = 0;
    let mut failed = 0;
    let mut events = 0;
    let mut differences = Vec::new();
    for seed in first..first + count {
        let mut calls = Calls { rng: Rng::new(seed), root: format!("/{seed}"), is_old };
        let steps: Vec<Step> = (0..STEPS).map(|_| calls.step()).collect();
        let expected = block_on(play(&real, &calls.root, &steps, Pipelining::UntilSetAcl));
        let found = block_on(play(&synod, &calls.root, &steps, Pipelining::Whole));
        if let Some(at) = (0..STEPS).find(|at| expected[*at] != found[*at]) {
            steps
                .iter()
                .zip(&expected)
                .take(at)
                .filter(|_| count == 1)
                .for_each(|before| println!("{before:?}"));
            differences.push(format!(
                "replay: SYNOD_SEED={seed} SYNOD_SEEDS=1\n{:?}\nZooKeeper: {:?}\nSynod:     {:?}",
                steps[at], expected[at], found[at]
            ));
        }
        for (replies, received) in found {
            succeeded += replies.iter().filter(|reply| reply.is_ok()).count();
            failed += replies.iter().filter(|reply| reply.is_err()).count();
            events += received.len();
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
    println!("equal: {succeeded} successes, {failed} errors, {events} events");
    assert!(succeeded > failed / 2 && failed > 0 && events > 0);
}

/// An action of the client with this number.
#[derive(Debug)]
enum Step {
    Pipeline(usize, Vec<Request>),
    /// Moves the session to a new connection. Its watches date from this many steps ago.
    Reconnect(usize, SetWatches, usize),
    /// Closes the session, and opens a new one.
    Close(usize),
}

/// The requests of a pipeline that are sent together.
#[derive(Clone, Copy)]
enum Pipelining {
    Whole,
    /// Waits for the reply to each `setACL`. ZooKeeper 3.8.0 checks later writes against the old ACL until
    /// the new one is committed, so its replies would depend on timing.
    UntilSetAcl,
}

impl Pipelining {
    async fn send(self, session: &mut Session, requests: &[Request]) -> io::Result<Vec<Reply>> {
        let is_last =
            |request: &Request| matches!((self, request), (Pipelining::UntilSetAcl, Request::SetAcl { .. }));
        let mut replies = Vec::new();
        for part in requests.split_inclusive(is_last) {
            replies.extend(session.pipeline(part).await?);
        }
        Ok(replies)
    }
}

/// Returns the replies of each step, and the events of all clients.
async fn play(
    server: &Server,
    root: &str,
    steps: &[Step],
    pipelining: Pipelining,
) -> Vec<(Vec<Reply>, Vec<(usize, Event)>)> {
    let mut sessions = Vec::new();
    let mut numbers = Numbers::default();
    let mut results = Vec::new();
    for _ in 0..CLIENTS {
        sessions.push(server.session().await);
    }
    ok(&mut sessions[0], create(root, 0)).await;
    let mut zxids: Vec<Zxid> = Vec::new();
    for step in steps {
        zxids.extend(sessions.iter().map(Session::zxid).max());
        let replies = match step {
            Step::Pipeline(client, requests) => pipelining.send(&mut sessions[*client], requests).await,
            Step::Reconnect(client, watches, age) => {
                let moved = Session::connect(&server.address, TIMEOUT, &sessions[*client].handshake()).await;
                sessions[*client] = moved.expect("a reply").expect("the session continues");
                let zxid = zxids[zxids.len().saturating_sub(1 + age)];
                sessions[*client]
                    .pipeline(&[Request::SetWatches(SetWatches { zxid, ..watches.clone() })])
                    .await
            }
            Step::Close(client) => {
                std::mem::replace(&mut sessions[*client], server.session().await)
                    .pipeline(&[Request::Close])
                    .await
            }
        };
        let mut replies = replies.unwrap_or_else(|why| panic!("{root}: {step:?}: {why}"));
        replies.iter_mut().flatten().for_each(|response| numbers.normalise(response));
        let mut events = Vec::new();
        for (client, session) in sessions.iter_mut().enumerate() {
            ok(session, Request::Ping).await;
            events.extend(session.take_events().into_iter().map(|event| (client, event)));
        }
        if matches!(step, Step::Close(_)) {
            // ZooKeeper deletes ephemeral nodes in the order of a hash table.
            events.sort();
        }
        results.push((replies, events));
    }
    for session in sessions {
        session.close().await;
    }
    results
}

/// Replacements of a server's zxids and session ids.
#[derive(Default)]
struct Numbers {
    zxids: HashMap<i64, i64>,
    sessions: HashMap<i64, i64>,
}

impl Numbers {
    fn normalise(&mut self, response: &mut Response) {
        match response {
            Response::Created(_, Some(stat))
            | Response::Stat(stat)
            | Response::Data(_, stat)
            | Response::Acl(_, stat) => self.replace(stat),
            Response::Children(names, stat) => {
                names.sort();
                stat.iter_mut().for_each(|stat| self.replace(stat));
            }
            Response::Ephemerals(paths) => paths.sort(),
            Response::Identities(ids) => ids.sort(),
            Response::Multi(results) => {
                results.iter_mut().flatten().for_each(|result| self.normalise(result))
            }
            _ => {}
        }
    }

    fn replace(&mut self, stat: &mut Stat) {
        let number = |known: &mut HashMap<i64, i64>, value: &mut i64| {
            let next = known.len() as i64 + 1;
            *value = if *value == 0 { 0 } else { *known.entry(*value).or_insert(next) };
        };
        (stat.ctime, stat.mtime) = (0, 0);
        number(&mut self.sessions, &mut stat.ephemeral_owner.0);
        for zxid in [&mut stat.czxid, &mut stat.mzxid, &mut stat.pzxid] {
            number(&mut self.zxids, &mut zxid.0);
        }
    }
}

/// The source of random calls.
struct Calls {
    rng: Rng,
    root: String,
    /// True for ZooKeeper 3.8.
    is_old: bool,
}

impl Calls {
    fn step(&mut self) -> Step {
        let client = self.rng.below(CLIENTS as u64) as usize;
        match self.rng.below(40) {
            0 => Step::Close(client),
            1 | 2 => {
                let [data, exist, children, persistent, recursive] = [None, None, None, Some(0), Some(1)]
                    .map(|mode| if self.mode(client) == mode { vec![self.valid_path()] } else { Vec::new() });
                let watches = SetWatches { zxid: Zxid(0), data, exist, children, persistent, recursive };
                Step::Reconnect(client, watches, self.rng.below(20) as usize)
            }
            // ZooKeeper answers a login at once, so it is not in a pipeline. One user for each client
            // keeps the order of a hash table out of the ACLs.
            3..6 => Step::Pipeline(client, vec![login(["ann", "bob"][client % 2])]),
            _ => Step::Pipeline(client, self.several(|calls| calls.request(client))),
        }
    }

    fn request(&mut self, client: usize) -> Request {
        let path = self.path();
        let mode = self.mode(client);
        let watch = mode.is_none();
        let kind = self.rng.between(1, if self.is_old { 3 } else { 5 }) as i32;
        match (self.rng.below(30), mode) {
            (0..3, _) => Request::Multi(self.several(|calls| calls.write(true))),
            (3 | 4, _) => Request::Exists { path, watch },
            (5 | 6, _) => Request::GetData { path, watch },
            (7 | 8, _) => Request::GetChildren { path, watch, with_stat: self.rng.chance(1, 2) },
            (9, _) => Request::GetAcl { path },
            (10, _) if path != self.root => {
                Request::SetAcl { path, acl: self.acl(), version: self.version() }
            }
            (11, _) => Request::MultiRead(self.several(|calls| match calls.rng.chance(1, 2) {
                true => Request::GetData { path: calls.path(), watch: false },
                false => Request::GetChildren { path: calls.path(), watch: false, with_stat: false },
            })),
            (12, _) => self.pick(&[Request::Sync { path }, Request::WhoAmI]),
            (13, _) => Request::GetEphemerals { prefix: path },
            (14, _) => Request::CountDescendants { path },
            (15..18, Some(mode)) => Request::AddWatch { path: self.valid_path(), mode },
            (15 | 16, None) if !self.is_old => Request::CheckWatches { path, kind },
            (17, None) => Request::RemoveWatches { path, kind },
            _ => self.write(false),
        }
    }

    fn write(&mut self, is_in_multi: bool) -> Request {
        let mut path = self.path();
        let version = self.version();
        let data = self.pick(&[None, Some(""), Some("one"), Some("other")]).map(Bytes::from);
        let plain = self.pick(&[CreateForm::Plain, CreateForm::WithStat]);
        let plain = if is_in_multi && self.is_old { CreateForm::Plain } else { plain };
        let (form, flags) = match self.rng.below(20) {
            0..4 if path != self.root => return Request::Delete { path, version },
            8 | 9 if is_in_multi => return Request::Check { path, version },
            0..8 => return Request::SetData { path, data, version },
            10 => {
                path += "/c";
                (CreateForm::Container, Create::CONTAINER)
            }
            11 => (CreateForm::Ttl(3_600_000), self.pick(&[Create::TTL, Create::TTL_SEQUENTIAL])),
            _ => (plain, self.pick(&[0, 0, 0, 0, 0, 1, 2, 3])),
        };
        if path == self.root {
            path += "/";
        }
        let acl = if self.rng.chance(1, 4) { self.acl() } else { Acl::open() };
        Request::Create(Create { form, path, data, acl, flags })
    }

    /// Returns the mode of a client's next watch. `None` fires once.
    fn mode(&mut self, client: usize) -> Option<i32> {
        let modes = [None, None, Some(0), Some(1)];
        if self.is_old { modes[client] } else { self.pick(&modes) }
    }

    fn acl(&mut self) -> Vec<Acl> {
        let ids = [
            ("world", "anyone"),
            ("world", "anyone"),
            ("auth", ""),
            ("ip", "127.0.0.0/8"),
            ("ip", "10.0.0.1"),
            ("digest", &digest_id(b"ann:secret").name),
            self.pick(&[("world", "nobody"), ("digest", "ann"), ("ip", "host"), ("unknown", "")]),
        ]
        .map(|(scheme, name)| Id::new(scheme, name));
        let entry =
            |_| Acl { permissions: (self.rng.below(32) | self.rng.below(32)) as i32, id: self.pick(&ids) };
        let mut acl: Vec<Acl> = (0..3).map(entry).collect();
        acl.extend(self.is_old.then(|| Acl { permissions: Acl::READ, id: ids[0].clone() }));
        acl.split_off(self.rng.below(4) as usize)
    }

    fn path(&mut self) -> String {
        let end = if self.rng.chance(1, 20) { self.pick(&["/", "/.", "//a", "/\u{1}", "/ü"]) } else { "" };
        self.valid_path() + end
    }

    fn valid_path(&mut self) -> String {
        let rest = self.pick(&["", "/a", "/a", "/b", "/b", "/ab", "/a/a", "/a/b", "/b/a", "/a/a/a"]);
        format!("{}{rest}", self.root)
    }

    fn version(&mut self) -> i32 {
        self.pick(&[ANY_VERSION, ANY_VERSION, ANY_VERSION, ANY_VERSION, 0, 1])
    }

    fn several(&mut self, one: impl Fn(&mut Calls) -> Request) -> Vec<Request> {
        (0..self.rng.between(1, 4)).map(|_| one(self)).collect()
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.rng.below(items.len() as u64) as usize].clone()
    }
}
