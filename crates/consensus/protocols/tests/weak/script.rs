//! The verbs that this world adds to the language of [`golden`] scripts.
//!
//! Members are n1, n2 and so on.
//!
//! | command | effect |
//! |---|---|
//! | `start causal 3`, `start eventual 3` | starts members; clocks may differ by 10 s, a request waits for 2 s |
//! | `alice: put x 1 put y 2 at n1` | a write in a session; also `delete x`, `backdate x 1 5ms` (with that time since the start), `add c 5`, `insert s a`, `remove s a`, `replace r v` (replaces the siblings that the session has read) |
//! | `alice: read x at n1`, `alice: read counter c at n1` | a read in a session; also of a `set`, of `siblings`, or of several: `read x read y` |
//! | `alice: tries x at n1` | a read without the session's token |
//! | `token alice altered`, `… elsewhere`, `… another` | the token is altered, of another cluster, or of another keyspace |
//! | `down n1 n2`, `up n1 n2` | `cut` with `break`, or `heal` with `connect` |
//! | `restart n1 damaged 3` | restarts n1 without its third record |
//! | `compact n1` | n1 compacts its log |
//! | `clock n1 -5000ms`, `clock n1 5000ms` | sets a wall clock, relative to the true time |
//! | `join n4`, `add n4 at n1`, `remove n3 at n1` | membership changes |
//! | `expect …` | see [`Runner::expect`] |

use super::subject::{
    Causal, ClusterId, Config, Content, Event, Eventual, KeyspaceId, Kind, Name, ReplicaStatus, Request,
    Secret, WallTime, WeakReplica, Write, token,
};
use super::world::{TODAY, World};
use crate::driver::Driver;
use crate::driver::golden::{self, Outcome, Verbs, check, duration, number, numbered, same};
use bytes::Bytes;
use litemap::LiteMap;
use synod_protocols::Input;
use synod_protocols::log::Ticket;
use synod_protocols::types::NodeId;

const CLUSTER: (ClusterId, KeyspaceId, Secret) = (ClusterId(0xc1), KeyspaceId(2), Secret([3, 4]));

fn configure(config: &mut Config) {
    (config.cluster, config.keyspace, config.secret) = CLUSTER;
    config.limits.log_max = 4;
    config.limits.early_max = 2;
    config.limits.old_origins_max = 1;
    config.limits.waiting_max = 2;
    config.limits.batch_bytes_max = 100;
    config.limits.write_bytes_max = 64;
    // Room for ten small cells.
    config.limits.store_bytes_max = 3_400;
}

/// Runs a script. An error names the line, and says what was found.
pub fn run(text: &str) -> Outcome {
    let is_causal = text.lines().any(|line| line.starts_with("start causal"));
    if is_causal { run_on::<Causal>(text) } else { run_on::<Eventual>(text) }
}

fn run_on<P: WeakReplica>(text: &str) -> Outcome {
    let runner = Runner::<P> { world: World::new(0, configure), sessions: LiteMap::new() };
    golden::run(runner, text)
}

struct Runner<P: WeakReplica> {
    world: World<P>,
    sessions: LiteMap<String, Session>,
}

#[derive(Default)]
struct Session {
    token: Option<Bytes>,
    ticket: Ticket,
    /// Siblings that it read last.
    siblings: Vec<super::subject::Dot>,
}

impl<P: WeakReplica> Verbs for Runner<P> {
    type World = World<P>;

    fn world(&mut self) -> Option<&mut World<P>> {
        Some(&mut self.world)
    }

    fn node(word: &str) -> Result<NodeId, String> {
        numbered(word, 'n').ok_or_else(|| format!("`{word}` is not a member"))
    }

    fn command(&mut self, words: &[&str]) -> Outcome {
        let world = &mut self.world;
        let node = Self::node;
        match words {
            ["start", level, members] => {
                check(*level == P::NAME, || "one level in a script".into())?;
                *world = World::new(number(members)?, configure);
                world.network.trace = Some(String::new());
            }
            [session, rest @ ..] if session.ends_with(':') => {
                return self.ask(session.trim_end_matches(':'), rest);
            }
            ["token", session, what] => return self.spoil(session, what),
            ["down", one, other] => world.down(node(one)?, node(other)?),
            ["up", one, other] => world.up(node(one)?, node(other)?),
            ["restart", id, "damaged", record] => {
                world.start_damaged(node(id)?, number(record)? as usize - 1)
            }
            ["lose-record", id] => drop(world.network.machine(node(id)?).host.disk.pop()),
            ["compact", id] => world.step(node(id)?, Input::Request(Request::Compact)),
            ["clock", id, ahead] => {
                let wall = match ahead.strip_prefix('-') {
                    Some(behind) => TODAY.0 - duration(behind)?.as_nanos() as u64,
                    None => TODAY.0 + duration(ahead)?.as_nanos() as u64,
                };
                world.set_clock(node(id)?, WallTime(wall));
            }
            ["join", id] => {
                world.add(node(id)?, true);
                world.start(node(id)?);
            }
            [what @ ("add" | "remove"), member, "at", id] => {
                let member = node(member)?;
                let ticket = world.ask(node(id)?, |ticket| match *what {
                    "add" => Request::AddMember { ticket, member },
                    _ => Request::RemoveMember { ticket, member },
                });
                self.sessions.entry("operator".into()).or_default().ticket = ticket;
            }
            ["expect", rest @ ..] => return self.expect(rest),
            _ => return golden::unknown(),
        }
        Ok(())
    }
}

impl<P: WeakReplica> Runner<P> {
    fn ask(&mut self, name: &str, words: &[&str]) -> Outcome {
        self.hear(name);
        let session = self.sessions.entry(name.into()).or_default();
        let [work @ .., "at", id] = words else { return Err("at whom?".into()) };
        let id = <Self as Verbs>::node(id)?;
        let is_tried = work.first() == Some(&"tries");
        let token = session.token.clone().filter(|_| !is_tried);
        let ticket = match work {
            ["read" | "tries", ..] => {
                let names = names(work)?;
                self.world.ask(id, |ticket| Request::Read { ticket, token, names })
            }
            _ => {
                let writes = writes(work, &session.siblings)?;
                self.world.ask(id, |ticket| Request::Write { ticket, token, writes })
            }
        };
        self.sessions.entry(name.into()).or_default().ticket = ticket;
        self.hear(name);
        Ok(())
    }

    /// Stores the token of a response in its session.
    fn hear(&mut self, name: &str) {
        let Some(session) = self.sessions.get_mut(name) else { return };
        match self.world.answers.get(&session.ticket) {
            Some(Event::Written { token, .. }) => session.token = token.clone(),
            Some(Event::Read { token, contents, .. }) => {
                session.token = token.clone();
                if let [Content::Siblings(siblings), ..] = contents.as_slice() {
                    session.siblings = siblings.iter().map(|(dot, _)| *dot).collect();
                }
            }
            _ => {}
        }
    }

    fn spoil(&mut self, name: &str, what: &str) -> Outcome {
        self.hear(name);
        let session = self.sessions.entry(name.into()).or_default();
        let (cluster, keyspace, secret) = CLUSTER;
        let nothing = super::subject::CausalContext::new();
        session.token = Some(match what {
            "altered" => {
                let mut token = session.token.clone().ok_or("it has none")?.to_vec();
                let place = token.len() - 9;
                token[place] ^= 2;
                token.into()
            }
            "elsewhere" => token::seal(secret, ClusterId(0xbad), keyspace, &nothing),
            "another" => token::seal(secret, cluster, KeyspaceId(9), &nothing),
            _ => return Err("altered, elsewhere or another".into()),
        });
        // So that its last answer does not give the old one back.
        session.ticket = Ticket(0);
        Ok(())
    }

    /// | expectation | what must hold |
    /// |---|---|
    /// | `expect alice read 1`, `… read 1 nothing`, `… read a,b` | the last values that a session read; siblings and elements are separated by commas |
    /// | `expect alice written`, `… waits`, `… refused Behind`, `expect operator changed` | the result of its last request |
    /// | `expect n1 x 1`, `expect n1 set s a,b`, `expect n1 x nothing` | the value at a member |
    /// | `expect n1 seen n1:1-2 n2:1-1` | its causal context |
    /// | `expect token alice n1:1-2` | the context in a session's token |
    /// | `expect n1 tombstones 1`, `expect n1 members n1 n2 -n3`, `expect n1 stands Joining`, `expect n1 warned` | the rest of its state |
    fn expect(&mut self, words: &[&str]) -> Outcome {
        if let [name, rest @ ..] = words
            && self.sessions.contains_key(*name)
        {
            self.hear(name);
            let found = self.heard(name);
            let wanted = rest.join(" ");
            return check(found == wanted || found.starts_with(&format!("{wanted} ")), || {
                format!("found `{found}`")
            });
        }
        let node = <Self as Verbs>::node;
        let replica = |id: &str| {
            let process = self.world.network.process(node(id)?).ok_or_else(|| format!("{id} is down"));
            process.map(|process| process.replica())
        };
        match words {
            [id, "seen", wanted @ ..] => same(replica(id)?.seen().to_string(), wanted.join(" ")),
            ["token", session, wanted @ ..] => same(self.token(session)?, wanted.join(" ")),
            [id, "tombstones", wanted] => same(replica(id)?.store().tombstones().to_string(), wanted),
            [id, "members", wanted @ ..] => same(replica(id)?.roster().to_string(), wanted.join(" ")),
            [id, "stands", wanted] => {
                let found = match replica(id)?.status() {
                    ReplicaStatus::Member => "Member",
                    ReplicaStatus::Joining { .. } => "Joining",
                    ReplicaStatus::Removed => "Removed",
                    ReplicaStatus::Damaged => "Damaged",
                };
                same(found, wanted)
            }
            [id, "warned"] => check(self.world.warned.contains(&node(id)?), || "it was not".into()),
            [id, key, wanted] => same(self.shown(id, Kind::Register, key)?, wanted),
            [id, name, key, wanted] => same(self.shown(id, kind(name)?, key)?, wanted),
            _ => Err("expect what?".into()),
        }
    }

    fn token(&self, name: &str) -> Result<String, String> {
        let (cluster, keyspace, secret) = CLUSTER;
        let token =
            self.sessions.get(name).and_then(|session| session.token.as_ref()).ok_or("it has none")?;
        Ok(token::open(token, secret, cluster, keyspace).map_err(|error| error.to_string())?.to_string())
    }

    fn heard(&self, name: &str) -> String {
        let session = self.sessions.get(name).expect("the caller has found it");
        match self.world.answers.get(&session.ticket) {
            None => "waits".into(),
            Some(Event::Written { .. }) => "written".into(),
            Some(Event::Changed { .. }) => "changed".into(),
            Some(Event::Refused { why, .. }) => {
                let words = format!("refused {why:?}").replace(|c: char| !c.is_alphanumeric(), " ");
                words.split_whitespace().collect::<Vec<_>>().join(" ")
            }
            Some(Event::Read { contents, .. }) => {
                format!("read {}", contents.iter().map(text).collect::<Vec<_>>().join(" "))
            }
            Some(other) => format!("{other:?}"),
        }
    }

    fn shown(&self, id: &str, kind: Kind, key: &str) -> Result<String, String> {
        let content = self.world.content(<Self as Verbs>::node(id)?, kind, key);
        Ok(text(&content.ok_or_else(|| format!("{id} is down"))?))
    }
}

fn text(content: &Content) -> String {
    let string = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let together = |mut all: Vec<String>| {
        all.sort();
        if all.is_empty() { "nothing".into() } else { all.join(",") }
    };
    match content {
        Content::Value(None) => "nothing".into(),
        Content::Value(Some(bytes)) => string(bytes),
        Content::Sum(units) => units.to_string(),
        Content::Siblings(all) => together(all.iter().map(|(_, bytes)| string(bytes)).collect()),
        Content::Elements(all) => together(all.iter().map(string).collect()),
    }
}

fn bytes(word: &str) -> Bytes {
    Bytes::copy_from_slice(word.as_bytes())
}

fn names(mut words: &[&str]) -> Result<Vec<Name>, String> {
    let mut names = Vec::new();
    while let ["read" | "tries", rest @ ..] = words {
        let (kind, key, rest) = match rest {
            [name, key, rest @ ..] if kind(name).is_ok() => (kind(name)?, key, rest),
            [key, rest @ ..] => (Kind::Register, key, rest),
            [] => return Err("read what?".into()),
        };
        names.push(Name { kind, key: bytes(key) });
        words = rest;
    }
    check(words.is_empty(), || format!("what is `{words:?}`?"))?;
    Ok(names)
}

fn writes(mut words: &[&str], siblings: &[super::subject::Dot]) -> Result<Vec<Write>, String> {
    let mut writes = Vec::new();
    loop {
        let (write, rest) = match words {
            ["put", key, value, rest @ ..] => (Write::Put { key: bytes(key), value: bytes(value) }, rest),
            ["backdate", key, value, time, rest @ ..] => {
                let at = WallTime(TODAY.0 + duration(time)?.as_nanos() as u64);
                (Write::Backdated { key: bytes(key), value: bytes(value), at }, rest)
            }
            ["delete", key, rest @ ..] => (Write::Delete { key: bytes(key) }, rest),
            ["add", key, units, rest @ ..] => {
                let units = units.parse().map_err(|_| format!("`{units}` is not a number"))?;
                (Write::Add { key: bytes(key), units }, rest)
            }
            ["insert", key, element, rest @ ..] => {
                (Write::Insert { key: bytes(key), element: bytes(element) }, rest)
            }
            ["remove", key, element, rest @ ..] => {
                (Write::Remove { key: bytes(key), element: bytes(element) }, rest)
            }
            ["replace", key, value, rest @ ..] => {
                let key = bytes(key);
                let value = Some(bytes(value));
                (Write::Replace { key, siblings: siblings.to_vec(), value }, rest)
            }
            [] | ["nothing"] => return Ok(writes),
            _ => return Err(format!("what is `{words:?}`?")),
        };
        writes.push(write);
        words = rest;
    }
}

fn kind(word: &str) -> Result<Kind, String> {
    Kind::ALL.into_iter().find(|kind| kind.to_string() == word).ok_or_else(|| format!("`{word}` is no kind"))
}
