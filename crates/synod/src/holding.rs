//! Code that `synod lock` and `synod elect` share: a lease that is renewed, and a program that runs while it
//! lasts.

use bytes::Bytes;
use clap::Args;
use http::HeaderValue;
use rustix::process::{Pid, Signal, kill_process};
use std::cell::{Cell, RefCell};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;
use synod_client::arguments::{Endpoints, Login};
use synod_client::failure::{Done, Failure};
use synod_client::grpc::{self, CallError, Connection, NoAnswer, Status, UNAVAILABLE};
use synod_client::runtime::asked_to_stop;
use synod_etcd::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
    LeaseRevokeResponse,
};
use synod_server::parse_duration;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

/// Pause before another member is asked.
const PAUSE: Duration = Duration::from_millis(200);

/// Options for the lease and the program.
#[derive(Args, Debug)]
pub struct Holding {
    /// Time after which others take over if this process or its machine fails
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    pub ttl: Duration,
    #[command(flatten)]
    pub at: Endpoints,
    #[command(flatten)]
    pub login: Login,
    /// Command to run, with its arguments. The fencing token is in SYNOD_FENCING_TOKEN, and the key in
    /// SYNOD_LOCK_KEY
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// Proof of a lock or a leadership.
#[derive(Clone, Debug)]
pub struct Place {
    /// Key that exists as long as the lease has it.
    pub key: Bytes,
    /// Revision at which the key was created. Later holders have higher ones.
    pub token: i64,
}

/// Result of a wait: the place, or the status with which a member refused it.
pub type Waited = Result<Result<Place, Status>, NoAnswer>;

/// Waits for a place with a new lease, runs the program, and gives the place back. `wait` asks one member for
/// the place.
pub async fn hold(options: &Holding, wait: impl AsyncFn(&mut Connection, i64) -> Waited) -> Done {
    let endpoints = &options.at.endpoints;
    for tried in 0.. {
        // Each attempt has a lease of its own. A member that lost the connection to this process gives the
        // earlier place back, perhaps late.
        let lease = Lease::grant(options).await?;
        let waited = async {
            let mut connection = grpc::connect(&endpoints[tried % endpoints.len()]).await?;
            connection.token = lease.token.borrow().clone();
            wait(&mut connection, lease.id).await
        };
        let waited = tokio::select! {
            waited = waited => waited,
            why = lease.lost() => Err(why.into()),
            () = asked_to_stop() => {
                lease.revoke().await;
                return Err(Failure::No("Stopped before the command was run.".to_owned()));
            }
        };
        let ended = match waited {
            Ok(Ok(place)) => run(options, &lease, &place).await,
            Ok(Err((code, message))) if code != UNAVAILABLE => Err(CallError::refused(code, message).into()),
            // The member has failed, or has lost its leader.
            Ok(Err(_)) | Err(_) => {
                lease.revoke().await;
                sleep(PAUSE).await;
                continue;
            }
        };
        lease.revoke().await;
        return ended;
    }
    Ok(())
}

/// Runs the program until it ends or the lease is lost.
async fn run(options: &Holding, lease: &Lease<'_>, place: &Place) -> Done {
    let (program, arguments) = options.command.split_first().expect("clap requires a command");
    let mut child = Command::new(program)
        .args(arguments)
        .env("SYNOD_FENCING_TOKEN", place.token.to_string())
        .env("SYNOD_LOCK_KEY", String::from_utf8_lossy(&place.key).into_owned())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| Failure::Usage(format!("Cannot run `{program}`: {error}.")))?;
    loop {
        tokio::select! {
            status = child.wait() => return match status {
                Ok(status) if status.success() => Ok(()),
                Ok(status) => Err(Failure::Program(code(status))),
                Err(error) => Err(Failure::Usage(format!("Cannot wait for `{program}`: {error}."))),
            },
            why = lease.lost() => {
                // Ignore the error: the program may have ended in the meantime.
                let _ = child.kill().await;
                return Err(Failure::Unreachable(format!("`{program}` was killed, because {why}.")));
            }
            () = asked_to_stop() => terminate(&child),
        }
    }
}

fn terminate(child: &Child) {
    let pid = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
    if let Some(pid) = pid {
        // Ignore the error: the program may have ended in the meantime.
        let _ = kill_process(pid, Signal::TERM);
    }
}

/// Returns the exit code as a shell does: 128 and the signal, if a signal has ended the program.
fn code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

/// A lease of this process.
struct Lease<'a> {
    endpoints: &'a [String],
    login: &'a Login,
    /// Token of the user, if permissions are checked.
    token: RefCell<Option<HeaderValue>>,
    id: i64,
    ttl: Duration,
    /// Time at which the last successful request was sent. The lease lasts from then on.
    renewed: Cell<Instant>,
}

impl<'a> Lease<'a> {
    async fn grant(Holding { ttl, at, login, .. }: &'a Holding) -> Result<Lease<'a>, Failure> {
        let endpoints = &at.endpoints;
        let seconds = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX).max(1);
        let timeout = (*ttl).max(PAUSE);
        let token = grpc::authenticate(login, endpoints, timeout).await?;
        let (request, granted) = (LeaseGrantRequest { id: 0, ttl: seconds }, Instant::now());
        let answer: LeaseGrantResponse =
            grpc::call_as(token.as_ref(), endpoints, timeout, "/etcdserverpb.Lease/LeaseGrant", &request)
                .await?;
        let ttl = Duration::from_secs(answer.ttl.unsigned_abs());
        Ok(Lease { endpoints, login, token: token.into(), id: answer.id, ttl, renewed: Cell::new(granted) })
    }

    /// Time for which the lease certainly lasts.
    fn left(&self) -> Duration {
        self.ttl.saturating_sub(self.renewed.get().elapsed())
    }

    /// Renews the lease. Returns the reason when it is lost, before others can take over.
    async fn lost(&self) -> String {
        for tried in 0.. {
            let (sent, left) = (Instant::now(), self.left());
            if left.is_zero() {
                return "its lease could not be renewed in time".to_owned();
            }
            let endpoint = &self.endpoints[tried % self.endpoints.len()..][..1];
            let request = LeaseKeepAliveRequest { id: self.id };
            let (token, timeout) = (self.token.borrow().clone(), left.min(self.ttl / 4));
            let answer: Result<LeaseKeepAliveResponse, _> = grpc::call_as(
                token.as_ref(),
                endpoint,
                timeout,
                "/etcdserverpb.Lease/LeaseKeepAlive",
                &request,
            )
            .await;
            match answer {
                Ok(answer) if answer.ttl <= 0 => return "its lease has expired".to_owned(),
                Ok(_) => {
                    self.renewed.set(sent);
                    sleep(self.ttl / 3).await;
                }
                Err(error) => {
                    // The token may have expired, or authentication may have been enabled.
                    if matches!(error, CallError::Refused { code, .. } if code != UNAVAILABLE)
                        && let Ok(token) =
                            grpc::authenticate(self.login, endpoint, timeout.min(self.left())).await
                    {
                        self.token.replace(token);
                    }
                    sleep(PAUSE.min(self.ttl / 10).min(self.left())).await;
                }
            }
        }
        unreachable!("the loop has no end")
    }

    /// Ends the lease, and with it the place. If no member answers, it ends by itself.
    async fn revoke(&self) {
        let request = LeaseRevokeRequest { id: self.id };
        let _: Result<LeaseRevokeResponse, _> = grpc::call_by(
            self.login,
            self.endpoints,
            self.ttl / 2,
            "/etcdserverpb.Lease/LeaseRevoke",
            &request,
        )
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_client::runtime::block_on;

    #[test]
    fn a_lease_that_cannot_be_renewed_is_lost_before_others_take_over() {
        // It accepts connections and never answers.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let endpoints = [silent.local_addr().expect("an address").to_string()];
        let ttl = Duration::from_secs(1);
        let time_until_lost = || {
            let began = block_on(async {
                let (began, login) = (Instant::now(), Login { user: None });
                let renewed = Cell::new(began);
                let lease = Lease {
                    endpoints: &endpoints,
                    login: &login,
                    token: RefCell::default(),
                    id: 7,
                    ttl,
                    renewed,
                };
                assert!(lease.lost().await.contains("could not be renewed"));
                began
            });
            began.elapsed()
        };
        // On a busy machine, this process may notice it late. It never does so on every attempt.
        let attempts: Vec<Duration> = std::iter::repeat_with(time_until_lost)
            .take(20)
            .inspect(|lasted| assert!(*lasted >= ttl, "{lasted:?}"))
            .take_while(|lasted| *lasted >= ttl * 5 / 4)
            .collect();
        assert!(attempts.len() < 20, "{attempts:?}");
    }
}
