//! Random runs on the simulator's engine, with wall clocks that jump and members that change. The checker
//! judges what clients saw, by the level's model. At rest all members must be equal, without tombstones.

use super::subject::{
    Causal, Config, Content, Event, Kind, Name, ReplicaStatus, Request, WallTime, WeakReplica, Write,
};
use super::world::{TODAY, World};
use crate::driver::Driver;
use crate::driver::simulated::{Run, faults};
use bytes::Bytes;
use litemap::LiteMap;
use serde_json::Value;
use std::time::Duration;
use synod_check::history::{Call, Handle, Header, History, Nanos, Outcome, Recorder, Reply};
use synod_check::judge::{Consistency, Object, judge_excerpt};
use synod_check::linearizable::Limits;
use synod_protocols::log::Ticket;
use synod_protocols::types::NodeId;
use synod_protocols::{Input, Rng};

const SESSIONS: u64 = 4;

#[derive(Debug, Default)]
pub struct Totals {
    pub writes: u64,
    pub reads: u64,
    pub refused: u64,
    pub crashes: u64,
    pub deletes: u64,
    pub changes: u64,
}

fn configure(config: &mut Config) {
    // Small, so that the bounds are met.
    config.limits.log_max = 12;
    config.limits.early_max = 6;
    config.limits.old_origins_max = 1;
    if config.id == NodeId(2) {
        config.limits.buffer_bytes_max = 2_500;
        config.limits.store_bytes_max = 3_500;
    }
    config.limits.batch_bytes_max = 300;
}

/// The clients of a run.
struct Clients {
    recorder: Recorder,
    sessions: LiteMap<u64, Session>,
    /// Number of requests and pauses so far. It is the time in the history.
    moment: u64,
    values: u64,
    /// Sum of the acknowledged additions to the counter, and of those with an unknown outcome.
    added: (i64, i64),
}

#[derive(Default)]
struct Session {
    name: String,
    token: Option<Bytes>,
    asked: Option<RequestRecord>,
}

struct RequestRecord {
    ticket: Ticket,
    handle: Option<Handle>,
    since: u64,
    units: i64,
}

/// Runs one seed. Panics if a guarantee is violated.
pub fn drive<P: WeakReplica>(seed: u64, total: &mut Totals) {
    let mut rng = Rng::new(seed ^ 0x5EED);
    let founders = 2 + rng.below(2);
    let has_jumps = rng.chance(1, 3);
    let has_changes = rng.chance(1, 2);
    let mut world = World::<P>::new(founders, configure);
    if has_changes {
        world.add(NodeId(founders + 1), true);
        world.start(NodeId(founders + 1));
    }
    let script = faults(seed, founders + u64::from(has_changes), None);
    let mut run = Run::new(&script, world);
    let sessions = (0..SESSIONS).map(|id| (id, Session { name: format!("s{id}"), ..Session::default() }));
    let recorder = Recorder::new(Header::new("kv"));
    let sessions = sessions.collect();
    let mut clients = Clients { recorder, sessions, moment: 0, values: 0, added: (0, 0) };
    let mut changes = 0;
    while run.tick(Duration::from_millis(20)) {
        clients.moment += 1;
        clients.hear(&run.world(), total);
        clients.moment += 1;
        let id = run.any();
        run.at(id, |world, rng| match rng.below(100) {
            0 => world.step(id, Input::Request(Request::Compact)),
            1 if has_jumps => {
                world.set_clock(id, WallTime(TODAY.0 - 5_000_000_000 + rng.below(20_000_000_000)))
            }
            // The last founder requests no changes, so it has not introduced the new member.
            2 if has_changes && id.0 < founders => {
                changes += 1;
                world.ask(id, |ticket| match changes {
                    1 => Request::AddMember { ticket, member: NodeId(founders + 1) },
                    _ => Request::RemoveMember { ticket, member: NodeId(founders) },
                });
            }
            _ => clients.ask(world, rng, id, total),
        });
    }
    total.changes += changes;
    total.crashes += run.counts().crashes;
    clients.rest(&mut run, changes > 0, total);
}

impl Clients {
    fn ask<P: WeakReplica>(&mut self, world: &mut World<P>, rng: &mut Rng, id: NodeId, total: &mut Totals) {
        let number = rng.below(SESSIONS);
        if self.sessions[&number].asked.is_some() {
            return;
        }
        self.values += 1;
        let text = self.values.to_string();
        let value = Bytes::from(text.clone());
        let key = |prefix: &str, of: u64, rng: &mut Rng| Bytes::from(format!("{prefix}{}", rng.below(of)));
        let judged = key("k", 3, rng);
        let judged_text = String::from_utf8_lossy(&judged).into_owned();
        let mut units = 0;
        let mut call = None;
        let mut names = Vec::new();
        let write = match rng.below(20) {
            0..6 => {
                call = Some(Call::put(&judged_text, text.as_str()));
                Some(Write::Put { key: judged, value })
            }
            6..12 => {
                call = Some(Call::get(&judged_text));
                names = vec![Name { kind: Kind::Register, key: judged }];
                None
            }
            12 | 13 => Some(Write::Put { key: key("d", 2, rng), value }),
            14 | 15 => {
                total.deletes += 1;
                Some(Write::Delete { key: key("d", 2, rng) })
            }
            16 => {
                units = rng.below(10) as i64;
                Some(Write::Add { key: "c".into(), units })
            }
            17 => Some(Write::Insert { key: "s".into(), element: key("e", 5, rng) }),
            18 => Some(Write::Remove { key: "s".into(), element: key("e", 5, rng) }),
            _ => {
                let name = Name { kind: Kind::Siblings, key: "r".into() };
                let content = world.network.process(id).map(|process| process.replica().store().read(&name));
                let Some(Content::Siblings(all)) = content else { return };
                let siblings = all.iter().map(|(dot, _)| *dot).collect();
                Some(Write::Replace { key: name.key, siblings, value: Some(value) })
            }
        };
        let session = &self.sessions[&number];
        let token = session.token.clone();
        let moment = Nanos(self.moment);
        let handle = call.map(|call| self.recorder.invoke(moment, &session.name, call));
        let ticket = match write {
            Some(write) => world.ask(id, |ticket| Request::Write { ticket, token, writes: vec![write] }),
            None => world.ask(id, |ticket| Request::Read { ticket, token, names }),
        };
        let asked = RequestRecord { ticket, handle, since: self.moment, units };
        self.sessions.get_mut(&number).expect("it is there").asked = Some(asked);
    }

    fn hear<P: WeakReplica>(&mut self, world: &World<P>, total: &mut Totals) {
        let moment = Nanos(self.moment);
        for (_, session) in &mut self.sessions {
            let Some(asked) = &mut session.asked else { continue };
            let answer = world.answers.get(&asked.ticket);
            let outcome = match answer {
                None if self.moment - asked.since < 120 => continue,
                // Its client gives up, and goes on as somebody else who knows as much.
                None => {
                    self.added.1 += asked.units;
                    session.name.push('\'');
                    session.token = None;
                    Outcome::unknown("no answer")
                }
                Some(Event::Written { token, .. }) => {
                    total.writes += 1;
                    self.added.0 += asked.units;
                    session.token = token.clone();
                    Outcome::Ok(Reply::none())
                }
                Some(Event::Read { token, contents, .. }) => {
                    total.reads += 1;
                    session.token = token.clone();
                    Outcome::Ok(Reply::value(json(&contents[0])))
                }
                Some(Event::Refused { why, .. }) => {
                    total.refused += 1;
                    Outcome::fail(&why.to_string())
                }
                Some(other) => panic!("{other:?} is no answer to this"),
            };
            let asked = session.asked.take().expect("just seen");
            asked
                .handle
                .into_iter()
                .for_each(|handle| self.recorder.complete(moment, handle, outcome.clone()));
        }
    }

    /// Checks the guarantees that hold when all faults have ended.
    fn rest<P: WeakReplica>(mut self, run: &mut Run<'_, World<P>>, has_changed: bool, total: &mut Totals) {
        let ids = run.ids();
        for id in &ids {
            // All wall clocks agree again, although some timestamps may be ahead of them.
            run.at(*id, |world, _| {
                world.set_clock(*id, TODAY);
            });
        }
        run.pass(Duration::from_secs(20));
        self.moment += 200;
        self.hear(&run.world(), total);
        // What was read on the way is no last read: one more write comes after it.
        let status =
            |world: &World<P>, id| world.network.process(id).expect("it is up").replica().status().clone();
        let is_member = |id: &NodeId| status(&run.world(), *id) == ReplicaStatus::Member;
        let members: Vec<NodeId> = ids.into_iter().filter(is_member).collect();
        let mut history = self.recorder;
        if let Some(id) = members.first() {
            let last = history.invoke(Nanos(self.moment), "the last", Call::put("k0", "last"));
            let writes = vec![Write::Put { key: "k0".into(), value: "last".into() }];
            run.at(*id, |world, _| world.ask(*id, |ticket| Request::Write { ticket, token: None, writes }));
            run.pass(Duration::from_secs(5));
            history.complete(Nanos(self.moment + 1), last, Outcome::Ok(Reply::none()));
        }
        let world = run.world();
        world.check_rest();
        self.moment += 2;
        for id in &members {
            let replica = world.network.process(*id).expect("it is up").replica();
            assert_eq!(replica.store().tombstones(), 0, "{id} still has tombstones");
            for key in 0..3 {
                let name = Name { kind: Kind::Register, key: Bytes::from(format!("k{key}")) };
                let read = Call::get(&format!("k{key}")).into_final();
                let handle = history.invoke(Nanos(self.moment), &format!("at {id}"), read);
                let reply = Reply::value(json(&replica.store().read(&name)));
                history.complete(Nanos(self.moment), handle, Outcome::Ok(reply));
            }
        }
        if !has_changed && let Some(id) = members.first() {
            let Some(Content::Sum(sum)) = world.content(*id, Kind::Counter, "c") else { panic!("a sum") };
            let least = self.added.0;
            let most = self.added.0 + self.added.1;
            assert!((least..=most).contains(&sum), "the counter is {sum}, and not from {least} to {most}");
        }
        check::<P>(&history.finish());
    }
}

fn json(content: &Content) -> Value {
    match content {
        Content::Value(Some(bytes)) => Value::from(String::from_utf8_lossy(bytes)),
        Content::Value(None) => Value::Null,
        other => panic!("{other:?} is not judged"),
    }
}

fn check<P: WeakReplica>(history: &History) {
    let models: &[Consistency] = match P::NAME == Causal::NAME {
        true => &[
            Consistency::CausalConvergence,
            Consistency::ReadYourWrites,
            Consistency::MonotonicReads,
            Consistency::MonotonicWrites,
            Consistency::WritesFollowReads,
            Consistency::Eventual,
        ],
        false => &[Consistency::Eventual],
    };
    for model in models {
        let limits = Limits { threads_max: 1, ..Limits::default() };
        let judgement = judge_excerpt(history, Some(Object::Kv), Some(*model), &limits, &mut || false)
            .expect("a history");
        let finding = &judgement.findings[0];
        assert!(finding.answer.is_yes(), "the history is not {model}: {}", finding.explanation);
    }
}
