//! A user's model: a program in any language that answers each line of JSON with one line.
//!
//! `docs/how-to/checking.md` describes the protocol. The program lists the states that can follow a state, so
//! an object may have a choice. The search needs one next state, so its states are sets of the program's
//! states (the powerset construction).
//!
//! A search cannot fail. So after an error every step is refused, and [`Custom::confirm`] returns the error
//! in place of the verdict.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde_core::de::IgnoredAny;
use serde_json::{Value, json};

use super::{InvalidOperation, Model};
use crate::history::{Call, Header, Operation, Outcome, Reply, exact};
use rustc_hash::FxHashMap;

/// Maximum number of states in which the object may be after one order of operations. With more, the check
/// is undecided.
const STATES_MAX: usize = 10_000;
/// Estimated memory of an entry of the cache in bytes, without its text.
const ENTRY_BYTES: usize = 96;
/// Maximum length of a request or an answer in an error, in characters. The rest is cut off.
const QUOTED_CHARS_MAX: usize = 300;

/// The connection to a user's model. The checker starts no processes, so its caller provides this.
pub trait Program: Sync + std::fmt::Debug {
    /// Sends one line, and returns the answer.
    ///
    /// # Errors
    /// The reason why there is no answer, such as `it has ended`.
    fn ask(&self, request: &str) -> Result<String, String>;

    /// Replaces the program by a new instance, which has seen no request.
    ///
    /// # Errors
    /// The reason why it cannot start.
    fn restart(&self) -> Result<(), String>;
}

/// Reason why a search with a [`Custom`] model has no verdict.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// The program does not follow the protocol.
    Program(String),
    /// The object has more than [`STATES_MAX`] possible states.
    States,
    /// The cache has reached its limit.
    Memory,
    /// The caller stopped the check.
    Stopped,
}

/// A [`Program`] with a cache of its answers.
pub(crate) struct Custom<'a> {
    program: &'a dyn Program,
    /// Maximum size of the cache. The check is undecided there.
    bytes_max: usize,
    /// The first request to each instance of the program.
    start: Request,
    initial: Vec<u32>,
    /// True if each key is a separate object.
    is_per_key: bool,
    cache: Mutex<Cache>,
}

/// A call with its client and its result.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CustomOp {
    key: Option<Arc<str>>,
    /// Number of its text in the cache.
    text: u32,
}

/// A request to the program. The numbers are those of texts in the cache.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Request {
    Initial { value: u32 },
    Step { state: u32, operation: u32 },
}

#[derive(Default)]
struct Cache {
    /// JSON of the operations, and of the states as the program has written them.
    texts: Vec<Arc<str>>,
    numbers: FxHashMap<Arc<str>, u32>,
    answers: FxHashMap<Request, Response>,
    /// Steps that were sent only once.
    unconfirmed: Vec<Request>,
    bytes: usize,
    failure: Option<Failure>,
}

struct Response {
    /// Sorted, each once.
    states: Vec<u32>,
    is_per_key: bool,
}

impl<'a> Custom<'a> {
    /// Asks the program for its initial states. The error says how it has failed.
    pub(crate) fn new(program: &'a dyn Program, header: &Header, bytes_max: usize) -> Result<Self, String> {
        let mut cache = Cache::default();
        let start = Request::Initial { value: cache.number(&header.initial.to_string()) };
        let Response { states, is_per_key } = cache.answer(program, start)?;
        if states.is_empty() {
            return Err("has no initial state".into());
        }
        let initial = states.clone();
        let is_per_key = *is_per_key;
        cache.unconfirmed.clear();
        Ok(Custom { program, bytes_max, start, initial, is_per_key, cache: Mutex::new(cache) })
    }

    /// True if the search should end, because its result will not count.
    pub(crate) fn has_failed(&self) -> bool {
        self.cache().failure.is_some()
    }

    /// Decides if the result of a search counts. If it `is_decided`, a new instance of the program gets all
    /// new steps in reverse order, which exposes most programs that use chance or remember earlier requests.
    pub(crate) fn confirm(&self, is_decided: bool, stop: &mut dyn FnMut() -> bool) -> Result<(), Failure> {
        let mut is_restarted = false;
        loop {
            let is_stopped = stop();
            let mut cache = self.cache();
            cache.failure.clone().map_or(Ok(()), Err)?;
            let Some(request) = cache.unconfirmed.last().copied().filter(|_| is_decided) else {
                return Ok(());
            };
            if is_stopped {
                return Err(Failure::Stopped);
            }

            if !is_restarted {
                self.program.restart().map_err(|why| Failure::Program(format!("cannot restart: {why}")))?;
                cache.ask_again(self.program, self.start).map_err(Failure::Program)?;
                is_restarted = true;
            }
            cache.ask_again(self.program, request).map_err(Failure::Program)?;
            cache.unconfirmed.pop();
        }
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Encodes an operation. `fields` are those that the call does not have.
    fn encode(&self, mut fields: Value, call: &Call, reply: Option<&Reply>) -> (CustomOp, Option<()>) {
        let own = [
            ("op", Some(Value::from(&*call.op))),
            ("key", call.key.as_deref().map(Value::from)),
            ("value", call.value.clone()),
            ("expect", call.expect.clone()),
        ];
        let own = own.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        own.chain(call.more.clone()).for_each(|(name, value)| fields[name] = value);
        let result = reply.map_or(Value::Null, |reply| {
            let mut result = Value::Object(reply.more.clone());
            result["value"] = reply.value.clone().unwrap_or_default();
            result
        });
        let text = self.cache().number(&format!("\"call\":{fields},\"result\":{result}"));
        (CustomOp { key: call.key.clone(), text }, reply.map(drop))
    }

    fn successors(&self, cache: &mut Cache, states: &[u32], operation: u32) -> Result<Vec<u32>, Failure> {
        let mut next = Vec::new();
        for state in states {
            let answer = cache.answer(self.program, Request::Step { state: *state, operation });
            next.extend(&answer.map_err(Failure::Program)?.states);
            if cache.bytes > self.bytes_max {
                return Err(Failure::Memory);
            }
        }
        next.sort_unstable();
        next.dedup();
        if next.len() > STATES_MAX { Err(Failure::States) } else { Ok(next) }
    }
}

impl Model for Custom<'_> {
    type Op = CustomOp;
    /// The result is a part of the operation.
    type Answer = ();
    /// The possible states, sorted.
    type State = Vec<u32>;

    fn decode(&self, call: &Call, reply: Option<&Reply>) -> Result<(CustomOp, Option<()>), InvalidOperation> {
        Ok(self.encode(json!({}), call, reply))
    }

    fn decode_operation(&self, operation: &Operation) -> Result<(CustomOp, Option<()>), InvalidOperation> {
        let mut fields = json!({"client": &*operation.client});
        if let Some(session) = &operation.session {
            fields["session"] = (**session).into();
        }
        let reply = match &operation.outcome {
            Outcome::Ok(reply) => Some(reply),
            Outcome::Fail { .. } | Outcome::Unknown { .. } => None,
        };
        Ok(self.encode(fields, &operation.call, reply))
    }

    fn part<'a>(&self, op: &'a CustomOp) -> Option<&'a str> {
        self.is_per_key.then(|| op.key.as_deref().unwrap_or_default())
    }

    fn init(&self) -> Vec<u32> {
        self.initial.clone()
    }

    fn step(&self, states: &Vec<u32>, op: &CustomOp, _: Option<&()>) -> Option<Vec<u32>> {
        let mut cache = self.cache();
        if cache.failure.is_some() {
            return None;
        }
        let next = self.successors(&mut cache, states, op.text);
        next.map_err(|failure| cache.failure = Some(failure)).ok().filter(|next| !next.is_empty())
    }

    fn is_read_only(&self, _: &CustomOp, _: Option<&()>) -> bool {
        false
    }

    fn state_bytes(&self, states: &Vec<u32>) -> usize {
        size_of::<Vec<u32>>() + size_of_val(states.as_slice())
    }

    fn describe(&self, states: &Vec<u32>) -> String {
        quoted(&self.cache().joined(states, ", or "))
    }
}

impl Cache {
    fn answer(&mut self, program: &dyn Program, request: Request) -> Result<&Response, String> {
        if !self.answers.contains_key(&request) {
            let response = self.ask(program, request)?;
            self.bytes += ENTRY_BYTES + size_of_val(response.states.as_slice());
            self.answers.insert(request, response);
            self.unconfirmed.push(request);
        }
        Ok(&self.answers[&request])
    }

    /// Fails if the program's answer differs from the cached one.
    fn ask_again(&mut self, program: &dyn Program, request: Request) -> Result<(), String> {
        let again = self.ask(program, request)?;
        let first = &self.answers[&request];
        let has_same_states =
            again.states == first.states || self.normalized(&again.states) == self.normalized(&first.states);
        if has_same_states && again.is_per_key == first.is_per_key {
            return Ok(());
        }
        Err(format!(
            "is not deterministic: it answered `{}` with the states [{}], and after a restart with [{}]; an \
             answer must depend only on its request",
            quoted(&self.line(request)),
            quoted(&self.joined(&first.states, ",")),
            quoted(&self.joined(&again.states, ","))
        ))
    }

    /// Returns the states with sorted keys, because many hash maps have another order in each process.
    fn normalized(&self, states: &[u32]) -> BTreeSet<String> {
        let normalize = |state: &u32| {
            let text = &self.texts[*state as usize];
            let value = serde_json::from_str::<Value>(&exact::json_text(text));
            value.map_or_else(|_| text.to_string(), |value| value.to_string())
        };
        states.iter().map(normalize).collect()
    }

    fn ask(&mut self, program: &dyn Program, request: Request) -> Result<Response, String> {
        let line = self.line(request);
        let answer = program.ask(&line).map_err(|why| format!("failed at `{}`: {why}", quoted(&line)))?;
        self.parse(&answer).ok_or_else(|| {
            format!(
                "answered `{}` with `{}`, instead of a line such as {{\"states\":[1]}}",
                quoted(&line),
                quoted(answer.trim())
            )
        })
    }

    /// Keeps each state as text, so that the order of its keys and the digits of its numbers stay the same.
    fn parse(&mut self, answer: &str) -> Option<Response> {
        serde_json::from_str::<IgnoredAny>(answer).ok()?;
        let answer = compact(answer);
        let parts = items(answer.strip_prefix('{')?.strip_suffix('}')?);
        let named = parts.chunks(2).map(|pair| Some((serde_json::from_str(pair[0]).ok()?, *pair.get(1)?)));
        let mut fields: BTreeMap<String, &str> = named.collect::<Option<_>>()?;
        let is_per_key = fields.remove("per_key").map_or(Some(false), |value| value.parse().ok())?;
        let listed = fields.remove("states").filter(|_| fields.is_empty())?;
        let listed = items(listed.strip_prefix('[')?.strip_suffix(']')?);

        let mut states: Vec<u32> = listed.iter().map(|state| self.number(state)).collect();
        states.sort_unstable();
        states.dedup();
        Some(Response { states, is_per_key })
    }

    fn line(&self, request: Request) -> String {
        let text = |number: u32| &self.texts[number as usize];
        match request {
            Request::Initial { value } => format!("{{\"initial\":{}}}", text(value)),
            Request::Step { state, operation } => {
                format!("{{\"state\":{},{}}}", text(state), text(operation))
            }
        }
    }

    fn number(&mut self, text: &str) -> u32 {
        if let Some(number) = self.numbers.get(text) {
            return *number;
        }
        let number = u32::try_from(self.texts.len()).expect("the limit of bytes keeps texts below 2^32");
        let text: Arc<str> = text.into();
        self.bytes += ENTRY_BYTES + text.len();
        self.texts.push(text.clone());
        self.numbers.insert(text, number);
        number
    }

    fn joined(&self, states: &[u32], separator: &str) -> String {
        states.iter().map(|state| &*self.texts[*state as usize]).collect::<Vec<_>>().join(separator)
    }
}

/// Removes the white space between the tokens of a JSON text.
fn compact(text: &str) -> String {
    let mut compact = String::with_capacity(text.len());
    let mut rest = text;
    while !rest.is_empty() {
        let (tokens, string) = rest.split_at(rest.find('"').unwrap_or(rest.len()));
        let (string, after) = string.split_at(exact::end_of_string(string.as_bytes(), 0).min(string.len()));
        compact.extend(tokens.split_ascii_whitespace());
        compact.push_str(string);
        rest = after;
    }
    compact
}

/// Splits the inside of a compact JSON array or object at its own commas and colons.
fn items(text: &str) -> Vec<&str> {
    let mut items = Vec::new();
    let mut depth = 0_usize;
    let mut start = 0;
    let mut at = 0;
    while let Some(byte) = text.as_bytes().get(at) {
        match byte {
            b'"' => at = exact::end_of_string(text.as_bytes(), at) - 1,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            b',' | b':' if depth == 0 => {
                items.push(&text[start..at]);
                start = at + 1;
            }
            _ => {}
        }
        at += 1;
    }
    items.extend(Some(&text[start..]).filter(|last| !last.is_empty()));
    items
}

fn quoted(text: &str) -> String {
    let mut characters = text.chars().map(|character| if character.is_control() { ' ' } else { character });
    let start: String = characters.by_ref().take(QUOTED_CHARS_MAX).collect();
    if characters.next().is_some() { start + "…" } else { start }
}
