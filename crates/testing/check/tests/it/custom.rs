//! Users' models: a comparison with brute force, the cache, and programs that fail.

use std::collections::HashMap;
use std::sync::Mutex;

use serde_json::{Value, json};
use synod_check::answer::Answer;
use synod_check::history::{Call, Header, History, Operation, Outcome, Reply};
use synod_check::judge::{Consistency, Criteria, Judgement, decide, judge_excerpt};
use synod_check::linearizable::Limits;
use synod_check::model::{Program, Sequence};
use synod_check::{Error, ReadLimits, import};

use crate::common::{Random, shown, simulated};
use crate::maelstrom::edn;

type Respond = fn(&Value, usize) -> Result<String, String>;

/// A program in this process. `respond` also gets the number of earlier requests.
#[derive(Debug)]
struct Fake {
    respond: Respond,
    requests: Mutex<Vec<String>>,
}

impl Fake {
    fn new(respond: Respond) -> Fake {
        Fake { respond, requests: Mutex::default() }
    }

    fn judge(
        &self,
        history: &History,
        model: Option<Consistency>,
        limits: &Limits,
    ) -> Result<Judgement, Error> {
        let criteria = Criteria { program: Some(self), model, ..Criteria::default() };
        decide(history, criteria, limits, &mut || false, None)
    }

    fn answer(&self, history: &History, model: Option<Consistency>) -> Answer {
        self.judge(history, model, &Limits::default()).expect("a sound model").findings.swap_remove(0).answer
    }
}

impl Program for Fake {
    fn ask(&self, request: &str) -> Result<String, String> {
        let mut requests = self.requests.lock().expect("no panic");
        requests.push(request.to_owned());
        (self.respond)(&serde_json::from_str(request).expect("JSON"), requests.len() - 1)
    }

    fn restart(&self) -> Result<(), String> {
        Ok(())
    }
}

/// A register that wrongly keeps its value outside of the state.
#[derive(Debug, Default)]
struct Global(Mutex<Value>);

impl Program for Global {
    fn ask(&self, request: &str) -> Result<String, String> {
        let request: Value = serde_json::from_str(request).expect("JSON");
        let mut value = self.0.lock().expect("no panic");
        if request["call"]["op"] == "write" {
            *value = request["call"]["value"].clone();
        }
        let fits = request["call"]["op"] != "read" || request["result"]["value"] == *value;
        Ok(json!({"states": vec![0; usize::from(fits)]}).to_string())
    }

    fn restart(&self) -> Result<(), String> {
        self.0.lock().expect("no panic").take();
        Ok(())
    }
}

/// A program that always answers with one state, and refuses to get anything else back.
#[derive(Debug)]
struct Constant(String);

impl Program for Constant {
    fn ask(&self, request: &str) -> Result<String, String> {
        let Constant(state) = self;
        if !request.starts_with("{\"initial\"") && !request.starts_with(&format!("{{\"state\":{state},")) {
            return Err("the state has changed".into());
        }
        Ok(format!("{{\"states\": [ {} ]}}", state.replace(',', " ,\r ")))
    }

    fn restart(&self) -> Result<(), String> {
        Ok(())
    }
}

fn decide_with(program: &dyn Program, operations: &str) -> Result<Judgement, Error> {
    let criteria = Criteria { program: Some(program), ..Criteria::default() };
    decide(&verbatim(operations), criteria, &Limits::default(), &mut || false, None)
}

/// A queue for each key, in which a dequeue takes any of the first `reach` elements.
fn queue(request: &Value, reach: usize) -> Result<String, String> {
    let Some(state) = request["state"].as_array() else {
        return Ok(r#"{"states":[[]],"per_key":true}"#.into());
    };
    let result = &request["result"];
    let fits = |value: &Value| result.is_null() || result["value"] == *value;
    let states: Vec<Vec<Value>> = match request["call"].get("value") {
        Some(value) => vec![[state, std::slice::from_ref(value)].concat()],
        None if state.is_empty() => fits(&Value::Null).then(Vec::new).into_iter().collect(),
        None => {
            let places = (0..state.len().min(reach)).filter(|at| fits(&state[*at]));
            places.map(|at| [&state[..at], &state[at + 1..]].concat()).collect()
        }
    };
    Ok(json!({"states": states}).to_string())
}

/// Returns a history of a queue, in which some answers are changed.
fn random_history(random: &mut Random) -> History {
    let call = |random: &mut Random, number: usize| match random.one_in(2) || number < 2 {
        true => Call { value: Some(random.below(4).into()), ..Call::new("enqueue") },
        false => Call::new("dequeue"),
    };
    let answer = |state: &std::collections::VecDeque<Value>, _: &Call| Reply::value(state.front().cloned());
    let mut history = simulated(&Sequence::Queue, Header::new("queue"), random, (3, 8), true, &call, &answer);
    for operation in &mut history.operations {
        if let (Outcome::Ok(reply), true) = (&mut operation.outcome, random.one_in(3)) {
            reply.value = Some(random.below(4).into());
        }
    }
    history
}

/// Tries all orders of the operations on a queue whose dequeues take one of the first two elements.
fn brute_force(rest: &[&Operation], inside: &[&Value]) -> bool {
    let is_required = |operation: &&&Operation| matches!(operation.outcome, Outcome::Ok(_));
    let returns = rest.iter().filter(is_required).filter_map(|operation| operation.returned);
    let Some(deadline) = returns.map(|at| at.order).min() else { return true };
    (0..rest.len()).filter(|at| rest[*at].invoked.order < deadline).any(|at| {
        let others = [&rest[..at], &rest[at + 1..]].concat();
        let fits = |value: &Value| match &rest[at].outcome {
            Outcome::Ok(reply) => reply.value.as_ref() == Some(value),
            _ => true,
        };
        match (&rest[at].outcome, &rest[at].call.value) {
            (Outcome::Fail { .. }, _) => false,
            (_, Some(value)) => brute_force(&others, &[inside, &[value]].concat()),
            _ if inside.is_empty() => fits(&Value::Null) && brute_force(&others, inside),
            _ => (0..inside.len().min(2)).any(|at| {
                fits(inside[at]) && brute_force(&others, &[&inside[..at], &inside[at + 1..]].concat())
            }),
        }
    })
}

#[test]
fn a_model_with_choices_agrees_with_brute_force() {
    let mut valid = 0;
    for seed in 0..1_500 {
        let history = random_history(&mut Random(seed));
        if history.operations.iter().any(|operation| matches!(operation.outcome, Outcome::Ok(_))) {
            let answer = Fake::new(|request, _| queue(request, 2)).answer(&history, None);
            let holds = brute_force(&history.operations.iter().collect::<Vec<_>>(), &[]);
            assert_eq!((answer.is_yes(), answer.is_no()), (holds, !holds), "{}", shown(&history));
            valid += usize::from(holds);
        }
    }
    assert!((200..1_300).contains(&valid), "{valid}");
}

#[test]
fn a_model_of_a_queue_agrees_with_the_built_in_one() {
    for seed in 0..300 {
        let mut history = random_history(&mut Random(seed));
        let random = &mut Random(seed);
        for operation in history.operations.iter_mut().filter(|_| random.one_in(5)) {
            operation.call.key = Some("other".into());
        }
        for model in [Some(Consistency::Linearizable), Some(Consistency::Sequential)] {
            let own = Fake::new(|request, _| queue(request, 1)).answer(&history, model);
            let built_in =
                judge_excerpt(&history, None, model, &Limits::default(), &mut || false).expect("a queue");
            let built_in = &built_in.findings[0].answer;
            assert_eq!(
                (own.is_yes(), own.is_no()),
                (built_in.is_yes(), built_in.is_no()),
                "{}",
                shown(&history)
            );
        }
    }
}

fn verbatim(operations: &str) -> History {
    import::verbatim(edn(operations).as_bytes(), ReadLimits::default()).expect(operations).0
}

#[test]
fn each_request_is_sent_twice_however_long_the_history_is() {
    let history = verbatim(&["0 give 1 > ok; 1 take nil > ok 1"; 500].join(";"));
    let program = Fake::new(|request, _| queue(request, 1));
    assert!(program.answer(&history, None).is_yes());
    let mut counts: HashMap<String, usize> = HashMap::new();
    program
        .requests
        .into_inner()
        .expect("no panic")
        .into_iter()
        .for_each(|line| *counts.entry(line).or_default() += 1);
    assert_eq!(counts.into_values().collect::<Vec<_>>(), [2; 3]);
}

#[test]
fn jepsens_values_reach_the_model_as_they_are() {
    let history = verbatim("7 cas [1 2] > ok [:a 3]; 7 cas [1 2] > fail :cas-failed; 8 read [1 nil] > info");
    assert!(matches!(history.operations[1].outcome, Outcome::Fail { .. }));
    assert_eq!(history.operations[2].call.value, Some(json!([1, null])));
    let program = Fake::new(|_, _| Ok(r#"{"states":[36893488147419103233]}"#.into()));
    assert!(program.answer(&history, None).is_yes());
    let call = r#""call":{"client":"7","op":"cas","value":[1,2]},"result":{"value":["a",3]}"#;
    let expected = [r#"{"initial":null}"#.to_owned(), format!("{{\"state\":36893488147419103233,{call}}}")];
    assert_eq!(program.requests.lock().expect("no panic")[..2], expected);
}

#[test]
fn a_faulty_program_is_an_error_whatever_the_search_has_found() {
    let faults: [(Respond, &str); 8] = [
        (|_, _| Err("it has ended".into()), "it has ended"),
        (|request, at| if at < 2 { queue(request, 1) } else { Err("it has ended".into()) }, "it has ended"),
        (|request, at| if at < 2 { queue(request, 1) } else { Ok("hello".into()) }, "`hello`"),
        (|_, _| Ok(r#"{"states":1}"#.into()), "instead of"),
        (|_, _| Ok(r#"{"states":[1],"per-key":true}"#.into()), "instead of"),
        (|_, _| Ok(r#"{"states":[]}"#.into()), "no initial state"),
        (|_, at| Ok(format!("{{\"states\":[{at}]}}")), "not deterministic"),
        (
            |request, at| if at == 1 { Ok(r#"{"states":[]}"#.into()) } else { queue(request, 1) },
            "not deterministic",
        ),
    ];
    for (respond, expected) in faults {
        for model in [Consistency::Linearizable, Consistency::Sequential] {
            for taken in [1, 2] {
                let history = verbatim(&format!("0 give 1 > ok; 0 take nil > ok {taken}"));
                let result = Fake::new(respond).judge(&history, Some(model), &Limits::default());
                assert!(
                    matches!(&result, Err(Error::Model { problem }) if problem.contains(expected)),
                    "{result:?}"
                );
            }
        }
    }
}

#[test]
fn a_program_that_keeps_its_value_in_a_global_is_an_error() {
    for rest in ["0 write 1 > ok; 0 read nil > ok 2", "0 read nil > ok 2; 0 write 1 > ok; 0 read nil > ok 1"]
    {
        let result = decide_with(&Global::default(), &format!("0 write 1 > ok; 0 write 2 > ok; {rest}"));
        assert!(
            matches!(&result, Err(Error::Model { problem }) if problem.contains("not deterministic")),
            "{result:?}"
        );
    }
}

#[test]
fn a_program_gets_its_states_back_as_it_has_written_them() {
    for state in [
        r#"{"b":1,"a":"é \" \\"," ":1.0e2}"#.to_owned(),
        r#"[{"number":"1208925819614629174706176"},1180591620717411303424]"#.to_owned(),
        "[".repeat(100_000) + &"]".repeat(100_000),
    ] {
        let judgement = decide_with(&Constant(state), "0 touch nil > ok").expect("a sound model");
        assert!(judgement.findings[0].answer.is_yes());
    }
}

#[test]
fn another_order_of_keys_is_not_nondeterminism() {
    let program = Fake::new(|_, at| {
        Ok(if at < 2 { r#"{"states":[{"a":1,"b":2}]}"# } else { r#"{"states":[{"b":2,"a":1}]}"# }.into())
    });
    assert!(program.answer(&verbatim("0 touch nil > ok"), None).is_yes());
}

#[test]
fn a_model_whose_states_exceed_a_limit_leaves_the_check_undecided() {
    let history = verbatim(&["0 flip nil > ok"; 40].join(";"));
    let program = Fake::new(|request, _| {
        let state = request["state"].as_u64().unwrap_or(1);
        Ok(json!({"states": [2 * state, 2 * state + 1]}).to_string())
    });
    for (bytes_max, expected) in [(100_000, "memory"), (1 << 30, "too many states")] {
        let judgement = program.judge(&history, None, &Limits { bytes_max, ..Limits::default() });
        let answer = judgement.expect("a sound model").findings.swap_remove(0).answer;
        assert!(matches!(&answer, Answer::Unknown(why) if why.contains(expected)), "{answer:?}");
    }
}

#[test]
fn the_explanation_has_the_end_of_a_long_contradiction_and_the_state() {
    let history =
        verbatim(&("0 give 1 > ok; 1 take nil > ok 1;".repeat(500) + "0 give 5 > ok; 1 take nil > ok 6"));
    let judgement = Fake::new(|request, _| queue(request, 1)).judge(&history, None, &Limits::default());
    let text = judgement.expect("a sound model").findings.swap_remove(0).explanation;
    assert!(text.contains("`take -> 6` of client 1 in line 2003") && text.contains("state [5]"), "{text}");
    assert!(text.lines().count() < 15, "{text}");
}
