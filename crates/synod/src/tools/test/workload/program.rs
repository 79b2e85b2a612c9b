//! A recipe's client program. It gets a line of JSON for each operation, and answers with one.
//!
//! After a timeout or a crash, the outcome is unknown, and a new process takes over. Its start is not part of
//! the next operation.

use super::custom::{self, Template};
use super::generated::{Driver, Mix};
use super::{Actor, RequestError, Route, Shared, Workload};
use crate::tools::lines;
use crate::tools::test::wait::{Boxed, eventually};
use rustix::io::ioctl_fionread;
use serde::Deserialize;
use serde_json::{Map, Value};
use std::io;
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;
use synod_check::history::{Call, Header, Reply};
use synod_launcher::{Pipes, Process};
use tokio::io::AsyncWriteExt;

/// Time limit for the start of a process on a busy machine, and additional time for `setup` and `teardown`.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause before `setup` is retried after a crash, so that the program's errors do not flood the terminal.
const SETUP_CRASH_PAUSE: Duration = Duration::from_secs(2);

/// Returns a workload whose clients are processes of this command.
pub fn workload(mix: Mix, command: Vec<String>) -> Workload {
    mix.workload(move |route, shared| Box::new(Program::new(route, shared, &command)))
}

/// Returns a workload of a recipe's own operations, whose clients are processes of this command.
pub fn custom(changes: &[Template], reads: &[Template], command: Vec<String>) -> Workload {
    custom::workload(changes, reads, move |route, Actor { name, shared, .. }| {
        let custom_client = Some(name.clone());
        Box::new(Program { custom_client, ..Program::new(route, shared.clone(), &command) })
    })
}

struct Program {
    route: Route,
    shared: Rc<Shared>,
    command: Vec<String>,
    /// Name of the client, if its operations are the recipe's own.
    custom_client: Option<String>,
    running: Option<(Process, Pipes)>,
    /// Additional time for the first answer of a process. A wrapper such as `ssh` reads its input before the
    /// program has started, so this grows for as long as no process of the client has ever answered.
    lead_time: Duration,
    /// True if any process of the client has answered.
    has_answered: bool,
    /// True if the present process has not been sent a request yet.
    is_new: bool,
}

#[derive(Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
enum Response {
    Ok(Map<String, Value>),
    Fail { error: Option<String> },
    Unknown { error: Option<String> },
}

impl Driver for Program {
    fn route(&mut self) -> &mut Route {
        &mut self.route
    }

    fn warm_up(&mut self) -> Boxed<'_, ()> {
        Box::pin(async move {
            if self.running.is_none() {
                self.running = self
                    .start()
                    .await
                    .map_err(|error| self.abort(&format!("cannot be started: {error}")))
                    .ok();
                self.is_new = true;
            }
        })
    }

    fn prepare<'a>(&'a mut self, header: &'a mut Header) -> Boxed<'a, Result<(), RequestError>> {
        let call = Call { value: Some(header.initial.clone()), ..Call::new("setup") };
        Box::pin(async move { self.execute(&call).await.map(drop) })
    }

    fn execute<'a>(&'a mut self, call: &'a Call) -> Boxed<'a, Result<Reply, RequestError>> {
        Box::pin(async move {
            let line = self.ask(call).await?;
            let needs_value =
                !["write", "put", "delete", "add", "enqueue", "setup", "teardown"].contains(&&*call.op);
            match serde_json::from_str(&line) {
                Ok(Response::Ok(mut fields)) if self.custom_client.is_some() => {
                    Ok(Reply { value: fields.remove("value"), ..Reply::none() })
                }
                Ok(Response::Ok(_)) if !needs_value => Ok(Reply::none()),
                Ok(Response::Ok(mut fields)) => match fields.remove("value") {
                    Some(value) => Ok(Reply::value(value)),
                    None => Err(self.abort(&format!("answered `{call}` without a \"value\""))),
                },
                Ok(Response::Fail { error }) => {
                    Err(self.route.fail_over(error.unwrap_or_default()).into_definite())
                }
                Ok(Response::Unknown { error }) => Err(self.route.fail_over(error.unwrap_or_default())),
                Err(_) if !line.ends_with('\n') => {
                    Err(self.route.fail_over("the client program has ended within its answer"))
                }
                Err(error) => Err(self.abort(&format!("answered `{:.100}`: {error}", line.trim()))),
            }
        })
    }

    fn clean_up(&mut self) -> Boxed<'_, Result<(), RequestError>> {
        Box::pin(async move { self.execute(&Call::new("teardown")).await.map(drop) })
    }
}

impl Program {
    fn new(route: Route, shared: Rc<Shared>, command: &[String]) -> Program {
        Program {
            route,
            shared,
            command: command.to_vec(),
            custom_client: None,
            running: None,
            lead_time: Duration::ZERO,
            has_answered: false,
            is_new: true,
        }
    }

    /// Starts a process, and waits until it reads its input or ends. It gets a space to read, which JSON
    /// allows before the first request.
    async fn start(&self) -> io::Result<(Process, Pipes)> {
        let (mut process, mut pipes) =
            Process::start_piped(Command::new(&self.command[0]).args(&self.command[1..]))?;
        let is_sent = pipes.input.write_all(b" ").await.is_ok();
        let is_read = || is_sent && !ioctl_fionread(&pipes.input).is_ok_and(|unread| unread > 0);
        eventually(START_TIMEOUT, async || is_read() || has_ended(&mut process)).await;
        Ok((process, pipes))
    }

    /// Returns the answer to a request. After an error, the process is killed, so that a late answer is never
    /// taken for that of the next request.
    async fn ask(&mut self, call: &Call) -> Result<String, RequestError> {
        self.warm_up().await;
        let Some((mut process, mut pipes)) = self.running.take() else {
            return Err(self.abort("cannot be started"));
        };
        if &*call.op == "setup" && has_ended(&mut process) {
            return Err(self.abort("gave no answer to `setup`: it has ended without reading it"));
        }
        let is_new = std::mem::take(&mut self.is_new);
        let extra = match &*call.op {
            "setup" | "teardown" => START_TIMEOUT,
            _ if is_new => self.lead_time,
            _ => Duration::ZERO,
        };

        let request = self.request(call).to_string();
        match tokio::time::timeout(self.route.timeout + extra, lines::exchange(&mut pipes, &request)).await {
            Ok(Ok(line)) => {
                self.running = line.ends_with('\n').then_some((process, pipes));
                self.has_answered = true;
                Ok(line)
            }
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                if &*call.op == "setup" {
                    tokio::time::sleep(SETUP_CRASH_PAUSE).await;
                }
                let why = format!("the client program gave no answer to `{}`: {error}", call.op);
                Err(self.route.fail_over(why))
            }
            Ok(Err(error)) => Err(self.abort(&format!("gave no answer to `{call}`: {error}"))),
            Err(_) if self.has_answered => Err(self.route.fail_over("no answer before the timeout")),
            Err(_) => {
                self.lead_time = START_TIMEOUT.min(2 * self.lead_time + self.route.timeout);
                Err(self.route.fail_over("no first answer; does the client flush its output?"))
            }
        }
    }

    fn request(&self, call: &Call) -> Value {
        let fields = [
            ("op", Some(Value::from(&*call.op))),
            ("key", call.key.as_deref().map(Value::from)),
            ("value", call.value.clone()),
            ("expect", call.expect.clone()),
            ("client", self.custom_client.as_deref().map(Value::from)),
            ("endpoint", Some(self.route.node().address.as_str().into())),
            ("run", Some(self.shared.identifier().into())),
        ];
        let fields = fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        fields.chain(call.more.clone()).collect()
    }

    /// Ends the run, because the program does not follow the protocol.
    fn abort(&self, problem: &str) -> RequestError {
        let message = self.shared.fatal.get_or_init(|| {
            format!(
                "The client program `{}` {problem}. It must answer each line with one such as \
                 {{\"event\":\"ok\",\"value\":1}}: see Recipes in docs/how-to/testing.md.",
                self.command[0]
            )
        });
        RequestError { is_definite: false, message: message.clone() }
    }
}

fn has_ended(process: &mut Process) -> bool {
    !matches!(process.try_wait(), Ok(None))
}
