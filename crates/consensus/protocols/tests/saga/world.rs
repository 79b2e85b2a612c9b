//! An orchestrator of sagas on machine 10, and banks on machines 1 and so on, each with one account.
//!
//! After every step the banks' disks are checked: no step is done twice, none is undone twice, and none is
//! done after it was undone.

use super::subject::{
    BankService, Config, Event, Intervention, Orchestrator, Outcome, Plan, Request, Retry, SagaId,
    SagaRecord, ServiceConfig, ServiceRecord,
};
use crate::driver::either::Either;
use crate::driver::{Driver, Network};
use litemap::LiteMap;
use std::collections::BTreeSet;
use std::time::Duration;
use synod_protocols::log::Ticket;
use synod_protocols::{Checkpoint, Input, NodeId};

/// Initial balance of each account.
pub const BALANCE: u64 = 100;

pub const ORCHESTRATOR: NodeId = NodeId(10);

/// Timeouts of all steps. They are short, so that faults of a few seconds outlast them.
pub const RETRY: Retry = Retry {
    timeout: Duration::from_millis(100),
    backoff: Duration::from_millis(100),
    backoff_max: Duration::from_millis(6_400),
    deadline: Duration::from_secs(19),
};

/// An orchestrator or a bank.
pub type Machine = Either<Orchestrator, BankService>;

pub struct World {
    pub network: Network<Machine>,
    config: Config,
    /// All records that were ever durable at the orchestrator. Checkpoints repeat some.
    pub history: Vec<SagaRecord>,
    pub asked: LiteMap<Ticket, RequestRecord>,
    /// Steps that wait or have waited for manual intervention, also of sagas whose client does not know their
    /// id.
    pub paused: BTreeSet<(SagaId, String)>,
    /// Money from outside, for manual interventions.
    pub lent: u64,
    /// Number of times that the sum of all balances was wrong, and number of times that it was read.
    pub anomalies: (u64, u64),
}

/// One request, and what its client knows.
#[derive(Clone, Debug, Default)]
pub struct RequestRecord {
    pub plan: Option<Plan>,
    pub saga: Option<SagaId>,
    pub outcome: Option<Outcome>,
    pub paused: BTreeSet<String>,
    pub refused: Option<String>,
}

/// Returns the request of an operator.
pub fn intervention(ticket: Ticket, saga: SagaId, what: Intervention) -> Request {
    Request::Intervene { ticket, saga, by: "ann".into(), what }
}

/// The account at a bank: a at bank 1, b at bank 2.
pub fn account(bank: NodeId) -> String {
    char::from(b'a' + bank.0 as u8 - 1).to_string()
}

impl Driver for World {
    type Process = Machine;

    fn network(&self) -> &Network<Machine> {
        &self.network
    }

    fn network_mut(&mut self) -> &mut Network<Machine> {
        &mut self.network
    }

    fn config(&self, id: NodeId, _: u64) -> Either<Config, ServiceConfig> {
        match id {
            ORCHESTRATOR => Either::Left(self.config),
            _ => Either::Right(ServiceConfig::new([(account(id), BALANCE)])),
        }
    }

    fn hear(&mut self, _: NodeId, event: <Machine as synod_protocols::Process>::Event) {
        let Either::Left(event) = event else { return };
        let of = |asked: &mut LiteMap<Ticket, RequestRecord>,
                  saga: SagaId,
                  tell: &dyn Fn(&mut RequestRecord)| {
            asked.iter_mut().map(|(_, asked)| asked).filter(|asked| asked.saga == Some(saga)).for_each(tell);
        };
        match event {
            Event::Began { ticket, saga } => self.asked.entry(ticket).or_default().saga = Some(saga),
            Event::Refused { ticket, why } => {
                self.asked.entry(ticket).or_default().refused = Some(format!("{why:?}"));
            }
            Event::Agreed { .. } => {}
            Event::Paused { saga, step, .. } => {
                self.paused.insert((saga, step.clone()));
                of(&mut self.asked, saga, &|asked| asked.paused.extend([step.clone()]));
            }
            Event::Ended { saga, outcome } => {
                of(&mut self.asked, saga, &|asked| asked.outcome = Some(outcome.clone()));
            }
        }
    }

    /// Reads all accounts without locks.
    fn stepped(&mut self, id: NodeId, _: bool) {
        let services: Vec<&BankService> = self.banks().filter_map(|id| self.service(id)).collect();
        if id != ORCHESTRATOR && services.len() == self.banks().count() {
            let total: u64 = services.iter().flat_map(|service| service.accounts().values()).sum();
            let is_wrong = total != services.len() as u64 * BALANCE;
            self.anomalies.1 += 1;
            self.anomalies.0 += u64::from(is_wrong);
        }
    }

    fn written(&mut self, id: NodeId, first: usize) {
        if id != ORCHESTRATOR {
            return self.check_traps(id);
        }
        let records = &self.network.machines[&id].host.disk[first..];
        self.history.extend(records.iter().flatten().cloned().filter_map(Either::left));
    }
}

impl World {
    pub fn new(banks: u64, config: Config) -> World {
        let mut world = World {
            network: Network::default(),
            config,
            history: Vec::new(),
            asked: LiteMap::new(),
            paused: BTreeSet::new(),
            lent: 0,
            anomalies: (0, 0),
        };
        let ids: Vec<NodeId> = (1..=banks).map(NodeId).chain([ORCHESTRATOR]).collect();
        ids.iter().for_each(|id| world.network.install(*id));
        ids.into_iter().for_each(|id| world.start(id));
        world
    }

    pub fn banks(&self) -> impl Iterator<Item = NodeId> {
        self.network.machines.keys().copied().filter(|id| *id != ORCHESTRATOR)
    }

    /// The orchestrator, if it is up.
    pub fn orchestrator(&self) -> Option<&Orchestrator> {
        match self.network.process(ORCHESTRATOR)? {
            Either::Left(orchestrator) => Some(orchestrator),
            Either::Right(_) => None,
        }
    }

    /// The service of a bank, if it is up.
    fn service(&self, id: NodeId) -> Option<&BankService> {
        match self.network.process(id)? {
            Either::Left(_) => None,
            Either::Right(service) => Some(service),
        }
    }

    /// Records on a bank's disk.
    fn ledger(&self, id: NodeId) -> impl Iterator<Item = &ServiceRecord> {
        self.network.records(id).filter_map(|record| match record {
            Either::Left(_) => None,
            Either::Right(record) => Some(record),
        })
    }

    /// Writes a checkpoint of the orchestrator.
    pub fn checkpoint(&mut self) {
        if let Some(orchestrator) = self.orchestrator() {
            let records = orchestrator.checkpoint().into_iter().map(Either::Left).collect();
            self.network.machine(ORCHESTRATOR).host.checkpoint(records);
            self.settle(ORCHESTRATOR);
        }
    }

    pub fn ask(&mut self, request: impl FnOnce(Ticket) -> Request) -> Ticket {
        let ticket = Ticket(self.asked.len() as u64 + 1);
        let request = request(ticket);
        let plan = match &request {
            Request::Begin { plan, .. } => Some(plan.clone()),
            _ => None,
        };
        self.asked.insert(ticket, RequestRecord { plan, ..RequestRecord::default() });
        self.step(ORCHESTRATOR, Input::Request(Either::Left(request)));
        ticket
    }

    fn check_traps(&self, id: NodeId) {
        let mut done = BTreeSet::new();
        let mut undone = BTreeSet::new();
        for record in self.ledger(id) {
            match record {
                ServiceRecord::Acted { saga, step, .. } => {
                    assert!(done.insert((saga, step)), "TWICE: {id} does {saga} {step} again");
                    assert!(
                        !undone.contains(&(saga, step)),
                        "LATE: {id} does {saga} {step} after undoing it"
                    );
                }
                ServiceRecord::Compensated { saga, step, had_acted, .. } => {
                    assert!(undone.insert((saga, step)), "TWICE: {id} undoes {saga} {step} again");
                    let is_so = done.contains(&(saga, step)) == *had_acted;
                    assert!(is_so, "UNDONE: {id} undoes {saga} {step}, which it had not done");
                }
                ServiceRecord::Refused { .. } => {}
            }
        }
    }

    pub fn balance(&self, bank: NodeId) -> u64 {
        self.service(bank).map_or(0, |service| service.accounts()[&account(bank)])
    }

    /// Checks that every saga has ended, and that either all of its steps are done or all are undone.
    pub fn check_ended(&self) {
        for record in &self.history {
            let SagaRecord::Began { saga, plan } = record else { continue };
            let saga = *saga;
            let has_ended = self.history.contains(&SagaRecord::Ended { saga });
            assert!(has_ended, "NO PROGRESS: {saga} has not ended");
            let is_backward = |record: &SagaRecord| matches!(record, SagaRecord::Backward { saga: other, .. } if *other == saga);
            let is_undone = self.history.iter().any(is_backward);
            for step in &plan.steps {
                let is_own = |other: &SagaId, name: &String| *other == saga && *name == step.name;
                let did = |record: &ServiceRecord| matches!(record, ServiceRecord::Acted { saga, step, .. } if is_own(saga, step));
                let undid = |record: &ServiceRecord| match record {
                    ServiceRecord::Compensated { saga, step, had_acted, .. } => {
                        *had_acted && is_own(saga, step)
                    }
                    _ => false,
                };
                let remains = self.ledger(step.service).any(did) && !self.ledger(step.service).any(undid);
                let name = &step.name;
                assert!(remains != is_undone, "HALF: {saga} {name}: remains {remains}, undone {is_undone}");
            }
        }
    }

    pub fn check_money(&self) {
        let total: u64 = self.banks().map(|id| self.balance(id)).sum();
        let all = self.banks().count() as u64 * BALANCE + self.lent;
        assert!(total == all, "MONEY: there is {total}, not {all}");
    }
}
