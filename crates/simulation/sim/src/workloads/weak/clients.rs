//! Sessions that read and write keys of all data types, mostly at one member.

use super::ledger::{Fate, Ledger};
use super::{DISK_FULL, FORWARDED, LEVELS, SESSION_BEHIND, id_of, may_have_lost_writes, replicas};
use crate::cluster::Cluster;
use crate::invariants::levels::violations;
use crate::script::dice::pick;
use crate::workloads::MS;
use crate::workloads::http::{Answer, Request};
use serde_json::Value;
use synod_api::keyspaces::{Entry, KeyPage, KeyRead, Scalar};
use synod_check::history::{Call, Handle, Header, Nanos, Outcome, Recorder, Reply};
use synod_keyspaces::Model;
use synod_keyspaces::session::from_text;
use synod_protocols::weak::{Content, Dot, Kind, Name};
use synod_protocols::{Rng, Time, Wire};
use synod_service::member::TaskId;

/// Number of clients. They use the two keyspaces in turn.
pub(super) const COUNT: usize = 5;
/// The keys of each data type.
const KEYS: [&str; 2] = ["k0", "k1"];
/// Maximum pause between a response and the next request.
const THINK_MAX: u64 = 120 * MS;

pub(super) struct Clients {
    rng: Rng,
    sessions: [Session; COUNT],
    spaces: [Space; LEVELS.len()],
}

#[derive(Default)]
struct Session {
    /// Number of the client's earlier sessions.
    renewals: u64,
    member: Option<u8>,
    token: Option<String>,
    open: Option<OpenRequest>,
    /// True if it has read with its token after the load.
    has_finished: bool,
}

struct OpenRequest {
    call: TaskId,
    kind: Kind,
    key: &'static str,
    /// Its number in the ledger, if it is a write.
    write: Option<usize>,
    /// Its place in the history, if it is about a register.
    handle: Option<Handle>,
    is_forwarded: bool,
}

/// Everything that the clients of a keyspace were told.
struct Space {
    level: Model,
    ledger: Ledger,
    registers: Recorder,
}

impl Clients {
    pub(super) fn new(rng: Rng) -> Clients {
        let space = |level| Space { level, ledger: Ledger::new(level), registers: history() };
        Clients { rng, sessions: Default::default(), spaces: LEVELS.map(space) }
    }

    pub(super) fn think(&mut self) -> u64 {
        1 + self.rng.below(THINK_MAX)
    }

    /// Sends a client's next request. Returns false if there is no keyspace or no member for it.
    pub(super) fn ask(&mut self, cluster: &mut Cluster<'_>, client: usize) -> bool {
        let session = &mut self.sessions[client];
        if self.rng.chance(1, 4) || session.member.is_none_or(|member| !cluster.node(member).is_up()) {
            let group =
                if self.rng.chance(1, 3) { self.rng.below(cluster.run.script.groups.into()) } else { 0 };
            session.member = cluster.any_member(group as u8, &mut self.rng);
        }
        let exists = id_of(cluster, &LEVELS[client % LEVELS.len()].to_string()).is_some();
        let Some(member) = session.member.filter(|_| exists) else { return false };

        let is_write = self.rng.chance(1, 2);
        self.send(cluster, client, member, is_write);
        true
    }

    /// Handles the answer to a call. Returns its client, if it has one.
    pub(super) fn on_answer(
        &mut self,
        cluster: &mut Cluster<'_>,
        call: TaskId,
        answer: &Answer,
    ) -> Option<usize> {
        let client =
            self.sessions.iter().position(|it| it.open.as_ref().is_some_and(|it| it.call == call))?;
        let name = self.name(client);
        let session = &mut self.sessions[client];
        let space = &mut self.spaces[client % LEVELS.len()];
        let OpenRequest { kind, key, write, handle, is_forwarded, .. } = session.open.take()?;

        let (fate, outcome) = match answer {
            Answer::Success(success) => {
                session.token.clone_from(&success.session);
                session.has_finished = cluster.is_settling;
                if is_forwarded {
                    cluster.run.reach(FORWARDED);
                }
                let content = write.is_none().then(|| content_of(answer, kind, key));
                let wrong = content.as_ref().and_then(|content| space.ledger.read(&name, key, content));
                cluster.require("sessions of weak keyspaces", wrong.map_or(Ok(()), Err));
                (Fate::Done, Outcome::Ok(content.as_ref().map_or_else(Reply::none, reply)))
            }
            Answer::Refused(error) => (Fate::Refused, Outcome::fail(&error.message)),
            Answer::Unknown => (Fate::Unknown, Outcome::unknown("no answer")),
        };
        if let Some(write) = write {
            space.ledger.ended(write, Time(cluster.run.now), fate);
        }
        if let Some(handle) = handle {
            space.registers.complete(Nanos(cluster.run.now), handle, outcome);
        }

        let is_behind = answer.code() == Some("behind");
        if is_behind {
            cluster.run.reach(SESSION_BEHIND);
        }
        if answer.code() == Some("disk-full") {
            cluster.run.reach(DISK_FULL);
        }
        // A session ends if it cannot know its last write, or may have seen one that is lost.
        if fate == Fate::Unknown || is_behind && cluster.nodes.iter().any(may_have_lost_writes) {
            session.renewals += 1;
            session.token = None;
        }
        Some(client)
    }

    /// Lets each session read once more, because a member that has converged must accept its token.
    pub(super) fn unfinished(&mut self, cluster: &mut Cluster<'_>) -> Option<String> {
        let mut unfinished = None;
        for client in 0..COUNT {
            let members = replicas(cluster, LEVELS[client % LEVELS.len()]);
            if self.sessions[client].has_finished || members.is_empty() {
                continue;
            }
            unfinished = Some(format!("the session {} cannot read", self.name(client)));
            if self.sessions[client].open.is_none() {
                let (member, _) = pick(&mut self.rng, &members);
                self.send(cluster, client, member, false);
            }
        }
        unfinished
    }

    pub(super) fn finish(&mut self, cluster: &mut Cluster<'_>, has_settled: bool) {
        for space in &mut self.spaces {
            let lost = if has_settled { space.check_final_state(cluster) } else { Vec::new() };
            lost.into_iter().for_each(|why| cluster.violation("durability", why));

            let history = std::mem::replace(&mut space.registers, history()).finish();
            for why in violations(&history, space.level) {
                cluster.violation("sessions of weak keyspaces", why);
            }
        }
    }

    fn name(&self, client: usize) -> String {
        format!("s{}.{}", client + 1, self.sessions[client].renewals)
    }

    fn send(&mut self, cluster: &mut Cluster<'_>, client: usize, member: u8, is_write: bool) {
        let name = self.name(client);
        let Space { level, ledger, registers } = &mut self.spaces[client % LEVELS.len()];
        let kind = if self.rng.chance(1, 3) { Kind::Register } else { pick(&mut self.rng, &Kind::ALL) };
        let key = pick(&mut self.rng, &KEYS);
        let is_forwarded = cluster.node(member).group > 0;

        let mut write = None;
        let mut operation = Call::get(key);
        let mut request = if is_write {
            let at = (!is_forwarded).then_some(member);
            let (number, body) = ledger.write(&mut self.rng, Time(cluster.run.now), (&name, at), kind, key);
            write = Some(number);
            operation = Call::put(key, number.to_string());
            Request::write(&level.to_string(), vec![body])
        } else if self.rng.chance(1, 5) {
            Request::new("GET", format!("/v1/keyspaces/{level}/keys?kind={kind}"))
        } else {
            Request::new("GET", format!("/v1/keyspaces/{level}/keys/{key}?kind={kind}"))
        };

        let session = &mut self.sessions[client];
        request.headers.session.clone_from(&session.token);
        let handle =
            (kind == Kind::Register).then(|| registers.invoke(Nanos(cluster.run.now), &name, operation));
        let call = request.send(cluster, member);
        session.open = Some(OpenRequest { call, kind, key, write, handle, is_forwarded });
    }
}

impl Space {
    /// Compares the converged keyspace with the acknowledged writes.
    fn check_final_state(&mut self, cluster: &Cluster<'_>) -> Vec<String> {
        let Some((_, replica)) = replicas(cluster, self.level).pop() else { return Vec::new() };
        self.ledger.forget(|at| match at {
            Some(machine) => may_have_lost_writes(cluster.node(machine)),
            None => cluster.nodes.iter().any(may_have_lost_writes),
        });

        let mut wrong = Vec::new();
        for kind in Kind::ALL {
            for key in KEYS {
                let content = replica.store().read(&Name { kind, key: key.into() });
                wrong.extend(self.ledger.at_rest(key, &content));
            }
        }
        wrong
    }
}

fn history() -> Recorder {
    Recorder::new(Header::new("kv"))
}

/// Returns the content of a key, from the answer to its read or to a listing.
fn content_of(answer: &Answer, kind: Kind, key: &str) -> Content {
    let listed = || answer.body::<KeyPage>()?.keys.iter().find(|entry| entry.key.0 == key);
    let found = answer.body::<KeyRead>().map(|read| &read.entry).or_else(listed);
    let entry: Entry = found.cloned().unwrap_or_default();
    match kind {
        Kind::Register => Content::Value(entry.text().map(|text| text.0.clone())),
        Kind::Counter => {
            Content::Sum(if let Some(Some(Scalar::Number(sum))) = entry.value { sum } else { 0 })
        }
        Kind::Set => Content::Elements(entry.elements.into_iter().flatten().map(|text| text.0).collect()),
        Kind::Siblings => {
            let dots = entry.context.and_then(|text| Vec::<Dot>::from_bytes(from_text(&text).ok()?).ok());
            let values = entry.values.into_iter().flatten().map(|text| text.0);
            Content::Siblings(dots.into_iter().flatten().zip(values).collect())
        }
    }
}

fn reply(content: &Content) -> Reply {
    match content {
        Content::Value(Some(value)) => Reply::value(Value::from(String::from_utf8_lossy(value))),
        _ => Reply::value(Value::Null),
    }
}
