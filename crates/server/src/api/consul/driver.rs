//! Reads, blocking queries, commands and renewals. An error is the response for the client.

use super::Host;
use crate::host::disk_alarm::is_out_of_space;
use crate::host::{AskError, ConsulState, Machine};
use std::time::Duration;
use synod_consul::api::{Blocking, Read, Reply};
use synod_consul::{Answer, Command, Consul, Limits, Proposal, Query, Refusal, Response, WaiterId};
use synod_etcd::Limit;
use synod_replica::model::{DataModel, ModelError};
use synod_replica::{ClientError, Outcome, Readiness, Request};
use synod_service as service;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout_at};

/// Time for which a request waits for a leader. Clients know only one member, which must hide elections.
const ELECTION_WAIT: Duration = Duration::from_secs(7);
/// Pause before such a request is tried again.
const ELECTION_POLL: Duration = Duration::from_millis(50);
/// Fraction of the client connections that blocking queries leave to other requests. More are refused.
const RESERVED_FRACTION: usize = 10;

impl Host {
    /// Reads this member's state, unless it is in quarantine.
    pub(super) fn with_state<T>(
        &self,
        read: impl FnOnce(&Consul) -> Result<T, ModelError>,
    ) -> Result<T, Reply> {
        // An abstaining member receives no more entries.
        if !self.member.is_state_trusted() || self.member.readiness() == Readiness::Abstaining {
            return Err(damaged());
        }
        let result = read(self.member.state().consul());
        result.map_err(|error| {
            self.member.on_state_error("a read of Consul's data", &error);
            damaged()
        })
    }

    /// Answers a query from this member's state. The answer is current until the caller's next `await`.
    pub(super) async fn read_locally(&self, query: &Query) -> Result<Result<Answer, Refusal>, Reply> {
        if !matches!(query, Query::Key(_) | Query::Session(_) | Query::Node(_)) {
            let _turn = self.shared.long_reads.lock().await;
            yield_now().await;
            drop(self.shared.large_results.write().await);
        }
        self.with_state(|consul| consul.read(query, self.limits()))
    }

    /// Executes a read, and blocks as [`synod_consul::blocking`] describes.
    ///
    /// After one barrier, every later state is a linearizable result. But "nothing has changed" from a member
    /// that is cut off would mislead the holder of a lock. So that result needs another barrier.
    pub(super) async fn read(&self, read: &Read) -> Result<Result<Answer, Refusal>, Reply> {
        let Blocking { seen, wait } = read.blocking.unwrap_or_default();
        let deadline = Instant::now() + wait;
        let mut is_last = read.blocking.is_none();
        let mut needs_barrier = true;
        loop {
            if needs_barrier && !read.is_stale {
                self.catch_up().await?;
            }
            match self.read_locally(&read.query).await? {
                Ok(answer) if !is_last && !self.member.state().consul().is_news(answer.index, seen) => {}
                result => return Ok(result),
            }
            if self.member.is_stopping() {
                return Err(failure(AskError::Stopped, false));
            }
            let connections = self.member.service().clients.connections_max;
            if self.shared.waiters.borrow().len() > connections - connections.div_ceil(RESERVED_FRACTION) {
                let why = "Too many blocking queries: use another member, or raise client-connections-max";
                return Err(Reply::text(429, why).at(Limit::Connections.name()));
            }
            is_last =
                timeout_at(deadline, self.changed(&read.query)).await.is_err() || Instant::now() >= deadline;
            needs_barrier = is_last || self.member.log_status().leader.is_none();
        }
    }

    /// Waits until the result of a query may have changed since this call.
    pub(super) fn changed(&self, query: &Query) -> impl Future<Output = ()> {
        let (sender, woken) = oneshot::channel();
        let waiting = Waiting(&self.shared, self.shared.waiters.borrow_mut().insert(query, sender));
        async move {
            let _ = woken.await;
            drop(waiting);
        }
    }

    /// Waits until this member has all writes that were acknowledged before the call.
    pub(super) async fn catch_up(&self) -> Result<(), Reply> {
        self.ask(Request::Read(service::Query::Reached)).await.map(drop)
    }

    /// Renews a lease. Returns false if it has ended.
    pub(super) async fn renew(&self, lease: i64) -> Result<bool, Reply> {
        let outcome = self.ask(Request::Lease { model: Consul::ID, lease, renews: true }).await?;
        Ok(matches!(outcome, Outcome::Lease(Some(_))))
    }

    /// Proposes a command. Its permissions must have been checked since the caller's last `await`.
    pub(super) async fn propose(&self, command: Command) -> Result<Response, Reply> {
        if command.adds_data() && is_out_of_space(&self.member) {
            return Ok(Err(Refusal::NoSpace));
        }
        let users_revision = self.member.state().users().checked();
        let entry = Proposal { command, users_revision, limits: self.limits() }.to_log();
        match self.ask(Request::Command(entry)).await? {
            Outcome::Applied { response: service::Response::Consul(response), .. } => Ok(response),
            other => unreachable!("a command is answered by its model: {other:?}"),
        }
    }

    /// Passes a request to the replica, and repeats it during an election if that is safe.
    async fn ask(&self, request: Request<service::Query>) -> Result<Outcome<Machine>, Reply> {
        let until = Instant::now() + ELECTION_WAIT;
        let is_command = matches!(request, Request::Command(_));
        while !self.member.is_stopping() {
            let may_repeat = || Instant::now() < until;
            match self.member.request(request.clone()).await {
                Err(AskError::Replica(ClientError::NoLeader)) if may_repeat() => {}
                Err(AskError::Replica(ClientError::Timeout)) if may_repeat() && !is_command => {}
                result => return result.map_err(|error| failure(error, is_command)),
            }
            // Thousands of queries may be here, and polling would delay the election.
            if self.member.log_status().leader.is_some() {
                sleep(ELECTION_POLL).await;
            } else if timeout_at(until, self.shared.elected.notified()).await.is_err() {
                return Err(failure(AskError::Replica(ClientError::NoLeader), false));
            }
        }
        Err(failure(AskError::Stopped, false))
    }

    fn limits(&self) -> Limits {
        let config = &self.member.config;
        Limits {
            records_max: config.txn_keys_max,
            bytes_max: config.result_size_max,
            count_max: config.consul_records_max,
            ..Limits::default()
        }
    }
}

/// A query that waits until this value is dropped.
struct Waiting<'a>(&'a ConsulState, WaiterId);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiters.borrow_mut().remove(&self.1);
    }
}

pub(super) fn damaged() -> Reply {
    failure(AskError::Replica(ClientError::Damaged), false)
}

pub(super) fn no_space(limit: Limit) -> Reply {
    Reply::text(500, Refusal::NoSpace.to_string()).at(limit.name())
}

fn failure(error: AskError, is_command: bool) -> Reply {
    let why = match error {
        AskError::Stopped | AskError::Replica(ClientError::Timeout) if is_command => {
            "No response from the leader: the change may or may not take effect. Read before you retry"
        }
        AskError::Stopped => "This member is stopping: use another one",
        AskError::Replica(ClientError::Damaged) => "This member's data is damaged: use another member",
        AskError::Replica(ClientError::Busy) => {
            let why = "Too many requests are waiting: try again later";
            return Reply::text(429, why).at(Limit::Requests.name());
        }
        AskError::Replica(ClientError::TooLarge) => {
            return Reply::text(413, "The request is too large: split it").at(Limit::RequestSize.name());
        }
        AskError::Replica(ClientError::DiskFull) => return no_space(Limit::DiskReserve),
        AskError::Replica(_) => "No cluster leader",
    };
    Reply::text(500, why)
}
