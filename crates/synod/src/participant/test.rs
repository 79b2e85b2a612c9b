//! `synod participant test`: checks that an HTTP service follows the rules for sagas and two-phase commit.
//!
//! The requests come from the server's own adapter. The service's state is opaque: a rule holds if the state
//! equals the one that a single, orderly request produces.

use super::ServiceCredentials;
use crate::common::api::new_key;
use crate::common::failure::{Done, Failure};
use crate::common::runtime::block_on;
use bytes::Bytes;
use clap::Args;
use serde::Deserialize;
use serde_json::{Value, json};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant, UNIX_EPOCH};
use synod_protocols::NodeId;
use synod_protocols::commit::{Decision, TxnId, one_line};
use synod_protocols::saga::{self, Given, Message, SagaId, ServiceFloor};
use synod_server::participants::reservations::{Reply, Request};
use synod_server::participants::{Credentials, DECLINED, HttpService, service_work};
use synod_server::tls::Identity;
use tokio::task::{JoinSet, LocalSet};

pub const HELP: &str = "\
The file has sample requests, and a way to read the service's state:

  url = \"http://127.0.0.1:8001\"
  state = { get = \"/accounts\" }       # or { command = \"sqlite3 bank.db '...'\" }
  [saga]
  action = { post = { path = \"/move\", body = { account = \"ann\", amount = -1 } } }
  compensation = { post = { path = \"/undo\" } }
  [two-phase]
  work = [{ account = \"ann\", amount = -1 }]

The state must be equal again after an action and its compensation: read
balances, not logs. The requests take effect. Use a test instance that nobody
else uses. After a 202, a repeated request must get the result. The exit code
is 1 if a rule is broken. Advice does not change it.";

/// Advice for a service whose refusal of a late request has no mark.
const UNMARKED: &str = "add \"stored\": true to the refusals that the service has stored, such as that of a \
    late request. Otherwise Synod cannot trust a refusal that follows a lost response";

/// Number of copies of a request that are sent at once.
const COPIES: usize = 8;
/// Number of times that a race is repeated.
const ROUNDS: usize = 10;
/// Time for which a request is repeated after temporary errors.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which a request is repeated after a refusal that a concurrent copy may have caused.
const COPY_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause before such a repetition.
const PAUSE: Duration = Duration::from_millis(50);
/// Id of the service in transactions.
const PARTICIPANT: NodeId = NodeId(1);
/// Name of the step in sagas.
const STEP: &str = "test";

/// Options of `synod participant test`.
#[derive(Args, Debug)]
pub struct ParticipantTest {
    /// TOML file with sample requests
    pub file: PathBuf,
    /// URL of the service [default: the one in the file]
    #[arg(long)]
    pub url: Option<String>,
    #[command(flatten)]
    pub credentials: ServiceCredentials,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Samples {
    url: String,
    state: StateSource,
    saga: Option<SagaSample>,
    two_phase: Option<TwoPhaseSample>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
enum StateSource {
    Get(String),
    Command(String),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SagaSample {
    action: Value,
    compensation: Value,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TwoPhaseSample {
    work: Vec<Value>,
}

/// Reason why a rule was not confirmed.
enum Problem {
    /// The service has broken the rule, in this way.
    Broken(String),
    /// The test cannot continue.
    Failed(Failure),
}

/// A service's refusal of a request.
struct Refusal {
    why: String,
    /// True if the service has marked it as its decision for all attempts.
    is_stored: bool,
}

type Checked<T = ()> = Result<T, Problem>;

pub fn run(options: &ParticipantTest) -> Done {
    let tester = Rc::new(Tester::new(options).map_err(Failure::Usage)?);
    let results = block_on(LocalSet::new().run_until(tester.check_all()))?;
    let advice = Vec::from_iter(tester.lacks_mark.get().then_some(UNMARKED));
    if options.json {
        let shown = |(rule, why): &(_, Option<_>)| json!({"rule": rule, "holds": why.is_none(), "why": why});
        println!("{}", json!({"rules": results.iter().map(shown).collect::<Vec<_>>(), "advice": advice}));
    }
    for (rule, broken) in results.iter().filter(|_| !options.json) {
        match broken {
            None => println!("ok      {rule}"),
            Some(why) => println!("BROKEN  {rule}\n        {why}"),
        }
    }
    for advice in advice.iter().filter(|_| !options.json) {
        println!("advice  {advice}");
    }
    match results.iter().filter(|(_, broken)| broken.is_some()).count() {
        0 => Ok(()),
        count => Err(Failure::No(format!(
            "Broken rules: {count}. The rules are in docs/reference/participants.md."
        ))),
    }
}

struct Tester {
    service: HttpService,
    samples: Samples,
    /// A coordinator that the service has never heard of.
    coordinator: NodeId,
    /// Number of the latest saga or transaction.
    last: Cell<u64>,
    /// Start of all sagas and transactions, since 1970.
    began_ms: u64,
    /// True once a refusal that the service must store has come without a mark.
    lacks_mark: Cell<bool>,
}

impl Tester {
    fn new(options: &ParticipantTest) -> Result<Tester, String> {
        let shown = options.file.display();
        let text =
            synod_text_file::read(&options.file).map_err(|why| format!("Cannot read {shown}: {why}."))?;
        let see = "See `synod participant test --help`.";
        let samples: Samples = toml::from_str(&text).map_err(|why| format!("{shown}: {why}{see}"))?;
        if samples.saga.is_none() && samples.two_phase.is_none() {
            return Err(format!("{shown} has neither [saga] nor [two-phase]. {see}"));
        }
        for work in samples.saga.iter().flat_map(|saga| [&saga.action, &saga.compensation]) {
            service_work::check(work.to_string().as_bytes()).map_err(|why| format!("{shown}: {why}."))?;
        }
        let identity =
            options.credentials.identity()?.map(|(certificate, key)| Identity::from_pem(&certificate, &key));
        let identity = identity.transpose().map_err(|why| why.to_string())?;
        let run = new_key();
        let headers = BTreeMap::from_iter(options.credentials.headers()?);
        let service = HttpService::new(options.url.as_ref().unwrap_or(&samples.url), &format!("test-{run}"));
        let service = service.map_err(|why| why.to_string())?.with_credentials(
            Credentials::default(),
            headers,
            identity,
        );
        let coordinator = NodeId(u64::from_str_radix(&run[..15], 16).expect("a key is hexadecimal"));
        let began_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        Ok(Tester {
            service,
            samples,
            coordinator,
            last: Cell::new(0),
            began_ms,
            lacks_mark: Cell::new(false),
        })
    }

    /// Returns each rule, with the way in which it was broken. The first rule of a protocol is the base of
    /// the others.
    async fn check_all(self: &Rc<Self>) -> Result<Vec<(&'static str, Option<String>)>, Failure> {
        let mut results = Vec::new();
        let mut note = |rule, checked: Checked| {
            let broken = match checked {
                Ok(()) => None,
                Err(Problem::Broken(why)) => Some(why),
                Err(Problem::Failed(failure)) => return Err(failure),
            };
            results.push((rule, broken.clone()));
            Ok(broken.is_none())
        };
        if self.samples.saga.is_some()
            && note(
                "an action takes effect, and its compensation undoes it",
                self.step_states().await.map(drop),
            )?
        {
            note(
                "a repeated action takes effect once, and gets the first response",
                self.repeat_action().await,
            )?;
            note("a repeated compensation takes effect once", self.repeat_compensation().await)?;
            note(
                "a compensation before its action succeeds, and does nothing",
                self.compensate_first().await,
            )?;
            note("an action after its compensation does nothing", self.act_late().await)?;
            note("concurrent retries take effect once", self.race_copies().await)?;
            note("an action and a concurrent compensation leave no effect", self.race_compensation().await)?;
        }
        if self.samples.two_phase.is_some()
            && note(
                "a prepared transaction is listed until an abort releases it",
                self.branch_states().await.map(drop),
            )?
        {
            note("repeated and concurrent prepares and aborts take effect once", self.race_prepares().await)?;
            note("a prepare after its abort is refused", self.prepare_late().await)?;
            note("a commit takes effect once, and is never undone", self.commit_once().await)?;
        }
        Ok(results)
    }

    fn next(&self) -> u64 {
        self.last.replace(self.last.get() + 1) + 1
    }

    async fn state(&self) -> Checked<String> {
        let read = match &self.samples.state {
            StateSource::Get(path) => {
                match self.service.exchange(&Request::get(path, TIMEOUT)).await.body() {
                    Ok(state) => state.ok_or_else(|| format!("GET {path} returns too much")),
                    Err(why) => Err(format!("GET {path} fails: {why}")),
                }
            }
            StateSource::Command(command) => match std::process::Command::new("sh")
                .args(["-c", command])
                .output()
            {
                Ok(output) if output.status.success() => Ok(output.stdout.into()),
                Ok(output) => {
                    Err(one_line(&format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr))))
                }
                Err(why) => Err(why.to_string()),
            },
        };
        let failed =
            |why| Problem::Failed(Failure::Unreachable(format!("Cannot read the service's state: {why}")));
        read.map(|state| String::from_utf8_lossy(&state).into_owned()).map_err(failed)
    }

    /// Checks that the state is `expected` after what has happened.
    async fn expect(&self, expected: &str, after: &str) -> Checked {
        let found = self.state().await?;
        let why =
            || format!("after {after}, the state is {} instead of {}", one_line(&found), one_line(expected));
        if found == expected { Ok(()) } else { Err(Problem::Broken(why())) }
    }

    /// Checks the mark of a late request's refusal. With one, the request must be refused `again`.
    async fn check_mark<T>(
        &self,
        response: Result<T, Refusal>,
        again: impl AsyncFnOnce() -> Checked<Result<T, Refusal>>,
    ) -> Checked {
        match response {
            Ok(_) => {}
            Err(Refusal { is_stored: false, .. }) => self.lacks_mark.set(true),
            Err(Refusal { why, .. }) if again().await?.is_ok() => return Err(false_mark(&why)),
            Err(_) => {}
        }
        Ok(())
    }

    /// Runs [`COPIES`] requests at once.
    async fn at_once<T: 'static>(
        self: &Rc<Self>,
        request: impl AsyncFn(&Tester, usize) -> Checked<T> + Clone + 'static,
    ) -> Checked<Vec<T>> {
        let mut copies = JoinSet::new();
        for copy in 0..COPIES {
            let tester = Rc::clone(self);
            let request = request.clone();
            copies.spawn_local(async move { request(&tester, copy).await });
        }
        copies.join_all().await.into_iter().collect()
    }
}

/// Repeats a request while it fails with a temporary error, as a cluster does.
async fn insist<T>(attempt: impl AsyncFn() -> Result<T, String>) -> Checked<T> {
    let until = Instant::now() + TIMEOUT;
    loop {
        match attempt().await {
            Ok(answer) => return Ok(answer),
            Err(why) if Instant::now() >= until => {
                return Err(Problem::Broken(format!("a request has failed for {TIMEOUT:?}: {why}")));
            }
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// Returns the result of a request that must not be refused.
fn accepted<T>(what: &str, result: Result<T, Refusal>) -> Checked<T> {
    result.map_err(|Refusal { why, .. }| Problem::Broken(format!("{what} was refused: {why}")))
}

fn false_mark(why: &str) -> Problem {
    Problem::Broken(format!("a refusal is marked as stored, but another attempt has succeeded: {why}"))
}

/// Returns the refusal that a failure stands for, or else its reason.
fn refusal(failure: saga::Failure) -> Result<Refusal, String> {
    match failure {
        saga::Failure::Refused { why, .. } => Ok(Refusal { why, is_stored: true }),
        saga::Failure::Rejected { why, .. } => Ok(Refusal { why, is_stored: false }),
        other => Err(other.why().to_owned()),
    }
}

/// The rules of sagas.
impl Tester {
    /// Returns the states before and after an action, and compensates it.
    async fn step_states(&self) -> Checked<(String, String)> {
        let saga = self.next();
        let before = self.state().await?;
        let output = accepted("the sample action", self.act(saga).await?)?;
        let after = self.state().await?;
        if after == before {
            return Err(Problem::Broken(
                "the sample action does not change the state: choose another one".into(),
            ));
        }
        self.compensate(saga, Some(output)).await?;
        self.expect(&before, "an action and its compensation").await?;
        Ok((before, after))
    }

    async fn repeat_action(&self) -> Checked {
        let (_, after) = self.step_states().await?;
        let saga = self.next();
        let first = accepted("the action", self.act(saga).await?)?;
        let second = accepted("the repetition of an action that is done", self.act(saga).await?)?;
        self.expect(&after, "the same action twice").await?;
        self.compensate(saga, Some(first.clone())).await?;
        if first == second {
            Ok(())
        } else {
            Err(Problem::Broken(format!("the responses differ: {first:?} and {second:?}")))
        }
    }

    async fn repeat_compensation(&self) -> Checked {
        let saga = self.next();
        let before = self.state().await?;
        let output = accepted("the action", self.act(saga).await?)?;
        self.compensate(saga, Some(output.clone())).await?;
        self.compensate(saga, Some(output)).await?;
        self.expect(&before, "an action and the same compensation twice").await
    }

    async fn compensate_first(&self) -> Checked {
        let before = self.state().await?;
        self.compensate(self.next(), None).await?;
        self.expect(&before, "a compensation without its action").await
    }

    async fn act_late(&self) -> Checked {
        for has_acted in [false, true] {
            let saga = self.next();
            if has_acted {
                accepted("the action", self.act(saga).await?)?;
            }
            // A step that is given up has no output, although it may have acted.
            self.compensate(saga, None).await?;
            let before = self.state().await?;
            self.check_mark(self.act(saga).await?, async || self.act(saga).await).await?;
            self.expect(&before, "an action that arrived after its compensation").await?;
        }
        Ok(())
    }

    async fn race_copies(self: &Rc<Self>) -> Checked {
        let (before, after) = self.step_states().await?;
        for _ in 0..ROUNDS {
            let saga = self.next();
            let outputs = self
                .at_once(async move |it, _| it.ask_beside_copies("a concurrent retry", it.action(saga)).await)
                .await?;
            self.expect(&after, "concurrent copies of an action").await?;
            self.at_once(async move |it, copy| it.compensate(saga, Some(outputs[copy].clone())).await)
                .await?;
            self.expect(&before, "concurrent copies of a compensation").await?;
        }
        Ok(())
    }

    async fn race_compensation(self: &Rc<Self>) -> Checked {
        let before = self.state().await?;
        for round in 0..ROUNDS {
            let saga = self.next();
            let request = async move |it: &Tester, copy: usize| match (copy + round).is_multiple_of(2) {
                true => it.act(saga).await.map(drop),
                false => it.compensate(saga, None).await,
            };
            self.at_once(request).await?;
            self.expect(&before, "an action and its compensation at the same time").await?;
        }
        Ok(())
    }

    /// Returns the output of the action, or the reason for its refusal.
    async fn act(&self, saga: u64) -> Checked<Result<Bytes, Refusal>> {
        self.ask(self.action(saga)).await
    }

    fn action(&self, saga: u64) -> Message {
        let floor = SagaId(1);
        let work = self.saga_sample().action.to_string().into();
        Message::Act {
            floor,
            service_floor: ServiceFloor::LOWEST,
            saga: SagaId(saga),
            step: STEP.into(),
            work,
            given: Vec::new(),
            is_final: true,
        }
    }

    async fn compensate(&self, saga: u64, output: Option<Bytes>) -> Checked {
        let floor = SagaId(1);
        let work = self.saga_sample().compensation.to_string().into();
        let given = output.map(|output| Given { step: STEP.into(), output }).into_iter().collect();
        let message = Message::Compensate {
            floor,
            service_floor: ServiceFloor::LOWEST,
            saga: SagaId(saga),
            step: STEP.into(),
            work,
            given,
        };
        self.ask_beside_copies("a compensation", message).await.map(drop)
    }

    /// Sends a request that must succeed. Like Synod, it tries again after an unmarked refusal, which may
    /// only mean that a copy is still running.
    async fn ask_beside_copies(&self, what: &str, message: Message) -> Checked<Bytes> {
        let until = Instant::now() + COPY_TIMEOUT;
        loop {
            match self.ask(message.clone()).await? {
                Err(Refusal { is_stored: false, .. }) if Instant::now() < until => {
                    tokio::time::sleep(PAUSE).await
                }
                answer => return accepted(what, answer),
            }
        }
    }

    async fn ask(&self, message: Message) -> Checked<Result<Bytes, Refusal>> {
        insist(async || match self.service.handle(message.clone(), TIMEOUT, "", self.began_ms, None).await {
            Some(Message::Acted { output, .. }) => Ok(Ok(output)),
            Some(Message::Failed { failure, .. }) => refusal(failure).map(Err),
            Some(_) => Ok(Ok(Bytes::from("null"))),
            None => Err("no response".into()),
        })
        .await
    }

    fn saga_sample(&self) -> &SagaSample {
        self.samples.saga.as_ref().expect("its rules are checked only with a sample")
    }
}

/// The rules of two-phase commit.
impl Tester {
    /// Returns the states before and after a prepare, and aborts it.
    async fn branch_states(&self) -> Checked<(String, String)> {
        let txn = self.next_txn();
        let before = self.state().await?;
        accepted("the sample work", self.prepare(txn).await?)?;
        let prepared = self.state().await?;
        self.expect_listed(txn, true).await?;
        self.decide(txn, Decision::Abort).await?;
        self.expect_listed(txn, false).await?;
        self.expect(&before, "a prepare and its abort").await?;
        Ok((before, prepared))
    }

    async fn race_prepares(self: &Rc<Self>) -> Checked {
        let (before, prepared) = self.branch_states().await?;
        for _ in 0..ROUNDS {
            let txn = self.next_txn();
            self.at_once(async move |it, _| accepted("a repeated prepare", it.prepare(txn).await?)).await?;
            self.expect(&prepared, "copies of a prepare").await?;
            self.at_once(async move |it, _| it.decide(txn, Decision::Abort).await).await?;
            self.expect(&before, "copies of a prepare and of its abort").await?;
        }
        Ok(())
    }

    async fn prepare_late(&self) -> Checked {
        let txn = self.next_txn();
        let before = self.state().await?;
        self.decide(txn, Decision::Abort).await?;
        let response = self.prepare(txn).await?;
        if response.is_ok() {
            return Err(Problem::Broken("the service has prepared a transaction that had aborted".into()));
        }
        self.check_mark(response, async || self.prepare(txn).await).await?;
        self.expect(&before, "an abort and a late prepare").await
    }

    /// A commit cannot be undone. So this compares the changes of the numbers in the state.
    async fn commit_once(self: &Rc<Self>) -> Checked {
        let mut first = None;
        for round in 0..=ROUNDS {
            let txn = self.next_txn();
            let before = self.state().await?;
            accepted("the sample work", self.prepare(txn).await?)?;
            match round {
                0 => self.decide(txn, Decision::Commit).await?,
                _ => drop(self.at_once(async move |it, _| it.decide(txn, Decision::Commit).await).await?),
            }
            let after = self.state().await?;
            let change: Vec<i128> =
                numbers(&before).zip(numbers(&after)).map(|(old, new)| new - old).collect();
            if after == before || *first.get_or_insert_with(|| change.clone()) != change {
                let before = one_line(&before);
                let after = one_line(&after);
                return Err(Problem::Broken(format!(
                    "a commit and its copies have changed {before} to {after}"
                )));
            }
            self.expect_listed(txn, false).await?;
            self.decide(txn, Decision::Commit).await?;
            if let Err(Refusal { why, is_stored: true }) = self.prepare(txn).await? {
                return Err(false_mark(&why));
            }
            // The service may refuse it.
            let _ = self.service.exchange(&Request::decide(PARTICIPANT, txn, Decision::Abort)).await;
            self.expect(&after, "a commit, and then a late commit, prepare and abort").await?;
        }
        Ok(())
    }

    fn next_txn(&self) -> TxnId {
        TxnId { coordinator: self.coordinator, epoch: 1, number: self.next() }
    }

    /// Returns the reason if the service refuses.
    async fn prepare(&self, txn: TxnId) -> Checked<Result<(), Refusal>> {
        let sample = self.samples.two_phase.as_ref().expect("its rules are checked only with a sample");
        let request = Request::prepare(
            PARTICIPANT,
            txn,
            &service_work::branch(&sample.work, "", self.began_ms),
            TIMEOUT,
        );
        insist(async || match self.service.exchange(&request).await {
            Reply::Failed(failure) if DECLINED.contains(&failure.status()) => refusal(failure).map(Err),
            reply => reply.body().map(|_| Ok(())),
        })
        .await
    }

    async fn decide(&self, txn: TxnId, decision: Decision) -> Checked {
        let request = Request::decide(PARTICIPANT, txn, decision);
        insist(async || self.service.exchange(&request).await.body()).await.map(drop)
    }

    async fn expect_listed(&self, txn: TxnId, is_prepared: bool) -> Checked {
        let listed = self.service.exchange(&Request::list()).await.listed(self.coordinator, PARTICIPANT);
        let listed = listed.map_err(Problem::Broken)?;
        let why =
            if is_prepared { "omits a prepared transaction" } else { "lists a transaction that has ended" };
        if listed.contains(&txn) == is_prepared {
            Ok(())
        } else {
            Err(Problem::Broken(format!("GET /prepared {why}")))
        }
    }
}

/// Returns the numbers in a text, in millionths.
fn numbers(text: &str) -> impl Iterator<Item = i128> {
    let words = text.split(|letter: char| !letter.is_ascii_digit() && !"-.".contains(letter));
    words
        .filter_map(|word| word.parse::<f64>().ok())
        .map(|number| (number.clamp(-1e30, 1e30) * 1e6).round() as i128)
}
