//! `synod lock`: runs a command while holding a lock, checks a sequencer, or lists the locks.

use crate::common::api::{self, Client, Error, new_key, segment};
use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::runtime::{asked_to_stop, block_on};
use crate::holding::{Holding, PAUSE, exit, keep, stopped, supervise};
use crate::table;
use clap::{Args, Subcommand};
use http::Method;
use serde_json::json;
use std::cell::Cell;
use std::ffi::OsString;
use std::process::ExitStatus;
use std::time::Duration;
use synod_api::locks::{ClaimRequest, ClaimStatus, LockMode, LockPage, Released, ValidSequencer};
use synod_locks::{Claim, Estimate, Mode, Sequencer, mode_name};
use synod_server::{clock, parse_duration};
use tokio::time::{sleep, timeout};

pub const EXAMPLE: &str = "\
Examples:
  # Only one machine at a time makes the backup
  synod lock run backup -- echo 'this is the backup'
  # Readers share a lock. Give up if a writer has it for 5 s
  synod lock run backup --shared --wait-max 5s -- echo 'reading the backup'
  # The write takes effect only while this command has the lock
  synod lock run job -- sh -c 'synod put done 1 --sequencer \"$SYNOD_SEQUENCER\"'
  # A resource checks that its client still holds the lock
  synod lock run job -- sh -c 'synod lock check \"$SYNOD_SEQUENCER\"'
  synod lock list

The lock is held until the command's whole process group has ended. If the lease
cannot be renewed in time, these processes are suspended. They resume if the
lock has survived, and are killed otherwise, or if `synod lock` is killed.
If it is paused, or a process escapes as a daemon does, only a sequencer or a
fencing token keeps late writes out.

The exit code is the command's. It is 1 if the lock was not available or the
sequencer is stale, and 3 if the lock was lost.";

/// Shortest time to live. A shorter one leaves no time to renew it.
const TTL_MIN: Duration = Duration::from_secs(1);
/// Longest time for which one request waits in the queue.
const POLL_MAX: Duration = Duration::from_secs(10);

/// Subcommands of `synod lock`.
#[derive(Subcommand, Debug)]
pub enum LockCommand {
    /// Run a command while holding a lock
    Run(Lock),
    /// List the locks with their holders and queues
    List(Cluster),
    /// Check that a sequencer is still valid
    Check {
        /// Value of SYNOD_SEQUENCER that the holder of the lock received
        sequencer: Sequencer,
        #[command(flatten)]
        cluster: Cluster,
    },
}

/// Options of `synod lock run`.
#[derive(Args, Debug)]
pub struct Lock {
    /// Name of the lock
    pub name: String,
    /// Share the lock with other readers
    #[arg(long)]
    pub shared: bool,
    /// Maximum time to wait for the lock. With 0s, try only once [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub wait_max: Option<Duration>,
    /// Time for which the lock stays unavailable after this holder fails, at most 60s
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = parse_duration)]
    pub lock_delay: Duration,
    /// Description of this holder in `synod lock list` [default: the command and the process id]
    #[arg(long, value_name = "TEXT")]
    pub label: Option<String>,
    #[command(flatten)]
    pub holding: Holding,
    #[command(flatten)]
    pub cluster: Cluster,
    /// Command to run, with its arguments. It receives the variables SYNOD_SEQUENCER and SYNOD_FENCING_TOKEN
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

pub fn run(command: &LockCommand) -> Done {
    match command {
        LockCommand::Run(options) => block_on(hold(options)),
        LockCommand::List(cluster) => list(cluster),
        LockCommand::Check { sequencer, cluster } => check(cluster, sequencer),
    }
}

/// Accepts a hidden alias of `synod lock run`, in which the lock's name directly follows `lock`.
pub fn maybe_insert_run(arguments: &mut Vec<OsString>) {
    let [_, command, name, rest @ ..] = &arguments[..] else { return };
    let is_subcommand = name.to_str().is_some_and(LockCommand::has_subcommand);
    if command == "lock" && !is_subcommand && rest.iter().any(|word| word == "--") {
        arguments.insert(2, "run".into());
    }
}

async fn hold(options: &Lock) -> Done {
    let name = options.name.as_str();
    let request = request(options, name)?;
    let mut claimant = Claimant { options, name, client: api::client(&options.cluster)?, path: None };
    let wait = options.wait_max.filter(|wait| !wait.is_zero()).unwrap_or(Duration::MAX);
    let acquired = tokio::select! {
        acquired = timeout(wait, claimant.acquire(&request)) => acquired.unwrap_or_else(|_| {
            Err(Failure::No(format!("The lock was not available within {wait:?}. See `synod lock list`.")))
        }),
        () = asked_to_stop() => Err(stopped()),
    };
    let ended = match acquired {
        Ok((sequencer, estimate)) => claimant.run(&sequencer, estimate).await,
        Err(failure) => Err(failure),
    };
    // A command that a signal has ended may have left requests in flight.
    let has_failed = match &ended {
        Ok(status) => status.code().is_none(),
        Err(failure) => matches!(failure, Failure::Unreachable(_)),
    };
    claimant.release(has_failed).await;
    exit(ended?)
}

/// Returns the body of the claim.
fn request(options: &Lock, name: &str) -> Result<ClaimRequest, Failure> {
    if options.holding.ttl < TTL_MIN {
        return Err(Failure::Usage(format!("--ttl is too short: use at least {TTL_MIN:?}.")));
    }
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    // Arguments may contain secrets.
    let program = options.command[0].rsplit('/').next().unwrap_or_default();
    let claim = Claim {
        lock: name.to_owned(),
        mode: if options.shared { Mode::Shared } else { Mode::Exclusive },
        ttl_ms: millis(options.holding.ttl),
        delay_ms: millis(options.lock_delay),
        label: options.label.clone().unwrap_or_else(|| format!("{program:.50}, pid {}", std::process::id())),
        value: None,
        key: None,
    };
    claim.check().map_err(|why| Failure::Usage(why.to_string()))?;
    Ok(ClaimRequest {
        mode: if options.shared { LockMode::Shared } else { LockMode::Exclusive },
        ttl_ms: Some(claim.ttl_ms),
        lock_delay_ms: claim.delay_ms,
        label: claim.label,
        value: None,
        queue: options.wait_max != Some(Duration::ZERO),
    })
}

/// A client with at most one claim.
struct Claimant<'a> {
    options: &'a Lock,
    name: &'a str,
    client: Client,
    /// Path of the claim.
    path: Option<String>,
}

impl Claimant<'_> {
    /// Waits for the lock. If the claim expires meanwhile, it makes a new one.
    async fn acquire(&mut self, request: &ClaimRequest) -> Result<(Sequencer, Estimate), Failure> {
        let Holding { ttl, grace } = self.options.holding;
        let mut key = new_key();
        let mut has_waited = false;
        let mut failures = 0;
        loop {
            let sent = clock::now();
            let answer = match &self.path {
                Some(_) => self.renew((ttl / 4).min(POLL_MAX)).await,
                None => self.claim(request, &key).await,
            };
            match answer {
                Ok(Some(claim)) => match claim.sequencer.as_ref().and_then(|text| text.parse().ok()) {
                    Some(sequencer) => {
                        let estimate = Estimate::new(sent, remaining(&claim), grace);
                        // After a slow response, the command would begin close to jeopardy.
                        if clock::now() < estimate.renew_at() {
                            return Ok((sequencer, estimate));
                        }
                    }
                    None if has_waited => {}
                    None => {
                        eprintln!("Waiting for the lock `{}`.", self.name);
                        has_waited = true;
                    }
                },
                Ok(None) => (self.path, key) = (None, new_key()),
                Err(error @ Error::Refused { status: 400..=499, .. }) => return Err(error.into()),
                // A silent member has used up the timeout. Another one may answer.
                Err(Error::OutcomeUnknown(_)) if failures < self.options.cluster.endpoints().len() => {
                    failures += 1;
                }
                Err(_) if has_waited || self.path.is_some() => sleep(PAUSE).await,
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn run(&self, sequencer: &Sequencer, estimate: Estimate) -> Result<ExitStatus, Failure> {
        let estimate = Cell::new(estimate);
        let command = &self.options.command;
        let token = sequencer.generation.0.to_string();
        let variables = [("SYNOD_SEQUENCER", sequencer.to_string()), ("SYNOD_FENCING_TOKEN", token)];
        let renew = async || Ok(self.renew(Duration::ZERO).await?.as_ref().map(remaining));
        tokio::select! {
            biased;
            ended = supervise(command, &variables, &estimate) => ended,
            never = keep(&estimate, renew) => match never {},
        }
    }

    async fn claim(&mut self, request: &ClaimRequest, key: &str) -> Result<Option<ClaimStatus>, Error> {
        let claims = format!("/v1/locks/{}/claims", segment(self.name));
        let request = api::request(Method::POST, &claims, request);
        let answer = api::call_once::<ClaimStatus>(&self.client, request, key).await;
        if let Ok(status) = &answer {
            self.path = Some(format!("{claims}/{}", status.claim.id));
        }
        Self::unless_ended(answer)
    }

    /// Renews the claim. The timeout leaves time to ask other members before jeopardy.
    async fn renew(&self, wait: Duration) -> Result<Option<ClaimStatus>, Error> {
        let Some(path) = &self.path else { return Ok(None) };
        let path = format!("{path}/renew?wait-ms={}", wait.as_millis());
        let client =
            self.client.with_timeout(wait + self.options.cluster.timeout.min(self.options.holding.ttl / 4));
        Self::unless_ended(client.call(&api::request(Method::POST, &path, &())).await)
    }

    /// Ends the claim. If no member answers, it expires.
    async fn release(&mut self, has_failed: bool) {
        let Some(path) = self.path.take().map(|path| format!("{path}?failed={has_failed}")) else { return };
        let client = self.client.with_timeout(self.options.cluster.timeout.min(self.options.holding.ttl));
        let request = api::request(Method::DELETE, &path, &()).idempotency_key(&new_key());
        let answer = client.call::<Released>(&request).await;
        if Self::unless_ended(answer).is_err() {
            eprintln!("The lock `{}` could not be released. It expires by itself.", self.name);
        }
    }

    /// Returns `None` for a claim that has ended.
    fn unless_ended<T>(answer: Result<T, Error>) -> Result<Option<T>, Error> {
        match answer {
            Err(Error::Refused { code, .. }) if code == "claim-unknown" => Ok(None),
            answer => answer.map(Some),
        }
    }
}

fn remaining(claim: &ClaimStatus) -> Duration {
    Duration::from_millis(claim.remaining_ms)
}

fn check(cluster: &Cluster, sequencer: &Sequencer) -> Done {
    let path = format!("/v1/sequencers/{}", segment(&sequencer.to_string()));
    let is_valid = match api::call(cluster, Method::GET, &path) {
        Ok(ValidSequencer { .. }) => true,
        Err(Error::Refused { code, .. }) if code == "sequencer-stale" => false,
        Err(error) => return Err(error.into()),
    };
    let lock = &sequencer.lock;
    let mode = mode_name(sequencer.mode);
    let generation = sequencer.generation.0;
    if cluster.json {
        let generation = generation.to_string();
        println!("{}", json!({"valid": is_valid, "lock": lock, "mode": mode, "generation": generation}));
    } else {
        println!("{}: {lock}, {mode}, generation {generation}", if is_valid { "valid" } else { "stale" });
    }
    if is_valid { Ok(()) } else { Err(Failure::No(String::new())) }
}

fn list(cluster: &Cluster) -> Done {
    let mut locks = Vec::new();
    let mut after = Some(String::new());
    while let Some(name) = after {
        let page: LockPage = api::call(cluster, Method::GET, &format!("/v1/locks?after={}", segment(&name)))?;
        locks.extend(page.locks);
        after = page.next;
    }
    if cluster.json {
        println!("{}", json!({"locks": locks}));
        return Ok(());
    }
    if locks.is_empty() {
        println!("There are no locks. `synod lock run` acquires one.");
    }
    let mut rows = Vec::new();
    for lock in &locks {
        let name = lock.lock.as_str();
        let generation = lock.generation.as_deref().unwrap_or("-");
        if lock.holders.is_empty() {
            rows.push([name, generation, lock.state.name(), "", "", ""].map(String::from));
        }
        for (claims, state) in [(&lock.holders, "held"), (&lock.waiting, "waiting")] {
            for claim in claims {
                rows.push(
                    [name, generation, state, claim.mode.name(), &claim.id, &claim.label].map(String::from),
                );
            }
        }
        if let Some(next) = &lock.next {
            eprintln!("More claims are waiting: GET /v1/locks/{}?after={next} lists them.", segment(name));
        }
    }
    table::print(["lock", "generation", "state", "mode", "claim", "label"], rows);
    Ok(())
}
