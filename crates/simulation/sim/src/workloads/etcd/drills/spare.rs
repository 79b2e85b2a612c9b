//! A spare machine that runs a cluster of one member. It has no faults, and a time of its own.

use super::Broken;
use crate::cluster::node::Node;
use crate::script::Script;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb::PutRequest;
use synod_etcd::{Command, checked_entry};
use synod_protocols::Time;
use synod_protocols::log::{Role, Ticket};
use synod_replica::{Input, Notice, Outbox, Outcome, Replica, Reply, Request};
use synod_service::{Machine, Query, Response};

/// Maximum number of steps for an election or a write. More count as a cluster that does not work.
const STEPS_MAX: usize = 1000;

pub(super) struct Spare {
    member: Node,
    pub(super) now: Time,
    outbox: Outbox<Machine>,
}

impl Spare {
    /// Starts the member, and runs it until it leads.
    pub(super) fn start(mut member: Node, script: &Script) -> Result<Spare, Broken> {
        let mut outbox = Outbox::default();
        member
            .start(script, 0, 0, &mut outbox)
            .map_err(|why| format!("a new cluster cannot start: {why}"))?;
        let mut spare = Spare { now: member.state.clock.at(0), member, outbox };
        spare.feed(Input::Timeout);
        spare.run_until(|spare| spare.replica().log_status().role == Role::Leader)?;
        Ok(spare)
    }

    pub(super) fn replica(&self) -> &Replica<Machine> {
        self.member.replica().expect("it was started")
    }

    pub(super) fn replica_mut(&mut self) -> &mut Replica<Machine> {
        self.member.host.replica.as_mut().expect("it was started")
    }

    /// Lets `span` pass, and executes requests. Returns the replies that are ready.
    pub(super) fn serve(
        &mut self,
        requests: Vec<(Ticket, Request<Query>)>,
        span: Duration,
    ) -> Vec<Reply<Machine>> {
        self.now = self.now + span;
        self.feed(Input::Timeout);
        requests.into_iter().for_each(|(ticket, request)| self.feed(Input::Client { ticket, request }));
        while let Some(input) = self.complete_write() {
            self.feed(input);
        }
        std::mem::take(&mut self.outbox.replies)
    }

    /// Writes a key, and returns its revision.
    pub(super) fn put(&mut self) -> Result<i64, Broken> {
        let put = Command::Put(PutRequest { key: "drill".into(), ..PutRequest::default() });
        let users = self.replica().machine().users();
        let entry =
            if users.is_enabled() { checked_entry(users.revision(), &put.encode()) } else { put.encode() };
        self.feed(Input::Client { ticket: Ticket(1), request: Request::Command(entry) });
        self.run_until(|spare| !spare.outbox.replies.is_empty())?;
        match self.outbox.replies.remove(0).outcome {
            Outcome::Applied { response: Response::Store(Ok(mut put)), .. } => Ok(put.header_mut().revision),
            other => Err(format!("a new cluster answers a write with {other:?}").into()),
        }
    }

    fn run_until(&mut self, is_done: fn(&Spare) -> bool) -> Result<(), Broken> {
        for _ in 0..STEPS_MAX {
            if let Some(Notice::Fatal(why)) =
                self.outbox.notices.iter().find(|it| matches!(it, Notice::Fatal(_)))
            {
                return Err(format!("a new cluster stops: {why}").into());
            }
            if is_done(self) {
                return Ok(());
            }
            let input = self.complete_write().unwrap_or_else(|| {
                self.now = self.replica().deadline().unwrap_or(self.now).max(self.now);
                Input::Timeout
            });
            self.feed(input);
        }
        Err("a new cluster makes no progress".into())
    }

    fn complete_write(&mut self) -> Option<Input<Machine>> {
        if self.outbox.disk.is_empty() {
            return self.outbox.persists.pop().map(|ticket| Input::Persisted { ticket, result: Ok(()) });
        }
        let (slot, _) = self.member.host.issue(self.outbox.disk.remove(0), drop);
        Some(Input::Disk(self.member.host.complete(slot).reply))
    }

    fn feed(&mut self, input: Input<Machine>) {
        self.member.host.turn(self.now, [input], &mut self.outbox);
    }
}
