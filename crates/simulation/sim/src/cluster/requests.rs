//! Client requests, and the liveness probe.

use super::clients::{Ask, Ending, Machine, Operation, What, Who};
use super::member::{Owner, SUBMITTED_FROM};
use super::node::{Membership, Node, REQUEST_ELECTIONS};
use super::{Cluster, identity, operator, situations};
use super::{Output, root};
use crate::engine::queue::Due;
use crate::script::dice::{Purpose, dice};
use std::hash::Hasher;
use synod_etcd::{Command, Refusal, service};
use synod_replica::{ClientError, Outcome};
use synod_service::member::{FIRST_TICKET, Rejection, Request, Response, etcd};

/// Timeout of a client operation, in election timeouts.
const CLIENT_ELECTIONS: u64 = 15;

/// State of the liveness check.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    /// Start of the interval in which a write must succeed, in virtual nanoseconds.
    pub(super) from: u64,
    /// End of the interval in which a write must succeed, in virtual nanoseconds.
    pub(super) due: u64,
    /// Operation number of the last probe.
    probe: Option<u32>,
    /// Number of probes so far.
    tries: u64,
    /// Commit index when a probe succeeded. At the end of the run, all members must have applied this entry.
    pub(super) shown: Option<u64>,
}

impl Progress {
    pub(super) fn new(from: u64, due: u64) -> Progress {
        Progress { from, due, ..Progress::default() }
    }
}

impl Cluster<'_> {
    pub(super) fn on_client(&mut self, client: u16) {
        let nodes = self.run.script.nodes;
        let Some((what, key, wanted)) = self.clients.next(client, nodes) else { return };
        let asked = self.next_after(wanted, |member| member.is_up());
        let operation = self.clients.begin(self.run.now, client, what, key, asked.unwrap_or(wanted));
        let timeout = self.run.now + CLIENT_ELECTIONS * self.run.script.election.0;
        self.run.queue.push_in_line(timeout, Due::ClientTimeout { client, operation });
        self.ask(operation, asked.is_some());
    }

    /// Ends an operation that is still open. Its member must answer within the request timeout, if only with
    /// an error, unless it is paused or busy, or its clock is slow.
    pub(super) fn on_client_timeout(&mut self, client: u16, operation: u32) {
        if !self.clients.is_open(operation) {
            return;
        }
        let index = self.clients.operations[operation as usize].member;
        let requests = self.node(index).services.iter().flat_map(|services| services.tickets.values());
        let oldest = requests.filter(|request| request.has_timeout).map(|request| request.since).min();
        let timeout = u64::from(REQUEST_ELECTIONS) * self.run.script.election.0;
        if oldest.is_some_and(|since| self.time_awake(index, since) > timeout) {
            let why = format!("n{} did not answer a request within its timeout", index + 1);
            self.violation("request timeout", why);
        }
        self.end_operation(operation, Ending::Unknown("no answer"));
        self.client_is_free(client, operation);
    }

    /// Returns the nanoseconds on a member's clock since a virtual time, or since its last pause. Returns 0
    /// while it cannot act.
    pub(crate) fn time_awake(&self, index: u8, since: u64) -> u64 {
        let node @ Node { state, resumed_at, .. } = self.node(index);
        if state.paused || node.is_busy() {
            0
        } else {
            state.clock.passed(since.max(*resumed_at), self.run.now)
        }
    }

    /// Returns the first suitable member of the first group from `wanted` on. Clients try the next member if
    /// a connection is refused, and skip removed members.
    pub(super) fn next_after(&self, wanted: u8, is_fit: impl Fn(&Node) -> bool) -> Option<u8> {
        let size = self.nodes.len() as u8;
        (0..size).map(|i| (wanted + i) % size).find(|index| {
            let member = &self.nodes[usize::from(*index)];
            member.group == 0 && member.membership != Membership::Removed && is_fit(member)
        })
    }

    /// Sends an operation to its member. If `possible` is false, the connection is refused.
    pub(crate) fn ask(&mut self, number: u32, possible: bool) {
        self.run.counts.operations += 1;
        self.show_operation(number, "invoke", None);
        let index = self.clients.operations[number as usize].member;
        if !possible {
            self.end_operation(number, Ending::Fail("connection refused"));
            if let Who::Client(client) = self.clients.operations[number as usize].who {
                self.client_is_free(client, number);
            }
            return;
        }
        self.run.note_digest(11, index.into(), number.into());
        let request = match self.clients.request(number) {
            Ask::Read(range) => etcd_call("/etcdserverpb.KV/Range", &range),
            Ask::Write(command) => etcd_command(&command),
        };
        self.open_call(index, Owner::Operation(number), root(), Request::Etcd(request));
    }

    pub(super) fn on_reply(&mut self, index: u8, reply: synod_replica::Reply<Machine>) {
        if reply.ticket == identity::UNAWAITED {
            return;
        }
        if let Outcome::Applied { index: entry, .. } = &reply.outcome {
            self.logs[index].on_acknowledged(self.run.now, index, entry.0);
        }
        if self.node(index).group == 0 {
            self.each_workload(|workload, cluster| workload.on_reply(cluster, index, &reply));
        }
        if reply.ticket >= FIRST_TICKET {
            if matches!(reply.outcome, Outcome::Failed(ClientError::UnknownCommand)) {
                let why = format!("n{} cannot decode a command of its own services", index + 1);
                self.violation("valid requests are accepted", why);
            }
            self.on_member_reply(index, reply);
        } else if reply.ticket.0 < SUBMITTED_FROM
            && let Some(attempt) = operator::attempt_of(reply.ticket)
        {
            self.on_operator_reply(attempt, reply.outcome);
        }
    }

    pub(super) fn on_operation_output(&mut self, number: u32, output: Output) {
        let result = match output {
            Output::Part(_) => return,
            Output::End(result) => Some(etcd_result(result)),
            Output::Lost => None,
        };
        // A probe counts even after the next one has begun, because a busy cluster may need its whole request
        // timeout.
        let Operation { who, what, .. } = self.clients.operations[number as usize];
        if matches!((who, &result), (Who::Probe, Some(Ok(_)))) && self.run.now <= self.progress.due {
            self.progress.shown = self.progress.shown.or(Some(self.committed()));
        }
        if !self.clients.is_open(number) {
            return;
        }

        if matches!(&result, Some(Err(refusal)) if refusal.message == Refusal::NO_SPACE.message) {
            self.on_refused_for_space(matches!(what, What::Put | What::Cas));
        }
        let ending =
            result.map_or(Ending::Unknown("connection lost"), |result| self.clients.judge(number, result));
        self.end_operation(number, ending);
        if let Who::Client(client) = who {
            self.client_is_free(client, number);
        }
    }

    pub(super) fn end_operation(&mut self, number: u32, ending: Ending) {
        let kind = match &ending {
            Ending::Ok(_) => &mut self.run.counts.ok,
            Ending::Fail(_) => &mut self.run.counts.failed,
            Ending::Unknown(_) => &mut self.run.counts.unknown,
        };
        *kind += 1;
        if ending == Ending::Unknown("timeout") {
            self.run.reach(situations::REQUEST_TIMED_OUT);
        }
        self.clients.end(self.run.now, number, &ending);
        let mut digest = std::mem::take(&mut self.run.digest);
        digest.word(u64::from(number) << 8 | 12);
        if let Ending::Ok(Some(value)) = &ending {
            digest.write(value.as_bytes());
        }
        self.run.digest = digest;
        match &ending {
            Ending::Ok(value) => self.show_operation(number, "ok", Some((value.as_deref(), None))),
            Ending::Fail(why) => self.show_operation(number, "fail", Some((None, Some(why)))),
            Ending::Unknown(why) => self.show_operation(number, "unknown", Some((None, Some(why)))),
        }
    }

    pub(super) fn client_is_free(&mut self, client: u16, operation: u32) {
        let began = self.clients.began(operation);
        let at = self.clients.next_at(client, began, self.run.now);
        self.run.queue.push(at, Due::Client { client });
    }

    /// Sends a write to the cluster, and repeats that until one succeeds or the time is over.
    pub(super) fn on_probe(&mut self) {
        if self.progress.shown.is_some() || self.run.now > self.progress.due {
            return;
        }
        // If the previous member does not answer, another one may.
        if let Some(open) = self.progress.probe.filter(|probe| self.clients.is_open(*probe)) {
            self.end_operation(open, Ending::Unknown("no answer"));
        }
        self.progress.tries += 1;
        let nodes = self.run.script.nodes;
        let first = dice(self.run.script.seed, Purpose::Probe, 0, 0, 0).below(nodes.into());
        let wanted = ((first + self.progress.tries) % u64::from(nodes)) as u8;
        let asked = self.next_after(wanted, |member| member.is_up() && !member.state.paused);
        if let Some(index) = asked {
            let number = self.clients.begin_probe(self.run.now, index);
            self.progress.probe = Some(number);
            self.ask(number, true);
        }
        // Even with the shortest time limit, four members are tried.
        let again = (self.run.script.election.0 * 5).min((self.progress.due - self.progress.from) / 4).max(1);
        self.run.queue.push(self.run.now + again, Due::Probe);
    }
}

/// Encodes a call of etcd's API. `path` names its gRPC method.
pub(crate) fn etcd_call(path: &str, message: &impl prost::Message) -> etcd::Request {
    let rpc = service::Rpc::of(path).expect("simulated clients use supported methods");
    etcd::Request::new(rpc, Some(message.encode_to_vec().into()))
}

/// Encodes the call for a command.
pub(crate) fn etcd_command(command: &Command) -> etcd::Request {
    match command {
        Command::Put(put) => etcd_call("/etcdserverpb.KV/Put", put),
        Command::DeleteRange(delete) => etcd_call("/etcdserverpb.KV/DeleteRange", delete),
        Command::Txn(txn) => etcd_call("/etcdserverpb.KV/Txn", txn),
        Command::Compact(compact) => etcd_call("/etcdserverpb.KV/Compact", compact),
        Command::LeaseGrant(grant) => etcd_call("/etcdserverpb.Lease/LeaseGrant", grant),
        Command::LeaseRevoke(revoke) => etcd_call("/etcdserverpb.Lease/LeaseRevoke", revoke),
        Command::LeaseBegin(_) | Command::LeaseExpire(_) => unreachable!("no client sends this command"),
    }
}

/// Converts the end of a call to what an etcd client receives.
pub(crate) fn etcd_result(result: Result<Response, Rejection>) -> Result<service::Response, Refusal> {
    match result? {
        Response::Etcd(etcd::Response::Message(message, _)) => Ok(message),
        Response::Etcd(etcd::Response::Refused(refusal)) => Err(refusal),
        other => unreachable!("no simulated call ends with {other:?}"),
    }
}
