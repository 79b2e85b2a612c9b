//! The subject of an exploration: members, invariants and bounds.

pub(crate) mod member;

use member::{Host, Node};
use std::any::Any;
use std::hash::{Hash, Hasher};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;
use synod_protocols::{Fingerprint, NodeId, Process, Time};

/// Maximum number of members of a model.
pub const MEMBERS_MAX: usize = 5;
/// Maximum number of requests in [`Bounds`].
pub const REQUESTS_MAX: usize = 16;

/// Maximum number of each kind of step in one schedule, for all members together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// Requests of clients, as words for [`Role::request`]; at most [`REQUESTS_MAX`]. Each is made at most
    /// once, at any moment and at any member that accepts it.
    pub requests: Vec<String>,
    /// Timers that fire.
    pub timeouts: u8,
    /// Messages or timeouts that a member handles only after a [pause](Model::pause). Not in a timely model.
    pub pauses: u8,
    /// Deliveries that change their receiver, and leave a copy of the message in the network.
    pub duplicates: u8,
    /// Times that a disk stalls. Not in a timely model.
    pub stalls: u8,
    /// Crashes of members.
    pub crashes: u8,
    /// Restarts of members that are down.
    pub restarts: u8,
    /// Members that are cut off from the others for ever. Only in a timely model: the other has them anyway.
    pub partitions: u8,
    /// Growth of [`Monitor::elections`], for protocols that can begin an election without a timeout.
    pub elections: Option<u8>,
}

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    /// Name of the invariant, such as `election safety`.
    pub invariant: &'static str,
    /// Description of the violation.
    pub detail: String,
}

/// The invariants of a model, with the history that they need. Its hash must cover all that they depend on.
pub trait Monitor: Clone + Hash + Send + Sync + 'static {
    /// The part of a [`Happening`] that the invariants need.
    type Observation: Hash + Send + Sync + 'static;

    /// Checks an observation of a member, and adds the situations that it shows to `reached`.
    ///
    /// # Errors
    /// The first invariant that it violates.
    fn check(
        &mut self,
        member: NodeId,
        observation: &Self::Observation,
        reached: &mut Vec<&'static str>,
    ) -> Result<(), Broken>;

    /// Returns the number of elections that have begun.
    fn elections(&self) -> usize {
        0
    }
}

/// Something that happened to a member.
#[derive(Debug)]
pub enum Happening<'a, P: Process> {
    /// The process has started.
    Started(&'a P),
    /// The process is about to get the request of this word, with the number from [`Role::request`].
    Asked(&'a str, u64),
    /// The process has changed its state.
    Stepped(&'a P),
    /// The process has released an event.
    Emitted(&'a P, &'a P::Event),
    /// These records have become durable. None of them is `None`.
    Synced(&'a [Option<P::Record>]),
    /// The member has crashed, and lost this number of writes.
    Crashed(usize),
}

/// Connects one type of process to a monitor. Its functions must depend only on their arguments, and only on
/// the part of a process that is in its fingerprint.
pub trait Role<M: Monitor>: Send + Sync + 'static {
    /// The protocol.
    type Process: Process<Message: Send + Sync, Record: Send + Sync, Event: Send + Sync, Ask: Send + Sync>
        + Send
        + Sync;

    /// Returns the configuration of an incarnation, which counts from 1. Random numbers must come from
    /// `seed`.
    fn config(&self, id: NodeId, incarnation: u64, seed: u64) -> <Self::Process as Process>::Config;

    /// True if the member joins an existing cluster at its first start.
    fn joins(&self, _id: NodeId) -> bool {
        false
    }

    /// Returns the request for a word, if this process accepts it now. `number` counts the member's requests.
    fn request(
        &self,
        process: &Self::Process,
        word: &str,
        number: u64,
    ) -> Option<<Self::Process as Process>::Request>;

    /// Returns what the monitor needs to know. Only a timely model may use `now`.
    fn observe(&self, now: Time, happening: Happening<'_, Self::Process>) -> Option<M::Observation>;

    /// Describes an event as the end of a sentence about its member, such as `commits`.
    fn tell(&self, event: &<Self::Process as Process>::Event) -> Option<String>;
}

/// A member of a model with the monitor `M`.
pub struct Member<M>(Box<dyn FnOnce(NodeId) -> Box<dyn Node>>, PhantomData<M>);

impl<M: Monitor> Member<M> {
    /// Creates a member with a blank disk.
    pub fn new(role: impl Role<M>) -> Member<M> {
        Member(Box::new(move |id| Box::new(Host::new(id, role))), PhantomData)
    }
}

/// Members that have not started yet, and their invariants.
#[derive(Clone)]
pub struct Model {
    pub(crate) members: Vec<Arc<dyn Node>>,
    pub(crate) monitor: Arc<dyn AnyMonitor>,
    /// Length of a pause. Make it long enough for a member to lose trust in its leader. Default 1 s.
    pub pause: Duration,
    /// True if the network is synchronous: no timer fires while a message can still have an effect. Default
    /// false.
    pub is_timely: bool,
}

impl Model {
    /// Creates a model whose members have the ids 1, 2 and so on.
    ///
    /// # Panics
    /// If there are more than [`MEMBERS_MAX`] members.
    pub fn new<M: Monitor>(monitor: M, members: impl IntoIterator<Item = Member<M>>) -> Model {
        let install = |(member, id): (Member<M>, u64)| member.0(NodeId(id)).into();
        let members: Vec<_> = members.into_iter().zip(1..).map(install).collect();
        assert!(members.len() <= MEMBERS_MAX, "an exploration has at most {MEMBERS_MAX} members");
        Model { members, monitor: Arc::new(monitor), pause: Duration::from_secs(1), is_timely: false }
    }

    /// Returns the ids of all members.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.members.len() as u64).map(NodeId)
    }
}

/// All observations of one step, without their type.
#[derive(Clone)]
pub(crate) struct Observations {
    all: Arc<dyn Any + Send + Sync>,
    pub(crate) digest: u64,
}

impl Observations {
    pub(crate) fn of<M: Monitor>(all: Vec<M::Observation>) -> Option<Observations> {
        (!all.is_empty()).then(|| Observations { digest: digest(&all), all: Arc::new(all) })
    }
}

/// A monitor without its type, so that the search is not generic, and is optimised in every build.
pub(crate) trait AnyMonitor: Send + Sync {
    fn after(
        &self,
        member: NodeId,
        observations: &Observations,
        reached: &mut Vec<&'static str>,
    ) -> Result<Arc<dyn AnyMonitor>, Broken>;

    fn digest(&self) -> u64;
    fn elections(&self) -> usize;
}

impl<M: Monitor> AnyMonitor for M {
    fn after(
        &self,
        member: NodeId,
        observations: &Observations,
        reached: &mut Vec<&'static str>,
    ) -> Result<Arc<dyn AnyMonitor>, Broken> {
        let all = observations.all.downcast_ref::<Vec<M::Observation>>().expect("members have its type");
        let mut next = self.clone();
        all.iter().try_for_each(|observation| next.check(member, observation, reached))?;
        Ok(Arc::new(next))
    }

    fn digest(&self) -> u64 {
        digest(self)
    }

    fn elections(&self) -> usize {
        Monitor::elections(self)
    }
}

fn digest(value: &impl Hash) -> u64 {
    let mut digest = Fingerprint::new();
    value.hash(&mut digest);
    digest.finish()
}
