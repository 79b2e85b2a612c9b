//! A restored cluster calls no participant before its operator has activated them.
//!
//! The drill adds a participant of each kind to a backup, and runs a [`Member`] on the restored spare.

use super::Broken;
use super::spare::Spare;
use crate::cluster::node::record;
use crate::cluster::root;
use crate::workloads::http::{Answer, Request};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::mem::take;
use std::time::Duration;
use synod_keyspaces::Command;
use synod_protocols::log::Member as LogMember;
use synod_protocols::{NodeId, Rng, Time};
use synod_replica::clock::{Clock, TOLERANCE};
use synod_replica::identity::{Admission, MemberRecord};
use synod_replica::metadata::Metadata;
use synod_replica::{ClusterId, StateMachine};
use synod_service::Machine;
use synod_service::member::transactions::ParticipantEffect;
use synod_service::member::{
    self, Config, ConnectionId, Effect, Environment, Input, Member, Outbox, Output, TaskId,
};

/// Number of turns in each phase. Together they take longer than the pause between two sweeps.
const TURNS: u32 = 60;
const TURN: Duration = Duration::from_millis(50);

/// Returns the name, the registration and a piece of work of each participant.
fn participants() -> [(&'static str, Value, Value); 3] {
    let found = json!({"cluster": "1099511627776", "id": "100"});
    let remote =
        json!({"kind": "cluster", "endpoints": ["http://far:2379"], "keyspace": "k", "found": found});
    let service = json!({"kind": "http", "url": "http://shop", "two-phase": true});
    [
        ("drill-database", json!({"kind": "postgres", "url": "postgres://db/shop"}), json!([])),
        ("drill-service", service, json!([])),
        ("drill-remote", remote, json!([{"put": {"key": "a", "value": "1"}}])),
    ]
}

/// Registers the participants in the state of a backup, as its last entries.
pub(super) fn register(machine: &mut Machine, metadata: &mut Metadata) -> Result<(), Broken> {
    for (name, registration, _) in participants() {
        let command =
            Command::Register { name: name.to_owned(), description: registration.to_string().into() };
        metadata.applied = metadata.applied.next();
        machine.apply(metadata.applied, metadata.time, command.to_log())?;
    }
    Ok(())
}

/// Tries to use each participant, before and after the activation.
pub(super) fn check(spare: Spare, cluster: ClusterId, wall: Duration) -> Result<(), Broken> {
    let mut clock = Clock::default();
    clock.read(spare.now, wall, TOLERANCE);
    let member = Member::new(Config::new(cluster, synod_service::backup::FIRST_MEMBER));
    let mut drill = Drill { spare, member, alone: Alone { clock, rng: Rng::new(cluster.0) }, calls: 0 };
    let transactions = participants().map(|(participant, _, work)| {
        Request::post("/v1/transactions", &json!({"branches": [{"participant": participant, "work": work}]}))
    });

    let (called, answers) = drill.run(&transactions);
    if !called.is_empty() {
        return Err(format!("a restored cluster calls its participants: {called:?}").into());
    }
    let is_explained = |answer: &&Answer| format!("{answer:?}").contains("synod participant activate");
    if answers.iter().filter(is_explained).count() != transactions.len() {
        return Err(format!("a restored cluster answers transactions with {answers:?}").into());
    }

    let (mut called, _) = drill.run(&[Request::new("POST", "/v1/activate-participants")]);
    called.extend(drill.run(&transactions).0);
    match called == ["cluster", "database", "service", "sweep"].into() {
        true => Ok(()),
        false => Err(format!("an activated cluster calls only {called:?}").into()),
    }
}

struct Drill {
    spare: Spare,
    member: Member,
    alone: Alone,
    calls: u64,
}

impl Drill {
    /// Sends requests, and lets time pass. Returns the kinds of outgoing calls, and the answers.
    fn run(&mut self, requests: &[Request]) -> (BTreeSet<&'static str>, Vec<Answer>) {
        for request in requests {
            self.calls += 1;
            let request = member::Request::Http(Box::new(request.decoded()));
            self.member.step(Input::Call { id: TaskId(self.calls), caller: root(), request });
        }

        let mut called = BTreeSet::new();
        let mut answers = Vec::new();
        let mut out = Outbox::default();
        for _ in 0..TURNS {
            let now = self.spare.now;
            self.member.run(now, self.spare.replica_mut(), &mut self.alone, &mut out);
            for (_, _, effect) in take(&mut out.effects) {
                match effect {
                    Effect::Participant(effect) => called.extend(kind_of(&effect)),
                    Effect::Read(step) => self.member.step(Input::Completed(step.run())),
                    _ => {}
                }
            }
            for reply in self.spare.serve(take(&mut out.requests), TURN) {
                self.member.step(Input::Reply(reply));
            }
            for (_, output) in take(&mut out.outputs) {
                if let Output::End(result) = output {
                    answers.push(Answer::of(result));
                }
            }
        }
        (called, answers)
    }
}

fn kind_of(effect: &ParticipantEffect) -> Option<&'static str> {
    match effect {
        ParticipantEffect::Disconnect => None,
        ParticipantEffect::SendToCluster(..) => Some("cluster"),
        ParticipantEffect::SendToDatabase(..) => Some("database"),
        ParticipantEffect::Sweep => Some("sweep"),
        _ => Some("service"),
    }
}

/// The environment of a member without peers.
struct Alone {
    clock: Clock,
    rng: Rng,
}

impl Environment for Alone {
    fn random(&mut self) -> u64 {
        self.rng.next()
    }

    fn wall_clock(&self) -> Clock {
        self.clock
    }

    fn unchecked_clocks(&self) -> (Time, Duration) {
        (Time::ZERO, self.clock.time(Time::ZERO))
    }

    fn record(&self, member: &LogMember) -> Option<MemberRecord> {
        Some(record(member.id, Admission::Address))
    }

    fn client_address(&self, _: NodeId) -> Option<String> {
        Some("spare:2379".to_owned())
    }

    fn is_connected(&self, _: NodeId) -> bool {
        true
    }

    fn redact_database_url(&self, url: &str) -> String {
        url.to_owned()
    }

    fn has_room(&self, _: ConnectionId, _: usize) -> bool {
        true
    }

    fn reserve(&mut self, _: ConnectionId, _: TaskId, _: usize) {}
}
