//! Clients of a further API, under the faults of the cluster.
//!
//! The script line `api NAME` selects a [`Workload`]. It contains the API's service of every member, the
//! clients and the checks. It sees the members through a [`Cluster`], as a front end sees its handle.

mod consul;
mod holders;
mod locks;
mod zookeeper;

use super::World;
use super::clients::Machine;
use super::member::{Member, Membership};
use crate::engine::Run;
use crate::engine::queue::Due;
use crate::invariants::log::Checkers;
use crate::report::situations::Situation;
use crate::script::dice::{Purpose, dice};
use crate::script::{Api, Script};
use bytes::Bytes;
use synod_protocols::log::{Committed, Index, Payload, Ticket};
use synod_protocols::{Rng, Time};
use synod_replica::dedup::{self, Verdict};
use synod_replica::metadata::Metadata;
use synod_replica::{Input, Outcome, Replica, Request, WallTime};
use synod_service::Query;

/// First ticket of a workload, above those of the etcd service.
const TICKETS_FROM: u64 = 1 << 50;

/// Services, clients and checks of one API. No method is called while another one runs.
trait Workload {
    /// Sets the first alarms.
    fn begin(&mut self, cluster: &mut Cluster<'_, '_>);

    /// Handles an alarm of [`Cluster::set_alarm`].
    fn on_alarm(&mut self, cluster: &mut Cluster<'_, '_>, token: u32);

    /// Handles the next command of the log, of any data model, without duplicates. The call precedes every
    /// turn that shows the command, so it can feed a reference model.
    fn on_command(&mut self, cluster: &mut Cluster<'_, '_>, index: Index, time: WallTime, command: Bytes);

    /// Handles the end of a member's turn, with the replies to [`Cluster::request`] in their order.
    fn on_turn(&mut self, cluster: &mut Cluster<'_, '_>, member: u8, replies: Vec<(u64, Outcome<Machine>)>);

    /// Discards the service of a member that has crashed, was replaced by its twin, or is in quarantine.
    /// Replies to its earlier requests may still arrive.
    fn on_lost(&mut self, cluster: &mut Cluster<'_, '_>, member: u8);

    /// Checks the state of a cluster that a drill has restored or recovered with a bump.
    fn on_bumped(&mut self, _cluster: &mut Cluster<'_, '_>, _successor: &Machine) {}

    /// Makes the last checks. `calm_since` is the virtual time of the last fault or election, if the cluster
    /// has made the required progress.
    fn finish(&mut self, cluster: &mut Cluster<'_, '_>, calm_since: Option<u64>);
}

fn workload(api: Api, script: &Script) -> Box<dyn Workload> {
    match api {
        Api::Locks => Box::new(locks::LockWorkload::new(script)),
        Api::Consul => Box::new(consul::ConsulWorkload::new(script)),
        Api::ZooKeeper => Box::new(zookeeper::ZooKeeper::new(script)),
    }
}

/// Returns the situations that a long campaign with all kinds of faults must reach.
pub(crate) fn situations(api: Api) -> Vec<Situation> {
    match api {
        Api::Locks => [holders::ALL, locks::ALL].concat(),
        Api::Consul => [holders::ALL, consul::ALL].concat(),
        Api::ZooKeeper => zookeeper::ALL.to_vec(),
    }
}

/// The members, as a workload sees them.
struct Cluster<'w, 'a> {
    /// Script, virtual time, situations and trace.
    run: &'w mut Run<'a>,
    members: &'w mut [Member],
    checkers: &'w mut Checkers,
    requests: &'w mut Vec<(u8, Input<Machine>)>,
}

impl Cluster<'_, '_> {
    /// Returns the replica of a member that runs, is not paused, and trusts its state.
    fn replica(&mut self, member: u8) -> Option<&mut Replica<Machine>> {
        let Member { node, state, .. } = &mut self.members[usize::from(member)];
        node.as_mut().filter(|replica| !state.paused && replica.is_state_trusted())
    }

    /// Returns the reading of a member's clock.
    fn clock(&self, member: u8) -> Time {
        self.members[usize::from(member)].state.clock.at(self.run.now)
    }

    /// Returns a random member that accepts connections. It may be paused.
    fn any_member(&self, rng: &mut Rng) -> Option<u8> {
        let size = self.members.len();
        let first = rng.below(self.members.len() as u64) as usize;
        let accepts =
            |member: &Member| member.trusted().is_some() && member.membership != Membership::Removed;
        (first..first + size).map(|at| at % size).find(|at| accepts(&self.members[*at])).map(|at| at as u8)
    }

    /// Passes a request to a member's next turn. `ticket` is below 2^50, and returns with the reply.
    fn request(&mut self, member: u8, ticket: u64, request: Request<Query>) {
        if self.requests.iter().all(|(other, _)| *other != member) {
            self.run.queue.push(self.run.now, Due::ApiRequests { member });
        }
        self.requests.push((member, Input::Client { ticket: Ticket(TICKETS_FROM + ticket), request }));
    }

    /// Schedules [`Workload::on_alarm`] after `delay`, in nanoseconds.
    fn set_alarm(&mut self, delay: u64, token: u32) {
        self.run.queue.push(self.run.now + delay, Due::Alarm { slot: token });
    }

    /// Reports a violation if a check has failed.
    fn require(&mut self, promise: &'static str, checked: Result<(), String>) {
        if let Err(why) = checked {
            self.checkers.violation(self.run.now, promise, why);
        }
    }
}

/// Returns the random numbers of one client or member of a workload.
fn rng_of(script: &Script, actor: u64) -> Rng {
    dice(script.seed, Purpose::Api, actor, 0, 0)
}

/// A workload with its requests and replies in flight.
pub(super) struct ApiHost {
    workload: Box<dyn Workload>,
    requests: Vec<(u8, Input<Machine>)>,
    /// Position, time and deduplication table after the last entry that any member has committed.
    log: Metadata,
}

impl ApiHost {
    pub(super) fn new(script: &Script) -> Option<ApiHost> {
        Some(ApiHost {
            workload: workload(script.api?, script),
            requests: Vec::new(),
            log: Metadata::default(),
        })
    }
}

impl World<'_> {
    pub(super) fn begin_api(&mut self) {
        self.with_workload(|workload, cluster| workload.begin(cluster));
    }

    pub(super) fn on_api_alarm(&mut self, token: u32) {
        self.with_workload(|workload, cluster| workload.on_alarm(cluster, token));
    }

    /// Passes the waiting requests to a member, in one turn.
    pub(super) fn on_api_requests(&mut self, index: u8) {
        let Some(host) = self.api.as_mut() else { return };
        let own: Vec<_> = host.requests.extract_if(.., |(member, _)| *member == index).collect();
        let member = &mut self.members[usize::from(index)];
        if member.is_up() {
            member.inbox.extend(own.into_iter().map(|(_, input)| input));
            if !member.state.paused {
                self.feed_inbox(index);
            }
        }
    }

    pub(super) fn on_api_committed(&mut self, committed: &Committed) {
        for entry in committed.iter() {
            let Some(ApiHost { log, .. }) = self.api.as_mut() else { return };
            if entry.index != log.applied.next() {
                continue;
            }
            log.applied = entry.index;
            if let Payload::Command(envelope) = entry.payload
                && let Ok((sender, command)) = dedup::open(envelope.clone())
                && log.dedup.admit(sender) == Verdict::Apply
            {
                log.time = log.time.followed_by(dedup::stamped(&envelope));
                let time = log.time;
                self.with_workload(|workload, cluster| {
                    workload.on_command(cluster, entry.index, time, command)
                });
            }
        }
    }

    /// Ends a member's turn, and takes the workload's replies from the outbox.
    pub(super) fn on_api_turn(&mut self, index: u8) {
        if self.api.as_mut().is_none() {
            return;
        }
        let own = TICKETS_FROM..2 * TICKETS_FROM;
        let replies = self.outbox.replies.extract_if(.., |reply| own.contains(&reply.ticket.0));
        let replies: Vec<_> = replies.map(|reply| (reply.ticket.0 - TICKETS_FROM, reply.outcome)).collect();
        for (_, outcome) in &replies {
            if let Outcome::Applied { index: entry, .. } = outcome {
                self.checkers.on_acknowledged(self.run.now, index, entry.0);
            }
        }
        self.with_workload(|workload, cluster| workload.on_turn(cluster, index, replies));
    }

    pub(super) fn lose_api(&mut self, index: u8) {
        self.with_workload(|workload, cluster| {
            cluster.requests.retain(|(member, _)| *member != index);
            workload.on_lost(cluster, index);
        });
    }

    pub(super) fn on_api_bumped(&mut self, successor: &Machine) {
        self.with_workload(|workload, cluster| workload.on_bumped(cluster, successor));
    }

    pub(super) fn finish_api(&mut self, has_progress: bool) {
        let calm_since = has_progress.then_some(self.leases.elected_at.max(self.progress.from));
        self.with_workload(|workload, cluster| workload.finish(cluster, calm_since));
    }

    fn with_workload(&mut self, call: impl FnOnce(&mut dyn Workload, &mut Cluster<'_, '_>)) {
        let World { api: Some(ApiHost { workload, requests, .. }), run, members, checkers, .. } = self else {
            return;
        };
        call(workload.as_mut(), &mut Cluster { run, members, checkers, requests });
        self.report_violations();
    }
}
