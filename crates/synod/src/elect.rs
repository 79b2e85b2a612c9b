//! `synod elect`: runs a command once this process is elected.

use crate::common::arguments::{Endpoints, Login};
use crate::common::failure::{Done, Failure};
use crate::common::grpc::{self, CallError, Targets, UNAVAILABLE};
use crate::common::runtime::{asked_to_stop, block_on};
use crate::holding::{Holding, PAUSE, Renewal, changed, exit, keep, stopped, supervise};
use clap::Args;
use http::HeaderValue;
use std::cell::Cell;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
    LeaseRevokeResponse,
};
use synod_etcd::proto::v3electionpb::{CampaignRequest, CampaignResponse};
use synod_locks::{Estimate, Standing};
use synod_server::clock;
use tokio::time::sleep;

pub const EXAMPLE: &str = "\
Example:
  synod elect scheduler --value host1 -- echo 'host1 schedules'

Each candidate creates a key NAME/LEASE, and the one with the oldest key leads.
The command is suspended while its leadership is in doubt, and killed if it is
lost, as `synod lock --help` describes.";

/// Options of `synod elect`.
#[derive(Args, Debug)]
pub struct Elect {
    /// Name of the election
    pub name: String,
    /// Value that identifies this leader to others, such as its address
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    pub value: String,
    #[command(flatten)]
    pub holding: Holding,
    #[command(flatten)]
    pub at: Endpoints,
    #[command(flatten)]
    pub login: Login,
    /// Command to run, with its arguments. The fencing token is in SYNOD_FENCING_TOKEN, and the key in
    /// SYNOD_LOCK_KEY
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

pub fn run(options: &Elect) -> Done {
    block_on(async {
        let mut targets = Targets::new(&options.at.endpoints);
        loop {
            // Each attempt has a lease of its own. A member that lost the connection to this process gives
            // the earlier place back, perhaps late.
            let sent = clock::now();
            let mut lease = Lease::grant(options, targets.endpoints()).await?;
            let estimate = Cell::new(Estimate::new(sent, lease.ttl, options.holding.grace));
            let ended = tokio::select! {
                biased;
                ended = lead(lease.clone(), &mut targets, &estimate) => ended,
                never = keep(&estimate, async || lease.renew().await) => match never {},
            };
            lease.revoke().await;
            match ended {
                Some(ended) => return ended,
                None => sleep(PAUSE).await,
            }
        }
    })
}

/// Campaigns at one member, and runs the command. Returns `None` if that member has failed before.
async fn lead(lease: Lease<'_>, targets: &mut Targets, estimate: &Cell<Estimate>) -> Option<Done> {
    let endpoint = &targets.next_in_turn();
    let Elect { name, value, command, .. } = lease.options;
    let request = CampaignRequest { name: name.clone().into(), lease: lease.id, value: value.clone().into() };
    let campaign = async {
        let mut connection = grpc::connect(endpoint).await.ok()?;
        connection.token = lease.token;
        connection.call("/v3electionpb.Election/Campaign", &request).await.ok()
    };
    let answer = tokio::select! {
        answer = campaign => answer?,
        _ = changed(estimate, Standing::Safe) => return None,
        () = asked_to_stop() => return Some(Err(stopped())),
    };
    let leader = match answer {
        Ok(CampaignResponse { leader, .. }) => leader.unwrap_or_default(),
        Err((UNAVAILABLE, _)) => return None,
        Err((_, message)) if targets.follow(endpoint, &message) => return None,
        Err((code, message)) => return Some(Err(CallError::refused(code, message).into())),
    };
    let key = String::from_utf8_lossy(&leader.key).into_owned();
    let variables = [("SYNOD_FENCING_TOKEN", leader.rev.to_string()), ("SYNOD_LOCK_KEY", key)];
    Some(supervise(command, &variables, estimate).await.and_then(exit))
}

/// A lease of this process.
#[derive(Clone)]
struct Lease<'a> {
    options: &'a Elect,
    endpoints: Vec<String>,
    /// Token of the user, if permissions are checked.
    token: Option<HeaderValue>,
    id: i64,
    ttl: Duration,
    /// Number of failed renewals. It selects the endpoint.
    failures: usize,
}

impl<'a> Lease<'a> {
    async fn grant(options: &'a Elect, endpoints: &[String]) -> Result<Lease<'a>, Failure> {
        let ttl = options.holding.ttl.max(Duration::from_secs(1));
        let token = grpc::authenticate(&options.login, endpoints, ttl).await?;
        let request = LeaseGrantRequest { id: 0, ttl: i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX) };
        let answer: LeaseGrantResponse =
            grpc::call_as(token.as_ref(), endpoints, ttl, "/etcdserverpb.Lease/LeaseGrant", &request).await?;
        let ttl = Duration::from_secs(answer.ttl.unsigned_abs());
        Ok(Lease { options, endpoints: endpoints.to_vec(), token, id: answer.id, ttl, failures: 0 })
    }

    async fn renew(&mut self) -> Renewal {
        let login = &self.options.login;
        let endpoints = &self.endpoints;
        let endpoint = &endpoints[self.failures % endpoints.len()..][..1];
        let timeout = self.ttl / 4;
        let method = "/etcdserverpb.Lease/LeaseKeepAlive";
        let request = LeaseKeepAliveRequest { id: self.id };
        match grpc::call_as(self.token.as_ref(), endpoint, timeout, method, &request).await {
            Ok(LeaseKeepAliveResponse { ttl, .. }) => Ok((ttl > 0).then_some(self.ttl)),
            Err(error) => {
                self.failures += 1;
                // The token may have expired, or authentication may have been enabled.
                if matches!(error, CallError::Refused { code, .. } if code != UNAVAILABLE) {
                    self.token = grpc::authenticate(login, endpoint, timeout).await?;
                }
                Err(error.into())
            }
        }
    }

    /// Ends the lease, and with it the leadership. If no member answers, it ends by itself.
    async fn revoke(&self) {
        let method = "/etcdserverpb.Lease/LeaseRevoke";
        let request = LeaseRevokeRequest { id: self.id };
        let _: Result<LeaseRevokeResponse, _> =
            grpc::call_by(&self.options.login, &self.endpoints, self.ttl / 2, method, &request).await;
    }
}
