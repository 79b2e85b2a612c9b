//! Interface between a member and what it serves: a replicated state machine and its clients.
//!
//! There are two services. The etcd store has network clients. An embedded state machine has the program's
//! own threads as clients. The rest of a member depends on neither.

use super::{Core, Persisted, Runtime, Waits};
use crate::Error;
use crate::config::Settings;
use bytes::Bytes;
use std::net::SocketAddr;
use std::rc::Rc;
use synod_keyspaces::weak::host::WeakInput;
use synod_protocols::log::{Epoch, Role};
use synod_protocols::{NodeId, Time};
use synod_replica::{Reply, StateMachine};
use synod_storage::Directory;
use tokio::sync::mpsc::UnboundedSender;

/// Entry point for a service's clients.
#[expect(async_fn_in_trait, reason = "a member has one thread, so its futures need not be `Send`")]
pub trait Listener<S: Service>: 'static {
    /// The entry point after [`Listener::open`].
    type Open: 'static;

    /// Opens the entry point without accepting clients yet. Returns its address if it has one. Called before
    /// the disk is touched, so that a start fails early if the port is taken.
    ///
    /// # Errors
    /// Fails if the entry point cannot be opened, which ends the start.
    async fn open(self, config: &S::Config) -> Result<(Self::Open, Option<SocketAddr>), Error>;

    /// Tells clients why the member cannot start yet. Never returns.
    async fn reject(_open: &Self::Open, _waits: &Waits) {
        std::future::pending().await
    }

    /// Starts accepting clients.
    fn serve(member: &Rc<Runtime<S>>, open: Self::Open);
}

/// A replicated service. The value itself holds the pending client calls.
pub trait Service: Sized + 'static {
    /// Configuration of the service.
    type Config: Send + 'static;
    /// The replicated state machine.
    type Machine: StateMachine + 'static;

    /// Opens the state on this member's disk. `persisted` receives the answers to [`StateMachine::persist`].
    ///
    /// # Errors
    /// Fails if the state cannot be opened, which ends the start.
    fn machine(
        &mut self,
        config: &Settings<Self::Config>,
        directory: &Directory,
        persisted: UnboundedSender<Persisted>,
    ) -> Result<Self::Machine, Error>;

    /// Returns the address for clients, which other members show in the member list.
    fn clients_at(config: &Self::Config) -> Option<String>;

    /// Passes the replica's replies to the waiting clients.
    fn answer(member: &Runtime<Self>, core: &Core<Self>, replies: Vec<Reply<Self::Machine>>);

    /// Reacts to the new state at the end of a turn, before its messages are sent.
    ///
    /// # Errors
    /// An error stops the member.
    fn turned(_member: &Rc<Runtime<Self>>, _core: &mut Core<Self>, _now: Time) -> Result<(), Error> {
        Ok(())
    }

    /// Runs after each turn and after [`Service::stop`], while nothing of the member is borrowed.
    fn after_turn(_member: &Rc<Runtime<Self>>) {}

    /// Returns the time at which [`Service::expire`] is due.
    fn deadline(&self) -> Option<Time> {
        None
    }

    /// Fails the calls that have timed out.
    fn expire(&mut self, _now: Time) {}

    /// Handles a change of this member's role or of the known leader.
    fn on_role(&mut self, _role: Role, _epoch: Epoch, _leader: Option<NodeId>) {}

    /// Takes a message or a change of a connection for causal and eventual keyspaces, during a turn.
    fn on_weak(&mut self, _input: WeakInput) {}

    /// Begins no further work that a stop would interrupt, because this member is about to stop.
    fn begin_to_drain(&mut self) {}

    /// True if no such work is in progress.
    fn is_drained(&self) -> bool {
        true
    }

    /// Tells all waiting clients that the member stops.
    fn stop(&mut self);

    /// Describes a command in a few words for watchers, if possible.
    fn label(command: Bytes) -> Option<String>;
}
