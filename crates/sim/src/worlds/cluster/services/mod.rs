//! The etcd service on simulated members, and its clients.
//!
//! Every request of a simulated client is a [`Call`](synod_etcd::service::Call) or belongs to a
//! [`WatchStream`](synod_etcd::service::WatchStream), as in the server. [`host`] drives them. The clients
//! here compare each response with the [`ledger`] of all changes.

mod compaction;
mod host;
mod ledger;
mod locks;
mod readers;
pub(super) mod situations;
mod users;
mod watchers;

use super::World;
use crate::engine::queue::Due;
use crate::script::Script;
use crate::script::dice::{Purpose, dice};
use host::Host;
use ledger::Ledger;
use synod_etcd::Refusal;
use synod_etcd::auth::ROOT;
use synod_etcd::proto::etcdserverpb::WatchResponse;
use synod_etcd::service::{Login, Response};
use synod_protocols::Rng;

pub(super) use host::is_own_ticket;

/// The services of all members, and their clients.
pub(super) struct Services {
    host: Host,
    /// `None` if no client needs it.
    ledger: Option<Ledger>,
    /// Highest revision in any response to a command. Linearizable reads that begin now must see it.
    acknowledged: i64,
    /// Clients that act at intervals, each with the number of its turns.
    actors: Vec<(Caller, u64)>,
    watchers: Vec<watchers::Watcher>,
    locks: locks::Locks,
    readers: readers::Readers,
    users: users::Users,
}

/// The client of a call or a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Caller {
    /// An operation of the key-value workload, by its number.
    Operation(u32),
    /// A request of the clients of the multi-version store, by its number.
    Mvcc(usize),
    /// A client with a lease, and the number of its request.
    Lease(u16, u64),
    /// The same client as a candidate for a lock or a leadership.
    Candidate(u16),
    Observer(u16),
    Watcher(u16),
    Reader(u16),
    User(u16),
    Admin,
    /// Not a client: the automatic compaction of all members.
    Compactor,
}

/// An event of a call or a stream, for its client.
#[derive(Debug)]
pub(super) enum Output {
    Done(Result<Response, Refusal>),
    /// A response of a call that continues.
    Sent(Response),
    Watched(WatchResponse),
    /// The member has crashed, or its connections were closed.
    Lost,
}

impl Services {
    pub(super) fn new(script: &Script) -> Services {
        let actors = (0..script.watchers).map(Caller::Watcher);
        let actors = actors.chain((0..script.leases).map(Caller::Candidate));
        let actors = actors.chain(locks::elections(script).map(Caller::Observer));
        let actors = actors.chain((0..script.readers).map(Caller::Reader));
        let actors = actors.chain((0..script.users).map(Caller::User));
        let actors = actors.chain((script.users > 0).then_some(Caller::Admin));
        let actors = actors.chain(script.auto_compaction.map(|_| Caller::Compactor));
        let actors: Vec<_> = actors.map(|actor| (actor, 0)).collect();
        Services {
            host: Host::new(script),
            ledger: has_ledger(script).then(Ledger::default),
            acknowledged: 0,
            actors,
            watchers: (0..script.watchers).map(|_| watchers::Watcher::default()).collect(),
            locks: locks::Locks::new(script),
            readers: readers::Readers::new(script),
            users: users::Users::new(script),
        }
    }

    fn ledger(&self) -> &Ledger {
        self.ledger.as_ref().expect("a run with such clients has a ledger")
    }
}

/// True if the members of a run must record their changes.
pub(super) fn has_ledger(script: &Script) -> bool {
    [script.watchers, script.leases, script.readers, script.users] != [0; 4]
}

/// Returns the login of the clients that may do everything.
pub(super) fn root() -> Login {
    Login::Certificate(ROOT.to_owned())
}

impl World<'_> {
    pub(super) fn begin_services(&mut self) {
        for slot in 0..self.services.actors.len() as u16 {
            self.run.queue.push(u64::from(slot) * 1_000 + 2, Due::Actor { slot });
        }
    }

    /// Gives a client its turn. It has a few in each election timeout.
    pub(super) fn on_actor(&mut self, slot: u16) {
        let (actor, turns) = &mut self.services.actors[usize::from(slot)];
        *turns += 1;
        let actor = *actor;
        let election = self.run.script.election.0;
        let rng = &mut dice(self.run.script.seed, Purpose::Actor, slot.into(), 0, *turns);
        self.run
            .queue
            .push(self.run.now + rng.between(election / 20, election / 2).max(1), Due::Actor { slot });
        match actor {
            Caller::Watcher(client) => self.act_as_watcher(client, rng),
            Caller::Candidate(client) => self.act_as_candidate(client, rng),
            Caller::Observer(queue) => self.act_as_observer(queue, rng),
            Caller::Reader(client) => self.act_as_reader(client, rng),
            Caller::User(client) => self.act_as_user(client, rng),
            Caller::Admin => self.act_as_admin(rng),
            Caller::Compactor => self.compact_automatically(),
            Caller::Operation(_) | Caller::Mvcc(_) | Caller::Lease(..) => {
                unreachable!("they have events of their own")
            }
        }
        self.report_violations();
    }

    /// Passes an event of a member's service to its client. Clients make their requests in their own turns.
    fn on_output(&mut self, index: u8, caller: Caller, mut output: Output) {
        if let Output::Done(Ok(Response::Command(response))) = &mut output {
            let revision = response.header_mut().revision;
            self.services.acknowledged = self.services.acknowledged.max(revision);
        }
        match caller {
            Caller::Operation(number) => self.on_operation_output(number, output),
            Caller::Mvcc(number) => self.on_mvcc_output(number, output),
            Caller::Lease(client, number) => self.on_lease_output(index, (client, number), output),
            Caller::Candidate(client) => self.on_candidate_output(client, output),
            Caller::Observer(queue) => self.on_observer_output(queue, output),
            Caller::Watcher(client) => self.on_watcher_output(index, client, output),
            Caller::Reader(client) => self.on_reader_output(index, client, output),
            Caller::User(client) => self.on_user_output(client, output),
            Caller::Admin => self.on_admin_output(output),
            Caller::Compactor => unreachable!("it makes no calls"),
        }
    }

    /// Returns a random member that is running.
    fn any_member(&self, rng: &mut Rng) -> Option<u8> {
        self.next_after(rng.below(self.members.len() as u64) as u8, |member| member.is_up())
    }

    /// Returns the revision of a running member, and that of its last compaction.
    fn revisions_of(&self, index: u8) -> (i64, i64) {
        let store = self.members[usize::from(index)].node.as_ref().expect("it is running").machine().store();
        (store.revision().0, store.compacted_revision().0)
    }

    /// Reports a violation if a check has failed.
    fn require(&mut self, promise: &'static str, checked: Result<(), String>) {
        if let Err(why) = checked {
            self.checkers.violation(self.run.now, promise, why);
        }
    }
}

/// Returns the description of a violation unless a condition holds.
fn ensure(holds: bool, why: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(why()) }
}

/// Returns one of the items at random.
fn pick<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.below(items.len() as u64) as usize]
}
