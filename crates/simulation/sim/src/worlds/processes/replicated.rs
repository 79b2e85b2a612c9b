//! A program's own state machine on the server's replica, with any replicated log.

use super::world::Bench;
use super::{Simulated, Simulation};
use crate::worlds::log_machine::{Context, LogMachine, MemberSettings, Service, ServiceInput};
use bytes::Bytes;
use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::fmt;
use std::marker::PhantomData;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_protocols::log::{Index, ReplicatedLog, Role, Ticket, Timing};
use synod_protocols::{NodeId, Rng, Time};
use synod_replica::{ClusterId, DigestTask, InvalidPart, LogProtocol, Part, Request, Stored, WallTime};
use synod_state_machine::{
    Application, Digest, Execution, RequestId, StateMachine, Version, entry, open_entry,
};

/// Number of commands after which a replica restores its own snapshot and continues from it. Each replica
/// does so after different commands.
const RESTORED_EVERY: u64 = 4;
/// Number of log entries between the upgrades of two members.
const UPGRADED_EVERY: u64 = 3;
/// Number of election timeouts between two comparisons of the replicas.
const COMPARED_EVERY: u32 = 5;

/// A member's copy of the state machine `M`, which the replicated log `L` drives.
///
/// The member runs the same code as an embedded one: it forwards commands, repeats them, applies each at most
/// once, truncates its log and sends snapshots. Every command has a request id, and its client retries it
/// with the next one. If `M` declares a later version than the first, the members begin by announcing the
/// previous one, and are upgraded one by one.
pub struct Replica<L, M> {
    id: NodeId,
    /// Version that the member runs. It outlives an incarnation.
    version: Rc<Cell<Version>>,
    application: Application<M>,
    /// Metadata of the last commit.
    stored: Option<Stored>,
    file: SnapshotFile,
    /// Received parts of another member's snapshot.
    staged: Vec<u8>,
    /// Applied commands that the world has not seen yet.
    applied: Vec<Applied>,
    /// Reason why a real member would have stopped.
    failure: Option<String>,
    log: PhantomData<fn() -> L>,
}

/// A replica has applied a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Position of the command in the log.
    pub index: Index,
    /// Id of the request.
    pub id: Option<RequestId>,
    /// The command, as its `Debug` output.
    pub command: String,
    /// Response of the state machine, as its `Debug` output.
    pub response: String,
    /// Digest of the state after the command.
    pub state: Digest,
}

/// Creates a state machine in its initial state.
type Initial<M> = Arc<dyn Fn() -> M + Send + Sync>;

/// The last durable snapshot, with the replica's metadata. It outlives an incarnation.
type SnapshotFile = Rc<RefCell<Option<(Stored, Vec<u8>)>>>;

impl<L, M: StateMachine> Replica<L, M> {
    /// The state machine.
    pub fn machine(&self) -> &M {
        self.application.machine()
    }

    fn snapshot(&self) -> Vec<u8> {
        let mut snapshot = Vec::new();
        self.application.snapshot(&mut snapshot).expect("the state can be serialized");
        snapshot
    }

    /// Replaces the state machine by a new one that has restored this snapshot.
    fn restore(&mut self, mut snapshot: &[u8]) {
        match Application::restore(self.version.get(), &mut snapshot) {
            Ok(application) => self.application = application,
            Err(why) => self.failure = Some(why.to_string()),
        }
    }
}

impl<L, M> fmt::Debug for Replica<L, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("id", &self.id).finish_non_exhaustive()
    }
}

impl<L, M: StateMachine> Simulated for Replica<L, M> {
    type Request = M::Command;
    type Event = Applied;
    type Config = ();
}

impl<L: ReplicatedLog, M: StateMachine> Simulation<Replica<L, M>> {
    /// Creates a simulation of a program's own state machine on the replicated log `L`. Every command must
    /// have the same response, and lead to the same state, on all replicas and after every restart.
    ///
    /// `initial` creates the initial state. States are equal if their [digests](StateMachine::digest) are.
    /// Replicas also restore their snapshots from time to time.
    ///
    /// ```
    /// use serde::{Deserialize, Serialize};
    /// use synod_protocols::log::Index;
    /// use synod_protocols::raft::Raft;
    /// use synod_state_machine::StateMachine;
    /// use synod_sim::{Replica, Simulation};
    ///
    /// /// A number that can be added to.
    /// #[derive(Clone, Default, Serialize, Deserialize)]
    /// struct Counter(u64);
    ///
    /// impl StateMachine for Counter {
    ///     type Command = u64;
    ///     type Response = u64;
    ///     type Query = ();
    ///     type Answer = u64;
    ///
    ///     fn apply(&mut self, _index: Index, command: u64) -> u64 {
    ///         self.0 += command;
    ///         self.0
    ///     }
    ///
    ///     fn query(&self, (): &()) -> u64 {
    ///         self.0
    ///     }
    /// }
    ///
    /// let simulation = Simulation::<Replica<Raft, Counter>>::replicated(3, Counter::default)
    ///     .proposals(&["1", "3"], |word| word.parse().ok())
    ///     .invariant("no more than was proposed", |moment| {
    ///         let proposed = 3 * moment.proposed.len();
    ///         let largest = moment.members.iter().map(|(_, replica)| replica.machine().0).max();
    ///         if largest.unwrap_or(0) <= proposed as u64 { Ok(()) } else { Err(format!("{largest:?}")) }
    ///     });
    /// assert!(simulation.search(0..20).is_none(), "no run fails");
    /// ```
    ///
    /// # Panics
    /// If `nodes` is out of range, see [`Simulation::new`].
    pub fn replicated(nodes: u8, initial: impl Fn() -> M + Send + Sync + 'static) -> Self {
        let initial: Initial<M> = Arc::new(initial);
        Self::with_player(L::NAME, nodes, move |simulation, script, sink| {
            let members: Vec<NodeId> = (1..=script.nodes.into()).map(NodeId).collect();
            let election = Duration::from_nanos(script.election.0);
            let machine = |id| {
                let settings = MemberSettings {
                    protocol: LogProtocol::of::<L>(),
                    cluster: ClusterId(1),
                    id,
                    members: members.clone(),
                    seed: script.seed,
                    timing: Timing { election, heartbeat: election / 4 },
                };
                let initial = Arc::clone(&initial);
                let file = SnapshotFile::default();
                let version = Rc::new(Cell::new(Version(M::VERSION.0.saturating_sub(1)).max(Version::FIRST)));
                let program = Program::<L, M> {
                    id,
                    initial,
                    version,
                    announcing: None,
                    file,
                    requests: 0,
                    last: None,
                    log: PhantomData,
                };
                let mut host = LogMachine::new(settings, program);
                host.compare_interval = Some(election * COMPARED_EVERY);
                host
            };
            let machines = members.iter().copied().map(machine).collect();
            Bench::play(simulation, machines, |host| Some(host.replica()?.machine()), script, sink)
        })
        .words(|Applied { index, command, response, .. }: &Applied| {
            format!("command {index}, {command}: {response}")
        })
        .invariant("equal replicas", |moment| {
            let Some((last, before)) = moment.events.split_last() else { return Ok(()) };
            match before.iter().find(|told| told.event.index == last.event.index) {
                Some(first) if first.event != last.event => Err(difference(first, last)),
                _ => Ok(()),
            }
        })
        .invariant("one execution of each request", |moment| {
            let Some((last, before)) = moment.events.split_last() else { return Ok(()) };
            let Applied { index, id, command, .. } = &last.event;
            match before.iter().find(|told| told.event.id == *id && told.event.index != *index) {
                Some(first) => Err(format!("{command} was applied at {} and at {index}", first.event.index)),
                None => Ok(()),
            }
        })
        .invariant("readable entries and snapshots", |moment| {
            let failed = |(id, replica): &(NodeId, &Replica<L, M>)| Some((*id, replica.failure.clone()?));
            match moment.members.iter().find_map(failed) {
                Some((id, why)) => Err(format!("{id} stops: {why}")),
                None => Ok(()),
            }
        })
    }
}

/// Describes how a replica differs from an earlier one after the same command.
fn difference(first: &super::Told<Applied>, last: &super::Told<Applied>) -> String {
    let Applied { index, command, response, .. } = &last.event;
    let of = |told: &super::Told<Applied>| (told.by, told.at);
    let (one, then) = of(first);
    let (other, now) = of(last);
    let what = match first.event.command == last.event.command {
        false => format!("{} at {one}", first.event.command),
        true if first.event.response != *response => {
            format!("the response {} at {one}, and {response} at {other}", first.event.response)
        }
        true => format!("one state at {one} at {then:?}, and a different one at {other} at {now:?}"),
    };
    format!("command {index}, {command}, has {what}")
}

/// The program on one member: it proposes the world's commands, and reports those that are applied.
struct Program<L, M> {
    id: NodeId,
    initial: Initial<M>,
    version: Rc<Cell<Version>>,
    /// Ticket of the pending entry about versions.
    announcing: Option<Ticket>,
    file: SnapshotFile,
    /// Number of requests in all incarnations.
    requests: u64,
    /// The last request, which is retried with the next one.
    last: Option<Bytes>,
    log: PhantomData<fn() -> L>,
}

impl<L, M: StateMachine> Service for Program<L, M> {
    type State = Replica<L, M>;
    type Request = M::Command;
    type Event = Applied;

    fn start(&mut self) -> Result<Replica<L, M>, Infallible> {
        self.announcing = None;
        let mut replica = Replica {
            id: self.id,
            version: Rc::clone(&self.version),
            application: Application::new(self.version.get(), (self.initial)()),
            stored: None,
            file: Rc::clone(&self.file),
            staged: Vec::new(),
            applied: Vec::new(),
            failure: None,
            log: PhantomData,
        };
        if let Some((stored, snapshot)) = &*self.file.borrow() {
            replica.stored = Some(stored.clone());
            replica.restore(snapshot);
        }
        Ok(replica)
    }

    /// Only the last snapshot survives. The log repeats the commands after it.
    fn crash(&mut self, _: &mut Rng) {}

    fn wipe(&mut self) {
        self.file.take();
    }

    fn deadline(&self) -> Option<Time> {
        None
    }

    fn handle(&mut self, input: ServiceInput<Self>, context: &mut Context<'_, Self>) {
        if let ServiceInput::Reply(reply) = &input {
            self.announcing.take_if(|ticket| *ticket == reply.ticket);
        }
        if let ServiceInput::Request(command) = input {
            self.requests += 1;
            let unique = u128::from(self.id.0) << 64 | u128::from(self.requests);
            let id = RequestId::new(context.replica.applied(), unique.to_be_bytes());
            let request =
                entry::<M>(self.version.get(), Some(id), &command).expect("a command can be encoded");
            for request in self.last.replace(request.clone()).into_iter().chain([request]) {
                context.submit(Request::Command(request));
            }
        }
    }

    fn prepare(&mut self, context: &mut Context<'_, Self>) {
        let status = context.replica.log_status();
        if self.announcing.is_some() || status.leader.is_none() {
            return;
        }
        let members = context.replica.process().members();
        let led: Vec<NodeId> =
            members.iter().map(|member| member.id).filter(|_| status.role == Role::Leader).collect();
        let entry = context.replica.machine().application.version_entry(self.id, &led);
        self.announcing = entry.map(|entry| context.submit(Request::Command(entry)));
    }

    fn flush(&mut self, context: &mut Context<'_, Self>) {
        context.out.events.append(&mut context.replica.machine_mut().applied);
    }
}

/// Storage in memory. A state machine that cannot restore a snapshot violates an invariant instead of
/// stopping its member.
impl<L, M: StateMachine> synod_replica::StateMachine for Replica<L, M> {
    type Query = ();
    type Answer = ();
    type Response = ();
    type Error = Infallible;
    type View = Bytes;

    fn apply(&mut self, index: Index, _: WallTime, request: Bytes) -> Result<(), Infallible> {
        match self.application.apply(index, request.clone()) {
            Ok(Execution::Applied(response)) => {
                let (id, command) = open_entry::<M::Command>(request).expect("it was applied");
                if M::required_version(&command) > self.version.get() {
                    self.failure = Some(format!("{command:?} is too new for version {}", self.version.get()));
                }
                let command = format!("{command:?}");
                let response = format!("{response:?}");
                let state = self.machine().digest().expect("the state can be serialized");
                self.applied.push(Applied { index, id, command, response, state });
            }
            Ok(_) => {}
            Err(why) => self.failure = Some(why.to_string()),
        }

        let is_upgraded =
            index.0 >= self.id.0 * UPGRADED_EVERY && self.version.replace(M::VERSION) != M::VERSION;
        if is_upgraded || (index.0 + self.id.0).is_multiple_of(RESTORED_EVERY) {
            self.restore(&self.snapshot());
        }
        Ok(())
    }

    fn query(&mut self, (): ()) -> Result<(), Infallible> {
        Ok(())
    }

    fn metadata(&self) -> Result<Option<Stored>, Infallible> {
        Ok(self.stored.clone())
    }

    fn commit(&mut self, stored: Stored) -> Result<(), Infallible> {
        self.stored = Some(stored);
        Ok(())
    }

    fn persist(&mut self, _: Ticket) -> Result<(), Infallible> {
        self.file.replace(self.stored.clone().map(|stored| (stored, self.snapshot())));
        Ok(())
    }

    fn view(&mut self) -> Result<Bytes, Infallible> {
        Ok(self.snapshot().into())
    }

    /// Returns the whole snapshot as one part.
    fn read(&self, view: &Bytes, _: &Bytes, _: usize) -> Result<Part, Infallible> {
        Ok(Part { bytes: view.clone(), next: None })
    }

    fn stage(&mut self, _: bool, part: Bytes) -> Result<Result<(), InvalidPart>, Infallible> {
        self.staged = part.to_vec();
        Ok(Ok(()))
    }

    fn digest(&mut self) -> Result<Option<DigestTask<Infallible>>, Infallible> {
        if !self.application.is_comparable() {
            return Ok(None);
        }
        let Digest(digest) = self.application.digest().expect("the state can be serialized");
        Ok(Some(Box::new(move || Ok(Some(digest)))))
    }

    fn unstage(&mut self) {
        self.staged.clear();
    }

    fn install(&mut self, stored: Stored) -> Result<(), Infallible> {
        let snapshot = std::mem::take(&mut self.staged);
        self.restore(&snapshot);
        self.stored = Some(stored.clone());
        self.file.replace(Some((stored, snapshot)));
        Ok(())
    }
}
