//! `synod lock`: runs a command while holding a lock, reads the values of its holders, checks a sequencer, or
//! lists the locks.

use crate::common::api::{self, Error, print_json, segment};
use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::runtime::{asked_to_stop, block_on};
use crate::holding::{exit, stopped, supervise};
use crate::out;
use crate::table;
use clap::{Args, Subcommand};
use futures_util::{StreamExt, TryStreamExt};
use http::Method;
use serde_json::json;
use std::time::Duration;
use synod_api::locks::LockPage;
use synod_client::{Holder, LockMode, LockOptions};
use synod_locks::{Sequencer, mode_name};
use synod_server::parse_duration;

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
  # An election: the holder leads, and others read its value
  synod lock run scheduler --value host1:8080 -- synod lock show scheduler
  synod lock watch scheduler --limit 1
  synod lock list

The lock is held until the command's whole process group has ended. If the lease
cannot be renewed in time, these processes are suspended. They resume if the
lock has survived, and are killed otherwise, or if `synod lock` is killed.
If it is paused, or a process escapes as a daemon does, only a sequencer or a
fencing token keeps late writes out.

The exit code is the command's. It is 1 if the lock was not available or the
sequencer is stale, and 3 if the lock was lost.";

/// Subcommands of `synod lock`.
#[derive(Subcommand, Debug)]
pub enum LockCommand {
    /// Run a command while holding a lock
    Run(Lock),
    /// Print the value of a lock's holder. The exit code is 1 if there is no holder
    Show {
        /// Name of the lock
        name: String,
        #[command(flatten)]
        cluster: Cluster,
    },
    /// Print the value of a lock's holder whenever that changes, or an empty line if there is none
    Watch {
        /// Name of the lock
        name: String,
        /// Stop after this number of lines
        #[arg(long, value_name = "NUMBER")]
        limit: Option<usize>,
        #[command(flatten)]
        cluster: Cluster,
    },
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
    /// Value that others read with `synod lock show`, such as this machine's address
    #[arg(long, value_name = "TEXT")]
    pub value: Option<String>,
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
    /// TTL of the lease, after which others take over if this process or its machine fails
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub ttl: Duration,
    /// Time for which the command stays suspended while the cluster is unreachable. After that it is killed
    #[arg(long, value_name = "TIME", default_value = "45s", value_parser = parse_duration)]
    pub grace: Duration,
    #[command(flatten)]
    pub cluster: Cluster,
    /// Command to run, with its arguments. It receives the variables SYNOD_SEQUENCER and SYNOD_FENCING_TOKEN
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

pub fn run(command: &LockCommand) -> Done {
    match command {
        LockCommand::Run(options) => block_on(hold(options)),
        LockCommand::Show { name, cluster } => show(cluster, name),
        LockCommand::Watch { name, limit, cluster } => block_on(watch(cluster, name, *limit)),
        LockCommand::List(cluster) => list(cluster),
        LockCommand::Check { sequencer, cluster } => check(cluster, sequencer),
    }
}

async fn hold(options: &Lock) -> Done {
    let lock = acquire(options).await?;
    let ended = supervise(&options.command, &lock).await;

    // A command that a signal has ended may have left requests in flight.
    let has_failed = match &ended {
        Ok(status) => status.code().is_none(),
        Err(failure) => matches!(failure, Failure::Unreachable(_)),
    };
    if has_failed {
        lock.abandon().await;
    } else {
        // Ignore a loss: the lock was held until the command had ended.
        let _ = lock.release().await;
    }
    exit(ended?)
}

async fn acquire(options: &Lock) -> Result<synod_client::Lock, Failure> {
    let client = api::client(&options.cluster)?;
    let stop = asked_to_stop();
    tokio::pin!(stop);
    let claimed = tokio::select! {
        claimed = client.claim(&options.name, lock_options(options)) => claimed,
        () = &mut stop => return Err(stopped()),
    };
    let mut claim = claimed.map_err(|error| match error {
        Error::Invalid(why) | Error::Refused { status: 400 | 413, message: why, .. } => Failure::Usage(why),
        other => other.into(),
    })?;

    if claim.is_waiting() {
        eprintln!("Waiting for the lock `{}`.", options.name);
    }
    let acquired = tokio::select! {
        acquired = claim.acquire() => acquired.map_err(Failure::from),
        () = stop => Err(stopped()),
    };
    // The process ends before a release in the background would.
    claim.withdraw().await;
    acquired
}

fn lock_options(options: &Lock) -> LockOptions {
    // Arguments may contain secrets.
    let program = options.command[0].rsplit('/').next().unwrap_or_default();
    LockOptions {
        mode: if options.shared { LockMode::Shared } else { LockMode::Exclusive },
        value: options.value.clone().map(Into::into),
        label: options.label.clone().or_else(|| Some(format!("{program:.50}, pid {}", std::process::id()))),
        wait: options.wait_max.unwrap_or(Duration::MAX),
        ttl: options.ttl,
        lock_delay: options.lock_delay,
        grace: options.grace,
    }
}

fn show(cluster: &Cluster, name: &str) -> Done {
    let holders = block_on(api::client(cluster)?.holders(name))?;
    if cluster.json || !holders.is_empty() {
        print_holders(&holders, cluster.json);
    }
    if holders.is_empty() { Err(Failure::No(format!("Nobody holds the lock `{name}`."))) } else { Ok(()) }
}

async fn watch(cluster: &Cluster, name: &str, limit: Option<usize>) -> Done {
    let mut changes = api::client(cluster)?.watch_holders(name).take(limit.unwrap_or(usize::MAX));
    while let Some(holders) = changes.try_next().await? {
        print_holders(&holders, cluster.json);
    }
    Ok(())
}

/// Prints one line. A shared lock may have several values.
fn print_holders(holders: &[Holder], as_json: bool) {
    if as_json {
        let describe = |holder: &Holder| {
            let generation = holder.fencing_token.to_string();
            json!({"claim": holder.claim, "value": holder.value, "generation": generation})
        };
        print_json(&json!({"holders": Vec::from_iter(holders.iter().map(describe))}));
    } else {
        let values = holders.iter().flat_map(|holder| &holder.value).map(|value| &value.0[..]);
        out::row(&[&Vec::from_iter(values).join(&b", "[..])]);
    }
}

fn check(cluster: &Cluster, sequencer: &Sequencer) -> Done {
    let is_valid = block_on(api::client(cluster)?.check_sequencer(&sequencer.to_string()))?;
    let lock = &sequencer.lock;
    let mode = mode_name(sequencer.mode);
    let generation = sequencer.generation.0;
    if cluster.json {
        let generation = generation.to_string();
        println!("{}", json!({"valid": is_valid, "lock": lock, "mode": mode, "generation": generation}));
    } else {
        let lock = out::inline(lock);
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
