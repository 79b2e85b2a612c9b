//! Histories of a store that was paused: many clients gave up, and their writes took effect afterwards.

use crate::common::Random;
use serde_json::{Map, Value, json};
use synod_check::history::{Call, Handle, Header, History, Nanos, Outcome, Recorder, Reply};
use synod_check::linearizable::{Limits, Verdict, check, verify};
use synod_check::model::{Etcd, EtcdState, Held, Model};

/// Parameters of a simulated run.
#[derive(Clone, Copy, Debug)]
struct Run {
    seed: u64,
    clients: usize,
    keys: u64,
    pauses: usize,
    /// Share of the clients that give up during a pause, in percent.
    impatient: u64,
    /// True if reads return the revisions and the version of a key.
    versions: bool,
    /// True if values repeat, and if transactions have many forms. Otherwise the calls are those of the
    /// workload `revisions` of `synod test`.
    varied: bool,
}

struct Store {
    run: Run,
    random: Random,
    model: Etcd,
    state: EtcdState,
    written: u64,
}

impl Store {
    fn key(&mut self) -> String {
        format!("k{}", self.random.below(self.run.keys))
    }

    fn value(&mut self) -> u64 {
        self.written += 1;
        if self.run.varied { self.random.below(4) } else { self.written }
    }

    /// Returns a random call of a client that has seen these values.
    fn call(&mut self, seen: &Map<String, Value>) -> Call {
        let key = self.key();
        let other = self.key();
        let expect = seen.get(&key).cloned().unwrap_or_default();
        let with = |call: Call, more: Value| Call { more: more.as_object().cloned().unwrap(), ..call };
        match self.random.below(100) {
            0..10 => with(Call { key: Some("k0".into()), ..Call::new("range") }, json!({"end": "k7"})),
            10..45 if self.run.varied && key != other => {
                let compare: Vec<Value> = (0..self.random.below(3)).map(|_| self.comparison()).collect();
                let then = self.branch(&key, &other);
                let otherwise = self.branch(&other, &key);
                with(Call::new("txn"), json!({"compare": compare, "then": then, "else": otherwise}))
            }
            10..20 if key != other => {
                let (target, operand) =
                    if expect.is_null() { ("create", json!(0)) } else { ("value", expect) };
                let then = json!([["put", key, self.value()], ["put", other, self.value()]]);
                let otherwise = json!([["get", key], ["get", other]]);
                let compare = json!([[key, target, "=", operand]]);
                with(Call::new("txn"), json!({"compare": compare, "then": then, "else": otherwise}))
            }
            10..45 => Call::get(&key),
            45..75 => Call::put(&key, self.value()),
            75..80 => Call::delete(&key),
            _ => Call::cas(&key, expect, self.value()),
        }
    }

    fn comparison(&mut self) -> Value {
        let target = ["value", "create", "mod", "version"][self.random.below(4) as usize];
        let relations = if target == "value" { 2 } else { 4 };
        let relation = ["=", "!=", "<", ">"][self.random.below(relations) as usize];
        json!([self.key(), target, relation, self.random.below(3)])
    }

    fn branch(&mut self, key: &str, other: &str) -> Value {
        match self.random.below(6) {
            0 => json!([]),
            1 => json!([["get", key], ["delete", key], ["get", key]]),
            2 => json!([["put", key, self.value()], ["delete", other], ["get", key]]),
            3 => json!([["get", other], ["put", key, self.value()], ["put", other, self.value()]]),
            4 => json!([["delete", key], ["delete", other]]),
            _ => json!([["get", key], ["get", other]]),
        }
    }

    fn shown(&self, held: &Held) -> Map<String, Value> {
        let versions = json!({"create": held.create, "mod": held.modified, "version": held.version});
        let mut shown = versions.as_object().cloned().filter(|_| self.run.versions).unwrap_or_default();
        shown.insert("value".into(), held.value.clone());
        shown
    }

    /// Executes a call.
    fn execute(&mut self, call: &Call) -> Reply {
        let (op, _) = self.model.decode(call, None).expect("a call");
        let after = self.model.step(&self.state, &op, None).expect("any call is possible");
        let held = call.key.as_deref().and_then(|key| self.state.keys.get(key));
        let mut reply = match &*call.op {
            "get" => {
                let mut more = held.map(|held| self.shown(held)).unwrap_or_default();
                Reply { value: Some(more.remove("value").unwrap_or_default()), more }
            }
            "range" => {
                let item = |(key, held): (&String, &Held)| {
                    Value::Object(self.shown(held).into_iter().chain([("key".into(), json!(key))]).collect())
                };
                Reply::value(self.state.keys.range(.."k7".to_owned()).map(item).collect::<Vec<Value>>())
            }
            "txn" => {
                let (_, message) = self.model.decode(call, Some(&Reply::value(true))).expect("an answer");
                let held = self.model.allows(&self.state, &op, message.as_ref());
                let branch = call.more[if held { "then" } else { "else" }].as_array().expect("a branch");
                let mut now = self.state.keys.clone();
                let results =
                    branch.iter().map(|op| match (op[0].as_str(), op[1].as_str().expect("a key")) {
                        (Some("get"), key) => now.get(key).map(|held| self.shown(held)).into(),
                        (Some("delete"), key) => now.remove(key).is_some().into(),
                        (_, key) => {
                            now.insert(key.into(), after.keys[key].clone());
                            Value::Null
                        }
                    });
                let more = [("results".to_owned(), results.collect())].into_iter().collect();
                Reply { value: Some(held.into()), more }
            }
            _ => Reply::value(after.revision > self.state.revision),
        };
        reply.more.insert("revision".into(), after.revision.into());
        self.state = after;
        reply
    }
}

/// Simulates a run. Each client always has one request in progress.
fn history(run: Run) -> History {
    let model = Etcd::of(&Recorder::new(Header::new("etcd")).finish());
    let mut store = Store { run, random: Random(run.seed), state: model.init(), model, written: 0 };
    let mut recorder = Recorder::new(Header::new("etcd"));
    let mut seen = vec![Map::new(); run.clients];
    // Requests that the server has received, with the handle if the client still waits.
    let mut queue: Vec<(usize, Call, Option<Handle>)> = Vec::new();
    let mut idle: Vec<usize> = (0..run.clients).collect();
    let mut time: u64 = 0;
    let period = 20 * run.clients;
    for step in 1..period * (run.pauses + 1) {
        time += 1;
        for client in std::mem::take(&mut idle) {
            let call = store.call(&seen[client]);
            let handle = recorder.invoke(Nanos(time), &format!("c{client}"), call.clone());
            queue.push((client, call, Some(handle)));
        }
        if step % period == 0 {
            for (client, _, handle) in &mut queue {
                if let Some(handle) = handle.take_if(|_| store.random.below(100) < run.impatient) {
                    recorder.complete(Nanos(time), handle, Outcome::unknown("timeout"));
                    idle.push(*client);
                }
            }
            // The server executes the waiting requests in any order, and has lost a few.
            for last in 1..queue.len() {
                queue.swap(last, store.random.below(last as u64 + 1) as usize);
            }
            queue.retain(|(.., handle)| handle.is_some() || !store.random.one_in(20));
            continue;
        }
        let (client, call, handle) = queue.remove(0);
        let reply = store.execute(&call);
        let Some(handle) = handle else { continue };
        if let ("get", Some(key), Some(value)) = (&*call.op, &call.key, &reply.value) {
            seen[client].insert(key.to_string(), value.clone());
        }
        recorder.complete(Nanos(time), handle, Outcome::Ok(reply));
        idle.push(client);
    }
    recorder.finish()
}

/// Returns the verdict on a history. The general search gets too little room to reach one.
fn verdict(history: &History) -> Verdict {
    let limits = Limits { configurations_max: 1, minimise_configurations_max: 1, ..Limits::default() };
    check(&Etcd::of(history), history, &limits, &mut || false).expect("a history of etcd").verdict
}

/// Asserts that the replay finds an order for each seed. `SYNOD_SEED` and `SYNOD_SEEDS` select other seeds.
fn assert_decided(run: Run, seeds: u64) {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let first = number("SYNOD_SEED").unwrap_or(0);
    for seed in first..first + number("SYNOD_SEEDS").unwrap_or(seeds) {
        let run = Run { seed, ..run };
        let history = history(run);
        let replay = format!("{run:?}; SYNOD_SEED={seed} SYNOD_SEEDS=1 cargo test -p synod-check paused::");
        match verdict(&history) {
            Verdict::Yes(witness) => verify(&Etcd::of(&history), &history, &witness).expect(&replay),
            Verdict::No(no) => panic!("{replay}\n{}", no.explanation),
            Verdict::Unknown(_) => panic!("no verdict: {replay}"),
        }
    }
}

const PROBE: Run =
    Run { seed: 0, clients: 40, keys: 8, pauses: 1, impatient: 100, versions: true, varied: false };

#[test]
fn the_writes_of_forty_clients_that_gave_up_are_put_in_order() {
    assert_decided(PROBE, 50);
    assert_decided(Run { impatient: 70, ..PROBE }, 20);
    assert_decided(Run { versions: false, ..PROBE }, 20);
}

/// Five writes can create a key, and only the last gap shows that one of them had to come first.
#[test]
fn restarts_try_each_candidate_first() {
    let verdict = verdict(&history(Run { seed: 208_230_973, ..PROBE }));
    assert!(verdict.is_yes(), "{verdict}");
}

#[test]
fn later_pauses_may_use_the_writes_that_earlier_ones_left() {
    assert_decided(Run { pauses: 10, impatient: 90, ..PROBE }, 2);
}

#[test]
fn the_lookahead_rejects_no_correct_choice_among_varied_transactions() {
    for versions in [true, false] {
        assert_decided(
            Run { clients: 6, keys: 3, pauses: 3, impatient: 70, versions, varied: true, seed: 0 },
            150,
        );
    }
}

#[test]
fn a_wrong_read_after_a_pause_is_found() {
    for (seed, field) in (0..10).zip(["value", "version"].into_iter().cycle()) {
        let mut history = history(Run { seed, ..PROBE });
        let reads = history.operations.iter_mut().filter_map(|operation| match &mut operation.outcome {
            Outcome::Ok(reply) => Some(reply).filter(|reply| reply.more.contains_key("version")),
            _ => None,
        });
        let reply = reads.last().expect("a read of a key that exists");
        match field {
            "value" => reply.value = Some(0.into()),
            _ => reply.more["version"] = json!(reply.more["version"].as_i64().expect("a number") + 1),
        }
        let verdict = verdict(&history);
        assert!(verdict.is_no(), "seed {seed}, wrong {field}: {verdict}");
    }
}

#[test]
fn a_header_with_an_impossible_revision_is_refused() {
    for revision in [-1, i64::MAX] {
        let mut history = history(Run { clients: 2, ..PROBE });
        history.header.more.insert("revision".into(), revision.into());
        let error = check(&Etcd::of(&history), &history, &Limits::default(), &mut || false).unwrap_err();
        assert!(error.to_string().contains("from 0 to 2^62"), "{error}");
    }
}
