//! The phases of a run: start, preparation, load, final reads, and cleanup.

use super::cluster::{CALL_TIMEOUT, Cluster, Problem};
use super::load::{Band, Load};
use super::plan::Plan;
use super::targets::Fault;
use super::wait::{Flag, insist};
use super::workload::{Actor, Client, Endpoint, Route, Shared};
use super::{Files, Test, faults, nemesis};
use crate::log::Log;
use futures_util::future::join_all;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, SystemTime};
use synod_check::history::{Header, History};
use synod_client::progress::Progress;
use synod_protocols::rng::{Rng, keyed};

/// Time for which the preparation, each final read and the cleanup are repeated in a running system.
const RETRY_RUNNING: Duration = Duration::from_secs(10);
/// The same for nodes that the test has started. These are known to be ready.
const RETRY_STARTED: Duration = Duration::from_secs(30);
const INTERRUPTED: &str = "The test was interrupted before its first operation.";

/// Result of a run.
pub struct Recording {
    pub history: History,
    /// Time of day at the beginning of the history.
    pub began: String,
    pub bands: Vec<Band>,
    pub problem: Option<Problem>,
    /// Summary of the target's own checks.
    pub audit: Option<String>,
    /// Name and log file of each node that the test has started.
    pub logs: Vec<(String, PathBuf)>,
}

pub(super) struct Run<'a> {
    pub options: &'a Test,
    pub plan: &'a Plan,
    pub files: &'a Files,
    /// Beginning of all keys.
    pub prefix: &'a str,
    pub interrupt: Flag,
    pub progress: Progress,
}

impl Run<'_> {
    /// Runs the test. No process is left afterwards.
    pub async fn record(self) -> Result<Recording, String> {
        let Run { options, plan, files, .. } = self;
        if !plan.running.is_empty() {
            return self.on(&plan.running, None).await;
        }
        self.progress.set_message("the nodes start");
        let cluster = Cluster::new(plan.target.clone(), plan.nodes, &files.folder, &options.arguments).await;
        let mut cluster = cluster.map_err(|error| format!("Cannot prepare the nodes: {error}."))?;
        let recorded = match self.interrupt.unless(cluster.found()).await {
            Some(Ok(())) => self.on(&cluster.endpoints.clone(), Some(&mut cluster)).await,
            Some(Err(problem)) => Err(format!(
                "The nodes did not start: {}.\nRead their logs in {}.",
                problem.words(),
                files.folder.display()
            )),
            None => Err(INTERRUPTED.into()),
        };
        cluster.stop().await;
        recorded
    }

    async fn on(&self, endpoints: &[Endpoint], cluster: Option<&mut Cluster>) -> Result<Recording, String> {
        self.progress.set_message("the first request");
        let mut header = self.header().await;
        let unrecorded = Shared::new(self.prefix, Log::new(header.clone(), None)?);
        let mut first = self.client(0, endpoints, &unrecorded);
        let prepare = async || match first.prepare(&mut header).await {
            Err(lost) if unrecorded.fatal.get().is_none() => Err(lost.words),
            _ => Ok(()),
        };
        let prepared = self.interrupt.unless(insist(self.retry_time(), prepare)).await.ok_or(INTERRUPTED)?;
        prepared.map_err(|why| {
            format!("No node accepted the first request ({why}). Check that the system runs at this address.")
        })?;
        unrecorded.fatal.get().cloned().map_or(Ok(()), Err)?;
        let recorded = self.prepared(header, endpoints, cluster).await;
        if !self.plan.running.is_empty() {
            self.progress.set_message("the data of the test is deleted");
            if let Err(lost) = insist(self.retry_time(), async || first.clean_up().await).await {
                eprintln!("synod: The data of the test {} was not deleted: {}.", self.prefix, lost.words);
            }
        }
        recorded
    }

    async fn prepared(
        &self,
        header: Header,
        endpoints: &[Endpoint],
        mut cluster: Option<&mut Cluster>,
    ) -> Result<Recording, String> {
        let shared = Shared::new(self.prefix, Log::new(header, Some(&self.files.history))?);
        let began = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
        let load = Load::new(self.plan, shared.clone());
        let mut clients: Vec<_> =
            (0..self.plan.clients).map(|at| self.client(at, endpoints, &shared)).collect();
        let nodes = cluster.iter().flat_map(|cluster| &cluster.nodes);
        let logs = nodes.map(|node| (node.name.clone(), node.log.clone())).collect();
        // The nemesis is not dropped by an interruption: it gets the time to end its faults.
        let (loaded, nemesis, ()) = tokio::join!(
            self.interrupt.unless(self.load(&load, &mut clients, endpoints, cluster.as_deref_mut())),
            nemesis::run(self.options.nemesis.as_deref(), endpoints, &load),
            load.supervise(&self.progress, &self.interrupt),
        );
        shared.fatal.get().cloned().map_or(Ok(()), Err)?;
        let bands = load.take_bands();
        let lack = nemesis.or_else(|| self.plan.workload.untested(shared.log.borrow().so_far()));
        let lack = lack.or_else(|| {
            let is_injected = |fault: &Fault| bands.iter().any(|band| band.fault == fault.to_string());
            let has_faults = self.plan.faults.is_empty() || self.plan.faults.iter().any(is_injected);
            (!has_faults).then(|| "no fault was injected. Use a longer --for".to_owned())
        });
        load.note("the load ends");
        let finished = match loaded {
            Some(Ok(())) => self.interrupt.unless(self.finish(&mut clients, cluster)).await,
            other => other.map(|failed| failed.map(|()| None)),
        };
        let (audit, problem) = match finished {
            Some(Ok(audit)) => (audit, lack.map(Problem::Inconclusive)),
            Some(Err(problem)) => (None, Some(problem)),
            None => {
                (None, Some(Problem::Inconclusive("the test was interrupted before its final reads".into())))
            }
        };
        let log = shared.log.borrow();
        log.problem().cloned().map_or(Ok(()), Err)?;
        let mut history = log.so_far().clone();
        history.number_lines();
        Ok(Recording { history, began, bands, problem, audit, logs })
    }

    async fn load(
        &self,
        load: &Load<'_>,
        clients: &mut [Box<dyn Client>],
        endpoints: &[Endpoint],
        cluster: Option<&mut Cluster>,
    ) -> Result<(), Problem> {
        let faults = async {
            let Some(cluster) = cluster else { return Ok(()) };
            self.plan.target.begin_audit(cluster, &self.plan.workload);
            faults::run(load, cluster, Rng::new(self.plan.seed)).await.inspect_err(|_| load.stop.set())
        };
        let compactions = async {
            if self.plan.faults.contains(&Fault::Compact) {
                load.stop.unless(faults::compact(load, endpoints)).await;
            }
        };
        let clients = join_all(clients.iter_mut().map(|client| load.drive(&mut **client, self.options.rate)));
        tokio::join!(faults, compactions, clients).0
    }

    /// Lets every client read all data, and ends the target's own checks. Returns their summary.
    async fn finish(
        &self,
        clients: &mut [Box<dyn Client>],
        cluster: Option<&mut Cluster>,
    ) -> Result<Option<String>, Problem> {
        self.progress.set_message("final reads");
        self.plan.target.settle().await;
        clients.iter_mut().for_each(|client| client.route().is_pinned = false);
        let finished = join_all(clients.iter_mut().map(|client| client.finish(self.retry_time()))).await;
        let mut audit = None;
        if let Some(cluster) = cluster {
            cluster.check_alive()?;
            audit = self.plan.target.end_audit(cluster).await?;
        }
        match finished.iter().filter(|has_finished| !**has_finished).count() {
            0 => Ok(audit),
            failed => Err(Problem::Inconclusive(format!(
                "the final reads of {failed} of {} clients failed or did not converge, so writes may be \
                 lost. Read the errors in the report, and let a nemesis end its faults",
                finished.len()
            ))),
        }
    }

    async fn header(&self) -> Header {
        let Plan { target, workload, clients, seed, running, .. } = self.plan;
        let version = async {
            let mut command = tokio::process::Command::from(target.version().filter(|_| running.is_empty())?);
            let output = tokio::time::timeout(CALL_TIMEOUT, command.kill_on_drop(true).output()).await;
            Some(String::from_utf8_lossy(&output.ok()?.ok()?.stdout).lines().next()?.to_owned())
        };
        Header {
            source: Some(version.await.unwrap_or_else(|| self.options.target().to_owned())),
            about: Some(format!("synod test: workload {}, {clients} clients, seed {seed}", workload.name)),
            ..Header::new(workload.object)
        }
    }

    fn client(&self, number: usize, endpoints: &[Endpoint], shared: &Rc<Shared>) -> Box<dyn Client> {
        let rng = Rng::new(keyed(self.plan.seed, 1, number as u64));
        let actor = Actor { name: format!("c{number}"), rng, shared: shared.clone() };
        (self.plan.workload.client)(actor, Route::new(endpoints, number, self.options.timeout))
    }

    fn retry_time(&self) -> Duration {
        if self.plan.running.is_empty() { RETRY_STARTED } else { RETRY_RUNNING }
    }
}
