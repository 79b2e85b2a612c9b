//! Tasks of the demo: clients that transfer money, a reader of the total, a monitor of transactions in doubt,
//! and fault injection that kills members.

use super::Kill;
use super::banks::{BANKS, Banks, Ended};
use super::summary::Summary;
use crate::common::api::{self, Client, Error, Request, local_client, segment};
use crate::tools::log::Log;
use crate::tools::supervisor::Supervisor;
use http::Method;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};
use synod_api::sagas::{Saga, SagaAccepted, SagaRequest, SagaState};
use synod_api::transactions::{Transaction, TransactionList};
use synod_check::history::{Call, Outcome, Reply};
use synod_lab::LiveVerb;
use synod_protocols::rng::Rng;
use tokio::sync::watch;

/// Timeout of a client's request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between two reads of the total.
const COUNT_EVERY: Duration = Duration::from_millis(40);
/// Pause after a failed read of the total.
const COUNT_AGAIN: Duration = Duration::from_millis(5);
/// Interval between queries for transactions in doubt.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Pause between two waits for a saga.
const SAGA_EVERY: Duration = Duration::from_millis(20);
/// Maximum downtime of a killed member.
const AWAY_MAX: Duration = Duration::from_millis(1_500);

/// State that all tasks share.
#[derive(Clone)]
pub struct Context {
    /// The cluster of the coordinator, and that of the second bank if it has one.
    pub clusters: Vec<Supervisor>,
    pub banks: Banks,
    pub summary: Rc<RefCell<Summary>>,
    pub log: Rc<RefCell<Log>>,
    pub started: Instant,
    /// Becomes true when the tasks must end.
    pub stop: watch::Receiver<bool>,
}

impl Context {
    /// Creates a client. `number` selects its first member, so that clients are spread over the members.
    pub fn client(&self, number: usize) -> Client {
        let mut endpoints = self.clusters[0].endpoints();
        let first = number % endpoints.len();
        endpoints.rotate_left(first);
        local_client(&endpoints, TIMEOUT)
    }

    /// Creates a client of each cluster.
    pub fn monitors(&self) -> Vec<Client> {
        self.clusters.iter().map(|cluster| local_client(&cluster.endpoints(), TIMEOUT)).collect()
    }

    fn is_over(&self) -> bool {
        *self.stop.borrow()
    }

    /// Waits until `then`, or until the tasks must end.
    async fn until(&mut self, then: Instant) {
        let _ = tokio::time::timeout_at(then.into(), self.stop.wait_for(|stop| *stop)).await;
    }
}

/// Client task: transfers money, one transfer at a time, every `pause`.
pub async fn pay(mut context: Context, number: usize, mut rng: Rng, pause: Duration, by_saga: bool) {
    let client = context.client(number);
    let mut next = Instant::now() + pause.mul_f64(rng.below(1_000) as f64 / 1e3);
    context.until(next).await;
    while !context.is_over() {
        let transfer = context.banks.draw(&mut rng);
        let ticket =
            context.log.borrow_mut().invoke(&format!("c{number}"), &client.endpoint(), transfer.call());
        let begun = Instant::now();
        let ended = match by_saga {
            false => {
                let request = Request::new(Method::POST, "/v1/transactions").json(&transfer.transaction());
                Ended::of(api::call_once(&client, request).await)
            }
            true => carry_out(&client, &transfer.saga()).await,
        };
        context.log.borrow_mut().complete(ticket, ended.outcome(None));
        context.summary.borrow_mut().count(&ended, begun.elapsed());
        // A client that is late does not catch up on missed transfers.
        next = (next + pause).max(Instant::now());
        context.until(next).await;
    }
}

/// Starts a saga and waits until it ends.
async fn carry_out(client: &Client, saga: &SagaRequest) -> Ended {
    let request = Request::new(Method::POST, "/v1/sagas").json(saga);
    let begun: SagaAccepted = match api::call_once(client, request).await {
        Ok(begun) => begun,
        Err(error) => return Ended::failed(error),
    };
    let wait = Request::new(Method::GET, format!("/v1/sagas/{}?wait=1s", segment(&begun.saga)));
    // The saga continues in the cluster, so the wait is longer than the timeout of a request.
    let until = Instant::now() + 6 * TIMEOUT;
    loop {
        let why = match client.call::<Saga>(&wait).await {
            Ok(saga) => match saga.state {
                SagaState::Done => return Ended::Done(Default::default()),
                SagaState::Compensated => return Ended::Refused(saga.why.unwrap_or_default()),
                state => format!("it is {state}"),
            },
            Err(error) => api::describe(&error),
        };
        if Instant::now() >= until {
            return Ended::Unknown(why);
        }
        tokio::time::sleep(SAGA_EVERY).await;
    }
}

/// Task: reads the total repeatedly.
pub async fn count(mut context: Context) {
    let client = context.client(0);
    while !context.is_over() {
        let served = count_once(&context, &client).await.is_ok();
        let pause = if served { COUNT_EVERY } else { COUNT_AGAIN };
        context.until(Instant::now() + pause).await;
    }
}

/// Reads the total in one transaction. Fails if the read was not served.
pub async fn count_once(context: &Context, client: &Client) -> Result<i64, String> {
    let ticket = context.log.borrow_mut().invoke("reader", &client.endpoint(), Call::new("read"));
    let request = Request::new(Method::POST, "/v1/transactions").json(&context.banks.read());
    let ended = Ended::of(client.call(&request).await);
    let read = match &ended {
        Ended::Done(answer) => context.banks.balances(answer),
        Ended::InTheWay(why) | Ended::Refused(why) | Ended::Unserved(why) | Ended::Unknown(why) => {
            Err(why.clone())
        }
    };
    let money = &mut context.summary.borrow_mut().money;
    let (outcome, sum) = match read {
        Ok((all, sum)) => {
            money.seen(context.started.elapsed(), sum);
            (Outcome::Ok(Reply::value(all)), Ok(sum))
        }
        Err(why) => {
            money.unserved += 1;
            // A read has no effect, so one without an answer is recorded as failed.
            (Outcome::fail(&why), Err(why))
        }
    };
    context.log.borrow_mut().complete(ticket, outcome);
    sum
}

/// Task: counts the transactions in doubt repeatedly.
pub async fn monitor(mut context: Context) {
    let clients = context.monitors();
    while !context.is_over() {
        if let Ok(open) = open(&clients).await {
            let count = open.iter().filter(|one| one.in_doubt).count();
            context.summary.borrow_mut().doubt(count as u64);
        }
        context.until(Instant::now() + POLL_INTERVAL).await;
    }
}

/// Returns the open transactions of these clusters.
pub async fn open(clients: &[Client]) -> Result<Vec<Transaction>, Error> {
    let mut all = Vec::new();
    let request = Request::new(Method::GET, "/v1/transactions?state=open");
    for client in clients {
        let list: TransactionList = client.call(&request).await?;
        all.extend(list.transactions);
    }
    all.sort_by_key(|one| (one.id.clone(), !one.in_doubt));
    all.dedup_by_key(|one| one.id.clone());
    Ok(all)
}

/// Task: kills a member at every interval, and restarts it.
pub async fn kill(mut context: Context, mut rng: Rng, whom: Kill, every: Duration) {
    let away = AWAY_MAX.min(every / 2);
    let mut turn = 0;
    loop {
        context.until(Instant::now() + every).await;
        if context.is_over() || whom == Kill::Nobody {
            return;
        }
        let is_aimed = whom == Kill::Coordinator || whom == Kill::Any && turn % 2 == 0;
        let cluster = if is_aimed { 0 } else { rng.below(context.clusters.len() as u64) as usize };
        let supervisor = context.clusters[cluster].clone();
        let leader = supervisor.leader().await.ok();
        let names = supervisor.names();
        let drawn = names[rng.below(names.len() as u64) as usize].clone();
        let Some(victim) = (if is_aimed { leader.clone() } else { Some(drawn) }) else { continue };
        turn += 1;
        let led = cluster == 0 && leader.as_ref() == Some(&victim);
        let bank = BANKS[cluster];
        if supervisor.act_on(&victim, LiveVerb::Kill).is_err() {
            continue;
        }
        {
            let mut summary = context.summary.borrow_mut();
            summary.kills += 1;
            summary.coordinators_killed += u64::from(led);
        }
        let what = if led { ", the coordinator" } else { "" };
        context.log.borrow_mut().note(&format!("kill -9 {victim} of {bank}{what}"));
        context.until(Instant::now() + away).await;
        // If the member cannot start now, the end of the demo tries again.
        let _ = supervisor.act_on(&victim, LiveVerb::Start);
        context.log.borrow_mut().note(&format!("{victim} of {bank} starts again"));
    }
}
