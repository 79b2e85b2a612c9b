//! Atomic commit experiment: one transfer between two banks with each commit protocol, under the same faults.

use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;
use synod_sim::Span;
use synod_sim::bank::{
    ASKED_AT, FAULTS_MAX, LATENCY, Protocol, RECORDING_TIME_MAX, RecordingScenario, SYNC, cost, record,
};
use synod_sim::script::{Action, Member, Target, Timed};

/// Parameters of the bank transfer that the page repeats with each protocol. Times are in nanoseconds since
/// the start.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TransferParameters {
    /// Injected faults: `crash`, `start`, `cut` or `heal`, on `c` (the coordinator), `b1` or `b2`; and `lose`
    /// or `delay`, on a message such as `m17`.
    faults: Vec<AskedFault>,
    /// True if the account does not exist at bank 2.
    #[serde(default)]
    refused: bool,
    /// Duration of the recording.
    until: u64,
    /// Name of the only protocol to record; all if missing.
    only: Option<String>,
}

/// A fault with the field names of the page.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AskedFault {
    at: u64,
    kind: String,
    whom: String,
    /// The only protocol that gets the fault, because each one numbers its own messages; all if missing.
    protocol: Option<String>,
}

/// Time by which `delay` holds a message back.
const DELAY: Span = Span(500_000_000);

impl AskedFault {
    fn parse(&self) -> Result<Timed, String> {
        let action = match self.kind.as_str() {
            "lose" => Action::Lose(self.message()?),
            "delay" => Action::Delay(self.message()?, DELAY),
            _ => self.on_machine()?,
        };
        Ok(Timed { at: Span(self.at), action })
    }

    fn message(&self) -> Result<u64, String> {
        let number = self.whom.strip_prefix('m').and_then(|digits| digits.parse().ok());
        number.ok_or_else(|| format!("unknown message `{}`: use its number, as in m17", self.whom))
    }

    fn on_machine(&self) -> Result<Action, String> {
        let action: fn(Target) -> Action = match self.kind.as_str() {
            "crash" => Action::Crash,
            "start" => Action::Restart,
            "cut" => Action::Isolate,
            "heal" => |_| Action::HealAll,
            other => {
                return Err(format!("unknown fault `{other}`: use crash, start, cut, heal, lose or delay"));
            }
        };
        let target = match self.whom.as_str() {
            "c" => Target::Leader,
            "b1" => Target::Node(Member(1)),
            "b2" => Target::Node(Member(2)),
            other => return Err(format!("unknown machine `{other}`: use c, b1 or b2")),
        };
        Ok(action(target))
    }
}

/// Protocols that the page compares.
const COMPARED: [Protocol; 6] = [
    Protocol::None,
    Protocol::Avoid,
    Protocol::TwoPhase,
    Protocol::ThreePhase,
    Protocol::Replicated,
    Protocol::Saga,
];

/// Runs the transfer with each protocol. Returns the recordings, and the cost of each protocol without
/// faults.
///
/// # Errors
/// A message for the user if a fault is invalid, if there are too many, or if the recording is too long.
pub(crate) fn recordings(asked: &TransferParameters) -> Result<Value, String> {
    if asked.faults.len() > FAULTS_MAX {
        return Err(format!("too many faults: use at most {FAULTS_MAX}"));
    }
    let until = Duration::from_nanos(asked.until);
    if until > RECORDING_TIME_MAX {
        return Err(format!("the simulation is too long: use at most {} s", RECORDING_TIME_MAX.as_secs()));
    }
    let faults: Vec<Timed> = asked.faults.iter().map(AskedFault::parse).collect::<Result<_, _>>()?;
    let is_wanted = |protocol: &Protocol| includes(asked.only.as_deref(), *protocol);
    let recordings = COMPARED.into_iter().filter(is_wanted).map(|protocol| {
        let own =
            asked.faults.iter().zip(&faults).filter(|(one, _)| includes(one.protocol.as_deref(), protocol));
        let faults = own.map(|(_, fault)| fault.clone()).collect();
        let recording = record(&RecordingScenario { protocol, is_refused: asked.refused, faults, until });
        let price = cost(protocol, 2);
        json!({
            "recording": recording,
            "cost": { "messages": price.messages, "delays": price.delays, "syncs": price.syncs },
        })
    });
    let nanos = |time: Duration| time.as_nanos() as u64;
    Ok(json!({
        "recordings": recordings.collect::<Vec<_>>(),
        "asked_at": nanos(ASKED_AT),
        "latency": nanos(LATENCY),
        "sync": nanos(SYNC),
        "until": asked.until,
    }))
}

/// True if `only` names this protocol, or none.
fn includes(only: Option<&str>, protocol: Protocol) -> bool {
    only.is_none_or(|name| name == protocol.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(text: &str) -> Result<Value, String> {
        recordings(&serde_json::from_str(text).expect("a question"))
    }

    /// Records a protocol under these faults.
    fn recorded(faults: &str, refused: bool, protocol: &str) -> Value {
        let text = format!("{{\"faults\":[{faults}],\"refused\":{refused},\"until\":4000000000}}");
        let all = asked(&text).expect("recordings");
        let mut all = all["recordings"].as_array().expect("six").iter().map(|one| one["recording"].clone());
        all.find(|recording| recording["protocol"] == protocol).expect("it")
    }

    fn last(recording: &Value) -> Value {
        recording["states"].as_array().expect("states").last().expect("one").clone()
    }

    const DEATH: &str = r#"{"at":70000000,"kind":"crash","whom":"c"}"#;
    const CUT: &str =
        r#"{"at":110000000,"kind":"cut","whom":"b2"},{"at":3000000000,"kind":"heal","whom":"c"}"#;

    #[test]
    fn without_trouble_the_money_moves_by_every_protocol() {
        for protocol in ["none", "avoid", "2pc", "3pc", "2pc-replicated", "saga"] {
            let recording = recorded("", false, protocol);
            assert_eq!(last(&recording)["balances"], json!({"a": 0, "b": 200}), "{protocol}");
            assert_eq!(recording["told"][1], "commit", "{protocol}");
            assert_eq!(last(&recording)["locked"], json!([]), "{protocol}");
        }
    }

    #[test]
    fn a_bank_that_refuses_leaves_everything_as_it_was_but_without_a_protocol() {
        for protocol in ["avoid", "2pc", "3pc", "2pc-replicated", "saga"] {
            let recording = recorded("", true, protocol);
            assert_eq!(last(&recording)["balances"], json!({"a": 100, "b": 100}), "{protocol}");
            assert_eq!(recording["told"][1], "abort", "{protocol}");
        }
        assert_eq!(last(&recorded("", true, "none"))["balances"], json!({"a": 0, "b": 100}));
    }

    #[test]
    fn the_death_of_the_coordinator_after_the_votes_shows_the_ladder() {
        assert_eq!(
            last(&recorded(DEATH, false, "none"))["balances"],
            json!({"a": 0, "b": 100}),
            "the money is gone"
        );
        assert_eq!(last(&recorded(DEATH, false, "2pc"))["locked"], json!(["b1", "b2"]), "it blocks");
        for protocol in ["3pc", "2pc-replicated"] {
            let recording = recorded(DEATH, false, protocol);
            assert_eq!(last(&recording)["locked"], json!([]), "{protocol} goes on without it");
            let sum: u64 = last(&recording)["balances"]
                .as_object()
                .expect("accounts")
                .values()
                .filter_map(Value::as_u64)
                .sum();
            assert_eq!(sum, 200, "{protocol}");
        }
    }

    #[test]
    fn the_same_partition_splits_three_phases_only() {
        for protocol in ["2pc", "2pc-replicated", "avoid"] {
            assert_eq!(recorded(CUT, false, protocol)["violations"], json!([]), "{protocol}");
        }
        let split = recorded(CUT, false, "3pc");
        assert_ne!(split["violations"], json!([]), "one side commits and the other aborts");
    }

    /// Returns the events of a kind for the messages with this name to bank 2.
    fn to_bank_2(recording: &Value, kind: &str, name: &str) -> Vec<Value> {
        let events = recording["events"].as_array().expect("events").iter();
        events.filter(|e| e["kind"] == kind && e["what"] == name && e["to"] == "b2").cloned().collect()
    }

    /// Returns a fault of the first message with this name to bank 2.
    fn on_message(kind: &str, name: &str, protocol: &str) -> String {
        let send = &to_bank_2(&recorded("", false, protocol), "send", name)[0];
        let whom = format!("m{}", send["message"]);
        json!({"at": send["t"], "kind": kind, "whom": whom, "protocol": protocol}).to_string()
    }

    #[test]
    fn a_lost_credit_loses_the_money_only_under_the_protocol_that_the_fault_names() {
        let fault = on_message("lose", "Act", "none");
        let recording = recorded(&fault, false, "none");
        assert_eq!(to_bank_2(&recording, "lost", "Act").len(), 1);
        assert_eq!(last(&recording)["balances"], json!({"a": 0, "b": 100}));
        assert_eq!(recorded(&fault, false, "saga"), recorded("", false, "saga"));
    }

    #[test]
    fn a_delayed_message_is_recorded_with_the_time_at_which_it_takes_effect() {
        let recording = recorded(&on_message("delay", "Act", "none"), false, "none");
        let send = &to_bank_2(&recording, "send", "Act")[0];
        let time = |value: &Value| value.as_u64().expect("a time");
        assert_eq!(time(&send["at"]) - time(&send["t"]), LATENCY.as_nanos() as u64 + DELAY.0);
        assert_eq!(last(&recording)["balances"], json!({"a": 0, "b": 200}));
        assert!(time(&last(&recording)["t"]) >= time(&send["at"]));
    }

    #[test]
    fn unknown_faults_and_long_simulations_are_refused() {
        let why =
            asked(r#"{"faults":[{"at":0,"kind":"kick","whom":"c"}],"until":1}"#).expect_err("no such fault");
        assert!(why.contains("unknown fault `kick`"), "{why}");
        let why =
            asked(r#"{"faults":[{"at":0,"kind":"lose","whom":"c"}],"until":1}"#).expect_err("no message");
        assert!(why.contains("unknown message `c`"), "{why}");
        let why = asked(r#"{"faults":[],"until":61000000000}"#).expect_err("too long");
        assert!(why.contains("at most 60 s"), "{why}");
    }
}
