//! Embedded replicas: a program's own state machine, replicated in its own process.
//!
//! A replica is the same kind of member that `synod serve` runs. It replicates the program's state machine
//! instead of the etcd store, and its clients are the program's threads. Implement [`StateMachine`], start
//! one [`Replica`] on each machine, and send requests through a [`Handle`], as in the example on the first
//! page of this crate's documentation. `examples/embed` runs three replicas.
//!
//! # Guarantees
//!
//! If a command has been answered, a majority of the members has stored it. Every replica applies it exactly
//! once, in the same order. A [`Handle::read`] sees every command that any member has answered before the
//! call.
//!
//! A command that failed may still have been applied. [`RequestError::is_surely_not_done`] tells if it
//! certainly was not.
//!
//! # Threads
//!
//! All functions of the state machine run on the member's thread, which also sends the leader's heartbeats.
//! During a long call, the other members wait for up to 60 election timeouts, if any thread of the process
//! uses the processor. Otherwise a leader is replaced after one or two. A panic stops the member, see
//! [`Replica::wait`].
//!
//! # Limitations
//!
//! The state is in memory, and a snapshot contains all of it. The state must therefore fit into memory
//! several times. Status, metrics and event stream are available only for the etcd server.

mod handle;
mod machine;
mod service;

pub use handle::{Handle, Pending, RequestError, Status, Watch};
pub use machine::SNAPSHOT_BYTES_MAX;
#[doc(inline)]
pub use synod_protocols::state_machine::StateMachine;

use service::Waiting;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::path::PathBuf;
use synod_runtime::Error;
use synod_runtime::config::{Config, MemberAddress};
use synod_runtime::runtime::{Running, Stop};

/// Prefix of the cluster names of embedded replicas. It prevents them from mixing with members and data of
/// etcd servers.
const CLUSTER_PREFIX: &str = "program/";

/// Configures and starts a replica. All settings except the members have defaults.
///
/// [`Builder::start`] reports all configuration errors at once.
#[derive(Debug)]
pub struct Builder<M> {
    config: Config,
    machine: PhantomData<fn(M)>,
}

impl<M: StateMachine> Builder<M> {
    /// Adds a founding member with its address for peers. This member must be included if it is one. The list
    /// must be the same on all members, and never changes.
    #[must_use]
    pub fn member(mut self, name: &str, peers: impl Into<String>) -> Self {
        self.config.members.push(address(name, peers.into()));
        self
    }

    /// Adds a member that joined later, named after the id from [`Handle::add_member`]. A joining member
    /// includes itself, and the earlier joined members that it must be able to reach.
    #[must_use]
    pub fn joined(mut self, name: &str, peers: impl Into<String>) -> Self {
        self.config.join.push(address(name, peers.into()));
        self
    }

    /// Sets the directory for this member's log and state. Default `NAME.data`.
    #[must_use]
    pub fn data_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.config.data_dir = path.into();
        self
    }

    /// Sets the consensus protocol, one of [`PROTOCOLS`](crate::PROTOCOLS). It must be the same on all
    /// members. Default `raft`.
    #[must_use]
    pub fn protocol(mut self, name: &str) -> Self {
        name.clone_into(&mut self.config.protocol);
        self
    }

    /// Changes any other setting, such as timeouts, limits and the election priority. Settings for network
    /// clients have no effect, except for [`MemberAddress::clients`]: [`Handle::members`] returns it for the
    /// program's own use.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # fn patient<M: synod_server::StateMachine>(builder: synod_server::Builder<M>) ->
    /// synod_server::Builder<M> { builder.configure(|config| config.election_timeout =
    /// Duration::from_secs(2))
    /// # }
    /// ```
    #[must_use]
    pub fn configure(mut self, change: impl FnOnce(&mut Config)) -> Self {
        change(&mut self.config);
        self
    }

    /// Starts the member on its own thread. `machine` is the initial state of a new cluster, and must be the
    /// same on all members. Existing data in the data directory is restored over it.
    ///
    /// # Errors
    /// The reason why the member did not start, with a recommendation.
    pub fn start(mut self, machine: M) -> Result<Replica<M>, Error> {
        // Validate before the prefix is added, which would hide an empty name.
        let problems = self.config.problems();
        if !problems.is_empty() {
            return Err(Error::Config(problems));
        }
        self.config.cluster.insert_str(0, CLUSTER_PREFIX);
        let (handle, inlet) = handle::open(&self.config);
        let running =
            Running::begin(self.config.clone(), self.config, move |_| Waiting::new(machine, inlet))?;
        Ok(Replica { running, handle })
    }
}

fn address(name: &str, peers: String) -> MemberAddress {
    MemberAddress { name: name.to_owned(), peers, clients: None }
}

/// A running replica of a program's state machine. Dropping it stops it like [`Replica::stop`].
#[derive(Debug)]
pub struct Replica<M: StateMachine> {
    running: Running,
    handle: Handle<M>,
}

impl<M: StateMachine> Replica<M> {
    /// Creates a builder for the member `name` of the cluster `cluster`.
    pub fn builder(cluster: &str, name: &str) -> Builder<M> {
        Builder {
            config: Config {
                cluster: cluster.to_owned(),
                name: name.to_owned(),
                data_dir: format!("{name}.data").into(),
                ..Config::default()
            },
            machine: PhantomData,
        }
    }

    /// Returns a client for this replica, which can be cloned and sent to any thread.
    pub fn handle(&self) -> Handle<M> {
        self.handle.clone()
    }

    /// Returns the listen address for peers.
    pub fn peer_address(&self) -> SocketAddr {
        self.running.addresses.peers
    }

    /// Returns a handle that can stop the replica from any thread.
    pub fn stop_handle(&self) -> Stop {
        self.running.stop_handle()
    }

    /// True if the replica is running.
    pub fn is_running(&self) -> bool {
        self.running.is_running()
    }

    /// Waits until the replica stops.
    ///
    /// # Errors
    /// The reason for the stop, if it was not requested. This includes panics of the state machine.
    pub fn wait(mut self) -> Result<(), Error> {
        self.running.join()
    }

    /// Stops the replica. Pending requests fail, and no answered command is lost.
    ///
    /// # Errors
    /// The reason, if the replica had already stopped because of an error.
    pub fn stop(mut self) -> Result<(), Error> {
        self.running.stop_handle().stop();
        self.running.join()
    }
}
