#![doc = include_str!("../README.md")]

mod config;
mod error;
mod handle;
mod machine;
mod observe;
mod recovery;
mod service;

pub use config::{Address, Config, InvalidAddress, Member, Protocol};
pub use error::RequestError;
pub use handle::{Handle, Pending};
pub use observe::{Event, Metrics, Status, Subscription, Watch};
pub use recovery::{Recovered, recover, restore};
pub use synod_protocols::NodeId;
pub use synod_protocols::log::{ChangeRefusal, Epoch, Index, MemberPart, Role};
pub use synod_runtime::Error;
pub use synod_runtime::config::Start;
pub use synod_runtime::os::local_addresses;
pub use synod_runtime::runtime::{MemberInfo, Stop};
pub use synod_runtime::tls::Security;
pub use synod_state_machine::{
    Digest, EncodingError, InvalidRequestId, REQUESTS_REMEMBERED_MAX, RESPONSE_BYTES_REMEMBERED_MAX,
    RequestId, StateMachine, Version,
};
pub use synod_storage::DirectoryError;

use service::EmbeddedService;
use std::net::SocketAddr;
use synod_runtime::runtime::Running;

/// A running replica of a program's state machine. Dropping it stops it like [`Replica::stop`].
#[derive(Debug)]
pub struct Replica<M: StateMachine> {
    running: Running,
    handle: Handle<M>,
}

impl<M: StateMachine> Replica<M> {
    /// Starts a replica on its own thread. `machine` is the initial state of a new cluster, and must be the
    /// same on all members. Existing data in the data directory is restored over it.
    ///
    /// The replica logs to the `tracing` subscriber of the calling thread, in a span `member` with its name.
    ///
    /// # Errors
    /// The reason why the replica did not start, with a recommendation. [`Error::Config`] has all problems of
    /// the configuration.
    pub fn start(config: Config, machine: M) -> Result<Replica<M>, Error> {
        let runtime = config.to_runtime()?;
        let (handle, inlet) = handle::open(&config);
        let running = Running::begin(runtime, config, move |_| EmbeddedService::new(machine, inlet))?;
        Ok(Replica { running, handle })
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
