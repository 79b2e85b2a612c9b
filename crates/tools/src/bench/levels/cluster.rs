//! A cluster of three members with one keyspace: resource usage, partitions and convergence.

use crate::supervisor::{Ports, Supervisor};
use http::Method;
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, Instant};
use synod_bench::Usage;
use synod_client::failure::Failure;
use synod_client::http::{Answer, HttpClient, redirect};
use synod_lab::{LiveAction, LiveCluster, LiveVerb};
use tokio::time::sleep;

/// The keyspace that is measured.
pub const KEYSPACE: &str = "measured";
/// Timeout of everything except convergence.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of convergence.
const CONVERGENCE_MAX: Duration = Duration::from_secs(600);
/// Polling interval, which limits the resolution of the convergence time.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// A running cluster.
pub struct Cluster {
    supervisor: Supervisor,
    /// One per member.
    clients: Vec<HttpClient>,
}

/// Resource usage of all members together.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    pub processor: Duration,
    /// Messages between members, of every kind.
    pub messages: u64,
}

impl Counters {
    /// Returns the usage since `before`.
    pub fn since(self, before: Counters) -> Counters {
        Counters {
            processor: self.processor.saturating_sub(before.processor),
            messages: self.messages.saturating_sub(before.messages),
        }
    }
}

/// Client endpoints on both sides of a partition. The minority is a single follower.
#[derive(Clone, Debug)]
pub struct Sides {
    pub minority: Vec<String>,
    pub majority: Vec<String>,
}

impl Cluster {
    /// Starts three members and creates the keyspace. Every member serves it when this returns.
    pub async fn start(folder: &Path, protocol: &str, level: &str) -> Result<Cluster, Failure> {
        let started = Supervisor::start_unwatched("levels", folder, protocol, 3, Ports::Any).await;
        let supervisor = started.map_err(Failure::Storage)?;
        let clients = supervisor.endpoints().iter().map(|address| HttpClient::new(address)).collect();
        let mut cluster = Cluster { supervisor, clients };
        match cluster.create(level).await {
            Ok(()) => Ok(cluster),
            Err(failure) => {
                cluster.stop().await;
                Err(failure)
            }
        }
    }

    async fn create(&mut self, level: &str) -> Result<(), Failure> {
        let path = format!("/v1/keyspaces/{KEYSPACE}");
        let model = json!({"model": level}).to_string();
        for i in 0..self.clients.len() {
            let begun = Instant::now();
            loop {
                let said = match self.ask(i, &Method::PUT, &path, &model).await {
                    Ok(answer) if answer.status.is_success() => {
                        let read = self.ask(i, &Method::GET, &format!("{path}/keys/none"), "").await?;
                        if read.status.is_success() {
                            break;
                        }
                        said(&read)
                    }
                    Ok(answer) => said(&answer),
                    Err(failure) => failure.text().to_owned(),
                };
                if begun.elapsed() > TIMEOUT {
                    return Err(Failure::Unreachable(format!("Cannot create the keyspace: {said}")));
                }
                sleep(LOOK_EVERY).await;
            }
        }
        Ok(())
    }

    pub async fn stop(&self) {
        self.supervisor.stop().await;
    }

    /// Client endpoints of the members.
    pub fn endpoints(&self) -> Vec<String> {
        self.supervisor.endpoints()
    }

    pub async fn figures(&mut self) -> Result<Counters, Failure> {
        let used = self.supervisor.pids().into_iter().filter_map(Usage::of).map(|usage| usage.processor);
        let mut figures = Counters { processor: used.sum(), messages: 0 };
        for i in 0..self.clients.len() {
            let status = self.status(i).await?;
            let peers = status["peers"].as_object().into_iter().flatten();
            figures.messages += peers.filter_map(|(_, peer)| peer["messages-sent"].as_u64()).sum::<u64>();
        }
        Ok(figures)
    }

    /// Partitions a follower from the other members, and waits until all links are blocked.
    pub async fn cut(&mut self) -> Result<Sides, Failure> {
        let names = self.supervisor.names();
        let leader = self.leader().await?;
        let alone = (0..names.len()).rev().find(|i| names[*i] != leader).unwrap_or(0);
        for (i, name) in names.iter().enumerate().filter(|(i, _)| *i != alone) {
            let action = LiveAction {
                verb: LiveVerb::Cut,
                node: Some(names[alone].clone()),
                peer: Some(name.clone()),
            };
            self.supervisor.act(&action).map_err(Failure::No)?;
            self.until_blocked(alone, name, true).await?;
            self.until_blocked(i, &names[alone], true).await?;
        }
        let (minority, majority): (Vec<_>, Vec<_>) =
            self.endpoints().into_iter().enumerate().partition(|(i, _)| *i == alone);
        let addresses = |side: Vec<(usize, String)>| side.into_iter().map(|(_, address)| address).collect();
        Ok(Sides { minority: addresses(minority), majority: addresses(majority) })
    }

    /// Heals all links, and waits until none is blocked.
    pub async fn heal(&mut self) -> Result<(), Failure> {
        let action = LiveAction { verb: LiveVerb::Heal, node: None, peer: None };
        self.supervisor.act(&action).map_err(Failure::No)?;
        let names = self.supervisor.names();
        for i in 0..names.len() {
            for other in names.iter().filter(|other| **other != names[i]) {
                self.until_blocked(i, other, false).await?;
            }
        }
        Ok(())
    }

    /// Waits until all members list the same keys and values. Returns the number of keys.
    pub async fn converge(&mut self) -> Result<usize, Failure> {
        let path = format!("/v1/keyspaces/{KEYSPACE}/keys?limit={}&consistency=eventual", super::load::KEYS);
        let begun = Instant::now();
        loop {
            let first = self.ask(0, &Method::GET, &path, "").await?.json();
            let mut same = first["keys"].is_array();
            for i in 1..self.clients.len() {
                // Reads at different times can be compared, because no client writes now.
                same = same && self.ask(i, &Method::GET, &path, "").await?.json()["keys"] == first["keys"];
            }
            if same {
                return Ok(first["keys"].as_array().map_or(0, Vec::len));
            }
            if begun.elapsed() > CONVERGENCE_MAX {
                return Err(Failure::No(format!("The members did not converge within {CONVERGENCE_MAX:?}.")));
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Returns the leader as soon as all members agree on it.
    async fn leader(&mut self) -> Result<String, Failure> {
        let begun = Instant::now();
        while begun.elapsed() < TIMEOUT {
            let mut leaders = Vec::new();
            for i in 0..self.clients.len() {
                leaders.push(self.status(i).await?["leader"].as_str().map(String::from));
            }
            if leaders.iter().all(|leader| *leader == leaders[0])
                && let Some(leader) = leaders.swap_remove(0)
            {
                return Ok(leader);
            }
            sleep(LOOK_EVERY).await;
        }
        Err(Failure::Unreachable("The members do not agree on a leader.".into()))
    }

    async fn until_blocked(&mut self, i: usize, peer: &str, wanted: bool) -> Result<(), Failure> {
        let begun = Instant::now();
        while begun.elapsed() < TIMEOUT {
            let link = &self.status(i).await?["peers"][peer];
            if link["block-in"] == wanted && link["block-out"] == wanted {
                return Ok(());
            }
            sleep(LOOK_EVERY).await;
        }
        Err(Failure::Unreachable("A link could not be cut or healed.".into()))
    }

    async fn status(&mut self, i: usize) -> Result<Value, Failure> {
        Ok(self.ask(i, &Method::GET, "/status", "").await?.json())
    }

    async fn ask(&mut self, i: usize, method: &Method, path: &str, body: &str) -> Result<Answer, Failure> {
        let client = &mut self.clients[i];
        let failed =
            |address: &str, why: String| Failure::Unreachable(format!("{address} does not answer: {why}."));
        let asked = tokio::time::timeout(TIMEOUT, async {
            match client.ask(method, path, &[], body.to_owned()).await {
                // Members close idle connections after some seconds. Every request here may be repeated.
                Err(_) => client.ask(method, path, &[], body.to_owned()).await,
                answered => answered,
            }
        })
        .await;
        let answer = asked
            .map_err(|_| failed(client.address(), format!("no answer within {TIMEOUT:?}")))?
            .map_err(|error| failed(client.address(), error.to_string()))?;
        let Some(elsewhere) = redirect(&answer) else { return Ok(answer) };
        let asked = HttpClient::new(&elsewhere).ask(method, path, &[], body.to_owned()).await;
        asked.map_err(|error| failed(&elsewhere, error.to_string()))
    }
}

/// Error message of a request that a member refused.
fn said(answer: &Answer) -> String {
    let message = answer.json()["error"]["message"].as_str().map(String::from);
    message.unwrap_or_else(|| format!("status {}", answer.status.as_u16()))
}
