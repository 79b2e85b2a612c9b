//! The worker of a front end, which sends small requests of etcd's API in batches, and reads their keys.

use super::{Cluster, situations};
use crate::engine::queue::Due;
use crate::script::{Delay, Script};
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use synod_service::member::etcd::{Batches, Outcome, Waiting};
use synod_service::member::sharing::Resource;
use synod_service::member::{Caller, Input, Output, Request, TaskId};

/// Number of times for which a worker collects requests that equal an election timeout.
const ROUNDS_PER_ELECTION: u64 = 200;

#[derive(Default)]
pub(super) struct Worker {
    unsent: Batches<TaskId>,
    is_collecting: bool,
    /// The batches without an output, by their calls.
    sent: BTreeMap<TaskId, Waiting<TaskId>>,
    /// The requests of the latest batch with an output, apart from its first.
    followers: BTreeSet<TaskId>,
}

impl Cluster<'_> {
    /// Passes a new call to its member. A server sends a small request alone if it is idle, so half of them
    /// go that way. So do all in a script with a fixed latency or without random clients, whose timing must
    /// be exact.
    pub(super) fn send_call(&mut self, machine: u8, id: TaskId, caller: Caller, request: Request) {
        let Some(services) = &mut self.nodes[usize::from(machine)].services else { return };
        let request = match request {
            Request::Etcd(call) => call.prepared(&services.member.config().etcd.limits),
            request => return self.tell(machine, Input::Call { id, caller, request }),
        };
        let Script { latency, clients, apis, .. } = &self.run.script;
        let is_exact = matches!(latency, Delay::Fixed(_)) || clients.is_none() && apis.is_empty();
        if !request.is_small() || is_exact || services.rng.chance(1, 2) {
            return self.tell(machine, Input::Call { id, caller, request: Request::Etcd(request) });
        }

        services.worker.unsent.push(caller, request, id);
        if !mem::replace(&mut services.worker.is_collecting, true) {
            let delay = services.rng.below(self.run.script.election.0 / ROUNDS_PER_ELECTION + 1);
            self.run.queue.push(self.run.now + delay, Due::Batches { member: machine });
        }
    }

    pub(super) fn send_batches(&mut self, machine: u8) {
        let Some(worker) = self.worker(machine) else { return };
        worker.is_collecting = false;
        for (caller, request, waiting) in mem::take(&mut worker.unsent).into_calls() {
            let id = self.calls.next_id();
            self.worker(machine).expect("it runs").sent.insert(id, waiting);
            self.tell(machine, Input::Call { id, caller, request });
        }
    }

    /// Handles the output of a batch, and returns that of any other call.
    pub(super) fn unless_of_batch(&mut self, machine: u8, call: TaskId, output: Output) -> Option<Output> {
        let Some(waiting) = self.worker(machine).and_then(|worker| worker.sent.remove(&call)) else {
            return Some(output);
        };
        let now = self.local_time(machine);
        let ledger = &self.node(machine).services.as_ref()?.front.ledger;
        let has_room = |id: &TaskId, bytes| {
            let connection = self.calls.connection_of(*id);
            connection
                .is_some_and(|it| ledger.borrow_mut().has_room(now, it, Resource::Responses, bytes as u64))
        };
        let mut outcomes = Vec::new();
        let report = waiting.finish(output, has_room, |id, outcome| outcomes.push((id, outcome)));
        if let Some(report) = report {
            self.tell(machine, Input::Message(call, report));
            self.tell(machine, Input::Cancel(call));
        }

        if outcomes.iter().filter(|(_, outcome)| matches!(outcome, Outcome::Ended(Ok(_)))).count() > 1 {
            self.run.reach(situations::BATCH_SHARED);
        }
        let ended = outcomes.iter().filter(|(_, outcome)| matches!(outcome, Outcome::Ended(_)));
        self.worker(machine)?.followers = ended.skip(1).map(|(id, _)| *id).collect();
        for (id, outcome) in outcomes {
            match outcome {
                _ if !self.calls.is_open(id) => {}
                Outcome::Ended(result) => self.send_output(machine, id, Output::End(result.map(Into::into))),
                Outcome::Alone(caller, request) => {
                    self.tell(machine, Input::Call { id, caller, request: Request::Etcd(request) });
                }
            }
        }
        None
    }

    /// True if a call that is just ending has shared the turn of an earlier one in its batch.
    pub(crate) fn has_shared_turn(&mut self, machine: u8, call: TaskId) -> bool {
        self.worker(machine).is_some_and(|worker| worker.followers.contains(&call))
    }

    fn worker(&mut self, machine: u8) -> Option<&mut Worker> {
        Some(&mut self.nodes[usize::from(machine)].services.as_mut()?.worker)
    }
}
