//! The phases of a run: start, preparation, load, recovery, final reads, and cleanup.

use super::cluster::{CALL_TIMEOUT, Cluster, Node, Problem};
use super::final_reads::{self, FinalReads, Reading};
use super::leader::LeaderChange;
use super::load::{Band, Load};
use super::plan::Plan;
use super::targets::Fault;
use super::wait::{Flag, retry_for};
use super::workload::{self, Actor, Client, Endpoint, Route, Shared};
use super::{Files, Test, faults, nemesis};
use crate::common::progress::Progress;
use crate::tools::log::Log;
use futures_util::future::join_all;
use std::rc::Rc;
use std::time::SystemTime;
use synod_check::history::{Header, History};
use synod_protocols::rng::{Rng, keyed};

const INTERRUPTED: &str = "The test was interrupted before its first operation.";

/// Result of a run.
pub struct Recording {
    pub history: History,
    /// Time of day at the beginning of the history.
    pub began: String,
    pub bands: Vec<Band>,
    pub leaders: Vec<LeaderChange>,
    pub problem: Option<Problem>,
    /// Summary of the check of durability, and of the target's own checks.
    pub audit: Option<String>,
    /// Each node's name with the result of its final reads. Empty if the run has not reached them.
    pub readings: Vec<(String, Reading)>,
    /// Descriptions of the repairs of nodes.
    pub repairs: Vec<String>,
    /// Nodes that the test has started.
    pub nodes: Vec<Node>,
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
    ///
    /// # Errors
    /// The system did not start or respond, or the history cannot be written.
    pub async fn record(self) -> Result<Recording, String> {
        let Run { options, plan, files, .. } = self;
        if !plan.running.is_empty() {
            return self.on(&plan.running, None).await;
        }
        self.progress.set_message("the nodes start");
        let cluster = Cluster::new(plan, &files.directory, &options.arguments).await;
        let mut cluster = cluster.map_err(|error| format!("Cannot prepare the nodes: {error}."))?;
        let recorded = match self.interrupt.unless(cluster.bootstrap()).await {
            Some(Ok(())) => self.on(&cluster.endpoints.clone(), Some(&mut cluster)).await,
            Some(Err(problem)) => Err(format!(
                "The nodes did not start: {}.\nRead their logs in {}.",
                problem.message(),
                files.directory.display()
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
            Err(error) if unrecorded.fatal.get().is_none() => Err(error.message),
            _ => Ok(()),
        };
        let prepared = self.interrupt.unless(retry_for(self.plan.retry, prepare)).await.ok_or(INTERRUPTED)?;
        prepared.map_err(|why| {
            format!("No node accepted the first request ({why}). Check that the system runs at this address.")
        })?;
        unrecorded.fatal.get().cloned().map_or(Ok(()), Err)?;
        let fault_duration = self.plan.fault_duration.unwrap_or_default() + faults::prolongation(self.plan);
        workload::etcd::extend_grace(&mut header, fault_duration);
        let recorded = self.prepared(header, endpoints, cluster).await;
        if !self.plan.running.is_empty() {
            self.progress.set_message("the data of the test is deleted");
            if let Err(error) = retry_for(self.plan.retry, async || first.clean_up().await).await {
                eprintln!("synod: The data of the test {} was not deleted: {}.", self.prefix, error.message);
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
        let mut clients: Vec<_> =
            (0..self.plan.clients).map(|at| self.client(at, endpoints, &shared)).collect();
        // Otherwise the first faults, or all of a short run, could be over before a client sends anything.
        self.progress.set_message("the clients start");
        let started = join_all(clients.iter_mut().map(|client| client.warm_up()));
        self.interrupt.unless(started).await.ok_or(INTERRUPTED)?;
        shared.log.borrow_mut().restart_clock();
        let began = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
        let load = Load::new(self.plan, shared.clone());
        let nodes = cluster.as_ref().map(|cluster| cluster.nodes.clone()).unwrap_or_default();
        let roles = (0..nodes.len()).filter(|_| self.plan.target.has_leader(nodes.len()));
        let roles = join_all(roles.map(|node| load.watch_role(&nodes, node)));
        // The nemesis is not dropped by an interruption: it gets the time to end its faults.
        let (loaded, nemesis, (), _) = tokio::join!(
            self.interrupt.unless(self.load(&load, &mut clients, endpoints, cluster.as_deref_mut())),
            nemesis::run(self.options.nemesis.as_deref(), endpoints, &load),
            load.supervise(&self.progress, &self.interrupt),
            load.stop.unless(roles),
        );
        shared.fatal.get().cloned().map_or(Ok(()), Err)?;
        let bands = load.take_bands();
        let lack = nemesis.or_else(|| self.plan.workload.untested(shared.log.borrow().so_far()));
        let lack = lack.or_else(|| faults::untested(self.plan, &bands));
        load.note("the load ends");
        let repairs = cluster.as_ref().map(|cluster| cluster.repairs.clone()).unwrap_or_default();
        let mut readings = Vec::new();
        let finished = match loaded {
            Some(Ok(())) => {
                let finish = self.finish(&load, &bands, &mut clients, endpoints, cluster, &mut readings);
                self.interrupt.unless(finish).await
            }
            other => other.map(|failed| failed.map(|()| None)),
        };
        shared.fatal.get().cloned().map_or(Ok(()), Err)?;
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
        Ok(Recording {
            history,
            began,
            bands,
            problem,
            audit,
            readings,
            repairs,
            leaders: load.take_leaders(),
            nodes,
        })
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
            // Otherwise a system that never syncs would lose its tables, and no read could show the harm.
            cluster.write_back().inspect_err(|_| load.stop.set())?;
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

    /// Waits for a write after the last fault, makes the final reads, and ends the target's own checks.
    /// Returns the summary of the checks, and sets `readings`.
    async fn finish(
        &self,
        load: &Load<'_>,
        bands: &[Band],
        clients: &mut [Box<dyn Client>],
        endpoints: &[Endpoint],
        cluster: Option<&mut Cluster>,
        readings: &mut Vec<(String, Reading)>,
    ) -> Result<Option<String>, Problem> {
        self.progress.set_message("a write after the last fault");
        self.plan.target.settle().await;
        clients.iter_mut().for_each(|client| client.route().set_exclusive(false));
        let has_recovered = match bands.iter().filter_map(|band| band.to).max() {
            Some(healed) => load.drive_until_change(clients, self.options.rate, healed).await,
            None => true,
        };

        self.progress.set_message("final reads");
        let FinalReads { nodes, durability } =
            final_reads::run(self.plan, clients, &load.shared, endpoints, cluster.as_deref(), bands).await;
        *readings = nodes;
        let mut audit = Ok(None);
        if let Some(cluster) = cluster {
            cluster.check_alive()?;
            audit = self.plan.target.end_audit(cluster).await;
        }

        match (durability, audit) {
            (Err(problem @ Problem::Violation(_)), _) | (_, Err(problem)) | (Err(problem), _) => Err(problem),
            _ if !has_recovered => Err(Problem::Inconclusive(format!(
                "no {} changed anything after the last fault, even {:?} after the load, so the system may \
                 not have recovered. Read the errors in the report",
                self.plan.workload.changes.join(" or "),
                self.plan.retry
            ))),
            (Ok(durability), Ok(audit)) => {
                Ok(durability.into_iter().chain(audit).reduce(|first, second| format!("{first}; {second}")))
            }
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
        let route = Route::new(endpoints, number, self.options.timeout).with_login(self.plan.login.clone());
        (self.plan.workload.client)(actor, route)
    }
}

#[cfg(test)]
mod tests;
