//! Clients with leases, and two promises: a lease never ends early, and it ends soon after its client has
//! stopped renewing it. They also use their leases for locks and elections, see [`super::locks`].

use super::Alarm;
use super::{Caller, Output, root};
use super::{Etcd, coordination};
use crate::cluster::Cluster;
use crate::cluster::clients::MEMBERS;
use crate::script::Script;
use crate::script::dice::{Purpose, dice};
use crate::script::units::{SECOND, Span};
use synod_check::history::{Call, Handle, Nanos};
use synod_etcd::Command;
use synod_etcd::proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use synod_etcd::service::Response;
use synod_replica::expiry::DRIFT_PPM;

/// Time to live of every lease in seconds, the shortest possible.
const TTL: i64 = 1;
const TTL_NANOS: u64 = TTL.unsigned_abs() * SECOND;
/// Time between two requests of a client, in nanoseconds.
const EVERY: u64 = SECOND / 4;
/// Maximum number of renewals before a client abandons its lease.
const RENEWALS_MAX: u64 = 12;
/// Time for a request that was sent to take effect, and for the expiry of a lease to be proposed again, in
/// election timeouts.
pub(crate) const SETTLE_ELECTIONS: u64 = 25;

#[derive(Debug)]
pub(super) struct Leases {
    clients: Vec<Client>,
    requests: u64,
}

/// A client with at most one lease at a time.
#[derive(Debug, Default)]
struct Client {
    /// Id of the lease. Ids are never used again.
    lease: i64,
    /// A log index at or after its grant. `None` until the client knows that it has the lease.
    granted: Option<u64>,
    /// Lease time up to which the client relies on the lease.
    relies_until: u64,
    /// Number and virtual time of the last request.
    asked: (u64, u64),
    /// The last request in the history, until it is answered.
    open: Option<Handle>,
    /// Number of further requests before the client abandons the lease.
    renewals: u64,
}

impl Leases {
    /// Returns a lease that has not ended.
    pub(super) fn remaining(&self) -> Option<i64> {
        self.clients.iter().find(|of| of.granted.is_some()).map(|of| of.lease)
    }

    pub(super) fn new(script: &Script) -> Leases {
        Leases { clients: (0..script.leases).map(|_| Client::default()).collect(), requests: 0 }
    }
}

impl Etcd {
    /// Sends a client's next request.
    pub(super) fn on_lease(&mut self, cluster: &mut Cluster<'_>, client: u16) {
        self.alarms.set(cluster, EVERY, Alarm::Lease(client));
        let now = cluster.run.now;
        let leases = &mut self.leases;
        leases.requests += 1;
        let number = leases.requests;
        let of = &mut leases.clients[usize::from(client)];
        if of.granted.is_some() && of.renewals == 0 {
            return;
        }
        let is_grant = of.granted.is_none();
        if is_grant {
            // The outcome of the last grant may be unknown. That lease then ends by itself.
            of.lease = number as i64;
        }
        let id = of.lease;
        let operation = if is_grant { "grant" } else { "renew" };
        let value = is_grant.then(|| TTL.into());
        let call = Call { key: Some(id.to_string().into()), value, ..Call::new(operation) };
        of.renewals = of.renewals.saturating_sub(1);
        of.asked = (number, now);
        let asked = cluster
            .any_member(0, &mut dice(cluster.run.script.seed, Purpose::Client, client.into(), 2, number));
        if let Some(index) = asked {
            let name = format!("lease{client}");
            let node = MEMBERS[usize::from(index)];
            let open = self.coordination.invoke_on(Nanos(now), &name, node, call);
            self.leases.clients[usize::from(client)].open = Some(open);
            cluster.run.note_digest(10, index.into(), number);
            let at = (index, Caller::Lease(client, number));
            match is_grant {
                true => {
                    self.call_command(cluster, at, &Command::LeaseGrant(LeaseGrantRequest { id, ttl: TTL }))
                }
                false => self.call(
                    cluster,
                    at,
                    "/etcdserverpb.Lease/LeaseKeepAlive",
                    &LeaseKeepAliveRequest { id },
                    root(),
                ),
            }
        }
    }

    /// Returns the lease that a client has.
    pub(super) fn lease_of(&self, client: u16) -> Option<i64> {
        let of = &self.leases.clients[usize::from(client)];
        of.granted.map(|_| of.lease)
    }

    /// True if a client may rely on this lease now.
    pub(super) fn relies_on(&self, cluster: &Cluster<'_>, client: u16, lease: i64) -> bool {
        self.lease_of(client) == Some(lease)
            && cluster.run.lease_now() < self.leases.clients[usize::from(client)].relies_until
    }

    /// Handles a result. Those of earlier requests are ignored.
    pub(super) fn on_lease_output(
        &mut self,
        cluster: &mut Cluster<'_>,
        index: u8,
        (client, number): (u16, u64),
        output: Output,
    ) {
        let Output::Done(result) = output else { return };
        let of = &mut self.leases.clients[usize::from(client)];
        let (last, sent) = of.asked;
        if number != last {
            return;
        }
        if let Some(open) = of.open.take() {
            self.coordination.complete(Nanos(cluster.run.now), open, coordination::answered(&result));
        }
        let promised = cluster.run.lease_time.at(sent) + TTL_NANOS;
        match result {
            Ok(Response::Command(_)) => {
                let replica = cluster.nodes[usize::from(index)].replica().expect("it has responded");
                of.granted = Some(replica.applied().0);
                of.relies_until = promised;
                let seed = cluster.run.script.seed;
                of.renewals = dice(seed, Purpose::Client, client.into(), 3, number).below(RENEWALS_MAX);
            }
            Ok(Response::KeepAlive(renewed)) if renewed.ttl > 0 => of.relies_until = promised,
            Ok(_) if cluster.run.lease_now() < of.relies_until => {
                let why = format!("lease {} was reported as expired before its time", of.lease);
                cluster.violation("leases", why);
            }
            // Nobody renews the lease any more.
            Ok(_) => of.renewals = 0,
            Err(_) => {}
        }
    }

    /// Looks for leases that have ended in a member's state.
    pub(super) fn observe_leases(&mut self, cluster: &mut Cluster<'_>, index: u8) {
        if self.leases.clients.is_empty() {
            return;
        }
        let Some(node) = cluster.nodes[usize::from(index)].trusted() else { return };
        let applied = node.applied().0;
        let known: Vec<i64> = node.machine().store().leases().iter().map(|(id, _)| id).collect();
        let now = cluster.run.lease_now();
        for of in &mut self.leases.clients {
            if of.granted.is_none_or(|granted| applied < granted) || known.contains(&of.lease) {
                continue;
            }
            of.granted = None;
            cluster.run.counts.leases += 1;
            if now < of.relies_until {
                let early = Span(of.relies_until - now);
                cluster.violation("leases", format!("lease {} ended {early} early", of.lease));
            }
        }
    }

    /// Looks for leases that should have ended, at the end of a run with progress.
    pub(super) fn judge_leases(&mut self, cluster: &mut Cluster<'_>, calm_since: u64) {
        let settle = SETTLE_ELECTIONS * cluster.run.script.election.0;
        let counted = TTL_NANOS / 1_000_000 * (1_000_000 + u64::from(DRIFT_PPM));
        for of in self.leases.clients.iter().filter(|of| of.granted.is_some()) {
            // A new leader, and the end of all faults, may begin the time anew.
            let since = of.asked.1.max(calm_since);
            if since + settle + counted < cluster.run.now {
                let why =
                    format!("lease {} still exists, but was last renewed at {}", of.lease, Span(of.asked.1));
                cluster.violation("leases", why);
            }
        }
    }
}
