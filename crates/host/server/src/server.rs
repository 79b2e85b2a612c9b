//! A member that serves the etcd v3 API and the HTTP API: start and stop.

use crate::config::Config;
use crate::groups::bootstrap;
use crate::host::{ConsulState, Host};
use crate::listener::ClientPorts;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use synod_replica::identity::Digits;
use synod_runtime::Error;
use synod_runtime::config::Start;
use synod_runtime::runtime::{Running, Stop};
use synod_storage::files::raise_file_limit;
use synod_storage::{Directory, Owner};

/// A running member that serves the etcd v3 API. Dropping it stops the member like [`Server::stop`].
#[derive(Debug)]
pub struct Server {
    running: Running,
    clients: SocketAddr,
    has_been_ready: Arc<AtomicBool>,
}

impl Server {
    /// Starts a member on its own thread. It logs to the `tracing` subscriber of the calling thread, which
    /// must not block. Audit events have the target [`AUDIT_TARGET`](crate::AUDIT_TARGET).
    ///
    /// Raises this process's limit of open files, as far as the system allows.
    ///
    /// # Errors
    /// The reason why the member did not start, with a recommendation.
    pub fn start(mut config: Config) -> Result<Server, Error> {
        let group_settings = bootstrap::prepare(&mut config)?;
        config.validate().map_err(Error::Config)?;
        config.fit_to_memory();
        raise_file_limit(config.client_connections_max);
        let has_been_ready = Arc::default();
        let port = ClientPorts { has_been_ready: Arc::clone(&has_been_ready) };
        let stop = Arc::new(OnceLock::new());
        let own_stop = Arc::clone(&stop);
        let running = Running::begin(config.to_runtime(), config, move |config| {
            let mut service = Host::new(config);
            service.consul = ConsulState::new(own_stop).into();
            service.group_settings = group_settings;
            (service, port)
        })
        .map_err(bootstrap::explain)?;
        stop.get_or_init(|| running.stop_handle());
        let clients = running.addresses.clients.expect("the API has an address");
        Ok(Server { running, clients, has_been_ready })
    }

    /// Returns the listen address for clients.
    pub fn client_address(&self) -> SocketAddr {
        self.clients
    }

    /// Returns the listen address for peers.
    pub fn peer_address(&self) -> SocketAddr {
        self.running.addresses.peers
    }

    /// Returns a handle that can stop the member from any thread.
    pub fn stop_handle(&self) -> Stop {
        self.running.stop_handle()
    }

    /// True if the member is running.
    pub fn is_running(&self) -> bool {
        self.running.is_running()
    }

    /// True if the member has been able to serve clients at some time since its start.
    pub fn has_been_ready(&self) -> bool {
        self.has_been_ready.load(Ordering::Relaxed)
    }

    /// Waits until the member stops.
    ///
    /// # Errors
    /// The reason for the stop, if it was not requested.
    pub fn wait(mut self) -> Result<(), Error> {
        self.running.join()
    }

    /// Stops the member. Waiting clients are told, and no acknowledged write is lost.
    ///
    /// # Errors
    /// The reason, if the member had already stopped because of an error.
    pub fn stop(mut self) -> Result<(), Error> {
        self.running.stop_handle().stop();
        self.running.join()
    }
}

/// A member's data directory before its start.
#[derive(Clone, Copy, Debug)]
pub struct PreparedDirectory {
    /// The key that identifies the directory. It is durable, and never changes.
    pub public_key: Digits,
    /// True if the directory does not belong to a cluster yet.
    pub is_blank: bool,
}

/// Creates the data directory if it is missing, as [`Server::start`] would, and describes it.
///
/// # Errors
/// The configuration is invalid, or this member cannot use the directory.
pub fn prepare_directory(config: &Config) -> Result<PreparedDirectory, Error> {
    let mut config = config.clone();
    bootstrap::prepare(&mut config)?;
    config.validate().map_err(Error::Config)?;

    let Config { cluster, protocol, name, data_dir, start, .. } = &config;
    let owner = Owner { cluster, protocol, member: name, has_started: *start == Start::Existing };
    let directory = Directory::open(data_dir, owner).map_err(|error| bootstrap::explain(error.into()))?;
    Ok(PreparedDirectory { public_key: directory.key().public(), is_blank: directory.identity().is_none() })
}
