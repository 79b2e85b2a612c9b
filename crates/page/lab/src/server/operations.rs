//! Operation histories of a live cluster's keyspaces for the checker, recorded from the `op` events of the
//! members. There is one history of registers per keyspace.
//!
//! A "no" must never be caused by missing events, so the recorder assumes the best about everything that it
//! did not see:
//!
//! - If a value was read but no write of it was seen, the history gets a write of unknown outcome by the
//!   client `not seen`, and a delete.
//! - Sessions are inferred from tokens. If a token is used twice, the second use starts a new session. A
//!   request without a token belongs to no known session. Neither does one at the eventual level, which
//!   promises a session nothing.
//! - Final agreement of reads (eventual consistency) is not checked, because the history has no end.
//! - If members report missing events, the history starts again. A keyspace changed by transactions is not
//!   checked.

use litemap::LiteMap;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use synod_check::history::{Call, Header, History, Nanos, Outcome, Recorder, Reply};

/// Maximum number of operations kept per keyspace; the oldest are dropped first.
pub const OPERATIONS_KEPT_MAX: usize = 600;
/// Maximum number of keyspaces; the oldest are dropped first.
const KEYSPACES_MAX: usize = 64;
/// Maximum number of session tokens kept per keyspace.
const TOKENS_MAX: usize = 4 * OPERATIONS_KEPT_MAX;
/// Consistency levels, strongest first.
const LEVELS: [&str; 4] = ["linearizable", "sequential", "causal", "eventual"];
/// Client name for writes that were not seen.
const NOT_SEEN: &str = "not seen";

/// Histories of all keyspaces.
#[derive(Debug, Default)]
pub(crate) struct Operations {
    spaces: LiteMap<u64, Keyspace>,
}

/// Recorded operations of one keyspace.
#[derive(Debug, Default)]
struct Keyspace {
    name: String,
    model: String,
    operations: VecDeque<Operation>,
    /// Number of the first operation that is kept.
    first: u64,
    /// Pending operations, by member and the member's operation number.
    open: HashMap<(String, u64), u64>,
    /// Session of each token.
    sessions: HashMap<String, u64>,
    sessions_begun: u64,
    /// Number of events so far.
    version: u64,
    /// True if transactions have changed the keyspace, so that it cannot be checked.
    is_blind: bool,
    /// Reason why the history does not start with the keyspace; `None` if it does.
    restart_reason: Option<String>,
}

#[derive(Debug)]
struct Operation {
    node: String,
    call: Call,
    is_weaker: bool,
    session: Option<u64>,
    /// Token in the request.
    shows: Option<String>,
    /// Session that continues with the token in the answer, even if the operation itself does not count for
    /// it.
    continues: Option<u64>,
    begun: u64,
    ended: Option<(u64, Outcome)>,
}

/// An `op` event of a member, with the fields used here.
#[derive(Debug, Deserialize)]
struct OperationEvent {
    t: u64,
    phase: String,
    node: String,
    o: u64,
    f: Option<String>,
    kind: Option<String>,
    space: Option<String>,
    id: Option<u64>,
    model: Option<String>,
    level: Option<String>,
    key: Option<Value>,
    #[serde(default)]
    value: Value,
    #[serde(rename = "if", default, deserialize_with = "even_null")]
    condition: Option<Value>,
    session: Option<String>,
    error: Option<String>,
}

/// Distinguishes `null` from a missing field.
fn even_null<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(input).map(Some)
}

/// History of a keyspace, with its consistency model.
#[derive(Debug)]
pub(crate) struct KeyspaceHistory {
    pub(crate) name: String,
    pub(crate) model: String,
    pub(crate) version: u64,
    /// Reason why the history does not start with the keyspace; `None` if it does.
    pub(crate) restart_reason: Option<String>,
    /// True if transactions have changed the keyspace, so that it cannot be checked.
    pub(crate) is_blind: bool,
    pub(crate) history: History,
    /// Reads at a weaker level than the keyspace's, as ascending indices in the history.
    pub(crate) weaker: Vec<usize>,
}

impl Operations {
    /// Processes an event of the live stream. Most are ignored.
    pub(crate) fn take(&mut self, event: &str) {
        if event.contains("\"k\":\"op\"") {
            // `op` events in another format come from other sources, such as simulated clients.
            if let Ok(report) = serde_json::from_str::<OperationEvent>(event) {
                self.on_operation(report);
            }
        } else if event.contains("\"k\":\"hole\"") {
            let event: Value = serde_json::from_str(event).unwrap_or_default();
            match event["id"].as_u64() {
                Some(id) => self.spaces.entry(id).or_default().go_blind(),
                None => self.hole(event["text"].as_str().unwrap_or("events are missing")),
            }
        }
    }

    /// Restarts all histories, because events are missing.
    pub(crate) fn hole(&mut self, why: &str) {
        self.spaces.iter_mut().for_each(|(_, space)| space.restart(why));
    }

    fn on_operation(&mut self, report: OperationEvent) {
        if report.phase != "invoke" {
            let key = (report.node.clone(), report.o);
            if let Some((_, space)) = self.spaces.iter_mut().find(|(_, space)| space.open.contains_key(&key))
            {
                space.ends(&key, report);
            }
            return;
        }
        let (Some(id), Some(name), Some(model)) = (report.id, report.space.clone(), report.model.clone())
        else {
            return;
        };
        let key = (report.node.clone(), report.o);
        // A restarted member numbers its operations from the start. The outcome of the earlier operation will
        // never be known.
        for (_, space) in &mut self.spaces {
            space.open.remove(&key);
        }
        let space = self.spaces.entry(id).or_default();
        (space.name, space.model) = (name, model);
        space.begins(key, &report);
        if self.spaces.len() > KEYSPACES_MAX
            && let Some(oldest) = self.spaces.keys().next().copied()
        {
            self.spaces.remove(&oldest);
        }
    }

    /// Lists the known keyspaces, latest first: name, model, number of operations, and true if they cannot be
    /// checked.
    pub(crate) fn list(&self) -> Value {
        let of = |space: &Keyspace| json!({"name": space.name, "model": space.model, "operations": space.operations.len(), "blind": space.is_blind});
        self.spaces.values().rev().filter(|space| !space.name.is_empty()).map(of).collect()
    }

    /// Returns the history of the latest keyspace with this name.
    pub(crate) fn kept(&self, name: &str) -> Option<KeyspaceHistory> {
        self.spaces.values().rev().find(|space| space.name == name).map(Keyspace::kept)
    }
}

impl Keyspace {
    fn restart(&mut self, why: &str) {
        self.first += self.operations.len() as u64;
        self.operations.clear();
        self.open.clear();
        self.sessions.clear();
        self.version += 1;
        self.restart_reason = Some(why.to_owned());
    }

    fn go_blind(&mut self) {
        self.restart("a transaction");
        self.is_blind = true;
    }

    fn begins(&mut self, key: (String, u64), report: &OperationEvent) {
        self.version += 1;
        if self.is_blind || report.kind.as_deref() != Some("register") {
            return;
        }
        let Some(call) = call(report) else { return };
        let level = report.level.as_deref().unwrap_or(&self.model);
        let place = |level: &str| LEVELS.iter().position(|known| *known == level);
        let is_weaker = &*call.op == "get" && place(level) > place(&self.model);
        // The first request that uses a token continues its session.
        let continues = report.session.as_ref().and_then(|token| self.sessions.remove(token));
        let session = if level == "eventual" || report.session.is_none() && self.model == "eventual" {
            None
        } else {
            Some(continues.unwrap_or_else(|| self.new_session()))
        };
        self.open.insert(key.clone(), self.first + self.operations.len() as u64);
        self.operations.push_back(Operation {
            node: key.0,
            call,
            is_weaker,
            session,
            shows: report.session.clone(),
            continues: session.or(continues),
            begun: report.t,
            ended: None,
        });
        while self.operations.len() > OPERATIONS_KEPT_MAX {
            self.operations.pop_front();
            self.first += 1;
            self.restart_reason = Some(format!("only the last {OPERATIONS_KEPT_MAX} operations are stored"));
        }
        let first = self.first;
        self.open.retain(|_, number| *number >= first);
    }

    fn ends(&mut self, key: &(String, u64), report: OperationEvent) {
        self.version += 1;
        let Some(number) = self.open.remove(key) else { return };
        let Some(operation) = self.operations.get_mut((number - self.first) as usize) else { return };
        let is_read = &*operation.call.op == "get";
        let error = report.error.unwrap_or_default();
        let outcome = match report.phase.as_str() {
            "ok" if is_read => Outcome::Ok(Reply::value(report.value)),
            "ok" if &*operation.call.op == "cas" => Outcome::Ok(Reply::value(true)),
            "ok" => Outcome::Ok(Reply::none()),
            "fail" if &*operation.call.op == "cas" && error == "precondition" => {
                Outcome::Ok(Reply::value(false))
            }
            "fail" => Outcome::fail(&error),
            _ => Outcome::unknown(&error),
        };
        // After a refusal the session continues with its old token. After an unknown outcome it does not,
        // because the session has not seen the operation's possible effect. A later request with the old
        // token starts a new session.
        let has_failed = matches!(outcome, Outcome::Fail { .. });
        let token = report.session.or_else(|| operation.shows.clone().filter(|_| has_failed));
        operation.ended = Some((report.t, outcome));
        let continues = operation.continues;
        let Some(token) = token else { return };
        let session = continues.unwrap_or_else(|| self.new_session());
        if self.sessions.len() >= TOKENS_MAX {
            self.sessions.clear();
        }
        self.sessions.insert(token, session);
    }

    fn new_session(&mut self) -> u64 {
        self.sessions_begun += 1;
        self.sessions_begun
    }

    fn kept(&self) -> KeyspaceHistory {
        let mut recorder = Recorder::new(Header {
            source: Some("synod lab".into()),
            about: Some(format!("keyspace {}, {}", self.name, self.model)),
            ..Header::new("kv")
        });
        let mut names = Vec::new();
        let start = self.operations.iter().map(|operation| operation.begun).min().unwrap_or_default();
        for call in self.unseen() {
            drop(recorder.invoke(Nanos(start), NOT_SEEN, call));
            names.push(format!("{NOT_SEEN} {}", names.len()));
        }
        // Events of different members are not ordered by time. At equal times invocations come first, which
        // claims fewer ordering constraints.
        let mut moments: Vec<(u64, bool, usize)> = Vec::new();
        for (index, operation) in self.operations.iter().enumerate() {
            moments.push((operation.begun, false, index));
            moments.extend(operation.ended.as_ref().map(|(t, _)| (*t, true, index)));
        }
        moments.sort_unstable();
        let mut asked: HashMap<u64, usize> = HashMap::new();
        for session in self.operations.iter().filter_map(|operation| operation.session) {
            *asked.entry(session).or_default() += 1;
        }
        let mut handles = HashMap::new();
        let mut weaker = Vec::new();
        for (t, is_end, index) in moments {
            let operation = &self.operations[index];
            if is_end {
                if let (Some(handle), Some((_, outcome))) = (handles.remove(&index), &operation.ended) {
                    recorder.complete(Nanos(t), handle, outcome.clone());
                }
                continue;
            }
            if operation.is_weaker {
                weaker.push(names.len());
            }
            // Sessions with a single operation are displayed together.
            let (client, name) = match operation.session {
                Some(session) if asked[&session] > 1 => {
                    (format!("session {session}"), format!("session {session}"))
                }
                _ => ("a stranger".to_owned(), format!("stranger {index}")),
            };
            names.push(name);
            handles.insert(
                index,
                recorder.invoke_on(Nanos(t), &client, &operation.node, operation.call.clone()),
            );
        }
        let mut history = recorder.finish();
        for (operation, name) in history.operations.iter_mut().zip(names) {
            operation.session = Some(name.into());
        }
        KeyspaceHistory {
            name: self.name.clone(),
            model: self.model.clone(),
            version: self.version,
            restart_reason: self.restart_reason.clone(),
            is_blind: self.is_blind,
            history,
            weaker,
        }
    }

    /// Writes that must have happened although no event shows them.
    fn unseen(&self) -> Vec<Call> {
        let has_failed = |operation: &Operation| matches!(operation.ended, Some((_, Outcome::Fail { .. })));
        let written: HashSet<(&str, String)> = (self.operations.iter())
            .filter(|operation| !has_failed(operation))
            .filter_map(|operation| {
                Some((operation.call.key.as_deref()?, operation.call.value.as_ref()?.to_string()))
            })
            .collect();
        let mut unseen = BTreeMap::new();
        for operation in &self.operations {
            let Some((_, Outcome::Ok(Reply { value: Some(value), .. }))) = &operation.ended else { continue };
            let Some(key) = operation.call.key.as_deref() else { continue };
            let text = value.to_string();
            if &*operation.call.op == "get" && !value.is_null() && !written.contains(&(key, text.clone())) {
                unseen.insert((key, text), value.clone());
            }
        }
        let mut keys: Vec<&str> = unseen.keys().map(|(key, _)| *key).collect();
        keys.dedup();
        let puts = unseen.iter().map(|((key, _), value)| Call::put(key, value.clone()));
        puts.chain(keys.into_iter().map(Call::delete)).collect()
    }
}

/// Converts an invocation to the checker's format. `None` for other operations.
fn call(report: &OperationEvent) -> Option<Call> {
    // A key that is not text is used in its JSON form.
    let key = report.key.as_ref().map(|key| key.as_str().map_or_else(|| key.to_string(), str::to_owned))?;
    match (report.f.as_deref()?, &report.condition) {
        ("get", _) => Some(Call::get(&key)),
        ("put", None) => Some(Call::put(&key, report.value.clone())),
        ("put", Some(expected)) => Some(Call::cas(&key, expected.clone(), report.value.clone())),
        ("delete", _) => Some(Call::delete(&key)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_check::judge::{Consistency, judge_excerpt};
    use synod_check::linearizable::Limits;

    /// Builds operations of one keyspace, sequential by default.
    struct Script {
        operations: Operations,
        model: &'static str,
        t: u64,
        number: u64,
    }

    impl Script {
        fn new(model: &'static str) -> Script {
            Script { operations: Operations::default(), model, t: 0, number: 0 }
        }

        fn begin(&mut self, node: &str, mut asks: Value) -> u64 {
            (self.t, self.number) = (self.t + 10, self.number + 1);
            let common = json!({"k": "op", "phase": "invoke", "t": self.t, "node": node, "c": node, "o": self.number,
                "space": "feed", "id": 7, "model": self.model, "kind": "register"});
            for (field, value) in common.as_object().expect("an object") {
                asks[field] = value.clone();
            }
            self.operations.take(&asks.to_string());
            self.number
        }

        fn end(&mut self, node: &str, number: u64, phase: &str, mut fields: Value) {
            self.t += 10;
            for (field, value) in
                [("k", json!("op")), ("phase", json!(phase)), ("t", json!(self.t)), ("o", json!(number))]
            {
                fields[field] = value;
            }
            fields["node"] = node.into();
            self.operations.take(&fields.to_string());
        }

        /// Writes with one token and receives another.
        fn put(&mut self, node: &str, value: &str, shows: Option<&str>, gets: Option<&str>) {
            let number = self.begin(node, json!({"f": "put", "key": "x", "value": value, "session": shows}));
            self.end(node, number, "ok", json!({"session": gets}));
        }

        fn get(&mut self, node: &str, value: Option<&str>, shows: Option<&str>, gets: Option<&str>) {
            self.get_at(self.model, node, value, shows, gets);
        }

        fn get_at(
            &mut self,
            level: &str,
            node: &str,
            value: Option<&str>,
            shows: Option<&str>,
            gets: Option<&str>,
        ) {
            let number = self.begin(node, json!({"f": "get", "key": "x", "session": shows, "level": level}));
            self.end(node, number, "ok", json!({"value": value, "session": gets}));
        }

        fn verdict(&self, model: &str) -> String {
            let kept = self.operations.kept("feed").expect("a history");
            let model = Consistency::named(model);
            let judgement = judge_excerpt(&kept.history, None, model, &Limits::default(), &mut || false);
            let findings = judgement.expect("judged").findings;
            match findings[0].answer {
                synod_check::answer::Answer::Yes(_) => "yes".into(),
                synod_check::answer::Answer::No(_) => "no".into(),
                synod_check::answer::Answer::Unknown(ref why) => why.clone(),
            }
        }
    }

    #[test]
    fn only_a_stale_read_in_a_session_violates_causality() {
        let mut script = Script::new("causal");
        script.put("n1", "1", None, Some("a"));
        script.put("n1", "2", Some("a"), Some("b"));
        script.get("n3", Some("1"), None, Some("c"));
        assert_eq!((&*script.verdict("linearizable"), &*script.verdict("causal")), ("no", "yes"));
        script.get("n3", Some("1"), Some("b"), Some("d"));
        assert_eq!(script.verdict("causal"), "no");
    }

    #[test]
    fn a_session_keeps_its_token_after_a_refusal() {
        let mut script = Script::new("causal");
        script.put("n1", "1", None, Some("a"));
        let refused = script.begin("n3", json!({"f": "get", "key": "x", "session": "a"}));
        script.end("n3", refused, "fail", json!({"error": "behind"}));
        script.get("n3", None, Some("a"), Some("b"));
        assert_eq!(script.verdict("causal"), "no", "the session had written it");
    }

    #[test]
    fn a_token_used_twice_continues_as_two_sessions() {
        let mut script = Script::new("causal");
        script.put("n1", "1", None, Some("a"));
        script.put("n1", "2", Some("a"), Some("b"));
        // This session has not seen 2: that was another one with the same token.
        script.get("n2", Some("1"), Some("a"), Some("a2"));
        assert_eq!(script.verdict("causal"), "yes");
        assert_eq!(script.verdict("linearizable"), "no");
    }

    #[test]
    fn reads_at_a_weaker_level_are_marked_and_violate_nothing() {
        let mut script = Script::new("causal");
        script.put("n1", "1", None, Some("a"));
        script.put("n1", "2", Some("a"), Some("b"));
        script.get_at("eventual", "n3", Some("1"), Some("b"), Some("b"));
        assert_eq!(script.verdict("causal"), "yes", "the session was promised nothing");
        script.get("n1", Some("2"), Some("b"), Some("c"));
        let kept = script.operations.kept("feed").expect("a history");
        assert_eq!(kept.weaker.len(), 1);
        let operations = &kept.history.operations;
        assert_eq!(operations[*kept.weaker.first().expect("one")].node.as_deref(), Some("n3"));
        let last = operations.last().expect("the last");
        assert_eq!(&*last.client, "session 1", "the session goes on past it");
    }

    #[test]
    fn a_value_from_before_the_recording_can_be_read_only_until_it_is_overwritten() {
        let mut script = Script::new("linearizable");
        script.get("n1", Some("old"), None, None);
        script.put("n1", "1", None, None);
        assert_eq!((&*script.verdict("linearizable"), &*script.verdict("eventual")), ("yes", "yes"));
        script.get("n2", Some("old"), None, None);
        assert_eq!(script.verdict("linearizable"), "no", "it was read before, so it cannot come again");
    }

    #[test]
    fn an_unanswered_write_may_have_taken_effect_and_a_refused_one_has_not() {
        let mut script = Script::new("linearizable");
        script.begin("n1", json!({"f": "put", "key": "x", "value": "1"}));
        script.get("n2", Some("1"), None, None);
        assert_eq!(script.verdict("linearizable"), "yes");
        let refused = script.begin("n1", json!({"f": "put", "key": "x", "value": "2"}));
        script.end("n1", refused, "fail", json!({"error": "no-leader"}));
        let report = script.begin("n1", json!({"f": "put", "key": "x", "value": "3", "if": null}));
        script.end("n1", report, "fail", json!({"error": "precondition"}));
        script.get("n2", Some("1"), None, None);
        assert_eq!(script.verdict("linearizable"), "yes");
        let wrong = script.begin("n1", json!({"f": "put", "key": "x", "value": "4", "if": null}));
        script.end("n1", wrong, "ok", json!({}));
        assert_eq!(script.verdict("linearizable"), "no", "the key was there");
    }

    #[test]
    fn different_reads_do_not_violate_eventual_consistency_while_updates_may_arrive() {
        let mut script = Script::new("eventual");
        script.put("n1", "1", None, None);
        script.get("n1", Some("1"), None, None);
        script.get("n3", None, None, None);
        assert_eq!((&*script.verdict("eventual"), &*script.verdict("linearizable")), ("yes", "no"));
    }

    #[test]
    fn late_events_are_sorted_and_a_gap_restarts_the_history() {
        let mut script = Script::new("linearizable");
        let late = script.begin("n1", json!({"f": "put", "key": "x", "value": "1"}));
        let t = script.t;
        script.get("n2", None, None, None);
        // It had ended before the read started, but is reported later.
        script
            .operations
            .take(&json!({"k": "op", "phase": "ok", "t": t + 1, "node": "n1", "o": late}).to_string());
        assert_eq!(script.verdict("linearizable"), "no");
        script.operations.take(r#"{"k":"hole","n":"n1","id":null,"text":"too many"}"#);
        script.get("n2", None, None, None);
        assert_eq!(script.verdict("linearizable"), "yes");
        assert_eq!(script.operations.kept("feed").expect("kept").restart_reason.as_deref(), Some("too many"));
        script.operations.take(r#"{"k":"hole","n":"n1","id":7,"text":"transactions"}"#);
        script.put("n1", "1", None, None);
        let kept = script.operations.kept("feed").expect("kept");
        assert!(kept.is_blind && kept.history.operations.is_empty(), "{kept:?}");
    }

    #[test]
    fn old_operations_are_dropped_and_the_others_are_still_checked() {
        let mut script = Script::new("linearizable");
        for value in 0..OPERATIONS_KEPT_MAX + 20 {
            script.put("n1", &value.to_string(), None, None);
        }
        let last = (OPERATIONS_KEPT_MAX + 19).to_string();
        script.get("n2", Some(&last), None, None);
        script.get("n2", Some("3"), None, None);
        let list = script.operations.list();
        assert_eq!(list[0]["operations"], OPERATIONS_KEPT_MAX);
        assert_eq!(
            script.verdict("linearizable"),
            "yes",
            "3 may have been written again by somebody who was not seen"
        );
        script.put("n1", "last", None, None);
        script.get("n2", Some(&last), None, None);
        assert_eq!(script.verdict("linearizable"), "no");
    }
}
