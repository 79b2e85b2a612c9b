//! `synod verify`: checks a stopped data directory, or lets the members of a cluster check themselves.

use crate::common::api::{self, Client, EndpointFailure, Error};
use crate::common::arguments::Cluster;
use crate::common::failure::{Done, Failure};
use crate::common::http::endpoint;
use crate::common::progress::Progress;
use crate::common::runtime::block_on;
use clap::Args;
use http::Method;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use synod_api::monitoring::{Checks, Integrity, Status};
use synod_server::Verified;

pub const EXAMPLE: &str = "\
Examples:
  synod verify
  synod verify n1.data

With a directory, the command verifies the checksums of all files and changes
nothing. Without one, each member scrubs its files at the configured rate, and
the members compare their states. They repair any corruption that they find,
and the command waits up to two minutes for the repair.

Exit codes:
  0  everything is intact
  1  damage was found, even if it is repaired now; or the login was refused
  3  a member could not be checked
  4  the directory is in use, has another format, or cannot be read";

/// Interval between two requests for a member's progress.
const POLL: Duration = Duration::from_millis(100);
/// Maximum time for which the command waits for a repair, after the member's scrubbing.
const REPAIR_WAIT: Duration = Duration::from_secs(120);
/// Lowest expected speed of a member's digest. It bounds the wait for a digest that never reaches the leader.
const DIGEST_BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// Options of `synod verify`.
#[derive(Args, Debug)]
pub struct Verify {
    /// Data directory of a stopped member [default: all members of the running cluster]
    #[arg(value_name = "DIR")]
    pub directory: Option<PathBuf>,
    #[command(flatten)]
    pub cluster: Cluster,
}

/// The checks of one member.
struct Check {
    client: Client,
    targets: Checks,
    first: Status,
    last: Status,
    /// Last time at which the member was still scrubbing.
    scrubbed_at: Instant,
    verdict: Option<Verdict>,
}

enum Verdict {
    Intact,
    Repaired(String),
    Damaged(String),
    Unknown(String),
}

pub fn run(options: &Verify) -> Done {
    match &options.directory {
        Some(directory) => verify_directory(directory, options.cluster.json),
        None => report(&block_on(verify_cluster(&options.cluster))?, options.cluster.json),
    }
}

fn verify_directory(directory: &Path, is_json: bool) -> Done {
    let progress = Progress::new(0, "MiB");
    let verified = synod_server::verify_directory(directory, &mut |done, total| show(&progress, done, total));
    drop(progress);
    let Verified { files, bytes, problems } =
        verified.map_err(|error| Failure::Storage(error.to_string()))?;
    if is_json {
        println!(
            "{}",
            json!({"intact": problems.is_empty(), "files": files, "bytes": bytes, "problems": problems})
        );
    } else if problems.is_empty() {
        println!("{} is intact: {files} files, {bytes} bytes.", directory.display());
    } else {
        println!("{}", problems.join("\n"));
    }
    if problems.is_empty() {
        return Ok(());
    }
    Err(Failure::No(format!(
        "{} is damaged. Check the disk. Then start the member: it repairs itself from its peers, or says \
         what to do.",
        directory.display()
    )))
}

/// Returns the name and the verdict of each member.
async fn verify_cluster(cluster: &Cluster) -> Result<Vec<(String, Verdict)>, Failure> {
    let (mut checks, failures) = find_members(cluster).await?;
    // Only now, because a comparison can begin repairs at all members, and each must be counted.
    for check in &mut checks {
        check.targets = call(&check.client, Method::POST, "/verify").await?;
    }
    let progress = Progress::new(0, "MiB");
    let mut worked_at = Instant::now();
    // Any member may need the others' digests, so time counts only while all of them wait.
    while checks.iter().any(|check| check.verdict.is_none()) && worked_at.elapsed() < cluster.timeout {
        tokio::time::sleep(POLL).await;
        for check in checks.iter_mut().filter(|check| check.verdict.is_none()) {
            check.poll().await;
        }
        let can_compare = checks.iter().any(|check| {
            let is_sound = !matches!(check.verdict, Some(Verdict::Damaged(_) | Verdict::Unknown(_)));
            is_sound && check.last.leader.as_ref() == Some(&check.last.name)
        });
        if checks.iter().any(|check| check.verdict.is_none() && check.is_working(can_compare)) {
            worked_at = Instant::now();
        }
        let sum = |of: fn(&Integrity) -> u64| checks.iter().map(|check| of(&check.last.integrity)).sum();
        show(&progress, sum(|now| now.pass_bytes_done), sum(|now| now.pass_bytes));
    }
    let names: Vec<String> = checks.iter().flat_map(|check| check.last.peers.keys().cloned()).collect();
    let uncompared =
        || Verdict::Unknown("its files are intact, but no majority has compared its state".into());
    let mut verdicts: Vec<_> =
        checks.into_iter().map(|check| (check.last.name, check.verdict.unwrap_or_else(uncompared))).collect();
    for name in names {
        if verdicts.iter().all(|(known, _)| *known != name) {
            verdicts.push((name, Verdict::Unknown(format!("no answer ({})", describe(&failures)))));
        }
    }
    verdicts.sort_by(|one, other| one.0.cmp(&other.0));
    Ok(verdicts)
}

/// Reads the status at the given endpoints, and then at those of further members. Also returns the endpoints
/// that have failed, with their errors.
async fn find_members(cluster: &Cluster) -> Result<(Vec<Check>, Vec<EndpointFailure>), Failure> {
    let mut queue = VecDeque::from(cluster.endpoints().to_vec());
    let mut checks = Vec::<Check>::new();
    let mut failures = Vec::new();
    let mut tried = Vec::new();
    while let Some(address) = queue.pop_front().map(|address| endpoint(&address)) {
        if tried.contains(&address) || checks.first().is_some_and(|one| checks.len() > one.first.peers.len())
        {
            continue;
        }
        let client = api::client_at(std::slice::from_ref(&address), &cluster.login, cluster.timeout)?;
        match Check::new(client).await {
            Ok(check) if checks.iter().any(|known| known.first.name == check.first.name) => {}
            Ok(check) => {
                queue.extend(check.first.endpoints.iter().cloned());
                checks.push(check);
            }
            Err(Error::Unavailable(errors)) => failures.extend(errors),
            Err(error) => return Err(error.into()),
        }
        tried.push(address);
    }
    if checks.is_empty() { Err(Error::Unavailable(failures).into()) } else { Ok((checks, failures)) }
}

impl Check {
    async fn new(client: Client) -> Result<Check, Error> {
        let first: Status = call(&client, Method::GET, "/status").await?;
        let targets = first.integrity.checks;
        Ok(Check { client, targets, last: first.clone(), first, scrubbed_at: Instant::now(), verdict: None })
    }

    async fn poll(&mut self) {
        self.verdict = match call(&self.client, Method::GET, "/status").await {
            Ok(status) => {
                self.last = status;
                if self.is_scrubbing() {
                    self.scrubbed_at = Instant::now();
                }
                self.judge()
            }
            Err(Error::Unavailable(errors)) => {
                Some(Verdict::Unknown(format!("no answer ({}). See its log", describe(&errors))))
            }
            Err(error) => Some(Verdict::Unknown(api::describe(&error))),
        };
    }

    fn judge(&self) -> Option<Verdict> {
        let now = &self.last.integrity;
        if self.last.incarnation != self.first.incarnation {
            Some(Verdict::Unknown("it was started again meanwhile".to_owned()))
        } else if now.blocked || now.corrupt {
            Some(Verdict::Damaged(self.last.readiness.clone()))
        } else if now.repairing && self.scrubbed_at.elapsed() > REPAIR_WAIT {
            Some(Verdict::Damaged("its repair has not ended yet: see its log".to_owned()))
        } else if self.is_checking_files() || !self.has_digest() || !now.agrees {
            None
        } else if now.repairs > self.first.integrity.repairs {
            // The cause is that of the state's last repair, which may be an earlier one.
            let before = &self.first.integrity;
            let cause = now.cause.clone().filter(|_| before.repairing || now.cause != before.cause);
            Some(Verdict::Repaired(cause.unwrap_or_else(|| "see its log".to_owned())))
        } else {
            Some(Verdict::Intact)
        }
    }

    /// True unless the member only waits for others.
    fn is_working(&self, can_compare: bool) -> bool {
        let digest_time = Duration::from_secs(self.last.integrity.pass_bytes / DIGEST_BYTES_PER_SECOND_MIN);
        let is_in_time = self.scrubbed_at.elapsed() < REPAIR_WAIT + digest_time;
        self.is_checking_files()
            || can_compare && is_in_time && self.last.leader.is_some() && !self.has_digest()
    }

    fn is_checking_files(&self) -> bool {
        self.is_scrubbing() || self.last.integrity.repairing
    }

    fn is_scrubbing(&self) -> bool {
        let counters = self.last.integrity.checks;
        let targets = self.targets;
        counters.state_passes < targets.state_passes || counters.log_passes < targets.log_passes
    }

    fn has_digest(&self) -> bool {
        self.last.integrity.has_digest && self.last.integrity.checks.compared >= self.targets.compared
    }
}

async fn call<T: DeserializeOwned>(client: &Client, method: Method, path: &str) -> Result<T, Error> {
    serde_json::from_value(client.call(&api::request(method, path, &())).await?).map_err(|error| {
        let why = format!("not a member of Synod: {error}");
        Error::Unavailable(vec![EndpointFailure { endpoint: client.endpoint(), why }])
    })
}

fn report(verdicts: &[(String, Verdict)], is_json: bool) -> Done {
    for (name, verdict) in verdicts {
        let (result, reason) = match verdict {
            Verdict::Intact => ("intact", None),
            Verdict::Repaired(why) => ("repaired", Some(why)),
            Verdict::Damaged(why) => ("damaged", Some(why)),
            Verdict::Unknown(why) => ("unknown", Some(why)),
        };
        match reason {
            _ if is_json => println!("{}", json!({"name": name, "result": result, "reason": reason})),
            Some(why) => println!("{name}  {result}: {why}"),
            None => println!("{name}  {result}"),
        }
    }
    let any = |is: fn(&Verdict) -> bool| verdicts.iter().any(|(_, verdict)| is(verdict));
    if any(|verdict| matches!(verdict, Verdict::Damaged(_))) {
        Err(Failure::No("The cluster has damage that is not repaired.".to_owned()))
    } else if any(|verdict| matches!(verdict, Verdict::Repaired(_))) {
        Err(Failure::No(
            "Damage was found and repaired. Check the disks and memory of these members.".to_owned(),
        ))
    } else if any(|verdict| matches!(verdict, Verdict::Unknown(_))) {
        Err(Failure::Unreachable(
            "Not all members were checked. See `synod status`, and try again.".to_owned(),
        ))
    } else {
        Ok(())
    }
}

fn describe(failures: &[EndpointFailure]) -> String {
    let lines: Vec<String> =
        failures.iter().map(|EndpointFailure { endpoint, why }| format!("{endpoint}: {why}")).collect();
    if lines.is_empty() { "its address is unknown".to_owned() } else { lines.join("; ") }
}

fn show(progress: &Progress, bytes_done: u64, bytes: u64) {
    progress.set_length(bytes >> 20);
    progress.set_position(bytes_done >> 20);
}
