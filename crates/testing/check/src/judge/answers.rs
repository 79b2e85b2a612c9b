//! Checks of answers that need no order: impossible answers, echoes and unique ids.
//!
//! An answer is impossible if the object cannot give it in any state. That is a fault of the tested system,
//! and violates every model. An answer that is missing is a fault of the recorder, and invalid input.

use serde_json::Value;

use super::{Object, balances};
use crate::Error;
use crate::answer::explain::{client, counted, cut, key_name};
use crate::answer::{Answer, Reason};
use crate::history::{Call, Header, History, Operation, Outcome};
use crate::transactions::observed::check_matches_request;
use rustc_hash::FxHashMap;

const IMPOSSIBLE: &str = "impossible answer";
const MISMATCHED: &str = "mismatched answer";

/// Returns the first impossible answer. `None` also if the history is that of another object.
pub(super) fn first_impossible(history: &History, object: Object) -> Option<Reason> {
    let mut all = history.operations.iter().enumerate();
    let (index, (name, words)) =
        all.find_map(|(index, found)| Some((index, impossible(&history.header, object, found)?)))?;
    let is_of_object = history.operations.iter().all(|operation| is_call_of(object, &operation.call));
    is_of_object.then(|| Reason::named(name, &[index], &words))
}

/// Returns the name of the anomaly and a sentence if the answer of an operation is impossible.
fn impossible(header: &Header, object: Object, operation: &Operation) -> Option<(&'static str, String)> {
    let (call, Outcome::Ok(reply)) = (&operation.call, &operation.outcome) else { return None };
    let value = reply.value.as_ref()?;
    let is_not = |what: &str| (IMPOSSIBLE, format!("read {}, which is not {what}.", shown(value)));
    let is_balance = |balance: &Value| balance.is_null() || balance.is_i64();
    let (name, words) = match (object, &*call.op, value) {
        (Object::Set, "read", Value::Null) => return None,
        (Object::Set, "read", Value::Array(elements)) => {
            let mut seen: FxHashMap<&Value, u32> = FxHashMap::default();
            let twice = elements.iter().find(|element| seen.insert(element, 0).is_some())?;
            ("duplicate element", format!("read a set that contains {} twice.", shown(twice)))
        }
        (Object::Set, "read", _) => is_not("a set"),
        (Object::Counter, "read" | "get", _) if !value.is_i64() => is_not("a 64-bit integer"),
        (Object::Bank, "read", _) if !value.as_object().is_some_and(|all| all.values().all(is_balance)) => {
            is_not("a whole number for each account")
        }
        (Object::Bank, "read", _) => balances::broken(header, value)?,
        (Object::Etcd, "txn", Value::Bool(held)) => {
            let branch = call.more.get(if *held { "then" } else { "else" });
            let asked = branch.map_or(Some(0), |branch| branch.as_array().map(Vec::len))?;
            let results = reply.more.get("results")?.as_array().filter(|all| all.len() != asked)?.len();
            let results = counted(results as u64, "result");
            let asked = counted(asked as u64, "operation");
            (MISMATCHED, format!("received {results} for {asked}."))
        }
        (Object::ListAppend | Object::RwRegister, "txn", Value::Array(answered)) => {
            of_transaction(object, call.more.get("ops").filter(|ops| ops.is_array())?, answered)?
        }
        _ => return None,
    };
    Some((name, format!("{} {words}", client(operation))))
}

fn of_transaction(object: Object, asked: &Value, answered: &[Value]) -> Option<(&'static str, String)> {
    if let Err(problem) = check_matches_request(asked, answered) {
        return Some((MISMATCHED, format!("received the answer to another request: {problem}.")));
    }
    let is_no_list = |op: &&Value| op[0] == "r" && !op[2].is_array() && !op[2].is_null();
    let read = (object == Object::ListAppend).then(|| answered.iter().find(is_no_list))??;
    let key = key_name(read[1].as_str()?);
    Some((IMPOSSIBLE, format!("read {key} = {}, which is not a list.", shown(&read[2]))))
}

fn is_call_of(object: Object, call: &Call) -> bool {
    let writes_by = |function: &str| {
        let ops = call.more.get("ops").and_then(Value::as_array);
        ops.is_some_and(|ops| ops.iter().all(|op| op[0] == "r" || op[0] == function))
    };
    match object {
        Object::Set => matches!(&*call.op, "add" | "remove" | "contains" | "read"),
        Object::Counter => {
            matches!(&*call.op, "add" | "increment" | "inc" | "decrement" | "dec" | "read" | "get")
        }
        Object::Bank => matches!(&*call.op, "transfer" | "read"),
        Object::ListAppend => writes_by("append"),
        _ => true,
    }
}

/// Checks that every `echo` was answered with its payload. Pending requests do not count.
pub(super) fn echo(history: &History) -> Result<Answer, Error> {
    only(history, "echo")?;
    for (index, operation) in history.operations.iter().enumerate() {
        let sent = operation.call.value.as_ref().unwrap_or(&Value::Null);
        let (name, received) = match operation.answer() {
            Some(received) if received != sent => (MISMATCHED, shown(received)),
            None if operation.returned.is_some() => ("unanswered request", "no echo".to_owned()),
            _ => continue,
        };
        let words = format!("{} sent {} and received {received}.", client(operation), shown(sent));
        return Ok(Answer::No(Reason::named(name, &[index], &words)));
    }
    Ok(Answer::yes("every request was answered with its payload"))
}

/// Checks that no two `generate` operations returned the same id.
pub(super) fn uniqueness(history: &History) -> Result<Answer, Error> {
    only(history, "generate")?;
    let mut ids: FxHashMap<&Value, u32> = FxHashMap::default();
    for (index, operation) in history.operations.iter().enumerate() {
        let Some(id) = operation.answer() else { continue };
        if let Some(first) = ids.insert(id, index as u32) {
            let earlier = client(&history.operations[first as usize]);
            let later = client(operation);
            let words = format!("{later} received {}, which {earlier} had received too.", shown(id));
            return Ok(Answer::No(Reason::named("duplicate id", &[first as usize, index], &words)));
        }
    }
    Ok(Answer::yes(format!("no id occurs twice among {}", counted(ids.len() as u64, "id"))))
}

/// Returns an error unless all operations have this name, and each success has a value.
fn only(history: &History, name: &str) -> Result<(), Error> {
    for (index, operation) in history.operations.iter().enumerate() {
        let problem = match &operation.outcome {
            _ if &*operation.call.op != name => format!("this object only has `{name}`"),
            Outcome::Ok(reply) if reply.value.is_none() => "its answer needs a `value`".to_owned(),
            _ => continue,
        };
        return Err(Error::NotOfThisObject { operation: index, call: operation.call.to_string(), problem });
    }
    Ok(())
}

fn shown(value: &Value) -> String {
    cut(&value.to_string())
}
