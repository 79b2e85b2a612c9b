//! The interface between the cluster and its workloads.

use super::{Cluster, Output};
use crate::engine::queue::Due;
use crate::script::Script;
use bytes::Bytes;
use std::collections::BTreeMap;
use synod_auth::Auth;
use synod_keyspaces::transactions::ServiceCall;
use synod_protocols::log::{Committed, Index, Payload};
use synod_replica::dedup::{self, Verdict};
use synod_replica::map::{AnyMap, MemoryState};
use synod_replica::metadata::Metadata;
use synod_replica::model::{Context, DataModel};
use synod_replica::{Reply, StateMachine, WallTime};
use synod_service::Machine;
use synod_service::member::transactions::ParticipantEffect;
use synod_service::member::{Notice, TaskId};

/// Clients, and the checks of what they receive.
///
/// Clients use [`Cluster::call`], as the server's front ends do. Checks may read any member's state, and
/// neither meet nor reveal its damage. No member makes a step while a method runs.
pub(crate) trait Workload {
    /// Sets the first alarms, before any machine starts.
    fn begin(&mut self, cluster: &mut Cluster<'_>);

    /// Handles an alarm of [`Cluster::set_alarm`].
    fn on_alarm(&mut self, cluster: &mut Cluster<'_>, token: u32);

    /// Handles an output of one of its calls, while the member still has the state that it was made from.
    fn on_output(&mut self, _cluster: &mut Cluster<'_>, _member: u8, _call: TaskId, _output: Output) {}

    /// Handles the next command of the first group's log, without duplicates, if the script has an `api`. The
    /// call precedes every output that shows the command, so it can feed a reference model.
    fn on_command(&mut self, _cluster: &mut Cluster<'_>, _logged: &Logged) {}

    /// Observes a member after a turn of its replica, before its services see the changes.
    fn on_applied(&mut self, _cluster: &mut Cluster<'_>, _member: u8) {}

    /// Observes a reply of a replica in the first group.
    fn on_reply(&mut self, _cluster: &mut Cluster<'_>, _member: u8, _reply: &Reply<Machine>) {}

    /// Observes a member after its services have run.
    fn on_served(&mut self, _cluster: &mut Cluster<'_>, _member: u8) {}

    /// Observes a member's notice for its operator.
    fn on_notice(&mut self, _cluster: &mut Cluster<'_>, _member: u8, _notice: &Notice) {}

    /// Handles the request of a saga to an external service.
    fn on_service_call(&mut self, _cluster: &mut Cluster<'_>, _member: u8, _call: &ServiceCall) {}

    /// Observes all work of a member for the adapters of its participants.
    fn on_participant_effect(
        &mut self,
        _cluster: &mut Cluster<'_>,
        _member: u8,
        _effect: &ParticipantEffect,
    ) {
    }

    /// Checks the state of a cluster that a drill has restored or recovered with a bump.
    fn on_bumped(&mut self, _cluster: &mut Cluster<'_>, _successor: &Machine) {}

    /// False if its clients have had no success since a virtual time. The load may then continue for longer.
    fn is_served(&self, _since: u64) -> bool {
        true
    }

    /// Checks progress under load, if the log has made the required progress. `calm_since` is the virtual
    /// time of the last fault or election.
    fn check_progress(&mut self, _cluster: &mut Cluster<'_>, _calm_since: u64) {}

    /// Describes work that has yet to finish after the load, and may retry it. The run settles until no
    /// workload has any.
    fn unfinished(&mut self, _cluster: &mut Cluster<'_>) -> Option<String> {
        None
    }

    /// Makes the last checks. `has_settled` is true if all work has finished.
    fn finish(&mut self, _cluster: &mut Cluster<'_>, _has_settled: bool) {}
}

/// A command of the log.
pub(crate) struct Logged {
    pub(crate) context: Context,
    pub(crate) command: Bytes,
}

/// The pending alarms of a workload that needs more than a token to tell them apart.
pub(crate) struct Alarms<A> {
    pending: BTreeMap<u32, A>,
    count: u32,
}

impl<A> Alarms<A> {
    pub(crate) fn new() -> Alarms<A> {
        Alarms { pending: BTreeMap::new(), count: 0 }
    }

    /// Schedules an alarm after `delay`, in nanoseconds.
    pub(crate) fn set(&mut self, cluster: &mut Cluster<'_>, delay: u64, alarm: A) {
        self.count += 1;
        self.pending.insert(self.count, alarm);
        cluster.set_alarm(delay, self.count);
    }

    pub(crate) fn take(&mut self, token: u32) -> A {
        self.pending.remove(&token).expect("an alarm fires once")
    }
}

pub(super) struct Workloads {
    /// A workload is missing while one of its methods runs.
    all: Vec<Option<Box<dyn Workload>>>,
    pub(super) running: Option<u8>,
    /// Position, time and deduplication table after the last entry that the first group has committed.
    log: Metadata,
    /// The etcd store after that entry, if the reference models need its users.
    store: Option<Box<Machine>>,
}

impl Workloads {
    pub(super) fn new(script: &Script, all: Vec<Box<dyn Workload>>) -> Workloads {
        let open = || Box::new(Machine::open(AnyMap::new(MemoryState::default())).expect("it is empty"));
        Workloads {
            all: all.into_iter().map(Some).collect(),
            running: None,
            log: Metadata::empty(super::releases::first_version(script)),
            store: (script.users > 0).then(open),
        }
    }
}

impl Cluster<'_> {
    /// Schedules [`Workload::on_alarm`] after `delay`, in nanoseconds.
    pub(crate) fn set_alarm(&mut self, delay: u64, token: u32) {
        let workload = self.workloads.running.expect("only workloads have alarms");
        self.run.queue.push(self.run.now + delay, Due::Wake { workload, token });
    }

    /// Reports a violation if a check has failed.
    pub(crate) fn require(&mut self, promise: &'static str, checked: Result<(), String>) {
        if let Err(why) = checked {
            self.violation(promise, why);
        }
    }

    /// Adds a remark to the trace.
    pub(crate) fn note(&mut self, text: impl FnOnce() -> String) {
        if self.run.shows {
            self.run.show(&crate::report::event::Event::Note { text: text() });
        }
    }

    /// True until the script ends its faults. Workloads inject their own ones only in this time.
    pub(crate) fn has_faults(&self) -> bool {
        self.run.now < self.faults_end
    }

    /// Returns a number that changes when a machine restarts.
    pub(crate) fn incarnation(&self, member: u8) -> u32 {
        self.node(member).state.incarnation
    }

    /// Crashes a machine after `delay`, and starts it again after `downtime` or at the end of the faults.
    pub(crate) fn crash_later(&mut self, member: u8, delay: u64, downtime: u64) {
        let at = self.run.now + delay;
        self.run.queue.push(at, Due::Power { member, is_on: false });
        self.run.queue.push(at + downtime, Due::Power { member, is_on: true });
    }

    /// Returns the users as of the latest [`Workload::on_command`], if the script has any.
    pub(crate) fn logged_users(&self) -> Option<&Auth> {
        self.workloads.store.as_deref().map(Machine::users)
    }

    /// Calls all workloads but the running one.
    pub(crate) fn each_workload(&mut self, mut call: impl FnMut(&mut dyn Workload, &mut Cluster<'_>)) {
        (0..self.workloads.all.len() as u8).for_each(|slot| self.with_workload(slot, &mut call));
    }

    pub(crate) fn with_workload(&mut self, slot: u8, call: impl FnOnce(&mut dyn Workload, &mut Cluster<'_>)) {
        let Some(mut workload) = self.workloads.all[usize::from(slot)].take() else { return };
        let outer = self.workloads.running.replace(slot);
        call(workload.as_mut(), self);
        self.workloads.running = outer;
        self.workloads.all[usize::from(slot)] = Some(workload);
    }

    /// Passes the first group's new commands to the workloads.
    pub(super) fn follow_log(&mut self, committed: &Committed) {
        if self.run.script.apis.is_empty() {
            return;
        }
        for entry in committed.iter() {
            let log = &mut self.workloads.log;
            if entry.index != log.applied.next() {
                continue;
            }
            log.applied = entry.index;
            let Payload::Command(envelope) = entry.payload else { continue };
            if let Some(version) = synod_replica::versions::raised(&envelope) {
                log.version = log.version.max(version);
            } else if let Ok((sender, command)) = dedup::open(envelope.clone())
                && log.dedup.admit(sender) == Verdict::Apply
            {
                log.time = log.time.followed_by(dedup::stamped(&envelope));
                let time = log.time;
                let (_, command) = synod_replica::holdings::Allotment::split(command);
                self.on_command(entry.index, time, command);
            }
        }
    }

    fn on_command(&mut self, index: Index, time: WallTime, command: Bytes) {
        let mut context = Context { index, time, version: self.workloads.log.version, ..Context::default() };
        if let Some(store) = &mut self.workloads.store {
            if command.first().is_some_and(|tag| synod_etcd::Store::TAGS.contains(tag)) {
                store.set_version(context.version);
                store.apply(index, time, command.clone()).expect("memory does not fail");
            }
            context.cluster.users_revision = store.users().checked();
        }
        let logged = Logged { context, command };
        self.each_workload(|workload, cluster| workload.on_command(cluster, &logged));
    }
}
