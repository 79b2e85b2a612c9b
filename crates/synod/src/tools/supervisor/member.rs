//! A member of a supervised cluster: its process, and requests to it.

use crate::common::http::{Answer, HttpClient, NoAnswer};
use http::{Method, StatusCode};
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use synod_api::monitoring::Faults;
use synod_api::to_json;
use synod_launcher::{Signal, send_signal};

/// Timeout for the start of a member.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of requests to a member.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Member {
    pub(super) name: String,
    pub(super) client: SocketAddr,
    pub(super) peer: SocketAddr,
    /// Addresses of the other APIs.
    pub(super) api_addresses: Vec<SocketAddr>,
    pub(super) data: PathBuf,
    pub(super) arguments: Vec<String>,
    pub(super) process: Mutex<State>,
}

/// State of a member's process.
#[derive(Default)]
pub(super) struct State {
    pub(super) pid: Option<u32>,
    pub(super) stopped: bool,
    /// True if the process was killed but has not ended yet.
    pub(super) killed: bool,
    /// True if the process must be started again as soon as it has ended.
    pub(super) again: bool,
}

impl Member {
    pub(super) fn process(&self) -> MutexGuard<'_, State> {
        lock(&self.process)
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<(), String> {
        let pid = self.process().pid.ok_or_else(|| format!("{} is not running.", self.name))?;
        send_signal(pid, signal).map_err(|e| format!("{}: {e}", self.name))
    }

    /// True if the member's process runs and is not paused.
    pub(super) fn can_answer(&self) -> bool {
        let process = self.process();
        process.pid.is_some() && !process.stopped
    }

    /// True if the member can serve clients now.
    async fn is_ready(&self) -> bool {
        let answer = ask(self.client, &Method::GET, "/readyz", String::new()).await;
        answer.is_some_and(|answer| answer.is_ok_and(|answer| answer.status == StatusCode::OK))
    }

    pub(super) async fn wait_until_ready(&self) -> Result<(), String> {
        let deadline = tokio::time::Instant::now() + START_TIMEOUT;
        loop {
            if self.is_ready().await {
                return Ok(());
            }
            if self.process().pid.is_none() || tokio::time::Instant::now() > deadline {
                let log = self.data.join("member.log");
                let text = fs::read_to_string(&log).unwrap_or_default();
                let last = text.lines().last().unwrap_or("no output");
                return Err(format!(
                    "{} did not start: {last}\nIts output is in {}.",
                    self.name,
                    log.display()
                ));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Locks a mutex, even if a holder panicked: the data is plain and remains valid.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Sends a request to a member. Returns `None` after a timeout.
async fn ask(
    client: SocketAddr,
    method: &Method,
    path: &str,
    body: String,
) -> Option<Result<Answer, NoAnswer>> {
    let mut client = HttpClient::new(&client.to_string());
    tokio::time::timeout(ANSWER_TIMEOUT, client.ask(method, path, &[], body)).await.ok()
}

pub(super) async fn post_fault(client: SocketAddr, body: &Faults) -> Result<(), String> {
    let answer = ask(client, &Method::POST, "/fault", to_json(body).to_string()).await;
    match answer.ok_or("it does not answer; it may be paused")? {
        Ok(answer) if answer.status.is_success() => Ok(()),
        Ok(answer) => {
            Err(String::from_utf8_lossy(&answer.body).lines().last().unwrap_or_default().to_owned())
        }
        Err(NoAnswer::NotSent(why)) => Err(why),
        Err(NoAnswer::Lost(_)) => Err("it closed the connection".to_owned()),
    }
}
