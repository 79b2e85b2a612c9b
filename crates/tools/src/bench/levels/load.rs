//! Closed-loop clients, each connected to one member, and statistics of their requests.
//!
//! A client carries a session token. It follows a redirect to the leader and remembers that leader. A
//! redirect to the other side of a partition counts as a refusal, since a partition separates clients, too.

use super::history::{Number, WriteHistory};
use http::Method;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};
use synod_bench::Histogram;
use synod_client::http::{Answer, HttpClient, redirect};
use synod_protocols::rng::Rng;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{sleep, timeout};

/// Number of keys. Requests choose among them uniformly.
pub const KEYS: usize = 1000;
/// Size of a value in bytes.
pub const VALUE_BYTES: usize = 64;
/// Timeout of a request. A request that times out counts as refused.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// Pause of a client after a refused request.
const PAUSE: Duration = Duration::from_millis(20);

/// Condition that ends a load.
#[derive(Clone, Copy, Debug)]
pub enum Limit {
    /// Elapsed time. Requests in progress are finished.
    Time(Duration),
    /// Number of writes begun by all clients together, or elapsed time, whichever comes first.
    Writes(u64, Duration),
}

/// Parameters of a load.
#[derive(Clone, Debug)]
pub struct Load {
    pub keyspace: String,
    /// Endpoints of the members on one side of a partition, to which the clients connect.
    pub side: Vec<String>,
    /// Clients per member.
    pub clients: u16,
    /// Percentage of requests that are reads.
    pub reads: u64,
    pub limit: Limit,
    /// Seed of the clients' random choices; different for each load.
    pub seed: u64,
}

/// Statistics of a load.
#[derive(Clone, Debug, Default)]
pub struct Stats {
    /// Latencies of answered reads.
    pub reads: Histogram,
    /// Latencies of answered writes.
    pub writes: Histogram,
    pub reads_refused: u64,
    pub writes_refused: u64,
    /// Staleness of the stale reads.
    pub stale: Histogram,
    pub span: Duration,
}

struct Shared {
    load: Load,
    history: Rc<RefCell<WriteHistory>>,
    stats: RefCell<Stats>,
    writes_left: RefCell<u64>,
    until: Instant,
}

/// Runs a load and returns its statistics.
pub async fn run(load: Load, history: Rc<RefCell<WriteHistory>>) -> Stats {
    let (span, writes) = match load.limit {
        Limit::Time(span) => (span, u64::MAX),
        Limit::Writes(writes, span) => (span, writes),
    };
    let begun = Instant::now();
    let shared = Rc::new(Shared {
        load,
        history,
        stats: RefCell::default(),
        writes_left: RefCell::new(writes),
        until: begun + span,
    });
    let clients = LocalSet::new();
    clients
        .run_until(async {
            let mut running = JoinSet::new();
            for (member, address) in shared.load.side.iter().enumerate() {
                for number in 0..u64::from(shared.load.clients) {
                    let seed = (shared.load.seed << 32) + ((member as u64) << 16) + number;
                    let client = Client::new(Rc::clone(&shared), address, seed);
                    running.spawn_local(client.run());
                }
            }
            while running.join_next().await.is_some() {}
        })
        .await;
    let mut stats = shared.stats.borrow().clone();
    stats.span = begun.elapsed();
    stats
}

struct Client {
    shared: Rc<Shared>,
    home: HttpClient,
    /// The leader, after a redirect to it.
    leader: Option<HttpClient>,
    session: Option<String>,
    dice: Rng,
}

impl Client {
    fn new(shared: Rc<Shared>, address: &str, seed: u64) -> Client {
        Client { shared, home: HttpClient::new(address), leader: None, session: None, dice: Rng::new(seed) }
    }

    async fn run(mut self) {
        while Instant::now() < self.shared.until {
            let key = self.dice.below(KEYS as u64) as usize;
            let answered = if self.dice.below(100) < self.shared.load.reads {
                self.read(key).await
            } else if self.may_write() {
                self.write(key).await
            } else {
                return;
            };
            if !answered {
                sleep(PAUSE).await;
            }
        }
    }

    fn may_write(&self) -> bool {
        let mut left = self.shared.writes_left.borrow_mut();
        let some = *left > 0;
        *left = left.saturating_sub(1);
        some
    }

    async fn read(&mut self, key: usize) -> bool {
        let asked = Instant::now();
        let answer = self.ask(&Method::GET, key, String::new()).await;
        let mut stats = self.shared.stats.borrow_mut();
        match answer {
            Some(answer) => {
                stats.reads.record(asked.elapsed());
                let stale = self.shared.history.borrow().staleness(key, number(&answer), asked);
                stale.into_iter().for_each(|age| stats.stale.record(age));
                true
            }
            None => {
                stats.reads_refused += 1;
                false
            }
        }
    }

    async fn write(&mut self, key: usize) -> bool {
        let number = self.shared.history.borrow_mut().begin();
        let asked = Instant::now();
        let answer = self.ask(&Method::PUT, key, format!("{{\"value\":\"{number:0VALUE_BYTES$}\"}}")).await;
        let mut stats = self.shared.stats.borrow_mut();
        if answer.is_some() {
            let now = Instant::now();
            self.shared.history.borrow_mut().end(number, key, asked, now);
            stats.writes.record(now - asked);
        } else {
            stats.writes_refused += 1;
        }
        answer.is_some()
    }

    /// Sends a request. Returns `None` if it was refused or timed out.
    async fn ask(&mut self, method: &Method, key: usize, body: String) -> Option<Answer> {
        let asked = timeout(ANSWER_MAX, self.ask_whoever_can(method, key, body)).await;
        let answer = asked.ok().flatten().filter(|answer| answer.status.is_success());
        match &answer {
            None => self.leader = None,
            Some(answer) => {
                self.session = answer.header("synod-session").map(str::to_owned).or(self.session.take());
            }
        }
        answer
    }

    async fn ask_whoever_can(&mut self, method: &Method, key: usize, body: String) -> Option<Answer> {
        let path = format!("/v1/keyspaces/{}/keys/k{key:04}", self.shared.load.keyspace);
        let token = self.session.as_deref().map(|token| ("synod-session", token));
        let only_leader = *method != Method::GET;
        if only_leader && let Some(leader) = &mut self.leader {
            return leader.ask(method, &path, token.as_slice(), body).await.ok();
        }
        let answer = self.home.ask(method, &path, token.as_slice(), body.clone()).await.ok()?;
        let Some(elsewhere) = redirect(&answer) else { return Some(answer) };
        if !self.shared.load.side.contains(&elsewhere) {
            return None;
        }
        let mut leader = HttpClient::new(&elsewhere);
        let answer = leader.ask(method, &path, token.as_slice(), body).await.ok()?;
        self.leader = Some(leader);
        Some(answer)
    }
}

/// Returns the number of the write that a read returned.
fn number(answer: &Answer) -> Option<Number> {
    answer.json()["value"].as_str()?.parse().ok()
}
