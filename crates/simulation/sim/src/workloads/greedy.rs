//! A greedy client beside a modest one.
//!
//! The greedy client sends a burst of requests, each on a connection of its own. When the first has
//! succeeded, the modest client sends one request to the same member, which must overtake the backlog. That
//! is a promise about order and not about time, so it holds under all faults.

use super::rng_of;
use crate::cluster::{Cluster, Output, Workload, etcd_call, etcd_result, root};
use crate::report::situations::situations;
use crate::script::dice::pick;
use crate::script::{Api, Script};
use std::collections::BTreeSet;
use synod_etcd::proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use synod_etcd::proto::health::HealthCheckRequest;
use synod_protocols::Rng;
use synod_service::member::{Caller, Request, TaskId};

/// No client writes this key, so the bursts do not disturb the checks of other workloads.
const KEY: &str = "greedy";
/// Average pause between two bursts, in election timeouts.
const PAUSE_ELECTIONS: u64 = 4;

situations! {
    /// Situations of greedy clients.
    ALL {
        READ_OVERTOOK = "read overtook a greedy client's backlog",
        WRITE_OVERTOOK = "write overtook a greedy client's backlog",
        PROBE_OVERTOOK = "probe overtook its own client's backlog",
    }
}

pub(super) struct Greedy {
    rng: Rng,
    burst: Option<Burst>,
}

struct Burst {
    /// Kind of the modest request. A probe competes with reads.
    kind: Kind,
    size: usize,
    open: BTreeSet<TaskId>,
    succeeded: usize,
    modest: Option<TaskId>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Read,
    Write,
    Probe,
}

impl Greedy {
    pub(super) fn new(script: &Script) -> Greedy {
        Greedy { rng: rng_of(script, Api::Greedy, 0), burst: None }
    }

    fn pause(&mut self, cluster: &mut Cluster<'_>) {
        self.burst = None;
        let delay = 1 + self.rng.below(2 * PAUSE_ELECTIONS * cluster.run.script.election.0);
        if cluster.run.now + delay < cluster.run.script.until.0 {
            cluster.set_alarm(delay, 0);
        }
    }
}

impl Workload for Greedy {
    fn begin(&mut self, cluster: &mut Cluster<'_>) {
        self.pause(cluster);
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_>, _: u32) {
        let member = self.rng.below(cluster.run.script.nodes.into()) as u8;
        if cluster.member(member).is_none() {
            return self.pause(cluster);
        }
        let kind = pick(&mut self.rng, &[Kind::Read, Kind::Write, Kind::Probe]);
        let (load, size) = if kind == Kind::Write { (Kind::Write, 96) } else { (Kind::Read, 240) };
        let open = (0..size).map(|_| send(cluster, member, "greedy", load)).collect();
        self.burst = Some(Burst { kind, size, open, succeeded: 0, modest: None });
    }

    fn on_output(&mut self, cluster: &mut Cluster<'_>, member: u8, call: TaskId, output: Output) {
        let burst = self.burst.as_mut().expect("a burst lasts until its calls have ended");
        burst.open.remove(&call);
        if let Output::End(result) = output
            && etcd_result(result).is_ok()
        {
            burst.on_success(cluster, member, call);
        }
        if burst.open.is_empty() {
            self.pause(cluster);
        }
    }

    fn unfinished(&mut self, _: &mut Cluster<'_>) -> Option<String> {
        self.burst.as_ref().map(|burst| format!("{} requests of a burst have no response", burst.open.len()))
    }
}

impl Burst {
    fn on_success(&mut self, cluster: &mut Cluster<'_>, member: u8, call: TaskId) {
        let Burst { kind, size, succeeded, .. } = *self;
        self.succeeded += 1;
        match self.modest {
            None => {
                // The reserved share must protect a probe even from its own client.
                let modest =
                    send(cluster, member, if kind == Kind::Probe { "greedy" } else { "modest" }, kind);
                self.modest = Some(modest);
                self.open.insert(modest);
            }
            Some(modest) if modest != call => {}
            Some(_) if succeeded > size / 4 * 3 => {
                let why = format!(
                    "n{} served {succeeded} of {size} greedy requests before a modest {kind:?}",
                    member + 1
                );
                cluster.violation("fairness", why);
            }
            Some(_) => cluster.run.reach(match kind {
                Kind::Read => READ_OVERTOOK,
                Kind::Write => WRITE_OVERTOOK,
                Kind::Probe => PROBE_OVERTOOK,
            }),
        }
    }
}

/// Sends a request that has all permissions, and is charged to `client`.
fn send(cluster: &mut Cluster<'_>, member: u8, client: &str, kind: Kind) -> TaskId {
    let key = KEY.into();
    let request = match kind {
        Kind::Read => etcd_call(
            "/etcdserverpb.KV/Range",
            &RangeRequest { key, serializable: true, ..Default::default() },
        ),
        Kind::Write => {
            etcd_call("/etcdserverpb.KV/DeleteRange", &DeleteRangeRequest { key, ..Default::default() })
        }
        Kind::Probe => etcd_call("/grpc.health.v1.Health/Check", &HealthCheckRequest::default()),
    };
    cluster.call(member, Caller { last_user: Some(client.into()), ..root() }, Request::Etcd(request))
}
