//! Sagas in TOML files, checked without a cluster.
//!
//! The check covers the form of the file and the rules of the protocol ([`Plan::check`]): every step can be
//! reached and compensated, and every output that it uses exists. Only the cluster can tell whether a service
//! accepts an action.

use super::parameters::Parameters;
use crate::ops;
use bytes::Bytes;
use jiff::Timestamp;
use litemap::LiteMap;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use synod_api::sagas::{self as api, SagaRequest};
use synod_keyspaces::transactions::outputs::{self, Misuse, Planned};
use synod_protocols::saga::{Plan, PlanError, Retry, Step, Wait};
use synod_protocols::types::NodeId;
use synod_server::parse_duration;
use synod_server::participants::waits;
use toml::Spanned;

/// Maximum size of a file in bytes: twice the maximum size of a plan.
pub const FILE_BYTES_MAX: u64 = 2 << 20;

/// Error in a file.
#[derive(Debug, PartialEq, Eq)]
pub struct Problem {
    /// Line number, from 1.
    pub line: usize,
    /// Problem and remedy, in one line.
    pub text: String,
}

/// Contents of the file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SagaForm {
    name: String,
    #[serde(default)]
    parameters: BTreeMap<String, toml::Value>,
    #[serde(default, rename = "step")]
    steps: Vec<Spanned<StepForm>>,
}

/// A `[[step]]` table.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct StepForm {
    name: Spanned<String>,
    service: Option<Spanned<String>>,
    action: Option<Spanned<toml::Value>>,
    compensation: Option<Spanned<toml::Value>>,
    #[serde(default)]
    after: Vec<Spanned<String>>,
    #[serde(default)]
    pivot: bool,
    #[serde(default)]
    waits_for_person: bool,
    wait: Option<Spanned<String>>,
    wait_until: Option<Spanned<toml::Value>>,
    timeout: Option<Spanned<String>>,
    backoff: Option<Spanned<String>>,
    backoff_max: Option<Spanned<String>>,
    deadline: Option<Spanned<String>>,
}

/// Parses and checks a file's text, and returns the request. The error is the first problem, with its
/// line. `given` has the values of parameters, as `NAME=VALUE`.
pub fn read(text: &str, given: &[String]) -> Result<SagaRequest, Problem> {
    let form: SagaForm = toml::from_str(text).map_err(|error| {
        let line = error.span().map_or(1, |span| line_of(text, &span));
        Problem { line, text: format!("{}: {FORM}", error.message().trim().replace('\n', " ")) }
    })?;
    let at = |span: Range<usize>, words: String| Problem { line: line_of(text, &span), text: words };
    if form.name.is_empty() {
        return Err(Problem { line: 1, text: "the saga has no name. Example: name = \"transfer\"".into() });
    }
    let line = text.find("[parameters]").map_or(1, |start| line_of(text, &(start..start)));
    let parameters = Parameters::new(&form.parameters, given).map_err(|text| Problem { line, text })?;
    let mut steps = Vec::new();
    for step in &form.steps {
        let span = step.span();
        let step = step.get_ref();
        for (what, name) in [("step", Some(&step.name)), ("service", step.service.as_ref())] {
            if let Some(name) = name.filter(|name| name.get_ref().is_empty()) {
                return Err(at(name.span(), format!("the name of a {what} is empty")));
            }
        }
        let work = |form: &Spanned<toml::Value>, what: &str| {
            work(form.get_ref(), &parameters)
                .map_err(|why| at(form.span(), format!("the {what} of {:?}: {why}", step.name.get_ref())))
        };
        let action = step.action.as_ref().map(|form| work(form, "action")).transpose()?.unwrap_or_default();
        let compensation = step.compensation.as_ref().map(|form| work(form, "compensation")).transpose()?;
        let time = |text: &Option<Spanned<String>>| {
            let parse = |it: &Spanned<String>| {
                parse_duration(it.get_ref()).map_err(|why| at(it.span(), why.to_string()))
            };
            text.as_ref().map(parse).transpose()
        };
        let wait = step.wait.as_ref().map(|it| {
            let text = parameters.fill_time(it.get_ref());
            text.and_then(|text| parse_duration(&text).map_err(|why| why.to_string()))
                .map_err(|why| at(it.span(), why))
        });
        let wait_until = step
            .wait_until
            .as_ref()
            .map(|it| parse_time(it.get_ref(), &parameters).map_err(|why| at(it.span(), why)));
        let read = Read {
            form: step,
            span,
            wait: wait.transpose()?,
            wait_until: wait_until.transpose()?,
            action,
            compensation,
            timeout: time(&step.timeout)?,
            backoff: time(&step.backoff)?,
            backoff_max: time(&step.backoff_max)?,
            deadline: time(&step.deadline)?,
        };
        waits::of(&read.step()).map_err(|why| at(read.span.clone(), why))?;
        steps.push(read);
    }
    plan(&steps).check().map_err(|error| {
        let (span, words) = taught(&error, &steps);
        at(span.unwrap_or(0..0), words)
    })?;
    if steps.iter().all(|step| step.action.is_null()) {
        return Err(at(0..0, waits::NO_ACTION.into()));
    }
    let planned: Vec<Planned<'_>> = steps.iter().map(Read::planned).collect();
    outputs::check(&planned).map_err(|Misuse { step, is_compensation, why }| {
        let form = steps[step].form;
        let (what, place) = match &form.compensation {
            Some(compensation) if is_compensation => ("compensation", compensation.span()),
            _ => ("action", form.action.as_ref().map_or(0..0, Spanned::span)),
        };
        at(place, format!("the {what} of {:?}: {why}", steps[step].name()))
    })?;
    Ok(SagaRequest { name: form.name.clone(), steps: steps.iter().map(Read::step).collect(), order: None })
}

const FORM: &str = "a saga has a name, and a [[step]] table for each step with the keys name, service, \
    action, compensation, after, pivot, waits-for-person, wait, wait-until, timeout, backoff, backoff-max \
    and deadline";

/// A step whose action and compensation were parsed.
struct Read<'a> {
    form: &'a StepForm,
    span: Range<usize>,
    action: Value,
    compensation: Option<Value>,
    timeout: Option<Duration>,
    backoff: Option<Duration>,
    backoff_max: Option<Duration>,
    deadline: Option<Duration>,
    wait: Option<Duration>,
    /// Time since 1970.
    wait_until: Option<Duration>,
}

impl Read<'_> {
    fn name(&self) -> &str {
        self.form.name.get_ref()
    }

    fn service(&self) -> &str {
        self.form.service.as_ref().map_or("", |name| name.get_ref())
    }

    fn wait(&self) -> Wait {
        waits::of(&self.step()).expect("it was checked when the step was read")
    }

    fn planned(&self) -> Planned<'_> {
        Planned {
            name: self.name(),
            after: self.form.after.iter().map(|name| name.get_ref().as_str()).collect(),
            action: &self.action,
            compensation: self.compensation.as_ref(),
            is_timer: self.wait().is_timer(),
        }
    }

    fn step(&self) -> api::Step {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        api::Step {
            name: self.name().to_owned(),
            service: self.service().to_owned(),
            action: self.action.clone(),
            compensation: self.compensation.clone(),
            after: self.form.after.iter().map(|name| name.get_ref().clone()).collect(),
            pivot: self.form.pivot,
            waits_for_person: self.form.waits_for_person,
            wait_ms: self.wait.map(millis),
            wait_until_ms: self.wait_until.map(millis),
            timeout_ms: self.timeout.map(millis),
            backoff_ms: self.backoff.map(millis),
            backoff_max_ms: self.backoff_max.map(millis),
            deadline_ms: self.deadline.map(millis),
        }
    }

    fn retry(&self) -> Retry {
        let Read { timeout, backoff, backoff_max, deadline, .. } = self;
        let default = Retry::default();
        Retry {
            timeout: timeout.unwrap_or(default.timeout),
            backoff: backoff.unwrap_or(default.backoff),
            backoff_max: backoff_max.unwrap_or(default.backoff_max),
            deadline: deadline.unwrap_or(default.deadline),
        }
    }
}

/// Converts the steps for the protocol. Services are numbered in order of appearance.
fn plan(steps: &[Read<'_>]) -> Plan {
    let mut services: LiteMap<&str, u64> = LiteMap::new();
    for step in steps {
        let next = services.len() as u64 + 1;
        services.entry(step.service()).or_insert(next);
    }
    let bytes = |work: &Value| Bytes::from(work.to_string());
    let step = |step: &Read<'_>| Step {
        name: step.name().into(),
        service: NodeId(services[&step.service()]),
        action: bytes(&step.action),
        compensation: step.compensation.as_ref().map(bytes),
        after: step.form.after.iter().map(|name| name.get_ref().clone()).collect(),
        is_pivot: step.form.pivot,
        wait: step.wait(),
        retry: step.retry(),
    };
    Plan::new(steps.iter().map(step).collect())
}

/// Returns the place of an error and its remedy.
fn taught(error: &PlanError, steps: &[Read<'_>]) -> (Option<Range<usize>>, String) {
    let named = |name: &str| steps.iter().find(|step| step.name() == name);
    let place = |name: &str| named(name).map(|step| step.form.name.span());
    let (span, remedy) = match error {
        PlanError::Size => {
            (None, "write at least one [[step]], or split the work into several sagas".to_owned())
        }
        PlanError::Duplicate(name) => {
            let second = steps.iter().filter(|step| step.name() == name).nth(1);
            (second.map(|step| step.form.name.span()), "give each step a name of its own".into())
        }
        PlanError::Unknown { step, after } => {
            let wrong = named(step).and_then(|s| s.form.after.iter().find(|name| name.get_ref() == after));
            let names: Vec<&str> = steps.iter().map(Read::name).filter(|name| name != step).collect();
            (wrong.map(Spanned::span), format!("the other steps are {}", names.join(", ")))
        }
        PlanError::Cycle(names) => (
            names.first().and_then(|name| named(name)).and_then(|s| s.form.after.first()).map(Spanned::span),
            "remove a name from an `after`, so that one of them can begin".into(),
        ),
        PlanError::TwoPivots(_, second) => (place(second), "a saga has one pivot at most".into()),
        PlanError::Retry(name) => (place(name), "choose other times".into()),
        PlanError::BesidePivot(name) => (place(name), "name one of them in the `after` of the other".into()),
        PlanError::NoCompensation(name) => (
            named(name).map(|step| step.span.clone()),
            "add a compensation, or let the step come after the pivot".into(),
        ),
    };
    (span, format!("{error}: {remedy}"))
}

/// Parses a time with an offset, as TOML's own or as a string with parameters. Returns the time since 1970.
fn parse_time(form: &toml::Value, parameters: &Parameters) -> Result<Duration, String> {
    let text = match form {
        toml::Value::String(text) => parameters.fill_time(text)?,
        toml::Value::Datetime(time) => time.to_string(),
        other => other.to_string(),
    };
    let since_1970 = |time: Timestamp| Duration::try_from(time.as_duration()).ok();
    let wrong = || format!("{text:?} is not a time with an offset: write 2030-05-17T19:30:00+02:00");
    text.parse().ok().and_then(since_1970).ok_or_else(wrong)
}

/// Parses an action or a compensation. Text is in the syntax of [`ops`], and tables have the form of the API.
fn work(form: &toml::Value, parameters: &Parameters) -> Result<Value, String> {
    let mut work = parse_work(form)?;
    parameters.fill(&mut work)?;
    Ok(work)
}

fn parse_work(form: &toml::Value) -> Result<Value, String> {
    let wanted = "examples: action = [\"add a -100 min 0\"] for a keyspace, \
                  action = { post = { path = \"/debit\", body = { amount = 100 } } } for an HTTP service";
    match form {
        toml::Value::String(text) => Ok(json!({"ops": ops::parse(text)?})),
        toml::Value::Array(all) => {
            let mut ops = Vec::new();
            for one in all {
                match one {
                    toml::Value::String(text) => ops.extend(ops::parse(text)?),
                    table @ toml::Value::Table(_) => ops.push(to_json(table)?),
                    other => return Err(format!("{other} is not an operation; {wanted}")),
                }
            }
            match ops.is_empty() {
                true => Err(format!("the list of operations is empty; {wanted}")),
                false => Ok(json!({"ops": ops})),
            }
        }
        toml::Value::Table(table) if table.len() == 1 => match table.iter().next() {
            Some((key, ops @ (toml::Value::Array(_) | toml::Value::String(_)))) if key == "ops" => {
                parse_work(ops)
            }
            Some((key, toml::Value::Table(post)))
                if key == "post" && post.get("path").is_some_and(is_path) =>
            {
                to_json(form)
            }
            _ => Err(format!("neither operations nor a request; {wanted}")),
        },
        _ => Err(format!("neither operations nor a request; {wanted}")),
    }
}

fn is_path(path: &toml::Value) -> bool {
    path.as_str().is_some_and(|path| path.starts_with('/'))
}

fn to_json(form: &toml::Value) -> Result<Value, String> {
    Ok(match form {
        toml::Value::String(text) => text.clone().into(),
        toml::Value::Integer(number) => (*number).into(),
        toml::Value::Boolean(yes) => (*yes).into(),
        toml::Value::Float(number) if number.is_finite() => (*number).into(),
        toml::Value::Float(number) => {
            return Err(format!("JSON has no number {number}: write it as a string"));
        }
        toml::Value::Datetime(time) => time.to_string().into(),
        toml::Value::Array(all) => all.iter().map(to_json).collect::<Result<Vec<_>, _>>()?.into(),
        toml::Value::Table(table) => {
            let mut map = Map::new();
            for (key, value) in table {
                map.insert(key.clone(), to_json(value)?);
            }
            map.into()
        }
    })
}

fn line_of(text: &str, span: &Range<usize>) -> usize {
    1 + text.as_bytes().iter().take(span.start).filter(|byte| **byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(name: &str, more: &str) -> String {
        format!("[[step]]\nname = \"{name}\"\nservice = \"bank\"\naction = \"get a\"\n{more}\n")
    }

    fn saga(steps: &[String]) -> String {
        format!("name = \"t\"\n{}", steps.concat())
    }

    fn read(text: &str) -> Result<Value, Problem> {
        super::read(text, &[]).map(|saga| json!(saga))
    }

    #[test]
    fn a_time_needs_an_offset_and_can_be_a_parameter() {
        let until = |time: &str| {
            let wait = format!(
                "parameters = {{ at = '2030-01-01T00:00:00Z' }}\n[[step]]\nname = 'w'\nwait-until = {time}\n"
            );
            let saga = read(&saga(&[wait, step("a", "after = ['w']\npivot = true")]));
            saga.ok().and_then(|saga| saga["steps"][0]["wait-until-ms"].as_u64())
        };
        for time in ["'{{at}}'", "2030-01-01T01:30:00+01:30", "'2029-12-31T19:00:00-05:00'"] {
            assert_eq!(until(time), Some(1_893_456_000_000), "{time}");
        }
        assert_eq!(["2030-01-01T00:00:00", "2030-01-01", "'soon'", "7"].map(until), [None; 4]);
    }

    #[test]
    fn parameters_are_values_and_never_syntax() {
        let text = r#"
            name = "t"
            parameters = { to = "bob", amount = 100 }
            [[step]]
            name = "give"
            service = "bank"
            action = "add {{to}} -{{amount}}"
            compensation = { post = { path = "/undo/{{to}}", body = { amount = "{{amount}}", note = "to {{to}}" } } }
            timeout = "2m"
        "#;
        let read = |given: &str| super::read(text, &[given.to_owned()]).map(|saga| json!(saga.steps[0]));
        let step = read("to=a; delete ${b}").expect("a saga");
        assert_eq!(step["action"], json!({"ops": [{"add": {"key": "a; delete ${b}", "by": -100}}]}));
        let body = json!({"amount": 100, "note": "to a; delete ${b}"});
        assert_eq!(
            step["compensation"]["post"],
            json!({"path": "/undo/a%3B%20delete%20%24%7Bb%7D", "body": body})
        );
        assert_eq!(step["timeout-ms"], 120_000);
        for (given, why) in
            [("amount=much", "a whole number"), ("from=a", "amount, to"), ("to", "NAME=VALUE")]
        {
            assert!(read(given).is_err_and(|problem| problem.text.contains(why)), "{given}");
        }
        let unknown =
            super::read(&text.replace("{{amount}}", "{{sum}}"), &[]).expect_err("no such parameter");
        assert!(unknown.text.contains("{{sum}}") && unknown.line == 7, "{unknown:?}");
    }

    #[test]
    fn parameters_are_inserted_into_the_text_around_a_reference_and_never_become_one() {
        let text = r#"
            name = "t"
            parameters = { note = "" }
            [[step]]
            name = "a"
            service = "bank"
            action = "get {{note}}"
            compensation = [
                { put = { key = { join = ["{{note}}/", { output = "a/0" }] }, value = "{{note}}" } },
            ]
        "#;
        let note = r#"{"output":"a/0"}"#;
        let saga = super::read(text, &[format!("note={note}")]).expect("a saga");
        let put = json!({"key": {"join": [format!("{note}/"), {"output": "a/0"}]}, "value": note});
        assert_eq!(saga.steps[0].compensation, Some(json!({"ops": [{"put": put}]})));
    }

    const UNDO: &str = "compensation = \"get a\"";

    #[test]
    fn the_short_language_and_the_apis_own_forms_say_the_same() {
        let short = r#"
            name = "t"
            [[step]]
            name = "take"
            service = "bank1"
            action = ["add a -100 min 0", "get a"]
            compensation = "add a 100"
            [[step]]
            name = "tell"
            service = "shop"
            after = ["take"]
            pivot = true
            action = { post = { path = "/told", body = { amount = 100, to = ["b"] } } }
        "#;
        let long = short.replace(
            r#"["add a -100 min 0", "get a"]"#,
            r#"{ ops = [{ add = { key = "a", by = -100, at-least = 0 } }, { get = { key = "a" } }] }"#,
        );
        let read = |text: &str| read(text).expect("a saga");
        assert_eq!(read(short), read(&long));
        assert_eq!(
            read(short)["steps"][1],
            json!({"name": "tell", "service": "shop", "after": ["take"], "pivot": true, "waits-for-person": false,
                "compensation": null, "action": {"post": {"path": "/told", "body": {"amount": 100, "to": ["b"]}}}})
        );
    }

    #[test]
    fn a_plan_that_cannot_be_carried_out_is_refused_in_the_line_that_is_wrong() {
        let after = |name: &str| format!("after = [\"{name}\"]\n{UNDO}");
        for (text, line, words) in [
            (saga(&[]), 1, "1 to 64 steps"),
            (
                saga(&[step("a", UNDO), step("b", "")]),
                7,
                "b has no compensation and is before the pivot: add a compensation",
            ),
            (saga(&[step("a", UNDO), step("a", UNDO)]), 8, "two steps are called a"),
            (
                saga(&[step("a", &after("c")), step("b", UNDO)]),
                6,
                "a comes after c, which is not a step: the other steps are b",
            ),
            (saga(&[step("a", &after("b")), step("b", &after("a"))]), 6, "wait for each other: a, b"),
            (
                saga(&[step("a", "pivot = true"), step("b", "after = [\"a\"]\npivot = true")]),
                8,
                "both a and b",
            ),
            (saga(&[step("a", "pivot = true"), step("b", UNDO)]), 8, "b must come before or after the pivot"),
        ] {
            let problem = read(&text).expect_err(words);
            assert!(problem.text.contains(words), "{problem:?}");
            assert_eq!(problem.line, line, "{problem:?} in\n{text}");
        }
    }

    #[test]
    fn references_to_missing_outputs_are_refused_with_their_line() {
        let saga = |action: &str, undo: &str| {
            let first = step("a", UNDO);
            let get = |path: &str| format!("[{{ get = {{ key = {{ output = '{path}' }} }} }}]");
            format!(
                "name = 't'\n{first}[[step]]\nname = 'b'\nservice = 'bank'\nafter = ['a']\naction = {}\n\
                 compensation = {}\n",
                get(action),
                get(undo)
            )
        };
        let fine = read(&saga("a/0", "b/0")).expect("a saga");
        assert_eq!(fine["steps"][1]["action"]["ops"][0], json!({"get": {"key": {"output": "a/0"}}}));
        for (action, undo, line, words) in [
            ("a/1", "a/0", 11, "the action of \"b\": `a/1`: a has only the outputs"),
            ("c", "a/0", 11, "there is no step c"),
            ("a/0", "b/1", 12, "the compensation of \"b\": `b/1`"),
        ] {
            let problem = read(&saga(action, undo)).expect_err(words);
            assert!(problem.text.contains(words), "{problem:?}");
            assert_eq!(problem.line, line, "{problem:?}");
        }
    }

    #[test]
    fn errors_in_a_plan_contain_the_line_and_the_expected_form() {
        for (text, line, words) in [
            ("name = ".to_owned(), 1, "a saga has a name"),
            (step("a", UNDO), 1, "missing field `name`"),
            (saga(&[step("a", "compensate = \"get a\"")]), 6, "unknown field `compensate`"),
            (saga(&[step("a", "compensation = \"steal a\"")]), 6, "the compensation of \"a\": `steal a`"),
            (saga(&[step("a", "compensation = []")]), 6, "operations is empty"),
            (saga(&[step("a", "compensation = 7")]), 6, "neither operations nor a request"),
            (saga(&[step("a", "compensation = { post = { path = \"debit\" } }")]), 6, "neither operations"),
            (saga(&[step("a", "compensation = [{ add = { by = nan } }]")]), 6, "JSON has no number"),
            (saga(&[step("", UNDO)]), 3, "is empty"),
        ] {
            let problem = read(&text).expect_err(words);
            assert!(problem.text.contains(words), "{problem:?}");
            assert!(!problem.text.contains('\n'), "{problem:?}");
            assert_eq!(problem.line, line, "{problem:?} in\n{text}");
        }
    }
}
